"""A clinician releases a record to its patient by the node's API."""

from pathlib import Path

import msgspec
import pytest

from caretrace.protocol.codec import typed_id
from caretrace.protocol.record import release_preimage
from caretrace.protocol.signatures import sign
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.release import delayed_release
from tests.support.api_server import operating, services_of
from tests.support.hospitals import content_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.small_ledger import Actor

PIA = Actor("pia")
CARA = Actor("cara")


async def test_a_release_that_the_ledger_does_not_commit_in_time_is_504_and_the_record_still_waits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(delayed_release, "RELEASE_TIMEOUT_S", 0.2)
    chain = LiveChain(tmp_path)  # Since then, releases are on the ledger.
    north = MemberNode("north", tmp_path / "north", chain)
    chain.register(PIA)
    chain.enrol(CARA, "north")
    record = (
        await north.uploads.upload(
            content_of(b"positive"),
            RecordMetadata(patient=PIA.key, categories=("laboratory",), sensitivities=("TBOO",)),
        )
    ).record
    signature = sign(CARA.seed, release_preimage(chain.genesis.chain_id, record))
    path = f"/v1/records/{typed_id('r', record)}/release"
    body = msgspec.msgpack.encode((CARA.key, signature))

    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        chain.is_holding = True
        late = await client.post(path, content=body)
        (waits_until,) = await north.key_release.waiting.until([record])
        chain.is_holding = False
        chain.order_held()
        again = await client.post(path, content=body)
    chain.close()

    assert (late.status_code, late.json()["code"]) == (504, "tx.not_committed")
    assert waits_until is not None
    assert (again.status_code, again.json()["code"]) == (404, "release.not_waiting")
