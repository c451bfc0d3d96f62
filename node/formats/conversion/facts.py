"""The result of a conversion: the facts that an original states, and the gaps where it says more."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, Literal, NamedTuple

Json = dict[str, Any]

DERIVED_TYPES = (
    *("AllergyIntolerance", "Condition", "DiagnosticReport", "DocumentReference", "Encounter", "Immunization"),
    *("MedicationRequest", "MedicationStatement", "Observation", "Procedure"),
)
ANY_TYPE = "*"
"""The type of a gap that may hold facts of every type."""


class ClinicalFactStatus(IntEnum):
    """What a statement does to earlier ones about its fact. If their times are equal, the higher stage is later.

    ``STATED`` is for facts that change without a correction, such as a diagnosis. ``CONFIRMED`` makes a preliminary
    value final. The numbers are stored.
    """

    PRELIMINARY = 0
    STATED = 1
    CONFIRMED = 2
    FINAL = 3
    CORRECTED = 4
    WITHDRAWN = 5
    WRONG_PATIENT = 6


class OrderEvent(NamedTuple):
    """The numbers of an order, and its new status. A prescription has none here. Stored: only append fields."""

    placer: str
    filler: str
    status: str = ""
    placer_namespace: str = ""
    filler_namespace: str = ""


@dataclass(slots=True, eq=False)
class ClinicalFact:
    """One statement of an original.

    Attributes:
        resource: its content, without id, patient and references.
        key: what identifies it among the sender's facts of this type; empty if the sender does not identify it.
        issued_s: the sender's time, if it is more exact than the original's.
        results: the facts that a report refers to.
        order: the numbers of a prescription in HL7 v2.
    """

    resource: Json
    key: tuple[str, ...]
    stage: ClinicalFactStatus = ClinicalFactStatus.STATED
    issued_s: int = 0
    results: tuple["ClinicalFact", ...] = ()
    order: OrderEvent | None = None

    @property
    def type(self) -> str:
        """The FHIR resource type."""
        return str(self.resource["resourceType"])

    @property
    def has_content(self) -> bool:
        """Whether it can become a record. Otherwise it only acts on an earlier statement."""
        return self.stage < ClinicalFactStatus.WITHDRAWN and self.stage != ClinicalFactStatus.CONFIRMED


class ConversionGap(NamedTuple):
    """Facts of a FHIR type that only the original has. ``why`` never quotes the original."""

    type: str
    why: str


UNKNOWN_ORDER = ConversionGap("MedicationRequest", "a message changes the status of an order that is not known")
"""The gap of a status change, until its prescription is found."""


class UnconvertibleError(Exception):
    """An entry cannot be converted without a guess."""


@dataclass(slots=True, kw_only=True)
class Conversion:
    """The facts and gaps of one original. ``issued_s`` and ``sent_s`` only compare with times of the same sender."""

    format: Literal["ccda", "hl7v2"]
    sender: str = ""
    issued_s: int = 0
    sent_s: int = 0
    facts: list[ClinicalFact] = field(default_factory=list)
    gaps: list[ConversionGap] = field(default_factory=list)
    status_changes: list[OrderEvent] = field(default_factory=list)

    def add_gap(self, why: str, *types: str) -> None:
        """Note that the original may have further facts of these types."""
        self.gaps += (ConversionGap(each, why) for each in types)

    def mark_active_medications_unknown(self) -> None:
        """Call no medicine active, for a document in an EHR: an old letter must not revive what the EHR has stopped."""
        for each in (fact.resource for fact in self.facts if fact.type.startswith("Medication")):
            if each["status"] == "active":
                each["status"] = "unknown"
                each.setdefault("note", []).append({"text": "Active when its document was written."})

    @contextmanager
    def gap_on_failure(self, *types: str) -> Iterator[None]:
        """Turn an entry that cannot be converted into a gap, and go on."""
        try:
            yield
        except UnconvertibleError as error:
            self.add_gap(str(error), *types)
