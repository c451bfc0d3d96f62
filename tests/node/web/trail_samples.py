"""What a node answers about pia's trail on real ledgers, for ``trail.test.mjs`` and ``measure_trail``."""

from contextlib import closing
from pathlib import Path
from typing import Any, get_args

from caretrace.protocol.access import (
    DiscloseRecords,
    NoteListing,
    ReceiveReads,
    RequestAccess,
    RequestReads,
    ServeReads,
)
from caretrace.protocol.block import Event
from caretrace.protocol.codec import encode
from caretrace.protocol.consent import Revoke
from caretrace.protocol.emergency import STRICTER_VERDICT_SINCE, WORDS_SEALED_BYTES, SealedWords
from caretrace.protocol.genesis import founding_preimage, render_file
from caretrace.protocol.members import Upgrade
from caretrace.protocol.signatures import sign
from caretrace.protocol.transaction import derived_id
from node.ledger.views.rendering import format_id
from storage.ledger import TrailProofBuilder
from tests.support.break_glass_ledger import Glass
from tests.support.chain import NAMES
from tests.support.governance_ledger import Council, organisation
from tests.support.json_views import Accesses, audit, list_cases
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import Story

FIRST_PAGE = 150
LATER_PAGE = 1000
WORDS = (SealedWords(bytes(32), bytes(WORDS_SEALED_BYTES)),)


def proof_of(story: Story) -> dict[str, Any]:
    """Return the genesis file and the pages of pia's proof, by the value of ``before`` that asks for them."""
    pages = TrailProofBuilder(story.ledger, story.pia.key)
    page = pages.newest(FIRST_PAGE)
    found = {"": encode(page).hex()}
    while (before := page.next) is not None:
        page = pages.older(before, LATER_PAGE)
        found[str(before)] = encode(page).hex()
    founded = founding_preimage(story.genesis.chain_id)
    signatures = {name: sign(organisation(name).seed, founded) for name in NAMES}
    return {"genesis": render_file(encode(story.genesis.body), signatures).decode(), "pages": found}


def answers_of(story: Story) -> dict[str, Any]:
    """Return the proof, and the lists that the node shows beside it."""
    ledger = story.ledger
    pia = story.pia.key
    header = ledger.head.header
    lines = Accesses(ledger.state, header.time_ms, {}, is_folded=False)
    for line in audit(ledger, pia, header.height):
        lines.add(line, ("list-records", "hold-record"))
    cases = [case | {"actor": case["practitioner"]} for case in list_cases(ledger.state, pia, header.time_ms)["cases"]]
    people = {"patient": format_id("patient", pia), "ben": format_id("patient", story.ben.key)}
    status = {"time_ms": header.time_ms, "protocol": {"version": header.version}}
    return proof_of(story) | people | {"accesses": lines.lines, "cases": cases, "status": status}


def busy_week(story: Glass) -> dict[str, Any]:
    """Let every kind of reading happen. Then fill more than a page, which begins between a permit and its serving."""
    samples = {"unread": answers_of(story)}
    ben = story.ben
    clerk = Actor("clerk")
    story.enrol(clerk, "east", role="clerk")
    story.grant(provision(practitioners=(ben.key,), purposes=("TREAT",), categories=("laboratory",)))
    records = (story.record, story.add_record("laboratory"), story.add_record("imaging"))
    asked = story.do("access.request/2", RequestReads(records, "TREAT"), [ben], "south")
    story.do("access.served/2", ServeReads((derived_id(asked.id, 0),)), [service("north")])
    story.do("access.received/2", ReceiveReads((derived_id(asked.id, 0),)), [ben], "south")
    story.do("access.request", RequestAccess(story.record, "TREAT"), [clerk], "east")
    case = story.open_case(words=WORDS)
    served, withheld = (derived_id(story.cite(case).id) for _ in range(2))
    story.serve(served)
    story.review(case, "unjustified")
    assert story.serve(withheld).code != "ok"
    assert story.emergency(words=WORDS).code == "emergency.second_needed"
    story.do("consent.revoke", Revoke(bytes(32)), [story.pia])
    story.order(*(story.sign("access.request", RequestAccess(records[2], "TREAT"), [clerk], "east") for _ in range(70)))
    story.do("access.listed", NoteListing(story.pia.key, clerk.key), [service("north")])
    samples["week"] = answers_of(story)

    permitted = story.request()
    story.serve(derived_id(permitted.id))
    story.order(*(story.sign("consent.revoke", Revoke(bytes(32)), [story.pia]) for _ in range(FIRST_PAGE - 1)))
    return samples | {"long": answers_of(story)}


def upgraded(story: Council) -> dict[str, Any]:
    """Let ben read under version 2, move the network to version 3, and let him be refused."""
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)))
    story.serve(derived_id(story.request().id))
    samples = {"before": answers_of(story)}
    upgrade = Upgrade(3, (story.time_ms // 60_000 + 60) * 60_000)
    story.decide(upgrade.proposed_by("north"), "north", "south", "east")
    story.time_ms = upgrade.at_ms
    story.register(Actor("uma"))
    samples["quiet"] = answers_of(story)
    story.request(purpose="HPAYMT")
    return samples | {"upgraded": answers_of(story)}


def disclosed(folder: Path) -> dict[str, Any]:
    """Let north disclose two records to ben under version 6."""
    story = Story(path=folder)
    with closing(story.ledger):
        story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)))
        call = DiscloseRecords((story.record, story.add_record("imaging")), "north", "TREAT")
        story.do("access.disclose", call, [story.ben, service("north")], "south")
        return {"disclosed": answers_of(story)}


def overruled(folder: Path) -> dict[str, Any]:
    """Let north find an emergency justified, and then correct itself."""
    story = Glass(path=folder, version=STRICTER_VERDICT_SINCE)
    with closing(story.ledger):
        case = story.open_case(words=WORDS)
        assert [story.review(case, verdict).code for verdict in ("justified", "unjustified")] == ["ok", "ok"]
        return {"overruled": answers_of(story)}


def events_of_patients(union: Any = Event) -> dict[str, str]:
    """Describe each event that can be in a patient's trail, in the form of ``EVENTS`` in ``trail.js``."""
    if kinds := get_args(union):
        return {tag: text for kind in kinds for tag, text in events_of_patients(kind).items()}
    if not {"patient", "patients", "person"} & {*union.subjects}:
        return {}
    text = " ".join([union.action or "-", "/".join(union.actors) or "-", *union.__struct_fields__])
    return {union.__struct_config__.tag: text}


def trail_samples(folder: Path) -> dict[str, Any]:
    """Return the answers at several moments of two networks."""
    new = Glass(path=folder / "new")
    old = Council(path=folder / "old", version=2)
    try:
        short = disclosed(folder / "disclosed") | overruled(folder / "overruled")
        return busy_week(new) | upgraded(old) | short | {"events": events_of_patients()}
    finally:
        new.ledger.close()
        old.ledger.close()
