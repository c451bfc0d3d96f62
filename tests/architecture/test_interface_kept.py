"""Programs that follow the manual of the previous release keep working, or get an upgrade step."""

from tests.compatibility.record_interface import declared_by
from tests.compatibility.recorded_interface import (
    DECLARED,
    EVERY_COMMAND,
    SLOW_COMMANDS,
    UPGRADE_STEPS,
    is_within,
    load,
    losses,
    not_run,
    unexplained,
)
from tests.support.source_tree import ROOT


def test_everything_that_the_previous_release_showed_is_still_there_or_has_an_upgrade_step() -> None:
    recorded = load(DECLARED)
    current = declared_by(ROOT, recorded["exit codes"]["refusals"])

    assert unexplained(losses(recorded, current)) == ""


def test_the_answers_of_every_command_and_route_are_recorded_or_it_says_why_not() -> None:
    declared = load(DECLARED)
    answering = {name for name, each in declared["commands"].items() if "--json" in each["options"]}
    answers = [load(lines.with_suffix(".json")) for lines in (EVERY_COMMAND, SLOW_COMMANDS)]

    recorded = {name for each in answers for name in (*each["commands"], *each["routes"])}
    left_out = not_run()

    promised = {f"commands > {name}" for name in answering} | {f"routes > {name}" for name in declared["routes"]}
    missing = [place for place in promised if place.partition(" > ")[2] not in {*recorded, *left_out}]

    assert [place for place in missing if not is_within(place, load(UPGRADE_STEPS))] == []
    assert recorded & left_out == set()


def test_an_option_may_accept_more_but_not_less() -> None:
    limit = {"takes": "integer", "max": 10}
    recorded = {"options": {"--limit": limit, "--format": {"takes": "text", "choices": ["csv", "table"]}}}
    wider = {"options": {"--limit": {"takes": "integer"}, "--format": {"takes": "text"}, "--new": {"takes": "text"}}}
    narrower = {
        "options": {
            "--limit": {"takes": "integer", "max": 5, "required": True},
            "--format": {"takes": "text", "choices": ["csv"]},
            "--new": {"takes": "text", "required": True},
        }
    }

    assert list(losses(recorded, wider)) == []
    assert list(losses(recorded, narrower)) == [
        ("options > --limit", "is now required"),
        ("options > --limit", "accepts no more than 5 now"),
        ("options > --format", "no longer accepts table"),
        ("options > --new", "is new and required"),
    ]


def test_an_upgrade_step_covers_the_parts_of_its_place_and_no_neighbour() -> None:
    changed = ["commands > caretrace status > peers"]
    places = [f"commands > caretrace status > {each}" for each in ("peers", "peers[].name", "peers_of", "height")]

    assert [is_within(place, changed) for place in places] == [True, True, False, False]


def test_users_are_told_of_every_change_that_breaks_a_program() -> None:
    steps = "\n".join((ROOT / page).read_text("utf-8") for page in ("CHANGELOG.md", "docs/upgrading.md"))

    untold = {place: words for place, words in load(UPGRADE_STEPS).items() if not words or words not in steps}

    assert untold == {}, "CHANGELOG.md or docs/upgrading.md needs a step with these words"
