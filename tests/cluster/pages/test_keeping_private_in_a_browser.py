"""A patient keeps a topic private on her phone, and the physician of another hospital no longer gets its records."""

import json

import pytest

from caretrace.protocol.codes import TELLS_TOPIC
from caretrace.protocol.consent import Exclude, Provision
from tests.support.browser import Browser, browsing
from tests.support.fixtures.pages_in_a_browser_fixtures import DESKTOP, PHONE, check, read
from tests.support.fixtures.pages_when_things_go_wrong_fixtures import sign_in
from tests.support.raw_transactions import caller, committed, id_of, refusal_of
from tests.support.running_network import RunningNetwork, until
from tests.support.second_chart import UNKNOWN_MATCH, add_second_chart
from tests.support.share_page import share_now

pytestmark = [pytest.mark.cluster, pytest.mark.long]

MENTAL = "[data-topic=mental]"
KINDS = "return [...document.querySelectorAll('[data-kind]')].map(({ dataset }) => dataset.kind).sort()"


def add(network: RunningNetwork, node: str, kind: str, title: str) -> None:
    """Add a record without a label. The program guesses its topic."""
    path = network.folder / "record.json"
    resource = {"condition": "Condition", "procedure": "Procedure"}[kind]
    path.write_text(json.dumps({"resourceType": resource, "status": "completed", "code": {"text": title}}))
    network.ask("record", "add", str(path), "--patient", "pia", "--category", kind, "--node", node)


def exclusions(network: RunningNetwork) -> list[dict]:
    consents = network.ask("consent", "list", "--patient", "pia", "--node", "north")["consents"]
    return [each for each in consents if (each["kind"], each["status"]) == ("exclusion", "active")]


def kinds_shown(ward: Browser, network: RunningNetwork, page: str) -> list[str]:
    network.settle()
    ward.open("about:blank")
    ward.open(f"{page}#patient/{network.ask('patient', 'show', 'pia', '--node', 'north')['did']}")
    ward.see("[data-kind=procedure]")
    return list(ward.run(KINDS))


def test_a_topic_is_withheld_at_every_hospital_until_its_switch_is_turned_off(network: RunningNetwork) -> None:
    pages = {node["name"]: node["pages"] for node in network.ask("testnet", "status")["nodes"]}
    as_pia = ("--as", "pia", "--node", "north")
    network.ask("staff", "name", "ben", "Dr Ben Osei", "--node", "south")
    network.ask("consent", "grant", "--to", "east", "--action", "correct", "--purpose", "TREAT", *as_pia)
    add_second_chart(network)
    add(network, "north", "procedure", "Appendectomy")
    add(network, "north", "condition", "Major depressive disorder")
    add(network, "east", "condition", "Schizophrenia")
    with browsing() as phone, browsing() as ward:
        phone.resize(*PHONE)
        ward.resize(*DESKTOP)
        sign_in(phone, pages["north"], network, "pia")
        sign_in(ward, pages["south"], network, "ben")
        let_in_by_name(phone)
        assert kinds_shown(ward, network, pages["south"]) == ["condition", "immunization", "procedure"]

        keep_private(phone)
        assert kinds_shown(ward, network, pages["south"]) == ["immunization", "procedure"]
        (of_page,) = exclusions(network)
        replace_with_an_untold_exclusion(network, of_page)
        phone.run("location.reload()")
        phone.see(MENTAL, "Other hospitals do not know this topic")
        check(phone)
        phone.press("#tell-mental")
        until(lambda: [each["provision"] for each in exclusions(network)] == [of_page["provision"]])
        network.ask("consent", "exclude", "--sensitivity", "MH", "--sensitivity", "EMOTDIS", *as_pia)
        of_command, _ = exclusions(network)
        assert (of_page["provision"], of_page["emergency"]) == (of_command["provision"], False)

        phone.press("#emergency-mental")
        phone.see(".question", "This can harm you")
        check(phone)
        phone.press("#emergency-mental-sure")
        phone.see("#said", "also in an emergency")
        (stricter,) = exclusions(network)
        assert (stricter["provision"], stricter["emergency"]) == (of_page["provision"], True)

        # This page does not know yet what she has just chosen elsewhere, and must not weaken it.
        network.ask("consent", "exclude", "--sensitivity", "HIV", "--emergency", *as_pia)
        phone.press("#topic-hiv")
        phone.see("#emergency-hiv[aria-checked=true]")

        turn_it_off_at_another_hospital(phone, network, pages["west"])
        assert kinds_shown(ward, network, pages["south"]) == ["condition", "immunization", "procedure"]
        read(ward, "condition", "Schizophrenia")


