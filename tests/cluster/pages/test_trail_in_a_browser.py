"""A patient's page proves who saw her data."""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest

from caretrace.client.http import Json
from caretrace.protocol.trail import TRAIL_PROOF, verify_head, verify_page
from tests.support.browser import Browser, browsing
from tests.support.ehr_events import audit_event
from tests.support.fixtures.delegates_in_a_browser_fixtures import NOT_CLOSE, sign_in
from tests.support.fixtures.pages_in_a_browser_fixtures import NAMED, check
from tests.support.running_network import RunningNetwork, running_network, until
from tests.support.second_chart import add_second_chart

pytestmark = [pytest.mark.cluster, pytest.mark.long]

OFFLINE = "ERR_INTERNET_DISCONNECTED"
# The hospital leaves all readings out of its own list.
HIDE = """
    const ask = window.fetch;
    window.fetch = (path, options) =>
      path.startsWith('/v1/accesses?') ? Promise.resolve(new Response('{"accesses": []}')) : ask(path, options);"""


def test_a_patient_proves_her_trail_notices_a_hidden_line_and_takes_a_copy_back(tmp_path: Path) -> None:
    with running_network(tmp_path / "net") as network, browsing() as phone:
        record = read_and_copy(network)
        pages = {node["name"]: node["pages"] for node in network.ask("testnet", "status")["nodes"]}

        sign_in(phone, pages["north"], network, "pia")
        phone.see("#checked.passed")
        phone.see(NAMED)  # Her own read of its title is the third entry that is left out below.
        phone.press("nav a", "Activity")
        phone.see("main[data-page=seen]")
        phone.see("#checked.passed", "CareTrace log verified")
        phone.see("[data-came=read]", "South Hospital")
        phone.see("[data-came=copied]", "West Hospital")
        phone.press("#others summary")
        phone.see("#others li", "Registered as a patient")
        check(phone)
        save_and_check_the_proof(phone, network, tmp_path)
        see_and_prove_the_nurse(phone, network, tmp_path / "line")

        phone.run(HIDE)
        phone.press("nav a", "Activity")
        phone.see("#misstated", "North Hospital left out or changed 3 entries")
        phone.see("[data-came=read]", "South Hospital")
        check(phone)

        take_the_copy_back(phone)
        until(lambda: network.ask("record", "show", record, "--node", "north")["holders"] == ["north"])
        act_for_her(phone, network, pages["south"])
        hide_from_him(phone, network, pages["north"], record)


def read_and_copy(network: RunningNetwork) -> str:
    network.enrol()
    import_a_log(network)
    add_second_chart(network)  # The matching adds entries to north's log, which are not sealed yet.
    record = network.add_record()
    grant = ("consent", "grant", "--as", "pia", "--patient", "pia", "--purpose", "TREAT", "--node", "north")
    network.ask(*grant, "--to", "ben")
    network.ask(*grant, "--to", "west", "--action", "share")
    network.settle()
    read = network.folder / "read"
    network.ask("record", "get", record, "--as", "ben", "--purpose", "TREAT", "--node", "south", "--out", str(read))
    network.ask("record", "hold", record, "--node", "west")
    network.settle()
    return record


def save_and_check_the_proof(phone: Browser, network: RunningNetwork, folder: Path) -> None:
    phone.keep_downloads(folder)
    phone.press("#checked summary")
    phone.press("#save-trail")
    phone.see("#said", "No entry is missing, from the registration")
    until(lambda: any(folder.glob("*.proof")))
    (saved,) = folder.glob("*.proof")
    proof = TRAIL_PROOF.decode(saved.read_bytes())
    verify_page(proof, proof.patient, verify_head(proof, proof.patient, network.genesis).head)
    phone.press("#foot a", "Verify a download")
    phone.write("#proof", str(saved))
    phone.see("#genuine", "No entry is missing, from the registration")
    phone.press("#genuine summary")
    check(phone)


def import_a_log(network: RunningNetwork) -> None:
    """North's record system reports a nurse and a ward list, and north seals them."""
    did = network.ask("key", "show", "pia")["did"]
    now = datetime.now(UTC).isoformat()
    network.node("north").send("/v1/patient-numbers", Json, patient=did, number="|17", keep="true")
    events = [audit_event(time=now), audit_event((17, 18), now, "wanda", "Wanda Ward")]
    (network.folder / "log.ndjson").write_text("\n".join(map(json.dumps, events)))
    network.ask("audit", "import", str(network.folder / "log.ndjson"), "--node", "north")
    until(lambda: network.node("north").get("/v1/looks", Json, patient=did)["looks"][0]["seal"] is not None)


