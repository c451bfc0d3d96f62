"""Which entries a trail has, and what they say (docs/spec/contracts/audit.md)."""

from unittest.mock import patch

import pytest
from msgspec.structs import replace

from caretrace.keys.did import encode_did
from caretrace.protocol.access import (
    AccessDenied,
    AccessDeniedOften,
    AccessReceived,
    AccessServed,
    DisclosureGround,
    PermittedRead,
    Read,
    ReadsServed,
    RecordsDisclosed,
    RecordsListed,
    RequestAccess,
    ServeAccess,
    disclosures_subject,
)
from caretrace.protocol.consent import ConsentGranted, ConsentRequested, ConsentRevoked
from caretrace.protocol.emergency import (
    EmergencyDenied,
    EmergencyOpened,
    EmergencyReviewed,
    EmergencyVouched,
    OutageNoted,
)
from caretrace.protocol.members import MemberChanged, ProposalMade, TreatingChanged
from caretrace.protocol.people import (
    DelegationEnded,
    DelegationMade,
    GuardianAppointed,
    GuardianshipEnded,
    KeyRotated,
    PatientRegistered,
    PractitionerRevoked,
    SetFormerDids,
)
from caretrace.protocol.product import GoodsUnpacked, Unpack
from caretrace.protocol.record import ErasureRequested, RecordAmended, RecordRegistered
from node.ledger.contracts.entries import (
    ACCESSES,
    MEMBER_KEYS,
    PATIENT_MOVES,
    PEOPLE,
    MemberKeyEntry,
    PatientFormerHospitals,
    load_member,
)
from node.ledger.contracts.people import CLAIMS
from node.ledger.contracts.signers import KEY_OWNERS, ReplacementKeyOwnerEntry
from node.ledger.views.rendering import format_id, format_time_ms
from node.ledger.views.trail import network_audit_trail, show_member_removal, trail_entries_of_outcome, trail_outcomes
from storage.database import HistoryIncompleteError
from tests.support.given_outcomes import ACCESS, PERMITTED, GivenLedger, done, read, reads, refused, transaction_id
from tests.support.given_state import (
    ACTIVATED_BY_SAM,
    BEN,
    CASE,
    EVA,
    GRANT,
    LATER_S,
    NOBODY,
    OTHER,
    PIA,
    RECORD,
    SAM,
    STUDY,
    TAG,
    THEN_MS,
    UNCLAIMED,
    access,
    emergency,
    given,
    moved,
    named,
    record,
)
from tests.support.json_views import audit, audit_network
from tests.support.tables import table

GRANTED = done(ConsentGranted(GRANT, PIA, None))
NEW_KEY = named("new key")
ABSENT = "the entry has no such field"


def with_new_key(state):
    pia = replace(PEOPLE.get(state, PIA), signing_key=NEW_KEY)
    return PEOPLE.put(pia, PIA) | KEY_OWNERS.put(ReplacementKeyOwnerEntry(PIA, PIA), NEW_KEY)


def heights_of(ledger, subject=PIA, **selection):
    return [height for height, *_ in trail_outcomes(ledger, subject, ledger.height, **selection)]


def assert_has(entry, fields):
    assert {name: entry.get(name, ABSENT) for name in fields} == fields


# --- Which entries ----------------------------------------------------------------------------------------------------


@table(
    "selection, heights",
    {
        "all": ({}, [1, 2, 3, 4]),
        "a period includes both its ends": ({"from_ms": 2000, "until_ms": 3000}, [2, 3]),
        "the newest first": ({"is_newest_first": True}, [4, 3, 2, 1]),
        "a period, the newest first": ({"from_ms": 2000, "until_ms": 3000, "is_newest_first": True}, [3, 2]),
        "the next page": ({"after": 2}, [3, 4]),
    },
)
def test_which_part_of_a_trail_is_selected(selection, heights):
    assert heights_of(GivenLedger(given(), *4 * [GRANTED]), **selection) == heights


