"""Recognises stored HL7 v2 messages, which only the patient and the custodian's own clinicians can get.

Beside its clinical facts, a message has addresses, relatives, insurance and state numbers. No consent names these.
"""

from caretrace.keys.encryption import BlobError, SealError
from caretrace.protocol.declaring import StateReader
from node.formats.analysis.contents import starts_like_hl7v2
from node.hospital.records.release.derived_release import DAMAGED
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.hospital.records.store.held_records import HeldRecords
from node.hospital.vault.errors import VaultError, VaultUnreachableError
from node.hospital.vault.lru_cache import BoundedCache
from node.ledger.contracts.entries import RecordEntry
from node.ledger.contracts.policy import RecordFacts
from node.ledger.contracts.record_state import load_versions, require_record

RAW_MESSAGE = "record.raw_message"
"""Derived records have all of its clinical content."""
NOT_CONVERTED = "record.not_converted"
"""It has more than its derived records, so it is a gap."""
_CACHED_MAX = 65_536


class RawMessageDetector:
    """Tells messages from other records. It blocks on the disk, and once for each older original on the vault."""

    def __init__(self, held: HeldRecords) -> None:
        self._held = held
        self._is_message = BoundedCache[bytes, bool](_CACHED_MAX)

    def refusal_for_others(
        self, state: StateReader, record: bytes, entry: RecordEntry, facts: RecordFacts
    ) -> str | None:
        """Return the code with which other hospitals are refused an original; empty for C-CDA, None for no original."""
        try:
            details = self._held.data_keys.describe(record, entry.pointer, entry.commitment).details
        except SealError:
            return None  # Its holders decide.
        has_role = details & ConversionRoleFlags.ORIGINAL.value
        # An original of release 0.7.0 has no role, but is linked to its derived records.
        if details & ConversionRoleFlags.DERIVED.value or not (has_role or facts.together):
            return None
        row = self._held.derivations.find_original(load_versions(state, record)[0])
        if not has_role and (row is None or row.is_fhir_allergy):
            return None
        code = RAW_MESSAGE if row and row.is_fully_derived else NOT_CONVERTED
        if row and row.version == record and row.is_message is not None:
            return code if row.is_message else ""
        return self._by_content(record, entry, code)

    def refusal_of_withdrawn_excerpt(self, state: StateReader, original: bytes) -> str:
        """Keep it with its hospital if it is a message's. It may quote a fact without that fact's labels."""
        return self._by_content(original, require_record(state, original), RAW_MESSAGE)

    def _by_content(self, record: bytes, entry: RecordEntry, code: str) -> str:
        if (is_message := self._is_message.get(record)) is None:
            try:
                is_message = starts_like_hl7v2(next(filter(None, self._held.content(record, entry)), b""))
            except VaultUnreachableError as error:
                return error.code
            except BlobError, SealError, VaultError:
                return DAMAGED
            self._is_message.put(record, is_message)
        return code if is_message else ""
