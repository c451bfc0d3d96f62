"""Lets the invented people of the demo, the pilot and the tour act at their hospitals.

A *place* is a hospital's node. ``client`` and the methods that run commands first wait for it to catch up, so that a
person sees what another has just done elsewhere. ``node`` and ``signer`` do not wait.
"""

from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

from caretrace.api import Client
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import Json, NodeClient
from caretrace.client.wallet import Wallet
from caretrace.keys.did import encode_did
from caretrace.keys.keyfile import KeyFile, load_key_file
from testnet.cluster import Cluster, ClusterNode, catch_up
from testnet.demo_runner import DemoRunner
from testnet.population import BenchSigner

_TIMEOUT_S = 30.0


class Persona(NamedTuple):
    """An invented person. ``key`` is their name in the wallet, and ``hospital`` a position in the list of nodes."""

    key: str
    name: str
    role: str
    hospital: int


class NetworkActors:
    """The people of one wallet, and the operators. Each acts only once their hospital has the newest block."""

    def __init__(self, cluster: Cluster, wallet: Path, runner: DemoRunner | None = None) -> None:
        self.cluster = cluster
        self.runner = runner or DemoRunner(cluster.folder)
        self._wallet = wallet

    def place(self, position: int) -> ClusterNode:
        """Return a node by its position. In a small network, several positions have the same node."""
        return self.cluster.places[position % len(self.cluster.places)]

    def node(self, place: ClusterNode) -> NodeClient:
        """Return the operator's connection to a node."""
        return NodeClient(place.name, place.socket, _TIMEOUT_S)

    def key_file(self, person: Persona) -> KeyFile:
        """Return a person's keys, which have no passphrase."""
        return load_key_file(self._wallet / f"{person.key}.key")

    def did(self, person: Persona) -> str:
        """Return a person's DID."""
        return encode_did(self.key_file(person).public["signing"])

    def signer(self, person: Persona) -> BenchSigner:
        """Return what signs a person's transactions without a client."""
        file = self.key_file(person)
        return BenchSigner(file.open_secrets(None)["signing"], file.public["signing"], self.place(person.hospital).name)

    def client(self, person: Persona) -> Client:
        """Return a person's client."""
        place = self.place(person.hospital)
        self.catch_up(place)
        return Client(place.home, self._wallet, signer=person.key)

    def run(self, place: ClusterNode, *arguments: str, expect: int = Exit.OK) -> dict[str, Any]:
        """Run an operator's command at a hospital."""
        self.catch_up(place)
        # This requires a wallet within the network's folder.
        wallet = str(self._wallet.relative_to(self.cluster.folder))
        return self.runner.run(*arguments, "--node", place.name, "--wallet", wallet, expect=expect)

    def run_as(self, person: Persona, *arguments: str, expect: int = Exit.OK) -> dict[str, Any]:
        """Run a command that a person signs."""
        return self.run(self.place(person.hospital), *arguments, "--as", person.key, expect=expect)

    def enrol(self, person: Persona) -> None:
        """Create a person's key, and register or enrol them, as far as that is not done yet."""
        is_patient = person.role == "patient"
        wallet = Wallet(self._wallet)
        if not wallet.path_of(person.key).exists():
            wallet.create_key(person.key, "patient" if is_patient else "practitioner", passphrase=None)
        people = self.client(person).people
        if is_registered(self.place(person.hospital), self.did(person)):
            return
        if is_patient:
            people.register()
        else:
            people.enrol(person.role)

    def catch_up(self, place: ClusterNode) -> int:
        """Wait until a node has all blocks that the others have now, and return that height.

        Raises:
            CareTraceError: it does not answer, or does not get them in time.
        """
        return catch_up(self.cluster, place)


def is_registered(place: ClusterNode, did: str) -> bool:
    """Return whether a node knows a person."""
    try:
        NodeClient(place.name, place.socket, _TIMEOUT_S).get(f"/v1/people/{quote(did)}", Json)
    except CareTraceError as error:
        if error.exit_code is Exit.NOT_FOUND:
            return False
        raise
    return True
