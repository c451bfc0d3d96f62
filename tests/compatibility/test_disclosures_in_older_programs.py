"""The real programs of 0.6.0 and 0.7.0 show and export a trail with disclosures, at today's nodes."""

import json
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from operator import itemgetter
from pathlib import Path

import pytest

from caretrace.client.http import Json
from caretrace.protocol.versions import LIMITS_OF_OLDER_PROGRAMS
from testnet.cluster import physician_token
from testnet.fhir_client import FhirClient
from tests.support.past_release import VERSION_4, VERSION_5, PastRelease, past_release
from tests.support.running_network import RunningNetwork, running_network, until
from tests.support.source_tree import ROOT
from tests.support.upgrades import accept_upgrade

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.older_release]

NOT_CHECKED = "(access.disclosed). Its hash is checked, but not what other lists say about it."
VERIFIER = ROOT / "scripts" / "verify_export.py"


def ask(network: RunningNetwork, command: str) -> Json:
    return network.ask(*command.split())


def output_of(network: RunningNetwork, command: str) -> str:
    done = network.run(*command.split())
    assert done.returncode == 0, done.stdout + done.stderr
    return " ".join((done.stdout + done.stderr).split())


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    """Ben has read pia's record with his key. A physician with a login has read it, and opened it again."""
    with running_network(
        tmp_path_factory.mktemp("d") / "net", "--protocol", "3", "--gateway", is_one_story=True
    ) as new:
        new.enrol()
        ask(new, "consent grant --patient pia --as pia --to south --purpose TREAT --node north")
        for version in (4, 5, 6):  # Older programs reject a genesis of version 6.
            accept_upgrade(new, version, "north", "south", "east", notices=("10s", "80s", "5m"))
            until(lambda: time.time() * 1000 > new.status("north")["protocol"].get("upgrade", {}).get("at_ms", 0), 400)
            record = new.add_record()
        ask(new, f"record get {record} --purpose TREAT --as ben --out {new.folder.parent}/read --node south")
        south = new.place("south")
        with closing(FhirClient(f"http://{south.gateway}/fhir", physician_token(new.cluster, south, 0))) as client:
            for _ in range(2):
                assert client.ask(f"/Observation/{record}")["status"] == "final"
        yield new


@pytest.fixture(scope="module")
def disclosed(network: RunningNetwork) -> Json:
    """The disclosure's line, as today's program proves it."""
    lines = ask(network, "audit patient pia --prove --node north")["entries"]
    (line,) = (each for each in lines if each.get("served_transaction") == each["transaction"])
    return line


@pytest.fixture(scope="module", params=[VERSION_4, VERSION_5], ids=["0.6.0", "0.7.0"])
def release(request: pytest.FixtureRequest) -> PastRelease:
    return past_release(request.param)


@pytest.fixture(scope="module")
def old(network: RunningNetwork, release: PastRelease) -> RunningNetwork:
    return replace(network, program=release.program)


