"""All messages of Google's Simulated Hospital, by MLLP to a real node that is killed midway."""

import re
from collections import Counter, defaultdict
from contextlib import closing
from functools import partial

import pytest

from testnet.cluster import physician_token
from testnet.demo_runner import DemoRunner
from testnet.demo_transfer import connect_adt_feed, send_by_mllp, vote_for_treatment_based_access
from testnet.fhir_client import FhirClient
from tests.support.fixtures.transfers_at_real_nodes_fixtures import SIMULATED, simulated_messages
from tests.support.running_network import running_network, until

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    pytest.mark.skipif(not SIMULATED.exists(), reason="the messages of Simulated Hospital are absent"),
]
TWO_NODES = ("--nodes", "2", "--allow-fewer-than-four", "--gateway")


def mrn_of(message):
    return re.search(rb"\rPID\|1\|(\d+)", message)[1].decode()


def results_by_mrn(messages):
    """Count the codes in OBX-3, without the product's parser."""
    results = defaultdict(Counter)
    for message in (each for each in messages if b"|ORU^" in each):
        results[mrn_of(message)].update(re.findall(r"\rOBX\|[^|]*\|[^|]*\|([^^|]*)", message.decode()))
    return results


def admissions_of_outpatients(messages):
    """Physicians can read only the chart of a patient in treatment."""
    admitted = {mrn_of(each) for each in messages if b"|ADT^A01" in each}
    headers = {mrn_of(each): each.partition(b"\rPV1")[0] for each in messages if b"|ORU^" in each}
    return [headers[mrn].replace(b"|ORU^R01|", b"|ADT^A01|A") + b"\rPV1|1|I" for mrn in headers.keys() - admitted]


def deliver(port, message):
    """Repeat a message while the node asks for that, as an integration engine does."""

    def is_acknowledged():
        ack = send_by_mllp(port, message)
        assert b"MSA|CA" in ack or b"MSA|CR" in ack, ack
        return b"MSA|CA" in ack

    until(is_acknowledged)


def found_results(client, mrn):
    found = client.matches(f"/Observation?_count=1000&patient.identifier=urn:north%7C{mrn}")
    return Counter(each["code"]["coding"][0]["code"] for each in found)


def test_each_acknowledged_result_is_found_exactly_once_after_a_kill(tmp_path):
    messages = simulated_messages()
    expected = results_by_mrn(messages)
    assert (len(messages), sum(each.total() for each in expected.values())) == (1013, 3323)
    with running_network(tmp_path / "net", *TWO_NODES) as town:
        runner = DemoRunner(town.cluster.folder)
        north = town.place("north")
        vote_for_treatment_based_access(runner, town.cluster)
        source = {"mllp_authority": "SIMULATOR MRN", "mllp_store": ["ORU", "ADT", "MDM"]}
        send = partial(deliver, connect_adt_feed(runner, north, town.place("south"), **source))

        for message in messages[:499]:
            send(message)
        town.kill("north")
        town.start("north")
        # The engine has missed ten acknowledgements. It does not repeat the last result, which may be unconverted.
        for message in (*messages[488:498], *messages[499:], *admissions_of_outpatients(messages)):
            send(message)

        with closing(FhirClient(f"http://{north.gateway}/fhir", physician_token(town.cluster, north, 0))) as client:
            assert {mrn: found_results(client, mrn) for mrn in expected} == expected
