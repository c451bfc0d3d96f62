"""What a patient permits, and what not: each rule of a consent at work on four hospitals, with its refusals.

The patients' records lie at north. South's physician ben and nurse eve, and west's physician kim, want to read them.
Each story has a patient of its own, and is told by the commands that people would type.
"""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from caretrace.client.times import rfc3339_from_ms
from tests.support.running_network import RunningNetwork, lapsed, running_network

pytestmark = [pytest.mark.cluster, pytest.mark.long]

AT = {"ben": "south", "eve": "south", "kim": "west"}


class Ward:
    """What people do here, each at the node of their own hospital."""

    def __init__(self, network: RunningNetwork) -> None:
        self.network = network
        self.out = network.folder / "read.json"

    def patient(self, name: str, node: str = "north") -> None:
        """Register a patient at a hospital."""
        self.network.ask("key", "new", name, "--no-passphrase")
        self.network.ask("patient", "register", "--as", name, "--node", node)

    def add(self, patient: str, category: str, *more: str, node: str = "north") -> str:
        """Have a hospital keep a record, and return its id."""
        path = self.network.folder / "record.json"
        path.write_text(json.dumps({"resourceType": "Observation", "of": patient, "category": category}))
        add = ("record", "add", str(path), "--patient", patient, "--category", category, "--node", node)
        record: str = self.network.ask(*add, "--new", *more)["record"]
        return record

    def consent(self, *words: str) -> dict[str, Any]:
        return self.network.ask("consent", *words, "--node", "north")

    def read(self, who: str, record: str, purpose: str = "TREAT") -> str:
        """Read a record as a practitioner: ``ok``, or the code of the refusal."""
        get = ("record", "get", record, "--purpose", purpose, "--as", who, "--node", AT[who], "--out", str(self.out))
        done = self.network.run(*get, "--json")
        answer = json.loads(done.stdout)
        assert (done.returncode == 0) is ("error" not in answer), done.stderr
        return str(answer["error"]["code"]) if done.returncode else "ok"

    def why(self, patient: str, who: str, record: str, purpose: str = "TREAT") -> str:
        """Ask for the patient what would be decided, and by what."""
        asked = ("check", "--to", who, "--record", record, "--purpose", purpose)
        return str(self.consent(*asked, "--as", patient)["because"])


@pytest.fixture(scope="module")
def ward(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ward]:
    with running_network(tmp_path_factory.mktemp("n") / "net", is_one_story=True) as network:
        for name, role in (("ben", "physician"), ("eve", "nurse"), ("kim", "physician")):
            network.ask("key", "new", name, "--kind", "practitioner", "--no-passphrase")
            network.ask("practitioner", "enrol", name, "--role", role, "--node", AT[name])
        yield Ward(network)


def test_a_grant_is_for_whom_it_names_for_its_purpose_and_without_its_exceptions(ward: Ward) -> None:
    ward.patient("pia")
    result = ward.add("pia", "laboratory")
    genes = ward.add("pia", "genetics")
    assert ward.read("ben", result) == "consent.denied"

    # South's physicians may read everything for treatment, but for genetic analyses.
    ward.consent("grant", "--patient", "pia", "--to", "south/physician", "--purpose", "TREAT", "--except", "genetics")

    assert ward.read("ben", result) == "ok"
    assert ward.read("ben", genes) == "consent.denied"
    assert ward.read("ben", result, "HRESCH") == "consent.denied"
    assert [ward.read(who, result) for who in ("eve", "kim")] == ["consent.denied"] * 2

    # Pia is told which provision says so, before anybody asks. Ben is not.
    assert "provision 1, leaves it out" in ward.why("pia", "ben", genes)
    assert "is for other purposes" in ward.why("pia", "ben", result, "HRESCH")
    unsaid = ward.consent("check", "--to", "ben", "--record", genes, "--purpose", "TREAT")
    assert (unsaid["code"], unsaid.get("because")) == ("consent.denied", None)


