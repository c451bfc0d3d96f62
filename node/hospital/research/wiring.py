"""Builds the components of a node that give studies their data."""

from collections.abc import Callable

from caretrace.protocol.declaring import StateReader
from node.hospital.member.context import MemberContext
from node.hospital.records.access import Gatekeeper
from node.hospital.records.fetcher import Reader
from node.hospital.research.export_lines import ExportLines
from node.hospital.research.export_parts import ExportParts
from node.hospital.research.exports import Exports
from node.hospital.research.single_extracts import SingleViews
from node.hospital.research.study import Matching
from node.hospital.research.study_records import StudyRecords
from node.hospital.vault.data_keys import DataKeys


class StudyData:
    """What a node needs to serve studies.

    Attributes:
        answering: the components that handle peer requests.
    """

    def __init__(
        self,
        context: MemberContext,
        gatekeeper: Gatekeeper,
        reader: Reader,
        records: StudyRecords,
        matching: Matching,
        data_keys: DataKeys,
        foreseen: Callable[[], StateReader],
    ) -> None:
        """``foreseen`` returns the state after the urgent transactions that are still pending."""
        self.records = records
        self.views = SingleViews(context, gatekeeper, reader, records)
        lines, parts = ExportLines(context, matching, data_keys), ExportParts(context, records)
        self.exports = Exports(context, gatekeeper, lines, parts, foreseen)
        self.answering = (self.views, self.exports)
