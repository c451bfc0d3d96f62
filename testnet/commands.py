"""``caretrace testnet``: a complete network on one machine, with a process and a home for each hospital."""

import json
import shlex
import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from email import message_from_bytes, policy
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any
from urllib.parse import quote

import click
from click.core import ParameterSource

from cli.client import Json, Node
from cli.command import Answer, CliError, Exit, Noun, table
from cli.founding import draft_genesis, sign_draft, usual_parameters, with_few
from cli.home import NewHome, create_home, home_option
from cli.options import allow_fewer
from cli.options import engine as engine_option
from cli.options import protocol as protocol_option
from cli.session import TESTNET_FILE
from node.config import Home, multiaddr
from node.keys.did import encode_did
from node.keys.keyfile import KEY_NAMES, Kind, create_key_file, load_key_file
from node.keys.private_file import write_private
from storage.schema.block import EngineName
from storage.schema.protocol import RELEASED
from testnet.cluster import (
    HOST,
    READY_TIMEOUT_S,
    Cluster,
    ClusterError,
    NodePlace,
    Stage,
    choose_ports,
    end_processes,
    lacks_keys,
    last_lines,
    load_cluster,
    start_node,
    stop_node,
    taking_down_when_ended,
    testnet_folder,
    uninterrupted,
    wait_for,
    why_not_started,
    why_not_up,
)
from testnet.faults import cheat, heal, kill, partition, pause, resume, slow, tamper, weather_fields, weather_words
from testnet.gateways import (
    GATEWAYS,
    await_gateways,
    await_provider,
    describe_gateway,
    prepare_gateways,
    start_gateways,
    stop_gateways,
)
from testnet.relay import Forecast, ask_relay, start_relay, stop_relay

# --- caretrace testnet ------------------------------------------------------------------------------------------------


_NAMES = ("north", "south", "east", "west")


@click.group(cls=Noun)
def testnet() -> None:
    """A test network on this machine: start it, cause failures, remove it."""


for _fault in (kill, pause, resume, partition, slow, heal, tamper, cheat):
    testnet.add_command(_fault)


def open_network(
    folder: Path,
    count: int,
    engine: EngineName,
    base_port: int | None,
    tell: Callable[[str], None],
    *,
    is_relayed: bool = False,
    allow_fewer: bool = False,
    protocol: int = RELEASED,
    has_gateways: bool = False,
) -> Cluster:
    """Create a network in a folder, or use the existing one, and start all nodes that do not run.

    Raises:
        ClusterError: a node does not get ready; then the nodes started here are stopped again. Or a relay is required
            and the existing network has none.
    """
    if (folder / TESTNET_FILE).exists():
        cluster = load_cluster(folder)
        if is_relayed and not cluster.is_relayed:
            raise ClusterError(f"the network in {folder} was created without a relay; create another one with --dir")
    else:
        cluster = _found(
            folder,
            count,
            base_port,
            engine=engine,
            is_relayed=is_relayed,
            allow_fewer=allow_fewer,
            protocol=protocol,
            has_gateways=has_gateways,
        )
    started: list[subprocess.Popen[bytes]] = []
    with _stopped_on_failure(started):
        with uninterrupted():
            started += filter(None, [start_relay(cluster)])
            started += start_gateways(cluster)
        await_provider(cluster)
        for place in cluster.places:
            if place.pid is None:
                tell(f"starting {place.name}")
                with uninterrupted():
                    started.append(start_node(place))
        wait_for(cluster.places, why_not_started, READY_TIMEOUT_S)
        await_gateways(cluster)
    return cluster


@contextmanager
def _stopped_on_failure(started: "list[subprocess.Popen[bytes]]") -> Iterator[None]:
    try:
        yield
    except BaseException:
        with uninterrupted():
            end_processes(started)
        raise


def close_network(cluster: Cluster) -> None:
    """Stop every node; their data stays."""
    with uninterrupted():
        stop_gateways(cluster)
        for place in cluster.places:
            stop_node(place)
        stop_relay(cluster)


