"""Who may add, copy, release and erase a record (docs/spec/contracts/records.md).

North is the custodian of Pia's record.
"""

import dataclasses
from types import SimpleNamespace

from msgspec.structs import replace

from caretrace.protocol.codes import CATEGORIES, supported_categories
from caretrace.protocol.consent import Period
from caretrace.protocol.erasure_certificate import HOLDERS, Holder
from caretrace.protocol.record import (
    DestroyedRecord,
    HoldRecord,
    Kinds,
    RefuseCorrection,
    RegisterRecord,
    RegisterRecordOfKinds,
    ReleaseLabels,
    RequestErasure,
    RetainRecord,
    TakeBackCopy,
)
from node.ledger.contracts.entries import CUSTODIANS, PEOPLE, RECORDS
from node.ledger.contracts.policy import DAY_MAX
from node.ledger.contracts.record import (
    clinician_by_key,
    is_copy_permitted,
    max_records_per_transaction,
    must_destroy_copy,
)
from node.ledger.contracts.record_state import (
    ERASURE_COUNTS,
    KINDS,
    MORE_VERSIONS,
    VERSIONS,
    VersionsEntry,
    add_pending_erasure,
    is_blocked_by_erasure,
    is_erasure_pending,
    legal_hold_access_end_s,
    load_record_facts,
    load_versions,
    members_with_revoked_copy,
    members_with_valid_copy,
    possible_day_range,
)
from node.ledger.contracts.registry import RULES
from tests.support.given_state import (
    BEN,
    LABORATORY,
    LATER_S,
    NOBODY,
    NOW_S,
    OTHER,
    PIA,
    RECORD,
    SAM,
    TAG,
    THEN_MS,
    code_of,
    delegate,
    deny,
    exclusion,
    execute,
    given,
    grant,
    holders,
    merged,
    named,
    permit,
    practitioner,
    record,
    removed,
    version,
)
from tests.support.tables import table

NORTH, SOUTH, EAST, WEST = map(Holder, ("north", "south", "east", "west"))
COPY = holders(NORTH, SOUTH)
"""South has a copy."""
WEST_IS_SOUTH = merged("west", into="south")
GUARDIAN = delegate(SAM, attested_by=("north", "east"))


def destroyed(holder):
    return replace(holder, destroyed_ms=THEN_MS)


def retained(holder, basis="legal-obligation", until_s=LATER_S):
    return replace(holder, basis=basis, until_s=until_s)


def must_erase(member):
    """Without a request for an erasure, this means that the patient has taken the member's copy back."""
    return lambda state: add_pending_erasure(state, RECORD, member)


def may(action, member="south", *inner, **criteria):
    return grant(permit(*inner, members=(member,), actions=(action,), **criteria))


def holders_in(state):
    return HOLDERS.get(state, RECORD).holders


# --- Registration -----------------------------------------------------------------------------------------------------


def registration(year=1970, patient=PIA):
    return RegisterRecord(patient, "laboratory", (TAG,), year, OTHER, b"pointer")


@table("year, code", {"the year after the block's": (1971, "ok"), "a later one": (1972, "record.year_implausible")})
def test_the_latest_year_of_a_record(year, code):
    assert code_of(given(), registration(year)) == code


@table("last_year, stored", {"one year": (1969, 1969), "two years": (1970, 0)})
def test_a_records_entry_has_its_year_if_there_is_only_one(last_year, stored):
    state = given()
    kinds = Kinds(("laboratory",), (), 1969, last_year)

    event = execute(state, RegisterRecordOfKinds(PIA, kinds, (), OTHER, b"pointer")).events[0]

    assert RECORDS.get(state, event.record).year == stored


@table("protocol, code", {"version 0": (0, "ok"), "version 1": (1, "record.not_permitted")})
def test_from_version_1_on_a_grant_for_some_days_does_not_permit_an_undated_record(protocol, code):
    state = given(version(protocol), may("correct", days=Period(1970_01_01, None)))

    assert code_of(state, registration(0), payer="south") == code


