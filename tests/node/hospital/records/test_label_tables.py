"""The tags of records and of rules, and who can read them (docs/spec/records.md, Labels).

The functions at the top repeat the specification's formulas. North keeps Pia's key.
"""

import hmac

from caretrace.protocol.codes import SENSITIVITIES, TELLS_TOPIC, labels_within, sensitivities_of
from caretrace.protocol.members import Remove, SetTreatmentGround
from node.hospital.records.labels.rules import (
    LabelPlaceholderResolver,
    all_rules_use_label_key,
    hospitals_denied_by_label,
    member_label_key_indexes,
)
from node.hospital.records.labels.tags import (
    consent_tags_by_sensitivity,
    decode_label_tags,
    has_unreadable_labels,
    key_markers_denial_must_cover,
    label_key_public_id,
    tags_showing_label_key_use,
    without_labels,
)
from node.ledger.contracts.entries import CUSTODIANS, PROPOSAL_LIST, PROPOSALS, ProposalEntry, ProposalIndex
from tests.support.given_state import (
    BEN,
    EVA,
    NOBODY,
    PIA,
    STUDY,
    TEAM,
    care_team,
    deny,
    for_south,
    given,
    merged,
    named,
    permit,
    removed,
    study,
    version,
)
from tests.support.governance_ledger import card
from tests.support.tables import table

KEY = b"k" * 32
LOST_KEY = b"l" * 32
FAMILY = hmac.digest(KEY, b"CARETRACE/label-family/1", "sha256")[:8]
EAST, NORTH, SOUTH, WEST = range(4)
ALL_KEYS = {*range(16)}
HIDDEN = b"CT/own" + bytes(10)
NAMES_NO_ORDINARY_LEVEL = b"CT/for" + bytes(8) + b"\0\1"
ORDINARY = b"CT/own" + bytes(8) + b"\0\1"


def tag(code, key=KEY):
    return hmac.digest(key, b"CARETRACE/label/1" + code.encode(), "sha256")[:16]


def mark(number, family=FAMILY):
    return b"CT/own" + family + (1 << number).to_bytes(2)


def provision_mark(*numbers):
    return b"CT/for" + FAMILY + sum(1 << number for number in numbers).to_bytes(2)


def key_of(number):
    return hmac.digest(KEY, b"CARETRACE/hospital-label-key/1" + bytes([number]), "sha256") + mark(number)


def labelled_by(number, *codes):
    return (*(tag(code, key_of(number)) for code in codes), mark(number))


def group(codes, key=KEY, *more):
    return tuple(sorted({*(tag(code, key) for code in codes.split()), *more}))


# --- Labels -----------------------------------------------------------------------------------------------------------


@table(
    "code, topics",
    {
        "a label": ("hiv", ("HIV",)),
        "a law": ("Title38Section7332", ("SUD", "HIV", "SCA")),
        "another code": ("NOAUTH", ()),
    },
)
def test_the_topics_for_which_a_code_stands(code, topics):
    assert sensitivities_of(code) == topics


@table("label, narrower", {"a general label": ("SUD", {"ETHUD", "OPIOIDUD", "ETH"}), "another one": ("MH", set())})
def test_only_a_general_label_may_stand_for_others(label, narrower):
    assert {*labels_within(label)} == narrower


# --- The tags of a record ---------------------------------------------------------------------------------------------


def test_a_hospitals_key_has_the_family_of_the_patients():
    assert label_key_public_id(key_of(SOUTH)) == label_key_public_id(KEY) == FAMILY


@table(
    "tags, key, codes, is_any_unread",
    {
        "the keeper, of its own record": ([tag("HIV")], KEY, ["HIV"], False),
        "the keeper, of south's": (labelled_by(SOUTH, "HIV"), KEY, ["HIV"], False),
        "south, of its own": (labelled_by(SOUTH, "HIV"), key_of(SOUTH), ["HIV"], False),
        "south, of east's": (labelled_by(EAST, "HIV"), key_of(SOUTH), [], True),
        "south, of the keeper's": ([tag("HIV")], key_of(SOUTH), [], True),
        "the mark is another family's": ([tag("HIV", key_of(SOUTH)), mark(SOUTH, b"stranger")], KEY, [], True),
        "an inherited label": ([tag("HIV"), HIDDEN], KEY, ["HIV"], True),
        "without a key, of south's": (labelled_by(SOUTH, "HIV"), None, [], True),
        "without a key, where hospitals have none of their own": ([tag("HIV")], None, [], False),
        "the keeper, after a lost key": ([tag("HIV", LOST_KEY)], KEY, [], False),
    },
)
def test_which_labels_a_member_reads_and_whether_different_keys_hide_one(tags, key, codes, is_any_unread):
    assert [each.code for each in decode_label_tags(tags, key).values()] == codes
    assert has_unreadable_labels(tags, key) == is_any_unread