def test_a_name_that_is_left_in_the_search_does_not_stop_a_consent_by_code(network: RunningNetwork) -> None:
    pages = {node["name"]: node["pages"] for node in network.ask("testnet", "status")["nodes"]}
    with browsing() as phone:
        sign_in(phone, pages["north"], network, "pia")
        phone.press("nav a", "Sharing")
        phone.press("#let-in")
        phone.write("[name=physician]", "Dr Nobody")
        phone.press("[data-who='by:code']")
        phone.write("[name=code]", network.ask("key", "show", "ben")["did"] + "\n")
        share_now(phone)
        phone.see("[data-consent]", "Can read")


def let_in_by_name(phone: Browser) -> None:
    phone.press("nav a", "Sharing")
    phone.press("#let-in")
    phone.write("[name=physician]", "Dr Nobody\n")
    phone.see("#said", "No physician has this name")
    phone.write("[name=physician]", "osei\n")
    assert "South Hospital" in phone.see("#grant", "Dr Ben Osei")
    phone.press("[name=what][value='']")
    check(phone)
    share_now(phone)
    phone.see("[data-consent]", "All your records")
    phone.press("#all-sharing")


def replace_with_an_untold_exclusion(network: RunningNetwork, exclusion: dict) -> None:
    """Sign it again as earlier releases wrote it."""
    tags = tuple(tag for tag in map(bytes.fromhex, exclusion["provision"]["tags"]) if tag != TELLS_TOPIC)
    call = caller(network, "pia", "north").call("consent.exclude", Exclude(Provision(effect="deny", tags=tags), False))
    assert refusal_of(network, "north", call) == ""
    committed(network, "north", id_of(call))
    network.ask("consent", "end-exclusion", exclusion["consent"], "--as", "pia", "--node", "north")


def keep_private(phone: Browser) -> None:
    phone.press("#to-hide")
    phone.press("#to-private")
    phone.see("#other-charts", "at East Hospital. That hospital will learn which topic you hide")
    assert phone.run("return document.querySelectorAll('main .alarm').length") == 1
    phone.press(f"{MENTAL} summary", "2 diagnoses")
    assert "East Hospital" in phone.see(f"{MENTAL} .titles li", "Schizophrenia")
    phone.press("#topic-mental")
    phone.see("#said", "This topic is hidden now")
    check(phone)
    phone.press("nav a", "Sharing")
    phone.press("#hidden a", "Mental health")
    phone.see("#topic-mental[aria-checked=true]")
    phone.press("#all-sharing")
    phone.press("#to-hide")
    phone.press("#to-private")
    phone.see("#topic-mental[aria-checked=true]")


def turn_it_off_at_another_hospital(phone: Browser, network: RunningNetwork, page: str) -> None:
    """Its node cannot name the labels of her exclusions."""
    network.settle()
    sign_in(phone, page, network, "pia")
    phone.press("nav a", "Sharing")
    phone.press("#to-hide")
    phone.press("#to-private")
    phone.see("#no-preview", "open this page at North Hospital")
    phone.see("#emergency-mental[aria-checked=true]")
    phone.press("#topic-mental")
    phone.press("#topic-mental-sure")
    phone.see("#said", "no longer hidden")
    check(phone, UNKNOWN_MATCH)
