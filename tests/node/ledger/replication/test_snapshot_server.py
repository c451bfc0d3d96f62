"""A node holds a state for who fetches it, and answers nothing that no member would ask."""

import pytest
import trio

from caretrace.protocol.codec import encode
from caretrace.protocol.genesis import Genesis
from node.ledger.network.peers import PeerFaultError, PeerRequestRefusedError
from node.ledger.replication import snapshot as snapshots_module
from node.ledger.replication.wire import PARTS, BackfillRequest, SeenTransactionIdsRequest, SnapshotPartsRequest
from storage.snapshot import SNAPSHOT_MANIFEST
from tests.node.ledger.replication.conftest import Make
from tests.support.libp2p_members import until
from tests.support.wired_nodes import registration, running

pytestmark = pytest.mark.network


async def test_a_held_state_is_kept_for_who_fetches_and_let_go_when_nobody_does(
    genesis: Genesis, make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshots_module, "SWEEP_EVERY_S", 0.01)
    west = make("west")
    other = make("north")
    async with running(west, other, make("east")):
        await west.submit(registration(genesis, 1))
        await until(lambda: west.height == 1)
        offer = SNAPSHOT_MANIFEST.decode(await west.snapshots._offer("north", b""))
        await west.submit(registration(genesis, 2))
        await until(lambda: west.height == 2)
        part = next(part for part in range(4096) if west.snapshots._snapshot_at(1).part(part))

        answer = PARTS.decode(await west.snapshots._parts("north", encode(SnapshotPartsRequest(1, bytes(32), (part,)))))
        monkeypatch.setattr(snapshots_module, "IDLE_S", 0.0)
        await until(lambda: not west.snapshots._held)
        with pytest.raises(PeerRequestRefusedError):
            await west.snapshots._seen("north", encode(SeenTransactionIdsRequest(1, 0, 0)))

    assert offer.header.height == 1
    assert answer[0] == tuple((bytes(key), value) for key, value in answer[0]) != ()


@pytest.mark.parametrize(
    ("age_s", "sent_mib", "has_expired"), [(901, 0, True), (1800, 16_000, False), (86_400, 1_000_000, True)]
)
def test_a_large_state_is_held_longer_but_not_without_end(age_s: int, sent_mib: int, has_expired: bool) -> None:
    held = snapshots_module._SnapshotLease(None, made_at=0, used_at=age_s, sent_bytes=sent_mib << 20)

    assert held.has_expired(age_s) == has_expired


@pytest.mark.parametrize("service", ["_parts", "_seen", "_history"])
async def test_a_malformed_request_for_the_state_is_the_fault_of_who_sent_it(make: Make, service: str) -> None:
    west = make("west")

    with pytest.raises(PeerFaultError):
        await getattr(west.snapshots, service)("east", b"\xc1")


async def test_what_no_state_of_the_network_has_and_what_is_not_here_is_refused(make: Make) -> None:
    west = make("west")

    with pytest.raises(PeerRequestRefusedError):
        await west.snapshots._offer("east", b"")
    with pytest.raises(PeerRequestRefusedError):
        await west.snapshots._parts("east", encode(SnapshotPartsRequest(7, bytes(32), (1,))))
    with pytest.raises(PeerRequestRefusedError):
        await west.snapshots._history("east", encode(BackfillRequest(1 << 62)))
    await trio.lowlevel.checkpoint()
