"""The reader's side of a disclosure: signs a list of records for a logged-in person, and unwraps the holder's keys."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from nacl.utils import random

from caretrace.keys.encryption import SealError, open_disclosed_keys
from caretrace.protocol.access import DISCLOSED_MAX, DiscloseRecords
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.signatures import public_key_of
from caretrace.protocol.transaction import encode_body, sign_body, transaction_id
from node.hospital.member.batching import run_concurrently
from node.hospital.member.custodian import NONCE_BYTES, ReleaseRefusedError
from node.hospital.records.release.fetcher import ASK_ANOTHER, CustodianUnreachableError
from node.hospital.records.release.read_messages import DisclosureRequest, DisclosureResponse
from node.hospital.services import NodeServices
from node.hospital.sso.users import TRANSACTION_LIFETIME_S, SentTransaction, UserWithKeys
from node.ledger.contracts.access_decisions import max_decisions_per_transaction
from node.ledger.contracts.entries import AccessEntry, load_member
from node.ledger.contracts.record_state import (
    legal_hold_access_end_s,
    load_holders,
    members_with_valid_copy,
    require_record,
)
from node.ledger.views.disclosure import Disclosure

ReadError = ReleaseRefusedError | CustodianUnreachableError


class DisclosedRecord(NamedTuple):
    """A record's access id and permit, its data key, and its ciphertext if the response had room for it."""

    access: bytes
    permit: AccessEntry
    key: bytes
    data: bytes | None


@dataclass(kw_only=True, slots=True)
class DisclosureReadOperation:
    """One read of records that have one patient and one custodian. It usually takes one transaction.

    Attributes:
        on_signed: gets each transaction and its records, before a holder sees it.
        results: by record, as far as the holders have answered.
        asked_holders: the members that were sent a request.
    """

    services: NodeServices
    user: UserWithKeys
    patient: bytes
    purpose: str
    emergency_id: bytes | None
    login: bytes
    on_signed: Callable[[SentTransaction, Sequence[bytes]], None]
    results: dict[bytes, DisclosedRecord | ReadError] = field(default_factory=dict)
    asked_holders: set[str] = field(default_factory=set)

    async def run(self, records: Sequence[bytes]) -> None:
        """Give each record a result."""
        state = self.services.ledger.state
        held_by = defaultdict[tuple[str, ...], list[bytes]](list)
        for record in records:
            held_by[self._holders_of(record)].append(record)
        most = max_decisions_per_transaction(state, self.patient, self.user.did, self.user.person.member)
        size = max(1, min(most, DISCLOSED_MAX))
        pages = [(names, some[at : at + size]) for names, some in held_by.items() for at in range(0, len(some), size)]
        await run_concurrently([partial(self._ask_holders, *page) for page in pages])

    def _holders_of(self, record: bytes) -> tuple[str, ...]:
        context = self.services.context
        if legal_hold_access_end_s(context.state, record, self.user.person, self.purpose, context.now_s()) is not None:
            return (context.member,)
        entry = require_record(context.state, record)
        holders = members_with_valid_copy(context.state, record, load_holders(context.state, record, entry))
        return holders or (entry.custodian,)

    async def _ask_holders(self, holders: Sequence[str], records: Sequence[bytes]) -> None:
        """Ask the custodian, and then the holders of copies for what it has lost or cannot send."""
        for holder in self.services.record_fetcher.reachable_first(holders):
            await self._ask_holder(holder, records)
            if not (records := [each for each in records if _may_be_elsewhere(self.results[each])]):
                return

    async def _ask_holder(self, holder: str, records: Sequence[bytes]) -> None:
        """Ask again without the records that the holder withholds, until each has a result."""
        self.asked_holders.add(holder)
        try:
            while records:
                response, committed = await self.services.record_fetcher.disclose(
                    holder, self._sign(holder, records), records
                )
                answered = self._unwrap(response, committed)
                self.results |= answered
                records = [each for each in records if each not in answered]
        except (ReleaseRefusedError, CustodianUnreachableError) as error:
            if error.code != "access.too_many" or len(records) == 1:
                self.results |= dict.fromkeys(records, error)
                return
            for half in (records[: len(records) // 2], records[len(records) // 2 :]):
                await self._ask_holder(holder, half)

    def _sign(self, holder: str, records: Sequence[bytes]) -> DisclosureRequest:
        context = self.services.context
        seed = self.user.keys.signing
        payload = DiscloseRecords(tuple(records), holder, self.purpose, self.emergency_id, self.login)
        signers = (public_key_of(seed), load_member(context.state, holder).service_key)
        until_s = context.now_s() + TRANSACTION_LIFETIME_S
        about = (context.custodian.chain_id, random(NONCE_BYTES), until_s, self.user.person.member, signers)
        body = encode_body(*about, DECLARED[DiscloseRecords].name, payload)
        self.on_signed(SentTransaction(transaction_id(body), until_s, envelope=b""), records)
        return DisclosureRequest(body, sign_body(body, seed), context.ledger.head.height)

    def _unwrap(
        self, response: DisclosureResponse, committed: Disclosure | None
    ) -> dict[bytes, DisclosedRecord | ReadError]:
        found: dict[bytes, DisclosedRecord | ReadError] = {
            each.record: ReleaseRefusedError(each.code, each.detail) for each in response.withheld
        }
        if committed is None:
            return found
        try:
            about = (response.sealed_keys, committed.transaction, len(response.contents))
            keys = open_disclosed_keys(self.user.keys.sealing, *about)
        except SealError as error:
            raise ReleaseRefusedError(error.code, f"cannot unwrap the custodian's data keys: {error}") from None
        permits = {permit.record: (access, permit) for access, permit in committed.permits().items()}
        for content, key in zip(response.contents, keys, strict=True):
            found[content.record] = DisclosedRecord(*permits[content.record], key, content.data)
        return found


def _may_be_elsewhere(result: DisclosedRecord | ReadError) -> bool:
    return isinstance(result, CustodianUnreachableError) or (
        isinstance(result, ReleaseRefusedError) and result.code in ASK_ANOTHER
    )
