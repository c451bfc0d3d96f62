"""A ledger's state that is written down, for the tables of rules. It needs neither signatures nor blocks.

A *fact* is some entries of the state. ``given`` starts from a small network, and adds a row's facts in order:

    state = given(grant(permit(members=("south",))), practitioner(BEN, revoked_ms=THEN_MS))

North, south, east and west all treat patients. North has the patients Pia and Sam, and holds Pia's laboratory result of
2020. South has the physician Ben and the researcher Ren, and east the physician Eva. Each person's key is their DID.
Unless a fact says otherwise, it was written at ``THEN_MS``, and lasts beyond ``NOW_S``.

Such a state does not show that transactions can lead to it. ``tests.support.story`` is for that.
"""

from collections.abc import Callable
from functools import cache
from typing import Any

from msgspec.structs import replace
from nacl.signing import SigningKey

from caretrace.protocol.codec import Value, encode
from caretrace.protocol.codes import DELEGATED
from caretrace.protocol.consent import Period, Provision
from caretrace.protocol.declaring import DECLARED, Writes
from caretrace.protocol.erasure_certificate import HOLDERS, Holder, HoldersEntry
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.study import SealedChoice, StudyTerms, Ticket, add_participation_clause, ticket_preimage
from node.ledger.contracts import emergency as emergencies
from node.ledger.contracts import entries, signers
from node.ledger.contracts import study as studies
from node.ledger.contracts.consent import CARE_TEAM_LISTS, CARE_TEAMS, CareTeamEntry
from node.ledger.contracts.export_list import EXPORT_LENGTHS, EXPORT_LIST, EXPORTS, PatientExportEntry
from node.ledger.contracts.former_dids import FORMER_DIDS, FormerDidsEntry
from node.ledger.contracts.members import genesis_state
from node.ledger.contracts.policy import RecordFacts
from node.ledger.contracts.protocol import PROTOCOL, ProtocolVersionEntry, version_in_force
from node.ledger.contracts.registry import execute_contract_rule
from node.ledger.contracts.rule import ContractError, ExecutionContext, StateChanges
from node.ledger.contracts.treatment import (
    TREATMENT_GROUND,
    TREATMENTS,
    TreatmentEntry,
)
from tests.support.policy_queries import consent
from tests.support.research_ledger import HMB, rule
from tests.support.small_ledger import make_genesis, service

Fact = Writes | Callable[[Writes], Writes]
"""Entries, or a function that makes them from the state so far."""

NOW_S = 1_000_000
NOW_MS = NOW_S * 1000
THEN_MS = NOW_MS // 2
LATER_S = 2 * NOW_S
HEIGHT = 100
"""That of the block in which a transaction is decided."""


def named(name: str) -> bytes:
    """Return an id that can be read in a failed test's report."""
    return name.encode().ljust(32, b".")


PIA, SAM, BEN, EVA, REN, NOBODY = map(named, ("pia", "sam", "ben", "eva", "ren", "nobody"))
RECORD, GRANT, EXCLUSION, TEAM, CASE, STUDY = map(named, ("record", "grant", "exclusion", "team", "case", "study"))
OTHER = named("other")
_CHAIN = named("chain")
TAG = b"t" * 16
LABORATORY = RecordFacts(categories=("laboratory",), labels=(), days=(2020_06_15, 2020_06_15))
"""What the holder of ``RECORD`` knows."""
LABELLED = replace(LABORATORY, labels=((TAG,),))


def given(*facts: Fact) -> Writes:
    return _with(_NETWORK, facts)


def _with(before: Writes, facts: tuple[Fact, ...]) -> Writes:
    state = dict(before)
    for fact in facts:
        state |= fact(state) if callable(fact) else fact
    return state


def together(*facts: Fact) -> Fact:
    return lambda state: _with(state, facts)


# --- Transactions -----------------------------------------------------------------------------------------------------


@cache
def service_key(member: str) -> bytes:
    return service(member).key


def execute(state: Writes, arguments: Value, *keys: bytes, payer: str = "north", **parameters: Any) -> StateChanges:
    """Apply a rule now, and keep its writes. Without the signers' ``keys``, the payer's service key signs."""
    context = ExecutionContext(
        tx_id=named("transaction"),
        signers=keys or (service_key(payer),),
        payer=payer,
        method=DECLARED[type(arguments)].name,
        arguments=arguments,
        height=HEIGHT,
        time_ms=NOW_MS,
        parameters=Parameters(**parameters),
        validators=entries.load_validators(state),
        chain_id=_CHAIN,
        version=version_in_force(state),
    )
    changes = execute_contract_rule(context, state)
    state |= changes.writes
    return changes


