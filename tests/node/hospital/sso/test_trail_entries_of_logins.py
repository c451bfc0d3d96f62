"""Each login that opens a record is a line in the patient's trail, and so is each refusal."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import parse_typed_id
from caretrace.protocol.consent import Grant
from caretrace.protocol.versions import RELEASED
from node.hospital.sso.schemas import KEYS, RECEIVED
from testnet.openid_provider import OpenIdProvider
from tests.support.api_server import until
from tests.support.fixtures.token_socket_fixtures import OF_SOUTH, PIA, Hospital, permits_for, read
from tests.support.json_views import audit
from tests.support.live_node import LiveChain, MemberNode
from tests.support.provisions import provision

pytestmark = pytest.mark.slow


@pytest.fixture
def chain(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[LiveChain]:
    live = LiveChain(tmp_path, version=getattr(request, "param", RELEASED))
    yield live
    live.close()


@pytest.fixture
def hospital(
    chain: LiveChain, north: MemberNode, south: MemberNode, provider: OpenIdProvider, tmp_path: Path
) -> Hospital:
    return Hospital(chain, north, south, provider, tmp_path)


def reads(hospital: Hospital) -> list[str]:
    """What became of each request to read, according to the patient's trail."""
    ledger = hospital.chain.kept
    lines = [line for line in audit(ledger, PIA.key, ledger.head.header.height) if line["action"] == "read"]
    return ["received" if line.get("received") else "served" if line["served"] else line["code"] for line in lines]


def repeats(hospital: Hospital) -> int:
    return len(hospital.north.access_log.page(encode_did(PIA.key)).waiting)


def logins_in_journal(hospital: Hospital) -> int:
    return sum(len(path.read_text().splitlines()) for path in hospital.folder.glob("logins/journal-*"))


@pytest.mark.parametrize("chain", [6], indirect=True)
async def test_the_access_id_of_a_disclosure_works_for_its_reader_and_for_no_colleague(hospital: Hospital) -> None:
    (record,) = await hospital.records()
    hospital.grant()
    ito = hospital.as_("ito")
    ana = hospital.as_("ana")
    async with hospital.client() as client:
        access = (await read(client, ito, record)).read[0].permit.access
        paths = (f"/v1/accesses/{access}", f"/v1/accesses/{access}/content")

        async def statuses(login: dict[str, str]) -> list[int]:
            got = [await client.get(path, headers=login) for path in paths]
            posted = [await client.post(path, json={"accesses": [access]}, headers=login) for path in (KEYS, RECEIVED)]
            return [each.status_code for each in (*got, *posted)]

        assert (await statuses(ito), await statuses(ana)) == ([200] * 4, [403, 403, 404, 404])
    assert (reads(hospital), repeats(hospital)) == (["served"], 1)


@pytest.mark.parametrize("chain", [2, 6], indirect=True)
async def test_three_logins_at_the_same_moment_are_three_lines_and_a_repeat_is_in_the_custodians_log(
    hospital: Hospital,
) -> None:
    (record,) = await hospital.records()
    hospital.grant()
    logins = [hospital.as_("ito") for _ in range(3)]
    async with hospital.client() as client:
        async with trio.open_nursery() as nursery:
            for login in logins:
                nursery.start_soon(read, client, login, record)
        again = await read(client, logins[0], record)

    assert (reads(hospital), logins_in_journal(hospital)) == (["served"] * 3, 3)
    assert (len(again.read), repeats(hospital)) == (1, 1)


@pytest.mark.parametrize("restarts", [False, True])
async def test_the_key_of_another_logins_permit_needs_a_line_of_its_own(hospital: Hospital, restarts: bool) -> None:
    (record,) = await hospital.records()
    hospital.grant()
    first = hospital.as_("ito")
    renewed = hospital.as_("ito")
    async with hospital.client() as client:
        (opened,) = (await read(client, first, record)).read
        asked = {"accesses": [opened.permit.access]}
        if not restarts:
            answers = [await client.post(KEYS, json=asked, headers=renewed) for _ in range(2)]
    if restarts:
        async with hospital.client() as client:
            answers = [await client.post(KEYS, json=asked, headers=renewed) for _ in range(2)]

    assert [answer.json()["keys"] for answer in answers] == [{opened.permit.access: opened.key}] * 2
    assert (reads(hospital), logins_in_journal(hospital), repeats(hospital)) == (["served", "served"], 2, 1)


