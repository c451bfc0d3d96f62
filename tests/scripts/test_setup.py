import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.source_tree import ROOT


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """What setup reads, in a folder with a space in its name, and a PATH that shows an ordinary user with apt-get."""
    top = tmp_path / "a clone"
    for name in ("scripts/setup", "requirements/build.txt", "requirements/dev.txt", "pyproject.toml"):
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, top / name)
    commands = {"id": "echo 1000", "apt-get": "echo apt-get was called; exit 1", "apt-cache": "exit 1"}
    for name, line in commands.items():
        command = tmp_path / "bin" / name
        command.parent.mkdir(exist_ok=True)
        command.write_text(f"#!/bin/sh\n{line}\n")
        command.chmod(0o755)
    return top


def setup(
    clone: Path, *arguments: str, system: str = "/usr/bin:/bin", **environment: str
) -> subprocess.CompletedProcess[str]:
    path = f"{clone.parent / 'bin'}:{Path(sys.executable).parent}:{system}"
    return subprocess.run(
        ["/bin/bash", clone / "scripts" / "setup", *arguments],
        env={"PATH": path, "HOME": str(clone.parent), **environment},
        cwd="/",
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def test_who_lacks_a_compiler_is_told_the_one_line_that_installs_it(clone: Path) -> None:
    done = setup(clone, CC="/nowhere/cc")

    last_line = done.stderr.splitlines()[-1].strip()
    assert done.returncode == 1
    assert last_line.startswith("sudo apt-get install -y")
    assert "libgmp-dev" in last_line
    assert "apt-get was called" not in done.stderr
    assert not (clone / ".venv").exists()


def test_an_interpreter_from_elsewhere_needs_no_python_packages_of_the_system(clone: Path) -> None:
    done = setup(clone, CC="/nowhere/cc", CARETRACE_PYTHON=sys.executable)

    last_line = done.stderr.splitlines()[-1]
    assert "libgmp-dev" in last_line
    assert "python3" not in last_line


def test_who_lacks_a_browser_for_the_tests_is_told_the_one_line_that_installs_it(clone: Path) -> None:
    system = clone.parent / "system"
    system.mkdir()
    for program in Path("/usr/bin").iterdir():
        if not program.name.startswith("chrom"):
            (system / program.name).symlink_to(program)

    done = setup(clone, "--tests", system=str(system))

    last_line = done.stderr.splitlines()[-1].strip()
    assert done.returncode == 1
    assert last_line.startswith("sudo apt-get install -y")
    assert "chromium-driver" in last_line
    assert "apt-get was called" not in done.stderr


def test_an_interpreter_that_does_not_run_is_refused_by_its_name(clone: Path) -> None:
    done = setup(clone, CARETRACE_PYTHON="/nowhere/python3.12")

    assert done.returncode == 1
    assert "/nowhere/python3.12" in done.stderr
    assert not (clone / ".venv").exists()


def test_an_environment_that_fits_is_left_as_it_is(clone: Path) -> None:
    environment = clone / ".venv"
    (environment / "bin").mkdir(parents=True)
    (environment / "bin" / "python").symlink_to(sys.executable)
    (environment / "lib").symlink_to(Path(sys.prefix) / "lib")
    stamp = environment / "caretrace-setup"
    stamp.write_text(wanted_stamp(clone))

    done = setup(clone, CC="/nowhere/cc")

    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


def test_an_environment_that_the_pip_of_debian_12_has_made_is_left_as_it_is(clone: Path) -> None:
    environment = clone / ".venv"
    (environment / "bin").mkdir(parents=True)
    (environment / "bin" / "python").symlink_to(sys.executable)
    packages = environment / "lib" / "python3.11" / "site-packages"
    packages.mkdir(parents=True)
    for package in Path(sys.prefix).glob("lib/python3*/site-packages/*-info"):
        (packages / package.name.replace(".dist-info", "-py3.11.egg-info")).touch()
    (environment / "caretrace-setup").write_text(wanted_stamp(clone))

    done = setup(clone, CC="/nowhere/cc")

    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


def test_an_environment_of_another_lock_is_not_used(clone: Path) -> None:
    environment = clone / ".venv"
    (environment / "bin").mkdir(parents=True)
    (environment / "bin" / "python").symlink_to(sys.executable)
    (environment / "caretrace-setup").write_text(wanted_stamp(clone))
    with (clone / "requirements" / "dev.txt").open("a") as lock:
        lock.write("# another lock\n")

    done = setup(clone, CC="/nowhere/cc")

    assert done.returncode == 1
    assert "lacks" in done.stderr


def test_an_environment_that_lacks_a_package_is_not_right_whatever_its_stamp_says(clone: Path) -> None:
    environment = clone / ".venv"
    (environment / "bin").mkdir(parents=True)
    (environment / "bin" / "python").symlink_to(sys.executable)
    (environment / "caretrace-setup").write_text(wanted_stamp(clone))

    done = setup(clone, CC="/nowhere/cc")

    assert done.returncode == 1
    assert "lacks" in done.stderr


def test_a_lock_that_has_changed_is_installed_on_top_of_an_environment_that_was_whole(clone: Path) -> None:
    programs = clone / ".venv" / "bin"
    programs.mkdir(parents=True)
    python = programs / "python"
    # It runs programs, as Python does, and only notes what pip is asked for.
    python.write_text(f'#!/bin/sh\n[ "$1" = -m ] && echo "$@" >>"{clone}/asked" || exec "{sys.executable}" "$@"\n')
    python.chmod(0o755)
    (programs / "pip").write_text(f"#!{python.resolve()}\n")
    (clone / ".venv" / "caretrace-setup").write_text("another lock")

    done = setup(clone, CC="/nowhere/cc")

    asked = (clone / "asked").read_text()
    assert done.returncode == 0, done.stderr
    assert [name in asked for name in ("build.txt", "dev.txt", "--editable")] == [True] * 3
    assert (clone / ".venv" / "caretrace-setup").read_text() == wanted_stamp(clone)


def test_a_changed_source_of_the_compiled_part_or_a_lost_build_is_noticed(clone: Path) -> None:
    (clone / "caretrace").mkdir()
    source, build = clone / "caretrace" / "compiled.c", clone / "caretrace" / "compiled.so"
    source.write_text("source")
    build.write_text("build")
    built = wanted_stamp(clone)

    build.unlink()
    lost = wanted_stamp(clone)
    source.write_text("another source")

    assert len({built, lost, wanted_stamp(clone)}) == 3


def wanted_stamp(clone: Path) -> str:
    """The stamp as setup's own function computes it."""
    text = (clone / "scripts" / "setup").read_text()
    start = text.index("wanted() {")
    function = text[start : text.index("\n}\n", start) + 2]
    script = f'root="$1"\n{function}\nwanted "$2"'
    done = subprocess.run(
        ["bash", "-c", script, "bash", str(clone.resolve()), sys.executable], capture_output=True, text=True, check=True
    )
    return done.stdout
