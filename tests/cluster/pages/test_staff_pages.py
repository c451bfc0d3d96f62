"""A privacy officer at the pages that ``caretrace web`` opens."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import httpx
import pytest

from tests.compatibility.two_votes import prove_two_votes
from tests.support.browser import Browser
from tests.support.fixtures.logs_of_other_systems_fixtures import MRN
from tests.support.fixtures.pages_in_a_browser_fixtures import PHONE, check
from tests.support.fixtures.staff_pages_fixtures import FORGE, staff_pages
from tests.support.invented_hospital import Habits, Hospital
from tests.support.running_network import PATIENCE_S, RunningNetwork
from tests.support.second_chart import add_second_chart

pytestmark = pytest.mark.cluster

SAID = "Unconscious after a fall, no relative present"


def test_an_officer_judges_an_emergency_and_lists_who_read_a_patients_records(network: RunningNetwork) -> None:
    patient = read_in_an_emergency(network)
    proposal = propose(network)
    prove_two_votes(network.folder, "west", "north")
    assert [emergencies_to_judge(network, each) for each in ("north", "south")] == [1, 0]
    with staff_pages(network, "north") as officer:
        officer.press("[data-task=emergency] a")
        officer.see("[data-case]", SAID)
        assert officer.see("[data-case] summary", "They read") == "They read 1 laboratory result"
        check(officer)
        officer.press("[data-case] a")
        officer.see("td", "in an emergency")
        officer.press("nav a", "Emergencies")
        officer.press("[data-case] button", "It was an emergency")
        check(officer)
        officer.press("[data-case] .grave")
        officer.see("#said", "Your decision is recorded")

        officer.press("nav a", "Access log")
        officer.press("#recent button")
        reading = officer.see("[data-finding=here]", "A physician at South Hospital")
        assert "1 laboratory result" in reading
        assert "Emergency" in reading
        check(officer)
        officer.press("[data-finding=here] a")
        officer.see("td", "in an emergency")
        check(officer)
        officer.press("nav a", "Inbox")
        officer.press("#finish:not([open]) summary")
        officer.write("[name=by]", "Ruth Meier")
        officer.press("#sign")
        officer.see("article", "Ruth Meier, as stated at the node")
        officer.press("main a", "Access events")
        officer.write("[name=text]", patient)
        officer.press("#find button")
        officer.see("#list td", "Read in an emergency")
        check(officer)
        officer.press("#list td a")
        officer.see("main[data-page=block] h1")
        registration, *_ = network.ask("audit", "patient", patient, "--node", "north")["entries"]
        watch_the_network(officer, proposal, registration["height"])
        review_again(officer)
    (case,) = network.ask("access", "cases", "--patient", patient, "--node", "north")["cases"]
    assert (case["status"], case["reviewer"]) == ("unjustified", "north")


def review_again(officer: Browser) -> None:
    officer.press("nav a", "Emergencies")
    officer.press("#justified a", "Review again")
    officer.see("[data-case]", "North Hospital found it justified")
    officer.press("[data-case] button", "It was no emergency")
    officer.press("[data-case] .grave")
    officer.see("#said", "Your decision is recorded")


def emergencies_to_judge(network: RunningNetwork, node: str) -> int:
    network.settle()
    transport = httpx.HTTPTransport(uds=str(network.folder / node / "run/node.sock"))
    with httpx.Client(transport=transport, timeout=PATIENCE_S) as client:
        return client.get("http://node/v1/officer/inbox").json()["emergencies"]


def watch_the_network(operator: Browser, proposal: str, height: int) -> None:
    """Go from the network to a block and its transaction. Then the node sends both with a forged signature."""
    operator.press("nav a", "Network")
    operator.see("#health", "Healthy")
    operator.see("[data-member=south]", "South Hospital")
    operator.see("#problems", "waits for this hospital's vote")
    assert "South Hospital made a proposal" in operator.run("return document.querySelector('#events').textContent")
    operator.see(f"[data-proposal='{proposal}']", "For it: South Hospital")
    operator.see("[data-evidence]", "West Hospital signed two different votes for block 1. North Hospital proved it")
    check(operator)
    operator.press("#blocks a")
    operator.see("#genuine", "Checked in this browser")
    operator.press("nav a", "Network")
    operator.press("main a", "All blocks")
    operator.see("main[data-page=blocks] [data-height]", "signed by")
    check(operator)
    operator.write("[role=search] input", str(height))
    operator.press("[role=search] button")
    operator.see("#calls", "A patient was registered")
    check(operator)
    operator.press("#calls a")
    operator.see("#transaction", f"Block {height}")
    check(operator)
    operator.run(FORGE)
    for step, title in (
        ("location.hash = location.hash.replace('transaction', 'receipt')", "Proof"),
        ("history.go(-2)", "Block"),
    ):
        operator.run(step)
        operator.see("h1", title)
        assert "Hospital" not in operator.see("main:has(#not-genuine)", "The check has failed")


def propose(network: RunningNetwork) -> str:
    """Let south ask for a company prefix; return the proposal."""
    key = network.folder / "cold" / "south-organisation.key"
    proposing = ("members", "propose", "prefix", "south", "0614142", "--key", str(key), "--node", "south")
    proposal: str = network.ask(*proposing)["proposal"]
    network.settle()
    return proposal


def read_in_an_emergency(network: RunningNetwork) -> str:
    """Let a physician at south read a record of a patient at north, who then reads another; return her DID."""
    result = network.folder.parent / "glucose.json"
    result.write_text('{"resourceType": "Observation", "status": "final", "code": {"text": "Glucose"}}')
    network.ask("key", "new", "mia", "--no-passphrase")
    network.ask("key", "new", "tom", "--kind", "practitioner", "--no-passphrase")
    patient: str = network.ask("patient", "register", "--as", "mia", "--node", "north")["patient"]
    add_second_chart(network, "mia")
    network.ask("practitioner", "enrol", "tom", "--role", "physician", "--node", "south")
    adding = ("--patient", "mia", "--category", "laboratory", "--date", "2026-11-03")
    record = network.ask("record", "add", str(result), *adding, "--node", "north")["record"]
    opening = ("--patient", "mia", "--reason", "OVRER", "--words", SAID, "--as", "tom")
    case = network.ask("access", "emergency", *opening, "--node", "south")["case"]
    network.ask(
        "record", "get", record, "--case", case, "--as", "tom", "--out", str(result) + ".read", "--node", "south"
    )
    result.write_text('{"resourceType": "Observation", "status": "final", "code": {"text": "Sodium"}}')
    other = network.ask("record", "add", str(result), *adding, "--node", "north")["record"]
    network.ask("record", "get", other, "--as", "mia", "--out", str(result) + ".own", "--node", "north")
    return patient


def import_a_day(network: RunningNetwork, folder: Path) -> None:
    habits = Habits(lines=2000, wards=4, ward_staff=8, service_staff=4, curious=15, hunted=25)
    Hospital(habits, datetime.now(UTC).date() - timedelta(days=1), seed=1).write(folder)
    log = str(folder / "log.csv")
    south = ("--node", "south")
    network.ask("audit", "source", "ehr", log, "--system", MRN, "--zone", "UTC", "--write", *south)
    for kind in ("staff", "patients", "encounters"):
        network.ask("officer", "import", kind, str(folder / f"{kind}.csv"), *south)
    network.ask("audit", "import", log, *south)


def mark_a_line_and_its_delivery(officer: Browser) -> None:
    def mark(reason: str) -> None:
        officer.press("#mistake tbody input")
        officer.write("#mistake [name=reason]", reason)
        officer.write("#mistake [name=by]", "Ruth Meier")
        check(officer)
        officer.press("#mark")

    officer.run("location.hash = '#complaints/B-17'")
    officer.press("#lines summary")
    mark("a shared login")
    officer.see("#list td", "Marked as a mistake: a shared login")
    officer.press("main a", "Log feeds")
    officer.see("[data-source=ehr]", "has entries of each day")
    mark("a test system")
    officer.see("[data-source=ehr]", "has gaps")


@pytest.mark.long
def test_an_officer_works_through_the_inbox(network: RunningNetwork, tmp_path: Path) -> None:
    import_a_day(network, tmp_path)
    with staff_pages(network, "south") as officer:
        officer.see("#inbox [data-task=employee]", "Same address")
        network.ask("officer", "complaint", "B-17", "5000003", "--note", "suspects a neighbour", "--node", "south")
        officer.run("const now = Date.now; Date.now = () => now() + 15000")
        officer.see("#news", "The complaints have changed")
        check(officer)
        officer.press("#news button")
        officer.press("[data-task=complaint] a")
        for outcome in ("Too early", "No neighbour has looked"):
            officer.write(".complaint [name=outcome]", outcome)
            officer.press(".complaint .close")
            assert officer.see(".complaint .outcome", outcome).startswith("Answered on")
            if outcome == "Too early":
                officer.press(".complaint .reopen")
        check(officer)
        officer.press("nav a[href='#inbox']")
        assert "B-17" not in officer.see("#inbox")
        officer.press("[data-task=many-people] a")
        officer.see("#timeline", "Admissions and access")
        dots, rows = (
            officer.run(f"return document.querySelectorAll('{each}').length")
            for each in ("#timeline circle", "[data-look]")
        )
        assert dots == rows > 5
        officer.press("[data-look] input")
        officer.press("[name=verdict][value=unjustified]")
        officer.write("[name=reason]", "curiosity")
        officer.write("[name=by]", "Ruth Meier")
        officer.resize(*PHONE)
        check(officer)
        officer.press("#case #sign")
        officer.write("#next-steps [name=by]", "Ruth Meier")
        officer.see("#next-steps a[href^='#breach']")
        officer.press("#tell")
        officer.see("#said", "write them a letter")
        check(officer)
        officer.press("main a", "Back to the inbox")
        officer.see("[data-task=many-people]", f"1 of {rows}")
        check(officer)
        mark_a_line_and_its_delivery(officer)
        officer.press("main a", "Reviews")
        officer.see(".verdicts summary", f"Not justified: {rows - 1}")
        officer.run("dispatchEvent(new Event('beforeprint'))")
        officer.see(".verdicts li", "curiosity")

    (review,) = network.ask("officer", "reviews", "--node", "south")["reviews"]
    assert [each["reason"] for each in review["findings"]] == ["curiosity"] * (rows - 1)
