"""The entries of a summary, with their dates, senders and stays."""

from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from math import inf
from typing import Any, NamedTuple, Self

from node.formats.fhir.elements import R4_TYPES, FhirError, objects_at, parse_span_ms, values_at
from node.formats.fhir.extensions import ALSO_SENT, DERIVED_SYSTEM, EXCERPT_SYSTEM, SENDER_SYSTEM
from node.formats.fhir.narrative_names import is_specific
from node.summary_definition import ONGOING_STAY_STATUSES, STAY_CLASSES

Json = dict[str, Any]

_STAY_ELEMENTS = ("encounter", "context", "context.encounter")


def name_concept(concept: Json) -> str:
    """Return a CodeableConcept's text, or else the name of a code, or else the code."""
    names = (each for path in ("text", "coding.display", "coding.code") for each in values_at(concept, path))
    return str(next(names, ""))


class StatedDate(NamedTuple):
    """A date as a hospital wrote it, and the moments that it can mean. A missing one is neither older nor newer."""

    text: str = ""
    first_ms: float = -inf
    last_ms: float = inf

    @classmethod
    def read(cls, element: Json, *paths: str) -> Self:
        """Return the first valid date at one of the paths. A period counts by its start."""
        for value in (each for path in paths for each in values_at(element, path)):
            text = str(value.get("start") if isinstance(value, dict) else value)
            with suppress(FhirError):
                return cls(text, *parse_span_ms(text, "date"))
        return cls()

    @property
    def day(self) -> str:
        """The date without its time."""
        return self.text[:10]

    def is_before(self, other: StatedDate) -> bool:
        """Tell whether it is certainly the older one."""
        return self.last_ms < other.first_ms


