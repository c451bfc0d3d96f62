"""A node and its gateway as a hospital runs them: with rsyslog, behind nginx, with their own TLS, and in a pod."""

import json
import signal
import socket
import sqlite3
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import httpx
import pytest

from caretrace.client.http import Json
from node.hospital.access_log.schemas import MONTH_SCHEMA
from tests.support.ehr_events import MRN, dicom_message
from tests.support.libp2p_members import free_port
from tests.support.patience import PATIENCE_S, pause
from tests.support.real_programs import running
from tests.support.real_servers import nginx, rsyslog
from tests.support.running_network import RunningNetwork, installed_program, running_network, until
from tests.support.tls_proxy import make_certificate

pytestmark = [pytest.mark.cluster, pytest.mark.long]

BALANCER = "127.0.0.2"
"""Stands for another machine."""
MESSAGES = 6000


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("d") / "net") as made:
        made.ask("key", "new", "pia", "--no-passphrase")
        made.ask("patient", "register", "--as", "pia", "--node", "north")
        settings = made.place("north").home / "config.toml"
        tables = '[gateway]\nurl = "https://localhost"\n'
        tables += "".join(f'[log_sources.{each}]\nclient = "{each}"\nsystem = "{MRN}"\n' for each in ("pacs", "lab"))
        settings.write_text(f"{settings.read_text()}\n{tables}")
        made.restart("north")
        yield made


def certificate(folder: Path, host: str = "localhost") -> Path:
    folder.mkdir(exist_ok=True)
    return make_certificate(folder, host)


@contextmanager
def gateway(network: RunningNetwork, folder: Path, port: int, *options: object) -> Iterator[subprocess.Popen[bytes]]:
    node = network.place("north").home / "run" / "gateway.sock"
    command = [installed_program(), "gateway", "--socket", node, "--data", folder / "data", "--log-format", "json"]
    log = folder / "gateway.log"
    starts = log.read_text().count("the gateway answers") if log.exists() else 0
    with running([*command, "--listen", f"127.0.0.1:{port}", *map(str, options)], log, port=port) as process:
        until(lambda: log.read_text().count("the gateway answers") > starts, tell=log.read_text)
        yield process


@contextmanager
def settings(network: RunningNetwork, lines: str) -> Iterator[None]:
    file = network.place("north").home / "config.toml"
    before = file.read_text()
    file.write_text(f"{lines}\n{before}")
    try:
        network.restart("north")
        yield
    finally:
        file.write_text(before)


def served_certificate(port: int) -> bytes:
    """The certificate that a server shows now. A server that wants one from its client may end the connection later."""
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with socket.create_connection(("127.0.0.1", port), PATIENCE_S) as plain, context.wrap_socket(plain) as client:
        return ssl.DER_cert_to_PEM_cert(client.getpeercert(binary_form=True)).encode()


def client_of(trusted: Path) -> httpx.Client:
    return httpx.Client(verify=ssl.create_default_context(cafile=trusted), timeout=PATIENCE_S, trust_env=False)


# --- Audit messages ---------------------------------------------------------------------------------------------------


def message(user: int) -> bytes:
    """One line of an image archive's audit file."""
    whole = dicom_message().replace(b'"jm"', b'"u%d"' % user)
    return b" ".join(whole[whole.index(b"<AuditMessage") :].split()) + b"\n"


def lines_and_users(network: RunningNetwork) -> tuple[int, int]:
    """Count what the node's access log has. A file that is being created has no tables yet."""
    found = [(0, 0)]
    for month in (network.place("north").home / "own_log").glob("2*.db"):
        with suppress(sqlite3.OperationalError), closing(MONTH_SCHEMA.open_read_only(month)) as file:
            found += file.execute("SELECT count(*), count(DISTINCT who) FROM lines")
    return max(found)


