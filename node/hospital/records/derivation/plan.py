"""What the conversion of one original changes, and the names under which its facts are stored."""

from dataclasses import dataclass, field

from caretrace.keys.encryption import BlobError, SealError
from node.formats.analysis.identity_keys import new_content_hasher
from node.formats.conversion.facts import Conversion, Json
from node.formats.fhir.elements import FhirError
from node.hospital.records.derivation.planning.hand_corrections import HandCorrection
from node.hospital.records.ingest.planner import IngestItem
from node.hospital.records.ingest.request import IMPORT
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.store.derivation_table import SourceConversionState
from node.hospital.vault.errors import BlobDamagedError, BlobNotFoundError

UNREADABLE = (BlobError, SealError, BlobDamagedError, BlobNotFoundError, FhirError)
_ADDED_ELEMENTS = ("id", "meta", "subject", "patient", "result")


@dataclass(slots=True, kw_only=True)
class ConversionPlan:
    """What one original changes. Records are named by their first version.

    Attributes:
        stated: the facts that the original states, or has stated until its erasure.
        records: the new record of each delivered fact.
        contexts: the labels and categories that a fact's record needs, to be released without those of the original.
        deliveries: new records and versions.
        corrections: for each record with a new version, the person's correction that the plan has seen, or None.
        categories, labels: what the original takes over from facts that are not delivered, such as repeats.
        stated_earlier: the records of the facts in its replaced versions.
        withdrawals: records that no original states any more; True if they were another patient's.
        unlabelled: records that have inherited a label which a person has since removed from the original.
        relabelled: the labels that records lack which a person has corrected. They keep their content.
        others: originals whose statement now counts, so that they must be converted again.
    """

    converted: SourceConversionState
    stated: list[str] = field(default_factory=list)
    records: dict[str, str] = field(default_factory=dict)
    contexts: dict[str, list[RecordMetadata]] = field(default_factory=dict)
    deliveries: list[IngestItem] = field(default_factory=list)
    corrections: dict[str, HandCorrection | None] = field(default_factory=dict)
    categories: set[str] = field(default_factory=set)
    labels: set[str] = field(default_factory=set)
    stated_earlier: set[bytes] = field(default_factory=set)
    withdrawals: dict[str, bool] = field(default_factory=dict)
    unlabelled: list[str] = field(default_factory=list)
    relabelled: dict[str, RecordMetadata] = field(default_factory=dict)
    others: set[bytes] = field(default_factory=set)

    @property
    def revised(self) -> list[str]:
        """The records that get a new version with their stored content."""
        return [*self.withdrawals, *self.unlabelled, *self.relabelled]

    @property
    def only_adds(self) -> bool:
        """Whether it adds records without labels, and changes no other, so that no later plan depends on its end."""
        is_labelled = any(each.about.sensitivities or each.about.guessed for each in self.deliveries)
        changes_others = self.others or self.revised or self.labels or self.categories
        return not (is_labelled or changes_others or any(each.how.record for each in self.deliveries))


def without_added_elements(delivery: IngestItem) -> Json:
    """Return what the sender has said of a fact. The ids and references that the node has added have no topic."""
    return {name: each for name, each in (delivery.resource or {}).items() if name not in _ADDED_ELEMENTS}


def fact_id_scope(patient: bytes, system: str) -> str:
    """Return the scope in which ``assign_fact_ids`` names the facts that a system delivers for a chart."""
    return f"{patient.hex()} {'' if system == IMPORT else system}"


def digest_sender(conversion: Conversion, scope: str) -> str:
    """Return the name of a conversion's sender in the derivation table."""
    return new_content_hasher(f"{scope} {conversion.sender}".encode()).hexdigest()[:16]
