"""Finds the stays whose records may have a ward's label although they came before the time on that ward."""

from collections.abc import Iterator

from node.formats.conversion.facts import When
from node.formats.conversion.wards import Stint
from node.hospital.records.derivation.planning.workspace import find_histories
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.store.derivation_table import DerivationTable


def find_overlabelled_stays(table: DerivationTable, chart: IngestRecordLookup) -> Iterator[tuple[str, set[str]]]:
    """Yield each stay that has changed ward, with the labels that a record from before the change has. This blocks.

    Labels are never removed by a guess, so a person must look. Without a report of the transfer, the stint itself may
    begin too early.
    """
    for stay in (each.record for each in chart.documents() if each.described.type == "Encounter"):
        stints = [each for each in chart.ward_times(stay).stints if each.began != When()]
        labels = {each.label for each in stints if _has_earlier_record(table, chart, stay, each)}
        if labels:
            yield stay, labels


def _has_earlier_record(table: DerivationTable, chart: IngestRecordLookup, stay: str, stint: Stint) -> bool:
    labelled = (each for each in chart.followers(stay) if stint.label in chart.topics(each).all)
    sent = (min(each.sent_s for each in history.statements) for history in find_histories(table, chart, labelled))
    return any(0 < sent_s < stint.reported.sent_s for sent_s in sent)
