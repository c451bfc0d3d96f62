"""Who may act for a patient who has died, or who comes of age."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

from caretrace.keys.did import parse_did
from caretrace.protocol.versions import RELEASED
from node.hospital.people.linked_charts import ChartLink
from tests.support.deaths import record_death
from tests.support.fixtures.claiming_charts_fixtures import CHILDS_BIRTH, Desk
from tests.support.operated_nodes import operated


@pytest.fixture(scope="module")
def desk(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Desk]:
    with operated(tmp_path_factory.mktemp("lives"), version=getattr(request, "param", RELEASED)) as network:
        network.nodes["north"].registrar.is_on = True
        made = Desk(network)
        for name in ("ada", "paul"):
            made.new_key(name)
            made(f"patient register --as {name}")
        yield made


@pytest.mark.parametrize(("desk", "outlasts"), [(8, True), (9, False)], indirect=["desk"])
def test_after_a_death_the_hospital_ends_a_delegation_and_its_consents_but_no_exclusion(
    desk: Desk, outlasts: bool
) -> None:
    ada = desk("patient name 1 --given Ada --family Berg --born 9.2.1941 --patient ada")["patient"]
    desk("patient delegate --to paul --scope read --scope consent --until 9d --as ada")
    grant = "consent grant --patient ada --as paul --to south --purpose TREAT"
    consent = desk(grant)["consent"]
    exclusion = desk("consent exclude --patient ada --as paul --to east")["exclusion"]
    end = "patient end-guardianship --patient ada --guardian paul"
    revoke = f"consent revoke {consent} --as-hospital"
    assert desk.refusal(end, 4) == desk.refusal(revoke, 4) == "delegation.patient_alive"

    record_death(desk.network.nodes["north"], parse_did(ada), "yes")

    assert desk.refusal(revoke, 4) == "guardian.rule_stays"
    assert [each["consent"] for each in desk(end)["still_granted"]] == ([consent] if outlasts else [])
    assert "end-guardianship" in [each["action"] for each in desk("audit patient ada")["entries"]]
    if outlasts:
        desk(revoke)
    assert desk(f"consent show {consent}")["status"] != "active"
    desk.refusal(grant, 4)
    assert desk.refusal(f"consent end-exclusion {exclusion} --as-hospital", 4) == "guardian.rule_stays"


def test_the_desk_does_not_replace_the_key_of_a_patient_who_has_died(desk: Desk) -> None:
    desk.new_key("eva"), desk.new_key("phone")
    desk("patient register --as eva")
    eva = desk("patient name 9 --given Eva --family Roth --born 4.5.1938 --patient eva")["patient"]
    desk("patient recover set --desk north --as eva")

    record_death(desk.network.nodes["north"], parse_did(eva), "yes")

    starting = "patient recover desk 9 --new-key phone --seen photo-id --checked-by Carla --yes"
    assert desk.refusal(starting, 4) == "recovery.patient_died"


def test_a_parent_needs_a_court_order_to_act_beyond_the_18th_birthday(desk: Desk) -> None:
    born = datetime.now(UTC).date() - timedelta(days=18 * 365)
    desk(f"patient name 2 --given Tim --family Berg --born {born}")
    child = desk("patient register --without-key 2")["patient"]
    appoint = f"patient appoint-guardian {child} --guardian paul --scope read --checked-by Carla --yes"

    assert desk.refusal(f"{appoint} --until 365d --seen birth-certificate", 4) == "guardian.of_age"
    assert desk(f"{appoint} --until 4d --seen birth-certificate")["attested_by"] == ["north"]
    assert desk(f"{appoint} --until 365d --seen court-order")["attested_by"] == ["north"]
    assert "appoint-guardian" in [each["action"] for each in desk(f"audit patient {child}")["entries"]]


@pytest.mark.parametrize(
    ("mrn", "seen", "is_ground"),
    [
        (20, "birth-certificate", False),
        (21, "photo-id", False),
        (22, "known-to-staff", False),
        (23, "court-order", True),
        (24, "other", True),
        (25, "signed-form", True),
    ],
)
def test_an_adult_gets_a_guardian_only_on_a_legal_ground(desk: Desk, mrn: int, seen: str, is_ground: bool) -> None:
    mother = desk.register(mrn)
    appoint = f"patient appoint-guardian {mother} --guardian paul --scope read --until 2060-01-01 --seen {seen}"

    if is_ground:
        assert desk(f"{appoint} --checked-by Carla --yes")["attested_by"] == ["north"]
    else:
        assert desk.refusal(f"{appoint} --checked-by Carla --yes", 4) == "guardian.of_age"


def test_a_childs_own_form_is_no_ground(desk: Desk) -> None:
    child = desk.register(26, CHILDS_BIRTH)
    appoint = f"patient appoint-guardian {child} --guardian paul --scope read --until 2060-01-01 --seen signed-form"

    assert desk.refusal(f"{appoint} --checked-by Carla --yes", 4) == "guardian.of_age"


def test_nobody_claims_a_dead_patients_chart_until_the_death_is_corrected(
    desk: Desk, caplog: pytest.LogCaptureFixture
) -> None:
    desk.new_key("una")
    desk("patient name 7 --given Una --family Holm --born 4.5.1938")
    una = desk("patient register --without-key 7")["patient"]
    north = desk.network.nodes["north"]
    claim = "patient claim 7 --as una --seen photo-id --checked-by Carla --yes"

    record_death(north, parse_did(una), "yes")
    assert desk.refusal(claim, 4) == "claim.patient_died"

    (task,) = desk("patient worklist --patient 7")["tasks"]
    with caplog.at_level("INFO", "caretrace.security"):
        desk(f"patient worklist --patient 7 --end {task['task']}")
    assert '"change": "end-death"' in caplog.text
    assert desk(claim)["did"] == una


def test_a_guardianship_and_an_opt_out_say_which_chart_they_do_not_cover(desk: Desk) -> None:
    desk.new_key("there")
    desk("patient register --as there", "south")
    match = ChartLink(chart=parse_did(desk.network.ask("key", "show", "there")["did"]), grade="match")
    ward = desk.register(8)
    desk.network.nodes["north"].relation_store.change(parse_did(ward), lambda old: replace(old, graded=(match,)))
    terms = "--scope consent --until 9d --seen court-order --checked-by Carla --yes"

    for command, uncovered in (
        (f"patient appoint-guardian {ward} --guardian paul {terms}", "chart at south"),
        (f"consent grant --patient {ward} --as paul --to east --purpose TREAT", "chart at another hospital"),
        (f"patient end-guardianship --patient {ward} --guardian paul", "chart at south"),
        ("patient object 8", "chart at south"),
        ("patient object 8 --withdraw", "at another hospital stays"),
    ):
        done = desk.network.run(*command.split(), "--node", "north")
        assert (done.exit_code, uncovered in done.stderr) == (0, True), done.output
