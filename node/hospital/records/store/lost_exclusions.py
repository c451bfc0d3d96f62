"""Keeps an exclusion in force when the custodian has lost the record that it names.

An exclusion of a record also covers its wholes and parts, and the same content under another id. Only the custodian
knows which records these are, and it loses that knowledge with the record. So it then treats every record that may be
one of them as if it were. Everything here blocks on the disk.

A lost version still has its *outline*: what its entry and pointer on the ledger tell. Its *facts* are the digests by
which ingest recognises it (``identity_index``). A record is closed with a lost one if it may be its whole or part
(``_may_be_linked``), if it may be the same content (``_may_repeat``), or if it is the same converted fact.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from caretrace.protocol.declaring import StateReader
from node.hospital.records.store.derivation_table import (
    NO_SOURCES,
    ConversionRoleFlags,
    DerivationTable,
    read_row_unless_damaged,
)
from node.hospital.records.store.id_checks import (
    compared_content,
    has_id_check,
    is_blob_id_of_content,
    is_blob_id_of_resource,
)
from node.hospital.records.store.identity_index import FACTS, VersionDeduplicationFacts
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import DataKeyDamagedError
from node.ledger.contracts.record_state import load_versions

# A lost record with only these categories is neither a report nor a letter, so no result or attachment is its part.
_WITHOUT_PARTS = frozenset({"allergy", "condition", "immunization", "procedure", "medication", "device"})
_LETTERS = frozenset({"document", "note"})
_PART_TYPES = frozenset({"", "Binary", "DiagnosticReport", "DocumentReference", "Media", "Observation"})
"""The types that reports and letters have as parts. The empty one is a file that is no FHIR resource."""


@dataclass(frozen=True, kw_only=True)
class LedgerRecordSummary:
    """What the ledger tells a custodian about a version, also after its loss."""

    categories: frozenset[str]
    days: tuple[int, int]
    size_bytes: int
    height: int
    time_ms: int
    blob: bytes
    role: ConversionRoleFlags


OutlineLookup = Callable[[bytes], LedgerRecordSummary | None]
"""Returns the outline of a version; None unless this member has ingested it."""


def is_version_lost(data_keys: DataKeyStore, version: bytes) -> bool:
    """Tell whether a version that this member has ingested is gone with its facts. An erasure leaves the facts."""
    return not data_keys.has(version) and not _facts_of(data_keys, version)


def is_lost_version_reingested(
    state: StateReader, data_keys: DataKeyStore, version: bytes, outline_of: OutlineLookup
) -> bool:
    """Tell whether a later version that is here has the content of a lost one.

    Without facts, it must pass the check of its content, have its length, or be a conversion of the same fact.
    """
    later = _later_versions(state, data_keys, version)
    if later and (content := content_digest(data_keys, version)):
        return any(content_digest(data_keys, each) == content for each in later)
    lost = outline_of(version) if later else None
    if lost is None:
        return False
    has_its_length = any(each and each.size_bytes == lost.size_bytes for each in map(outline_of, later))
    return has_its_length or _has_its_content(data_keys, lost, later) or _is_converted_again(data_keys, lost, later)


def is_return_guessed(state: StateReader, data_keys: DataKeyStore, version: bytes, outline_of: OutlineLookup) -> bool:
    """Tell whether only its length says that a later version is a lost one. It may be another content.

    A conversion is no such case. If another message fills a lost original, the facts of the real one stay lost.
    """
    later = _later_versions(state, data_keys, version)
    lost = outline_of(version) if later and not content_digest(data_keys, version) else None
    if lost is None or lost.role & (ConversionRoleFlags.ORIGINAL | ConversionRoleFlags.DERIVED):
        return False
    if _has_its_content(data_keys, lost, later):
        return False

    def is_identified(each: bytes, blob: bytes) -> bool:
        """Ingest has compared the ids of both, or a withdrawal has named its record."""
        known = _facts_of(data_keys, each)
        is_withdrawal = bool(known and known.facts and known.facts.withdrawn)
        return is_withdrawal or (has_id_check(data_keys.digest, lost.blob) and has_id_check(data_keys.digest, blob))

    outlines = ((each, outline_of(each)) for each in later)
    alike = [(each, own.blob) for each, own in outlines if own and own.size_bytes == lost.size_bytes]
    return bool(alike) and not any(is_identified(*each) for each in alike)


def _later_versions(state: StateReader, data_keys: DataKeyStore, version: bytes) -> list[bytes]:
    """Return the versions after one whose keys are here."""
    versions = load_versions(state, version)
    return [each for each in versions[versions.index(version) + 1 :] if data_keys.has(each)]


def _has_its_content(data_keys: DataKeyStore, lost: LedgerRecordSummary, versions: Iterable[bytes]) -> bool:
    """Tell whether one of some versions passes the check of a lost one's content."""
    known = (_facts_of(data_keys, version) for version in versions)
    contents = (compared_content(each.facts) for each in known if each and each.facts)
    return any(is_blob_id_of_content(data_keys.digest, lost.blob, each) for each in contents)


