"""Scans as they arrive from real scanners and keyboards, all of packs that north has made."""
# ruff: noqa: RUF001 - some scans contain characters that only look like those of a barcode.

from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import httpx
import pytest

from caretrace.protocol.members import AssignPrefix
from tests.support.api_server import operating, services_of
from tests.support.product_ledger import GTIN, LOT
from tests.support.trading_members import Traders

GS = "\x1d"
RS = "\x1e"
EOT = "\x04"
SHOWN_SEPARATORS = ("<GS>", "{GS}", "[FNC1]", "\\x1d", "^]", "|", "␝", " ", "\t")
EXPIRY_S = 1_846_022_399  # The last second of June 2028.
PACK = {"gtin": GTIN, "serial": "0042", "lot": LOT, "expiry": "280630"}
SEPARATORS = "scan.separators"
CAPS_LOCK = "scan.caps_lock"
KEYBOARD = "scan.keyboard"
LETTER_CASE = "scan.letter_case"
Client = httpx.AsyncClient


@pytest.fixture
def traders(tmp_path: Path) -> Iterator[Traders]:
    traders = Traders(tmp_path)
    yield traders
    traders.close()


def asked(traders: Traders, folder: Path, work: Callable[[Client], Awaitable[None]]) -> None:
    """Ask south's node once north has made packs of two lots."""

    async def main() -> None:
        desk = traders.houses["north"].shipping
        for lot, serials in (
            (LOT, ["0042", "AB12", "XY/7"]),
            ("B-18", ["0043", "AB1210A-17"]),
            ("b-18", ["0044"]),
            ("b-20", ["aB-yz", "YZ9"]),
            ("Sx-10", ["0045"]),
        ):
            await traders.settled(desk.commission(GTIN, lot, EXPIRY_S, serials))
        async with operating(services_of(traders.nodes["south"], traders.chain), folder / "s") as client:
            await work(client)

    traders.run(main)


async def read(client: Client, text: str) -> dict:
    return (await client.get("/v1/products/barcode", params={"text": text})).json()


