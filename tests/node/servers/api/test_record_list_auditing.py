"""Whoever looks at the list of a patient's records leaves one line a day in the patient's trail."""

import time
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.versions import RELEASED
from tests.support.api_server import operating, services_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.provisions import provision
from tests.support.signing_clients import By, letting_people_in
from tests.support.small_ledger import Actor

PIA = Actor("pia")
BEN = Actor("ben")
EVE = Actor("eve")
LIST = f"/v1/records?patient={encode_did(PIA.key)}"
TRAIL = f"/v1/audit/patients/{encode_did(PIA.key)}"


class Watched:
    """North's node and its patient pia; ben of south may read of her, eve may not."""

    def __init__(self, folder: Path, version: int = RELEASED) -> None:
        self.path = folder / "node.sock"
        self.chain = LiveChain(folder, version=version)
        self.chain.time_ms = int(time.time() * 1000) - 60_000
        self.services = services_of(MemberNode("north", folder / "north", self.chain), self.chain)
        self.chain.register(PIA)
        for who in (BEN, EVE):
            self.chain.enrol(who)
        self.chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",)))

    async def listed_by(self, who: Actor | None) -> int:
        """Ask for pia's list as somebody, or as the operator; returns the status."""
        if who is None:
            async with operating(self.services, self.path) as client:
                return (await client.get(LIST)).status_code
        async with letting_people_in(self.services, self.path) as client:
            return (await client.get(LIST, auth=By(who))).status_code

    async def looks(self) -> list[tuple[str, str, str]]:
        """Who looked according to the trail: actor, member, and who says so."""
        async with operating(self.services, self.path) as client:
            answer: httpx.Response = await client.get(TRAIL)
        lines = [line for line in answer.json()["entries"] if line["action"] == "list-records"]
        return [(line["actor"], line["member"], line["reporter"]) for line in lines]


@pytest.fixture
def watched(tmp_path: Path) -> Iterator[Watched]:
    made = Watched(tmp_path)
    yield made
    made.chain.close()


async def test_a_practitioner_who_lists_records_leaves_one_line_a_day(watched: Watched) -> None:
    statuses = [await watched.listed_by(BEN) for _ in range(3)]

    assert statuses == [200] * 3
    assert await watched.looks() == [(encode_did(BEN.key), "south", "north")]


async def test_an_operator_who_lists_records_is_named_by_member(watched: Watched) -> None:
    await watched.listed_by(None)

    assert await watched.looks() == [("north", "north", "north")]


async def test_a_patient_finds_looks_among_the_accesses_only_by_asking_for_them(watched: Watched) -> None:
    await watched.listed_by(BEN)
    path = f"/v1/accesses?patient={encode_did(PIA.key)}"

    async with letting_people_in(watched.services, watched.path) as client:
        plain, more = [(await client.get(path + also, auth=By(PIA))).json() for also in ("", "&also=list-records")]

    assert plain["accesses"] == []
    assert [(line["actor"], line["state"]) for line in more["accesses"]] == [(encode_did(BEN.key), "done")]


async def test_patients_and_those_who_are_refused_leave_no_line(watched: Watched) -> None:
    assert [await watched.listed_by(who) for who in (PIA, EVE)] == [200, 403]
    assert await watched.looks() == []


async def test_a_note_that_waits_for_its_block_is_not_sent_again(
    watched: Watched, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watched.chain, "is_holding", True)
    held = [await watched.listed_by(BEN) for _ in range(2)]

    assert held == [200, 200]
    assert len(watched.chain.held) == 1


async def test_under_version_0_nothing_is_noted(tmp_path: Path) -> None:
    watched = Watched(tmp_path, version=0)
    await watched.listed_by(BEN)

    assert await watched.looks() == []
    watched.chain.close()
