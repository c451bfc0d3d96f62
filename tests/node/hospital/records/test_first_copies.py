"""The erasure of a record that has moved to another chart destroys what the move has left behind."""

from unittest.mock import patch

import pytest
import trio

from caretrace.keys.did import encode_did
from caretrace.protocol.record import RequestErasure, RetainRecord
from node.hospital.people.record_provenance import RecordProvenance
from node.hospital.records.release.chart_holds import ChartHolds
from node.hospital.records.store.derivation_table import iter_chart_versions
from node.hospital.records.store.erasure import has_member_confirmed_destruction
from node.hospital.vault.errors import DataKeyDamagedError
from node.ledger.contracts.record_state import load_versions
from node.settings.config import EhrSettings
from tests.support.small_ledger import service
from tests.support.two_ehrs import in_region

pytestmark = pytest.mark.slow


def kept_in(site, chart):
    """The versions of a chart of which the hospital has the key, the oldest first."""
    return [*filter(site.node.data_keys.has, iter_chart_versions(site.region.chain.kept.state, chart))][::-1]


async def with_moved_letters(north):
    """Ada's account has two letters that the desk has moved from her duplicate, which is returned too."""
    ada = await north.register_with_key("101", "Ada Berg")
    await north.admit("102", "Ada Berg")
    await north.region.settle()
    duplicate = north.chart("102")
    await north.add_record(duplicate, "document")
    await north.add_record(duplicate, "note")
    await north.region.settle()
    await north.merge("102", "101")
    await north.decide("move", "same")
    return ada, duplicate


async def erase(site, who, *versions):
    """Return whether the hospital has confirmed each erasure."""
    chain = site.region.chain
    for each in versions:
        assert chain.do("record.request_erasure", RequestErasure(each), [who], site.name).code == "ok"
    site.node.erasures.rescan()
    await site.node.erasures.step()
    return all(has_member_confirmed_destruction(chain.kept.state, site.name, each) for each in versions)


@in_region
async def test_an_erasure_destroys_the_first_copy_and_no_other_and_that_is_no_loss(north):
    ada, duplicate = await with_moved_letters(north)
    first_copies = kept_in(north, duplicate)
    letter = load_versions(north.region.chain.kept.state, first_copies[0])

    assert await erase(north, ada, kept_in(north, ada.key)[0])

    assert (len(letter), len(first_copies)) == (2, 4)  # A withdrawal repeats the content.
    assert kept_in(north, duplicate) == [each for each in first_copies if each not in letter]
    assert not (await trio.to_thread.run_sync(north.node.vault_verifier.run, lambda *_: None)).damaged


@in_region
async def test_an_erasure_destroys_a_first_copy_that_has_no_hold_as_before_release_0_7_0(north):
    with patch.object(ChartHolds, "mark_misfiled"):
        ada, duplicate = await with_moved_letters(north)

    assert await erase(north, ada, *kept_in(north, ada.key))

    assert kept_in(north, duplicate) == []


@in_region
async def test_the_facts_of_a_moved_message_go_with_its_first_copy(north):
    north.start(source=EhrSettings(mllp="127.0.0.1:1", mllp_store=("ADT",)))
    ada = await north.register_with_key("101", "Ada Berg")
    north.put_patient("102", "Ada Berg")
    for event in ("A01", "A08"):
        assert await north.send(event, north.pid("102"), f"PV1|1|I{'|' * 17}7", "AL1|1|DA|^Latex") == "AA"
        await north.region.settle()
        await north.node.conversions.step()
    duplicate = north.chart("102")
    await north.merge("102", "101")
    await north.decide("move", "same")
    await north.node.conversions.step()
    assert len(kept_in(north, duplicate)) > 4

    assert await erase(north, ada, *kept_in(north, ada.key))

    assert kept_in(north, duplicate) == []


@in_region
async def test_an_erasure_follows_a_record_through_all_its_moves_also_back(north):
    ada, duplicate = await with_moved_letters(north)
    bob = await north.register_with_key("103", "Bob Lang")
    for who in (bob, ada):
        numbers = [f"{north.system}|102"]
        moved = await north.desk(
            "/v1/patient-numbers/moves", numbers=numbers, patient=encode_did(who.key), reason="mix-up"
        )
        assert len(moved["moved"]) == 2
    current = [each for each in kept_in(north, ada.key) if not north.node.chart_holds.is_misfiled(each)]

    # Bob's erasure of what was wrongly in his chart must not destroy her records.
    assert await erase(north, bob, kept_in(north, bob.key)[0])
    assert {*current} <= {*kept_in(north, ada.key)}

    assert await erase(north, ada, *current)
    assert [kept_in(north, each) for each in (duplicate, bob.key, ada.key)] == [[], [], []]


@in_region
async def test_an_erasure_stays_open_while_a_law_retains_the_first_copy(north):
    ada, duplicate = await with_moved_letters(north)
    chain = north.region.chain
    first_copies = kept_in(north, duplicate)
    retention = RetainRecord(first_copies[0], "legal-obligation", chain.time_s + 86_400)
    assert chain.do("record.retained", retention, [service("north")], "north").code == "ok"

    assert not await erase(north, ada, kept_in(north, ada.key)[0])

    assert kept_in(north, duplicate) == first_copies


@in_region
async def test_a_damaged_row_of_moves_keeps_only_that_charts_erasure_open(north):
    ada, _ = await with_moved_letters(north)
    bob = await north.register_with_key("103", "Bob Lang")
    await north.add_record(bob.key, "note")
    await north.region.settle()
    chain = north.region.chain
    (note,) = kept_in(north, bob.key)
    assert chain.do("record.request_erasure", RequestErasure(note), [bob], "north").code == "ok"

    with patch.object(RecordProvenance, "record_move", side_effect=DataKeyDamagedError("a row is damaged")):
        assert not await erase(north, ada, kept_in(north, ada.key)[0])

    assert has_member_confirmed_destruction(chain.kept.state, "north", note)


@in_region
async def test_a_start_destroys_the_first_copy_of_a_record_that_is_erased_already(north):
    ada, duplicate = await with_moved_letters(north)
    north.node.erasures.before_destroying = north.node.conversions.destroy_derived
    assert await erase(north, ada, kept_in(north, ada.key)[0])
    assert len(kept_in(north, duplicate)) == 4

    north.start()
    await north.node.first_copies.step()

    assert len(kept_in(north, duplicate)) == 2
