"""Makes ``releases/RELEASE.tar.xz`` with the real program of that release. Run it once, after each release.

    .venv/bin/python -m tests.compatibility.make_homes_of_release 0.14.0

Every archive has the same story, so that one test opens them all:

* ``network``: the homes of four hospitals, at the newest protocol version of that release. North holds a small and
  a large record of Pia, and has erased a third. She has shared with Ben of south, who has read, and has blocked Eric.
* ``wallet``: the key of Olga, with a passphrase.
* ``files``: north's backups and their key, the receipt of Ben's read, and Pia's export.
* ``expected.json``: what that release answered.

From 0.13.2 on, north and south also have HL7 v2 feeds; ``Story.feed`` says what they have sent.
From 0.13.3 on, north makes its backups itself, and only their journal has Pia's last record.
From 0.14.0 on, the ledger also has a stop, a delegate's grant and an emergency without a quorum.
The nodes stop during a second outage, whose emergency they still owe to the ledger.
From 0.15.0 on, north has files that state facts about patients; ``Story.add_files`` says which.
"""

import json
import sys
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

import tomlkit

from tests.compatibility.make_fixtures import pack
from tests.support.feeding_hospital import MRNS, Hospital
from tests.support.fixtures.stored_homes_fixtures import await_owed_entries
from tests.support.jumping_clock import conditions_of
from tests.support.past_release import past_release
from tests.support.running_network import RunningNetwork, running_network, until
from tests.support.settled_charts import await_charts
from tests.support.stored_files import PASSPHRASE, RELEASES, STORED_RELEASES, has_journal, has_stated_files
from tests.support.upgrades import vote_for_treatments

# The nodes run with the real clock, so nothing may end while these homes are tested.
UNTIL = "--until 2090-01-01"
LARGE = "A letter that is too large for a row of the store.\n" * 1400
JOURNALED = "Written after the last backup."


