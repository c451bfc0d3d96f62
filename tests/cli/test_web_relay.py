"""``caretrace web``: browsers on this machine reach a node's socket, and nobody else does."""

import json
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from threading import Thread

import pytest

from caretrace.client.http import NodeClient
from cli.commands.web import LocalWebProxy
from tests.support.operated_nodes import Operated
from tests.support.program import PATIENCE_S, PROGRAM, environment


@dataclass
class Browser:
    """What a browser does: it names the host that it was given, and sends back its cookie."""

    port: int
    cookie: str = ""

    def ask(
        self, method: str, path: str, body: bytes | None = None, **headers: str
    ) -> tuple[int, dict[str, str], bytes]:
        connection = HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE_S)
        sent = {"Host": f"localhost:{self.port}", "Cookie": self.cookie} | headers
        connection.request(method, path, body, {name: value for name, value in sent.items() if value})
        answer = connection.getresponse()
        content = answer.read()
        connection.close()
        return answer.status, dict(answer.getheaders()), content


@pytest.fixture(scope="module")
def opened(shared: Operated) -> Iterator[tuple[Browser, str]]:
    """A browser without a session, and the one-time code."""
    command = [*PROGRAM, "web", "--json", "--port", "0", "--node", "north"]
    variables = environment(shared.folder, {"CARETRACE_TESTNET": str(shared.folder)})
    with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        origin, code = json.loads(process.stdout.readline())["address"].split("/#")
        yield Browser(int(origin.rpartition(":")[2])), code
        process.send_signal(signal.SIGINT)
        _, words = process.communicate(timeout=PATIENCE_S)
    assert process.returncode == 130
    assert "Traceback" not in words


def test_the_printed_address_opens_the_node_once(opened: tuple[Browser, str]) -> None:
    browser, code = opened
    before, _, _ = browser.ask("GET", "/v1/status")
    entered, headers, _ = browser.ask("POST", "/enter", code.encode())
    again, _, refusal = browser.ask("POST", "/enter", code.encode())
    signed_in = Browser(browser.port, headers["Set-Cookie"].partition(";")[0])
    status, _, answer = signed_in.ask("GET", "/v1/status")
    _, _, examined = signed_in.ask("GET", "/doctor")
    unknown, _, problem = signed_in.ask("POST", "/v1/sponsor", b"\xc0", **{"Content-Type": "application/msgpack"})

    assert (before, entered, again, status, unknown) == (401, 200, 403, 200, 400)
    assert json.loads(refusal)["code"] == "web.code"
    assert json.loads(answer)["member"] == "north"
    assert {"subject": "settings", "state": "good"}.items() <= json.loads(examined)["findings"][0].items()
    assert json.loads(problem)["code"] == "bytes.malformed"
    assert {"HttpOnly", "SameSite=Strict"} <= set(headers["Set-Cookie"].split("; "))

    # The advice on the network's page links to the manual.
    assert signed_in.ask("GET", "/docs/operating/network.md")[2].startswith(b"# ")
    assert {signed_in.ask("GET", f"/docs/{name}")[0] for name in ("none.md", "conf.py", "../README.md")} == {404}

    # The pages see only what concerns their hospital, whatever the browser asks for.
    _, limited, _ = signed_in.ask("GET", "/v1/audit/network", **{"CareTrace-Viewer": "all"})
    assert limited["caretrace-only-for"] == "north"

    # Attack: another web site in the same browser sends requests here, or resolves its own name to this machine.
    other_site = {"Origin": "https://example.org"}
    assert signed_in.ask("POST", "/v1/sponsor", b"\xc0", **other_site)[0] == 403
    assert signed_in.ask("GET", "/v1/status", Host="example.org")[0] == 421


def test_without_a_session_only_the_page_that_signs_in_is_shown(opened: tuple[Browser, str]) -> None:
    browser, _ = opened

    assert browser.ask("GET", "/")[0] == browser.ask("GET", "/enter.js")[0] == 200
    closed = ("/staff.html", "/livez", "/metrics", "/v1/genesis", "/doctor")
    assert {browser.ask("GET", path)[0] for path in closed} == {401}
    assert browser.ask("POST", "/enter", b"x" * 1000)[0] == 413


def test_cookies_of_other_programs_at_localhost_do_not_hide_the_session(tmp_path: Path) -> None:
    with LocalWebProxy(0, NodeClient("nobody", tmp_path, 1.0).exchange, {"/doctor": dict}) as relay:
        Thread(target=relay.serve_forever, args=(0.01,)).start()
        browser = Browser(relay.port, f'view={{"theme": "dark"}}; caretrace-{relay.port}={relay.session}')
        status, _, _ = browser.ask("GET", "/doctor")
        relay.shutdown()

    assert status == 200


def test_a_person_gets_a_refusal_as_a_page_and_a_script_as_json(tmp_path: Path) -> None:
    with LocalWebProxy(0, NodeClient("<north>", tmp_path / "gone", 1.0).exchange, {}) as relay:
        Thread(target=relay.serve_forever, args=(0.01,)).start()
        browser = Browser(relay.port, f"{relay.cookie}={relay.session}")
        navigating = {"Sec-Fetch-Mode": "navigate"}
        status, _, page = browser.ask("GET", "/staff.html", **navigating)
        _, _, problem = browser.ask("GET", "/v1/status")
        _, _, closed = Browser(relay.port).ask("GET", "/staff.html", **navigating)
        relay.shutdown()

    assert (status, json.loads(problem)["code"]) == (502, "node.not_reachable")
    assert b"<p>&lt;north&gt; does not answer" in page
    assert b"<p>This address is incomplete" in closed
    assert (b"reload" in page, b"reload" in closed) == (True, False)


def test_a_node_on_another_machine_is_refused(shared: Operated) -> None:
    assert shared.refusal("web", "--node", "https://north.example", exit_code=2)["code"] == "usage"