@pytest.mark.parametrize(("uses", "lines"), [(None, ["ok", "received"]), (1, ["received"])])
async def test_a_token_that_is_renewed_while_reading_finishes_the_read_even_if_the_consent_permits_only_one(
    hospital: Hospital, uses: int | None, lines: list[str]
) -> None:
    (record,) = await hospital.records()
    hospital.chain.do("consent.grant", Grant(OF_SOUTH, uses), [PIA])
    first = hospital.as_("ito")
    renewed = hospital.as_("ito")
    async with hospital.client() as client:
        (permit,) = (await permits_for(client, first, record)).permits
        asked = {"accesses": [permit.access]}
        answers = [await client.post(path, json=asked, headers=renewed) for path in (KEYS, RECEIVED)]
        seen = reads(hospital)
        by_first = await client.post(KEYS, json=asked, headers=first)

    assert ([answer.status_code for answer in answers], seen, logins_in_journal(hospital)) == ([200, 200], lines, 2)
    assert (by_first.status_code, reads(hospital).count("consent.denied")) == ((403, 1) if uses else (200, 0))
    assert repeats(hospital) == 0


@pytest.mark.parametrize(
    ("uses", "lines", "logged"), [(None, ["served"] * 5, 0), (1, ["served", "consent.denied", "consent.denied"], 2)]
)
async def test_a_renewed_token_costs_none_of_a_consents_limited_reads_and_another_login_does(
    hospital: Hospital, uses: int | None, lines: list[str], logged: int
) -> None:
    (record,) = await hospital.records()
    hospital.chain.do("consent.grant", Grant(OF_SOUTH, uses), [PIA])
    now_s = int(time.time())
    # A login, its two renewals, another login in the same second, and a later login.
    times = [(60, 300), (60, 400), (60, 500), (60, 300), (10, 600)]
    logins = [hospital.as_("ito", auth_time=now_s - ago_s, exp=now_s + lasts_s) for ago_s, lasts_s in times]
    async with hospital.client() as client:
        opened = [len((await read(client, login, record)).read) for login in logins]

    assert opened == ([1, 1, 1, 0, 0] if uses else [1] * 5)
    assert (reads(hospital), repeats(hospital), logins_in_journal(hospital)) == (lines, logged, 5)


@pytest.mark.parametrize(("chain", "lines"), [(2, 24), (3, 33)], indirect=["chain"])
async def test_refusals_of_many_logins_at_once_are_lines_and_never_shut_a_permitted_record(
    hospital: Hospital, lines: int
) -> None:
    granted, *others = await hospital.records(11)
    hospital.grant(provision(members=("south",), purposes=("TREAT",), records=(parse_typed_id("r", granted),)))
    codes = []

    async def try_others() -> None:
        codes.extend(each.code for each in (await read(client, hospital.as_("ito"), *others)).refused)

    async with hospital.client() as client:
        await read(client, hospital.as_("ito"), granted)
        hospital.chain.is_holding = True
        async with trio.open_nursery() as nursery:
            for _ in range(7):
                nursery.start_soon(try_others)
            await until(lambda: len(hospital.chain.held) + len(codes) // 10 == 7)
            hospital.chain.is_holding = False
            while hospital.chain.held:
                hospital.chain.order(hospital.chain.held.pop())
        afterwards = await read(client, hospital.as_("ito"), *others, granted)

    assert codes == ["consent.denied"] * 70
    assert ([each.permit.record for each in afterwards.read], len(afterwards.refused)) == ([granted], 10)
    assert reads(hospital).count("consent.denied") == lines


async def test_a_custodian_whose_log_is_damaged_serves_a_repeat_under_a_new_permit(hospital: Hospital) -> None:
    (record,) = await hospital.records()
    hospital.grant()
    (hospital.north.folder / "own_log").mkdir()
    (hospital.north.folder / "own_log" / "people.db").write_bytes(b"damaged" * 1000)
    ito = hospital.as_("ito")
    async with hospital.client() as client:
        found = [await read(client, ito, record) for _ in range(2)]

    assert ([len(each.read) for each in found], reads(hospital)) == ([1, 1], ["served", "served"])
