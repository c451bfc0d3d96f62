"""One Raft replica on a bench: it is real, the others are played by the test."""

from collections.abc import Sequence
from typing import Any

from caretrace.protocol.block import ZERO_DIGEST, Certificate, EngineName, Header, VoteType
from caretrace.protocol.codec import Value
from consensus.engine import BlockChecked, BlockExecuted, Broadcast, Effect, Send
from consensus.raft.replica import RaftReplica
from consensus.raft.state import MESSAGE, HelloResponse, RaftState, RequestVote, Status, VoteGranted
from consensus.votes import StatusResponders, Vote
from tests.consensus.replica_bench import CHAIN_ID, RESULT, START, Bench


class RaftBench(Bench):
    """The replica at ``position`` of three, unless told otherwise; m0 leads term 0."""

    engine: EngineName = "raft"

    def __init__(self, position: int = 1, count: int = 3, *, started: bool = True) -> None:
        super().__init__(position, count, started=started)

    def make(self, name: str) -> RaftReplica:
        return RaftReplica(name, CHAIN_ID, self.validators, self.signer)

    def answer(self) -> list[Effect]:
        effects: list[Effect] = []
        for other in self.others():
            effects += self.receive(other, HelloResponse(START, None, 0))
        return effects

    @property
    def raft(self) -> RaftState:
        state: RaftState = self.replica.state
        return state

    def standing(
        self,
        view: int = 0,
        head: Certificate | None = None,
        *,
        entered: bool = True,
        ask: StatusResponders = StatusResponders.NOBODY,
    ) -> Status:
        return Status(
            epoch=0,
            view=view,
            entered=entered,
            height=0 if head is None else head.height,
            certificate=head,
            proposal=ZERO_DIGEST,
            ask=ask,
        )

    def accept_it(self, header: Header, view: int = 0, body: bytes = b"a") -> list[Effect]:
        """Bring a block of the leader's as far as this follower's COMMIT."""
        leader = self.validators.primary(view, header.height, 0)
        effects = self.receive(leader, self.proposal(header, view, body))
        effects += self.step(BlockChecked(header.digest(), None))
        return effects + self.step(BlockExecuted(header.digest(), RESULT))

    def decide_it(self, header: Header, view: int = 0) -> list[Effect]:
        """Bring a block as far as its delivery."""
        effects = self.accept_it(header, view)
        for other in self.others():
            effects += self.receive(other, self.vote(other, VoteType.COMMIT, header, view))
        return effects

    def lead(self, view: int = 1) -> list[Effect]:
        """Elect this replica for one of its terms."""
        effects = self.work() + self.wait(1_000)
        for other in self.others():
            effects += self.receive(other, VoteGranted(0, view, False))
        for other in self.others():
            effects += self.receive(other, VoteGranted(0, view, True))
        return effects

    def hear_all(self) -> None:
        for other in self.others():
            self.receive(other, self.standing(self.raft.view))


def told[MessageT: Value](effects: Sequence[Effect], kind: type[MessageT]) -> list[MessageT]:
    """Return the messages of a kind that are sent or broadcast."""
    messages: list[Any] = [MESSAGE.decode(effect.data) for effect in effects if isinstance(effect, Broadcast | Send)]
    return [message for message in messages if isinstance(message, kind)]


def commits(effects: Sequence[Effect]) -> list[Vote]:
    return told(effects, Vote)


def candidacies(effects: Sequence[Effect], *, binding: bool) -> list[int]:
    return [message.view for message in told(effects, RequestVote) if message.binding is binding]
