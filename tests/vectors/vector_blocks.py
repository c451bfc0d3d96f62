"""One block: its outcomes, result, header, votes, certificates and receipts (docs/spec/block.md, receipt.md)."""

import struct
from typing import Any, NamedTuple

import vector_people as people
import vector_products as products
import vector_reads as reads
import vector_records as records
import vector_rights as rights
import vector_studies as studies
import vector_transactions as tx
from vector_genesis import CHAIN_ID, FIRST_DIGEST, VALIDATORS, VALIDATORS_HASH
from vector_primitives import ZERO_DIGEST, derived_id, leaf_hash, named_bytes, pack, path, root, sha256, shown

PATIENT = tx.PATIENT.public
PHYSICIAN = tx.PHYSICIAN.public
ACCESS = derived_id(tx.REQUEST.id, 0)
EXCLUSION = derived_id(tx.EXCLUDE.id, 0)
PERMITTED = [ACCESS, tx.RECORD, PATIENT, PHYSICIAN, "south", "north", "TREAT"]
CITED = derived_id(tx.CITE.id, 0)
ADMISSION = derived_id(tx.PROPOSE_ADMISSION.id, 0)
NODE_KEY = tx.REPLACE_KEYS.arguments[0]
ENCRYPTION_KEY = tx.REPLACE_KEYS.arguments[2]
UNTIL_MS = tx.BLOCK_TIME_MS + 600_000
ASKED = [rights.ASKED, PATIENT, PHYSICIAN]
REFUSED = ["refused", "purpose", "no consent permits this"]