def gaps_of(network: RunningNetwork, source: str) -> list[str]:
    sources = network.node("north").get("/v1/audit/sources", Json)["sources"]
    return [gap["cause"] for each in sources if each["name"] == source for gap in each["gaps"]]


def test_a_restart_under_a_stream_from_rsyslog_loses_no_message_and_notes_the_gap(
    network: RunningNetwork, tmp_path: Path
) -> None:
    own = certificate(tmp_path / "own")
    sender = certificate(tmp_path / "pacs", "pacs")
    port = free_port()
    atna = free_port()
    may_end = threading.Event()
    written = list[int]()
    options = ("--atna", f"127.0.0.1:{atna}", "--atna-certificate", own, "--atna-key", own.with_suffix(".key"))
    options += ("--atna-clients", sender)

    def write(lines: Path) -> None:
        with lines.open("ab", buffering=0) as file:
            while len(written) < MESSAGES or not may_end.is_set():
                file.write(message(len(written)))
                written.append(len(written))
                pause(0.0005)

    def tell() -> str:
        return f"{lines_and_users(network)} of {len(written)}\n{(tmp_path / 'gateway.log').read_text()}"

    with rsyslog(tmp_path / "rsyslog", atna, own, sender) as lines:
        writer = threading.Thread(target=write, args=(lines,))
        try:
            with gateway(network, tmp_path, port, *options) as first:
                writer.start()
                until(lambda: lines_and_users(network)[0] > 100, tell=tell)
        finally:
            may_end.set()
        writer.join()
        with gateway(network, tmp_path, port, *options):
            until(lambda: lines_and_users(network)[0] >= len(written), tell=tell)
        # rsyslog is idle during this restart, and keeps its connection until it has a message.
        with gateway(network, tmp_path, port, *options) as last, lines.open("ab", buffering=0) as file:
            file.write(message(len(written)))
            until(lambda: lines_and_users(network)[0] > len(written), tell=tell)
            last.kill()
        with gateway(network, tmp_path, port, *options):
            until(lambda: len(gaps_of(network, "pacs")) == 3)

    assert first.returncode == 0
    assert lines_and_users(network) == (len(written) + 1,) * 2
    assert gaps_of(network, "pacs") == gaps_of(network, "lab") == ["crash", "restart", "restart"]
    assert "the gateway crashed before" in network.run("doctor", "--node", "north").stdout


def test_the_gateway_serves_renewed_certificates_and_survives_sighup(network: RunningNetwork, tmp_path: Path) -> None:
    own = certificate(tmp_path / "own")
    port = free_port()
    atna = free_port()
    options = ("--certificate", own, "--key", own.with_suffix(".key"), "--atna", f"127.0.0.1:{atna}")
    options += ("--atna-certificate", own, "--atna-key", own.with_suffix(".key"), "--atna-clients", own)
    log = tmp_path / "gateway.log"
    with gateway(network, tmp_path, port, *options) as process:
        first = own.read_bytes()
        assert [served_certificate(each) for each in (port, atna)] == [first] * 2
        make_certificate(own.parent, "localhost")
        process.send_signal(signal.SIGHUP)
        until(lambda: log.read_text().count("was read again") == 2, tell=log.read_text)

        assert [served_certificate(each) for each in (port, atna)] == [own.read_bytes()] * 2 != [first] * 2
        with client_of(own) as client:
            assert client.get(f"https://localhost:{port}/fhir/metadata").json()["resourceType"] == "CapabilityStatement"


# --- TLS, and load balancers ------------------------------------------------------------------------------------------


def as_pia(network: RunningNetwork, trusted: Path, port: int, *command: str) -> Json:
    trusting = RunningNetwork(network.folder, (("SSL_CERT_FILE", str(trusted)),))
    wallet = ("--wallet", str(network.folder / "wallet"))
    return trusting.ask(*command, *wallet, "--node", f"https://pia@localhost:{port}")


