"""A trial under protocol version 7: patients join by consent, and the study survives its changes."""

import json
from dataclasses import dataclass, field
from random import Random

import pytest

from caretrace import Client
from caretrace.keys.did import encode_did, parse_did
from caretrace.protocol.ids import IdKind
from caretrace.protocol.study import SetResearchRule
from tests.support.fixtures.study_exports_fixtures import HOSPITALS
from tests.support.operated_nodes import operated
from tests.support.research_ledger import rule
from tests.support.research_page import research_page
from tests.support.trials import BY_RULE, RESULTS, Trial

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    with operated(tmp_path_factory.mktemp("t"), names=HOSPITALS, version=7) as network:
        yield Trial(network)


@pytest.fixture(scope="module")
def page(world):
    with research_page(world.network) as read:
        yield read


@pytest.fixture
def trial(world):
    return world.begin()


def test_she_gets_one_message_when_an_amendment_asks_again(trial):
    patients = [*map(parse_did, trial.dids.values())]
    trial.join("ada")
    trial.do(f"consent revoke {trial.join('bea')}", "bea")
    trial.amend("--until 60d")
    assert trial.notices(patients) == [0, 0]

    trial.amend("--category laboratory --category condition")

    assert trial.notices(patients) == trial.notices(patients) == [1, 0]


@pytest.fixture(params=[True, False], ids=["encrypted", "public"])
def choose(request, trial):
    """Let a further patient set a rule or withdraw, and return their DID. Their rule ends with the test."""
    patients = {}

    def choose(name, said, home="south"):
        if name not in patients:
            patients[name] = trial.patient(f"{name} in {trial.study}", home, is_sealed=request.param)
        trial.choose(patients[name], said, is_sealed=request.param)
        return patients[name].key

    yield choose
    for each in patients.values():
        trial.chain.do("consent.set_research_rule", SetResearchRule(None), [each], trial.homes[each.key])


def test_a_participant_by_rule_hears_of_an_amendment_that_drops_her_before_any_export(trial, choose):
    dropped = [
        choose("names it", rule(studies=(IdKind.STUDY.parse(trial.study),))),
        choose("too narrow now", rule(categories=("laboratory",))),
    ]
    choose("has left", rule(categories=("laboratory",)))
    others = [choose("has left", trial.study), choose("stays", rule()), choose("never", rule(categories=("allergy",)))]

    for _ in range(2):
        trial.amend("--category laboratory --category condition")

        assert (trial.notices(dropped), trial.notices(others)) == ([1, 1], [0, 0, 0])


def test_results_reach_her_after_a_new_rule_only_if_that_permits_the_study(trial, choose):
    for name in ("leaves", "stays"):
        choose(name, rule(), "north")
    trial.export()
    trial.do(f"study stop {trial.study}")
    leaves = choose("leaves", rule(categories=("allergy",)))
    stays = choose("stays", rule(categories=("laboratory",)))

    returned = trial.return_results()["patients"]

    assert (encode_did(leaves) in returned, encode_did(stays) in returned) == (False, True)


def test_results_name_a_silent_hospital_that_alone_knows_who_has_stayed(trial, monkeypatch):
    trial.export()
    trial.do(f"study stop {trial.study}")
    trial.choose(trial.patients[0], rule())
    monkeypatch.delitem(trial.network.nodes["south"].peers.nodes, "north")

    returned = trial.return_results(exit_code=3)

    assert (len(returned["patients"]), returned["missing"]) == (4, ["north"])


def test_only_she_undoes_her_encrypted_withdrawal_and_all_views_say_so(trial, page):
    def takes_part():
        said = {trial.export()["patients"] == 6}
        for node in ("south", "north"):
            asking = ("--patient", "cleo", "--node", node)
            text = page("cleo", trial.study, node)
            said.add(trial.network.ask("study", "enrolled", trial.study, *asking)["takes_part"])
            said.add(bool(trial.network.ask("consent", "research", "show", *asking).get("by_consent")))
            said |= {"You no longer take part" not in text, "Take part" not in text}
        return said

    trial.network.ask("key", "new", "cleo", "--no-passphrase")
    trial.do("patient register", "cleo")
    trial.do("patient delegate --to bea --scope consent --scope read --until 3d", "cleo")
    trial.do(f"consent research set --permission HMB --study {trial.study}", "cleo")
    trial.do(f"study withdraw {trial.study}", "cleo")
    assert "Take part" not in page("cleo", trial.study, delegate="bea")

    trial.do(f"consent grant --to {trial.study} --purpose HRESCH --take-part --patient cleo", "bea")
    assert takes_part() == {False}

    trial.join("cleo")
    assert takes_part() == {True}


def test_a_dormant_consent_is_inactive_in_fhir_and_can_be_imported_unlike_a_revoked_one(trial, tmp_path):
    def export_and_import(exit_code):
        document = trial.network.run("consent", "show", consent, "--format=fhir", "--node", "south").stdout
        assert json.loads(document)["status"] == "inactive"
        (tmp_path / "consent.json").write_text(document)
        return trial.network.ask("consent", "import", f"{tmp_path}/consent.json", "--node=south", exit_code=exit_code)

    trial.enrol("otto", "physician")
    consent = trial.do("consent grant --to otto --purpose TREAT --uses 1", "bea")["consent"]
    assert [trial.reads("otto", "bea") for _ in range(2)] == [True, False]

    export_and_import(0)

    assert trial.reads("otto", "bea")
    trial.do(f"consent revoke {consent}", "bea")
    assert export_and_import(1)["error"]["code"] == "fhir.not_enforced"


