"""A clinical file in a code page is refused until ``--encoding`` names that, and then readers get its letters."""

import json

import pytest

from tests.support.clinical_files import ccd, cda_allergy, hl7_message

pytestmark = pytest.mark.slow

NORTH = ("--patient", "pia", "--node", "north")
VENOM = "Jad pszczoły"
PATIENT = {"resourceType": "Patient", "id": "4711", "name": [{"family": "Sommer", "given": ["Pia"]}]}
ALLERGY = {"resourceType": "AllergyIntolerance", "patient": {"reference": "Patient/4711"}, "code": {"text": VENOM}}
SUMMARY = ccd(("48765-2", cda_allergy(VENOM))).decode()
FILES = {
    "a.json": json.dumps(
        {"resourceType": "Bundle", "entry": [{"resource": PATIENT}, {"resource": ALLERGY}]}, ensure_ascii=False
    ),
    "a.xml": SUMMARY,
    "misdeclared.xml": f'<?xml version="1.0" encoding="UTF-8"?>{SUMMARY}',
    "a.hl7": hl7_message("ADT^A01", f"AL1|1||^{VENOM}").decode(),
}


def all_text(network):
    records = network.ask("record", "list", *NORTH)["records"]
    out = network.folder / "read"
    for each in records:
        network.ask("record", "get", each["record"], "--as", "pia", "--out", str(out), "--node", "north")
        yield out.read_bytes().decode(errors="replace")
        out.unlink()


@pytest.mark.parametrize("name", FILES)
def test_an_import_needs_the_encoding_of_a_file_in_a_code_page(network, name):
    (path := network.folder / name).write_bytes(FILES[name].encode("cp1250"))
    command = ("record", "import", str(path), "--confirm", "4711", *NORTH)

    refused = network.run(*command)
    network.ask(*command, "--encoding", "windows-1250")

    assert (refused.exit_code, "is not in UTF-8" in refused.stderr, "--encoding" in refused.stderr) == (1, True, True)
    assert any(VENOM in each and "AllergyIntolerance" in each for each in all_text(network))


def test_a_letter_is_stored_in_utf8_and_other_files_as_they_are(network):
    (letter := network.folder / "letter.txt").write_bytes(VENOM.encode("cp1250"))
    (scan := network.folder / "scan.pdf").write_bytes(b"%PDF-1.4 \xb3")

    refused = network.run("record", "add", str(scan), str(letter), *NORTH)
    network.ask("record", "add", str(scan), str(letter), "--encoding", "windows-1250", *NORTH)

    assert (refused.exit_code, "--encoding" in refused.stderr) == (2, True)
    assert sorted(all_text(network)) == ["%PDF-1.4 \ufffd", VENOM]


def test_a_correction_takes_the_same_option(network):
    (letter := network.folder / "letter.txt").write_text("Jad osy")
    record = network.ask("record", "add", str(letter), *NORTH)["record"]
    letter.write_bytes(VENOM.encode("cp1250"))

    network.ask("record", "amend", record, str(letter), "--encoding", "windows-1250", "--node", "north")

    assert VENOM in all_text(network)
