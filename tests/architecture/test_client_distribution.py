"""``caretrace-client`` has only the library, and leaves every other name to its user."""

import re
import subprocess
import sys
import venv
import zipfile
from importlib import metadata
from pathlib import Path

import pytest

from tests.support.built_package import build_wheel
from tests.support.running_network import running_network
from tests.support.source_tree import ROOT, files

pytestmark = pytest.mark.slow

# Python finds these only through the links that the test makes: the client's dependencies, and theirs.
MODULES = "base58 cffi _cffi_backend* cryptography http_message_* http_sf* msgpack msgspec nacl"
IMPORT_EVERY_MODULE = """
import caretrace, cli, importlib, pkgutil
for each in pkgutil.walk_packages(caretrace.__path__, "caretrace."):
    if each.name != "caretrace.pytest_plugin":
        importlib.import_module(each.name)
print(caretrace.__version__, cli.OWNER)
"""


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    return build_wheel(tmp_path_factory.mktemp("client"), "configs/client")


@pytest.fixture(scope="module")
def python(wheel, tmp_path_factory):
    """An environment with the client, its dependencies, and a user's own package ``cli``."""
    folder = tmp_path_factory.mktemp("environment")
    venv.create(folder, symlinks=True)
    (packages,) = folder.glob("lib/python*/site-packages")
    (packages / "cli").mkdir()
    (packages / "cli" / "__init__.py").write_text("OWNER = 'hers'")
    (packages / "cli" / "main.py").write_text("raise SystemExit('her program has run')")
    install = [sys.executable, "-m", "pip", "--python", folder / "bin/python", "install", "-q", "--no-deps", wheel]
    subprocess.run(install, check=True, capture_output=True)
    for pattern in MODULES.split():
        for path in Path(metadata.distribution("msgspec").locate_file("")).glob(pattern):
            (packages / path.name).symlink_to(path)
    return folder / "bin" / "python"


def run(python, *arguments, **options):
    return subprocess.run([python, "-I", *arguments], capture_output=True, text=True, check=False, **options)


def test_the_wheel_has_the_library_and_nothing_compiled(wheel):
    with zipfile.ZipFile(wheel) as opened:
        packed = {name for name in opened.namelist() if ".dist-info/" not in name}
        (about,) = [opened.read(name).decode() for name in opened.namelist() if name.endswith("/METADATA")]

    ours = {str(path.relative_to(ROOT)) for path in files(ROOT / "caretrace")}
    assert packed == {name for name in ours if not name.endswith((".c", ".md"))}
    assert wheel.name.endswith("py3-none-any.whl")
    assert re.findall(r"Requires-Dist: ([\w-]+)", about) == [
        *("base58", "cryptography", "http-message-signatures", "msgpack", "msgspec", "pynacl")
    ]


def test_every_module_loads_with_only_these_dependencies_beside_a_users_cli(python):
    done = run(python, "-c", IMPORT_EVERY_MODULE)

    assert done.stdout.split() == [metadata.version("caretrace"), "hers"], done.stderr


@pytest.mark.parametrize(
    "arguments", [("-m", "caretrace"), ("-c", "import caretrace.testing as t; t.running_network().__enter__()")]
)
def test_what_needs_the_commands_says_so_and_never_runs_the_users_cli(python, arguments):
    said = run(python, *arguments).stderr

    assert ("caretrace-client" in said, "her program" in said) == (True, False)


@pytest.mark.cluster
@pytest.mark.long
def test_the_readmes_program_runs(python, tmp_path_factory):
    folder = tmp_path_factory.mktemp("n")
    (program,) = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    (folder / "note.txt").write_text("Allergic to penicillin.")
    with running_network(folder / "caretrace-testnet", is_one_story=True) as network:
        network.ask("patient", "register", "alice", "--node", "north")
        network.ask("practitioner", "enrol", "bob", "--role", "physician", "--node", "south")
        network.ask("record", "add", str(folder / "note.txt"), "--patient", "alice", "--node", "north")
        network.settle()

        done = run(python, "-c", program, cwd=folder)

    assert done.stdout == "b'Allergic to penicillin.'\nTrue\n", done.stderr
