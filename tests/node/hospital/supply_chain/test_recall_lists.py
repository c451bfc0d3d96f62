"""However notices are widened, repeated and undone, each lists its own patients, and each patient hears the truth."""

import random
from contextlib import closing

import pytest

from caretrace.keys.did import encode_did
from caretrace.operations import goods
from caretrace.operations.product import PublishedRecall
from caretrace.protocol.codec import encode, tagged_digest
from node.servers.api.recipient_operations import record_or_submit
from tests.support.small_ledger import Actor
from tests.support.trading_members import Traders

GTIN = "04012345123456"
IVES, HANNA, INGRID, OTTO = PATIENTS = [Actor(name) for name in ("ives", "hanna", "ingrid", "otto")]
PHARMACIST = Actor("omar").key
# By serial number: the lot, and who got the pack.
PACKS = {
    serial: (lot, encode_did(patient.key))
    for serial, lot, patient in [
        ("1", "K7", IVES),
        ("2", "K7", HANNA),
        ("3", "K7", HANNA),
        ("4", "K8", HANNA),
        ("5", "K8", INGRID),
        ("6", "K9", OTTO),
    ]
}


class Pharmacy:
    def __init__(self, traders):
        self.traders = traders
        self.west = traders.houses["west"]

    async def dispense(self):
        for serial, (lot, did) in PACKS.items():
            await record_or_submit(
                goods.Dispense(gtin=GTIN, lot=lot, serial=serial, patient=did, unverified=True), self.west
            )

    def enter(self, notice):
        return self.west.local_recalls.enter(notice, PHARMACIST).recall

    def finish(self, task_id):
        self.west.stock_store.recalls.mark_task_done(task_id, PHARMACIST, self.traders.chain.time_s)

    def tasks(self):
        """Return the patients' tasks by lot and patient."""
        overview = self.west.recall_work.overview()
        assert overview.is_complete
        listed = {(each.lot, task.who): task for each in overview.recalls for task in each.tasks}
        return listed | {(task.lot, task.who): task for each in overview.undone for task in each.tasks}


@pytest.fixture
def pharmacy(tmp_path):
    with closing(Traders(tmp_path)) as traders:
        for patient in PATIENTS:
            traders.chain.register(patient)
        at_west = Pharmacy(traders)
        traders.run(at_west.dispense)
        yield at_west


def notice_of(*lots, level=2, reference="D-17", **fields):
    return PublishedRecall(gtin=GTIN, lots=[*lots], all_lots=not lots, level=level, reference=reference, **fields)


def named_by(notice, lot, did):
    covered = notice.all_lots or lot in notice.lots
    return {each for each in notice.serials or PACKS if covered and PACKS[each] == (lot, did)}


def truth(in_force, lot, did):
    """Return what a patient must hear about a lot; None if no recall names her."""
    of_lot = [each for each in in_force.values() if each.all_lots or lot in each.lots]
    if packs := {serial for each in of_lot for serial in named_by(each, lot, did)}:
        return packs, min(each.level for each in of_lot), {each.reason for each in of_lot} - {None}
    return None


@pytest.mark.seeds(4)
def test_each_list_has_exactly_its_patients_and_a_task_is_open_until_she_has_heard_the_truth(pharmacy, seed):
    draw = random.Random(seed)
    notices = [
        notice_of(
            *draw.sample(["K7", "K8", "K9"], draw.randint(0, 2)),
            serials=draw.choice([[], [], ["2"], ["1", "3", "5"]]),
            level=draw.choice([1, 2, 2]),
            reason=draw.choice([None, "impurity", "impurity", "labelling"]),
            reference=f"D-{number}",
        )
        for number in range(5)
    ]
    in_force = {}
    heard = {}
    for _ in range(40):
        pharmacy.traders.chain.time_ms += draw.randint(1, 5000)
        if in_force and draw.random() < 0.5:
            undone = draw.choice(sorted(in_force))
            pharmacy.west.local_recalls.undo(undone, PHARMACIST)
            del in_force[undone]
        else:
            notice = draw.choice(notices)
            in_force[pharmacy.enter(notice)] = notice

        tasks = pharmacy.tasks()
        for lot, did in sorted({*PACKS.values()}):
            true = truth(in_force, lot, did)
            task = tasks.get((lot, did))
            assert (task is not None) == (true is not None or (lot, did) in heard)
            if task is None:
                continue
            assert task.kind == ("patient" if true else "callback")
            assert bool(task.done) == (heard.get((lot, did)) == true)
            assert task.done_by == (task.done and encode_did(PHARMACIST))
            if true:
                assert {*task.entered_as} == {name for name, each in in_force.items() if named_by(each, lot, did)}
                assert {each.serial for each in task.packs} == true[0]
            if not task.done and draw.random() < 0.4:
                pharmacy.finish(bytes.fromhex(task.task))
                heard[lot, did] = true


def test_a_call_that_release_0_15_has_stored_under_two_notices_stays_done(pharmacy):
    pharmacy.enter(notice_of("K7"))
    pharmacy.enter(notice_of(reference="D-18"))
    recalls, _ = pharmacy.west.local_recalls._recalls.all()
    lot, ives = PACKS["1"]
    stored = (GTIN, lot, 2, sum(each.time_ms for each in recalls), "patient", ives, 0)

    pharmacy.finish(tagged_digest(b"CARETRACE/recall-task/1", encode(stored)))

    assert [key for key, task in pharmacy.tasks().items() if task.done] == [(lot, ives)]


def test_a_task_that_opens_again_says_who_made_the_last_call(pharmacy):
    pharmacy.enter(notice_of("K7"))
    pharmacy.finish(bytes.fromhex(pharmacy.tasks()[PACKS["1"]].task))

    pharmacy.enter(notice_of(level=1, reference="D-18"))

    task = pharmacy.tasks()[PACKS["1"]]
    assert (task.done, task.contacted_by) == (None, encode_did(PHARMACIST))


def test_nobody_is_told_that_her_pack_is_fine_while_another_reading_of_its_lot_is_recalled(pharmacy):
    otto = encode_did(OTTO.key)
    scanned = goods.Dispense(gtin=GTIN, lot="24A2107", patient=otto, unverified=True)
    pharmacy.traders.run(lambda: record_or_submit(scanned, pharmacy.west))
    mistyped = pharmacy.enter(notice_of("24A"))
    pharmacy.finish(bytes.fromhex(pharmacy.tasks()["24A", otto].task))

    right = pharmacy.enter(notice_of("24A2107"))
    pharmacy.west.local_recalls.undo(mistyped, PHARMACIST)
    assert [task.kind for task in pharmacy.tasks().values()] == ["patient"]

    pharmacy.west.local_recalls.undo(right, PHARMACIST)
    assert [task.kind for task in pharmacy.tasks().values()] == ["callback"]
