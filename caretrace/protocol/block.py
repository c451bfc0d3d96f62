"""Blocks and the votes on them: events, validators, header, outcomes, certificate and evidence (docs/spec/block.md).

An *epoch* is a time with one set of validators (``epochs``). In each *view*, one of them, the *primary*, proposes
blocks. Executing a block gives an *outcome* for each transaction, and a *result*, which has the roots of the state and
of these outcomes. A *certificate* has a quorum's votes for a header and, if it commits, for its result.

These structs are hashed and signed as arrays, so the order of their fields is fixed. ``scripts/verify_receipt.py`` and
``node/web/js/receipt.js`` read them by position.
"""

import struct
from collections.abc import Iterator, Sequence
from enum import IntEnum
from itertools import pairwise
from typing import Annotated, Any, Literal, get_args

import msgspec

from caretrace.merkle import list_tree
from caretrace.protocol.access import (
    AccessDenied,
    AccessEvent,
    AccessPermitted,
    AccessReceived,
    AccessServed,
    JointRead,
    ReadsDecided,
    ReadsReceived,
    ReadsServed,
    RecordsDisclosed,
    disclosed_access_id,
)
from caretrace.protocol.codec import Bytes32, Bytes64, DecodeError, Form, MemberName, Uint, Value, encode, tagged_digest
from caretrace.protocol.consent import ConsentEvent, SharingStopped
from caretrace.protocol.declaring import EventBase
from caretrace.protocol.emergency import EmergencyEvent
from caretrace.protocol.members import Evidence, MemberEvent, SignedVote
from caretrace.protocol.own_log import LogSealed
from caretrace.protocol.people import PeopleEvent
from caretrace.protocol.product import ProductEvent
from caretrace.protocol.record import RecordEvent, RecordRegistered
from caretrace.protocol.signatures import SignatureError, verify_signature
from caretrace.protocol.study import StudyEvent
from caretrace.protocol.transaction import ENVELOPE_BYTES_MAX
from caretrace.protocol.treatment import TreatmentEvent

# --- The events in outcomes -------------------------------------------------------------------------------------------
# Trails consist of these events. Each kind has a closed form: an array whose first element names the kind. Identifiers
# have 32 raw bytes, and a DID is written as its inception key. No event says which provision decided, because only the
# patient may see that.

Detail = Annotated[str, msgspec.Meta(max_length=256)]
Word = Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9][A-Za-z0-9:_-]{0,63}\Z")]
Datum = Uint | Word
"""A fact of a refusal: a number, a code, a name, or an identifier in hexadecimal digits. Never a text."""


class Refused(EventBase, frozen=True, tag="refused"):
    """Why a transaction was refused, under version 0: the argument at fault, if there is one, and a message."""

    subjects = ()

    field: Detail
    detail: Detail


class RefusedFor(EventBase, frozen=True, tag="call.refused"):
    """Why a transaction was refused, from version 1 on: the argument at fault, if there is one, and facts by name."""

    subjects = ()

    field: Detail
    data: Annotated[tuple[tuple[Word, Datum], ...], msgspec.Meta(max_length=4)]


class SignedBy(EventBase, frozen=True, tag="call.signed_by"):
    """Whose key signed a refused transaction that names nothing else, if that key is not the one in their DID."""

    subjects = ("person",)

    person: Bytes32


Event = (
    ConsentEvent
    | AccessEvent
    | EmergencyEvent
    | TreatmentEvent
    | RecordEvent
    | PeopleEvent
    | StudyEvent
    | ProductEvent
    | MemberEvent
    | LogSealed
    | Refused
    | RefusedFor
    | SignedBy
)
"""Every event. A new one joins the union in the file of its subject."""


# --- Validators -------------------------------------------------------------------------------------------------------


VALIDATORS_MIN = 4
"""With fewer validators, none may be faulty: f is 0 for one, two and three validators."""
RAFT_VALIDATORS_MIN = 3
"""With fewer validators, the network stops as soon as one of them stops."""
VALIDATORS_MAX = 128
MEMBERS_MAX = 512
"""Validators and observers together, from protocol version 3 on. Earlier versions allow ``VALIDATORS_MAX``."""

