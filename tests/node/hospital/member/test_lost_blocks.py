"""A reopening drops blocks that a hospital's files already reflect. That is told, and nothing later is skipped."""

import json
import runpy
from contextlib import closing

import pytest
import trio

from caretrace.protocol.ids import IdKind
from caretrace.protocol.receipt import DroppedReceiptError, verify_receipt
from caretrace.protocol.record import RequestErasure
from node.ledger.views.rendering import format_time_ms
from node.ledger.views.reopenings import find_ledger_cuts
from tests.support.dropped_blocks import dropped_afterwards, rewind
from tests.support.fixtures.checkpoints_and_proofs_fixtures import Logged
from tests.support.fixtures.mailer_fixtures import DORA, HERS, Town
from tests.support.hospitals import PIA, Hospitals, copied, erasing
from tests.support.ingest_cases import hospital
from tests.support.operated_nodes import founded
from tests.support.product_ledger import GTIN
from tests.support.recoveries import new_keys, recovery
from tests.support.source_tree import ROOT
from tests.support.trading_members import Traders


def newest_receipt(chain):
    return chain.kept.receipt(chain.kept.outcome(chain.kept.head.height, 0).id)


def test_the_receipt_of_a_dropped_revocation_says_so_and_those_around_it_stay_valid(tmp_path):
    world = Hospitals(tmp_path)
    with closing(world.chain) as chain:
        consent = world.grant()
        before = newest_receipt(chain)
        with dropped_afterwards(chain):
            chain.revoke(PIA, consent)
            dropped = newest_receipt(chain)
        chain.revoke(PIA, consent)
        after = newest_receipt(chain)
    epochs = chain.kept.epochs
    script = runpy.run_path(str(ROOT / "scripts" / "verify_receipt.py"))
    network = script["Network"](founded(chain), epochs.render())

    for receipt in (before, after):
        assert verify_receipt(receipt, chain.genesis, epochs).outcome.code == "ok"
        assert network.verify(receipt)["valid"]
    with pytest.raises(DroppedReceiptError):
        verify_receipt(dropped, chain.genesis, epochs)
    with pytest.raises(script["Unproven"], match="dropped"):
        network.verify(dropped)


@pytest.mark.parametrize("hours", [1, 24], ids=["within a day", "with a daily tree"])
def test_the_entries_of_dropped_checkpoints_go_into_the_next_one(tmp_path, hours):
    world = Logged(tmp_path)
    with closing(world.chain) as chain:
        world.verify = lambda receipt: verify_receipt(receipt, chain.genesis, chain.kept.epochs)
        world.look("anna")
        trio.run(world.seal)
        with dropped_afterwards(chain):
            for who in ("bert", "cleo"):
                world.look(who)
                trio.run(world.seal, hours)
        world.restart()
        world.look("dirk")

        assert trio.run(world.seal) == 1
        assert world.sealed() == {0: ["anna"], 1: ["bert", "cleo", "dirk"]}
        assert world.checked().closed_ms is not None
        assert world.inspected().changed == {}


async def test_subscribers_hear_of_the_lost_period_once_and_of_the_news_after_it(tmp_path):
    with closing(Town(tmp_path)) as town:
        town.closing.callback(town.smtp.stop)
        await town.subscribe(DORA, "dora@example.org", "de")
        with dropped_afterwards(town):
            for _ in range(4):
                town.add_record("laboratory")
            await town.subscribe()
        town.restart()
        town.break_glass()

        sent = dict(await town.sent())
        town.restart()

        assert "können fehlen" in sent["dora@example.org"]
        assert "may be missing" in sent[HERS]
        assert "in an emergency" in sent[HERS]
        assert await town.sent() == []


async def test_an_old_reopening_is_no_news_when_the_node_later_lacks_its_blocks(tmp_path):
    with closing(Town(tmp_path)) as town:
        town.closing.callback(town.smtp.stop)
        await town.subscribe()
        with dropped_afterwards(town):
            town.add_record("laboratory")
        town.wait(30 * 86_400)
        town.order()
        assert await town.sent() == []

        town.kept.begin_at(town.kept.head.height, town.kept.database.batch())
        town.restart()

        assert await town.sent() == []


async def test_serial_numbers_in_blocks_that_take_the_heights_of_dropped_ones_are_fetched(tmp_path):
    world = Traders(tmp_path)
    south = world.houses["south"]
    with closing(world.chain):
        with dropped_afterwards(world.chain):
            for serial in "123":
                await world.commission([serial])
            await south.lists.fetch_missing(GTIN)
        await world.commission(["4"])

        await rewind(world.nodes["south"])
        await south.lists.fetch_missing(GTIN)

        assert len(south.serials.find(GTIN, "4")) == 1


