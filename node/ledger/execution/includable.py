"""Which transactions may become pending, and which of them a block may contain. Both are pure, and share their checks.

*Admission* is one node's decision to keep a transaction pending. It guarantees nothing, and may be stricter for the
node's own clients. *Inclusion* is a rule of the ledger, on which all validators must agree (docs/spec/transaction.md).
An *includable* transaction need not succeed: its contract may refuse it, and the block then records that refusal. The
*payer* is the member whose quota a transaction uses. *Urgent* transactions, such as revocations, come first in a block.

``InclusionChecker`` (in variables: ``screen``) is the one definition of inclusion. It has three users, so that an
honest primary is neither refused nor blamed:

* The primary selects pending transactions. One that only lacks room, or is too early, stays pending (``_WAITS``). One
  that has expired, for example, is dropped.
* A backup checks a proposed block. A single transaction that is not includable makes the block invalid.
* After a commit, a node looks for pending transactions that the block should have had, to detect censorship.

What a block may contain depends on the previous block's state and on the block's limits, but not on what its earlier
transactions change. So a block can be checked without executing it. The caller verifies signatures. A backup compares a
block's time with its clock once, when the header arrives (docs/spec/block.md, Valid).

Example: a patient grants a consent and revokes it at once, so that both transactions are pending. The revocation is
urgent: it would run first and be refused, and the consent would stay. So the primary includes the grant, and leaves the
revocation for the next block. That does not count as censorship.
"""

import re
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from operator import attrgetter
from typing import Any

import msgspec

from caretrace.merkle import list_tree
from caretrace.protocol.access import RequestReads, ServeAccess
from caretrace.protocol.block import Header
from caretrace.protocol.codec import DecodeError
from caretrace.protocol.consent import STOPS_SINCE, ChangeCareTeam, EndExclusion, Exclude
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.genesis import Genesis, Parameters
from caretrace.protocol.refusals import REFUSALS
from caretrace.protocol.signatures import SignatureError
from caretrace.protocol.transaction import (
    BODY,
    ENVELOPE,
    LIFETIME_S_MAX,
    METHODS,
    Body,
    Envelope,
    Transaction,
    decode_transaction,
    derived_id,
)
from caretrace.protocol.versions import FORM
from node.ledger.contracts.consent import check_delegate_respects_exclusions, check_excludes_no_other_guardian
from node.ledger.contracts.entries import ACCESSES, MEMBERS, MemberEntry, Patient, former_hospitals
from node.ledger.contracts.protocol import header_stops_older_releases, header_version, version_at, version_in_force
from node.ledger.contracts.registry import RULES
from node.ledger.contracts.rule import ContractError, ExecutionContext, record_count_of
from node.ledger.contracts.signers import is_removed, load_key_owner, load_officers
from node.ledger.execution.quotas import (
    NO_DEMAND,
    BlockQuotas,
    QuotaDemand,
    count_quota_denials,
    remaining_denials_by_counter,
    signer_remaining_denial_quota,
)
from node.ledger.execution.transition import LedgerForBlockCheck

# --- Admission: may a transaction become pending? ---------------------------------------------------------------------
# ``decode_includable_transaction`` checks what needs no state. ``TransactionRelay`` then calls the other checks. This
# guarantees nothing: each block is checked again.

# One step of the path in a decoder's message, such as ``[4]``.
_STEP = re.compile(r"\[(\d+|\.\.\.)\]")
# The wrong field, for the decoding errors whose code already tells it.
_FIELDS = {"tx.version": "version", "tx.method_unknown": "method", "tx.signers": "signers"}


class AdmissionError(Exception):
    """An envelope is refused and does not reach the ledger.

    Attributes:
        code: stable, one of ``caretrace.protocol.refusals``.
        field: the wrong field of the body or the arguments, such as ``not_after_s``; empty if there is none.
        detail: what is wrong.
        hint: what to do.
    """

    def __init__(self, code: str, field: str, detail: str = "") -> None:
        """Refuse an envelope; without ``detail``, with the text of the code."""
        detail = detail or REFUSALS[code].words
        super().__init__(detail)
        self.code = code
        self.field = field
        self.detail = detail
        self.hint = REFUSALS[code].hint


@dataclass(frozen=True, slots=True)
class TransactionRejection:
    """Why this node did not accept an envelope: a stable code, a text, and the wrong argument."""

    code: str
    detail: str
    field: str = ""


