"""A real S3 server on loopback: moto's, as a process of its own."""

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path

import obstore
from obstore.store import S3Store

from tests.support.running_network import base_port, until

# What the tests look for in logs and answers, where it must never be.
ACCESS_KEY_ID = "AKIAPLANTEDINTESTS"
SECRET_ACCESS_KEY = "planted-secret-of-the-object-store"
CREDENTIALS = f'access_key_id = "{ACCESS_KEY_ID}"\nsecret_access_key = "{SECRET_ACCESS_KEY}"\n'


@dataclass(frozen=True)
class ObjectStore:
    """A server, and where it answers."""

    endpoint: str
    process: subprocess.Popen[bytes]

    def bucket(self, prefix: str) -> S3Store:
        """The bucket ``records`` below a prefix, as anybody sees it who may."""
        access = {"region": "us-east-1", "access_key_id": "a", "secret_access_key": "b"}
        options = {"allow_http": True}
        return S3Store("records", prefix=prefix, endpoint=self.endpoint, client_options=options, **access)

    def objects(self, prefix: str) -> dict[str, int]:
        """What lies below a prefix, with its length."""
        listed = obstore.list(self.bucket(prefix))
        return {each["path"]: each["size"] for part in listed for each in part}


@contextmanager
def object_store(port: int, log_file: Path) -> Iterator[ObjectStore]:
    """Serve S3 on a port of loopback, with a bucket ``records``; what it held is gone with it."""
    with log_file.open("ab") as log:
        command = [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(port)]
        server = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        until(lambda: server.poll() is not None or _answers(port), tell=log_file.read_text)
        assert _ask(port, "PUT", "/records") == 200, log_file.read_text()
        yield ObjectStore(f"http://127.0.0.1:{port}", server)
    finally:
        server.kill()
        server.wait()


def free_port() -> int:
    """A port that no test network takes."""
    return base_port() + 31


def _answers(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _ask(port: int, method: str, path: str) -> int:
    connection = HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request(method, path)
        return connection.getresponse().status
    finally:
        connection.close()
