"""A throwaway Ceph cluster on loopback, and block devices on it: one monitor, three disks, no authentication."""

import json
import os
import platform
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from uuid import uuid4

from tests.support.patience import PATIENCE_S, until

_SETTINGS = """
[global]
fsid = {id}
mon_host = [v2:127.0.0.1:{port}]
public_addr = 127.0.0.1
cluster_addr = 127.0.0.1
ms_bind_msgr1 = false
auth_cluster_required = none
auth_service_required = none
auth_client_required = none
run_dir = {folder}
crash_dir = {folder}/crash
admin_socket =
log_file = {folder}/$name.log
mon_cluster_log_to_file = false
osd_class_dir = /usr/lib/{machine}-linux-gnu/rados-classes
osd_pool_default_size = 3
osd_pool_default_min_size = 2
osd_pool_default_pg_autoscale_mode = off
osd_crush_chooseleaf_type = 0
paxos_propose_interval = 0.1
rbd_cache = false
# Layering and the exclusive lock.
rbd_default_features = 5
rbd_blocklist_expire_seconds = 31536000
[mon]
mon_data = {folder}/mon
pid_file = {folder}/mon.pid
mon_data_avail_crit = 1
[osd]
osd_data = {folder}/osd$id
pid_file = {folder}/osd$id.pid
bluestore_block_size = 4294967296
osd_memory_target = 1073741824
osd_op_num_shards = 1
"""
IMAGE = "home"


def run(*command: object) -> str:
    done = subprocess.run([*map(str, command)], capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


@contextmanager
def ceph(folder: Path, port: int = 3300) -> Iterator[None]:
    """Run a cluster with one empty image. Commands find it by ``CEPH_CONF``."""
    folder.mkdir()
    cluster = uuid4()
    address = f"v2:127.0.0.1:{port}"
    monitors = folder / "monmap"
    (folder / "ceph.conf").write_text(
        _SETTINGS.format(id=cluster, port=port, folder=folder, machine=platform.machine())
    )
    os.environ["CEPH_CONF"] = str(folder / "ceph.conf")
    try:
        run("monmaptool", "--create", "--addv", "a", f"[{address}]", "--fsid", cluster, monitors)
        run("ceph-mon", "--mkfs", "-i", "a", "--monmap", monitors)
        run("ceph-mon", "-i", "a", "--public-addr", address)
        for number, disk in enumerate(uuid4() for _ in range(3)):
            (folder / f"osd{number}").mkdir()
            run("ceph", "osd", "new", disk, number)
            run("ceph-osd", "-i", number, "--mkfs", "--osd-uuid", disk)
            run("ceph-osd", "-i", number)
        run("ceph", "osd", "pool", "create", "rbd", 4)
        run("rbd", "pool", "init", "rbd")
        run("rbd", "create", IMAGE, "--size", "1G")
        yield
    finally:
        for file in folder.glob("*.pid"):
            with suppress(ProcessLookupError, ValueError):
                os.kill(int(file.read_text()), signal.SIGKILL)


def fence() -> None:
    """Break the image's lock. That puts its holder on Ceph's blocklist, so all its later writes fail."""
    for lock in json.loads(run("rbd", "lock", "ls", IMAGE, "--format", "json")):
        run("rbd", "lock", "rm", IMAGE, lock["id"], lock["locker"])


class MountedImage:
    """The image as one machine has it: with a client, a loop device, a page cache and file locks of its own."""

    def __init__(self, folder: Path, *, is_new: bool) -> None:
        self._images = folder / "rbd"
        self.path = folder / "disk"
        self._images.mkdir(parents=True)
        self.path.mkdir()
        command = ["rbd-fuse", "-f", "-o", "big_writes", "-c", os.environ["CEPH_CONF"], "-r", IMAGE, self._images]
        self.client = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        until((self._images / IMAGE).exists)
        if is_new:
            run("mkfs.ext4", "-qF", "-E", "nodiscard,assume_storage_prezeroed=1", self._images / IMAGE)
        # "mount -o loop" would look at all loop devices, and wait for that of a fenced machine.
        device = run("losetup", "--find", "--show", self._images / IMAGE).strip()
        run("mount", "-t", "ext4", "-o", "errors=remount-ro", device, self.path)
        run("losetup", "--detach", device)  # It ends with the mount.

    def drop(self) -> None:
        """End the client first, so that nothing unsynced reaches the image."""
        self.client.kill()
        self.client.wait()
        for mount in (self.path, self._images):
            subprocess.run(["umount", "--lazy", mount], capture_output=True, check=False)
