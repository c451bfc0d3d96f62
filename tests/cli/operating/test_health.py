"""``health`` goes by the severity of each condition that a node can report."""

import pytest
from msgspec import to_builtins

from node.conditions import CONDITIONS, report_condition
from tests.support import operated_nodes

FAULTS = [
    report_condition(code, f"the text of {code}", is_fault=True)
    for code, kind in CONDITIONS.items()
    if kind.severity == "fault" or kind.fault_when
]
WARNINGS = [report_condition(code, f"the text of {code}") for code, k in CONDITIONS.items() if k.severity == "warning"]


@pytest.fixture
def reported(monkeypatch):
    """The conditions in the status of each node."""
    conditions = []
    usual = operated_nodes.status_of
    monkeypatch.setattr(operated_nodes, "status_of", lambda *of: usual(*of) | {"conditions": to_builtins(conditions)})
    return conditions


def test_each_fault_fails_health(network, reported):
    for fault in FAULTS:
        reported[:] = [fault]

        assert network.ask("health", "--node", "north", exit_code=8)["faults"] == [to_builtins(fault)]


def test_health_names_all_faults_with_their_remedies_and_a_probe_still_passes(network, reported):
    reported += FAULTS

    text = " ".join(network.run("health", "--node", "north").output.split())

    assert [each.code for each in FAULTS if f"{each.text} do: {each.remedy}" not in text] == []
    assert network.ask("health", "--ready", "--node", "north") == {"schema": "caretrace.health/1", "ready": True}


def test_warnings_are_named_and_do_not_fail_health(network, reported):
    reported += WARNINGS

    health = network.ask("health", "--node", "north")

    assert (health["warnings"], "faults" in health) == (to_builtins(WARNINGS), False)
