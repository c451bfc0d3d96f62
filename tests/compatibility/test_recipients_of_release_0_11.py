"""Release 0.11.1 kept recipients in four ways. Its recall lists stay the same after the upgrade."""

import json
import shutil
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from node.hospital.supply_chain.epcis.operations import OWN_NAMESPACE
from testnet.cluster import stop_node
from tests.support.past_release import RELEASE_0_11, past_release
from tests.support.product_commands import Trade
from tests.support.product_ledger import GTIN, LOT, PREFIX
from tests.support.running_network import installed_program, running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

OWN = f"--gtin {GTIN} --lot {LOT}"
OUTSIDE = "--gtin 04012345123456 --lot K7"


def partial_dispensing(patient):
    now = datetime.now(UTC).isoformat()
    event = {
        "type": "ObjectEvent",
        "eventTime": now,
        "eventTimeZoneOffset": "+00:00",
        "action": "OBSERVE",
        "bizStep": "dispensing",
        "disposition": "partially_dispensed",
        "epcList": ["urn:epc:id:sgtin:0614141.012345.4"],
        "own:patient": patient,
    }
    return {
        "@context": ["https://ref.gs1.org/standards/epcis/2.0.0/epcis-context.jsonld", {"own": OWN_NAMESPACE}],
        "type": "EPCISDocument",
        "schemaVersion": "2.0",
        "creationDate": now,
        "epcisBody": {"eventList": [event]},
    }


def recall_lists(network):
    trade = Trade(network)
    recalls = json.loads(network.node("north").get_bytes("/v1/counter/notices"))["recalls"]
    return {
        "lots": [trade.do("north", "lot", *lot.split())["here"] for lot in (OWN, OUTSIDE)],
        "implants": sorted(map(json.dumps, trade.do("north", "implants", "--recalled")["implants"])),
        "tasks": [task["task"] for recall in recalls for task in recall["tasks"]],
    }


def test_the_recall_lists_outlast_the_upgrade_and_the_restore_of_an_older_stock_store(tmp_path):
    with running_network(tmp_path / "n", "--no-people", program=past_release(RELEASE_0_11).program) as old:
        trade = Trade(old)
        trade.decide("prefix", "north", PREFIX)
        dids = {name: old.ask("key", "new", name, "--no-passphrase")["did"] for name in ("ada", "bo", "cy", "di")}
        for name in dids:
            old.ask("patient", "register", "--as", name, "--node", "north")
        for name in ("bo", "cy"):
            old.ask(*f"consent grant --patient {name} --to north --action share --purpose PATSFTY --node north".split())
        (tmp_path / "part.json").write_text(json.dumps(partial_dispensing(dids["di"])))
        serials = " ".join(f"--serial {number}" for number in range(1, 5))
        for command in (
            f"commission {OWN} --expiry 900d {serials} --serial 5",
            f"dispense {OWN} --serial 1 --patient ada",
            f"implant {OWN} --serial 2 --patient bo",
            f"implant {OWN} --serial-unknown --patient cy",
            f"issue {OWN} --serial 3 --ward ICU",
            f"capture {tmp_path}/part.json",
            f"dispense {OUTSIDE} --unverified --patient ada",
            f"implant {OUTSIDE} --serial 9 --unverified --patient bo",
            f"recall {OWN} {serials}",
            f"recall {OUTSIDE} --local --reference D-1 --yes",
        ):
            trade.do("north", *command.split())
        before = recall_lists(old)
        assert before["lots"][0]["patients"] == sorted(dids.values())
        north = old.place("north")
        old.ask("testnet", "down")
        shutil.copytree(north.home / "trade", tmp_path / "trade")
        new = replace(old, program=installed_program())

        for _ in range(2):
            new.ask("testnet", "up")
            assert recall_lists(new) == before
            stop_node(north)
            shutil.rmtree(north.home / "trade")
            shutil.copytree(tmp_path / "trade", north.home / "trade")

        rolled_back = old.begin("start", "--home", str(north.home))
        try:
            until(lambda: "Install the newer release" in old.run("status", "--node", "north").stdout)
        finally:
            rolled_back.terminate()
            rolled_back.communicate()
