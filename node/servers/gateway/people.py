"""Finds, reads, creates and updates Patients, and moves an MRN from one patient to another.

Callers identify patients by MRN. The node stores the DID for each MRN, encrypted.
"""

import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from hashlib import sha256
from typing import Any, TypeVar
from urllib.parse import quote, unquote

import msgspec
from starlette.responses import Response

from caretrace.keys.did import is_did
from node.formats.fhir.elements import URI_SYSTEM, without_empty_elements
from node.formats.fhir.patient_matching import (
    group_same_people,
    merge_links_of,
    merged_identifiers,
    merged_ids,
    non_unique_identifiers,
    strip_patient_to_demographics,
)
from node.hospital.sso.schemas import DEMOGRAPHICS, DemographicsRequest, PatientDemographics
from node.servers.api.responses import ProblemError
from node.servers.gateway.requests import (
    FhirRequest,
    Json,
    Resource,
    build_searchset,
    fhir_response,
    find_did_identifier,
    identifiers_of,
    objects_in,
    person_reference,
    read_resource,
    stored_resource_response,
    tag_as_subsetted,
    write_json,
)

T = TypeVar("T")
_REMEMBERED_MAX = 4096
_NUMBERS = "/v1/patient-numbers"
_NUMBERS_MAX = 64
_CONFIRM, _REASON = "x-caretrace-confirm", "x-caretrace-reason"
_BY_ID = re.compile(r"(?:Patient/)?([A-Za-z0-9.-]{1,64})(?:/_history/[A-Za-z0-9.-]+)?")
_BY_NUMBER = "Patient?identifier="


class LocalPatient(msgspec.Struct, frozen=True, kw_only=True):
    """A patient of this hospital: DID, id of the Patient resource, and MRNs (``numbers``, as ``system|value``).

    ``named_by`` are the MRNs by which a new record names the patient. If such a link is wrong, the record moves.
    If the patient ``is_remembered`` from an earlier request, the node must check id and MRNs again.
    ``shown_did`` and ``is_matched`` are as in ``PatientIdentifiers``.
    """

    patient: str
    id: str = ""
    numbers: tuple[str, ...] = ()
    named_by: tuple[str, ...] = ()
    is_remembered: bool = False
    shown_did: str | None = None
    is_matched: bool = False

    def named(self, numbers: Sequence[str]) -> "LocalPatient":
        """Return a copy whose ``named_by`` has those of these MRNs that are the patient's."""
        own = [each for each in numbers if each in self.numbers and not each.startswith("|")]
        return msgspec.structs.replace(self, named_by=tuple(own[:_NUMBERS_MAX]))

    @property
    def reference(self) -> Resource:
        """The reference to the patient in other resources."""
        return person_reference(self.patient, self.id)

    @property
    def resource(self) -> Resource:
        """The Patient resource, which has only identifiers."""
        named = [number.rpartition("|") for number in self.numbers if not number.startswith("|")]
        listed = [{"system": system, "value": value} for system, _, value in named]
        return {
            "resourceType": "Patient",
            "id": self.id,
            "identifier": [*listed, {"system": URI_SYSTEM, "value": self.patient}],
        }


class _NumberMove(msgspec.Struct, frozen=True):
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


async def resolve_patient(asked: FhirRequest, named: Any) -> LocalPatient:
    """Return the patient that a Reference names by a Patient of this server, an MRN, or a DID.

    Raises:
        ProblemError: this hospital does not know the patient.
    """
    reference = named if isinstance(named, dict) else {}
    found, text = await _patient_of(asked, reference), str(reference.get("reference", ""))
    by_number = found.named([*identifiers_of(reference), unquote(text.partition(_BY_NUMBER)[2])])
    # The id of a Patient stands for all of its MRNs.
    return found.named(found.numbers) if found.id and found.id in text and not by_number.named_by else by_number


