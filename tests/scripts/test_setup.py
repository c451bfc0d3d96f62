"""``scripts/setup`` as an unprivileged user runs it. Stand-ins for uv and pip record what they are asked to install."""

import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.source_tree import PACKAGES, ROOT

LOCKS = {"build": "", "uv": "", "runtime": "trio==1.0 \\\n", "dev": "trio==1.0 \\\npytest==1.0 \\\n"}
UV = r"""
[ "$1" = --version ] && exit
echo "uv $UV_INDEX_URL $*" >>"$HOME/installed"
for last; do :; done
cd "$(dirname "$5")"/../lib/python3*/site-packages
case $last in
    *.txt) sed 's/==\(.*\) .*/-\1.dist-info/' "$last" | xargs -r touch ;;
esac
mkdir -p cli node/runtime pip
touch cli/main.py node/runtime/process.py node/runtime/gateway.py pip/__init__.py
echo "import sys; print('pip', *sys.argv[1:], file=open('$HOME/installed', 'a'))" >pip/__pip-runner__.py
[ -z "$UV_FAILS" ]
"""
TOOLS = ("cat", "cmp", "cp", "cut", "dirname", "mkdir", "readlink", "rm", "sed", "touch", "xargs")

pytestmark = pytest.mark.slow


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """What setup reads, in a folder with a space in its name, on a Debian without a browser."""
    top = tmp_path / "a clone"
    for folder in (*(top / name for name in (*PACKAGES, "scripts", "requirements")), tmp_path / "bin"):
        folder.mkdir(parents=True)
    for name in ("scripts/setup", "scripts/package_mirror.py", "pyproject.toml"):
        shutil.copy(ROOT / name, top / name)
    for name, pins in LOCKS.items():
        (top / "requirements" / f"{name}.txt").write_text(pins)
    commands = {"id": "echo 1000", "apt-get": "exit 99", "c++": '[ -z "$NO_LEVELDB" ]', "uv": UV}
    for name, script in commands.items():
        (tmp_path / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "bin" / name).chmod(0o755)
    for name in TOOLS:
        (tmp_path / "bin" / name).symlink_to(shutil.which(name))
    return top


