"""The parameters of FHIR R4 searches for consents, trails and records: declares them, reads them, and compares dates.

``SEARCHED`` lists those of a node's own FHIR routes (``node.servers.api.fhir``), and ``capability_statement`` publishes
that list as the node's CapabilityStatement. The gateway has its own list and statement in
``node.servers.gateway.capabilities``, which takes the parameters for records from ``TOKENS`` and ``DATES``.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache
from typing import Any, NamedTuple

from node.formats.fhir.elements import R4_TYPES, URI_SYSTEM, FhirError, parse_span_ms, values_at
from node.formats.fhir.extensions import EXCERPT_SYSTEM
from node.summary_definition import LIST_SECTIONS, SECTION_CATEGORIES

# --- Consents and trails ----------------------------------------------------------------------------------------------


SEARCHED = {"AuditEvent": ("patient", "agent", "date", "_id"), "Consent": ("patient", "status")}
"""Which resources are searched, and by what."""
ORDERS = {"AuditEvent": ("date", "-date")}
"""By what a result can be sorted (``_sort``); with a minus the newest come first."""
PAGE = "page"
"""The server's own parameter: where the next page begins."""
_PARAMETER_TYPES = {"patient": "reference", "agent": "reference", "date": "date", "status": "token", "_id": "token"}
_BY_IDENTIFIER = ("{}:identifier", "{}.identifier")
# They change how a response looks, not what it holds.
_FORM = frozenset({"_count", "_format", "_pretty", "_sort", PAGE})


def format_search_parameter(name: str) -> str:
    """Return a search parameter's full name. References use ``:identifier``, since people have no resources here."""
    return _BY_IDENTIFIER[0].format(name) if _PARAMETER_TYPES[name] == "reference" else name


def check_filters(kind: str, names: Iterable[str]) -> None:
    """Check that every filter of a search is one that is applied, and only dates are given more than once.

    R4 lets a server ignore filters that it does not know. An auditor who asks for refusals, and gets everything
    that happened, would take it for refusals.

    Raises:
        FhirError: names the filter.
    """
    known = {
        form.format(name) for name in SEARCHED[kind] if _PARAMETER_TYPES[name] == "reference" for form in _BY_IDENTIFIER
    }
    known |= {name for name in SEARCHED[kind] if _PARAMETER_TYPES[name] != "reference"}
    seen: set[str] = set()
    for name in names:
        if name in _FORM:
            continue
        meant = name.partition(":")[0].partition(".")[0]
        if name not in known or (meant in seen and meant != "date"):
            expected = ", ".join(map(format_search_parameter, SEARCHED[kind]))
            raise FhirError("fhir.not_enforced", name, f"{kind} can be searched by {expected}, each once except date")
        seen.add(meant)


def parse_sort_order(kind: str, query: Mapping[str, str]) -> str:
    """Return a search's sort order; empty for the server's own order.

    Raises:
        FhirError: it cannot be sorted so.
    """
    order = query.get("_sort", "")
    if order and order not in ORDERS.get(kind, ()):
        expected = " or ".join(ORDERS.get(kind, ())) or "nothing"
        raise FhirError("fhir.not_enforced", "_sort", f"{kind} can be sorted by {expected}")
    return order


def parse_person_did(query: Mapping[str, str], role: str) -> str | None:
    """Return the DID by which a search names somebody as ``patient`` or ``agent``; None if it names nobody.

    By FHIR's modifier, ``patient:identifier=``, or by the chain of IHE's ITI-81, ``patient.identifier=``.
    """
    named = next((query[form.format(role)] for form in _BY_IDENTIFIER if form.format(role) in query), None)
    return None if named is None else named.removeprefix(f"{URI_SYSTEM}|")


def parse_date_filters_ms(dates: Sequence[str]) -> tuple[int, int | None]:
    """Return the first and the last millisecond since 1970 that every ``date=`` of a search allows; None is no end.

    Raises:
        FhirError: no such time, or compared otherwise than R4 compares moments.
    """
    begin = 0
    end = None
    # Many clients do not encode the + of a time zone, and it arrives as a space.
    for text in (each.replace(" ", "+") for each in dates):
        how, time = (text[:2], text[2:]) if text[:2].isalpha() else ("eq", text)
        first, last = parse_span_ms(time, "date")
        earliest = {"ge": first, "gt": last + 1, "sa": last + 1, "eq": first}.get(how)
        latest = {"le": last, "lt": first - 1, "eb": first - 1, "eq": last}.get(how)
        if earliest is None and latest is None:
            raise FhirError("fhir.not_enforced", "date", "times support only ge, gt, le, lt and eq")
        begin = max(begin, earliest or 0)
        end = latest if end is None else min(end, end if latest is None else latest)
    return begin, end


