"""Programs that cannot verify the receipts of the network's protocol version."""

from contextlib import closing
from pathlib import Path

import msgpack
import pytest
from starlette.requests import Request

from caretrace.keys.did import encode_did
from caretrace.protocol.access import DiscloseRecords, RequestAccess
from caretrace.protocol.erasure_certificate import HOLDERS
from caretrace.protocol.people import RegisterPatient
from caretrace.protocol.versions import NEWEST, OWN_VERSION, PROTOCOL_HEADER, RELEASED, named_version
from node.hospital.member.older_clients import OutdatedClientCounter
from node.servers.api.authorization import VIEWER_HEADER
from node.servers.api.client_versions import record_client_version
from node.servers.api.rule_context import Caller
from tests.support.api_server import operating, services_of
from tests.support.fixtures.erasure_certificate_fixtures import BEN, Erased
from tests.support.fixtures.erasure_certificate_fixtures import PIA as READ_PATIENT
from tests.support.live_node import LiveChain, MemberNode
from tests.support.small_ledger import Actor, service

PIA = Actor("pia")
NEW = Actor("new")
MSGPACK = {"content-type": "application/msgpack"}
DAY_MS = 86_400_000


@pytest.mark.parametrize("version", [2, 3, 4])
async def test_a_program_that_names_nothing_can_write_and_is_counted(version: int, tmp_path: Path) -> None:
    chain = LiveChain(tmp_path, version=version)
    chain.register(PIA)
    registration = chain.sign("identity.register_patient", RegisterPatient(NEW.sealing_key), [NEW, service("north")])
    services = services_of(MemberNode("north", tmp_path / "north", chain), chain)
    record = {"patient": encode_did(PIA.key), "category": "laboratory"}

    async with operating(services, tmp_path / "node.sock") as client:
        del client.headers[PROTOCOL_HEADER], client.headers["user-agent"]
        sent = await client.post("/v1/transactions", content=msgpack.packb([registration.envelope]), headers=MSGPACK)
        added = await client.post("/v1/records", params=record, content=b"Sodium 141 mmol/l")
        receipt = f"/v1/transactions/{registration.id.hex()}/receipt"
        of_script = await client.get(f"{receipt}?wait=20")
        of_old_command = await client.get(f"{receipt}?wait=20.000")

    assert (sent.status_code, added.status_code, of_script.status_code) == (202, 202, 200)
    assert chain.kept.contains(registration.id)
    assert (b"IS IN FORCE, do not repeat it" in of_old_command.content) is (version >= 3)
    assert services.runtime.outdated_clients.count(3, chain.time_ms) == 1
    chain.close()


def test_a_person_counts_once_for_30_days_or_until_they_upgrade_also_after_a_restart(tmp_path: Path) -> None:
    def write(person: Actor, value: str) -> None:
        headers = [(PROTOCOL_HEADER.lower().encode(), value.encode())]
        request = Request({"type": "http", "headers": headers, "caller": Caller(person.key, None)})
        record_client_version(programs, request, 0)

    programs = OutdatedClientCounter(tmp_path / "older.json")
    for person in (PIA, PIA, NEW):
        write(person, "2")
    programs.prepare_save(0)()
    assert programs.prepare_save(0) is None
    programs = OutdatedClientCounter(tmp_path / "older.json")
    assert (programs.count(3, 29 * DAY_MS), programs.count(3, 30 * DAY_MS), programs.count(2, 0)) == (2, 0, 0)

    write(PIA, OWN_VERSION)

    assert programs.count(3, 0) == 1


@pytest.mark.parametrize(
    ("headers", "is_counted"),
    [
        ({}, True),
        ({"user-agent": "curl/7.88.1"}, False),
        ({"user-agent": "Mozilla/5.0 (Windows NT) WindowsPowerShell/5.1"}, False),
        ({"user-agent": "Mozilla/5.0", "sec-fetch-site": "same-origin"}, True),
        ({"user-agent": "curl/7.88.1", PROTOCOL_HEADER: "2"}, True),
    ],
)
def test_only_our_own_older_programs_are_counted(headers: dict[str, str], is_counted: bool) -> None:
    request = Request({"type": "http", "headers": [(k.lower().encode(), v.encode()) for k, v in headers.items()]})
    programs = OutdatedClientCounter()
    record_client_version(programs, request, 0)

    assert programs.count(3, 0) == programs.count(4, 0) == is_counted


def test_a_draft_of_a_released_version_counts_as_the_version_before() -> None:
    values = (OWN_VERSION, " 4 ", f"{RELEASED}; Draft", "", "three", "-3", "9" * 5000)

    assert list(map(named_version, values)) == [NEWEST, 4, RELEASED - 1, 0, 0, 0, 0]


@pytest.mark.parametrize(("is_disclosed", "status"), [(False, 200), (True, 409)])
async def test_only_our_older_releases_get_no_erasure_certificate_and_only_of_a_disclosed_record(
    tmp_path: Path, is_disclosed: bool, status: int
) -> None:
    with closing(LiveChain(tmp_path, version=6)) as chain:
        path = f"/v1/state/{HOLDERS.key(Erased(chain, is_disclosed=is_disclosed).record).hex()}?proof=true"
        services = services_of(MemberNode("north", tmp_path / "north", chain), chain)

        async with operating(services, tmp_path / "node.sock") as client:
            of_script = await client.get(path, headers={PROTOCOL_HEADER: "3"})
            del client.headers["user-agent"]
            ours = [await client.get(path, headers={PROTOCOL_HEADER: each}) for each in ("6", "6;draft", "5")]

    assert [each.status_code for each in (of_script, *ours)] == [200, 200, 200, status]


@pytest.mark.parametrize(
    ("headers", "trails", "is_added"),
    [
        ({PROTOCOL_HEADER: "4"}, "linked", True),
        ({PROTOCOL_HEADER: "5", VIEWER_HEADER: "member"}, "none", True),
        ({PROTOCOL_HEADER: "5", VIEWER_HEADER: "member"}, "linked", False),
        ({PROTOCOL_HEADER: "5", "user-agent": "curl/7.88.1"}, "none", False),
        ({PROTOCOL_HEADER: "3"}, "none", False),
        ({PROTOCOL_HEADER: "6"}, "none", False),
    ],
)
async def test_only_an_older_release_that_derives_accesses_gets_accepted_and_refused_disclosures_page_by_page(
    tmp_path: Path, headers: dict[str, str], trails: str, is_added: bool
) -> None:
    with closing(LiveChain(tmp_path, version=6)) as chain:
        erased = Erased(chain, is_disclosed=True)
        again = DiscloseRecords((erased.record,), "north", "TREAT")
        refused = chain.do("access.disclose", again, [BEN, service("north")], "south")
        chain.do("access.request", RequestAccess(erased.record, "TREAT"), [BEN], "south")
        path = f"/v1/looks?patient={encode_did(READ_PATIENT.key)}&trails={trails}&limit=1"
        services = services_of(MemberNode("north", tmp_path / "north", chain), chain)

        async with operating(services, tmp_path / "node.sock") as client:
            del client.headers["user-agent"]
            pages = [(await client.get(path, headers=headers)).json()]
            while before := pages[-1]["next"]:
                pages.append((await client.get(f"{path}&before={before}", headers=headers)).json())

    added = [(each["transaction"], each["state"]) for page in pages for each in page["looks"]]
    assert added == ([(refused.id.hex(), "denied"), (erased.served.hex(), "served")] if is_added else [])
