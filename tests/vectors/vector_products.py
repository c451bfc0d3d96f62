"""Products in the block of the vectors: a transaction of every method, and beside it what the ledger says of it."""

from typing import Any

from vector_primitives import derived_id, leaf_hash, named_bytes, path, root, sha256, signing_key
from vector_transactions import BLOCK_TIME_MS, NOT_AFTER_S, ORGANISATION, SERVICE, Made, make

Said = tuple[Made, str, list[Any]]

HOLDER = signing_key("holder one")
RECEIVER = signing_key("holder two")
GTIN = "00614141123452"
LOT = "A-17/b"
EXPIRY_S = 1_798_761_600
SERIALS = [b"0001", b"0002", b"zq!9", b"0004", b"0005"]
LEAVES = [leaf_hash(serial) for serial in SERIALS]
SERIES = sha256(b"CARETRACE/series/1", GTIN.encode(), root(LEAVES))
OTHER_SERIES = named_bytes("another series")
DAY_MS = 86_400_000

COMMISSION = make(
    "commission five units",
    "north",
    [SERVICE["north"]],
    "product.commission",
    [GTIN, LOT, EXPIRY_S, root(LEAVES), len(SERIALS), HOLDER.public],
)
HOLDING = derived_id(COMMISSION.id, 0)


def held(name: str, method: str, arguments: list[Any], holder: Any = HOLDER, payer: str = "west") -> Made:
    """A call of a holder, which says nothing of whose key it is; another member may pay."""
    return make(name, payer, [holder, SERVICE[payer]], method, arguments)


