"""Votes under both protocols: their messages, who may sign them, and how they become certificates.

Votes of both protocols sign the same preimage (``caretrace.protocol.block``). The epoch of a vote tells which protocol
it belongs to, because the validator set of an epoch names its engine.
"""

from enum import IntEnum
from itertools import pairwise
from typing import Annotated, Protocol

import msgspec

from caretrace.protocol.block import (
    BLOCK_BYTES_MAX,
    BLOCK_TX_MAX,
    ZERO_DIGEST,
    Certificate,
    Header,
    ValidatorSet,
    VoteType,
    faults_tolerated,
    vote_preimage,
)
from caretrace.protocol.codec import Bytes16, Bytes32, Bytes64, Uint, Value
from consensus.engine import Signer

# --- Messages and records ---------------------------------------------------------------------------------------------


# The largest messages need a little over 1 MiB: a PROPOSAL with all bodies, and a NEW-VIEW of 128 validators.
MESSAGE_BYTES_MAX = 2 << 20
# The encoded list begins with its length, and each envelope too: at most 5 bytes each.
BODIES_BYTES_MAX = BLOCK_BYTES_MAX + 5 * BLOCK_TX_MAX + 5

Leaves = Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=BLOCK_TX_MAX)]


class Proposal(Value, frozen=True, tag=1):
    """The primary's block for ``header.height`` in ``view``. The signature is the primary's PREPARE."""

    view: Uint
    header: Header
    leaves: Leaves
    bodies: Annotated[bytes, msgspec.Meta(max_length=BODIES_BYTES_MAX)]
    signature: Bytes64


class Vote(Value, frozen=True, tag=2, kw_only=True):
    """One signed vote. The kind PROPOSAL occurs only in an ANSWER, as evidence and in the vote log."""

    kind: VoteType
    epoch: Uint
    view: Uint
    height: Uint
    digest: Bytes32
    result: Bytes32
    signer: Uint
    signature: Bytes64

    def preimage(self, chain_id: bytes) -> bytes:
        """Return the bytes that the signer signed."""
        return vote_preimage(chain_id, self.epoch, self.kind, self.view, self.height, self.digest, self.result)


class StatusResponders(IntEnum):
    """Who should answer a STATUS. An answer asks nobody, so that two replicas do not answer each other without end."""

    NOBODY = 0
    # Only those that have something which the sender lacks.
    HELPERS = 1
    # All, to show that they are alive.
    EVERYBODY = 2


class Hello(Value, frozen=True, tag=6):
    """A replica has started and asks for the newest statements of its own key that others hold."""

    epoch: Uint
    start: Bytes16


def proposal_vote(proposal: Proposal, digest: bytes, signer: int) -> Vote:
    """Return the primary's vote that a proposal contains."""
    header = proposal.header
    return Vote(
        kind=VoteType.PROPOSAL,
        epoch=header.epoch,
        view=proposal.view,
        height=header.height,
        digest=digest,
        result=ZERO_DIGEST,
        signer=signer,
        signature=proposal.signature,
    )


class VoteRecord(Value, frozen=True, tag=1):
    """A vote of ours in the vote log, with its block if the log does not have it yet."""

    vote: Vote
    header: Header | None
    leaves: Leaves


class HaltRecord(Value, frozen=True, tag=4):
    """This key has signed something that the vote log lacks. It must never vote again, even after a restart."""


# --- Who may sign -----------------------------------------------------------------------------------------------------


class SignedStatement(Protocol):
    """A statement with its signer's signature."""

    @property
    def signature(self) -> bytes:
        """64 bytes."""

    def preimage(self, chain_id: bytes) -> bytes:
        """Return the bytes that were signed."""


