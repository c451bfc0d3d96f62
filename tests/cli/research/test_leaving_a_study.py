"""An exclusion takes a patient out of a study, and commands say what a rule or a consent still permits."""

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Exclude
from caretrace.protocol.ids import IdKind
from node.hospital.people.person import RelatedCharts
from node.hospital.records.release.policy_factory import RequestPolicies
from tests.support.fixtures.study_exports_fixtures import HOSPITALS, Exporting
from tests.support.operated_nodes import operated
from tests.support.provisions import provision

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    with operated(tmp_path_factory.mktemp("e"), names=HOSPITALS) as network:
        yield Exporting(network)


@pytest.fixture
def pia(world):
    """A new patient of south who takes part in a new study, and in no other."""
    name = f"pia{world.begin().study[2:8]}"
    world.network.ask("key", "new", name, "--no-passphrase")
    world.do("patient register", name)
    world.do(f"consent research set --permission GRU --study {world.study}", name)
    return name


def exclude(world, number, **limits):
    denial = provision("deny", studies=(IdKind.STUDY.parse(world.study),), **limits)
    patient = world.patients[number]
    assert world.chain.do("consent.exclude", Exclude(denial, False), [patient], world.homes[patient.key]).code == "ok"


def told(world, who, words, node="south"):
    done = world.network.run(*words.split(), "--as", who, "--node", node)
    return done.stdout + done.stderr


@pytest.mark.parametrize(("number", "option"), [(0, "--only-withdrawals"), (1, "")], ids=["encrypted", "public"])
@pytest.mark.smoke
def test_an_exclusion_removes_all_rows_and_lists_the_pseudonym(world, number, option):
    world.begin().export()
    gone = world.pseudonym(number)
    exclude(world, number)

    assert world.export(option)["patients"] == 5
    assert [name for name, content in world.files().items() if gone.encode() in content] == ["withdrawn.csv"]


def test_an_exclusion_in_a_linked_chart_counts(world, monkeypatch):
    links = {world.patients[0].key: RelatedCharts(linked=(world.patients[2].key,))}
    world.begin().export()
    exclude(world, 2)
    monkeypatch.setattr(RequestPolicies, "related_charts_of", lambda _, chart: links.get(chart, RelatedCharts()))

    assert world.export(exit_code=4)["code"] == "study.too_few"
    assert world.export("--only-withdrawals")["withdrawn_now"] == 2


def test_excluded_patients_do_not_count_towards_the_minimum(world):
    world.begin()
    exclude(world, 0)
    assert encode_did(world.patients[0].key) not in world.do(f"study pull {world.study}")["patients"]
    exclude(world, 1)

    assert (world.export(exit_code=4)["code"], world.lines(world.patients[2])) == ("study.too_few", [])


def test_an_excluded_study_does_not_learn_that_an_encrypted_rule_permits_it(world, pia, tmp_path):
    report = tmp_path / "report.txt"
    report.write_text("No difference was found.")
    returning = f"study return-results {world.study} {report} --place https://south.example/r --to {pia}"
    assert len(world.do(returning)["patients"]) == 1

    world.do(f"consent exclude --to {world.study}", pia)

    assert "does not take part" in told(world, "ren", returning)


def test_a_delegate_withdraws_a_patient_until_the_exclusion_ends(world, pia):
    world.network.ask("key", "new", "dora", "--no-passphrase")
    world.do("patient register", "dora")
    world.do("patient delegate --to dora --scope consent --until 3d", pia)
    exclusion = world.do(f"study withdraw {world.study} --patient {pia}", "dora")["exclusion"]

    assert world.export()["patients"] == 6
    assert world.do(f"study enrolled {world.study}", pia)["ending"] == "excluded"
    assert "excluded" in told(world, pia, f"study enrolled {world.study}", "north")
    assert "end-exclusion" in told(world, pia, f"consent research set --permission HMB --study {world.study}")
    assert "end-exclusion" in told(world, pia, f"consent grant --to {world.study} --purpose HRESCH")
    world.do(f"consent end-exclusion {exclusion}", pia)
    assert world.export()["patients"] == 7


def test_only_an_exclusion_of_all_that_the_study_reads_ends_the_participation(world, pia):
    for options, takes_part in {
        "--to ren": False,
        "--to south": False,
        "--purpose HRESCH": False,
        "--category laboratory": False,
        "--category laboratory --except north": False,
        "--category laboratory --except ren": True,
        "--category condition": True,
        "--sensitivity HIV": True,
        "--purpose TREAT": True,
    }.items():
        exclusion = world.do(f"consent exclude {options}", pia)["exclusion"]
        assert bool(world.do("consent research show", pia)["studies"]) == takes_part, options
        world.do(f"consent end-exclusion {exclusion}", pia)


