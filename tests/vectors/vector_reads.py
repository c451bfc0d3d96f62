"""Calls of protocol versions 2, 3, 6 and 9 about reads and emergencies, and their events. No block holds them."""

from typing import Any

from vector_primitives import derived_id, named_bytes, pack, sealing_public, sha256
from vector_transactions import (
    BLOCK_TIME_MS,
    CASE,
    CHAIN_ID,
    CONSENT,
    ORGANISATION,
    PATIENT,
    PHYSICIAN,
    RECORD,
    SECOND,
    SERVICE,
    make,
)

OTHER_RECORD = named_bytes("another record")
LOGIN = named_bytes("login")
REQUEST = make(
    "ask for two records", "south", [PHYSICIAN], "access.request/2", [[RECORD, OTHER_RECORD], "ETREAT", CASE, LOGIN]
)
ACCESS = derived_id(REQUEST.id, 0)
CALLS = [
    REQUEST,
    make("serve several accesses", "north", [SERVICE["north"]], "access.served/2", [[ACCESS]]),
    make("say that several records were read", "south", [PHYSICIAN], "access.received/2", [[ACCESS]]),
    make(
        "open an emergency by a login",
        "south",
        [PHYSICIAN, SECOND],
        "access.emergency/2",
        [PATIENT.public, "OVRER", ["laboratory"], [[PATIENT.public, named_bytes("words", 32) * 17 + bytes(16)]], LOGIN],
    ),
    make(
        "enrol a physician whose key the hospital keeps",
        "south",
        [PHYSICIAN, SERVICE["south"]],
        "identity.enrol_practitioner/2",
        [sealing_public("physician berg/sealing"), "physician", 1_767_225_600, 1_798_761_600, True],
    ),
]
FROM_VERSION_3 = [
    make(
        "agree to an emergency by a login", "east", [SECOND], "access.vouch", [PATIENT.public, PHYSICIAN.public, LOGIN]
    ),
    make(
        "propose that a member treats no patients",
        "north",
        [ORGANISATION["north"]],
        "network.propose/2",
        [["treating", "ministry", False], None],
    ),
    make(
        "propose treatment as a ground",
        "north",
        [ORGANISATION["north"]],
        "network.propose/2",
        [["treatment_ground", True], None],
    ),
    make(
        "propose a succession",
        "north",
        [ORGANISATION["north"]],
        "network.propose/2",
        [["succeed", "west", "north", False], None],
    ),
    make(
        "declare a treatment",
        "south",
        [SERVICE["south"]],
        "treatment.declare",
        [PATIENT.public, 1_800_000_000, 1_801_209_600, "inpatient"],
    ),
    make("end a treatment", "south", [SERVICE["south"]], "treatment.end", [PATIENT.public]),
]
DISCLOSE = make(
    "disclose two records",
    "south",
    [PHYSICIAN, SERVICE["north"]],
    "access.disclose",
    [[RECORD, OTHER_RECORD], "north", "TREAT", None, LOGIN],
)


def report(name: str, method: str, signers: list[Any], requested: str, arguments: list[Any]) -> Any:
    """A statement about a request that was signed without a quorum."""
    signing = [named_bytes(f"nonce of the request to {name}", 16), 1_800_000_000, "south", [k.public for k in signers]]
    body = pack([0, sha256(b"CARETRACE/outage/1", CHAIN_ID), *signing, requested, arguments])
    signatures = [key.sign(b"CARETRACE/tx/1" + sha256(body)) for key in signers]
    return make(name, "north", [SERVICE["north"]], method, [arguments, [*signing, signatures]])


REPORTS = [
    report(
        "report an emergency",
        "access.past_emergency",
        [PHYSICIAN],
        "access.emergency/2",
        [PATIENT.public, "OVRER", [], [[PATIENT.public, named_bytes("words", 32) * 17 + bytes(16)]], LOGIN],
    ),
    report(
        "report a read",
        "access.past_read",
        [PHYSICIAN, SERVICE["north"]],
        "access.disclose",
        [[RECORD], "north", "ETREAT", CASE, LOGIN],
    ),
]
WHO = [PATIENT.public, PHYSICIAN.public, "south"]
UNTIL_MS = BLOCK_TIME_MS + 600_000
EVENTS: list[Any] = [
    [
        "access.decided",
        *(*WHO, "north", "TREAT", None),
        [[ACCESS, RECORD, CONSENT, UNTIL_MS]],
        [[OTHER_RECORD, "record.erased", "record"]],
    ],
    ["access.served/2", *WHO, "north", "TREAT", None, [[ACCESS, RECORD]], [[OTHER_RECORD, "consent.denied", ""]]],
    ["access.received/2", *WHO, [[ACCESS, RECORD]]],
    ["access.disclosed", *WHO, "north", "TREAT", None, [RECORD, OTHER_RECORD], [[CONSENT, UNTIL_MS, [0, 1]]]],
    ["outage.noted", CASE, 1_800_000_000_000, "consent.denied"],
]
