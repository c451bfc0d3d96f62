"""What many clients need at the same moment, the gateway asks for together. Nobody gets an answer from before."""

from collections.abc import Sequence

import trio
from trio.testing import wait_all_tasks_blocked

from node.hospital.member.batching import RequestBatcher


async def test_nobody_is_answered_by_a_request_that_was_sent_before_they_asked() -> None:
    together = RequestBatcher[str, int]()
    sent = list[Sequence[str]]()
    answers = list[int]()

    async def send(names: Sequence[str]) -> dict[str, int]:
        sent.append(names)
        number = len(sent)
        await wait_all_tasks_blocked()
        return dict.fromkeys(names, number)

    async def ask() -> None:
        answers.append(await together.ask("a token", "r-1", send))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        while not sent:
            await trio.lowlevel.checkpoint()
        nursery.start_soon(ask)
        nursery.start_soon(ask)

    assert answers == [1, 2, 2]


async def test_a_client_that_leaves_takes_no_answer_from_the_others() -> None:
    together = RequestBatcher[str, str]()
    may_answer = trio.Event()
    answers = list[str]()

    async def send(names: Sequence[str]) -> dict[str, str]:
        await may_answer.wait()
        return {name: name.upper() for name in names}

    async def ask(name: str, leaving: trio.CancelScope) -> None:
        with leaving:
            answers.append(await together.ask("a token", name, send))

    async with trio.open_nursery() as nursery:
        leaving = trio.CancelScope()
        for name, scope in (("r1", trio.CancelScope()), ("r2", leaving), ("r3", trio.CancelScope())):
            nursery.start_soon(ask, name, scope)
            await wait_all_tasks_blocked()
        leaving.cancel()
        await wait_all_tasks_blocked()
        may_answer.set()

    assert answers == ["R1", "R3"]