Submit = Callable[[Sequence[bytes]], Awaitable[Sequence[bytes | TransactionRejection]]]
"""Submits envelopes, and returns the id or the rejection of each."""


def decode_includable_transaction(envelope: bytes, chain_id: bytes, now_s: int, *, verify: bool = False) -> Transaction:
    """Decode untrusted bytes as a transaction of this network that may be included now.

    Without ``verify``, the caller must check the signatures; it checks many together.

    Raises:
        AdmissionError: not a canonical transaction, of another network, outside its time, or badly signed.
    """
    try:
        transaction = decode_transaction(envelope)
    except DecodeError as error:
        raise AdmissionError(error.code, _FIELDS.get(error.code) or _field_at_fault(envelope), str(error)) from None
    if transaction.body.chain_id != chain_id:
        raise AdmissionError("tx.other_network", "chain_id")
    code = expiry_refusal_code(transaction.body.not_after_s, now_s)
    if code:
        raise AdmissionError(code, "not_after_s")
    if verify:
        try:
            transaction.verify_signatures()
        except SignatureError as error:
            raise AdmissionError(error.code, "signatures", str(error)) from None
    return transaction


def expiry_refusal_code(not_after_s: int, time_s: int) -> str:
    """Return why a time is outside a transaction's window, as a code; empty if it is inside."""
    if time_s > not_after_s:
        return "tx.expired"
    return "tx.too_far_future" if not_after_s > time_s + LIFETIME_S_MAX else ""


def check_method_in_protocol_version(transaction: Transaction, state: StateReader) -> None:
    """Check that the current protocol version has the transaction's method.

    Raises:
        AdmissionError: the method only exists in a later version; older releases cannot even decode it.
    """
    since = transaction.method.since
    if since and since > version_in_force(state):
        raise AdmissionError("tx.method_unknown", "method", f"this method requires protocol version {since} or later")
    # Patients need no transaction of these versions. Attack: a patient submits one while a node of 0.13.2 is the
    # primary. That node drops it, so the others replace the primary.
    if (
        FORM < since < STOPS_SINCE
        and (signer := load_key_owner(state, transaction.body.signers[0]))
        and isinstance(signer[1], Patient)
    ):
        raise AdmissionError("tx.method_unknown", "method", "patients cannot submit this transaction")


def check_payer(transaction: Transaction, state: StateReader) -> None:
    """Check that one of the signers may use the paying member's quota.

    Raises:
        AdmissionError: there is no such member, or none of the signers may.
    """
    body = transaction.body
    code = payer_refusal_code(body, MEMBERS.get(state, body.payer), state)
    if code:
        raise AdmissionError(code, "payer")


def check_denial_limit(transaction: Transaction, state: StateReader, parameters: Parameters, time_s: int) -> None:
    """Check that the requester was not refused too often, as far as the ledger knows.

    Raises:
        AdmissionError: no block of this time may contain the request.
    """
    if _has_limited_refusals(transaction, state) and any(
        left <= 0 for _, left in remaining_denials_by_counter(transaction, state, parameters, time_s)
    ):
        raise AdmissionError("access.denied_too_often", "")


def check_delegate_exclusions(transaction: Transaction, state: StateReader, time_s: int) -> None:
    """Check, in any version, that a client neither bypasses a delegate's exclusion nor excludes a guardian.

    Transactions from peers are not checked: a primary that leaves out an includable transaction is replaced.

    Raises:
        AdmissionError: it does. Released clients resubmit a transaction unless the code begins with ``tx.``.
    """
    arguments = transaction.arguments
    key = transaction.body.signers[0]
    if isinstance(arguments, EndExclusion | ChangeCareTeam) and (signer := load_key_owner(state, key)):
        try:
            check_delegate_respects_exclusions(arguments, signer[0], state, time_s)
        except ContractError as error:
            raise AdmissionError("tx.binds_delegate", error.field) from None
    elif isinstance(arguments, Exclude) and arguments.patient and (signer := load_key_owner(state, key)):
        try:
            check_excludes_no_other_guardian(arguments, signer[0], state, time_s)
        except ContractError as error:
            raise AdmissionError("tx.excludes_guardian", error.field) from None


def _has_limited_refusals(transaction: Transaction, state: StateReader) -> bool:
    return RULES[transaction.method.name].patient_asked_about is not None and version_in_force(state) < 3


