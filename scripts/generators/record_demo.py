"""Runs ``caretrace demo`` in a terminal, and writes what it prints as an animated SVG: docs/pictures/demo.svg.

The lines appear at a fixed pace for reading, so the picture does not show how long a step takes.
"""

import errno
import os
import pty
import re
import subprocess
import sys
import termios
from collections.abc import Sequence
from html import escape
from pathlib import Path

PICTURE = Path(__file__).parents[2] / "docs" / "pictures" / "demo.svg"
COLUMNS = 100
ROWS = 20
WIDTH = 880
LINE_HEIGHT = 20
MARGIN = 16
LINE_S = 0.9
LAST_PAUSE_LINES = 8
STYLE_SEQUENCE = re.compile(r"\x1b\[(\d+)m")
STYLES = {
    "1": "font-weight:bold",
    "2": "fill:#9fb0b5",
    "31": "fill:#ff8f87",
    "32": "fill:#6fdc8c",
    "33": "fill:#f1c95b",
}


def capture_lines(command: Sequence[str]) -> list[str]:
    """Run a command in a terminal, and return its lines with their style sequences. Raise an error if it fails."""
    reading, terminal = pty.openpty()
    termios.tcsetwinsize(terminal, (ROWS, COLUMNS))
    environment = os.environ | {"TERM": "xterm", "LC_ALL": "C.UTF-8", "COLUMNS": str(COLUMNS)}
    environment.pop("NO_COLOR", None)
    output = b""
    with subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=terminal, env=environment) as process:
        os.close(terminal)
        try:
            while chunk := os.read(reading, 4096):
                output += chunk
        except OSError as error:
            if error.errno != errno.EIO:  # Linux's way to say that the command has closed the terminal.
                raise
        finally:
            os.close(reading)
    if process.returncode:
        raise RuntimeError(f"the command ended with exit code {process.returncode}:\n{output.decode()}")
    return output.decode().rstrip().split("\r\n")


def draw_line(line: str, row: int) -> str:
    """Return a line as SVG text. Raise ValueError if the picture cannot show it as a terminal does."""
    plain = STYLE_SEQUENCE.sub("", line)
    if not plain.isprintable() or len(plain) > COLUMNS:
        raise ValueError(f"this line is too long, or moves the cursor: {line!r}")
    first, *parts = STYLE_SEQUENCE.split(line)
    spans = escape(first)
    style = ""
    for code, text in zip(parts[::2], parts[1::2], strict=True):
        style = "" if code == "0" else f"{style}{STYLES[code]};"
        spans += f'<tspan style="{style}">{escape(text)}</tspan>' if style else escape(text)
    return f'<text y="{row * LINE_HEIGHT + 15}">{spans}</text>'


def format_movement(name: str, rows: Sequence[int]) -> str:
    """Return the CSS that moves an element down by each number of rows in turn."""
    steps = len(rows) + LAST_PAUSE_LINES
    frames = "".join(
        f"{step / steps:.2%}{{transform:translateY({row * LINE_HEIGHT}px)}}" for step, row in enumerate(rows)
    )
    return f"#{name}{{animation:{name} {steps * LINE_S:.1f}s step-end infinite}}@keyframes {name}{{{frames}}}"


def draw_recording(lines: Sequence[str]) -> str:
    """Return an SVG in which a curtain uncovers the lines. Without animation, it shows the first screen."""
    shown = range(1, len(lines) + 1)
    height = ROWS * LINE_HEIGHT
    texts = "\n".join(draw_line(line, row) for row, line in enumerate(lines) if line)
    return f"""\
<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {height + 2 * MARGIN}" role="img">
<title>The output of the CareTrace demo</title>
<style>
text{{font:14px ui-monospace,Menlo,Consolas,"DejaVu Sans Mono",monospace;fill:#e6eef0;white-space:pre}}
rect{{fill:#16252b}}
#curtain{{transform:translateY({height}px)}}
@media (prefers-reduced-motion:no-preference){{
{format_movement("curtain", [min(count, ROWS) for count in shown])}
{format_movement("lines", [min(ROWS - count, 0) for count in shown])}
}}
</style>
<rect width="100%" height="100%" rx="8"/>
<svg x="{MARGIN}" y="{MARGIN}" width="{WIDTH - 2 * MARGIN}" height="{height}">
<g id="lines">
{texts}
</g>
<rect id="curtain" width="100%" height="100%"/>
</svg>
</svg>
"""


if __name__ == "__main__":
    printed = capture_lines([str(Path(sys.executable).with_name("caretrace")), "demo"])
    PICTURE.write_text(draw_recording(["$ caretrace demo", *printed]), "utf-8")