class PatientReferenceCache:
    """Caches the patients that single resources refer to, so that a POST takes one request to the node."""

    def __init__(self) -> None:
        """Begin empty."""
        self._patients: dict[bytes, LocalPatient] = {}

    async def use(self, asked: FhirRequest, named: Any, store: Callable[[LocalPatient], Awaitable[T]]) -> T:
        """Call ``store`` with the patient of a Reference. If it refuses an outdated one, call it with the right one."""
        key = sha256(write_json(named)).digest()
        if not (earlier := self._patients.get(key)):
            return await store(await self._look_up(asked, named, key))
        try:
            return await store(msgspec.structs.replace(earlier, is_remembered=True))
        except ProblemError as problem:
            if problem.status >= 429:
                raise
            # The node refuses a stamp with 412. Release 0.6.0 knows none, and answers 400.
            if (current := await self._look_up(asked, named, key)) == earlier and problem.status not in (400, 412):
                raise
        return await store(current)

    async def _look_up(self, asked: FhirRequest, named: Any, key: bytes) -> LocalPatient:
        self._patients.pop(key, None)
        found = await resolve_patient(asked, named)
        # With both, the result also depends on other patients' MRNs, which the node does not check again.
        has_both = "reference" in named and "identifier" in named
        if found.named_by and not has_both:
            self._patients[key] = found
            if len(self._patients) > _REMEMBERED_MAX:
                del self._patients[next(iter(self._patients))]
        return found


async def _patient_of(asked: FhirRequest, reference: Resource) -> LocalPatient:
    numbers, text = identifiers_of(reference), reference.get("reference")
    if not isinstance(text, str):
        if not numbers:
            raise ProblemError(422, "patient.unknown", "the resource does not say which patient it is about")
        return await _by_number(asked, numbers[0])
    if not numbers:
        return await _by_reference(asked, text)
    found = await _find_referenced(asked, text)
    if found is None:  # An EHR may refer to a Patient of its own server. The identifier is valid here too.
        return await _by_number(asked, numbers[0])
    if (other := await _identified(asked, numbers[0])) and other not in (found.patient, found.shown_did):
        if (own := await _by_did(asked, other)).shown_did == found.patient:
            return own
        detail = f"{text} and {numbers[0]} are two patients of this hospital"
        raise ProblemError(409, "patient.another", detail, field="identifier")
    return found


async def _patient_with(asked: FhirRequest, numbers: Sequence[str]) -> LocalPatient:
    """Return the patient with these identifiers. This hospital may know only some of them.

    Raises:
        ProblemError: it knows none of them, or they belong to two patients.
    """
    did = find_did_identifier(numbers)
    known = [await _by_did(asked, did)] if did else []
    own = [each for each in _without_did(numbers) if not each.startswith("|") and not each.endswith("|")]
    known += filter(None, [await find_patient(asked, number=each, beside=own[:_NUMBERS_MAX]) for each in own])
    if len({each.patient for each in known} - {each.shown_did for each in known}) > 1:
        detail = f"{', '.join(numbers)[:200]}: this hospital knows two patients by these identifiers"
        raise ProblemError(409, "patient.another", detail, field="identifier")
    return _known(known[-1] if known else None, ", ".join(numbers))


async def resolve_consenting_chart(asked: FhirRequest, patient: LocalPatient) -> LocalPatient:
    """Return the chart for which a patient can sign. For a transferred patient, that is not the one with the MRN."""
    return await _by_did(asked, patient.shown_did) if patient.shown_did else patient


async def resolve_search_patient(asked: FhirRequest, *names: str) -> LocalPatient | None:
    """Return the patient that a search names in one of these parameters; None if it names none."""
    found = asked.search.person(*names)
    if found is None:
        return None
    how, value = found
    return await (_by_number(asked, value) if how else _by_reference(asked, value))


async def _identified(asked: FhirRequest, number: str) -> str | None:
    """Return the DID that an identifier stands for; None if this hospital does not know it."""
    if did := find_did_identifier([number]):
        return did
    system, _, value = number.rpartition("|")
    found = await find_patient(asked, number=number) if system and value else None
    return found.patient if found else None


async def _by_reference(asked: FhirRequest, text: str) -> LocalPatient:
    return _known(await _find_referenced(asked, text), text)