def check_denial_quota_headroom(
    transaction: Transaction, ledger: LedgerForBlockCheck, genesis: Genesis, time_ms: int
) -> None:
    """Check that a client's request will not be refused so often that the ledger blocks permitted requests too.

    From protocol version 3 on, the ledger blocks nothing. Requests from peers are not checked: their node has accepted
    them, and waits for a block with them.

    Raises:
        AdmissionError: the request's refusals would bring the count close to a limit.
    """
    state = ledger.state
    parameters = genesis.parameters
    if not _has_limited_refusals(transaction, state):
        return
    room = signer_remaining_denial_quota(transaction, state, parameters, time_ms // 1000)
    reads = record_count_of(transaction)
    if room is None or reads <= room:
        return
    refusals, why = _dry_run(transaction, ledger, genesis, time_ms)
    if refusals <= max(0, room):
        return
    if reads > 1:
        # With this code, clients request the records in smaller groups, and so get the permitted ones.
        raise AdmissionError("access.too_many", "", f"{refusals} of these {reads} records would be refused")
    raise AdmissionError("access.denied_too_often", "", f"{why}; the ledger records no more such refusals for now")


def would_permit_read(transaction: Transaction, ledger: LedgerForBlockCheck, genesis: Genesis, time_ms: int) -> bool:
    """Tell whether the ledger would permit a read request now, so that it depends on no pending transaction."""
    return _dry_run(transaction, ledger, genesis, time_ms) == (0, "")


def _dry_run(transaction: Transaction, ledger: LedgerForBlockCheck, genesis: Genesis, time_ms: int) -> tuple[int, str]:
    """Dry-run a transaction's rule. Return how many reads it refuses, and the reason if it refuses all of it."""
    body = transaction.body
    context = ExecutionContext(
        tx_id=transaction.id,
        signers=body.signers,
        payer=body.payer,
        method=body.method,
        arguments=transaction.arguments,
        height=ledger.head.header.height + 1,
        time_ms=time_ms,
        parameters=genesis.parameters,
        validators=ledger.validators,
        chain_id=genesis.chain_id,
        version=version_in_force(ledger.state),
    )
    try:
        return count_quota_denials(RULES[body.method].execute(context, ledger.state).events), ""
    except ContractError as error:
        return count_quota_denials(error.events), REFUSALS[error.code].text(error.data)


def payer_refusal_code(body: Body, payer: MemberEntry | None, state: StateReader) -> str:
    """Return why no signer may use the paying member's quota, as a code; empty if one may.

    Its own patients and practitioners may, as first signers, and its service key and officers. So nobody can use
    up another member's quota. For a removed member, only its patients may, and its practitioners if it has a
    successor.
    """
    if payer is None:
        return "tx.payer_unknown"
    signers = body.signers
    if payer.service_key in signers and payer.roles:
        return ""
    did, person = load_key_owner(state, signers[0]) or (b"", None)
    if (
        person is None
        or person.signing_key != signers[0]
        or (person.member != payer.name and not _former_hospital_pays(body, did, state))
    ):
        if {payer.service_key, *load_officers(payer, state).all_keys()}.isdisjoint(signers):
            return "tx.payer_unbound"
        return "" if payer.roles else "member.removed"
    return "" if payer.roles or isinstance(person, Patient) or not is_removed(payer.name, state) else "member.removed"


def _former_hospital_pays(body: Body, signer: bytes, state: StateReader) -> bool:
    """Tell whether a patient's earlier hospital pays. A revocation that was signed before a move is carried out."""
    return METHODS[body.method].urgent and body.payer in former_hospitals(state, signer)


def _field_at_fault(envelope: bytes) -> str:
    """Name the field that does not decode, by decoding again step by step. Only refusals take this time."""
    value_type: Any = Envelope
    try:
        outer = ENVELOPE.decode(envelope)
        value_type = Body
        body = BODY.decode(outer.body)
        method = METHODS[body.method]
        value_type = method.arguments
        method.form.decode(bytes(body.arguments))
    except DecodeError as error:
        return _field_name(value_type, str(error))
    raise AssertionError("an envelope that failed to decode was decoded on the second attempt")


def _field_name(value_type: Any, message: str) -> str:
    """Turn the path at the end of a decoder's message, such as ``$[0][4][...]``, into field names."""
    place = message.rpartition(" - at `$")[2] if " - at `$" in message else ""
    found: Any = msgspec.inspect.type_info(value_type)
    names: list[str] = []
    for step in _STEP.findall(place):
        if isinstance(found, msgspec.inspect.UnionType):
            options = [option for option in found.types if not isinstance(option, msgspec.inspect.NoneType)]
            if len(options) > 1:
                break  # The message does not say which of them it is.
            found = options[0]
        if isinstance(found, msgspec.inspect.StructType) and step != "...":
            field = found.fields[int(step)]
            names.append(field.name)
            found = field.type
        elif isinstance(found, msgspec.inspect.VarTupleType):
            found = found.item_type
    return ".".join(names)


# --- Inclusion: may a block contain it? -------------------------------------------------------------------------------
# The primary and its backups use the same definition.

# These refusals pass with time, or with more room. So the transaction stays pending for a later block.
_WAITS = frozenset(
    {
        "tx.too_far_future",
        "block.count_full",
        "block.bytes_full",
        "block.payer_full",
        "block.denials_full",
        "block.decisions_full",
    }
)


class BlockInvalidError(Exception):
    """A block is invalid; the reason names the rule that it breaks."""

    code = "block.invalid"

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


@dataclass(frozen=True, slots=True)
class TransactionSelection:
    """What a primary does with pending transactions: include them now, drop them with a code, or leave them pending."""

    included: tuple[Transaction, ...]
    dropped: tuple[tuple[Transaction, str], ...]
    left: tuple[Transaction, ...]


class InclusionChecker:
    """Checks the transactions of one block in their order, and counts how much of its limits they use."""

    def __init__(self, parent: LedgerForBlockCheck, genesis: Genesis, time_ms: int) -> None:
        """Check for a block of this time that follows ``parent``."""
        self._parent = parent
        self._state = parent.state
        self._chain_id = genesis.chain_id
        self._parameters = genesis.parameters
        self._time_s = time_ms // 1000
        self._version = version_at(parent.state, time_ms)
        self._members: dict[str, MemberEntry | None] = {}
        self._of_payer: dict[str, int] = {}
        self._ids: set[bytes] = set()
        self._quotas = BlockQuotas(parent.state, genesis.parameters, time_ms, self._version)
        self.size_bytes = 0

    def offer(self, transaction: Transaction) -> str:
        """Count a transaction as the next one if it may be. Otherwise return why not, as a code."""
        code = self._alone(transaction)
        if not code:
            claim = self._quotas.demand_of(transaction)
            code = self._limit(transaction, claim)
            if not code:
                self._take(transaction, claim)
        return code

    def refusal(self, transaction: Transaction) -> str:
        """Return why a transaction may not come next, as a code; empty if it may."""
        return self._alone(transaction) or self._limit(transaction, self._quotas.demand_of(transaction))

    def take(self, transaction: Transaction) -> None:
        """Count the next transaction without a check."""
        self._take(transaction, self._quotas.demand_of(transaction))

    def _alone(self, transaction: Transaction) -> str:
        """Return why no block of this time may have a transaction, however much room it has."""
        body = transaction.body
        if body.chain_id != self._chain_id:
            return "tx.other_network"
        if transaction.method.since > self._version:
            return "tx.method_unknown"
        code = expiry_refusal_code(body.not_after_s, self._time_s)
        if code:
            return code
        if transaction.id in self._ids or self._parent.is_replay(transaction.id, body.not_after_s):
            return "tx.replayed"
        if body.payer not in self._members:
            self._members[body.payer] = MEMBERS.get(self._state, body.payer)
        return payer_refusal_code(body, self._members[body.payer], self._state)

    def _limit(self, transaction: Transaction, claim: QuotaDemand) -> str:
        parameters = self._parameters
        if len(self._ids) >= parameters.block_tx_max:
            return "block.count_full"
        if self.size_bytes + len(transaction.envelope) > parameters.block_bytes_max:
            return "block.bytes_full"
        # Attack: a patient asks for her own records, 64 in each transaction, and a block makes 14,000 permits.
        taken = self._of_payer.get(transaction.body.payer)
        if taken and taken + claim.reads > parameters.payer_tx_per_block_max:
            return "block.payer_full"
        return "" if claim is NO_DEMAND else self._quotas.refusal(claim)

    def _take(self, transaction: Transaction, claim: QuotaDemand) -> None:
        self._ids.add(transaction.id)
        self.size_bytes += len(transaction.envelope)
        payer = transaction.body.payer
        self._of_payer[payer] = self._of_payer.get(payer, 0) + claim.reads
        if claim is not NO_DEMAND:
            self._quotas.take(claim)


def check_block(
    header: Header, transactions: Sequence[Transaction], parent: LedgerForBlockCheck, genesis: Genesis
) -> None:
    """Check a block against the state before it.

    Raises:
        BlockInvalidError: names the first rule that it breaks.
    """
    _check_header(header, parent, genesis)
    leaves = [transaction.leaf for transaction in transactions]
    if header.tx_count != len(leaves) or header.tx_root != list_tree.root(leaves):
        raise BlockInvalidError("the header's tx_root or tx_count does not match the transactions")
    is_early = header.time_ms < parent.head.header.time_ms + genesis.parameters.idle_block_s * 1000
    # Two kinds of block must be empty: the first after a reopening, and the fence of a protocol version
    # (``node.ledger.contracts.protocol``). Any other one may be empty only after a pause, or directly after a fence.
    if parent.reopenings:
        if leaves:
            raise BlockInvalidError("the block that applies a recovery must contain no transactions")
    elif header_stops_older_releases(header.version):
        if leaves:
            raise BlockInvalidError("the first block of a protocol version must contain no transactions")
    elif is_early and not leaves and not header_stops_older_releases(parent.head.header.version):
        raise BlockInvalidError("the block is empty, but idle_block_s has not passed since its parent")
    screen = InclusionChecker(parent, genesis, header.time_ms)
    may_be_urgent = True
    for position, transaction in enumerate(transactions):
        if transaction.method.urgent and not may_be_urgent:
            raise BlockInvalidError(f"transaction {position} is urgent but comes after one that is not")
        may_be_urgent = transaction.method.urgent
        code = screen.offer(transaction)
        if code:
            raise BlockInvalidError(f"transaction {position} is not includable: {code}")
    if header.tx_bytes != screen.size_bytes:
        raise BlockInvalidError("the header's tx_bytes does not match the size of the transactions")


def _check_header(header: Header, parent: LedgerForBlockCheck, genesis: Genesis) -> None:
    head = parent.head
    validators = parent.validators
    for name, stated, expected in (
        ("version", header.version, header_version(parent.state, header.time_ms)),
        ("chain_id", header.chain_id, genesis.chain_id),
        ("epoch", header.epoch, validators.epoch),
        ("height", header.height, head.header.height + 1),
        ("parent", header.parent, head.digest),
        ("parent_result", header.parent_result, head.result_digest),
        ("validators_hash", header.validators_hash, validators.digest()),
        ("history_root", header.history_root, parent.history.root()),
    ):
        if stated != expected:
            raise BlockInvalidError(f"{name} of the header does not follow from the parent block")
    if header.time_ms <= head.header.time_ms:
        raise BlockInvalidError("time_ms of the header is not after its parent's")
    if validators.position(header.proposer) is None:
        raise BlockInvalidError("proposer of the header is not a validator")


def select_transactions(
    pending: Sequence[Transaction],
    parent: LedgerForBlockCheck,
    genesis: Genesis,
    time_ms: int,
    size: int = 0,
    is_ordinary: Callable[[Transaction], bool] = lambda _: False,
) -> TransactionSelection:
    """Choose the pending transactions for a block of this time: urgent ones first, otherwise in their order.

    Some stay pending although they would fit: transactions of a person whose registration is also pending, and urgent
    transactions about something that another pending transaction creates. Before those transactions they would only be
    refused.

    Once the block has ``size`` transactions, it takes an ordinary one only if that is its payer's first.
    """
    made = _made_by(pending)
    screen = InclusionChecker(parent, genesis, time_ms)
    included: list[Transaction] = []
    dropped: list[tuple[Transaction, str]] = []
    left: list[Transaction] = []
    served: set[str] = set()
    ordered = sorted(pending, key=attrgetter("method.urgent"), reverse=True)
    for place, transaction in enumerate(ordered):
        if len(included) >= genesis.parameters.block_tx_max:
            left += ordered[place:]
            break
        # ``size`` keeps the block quick. Each payer still gets one ordinary transaction in, so that none starves.
        is_cut = len(included) >= size and transaction.body.payer in served and is_ordinary(transaction)
        if is_cut or (made and _comes_too_early(transaction, made, parent)):
            left.append(transaction)
            continue
        code = screen.offer(transaction)
        if not code:
            included.append(transaction)
            if transaction.body.payer not in served and is_ordinary(transaction):
                served.add(transaction.body.payer)
        elif code in _WAITS or (code == "tx.payer_unbound" and _is_made_by_another(transaction, made)):
            left.append(transaction)
        else:
            dropped.append((transaction, code))
    return TransactionSelection(_servings_after_requests(included, parent.state), tuple(dropped), tuple(left))


def _servings_after_requests(included: Sequence[Transaction], state: StateReader) -> tuple[Transaction, ...]:
    """Move a single serving behind the request for its permit. Their payers differ, so their turns may swap them."""
    early = {
        place: each.arguments.access
        for place, each in enumerate(included)
        if type(each.arguments) is ServeAccess and ACCESSES.get(state, each.arguments.access) is None
    }
    if not early:
        return tuple(included)
    requested_at = {
        derived_id(each.id, 0): place for place, each in enumerate(included) if isinstance(each.arguments, RequestReads)
    }
    moved = {place: max(place, requested_at.get(access, 0)) for place, access in early.items()}
    order = sorted(range(len(included)), key=lambda place: (moved.get(place, place), place in moved))
    return tuple(included[place] for place in order)


def find_censored_transactions(
    pending: Sequence[Transaction],
    block: Sequence[Transaction],
    time_ms: int,
    parent: LedgerForBlockCheck,
    genesis: Genesis,
) -> list[Transaction]:
    """Return the transactions that an honest primary would have included, of those pending when the block was drafted.

    The block had room for them, or gave another member more turns than the one that pays. Urgent transactions only
    compete with urgent ones. ``parent`` may be the block's own state: a transaction that the block itself made possible
    was not left out for long.
    """
    kinds = {transaction.method.urgent for transaction in pending}
    rooms = {urgent: _Room(block, time_ms, parent, genesis, urgent=urgent) for urgent in kinds}
    return [
        transaction
        for transaction in pending
        if rooms[transaction.method.urgent].was_due(transaction) and _missing_id(transaction, parent) is None
    ]


class _Room:
    """The room that a block had left for one more ordinary or urgent transaction."""

    def __init__(
        self, block: Sequence[Transaction], time_ms: int, parent: LedgerForBlockCheck, genesis: Genesis, *, urgent: bool
    ) -> None:
        self._new_screen = partial(InclusionChecker, parent, genesis, time_ms)
        self._ahead = [each for each in block if each.method.urgent] if urgent else block
        self._turns = Counter([each.body.payer for each in block if each.method.urgent is urgent])
        self._most_turns = max(self._turns.values(), default=0)
        self._is_full = len(self._ahead) >= genesis.parameters.block_tx_max

    @cached_property
    def _screen(self) -> InclusionChecker:
        screen = self._new_screen()
        for transaction in self._ahead:
            screen.take(transaction)
        return screen

    def was_due(self, transaction: Transaction) -> bool:
        # Payers take turns (``Mempool.in_fair_order``), so a fair block gives another one at most one transaction more.
        had_fewer_turns = self._most_turns > self._turns[transaction.body.payer] + 1
        if self._is_full and not had_fewer_turns:
            return False  # True for nearly all transactions under full load, and needs no state lookup.
        code = self._screen.refusal(transaction)
        return not code or (code in ("block.count_full", "block.bytes_full") and had_fewer_turns)


def _made_by(pending: Sequence[Transaction]) -> set[bytes]:
    """Return the people that these transactions would register and, if one is urgent, the things they would create."""
    made = {each.body.signers[0] for each in pending if RULES[each.method.name].registers_signer}
    if any(each.method.urgent for each in pending):
        for transaction in pending:
            makes = RULES[transaction.method.name].makes
            if makes is not None:
                made.add(makes(transaction))
    return made


def _is_made_by_another(transaction: Transaction, made: set[bytes]) -> bool:
    """Return whether the first signer's registration is pending. A registration does not wait for itself."""
    return not RULES[transaction.method.name].registers_signer and transaction.body.signers[0] in made


def _comes_too_early(transaction: Transaction, made: set[bytes], parent: LedgerForBlockCheck) -> bool:
    """Return whether an urgent transaction is about something that another pending transaction creates."""
    # Attack: an enrolment that will be refused delays a revocation. Things that already exist never wait.
    return _missing_id(transaction, parent) in made


def _missing_id(transaction: Transaction, parent: LedgerForBlockCheck) -> bytes | None:
    lacks = RULES[transaction.method.name].lacks
    return None if lacks is None else lacks(transaction.arguments, parent.state)
