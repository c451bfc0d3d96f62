"""Every view shows a read alike, whether the call was for one record or for several."""

from typing import Any

from caretrace.protocol.access import ReceiveAccess, ReceiveReads, RequestAccess, RequestReads, ServeAccess, ServeReads
from caretrace.protocol.codec import typed_id
from caretrace.protocol.transaction import derived_id
from node.formats.fhir.audit_event import audit_event_bundle
from tests.support.json_views import Accesses, audit, audit_network
from tests.support.provisions import provision
from tests.support.small_ledger import service
from tests.support.story import Story

# What names the call, or when it was, and not what came of a read.
OF_CALLS = {"access", "height", "time", "transaction", "together", "until", "first"}
OF_CALLS |= {f"{name}_{what}" for name in ("served", "received") for what in ("time", "transaction")}
Lines = list[dict[str, Any]]


def read_by(story: Story, *, together: bool) -> list[bytes]:
    """Let ben ask for four records of which he may read three; two are served, and one is received."""
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",), categories=("laboratory",)))
    records = [story.add_record(category) for category in ("laboratory", "laboratory", "laboratory", "imaging")]
    if together:
        asked = story.do("access.request/2", RequestReads(tuple(records), "TREAT"), [story.ben], "south")
        accesses = [derived_id(asked.id, place) for place in range(3)]
        story.do("access.served/2", ServeReads(tuple(accesses[:2])), [service("north")])
        story.do("access.received/2", ReceiveReads(tuple(accesses[:1])), [story.ben], "south")
        return records
    outcomes = [story.do("access.request", RequestAccess(each, "TREAT"), [story.ben], "south") for each in records]
    accesses = [derived_id(outcome.id) for outcome in outcomes]
    for access in accesses[:2]:
        story.do("access.served", ServeAccess(access), [service("north")])
    story.do("access.received", ReceiveAccess(accesses[0]), [story.ben], "south")
    return records


def shown(lines: Lines, records: list[bytes]) -> Lines:
    """The reads among some lines, without what differs between calls; records by their place."""
    places = {typed_id("r", record): place for place, record in enumerate(records)}
    reads = [line for line in lines if line["action"] in ("read", "serve")]
    told = [{name: value for name, value in line.items() if name not in OF_CALLS} for line in reads]
    return [line | {"record": places[line["record"]], "consent": bool(line["consent"])} for line in told]


def test_trails_show_each_read_of_a_call_for_several_as_one_of_a_call_for_one() -> None:
    views = []
    for together in (True, False):
        story = Story()
        records = read_by(story, together=together)
        ledger = story.ledger
        head = story.ledger.head.height
        folded = Accesses(ledger.state, story.time_ms, {}, is_folded=True)
        for line in audit(ledger, story.pia.key, head):
            folded.add(line)
        views.append(
            [
                shown(list(audit(ledger, story.pia.key, head)), records),
                shown(list(audit(ledger, story.ben.key, head)), records),
                *(shown(list(audit(ledger, record, head)), records) for record in records),
                shown([line for _, line in audit_network(ledger, head, member="south") if line], records),
                shown(folded.lines, records),
            ]
        )

    assert views[0] == views[1]
    assert [len(view) for view in views[0]] == [4, 4, 1, 1, 1, 1, 4, 4]


def test_each_read_of_a_call_is_an_audit_event_with_an_id_of_its_own() -> None:
    story = Story()
    read_by(story, together=True)

    lines = [line for line in audit(story.ledger, story.pia.key, story.ledger.head.height) if line["action"] == "read"]
    entries = audit_event_bundle(lines, story.genesis, ())["entry"]

    assert len({entry["resource"]["id"] for entry in entries}) == len({entry["fullUrl"] for entry in entries}) == 4
