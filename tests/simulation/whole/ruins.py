"""What a disk may do to a node that is down: lose its ledger or its vote log, or change bits of them."""

import random
import shutil
from pathlib import Path

from tests.simulation.whole.member import Member


def ruin(member: Member, number: int, chance: random.Random) -> str:
    """Do one of these to what a member's node left on its disk; says what was done."""
    ledger = member.ledger
    votes = member.votes
    if not ledger.is_dir() or not votes.exists():
        return "nothing yet to ruin"
    match number:
        case 0:
            shutil.rmtree(ledger)
            return "ledgers lost"
        case 1:
            votes.unlink()
            return "vote logs lost"
        case 2:
            _flip(votes, chance)
            return "vote logs changed"
        case _:
            files = sorted(path for path in ledger.iterdir() if path.suffix in (".log", ".ldb") and path.stat().st_size)
            if not files:
                return "nothing yet to ruin"
            _flip(chance.choice(files), chance)
            return "ledgers changed"


def _flip(path: Path, chance: random.Random) -> None:
    data = bytearray(path.read_bytes())
    used = len(data.rstrip(b"\0"))
    data[chance.randrange(used)] ^= 1 << chance.randrange(8)
    path.write_bytes(data)
