"""Finds, reads, creates and updates Patients, and moves an MRN from one patient to another.

A patient has three kinds of names. The ledger knows her *DID*, the hospital's systems know her *MRNs* (``numbers``, as
``system|value``), and this server's Patient resource has an *id*. The node stores which belong together, so a Patient
is built from its response. A ``find_`` function returns None for an unknown patient, and a ``resolve_`` one refuses
her. A DID is the exception: it resolves even if this hospital has no MRN for it.

* An id counts only if this hospital's node gave it, because Patient/17 of another server is another person. If a
  reference has an unknown id and an identifier, the identifier decides. If both name different patients, it is refused.
* A new MRN is stored only beside a DID or in a merge, and only for a caller with the scope. The node first compares
  name and birth date with those that it knows. ``X-CareTrace-Confirm`` overrides a conflict.
* A Patient with only unknown MRNs gets a chart without a key, if the hospital registers such patients.
* A record remembers the MRNs by which its sender named the patient (``named_by``). If one was linked to the wrong DID,
  a conditional PUT with the right DID moves the MRN and these records.
* A transferred patient may have two DIDs here: the hospital's unclaimed chart with the MRN, and her own, which she has
  shown at the desk (``shown_did``). The two do not conflict. She can sign a consent only for her own.
* A cached patient may be outdated. So an upload names her by a *stamp*, which has a digest of her id and MRNs. If the
  node refuses that, the gateway looks her up again.

Example: the desk has linked MRN 4711 to Anna's DID, but it is Maria's. A service client sends ``PUT
Patient?identifier=SYSTEM|4711`` with Maria's DID. That moves the MRN, and the results that were sent under it. A result
that named Anna by her DID stays.
"""

import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from hashlib import sha256
from itertools import product
from typing import Any
from urllib.parse import quote, unquote

import msgspec
from starlette.responses import Response

from caretrace.answers.patient_names import FileRegistration, MergedPatient
from caretrace.keys.did import is_did
from node.formats.fhir.elements import URI_SYSTEM, objects_at, without_empty_elements
from node.formats.fhir.mrn import DESK_SYSTEM, Mrn, is_resource_id
from node.formats.fhir.patient_matching import (
    group_same_people,
    identifier_pairs_of,
    merge_links_of,
    merged_identifiers,
    merged_ids,
    merged_pairs,
    non_unique_identifiers,
    strip_patient_to_demographics,
)
from node.hospital.sso.schemas import DEMOGRAPHICS, DemographicsRequest, PatientDemographics
from node.hospital.vault.lru_cache import BoundedCache
from node.servers.api.responses import ProblemError
from node.servers.gateway.requests import (
    FhirRequest,
    Json,
    Resource,
    build_patient_reference,
    build_searchset,
    fhir_response,
    find_did_identifier,
    identifiers_of,
    parse_request_resource,
    stored_resource_response,
    tag_as_subsetted,
    write_json,
)

_REMEMBERED_MAX = 4096
_NUMBERS = "/v1/patient-numbers"
_NUMBERS_MAX = 64
_NOT_REGISTERED = ("registration.off", "registration.version", "registration.incomplete")
_CONFIRM = "x-caretrace-confirm"
_REASON = "x-caretrace-reason"
_BY_ID = re.compile(r"(?:Patient/)?([A-Za-z0-9.-]{1,64})(?:/_history/[A-Za-z0-9.-]+)?")
_BY_NUMBER = "Patient?identifier="


