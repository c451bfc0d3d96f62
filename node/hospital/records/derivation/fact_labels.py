"""Decides which labels and categories a derived record gets from its context, beside those of its own content.

``genetics`` or ``imaging`` that an original's content does not explain covers all its facts but allergies.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from caretrace.protocol.codes import CATEGORIES
from node.formats.analysis.classification import coded_categories, sort_strictest_first
from node.formats.analysis.sensitive_topics import GENETICS
from node.formats.conversion.facts import ClinicalFact, Conversion
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.hospital.records.store.held_records import HeldRecords


@dataclass(slots=True, kw_only=True)
class OriginalTopics:
    """The labels of an original, and its categories ``genetics`` and ``imaging``.

    Attributes:
        stated: those that its content does not explain, or that the sender or a person has set.
        denied: those that a person has ruled out.
    """

    labels: frozenset[str]
    categories: frozenset[str]
    denied: tuple[str, ...]
    stated: frozenset[str] = frozenset()

    def is_restricted(self, conversion: Conversion) -> bool:
        """Tell whether the whole original is sensitive. Its lists must then leave no trace in other records."""
        return bool(self.stated or conversion.topics.difference(self.denied))

    def metadata_for(
        self, patient: bytes, conversion: Conversion, fact: ClinicalFact, ward_labels: frozenset[str]
    ) -> RecordMetadata:
        """Return what a fact's context says about it. No reader may miss an allergy because of a guess."""
        guessed = set[str]()
        is_medicine = fact.type.startswith("Medication")
        inherited = frozenset() if fact.is_unlabelled else self.stated & self.labels
        # An allergy gets only the stated labels. Other facts also get the topics that are guessed for their context.
        if not fact.is_about_allergy or fact.inherits_labels:
            of_document = () if conversion.format == "hl7v2" else conversion.topics
            guessed = {*of_document, *fact.topics, *(() if is_medicine else ward_labels)}.difference(self.denied)
            inherited = self.stated
            # It may reveal any topic of its original, or has a code without a name, whose topic cannot be judged.
            if fact.needs_all_labels:
                inherited |= self.labels | (self.categories & {GENETICS})
        topics = guessed | inherited
        categories = topics & CATEGORIES.keys()
        return RecordMetadata(
            patient=patient,
            categories=sort_strictest_first((*categories, *coded_categories(fact.resource))) if categories else (),
            sensitivities=tuple(sorted(topics - categories)),
            guessed=tuple(sorted(guessed - inherited - (categories - {GENETICS}))),
            not_about=self.denied,
            role=ConversionRoleFlags.DERIVED,
            ward_labels=tuple(sorted(ward_labels)) if is_medicine else (),
        )


def has_context_topics(
    chart: IngestRecordLookup, held: HeldRecords, record: str, contexts: Iterable[RecordMetadata]
) -> bool:
    """Tell whether a record has the labels and categories of its contexts, unless a person has removed them. Blocks."""
    missing = {topic for each in contexts for topic in (*each.sensitivities, *each.categories)}
    if missing:
        missing -= {*chart.topics(record).all, *chart.denied(record)}
    if missing:
        for outline in filter(None, map(held.facts_reader().ledger_summary_of, chart.ids(record)[-1:])):
            missing -= outline.categories
    return not missing
