"""Closes the copies of a misfiled record: the same file, which somebody has added to that chart more than once.

Closing cannot be undone, and two people can have equal results. So a version is only closed if it has the same bytes,
and its clinical days may be the same. Records that merely say the same stay open, and the withdrawal names them.
"""

from itertools import takewhile

from caretrace.keys.encryption import BlobError, SealError
from node.formats.analysis.identity_keys import new_content_hasher
from node.hospital.member.threads import in_thread
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.executor import IngestExecutor
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.hospital.records.store.held_records import read_record_categories_and_dates
from node.hospital.vault.errors import BlobDamagedError, BlobNotFoundError
from node.ledger.contracts.entries import RECORDS


async def close_copies(
    components: IngestComponents,
    chart: IngestRecordLookup,
    misfiled: bytes,
    right_patient: bytes | None,
    *,
    closed_by: bytes | None,
) -> tuple[str, ...]:
    """Close the copies of a misfiled version, and return them. The caller must hold the patient's lock.

    A copy that was corrected since keeps its later versions. ``closed_by`` is the withdrawal, if the record was closed
    before. Whoever has added the file after that says that it is this patient's too, so that copy stays open.
    """
    executor = IngestExecutor(components)
    closed = []
    for copy in await in_thread(chart.with_content_of, misfiled):
        await executor.newest(chart, copy.record)
        versions = chart.ids(copy.record)
        if closed_by is not None and await in_thread(_is_open_and_later, components, versions[0], closed_by):
            continue
        count = await in_thread(_count_repeating, components, chart, copy.record, misfiled)
        if count == len(versions):
            await executor.withdraw_misfiled(chart, copy.record, right_patient)
        elif count:
            await executor.block_misfiled(chart, versions[:count], count, right_patient)
        if count:
            closed.append(copy.record)
    return tuple(closed)


def _is_open_and_later(components: IngestComponents, version: bytes, withdrawal: bytes) -> bool:
    added, withdrawn = (RECORDS.get(components.ledger.state, each) for each in (version, withdrawal))
    is_later = added is not None and withdrawn is not None and added.height > withdrawn.height
    return is_later and not components.holds.is_misfiled(version)


def _count_repeating(components: IngestComponents, chart: IngestRecordLookup, record: str, misfiled: bytes) -> int:
    """Count a record's first versions that are the misfiled file, or withdraw it. This blocks."""
    known = chart.versions(record)
    first, *later = chart.ids(record)

    def repeats(version: bytes) -> bool:
        facts = known[version].facts if version in known else None
        return bool(facts and facts.withdrawn) or _is_same_file(components, version, misfiled)

    return 1 + len([*takewhile(repeats, later)]) if _is_same_file(components, first, misfiled) else 0


def _is_same_file(components: IngestComponents, one: bytes, other: bytes) -> bool:
    held = components.held
    digests = set[bytes]()
    days = list[tuple[int, int]]()
    for version in (one, other):
        entry = RECORDS.get(components.ledger.state, version)
        if entry is None or ConversionRoleFlags.DERIVED in held.derivations.role_of(entry):
            return False
        hasher = new_content_hasher()
        try:
            days.append(read_record_categories_and_dates(entry, held.locate(version, entry)).days)
            for piece in held.content(version, entry):
                hasher.update(piece)
        except BlobError, SealError, BlobDamagedError, BlobNotFoundError:
            return False  # It cannot be compared, so the withdrawal only names it.
        digests.add(hasher.digest())
    return len(digests) == 1 and max(first for first, _ in days) <= min(last for _, last in days)