@table(
    "tags, marks",
    {
        "labelled by the keeper": ([tag("N")], ()),
        "a topic": (labelled_by(SOUTH, "HIV"), (mark(SOUTH),)),
        "an ordinary level": (labelled_by(SOUTH, "N"), (ORDINARY,)),
        "a strict level": (labelled_by(SOUTH, "R"), (mark(SOUTH),)),
        "an ordinary level and a topic": (labelled_by(SOUTH, "N", "HIV"), (mark(SOUTH),)),
        "a level that south cannot read": (labelled_by(EAST, "N"), (mark(EAST),)),
    },
)
def test_the_marks_that_a_denial_must_cover_at_south(tags, marks):
    assert key_markers_denial_must_cover(tags, KEY if marks == () else key_of(SOUTH)) == marks


@table(
    "tags, left",
    {
        "one of two": (labelled_by(SOUTH, "HIV", "MH"), labelled_by(SOUTH, "MH")),
        "the last one": (labelled_by(SOUTH, "HIV"), ()),
        "the last one beside an inherited label": ((*labelled_by(SOUTH, "HIV"), HIDDEN), (HIDDEN,)),
    },
)
def test_the_tags_that_are_left_without_a_label(tags, left):
    assert without_labels(tags, KEY, {"HIV"}) == {*left}


HIV = "HIV HIV/1 HIV/2 HIV/3 HIV/4 HIV/5"
RESTRICTED = "U L M N R R/5"


@table(
    "tags, groups",
    {
        "no label": ([], []),
        "a topic": ([tag("HIV")], [group(HIV)]),
        "a topic that others include": ([tag("OPIOIDUD")], [group("OPIOIDUD SUD ETH BH SPI OPIOIDUD/5")]),
        "a general label": ([tag("BH")], [group("BH SPI BH/2 BH/3 BH/4 BH/5")]),
        "that at south": (labelled_by(SOUTH, "BH"), [group("BH SPI SUD/5 ETH/5 BH/4 BH/5", key_of(SOUTH))]),
        "two levels": ([tag("N"), tag("R")], [group(RESTRICTED)]),
        "a topic and a level": ([tag("HIV"), tag("R")], [group(f"{HIV} {RESTRICTED}")]),
        "a topic and a lost key's": ([tag("HIV"), tag("MH", LOST_KEY)], [group(HIV, KEY, tag("MH", LOST_KEY))]),
    },
)
def test_the_tags_by_which_a_rule_may_name_each_topic_of_a_record(tags, groups):
    assert consent_tags_by_sensitivity(tags, KEY) == tuple(groups)


def test_a_correction_keeps_the_groups_that_its_hospital_cannot_read():
    of_east = group(HIV, key_of(EAST))
    of_south = group(HIV, key_of(SOUTH))
    tags = (*labelled_by(EAST, "HIV"), *labelled_by(SOUTH, "HIV"))

    assert consent_tags_by_sensitivity(tags, key_of(SOUTH), [of_south, of_east]) == (of_south, of_east)


@table(
    "key, shown, is_used",
    {
        "the patient's, by its tag": (KEY, tag("HIV"), True),
        "the patient's, by a hospital's mark": (KEY, mark(EAST), True),
        "south's, by its tag": (key_of(SOUTH), tag("HIV", key_of(SOUTH)), True),
        "south's, by east's mark": (key_of(SOUTH), mark(EAST), False),
        "no key": (None, tag("HIV"), False),
    },
)
def test_what_shows_that_a_key_is_in_use(key, shown, is_used):
    assert (shown in tags_showing_label_key_use(key)) == is_used


# --- The keys of hospitals --------------------------------------------------------------------------------------------


def proposals(*endings):
    """Proposals in the order in which they were made, each as its change, its ending and the time of that."""
    writes = {}
    newest = None
    for number, (change, ending, ended_ms) in enumerate(endings):
        times = {"height": 1, "time_ms": 1, "until_ms": 99, "ended_ms": ended_ms}
        entry = ProposalEntry(
            member="north", change=change, evidence=None, ballots=(), ending=ending, previous=newest, **times
        )
        newest = named(f"proposal {number}")
        writes |= PROPOSALS.put(entry, newest)
    return writes | PROPOSAL_LIST.put(ProposalIndex(newest, ()))


