"""Copies the metadata of accepted records to their new ids, when they must be registered again."""

from collections.abc import Mapping

from msgspec.structs import replace

from caretrace.protocol.ids import IdKind
from node.hospital.member.threads import in_thread
from node.hospital.records.ingest.fact_store import DeduplicationFactStore
from node.hospital.records.ingest.uploads import copy_entered_in_error_mark
from node.hospital.records.store.held_records import WholePartLinkService
from node.hospital.records.store.part_links import load_whole_part_links


async def copy_metadata_to_new_ids(
    fact_store: DeduplicationFactStore, links: WholePartLinkService, patient: bytes, new_ids: Mapping[bytes, bytes]
) -> None:
    """Copy facts, withdrawals and links. Without the links, an exclusion of a record would not cover its parts."""
    await in_thread(_copy_facts, fact_store, new_ids)
    stored = await in_thread(load_whole_part_links, fact_store.data_keys, patient)
    await links.add(patient, {(new_ids.get(whole, whole), new_ids.get(part, part)) for whole, part in stored.all})


def _copy_facts(fact_store: DeduplicationFactStore, new_ids: Mapping[bytes, bytes]) -> None:
    for old, new in new_ids.items():
        copy_entered_in_error_mark(fact_store.data_keys, old, new)
        if facts := fact_store.find(old):
            is_first = facts.first == IdKind.RECORD.id(old)
            fact_store.keep_new(new, replace(facts, first=IdKind.RECORD.id(new)) if is_first else facts)
