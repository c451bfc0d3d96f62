import errno
import sqlite3
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import MockClock

from node.ledger.network.peers import PeerRequestRefusedError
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


@pytest.mark.parametrize(
    "bug",
    [
        KeyError("Ada"),
        ExceptionGroup("", [AssertionError("Ada")]),
        sqlite3.IntegrityError("Ada"),
        OSError(errno.EINVAL, "Ada"),
    ],
)
async def test_a_bug_in_a_response_refuses_that_request_and_is_named_with_one_traceback(bug, caplog):
    supervisor = TaskSupervisor()

    for _ in range(2):
        with pytest.raises(PeerRequestRefusedError) as refusal:
            await supervisor.answer("custody.search", AsyncMock(side_effect=bug))

    assert "Ada" not in str(refusal.value)
    assert supervisor.failed == ["the response to custody.search"]
    assert [bool(each.exc_info) for each in caplog.records] == [True, False]


async def test_another_bug_in_the_same_response_gets_its_own_traceback(caplog):
    supervisor = TaskSupervisor()

    for bug in (KeyError("Ada"), AssertionError(), KeyError("Ben")):
        with pytest.raises(PeerRequestRefusedError):
            await supervisor.answer("custody.search", AsyncMock(side_effect=bug))

    assert [bool(each.exc_info) for each in caplog.records] == [True, True, False]


@pytest.mark.parametrize(
    "error",
    [
        PeerRequestRefusedError("ask again later"),
        trio.TooSlowError(),
        DatabaseError("disk.full", "no space"),
        ExceptionGroup("", [KeyError(), OSError(errno.EIO, "Input/output error")]),
    ],
)
async def test_a_refusal_and_a_failed_disk_are_no_bugs_of_a_response(error):
    supervisor = TaskSupervisor()

    with pytest.raises(type(error)) as raised:
        await supervisor.answer("custody.search", AsyncMock(side_effect=error))

    assert (raised.value, supervisor.failed) == (error, [])
