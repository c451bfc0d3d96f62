"""The everyday work of auditors and hospital IT, on four real nodes."""

import csv
import re
import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from signal import SIGHUP
from threading import Event

import click
import pytest

from caretrace import Client
from cli.home import running_pid
from cli.service import BackgroundProcess
from cli.settings_file import with_settings
from node.settings.home import Home
from tests.support.libp2p_members import free_port
from tests.support.patience import PATIENCE_S
from tests.support.running_network import RunningNetwork, running_network, until
from tests.support.terminal import terminal
from tests.support.tls_proxy import make_certificate

pytestmark = [pytest.mark.cluster, pytest.mark.long]

HOST = "localhost"
ROUTES = {"pia": ("north", "ben", "south"), "olga": ("east", "ida", "west")}
"""Each patient's hospital, physician, and that physician's hospital. One route avoids any one node."""


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    with running_network(tmp_path_factory.mktemp("r") / "net") as running:
        try:
            yield running
        finally:
            BackgroundProcess.of_gateway(Home(running.place("north").home)).stop()


@pytest.fixture(scope="module")
def reads(network: RunningNetwork) -> dict[str, Callable[[], object]]:
    """For each node, a read between two other hospitals."""
    made = {}
    for patient, (hospital, physician, other) in ROUTES.items():
        network.ask("key", "new", patient, "--no-passphrase")
        network.ask("key", "new", physician, "--kind", "practitioner", "--no-passphrase")
        network.ask("patient", "register", "--as", patient, "--node", hospital)
        network.ask("practitioner", "enrol", physician, "--role", "physician", "--node", other)
        record = network.add_record(patient, hospital)
        network.ask(
            "consent",
            "grant",
            "--to",
            physician,
            "--category",
            "laboratory",
            "--purpose",
            "TREAT",
            "--until",
            "30d",
            "--as",
            patient,
            "--node",
            hospital,
        )
        read = partial(
            network.ask,
            "record",
            "get",
            record,
            "--purpose",
            "TREAT",
            "--out",
            f"{patient}.json",
            "--as",
            physician,
            "--node",
            other,
        )
        made |= dict.fromkeys({*network.names} - {hospital, other}, read)
    network.settle()
    return made


@contextmanager
def repeating(action: Callable[[], object]) -> Iterator[None]:
    """Repeat an action while the context lasts, and fail if it ever does."""
    is_over = Event()

    def repeat() -> None:
        while not is_over.is_set():
            action()
        action()

    with ThreadPoolExecutor(1) as pool:
        repeated = pool.submit(repeat)
        try:
            yield
        finally:
            is_over.set()
        repeated.result()


def at(network: RunningNetwork, name: str) -> tuple[str, str]:
    return "--home", str(network.place(name).home)


def key_of(network: RunningNetwork, name: str) -> str:
    return str(next(network.folder.glob(f"cold/{name}*.key")))


def await_all_votes(network: RunningNetwork) -> None:
    until(lambda: all(network.is_ready(each) and len(network.status(each)["voters"]) == 4 for each in network.names))


def shown(network: RunningNetwork, line: str) -> str:
    """Return what a successful command shows in a terminal."""
    more = {"CARETRACE_TESTNET": str(network.folder)}
    with terminal(*line.split(), folder=network.folder.parent, more=more) as screen:
        assert screen.end() == 0, screen.seen
        return click.unstyle(screen.seen)


def test_an_auditor_finds_a_read_and_proves_it_without_a_node(network: RunningNetwork, reads) -> None:
    reads["west"]()
    network.settle()
    period = network.run("audit", "network", "--from", "30d", "--all", "--format", "csv", "--node", "west")
    (read,) = (each for each in csv.DictReader(period.stdout.splitlines()) if each["action"] == "read")
    (access,) = re.findall(r"\ba-\w+", shown(network, "access list --practitioner ben --node west"))

    network.ask("receipt", "get", access, "--out", "read.receipt", "--node", "west")
    proved = network.ask("receipt", "verify", "read.receipt", "--genesis", "net/genesis.json")

    assert proved["transaction"] == read["transaction"]
    assert not period.stderr
    until_its_second = ("--until", f"{read['time'][:19]}Z")
    assert network.ask("access", "list", "--practitioner", "ben", *until_its_second, "--node", "west")["accesses"]


def test_a_spreadsheet_of_a_trail_says_that_it_lacks_the_hospitals_logs(network: RunningNetwork, reads) -> None:
    auditing = ("audit", "patient", "pia", "--node", "north", "--format")

    for form in ("csv", "fhir"):
        assert "For all accesses, use --looks" in network.run(*auditing, form).stderr
    assert "use --looks" not in network.run(*auditing, "csv", "--looks").stderr
    assert "use --looks" not in network.run(*auditing, "csv", "--without", "reads").stderr


