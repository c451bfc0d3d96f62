"""The result of a conversion: the facts that an original states, and the gaps where it says more.

An *original* is a document or a message as its sender wrote it. A *fact* is one of its statements as a FHIR resource,
and may become a *derived* record. A *gap* tells readers that the original may have more facts of a type. A *topic* is a
sensitive subject: a label such as ``HIV``, or a category that needs its own consent.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, Literal, NamedTuple

from msgspec import Struct

from caretrace.protocol.dates import parse_iso_time
from node.formats.hl7v2.visit_events import VisitEvent

Json = dict[str, Any]

DERIVED_TYPES = (
    *("AllergyIntolerance", "Condition", "Device", "DiagnosticReport", "DocumentReference", "Encounter"),
    *("Immunization", "MedicationRequest", "MedicationStatement", "Observation", "Procedure"),
)
EXCERPT_PREFIX = "excerpt-"
"""Begins the resource id of an excerpt."""
GAP_NOTICE_PREFIX = f"{EXCERPT_PREFIX}gap-"
STAND_IN_PREFIX = "stand-in-"
DISPUTED = "it contradicts another document or message, and is no correction; its sender must correct one of them"
LEDGER_REFUSAL = "the ledger has refused a record"
"""Begins the reason of such a gap. Stored: do not reword it."""
UNREADABLE_DATE = "an entry has a date that cannot be read"
ENDED_STATUSES = ("stopped", "cancelled", "completed")
FACTS_MAX = 10_000
ANY_TYPE = "*"
"""The type of a gap that may hold facts of every type."""


class ClinicalFactStatus(IntEnum):
    """What a statement does to earlier ones about its fact. If their times are equal, the higher stage is later.

    ``STATED`` is for facts that change without a correction, such as a diagnosis. ``CONFIRMED`` makes a preliminary
    value final. The numbers are stored.
    """

    # A result that is not final yet, or a provisional diagnosis.
    PRELIMINARY = 0
    STATED = 1
    CONFIRMED = 2
    FINAL = 3
    CORRECTED = 4
    # The sender has deleted the fact, or calls it another patient's. Such a statement has no content of its own.
    WITHDRAWN = 5
    WRONG_PATIENT = 6


class OrderEvent(NamedTuple):
    """The numbers of an order, and its new status. A prescription has none here. Stored: only append fields.

    A status with a ``product`` comes from a message with an RXE, and may be meant for another product of the order.
    A change has two events for its product: the prescription, and ``stopped``. A stop has only the latter.
    """

    placer: str
    filler: str
    status: str = ""
    placer_namespace: str = ""
    filler_namespace: str = ""
    product: str = ""

    def is_of_order(self, other: OrderEvent) -> bool:
        """Tell whether no number or namespace contradicts another event's."""
        pairs = (
            (self.placer, other.placer),
            (self.filler, other.filler),
            (self.placer_namespace, other.placer_namespace),
            (self.filler_namespace, other.filler_namespace),
        )
        return all(own == its for own, its in pairs if own and its)


class OrderHalt(NamedTuple):
    """When and why an order was stopped or held. ``report_day`` is a note that stands in for an unknown ``end``.

    A release or a completion has only ``notes``.
    """

    end: str
    report_day: str
    notes: tuple[str, ...]


class StatedList(NamedTuple):
    """A list of medicines, allergies or one visit's diagnoses. Only a complete one says something by an omission."""

    # ``allergies``, ``medicines``, or ``diagnoses-`` and a digest of the visit's number.
    subject: str
    # ``current``, or for medicines also ``discharge``, ``admission``, ``administered`` or ``prescribed``.
    kind: str
    date: str
    is_complete: bool