@pytest.mark.parametrize("limit", ["--study {}", "--modifier NPUNCU"], ids=["names the study", "has refused it"])
def test_after_an_amendment_she_is_not_shown_in_a_study_that_her_rule_must_agree_to_again(trial, limit):
    setting = f"consent research set --permission HMB {limit.format(trial.study)}"
    trial.do(setting, "bea")
    trial.amend("--modifier NPUNCU")

    assert trial.study not in [each["study"] for each in trial.do("consent research show", "bea")["studies"]]
    assert trial.export()["patients"] == 5
    trial.do(setting, "bea")
    assert trial.export()["patients"] == 6
    trial.do("consent research end", "bea")


def test_a_researcher_treats_only_a_patient_who_names_her(world):
    world.enrol("nina", "researcher")
    world.do("consent grant --to south --purpose TREAT", "ada")
    assert not world.reads("nina", "ada")

    world.do("consent grant --to nina --purpose TREAT", "ada")

    assert world.reads("nina", "ada")


def test_the_library_joins_and_exports(trial, monkeypatch):
    monkeypatch.setattr("time.time", lambda: trial.chain.time_ms / 1000)
    client = Client(trial.network.folder / "south", trial.network.folder / "wallet")
    client.signed_by("ada").consents.grant(to=trial.study, purposes="HRESCH", take_part=True)

    export = client.signed_by("ren").studies.export(trial.study[:12], trial.out)

    assert (export.patients, export.gaps, trial.values()) == (6, [], [*BY_RULE, RESULTS["ada"]])


@dataclass
class Model:
    """Who takes part, by what people have done. It uses nothing of the product."""

    joined: set = field(default_factory=set)
    ever_exported: set = field(default_factory=set)
    is_paused: bool = False
    is_revoked: bool = False

    @property
    def is_running(self):
        return not (self.is_paused or self.is_revoked)

    def steps(self):
        steps = [(step, name) for name in sorted(self.joined) for step in ("withdraw", "end", "revoke")]
        if self.is_revoked:
            return steps + [("reinstate", None)] * 3
        steps += [("amend", None), ("ask again", None), ("suspend", None)]
        if self.is_paused:
            return steps
        return [*steps, ("pause", None), *[("join", name) for name in RESULTS if name not in self.joined] * 5]


def take_step(trial, model, leader, step, name):
    leavings = {
        "withdraw": f"study withdraw {trial.study}",
        "end": "consent research end",
        "revoke": f"consent revoke --to {trial.study}",
    }
    if step == "join":
        trial.join(name)
        model.joined.add(name)
    elif step in leavings:
        trial.do(leavings[step], name)
        model.joined.remove(name)
    elif step == "pause":
        trial.do(f"study stop {trial.study}", "board")
        model.is_paused = True
    elif step in ("suspend", "reinstate"):
        model.is_revoked = step == "suspend"
        trial.operate(f"practitioner {'revoke' if model.is_revoked else 'reinstate --yes'} {leader}")
    else:
        trial.amend("--ask-again" if step == "ask again" else "", leader)
        model.is_paused = False
        if step == "ask again":
            model.joined.clear()
            trial.out = trial.out.with_name(f"{trial.out.name}+")


def check_page(text, model, patient):
    has_joined = patient in model.joined
    can_stop = "Stop taking part" in text
    assert (can_stop and "It gets nothing now" not in text) is (has_joined and model.is_running), text
    assert ("Take part" in text) is (not has_joined and model.is_running), text
    assert ("It has received your records" in text) is (patient in model.ever_exported), text
    if has_joined:
        assert (can_stop, "You no longer take part" in text) == (True, False), text


@pytest.mark.parametrize("story", [0, *(pytest.param(each, marks=pytest.mark.long) for each in range(1, 6))])
def test_her_page_the_export_and_the_officers_report_follow_the_model(trial, page, story):
    random = Random(story)
    model = Model()
    leader = f"leader{story}"
    trial.enrol(leader, "researcher")
    trial.amend(who=leader)
    account = trial.operate(f"practitioner show {leader}")["did"]
    for _ in range(16):
        step, name = random.choice(model.steps())
        take_step(trial, model, leader, step, name)

        exported = trial.export(who=leader, exit_code=0 if model.is_running else 4)
        if model.is_running:
            model.ever_exported |= model.joined
            assert trial.values() == BY_RULE + sorted(RESULTS[each] for each in model.joined)
            assert exported["removed_for_other_reasons"] == 0
        report = trial.operate(f"officer breach {account} --from 2020-01-01 --noticed 2020-01-02 --by Olga")
        for patient, did in trial.dids.items():
            studies = [each["study"] for each in trial.do("consent research show", patient).get("by_consent", [])]
            consents = trial.operate(f"consent list --patient {patient}")["consents"]
            live = [each["takes_part"] for each in consents if each["status"] == "active" and not each["dormant"]]
            assert (trial.study in studies) is (patient in model.joined and not model.is_paused)
            assert ([trial.study] in live) is (patient in model.joined and model.is_running)
            assert any(each["did"] == did for each in report["patients"]) is (patient in model.ever_exported)
            check_page(page(patient, trial.study), model, patient)
