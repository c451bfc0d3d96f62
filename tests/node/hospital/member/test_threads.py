import threading

import trio

from node.hospital.member.threads import THREADS_MAX, in_thread


def test_reads_that_hung_before_a_restart_take_no_threads_away_after_it() -> None:
    disk_is_back = threading.Event()
    hanging = threading.Semaphore(0)

    def read() -> None:
        hanging.release()
        disk_is_back.wait()

    async def stop_while_all_threads_hang() -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(THREADS_MAX):
                nursery.start_soon(lambda: in_thread(read, reads_only=True))
                await trio.to_thread.run_sync(hanging.acquire)
            nursery.cancel_scope.cancel()

    async def read_again() -> bytes:
        with trio.fail_after(20):
            return await in_thread(bytes, 1)

    trio.run(stop_while_all_threads_hang)
    disk_is_back.set()

    assert trio.run(read_again) == b"\x00"
