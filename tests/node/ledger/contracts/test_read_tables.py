"""Who gets a permit, when it is still served, and what a read costs a block (docs/spec/contracts/access.md)."""

from types import SimpleNamespace

import pytest

from caretrace.protocol.access import ReceiveReads, RequestAccess, RequestReads, ServeAccess, ServeReads
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.erasure_certificate import Holder
from caretrace.protocol.record import Kinds
from caretrace.protocol.study import RequestForStudy
from caretrace.protocol.treatment import BY_CLAIM
from node.ledger.contracts.access import max_permits_per_transaction
from node.ledger.contracts.access_decisions import applicable_provision_count, max_decisions_per_transaction
from node.ledger.contracts.entries import ACCESSES
from node.ledger.contracts.record_state import KINDS
from node.ledger.contracts.registry import RULES
from node.ledger.contracts.rule import ContractError
from tests.support.given_state import (
    BEN,
    CASE,
    EVA,
    GRANT,
    HEIGHT,
    LATER_S,
    NOBODY,
    NOW_MS,
    NOW_S,
    OTHER,
    PIA,
    RECORD,
    REN,
    SAM,
    STUDY,
    TEAM,
    THEN_MS,
    access,
    admitted,
    care_team,
    code_of,
    delegate,
    deny,
    emergency,
    encrypted_rule,
    exclusion,
    execute,
    for_south,
    for_study,
    former_dids,
    given,
    grant,
    holders,
    merged,
    moved,
    named,
    participant,
    permit,
    practitioner,
    record,
    removed,
    study,
    terms,
    until,
    version,
    withdrawn,
)
from tests.support.tables import table

PERMIT, SECOND_PERMIT = named("permit"), named("second permit")
DENIED = "consent.denied"
READ = RequestAccess(RECORD, "TREAT")
FOR_STUDY = RequestForStudy(RECORD, STUDY)
FOR_CLAIM = RequestAccess(RECORD, "HLEGAL")
HELD_FOR_CLAIM = holders(Holder("north"), Holder("south", "legal-claims", LATER_S))
MERGED = merged("south", into="east")


def ground_of(state, request, reader):
    """Return what permits a read, or the code of its refusal."""
    try:
        return execute(state, request, reader, payer="south").events[0].consent
    except ContractError as error:
        return error.code


def permits(name=PERMIT, did=BEN, **changes):
    return ACCESSES.put(access(did, **changes), name)


# --- Requests ---------------------------------------------------------------------------------------------------------


@table(
    "facts, request_, ground",
    {
        "a legal claim": ([HELD_FOR_CLAIM], FOR_CLAIM, BY_CLAIM),
        "a claim by somebody revoked": (
            [HELD_FOR_CLAIM, practitioner(BEN, revoked_ms=THEN_MS)],
            FOR_CLAIM,
            "identity.revoked",
        ),
        "a claim that cites an emergency": (
            [HELD_FOR_CLAIM, emergency()],
            RequestAccess(RECORD, "HLEGAL", CASE),
            "case.purpose_other",
        ),
        "a delegate needs no claim": ([HELD_FOR_CLAIM, delegate(BEN)], FOR_CLAIM, None),
        "a delegate's emergency is ignored": ([delegate(BEN)], RequestAccess(RECORD, "TREAT", CASE), None),
        "a copy outlasts its custodian": (
            [grant(for_south()), holders(Holder("north"), Holder("west")), removed("north")],
            READ,
            GRANT,
        ),
        "a grant for the successor": ([MERGED, grant(for_south(members=("east",)))], READ, DENIED),
        "an exclusion of the successor": (
            [MERGED, grant(for_south()), exclusion(deny(members=("east",)))],
            READ,
            DENIED,
        ),
        "the same with an exception": (
            [MERGED, grant(for_south()), exclusion(deny(permit(categories=("note",)), members=("east",)))],
            READ,
            DENIED,
        ),
        "a grant's denial of the successor": ([MERGED, grant(for_south(deny(members=("east",))))], READ, DENIED),
        "its exception outranks no other denial": (
            [MERGED, grant(for_south(deny(), deny(permit(), members=("east",))))],
            READ,
            DENIED,
        ),
        "a grant's permit for the successor": (
            [MERGED, grant(for_south(deny(permit(members=("east",)))))],
            READ,
            DENIED,
        ),
        "only holders count the purposes above, also for a delegate's grant": (
            [
                delegate(SAM),
                grant(for_south(purposes=("CLINTRCH",)), delegate=SAM),
                exclusion(deny(practitioners=(SAM,), purposes=("HRESCH",))),
            ],
            RequestAccess(RECORD, "CLINTRCH"),
            GRANT,
        ),
        "a move under version 3": ([version(3), grant(permit(practitioners=(BEN,))), moved(BEN)], READ, DENIED),
    },
)
def test_on_which_ground_ben_gets_a_permit(facts, request_, ground):
    assert ground_of(given(*facts), request_, BEN) == ground


