"""A backlog of messages goes in waves across all charts. Each chart is the same as if they had come one by one."""

import json
import math
import re
import threading
import time
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import count
from random import Random
from unittest.mock import AsyncMock

import pytest
import trio

from caretrace.protocol.members import ReplaceKeys
from caretrace.protocol.people import ChooseMember
from caretrace.protocol.transaction import decode_transaction
from node.hospital.ehr.hl7 import message_store
from node.hospital.member import priorities, waves
from node.hospital.member.priorities import Priority, at_priority
from node.hospital.member.threads import in_thread, waves_of_this_run
from node.hospital.records.derivation.converter import RecordConverter
from node.hospital.records.ingest import executor
from node.hospital.records.ingest.registrations import RecordRegistrationWorker
from node.hospital.records.store.derivation_table import iter_chart_versions
from node.hospital.vault import store as custody_store
from node.hospital.vault.errors import BlobDamagedError, VaultUnreachableError
from node.ledger.execution.includable import TransactionRejection
from tests.support.api_server import until
from tests.support.clinical_files import ccd, encoded, hl7_message
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA
from tests.support.fixtures.ehr_sync_fixtures import MAX
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, of_member, service

FEED = {"mllp": "127.0.0.1:2575", "mllp_store": ("ADT", "ORU"), "mllp_ack": "received"}
POTASSIUM = "2823-3^Potassium^LN"
SODIUM = "2951-2^Sodium^LN"
HIV = "20447-9^HIV 1 RNA^LN"
X_RAY = "36643-5^XR Chest^LN"
LETTERS_POTASSIUM = (
    '<observation moodCode="EVN"><code code="2823-3" codeSystem="2.16.840.1.113883.6.1" displayName="Potassium"/>'
    '<effectiveTime value="202603010900"/><value xsi:type="PQ" value="1" unit="mmol/L"/></observation>'
)


PATIENTS = {4711: PIA} | {mrn: Actor(f"patient {mrn}") for mrn in (5001, 5002, 5003)}


@pytest.fixture(autouse=True)
def patient_waves(monkeypatch):
    """A slow machine must not cut a wave short."""
    monkeypatch.setattr(waves, "GATHER_S_MAX", math.inf)
    monkeypatch.setattr(priorities, "TURN_S", 600)


async def admit_all(town):
    for mrn, patient in [*PATIENTS.items()][1:]:
        await town.town.link(patient, str(mrn))
        town.town.grant(patient)


@pytest.fixture
async def town(tmp_path):
    async with converting_town(tmp_path, **FEED) as made:
        await admit_all(made)
        yield made


def report(order, minute, tests=(POTASSIUM,), status="F", value=None, drawn="0900", more=()):
    """The results of an order, whose number is also their value. ``minute`` is when they were issued and sent."""
    issued = f"2026030112{minute:02}"
    of_report = status if status in "PCXI" else "F"
    request = f"OBR|1||L{order}|Panel|||20260301{drawn}{'|' * 15}{issued}||CH|{of_report}"
    results = (f"OBX|1|NM|{test}||{value or order}|mmol/L|||||{status}" for test in tests if status not in "XI")
    return hl7_message("ORU^R01", request, *results, *more, sent=f"{issued}00")


def about(mrn, message):
    """The same message with another patient, and her own numbers of orders."""
    return message if mrn == 4711 else message.replace(b"4711^", b"%d^" % mrn).replace(b"||L", b"||L%d-" % mrn)


def for_all(*messages):
    return [about(mrn, each) for each in messages for mrn in PATIENTS]


async def results_of_all(town):
    return [await town.search("Observation", each.key) for each in PATIENTS.values()]


def height_of(town):
    return town.chain.kept.head.height


async def receive(town, *messages):
    for each in messages:
        assert b"MSA|AA" in await town.north.ehr.admissions.handle_message(each)


async def store(town, *messages):
    await receive(town, *messages)
    await town.town.settle()


