"""The FHIR R4 client for the EHR: authenticates, follows pagination, and honours ``Retry-After``.

Every method blocks. The node calls them in threads, and the command line directly. Messages never quote a query,
because it names a patient. The login is that of SMART Backend Services: a signed assertion gets an access token.

Callers must know whether one request has failed, or the whole EHR:

* ``EhrDownError`` is an *outage*: no request will work now.
* ``EhrRefusedError``: this request will fail again. ``EhrTransientError``: it may work later.
* After a request without a response, or with a server error, the client sends a *probe*. That is a search for an MRN
  that nobody has, or ``metadata`` before the first search by MRN. Only a failed probe makes it an outage, so one broken
  search does not stop all charts.
* After a 401 the client logs in again. A second 401 is an outage, unless the token still works for a patient search.
* The EHR and each host of ``source.file_origins`` is an ``OutsideService``. While one hangs, its requests fail at once.

An incomplete result must not look complete. So a search has a ``warning`` if a later page is missing, if the EHR counts
more results than it sends, or if it reports that some may be missing. It also has one if a page repeats an earlier
result, and no total shows that all have arrived: the order has changed between the pages, so another may be on none.

A 404 that is a web page does not mean "deleted", because a proxy may have sent it. A link to a next page on another
host is refused: it would get the token.

Example: page 3 of ``Condition?patient=17`` answers 500, and the probe works. The result has the resources of two pages,
a warning, and ``has_failed``. If the probe fails too, the search raises ``EhrDownError``.
"""

import re
from collections.abc import Callable, Container, Iterator, Mapping
from contextlib import contextmanager, suppress
from email.utils import parsedate_to_datetime
from functools import cached_property, partial
from threading import Event, Lock
from typing import IO, Any, NamedTuple
from urllib.parse import quote, urlencode, urljoin, urlsplit

import msgspec

from caretrace.keys.certificates import CertificateError, read_certificates
from caretrace.operations.source import RESOURCE_NAME
from caretrace.text import EncodingError, decode_text
from node import http_client
from node.formats.analysis.identity_keys import references_and_urls_in, to_relative_reference
from node.formats.fhir.elements import objects_at, values_at
from node.formats.fhir.file_formats import RESOURCE_BYTES_MAX
from node.formats.fhir.mrn import Mrn
from node.formats.fhir.patient_matching import sanitise_text
from node.hospital.ehr.fhir.outcomes import (
    format_error_suffix,
    issue_message,
    issues_of,
    may_have_missing_results,
    reports_missing_results,
    reports_restricted_patient,
)
from node.hospital.ehr.fhir.presets import EhrSearchPlan
from node.hospital.ehr.fhir.scopes import describe_missing_scope
from node.outside_service import OutsideService
from node.settings.config import EhrSettings, is_https_or_loopback, without_default_port
from node.settings.home import Home
lazy from node.hospital.ehr.fhir.smart import build_token_request, load_keys

FHIR_JSON = "application/fhir+json"
TIMEOUT_S = 30.0
ANSWER_S_MAX = 300.0
CHECK_S = 15.0
"""An EHR that has answered within this time needs no probe."""
SEARCH_BYTES_MAX = 256 << 20
PAGES_MAX = 10_000
ATTEMPTS_MAX = 6
GATEWAY_PAUSES_S = (0.1, 0.4)
"""The pauses before a request is repeated after a 502 or 503. After a 504, it has taken too long already."""
PAUSE_S_MAX = 60.0
"""After a longer ``Retry-After``, requests fail at once until that time."""
RETRY_AFTER_S_MAX = 3600.0
TOKEN_S = 300.0
NAME = re.compile(RESOURCE_NAME)
"""The type and the id of a resource. Some EHRs have longer ids than FHIR allows."""
GONE = (404, 410)
DOUBTS_MAX = 6
PROBE_MRN = "caretrace-check"
"""Nobody has this MRN. A search for it shows whether the EHR works."""
_RESTRICTED = {"system": "http://terminology.hl7.org/CodeSystem/v3-Confidentiality", "code": "R"}
_TRANSIENT = {"transient", "lock-error", "no-store", "timeout", "throttled"}
_OVERLAP = "the EHR's pages repeat a result, so another may be missing; add _sort=_id to this type in source.searches"
_INCOMPLETE = "the EHR says that its answer is incomplete: "