def capability_statement(network: str, version: str, time: str) -> dict[str, Any]:
    """Return the CapabilityStatement of a node of this network, as of a time (RFC 3339)."""
    by_identifier = {"documentation": "by identifier, a DID: people have no resources here"}
    resources = [
        {
            "type": kind,
            "interaction": [{"code": code} for code in (*(["read"] if kind == "Consent" else []), "search-type")],
            "searchParam": [
                {"name": name, "type": _PARAMETER_TYPES[name]}
                | (by_identifier if _PARAMETER_TYPES[name] == "reference" else {})
                for name in names
            ],
        }
        for kind, names in SEARCHED.items()
    ]
    security = "The operator uses the node's socket. Over the network, users sign each request (RFC 9421)."
    return {
        "resourceType": "CapabilityStatement",
        "status": "active",
        "date": time,
        "kind": "instance",
        "software": {"name": "CareTrace", "version": version},
        "implementation": {"description": f"A node of the network {network}"},
        "fhirVersion": "4.0.1",
        "format": ["application/fhir+json"],
        "rest": [{"mode": "server", "security": {"description": security}, "resource": resources}],
    }


# --- Records ----------------------------------------------------------------------------------------------------------
# The custodian uses this part to put a patient's records in order, and the reader's gateway to check what it has
# decrypted.


ADDED = "_lastUpdated"
"""The parameter for the time at which a version was added."""
DOCUMENT = "DocumentReference"
NEVER_MS = 1 << 50
"""Later than any date. It is the open end of a period, and the position of a record without the date to sort by."""

_OF_PATIENTS = [kind for kind, elements in R4_TYPES.items() if elements.subjects]


def _tokens(*names: str) -> dict[str, tuple[str, ...]]:
    """Return ``identifier``, and further parameters that are named like their elements."""
    return {name: (name,) for name in (*names, "identifier")}


