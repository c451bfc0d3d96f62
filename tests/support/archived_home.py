"""A stopped node's home whose ledger a test extends, and the commands that archive and rebuild it."""

import shutil
from pathlib import Path

from node.hospital.backup.ledger.segments import Segment, list_segments
from node.ledger.execution.transition import trail_index_entries
from storage.snapshot import prune_lowest_block, verify_backfill_block
from tests.support.backup_home import Hospital
from tests.support.live_node import LiveChain
from tests.support.operated_nodes import founded
from tests.support.program import answer_of, caretrace
from tests.support.recoveries import recovery
from tests.support.small_ledger import Actor


class ArchivedHome(Hospital):
    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.folder = folder
        self.chain = LiveChain(self.home.path / "data")
        self.home.genesis_file.write_bytes(founded(self.chain))
        self.archive = self.backups.folder / "ledger"
        self.save_key()

    def close(self) -> None:
        self.chain.close()
        self.book.close()
        self.store.close()

    def save_key(self) -> None:
        (self.folder / "key").touch(0o600)
        (self.folder / "key").write_text(str(self.identity))

    def grow_to(self, height: int, branch: str = "") -> None:
        while self.chain.kept.head.height < height:
            self.chain.register(Actor(f"patient {branch}{self.chain.kept.head.height}"))

    def prune_below(self, height: int) -> None:
        ledger = self.chain.kept
        while ledger.history_from < height:
            past = verify_backfill_block(ledger.encoded_whole_block(ledger.history_from), None, ledger.epochs)
            prune_lowest_block(ledger, past.transactions, trail_index_entries(past.transactions, past.outcomes))

    def copy_data_at(self, height: int, name: str) -> Path:
        """Copy the open ledger's folder, as a volume snapshot does."""
        self.grow_to(height)
        return shutil.copytree(self.home.path / "data", self.folder / name)

    def continue_from(self, copy: Path, *, reopens: bool = True) -> None:
        time_ms = self.chain.time_ms
        self.chain.close()
        shutil.rmtree(self.home.path / "data")
        shutil.copytree(copy, self.home.path / "data")
        self.chain = LiveChain(self.home.path / "data")
        self.chain.time_ms = time_ms
        if reopens:
            self.chain.kept.reopen(recovery(self.chain.kept))
            self.chain.ledger.append([], time_ms)

    def ask(self, line: str, exit_code: int = 0) -> dict:
        return answer_of(caretrace(*line.split(), "--json", folder=self.folder), exit_code)

    def create(self, options: str = "", exit_code: int = 0) -> dict:
        return self.ask(f"backup create backups --home north --to {self.identity.to_public()} {options}", exit_code)

    def archive_at(self, *heights: int) -> dict:
        """Make a backup at each height. Only the first has a set, because sets are a second apart."""
        for height in heights:
            self.grow_to(height)
            answer = self.create("--only ledger" if self.backups.names() else "")["ledger"]
            assert answer["ok"], answer
        return answer

    def rebuild(self, home: str = "new", exit_code: int = 0) -> dict:
        return self.ask(f"restore backups --key key --ledger --home {home}", exit_code)

    @property
    def segments(self) -> list[Segment]:
        return list_segments(self.archive)

    @property
    def ranges(self) -> list[tuple[int, int]]:
        return [(segment.first, segment.last) for segment in self.segments]