def test_a_label_is_let_in_or_kept_out_and_no_other_hospital_learns_which_it_is(ward: Ward) -> None:
    ward.patient("max")
    result = ward.add("max", "laboratory")
    note = ward.add("max", "note", "--sensitivity", "PSY")
    ward.consent("grant", "--patient", "max", "--to", "ben", "--purpose", "TREAT", "--except", "PSY")
    ward.consent("grant", "--patient", "max", "--to", "kim", "--purpose", "TREAT", "--sensitivity", "PSY")

    assert [ward.read("ben", record) for record in (result, note)] == ["ok", "consent.denied"]
    assert [ward.read("kim", record) for record in (result, note)] == ["consent.denied", "ok"]

    # At north the label has its name; elsewhere it is a tag that says nothing.
    grant = ward.consent("list", "--patient", "max")["consents"][0]["consent"]
    labels = {
        node: ward.network.ask("consent", "show", grant, "--format", "fhir", "--node", node)["resource"]["provision"][
            "securityLabel"
        ][0]["code"]
        for node in ("north", "west")
    }
    assert labels["north"] == "PSY"
    assert len(labels["west"]) == 32


def test_a_label_is_kept_out_at_every_hospital_also_where_it_is_written_later(ward: Ward) -> None:
    ward.patient("mia")
    ward.consent("grant", "--patient", "mia", "--to", "west", "--action", "correct", "--purpose", "TREAT")
    sensitive = ("note", "--sensitivity", "PSY")
    before = [ward.add("mia", *sensitive, node=node) for node in ("west", "north")]
    ward.consent("grant", "--patient", "mia", "--to", "ben", "--purpose", "TREAT", "--except", "PSY")
    after = [ward.add("mia", *sensitive, node=node) for node in ("west", "north")]

    assert [ward.read("ben", record) for record in (*before, *after)] == ["consent.denied"] * 4
    assert ward.read("ben", ward.add("mia", "note", node="west")) == "ok"

    # Her brother is a patient of east. Once he grants for her, he does so at his own hospital, by label too.
    ward.patient("tom", "east")
    by_label = ("--patient", "mia", "--as", "tom", "--to", "kim", "--purpose", "TREAT", "--sensitivity", "PSY")
    by_label = ("consent", "grant", *by_label, "--node", "east")
    assert ward.network.refusal(*by_label, exit_code=4)["code"] == "labels.not_permitted"
    let = ("--to", "tom", "--scope", "consent", "--until", "30d", "--as", "mia", "--node", "north")
    ward.network.ask("patient", "delegate", *let)
    ward.network.ask(*by_label)
    assert [ward.read("kim", record) for record in before] == ["ok"] * 2

    # While her own hospital is away, west, which has written labels for her before, still can. New rules by label wait.
    ward.network.kill("north")
    while_away = ward.add("mia", *sensitive, node="west")
    refused = ward.network.refusal(*by_label, exit_code=3)
    ward.network.start("north")
    assert refused["code"] == "labels.unreachable"
    assert [ward.read(who, while_away) for who in ("ben", "kim")] == ["consent.denied", "ok"]


def test_an_exclusion_holds_whatever_is_granted_until_it_ends(ward: Ward) -> None:
    ward.patient("ava")
    result = ward.add("ava", "laboratory")
    ward.consent("grant", "--patient", "ava", "--to", "south", "--purpose", "TREAT")
    exclusion = ward.consent("exclude", "--patient", "ava", "--to", "ben")["exclusion"]

    assert [ward.read(who, result) for who in ("ben", "eve")] == ["consent.denied", "ok"]
    assert "whatever is granted" in ward.why("ava", "ben", result)

    ward.consent("end-exclusion", exclusion, "--as", "ava")
    assert ward.read("ben", result) == "ok"


def test_access_ends_by_itself_by_use_and_by_the_patients_word(ward: Ward) -> None:
    ward.patient("leo")
    first = ward.add("leo", "laboratory")
    second = ward.add("leo", "imaging")
    to_ben = ("grant", "--patient", "leo", "--to", "ben", "--purpose", "TREAT")

    # Two readings, and no third.
    counted = ward.consent(*to_ben, "--uses", "2")["consent"]
    assert [ward.read("ben", first) for _ in range(3)] == ["ok", "ok", "consent.denied"]
    assert "limits" in ward.why("leo", "ben", first)
    ward.consent("revoke", counted, "--as", "leo")

    # One record, whichever it is, as often as he needs it.
    single = ward.consent(*to_ben, "--records-max", "1")["consent"]
    assert [ward.read("ben", record) for record in (first, second, first)] == ["ok", "consent.denied", "ok"]
    ward.consent("revoke", single, "--as", "leo")
    assert ward.read("ben", first) == "consent.denied"

    # For some seconds.
    def read_until(end_s: int) -> str | None:
        granted = ward.network.run(
            "consent", *to_ben, "--until", rfc3339_from_ms(end_s * 1000), "--node", "north", "--json"
        )
        is_read = granted.returncode == 0 and ward.read("ben", first) == "ok"
        return json.loads(granted.stdout)["consent"] if is_read else None

    ending = lapsed(read_until)
    assert ward.read("ben", first) == "consent.denied"
    shown = [ward.network.ask("consent", "show", ending, "--node", name)["status"] for name in ("north", "south")]
    assert shown == ["expired"] * 2