PACK = held("pack three units", "product.pack", [[[[HOLDING, SERIES, [[0, 2], [3, 1]]]], []]])
CONTAINER = derived_id(PACK.id, 0)
SHIP = held("ship a container", "product.ship", [[[], [CONTAINER]], RECEIVER.public, NOT_AFTER_S, named_bytes("terms")])
SHIPMENT = derived_id(SHIP.id, 0)
RECEIVE = held("receive a shipment", "product.receive", [SHIPMENT, True], RECEIVER)
UNPACK = held("unpack a container", "product.unpack", [CONTAINER], RECEIVER)
DISPENSE = held("dispense a unit", "product.dispense", [CONTAINER, SERIES, 1, named_bytes("to whom")], RECEIVER)
TAKE_BACK = held("take a unit back", "product.take_back", [SERIES, 1], RECEIVER)
DESTROY = held("destroy units", "product.decommission", [[HOLDING, SERIES, [[2, 1]]], "destroyed"])
RECALL = make("recall some units", "north", [SERVICE["north"]], "product.recall", [GTIN, LOT, SERIES, [[0, 2]], 2])
RECALL_ALL = make("recall a lot", "north", [SERVICE["north"]], "product.recall", [GTIN, LOT, None, [], 1])
QUARANTINE = held("put units aside", "product.quarantine", [HOLDING, SERIES, [[4, 1]], "damaged"])
RESOLVE = make("clear units", "north", [SERVICE["north"]], "product.resolve", [derived_id(QUARANTINE.id, 0), "cleared"])
SCAN = make("scan a unit elsewhere", "east", [SERVICE["east"]], "product.scan", [None, SERIES, 3])
EXPOSE = make(
    "prove that a serial number stands twice",
    "east",
    [SERVICE["east"]],
    "product.expose_serial",
    ["zq!9", [SERIES, 2, path(2, LEAVES)], [OTHER_SERIES, 0, []]],
)
PROPOSE_PREFIX = make(
    "propose who makes products",
    "north",
    [ORGANISATION["north"]],
    "network.propose",
    [["prefix", "north", "0614141", True], None],
)
PROPOSE_REGULATOR = make(
    "propose a regulator",
    "south",
    [ORGANISATION["south"]],
    "network.propose",
    [["regulator", "ministry", True], None],
)
FROM_VERSION_1 = [
    held("receive a part of a shipment", "product.split", [SHIPMENT, [[], [CONTAINER]]], RECEIVER),
    held("undo a dispensing", "product.undo", [SERIES, [[1, 1]], None], RECEIVER),
    make(
        "undo a commission",
        "north",
        [SERVICE["north"]],
        "product.uncommission",
        [[[HOLDING, SERIES, [[0, len(SERIALS)]]]]],
    ),
]
LOT_ID, SOURCE_ID = (sha256(b"CARETRACE/lot/1", GTIN.encode(), lot.encode()) for lot in (LOT, "bulk-3"))
FROM_VERSION_3 = [
    held(
        "report a unit that was given out earlier",
        "product.dispense/2",
        [CONTAINER, SERIES, 1, named_bytes("to whom"), BLOCK_TIME_MS // 1000 - 3600],
        RECEIVER,
    ),
    held(
        "send a container back to its maker",
        "product.send_back",
        [[[], [CONTAINER]], HOLDER.public, NOT_AFTER_S, named_bytes("terms")],
        RECEIVER,
        "north",
    ),
    make("correct a lot number", "north", [SERVICE["north"]], "product.correct_lot", [SERIES, "A-71", EXPIRY_S]),
    make("name the source of a lot", "north", [SERVICE["north"]], "product.derive", [LOT_ID, [SOURCE_ID]]),
]
EVENTS_OF_VERSION_3 = [
    ["product.lot_corrected", SERIES, "north", GTIN, LOT, "A-71"],
    ["product.derived", "north", GTIN, LOT, [SOURCE_ID]],
    ["product.dispensed_unusable", SERIES, 3, GTIN, LOT, "recalled", EXPIRY_S],
]

URGENT: list[Said] = [
    (RECALL, "ok", [["product.recalled", "north", GTIN, LOT, SERIES, 2]]),
    (RECALL_ALL, "ok", [["product.recalled", "north", GTIN, LOT, None, 1]]),
]


def quarantined(made: Made, index: int, series: bytes, reason: str, member: str | None) -> list[Any]:
    return ["product.quarantined", derived_id(made.id, index), series, reason, member, BLOCK_TIME_MS + DAY_MS]


ORDINARY: list[Said] = [
    (COMMISSION, "ok", [["product.commissioned", SERIES, HOLDING, "north", GTIN, LOT, len(SERIALS)]]),
    (PACK, "ok", [["product.packed", CONTAINER, [HOLDING]]]),
    (SHIP, "ok", [["product.shipped", SHIPMENT, [CONTAINER], NOT_AFTER_S * 1000]]),
    (RECEIVE, "ok", [["product.answered", SHIPMENT, True]]),
    (UNPACK, "ok", [["product.unpacked", CONTAINER]]),
    (DISPENSE, "ok", [["product.dispensed", SERIES, 1, CONTAINER]]),
    (
        TAKE_BACK,
        "ok",
        [
            ["product.taken_back", SERIES, 1, derived_id(TAKE_BACK.id, 0)],
            quarantined(TAKE_BACK, 1, SERIES, "returned", None),
        ],
    ),
    (DESTROY, "ok", [["product.ended", SERIES, HOLDING, 1, "destroyed"]]),
    (QUARANTINE, "ok", [quarantined(QUARANTINE, 0, SERIES, "damaged", None)]),
    (RESOLVE, "ok", [["product.resolved", derived_id(QUARANTINE.id, 0), SERIES, "cleared", "north"]]),
    (SCAN, "ok", [["product.scanned", SERIES, 3, "east"]]),
    (
        EXPOSE,
        "ok",
        [
            quarantined(EXPOSE, 0, SERIES, "serial-twice", "east"),
            quarantined(EXPOSE, 1, OTHER_SERIES, "serial-twice", "east"),
        ],
    ),
    (
        PROPOSE_PREFIX,
        "ok",
        [
            ["proposal.made", derived_id(PROPOSE_PREFIX.id, 0), "north", "prefix", "north"],
            ["member.prefix", "north", ORGANISATION["north"].public, "0614141", True],
        ],
    ),
    (
        PROPOSE_REGULATOR,
        "ok",
        [
            ["proposal.made", derived_id(PROPOSE_REGULATOR.id, 0), "south", "regulator", "ministry"],
            ["member.regulator", "ministry", ORGANISATION["ministry"].public, True],
        ],
    ),
]
RECALL_WITH_REASON = make(
    "recall a lot with a reason", "north", [SERVICE["north"]], "product.recall/2", [GTIN, LOT, None, [], 1, "impurity"]
)
