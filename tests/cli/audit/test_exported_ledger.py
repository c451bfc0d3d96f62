"""An auditor lists an exported ledger without a node, and gets what a node shows."""

import csv
import io
import shlex
import shutil
import tracemalloc
from collections.abc import Callable, Iterator
from itertools import repeat
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner, Result

from caretrace.answers.trail import ActorNames
from caretrace.keys.keyfile import create_key_file
from cli.commands.audit import export_listing
from cli.main import caretrace
from node.hospital.backup.ledger.segments import SegmentEncoder, checksum_of, list_segments, read_segment
from node.runtime import exported_ledger
from tests.cli.conftest import enrol
from tests.support.fixtures.members_commands_fixtures import NAMES
from tests.support.governance_ledger import organisation
from tests.support.operated_nodes import Operated, operated
from tests.support.terminal import as_if_in_a_terminal, on_screen

DAY_S = 86_400


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operated]:
    """Ben is refused, and then reads. Two days later the members vote on a regulator. Then all is exported."""
    folder = tmp_path_factory.mktemp("exported")
    with operated(folder) as running:

        def do(line: str, exit_code: int = 0) -> dict[str, Any]:
            return running.ask(*shlex.split(line), exit_code=exit_code)

        enrol(running)
        do("patient register zoe")
        (folder / "k.txt").write_text("Potassium 5.1")
        record = do(f"record add {folder}/k.txt --patient pia --category laboratory")["record"]
        read = f"record get {record} --as ben --purpose TREAT --out {folder}/read"
        do(read, exit_code=4)
        do("consent grant --patient pia --to ben --purpose TREAT")
        do(read)
        running.chain.wait(2 * DAY_S)
        do("patient register yan")
        for name in NAMES:
            create_key_file(folder / f"{name}.key", "organisation", {"organisation": organisation(name).seed}, None)
        proposal = do(f"members propose regulator east --key {folder}/north.key")["proposal"]
        do(f"members vote {proposal} --reject --key {folder}/south.key")
        do(f"members vote {proposal} --key {folder}/east.key")
        do(f"members vote {proposal} --key {folder}/west.key")
        do(f"ledger export --blocks {folder}/blocks")
        yield running


def offline(network: Operated, options: str, export: Path | None = None) -> Result:
    """Run the command as an auditor who has only the export and the genesis file."""
    nothing = {"CARETRACE_HOME": str(network.folder / "no-node"), "CARETRACE_WALLET": str(network.folder / "no-wallet")}
    line = f"audit blocks {export or network.folder / 'blocks'} --genesis {network.genesis_file} {options}"
    return CliRunner(env=nothing).invoke(caretrace, shlex.split(line), catch_exceptions=False)


def rows_of(result: Result) -> list[dict[str, str]]:
    """Return the cells of a CSV that have a value which comes from the ledger."""
    assert result.exit_code == 0, result.output
    others = {*ActorNames.__struct_fields__, "local_time"}
    rows = csv.DictReader(io.StringIO(result.stdout))
    return [{name: cell for name, cell in row.items() if cell and name not in others} for row in rows]


def did_of(network: Operated, name: str) -> str:
    return str(network.ask("patient", "show", name)["did"])


def test_the_list_of_the_network_is_that_of_a_node(network: Operated) -> None:
    listed = rows_of(offline(network, "--format csv"))

    assert listed == rows_of(network.run("audit", "network", "--all", "--format", "csv"))
    assert len(listed) == 12


def test_the_list_of_a_patient_is_her_trail_at_a_node(network: Operated) -> None:
    listed = rows_of(offline(network, f"--format csv --patient {did_of(network, 'pia')}"))

    assert listed == rows_of(network.run("audit", "patient", "pia", "--format", "csv"))
    assert [each["action"] for each in listed] == ["register-patient", "add-record", "read", "grant", "read"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("--only accesses", "read:refused read:ok"),
        ("--only refusals", "read:refused"),
        ("--only membership", "propose:ok vote:ok vote:ok vote:ok"),
        ("--only refusals --only membership", "read:refused propose:ok vote:ok vote:ok vote:ok"),
        ("--only accesses --only membership --from {last_day}", "propose:ok vote:ok vote:ok vote:ok"),
        ("--only accesses --only membership --until {read_day}", "read:refused read:ok"),
    ],
)
def test_the_list_can_be_limited_to_kinds_and_to_days(network: Operated, options: str, expected: str) -> None:
    entries = network.ask("audit", "network", "--all")["entries"]
    read_day = [each["time"][:10] for each in entries if each["action"] == "read"][-1]
    options = options.format(read_day=read_day, last_day=entries[-4]["time"][:10])

    listed = rows_of(offline(network, f"--format csv {options}"))

    assert " ".join(f"{each['action']}:{each['outcome']}" for each in listed) == expected


