"""Whose file it is, and how a wrong link between a number and a patient is corrected, on the command line."""

import json
from itertools import count
from typing import Any

import pytest

from caretrace.keys.did import encode_did
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.people.record_provenance import RecordProvenance
from node.hospital.records.corrections import misfiled
from node.hospital.vault.errors import VaultFullError
from tests.support.operated_nodes import Operated
from tests.support.patient_match_cases import CASES, SYSTEM, TUNDE, Step, link, person
from tests.support.small_ledger import Actor
from tests.support.terminal import on_screen

pytestmark = pytest.mark.slow

_TESTS = count()


class Desk:
    """North's desk. Each test has patients and a system of numbers of its own, so that tests can share a network."""

    def __init__(self, network: Operated) -> None:
        self.network = network
        self.own = next(_TESTS)
        self._files = count()
        self.system = f"{SYSTEM}.{self.own}"
        self._names: dict[str, str] = {}

    def register(self, name: str, at: str = "north") -> str:
        self.network.ask("key", "new", f"{name}{self.own}", "--no-passphrase")
        did = str(self.network.ask("patient", "register", "--as", f"{name}{self.own}", "--node", at)["patient"])
        self._names[did] = f"{name}{self.own}"
        return did

    def ask(self, *arguments: str, exit_code: int = 0) -> Any:
        return self.network.ask(*arguments, "--node", "north", exit_code=exit_code)

    def file(self, people: list[Any], *resources: Any) -> str:
        subject = {"subject": {"reference": f"Patient/{people[0]['id']}"}}
        place = next(self._files)
        gout = {"resourceType": "Condition", "id": f"c{self.own}-{place}", "code": {"text": f"gout {place}"}}
        entries = [{"resource": each} for each in (*people, *(resources or [gout | subject]))]
        text = json.dumps({"resourceType": "Bundle", "entry": entries}).replace(SYSTEM, self.system)
        for each in ("4711", "99", "88"):
            text = text.replace(f'"id": "{each}"', f'"id": "{each}-{self.own}"')
            text = text.replace(f'"Patient/{each}"', f'"Patient/{each}-{self.own}"')
        path = self.network.folder / f"file-{self.own}-{place}.json"
        path.write_text(text)
        return str(path)

    def add(self, patient: str, file: str, *more: str, exit_code: int = 0) -> Any:
        return self.ask("record", "import", file, "--patient", patient, *more, exit_code=exit_code)

    def refusal(self, patient: str, file: str, *more: str) -> str:
        return str(self.add(patient, file, *more, exit_code=1)["error"]["code"])

    def records(self, patient: str) -> list[Any]:
        return list(self.ask("record", "list", "--patient", patient)["records"])

    def current(self, patient: str) -> set[str]:
        """The records that were neither corrected nor withdrawn."""
        newest = [row for row in self.records(patient) if row["record"] == row["newest"]]
        return {row["record"] for row in newest if not row["amends"] or not self._is_withdrawal(row["record"])}

    def _is_withdrawal(self, record: str) -> bool:
        return bool(self.ask("record", "show", record)["entered_in_error"])

    def content(self, record: str) -> bytes:
        """A record as its patient reads it."""
        path = self.network.folder / record
        patient = self.ask("record", "show", record)["patient"]
        self.ask("record", "get", record, "--as", self._names[patient], "--out", str(path))
        return path.read_bytes()

    def move(self, patient: str, *more: str, exit_code: int = 0) -> Any:
        command = ("patient", "move-number", f"{self.system}|4711", "--to", patient, "--reason", "typing error")
        return self.ask(*command, *more, exit_code=exit_code)


@pytest.fixture
def desk(shared: Operated) -> Desk:
    return Desk(shared)


@pytest.mark.parametrize("steps", CASES.values(), ids=CASES)
def test_a_file_is_added_only_if_its_person_fits_the_number(desk: Desk, steps: list[Step]) -> None:
    nora = desk.register("nora")

    for step in steps:
        if step.refused:
            assert desk.refusal(nora, desk.file(step.people)) == step.refused
        else:
            desk.add(nora, desk.file(step.people), *(["--confirm", "4711"] if step.is_confirmed else []))

    assert len(desk.records(nora)) == sum(not step.refused for step in steps)


