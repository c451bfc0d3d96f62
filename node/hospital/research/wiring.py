"""Builds the components of a node that give studies their data."""

from collections.abc import Callable

from caretrace.protocol.declaring import StateReader
from node.hospital.access_log.notices import PatientNoticeLogger
from node.hospital.member.context import MemberContext
from node.hospital.records.release.fetcher import RecordFetcher
from node.hospital.records.release.key_release import KeyReleaseService
from node.hospital.research.export_chunks import ExportChunkBuilder
from node.hospital.research.export_participants import ExportParticipantService
from node.hospital.research.exports import StudyExportService
from node.hospital.research.single_extracts import RecordExtractService
from node.hospital.research.study import StudyMatcher
from node.hospital.research.study_records import StudyRecordReader
from node.hospital.vault.data_keys import DataKeyStore


class ResearchComponents:
    """What a node needs to serve studies.

    Attributes:
        answering: the components that handle peer requests.
    """

    def __init__(
        self,
        context: MemberContext,
        key_release: KeyReleaseService,
        reader: RecordFetcher,
        records: StudyRecordReader,
        matching: StudyMatcher,
        data_keys: DataKeyStore,
        notices: PatientNoticeLogger,
        foreseen: Callable[[], StateReader],
    ) -> None:
        """``foreseen`` returns the state after the urgent transactions that are still pending."""
        self.records = records
        self.views = RecordExtractService(context, key_release, reader, records)
        self.participants = ExportParticipantService(context, matching, records, data_keys)
        parts = ExportChunkBuilder(context, records)
        self.exports = StudyExportService(context, key_release, self.participants, parts, data_keys, notices, foreseen)
        self.answering = (self.views, self.exports)
