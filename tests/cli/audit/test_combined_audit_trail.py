"""A patient's one list: the ledger's trails and the hospitals' own logs, from the command line and in the export."""

import json
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import msgspec
import pytest
import trio
from msgspec.structs import replace

from caretrace.client.http import NodeClient
from caretrace.keys.did import encode_did
from caretrace.protocol.codec import encode
from caretrace.protocol.own_log import log_fetch_grant_signing_bytes
from caretrace.protocol.signatures import sign
from cli import access_log as own_log_module
from node.hospital.access_log.entries import ENTRY_PROOF, LIST, PROGRAM
from node.hospital.access_log.patient_queries import StaffNameDisclosurePolicy
from node.hospital.people.mrn_index import ChangeAttribution
from node.servers.api import access_log as own_log_routes
from tests.cli.conftest import enrol
from tests.support.audit_trail_ledger import holder, tell
from tests.support.fixtures.combined_audit_trail_fixtures import LOOKS, NUMBER, link, log, register, seal
from tests.support.log_tampering import forge
from tests.support.operated_nodes import Operated, operated
from tests.support.patience import until
from tests.support.required_programs import require_nodejs
from tests.support.source_tree import ROOT
from tests.support.terminal import on_screen

pytestmark = pytest.mark.slow

SECOND = "urn:north|18"
AT_SOUTH = "urn:south|5"


def rows_of(answer: dict[str, Any]) -> list[tuple[str | None, str | None, int]]:
    """The rows that have only lines of an EHR: where they are folded, who looked, and how often."""
    rows = [row for row in answer["looks"] if all(each["origin"] == "ehr" for each in row["entries"])]
    return [(row["folded"], row["entries"][0]["actor_name"], len(row["entries"])) for row in rows]


def states_of(answer: dict[str, Any]) -> list[tuple[str, str]]:
    return [(each["member"], each["state"]) for each in answer["logs"]]


@pytest.fixture(scope="module")
def script() -> Any:
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(ROOT / "scripts")
        return import_module("verify_export")


@pytest.fixture(scope="module")
def week(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operated]:
    """Pia has two numbers at north, and a record and a number at south. Both hospitals send and seal their logs."""
    with operated(tmp_path_factory.mktemp("week")) as network:
        enrol(network)
        tell(network)
        network.ask(
            "consent", "grant", "--patient", "pia", "--to", "south", "--action", "correct", "--purpose", "TREAT"
        )
        (network.folder / "note.txt").write_text("a note")
        add = ("record", "add", str(network.folder / "note.txt"), "--patient", "pia", "--category", "laboratory")
        network.ask(*add, "--node", "south")
        network.ask("staff", "name", "ben", "Dr Ben Osei", "--node", "south")
        until(lambda: network.nodes["north"].staff_lists.of("south").names)
        link(network, "pia", NUMBER, SECOND)
        link(network, "pia", AT_SOUTH, member="south")
        log(network, "OSEI, Ben", AT_SOUTH, member="south")
        log(network, "Sam South", AT_SOUTH, member="south", days=3)
        log(network, "Nora Neighbour", days=1)
        log(network, "Nora Neighbour", SECOND, days=1, act="print")
        log(network, "Nora Neighbour", days=2)
        log(network, "Stranger's Nurse", "urn:north|99")
        seal(network)
        seal(network, "south")
        network.chain.wait(86_400)
        log(network, "Ward Clerk", what=LIST)
        log(network, "Appointments", role=PROGRAM)
        seal(network)
        log(network, "Late Comer")
        yield network


def test_the_list_has_a_row_for_each_person_and_day_over_all_numbers_and_hospitals(week: Operated) -> None:
    answer = week.ask(*LOOKS)
    text = week.run(*LOOKS).stdout

    assert rows_of(answer) == [
        *((None, name, count) for name, count in (("Late Comer", 1), ("Nora Neighbour", 2), ("Nora Neighbour", 1))),
        (None, "Sam South", 1),
        ("lists", "Ward Clerk", 1),
        ("programs", "Appointments", 1),
    ]
    assert states_of(answer) == [("north", "listed"), ("south", "listed")]
    assert [word in text for word in ("Nora Neighbour, nurse", "Ward Clerk", "Stranger")] == [True, False, False]
    beside_trail = week.ask("audit", "patient", "pia", "--node", "north")
    assert (rows_of(beside_trail), len(beside_trail["looks"])) == (rows_of(answer), len(answer["looks"]))


