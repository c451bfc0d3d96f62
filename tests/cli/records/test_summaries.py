"""In a terminal, an answer begins with a sentence, and lists stay tables at 80 columns. Pipes get all fields."""

import re
import time
from collections.abc import Iterator
from dataclasses import replace
from string import Formatter
from unittest.mock import Mock

import pytest

from caretrace.client.errors import CareTraceError
from caretrace.keys.keyfile import create_key_file
from caretrace.protocol.transaction import METHODS
from cli import layout
from cli.command import CommandResult, render_result
from cli.summary import Summary, format_local_time
from cli.transaction_summaries import NEGATIVES, SENTENCES
from node.hospital.backup.sets import write_backup_status
from node.settings.home import Home
from tests.support.governance_ledger import organisation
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
    importing = f"record import '{ROOT}/cli/patients/type2_diabetes-7-0000.json' --patient pia --node north"
    first = on_screen(shared, importing)
    again = on_screen(shared, importing)
    listed = on_screen(shared, "record list --patient pia --node north")
    record = listed.splitlines()[3].split()[0]
    out = shared.folder / "read.json"
    read = on_screen(shared, f"record get {record} --as pia --out {out} --node north")

    assert words(first).startswith("✓ Added 46 of 46 entries to pia's chart. CATEGORY ADDED condition 3 lab")
    assert words(again).startswith("✓ Added 0 of 46 entries to pia's chart. CATEGORY WAS HERE condition 3")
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

    assert re.match(r"pia's trail, as north lists it: 1 refusal.\n\nTIME \(\w+\) +WHO +WHAT +TX\n", trail)
    assert re.match(r"Found 1 request to read.\n\nLAST \(\w+\) +WHO +OUTCOME +ID\n", accesses)
    for listed in (trail.split("\n\n")[1], accesses):
        assert all(each in listed for each in ("ben, south", "laboratory", "consent"))
        assert not re.search(r"TREAT|consent\.denied", listed)
        assert max(map(len, listed.splitlines())) <= 80
    assert all(each in accesses for each in (record[:12], "treatment"))
    assert trail.count("ben, south") == 1
    assert "Who looked" not in trail
    assert "Not included: north's own EHR" in trail
    assert "refused: consent.denied" in network.run("audit", "patient", "pia", "--node", "north").stdout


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


def test_status_says_how_old_the_last_backup_is(shared: Operated) -> None:
    write_backup_status(Home(shared.folder / "north"), int(time.time() - 3 * 86_400) * 1000, "")

    assert "last backup 3 days ago" in on_screen(shared, "status --node north")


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


def test_a_vote_says_its_subject_and_how_it_stands_and_goods_are_named(network: Operated) -> None:
    def decide(name: str, words: str) -> str:
        key = network.folder / f"{name}.key"
        if not key.exists():
            create_key_file(key, "organisation", {"organisation": organisation(name).seed}, None)
        return on_screen(network, f"members {words} --key {key} --node north")

    proposed = decide("north", "propose prefix north 0614141")
    (proposal,) = re.findall(r"p-\w+", proposed)
    against, _, last = (
        decide(name, f"vote {proposal} {how}") for name, how in (("east", "--reject"), ("south", ""), ("west", ""))
    )
    ending = decide("south", "propose prefix north 0614141 --end")
    lot = "--gtin 00614141123452 --lot A-17 --node north"
    made = on_screen(network, f"product commission {lot} --expiry 2099-06-30 --quantity 5")
    recalled = on_screen(network, f"product recall {lot} --class 1")

    subject = "north gets the company prefix 0614141."
    assert words(proposed).startswith(f"✓ north proposes: {subject} The proposal has 1 of the 3 votes")
    assert words(against).startswith(f"✓ east votes against: {subject}")
    assert words(last).startswith(f"✓ west votes for: {subject} The proposal is accepted.")
    assert ending.startswith("✓ south proposes: north loses the company prefix")
    assert made.startswith("✓ Registered 5 packs of 00614141123452 (lot A-17).")
    assert recalled.startswith("✓ Recalled lot A-17 of 00614141123452, class 1.")


