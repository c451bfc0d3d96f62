"""Staff at work with the installed program: they add records of pia and read them, while nodes come and go."""

import json
import threading
from collections.abc import Sequence
from itertools import count
from typing import Any, Self

from caretrace.client.errors import Exit
from tests.support.running_network import RunningNetwork, until

PAUSE_S = 4.0
WITHIN_S = 180.0
# A node is away or behind, or its network is busy: staff try again later.
PASSING = frozenset({Exit.UNREACHABLE, Exit.NOT_FOUND, Exit.NOT_COMMITTED})


class Clinic:
    """From entering the context to leaving it, hospitals add records in turn, and ben of south reads them."""

    def __init__(self, network: RunningNetwork, hospitals: Sequence[str]) -> None:
        self.records: dict[str, str] = {}
        """The content of each record whose registration was acknowledged."""
        self.readings: list[str] = []
        """The transaction by which each of ben's readings was permitted."""
        self.failure: Exception | None = None
        self._network = network
        self._hospitals = hospitals
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._work, name="clinic")

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        """Let staff finish what they do, and end."""
        self._over.set()
        self._thread.join()

    def goes_on(self) -> None:
        """Wait until one more record is added and one more is read."""
        added = len(self.records)
        read = len(self.readings)
        until(lambda: self.failure or (len(self.records) > added and len(self.readings) > read), WITHIN_S)
        assert self.failure is None, self.failure

    def _work(self) -> None:
        try:
            for number in count():
                if self._over.wait(PAUSE_S):
                    return
                # One that is new may not have reached every hospital yet.
                known = list(self.records)[-1:]
                self._add(f"note {number}", self._hospitals[number % len(self._hospitals)])
                for record in known:
                    self._read(record)
        except Exception as error:  # noqa: BLE001 - the waiting thread raises it
            self.failure = error

    def _add(self, content: str, hospital: str) -> None:
        file = self._network.folder / "note.txt"
        file.write_text(content)
        if added := self._try("record", "add", str(file), "--patient", "pia", "--category", "note", "--node", hospital):
            self.records[added["record"]] = content

    def _read(self, record: str) -> None:
        file = self._network.folder / "read.txt"
        reading = ("record", "get", record, "--as", "ben", "--purpose", "TREAT", "--node", "south", "--out", str(file))
        if read := self._try(*reading):
            assert file.read_text() == self.records[record]
            self.readings.append(read["transaction"])

    def _try(self, *arguments: str) -> dict[str, Any] | None:
        """The answer of a command; None if it failed in a way that passes."""
        done = self._network.run(*arguments, "--json")
        # The read that a custodian is serving when its key is replaced must be repeated too.
        if done.returncode in PASSING or "the custodian's key was just replaced" in done.stderr:
            return None
        assert done.returncode == Exit.OK, f"{arguments}: exit {done.returncode}: {done.stdout}{done.stderr}"
        answer: dict[str, Any] = json.loads(done.stdout)
        return answer
