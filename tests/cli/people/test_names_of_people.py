"""People whom commands find by name, however somebody types it."""

from tests.support.operated_nodes import Operated


def test_all_keys_of_a_name_are_found_however_a_keyboard_writes_its_accent(shared: Operated) -> None:
    record = shared.folder / "result.json"
    record.write_text("{}")
    for name, hospital in (("josé", "north"), ("josé@south", "south")):
        shared.ask("key", "new", name, "--no-passphrase")
        shared.ask("patient", "register", "--as", name, "--node", hospital)
        shared.ask("record", "add", str(record), "--patient", name, "--category", "laboratory", "--node", hospital)

    listed = shared.ask("record", "list", "--patient", "jose\u0301", "--node", "north")["records"]

    assert [each["custodian"] for each in listed] == ["south", "north"]
