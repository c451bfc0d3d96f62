"""The real program of a past commit, built from this repository's history in an environment of its own."""

import fcntl
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from unittest.mock import patch

from caretrace.client.http import NodeClient
from tests.support.required_programs import MISSING, require_program, skip_unless_ci
from tests.support.source_tree import ROOT

VERSION_0 = "77cfba0"
"""The last program that knows protocol version 0 alone. What users stored with it must keep working."""
VERSION_1 = "cfeebc1"
"""The last program that knows no more than protocol version 1, and drafts of version 2: release 0.3.0."""
VERSION_2 = "57ff151"
"""A late program of release 0.4.0. It knows protocol version 2, and a draft of version 3."""
VERSION_3 = "fcc61741"
"""The last program that knows no more than protocol version 3: release 0.5.0."""
VERSION_4 = "e06513fe"
"""The last program that knows no more than protocol version 4: release 0.6.0."""
VERSION_5 = "014c2814"
"""The last program that knows no more than protocol version 5: release 0.7.0."""
RELEASE_0_8 = "53679ba9"
"""Release 0.8.0. It knows protocol version 6."""
RELEASE_0_8_2 = "fd224323"
"""Release 0.8.2. Its store also has the inbox, stays and medication orders of HL7 v2."""
RELEASE_0_9 = "e44c0026"
"""Release 0.9.0. It stores neither retractions nor the source of a death."""
RELEASE_0_10 = "71fb9150"
"""Release 0.10.0. Its backups have no archive of the ledger."""
RELEASE_0_11 = "8e62e5af7"
"""Release 0.11.1, the last program that knows no more than protocol version 6."""
RELEASE_0_12 = "c2f9bd68e"
"""Release 0.12.1. Its responses do not say how current they are, and it knows no more than protocol version 7."""
RELEASE_0_13 = "65d1e874b"
"""Release 0.13.2. It guesses the encoding of HL7 v2, and has no journal."""
RELEASE_0_13_3 = "a7173f644"
"""Release 0.13.3, the first with a journal. It knows protocol version 9 only as a draft."""
RELEASE_0_14 = "394fc516e"
"""Release 0.14.0. It knows protocol version 9."""
RELEASE_0_15 = "7ff7f00c9"
"""The build that has stored the homes of 0.15.0, with store 7, backup set 9 and journal 2."""
PREVIOUS = "1ab04fd16"
"""Release 0.15.0. Its nodes work beside today's."""
COMMITS = {
    VERSION_0: "77cfba0e92bca8d1bb9028284cd93a01c87f7a30",
    VERSION_1: "cfeebc1ae8c856768b24d04a1221b677c4d68e71",
    VERSION_2: "57ff1517cf3d0ce7f5d3f65bdf65027167eca2c5",
    VERSION_3: "fcc617413093b6f4ef84a7d3d292fe58e27f748d",
    VERSION_4: "e06513fe1ce59ac7a74cbcdc2b35d3ac7a3aa939",
    VERSION_5: "014c2814ed50863f55a8f9fb8f4cf405110f0258",
    RELEASE_0_8: "53679ba90de4f4dff3cbf73811046d987fff0ff2",
    RELEASE_0_8_2: "fd22432335ed59c2279c5fde9fb030e796915aa1",
    RELEASE_0_9: "e44c0026053bf58254287983a457da3cc9621275",
    RELEASE_0_10: "71fb91500c9197571884e25ade1bdd4b838f428c",
    RELEASE_0_11: "8e62e5af768fbaf1822f3081dcdc147c8fca9f31",
    RELEASE_0_12: "c2f9bd68ed291885c88689355f83af38c6e1ae8f",
    RELEASE_0_13: "65d1e874b174f461cf5bcc430053aabb1cd1deb2",
    RELEASE_0_13_3: "a7173f64480a2a47877da02271e42ca1efe6a37f",
    RELEASE_0_14: "394fc516eaae7bf6dc3b88d407b67059c85ba314",
    RELEASE_0_15: "7ff7f00c91c0797ca7532e0f27a9370aa596f113",
    PREVIOUS: "1ab04fd162d6c7f1c54c174852eaaa1c82e2dbee",
}


@dataclass(frozen=True)
class PastRelease:
    """A built program. ``folder`` holds its source and its ``.venv``."""

    folder: Path

    @property
    def program(self) -> Path:
        """The command ``caretrace`` as that release installs it."""
        return self.folder / ".venv" / "bin" / "caretrace"

    @property
    def python(self) -> Path:
        """The Python that imports the packages of that release, if ``PYTHONPATH`` is not set."""
        return self.folder / ".venv" / "bin" / "python"


