"""The README's recording shows what a command has printed in a terminal."""

import runpy

import pytest

from tests.support.source_tree import ROOT

RECORDER = runpy.run_path(str(ROOT / "scripts" / "generators" / "record_demo.py"))


def test_a_recording_keeps_colours_and_escapes_markup() -> None:
    lines = RECORDER["capture_lines"](["sh", "-c", r"test -t 2 && printf '\033[32mok\033[0m <b>\n' >&2"])

    assert '<tspan style="fill:#6fdc8c;">ok</tspan> &lt;b&gt;</text>' in RECORDER["draw_recording"](lines)


def test_a_failed_demo_is_not_recorded() -> None:
    with pytest.raises(RuntimeError, match="exit code 3"):
        RECORDER["capture_lines"](["sh", "-c", "exit 3"])


@pytest.mark.parametrize("line", ["x" * 101, "50 %\rdone", "\x1b[2J"])
def test_a_line_that_would_look_different_in_a_terminal_is_refused(line: str) -> None:
    with pytest.raises(ValueError, match="too long, or moves the cursor"):
        RECORDER["draw_recording"]([line])
