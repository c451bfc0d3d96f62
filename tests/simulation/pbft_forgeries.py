"""What a lying PBFT validator can make with its own key, and with what it has heard."""

from collections import Counter

from msgspec.structs import replace

from caretrace.protocol.block import ZERO_DIGEST, Certificate, Header, VoteType, vote_preimage
from caretrace.protocol.codec import UINT_MAX, encode
from consensus.engine import Signer
from consensus.pbft.state import (
    NO_SIGNATURE,
    Complaint,
    NewView,
    PreparedBlock,
    SignedViewChange,
    Status,
    ViewChange,
    ViewChangeBody,
)
from consensus.votes import Proposal, Vote
from tests.simulation.pbft_promises import state_of
from tests.simulation.virtual_blocks import FORGED, block_result, leaf_of, make_header
from tests.simulation.virtual_host import Host

FAR = (10**6, 10**9, UINT_MAX - 1, UINT_MAX)
HEIGHTS_KNOWN = 8


class Forger:
    """Makes forged messages in the name of one host. ``seen`` counts what was made."""

    def __init__(self, host: Host, signer: Signer) -> None:
        self.seen: Counter[str] = Counter()
        self._host = host
        self._signer = signer
        self._world = host.world
        self._chain_id = host.disk.head.header.chain_id
        self._headers: dict[int, dict[bytes, Header]] = {}
        self._twins: dict[bytes, Proposal] = {}
        self._changes: dict[tuple[int, int, int], SignedViewChange] = {}

    @property
    def position(self) -> int | None:
        """The liar's place among the validators of now."""
        return self._host.validators.position(self._host.name)

    def note_header(self, header: Header) -> None:
        """Remember a block that somebody proposes."""
        self._headers.setdefault(header.height, {})[header.digest()] = header
        self._headers.pop(header.height - HEIGHTS_KNOWN, None)

    def note_change(self, signed: SignedViewChange) -> None:
        """Remember a VIEW-CHANGE."""
        change = signed.change
        self._changes[(change.epoch, change.view, change.signer)] = signed
        if len(self._changes) > 200:
            del self._changes[next(iter(self._changes))]

    def twin(self, proposal: Proposal) -> Proposal:
        """Return another block for the same view and height, the same for everyone who gets it."""
        key = proposal.header.digest()
        self.note_header(proposal.header)
        twin = self._twins.get(key)
        if twin is None or twin.view != proposal.view:
            header = proposal.header
            body = FORGED if self._world.chance(0.2) else b"twin" + key[:8]
            if header.height <= len(self._host.disk.ledger):
                parent = self._host.disk.ledger[header.height - 1]
                header = make_header(parent, self._host.name, proposal.view, (body,), header.time_ms)
            self.note_header(header)
            twin = self._propose(proposal.view, header, body)
            self._twins = {key: twin}
        self.seen["equivocations"] += 1
        return twin

    def stray_block(self, proposal: Proposal) -> Proposal:
        """Return the block on another parent, of another time, or by another proposer."""
        header = proposal.header
        world = self._world
        if header.height < 2 or header.height > len(self._host.disk.ledger) or proposal.view != header.first_view:
            return proposal
        below = self._host.disk.ledger[header.height - 2].header.digest()
        stray = world.random.choice(
            [
                replace(header, parent=below),
                replace(header, parent=world.random.randbytes(32)),
                replace(header, parent_result=below),
                replace(header, time_ms=header.time_ms + 60_000),
                replace(header, first_view=proposal.view + 1),
                replace(header, epoch=header.epoch + 1),
                replace(header, height=world.random.choice(FAR)),
            ]
        )
        return replace(proposal, header=stray, signature=self._vote(VoteType.PROPOSAL, proposal.view, stray).signature)

    def same_stray_block(self, proposal: Proposal) -> Proposal:
        """Return the block on the parent of its parent, with its bodies, the same for everyone who gets it."""
        header = proposal.header
        ledger = self._host.disk.ledger
        transactions = self._host.desk.transactions_of(header.digest())
        if not 2 <= header.height <= len(ledger) or transactions is None:
            return proposal
        stray = replace(header, parent=ledger[header.height - 2].header.digest())
        signature = self._vote(VoteType.PROPOSAL, proposal.view, stray).signature
        return replace(proposal, header=stray, bodies=encode(transactions), signature=signature)

    def double(self, vote: Vote) -> list[Vote]:
        """Return votes for every block of the height, also for those that are not the one voted for."""
        votes = [vote]
        for header in self._headers.get(vote.height, {}).values():
            digest = header.digest()
            if digest != vote.digest:
                is_commit = vote.kind is VoteType.COMMIT
                result = self._result(header) if is_commit else ZERO_DIGEST
                votes.append(self._vote(vote.kind, vote.view, header, result))
                self.seen["equivocations"] += 1
        return votes

    def wrong_result(self, vote: Vote) -> Vote:
        """Return a COMMIT for the block, with another result than executing it gives."""
        result = self._world.random.randbytes(32)
        statement = (vote.epoch, vote.kind, vote.view, vote.height, vote.digest, result)
        return replace(vote, result=result, signature=self._signer.sign(vote_preimage(self._chain_id, *statement)))

    def change(self, message: ViewChange, *, certificates: bool) -> ViewChange:
        """Hide what was prepared, or pretend to have committed less than was the case."""
        change = message.signed.change
        ledger = self._host.disk.ledger
        if self._world.chance(0.6):
            change = replace(change, prepared=None)
        if self._world.chance(0.3) and change.height > 1 and change.height < len(ledger):
            block = ledger[change.height - 1]
            change = replace(change, height=block.header.height, certificate=block.certificate, prepared=None)
        leaves = () if change.prepared is None else message.leaves
        if certificates and change.height < len(ledger):
            # A certificate of the latest view wins, so a forged one would win too.
            header = make_header(ledger[change.height], self._host.name, 0, (FORGED,))
            certificate = self.certificate(VoteType.PREPARE, header.height, change.view - 1, header.digest())
            change = replace(change, prepared=PreparedBlock(certificate, header))
            leaves = (leaf_of(FORGED),)
        return ViewChange(self.sign_change(SignedViewChange(change, NO_SIGNATURE)), leaves)

    def certificate(
        self, kind: VoteType, height: int, view: int, digest: bytes, result: bytes = ZERO_DIGEST
    ) -> Certificate:
        """Make up a quorum: the signatures of the others are not theirs, or one is ours many times."""
        epoch = self._host.validators.epoch
        count = self._host.validators.quorum
        random = self._world.random
        if self._world.chance(0.5) and self.position is not None:
            own = self._signer.sign(vote_preimage(self._chain_id, epoch, kind, view, height, digest, result))
            return Certificate(
                epoch=epoch,
                view=view,
                height=height,
                digest=digest,
                result=result,
                signers=(self.position,) * count,
                signatures=(own,) * count,
            )
        signatures = tuple(random.randbytes(64) for _ in range(count))
        return Certificate(
            epoch=epoch,
            view=view,
            height=height,
            digest=digest,
            result=result,
            signers=tuple(range(count)),
            signatures=signatures,
        )

    def sign_change(self, signed: SignedViewChange) -> SignedViewChange:
        """Sign a change of ours."""
        return replace(signed, signature=self._signer.sign(signed.preimage(self._chain_id)))

    def new_view(self, message: NewView) -> NewView:
        """Show another quorum, or too few, or a change without what was prepared: ours, or forged in another's name."""
        world = self._world
        view = message.view
        at = [(key[2], signed) for key, signed in sorted(self._changes.items()) if key[:2] == (message.epoch, view)]
        known = dict(at) | {signed.change.signer: signed for signed in message.changes}
        # What it passes on may be another's NEW-VIEW, without a change of that one.
        is_anyone = world.chance(0.5) or message.signer not in known
        victim = world.random.choice(sorted(known)) if is_anyone else message.signer
        emptied = SignedViewChange(replace(known[victim].change, prepared=None), NO_SIGNATURE)
        known[victim] = self.sign_change(emptied)
        count = len(message.changes) - world.chance(0.2)
        signers = sorted(world.random.sample(sorted(known), min(count, len(known))))
        self.seen["views forged"] += 1
        return self.sign(replace(message, changes=tuple(known[signer] for signer in signers)))

    def bare_view(self, message: NewView) -> NewView:
        """Open a view of ours as if nobody had prepared anything, in the name of all."""
        bare = [SignedViewChange(replace(signed.change, prepared=None), NO_SIGNATURE) for signed in message.changes]
        return self.sign(replace(message, changes=tuple(map(self.sign_change, bare))))

    def sign[Signed: (NewView, Status)](self, message: Signed) -> Signed:
        """Sign a statement of ours."""
        return replace(message, signature=self._signer.sign(message.preimage(self._chain_id)))

    def far_change(self) -> ViewChange | None:
        """Ask for a view far away, or for the next one without a reason."""
        state = state_of(self._host)
        position = self.position
        if position is None:
            return None
        view = self._world.random.choice([state.view + 1, state.view + 1, state.view + 2, state.view + 50, *FAR])
        change = ViewChangeBody(state.members.epoch, position, view, state.head.height, state.head.certificate, None)
        return ViewChange(self.sign_change(SignedViewChange(change, NO_SIGNATURE)), ())

    def early_proposal(self) -> Proposal | None:
        """Propose in a view or at a height that is not there yet."""
        state = state_of(self._host)
        head = self._host.disk.head
        for view in range(state.view, state.view + len(state.members.names)):
            if state.members.primary(view, head.header.height + 1) == self.position:
                body = b"early" + self._world.random.randbytes(4)
                header = make_header(head, self._host.name, view, (body,), self._host.wall_ms)
                self.note_header(header)
                return self._propose(view, header, body)
        return None

    def far_proposal(self) -> Proposal | None:
        """Propose at a height, or in a view, that is far ahead, where it is our turn."""
        state = state_of(self._host)
        head = self._host.disk.head
        count = len(self._host.validators.validators)
        header = make_header(head, self._host.name, 0, (FORGED,), self._host.wall_ms)
        header = replace(header, height=header.height + self._world.between(0, 40))
        for view in range(state.view + self._world.between(0, 99), state.view + 99 + count):
            if state.members.primary(view, header.height) == self.position:
                return self._propose(view, header, FORGED)
        return None

    def stray_vote(self) -> Vote | None:
        """Vote for a block that nobody knows, here or far ahead."""
        state = state_of(self._host)
        pick = self._world.random.choice
        position = self.position
        if position is None:
            return None
        height = pick([state.height, state.height, state.height + 1, state.height + 2, *FAR])
        view = pick([state.view, state.view, state.view + 1, *FAR])
        kind = pick([VoteType.PREPARE, VoteType.COMMIT])
        digest = self._world.random.randbytes(32)
        result = digest if kind is VoteType.COMMIT else ZERO_DIGEST
        epoch = state.members.epoch
        signature = self._signer.sign(vote_preimage(self._chain_id, epoch, kind, view, height, digest, result))
        return Vote(
            kind=kind,
            epoch=epoch,
            view=view,
            height=height,
            digest=digest,
            result=result,
            signer=position,
            signature=signature,
        )

    def complaint(self) -> Complaint:
        """Complain without a reason."""
        state = state_of(self._host)
        return Complaint(state.members.epoch, state.view + self._world.between(0, 1), state.height)

    def _propose(self, view: int, header: Header, body: bytes) -> Proposal:
        bodies = encode((body,)) if self._world.chance(0.8) else b""
        return Proposal(view, header, (leaf_of(body),), bodies, self._vote(VoteType.PROPOSAL, view, header).signature)

    def _result(self, header: Header) -> bytes:
        return block_result(header.parent_result, header.digest(), self._host.validators)

    def _vote(self, kind: VoteType, view: int, header: Header, result: bytes = ZERO_DIGEST) -> Vote:
        digest = header.digest()
        position = self.position
        preimage = vote_preimage(self._chain_id, header.epoch, kind, view, header.height, digest, result)
        signature = self._signer.sign(preimage)
        return Vote(
            kind=kind,
            epoch=header.epoch,
            view=view,
            height=header.height,
            digest=digest,
            result=result,
            signer=position or 0,
            signature=signature,
        )
