"""The implants that release 0.12.1 has stored keep their patients and states."""

import json
from dataclasses import replace

import pytest

from tests.support.past_release import RELEASE_0_12, past_release
from tests.support.product_commands import Trade
from tests.support.product_ledger import GTIN, LOT, PREFIX
from tests.support.running_network import installed_program, running_network

pytestmark = [pytest.mark.cluster, pytest.mark.long]

OWN = f"--gtin {GTIN} --lot {LOT}"
OUTSIDE = "--gtin 04012345123456 --lot K7"
NEWER_FIELDS = {"quarantined_packs"}


def product(network, words):
    return Trade(network).do("north", *words.split())


def recall_lists(network):
    here = product(network, f"lot {OWN}")["here"]
    return {
        "here": {name: value for name, value in here.items() if name not in NEWER_FIELDS},
        "implants": sorted(map(json.dumps, product(network, "implants")["implants"])),
    }


def statuses(network, patient):
    entries = product(network, f"implants --patient {patient} --history")["entries"]
    return {each["serial"]: each["status"] for each in entries}


def test_stored_implants_keep_their_patients_and_states_and_can_be_corrected(tmp_path):
    with running_network(tmp_path / "n", "--no-people", program=past_release(RELEASE_0_12).program) as old:
        Trade(old).decide("prefix", "north", PREFIX)
        for name in ("ada", "bo", "cy"):
            old.ask("key", "new", name, "--no-passphrase")
            old.ask("patient", "register", "--as", name, "--node", "north")
            consent = f"consent grant --patient {name} --to north --action share --purpose PATSFTY --node north"
            old.ask(*consent.split())
        for command in (
            f"commission {OWN} --expiry 900d " + " ".join(f"--serial {number}" for number in range(1, 6)),
            *(f"implant {OWN} --serial {number} --patient ada" for number in range(1, 5)),
            f"implant {OWN} --serial 2 --patient bo --instead-of ada",
            f"undo {OWN} --serial 3",
            f"return {OWN} --serial 4",
            f"implant {OWN} --serial-unknown --patient bo",
            f"implant {OUTSIDE} --serial 9 --unverified --patient bo",
            f"implant {OWN} --serial 5 --patient cy",
            f"recall {OWN}",
        ):
            product(old, command)
        old.ask(*["consent", "revoke", "--patient", "cy", "--to", "north", "--node", "north"])
        before = recall_lists(old)
        assert (len(before["here"]["patients"]), before["here"]["unnamed"]) == (2, 1)
        old.ask("testnet", "down")
        new = replace(old, program=installed_program())
        new.ask("testnet", "up")

        assert recall_lists(new) == before
        assert product(new, f"lot {OWN}")["here"]["quarantined_packs"] == 1, "the returned one"
        assert statuses(new, "ada") == {"1": "implanted", "4": "returned"}
        assert statuses(new, "bo") == {"2": "implanted", None: "implanted", "9": "implanted"}
        for change in ("--removed", "--undo", "--move-to bo", "--undo", "--patient-unknown", "--undo"):
            product(new, f"correct-implant 1 --patient ada {change}")
        assert recall_lists(new) == before