@table(
    "patient, member, most",
    {
        "the sponsor": (PIA, "north", 50),
        "another member": (PIA, "south", 10),
        "an unknown patient": (NOBODY, "south", 50),
    },
)
def test_a_consent_of_1000_provisions_limits_the_records_of_a_transaction(patient, member, most):
    state = given(grant(permit(*[permit(*[deny()] * 36)] * 27)))

    assert max_records_per_transaction(state, patient, member) == most


@table(
    "method, arguments, payer, is_charged",
    {
        "the sponsor registers": ("record.register", registration(), "north", False),
        "another member does": ("record.register", registration(), "south", True),
        "for an unknown patient": ("record.register", registration(patient=NOBODY), "south", False),
        "the custodian asks for a copy": ("record.hold", HoldRecord(RECORD), "north", False),
        "another member asks": ("record.hold", HoldRecord(RECORD), "south", True),
    },
)
def test_which_transactions_count_towards_the_quota_of_decisions(method, arguments, payer, is_charged):
    transaction = SimpleNamespace(arguments=arguments, body=SimpleNamespace(payer=payer))

    assert (RULES[method].checks_consents(transaction, given(), 0) is not None) == is_charged


@table(
    "names, classified",
    {
        "a known one": (["note"], ("note",)),
        "that beside a later one": (["note", "device"], ("note",)),
        "only a later one": (["device"], ("procedure",)),
        "none": ([], ("document",)),
    },
)
def test_the_categories_under_which_an_earlier_version_registers_a_record(monkeypatch, names, classified):
    monkeypatch.setitem(CATEGORIES, "device", dataclasses.replace(CATEGORIES["device"], since=1, instead="procedure"))

    assert supported_categories(names, 0) == classified


# --- What the ledger knows of a record --------------------------------------------------------------------------------


def test_the_versions_of_a_record_continue_on_further_pages():
    versions = (RECORD, *(named(f"version {number}") for number in range(64)))
    state = given(VERSIONS.put(VersionsEntry(None, versions[:64]), RECORD), MORE_VERSIONS.put(versions[64:], RECORD, 1))

    assert load_versions(state, RECORD) == versions


def test_the_tags_of_a_first_form_count_as_one_label():
    state = given(record(tags=(TAG, b"u" * 16)))

    assert load_record_facts(state, RECORD, RECORDS.get(state, RECORD)).labels == ((TAG, b"u" * 16),)


@table(
    "years, possible, certain",
    {
        "two years": ((2019, 2020), (2019_01_01, 2020_12_31), (2019_12_31, 2020_01_01)),
        "open ends": ((0, 0), (0, DAY_MAX), (0, DAY_MAX)),
    },
)
def test_the_days_of_a_record_by_its_years(years, possible, certain):
    kinds = Kinds(("laboratory",), (), *years)
    state = given(KINDS.put(kinds, RECORD))

    assert possible_day_range(kinds) == possible
    assert load_record_facts(state, RECORD, RECORDS.get(state, RECORD)).days == certain


def test_a_correction_that_nobody_has_asked_for_cannot_be_refused():
    assert code_of(given(), RefuseCorrection(RECORD, b"words")) == "correction.not_found"


# --- Copies -----------------------------------------------------------------------------------------------------------


@table(
    "facts, valid, taken_back",
    {
        "a copy": ([COPY], ("north", "south"), ()),
        "a destroyed one": ([holders(NORTH, destroyed(SOUTH))], ("north",), ()),
        "one that was taken back": ([COPY, must_erase("south")], ("north",), ("south",)),
        "one that must be erased": (
            [holders(NORTH, SOUTH, erasure_ms=THEN_MS), must_erase("south")],
            ("north", "south"),
            (),
        ),
        "a predecessor's was taken back": (
            [holders(NORTH, SOUTH, WEST), must_erase("west"), WEST_IS_SOUTH],
            ("north", "south"),
            (),
        ),
    },
)
def test_who_has_a_valid_copy_and_whose_was_taken_back(facts, valid, taken_back):
    state = given(*facts)
    about = (state, RECORD, HOLDERS.get(state, RECORD))

    assert (members_with_valid_copy(*about), members_with_revoked_copy(*about)) == (valid, taken_back)


