"""What the gateway's handlers share to read a FHIR request and to write its response.

``FhirRequest`` is one request with its caller, and sends requests to the node with that caller's token. A ``Resource``
is plain parsed JSON, and a ``kind`` is a FHIR resource type. The sections before ``FhirRequest`` keep these rules:

* JSON keeps its meaning. Numbers keep their digits, because 7.10 is more precise than 7.1. An object with a duplicate
  key is refused, because parsers disagree on which value counts.
* A search parameter that is not supported is refused, because a client would take the unfiltered result for a filtered
  one. Only ``_elements`` is ignored: it selects no resources.
"""

import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from email.utils import format_datetime
from hashlib import sha256
from typing import Any, NoReturn, override
from urllib.parse import parse_qsl, urlencode

import msgspec
import trio
from starlette.responses import Response

from caretrace.keys.did import is_did
from caretrace.protocol.ids import DIGIT, IdKind
from caretrace.text import EncodingError, decode_text
from node.formats.analysis.classification import is_entered_in_error
from node.formats.fhir.elements import (
    FAULTS_MAX,
    URI_SYSTEM,
    FhirError,
    find_validation_errors,
    is_nested_deeper,
    objects_at,
    operation_outcome,
    reject_duplicate_keys,
    values_at,
    without_empty_elements,
)
from node.formats.fhir.search import PAGE
from node.hospital.sso.schemas import Configuration, Who
from node.servers.api.responses import FHIR_MEDIA_TYPE, FHIR_PATH, ProblemError, message_for_code
from node.servers.gateway.capabilities import (
    OF_EVERY_READ,
    PAGE_LENGTH,
    PAGE_LENGTH_MAX,
    RECORD_TYPES,
    RECORDS_PAGE_LENGTH_MAX,
    SUPPORTED,
)
from node.servers.gateway.joint_searches import JointSearch
from node.servers.gateway.large_records import LargeRecordSpool
from node.servers.gateway.token_socket import NodeResponse, Sink, TokenSocketClient, response_to_problem

# --- Resources in JSON ------------------------------------------------------------------------------------------------
# Numbers keep their digits: 7.10 stays 7.10.

Resource = dict[str, Any]
JSON_DEPTH_MAX = 64
"""No real resource is nested deeper. One that is would break the recursive steps."""
RECORD_ID = re.compile(f"{IdKind.RECORD.prefix}{DIGIT}{{52}}")

write_json = msgspec.json.Encoder(decimal_format="number").encode


class InvalidResourceError(ProblemError):
    """A resource is not valid R4. The response names each wrong element."""

    def __init__(self, faults: Sequence[FhirError]) -> None:
        super().__init__(400, faults[0].code, str(faults[0]), field=faults[0].field)
        self._faults = faults[:FAULTS_MAX]

    @override
    def response(self, path: str = "") -> Response:
        """Return an OperationOutcome with an issue for each fault, for FHIR's paths."""
        if not path.startswith(FHIR_PATH):
            return super().response(path)
        issues = [
            operation_outcome(400, each.code, message_for_code(each.code), str(each), each.field)
            for each in self._faults
        ]
        outcome = issues[0] | {"issue": [issue for each in issues for issue in each["issue"]]}
        return Response(write_json(outcome), self.status, media_type=FHIR_MEDIA_TYPE)


def parse_request_resource(content: bytes, kind: str = "") -> Resource:
    """Read a resource that a client sent; with ``kind`` it must be of this type.

    Raises:
        ProblemError: it is not a resource in JSON, or an object has a duplicate key, which parsers read differently.
    """
    found = parse_resource_of_any_depth(content, kind)
    if is_nested_deeper(found, JSON_DEPTH_MAX):
        raise ProblemError(400, "fhir.invalid", f"the resource is nested deeper than {JSON_DEPTH_MAX} levels")
    return found


