"""Receipts, trails and blocks say who did what."""

import json
import re
from pathlib import Path

from tests.support.operated_nodes import Operated
from tests.support.terminal import on_screen


def add_note(network: Operated, text: str) -> str:
    (file := network.folder / "note.txt").write_text(text)
    return str(network.ask("record", "add", str(file), "--patient", "pia", "--category", "note")["record"])


def words_on_screen(network: Operated, line: str) -> str:
    return " ".join(on_screen(network, line).split())


def test_a_receipt_says_who_was_permitted_or_refused_what(network: Operated, tmp_path: Path) -> None:
    record = add_note(network, "a note")
    read = f"record get {record} --as ben --purpose treatment --out {tmp_path}/read"
    on_screen(network, read)
    on_screen(network, "consent grant --patient pia --to ben --purpose treatment --uses 2")
    on_screen(network, read)
    entries = network.ask("audit", "patient", "pia")["entries"]

    registered, added, refused, granted, permitted = (
        words_on_screen(network, f"receipt get {each['transaction']} --out {tmp_path}/receipt") for each in entries
    )
    verify = f"receipt verify {tmp_path}/receipt --genesis {network.genesis_file} --wallet {tmp_path}/auditor"

    assert "pia is registered as a patient." in registered
    assert f"record {record[:12]} was added to pia's chart" in added
    assert f"ben of south was not permitted to read pia's record {record[:12]}" in refused
    assert "ben may read pia's records for treatment. Limits: 2 reads each." in granted
    assert f"ben of south was permitted to read pia's record {record[:12]} for treatment, by consent" in permitted
    assert f"{entries[-1]['actor']} of south was permitted" in network.run(*verify.split()).stderr


def test_records_that_are_added_in_one_go_are_one_row_but_only_in_a_terminal(shared: Operated) -> None:
    for count in range(4):
        add_note(shared, f"note {count}")
    shared.chain.wait(3600)
    add_note(shared, "a later note")

    screen = words_on_screen(shared, "audit patient pia")

    assert re.search(r"north added 4 visits and notes \w{12} \+3 .* north added a visit or note", screen)
    assert shared.run("audit", "patient", "pia").stdout.count("add-record") == 5


def test_an_import_is_one_row(shared: Operated) -> None:
    entries = [
        {"resource": {"resourceType": kind, "id": "1", "subject": {"reference": "Patient/1"}}}
        for kind in ("Condition", "Procedure")
    ]
    entries.append({"resource": {"resourceType": "Patient", "id": "1"}})
    (file := shared.folder / "bundle.json").write_text(
        json.dumps({"resourceType": "Bundle", "type": "collection", "entry": entries})
    )
    shared.ask("patient", "register", "ida")
    shared.ask("record", "import", str(file), "--patient", "ida")

    assert "added 2 records (a diagnosis, a procedure)" in words_on_screen(shared, "audit patient ida")


def test_blocks_are_listed_down_to_the_first_and_name_their_transactions(shared: Operated) -> None:
    for count in range(20):
        head = shared.ask("patient", "register", f"patient{count}", "--node", "south")["height"]

    blocks = shared.ask("ledger", "blocks", "--limit", "1000")["blocks"]

    assert [each["height"] for each in blocks] == [*range(head, 0, -1)]
    assert "identity.register_patient" in shared.run("ledger", "blocks").stdout
    assert "register patient south ok" in words_on_screen(shared, "ledger block latest")
