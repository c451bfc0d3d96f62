"""The verifier of one page, which imports nothing of ours, and the one that everything else uses: they must agree."""

import json
import subprocess
import sys
from collections.abc import Callable
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from caretrace.protocol.epochs import EpochError, load_epochs
from caretrace.protocol.genesis import GenesisError, load_file
from caretrace.protocol.receipt import ReceiptError, is_state_receipt, verify_receipt, verify_state_receipt
from tests.support.source_tree import ROOT
from tests.support.vectors import FOLDER, vector_bytes

SCRIPT = ROOT / "scripts" / "verify_receipt.py"
RECEIPTS = sorted(path.name for path in FOLDER.glob("receipt*.bin"))
EPOCHS = ["epochs.bin", "recovery.bin"]


def loaded() -> Any:
    spec = spec_from_file_location("verify_receipt_page", SCRIPT)
    assert spec is not None
    assert spec.loader is not None
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


PAGE = loaded()


def by_the_page(receipt: bytes, genesis: bytes, epochs: bytes | None) -> dict[str, Any] | None:
    try:
        proven: dict[str, Any] = PAGE.Network(genesis, epochs).verify(receipt)
    except PAGE.Unproven:
        return None
    return {name: proven[name] for name in ("height", "epoch", "signers", "quorum")}


def by_the_wallet(receipt: bytes, genesis: bytes, epochs: bytes | None) -> dict[str, Any] | None:
    verify: Callable[..., Any] = verify_state_receipt if is_state_receipt(receipt) else verify_receipt
    try:
        founded = load_file(genesis)
        proven = verify(receipt, founded, load_epochs(epochs, founded) if epochs else None)
    except ReceiptError, GenesisError, EpochError:
        return None
    header = proven.header
    return {
        "height": header.height,
        "epoch": header.epoch,
        "signers": list(proven.signers),
        "quorum": proven.quorum,
    }


def test_it_is_one_page_that_imports_nothing_of_ours() -> None:
    lines = SCRIPT.read_text(encoding="utf-8").splitlines()
    packages = {path.name for path in ROOT.iterdir() if (path / "__init__.py").exists()}
    imported = {line.split()[1].partition(".")[0] for line in lines if line.startswith(("import ", "from "))}

    assert len(lines) <= 320
    assert packages >= {"node", "storage", "consensus", "cli"}
    assert not imported & packages


@pytest.mark.parametrize("name", RECEIPTS)
@pytest.mark.parametrize("epochs", [None, *EPOCHS])
def test_both_find_the_same_proven(name: str, epochs: str | None) -> None:
    given_epochs = vector_bytes(epochs) if epochs else None
    found = by_the_page(vector_bytes(name), vector_bytes("genesis.json"), given_epochs)

    assert found is not None
    assert found == by_the_wallet(vector_bytes(name), vector_bytes("genesis.json"), given_epochs)


# Of what is absent the key may be changed: that another is absent too is proven, and true.
@pytest.mark.parametrize("name", [name for name in RECEIPTS if "absent" not in name])
@pytest.mark.parametrize("step", [41, pytest.param(3, marks=pytest.mark.slow)])
def test_it_takes_no_receipt_that_was_changed_or_cut_anywhere(name: str, step: int) -> None:
    good = vector_bytes(name)
    network = PAGE.Network(vector_bytes("genesis.json"), None)
    for at in range(0, len(good), step):
        for changed in (good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :], good[:at]):
            with pytest.raises(PAGE.Unproven):
                network.verify(changed)


@pytest.mark.parametrize("name", EPOCHS)
@pytest.mark.parametrize("step", [41, pytest.param(7, marks=pytest.mark.slow)])
def test_it_follows_no_epochs_that_were_changed_anywhere(name: str, step: int) -> None:
    good = vector_bytes(name)
    genesis = vector_bytes("genesis.json")
    for at in range(0, len(good), step):
        with pytest.raises(PAGE.Unproven):
            PAGE.Network(genesis, good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :])


@given(
    name=st.sampled_from(RECEIPTS),
    cuts=st.lists(st.tuples(st.integers(0, 3000), st.integers(0, 40), st.binary(max_size=8)), min_size=1, max_size=3),
)
def test_both_judge_alike_whatever_was_cut_out_and_put_in(name: str, cuts: list[tuple[int, int, bytes]]) -> None:
    changed = vector_bytes(name)
    for at, length, put_in in cuts:
        changed = changed[:at] + put_in + changed[at + length :]
    genesis = vector_bytes("genesis.json")

    assert by_the_page(changed, genesis, None) == by_the_wallet(changed, genesis, None)


def test_it_says_what_is_proven_and_what_is_not_to_who_runs_it(tmp_path: Path) -> None:
    bad = tmp_path / "bad.receipt"
    bad.write_bytes(vector_bytes("receipt.bin")[:-1])

    good, failed = (
        subprocess.run(
            [sys.executable, "-I", SCRIPT, receipt, "--genesis", FOLDER / "genesis.json"],
            capture_output=True,
            check=False,
            text=True,
            cwd=tmp_path,
        )
        for receipt in (FOLDER / "receipt-refused.bin", bad)
    )

    proven = json.loads(good.stdout)
    why = json.loads(failed.stdout)
    assert (good.returncode, good.stderr, failed.returncode, failed.stderr) == (0, "", 6, "")
    assert (proven["status"], proven["method"], proven["valid"]) == ("consent.denied", "access.request", True)
    assert why == {"valid": False, "why": "the receipt is malformed"}