def test_the_node_serves_its_pages_and_signed_requests_with_its_own_certificate(
    network: RunningNetwork, tmp_path: Path
) -> None:
    own = certificate(tmp_path)
    port = int(network.place("north").http.rpartition(":")[2])
    lines = f'http_url = "https://localhost:{port}"\nhttp_certificate = "{own}"\nhttp_key = "{own.with_suffix(".key")}"'
    with settings(network, lines):
        with client_of(own) as client:
            assert "script-src 'self'" in client.get(f"https://localhost:{port}/").headers["content-security-policy"]
        make_certificate(tmp_path, "localhost")

        assert as_pia(network, own, port, "consent", "exclude", "--patient", "pia", "--to", "north")["status"] == "ok"
        own.with_suffix(".key").write_text("lost")
        assert "front.key is not PEM" in network.run("doctor", "--node", "north", "--json").stdout
        assert as_pia(network, own, port, "status")["name"] == "north"


def test_behind_nginx_on_another_machine_only_it_gets_answers_and_the_log_has_the_clients_address(
    network: RunningNetwork, tmp_path: Path
) -> None:
    public = certificate(tmp_path)
    node = network.place("north").http
    inner = free_port()
    pages = free_port()
    fhir = free_port()
    forward = f"proxy_bind {BALANCER}; proxy_http_version 1.1; proxy_buffering off;"
    forward += "proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;"
    with (
        settings(network, f'http_url = "https://localhost:{pages}"\nhttp_proxies = ["{BALANCER}"]'),
        gateway(network, tmp_path, inner, "--proxy", f"{BALANCER}/32"),
        nginx(tmp_path / "a", pages, public, f"location / {{ proxy_pass http://{node}; {forward} }}"),
        nginx(tmp_path / "b", fhir, public, f"location / {{ proxy_pass http://127.0.0.1:{inner}; {forward} }}"),
        client_of(public) as client,
    ):
        assert as_pia(network, public, pages, "audit", "patient", "pia", "--prove")["complete"] is True
        assert client.get(f"https://localhost:{fhir}/fhir/metadata").status_code == 200
        direct = [client.get(each) for each in (f"http://{node}/", f"http://127.0.0.1:{inner}/fhir/metadata")]
        assert [(each.status_code, "http.not_proxy" in each.text) for each in direct] == [(403, True)] * 2
        assert client.get(f"http://{node}/readyz").status_code == 200
        refused = client.get(f"https://localhost:{fhir}/fhir/Patient", headers={"x-forwarded-for": "10.9.9.9"})
        assert refused.status_code == 401

    lines = map(json.loads, (tmp_path / "gateway.log").read_text().splitlines())
    events = [json.loads(each["message"]) for each in lines if each["logger"] == "caretrace.security"]
    assert [each["address"] for each in events] == ["127.0.0.1"]


# --- Pods -------------------------------------------------------------------------------------------------------------


def test_a_home_with_the_group_permissions_of_a_pod_runs_once_that_group_is_named(network: RunningNetwork) -> None:
    home = network.place("north").home
    network.ask("stop", "--force", "--home", str(home))
    subprocess.run(["chmod", "-R", "g+rwX", home], check=True)
    variable = "CARETRACE_PRIVATE_GROUP"
    group = str(home.stat().st_gid)
    in_pod = RunningNetwork(network.folder, ((variable, group),))
    try:
        refused = json.loads(network.run("start", "--home", str(home), "--json").stdout)["error"]
        assert (refused["code"], f"{variable}={group}" in refused["message"]) == ("keyfile.not_private", True)

        in_pod.start("north")

        findings = json.loads(in_pod.run("doctor", "--node", "north", "--json").stdout)["findings"]
        assert [each["state"] for each in findings if each["subject"] == "keys"] == ["good"]
        assert (home / "run" / "node.sock").stat().st_mode & 0o077 == 0
    finally:
        subprocess.run(["chmod", "-R", "g-rwx", home], check=True)
