"""Detects that another member has lost announcements, by a watermark that both sides store.

The sender raises it after announcements. It is in the store's metadata, so it is gone after a restore or a repair,
and goes back with a rolled-back store.
"""

import logging
from typing import Annotated

import msgspec

from caretrace.protocol.codec import Form, Uint, Value
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.threads import in_thread
from node.hospital.vault.errors import VaultError
from node.hospital.vault.store import CustodyStore

log = logging.getLogger("caretrace.custody")


class WatermarkUpdate(Value, frozen=True):
    """Asks the receiver to store ``new``, if its watermark for the sender is at least ``expected``."""

    expected: Uint
    new: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]


WATERMARK_SERVICE: PeerRpcMethod[WatermarkUpdate, bool | None] = PeerRpcMethod(
    "custody.message-watermark", Form(WatermarkUpdate, 32), Form(bool | None, 8), 10.0, lambda _: None
)


class AnnouncementWatermarks:
    """This member's watermarks, as a sender and as a receiver."""

    def __init__(self, context: MemberContext, store: CustodyStore) -> None:
        self._context = context
        self._store = store

    async def is_complete_at(self, member: str) -> bool:
        """Tell whether a member confirms that it has all announcements."""
        sent = await self._sent_to(member)
        return not sent or bool(await self._update(member, sent, sent))

    async def advance(self, member: str, *, has_repeated_all: bool = False) -> bool | None:
        """Raise a member's watermark. Return whether it had the one before; None without a response."""
        sent = await self._sent_to(member)
        # A counter would repeat its values after a restore here.
        new = max(sent + 1, self._context.wall_ms())
        await in_thread(self._store.set_metadata, f"watermark to {member}", new)
        return await self._update(member, 0 if has_repeated_all else sent, new)

    async def _sent_to(self, member: str) -> int:
        return await in_thread(self._store.get_metadata, f"watermark to {member}", reads_only=True) or 0

    async def _update(self, member: str, expected: int, new: int) -> bool | None:
        return await WATERMARK_SERVICE.try_request(self._context.peers, member, WatermarkUpdate(expected, new))

    @WATERMARK_SERVICE.handler
    async def on_update(self, peer: str, update: WatermarkUpdate) -> bool | None:
        """Store a sender's watermark, unless announcements before it are missing here."""
        name = f"watermark from {peer}"
        try:
            stored = await in_thread(self._store.get_metadata, name, reads_only=True) or 0
            if update.expected <= stored < update.new:
                await in_thread(self._store.set_metadata, name, update.new)
        except VaultError as error:
            log.error("the watermark of the announcements of %s cannot be stored: %s", peer, error)
            return None
        return update.expected <= stored
