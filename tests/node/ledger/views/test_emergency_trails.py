from pathlib import Path
from typing import Any

import pytest

from caretrace.protocol.access import ReceiveAccess
from caretrace.protocol.codec import typed_id
from caretrace.protocol.consent import Exclude
from caretrace.protocol.transaction import derived_id
from tests.support.break_glass_ledger import Glass
from tests.support.json_views import audit
from tests.support.provisions import provision
from tests.support.small_ledger import of_member


@pytest.fixture(params=["in memory", "on disk"])
def glass(request: pytest.FixtureRequest, tmp_path: Path) -> Glass:
    return Glass(path=tmp_path / "data" if request.param == "on disk" else None)


def entries(story: Glass, subject: bytes) -> list[dict[str, Any]]:
    return list(audit(story.ledger, subject, story.ledger.head.height))


def test_the_patients_trail_tells_of_the_emergency_what_was_read_in_it_and_how_it_was_judged(glass: Glass) -> None:
    case = glass.open_case()
    access = derived_id(glass.cite(case).id)
    glass.serve(access)
    glass.do("access.received", ReceiveAccess(access), [glass.ben], "south")
    glass.review(case, "unjustified")
    glass.cite(case)

    opened, read, reviewed, refused = entries(glass, glass.pia.key)[-4:]

    assert [line["action"] for line in (opened, read, reviewed, refused)] == ["emergency", "read", "review", "read"]
    for line in (opened, read, reviewed, refused):
        assert (line["emergency"], line["reason"], line["case"]) == (True, "OVRER", typed_id("b", case))
    assert (read["served"], read["received"], read["consent"]) == (True, True, None)
    assert (reviewed["actor"], reviewed["verdict"]) == ("north", "unjustified")
    assert refused["code"] == "case.over"


def test_a_notice_stands_in_the_trail_of_every_member_that_has_to_know(glass: Glass) -> None:
    glass.open_case()

    for member in ("south", "north"):
        assert entries(glass, of_member(member, "organisation").key)[-1]["action"] == "emergency"
    assert all(line["action"] != "emergency" for line in entries(glass, of_member("east", "organisation").key))


def test_what_was_served_and_not_confirmed_by_the_reader_shows_as_such(glass: Glass) -> None:
    glass.grant(provision(practitioners=(glass.ben.key,), purposes=("TREAT",)))
    glass.serve(derived_id(glass.request().id))

    (read,) = [line for line in entries(glass, glass.pia.key) if line["action"] == "read"]

    assert (read["served"], read["received"], read["emergency"]) == (True, False, False)


def test_an_attempt_of_somebody_who_may_not_stands_in_the_trail_too(glass: Glass) -> None:
    glass.enrol(glass.ben, role="clerk")
    glass.emergency()
    glass.do("consent.exclude", Exclude(provision("deny"), True), [glass.pia])

    attempt = entries(glass, glass.pia.key)[-2]

    assert (attempt["action"], attempt["outcome"], attempt["code"]) == ("emergency", "refused", "emergency.role")
    assert (attempt["emergency"], attempt["reason"]) == (True, "OVRER")