class EhrError(Exception):
    """The EHR gave no usable response to one request. Others may work."""

    code = "source.failed"


class EhrDownError(EhrError):
    """The EHR cannot be reached, is overloaded, or refuses the login."""

    code = "source.unreachable"


class EhrTransientError(EhrError):
    """One request got no response, or the EHR says that it may work later."""


class EhrRefusedError(EhrError):
    """The EHR refuses a request, and will refuse it again."""

    code = "source.refused"

    def __init__(self, detail: str, status: int = 0, issues: frozenset[str] = frozenset()) -> None:
        """Give the reason, and the HTTP status and the codes of the EHR's issues if there are any."""
        super().__init__(detail)
        self.status = status
        self.issues = issues

    def shows_absence(self, gone: tuple[int, ...] = GONE) -> bool:
        """Tell whether the status is one of ``gone``. A proxy before an EHR that restarts sends 404 too, as a page."""
        return self.status in gone and (self.status == 410 or not isinstance(self, _ForeignRefusalError))


class EhrResponse(NamedTuple):
    """An HTTP response from the EHR. The body is empty if it was written to a file."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def media_type(self) -> str:
        """The ``Content-Type`` without its parameters."""
        return self.headers.get("Content-Type", "").partition(";")[0].strip().lower() or "text/plain"

    @property
    def charset(self) -> str:
        """The encoding that the ``Content-Type`` names; empty if none."""
        found = re.search(r'(?i)charset="?([\w.:-]+)', self.headers.get("Content-Type", ""))
        return found[1] if found else ""


class EhrSearchResult(NamedTuple):
    """The resources of a search by type and id, as the EHR wrote them. ``warning`` says why some may be missing.

    Attributes:
        has_failed: one of its requests has failed, so the search should be repeated.
        is_restricted: the EHR says that it protects the patient.
    """

    resources: dict[str, bytes]
    warning: str
    has_failed: bool = False
    is_restricted: bool = False


class _Head(msgspec.Struct, rename="camel"):
    resource_type: str
    id: str | int = ""


class _Search(msgspec.Struct):
    mode: str | None = None


class _Entry(msgspec.Struct):
    resource: msgspec.Raw = msgspec.Raw(b"null")
    search: _Search | None = None


class _Link(msgspec.Struct):
    relation: str = ""
    url: str = ""


class _Page(msgspec.Struct, rename="camel"):
    resource_type: str
    total: int | None = None
    link: list[_Link] | None = None
    entry: list[_Entry] | None = None
    meta: dict[str, Any] | None = None


class _MatchCount:
    """Tells whether the pages of a search have had all its matches. Included resources and outcomes are no matches."""

    def __init__(self) -> None:
        self._names = set[str]()
        self._total = 0
        self._largest_page = 0
        self._has_overlap = False

    def add_page(self, matches: set[str], total: int | None) -> None:
        self._has_overlap |= not self._names.isdisjoint(matches)
        self._names |= matches
        self._total = max(self._total, total or 0)
        self._largest_page = max(self._largest_page, len(matches))

    def warnings(self) -> Iterator[str]:
        if self._total > len(self._names):
            yield f"the EHR counts {self._total} results, but has sent {len(self._names)}"
        # The total of some EHRs is that of the page, which proves nothing.
        elif self._has_overlap and not self._largest_page < self._total == len(self._names):
            yield _OVERLAP


class _Token(msgspec.Struct):
    access_token: str
    expires_in: float = TOKEN_S
    scope: str | list[str] | None = None


class _Discovery(msgspec.Struct):
    token_endpoint: str
    token_endpoint_auth_signing_alg_values_supported: list[str] | None = None


def relative_reference_of(content: bytes) -> str:
    """Return ``Type/id`` of a resource, only its type if it has no id, and nothing if it is no resource."""
    try:
        head = msgspec.json.decode(content, type=_Head)
    except ValueError, RecursionError:
        return ""
    return f"{head.resource_type}/{head.id}".removesuffix("/")


def resource_type_of(reference: str) -> str:
    """Return the type in ``Type/id``."""
    return reference.partition("/")[0]


def referenced_resource_ids(base: str, content: bytes, kinds: Container[str]) -> Iterator[str]:
    """Yield the resources of some types that a resource refers to. Those of other servers are left out."""
    for address in references_and_urls_in(content):
        name = (address.removeprefix(base) if base else to_relative_reference(address)).removeprefix("/")
        if NAME.fullmatch(name) and resource_type_of(name) in kinds:
            yield name


def origin_of(url: str) -> str:
    """Return the scheme, host and port of an address, in one spelling. Raises ``ValueError``."""
    parts = urlsplit(url.lower())
    return without_default_port(f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}")


def escape_search_value(value: str) -> str:
    """Escape text for use as the value of a FHIR search parameter."""
    return quote(re.sub(r"([\\,$|])", r"\\\1", value), safe="")


def identifier_query(kind: str, identifier: str) -> str:
    """Return the search for a ``system|value``."""
    system, value = Mrn.parse(identifier)
    return f"{kind}?identifier={escape_search_value(system)}%7C{escape_search_value(value)}"


def decode_ehr_response[T](body: bytes, response_type: type[T], what: str) -> T:
    """Decode a JSON response as ``response_type``.

    Raises:
        EhrError: it is something else.
    """
    try:
        return msgspec.json.decode(decode_text(body), type=response_type, strict=False)
    except (ValueError, RecursionError) as error:
        raise EhrError(f"the EHR's response is not {what} in JSON: {sanitise_text(str(error))}") from None


class EhrClient:
    """A thread-safe FHIR client for one EHR.

    Attributes:
        plan: the searches and scopes to use.
        file_origins: the hosts from which linked files may be fetched.
        answered_ms: when it last answered a request.
        service: the EHR's own hosts.
        file_hosts: the other hosts of ``file_origins``, by origin.
    """

    def __init__(
        self,
        home: Home,
        settings: EhrSettings,
        wall_ms: Callable[[], int],
        sleep: Callable[[float], object],
        *,
        reads_names: bool = False,
    ) -> None:
        """Connect to nothing yet. ``sleep`` waits for a number of seconds."""
        self.base = without_default_port(settings.fhir).rstrip("/")
        self.plan = EhrSearchPlan(settings, reads_names=reads_names)
        self.file_origins = {origin_of(each) for each in (self.base, *settings.file_origins) if each}
        self.answered_ms = 0
        self.finds_undated = True
        self.service = OutsideService("the EHR", TIMEOUT_S, EhrDownError)
        self.file_hosts = {
            origin: OutsideService(origin, TIMEOUT_S, EhrTransientError)
            for origin in sorted(self.file_origins - {origin_of(self.base)})
        }
        self._home = home
        self._settings = settings
        self.wall_ms = wall_ms
        self._sleep = sleep
        self._logging_in = Lock()
        self._token = ""
        self._token_until_s = 0.0
        self._granted = ""
        self._last_login = ("", "")
        self._paused_until_s = 0.0
        self._finds_bare_ids = False
        self._offered = dict[str, set[str]]()
        self._working_search = ""
        self._unauthorised = set[str]()
        self._probe_url = f"{self.base}/metadata"

    @property
    def outage(self) -> str:
        """Why the EHR cannot be used at all; empty if it can. One failed request is no outage while a probe works."""
        return self.service.problem

    def probe(self, system: str) -> None:
        """Search for an MRN that nobody has, unless the EHR has just answered. Raises ``EhrError``."""
        if self.outage or abs(self.wall_ms() - self.answered_ms) >= CHECK_S * 1000:
            self.search(identifier_query("Patient", f"{system}|{PROBE_MRN}"))

    def probe_file_host(self, origin: str) -> None:
        """Raise ``EhrError`` unless a host of files answers. Any status will do: it may permit only signed links."""
        self._send_without_login(f"{origin}/", {}, "HEAD")

    def search(self, query: str) -> EhrSearchResult:
        """Return all results of a search, such as ``Condition?patient=17``. A missing later page sets ``warning``.

        Raises:
            EhrError: the first page is missing, or the EHR is down.
        """
        length = self.plan.page_length
        try:
            return self._search(query, length)
        except EhrRefusedError as error:
            if not (length and "_count" in str(error)):
                raise
        # The error may only have quoted the query. If this works, the EHR chooses the length from now on.
        found = self._search(query, 0)
        self.plan.page_length = 0
        return found

    def _search(self, query: str, page_length: int) -> EhrSearchResult:
        kind = query.partition("?")[0]
        found = dict[str, bytes]()
        warnings = list[str]()
        url = f"{self.base}/{self.plan.complete(query, page_length)}"
        issues = list[dict[str, Any]]()
        count = _MatchCount()
        errors = list[EhrError]()
        is_by_mrn = query.startswith("Patient?identifier=")
        if is_by_mrn:
            probe = f"{query.partition('%7C')[0]}%7C{PROBE_MRN}"
            self._probe_url = f"{self.base}/{self.plan.complete(probe, page_length)}"
        for page in self._pages(url, errors):
            matches = set[str]()
            for entry in page.entry or ():
                name = relative_reference_of(content := bytes(entry.resource))
                if NAME.fullmatch(name) and name.startswith(f"{kind}/"):
                    found[name] = content
                    if not (entry.search and entry.search.mode == "include"):
                        matches.add(name)
                elif name.partition("/")[0] == "OperationOutcome":
                    issues += issues_of(_as_json(content))
                elif name.partition("/")[0] in (kind, ""):
                    warnings.append("the EHR has sent an entry without a resource, or without a valid id")
            if "REDACTED" in values_at(page.meta or {}, "security.code"):
                warnings.append("the EHR marks its response as redacted")
            count.add_page(matches, page.total)
        warnings += (*map(str, errors), *count.warnings())
        # An unknown warning must not block the sync of a patient whom the EHR has found.
        is_warning = reports_missing_results if kind == "Patient" and found else may_have_missing_results
        if said := [*dict.fromkeys(issue_message(each) for each in issues if is_warning(each))]:
            warnings.insert(0, _INCOMPLETE + "; ".join(said[:DOUBTS_MAX]))
        if is_by_mrn:
            self._working_search = url
        is_restricted = any(map(reports_restricted_patient, issues))
        if is_restricted and kind == "Patient" and "?_id=" not in query:
            found |= self._label_restricted(found)
        has_failed = not all(isinstance(each, EhrRefusedError) for each in errors)
        return EhrSearchResult(found, "; ".join(dict.fromkeys(warnings)), has_failed, is_restricted)

    def _label_restricted(self, patients: Mapping[str, bytes]) -> dict[str, bytes]:
        """Give the label ``R`` to the restricted ones of a search's patients. Its issue does not say who is meant."""
        names = [*patients]
        with suppress(EhrRefusedError):  # In doubt, all are protected.
            if len(names) > 1:
                names = [each for each in names if self.search(each.replace("/", "?_id=")).is_restricted] or names
        return {name: _with_restricted_label(patients[name]) for name in names}

    def search_patient(self, kind: str, patient: str, condition: str) -> EhrSearchResult:
        """Return the resources of a type and a patient's id that meet a condition, such as ``category=laboratory``.

        FHIR allows ``17`` and ``Patient/17``. Some servers refuse the second form, and others silently find nothing by
        the first. So an empty result is checked by the second form, until the first one has found something.

        Raises:
            EhrError: the first page is missing, or the EHR is down.
        """
        rest = f"{escape_search_value(patient)}&{condition}".rstrip("&")
        found = self.search(f"{kind}?patient={rest}")
        self._finds_bare_ids |= bool(found.resources)
        if not self._finds_bare_ids and not found.warning:
            with suppress(EhrRefusedError):
                found = self.search(f"{kind}?patient=Patient/{rest}")
        warnings = (describe_missing_scope(self._granted, kind, condition), found.warning)
        return found._replace(warning="; ".join(filter(None, warnings)))

    def lacks_scope(self, kind: str) -> bool:
        """Tell whether the access token does not cover a search for all of a type."""
        return bool(describe_missing_scope(self._granted, kind, ""))

    def supported_types(self) -> frozenset[str] | None:
        """Return the types in the EHR's CapabilityStatement; None if it gives none that lists patients.

        Raises:
            EhrError: it does not answer.
        """
        return frozenset(self.search_parameters()) or None

    def search_parameters(self) -> Mapping[str, set[str]]:
        """Return the search parameters of each type in the EHR's CapabilityStatement. Raises ``EhrError``."""
        with self._detecting_outage():
            self._read_capabilities()
        return self._offered

    def _read_capabilities(self) -> None:
        if self._offered:
            return
        statement = _as_json(self._send_with_retries(f"{self.base}/metadata", {"Accept": FHIR_JSON}).body)
        of_all_types = {*map(str, values_at(statement, "rest.searchParam.name"))}
        offered = {
            str(each.get("type")): of_all_types.union(map(str, values_at(each, "searchParam.name")))
            for each in objects_at(statement, "rest.resource")
        }
        self._offered = offered if "Patient" in offered else {}

    def read(self, name: str, gone: tuple[int, ...] = GONE) -> bytes | None:
        """Return a resource by its type and id; None if the EHR answers with a status of ``gone``.

        Raises:
            EhrError: the request has failed in another way.
        """
        assert NAME.fullmatch(name), "the caller has checked what goes into the address"
        try:
            reply = self.request(f"{self.base}/{name}")
        except EhrRefusedError as error:
            if error.shows_absence(gone):
                return None
            raise
        if relative_reference_of(content := self.json_in_utf8(reply)) != name:
            raise EhrRefusedError("the EHR did not return the requested resource in JSON")
        return content

    def read_file(self, url: str, headers: Mapping[str, str], *, with_token: bool) -> EhrResponse:
        """Return any response below status 400. A host of files that is down or busy is no outage of the EHR.

        Raises:
            EhrError: the request has failed.
        """
        reply = self._exchange(url, headers) if with_token else self._send_without_login(url, headers, "GET")
        if reply.status in (429, 502, 503, 504):
            raise EhrTransientError(_describe_status(reply))
        return reply if reply.status < 400 else _require_success(reply)

    def request(
        self, url: str, headers: Mapping[str, str] | None = None, method: str = "GET", into: IO[bytes] | None = None
    ) -> EhrResponse:
        """Send a request with the access token. ``into`` takes a body of any length; it may also be a redirect.

        Raises:
            EhrError: the request has failed.
        """
        reply = self._exchange(url, headers, method, into)
        return reply if into and 300 <= reply.status < 400 else _require_success(reply)

    def _exchange(
        self, url: str, headers: Mapping[str, str] | None, method: str = "GET", into: IO[bytes] | None = None
    ) -> EhrResponse:
        # By default, HAPI answers a repeated search from its cache for a minute.
        usual = {"Accept": FHIR_JSON, "Prefer": "handling=strict", "Cache-Control": "no-cache"}
        request_headers = {**usual, **(headers or {})}
        with self._detecting_outage():
            reply = self._with_token(url, request_headers, method, into)
            if reply.status >= 500:
                self._require_probe(_describe_status(reply))
        self.service.failure, self.answered_ms = "", self.wall_ms()
        return reply

    def download(self, url: str, into: IO[bytes], *, with_token: bool) -> None:
        """Write a file of an export. It may lie at another host, which gets the token only if the EHR says so.

        Raises:
            EhrError: it did not arrive completely.
        """
        accept = {"Accept": "application/fhir+ndjson"}
        reply = self.request(url, accept, into=into) if with_token else self._send_with_retries(url, accept, into=into)
        if 300 <= reply.status < 400:
            reply = self._send_with_retries(urljoin(url, reply.headers.get("Location", "")), accept, into=into)
        _require_success(reply)

    def retry_after_s(self, reply: EhrResponse) -> float | None:
        """Return a response's ``Retry-After`` in seconds; None if it has no valid one."""
        text = reply.headers.get("Retry-After", "").strip()
        try:
            pause_s = int(text) if text.isdecimal() else parsedate_to_datetime(text).timestamp() - self._now_s()
        except ValueError, OverflowError:
            return None
        return min(max(pause_s, 1), RETRY_AFTER_S_MAX)

    @contextmanager
    def _detecting_outage(self) -> Iterator[None]:
        """Record an outage. A request without a response is one only if the probe fails too."""
        try:
            try:
                yield
            except _NoResponseError as error:
                self._require_probe(str(error))
                raise EhrTransientError(str(error)) from None
        except EhrDownError as error:
            self.service.failure = str(error)
            raise

    def _require_probe(self, failure: str) -> None:
        with suppress(_NoResponseError):
            if self._with_token(self._probe_url, {"Accept": FHIR_JSON}, "GET", None).status < 500:
                self.service.failure = ""
                return
        raise EhrDownError(failure)

    def _pages(self, url: str, errors: list[EhrError]) -> Iterator[_Page]:
        """Yield the pages of a search. If a later one is missing, add the reason to ``errors``."""
        seen = set[str]()
        size_bytes = 0
        try:
            while url:
                if url in seen or len(seen) == PAGES_MAX or size_bytes > SEARCH_BYTES_MAX:
                    raise EhrRefusedError(f"the search's pages form a loop, or exceed {SEARCH_BYTES_MAX} bytes")
                body = self.json_in_utf8(self.request(url))
                page = decode_ehr_response(body, _Page, "a Bundle")
                size_bytes = size_bytes + len(body)
                if page.resource_type != "Bundle":
                    raise EhrError(
                        f"the EHR answers a search with a {sanitise_text(page.resource_type)}{_reason_in(body)}"
                    )
                seen.add(url)
                yield page
                url = self._next_page(url, page)
        except EhrError as error:
            if not seen or isinstance(error, EhrDownError):
                raise
            errors.append(type(error)(f"the pages after page {len(seen)} are missing: {error}"))

    def json_in_utf8(self, reply: EhrResponse) -> bytes:
        """FHIR requires UTF-8, and web servers label that wrongly. So a stated encoding counts only for other bytes."""
        with suppress(EncodingError):
            return decode_text(reply.body).encode()
        try:
            return decode_text(reply.body, self._settings.fhir_encoding or reply.charset).encode()
        except EncodingError as error:
            raise EhrError(f"the EHR's response cannot be read: {error}; set source.fhir_encoding") from None

    def _next_page(self, url: str, page: _Page) -> str:
        link = next((each.url for each in page.link or () if each.relation == "next" and each.url), "")
        if not link:
            return ""
        # Attack: a link takes the access token to another host.
        with suppress(ValueError):
            following = without_default_port(urljoin(url, quote(link, safe="%/:=&?~#+!$,;'@()*[]")))
            if urlsplit(following.lower())[:2] == urlsplit(self.base.lower())[:2]:
                return following
        raise EhrRefusedError("the EHR links its next page to another address than source.fhir; set its public address")

    def _with_token(self, url: str, headers: dict[str, str], method: str, into: IO[bytes] | None) -> EhrResponse:
        """Renew a token that the EHR refuses. If the token still finds patients, the 401 concerns only this request."""
        kind = re.split("[/?]", url.removeprefix(f"{self.base}/"))[0]
        token = self._current_token("")
        reply = self._send_with_retries(url, headers | _auth_header(token), method, into=into)
        if reply.status != 401 or (kind in self._unauthorised and self._accepts(token)):
            return reply
        if token:
            token = self._current_token(token)
            reply = self._send_with_retries(url, headers | _auth_header(token), method, into=into)
        if reply.status == 401:
            if not self._accepts(token):
                what = "refuses a new access token" if token else "requires a login: set source.client_id"
                raise EhrDownError(f"the EHR {what}{_reason_in(reply.body)}")
            self._unauthorised.add(kind)
        return reply

    def _accepts(self, token: str) -> bool:
        url = self._working_search
        return bool(url) and self._send_with_retries(url, {"Accept": FHIR_JSON, **_auth_header(token)}).status == 200

    def _current_token(self, refused: str) -> str:
        # Through the service, so that nobody waits in turn for a login that hangs.
        return self.service.call(self._renew_token, refused) if self._needs_login(refused) else self._token

    def _needs_login(self, refused: str) -> bool:
        return bool(self._settings.client_id) and (self._token == refused or self._now_s() >= self._token_until_s)

    def _renew_token(self, refused: str) -> str:
        with self._logging_in:
            if self._needs_login(refused):
                began_s = self._now_s()
                token = self._log_in()
                # A response without scopes grants those that were asked for (RFC 6749, 5.1).
                granted = token.scope or self._last_login[1]
                self._granted = granted if isinstance(granted, str) else " ".join(granted)
                self._token = token.access_token
                self._token_until_s = began_s + token.expires_in * 0.9
            return self._token

    def _log_in(self) -> _Token:
        """Try each key, and other scopes while the EHR refuses those. What has worked last goes first."""
        client = self._settings.client_id
        path = self._home.ehr_key_file
        try:
            keys = load_keys(path)
        except (OSError, ValueError) as error:
            why = "create it with: caretrace source key" if isinstance(error, FileNotFoundError) else error
            raise EhrDownError(f"the key {path} cannot be used: {why}") from None
        server = _Discovery(self._settings.token_url) if self._settings.token_url else self._discover()
        url = server.token_endpoint
        supported = server.token_endpoint_auth_signing_alg_values_supported
        algorithms = [each for each in keys if each in (supported or keys)] or [*keys]
        headers = {"Accept": "application/json", "Content-Type": "application/x-www-form-urlencoded"}

        def form(algorithm: str, scope: str) -> bytes:
            return urlencode(build_token_request(keys[algorithm], client, url, scope, int(self._now_s()))).encode()

        with suppress(EhrError):  # The scopes are then found by trial.
            self._read_capabilities()
        refusals = list[EhrResponse]()
        for algorithm in sorted(algorithms, key=lambda each: each != self._last_login[0]):
            for scope in sorted(self.plan.scopes(self._offered), key=lambda each: each != self._last_login[1]):
                reply = self._send_with_retries(url, headers, "POST", partial(form, algorithm, scope))
                if reply.status not in (400, 401):
                    self._last_login = algorithm, scope
                    return _token_in(reply, client)
                refusals.append(reply)
                if _as_json(reply.body).get("error") not in ("invalid_scope", "access_denied"):
                    break
        detail = _describe_status(refusals[0])
        if "ES384" in (supported or ()) and not keys.keys() & {*(supported or ())}:
            detail += "; it requires ES384, so run caretrace source key, and register the keys again"
        raise EhrDownError(f"the login as {client} failed: {detail}")

    def _discover(self) -> _Discovery:
        reply = self._send_with_retries(f"{self.base}/.well-known/smart-configuration", {"Accept": "application/json"})
        try:
            return decode_ehr_response(_require_success(reply).body, _Discovery, "a SMART configuration")
        except EhrError as error:
            raise EhrDownError(f"the EHR does not publish its token endpoint; set source.token_url. {error}") from None

    def _send_with_retries(
        self,
        url: str,
        headers: Mapping[str, str],
        method: str = "GET",
        form: Callable[[], bytes] | None = None,
        into: IO[bytes] | None = None,
    ) -> EhrResponse:
        """Repeat a request if a gateway fails, and while the EHR says that it is busy. All threads keep that pause."""
        attempt = 0
        pauses_s = [] if self.outage else [*GATEWAY_PAUSES_S]
        while True:
            if (pause_s := self._paused_until_s - self._now_s()) > PAUSE_S_MAX:
                raise EhrDownError(f"the EHR is busy, and asks the node to wait {pause_s:.0f} s")
            if pause_s > 0:
                self._sleep(pause_s)
            reply = self._send(url, headers, method, form() if form else None, into)
            retry_after_s = self.retry_after_s(reply)
            if reply.status != 429 and not (reply.status == 503 and retry_after_s):
                if reply.status not in (502, 503, 504):
                    return reply
                if reply.status == 504 or not pauses_s:
                    raise _NoResponseError(_describe_status(reply))
                self._sleep(pauses_s.pop(0))
                continue
            self._paused_until_s = self._now_s() + (retry_after_s or 2**attempt)
            if (attempt := attempt + 1) == ATTEMPTS_MAX:
                raise EhrDownError(_describe_status(reply))

    def _send(
        self, url: str, headers: Mapping[str, str], method: str, body: bytes | None, into: IO[bytes] | None
    ) -> EhrResponse:
        return self.service.call(self._send_now, url, headers, method, body, into)

    def _send_without_login(self, url: str, headers: Mapping[str, str], method: str) -> EhrResponse:
        try:
            service = self.file_hosts.get(origin_of(url), self.service)
            return service.call(self._send_now, url, headers, method, None, None)
        except _NoResponseError as error:
            raise EhrTransientError(str(error)) from None

    def _send_now(
        self, url: str, headers: Mapping[str, str], method: str, body: bytes | None, into: IO[bytes] | None
    ) -> EhrResponse:
        if not is_https_or_loopback(url) or (self.base.startswith("https:") and not url.startswith("https:")):
            raise EhrDownError("the EHR returned a URL without https://")
        is_own = origin_of(url) == origin_of(self.base)
        tls = http_client.tls_context(self._ca, with_system=not is_own) if url.startswith("https:") else None
        with (
            _connection_errors(urlsplit(url).netloc),
            http_client.send(method, url, headers, body, tls, TIMEOUT_S) as response,
        ):
            if into and response.status < 300:
                for piece in http_client.iter_body(response):
                    _write(into, piece)
            return EhrResponse(
                response.status, response.headers, http_client.read_body(response, RESOURCE_BYTES_MAX, ANSWER_S_MAX)
            )

    @cached_property
    def _ca(self) -> str:
        """The only authorities for the EHR's own host. For other hosts, the system's count too."""
        try:
            return read_certificates(self._home.resolve(self._settings.ca)) if self._settings.ca else ""
        except CertificateError as error:
            raise EhrDownError(f"source.ca: {error}") from None

    def _now_s(self) -> float:
        return self.wall_ms() / 1000