TOKENS: dict[str, dict[str, tuple[str, ...]]] = {
    **{kind: _tokens() for kind in _OF_PATIENTS},
    "CarePlan": _tokens("category", "intent", "status"),
    "CareTeam": _tokens("category", "status"),
    "Coverage": _tokens("status", "type"),
    "Device": _tokens("status", "type"),
    "FamilyMemberHistory": _tokens("relationship", "status") | {"code": ("condition.code",)},
    "Flag": _tokens("category", "status"),
    "Goal": _tokens("category") | {"lifecycle-status": ("lifecycleStatus",)},
    "ImagingStudy": _tokens("status") | {"modality": ("modality", "series.modality")},
    "MedicationDispense": _tokens("status", "type") | {"code": ("medicationCodeableConcept", "contained.code")},
    "QuestionnaireResponse": _tokens("status"),
    "ServiceRequest": _tokens("category", "code", "intent", "status"),
    "Specimen": _tokens("status", "type"),
    "AllergyIntolerance": {
        "code": ("code", "reaction.substance"),
        "category": ("category",),
        "clinical-status": ("clinicalStatus",),
        "verification-status": ("verificationStatus",),
        "criticality": ("criticality",),
        "type": ("type",),
        "identifier": ("identifier",),
    },
    "Condition": {
        "code": ("code",),
        "category": ("category",),
        "clinical-status": ("clinicalStatus",),
        "verification-status": ("verificationStatus",),
        "identifier": ("identifier",),
    },
    DOCUMENT: {
        "status": ("status",),
        "category": ("category",),
        "type": ("type", "category"),
        "identifier": ("masterIdentifier", "identifier"),
    },
    "DiagnosticReport": {
        "code": ("code",),
        "category": ("category",),
        "status": ("status",),
        "conclusion": ("conclusionCode",),
        "identifier": ("identifier",),
    },
    "Encounter": {
        "class": ("class",),
        "type": ("type",),
        "status": ("status",),
        "reason-code": ("reasonCode",),
        "identifier": ("identifier",),
    },
    "Immunization": {
        "vaccine-code": ("vaccineCode",),
        "target-disease": ("protocolApplied.targetDisease",),
        "status": ("status",),
        "identifier": ("identifier",),
    },
    "MedicationAdministration": {
        "code": ("medicationCodeableConcept", "contained.code"),
        "status": ("status",),
        "identifier": ("identifier",),
    },
    "MedicationRequest": {
        "code": ("medicationCodeableConcept", "contained.code"),
        "category": ("category",),
        "status": ("status",),
        "intent": ("intent",),
        "identifier": ("identifier",),
    },
    "MedicationStatement": {
        "code": ("medicationCodeableConcept", "contained.code"),
        "category": ("category",),
        "status": ("status",),
        "identifier": ("identifier",),
    },
    "Observation": {
        "code": ("code",),
        "component-code": ("component.code",),
        "combo-code": ("code", "component.code"),
        "category": ("category",),
        "status": ("status",),
        "identifier": ("identifier",),
    },
    "Procedure": {
        "code": ("code",),
        "category": ("category",),
        "status": ("status",),
        "reason-code": ("reasonCode",),
        "identifier": ("identifier",),
    },
}
"""The types that can be searched, with the elements of each parameter that has codes."""
DATES: dict[str, dict[str, str]] = {
    **{kind: {} for kind in _OF_PATIENTS},
    **{kind: {"date": "period"} for kind in ("CarePlan", "CareTeam", "Flag")},
    "Goal": {"target-date": "target.dueDate"},
    "ImagingStudy": {"started": "started"},
    "MedicationDispense": {"whenhandedover": "whenHandedOver"},
    "QuestionnaireResponse": {"authored": "authored"},
    "ServiceRequest": {"authored": "authoredOn", "occurrence": "occurrence[x]"},
    "AllergyIntolerance": {"date": "recordedDate", "last-date": "lastOccurrence"},
    "Condition": {"onset-date": "onset[x]", "abatement-date": "abatement[x]", "recorded-date": "recordedDate"},
    DOCUMENT: {"date": "date"},
    "DiagnosticReport": {"date": "effective[x]", "issued": "issued"},
    "Encounter": {"date": "period"},
    "Immunization": {"date": "occurrence[x]"},
    "MedicationAdministration": {"effective-time": "effective[x]"},
    "MedicationRequest": {"authoredon": "authoredOn", "date": "dosageInstruction.timing.event"},
    "MedicationStatement": {"effective": "effective[x]"},
    "Observation": {"date": "effective[x]"},
    "Procedure": {"date": "performed[x]"},
}
"""The element of each parameter that has dates."""
FILED_BY = {"MedicationRequest": "authoredon", "Observation": "date"}
"""The parameters whose dates lie within a record's date range on the ledger."""

CATEGORY_OF = {
    "AllergyIntolerance": ("allergy",),
    "Condition": ("condition",),
    "DiagnosticReport": ("laboratory", "imaging"),
    "Immunization": ("immunization",),
    "MedicationAdministration": ("medication",),
    "MedicationDispense": ("medication",),
    "MedicationRequest": ("medication",),
    "MedicationStatement": ("medication",),
    "Observation": ("laboratory", "vital-signs"),
    "Procedure": ("procedure",),
}
"""The categories that stand for a type. Results may have any other category too."""
LETTERS = frozenset({"document", "note"})
"""The categories of letters."""
JOINT_SEARCHES_MAX = 16
"""How many searches in one chart share a request, to their node or to a custodian."""
SECTION_TEXTS = "urn:caretrace:section-texts"
"""As a search's category, it asks the custodians for the excerpts of all sections but the lists."""

_ZONE = re.compile(r"(?<=\d)(?:Z|[+-]\d\d:\d\d)\Z")
_PREFIXES = ("eq", "ne", "gt", "lt", "ge", "le", "sa", "eb")
_DAY_MS = 86_400_000
_ZONES_MS = 14 * 3600 * 1000
"""No time zone is further from UTC."""