async def run_until_idle(town, *workers):
    """Run workers side by side, as a node does."""

    async def run(worker, task_status):
        task_status.started()
        await worker.run()

    async with trio.open_nursery() as nursery:
        for each in workers:
            await nursery.start(run, each)
        while any(each.pending_count() for each in workers):  # noqa: ASYNC110
            await trio.sleep(0.005)
        nursery.cancel_scope.cancel()


async def convert(town):
    await run_until_idle(town, town.north.conversions)


async def feed(town, *messages):
    await receive(town, *messages)
    await run_until_idle(town, town.north.ehr.inbox, town.north.conversions, town.north.uploads.registrations)


async def test_a_backlog_needs_as_many_blocks_syncs_and_threads_for_four_charts_as_for_two(town, monkeypatch):
    counts = Counter()
    commit = custody_store._commit
    run_sync = trio.to_thread.run_sync

    def counted_commit(*arguments, sync, **more):
        counts["syncs"] += sync
        commit(*arguments, sync=sync, **more)

    def counted_thread(*arguments, **more):
        counts["threads"] += 1
        return run_sync(*arguments, **more)

    async def cost_of(messages):
        await receive(town, *messages)
        counts.clear()
        before = height_of(town)
        await town.north.ehr.inbox.step()
        await convert(town)
        return {"blocks": height_of(town) - before, **counts}

    await feed(town, *for_all(report(1, 1)))
    monkeypatch.setattr(custody_store, "_commit", counted_commit)
    monkeypatch.setattr(trio.to_thread, "run_sync", counted_thread)
    monkeypatch.setattr(town.north.conversions, "_store", AsyncMock())  # Its list of jobs is written at each start.

    of_two = await cost_of(for_all(report(2, 2))[:2])
    of_four = await cost_of(for_all(report(3, 3)))

    # The syncs are those of the messages, their facts and their last marks, and that of the worker's start.
    assert (of_two["blocks"], of_two["syncs"]) == (of_four["blocks"], of_four["syncs"]) == (2, 4)
    assert of_four["threads"] < 1.3 * of_two["threads"]


async def test_corrections_follow_their_results_in_the_next_wave(town):
    both = (POTASSIUM, SODIUM)
    before = height_of(town)

    await store(town, *for_all(report(1, 1, both), report(1, 2, both, status="C", value=7)))
    await convert(town)

    assert height_of(town) - before == 4
    assert await results_of_all(town) == [["Potassium 7", "Sodium 7"]] * 4


async def test_a_result_that_the_ledger_refuses_keeps_none_of_its_wave_from_being_stored(town):
    assert town.chain.do("identity.choose_member", ChooseMember(None), [PIA, service("south")], "south").code == "ok"
    only_laboratory = provision(
        members=("north",), actions=("correct",), purposes=("TREAT",), categories=("laboratory",)
    )
    town.chain.grant(PIA, only_laboratory, "south")

    await feed(town, *for_all(report(1, 1, (X_RAY,)), report(2, 2)))

    assert town.north.ehr.inbox.outcomes == {"stored": 7, "withheld": 1}
    assert await town.search("Observation") == ["Potassium 2"]


async def test_a_rejection_by_the_node_reaches_only_its_message_and_her_next_one_waits(town, monkeypatch):
    registrations = town.north.uploads.registrations
    submit = registrations._context.submit

    async def reject_hers(envelopes):
        hers = [each for each in envelopes if decode_transaction(each).arguments.patient == PATIENTS[5002].key]
        answers = iter(await submit([each for each in envelopes if each not in hers]))
        return [
            TransactionRejection("mempool.full", "no room") if each in hers else next(answers) for each in envelopes
        ]

    monkeypatch.setattr(registrations, "_context", replace(registrations._context, submit=reject_hers))
    inbox = town.north.ehr.inbox

    await store(town, *for_all(report(1, 1), report(2, 2)))

    left = [(each.mrns[0][-4:], each.failure and each.failure.code) for each in inbox._queue.entries.values()]
    assert (left, inbox.outcomes) == ([("5002", "mempool.full"), ("5002", None)], {"stored": 6})

    monkeypatch.setattr(registrations, "_context", replace(registrations._context, submit=submit))
    inbox.retry([*inbox._queue.entries])
    await feed(town)

    assert await results_of_all(town) == [["Potassium 1", "Potassium 2"]] * 4


