import json
import subprocess
import tomllib
from pathlib import Path

import pytest

from caretrace.keys.keyfile import load_key_file
from tests.support.clinical_files import ccd, cda_allergy, letter
from tests.support.operated_nodes import Operated
from tests.support.program import PROGRAM, caretrace, environment
from tests.support.terminal import terminal

pytestmark = pytest.mark.slow


def test_a_new_passphrase_is_asked_for_twice_and_never_shown(tmp_path: Path) -> None:
    with terminal("key", "new", "pia", folder=tmp_path) as screen:
        screen.wait_for("New passphrase of pia")
        screen.type_unseen("hunter2\n")
        screen.wait_for("The same again")
        screen.type_unseen("hunter2\n")
        code = screen.end()

    file = load_key_file(tmp_path / ".caretrace-wallet" / "pia.key")
    assert code == 0
    assert "hunter2" not in screen.seen
    assert set(file.open_secrets(b"hunter2")) == {"signing", "sealing"}


def test_a_founder_sees_all_keys_of_a_draft_and_can_decline_to_sign(tmp_path: Path) -> None:
    caretrace("init", "--name", "north", "--home", "north", "--no-passphrase", folder=tmp_path)
    caretrace("found", "north/card.json", "--allow-fewer-than-four", folder=tmp_path)

    with terminal("found", "sign", "--key", "north-organisation.key", folder=tmp_path) as screen:
        screen.wait_for("Sign this for north?")
        shown = screen.seen
        screen.type("n\n")
        code = screen.end()

    assert load_key_file(tmp_path / "north/keys/node.key").public["node"].hex() in shown
    assert (code, (tmp_path / "genesis.json").exists()) == (1, False)


def test_two_passphrases_that_differ_make_no_key(tmp_path: Path) -> None:
    with terminal("key", "new", "pia", folder=tmp_path) as screen:
        screen.wait_for("New passphrase")
        screen.type_unseen("hunter2\n")
        screen.wait_for("The same again")
        screen.type_unseen("hunter3\n")
        code = screen.end()

    assert code == 1
    assert "passphrase.differs" in screen.seen
    assert not list(tmp_path.rglob("*.key"))


@pytest.mark.parametrize("how", ["Ctrl-C", "Ctrl-D"])
@pytest.mark.parametrize("prompt", ["New passphrase", "The same again"])
def test_whoever_leaves_at_a_prompt_leaves_nothing_behind(tmp_path: Path, how: str, prompt: str) -> None:
    with terminal("init", "--name", "north", "--home", "north", folder=tmp_path) as screen:
        screen.wait_for("New passphrase")
        if prompt == "The same again":
            screen.type_unseen("hunter2\n")
            screen.wait_for(prompt)
        screen.type_unseen("\x03" if how == "Ctrl-C" else "\x04")
        code = screen.end()

    assert code == 130
    assert "interrupted" in screen.seen
    assert "Traceback" not in screen.seen
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(("typed", "years"), [("ten\n10\n", 10), ("\n", None)])
def test_init_asks_for_the_retention_when_the_home_is_complete(tmp_path: Path, typed: str, years: int | None) -> None:
    with terminal("init", "--name", "north", "--home", "north", folder=tmp_path) as screen:
        for prompt in ("of the node", "The same again", "of the organisation", "The same again"):
            screen.wait_for(prompt)
            screen.seen = ""
            screen.type_unseen("hunter2\n")
        screen.wait_for("how many years")
        assert (tmp_path / "north" / "card.json").exists()
        screen.type(typed)
        assert screen.end() == 0

    assert tomllib.loads((tmp_path / "north" / "config.toml").read_text()).get("retain_years") == years


def test_a_terminal_has_colours(tmp_path: Path) -> None:
    subprocess.run(
        [*PROGRAM, "key", "new", "pia", "--no-passphrase"], cwd=tmp_path, env=environment(tmp_path), check=True
    )

    with terminal("key", "list", folder=tmp_path) as coloured:
        coloured.end()

    assert "\x1b[1m" in coloured.seen


def test_a_record_that_would_command_the_terminal_is_shown_harmless_and_kept_as_it_is_elsewhere(
    network: Operated,
) -> None:
    content = "clear\x1b[2J\x07 the\tscreen, \u202e and go on\r\n"
    path = network.folder / "note.txt"
    path.write_bytes(content.encode())
    added = network.ask("record", "add", str(path), "--patient", "pia", "--category", "note", "--node", "north")
    get = ("record", "get", added["record"], "--as", "pia", "--purpose", "PATRQT", "--node", "north")

    with terminal(*get, folder=network.folder, more={"CARETRACE_TESTNET": str(network.folder)}) as opened:
        assert opened.end() == 0

    assert "clear?[2J? the screen, ? and go on" in " ".join(opened.seen.split())
    assert not any(character in opened.seen for character in "\x07\u202e")
    assert network.run(*get).stdout_bytes == content.encode()