async def _find_referenced(asked: FhirRequest, text: str) -> LocalPatient | None:
    if is_did(text):
        return await _by_did(asked, text)
    # The server has two addresses, one for people and one for service clients.
    local = text.removeprefix(f"{asked.about.fhir_url}/").removeprefix(f"{asked.about.programs_url}/")
    if local.startswith(_BY_NUMBER):
        return await _by_number(asked, unquote(local.removeprefix(_BY_NUMBER)))
    # Attack: Patient/17 of another server is another person. So only ids from this hospital's node are accepted.
    found = _BY_ID.fullmatch(local)
    return await find_patient(asked, id=found[1]) if found else None


async def _by_number(asked: FhirRequest, number: str) -> LocalPatient:
    if did := find_did_identifier([number]):
        return await _by_did(asked, did)
    return _known(await find_patient(asked, number=_with_system(number)), number)


async def _by_did(asked: FhirRequest, did: str) -> LocalPatient:
    return await find_patient(asked, patient=did) or LocalPatient(patient=did)


def _with_system(number: str) -> str:
    system, _, value = number.rpartition("|")
    if not system or not value:
        detail = f"{number[:100]}: identifiers are found by system and value: identifier=SYSTEM|VALUE"
        raise ProblemError(400, "fhir.not_enforced", detail)
    return number


def _known(found: LocalPatient | None, said: str) -> LocalPatient:
    if found is None:
        detail = f"{said[:200]}: this hospital has no DID for this patient"
        hint = "create the Patient with the MRN and the DID, which the patient shows at the desk"
        raise ProblemError(422, "patient.unknown", detail, hint=hint)
    return found


async def create_patient(asked: FhirRequest) -> Response:
    """Store which DID an MRN of this hospital belongs to."""
    resource = read_resource(asked.body, "Patient")
    _require_number_and_did(resource)
    return stored_resource_response(asked, (await _identify(asked, [resource], may_link=True)).resource, 201)


async def update_patient(asked: FhirRequest) -> Response:
    """Store the MRNs of a Patient. If the MRN in the condition has another DID, move it and its records."""
    resource = read_resource(asked.body, "Patient")
    numbers = identifiers_of(resource)
    did, number = find_did_identifier(numbers), "" if asked.id else _condition(asked, numbers)
    known = await (find_patient(asked, id=asked.id) if asked.id else _find_identified(asked, number))
    if asked.id and (known is None or did not in (None, known.patient, known.shown_did)):
        detail, hint = "there is no such Patient with this DID here", "use PUT Patient?identifier=SYSTEM|NUMBER"
        raise ProblemError(409 if known else 404, "patient.another" if known else "patient.unknown", detail, hint=hint)
    if known is None:
        _require_number_and_did(resource)
    elif asked.id and not did:
        resource = resource | {"identifier": [*objects_in(resource, "identifier"), *known.resource["identifier"][-1:]]}
    is_move = bool(known and did and did != known.patient and not asked.id)
    moved = _NumberMove()
    # Also if the DID is right already: an earlier request may have moved the MRN, but not all of its records.
    if known and did and _without_did([number]) and not asked.id and (is_move or not asked.who.is_person):
        try:
            moved = await _move(asked, did, await _moving_numbers(asked, known, did, [number, *numbers]))
        except ProblemError as problem:
            if problem.code != "patient.unclaimed":
                raise
            is_move = False  # The node matches this hospital's chart with that DID instead.
    if is_move or moved.moved:
        asked = replace(asked, headers={**asked.headers, _CONFIRM: "true"})
    patient = await _identify(asked, [resource], may_link=True, is_update=True)
    counts = {"moved": len(moved.moved), "not-moved": len(moved.undecided) + len(moved.refused)}
    headers = (
        {f"x-caretrace-{name}": str(count) for name, count in counts.items()} if is_move or any(counts.values()) else {}
    )
    return stored_resource_response(asked, patient.resource, 200 if known else 201, headers)


def _condition(asked: FhirRequest, numbers: Sequence[str]) -> str:
    """Return the identifier in the condition of an update. The Patient must have it too."""
    named = asked.search.any_of("identifier")
    if len(named) != 1 or named[0] not in numbers:
        detail = "name one of the Patient's identifiers: PUT Patient?identifier=SYSTEM|NUMBER"
        raise ProblemError(400, "fhir.invalid", detail, field="identifier")
    return named[0]


