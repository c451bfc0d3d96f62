"""Who looks at what happened: the practitioner, the privacy officers of both hospitals, the auditor, the patient."""

import csv
import io
import json
from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from caretrace.protocol.access import RequestAccess, ServeAccess
from caretrace.protocol.codec import parse_typed_id
from caretrace.protocol.consent import Grant
from caretrace.protocol.record import HoldRecord
from caretrace.protocol.transaction import derived_id
from tests.cli.conftest import enrol
from tests.support.audit_trail_ledger import holder, tell
from tests.support.fhir_profiles import faults
from tests.support.fixtures.erasure_certificate_fixtures import Erased
from tests.support.operated_nodes import Operated, operated
from tests.support.provisions import provision
from tests.support.small_ledger import service
from tests.support.terminal import on_screen

pytestmark = pytest.mark.slow

HOUR_MS = 3600 * 1000


@pytest.fixture(scope="module")
def ids() -> dict[str, str]:
    return {}


@pytest.fixture(scope="module")
def told(tmp_path_factory: pytest.TempPathFactory, ids: dict[str, str]) -> Iterator[Operated]:
    """The story of ``tests.support.audit_trail_ledger``, with all permits over."""
    with operated(tmp_path_factory.mktemp("told")) as network:
        enrol(network)
        ids |= tell(network)
        network.chain.time_ms += HOUR_MS
        # A block of the new time.
        network.ask("key", "new", "max", "--no-passphrase")
        network.ask("patient", "register", "--as", "max", "--node", "north")
        yield network


def found(answer: dict[str, Any]) -> list[tuple[str, str, str]]:
    return [(line["finding"], line["action"], line.get("purpose") or "") for line in answer["entries"]]


def test_practitioners_see_what_they_read_asked_for_and_were_refused(told: Operated) -> None:
    lines = told.ask("audit", "practitioner", "ben", "--node", "south")["entries"]

    assert [(line["action"], line["code"], line["served"]) for line in lines] == [
        ("enrol-practitioner", "ok", None),
        ("read", "consent.denied", None),
        ("read", "ok", True),
        ("read", "ok", True),
        ("read", "ok", True),
        ("emergency", "ok", None),
        ("read", "ok", True),
        ("read", "ok", False),
    ]
    assert {line["patient"] for line in lines[1:]} == {told.ask("key", "show", "pia")["did"]}


def test_the_officer_of_the_patients_hospital_sees_what_waits_and_who_read(told: Operated, ids: dict[str, str]) -> None:
    answer = told.ask("audit", "member", "--node", "north")

    assert found(answer) == [
        ("review-due", "emergency", ""),
        ("not-served", "read", "TREAT"),
        ("refused", "read", "TREAT"),
        ("read-here", "read", "TREAT"),
        ("read-here", "read", "PUBHLTH"),
        ("read-here", "read", "PUBHLTH"),
        ("read-here", "read", "ETREAT"),
    ]
    assert (answer["member"], answer["entries"][0]["case"]) == ("north", ids["case"])
    assert answer["counts"]["read-here"] == 4


def test_the_officer_of_the_readers_hospital_sees_what_its_people_read_elsewhere(told: Operated) -> None:
    answer = told.ask("audit", "member", "--node", "south")

    assert answer["counts"] == {"emergency-open": 1, "not-served": 1, "refused": 1, "read-elsewhere": 4}


def test_a_members_audit_begins_with_its_totals_and_only_irregularities_are_to_be_looked_into(told: Operated) -> None:
    north, south, later = (
        {name: count for name, count in told.ask("audit", "member", *more)["totals"].items() if count}
        for more in (("--node", "north"), ("--node", "south"), ("--node", "north", "--from", "2099-01-01"))
    )
    screen = on_screen(told, "audit member --node north")

    assert north == {"patients_registered": 2, "records_added": 1, "reads_of_its_records": 4}
    assert (south, later) == ({"reads_elsewhere": 4, "emergencies": 1}, {})
    assert " ".join(screen.split()).startswith("Found 3 entries to look into. AT NORTH TOTAL patients registered 2")


def test_what_waits_is_shown_however_old_it_is(told: Operated) -> None:
    answer = told.ask("audit", "member", "north", "--from", "2099-01-01", "--node", "south")

    assert found(answer) == [("review-due", "emergency", "")]


def test_an_auditor_sees_the_numbers_and_what_is_irregular(told: Operated) -> None:
    answer = told.ask("audit", "network", "--node", "south")
    whole = told.ask("audit", "network", "--all", "--node", "south")

    counted = {(kind["action"], kind["code"]): kind["count"] for kind in answer["kinds"]}
    assert (counted["read", "ok"], counted["read", "consent.denied"], counted["grant", "ok"]) == (5, 1, 2)
    assert found(answer) == [("not-served", "read", "TREAT")]
    assert len(whole["entries"]) == sum(counted.values())
    assert whole["counts"] == answer["counts"] == {"not-served": 1}