@pytest.fixture(scope="module")
def export(old: RunningNetwork, tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("export")
    assert "looks.txt and --looks list them all" in output_of(
        old, f"patient export --as pia --out {folder} --node north"
    )
    return folder


def entries_of(history: Json, origin: str = "ledger") -> list[Json]:
    return [each for row in history["looks"] for each in row["entries"] if each["origin"] == origin]


def run_script(network: RunningNetwork, *command: str | Path, exit_code: int = 0) -> str:
    folder = network.folder.parent
    done = subprocess.run(command, cwd=folder, env=network.environment, capture_output=True, text=True, check=False)
    assert done.returncode == exit_code, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("options", ["", "--looks", "--prove", "--prove --looks", "--prove --whole-ledger"])
def test_who_looked_has_each_access_once(network: RunningNetwork, old: RunningNetwork, options: str) -> None:
    expected = entries_of(ask(network, "audit patient pia --looks --node east"))

    history = ask(old, f"audit patient pia {options} --node east")

    facts = itemgetter("access", "actor", "patient", "record", "served")
    assert sorted(map(facts, entries_of(history))) == sorted(map(facts, expected))
    assert "withheld" not in history


def test_with_the_whole_ledger_a_disclosure_counts_once(old: RunningNetwork) -> None:
    command = "audit patient pia --node north"

    assert output_of(old, f"{command} --whole-ledger") == output_of(old, command)


@pytest.mark.parametrize("options", ["--unfold", "--looks --format csv", "--format csv", "--format fhir"])
def test_a_proof_says_that_it_has_not_checked_a_disclosure(old: RunningNetwork, disclosed: Json, options: str) -> None:
    said = output_of(old, f"audit patient pia --prove {options} --node north")

    assert said.count(disclosed["transaction"][:12]) > 1
    assert NOT_CHECKED in said


@pytest.mark.parametrize(
    ("command", "field"),
    [
        ("audit patient pia --format csv", "transaction"),
        ("audit patient pia --format fhir", "transaction"),
        ("audit patient pia --repeats --json", "access"),
        ("audit record {record} --json", "access"),
        ("audit practitioner {actor} --json", "access"),
        ("audit member --json", "access"),
        ("audit network --all --json", "access"),
        ("audit disclosures pia --all --json", "actor"),
        ("access list --patient pia --json", "access"),
        ("officer patient {patient} --json", "transaction"),
        ("officer person {actor} --json", "patient"),
        ("officer breach {actor} --from 1d --noticed 1h --json", "patient"),
        ("record erasure {record} --json", "actor"),
        ("ledger tx {transaction}", "actor"),
        ("ledger block {height} --json", "transaction"),
    ],
)
def test_other_lists_have_the_disclosure(old: RunningNetwork, disclosed: Json, command: str, field: str) -> None:
    assert disclosed[field] in output_of(old, f"{command.format_map(disclosed)} --node north")


def test_an_entry_of_the_access_log_is_still_proved(old: RunningNetwork, tmp_path: Path) -> None:
    def repeat() -> Json:
        return entries_of(ask(old, "audit patient pia --looks --node north"), "repeat")[0]

    until(lambda: repeat()["seal"] is not None)

    assert ask(old, f"receipt line pia {repeat()['line']} --out {tmp_path}/proof --node north")["valid"] is True


def test_an_export_lists_the_read_as_unverified_and_its_repetition(export: Path, disclosed: Json) -> None:
    history = json.loads((export / "looks.json").read_text())
    text = (export / "looks.txt").read_text()

    (read,) = (each for each in entries_of(history) if each["actor"] == disclosed["actor"])
    assert "has not verified it" in read["detail"]
    assert [each["access"] for each in entries_of(history, "repeat")] == [read["access"]] == [disclosed["access"]]
    assert f"{disclosed['actor_name']}, physician, logged in" in text
    assert f"transaction {disclosed['transaction'][:12]}" in text


def test_its_own_verifier_accepts_the_export(old: RunningNetwork, release: PastRelease, export: Path) -> None:
    assert NOT_CHECKED in run_script(old, release.python, export / "verify_export.py", export)


def test_todays_verifier_proves_the_reader_in_an_older_export(
    old: RunningNetwork, export: Path, disclosed: Json
) -> None:
    said = run_script(old, sys.executable, VERIFIER, export)

    assert f"a read of {disclosed['record']} by {disclosed['actor']} of south for TREAT: ok" in said


@pytest.mark.parametrize("forgery", ["omitted", "repeated", "another read is unknown"])
def test_todays_verifier_rejects_a_forged_unknown_line(
    old: RunningNetwork, export: Path, forgery: str, tmp_path: Path
) -> None:
    lines = json.loads((export / "trail.json").read_text())
    unknown, read = (next(each for each in lines if each["action"] == action) for action in ("unknown", "read"))
    forged = {
        "omitted": [each for each in lines if each is not unknown],
        "repeated": [*lines, unknown],
        "another read is unknown": [each | {"action": "unknown"} if each is read else each for each in lines],
    }
    copy = shutil.copytree(export, tmp_path / "copy")
    (copy / "trail.json").write_text(json.dumps(forged[forgery]))

    assert "NOT PROVED: trail.json" in run_script(old, sys.executable, VERIFIER, copy, exit_code=6)


def test_the_example_shows_the_reader_only_with_todays_library_as_voters_are_told(
    old: RunningNetwork, release: PastRelease, disclosed: Json
) -> None:
    example = (release.folder / "examples" / "check_trail.py", "north", disclosed["patient"])

    assert disclosed["actor"] in run_script(old, sys.executable, *example)
    assert disclosed["actor"] not in run_script(old, release.python, *example)
    assert "check_trail.py" in LIMITS_OF_OLDER_PROGRAMS[6]
