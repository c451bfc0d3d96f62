"""The table in docs/security/traces.md has all that leaves no trace, and nothing else.

``tests/node/servers/gateway/test_every_route.py`` checks on a running node that all other routes leave one.
"""

import ast
import re

import pytest

from node.servers.api import traces
from node.servers.api.app import declared_routes
from node.servers.api.routes import DisclosureLevel
from node.servers.api.traces import Trace, trace_of
from node.servers.token_socket.routes import OWN_ROUTES
from tests.support import untraced_ways
from tests.support.source_tree import ROOT, python_files, syntax_of

ROUTES = [*OWN_ROUTES, *declared_routes()]
IN_TABLE = untraced_ways.FOR_EVERYBODY | untraced_ways.FOR_PRACTITIONERS
TABLE = "the table in docs/security/traces.md"


@pytest.mark.parametrize("is_practitioner", [False, True])
def test_a_route_about_patients_is_in_the_table_just_if_it_leaves_no_trace(is_practitioner: bool) -> None:
    about_patients = [route for route in ROUTES if route.reveals.noted_as]

    untraced = {each.name for each in about_patients if trace_of(each, is_practitioner=is_practitioner) is Trace.NONE}
    listed = {each.name for each in about_patients if untraced_ways.is_in_table(each, is_practitioner=is_practitioner)}

    assert untraced == listed, (
        f"{TABLE} and node/servers/api/traces.py disagree. A new route is logged, and needs neither. "
        "A new DisclosureLevel about health belongs in LOGGED_LEVELS. An exception needs its reason in the table"
    )


def test_the_exceptions_name_only_routes_and_levels_that_exist() -> None:
    excepted = traces.TRACED_ELSEWHERE | traces.UNTRACED | traces.UNTRACED_FOR_PRACTITIONERS
    excepted |= traces.ON_LEDGER_IF_CHANGED
    named = excepted | traces.NEVER_REFUSED | traces.READS_BY_POST | {each for each in IN_TABLE if " /" in each}

    assert named - {route.name for route in ROUTES} == set()
    assert untraced_ways.LEVELS - {level.words for level in DisclosureLevel} == set()


def peer_services() -> set[str]:
    """Return the name of each request between nodes. Most are the first argument of a declaration."""
    names = set[str]()
    for path in python_files("node/hospital"):
        for statement in syntax_of(path).body:
            value = getattr(statement, "value", None)
            if isinstance(value, ast.Call) and ast.unparse(value.func).startswith("PeerRpcMethod"):
                value = value.args[0]
            elif not re.match(r"\w+_SERVICE\b", ast.unparse(statement)):
                continue
            if isinstance(value, ast.Constant) and isinstance(value.value, str):
                names.add(value.value.partition("/")[0])
    return names


def test_a_request_between_nodes_names_its_entry_or_is_in_the_table() -> None:
    section = (ROOT / "docs" / "security" / "members.md").read_text().partition("## What leaves a hospital")[2]
    rows = [row.split("|")[1:-1] for row in section.partition("\n## ")[0].splitlines() if row.startswith("| ")]
    traced = set[str]()
    untraced = set[str]()
    for way, _what, entry, _test in rows:
        has_gap = re.search(
            r"\bnone\b|\bnothing\b|no entry (in|until)|^ an entry in the asker's search log $", entry, re.IGNORECASE
        )
        (untraced if has_gap else traced).update(re.findall(r"`([\w.-]+)`", way))
    services = peer_services()

    assert {"custody.key", "custody.study-export", "trade.pay"} <= services
    assert (services - traced) | (services & untraced) == {name for name in IN_TABLE if " " not in name}, (
        "name the entry that a new request leaves in docs/security/members.md, What leaves a hospital. "
        f"If it leaves none, also add it to {TABLE}"
    )


def test_only_the_commands_of_source_read_patients_data_without_the_node() -> None:
    readers = {"EhrClient", "CustodyStore", "DataKeyStore", "prepare_custody_store", "open_vault", "AccessLog"}

    importing = {
        str(path.relative_to(ROOT))
        for path in python_files("cli")
        for node in ast.walk(syntax_of(path))
        if isinstance(node, ast.ImportFrom) and readers & {each.name for each in node.names}
    }

    assert importing == {"cli/commands/source.py"}, (
        f"the middleware cannot log this command: use leave_waiting_entries, or add it to {TABLE}"
    )
