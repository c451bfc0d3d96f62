"""``caretrace demo``: shows a complete example on a four-hospital network, in about a minute."""

import shlex
import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import count, cycle
from pathlib import Path

import click

from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import Json, NodeClient
from caretrace.keys.keyfile import load_key_file
from caretrace.protocol.codes import SENSITIVITIES
from caretrace.protocol.consent import Grant, Period, Provision
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.receipt import verify_receipt
from caretrace.protocol.transaction import decode_transaction
from caretrace.protocol.versions import RELEASED
from cli.command import CliCommand, CommandResult
from cli.commands.record.bundle_reader import BundleError, ClassifiedResource, PatientBundle, read_patient_bundles
from cli.layout import VERBOSE, short_id
from node.formats.analysis.identity_keys import replace_references_with_records
from testnet.cluster import Cluster, interrupting_on_termination, kill_node
from testnet.commands import create_or_start_network, open_tour, stop_network
from testnet.demo_runner import DemoRunner, expect
from testnet.demo_transfer import run_patient_transfer_demo
from testnet.people import TEST_PATIENT_BUNDLE, create_test_people_files
from testnet.population import BenchSigner, forged_grant, make_signed_envelope

# --- caretrace demo ---------------------------------------------------------------------------------------------------


_PATIENTS = Path(__file__).parents[1] / "cli" / "patients"
_PATIENTS_MAX = 8


@click.command(cls=CliCommand, example="caretrace demo\ncaretrace demo --keep --input my-bundles/")
@click.option("--nodes", "count", default=4, show_default=True, type=click.IntRange(4, 7), help="How many hospitals.")
@click.option("--keep", is_flag=True, help="Leave the network running as the reference pilot, and show how to use it.")
@click.option(
    "--input",
    "bundles_folder",
    metavar="DIR",
    type=click.Path(path_type=Path, file_okay=False),
    default=_PATIENTS,
    help="Folder of FHIR R4 Bundles.  [four synthetic patients]",
)
@click.option("--base-port", type=click.IntRange(1024, 65000), help="First of two ports for each node.")
@interrupting_on_termination()
def demo(count: int, keep: bool, bundles_folder: Path, base_port: int | None) -> CommandResult:
    """Show CareTrace in action: enrolment, records, consent, a read, refusals, a transfer, a crash, and their proofs.

    People and records come from the Bundles. The physician of the second hospital is invented, and so is a label if the
    Bundles have none. --verbose also shows each command.
    """
    found = read_patient_bundles(bundles_folder, lambda words: click.echo(f"skipped: {words}", err=True))
    # The tour registers its own patient, who must not be at the hospital twice.
    taken = TEST_PATIENT_BUNDLE.resolve() if keep else None
    bundles, parts = choose_demo_records([each for each in found if each.path.resolve() != taken])
    folder = Path(tempfile.mkdtemp(prefix="caretrace-demo-"))
    runner = DemoRunner(folder, is_verbose=click.get_current_context().meta[VERBOSE])
    started = time.monotonic()
    kept = False
    tour = ""
    try:
        runner.chapter("A network of hospitals")
        cluster = create_or_start_network(
            runner.folder, count, "pbft", base_port, runner.detail, protocol=RELEASED, has_tour=keep, is_pilot=keep
        )
        try:
            runner.tick(f"{count} hospitals run one node each: {', '.join(place.name for place in cluster.places)}.")
            if len(bundles) > _PATIENTS_MAX:
                runner.tick(f"The demo uses {_PATIENTS_MAX} of the {len(bundles)} Bundles.")
            DemoStory(runner, cluster, bundles[:_PATIENTS_MAX], parts).tell()
            if keep:
                create_test_people_files(cluster)
                tour = open_tour(cluster, partial(click.echo, err=True))
            kept = keep
        finally:
            if not kept:
                stop_network(cluster)
    finally:
        if not kept:
            shutil.rmtree(folder, ignore_errors=True)
    elapsed = time.monotonic() - started
    fields = {"ok": True, "seconds": round(elapsed, 1), "dir": str(cluster.folder) if kept else None}
    if kept:
        return CommandResult(fields | {"tour": tour}, _kept_text(cluster, tour))
    return CommandResult(fields, f"\nEverything worked, in {elapsed:.0f} s. Nothing is left running.")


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
class DemoRecordSelection:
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