def test_a_care_team_changes_and_the_consent_follows(ward: Ward) -> None:
    ward.patient("zoe")
    result = ward.add("zoe", "laboratory")
    team = ward.consent("team", "form", "--patient", "zoe", "--with", "ben")["team"]
    ward.consent("grant", "--patient", "zoe", "--to", team, "--purpose", "TREAT")
    assert [ward.read(who, result) for who in ("ben", "kim")] == ["ok", "consent.denied"]

    ward.consent("team", "change", team, "--joining", "kim", "--leaving", "ben", "--patient", "zoe")

    assert [ward.read(who, result) for who in ("ben", "kim")] == ["consent.denied", "ok"]


def test_a_daughter_grants_by_label_for_her_father_once_he_has_let_her(ward: Ward) -> None:
    ward.patient("jim")
    ward.patient("dora")
    note = ward.add("jim", "note", "--sensitivity", "HIV")
    grant = ("consent", "grant", "--patient", "jim", "--as", "dora", "--to", "kim", "--purpose", "TREAT")
    by_label = (*grant, "--sensitivity", "HIV", "--node", "north")

    assert ward.network.refusal(*by_label, exit_code=4)["code"] == "delegation.not_given"
    let = ("patient", "delegate", "--to", "dora", "--scope", "consent", "--until", "30d", "--as", "jim")
    ward.network.ask(*let, "--node", "north")
    ward.network.ask(*by_label)

    assert ward.read("kim", note) == "ok"


def test_a_consent_goes_out_as_fhir_and_comes_in_again_and_a_draft_is_tried_first(ward: Ward) -> None:
    ward.patient("ida")
    result = ward.add("ida", "laboratory", "--date", "2024-06-15")
    old = ward.add("ida", "note", "--date", "2024-06-14")
    assert [ward.read("ben", record) for record in (result, old)] == ["consent.denied"] * 2

    # What would have come of it, had ida granted this before? Nothing is granted by asking.
    wanted = ("--patient", "ida", "--to", "ben", "--purpose", "TREAT", "--records-from", "2024-06-15")
    tried = ward.consent("try", *wanted, "--category", "laboratory")
    assert [each["decision"] for each in tried["readings"]] == ["permit", "none"]
    assert ward.read("ben", result) == "consent.denied"

    # The ledger knows the year of a record; the custodian knows the day, and keeps what is a day too old.
    granted = ward.consent("grant", *wanted)["consent"]
    assert [ward.read("ben", record) for record in (result, old)] == ["ok", "consent.denied"]

    # As a document it goes to another system; there a colleague is added, and it comes back as a consent of its own.
    document = ward.consent("show", granted, "--format", "fhir")["resource"]
    ward.consent("revoke", granted, "--as", "ida")
    actor = document["provision"]["actor"][0]
    document["provision"]["actor"].append(actor | {"reference": {"reference": "Practitioner/17"}})
    path = ward.network.folder / "consent.json"
    path.write_text(json.dumps(document))
    assert ward.read("kim", result) == "consent.denied"
    ward.consent("import", str(path), "--refer", "Practitioner/17=kim")
    assert [ward.read(who, result) for who in ("ben", "kim")] == ["ok", "ok"]

    # What the ledger does not enforce it does not take.
    document["provision"]["code"] = [{"text": "only what Dr. Berg wrote"}]
    path.write_text(json.dumps(document))
    refusal = ward.network.refusal("consent", "import", str(path), "--node", "north", exit_code=1)
    assert (refusal["code"], refusal["field"]) == ("fhir.unknown_reference", "Consent.provision.actor[1].reference")
    refusal = ward.network.refusal(
        *("consent", "import", str(path), "--refer", "Practitioner/17=kim", "--node", "north"), exit_code=1
    )
    assert (refusal["code"], refusal["field"]) == ("fhir.not_enforced", "Consent.provision.code")
