"""Decides who may request what. Each route names its rule and its view in its declaration (``routes``).

There are two separate limits, for two kinds of clients:

* A *caller* is a patient or practitioner with a DID, who has signed the request or logged in. The route's *rule*, such
  as ``allow_chart_readers``, decides about the whole request. Its ``AuthorizationContext`` is in ``scope["asked"]``.
  The first line of a rule's docstring is public text: it goes into docs/reference/routes.md.
* A *viewer* is a member's staff or service client, who may see only what concerns that member. The route's *view* says
  how: ``enforce_view_policy`` refuses the request, or leaves the viewer in ``scope["viewer"]`` for the route to filter
  by.

The operator is neither, and sees everything. So None from ``caller_did`` or ``viewer_of`` only means that this one
limit does not apply. A route that both kinds may use must apply both.

* Several rules return True for everybody. Their names give the reason: the data is open to any person, the route
  filters it or checks a signature in the body, or only the people concerned know the id.
* Most rules allow a request for an object that does not exist, so that the route can answer 404. A viewer gets the same
  404 for an object that does not concern them, so that they cannot probe for ids.
* A rule opens a route, not a record's content. The ledger decides about that, and the record's custodian checks it
  again.
* ``StaffNameLookupPolicy`` says whose names a caller may learn, so that nobody can collect a hospital's staff list.

Example: a physician has a consent for a patient's laboratory results. ``allow_chart_readers`` lets her request the list
of records, and ``record_visibility_filter`` then leaves out all other categories. docs/security/traces.md says who sees
what.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial, wraps
from typing import Any, NamedTuple
from urllib.parse import parse_qsl

import msgspec
from starlette.datastructures import QueryParams
from starlette.requests import Request

from caretrace.protocol.codes import CLAIM_PURPOSE, EMERGENCY_ROLES
from caretrace.protocol.consent import Provision
from caretrace.protocol.declaring import StateReader, Table
from caretrace.protocol.erasure_certificate import HOLDERS
from caretrace.protocol.ids import IdKind, consent_or_exclusion, kind_of_id
from caretrace.protocol.product_state import HOLDINGS, QUARANTINES
from node.formats.fhir.search import format_search_parameter, parse_person_did
from node.hospital.member.threads import in_thread
from node.hospital.services import NodeServices
from node.ledger.contracts.consent import CARE_TEAM_LISTS, CARE_TEAMS, REQUESTS
from node.ledger.contracts.emergency import CASES
from node.ledger.contracts.entries import (
    ACCESSES,
    CONSENTS,
    MEMBERS,
    PEOPLE,
    PROPOSALS,
    RECORDS,
    STUDIES,
    SUCCESSORS,
    ConsentEntry,
    Patient,
    Practitioner,
    are_same_member,
    is_member_or_successor,
)
from node.ledger.contracts.members import EVIDENCE
from node.ledger.contracts.people import has_enrolled_practitioners
from node.ledger.contracts.policy import RecordFacts
from node.ledger.contracts.record_state import legal_hold_access_end_s, require_record
from node.ledger.contracts.signers import DELEGATES, RECOVERIES, load_key_owner
from node.ledger.contracts.study import OPEN_STUDIES
from node.ledger.views.classes import RecordClass, RecordClasses
from node.ledger.views.disclosure import StateWithDisclosurePermits
from node.ledger.views.trail import LedgerViewer
from node.servers.api.responses import (
    ProblemError,
    decode_json,
    not_found_error,
    parse_did_param,
    parse_hex_id,
    parse_id_param,
)
from node.servers.api.routes import OWN_DATA, WHOLE_LEDGER, MemberFilterPolicy
from node.servers.api.rule_context import AuthorizationContext, AuthorizationRule
from storage.ledger import Ledger

# --- The rule of each route -------------------------------------------------------------------------------------------


def allow_any_person(_: AuthorizationContext) -> bool:
    """Any patient or practitioner."""
    return True


def allow_signed_body(_: AuthorizationContext) -> bool:
    """Anyone who sends a signed transaction or statement; the route checks that signature."""
    return True


def allow_anyone_with_id(_: AuthorizationContext) -> bool:
    """Anyone who knows the id, which only the trails of the people concerned show."""
    return True


def allow_anyone_filtered(_: AuthorizationContext) -> bool:
    """Anyone, who can read only the part that concerns them."""
    return True


def _nobody(_: AuthorizationContext) -> bool:
    return False


def allow_own_pharmacists(context: AuthorizationContext) -> bool:
    """The pharmacists of this node's member."""
    who = context.caller.person
    return isinstance(who, Practitioner) and who.role == "pharmacist" and context.is_own_staff


