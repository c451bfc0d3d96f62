"""Trails as AuditEvents: held against what IHE's profiles demand, and that against IHE's own examples."""

import json
from copy import deepcopy
from typing import Any

import pytest

from node.formats.fhir.audit_event import audit_event_bundle
from tests.support.fhir_profiles import claimed, faults
from tests.support.small_ledger import make_genesis
from tests.support.source_tree import ROOT

EXAMPLES = ROOT.parent / "shared" / "data" / "balp"
BALP = "IHE.BasicAudit."
PIA = "did:key:z6MkhkEBupS4UsVKQsKJ2VKYm2E3U97b2ThW7Jajbrpywhhr"
BEN = "did:key:z6MkkN5TiDmj3t5HRx2NtdmuoKWwACsfKQEWXgE2qQhtsodg"
MEMBERS = [
    {"name": "south", "addresses": ["/ip4/10.0.0.2/tcp/4101"]},
    {"name": "north", "addresses": ["/dns4/n.example/tcp/1"]},
]
READ: dict[str, Any] = {
    "time": "2026-12-17T15:34:58.643Z",
    "transaction": "2c" * 32,
    "actor": BEN,
    "member": "south",
    "action": "read",
    "patient": PIA,
    "record": "r-abc",
    "category": "laboratory",
    "custodian": "north",
    "purpose": "TREAT",
    "consent": "c-abc",
    "outcome": "ok",
    "code": "ok",
    "served": True,
    "served_time": "2026-12-17T15:34:59.643Z",
    "served_transaction": "24" * 32,
}


def event_of(**other: Any) -> dict[str, Any]:
    (entry,) = audit_event_bundle([READ | other], make_genesis(), MEMBERS)["entry"]
    event: dict[str, Any] = entry["resource"]
    return event


@pytest.mark.public_samples
@pytest.mark.skipif(not EXAMPLES.is_dir(), reason="IHE's examples are not beside the repository")
def test_the_rules_hold_for_ihes_own_examples() -> None:
    events = [json.loads(path.read_text()) for path in sorted(EXAMPLES.glob("*.json"))]

    assert sum(claimed(event) == [f"{BALP}PatientRead"] for event in events) >= 2
    assert [faults(event) for event in events] == [[]] * len(events)


@pytest.mark.parametrize(
    ("line", "profile"),
    [
        ({}, "PatientRead"),
        ({"action": "add-record", "actor": "north", "member": "north", "purpose": None}, "PatientCreate"),
        ({"action": "grant", "actor": PIA, "record": None, "purpose": None}, "PatientCreate"),
        ({"action": "revoke", "actor": PIA, "record": None, "purpose": None}, "PatientUpdate"),
        ({"action": "destroy-record", "actor": "north", "member": "north", "purpose": None}, None),
        ({"served": False}, None),
        ({"outcome": "refused", "code": "consent.denied"}, None),
        ({"action": "emergency", "record": None, "consent": None}, None),
        ({"action": "vote", "actor": "north", "patient": None, "record": None, "consent": None}, None),
    ],
)
def test_a_line_is_an_event_of_the_profile_whose_demands_it_meets(line: dict[str, Any], profile: str | None) -> None:
    event = event_of(**line)

    assert (claimed(event), faults(event)) == ([f"{BALP}{profile}"] if profile else [], [])
    assert ("meta" in event) is (profile is not None)


def test_a_disclosure_is_told_as_its_custodian_would_record_it() -> None:
    (entry,) = audit_event_bundle([READ], make_genesis(), MEMBERS, are_disclosures=True)["entry"]

    assert (claimed(entry["resource"]), faults(entry["resource"])) == ([f"{BALP}PrivacyDisclosure.Source"], [])
    assert entry["resource"]["source"]["observer"]["display"] == "north"


def test_a_reading_says_who_got_what_from_whom_for_what_and_where_it_is_proved() -> None:
    event = event_of()

    client, server, user = event["agent"]
    assert (client["who"]["display"], client["network"]) == ("south", {"address": "10.0.0.2", "type": "2"})
    assert (server["who"]["display"], server["network"]) == ("north", {"address": "n.example", "type": "1"})
    assert (user["who"]["identifier"]["value"], user["purposeOfUse"][0]["coding"][0]["code"]) == (BEN, "TREAT")
    assert event["recorded"] == READ["served_time"]
    assert event["entity"][-1]["what"]["identifier"]["value"] == READ["transaction"]


def test_what_was_refused_is_a_failure_that_says_why() -> None:
    event = event_of(outcome="refused", code="consent.denied")

    assert (event["outcome"], event["outcomeDesc"]) == ("4", "refused: consent.denied")


@pytest.mark.parametrize("name", ["type", "subtype", "recorded", "outcome", "agent", "source", "entity"])
def test_an_event_that_lacks_something_does_not_meet_the_profile(name: str) -> None:
    event = deepcopy(event_of())
    del event[name]

    assert faults(event)


def test_a_read_without_a_quorum_has_its_claimed_time_as_the_period() -> None:
    claimed_time = "2026-12-16T23:00:00.000Z"

    event = event_of(claimed_time=claimed_time)

    assert (event["period"], event["recorded"]) == ({"start": claimed_time, "end": claimed_time}, READ["served_time"])
    assert "period" not in event_of()
