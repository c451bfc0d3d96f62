"""The desk and the privacy officer see the names that their hospital knows, and no others."""

from collections.abc import Iterator

import httpx
import pytest

from caretrace.client.http import Json
from caretrace.keys.did import encode_did, parse_did
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.ids import IdKind
from node.hospital.people.linked_charts import ChartLink
from tests.cli.conftest import enrol
from tests.support.audit_trail_ledger import holder
from tests.support.fixtures.claiming_charts_fixtures import CHECKED, CHILDS_BIRTH, Desk
from tests.support.operated_nodes import operated
from tests.support.program import PATIENCE_S


@pytest.fixture(scope="module")
def desk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Desk]:
    with operated(tmp_path_factory.mktemp("offices")) as network:
        enrol(network)
        for node in network.nodes.values():
            node.registrar.is_on = True
        made = Desk(network)
        made("patient name 1 --patient pia --given Pia --family Meyer --born 9.2.1931")
        yield made


def ask(desk: Desk, node: str, path: str, **body: object) -> Json:
    transport = httpx.HTTPTransport(uds=str(desk.network.folder / node / "run" / "node.sock"))
    with httpx.Client(transport=transport, base_url="http://localhost", timeout=PATIENCE_S) as client:
        return (client.post(path, json=body) if body else client.get(path)).raise_for_status().json()


def ward_of_pia(desk: Desk, mrn: int) -> str:
    ward = desk.register(mrn, CHILDS_BIRTH)
    desk(f"patient appoint-guardian {ward} --guardian pia --scope read --scope consent --until 9d {CHECKED} --yes")
    return ward


def test_only_the_hospital_that_confirmed_a_guardian_lists_her_until_it_ends(desk: Desk) -> None:
    ward = ward_of_pia(desk, 2)
    card = f"/v1/patient-files?patient={ward}"

    assert [each["name"] for each in ask(desk, "north", card)["guardians"]] == ["Pia Meyer"]
    assert "guardians" not in ask(desk, "south", card)

    desk(f"patient end-guardianship --patient {ward} --guardian pia")

    assert "guardians" not in ask(desk, "north", card)


def test_a_guardians_read_has_no_role_or_name_and_the_officer_can_ask_for_the_name(desk: Desk) -> None:
    ward = ward_of_pia(desk, 3)
    request = RequestAccess(IdKind.RECORD.parse(desk.add_record(ward)), "PATRQT")
    desk.network.chain.do("access.request", request, [holder(desk.network, "pia")], "north")

    looks = ask(desk, "north", f"/v1/officer/looks?patient={ward}")["looks"]

    (read,) = (each for each in looks if (each["origin"], each["action"]) == ("ledger", "read"))
    assert (read.get("actor_role"), read.get("actor_name")) == (None, None)
    (named,) = ask(desk, "north", "/v1/patient-names/show", patients=[read["actor"]])["patients"]
    assert named["name"] == "Pia Meyer"


def test_the_officer_sees_the_own_patients_name_on_a_foreign_chart_only_while_they_match(desk: Desk) -> None:
    network = desk.network
    foreign = desk.register(4)
    desk("patient name 9 --given Una --family Lind --born 9.2.1951", "south")
    own = desk("patient register --without-key 9", "south")["patient"]
    ben = holder(network, "ben")
    request = RequestAccess(IdKind.RECORD.parse(desk.add_record(foreign)), "TREAT")
    network.chain.do("access.request", request, [ben], "south")
    (account,) = ask(desk, "south", "/v1/officer/accounts", text=encode_did(ben.key))["accounts"]

    for grade, name in (("possible", None), ("match", "Una Lind"), ("distinct", None)):
        link = ChartLink(chart=parse_did(foreign), grade=grade)
        network.nodes["south"].release_policies.relation_store.set_link(network.chain.kept.state, parse_did(own), link)

        (visit,) = ask(desk, "south", "/v1/officer/person", accounts=[account["key"]])["visits"]
        (found,) = ask(desk, "south", "/v1/officer/patients", text=foreign)["patients"]
        shown = ask(desk, "south", "/v1/patient-names/show", patients=[foreign])["patients"]
        assert [(each["did"], each["name"]) for each in (visit["patient"], found)] == [(foreign, name)] * 2
        assert {each["patient"]: each["name"] for each in shown}.get(foreign) == name