@pytest.mark.parametrize("option", ["", "--prove"])
def test_in_a_terminal_the_hospitals_logs_join_the_trails_table(week: Operated, option: str) -> None:
    screen = on_screen(week, f"audit patient pia {option}")

    table = screen.split("\n\n")[1]
    assert [table.count(name) for name in ("Nora Neighbour", "Sam South", "Late Comer", "OSEI")] == [2, 1, 1, 0]
    assert table.index("Sam South") < table.index("let ") < table.index("Late Comer")
    assert ("may be missing from north's log" in " ".join(screen.split())) is bool(option)
    assert "Included: north's own EHR, from" in screen
    assert "Programs: 1. --unfold shows them." in screen


def test_the_days_of_the_list_are_those_of_the_users_time_zone() -> None:
    times = ("2026-07-01T21:59:00.000Z", "2026-07-01T22:00:00.000Z", "2026-07-02T08:00:00.000Z", "9999-12-31T23:59:59Z")
    entries = [{"origin": "repeat", "actor": "ben", "time": each} for each in times]
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        rows = own_log_module.PatientAccessReport(entries=entries).rows
    time.tzset()

    assert [(row.day, len(row.entries)) for row in rows] == [("9999-12-31", 1), ("2026-07-02", 2), ("2026-07-01", 1)]


def test_a_read_that_the_readers_system_logs_too_is_one_row(week: Operated) -> None:
    (row,) = (row for row in week.ask(*LOOKS)["looks"] if "OSEI, Ben" in str(row))

    (logged,) = (each for each in row["entries"] if each["origin"] == "ehr")
    assert logged["same_as"] in {each.get("transaction") for each in row["entries"]}
    assert "OSEI" not in week.run(*LOOKS).stdout


def test_small_pages_give_the_same_list(week: Operated, monkeypatch: pytest.MonkeyPatch) -> None:
    whole = week.ask(*LOOKS)
    monkeypatch.setattr(own_log_module, "PAGE_ENTRIES", 1)

    paged = week.ask(*LOOKS)

    assert [sorted(map(str, row["entries"])) for row in paged["looks"]] == [
        sorted(map(str, row["entries"])) for row in whole["looks"]
    ]


def test_the_summary_has_each_person_once_and_says_when_it_is_cut(
    week: Operated, monkeypatch: pytest.MonkeyPatch
) -> None:
    did = week.ask("key", "show", "pia")["did"]
    real = NodeClient._read
    summaries = []

    def summarized(node: NodeClient, method: str, path: str, query: dict[str, Any], *more: Any, **named: Any) -> bytes:
        if path == "/v1/looks" and query.get("before") != 0:
            summaries.append(json.loads(real(node, method, f"{path}/summary", {"patient": did}, *more, **named)))
        return real(node, method, path, query, *more, **named)

    monkeypatch.setattr(NodeClient, "_read", summarized)
    for lines_max, pages_max in ((1000, 1), (1, 50), (1, 1)):
        monkeypatch.setattr(own_log_routes, "PAGE_LINES_MAX", lines_max)
        monkeypatch.setattr(own_log_routes, "SUMMARY_PAGES_MAX", pages_max)
        week.ask(*LOOKS)
    whole, paged, cut = summaries

    counts = Counter[str]()
    for group in whole["groups"]:
        counts[group["newest"]["actor_name"]] += group["count"]
    assert [counts[name] for name in ("Nora Neighbour", "Late Comer", "Stranger's Nurse")] == [3, 1, 0]
    assert len(whole["groups"]) < counts.total()
    assert sorted(map(str, paged["groups"])) == sorted(map(str, whole["groups"]))
    assert [each["complete"] for each in summaries] == [True, True, False]
    assert "Nora Neighbour" not in str(cut)


