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
from tests.support.terminal import on_screen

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


def test_the_end_of_a_rule_names_the_consent_that_stays(world, pia):
    world.do(f"consent grant --to {world.study} --purpose HRESCH", pia)

    ended = on_screen(world.network, f"consent research end --as {pia} --node south")
    shown = told(world, pia, "consent research show")

    assert ended.startswith("!")
    assert "left" not in ended
    assert f"consent revoke --to {world.study}" in shown
    assert "no open study" not in shown
    assert world.do(f"consent revoke --to {world.study}", pia)["other_grounds"] == []
    assert "no open study" in told(world, pia, "consent research show")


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

    assert ("is final" in said, "still read" in said) == (True, False)
    assert "not in its exports" in told(world, pia, grant)