@dataclass(slots=True, eq=False, kw_only=True)
class _FactContext:
    """Where a fact stands in its original.

    Attributes:
        topics: the labels and categories that its entry, passage, section or order give it.
        inherits_labels: it may reveal any topic of its original.
        is_excerpt: it is a part of the original's text, and may repeat other facts.
        quotes: the facts that an excerpt is known to repeat, or the procedure that a device reveals.
        is_gap_notice: it is an excerpt that quotes nothing, so each reader of its section's facts may have it.
        is_unlabelled: it stands in for allergies that the sender or a person has labelled, and takes no label.
        stay: it is the stay of its original, as an ``event`` such as an admission or as a mere ``update`` states it.
        visit_event: what the message of such a stay does to its visit; None for an update, and in C-CDA.
        rank: the position of a diagnosis among those of its message, from 1.
        reported: when a result in HL7 v2 was issued, or else sent.
        is_in_corrected_report: it is a result whose report is a correction, whatever its own status.
        may_continue_at_home: it is a prescription in HL7 v2 that does not say where it is taken.
        is_status_change: it repeats a prescription to stop, hold or release it, and has the date of that event.
        amended_key: it begins with an addendum, and would have this key otherwise.
        former_key: its key in earlier releases, if facts that now have different keys may have shared it.
        former_resource: its content in earlier releases, if that was another. It still names a fact without a key.
        also_sent: its further texts. They stand apart, because they make it neither another fact nor a dispute.
    """

    listed: StatedList | None = None
    topics: frozenset[str] = frozenset()
    inherits_labels: bool = False
    is_excerpt: bool = False
    quotes: tuple[ClinicalFact, ...] = ()
    is_gap_notice: bool = False
    is_unlabelled: bool = False
    stay: Literal["", "event", "update"] = ""
    visit_event: VisitEvent | None = None
    rank: int = 0
    reported: str = ""
    is_in_corrected_report: bool = False
    may_continue_at_home: bool = False
    is_status_change: bool = False
    amended_key: tuple[str, ...] = ()
    former_key: tuple[str, ...] = ()
    former_resource: Json | None = None
    also_sent: tuple[str, ...] = ()


@dataclass(slots=True, eq=False)
class ClinicalFact(_FactContext):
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
    results: tuple[ClinicalFact, ...] = ()
    order: OrderEvent | None = None

    @property
    def type(self) -> str:
        """The FHIR resource type."""
        return str(self.resource["resourceType"])

    @property
    def concept(self) -> Json:
        """The CodeableConcept that it is about; empty for a stay or a document."""
        names = ("type",) if self.type == "Device" else ("code", "medicationCodeableConcept", "vaccineCode")
        return next(filter(None, map(self.resource.get, names)), {})

    @property
    def is_about_allergy(self) -> bool:
        """Whether it is an allergy, or the gap of one."""
        return "AllergyIntolerance" in (
            self.type,
            *(each.get("valueCode") for each in self.resource.get("extension", ())),
        )

    @property
    def needs_all_labels(self) -> bool:
        """Whether it must have its original's labels. The topic of a code without a name cannot be judged."""
        concepts = [self.concept, self.resource.get("valueCodeableConcept"), *self.resource.get("reasonCode", ())]
        concepts += self.resource.get("type", ()) if self.type == "Encounter" else ()
        return self.inherits_labels or any(
            each and not any(map(str.isalpha, each.get("text", ""))) for each in concepts
        )

    @property
    def has_content(self) -> bool:
        """Whether it can become a record. Otherwise it only acts on an earlier statement."""
        return self.stage < ClinicalFactStatus.WITHDRAWN and self.stage != ClinicalFactStatus.CONFIRMED


class LabOrder(NamedTuple):
    """One OBR of a message, as far as a cancellation needs it.

    Attributes:
        key: its number, its test, and its parent's test and sub-id.
        specimen: its collection time; empty if it states none.
        facts: its results and files, and its report.
        cancellation: ``report`` for X in OBR-25. ``order`` if only its ORC says so, which cancels no final result.
    """

    key: tuple[str, ...]
    specimen: str
    issued_s: int
    has_filler_number: bool
    facts: tuple[ClinicalFact, ...]
    cancellation: Literal["", "order", "report"]

    @property
    def has_results(self) -> bool:
        """Whether it has more than a report."""
        return any(each.type != "DiagnosticReport" for each in self.facts)

    @property
    def comment(self) -> str:
        """What the sender has written about the whole order."""
        return "".join(each.resource.get("conclusion", "") for each in self.facts)


class ConversionGap(NamedTuple):
    """Facts of a FHIR type that only the original has. ``why`` never quotes the original."""

    type: str
    why: str


UNKNOWN_ORDER = ConversionGap("MedicationRequest", "a message changes the status of an order that is not known")
"""The gap of a status change, until its prescription is found."""
EMBEDDED_CDA = ConversionGap(ANY_TYPE, "a C-CDA inside a message stays text; import it as a file to convert it")
"""Readers get this gap from the message's letter, so it ends when that is replaced. Stored: do not reword it."""


