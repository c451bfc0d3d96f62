"""The riders of a wave share threads and commits. Each still gets its own result, and nobody else waits for them."""

import threading
from functools import partial

import pytest
import trio

from node.hospital.member import priorities, waves
from node.hospital.member.batching import run_concurrently
from node.hospital.member.priorities import Priority, at_priority
from node.hospital.member.threads import in_thread, waves_of_this_run
from node.hospital.member.waves import WaveLock, joining_waves
from tests.support.api_server import until


@pytest.fixture(autouse=True)
def long_turns(monkeypatch):
    monkeypatch.setattr(priorities, "TURN_S", 600)
    monkeypatch.setattr(priorities, "WAIT_S_MAX", 600)


async def as_rider(function, *arguments):
    with at_priority(Priority.FEED), joining_waves(lambda: True):
        return await in_thread(function, *arguments)


async def test_an_error_reaches_only_the_rider_whose_call_has_raised_it():
    async def divide(by):
        try:
            return await as_rider(lambda: 6 // by)
        except ZeroDivisionError:
            return "error"

    assert await run_concurrently([partial(divide, by) for by in (1, 0, 3)]) == [6, "error", 2]


@pytest.mark.parametrize("priority", [Priority.READER, Priority.FEED], ids=["reader", "admission"])
async def test_a_wave_gives_way_after_its_current_call(priority):
    may_end = threading.Event()
    begun = []

    def work(name):
        begun.append(name)
        may_end.wait(600)

    async def urgent():
        with at_priority(priority):
            async with priorities.thread_turn():
                await until(may_end.is_set)
                await trio.testing.wait_all_tasks_blocked(0.05)
                begun.append("urgent")

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(as_rider, work, "rider")
        await until(lambda: bool(begun))
        nursery.start_soon(urgent)
        await trio.testing.wait_all_tasks_blocked()
        may_end.set()

    assert begun == ["rider", "urgent", "rider", "rider"]


async def test_a_cancelled_rider_learns_of_a_write_that_has_begun_and_no_other_is_made():
    may_end = threading.Event()
    begun = []
    returned = []

    def write(name):
        begun.append(name)
        may_end.wait(600)
        return name

    async def rider(name):
        returned.append(await as_rider(write, name))

    async with trio.open_nursery() as nursery:
        for name in "abc":
            nursery.start_soon(rider, name)
        await until(lambda: bool(begun))
        nursery.cancel_scope.cancel()
        with trio.CancelScope(shield=True):
            await trio.testing.wait_all_tasks_blocked()
        may_end.set()

    assert len(begun) == 1
    assert returned == begun


async def test_a_rider_leaves_for_one_who_waits_for_its_lock_also_while_all_threads_of_the_waves_hang(monkeypatch):
    monkeypatch.setattr(priorities, "TURN_S", 0.001)
    monkeypatch.setattr(waves, "GATHER_S_MAX", 600)
    disk_is_back = threading.Event()
    hanging = []
    lock = WaveLock()
    has_lock = trio.Event()

    async def hold():
        with at_priority(Priority.FEED), joining_waves(lambda: True):
            async with lock:
                has_lock.set()
                await in_thread(int)
                await waves_of_this_run().gather()

    async with trio.open_nursery() as nursery:
        try:
            for _ in range(waves._THREADS_MAX + 1):
                nursery.start_soon(as_rider, lambda: (hanging.append(1), disk_is_back.wait(600)))
            with trio.fail_after(60):
                while len(hanging) < waves._THREADS_MAX:  # noqa: ASYNC110
                    await trio.sleep(0.005)
                nursery.start_soon(hold)
                await has_lock.wait()
                async with lock:
                    assert len(hanging) == waves._THREADS_MAX
        finally:
            disk_is_back.set()


async def test_riders_that_never_stop_calling_do_not_keep_a_wave_from_its_commit(monkeypatch):
    monkeypatch.setattr(waves, "GATHER_S_MAX", 0.01)

    async def call_for_ever():
        while True:
            await as_rider(int)

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(call_for_ever)
            await waves_of_this_run().gather()
            nursery.cancel_scope.cancel()
