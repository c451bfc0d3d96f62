"""A disk that loses what was not synced: the vote log, and beside it the ledger whose batches are synced and whole."""

from dataclasses import dataclass, field

from caretrace.protocol.block import Certificate, Header, ValidatorSet
from tests.simulation.virtual_world import World


@dataclass(frozen=True)
class StoredBlock:
    """A committed block; ``validators`` decide the one above it."""

    header: Header
    certificate: Certificate | None
    result: bytes
    transactions: tuple[bytes, ...]
    validators: ValidatorSet


@dataclass(frozen=True)
class Write:
    """An operation on the vote log: records to append, with a block's bodies; or a new log to begin, in which all
    promises up to the height ``whole_to`` are spent. An append says that they are spent up to ``spent`` at least."""

    records: tuple[bytes, ...]
    whole_to: int | None = None
    bodies: tuple[tuple[bytes, tuple[bytes, ...]], ...] = ()
    spent: int = 0


@dataclass
class Disk:
    """What survives a crash, and the writes that have not been synced yet.

    Attributes:
        log_height: the highest block that the log knows to be committed, where the ledger is below it; else 0.
        log_spent: the height up to which the log's promises are spent.
    """

    ledger: list[StoredBlock]
    log: list[bytes] = field(default_factory=list)
    log_whole: bool = True
    log_height: int = 0
    log_spent: int = 0
    bodies: dict[bytes, tuple[bytes, ...]] = field(default_factory=dict)
    unsynced: list[Write] = field(default_factory=list)
    written: int = 0
    synced: int = 0

    @property
    def head(self) -> StoredBlock:
        return self.ledger[-1]

    @property
    def log_written(self) -> tuple[bytes, ...]:
        """The vote log's records as they are once all is synced."""
        records = list(self.log)
        for write in self.unsynced:
            records = [*([] if write.whole_to is not None else records), *write.records]
        return tuple(records)

    def write(self, write: Write) -> int:
        """Hand a write to the operating system; returns its number, for ``sync``."""
        self.unsynced.append(write)
        self.written += 1
        return self.written

    def sync(self, number: int) -> None:
        """All writes up to a number have reached the disk."""
        while self.synced < number:
            self._apply(self.unsynced.pop(0))
            self.synced += 1

    def crash(self, world: World) -> bool:
        """Lose the unsynced writes but for a prefix that happened to reach the disk; tells whether any were lost.

        The last write of the prefix may be torn: its bodies are there and some of its records.
        """
        survivors = world.between(0, len(self.unsynced)) if world.chance(0.5) else 0
        for write in self.unsynced[:survivors]:
            self._apply(write)
        lost = self.unsynced[survivors:]
        if lost and lost[0].whole_to is None and world.chance(0.5):
            torn = lost[0].records[: world.between(0, len(lost[0].records))]
            self._apply(Write(torn, bodies=lost[0].bodies, spent=lost[0].spent))
        self.unsynced = []
        self.written = self.synced = 0
        return any(write.records for write in lost)

    def copy(self) -> Disk:
        """Return what a copy of the data folder holds, made of what is synced."""
        held = (list(self.ledger), list(self.log), self.log_whole, self.log_height, self.log_spent)
        return Disk(*held, dict(self.bodies))

    def lose_log(self) -> None:
        """Lose the vote log, with what it promised."""
        self.log = []
        self.bodies = {}
        self.log_whole = False

    def lose_ledger(self) -> None:
        """Lose all blocks but the first; the log remembers how far its promises are spent."""
        self.log_height = self.log_spent
        del self.ledger[1:]

    def _apply(self, write: Write) -> None:
        if write.whole_to is not None:
            self.log = []
            self.bodies = {}
            self.log_spent = write.whole_to
        self.log_spent = max(self.log_spent, write.spent)
        self.log.extend(write.records)
        self.bodies.update(write.bodies)
