"""``systemctl``, ``systemd-path`` and ``chown`` for a folder that stands for ``/``, with the product's own units.

A restart runs the unit's last ``ExecStart`` as this user. Each command is noted in the file ``typed``.
"""

import os
import re
import shlex
import sys
from pathlib import Path

from cli.home import start_with_pid_file, stop_by_pid_file
from tests.support.source_tree import ROOT

SERVICES = ("caretrace", "caretrace-gateway")


def install_systemd(root: Path) -> Path:
    """Return a folder with the three programs, for the beginning of ``PATH``."""
    for each in ("bin", "etc/caretrace", "run/caretrace-gateway", "var/lib"):
        (root / each).mkdir(parents=True)
    scripts = {
        "chown": "",
        "systemd-path": f"echo {root}/etc/systemd/system",
        "systemctl": f"""case $1 in
            cat) for file in {root}/$2.service {root}/etc/systemd/system/$2.service.d/*.conf
                do [ ! -e $file ] || /bin/cat $file; done;;
            restart|stop) PYTHONPATH="{ROOT}" exec "{sys.executable}" -m {__name__} {root} $2 $1;;
            esac""",
    }
    for name, script in scripts.items():
        (root / "bin" / name).write_text(f'#!/bin/sh\necho {name} "$@" >>{root}/typed\n{script}\n')
        (root / "bin" / name).chmod(0o755)
    for name in SERVICES:
        unit = (ROOT / "configs" / f"{name}.service").read_text()
        (root / f"{name}.service").write_text(re.sub(r"(?<=[ =:-])/(?=etc/|var/|run/)", f"{root}/", unit))
    return root / "bin"


def stop_services(root: Path) -> None:
    for name in reversed(SERVICES):
        stop_by_pid_file(root / f"{name}.pid")


def _start(root: Path, name: str) -> None:
    files = (root / f"{name}.service", *sorted(root.glob(f"etc/systemd/system/{name}.service.d/*.conf")))
    unit = "".join(each.read_text() for each in files).replace("\\\n", " ")
    unit = unit.replace("${CREDENTIALS_DIRECTORY}", str(root / "etc/caretrace"))
    environment = [f"PATH={os.environ['PATH']}", *re.findall("^Environment=(CARETRACE.*)", unit, re.MULTILINE)]
    command = shlex.split(re.findall("^ExecStart=(.*)", unit, re.MULTILINE)[-1])
    with (root / f"{name}.log").open("ab") as log:
        start_with_pid_file(root / f"{name}.pid", ["/usr/bin/env", "-i", *environment, *command], log, root)


if __name__ == "__main__":
    folder, service, verb = sys.argv[1:]
    stop_by_pid_file(Path(folder, f"{service}.pid"))
    if verb == "restart":
        _start(Path(folder), service)
