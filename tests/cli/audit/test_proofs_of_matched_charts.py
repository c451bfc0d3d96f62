"""A proved trail has the reads of the patient's matched and merged charts, and says which ones are not verified."""

import json
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from caretrace import Client
from caretrace.client import trail as trail_module
from caretrace.client.errors import Exit
from caretrace.client.http import Json
from caretrace.keys.did import parse_did
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.ids import IdKind
from node.hospital.people.linked_charts import ChartLink
from node.hospital.people.mpi_store import MpiStore
from tests.cli.conftest import enrol
from tests.support.audit_trail_ledger import holder
from tests.support.fixtures.claiming_charts_fixtures import Desk
from tests.support.fixtures.trail_proofs_fixtures import run
from tests.support.operated_nodes import operated


@dataclass
class Charts:
    """Pia of north has two unclaimed charts: a duplicate at north, and one at south. Ben has asked to read each."""

    desk: Desk
    merged: str
    matched: str


@pytest.fixture(scope="module")
def charts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Charts]:
    with operated(tmp_path_factory.mktemp("matched")) as network:
        enrol(network)
        desk = Desk(network)
        dids = []
        desk("patient name 1 --patient pia --given Pia --family Meyer --born 9.2.1951")
        for name, node in network.nodes.items():
            node.registrar.is_on = True
            desk(f"patient name 2 --given Unknown --family {name} --born 1.1.1950", name)
            dids.append(did := desk("patient register --without-key 2", name)["patient"])
            request = RequestAccess(IdKind.RECORD.parse(desk.add_record(did, name)), "TREAT")
            network.chain.do("access.request", request, [holder(network, "ben")], "south")
            for each in {"north", name}:
                network.nodes[each].release_policies.relation_store.set_link(
                    network.chain.kept.state, holder(network, "pia").key, ChartLink(chart=parse_did(did), grade="match")
                )
        yield Charts(desk, *dids)


def reads_in(history: Json) -> list[tuple[str, bool]]:
    """Return the chart of each read on the ledger, and whether it is marked as not verified."""
    entries = (each for row in history["looks"] for each in row["entries"] if each["origin"] == "ledger")
    return sorted((each["patient"], each.get("verified") is False) for each in entries if each["action"] == "read")


@pytest.mark.parametrize("node", ["north", "south"])
@pytest.mark.parametrize("options", ["", "--looks", "--whole-ledger"])
def test_a_proof_lists_the_same_reads_as_the_plain_command(charts: Charts, options: str, node: str) -> None:
    for prove in ("", "--prove"):
        history = charts.desk(f"audit patient pia {options} {prove}", node)

        assert [chart for chart, _ in reads_in(history)] == sorted([charts.merged, charts.matched])


def test_she_proves_the_trails_and_reads_the_logs_of_her_unclaimed_charts(charts: Charts) -> None:
    proved = charts.desk("audit patient pia --prove --looks")

    assert dict(reads_in(proved)) == {charts.merged: False, charts.matched: False}
    assert (proved["complete"], proved["unproved_charts"]) == (True, [])
    assert [each["state"] for each in proved["logs"] if each["patient"] == charts.matched] == ["no-log"]


def test_a_chart_whose_proof_the_caller_may_not_fetch_is_marked_and_is_no_failure(
    charts: Charts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(trail_module, "sign_passes", lambda *_, **__: [])
    proved = charts.desk("audit patient pia --prove")
    said = " ".join(charts.desk.network.run("audit", "patient", "pia", "--prove", "--node", "north").stdout.split())

    assert dict(reads_in(proved)) == {charts.merged: False, charts.matched: True}
    assert (proved["complete"], proved["unproved_charts"]) == (False, [charts.matched])
    assert said.count("(not verified)") == 1
    assert "entries of this person may be missing" in said


def test_a_command_takes_an_mrn_in_place_of_a_did(charts: Charts) -> None:
    assert charts.desk("patient show 2", "south")["did"] == charts.matched
    assert charts.desk("record list --patient 002") == charts.desk(f"record list --patient {charts.merged}")
    assert charts.desk.refusal("record list --patient n404", Exit.NOT_FOUND) == "name.not_found"


def test_an_mrn_on_hold_names_no_chart_to_read_or_write(charts: Charts, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MpiStore, "is_held", lambda _, chart: chart == parse_did(charts.merged))

    assert charts.desk.refusal("record list --patient 2", 1) == "patient.unconfirmed"
    assert charts.desk(f"record list --patient {charts.merged}")["records"]


def test_a_consent_names_the_charts_that_it_does_not_cover(charts: Charts) -> None:
    granted = charts.desk.network.run(
        "consent", "grant", "--as", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north"
    )

    assert "does not cover your other chart at south" in granted.stderr


def test_a_consent_through_the_library_names_the_charts_that_it_does_not_cover(
    charts: Charts, caplog: pytest.LogCaptureFixture
) -> None:
    folder = charts.desk.network.folder
    with Client(folder / "north", folder / "wallet", signer="pia") as pia:
        pia.consents.grant(to="ben", purposes="TREAT")

    assert "does not cover your other chart at south" in caplog.text


def test_with_the_whole_ledger_every_chart_is_proved(charts: Charts) -> None:
    proved = charts.desk("audit patient pia --prove --whole-ledger")

    assert dict(reads_in(proved)) == {charts.merged: False, charts.matched: False}
    assert (proved["complete"], set(proved["patients"][1:])) == (True, {charts.merged, charts.matched})


def test_a_node_that_hides_a_read_of_a_merged_chart_is_caught(charts: Charts, monkeypatch: pytest.MonkeyPatch) -> None:
    fetch = trail_module.fetch_whole_trail

    def without_reads(*arguments, **query) -> trail_module.TrailPage:
        page = fetch(*arguments, **query)
        page.entries = [each for each in page.entries if each["action"] != "read"]
        return page

    monkeypatch.setattr(trail_module, "fetch_whole_trail", without_reads)

    assert charts.desk.refusal("audit patient pia --prove", 6) == "receipt.invalid"


@pytest.mark.parametrize("node", ["north", "south"])
def test_the_library_proves_these_charts_too(charts: Charts, node: str, monkeypatch: pytest.MonkeyPatch) -> None:
    network = charts.desk.network
    monkeypatch.setattr(time, "time", lambda: network.chain.time_ms / 1000)

    with Client(network.folder / node, network.folder / "wallet", signer="pia") as client:
        trail = client.trails.of_patient()

    assert {each.patient for each in trail.lines if each.action == "read"} == {charts.merged, charts.matched}
    assert trail.is_complete


def test_an_export_has_the_proofs_of_these_trails(charts: Charts, tmp_path: Path) -> None:
    exported = charts.desk(f"patient export --as pia --out {tmp_path}")
    exit_code, said = run(tmp_path, tmp_path)

    assert exported["unproved_charts"] == []
    history = json.loads((tmp_path / "looks.json").read_text())
    assert dict(reads_in(history)) == {charts.merged: False, charts.matched: False}
    assert len([*tmp_path.glob("other-charts/*/trail.proof")]) == 2
    assert exit_code == 0
    assert f"Not verified: the accesses to the patient's other chart '{charts.matched}'" in said


def test_closing_names_the_hospitals_whose_charts_are_not_erased(charts: Charts) -> None:
    closed = charts.desk("patient close --as pia --yes")

    assert {each["member"]: each["patient"] for each in closed["not_erased"]} == {
        "north": charts.merged,
        "south": charts.matched,
    }