def run_setup(clone: Path, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    (clone.parent / "installed").write_text("")
    usual = {"PATH": str(clone.parent / "bin"), "HOME": str(clone.parent), "CARETRACE_PYTHON": sys.executable}
    command = ["/bin/bash", clone / "scripts" / "setup", *arguments]
    return subprocess.run(command, env=usual | environment, cwd="/", capture_output=True, text=True, check=False)


def installed_by(clone: Path, *arguments: str, **environment: str) -> list[str]:
    """Run setup, and return the installer and the lock or folder of each installation."""
    done = run_setup(clone, *arguments, **environment)
    assert done.returncode == 0, done.stderr
    lines = (clone.parent / "installed").read_text().splitlines()
    assert all("--require-hashes" in line or "--editable" in line for line in lines)
    return [f"{line.split()[0]} {line.rpartition('/')[2]}" for line in lines]


def test_only_the_runtime_lock_is_installed_until_development_needs_more(clone: Path) -> None:
    assert installed_by(clone) == ["uv build.txt", "uv runtime.txt", "uv a clone"]
    assert installed_by(clone) == []
    assert "uv dev.txt" in installed_by(clone, "--dev")
    assert installed_by(clone, "--dev") == installed_by(clone) == []


def test_pip_takes_over_if_uv_fails(clone: Path) -> None:
    assert installed_by(clone, UV_FAILS="1") == ["uv build.txt", "pip build.txt", "pip runtime.txt", "pip a clone"]


def test_uv_uses_the_mirror_that_is_configured_for_pip(clone: Path) -> None:
    (clone.parent / ".config" / "pip").mkdir(parents=True)
    (clone.parent / ".config" / "pip" / "pip.conf").write_text("[global]\nindex_url = http://localhost/a%20b\n")

    installed_by(clone)

    assert (clone.parent / "installed").read_text().count("uv http://localhost/a%20b pip install") == 3


@pytest.mark.parametrize(
    ("configured", "added"),
    [
        ({"PIP_INDEX_URL": "a", "PIP_CERT": "b"}, {"UV_INDEX_URL": "a", "SSL_CERT_FILE": "b"}),
        ({"PIP_NO_INDEX": "yes", "PIP_FIND_LINKS": "a\nb"}, {"UV_OFFLINE": "1", "UV_FIND_LINKS": "a,b"}),
        ({"UV_DEFAULT_INDEX": "a"}, {"PIP_INDEX_URL": "a"}),
        ({"UV_DEFAULT_INDEX": "a", "PIP_INDEX_URL": "b"}, {"PIP_INDEX_URL": "b"}),
    ],
)
def test_each_installer_gets_the_settings_of_the_other_that_it_lacks(configured: dict, added: dict) -> None:
    shared_settings = runpy.run_path(str(ROOT / "scripts" / "package_mirror.py"))["shared_settings"]

    assert dict(shared_settings(configured | {"PIP_CONFIG_FILE": "/dev/null"})) == added


def test_a_machine_that_cannot_compile_plyvel_is_told_the_command_that_mends_it(clone: Path) -> None:
    done = run_setup(clone, NO_LEVELDB="1")

    command = done.stderr.splitlines()[-1].strip()
    assert done.returncode == 1
    assert command.startswith("sudo apt-get install -y")
    assert "libleveldb-dev" in command
    assert ("python3.15-dev" in command) == sys.executable.startswith("/usr/bin/")
    assert not (clone / ".venv").exists()


@pytest.mark.parametrize(("ci", "exit_code"), [("", 0), ("true", 1)])
def test_missing_test_programs_are_named_with_one_command_and_fail_only_in_ci(
    clone: Path, ci: str, exit_code: int
) -> None:
    done = run_setup(clone, "--tests", CI=ci)

    (command,) = [line.split() for line in done.stderr.splitlines() if "sudo apt-get install" in line]
    assert done.returncode == exit_code
    assert {"chromium-driver", "firefox-esr", "tinyproxy-bin", "gcc"} <= set(command)


@pytest.mark.parametrize(
    ("version", "npm", "problem"),
    [
        ("26.0.0", "touch node_modules/.package-lock.json", None),
        ("24.15.0", "touch node_modules/.package-lock.json", "need Node.js 26"),
        ("26.15.1", "exit 1", "needs a package registry"),
        ("26.15.1", "exit 0", "needs a package registry"),
    ],
)
def test_an_old_nodejs_or_a_failing_npm_only_leaves_out_the_tests_of_javascript(
    clone: Path, version: str, npm: str, problem: str | None
) -> None:
    modules = clone / "scripts" / "javascript" / "node_modules"
    modules.mkdir(parents=True)
    modules.with_name("package-lock.json").write_text("new")
    (modules / "installed-lock.json").write_text("old")
    for name, script in {"node": f"echo v{version}", "npm": npm}.items():
        (clone.parent / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (clone.parent / "bin" / name).chmod(0o755)

    done = run_setup(clone, "--tests")

    assert done.returncode == 0, done.stderr
    assert (problem or "ready") in done.stderr
    assert (modules / "installed-lock.json").exists() == (problem is None)


def test_an_interpreter_that_does_not_run_is_refused_by_its_name(clone: Path) -> None:
    done = run_setup(clone, CARETRACE_PYTHON="/nowhere/python3.15")

    assert done.returncode == 1
    assert "/nowhere/python3.15" in done.stderr
    assert not (clone / ".venv").exists()


def test_a_machine_without_python_3_15_is_told_how_to_get_it(clone: Path) -> None:
    if Path("/usr/bin/python3.15").exists():
        pytest.skip("this system has it")

    done = run_setup(clone, CARETRACE_PYTHON="")

    assert done.returncode == 1
    assert "uv python install 3.15" in done.stderr


def test_a_package_that_has_gone_is_installed_again(clone: Path) -> None:
    installed_by(clone)
    (package,) = clone.glob(".venv/lib/*/site-packages/trio-*")

    package.unlink()
    assert "uv runtime.txt" in installed_by(clone)


def test_a_changed_lock_or_compiled_part_is_installed_on_top_of_the_environment(clone: Path) -> None:
    installed_by(clone)
    (clone / ".venv" / "own").touch()

    for name in ("requirements/runtime.txt", "caretrace/compiled.c", "caretrace/compiled.so"):
        (clone / name).write_text("trio==2.0 \\\n")
        assert "uv a clone" in installed_by(clone), name

    assert (clone / ".venv" / "own").exists()


def test_the_environment_of_a_moved_clone_is_made_again(clone: Path) -> None:
    installed_by(clone)
    (clone / ".venv" / "own").touch()
    moved = clone.rename(clone.with_name("moved"))

    assert "uv moved" in installed_by(moved)
    assert not (moved / ".venv" / "own").exists()