def code_of(state: Writes, arguments: Value, *keys: bytes, **more: Any) -> str:
    """Execute a transaction, and return the code of its outcome."""
    try:
        execute(state, arguments, *keys, **more)
    except ContractError as error:
        return error.code
    return "ok"


# --- Members and people -----------------------------------------------------------------------------------------------


def version(number: int) -> Fact:
    return PROTOCOL.put(ProtocolVersionEntry(number, 1) if number else None)


def removed(member: str) -> Fact:
    def writes(state: Writes) -> Writes:
        others = tuple(each for each in entries.MEMBER_NAMES.get(state) if each != member)
        without_roles = replace(entries.load_member(state, member), roles=())
        return entries.MEMBERS.put(without_roles, member) | entries.MEMBER_NAMES.put(others)

    return writes


def merged(member: str, *, into: str) -> Fact:
    """The merger is at height 10."""
    successor = entries.SUCCESSORS.put(entries.SuccessorEntry(into, 10, THEN_MS), member)
    return together(removed(member), successor, entries.PREDECESSORS.put((member,), into))


def patient(did: bytes, member: str = "north") -> Fact:
    entry = entries.Patient(member=member, signing_key=did, sealing_key=did, newest_consent=None, newest_record=None)
    return entries.PEOPLE.put(entry, did)


def practitioner(did: bytes, member: str = "south", role: str = "physician", **changes: Any) -> Fact:
    entry = entries.Practitioner(
        member=member,
        signing_key=did,
        sealing_key=did,
        role=role,
        valid_from_s=0,
        valid_until_s=LATER_S,
        revoked_ms=None,
        previous=None,
    )
    return entries.PEOPLE.put(replace(entry, **changes), did)


def moved(did: bytes, *, before: str = "west", time_ms: int = THEN_MS + 1, number: int = 1) -> Fact:
    """A practitioner has come to their present hospital from another one."""
    return entries.MOVES.put(entries.PractitionerHospitalChange(before, time_ms, number), did)


def former_dids(did: bytes, *former: bytes, height: int = 1) -> Fact:
    return FORMER_DIDS.put(FormerDidsEntry(former, height), did)


def delegate(did: bytes, *, of: bytes = PIA, attested_by: tuple[str, ...] = (), **changes: Any) -> Fact:
    """A delegate with all scopes. One whom members have attested is a guardian."""
    entry = signers.DelegationEntry(scopes=tuple(DELEGATED), until_s=LATER_S, time_ms=THEN_MS, ended_ms=None)
    return together(
        signers.DELEGATIONS.put(replace(entry, **changes), of, did),
        signers.GUARDIANS.put(attested_by or None, of, did),
        lambda state: signers.DELEGATES.put((*signers.DELEGATES.get(state, of), did), of),
    )


def recovery(*, started_ms: int = THEN_MS, confirmed_ms: int | None = THEN_MS) -> Fact:
    """Somebody is recovering Pia's key."""
    case = signers.PendingKeyRecovery(
        signing_key=OTHER, first=SAM, started_ms=started_ms, second=EVA, confirmed_ms=confirmed_ms
    )
    return signers.RECOVERIES.put(signers.KeyRecoveryEntry((SAM, EVA), (case,)), PIA)


UNCLAIMED = signers.KEPT_KEYS.put(True, PIA)
ACTIVATED_BY_SAM = together(UNCLAIMED, delegate(SAM, attested_by=("north", "north"), until_s=signers.ACTIVATION_END_S))


# --- Records and consents ---------------------------------------------------------------------------------------------


def record(name: bytes = RECORD, **changes: Any) -> Fact:
    entry = entries.RecordEntry(
        patient=PIA,
        custodian="north",
        category="laboratory",
        tags=(),
        year=2020,
        commitment=name,
        pointer=b"pointer",
        height=1,
        time_ms=THEN_MS,
        previous=None,
    )
    return entries.RECORDS.put(replace(entry, **changes), name)


def holders(*holding: Holder, erasure_ms: int | None = None) -> Fact:
    return HOLDERS.put(HoldersEntry(holding, erasure_ms, None), RECORD)


def permit(*inner: Provision, **criteria: Any) -> Provision:
    return Provision(effect="permit", provisions=inner, **criteria)


def deny(*inner: Provision, **criteria: Any) -> Provision:
    return Provision(effect="deny", provisions=inner, **criteria)


