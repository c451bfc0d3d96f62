from caretrace.protocol.access import AccessReceived, ReceiveAccess
from caretrace.protocol.block import Outcome
from caretrace.protocol.consent import Revoke
from caretrace.protocol.transaction import derived_id
from tests.support.provisions import provision
from tests.support.small_ledger import Actor
from tests.support.story import Story


def story_with_permit() -> tuple[Story, bytes, bytes]:
    story = Story()
    consent = story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)))
    return story, consent, derived_id(story.request().id)


def receive(story: Story, access: bytes, who: Actor | None = None) -> Outcome:
    return story.do("access.received", ReceiveAccess(access), [who or story.ben], "south")


def test_a_reader_confirms_once_what_the_custodian_says_it_served() -> None:
    story, _, access = story_with_permit()
    story.serve(access)

    first = receive(story, access)
    second = receive(story, access)

    assert first.events == (AccessReceived(access, story.record, story.pia.key, story.ben.key, "south"),)
    assert second.code == "access.already_received"


def test_nobody_receives_what_was_not_served_or_what_another_asked_for() -> None:
    story, _, access = story_with_permit()
    story.enrol(Actor("eve"))

    assert receive(story, access).code == "access.unserved"
    story.serve(access)
    assert receive(story, access, Actor("eve")).code == "access.not_yours"
    assert receive(story, b"?" * 32).code == "access.not_found"


def test_what_was_read_is_confirmed_also_after_the_permit_has_ended() -> None:
    story, consent, access = story_with_permit()
    story.serve(access)
    story.do("consent.revoke", Revoke(consent), [story.pia])
    story.wait(story.genesis.parameters.permit_s)

    assert receive(story, access).code == "ok"
