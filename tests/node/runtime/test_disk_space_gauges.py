"""The room on the disks of a node, one of which may hang, as a disk on the network does."""

import shutil
from pathlib import Path
from threading import Event
from typing import Any, cast

import pytest
import trio

from node.runtime.gauges import GaugeCollector
from tests.support.libp2p_members import until


async def test_a_disk_that_hangs_or_is_gone_keeps_nobody_waiting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folders = {name: tmp_path / name for name in ("data", "hanging", "gone")}
    folders["data"].mkdir()
    measure = shutil.disk_usage
    over = Event()

    def measure_or_hang(path: Path) -> Any:
        if path == folders["hanging"]:
            over.wait()
        return measure(path)

    monkeypatch.setattr(shutil, "disk_usage", measure_or_hang)
    signs = GaugeCollector(cast(Any, None), cast(Any, None), folders)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(signs.run)
        await until(lambda: bool(signs.free_bytes))
        nursery.cancel_scope.cancel()
    over.set()

    assert signs.free_bytes.keys() == {"data"}
    assert signs.free_bytes["data"] > 0