def test_another_person_is_noticed_by_a_dry_run_by_record_add_and_after_a_confirmed_first_file(desk: Desk) -> None:
    nora = desk.register("nora")
    desk.add(nora, desk.file([person("4711")]), "--confirm", "4711")
    file = desk.file([TUNDE])

    added = desk.ask("record", "add", file, "--category", "note", "--patient", nora, exit_code=1)

    assert desk.refusal(nora, file, "--dry-run") == added["error"]["code"] == "patient.unconfirmed"


def test_adding_by_mrn_confirms_the_mrn_and_not_the_end_of_a_did(desk: Desk) -> None:
    nora = desk.register("nora")
    desk.add(nora, desk.file([person("4711")]), "--confirm", "4711")
    mrn = f"{desk.system}|4711"
    letter = desk.network.folder / "letter.txt"
    letter.write_text("a letter")
    # Staff do not have their patients' keys.
    options = f"--patient '{mrn}' --wallet {desk.network.folder / 'staff-wallet'} --node north"

    for command in (f"add {letter}", f"add {letter} {letter}", f"import {desk.file([person('4711')])}"):
        shown = on_screen(desk.network, f"record {command} {options}")

        assert f"to the chart with the MRN {mrn}" in " ".join(shown.split())


def test_a_second_number_is_confirmed_once(desk: Desk) -> None:
    nora = desk.register("nora")
    desk.add(nora, desk.file([person("4711")]))
    second = desk.file([person("88")])

    assert desk.refusal(nora, second) == "patient.unconfirmed"
    desk.add(nora, second, "--confirm", "88")
    assert desk.add(nora, second)["unconfirmed_person"] is None


@pytest.mark.parametrize("by_id", [False, True])
def test_a_merge_of_patients_with_two_dids_is_refused(desk: Desk, by_id: bool) -> None:
    nora = desk.register("nora")
    again = desk.register("again")
    desk.add(nora, desk.file([person("4711")]))
    desk.add(again, desk.file([person("99")]))

    merged = desk.file([person("4711", link=link("replaces", "99", by_id=by_id))])

    assert desk.refusal(nora, merged) == "patient.another"


def test_patients_that_only_refer_to_each_other_are_two_people(desk: Desk) -> None:
    file = desk.file([person("4711", link=link("seealso", "99", by_id=True)), person("99")])

    assert "error" in desk.add(desk.register("nora"), file, exit_code=1)


def result(name: str, number: str = "4711", **more: Any) -> Any:
    about = {"resourceType": "Observation", "id": name, "status": "final", "code": {"text": name}}
    return about | {"subject": {"reference": f"Patient/{number}"}, "effectiveDateTime": "2019-03-04"} | more


def test_a_number_moves_with_its_records_and_leaves_a_trace(desk: Desk) -> None:
    nora = desk.register("nora")
    bob = desk.register("bob")
    (own,) = desk.add(bob, desk.file([person("88", "Bob", born="1961")]))["records"]
    secret = result("secret", meta={"security": [{"code": "HIV"}]})
    panel = result("panel", hasMember=[{"reference": "Observation/secret"}])
    file = desk.file([person("4711")], panel, secret, {"resourceType": "Medication", "id": "of-nobody"})
    wrong = [row["record"] for row in desk.add(bob, file, "--confirm", "4711")["records"]]
    assert desk.refusal(nora, file, "--confirm", "4711") == "patient.another"

    planned = desk.move(nora, "--dry-run")
    moved = {each["from"]: each["to"] for each in desk.move(nora, "--by", "Kim")["moved"]}

    assert ({*planned["left"]}, planned["moved"], {*moved}) == ({*wrong}, [], {*wrong})
    assert desk.current(bob) == {own["record"]}
    assert desk.current(nora) == {*moved.values()}
    filed = {
        row["record"]: (row["category"], row["year"], len(row["tags"])) for p in (bob, nora) for row in desk.records(p)
    }
    assert [filed[moved[each]] for each in wrong] == [filed[each] for each in wrong]
    assert filed[moved[wrong[1]]][2]
    assert moved[wrong[1]].encode() in desk.content(moved[wrong[0]])
    (move,) = desk.ask("patient", "show-number", f"{desk.system}|4711")["moves"]
    assert (move["from"], move["to"], move["by"], move["reason"]) == (bob, nora, "Kim", "typing error")