def test_the_first_import_asks_whether_the_person_in_the_file_is_the_patient(network: Operated) -> None:
    person = {"resourceType": "Patient", "id": "k-100", "name": [{"given": ["Ives"]}], "birthDate": "1961-04-02"}
    entry = [{"resource": each} for each in (person, {"resourceType": "Condition"})]
    path = network.folder / "bundle.json"
    path.write_text(json.dumps({"resourceType": "Bundle", "entry": entry}))
    places = {"CARETRACE_TESTNET": str(network.folder), "CARETRACE_WALLET": str(network.folder / "wallet")}
    command = ("record", "import", str(path), "--patient", "pia", "--node", "north")

    with terminal(*command, folder=network.folder, more=places) as opened:
        opened.wait_for("no MRN of the patient yet. Is this pia?")
        assert "The file is about Ives, born 1961-04-02, number k-100, but" in opened.seen
        opened.type("n\n")
        assert opened.end() == 1

    assert network.ask("record", "list", "--patient", "pia", "--node", "north")["records"] == []


def test_a_record_with_a_shortened_id_is_erased_only_once_its_patient_has_seen_which(network: Operated) -> None:
    path = network.folder / "note.txt"
    path.write_text("private")
    added = network.ask("record", "add", str(path), "--patient", "pia", "--category", "note", "--node", "north")
    record: str = added["record"]
    places = {"CARETRACE_TESTNET": str(network.folder), "CARETRACE_WALLET": str(network.folder / "wallet")}

    with terminal(
        "record", "erase", record[:6], "--as", "pia", "--node", "north", folder=network.folder, more=places
    ) as it:
        it.wait_for("Erase it permanently?")
        it.type("\n")
        assert it.end() == 1

    assert record in it.seen
    assert network.ask("record", "erasure", record, "--node", "north")["status"] == "not-requested"

    # Scripts name the whole id, and nobody may be there to answer.
    with terminal(
        "record", "erase", record, "--as", "pia", "--node", "north", folder=network.folder, more=places
    ) as it:
        assert it.end() == 0
    assert network.ask("record", "erasure", record, "--node", "north")["status"] != "not-requested"


def add_summary(network: Operated) -> tuple[str, str]:
    """Return a new document of Pia, and the allergy that was converted from it."""
    path = network.folder / "summary.xml"
    path.write_bytes(ccd(("48765-2", cda_allergy("Heparin"))))
    added = network.ask("record", "add", str(path), "--patient", "pia", "--category", "document", "--node", "north")
    return added["record"], added["derived"][0]["record"]


@pytest.mark.slow
def test_erasing_a_derived_record_offers_to_erase_its_original(network: Operated) -> None:
    original, allergy = add_summary(network)
    places = {"CARETRACE_TESTNET": str(network.folder), "CARETRACE_WALLET": str(network.folder / "wallet")}

    with terminal(
        "record", "erase", allergy[:9], "--as", "pia", "--node", "north", folder=network.folder, more=places
    ) as it:
        it.wait_for("Erase them too")
        it.type("y\n")
        it.wait_for("Erase it permanently?")
        it.type("y\n")
        assert it.end() == 0

    assert network.ask("record", "erasure", original, "--node", "north")["requested"]


@pytest.mark.slow
def test_a_script_erases_an_original_only_with_the_option(network: Operated) -> None:
    original, allergy = add_summary(network)
    command = ("record", "erase", allergy, "--as", "pia", "--node", "north")

    assert network.ask(*command)["originals"] == [original]
    assert [each["record"] for each in network.ask(*command, "--with-originals")["records"]] == [original]


def test_erasing_a_letter_offers_to_erase_the_one_that_it_replaces(network: Operated) -> None:
    replaces = {"relatesTo": [{"code": "replaces", "target": {"reference": "DocumentReference/draft"}}]}
    letters = [
        letter(name.encode(), contentType="text/plain") | {"id": name, "subject": {"reference": "Patient/p"}}
        for name in ("draft", "final")
    ]
    path = network.folder / "letters.json"
    entries = [
        {"resource": each} for each in ({"resourceType": "Patient", "id": "p"}, letters[0], letters[1] | replaces)
    ]
    path.write_text(json.dumps({"resourceType": "Bundle", "type": "collection", "entry": entries}))
    imported = network.ask("record", "import", str(path), "--patient", "pia", "--node", "north")
    draft, final = (row["record"] for row in imported["records"])
    places = {"CARETRACE_TESTNET": str(network.folder), "CARETRACE_WALLET": str(network.folder / "wallet")}

    with terminal("record", "erase", final, "--as", "pia", "--node", "north", folder=network.folder, more=places) as it:
        it.wait_for("[y/N]")
        it.type("y\n")
        assert it.end() == 0

    assert network.ask("record", "erasure", draft, "--node", "north")["requested"]
