"""Lists of more entries than a node answers at a time."""

import pytest

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.codec import parse_typed_id, typed_id
from caretrace.protocol.consent import EndExclusion, Exclude
from caretrace.protocol.transaction import derived_id
from cli.commands.access import access
from tests.support.audit_trail_ledger import holder
from tests.support.operated_nodes import Operated
from tests.support.provisions import provision

COUNT = 1000
STANDING = 50


def test_a_valid_exclusion_is_listed_behind_a_thousand_that_ended(network: Operated) -> None:
    chain = network.chain
    pia = holder(network, "pia")
    exclusion = Exclude(provision("deny", categories=("note",)), False)
    valid = derived_id(chain.do("consent.exclude", exclusion, [pia]).id)
    for _ in range(0, COUNT, STANDING):
        made = chain.order(*(chain.sign("consent.exclude", exclusion, [pia]) for _ in range(STANDING)))
        ends = [chain.sign("consent.end_exclusion", EndExclusion(derived_id(each.id)), [pia]) for each in made]
        assert {outcome.code for outcome in (*made, *chain.order(*ends))} == {"ok"}

    listed = network.ask("consent", "list", "--patient", "pia", "--node", "north")

    assert [each["consent"] for each in listed["consents"] if each["status"] == "active"] == [typed_id("x", valid)]
    assert (len(listed["consents"]), set(listed)) == (COUNT + 1, {"schema", "consents", "outbox"})


def test_repeated_accesses_are_one_line_also_over_pages(network: Operated, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access, "_PAGE_LENGTH", 2)
    (network.folder / "result.json").write_text("{}")
    add = ("record", "add", str(network.folder / "result.json"), "--patient", "pia", "--category", "laboratory")
    record = parse_typed_id("r", network.ask(*add, "--node", "north")["record"])
    for _ in range(5):
        refused = network.chain.do("access.request", RequestAccess(record, "TREAT"), [holder(network, "ben")], "south")
        assert refused.code == "consent.denied"

    listed = network.ask("access", "list", "--patient", "pia", "--node", "north")
    each = network.ask("access", "list", "--patient", "pia", "--all", "--node", "north")

    (line,) = listed["accesses"]
    assert (line["count"], line["first"], line["time"]) == (5, each["accesses"][0]["time"], each["accesses"][4]["time"])
    assert set(listed) == {"schema", "accesses", "custodians", "height"}