def test_a_spreadsheet_names_the_hospital_of_a_physician_who_had_no_access(network: RunningNetwork, reads) -> None:
    network.ask("staff", "hospital", "West Clinic", "--node", "west")
    network.run("record", "get", "--patient", "pia", "--purpose", "TREAT", "--as", "ida", "--node", "west")
    auditing = ("audit", "patient", "pia", "--looks", "--node", "north")

    def attempts() -> list[tuple[str, ...]]:
        rows = csv.DictReader(network.run(*auditing, "--format", "csv").stdout.splitlines())
        return [
            (each["member"], each["hospital"], each["purpose"])
            for each in rows
            if each["action"] == "open-without-access" and each["member"] == "north"
        ]

    # West tells north of the attempt, and of its name, in the background.
    until(lambda: attempts() == [("north", "West Clinic", "")])
    # The ledger has the same attempt as a refused read, and one attempt is one row.
    (row,) = (line for line in network.run(*auditing).stdout.splitlines() if re.search("refused|no access", line))
    assert re.search(r"ida +West Clinic +was refused", row)


def test_an_auditor_lists_the_emergencies_of_other_hospitals_each_once(network: RunningNetwork, reads) -> None:
    opening = ("access", "emergency", "--patient", "olga", "--reason", "OVRER", "--words", "unconscious", "--another")
    first, second = (network.ask(*opening, "--as", "ida", "--node", "west")["case"] for _ in range(2))
    network.settle()
    listing = ("access", "cases", "--node", "north")

    assert network.ask(*listing)["cases"] == []
    assert "only what north was informed of. --whole-ledger" in network.run(*listing).stderr
    for more in ((), ("--open",)):
        assert [each["case"] for each in network.ask(*listing, "--whole-ledger", *more)["cases"]] == [second, first]


def test_a_finding_names_the_record_that_was_read_in_an_emergency(network: RunningNetwork, reads) -> None:
    ida = ("--as", "ida", "--node", "west")
    opening = ("access", "emergency", "--patient", "olga", "--reason", "OVRER", "--words", "unconscious")
    case = network.ask(*opening, *ida)["case"]
    record = network.ask("record", "get", "--patient", "olga", "--case", case, "--out", "urgent.json", *ida)["record"]
    network.settle()

    findings = network.run("audit", "member", "--node", "east").stdout.splitlines()

    (read,) = (line for line in findings if "ETREAT" in line)
    assert record[:12] in read
    assert any(case[:12] in line for line in findings)


def test_an_auditor_without_keys_names_another_hospitals_physician(network: RunningNetwork, reads, tmp_path) -> None:
    reads["west"]()
    network.settle()
    network.ask("staff", "name", "ben", "Dr Ben Osei", "--node", "south")
    auditor = (*at(network, "east"), "--wallet", str(tmp_path))
    until(lambda: network.ask("staff", "list", "south", "--whole-ledger", *auditor)["names"])
    (did,) = network.ask("staff", "list", "south", "--whole-ledger", *auditor)["names"]

    for command, field in (
        (("audit", "practitioner"), "entries"),
        (("access", "list", "--practitioner"), "accesses"),
    ):
        expected = network.ask(*command, did, "--whole-ledger", *auditor)[field]
        assert expected
        for typed in ("Dr Ben Osei", f"did:{did[12:16]}..{did[-6:]}"):
            assert network.ask(*command, typed, "--whole-ledger", *auditor)[field] == expected
    assert "add --whole-ledger" in network.run("audit", "practitioner", "Dr Ben Osei", *auditor).stderr
    assert "no names yet" not in network.run("staff", "list", "south", *auditor).stdout

    network.ask("staff", "name", "ida", "Dr Ben Osei", "--node", "west")
    until(lambda: network.ask("staff", "list", "west", "--whole-ledger", *auditor)["names"])
    ambiguous = network.run("audit", "practitioner", "Dr Ben Osei", "--whole-ledger", *auditor)
    assert f"{did} (physician at south)" in ambiguous.stderr
    assert network.ask("audit", "practitioner", "Dr Ben Osei", "--node", "south")["entries"]


def test_an_auditor_compares_exported_blocks_with_another_members(network: RunningNetwork) -> None:
    network.ask("ledger", "export", "--blocks", "blocks", "--node", "west")
    network.settle()

    last = network.ask("ledger", "verify", "--blocks", "blocks", "--genesis", "net/genesis.json")

    assert last["block_hash"] in shown(network, f"ledger block {last['to']} --verbose --node east")


