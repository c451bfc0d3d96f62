"""Names those who get daily entries. Commands import this file, so it must not load a node's components."""

from typing import NamedTuple

from node.hospital.access_log.entries import OPERATOR, PROGRAM
from node.hospital.access_log.ingest import sanitise_text


class Viewer(NamedTuple):
    """Who is shown something, as the access log names them. The log keeps one role for each id."""

    id: str
    name: str
    role: str


OPERATORS_SCRIPT = Viewer("operator's script", OPERATOR, PROGRAM)
"""Whatever asks on the node's machine, and names no person."""


def operator_named(stated_name: str) -> Viewer:
    """Return a person on the node's machine. Nobody checks their name."""
    name = sanitise_text(stated_name) or OPERATOR
    return Viewer(f"{name} as {OPERATOR}", name, OPERATOR)