async def test_a_result_with_another_patient_s_letter_is_parked_and_its_wave_is_stored(town):
    town.chain.register(MAX)
    await town.north.mrn_index.link(MAX.key, ["urn:oid:2.999.1|4712"])
    letter = ccd(("30954-2", LETTERS_POTASSIUM)).replace(b"4711", b"4712")
    attached = f"OBX|2|ED|11502-2^Report^LN||^text^xml^Base64^{encoded(letter)}||||||F"

    await feed(town, report(1, 1, more=[attached]), *for_all(report(2, 2)))

    parked = town.north.ehr.inbox._queue.entries.values()
    assert [each.failure.code for each in parked] == ["patient.another"]
    assert await results_of_all(town) == [["Potassium 2", "gap"], *[["Potassium 2"]] * 3]


async def test_a_damaged_original_keeps_none_of_its_wave_from_being_converted(town, monkeypatch):
    plan = RecordConverter._plan

    def plan_unless_hers(self, patient, first, cache):
        if patient == PIA.key:
            raise BlobDamagedError("it does not decrypt")
        return plan(self, patient, first, cache)

    monkeypatch.setattr(RecordConverter, "_plan", plan_unless_hers)

    await feed(town, *for_all(report(1, 1)))

    assert await results_of_all(town) == [["gap"], *[["Potassium 1"]] * 3]


async def test_a_chart_whose_disk_hangs_holds_up_no_other(town, monkeypatch):
    monkeypatch.setattr(priorities, "TURN_S", 0.01)
    disk_is_back = threading.Event()
    plan = RecordConverter._plan

    def plan_slowly(self, patient, first, cache):
        assert patient != PIA.key or disk_is_back.wait(600)
        return plan(self, patient, first, cache)

    monkeypatch.setattr(RecordConverter, "_plan", plan_slowly)
    await store(town, *for_all(report(1, 1)))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(convert, town)
        try:
            await until(lambda: len(town.north.conversions.pending) == 1)
        finally:
            disk_is_back.set()

    assert await results_of_all(town) == [["Potassium 1"]] * 4


@asynccontextmanager
async def endless_wave():
    """A rider that never stops calling keeps the others gathering."""

    async def call_for_ever():
        with at_priority(Priority.FEED), waves.joining_waves(lambda: True):
            while True:
                await in_thread(time.sleep, 0.001)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(call_for_ever)
        yield nursery
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("stage", ["storing", "converting"])
async def test_an_admission_waits_for_its_patient_s_result_but_not_for_that_result_s_wave(town, stage):
    inbox = town.north.ehr.inbox
    await (receive if stage == "storing" else store)(town, *for_all(report(1, 1)))
    before = inbox.outcomes["stored"]
    gathered = waves_of_this_run()._gathered

    async with endless_wave() as nursery:
        nursery.start_soon(inbox.run)
        nursery.start_soon(town.north.conversions.run)
        await soon(lambda: len(gathered) == 4)
        await receive(town, hl7_message("ADT^A01", "PV1|1|E", "AL1|1|DA|^Penicillin"))
        await soon(lambda: inbox.outcomes["stored"] == before + (2 if stage == "storing" else 1))

        assert len(gathered) >= 3


async def test_an_admission_does_not_wait_for_a_wave_in_which_its_result_waits_for_a_conversion(town):
    inbox = town.north.ehr.inbox
    await store(town, *for_all(report(1, 1)))
    locks = town.north.ingest_components.patient_locks._locks

    async with endless_wave() as nursery:
        nursery.start_soon(town.north.conversions.run)
        await soon(lambda: len(waves_of_this_run()._gathered) == 4)
        await receive(town, *for_all(report(2, 2)))
        nursery.start_soon(inbox.run)
        await soon(lambda: locks[PIA.key]._waiting)
        await receive(town, hl7_message("ADT^A01", "PV1|1|E", "AL1|1|DA|^Penicillin"))

        await soon(lambda: inbox.outcomes["stored"] == 4 + 2)


