"""A hospital registers patients without a key, and gives each file to its patient or to a parent."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.fixtures.claiming_charts_fixtures import CHECKED, CHILDS_BIRTH, Desk
from tests.support.operated_nodes import operated


@pytest.fixture(scope="module")
def desk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Desk]:
    with operated(tmp_path_factory.mktemp("claims")) as network:
        network.nodes["north"].registrar.is_on = True
        made = Desk(network)
        made.new_key("pia")
        made("patient register --as pia")
        yield made


def test_a_patient_claims_the_file_by_number_and_reads_its_records_and_its_whole_trail(
    desk: Desk, tmp_path: Path
) -> None:
    did = desk.register(1)
    record = desk.add_record(did)
    again = desk("patient register --without-key 1")
    assert (again["patient"], again["new"], again["unclaimed"]) == (did, False, True)
    desk.new_key("una")
    unasked = desk.network.run(*f"patient claim 1 --as una {CHECKED} --node north".split())
    assert (unasked.exit_code, "Una Meyer" in unasked.stderr, "1951-02-09" in unasked.stderr) == (2, True, True)
    assert desk.refusal(f"patient claim {did} --as una {CHECKED} --yes", 4, "south") == "identity.second_member_needed"
    assert desk.refusal(f"patient claim 1 --as pia {CHECKED} --yes", 4) == "identity.key_in_use"
    assert desk.refusal(f"patient recover finish {did} --as una", 4) == "claim.not_checked"
    assert desk.refusal("patient name 1 --patient pia", 1) == "patient.unclaimed"
    assert desk("patient checks 1")["checks"] == []

    claimed = desk(f"patient claim 1 --as una {CHECKED} --yes")

    assert claimed["did"] == desk(f"patient claim 1 --as una {CHECKED} --yes")["did"] == did
    assert [(each["by"], each["evidence"]) for each in desk("patient checks 1")["checks"]] == [("Carla", "photo-id")]
    desk(f"record get {record} --as una --out {tmp_path}/read")
    assert (tmp_path / "read").read_text() == "Allergic to nuts, says north"
    proved = desk("audit patient una --prove")
    actions = [each["action"] for each in proved["entries"]]
    assert (proved["complete"], actions[0], actions[2:]) == (True, "register-patient", ["rotate-key", "read"])
    told = desk.network.run("audit", "patient", "una", "--node", "north").stdout
    assert [told.count(each) for each in ("by the hospital, without a key", "claimed at the desk")] == [1, 1]
    desk.new_key("impostor")
    assert desk.refusal(f"patient claim 1 --as impostor {CHECKED} --yes", 1) == "claim.has_key"


def test_a_parent_acts_for_a_child_who_later_claims_the_file_at_two_hospitals(desk: Desk, tmp_path: Path) -> None:
    did = desk.register(2, CHILDS_BIRTH)
    appoint = f"patient appoint-guardian {did} --guardian pia --scope read --scope consent --until 365d"
    assert desk.refusal(appoint, 2) == desk.refusal(f"{appoint} --seen other", 2) == "usage"
    assert desk(f"{appoint} --seen birth-certificate --checked-by Carla --yes")["attested_by"] == ["north"]
    desk(f"consent grant --patient {did} --as pia --to south --action correct --purpose TREAT")
    desk.add_record(did, "south")
    desk.new_key("kid")
    claim = f"patient claim 2 --as kid {CHECKED} --yes"
    draft = tmp_path / "claim.json"
    assert desk.refusal(claim, 4) == "identity.second_member_needed"

    assert desk(f"{claim} --second south --for-second {draft}")["status"] == "unsigned"
    confirm = f"patient confirm-claim {draft} --seen known-to-staff --checked-by Dan --yes --as"
    assert desk.refusal(f"{confirm} pia", 4, "south") == desk.refusal(f"{confirm} kid", 4) == "second.not_yours"
    claimed = desk(f"{confirm} kid", "south")

    assert claimed["did"] == did
    assert desk("patient show pia")["did"] in str(claimed["still_acting"]), "the child is told that the parent acts"
    assert [each["by"] for each in desk(f"patient checks {did}", "south")["checks"]] == ["Dan"]
    assert desk("audit patient kid --prove")["complete"]


def test_an_objection_and_the_setting_each_stop_the_command(desk: Desk) -> None:
    unknown = desk.network.run("patient", "object", "3", "--node", "north")
    for node in ("north", "south"):
        desk("patient name 3 --given Ida --family Roth --born 1.1.1990", node)

    assert "check that it is typed correctly" in unknown.output
    assert desk.refusal("patient register --without-key 3", 4) == "registration.objected"
    assert desk.refusal("patient register --without-key 3", 4, "south") == "registration.off"
    assert [each["number"].rpartition("|")[2] for each in desk("patient objections")["objections"]] == ["3"]
    desk("patient object 3 --withdraw")
    assert desk("patient register --without-key 3")["new"]
