"""Somebody gets another person's file by a wrong claim. The hospital freezes it, and gives the records back."""

import json
from collections.abc import Iterator
from functools import partial

import pytest
import trio

from caretrace.answers.gaps import RecordGap
from caretrace.client.record_lists import list_records
from caretrace.keys.did import parse_did
from node.hospital.access_log import notices
from node.hospital.access_log.entries import MISFILED_RECORD, Line
from node.hospital.people.name_requests import PatientQuery
from tests.support.operated_nodes import Operated, operated

pytestmark = pytest.mark.slow

SYSTEM = "urn:oid:2.999.1"


class Desk:
    def __init__(self, network: Operated) -> None:
        self.network = network

    def __call__(self, command: str, exit_code: int = 0) -> dict:
        return self.network.ask(*command.split(), "--node", "north", exit_code=exit_code)

    def new_patient(self, name: str) -> None:
        self.network.ask("key", "new", name, "--no-passphrase")
        self(f"patient register --as {name}")

    def wrongly_claimed(self, number: int, by: str) -> str:
        """Return the record of a file without a key, which the wrong person has claimed and read."""
        self(f"patient name {SYSTEM}|{number} --given Anna --family Meier --born 1.1.1970")
        did = self(f"patient register --without-key {SYSTEM}|{number}")["patient"]
        file = self.network.folder / "diagnosis.json"
        subject = {"identifier": {"system": SYSTEM, "value": str(number)}}
        code = {"coding": [{"system": "http://hl7.org/fhir/sid/icd-10", "code": "F32.1"}]}
        file.write_text(json.dumps({"resourceType": "Condition", "id": f"c{number}", "subject": subject, "code": code}))
        record = self(f"record add {file} --category condition --patient {did}")["record"]
        self.network.ask("key", "new", by, "--no-passphrase")
        self(f"patient claim {number} --as {by} --seen photo-id --checked-by Carla --yes")
        assert self.read(record, by) == "ok"
        return record

    def read(self, record: str, who: str) -> str:
        out = self.network.folder / "read"
        out.unlink(missing_ok=True)
        done = self.network.run(*f"record get {record} --as {who} --out {out} --node north --json".split())
        assert out.exists() is (done.exit_code == 0)
        return json.loads(done.stdout)["error"]["code"] if done.exit_code else "ok"


@pytest.fixture(scope="module")
def desk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Desk]:
    with operated(tmp_path_factory.mktemp("wrong")) as network:
        network.nodes["north"].registrar.is_on = True
        yield Desk(network)


def test_a_freeze_closes_a_claimed_file_at_once_until_the_hospital_ends_it(desk: Desk) -> None:
    record = desk.wrongly_claimed(1, "doubted")

    (frozen,) = desk("patient freeze 1 --reason doubt")["freezes"]

    assert (desk.read(record, "doubted"), desk("patient freezes")["freezes"]) == ("file.frozen", [frozen])
    assert (frozen["member"], frozen["reason"]) == ("north", "doubt")
    assert desk("patient unfreeze 1 --reason checked")["freezes"] == desk("patient freezes")["freezes"] == []
    assert desk.read(record, "doubted") == "ok"


def test_after_move_number_no_version_opens_in_the_wrong_file_and_the_right_patient_sees_the_reads(desk: Desk) -> None:
    record = desk.wrongly_claimed(2, "wrong")
    desk.new_patient("anna")
    move = f"patient move-number {SYSTEM}|2 --to anna --reason false-claim --all"

    (moved,) = desk(move)["moved"]

    versions = [each["record"] for each in desk("record list --patient wrong")["records"]]
    assert (record in versions, [desk.read(each, "wrong") for each in versions]) == (True, ["record.misfiled"] * 2)
    export = desk(f"record export --patient wrong --as wrong --out {desk.network.folder / 'withdrawn'}")
    assert (export["missing"], [each["file"] for each in export["records"]]) == (0, [None])
    desk(move)
    looks = desk.network.run("audit", "patient", "anna", "--looks", "--node", "north").stdout
    assert looks.count("read a record of yours while it was in another file") == 1
    assert desk.read(moved["to"], "anna") == "ok"
    assert desk(f"patient export --as anna --out {desk.network.folder}/anna")["trail_complete"]