@table(
    "facts, later",
    {
        "founders": ([], []),
        "one has left": ([removed("east"), proposals((Remove("east"), "accepted", 5))], []),
        "two have joined": (
            [proposals((card("zenith"), "accepted", 5), (card("abbey"), "accepted", 6))],
            ["zenith", "abbey"],
        ),
        "the later proposal passed first": (
            [proposals((card("zenith"), "accepted", 6), (card("abbey"), "accepted", 5))],
            ["abbey", "zenith"],
        ),
        "one was rejected": ([proposals((card("abbey"), "rejected", 5))], []),
        "a vote about no member": ([proposals((SetTreatmentGround(True), "accepted", 5))], []),
    },
)
def test_founders_get_their_keys_by_name_and_the_others_as_they_joined(facts, later):
    names = ["east", "north", "south", "west", *later]

    assert member_label_key_indexes(given(*facts)) == {name: number for number, name in enumerate(names)}


# --- The tags of a rule -----------------------------------------------------------------------------------------------


def about(*codes):
    return {"tags": tuple(code.encode().ljust(16, b"\0") for code in codes)}


def written(draft, *facts, rules=(), key=KEY, is_exclusion=True):
    return LabelPlaceholderResolver(given(*facts), PIA, key, rules).write(draft, is_exclusion=is_exclusion)


def codes_in(provision, key=KEY):
    """The labels and last fillers that a provision names under a key. Padding is left out."""
    known = {tag(code, key): code for code in (*SENSITIVITIES, "SUD/5", "ETH/5", "BH/5", "SPI/5")}
    return " ".join(known[each] for each in provision.tags if each in known)


def keys_in(provision):
    """The numbers of the keys in a provision's mark. It must have tags under exactly these."""
    (found,) = (each for each in provision.tags if each.startswith(b"CT/for" + FAMILY))
    numbers = {number for number in ALL_KEYS if int.from_bytes(found[-2:]) >> number & 1}
    assert numbers == {number for number in ALL_KEYS if codes_in(provision, key_of(number))}
    return numbers


HIDES_HIV_FROM_EAST = deny(members=("east",), tags=(tag("HIV"),))


@table(
    "provision, facts, rules, left_out",
    {
        "a permit": (permit(members=("south",), **about("HIV")), [], [], set()),
        "a denial for everybody": (deny(**about("HIV")), [], [], set()),
        "for a hospital": (deny(members=("south",), **about("HIV")), [], [], {SOUTH}),
        "for the keeper": (deny(members=("north",), **about("HIV")), [], [], set()),
        "for a role": (deny(roles=("west/nurse",), **about("HIV")), [], [], {WEST}),
        "for a physician": (deny(practitioners=(BEN,), **about("HIV")), [], [], {SOUTH}),
        "for a care team": (deny(care_teams=(TEAM,), **about("HIV")), [care_team(BEN, EVA)], [], {SOUTH, EAST}),
        "for a study": (deny(studies=(STUDY,), **about("HIV")), [study()], [], {SOUTH}),
        "for what the ledger does not know": (
            deny(members=("abbey",), practitioners=(NOBODY,), care_teams=(TEAM,), **about("HIV")),
            [],
            [],
            set(),
        ),
        "beside a denial of the same topic": (deny(**about("HIV")), [], [HIDES_HIV_FROM_EAST], {EAST}),
        "beside a denial of another topic": (deny(**about("MST")), [], [HIDES_HIV_FROM_EAST], set()),
        "beside a permit": (deny(**about("HIV")), [], [permit(members=("east",), tags=(tag("HIV"),))], set()),
    },
)
def test_a_denial_leaves_out_the_keys_of_the_hospitals_that_must_not_learn_its_topic(provision, facts, rules, left_out):
    assert keys_in(written(provision, *facts, rules=rules)) == ALL_KEYS - left_out


def test_an_exception_leaves_out_the_keys_of_the_grants_readers():
    grant = written(for_south(deny(**about("HIV"))), is_exclusion=False)

    assert (grant.tags, keys_in(grant.provisions[0])) == ((), ALL_KEYS - {SOUTH})


WITH_EXCEPTION = deny(permit(members=("west",)), **about("OPIOIDUD"))


@table(
    "draft, is_exclusion, for_patient, for_hospitals",
    {
        "a permit": (permit(**about("SUD", "ETHUD")), False, "SUD ETHUD", "SUD ETHUD"),
        "a denial": (deny(**about("HIV", "MST")), True, "HIV MST", "HIV MST"),
        "below general labels": (deny(**about("OPIOIDUD")), False, "OPIOIDUD SUD/5 ETH/5 BH/5 SPI/5", "OPIOIDUD SUD/5"),
        "with an exception": (WITH_EXCEPTION, False, "OPIOIDUD", "OPIOIDUD"),
        "that as an exclusion": (WITH_EXCEPTION, True, "OPIOIDUD SUD/5 ETH/5 BH/5 SPI/5", "OPIOIDUD SUD/5"),
        "general labels": (deny(**about("HIV", "BH", "COGN")), True, "HIV BH COGN SPI/5", "HIV BH SPI/5"),
    },
)
def test_the_labels_and_fillers_that_a_provision_names(draft, is_exclusion, for_patient, for_hospitals):
    provision = written(draft, is_exclusion=is_exclusion)

    assert (codes_in(provision), codes_in(provision, key_of(SOUTH))) == (for_patient, for_hospitals)


