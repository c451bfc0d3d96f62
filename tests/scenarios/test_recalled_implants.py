"""Devices of one lot are in patients of two hospitals, and their recall finds both hospitals and not the third.

North makes them, south and west put them in, east is a hospital with the same devices on its shelf.
"""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

from caretrace.keys.did import parse_did
from tests.support.product_commands import Trade
from tests.support.product_ledger import GTIN, PREFIX
from tests.support.running_network import running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

LOT = "P-3"
EXPIRY = datetime.now(UTC) + timedelta(days=365)
PACEMAKERS = ("--gtin", GTIN, "--lot", LOT)
LETTING = ("--action", "share", "--purpose", "PATSFTY")
PATIENTS = {"pia": "south", "quinn": "west", "rosa": "west"}


@pytest.fixture(scope="module")
def trade(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trade]:
    with running_network(tmp_path_factory.mktemp("n") / "net", is_one_story=True) as network:
        for patient, hospital in PATIENTS.items():
            network.ask("key", "new", patient, "--no-passphrase")
            network.ask("patient", "register", "--as", patient, "--node", hospital)
        trade = Trade(network)
        trade.decide("prefix", "north", PREFIX)
        trade.do("north", "commission", *PACEMAKERS, "--expiry", f"{EXPIRY:%Y-%m-%d}", *serials(range(9)))
        for number, hospital in enumerate(("south", "west", "east")):
            trade.hand_over("north", hospital, *PACEMAKERS, *serials(range(3 * number, 3 * number + 3)))
        yield trade


def serials(numbers: range) -> list[str]:
    return [word for number in numbers for word in ("--serial", f"000{number}")]


def scanned(number: int) -> tuple[str, str]:
    """A pacemaker's UDI as a scanner hands it on: GTIN, expiry, lot, a separator, serial number."""
    return ("--udi", f"]d201{GTIN}17{EXPIRY:%y%m%d}10{LOT}\x1d21000{number}")


def implants(trade: Trade, member: str, *words: str) -> list[tuple[str, str, bool]]:
    found = trade.do(member, "implants", *words)["implants"]
    return [(each["patient"], each["serial"], each["recalled"]) for each in found]


def recalled_count(trade: Trade, member: str) -> float:
    """What a member's node tells whoever watches over it."""
    figures = trade.network.node(member).get_bytes("/metrics").decode().splitlines()
    return next(float(line.split()[1]) for line in figures if line.startswith("caretrace_implants_recalled "))


def knows(trade: Trade, member: str, did: str) -> bool:
    """Whether a member's book names a patient in plain bytes."""
    books = (trade.network.place(member).home / "trade").glob("book.db*")
    return any(parse_did(did) in book.read_bytes() for book in books)


def test_a_recall_finds_the_hospitals_whose_patients_have_the_device_and_only_them(trade: Trade) -> None:
    network = trade.network
    dids = {who: str(network.ask("patient", "show", who, "--node", at)["did"]) for who, at in PATIENTS.items()}

    # A hospital needs no consent for its own implants.
    trade.do("south", "implant", *scanned(0), "--patient", "pia")
    trade.do("west", "implant", *scanned(3), "--patient", "quinn")
    trade.do("west", "implant", *scanned(4), "--patient", "rosa")
    assert trade.refused("west", "implant", *scanned(4), "--patient", "quinn") == "product.already_dispensed"
    assert trade.refused("east", "implant", *scanned(0), "--patient", "pia") == "product.already_dispensed"

    # Rosa's comes out again before anything is known.
    trade.do("west", "return", *scanned(4))
    trade.do("north", "recall", *PACEMAKERS, "--class", "1")

    until(lambda: implants(trade, "south", "--recalled") == [(dids["pia"], "0000", True)])
    until(lambda: implants(trade, "west", "--recalled") == [(dids["quinn"], "0003", True)])
    told = {member: recalled_count(trade, member) for member in trade.network.names}
    assert told == {"north": 0, "south": 1, "west": 1, "east": 0}
    assert implants(trade, "south", "--patient", "pia") == [(dids["pia"], "0000", True)]
    # People are shown the name that they know.
    assert "pia" in trade.network.run("product", "implants", "--node", "south").stdout
    for member in ("north", "east"):
        until(lambda member=member: trade.do(member, "lot", *PACEMAKERS)["recalled"])
        assert implants(trade, member) == []
    assert [member for member in trade.network.names if knows(trade, member, dids["pia"])] == []

    # Pia moves to the third hospital, which hears of the recall as soon as she lets it.
    assert trade.refused("east", "follow", "--patient", "pia", "--from", "south") == "product.no_consent"
    network.ask("consent", "grant", "--patient", "pia", "--to", "east", *LETTING, "--node", "east")
    trade.do("east", "follow", "--patient", "pia", "--from", "south")
    assert implants(trade, "east", "--recalled") == [(dids["pia"], "0000", True)]
