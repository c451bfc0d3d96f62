"""A short bench: its figures are counted, and nothing of it is left. How fast it is, no test says."""

import json

import pytest

from caretrace.protocol.versions import RELEASED
from tests.support.running_network import COMMAND_TIMEOUT_S, RunningNetwork

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_a_short_bench_counts_at_all_nodes_and_leaves_nothing(tmp_path_factory: pytest.TempPathFactory) -> None:
    place = tmp_path_factory.mktemp("b")
    process = RunningNetwork(place / "net").begin(
        "bench", "--seconds", "4", "--signers", "8", "--age", "1000", "--dir", str(place), "--json"
    )
    out, told = process.communicate(timeout=COMMAND_TIMEOUT_S)

    if "bench.in_memory" in out:
        pytest.skip("the folder for temporary files lies in memory, where a sync costs nothing")
    assert process.returncode == 0, told
    answer = json.loads(out)
    assert answer["schema"] == "caretrace.bench/1"
    assert (answer["engine"], answer["nodes"], answer["divergence"]) == ("pbft", 4, None)
    assert (answer["protocol"], answer["aged_entries"]) == (RELEASED, 1000)
    assert 0 < answer["committed"] <= answer["offered"]
    assert answer["refused"] == 0
    assert answer["verifications"] >= answer["committed"] * answer["nodes"]
    assert answer["blocks"] > 0
    assert set(answer["latency_ms"]) == {"p50", "p90", "p99"}
    assert answer["machine"]["fsync_ms"] > 0
    for name in (
        "cpu_ms_per_tx",
        "checks_per_tx",
        "sent_bytes_per_tx",
        "rss_mib",
        "disk_bytes_per_tx",
        "verify_per_second_one_core",
        "share_of_verify_bound",
    ):
        assert answer[name] > 0, name
    assert list(place.iterdir()) == []


def test_a_distant_chart_is_measured_with_all_its_records(tmp_path_factory: pytest.TempPathFactory) -> None:
    place = tmp_path_factory.mktemp("b")
    cases = ("--protocol", str(RELEASED), "--case", "chart", "--case", "distant", "--case", "screen")
    process = RunningNetwork(place / "net").begin("bench", *cases, "--dir", str(place), "--json")
    out, told = process.communicate(timeout=5 * COMMAND_TIMEOUT_S)

    if "bench.in_memory" in out:
        pytest.skip("the folder for temporary files lies in memory, where a sync costs nothing")
    assert process.returncode == 0, told
    counts = {case: each["count"] for case, each in json.loads(out)["records"].items()}
    assert counts == {"bulk": 1600, "chart": 750, "distant": 750, "screen": 750}


def test_the_main_job_is_measured_through_the_gateways(tmp_path_factory: pytest.TempPathFactory) -> None:
    place = tmp_path_factory.mktemp("b")
    cases = ("--case", "read", "--case", "plain", "--case", "history", "--history", "100")
    process = RunningNetwork(place / "net").begin("bench", *cases, "--dir", str(place), "--json")
    out, told = process.communicate(timeout=5 * COMMAND_TIMEOUT_S)

    if "bench.in_memory" in out:
        pytest.skip("the folder for temporary files lies in memory, where a sync costs nothing")
    assert process.returncode == 0, told
    answer = json.loads(out)
    counts = {case: figures["count"] for case, figures in answer["records"].items()}
    assert counts == {"bulk": 1600, "read": 100, "history": 1, "plain": 640}
    assert answer["records"]["history"]["search_ratio"] > 0
    assert answer["records"].pop("plain")["checks"] < answer["records"]["read"]["checks"]
    assert answer["records"]["read"]["cpu_ms_of"]["gateway south"] > 0
    assert all(figures["checks"] > 0 and figures["blocks"] > 0 for figures in answer["records"].values())
    assert "committed" not in answer
    assert list(place.iterdir()) == []
