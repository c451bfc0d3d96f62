"""One patient's week: her page, its printout, the commands and the officer agree.

Pia is a patient of north. A nurse there opens her file in the EHR, south reads with her consent, east opens an
emergency, she excludes south, and west reads in a treatment. Then somebody removes the nurse from north's log.
"""

import json
import re
import subprocess
import sys
import time
from base64 import b64decode
from collections.abc import Iterator
from datetime import datetime, timedelta
from io import BytesIO
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from pypdf import PdfReader

from caretrace.client.http import Json
from caretrace.keys.keyfile import load_key_file
from node.settings.home import Home
from tests.support.browser import Browser, browsing
from tests.support.fixtures.delegates_in_a_browser_fixtures import sign_in
from tests.support.fixtures.pages_in_a_browser_fixtures import check, open_row
from tests.support.fixtures.staff_pages_fixtures import staff_pages
from tests.support.jumping_clock import build_clock, give_clock, let_pass, needs_compiler
from tests.support.log_tampering import forge
from tests.support.running_network import RunningNetwork, running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_compiler]

DAY_S = 86_400
# At midnight here it is noon in UTC, so a list by days of UTC would have other rows.
ZONE = "Etc/GMT-12"
NURSE = "Nora Weiss"
BEN = "Dr Ben Osei"
DORA = "Dr Dora Lind"
WIM = "Dr Wim Roos"
SAID = "Unconscious after a fall"
SOURCE = f"""
[log_sources.ehr]
system = "urn:oid:2.999.1"
zone = "{ZONE}"
columns = {{ time = "TIME", patient = "MRN", who = "LOGIN", name = "NAME", role = "ROLE", what = "SCREEN" }}
"""
NUMBER = "urn:oid:2.999.1|4712"
AT_NORTH = ("--node", "north")
LOOKS = ("audit", "patient", "pia", "--looks", "--prove", *AT_NORTH)
PEOPLE = [WIM, BEN, DORA, BEN, NURSE, NURSE]
"""Who has a row in the list, the newest first."""
SEALED = re.compile(r"Verified as unchanged: [3-6] of \d")
"""The nurse has three lines. The officer's looks are lines too, and may come before or after the morning's seal."""


@pytest.fixture
def network(tmp_path: Path) -> Iterator[RunningNetwork]:
    environment = build_clock(tmp_path) | {"TZ": ZONE}
    with running_network(tmp_path / "net", environment=environment, is_one_story=True) as running:
        running.ask("testnet", "down")
        for name in running.names:
            give_clock(running, name)
        with (running.place("north").home / "config.toml").open("a") as settings:
            settings.write(SOURCE)
        running.ask("testnet", "up")
        yield running


def test_a_patients_week(network: RunningNetwork, tmp_path: Path) -> None:
    ahead_s = live_the_week(network, tmp_path)
    page = next(node["pages"] for node in network.ask("testnet", "status")["nodes"] if node["name"] == "north")
    days = see_the_commands_and_the_export(network, tmp_path / "export")

    with browsing() as phone, staff_pages(network, "north") as desk:
        desk.see("[data-task]", NURSE)
        for browser in (phone, desk):
            browser.set_clock(ahead_s * 1000)
            browser.command("Emulation.setTimezoneOverride", timezoneId=ZONE)
        sign_in(phone, page, network, "pia")
        see_the_page(phone, days)
        see_the_printout(phone)
        see_the_officers_pages(desk)

        remove_the_nurse(network)

        phone.run("location.reload()")
        phone.see("#forged", "North Hospital")
        check(phone)
        assert [words in printed(phone) for words in ("log was changed", NURSE)] == [True, False]
        desk.press("#find button")
        desk.press("#check-logs")
        desk.see("#forged", "North Hospital")
        check(desk)
    assert network.refusal(*LOOKS, exit_code=6)["code"] == "log.mismatch"
    assert network.ask("audit", "verify-log", *AT_NORTH, exit_code=6)["changed"]
    assert NURSE in verified(tmp_path / "export"), "her export still proves what the log had"


