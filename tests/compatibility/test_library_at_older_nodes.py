"""The library at the real nodes of the first and of the last release: their answers fit its types."""

from pathlib import Path

import pytest

from caretrace import Client, RefusedError, Wallet
from caretrace.testing import Network
from tests.support.past_release import VERSION_0, VERSION_3, past_release
from tests.support.program import PATIENCE_S
from tests.support.running_network import running_network

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]


@pytest.mark.parametrize("release", [VERSION_0, VERSION_3])
def test_it_grants_reads_and_proves_on_their_machine_and_over_the_network(tmp_path_factory, tmp_path: Path, release):
    with running_network(tmp_path_factory.mktemp("l") / "net", program=past_release(release).program) as old:
        network = Network(old.folder, Wallet(tmp_path))
        pia = network.patient("pia")
        ben = network.practitioner("ben")
        blocks = pia.events()
        record = pia.records.add(b"a result", patient="pia", category="laboratory")
        # The wallet has two keys, so the signer must also be the one who signs the requests.
        at_home = Client(f"http://{old.place('north').http}", network.wallet, signer="pia", timeout_s=PATIENCE_S)
        assert [each.record for each in pia.records.of_patient()] == [record.id]

        consent = at_home.consents.grant(to="south", purposes="TREAT")
        assert ben.records.read(record.id, purpose="TREAT").content == b"a result"
        at_home.consents.revoke(consent.id)
        with pytest.raises(RefusedError):
            ben.records.read(record.id, purpose="TREAT")
        case = ben.emergencies.open("pia", reason="OVRER", words="found unconscious")
        assert ben.records.read(record.id, case=case.id).content == b"a result"

        assert [(each.consent, each.status) for each in at_home.consents.of_patient()] == [(consent.id, "revoked")]
        assert at_home.status().member == "north"
        trail = ben.trails.of_patient("pia")
        assert [line.code for line in trail.lines if line.action == "read"] == ["ok", "consent.denied", "ok"]
        assert trail.is_complete is (release == VERSION_3)
        events = (event for block in blocks for outcome in block.outcomes for event in outcome.events)
        assert any(event.case == case.id for event in events)
        blocks.close()