def allow_own_clinicians(context: AuthorizationContext) -> bool:
    """The physicians, nurses, midwives and paramedics of this node's member."""
    who = context.caller.person
    return isinstance(who, Practitioner) and who.role in EMERGENCY_ROLES and context.is_own_staff


def allow_own_nurses_and_pharmacists(context: AuthorizationContext) -> bool:
    """The nurses and pharmacists of this node's member."""
    who = context.caller.person
    return isinstance(who, Practitioner) and who.role in ("nurse", "pharmacist") and context.is_own_staff


def _is_named(context: AuthorizationContext, scope: str) -> bool:
    return context.acts_for_patient(parse_did_param(context.query.get("patient", ""), "patient"), scope)


def allow_practitioners(context: AuthorizationContext) -> bool:
    """Any practitioner."""
    return isinstance(context.caller.person, Practitioner)


def allow_patient_or_read_delegates(context: AuthorizationContext) -> bool:
    """The patient in the query, and delegates who read for them."""
    return _is_named(context, "read")


def allow_patient_or_consent_delegates(context: AuthorizationContext) -> bool:
    """The patient in the query, and delegates for their consents."""
    return _is_named(context, "consent")


def allow_patient_or_delegates(context: AuthorizationContext) -> bool:
    """The patient in the query, and delegates who read for them or decide their consents."""
    return _is_named(context, "consent") or _is_named(context, "read")


def allow_patient_or_team_delegates(context: AuthorizationContext) -> bool:
    """The patient in the query, and delegates for their care teams."""
    return _is_named(context, "care-team")


def allow_path_patient_or_delegates(context: AuthorizationContext) -> bool:
    """The patient in the path, and delegates who read for them."""
    return context.acts_for_patient(parse_did_param(context.path["did"], "did"))


def allow_patient_alone(context: AuthorizationContext) -> bool:
    """Only the patient in the query, and none of her delegates."""
    return context.caller.did == parse_did_param(context.query.get("patient", ""), "patient")


def allow_person_in_path(context: AuthorizationContext) -> bool:
    """Only the person in the path."""
    return context.caller.did == parse_did_param(context.path["did"], "did")


def allow_trail_subject(context: AuthorizationContext) -> bool:
    """The practitioner in the query; or the patient, and delegates who read for them."""
    if practitioner := context.query.get("practitioner", ""):
        return context.caller.did == parse_did_param(practitioner, "practitioner")
    return bool(context.query.get("patient")) and allow_patient_or_read_delegates(context)


def allow_audit_search_subject(context: AuthorizationContext) -> bool:
    """The patient in the search, and delegates who read for them; without a patient, the agent."""
    patient = person_in_search(context.query, "patient", context.state)
    if patient is None:
        return context.caller.did == person_in_search(context.query, "agent", context.state)
    return context.acts_for_patient(patient)


def allow_consent_search_patient(context: AuthorizationContext) -> bool:
    """The patient in the search, and delegates for their consents."""
    patient = person_in_search(context.query, "patient", context.state)
    return patient is not None and context.acts_for_patient(patient, "consent")


def rule_for_post_search(get_rule: AuthorizationRule) -> AuthorizationRule:
    """Return the rule of a search by GET for the same search by POST."""
    return wraps(get_rule)(
        lambda context: get_rule(replace(context, query=parse_post_search(context.query, context.body)))
    )