# Beside each transaction what the ledger says of it: the code, and the events.
SAID: list[tuple[str, list[Any]]] = [
    ("ok", [["practitioner.revoked", PHYSICIAN, "south"]]),
    ("ok", [["consent.revoked", tx.CONSENT, PATIENT, None]]),
    ("ok", [["consent.excluded", EXCLUSION, PATIENT, tx.STRANGER.public]]),
    (
        "ok",
        [
            ["member.keys_replaced", "west", tx.ORGANISATION["west"].public, NODE_KEY, None, ENCRYPTION_KEY],
            ["validators.changed", 1],
        ],
    ),
    (
        "ok",
        [
            ["emergency.reviewed", tx.CASE, PATIENT, PHYSICIAN, "south", "north", "unjustified"],
            ["notice.given", tx.CASE, "south", tx.ORGANISATION["south"].public],
        ],
    ),
    ("ok", [["patient.registered", PATIENT, "north"]]),
    ("ok", [["practitioner.enrolled", PHYSICIAN, "south", "physician", 1_767_225_600, 1_798_761_600]]),
    ("ok", [["record.registered", tx.RECORD, PATIENT, "north", "laboratory"]]),
    ("ok", [["consent.granted", tx.CONSENT, PATIENT, None]]),
    ("ok", [["consent.granted", derived_id(tx.GRANT_EVERYTHING.id, 0), PATIENT, None]]),
    ("ok", [["consent.exclusion_ended", EXCLUSION, PATIENT, None]]),
    ("ok", [["access.permitted", *PERMITTED, tx.CONSENT, None, UNTIL_MS, None]]),
    ("consent.denied", [["access.denied", tx.RECORD, PATIENT, PHYSICIAN, "south", "HRESCH", None], REFUSED]),
    ("ok", [["access.served", *PERMITTED]]),
    ("ok", [["access.received", ACCESS, tx.RECORD, PATIENT, PHYSICIAN, "south"]]),
    (
        "ok",
        [
            [
                "emergency.opened",
                *(tx.CASE, PATIENT, PHYSICIAN, "south", "OVRER", ["laboratory", "allergy"], tx.SECOND.public),
                *(tx.BLOCK_TIME_MS + 14_400_000, tx.BLOCK_TIME_MS + 259_200_000),
            ],
            ["notice.given", tx.CASE, "south", tx.ORGANISATION["south"].public],
            ["notice.given", tx.CASE, "north", tx.ORGANISATION["north"].public],
        ],
    ),
    ("ok", [["access.permitted", CITED, *PERMITTED[1:6], "ETREAT", None, None, UNTIL_MS, tx.CASE]]),
    (
        "identity.unknown",
        [["emergency.denied", PATIENT, tx.STRANGER.public, "south", "OVRPJ"], ["refused", "signers", "nobody"]],
    ),
    ("ok", [["proposal.made", ADMISSION, "north", "admit", "harbour"]]),
    (
        "ok",
        [
            ["proposal.made", derived_id(tx.PROPOSE_ROLE.id, 0), "south", "role", "west"],
            ["proposal.ended", derived_id(tx.PROPOSE_ROLE.id, 0), "accepted"],
            ["member.changed", "west", tx.ORGANISATION["west"].public, ["observer"]],
        ],
    ),
    (
        "ok",
        [
            ["proposal.made", derived_id(tx.PROPOSE_REMOVAL.id, 0), "east", "remove", "ministry"],
            ["member.changed", "ministry", tx.ORGANISATION["ministry"].public, []],
        ],
    ),
    (
        "ok",
        [
            ["proposal.voted", ADMISSION, "east", False],
            ["proposal.ended", ADMISSION, "rejected"],
            ["proposal.ended", ADMISSION, "expired"],
            ["proposal.ended", ADMISSION, "overtaken"],
        ],
    ),
    ("ok", [["network.equivocation", tx.EVIDENCE_ID, tx.EQUIVOCATOR.name, "north", *tx.EQUIVOCATION]]),
]
CALLS = [
    *people.URGENT,
    *studies.URGENT,
    *products.URGENT,
    *records.URGENT,
    *((made, *said) for made, said in zip(tx.IN_BLOCK, SAID, strict=True)),
    *people.ORDINARY,
    *studies.ORDINARY,
    *products.ORDINARY,
    *records.ORDINARY,
]
IN_BLOCK = [made for made, _, _ in CALLS]
FROM_TRANSACTIONS = [["transaction", made.id, code, events] for made, code, events in CALLS]
URGENT_COUNT = 5 + len(people.URGENT) + len(studies.URGENT) + len(products.URGENT) + len(records.URGENT)
DUE = ["due", named_bytes("due work"), "ok", []]
# In the order of execution: urgent calls, then due work, then the rest.
OUTCOMES = [*FROM_TRANSACTIONS[:URGENT_COUNT], DUE, *FROM_TRANSACTIONS[URGENT_COUNT:]]
OWN_READING = [
    "transaction",
    tx.FOUR_SIGNERS.id,
    "ok",
    [["access.permitted", ACCESS, tx.RECORD, PATIENT, PATIENT, "north", "north", "PATRQT", None, None, UNTIL_MS, None]],
]
REFUSED_BY_VERSION_1 = [
    "transaction",
    tx.FOUR_SIGNERS.id,
    "product.not_holder",
    [["call.refused", "holding", [["shipped", tx.CONSENT.hex()], ["most", 64]]]],
]
EVENTS_OF_VERSION_1 = [
    "transaction",
    tx.FOUR_SIGNERS.id,
    "ok",
    [
        ["correction.requested", tx.RECORD, PATIENT, None, "north"],
        ["correction.refused", tx.RECORD, PATIENT, "north"],
        ["guardian.appointed", PATIENT, PHYSICIAN, "north", "south", ["read", "consent"], 1_798_761_600],
        ["guardian.ended", PATIENT, PHYSICIAN, "north"],
        ["access.listed", PATIENT, PHYSICIAN, "south"],
        ["record.released", tx.RECORD, PATIENT, PHYSICIAN, "north"],
        ["product.split", ACCESS, [tx.CONSENT], True],
        ["product.restored", tx.CONSENT, ACCESS, [tx.RECORD], 2],
        ["product.withdrawn", tx.CONSENT, "north", "00614141123452", "A-17", 20],
    ],
]