def parse_resource_of_any_depth(content: bytes, kind: str = "") -> Resource:
    """Like ``parse_request_resource``, for a caller that walks the resource anyway, and checks its depth then."""
    try:
        found = _read_json(decode_text(content))
    except FhirError as error:
        raise ProblemError(400, error.code, str(error), field=error.field) from None
    except EncodingError as error:
        raise ProblemError(400, "request.invalid", f"the body cannot be read: {error}. Send FHIR in UTF-8") from None
    except RecursionError:
        raise ProblemError(400, "request.invalid", "the body is nested too deep") from None
    except ValueError as error:
        raise ProblemError(400, "request.invalid", f"the body is not JSON: {str(error)[:200]}") from None
    stated = found.get("resourceType") if isinstance(found, dict) else None
    if not isinstance(stated, str) or (kind and stated != kind):
        raise ProblemError(
            400, "fhir.invalid", f"the body must be a {kind or 'resource'}, not {stated or 'other JSON'}"
        )
    return dict(found)


def validate_resources(resources: Mapping[str, Resource]) -> list[Resource]:
    """Validate resources, and return them without empty elements. The keys are their paths, for error messages.

    Raises:
        InvalidResourceError: one of them is not valid R4.
    """
    kept = {path: without_empty_elements(resource) for path, resource in resources.items()}
    if faults := [fault for path, resource in kept.items() for fault in _faults(resource, path)]:
        raise InvalidResourceError(faults)
    return list(kept.values())


def _faults(resource: Resource, path: str) -> list[FhirError]:
    """Return what is not valid R4. A withdrawal may lack its code: it must not fail, or the wrong record stays."""
    return [
        each
        for each in find_validation_errors(resource, path)
        if each.field != f"{path}.code" or "code" in resource or not is_entered_in_error(resource)
    ]


def _no_number(text: str) -> NoReturn:
    raise ValueError(f"{text} is not a number in JSON")


_read_json = json.JSONDecoder(
    parse_float=Decimal, parse_constant=_no_number, object_pairs_hook=reject_duplicate_keys
).decode


class FhirResponse(Response):
    """A response that keeps its ``resource``, so that the gateway can add to it."""

    def __init__(self, resource: Resource, status: int, headers: Mapping[str, str]) -> None:
        super().__init__(write_json(resource), status, headers, FHIR_MEDIA_TYPE)
        self.resource = resource


def fhir_response(resource: Resource, status: int = 200, headers: Mapping[str, str] | None = None) -> Response:
    """Return a response with a resource. No proxy may cache it, because only this caller may see it."""
    return FhirResponse(resource, status, {"cache-control": "no-store", **(headers or {})})


def version_headers(meta: Mapping[str, Any]) -> dict[str, str]:
    """Return the headers that repeat a resource's version, and its time if that is known."""
    headers = {"etag": f'W/"{meta["versionId"]}"'}
    if "lastUpdated" in meta:
        headers["last-modified"] = format_datetime(datetime.fromisoformat(meta["lastUpdated"]), usegmt=True)
    return headers


def identifiers_of(resource: Resource) -> list[str]:
    """Return a resource's identifiers, each as ``system|value``."""
    listed = [(each.get("system", ""), each.get("value")) for each in objects_at(resource, "identifier")]
    return [f"{system}|{value}" for system, value in listed if isinstance(value, str) and isinstance(system, str)]


def find_did_identifier(identifiers: Sequence[str]) -> str | None:
    """Return the DID among identifiers (``system|value``); None if there is none."""
    values = [identifier.removeprefix(f"{URI_SYSTEM}|") for identifier in identifiers]
    return next((value for value in values if is_did(value)), None)


def build_patient_reference(did: str, local_id: str = "") -> Resource:
    """Return a reference to a patient by DID, and by the Patient resource here if ``local_id`` is given."""
    named: Resource = {"type": "Patient", "identifier": {"system": URI_SYSTEM, "value": did}}
    return {"reference": f"Patient/{local_id}", **named} if local_id else named


def replace_references(value: Any, references: Mapping[str, Resource]) -> Any:
    """Replace references by others, such as those to entries of a Bundle by references to their records."""
    if isinstance(value, list):
        return [replace_references(each, references) for each in value]
    if not isinstance(value, dict):
        return value
    named = references.get(value["reference"]) if isinstance(value.get("reference"), str) else None
    kept = {
        name: replace_references(each, references) for name, each in value.items() if name != "reference" or not named
    }
    return kept | (named or {})


# --- Searches ---------------------------------------------------------------------------------------------------------
# A filter that is not supported is refused, never ignored.

