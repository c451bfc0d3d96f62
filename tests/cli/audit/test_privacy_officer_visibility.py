"""A privacy officer at south has no key of pia, a patient of north."""

from pathlib import Path

from tests.support.operated_nodes import Operated


def test_an_officer_sees_what_concerns_their_hospital_and_is_told_so(network: Operated, tmp_path: Path) -> None:
    pia = network.ask("key", "show", "pia")["did"]
    own = network.ask("consent", "grant", "--patient", "pia", "--to", "north", "--purpose", "TREAT", "--node", "north")
    ours = network.ask("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    officer = ("--wallet", str(tmp_path / "officer"), "--node", "south")
    listing = ("consent", "list", "--patient", pia)

    limited = network.ask(*listing, *officer)
    whole = network.ask(*listing, *officer, "--whole-ledger")
    with_her_key = network.ask(*listing, "--node", "south")
    trail = network.run("audit", "patient", pia, "--format", "csv", *officer)
    hidden = network.refusal("consent", "show", own["consent"], *officer, exit_code=5)

    assert ([each["consent"] for each in limited["consents"]], limited["only_for"]) == ([ours["consent"]], "south")
    assert (len(whole["consents"]), "only_for" in whole, with_her_key) == (2, False, whole)
    assert (len(trail.stdout.splitlines()), "--whole-ledger" in trail.stderr) == (2, True)
    assert (hidden["code"], "--whole-ledger" in hidden["hint"]) == ("consent.not_found", True)
    assert "only what concerns south." in trail.stderr


def test_the_note_says_that_keys_in_the_wallet_show_more(network: Operated) -> None:
    audit = network.run("audit", "member", "north", "--node", "south")

    assert "only what concerns south, or people in your wallet." in audit.stderr