EVENTS_OF_VERSION_2 = [
    "transaction",
    reads.REQUEST.id,
    "ok",
    [
        *reads.EVENTS,
        [
            "consent.requested",
            *ASKED,
            "south",
            "TREAT",
            ["laboratory"],
            1_798_761_600,
            tx.BLOCK_TIME_MS + 1_209_600_000,
        ],
        ["consent.request_granted", *ASKED, tx.CONSENT],
        ["consent.request_declined", *ASKED, tx.STRANGER.public],
    ],
]

TX_LEAVES = [made.leaf for made in IN_BLOCK]
EVENTS_OF_VERSION_3 = [
    *EVENTS_OF_VERSION_2[:3],
    [
        ["record.added_again", named_bytes("record added again"), PATIENT, "north", "laboratory", tx.RECORD],
        ["access.denied_often", PATIENT, 64],
        *studies.EVENTS_OF_VERSION_3,
        ["emergency.vouched", PATIENT, PHYSICIAN, tx.SECOND.public, "east", tx.BLOCK_TIME_MS + 900_000],
        ["member.treating", "west", tx.ORGANISATION["west"].public, False],
        ["member.succeeded", "west", tx.ORGANISATION["west"].public, "east", tx.ORGANISATION["east"].public],
        ["patient.moved", PATIENT, "east", "north", None],
        ["practitioner.moved", PHYSICIAN, "west", "south"],
        ["consent.followed", PATIENT, PHYSICIAN, "west", None],
        ["consent.stopped", PATIENT, None],
        ["record.taken_back", tx.RECORD, PATIENT, "south", None],
        ["labels.released", PATIENT, "north", "south"],
        ["log.sealed", "north", 7, named_bytes("root of a log")],
        ["treatment.declared", PATIENT, "south", 1_800_000_000, 1_801_209_600, "inpatient"],
        ["treatment.ended", PATIENT, "south"],
        ["network.treatment_ground", True],
        ["call.signed_by", PATIENT],
        ["member.officers", "west", tx.ORGANISATION["west"].public, [tx.SECOND.public], 1, tx.BLOCK_TIME_MS],
        ["member.seat_offered", "west", tx.ORGANISATION["west"].public, tx.BLOCK_TIME_MS + 1_209_600_000],
        *products.EVENTS_OF_VERSION_3,
    ],
]
OUTCOME_LEAVES = [leaf_hash(pack(outcome)) for outcome in OUTCOMES]
RESULT_FIELDS = [named_bytes("state root"), root(OUTCOME_LEAVES), len(OUTCOMES), VALIDATORS_HASH]
RESULT = pack(RESULT_FIELDS)
RESULT_DIGEST = sha256(b"CARETRACE/result/1", RESULT)