def live_the_week(network: RunningNetwork, folder: Path) -> int:
    """Return how far the clocks are ahead at the end."""
    ask = network.ask
    of_pia = ("--patient", "pia", *AT_NORTH)
    now = datetime.now(ZoneInfo(ZONE))
    midnight = now.replace(hour=0, minute=0, second=0, microsecond=0) + timedelta(days=1)

    def morning_of(day: int) -> int:
        let_pass(network, ahead_s := int(midnight.timestamp() + day * DAY_S + 9 * 3600 - time.time()))
        return ahead_s

    def read(who: str, node: str, *how: str, exit_code: int = 0) -> dict[str, Any]:
        get = ("record", "get", record, *(how or ("--purpose", "TREAT")), "--out", str(folder / "read"))
        return ask(*get, "--as", who, "--node", node, exit_code=exit_code)

    ask("key", "new", "pia", "--no-passphrase")
    ask("patient", "register", "--as", "pia", *AT_NORTH)
    ask("patient", "name", NUMBER, "--given", "Pia", "--family", "Weiss", "--born", "9.2.1951", *of_pia)
    for who, name, node in (("ben", BEN, "south"), ("dora", DORA, "east"), ("wim", WIM, "west")):
        ask("key", "new", who, "--kind", "practitioner", "--no-passphrase")
        ask("practitioner", "enrol", who, "--role", "physician", "--name", name, "--node", node)
    record = network.add_record()
    first, *others = (("--key", f"net/cold/{name}-organisation.key", "--node", name) for name in network.names[:3])
    proposal = ask("members", "propose", "treatment-ground", *first)["proposal"]
    for voter in others:
        ask("members", "vote", proposal, *voter)

    morning_of(0)
    times = [f"{midnight + timedelta(minutes=minutes):%d.%m.%Y %H:%M}" for minutes in (-10, 10, 20)]
    rows = [f"{each};4712;nweiss;{NURSE};nurse;Lab results" for each in times]
    (folder / "log.csv").write_text("\n".join(["TIME;MRN;LOGIN;NAME;ROLE;SCREEN", *rows]))
    ask("audit", "import", str(folder / "log.csv"), "--source", "ehr", *AT_NORTH)

    morning_of(1)
    ask("consent", "grant", "--to", "south", "--purpose", "TREAT", *of_pia)
    read("ben", "south")

    morning_of(2)
    emergency = ("access", "emergency", "--patient", "pia", "--reason", "OVRER", "--words", SAID)
    case = ask(*emergency, "--as", "dora", "--node", "east")["case"]
    read("dora", "east", "--case", case)

    morning_of(3)
    ask("access", "review", case, "--verdict", "justified", *AT_NORTH)
    ask("consent", "exclude", "--to", "ben", *of_pia)
    assert read("ben", "south", exit_code=4)["error"]["code"] == "consent.denied"

    morning_of(4)
    ask("treatment", "declare", "--reason", "inpatient", "--until", "14d", "--patient", "pia", "--node", "west")
    read("wim", "west")

    ahead_s = morning_of(5)
    north = network.node("north")
    until(lambda: north.get("/v1/looks", Json, number=NUMBER, trails="none")["looks"][0]["seal"] is not None)
    network.add_record()  # A block of today, so that the proof of her trail is fresh.
    return ahead_s


def see_the_commands_and_the_export(network: RunningNetwork, folder: Path) -> list[str]:
    """Return the days of the list, as the page writes them."""
    answer = network.ask(*LOOKS)
    text = network.run(*LOOKS).stdout
    network.ask("patient", "export", "--as", "pia", "--out", str(folder), *AT_NORTH)
    exported = json.loads((folder / "looks.json").read_text())
    of_officer = network.ask("officer", "patient", "4712", *AT_NORTH)

    assert [name for _, name, _ in rows_of(answer)] == PEOPLE
    assert [count for _, name, count in rows_of(answer) if name == NURSE] == [2, 1]
    assert rows_of(exported) == rows_of(of_officer) == rows_of(answer)
    for said in (text, (folder / "looks.txt").read_text()):
        deeds = ("own system (2 times)", "in an emergency", "was refused", "treatment", "match its seals: 3")
        assert [each for each in deeds if each not in said] == []
    days = sorted({datetime.fromisoformat(day) for day, _, _ in rows_of(answer)}, reverse=True)
    return [f"{day:%B} {day.day}, {day.year}" for day in days]