class SummaryEntry(NamedTuple):
    """A resource with its title, and the hospital that holds it. Its visit may be ``cancelled`` or ``deleted``."""

    resource: Json
    title: str
    hospital: str
    visit_cancellation: str = ""

    @property
    def kind(self) -> str:
        """Its FHIR type."""
        return str(self.resource["resourceType"])

    @property
    def reference(self) -> str:
        """Its relative address."""
        return f"{self.kind}/{self.resource['id']}"

    @property
    def date(self) -> StatedDate:
        """When it happened, or else when it was written."""
        if self.excerpt:
            return StatedDate.read(self.resource, "context.period")
        return StatedDate.read(self.resource, *R4_TYPES[self.kind].happened, *R4_TYPES[self.kind].written)

    @property
    def sender(self) -> tuple[str, str]:
        """The hospital, and the sender of a derived record's original."""
        return self.hospital, self._code("meta.tag", SENDER_SYSTEM)

    @property
    def excerpt(self) -> str:
        """Which part of an original's text it has, such as ``medicines``; empty for all other records."""
        return self._code("category.coding", EXCERPT_SYSTEM)

    @property
    def also_sent(self) -> list[str]:
        """The texts of its original that have no place in its elements."""
        return [str(each.get("valueString")) for each in self.objects("extension") if each.get("url") == ALSO_SENT]

    @property
    def is_derived(self) -> bool:
        """Whether it was converted from a document or a message."""
        return bool(self._code("meta.tag", DERIVED_SYSTEM))

    @property
    def is_refuted(self) -> bool:
        """Whether it is an allergy or a diagnosis that was ruled out."""
        return "refuted" in self.texts("verificationStatus.coding.code")

    @property
    def is_cancelled(self) -> bool:
        """Whether its own status says so."""
        return self.resource.get("status") == "cancelled"

    @property
    def is_of_cancelled_visit(self) -> bool:
        """A deleted visit may only have been purged, so its facts count as past ones."""
        return self.visit_cancellation == "cancelled"

    @property
    def holds(self) -> bool:
        """Whether it is neither refuted nor, like an ended alert, inactive."""
        return not self.is_refuted and "inactive" not in self.texts("status")

    @property
    def is_susceptibility(self) -> bool:
        """Whether its flag says how an organism responds to an antibiotic."""
        return bool(self.texts("interpretation.coding.code") & {"S", "I", "R"})

    @property
    def is_stay(self) -> bool:
        """Whether it is a stay in hospital that has begun."""
        classes = {each.upper() for each in self.texts("class.code", "class.display")}
        return not classes.isdisjoint(STAY_CLASSES) and not self.texts("status") & {"planned", "cancelled"}

    @property
    def is_emergency(self) -> bool:
        """Whether it is a stay in an emergency department."""
        return any(STAY_CLASSES.get(each.upper()) == "EMER" for each in self.texts("class.code", "class.display"))

    @property
    def end(self) -> StatedDate:
        """The end of a stay."""
        return StatedDate.read(self.resource, "period.end")

    @property
    def goes_on(self) -> bool:
        """Whether a stay's status says that the patient is still there."""
        return self.resource.get("status") in ONGOING_STAY_STATUSES

    def has_ended(self, now_ms: int) -> bool:
        """Tell whether a stay is over."""
        return "finished" in self.texts("status") or self.end.last_ms < now_ms

    def texts(self, *paths: str) -> set[str]:
        """Return the values at some paths."""
        return {str(each) for path in paths for each in values_at(self.resource, path)}

    def objects(self, *paths: str) -> list[Json]:
        """Return the complex values at some paths."""
        return objects_at(self.resource, *paths)

    def specific_codes(self, *paths: str) -> set[str]:
        """Return the codings at some paths that say what something is, each as ``system|code``."""
        return {f"{each.get('system')}|{each['code']}" for each in self.objects(*paths) if is_specific(each)}

    def about(self, other: SummaryEntry, sentence: str) -> str:
        """Return a sentence about a related entry, with that entry's name if this one has another."""
        return sentence if other.title.lower() == self.title.lower() else f"{other.title}: {sentence}"

    def extension(self, url: str) -> Json | None:
        """Return the parts of an extension by their names; None if neither the resource nor its ``meta`` has it."""
        for each in self.objects("extension", "meta.extension"):
            if each.get("url") == url:
                return {str(part.get("url")): part for part in objects_at(each, "extension")}
        return None

    def names_stay(self, stay: SummaryEntry) -> bool:
        """Tell whether it names an Encounter, by reference or by visit number."""
        names = stay.texts("identifier.value") | {stay.reference}
        paths = (f"{name}.{part}" for name in _STAY_ELEMENTS for part in ("reference", "identifier.value"))
        return self.hospital == stay.hospital and not names.isdisjoint(self.texts(*paths))

    def _code(self, path: str, system: str) -> str:
        return next((str(each.get("code")) for each in self.objects(path) if each.get("system") == system), "")


class RowGroup(Enum):
    """The tables of a section, each with its heading.

    A row that is not current is only in the narrative, because viewers show each entry of a section as current.
    """

    CURRENT = ""
    UNCLEAR = "Meaning unclear"
    ORDERED_ONCE = "Ordered once"
    PAST_STAY = "Ordered or given in hospital"
    UNKNOWN_STAY = "Of a stay or visit, date unknown"
    CANCELLED_VISIT = "From a cancelled visit"
    NOT_CURRENT = "Not current"

    @property
    def has_entries(self) -> bool:
        """Whether its rows are entries of their section."""
        return self in (RowGroup.CURRENT, RowGroup.ORDERED_ONCE, RowGroup.UNKNOWN_STAY)


@dataclass(slots=True, eq=False, kw_only=True)
class SummaryRow:
    """Entries that say the same. The first stands for all.

    Attributes:
        warnings: what speaks against it. The pages mark such a line with "Check".
        supply: the orders of a medicine, and the end of its course.
        is_blank: it is an empty line of a report's text.
    """

    entries: list[SummaryEntry]
    group: RowGroup = RowGroup.CURRENT
    warnings: list[str] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)
    supply: list[str] = field(default_factory=list)
    date: str = ""
    is_blank: bool = False

    def set_aside(self, reason: str) -> None:
        """Say why it is not current."""
        self.group = RowGroup.NOT_CURRENT
        self.remarks.append(reason)