Period = tuple[str, str]
"""A start and an end as they were written. An open one is empty."""
Dates = Mapping[str, Sequence[Period]]
Span = tuple[int, int]
"""The first and the last millisecond since 1970."""


class DateComparison(NamedTuple):
    """A date of a search, such as ``ge2026-11``. Without a time zone, it means the local time of each record."""

    prefix: str
    span: Span
    is_local: bool

    def holds(self, period: Period) -> bool:
        """Tell whether a record's date matches. Both are ranges: ``eq`` must contain it, ``ge`` only overlap."""
        found = _span(period, is_local=self.is_local)
        if found is None:
            return False
        first, last = self.span
        start, end = found
        is_within = first <= start and end <= last
        return {
            "eq": is_within,
            "ne": not is_within,
            "gt": end > last,
            "lt": start < first,
            "ge": end >= first,
            "le": start <= last,
            "sa": start > last,
            "eb": end < first,
        }[self.prefix]

    def may_hold(self, within: Span) -> bool:
        """Tell whether any date in a span can match."""
        is_too_early = self.prefix in ("eq", "gt", "ge", "sa") and within[1] < self.span[0]
        is_too_late = self.prefix in ("eq", "lt", "le", "eb") and within[0] > self.span[1]
        return not is_too_early and not is_too_late


class DateFilterAndSort:
    """The part of a search that is about time: which dates are wanted, and in which order."""

    def __init__(self, kind: str, wanted: Iterable[tuple[str, str]], order: str) -> None:
        """Read pairs such as ``("date", "ge2026")``, and the value of ``_sort``.

        Raises:
            FhirError: one of them is not a date, or has a prefix that is not supported.
        """
        self._filed_by = FILED_BY.get(kind)
        self._wanted = [(name, [_comparison(each, name) for each in text.split(",")]) for name, text in wanted]
        self.sorted_by = order.removeprefix("-")
        self._is_descending = order.startswith("-")

    @property
    def uses_days(self) -> bool:
        """Whether a record's date range on the ledger helps to find it."""
        return self._filed_by in (self.sorted_by, *(name for name, _ in self._wanted))

    @property
    def is_poll(self) -> bool:
        """Whether it asks for what has changed since some time. Such a client must learn of withdrawals too."""
        return self.polled_since_ms is not None

    @cached_property
    def polled_since_ms(self) -> int | None:
        """The first moment whose changes it asks for; None if it has no such bound."""
        bounds = (
            min(each.span[0] if each.prefix == "ge" else each.span[1] + 1 for each in alternatives)
            for name, alternatives in self._wanted
            if name == ADDED and all(each.prefix in ("gt", "ge", "sa") for each in alternatives)
        )
        return max(bounds, default=None)

    def matches(self, dates: Dates) -> bool:
        """Tell whether a record's dates are wanted."""
        return all(
            any(each.holds(period) for each in alternatives for period in dates.get(name, ()))
            for name, alternatives in self._wanted
        )

    def cannot_judge(self, dates: Dates) -> bool:
        """Tell whether a date by which a record is wanted or sorted is unreadable. The result then has a gap."""
        names = (self.sorted_by, *(name for name, _ in self._wanted))
        return any(_span(period) is None for name in names for period in dates.get(name, ()))

    def position(self, dates: Dates) -> int:
        """Return a record's position in the order: the lowest comes first. Periods count by their start."""
        spans = [span for period in dates.get(self.sorted_by, ()) if (span := _span(period))]
        starts = [end if start == -NEVER_MS else start for start, end in spans]
        return min((-each if self._is_descending else each for each in starts), default=NEVER_MS)

    def earliest_position(self, added_ms: int, filed: Span) -> int | None:
        """Return the lowest position that a still encrypted record can have; None if it cannot match."""
        known = {ADDED: (added_ms, added_ms), self._filed_by: filed}
        for name, alternatives in self._wanted:
            if name in known and not any(each.may_hold(known[name]) for each in alternatives):
                return None
        first, last = known.get(self.sorted_by, (-NEVER_MS, NEVER_MS))
        return -last if self._is_descending else first