def _found(
    folder: Path,
    count: int,
    base_port: int | None,
    *,
    engine: EngineName = "pbft",
    is_relayed: bool = False,
    allow_fewer: bool = False,
    protocol: int = RELEASED,
    has_gateways: bool = False,
) -> Cluster:
    """Create homes, organisation keys (outside the homes), and a genesis file that every founder has signed."""
    if folder.exists() and any(folder.iterdir()):
        raise CliError("testnet.exists", f"{folder} is not empty and contains no test network", hint="another --dir")
    parameters = with_few(count, usual_parameters(engine), engine, allow_fewer=allow_fewer)
    gateways = min(GATEWAYS, count) if has_gateways else 0
    relayed = count * (count - 1) if is_relayed else 0
    ports = iter(choose_ports(2 * count + relayed + (gateways and gateways + 1), base_port))
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    folder = folder.resolve()
    names = [_NAMES[n] if n < len(_NAMES) else f"node-{n + 1}" for n in range(count)]
    places, cards, colds = [], [], []
    own = {name: (multiaddr(HOST, next(ports)), f"{HOST}:{next(ports)}") for name in names}
    for name, (address, http) in own.items():
        cold = folder / "cold" / f"{name}-organisation.key"
        others = [other for other in names if other != name] if is_relayed else []
        reach = tuple((other, multiaddr(HOST, next(ports))) for other in others)
        places.append(NodePlace(name, folder / name, http, address, reach))
        wanted = NewHome(
            home=Home(folder / name),
            name=name,
            listen=(address,),
            advertise=address,
            organisation_key=cold,
            passphrase=None,
            organisation_passphrase=None,
            http_tcp=http,
            reach=reach,
            draft_protocol=protocol > RELEASED,
            retain_years=0,
        )
        cards.append(create_home(wanted))
        colds.append(load_key_file(cold))
    draft = draft_genesis("testnet", cards, parameters, engine=engine, version=protocol)
    for file in colds:
        draft, _ = sign_draft(draft, file.open_secrets(None)["organisation"], file.public["organisation"])
    for home in (folder, *(place.home for place in places)):
        write_private(home / "genesis.json", draft.render(), replace=False)
    cluster = Cluster(folder, "testnet", tuple(places))
    if gateways:
        speaking = [replace(place, gateway=f"{HOST}:{next(ports)}") for place in places[:gateways]]
        cluster = replace(cluster, places=(*speaking, *places[gateways:]), provider=f"{HOST}:{next(ports)}")
        prepare_gateways(cluster)
    cluster.save()
    return cluster


def _refuse_changes(cluster: Cluster, count: int | None, engine: EngineName | None, base_port: int | None) -> None:
    """Refuse to use an existing network that differs from the user's options.

    Raises:
        CliError: it has another number of nodes, another engine, or other ports.
    """
    first_port = int(cluster.places[0].p2p.rpartition("/")[2])
    made = cluster.genesis().body.engine
    if count in (None, len(cluster.places)) and engine in (None, made) and base_port in (None, first_port):
        return
    raise CliError(
        "testnet.exists",
        f"{cluster.folder} contains a {made} network of {len(cluster.places)} nodes on ports from {first_port} on",
        hint="leave --nodes, --engine and --base-port out to start it as it is, or create another one: --dir",
    )


