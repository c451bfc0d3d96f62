"""Tests whose cases are the rows of a table."""

from collections.abc import Mapping
from typing import Any

import pytest


def table(columns: str, rows: Mapping[str, tuple[Any, ...]]) -> pytest.MarkDecorator:
    """Run a test once for each row. A row's key says in words what its case is."""
    return pytest.mark.parametrize(columns.split(", "), rows.values(), ids=rows.keys())