@table(
    "facts, code",
    {
        "it has one": ([COPY], "record.held_before"),
        "its predecessor has one": ([holders(NORTH, WEST), WEST_IS_SOUTH], "record.held_before"),
        "the only holder has left": ([removed("north")], "record.unservable"),
    },
)
def test_when_a_member_gets_no_copy_despite_a_consent(facts, code):
    assert code_of(given(may("share"), *facts), HoldRecord(RECORD), payer="south") == code


@table(
    "facts, after",
    {
        "it has destroyed its copy": ([holders(NORTH, destroyed(SOUTH), EAST)], (NORTH, EAST, SOUTH)),
        "its predecessor has": ([holders(NORTH, destroyed(WEST)), WEST_IS_SOUTH], (NORTH, destroyed(WEST), SOUTH)),
        "its copy was taken back, and is retained": (
            [holders(NORTH, retained(SOUTH)), must_erase("south")],
            (NORTH, retained(SOUTH)),
        ),
    },
)
def test_a_member_gets_a_copy_again(facts, after):
    state = given(may("share"), *facts)

    execute(state, HoldRecord(RECORD), payer="south")

    assert (holders_in(state), is_erasure_pending(state, RECORD, "south")) == (after, False)


JUNE = Period(2020_06_01, 2020_06_30)
WEST_MAY_NOT_READ = exclusion(deny(members=("west",), actions=("read",)))
SOUTH_IS_WEST = merged("south", into="west")
HIDDEN_GRANT = (
    delegate(SAM),
    exclusion(deny(practitioners=(SAM,))),
    grant(permit(members=("south",), actions=("share",)), delegate=SAM),
)


@table(
    "facts, known, is_permitted",
    {
        "its successor may not read, under version 2": (
            [may("share"), WEST_MAY_NOT_READ, SOUTH_IS_WEST, version(2)],
            None,
            True,
        ),
        "under version 3": ([may("share"), WEST_MAY_NOT_READ, SOUTH_IS_WEST, version(3)], None, False),
        "a delegate has granted what is hidden from him, under version 3": ([*HIDDEN_GRANT, version(3)], None, True),
        "under version 4": ([*HIDDEN_GRANT, version(4)], None, False),
        "the ledger does not know the day": ([may("share", "south", deny(days=JUNE))], None, True),
        "the holder does": ([may("share", "south", deny(days=JUNE))], LABORATORY, False),
    },
)
def test_whether_a_consent_permits_souths_copy(facts, known, is_permitted):
    state = given(*facts)

    assert is_copy_permitted(state, "south", RECORD, RECORDS.get(state, RECORD), NOW_S, facts=known) == is_permitted


@table(
    "facts, must_destroy",
    {
        "a consent permits it": ([COPY, may("share")], False),
        "none does": ([COPY, version(3)], True),
        "none does, under version 2": ([COPY, version(2)], False),
        "it was taken back": ([COPY, may("share"), must_erase("south")], True),
        "it has none": ([], False),
        "an erasure decides instead": ([holders(NORTH, SOUTH, erasure_ms=THEN_MS)], False),
        "the custodian has left, so it is the original": ([COPY, removed("north")], False),
        "it has succeeded the custodian, and destroyed that key": (
            [holders(destroyed(NORTH), EAST, SOUTH), merged("north", into="south")],
            False,
        ),
        "it came with a merger, and with a consent": (
            [holders(NORTH, WEST), WEST_IS_SOUTH, may("share", "west")],
            False,
        ),
        "that copy is destroyed": ([holders(NORTH, destroyed(WEST), SOUTH), WEST_IS_SOUTH, may("share", "west")], True),
    },
)
def test_when_south_must_give_up_its_copy(facts, must_destroy):
    state = given(*facts)

    assert must_destroy_copy(state, "south", RECORD, RECORDS.get(state, RECORD), NOW_S) == must_destroy


