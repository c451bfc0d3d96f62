from itertools import count

import pytest

from caretrace.client.times import rfc3339_from_ms
from tests.support.operated_nodes import Operated

pytestmark = pytest.mark.slow

WAIT_MS = 7 * 24 * 3600 * 1000
NOTES = count()


@pytest.fixture
def friends(network: Operated) -> Operated:
    """Dora is registered at south, Emil at north."""
    for name, node in (("dora", "south"), ("emil", "north")):
        network.ask("key", "new", name, "--no-passphrase")
        network.ask("patient", "register", "--as", name, "--node", node)
    return network


def delegate(network: Operated, *scopes: str) -> None:
    options = [option for scope in scopes for option in ("--scope", scope)]
    network.ask("patient", "delegate", "--to", "dora", *options, "--until", "30d", "--as", "pia", "--node", "north")


def test_a_daughter_grants_for_her_father_and_the_trail_says_so(friends: Operated) -> None:
    network = friends
    grant = (
        "consent",
        "grant",
        "--patient",
        "pia",
        "--to",
        "ben",
        "--purpose",
        "TREAT",
        "--as",
        "dora",
        "--node",
        "south",
    )
    before = network.refusal(*grant, exit_code=4)
    delegate(network, "consent")

    granted = network.ask(*grant)
    listed = network.ask("patient", "delegates", "pia", "--node", "north")["delegates"]
    trail = network.ask("audit", "patient", "pia", "--node", "north")["entries"]

    assert before["code"] == "delegation.not_given"
    did = {name: network.ask("key", "show", name)["did"] for name in ("pia", "dora")}
    assert [(each["delegate"], each["scopes"]) for each in listed] == [(did["dora"], ["consent"])]
    line = next(line for line in trail if line["consent"] == granted["consent"])
    assert (line["actor"], line["for"]) == (did["dora"], did["pia"])
    end = ("patient", "end-delegation", "--patient", "pia", "--to", "dora", "--as", "dora", "--node", "south")
    assert network.ask(*end)["status"] == "ok"
    assert network.refusal(*grant, exit_code=4)["code"] == "delegation.not_given"
    assert network.ask("patient", "delegates", "pia", "--node", "north")["delegates"] == []


def test_a_delegate_reads_in_the_patients_place_until_it_ends(friends: Operated) -> None:
    network = friends
    path = network.folder / "result.json"
    out = network.folder / "read.json"
    path.write_text('{"resourceType": "Observation"}')
    add = ("record", "add", str(path), "--patient", "pia", "--category", "laboratory", "--node", "north")
    record = network.ask(*add)["record"]
    get = ("record", "get", record, "--as", "dora", "--purpose", "FAMRQT", "--node", "south", "--out", str(out))

    before = network.refusal(*get, exit_code=4)
    delegate(network, "read")
    read = network.ask(*get)

    assert before["code"] == "identity.not_practitioner"
    assert "delegation with the scope read, and an earlier one may have ended" in before["hint"]
    assert out.read_bytes() == path.read_bytes()
    assert read["consent"] is None
    trail = network.ask("audit", "patient", "pia", "--node", "north")["entries"]
    line = next(line for line in trail if line["action"] == "read" and line["outcome"] == "ok")
    assert line["for"] == network.ask("key", "show", "pia")["did"]