def test_the_list_says_which_hospital_did_not_answer_or_was_not_asked(
    week: Operated, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    did = week.ask("key", "show", "pia")["did"]
    officer = week.ask("audit", "patient", did, "--looks", "--wallet", str(tmp_path), "--node", "north")
    monkeypatch.delitem(week.nodes["north"].peers.nodes, "south")

    assert states_of(officer)[1:] + states_of(week.ask(*LOOKS))[1:] == [("south", "not-asked"), ("south", "no-answer")]
    assert "Sam South" not in str(officer)


def test_another_hospital_answers_only_to_the_patients_pass_for_the_asking_member(week: Operated) -> None:
    did = week.ask("key", "show", "pia")["did"]
    now_s = week.chain.time_s
    south = week.nodes["south"].patient_logs

    def answer(signer: str, member: str, until_s: int) -> bytes:
        key = holder(week, signer)
        signature = sign(key.seed, log_fetch_grant_signing_bytes(week.chain.genesis.chain_id, member, did, until_s))
        signed = f"{did}.{encode_did(key.key)}.{until_s}.{signature.hex()}"
        query = {"type": "lines", "from_ms": 0, "until_ms": 1 << 60, "limit": 9}
        request = msgspec.msgpack.encode({"signed_pass": signed, "height": 0, "query": query})
        return trio.run(south.on_request, "north", request)

    assert b"Sam South" in answer("pia", "north", now_s)
    refused = [("ben", "north", now_s), ("pia", "west", now_s), ("pia", "north", now_s - 1), ("pia", "north", 1 << 40)]
    assert [answer(*each) for each in refused] + [trio.run(south.on_request, "north", b"\xc1")] == [b""] * 5


@pytest.mark.parametrize(("names", "roles"), [("role", {"nurse", PROGRAM}), ("withheld", {None, PROGRAM})])
def test_withheld_names_break_no_proof(
    week: Operated, monkeypatch: pytest.MonkeyPatch, names: str, roles: set[str | None]
) -> None:
    monkeypatch.setattr(
        week.nodes["north"].patient_logs, "policy", StaffNameDisclosurePolicy(names, "threats against staff")
    )
    received = []
    real = NodeClient._read
    monkeypatch.setattr(NodeClient, "_read", lambda *a, **k: received.append(real(*a, **k)) or received[-1])

    answer = week.ask(*LOOKS, "--prove")
    entries = [
        each for row in answer["looks"] for each in row["entries"] if each.get("log") and each["member"] == "north"
    ]
    saved = week.ask("receipt", "line", "pia", entries[-1]["line"], "--out", str(week.folder / "p"), "--node", "north")

    north = answer["logs"][0]
    assert (north["reason"], north["checked"]["sealed"], north["checked"]["waiting"]) == ("threats against staff", 5, 1)
    assert ({each["actor_role"] for each in entries}, saved["actor_name"]) == (roles, None)
    assert b"nora" not in b"".join(received).lower()


def proof_of(network: Operated, name: str) -> Path:
    line = next(each for row in network.ask(*LOOKS)["looks"] for each in row["entries"] if each["actor_name"] == name)
    path = network.folder / "line.proof"
    network.ask("receipt", "line", "pia", line["line"][:6], "--out", str(path), "--node", "north")
    return path


def forgeries_of(data: bytes) -> list[bytes]:
    proof = ENTRY_PROOF.decode(data)
    lines = [(proof.line[0] + 1, *proof.line[1:]), (*proof.line[:5], "HPAYMT", *proof.line[6:])]
    changes = [{"line": line} for line in lines] + [{"member": "north"}, {"seal": 1}, {"count": 3}]
    changes += [{field: replace(getattr(proof, field), text="Another")} for field in ("name", "patient")]
    return [encode(replace(proof, **change)) for change in changes]


def test_the_proof_of_a_line_is_checked_offline_and_refused_with_another_name_time_or_purpose(
    week: Operated, script: Any
) -> None:
    path = proof_of(week, "Sam South")
    network = script.Network(week.genesis_file.read_bytes(), None)
    verify = ("receipt", "verify", str(path), "--genesis", str(week.genesis_file))
    data = path.read_bytes()

    proven = week.ask(*verify)

    assert (proven["member"], proven["actor_name"], proven["number"]) == ("south", "Sam South", AT_SOUTH)
    assert json.loads(script.check_line(network, path)[1])["name"] == "Sam South"
    assert (len(data) <= 10_000, b"OSEI" in data) == (True, False)
    for forged in forgeries_of(data):
        path.write_bytes(forged)
        assert week.refusal(*verify, exit_code=6)["code"] == "log.mismatch"
        with pytest.raises(script.Unproven):
            script.check_line(network, path)


def test_a_line_that_is_not_sealed_has_no_proof(week: Operated) -> None:
    line = week.ask(*LOOKS)["looks"][0]["entries"][0]

    assert (
        week.refusal("receipt", "line", "pia", line["line"], "--node", "north", exit_code=1)["code"] == "log.not_sealed"
    )


def test_the_export_has_the_same_list_and_its_forgeries_are_refused(week: Operated, script: Any) -> None:
    folder = week.folder / "file"
    week.ask("patient", "export", "--as", "pia", "--out", str(folder), "--node", "north")
    text = (folder / "looks.json").read_text()
    listed = json.loads(text)

    assert rows_of(listed) == rows_of(week.ask(*LOOKS))
    assert "Sam South" in (folder / "looks.txt").read_text()
    assert sum("name no other line" in said for said in script.verify(folder)) == 3
    fewer = [json.dumps(listed | {"looks": listed["looks"][:at] + listed["looks"][at + 1 :]}) for at in (0, 1, -1)]
    for forged in (*fewer, text.replace("Sam South", "Tom South"), text.replace('"print"', '"read"')):
        (folder / "looks.json").write_text(forged)
        with pytest.raises(script.Unproven, match=r"looks\.json"):
            script.verify(folder)


def test_the_page_shows_the_same_list_and_checks_the_same_proofs(
    week: Operated, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = {}
    real = NodeClient._read

    def recorded(node: NodeClient, method: str, path: str, query: dict[str, Any], *more: Any, **named: Any) -> bytes:
        answer = real(node, method, path, query, *more, **named)
        if path.startswith("/v1/looks") and query.get("before") != 0:
            answers[query.get("log") or path] = answer.hex()
        return answer

    monkeypatch.setattr(NodeClient, "_read", recorded)
    week.ask(*LOOKS, "--prove")
    proof = proof_of(week, "Sam South").read_bytes()
    answer = week.ask(*LOOKS)
    sample = {"answers": answers, "genesis": week.genesis_file.read_text(), "rows": rows_of(answer)}
    sample |= {"forged": [each.hex() for each in forgeries_of(proof)]}

    command = [require_nodejs(), str(ROOT / "tests" / "node" / "web" / "one_list.mjs")]
    ran = subprocess.run(command, input=json.dumps(sample), capture_output=True, text=True, check=False)

    assert ran.returncode == 0, ran.stdout + ran.stderr


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE staff SET name = 'Somebody Else' WHERE id = 'sam south'",
        "DELETE FROM lines WHERE who = (SELECT number FROM staff WHERE id = 'sam south')",
        "INSERT INTO lines SELECT patient, time_ms, 7, who, act, what, purpose, outcome, seal, NULL FROM lines",
        "DELETE FROM lines",
    ],
)
def test_the_patient_and_the_hospital_find_a_forged_log(week: Operated, change: str, tmp_path: Path) -> None:
    own_log = week.nodes["south"].access_log
    folder = week.folder / "south" / "own_log"
    verify = ("audit", "verify-log")
    assert week.ask(*verify, "--node", "south")["lines"] == 2
    own_log.close()
    shutil.copytree(folder, tmp_path / "kept")
    forge(folder, week.nodes["south"].custodian.encryption_secrets, change)

    refused = week.refusal(*LOOKS, "--prove", exit_code=6)
    report = week.ask(*verify, "--node", "south", exit_code=6)

    own_log.close()
    shutil.copytree(tmp_path / "kept", folder, dirs_exist_ok=True)
    assert (refused["code"], [each["seal"] for each in report["changed"]]) == ("log.mismatch", [0])