def test_a_pack_is_read_however_its_scan_arrives(traders: Traders, tmp_path: Path) -> None:
    lower = {"serial": "AB12", "expiry": None}
    mixed = {"serial": "aB-yz", "lot": "b-20"}
    scans = [
        (f"01{GTIN}10A-17{GS}17280630210042", {}, None),
        (f"]d201{GTIN}10A-17{GS}17280630210042\r\n", {}, None),
        (f"ÜC101{GTIN}10A-17{GS}17280630210042", {}, None),
        *((f"01{GTIN}10A-17{separator}17280630210042", {}, None) for separator in SHOWN_SEPARATORS),
        (f"(01) {GTIN} (10) A-17 (17) 280630 (21) 0042", {}, None),
        (f"(01){GTIN}\n(10)A-17\n(17)280630\n(21)0042", {}, None),
        (f"( 01 ) {GTIN} ( 10 ) A – 17 ( 17 ) 28 06 30 ( 21 ) 0042", {}, None),
        (f"（01）{GTIN}（10）A‑17（17）280630（21）0042", {}, None),
        (f"PC: {GTIN}\nSN: 0042\nLOT: A-17\nEXP: 06/2028", {}, None),
        (f"GTIN {GTIN} Ch.-B.: A-17 verwendbar bis 06 2028 SN 0042", {}, None),
        (f"SN:0042 Batch:A-17 EXP:30.06.2028 PC:{GTIN}", {}, None),
        (f"UDI: [01]{GTIN}[10]A-17[17]280630[21]0042", {}, None),
        (f"(01){GTIN}(10)A-17(17)280600(21)0042", {"expiry": "280600"}, None),
        (f"(01){GTIN}(21)0042(17)280630(10)A-17(714)1234567", {}, None),
        (f"https://id.gs1.org/01/{GTIN}/10/A-17/21/XY%2F7?17=280630", {"serial": "XY/7"}, None),
        (f"HTTPS://ID.GS1.ORG/01/{GTIN}/21/0042?17=280630&10=A-17", {}, None),
        (f"id.gs1.org/01/{GTIN}/21/0042?17=280630&10=A-17", {}, None),
        (f"d201{GTIN}10A-17{GS}17280630210042", {}, None),
        (f"]Q1https://id.gs1.org/01/{GTIN}/21/0042", {"lot": None, "expiry": None}, None),
        (f"01{GTIN}10A-1717280630210042", {}, SEPARATORS),
        (f"01{GTIN}2100421728063010A-17", {}, SEPARATORS),
        (f"01 {GTIN} 10 A-17 17 280630 21 0042", {}, SEPARATORS),
        (f"(01){GTIN}(10)a-17(21)ab12", lower, CAPS_LOCK),
        (f"01{GTIN}10a-1721ab12", lower, CAPS_LOCK),
        (f"(01){GTIN}(10)a-17(17)280630(21)0042", {}, CAPS_LOCK),
        (f"(01){GTIN}(10)B-20(17)280630(21)YZ9", {"serial": "YZ9", "lot": "b-20"}, LETTER_CASE),
        (f")01={GTIN})10=Aß17)17=280630)21=0042", {}, KEYBOARD),  # US scanner, German computer
        (f"01{GTIN}10Aß1717280630210042", {}, KEYBOARD),
        ("""à&àà-&'&'&&é"'(é&àQ)&è&èé_à-"àé&àà'é""", {}, KEYBOARD),  # US scanner, French computer
        ("010061414112345221XZ-710Aß17", lower | {"serial": "XY/7"}, KEYBOARD),
        (f"01{GTIN}1728063010B-2021AB-YZ", mixed, LETTER_CASE),
        (f"01{GTIN}1728063010b-20{GS}21ab-yz", mixed, LETTER_CASE),
        (f"01{GTIN}1728063010sx-10", {"serial": None, "lot": "Sx-10"}, LETTER_CASE),
        (f"01{GTIN}10SX-1017280630", {"serial": None, "lot": "Sx-10"}, LETTER_CASE),
        (f"HTTPS://ID.GS1.ORG/01/{GTIN}/10/B-20/21/AB-YZ?17=280630", mixed, LETTER_CASE),
        (f"01{GTIN}1728063010b-20{GS}21aB-zy", mixed, KEYBOARD),  # the digits and signs come from the keypad
        (f"01{GTIN}21XZ/7{GS}1728063010A-17", {"serial": "XY/7"}, KEYBOARD),
        *((f"01{GTIN}210042{sign}1728063010A-17", {}, SEPARATORS) for sign in "_,!*"),
        (f"01{GTIN}210042~0291728063010A-17", {}, None),
        (f"(01){GTIN}(7003)2806301200(10)A-17(21)0042", {}, None),
        (f"https://example.com/01/{GTIN[1:]}/21/0042?17=280630&10=A-17", {}, None),
        ("urn:epc:id:sgtin:0614141.012345.0042", {"lot": None, "expiry": None}, None),
        (f"[)>{RS}05{GS}01{GTIN}10A-17{GS}17280630210042{RS}{EOT}", {}, None),
        (f"[)>{RS}06{GS}9N110123456224{GS}8P{GTIN}{GS}1TA-17{GS}D280630{GS}S0042{RS}{EOT}", {}, None),
    ]

    async def work(client: Client) -> None:
        for text, other, fault in scans:
            told = await read(client, text)
            assert {name: told.get(name) for name in (*PACK, "fault")} == PACK | other | {"fault": fault}, text
            assert bool(told.get("hint")) == bool(fault)

    asked(traders, tmp_path, work)