def test_undo_claim_gives_the_records_a_new_file_that_the_right_patient_can_claim(desk: Desk) -> None:
    record = desk.wrongly_claimed(5, "impostor")
    desk("consent exclude --patient impostor --emergency")

    undone, again = (desk("patient undo-claim 5 --reason false-card") for _ in range(2))

    assert (again["patient"], again["frozen"], again["moved"]) == (undone["patient"], undone["frozen"], [])
    assert desk.read(record, "impostor") == "record.misfiled"
    assert desk("patient other-files 5")["files"] == [], "the impostor's exclusion does not follow"
    desk.network.ask("key", "new", "owner", "--no-passphrase")
    assert desk("patient claim 5 --as owner --seen photo-id --checked-by Dan --yes")["did"] == undone["patient"]
    assert desk.read(undone["moved"][0]["to"], "owner") == "ok"
    assert "a user of that file" in desk.network.run("audit", "patient", "owner", "--looks", "--node", "north").stdout
    assert desk("patient undo-claim 77 --reason typo", exit_code=1)["error"]["code"] == "patient.unknown"


def test_the_holder_of_a_frozen_file_erases_only_what_has_reached_the_right_patient(desk: Desk) -> None:
    erase = f"record erase {desk.wrongly_claimed(11, 'eraser')} --as eraser --yes"
    desk("patient freeze 11 --reason doubt")
    assert desk(erase, exit_code=4)["error"]["code"] == "file.frozen"

    assert len(desk("patient undo-claim 11 --reason false-card")["moved"]) == 1
    desk(erase)


def test_undo_claim_takes_both_numbers_of_a_renumbered_patient(desk: Desk) -> None:
    record = desk.wrongly_claimed(12, "renumbered")
    desk(f"patient name {SYSTEM}|13 --patient renumbered --confirm")
    desk.network.nodes["north"].mrn_index.record_renumbering(f"{SYSTEM}|12", f"{SYSTEM}|13")

    undone = desk("patient undo-claim 13 --reason false-card")

    assert ([each["from"] for each in undone["moved"]], undone["kept_numbers"]) == ([record], [])


def test_undo_claim_refuses_a_file_that_nobody_has_claimed(desk: Desk) -> None:
    desk(f"patient name {SYSTEM}|6 --given Ida --family Roth --born 1.1.1990")
    desk("patient register --without-key 6")

    assert desk("patient undo-claim 6 --reason typo", exit_code=1)["error"]["code"] == "claim.none"


def test_the_exclusion_of_a_record_follows_it_into_a_file_that_may_be_the_same_persons(desk: Desk) -> None:
    record = desk.wrongly_claimed(4, "before")
    desk.new_patient("after")
    desk.network.ask("key", "new", "ben", "--kind", "practitioner", "--no-passphrase")
    desk("practitioner enrol ben --role physician")
    desk(f"consent exclude --patient before --record {record}")
    desk("consent grant --patient after --to ben --purpose TREAT")
    move = f"patient move-number {SYSTEM}|4 --to after --reason merged --all"

    moved = desk(move)["moved"][0]["to"]

    assert desk.read(moved, "ben --purpose TREAT") == "record.in_doubt"
    assert "--separate" in desk.network.run(*move.split(), "--node", "north").stderr
    (other,) = desk("patient other-files 4")["files"]
    desk(f"patient other-files 4 --separate {other['patient']} --reason twins")
    assert desk.read(moved, "ben --purpose TREAT") == "ok"


def test_the_desk_sees_which_hospitals_have_not_compared_a_file_that_a_search_has_found(desk: Desk) -> None:
    desk(f"patient name {SYSTEM}|3 --given Vera --family Lind --born 3.2.1950")
    desk.network.ask("key", "new", "eli", "--kind", "practitioner", "--no-passphrase")
    desk("practitioner enrol eli --role physician")
    eli = parse_did(desk.network.ask("key", "show", "eli")["did"])
    search = desk.network.nodes["north"].patient_search

    trio.run(partial(search.find, PatientQuery("", "Vera Lind", "1950-02-03"), eli, everywhere=True))

    assert "south" in desk("patient other-files 3")["unanswered"]
    assert desk("patient other-files 3 --separate eli", exit_code=2)["error"]["code"] == "usage"


