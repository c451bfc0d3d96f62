from typing import Any

import pytest

from caretrace.protocol.access import ReceiveAccess
from caretrace.protocol.codec import typed_id
from caretrace.protocol.consent import Revoke
from caretrace.protocol.transaction import derived_id
from node.ledger.views.rendering import format_time_ms
from tests.support.break_glass_ledger import Glass
from tests.support.json_views import Accesses, audit, show_access_permit
from tests.support.provisions import provision
from tests.support.small_ledger import Actor


@pytest.fixture
def glass() -> Glass:
    return Glass()


@pytest.fixture(autouse=True)
def consent(glass: Glass) -> bytes:
    """Ben may read for treatment."""
    return glass.grant(provision(practitioners=(glass.ben.key,), purposes=("TREAT",)))


def lines(story: Glass, unreachable: dict[str, str] | None = None, *, is_folded: bool = True) -> list[dict[str, Any]]:
    accesses = Accesses(story.ledger.state, story.time_ms, unreachable or {}, is_folded=is_folded)
    for entry in audit(story.ledger, story.pia.key, story.ledger.head.height):
        accesses.add(entry)
    return accesses.lines


def states(story: Glass, **more: Any) -> list[str]:
    return [line["state"] for line in lines(story, **more)]


def test_a_reading_goes_from_permitted_to_served_to_received(glass: Glass) -> None:
    access = derived_id(glass.request().id)
    seen = [states(glass)]
    glass.serve(access)
    seen.append(states(glass))
    glass.do("access.received", ReceiveAccess(access), [glass.ben], "south")
    seen.append(states(glass))

    assert seen == [["permitted"], ["served"], ["received"]]
    shown = show_access_permit(glass.ledger.state, access, glass.time_ms, {})
    assert shown is not None
    assert (shown["state"], shown["access"], shown["custodian"]) == ("received", typed_id("a", access), "north")


def test_a_permit_that_came_to_nothing_stays_visible_and_says_why(glass: Glass) -> None:
    glass.request()
    glass.wait(601)

    (over,) = lines(glass)

    assert (over["state"], over["why"]) == ("not-served", "access.permit_ended")


def test_a_permit_whose_consent_was_revoked_is_not_served(glass: Glass, consent: bytes) -> None:
    glass.request()
    glass.do("consent.revoke", Revoke(consent), [glass.pia])

    (line,) = lines(glass)

    assert (line["state"], line["why"]) == ("not-served", "consent.denied")


def test_of_a_custodian_that_does_not_answer_it_says_since_when_and_never_none(glass: Glass) -> None:
    glass.request()
    since = format_time_ms(glass.time_ms)
    (waits,) = lines(glass, {"north": since})
    glass.wait(601)
    (lapsed,) = lines(glass, {"north": since})
    (before,) = lines(glass, {"north": format_time_ms(glass.time_ms)})

    assert (waits["state"], waits["unreachable_since"]) == ("permitted", since)
    assert (lapsed["state"], lapsed["unreachable_since"]) == ("not-served", since)
    # Whoever fell silent after a permit had ended is not why it came to nothing.
    assert "unreachable_since" not in before


def test_what_repeats_is_one_line_however_it_is_mixed(glass: Glass) -> None:
    kim = Actor("kim")
    glass.enrol(kim)
    for _ in range(4):
        glass.request(purpose="HMARKT")
        glass.do("access.emergency", glass.emergency_call(kim, reason="NONE").arguments, [kim], "south")
        glass.request()

    folded = lines(glass)
    whole = lines(glass, is_folded=False)

    assert [(line["state"], line["count"]) for line in folded] == [("denied", 4), ("permitted", 4)]
    assert (folded[0]["first"], folded[0]["time"]) == (whole[0]["time"], whole[-2]["time"])
    assert [line["count"] for line in whole] == [1] * 8


def test_emergencies_their_reviews_and_what_was_tried_in_vain_stand_among_it(glass: Glass) -> None:
    clerk = Actor("clara")
    glass.enrol(clerk, role="clerk")
    glass.emergency(clerk)
    case = glass.open_case()
    glass.cite(case)
    glass.review(case, "unjustified")

    assert [(line["action"], line["state"]) for line in lines(glass)] == [
        ("emergency", "denied"),
        ("emergency", "opened"),
        ("read", "not-served"),
        ("review", "unjustified"),
    ]


def test_of_a_permit_that_nobody_gave_nothing_is_shown(glass: Glass) -> None:
    assert show_access_permit(glass.ledger.state, bytes(32), glass.time_ms, {}) is None
