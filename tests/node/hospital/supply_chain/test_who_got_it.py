"""Whatever the hospital west does with goods, a recall names or counts each recipient, and nobody else."""

import random
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from unittest.mock import patch

import pytest
import trio

from caretrace.keys.did import encode_did
from caretrace.operations import goods
from caretrace.operations.product import PublishedRecall
from node.hospital.supply_chain.labels import normalise_lot
from node.hospital.supply_chain.serials import placeholder_serials
from node.hospital.supply_chain.stock import SupplyChainError
from node.hospital.vault.errors import RowDamagedError
from node.servers.api.recipient_operations import record_or_submit
from tests.support.product_ledger import GTIN, LOT
from tests.support.provisions import provision
from tests.support.small_ledger import Actor
from tests.support.state_reads import state_reads
from tests.support.trading_members import Traders, packs

OUTSIDE = "04012345123456"
PATIENTS = [Actor(f"patient {number}") for number in range(6)]
DIDS = [encode_did(each.key) for each in PATIENTS]
WARDS = ["ICU", "Theatre"]
TRACKING = provision(members=("west",), actions=("share",), purposes=("PATSFTY",))


@pytest.fixture
def traders(tmp_path):
    with closing(Traders(tmp_path)) as world:
        for patient in PATIENTS:
            world.chain.register(patient)
        world.consents = [world.chain.grant(patient, TRACKING) for patient in PATIENTS]
        yield world


@dataclass
class Item:
    """Where an item really is. With neither a patient nor a ward, it is on the shelf."""

    serial: str | None
    patient: str | None = None
    ward: str | None = None
    is_implant: bool = False
    is_returned: bool = False


class Story:
    """Draws the steps of one lot, and keeps the truth beside the node."""

    def __init__(self, traders, draw, gtin, lot, has_serials):
        self.traders = traders
        self.west = traders.houses["west"]
        self.draw = draw
        self.label = {"gtin": gtin, "lot": lot}
        self.has_serials = has_serials
        self.items = []
        self.recorded = set()
        self.is_recalled = False

    async def act(self, form, **fields):
        for submitted in await record_or_submit(form(**self.label, **fields), self.west):
            assert self.traders.outcome(submitted).code == "ok"

    async def receive(self):
        serials = [f"{self.label['lot']}-{len(self.items) + number}" for number in range(2)]
        self.items += [Item(serial if self.has_serials else None) for serial in serials]
        if self.label["gtin"] == GTIN:
            listed = serials if self.has_serials else placeholder_serials(2)
            await self.traders.commission(listed, self.label["lot"])
            await self.traders.deliver("north", "west", packs(listed), [])

    async def recall(self):
        self.is_recalled = True
        if self.label["gtin"] == GTIN:
            await self.traders.houses["north"].dispensing.recall(*self.label.values(), [], 1)
        else:
            notice = PublishedRecall(gtin=OUTSIDE, lots=[self.label["lot"]], level=1, reference="D-1")
            self.west.local_recalls.enter(notice, b"")

    async def give(self, item, **fields):
        # Two items of one patient need serial numbers to be told apart.
        taken = {each.patient for each in self.items if not (each.serial or each.is_returned)}
        if free := [did for did in DIDS if did not in taken]:
            item.patient = self.draw.choice(free)
            self.recorded.add(item.patient)
            form = goods.Implant if item.is_implant else goods.Dispense
            await self.act(form, serial=item.serial, patient=item.patient, unverified=True, **fields)

    async def step(self):
        item = self.draw.choice(self.items)
        chance = self.draw.random()
        counted = {"serials": [item.serial]} if item.serial else {"quantity": 1}
        if item.is_returned:
            return
        if not (item.patient or item.ward or self.is_recalled) and chance < 0.4:
            item.ward = self.draw.choice(WARDS)
            await self.act(goods.Issue, **counted, ward=item.ward, unverified=True)
        elif not item.patient:
            item.is_implant = self.draw.random() < 0.5
            await self.give(item, past=self.is_recalled, from_ward=None if item.serial else item.ward)
        elif chance < 0.45:
            await self.give(item, instead_of=item.patient)
        elif chance < 0.8:
            await self.act(goods.Undo, **counted, patient=None if item.serial else item.patient)
            item.patient = None
        else:
            await self.act(goods.TakeBack, serial=item.serial, patient=item.patient)
            item.is_returned = True

    def check(self, without_consent=()):
        given = [each for each in self.items if each.patient]
        hidden = [each for each in given if each.is_implant and each.patient in without_consent]
        named = [each for each in given if each not in hidden]
        patients = {each.patient for each in named if not each.is_returned}
        news = self.west.recall_news()
        listed = [each for each in news.recalls if each.lot == self.label["lot"]]
        assert listed or not patients
        for shown in (self.west.inventory.lot_status(**self.label).here, *listed):
            assert {*shown.patients} == patients
            assert {*(shown.returned or ())} == {each.patient for each in named} - patients
            assert (shown.unnamed or 0) == sum(not each.is_returned for each in hidden)
            assert {*shown.wards} == {each.ward for each in self.items if each.ward and not each.patient}
        wrong = {encode_did(patient) for patient, lot in news.misdirected if lot == normalise_lot(self.label["lot"])}
        assert wrong == self.recorded - {each.patient for each in given}