class LocalPatient(msgspec.Struct, frozen=True, kw_only=True):
    """A patient of this hospital: DID, id of the Patient resource, and MRNs (``numbers``, as ``system|value``).

    ``named_by`` are the MRNs by which a new record names the patient. If such a link is wrong, the record moves.
    If the patient ``is_remembered`` from an earlier request, the node must check id and MRNs again.
    ``shown_did``, ``is_matched`` and ``merged`` are as in ``PatientIdentifiers``. ``changes`` say what this request
    has done to the patient, such as ``death=applied``.
    """

    patient: str
    id: str = ""
    numbers: tuple[str, ...] = ()
    named_by: tuple[str, ...] = ()
    is_remembered: bool = False
    shown_did: str | None = None
    is_matched: bool = False
    merged: tuple[MergedPatient, ...] = ()
    changes: tuple[str, ...] = ()

    def named(self, mrns: Sequence[str]) -> LocalPatient:
        """Return a copy whose ``named_by`` has those of these MRNs that are the patient's."""
        own = [each for each in mrns if each in self.numbers and not is_resource_id(each)]
        return msgspec.structs.replace(self, named_by=tuple(own[:_NUMBERS_MAX]))

    @property
    def reference(self) -> Resource:
        """The reference to the patient in other resources."""
        return build_patient_reference(self.patient, self.id)

    @property
    def resource(self) -> Resource:
        """The Patient resource, which has only identifiers."""
        named = [Mrn.parse(mrn) for mrn in self.numbers if not is_resource_id(mrn)]
        listed = [{"system": system, "value": value} for system, value in named]
        return {
            "resourceType": "Patient",
            "id": self.id,
            "identifier": [*listed, {"system": URI_SYSTEM, "value": self.patient}],
        }

    @property
    def merge_elements(self) -> Resource:
        """The elements of the Patient resource that tell of its merges. A document has no Patient to link to."""
        links = [{"other": {"reference": f"Patient/{each.id}"}, "type": each.type} for each in self.merged]
        is_replaced = any(each.type == "replaced-by" for each in self.merged)
        return {"active": not is_replaced, "link": links} if links else {}


class _MrnMoveResult(msgspec.Struct, frozen=True):
    """What happened to the records of an MRN that was moved."""

    moved: tuple[Json, ...] = ()
    refused: tuple[Json, ...] = ()
    left: tuple[str, ...] = ()
    undecided: tuple[str, ...] = ()


async def find_patient(asked: FhirRequest, **known_by: str | Sequence[str]) -> LocalPatient | None:
    """Return a patient of this hospital by ``number``, ``id`` or ``patient`` (a DID); None if they are unknown here."""
    try:
        return await asked.get(_NUMBERS, LocalPatient, **known_by)
    except ProblemError as problem:
        if problem.status == 404:
            return None
        raise


async def resolve_patient(request: FhirRequest, named: Any) -> LocalPatient:
    """Return the patient that a Reference names by a Patient of this server, an MRN, or a DID.

    Raises:
        ProblemError: this hospital does not know the patient.
    """
    reference = named if isinstance(named, dict) else {}
    found = await _patient_of(request, reference)
    text = str(reference.get("reference", ""))
    by_mrn = found.named([*identifiers_of(reference), unquote(text.partition(_BY_NUMBER)[2])])
    # The id of a Patient stands for all of its MRNs.
    return found.named(found.numbers) if found.id and found.id in text and not by_mrn.named_by else by_mrn


class PatientReferenceCache:
    """Caches the patients that single resources refer to, so that a POST takes one request to the node."""

    def __init__(self) -> None:
        self._patients = BoundedCache[bytes, LocalPatient](_REMEMBERED_MAX)

    async def call_with_patient[T](
        self, request: FhirRequest, reference: Any, store: Callable[[LocalPatient], Awaitable[T]]
    ) -> T:
        """Call ``store`` with the patient of a Reference. If it refuses an outdated one, call it with the right one."""
        key = sha256(write_json(reference)).digest()
        if not (earlier := self._patients.get(key)):
            return await store(await self._look_up(request, reference, key))
        try:
            return await store(msgspec.structs.replace(earlier, is_remembered=True))
        except ProblemError as problem:
            # The node is busy or has failed. That says nothing about the cached patient.
            if problem.status >= 429:
                raise
            # The node refuses an outdated stamp with 412.
            if (current := await self._look_up(request, reference, key)) == earlier and problem.status != 412:
                raise
        return await store(current)

    async def _look_up(self, request: FhirRequest, reference: Any, key: bytes) -> LocalPatient:
        self._patients.pop(key)
        found = await resolve_patient(request, reference)
        # With both, the result also depends on other patients' MRNs, which the node does not check again.
        has_both = "reference" in reference and "identifier" in reference
        if found.named_by and not has_both:
            self._patients.put(key, found)
        return found


