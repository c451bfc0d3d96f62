"""Reads and writes FHIR resources in JSON without changing their numbers, and rewrites references for a reader."""

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from email.utils import format_datetime
from typing import Any, NoReturn
from urllib.parse import unquote

import msgspec
from starlette.responses import Response

from node.api.problems import FHIR_MEDIA_TYPE, FHIR_PATH, ProblemError, words_of
from node.fhir.classification import is_withdrawn
from node.fhir.elements import FAULTS_MAX, URI_SYSTEM, FhirError, faults_in, once_each, operation_outcome, without_empty
from node.fhir.facts import RECORD_URN, without_version
from node.fhir.file_formats import as_utf8
from node.fhir.r4_types import R4_TYPES
from node.keys.did import is_did
from storage.schema.things import DIGIT, Thing

# --- JSON -------------------------------------------------------------------------------------------------------------
# Numbers keep their digits: 7.10 stays 7.10.

Resource = dict[str, Any]
JSON_DEPTH_MAX = 64

write_json = msgspec.json.Encoder(decimal_format="number").encode


class InvalidResourceError(ProblemError):
    """A resource is not valid R4. The response names each wrong element."""

    def __init__(self, faults: Sequence[FhirError]) -> None:
        """Refuse for these reasons."""
        super().__init__(400, faults[0].code, str(faults[0]), field=faults[0].field)
        self._faults = faults[:FAULTS_MAX]

    def response(self, path: str = "") -> Response:
        """Return an OperationOutcome with an issue for each fault, for FHIR's paths."""
        if not path.startswith(FHIR_PATH):
            return super().response(path)
        told = [operation_outcome(400, each.code, words_of(each.code), str(each), each.field) for each in self._faults]
        outcome = told[0] | {"issue": [issue for each in told for issue in each["issue"]]}
        return Response(write_json(outcome), self.status, media_type=FHIR_MEDIA_TYPE)


def read_resource(content: bytes, kind: str = "") -> Resource:
    """Read a resource that a client sent; with ``kind`` it must be of this type.

    Raises:
        ProblemError: it is not a resource in JSON, or an object has a name twice, which programs read differently.
    """
    try:
        found = json.loads(
            as_utf8(content)[0], parse_float=Decimal, parse_constant=_no_number, object_pairs_hook=once_each
        )
    except FhirError as error:
        raise ProblemError(400, error.code, str(error), field=error.field) from None
    except (ValueError, RecursionError) as error:
        raise ProblemError(400, "request.invalid", f"the body is not JSON: {str(error)[:200]}") from None
    stated = found.get("resourceType") if isinstance(found, dict) else None
    if not isinstance(stated, str) or (kind and stated != kind):
        raise ProblemError(
            400, "fhir.invalid", f"the body must be a {kind or 'resource'}, not {stated or 'other JSON'}"
        )
    _check_depth(found)
    return dict(found)


def checked(resources: Mapping[str, Resource]) -> list[Resource]:
    """Validate resources, and return them without empty elements. The keys are their paths, for error messages.

    Raises:
        InvalidResourceError: one of them is not valid R4.
    """
    kept = {path: without_empty(resource) for path, resource in resources.items()}
    if faults := [fault for path, resource in kept.items() for fault in _faults(resource, path)]:
        raise InvalidResourceError(faults)
    return list(kept.values())


def _faults(resource: Resource, path: str) -> list[FhirError]:
    """Return what is not valid R4. A withdrawal may lack its code: it must not fail, or the wrong record stays."""
    return [
        each
        for each in faults_in(resource, path)
        if each.field != f"{path}.code" or "code" in resource or not is_withdrawn(resource)
    ]


def _no_number(text: str) -> NoReturn:
    raise ValueError(f"{text} is not a number in JSON")


def _check_depth(value: Any) -> None:
    """Refuse resources that are nested deeper than any real one, because later steps are recursive."""
    level = [value]
    for _ in range(JSON_DEPTH_MAX):
        level = [
            inner
            for each in level
            if isinstance(each, dict | list)
            for inner in (each.values() if isinstance(each, dict) else each)
        ]
        if not level:
            return
    raise ProblemError(400, "fhir.invalid", f"the resource is nested deeper than {JSON_DEPTH_MAX} levels")


def reply(resource: Resource, status: int = 200, headers: Mapping[str, str] | None = None) -> Response:
    """Return a response with a resource. No proxy may cache it, because only this caller may see it."""
    return Response(write_json(resource), status, {"cache-control": "no-store", **(headers or {})}, FHIR_MEDIA_TYPE)


def version_headers(meta: Mapping[str, Any]) -> dict[str, str]:
    """Return the headers that repeat a resource's version, and its time if that is known."""
    headers = {"etag": f'W/"{meta["versionId"]}"'}
    if "lastUpdated" in meta:
        headers["last-modified"] = format_datetime(datetime.fromisoformat(meta["lastUpdated"]), usegmt=True)
    return headers


def objects_in(value: Any, key: str) -> list[dict[str, Any]]:
    """Return the objects in a repeatable element, and leave out everything else."""
    found = value.get(key) if isinstance(value, dict) else None
    listed: Sequence[Any] = found if isinstance(found, list) else [found]
    return [each for each in listed if isinstance(each, dict)]


