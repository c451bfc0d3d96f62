"""A check without a request gives the reason that the ledger would give for the request."""

from collections.abc import Callable

import pytest

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.people import RevokePractitioner
from caretrace.protocol.record import RequestErasure
from tests.support.json_views import predict_access_decision
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import Story

NOWHERE = bytes(32)


def erase(story: Story) -> None:
    assert story.do("record.request_erasure", RequestErasure(story.record), [story.pia]).code == "ok"


def revoke(story: Story) -> None:
    assert (
        story.do("identity.revoke_practitioner", RevokePractitioner(story.ben.key), [service("south")], "south").code
        == "ok"
    )


def grant(story: Story) -> None:
    story.grant(provision("permit", practitioners=(story.ben.key,), purposes=("TREAT",)))


def nothing(_: Story) -> None:
    pass


@pytest.mark.parametrize(
    ("prepare", "purpose", "is_there", "code"),
    [
        (grant, "TREAT", True, "ok"),
        (nothing, "TREAT", True, "consent.denied"),
        (nothing, "NOSUCH", False, "record.not_found"),
        (erase, "NOSUCH", True, "purpose.unknown"),
        (erase, "TREAT", True, "record.erased"),
        (revoke, "TREAT", True, "identity.revoked"),
    ],
)
def test_a_check_and_a_request_give_the_same_reason(
    prepare: Callable[[Story], None], purpose: str, is_there: bool, code: str
) -> None:
    story = Story()
    prepare(story)
    record = story.record if is_there else NOWHERE

    checked = predict_access_decision(story.ledger.state, story.ben.key, record, purpose, story.time_s)
    requested = story.do("access.request", RequestAccess(record, purpose), [story.ben], "south")

    assert (checked["code"], requested.code) == (code, code)


def test_a_patient_who_checks_another_patients_record_gets_the_reason_of_a_request() -> None:
    story = Story()
    max_ = Actor("max")
    story.register(max_)

    checked = predict_access_decision(story.ledger.state, max_.key, story.record, "TREAT", story.time_s)
    requested = story.do("access.request", RequestAccess(story.record, "TREAT"), [max_])

    assert checked["code"] == requested.code == "identity.not_practitioner"
