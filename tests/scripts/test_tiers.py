"""Which command runs a test, and what happens if it lacks a program."""

import pytest

from tests.support.required_programs import require_program
from tests.support.tiers import may_have_fast_tests, tier_of


@pytest.mark.parametrize(
    ("folder", "markers", "tier"),
    [
        ("storage", "", "fast"),
        ("storage", "slow", "slow"),
        ("cli", "cluster", "slow"),
        ("cluster", "cluster smoke", "fast"),
        ("cluster", "cluster long", "long"),
        ("compatibility", "cluster long", "slow"),
    ],
)
def test_markers_and_folder_give_each_test_one_tier(folder: str, markers: str, tier: str) -> None:
    assert tier_of(f"tests/{folder}/test_x.py::test_y", markers.split()) == tier


@pytest.mark.parametrize(
    ("source", "is_imported"),
    [
        ("pytestmark = pytest.mark.slow", False),
        ("pytestmark = [pytest.mark.network, pytest.mark.long]", False),
        ("pytestmark = pytest.mark.cluster\n@pytest.mark.smoke", True),
        ("pytestmark = pytest.mark.network\n@pytest.mark.slow", True),
    ],
)
def test_the_fast_tier_leaves_out_only_files_that_are_slow_as_a_whole(source: str, is_imported: bool) -> None:
    assert may_have_fast_tests(source) == is_imported


@pytest.mark.parametrize(("ci", "outcome"), [("", pytest.skip.Exception), ("true", pytest.fail.Exception)])
def test_a_missing_program_skips_a_test_but_fails_in_ci(
    monkeypatch: pytest.MonkeyPatch, ci: str, outcome: type
) -> None:
    monkeypatch.setenv("CI", ci)

    with pytest.raises((pytest.skip.Exception, pytest.fail.Exception), match="missing program: no-such") as raised:
        require_program("no-such-program")

    assert raised.type is outcome
