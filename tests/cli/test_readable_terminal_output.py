"""A terminal shows words in place of codes, hashes and names of fields. Pipes keep those."""

import re
import shlex
from pathlib import Path
from unittest.mock import Mock
from zoneinfo import ZoneInfo

import pytest

from caretrace.client.errors import CareTraceError, Exit
from cli import command, layout, prompts
from cli.command import CommandError
from cli.commands.audit import verify_log
from cli.commands.setup import setup
from cli.commands.study.terms import format_duo_cell
from cli.trail_formats import format_outcome
from tests.support.operated_nodes import Operated, operated
from tests.support.terminal import as_if_in_a_terminal, on_screen

TRANSACTION = "5f3a" * 16
STUDY = "s-" + "a" * 52


@pytest.fixture
def _terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (layout, command, prompts):
        monkeypatch.setattr(module, "sys", Mock())
    monkeypatch.setattr(layout, "os", Mock(get_terminal_size=lambda _: Mock(columns=80)))


def words(screen: str) -> str:
    return " ".join(screen.split())


@pytest.mark.usefixtures("_terminal")
@pytest.mark.parametrize(
    ("exit_code", "digits"), [(Exit.REFUSED, 12), (Exit.NOT_COMMITTED, 64), (Exit.UNREACHABLE, 64)]
)
def test_an_error_shortens_the_id_of_a_call_unless_it_may_be_pending(
    exit_code: Exit, digits: int, capsys: pytest.CaptureFixture[str]
) -> None:
    CommandError(CareTraceError("a.b", "words", exit_code=exit_code, transaction=TRANSACTION)).show()

    assert capsys.readouterr().err.splitlines()[-1] == f"  transaction: {TRANSACTION[:digits]}"


@pytest.mark.usefixtures("_terminal")
@pytest.mark.parametrize(
    ("message", "exit_code", "shown"),
    [
        (f"{STUDY} has no results", Exit.NOT_FOUND, f"{STUDY[:12]} has no results"),
        (f"{STUDY} is pending", Exit.NOT_COMMITTED, f"{STUDY} is pending"),
        (f"{STUDY} or {STUDY[:-1]}b", Exit.USAGE, f"{STUDY} or {STUDY[:-1]}b"),
    ],
    ids=["short", "pending", "alike"],
)
def test_an_error_has_short_ids_where_they_are_enough(
    message: str, exit_code: Exit, shown: str, capsys: pytest.CaptureFixture[str]
) -> None:
    CommandError(CareTraceError("a.b", message, exit_code=exit_code)).show()

    assert words(capsys.readouterr().err) == f"caretrace: a.b: {shown}"


@pytest.mark.usefixtures("_terminal")
def test_a_refusal_begins_with_its_words_and_keeps_its_code(capsys: pytest.CaptureFixture[str]) -> None:
    CommandError(CareTraceError("a.b", "you may not", exit_code=Exit.REFUSED)).show()

    assert capsys.readouterr().err == "✗ you may not (a.b)\n"


def test_an_error_in_a_pipe_has_the_whole_id(capsys: pytest.CaptureFixture[str]) -> None:
    CommandError(CareTraceError("a.b", STUDY, exit_code=Exit.REFUSED, transaction=TRANSACTION)).show()

    assert {STUDY, TRANSACTION} <= set(capsys.readouterr().err.split())


@pytest.mark.usefixtures("_terminal")
def test_a_long_question_leaves_room_for_its_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("click.confirm", asked := Mock())
    question = "The file is about Ives Dummett, born 1961-06-03, number 6D367230. Is this pia?"

    prompts.confirm(question)

    assert words(asked.call_args.args[0]) == question
    assert max(map(len, f"{asked.call_args.args[0]} [y/N]: yes".splitlines())) <= 80


@pytest.mark.usefixtures("_terminal")
def test_a_review_is_due_in_the_zone_of_its_table_and_an_unknown_refusal_keeps_its_code() -> None:
    line = Mock(newer=(), outcome="ok", repeats=None, review_by="2026-12-31T23:22:00Z", reviewed=None)

    assert format_outcome(line, ZoneInfo("Europe/Berlin")) == "review by 2027-01-01 00:22"
    assert layout.format_refusal("of.a_newer_node") == "of.a_newer_node"


@pytest.mark.usefixtures("_terminal")
def test_names_of_fields_become_words_only_in_a_terminal() -> None:
    assert [*map(layout.format_field_name, ("actor_name", "transactionDate"))] == ["actor name", "transaction date"]
    with layout.plain_layout():
        assert layout.format_field_name("actor_name") == "actor_name"


def test_a_hint_that_goes_on_after_a_semicolon_is_wrapped_like_a_sentence() -> None:
    both = "caretrace stop --home north; caretrace start --home north"

    assert layout.wrap_to_width(f"Restart it: {both}", 40) == f"Restart it:\n  {both}"
    assert layout.wrap_to_width("the keys: caretrace key list; else restore them", 40).startswith(
        "the keys: caretrace key"
    )