@table(
    "facts, signer, member, code",
    {
        "another patient signs": ([COPY], SAM, "south", "record.not_yours"),
        "a delegate who may only read": ([COPY, delegate(SAM, scopes=("read",))], SAM, "south", "record.not_yours"),
        "after a request for erasure": ([holders(NORTH, SOUTH, erasure_ms=THEN_MS)], PIA, "south", "record.erased"),
        "a second time": ([COPY, must_erase("south")], PIA, "south", "record.taken_back_before"),
        "from a member without one": ([COPY], PIA, "east", "record.no_copy"),
        "from the custodian": ([COPY], PIA, "north", "record.original"),
        "from the last holder": ([COPY, removed("north")], PIA, "south", "record.original"),
    },
)
def test_when_a_copy_cannot_be_taken_back(facts, signer, member, code):
    assert code_of(given(*facts), TakeBackCopy(RECORD, member), signer) == code


@table("signer, named_delegate", {"the patient": (PIA, None), "a delegate": (SAM, SAM)})
def test_the_trail_says_who_has_taken_a_copy_back(signer, named_delegate):
    event = execute(given(COPY, delegate(SAM)), TakeBackCopy(RECORD, "south"), signer).events[0]

    assert event.delegate == named_delegate


@table(
    "facts, for_west",
    {
        "a copy": ([holders(NORTH, SOUTH, WEST)], 1),
        "a destroyed one": ([holders(NORTH, SOUTH, destroyed(WEST))], 0),
        "one that was taken back before": ([holders(NORTH, SOUTH, WEST), must_erase("west")], 1),
    },
)
def test_a_successor_must_erase_each_copy_of_its_predecessor_once(facts, for_west):
    state = given(*facts, WEST_IS_SOUTH)

    execute(state, TakeBackCopy(RECORD, "south"), PIA)

    assert (ERASURE_COUNTS.get(state, "south"), ERASURE_COUNTS.get(state, "west")) == (1, for_west)


# --- Label keys and releases ------------------------------------------------------------------------------------------


@table(
    "facts, payer, receiver, code",
    {
        "the sponsor": ([], "north", "east", "ok"),
        "a custodian": ([CUSTODIANS.put(("south",), PIA)], "south", "east", "ok"),
        "another member": ([], "south", "east", "access.not_custodian"),
        "to an unknown member": ([], "north", "abbey", "member.unknown"),
        "to one that has left": ([removed("east")], "north", "east", "member.unknown"),
    },
)
def test_who_may_give_whom_a_label_key(facts, payer, receiver, code):
    assert code_of(given(*facts), ReleaseLabels(PIA, receiver), payer=payer) == code


@table(
    "facts, key, clinician",
    {
        "a physician": ([], BEN, BEN),
        "a clerk": ([practitioner(BEN, role="clerk")], BEN, None),
        "a revoked physician": ([practitioner(BEN, revoked_ms=THEN_MS)], BEN, None),
        "a replaced key": ([practitioner(BEN, signing_key=OTHER)], BEN, None),
        "nobody's key": ([], NOBODY, None),
    },
)
def test_who_may_release_a_record_to_its_patient(facts, key, clinician):
    assert clinician_by_key(given(*facts), "south", key, NOW_S) == clinician


# --- Erasure ----------------------------------------------------------------------------------------------------------