@pytest.mark.parametrize("command", ["audit network --all", "audit blocks {0}/blocks --genesis {0}/genesis.json"])
def test_a_vote_says_for_or_against_and_on_what(network: Operated, command: str) -> None:
    shown = " ".join(on_screen(network, command.format(network.folder)).split())
    piped = network.run(*shlex.split(command.format(network.folder))).stdout

    assert "against" in shown
    assert 'against "east oversees products"' in piped
    assert 'for "east oversees products"; it is now accepted' in piped


def test_a_terminal_says_that_a_row_may_stand_for_several_entries(network: Operated) -> None:
    with as_if_in_a_terminal("<stdout>"):
        brief, full, table = (offline(network, options).stderr for options in ("", "--verbose", "--format csv"))

    assert "--verbose shows each entry" in " ".join(brief.split())
    assert "--verbose" not in full + table


def test_an_empty_list_says_where_the_export_ends(network: Operated) -> None:
    listed = offline(network, "--from 2999-01-01")

    assert (listed.exit_code, listed.stdout) == (0, "")
    assert "Listed 0 entries" in listed.stderr
    assert network.ask("ledger", "status")["block_hash"] in listed.stderr


def test_a_patient_whom_the_export_does_not_have_is_an_error_and_no_empty_list(network: Operated) -> None:
    ben = network.ask("practitioner", "show", "ben")["did"]

    assert offline(network, f"--patient {ben}").exit_code == 5


def flip_a_byte(export: Path, _: Operated) -> None:
    (segment,) = list_segments(export)
    content = bytearray((export / segment.name).read_bytes())
    content[len(content) // 2] ^= 1
    (export / segment.name).write_bytes(content)


def forging(change: Callable[[list[bytes]], list[bytes]]) -> Callable[[Path, Operated], None]:
    """Change the blocks of an export, and give their file the right checksum."""

    def forge(export: Path, network: Operated) -> None:
        (segment,) = list_segments(export)
        epochs, blocks = read_segment(export, segment, network.chain.genesis.chain_id, ())
        changed = change(blocks)
        assert changed != blocks
        encoder = SegmentEncoder(epochs)
        for block in changed:
            encoder.add(block)
        content = encoder.finish(())
        (export / segment.name).unlink()
        last = segment.first + len(changed) - 1
        (export / msgspec.structs.replace(segment, last=last, checksum=checksum_of(content)).name).write_bytes(content)

    return forge


@pytest.mark.parametrize(
    "harm",
    [
        flip_a_byte,
        forging(lambda blocks: [each.replace(b"TREAT", b"HOPER") for each in blocks]),
        forging(lambda blocks: [each for each in blocks if b"access.served" not in each]),
    ],
    ids=["a flipped byte", "another purpose", "a read left out"],
)
def test_a_changed_export_gives_no_list(network: Operated, tmp_path: Path, harm: Any) -> None:
    export = shutil.copytree(network.folder / "blocks", tmp_path / "blocks")
    harm(export, network)

    printed = offline(network, "--format csv", export)
    saved = offline(network, f"--out {tmp_path}/list.txt", export)

    assert (printed.exit_code, printed.stdout, saved.exit_code) == (6, "", 6)
    assert not (tmp_path / "list.txt").exists()


def test_an_export_is_listed_although_the_test_network_is_gone(network: Operated, tmp_path: Path) -> None:
    gone = {"CARETRACE_TESTNET": str(tmp_path / "gone"), "CARETRACE_HOME": None, "CARETRACE_WALLET": None}
    line = f"audit blocks {network.folder / 'blocks'} --genesis {network.genesis_file} --format csv"

    listed = CliRunner(env=gone).invoke(caretrace, shlex.split(line), catch_exceptions=False)

    assert rows_of(listed) == rows_of(offline(network, "--format csv")) != []


def test_listing_an_export_sends_nothing_that_waits_in_the_outbox(network: Operated, monkeypatch: Any) -> None:
    monkeypatch.setattr("cli.options._flush_outbox", lambda _: pytest.fail("it contacts a node"))

    assert rows_of(offline(network, "--format csv"))


@pytest.mark.parametrize("form", ["csv", "table"])
def test_memory_does_not_grow_with_the_list(
    network: Operated, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, form: str
) -> None:
    find_entries = exported_ledger.network_audit_trail
    monkeypatch.setattr(export_listing, "ROWS_PER_TABLE", 20)

    def peak_bytes(count: int) -> int:
        def many(*arguments: Any, **options: Any) -> Iterator[Any]:
            first = next(each for each in find_entries(*arguments, **options) if each[1])
            tracemalloc.start()
            return repeat(first, count)

        monkeypatch.setattr(exported_ledger, "network_audit_trail", many)
        try:
            assert f"Listed {count:,} entries" in offline(network, f"--format {form} --out {tmp_path}/list").stderr
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    few = peak_bytes(100)

    assert peak_bytes(1500) < few + 100_000
