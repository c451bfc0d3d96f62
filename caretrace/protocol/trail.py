"""Proves that no outcome is missing from a patient's trail (docs/spec/trail.md).

From protocol version 3 on, the state has a head for each patient: the number of outcomes that concern them, and a
running digest of these outcomes. A quorum signs the state. So the newest outcomes lead to the signed head, and each
older page leads to the beginning of the page after it.

Attack: a node leaves out, changes, moves or repeats an outcome. Then the digest differs.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Annotated

import msgspec

from caretrace.merkle.list_tree import digest, leaf_hash
from caretrace.protocol.access import AccessReceived, AccessServed, RecordsDisclosed
from caretrace.protocol.block import OUTCOME, Event, Header, Outcome, RawOutcome, single_outcomes
from caretrace.protocol.codec import Bytes32, DecodeError, Form, Uint, Value
from caretrace.protocol.declaring import Key, Table
from caretrace.protocol.epochs import Epochs
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.receipt import ReceiptError, verify_state_receipt
from caretrace.protocol.transaction import transaction_id

HEADS_SINCE = 3
"""The first protocol version whose state has the heads."""
HEAD_AGE_S_MAX = 600
"""A client that asks a node rejects an older head, because newer outcomes may be missing."""
TRAIL_PROOF_VERSION = 0
TRAIL_PROOF_BYTES_MAX = 256 << 20

# These fields of events never name a person. A new field is looked up among the patients unless it is listed here.
_THINGS = frozenset(
    {
        *("access", "accesses", "record", "records", "amends", "consent", "consents", "exclusion", "case"),
        *("disclosures", "outages"),
    }
)


class TrailHead(Value, frozen=True):
    """The number of outcomes in a patient's trail, and their running digest."""

    count: Uint
    digest: Bytes32

    def after(self, height: int, time_ms: int, leaf: bytes) -> TrailHead:
        """Return the head after one more outcome, given by its leaf hash and its block."""
        block = height.to_bytes(8, "big") + time_ms.to_bytes(8, "big")
        return TrailHead(self.count + 1, digest(b"CARETRACE/trail/1" + self.digest + block + leaf))


NO_TRAIL = TrailHead(0, bytes(32))
TRAIL_HEAD: Form[TrailHead] = Form(TrailHead, 64)
TRAIL_HEADS = Table(Key("trail").by_id("patient"), TrailHead, "The head of a patient's trail", default=NO_TRAIL)


class TrailEntry(Value, frozen=True):
    """An encoded outcome with its block. ``body`` is the body of its transaction, if ``needs_body`` says so."""

    height: Uint
    time_ms: Uint
    outcome: bytes
    body: bytes | None


class TrailProof(Value, frozen=True, tag="trail", kw_only=True):
    """A page of a trail: the entries after the first ``skipped``, whose running digest is ``digest``.

    ``head`` is the state receipt of the head on the newest page. ``next`` asks the same node for the older page.
    """

    version: Uint
    patient: Bytes32
    head: bytes | None
    skipped: Uint
    digest: Bytes32
    entries: Annotated[tuple[TrailEntry, ...], msgspec.Meta(max_length=1 << 22)]
    next: Uint | None

    @property
    def start(self) -> TrailHead:
        """The head before the first entry."""
        return TrailHead(self.skipped, self.digest)


TRAIL_PROOF: Form[TrailProof] = Form(TrailProof, TRAIL_PROOF_BYTES_MAX)


def is_trail_proof(data: bytes) -> bool:
    """Tell whether a file begins like the proof of a trail."""
    return data[1:7] == b"\xa5trail"


def named_in(events: Iterable[Event]) -> tuple[list[bytes], list[bytes]]:
    """Return the identifiers that events name: all, and those that may be of people."""
    subjects: list[bytes] = []
    people: list[bytes] = []
    for event in events:
        for field in event.subjects:
            if named := getattr(event, field):
                ids = (named,) if type(named) is bytes else named
                subjects += ids
                if field not in _THINGS:
                    people += ids
    return subjects, people


def subjects_of(events: Iterable[Event]) -> list[bytes]:
    """Return the identifiers that events name."""
    return named_in(events)[0]


def concerned(events: Sequence[Event], signer: bytes) -> list[bytes]:
    """Return whom an outcome concerns: the people that it names, or its first signer if it names nothing.

    From version 3 on, this decides both what a patient's head counts and what their trail shows. ``signer`` can be the
    subject under which the index lists the outcome, because an outcome that names nothing is listed under its signer.
    """
    subjects, people = named_in(events)
    return people if subjects else [signer]


_RAW_OUTCOME: Form[RawOutcome] = Form(RawOutcome, OUTCOME.size_bytes_max)


def needs_body(outcome: Outcome) -> bool:
    """Tell whether only the transaction says who did what: for refusals, and for events without an action."""
    if outcome.events and isinstance(outcome.events[0], RecordsDisclosed):
        return False
    return any(
        single.code != "ok" or not (event.action or isinstance(event, AccessServed | AccessReceived))
        for single in single_outcomes(outcome)
        for event in single.events[:1]
    )


@dataclass(frozen=True, slots=True)
class SignedHead:
    """A patient's head after the block of ``header``."""

    head: TrailHead
    header: Header


def verify_head(proof: TrailProof, patient: bytes, genesis: Genesis, epochs: Epochs | None = None) -> SignedHead:
    """Verify the head of the newest page. The caller checks its age, and that its protocol version has heads.

    Raises:
        ReceiptError: names the step that failed.
    """
    if proof.head is None:
        raise ReceiptError("the audit trail's proof has no signed head")
    state = verify_state_receipt(proof.head, genesis, epochs)
    if state.key != TRAIL_HEADS.key(patient):
        raise ReceiptError("the head belongs to another trail")
    return SignedHead(NO_TRAIL if state.value is None else TRAIL_HEADS.decode(state.value), state.header)


def verify_page(proof: TrailProof, patient: bytes, end: TrailHead) -> None:
    """Verify that a page leads to ``end``: the verified head, or the start of the verified page after it.

    Raises:
        ReceiptError: names the step that failed. Then do not trust anything in the page.
    """
    if proof.version != TRAIL_PROOF_VERSION:
        raise ReceiptError(f"version {proof.version} of the proof is not known here")
    if proof.patient != patient:
        raise ReceiptError("the proof belongs to another trail")
    reached = proof.start
    for entry in proof.entries:
        reached = reached.after(entry.height, entry.time_ms, leaf_hash(entry.outcome))
    if reached != end or (not proof.skipped and proof.start != NO_TRAIL):
        raise ReceiptError("an outcome is missing, changed, repeated or in another place")
    for entry in proof.entries:
        try:
            outcome, unknown = _RAW_OUTCOME.decode(entry.outcome).known()
        except DecodeError as error:
            raise ReceiptError(f"an outcome cannot be read: {error}") from None
        found = None if entry.body is None else transaction_id(entry.body)
        # Only a newer program knows whether a newer event needs its transaction.
        has_body = found is not None or outcome.code != "ok" if unknown else needs_body(outcome)
        if found != (outcome.id if has_body else None):
            raise ReceiptError(f"the transaction {outcome.id.hex()} is missing or changed")