def choose_demo_records(bundles: Sequence[PatientBundle]) -> tuple[list[PatientBundle], DemoRecordSelection]:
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


def _cast_of(resources: Sequence[ClassifiedResource]) -> DemoRecordSelection:
    categories = [resource.category for resource in resources]
    category = _PREFERRED if _PREFERRED in categories else categories[0]
    inside = [index for index, name in enumerate(categories) if name == category]
    outside = [index for index, name in enumerate(categories) if name != category]
    # Documents last: their category says little about their content.
    outside.sort(key=lambda index: categories[index] == "document")
    label, readable, labelled = _labels(resources, inside)
    return DemoRecordSelection(category, label, readable, labelled, outside[0] if outside else None)


def _labels(resources: Sequence[ClassifiedResource], inside: Sequence[int]) -> tuple[str, int, int | None]:
    """Return a label that some records of the category have and some do not; else one that the first does not have."""
    # Kinds of sensitivity are clearer than degrees of confidentiality, which come first in HL7's order.
    for label in reversed(SENSITIVITIES):
        carriers = [index for index in inside if label in resources[index].labels]
        others = [index for index in inside if index not in carriers]
        if carriers and others:
            return label, others[0], carriers[0]
    carried = resources[inside[0]].labels
    return next(label for label in INVENTED_LABELS if label not in carried), inside[0], None


def deduplicate_names(names: Sequence[str]) -> list[str]:
    """Add a number to repeated names, and to that of the invented physician."""
    taken = {PHYSICIAN}
    result = []
    for name in names:
        candidate = name
        number = 2
        while candidate in taken:
            candidate = f"{name}-{number}"
            number = number + 1
        taken.add(candidate)
        result.append(candidate)
    return result


# --- The story --------------------------------------------------------------------------------------------------------


