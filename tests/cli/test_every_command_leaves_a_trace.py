"""Types each command that reads, as the operator, a physician and the patient, and searches its output.

If that has planted data, or answers a question about her, her trail must have a new entry. Otherwise the table in
docs/security/traces.md must have a row for each request that has told it. A new command is tested without a change
here, by its first example. If that needs an id, add it to ``Clinic.real``. A command with ``--no-wait`` is no reading
one: it sends a transaction.
"""

import shutil
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from starlette.types import Message, Receive, Scope, Send

from caretrace.keys.did import parse_did
from caretrace.protocol.own_log import ASKER_HEADER
from node.ledger.contracts.access import is_listing_logged
from node.ledger.contracts.entries import MEMBERS
from node.servers.api.app import declared_routes
from node.servers.api.daily_access_events import ResponseLogger
from node.servers.api.middleware import AccessControlMiddleware
from node.servers.api.routes import Route, RouteTable
from tests.support.fixtures.dispensing_exit_codes_fixtures import make_packs
from tests.support.operated_nodes import Operated, operated
from tests.support.product_ledger import GTIN, LOT
from tests.support.reading_commands import Example, commands_that_ask_a_node
from tests.support.studies import Studies
from tests.support.untraced_ways import is_in_table

pytestmark = pytest.mark.slow

MRN = "N-880011"
NUMBER = f"urn:oid:2.999.1|{MRN}"
FAMILY = "Quasten"
CONTENT = "planted-in-the-record"
WISH = "planted-in-the-correction"
MEDICINE = "0001"
IMPLANT = "0002"
AFTER_AN_OFFICERS_ENTRY_MS = 11 * 60_000
"""An officer's entry stands for ten minutes."""

DESTRUCTIVE = {
    *("key rotate", "patient close", "patient forget", "patient freeze", "patient move-number", "patient object"),
    *("patient undo-claim", "record erase", "record take-back", "product correct-implant"),
}
"""They would take the planted data away from the commands after them."""
BY_THE_HOSPITAL = {
    *("patient find", "product implants", "product lot", "treatment end"),
    *("officer find", "officer patient", "officer person", "officer breach"),
}
"""They are logged whoever types them."""


@dataclass
class Exchange:
    """A request that has reached a node. ``asker`` is the header in which a person has signed it."""

    route: Route | None
    asker: str
    response: bytes = b""


@dataclass
class Findings:
    """The commands that have told something about her."""

    traced: set[str] = field(default_factory=set)
    in_table: set[str] = field(default_factory=set)
    silent: set[str] = field(default_factory=set)


