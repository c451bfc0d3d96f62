"""A sender that never repeats an answered message feeds real nodes, through a kill, an outage and a doubtful name."""

import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from testnet.cluster import read_metrics
from testnet.pilot.feeds import MllpSender
from tests.support.clinical_files import hl7_message
from tests.support.patience import PATIENCE_S, until
from tests.support.running_network import running_network
from tests.support.settled_charts import UnhurriedReader, await_charts

pytestmark = pytest.mark.cluster


def person(number, given="Elizabeth"):
    return f"N{number}^^^NORTH^MR||Holm^{given}||{1930 + number}0304|F"


def result(value, about):
    segments = (f"OBR|1||L{value}|Glucose|||202603010900", f"OBX|1|NM|GLU^Glucose||{value}|mg/dL|||||F")
    return hl7_message("ORU^R01", *segments, person=about).decode()


def values_and_gaps(network, number):
    north = network.ask("testnet", "status")["nodes"][0]
    with closing(UnhurriedReader(north["fhir"], north["token"])) as physician:
        pages = physician.pages(f"/Observation?patient.identifier=urn:oid:2.999.1%7CN{number}&_count=100")
        found = [each["resource"] for page in pages for each in page.get("entry", ())]
    values = sorted(each["valueQuantity"]["value"] for each in found if each["resourceType"] != "OperationOutcome")
    gaps = [issue["details"]["coding"][0]["code"] for each in found for issue in each.get("issue", ())]
    return [*values, *gaps]


@pytest.mark.parametrize(
    ("count", "patients", "outage_s"), [(24, 3, 1), pytest.param(1000, 25, 60, marks=pytest.mark.long)]
)
def test_each_result_is_there_exactly_once(tmp_path, count, patients, outage_s):
    with (
        running_network(tmp_path / "net", "--pilot") as network,
        closing(MllpSender(network.place("north").mllp)) as feed,
        ThreadPoolExecutor(1) as sender,
    ):

        def send(value):
            feed.send(result(value, person(value % patients, "Liz" if value % (patients * 2) == 1 else "Elizabeth")))

        def at_north(*command):
            return network.ask(*command, "--node", "north")

        def metric(name):
            return read_metrics(network.place("north"))[name]

        def await_idle():
            await_charts(network, PATIENCE_S + count)

        for number in range(patients):
            feed.send(hl7_message("ADT^A01", f"PV1|1|I{'|' * 17}V{number}", person=person(number)).decode())
        sent = [sender.submit(send, value) for value in range(count // 2)]
        sent[count // 4].result()
        network.kill("north")
        network.start("north")
        for each in sent:
            each.result()

        for name in ("east", "west"):
            network.signal(name, signal.SIGSTOP)
        try:
            for value in range(count // 2, count):
                send(value)
            waited_s = metric("inbox_delay_seconds")
            until(lambda: metric("inbox_delay_seconds") > waited_s + outage_s, PATIENCE_S + outage_s, every_s=0.5)
            assert at_north("source", "status")["inbox_waiting"] >= count // 3
        finally:
            for name in ("east", "west"):
                network.signal(name, signal.SIGCONT)
        feed.send(result(count, person(0, "Greta")))
        await_idle()
        # The node tries each parked message once more, at a read or else at a time of its own.
        for number in (0, 1):
            assert "source.refused" in values_and_gaps(network, number)
        await_idle()

        *doubtful, stray = at_north("source", "inbox")["messages"]
        assert {(each["state"], *each["numbers"]) for each in doubtful} == {("parked", "urn:oid:2.999.1|N1")}
        assert at_north("source", "retry", stray["message"])["count"] == 1
        until(
            lambda: (
                not network.run("source", "discard", stray["message"][:10], "--no-gap", "--node", "north").returncode
            )
        )
        await_idle()
        (task,) = at_north("patient", "worklist")["tasks"]
        at_north("patient", "worklist", "--same", task["task"])
        await_idle()

        for number in range(patients):
            assert values_and_gaps(network, number) == [*range(number, count, patients)]
        assert at_north("source", "inbox")["messages"] == []
