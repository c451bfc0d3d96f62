"""The list of a patient's consents says what each permits or shuts out, in words of the patient."""

import pytest

from tests.support.operated_nodes import Operated


def line(network: Operated, made: str) -> str:
    """The line of a consent in the list, without its id, with single blanks."""
    listed = network.run("consent", "list", "--patient", "pia", "--node", "north").stdout
    (found,) = [line for line in listed.splitlines() if line.startswith(made)]
    return " ".join(found.split()[1:])


@pytest.mark.parametrize(
    ("command", "shown"),
    [
        ("exclude --sensitivity spi", "active deny everyone all all labelled SPI - -"),
        ("exclude --category Genetics --except south", "active deny everyone all genetics not south - -"),
        ("exclude --to south --emergency", "active deny south all all in emergencies too - -"),
        ("grant --to ben --purpose treat --except psy", "active permit ben TREAT all not labelled PSY - -"),
        ("grant --to south --purpose TREAT --except ben", "active permit south TREAT all not ben - -"),
        ("grant --to west --purpose TREAT --action share", "active permit west TREAT all to share - -"),
        (
            "grant --to ben --purpose TREAT --records-from 2019 --records-until 2020-06",
            "active permit ben TREAT all records of 2019-01-01 to 2020-06-30 - -",
        ),
    ],
)
def test_a_line_names_labels_days_and_exceptions(shared: Operated, command: str, shown: str) -> None:
    word, *options = command.split()

    answer = shared.ask("consent", word, "--patient", "pia", *options, "--node", "north")

    assert line(shared, answer["exclusion" if word == "exclude" else "consent"]) == shown


def test_who_revokes_a_consent_that_was_granted_twice_is_told_of_the_other(shared: Operated) -> None:
    shared.ask("key", "new", "ute", "--no-passphrase")
    shared.ask("patient", "register", "--as", "ute", "--node", "north")
    grant = ("consent", "grant", "--patient", "ute", "--purpose", "TREAT", "--node", "north", "--to")
    first, second = (shared.ask(*grant, "ben")["consent"] for _ in range(2))
    of_others = shared.ask(*grant, "west")["consent"]

    revoked = shared.ask("consent", "revoke", first, "--node", "north")
    shown = shared.run("consent", "revoke", of_others, "--node", "north")
    last = shared.ask("consent", "revoke", second, "--node", "north")

    (still,) = revoked["still_granted"]
    assert (still["consent"], last["still_granted"]) == (second, [])
    assert f"caretrace consent revoke {second} --as ute --node north" in still["end_with"]
    assert second not in shown.stdout


def test_who_ends_an_exclusion_that_was_made_twice_is_told_of_the_other(shared: Operated) -> None:
    exclude = ("consent", "exclude", "--patient", "pia", "--node", "north", "--to", "east")
    first, second = (shared.ask(*exclude)["exclusion"] for _ in range(2))

    ended, last = (shared.ask("consent", "end-exclusion", each, "--node", "north") for each in (first, second))

    to_end = {each["exclusion"]: each["end_with"] for each in ended["still_excluded"]}
    assert f"caretrace consent end-exclusion {second} --as pia --node north" in to_end[second]
    assert second not in {each["exclusion"] for each in last["still_excluded"]}


def test_capitals_do_not_matter_in_what_is_no_persons_name(shared: Operated) -> None:
    grant = (
        "consent",
        "grant",
        "--patient",
        "pia",
        "--to",
        "South/Physician",
        "--action",
        "Read",
        "--purpose",
        "treat",
    )

    made = shared.ask(*grant, "--node", "north")["consent"]

    assert line(shared, made) == "active permit south/physician TREAT all - - -"


def test_an_exclusion_is_ended_and_a_consent_revoked_and_each_command_names_the_other(shared: Operated) -> None:
    revoke = shared.refusal("consent", "revoke", "x-mfrgg", "--as", "pia", "--node", "north", exit_code=2)
    end = shared.refusal("consent", "end-exclusion", "c-mfrgg", "--as", "pia", "--node", "north", exit_code=2)

    assert "caretrace consent end-exclusion x-mfrgg" in revoke["hint"]
    assert "caretrace consent revoke c-mfrgg" in end["hint"]