def rows_of(answer: dict[str, Any]) -> list[tuple[str, str, int]]:
    """The day, the name and the number of entries of each row that is about staff."""
    rows = [(row["day"], row["entries"][0].get("actor_name"), len(row["entries"])) for row in answer["looks"]]
    return [row for row in rows if row[1] in PEOPLE]


def texts(browser: Browser, selector: str) -> list[str]:
    return browser.run("return [...document.querySelectorAll(arguments[0])].map((each) => each.innerText)", selector)


def see_the_page(phone: Browser, days: list[str]) -> None:
    phone.see("#week h2", "people looked this week")
    phone.press("nav a", "Activity")
    phone.see("[data-page=seen] #checked.passed")
    phone.press("#covered:not(:has(#check-logs)) summary")
    assert SEALED.search(phone.see("#covered", "No entry is missing up to"))
    phone.see("main", "Looked you up, without opening")
    assert [name for name in texts(phone, "[data-came] strong") if name in PEOPLE] == PEOPLE
    assert [day for each in texts(phone, "main h2") for day in days if each.endswith(day)] == days
    assert SAID in open_row(phone, ".emergency", "has found that it was an emergency")
    assert "treatment that the hospital has declared" in open_row(phone, "[data-came=read]", WIM)
    assert "accessed your record 2 times" in open_row(phone, "[data-came=ehr]", NURSE)
    assert "You have blocked" in open_row(phone, "[data-came=refused]", BEN)
    assert "In an emergency" in open_row(phone, "[data-came=read]", DORA)
    assert texts(phone, "#forged") == []
    check(phone)


def printed(phone: Browser) -> str:
    """Press the button, and return the text on the paper."""
    phone.run("window.isPrinted = false; window.print = () => { window.isPrinted = true; }")
    phone.press("#print")
    until(lambda: phone.run("return window.isPrinted"))
    paper = PdfReader(BytesIO(b64decode(phone.command("Page.printToPDF")["data"])))
    return " ".join(" ".join(page.extract_text() for page in paper.pages).replace("\ufb01", "fi").split())


def see_the_printout(phone: Browser) -> None:
    paper = printed(phone)

    shown = (*PEOPLE, SAID, "The list of", "refused", f"Blocked {BEN}", "hospital has declared")
    times = ("11:50 PM", "12:10 AM", "12:20 AM", "Lab results")
    assert [each for each in (*shown, *times) if each not in paper] == [], paper
    assert SEALED.search(paper)
    assert "This seems wrong" not in paper


def see_the_officers_pages(desk: Browser) -> None:
    desk.see("main[data-page] h1")
    desk.run("location.hash = '#unusual'; location.reload()")
    assert "Same surname" in desk.see("[data-task]", NURSE)
    desk.press("nav a", "Access log")
    desk.write("#find [name=text]", "4712")
    desk.press("#find button")
    listed = desk.see("#list", NURSE)
    assert [name for cell in texts(desk, "#list td") if (name := cell.split("\n")[0]) in PEOPLE] == PEOPLE
    deeds = ("Read in an emergency", "Was refused", "treatment that the hospital has declared", "Lab results (2)")
    assert [each for each in deeds if each not in listed] == []
    desk.press("#check-logs")
    assert SEALED.search(desk.see("#seals", "Verified as unchanged"))
    check(desk)


def remove_the_nurse(network: RunningNetwork) -> None:
    """Somebody with access to north's disk deletes her lines."""
    home = Home(network.place("north").home)
    secrets = [load_key_file(home.key_file).open_secrets(None)["encryption"]]
    forge(
        home.access_log_folder, secrets, "DELETE FROM lines WHERE who IN (SELECT number FROM staff WHERE id = 'nweiss')"
    )


def verified(export: Path) -> str:
    """Check an export with its own program, and return its list."""
    done = subprocess.run([sys.executable, export / "verify_export.py"], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return (export / "looks.txt").read_text()
