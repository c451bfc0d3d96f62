"""The entries of a summary, with their dates, senders and stays."""

from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import Any, NamedTuple, Self

from node.formats.fhir.elements import R4_TYPES, FhirError, parse_span_ms, values_at
from node.formats.fhir.extensions import EXCERPT_SYSTEM, SENDER_SYSTEM
from node.summary_definition import STAY_CLASSES

Json = dict[str, Any]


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

    def is_before(self, other: "StatedDate") -> bool:
        """Tell whether it is certainly the older one."""
        return self.last_ms < other.first_ms


class SummaryEntry(NamedTuple):
    """A resource with its title, and the hospital that holds it."""

    resource: Json
    title: str
    hospital: str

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
    def is_stay(self) -> bool:
        """Whether it is a stay in hospital that has begun."""
        classes = {each.upper() for each in self.texts("class.code", "class.display")}
        return not classes.isdisjoint(STAY_CLASSES) and not self.texts("status") & {"planned", "cancelled"}

    def has_ended(self, now_ms: int) -> bool:
        """Tell whether a stay is over."""
        return "finished" in self.texts("status") or StatedDate.read(self.resource, "period.end").last_ms < now_ms

    def texts(self, *paths: str) -> set[str]:
        """Return the values at some paths."""
        return {str(each) for path in paths for each in values_at(self.resource, path)}

    def objects(self, *paths: str) -> list[Json]:
        """Return the complex values at some paths."""
        return [each for path in paths for each in values_at(self.resource, path) if isinstance(each, dict)]

    def extension(self, url: str) -> Json | None:
        """Return the parts of an extension by their names; None if neither the resource nor its ``meta`` has it."""
        for each in self.objects("extension", "meta.extension"):
            if each.get("url") == url:
                return {str(part.get("url")): part for part in values_at(each, "extension") if isinstance(part, dict)}
        return None

    def names_stay(self, stay: "SummaryEntry") -> bool:
        """Tell whether it names an Encounter, by reference or by visit number."""
        names = stay.texts("identifier.value") | {stay.reference}
        paths = (f"{name}.{part}" for name in ("encounter", "context") for part in ("reference", "identifier.value"))
        return self.hospital == stay.hospital and not names.isdisjoint(self.texts(*paths))

    def _code(self, path: str, system: str) -> str:
        return next((str(each.get("code")) for each in self.objects(path) if each.get("system") == system), "")


@dataclass(slots=True)
class SummaryRow:
    """Entries that say the same. The first stands for all.

    A row that is not current is only in the narrative, because viewers show each entry of a section as current.
    """

    entries: list[SummaryEntry]
    is_current: bool = True
    remarks: list[str] = field(default_factory=list)
    date: str = ""
