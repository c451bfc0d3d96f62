import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.block import OUTCOME
from caretrace.protocol.consent import Revoke
from caretrace.protocol.genesis import load_file
from caretrace.protocol.people import RegisterPatient
from caretrace.protocol.receipt import ReceiptError, verify_state_receipt
from caretrace.protocol.trail import NO_TRAIL, TRAIL_HEADS, TRAIL_PROOF, verify_head, verify_page
from caretrace.protocol.transaction import decode_transaction
from node.ledger.contracts.members import genesis_state
from node.ledger.execution.transition import execute_block, trail_index_entries
from storage.blocks import trail_key
from storage.database import HistoryIncompleteError
from storage.files import replace_ledger_with_snapshot
from storage.integrity import verify_ledger
from storage.ledger import TrailProofBuilder
from storage.snapshot import prune_lowest_block
from tests.support.json_views import audit
from tests.support.small_ledger import Actor, service
from tests.support.snapshot_imports import arrive, held, kept, on, opened, take_one_below
from tests.support.source_tree import ROOT
from tests.support.story import Story

VECTORS = ROOT / "tests" / "vectors"


@pytest.fixture
def story(tmp_path: Path) -> Iterator[Story]:
    story = Story(path=tmp_path / "kept" / "ledger")
    yield story
    kept(story).close()


def proved(story, patient: bytes, ledger=None, limit: int = 2) -> list[str]:
    """Verify all pages, and return the transactions, oldest first."""
    ledger = ledger or kept(story)
    page = TrailProofBuilder(ledger, patient).newest(limit)
    verify_page(page, patient, verify_head(page, patient, story.genesis).head)
    entries = page.entries
    while page.next is not None:
        end = page.start
        page = TrailProofBuilder(ledger, patient).older(page.next, limit)
        verify_page(page, patient, end)
        entries = page.entries + entries
    return [OUTCOME.decode(entry.outcome).id.hex() for entry in entries]


def shown(story, patient: bytes) -> list[str]:
    return [line["transaction"] for line in audit(story.ledger, patient, story.ledger.head.height)]


def damage(story, ledger):
    def execute(header, transactions, parent):
        return execute_block(header, transactions, parent, story.genesis)

    state = genesis_state(story.genesis)
    return verify_ledger(
        ledger.database, story.genesis, state, execute, lambda *_: None, trail_of=trail_index_entries
    ).first_bad


def put(ledger, key: bytes, value: bytes) -> None:
    batch = ledger.database.batch(sync=False)
    batch.put(key, value)
    ledger.database.write(batch)


def test_a_newest_page_that_is_cut_by_its_size_is_the_same_as_one_with_fewer_outcomes(story: Story) -> None:
    story.request()
    story.add_record("imaging")
    pages = TrailProofBuilder(kept(story), story.pia.key)

    assert pages.newest(10, bytes_max=1) == pages.newest(1) != pages.newest(10, bytes_max=1 << 20) == pages.newest(10)


def test_a_line_that_is_left_out_changed_moved_or_repeated_is_refused(story: Story) -> None:
    story.request()
    story.add_record("imaging")
    page = TrailProofBuilder(kept(story), story.pia.key).newest(10)
    head = verify_head(page, story.pia.key, story.genesis).head
    verify_page(page, story.pia.key, head)
    lines = page.entries
    forged = [(), lines[::-1], (*lines[:2], replace(lines[2], body=None), lines[3])]
    for at, line in enumerate(lines):
        changed = [
            replace(line, time_ms=line.time_ms + 1),
            replace(line, height=line.height + 1),
            replace(line, outcome=lines[at - 1].outcome),
            replace(line, body=b"another"),
        ]
        forged += [(*lines[:at], *instead, *lines[at + 1 :]) for instead in [(), (line, line), *zip(changed)]]

    for entries in forged:
        for skipped in (0, abs(len(lines) - len(entries))):
            with pytest.raises(ReceiptError):
                verify_page(replace(page, entries=entries, skipped=skipped), story.pia.key, head)


def test_the_only_line_cannot_be_left_out_nor_replaced_by_another_patients(story: Story) -> None:
    story.register(max_ := Actor("max"))
    page, hers = (TrailProofBuilder(kept(story), each.key).newest(10) for each in (max_, story.pia))
    head = verify_head(page, max_.key, story.genesis).head

    assert head.count == 1
    with pytest.raises(ReceiptError):
        verify_page(replace(page, entries=()), max_.key, head)
    with pytest.raises(ReceiptError):
        verify_head(replace(hers, patient=max_.key), max_.key, story.genesis)