async def _patient_of(request: FhirRequest, reference: Resource) -> LocalPatient:
    identifiers = identifiers_of(reference)
    text = reference.get("reference")
    if not isinstance(text, str):
        if not identifiers:
            raise ProblemError(422, "patient.unknown", "the resource does not say which patient it is about")
        return await _by_mrn(request, identifiers[0])
    if not identifiers:
        return await _by_reference(request, text)
    found = await _find_referenced(request, text)
    if found is None:  # An EHR may refer to a Patient of its own server. The identifier is valid here too.
        return await _by_mrn(request, identifiers[0])
    if (other := await _identified(request, identifiers[0])) and other not in (found.patient, found.shown_did):
        if (own := await _by_did(request, other)).shown_did == found.patient:
            return own
        detail = f"{text} and {identifiers[0]} are two patients of this hospital"
        raise ProblemError(409, "patient.another", detail, field="identifier")
    return found


async def _patient_with(request: FhirRequest, identifiers: Sequence[str]) -> LocalPatient:
    """Return the patient with these identifiers. This hospital may know only some of them.

    Raises:
        ProblemError: it knows none of them, or they belong to two patients.
    """
    did = find_did_identifier(identifiers)
    known = [await _by_did(request, did)] if did else []
    own = [each for each in _without_did(identifiers) if not is_resource_id(each) and not each.endswith("|")]
    known += filter(None, [await find_patient(request, number=each, beside=own[:_NUMBERS_MAX]) for each in own])
    # A transferred patient's two charts count as one person.
    if len({each.patient for each in known} - {each.shown_did for each in known}) > 1:
        detail = f"{', '.join(identifiers)[:200]}: this hospital knows two patients by these identifiers"
        raise ProblemError(409, "patient.another", detail, field="identifier")
    return _known(known[-1] if known else None, ", ".join(identifiers))


async def resolve_chart_patient_signs_for(request: FhirRequest, patient: LocalPatient) -> LocalPatient:
    """Return the chart for which a patient can sign. For a transferred patient, that is not the one with the MRN."""
    return await _by_did(request, patient.shown_did) if patient.shown_did else patient


async def resolve_search_patient(request: FhirRequest, *parameter_names: str) -> LocalPatient | None:
    """Return the patient that a search names in one of these parameters; None if it names none."""
    found = request.search.person(*parameter_names)
    if found is None:
        return None
    how, value = found
    return await (_by_mrn(request, value) if how else _by_reference(request, value))


async def _identified(request: FhirRequest, identifier: str) -> str | None:
    """Return the DID that an identifier stands for; None if this hospital does not know it."""
    if did := find_did_identifier([identifier]):
        return did
    system, value = Mrn.parse(identifier)
    found = await find_patient(request, number=identifier) if system and value else None
    return found.patient if found else None


async def _by_reference(request: FhirRequest, text: str) -> LocalPatient:
    return _known(await _find_referenced(request, text), text)


async def _find_referenced(request: FhirRequest, text: str) -> LocalPatient | None:
    if is_did(text):
        return await _by_did(request, text)
    # The server has two addresses, one for people and one for service clients.
    local = text.removeprefix(f"{request.configuration.fhir_url}/").removeprefix(
        f"{request.configuration.programs_url}/"
    )
    if local.startswith(_BY_NUMBER):
        return await _by_mrn(request, unquote(local.removeprefix(_BY_NUMBER)))
    # Attack: Patient/17 of another server is another person. So only ids from this hospital's node are accepted.
    found = _BY_ID.fullmatch(local)
    return await find_patient(request, id=found[1]) if found else None


async def _by_mrn(request: FhirRequest, identifier: str) -> LocalPatient:
    if did := find_did_identifier([identifier]):
        return await _by_did(request, did)
    return _known(await find_patient(request, number=_with_system(identifier)), identifier)


async def _by_did(request: FhirRequest, did: str) -> LocalPatient:
    return await find_patient(request, patient=did) or LocalPatient(patient=did)


def _with_system(identifier: str) -> str:
    system, value = Mrn.parse(identifier)
    if not system or not value:
        detail = f"{identifier[:100]}: identifiers are found by system and value: identifier=SYSTEM|VALUE"
        raise ProblemError(400, "fhir.not_enforced", detail)
    return identifier