def search_dates_of(resource: dict[str, Any], kind: str, added: str) -> Dates:
    """Return the dates of a resource by the parameters of a search for ``kind``; ``added`` is when it was stored."""
    found: dict[str, Sequence[Period]] = {ADDED: ((added, added),)}
    if resource.get("resourceType") == kind:
        for name, path in DATES[kind].items():
            found[name] = tuple(period for value in values_at(resource, path) for period in _periods(value))
    if kind == DOCUMENT and not found.get("date"):
        found["date"] = found[ADDED]
    return found


def find_unreadable_dates(resource: dict[str, Any]) -> dict[str, str]:
    """Return the dates of a resource that are not written as in FHIR, such as ``05.01.2027``, by their elements."""
    kind = str(resource.get("resourceType"))
    known = R4_TYPES.get(kind)
    paths = (*known.happened, *known.written, *DATES.get(kind, {}).values()) if known else ()
    periods = ((path, each) for path in paths for value in values_at(resource, path) for each in _periods(value))
    texts = ((path, text) for path, period in periods for text in period if text)
    return {path.removesuffix("[x]"): text[:64] for path, text in texts if _span((text, text)) is None}


@lru_cache(maxsize=4096)
def span_of_days(first: int, last: int) -> Span:
    """Return all moments that lie within two days (20261103) in any time zone. The years 0 and 9999 are open ends."""
    start, end = (
        f"{day // 10_000}-{day // 100 % 100:02}-{day % 100:02}" if 0 < day // 10_000 < 9999 else ""
        for day in (first, last)
    )
    found = _span((start, end)) or (-NEVER_MS, NEVER_MS)
    return found[0] - _ZONES_MS, found[1] + _ZONES_MS


def start_of_last_day(days: Span) -> int:
    """Return when the last day of a ``span_of_days`` begins in UTC."""
    return days[1] - _ZONES_MS - _DAY_MS + 1


_NARRATIVE_CATEGORIES = {f"{EXCERPT_SYSTEM}|{each}": SECTION_CATEGORIES[each] for each in LIST_SECTIONS}


def may_match_categories(categories: Sequence[str], kind: str, wanted_category: str) -> bool:
    """Tell by a record's categories on the ledger whether it can be of a type, and have the wanted ``category``."""
    if kind == DOCUMENT and wanted_category in _NARRATIVE_CATEGORIES:
        return not {*categories}.isdisjoint(_NARRATIVE_CATEGORIES[wanted_category])
    needed = None if kind in ("DiagnosticReport", "Observation") else CATEGORY_OF.get(kind, (None,))[0]
    if kind == "Observation" and (code := wanted_category.rpartition("|")[2]) in ("laboratory", "vital-signs"):
        needed = None if "," in wanted_category else code
    # Under protocol version 0, the ledger has only the strictest category.
    return needed is None or needed in categories or "genetics" in categories


def _periods(value: Any) -> Iterator[Period]:
    """Yield the periods of a date, a Period or a Timing."""
    if isinstance(value, (str, int)):
        yield str(value), str(value)
    elif isinstance(value, dict):
        start, end = (str(value.get(name, "")) for name in ("start", "end"))
        if start or end:
            yield start, end
        for each in (*values_at(value, "event"), *values_at(value, "repeat.boundsPeriod")):
            yield from _periods(each)


def _span(period: Period, *, is_local: bool = False) -> Span | None:
    """Return the moments of a period; None if it is not a date."""
    start, end = period
    with suppress(FhirError):
        if start and start == end:
            return _moments(start, is_local)
        return _moments(start, is_local)[0] if start else -NEVER_MS, _moments(end, is_local)[1] if end else NEVER_MS
    return None


def _moments(text: str, is_local: bool, name: str = "date") -> Span:
    if text[10:11] == " ":  # Many systems write a time behind a space.
        text = f"{text[:10]}T{text[11:]}"
    if "T" in text and (is_local or not _ZONE.search(text)):
        text = f"{_ZONE.sub('', text)}Z"
    return parse_span_ms(text, name)


def _comparison(text: str, name: str) -> DateComparison:
    prefix, date = (text[:2], text[2:]) if text[:2].isalpha() else ("eq", text)
    if prefix not in _PREFIXES:
        raise FhirError("fhir.not_enforced", name, f"dates support only the prefixes {', '.join(_PREFIXES)}")
    is_local = "T" not in date or not _ZONE.search(date)
    return DateComparison(prefix, _moments(date, is_local, name), is_local)
