"""Every command and route still answers with the fields that programs read, on a real network."""

from pathlib import Path

import pytest

from tests.compatibility.answer_fields import answered_fields, lost_fields, renewed
from tests.compatibility.record_interface import declared_by
from tests.compatibility.recorded_interface import EVERY_COMMAND, SLOW_COMMANDS, load, unexplained
from tests.compatibility.typed_session import type_session
from tests.support.source_tree import ROOT

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("lines", [EVERY_COMMAND, pytest.param(SLOW_COMMANDS, marks=pytest.mark.long)], ids=str)
def test_answers_have_all_fields_that_they_had(lines: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    # A short name: the path of a Unix socket has 107 bytes.
    session = type_session(lines, ROOT, tmp_path_factory.mktemp("a"))

    current = answered_fields(session, declared_by(ROOT))

    assert unexplained(lost_fields(load(lines.with_suffix(".json")), current)) == ""


def test_a_field_that_is_gone_or_of_another_type_is_named() -> None:
    recorded = {"caretrace status": {"height": "number", "primary": "null or text", "behind": "absent or text"}}

    assert list(lost_fields(recorded, {"caretrace status": {"height": "number", "primary": "text"}})) == []
    assert list(lost_fields(recorded, {"caretrace status": {"height": "text", "new": "text"}})) == [
        ("caretrace status > height", "is text instead of number"),
        ("caretrace status > primary", "is gone"),
    ]


def test_a_new_record_keeps_what_depends_on_chance_and_drops_what_has_an_upgrade_step() -> None:
    recorded = {"status": {"primary": "null or text", "behind": "absent or text", "old": "text", "height": "text"}}
    current = {"status": {"primary": "text", "height": "number", "new": "text"}}

    record = renewed(recorded, current, ["status > old", "status > height"])

    assert record == {
        "status": {"primary": "null or text", "behind": "absent or text", "height": "number", "new": "text"}
    }
