"""Pia hides things at north. Ben of south has her consent for everything, and Dora reads for her."""

import json
import shlex

import pytest

from tests.support.clinical_files import ccd, cda_allergy, hl7_message
from tests.support.terminal import as_if_in_a_terminal

pytestmark = pytest.mark.slow

EXCLUDE = "consent exclude --patient pia --node north"


@pytest.fixture
def protocol_version():
    return 9


def ask(network, line):
    return network.ask(*shlex.split(line))


def add(network, name, content, options=""):
    (network.folder / name).write_bytes(content)
    return ask(network, f"record add {network.folder / name} --patient pia --node north {options}")["record"]


def add_fact(network, kind, text):
    resource = {"resourceType": kind, "code": {"text": text}, "onsetDateTime": "2019-05-01"}
    return add(network, f"{text}.json", json.dumps(resource).encode())


def readable(network, *records):
    check = "consent check --to ben --purpose TREAT --node north --record"
    return [ask(network, f"{check} {each}")["decision"] == "permit" for each in records]


@pytest.fixture
def facts(network):
    ask(network, "consent grant --patient pia --to ben --purpose TREAT --node north")
    return add_fact(network, "AllergyIntolerance", "Penicillin"), add_fact(network, "Condition", "Gout")


def test_hiding_a_year_leaves_its_allergies_and_says_so_unless_she_asks_for_them_too(network, facts):
    year = f"{EXCLUDE} --records-from 2019 --records-until 2019"

    assert "allergies stay visible" in network.run(*shlex.split(year)).output
    assert readable(network, *facts) == [True, False]

    assert "no sign of it" in network.run(*shlex.split(year), "--with-allergies").output
    assert readable(network, *facts) == [False, False]


def test_a_consent_document_that_hides_a_year_gives_the_warning(network):
    exclusion = ask(network, f"{EXCLUDE} --records-until 2019 --with-allergies")["exclusion"]
    document = network.folder / "consent.json"
    document.write_text(json.dumps(ask(network, f"consent show {exclusion} --format fhir --node north")["resource"]))

    assert "no sign of it" in network.run("consent", "import", str(document), "--node", "north").output


@pytest.mark.parametrize(("answer", "is_readable"), [("n", True), ("y", False)])
def test_she_hides_an_allergy_itself_after_a_warning(network, facts, answer, is_readable):
    with as_if_in_a_terminal("<stdin>", "<stdout>", "<stderr>"):
        asked = network.run(*shlex.split(EXCLUDE), "--record", facts[0], input=f"{answer}\n")

    assert ("this hides an allergy" in asked.output, readable(network, facts[0])) == (True, [is_readable])


def test_hiding_a_letter_and_one_allergy_leaves_only_the_letters_other_allergies(network, facts):
    allergies = ("48765-2", cda_allergy("Latex"))
    letter = add(network, "letter.xml", ccd(allergies, ("29762-2", "<text>Lives in a shelter</text>")))

    ask(network, f"{EXCLUDE} --record {letter} --record {facts[0]}")

    exported = export(network, "ben --purpose TREAT --node south")
    assert [words in exported for words in ("Latex", "Gout", "Penicillin", "shelter")] == [True, True, False, False]


def test_a_doctor_whom_she_excepts_keeps_the_allergy_that_she_hides_with_a_letter(network, facts):
    letter = add(network, "letter.xml", ccd(("48765-2", cda_allergy("Latex"))))

    hidden = network.run(*shlex.split(f"{EXCLUDE} --record {letter} --record {facts[0]} --except ben"))

    assert ("no sign of it" in hidden.output, readable(network, letter, facts[0])) == (True, [True, True])


def export(network, reader):
    folder = network.folder / "export"
    done = network.run(*shlex.split(f"record export --patient pia --out {folder} --as {reader}"))
    assert done.exit_code == 0, done.output
    return done.output + "".join(each.read_text(errors="replace") for each in folder.rglob("*") if each.is_file())


def test_a_delegate_neither_gets_nor_tries_an_unchecked_scan_while_she_hides_a_topic(network, facts):
    network.ask("key", "new", "dora", "--no-passphrase")
    ask(network, "patient register --as dora --node north")
    ask(network, "patient delegate --to dora --scope read --until 30d --as pia --node north")
    scan = add(network, "scan.png", b"\x89PNG\r\n\x1a\n" + bytes(64) + b"pixels", "--category document")
    ask(network, f"{EXCLUDE} --sensitivity HIV")

    exported = export(network, "dora --purpose FAMRQT --node north")

    assert [words in exported for words in ("Gout", "pixels", scan[:10])] == [True, False, False]
    assert scan not in json.dumps(
        [each for each in ask(network, "audit patient pia --node north")["entries"] if "dora" in json.dumps(each)]
    )


def test_a_delegates_exports_have_the_facts_of_a_message_and_not_the_message(network):
    network.ask("key", "new", "dora", "--no-passphrase")
    ask(network, "patient register --as dora --node north")
    ask(network, "patient delegate --to dora --scope read --until 30d --as pia --node north")
    add(network, "adt.hl7", hl7_message("ADT^A08", "NK1|1|Oak^Mary|MTH|7 Refuge Lane", "AL1|1|DA|^Latex"))

    records = export(network, "dora --purpose FAMRQT --node north")
    whole = ask(network, f"patient export --patient pia --as dora --out {network.folder / 'whole'} --node north")

    assert ("Latex" in records, "Refuge Lane" in records) == (True, False)
    assert (whole["records"], whole["missing"], whole["trail_complete"]) == (1, [], True)
