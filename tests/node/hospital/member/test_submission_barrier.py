"""Tasks that submit their calls at the same moment, and calls that run at the same time."""

from functools import partial

import pytest
import trio

from node.hospital.member.batching import GATHER_S, SubmissionBarrier, run_concurrently


@pytest.mark.parametrize(
    ("preparations_s", "submitted_s"),
    [([0.01], [0.01]), ([0.01, 0.05, 0.02], [0.05] * 3), ([0.01, 0.05, 9], [0.01 + GATHER_S] * 2 + [9])],
    ids=["alone", "together", "one hangs"],
)
async def test_tasks_wait_for_each_other_but_not_long(autojump_clock, preparations_s, submitted_s) -> None:
    gathering = SubmissionBarrier()

    async def submit(preparation_s: float) -> float:
        with gathering.preparing():
            await trio.sleep(preparation_s)
            await gathering.wait()
        return trio.current_time()

    assert await run_concurrently([partial(submit, each) for each in preparations_s]) == pytest.approx(submitted_s)


async def test_a_task_that_fails_releases_the_others_and_its_error_is_raised_after_them(autojump_clock) -> None:
    gathering = SubmissionBarrier()
    ended_s = []

    async def fail() -> None:
        with gathering.preparing():
            await trio.sleep(0.02)
            raise LookupError

    async def submit() -> None:
        with gathering.preparing():
            await trio.sleep(0.01)
            await gathering.wait()
        ended_s.append(trio.current_time())

    with pytest.raises(LookupError):
        await run_concurrently([fail, submit])

    assert ended_s == pytest.approx([0.02])
