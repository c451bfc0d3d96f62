"""Labels the letters that releases up to 0.12.1 have stored without the label or category of their type's code.

The node goes through its records once, by itself: a patient's exclusion must not wait for an operator's command.
It opens only documents and notes, and corrects only those whose type has such a code. The conversion then passes the
correction on to the letter that is derived from a message.
"""

import logging

from typing_extensions import override

from caretrace.protocol.ids import IdKind
from node.formats.analysis.classification import find_context_topics, names_imaging_study
from node.formats.analysis.contents import extract_embedded_contents
from node.formats.analysis.large_files import read_stream_as_resource
from node.formats.document_types import LOINC_TOPICS, name_of_coding
from node.formats.fhir.search import LETTERS
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import await_acceptance_or_refusal
from node.hospital.member.stored_records import StoredRecordWorker, declare_progress
from node.hospital.records.conversion.plan import UNREADABLE
from node.hospital.records.ingest.executor import COMMIT_S
from node.hospital.records.ingest.planner import IngestError
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.ingest.service import IngestService
from node.hospital.records.ingest.uploads import UploadError
from node.hospital.records.labels.service import LabelKeyUnavailableError
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.ledger.contracts.record_state import load_versions, require_record

log = logging.getLogger("caretrace.custody")


class StoredLetterLabeller(StoredRecordWorker):
    """Its jobs are the versions of such letters."""

    name = "stored_letters"
    progress = declare_progress(
        "letters checked for their types",
        "how far the stored letters were checked for the labels of their [types](code-tables.md#document-types)",
    )

    def __init__(self, context: MemberContext, components: IngestComponents) -> None:
        super().__init__(context, components.fact_store.data_keys)
        self._components = components
        self._ingest = IngestService(components)

    @override
    def find(self, version: bytes) -> list[bytes]:
        """Return a letter that lacks the label or the category of its type."""
        if not (self._may_be_letter(version) and self._has_telling_type(version)):
            return []
        review = self._components.classification_reviewer.review(version)
        return [version] if review and not {"sensitivity", "category"}.isdisjoint(review.wrong) else []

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

    @override
    async def correct(self, record: bytes) -> bool:
        """Classify a letter again."""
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