def test_a_receipt_names_its_subject_by_a_short_id(shared: Operated) -> None:
    grant = shared.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    out = f"--out {shared.folder}/a.receipt --node north"

    entry = on_screen(shared, f"receipt state consent {grant['consent']} {out}")
    call = on_screen(shared, f"receipt get {grant['transaction']} {out}")

    assert f"consent {grant['consent'][:12]} " in entry
    assert f"transaction {grant['transaction'][:12]} " in words(call)
    assert not re.search("[0-9a-f]{64}", entry + call)
    assert "TREAT" in on_screen(shared, f"receipt state consent {grant['consent']} {out} --verbose")


def test_a_research_rule_is_said_in_words(shared: Operated) -> None:
    made = on_screen(shared, "consent research set --patient pia --permission HMB --modifier NPU --node north")
    shown = on_screen(shared, "consent research show --patient pia --node north")

    for screen in (made, shown):
        assert "health or medical or biomedical research" in words(screen)
        assert "not for profit" in words(screen)
        assert not re.search("HMB|DUO", screen)


def test_all_disclosures_name_each_exemption_once(network: Operated) -> None:
    network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    for name in ("first", "second"):
        (file := network.folder / name).write_text(name)
        added = network.ask("record", "add", str(file), "--patient", "pia", "--category", "note", "--node", "north")
        network.ask(*f"record get {added['record']} --purpose TREAT --as ben --out {file}.read --node south".split())

    screen = on_screen(network, "audit disclosures pia --all --node north")

    assert screen.startswith("Found 2 disclosures")
    assert (screen.count("Exempt by 164.528(a)(1)(i)"), screen.count("ben, south")) == (1, 2)
    assert "WHY LEFT OUT" in network.run("audit", "disclosures", "pia", "--all", "--node", "north").stdout


@pytest.mark.parametrize(
    ("line", "whole"),
    [
        ("product stock", "The stock is empty."),
        ("product rights", "The members have assigned 0 company prefixes. regulators: nobody"),
        ("officer signatures", "Found 0 signatures made at the pages for staff in this period."),
        ("study boards", "The network has 0 ethics boards."),
    ],
)
def test_an_empty_list_says_so_once(shared: Operated, line: str, whole: str) -> None:
    assert words(on_screen(shared, f"{line} --node north")) == whole


