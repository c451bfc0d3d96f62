"""Labels the letters that releases up to 0.12.1 have stored without the label or category of their type's code.

The node goes through its records once, by itself: a patient's exclusion must not wait for an operator's command.
It opens only documents and notes, and corrects only those whose type has such a code. The conversion then passes the
correction on to the letter that is derived from a message.
"""

import logging
from collections.abc import Sequence
from itertools import islice

import msgspec
from typing_extensions import override

from caretrace.protocol.ids import IdKind
from node.formats.analysis.classification import find_context_topics, names_imaging_study
from node.formats.analysis.contents import extract_embedded_contents
from node.formats.analysis.large_files import read_stream_as_resource
from node.formats.document_types import LOINC_TOPICS, name_of_coding
from node.formats.fhir.search import LETTERS
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import await_acceptance_or_refusal
from node.hospital.member.priorities import Priority, at_priority
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import Worker
from node.hospital.records.conversion.plan import UNREADABLE
from node.hospital.records.ingest.executor import COMMIT_S
from node.hospital.records.ingest.planner import IngestError
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.ingest.service import IngestService
from node.hospital.records.ingest.uploads import UploadError
from node.hospital.records.labels.service import LabelKeyUnavailableError
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.hospital.vault.errors import DataKeyDamagedError, RowDamagedError
from node.hospital.vault.table_rules import NO_NAMES, ONLY, SINGLE, Merger, Rebuild
from node.hospital.vault.tables import ValueFamily
from node.ledger.contracts.record_state import load_versions, require_record

RECORDS_AT_ONCE = 256

log = logging.getLogger("caretrace.custody")


class LetterSearchProgress(msgspec.Struct, frozen=True, kw_only=True):
    """The last record that was checked, and those that were found and still need their correction."""

    after: bytes | None = None
    is_complete: bool = False
    found: tuple[bytes, ...] = ()


class StoredLetterLabeller(Worker[bytes]):
    """Its jobs are the versions of such letters."""

    name = "stored_letters"
    needs_current_ledger = True
    retry_s = 60.0

    def __init__(self, context: MemberContext, components: IngestComponents) -> None:
        super().__init__(context)
        self._components = components
        self._ingest = IngestService(components)
        self._progress = _PROGRESS.open(components.fact_store.data_keys)

    @override
    async def pending_jobs(self) -> tuple[bytes, ...]:
        """Check the next records, and return all letters that are found and not corrected."""
        progress = await in_thread(self._load, reads_only=True)
        if not progress.is_complete:
            with at_priority(Priority.BACKFILL):
                progress = await in_thread(self._check_next, progress, reads_only=True)
            await in_thread(self._progress.put, ONLY, progress)
            self._rescan_within(0)
        return progress.found

    @override
    async def work(self, keys: Sequence[bytes]) -> list[bytes]:
        """Correct these letters."""
        with at_priority(Priority.BACKFILL):
            failed = [record for record in keys if not await self._correct(record)]
        progress = await in_thread(self._load, reads_only=True)
        done = {*keys} - {*failed}
        left = tuple(record for record in progress.found if record not in done)
        await in_thread(self._progress.put, ONLY, msgspec.structs.replace(progress, found=left))
        return failed

    def _load(self) -> LetterSearchProgress:
        return self._progress.get(ONLY) or LetterSearchProgress()

    def _check_next(self, progress: LetterSearchProgress) -> LetterSearchProgress:
        records = [*islice(self._components.held.after(progress.after), RECORDS_AT_ONCE)]
        return LetterSearchProgress(
            after=records[-1] if records else progress.after,
            is_complete=len(records) < RECORDS_AT_ONCE,
            found=(*progress.found, *filter(self._needs_correction, records)),
        )

    def _needs_correction(self, record: bytes) -> bool:
        try:
            if not (self._may_be_letter(record) and self._has_telling_type(record)):
                return False
            review = self._components.classification_reviewer.review(record)
        except (*UNREADABLE, DataKeyDamagedError, RowDamagedError) as error:
            name = IdKind.RECORD.id(record)
            log.error("the type of record %s is not checked; see caretrace vault verify: %s", name, error)
            return False
        return review is not None and not {"sensitivity", "category"}.isdisjoint(review.wrong)

    def _may_be_letter(self, record: bytes) -> bool:
        """Tell without opening it whether a version is the newest of a document that this member has ingested."""
        held = self._components.held
        state = self._context.state
        if ConversionRoleFlags.DERIVED in held.derivations.role_of(require_record(state, record)):
            return False
        outline = held.knowledge().outline(record)
        if outline is None or outline.categories.isdisjoint(LETTERS):
            return False
        return load_versions(state, record)[-1] == record and held.data_keys.has(record)

    def _has_telling_type(self, record: bytes) -> bool:
        """Look only at its codes. A whole review also reads the text of each PDF."""
        content = self._components.held.content(record, require_record(self._context.state, record))
        contents = extract_embedded_contents(read_stream_as_resource(content) or {})
        return any(_tells_topic(each) for _, each in contents.own + contents.attached)

    async def _correct(self, record: bytes) -> bool:
        """Return False if it must be tried again."""
        components = self._components
        name = IdKind.RECORD.id(record)
        try:
            made = await self._ingest.reclassify(load_versions(self._context.state, record)[-1], (), (), "")
        except UNREADABLE as error:
            log.error("record %s keeps its classification; see caretrace vault verify: %s", name, error)
            return True
        except (IngestError, UploadError, LabelKeyUnavailableError) as error:
            log.warning("record %s is classified by its type later: %s", name, error.code)
            return False
        if not (made.deposited and made.deposited.transaction):
            return True
        transaction = made.deposited.transaction
        if refusal := await await_acceptance_or_refusal(components.ledger, components.commits, transaction, COMMIT_S):
            log.error("record %s keeps its classification (%s); see: caretrace record review", name, refusal[0])
            return not refusal[0].startswith("tx.")
        log.warning(
            "record %s is now classified by its type; its readers so far: caretrace audit record %s", name, name
        )
        return True


def _tells_topic(coding: dict[str, object]) -> bool:
    """Tell whether an object is the Coding of a document type with a label, or of imaging."""
    name = name_of_coding(coding.get("system"), coding.get("code"))
    return str(coding.get("code")) in LOINC_TOPICS or bool(find_context_topics([name])) or names_imaging_study(name)


def _search_again(merger: Merger) -> None:
    _PROGRESS.open(merger.own).erase(ONLY)


_PROGRESS = ValueFamily(
    "letters checked for their types",
    SINGLE,
    LetterSearchProgress,
    content="how far the stored letters were checked for the labels of their [types](code-tables.md#document-types)",
    on_damage="rebuild",
    at_merger=Rebuild("the adopted records", _search_again),
    at_forget=NO_NAMES,
    after_restore="backup",
)