@table(
    "selection, heights",
    {
        "a period after the oldest stored block": ({"from_ms": 3001}, [4]),
        "the same, the newest first": ({"from_ms": 3001, "until_ms": 4000, "is_newest_first": True}, [4]),
        "a page after it": ({"after": 4}, []),
    },
)
def test_a_node_without_old_blocks_shows_a_later_period(selection, heights):
    assert heights_of(GivenLedger(given(), *4 * [GRANTED], history_from=3), **selection) == heights


@pytest.mark.parametrize("from_ms", [0, 3000])
def test_it_refuses_a_period_that_may_reach_into_the_missing_blocks(from_ms):
    with pytest.raises(HistoryIncompleteError):
        heights_of(GivenLedger(given(), *4 * [GRANTED], history_from=3), from_ms=from_ms)


REPORTED = done(read(), OutageNoted(CASE, 1000, None))
REPORTED_OF_SAM = done(read(patient=SAM, record=OTHER), OutageNoted(CASE, 1000, None))


@table(
    "selection, heights",
    {
        "the period of the claim": ({"until_ms": 1000}, [1, 3, 4, 7]),
        "its next page": ({"until_ms": 1000, "after": 3}, [4, 7]),
        "its earlier page": ({"until_ms": 1000, "before_ms": 5000}, [1, 3, 4]),
        "the period of a report": ({"from_ms": 4000, "until_ms": 5000}, [4, 5]),
        "by block time": ({"until_ms": 1000, "only_by_block_time": True}, [1]),
    },
)
def test_a_read_without_a_quorum_is_in_the_periods_of_its_claim_and_its_report(selection, heights):
    mixed = [REPORTED_OF_SAM, GRANTED, REPORTED]
    steps = [GRANTED, REPORTED_OF_SAM, mixed, REPORTED, GRANTED, REPORTED_OF_SAM, REPORTED, REPORTED_OF_SAM]

    assert heights_of(GivenLedger(given(), *steps), **selection) == heights


@table(
    "selection, heights",
    {
        "the period of the claim": ({"until_ms": 1000}, [1, 3, 3]),
        "by block time": ({"until_ms": 1000, "only_by_block_time": True}, [1]),
    },
)
def test_the_networks_trail_has_only_the_reports_of_a_later_block(selection, heights):
    ledger = GivenLedger(given(PERMITTED), GRANTED, GRANTED, [REPORTED_OF_SAM, GRANTED, REPORTED])

    assert [height for height, _ in network_audit_trail(ledger, ledger.height, **selection)] == heights


def test_a_trail_reads_none_of_the_reports_about_other_patients():
    ledger = GivenLedger(given(), GRANTED, *20 * [REPORTED_OF_SAM], [REPORTED_OF_SAM, REPORTED], GRANTED)

    with patch.object(ledger, "outcome", wraps=ledger.outcome) as outcome:
        assert heights_of(ledger, until_ms=1000) == [1, 22]

    assert {each.args for each in outcome.call_args_list} == {(1, 0), (22, 1)}


CITING_SAM = refused("case.not_found", AccessDenied(RECORD, PIA, BEN, "south", "TREAT", SAM))
BY_NEW_KEY = refused("consent.not_found", by=NEW_KEY)


@table(
    "step, subject, version, is_listed",
    {
        "a refusal cites a patient as its emergency": (CITING_SAM, SAM, 3, False),
        "the same before version 3": (CITING_SAM, SAM, 2, True),
        "the patient whom it names": (CITING_SAM, PIA, 3, True),
        "its record": (CITING_SAM, RECORD, 3, True),
        "a key was refused before it became hers": (BY_NEW_KEY, PIA, 3, False),
        "before version 3, the refusals of all her keys count": (BY_NEW_KEY, PIA, 2, True),
    },
)
def test_from_version_3_on_a_patients_trail_has_only_what_its_proof_counts(step, subject, version, is_listed):
    """docs/spec/trail.md, The head, has this rule."""
    assert heights_of(GivenLedger(given(with_new_key), step, version=version), subject) == [1] * is_listed


def disclosed(*records):
    grounds = (DisclosureGround(GRANT, THEN_MS, tuple(range(len(records)))),)
    about = {"custodian": "north", "purpose": "TREAT", "case": None, "records": records, "grounds": grounds}
    return done(RecordsDisclosed(patient=PIA, requester=BEN, member="south", **about))


