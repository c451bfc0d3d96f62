"""From protocol version 1 on the ledger decides by all categories, labels and years of a record."""

import pytest

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.block import Outcome
from caretrace.protocol.consent import Exclude, Period
from caretrace.protocol.emergency import WORDS_SEALED_BYTES, OpenEmergency, SealedWords
from caretrace.protocol.record import AmendRecordOfKinds, HoldRecord, Kinds, RegisterRecord, RegisterRecordOfKinds
from caretrace.protocol.transaction import derived_id
from caretrace.protocol.versions import RELEASED
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_state import KINDS
from tests.support.json_views import show_record
from tests.support.provisions import provision
from tests.support.small_ledger import service
from tests.support.story import Story

WORDS = (SealedWords(bytes(32), bytes(WORDS_SEALED_BYTES)),)
OPIOIDS, SUBSTANCES, HIV, RESTRICTED = (bytes([number]) * 16 for number in range(4))


def kinds(*categories: str, labels: tuple[tuple[bytes, ...], ...] = (), years: tuple[int, int] = (2020, 2020)) -> Kinds:
    return Kinds(categories or ("laboratory",), labels, *years)


class Hospital(Story):
    """A story in which north registers records of several kinds, and ben may read what is granted."""

    def __init__(self, *, version: int = RELEASED, **granted: object) -> None:
        super().__init__(version=version)
        self.grant(provision(practitioners=(self.ben.key,), purposes=("TREAT",), **granted))

    def register_kinds(self, stated: Kinds, member: str = "north") -> Outcome:
        tags = tuple(label[0] for label in stated.labels)
        call = RegisterRecordOfKinds(self.pia.key, stated, tags, b"c" * 32, b"pointer")
        return self.do("record.register/2", call, [service(member)], member)

    def amend(self, record: bytes, stated: Kinds, member: str = "north") -> Outcome:
        call = AmendRecordOfKinds(record, stated, (), b"d" * 32, b"pointer")
        return self.do("record.amend/2", call, [service(member)], member)

    def add(self, stated: Kinds) -> bytes:
        outcome = self.register_kinds(stated)
        assert outcome.code == "ok"
        return derived_id(outcome.id)

    def exclude(self, *, emergency: bool = False, **criteria: object) -> None:
        call = Exclude(provision("deny", **criteria), emergency=emergency)
        assert self.do("consent.exclude", call, [self.pia]).code == "ok"

    def codes(self, *records: bytes) -> list[str]:
        return [self.request(record).code for record in records]


def test_an_exclusion_of_any_category_of_a_record_denies_it() -> None:
    story = Hospital()
    both = story.add(kinds("laboratory", "genetics"))
    genetics_first = story.add(kinds("genetics", "laboratory"))
    before = story.codes(both, genetics_first)

    story.exclude(categories=("genetics",))

    assert before == ["ok", "ok"]
    assert story.codes(both, genetics_first, story.record) == ["consent.denied", "consent.denied", "ok"]


def test_an_exclusion_after_the_permit_keeps_a_record_of_several_categories_from_being_served() -> None:
    story = Hospital()
    access = derived_id(story.request(story.add(kinds("laboratory", "genetics"))).id)

    story.exclude(categories=("genetics",))

    assert story.serve(access).code == "consent.denied"


def test_a_correction_with_a_further_category_also_counts_for_the_record_before_it() -> None:
    story = Hospital()
    story.exclude(categories=("genetics",))
    wrong = story.add(kinds("laboratory"))
    before = story.codes(wrong)

    corrected = story.amend(wrong, kinds("laboratory", "genetics"))

    assert (before, corrected.code) == (["ok"], "ok")
    assert story.codes(wrong, derived_id(corrected.id)) == ["consent.denied", "consent.denied"]


def test_an_exclusion_by_label_denies_the_labels_below_it_too() -> None:
    story = Hospital()
    opioids = story.add(kinds(labels=((OPIOIDS, SUBSTANCES),)))
    infection = story.add(kinds(labels=((HIV,),)))

    story.exclude(tags=(SUBSTANCES,))

    assert story.codes(opioids, infection) == ["consent.denied", "ok"]


def test_a_grant_by_label_has_to_name_every_label_of_a_record() -> None:
    story = Hospital(tags=(HIV,))

    restricted = story.add(kinds(labels=((HIV, RESTRICTED),)))
    of_both = story.add(kinds(labels=((HIV,), (OPIOIDS, SUBSTANCES))))

    assert story.codes(restricted, of_both) == ["ok", "consent.denied"]


@pytest.mark.parametrize(("version", "code"), [(0, "ok"), (1, "consent.denied")])
def test_an_undated_record_matches_no_grant_with_dates_and_every_such_exclusion(version: int, code: str) -> None:
    granted = Hospital(version=version, days=Period(2010_01_01, None))
    excluded = Hospital(version=version)
    excluded.exclude(days=Period(2003_05_05, 2003_05_06))

    codes = []
    for story in (granted, excluded):
        # The call of older programs says the same.
        call = RegisterRecord(story.pia.key, "laboratory", (), 0, b"c" * 32, b"pointer")
        undated = story.do("record.register", call, [service("north")])
        codes += story.codes(derived_id(undated.id), story.record)

    assert codes == [code, "ok"] * 2


