"""The verifier derives from outcomes alone what the node shows with its state."""

import pytest

from caretrace.client import trail_lines
from caretrace.protocol.consent import Grant
from caretrace.protocol.people import AppointGuardian, Delegate
from caretrace.protocol.study import SealedChoice, SetSealedRule, WithdrawSealed
from node.ledger.views.trail import trail_outcomes
from tests.support.break_glass_ledger import Glass
from tests.support.json_views import audit
from tests.support.provisions import provision
from tests.support.record_lifecycle import RecordStory
from tests.support.research_ledger import Cohorts, rule
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S, Story


def life_of_a_record() -> Story:
    story = RecordStory()
    story.let("south", "share")
    story.hold("south")
    story.corrected(story.record)
    story.erase()
    story.destroy("south")
    story.retain()
    return story


def delegates() -> Story:
    story = Story()
    dora = Actor("dora")
    gus = Actor("gus")
    story.register(dora, "west")
    story.register(gus)
    until_s = story.time_s + DAY_S
    story.do("identity.delegate", Delegate(dora.key, ("consent",), until_s), [story.pia])
    story.do(
        "consent.grant", Grant(provision(members=("south",), purposes=("TREAT",)), None, story.pia.key), [dora], "west"
    )
    appointment = AppointGuardian(story.pia.key, gus.key, ("consent",), until_s)
    story.do("identity.appoint_guardian", appointment, [service("north"), service("south")], "south")
    return story


def emergency() -> Story:
    story = Glass()
    case = story.open_case()
    story.cite(case)
    story.review(case)
    return story


def research() -> Story:
    story = Cohorts()
    story.set_rule(rule())
    study = story.approved()
    story.pull(study)
    story.serve_read(story.read_for(study))
    choice = SealedChoice(bytes(32), b"", (), ())
    story.do("consent.set_research_rule/2", SetSealedRule(choice), [story.pia])
    story.do("study.withdraw/2", WithdrawSealed(choice), [story.pia])
    story.withdraw(study)
    story.set_rule(None)
    return story


@pytest.mark.parametrize(
    ("tell", "unchecked"), [(life_of_a_record, set()), (delegates, {"member"}), (emergency, set()), (research, set())]
)
def test_the_derived_lines_are_those_that_the_node_shows(tell, unchecked: set[str]) -> None:
    story = tell()
    ledger = story.ledger
    pia = story.pia.key
    entries = [
        trail_lines.entry_of(
            height, time_ms, ledger.outcomes(height)[index], ledger.blocks[height][1][index].body_bytes
        )
        for height, index, time_ms, _ in trail_outcomes(ledger, pia, ledger.head.height)
    ]
    shown = list(audit(ledger, pia, ledger.head.height))

    assert {line["outcome"] for line in shown} == {"ok"}
    assert trail_lines.compare(shown, trail_lines.derive(entries, pia)) == unchecked