def _known(found: LocalPatient | None, said: str) -> LocalPatient:
    if found is None:
        detail = f"{said[:200]}: this hospital has no DID for this patient"
        hint = "use this hospital's MRN; if it is new, create the Patient with the MRN and the DID from the desk"
        raise ProblemError(422, "patient.unknown", detail, hint=hint)
    return found


async def create_patient(request: FhirRequest) -> Response:
    """Store which DID an MRN of this hospital belongs to, or register the patient without a key."""
    resource = parse_request_resource(request.body, "Patient")
    _require_mrn(resource)
    patient = await _identify(request, [resource], may_link=True)
    return stored_resource_response(request, patient.resource, 201, _changes_header(patient))


def _changes_header(patient: LocalPatient) -> dict[str, str]:
    return {"x-caretrace-changes": ", ".join(patient.changes)} if patient.changes else {}


def _with_changes(patient: LocalPatient, compared: Json) -> LocalPatient:
    changes = (f"{each['fact'].replace(' ', '-')}={each['effect']}" for each in compared.get("changes", ()))
    return msgspec.structs.replace(patient, changes=(*changes,))


async def update_patient(request: FhirRequest) -> Response:
    """Store the MRNs of a Patient. If the MRN in the condition has another DID, move it and its records."""
    resource = parse_request_resource(request.body, "Patient")
    identifiers = identifiers_of(resource)
    did = find_did_identifier(identifiers)
    identifier = "" if request.id else _condition(request, identifiers)
    known = await (find_patient(request, id=request.id) if request.id else _find_identified(request, identifier))
    if request.id and (known is None or did not in (None, known.patient, known.shown_did)):
        detail = "there is no such Patient with this DID here"
        hint = "use PUT Patient?identifier=SYSTEM|NUMBER"
        raise ProblemError(409 if known else 404, "patient.another" if known else "patient.unknown", detail, hint=hint)
    if known and known.merged:
        # A client sends back what it has read. These links are no new merge.
        own = [each["other"] for each in known.merge_elements["link"]]
        resource = resource | {"link": [e for e in objects_at(resource, "link") if e.get("other") not in own]}
    if known is None:
        _require_mrn(resource)
    elif request.id and not did:
        resource = resource | {"identifier": [*objects_at(resource, "identifier"), *known.resource["identifier"][-1:]]}
    # A conditional update whose MRN is linked to another DID than the one in the resource.
    is_move = bool(known and did and did != known.patient and not request.id)
    moved = _MrnMoveResult()
    # Also if the DID is right already: an earlier request may have moved the MRN, but not all of its records.
    if known and did and _without_did([identifier]) and not request.id and (is_move or not request.caller.is_person):
        try:
            moved = await _move(request, did, await _mrns_to_move(request, known, did, [identifier, *identifiers]))
        except ProblemError as problem:
            if problem.code != "patient.unclaimed":
                raise
            is_move = False  # The node matches this hospital's chart with that DID instead.
    # The move has settled who this is, so a different name or birth date must not refuse the update now.
    if is_move or moved.moved:
        request = replace(request, headers={**request.headers, _CONFIRM: "true"})
    patient = await _identify(request, [resource], may_link=True, is_update=True)
    counts = {"moved": len(moved.moved), "not-moved": len(moved.undecided) + len(moved.refused)}
    headers = (
        {f"x-caretrace-{name}": str(count) for name, count in counts.items()} if is_move or any(counts.values()) else {}
    )
    return stored_resource_response(
        request, patient.resource, 200 if known else 201, headers | _changes_header(patient)
    )


def _condition(request: FhirRequest, identifiers: Sequence[str]) -> str:
    """Return the identifier in the condition of an update. The Patient must have it too."""
    named = request.search.any_of("identifier")
    if len(named) != 1 or named[0] not in identifiers:
        detail = "name one of the Patient's identifiers: PUT Patient?identifier=SYSTEM|NUMBER"
        raise ProblemError(400, "fhir.invalid", detail, field="identifier")
    return named[0]


