"""``caretrace demo``: shows a complete example on a four-hospital network, in about a minute."""

import shlex
import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import count, cycle
from pathlib import Path
from typing import Any

import click

from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import Json, Node
from caretrace.keys.keyfile import load_key_file
from caretrace.protocol.codes import SENSITIVITIES
from caretrace.protocol.consent import Grant, Period, Provision
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.receipt import verify_receipt
from caretrace.protocol.transaction import decode_transaction
from caretrace.protocol.versions import RELEASED
from cli.command import Answer, Verb
from cli.commands.record.record_import import BundleError, PatientBundle, Resource, read_folder
from node.formats.analysis.identity_keys import with_records
from testnet.cluster import Cluster, Stage, expect, kill_node, taking_down_when_ended
from testnet.commands import close_network, open_network, open_tour
from testnet.people import prepare_test_people
from testnet.population import Person, forged_grant, signed

# --- caretrace demo ---------------------------------------------------------------------------------------------------


_PATIENTS = Path(__file__).parents[1] / "cli" / "patients"
_PATIENTS_MAX = 8


@click.command(cls=Verb, example="caretrace demo\ncaretrace demo --keep --input my-bundles/")
@click.option("--nodes", "count", default=4, show_default=True, type=click.IntRange(4, 7), help="How many hospitals.")
@click.option("--keep", is_flag=True, help="Leave the network running, and show how to use it.")
@click.option(
    "--input",
    "bundles_folder",
    metavar="DIR",
    type=click.Path(path_type=Path, file_okay=False),
    default=_PATIENTS,
    help="Folder of FHIR R4 Bundles.  [four synthetic patients]",
)
@taking_down_when_ended()
def demo(count: int, keep: bool, bundles_folder: Path) -> Answer:
    """Show CareTrace in action: enrolment, records, consent, a read, refusals, a crash, and their proofs.

    People and records come from the Bundles. The physician of the second hospital is invented, and so is a label if the
    Bundles have none.
    """
    bundles, parts = choose_cast(read_folder(bundles_folder, lambda words: click.echo(f"skipped: {words}", err=True)))
    folder = Path(tempfile.mkdtemp(prefix="caretrace-demo-"))
    stage = Stage(folder)
    kept, tour = False, ""
    try:
        stage.scene(f"{count} hospitals start, each with a node of its own")
        cluster = open_network(stage.folder, count, "pbft", None, stage.say, protocol=RELEASED)
        try:
            stage.say(f"chain {cluster.network}: all {count} are ready and agree")
            if len(bundles) > _PATIENTS_MAX:
                stage.say(f"of {len(bundles)} Bundles, {_PATIENTS_MAX} play")
            Story(stage, cluster, bundles[:_PATIENTS_MAX], parts).tell()
            if keep:
                prepare_test_people(cluster)
                tour = open_tour(cluster, stage.say)
            kept = keep
        finally:
            if not kept:
                close_network(cluster)
    finally:
        if not kept:
            shutil.rmtree(folder, ignore_errors=True)
    elapsed = stage.elapsed_s
    fields = {"ok": True, "seconds": round(elapsed, 1), "dir": str(cluster.folder) if kept else None}
    if kept:
        return Answer(fields | {"tour": tour}, _kept_text(cluster, tour))
    return Answer(fields, f"\nEverything worked, in {elapsed:.0f} s. Nothing is left running.")


def _kept_text(cluster: Cluster, tour: str) -> str:
    programs = shlex.quote(str(Path(sys.executable).parent))
    on_path = "" if shutil.which("caretrace") else f"  export PATH={programs}:$PATH\n"
    return (
        f"\nOpen {tour}\n\n"
        f"The network stays up in {cluster.folder}. To use it from a shell:\n"
        f"{on_path}"
        f"  export CARETRACE_TESTNET={shlex.quote(str(cluster.folder))}\n"
        "  caretrace testnet status\n"
        "  caretrace key list\n"
        "  caretrace status --node north\n"
        "  caretrace testnet tamper west  # changes the past in one database, and finds it\n"
        "  caretrace testnet cheat south  # lets a hospital vote twice, and the others prove it\n"
        "  caretrace testnet clean        # stops it and removes everything"
    )


# --- Its patient and records ------------------------------------------------------------------------------------------


PHYSICIAN = "ben"
_HOME_PHYSICIAN = "ada"
_PREFERRED = "laboratory"
INVENTED_LABELS = ("PSY", "HIV")