FORM = "application/x-www-form-urlencoded"
_FORMATS = frozenset({"json", "application/json", "application/fhir+json"})
_IGNORED = "_elements"
"""It selects no resources, and FHIR lets a server return more elements."""
_TOTAL_METHOD = "_totalMethod"
"""fhirpy sends it to count, and fails on a response without ``total``."""
_TOTALS = frozenset({"", "none", "estimate", "accurate"})
_SUMMARIES = frozenset({"", "false", "data", "true", "count"})
# The elements that R4 includes in summaries, and required ones, so that the resource stays valid.
_IN_SUMMARY = {
    "AllergyIntolerance": "identifier clinicalStatus verificationStatus type category criticality code patient "
    "asserter",
    "AuditEvent": "type subtype action recorded outcome outcomeDesc purposeOfEvent agent source",
    "Condition": "identifier clinicalStatus verificationStatus code bodySite subject encounter onset[x] recordedDate "
    "recorder asserter",
    "Consent": "identifier status scope category patient dateTime performer organization sourceAttachment "
    "sourceReference policy policyRule provision",
    "DocumentReference": "masterIdentifier identifier status docStatus type category subject date author relatesTo "
    "description securityLabel content context",
    "MedicationRequest": "status intent priority doNotPerform reported[x] medication[x] subject authoredOn requester",
    "Observation": "identifier basedOn partOf status code subject focus encounter effective[x] issued performer "
    "value[x] hasMember derivedFrom component",
    "Patient": "identifier active name gender birthDate deceased[x]",
}
_ALWAYS = frozenset({"resourceType", "id", "meta", "implicitRules", "modifierExtension", "contained"})
_SUBSETTED = {"system": "http://terminology.hl7.org/CodeSystem/v3-ObservationValue", "code": "SUBSETTED"}

COMMA = re.compile(r"(?<!\\),")
"""Separates alternatives. A value that contains a comma has a backslash before it."""
_BAR = re.compile(r"(?<!\\)\|")
_ESCAPED = re.compile(r"\\([$,|\\])")

Filter = Callable[[Resource], bool]


@dataclass(frozen=True, slots=True)
class FhirSearch:
    """A search of one type, with its parameters in their original order."""

    kind: str
    parameters: tuple[tuple[str, str], ...]

    def get(self, name: str, default: str = "") -> str:
        """Return the value of a parameter that is given once."""
        return next((value for each, value in self.parameters if each == name), default)

    def all(self, *names: str) -> list[str]:
        """Return every value of these parameters."""
        return [value for each, value in self.parameters if each in names]

    def any_of(self, name: str) -> list[str]:
        """Return the alternatives in a parameter, which commas separate.

        Raises:
            ProblemError: there are too many, because each is looked up by itself.
        """
        found = list(dict.fromkeys(each.replace("\\,", ",") for each in COMMA.split(self.get(name)) if each))
        if len(found) > PAGE_LENGTH_MAX:
            raise _not_applied(f"{name}: give at most {PAGE_LENGTH_MAX} values")
        return found

    @property
    def length(self) -> int:
        """Number of results on a page; 0 if the client wants only the total."""
        most = RECORDS_PAGE_LENGTH_MAX if self.kind in RECORD_TYPES else PAGE_LENGTH_MAX
        return min(int(self.get("_count") or PAGE_LENGTH), most)

    @property
    def page(self) -> str:
        """Where the page begins; empty for the first one."""
        return self.get(PAGE)

    @property
    def only_counts(self) -> bool:
        """Whether the client wants only the total."""
        return self.get("_summary") == "count" or self.length == 0

    @property
    def wants_total(self) -> bool:
        """Whether the client wants the total, with or without the results."""
        return self.only_counts or self.get("_total") in ("estimate", "accurate")

    @property
    def requires_total(self) -> bool:
        """Whether the client asks only for a number, and cannot do without it."""
        return self.only_counts and bool(self.get(_TOTAL_METHOD))

    def person(self, *names: str) -> tuple[str, str] | None:
        """Return the person that the search names; None if it names nobody.

        The first text is ``identifier`` if the second one is an identifier, and empty if that is a reference.

        Raises:
            ProblemError: it names two people.
        """
        found = [
            ("identifier" if name.endswith("identifier") else "", value)
            for name, value in self.parameters
            if name.partition(":")[0].partition(".")[0] in names
        ]
        if len(found) > 1:
            raise _not_applied(f"{' and '.join(names)}: name one person, once")
        return found[0] if found else None


