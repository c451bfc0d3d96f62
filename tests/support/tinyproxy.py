"""tinyproxy on loopback, as a hospital's HTTP proxy. ``scripts/setup --tests`` installs it."""

import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.libp2p_members import free_port
from tests.support.patience import until
from tests.support.required_programs import require_program

USER = "caretrace"
PASSWORD = "s3cret-Word"


@dataclass(frozen=True)
class Tinyproxy:
    port: int
    log_file: Path

    @property
    def log(self) -> str:
        return self.log_file.read_text()


@contextmanager
def tinyproxy(folder: Path, ports: Sequence[int], *, has_login: bool = True) -> Iterator[Tinyproxy]:
    """Run a proxy that allows CONNECT to these ports."""
    require_program("tinyproxy")
    proxy = Tinyproxy(free_port(), folder / "tinyproxy.log")
    settings = folder / "tinyproxy.conf"
    lines = [f"Port {proxy.port}", "Listen 127.0.0.1", "Allow 127.0.0.1", "Timeout 600", "LogLevel Info"]
    lines += [f'LogFile "{proxy.log_file}"', *(f"ConnectPort {port}" for port in ports)]
    settings.write_text("\n".join([*lines, *[f"BasicAuth {USER} {PASSWORD}"] * has_login, ""]))
    proxy.log_file.write_text("")
    with subprocess.Popen(["tinyproxy", "-d", "-c", str(settings)]) as process:
        try:
            until(lambda: "Accepting connections" in proxy.log or process.poll() is not None)
            assert process.poll() is None, proxy.log
            yield proxy
        finally:
            process.kill()
