"""Sends histories to the pilot's nodes, as the systems of North and South do."""

import socket
import time
from base64 import b64encode
from contextlib import closing
from urllib.parse import urlencode
from zoneinfo import ZoneInfo

from caretrace.client.http import Json
from testnet.cluster import READY_TIMEOUT_S, Cluster, ClusterError
from testnet.fhir_client import FhirClient, service_client
from testnet.histories.ccda import summary_document
from testnet.histories.fhir import transaction_bundle, visit_updates
from testnet.histories.hl7 import adt_messages, visit_messages, without_offsets
from testnet.histories.model import NORTH, History, Person, Visit

_START_BLOCK = b"\x0b"
_END_BLOCK = b"\x1c\r"
_ACK_TIMEOUT_S = 30.0
_RESEND_S = 1.0
_POLL_S = 0.1


class MllpSender:
    """Sends as an integration engine does: one message at a time, and again after AR or a broken connection."""

    def __init__(self, address: str) -> None:
        """Connect to ``HOST:PORT`` when the first message is sent."""
        self._address = address
        self._connection: socket.socket | None = None

    def close(self) -> None:
        """Close the connection."""
        if self._connection:
            self._connection.close()
            self._connection = None

    def send(self, message: str) -> None:
        """Send a message until it gets AA.

        Raises:
            ClusterError: it is refused, or is not accepted in time.
        """
        deadline = time.monotonic() + READY_TIMEOUT_S
        control_id = message.split("|", 10)[9]
        while True:
            try:
                response = self._exchange(message)
                may_pass = response.startswith("MSA|AR|")
            except OSError as error:
                self.close()
                response = str(error)
                may_pass = True
            if response.split("|")[:3] == ["MSA", "AA", control_id]:
                return
            if not may_pass or time.monotonic() > deadline:
                raise ClusterError(f"{self._address} has not accepted the message {control_id}: {response}")
            time.sleep(_RESEND_S)

    def _exchange(self, message: str) -> str:
        """Return the MSA segment of the acknowledgement."""
        if self._connection is None:
            host, _, port = self._address.rpartition(":")
            self._connection = socket.create_connection((host, int(port)), _ACK_TIMEOUT_S)
        self._connection.sendall(_START_BLOCK + message.encode() + _END_BLOCK)
        received = b""
        while not received.endswith(_END_BLOCK):
            chunk = self._connection.recv(4096)
            if not chunk:
                raise ConnectionResetError("the connection was closed without an acknowledgement")
            received += chunk
        segments = received.removesuffix(_END_BLOCK).decode().split("\r")
        return next((each for each in segments if each.startswith("MSA|")), "the acknowledgement has no MSA")


def send_history(cluster: Cluster, history: History) -> None:
    """Send each visit to its hospital. Sending a history again adds nothing.

    Raises:
        CareTraceError: a node has refused a part of it.
    """
    for visit in history.visits:
        with closing(MllpSender(cluster.place(visit.hospital.name).mllp)) as feed:
            if visit.hospital == NORTH:
                _send_from_north(cluster, feed, history.person, visit)
            else:
                _send_from_south(cluster, feed, history, visit)


def _send_from_north(cluster: Cluster, feed: MllpSender, person: Person, visit: Visit) -> None:
    for message in visit_messages(person, visit):
        feed.send(without_offsets(message) if isinstance(visit.start.tzinfo, ZoneInfo) else message)
    with closing(service_client(cluster, cluster.place(NORTH.name))) as gateway:
        patient_id = await_chart(gateway, f"{NORTH.mrn_system}|{person.mrns[NORTH]}")["id"]
        if visit.summary:
            gateway.ask("/DocumentReference", document_reference(patient_id, summary_document(person, visit)))


def _send_from_south(cluster: Cluster, feed: MllpSender, history: History, visit: Visit) -> None:
    with closing(FhirClient(cluster.ehr_url, "none")) as ehr:
        for resources in visit_updates(history, visit):
            ehr.ask("", transaction_bundle(resources))
    for message in adt_messages(history.person, visit):
        feed.send(message)


def await_chart(gateway: FhirClient, mrn: str) -> Json:
    """Return the Patient with an MRN (``SYSTEM|VALUE``), once the node has carried out the admission.

    Raises:
        ClusterError: it does not do so in time.
    """
    deadline = time.monotonic() + READY_TIMEOUT_S
    while not (found := list(gateway.matches(f"/Patient?{urlencode({'identifier': mrn})}"))):
        if time.monotonic() > deadline:
            raise ClusterError(f"the MRN {mrn} has got no chart", hint="caretrace source problems")
        time.sleep(_POLL_S)
    return found[0]


def document_reference(patient_id: str, document: str) -> Json:
    """Return the resource in which a gateway takes a C-CDA document."""
    return {
        "resourceType": "DocumentReference",
        "status": "current",
        "subject": {"reference": f"Patient/{patient_id}"},
        "content": [{"attachment": {"contentType": "application/xml", "data": b64encode(document.encode()).decode()}}],
    }