@pytest.mark.parametrize(
    ("days", "is_granted", "is_excluded"),
    [
        pytest.param(Period(None, 2018_12_31), False, True, id="the first of its years"),
        pytest.param(Period(2019_01_01, None), False, True, id="the last of its years"),
        pytest.param(Period(2018_01_01, 2019_12_31), True, True, id="both years"),
        pytest.param(Period(2018_06_01, 2019_06_01), True, True, id="the turn of the year"),
        pytest.param(
            Period(None, 2018_06_01), False, False, id="a part of the first year, which the custodian decides"
        ),
        pytest.param(Period(2020_01_01, None), False, False, id="later years"),
    ],
)
def test_a_record_of_two_years_is_of_both(days: Period, is_granted: bool, is_excluded: bool) -> None:
    granted = Hospital(days=days)
    excluded = Hospital()
    excluded.exclude(days=days)

    codes = [story.codes(story.add(kinds(years=(2018, 2019)))) for story in (granted, excluded)]

    assert codes == [["ok" if is_granted else "consent.denied"], ["consent.denied" if is_excluded else "ok"]]


@pytest.mark.parametrize("days", [Period(2020_03_01, None), Period(None, 2020_02_29)])
def test_a_rule_for_a_part_of_the_records_year_is_left_to_the_custodian(days: Period) -> None:
    granted = Hospital(days=days)
    excluded = Hospital()
    excluded.exclude(days=days)

    assert [story.codes(story.record) for story in (granted, excluded)] == [["ok"], ["ok"]]


def test_an_emergency_has_to_be_about_all_categories_of_a_record() -> None:
    story = Hospital()
    records = story.record, story.add(kinds("laboratory", "genetics")), story.add(kinds("laboratory", "imaging"))
    emergency = OpenEmergency(story.pia.key, "OVRER", ("laboratory", "imaging"), WORDS)
    opened = story.do("access.emergency", emergency, [story.ben], "south")
    story.exclude(emergency=True, categories=("imaging",))

    calls = [RequestAccess(record, "ETREAT", derived_id(opened.id)) for record in records]

    codes = [story.do("access.request", call, [story.ben], "south").code for call in calls]
    assert codes == ["ok", "case.category_other", "consent.denied"]


def test_an_exclusion_that_names_no_action_keeps_other_hospitals_from_copies_of_any_of_its_categories() -> None:
    story = Hospital()
    records = story.record, story.add(kinds("laboratory", "genetics"))
    story.grant(provision(members=("west",), actions=("share",), purposes=("TREAT",)))

    story.exclude(categories=("genetics",))

    codes = [story.do("record.hold", HoldRecord(record), [service("west")], "west").code for record in records]
    assert codes == ["ok", "record.not_permitted"]


def test_another_member_adds_and_corrects_only_records_whose_categories_are_all_granted() -> None:
    story = Hospital()
    story.grant(provision(members=("west",), actions=("correct",), purposes=("TREAT",), categories=("laboratory",)))
    both = kinds("laboratory", "genetics")

    codes = [
        story.register_kinds(both, "west").code,
        story.register_kinds(kinds("laboratory"), "west").code,
        story.amend(story.add(both), kinds("laboratory"), "west").code,
        story.amend(story.record, both, "west").code,
        story.amend(story.record, kinds("laboratory"), "west").code,
    ]

    assert codes == ["record.not_permitted", "ok", "record.not_permitted", "record.not_permitted", "ok"]


@pytest.mark.parametrize(
    ("stated", "code", "field"),
    [
        pytest.param(kinds("laboratory", "gossip"), "category.unknown", "kinds.categories[1]", id="unknown category"),
        pytest.param(kinds(years=(1700, 2020)), "record.year_implausible", "kinds.first_year", id="too early"),
        pytest.param(kinds(years=(2020, 2150)), "record.year_implausible", "kinds.last_year", id="in the future"),
        pytest.param(
            kinds(years=(2020, 2019)), "record.year_implausible", "kinds.last_year", id="ends before it begins"
        ),
    ],
)
def test_kinds_that_cannot_be_right_are_refused(stated: Kinds, code: str, field: str) -> None:
    outcome = Hospital().register_kinds(stated)

    assert (outcome.code, outcome.events[0].field) == (code, field)


def test_the_state_has_kinds_only_of_records_whose_entry_does_not_say_them_all() -> None:
    story = Hospital()
    plain = story.add(kinds("note"))
    labelled = story.add(kinds("note", labels=((OPIOIDS, SUBSTANCES),), years=(0, 2020)))
    state = story.ledger.state

    entries = [RECORDS.get(state, record) for record in (plain, labelled)]

    assert [(entry.category, entry.tags, entry.year) for entry in entries if entry] == [
        ("note", (), 2020),
        ("note", (OPIOIDS,), 0),
    ]
    shown = show_record(state, labelled)
    assert shown is not None
    assert (shown["categories"], shown["years"]) == (["note"], [None, 2020])
    assert KINDS.get(state, plain) is None
    assert KINDS.get(state, labelled) == kinds("note", labels=((OPIOIDS, SUBSTANCES),), years=(0, 2020))