def test_the_trail_of_a_record_has_the_disclosures_that_name_it():
    citing_the_list = refused(
        "case.not_found", AccessDenied(OTHER, PIA, BEN, "south", "TREAT", disclosures_subject(PIA))
    )
    ledger = GivenLedger(given(), disclosed(OTHER), disclosed(OTHER, RECORD), citing_the_list)

    assert heights_of(ledger, RECORD) == [2]


@table(
    "step, entries",
    {
        "one record": (done(read()), [(ABSENT, ABSENT)]),
        "two": (done(reads(RECORD, OTHER)), [(2, ABSENT), (2, ABSENT)]),
        "two after many refusals": (
            done(reads(denied=(RECORD, OTHER)), AccessDeniedOften(PIA, 64), by=BEN),
            [(2, ABSENT), (2, 64)],
        ),
    },
)
def test_each_record_of_a_transaction_has_an_entry_and_the_last_has_the_count_of_refusals(step, entries):
    trail = audit(GivenLedger(given(PERMITTED), step), PIA, 1)

    assert [(each.get("together", ABSENT), each.get("refused_so_far", ABSENT)) for each in trail] == entries


def test_the_removal_of_a_member_is_the_change_that_leaves_it_no_role():
    east = load_member(given(), "east")
    key = east.organisation_key
    state = given(MEMBER_KEYS.put(MemberKeyEntry("node", "east", 3000), east.node_key))
    earlier = [done(TreatingChanged("east", key, False)), done(MemberChanged("east", key, ("observer",)))]
    removal = done(TreatingChanged("east", key, False), MemberChanged("east", key, ()))
    ledger = GivenLedger(state, GRANTED, GRANTED, [*earlier, removal], history_from=2)

    assert show_member_removal(ledger, "east", ledger.height).transaction == transaction_id(3, 2).hex()


# --- What an entry says -----------------------------------------------------------------------------------------------


def entry_of(step, *facts):
    ((_, entry),) = audit_network(GivenLedger(given(PERMITTED, *facts), step), 1)
    return entry


HAS_MOVED = PATIENT_MOVES.put(PatientFormerHospitals(("west",), ()), PIA)
BY_BEN = {"by": BEN, "payer": "south", "arguments": RequestAccess(RECORD, "TREAT")}


@table(
    "step, facts, actor, member, acts_for",
    {
        "the patient": (GRANTED, [], PIA, "north", None),
        "her delegate": (done(ConsentGranted(GRANT, PIA, EVA)), [], EVA, "east", PIA),
        "she has moved since": (GRANTED._replace(payer="west"), [HAS_MOVED], PIA, "west", None),
        "her delegate has": (done(ConsentGranted(GRANT, PIA, EVA), payer="west"), [moved(EVA)], EVA, "west", PIA),
        "a hospital": (done(RecordRegistered(RECORD, PIA, "east", "note")), [], "east", "east", None),
        "she reads her own record": (done(read(requester=PIA, member="north")), [], PIA, "north", None),
        "a delegate reads it": (done(read()), [], BEN, "south", PIA),
        "a reader under a consent": (done(read(consent=GRANT)), [], BEN, "south", None),
        "for a study": (done(read(study=STUDY)), [], BEN, "south", None),
        "in an emergency": (done(read(case=CASE)), [], BEN, "south", None),
        "a reader who has changed hospital since": (done(read(consent=GRANT, member="west")), [], BEN, "west", None),
        "a listing that a hospital reports": (done(RecordsListed(PIA, BEN, "north")), [], BEN, "south", None),
        "the holder of goods": (
            done(GoodsUnpacked(OTHER), by=NOBODY, payer="west", arguments=Unpack(OTHER)),
            [],
            NOBODY,
            "west",
            None,
        ),
        "a refused person": (refused("consent.denied", **BY_BEN), [], BEN, "south", None),
        "with a later key": (BY_NEW_KEY, [with_new_key], PIA, "north", None),
        "a refused unknown key": (refused("consent.not_found", by=NOBODY), [], NOBODY, "north", None),
        "a refused hospital": (
            refused("access.not_found", by=NOBODY, payer="west", arguments=ServeAccess(ACCESS)),
            [],
            "west",
            "west",
            None,
        ),
    },
)
def test_who_has_acted_at_which_hospital_and_for_whom(step, facts, actor, member, acts_for):
    shown = actor if isinstance(actor, str) else encode_did(actor)
    expected = {"actor": shown, "member": member, "for": encode_did(acts_for) if acts_for else ABSENT}

    assert_has(entry_of(step, *facts), expected)