def for_south(*inner: Provision, **criteria: Any) -> Provision:
    return permit(*inner, **{"members": ("south",), "purposes": ("TREAT",)} | criteria)


def until(end_s: int) -> Period:
    return Period(None, end_s)


def since(start_s: int) -> Period:
    return Period(start_s, None)


def grant(root: Provision, name: bytes = GRANT, **changes: Any) -> Fact:
    """A consent of Pia's. Unless it has ended, it is in the lists of the grantees that its root names."""
    entry = replace(consent(root), **{"patient": PIA, "time_ms": THEN_MS} | changes)
    chart = entry.patient
    members = {*root.members, *(role.partition("/")[0] for role in root.roles)}
    keys = [
        *(entries.FOR_PRACTITIONER.key(chart, did) for did in root.practitioners),
        *(entries.FOR_MEMBER.key(chart, member) for member in members),
        *map(entries.FOR_CARE_TEAM.key, root.care_teams),
        *(entries.FOR_STUDY.key(chart, each) for each in root.studies),
    ]
    listed = entries.ActiveConsent(
        consent=name, is_exclusion=entry.is_exclusion, end_s=root.period.end, provision_count=_count(root)
    )

    def writes(state: Writes) -> Writes:
        person = entries.PEOPLE.get(state, chart)
        found = entries.CONSENTS.put(replace(entry, previous=person.newest_consent), name)
        if entry.ended_ms is None:
            for key in keys or [entries.FOR_EVERYONE.key(chart)]:
                found[key] = encode((*entries.load_active_consents(state, key), listed))
        return found | entries.PEOPLE.put(replace(person, newest_consent=name), chart)

    return writes


def _count(provision: Provision) -> int:
    return 1 + sum(map(_count, provision.provisions))


def exclusion(root: Provision, name: bytes = EXCLUSION, **changes: Any) -> Fact:
    return grant(root, name, is_exclusion=True, **changes)


def care_team(*dids: bytes, time_ms: int = THEN_MS) -> Fact:
    return CARE_TEAMS.put(CareTeamEntry(PIA, dids, time_ms), TEAM) | CARE_TEAM_LISTS.put((TEAM,), PIA)


TREATMENTS_PERMIT = TREATMENT_GROUND.put(1)


def treatment(member: str = "south", *, of: bytes = PIA, **changes: Any) -> Fact:
    entry = TreatmentEntry(start_s=0, end_s=LATER_S, reason="inpatient", height=5, time_ms=THEN_MS)
    return TREATMENTS_PERMIT | TREATMENTS.put(replace(entry, **changes), of, member)


def emergency(name: bytes = CASE, **changes: Any) -> Fact:
    """Ben's emergency about Pia, for laboratory results. It waits for its review."""
    entry = emergencies.EmergencyEntry(
        patient=PIA,
        practitioner=BEN,
        member="south",
        reason="OVRER",
        categories=("laboratory",),
        second=None,
        height=1,
        time_ms=THEN_MS,
        until_ms=LATER_S * 1000,
        review_by_ms=LATER_S * 1000,
        transaction=name,
        verdict=None,
        reviewer=None,
        reviewed_ms=None,
    )
    entry = replace(entry, **changes)

    def writes(state: Writes) -> Writes:
        did = entry.practitioner
        count = emergencies.CASE_COUNTS.get(state, did)
        found = emergencies.CASE_PLACES.put(name, did, count) | emergencies.CASE_COUNTS.put(count + 1, did)
        if entry.verdict is None:
            waiting = (
                *emergencies.OPEN_CASES.get(state, did),
                emergencies.UnreviewedEmergency(name, entry.review_by_ms),
            )
            found |= emergencies.OPEN_CASES.put(waiting, did)
            found |= emergencies.OPEN_CASE_COUNTS.put(len(waiting), entry.member)
        return found | emergencies.CASES.put(entry, name)

    return writes


def access(did: bytes = BEN, **changes: Any) -> entries.AccessEntry:
    """A permit to read ``RECORD``. Without a consent, a study or a case, it is one to read as the patient."""
    entry = entries.AccessEntry(
        record=RECORD,
        requester=did,
        signing_key=did,
        member="south",
        purpose="TREAT",
        consent=None,
        study=None,
        until_ms=LATER_S * 1000,
        height=1,
        served_height=None,
        received_height=None,
        case=None,
    )
    return replace(entry, **changes)


# --- Research ---------------------------------------------------------------------------------------------------------


