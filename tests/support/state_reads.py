"""Counts the work that a piece of code does in a ledger's state."""

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from storage.ledger import Ledger


@contextmanager
def state_reads(ledger: Ledger) -> Iterator[list[bytes]]:
    """Yield a list that gets the key of each lookup."""
    keys = list[bytes]()
    get = ledger.state.get
    with patch.object(ledger.state, "get", lambda key: keys.append(key) or get(key)):
        yield keys