class Clinic:
    """Pia has a name, a record, a consent, an emergency, a study, and a recalled medicine and implant at north."""

    def __init__(self, network: Operated) -> None:
        self.network = network
        self.exchanges = list[Exchange]()
        self.did = network.ask("key", "new", "pia", "--no-passphrase")["did"]
        self.ben = network.ask("key", "new", "ben", "--kind", "practitioner", "--no-passphrase")["did"]
        self.do("patient register pia")
        self.do("practitioner enrol ben --role physician")
        self.real = {
            "pia": self.did,
            "ben": self.ben,
            "Weiss": FAMILY,
            "00614141123452": GTIN,
            "A-17": LOT,
            **dict.fromkeys(("4711", "4712", "urn:oid:2.999.1|4711"), NUMBER),
            "0042": MEDICINE,
            "Nora Berg": self.ben,
            "B-2026-17": MRN,
        }
        self.plant()
        hers = (self.real[each] for each in ("r-mfrgg", "c-mfrgg", "t-mfrgg", "w-mfrgg", "a-mfrgg", "b-mfrgg"))
        self.planted = [self.did, MRN, FAMILY, CONTENT, WISH, *hers]

    def do(self, line: str) -> dict:
        return self.network.ask(*line.split(), "--node", "north")

    def plant(self) -> None:
        do = self.do
        real = self.real
        note = self.network.folder / "note.txt"
        note.write_text(CONTENT)
        do(f"patient name {NUMBER} --given Wilma --family {FAMILY} --born 1961-04-03 --patient pia")
        record = real["r-mfrgg"] = do(f"record add {note} --patient pia --category laboratory")["record"]
        real["w-mfrgg"] = do(
            "access ask --patient pia --purpose TREAT --category note --until 30d --words why --as ben"
        )["request"]
        real["b-mfrgg"] = do("access emergency --patient pia --reason OVRER --words unconscious --as ben")["case"]
        real["c-mfrgg"] = do("consent grant --patient pia --to ben --purpose TREAT")["consent"]
        real["t-mfrgg"] = do("consent team form --patient pia --with ben")["team"]
        real["a-mfrgg"] = do(f"record get {record} --as ben --purpose TREAT --out {note}.read")["access"]
        do(f"record request-correction {record} --reason {WISH} --as pia")
        do("consent research set --patient pia --permission HMB")
        real["s-mfrgg"] = Studies(self.network).approved()
        make_packs(self.network)
        do(f"product dispense --gtin {GTIN} --serial {MEDICINE} --patient pia")
        do(f"product implant --gtin {GTIN} --serial {IMPLANT} --patient pia")
        do(f"product recall --gtin {GTIN} --lot {LOT} --class 1")

    def wallet_of(self, who: str, folder: Path) -> Path:
        """Return a wallet with only one person's key. The operator's has none."""
        wallet = folder / "wallet"
        wallet.mkdir(mode=0o700)
        for key in (self.network.folder / "wallet").rglob(f"{who}.*"):
            copy = wallet / key.relative_to(self.network.folder / "wallet")
            copy.parent.mkdir(mode=0o700, exist_ok=True)
            shutil.copy(key, copy)
        return wallet

    def words(self, example: Example, who: str) -> list[str]:
        """Return the example with the planted ids, as somebody types it."""
        words = [self.real.get(word, word) for word in example.words]
        if "--as" in words:
            place = words.index("--as")
            words[place : place + 2] = [] if who == "operator" else ["--as", who]
        return words

    def forget_entries(self) -> bool:
        """Empty her access logs, so that the next daily entry is the day's first. Return whether they had any."""
        logs = [node.access_log for node in self.network.nodes.values()]
        with_entries = [log for log in logs if log.entries_of([self.did, NUMBER]).lines]
        for log in with_entries:
            log.forget([self.did, NUMBER])
        return bool(with_entries)

    def is_excepted(self, exchange: Exchange) -> bool:
        """Tell whether the table has a row for a request."""
        route = exchange.route
        # The row for trails does not hold for a privacy officer.
        if route is None or route.path.startswith("/v1/officer/"):
            return False
        is_hers = exchange.asker.startswith(self.did)
        return is_hers or is_in_table(route, is_practitioner=exchange.asker.startswith(self.ben))

    def has_todays_listing(self, exchange: Exchange) -> bool:
        """Tell whether a request is for her list of records, whose entry on the ledger stands for a whole day."""
        chain = self.network.chain
        state = chain.kept.state
        readers = (parse_did(self.ben), MEMBERS.get(state, "north").organisation_key)
        is_listing = exchange.route is not None and exchange.route.name == "GET /v1/records"
        return is_listing and any(
            is_listing_logged(state, parse_did(self.did), each, chain.time_ms) for each in readers
        )

    def telling(self, typed: str, output: str, *, has_succeeded: bool) -> list[Exchange] | None:
        """Return the requests by which a command has learnt about her; None if it has told nothing."""
        shown = [each for each in self.planted if each in output and each not in typed]
        if shown:
            return [each for each in self.exchanges if any(fact.encode() in each.response for fact in shown)]
        # "She takes part" tells something too, and has none of the planted words.
        if has_succeeded and any(each in typed for each in self.planted):
            return [each for each in self.exchanges if each.route and each.route.reveals.noted_as] or None
        return None

    def sweep(self, who: str, folder: Path, examples: list[Example]) -> Findings:
        wallet = {"CARETRACE_WALLET": str(self.wallet_of(who, folder))}
        chain = self.network.chain
        found = Findings()
        self.forget_entries()
        for example in examples:
            if example.name.startswith("officer"):
                chain.time_ms += AFTER_AN_OFFICERS_ENTRY_MS
            words = self.words(example, who)
            height = chain.kept.head.header.height
            self.exchanges.clear()
            done = self.network.run(*words, "--node", "north", "--json", environment=wallet)
            telling = self.telling(" ".join(words), done.output + take_files(), has_succeeded=done.exit_code == 0)
            is_logged = self.forget_entries() or any(chain.kept.trail(parse_did(self.did), from_height=height + 1))
            if telling is None:
                continue
            if is_logged:
                found.traced.add(example.name)
            elif telling and all(self.is_excepted(each) or self.has_todays_listing(each) for each in telling):
                found.in_table.add(example.name)
            else:
                found.silent.add(example.name)
        return found