@table(
    "labels", {"a topic": (["HIV"],), "below general labels": (["OPIOIDUD"],), "with narrower ones": (["BH", "DVD"],)}
)
def test_the_length_of_a_denial_does_not_tell_its_topic(labels):
    assert len(written(deny(**about(*labels))).tags) == 12 + 3 + 2 * len(ALL_KEYS)


@table("label, says_so", {"a topic": ("HIV", True), "a strict level": ("R", True), "an ordinary level": ("N", False)})
def test_a_denial_says_if_it_names_no_ordinary_level(label, says_so):
    assert (NAMES_NO_ORDINARY_LEVEL in written(deny(**about(label))).tags) == says_so


TOPICS = ("HIV", "MST", "STD", "SEX", "SCA", "TBOO", "DVD", "COGN")


@table(
    "count, more",
    {
        "six labels": (6, (NAMES_NO_ORDINARY_LEVEL, provision_mark())),
        "seven": (7, (provision_mark(),)),
        "eight": (8, ()),
    },
)
def test_each_of_64_provisions_has_room_for_eight_tags(count, more):
    exclusion = written(deny(*[permit(**about("HIV"))] * 63, **about(*TOPICS[:count])))

    assert exclusion.tags == (*map(tag, TOPICS[:count]), *more)


@table(
    "inner, is_exclusion, tells",
    {
        "an exclusion": (0, True, True),
        "a denial in a grant": (0, False, False),
        "room for 14 tags": (35, True, True),
        "the padding needs all 13": (38, True, False),
    },
)
def test_only_an_exclusion_with_room_lets_other_hospitals_learn_its_topic(inner, is_exclusion, tells):
    denial = written(deny(*[permit(**about("STD"))] * inner, **about("HIV")), is_exclusion=is_exclusion)

    assert (TELLS_TOPIC in denial.tags) is tells


def test_custodians_get_their_tags_first_if_not_all_keys_fit():
    draft = permit(*[permit(**about("HIV"))] * 63, **about(*TOPICS[:3]))

    assert keys_in(written(draft, CUSTODIANS.put(("north", "west"), PIA))) == {WEST}


@table(
    "tags, facts, key, result",
    {
        "under protocol version 0": (about("HIV")["tags"], [version(0)], KEY, (tag("HIV"),)),
        "only unknown tags": (
            (tag("MH", LOST_KEY), provision_mark(EAST)),
            [],
            KEY,
            (tag("MH", LOST_KEY), provision_mark(EAST)),
        ),
        "a label beside them": (
            (tag("MH", LOST_KEY), provision_mark(EAST), tag("HIV")),
            [],
            KEY,
            (tag("HIV"), tag("MH", LOST_KEY)),
        ),
        "the keeper has only a hospital's key": (
            about("HIV")["tags"],
            [],
            key_of(SOUTH),
            (tag("HIV", key_of(SOUTH)), provision_mark(SOUTH)),
        ),
    },
)
def test_when_a_provision_gets_no_tags_under_further_keys(tags, facts, key, result):
    assert written(permit(tags=tags), *facts, key=key).tags == result


@table(
    "rule, facts, hospitals",
    {
        "a denial": (HIDES_HIV_FROM_EAST, [], {"east"}),
        "after a merger": (HIDES_HIV_FROM_EAST, [merged("east", into="west")], {"east", "west"}),
        "an exception": (for_south(deny(tags=(tag("HIV"),))), [], {"south"}),
        "a denial without tags": (deny(members=("east",)), [], set()),
        "a permit": (for_south(tags=(tag("HIV"),)), [], set()),
    },
)
def test_the_hospitals_from_which_a_rule_hides_a_topic(rule, facts, hospitals):
    assert hospitals_denied_by_label(given(*facts), [rule]) == hospitals


@table("number, is_covered", {"by both rules": (EAST, True), "by one": (SOUTH, False)})
def test_a_hospitals_key_is_covered_only_by_the_marks_of_all_rules(number, is_covered):
    rules = [deny(tags=(provision_mark(EAST),)), permit(tags=(provision_mark(EAST, SOUTH),))]

    assert all_rules_use_label_key(given(), rules, mark(number)) == is_covered
