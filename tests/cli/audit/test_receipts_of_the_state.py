from pathlib import Path

import pytest

from tests.support.operated_nodes import Operated


def test_what_stands_in_the_ledger_and_what_does_not_is_proven_without_any_node(
    shared: Operated, tmp_path: Path
) -> None:
    files = [str(tmp_path / name) for name in ("pia.receipt", "nobody.receipt")]
    pia = shared.ask("receipt", "state", "person", "pia", "--node", "south", "--out", files[0])
    shared.ask("receipt", "state", "member", "nobody", "--node", "south", "--out", files[1])

    verify = ("receipt", "verify", "--genesis", str(shared.genesis_file))
    there, absent = (shared.ask(*verify, file) for file in files)

    assert (there["present"], absent["present"], absent["value"]) == (True, False, None)
    assert (there["fields"][:2], there["value"]) == (["patient", "north"], pia["value"])
    assert len(there["signers"]) == there["quorum"] == 3


def test_proofs_from_one_block_get_a_file_each(
    shared: Operated, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)

    kept = {name: shared.ask("receipt", "state", "person", name, "--node", "north") for name in ("pia", "ben")}

    verify = ("receipt", "verify", "--genesis", str(shared.genesis_file))
    assert {name: shared.ask(*verify, each["file"])["key"] for name, each in kept.items()} == {
        name: each["key"] for name, each in kept.items()
    }


def test_whatever_has_an_id_is_asked_for_by_it_even_if_there_is_none(shared: Operated, tmp_path: Path) -> None:
    consent = "c-tlkfio3oun7ktzt3zz6m2nyyhk2h4mzuhigkclqmp4bz4cmaiufq"
    state = ("receipt", "state", "--node", "north", "--out", str(tmp_path / "x.receipt"))

    absent = shared.ask(*state, "consent", consent)
    uses = shared.ask(*state, "uses", consent, "ben")
    whole = shared.ask(*state, "key", b"members/".hex())

    assert not absent["present"]
    assert bytes.fromhex(absent["key"]).startswith(b"consent/")
    assert len(bytes.fromhex(uses["key"])) == len(b"uses/") + 64
    assert whole["fields"] == ["east", "north", "south", "west"]


@pytest.mark.parametrize(
    ("names", "words"),
    [
        (("uses", "c-abc"), "uses takes these arguments: CONSENT PERSON"),
        (("members", "north"), "members takes these arguments: none"),
        (("key", "no digits"), "give one state key of up to 512 hexadecimal digits"),
        (("key",), "give one state key of up to 512 hexadecimal digits"),
    ],
)
def test_what_names_nothing_is_refused_before_any_node_is_asked(
    shared: Operated, names: tuple[str, ...], words: str
) -> None:
    assert shared.refusal("receipt", "state", *names, exit_code=2)["message"] == words
