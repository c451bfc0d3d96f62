"""The time for which a client signs, and the end that it gives a consent, while the ledger's time is ahead."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from caretrace.client import ledger_time
from caretrace.client.ledger_time import end_on_ledger, ledger_now_s

NOW_S = 1_800_000_000
HOUR_S = 3600
DAY_S = 24 * HOUR_S


@pytest.fixture
def session_at(monkeypatch):
    """Return a session whose node states one time of its newest block, and proves another."""
    monkeypatch.setattr(ledger_time, "time", SimpleNamespace(time=lambda: NOW_S))

    def session_at(stated_s, proved_s):
        proven = SimpleNamespace(header=SimpleNamespace(time_ms=proved_s * 1000))
        monkeypatch.setattr(ledger_time, "fetch_state_receipt", lambda *_: (b"", proven))
        parts = {"status": SimpleNamespace(block_s=stated_s), "view": SimpleNamespace(lifted=nullcontext)}
        return SimpleNamespace(proved_block_s=None, require_node=lambda: None, **parts)

    return session_at


def test_a_node_cannot_have_a_client_sign_for_a_time_that_no_block_has(session_at):
    assert ledger_now_s(session_at(NOW_S + 365 * DAY_S, NOW_S - 5)) == NOW_S


@pytest.mark.parametrize(
    ("ahead_s", "lasts_s", "end_s"),
    [
        pytest.param(-100, HOUR_S, HOUR_S, id="the ledger is not ahead"),
        pytest.param(2 * DAY_S, HOUR_S, 2 * DAY_S + HOUR_S, id="a short consent counts from the ledger's time"),
        pytest.param(10 * DAY_S, 12 * DAY_S, 19 * DAY_S, id="it ends within what holders count"),
        pytest.param(2 * DAY_S, 365 * DAY_S, 365 * DAY_S, id="a long one keeps its date"),
        pytest.param(2 * DAY_S, -HOUR_S, -HOUR_S, id="one that is over stays over"),
    ],
)
def test_the_end_of_a_consent(session_at, ahead_s, lasts_s, end_s):
    assert end_on_ledger(session_at(NOW_S + ahead_s, NOW_S + ahead_s), NOW_S + lasts_s) == NOW_S + end_s