async def _moving_numbers(asked: FhirRequest, known: LocalPatient, did: str, numbers: Sequence[str]) -> list[str]:
    """Return those of a Patient's MRNs that belong to the patient who is known by the first one."""
    owners = {each: await _identified(asked, each) for each in _without_did(numbers)}
    if {*owners.values()} - {None, known.patient, did}:
        detail = "this hospital knows a third patient by one of these identifiers"
        raise ProblemError(409, "patient.another", detail, field="identifier")
    return [each for each, owner in owners.items() if owner == known.patient]


async def _move(asked: FhirRequest, did: str, numbers: Sequence[str]) -> _NumberMove:
    """Move MRNs to a patient, and wait until the records that came with them have moved."""
    reason = asked.headers.get(_REASON, "").strip() or "the Patient was updated with another DID"
    wish, moved = {"numbers": numbers, "patient": did, "reason": reason, "only": True}, list[Json]()
    while True:
        page = await asked.post(f"{_NUMBERS}/moves", _NumberMove, wish)
        moved += page.moved
        if not page.left:
            return msgspec.structs.replace(page, moved=tuple(moved))


def _require_number_and_did(resource: Resource) -> None:
    numbers = identifiers_of(resource)
    # After a merge, one of the MRNs is known, and gives the DID.
    if not _without_did(numbers) or not (find_did_identifier(numbers) or merge_links_of(resource)):
        detail = f"give the MRN and the patient's DID, an identifier with the system {URI_SYSTEM}"
        raise ProblemError(422, "patient.unknown", detail, field="identifier")


async def resolve_bundle_patients(
    asked: FhirRequest, entries: Sequence[tuple[Resource, Sequence[str]]]
) -> list[LocalPatient]:
    """Return the patient of each Patient in a Bundle, which is given with its addresses. Merged ones are one person.

    Raises:
        ProblemError: a patient is unknown, or the MRNs are another person's.
    """
    found: dict[int, LocalPatient] = {}
    for places in group_same_people(entries):
        people = [entries[place][0] for place in places]
        found |= dict.fromkeys(places, await _identify(asked, people, may_link=asked.who.may("Patient", "c")))
    return [found[place] for place in range(len(entries))]


async def _identify(
    asked: FhirRequest, people: Sequence[Resource], *, may_link: bool, is_update: bool = False
) -> LocalPatient:
    """Return the patient that Patient resources are about, and store what is new of them.

    New MRNs are stored only beside a DID or after a merge. The DID confirms them: the patient has shown it.
    """
    merged = [f"{system}|{value}" for each in people for system, value in sorted(merged_identifiers(each))]
    shared = {f"{system}|{value}" for each in people for system, value in non_unique_identifiers(each)}
    numbers = [*(number for each in people for number in identifiers_of(each) if number not in shared), *merged]
    did, own = find_did_identifier(numbers), _without_did(numbers)
    if not numbers:
        raise ProblemError(422, "patient.unknown", "the Patient has no identifier", field="identifier")
    is_linked = may_link and bool(own) and bool(did or any(map(merge_links_of, people)))
    by_id = [await find_patient(asked, id=name) for each in people for name in sorted(merged_ids(each))]
    dids = {each.patient for each in by_id if each} | {
        named for each in numbers if (named := find_did_identifier([each]))
    }
    if len(dids) > 1:
        detail = "the Patient has two DIDs, or is merged with one that has another DID"
        hint = "move each MRN to the DID that the patient uses: PUT Patient?identifier=…"
        raise ProblemError(409, "patient.another", detail, field="identifier", hint=hint)
    if did and is_linked:
        await _require_registered(asked, did)
        patient = LocalPatient(patient=did)
    else:
        patient = await _patient_with(asked, [*(f"{URI_SYSTEM}|{each}" for each in dids), *own])
    if is_linked:
        # Without a DID, identifiers that have no system are left out, as they are in records.
        own = [_with_system(each) for each in own if did or not each.startswith("|")]
        compared = await _compare(
            asked,
            people,
            is_update=is_update,
            patient=patient.patient,
            number=own,
            keep="true",
            confirmed=str(bool(did)).lower(),
        )
        if {*own} <= {*compared.get("ignored", ())}:
            detail = f"{', '.join(own)[:200]}: this hospital does not accept these identifiers as MRNs"
            hint = "give an MRN of a system in the setting patient_identifier_systems, and no placeholder"
            raise ProblemError(422, "patient.unknown", detail, field="identifier", hint=hint)
        return (await _by_did(asked, compared["patient"])).named(own)
    patient = patient.named(own)
    if patient.named_by and any(map(strip_patient_to_demographics, people)):
        keep = {"keep": "true"} if may_link and _is_confirmed(asked) else {}
        await _compare(asked, people, is_update=is_update, patient=patient.patient, number=patient.named_by, **keep)
    return patient


