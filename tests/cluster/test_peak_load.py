"""The benchmark's cases on the reference pilot. How fast they are, no test says."""

import pytest

from caretrace.protocol.versions import RELEASED
from testnet.pilot_bench.cases import PilotOptions, format_pilot_rows, run_pilot_case
from testnet.pilot_bench.ward import Ward
from tests.support.running_network import running_network

pytestmark = pytest.mark.cluster


def measure(folder, case, options):
    with running_network(folder / "n", "--pilot", "--relay", "--protocol", str(RELEASED)) as network:
        metrics = run_pilot_case(case, Ward(network.cluster), options, network.ask)
    assert format_pilot_rows({case: metrics})
    return metrics


# The load starts the killed node again, and that process outlives its Popen.
@pytest.mark.long
@pytest.mark.filterwarnings("ignore:subprocess .* is still running:ResourceWarning")
def test_under_peak_load_with_a_killed_custodian_nothing_is_lost_doubled_omitted_or_untraced(tmp_path):
    metrics = measure(tmp_path, "peak", PilotOptions(seconds=12, victim="north", results=0))

    rules = metrics["rules"]
    assert {rule: result["examples"] for rule, result in rules.items() if result["violated"]} == {}
    assert rules.keys() >= {
        "nothing lost",
        "nothing silently omitted",
        "nothing doubled",
        "each read is in the trail",
        "no read after a revocation",
    }
    assert (metrics["timed"]["kill"], metrics["timed"]["oru"]) == (1, 12)


@pytest.mark.long
def test_a_serial_feed_is_measured_with_all_its_results(tmp_path):
    options = PilotOptions(seconds=0, victim=None, results=0, fed_charts=6)

    assert measure(tmp_path, "feed", options)["per_second"] > 0


@pytest.mark.long
def test_a_long_chart_is_compared_with_a_short_one(tmp_path):
    metrics = measure(tmp_path, "growth", PilotOptions(seconds=0, victim=None, results=400))

    assert (metrics["short"]["results"], metrics["long"]["results"]) == (10, 400)
