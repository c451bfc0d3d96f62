"""Headless Firefox, driven by its own protocol, Marionette: the same person at the same pages in another browser."""

import json
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from typing import Any

from tests.support.browser import PATIENCE_S, Browser, PageError
from tests.support.required_programs import require_program

_COMMANDS = {
    "/url": "Navigate",
    "/execute/sync": "ExecuteScript",
    "/execute/async": "ExecuteAsyncScript",
    "/click": "ElementClick",
    "/clear": "ElementClear",
    "/value": "ElementSendKeys",
    "/window/rect": "SetWindowRect",
}
_OF_ELEMENT = re.compile(r"/element/([^/]+)(/\w+)")


class Firefox(Browser):
    """One window; what ``Browser`` asks by WebDriver's paths is asked here by Marionette's commands."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=PATIENCE_S)
        self._answers = self._socket.makefile("rb")
        self._numbers = count(1)
        self._read()  # It begins by saying what it is.
        self._command("WebDriver:NewSession")

    def _ask(self, path: str, **content: Any) -> Any:
        if found := _OF_ELEMENT.fullmatch(path):
            path = found[2]
            content = {**content, "id": found[1]}
        answer = self._command(f"WebDriver:{_COMMANDS[path]}", **content)
        return answer.get("value") if isinstance(answer, dict) else answer

    def _command(self, name: str, **parameters: Any) -> Any:
        message = json.dumps([0, next(self._numbers), name, parameters]).encode()
        self._socket.sendall(b"%d:%b" % (len(message), message))
        _, _, error, answer = self._read()
        if error:
            raise PageError(f"{error['error']}: {error['message'].splitlines()[0]}")
        return answer

    def _read(self) -> Any:
        length = b""
        while (byte := self._answers.read(1)) != b":":
            assert byte, "Firefox has ended"
            length += byte
        return json.loads(self._answers.read(int(length)))

    def close(self) -> None:
        self._answers.close()
        self._socket.close()

    def resize(self, width: int, height: int, *, is_dark: bool = False) -> None:
        assert not is_dark, "Firefox takes this from its profile"
        self._ask("/window/rect", width=width, height=height)


@contextmanager
def browsing_with_firefox(profile: Path) -> Iterator[Firefox]:
    """Open Firefox with a new profile in a folder."""
    program = require_program("firefox-esr", "firefox")
    profile.mkdir()
    (profile / "user.js").write_text(
        'user_pref("marionette.port", 0);\nuser_pref("intl.accept_languages", "en");\n', encoding="ascii"
    )
    command = [program, "--headless", "--marionette", "--no-remote", "--profile", str(profile), "about:blank"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as running:
        try:
            with closing(Firefox(_port_of(profile, running))) as browser:
                yield browser
        finally:
            running.terminate()


def _port_of(profile: Path, running: subprocess.Popen[bytes]) -> int:
    until = time.monotonic() + PATIENCE_S
    file = profile / "MarionetteActivePort"
    while not (file.exists() and file.read_text().strip()):
        assert running.poll() is None, "Firefox has ended"
        assert time.monotonic() < until, "Firefox does not say where it listens"
        time.sleep(0.1)
    return int(file.read_text())