OPENED = EmergencyOpened(
    case=CASE,
    patient=PIA,
    practitioner=BEN,
    member="south",
    reason="OVRER",
    categories=("laboratory",),
    second=None,
    until_ms=LATER_S * 1000,
    review_by_ms=LATER_S * 1000,
)
REQUESTED = ConsentRequested(
    request=OTHER,
    patient=PIA,
    practitioner=BEN,
    member="south",
    purpose="TREAT",
    categories=("note",),
    until_s=LATER_S,
    ends_ms=LATER_S * 1000,
)
BEN_REVOKED = PractitionerRevoked(BEN, "south")
LATER = format_time_ms(LATER_S * 1000)


@table(
    "step, facts, fields",
    {
        "an emergency": (
            done(OPENED),
            [emergency()],
            {"emergency": True, "reason": "OVRER", "review_by": LATER, "reviewed": None, "second": ABSENT},
        ),
        "a reviewed one, to which somebody agreed": (
            done(replace(OPENED, second=EVA)),
            [emergency(verdict="justified", reviewed_ms=THEN_MS)],
            {"reviewed": format_time_ms(THEN_MS), "second": encode_did(EVA)},
        ),
        "a refused one": (
            refused("identity.revoked", EmergencyDenied(PIA, BEN, "south", "OVRER")),
            [],
            {"emergency": True, "reason": "OVRER", "case": ABSENT},
        ),
        "an agreement to one": (
            done(EmergencyVouched(PIA, BEN, EVA, "east", LATER_S * 1000)),
            [],
            {"emergency": False, "practitioner": encode_did(BEN), "until": LATER},
        ),
        "a review": (
            done(EmergencyReviewed(CASE, PIA, BEN, "south", "north", "justified")),
            [emergency()],
            {"emergency": True, "verdict": "justified", "review_by": ABSENT},
        ),
        "a read that cites an unknown emergency": (CITING_SAM, [], {"emergency": True, "reason": None}),
        "a new delegate": (
            done(DelegationMade(PIA, SAM, ("read",), LATER_S)),
            [],
            {"delegate": encode_did(SAM), "scopes": ["read"], "attested_by": []},
        ),
        "a new guardian": (
            done(GuardianAppointed(PIA, SAM, "north", "east", ("read",), LATER_S)),
            [],
            {"delegate": encode_did(SAM), "attested_by": ["east", "north"]},
        ),
        "a former delegate": (done(DelegationEnded(PIA, SAM, PIA)), [], {"delegate": encode_did(SAM)}),
        "a former guardian": (done(GuardianshipEnded(PIA, SAM, "north")), [], {"delegate": encode_did(SAM)}),
        "a request for a consent": (
            done(REQUESTED),
            [],
            {"request": format_id("request", OTHER), "categories": ["note"], "ends": LATER},
        ),
        "a revoked enrolment": (done(BEN_REVOKED), [], {"action": "revoke-practitioner"}),
        "a change of his former DIDs": (
            done(BEN_REVOKED, arguments=SetFormerDids(BEN, ())),
            [],
            {"action": "set-former-dids", "practitioner": encode_did(BEN)},
        ),
        "a proposal": (
            done(ProposalMade(OTHER, "north", "remove", "west")),
            [],
            {"proposal": format_id("proposal", OTHER)},
        ),
        "her own request to erase": (done(ErasureRequested(RECORD, PIA, ())), [], {"detail": ABSENT}),
        "a guardian's": (
            done(ErasureRequested(RECORD, PIA, ()), by=SAM),
            [],
            {"detail": f"signed by the guardian {encode_did(SAM)}"},
        ),
        "her own revocation": (done(ConsentRevoked(GRANT, PIA, None)), [], {"detail": ABSENT}),
        "that of a hospital": (
            done(ConsentRevoked(GRANT, PIA, NOBODY), payer="east"),
            [],
            {"member": "east", "detail": "signed by the hospital east"},
        ),
        "a correction that drops a label": (
            done(RecordAmended(OTHER, RECORD, PIA, "north", "note")),
            [record(tags=(TAG,)), record(OTHER)],
            {"amends": format_id("record", RECORD), "labels_removed": 1},
        ),
        "one that keeps it": (
            done(RecordAmended(OTHER, RECORD, PIA, "north", "note")),
            [record(tags=(TAG,)), record(OTHER, tags=(TAG,))],
            {"labels_removed": ABSENT},
        ),
        "a registration with a key": (done(PatientRegistered(PIA, "north")), [], {"without_key": ABSENT}),
        "without a key": (done(PatientRegistered(PIA, "north")), [UNCLAIMED], {"without_key": True}),
        "of a chart that is claimed since": (
            done(PatientRegistered(PIA, "north")),
            [CLAIMS.put(2, PIA)],
            {"without_key": True},
        ),
        "the claim": (done(KeyRotated(PIA, "north")), [CLAIMS.put(1, PIA)], {"without_key": True}),
        "her own account acts on the chart that it has activated": (
            done(ConsentGranted(GRANT, PIA, SAM)),
            [ACTIVATED_BY_SAM],
            {"sponsor": "north", "is_patient": True},
        ),
        "another delegate does": (done(ConsentGranted(GRANT, PIA, EVA)), [ACTIVATED_BY_SAM], {"is_patient": ABSENT}),
        "an entry about no patient": (refused("consent.not_found"), [], {"sponsor": None, "is_patient": ABSENT}),
    },
)
def test_the_further_fields_of_an_entry(step, facts, fields):
    assert_has(entry_of(step, *facts), fields)