def parse_search(kind: str, query: str, form: bytes = b"") -> FhirSearch:
    """Read the parameters of a search from the URL, and from the body of a search by POST.

    Raises:
        ProblemError: the type does not support a parameter, or its value.
    """
    try:
        given = [
            pair
            for text in (query, form.decode("ascii"))
            for pair in parse_qsl(text, keep_blank_values=True, max_num_fields=100, errors="strict")
            if pair[0] != _IGNORED
        ]
    except ValueError as error:
        raise ProblemError(400, "request.invalid", f"the parameters cannot be read: {error}") from None
    supported = SUPPORTED[kind]
    if unknown := sorted({name for name, _ in given} - supported.parameters - {_TOTAL_METHOD}):
        known = ", ".join(supported.search_parameters) or "nothing"
        detail = f"{', '.join(unknown)}: a {kind} can be searched by {known}"
        hint = "to find a patient by name and birth date, use POST Patient/$match" if kind == "Patient" else ""
        raise ProblemError(400, "fhir.not_enforced", detail, hint=hint)
    repeatable = {name for name, each in supported.search_parameters.items() if each.type == "date"}
    names = [name for name, _ in given]
    if twice := sorted({name for name in names if names.count(name) > 1} - repeatable):
        raise _not_applied(f"{', '.join(twice)}: give it once, with commas between alternatives")
    # Many clients do not encode the + of a time zone, and it arrives as a space.
    given = [(name, value.replace(" ", "+") if name in repeatable else value) for name, value in given]
    search = FhirSearch(kind, tuple((name, value) for name, value in given if value or name == "_summary"))
    _check_form(search)
    return search


def parse_operation_query(
    kind: str, supported: Sequence[str], query: Sequence[tuple[str, str]], body: bytes
) -> FhirSearch:
    """Read the parameters of an operation that changes nothing, from the URL and from a Parameters resource.

    Raises:
        ProblemError: a parameter is unknown or repeated, or its value is not supported.
    """
    given = [(name, value.replace(" ", "+") if name == "_since" else value) for name, value in query if value]
    if body.strip():
        for each in objects_at(parse_request_resource(body, "Parameters"), "parameter"):
            name = str(each.get("name"))
            value = next((each[key] for key in each if key.startswith("value")), None)
            if isinstance(value, dict):
                value = value.get("reference") or next(iter(identifiers_of({"identifier": value})), None)
            if not isinstance(value, str | int):
                raise ProblemError(400, "request.invalid", f"{name[:64]} needs a value, such as a valueString")
            given.append((name, str(value)))
    names = [name for name, _ in given if name not in ("_type", "targetSystem") or name not in supported]
    if unknown := sorted({*names} - {*supported} - OF_EVERY_READ):
        raise _not_applied(f"{', '.join(unknown)[:200]}: this operation takes {', '.join(supported)}")
    if len(names) > len({*names}):
        raise _not_applied("give each parameter once")
    search = FhirSearch(kind, tuple(given))
    _check_form(search)
    return search


def _check_form(search: FhirSearch) -> None:
    count = search.get("_count", "1")
    order = search.get("_sort")
    if not (count.isascii() and count.isdecimal() and len(count) < 10):
        raise ProblemError(400, "request.invalid", "_count must be a whole number", field="_count")
    if order and order not in SUPPORTED[search.kind].orders:
        raise _not_applied(f"_sort: a {search.kind} can be sorted by {', '.join(SUPPORTED[search.kind].orders)}")
    for name, value in SUPPORTED[search.kind].includes.items():
        target = ":Observation" if value.endswith(":result") else ":Medication"
        if search.get(name, value).removesuffix(target) != value:
            raise _not_applied(f"{name}: a {search.kind} supports only {value}")
    check_format(search.get("_format", "json"))
    if search.get("_total") not in _TOTALS:
        raise _not_applied("_total must be none, estimate or accurate")
    if search.get("_summary") not in _SUMMARIES:
        raise _not_applied("_summary must be true, false, data or count")