@testnet.command(
    example="caretrace testnet up\ncaretrace testnet up --nodes 7 --dir /tmp/seven\n"
    "caretrace testnet up --engine raft --nodes 3",
)
@click.option("--nodes", "count", default=4, show_default=True, type=click.IntRange(1, 16), help="How many hospitals.")
@engine_option
@click.option("--base-port", type=click.IntRange(1024, 65000), help="First of two ports for each node.")
@click.option(
    "--relay", "is_relayed", is_flag=True, help="Put a relay between the nodes, to cut or slow their connections."
)
@allow_fewer
@protocol_option
@click.option(
    "--gateway",
    "has_gateways",
    is_flag=True,
    help="Give two hospitals of a new network a FHIR server and pages for staff, at which anybody can log in.",
)
@click.option("--no-people", is_flag=True, help="Do not register test people on a new network.")
@testnet_folder
@click.pass_context
@taking_down_when_ended()
def up(
    ctx: click.Context,
    count: int,
    engine: EngineName,
    base_port: int | None,
    is_relayed: bool,
    allow_fewer: bool,
    protocol: int,
    has_gateways: bool,
    no_people: bool,
    folder: Path,
) -> Answer:
    """Create a network, or start the existing one, and wait until all nodes are ready.

    The column PAGES has the address of each node's web pages. On a new network, you can sign in there as a test patient
    or a test physician.
    """
    is_new = not (folder / TESTNET_FILE).exists()
    if not is_new:
        is_asked = {name: ctx.get_parameter_source(name) is not ParameterSource.DEFAULT for name in ("count", "engine")}
        asked_count, asked_engine = count if is_asked["count"] else None, engine if is_asked["engine"] else None
        _refuse_changes(load_cluster(folder), asked_count, asked_engine, base_port)
        if has_gateways and not load_cluster(folder).provider:
            raise CliError("testnet.exists", f"the network in {folder} was made without gateways", hint="another --dir")
    tell = partial(click.echo, err=True)
    cluster = open_network(
        folder,
        count,
        engine,
        base_port,
        tell,
        is_relayed=is_relayed,
        allow_fewer=allow_fewer,
        protocol=protocol,
        has_gateways=has_gateways,
    )
    if is_new and not no_people:
        prepare_test_people(cluster)
    if _awaits_test_people(cluster):
        tell("registering a test patient and a test physician")
        try:
            register_test_people(cluster)
        except BaseException:
            close_network(cluster)
            raise
    return _answer(cluster)


@testnet.command(example="caretrace testnet down")
@testnet_folder
def down(folder: Path) -> Answer:
    """Stop all nodes and keep their data; `up` continues from there."""
    cluster = load_cluster(folder)
    close_network(cluster)
    return Answer({"dir": str(cluster.folder), "running": 0}, f"stopped; the data stays in {cluster.folder}")


@testnet.command(example="caretrace testnet status --json")
@testnet_folder
def status(folder: Path) -> Answer:
    """Show which nodes are running, and their heights."""
    return _answer(load_cluster(folder))


@testnet.command(example="caretrace testnet logs north --lines 50")
@click.argument("name")
@click.option("--lines", default=20, show_default=True, type=click.IntRange(1, 100_000), help="How many.")
@testnet_folder
def logs(name: str, lines: int, folder: Path) -> Answer:
    """Show the last lines of a node's log."""
    text = last_lines(load_cluster(folder).place(name), lines)
    return Answer({"name": name, "lines": text.splitlines()}, text)


@testnet.command(example="caretrace testnet start west")
@click.argument("name")
@testnet_folder
@taking_down_when_ended()
def start(name: str, folder: Path) -> Answer:
    """Start a node again and wait until it is ready.

    If too few others are running for a quorum, or the node needs new keys, the command does not wait.
    """
    cluster = load_cluster(folder)
    place = cluster.place(name)
    started: list[subprocess.Popen[bytes]] = []
    with _stopped_on_failure(started):
        with uninterrupted():
            started.append(start_node(place))
        running, needed = sum(each.pid is not None for each in cluster.places), cluster.genesis().validators.quorum
        is_alone = running < needed
        wait_for((place,), why_not_up if is_alone else why_not_started, READY_TIMEOUT_S)
    if not is_alone and lacks_keys(place):
        key = cluster.folder / "cold" / f"{name}-organisation.key"
        rekey = f"caretrace members rekey {home_option(place.home)} --key {shlex.quote(str(key))}"
        told = f"{name} runs (process {place.pid}) and has no vote until it has new keys: {rekey}\nThen restart it."
        return Answer({"name": name, "pid": place.pid, "ready": False}, told)
    fields = {"name": name, "pid": place.pid, "ready": not is_alone}
    if not is_alone:
        return Answer(fields, f"{name} is ready (process {place.pid})")
    words = (
        f"{needed} nodes are needed to agree, but only {running} are running; `caretrace testnet up` starts all of them"
    )
    return Answer(fields, f"{name} runs (process {place.pid}) and is not ready: {words}")


