"""In a terminal, an answer begins with a sentence, and lists stay tables at 80 columns. Pipes get all fields."""

import re
import time
from collections.abc import Iterator
from dataclasses import replace
from string import Formatter
from unittest.mock import Mock

import pytest

from caretrace.client.errors import CareTraceError
from caretrace.protocol.transaction import METHODS
from cli import layout
from cli.call_sentences import NEGATIVES, SENTENCES
from cli.command import Answer, text_of
from cli.summary import Summary, when
from tests.support.operated_nodes import Operated
from tests.support.source_tree import ROOT
from tests.support.terminal import on_screen, terminal

GRANT = "consent grant --patient pia --to ben --purpose TREAT --category laboratory --node north"


@pytest.fixture
def in_berlin() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "Europe/Berlin")
        time.tzset()
        yield
    time.tzset()


def words(screen: str) -> str:
    return " ".join(screen.split())


@pytest.mark.usefixtures("in_berlin")
def test_a_grant_says_what_was_granted_and_its_short_id_revokes_it(shared: Operated) -> None:
    granted = on_screen(shared, f"{GRANT} --until 2099-01-03T11:17:00Z")
    (consent,) = re.findall(r"c-\w+", granted)
    listed = on_screen(shared, "consent list --patient pia --node north")
    revoked = on_screen(shared, f"consent revoke {consent} --as pia --node north")

    said = "ben may read pia's laboratory results for treatment until 3 Jan 2099, 12:17 CET."
    assert words(granted).startswith(f"✓ {said} {consent}")
    assert re.search(r"block \d+, signed by [34] of 4 hospitals", granted)
    assert f"ID STATUS WHAT IT SAYS {consent} active {said}" in words(listed)
    assert words(revoked).startswith(f"✓ The consent is revoked. It said: {said}")
    assert max(map(len, (granted + listed + revoked).splitlines())) <= 80


def test_a_revocation_still_names_the_consents_that_stay(shared: Operated) -> None:
    first, second = (shared.ask(*GRANT.split(), "--until", until)["consent"] for until in ("7d", "8d"))

    revoked = on_screen(shared, f"consent revoke {first} --as pia --node north")

    assert "OTHER CONSENTS FOR THE SAME PEOPLE STAY IN FORCE" in revoked
    assert second[:12] in revoked


def test_an_import_counts_by_category_and_a_read_names_its_file_first(shared: Operated) -> None:
    importing = f"record import {ROOT}/cli/patients/type2_diabetes-7-0000.json --patient pia --node north"
    first, again = on_screen(shared, importing), on_screen(shared, importing)
    listed = on_screen(shared, "record list --patient pia --node north")
    record, out = listed.splitlines()[3].split()[0], shared.folder / "read.json"
    read = on_screen(shared, f"record get {record} --as pia --out {out} --node north")

    assert words(first).startswith("✓ Added 46 of 46 entries to pia's file. CATEGORY ADDED condition 3 lab")
    assert words(again).startswith("✓ Added 0 of 46 entries to pia's file. CATEGORY WAS HERE condition 3")
    assert len(listed.splitlines()) == 3 + 46
    assert re.match(rf"✓ Wrote [\d.]+ \w+ to {out}\. The content matches the ledger", words(read))


def test_a_trail_and_the_list_of_requests_stay_tables(network: Operated) -> None:
    (network.folder / "result").write_text("a result")
    added = f"record add {network.folder}/result --patient pia --category laboratory --node north"
    record = network.ask(*added.split())["record"]
    network.run(*f"record get {record} --purpose TREAT --as ben --node south".split())

    trail, accesses = (
        on_screen(network, f"{each} pia --node north") for each in ("audit patient", "access list --patient")
    )

    assert re.match(r"Found \d+ lines of the trail, the oldest first.\n\nTIME \(\w+\) +WHO +WHAT +TX\n", trail)
    assert re.match(r"Found 1 request to read.\n\nLAST \(\w+\) +WHO +WHAT CAME OF IT +ID\n", accesses)
    for listed in (trail.split("\n\n")[1], accesses):
        assert all(each in listed for each in ("ben, south", "laboratory", record[:12], "TREAT", "consent.denied"))
        assert max(map(len, listed.splitlines())) <= 80
    assert "Who looked" in trail


def test_status_says_first_whether_the_node_is_ready(network: Operated) -> None:
    well, verbose = (on_screen(network, f"status --node north {more}") for more in ("", "--verbose"))
    piped = network.run("status", "--node", "north").stdout
    network.why_not_ready.append("its disk is full")
    ill = on_screen(network, "status --node north")

    assert well.splitlines()[0] == "✓ north is ready. 4 of 4 hospitals vote, and 1 may fail."
    assert len(well.splitlines()) == 2
    assert verbose.startswith(well)
    assert piped.split("\n\n")[0] in verbose
    assert network.run("status", "--node", "north", "--verbose").stdout.startswith("name ")
    assert ill.startswith("✗ north is not ready.")
    assert "✗ its disk is full" in ill