async def _mrns_to_move(request: FhirRequest, known: LocalPatient, did: str, identifiers: Sequence[str]) -> list[str]:
    """Return those of a Patient's MRNs that belong to the patient who is known by the first one."""
    owners = {each: await _identified(request, each) for each in _without_did(identifiers)}
    if {*owners.values()} - {None, known.patient, did}:
        detail = "this hospital knows a third patient by one of these identifiers"
        raise ProblemError(409, "patient.another", detail, field="identifier")
    return [each for each, owner in owners.items() if owner == known.patient]


async def _move(request: FhirRequest, did: str, identifiers: Sequence[str]) -> _MrnMoveResult:
    """Move MRNs to a patient, and wait until the records that came with them have moved."""
    reason = request.headers.get(_REASON, "").strip() or "the Patient was updated with another DID"
    body = {"numbers": identifiers, "patient": did, "reason": reason, "only": True}
    moved = list[Json]()
    while True:
        page = await request.post(f"{_NUMBERS}/moves", _MrnMoveResult, body)
        moved += page.moved
        if not page.left:
            return msgspec.structs.replace(page, moved=tuple(moved))


def _require_mrn(resource: Resource) -> None:
    if not _without_did(identifiers_of(resource)):
        detail = f"give the patient's MRN, and her DID if she has one, as an identifier with the system {URI_SYSTEM}"
        raise ProblemError(422, "patient.unknown", detail, field="identifier")


async def resolve_bundle_patients(
    request: FhirRequest, entries: Sequence[tuple[Resource, Sequence[str]]]
) -> list[LocalPatient]:
    """Return the patient of each Patient in a Bundle, which is given with its addresses. Merged ones are one person.

    Raises:
        ProblemError: a patient is unknown, or the MRNs are another person's.
    """
    found: dict[int, LocalPatient] = {}
    for places in group_same_people(entries):
        people = [entries[place][0] for place in places]
        found |= dict.fromkeys(places, await _identify(request, people, may_link=request.caller.may("Patient", "c")))
    return [found[place] for place in range(len(entries))]


async def _identify(
    request: FhirRequest, people: Sequence[Resource], *, may_link: bool, is_update: bool = False
) -> LocalPatient:
    """Return the patient that Patient resources are about, and store what is new of them.

    New MRNs are stored only beside a DID or after a merge. The DID confirms them: the patient has shown it.
    """
    merged = [f"{system}|{value}" for each in people for system, value in sorted(merged_identifiers(each))]
    shared = {f"{system}|{value}" for each in people for system, value in non_unique_identifiers(each)}
    identifiers = [
        *(identifier for each in people for identifier in identifiers_of(each) if identifier not in shared),
        *merged,
    ]
    did = find_did_identifier(identifiers)
    own = _without_did(identifiers)
    if not identifiers:
        raise ProblemError(422, "patient.unknown", "the Patient has no identifier", field="identifier")
    # Whether this request stores MRNs. Otherwise the patient is only looked up, and her demographics are compared.
    is_linked = may_link and bool(own) and bool(did or any(map(merge_links_of, people)))
    dids = {named for each in identifiers if (named := find_did_identifier([each]))}
    by_id = {name: await find_patient(request, id=name) for each in people for name in sorted(merged_ids(each))}
    # The node knows the gateway's Patients by their MRNs.
    numbers = {f"|{name}": each.numbers for name, each in by_id.items() if each}
    merges = [
        (*pair,) for one, two in merged_pairs(people) for pair in product(*(numbers.get(e, [e]) for e in (one, two)))
    ]
    stated = [f"{system}|{value}" for system, value in identifier_pairs_of(people[0]) if system]
    if is_linked and merges and not did and (known := await _first_known(request, sorted(stated))):
        dids = {known.patient}
    elif not (is_linked and did):
        dids |= {each.patient for each in by_id.values() if each}
    if len(dids) > 1:
        detail = "the Patient has two DIDs, or is merged with one that has another DID"
        hint = "move each MRN to the DID that the patient uses: PUT Patient?identifier=…"
        raise ProblemError(409, "patient.another", detail, field="identifier", hint=hint)
    if did and is_linked:
        await _require_registered(request, did)
        patient = LocalPatient(patient=did)
    elif is_linked and merges and dids:
        patient = await _by_did(request, *dids)
    elif may_link and not (is_linked or dids):
        patient = await _find_or_register(request, own, people)
    else:
        patient = await _patient_with(request, [*(f"{URI_SYSTEM}|{each}" for each in dids), *own])
    if is_linked:
        # Without a DID, identifiers that have no system are left out, as they are in records.
        own = [_with_system(each) for each in own if did or not is_resource_id(each)]
        compared = await _compare(
            request,
            people,
            is_update=is_update,
            merges=merges,
            patient=patient.patient,
            number=own,
            keep="true",
            confirmed=str(bool(did)).lower(),
        )
        if {*own} <= {*compared.get("ignored", ())}:
            detail = f"{', '.join(own)[:200]}: this hospital does not accept these identifiers as MRNs"
            hint = "give an MRN of a system in the setting patient_identifier_systems, and no placeholder"
            raise ProblemError(422, "patient.unknown", detail, field="identifier", hint=hint)
        return _with_changes((await _by_did(request, compared["patient"])).named(own), compared)
    patient = patient.named(own)
    if patient.named_by and any(map(strip_patient_to_demographics, people)):
        keep = {"keep": "true"} if may_link and _is_confirmed(request) else {}
        query = {"patient": patient.patient, "number": patient.named_by} | keep
        return _with_changes(patient, await _compare(request, people, is_update=is_update, merges=(), **query))
    return patient