@pytest.mark.parametrize("cause", ["not_released", "in_doubt"])
def test_an_export_that_lacks_unlisted_records_ends_as_refused(desk: Desk, cause, tmp_path, monkeypatch) -> None:
    desk.new_patient(patient := cause.replace("_", "-"))
    gaps = [RecordGap(member="south", cause=cause, types=[])]
    monkeypatch.setattr(
        "cli.commands.record.selection.list_records",
        lambda *args, **query: list_records(*args, **query)._replace(gaps=gaps),
    )
    export = f"record export --patient {patient} --as {patient} --out {tmp_path / 'out'}"
    assert desk(export, exit_code=4)["error"]["code"] == f"record.{cause}"

    (tmp_path / "result.txt").write_text("An invented result.")
    desk(f"record add {tmp_path / 'result.txt'} --patient {patient} --category laboratory")

    assert len(desk(export, exit_code=4)["records"]) == 1
    assert desk(f"{export} --category laboratory", exit_code=4)["incomplete"]


def test_a_misfiled_read_names_the_readers_hospital_and_not_the_one_that_reports_it(desk: Desk) -> None:
    desk.new_patient("olga")
    desk.new_patient("zoe")
    (letter := desk.network.folder / "letter.txt").write_text("Dear Zoe")
    record = desk(f"record add {letter} --patient olga")["record"]
    desk.network.ask("practitioner", "enrol", "sven", "--role", "physician", "--node", "south")
    desk("consent grant --patient olga --to sven --purpose TREAT")
    desk.network.ask(*f"record get {record} --as sven --purpose TREAT --out {letter}.read --node south".split())

    desk(f"record withdraw {record} --wrong-patient --right-patient zoe")

    looks = desk.network.run("audit", "patient", "zoe", "--looks", "--prove", "--node", "north").stdout
    assert "physician south read a record of yours while it was in another file" in " ".join(looks.split())


def test_a_misfiled_read_that_an_earlier_release_has_logged_is_not_logged_again(
    desk: Desk, monkeypatch: pytest.MonkeyPatch
) -> None:
    desk.new_patient("rita")
    desk.new_patient("yara")
    (letter := desk.network.folder / "referral.txt").write_text("Dear Yara")
    record = desk(f"record add {letter} --patient rita")["record"]
    desk("practitioner enrol uwe --role physician")
    desk("consent grant --patient rita --to uwe --purpose TREAT")
    desk(f"record get {record} --as uwe --purpose TREAT --out {letter}.read")
    withdraw = f"record withdraw {record} --wrong-patient --right-patient yara"
    with monkeypatch.context() as earlier:
        earlier.setattr(notices, "Line", lambda **fields: Line(**fields | {"what": MISFILED_RECORD}))
        desk(withdraw)

    desk(withdraw)

    (row,) = desk("audit patient yara --looks")["looks"]
    assert [each["what"] for each in row["entries"]] == [MISFILED_RECORD]


def test_the_right_patient_sees_who_has_read_a_misfiled_pdf(desk: Desk) -> None:
    desk.new_patient("ingrid")
    desk.new_patient("tomasz")
    letter = desk.network.folder / "cardiology.pdf"
    letter.write_bytes(b"%PDF-1.4\nDear Tomasz")
    record = desk(f"record add {letter} --patient ingrid")["record"]
    withdraw = f"record withdraw {record}"
    desk(f"{withdraw} --right-patient tomasz", exit_code=2)
    desk.network.ask("key", "new", "stranger", "--no-passphrase")
    for mistyped in ("ingrid", "stranger"):
        refused = desk.network.run(*f"{withdraw} --wrong-patient --right-patient {mistyped} --node north".split())
        assert (refused.exit_code != 0, "nothing was changed" in refused.stderr) == (True, True)
    assert desk.read(record, "ingrid") == "ok"

    closed = desk.network.run(*f"{withdraw} --wrong-patient --node north".split())
    for _ in range(2):
        desk(f"{withdraw} --wrong-patient --right-patient tomasz")

    assert "--right-patient" in closed.stderr
    assert desk.read(record, "ingrid") == "record.misfiled"
    looks = desk.network.run("audit", "patient", "tomasz", "--looks", "--node", "north").stdout
    assert looks.count("read a record of yours while it was in another file") == 1
