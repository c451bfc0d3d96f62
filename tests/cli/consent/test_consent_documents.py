from pathlib import Path
from typing import Any

import pytest

from caretrace.protocol.record import RegisterRecord
from tests.support.audit_trail_ledger import holder
from tests.support.fixtures.consent_documents_fixtures import with_record, written
from tests.support.operated_nodes import Operated
from tests.support.small_ledger import service
from tests.support.source_tree import ROOT

pytestmark = pytest.mark.slow

EXAMPLES = ROOT.parent / "shared" / "data" / "fhir-r4-pcf-basic"


# What IHE's profiles of a Consent require. R4 requires a policy or a policyRule (constraint ppc-1).
REQUIRED = {"status", "scope", "category", "patient", "dateTime", "performer", "organization", "policy", "provision"}


def reads(network: Operated, record: str, exit_code: int = 0) -> dict[str, Any]:
    out = str(network.folder / "read.json")
    return network.ask(
        *("record", "get", record, "--purpose", "TREAT", "--as", "ben", "--node", "south", "--out", out),
        exit_code=exit_code,
    )


@pytest.mark.skipif(not EXAMPLES.is_dir(), reason="IHE's example Consents are not beside the repository")
def test_an_example_of_ihe_is_granted_once_its_reader_knows_what_the_ledger_will_not_keep(network: Operated) -> None:
    record = with_record(network)
    example = str(EXAMPLES / "Consent-ex-consent-basic-treat.json")
    take = ("consent", "import", example, "--node", "north")
    who = ("--refer", "Patient/ex-patient=pia")

    unknown = network.refusal(*take, exit_code=1)
    more = network.refusal(*take, *who, exit_code=1)
    granted = network.ask(*take, *who, "--rules-only")

    assert (unknown["code"], unknown["field"]) == ("fhir.unknown_reference", "Consent.patient")
    assert more["code"] == "fhir.more_than_rules"
    assert "Consent.policy" in more["message"]
    assert "--rules-only" in more["hint"]
    assert "Consent.organization" in granted["left_out"]
    assert reads(network, record)["consent"] == granted["consent"]


def test_what_the_ledger_writes_as_fhir_it_takes_again_as_the_same_consent(network: Operated) -> None:
    record = with_record(network, "--sensitivity", "PSY")
    team = network.ask("consent", "team", "form", "--patient", "pia", "--with", "ben", "--node", "north")["team"]
    grant = ("consent", "grant", "--patient", "pia", "--to", team, "--to", "south/nurse", "--purpose", "TREAT")
    limits = ("--uses", "5", "--records-max", "2", "--records-from", "2020-06-15", "--until", "2099-12-31")
    more = ("--sensitivity", "PSY", "--record", record, "--except", "genetics", "--node", "north")
    first = network.ask(*grant, *limits, *more)["consent"]

    resource = network.ask("consent", "show", first, "--format", "fhir", "--node", "north")["resource"]
    second = network.ask("consent", "import", written(network, resource), "--node", "north")
    again = network.ask("consent", "show", second["consent"], "--format", "fhir", "--node", "north")["resource"]

    assert (resource["provision"]["securityLabel"][0]["code"], resource["provision"]["period"]["end"]) == (
        "PSY",
        "2099-12-31",
    )
    assert second["left_out"] == []
    assert {*REQUIRED, "sourceReference"} <= resource.keys()
    assert {name for name in again if again[name] != resource[name]} == {"id", "meta", "sourceReference"}
    south = network.ask("consent", "show", first, "--format", "fhir", "--node", "south")["resource"]
    assert len(south["provision"]["securityLabel"][0]["code"]) == 32


def test_a_document_that_only_denies_becomes_an_exclusion(network: Operated) -> None:
    record = with_record(network)
    network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    excluded = network.ask("consent", "exclude", "--patient", "pia", "--to", "south", "--node", "north")["exclusion"]
    resource = network.ask("consent", "show", excluded, "--format", "fhir", "--node", "north")["resource"]
    network.ask("consent", "end-exclusion", excluded, "--as", "pia", "--node", "north")
    assert reads(network, record)["bytes"]

    anew = network.ask("consent", "import", written(network, resource), "--node", "north")

    assert anew["exclusion"] != excluded
    assert reads(network, record, exit_code=4)["error"]["code"] == "consent.denied"