def test_an_auditor_lists_exported_blocks_and_gets_what_another_member_shows(network: RunningNetwork, reads) -> None:
    reads["east"]()
    network.settle()
    network.ask("ledger", "export", "--blocks", "listed", "--node", "west")

    listed = network.run("audit", "blocks", "listed", "--genesis", "net/genesis.json", "--format", "csv").stdout

    offline = [*csv.DictReader(listed.splitlines())]
    at_a_node = network.run("audit", "network", "--all", "--format", "csv", "--node", "east").stdout
    # Blocks that came after the export add entries.
    online = [*csv.DictReader(at_a_node.splitlines())][: len(offline)]
    assert [{name: row.get(name, "") for name in offline[0]} for row in online] == offline
    assert "true" in {row["served"] for row in offline}


def test_a_backup_of_a_running_node_opens_with_its_key(network: RunningNetwork, reads) -> None:
    recipient = network.ask("backup", "key", "north.key", "--no-passphrase")["recipient"]
    network.ask("backup", "create", "nightly", "--to", recipient, *at(network, "north"))

    verified = shown(network, "backup verify nightly --key north.key")

    assert "No damage was found" in verified
    assert re.findall(r"(records|decrypted):\s+1", verified) == ["records", "decrypted"]


def test_no_read_fails_while_each_node_restarts_in_turn_the_leader_first(network: RunningNetwork, reads) -> None:
    leader = network.status("north")["primary"]
    for name in sorted(network.names, key=lambda each: each != leader):
        until(lambda name=name: network.run("stop", "--check", *at(network, name)).returncode == 0)
        with repeating(reads[name]):
            assert network.ask("restart", *at(network, name))["ready"]


def test_a_renewed_certificate_is_served_without_a_restart(network: RunningNetwork, reads, tmp_path: Path) -> None:
    home = Home(network.place("north").home)
    port = free_port()
    gateway = BackgroundProcess.of_gateway(home)
    files = ("--certificate", str(tmp_path / "front.pem"), "--key", str(tmp_path / "front.key"), *at(network, "north"))
    served = partial(ssl.get_server_certificate, ("127.0.0.1", port), timeout=PATIENCE_S)
    make_certificate(tmp_path, HOST)
    network.run("setup", "address", "--url", f"https://{HOST}:{port}", "--listen", f"127.0.0.1:{port}", *files)
    await_all_votes(network)
    first = served()
    processes = (running_pid(home), gateway.pid_file.read_text())
    make_certificate(tmp_path, HOST)

    with repeating(lambda: (served(), reads["east"]())):
        done = network.run("setup", "address", *files)

    assert "Nothing needs a restart" in done.stderr
    assert first != served() in (tmp_path / "front.pem").read_text()
    assert (running_pid(home), gateway.pid_file.read_text()) == processes


def test_while_one_hospital_is_down_the_others_are_told_not_to_stop(network: RunningNetwork) -> None:
    await_all_votes(network)
    network.ask("stop", "--all", *at(network, "north"))
    until(lambda: network.status("east")["quorum"]["have"] == 3)
    assert network.refusal("stop", *at(network, "east"), exit_code=4)["code"] == "network.would_stop"

    (risk,) = network.ask("stop", "--check", *at(network, "east"), exit_code=8)["risks"]

    assert "north is not connected" in risk["what"]
    assert not BackgroundProcess.of_gateway(Home(network.place("north").home)).running_arguments()
    assert network.ask("start", "--background", *at(network, "north"))["gateway"]
    await_all_votes(network)


def test_an_address_of_another_member_is_refused_and_a_dead_one_is_found(network: RunningNetwork) -> None:
    taken = network.place("east").p2p.rpartition("/")[2]
    file = Home(network.place("west").home).config_file
    before = file.read_text()

    refusal = network.refusal("members", "move", "--port", taken, *at(network, "west"), exit_code=4)
    file.write_text(with_settings(before, {("advertise",): [f"/ip4/127.0.0.1/tcp/{free_port()}"], ("log_years",): 9}))
    network.signal("west", SIGHUP)
    until(lambda: "not in force: log_years; restart" in network.log("west"))
    found = str(network.ask("doctor", *at(network, "west"), exit_code=8)["findings"])
    file.write_text(before)
    network.signal("west", SIGHUP)

    assert "is the address of east" in refusal["message"]
    assert "nothing answers there" in found
    assert "not in force: log_years" in found