def take_files() -> str:
    """Return the text of all that a command has written into the current folder, and delete it."""
    files = [each for each in Path().rglob("*") if each.is_file()]
    text = "".join(each.read_text(errors="replace") for each in files)
    for each in files:
        each.unlink()
    return text


@pytest.fixture(scope="module")
def clinic(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Clinic]:
    routes = RouteTable(declared_routes())
    respond = AccessControlMiddleware.__call__

    async def recording(middleware: AccessControlMiddleware, scope: Scope, receive: Receive, send: Send) -> None:
        asker = dict(scope["headers"]).get(ASKER_HEADER.lower().encode(), b"").decode()
        exchange = Exchange(routes.find(scope["method"], scope["path"])[0], asker)
        planted.exchanges.append(exchange)

        async def sending(message: Message) -> None:
            exchange.response += message.get("body", b"")
            await send(message)

        await respond(middleware, scope, receive, sending)

    with operated(tmp_path_factory.mktemp("traces")) as network, pytest.MonkeyPatch.context() as patch:
        planted = Clinic(network)
        patch.setattr(AccessControlMiddleware, "__call__", recording)
        yield planted


@pytest.fixture
def examples(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[Example]:
    """The commands to type, in an empty folder."""
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    return [
        each for each in commands_that_ask_a_node() if "--no-wait" not in each.flags and each.name not in DESTRUCTIVE
    ]


@pytest.mark.parametrize(
    ("who", "traced", "in_table"),
    [
        ("operator", {*BY_THE_HOSPITAL, "consent list", "record corrections", "study enrolled"}, {"audit patient"}),
        ("ben", {*BY_THE_HOSPITAL, "record get", "record export"}, {"record show"}),
        ("pia", {"record get"}, {"consent list", "record correction", "consent research show"}),
    ],
    ids=["operator", "physician", "patient"],
)
def test_a_command_that_shows_her_data_leaves_an_entry_or_is_in_the_manuals_table(
    clinic: Clinic, examples: list[Example], tmp_path: Path, who: str, traced: set[str], in_table: set[str]
) -> None:
    found = clinic.sweep(who, tmp_path, examples)

    assert found.silent == set(), "name her by DID or MRN in the response, or give a reason in docs/security/traces.md"
    assert found.traced >= traced
    assert found.in_table >= in_table


def test_the_sweep_finds_a_command_that_leaves_no_entry(
    clinic: Clinic, examples: list[Example], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = {"patient find", "product implants", "study enrolled"}
    monkeypatch.setattr(ResponseLogger, "log_response", AsyncMock())

    found = clinic.sweep("operator", tmp_path, [each for each in examples if each.name in names])

    assert found.silent == names