def _is_converted_again(data_keys: DataKeyStore, lost: LedgerRecordSummary, versions: Iterable[bytes]) -> bool:
    """Tell whether one of some versions is the fact that a lost one was. Another release may word it differently."""
    if ConversionRoleFlags.DERIVED not in lost.role:
        return False
    table = DerivationTable(data_keys)
    sources = (read_row_unless_damaged(table.sources_of, version) or NO_SOURCES for version in versions)
    return any(is_blob_id_of_resource(data_keys.digest, lost.blob, each.name) for each in sources)


class _DeniedVersion(NamedTuple):
    """A denied version. ``has_links`` says that its wholes and parts are known again."""

    version: bytes
    outline: LedgerRecordSummary
    has_links: bool


class LostDeniedRecords:
    """The denied records of one patient that this member has lost."""

    def __init__(
        self,
        state: StateReader,
        data_keys: DataKeyStore,
        denied: Iterable[bytes],
        outline_of: OutlineLookup,
        *,
        has_links: bool,
    ) -> None:
        """Check the ``denied`` records. Without ``has_links``, the links of all of them are lost."""
        self._state = state
        self._data_keys = data_keys
        self._outline_of = outline_of
        self._denied_versions = list[_DeniedVersion]()
        for version in {each for record in denied for each in load_versions(state, record)}:
            if (not has_links or is_version_lost(data_keys, version)) and (outline := outline_of(version)):
                is_back = has_links and is_lost_version_reingested(state, data_keys, version, outline_of)
                self._denied_versions.append(_DeniedVersion(version, outline, is_back))

    def __bool__(self) -> bool:
        """Tell whether any record may be blocked as a precaution."""
        return bool(self._denied_versions)

    @property
    def blocks_others(self) -> bool:
        """Whether records are blocked as a precaution until a lost one returns."""
        return not all(each.has_links for each in self._denied_versions)

    def together(self, record: bytes, linked: Iterable[bytes]) -> set[bytes]:
        """Return all versions of the lost records whose exclusions must also cover a record with these known links."""
        own = self._outline_of(record) if self._denied_versions else None
        # A reader must learn that a record is lost, and it has no content to protect.
        if own is None or not self._data_keys.has(record):
            return set()
        known = _facts_of(self._data_keys, record)
        with_linked = [record, *linked]
        outlines = [*filter(None, map(self._outline_of, with_linked))]
        return {
            version
            for denied_version in self._denied_versions
            if _may_be_linked(own, known, denied_version)
            or any(_may_repeat(each, denied_version) for each in outlines)
            or _is_converted_again(self._data_keys, denied_version.outline, with_linked)
            for version in load_versions(self._state, denied_version.version)
        }


def _may_repeat(own: LedgerRecordSummary, denied_version: _DeniedVersion) -> bool:
    """Tell whether a record may be the lost one, sent again. The one that has filled it may have been a lookalike."""
    lost = denied_version.outline
    overlaps = own.days[0] <= lost.days[1] and lost.days[0] <= own.days[1]
    is_alike = own.height > lost.height and overlaps and not own.categories.isdisjoint(lost.categories)
    return is_alike and (not denied_version.has_links or own.size_bytes == lost.size_bytes)


def _may_be_linked(
    own: LedgerRecordSummary, known: VersionDeduplicationFacts | None, denied_version: _DeniedVersion
) -> bool:
    """Tell whether a record may be a whole or a part of a lost one. ``own`` and ``known`` describe that record."""
    lost = denied_version.outline
    if denied_version.has_links:
        return False
    # A record of unknown content may be linked to anything, and any whole may have had the lost one as its part.
    if known is None or known.facts is None or known.facts.parts:
        return True
    # A part is not younger than its whole, in any time zone.
    last_day = datetime.fromtimestamp(lost.time_ms // 1000, UTC) + timedelta(days=1)
    if own.days[0] > max(int(last_day.strftime("%Y%m%d")), lost.days[0]):
        return False
    if known.facts.type == "Medication":
        return "medication" in lost.categories
    if known.facts.type in _PART_TYPES:
        return not lost.categories <= _WITHOUT_PARTS
    # A letter has the categories of its sections.
    return not lost.categories.isdisjoint(_LETTERS) and not own.categories.isdisjoint(lost.categories)


def content_digest(data_keys: DataKeyStore, version: bytes) -> str:
    """Return the digest of a version's content; empty if it is unknown."""
    known = _facts_of(data_keys, version)
    return known.facts.content if known and known.facts else ""


def _facts_of(data_keys: DataKeyStore, version: bytes) -> VersionDeduplicationFacts | None:
    try:
        return FACTS.open(data_keys).get_or_fail(version)
    except DataKeyDamagedError:
        return None