def terms(**changes: Any) -> StudyTerms:
    stated = StudyTerms(
        permission=HMB,
        diseases=(),
        modifiers=(),
        categories=("laboratory",),
        start_s=0,
        end_s=LATER_S,
        protocol=named("protocol"),
    )
    return replace(stated, **changes)


def study(name: bytes = STUDY, **changes: Any) -> Fact:
    """Ren's study of laboratory results. It was registered and approved before all other facts."""
    entry = entries.StudyEntry(
        researcher=REN,
        member="south",
        version=1,
        terms=terms(),
        height=1,
        time_ms=1000,
        board=EVA,
        approved_ms=2000,
        stopped_ms=None,
        participants=0,
        lines=0,
        previous=None,
    )
    entry = replace(entry, **changes)
    is_listed = entry.approved_ms is not None and entry.stopped_ms is None
    listed = (studies.OpenStudy(name, entry.terms.end_s),) if is_listed else ()
    return entries.STUDIES.put(entry, name) | studies.NEWEST_STUDY.put(name) | studies.OPEN_STUDIES.put(listed)


def for_study(*inner: Provision, **criteria: Any) -> Provision:
    return permit(*inner, studies=(STUDY,), purposes=("HRESCH",), **criteria)


def in_export_list(*, version: int = 0, time_ms: int = 0) -> Fact:
    """Pia has the first place. With a ``version``, her trail has an export."""
    entry = PatientExportEntry(place=0, version=version, time_ms=time_ms)
    return EXPORTS.put(entry, STUDY, PIA) | EXPORT_LIST.put(PIA, STUDY, 0) | EXPORT_LENGTHS.put(1, STUDY)


def joined_by_consent(name: bytes = GRANT, *, agreed: int = 1, root: Provision | None = None, **changes: Any) -> Fact:
    return together(
        grant(add_participation_clause(root or for_study(), STUDY, agreed), name, **changes), in_export_list()
    )


def public_rule(*, ended_ms: int | None = None, time_ms: int = THEN_MS, **criteria: Any) -> Fact:
    entry = studies.ResearchRuleEntry(rule=rule(**criteria), place=0, height=5, time_ms=time_ms, ended_ms=ended_ms)
    return studies.RESEARCH_RULES.put(entry, PIA)


def participant(**changes: Any) -> Fact:
    """Pia takes part by a public rule."""
    entry = studies.ParticipantEntry(
        version=1, permission=HMB, modifiers=(), height=5, time_ms=THEN_MS, ending=None, ended_ms=None
    )
    return studies.PARTICIPANTS.put(replace(entry, **changes), STUDY, PIA)


def withdrawn(time_ms: int = THEN_MS - 1) -> Fact:
    return participant(ending="withdrawn", ended_ms=time_ms)


def encrypted_rule(*withdrawals_ms: int, **changes: Any) -> Fact:
    """Pia's encrypted rule, and her encrypted withdrawals at these times. None has a lock."""
    count = len(withdrawals_ms)
    entry = studies.EncryptedResearchRuleEntry(
        revision=count, withdrawals=count, height=5, time_ms=THEN_MS, ended_ms=None
    )
    entry = replace(entry, **changes)
    writes = studies.SEALED_RULES.put(entry, PIA)
    for number, time_ms in enumerate((entry.time_ms, *withdrawals_ms)):
        choice = studies.EncryptedResearchChoiceEntry(SealedChoice(OTHER, b"", (), ()), time_ms)
        writes |= studies.CHOICES.put(choice, PIA, number)
    return writes


def ticket(of_version: int = 1, signer: str = "north") -> Ticket:
    """A ticket for Pia's first encrypted rule."""
    preimage = ticket_preimage(_CHAIN, STUDY, of_version, PIA, 0)
    return Ticket((), SigningKey(service(signer).seed).sign(preimage).signature)


def admitted(*, version: int = 1, revision: int = 0) -> Fact:
    """The ledger has accepted a ticket for Pia's encrypted rule."""
    ticket = studies.AcceptedParticipationTicket(version=version, revision=revision, time_ms=THEN_MS)
    return studies.ADMISSIONS.put(ticket, STUDY, PIA)


_NETWORK = _with(
    genesis_state(make_genesis()),
    (
        patient(PIA),
        patient(SAM),
        practitioner(BEN),
        practitioner(EVA, "east"),
        practitioner(REN, role="researcher"),
        record(),
        entries.CUSTODIANS.put(("north",), PIA),
    ),
)