def test_a_list_is_still_proved_complete_after_an_officer_has_looked_at_it(week: Operated) -> None:
    week.ask("officer", "patient", "17", "--node", "north")

    north = week.ask(*LOOKS, "--prove")["logs"][0]

    assert (len(north["logs"]), north["checked"]["closed"] is None) == (3, False)


def test_the_officers_route_has_the_same_proofs_and_notes_the_look(
    week: Operated, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = own_log_module.fetch_log_pages
    monkeypatch.setattr(
        own_log_module, "fetch_log_pages", lambda session, _, **q: real(session, "/v1/officer/seals", **q, by="Ruth")
    )

    assert week.ask(*LOOKS, "--prove")["logs"][0]["checked"]["sealed"] == 5
    assert "Ruth" in week.run("officer", "notes", "--node", "north").stdout


def test_lines_follow_their_number_and_linked_keys_have_one_list_on_version_2(tmp_path: Path) -> None:
    with operated(tmp_path, version=2) as network:
        log(network, "Before Registration", days=90)
        log(network, "Of Pat", SECOND)
        log(network, "Sam South", AT_SOUTH, member="south", days=1)
        for name, member in (("pia", "north"), ("pat", "north"), ("pia-south", "south")):
            register(network, name, member)
        unlinked = network.ask(*LOOKS)
        link(network, "pia", NUMBER, SECOND)
        wrong = network.ask(*LOOKS)
        link(network, "pat", SECOND, cause=ChangeAttribution(0, "desk", "the number was Pat's"))
        link(network, "pia-south", AT_SOUTH, member="south")
        network.ask("patient", "link", "--as", "pia", "--with", "pia-south", "--node", "north")

        assert (rows_of(unlinked), states_of(unlinked)) == ([], [("north", "no-number")])
        assert [row[1] for row in rows_of(wrong)] == ["Of Pat", "Before Registration"]
        assert [row[1] for row in rows_of(network.ask(*LOOKS))] == ["Sam South", "Before Registration"]
        assert [row[1] for row in rows_of(network.ask("audit", "patient", "pat", "--node", "north"))] == ["Of Pat"]
        assert "does not prove" in network.run(*LOOKS).stdout
