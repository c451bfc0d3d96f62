"""The rules about treatment: which members treat patients, and when a declared treatment lets clinicians read."""

from collections.abc import Iterable

from caretrace.protocol.codes import TREATMENT_ROLES
from caretrace.protocol.consent import Period, Provision
from caretrace.protocol.declaring import Key, StateReader, Table, Writes
from caretrace.protocol.members import SetTreating, SetTreatmentGround, TreatingChanged
from caretrace.protocol.treatment import (
    TREATMENT_DAYS_MAX,
    DeclareTreatment,
    EndTreatment,
    Reason,
    TreatmentDeclared,
    TreatmentEnded,
    TreatmentGroundChanged,
)
from node.ledger.contracts.entries import (
    MEMBER_NAMES,
    SUCCESSORS,
    ConsentEntry,
    MemberEntry,
    StateEntry,
    latest_successor_or_self,
    member_and_predecessors,
)
from node.ledger.contracts.rule import ContractError, ExecutionContext, StateChanges, rule
from node.ledger.contracts.signers import acting_member, active_member_or_successor, require_patient

# --- Members that treat patients --------------------------------------------------------------------------------------
# From protocol version 3 on, the members vote on who treats. A later observer has no entry until that vote.


# Without an entry, a hospital's break-glass accesses need a second hospital. With False, they are refused.
TREATING = Table(Key("treating").by_name("member"), bool, "Whether a member treats patients, once that is decided")


def all_members_treating_writes(members: Iterable[str]) -> Writes:
    """Return the writes with which version 3 begins: every member treats, so that no hospital loses emergencies."""
    writes: Writes = {}
    for name in members:
        writes |= TREATING.put(True, name)
    return writes


def default_treating_status_writes(member: MemberEntry, state: StateReader) -> Writes:
    """Return the writes for a member with a new role: a validator treats, unless the members have voted otherwise."""
    is_undecided = TREATING.get(state, member.name) is None
    return all_members_treating_writes([member.name]) if is_undecided and "validator" in member.roles else {}


def treats_patients(member: str, state: StateReader) -> bool | None:
    """Tell whether a member, or its successor, treats patients; None if that is not decided."""
    return TREATING.get(state, latest_successor_or_self(member, state))


def other_treating_members(state: StateReader, member: str) -> tuple[str, ...]:
    """Return the other current members that treat patients. There are none before protocol version 3."""
    member = latest_successor_or_self(member, state)
    return tuple(name for name in MEMBER_NAMES.get(state) if name != member and TREATING.get(state, name))


def has_other_treating_member(state: StateReader, member: str) -> bool:
    """Tell whether another member treats patients, and so could be the second hospital of an emergency."""
    member = latest_successor_or_self(member, state)
    return any(name != member and TREATING.get(state, name) for name in MEMBER_NAMES.get(state))


def check_treating_status_change(change: SetTreating, state: StateReader) -> None:
    """Check that a vote would change something.

    Raises:
        ContractError: it would not.
    """
    if TREATING.get(state, change.name) is change.treats:
        raise ContractError("right.same", "change.treats")


def set_member_treating_status(change: SetTreating, member: MemberEntry) -> StateChanges:
    """Store what the members decided. Emergencies that are open go on."""
    event = TreatingChanged(member.name, member.organisation_key, change.treats)
    return StateChanges(TREATING.put(change.treats, member.name), (event,))


# --- Treatment as a legal basis for reads -----------------------------------------------------------------------------
# If the members have voted for it, a hospital's clinicians may read while it treats a patient. The policy sees a
# treatment as one more grant. So every exclusion applies to it, at the ledger and at the holder.


TREATMENT_PURPOSE = "TREAT"


class TreatmentEntry(StateEntry, frozen=True, kw_only=True):
    """A member's newest treatment of a patient: its period in seconds, its reason, and when it was declared."""

    start_s: int
    end_s: int
    reason: Reason
    height: int
    time_ms: int


TREATMENT_GROUND = Table(
    Key("treatment-ground"), int, "The height since which treatments permit reads; absent while they do not"
)
TREATMENTS = Table(
    Key("treatment").by_id("patient").by_name("member"), TreatmentEntry, "A member's newest treatment of a patient"
)


def check_treatment_access_change(change: SetTreatmentGround, state: StateReader) -> None:
    """Check that a vote would change something.

    Raises:
        ContractError: it would not.
    """
    if (TREATMENT_GROUND.get(state) is not None) is change.permits:
        raise ContractError("right.same", "change.permits")