class Membership:
    """The validator set of an epoch, and this replica's position and signer in it. Caches a few verified certificates.

    ``handover_height`` is the height of the block that handed over to this set, or 0. No certificate of this epoch
    exists for it. ``is_seated`` is False if the set contains this member with another key than ours.
    """

    def __init__(
        self,
        name: str,
        chain_id: bytes,
        validators: ValidatorSet,
        signer: Signer,
        rotation_blocks: int,
        handover_height: int = 0,
        *,
        is_seated: bool = True,
    ) -> None:
        self.name = name
        self.chain_id = chain_id
        self.validators = validators
        self.epoch = validators.epoch
        self.handover_height = handover_height
        self.validators_hash = validators.digest()
        self.names = tuple(validator.name for validator in validators.validators)
        self.positions = {member: position for position, member in enumerate(self.names)}
        self.position = self.positions.get(name) if is_seated else None
        self.quorum = validators.quorum
        self.faults_tolerated = faults_tolerated(len(self.names))
        self._rotation_blocks = rotation_blocks
        self._signer = signer
        self._verified: dict[Certificate, None] = {}

    def primary(self, view: int, height: int) -> int:
        """Return the position of the primary for a height in a view."""
        return self.validators.primary(view, height, self._rotation_blocks)

    def certified_height(self, certificate: Certificate | None) -> int:
        """Return the head's height that a certificate proves. None means the handover height."""
        return self.handover_height if certificate is None else certificate.height

    def vote(self, kind: VoteType, view: int, height: int, digest: bytes, result: bytes = ZERO_DIGEST) -> Vote:
        """Sign a vote of ours. It must be persisted before it is sent."""
        assert self.position is not None, "an observer signs nothing"
        preimage = vote_preimage(self.chain_id, self.epoch, kind, view, height, digest, result)
        return Vote(
            kind=kind,
            epoch=self.epoch,
            view=view,
            height=height,
            digest=digest,
            result=result,
            signer=self.position,
            signature=self._signer.sign(preimage),
        )

    def sign(self, preimage: bytes) -> bytes:
        """Sign a statement that is not a vote."""
        return self._signer.sign(preimage)

    def has_signed(self, signer: int, statement: SignedStatement) -> bool:
        """Tell whether the validator at a position has signed a statement."""
        if signer >= len(self.names):
            return False
        return self._signer.verify(signer, statement.preimage(self.chain_id), statement.signature)

    def is_certificate(self, certificate: Certificate, kind: VoteType) -> bool:
        """Tell whether a quorum of distinct validators has signed what a certificate states: PREPARE or COMMIT.

        In a prepared certificate, the primary's signature is that of its PROPOSAL.
        """
        if certificate in self._verified:
            return (certificate.result != ZERO_DIGEST) == (kind is VoteType.COMMIT)
        if not self._is_well_formed(certificate, kind):
            return False
        primary = self.primary(certificate.view, certificate.height)
        statement = (certificate.view, certificate.height, certificate.digest, certificate.result)
        for signer, signature in zip(certificate.signers, certificate.signatures, strict=True):
            is_proposal = kind is VoteType.PREPARE and signer == primary
            vote_type = VoteType.PROPOSAL if is_proposal else kind
            preimage = vote_preimage(self.chain_id, self.epoch, vote_type, *statement)
            if not self._signer.verify(signer, preimage, signature):
                return False
        self.remember(certificate)
        return True

    def remember(self, certificate: Certificate) -> None:
        """Remember that a certificate is valid, so that its signatures are not checked again."""
        while len(self._verified) > 2 * len(self.names):
            del self._verified[next(iter(self._verified))]
        self._verified[certificate] = None

    def _is_well_formed(self, certificate: Certificate, kind: VoteType) -> bool:
        signers = certificate.signers
        return (
            certificate.epoch == self.epoch
            and (certificate.result != ZERO_DIGEST) == (kind is VoteType.COMMIT)
            and len(signers) == len(certificate.signatures)
            and len(signers) >= self.quorum
            and all(a < b for a, b in pairwise(signers))
            and signers[-1] < len(self.names)
        )


# --- From votes to certificates ---------------------------------------------------------------------------------------


# The height in flight, and the next one: faster members may already vote on that.
HEIGHTS_HELD = 2

Statement = tuple[int, bytes, bytes]


class CollectedVote:
    """A vote, and whether its signature was checked."""

    __slots__ = ("verified", "vote")

    def __init__(self, vote: Vote, *, verified: bool) -> None:
        self.vote = vote
        self.verified = verified

    @property
    def statement(self) -> Statement:
        """What the vote is for: view, digest and result."""
        return self.vote.view, self.vote.digest, self.vote.result