EPOCH = 0
HEIGHT = 3
VIEW = 1
# Digest and result of the blocks below; those of heights 1 and 2 stand for blocks that are not shown.
HISTORY = [
    (FIRST_DIGEST, named_bytes("result 0")),
    (named_bytes("digest 1"), named_bytes("result 1")),
    (named_bytes("digest 2"), named_bytes("result 2")),
]
HISTORY_LEAVES = [leaf_hash(digest + result) for digest, result in HISTORY]
PRIMARY = (VIEW + HEIGHT // 64) % len(VALIDATORS)
HEADER_FIELDS = {
    "version": 0,
    "chain_id": CHAIN_ID,
    "epoch": EPOCH,
    "height": HEIGHT,
    "parent": HISTORY[-1][0],
    "parent_result": HISTORY[-1][1],
    "time_ms": tx.BLOCK_TIME_MS,
    "proposer": VALIDATORS[PRIMARY].name,
    "first_view": VIEW,
    "tx_root": root(TX_LEAVES),
    "tx_count": len(TX_LEAVES),
    "tx_bytes": sum(len(made.envelope) for made in IN_BLOCK),
    "validators_hash": VALIDATORS_HASH,
    "history_root": root(HISTORY_LEAVES),
}
HEADER = pack(list(HEADER_FIELDS.values()))
DIGEST = sha256(b"CARETRACE/header/1", HEADER)
PROPOSAL = 1
PREPARE = 2
COMMIT = 3


class Vote(NamedTuple):
    """One validator's signature over one statement."""

    position: int
    preimage: bytes
    signature: bytes


def vote(position: int, vote_type: int) -> Vote:
    numbers = struct.pack(">QBQQ", EPOCH, vote_type, VIEW, HEIGHT)
    result = RESULT_DIGEST if vote_type == COMMIT else ZERO_DIGEST
    preimage = b"CARETRACE/vote/1" + CHAIN_ID + numbers + DIGEST + result
    return Vote(position, preimage, VALIDATORS[position].node.sign(preimage))


def certificate(votes: list[Vote], result: bytes) -> list[Any]:
    positions = [vote.position for vote in votes]
    signatures = [vote.signature for vote in votes]
    return [EPOCH, VIEW, HEIGHT, DIGEST, result, positions, signatures]


PROPOSAL_VOTE = vote(PRIMARY, PROPOSAL)
PREPARED = certificate([vote(0, PREPARE), PROPOSAL_VOTE, vote(3, PREPARE)], ZERO_DIGEST)
COMMITTED = certificate([vote(1, COMMIT), vote(2, COMMIT), vote(3, COMMIT)], RESULT_DIGEST)


def receipt(made: tx.Made) -> bytes:
    tx_index = IN_BLOCK.index(made)
    outcome_index = tx_index if tx_index < URGENT_COUNT else tx_index + 1
    return pack(
        [
            0,
            made.envelope,
            tx_index,
            path(tx_index, TX_LEAVES),
            OUTCOMES[outcome_index],
            outcome_index,
            path(outcome_index, OUTCOME_LEAVES),
            [named_bytes("state root"), root(OUTCOME_LEAVES), len(OUTCOMES), VALIDATORS_HASH],
            list(HEADER_FIELDS.values()),
            COMMITTED,
        ]
    )


def block() -> dict[str, Any]:
    votes = [("proposal", PROPOSAL, PROPOSAL_VOTE), ("prepare", PREPARE, vote(0, PREPARE))]
    votes.append(("commit", COMMIT, vote(2, COMMIT)))
    return {
        "transactions": [made.name for made in IN_BLOCK],
        "tx_leaves": [leaf.hex() for leaf in TX_LEAVES],
        "outcomes": [
            {"fields": shown(outcome), "encoded": pack(outcome).hex(), "leaf": leaf_hash(pack(outcome)).hex()}
            for outcome in OUTCOMES
        ],
        "outcome_outside_the_block": {"fields": shown(OWN_READING), "encoded": pack(OWN_READING).hex()},
        "outcome_of_version_1": {"fields": shown(REFUSED_BY_VERSION_1), "encoded": pack(REFUSED_BY_VERSION_1).hex()},
        "events_of_version_1": {"fields": shown(EVENTS_OF_VERSION_1), "encoded": pack(EVENTS_OF_VERSION_1).hex()},
        "events_of_version_2": {"fields": shown(EVENTS_OF_VERSION_2), "encoded": pack(EVENTS_OF_VERSION_2).hex()},
        "events_of_version_3": {"fields": shown(EVENTS_OF_VERSION_3), "encoded": pack(EVENTS_OF_VERSION_3).hex()},
        "result": {"encoded": RESULT.hex(), "digest": RESULT_DIGEST.hex()},
        "history": [{"digest": digest.hex(), "result": result.hex()} for digest, result in HISTORY],
        "header": {"fields": shown(HEADER_FIELDS), "encoded": HEADER.hex(), "digest": DIGEST.hex()},
        "votes": [
            {
                "name": name,
                "type": number,
                "position": made.position,
                "validator": VALIDATORS[made.position].name,
                "preimage": made.preimage.hex(),
                "signature": made.signature.hex(),
            }
            for name, number, made in votes
        ],
        "prepared_certificate": pack(PREPARED).hex(),
        "commit_certificate": pack(COMMITTED).hex(),
    }