@testnet.command(example="caretrace testnet clean")
@testnet_folder
def clean(folder: Path) -> Answer:
    """Stop all nodes and remove the network's folder with everything in it, including keys."""
    cluster = load_cluster(folder)
    close_network(cluster)
    shutil.rmtree(cluster.folder)
    return Answer({"dir": str(cluster.folder)}, f"removed {cluster.folder}")


def _answer(cluster: Cluster) -> Answer:
    nodes = [_describe(place) | describe_gateway(cluster, place) for place in cluster.places]
    text = table(
        ("node", "running", "ready", "height", "state root", "pages", "home"),
        [
            (n["name"], n["running"], n["ready"], n["height"], (n["state_root"] or "")[:16], n["web"], n["home"])
            for n in nodes
        ],
        "no nodes",
    )
    for node in nodes:
        if "fhir" in node:
            text += f"\n{node['name']}'s staff log in at {node['staff_pages']}"
            text += f"\n{node['name']} answers FHIR at {node['fhir']}; a physician's token: {node['token'] or 'none'}"
    relay = _relay(cluster)
    if relay is not None:
        text += "\n" + (
            weather_words(relay) if relay["running"] else "the relay is not running, so no node reaches another"
        )
    return Answer({"dir": str(cluster.folder), "network": cluster.network, "nodes": nodes, "relay": relay}, text)


def _relay(cluster: Cluster) -> dict[str, Any] | None:
    """Return the state of the relay; None if the nodes are connected directly."""
    if not cluster.is_relayed:
        return None
    if ask_relay(cluster.folder, Forecast()) is None:
        return {"running": False}
    return {"running": True, **weather_fields(cluster)}


def _describe(place: NodePlace) -> dict[str, Any]:
    known: dict[str, Any] = {}
    if place.pid is not None:
        try:
            known = Node(place.name, place.socket, 2.0).get("/v1/status", Json)
        except CliError:
            known = {}
    return {
        "name": place.name,
        "pid": place.pid,
        "home": str(place.home),
        "http": place.http,
        "pages": f"http://{place.http}/",
        "web": place.web,
        "p2p": place.p2p,
        "running": place.pid is not None,
        "ready": bool(known.get("ready", False)),
        "height": known.get("height"),
        "state_root": known.get("state_root"),
    }


@testnet.command("mail", example="caretrace testnet mail")
@testnet_folder
def show_mail(folder: Path) -> Answer:
    """Show the e-mail of a test network, the oldest first. Nodes without a mail server write it to files."""
    files = [
        (path.stat().st_mtime_ns, place.name, path)
        for place in load_cluster(folder).places
        for path in Home(place.home).test_mail_folder.glob("*.eml")
    ]
    messages = []
    for _, node, path in sorted(files):
        message: Any = message_from_bytes(path.read_bytes(), policy=policy.default)
        headers = {name: str(message[name]) for name in ("date", "to", "subject")}
        messages.append({"node": node, **headers, "text": message.get_content().replace("\r\n", "\n")})
    texts = ["From: {node}\nTo: {to}\nDate: {date}\nSubject: {subject}\n\n{text}".format(**each) for each in messages]
    return Answer({"messages": messages}, f"\n{'-' * 40}\n".join(texts).rstrip() or "no messages")


# --- Test people ------------------------------------------------------------------------------------------------------
# A test patient and a test physician let people try the web pages with one click.
# Their keys follow from genesis, which is public, so no secret has to reach a page: ``node/web/js/testpeople.js``
# computes the same keys. They protect nothing, and only ``caretrace testnet up`` registers them, on the network that it
# creates.


_BUNDLE = Path(__file__).parents[1] / "cli" / "patients" / "type2_diabetes-7-0000.json"
_KINDS: tuple[Kind, ...] = ("patient", "practitioner")
_TIMEOUT_S = 30.0
# A few of each kind are enough to look around, and are added in two seconds instead of ten.
_RESOURCES = frozenset({"Patient", "Practitioner", "Condition", "MedicationRequest"})
_EARLIER = "4548-4"  # LOINC: haemoglobin A1c.
_EARLIER_VALUES = (("2024-12-03", 8.9), ("2025-04-08", 8.4), ("2025-09-02", 8.0))
_RESULTS = frozenset({_EARLIER, "2345-7", "2160-0", "2093-3", "9318-7", "85354-9", "29463-7"})


