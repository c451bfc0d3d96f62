"""The operator's routes for the HL7 v2 inbox. None returns a message's content."""

import logging
from heapq import nsmallest
from typing import Annotated

from fastapi import Query, Request

from caretrace.answers.source import InboxChange, InboxListing, InboxMessage
from caretrace.operations import source as operations
from caretrace.operations.source import MessagesToDiscard, MessagesToRetry
from node.formats.fhir.patient_matching import sanitise_text
from node.hospital.ehr.hl7.inbox_store import InboxEntry
from node.hospital.services import NodeServices
from node.ledger.views.rendering import format_time_ms
from node.servers.api.responses import RETRY_AFTER_S, ProblemError, read_body
from node.servers.api.routes import JSON, DisclosureLevel, route

PREFIX_MIN = 4

log = logging.getLogger("caretrace.source")


class Hl7InboxRoutes:
    """Lists, retries and discards the messages that are not carried out yet."""

    def __init__(self, services: NodeServices) -> None:
        self._ehr = services.ehr

    @route(operations.INBOX.name, reveals=DisclosureLevel.IDENTITY)
    async def source_inbox(self, limit: Annotated[int, Query(ge=1, le=10_000)] = 200) -> InboxListing:
        """The HL7 v2 messages that are not carried out yet: first those that have failed, and the oldest first."""
        queue = await self._ehr.inbox.load()
        listed = nsmallest(limit, queue.entries.values(), key=lambda each: (each.failure is None, each.serial))
        return InboxListing(messages=[*map(_shown, listed)], waiting=queue.waiting_count, parked=len(queue.parked))

    @route(operations.RETRY_MESSAGES.name, reveals=DisclosureLevel.NOTHING, body=JSON.of(MessagesToRetry), status=202)
    async def retry_messages(self, request: Request) -> InboxChange:
        """Have some ``messages`` of the inbox tried again now. Without any, all that have failed."""
        body = await read_body(request, MessagesToRetry)
        queue = await self._ehr.inbox.load()
        ids = await self._resolve(body.messages) or [each.id for each in queue.entries.values() if each.failure]
        self._ehr.inbox.retry(ids)
        return InboxChange(count=len(ids))

    @route(operations.DISCARD_MESSAGES.name, reveals=DisclosureLevel.NOTHING, body=JSON.of(MessagesToDiscard))
    async def discard_messages(self, request: Request) -> InboxChange:
        """Destroy some ``messages`` of the inbox. With ``leaves_gap``, readers see a gap until they are sent again."""
        body = await read_body(request, MessagesToDiscard)
        ids = await self._resolve(body.messages)
        for each in ids:
            if not await self._ehr.inbox.discard(each, leaves_gap=body.leaves_gap):
                detail = f"the node is carrying out message {each} at this moment"
                raise ProblemError(503, "http.busy", detail, hint="try again", retry_after_s=RETRY_AFTER_S)
            log.warning("the operator has discarded message %s of the inbox", each)
        return InboxChange(count=len(ids))

    async def _resolve(self, prefixes: list[str]) -> list[str]:
        entries = (await self._ehr.inbox.load()).entries
        ids = list[str]()
        for prefix in (each.strip().lower() for each in prefixes):
            found = [each for each in entries if each.startswith(prefix)]
            if len(found) != 1 or len(prefix) < PREFIX_MIN:
                what = "is too short" if found else "is not in the inbox"
                detail = f"the id {sanitise_text(prefix)} {what}"
                raise ProblemError(400, "request.invalid", detail, field="messages", hint="see: caretrace source inbox")
            ids += found
        return [*dict.fromkeys(ids)]


def _shown(entry: InboxEntry) -> InboxMessage:
    return InboxMessage(
        message=entry.id,
        received=format_time_ms(entry.received_ms),
        type=sanitise_text(f"{entry.kind}^{entry.event}".rstrip("^")),
        control_id=sanitise_text(entry.control_id),
        numbers=[*map(sanitise_text, entry.mrns)],
        state="parked" if entry.is_parked else "waiting",
        code=entry.failure.code if entry.failure else None,
        detail=entry.failure.detail if entry.failure else None,
    )
