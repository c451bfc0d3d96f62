import email
import fnmatch
import importlib
import importlib.metadata
import subprocess
import zipfile
from collections.abc import Iterator
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from cli.main import COMMANDS
from tests.support.built_package import build_wheel, install
from tests.support.fixtures.sensitive_topics_fixtures import pdf
from tests.support.source_tree import PACKAGES, ROOT, files

pytestmark = pytest.mark.slow

BUNDLE = "caretrace_bundled/"
NEVER_LOADED = {"coincurve", "grpcio", "lru-dict", "mypy-protobuf", "rpcudp", "types-requests"}
"""libp2p requires these, but a node needs none of them."""


@pytest.mark.parametrize("package", PACKAGES)
def test_no_other_distribution_owns_our_top_level_names(package: str) -> None:
    owners = set(importlib.metadata.packages_distributions().get(package, ()))

    assert owners - {"caretrace"} == set()


@pytest.mark.parametrize("package", PACKAGES)
def test_the_tests_test_this_tree(package: str) -> None:
    module = importlib.import_module(package)

    assert module.__file__ == str(ROOT / package / "__init__.py")


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Iterator[zipfile.ZipFile]:
    """The package, built from what a clone has."""
    with zipfile.ZipFile(build_wheel(tmp_path_factory.mktemp("wheel"))) as opened:
        yield opened


def test_a_wheel_holds_our_packages_and_what_an_operator_reads_and_nothing_else(wheel: zipfile.ZipFile) -> None:
    packed = {name for name in wheel.namelist() if ".dist-info/" not in name and not name.startswith(BUNDLE)}

    ours = {str(path.relative_to(ROOT)) for package in PACKAGES for path in files(ROOT / package)}
    shared = {name.partition(".data/data/share/")[2] for name in packed if ".data/data/share/" in name}
    built = {name.removesuffix(".c") + EXTENSION_SUFFIXES[0] for name in ours if name.endswith(".c")}
    expected = {name for name in ours | built if not name.endswith((".md", ".d.ts", ".c"))}
    assert {name for name in packed if ".data/" not in name} == expected
    assert {
        "caretrace/caretrace.service",
        "caretrace/monitoring/alerts.yml",
        "doc/caretrace/README.md",
        "doc/caretrace/CHANGELOG.md",
        "doc/caretrace/examples/README.md",
        # The pages lie as in the tree, so that their links work.
        *(f"doc/caretrace/{path.relative_to(ROOT)}" for path in files(ROOT / "docs") if path.suffix == ".md"),
    } <= shared
    assert {name.partition("/")[0] for name in shared} == {"caretrace", "doc", "man"}


def test_a_wheel_holds_libp2p_with_its_licences_and_without_its_examples(wheel: zipfile.ZipFile) -> None:
    bundled = [Path(name).relative_to(BUNDLE) for name in wheel.namelist() if name.startswith(BUNDLE)]

    assert {path.parts[0].partition("-")[0] for path in bundled} == {"libp2p"}
    assert {"LICENSE-APACHE", "LICENSE-MIT"} <= {path.name for path in bundled}


def test_we_require_what_the_bundled_libp2p_requires_within_its_bounds(wheel: zipfile.ZipFile) -> None:
    def required_by(package: str) -> dict[str, Requirement]:
        (name,) = fnmatch.filter(wheel.namelist(), f"{package}-*.dist-info/METADATA")
        stated = map(Requirement, email.message_from_bytes(wheel.read(name)).get_all("Requires-Dist"))
        return {each.name: each for each in stated if not each.marker or each.marker.evaluate({"extra": ""})}

    ours, theirs = required_by("caretrace"), required_by(f"{BUNDLE}libp2p")

    assert theirs.keys() - ours.keys() == NEVER_LOADED
    in_use = theirs.keys() - NEVER_LOADED
    assert [name for name in in_use if importlib.metadata.version(name) not in theirs[name].specifier] == ["fastecdsa"]


def test_every_command_has_a_manual_page_that_shows_its_options(wheel: zipfile.ZipFile) -> None:
    pages = {Path(name).name: wheel.read(name).decode() for name in wheel.namelist() if "/share/man/man1/" in name}

    assert {"caretrace.1", *(f"caretrace-{name}.1" for name in COMMANDS)} <= pages.keys()
    assert "\\-\\-patient PATIENT" in pages["caretrace-record-add.1"]
    assert "Home folder of the node." in pages["caretrace-record-add.1"]
    assert not [name for name, text in pages.items() if any(line.startswith("'") for line in text.splitlines())]


def test_the_container_is_built_from_every_file_of_the_packages_and_from_the_targets_of_their_links() -> None:
    lines = [line.split() for line in (ROOT / "configs" / "Containerfile").read_text().splitlines()]
    copied = [(ROOT / name).resolve() for words in lines if words[:1] == ["COPY"] for name in words[1:-1]]

    needed = {path.resolve() for package in PACKAGES for path in files(ROOT / package)}

    assert [path for path in needed if not any(map(path.is_relative_to, copied))] == []


def test_an_installed_wheel_extracts_the_text_of_a_pdf(wheel: zipfile.ZipFile, tmp_path: Path) -> None:
    """A child process reads it, and is started by its module's name. With a wrong name, PDFs have no text."""
    python = install(Path(wheel.filename), tmp_path / "environment") / "python"
    script = "import sys, node.formats.text_extraction as t; print(t.extract_text(sys.stdin.buffer.read()).text)"

    text = subprocess.check_output([python, "-I", "-c", script], input=pdf("Discharge letter"), cwd=tmp_path)

    assert text.strip() == b"Discharge letter"