def see_norths_log_counted(phone: Browser, network: RunningNetwork, at_least: int) -> None:
    """North logs each search that finds her, and east searches again if the answer takes too long."""
    did = network.ask("key", "show", "pia")["did"]
    logged = [each for each in network.node("north").get("/v1/looks", Json, patient=did)["looks"] if each.get("what")]
    assert len(logged) >= at_least
    phone.press("nav a", "Activity")
    phone.press("#covered:not(.passed) summary", "verified in part")
    phone.see("#covered", f"Verified as unchanged: 2 of {len(logged)} entries.")


def see_and_prove_the_nurse(phone: Browser, network: RunningNetwork, folder: Path) -> None:
    folder.mkdir()
    phone.keep_downloads(folder)
    see_norths_log_counted(phone, network, 4)
    phone.see("[data-came=ehr]", "Nils Berg")
    phone.press("#lists summary")
    phone.see("[data-came=inList]", "Wanda Ward")
    phone.press("[data-came=ehr] summary")
    phone.press("[data-came=ehr] .save-line")
    until(lambda: any(folder.glob("*.proof")))
    check(phone)
    phone.press("#foot a", "Verify a download")
    phone.write("#proof", str(next(folder.glob("*.proof"))))
    phone.see("#genuine", "Nils Berg")
    check(phone)


def take_the_copy_back(phone: Browser) -> None:
    phone.press("nav a", "Records")
    phone.press("a", "Copies at other hospitals")
    phone.press("#take-back-west")
    check(phone)
    phone.connect(is_connected=False)
    phone.press("#take-back-west-sure")
    phone.see("[data-waiting]", "You took back a copy")
    phone.press("nav a", "Activity")
    assert "CareTrace log verified" not in phone.see("main", "does not answer")
    address = phone.run("return location.href")
    phone.leave()  # Otherwise this page may send the call too, and the node refuses the second copy.
    phone.connect(is_connected=True)
    phone.open(address)
    until(lambda: not phone.outbox())
    phone.see("#checked.passed", "CareTrace log verified")
    check(phone, OFFLINE)


def act_for_her(phone: Browser, network: RunningNetwork, page: str) -> None:
    network.ask("key", "new", "tim", "--no-passphrase")
    network.ask("patient", "register", "--as", "tim", "--node", "south")
    network.settle()
    rights = ("--scope", "read", "--until", "7d")
    network.ask("patient", "delegate", "--as", "pia", "--to", "tim", *rights, "--node", "north")
    network.settle()
    sign_in(phone, page, network, "tim")
    phone.press("nav a", "Account")
    phone.press("a", "People I act for")
    phone.press(".act-for")
    phone.see("#acts")
    phone.reload()
    phone.see("[data-came=read]", "South Hospital")
    phone.see("#checked.passed", "CareTrace log verified")
    # South fetches north's log with the delegate's pass.
    phone.see("[data-came=ehr]", "Nils Berg")
    see_norths_log_counted(phone, network, 5)  # The `record show` of north's operator has added one.
    phone.see("[data-came=ehr]", "Nils Berg")
    phone.press("#others summary")
    phone.see("#others li", "Took back the copy of 1")
    check(phone, NOT_CLOSE)


def hide_from_him(phone: Browser, network: RunningNetwork, her_page: str, record: str) -> None:
    """She hides the record from tim, who is still signed in. He then ends the exclusion of a hospital."""
    hers = ("--as", "pia", "--node", "north")
    network.ask("patient", "delegate", "--to", "tim", "--scope", "read", "--scope", "consent", "--until", "7d", *hers)
    network.ask("consent", "exclude", "--patient", "pia", "--to", "tim", "--record", record, *hers)
    other = network.ask("consent", "exclude", "--patient", "pia", "--to", "east", *hers)["exclusion"]
    network.settle()
    network.ask("consent", "end-exclusion", other, "--as", "tim", "--node", "south")
    network.settle()

    phone.reload()
    phone.see("#withheld", "own list may be longer")
    assert phone.run("return document.querySelectorAll('[data-came=read], [data-came=ehr], .alarm').length") == 0

    phone.open(her_page)
    phone.see(".exclusion-ended", "acted for you and unblocked or unhid")