def test_a_call_that_was_only_sent_is_not_called_done(network: Operated) -> None:
    screen = on_screen(network, "consent research set --patient pia --permission GRU --no-wait --node north")

    assert screen.startswith("The transaction is sent. It may not be on the ledger yet.")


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

    done = CommandResult({}, "height 8").with_summary(lambda: Summary(body="done"))

    assert render_result(replace(done, text="height 8\nbut beware")) == "done\nbut beware"
    assert render_result(replace(done, text="something else")) == "something else"
    assert render_result(CommandResult({}, "height 8").with_summary(unreachable)) == "height 8"


@pytest.mark.usefixtures("_terminal", "in_berlin")
def test_a_table_for_a_file_keeps_what_a_terminal_shortens() -> None:
    record = "r-" + "a" * 52
    columns = ["RECORD", "NOTE", "TIME", "FILE"]
    rows = [[record, None, "2026-07-01T10:00:00.000Z", f"{record}.json"]]

    with layout.plain_layout():
        whole = layout.format_table(columns, rows, "")
    brief = layout.format_table(columns, rows, "")

    assert whole.splitlines()[1].split() == [record, "-", *rows[0][2:]]
    assert re.findall(r"r-[\w.]+|[\d-]+ [\d:]+|NOTE", brief, re.IGNORECASE) == [
        *(record[:12], "2026-07-01 12:00", f"{record}.json")
    ]
    assert layout.format_fields([("expiry", "2028-06-30T23:59:59Z")]) == "expiry  2028-06-30"
    assert format_local_time("9999-12-31T23:59:59Z") == "31 Dec 9999, 23:59 UTC"


@pytest.mark.usefixtures("_terminal")
def test_a_list_with_many_columns_stays_a_table_and_loses_no_value() -> None:
    columns = [f"COLUMN-{number}" for number in range(9)]

    head, *lines = layout.format_table(columns, [[f"value-number-{number}" for number in range(9)]], "").splitlines()

    assert re.findall(r"COLUMN-\d", head) == columns[:5]
    assert re.findall(r"number-(\d)", "".join(lines)) == list("012345678")
    assert max(map(len, lines)) <= 80


@pytest.mark.usefixtures("_terminal")
def test_a_minor_column_gives_way_only_in_a_terminal_that_lacks_the_room() -> None:
    def table(event: str) -> str:
        return layout.format_table(["STEP", "EVENT"], [["shipping", event]], "", minor=["EVENT"])

    with layout.plain_layout():
        assert "e" * 90 in table("e" * 90)
    assert table("e" * 90).splitlines()[1:] == ["shipping"]
    assert table("e").splitlines()[1:] == ["shipping  e"]


@pytest.mark.parametrize(
    "whole", ["kill $(cat /var/lib/north.gateway/gateway.pid)", "caretrace staff name ben 'Osei, Ben' --node south"]
)
def test_no_command_in_a_hint_is_broken_across_lines(whole: str) -> None:
    assert layout.wrap_to_width(f"To do this later: {whole}", 40) == f"To do this later:\n  {whole}"


@pytest.mark.usefixtures("in_berlin")
def test_a_note_has_local_times_except_for_one_that_is_to_be_typed() -> None:
    note = "exported at 2026-12-01T02:00:00Z; next time: --since 2026-12-01T02:00:00Z"

    assert (
        layout.shorten_ids_and_times(note)
        == "exported at 2026-12-01 03:00:00 CET; next time: --since 2026-12-01T02:00:00Z"
    )


def test_long_advice_is_wrapped_and_its_command_can_still_be_copied() -> None:
    command = f"caretrace patient recover confirm did:key:{'z' * 48} --as NAME"
    advice = f"now a second person, who works at another hospital than the first, must confirm this key: {command}"

    *sentence, last = layout.wrap_to_width(advice, 80).splitlines()

    assert last.strip() == command
    assert max(map(len, sentence)) <= 80
    assert words(" ".join([*sentence, last])) == layout.wrap_to_width(advice, 0) == advice


@pytest.mark.parametrize(
    ("line", "sentence"),
    [
        ("patient show pia", "pia: patient at north."),
        ("practitioner show ben", "ben: physician at south."),
        ("members show south", "south validates."),
        ("practitioner list --member south", "south has enrolled "),
        ("evidence list", "There is no evidence."),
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