def nobody_but(member: str) -> dict[str, Any]:
    """A Consent of another system: nobody may read for treatment, except one hospital."""
    system = "http://terminology.hl7.org/CodeSystem"
    recipient = {"coding": [{"system": f"{system}/v3-ParticipationType", "code": "IRCP"}]}
    exception = {"type": "permit", "actor": [{"role": recipient, "reference": {"reference": f"Organization/{member}"}}]}
    return {
        "resourceType": "Consent",
        "status": "active",
        "scope": {"coding": [{"system": f"{system}/consentscope", "code": "patient-privacy"}]},
        "category": [{"coding": [{"system": "http://loinc.org", "code": "59284-0"}]}],
        "patient": {"reference": "Patient/17"},
        "dateTime": "2026-01-15",
        "provision": {
            "type": "deny",
            "purpose": [{"system": f"{system}/v3-ActReason", "code": "TREAT"}],
            "provision": [exception],
        },
    }


def test_nobody_but_one_hospital_permits_that_one_and_ends_what_others_could_read(network: Operated) -> None:
    record = with_record(network)
    who = ("--refer", "Patient/17=pia", "--refer", "Organization/south=south", "--refer", "Organization/north=north")
    take = ("--node", "north", *who)
    but_south = {"resourceType": "Bundle", "type": "searchset", "entry": [{"resource": nobody_but("south")}]}

    permitted = network.ask("consent", "import", written(network, but_south), *take)
    read = reads(network, record)
    shut = network.ask("consent", "import", written(network, nobody_but("north")), *take)

    assert read["consent"] == permitted["consent"]
    assert (permitted["exclusion"][:2], permitted["left_out"]) == ("x-", [])
    assert shut["exclusion"] != permitted["exclusion"]
    assert reads(network, record, exit_code=4)["error"]["code"] == "consent.denied"
    for made in (shut["exclusion"], shut["consent"]):
        resource = network.ask("consent", "show", made, "--format", "fhir", "--node", "north")["resource"]
        again = network.ask("consent", "import", written(network, resource), "--node", "north")
        assert {"consent", "exclusion"} & set(again) == {"exclusion" if made.startswith("x") else "consent"}


def test_all_reasons_against_a_document_are_given_at_once(network: Operated) -> None:
    resource = nobody_but("elsewhere") | {"status": "inactive", "language": "en", "verification": [{"verified": True}]}

    answer = network.ask("consent", "import", written(network, resource), "--node", "north", exit_code=1)

    assert [each["field"] for each in answer["reasons"]] == [
        "Consent.patient",
        "Consent.provision.provision[0].actor[0].reference",
        "Consent.verification",
        "Consent.language",
    ]
    assert answer["error"]["code"] == "fhir.unknown_reference"


@pytest.mark.parametrize(
    ("content", "code", "exit_code"),
    [
        (b"{", "usage", 2),
        (b"[]", "fhir.invalid", 1),
        (b'{"resourceType": "Patient"}', "fhir.invalid", 1),
        (b'{"resourceType": "Consent", "status": "draft"}', "fhir.not_enforced", 1),
        (
            b'{"resourceType": "Consent", "provision": {"type": "deny"}, "provision": {"type": "permit"}}',
            "fhir.invalid",
            1,
        ),
        (b'{"resourceType": "Patient"}' + b" " * (1 << 20) + b"{", "usage", 2),
    ],
)
def test_what_is_no_consent_in_force_is_refused_by_its_element(
    shared: Operated, tmp_path: Path, content: bytes, code: str, exit_code: int
) -> None:
    file = tmp_path / "consent.json"
    file.write_bytes(content)

    assert shared.refusal("consent", "import", str(file), "--node", "north", exit_code=exit_code)["code"] == code


def test_a_draft_is_tried_on_what_was_asked_before_and_grants_nothing(network: Operated) -> None:
    normal = with_record(network)
    private = with_record(network, "--sensitivity", "PSY")
    for record in (normal, private, normal):
        reads(network, record, exit_code=4)
    height = network.ask("status", "--node", "north")["height"]
    draft = ("consent", "try", "--patient", "pia", "--node", "north")

    tried = network.ask(*draft, "--to", "south", "--purpose", "TREAT", "--except", "PSY", "--uses", "1")
    shut = network.ask(*draft, "--exclude", "--to", "ben")
    others = network.ask(*draft, "--to", "north", "--purpose", "TREAT")

    assert [(each["decision"], each["provision"]) for each in tried["readings"]] == [
        ("permit", "the consent itself"),
        ("deny", "provision 1"),
        ("deny", "the consent itself"),
    ]
    assert "limits" in tried["readings"][2]["because"]
    assert (shut["deny"], others["none"]) == (3, 3)
    assert "the draft is for others" in others["readings"][0]["because"]
    assert network.ask("status", "--node", "north")["height"] == height
    assert network.ask("consent", "list", "--patient", "pia", "--node", "north")["consents"] == []
    refused = network.refusal(*draft, "--to", "ben", exit_code=1)
    assert refused["code"] == "consent.purpose_empty"


