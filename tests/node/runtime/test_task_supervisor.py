import errno
import sqlite3

import pytest
import trio
from trio.testing import MockClock

from node.runtime.supervision import TaskSupervisor
from storage.database import DatabaseError


async def test_a_task_starts_again_after_an_internal_error_and_is_named(autojump_clock: MockClock) -> None:
    sustained = TaskSupervisor()
    ended = trio.Event()
    errors = [LookupError("first"), OSError(errno.ESTALE, "Stale file handle"), sqlite3.OperationalError("locked")]

    async def announce() -> None:
        await trio.lowlevel.checkpoint()
        if errors:
            raise errors.pop(0)
        ended.set()

    await sustained.run(announce)

    assert ended.is_set()
    assert [name.rpartition(".")[2] for name in sustained.failed] == ["announce"]


async def test_an_error_of_the_ledger_still_ends_the_node() -> None:
    sustained = TaskSupervisor()

    async def measure() -> None:
        await trio.lowlevel.checkpoint()
        raise DatabaseError("disk.full", "no space")

    with pytest.raises(ExceptionGroup) as ended:
        await sustained.run(measure)

    assert ended.group_contains(DatabaseError)
    assert sustained.failed == []