def _secrets_of(chain_id: bytes, kind: Kind) -> dict[str, bytes]:
    """Return the secret keys of a test person, which anybody can compute."""
    uses = KEY_NAMES[kind]
    return {use: sha256(b"CARETRACE/test-person/1" + chain_id + f"{kind}/{use}".encode()).digest() for use in uses}


def prepare_test_people(cluster: Cluster) -> None:
    """Create the people's key files, and the file with their records, which is removed after their registration."""
    folder, chain_id = cluster.folder / "people", cluster.genesis().chain_id
    folder.mkdir(mode=0o700)
    for kind in _KINDS:
        create_key_file(folder / f"{kind}.key", kind, _secrets_of(chain_id, kind), None)
    content = json.dumps(_few_records(json.loads(_BUNDLE.read_text("utf-8"))))
    _records_of(cluster).write_text(content, encoding="utf-8")


def _awaits_test_people(cluster: Cluster) -> bool:
    """Return whether the people are not registered yet, also after an interruption."""
    return _records_of(cluster).exists()


def register_test_people(cluster: Cluster) -> None:
    """Register a patient with records at the first hospital, and a physician at the second, if there is one.

    Raises:
        CliError: a command was refused. People who are already registered are not changed.
    """
    home, other = cluster.places[0], cluster.places[1 % len(cluster.places)]
    stage, wallet = Stage(cluster.folder), ("--wallet", str(cluster.folder / "people"))
    for place in cluster.places:
        about = {
            "hospital": f"{place.name.title()} Hospital",
            "contact": f"Privacy office, privacy@{place.name}.example",
        }
        Node(place.name, place.socket, _TIMEOUT_S).post("/v1/staff", about, Json)
    if not _is_registered(cluster, home, "patient"):
        stage.run("patient", "register", "--as", "patient", "--node", home.name, *wallet, show=False)
    if not _is_registered(cluster, other, "practitioner"):
        enrol = ("practitioner", "enrol", "practitioner", "--role", "physician", "--name", "Dr Ben Osei")
        stage.run(*enrol, "--node", other.name, *wallet, show=False)
    records = _records_of(cluster)
    stage.run("record", "import", str(records), "--patient", "patient", "--node", home.name, *wallet, show=False)
    records.unlink()


def _records_of(cluster: Cluster) -> Path:
    return cluster.folder / "people" / "records.json"


def _is_registered(cluster: Cluster, place: NodePlace, kind: Kind) -> bool:
    did = encode_did(load_key_file(cluster.folder / "people" / f"{kind}.key").public["signing"])
    try:
        Node(place.name, place.socket, _TIMEOUT_S).get(f"/v1/people/{quote(did)}", Json)
    except CliError as error:
        if error.exit_code is Exit.NOT_FOUND:
            return False
        raise
    return True


def _few_records(bundle: dict[str, Any]) -> dict[str, Any]:
    taken = [entry for entry in bundle["entry"] if _is_taken(entry["resource"])]
    for entry in taken:
        if entry["resource"]["resourceType"] == "Patient":
            # With its own number, no other patient could have this file: a hospital gives each number to one patient.
            entry["resource"]["identifier"] = [{"system": "urn:caretrace:test-patient", "value": "1001"}]
    measured = next(entry for entry in taken if _EARLIER in _codes(entry["resource"]))
    return {**bundle, "entry": taken + [_earlier(measured, *values) for values in _EARLIER_VALUES]}


def _codes(resource: dict[str, Any]) -> set[str]:
    return {coding["code"] for coding in resource.get("code", {}).get("coding", ())}


def _is_taken(resource: dict[str, Any]) -> bool:
    return resource["resourceType"] in _RESOURCES or bool(_codes(resource) & _RESULTS)


def _earlier(entry: dict[str, Any], day: str, value: float) -> dict[str, Any]:
    """Return a result with an earlier date and value, so that the pages can show a trend."""
    quantity = {**entry["resource"]["valueQuantity"], "value": value}
    resource = {**entry["resource"], "effectiveDateTime": day, "valueQuantity": quantity}
    return {**entry, "fullUrl": f"{entry['fullUrl']}-{day}", "resource": resource}
