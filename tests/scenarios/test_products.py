"""Ten thousand packs from their maker over a wholesaler and a hospital's pharmacy to the bedside.

On the way are a counterfeit, a copy that is scanned elsewhere, a pack that comes back, and a recall. North makes, south
sells on, west is the hospital, east the ministry. Where companies have systems that write GS1 EPCIS, files tell what
happened, and captured again they change nothing; at the bedside and where something is wrong people type commands.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.epcis_captures import CASE, ITEM, MADE, PALLET, SOUTH, packed
from tests.support.partner_documents import document, object_event
from tests.support.product_commands import Trade, pack
from tests.support.product_ledger import GTIN, PREFIX
from tests.support.running_network import running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

LOT = "A-17"
# As European makers have to: numbers that nobody guesses.
SERIALS = [f"{number * 7_919 % 1_000_003:06}{number % 7}" for number in range(10_000)]
PACKS = [f"{ITEM}.{serial}" for serial in SERIALS]
CASES = [CASE, *(f"urn:epc:id:sscc:0614141.12345678{number}" for number in (92, 93, 94))]
FIRST_CASE = "106141412345678908"


class Story(Trade):
    """Its actors: operators who type, and companies' systems that write files."""

    def tell(self, member: str, *events: dict[str, Any], exit_code: int = 0) -> dict[str, Any]:
        """Hand a member's node a file of EPCIS events."""
        file = self.network.folder.parent / f"{member}.json"
        file.write_bytes(document(*events))
        return self.network.ask("product", "capture", str(file), "--node", member, exit_code=exit_code)

    def give(self, number: int) -> tuple[str, ...]:
        return ("dispense", *pack(SERIALS[number]), "--lot", LOT, "--patient", "pia")


@pytest.fixture(scope="module")
def story(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Story]:
    with running_network(tmp_path_factory.mktemp("n") / "net", is_one_story=True) as network:
        network.ask("key", "new", "pia", "--no-passphrase")
        network.ask("patient", "register", "--as", "pia", "--node", "west")
        yield Story(network)


def test_a_lot_goes_from_its_maker_to_the_bedside_and_no_copy_does(story: Story, tmp_path: Path) -> None:
    make_and_sell(story)
    sell_on(story)
    look_up_and_give_out(story, tmp_path / "pack.proof")
    find_the_copy(story)
    take_back(story)
    recall(story)
    oversee(story)


def make_and_sell(story: Story) -> None:
    made = object_event(**MADE | {"epcList": PACKS})
    boxed = [packed(case, PACKS[number * 2_500 : (number + 1) * 2_500]) for number, case in enumerate(CASES)]
    shipped = object_event(epcList=[PALLET], destinationList=SOUTH)

    # The members decide who makes products under a company prefix, and who oversees them.
    (refused,) = story.tell("north", made, exit_code=4)["events"]
    assert refused["code"] == "product.not_maker"
    story.decide("prefix", "north", PREFIX)
    story.decide("prefix", "south", "4012345")
    story.decide("regulator", "east")

    # What the maker's system has written: ten thousand packs, four cases on a pallet, and that it left.
    assert story.tell("north", made, *boxed)["captured"] == 5
    again = story.tell("north", made, *boxed, packed(PALLET, CASES))
    assert (again["captured"], again["known"], again["refused"]) == (1, 5, 0), again
    assert story.refused("north", "ship", "--to", "south", "--container", FIRST_CASE) == "product.in_container"
    assert story.tell("north", shipped)["captured"] == 1


def sell_on(story: Story) -> None:
    # The wholesaler's system says that the pallet has come, and what it found in it: also a pack that nobody made.
    received = object_event(epcList=[PALLET], bizStep="receiving", disposition="in_progress")
    opened = packed(PALLET, CASES, action="DELETE", bizStep="unpacking")
    seen = object_event(epcList=[f"{ITEM}.0000000X"], bizStep="inspecting", disposition="in_progress")
    told = story.tell("south", received, opened, seen, exit_code=4)
    assert [(event["status"], event.get("code")) for event in told["events"]] == [
        *(("captured", None), ("captured", None)),
        ("refused", "product.no_series"),
    ]
    assert story.refused("north", "ship", "--to", "west", "--container", FIRST_CASE) == "product.not_holder"

    # A case goes on to the hospital, whose pharmacy opens it.
    story.hand_over("south", "west", "--container", FIRST_CASE, "--document", "PO-4711", "--price", "12,000 EUR")
    story.do("west", "unpack", "--sscc", FIRST_CASE)
    assert [lot["packs"] for lot in story.do("west", "stock")["lots"]] == [2_500]