def test_after_a_move_the_same_file_adds_nothing_and_the_number_can_move_back(desk: Desk) -> None:
    nora = desk.register("nora")
    bob = desk.register("bob")
    file = desk.file([person("4711")])
    desk.add(bob, file)
    desk.move(nora)

    assert desk.move(nora)["moved"] == []
    assert [row["transaction"] for row in desk.add(nora, file)["records"]] == [None]
    assert desk.refusal(bob, file, "--confirm", "4711") == "patient.another"
    assert desk.refusal(nora, desk.file([TUNDE])) == "patient.unconfirmed"

    (back,) = desk.move(bob)["moved"]

    assert (desk.current(bob), desk.current(nora)) == ({back["to"]}, set())
    assert len(desk.ask("patient", "show-number", f"{desk.system}|4711")["moves"]) == 2


def test_a_patient_whose_only_number_was_wrong_can_get_their_own(desk: Desk) -> None:
    nora = desk.register("nora")
    bob = desk.register("bob")
    desk.add(bob, desk.file([person("4711")]))
    desk.move(nora)

    desk.add(bob, desk.file([person("88", "Bob", born="1961")]))


@pytest.mark.parametrize("step", ["_confirm", "keep_record_move", "record_delivery"])
@pytest.mark.parametrize("call", [1, 2])
def test_an_interrupted_move_ends_right_when_it_is_repeated(
    desk: Desk, monkeypatch: pytest.MonkeyPatch, step: str, call: int
) -> None:
    nora = desk.register("nora")
    bob = desk.register("bob")
    desk.add(bob, desk.file([person("4711")], result(f"a-{step}{call}"), result(f"b-{step}{call}")))
    calls = count(1)
    store = MrnIndex if step == "_confirm" else RecordProvenance
    real = getattr(store, step)

    def fail_once(*arguments: Any) -> Any:
        if next(calls) == call:
            raise VaultFullError("the disk is full")
        return real(*arguments)

    monkeypatch.setattr(store, step, fail_once)
    monkeypatch.setattr(misfiled, "PAGE_S", 0)
    assert "error" in desk.move(nora, exit_code=1)
    desk.move(nora)

    assert (len(desk.current(bob)), len(desk.current(nora)), len(desk.records(nora))) == (0, 2, 2)
    assert len(desk.ask("patient", "show-number", f"{desk.system}|4711")["moves"]) == 1


def test_a_record_that_names_no_number_moves_only_if_somebody_says_so(desk: Desk) -> None:
    nora = desk.register("nora")
    bob = desk.register("bob")
    desk.add(bob, desk.file([person("4711")]))
    scan = desk.network.folder / "scan.txt"
    scan.write_text("a letter")
    record = desk.ask("record", "add", str(scan), "--patient", bob, "--category", "note", "--sensitivity", "PSY")[
        "record"
    ]

    assert (desk.move(nora)["undecided"], desk.current(bob)) == ([record], {record})
    (moved,) = desk.move(nora, "--record", record)["moved"]

    assert (desk.current(bob), desk.content(moved["to"])) == (set(), b"a letter")
    assert [bool(row["tags"]) for row in desk.records(nora) if row["record"] == moved["to"]] == [True]


