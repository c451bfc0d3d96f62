"""python-hl7's client feeds a real node through stunnel, with the command and the settings of docs/operating/hl7.md."""

import re
import shlex
from contextlib import contextmanager, suppress

import pytest
from hl7.client import MLLPClient, MLLPException

from tests.support.clinical_files import oru
from tests.support.libp2p_members import free_port
from tests.support.patience import until
from tests.support.real_programs import running, system_program
from tests.support.running_network import running_network
from tests.support.source_tree import ROOT
from tests.support.tls_proxy import make_certificate

pytestmark = [pytest.mark.cluster, pytest.mark.long]

PAGE = (ROOT / "docs/operating/hl7.md").read_text()


@contextmanager
def stunnel(folder, sender, feed):
    """Yield the port at which a sender's stunnel takes plain MLLP."""
    port = free_port()
    (service,) = re.findall(r"```ini\n(.*?)```", PAGE, re.DOTALL)
    own = {"10.0.0.5:2575": feed, ":2576": f":{port}"}
    own |= {"north-engine": f"{folder / sender}", "north-feed": f"{folder}/north-feed"}
    service = re.sub("|".join(map(re.escape, own)), lambda found: own[found[0]], service)
    assert f"connect = {feed}\n" in service
    settings = folder / f"{sender}.conf"
    settings.write_text(f"foreground = yes\nsyslog = no\n{service}")
    with running([system_program("stunnel"), settings], folder / f"{sender}.log", port=port):
        yield port


def send(port, potassium):
    message = oru(("K", potassium, "F"), person="N1^^^NORTH^MR||Holm^Ida||19800101|F")
    with suppress(ConnectionError, MLLPException), MLLPClient("127.0.0.1", port) as client:
        return client.send_message(message)
    return b""


def test_a_trusted_engine_delivers_and_another_one_is_refused_and_reported(tmp_path):
    stranger = make_certificate(tmp_path, "stranger.north.example", days=90)
    (tmp_path / "stranger.pem").write_text(stranger.read_text() + (tmp_path / "front.key").read_text())
    (command,) = re.findall(r"^    caretrace (setup hl7 .*)", PAGE, re.MULTILINE)
    with running_network(tmp_path / "net", "--pilot") as network:
        north = network.place("north")
        network.kill("north")
        network.ask(*shlex.split(command), "--home", str(north.home))
        network.start("north")

        def at_north(*command):
            return network.run("source", *command, "--node", "north").stdout

        with stunnel(tmp_path, "stranger", north.mllp) as port:
            assert send(port, 4.1) == b""
        until(lambda: "does not trust its certificate" in " ".join(at_north("problems").split()))
        with stunnel(tmp_path, "north-engine", north.mllp) as port:
            assert b"MSA|AA" in send(port, 6.9)

        until(lambda: network.ask("source", "status", "--node", "north")["feed"]["outcomes"] == {"stored": 1})
        assert "certificate" not in at_north("problems")
