"""A clinician whose hospital is cut off from the quorum is told so, instead of waiting for the timeout."""

import pytest

from caretrace import NotCommittedError
from caretrace.testing import running_network
from tests.support.running_network import base_port

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.mark.parametrize(("engine", "nodes"), [("pbft", 4), ("raft", 3)])
def test_only_what_was_sent_before_the_outage_was_known_is_committed_afterwards(engine, nodes):
    with running_network(nodes=nodes, engine=engine, relay=True, base_port=base_port()) as network:
        pia = network.patient("pia")
        ben = network.practitioner("ben")
        record = pia.records.add(b"HbA1c 6.1 %", patient="pia", category="laboratory")
        pia.consents.grant(to="ben", purposes="TREAT")
        ben.status()

        with network.partition("south"):
            network.patient("pat")
            with pytest.raises(NotCommittedError, match="no quorum") as emergency:
                ben.emergencies.open("pia", reason="OVRER", words="unconscious after an accident")
            with pytest.raises(NotCommittedError, match="no quorum") as read:
                ben.records.read(record.id, purpose="TREAT")

        assert len(network.hospitals) == nodes
        assert all("telephone" in failed.value.hint for failed in (emergency, read))
        assert "may yet open" in emergency.value.message
        assert ben.receipts.wait(emergency.value.transaction).status == "ok"
        assert read.value.transaction is None
