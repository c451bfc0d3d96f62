"""The commands for e-mail on a real network: a patient's, the operator's, and a developer's."""

import re
from pathlib import Path

import pytest

from node.settings.home import Home
from tests.support.running_network import RunningNetwork, until
from tests.support.smtp_server import SmtpServer
from tests.support.tls_proxy import make_certificate

pytestmark = [pytest.mark.cluster, pytest.mark.long]
PIA = ("--as", "pia", "--node", "north")


def test_a_patient_is_told_through_the_server_that_the_operator_sets_up(
    network: RunningNetwork, tmp_path: Path
) -> None:
    def mail_finding() -> str:
        return next(line for line in network.run("doctor", "--node", "north").stdout.splitlines() if "mail" in line[:5])

    address = network.place("north").web.replace("://", "://pia@")
    web = ("--as", "pia", "--node", address, "--wallet", str(network.folder / "wallet"))
    network.ask("mail", "on", "Pia@Example.ORG", "--language", "DE", *web)
    until(lambda: network.ask("testnet", "mail")["messages"])
    code = re.search(r"\d{4} \d{4}", network.run("testnet", "mail").stdout)[0]
    assert network.ask("mail", "confirm", *code.split(), *web)["confirmed"]["address"] == "Pia@example.org"

    smtp = SmtpServer(certificate := make_certificate(tmp_path, "localhost"))
    with Home(network.place("north").home).config_file.open("a") as file:
        file.write(f'[mail]\nserver = "localhost:{smtp.port}"\nsender = "ct@north.example"\nca = "{certificate}"\n')
    network.ask("mail", "test", "it@north.example", "--node", "north")
    network.restart("north")  # The doctor checks the settings that are in force.
    assert ([to for to, _ in smtp.take()], "good" in mail_finding()) == (["it@north.example"], True)
    smtp.stop()
    assert "bad" in mail_finding()
    emergency = ("access", "emergency", "--patient", "pia", "--reason", "OVRER", "--words", "found unconscious at home")
    network.ask(*emergency, "--as", "ben", "--node", "south")
    until(lambda: "mail to patients is delayed" in network.log("north"))
    smtp.start()
    network.restart("north")
    until(lambda: smtp.received)
    smtp.stop()

    ((to, text),) = smtp.take()
    assert (to, text.count("Notfall"), f"{network.place('north').web}#seen" in text) == ("Pia@example.org", 1, True)
    assert network.ask("patient", "forget", "--patient", "pia", "--node", "north")["mail"]
    assert network.ask("mail", "show", *PIA)["confirmed"] is None
