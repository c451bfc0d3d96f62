"""A database that counts what a state reads from it."""

from storage.database import Database
from storage.state import State


class CountingDatabase(Database):
    """Counts the entries that scans have read."""

    read_count = 0

    def scan(self, *bounds, **options):
        for entry in super().scan(*bounds, **options):
            self.read_count += 1
            yield entry

    def read_range(self, *bounds):
        entries = super().read_range(*bounds)
        self.read_count += len(entries)
        return entries


def write(database: Database, state: State, changes: dict, version: int = 3) -> None:
    prepared = state.prepare(changes, version)
    batch = database.batch(sync=False)
    state.stage(prepared, batch)
    database.write(batch)
    state.apply(prepared)
