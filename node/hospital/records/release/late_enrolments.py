"""Lets a clinician log in for the first time, or with an expired enrolment, while no block is coming.

Her hospital signs the ordinary enrolment, and the links to her former DIDs. Together they are a *late enrolment*. Each
node that answers stores it, puts it to the ledger's rules, and keeps the writes as provisional entries. That gives the
hospital nothing new, because it may enrol anybody. Without a block, she can only read in an emergency.

* **The links travel with it**, in one message and one row. So patients' blocks of her former DIDs bind her first read.
* **A new account of a revoked person is refused.** With a quorum, her hospital could revoke it too.
* Each node that has it submits it when there is a quorum. Her emergencies and reads are reported after it.
* The transactions expire within a day. Her hospital has both keys, and signs them again. The others drop them then.

Example: east and west are down. Dr Ito logs in at south for the first time, and opens an emergency. North has her late
enrolment, and serves her an allergy. East returns. The ledger gets the enrolment, the emergency, and then the read.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Annotated, override

import msgspec
import trio
from nacl.utils import random

from caretrace.protocol.codec import DecodeError, Form
from caretrace.protocol.declaring import DECLARED, StateReader, Writes
from caretrace.protocol.people import FORMER_DIDS_MAX, EnrolWithKeeper, SetFormerDids
from caretrace.protocol.refusals import refusal_of
from caretrace.protocol.signatures import SignatureError, public_key_of
from caretrace.protocol.transaction import (
    ENVELOPE_BYTES_MAX,
    LIFETIME_S_MAX,
    Transaction,
    decode_transaction,
    encode_body,
    encode_envelope,
    sign_body,
)
from node.hospital.member.batching import run_concurrently
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import NONCE_BYTES, SERVED_TIMEOUT_S, ReleaseRefusedError, wait_for_outcome
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import SingleJobWorker
from node.hospital.people.staff_links import ABOUT_STAFF, BY_PRACTITIONER, plan_link
from node.hospital.records.release.simulation import simulate_transaction
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import VaultError, VaultUnreachableError
from node.hospital.vault.table_rules import Merge, prefer_own
from node.hospital.vault.tables import Table
from node.ledger.contracts.entries import MEMBER_NAMES, PEOPLE, Practitioner
from node.ledger.contracts.former_dids import load_former_dids
from node.ledger.contracts.rule import ContractError, StateOverlay
from node.ledger.contracts.signers import active_members_or_successors

log = logging.getLogger("caretrace.logins")

SPARE_S = 3600
"""Clocks differ, so a late enrolment ends this much before it could, and is signed again this much before its end."""
TELL_S = 0.5
KEPT_FOR_EACH_MEMBER = 1000

LATE_ENROLMENTS = Table(
    "outagestaff",
    BY_PRACTITIONER,
    list[bytes],
    content="the signed enrolment of a login without a quorum, and its links, until the ledger has them",
    on_damage="fail",
    at_merger=Merge(prefer_own),
    at_forget=ABOUT_STAFF,
    after_restore="backup",
)
_Envelopes = Annotated[tuple[bytes, ...], msgspec.Meta(min_length=1, max_length=FORMER_DIDS_MAX + 2)]
ENROLMENT_SERVICE: PeerRpcMethod[tuple[bytes, ...], bool] = PeerRpcMethod(
    "custody.outage_enrolment", Form(_Envelopes, ENVELOPE_BYTES_MAX), Form(bool, 1), 3.0, lambda _: False
)
"""Takes the envelopes of an enrolment and its links. The response says whether the member has stored them."""

type _Late = Sequence[Transaction]
"""The enrolment, and then its links."""


class LateEnrolments(SingleJobWorker):
    """Keeps the late enrolments of all members until the ledger has them.

    Attributes:
        on_change: derives the provisional entries again.
        find_seed: returns the signing key that this node keeps for a DID. It blocks.
    """

    name = "outage_enrolments"
    retry_s = 1.0
    follows_blocks = False

    def __init__(self, context: MemberContext, data_keys: DataKeyStore, foreseen: Callable[[], StateReader]) -> None:
        """``foreseen`` returns the ledger's state after the restrictions that are still pending."""
        super().__init__(context)
        self._rows = LATE_ENROLMENTS.open(data_keys)
        self._foreseen = foreseen
        self.on_change: Callable[[], None] = lambda: None
        self.find_seed: Callable[[bytes], bytes | None] = lambda _: None
        self._kept: dict[bytes, _Late] = {}
        self._told: set[tuple[bytes, str]] = set()

    @property
    def is_needed(self) -> bool:
        """Whether there is a late enrolment."""
        return bool(self._kept)

    def is_owed(self, did: bytes) -> bool:
        """Tell whether the ledger lacks a part of somebody's late enrolment."""
        return bool(self._missing(self._kept.get(did, ())))

    def is_being_revoked(self, did: bytes) -> bool:
        """Tell whether a late enrolment hides a revocation that is pending here."""
        return did in self._kept and _is_revoked(self._foreseen(), did)

    def entries(self, state: StateReader) -> Iterator[Writes]:
        """Yield the provisional entries. Each late enrolment counts whole, or not at all."""
        for late in self._kept.values():
            try:
                yield self._execute(self._missing(late), state).writes()
            except ContractError as error:
                log.debug("a late enrolment no longer counts: %s", error.code)

    # --- Accepting ----------------------------------------------------------------------------------------------------

    async def enrol(self, payload: EnrolWithKeeper, seed: bytes, former: Sequence[bytes]) -> None:
        """Enrol one of this member's logins, and link it to the DIDs that the same person has had.

        Raises:
            ReleaseRefusedError: the ledger would refuse it, the person is revoked, or it cannot be stored.
            StaffLinkError: the person would have too many DIDs.
        """
        enrolment = self._signed(payload, seed)
        state = self._judged([enrolment])
        links = plan_link(state, self._context.member, [_did_of([enrolment]), *former]) if former else []
        await self._keep([enrolment, *map(self._signed, links)])
        # A revocation goes first into a block, and would fail there. It waits only for an enrolment that is pending.
        await self._context.submit([enrolment.envelope])
        with trio.move_on_after(TELL_S):
            await self._tell_members()

    @ENROLMENT_SERVICE.handler
    async def on_enrolment(self, peer: str, envelopes: tuple[bytes, ...]) -> bool:
        """Keep another member's late enrolment."""
        try:
            await self._keep(self._verified(peer, envelopes))
        except (DecodeError, SignatureError, ReleaseRefusedError) as error:
            log.warning("an enrolment that %s has made without a quorum is refused: %s", peer, error.code)
            return False
        return True

    def _verified(self, peer: str, envelopes: Sequence[bytes]) -> _Late:
        context = self._context
        late = [*map(decode_transaction, envelopes)]
        for place, each in enumerate(late):
            each.verify_signatures()
            is_expected = isinstance(each.arguments, SetFormerDids if place else EnrolWithKeeper)
            is_timely = 0 <= each.body.not_after_s - context.now_s() <= LIFETIME_S_MAX
            if not (is_expected and is_timely) or (each.body.chain_id, each.body.payer) != (self._chain_id, peer):
                raise ReleaseRefusedError("request.invalid", "this is no enrolment of that member")
        if sum(each[0].body.payer == peer for each in self._kept.values()) >= KEPT_FOR_EACH_MEMBER:
            raise ReleaseRefusedError("outage.too_many", "that member has made too many")
        return late

    async def _keep(self, late: _Late) -> None:
        did = _did_of(late)
        state = self._judged(late)
        is_new = PEOPLE.get(self._context.ledger.state, did) is None
        if is_new and any(_is_revoked(state, each) for each in load_former_dids(state, did)):
            raise ReleaseRefusedError("identity.revoked", "the hospital has ended this person's enrolment")
        try:
            with trio.CancelScope(shield=True):
                await in_thread(self._rows.put, did, [each.envelope for each in late])
        except VaultError as error:
            log.error("a login without a quorum is refused, because its enrolment cannot be stored: %s", error)
            raise ReleaseRefusedError(VaultUnreachableError.code, "the enrolment cannot be stored; try again") from None
        self._kept[did] = late
        self._told = {each for each in self._told if each[0] != did}
        self.on_change()
        self.enqueue(None)

    def _judged(self, late: _Late) -> StateReader:
        try:
            return self._execute(self._missing(late), self._foreseen())
        except ContractError as error:
            raise ReleaseRefusedError(error.code, refusal_of(error.code).text(error.data)) from None

    def _execute(self, transactions: _Late, state: StateReader) -> StateOverlay:
        after = StateOverlay(state)
        for each in transactions:
            after.apply(simulate_transaction(self._context, after, each).writes)
        return after

    def _missing(self, late: _Late) -> _Late:
        """Go by the state, because the ledger may have got the same from other transactions."""
        state = self._context.ledger.state

        def is_done(transaction: Transaction) -> bool:
            payload = transaction.arguments
            if isinstance(payload, SetFormerDids):
                return {*payload.former} <= {*load_former_dids(state, payload.practitioner)}
            person = PEOPLE.get(state, transaction.body.signers[0])
            if not isinstance(person, Practitioner):
                return False
            is_same = (person.valid_from_s, person.role) == (payload.valid_from_s, payload.role)
            return is_same or person.valid_from_s > payload.valid_from_s

        return [each for each in late if not is_done(each)]

    def _signed(self, payload: EnrolWithKeeper | SetFormerDids, *seeds: bytes) -> Transaction:
        context = self._context
        keys = [*seeds, context.custodian.service_seed]
        about = (random(NONCE_BYTES), context.now_s() + LIFETIME_S_MAX - SPARE_S, context.member)
        body = encode_body(self._chain_id, *about, [*map(public_key_of, keys)], DECLARED[type(payload)].name, payload)
        return decode_transaction(encode_envelope(body, [sign_body(body, each) for each in keys]))

    @property
    def _chain_id(self) -> bytes:
        return self._context.custodian.chain_id

    # --- Passing on and submitting ------------------------------------------------------------------------------------

    async def tell(self, member: str, did: bytes) -> None:
        """Send one of this member's late enrolments to another, unless that has answered about it."""
        late = self._kept.get(did)
        if late is None or late[0].body.payer != self._context.member or (did, member) in self._told:
            return
        envelopes = tuple(each.envelope for each in late)
        if await ENROLMENT_SERVICE.try_request(self._context.peers, member, envelopes) is not None:
            self._told.add((did, member))

    async def _tell_members(self) -> None:
        state = self._context.state
        others = {*active_members_or_successors(MEMBER_NAMES.get(state), state)} - {self._context.member}
        await run_concurrently([partial(self.tell, member, did) for did in self._kept for member in sorted(others)])

    async def commit(self, did: bytes) -> None:
        """Submit what the ledger lacks of a late enrolment, and wait. A link is only accepted after the enrolment."""
        context = self._context
        for each in self._missing(self._kept.get(did, ())):
            (result,) = await context.submit([each.envelope])
            wait_s = SERVED_TIMEOUT_S if isinstance(result, bytes) else 0
            if not await wait_for_outcome(context.ledger, context.commits, each.id, wait_s):
                return

    @override
    async def pending_jobs(self) -> list[None]:
        """Load the stored ones."""
        for envelopes in await in_thread(lambda: [*self._rows.values()], reads_only=True):
            late = [*map(decode_transaction, envelopes)]
            self._kept.setdefault(_did_of(late), late)
        self.on_change()
        return [None]

    @override
    async def do(self) -> bool:
        """Submit what is owed, or else pass it on. Then remove what the ledger has, has refused, or will never take."""
        context = self._context
        if not self._kept:
            return True
        for did in [*self._kept]:
            await self._sign_again_if_due(did)
        await run_concurrently([partial(context.quorum.ask_validators, again=True), partial(self._tell_members)])
        if context.is_current() and not context.quorum.is_missing():
            await run_concurrently([partial(self.commit, did) for did in self._kept])
        for did in [*self._kept]:
            if self._is_over(late := self._kept[did]):
                await in_thread(self._rows.remove, did)
                if self._kept[did] is late:
                    del self._kept[did]
                self.on_change()
        return not self._kept

    def _is_over(self, late: _Late) -> bool:
        context = self._context
        is_anothers = late[0].body.payer != context.member
        is_expired = is_anothers and late[0].body.not_after_s < context.now_s()
        return is_expired or all(context.ledger.contains(each.id) for each in self._missing(late))

    async def _sign_again_if_due(self, did: bytes) -> None:
        enrolment, *links = self._kept[did]
        now_s = self._context.now_s()
        if enrolment.body.payer != self._context.member or now_s < enrolment.body.not_after_s - SPARE_S:
            return
        if seed := await in_thread(self.find_seed, did, reads_only=True):
            # The ledger takes no enrolment that is over, and her reads cannot be reported without one.
            until_s = max(enrolment.arguments.valid_until_s, now_s + LIFETIME_S_MAX)
            payload = msgspec.structs.replace(enrolment.arguments, valid_until_s=until_s)
            late = [self._signed(payload, seed), *(self._signed(each.arguments) for each in links)]
            await in_thread(self._rows.put, did, [each.envelope for each in late])
            self._kept[did] = late
            self._told = {each for each in self._told if each[0] != did}


def _did_of(late: _Late) -> bytes:
    """A key that a hospital keeps for a login is the person's DID."""
    return late[0].body.signers[0]


def _is_revoked(state: StateReader, did: bytes) -> bool:
    person = PEOPLE.get(state, did)
    return isinstance(person, Practitioner) and person.revoked_ms is not None