async def test_a_merge_and_a_protection_keep_their_places_between_the_results_of_a_wave(town):
    protection = hl7_message("ADT^A08", "PD1||||||||||||Y", sent="20260301120130")
    merge = about(5001, hl7_message("ADT^A40")) + b"MRG|5002^^^NORTH&2.999.1&ISO^MR\r"
    messages = [*for_all(report(1, 1)), protection, merge, *for_all(report(2, 2))]
    handler = town.north.ehr.inbox._handler
    carry_out = handler.carry_out
    steps = []

    async def noted(notice, message, alike):
        steps.append(("begins", messages.index(message)))
        outcome = await carry_out(notice, message, alike)
        steps.append(("ends", messages.index(message)))
        return outcome

    handler.carry_out = noted

    await feed(town, *messages)

    for before, after in [(0, 4), (4, 6), (1, 5), (2, 5), (5, 7), (5, 8), (3, 9)]:
        assert steps.index(("ends", before)) < steps.index(("begins", after))
    assert town.north.ehr.inbox.outcomes.total() == len(messages)


async def test_a_wave_that_finds_no_quorum_stays_in_the_inbox_and_is_stored_once(town, monkeypatch):
    inbox = town.north.ehr.inbox
    town.chain.is_holding = True
    with monkeypatch.context() as patch:
        patch.setattr(message_store, "COMMIT_S", 0)
        await store(town, *for_all(report(1, 1), report(1, 2, status="C", value=7)))
    assert (len(inbox._queue.entries), len(town.chain.held)) == (8, 4)

    town.chain.is_holding = False
    town.chain.order_held()
    inbox.retry([*inbox._queue.entries])
    await feed(town)

    assert await results_of_all(town) == [["Potassium 7"]] * 4
    assert inbox.outcomes == {"repeated": 4, "stored": 4}


async def soon(condition):
    with trio.fail_after(60):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.005)


@pytest.mark.slow
@pytest.mark.seeds(48, long_from=3)
async def test_a_node_that_dies_within_a_wave_loses_and_doubles_nothing(town, monkeypatch, seed):
    """It dies just before or after one of its commits."""
    await receive(town, *for_all(report(1, 1), report(1, 2, status="C", value=7), report(2, 3)))
    commits = count()
    last, is_made = divmod(seed * 19 % 48, 2)
    commit = custody_store._commit
    token = trio.lowlevel.current_trio_token()
    with monkeypatch.context() as patch, trio.CancelScope() as node_run:

        def commit_while_alive(*arguments, **more):
            if (number := next(commits)) < last + is_made:
                commit(*arguments, **more)
            if number >= last:
                token.run_sync_soon(node_run.cancel)
                raise VaultUnreachableError("the node is dead")

        patch.setattr(custody_store, "_commit", commit_while_alive)
        await feed(town)
    assert node_run.cancelled_caught

    town.town.start(fhir="", **FEED)
    await feed(town)

    assert await results_of_all(town) == [["Potassium 2", "Potassium 7"]] * 4
    state = town.north.ingest_components.ledger.state
    assert len({len([*iter_chart_versions(state, each.key)]) for each in PATIENTS.values()}) == 1
    assert len([*iter_chart_versions(state, PIA.key)]) == 3 + 4 + 2  # The messages, the facts, and their corrections.


@pytest.mark.parametrize("converts_first", [False, True])
async def test_facts_that_were_pending_at_a_change_of_the_service_key_arrive_without_a_gap(
    town, monkeypatch, converts_first
):
    """A restore replaces that key, and starts the node again."""
    await store(town, report(1, 1), report(2, 2))
    with monkeypatch.context() as patch, trio.CancelScope() as node_run:

        async def stop_node(*_):
            node_run.cancel()
            await trio.lowlevel.checkpoint()

        patch.setattr(RecordRegistrationWorker, "submit", stop_node)
        await convert(town)
    key = Actor("a new service key")
    officer = of_member("north", "organisation")
    replaced = town.chain.do("network.replace_keys", ReplaceKeys(None, key.key, None), [officer], "north")
    assert replaced.code == "ok"
    town.north.custodian = replace(town.north.custodian, service_key=key.key, service_seed=key.seed)
    town.town.start(fhir="", **FEED)
    monkeypatch.setattr(executor, "COMMIT_S", 0)

    if converts_first:
        await town.north.conversions.step()
    await town.north.uploads.registrations.step()
    await town.north.conversions.step()

    assert await town.search("Observation") == ["Potassium 1", "Potassium 2"]