def set_treatment_based_access(change: SetTreatmentGround, context: ExecutionContext) -> StateChanges:
    """Store what the members decided. Switching the rule off ends all treatments for good."""
    since = context.height if change.permits else None
    return StateChanges(TREATMENT_GROUND.put(since), (TreatmentGroundChanged(change.permits),))


def load_unexpired_treatment(state: StateReader, patient: bytes, member: str, time_s: int) -> TreatmentEntry | None:
    """Return a member's treatment of a patient if it permits reads now, or will when it begins."""
    since = TREATMENT_GROUND.get(state)
    entry = None if since is None else TREATMENTS.get(state, patient, member)
    # A treatment from before ``since`` ended when the members last switched treatments off.
    if since is None or entry is None or entry.height < since or entry.end_s < time_s:
        return None
    acting = active_member_or_successor(member, state)
    return entry if acting and TREATING.get(state, acting) else None


def load_treatment_covering_staff(
    state: StateReader, patient: bytes, member: str, time_s: int
) -> TreatmentEntry | None:
    """Return the treatment under which the clinicians who were enrolled under a member's name may read.

    After a merger, that is one which the successor has declared since, or else one of their old hospital.
    """
    if TREATMENT_GROUND.get(state) is None:
        return None
    own = load_unexpired_treatment(state, patient, member, time_s)
    merger = SUCCESSORS.get(state, member)
    if merger is None or (own is not None and own.start_s <= time_s):
        return own
    later = load_treatment_covering_staff(state, patient, merger.member, time_s)
    return later if later is not None and later.height > merger.height else own


def treatment_as_grant(patient: bytes, member: str, entry: TreatmentEntry) -> ConsentEntry:
    """Return what a treatment permits, in the form in which the policy decides."""
    provision = Provision(
        effect="permit",
        period=Period(entry.start_s, entry.end_s),
        roles=tuple(f"{member}/{role}" for role in TREATMENT_ROLES),
        actions=("read",),
        purposes=(TREATMENT_PURPOSE,),
    )
    return ConsentEntry(
        patient=patient,
        is_exclusion=False,
        emergency=False,
        provision=provision,
        uses=None,
        records_max=None,
        delegate=None,
        dated=None,
        height=entry.height,
        time_ms=entry.time_ms,
        ended_ms=None,
        previous=None,
    )


@rule(DeclareTreatment)
def declare_treatment(context: ExecutionContext, state: StateReader) -> StateChanges:
    """Declare a treatment, or change its end or its reason."""
    arguments: DeclareTreatment = context.arguments
    patient = arguments.patient
    start_s = arguments.start_s
    end_s = arguments.end_s
    reason = arguments.reason
    acting_member(context, state, position=0, count=1)
    if TREATMENT_GROUND.get(state) is None:
        raise ContractError("treatment.no_ground")
    if not TREATING.get(state, context.payer):
        raise ContractError("treatment.member_not_treating", "signers")
    require_patient(state, patient)
    if end_s < max(start_s, context.time_s):
        raise ContractError("treatment.period", "end_s")
    if end_s > context.time_s + TREATMENT_DAYS_MAX * 24 * 3600:
        raise ContractError("treatment.too_long", "end_s", days=TREATMENT_DAYS_MAX)
    if before := load_unexpired_treatment(state, patient, context.payer, context.time_s):
        if (before.start_s, before.end_s, before.reason) == (start_s, end_s, reason):
            raise ContractError("treatment.same", "patient")
        # Otherwise a planned next stay would lock the clinicians out of the present one.
        if before.start_s <= context.time_s < start_s:
            raise ContractError("treatment.under_way", "start_s")
    entry = TreatmentEntry(start_s=start_s, end_s=end_s, reason=reason, height=context.height, time_ms=context.time_ms)
    event = TreatmentDeclared(patient, context.payer, start_s, end_s, reason)
    return StateChanges(TREATMENTS.put(entry, patient, context.payer), (event,))


@rule(EndTreatment)
def end_treatment(context: ExecutionContext, state: StateReader) -> StateChanges:
    """End a treatment early. Its permits that were not served end too."""
    arguments: EndTreatment = context.arguments
    acting_member(context, state, position=0, count=1)
    writes: Writes = {}
    for name in member_and_predecessors(context.payer, state):
        entry = TREATMENTS.get(state, arguments.patient, name)
        if entry is not None and entry.end_s >= context.time_s:
            writes |= TREATMENTS.put(None, arguments.patient, name)
    if not writes:
        raise ContractError("treatment.not_found", "patient")
    return StateChanges(writes, (TreatmentEnded(arguments.patient, context.payer),))