@table(
    "facts, signer, code",
    {
        "a guardian under version 4": ([version(4), GUARDIAN], SAM, "record.not_yours"),
        "under version 5": ([version(5), GUARDIAN], SAM, "ok"),
        "a practitioner under version 4": ([version(4)], BEN, "identity.not_patient"),
        "one who is the guardian, under version 5": (
            [version(5), delegate(BEN, attested_by=("north", "east"))],
            BEN,
            "ok",
        ),
    },
)
def test_who_may_request_an_erasure(facts, signer, code):
    assert code_of(given(*facts), RequestErasure(RECORD), signer) == code


def test_an_erasure_asks_only_the_holders_that_have_a_key():
    state = given(holders(NORTH, destroyed(SOUTH), EAST))

    assert execute(state, RequestErasure(RECORD), PIA).events[0].members == ("north", "east")


@table("protocol, code", {"version 2": (2, "record.not_to_erase"), "version 3": (3, "ok")})
def test_a_copy_may_be_destroyed_without_a_request_from_version_3_on(protocol, code):
    assert code_of(given(version(protocol), COPY), DestroyedRecord(RECORD), payer="south") == code


@table("erasure_ms, left", {"a copy was taken back": (None, ["north", "south"]), "an erasure": (THEN_MS, ["north"])})
def test_which_of_its_two_copies_a_successor_destroys(erasure_ms, left):
    state = given(holders(NORTH, SOUTH, WEST, erasure_ms=erasure_ms), must_erase("west"), WEST_IS_SOUTH)

    execute(state, DestroyedRecord(RECORD), payer="south")

    assert [each.member for each in holders_in(state) if each.destroyed_ms is None] == left


@table("until_s, code", {"until now": (NOW_S, "ok"), "until a second ago": (NOW_S - 1, "retention.period_over")})
def test_a_retention_must_not_have_ended(until_s, code):
    assert code_of(given(), RetainRecord(RECORD, "legal-obligation", until_s)) == code


@table(
    "before, basis, after",
    {
        "another basis": ([NORTH, WEST], "research", ["north", "west"]),
        "a claim": ([NORTH, WEST], "legal-claims", ["north", "west", "south"]),
        "a claim, after it has destroyed its own copy": (
            [NORTH, destroyed(SOUTH), WEST],
            "legal-claims",
            ["north", "west", "south"],
        ),
        "a claim of a holder": ([NORTH, SOUTH, WEST], "legal-claims", ["north", "south", "west"]),
    },
)
def test_only_a_legal_claim_makes_a_successor_a_holder(before, basis, after):
    state = given(holders(*before), WEST_IS_SOUTH)

    execute(state, RetainRecord(RECORD, basis, LATER_S), payer="south")

    assert [each.member for each in holders_in(state)] == after


@table(
    "holding, is_blocked",
    {
        "one of two holders keeps it": ([NORTH, retained(SOUTH)], False),
        "that one has destroyed it since": ([NORTH, destroyed(retained(SOUTH))], True),
    },
)
def test_after_an_erasure_the_patient_reads_only_what_a_law_keeps(holding, is_blocked):
    entry = HOLDERS.get(holders(*holding, erasure_ms=THEN_MS), RECORD)

    assert is_blocked_by_erasure(entry, is_own=True) == is_blocked


@table(
    "holder, reader, end_s",
    {
        "in its last second": (retained(SOUTH, "legal-claims", NOW_S), BEN, NOW_S),
        "after that": (retained(SOUTH, "legal-claims", NOW_S - 1), BEN, None),
        "after the destruction": (destroyed(retained(SOUTH, "legal-claims")), BEN, None),
        "a patient of that hospital": (retained(NORTH, "legal-claims"), SAM, None),
    },
)
def test_until_when_a_legal_claim_lets_somebody_read(holder, reader, end_s):
    state = given(holders(EAST, holder))

    assert legal_hold_access_end_s(state, RECORD, PEOPLE.get(state, reader), "HLEGAL", NOW_S) == end_s