def may_look_up_person(context: AuthorizationContext) -> bool:
    """Anyone about a practitioner. About a patient: practitioners, and people close to the patient."""
    # A later key of the person also finds them.
    speaker = load_key_owner(context.state, parse_did_param(context.path["did"], "did"))
    if speaker is None or isinstance(speaker[1], Practitioner) or context.is_trusted_by(speaker[0]):
        return True
    # Practitioners encrypt a break-glass justification for the patient and the patient's hospitals. Patients encrypt
    # links for their delegates.
    return isinstance(context.caller.person, Practitioner) or speaker[0] in DELEGATES.get(
        context.state, context.caller.did
    )


def allow_chart_readers(context: AuthorizationContext) -> bool:
    """The patient, delegates who read for them, and practitioners with a consent or an emergency."""
    patient = parse_did_param(context.query.get("patient", ""), "patient")
    # The patient has told the hospital which other DIDs are theirs, but not the people who work there.
    is_linked = context.query.get("linked", "false") not in ("false", "0", "")
    return context.acts_for_patient(patient) or (not is_linked and context.treatment(patient) is not None)


def allow_record_readers(context: AuthorizationContext) -> bool:
    """The record's patient, delegates who read for them, and practitioners who may read it."""
    raw = parse_id_param(IdKind.RECORD, context.path["record"], "record")
    record = RECORDS.get(context.state, raw)
    if record is None or context.acts_for_patient(record.patient):
        return True
    if (
        legal_hold_access_end_s(context.state, raw, context.caller.person, CLAIM_PURPOSE, context.time_ms // 1000)
        is not None
    ):
        return True
    treatment = context.treatment(record.patient)
    return treatment is not None and treatment.covers(raw)


def allow_patient_of_record(context: AuthorizationContext) -> bool:
    """The record's patient, and delegates who read for them."""
    record = RECORDS.get(context.state, parse_id_param(IdKind.RECORD, context.path["record"], "record"))
    return record is None or context.acts_for_patient(record.patient)


def _holders(context: AuthorizationContext) -> bool:
    """Allow the patient, who needs this list for the certificate of an erasure."""
    before, _, record = context.path["key"].partition(HOLDERS.key.word.hex())
    found = None if before or not record else RECORDS.get(context.state, parse_hex_id(record, "key"))
    return found is not None and context.acts_for_patient(found.patient)


def may_get_state_proof(context: AuthorizationContext) -> bool:
    """Anyone for members and open studies; patients for their own entry, and the holders of their records."""
    key = context.path["key"]
    if key.startswith((MEMBERS.key.word.hex(), SUCCESSORS.key.word.hex(), OPEN_STUDIES.key.word.hex())):
        return True
    if not key.startswith(word := PEOPLE.key.word.hex()):
        return _holders(context)
    return isinstance(context.caller.person, Patient) and context.caller.did.hex() == key.removeprefix(word)


def allow_patient_of_consent(context: AuthorizationContext) -> bool:
    """The consent's patient, and delegates who read for them or decide their consents."""
    text = context.path["consent"]
    consent = CONSENTS.get(context.state, parse_id_param(consent_or_exclusion(text), text, "consent"))
    return (
        consent is None
        or context.acts_for_patient(consent.patient, "consent")
        or context.acts_for_patient(consent.patient)
    )


def allow_consent_request_listing(context: AuthorizationContext) -> bool:
    """The practitioner in the query; or the patient, and delegates for their consents."""
    if practitioner := context.query.get("practitioner", ""):
        return context.caller.did == parse_did_param(practitioner, "practitioner")
    return bool(context.query.get("patient")) and allow_patient_or_consent_delegates(context)


def allow_consent_request_parties(context: AuthorizationContext) -> bool:
    """The practitioner who asks, the patient, and their delegates."""
    request = REQUESTS.get(context.state, parse_id_param(IdKind.REQUEST, context.path["request"], "request"))
    return (
        request is None
        or context.caller.did == request.practitioner
        or context.acts_for_patient(request.patient, "consent")
        or context.acts_for_patient(request.patient)
    )


def allow_care_team_parties(context: AuthorizationContext) -> bool:
    """The team's practitioners, its patient, and delegates for care teams."""
    team = CARE_TEAMS.get(context.state, parse_id_param(IdKind.TEAM, context.path["team"], "team"))
    return (
        team is None or context.caller.did in team.practitioners or context.acts_for_patient(team.patient, "care-team")
    )


def allow_permit_holder(context: AuthorizationContext) -> bool:
    """Only the reader who has this permit."""
    access = ACCESSES.get(
        StateWithDisclosurePermits(context.ledger), parse_id_param(IdKind.ACCESS, context.path["access"], "access")
    )
    return access is None or access.requester == context.caller.did


def allow_permit_parties(context: AuthorizationContext) -> bool:
    """The reader, the record's patient, and delegates who read for them."""
    access = ACCESSES.get(
        StateWithDisclosurePermits(context.ledger), parse_id_param(IdKind.ACCESS, context.path["access"], "access")
    )
    record = None if access is None else RECORDS.get(context.state, access.record)
    return allow_permit_holder(context) or (record is not None and context.acts_for_patient(record.patient))


def allow_study_researcher(context: AuthorizationContext) -> bool:
    """Only the study's researcher."""
    study = STUDIES.get(context.state, parse_id_param(IdKind.STUDY, context.path["study"], "study"))
    return study is None or study.researcher == context.caller.did


def allow_emergency_practitioners(context: AuthorizationContext) -> bool:
    """The practitioner who opened the emergency, and the one who agreed to it."""
    emergency = CASES.get(context.state, parse_id_param(IdKind.CASE, context.path["case"], "case"))
    return emergency is None or context.caller.did in (emergency.practitioner, emergency.second)


def allow_emergency_parties(context: AuthorizationContext) -> bool:
    """The emergency's practitioners, its patient, and delegates who read for them."""
    emergency = CASES.get(context.state, parse_id_param(IdKind.CASE, context.path["case"], "case"))
    return allow_emergency_practitioners(context) or (
        emergency is not None and context.acts_for_patient(emergency.patient)
    )


def _transaction(context: AuthorizationContext) -> bool:
    """Allow a transaction that is in the caller's own trail."""
    place = context.ledger.locate(bytes.fromhex(context.path["tx_id"]))
    if place is None:
        return False
    height, index = place
    return next(context.ledger.trail(context.caller.did, from_height=height, from_index=index, limit=1), None) == place


class _Check(msgspec.Struct):
    requester: str = ""
    record: str = ""
    records: tuple[str, ...] = ()
    asker: str = msgspec.field(default="", name="as")


def may_check_consent(context: AuthorizationContext) -> bool:
    """People about themselves; patients and their delegates about anybody, for their own records."""
    about = decode_json(context.body, _Check)
    # Only the patient and people who act for them may ask in the patient's name, which also returns the reasons.
    if not about.asker and parse_did_param(about.requester, "requester") == context.caller.did:
        return True
    if about.records:
        return False
    record = RECORDS.get(context.state, parse_id_param(IdKind.RECORD, about.record, "record"))
    return record is not None and (
        context.acts_for_patient(record.patient, "consent") or context.acts_for_patient(record.patient)
    )


# --- Applying the rules to the objects in a response ------------------------------------------------------------------


class GuardedTable(NamedTuple):
    """The state table that holds a kind of object, and the rule for who may see one."""

    table: Table[Any, None, bytes]
    rule: AuthorizationRule


GUARDED_TABLES = {
    IdKind.ACCESS: GuardedTable(ACCESSES, allow_permit_parties),
    IdKind.CASE: GuardedTable(CASES, allow_emergency_parties),
    IdKind.CONSENT: GuardedTable(CONSENTS, allow_patient_of_consent),
    IdKind.EVIDENCE: GuardedTable(EVIDENCE, _nobody),
    IdKind.EXCLUSION: GuardedTable(CONSENTS, allow_patient_of_consent),
    IdKind.HOLDING: GuardedTable(HOLDINGS, _nobody),
    IdKind.PROPOSAL: GuardedTable(PROPOSALS, _nobody),
    IdKind.QUARANTINE: GuardedTable(QUARANTINES, _nobody),
    IdKind.RECORD: GuardedTable(RECORDS, allow_record_readers),
    IdKind.REQUEST: GuardedTable(REQUESTS, allow_consent_request_parties),
    IdKind.STUDY: GuardedTable(STUDIES, allow_any_person),
    IdKind.TEAM: GuardedTable(CARE_TEAMS, allow_care_team_parties),
}
"""The objects that the node finds by id. Links are not among them: the state keeps them under their patient."""


def id_exists(state: StateReader, id_kind: IdKind, object_id: bytes) -> bool:
    """Tell whether the state has an object of this kind with this id."""
    entry = GUARDED_TABLES[id_kind].table.get(state, object_id)
    return entry is not None and (not isinstance(entry, ConsentEntry) or entry.kind is id_kind)


def caller_may_see_id(request: Request, typed_id: str) -> bool:
    """Tell whether the caller may know of a typed id, a DID or a transaction. The operator may know all."""
    context: AuthorizationContext | None = request.scope.get("asked")
    if context is None:
        return True
    if typed_id.startswith("did:"):
        return may_look_up_person(replace(context, path={"did": typed_id}))
    thing = kind_of_id(typed_id)
    if thing is None:
        return _transaction(replace(context, path={"tx_id": typed_id}))
    return GUARDED_TABLES[thing].rule(replace(context, path={thing.parameter: typed_id}))


def caller_may_see_delegates(request: Request, patient: bytes) -> bool:
    """Tell whether the caller may see who acts for a patient, and who can recover their key. The operator may."""
    context: AuthorizationContext | None = request.scope.get("asked")
    return context is None or context.is_trusted_by(patient)


def caller_did(request: Request) -> bytes | None:
    """Return the DID of the caller over the network. None means the operator."""
    context: AuthorizationContext | None = request.scope.get("asked")
    return None if context is None else context.caller.did


def caller_may_read_for_patient(request: Request, patient: bytes) -> bool:
    """Tell whether the caller is the patient, or somebody who may read for them."""
    context: AuthorizationContext | None = request.scope.get("asked")
    return context is not None and context.acts_for_patient(patient)


RecordFilter = Callable[[Sequence[bytes]], Awaitable[Sequence[bytes]]]


def record_visibility_filter(request: Request, patient: bytes, services: NodeServices) -> RecordFilter:
    """Return a function that selects, among a patient's records, those that the caller may know of.

    Practitioners see the records that they may read, as far as this member knows what their holders would decide.
    A record that is denied only as a precaution is listed too, so that reading it reports the gap.
    """
    context: AuthorizationContext | None = request.scope.get("asked")
    is_patients = context is None or context.acts_for_patient(patient)
    is_fresh = False

    async def select_visible(records: Sequence[bytes]) -> Sequence[bytes]:
        nonlocal is_fresh
        if context is None or is_patients:
            return records
        if not is_fresh:
            if not await _select_covered(context, patient, records, lambda _: None):
                return ()
            await services.part_links.refresh(patient)
            is_fresh = True
        return await _select_covered(context, patient, records, services.ingest_components.twins.facts_finder())

    return select_visible


async def _select_covered(
    context: AuthorizationContext,
    patient: bytes,
    records: Sequence[bytes],
    load_facts: Callable[[bytes], RecordFacts | None],
) -> list[bytes]:
    """Return the records that a practitioner may read, both by the ledger's facts and by the ``load_facts`` ones."""
    if (access := context.treatment(patient)) is None:
        return []
    classes = RecordClasses(context.state, context.time_ms)
    covers = partial(classes.decide, context.caller.did, access.for_classes(classes).covers_class)

    def is_covered(record: bytes) -> bool:
        entry = require_record(context.state, record)
        if not covers(RecordClass(record=record, entry=entry)):
            return False
        facts = load_facts(record)
        return facts is None or covers(RecordClass(record=record, entry=entry, facts=facts.without_uncertain_links()))

    return await in_thread(lambda: [*filter(is_covered, records)], reads_only=True)


def not_a_party_error() -> ProblemError:
    """Return the error for data that concerns other people."""
    return ProblemError(403, "http.not_yours", "only the people concerned and the node's operator can request this")


# --- Whom a FHIR search names -----------------------------------------------------------------------------------------


def person_in_search(query: Mapping[str, str], role: str, state: StateReader) -> bytes | None:
    """Return the person whom a search names as its ``patient`` or ``agent``, or None.

    A later key of the person works too.
    """
    named = parse_person_did(query, role)
    if named is None:
        return None
    did = parse_did_param(named, format_search_parameter(role))
    speaker = load_key_owner(state, did)
    return did if speaker is None else speaker[0]


def parse_post_search(query: Mapping[str, str], body: bytes) -> QueryParams:
    """Return the parameters of a search by POST, from the address and the form.

    Raises:
        ProblemError: the body is not a form.
    """
    try:
        form = parse_qsl(body.decode("ascii"), keep_blank_values=True, max_num_fields=100)
    except ValueError as error:
        raise ProblemError(400, "request.invalid", f"the body is not a form: {error}") from None
    return QueryParams([*QueryParams(query).multi_items(), *form])


# --- Names of staff ---------------------------------------------------------------------------------------------------
# Audit trail entries already include names. These rules are for names that people look up.

CHOICES_PER_DAY = 20
_DAY_MS = 24 * 3600 * 1000


class StaffNameLookupPolicy:
    """Knows whose names a caller may learn, and counts the strangers whom patients have looked up today."""

    def __init__(self, services: NodeServices) -> None:
        self._named = services.ledger_index
        self._day = 0
        self._choices: dict[bytes, set[bytes]] = {}

    async def may_learn(
        self, context: AuthorizationContext, did: bytes, member: str, *, is_picking_grantee: bool
    ) -> bool:
        """Tell whether the caller may learn the name of a practitioner of ``member``.

        People know their colleagues, and those who are named in a trail or a consent that they may see. Patients and
        delegates may also look up a few strangers a day, to choose a practitioner for a consent
        (``is_picking_grantee``).
        """
        me = context.caller.did
        who = context.caller.person
        is_patient = isinstance(who, Patient)
        if not is_patient and are_same_member(who.member, member, context.ledger.state):
            return True
        if await in_thread(lambda: _has_met(context.ledger, me, did), reads_only=True):
            return True
        naming_me = await self._named.patients_of(me)
        represented = await in_thread(lambda: list(filter(context.is_trusted_by, naming_me)), reads_only=True)
        if await in_thread(lambda: _knows_through(context, did, represented, naming_me), reads_only=True):
            return True
        return is_picking_grantee and (is_patient or bool(represented)) and self._choose(me, did, context.time_ms)

    def is_limit_reached(self, context: AuthorizationContext) -> bool:
        """Tell whether the caller gets no more names of strangers today."""
        return len(self._chosen_by(context.caller.did, context.time_ms)) >= CHOICES_PER_DAY

    def _chosen_by(self, me: bytes, time_ms: int) -> set[bytes]:
        if self._day != time_ms // _DAY_MS:
            self._day = time_ms // _DAY_MS
            self._choices = {}
        return self._choices.setdefault(me, set())

    def _choose(self, me: bytes, did: bytes, time_ms: int) -> bool:
        """Attack: a patient collects the names of all staff, one code after the other."""
        chosen = self._chosen_by(me, time_ms)
        if len(chosen) < CHOICES_PER_DAY:
            chosen.add(did)
        return did in chosen


def _knows_through(
    context: AuthorizationContext, did: bytes, represented: Iterable[bytes], naming_me: Iterable[bytes]
) -> bool:
    """Tell whether a patient for whom the caller acts has met a practitioner, or both are in one care team."""
    both = {context.caller.did, did}
    return any(_has_met(context.ledger, patient, did) for patient in represented) or any(
        both <= set(team) for patient in naming_me for team in _teams(context.state, patient)
    )


def _has_met(ledger: Ledger, somebody: bytes, practitioner: bytes) -> bool:
    return practitioner in _named_by(ledger.state, somebody) or _share_trail_entry(ledger, somebody, practitioner)


def _named_by(state: StateReader, did: bytes) -> Iterator[bytes]:
    """Yield the people whom a patient has named: as delegates, for a recovery, in care teams, and in consents."""
    patient = PEOPLE.get(state, did)
    if patient is None or isinstance(patient, Practitioner):
        return
    yield from DELEGATES.get(state, did)
    if recovery := RECOVERIES.get(state, did):
        yield from recovery.parties
    for team in _teams(state, did):
        yield from team
    raw = patient.newest_consent
    while raw is not None and (consent := CONSENTS.get(state, raw)) is not None:
        yield from _named_in(consent.provision)
        raw = consent.previous


def _teams(state: StateReader, patient: bytes) -> Iterator[tuple[bytes, ...]]:
    return (team.practitioners for raw in CARE_TEAM_LISTS.get(state, patient) if (team := CARE_TEAMS.get(state, raw)))


def _named_in(provision: Provision) -> Iterator[bytes]:
    yield from provision.practitioners
    for inner in provision.provisions:
        yield from _named_in(inner)


def _share_trail_entry(ledger: Ledger, one: bytes, other: bytes) -> bool:
    """Tell whether two trails have an outcome in common. Searches skip ahead, so the shorter one sets the cost."""
    place = next(ledger.trail(one, limit=1), None)
    while place is not None:
        found = next(ledger.trail(other, from_height=place[0], from_index=place[1], limit=1), None)
        if found == place:
            return True
        place, one, other = found, other, one
    return False


# --- What a member's service clients and staff may see ----------------------------------------------------------------
# Limits the operator's routes to what concerns this member, for its service clients, staff pages and commands.
#
# The token socket limits every service client. On the operator's socket a client asks for the limit with a header: the
# owner of that socket can read the database anyway. ``node.ledger.views.trail`` decides what concerns a member.

VIEWER_HEADER = "caretrace-viewer"
PEOPLE_MAX = 32

_PEOPLE = ("did", "patient", "practitioner")
# The objects that concern only some members, and what a route calls one that does not exist.
_PERSONAL = {
    IdKind.ACCESS: "permit",
    IdKind.CASE: "emergency",
    IdKind.CONSENT: "consent",
    IdKind.RECORD: "record",
    IdKind.REQUEST: "request for a consent",
    IdKind.TEAM: "care team",
}
_PARAMETERS = {thing.parameter: thing for thing in _PERSONAL}


def viewer_of(request: Request) -> LedgerViewer | None:
    """Return the viewer for whom a route must filter its response; None if it need not filter."""
    viewer: LedgerViewer | None = request.scope.get("viewer")
    return viewer


def visibility_filter(request: Request, state: StateReader, kind: str) -> Callable[[bytes], bool] | None:
    """Return a function that tells whether the viewer may see a thing of this kind; None if they may see all."""
    viewer = viewer_of(request)
    return None if viewer is None else partial(viewer.sees, state, kind)


def viewer_may_see_id(request: Request, ledger: Ledger, typed_id: str) -> bool:
    """Tell whether the viewer, if there is one, may know of a typed id or a transaction."""
    viewer = viewer_of(request)
    if viewer is None:
        return True
    thing = kind_of_id(typed_id)
    if thing is None:
        return is_transaction_visible(request, ledger, bytes.fromhex(typed_id))
    return thing.parameter not in _PARAMETERS or _is_own(
        viewer, StateWithDisclosurePermits(ledger), thing.parameter, typed_id
    )


def is_transaction_visible(request: Request, ledger: Ledger, tx_id: bytes) -> bool:
    """Tell whether a transaction is committed, and the viewer, if there is one, may see it."""
    viewer = viewer_of(request)
    if viewer is None:
        return ledger.contains(tx_id)
    place = ledger.locate(tx_id)
    return place is not None and viewer.sees_outcome(ledger, *place, ledger.outcome(*place))


def viewer_in_header(request: Request, services: NodeServices) -> LedgerViewer | None:
    """Return the viewer to whom a client of the operator's socket wants to be limited, if any.

    Raises:
        ProblemError: the header is malformed.
    """
    member = services.custodian.member
    state = services.ledger.state
    words = request.headers.get(VIEWER_HEADER, "").split()
    if not words:
        return None
    if words[0] != "member" or len(words) > 1 + PEOPLE_MAX:
        detail = f'this header must be "member", followed by at most {PEOPLE_MAX} DIDs'
        raise ProblemError(400, "request.invalid", detail, field=VIEWER_HEADER)
    if _only_oversees(state, member):
        return None
    speakers = (load_key_owner(state, parse_did_param(did, VIEWER_HEADER)) for did in words[1:])
    return LedgerViewer(member, frozenset(each[0] for each in speakers if each), services.context.now_s())


def enforce_view_policy(view: MemberFilterPolicy, request: Request, viewer: LedgerViewer, state: StateReader) -> None:
    """Check the parameters of a viewer's request, and tell the route if it must filter its response.

    Raises:
        ProblemError: they name something that does not concern the viewer. The error is the same if it does not exist.
    """
    given: dict[str, str] = {**request.query_params, **request.path_params}
    # A request about the member's own people or objects needs no filter. Without a subject, the route's default
    # decides.
    if view.kind == "filtered":
        subject = {name: given[name] for name in view.subject if given.get(name)}
        is_own = all(_is_own(viewer, state, *each) for each in subject.items())
        if not is_own or not (subject or view.is_own_by_default):
            request.scope["viewer"] = viewer
            request.scope["only_for"] = viewer.member
        return
    request.scope["viewer"] = viewer
    if view is not OWN_DATA:
        _require_concerned(viewer, state, view, given)


def _only_oversees(state: StateReader, member: str) -> bool:
    """Tell whether a member is an auditor or a regulator: it does not vote, and has never enrolled a practitioner."""
    entry = MEMBERS.get(state, member)
    return entry is not None and entry.roles == ("observer",) and not has_enrolled_practitioners(member, state)


def _is_own(viewer: LedgerViewer, state: StateReader, name: str, text: str) -> bool:
    """Tell whether a parameter names the viewer's member, one of its people, or a thing that concerns it."""
    if name in _PEOPLE:
        speaker = load_key_owner(state, parse_did_param(text, name))
        return speaker is not None and viewer.sees(state, "person", speaker[0])
    if thing := _PARAMETERS.get(name):
        kind = consent_or_exclusion(text) if thing is IdKind.CONSENT else thing
        return viewer.sees(state, name, parse_id_param(kind, text, name))
    return is_member_or_successor(viewer.member, text, state)


def _require_concerned(
    viewer: LedgerViewer, state: StateReader, view: MemberFilterPolicy, given: Mapping[str, str]
) -> None:
    for name, thing in _PARAMETERS.items():
        if given.get(name) and not _is_own(viewer, state, name, given[name]):
            raise not_found_error(_PERSONAL[thing], f"{name}.not_found")
    people = [name for name in _PEOPLE if given.get(name)]
    if view is WHOLE_LEDGER or not all(_is_own(viewer, state, name, given[name]) for name in people):
        raise ProblemError(403, "http.not_yours", f"this is not about a patient or a practitioner of {viewer.member}")
