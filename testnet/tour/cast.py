"""The people of the tour, and how they reach their hospitals."""

import threading
from typing import Any, NamedTuple

from caretrace.answers.consent import Consent
from caretrace.api import Client
from caretrace.client.http import NodeClient
from caretrace.keys.keyfile import KeyFile, load_key_file
from testnet.cluster import (
    READY_TIMEOUT_S,
    Cluster,
    ClusterNode,
    catch_up,
    start_node,
    wait_for_nodes,
    why_not_responding,
)
from testnet.demo_runner import DemoRunner
from testnet.people import PHYSICIAN_NAME, did_of, people_wallet_folder

_TIMEOUT_S = 30.0


class TourPersona(NamedTuple):
    """A test person. ``key`` is their name in the wallet, and ``hospital`` a position in the list of nodes."""

    key: str
    name: str
    role: str
    hospital: int


PATIENT = TourPersona("patient", "Ives Dummett", "patient", 0)
PHYSICIAN = TourPersona("practitioner", PHYSICIAN_NAME, "physician", 1)
VISITOR = TourPersona("novak", "Dr Lena Novak", "physician", -2)
"""The physician of the tour's steps. The week gives her no consent."""
RESCUER = TourPersona("haddad", "Dr Amira Haddad", "physician", -1)
PHARMACIST = TourPersona("lindqvist", "Sven Lindqvist", "pharmacist", 0)


class TourActors:
    """Lets the test people act on one network."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.uninterrupted = threading.Lock()
        """The process takes this lock before it ends, so it starts no node afterwards, and leaves no forged ledger."""

    def place(self, position: int) -> ClusterNode:
        """Return a node by its position. In a small network, several positions have the same node."""
        return self.cluster.places[position % len(self.cluster.places)]

    def node(self, place: ClusterNode) -> NodeClient:
        """Return the operator's connection to a node."""
        return NodeClient(place.name, place.socket, _TIMEOUT_S)

    def did(self, person: TourPersona) -> str:
        """Return a person's DID."""
        return did_of(self.cluster, person.key)

    def key_file(self, person: TourPersona) -> KeyFile:
        """Return a person's keys, which have no passphrase."""
        return load_key_file(people_wallet_folder(self.cluster) / f"{person.key}.key")

    def client(self, person: TourPersona) -> Client:
        """Return a person's client, once their hospital has the newest block."""
        place = self.place(person.hospital)
        self.catch_up(place)
        return Client(place.home, people_wallet_folder(self.cluster), signer=person.key)

    def run(self, place: ClusterNode, *arguments: str) -> dict[str, Any]:
        """Run an operator's command at a hospital, once it has the newest block."""
        self.catch_up(place)
        options = ("--node", place.name, "--wallet", str(people_wallet_folder(self.cluster)))
        return DemoRunner(self.cluster.folder).run(*arguments, *options)

    def consents_for(self, reader: TourPersona) -> list[Consent]:
        """Return the patient's active consents that name a practitioner, the newest first."""
        return [
            each
            for each in self.client(PATIENT).consents.of_patient()
            if (each.kind, each.status) == ("consent", "active") and self.did(reader) in each.provision.practitioners
        ]

    def catch_up(self, place: ClusterNode) -> int:
        """Wait until a node has all blocks that the others have now, and return that height.

        Raises:
            CareTraceError: it does not answer, or does not get them in time.
        """
        return catch_up(self.cluster, place)

    def start(self, *places: ClusterNode) -> None:
        """Start those of these nodes that do not run, and wait until they answer."""
        with self.uninterrupted:
            for place in places:
                if place.pid is None:
                    start_node(place)
        wait_for_nodes(places, why_not_responding, READY_TIMEOUT_S)
