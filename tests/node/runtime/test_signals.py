"""A reload never ends a running node."""

import signal
from collections.abc import AsyncIterator, Callable
from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from node.runtime import process
from node.settings.home import Home


@pytest.mark.parametrize("spoil", [Path.touch, Path.mkdir], ids=["malformed", "unreadable"])
async def test_a_node_keeps_running_if_a_reload_finds_an_unusable_recovery_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, spoil: Callable[[Path], None]
) -> None:
    async def signals() -> AsyncIterator[signal.Signals]:
        yield signal.SIGHUP
        assert not stop.is_set()
        yield signal.SIGTERM

    home = Home(tmp_path)
    spoil(home.reopening_file)
    node = Mock()
    stop = trio.Event()
    monkeypatch.setattr(trio, "open_signal_receiver", lambda *_: nullcontext(signals()))
    monkeypatch.setattr(process, "set_log_level", lambda _: None)

    await process._handle_signals(home, Mock(), node, None, stop, trio.CancelScope())

    assert stop.is_set()
    assert str(home.reopening_file) in caplog.text
    node.replica.restart.request.assert_not_called()
