"""Play a network of four hospitals with the program of 77cfba0, and keep all that its users store.

``make_fixtures.py`` runs it with the Python and the tests of 77cfba0; nothing here is imported today.
It types the guides of 77cfba0, which use nearly every command, and then does what they leave out.
"""

import json
import logging
import shutil
import sys
from pathlib import Path
from typing import Any

# These are the modules of 77cfba0. They do not follow later moves.
from tests.cluster.test_guides import NAMES, ROOT, Reader, commands_of
from tests.cluster.test_recovered_network import signed
from tests.cluster.test_refused_calls import refused_calls
from tests.cluster.test_voted_members import cold_key, decide
from tests.support.raw_calls import caller, committed, id_of, refusal_of
from tests.support.running_network import RunningNetwork, running_network, until

CONTENT = '{"resourceType": "Observation", "status": "final", "valueString": "stored by 77cfba0"}'
LOG = logging.getLogger("play")
READ = ("--as", "ben", "--purpose", "TREAT", "--node", "south")


class Play:
    def __init__(self, network: RunningNetwork) -> None:
        self.network = network
        self.files = network.folder.parent / "files"
        self.files.mkdir()
        self.expected: dict[str, Any] = {"content": CONTENT}

    def ask(self, *arguments: str, **more: Any) -> dict[str, Any]:
        LOG.info("caretrace %s", " ".join(arguments))
        self.network.settle()
        return self.network.ask(*arguments, **more)

    def out(self, name: str) -> tuple[str, str]:
        return "--out", str(self.files / name)

    def read_guides(self) -> None:
        for name in sorted(NAMES):
            reader = Reader(self.network, self.network.folder.parent / f"wallet-{name}")
            reader.read(commands_of("README.md")["The cast"])
            for part, commands in commands_of(name).items():
                LOG.info("%s: %s", name, part)
                reader.read(commands)

    def act(self) -> None:
        """Make what the tests ask for: people without passphrases, and a record of known content."""
        self.network.enrol()
        result = self.files / "result.json"
        result.write_text(CONTENT)
        add = ("record", "add", str(result), "--patient", "pia", "--category", "laboratory", "--node", "north")
        record = self.ask(*add)["record"]
        denied = self.ask("record", "get", record, *READ, *self.out("no.json"), exit_code=4)["error"]["transaction"]
        self.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
        self.ask("consent", "exclude", "--patient", "pia", "--to", "east", "--node", "north")
        served = self.ask("record", "get", record, *READ, *self.out("read.json"))["served"]
        self.expected |= {"record": record, "served": served, "denied": denied}

    def be_refused(self) -> None:
        """Send calls that no command would send."""
        network = self.network
        people = {"pia": caller(network, "pia", "north"), "ben": caller(network, "ben", "south")}
        for who, method, arguments, code in refused_calls(people["pia"].key):
            envelope = people[who].call(method, arguments)
            assert refusal_of(network, "west", envelope) == ""
            assert committed(network, "west", id_of(envelope)).outcome.code == code
            self.expected["refused"] = id_of(envelope)

    def change_members(self) -> None:
        """A hospital comes, votes and goes; north gets new keys; the organisations open an epoch by hand."""
        home = self.network.folder.parent / "harbour"
        port = str(int(self.network.place("west").p2p.rpartition("/")[2]) + 8)
        cold = str(self.files / "harbour-organisation.key")
        where = ("--home", str(home), "--port", port, "--organisation-key", cold)
        self.ask("init", "--name", "harbour", *where, "--no-passphrase")
        self.ask("members", "invite", "harbour", "--node", "north", *self.out("harbour.invite"))
        assert decide(self.network, "admit", str(home / "card.json")) == "accepted"
        assert decide(self.network, "role", "harbour", "validator") == "accepted"
        assert decide(self.network, "remove", "harbour", voters=("south", "east", "west")) == "accepted"
        self.ask("members", "rekey", "--node", "north", "--key", cold_key(self.network, "north"))
        self.ask("stop", "--home", str(self.network.place("north").home))
        self.network.start("north")
        recovery = self.files / "network.recovery"
        self.ask("members", "recover", "draft", "--node", "north", "--out", str(recovery))
        for name in self.network.names[:3]:
            signed(self.network, recovery, name)
        home = self.network.place("north").home
        epoch = self.network.ask("members", "recover", "apply", str(recovery), "--home", str(home))["epoch"]
        until(lambda: all(self.network.status(name)["epoch"] == epoch for name in self.network.names))
        until(lambda: all(map(self.network.is_ready, self.network.names)))

    def take_along(self) -> None:
        """Write every kind of file that leaves a node."""
        north = str(self.network.place("north").home)
        key = self.files / "backup.key"
        recipient = self.ask("backup", "key", str(key), "--no-passphrase")["recipient"]
        self.ask("backup", "create", str(self.files / "backups"), "--to", recipient, "--home", north)
        for name in ("served", "refused", "denied"):
            self.ask("receipt", "get", self.expected[name], *self.out(f"{name}.receipt"), "--node", "south")
        none = "b-aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
        self.ask("receipt", "state", "member", "north", *self.out("member.receipt"), "--node", "west")
        self.ask("receipt", "state", "case", none, *self.out("absent.receipt"), "--node", "west")
        self.ask("ledger", "export", "--epochs", *self.out("epochs.bin"), "--node", "west")
        self.ask("patient", "export", "--as", "pia", *self.out("pia.zip"), "--node", "north")

    def remember(self) -> None:
        """Keep what the program answers, for the tests to compare."""
        until(self.network.is_level)
        status = self.network.status("north")
        self.expected |= {name: status[name] for name in ("height", "chain_id")}
        self.expected["stock"] = self.ask("product", "stock", "--node", "west")
        self.expected["implants"] = self.ask("product", "implants", "--node", "west")
        self.expected["events"] = self.ask("product", "events", "--node", "north")
        self.expected["trail"] = self.ask("audit", "patient", "pia", "--node", "north")
        self.expected["vault"] = self.ask("vault", "verify", "--node", "north")
        for name in self.network.names:
            assert self.ask("ledger", "verify", "--node", name)["ok"]


def main() -> None:
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    folder = Path(sys.argv[1])
    kept = Path(sys.argv[2])
    (folder / "scripts").symlink_to(ROOT / "scripts")
    with running_network(folder / "caretrace-testnet") as network:
        play = Play(network)
        for part in (play.read_guides, play.act, play.be_refused, play.change_members, play.take_along, play.remember):
            part()
        network.ask("testnet", "down")
        shutil.copytree(network.folder, kept / "network")
        shutil.copytree(play.files, kept / "files")
        shutil.copytree(folder / "harbour", kept / "harbour")
        shutil.copytree(folder / "wallet-patient.md", kept / "wallet")
        (kept / "expected.json").write_text(json.dumps(play.expected, indent=1))


if __name__ == "__main__":
    main()