def test_the_head_counts_what_the_trail_shows_also_with_replaced_keys(story: Story) -> None:
    unknown = Revoke(bytes(32))
    story.do("consent.revoke", unknown, [story.pia])
    story.do("identity.register_patient", RegisterPatient(story.pia.sealing_key), [story.pia, service("north")])
    story.do("consent.revoke", unknown, [story.replace_key(story.pia)])
    story.register(max_ := Actor("max"))
    story.do("access.request", RequestAccess(story.record, "ETREAT", max_.key), [story.ben], "south")
    story.order(
        *(story.sign("access.request", RequestAccess(story.record, "TREAT"), [story.ben], "south") for _ in "abc")
    )

    assert len(shown(story, story.pia.key)) >= 9
    assert proved(story, story.pia.key) == shown(story, story.pia.key)
    assert proved(story, max_.key) == shown(story, max_.key)
    assert TRAIL_HEADS.get(story.ledger.state, story.ben.key) == NO_TRAIL
    assert damage(story, kept(story)) is None


def test_older_protocol_versions_have_no_heads(tmp_path: Path) -> None:
    story = Story(path=tmp_path / "ledger", version=2)
    with closing(kept(story)):
        refused = story.do("consent.revoke", Revoke(bytes(32)), [story.replace_key(story.pia)])

        assert len(refused.events) == 1
        assert shown(story, story.pia.key)[-1] == refused.id.hex()
        assert proved(story, story.pia.key) == []


def test_a_node_that_begins_from_a_snapshot_proves_a_trail(story: Story, tmp_path: Path) -> None:
    pia = story.pia.key
    target = tmp_path / "new" / "ledger"
    arrive(story, target, held(story))
    replace_ledger_with_snapshot(target)
    with closing(opened(story, target)) as ledger:
        empty = TrailProofBuilder(ledger, pia).newest(10)
        story.request()
        block = kept(story).block(kept(story).head.height)
        on(story, ledger).append([decode_transaction(each) for each in block.envelopes], block.header.time_ms)
        page = TrailProofBuilder(ledger, pia).newest(10)
        verify_page(page, pia, verify_head(page, pia, story.genesis).head)
        assert (empty.skipped, page.skipped, len(page.entries)) == (2, 2, 1)

        while ledger.history_from > 1:
            with pytest.raises(HistoryIncompleteError):
                TrailProofBuilder(ledger, pia).older(page.next, 10)
            assert damage(story, ledger) is None
            take_one_below(story, ledger)

        assert damage(story, ledger) is None
        verify_page(TrailProofBuilder(ledger, pia).older(empty.next, 10), pia, empty.start)
        assert proved(story, pia, ledger) == shown(story, pia)
        assert all(mark for _, mark in ledger.trail_marks(pia, (0, 0), (99, 0)))
        assert damage(story, ledger) is None


@pytest.mark.parametrize("is_pruned", [False, True])
def test_a_changed_mark_is_found_and_a_pruned_node_proves_the_rest(story: Story, is_pruned: bool) -> None:
    story.request()
    ledger = kept(story)
    pia = story.pia.key
    if is_pruned:
        transactions = [decode_transaction(each) for each in ledger.block(1).envelopes]
        prune_lowest_block(ledger, transactions, trail_index_entries(transactions, [ledger.outcome(1, 0)]))
    page = TrailProofBuilder(ledger, pia).newest(10)
    verify_page(page, pia, verify_head(page, pia, story.genesis).head)
    assert (page.skipped, damage(story, ledger)) == (int(is_pruned), None)

    for place, mark in list(ledger.trail_marks(pia, (0, 0), (99, 0))):
        put(ledger, trail_key(pia, place), mark[:-1] + bytes([mark[-1] ^ 1]))
        assert damage(story, ledger).area == "trail"
        put(ledger, trail_key(pia, place), mark)


def test_the_vector_verifies_and_a_deeper_proof_needs_version_3() -> None:
    vector = json.loads((VECTORS / "trail.json").read_text())
    genesis = load_file((VECTORS / "genesis.json").read_bytes())
    patient = bytes.fromhex(vector["patient"])
    newest, older = (TRAIL_PROOF.decode(bytes.fromhex(page)) for page in vector["pages"])

    verify_page(newest, patient, verify_head(newest, patient, genesis).head)
    verify_page(older, patient, newest.start)
    for head in vector["heads"]:
        if head["valid"]:
            verify_state_receipt(bytes.fromhex(head["receipt"]), genesis)
        else:
            with pytest.raises(ReceiptError):
                verify_state_receipt(bytes.fromhex(head["receipt"]), genesis)
