"""Two hospitals' clerks recover a key after their identity checks, and the patient sees it."""

from pathlib import Path

import pytest

from caretrace.keys.did import parse_did
from cli.commands.patient import recover
from node.hospital.people.linked_charts import ChartLink, ChartRelationStore
from tests.support.fixtures.claiming_charts_fixtures import CHECKED, Desk
from tests.support.operated_nodes import operated


def test_the_desk_needs_an_agreement_and_a_check_and_leaves_a_provable_trace(tmp_path: Path) -> None:
    starting = f"patient recover desk 7 --new-key phone {CHECKED} --yes"
    with operated(tmp_path) as network:
        desk = Desk(network)
        desk.new_key("pia"), desk.new_key("phone")
        desk("patient register --as pia")
        desk("patient name 7 --patient pia --given Pia --family Lind --born 3.2.1950")
        assert desk.refusal(starting, 4) == "recovery.desk_not_chosen"
        desk("patient recover set --desk North --as pia")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(recover, "record_identity_check", lambda *_: None)
            assert desk.refusal(starting, 4) == "claim.not_checked"

        desk(starting)

        shown = desk("patient recover show pia")
        proved = desk("audit patient pia --prove")
        (entry,) = (each for each in proved["entries"] if each["action"] == "start-recovery")
        assert (shown["parties"], shown["desk"], shown["under_way"][0]["desk"]) == ([], "north", "north")
        assert (proved["complete"], entry["detail"]) == (True, "signed by the hospital north")
        assert [each["by"] for each in desk("patient checks 7")["checks"]] == ["Carla"]
        assert desk.refusal("patient recover finish pia --as phone", 5) == "recovery.not_found"

        confirming = f"patient recover desk {shown['patient']} --new-key phone {CHECKED} --yes"
        assert desk.refusal(confirming, 1, "south") == "patient.unknown"
        desk("patient name 12 --patient pia --given Pia --family Lind --born 3.2.1950", "south")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(recover, "record_identity_check", lambda *_: None)
            assert desk.refusal(confirming, 4, "south") == "claim.not_checked"
        desk(confirming, "south")

        proved = desk("audit patient pia --prove")
        (entry,) = (each for each in proved["entries"] if each["action"] == "confirm-recovery")
        assert (proved["complete"], entry["detail"]) == (True, "signed by the hospital south")
        seen_by_south = desk(f"audit patient {shown['patient']} --wallet {tmp_path / 'clerk'}", "south")
        assert [each["action"] for each in seen_by_south["entries"]] == ["confirm-recovery"]
        assert desk("patient recover show pia")["under_way"][0]["confirming_desk"] == "south"
        assert desk.refusal("patient recover finish pia --as phone", 4) == "recovery.too_soon"
        desk("patient recover object --as pia")
        assert desk.refusal(starting, 4) == "recovery.desk_not_chosen"


def test_a_second_hospital_confirms_by_the_name_in_its_own_matched_chart(tmp_path: Path) -> None:
    named = "--given Pia --family Lind --born 3.2.1950"
    with operated(tmp_path, version=6) as network:
        desk = Desk(network)
        for name in ("pia", "phone"):
            desk.new_key(name)
        desk("patient register --as pia")
        pia = desk(f"patient name 7 --patient pia {named}")["patient"]
        south = network.nodes["south"]
        south.registrar.is_on = True
        desk(f"patient name 12 {named}", "south")
        link = ChartLink(chart=parse_did(desk("patient register --without-key 12", "south")["patient"]), grade="match")
        ChartRelationStore(south.data_keys).set_link(network.chain.kept.state, parse_did(pia), link)
        desk("patient recover set --desk North --as pia")
        desk(f"patient recover desk 7 --new-key phone {CHECKED} --yes")

        desk(f"patient recover desk 12 --new-key phone {CHECKED} --yes", "south")

        assert desk("patient recover show pia")["under_way"][0]["confirming_desk"] == "south"