def identifiers_of(resource: Resource) -> list[str]:
    """Return a resource's identifiers, each as ``system|value``."""
    listed = [(each.get("system", ""), each.get("value")) for each in objects_in(resource, "identifier")]
    return [f"{system}|{value}" for system, value in listed if isinstance(value, str) and isinstance(system, str)]


def did_in(numbers: Sequence[str]) -> str | None:
    """Return the DID among identifiers (``system|value``); None if there is none."""
    values = [number.removeprefix(f"{URI_SYSTEM}|") for number in numbers]
    return next((value for value in values if is_did(value)), None)


def person_reference(did: str, local_id: str = "") -> Resource:
    """Return a reference to a patient by DID, and by the Patient resource here if ``local_id`` is given."""
    named: Resource = {"type": "Patient", "identifier": {"system": URI_SYSTEM, "value": did}}
    return {"reference": f"Patient/{local_id}", **named} if local_id else named


def with_references(value: Any, references: Mapping[str, Resource]) -> Any:
    """Replace references by others, such as those to entries of a Bundle by references to their records."""
    if isinstance(value, list):
        return [with_references(each, references) for each in value]
    if not isinstance(value, dict):
        return value
    named = references.get(value["reference"]) if isinstance(value.get("reference"), str) else None
    kept = {name: with_references(each, references) for name, each in value.items() if name != "reference" or not named}
    return kept | (named or {})


# --- References -------------------------------------------------------------------------------------------------------
# They are rewritten for each reader: at another hospital, Practitioner/17 is somebody else.

MEMBER_URN = "urn:caretrace:member:"
"""With a member's name, the system of identifiers that are references of that hospital's software."""
RECORD_ID = re.compile(f"{Thing.RECORD.prefix}{DIGIT}{{52}}")

_AT_GATEWAY = re.compile(rf"(?:.*/)?([A-Z][A-Za-z]+)/({RECORD_ID.pattern})(?:/_history/\d+)?")
_OF_SOURCE = re.compile(rf"/?Binary/(?!{RECORD_ID.pattern}).+")
"""An attachment's address that is relative to its sender's server."""
_OF_REFERENCE = frozenset({"id", "extension", "reference", "type", "identifier", "display", "_reference", "_display"})


@dataclass(frozen=True, slots=True)
class References:
    """What a reader's gateway knows about the references of one resource.

    ``source`` is the hospital that stored it; empty if that is the reader's own. ``kinds`` are the FHIR types of
    records by their ids. ``known`` replaces references by their text, such as the source's name for the patient.
    """

    source: str
    kinds: Mapping[str, str]
    known: Mapping[str, Resource]

    def rewritten(self, value: Any) -> Any:
        """Return a resource or an element with references that mean at this server what they meant at the source."""
        if isinstance(value, list):
            return [self.rewritten(each) for each in value]
        if not isinstance(value, dict):
            return value
        found = {name: self.rewritten(each) for name, each in value.items()}
        text, url = found.get("reference"), found.get("url")
        if isinstance(url, str) and url.startswith(RECORD_URN):
            found["url"] = f"Binary/{url.removeprefix(RECORD_URN)}"
        elif isinstance(url, str) and self.source and _OF_SOURCE.fullmatch(url):
            found["url"] = f"{MEMBER_URN}{self.source}:{url}"
        # Some elements with the name "reference" are addresses, not References.
        return self._reference(found, text) if isinstance(text, str) and found.keys() <= _OF_REFERENCE else found

    def _reference(self, found: Resource, text: str) -> Resource:
        if text.startswith(RECORD_URN):
            record = text.removeprefix(RECORD_URN)
            # Every record has a DocumentReference, also one that is no FHIR resource.
            return found | {"reference": f"{found.get('type') or self.kinds.get(record, 'DocumentReference')}/{record}"}
        if at_gateway := _AT_GATEWAY.fullmatch(text):
            return found | {"reference": f"{at_gateway[1]}/{at_gateway[2]}"}
        rest = {name: each for name, each in found.items() if name not in ("reference", "_reference")}
        if text in self.known:
            return rest | self.known[text]
        if not self.source or text.startswith(("#", "http://", "https://")):
            return found
        return self._logical(without_version(text)) | rest

    def _logical(self, text: str) -> Resource:
        """Return a reference that no server resolves: by an identifier, and in words."""
        kind = re.split("[/?]", text)[0]
        system, _, value = unquote(text.partition("?identifier=")[2]).partition("|")
        if not system or not value:
            system, value = URI_SYSTEM if text.startswith("urn:") else f"{MEMBER_URN}{self.source}", text
        named = {"identifier": {"system": system, "value": value}, "display": f"{text} at {self.source}"}
        return named | ({"type": kind} if kind in R4_TYPES else {})


def untyped_records(value: Any) -> Iterator[str]:
    """Yield the records that a resource refers to without saying their type."""
    within = [value]
    for each in within:
        if isinstance(each, dict):
            text = each.get("reference")
            if isinstance(text, str) and text.startswith(RECORD_URN) and "type" not in each:
                yield from filter(RECORD_ID.fullmatch, [text.removeprefix(RECORD_URN)])
            within += each.values()
        elif isinstance(each, list):
            within += each