ABOUT_THE_READ = {"access": ACCESS, "record": RECORD, "patient": PIA, "requester": BEN, "member": "south"}
SERVED = AccessServed(custodian="north", purpose="TREAT", **ABOUT_THE_READ)
RECEIVED = AccessReceived(**ABOUT_THE_READ)


@table(
    "heights, fields",
    {
        "permitted": ({}, {"served": False, "served_transaction": ABSENT, "received": ABSENT}),
        "served": (
            {"served_height": 2},
            {"served": True, "served_transaction": transaction_id(2).hex(), "received": False, "received_time": ABSENT},
        ),
        "received in the same block": (
            {"served_height": 2, "received_height": 2},
            {"received": True, "received_transaction": transaction_id(2, 1).hex()},
        ),
    },
)
def test_a_read_is_one_entry_with_what_came_of_it(heights, fields):
    state = given(ACCESSES.put(access(**heights), ACCESS))

    (entry,) = audit(GivenLedger(state, done(read()), [done(SERVED), done(RECEIVED)]), PIA, 2)

    assert_has(entry, fields)


def test_reads_that_were_served_together_load_their_serving_once():
    accesses = [bytes([number]) * 32 for number in range(9)]
    decided = replace(reads(), permitted=tuple(PermittedRead(each, RECORD, None, 0) for each in accesses))
    about = {"patient": PIA, "requester": BEN, "member": "south", "custodian": "north", "purpose": "TREAT"}
    servings = [
        done(ReadsServed(reads=tuple(Read(each, RECORD) for each in some), refused=(), case=None, **about))
        for some in (accesses[:4], accesses[4:])
    ]
    state = given(*(ACCESSES.put(access(served_height=2), each) for each in accesses))
    ledger = GivenLedger(state, done(decided), servings)
    outcome = ledger.outcome(1, 0)

    with patch.object(ledger, "outcome", wraps=ledger.outcome) as load:
        entries = [*trail_entries_of_outcome(ledger, 1, 0, 1000, outcome)]

    first, second = (transaction_id(2, index).hex() for index in (0, 1))
    assert [entry.served_transaction for entry in entries] == [first] * 4 + [second] * 5
    assert load.call_count == 2


def test_a_disclosed_record_is_served_by_its_own_transaction():
    (entry,) = audit(GivenLedger(given(), disclosed(RECORD)), PIA, 1)

    assert_has(entry, {"served": True, "served_transaction": entry["transaction"], "received": False})
