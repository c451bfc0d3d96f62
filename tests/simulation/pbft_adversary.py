"""A PBFT validator that lies: it holds its key, sees what its host would send, and sends each peer what it likes."""

from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from caretrace.protocol.block import VoteType
from caretrace.protocol.codec import encode
from consensus.engine import Signer
from consensus.pbft.state import MESSAGE, HelloResponse, Message, NewView, Status, ViewChange
from consensus.votes import Proposal, Vote
from tests.simulation.pbft_forgeries import Forger
from tests.simulation.pbft_promises import read_message
from tests.simulation.virtual_blocks import FORGED
from tests.simulation.virtual_host import Host
from tests.simulation.virtual_network import Letter
from tests.simulation.virtual_world import MS

TRICKS = (
    "bad bodies",
    "bad signatures",
    "complain",
    "double vote",
    "equivocate",
    "forge certificates",
    "forge changes",
    "forge views",
    "lie",
    "mute",
    "noise",
    "promise",
    "replay",
    "select",
    "silence",
    "stray blocks",
    "wrong results",
)
REMEMBERED_MAX = 150
TOO_FAR = 2**63


class Adversary:
    """Tampers with all that one host sends, and speaks unasked."""

    def __init__(self, host: Host, names: tuple[str, ...], signer: Signer, tricks: frozenset[str]) -> None:
        self._host = host
        self._names = names
        self._tricks = tricks
        self._world = host.world
        self._forger = Forger(host, signer)
        self._remembered: list[bytes] = []
        self._deaf: frozenset[str] = frozenset()
        self._receive = host.network.receivers[host.name]
        host.network.receivers[host.name] = self._overhear
        host.network.tamperers[host.name] = self.tamper
        self._world.after(self._world.between(10, 300) * MS, self.act)

    @property
    def seen(self) -> Counter[str]:
        """What it did."""
        return self._forger.seen

    def tamper(self, receiver: str, letter: Letter) -> list[Letter]:
        """Return what is sent to one peer in place of what an honest replica would send."""
        if receiver in self._deaf or (self._has("select") and self._world.chance(0.3)):
            return []
        if letter[0] == "bodies" and self._has("bad bodies"):
            return [("bodies", letter[1], (FORGED,))]
        if letter[0] != "engine":
            return [letter]
        self._remember(letter[1])
        message = MESSAGE.decode(letter[1])
        forged = self._forge(message)
        if len(forged) == 1 and forged[0] is message:
            return [letter]
        return [("engine", encode(one)) for one in forged]

    def act(self) -> None:
        """Do something unasked, now and then."""
        world = self._world
        world.after(world.between(20, 250) * MS, self.act)
        if not self._host.running:
            return
        if self._has("silence") and world.chance(0.1):
            self._deaf = frozenset() if self._deaf else frozenset(self._names)
        elif self._has("mute"):
            self._deaf = frozenset(name for name in self._names if world.chance(0.35))
        for data in self._unasked():
            receiver = world.random.choice([name for name in self._names if name != self._host.name])
            self._host.network.carry(self._host.name, receiver, ("engine", data))

    def _unasked(self) -> list[bytes]:
        forger = self._forger
        pick = self._world.random.choice
        said = list[bytes]()
        if self._has("noise"):
            said.append(pick([self._noise, self._mutation, self._too_far])())
        if self._has("replay") and self._remembered:
            said += [pick(self._remembered) for _ in range(3)]
        message: Message | None = None
        if self._has("promise"):
            message = pick([forger.far_change, forger.early_proposal, forger.far_proposal, forger.stray_vote])()
        if message is None and self._has("complain"):
            message = forger.complaint()
        if message is not None:
            said.append(encode(message))
        return said

    def _has(self, trick: str) -> bool:
        return trick in self._tricks

    def _overhear(self, sender: str, letter: Letter) -> None:
        if letter[0] == "engine":
            self._remember(letter[1])
            match read_message(letter[1]):
                case Proposal(_, header):
                    self._forger.note_header(header)
                case ViewChange(signed):
                    self._forger.note_change(signed)
                case _:
                    pass
        self._receive(sender, letter)

    def _remember(self, data: bytes) -> None:
        """Keep a message to say it again later; old ones stay with some luck."""
        if len(self._remembered) < REMEMBERED_MAX:
            self._remembered.append(data)
        elif self._world.chance(0.3):
            self._remembered[self._world.between(0, REMEMBERED_MAX - 1)] = data

    def _forge(self, message: Message) -> Sequence[Message]:
        chance = self._world.chance
        forger = self._forger
        match message:
            case Proposal() if self._has("one stray block"):
                return [forger.same_stray_block(message)]
            case Proposal():
                return self._forge_proposal(message)
            case Vote():
                return self._forge_vote(message)
            case ViewChange() if self._has("forge changes") and chance(0.7):
                return [forger.change(message, certificates=self._has("forge certificates"))]
            case NewView() if self._has("bare views"):
                return [forger.bare_view(message)]
            case NewView() if self._has("forge views") and chance(0.7):
                return [forger.new_view(message)]
            case Status() if self._has("lie") and chance(0.5):
                return [forger.sign(replace(message, view=message.view + self._world.random.choice([7, 10**9])))]
            case Status() if self._has("forge certificates") and chance(0.5):
                height = message.height + self._world.random.choice([0, 1, 2, 9])
                statement = (height, message.view, bytes(32), bytes([1]) * 32)
                certificate = forger.certificate(VoteType.COMMIT, *statement)
                return [forger.sign(replace(message, height=height, certificate=certificate))]
            case HelloResponse() if self._has("lie"):
                return [HelloResponse(message.start, None, None)]
        return [message]

    def _forge_proposal(self, proposal: Proposal) -> Sequence[Message]:
        chance = self._world.chance
        if self._has("equivocate"):
            twin = self._forger.twin(proposal)
            return [proposal, twin] if chance(0.1) else [twin if chance(0.5) else proposal]
        if self._has("stray blocks") and chance(0.5):
            return [self._forger.stray_block(proposal)]
        if self._has("bad bodies") and chance(0.5):
            return [replace(proposal, bodies=encode((FORGED,)))]
        return [proposal]

    def _forge_vote(self, vote: Vote) -> Sequence[Message]:
        chance = self._world.chance
        if self._has("bad signatures") and chance(0.3):
            return [replace(vote, signature=self._world.random.randbytes(64))]
        if self._has("wrong results") and vote.kind is VoteType.COMMIT and chance(0.5):
            return [self._forger.wrong_result(vote)]
        if self._has("double vote"):
            votes = self._forger.double(vote)
            return votes if chance(0.5) else [self._world.random.choice(votes)]
        return [vote]

    def _noise(self) -> bytes:
        return self._world.random.randbytes(self._world.between(0, 200))

    def _mutation(self) -> bytes:
        data = bytearray(self._world.random.choice(self._remembered) if self._remembered else b"\x00")
        if data:
            data[self._world.between(0, len(data) - 1)] ^= 1 << self._world.between(0, 7)
        return bytes(data)

    def _too_far(self) -> bytes:
        """Name a view or height beyond what the format allows, in bytes that are well formed otherwise."""
        message = self._forger.complaint()
        field = self._world.random.choice(["view", "height", "epoch"])
        return encode(replace(message, **{field: TOO_FAR}))


def round_of(letter: Letter) -> tuple[int, ...] | None:
    """Return height, view and kind of a vote."""
    message = read_message(letter[1]) if letter[0] == "engine" else None
    return (message.height, message.view, message.kind) if isinstance(message, Vote) else None