async def _compare(asked: FhirRequest, people: Sequence[Resource], *, is_update: bool, **query: object) -> Json:
    """Let the node compare names and birth dates with those that it knows. Only with ``keep`` can they be confirmed."""
    body = {"people": [strip_patient_to_demographics(each) for each in people], "same_person": _is_confirmed(asked)}
    body |= {"update": True} if is_update else {}
    try:
        return await asked.post(_NUMBERS if "keep" in query else f"{_NUMBERS}/check", Json, body, **query)
    except ProblemError as problem:
        if problem.code != "patient.unconfirmed":
            raise
        hint = "if it is the same person, a client that may create Patients can send it with X-CareTrace-Confirm: true"
        raise ProblemError(409, problem.code, problem.detail, field="identifier", hint=hint) from None


def _is_confirmed(asked: FhirRequest) -> bool:
    return asked.headers.get(_CONFIRM, "").strip().lower() == "true"


def _without_did(numbers: Sequence[str]) -> list[str]:
    return [number for number in dict.fromkeys(numbers) if find_did_identifier([number]) is None]


async def _require_registered(asked: FhirRequest, did: str) -> None:
    try:
        person = await asked.get(f"/v1/people/{quote(did)}", Json)
    except ProblemError as problem:
        if problem.status != 404:
            raise
        detail, hint = f"the ledger has nobody with the DID {did}", "register the patient first"
        raise ProblemError(422, problem.code, detail, field="identifier", hint=hint) from None
    if person.get("kind") != "patient":
        raise ProblemError(422, "identity.not_patient", f"{did} is not a patient", field="identifier")


async def resolve_operation_patient(asked: FhirRequest) -> LocalPatient:
    """Return the patient whom a request names by the id in its path, or else by the parameter ``identifier``."""
    identifier = asked.search.get("identifier")
    if bool(identifier) == bool(asked.id):
        detail = "name the patient once: by Patient/ID, or by identifier=SYSTEM|NUMBER"
        raise ProblemError(400, "request.invalid", detail, field="identifier")
    found = await (_by_number(asked, identifier) if identifier else find_patient(asked, id=asked.id))
    if found is None:
        raise ProblemError(404, "patient.unknown", "there is no such Patient here")
    return found


async def describe_patient(asked: FhirRequest, patient: LocalPatient) -> Resource:
    """Return the Patient resource, with demographics if the caller may read the chart."""
    if not asked.who.is_person:
        return patient.resource
    try:
        known = await asked.post(DEMOGRAPHICS, PatientDemographics, DemographicsRequest(patient=patient.patient))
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


async def read_patient(asked: FhirRequest) -> Response:
    """Return a Patient resource."""
    return fhir_response(await describe_patient(asked, await resolve_operation_patient(asked)))


async def search_patients(asked: FhirRequest) -> Response:
    """Find patients by their MRNs, or by the ids of the resources."""
    numbers, ids = asked.search.any_of("identifier"), asked.search.any_of("_id")
    if not numbers and not ids:
        raise ProblemError(400, "fhir.not_enforced", "give an identifier: patients are not listed", field="identifier")
    by_id = [await find_patient(asked, id=each) for each in ids]
    by_number = [await _find_identified(asked, each) for each in numbers]
    found = [each for each in dict.fromkeys(by_id if ids else by_number) if each and (not numbers or each in by_number)]
    shown = [] if asked.search.only_counts else [await describe_patient(asked, each) for each in found]
    return fhir_response(build_searchset(asked.base, asked.search, shown, total=len(found)))


async def _find_identified(asked: FhirRequest, number: str) -> LocalPatient | None:
    did = find_did_identifier([number])
    return await find_patient(asked, **({"patient": did} if did else {"number": _with_system(number)}))