def test_a_recovery_waits_grants_nothing_meanwhile_and_ends_when_the_key_is_not_lost(friends: Operated) -> None:
    network = friends
    recover = ("patient", "recover")
    network.ask(*recover, "set", "--party", "dora", "--party", "emil", "--as", "pia", "--node", "north")
    pia = network.ask("key", "show", "pia")["did"]
    new = network.ask("key", "new", "pia-new", "--no-passphrase")["did"]
    finish = (*recover, "finish", pia, "--as", "pia-new", "--node", "north")

    network.ask(*recover, "start", pia, "--new-key", new, "--as", "dora", "--node", "south")
    network.ask(*recover, "confirm", pia, "--new-key", new, "--as", "emil", "--node", "north")
    shown = network.ask(*recover, "show", pia, "--node", "south")
    too_soon = network.refusal(*finish, exit_code=4)
    granting = ("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    meanwhile = network.refusal(*granting, exit_code=4)

    (case,) = shown["under_way"]
    assert (case["started_by"], case["confirmed_by"]) == tuple(
        network.ask("key", "show", name)["did"] for name in ("dora", "emil")
    )
    assert too_soon["code"] == "recovery.too_soon"
    assert meanwhile["code"] == "recovery.under_way"
    assert network.ask("key", "show", "pia-new")["did"] == new
    assert network.ask(*recover, "object", "--as", "pia", "--node", "north")["status"] == "ok"
    assert network.refusal(*finish, exit_code=5)["code"] == "recovery.not_found"
    assert network.ask(*granting)["status"] == "ok"


def test_two_people_who_both_name_the_new_key_learn_that_one_must_confirm_it(friends: Operated) -> None:
    network = friends
    recover = ("patient", "recover")
    network.ask(*recover, "set", "--party", "dora", "--party", "emil", "--as", "pia", "--node", "north")
    new = network.ask("key", "new", "pia-new", "--no-passphrase")["did"]

    first = network.run(*recover, "start", "pia", "--new-key", new, "--as", "dora", "--node", "south").stderr
    second = network.run(*recover, "start", "pia", "--new-key", new, "--as", "emil", "--node", "north").stderr

    assert "a second person, from another hospital, confirms this key" in first
    assert "dora named this key before you" in second
    shown = network.run(*recover, "show", "pia", "--node", "north").stdout
    assert "dora, emil" in shown
    assert "did:" not in shown
    command = second[second.index("caretrace patient recover confirm") :].split()[1:]
    assert network.ask(*command, "--node", "north")["finishes"]


def test_a_patient_who_lost_her_key_goes_on_with_another(friends: Operated) -> None:
    network = friends
    recover = ("patient", "recover")
    network.ask(*recover, "set", "--party", "dora", "--party", "emil", "--as", "pia", "--node", "north")
    pia = network.ask("key", "show", "pia")["did"]
    (network.folder / "wallet" / "pia.key").unlink()
    rotating = network.folder / "wallet" / "pia.next"
    rotating.write_bytes(b"the only copy of keys that an interrupted rotation has made")
    new = network.ask("key", "new", "pia", "--no-passphrase")["did"]
    network.ask(*recover, "start", pia, "--new-key", new, "--as", "dora", "--node", "south")
    network.ask(*recover, "confirm", pia, "--new-key", new, "--as", "emil", "--node", "north")
    network.chain.time_ms += WAIT_MS
    finish = (*recover, "finish", pia, "--as", "pia", "--node", "north")

    finished = network.ask(*finish)
    again = network.ask(*finish)

    assert finished["status"] == "ok"
    assert "transaction" not in again
    assert rotating.exists()
    assert network.ask("key", "show", "pia")["did"] == pia != new
    granting = ("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    assert network.ask(*granting)["status"] == "ok"


def test_a_patient_sees_until_when_others_may_because_6m_are_six_minutes(friends: Operated) -> None:
    network = friends
    until = ("--until", "6m", "--as", "pia", "--node", "north")

    granted = network.ask("consent", "grant", "--to", "ben", "--purpose", "TREAT", *until)
    excluded = network.ask("consent", "exclude", "--to", "south", *until)
    delegated = network.ask("patient", "delegate", "--to", "dora", "--scope", "read", *until)

    soon = rfc3339_from_ms(network.chain.time_ms + 3600 * 1000)
    assert max(each["until"] for each in (granted, excluded, delegated)) < soon


def test_a_daughter_ends_her_mothers_consent_from_a_wallet_with_her_own_key_only(friends: Operated) -> None:
    network = friends
    scopes = ("--scope", "consent", "--until", "30d")
    network.ask("patient", "delegate", "--to", "dora", *scopes, "--as", "pia", "--node", "north")
    granted = network.ask("consent", "grant", "--to", "ben", "--purpose", "TREAT", "--as", "pia", "--node", "north")
    own = {"CARETRACE_WALLET": str(network.folder / "own")}
    network.run("key", "import", str(network.folder / "wallet" / "dora.key"), environment=own)

    revoked = network.run("consent", "revoke", granted["consent"], "--node", "south", environment=own)

    assert revoked.exit_code == 0, revoked.output
    assert network.ask("consent", "show", granted["consent"], "--node", "north")["status"] == "revoked"


def hide_hiv(network: Operated, *options: str) -> str:
    exclude = ("consent", "exclude", "--patient", "pia", "--sensitivity", "HIV", "--node", "north")
    return network.ask(*exclude, *options)["exclusion"]


def what_dora_reads(network: Operated) -> list[str]:
    """Pia gets two new records, and Dora tries to read each."""
    read = []
    for label in ("HIV", "N"):
        path = network.folder / "note.txt"
        path.write_text(f"Note {next(NOTES)}.")
        added = network.ask("record", "add", str(path), "--patient", "pia", "--sensitivity", label, "--node", "north")
        get = ("record", "get", added["record"], "--as", "dora", "--purpose", "FAMRQT", "--node", "south")
        if network.run(*get, "--out", str(network.folder / added["record"])).exit_code == 0:
            read.append(label)
    return read


@pytest.mark.parametrize("is_delegate_first", [True, False])
def test_nobody_includes_her_delegate_until_she_ends_the_exclusion(friends: Operated, is_delegate_first: bool) -> None:
    if is_delegate_first:
        delegate(friends, "read")
    exclusion = hide_hiv(friends)
    delegate(friends, "read", "consent")
    assert what_dora_reads(friends) == ["N"]

    friends.ask("consent", "end-exclusion", exclusion, "--as", "pia", "--node", "north")

    assert what_dora_reads(friends) == ["HIV", "N"]


def test_an_imported_exclusion_of_everybody_binds_her_delegate(friends: Operated) -> None:
    exclusion = hide_hiv(friends)
    document = friends.folder / "consent.json"
    document.write_text(friends.run("consent", "show", exclusion, "--format", "fhir", "--node", "north").stdout)
    friends.ask("consent", "end-exclusion", exclusion, "--as", "pia", "--node", "north")
    delegate(friends, "read")

    friends.ask("consent", "import", str(document), "--node", "north")

    assert what_dora_reads(friends) == ["N"]


def test_a_carer_whom_she_excepts_reads_everything_also_after_a_renewal(friends: Operated) -> None:
    hide_hiv(friends)
    appoint = ("patient", "delegate", "--to", "dora", "--scope", "read", "--until", "9d", "--as", "pia")
    friends.ask(*appoint, "--with-hidden", "--node", "north")
    hide_hiv(friends, "--emergency", "--except", "dora")

    delegate(friends, "read")

    assert what_dora_reads(friends) == ["HIV", "N"]


def test_what_she_hides_from_her_delegate_by_name_outlasts_the_exclusion_of_everybody(friends: Operated) -> None:
    delegate(friends, "read")
    exclusion = hide_hiv(friends)
    hide_hiv(friends, "--to", "dora")

    friends.ask("consent", "end-exclusion", exclusion, "--as", "pia", "--node", "north")

    assert what_dora_reads(friends) == ["N"]