async def _find_or_register(request: FhirRequest, mrns: Sequence[str], people: Sequence[Resource]) -> LocalPatient:
    """Return the patient with these MRNs. If this hospital knows none of them, register her without a key."""
    try:
        return await _patient_with(request, mrns)
    except ProblemError as problem:
        if problem.code != "patient.unknown":
            raise
        unknown = problem
    numbers = [each for each in mrns if all(Mrn.parse(each))][:_NUMBERS_MAX]
    if not numbers:
        raise unknown
    try:
        chart = await request.post("/v1/patient-files", FileRegistration, {"numbers": numbers, "people": people})
    except ProblemError as problem:
        if problem.code not in _NOT_REGISTERED and problem.status != 403:
            raise
        detail = f"{unknown.detail}, and cannot register her without one ({problem.detail})"
        raise ProblemError(422, unknown.code, detail, field="identifier", hint=unknown.hint) from None
    return await _by_did(request, chart.patient)


async def _first_known(request: FhirRequest, identifiers: Sequence[str]) -> LocalPatient | None:
    for each in identifiers[:_NUMBERS_MAX]:
        if found := await find_patient(request, number=each, beside=identifiers[:_NUMBERS_MAX]):
            return found
    return None


async def _compare(
    asked: FhirRequest, people: Sequence[Resource], *, is_update: bool, merges: Sequence[Sequence[str]], **query: object
) -> Json:
    """Let the node compare names and birth dates with those that it knows. Only with ``keep`` can they be confirmed."""
    stated = [strip_patient_to_demographics(each) for each in people]
    if is_update:
        # The national identifier tells a corrected name from a twin's.
        for demographics, person in zip(stated, people, strict=True):
            demographics["identifier"] = objects_at(person, "identifier")
    body = {"people": stated, "same_person": _is_confirmed(asked)}
    body |= {"update": True} if is_update else {}
    body |= {"merges": merges} if merges else {}
    try:
        return await asked.post(_NUMBERS if "keep" in query else f"{_NUMBERS}/check", Json, body, **query)
    except ProblemError as problem:
        if problem.code != "patient.unconfirmed":
            raise
        hint = "if it is the same person, a client that may create Patients can send it with X-CareTrace-Confirm: true"
        raise ProblemError(409, problem.code, problem.detail, field="identifier", hint=hint) from None


def _is_confirmed(request: FhirRequest) -> bool:
    return request.headers.get(_CONFIRM, "").strip().lower() == "true"


def _without_did(identifiers: Sequence[str]) -> list[str]:
    return [identifier for identifier in dict.fromkeys(identifiers) if find_did_identifier([identifier]) is None]