@dataclass(frozen=True, slots=True)
class Cast:
    """The main patient's records by their role in the demo.

    ``category`` and ``label`` are what the patient's grant covers and excludes. Positions count the main Bundle's
    resources. ``labelled`` is None if no resource of the category has the label: then the demo adds one. ``other`` is
    None if the patient has records of one category only.
    """

    category: str
    label: str
    readable: int
    labelled: int | None
    other: int | None


def choose_cast(bundles: Sequence[PatientBundle]) -> tuple[list[PatientBundle], Cast]:
    """Put the most useful Bundle first, and return the role of its resources.

    Raises:
        BundleError: none of the Bundles has a record.
    """
    filled = [bundle for bundle in bundles if bundle.resources]
    if not filled:
        raise BundleError("the Bundles contain no clinical resource, only people and places")
    main = max(filled, key=_worth)
    return [main, *(bundle for bundle in bundles if bundle is not main)], _cast_of(main.resources)


def _worth(bundle: PatientBundle) -> tuple[bool, bool]:
    categories = {resource.category for resource in bundle.resources}
    return len(categories) > 1, _PREFERRED in categories


def _cast_of(resources: Sequence[Resource]) -> Cast:
    categories = [resource.category for resource in resources]
    category = _PREFERRED if _PREFERRED in categories else categories[0]
    inside = [index for index, name in enumerate(categories) if name == category]
    outside = [index for index, name in enumerate(categories) if name != category]
    # Documents last: their category says little about their content.
    outside.sort(key=lambda index: categories[index] == "document")
    label, readable, labelled = _labels(resources, inside)
    return Cast(category, label, readable, labelled, outside[0] if outside else None)


def _labels(resources: Sequence[Resource], inside: Sequence[int]) -> tuple[str, int, int | None]:
    """Return a label that some records of the category have and some do not; else one that the first does not have."""
    # Kinds of sensitivity are clearer than degrees of confidentiality, which come first in HL7's order.
    for label in reversed(SENSITIVITIES):
        carriers = [index for index in inside if label in resources[index].labels]
        others = [index for index in inside if index not in carriers]
        if carriers and others:
            return label, others[0], carriers[0]
    carried = resources[inside[0]].labels
    return next(label for label in INVENTED_LABELS if label not in carried), inside[0], None


def distinct(names: Sequence[str]) -> list[str]:
    """Add a number to repeated names, and to that of the invented physician."""
    taken = {PHYSICIAN}
    result = []
    for name in names:
        candidate, number = name, 2
        while candidate in taken:
            candidate, number = f"{name}-{number}", number + 1
        taken.add(candidate)
        result.append(candidate)
    return result


# --- The story --------------------------------------------------------------------------------------------------------