def check_format(wanted: str) -> None:
    """Refuse any format but JSON, as ``_format`` names it.

    Raises:
        ProblemError: the client cannot read what it would get.
    """
    # Many clients do not encode the + of application/fhir+json, and it arrives as a space.
    if wanted.partition(";")[0].strip().lower().replace(" ", "+") not in _FORMATS:
        raise ProblemError(406, "http.not_acceptable", f"{wanted[:100]}: responses are JSON: application/fhir+json")


def _not_applied(detail: str) -> ProblemError:
    return ProblemError(400, "fhir.not_enforced", detail)


def build_searchset(
    base: str,
    search: FhirSearch,
    found: Sequence[Resource],
    next_page: str = "",
    total: int | None = None,
    source: Resource | None = None,
) -> Resource:
    """Return one page of results; ``next_page`` is where the next one begins, and empty on the last page.

    ``source`` is a Bundle of the node for the same search. Its ``meta`` says whether the node has limited the results.
    """
    parameters = [pair for pair in search.parameters if pair[0] != PAGE]
    url = f"{base}/{search.kind}?"
    links = [
        {"relation": "self", "url": url + urlencode([*parameters, *([(PAGE, search.page)] if search.page else [])])}
    ]
    if next_page:
        links.append({"relation": "next", "url": url + urlencode([*parameters, (PAGE, next_page)])})
    response: Resource = {"resourceType": "Bundle", "type": "searchset", "link": links}
    if source and "meta" in source:
        response["meta"] = source["meta"]
    if total is not None:
        response["total"] = total
    is_short = search.get("_summary") == "true"
    if found:  # FHIR has no empty lists.
        response["entry"] = [
            {
                "fullUrl": f"{base}/{each['resourceType']}/{each['id']}",
                "resource": _summary_of(each) if is_short else each,
                "search": {"mode": "match"},
            }
            for each in found
        ]
    return response


def _summary_of(resource: Resource) -> Resource:
    """Return the summary of a resource. FHIR lets a server return more, and other types stay whole."""
    if resource["resourceType"] not in _IN_SUMMARY:
        return resource
    kept = _ALWAYS.union(_IN_SUMMARY[resource["resourceType"]].split())
    choices = tuple(name.removesuffix("[x]") for name in kept if name.endswith("[x]"))
    return tag_as_subsetted(
        {name: value for name, value in resource.items() if name in kept or name.startswith(choices)}
    )


def tag_as_subsetted(resource: Resource) -> Resource:
    """Tag a resource as incomplete. It then names no profiles, because it may not meet them."""
    meta = {name: value for name, value in resource.get("meta", {}).items() if name != "profile"}
    return resource | {"meta": meta | {"tag": [*meta.get("tag", ()), _SUBSETTED]}}


def token_search_filter(wanted: str, *paths: str) -> Filter:
    """Return a filter for tokens: ``code``, ``system|code``, ``|code`` or ``system|``, separated by commas."""
    alternatives = [_token(each) for each in COMMA.split(wanted) if each]

    def is_wanted(resource: Resource) -> bool:
        tokens = [each for path in paths for value in values_at(resource, path) for each in _said(value)]
        return any(
            # A wanted system of None accepts any, and so does an empty code.
            (system is None or found_system in (None, system)) and code in ("", found_code)
            for system, code in alternatives
            for found_system, found_code in tokens
        )

    return is_wanted


def _token(text: str) -> tuple[str | None, str]:
    *system, code = map(unescape_search_value, _BAR.split(text, maxsplit=1))
    return next(iter(system), None), code


def unescape_search_value(text: str) -> str:
    """Return the value of a search without the backslashes that FHIR puts before some characters."""
    return _ESCAPED.sub(r"\1", text)


def _said(value: Any) -> list[tuple[str | None, str]]:
    """Return a value's systems and codes. The system is None if R4 defines it for the element, such as a status."""
    if not isinstance(value, dict):
        return [(None, str(value))]
    codings = objects_at(value, "coding") or [value]
    return [(str(each.get("system", "")), str(each.get("code", each.get("value", "")))) for each in codings]


def string_search_filter(wanted: str, path: str) -> Filter:
    """Return a filter for texts that begin with a wanted value, in any letter case."""
    beginnings = tuple(each.casefold() for each in wanted.split(","))
    return lambda resource: any(str(value).casefold().startswith(beginnings) for value in values_at(resource, path))


