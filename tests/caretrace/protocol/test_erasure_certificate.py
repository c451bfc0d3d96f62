from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import msgpack
import pytest

from caretrace.protocol.codec import encode
from caretrace.protocol.erasure_certificate import (
    ErasureCertificate,
    build_erasure_certificate,
    is_erasure_certificate,
    verify_erasure,
)
from caretrace.protocol.transaction import METHODS
from tests.support.fixtures.erasure_certificate_fixtures import BEN, Erased
from tests.support.governance_ledger import vote_out
from tests.support.live_node import LiveChain


@pytest.fixture
def erased(tmp_path: Path) -> Iterator[Erased]:
    chain = LiveChain(tmp_path)
    yield Erased(chain)
    chain.close()


def test_it_names_who_has_not_answered_and_who_had_read_and_is_complete_with_the_last_answer(erased: Erased) -> None:
    half = verify_erasure(erased.certificate(erased.asked, erased.served), erased.chain.genesis)
    answer = erased.answer()
    whole = verify_erasure(erased.certificate(erased.asked, erased.served, answer), erased.chain.genesis)

    assert (half.entry.status(), [holder.is_missing for holder in half.entry.holders]) == ("requested", [True])
    assert (whole.entry.status(), whole.entry.holders[0].transaction) == ("complete", answer)
    assert [event.requester for event, _ in whole.readings] == [BEN.key]


def test_a_holder_that_was_removed_before_it_answered_is_proven_to_be_gone_and_it_stays_incomplete(
    erased: Erased,
) -> None:
    state_before = erased.state(erased.record)
    removal = vote_out(erased.chain, "north")
    epochs = erased.chain.kept.epochs

    proven = verify_erasure(erased.certificate(erased.asked, removal), erased.chain.genesis, epochs)
    unsaid = verify_erasure(erased.certificate(erased.asked), erased.chain.genesis, epochs)
    receipts = tuple(receipt for each in (erased.asked, removal) if (receipt := erased.chain.kept.receipt(each)))
    before = encode(ErasureCertificate(0, erased.record, state_before, receipts))

    assert proven.entry.status(proven.removals) == "incomplete"
    assert proven.removals["north"].transaction.id == removal
    # Without the removal's receipt, or by what the state held before it, north might still have answered.
    assert unsaid.entry.status(unsaid.removals) == "requested"
    assert verify_erasure(before, erased.chain.genesis, epochs).removals == {}


def test_it_proves_nothing_without_the_wish_or_an_answer_or_about_another_record(erased: Erased) -> None:
    answer = erased.answer()

    assert "erasure request" in erased.refusal(erased.certificate(answer))
    assert "north" in erased.refusal(erased.certificate(erased.asked))
    assert "this record" in erased.refusal(erased.certificate(erased.asked, answer, record=bytes(32)))


def test_it_is_told_from_receipts_by_its_first_bytes_and_none_may_be_changed(erased: Erased) -> None:
    certificate = erased.certificate(erased.asked)

    assert is_erasure_certificate(certificate)
    assert not is_erasure_certificate(erased.state(erased.record))
    for at in range(0, len(certificate), 97):
        erased.refusal(certificate[:at] + bytes([certificate[at] ^ 1]) + certificate[at + 1 :])


@pytest.mark.parametrize(("is_disclosed", "version"), [(False, 0), (True, 1)])
def test_only_a_disclosure_gives_it_a_version_that_older_releases_refuse(
    tmp_path: Path, is_disclosed: bool, version: int
) -> None:
    with closing(LiveChain(tmp_path, version=6)) as chain:
        erased = Erased(chain, is_disclosed=is_disclosed)
        receipts = tuple(map(chain.kept.receipt, (erased.asked, erased.served)))

        certificate = build_erasure_certificate(erased.record, erased.state(erased.record), receipts, chain.genesis)

    assert msgpack.unpackb(certificate)[1] == version
    assert [event.requester for event, _ in verify_erasure(certificate, chain.genesis).readings] == [BEN.key]


@patch.dict(METHODS)  # Unlike monkeypatch, this also restores the order.
def test_it_is_refused_if_a_receipt_is_of_a_newer_kind(erased: Erased) -> None:
    certificate = erased.certificate(erased.asked, erased.served)
    del METHODS["access.served"]

    assert "only a newer CareTrace" in erased.refusal(certificate)