def draw_messages(chance):
    """New orders, among all that a laboratory does to earlier ones. Many results have the same test and time."""
    messages = []
    orders = {}
    for minute in range(1, 13):
        if orders and chance.random() < 0.1:
            messages.append(chance.choice(messages).replace(b"|P|2.5.1", b"-%d|P|2.5.1" % minute))
        elif orders and chance.random() < 0.3:
            order = chance.choice([*orders][-3:])
            drawn = chance.choice(["0900", "0900", "0830"])
            messages.append(report(order, minute, orders[order], chance.choice("FCCXDW"), 50 + minute, drawn))
        else:
            orders[minute] = chance.choice([(POTASSIUM,), (POTASSIUM, SODIUM), (SODIUM,), (SODIUM, HIV), (X_RAY,)])
            more = chance.choice([(), (), (), ["NTE|1||Haemolysed"], ["OBX|2|XX|1^Odd||?"], ["ZLB|1|local"]])
            status = chance.choice("FFFFPPI")
            messages.append(report(minute, minute, orders[minute], status, chance.choice([1, 2, None]), more=more))
    return messages


async def begin_chart(town, chance):
    """A letter repeats a result that may come. She excludes or erases the twins of others."""
    await town.ingest(ccd(("30954-2", LETTERS_POTASSIUM)))
    await feed(town, report(90, 0, (SODIUM,), value=2))
    sodium = await town.record_of("Observation", "Sodium 2")
    if chance.random() < 0.5:
        town.exclude(records=(sodium,))
    else:
        await town.erase(sodium)


def without_ids_and_block_times(value):
    text = json.dumps(value, sort_keys=True)
    return re.sub(r"r-[0-9a-z]{20,}|\b[0-9a-f]{16,}\b|[-0-9T:]+\.\d{3}Z", "", text)


async def describe_chart(town, patient):
    """What a physician finds, and each original's records and gaps, in the order of the ledger."""
    components = town.north.ingest_components
    versions = [*iter_chart_versions(components.ledger.state, patient)]
    rows = filter(None, map(components.held.derivations.find_original, versions))
    found = [await town.resources(kind, patient) for kind in ("Observation", "DiagnosticReport", "DocumentReference")]
    return {
        "found": [sorted(map(without_ids_and_block_times, each)) for pair in found for each in pair],
        "originals": [(row.is_done, len(row.records), len(row.disputed), row.all_gaps()) for row in rows],
        "versions": len(versions),
    }


def interleave(chance, sequences):
    """Mix sequences, and keep the order of each."""
    turns = [each for sequence in sequences for each in [iter(sequence)] * len(sequence)]
    chance.shuffle(turns)
    return [*map(next, turns)]


@pytest.mark.slow
@pytest.mark.seeds(12, long_from=1)
async def test_a_backlog_gives_the_same_outcomes_and_charts_as_its_messages_one_by_one(tmp_path, seed):
    chance = Random(seed)
    messages = interleave(chance, [[about(mrn, each) for each in draw_messages(chance)] for mrn in PATIENTS])
    found = []
    heights = []
    for name, groups in {"alone": [[each] for each in messages], "backlog": [messages]}.items():
        (folder := tmp_path / name).mkdir()
        async with converting_town(folder, **FEED) as town:
            await admit_all(town)
            await begin_chart(town, Random(seed))
            for group in groups:
                await feed(town, *group)
            await town.settle()
            heights.append(height_of(town))
            charts = [await describe_chart(town, each.key) for each in PATIENTS.values()]
            town.exclude(tags=await town.north.label_tags.for_record(PIA.key, ("HIV",)))
            found.append((town.north.ehr.inbox.outcomes, charts, await town.search("Observation")))

    assert found[0] == found[1]
    assert heights[0] > heights[1]