def test_a_relabelled_pack_is_never_read_as_a_genuine_one(traders: Traders, tmp_path: Path) -> None:
    async def work(client: Client) -> None:
        for text, code in (
            (f"01{GTIN}10A-1717300630210042", SEPARATORS),
            (f"01{GTIN}10B-1817280630210042", SEPARATORS),
            (f"(01){GTIN}(10)B-18(21)0044", CAPS_LOCK),
            (f"(01){GTIN}(10)a-17(17)300630(21)0042", None),
            (f"(01){GTIN}(10)a-17(17)300630(21)ab12", None),
            (f"(01){GTIN}(10)B-20(17)300630(21)AB-YZ", None),
            (f"(01){GTIN}(10)A-17(17)280630(21)AB-YZ", None),
            (f"(01){GTIN}(10)B-18(21)0042", None),
            (f"01{GTIN}10A-17{GS}17300630210042", None),
            (f"(01){GTIN}(10)A-17(21)9999", None),
        ):
            told = await read(client, text)
            assert told.get("code") == code, text
            if code is None:
                assert "fault" not in told
                path = f"/verify/gtin/{GTIN}/lot/{told['lot']}/ser/{told['serial']}"
                judged = (await client.get(path, params={"exp": told["expiry"]} if told["expiry"] else {})).json()
                assert judged["verdict"] in {"unknown", "wrong-lot", "wrong-expiry"}, text

    asked(traders, tmp_path, work)


def test_a_serial_number_that_may_hide_another_packs_lot_is_not_guessed(traders: Traders, tmp_path: Path) -> None:
    async def story(client: Client) -> None:
        assert (await read(client, f"01{GTIN}1728063021AB1210A-17"))["code"] == "scan.unclear"
        assert (await read(client, f"(01){GTIN}(17)280630(21)AB1210A-17"))["serial"] == "AB1210A-17"
        assert (await read(client, f"01{GTIN}1728063021AB12{GS}10A-17"))["serial"] == "AB12"

    asked(traders, tmp_path, story)


def test_what_is_no_barcode_of_a_pack_is_refused_by_its_name(traders: Traders, tmp_path: Path) -> None:
    async def work(client: Client) -> None:
        for text, code in (
            ("+A999KNIE00421/$$3280630A17/S00425", "scan.hibc"),
            ("+$$3280630A17/S0042W", "scan.hibc"),
            ("=A999926123456000", "scan.isbt"),
            ("&>0260291234", "scan.isbt"),
            ("-01234562", "scan.gtin_only"),
            (f"[)>{RS}06{GS}9N110123456224{GS}1TA-17{GS}D280630{GS}S0042{RS}{EOT}", "scan.ifa"),
            (GTIN, "scan.gtin_only"),
            (f"(01){GTIN}", "scan.gtin_only"),
            ("]E00614141123452", "scan.gtin_only"),
            (f"(01){GTIN[:-1]}3(21)0042", "gs1.check_digit"),
            (f"(01){GTIN}(17)281399(21)0042", "gs1.malformed"),
            ("(00)106141412345678908", "gs1.malformed"),
            ("aspirin", "gs1.malformed"),
            ("", "gs1.malformed"),
            (")01=00614141999996)21=0042", KEYBOARD),
        ):
            answer = await client.get("/v1/products/barcode", params={"text": text})
            assert (answer.status_code, answer.json()["code"]) == (400, code), text

    asked(traders, tmp_path, work)


def test_a_german_pack_is_known_by_its_national_number_if_a_member_makes_it(traders: Traders, tmp_path: Path) -> None:
    ntin = "04150012345623"
    traders.decide(AssignPrefix("south", "4150012", True))

    async def work() -> None:
        await traders.settled(traders.houses["south"].shipping.commission(ntin, LOT, EXPIRY_S, ["0042"]))
        async with operating(services_of(traders.nodes["west"], traders.chain), tmp_path / "s") as client:
            for separator in (GS, ""):
                parts = ("9N110123456224", "1TA-17", "D280630", "S0042")
                told = await read(client, f"[)>{separator and RS}06{separator}{separator.join(parts)}")
                assert (told["gtin"], told["serial"], told["lot"]) == (ntin, "0042", LOT)

    traders.run(work)
