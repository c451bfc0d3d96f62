"""Without a quorum, the node ends the wait for a read early, and keeps the transaction."""

import time

import pytest

from caretrace.protocol.access import ReceiveAccess, RequestAccess
from caretrace.protocol.consent import Revoke
from node.hospital.member.quorum import QuorumWatch
from node.servers.api import ledger
from tests.support.api_server import operating, services_of
from tests.support.hospitals import BEN, PIA
from tests.support.signing_clients import By, letting_people_in


@pytest.mark.parametrize(
    "step", [("access.request", RequestAccess(bytes(32), "TREAT")), ("access.received", ReceiveAccess(bytes(32)))]
)
async def test_a_read_names_the_lost_quorum_and_a_revocation_keeps_waiting(chain, north, tmp_path, monkeypatch, step):
    monkeypatch.setattr(ledger, "QUORUM_EVERY_S", 0.01)
    read = chain.sign(*step, [BEN], "south")
    revocation = chain.sign("consent.revoke", Revoke(bytes(32)), [PIA])
    chain.held = [read, revocation]

    async with operating(services_of(north, chain, why_no_quorum=lambda: "no quorum"), tmp_path / "s") as client:
        of_read = (await client.get(f"/v1/transactions/{read.id.hex()}/receipt?wait=60")).json()
        of_revocation = (await client.get(f"/v1/transactions/{revocation.id.hex()}/receipt?wait=0.05")).json()

    assert (of_read["code"], of_read["transaction"], of_read["no_quorum"]) == ("tx.not_committed", read.id.hex(), True)
    assert "telephone" in of_read["hint"]
    assert (of_revocation["pending"], "no_quorum" in of_revocation) == (True, False)
    assert of_revocation["detail"].endswith("It waits because no quorum")


async def test_a_clinician_whose_read_is_pending_is_never_told_to_stop_trying(chain, north, tmp_path):
    read = chain.sign("access.request", RequestAccess(bytes(32), "TREAT"), [BEN], "south")
    chain.held = [read]

    async with operating(services_of(north, chain, is_connected=lambda: False), tmp_path / "s") as client:
        problem = (await client.get(f"/v1/transactions/{read.id.hex()}")).json()

    assert problem["detail"].endswith("this node does not reach a quorum, or is behind")
    assert problem["hint"].startswith("you may try again; if care cannot wait, open an emergency")


@pytest.mark.parametrize(("signer", "payer", "is_told"), [(PIA, "north", True), (BEN, "south", False)])
async def test_only_the_side_that_has_signed_finds_a_pending_transaction(
    chain, north, tmp_path, signer, payer, is_told
):
    chain.register(PIA)
    request = chain.sign("access.request", RequestAccess(bytes(32), "TREAT"), [signer], payer)
    chain.held = [request]
    services = services_of(north, chain, wall_ms=lambda: int(time.time() * 1000))
    by_prefix = f"/v1/resolve/{request.id.hex()[:8]}"

    async with operating(services, tmp_path / "s") as staff, letting_people_in(services, tmp_path / "p") as people:
        staff.headers["caretrace-viewer"] = "member"
        answers = [
            await staff.get(f"/v1/transactions/{request.id.hex()}"),
            await staff.get(by_prefix),
            await people.get(by_prefix, auth=By(PIA)),
        ]

    assert [each.status_code for each in answers] == [404, 200, 200]
    assert ["pending" in each.json() for each in answers] == [is_told] * 3


async def test_a_commit_just_before_the_wait_of_an_emergencys_read_is_not_missed(chain, north, tmp_path, monkeypatch):
    chain.enrol(BEN, "south")
    read = chain.sign("access.request", RequestAccess(bytes(32), "ETREAT", case=bytes(32)), [BEN], "south")
    chain.held = [read]
    waited_in_vain = []

    async def commit_first(_quorum, wait):
        chain.order_held()
        waited_in_vain.append(not await wait())
        return True

    monkeypatch.setattr(ledger, "QUORUM_EVERY_S", 0.01)
    monkeypatch.setattr(QuorumWatch, "unless_outage", commit_first)
    async with operating(services_of(north, chain), tmp_path / "s") as client:
        receipt = await client.get(f"/v1/transactions/{read.id.hex()}/receipt?wait=60")

    assert (receipt.status_code, waited_in_vain) == (200, [False])
