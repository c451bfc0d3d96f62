import ast
import re
from dataclasses import fields
from functools import cache
from importlib import import_module
from itertools import takewhile
from pkgutil import iter_modules
from typing import Any, get_args

import pytest
from msgspec.structs import fields as struct_fields

import caretrace.protocol
from caretrace.merkle.list_tree import PATH_HASHES_MAX
from caretrace.protocol import block, consent, epochs, genesis, invite, receipt, transaction
from caretrace.protocol.block import VALIDATORS_MAX, Event, faults_tolerated, quorum
from caretrace.protocol.consent import Provision
from caretrace.protocol.declaring import ARGUMENTS_BYTES_MAX, DECLARED
from caretrace.protocol.genesis import PARAMETER_BOUNDS, Parameters
from caretrace.protocol.transaction import METHODS
from tests.support.source_tree import PACKAGES, ROOT, python_files, syntax_of
from tests.support.vectors import FOLDER

PAGES = ("encoding", "transaction", "block", "state", "pbft", "raft", "genesis", "receipt", "epochs")
DECIMALS_OF_L = "27742317777372353535851937790883648493"
TAG = re.compile(r"CARETRACE/[a-z-]+/\d+")


@cache
def page(name: str) -> str:
    return (ROOT / "docs" / "spec" / f"{name}.md").read_text(encoding="utf-8")


def rows(name: str, first_cell: str) -> list[list[str]]:
    """The tables' rows of a page whose first cell matches."""
    lines = [line for line in page(name).splitlines() if line.startswith("|")]
    cells = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]
    return [row for row in cells if re.fullmatch(first_cell, row[0])]


@cache
def all_vectors() -> str:
    texts = [path.read_text(encoding="ascii") for path in FOLDER.glob("*.json")]
    return "\n".join([*texts, *(path.read_bytes().hex() for path in FOLDER.glob("*.bin"))])


@pytest.mark.parametrize("name", PAGES)
def test_every_example_of_the_specification_stands_in_the_vectors(name: str) -> None:
    examples = set(re.findall(r"\b[0-9a-f]{20,}\b", page(name))) - {DECIMALS_OF_L}

    assert examples
    assert sorted(example for example in examples if example not in all_vectors()) == []


def test_the_worked_body_of_a_transaction_is_that_of_the_vectors() -> None:
    shown = page("transaction").split("The body, 149 bytes:\n```\n")[1].split("```")[0]
    body = "".join(bytes_shown(line) for line in shown.splitlines())

    assert f'"body": "{body}"' in all_vectors()
    assert len(body) == 2 * 149


def bytes_shown(line: str) -> str:
    """The hexadecimal digits that a line begins with, without the words behind them."""
    return "".join(takewhile(lambda word: re.fullmatch(r"([0-9a-f]{2})+", word), line.split()))


@pytest.mark.slow
def test_every_tag_in_the_code_stands_in_the_table_of_tags_and_the_other_way_round() -> None:
    in_code = set()
    for path in python_files(*PACKAGES):
        for node in ast.walk(syntax_of(path)):
            if isinstance(node, ast.Constant) and isinstance(node.value, bytes):
                in_code |= set(TAG.findall(node.value.decode("latin-1")))
            elif isinstance(node, ast.JoinedStr):
                in_code |= set(TAG.findall(ast.unparse(node)))

    assert in_code == {row[0].strip("`") for row in rows("README", r"`CARETRACE/.*`")}


def test_no_tag_is_the_beginning_of_another() -> None:
    tags = [row[0].strip("`") for row in rows("README", r"`CARETRACE/.*`")]

    assert [(one, other) for one in tags for other in tags if one != other and other.startswith(one)] == []


@pytest.mark.parametrize(
    ("what", "limit"),
    [
        ("arguments of a call", ARGUMENTS_BYTES_MAX),
        ("body of a transaction", transaction.BODY_BYTES_MAX),
        ("envelope of a transaction", transaction.ENVELOPE_BYTES_MAX),
        ("header", block.HEADER_BYTES_MAX),
        ("result", block.RESULT_BYTES_MAX),
        ("outcome", block.OUTCOME_BYTES_MAX),
        ("certificate", block.CERTIFICATE_BYTES_MAX),
        ("receipt", receipt.RECEIPT_BYTES_MAX),
        ("receipt of the state", receipt.STATE_RECEIPT_BYTES_MAX),
        ("invite", invite.INVITE_BYTES_MAX),
        ("file of epochs", epochs.EPOCHS_BYTES_MAX),
        ("link of epochs", epochs.LINK_BYTES_MAX),
        ("genesis file, and genesis body", genesis.GENESIS_BYTES_MAX),
        ("signers of a transaction", transaction.SIGNERS_MAX),
        ("elements of a list, where no other limit is named", consent.LIST_LENGTH_MAX),
        ("levels of provisions", consent.PROVISION_DEPTH_MAX),
        ("validators", VALIDATORS_MAX),
        ("hashes of a path", PATH_HASHES_MAX),
    ],
)
def test_every_limit_is_the_one_of_the_code(what: str, limit: int) -> None:
    ((_, said),) = rows("encoding", re.escape(what))

    assert int(re.sub(r"^1 to | bytes$|,", "", said)) == limit


def test_every_declared_call_is_a_method_under_a_name_of_its_own() -> None:
    for module in iter_modules(caretrace.protocol.__path__, "caretrace.protocol."):
        import_module(module.name)

    assert sorted(call.name for call in DECLARED.values()) == list(METHODS)


def names_of(struct: Any) -> list[str]:
    return [field.name for field in struct_fields(struct)]


def test_the_fields_of_records_are_listed_in_their_order() -> None:
    for name, struct in (
        ("transaction", transaction.Body),
        ("transaction", Provision),
        ("block", block.Outcome),
        ("block", block.Result),
        ("block", block.Certificate),
        ("genesis", genesis.GenesisBody),
        ("genesis", genesis.Member),
        ("receipt", receipt.Receipt),
        ("invite", invite.Invite),
    ):
        assert f"`[{', '.join(names_of(struct))}]`" in page(name), struct


def test_the_fields_of_a_header_are_listed_in_their_order() -> None:
    table = page("block").split("## Header\n")[1].split("\n\n")[0]

    assert re.findall(r"^\| ([a-z_]+) \| (?!kind)", table, re.MULTILINE) == names_of(block.Header)


@pytest.mark.parametrize("event", get_args(Event), ids=lambda event: event.__name__)
def test_an_event_names_its_own_fields_as_subjects_and_actors(event: Any) -> None:
    assert [name for name in (*event.subjects, *event.actors) if not hasattr(event, name)] == []
    assert bool(event.action) is bool(event.actors)


def test_the_table_of_parameters_has_defaults_and_bounds() -> None:
    listed = [[row[0].strip("`"), *map(int, row[1:4])] for row in rows("genesis", r"`[a-z_]+`") if row[1].isdigit()]

    defaults = {field.name: field.default for field in fields(Parameters)}
    assert listed == [[name, defaults[name], *PARAMETER_BOUNDS[name]] for name in sorted(PARAMETER_BOUNDS)]


def test_the_table_of_quorums_is_that_of_the_code() -> None:
    ((_, *counts),), ((_, *faults),), ((_, *quorums),) = (rows("block", word) for word in ("n", "f", "quorum"))

    assert list(map(int, counts)) == list(range(1, 17))
    assert list(map(int, faults)) == [faults_tolerated(int(count)) for count in counts]
    assert list(map(int, quorums)) == [quorum(int(count)) for count in counts]
