"""Whom an outcome concerns, and which pages prove a trail (docs/spec/trail.md)."""

import json
from contextlib import nullcontext

import msgspec
import pytest
from msgspec.structs import replace

from caretrace.merkle.list_tree import leaf_hash
from caretrace.protocol.access import (
    AccessDenied,
    AccessPermitted,
    AccessReceived,
    AccessServed,
    PermittedRead,
    ReadsDecided,
    RefusedRead,
)
from caretrace.protocol.block import Outcome, RawOutcome, Refused
from caretrace.protocol.codec import encode
from caretrace.protocol.genesis import load_file
from caretrace.protocol.receipt import ReceiptError
from caretrace.protocol.trail import (
    NO_TRAIL,
    TRAIL_PROOF,
    TrailEntry,
    TrailHead,
    TrailProof,
    concerned,
    needs_body,
    verify_head,
    verify_page,
)
from caretrace.protocol.transaction import transaction_id
from tests.support.given_state import BEN, GRANT, OTHER, PIA, RECORD, SAM
from tests.support.source_tree import ROOT
from tests.support.tables import table

VECTORS = ROOT / "tests" / "vectors"
BODY = b"the transaction's body"
ID = transaction_id(BODY)
READ = {"access": OTHER, "record": RECORD, "patient": PIA, "requester": BEN, "member": "south"}
PERMITTED = AccessPermitted(
    **READ, custodian="north", purpose="TREAT", consent=GRANT, study=None, until_ms=5, case=None
)
DENIED = AccessDenied(record=RECORD, patient=PIA, requester=BEN, member="south", purpose="TREAT", case=None)


def outcome(*events, code="ok"):
    return Outcome("transaction", ID, code, events)


@table("events, people", {"it names people": ([DENIED], {PIA, BEN}), "it names nothing": ([Refused("", "")], {SAM})})
def test_an_outcome_concerns_its_signer_only_if_it_names_nothing(events, people):
    assert {*concerned(events, SAM)} == people


ONE_OF_TWO_REFUSED = ReadsDecided(
    patient=PIA,
    requester=BEN,
    member="south",
    custodian="north",
    purpose="TREAT",
    case=None,
    permitted=(PermittedRead(OTHER, RECORD, GRANT, 5),),
    refused=(RefusedRead(OTHER, "consent.denied", "records"),),
)


@table(
    "happened, is_needed",
    {
        "no event": (outcome(), False),
        "a permitted read": (outcome(PERMITTED), False),
        "a served one": (outcome(AccessServed(**READ, custodian="north", purpose="TREAT")), False),
        "a received one": (outcome(AccessReceived(**READ)), False),
        "another event without an action": (outcome(DENIED), True),
        "a refusal, whatever its event": (outcome(PERMITTED, code="consent.denied"), True),
        "one of two reads is refused": (outcome(ONE_OF_TWO_REFUSED), True),
    },
)
def test_which_outcomes_need_their_transaction(happened, is_needed):
    assert needs_body(happened) == is_needed


def page_of(encoded, body=None, start=NO_TRAIL):
    """Return a page with one outcome, and the head to which it leads."""
    entries = (TrailEntry(1, 1000, encoded, body),)
    page = TrailProof(
        version=0, patient=PIA, head=None, skipped=start.count, digest=start.digest, entries=entries, next=None
    )
    return page, start.after(1, 1000, leaf_hash(encoded))


def of_newer_kind(code):
    return encode(RawOutcome("transaction", ID, code, (msgspec.Raw(encode(["later.event", 1])),)))


def changed(**fields):
    page, end = page_of(encode(outcome(PERMITTED)))
    return replace(page, **fields), end


@table(
    "page, end, is_valid",
    {
        "a first page": (*changed(), True),
        "a later one": (*page_of(encode(outcome(PERMITTED)), start=TrailHead(1, OTHER)), True),
        "another version": (*changed(version=1), False),
        "another patient's": (*changed(patient=SAM), False),
        "without its entry": (*changed(entries=()), False),
        "a first page with a digest": (*page_of(encode(outcome(PERMITTED)), start=TrailHead(0, OTHER)), False),
        "a refusal with its body": (*page_of(encode(outcome(DENIED, code="consent.denied")), BODY), True),
        "without it": (*page_of(encode(outcome(DENIED, code="consent.denied"))), False),
        "a body that is not needed": (*page_of(encode(outcome(PERMITTED)), BODY), False),
        "a newer event": (*page_of(of_newer_kind("ok")), True),
        "a newer event with its body": (*page_of(of_newer_kind("ok"), BODY), True),
        "a newer refusal without its body": (*page_of(of_newer_kind("consent.denied")), False),
    },
)
def test_which_pages_prove_a_trail(page, end, is_valid):
    with nullcontext() if is_valid else pytest.raises(ReceiptError):
        verify_page(page, PIA, end)


def test_the_newest_page_needs_a_signed_head():
    genesis = load_file((VECTORS / "genesis.json").read_bytes())
    vector = json.loads((VECTORS / "trail.json").read_text())
    older = TRAIL_PROOF.decode(bytes.fromhex(vector["pages"][1]))

    with pytest.raises(ReceiptError, match="no signed head"):
        verify_head(older, older.patient, genesis)