_FHIR_TIME = re.compile(r"[0-9]{4}(?:-[0-9]{2}){0,2}(?:\Z|T[0-9]{2}:)")
ZONE_OFFSET_S_MAX = 14 * 3600


class When(NamedTuple):
    """A time as FHIR writes it, and as the sender's clock counts it (``Hl7Time``). Either may be unknown."""

    time: str = ""
    sent_s: int = 0
    offset_s: int | None = None

    def is_before(self, other: When) -> bool:
        """Tell whether it is certainly earlier. Without two clock times, that takes another day."""
        if not (_FHIR_TIME.match(self.time) and _FHIR_TIME.match(other.time)):
            return False
        if "T" in self.time and "T" in other.time:
            return parse_iso_time(self.time).timestamp() < parse_iso_time(other.time).timestamp()
        known = min(len(self.time), len(other.time), len("2026-12-31"))
        return self.time[:known] < other.time[:known]

    def was_sent_before(self, other: When) -> bool:
        """Tell whether it is earlier by the senders' clocks. One without a zone has the other's, unless that is UTC."""
        if not (self.sent_s and other.sent_s):
            return False
        if self.offset_s is not None and other.offset_s is not None:
            return self.sent_s < other.sent_s
        margin_s = ZONE_OFFSET_S_MAX if 0 in (self.offset_s, other.offset_s) else 0
        return self.sent_s + (self.offset_s or 0) + margin_s < other.sent_s + (other.offset_s or 0)


class WardReport(Struct, frozen=True, array_like=True):
    """Where an ADT message says that the patient is (``wards``). Stored: only append fields.

    Attributes:
        places: the topics of each field of PV1 that it states.
        is_move: its event has brought her there: an admission, a change of class, or a transfer.
    """

    places: dict[int, tuple[str, ...]]
    when: When
    is_move: bool
    is_transfer: bool
    cancels_transfer: bool = False

    @property
    def may_change_labels(self) -> bool:
        """Whether it may begin or end the label of a ward."""
        return self.is_transfer or self.cancels_transfer or any(self.places.values())


class UnconvertibleError(Exception):
    """An entry cannot be converted without a guess."""


@dataclass(slots=True, kw_only=True)
class Conversion:
    """The facts and gaps of one original. ``issued_s`` and ``sent_s`` only compare with times of the same sender.

    ``topics`` are those of a document's type, which cover all its facts, or of a message's ward (``wards``).
    Only ADT has a ``ward``. ``sent_offset_s`` lets ``sent_s`` compare with the ward's times (``When``).
    An excerpt has the content of ``copied_gaps``. Only a C-CDA has ``document_id`` and ``replaced_ids``.
    ``is_superseded`` is the status of the DocumentReference around it.
    ``unknown_document_type`` is the code of a letter's type, if no table has it and no text explains it.
    ``message_type`` is the first part of MSH-9.
    Only a message has a ``visit``: the number in PV1-19, or else what identifies its stay.
    ``visit_authority`` has assigned that number (PV1-19.4); empty if the message does not say.
    """

    format: Literal["ccda", "hl7v2", "dicom", "fhir"]
    message_type: str = ""
    sender: str = ""
    document_id: str = ""
    replaced_ids: tuple[str, ...] = ()
    is_superseded: bool = False
    visit: str = ""
    visit_authority: str = ""
    issued_s: int = 0
    sent_s: int = 0
    facts: list[ClinicalFact] = field(default_factory=list)
    gaps: list[ConversionGap] = field(default_factory=list)
    status_changes: list[OrderEvent] = field(default_factory=list)
    halts: dict[OrderEvent, OrderHalt] = field(default_factory=dict)
    lab_orders: list[LabOrder] = field(default_factory=list)
    copied_gaps: set[ConversionGap] = field(default_factory=set)
    lists: list[StatedList] = field(default_factory=list)
    unknown_document_type: str | None = None
    topics: frozenset[str] = frozenset()
    ward: WardReport | None = None
    sent_offset_s: int | None = None

    def order_events(self) -> list[OrderEvent]:
        """Return the events of its prescriptions, and its status changes."""
        return [*(each.order for each in self.facts if each.order), *self.status_changes]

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