class Story:
    def __init__(self, network: RunningNetwork, release: str) -> None:
        self.network = network
        self.folder = network.folder.parent
        self.release = release
        self.texts: dict[str, str] = {}
        self.expected: dict[str, object] = {"texts": self.texts}
        (self.folder / "files").mkdir()

    def ask(self, command: str, node: str = "north") -> dict:
        return self.network.ask(*command.split(), "--node", node)

    def add_note(self, text: str) -> str:
        (self.folder / "note.txt").write_text(text)
        return self.ask("record add note.txt --patient pia --category note")["record"]

    def share(self) -> None:
        self.ask("key new pia --no-passphrase")
        self.ask("patient register --as pia")
        for name in ("ben", "eric"):
            self.ask(f"key new {name} --kind practitioner --no-passphrase")
            self.ask(f"practitioner enrol {name} --role physician {UNTIL}", "south")
        self.texts |= {self.add_note(text): text for text in (f"Stored by {self.release}.", LARGE)}
        erased = self.add_note("Erased.")
        self.ask(f"record erase {erased} --as pia")
        until(lambda: self.ask(f"record erasure {erased}")["status"] == "complete")
        self.ask(f"consent grant --patient pia --to south --purpose TREAT {UNTIL}")
        self.ask("consent exclude --patient pia --to eric")
        read = self.ask(f"record get {next(iter(self.texts))} --as ben --purpose TREAT --out files/read.txt", "south")
        self.expected |= {"erased": erased, "served": read["served"]}

    def fill_wallet(self) -> None:
        secrets = {"CARETRACE_WALLET": str(self.folder / "wallet"), "CARETRACE_PASSPHRASE": PASSPHRASE}
        own = replace(self.network, more=tuple(secrets.items()))
        own.ask("key", "new", "olga")
        own.ask("patient", "register", "--as", "olga", "--node", "north")

    def feed(self) -> None:
        """Both hospitals admit Vera, with an allergy and a result. North has three more patients.

        Ida has opted out. The MRN 4714 was merged into 4713. Under 0.13.2, Jörg came in Latin-1, without MSH-18.
        """
        north, south = (Hospital(self.network, name, mrn) for name, mrn in MRNS.items())
        vote_for_treatments(self.network)
        for hospital in (north, south):
            hospital.connect_feed()
        await_charts(self.network)
        for hospital in (north, south):
            hospital.admit()
        ida, ada, duplicate, joerg = (
            Hospital(self.network, "north", mrn, name, born, north.port)
            for mrn, name, born in (
                ("4712", "Ida", "19660228"),
                ("4713", "Ada", "19511123"),
                ("4714", "Adda", "19511124"),
                ("4715", "Jörg", "19700101"),
            )
        )
        for patient in (ida, ada, duplicate):
            patient.admit()
        ida.send("ADT^A31", f"CON|1|001{'|' * 9}R")
        ada.send("ADT^A40", "MRG|4714^^^north^MR")
        message = joerg.message("ADT^A01", "PV1|1|I", "AL1|1|FA|^Nüsse").decode()
        joerg.deliver(message.encode("latin-1" if self.release == "0.13.2" else "utf-8"))
        await_charts(self.network)
        self.expected["charts"] = {each.mrn: each.chart for each in (north, south, ida, ada, duplicate)}
        self.expected["results"] = sorted(south.readable_values())

    def add_files(self) -> None:
        """A file has Ada's opt-out, which counts, and another has Jörg's death, which waits for the desk."""
        ada = Hospital(self.network, "north", "4713", "Ada", "19511123").message("ADT^A31", f"CON|1|001{'|' * 9}R")
        joerg = Hospital(self.network, "north", "4715", "Joerg", "19700101").message("ADT^A08")
        for mrn, message in (("4713", ada), ("4715", joerg + b"|" * 21 + b"20261224|Y")):
            (self.folder / "files" / f"{mrn}.hl7").write_bytes(message)
            self.ask(f"record add files/{mrn}.hl7 --patient {mrn}")
        (self.expected["task"],) = (
            each["task"] for each in self.ask("patient worklist")["tasks"] if each["kind"] == "file_death"
        )

    def use_version_9(self) -> None:
        """Pia stops sharing with east, and Dora grants west for her. The ledger learns of an emergency in an outage."""
        stopped = self.ask(f"consent grant --patient pia --to east --purpose TREAT {UNTIL}")["consent"]
        self.ask("consent revoke --patient pia --to east")
        self.ask("key new dora --no-passphrase")
        self.ask("patient register --as dora")
        self.ask("patient delegate --to dora --scope consent --until 2080-01-01 --as pia --yes")
        delegated = self.ask(f"consent grant --patient pia --to west --purpose TREAT {UNTIL} --as dora")["consent"]
        reported = self.read_without_a_quorum("ben")
        self.network.start("east", "west")
        await_owed_entries(self.network)
        self.expected |= {"stopped": stopped, "delegated": delegated, "reported": reported}

    def end_in_an_outage(self) -> None:
        """Only the stores of north and south know of Nils's emergency, and owe it to the ledger."""
        self.ask("key new nils --kind practitioner --no-passphrase")
        self.ask(f"practitioner enrol nils --role physician {UNTIL}", "south")
        self.expected["owed"] = self.read_without_a_quorum("nils")
        assert all(self.network.status(name)["owed_entries"] for name in ("north", "south"))

    def read_without_a_quorum(self, physician: str) -> str:
        """East and west fail, and a physician of south reads Pia's first record. Return the emergency."""
        until(self.network.is_level)
        self.network.kill("east", "west")
        until(lambda: all(self.network.status(name).get("in_outage") for name in ("north", "south")))
        emergency = f"access emergency --patient pia --reason OVRER --words unconscious --as {physician}"
        case: str = self.ask(emergency, "south")["case"]
        record = next(iter(self.texts))
        self.ask(f"record get {record} --case {case} --as {physician} --out files/{physician}.txt", "south")
        return case

    def back_up_with_a_journal(self, recipient: str) -> None:
        """The folder is relative to the home, so that the node finds it wherever the archive is unpacked."""
        backups = self.folder / "files" / "backups"
        backups.mkdir()
        path = self.network.place("north").home / "config.toml"
        settings = tomlkit.parse(path.read_text())
        settings.update(backup_folder="../../files/backups", backup_to=[recipient], backup_minutes=1440)
        path.write_text(tomlkit.dumps(settings))
        self.network.restart("north")
        until(lambda: any(backups.glob("sets/*.json")) and "journal_behind" not in conditions_of(self.network, "north"))
        self.texts[self.add_note(JOURNALED)] = JOURNALED

    def take_along(self) -> None:
        self.ask(f"receipt get {self.expected['served']} --out files/served.receipt")
        self.ask("patient export --as pia --out files/pia.zip")
        until(self.network.is_level)
        recipient = self.network.ask("backup", "key", "files/backup.key", "--no-passphrase")["recipient"]
        if has_journal(self.release):
            self.back_up_with_a_journal(recipient)
        else:
            self.network.ask("backup", "create", "files/backups", "--to", recipient, "--home", "network/north")
        self.expected["vault"] = self.ask("vault verify")
        self.expected["trail"] = self.ask("audit patient pia")


def main(release: str) -> None:
    commit, version = STORED_RELEASES[release]
    has_feeds = version >= 8
    options = ("--no-people", "--gateway") if has_feeds else ("--no-people", "--protocol", str(version))
    program = past_release(commit).program
    # A short name: the path of a Unix socket has 107 bytes.
    with (
        TemporaryDirectory(prefix="ct") as name,
        running_network(Path(name) / "network", *options, program=program, is_one_story=True) as network,
    ):
        story = Story(network, release)
        story.share()
        story.fill_wallet()
        if has_feeds:
            story.feed()
        if has_stated_files(release):
            story.add_files()
        if version >= 9:
            story.use_version_9()
        story.take_along()
        if version >= 9:
            story.end_in_an_outage()
        assert network.status("north")["protocol"]["version"] == version
        replace(network, is_one_story=False).ask("testnet", "down")
        (story.folder / "note.txt").unlink()
        (story.folder / "expected.json").write_text(json.dumps(story.expected, indent=1))
        pack(story.folder, RELEASES / f"{release}.tar.xz")


if __name__ == "__main__":
    main(sys.argv[1])
