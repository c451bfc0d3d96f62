"""A machine that has lost its disk to another one notices it, and reaches nobody."""

import errno
import os
from threading import Event

import httpx
import pytest
import trio

from node.runtime import disk_proof
from node.runtime.disk_proof import DiskHeartbeat
from node.servers.api.app import create_health_app
from tests.support.patience import PATIENCE_S


def failing(number):
    def sync(_file):
        raise OSError(number, os.strerror(number))

    return sync


@pytest.mark.parametrize("number", [errno.EIO, errno.EROFS])
async def test_a_disk_that_refuses_the_write_ends_the_node(tmp_path, monkeypatch, number):
    proof = DiskHeartbeat(tmp_path)
    await proof.prove()
    monkeypatch.setattr(os, "fdatasync", failing(number))

    with pytest.raises(OSError, match="alive"):
        await proof.run()


async def test_a_full_disk_is_still_there(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fdatasync", failing(errno.ENOSPC))
    proof = DiskHeartbeat(tmp_path)

    await proof.prove()

    assert proof.problem == ""


async def test_the_node_is_not_live_while_its_disk_hangs(tmp_path, monkeypatch):
    answering = Event()
    proof = DiskHeartbeat(tmp_path)
    monkeypatch.setattr(os, "fdatasync", lambda _file: answering.wait(PATIENCE_S))
    monkeypatch.setattr(disk_proof, "SILENT_S", 0)
    app = create_health_app(list, None, lambda: not proof.problem)

    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://node") as client:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(proof.prove)
            await trio.testing.wait_all_tasks_blocked()
            hanging = await client.get("/livez")
            answering.set()
        afterwards = await client.get("/livez")

    assert (hanging.status_code, hanging.json()["live"], afterwards.status_code) == (503, False, 200)