def all_of_filters(filters: Iterable[Filter]) -> Filter:
    """Return a filter that requires all of these filters."""
    kept = tuple(filters)
    return lambda resource: all(each(resource) for each in kept)


# --- The request ------------------------------------------------------------------------------------------------------

Json = dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class FhirRequest:
    """A supported request with a valid token.

    ``base`` is the server's address as the caller uses it. The names of ``headers`` are in lower case.
    ``version`` is the one in the path, counted from 1. If ``is_head``, the caller gets no body.
    ``listed_kinds`` has the ``kind`` of each record that a listing has told so far. A summary's searches share it.
    """

    node: TokenSocketClient
    configuration: Configuration
    base: str
    token: str
    caller: Who
    kind: str
    id: str
    search: FhirSearch
    headers: Mapping[str, str]
    now_ms: int
    body: bytes = b""
    version: int | None = None
    interaction: str = ""
    spool: LargeRecordSpool = field(default_factory=LargeRecordSpool)
    joint: JointSearch = field(default_factory=JointSearch)
    listed_kinds: dict[str, str] = field(default_factory=dict)
    is_head: bool = False

    def derive_uuid(self, name: str) -> str:
        """Return a UUID for something that exists only in this response."""
        text = sha256(
            write_json([self.base, self.caller.token_id, self.now_ms, self.id, self.search.parameters, name])
        ).hexdigest()
        # The digits 8 and a are the version and the variant of a custom UUID (RFC 9562).
        return f"{text[:8]}-{text[8:12]}-8{text[13:16]}-a{text[17:20]}-{text[20:32]}"

    async def get[T](self, path: str, form: type[T], **query: object) -> T:
        """Send a GET request to the node with the caller's token.

        Raises:
            ProblemError: the node refuses, or does not answer.
        """
        return await self.node.request_json(self.token, "GET", path, form, query)

    async def post[T](self, path: str, form: type[T], body: Any = None, **query: object) -> T:
        """Send a POST request to the node with the caller's token.

        Raises:
            ProblemError: the node refuses, or does not answer.
        """
        return await self.node.request_json(self.token, "POST", path, form, query, body)

    async def fetch(self, path: str, sink: Sink | None = None, **query: object) -> NodeResponse:
        """Fetch bytes from the node with the caller's token. If there is a ``sink``, it gets them.

        Raises:
            ProblemError: the node refuses, or does not answer.
        """
        response = await self.node.send(self.token, "GET", path, query, sink=sink)
        if response.status >= 300:
            raise response_to_problem(response)
        return response


INLINE_BYTES_MAX = 64 * 1024
"""Up to this size, data is decrypted or parsed faster than a thread starts."""


async def in_thread_if_large[*Arguments, T](
    data: bytes, function: Callable[[*Arguments], T], *arguments: *Arguments
) -> T:
    """Process data in a thread, or directly if it is small."""
    if len(data) <= INLINE_BYTES_MAX:
        return function(*arguments)
    return await trio.to_thread.run_sync(function, *arguments)


# --- The response to a write ------------------------------------------------------------------------------------------
# The client chooses its form with ``Prefer: return=…``.

_PREFERRED = re.compile(r"(?:^|[;,\s])return\s*=\s*\"?(minimal|OperationOutcome)\b")


def stored_resource_response(
    request: FhirRequest, resource: Resource, status: int, headers: Mapping[str, str] | None = None, message: str = ""
) -> Response:
    """Return the stored resource, only its address, or an OperationOutcome that has the message ``message``."""
    about = {"location": f"{request.base}/{resource['resourceType']}/{resource['id']}", **(headers or {})}
    preferred = _PREFERRED.search(request.headers.get("prefer", ""))
    if preferred is None:
        return fhir_response(resource, status, about)
    about["preference-applied"] = f"return={preferred[1]}"
    if preferred[1] == "minimal":
        return Response(status_code=status, headers={"cache-control": "no-store", **about})
    return fhir_response(information_outcome(message or f"{resource['resourceType']} is stored"), status, about)


def information_outcome(message: str) -> Resource:
    """Return an OperationOutcome that reports no error."""
    issue = {"severity": "information", "code": "informational", "diagnostics": message}
    return {"resourceType": "OperationOutcome", "issue": [issue]}