@cache
def past_release(name: str = VERSION_0) -> PastRelease:
    """Build a release under ``build/releases``, or return the one that is there.

    The first build may need a package index. Processes that ask meanwhile wait for it.
    """
    releases = (ROOT / "build" / "releases").resolve()  # Several clones may link to one folder.
    releases.mkdir(parents=True, exist_ok=True)
    folder = releases / name
    with locked(releases / f"{name}.lock"):
        if not folder.exists():
            export(ROOT, COMMITS[name], folder)
        built = folder / ".venv" / "built-in"
        if not built.exists() or built.read_text() != str(folder):
            make_environment(folder, releases)
            set_up(folder)
            built.write_text(str(folder))
    return PastRelease(folder)


@contextmanager
def naming_the_protocol() -> Iterator[None]:
    """Let today's library store data in a node of 0.13 or earlier, which gives receipts only after this header."""
    exchange = NodeClient.exchange

    def with_header(client, method, target, body=None, headers=None, *more, **named):
        return exchange(client, method, target, body, {"CareTrace-Protocol": "9", **(headers or {})}, *more, **named)

    with patch.object(NodeClient, "exchange", with_header):
        yield


def set_up(folder: Path, lock_name: str = "runtime") -> None:
    """Install a release and the versions of its own lock, apart from the two unused packages that we override."""
    environment = folder / ".venv"
    theirs = [pin for pin in pins_of(folder, lock_name) if not pin.startswith(("fastecdsa==", "grpcio=="))]
    lock = environment / "lock.txt"
    lock.write_text("\n".join([*theirs, *(pin for pin in pins_of(ROOT) if pin.startswith("fastecdsa=="))]))
    pip = [
        sys.executable,
        "-m",
        "pip",
        "--python",
        environment,
        "install",
        "--quiet",
        "--no-deps",
        "--no-build-isolation",
    ]
    hashed = (["--require-hashes", "--requirement", each] for each in (ROOT / "requirements" / "build.txt", lock))
    for arguments in (*hashed, ["--editable", folder]):
        done = subprocess.run([*pip, *arguments], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"the installation of {folder.name} failed:\n{done.stderr}"


def pins_of(checkout: Path, lock_name: str = "runtime") -> list[str]:
    """Return the entries of a checkout's lock, each with its hashes."""
    return re.split(r"\n(?=\w)", (checkout / "requirements" / f"{lock_name}.txt").read_text())


def versions_of(checkout: Path) -> set[str]:
    """Return ``name==version`` for each package of a checkout's lock."""
    return {pin.split()[0] for pin in pins_of(checkout)}


def python_version_of(checkout: Path) -> str:
    """Return the Python that a release names. Those before 0.14.0 name none, and all of them run on 3.11."""
    named = checkout / ".python-version"
    return named.read_text().strip() if named.exists() else "3.11"


def find_python(version: str) -> str:
    """Return an interpreter that runs. A version manager leaves commands in PATH that only print an error."""
    command = f"python{version}"
    folders = [Path(sys.executable).parent, *os.get_exec_path()]
    for python in filter(None, (shutil.which(command, path=each) for each in folders)):
        if subprocess.run([python, "-V"], capture_output=True, check=False).returncode == 0:
            return python
    return skip_unless_ci(f"{MISSING}: {command}, for earlier releases. One way to get it: uv python install {version}")


def make_environment(folder: Path, releases: Path) -> None:
    """Begin with the packages of the most similar release that is built: pip then installs only what differs."""
    environment = folder / ".venv"
    version = python_version_of(folder)
    subprocess.run([find_python(version), "-m", "venv", "--without-pip", "--clear", environment], check=True)
    stamps = sorted(releases.glob("*/.venv/built-in"))
    built = [stamp.parents[1] for stamp in stamps if python_version_of(stamp.parents[1]) == version]
    if not built:
        return
    wanted = versions_of(folder)
    similar = min(built, key=lambda each: len(wanted - versions_of(each)))
    packages = Path(".venv", "lib", f"python{version}", "site-packages")
    shutil.rmtree(folder / packages)
    # Links are safe, because pip and Python replace files and never change them.
    own = shutil.ignore_patterns("caretrace*", "__editable__*")
    shutil.copytree(similar / packages, folder / packages, ignore=own, copy_function=os.link)


def export(repository: Path, commit: str, folder: Path) -> None:
    """Write the files of a commit to a new folder, or name the command that fetches the commit."""
    archive = subprocess.run(
        [require_program("git"), "archive", commit], cwd=repository, capture_output=True, check=False
    )
    if archive.returncode:
        skip_unless_ci(f"the history lacks an earlier release. Fetch it with: git fetch --depth 1 origin {commit}")
    partial = folder.with_name(f"{folder.name}.partial")
    shutil.rmtree(partial, ignore_errors=True)
    partial.mkdir()
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=partial, check=True)
    partial.rename(folder)


@contextmanager
def locked(path: Path) -> Iterator[None]:
    """Hold a lock file; the system releases it if this process dies."""
    descriptor = os.open(path, os.O_CREAT | os.O_RDWR, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)