@table(
    "facts, ground",
    {
        "in the study's first second": ([study(terms=terms(start_s=NOW_S)), participant()], None),
        "before that": ([study(terms=terms(start_s=NOW_S + 1)), participant()], "study.not_open"),
        "an admission by a ticket": ([encrypted_rule(), admitted()], None),
        "a grant for the study": ([grant(for_study())], GRANT),
        "a grant from the block of the first version": ([study(time_ms=THEN_MS), grant(for_study())], GRANT),
        "a grant from the block of a withdrawal": ([grant(for_study()), withdrawn(THEN_MS)], DENIED),
        "a grant for the researcher's hospital": ([grant(for_south(purposes=("HRESCH",)))], DENIED),
    },
)
def test_on_which_ground_a_study_gets_a_permit(facts, ground):
    assert ground_of(given(study(), *facts), FOR_STUDY, REN) == ground


def test_a_studys_permit_ends_with_its_grant():
    state = given(study(), grant(for_study(period=until(NOW_S + 5))))

    assert execute(state, FOR_STUDY, REN).events[0].until_ms == NOW_MS + 5999


def test_a_refusal_of_several_records_has_the_code_of_the_first():
    state = given(record(OTHER), holders(Holder("north"), erasure_ms=THEN_MS))

    assert code_of(state, RequestReads((RECORD, OTHER), "TREAT"), BEN, payer="south") == "record.erased"


def test_the_patients_read_of_several_records_names_no_emergency():
    assert execute(given(), RequestReads((RECORD,), "TREAT", CASE), PIA).events[0].case is None


# --- Servings ---------------------------------------------------------------------------------------------------------

BY_GRANT = permits(consent=GRANT)
CLAIMED = permits(consent=BY_CLAIM, purpose="HLEGAL")
IN_EMERGENCY = permits(case=CASE, purpose="ETREAT")
FOR_REN = {"did": REN, "study": STUDY, "purpose": "HRESCH"}


@table(
    "facts, holder, code",
    {
        "in its last moment": ([grant(for_south()), permits(consent=GRANT, until_ms=NOW_MS)], "north", "ok"),
        "the patient has changed hospital": ([permits(did=PIA, member="west")], "north", "ok"),
        "a claim, by the reader's hospital": ([HELD_FOR_CLAIM, CLAIMED], "south", "ok"),
        "a claim, by the custodian": ([HELD_FOR_CLAIM, CLAIMED], "north", "access.not_custodian"),
        "a claim that is no longer held": ([CLAIMED], "south", DENIED),
        "a claim by somebody revoked": (
            [HELD_FOR_CLAIM, CLAIMED, practitioner(BEN, revoked_ms=THEN_MS)],
            "south",
            "identity.revoked",
        ),
        "an emergency for just its category": ([emergency(), IN_EMERGENCY], "north", "ok"),
        "an emergency that lacks its second category": (
            [emergency(), IN_EMERGENCY, KINDS.put(Kinds(("laboratory", "note"), (), 2020, 2020), RECORD)],
            "north",
            DENIED,
        ),
        "a study's revoked grant, although she takes part": (
            [study(), participant(), grant(for_study(), ended_ms=THEN_MS), permits(consent=GRANT, **FOR_REN)],
            "north",
            DENIED,
        ),
        "a study's revoked grant, beside another": (
            [
                study(),
                grant(for_study(), OTHER),
                grant(for_study(), ended_ms=THEN_MS),
                permits(consent=GRANT, **FOR_REN),
            ],
            "north",
            DENIED,
        ),
    },
)
def test_which_permit_is_served(facts, holder, code):
    assert code_of(given(*facts), ServeAccess(PERMIT), payer=holder) == code