def test_an_auditor_finds_what_was_never_confirmed_never_reviewed_and_signed_twice(network: Operated) -> None:
    record = parse_typed_id("r", tell(network)["record"])
    chain = network.chain
    ben = holder(network, "ben")
    asked = chain.do("access.request", RequestAccess(record, "TREAT"), [ben], "south")
    chain.do("access.served", ServeAccess(derived_id(asked.id)), [service("north")], "north")
    chain.time_ms += 4 * 24 * HOUR_MS
    chain.convict("south")

    lines = network.ask("audit", "network", "--node", "north")["entries"]

    assert {line["finding"] for line in lines} == {"not-served", "not-received", "overdue", "equivocation"}
    assert lines[-1]["equivocator"] == "south"


def test_a_disclosure_needs_no_confirmation(tmp_path: Path) -> None:
    with operated(tmp_path) as network:
        Erased(network.chain, is_disclosed=True)
        network.chain.time_ms += 24 * HOUR_MS
        enrol(network)

        answer = network.ask("audit", "network", "--all", "--node", "north")

    (read,) = (line for line in answer["entries"] if line.get("served_transaction") == line["transaction"])
    assert read["until"] < answer["time"]
    assert (read["finding"], read["received"]) == (None, False)


def test_every_line_of_every_view_leads_to_a_receipt(told: Operated, ids: dict[str, str]) -> None:
    views = (
        ("audit", "patient", "pia"),
        ("audit", "record", ids["record"]),
        ("audit", "practitioner", "ben"),
        ("audit", "member", "north"),
        ("audit", "network", "--all"),
    )
    named = {line["transaction"] for view in views for line in told.ask(*view)["entries"]}
    disclosed = told.ask("audit", "disclosures", "pia", "--all")["disclosures"]

    for transaction in named | {each["transaction"] for each in disclosed}:
        out = str(told.folder / "line.receipt")
        assert told.ask("receipt", "get", transaction, "--out", out)["valid"]


def test_the_accounting_lists_what_the_rule_asks_for_and_explains_what_it_leaves_out(told: Operated) -> None:
    answer = told.ask("audit", "disclosures", "pia", "--node", "north")

    first = answer["disclosures"][0]
    assert [each["purpose_code"] for each in answer["disclosures"]] == ["PUBHLTH", "PUBHLTH"]
    assert (first["recipient"], first["what"], first["purpose"]) == (
        "ben, south",
        "laboratory results",
        "public health",
    )
    assert [(each["why"], each["count"]) for each in answer["excluded"]] == [("care", 2)]
    assert "164.528(a)(1)(i)" in told.run("audit", "disclosures", "pia").stderr


def test_the_accounting_folds_repeats_and_shows_all_on_demand(told: Operated) -> None:
    (folded,) = told.ask("audit", "disclosures", "pia", "--fold")["disclosures"]
    whole = told.ask("audit", "disclosures", "pia", "--all")["disclosures"]
    authorised = told.ask("audit", "disclosures", "pia", "--authorised")["disclosures"]
    of_south = told.ask("audit", "disclosures", "pia", "--by", "south", "--all")["disclosures"]

    assert (folded["count"], folded["date"] < folded["last"]) == (2, True)
    assert [each["excluded"] for each in whole] == ["care", None, None, "care"]
    assert authorised == of_south == []


def test_accountings_of_successive_periods_leave_nothing_out(told: Operated) -> None:
    whole = told.ask("audit", "disclosures", "pia", "--all")["disclosures"]
    served = datetime.fromisoformat(whole[1]["date"]).replace(microsecond=0)

    for last in (served - timedelta(seconds=1), served):  # The first lies between the permit and the reading.
        before = ("--until", last.isoformat())
        after = ("--from", (last + timedelta(seconds=1)).isoformat())
        parts = [told.ask("audit", "disclosures", "pia", "--all", *each)["disclosures"] for each in (before, after)]
        assert parts[0] + parts[1] == whole


def test_the_accounting_has_all_forms(told: Operated) -> None:
    arguments = ("audit", "disclosures", "pia", "--format")
    (first, *_) = csv.DictReader(io.StringIO(told.run(*arguments, "csv").stdout))
    events = json.loads(told.run(*arguments, "fhir").stdout)["entry"]

    assert json.loads(told.run(*arguments, "json").stdout)["disclosures"][0]["transaction"] == first["transaction"]
    assert [faults(each["resource"]) for each in events] == [[], []]


def test_an_unjustified_emergency_was_no_treatment(network: Operated) -> None:
    case = tell(network)["case"]
    network.ask("access", "review", case, "--verdict", "unjustified", "--node", "north")

    listed = network.ask("audit", "disclosures", "pia")["disclosures"]
    irregular = found(network.ask("audit", "network"))

    assert [each["purpose_code"] for each in listed] == ["PUBHLTH", "PUBHLTH", "ETREAT"]
    assert ("unjustified", "review", "") in irregular