@pytest.mark.seeds(2)
def test_a_recall_names_or_counts_each_recipient_and_nobody_else(traders, seed):
    draw = random.Random(seed)
    kinds = [(GTIN, "A", True), (GTIN, "B", False), (OUTSIDE, "C", True), (OUTSIDE, "D", False)]
    stories = [Story(traders, draw, *kind) for kind in kinds]

    async def tell():
        for story in stories:
            for _ in range(draw.randint(2, 3)):
                await story.receive()
                for _ in range(draw.randint(1, 5)):
                    await story.step()
            await story.recall()
            for _ in range(8):
                story.check()
                await story.step()

    traders.run(tell)
    for patient, consent in zip(PATIENTS[:3], traders.consents, strict=False):
        traders.chain.revoke(patient, consent)

    for story in stories:
        story.check(without_consent=DIDS[:3])


def supply(traders, serials, lot=LOT):
    traders.run(lambda: traders.commission(serials, lot))
    traders.run(lambda: traders.deliver("north", "west", packs(serials), []))


def recall(traders, lot=LOT):
    traders.run(lambda: traders.houses["north"].dispensing.recall(GTIN, lot, [], 1))


def act(traders, form, **fields):
    return traders.run(lambda: record_or_submit(form(gtin=GTIN, **fields), traders.houses["west"]))


def test_a_past_implant_that_the_ledger_refuses_is_recorded_and_leaves_the_shelf(traders):
    supply(traders, ["1", "2"])
    traders.chain.time_ms = traders.expiry_s * 1000 + 5000
    recall(traders)

    assert act(traders, goods.Implant, serial="1", patient=DIDS[0], past=True) == []

    (notice,) = traders.houses["west"].recall_work.overview().recalls
    assert (notice.patients, notice.shelf) == (DIDS[:1], ["2"])


def test_a_damaged_entry_is_counted_and_hides_no_other(traders):
    supply(traders, ["1", "2"])
    for serial, did in zip("12", DIDS, strict=False):
        act(traders, goods.Dispense, serial=serial, patient=did)
    recall(traders)
    traders.leave("west")
    traders.come_back("west")
    west = traders.houses["west"]
    intact = west.recipients.of_unit(west.stock.unit(*packs(["2"])))

    with patch.object(west.recipient_store, "at_position", side_effect=[RowDamagedError(), intact]):
        overview = west.recall_work.overview()

    assert (overview.recalls[0].patients, overview.recalls[0].unnamed, overview.is_complete) == ([DIDS[1]], 1, False)


