import json
import lzma
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest

from caretrace.protocol.block import OUTCOME, Event, Outcome, Refused
from caretrace.protocol.codec import encode
from caretrace.protocol.genesis import check_body
from caretrace.protocol.refusals import REFUSALS, explain
from caretrace.protocol.transaction import BODY, METHODS, Transaction, decode_transaction, encode_envelope
from caretrace.protocol.versions import RELEASED
from node.ledger.contracts.protocol import PROTOCOL, ProtocolVersionEntry
from node.ledger.contracts.rule import ContractError
from node.ledger.execution import details_of_version_0, transition
from node.ledger.execution.includable import BlockInvalidError
from node.ledger.execution.transition import events_of_refusal
from tests.support.small_ledger import SmallLedger
from tests.support.stored_files import FIXTURES

SINCE_VERSION_1 = FIXTURES.with_name("version_2")
UNSIGNED = bytes(64)


def said(encoded: bytes) -> str:
    """The code of an outcome and, where it is refused, its words."""
    outcome = OUTCOME.decode(encoded)
    words = (f" {event.field}: {event.detail}" for event in outcome.events if isinstance(event, Refused))
    return outcome.code + "".join(words)


def transaction(body: str) -> Transaction:
    """A recorded call. Executing a block verifies no signatures, and none were recorded."""
    encoded = bytes.fromhex(body)
    return decode_transaction(encode_envelope(encoded, [UNSIGNED] * len(BODY.decode(encoded).signers)))


def replay(chain: dict[str, Any], version: int | None = None) -> str:
    """Execute a recorded chain; returns the digest of its last result, which covers state and outcomes.

    With ``version``, the calls are decided as if that version were in force.
    """
    ledger = SmallLedger(check_body(bytes.fromhex(chain["genesis"])))
    if version is not None:
        ledger.state.values[PROTOCOL.key()] = encode(ProtocolVersionEntry(version, 0))
    for block in chain["blocks"]:
        execution = ledger.append(list(map(transaction, block["bodies"])), block["time_ms"])
        assert version is not None or list(map(said, execution.outcomes)) == block["said"]
    return ledger.head.result_digest.hex()


def recorded_chains(folder: Path = FIXTURES) -> list[dict[str, Any]]:
    chains: list[dict[str, Any]] = json.loads(lzma.decompress((folder / "calls.json.xz").read_bytes()))
    return chains


def test_every_recorded_call_of_version_0_still_gives_the_same_bytes() -> None:
    """Outcomes and state are hashed into ledgers that exist, the words of refusals too."""
    chains = recorded_chains()

    assert [replay(chain) for chain in chains] == [chain["result"] for chain in chains]


def test_every_recorded_call_of_versions_1_and_2_still_gives_the_same_bytes() -> None:
    chains = recorded_chains(SINCE_VERSION_1)

    assert [replay(chain) for chain in chains] == [chain["result"] for chain in chains]
    assert {check_body(bytes.fromhex(chain["genesis"])).body.version for chain in chains} == {1, 2}


@pytest.mark.slow
@pytest.mark.parametrize("version", [1, 2])
def test_later_versions_still_decide_the_recorded_calls_of_version_0_as_they_did(version: int) -> None:
    results = json.loads((SINCE_VERSION_1 / "calls_of_version_0.json").read_text())

    assert [replay(chain, version) for chain in recorded_chains()] == results[str(version)]


@pytest.mark.slow
@pytest.mark.parametrize("version", range(3, RELEASED + 1))
def test_every_recorded_call_of_a_later_version_still_gives_the_same_bytes(version: int) -> None:
    chains = recorded_chains(FIXTURES.with_name(f"version_{version}"))
    bodies = (body for chain in chains for block in chain["blocks"] for body in block["bodies"])
    recorded = {transaction(body).body.method for body in bodies}

    assert [replay(chain) for chain in chains] == [chain["result"] for chain in chains]
    assert {name for name, method in METHODS.items() if method.since == version} <= recorded


def result_under(version: int, chain: dict[str, Any]) -> str:
    """A few chains cannot go on, such as when a vote for a validator only offers a seat."""
    try:
        return replay(chain, version)
    except BlockInvalidError as error:
        return error.code


@pytest.mark.slow
@pytest.mark.parametrize("version", range(3, RELEASED + 1))
def test_a_later_version_still_decides_the_recorded_calls_of_version_0_as_it_did(version: int) -> None:
    results = json.loads((FIXTURES.with_name(f"version_{version}") / "calls_of_version_0.json").read_text())

    assert [result_under(version, chain) for chain in recorded_chains()] == results


@pytest.mark.slow
def test_every_recorded_refusal_can_be_stored_and_shown_in_version_1(monkeypatch: pytest.MonkeyPatch) -> None:
    """The encoder does not check an outcome: one that no node can decode must never be written."""
    seen = set()

    def checked(error: ContractError, method: str, version: int) -> tuple[Event, ...]:
        outcome = Outcome("transaction", bytes(32), error.code, events_of_refusal(error, method, 1))
        assert OUTCOME.decode(encode(outcome)) == outcome
        assert explain(outcome)[1].startswith(REFUSALS[error.code].words)
        seen.add(error.code)
        return events_of_refusal(error, method, version)

    monkeypatch.setattr(transition, "events_of_refusal", checked)
    for chain in recorded_chains():
        replay(chain)

    assert len(seen) > 150


def test_nobody_edits_the_texts_of_version_0() -> None:
    """They are hashed into ledgers that exist, and a few of them no recorded call brings about."""
    source = Path(details_of_version_0.__file__).read_bytes()

    assert sha256(source).hexdigest() == "0b941666451b67fc1358dd9f4e274a9d71c96e34b80f5f5c757bf8918c0f0b8e"


def test_the_recorded_calls_show_every_refusal_but_four_limits() -> None:
    codes = {
        said.partition(" ")[0] for chain in recorded_chains() for block in chain["blocks"] for said in block["said"]
    }

    # Each takes a network of many members, or hundreds of votes.
    limits = {"member.too_many", "office.too_many", "record.too_many_holders", "right.too_many"}
    assert set(details_of_version_0._DETAILS) - codes == limits
