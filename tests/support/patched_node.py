"""What a dishonest operator does to a node of their own: writes into its stopped ledger, or runs another program."""

import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path

from node.runtime.ledger import LEDGER_FOLDER
from storage.database import STATE, Database
from tests.support.running_network import RunningNetwork

# Each changes the program as its source would be changed, and runs it as the installed command does.
BELIEVES_ITS_DISK = (
    "import storage.ledger as l, storage.state as s; "
    "l.resume_or_rebuild_state = lambda d, g, h: s.State.load(d, g.body.tree_depth)"
)
KNOWS_VERSION_0_ALONE = "import caretrace.protocol.versions as p; p.RELEASED = p.NEWEST = 0"
PERMITS_EVERYBODY = (
    "from node.ledger.contracts import access as a, access_decisions as d; "
    "a.may_read_as_patient_or_delegate = d.may_read_as_patient_or_delegate = lambda *_: True"
)


def write_state(home: Path, writes: Mapping[bytes, bytes | None]) -> None:
    """Write into the state of a stopped node's ledger, each value where the node looks for it."""
    database = Database.open(home / "data" / LEDGER_FOLDER)
    try:
        batch = database.batch()
        for key, value in writes.items():
            place = STATE + sha256(key).digest()
            if value is None:
                batch.delete(place)
            else:
                batch.put(place, value)
        database.write(batch)
    finally:
        database.close()


@contextmanager
def patched_node(network: RunningNetwork, name: str, patch: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run a member's node, which is stopped, by a changed program; it is ended if it has not ended by itself."""
    place = network.place(name)
    program = f"{patch}; from cli.main import main; main()"
    with place.log_file.open("ab") as log:
        process = subprocess.Popen(
            [sys.executable, "-P", "-c", program, "start", "--home", place.home],
            env=network.environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
    try:
        yield process
    finally:
        process.kill()
        process.wait()