class DemoStory:
    """The people of the example, and what has happened so far."""

    def __init__(
        self, runner: DemoRunner, cluster: Cluster, bundles: list[PatientBundle], cast: DemoRecordSelection
    ) -> None:
        """Use a running network; the first patient is the main one, at the first hospital."""
        self.runner = runner
        self.cluster = cluster
        self.bundles = bundles
        self.cast = cast
        home_physician = bundles[0].physician or _HOME_PHYSICIAN
        *self.names, self.home_physician = deduplicate_names([*(bundle.petname for bundle in bundles), home_physician])
        self.patient = self.names[0]
        self.patient_name = self.patient.title()
        self.physician_name = PHYSICIAN.title()
        self.first = cluster.places[0].name
        self.second = cluster.places[1].name
        self.genesis = cluster.genesis()
        self.nodes = [NodeClient(place.name, place.socket, 20.0) for place in cluster.places]
        self.records: dict[str, ClassifiedResource] = {}
        self.readable = self.labelled = self.consent = self.read = ""
        self.other: str | None = None

    def tell(self) -> None:
        """Run all steps."""
        self.enrol()
        self.register_records()
        self.runner.chapter("Only the patient decides who reads")
        self.refuse_without_consent()
        self.grant_and_read()
        self.refuse_other_categories()
        self.refuse_forgeries()
        self.revoke()
        self.runner.chapter("A transfer between hospitals")
        run_patient_transfer_demo(self.runner, self.cluster)
        self.runner.chapter("A crash and a damaged disk")
        copy = self.kill_the_primary()
        self.find_a_flipped_byte(copy)
        self.runner.chapter("Anyone can check the trace")
        self.show_the_trail()
        self.verify_a_receipt_elsewhere()
        self.verify_the_ledgers()

    def enrol(self) -> None:
        """Create keys for all people, and register or enrol them."""
        for name in self.names:
            self.runner.run("key", "new", name, "--no-passphrase")
            self.runner.run("patient", "register", "--as", name, "--node", self.first)
        for name, node in ((self.home_physician, self.first), (PHYSICIAN, self.second)):
            self.runner.run("key", "new", name, "--kind", "practitioner", "--no-passphrase")
            self.runner.run("practitioner", "enrol", name, "--role", "physician", "--node", node)
        self.runner.tick(f"Patients register at {self.first} with their own keys: {', '.join(self.names).title()}.")
        self.runner.tick(f"{self.physician_name}, an invented physician, is enrolled at {self.second}.")

    def register_records(self) -> None:
        """Encrypt every resource at the first hospital, and register it on the ledger."""
        for name, bundle in zip(self.names, self.bundles, strict=True):
            response = self.runner.run(
                "record", "import", str(bundle.path.resolve()), "--patient", name, "--node", self.first
            )
            self.runner.detail(f"{name}: {len(response['records'])} records encrypted")
            if name == self.patient:
                ids = [record["record"] for record in response["records"]]
                self.records = dict(zip(ids, bundle.resources, strict=True))
        imported = sum(len(bundle.resources) for bundle in self.bundles)
        self.runner.tick(f"{self.first.title()} encrypts {imported} FHIR records. Their content stays off the ledger.")
        ids = list(self.records)
        cast = self.cast
        self.readable = ids[cast.readable]
        self.other = None if cast.other is None else ids[cast.other]
        self.labelled = self._add_labelled() if cast.labelled is None else ids[cast.labelled]

    def _add_labelled(self) -> str:
        label = self.cast.label
        path = self.runner.folder / "labelled.json"
        path.write_bytes(self.records[self.readable].content)
        arguments = ("--patient", self.patient, "--category", self.cast.category, "--sensitivity", label)
        record: str = self.runner.run("record", "add", str(path), *arguments, "--node", self.first)["record"]
        self.runner.tick(f"The demo adds one more for {self.patient_name}, and invents its sensitive label {label}.")
        return record

    def refuse_without_consent(self) -> None:
        """Show that nothing is readable before the patient permits it."""
        self.runner.refused(*self._get(self.readable), exit_code=Exit.REFUSED, code="consent.denied")
        self.runner.tick(
            f"{self.physician_name} asks for a record of {self.patient_name} without consent, and is refused."
        )

    def grant_and_read(self) -> None:
        """Grant access to one category for seven days, and compare the record that is read byte by byte."""
        limits = ("--category", self.cast.category, "--except", self.cast.label, "--until", "7d")
        response = self.runner.run(
            *("consent", "grant", "--as", self.patient, "--patient", self.patient, "--to", PHYSICIAN),
            *("--purpose", "TREAT", *limits, "--node", self.first),
        )
        self.consent = response["consent"]
        scope = f"{self.cast.category} records for 7 days, except {self.cast.label}"
        self.runner.tick(f"{self.patient_name} grants {self.physician_name} {scope} ({short_id(self.consent)}).")
        out = self.runner.folder / "result.json"
        response = self.runner.run(*self._get(self.readable))
        resource = self.records[self.readable]
        # The import has replaced references between the entries by references to their records.
        names = {name: record for record, each in self.records.items() for name in (each.name, each.source) if name}
        expect(
            out.read_bytes() == replace_references_with_records(resource.content, names),
            "the record that was read differs from the imported one",
        )
        self.read = response["served"]
        self.runner.tick(f"{self.physician_name} reads {short_id(self.readable)} from {self.second}: {resource.title}.")
        self.runner.tick(f"Block {response['height']} records the read. The content is intact, byte for byte.")

    def refuse_other_categories(self) -> None:
        """Show that other records are refused."""
        if self.other is None:
            self.runner.detail(f"these Bundles hold nothing of {self.patient} but {self.cast.category}.")
        else:
            self.runner.refused(*self._get(self.other), exit_code=Exit.REFUSED, code="consent.denied")
            self.runner.tick(f"A record of another category ({self.records[self.other].category}) is refused.")
        self.runner.refused(*self._get(self.labelled), exit_code=Exit.REFUSED, code="consent.denied")
        self.runner.tick(f"The record with the label {self.cast.label} is refused.")

    def refuse_forgeries(self) -> None:
        """Submit a grant in the patient's name, signed with another key, to every node."""
        forged = forged_grant(self.genesis.chain_id, self._person(self.patient), self._person(PHYSICIAN))
        for node in self.nodes:
            try:
                node.post_msgpack("/v1/transactions", [forged], Json)
            except CareTraceError as error:
                expect(error.code == "signature.invalid", f"refused with {error.code}")
                self.runner.detail(f"{node.name} refuses it: {error.code}: {error.message}")
            else:
                expect(False, f"{node.name} took a forged grant")
        self.runner.tick(f"{self.physician_name} forges a consent from {self.patient_name}. Every node rejects it.")

    def revoke(self) -> None:
        """Show that access ends with the block of the revocation."""
        self.runner.run("consent", "revoke", self.consent, "--as", self.patient, "--node", self.first)
        self.runner.refused(*self._get(self.readable), exit_code=Exit.REFUSED, code="consent.denied")
        self.runner.tick(f"{self.patient_name} revokes {short_id(self.consent)}, and the next read is refused.")

    def kill_the_primary(self) -> Path:
        """Kill the primary while transactions are sent; the others continue, and nothing is missing afterwards."""
        flow = ConsentGrantLoadGenerator(
            genesis=self.genesis, patients=[self._person(name) for name in self.names], nodes=self.nodes
        )
        flow.start()
        time.sleep(2.0)
        victim = self.cluster.place(self.nodes[0].get("/v1/status", Json)["primary"])
        killed_at = time.monotonic()
        kill_node(victim)
        self.runner.tick(f"The demo kills the PBFT primary, {victim.name}, while transactions flow (kill -9).")
        before = len(flow.acknowledged)
        _until(lambda: len(flow.acknowledged) > before + 20, 20, "the others do not continue")
        self.runner.tick(
            f"The others continue: 20 more are committed within {flow.last_acknowledged - killed_at:.1f} s."
        )
        copy = self.runner.folder / "copy"
        shutil.copytree(victim.home / "data" / "ledger", copy / "ledger")
        self.runner.run("testnet", "start", victim.name)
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
        self.runner.tick(f"It restarts and catches up: all nodes have the state root {status['state_root'][:8]}.")
        self.runner.tick(f"None of the {len(acknowledged)} acknowledged transactions is lost.")

    def _has_all_blocks(self) -> bool:
        return not any(node.get("/v1/status", Json).get("history_from") for node in self.nodes)

    def _is_level(self) -> bool:
        """Tell whether all nodes have the same last block, and thus the same transactions before it."""
        statuses = [node.get("/v1/status", Json) for node in self.nodes]
        return len({(status["block_hash"], status["state_root"]) for status in statuses}) == 1

    def find_a_flipped_byte(self, copy: Path) -> None:
        """Change one byte on a disk, and show that the verification finds and names it."""
        victim = max((copy / "ledger").glob("*.l*"), key=lambda path: path.stat().st_size)
        content = bytearray(victim.read_bytes())
        content[len(content) // 2] ^= 1
        victim.write_bytes(content)
        genesis = str(self.cluster.folder / "genesis.json")
        arguments = ("ledger", "verify", "--data", str(copy), "--genesis", genesis)
        response = self.runner.run(*arguments, expect=Exit.UNVERIFIED)
        bad = response["first_bad"]
        height = "" if bad["height"] is None else f" of block {bad['height']}"
        self.runner.detail(f"found: {bad['area']}{height}: {bad['why']}")
        self.runner.tick("The demo flips one bit in a copy of a ledger. Verification finds it.")

    def show_the_trail(self) -> None:
        """Show the patient who requested, who read, and what was refused."""
        command = ("audit", "patient", self.patient, "--node", self.first, "--without", "consents,records")
        trail = self.runner.run(*command)
        self.runner.show(*command)
        expect(
            self.read in {entry.get("served_transaction") for entry in trail["entries"]},
            "the audit trail lacks the read",
        )
        refusals = sum(entry["outcome"] != "ok" for entry in trail["entries"])
        self.runner.tick(f"The audit trail of {self.patient_name} shows the read, and {refusals} refused requests.")

    def verify_a_receipt_elsewhere(self) -> None:
        """Verify a receipt without a node or a network."""
        empty = self.runner.folder / "empty"
        empty.mkdir()
        self.runner.run("receipt", "get", self.read, "--out", str(empty / "read.receipt"), "--node", self.second)
        shutil.copy(self.cluster.folder / "genesis.json", empty)
        response = self.runner.run("receipt", "verify", "read.receipt", "--genesis", "genesis.json", cwd=empty)
        self.runner.tick(f"The read's receipt verifies offline, signed by {', '.join(response['signers'])}.")
        content = bytearray((empty / "read.receipt").read_bytes())
        content[len(content) // 3] ^= 1
        (empty / "forged.receipt").write_bytes(content)
        self.runner.refused(
            *("receipt", "verify", "forged.receipt", "--genesis", "genesis.json"),
            exit_code=Exit.UNVERIFIED,
            code="receipt.invalid",
            cwd=empty,
        )
        self.runner.tick("The demo forges that receipt by changing one bit. The forgery is refused.")

    def verify_the_ledgers(self) -> None:
        """Have every node verify its whole ledger from genesis."""
        for node in self.nodes:
            response = self.runner.run("ledger", "verify", "--node", node.name)
            expect(response["ok"], f"{node.name}: {response}")
            self.runner.detail(f"{node.name}: ok, {response['blocks']} blocks")
        self.runner.tick("Every node verifies its whole ledger from the genesis block.")

    def _get(self, record: str) -> tuple[str, ...]:
        out = str(self.runner.folder / "result.json")
        return ("record", "get", record, "--as", PHYSICIAN, "--purpose", "TREAT", "--node", self.second, "--out", out)

    def _person(self, name: str) -> BenchSigner:
        file = load_key_file(self.cluster.folder / "wallet" / f"{name}.key")
        member = self.second if name == PHYSICIAN else self.first
        return BenchSigner(file.open_secrets(None)["signing"], file.public["signing"], member)


def _until(is_so: Callable[[], bool], timeout_s: float, failure: str) -> None:
    deadline = time.monotonic() + timeout_s
    while not is_so():
        expect(time.monotonic() < deadline, f"{failure} within {timeout_s:.0f} s")
        time.sleep(0.1)


# --- Transactions in the background -----------------------------------------------------------------------------------


_PAUSE_S = 0.03
_ROLES = ("physician", "nurse", "pharmacist")


@dataclass(slots=True, kw_only=True)
class ConsentGrantLoadGenerator:
    """Submits grants in the background until it is stopped; nodes that do not answer are skipped."""

    genesis: Genesis
    patients: list[BenchSigner]
    nodes: list[NodeClient]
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

    def _one(self, node: NodeClient, patient: BenchSigner, turn: int) -> None:
        members = [member.name for member in self.genesis.body.members]
        role = f"{members[turn % len(members)]}/{_ROLES[turn % len(_ROLES)]}"
        until = Period(None, int(time.time()) + 3600)
        provision = Provision(effect="permit", period=until, roles=(role,), actions=("read",), purposes=("TREAT",))
        envelope = make_signed_envelope(self.genesis.chain_id, patient, "consent.grant", Grant(provision, None))
        tx_id = decode_transaction(envelope).id.hex()
        node.post_msgpack("/v1/transactions", [envelope], Json)
        verify_receipt(node.get_bytes(f"/v1/transactions/{tx_id}/receipt", wait_s=20), self.genesis)
        self.acknowledged.append(tx_id)
        self.last_acknowledged = time.monotonic()
