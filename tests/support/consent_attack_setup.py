"""A patient with a record, and people whom any member enrols, by raw calls: what attacks on a patient's will need."""

import secrets
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import cycle

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json, NodeClient
from caretrace.keys.did import encode_did
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.codec import Value, parse_typed_id, typed_id
from caretrace.protocol.consent import Grant, Period
from caretrace.protocol.people import EnrolPractitioner, RegisterPatient
from caretrace.protocol.transaction import derived_id
from tests.support.chain import SEALING_KEY
from tests.support.raw_transactions import OPEN, Caller, ordered, provision, service_seed, signed_together
from tests.support.running_network import RunningNetwork, lapsed, until

BATCH = 250
DAY_S = 24 * 3600


@dataclass(frozen=True)
class Ward:
    """A patient whom no other test knows, and a record of hers at her hospital."""

    network: RunningNetwork
    patient: Caller
    record: bytes

    def grant(self, who: Caller, uses: int | None = None, period: Period = OPEN) -> bytes:
        """Let somebody read, by the patient's will; returns the consent."""
        terms = Grant(provision(roles=(), practitioners=(who.key,), period=period), uses)
        return made_by(self.network, self.patient.call("consent.grant", terms))

    def request(self, who: Caller) -> bytes:
        """The envelope by which somebody asks to read."""
        return who.call("access.request", RequestAccess(self.record, "TREAT"))

    def permit(self, who: Caller) -> bytes:
        """Let somebody ask for what is granted; returns the permit, which their own hospital's node knows then."""
        return made_by(self.network, self.request(who), who.payer)

    def lapsed_permit(self, who: Caller) -> bytes:
        """Let somebody ask under a consent that ends soon, and wait until it has; returns the permit."""

        def permit(end_s: int) -> bytes | None:
            terms = Grant(provision(roles=(), practitioners=(who.key,), period=Period(None, end_s)), None)
            calls = self.patient.call("consent.grant", terms), self.request(who)
            granted, asked = (ordered(self.network, who.payer, call) for call in calls)
            return derived_id(asked.transaction.id) if granted.outcome.code == asked.outcome.code == "ok" else None

        return lapsed(permit)

    def came_of(self, *askers: Caller) -> Counter[str]:
        """What the record's trail says came of these people's requests, alike on every node.

        Denials are limited by the hour of block time, so of them it says how many stand in the fullest hour.
        """
        until(self.network.is_level)
        path = f"/v1/audit/records/{typed_id('r', self.record)}"
        first, *others = (self.network.node(name).get(path, Json)["entries"] for name in self.network.names)
        assert all(trail == first for trail in others)
        dids = {encode_did(asker.key) for asker in askers}
        mine = [entry for entry in first if entry["action"] == "read" and entry["actor"] in dids]
        by_hour = Counter(entry["time"][: len("2026-11-03T02")] for entry in mine if entry["code"] == "consent.denied")
        came = Counter(entry["code"] for entry in mine)
        came["consent.denied"] = max(by_hour.values())
        return came


def admitted(network: RunningNetwork, member: str = "north") -> Ward:
    """A new patient of a member's, with a record there."""
    patient = newcomer(network, member, "identity.register_patient", RegisterPatient(SEALING_KEY))
    network.settle()
    return Ward(network, patient, parse_typed_id("r", network.add_record(encode_did(patient.key), member)))


def newcomer(network: RunningNetwork, member: str, method: str, arguments: Value, seed: bytes = b"") -> Caller:
    """Somebody new, for whom a member vouches with its service key."""
    seed = seed or secrets.token_bytes(32)
    envelope = signed_together(network, member, (seed, service_seed(network, member)), method, arguments)
    assert ordered(network, "west", envelope).outcome.code == "ok"
    return Caller(seed, network.genesis.chain_id, member)


def enrolment(role: str = "physician") -> EnrolPractitioner:
    return EnrolPractitioner(SEALING_KEY, role, 0, int(time.time()) + DAY_S)


def physician(network: RunningNetwork, member: str = "south") -> Caller:
    """A physician whom a member has just enrolled."""
    return newcomer(network, member, "identity.enrol_practitioner", enrolment())


def made_by(network: RunningNetwork, envelope: bytes, node: str = "west") -> bytes:
    """Have a call ordered that must be carried out; returns the id of what it made."""
    proven = ordered(network, node, envelope)
    assert proven.outcome.code == "ok"
    return derived_id(proven.transaction.id)


def at_once(network: RunningNetwork, envelopes: Sequence[bytes]) -> None:
    """Hand many envelopes in, to all nodes at the same time, and wait until none of them waits any more."""
    # A node that has not yet heard of who signs would turn all of them away.
    until(network.is_level)
    parts = [envelopes[place : place + BATCH] for place in range(0, len(envelopes), BATCH)]
    with ThreadPoolExecutor(len(parts)) as threads:
        codes = set(threads.map(refusals_of, (network.node(name) for name in cycle(network.names)), parts))
    # At the door it is by the same rule as in a block.
    assert set().union(*codes) <= {"access.denied_too_often"}
    until(network.is_level)


def refusals_of(node: NodeClient, envelopes: Sequence[bytes]) -> frozenset[str]:
    """Hand envelopes to a node; the codes by which it refuses some of them at once."""
    try:
        answer = node.post_msgpack("/v1/transactions", envelopes, Json)
    except CareTraceError as error:
        return frozenset({error.code})
    return frozenset(refused["code"] for refused in answer["refused"])


def key_refusal(network: RunningNetwork, access: bytes, node: str = "south") -> str:
    """Ask a node for the key of a permit; the code by which it is withheld, or empty."""
    try:
        network.node(node).post(f"/v1/accesses/{typed_id('a', access)}/key", {}, Json)
    except CareTraceError as error:
        return error.code
    return ""