async def _require_registered(request: FhirRequest, did: str) -> None:
    try:
        person = await request.get(f"/v1/people/{quote(did)}", Json)
    except ProblemError as problem:
        if problem.status != 404:
            raise
        detail = f"the ledger has nobody with the DID {did}"
        hint = "register the patient first"
        raise ProblemError(422, problem.code, detail, field="identifier", hint=hint) from None
    if person.get("kind") != "patient":
        raise ProblemError(422, "identity.not_patient", f"{did} is not a patient", field="identifier")


async def resolve_operation_patient(request: FhirRequest) -> LocalPatient:
    """Return the patient whom a request names by the id in its path, or else by the parameter ``identifier``."""
    identifier = request.search.get("identifier")
    if bool(identifier) == bool(request.id):
        detail = "name the patient once: by Patient/ID, or by identifier=SYSTEM|NUMBER"
        raise ProblemError(400, "request.invalid", detail, field="identifier")
    found = await (_by_mrn(request, identifier) if identifier else find_patient(request, id=request.id))
    if found is None:
        raise ProblemError(404, "patient.unknown", "there is no such Patient here")
    return found


async def build_patient_resource(request: FhirRequest, patient: LocalPatient) -> Resource:
    """Return the Patient resource, with demographics if the caller may read the chart."""
    if not request.caller.is_person:
        return patient.resource
    try:
        known = await request.post(DEMOGRAPHICS, PatientDemographics, DemographicsRequest(patient=patient.patient))
    except ProblemError:
        # Clients need the id for every other request, also to break the glass. The tag says that more exists.
        known = PatientDemographics(is_incomplete=True)
    stated = {
        "name": [{"text": known.name, "family": known.family, "given": known.given.split()}],
        "gender": known.sex,
        "birthDate": known.birth_date,
        "deceasedDateTime": known.death,
        "deceasedBoolean": True if known.death == "" else None,
    }
    resource: Resource = patient.resource | without_empty_elements(stated)
    return tag_as_subsetted(resource) if known.is_incomplete else resource


async def read_patient(request: FhirRequest) -> Response:
    """Return a Patient resource."""
    return fhir_response(await _build_linked_patient(request, await resolve_operation_patient(request)))


async def _build_linked_patient(request: FhirRequest, patient: LocalPatient) -> Resource:
    return await build_patient_resource(request, patient) | patient.merge_elements


async def search_patients(request: FhirRequest) -> Response:
    """Find patients by their MRNs, or by the ids of the resources."""
    identifiers = request.search.any_of("identifier")
    ids = request.search.any_of("_id")
    if not identifiers and not ids:
        raise ProblemError(400, "fhir.not_enforced", "give an identifier: patients are not listed", field="identifier")
    by_id = [await find_patient(request, id=each) for each in ids]
    by_mrn = [await _find_searched(request, each) for each in identifiers]
    found = [each for each in dict.fromkeys(by_id if ids else by_mrn) if each and (not identifiers or each in by_mrn)]
    shown = [] if request.search.only_counts else [await _build_linked_patient(request, each) for each in found]
    return fhir_response(build_searchset(request.base, request.search, shown, total=len(found)))


async def _find_searched(request: FhirRequest, identifier: str) -> LocalPatient | None:
    """Return the patient with an identifier of a search for Patients.

    Only here is a bare MRN taken for this hospital's, because the response shows who has it.
    """
    if "|" in identifier or is_did(identifier):
        return await _find_identified(request, identifier, national="true")
    if system := request.configuration.mrn_system:
        return await _find_identified(request, f"{system}|{identifier}", national="true")
    if typed := await _find_identified(request, f"{DESK_SYSTEM}|{identifier}"):
        return typed
    # A file may have brought this MRN with any system, so an empty result could be false.
    detail = f"{identifier[:100]}: no chart is found by this MRN without its system"
    hint = "search by identifier=SYSTEM|VALUE, or have the operator set patient_number_system"
    raise ProblemError(400, "fhir.not_enforced", detail, hint=hint)


async def _find_identified(request: FhirRequest, identifier: str, **more: str) -> LocalPatient | None:
    did = find_did_identifier([identifier])
    return await find_patient(request, **({"patient": did} if did else {"number": _with_system(identifier)}), **more)