@pytest.mark.parametrize(
    ("version", "reason"), [(2, "checkpoints need protocol version 3"), (3, "the log has no checkpoint yet")]
)
def test_a_log_without_seals_names_the_true_reason(
    version: int, reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    report = {"ok": True, "seals": 0, "lines": 0, "forgotten": 0, "changed": [], "lost_seals": []}
    monkeypatch.setattr(verify_log, "run_node_job", lambda *_: report)

    with operated(tmp_path, version=version) as network:
        assert reason in words(on_screen(network, "audit verify-log --node north"))
        assert reason in network.run("audit", "verify-log", "--node", "north").stdout


def test_a_freeze_and_its_end_say_what_they_have_done(tmp_path: Path) -> None:
    with operated(tmp_path) as network:
        network.ask("key", "new", "pia", "--no-passphrase")
        network.ask("patient", "register", "--as", "pia", "--node", "north")
        named = on_screen(network, "patient name urn:x|7 --family Roth --born 9.2.1961 --patient pia --node north")
        frozen, ended = (
            on_screen(network, f"patient {verb} 7 --reason doubt --node north") for verb in ("freeze", "unfreeze")
        )

    assert words(named).endswith("born 1961-02-09 MRN urn:x|7 patient pia")
    assert frozen.startswith("✓ Froze the chart of 7.")
    assert ended.startswith("✓ The chart of 7 is not frozen by this hospital now.")


def test_trails_name_actions_and_refusals_in_words(network: Operated) -> None:
    (file := network.folder / "note").write_text("note")
    added = network.ask("record", "add", str(file), "--patient", "pia", "--category", "note", "--node", "north")
    network.run(*f"record get {added['record']} --purpose TREAT --as ben --out {file}.read --node south".split())

    for line in ("audit patient pia --node north", "audit network --node north --all"):
        screen = words(on_screen(network, line))
        piped = network.run(*line.split()).stdout
        for code in ("add-record", "register-patient", "consent.denied"):
            assert (code in screen, code in piped) == (False, True)
        assert "north added a visit or note" in screen
    assert "pia registered at north" in screen


def test_an_export_tells_erased_records_from_missing_ones(network: Operated) -> None:
    for name in ("kept", "erased"):
        (file := network.folder / name).write_text(name)
        added = network.ask("record", "add", str(file), "--patient", "pia", "--category", "note", "--node", "north")
    network.ask("record", "erase", added["record"], "--as", "pia", "--node", "north")
    line = f"patient export --as pia --out {network.folder}/file --node north"

    screen = words(on_screen(network, line))

    assert screen.startswith("✓")
    assert "1 record · without 1 that the patient asked to erase" in screen
    assert "is not proved complete" not in screen
    assert "could not be fetched" not in screen
    assert "the missing records cannot be fetched" in network.run(*line.split()).stderr


def test_a_check_names_the_provision_that_a_consent_shows(network: Operated) -> None:
    (file := network.folder / "note").write_text("note")
    of_pia = ("--patient", "pia", "--node", "north")
    record = network.ask("record", "add", str(file), "--category", "note", *of_pia)["record"]
    consent = network.ask("consent", "grant", "--to", "ben", "--purpose", "TREAT", "--except", "note", *of_pia)[
        "consent"
    ]
    check = f"consent check --to ben --record {record} --purpose TREAT --as pia --node north"
    narrowed = words(on_screen(network, check))
    piped = network.run(*check.split()).stdout
    exclusion = network.ask("consent", "exclude", "--to", "south", "--except", "imaging", *of_pia)["exclusion"]

    granted, excluded = (
        words(on_screen(network, f"consent show {each} --node north")) for each in (consent, exclusion)
    )

    assert f"why provision 1 of the consent {consent[:12]} leaves it out" in narrowed
    assert "it says ben may read pia's records for treatment" in narrowed
    assert f"why the exclusion {exclusion[:12]} " in words(on_screen(network, check))
    assert "permits: who ben to read for treatment Within that, provision 1 does not permit: categories note" in granted
    assert "does not apply in emergencies The exclusion forbids: who south" in excluded
    assert excluded.endswith("provision 1 does not forbid: categories imaging")
    assert "deny; category note" in piped
    assert "but 1: deny" in network.run("consent", "show", consent, "--node", "north").stdout


def test_a_grant_names_the_hospital_of_somebody_whom_the_wallet_does_not_know(network: Operated) -> None:
    elsewhere = ("--wallet", f"{network.folder}/amal", "--node", "south")
    network.ask("key", "new", "amal", "--no-passphrase", *elsewhere[:2])
    did = network.ask("practitioner", "enrol", "amal", "--role", "physician", *elsewhere)["practitioner"]
    network.ask("staff", "name", did, "Dr Amal Haddad", "--node", "south")

    screen = on_screen(network, f"consent grant --patient pia --to {did} --purpose treatment --node south")

    assert screen.startswith("✓ Dr Amal Haddad (south) may read pia's records for treatment")


def test_a_refused_read_names_the_command_that_permits_it(network: Operated) -> None:
    (file := network.folder / "note").write_text("note")
    network.ask("record", "add", str(file), "--patient", "pia", "--category", "note", "--node", "north")
    read = f"record get --patient pia --as ben --purpose treatment --out {file}.read --node south"

    with as_if_in_a_terminal("<stdout>", "<stderr>"):
        refused = network.run(*read.split()).stderr
    (grant,) = re.findall(r"caretrace (consent grant .*)", refused)
    network.ask(*shlex.split(grant))

    assert refused.startswith("✗ ben may not read pia's records for treatment: no consent covers it.")
    assert network.run(*read.split()).exit_code == 0


def test_doctor_lists_only_what_is_wrong_and_a_pipe_gets_every_check(shared: Operated) -> None:
    screen = on_screen(shared, "doctor --node north")
    piped = shared.run("doctor", "--node", "north").stdout

    assert screen.endswith("--verbose also shows what is good.\n")
    assert (screen.count(" good "), " good " in piped) == (0, True)


def test_a_number_is_shown_as_it_was_typed(shared: Operated) -> None:
    for line in ("name 4799 --family Lind --born 3.2.1950", "find 4799", "searches", "forget 4799"):
        screen = on_screen(shared, f"patient {line} --node north")
        assert ("4799" in screen, "urn:" in screen) == (True, False), line
    assert (
        "|4799"
        in shared.run("patient", "name", "4799", "--family", "Lind", "--born", "3.2.1950", "--node", "north").stdout
    )


def test_an_objection_to_a_treatment_says_that_emergencies_stay_possible(
    network: Operated, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.commands.treatment.is_terminal", lambda: True)

    assert (
        "In an emergency" in network.run("treatment", "object", "south", "--patient", "pia", "--node", "north").stderr
    )


@pytest.mark.usefixtures("_terminal")
def test_a_table_has_a_duo_term_in_words_only_in_a_terminal() -> None:
    assert format_duo_cell("DUO:0000042 GRU") == "general research use"
    with layout.plain_layout():
        assert format_duo_cell("DUO:0000042 GRU") == "DUO:0000042 GRU"


@pytest.mark.usefixtures("_terminal")
def test_setup_keeps_the_command_that_stops_the_node_in_one_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(setup.BackgroundProcess, "of_node", lambda _: Mock(running_arguments=list))
    home = Path("/srv", "hospital" * 8)

    monkeypatch.setattr(setup, "running_pid", lambda _: 1)
    shown = setup._apply(Mock(service=None, home=Mock(path=home)), ["node"], force=False).text

    assert f"caretrace stop --all --home {home}\n" in shown