def sleep_blocking(seconds: float) -> None:
    """Block this thread for a time."""
    Event().wait(seconds)


class _NoResponseError(EhrDownError):
    """A connection or a gateway has failed. That may concern one request, or all."""


class _ForeignRefusalError(EhrRefusedError):
    """The refusal is a web page, so it may not be the EHR's."""


def _write(file: IO[bytes], piece: bytes) -> None:
    try:
        file.write(piece)
    except OSError as error:
        raise EhrError(f"a file of the export cannot be written: {error.strerror}") from None


@contextmanager
def _connection_errors(host: str) -> Iterator[None]:
    try:
        yield
    except http_client.ResponseTooLargeError as error:
        raise EhrRefusedError(f"the EHR's response has {error}") from None
    except OSError as error:
        raise _NoResponseError(f"{host} does not answer: {error}") from None
    except ValueError as error:
        # Its text may quote the address.
        raise _NoResponseError(f"the exchange with {host} is not valid HTTP: {type(error).__name__}") from None


def _auth_header(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"} if token else {}


def _token_in(reply: EhrResponse, client: str) -> _Token:
    try:
        token = decode_ehr_response(_require_success(reply).body, _Token, "an access token")
    except EhrError as error:
        raise EhrDownError(f"the login as {client} failed: {error}") from None
    if not re.fullmatch(r"[!-~]+", token.access_token):
        raise EhrDownError("the EHR's access token cannot be sent in a header")
    return token


def _require_success(reply: EhrResponse) -> EhrResponse:
    if reply.status < 300:
        return reply
    detail = _describe_status(reply)
    issues = frozenset(str(each.get("code")) for each in issues_of(_as_json(reply.body)))
    if reply.status >= 500 or reply.status == 408:
        raise (EhrTransientError if issues & _TRANSIENT else EhrError)(detail)
    if reply.status < 400:
        detail += "; redirects are not followed, so set source.fhir to the final address"
    is_foreign = reply.media_type.startswith("text/") and bool(reply.body)
    raise (_ForeignRefusalError if is_foreign else EhrRefusedError)(detail, reply.status, issues)


def _describe_status(reply: EhrResponse) -> str:
    return f"the EHR answers with status {reply.status}{_reason_in(reply.body)}"


def _with_restricted_label(content: bytes) -> bytes:
    patient = decode_ehr_response(content, dict[str, Any], "a Patient")
    meta = patient["meta"] if isinstance(patient.get("meta"), dict) else {}
    return msgspec.json.encode(patient | {"meta": meta | {"security": [*values_at(meta, "security"), _RESTRICTED]}})


def _as_json(body: bytes) -> dict[str, Any]:
    """Return an object in JSON; an empty one for anything else."""
    with suppress(EhrError):
        return decode_ehr_response(body, dict[str, Any], "")
    return {}


def _reason_in(body: bytes) -> str:
    return format_error_suffix(_as_json(body))