def test_a_refusal_by_consent_blames_no_argument():
    with pytest.raises(ContractError) as refused:
        execute(given(grant(for_south(), ended_ms=THEN_MS), BY_GRANT), ServeAccess(PERMIT))

    assert (refused.value.code, refused.value.field) == (DENIED, "")


@table(
    "second, code",
    {
        "alike": (permits(SECOND_PERMIT, consent=GRANT), "ok"),
        "unknown": ({}, "access.not_found"),
        "from this block": (permits(SECOND_PERMIT, consent=GRANT, height=HEIGHT), "access.not_found"),
        "for another purpose": (permits(SECOND_PERMIT, consent=GRANT, purpose="HRESCH"), "access.not_alike"),
    },
)
def test_the_permits_of_one_transaction_are_known_and_alike(second, code):
    state = given(grant(for_south()), BY_GRANT, second)

    assert code_of(state, ServeReads((PERMIT, SECOND_PERMIT))) == code
    assert code_of(state, ReceiveReads((PERMIT, SECOND_PERMIT)), BEN) == code


# --- Quotas -----------------------------------------------------------------------------------------------------------


def rule_of(arguments):
    return RULES[DECLARED[type(arguments)].name]


SERVE = ServeAccess(PERMIT)
BENS = (BEN, "south", None)


@table(
    "facts, arguments, signer, payer, charged",
    {
        "a request": ([], READ, BEN, "south", BENS),
        "a request for a study": ([], FOR_STUDY, REN, "south", (REN, "south", STUDY)),
        "a request by an unknown key": ([], READ, NOBODY, "south", (None, "south", None)),
        "the patient's request": ([], READ, PIA, "north", None),
        "a serving": ([BY_GRANT], SERVE, OTHER, "north", BENS),
        "a serving in the permit's last moment": ([permits(until_ms=NOW_MS)], SERVE, OTHER, "north", BENS),
        "a serving after that": ([permits(until_ms=NOW_MS - 1)], SERVE, OTHER, "north", None),
        "a second serving": ([permits(served_height=2)], SERVE, OTHER, "north", None),
        "a serving by somebody without the record": ([BY_GRANT], SERVE, OTHER, "west", None),
        "a serving to the patient": ([permits(did=PIA)], SERVE, OTHER, "north", None),
        "a serving of an unknown permit": ([], SERVE, OTHER, "north", None),
        "servings of which the second counts": ([BY_GRANT], ServeReads((OTHER, PERMIT)), OTHER, "north", BENS),
    },
)
def test_whose_consents_a_transaction_costs_and_whom(facts, arguments, signer, payer, charged):
    transaction = SimpleNamespace(arguments=arguments, body=SimpleNamespace(signers=(signer,), payer=payer))

    parties = rule_of(arguments).checks_consents(transaction, given(*facts), NOW_MS)

    assert (parties and (parties.practitioner, parties.member, parties.study)) == charged


