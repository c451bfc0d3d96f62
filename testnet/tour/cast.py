"""The people of the tour, and how they reach their hospitals."""

import threading
import time
from contextlib import suppress
from typing import Any, NamedTuple

from caretrace.answers.consent import Consent
from caretrace.answers.status import Status
from caretrace.api import Client
from caretrace.client.errors import UnreachableError
from caretrace.client.http import Node
from caretrace.keys.keyfile import KeyFile, load_key_file
from testnet.cluster import READY_TIMEOUT_S, Cluster, ClusterError, NodePlace, start_node, wait_for, why_not_up
from testnet.demo_runner import DemoRunner
from testnet.people import PHYSICIAN_NAME, did_of, wallet_of

_TIMEOUT_S = 30.0
_OTHERS_S = 5.0
_LOOK_S = 0.05


class Character(NamedTuple):
    """A test person. ``key`` is their name in the wallet, and ``hospital`` a position in the list of nodes."""

    key: str
    name: str
    role: str
    hospital: int


PATIENT = Character("patient", "Ives Dummett", "patient", 0)
PHYSICIAN = Character("practitioner", PHYSICIAN_NAME, "physician", 1)
VISITOR = Character("novak", "Dr Lena Novak", "physician", -2)
"""The physician of the tour's steps. The week gives her no consent."""
RESCUER = Character("haddad", "Dr Amira Haddad", "physician", -1)
PHARMACIST = Character("lindqvist", "Sven Lindqvist", "pharmacist", 0)


class Cast:
    """Lets the test people act on one network."""

    def __init__(self, cluster: Cluster) -> None:
        """Use a network that has test people."""
        self.cluster = cluster
        self.uninterrupted = threading.Lock()
        """The process takes this lock before it ends, so it starts no node afterwards, and leaves no forged ledger."""

    def place(self, position: int) -> NodePlace:
        """Return a node by its position. In a small network, several positions have the same node."""
        return self.cluster.places[position % len(self.cluster.places)]

    def node(self, place: NodePlace, timeout_s: float = _TIMEOUT_S) -> Node:
        """Return the operator's connection to a node."""
        return Node(place.name, place.socket, timeout_s)

    def did(self, person: Character) -> str:
        """Return a person's DID."""
        return did_of(self.cluster, person.key)

    def key_file(self, person: Character) -> KeyFile:
        """Return a person's keys, which have no passphrase."""
        return load_key_file(wallet_of(self.cluster) / f"{person.key}.key")

    def client(self, person: Character) -> Client:
        """Return a person's client, once their hospital has the newest block."""
        place = self.place(person.hospital)
        self.catch_up(place)
        return Client(place.home, wallet_of(self.cluster), signer=person.key)

    def run(self, place: NodePlace, *arguments: str) -> dict[str, Any]:
        """Run an operator's command at a hospital, once it has the newest block."""
        self.catch_up(place)
        options = ("--node", place.name, "--wallet", str(wallet_of(self.cluster)))
        return DemoRunner(self.cluster.folder).run(*arguments, *options)

    def consents_for(self, reader: Character) -> list[Consent]:
        """Return the patient's active consents that name a practitioner, the newest first."""
        return [
            each
            for each in self.client(PATIENT).consents.of_patient()
            if (each.kind, each.status) == ("consent", "active") and self.did(reader) in each.provision.practitioners
        ]

    def catch_up(self, place: NodePlace) -> int:
        """Wait until a node has all blocks that the others have now, and return that height.

        Raises:
            CareTraceError: it does not answer, or does not get them in time.
        """
        newest = 0
        for other in self.cluster.places:
            with suppress(UnreachableError):  # Somebody has stopped or frozen it.
                newest = max(newest, self.node(other, _OTHERS_S).get("/v1/status", Status).height)
        deadline = time.monotonic() + READY_TIMEOUT_S
        while (height := self.node(place).get("/v1/status", Status).height) < newest:
            if time.monotonic() > deadline:
                raise ClusterError(f"{place.name} is at block {height} of {newest}")
            time.sleep(_LOOK_S)
        return newest

    def start(self, *places: NodePlace) -> None:
        """Start those of these nodes that do not run, and wait until they answer."""
        with self.uninterrupted:
            for place in places:
                if place.pid is None:
                    start_node(place)
        wait_for(places, why_not_up, READY_TIMEOUT_S)
