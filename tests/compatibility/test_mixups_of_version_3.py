"""The real release 0.5.0 files records wrongly. This release finds that in its home, and repairs it."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.support.clinical_files import cda, encoded, letter
from tests.support.ingest_cases import CASES_FOLDER
from tests.support.past_release import VERSION_3, past_release
from tests.support.running_network import RunningNetwork, base_port, installed_program

pytestmark = [pytest.mark.cluster, pytest.mark.long]


class Home:
    """A network of one hospital, and the program that runs it now."""

    def __init__(self, folder: Path, program: Path) -> None:
        self.folder = folder
        self.program = program

    def run(self, *arguments: str, exit_code: int = 0) -> Any:
        network = RunningNetwork(self.folder / "caretrace-testnet", program=self.program)
        return network.ask(*arguments, exit_code=exit_code)

    def ask(self, *arguments: str, exit_code: int = 0) -> Any:
        return self.run(*arguments, "--node", "north", exit_code=exit_code)

    def register(self, name: str) -> None:
        self.run("key", "new", name, "--no-passphrase")
        self.ask("patient", "register", "--as", name)

    def imported(self, name: str, who: str, *more: str, exit_code: int = 0) -> list[Any]:
        path = CASES_FOLDER / "exports" / f"{name}.json"
        return list(self.ask("record", "import", str(path), "--patient", who, *more, exit_code=exit_code)["records"])

    def current(self, who: str) -> dict[str, Any]:
        """Return the newest version of each record as its patient reads it, by the sender's id."""
        found = {}
        out = self.folder / "read.json"
        for each in self.ask("record", "list", "--patient", who)["records"]:
            if each["newest"] == each["record"]:
                out.unlink(missing_ok=True)
                self.ask("record", "get", each["record"], "--purpose", "PATRQT", "--as", who, "--out", str(out))
                resource = json.loads(out.read_text())
                assert found.setdefault(resource.get("id"), resource) is resource
        return found


def repair(home: Home, port: int, new_program: Path) -> None:
    home.run("testnet", "up", "--nodes", "1", "--allow-fewer-than-four", "--no-people", "--base-port", str(port))
    files = {"ada": "side-by-side", "bea": "resumed-1 resumed-2 resumed-3", "cem": "medicine-apart"}
    for who, names in (files | {"dan": "moved-1", "eva": "moved-2"}).items():
        home.register(who)
        for name in names.split():
            home.imported(name, who)
    assert home.current("ada").keys() == {"m8802", "a6602", "c7702"}
    home.run("testnet", "down")
    home.program = new_program
    home.run("testnet", "up")

    assert [each["answer"] for each in home.imported("side-by-side", "ada", exit_code=1)] == ["ask", "same"] * 3
    found = home.ask("record", "review")["mixed_up"]
    kinds = sorted((each["kind"], each["sure"]) for each in found)
    assert kinds == [("medicine", True), *[("merged", True)] * 3, ("moved", False), ("outdated", False)], found
    (moved,) = (each["record"] for each in found if each["kind"] == "moved")
    home.ask("record", "review", "--correct", "--join", moved)
    (question,) = home.imported("resumed-3", "bea", exit_code=1)
    home.imported("resumed-3", "bea", "--answer", f"1={question['candidates'][0]}")

    assert home.ask("record", "review")["mixed_up"] == []
    sent = [each["resource"] for each in json.loads((CASES_FOLDER / "exports/side-by-side.json").read_text())["entry"]]
    assert home.current("ada") == {each["id"]: each for each in sent[1:]}
    assert home.current("bea")["eTq7.Xq3"]["status"] == "active"
    assert home.current("cem")["r5501"]["contained"][0]["code"] == {"text": "Warfarin 5 mg"}
    with pytest.raises(AssertionError, match=r"record\.misfiled"):
        home.current("dan")
    assert "entered-in-error" not in json.dumps(home.current("eva"))
    for name, who in (("side-by-side", "ada"), ("medicine-apart", "cem"), ("moved-2", "eva")):
        assert {each["answer"] for each in home.imported(name, who)} == {"same"}


def test_a_review_repairs_what_the_release_has_filed(tmp_path_factory: pytest.TempPathFactory) -> None:
    home = Home(tmp_path_factory.mktemp("m"), past_release(VERSION_3).program)
    try:
        repair(home, base_port(), installed_program())
    finally:
        home.run("testnet", "down")


def test_a_person_splits_a_doubtful_record_and_letters_of_the_release_are_recognised(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    def imported(*resources: dict[str, Any]) -> list[Any]:
        patient = {"resourceType": "Patient", "id": "p"}
        subject = {"subject": {"reference": "Patient/p"}}
        filed = (each if each["resourceType"] == "Binary" else each | subject for each in resources)
        bundle = {"resourceType": "Bundle", "entry": [{"resource": each} for each in (patient, *filed)]}
        (home.folder / "file.json").write_text(json.dumps(bundle))
        return list(home.ask("record", "import", "file.json", "--patient", "ada", "--confirm", "p")["records"])

    order = {"resourceType": "MedicationRequest", "status": "active", "medicationCodeableConcept": {"text": "Insulin"}}
    order |= {"identifier": [{"system": "urn:oid:2.999.4", "value": "O-1"}]}
    doses = [order | {"id": "2"}, order | {"id": "3", "status": "stopped"}]
    linked = letter(b"") | {"id": "linked", "content": [{"attachment": {"url": "Binary/text"}}]}
    text = {"resourceType": "Binary", "id": "text", "contentType": "text/xml", "data": encoded(cda().encode())}
    letters = [letter(cda(body="<p>Fever</p>").encode()) | {"id": "inline"}, linked, text]
    home = Home(tmp_path_factory.mktemp("m"), past_release(VERSION_3).program)
    try:
        home.run(
            "testnet", "up", "--nodes", "1", "--allow-fewer-than-four", "--no-people", "--base-port", str(base_port())
        )
        home.register("ada")
        assert [imported(each)[0]["answer"] for each in doses] == ["different", "corrected"]
        imported(*letters)
        home.run("testnet", "down")
        home.program = installed_program()
        home.run("testnet", "up")

        (doubt,) = home.ask("record", "review")["mixed_up"]
        assert (doubt["kind"], doubt["sure"]) == ("merged", False)
        home.ask("record", "review", "--correct", "--split", doubt["record"])

        assert home.ask("record", "review")["mixed_up"] == []
        assert [imported(each)[0]["answer"] for each in doses] == ["same", "same"]
        assert "different" not in {each["answer"] for each in imported(*letters)}
        assert {each["answer"] for each in imported(*letters)} == {"same"}
        assert home.current("ada").keys() == {"2", "3", "inline", "linked", "text"}
    finally:
        home.run("testnet", "down")