def look_up_and_give_out(story: Story, proof: Path) -> None:
    # At the bedside every pack is looked up; the proof needs no network, and the counterfeit has none.
    looking = ("verify", *pack(SERIALS[0]), "--lot", LOT, "--out", str(proof))
    assert story.do("west", *looking)["verdict"] == "genuine"
    genesis = str(story.network.folder / "genesis.json")
    proven = story.network.ask("receipt", "verify", str(proof), "--genesis", genesis)
    assert (proven["verdict"], proven["lot"], proven["serial"]) == ("genuine", LOT, SERIALS[0])
    assert story.verdict("west", "0000000X") == "unknown"
    assert story.verdict("west", SERIALS[0], "--lot", "B-18") == "wrong-lot"

    # Given out once, it is not given out again.
    story.do("west", *story.give(0))
    assert story.refused("west", *story.give(0)) == "product.already_dispensed"
    assert story.verdict("north", SERIALS[0]) == "dispensed"


def find_the_copy(story: Story) -> None:
    # Two have the same pack in hand: one of them has a copy, and nobody gets either.
    story.do("west", "scan", *pack(SERIALS[1]))
    second = story.network.ask("product", "scan", *pack(SERIALS[1]), "--node", "south", exit_code=6)
    assert second["verdict"] == "duplicate-scan"
    assert story.verdict("east", SERIALS[1]) == "duplicate-scan"
    assert story.refused("west", *story.give(1)) == "product.quarantined"
    (case,) = story.do("north", "cases")["quarantines"]
    assert (case["status"], case["reason"], case["units"]) == ("open", "scanned-twice", 1)


def take_back(story: Story) -> None:
    # A pack comes back, and is given out again only after its maker has cleared it.
    case = story.do("west", "return", *pack(SERIALS[0]))["quarantine"]
    assert story.refused("west", *story.give(0)) == "product.quarantined"
    story.do("north", "resolve", case, "--finding", "cleared")
    story.do("west", *story.give(0))

    # Whoever has the pack knows its way, with names, and can print the papers that go with it; who has not, does not.
    paper = story.do("west", "statement", *pack(SERIALS[0]))
    assert (paper["information"]["lot"], paper["information"]["maker"]) == (LOT, "north")
    assert [(step["from"], step["to"]) for step in paper["history"]] == [("north", "south"), ("south", "west")]
    assert story.refused("west", "trace", *pack(SERIALS[-1])) == "product.not_holder"
    found = story.do("north", "events", "--where", f"MATCH_anyEPC={PALLET}")
    events = found["epcisBody"]["queryResults"]["resultsBody"]["eventList"]
    assert sorted(event["bizStep"] for event in events) == ["packing", "shipping"]
    assert json.dumps(events).count(CASE) == 1


def recall(story: Story) -> None:
    # A recall holds from its own block on. Those who have the lot tell the maker and the ministry; the hospital knows
    # its patient, and nobody else learns who it is.
    story.do("north", "recall", "--gtin", GTIN, "--lot", LOT, "--class", "1")
    assert story.refused("west", *story.give(2)) == "product.recalled"
    showing = ("lot", "--gtin", GTIN, "--lot", LOT)
    expected = [
        {"member": "south", "held": 7_500, "dispensed": 0},
        {"member": "west", "held": 2_499, "dispensed": 1},
    ]
    for member in ("north", "east"):
        until(lambda member=member: story.do(member, *showing)["holders"] == expected)
    pia = story.network.ask("patient", "show", "pia", "--node", "west")["did"]
    assert story.do("west", *showing)["here"]["patients"] == [pia]
    assert story.do("south", *showing)["here"]["patients"] == []


def oversee(story: Story) -> None:
    # The ministry never had the pack, and gets its whole way, but neither the price nor the patient.
    traced = story.do("east", "trace", *pack(SERIALS[0]))
    shipments = [step["confirmed_by"] for step in traced["history"] if step["action"] == "shipped"]
    assert (shipments, traced["silent"], traced["disputes"]) == ([["north", "south"], ["south", "west"]], [], [])
    last = [(step["action"], step["member"]) for step in traced["history"][-2:]]
    assert last == [("dispensed", "west"), ("recalled", "north")]
    assert not any(secret in json.dumps(traced) for secret in ("12,000", "did:key"))

    # The maker has heard of the copy, and hears of an invented number although its node is down.
    story.network.kill("north")
    receipt = story.do("west", "report", *pack("0000000X"))
    assert (receipt["told"], receipt["silent"]) == (["east"], ["north"])
    assert story.do("east", "trace", *pack(SERIALS[0]))["silent"] == ["north"]
    story.network.start("north")
    until(lambda: story.network.is_ready("north"))
    until(lambda: [each["serial"] for each in story.do("north", "cases")["suspect"]] == ["0000000X", SERIALS[1]])