class Story:
    """The people of the example, and what has happened so far."""

    def __init__(self, stage: Stage, cluster: Cluster, bundles: list[PatientBundle], cast: Cast) -> None:
        """Use a running network; the first patient is the main one, at the first hospital."""
        self.stage = stage
        self.cluster = cluster
        self.bundles = bundles
        self.cast = cast
        home_physician = bundles[0].physician or _HOME_PHYSICIAN
        *self.names, self.home_physician = distinct([*(bundle.petname for bundle in bundles), home_physician])
        self.patient = self.names[0]
        self.first, self.second = cluster.places[0].name, cluster.places[1].name
        self.genesis = cluster.genesis()
        self.nodes = [Node(place.name, place.socket, 20.0) for place in cluster.places]
        self.records: dict[str, Resource] = {}
        self.readable = self.labelled = self.consent = self.read = ""
        self.other: str | None = None

    def tell(self) -> None:
        """Run all steps."""
        self.enrol()
        self.register_records()
        self.refuse_without_consent()
        self.grant_and_read()
        self.refuse_other_categories()
        self.refuse_forgeries()
        self.revoke()
        copy = self.kill_the_primary()
        self.find_a_flipped_byte(copy)
        self.show_the_trail()
        self.verify_a_receipt_elsewhere()
        self.verify_the_ledgers()

    def enrol(self) -> None:
        """Create keys for all people, and register or enrol them."""
        self.stage.scene(f"People are enrolled: {len(self.names)} patients at {self.first}, two physicians")
        for name in self.names:
            self.stage.run("key", "new", name, "--no-passphrase", show=name == self.patient)
            self.stage.run("patient", "register", "--as", name, "--node", self.first, show=name == self.patient)
        for name, node in ((self.home_physician, self.first), (PHYSICIAN, self.second)):
            self.stage.run("key", "new", name, "--kind", "practitioner", "--no-passphrase", show=False)
            self.stage.run("practitioner", "enrol", name, "--role", "physician", "--node", node, show=name == PHYSICIAN)
        named = f"the Bundles name {self.home_physician}" if self.bundles[0].physician else "the Bundles name none"
        self.stage.say(f"{PHYSICIAN}, the physician at {self.second}, is invented; {named}.")

    def register_records(self) -> None:
        """Seal every resource at the first hospital, and register it on the ledger."""
        self.stage.scene("Real resources are sealed at their hospital and registered on the ledger")
        for name, bundle in zip(self.names, self.bundles, strict=True):
            answer = self.stage.run(
                "record", "import", str(bundle.path.resolve()), "--patient", name, "--node", self.first
            )
            self.stage.say(f"{name}: {len(answer['records'])} records sealed")
            if name == self.patient:
                ids = [record["record"] for record in answer["records"]]
                self.records = dict(zip(ids, bundle.resources, strict=True))
        ids, cast = list(self.records), self.cast
        self.readable = ids[cast.readable]
        self.other = None if cast.other is None else ids[cast.other]
        self.labelled = self._add_labelled() if cast.labelled is None else ids[cast.labelled]

    def _add_labelled(self) -> str:
        label, path = self.cast.label, self.stage.folder / "labelled.json"
        path.write_bytes(self.records[self.readable].content)
        arguments = ("--patient", self.patient, "--category", self.cast.category, "--sensitivity", label)
        record: str = self.stage.run("record", "add", str(path), *arguments, "--node", self.first)["record"]
        self.stage.say(
            f"the label {label} is invented: no {self.cast.category} record of the Bundle has one of its own."
        )
        return record

    def refuse_without_consent(self) -> None:
        """Show that nothing is readable before the patient permits it."""
        self.stage.scene(f"{PHYSICIAN} at {self.second} asks without consent")
        self.stage.refused(*self._get(self.readable), exit_code=Exit.REFUSED, code="consent.denied")

    def grant_and_read(self) -> None:
        """Grant access to one category for seven days, and compare the record that is read byte by byte."""
        self.stage.scene(f"{self.patient} grants, and {PHYSICIAN} reads")
        limits = ("--category", self.cast.category, "--except", self.cast.label, "--until", "7d")
        answer = self.stage.run(
            *("consent", "grant", "--as", self.patient, "--patient", self.patient, "--to", PHYSICIAN),
            *("--purpose", "TREAT", *limits, "--node", self.first),
        )
        self.consent = answer["consent"]
        out = self.stage.folder / "result.json"
        answer = self.stage.run(*self._get(self.readable))
        resource = self.records[self.readable]
        # The import has replaced references between the entries by references to their records.
        names = {name: record for record, each in self.records.items() for name in (each.name, each.source) if name}
        expect(out.read_bytes() == with_records(resource.content, names), "what was read is not what was sealed")
        self.read = answer["served"]
        self.stage.say(f"read, byte for byte: {resource.title} ({answer['bytes']} bytes, at height {answer['height']})")

    def refuse_other_categories(self) -> None:
        """Show that other records are refused."""
        self.stage.scene(f"Another category is refused, and so is a record labelled {self.cast.label}")
        if self.other is None:
            self.stage.say(f"these Bundles hold nothing of {self.patient} but {self.cast.category}.")
        else:
            self.stage.refused(*self._get(self.other), exit_code=Exit.REFUSED, code="consent.denied")
        self.stage.refused(*self._get(self.labelled), exit_code=Exit.REFUSED, code="consent.denied")

    def refuse_forgeries(self) -> None:
        """Submit a grant in the patient's name, signed with another key, to every node."""
        self.stage.scene(f"{PHYSICIAN} forges a grant in the name of {self.patient}")
        forged = forged_grant(self.genesis.chain_id, self._person(self.patient), self._person(PHYSICIAN))
        for node in self.nodes:
            try:
                node.post_msgpack("/v1/transactions", [forged], Json)
            except CareTraceError as error:
                expect(error.code == "signature.invalid", f"refused with {error.code}")
                self.stage.say(f"{node.name} refuses it: {error.code}: {error.message}")
            else:
                expect(False, f"{node.name} took a forged grant")

    def revoke(self) -> None:
        """Show that access ends with the block of the revocation."""
        self.stage.scene(f"{self.patient} revokes")
        self.stage.run("consent", "revoke", self.consent, "--as", self.patient, "--node", self.first)
        self.stage.refused(*self._get(self.readable), exit_code=Exit.REFUSED, code="consent.denied")

    def kill_the_primary(self) -> Path:
        """Kill the primary while transactions are sent; the others continue, and nothing is missing afterwards."""
        self.stage.scene("The primary is killed (kill -9) while transactions flow")
        flow = Flow(genesis=self.genesis, patients=[self._person(name) for name in self.names], nodes=self.nodes)
        flow.start()
        time.sleep(2.0)
        victim = self.cluster.place(self.nodes[0].get("/v1/status", Json)["primary"])
        killed_at = time.monotonic()
        self.stage.say(
            f"killed {victim.name}, process {kill_node(victim)}, after {len(flow.acknowledged)} transactions"
        )
        before = len(flow.acknowledged)
        _until(lambda: len(flow.acknowledged) > before + 20, 20, "the others do not continue")
        self.stage.say(f"the others continued; {flow.last_acknowledged - killed_at:.1f} s later, 20 more are committed")
        copy = self.stage.folder / "copy"
        shutil.copytree(victim.home / "data" / "ledger", copy / "ledger")
        self.stage.run("testnet", "start", victim.name)
        time.sleep(1.0)
        acknowledged = flow.stop()
        self._compare(acknowledged)
        return copy

    def _compare(self, acknowledged: list[str]) -> None:
        _until(self._is_level, 20, "the nodes do not reach the same height")
        # A node that was far behind has fetched the state first, and gets the older blocks afterwards.
        _until(self._has_all_blocks, 120, "the restarted node does not fetch the blocks that it has missed")
        for node, tx_id in zip(cycle(self.nodes), acknowledged, strict=False):
            node.get(f"/v1/transactions/{tx_id}", Json)
        status = self.nodes[0].get("/v1/status", Json)
        self.stage.say(f"all {len(acknowledged)} acknowledged transactions are on all {len(self.nodes)} nodes")
        self.stage.say(f"height {status['height']}, state root {status['state_root'][:16]}… everywhere")

    def _has_all_blocks(self) -> bool:
        return not any(node.get("/v1/status", Json).get("history_from") for node in self.nodes)

    def _is_level(self) -> bool:
        """Tell whether all nodes have the same last block, and thus the same transactions before it."""
        statuses = [node.get("/v1/status", Json) for node in self.nodes]
        return len({(status["block_hash"], status["state_root"]) for status in statuses}) == 1

    def find_a_flipped_byte(self, copy: Path) -> None:
        """Change one byte on a disk, and show that the verification finds and names it."""
        self.stage.scene("One byte is flipped in a copy of a ledger")
        victim = max((copy / "ledger").glob("*.l*"), key=lambda path: path.stat().st_size)
        content = bytearray(victim.read_bytes())
        content[len(content) // 2] ^= 1
        victim.write_bytes(content)
        genesis = str(self.cluster.folder / "genesis.json")
        arguments = ("ledger", "verify", "--data", str(copy), "--genesis", genesis)
        answer = self.stage.run(*arguments, expect=Exit.UNVERIFIED)
        bad = answer["first_bad"]
        height = "" if bad["height"] is None else f" of block {bad['height']}"
        self.stage.say(f"found: {bad['area']}{height}: {bad['why']}")

    def show_the_trail(self) -> None:
        """Show the patient who requested, who read, and what was refused."""
        self.stage.scene(f"{self.patient} looks at the trail")
        self.stage.show("audit", "patient", self.patient, "--node", self.first, "--without", "consents,records")

    def verify_a_receipt_elsewhere(self) -> None:
        """Verify a receipt without a node or a network."""
        self.stage.scene("A receipt of the read is verified in an empty folder, without any node")
        empty = self.stage.folder / "empty"
        empty.mkdir()
        self.stage.run("receipt", "get", self.read, "--out", str(empty / "read.receipt"), "--node", self.second)
        shutil.copy(self.cluster.folder / "genesis.json", empty)
        answer = self.stage.run("receipt", "verify", "read.receipt", "--genesis", "genesis.json", cwd=empty)
        self.stage.say(f"valid: height {answer['height']}, {answer['time']}, signed by {', '.join(answer['signers'])}")
        content = bytearray((empty / "read.receipt").read_bytes())
        content[len(content) // 3] ^= 1
        (empty / "read.receipt").write_bytes(content)
        self.stage.refused(
            *("receipt", "verify", "read.receipt", "--genesis", "genesis.json"),
            exit_code=Exit.UNVERIFIED,
            code="receipt.invalid",
            cwd=empty,
        )

    def verify_the_ledgers(self) -> None:
        """Have every node verify its whole ledger from genesis."""
        self.stage.scene("Every node verifies its whole ledger from genesis")
        for node in self.nodes:
            answer = self.stage.run("ledger", "verify", "--node", node.name, show=False)
            expect(answer["ok"], f"{node.name}: {answer}")
            self.stage.say(f"{node.name}: ok, {answer['blocks']} blocks")

    def _get(self, record: str) -> tuple[str, ...]:
        out = str(self.stage.folder / "result.json")
        return ("record", "get", record, "--as", PHYSICIAN, "--purpose", "TREAT", "--node", self.second, "--out", out)

    def _person(self, name: str) -> Person:
        file = load_key_file(self.cluster.folder / "wallet" / f"{name}.key")
        member = self.second if name == PHYSICIAN else self.first
        return Person(file.open_secrets(None)["signing"], file.public["signing"], member)


def _until(is_so: Any, timeout_s: float, words: str) -> None:
    deadline = time.monotonic() + timeout_s
    while not is_so():
        expect(time.monotonic() < deadline, f"{words} within {timeout_s:.0f} s")
        time.sleep(0.1)


# --- Transactions in the background -----------------------------------------------------------------------------------


_PAUSE_S = 0.03
_ROLES = ("physician", "nurse", "pharmacist")


@dataclass(slots=True, kw_only=True)
class Flow:
    """Submits grants in the background until it is stopped; nodes that do not answer are skipped."""

    genesis: Genesis
    patients: list[Person]
    nodes: list[Node]
    pause_s: float = _PAUSE_S
    acknowledged: list[str] = field(default_factory=list)
    last_acknowledged: float = 0.0
    failure: CareTraceError | None = None
    _stop: threading.Event = field(default_factory=threading.Event)
    _threads: list[threading.Thread] = field(default_factory=list)

    def start(self) -> None:
        """Start, with one thread for each node."""
        for number in range(len(self.nodes)):
            thread = threading.Thread(target=self._submit_to, args=(number,), daemon=True)
            thread.start()
            self._threads.append(thread)

    def stop(self) -> list[str]:
        """Stop; returns the ids of all transactions with a valid receipt.

        Raises:
            CareTraceError: a node refused a valid transaction, or gave an invalid receipt.
        """
        self._stop.set()
        for thread in self._threads:
            thread.join()
        if self.failure is not None:
            raise self.failure
        return list(self.acknowledged)

    def _submit_to(self, number: int) -> None:
        node = self.nodes[number]
        for turn in count():
            if self._stop.is_set():
                return
            try:
                self._one(node, self.patients[(number + turn) % len(self.patients)], turn)
            except CareTraceError as error:
                # A killed node cannot answer, and may lose transactions for which nobody has a receipt.
                if error.exit_code not in (Exit.UNREACHABLE, Exit.NOT_COMMITTED) and error.code != "node.bad_answer":
                    self.failure = error
                    return
            time.sleep(self.pause_s)

    def _one(self, node: Node, patient: Person, turn: int) -> None:
        members = [member.name for member in self.genesis.body.members]
        role = f"{members[turn % len(members)]}/{_ROLES[turn % len(_ROLES)]}"
        until = Period(None, int(time.time()) + 3600)
        provision = Provision(effect="permit", period=until, roles=(role,), actions=("read",), purposes=("TREAT",))
        envelope = signed(self.genesis.chain_id, patient, "consent.grant", Grant(provision, None))
        tx_id = decode_transaction(envelope).id.hex()
        node.post_msgpack("/v1/transactions", [envelope], Json)
        verify_receipt(node.get_bytes(f"/v1/transactions/{tx_id}/receipt", wait_s=20), self.genesis)
        self.acknowledged.append(tx_id)
        self.last_acknowledged = time.monotonic()
