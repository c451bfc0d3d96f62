"""The reader's side of a disclosure: signs a list of records for a logged-in person, and unwraps the holder's keys.

* Every record gets a result: its key, or the reason why it has none.
* The caller learns of each signed transaction before a holder can commit it.
* Each attempt is a new transaction, without the records that the holder has withheld.

A *disclosure* is one transaction that both requests and serves records, so a read takes one block. The reader signs it
first. A *holder*, which is the custodian or a member with a copy, adds its signature and submits it. ``access`` calls
this module, and has the other way to read, by permits.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from nacl.utils import random

from caretrace.keys.encryption import SealError, open_disclosed_keys
from caretrace.protocol.access import DISCLOSED_MAX, DiscloseRecords
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.outage import encode_request
from caretrace.protocol.signatures import public_key_of
from caretrace.protocol.transaction import encode_body, sign_body, transaction_id
from node.hospital.member.batching import run_concurrently
from node.hospital.member.custodian import NONCE_BYTES, ReleaseRefusedError
from node.hospital.records.release.fetcher import ASK_ANOTHER, CustodianUnreachableError
from node.hospital.records.release.outage import NO_OUTAGE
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
        by_request: the requests are those of ``caretrace.protocol.outage``.
        asked_holders: the members that were sent a request.
    """

    services: NodeServices
    user: UserWithKeys
    patient: bytes
    purpose: str
    emergency_id: bytes | None
    login: bytes
    on_signed: Callable[[SentTransaction, Sequence[bytes]], None]
    by_request: bool = False
    results: dict[bytes, DisclosedRecord | ReadError] = field(default_factory=dict)
    asked_holders: set[str] = field(default_factory=set)

    async def run(self, records: Sequence[bytes]) -> None:
        """Give each record a result."""
        if self.emergency_id is None:
            await self._read(records)
            return
        await self._read_in_emergency(self.emergency_id, records)
        # The quorum has gone meanwhile, or a holder has one and has not admitted the late emergency.
        if left := [each for each in records if _needs_other_way(self.results.get(each))]:
            if self.by_request:
                await self.services.emergency_opener.make_ordinary(self.emergency_id)
            await self._read_in_emergency(self.emergency_id, left)

    async def _read_in_emergency(self, case: bytes, records: Sequence[bytes]) -> None:
        self.emergency_id, self.by_request = await self.services.emergency_opener.way_to_read(case)
        if self.by_request:
            await self._read(records)
        else:
            await self.services.context.quorum.unless_outage(partial(self._read, records))

    async def _read(self, records: Sequence[bytes]) -> None:
        state = self.services.ledger.state
        held_by = defaultdict[tuple[str, ...], list[bytes]](list)
        now_s = self.services.context.now_s()
        for record in records:
            held_by[self._holders_of(record, now_s)].append(record)
        decisions_max = max_decisions_per_transaction(state, self.patient, self.user.did, self.user.person.member)
        page_length = max(1, min(decisions_max, DISCLOSED_MAX))
        jobs = []
        for holders, held_records in held_by.items():
            for start in range(0, len(held_records), page_length):
                page = held_records[start : start + page_length]
                jobs.append(partial(self._ask_holders, holders, page))
        await run_concurrently(jobs)

    def _holders_of(self, record: bytes, now_s: int) -> tuple[str, ...]:
        context = self.services.context
        state = context.state
        if legal_hold_access_end_s(state, record, self.user.person, self.purpose, now_s) is not None:
            return (context.member,)  # For a legal claim, a hospital reads only its own copy.
        entry = require_record(state, record)
        holders = members_with_valid_copy(state, record, load_holders(state, record, entry))
        return holders or (entry.custodian,)

    async def _ask_holders(self, holders: Sequence[str], records: Sequence[bytes]) -> None:
        """Ask the custodian, and then the holders of copies for what it has lost or cannot send."""
        for holder in self.services.record_fetcher.reachable_first(holders):
            await self._ask_holder(holder, records)
            records = [record for record in records if _may_be_elsewhere(self.results[record])]
            if not records:
                return

    async def _ask_holder(self, holder: str, records: Sequence[bytes]) -> None:
        """Ask again without the records that the holder withholds, until each has a result."""
        self.asked_holders.add(holder)
        fetcher = self.services.record_fetcher
        disclose = fetcher.disclose_in_outage if self.by_request else fetcher.disclose
        try:
            while records:
                request = self._sign(holder, records)
                response, committed = await disclose(holder, request, records)
                answered = self._unwrap(response, committed)
                self.results |= answered
                records = [record for record in records if record not in answered]
        except (ReleaseRefusedError, CustodianUnreachableError) as error:
            # The ledger will not decide about so many records at once.
            if error.code == "access.too_many" and len(records) > 1:
                middle = len(records) // 2
                await self._ask_holder(holder, records[:middle])
                await self._ask_holder(holder, records[middle:])
            else:
                self.results |= dict.fromkeys(records, error)

    def _sign(self, holder: str, records: Sequence[bytes]) -> DisclosureRequest:
        context = self.services.context
        seed = self.user.keys.signing
        payload = DiscloseRecords(tuple(records), holder, self.purpose, self.emergency_id, self.login)
        signers = (public_key_of(seed), load_member(context.state, holder).service_key)
        until_s = context.now_s() + TRANSACTION_LIFETIME_S
        chain_id = context.custodian.chain_id
        payer = self.user.person.member
        if self.by_request:
            body = encode_request(chain_id, random(NONCE_BYTES), context.now_s(), payer, signers, payload)
        else:
            method = DECLARED[DiscloseRecords].name
            body = encode_body(chain_id, random(NONCE_BYTES), until_s, payer, signers, method, payload)
        self.on_signed(SentTransaction(transaction_id(body), until_s, envelope=b""), records)
        return DisclosureRequest(body, sign_body(body, seed), context.ledger.head.height)

    def _unwrap(
        self, response: DisclosureResponse, committed: Disclosure | None
    ) -> dict[bytes, DisclosedRecord | ReadError]:
        results: dict[bytes, DisclosedRecord | ReadError] = {
            refusal.record: ReleaseRefusedError(refusal.code, refusal.detail) for refusal in response.withheld
        }
        if committed is None:
            return results
        try:
            keys = open_disclosed_keys(
                self.user.keys.sealing, response.sealed_keys, committed.transaction, len(response.contents)
            )
        except SealError as error:
            raise ReleaseRefusedError(error.code, f"cannot unwrap the custodian's data keys: {error}") from None
        permits = {permit.record: (access, permit) for access, permit in committed.permits().items()}
        for content, key in zip(response.contents, keys, strict=True):
            access, permit = permits[content.record]
            results[content.record] = DisclosedRecord(access, permit, key, content.data)
        return results


def _needs_other_way(result: DisclosedRecord | ReadError | None) -> bool:
    return result is None or (isinstance(result, ReleaseRefusedError) and result.code == NO_OUTAGE)


def _may_be_elsewhere(result: DisclosedRecord | ReadError) -> bool:
    if isinstance(result, ReleaseRefusedError):
        return result.code in ASK_ANOTHER
    return isinstance(result, CustodianUnreachableError)