def test_an_unjustified_emergency_is_not_folded_into_an_exempt_one(network: Operated) -> None:
    ids = tell(network)
    network.ask("access", "review", ids["case"], "--verdict", "justified", "--node", "north")
    as_ben = ("--as", "ben", "--node", "south")
    opening = ("access", "emergency", "--patient", "pia", "--reason", "OVRER", "--words", "unconscious again")
    case = network.ask(*opening, *as_ben)["case"]
    network.ask("record", "get", ids["record"], "--case", case, "--out", str(network.folder / "again.json"), *as_ben)
    network.ask("access", "review", case, "--verdict", "unjustified", "--node", "north")

    folded = network.ask("audit", "disclosures", "pia", "--all", "--fold")["disclosures"]

    emergencies = [(each["excluded"], each["count"]) for each in folded if each["purpose_code"] == "ETREAT"]
    assert emergencies == [("care", 1), (None, 1)]


def test_a_copy_that_another_hospital_holds_is_accounted_for(network: Operated) -> None:
    record = tell(network)["record"]
    sharing = provision(members=("south",), actions=("share",), purposes=("TREAT",))
    network.chain.do("consent.grant", Grant(sharing, None), [holder(network, "pia")])
    outcome = network.chain.do("record.hold", HoldRecord(parse_typed_id("r", record)), [service("south")], "south")

    copied = network.ask("audit", "disclosures", "pia")["disclosures"][-1]
    authorised = network.ask("audit", "disclosures", "pia", "--authorised")["disclosures"]

    assert outcome.code == "ok"
    assert (copied["recipient"], copied["what"]) == ("south", "laboratory results, a copy to keep")
    assert (copied["purpose"], copied["transaction"]) == ("treatment", outcome.id.hex())
    assert authorised == []
    assert ("read-here", "hold-record", "") in found(network.ask("audit", "member", "north"))


def test_csv_holds_every_field_of_every_line(told: Operated) -> None:
    lines = told.ask("audit", "patient", "pia")["entries"]
    rows = list(csv.DictReader(io.StringIO(told.run("audit", "patient", "pia", "--format", "csv").stdout)))

    assert set(rows[0]) == {name for line in lines for name in line} | {"reason"}
    assert [row["served_transaction"] for row in rows] == [line.get("served_transaction", "") for line in lines]


@pytest.mark.parametrize("view", [("patient", "pia"), ("disclosures", "pia"), ("member",)], ids=" ".join)
def test_a_bundle_of_fhir_is_json_with_and_without_being_told_so(told: Operated, view: tuple[str, ...]) -> None:
    plain = told.run("audit", *view, "--format", "fhir").stdout

    assert json.loads(plain)["resourceType"] == "Bundle"
    assert told.run("audit", *view, "--format", "fhir", "--json").stdout == plain


def test_a_duration_counts_back(told: Operated) -> None:
    assert told.ask("audit", "patient", "pia", "--from", "2h")["entries"]
    assert told.ask("audit", "patient", "pia", "--from", "30m")["entries"] == []


@pytest.mark.parametrize(
    "view", ["patient", "patient --looks", "patient --repeats", "patient --format csv", "practitioner", "disclosures"]
)
def test_a_did_that_the_ledger_does_not_know_has_no_empty_trail(told: Operated, view: str) -> None:
    stranger = "did:key:z6MkhaXgBZDvotDkL5257faiztiGiC2QtKLGpbnnEGta2doK"

    refused = told.run("audit", *view.split(), stranger)

    assert refused.exit_code == 5
    assert "identity.unknown" in refused.stderr


def test_a_patient_who_is_audited_as_a_practitioner_is_not_shown_as_the_reader(told: Operated) -> None:
    reads = [row for row in told.run("audit", "practitioner", "pia").stdout.splitlines() if " read " in row]

    assert any("ben" in row for row in reads)


def test_a_period_that_ends_before_it_begins_is_no_quiet_one(told: Operated) -> None:
    reversed_period = ("audit", "network", "--from", "1d", "--until", "2d", "--node", "south")

    assert "--until is before --from" in told.refusal(*reversed_period, exit_code=2)["message"]


def test_all_kinds_can_be_left_out_but_emergencies(network: Operated) -> None:
    tell(network)
    network.ask(
        "patient", "delegate", "--to", "ben", "--scope", "read", "--until", "1d", "--as", "pia", "--node", "north"
    )
    view = ("audit", "patient", "pia", "--node", "north", "--without")

    assert "delegate" in {line["action"] for line in network.ask(*view, "reads")["entries"]}
    assert "delegate" not in {line["action"] for line in network.ask(*view, "people")["entries"]}
    assert {line["action"] for line in network.ask(*view, "people,records,consents,reads")["entries"]} == {"emergency"}