@pytest.mark.parametrize("leaving", ["consent research end", "study withdraw {}"])
def test_leaving_ends_her_consents_to_the_study_also_a_second_time(world, pia, leaving):
    for _ in range(2):
        consent = world.do(f"consent grant --to {world.study} --purpose HRESCH", pia)["consent"]

        said = told(world, pia, leaving.format(world.study))

        assert "All hospitals can see" in said
        assert "error" not in said
        assert world.network.ask("consent", "show", consent, "--node", "south")["status"] == "revoked"
        assert "no open study" in told(world, pia, "consent research show")


def test_the_other_recipients_of_a_consent_keep_it_when_she_leaves(world, pia):
    consent = world.do(f"consent grant --to {world.study} --to north --purpose HRESCH", pia)["consent"]

    assert world.do("consent research end", pia)["left"] == [world.study]

    assert world.do("consent research show", pia)["excluded"] == [world.study]
    assert world.network.ask("consent", "show", consent, "--node", "south")["status"] == "active"


def test_a_change_of_hospital_is_no_withdrawal_and_she_is_told_to_set_her_rule_again(world, pia):
    world.export()
    world.network.ask("patient", "choose-hospital", "--as", pia, "--node", "north")
    assert world.export("--only-withdrawals")["withdrawn_now"] == 0

    exported = world.export()

    assert (exported["withdrawn_now"], exported["removed_for_other_reasons"]) == (1, 1)
    assert [row["reason"] for row in world.rows("withdrawn")] == ["other"]
    assert "cannot decrypt this rule" in told(world, pia, "consent research show")
    told(world, pia, "consent research end", "north")
    world.export()
    assert [row["reason"] for row in world.rows("withdrawn")] == ["withdrawn"]


def test_a_withdrawal_after_a_change_of_hospital_reaches_old_tables_whose_dictionary_stays(world, pia):
    world.export()
    (world.out / "dictionary.csv").write_text("file,column,meaning\nPatient.csv,age,by year\nwithdrawn.csv,since,day\n")
    world.network.ask("patient", "choose-hospital", "--as", pia, "--node", "north")
    told(world, pia, f"study withdraw {world.study}", "north")

    assert world.export("--only-withdrawals")["withdrawn_now"] == 1

    rows = world.rows("dictionary")
    assert (rows[0]["meaning"], [row["column"] for row in rows]) == ("by year", ["age", "patient", "since", "reason"])


def test_the_officers_reports_list_the_exported_patients_and_say_whom_else_to_ask(world):
    world.begin().export()
    ren = world.network.ask("practitioner", "show", "ren", "--node", "south")["did"]
    everybody = {encode_did(each.key) for each in world.patients}
    of_north = {encode_did(did) for did, home in world.homes.items() if home == "north"}

    for node, listed, others in (("south", everybody, ["east", "north"]), ("north", of_north, ["south"])):
        asked = (ren, "--from", "2020-01-01", "--by", "Olga", "--node", node)
        breach = world.network.ask("officer", "breach", *asked, "--noticed", "2020-01-02")
        visits = world.network.ask("officer", "person", *asked)["visits"]

        assert ({each["did"] for each in breach["patients"]} & everybody, breach["ask_also"]) == (listed, others)
        assert {each["patient"]["did"] for each in visits} & everybody == listed


def test_a_revocation_names_the_rule_that_stays(world, pia):
    consent = world.do(f"consent grant --to {world.study} --purpose HRESCH", pia)["consent"]

    for what in (consent, f"--to {world.study}", "--to ren"):
        assert "research rule" in told(world, pia, f"consent revoke {what}"), what
    assert "research rule" in told(world, pia, f"consent revoke --to {world.study}", "north")


@pytest.mark.parametrize("is_named", [False, True], ids=["encrypted", "public"])
def test_after_a_withdrawal_a_rule_and_a_grant_say_that_they_do_not_rejoin(world, pia, is_named):
    grant = f"consent grant --to {world.study} --purpose HRESCH"
    if is_named:
        assert "exports" not in told(world, pia, grant)
    world.do(f"study withdraw {world.study}", pia)

    said = told(world, pia, f"consent research set --permission HMB --study {world.study}")

    assert ("no rule joins" in said, "still read" in said) == (True, False)
    assert "not in its exports" in told(world, pia, grant)
