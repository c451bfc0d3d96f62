"""Programs that cannot verify the receipts of the network's protocol version."""

from pathlib import Path

import msgpack
import pytest
from starlette.requests import Request

from node.api.rights import Caller
from node.api.server import OlderPrograms
from storage.schema.consent import Revoke
from storage.schema.people import RegisterPatient
from storage.schema.protocol import NEWEST, OWN_VERSION, PROTOCOL_HEADER, RELEASED, named_version
from tests.support.live_node import LiveChain, MemberNode
from tests.support.provisions import provision
from tests.support.served import operating, services_of
from tests.support.small_ledger import Actor, service

PIA, NEW = Actor("pia"), Actor("new")
MSGPACK = {"content-type": "application/msgpack"}
DAY_MS = 86_400_000
WRITES = ("/v1/records", "/v1/accesses", "/v1/records/r-a/refile", "/v1/mixed-up-records", "/v1/products/acts/ship")


@pytest.mark.parametrize("version", [2, 3])
async def test_from_version_3_on_an_older_program_can_only_make_urgent_calls(version: int, tmp_path: Path) -> None:
    chain = LiveChain(tmp_path, version=version)
    chain.register(PIA)
    revocation = chain.sign("consent.revoke", Revoke(chain.grant(PIA, provision(purposes=("TREAT",)))), [PIA])
    registration = chain.sign("identity.register_patient", RegisterPatient(NEW.sealing_key), [NEW, service("north")])
    both = msgpack.packb([revocation.envelope, registration.envelope])
    services = services_of(MemberNode("north", tmp_path / "north", chain), chain)

    async with operating(services, tmp_path / "node.sock") as client:
        del client.headers[PROTOCOL_HEADER], client.headers["user-agent"]
        mixed = (await client.post("/v1/transactions", content=both, headers=MSGPACK)).json()
        is_registered = chain.kept.contains(registration.id)
        codes = [(await client.post(path)).json()["code"] for path in (*WRITES, "/v1/products/acts/recall")]
        await client.post("/v1/transactions", content=both, headers=MSGPACK | {PROTOCOL_HEADER: "3"})
        again = await client.post("/v1/transactions", content=msgpack.packb([registration.envelope]), headers=MSGPACK)

    assert revocation.id.hex() in mixed["transactions"]
    assert [(each["index"], each["code"]) for each in mixed["refused"]] == [(1, "program.too_old")] * (version == 3)
    assert is_registered is (version == 2)
    assert [code == "program.too_old" for code in codes] == [version == 3] * len(WRITES) + [False]
    assert again.json()["code"] == "tx.replayed"
    assert services.older_programs.count(3, chain.time_ms) == 1
    chain.close()


def test_a_person_counts_once_for_30_days_or_until_they_upgrade_also_after_a_restart(tmp_path: Path) -> None:
    def write(person: Actor, value: str) -> None:
        headers = [(PROTOCOL_HEADER.lower().encode(), value.encode())]
        request = Request({"type": "http", "headers": headers, "caller": Caller(person.key, None)})
        assert programs.check(request, 2, 0) is None

    programs = OlderPrograms(tmp_path / "older.json")
    for person in (PIA, PIA, NEW):
        write(person, "2")
    programs.saving(0)()
    assert programs.saving(0) is None
    programs = OlderPrograms(tmp_path / "older.json")
    assert (programs.count(3, 29 * DAY_MS), programs.count(3, 30 * DAY_MS), programs.count(2, 0)) == (2, 0, 0)

    write(PIA, OWN_VERSION)

    assert programs.count(3, 0) == 1


@pytest.mark.parametrize(
    ("headers", "is_refused"),
    [
        ({}, True),
        ({"user-agent": "curl/7.88.1"}, False),
        ({"user-agent": "Mozilla/5.0 (Windows NT) WindowsPowerShell/5.1"}, False),
        ({"user-agent": "Mozilla/5.0", "sec-fetch-site": "same-origin"}, True),
        ({"user-agent": "curl/7.88.1", PROTOCOL_HEADER: "2"}, True),
    ],
)
def test_an_integration_that_names_no_version_keeps_writing(headers: dict[str, str], is_refused: bool) -> None:
    request = Request({"type": "http", "headers": [(k.lower().encode(), v.encode()) for k, v in headers.items()]})
    programs = OlderPrograms()

    assert (programs.check(request, 3, 0) is not None, programs.count(3, 0)) == (is_refused, int(is_refused))


def test_a_draft_of_a_released_version_counts_as_the_version_before() -> None:
    values = (OWN_VERSION, " 4 ", f"{RELEASED}; Draft", "", "three", "-3", "9" * 5000)

    assert list(map(named_version, values)) == [NEWEST, 4, RELEASED - 1, 0, 0, 0, 0]
