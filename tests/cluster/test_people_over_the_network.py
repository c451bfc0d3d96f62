"""A patient and a physician on machines of their own: they ask their hospitals' nodes with nothing but their keys."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.running_network import RunningNetwork, running_network
from tests.support.tls_proxy import make_certificate, tls_front

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("n") / "net", is_one_story=True) as running:
        running.enrol()
        for name in ("pia", "ben"):
            own = running.folder.parent / name
            own.mkdir()
            shutil.copy(running.folder / "wallet" / f"{name}.key", own)
        yield running


def away(network: RunningNetwork, who: str, node: str) -> tuple[str, ...]:
    """What somebody adds to a command who has a wallet of their own, and nothing of the node but its address."""
    return ("--wallet", str(network.folder.parent / who), "--node", f"http://{network.place(node).http}")


def test_consent_given_from_afar_lets_a_physician_afar_read_a_record_and_the_patient_sees_it(
    network: RunningNetwork,
) -> None:
    pia = away(network, "pia", "north")
    ben = away(network, "ben", "south")
    record = network.add_record()
    patient, physician = (network.ask("key", "list", *who[:2])["keys"][0]["did"] for who in (pia, ben))
    out = network.folder.parent / "read.json"
    reading = ("record", "get", record[:14], "--purpose", "TREAT", "--out", str(out), *ben)

    refused = network.refusal(*reading, exit_code=5)
    granted = network.ask("consent", "grant", "--patient", "pia", "--to", physician, "--purpose", "TREAT", *pia)
    network.settle()
    read = network.ask(*reading)
    trail = network.ask("audit", "patient", "pia", *pia)["entries"]
    of_another = network.refusal("audit", "patient", patient, *ben, exit_code=4)
    of_operators = network.refusal("ledger", "verify", *pia, exit_code=4)

    assert refused["code"] == "record.not_found"
    assert (read["record"], read["consent"]) == (record, granted["consent"])
    assert "Observation" in out.read_text()
    assert [line["action"] for line in trail if line["actor"] == physician] == ["read"]
    assert (of_another["code"], of_operators["code"]) == ("http.not_yours", "http.operator_only")


def test_a_read_that_is_refused_from_afar_is_a_line(network: RunningNetwork) -> None:
    network.ask("key", "new", "lena", "--no-passphrase")
    network.ask("patient", "register", "--as", "lena", "--node", "north")
    reading = ("record", "get", network.add_record("lena"), "--purpose", "TREAT", "--out", str(network.folder / "out"))

    refused = network.refusal(*reading, *away(network, "ben", "south"), exit_code=4)

    line = network.ask("audit", "patient", "lena", "--node", "north")["entries"][-1]
    assert (refused["code"], line["action"], line["outcome"]) == ("consent.denied", "read", "refused")


def test_keys_that_are_replaced_from_afar_go_on_asking(network: RunningNetwork) -> None:
    ben = away(network, "ben", "south")

    rotated = network.ask("key", "rotate", "ben", *ben)

    assert rotated["status"] == "ok"
    assert network.ask("audit", "practitioner", "ben", *ben)["entries"][-1]["action"] == "rotate-key"


def test_behind_a_server_with_a_certificate_the_node_answers_to_its_public_name(
    network: RunningNetwork, tmp_path: Path
) -> None:
    north = network.place("north")
    certificate = make_certificate(tmp_path, "localhost")
    wallet = ("--wallet", str(network.folder.parent / "pia"))
    with tls_front(certificate, int(north.http.rpartition(":")[2])) as port:
        url = f"https://pia@localhost:{port}"
        distrusted = network.refusal("status", *wallet, "--node", url, exit_code=3)
        trusting = RunningNetwork(network.folder, (("SSL_CERT_FILE", str(certificate)),))
        unnamed = trusting.refusal("status", *wallet, "--node", url, exit_code=6)
        settings = north.home / "config.toml"
        before = settings.read_text()
        settings.write_text(f'http_url = "https://localhost:{port}"\n{before}')
        network.kill("north")
        network.start("north")
        answered = trusting.ask("status", *wallet, "--node", url)
        settings.write_text(before)

    assert (distrusted["code"], "certificate" in distrusted["message"]) == ("node.not_reachable", True)
    assert unnamed["code"] == "signature.invalid"
    assert answered["name"] == "north"
