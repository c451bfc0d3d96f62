"""Whatever is called, and whatever comes of it: there is a receipt, and whoever is given it can verify it."""

from collections.abc import Iterator
from importlib.util import module_from_spec, spec_from_file_location
from typing import Any

import pytest

from caretrace.protocol.block import CERTIFICATE, HEADER, RESULT
from caretrace.protocol.receipt import verify_receipt
from caretrace.protocol.transaction import METHODS
from caretrace.protocol.versions import NEWEST
from storage.blocks import Block, ReceiptBuilder
from tests.support.json_views import audit_network
from tests.support.source_tree import ROOT
from tests.support.story import Story
from tests.support.vectors import vector_bytes, vector_genesis, vectors

BLOCK = vectors("block")
MADE = {vector["name"]: vector for vector in vectors("transactions")}


def vector_block(_height: int) -> Block:
    """Return the block of the vectors, which has a call of every method."""
    return Block(
        HEADER.decode(bytes.fromhex(BLOCK["header"]["encoded"])),
        tuple(bytes.fromhex(MADE[name]["envelope"]) for name in BLOCK["transactions"]),
        CERTIFICATE.decode(bytes.fromhex(BLOCK["commit_certificate"])),
        RESULT.decode(bytes.fromhex(BLOCK["result"]["encoded"])),
        tuple(bytes.fromhex(outcome["encoded"]) for outcome in BLOCK["outcomes"]),
    )


def one_page_verifier() -> Any:
    spec = spec_from_file_location("the_page", ROOT / "scripts" / "verify_receipt.py")
    assert spec is not None
    assert spec.loader is not None
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.mark.parametrize("name", BLOCK["transactions"])
def test_what_was_done_has_a_receipt_that_both_verifiers_accept(name: str) -> None:
    tx_id = bytes.fromhex(MADE[name]["id"])
    page = one_page_verifier().Network(vector_bytes("genesis.json"), None)

    receipt = ReceiptBuilder(vector_block).receipt(tx_id, 3, BLOCK["transactions"].index(name))

    proven = verify_receipt(receipt, vector_genesis())
    assert (proven.transaction.id, proven.outcome.id) == (tx_id, tx_id)
    assert page.verify(receipt)["height"] == proven.header.height


@pytest.fixture(scope="module")
def stories(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Story]]:
    """One story for each protocol version."""
    folder = tmp_path_factory.mktemp("kinds")
    made = [Story(path=folder / str(version), version=version) for version in range(NEWEST + 1)]
    yield made
    for story in made:
        story.ledger.close()


@pytest.mark.parametrize("method", METHODS)
def test_what_was_refused_has_one_too_and_a_line_in_the_networks_trail(stories: list[Story], method: str) -> None:
    vector = next(each for each in MADE.values() if each["fields"]["method"] == method)
    arguments = METHODS[method].form.decode(bytes.fromhex(vector["arguments"]))
    story = stories[METHODS[method].since]

    outcome = story.do(method, arguments, [story.pia])

    proven = verify_receipt(story.ledger.receipt(outcome.id), story.genesis)
    height = story.ledger.head.header.height
    ((_, line),) = audit_network(story.ledger, height, after=height - 1)
    assert proven.outcome == outcome
    assert line is not None
    assert (line["transaction"], line["code"]) == (outcome.id.hex(), outcome.code)