def test_a_coordinator_keeps_a_care_team_and_whoever_joins_it_reads(network: Operated) -> None:
    record = with_record(network)
    for name, kind in (("eve", "practitioner"), ("dora", "patient")):
        network.ask("key", "new", name, "--kind", kind, "--no-passphrase")
    network.ask("practitioner", "enrol", "eve", "--role", "nurse", "--node", "south")
    network.ask("patient", "register", "--as", "dora", "--node", "north")
    team = network.ask("consent", "team", "form", "--patient", "pia", "--with", "eve", "--node", "north")["team"]
    network.ask("consent", "grant", "--patient", "pia", "--to", team, "--purpose", "TREAT", "--node", "north")
    assert reads(network, record, exit_code=4)["error"]["code"] == "consent.denied"
    change = ("consent", "team", "change", team[:9], "--joining", "ben", "--leaving", "eve", "--patient", "pia")

    before = network.refusal(*change, "--as", "dora", "--node", "north", exit_code=4)["code"]
    let = ("patient", "delegate", "--to", "dora", "--scope", "care-team", "--until", "30d", "--as", "pia")
    network.ask(*let, "--node", "north")
    changed = network.ask(*change, "--as", "dora", "--node", "north")

    did = {name: network.ask("key", "show", name)["did"] for name in ("ben", "eve")}
    assert before == "delegation.not_given"
    assert (changed["joined"], changed["left"]) == ([did["ben"]], [did["eve"]])
    assert reads(network, record)["bytes"]
    listed = network.ask("consent", "team", "list", "--patient", "pia", "--node", "north")["care_teams"]
    assert [each["practitioners"] for each in listed] == [[did["ben"]]]


def test_who_names_a_label_means_all_hospitals_and_is_told_of_one_that_labels_by_a_key_of_its_own(
    network: Operated,
) -> None:
    with_record(network)
    exclude = ("consent", "exclude", "--patient", "pia", "--sensitivity", "PSY", "--node", "north")
    grant = ("consent", "grant", "--patient", "pia", "--to", "south", "--action", "correct", "--purpose", "TREAT")
    network.ask(*grant, "--node", "north")
    add = ("record", "add", str(network.folder / "result.json"), "--patient", "pia", "--category", "note")
    network.ask(*add, "--sensitivity", "PSY", "--node", "south")
    with_another = network.run(*exclude)
    strange = RegisterRecord(holder(network, "pia").key, "note", (b"t" * 16,), 0, bytes(32), b"somewhere")
    assert network.chain.do("record.register", strange, [service("south")], "south").code == "ok"

    with_a_strange_one = network.run(*exclude)

    assert (with_another.exit_code, "south" in with_another.stderr) == (0, False)
    assert "south labelled records with a key of its own" in with_a_strange_one.stderr


def test_who_excludes_something_is_told_what_that_leaves_open(network: Operated) -> None:
    exclude = ("consent", "exclude", "--patient", "pia", "--node", "north")

    assert "--emergency" in network.run(*exclude, "--category", "genetics").stderr
    before, _, after = network.run(*exclude, "--sensitivity", "HIV", "--emergency").stderr.splitlines()
    assert "learns the topic" in before
    assert "labelled HIV" in after
    (sentence,) = network.run(*exclude, "--category", "genetics", "--emergency").stderr.splitlines()
    assert sentence.startswith("nobody may read")


def test_an_exclusion_without_an_action_keeps_other_hospitals_from_copies_too(network: Operated) -> None:
    record = with_record(network)
    share = ("--to", "south", "--action", "share", "--purpose", "TREAT")
    network.ask("consent", "grant", "--patient", "pia", *share, "--node", "north")

    network.ask("consent", "exclude", "--patient", "pia", "--category", "laboratory", "--node", "north")

    assert network.refusal("record", "hold", record, "--node", "south", exit_code=4)["code"] == "record.not_permitted"