@table(
    "fact, arguments, chart, is_emergency",
    {
        "a request": ({}, READ, PIA, False),
        "a request for an unknown record": ({}, RequestAccess(OTHER, "TREAT"), None, False),
        "a serving": (BY_GRANT, SERVE, PIA, False),
        "a serving in an emergency": (IN_EMERGENCY, SERVE, PIA, True),
        "a serving of an unknown permit": ({}, SERVE, None, False),
    },
)
def test_which_count_a_refusal_would_raise(fact, arguments, chart, is_emergency):
    state = given(fact)

    assert rule_of(arguments).patient_asked_about(arguments, state) == chart
    assert rule_of(arguments).in_emergency(arguments, state) is is_emergency


OF_EAST = deny(members=("east",))
OF_SAM = deny(practitioners=(SAM,))


@table(
    "facts, protocol, count",
    {
        "an exclusion of the successor": ([MERGED, exclusion(OF_EAST)], 3, 1),
        "the same before version 3": ([MERGED, exclusion(OF_EAST)], 2, 0),
        "a grant for the successor": ([MERGED, grant(permit(members=("east",)))], 7, 0),
        "a grant for his care team": ([care_team(BEN), grant(permit(deny(), care_teams=(TEAM,)))], 7, 2),
        "an exclusion of a delegate": ([delegate(SAM), exclusion(OF_SAM)], 7, 1),
        "a grant for a delegate": ([delegate(SAM), grant(permit(practitioners=(SAM,)))], 7, 0),
    },
)
def test_how_many_provisions_a_read_by_ben_costs(facts, protocol, count):
    assert applicable_provision_count(given(*facts), PIA, BEN, "south", version=protocol) == count


@table(
    "facts, protocol, most",
    {
        "nothing new": ([], 7, 10_000),
        "a consent": ([grant(for_south(), OTHER, height=HEIGHT)], 7, 1),
        "his care team": ([care_team(BEN, time_ms=NOW_MS)], 7, 1),
        "an exclusion of the successor": ([MERGED, exclusion(OF_EAST, height=HEIGHT)], 3, 1),
        "the same before version 3": ([MERGED, exclusion(OF_EAST, height=HEIGHT)], 2, 10_000),
        "an exclusion of a delegate": ([delegate(SAM), exclusion(OF_SAM, height=HEIGHT)], 4, 1),
        "the same before version 4": ([delegate(SAM), exclusion(OF_SAM, height=HEIGHT)], 3, 10_000),
        "his former DIDs": ([delegate(SAM), former_dids(SAM, OTHER), former_dids(BEN, EVA, height=HEIGHT)], 8, 1),
        "a delegate's former DIDs": ([delegate(SAM), former_dids(SAM, EVA, height=HEIGHT)], 8, 1),
        "older former DIDs": ([former_dids(BEN, EVA)], 8, 10_000),
    },
)
def test_a_transaction_names_one_record_if_its_block_has_changed_the_readers_consents(facts, protocol, most):
    state = given(grant(for_south()), *facts)
    block = SimpleNamespace(version=protocol, height=HEIGHT, time_ms=NOW_MS)

    assert max_decisions_per_transaction(state, PIA, BEN, "south", context=block) == most


@table(
    "fact, records, code",
    {
        "one record": (grant(for_south(), height=HEIGHT), (RECORD,), "ok"),
        "two records": (grant(for_south(), height=HEIGHT), (RECORD, OTHER), "access.too_many"),
        "a new care team without a consent": (care_team(BEN, time_ms=NOW_MS), (RECORD, OTHER), DENIED),
    },
)
def test_a_request_in_the_block_of_a_change(fact, records, code):
    assert code_of(given(record(OTHER), fact), RequestReads(records, "TREAT"), BEN, payer="south") == code


@table("permit_, most", {"the patient's": (access(PIA), 64), "an unknown record's": (access(record=OTHER), 64)})
def test_consents_do_not_limit_servings_that_they_do_not_decide(permit_, most):
    assert max_permits_per_transaction(given(grant(for_south())), permit_) == most
