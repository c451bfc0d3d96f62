"""The patients and practitioners of a benchmark, and the transactions that they sign."""

import os
import time
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import count

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json, NodeClient
from caretrace.keys.did import encode_did
from caretrace.keys.keyfile import public_key
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.codec import Value
from caretrace.protocol.consent import Grant, Period, Provision
from caretrace.protocol.ids import IdKind
from caretrace.protocol.people import EnrolPractitioner, RegisterPatient
from caretrace.protocol.signatures import public_key_of
from caretrace.protocol.transaction import encode_body, encode_envelope, sign_body

_PRACTITIONERS_PER_NODE = 8
_LIFETIME_S = 600
_ENROLLED_S = 365 * 24 * 3600  # Nodes raise an alarm in the last 30 days.


@dataclass(frozen=True, slots=True)
class BenchSigner:
    """A key pair, and the member that pays for its transactions."""

    seed: bytes
    key: bytes
    member: str


@dataclass(frozen=True, slots=True)
class BenchPopulation:
    """Everyone who signs, and each patient's record."""

    chain_id: bytes
    patients: tuple[BenchSigner, ...]
    practitioners: tuple[BenchSigner, ...]
    records: tuple[bytes, ...]


def make_bench_signer(member: str) -> BenchSigner:
    """Create a key for somebody whom ``member`` registers or enrols."""
    seed = os.urandom(32)
    return BenchSigner(seed, public_key_of(seed), member)


def make_signed_envelope(chain_id: bytes, person: BenchSigner, method: str, arguments: Value) -> bytes:
    """Sign a transaction that needs one signature."""
    not_after_s = int(time.time()) + _LIFETIME_S
    body = encode_body(chain_id, os.urandom(16), not_after_s, person.member, [person.key], method, arguments)
    return encode_envelope(body, [sign_body(body, person.seed)])


def make_sponsored_envelope(
    chain_id: bytes, node: NodeClient, service_key: bytes, person: BenchSigner, method: str, arguments: Value
) -> bytes:
    """Sign a transaction and have the member's node add its signature."""
    not_after_s = int(time.time()) + _LIFETIME_S
    signers = [person.key, service_key]
    body = encode_body(chain_id, os.urandom(16), not_after_s, person.member, signers, method, arguments)
    mine = sign_body(body, person.seed)
    theirs = node.post_msgpack("/v1/sponsor", [body, [mine]], Json)["signature"]
    return encode_envelope(body, [mine, bytes.fromhex(theirs)])


def typical_grant_to(practitioner: bytes) -> Grant:
    """Return a typical consent: one practitioner may read laboratory results for treatment, for thirty days."""
    period = Period(None, int(time.time()) + 30 * 24 * 3600)
    provision = Provision(
        effect="permit",
        period=period,
        practitioners=(practitioner,),
        actions=("read",),
        purposes=("TREAT",),
        categories=("laboratory",),
    )
    return Grant(provision, None)


def forged_grant(chain_id: bytes, patient: BenchSigner, forger: BenchSigner) -> bytes:
    """Return a consent for all records in a patient's name, signed with the key of the practitioner whom it permits."""
    everything = Provision(effect="permit", practitioners=(forger.key,), actions=("read",), purposes=("TREAT",))
    return make_signed_envelope(
        chain_id, BenchSigner(forger.seed, patient.key, patient.member), "consent.grant", Grant(everything, None)
    )


def register_member_population(
    chain_id: bytes, node: NodeClient, service_key: bytes, member: str, patients: int
) -> tuple[list[BenchSigner], list[BenchSigner]]:
    """Register one member's share of the patients, and its practitioners, and wait for the commit."""
    people = [make_bench_signer(member) for _ in range(patients)]
    staff = [make_bench_signer(member) for _ in range(_PRACTITIONERS_PER_NODE)]
    sealing_key = public_key("sealing", os.urandom(32))
    now_s = int(time.time())
    enrolment = EnrolPractitioner(sealing_key, "physician", now_s - 60, now_s + _ENROLLED_S)
    envelopes = [
        make_sponsored_envelope(chain_id, node, service_key, person, "identity.enrol_practitioner", enrolment)
        for person in staff
    ]
    registration = RegisterPatient(sealing_key)
    envelopes += [
        make_sponsored_envelope(chain_id, node, service_key, person, "identity.register_patient", registration)
        for person in people
    ]
    post_and_wait(node, envelopes)
    return people, staff


def add_records(node: NodeClient, patients: list[BenchSigner]) -> list[bytes]:
    """Add one small laboratory record for each patient; returns the records' ids after the commit."""
    records = []
    last = ""
    for patient in patients:
        response = node.post(
            f"/v1/records?patient={encode_did(patient.key)}&category=laboratory",
            {"resourceType": "Observation", "status": "final"},
            Json,
        )
        records.append(IdKind.RECORD.parse(response["record"]))
        last = response["transaction"]
    if last:
        node.get_bytes(f"/v1/transactions/{last}/receipt", wait_s=30)
    return records


def post_and_wait(node: NodeClient, envelopes: list[bytes]) -> None:
    """Submit envelopes and wait until the last one is committed.

    Raises:
        CareTraceError: one of them was refused.
    """
    for start in range(0, len(envelopes), 250):
        response = node.post_batch(envelopes[start : start + 250], Json)
        if response["refused"]:
            raise CareTraceError("bench.set_up", f"the network refused a set-up transaction: {response['refused'][0]}")
        for tx_id in response["transactions"][-1:]:
            node.get_bytes(f"/v1/transactions/{tx_id}/receipt", wait_s=30)


def generate_signed_workload(people: BenchPopulation, offset: int, step: int) -> Iterator[bytes]:
    """Sign transactions without end: alternately a grant, and a request that an earlier grant permits.

    Workers with the same ``step`` and different ``offset`` divide the patients between them.
    """
    patients = people.patients
    staff = people.practitioners
    for number in count():
        turn = offset + number * step
        index = turn % len(patients)
        practitioner = staff[(index + turn // len(patients)) % len(staff)]
        yield make_signed_envelope(
            people.chain_id, patients[index], "consent.grant", typical_grant_to(practitioner.key)
        )
        reader = staff[index % len(staff)]
        yield make_signed_envelope(
            people.chain_id, reader, "access.request", RequestAccess(people.records[index], "TREAT")
        )


def sign_initial_grants(people: BenchPopulation) -> list[bytes]:
    """Return each patient's grant to the practitioner who will request the record."""
    staff = people.practitioners
    return [
        make_signed_envelope(people.chain_id, patient, "consent.grant", typical_grant_to(staff[index % len(staff)].key))
        for index, patient in enumerate(people.patients)
    ]