def test_a_watch_shows_members_and_new_blocks_until_it_is_interrupted(shared: Operated) -> None:
    places = {"CARETRACE_TESTNET": str(shared.folder)}
    with terminal("status", "--watch", "--node", "north", folder=shared.folder, more=places) as screen:
        screen.wait_for("SIGNED BY")
        shared.ask("consent", "exclude", "--patient", "pia", "--category", "genetics", "--node", "north")
        screen.wait_for("1 consent.exclude")
        screen.type("\x03")
        code = screen.end()

    assert re.search(r"north +this node +leads", screen.seen)
    assert code == 130


def test_each_sentence_is_about_a_call_and_names_only_what_the_call_has() -> None:
    for name, method in METHODS.items():
        placeholders = {each for _, each, _, _ in Formatter().parse(SENTENCES.get(name.partition("/")[0], "")) if each}
        # A call about its own signer leaves the person to its events.
        assert placeholders - {"patient", "practitioner", "member"} <= set(method.arguments.__struct_fields__), name
    assert SENTENCES.keys() <= METHODS.keys()
    assert all(field in METHODS[name].arguments.__struct_fields__ for name, (field, _) in NEGATIVES.items())


@pytest.fixture
def _terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(layout, "sys", Mock(stdout=Mock(isatty=lambda: True)))
    monkeypatch.setattr(layout, "os", Mock(get_terminal_size=lambda _: Mock(columns=80)))


@pytest.mark.usefixtures("_terminal")
def test_a_summary_hides_no_later_text_and_its_failure_no_result() -> None:
    def unreachable() -> Summary:
        raise CareTraceError("node.unreachable", "the node has stopped")

    done = Answer({}, "height 8").summarised(lambda: Summary(body="done"))

    assert text_of(replace(done, text="height 8\nbut beware")) == "done\nbut beware"
    assert text_of(replace(done, text="something else")) == "something else"
    assert text_of(Answer({}, "height 8").summarised(unreachable)) == "height 8"


@pytest.mark.usefixtures("_terminal", "in_berlin")
def test_a_table_for_a_file_keeps_what_a_terminal_shortens() -> None:
    record = "r-" + "a" * 52
    columns, rows = ["RECORD", "NOTE", "TIME", "FILE"], [[record, None, "2026-07-01T10:00:00.000Z", f"{record}.json"]]

    with layout.for_a_file():
        whole = layout.table(columns, rows, "")
    brief = layout.table(columns, rows, "")

    assert whole.splitlines()[1].split() == [record, "-", *rows[0][2:]]
    assert re.findall(r"r-[\w.]+|[\d-]+ [\d:]+|NOTE", brief, re.IGNORECASE) == [
        *(record[:12], "2026-07-01 12:00", f"{record}.json")
    ]
    assert layout.facts([("expiry", "2028-06-30T23:59:59Z")]) == "expiry  2028-06-30"
    assert when("9999-12-31T23:59:59Z") == "31 Dec 9999, 23:59 UTC"


@pytest.mark.usefixtures("_terminal")
def test_a_list_with_many_columns_stays_a_table_and_loses_no_value() -> None:
    columns = [f"COLUMN-{number}" for number in range(9)]

    head, *lines = layout.table(columns, [[f"value-number-{number}" for number in range(9)]], "").splitlines()

    assert re.findall(r"COLUMN-\d", head) == columns[:5]
    assert re.findall(r"number-(\d)", "".join(lines)) == list("012345678")
    assert max(map(len, lines)) <= 80


def test_long_advice_is_wrapped_and_its_command_can_still_be_copied() -> None:
    command = f"caretrace patient recover confirm did:key:{'z' * 48} --as NAME"
    advice = f"now a second person, who works at another hospital than the first, must confirm this key: {command}"

    *sentence, last = layout.fitted(advice, 80).splitlines()

    assert last.strip() == command
    assert max(map(len, sentence)) <= 80
    assert words(" ".join([*sentence, last])) == layout.fitted(advice, 0) == advice


@pytest.mark.parametrize(
    ("line", "sentence"),
    [
        ("patient show pia", "pia: patient at north."),
        ("practitioner show ben", "ben: physician at south."),
        ("members show south", "south validates."),
        ("ledger block 1", "Block 1 has "),
        ("ledger verify", "✓ The ledger is intact from block 0 to "),
        ("consent research show --patient pia", "pia has no research rule."),
    ],
)
def test_one_thing_is_shown_in_a_sentence_without_keys_or_hashes(shared: Operated, line: str, sentence: str) -> None:
    screen = on_screen(shared, f"{line} --node north")

    assert screen.startswith(sentence)
    assert not re.search("[0-9a-f]{64}", screen)
    assert sentence not in shared.run(*line.split(), "--node", "north").stdout