@pytest.mark.usefixtures("reads")
def test_voters_learn_what_a_removal_costs(network: RunningNetwork) -> None:
    proposing = ("members", "propose", "remove", "north", "--allow-fewer-than-four", "--key", key_of(network, "east"))
    assert network.refusal(*proposing, "--node", "south", exit_code=4)["code"] == "member.holds_records"
    proposal = network.ask(*proposing, "--node", "south", "--force")["proposal"]
    voting = ("vote", proposal, "--key", key_of(network, "south"))
    assert "propose succeed north" in network.refusal("members", *voting, "--node", "south", exit_code=4)["hint"]
    assert "propose succeed north" in network.run("members", "proposals", "--node", "south").stderr

    for words in (("proposals",), (*voting, "--force")):
        told = network.run("members", *words, "--node", "south").stderr
        assert "1 record that only north holds would become unreadable" in told
        assert "3 validators, and 1 may fail, but none may be dishonest" in told


def test_an_auditor_sees_who_was_enrolled_and_which_proposal_got_a_vote(network: RunningNetwork, reads) -> None:
    listed = shown(network, "audit network --all --node south")

    assert re.search(r"south +enrolled ben", listed)
    # The id may be on the next line of its cell.
    proposed = re.findall(r"made the proposal.*?(p-\w+)", listed, re.DOTALL)
    assert set(proposed) & set(re.findall(r"voted on (p-\w+)", listed))


def test_a_restore_test_does_not_shut_out_the_running_node(network: RunningNetwork) -> None:
    file = Home(network.place("south").home).config_file
    keys = network.status("south")["service_key"]
    settings = file.read_text()
    recipient = network.ask("backup", "key", "backup.key", "--no-passphrase")["recipient"]
    file.write_text(f'{settings}\n[mail]\nmetrics_tcp = "127.0.0.1:9"\n')
    network.ask("health", "--ready", *at(network, "south"))
    network.ask("backup", "create", "backups", "--to", recipient, *at(network, "south"))
    assert network.refusal("restart", *at(network, "south"), exit_code=2)["code"] == "config.invalid"
    file.write_text(settings)
    restoring = ("restore", "backups", "--key", "backup.key", "--organisation-key", key_of(network, "south"))

    at_once = network.refusal(*restoring, "--home", "spare", exit_code=4)
    assert network.is_ready("south")
    elsewhere = [f"/ip4/127.0.0.1/tcp/{free_port()}"]
    moved = with_settings(settings, {("listen",): elsewhere, ("advertise",): elsewhere, ("http_tcp",): "off"})
    (network.folder.parent / "spare/config.toml").write_text(moved)
    by_members = network.refusal(*restoring, "--home", "spare", exit_code=4)

    assert "it answers at" in at_once["message"]
    assert "another machine" in by_members["message"]
    assert network.ask("members", "show", "south", "--node", "east")["service_key"] == keys
    network.ask("stop", "--force", *at(network, "south"))
    network.ask(*restoring, "--home", "spare")
    until(lambda: "south got new keys" in network.log("east"))
    network.ask("start", "--background", *at(network, "south"))
    until(lambda: "refused a connection of south: it uses a node key that was replaced" in network.log("east"))


def test_an_audit_at_a_node_that_is_cut_off_says_where_it_ends(network: RunningNetwork) -> None:
    network.ask("key", "new", "mira", "--no-passphrase")
    network.ask("patient", "register", "--as", "mira", "--node", "west")
    network.kill("north", "south", "east")
    until(lambda: not network.is_ready("west"))
    auditing = ("audit", "network", "--node", "west")

    assert "may be missing, because west is not ready" in network.run(*auditing, "--format", "csv").stderr
    assert network.ask(*auditing)["known_until"] == network.ask("ledger", "status", "--node", "west")["time"]
    assert "known_until" not in network.ask(*auditing, "--until", "1d")
    assert "known_until" in network.ask("access", "list", "--patient", "mira", "--node", "west")
    waiting = ("access", "cases", "--open", "--node", "west")
    assert "may be missing, because west is not ready" in network.run(*waiting).stderr
    assert "known_until" in network.ask(*waiting, "--whole-ledger")
    network.ask("patient", "export", "--as", "mira", "--out", "file", "--node", "west")
    assert "because west is not ready" in (network.folder.parent / "file/README.txt").read_text()
    with Client(str(network.place("west").home), signer="mira", wallet=network.folder / "wallet") as mira:
        trail = mira.trails.of_patient()
    assert trail.known_until == trail.until
