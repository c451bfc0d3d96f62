"""The network's page while nodes fail, and the pages of blocks as patients, clinicians and strangers get them."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.browser import Browser, browsing
from tests.support.fixtures.pages_in_a_browser_fixtures import PHONE, check
from tests.support.fixtures.staff_pages_fixtures import FORGE, staff_pages
from tests.support.patience import until
from tests.support.running_network import RunningNetwork, running_network

pytestmark = [pytest.mark.cluster, pytest.mark.long]

# Keeps all that the node answers from now on, as text.
LISTEN = """
    const honest = window.fetch;
    window.heard = [];
    window.fetch = async (path, options) => {
      const answer = await honest(path, options);
      const data = new Uint8Array(await answer.clone().arrayBuffer());
      heard.push(new TextDecoder().decode(data), [...data].map((byte) => byte.toString(16).padStart(2, '0')).join(''));
      return answer;
    };
    """
# The node answers every request for a receipt with the genuine receipt of one transaction.
SWAP = """
    const [honest, id] = [window.fetch, arguments[0]];
    const other = new Uint8Array(arguments[1]);
    window.fetch = async (path, options) => (path.includes(id) ? new Response(other) : honest(path, options));
    """


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("n") / "net") as running:
        running.enrol()
        yield running


def sign_in(browser: Browser, network: RunningNetwork, name: str, node: str) -> None:
    (address,) = (each["pages"] for each in network.ask("testnet", "status")["nodes"] if each["name"] == node)
    browser.open(address)
    browser.see("h1")
    browser.run("document.querySelectorAll('details').forEach((each) => { each.open = true; })")
    browser.write("[name=file]", str(network.folder / "wallet" / f"{name}.key"))
    browser.press("#open button")
    browser.see("#said", "You are signed in")


def visit(browser: Browser, address: str, selector: str, text: str = "") -> str:
    browser.run("document.querySelector('main').replaceChildren(); location.hash = arguments[0]", address)
    return browser.see(selector, text)


def test_a_reader_and_a_patient_check_the_same_block_and_learn_nothing_of_others(
    network: RunningNetwork, tmp_path: Path
) -> None:
    record = network.add_record()
    network.ask("key", "new", "olga", "--no-passphrase")
    olga = network.ask("patient", "register", "--as", "olga", "--node", "north")
    grant = network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    network.settle()
    reading = ("--purpose", "TREAT", "--as", "ben", "--out", str(tmp_path / "read.json"), "--node", "south")
    network.ask("record", "get", record, *reading)
    network.settle()
    with browsing() as ward, browsing() as phone:
        sign_in(ward, network, "ben", "south")
        visit(ward, "#done", "main li", "You read")
        ward.press("main li a[href^='#block']")
        ward.see("#calls", "A read by South Hospital was permitted")
        _, height, transaction = ward.run("return location.hash").split("/")
        visit(ward, f"#block/{grant['height']}", "#not-found")
        ward.see("main a[href='#network']")

        phone.resize(*PHONE, is_dark=True)
        phone.keep_downloads(tmp_path)
        visit_as_a_stranger(phone, network, f"#transaction/{transaction}")
        sign_in(phone, network, "pia", "north")
        phone.run(LISTEN)
        visit(phone, f"#block/{olga['height']}", "#not-found")
        visit(phone, "#network", "#health", "Healthy")
        assert phone.run("return document.querySelector('#blocks, #events')") is None
        check(phone)
        visit(phone, f"#block/{height}", "#genuine", "of 4 hospitals")
        phone.press("#calls a")
        phone.see("#transaction", "A physician at South Hospital")
        check(phone)
        heard = " ".join(phone.run("return heard"))
        assert transaction in heard
        assert [each for each in (olga["patient"], olga["transaction"]) if each in heard] == []

        phone.press("main a.button", "proof")
        phone.press("#save")
        check(phone)
        saved = tmp_path / f"caretrace-{transaction[:12]}.receipt"
        until(saved.exists)
        network.ask("receipt", "verify", str(saved), "--genesis", str(network.folder / "genesis.json"))
        phone.run(SWAP, grant["transaction"], list(saved.read_bytes()))
        visit(phone, f"#transaction/{grant['transaction']}", "#not-genuine")
        phone.run(FORGE)
        visit(phone, f"#block/{height}", "#not-genuine")
        check(phone)


def visit_as_a_stranger(browser: Browser, network: RunningNetwork, address: str) -> None:
    browser.open(network.ask("testnet", "status")["nodes"][0]["pages"] + address)
    browser.see("main[data-page=welcome]")
    browser.leave()


def test_the_page_shows_failures_without_a_reload_also_that_of_its_own_node(network: RunningNetwork) -> None:
    leader = network.status("north")["primary"]
    own, other, *_ = (name for name in network.names if name != leader)
    with staff_pages(network, own) as operator:
        operator.press("nav a", "Network")
        operator.see("#health", "tolerates 1 node failure")
        operator.see("#started", "less than an hour ago")
        network.kill(leader)
        operator.see("#health", "one more failure stops it")
        operator.see(f"[data-member={leader}][data-state=silent]")
        network.ask("key", "new", "ida", "--no-passphrase")
        network.ask("patient", "register", "--as", "ida", "--node", own)
        operator.see("#blocks li", "A patient was registered")
        operator.see("#events", "took the lead")
        operator.see("[data-figure=commit_ms]", "at most")

        network.signal(other, signal.SIGSTOP)
        operator.see("#health", "Nothing new can be recorded here")
        operator.see("[data-event=quorum_lost]")
        check(operator)
        network.signal(other, signal.SIGCONT)
        operator.see("#health", "The network works")

        network.signal(own, signal.SIGSTOP)
        operator.see("#health", f"The node of {own.title()} Hospital does not answer")
        operator.see(f"[data-member={other}][data-state=unknown]")
        network.signal(own, signal.SIGCONT)
        operator.see("#health", "The network works")
        network.kill(own)
        operator.see("#health", "does not answer")
        check(operator, "502")
        operator.run("location.reload()")
        operator.see("body", "This page returns when the node answers again")
        network.start(own, leader)
        operator.see("#health", "tolerates 1 node failure")
