import ast
import re
from pathlib import Path

import pytest

from caretrace.protocol import codes
from caretrace.protocol.block import Event, Outcome
from caretrace.protocol.consent import Revoke
from caretrace.protocol.refusals import BEFORE_THE_LEDGER, ON_THE_LEDGER, REFUSALS
from caretrace.protocol.transaction import METHODS
from cli.commands.receipt import STATE_KEYS
from node.ledger.contracts.registry import RULES
from node.ledger.contracts.rule import rule
from tests.support.contract_tables import MARKED, PAGES, with_tables
from tests.support.refusal_facts import RULE_FILES, facts_of_refusals
from tests.support.source_tree import python_files, syntax_of
from tests.support.state_tables import TABLES

CODE = re.compile(r"[a-z]+\.[a-z_]+")
FACTS = facts_of_refusals()
IDENTIFIERS = dict.fromkeys(("around", "container", "series"), "ab" * 32)
FIELDS = ("provision.", "kinds.", "change.", "rule.", "terms.", "goods.")


def literals(paths: list[Path]) -> set[str]:
    """Every text in the code of these files that has the form of a code, but is no field or method."""
    nodes = [node for path in paths for node in ast.walk(syntax_of(path))]
    texts = [node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)]
    return {text for text in texts if CODE.fullmatch(text) and not text.startswith(FIELDS)} - set(METHODS)


def kinds_of_events() -> set[str]:
    return {str(kind.__struct_config__.tag) for kind in Event.__args__}


def test_the_specification_states_what_the_code_does() -> None:
    text = "".join(page.read_text(encoding="utf-8") for page in PAGES)

    assert with_tables(text) == text, "run: python -m tests.support.contract_tables"


def test_every_form_that_a_table_names_has_a_row_of_its_own() -> None:
    tables = "".join(found[0] for page in PAGES for found in MARKED.finditer(page.read_text(encoding="utf-8")))

    named = set(re.findall(r"(?:\w: |list of | or )([A-Z][a-z]\w+)(?=[;,]| or | \|)", tables))

    assert {"Provision", "Run", "Holder"} <= named
    assert named - set(re.findall(r"(?m)^\| (\w+) \|", tables)) == set()


def test_every_code_that_the_rules_refuse_with_has_words_and_is_specified() -> None:
    # The schema checks the terms of studies, in the file that also names their events.
    used = literals(python_files("node/ledger/contracts")) | (literals(RULE_FILES) - kinds_of_events())
    prose = "".join(page.read_text(encoding="utf-8") for page in PAGES if page.stem not in ("refusals", "audit"))

    assert used == set(ON_THE_LEDGER)
    assert [code for code in ON_THE_LEDGER if f"`{code}`" not in prose] == []


def test_every_code_that_execution_refuses_with_has_words() -> None:
    no_refusals = {"block.invalid", "identity.valid", "method.urgent"}
    used = literals(python_files("node/ledger/execution")) - kinds_of_events() - no_refusals

    assert used <= set(REFUSALS)
    assert {code for code in BEFORE_THE_LEDGER if code.startswith("block.")} <= used


@pytest.mark.parametrize("code", sorted(REFUSALS))
def test_a_refusal_has_words_and_a_hint_and_a_code_that_an_outcome_may_carry(code: str) -> None:
    refusal = REFUSALS[code]

    Outcome("transaction", bytes(32), code, ())
    assert re.fullmatch(r"[a-z_.]{1,64}", code)
    assert len(refusal.words) > 8
    assert refusal.hint
    assert not (refusal.words + refusal.hint).endswith(".")


@pytest.mark.parametrize(("code", "names"), [(code, each) for code, lists in FACTS.items() for each in lists])
def test_the_facts_of_a_refusal_are_shown(code: str, names: tuple[str, ...]) -> None:
    data = {name: IDENTIFIERS.get(name, "DUO:0000042") for name in names}

    # Who names units knows their series.
    assert (REFUSALS[code].text(data) != REFUSALS[code].words) is (names != ("series",))


def test_every_method_has_a_rule() -> None:
    assert set(RULES) == set(METHODS)


def test_a_call_cannot_get_a_second_rule() -> None:
    with pytest.raises(AssertionError, match=r"consent\.revoke has two rules"):
        rule(Revoke)(RULES["consent.revoke"].execute)


@pytest.mark.parametrize("word", sorted(set(STATE_KEYS) - {"exclusion"}))
def test_the_command_line_names_the_parts_of_a_key_as_its_table_declares_them(word: str) -> None:
    (key,) = (table.key.text for table in TABLES if table.key.text.startswith(f"{word}/"))
    widths = ["" if part == "NAME" else " 32" for part in STATE_KEYS[word]]

    assert re.findall(r"<\w+( \d+)?>", key) == widths


def test_codes_are_such_as_calls_may_carry() -> None:
    pattern = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]{0,31}")
    tables = (codes.CATEGORIES, codes.SENSITIVITIES, codes.PURPOSES, codes.ROLES, codes.ACTIONS)

    assert all(pattern.fullmatch(code) for table in tables for code in table)


def test_a_category_is_found_by_name_by_coding_and_by_resource_type_and_no_two_share_one() -> None:
    for category in codes.CATEGORIES.values():
        for code in (category.name, category.code, *category.resource_types):
            assert codes.category_of(code) == category.name
    assert codes.category_of("gossip") is None