class VoteCollector:
    """Collects votes for the height in flight and the one above it. A PROPOSAL counts as its primary's PREPARE.

    A signature is checked at most once, and only when a quorum needs it. For each signer, kind and height only the vote
    of the highest view is kept. This limits what a peer can make us store.

    Attributes:
        forgers: positions of members that sent a forged vote. The caller reports them and clears the list.
    """

    def __init__(self, members: Membership, height: int) -> None:
        self.forgers: list[int] = []
        self._members = members
        self._height = height
        # For each held height, from the one in flight: the PREPAREs and the COMMITs, each by the signer's position.
        self._held: list[tuple[dict[int, CollectedVote], dict[int, CollectedVote]]] = [
            ({}, {}) for _ in range(HEIGHTS_HELD)
        ]
        self._newest: dict[int, Vote] = {}

    def add(self, vote: Vote, *, verified: bool = False) -> Vote | None:
        """Keep a vote. If it contradicts a vote that we hold, and both signatures are valid, return the one we hold."""
        newest = self._newest.get(vote.signer)
        if newest is None or (vote.height, vote.view, vote.kind) > (newest.height, newest.view, newest.kind):
            self._newest[vote.signer] = vote
        if not 0 <= vote.height - self._height < HEIGHTS_HELD:
            return None
        ballots = self._ballots(vote)
        held = ballots.get(vote.signer)
        ballot = CollectedVote(vote, verified=verified)
        if held is None or held.vote.view < vote.view:
            ballots[vote.signer] = ballot
        elif held.vote.view == vote.view and held.statement != ballot.statement:
            if not self.is_signed(held):
                ballots[vote.signer] = ballot
            elif self.is_signed(ballot):
                return held.vote
        return None

    def is_signed(self, ballot: CollectedVote) -> bool:
        """Check a ballot's signature, unless that was done before. A forged vote is removed."""
        if not ballot.verified:
            if not self._members.has_signed(ballot.vote.signer, ballot.vote):
                self.forgers.append(ballot.vote.signer)
                ballots = self._ballots(ballot.vote)
                if ballots.get(ballot.vote.signer) is ballot:
                    del ballots[ballot.vote.signer]
                return False
            ballot.verified = True
        return True

    def ballot(self, signer: int, kind: VoteType) -> CollectedVote | None:
        """Return a signer's ballot of this kind at the height in flight."""
        return self._held[0][kind is VoteType.COMMIT].get(signer)

    def newest(self, signer: int) -> Vote | None:
        """Return the newest vote of a signer, for an ANSWER. Its signature may be unchecked."""
        return self._newest.get(signer)

    def voters(self, digest: bytes) -> tuple[int, ...]:
        """Return who voted for a block at the height in flight. A vote says that its signer has the bodies."""
        found = {
            signer for ballots in self._held[0] for signer, ballot in ballots.items() if ballot.vote.digest == digest
        }
        return tuple(sorted(found))

    def prepared(self, view: int, digest: bytes) -> Certificate | None:
        """Return the prepared certificate of a block at the height in flight, if a quorum voted for it."""
        return self._certificate(self._held[0][0], (view, digest, ZERO_DIGEST))

    def committed(self) -> Certificate | None:
        """Return the commit certificate of the height in flight, from any view, if there is one."""
        commits = self._held[0][1]
        if len(commits) < self._members.quorum:
            return None
        for statement in {ballot.statement: None for ballot in commits.values()}:
            certificate = self._certificate(commits, statement)
            if certificate is not None:
                return certificate
        return None

    def contradictions(self, certificate: Certificate, kind: VoteType) -> list[tuple[Vote, Vote]]:
        """Return each vote that we hold and that a valid certificate contradicts, with the vote in the certificate.

        Attack: a member sends different votes to two backups. It is found out when one of them shows its vote to the
        other.
        """
        found: list[tuple[Vote, Vote]] = []
        if not 0 <= certificate.height - self._height < HEIGHTS_HELD:
            return found
        held = self._held[certificate.height - self._height][kind is VoteType.COMMIT]
        statement = (certificate.view, certificate.digest, certificate.result)
        primary = self._members.primary(certificate.view, certificate.height)
        for signer, signature in zip(certificate.signers, certificate.signatures, strict=True):
            ballot = held.get(signer)
            if ballot is None or ballot.vote.view != certificate.view or ballot.statement == statement:
                continue
            if signer != self._members.position and self.is_signed(ballot):
                its_kind = VoteType.PROPOSAL if kind is VoteType.PREPARE and signer == primary else kind
                shown = Vote(
                    kind=its_kind,
                    epoch=certificate.epoch,
                    view=certificate.view,
                    height=certificate.height,
                    digest=certificate.digest,
                    result=certificate.result,
                    signer=signer,
                    signature=signature,
                )
                found.append((ballot.vote, shown))
        return found

    def advance(self, height: int) -> None:
        """Make ``height`` the height in flight and forget everything below it."""
        for _ in range(min(height - self._height, HEIGHTS_HELD)):
            self._held.pop(0)
            self._held.append(({}, {}))
        self._height = height

    def _ballots(self, vote: Vote) -> dict[int, CollectedVote]:
        return self._held[vote.height - self._height][vote.kind is VoteType.COMMIT]

    def _certificate(self, ballots: dict[int, CollectedVote], statement: Statement) -> Certificate | None:
        matching = [ballot for ballot in ballots.values() if ballot.statement == statement]
        if len(matching) < self._members.quorum:
            return None
        # Count the checked votes first, so that no more signatures are checked than a quorum needs.
        matching.sort(key=lambda ballot: not ballot.verified)
        good: dict[int, bytes] = {}
        for ballot in matching:
            if self.is_signed(ballot):
                good[ballot.vote.signer] = ballot.vote.signature
                if len(good) == self._members.quorum:
                    return self._certify(statement, good)
        return None

    def _certify(self, statement: Statement, signatures: dict[int, bytes]) -> Certificate:
        view, digest, result = statement
        signers = tuple(sorted(signatures))
        ordered = tuple(signatures[signer] for signer in signers)
        certificate = Certificate(
            epoch=self._members.epoch,
            view=view,
            height=self._height,
            digest=digest,
            result=result,
            signers=signers,
            signatures=ordered,
        )
        self._members.remember(certificate)
        return certificate