def test_ten_times_the_packs_take_at_most_ten_times_the_reads(traders):
    west = traders.houses["west"]
    store = traders.nodes["west"].store

    def count_reads(lot, count):
        serials = [f"{lot}{number}" for number in range(count)]
        supply(traders, serials, lot)

        async def use():
            await record_or_submit(goods.Issue(gtin=GTIN, serials=serials, ward="ICU"), west)
            for serial in serials:
                await record_or_submit(goods.Implant(gtin=GTIN, serial=serial, patient=DIDS[0]), west)
            await traders.houses["north"].dispensing.recall(GTIN, lot, [], 1)

        with state_reads(traders.chain.kept) as keys, patch.object(store, "get", wraps=store.get) as rows:
            trio.run(use)
            assert west.inventory.lot_status(GTIN, lot).here.patients == DIDS[:1]
        return len(keys), rows.call_count

    small = count_reads("A", 3)
    large = count_reads("B", 30)

    assert all(few < many <= 11 * few for few, many in zip(small, large, strict=True))


@pytest.mark.parametrize("gtin", [GTIN, OUTSIDE])
def test_a_ward_gives_out_exactly_its_packs_without_serial_numbers_in_linear_reads(traders, gtin):
    store = traders.nodes["west"].store

    def count_reads(lot, count):
        story = Story(traders, None, gtin, lot, has_serials=False)
        if gtin == GTIN:
            supply(traders, placeholder_serials(count), lot)
        traders.run(lambda: story.act(goods.Issue, quantity=count, ward="ICU", unverified=True))

        async def empty_the_ward(left):
            for _ in range(left):
                await story.act(goods.Dispense, patient=DIDS[0], from_ward="icu")
            with pytest.raises(SupplyChainError, match="not recorded for the ward"):
                await story.act(goods.Dispense, patient=DIDS[0], from_ward="icu")

        with state_reads(traders.chain.kept) as keys, patch.object(store, "get", wraps=store.get) as rows:
            trio.run(empty_the_ward, count)
        reads = len(keys), rows.call_count
        traders.run(lambda: story.act(goods.Undo, quantity=2, patient=DIDS[0]))
        traders.run(lambda: story.act(goods.Undo, quantity=1, ward="ICU"))
        trio.run(empty_the_ward, 1)
        return reads

    small = count_reads("A", 3)
    large = count_reads("B", 30)

    assert all(many <= 11 * few for few, many in zip(small, large, strict=True)), (small, large)


def test_an_older_stock_store_is_migrated_and_its_restore_undoes_no_correction(traders):
    supply(traders, ["1", "2", "3"])
    west = traders.houses["west"]
    act(traders, goods.Dispense, serial="1", patient=DIDS[0])
    act(traders, goods.Implant, serial="2", patient=DIDS[1])
    recall(traders)
    entries = west.recipients.stored_of_lot(GTIN, LOT)
    rows = [(each.commitment, each.patient, each.salt, *each.unit) for each in entries]
    west.recipient_store.change(remove=entries)

    def start_with_old_rows():
        traders.leave("west")
        with closing(sqlite3.connect(traders.folder / "west/trade/book.db")) as book, book:
            book.executemany("INSERT INTO patients VALUES (?, ?, ?, ?, ?)", rows)
            book.execute("INSERT INTO implants VALUES (?, ?, ?, ?, ?, 'west')", rows[1])
            book.execute("INSERT INTO scanned VALUES (?)", rows[1][:1])
            book.execute("INSERT INTO parts VALUES (?, 2, ?)", (entries[0].series, PATIENTS[2].key))
            book.execute("INSERT INTO lot_implants VALUES (?, ?, ?, 'west', 1)", (PATIENTS[3].key, GTIN, LOT))
        traders.come_back("west")
        return {*traders.houses["west"].recall_work.overview().recalls[0].patients}

    assert start_with_old_rows() == {*DIDS[:4]}
    assert traders.houses["west"].recipients.of_unit(entries[1].unit).salt == entries[1].salt
    act(traders, goods.Dispense, serial="1", patient=DIDS[4], instead_of=DIDS[0])
    assert start_with_old_rows() == {*DIDS[1:5]}
    assert [each.scanned for each in traders.houses["west"].implants.listed()] == [False, True]