def test_a_link_of_an_earlier_release_moves_with_the_records_that_name_it(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    nora = desk.register("nora")
    bob = desk.register("bob")
    with monkeypatch.context() as earlier:
        earlier.setattr(RecordProvenance, "keep_delivery", lambda *_: None)
        (own,) = desk.add(bob, desk.file([person("88", "Bob")]))["records"]
        desk.add(bob, desk.file([person("4711")]), "--confirm", "4711")

    assert len(desk.move(nora, f"|4711-{desk.own}")["moved"]) == 1
    assert desk.current(bob) == {own["record"]}


def test_only_a_known_number_moves_and_only_to_a_patient(desk: Desk) -> None:
    nora = desk.register("nora")

    assert desk.move(nora, exit_code=1)["error"]["code"] == "patient.unknown"
    desk.add(nora, desk.file([person("4711")]))
    assert desk.move(encode_did(Actor("nobody").key), exit_code=4)["error"]["code"] == "identity.not_patient"


def test_a_moved_record_does_not_replace_a_later_version_but_gives_it_its_labels(desk: Desk) -> None:
    nora = desk.register("nora")
    bob = desk.register("bob")
    first = desk.file([person("4711")], result("later"))
    desk.add(bob, first)
    desk.add(bob, desk.file([person("4711")], result("later", meta={"security": [{"code": "HIV"}]})))
    desk.add(nora, first, "--confirm", "4711", "--answer", "1=new")
    desk.add(nora, desk.file([person("4711")], result("later", status="corrected")))

    desk.move(nora)

    (record,) = desk.current(nora)
    assert desk.current(bob) == set()
    assert (b"corrected" in desk.content(record), bool(desk.ask("record", "show", record)["tags"])) == (True, True)


def test_a_record_is_not_withdrawn_while_the_ledger_refuses_it_for_the_right_patient(desk: Desk) -> None:
    nora = desk.register("nora", at="south")
    bob = desk.register("bob")
    (row,) = desk.add(bob, desk.file([person("4711")]))["records"]

    assert desk.move(nora, exit_code=4)["error"]["code"] == "record.not_permitted"
    assert desk.current(bob) == {row["record"]}

    desk.ask("consent", "grant", "--patient", nora, "--to", "north", "--action", "correct", "--purpose", "TREAT")
    desk.move(nora)

    assert (len(desk.current(bob)), len(desk.current(nora))) == (0, 1)


def test_a_name_from_an_import_is_found_corrected_and_forgotten(desk: Desk) -> None:
    did = desk.register("nora")
    number = f"{desk.system}|4711"
    desk.add(did, desk.file([person("4711")]))

    def found(*typed: str) -> list[str]:
        return [each["name"] for each in desk.ask("patient", "find", *typed)["patients"] if each["patient"] == did]

    imported = found(number)
    other = ("patient", "name", number, "--given", "Eva", "--family", "Lind", "--born", "1.4.1960")
    refusal = desk.ask(*other, exit_code=1)["error"]["code"]
    desk.ask(*other, "--confirm")
    corrected = found("lind", "eva", "--born", "1 April 1960")
    desk.ask("patient", "forget", number)

    assert (imported, refusal, corrected) == (["Nora Berg"], "patient.unconfirmed", ["Eva Lind"])
    assert found("Eva Lind", "--born", "1960-04-01") == []
    # Two searches, and both attempts to name her: their answers show what the hospital knew.
    assert len(desk.ask("patient", "searches", "--number", number)["searches"]) == 4


def test_a_number_needs_no_system_unless_it_fits_two(desk: Desk) -> None:
    nora = desk.register("nora")
    una = desk.register("una")
    number = f"{desk.system}|0815-X"
    named = ("--family", "Roth", "--born", "1961-02-09", "--patient")
    move = ("patient", "move-number", "815x", "--reason", "typo", "--to")
    desk.ask("patient", "name", number, *named, nora)

    moved = desk.ask(*move, una)
    shown = desk.ask("patient", "show-number", "815x")

    assert (moved["numbers"], shown["number"], shown["patient"]) == ([number], number, una)
    assert desk.ask("patient", "show-number", "816x", exit_code=1)["error"]["code"] == "patient.unknown"
    for owner in (una, nora):
        desk.ask("patient", "name", f"urn:other:{owner[-8:]}|815X", *named, owner)
        for command in ((*move, nora), ("patient", "show-number", "815x")):
            assert " matches " in desk.network.run(*command, "--node", "north").stderr
    assert desk.ask("patient", "show-number", number)["patient"] == una
