"""What a refused outcome says, by the protocol version of its block."""

import pytest

from caretrace.protocol.access import AccessDenied
from caretrace.protocol.block import OUTCOME, Outcome, Refused, RefusedFor
from caretrace.protocol.codec import encode
from caretrace.protocol.refusals import REFUSALS, explain, refusal_of
from node.ledger.contracts.rule import ContractError
from node.ledger.execution.transition import events_of_refusal
from tests.support.json_views import show_events

DENIED = AccessDenied(b"r" * 32, b"p" * 32, b"q" * 32, "north", "TREAT")


def test_an_outcome_of_version_0_says_its_field_and_the_words_of_that_version() -> None:
    error = ContractError("team.too_many", "team", most=8)

    assert events_of_refusal(error, "consent.change_care_team", 0) == (Refused("team", "at most 8 for one patient"),)


def test_an_outcome_of_version_1_says_its_field_and_facts_and_no_words() -> None:
    error = ContractError("product.not_holder", "holding", shipped=bytes(32).hex())

    events = events_of_refusal(error, "product.pack", 1)

    assert events == (RefusedFor("holding", (("shipped", "00" * 32),)),)
    outcome = Outcome("transaction", bytes(32), error.code, events)
    assert OUTCOME.decode(encode(outcome)) == outcome


def test_what_the_patient_is_told_of_a_refusal_stands_before_it() -> None:
    denied = ContractError("record.erased", "record", events=(DENIED,))

    assert events_of_refusal(denied, "access.request", 0)[0] == DENIED
    assert events_of_refusal(denied, "access.request", 1) == (DENIED, RefusedFor("record", ()))


def test_a_denied_reading_says_nothing_else_in_version_0() -> None:
    denied = ContractError("consent.denied", events=(DENIED,))

    assert events_of_refusal(denied, "access.request", 0) == (DENIED,)
    assert events_of_refusal(denied, "access.request", 1) == (DENIED, RefusedFor("", ()))


def test_a_long_field_is_cut_to_what_an_outcome_may_hold() -> None:
    error = ContractError("record.not_found", "provisions." * 30 + "records[0]")

    assert [len(events_of_refusal(error, "consent.grant", version)[0].field) for version in (0, 1)] == [256, 256]


@pytest.mark.parametrize("version", [0, 1])
def test_a_refusal_is_shown_in_one_form_whichever_version_wrote_it(version: int) -> None:
    error = ContractError("team.too_many", "team", most=8)
    events = events_of_refusal(error, "consent.change_care_team", version)

    (shown,) = show_events(Outcome("transaction", bytes(32), error.code, events))

    assert (shown["kind"], shown["field"]) == ("refused", "team")
    assert shown["detail"].startswith(f"{REFUSALS['team.too_many'].words} (")
    assert "8" in shown["detail"]
    assert shown.get("data") == (None if version == 0 else {"most": 8})


def test_a_code_of_a_newer_program_is_shown_as_unknown() -> None:
    newer = Outcome("transaction", bytes(32), "team.forbidden", (RefusedFor("team", (("most", 8),)),))

    assert "team.forbidden" not in REFUSALS
    assert explain(newer) == ("team", refusal_of("team.forbidden").words)
