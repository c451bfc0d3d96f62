"""Runs the commands and variables of the compose file as processes. A folder stands for each volume."""

import re
import ssl
import subprocess
from pathlib import Path

import httpx
import pytest
import yaml

from tests.support.libp2p_members import free_port
from tests.support.patience import PATIENCE_S, until
from tests.support.real_programs import running
from tests.support.running_network import installed_program
from tests.support.source_tree import ROOT
from tests.support.tls_proxy import make_certificate

SERVICES = yaml.safe_load((ROOT / "configs/compose.yaml").read_text())["services"]
IMAGE = (ROOT / "configs/Containerfile").read_text()


def mounts_of(service: str) -> dict[str, str]:
    """Return the volumes by their places in the container."""
    return {each.split(":")[1]: each.split(":")[0] for each in SERVICES[service]["volumes"]}


def create_container(folder: Path, service: str) -> None:
    for place, volume in mounts_of(service).items():
        (folder / volume).mkdir(exist_ok=True, mode=0o700)
        link = Path(f"{folder}/{service}{place}")
        link.parent.mkdir(parents=True, exist_ok=True)
        link.symlink_to(folder / volume)


def command_in(folder: Path, service: str, arguments: str = "") -> list[str]:
    variables = dict(re.findall(r"(CARETRACE_\w+)=(\S+)", IMAGE)) | SERVICES[service]["environment"]
    words = [*map("=".join, variables.items()), "PROGRAM", *(arguments.split() or SERVICES[service]["command"])]
    moved = [re.sub(r"(^|=)/", rf"\1{folder}/{service}/", each) for each in words]
    return ["/usr/bin/env", "-i", "PATH=", *(each.replace("PROGRAM", str(installed_program())) for each in moved)]


def test_the_gateway_gets_none_of_the_nodes_secrets_and_the_image_owns_each_volume() -> None:
    created = re.findall(r"install -d -o caretrace .* 0700 (.*)", IMAGE)[0].split()

    assert "secrets" not in SERVICES["gateway"]
    assert {*mounts_of("gateway").values()} & {*mounts_of("node").values()} == {"gateway-settings", "socket"}
    assert {*mounts_of("node"), *mounts_of("gateway")} <= {*created}


@pytest.mark.cluster
def test_after_setup_in_the_nodes_container_the_gateway_serves_https(tmp_path_factory: pytest.TempPathFactory) -> None:
    folder = tmp_path_factory.mktemp("c")
    for service in SERVICES:
        create_container(folder, service)
    (folder / "node/run/secrets").mkdir()
    (folder / "node/run/secrets/passphrase").write_text("of the node")
    trust = ssl.create_default_context(cafile=make_certificate(folder, "localhost", days=90))
    port = free_port()
    url = f"https://localhost:{port}"

    def run(arguments: str) -> str:
        command = command_in(folder, "node", arguments)
        done = subprocess.run(command, cwd=folder, input="", capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    unlock = "--passphrase-file /run/secrets/passphrase"
    run(f"init --name north --host 127.0.0.1 --port {free_port()} --retain-years 10 {unlock}")
    run("found draft /data/card.json --engine raft --allow-fewer-than-four")
    run(f"found sign genesis.draft.json --key north-organisation.key --yes {unlock}")
    (folder / "genesis.json").rename(folder / "home/genesis.json")

    advice = run(f"setup --unattended --url {url} --listen 127.0.0.1:{port} --certificate front.pem --key front.key")

    assert "docker compose restart node gateway" in advice
    with (
        running(command_in(folder, "node"), folder / "node.log", port=None),
        running(command_in(folder, "gateway"), folder / "gateway.log", port=port),
        httpx.Client(verify=trust, trust_env=False, timeout=PATIENCE_S) as client,
    ):
        until(lambda: client.get(f"{url}/fhir/metadata").is_success, tell=(folder / "node.log").read_text, every_s=0.5)
        assert url in client.get(f"{url}/fhir/metadata").text
    assert "is no setting" not in (folder / "node.log").read_text() + (folder / "gateway.log").read_text()
