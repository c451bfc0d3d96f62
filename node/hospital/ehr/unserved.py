"""Names the records that no member serves any more, because their hospital has left the network without a successor."""

from collections import defaultdict
from collections.abc import Awaitable, Callable

from caretrace.answers.gaps import RecordGap
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.ids import IdKind
from node.hospital.ehr.sync_triggers import types_in_categories
from node.hospital.member.threads import in_thread
from node.hospital.records.labels.sensitive import current_records
from node.ledger.contracts.entries import CUSTODIANS
from node.ledger.contracts.record_state import load_holders, load_record_classification, serving_members
from node.ledger.contracts.signers import active_member_or_successor
from node.summary_definition import CHART_TYPES


async def gaps_of_departed_members(
    state: StateReader, patient: bytes, is_visible: Callable[[bytes], Awaitable[bool]]
) -> list[RecordGap]:
    """Return a gap for each hospital with such records, among those that the reader may know of."""
    if all(active_member_or_successor(name, state) for name in CUSTODIANS.get(state, patient)):
        return []
    records = defaultdict[str, list[str]](list)
    categories = defaultdict[str, set[str]](set)
    for record, member, names in await in_thread(_unserved, state, patient, reads_only=True):
        if await is_visible(record):
            records[member].append(IdKind.RECORD.id(record))
            categories[member].update(names)
    return [
        RecordGap(member=member, cause="left", types=types_in_categories(categories[member], CHART_TYPES), records=each)
        for member, each in sorted(records.items())
    ]


def _unserved(state: StateReader, patient: bytes) -> list[tuple[bytes, str, tuple[str, ...]]]:
    """Return each such record with its custodian and its categories."""
    return [
        (record, entry.custodian, load_record_classification(state, record, entry).categories)
        for record, entry in current_records(state, patient)
        if not serving_members(state, load_holders(state, record, entry))
    ]
