import pytest

from tests.support.operated_nodes import Operated

STUDY = ("study", "register", "--permission", "GRU", "--category", "laboratory", "--until", "30d")


@pytest.mark.parametrize(
    ("arguments", "exit_code", "code"),
    [
        (("patient", "register", "--as", "pia", "--node", "north"), 1, "identity.already_registered"),
        (("patient", "recover", "object", "--as", "nobody", "--node", "north"), 5, "keyfile.not_found"),
        (("patient", "show", "zoe", "--node", "north"), 5, "name.not_found"),
        (("record", "show", "r-aaaaa", "--node", "north"), 5, "record.not_found"),
        (("record", "show", "c-aaaaa", "--node", "north"), 2, "usage"),
        (("record", "show", "r-…", "--node", "north"), 2, "usage"),
        (("receipt", "get", "…", "--node", "north"), 2, "usage"),
        (("audit", "disclosures", "pia", "--by", "nort", "--node", "north"), 5, "member.unknown"),
        (("audit", "patient", "pia", "--format", "csv", "--json", "--node", "north"), 2, "usage"),
        (("audit", "disclosures", "pia", "--format", "csv", "--json", "--node", "north"), 2, "usage"),
        (("receipt", "get", "00000000", "--node", "north"), 5, "transaction.not_found"),
        (("receipt", "get", "xyz", "--node", "north"), 2, "usage"),
        (("ledger", "tx", "f" * 64, "--node", "north"), 5, "tx.not_found"),
        (("ledger", "block", "1000", "--node", "north"), 5, "block.not_found"),
        (("ledger", "block", "-1", "--node", "north"), 2, "usage"),
        (("consent", "revoke", "c-aaaaa", "--node", "north"), 5, "consent.not_found"),
        (("consent", "team", "show", "t-aaaaa", "--node", "north"), 5, "team.not_found"),
        (("practitioner", "revoke", "pia", "--node", "north"), 4, "identity.not_practitioner"),
        (("practitioner", "revoke", "ben", "--node", "north"), 4, "identity.other_member"),
        (("study", "approve", "s-aaaaa", "--protocol", "none.pdf", "--node", "north"), 5, "study.not_found"),
        ((*STUDY, "--protocol", "none.pdf", "--node", "north"), 5, "file.not_found"),
        (("status", "--node", "nowhere"), 2, "usage"),
        (("audit", "patient", "did:key:zzz", "--node", "north"), 2, "did.malformed"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, tuple) else str(value),
)
def test_what_cannot_be_done_is_refused_by_a_stable_code(
    shared: Operated, arguments: tuple[str, ...], exit_code: int, code: str
) -> None:
    assert shared.refusal(*arguments, exit_code=exit_code)["code"] == code


def test_who_types_an_id_as_a_guide_leaves_it_open_is_told_where_it_stands(shared: Operated) -> None:
    for command, shown_by in (
        (("consent", "revoke", "c-…"), "caretrace consent list --patient PATIENT"),
        (("record", "show", "r-…"), "caretrace record list --patient PATIENT"),
        (("receipt", "get", "…"), "caretrace audit patient PATIENT"),
    ):
        assert shown_by in shared.refusal(*command, "--node", "north", exit_code=2)["hint"]


def test_the_letter_case_of_ids_and_hospitals_does_not_matter(shared: Operated) -> None:
    # Without --from, the period begins six years before the second of the request.
    disclosed = ("audit", "disclosures", "pia", "--from", "2026-01-01", "--by")

    refused = shared.refusal("record", "show", " R-AAAAA", "--node", "North", exit_code=5)

    # The first letter of an id also says what it is.
    other_kinds = [("consent", "show", "X-AAAAA"), ("access", "show", "A-AAAAA"), ("receipt", "get", "E-AAAAA")]
    not_found = [shared.refusal(*command, "--node", "north", exit_code=5)["code"] for command in other_kinds]
    shown = shared.ask("members", "show", "North", "--node", "north")

    assert refused["code"] == "record.not_found"
    assert not_found == ["exclusion.not_found", "access.not_found", "evidence.not_found"]
    assert shown["name"] == "north"
    assert shared.ask(*disclosed, "NORTH", "--node", "north") == shared.ask(*disclosed, "north", "--node", "north")


@pytest.mark.parametrize(
    ("limits", "code"),
    [
        (("--to", "ben", "--purpose", "FUN"), "purpose.unknown"),
        (("--to", "ben", "--purpose", "TREAT", "--category", "gossip"), "category.unknown"),
        (("--to", "ben", "--purpose", "TREAT", "--except", "SECRET"), "sensitivity.unknown"),
        (("--to", "ben", "--purpose", "TREAT", "--from", "2d", "--until", "1d"), "usage"),
        (("--to", "south/wizard", "--purpose", "TREAT"), "usage"),
        (("--to", "ben"), "usage"),
        (("--purpose", "TREAT"), "usage"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, tuple) else "",
)
def test_a_grant_that_cannot_be_meant_is_refused_before_anything_is_sent(
    shared: Operated, limits: tuple[str, ...], code: str
) -> None:
    height = shared.ask("ledger", "status", "--node", "north")["height"]

    refused = shared.refusal("consent", "grant", "--patient", "pia", *limits, "--node", "north", exit_code=2)

    assert refused["code"] == code
    assert shared.ask("ledger", "status", "--node", "north")["height"] == height


@pytest.mark.parametrize(
    ("option", "values"),
    [
        ("--to", ("ben", "dora")),
        ("--category", ("laboratory", "imaging")),
        ("--purpose", ("TREAT", "COC")),
        ("--action", ("read", "share")),
    ],
)
def test_values_joined_with_commas_are_answered_with_how_to_repeat_the_option(
    shared: Operated, option: str, values: tuple[str, str]
) -> None:
    others = [name for name in ("--to=ben", "--purpose=TREAT") if not name.startswith(option)]

    refused = shared.refusal(
        *("consent", "grant", "--patient", "pia", option, ",".join(values), *others, "--node", "north"), exit_code=2
    )

    assert f"{option} {values[0]} {option} {values[1]}" in refused["message"] + refused.get("hint", "")


def test_an_unknown_purpose_is_answered_with_the_codes_that_mean_it(shared: Operated) -> None:
    typed = ("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "family")

    assert "FAMRQT (family requested)" in shared.refusal(*typed, "--node", "north", exit_code=2)["hint"]


def test_an_exception_in_words_is_answered_with_the_code_that_means_it(shared: Operated) -> None:
    typed = ("consent", "try", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north", "--except")

    refused = shared.refusal(*typed, "psychiatry", exit_code=5)

    assert "PSY (psychiatry disorder)" in refused["hint"]
    assert shared.ask(*typed, "SOUTH") == shared.ask(*typed, "south")
