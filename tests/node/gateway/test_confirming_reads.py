"""The gateway says on the ledger what has come, in a few requests."""

import math
from pathlib import Path
from typing import Any

import pytest
import trio

from node.api.replies import ProblemError
from node.gateway.access import confirm_reads
from node.gateway.requests import Asked, Search
from node.gateway.token_socket import TokenSocket
from node.logins.messages import Configuration, Who
from storage.schema.access import READS_MAX

ABOUT = Configuration(member="south", chain_id="", fhir_url="", programs_url="", token_url="", issuer="", provider={})
WHO = Who(is_person=True, client="ehr", scopes=(), token_id="1", expires_s=0)


class Node(TokenSocket):
    """Notes how many readings each request confirms."""

    def __init__(self) -> None:
        super().__init__(Path())
        self.confirmed: list[tuple[str, int]] = []

    async def ask(self, token: str, *_: Any) -> Any:
        self.confirmed.append((token, len(_[-1].accesses)))
        return {}


def asked(node: Node, token: str) -> Asked:
    return Asked(
        node=node,
        about=ABOUT,
        base="",
        token=token,
        who=WHO,
        kind="Observation",
        id="",
        search=Search("Observation", ()),
        headers={},
        now_ms=0,
    )


async def test_what_one_person_read_is_confirmed_in_parts_though_another_came_first() -> None:
    node = Node()
    done, waiting = trio.open_memory_channel[tuple[Asked, str]](math.inf)
    done.send_nowait((asked(node, "ana"), "a-0"))
    for number in range(READS_MAX + 1):
        done.send_nowait((asked(node, "ito"), f"a-{number}"))

    def fail(problem: ProblemError) -> None:
        pytest.fail(str(problem))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(confirm_reads, waiting, fail)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()

    assert node.confirmed == [("ana", 1), ("ito", READS_MAX), ("ito", 1)]
