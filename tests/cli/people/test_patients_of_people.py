"""Commands that list somebody's patients: those who let them in, and those for whom they act."""

from tests.support.operated_nodes import Operated


def test_a_practitioner_lists_who_lets_them_in_and_until_when(network: Operated) -> None:
    listing = ("practitioner", "patients", "ben", "--node", "south")
    before = network.run(*listing).output
    grant = ("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    network.ask(*grant, "--until", "2040-01-31")
    until = network.run(*listing).output
    network.ask(*grant)

    listed = network.ask(*listing)
    shown = network.run(*listing).output

    assert "no patients" in before
    assert "until 2040-01-31T23:59:59Z" in until
    assert "until it is revoked" in shown
    assert "pia" in shown
    (patient,) = listed["patients"]
    assert (patient["patient"], patient["until"], listed["recent"]) == (
        network.ask("key", "show", "pia")["did"],
        None,
        [],
    )


def test_who_acts_for_a_patient_lists_for_whom_and_in_what(network: Operated) -> None:
    scopes = ("--scope", "read", "--scope", "consent", "--until", "30d")
    network.ask("patient", "delegate", "--to", "ben", *scopes, "--as", "pia", "--node", "north")

    listed = network.ask("patient", "represented-by", "ben", "--node", "south")
    shown = network.run("patient", "represented-by", "ben", "--node", "south").output

    assert [(each["scopes"], each["requests"]) for each in listed["patients"]] == [(["read", "consent"], 0)]
    assert "pia" in shown
