"""A hospital starts only with all its guards."""

from contextlib import closing

import pytest
import trio
import trio.testing

from node.hospital.member.hooks import MissingHookError, RequiredHook
from tests.support.live_node import LiveChain, MemberNode
from tests.support.source_tree import ROOT

GUARDS = [
    "ChartGapExchange.awaited",
    "ChartGapExchange.own",
    "ChartHolds.on_freeze",
    "LinkedChartFinder.matches",
    "MasterPatientIndex.find_taken_back",
    "MasterPatientIndex.on_change",
    "MasterPatientIndex.resync",
    "MasterPatientIndex.separate_records",
    "MasterPatientIndex.withhold_since",
    "MasterPatientIndex.withhold_visits",
    "MrnIndex.check_document",
    "OutageLog.log_read",
    "PatientDetails.identified_as",
    "PatientErasureService.on_objection",
    "PatientProtections.on_flagged",
    "PatientRegistrar.record_registration",
    "PatientRegistrar.tombstones_replayed",
    "PatientSearch.on_emergency",
    "RecordCopyService.inspect",
    "RecordCopyService.on_kept",
    "RecordErasureWorker.before_answering",
    "RecordErasureWorker.before_destroying",
    "RecordRegistrationWorker.on_new_ids",
    "ReleasePolicyFactory.permit_checks",
    "StudyExportService.sync_charts",
    "TwinFinder.indexes",
]


@pytest.fixture
def chain(tmp_path):
    with closing(LiveChain(tmp_path)) as chain:
        yield chain


def test_the_list_has_every_guard_of_the_source():
    assert sum(path.read_text().count("= RequiredHook[") for path in (ROOT / "node").rglob("*.py")) == len(GUARDS)


@pytest.mark.parametrize("guard", GUARDS)
def test_a_hospital_with_a_missing_guard_does_not_start(guard, chain, tmp_path, monkeypatch):
    install = RequiredHook.__set__

    def install_the_others(hook, component, value):
        if f"{type(component).__name__}.{hook._name}" != guard:
            install(hook, component, value)

    monkeypatch.setattr(RequiredHook, "__set__", install_the_others)

    with closing(MemberNode.__new__(MemberNode)) as node, pytest.raises(MissingHookError, match=guard):
        node.__init__("north", tmp_path / "north", chain)


async def test_after_a_start_work_waits_until_the_members_were_asked_for_lost_objections(chain, tmp_path):
    nodes = {name: MemberNode(name, tmp_path / name, chain) for name in ("east", "south", "west")}
    north = MemberNode("north", tmp_path / "north", chain, is_starting=True)
    north.peers.nodes = nodes
    answers = []

    async def ask():
        answers.append(await north.registrar.lacks_tombstones())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        assert answers == []
        await north.replay_tombstones()

    assert answers == [False]