async def test_a_copy_whose_erasure_was_dropped_may_be_erased(tmp_path):
    world = await trio.to_thread.run_sync(Hospitals, tmp_path)
    with closing(world.chain) as chain:
        await copied(world, world.south)
        with dropped_afterwards(chain):
            async with erasing(world.south):
                chain.do("record.request_erasure", RequestErasure(world.record), [PIA])

        (missing,) = world.south.vault_verifier.run(lambda *_: None).damaged

    assert (missing.record, missing.may_be_erased) == (world.record, True)


def test_a_node_without_the_blocks_around_a_reopening_names_the_same_period(tmp_path):
    with closing(Hospitals(tmp_path).chain) as chain:
        chain.kept.reopen(recovery(chain.kept, (new_keys("west"),)))
        for _ in range(3):
            chain.wait(3600)
            chain.order()
        (exact,) = find_ledger_cuts(chain.kept)

        chain.kept.begin_at(chain.kept.head.height, chain.kept.database.batch())

        assert find_ledger_cuts(chain.kept) == [exact]


@pytest.fixture
async def play(tmp_path, protocol_version):
    async with hospital(tmp_path, protocol_version) as running:
        running.patient({})
        yield running


async def load(play, name):
    resources = [
        {"resourceType": "Patient"},
        {"resourceType": "AllergyIntolerance", "id": name, "code": {"text": name}},
    ]
    path = play.node.folder / "file.json"
    entries = [{"resource": resource} for resource in resources]
    path.write_text(json.dumps({"resourceType": "Bundle", "type": "collection", "entry": entries}))
    imported = await play.type("record", "import", str(path), "--patient", play.patient({}))
    await play.node.uploads.registrations.step()
    return imported["records"][0]["record"]


@pytest.mark.slow
async def test_a_dropped_record_is_listed_until_it_is_given_up_and_can_be_sent_again(play):
    await load(play, "Latex")
    with dropped_afterwards(play.chain):
        dropped = await load(play, "Cefazolin")
    play.node.fact_store.drop_indexes()  # As each restore does.

    listed = await play.type("vault", "verify", "--discard", exit_code=6)
    again = await load(play, "Cefazolin")
    (play.node.folder / "lost-records.txt").write_text(dropped)
    settled = await play.type("vault", "verify", "--discard")

    assert (listed["ok"], listed["records"], listed["not_on_ledger"]) == (False, 1, [dropped])
    assert again != dropped
    assert (settled["ok"], settled["records"], settled["discarded"]) == (True, 2, [dropped])


@pytest.mark.slow
async def test_a_record_whose_erasure_was_dropped_is_not_fetched_back_unasked(play):
    record = await load(play, "Latex")
    with dropped_afterwards(play.chain):
        async with erasing(play.node):
            play.chain.do("record.request_erasure", RequestErasure(IdKind.RECORD.parse(record)), [play.patients["ada"]])

    (unasked,) = (await play.type("vault", "verify", "--fetch", exit_code=6))["damaged"]
    (asked,) = (await play.type("vault", "verify", "--fetch", "--erased-too", exit_code=6))["damaged"]

    assert (unasked["record"], unasked["may_be_erased"]) == (record, True)
    assert "--erased-too" in unasked["why"]
    assert "--erased-too" not in asked["why"]


@pytest.mark.slow
async def test_trails_name_the_lost_period_if_they_cover_it(play):
    patient = play.patient({})
    before = play.chain.kept.head.header
    with dropped_afterwards(play.chain):
        await load(play, "Latex")
    period = {
        "height": before.height,
        "from": format_time_ms(before.time_ms),
        "until": format_time_ms(play.chain.time_ms),
    }
    later = format_time_ms(play.chain.time_ms + 2000)

    for path in ("/v1/hospitals", f"/v1/audit/patients/{patient}"):
        assert (await play.operator.get(path)).json()["lost_periods"] == [period]
    for command in (["patient", patient], ["patient", patient, "--prove"], ["member"]):
        assert (await play.type("audit", *command))["lost_periods"] == [period]
    assert "lost_periods" not in await play.type("audit", "patient", patient, "--from", later)
    (tag,) = (await play.operator.get("/fhir/AuditEvent")).json()["meta"]["tag"]
    assert (tag["system"], tag["code"]) == ("urn:caretrace:lost-period", f"{period['from']}/{period['until']}")
    assert "meta" not in (await play.operator.get(f"/fhir/AuditEvent?date=ge{later}")).json()