EngineName = Literal["pbft", "raft"]
"""The consensus protocol: ``pbft`` if members need not trust each other, ``raft`` if one organisation runs all."""


def quorum(count: int) -> int:
    """Return how many of ``count`` distinct validators decide: ceil(2n/3).

    2f + 1 would allow forks at n = 5, 6, 8 and 9, because two such quorums need not share an honest member.
    """
    assert count > 0, "a network has validators"
    return -(-2 * count // 3)


def majority(count: int) -> int:
    """Return how many of ``count`` validators decide if they may crash but never lie: more than half."""
    assert count > 0, "a network has validators"
    return count // 2 + 1


def faults_tolerated(count: int) -> int:
    """Return f, the number of faulty validators that ``count`` validators tolerate."""
    return (count - 1) // 3


class Validator(Value, frozen=True):
    """A member that votes, with its node key, which signs votes, and its organisation key.

    The organisation key is needed to verify a reopening (docs/spec/epochs.md). With officers, it is the first one's.
    """

    name: MemberName
    organisation_key: Bytes32
    node_key: Bytes32


class ValidatorSet(Value, frozen=True):
    """The validators of one epoch, ordered by name. Votes refer to a validator by its position.

    The set also names the engine, because the engine determines the quorum of a certificate.
    """

    epoch: Uint
    engine: EngineName
    validators: tuple[Validator, ...]

    @property
    def quorum(self) -> int:
        """How many distinct validators of this set make a certificate."""
        count = len(self.validators)
        return majority(count) if self.engine == "raft" else quorum(count)

    @property
    def names(self) -> frozenset[str]:
        """The members that vote in this epoch."""
        return frozenset(validator.name for validator in self.validators)

    def digest(self) -> bytes:
        """Return the digest by which headers and results refer to this set."""
        return tagged_digest(b"CARETRACE/validators/1", encode(self))

    def seats(self, name: str, node_key: bytes) -> bool:
        """Tell whether a member votes in this epoch with this node key."""
        return any((validator.name, validator.node_key) == (name, node_key) for validator in self.validators)

    def position(self, name: str) -> int | None:
        """Return a member's position, or None if it does not vote in this epoch."""
        for index, validator in enumerate(self.validators):
            if validator.name == name:
                return index
        return None

    def primary(self, view: int, height: int, rotation_blocks: int) -> int:
        """Return the position of the primary; with ``rotation_blocks`` 0 only a view change moves it."""
        turns = height // rotation_blocks if rotation_blocks else 0
        return (view + turns) % len(self.validators)


# --- Blocks -----------------------------------------------------------------------------------------------------------


ZERO_DIGEST = bytes(32)
HEADER_BYTES_MAX = 1024
RESULT_BYTES_MAX = 256
OUTCOME_BYTES_MAX = 8 * 1024
CERTIFICATE_BYTES_MAX = 256 + VALIDATORS_MAX * 72
# The largest limits that genesis may set. The sizes of bodies, proposals and sent blocks depend on them.
BLOCK_BYTES_MAX = 1 << 20
BLOCK_TX_MAX = 10_000
CERTIFIED_BLOCK_BYTES_MAX = 2 * BLOCK_BYTES_MAX
# Tag, chain id, epoch, type of the vote, view, height, the block's digest, and its result.
_VOTE = struct.Struct(">16s32sQBQQ32s32s")


class Header(Value, frozen=True, kw_only=True):
    """The header of a block. Its digest stays the same when the block is proposed again in a later view.

    ``version`` names the rules of the block (``caretrace.protocol.versions``). ``parent`` and ``parent_result``
    are the digests of the block below and of its result. ``first_view`` is the view in which ``proposer`` first
    proposed the block. ``history_root`` covers the digest and the result of every block below, from height 0.
    """

    version: Uint
    chain_id: Bytes32
    epoch: Uint
    height: Uint
    parent: Bytes32
    parent_result: Bytes32
    time_ms: Uint
    proposer: MemberName
    first_view: Uint
    tx_root: Bytes32
    tx_count: Uint
    tx_bytes: Uint
    validators_hash: Bytes32
    history_root: Bytes32

    def digest(self) -> bytes:
        """Return the digest that votes and the next block refer to."""
        return tagged_digest(b"CARETRACE/header/1", encode(self))


class VoteType(IntEnum):
    """The three kinds of votes. They share one preimage, and a proposal is the primary's PREPARE."""

    PROPOSAL = 1
    PREPARE = 2
    COMMIT = 3


def vote_preimage(
    chain_id: bytes,
    epoch: int,
    vote_type: int,
    view: int,
    height: int,
    digest: bytes,
    result: bytes = ZERO_DIGEST,
) -> bytes:
    """Return the 137 bytes that a validator signs. ``result`` is zero except in a COMMIT."""
    return _VOTE.pack(b"CARETRACE/vote/1", chain_id, epoch, vote_type, view, height, digest, result)


class Result(Value, frozen=True):
    """The result of executing a block. A COMMIT vote signs its digest together with the block's."""

    state_root: Bytes32
    outcomes_root: Bytes32
    outcome_count: Uint
    next_validators_hash: Bytes32

    def digest(self) -> bytes:
        """Return the digest that votes and headers refer to."""
        return tagged_digest(b"CARETRACE/result/1", encode(self))


class Outcome(Value, frozen=True):
    """The outcome of one executed transaction or task: ``ok`` with events, or the code of a refusal.

    ``source`` is ``transaction``, with the transaction's id, or ``due`` for tasks that the ledger runs by itself.
    No task has an outcome yet.
    """

    source: Literal["transaction", "due"]
    id: Bytes32
    code: Annotated[str, msgspec.Meta(pattern=r"\A[a-z_.]{1,64}\Z")]
    events: tuple[Event, ...]


class _Kind(msgspec.Struct, array_like=True):
    kind: Annotated[str, msgspec.Meta(pattern=r"\A[a-z0-9_./]{1,64}\Z")]


class RawOutcome(Value, frozen=True):
    """An outcome as verifiers read it: a later protocol version may have events that this release does not know."""

    source: Literal["transaction", "due"]
    id: Bytes32
    code: Annotated[str, msgspec.Meta(pattern=r"\A[a-z_.]{1,64}\Z")]
    events: tuple[msgspec.Raw, ...]

    def known(self) -> tuple[Outcome, tuple[str, ...]]:
        """Return the outcome with its known events, and the kinds of the others.

        Raises:
            DecodeError: an event has no kind, or one of a known kind has other fields.
        """
        try:
            kinds = [_decode_kind(event).kind for event in self.events]
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            raise DecodeError("bytes.malformed", "an event has no kind") from None
        known = tuple(event for event, kind in zip(self.events, kinds, strict=True) if kind in EVENT_KINDS)
        outcome = OUTCOME.decode(encode(RawOutcome(self.source, self.id, self.code, known)))
        return outcome, tuple(kind for kind in kinds if kind not in EVENT_KINDS)


EVENT_KINDS = frozenset(str(event.__struct_config__.tag) for event in get_args(Event))
_decode_kind = msgspec.msgpack.Decoder(_Kind).decode


class CertificateError(Exception):
    """A certificate does not prove its statement."""

    code = "certificate.invalid"


class Certificate(Value, frozen=True, kw_only=True):
    """The signatures of a quorum for one statement: prepared (PREPARE, result zero) or committed (COMMIT).

    ``signers`` are positions in the validator set of ``epoch``, strictly ascending. ``signatures`` are in the same
    order.
    """

    epoch: Uint
    view: Uint
    height: Uint
    digest: Bytes32
    result: Bytes32
    signers: Annotated[tuple[Uint, ...], msgspec.Meta(max_length=VALIDATORS_MAX)]
    signatures: Annotated[tuple[Bytes64, ...], msgspec.Meta(max_length=VALIDATORS_MAX)]


class CertifiedBlock(Value, frozen=True):
    """A committed block as it is sent to a node that catches up. Executing it must give the certified result."""

    header: Header
    certificate: Certificate
    result: Result
    envelopes: Annotated[
        tuple[Annotated[bytes, msgspec.Meta(max_length=ENVELOPE_BYTES_MAX)], ...], msgspec.Meta(max_length=BLOCK_TX_MAX)
    ]


HEADER: Form[Header] = Form(Header, HEADER_BYTES_MAX)
OUTCOME: Form[Outcome] = Form(Outcome, OUTCOME_BYTES_MAX)
CERTIFICATE: Form[Certificate] = Form(Certificate, CERTIFICATE_BYTES_MAX)
RESULT: Form[Result] = Form(Result, RESULT_BYTES_MAX)
CERTIFIED_BLOCK: Form[CertifiedBlock] = Form(CertifiedBlock, CERTIFIED_BLOCK_BYTES_MAX)


def decode_certified_block(data: bytes) -> CertifiedBlock:
    """Decode a peer's block. This checks only its encoding.

    Raises:
        DecodeError: it is too large, malformed or not canonical.
    """
    return CERTIFIED_BLOCK.decode(data)


def verify_certificate(
    certificate: Certificate, vote_type: VoteType, chain_id: bytes, validators: ValidatorSet
) -> None:
    """Check that a quorum of distinct validators of the epoch has signed the certificate's statement.

    In a prepared certificate, the primary signs a PROPOSAL and the others sign PREPAREs. So with ``vote_type`` PREPARE
    either is accepted for each signer.

    Raises:
        CertificateError: wrong epoch, duplicate or unknown signers, too few signers, or an invalid signature.
    """
    if certificate.epoch != validators.epoch:
        raise CertificateError(f"the certificate is of epoch {certificate.epoch}, not {validators.epoch}")
    signers = certificate.signers
    if len(signers) != len(certificate.signatures) or len(signers) < validators.quorum:
        raise CertificateError(f"{len(signers)} signers, a quorum is {validators.quorum}")
    if any(a >= b for a, b in pairwise(signers)) or signers[-1] >= len(validators.validators):
        raise CertificateError("signers are not distinct members in ascending order")
    if (certificate.result != ZERO_DIGEST) != (vote_type is VoteType.COMMIT):
        raise CertificateError("only a COMMIT has a result")
    statement = (certificate.view, certificate.height, certificate.digest, certificate.result)
    types = (VoteType.COMMIT,) if vote_type is VoteType.COMMIT else (VoteType.PREPARE, VoteType.PROPOSAL)
    preimages = [vote_preimage(chain_id, certificate.epoch, kind, *statement) for kind in types]
    for signer, signature in zip(signers, certificate.signatures, strict=True):
        _verify_any(validators.validators[signer].node_key, preimages, signature)


def certified(header: Header, result: Result, certificate: Certificate) -> bool:
    """Tell whether a certificate belongs to this header and this result. Does not verify the certificate."""
    stated = (certificate.epoch, certificate.height, certificate.digest, certificate.result)
    return stated == (header.epoch, header.height, header.digest(), result.digest())


def _verify_any(node_key: bytes, preimages: Sequence[bytes], signature: bytes) -> None:
    for preimage in preimages:
        try:
            verify_signature(node_key, preimage, signature)
        except SignatureError:
            continue
        return
    raise CertificateError("a signature does not verify")


def history_leaf(digest: bytes, result: bytes) -> bytes:
    """Return the leaf that a block adds to the history tree."""
    return list_tree.leaf_hash(digest + result)


def transactions_root(leaves: Sequence[bytes]) -> bytes:
    """Return the root over the leaves of a block's envelopes, as its header contains it."""
    return list_tree.root(leaves)


# --- Outcomes about several records -----------------------------------------------------------------------------------
# Readers split such an outcome into one for each record, so that they need to know only one form.


def single_outcomes(outcome: Outcome) -> tuple[Outcome, ...]:
    """Split an outcome about several records or consents into one for each, as if it were sent alone."""
    event = outcome.events[0] if outcome.events else None
    if isinstance(event, RecordRegistered | SharingStopped) and len(outcome.events) > 1:
        return tuple(Outcome(outcome.source, outcome.id, outcome.code, (each,)) for each in outcome.events)
    if isinstance(event, RecordsDisclosed):
        reads = ((permit, *outcome.events[1:], served) for permit, served in _disclosed_reads(outcome.id, event))
        return tuple(Outcome(outcome.source, outcome.id, "ok", each) for each in reads)
    if not isinstance(event, JointRead):
        return (outcome,)
    done = [Outcome(outcome.source, outcome.id, "ok", (each,)) for each in _single_reads(event)]
    if isinstance(event, ReadsReceived):
        return tuple(done)
    about = (event.patient, event.requester, event.member, event.purpose, event.case)
    refused = [
        Outcome(outcome.source, outcome.id, each.code, (AccessDenied(each.record, *about), RefusedFor(each.field, ())))
        for each in event.refused
    ]
    return (*done, *refused)


def single_events(outcome: Outcome) -> Iterator[Event]:
    """Yield the events of an outcome. Split events about several records into one for each."""
    for single in single_outcomes(outcome):
        yield from single.events


def _disclosed_reads(tx_id: bytes, event: RecordsDisclosed) -> Iterator[tuple[AccessPermitted, AccessServed]]:
    shared = {name: getattr(event, name) for name in ("patient", "requester", "member", "custodian", "purpose")}
    for place, (record, ground) in enumerate(event.records_with_grounds()):
        read: dict[str, Any] = shared | {"access": disclosed_access_id(tx_id, place), "record": record}
        permit = AccessPermitted(**read, consent=ground.consent, study=None, until_ms=ground.until_ms, case=event.case)
        yield permit, AccessServed(**read)


def _single_reads(event: JointRead) -> Iterator[Event]:
    who = (event.patient, event.requester, event.member)
    match event:
        case ReadsDecided():
            for each in event.permitted:
                yield AccessPermitted(
                    access=each.access,
                    record=each.record,
                    patient=event.patient,
                    requester=event.requester,
                    member=event.member,
                    custodian=event.custodian,
                    purpose=event.purpose,
                    consent=each.consent,
                    study=None,
                    until_ms=each.until_ms,
                    case=event.case,
                )
        case ReadsServed():
            for read in event.reads:
                yield AccessServed(
                    access=read.access,
                    record=read.record,
                    patient=event.patient,
                    requester=event.requester,
                    member=event.member,
                    custodian=event.custodian,
                    purpose=event.purpose,
                )
        case ReadsReceived():
            for read in event.reads:
                yield AccessReceived(read.access, read.record, *who)


# --- Evidence ---------------------------------------------------------------------------------------------------------
# Two votes can prove that one node key broke the protocol. Verifying them needs neither state nor trust, so anyone who
# has the transaction or its receipt can do it again.


NO_CONFLICT = "two votes of one place, for two blocks or results"


class EvidenceError(Exception):
    """Two votes prove nothing.

    Attributes:
        field: the invalid vote.
    """

    code = "evidence.invalid"

    def __init__(self, field: str, detail: str) -> None:
        super().__init__(detail)
        self.field = field


def evidence_id(node_key: bytes, height: int) -> bytes:
    """Return the id of evidence. It does not depend on the reporter: a key is convicted once for each height."""
    return tagged_digest(b"CARETRACE/evidence/1", node_key, height.to_bytes(8, "big"))


def verify_evidence(evidence: Evidence, chain_id: bytes) -> None:
    """Check that the key has signed both votes, and that an honest node would not sign both.

    Raises:
        EvidenceError: the votes do not prove that.
    """
    if not contradict(evidence.first, evidence.second):
        raise EvidenceError("second", NO_CONFLICT)
    verify_signatures(evidence, chain_id)


def contradict(first: SignedVote, second: SignedVote) -> bool:
    """Tell whether two votes of one view and height exclude each other. A proposal is its primary's PREPARE."""
    commits = [VoteType(vote.kind) is VoteType.COMMIT for vote in (first, second)]
    results = [vote.result != ZERO_DIGEST for vote in (first, second)]
    statements = [(vote.digest, vote.result) for vote in (first, second)]
    # Two signatures over the same statement do not contradict each other. A vote with another form is invalid.
    return commits[0] == commits[1] and results == commits and statements[0] != statements[1]


def verify_signatures(evidence: Evidence, chain_id: bytes) -> None:
    """Check that the key has signed both votes for this network.

    Raises:
        EvidenceError: it has not signed one of them.
    """
    for field, vote in (("first", evidence.first), ("second", evidence.second)):
        place = (evidence.epoch, vote.kind, evidence.view, evidence.height)
        preimage = vote_preimage(chain_id, *place, vote.digest, vote.result)
        try:
            verify_signature(evidence.node_key, preimage, vote.signature)
        except SignatureError:
            raise EvidenceError(field, "the signature does not verify under the node key") from None
