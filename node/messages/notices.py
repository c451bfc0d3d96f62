"""Writes the notices that need no officer. Each has an id that follows from its subject, so none is written twice."""

from collections.abc import Callable, Sequence

import msgspec

from caretrace.answers.product import RecallNotice
from caretrace.keys.did import parse_did
from caretrace.protocol.codec import tagged_digest
from caretrace.protocol.product import LotRecalled, UnitDispensed, UnusableDispensed
from node.member.context import MemberContext
from node.member.followers import CommittedBlock, SingleJob
from node.member.threads import in_thread
from node.messages.store import Details, Message, MessageStore

ListRecalls = Callable[[], Sequence[RecallNotice]]


def notice(kind: str, details: Details, time_ms: int, *subject: object) -> Message:
    """Return a notice. Two of the same kind and ``subject`` are the same one."""
    digest = tagged_digest(b"CARETRACE/notice/1", msgspec.json.encode((kind, *subject)))
    return Message(id=digest[:16], kind=kind, time_ms=time_ms, details=details)


class RecallNotices(SingleJob):
    """Tells each patient who got a recalled pack or device from this member. A more serious recall is a new notice."""

    name = "recall_notices"
    # Implants that are known only by their lot are in no block.
    rescan_s = 3600.0
    needs_current_ledger = True

    def __init__(self, context: MemberContext, store: MessageStore, list_recalls: ListRecalls) -> None:
        """``list_recalls`` blocks, and returns the recalls that concern this member."""
        super().__init__(context)
        self._store = store
        self._list_recalls = list_recalls

    def keys_in(self, block: CommittedBlock) -> list[None]:
        """Look after a recall, and after a pack that was given out during an outage."""
        return [
            None
            for call, event in block.events("product.")
            if isinstance(event, LotRecalled | UnusableDispensed)
            or (isinstance(event, UnitDispensed) and call.method.name == "product.dispense/2")
        ]

    async def do(self) -> bool:
        """Write the missing notices."""
        for recall in await in_thread(self._list_recalls, reads_only=True):
            product = recall.product
            name = " ".join(filter(None, (product.name, product.strength))) if product else f"GTIN {recall.gtin}"
            for did in dict.fromkeys((*recall.patients, *recall.possibly)):
                details = Details(about=name[:512], reference=recall.lot, is_uncertain=did in recall.possibly)
                subject = (recall.gtin, recall.lot, recall.level, details.is_uncertain)
                await self._store.add(parse_did(did), notice("recall", details, self._context.wall_ms(), *subject))
        return True
