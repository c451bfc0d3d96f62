"""Reads and writes GS1 barcodes and Digital Links, also as scanners distort them, and reads EPC URIs.

GS1 data is a list of *elements*. Each has an application identifier (AI) and a value. On a pack, 01 is the product
number (GTIN), 10 the lot, 17 the expiry and 21 the serial number. Every form is read into the same ``Elements``, so
that they can be compared. A *carrier* is the text of a barcode or a link:

| form | example |
|---|---|
| printed | ``(01)09506000134352(10)AB(21)7`` |
| scanned | ``010950600013435210AB``, the character ``GROUP_SEPARATOR``, and ``217`` |
| Digital Link | ``https://id.gs1.org/01/09506000134352/10/AB/21/7`` |

``read_carrier`` and ``read_epc`` are strict, and raise an error. Text from a real scanner needs more, and has two kinds
of *reading*:

* An *exact reading* only undoes another notation, such as ``<GS>`` for the separator, the labels ``PC:`` and ``SN:``,
  or the German IFA format.
* A *guess* assumes that a setting is wrong, and names this ``Fault``: lost separators, Caps Lock, or another keyboard
  layout. A wrong guess may name another valid pack, so callers must compare guesses with the ledger.

Example: a scanner drops the separator above, and sends ``010950600013435210AB217``. The exact reading is the lot
``AB217`` without a serial number. A guess is the lot ``AB`` with the serial number ``7``. The text cannot tell which is
right.
"""

# ruff: noqa: RUF001 - letters of other alphabets look like Latin ones.

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from typing import Literal, NamedTuple
from urllib.parse import parse_qsl, quote, unquote, urlsplit

from caretrace.protocol import gs1
from caretrace.protocol.dates import possible_expiries
from caretrace.protocol.gs1 import Gs1Error

# --- Barcodes and links -----------------------------------------------------------------------------------------------
# Element strings as printed and as scanned, and GS1 Digital Link URIs.


Elements = dict[str, str]
"""Values by application identifier, in the carrier's order."""

CARRIER_LENGTH_MAX = 2048
GROUP_SEPARATOR = "\x1d"
"""The character that scanners send for the symbol FNC1, which ends an element of variable length."""

_SYMBOLOGY = re.compile(r"\A\](?:C1|d2|e0|Q3|J1)")
_BRACKETED = re.compile(r"(?<!\\)\(([0-9]{2,4})\)")
_VALUE = re.compile(r"""[!"%&'()*+,\-./0-9:;<=>?A-Z_a-z]{1,90}""")
_LINK = re.compile(r"https?://", re.IGNORECASE)

_AI = re.compile(r"0[0-3]|1[0-35-7]|2[0-2]|30|37|9[0-9]|(?:2[3-5]|4[0-2]|71)[0-9]|(?:3[1-69]|43|7[02]|8[0-2])[0-9]{2}")
_KEY = re.compile(r"0[01]|25[35]|40[12]|41[47]|80(?:0[346]|1[0378])")
"""Application identifiers that a Digital Link can begin with."""

_VALUE_LENGTHS = {"00": 18, "01": 14, "02": 14, "03": 14, "20": 2, "41": 13} | dict.fromkeys(
    ("11", "12", "13", "15", "16", "17", "31", "32", "33", "34", "35", "36"), 6
)
"""The lengths of values that need no separator after them, by the first two digits of the AI."""

_RULES: dict[str, Callable[[str], str]] = {
    "00": gs1.sscc,
    "01": gs1.gtin,
    "02": gs1.gtin,
    "10": gs1.lot,
    "21": gs1.serial,
    "22": gs1.lot,
    "254": gs1.serial,
    "414": gs1.gln,
    "417": gs1.gln,
}
# The identifiers that may follow a key in the path of a Digital Link, in their order.
_QUALIFIERS = {"01": ("22", "10", "21", "235"), "414": ("254", "7040"), "8006": ("22", "10", "21"), "8010": ("8011",)}
_NAMES = {"gtin": "01", "cpv": "22", "lot": "10", "ser": "21", "sscc": "00", "gln": "414", "party": "417"}
"""Words that older links use instead of application identifiers."""


def read_carrier(text: str) -> Elements:
    """Read a barcode as printed, ``(01)…(21)…``, as scanned, with FNC1 or without brackets, or a GS1 Digital Link.

    Raises:
        Gs1Error: the text is in none of these forms, a value is invalid, or an identifier has two values.
    """
    if len(text) > CARRIER_LENGTH_MAX:
        raise Gs1Error("barcode", f"longer than {CARRIER_LENGTH_MAX} characters")
    if _LINK.match(text):
        return _checked_elements(_linked(text))
    text = text.strip(" \r\n")
    if text.startswith("("):
        return _checked_elements(_printed(text))
    return _checked_elements(_scanned(_SYMBOLOGY.sub("", text).lstrip(GROUP_SEPARATOR)))


def printed(elements: Elements) -> str:
    r"""Write elements as printed below a barcode: ``(01)09506000134352(21)12345``. ``\(`` is a bracket in a value."""
    return "".join(f"({ai})" + value.replace("(", "\\(") for ai, value in elements.items())


def scanned(elements: Elements) -> str:
    """Write elements as a scanner sends them, with separators only where they are needed."""
    parts = [f"{ai}{value}{'' if ai[:2] in _VALUE_LENGTHS else GROUP_SEPARATOR}" for ai, value in elements.items()]
    return "".join(parts).removesuffix(GROUP_SEPARATOR)


def digital_link(elements: Elements, resolver: str = "https://id.gs1.org") -> str:
    """Write elements as a GS1 Digital Link: key and qualifiers in the path, the rest as query parameters.

    Raises:
        Gs1Error: they contain no key with which a link can begin.
    """
    key = next((ai for ai in elements if _KEY.fullmatch(ai)), None)
    if key is None:
        raise Gs1Error("link", "must begin with a GTIN, SSCC, GLN or another GS1 key")
    path = [key, *(ai for ai in _QUALIFIERS.get(key, ()) if ai in elements)]
    link = "".join(f"/{ai}/{_escaped(elements[ai])}" for ai in path)
    rest = "&".join(f"{ai}={_escaped(value)}" for ai, value in elements.items() if ai not in path)
    return f"{resolver.rstrip('/')}{link}{'?' if rest else ''}{rest}"


def _checked_elements(found: list[tuple[str, str]]) -> Elements:
    """Combine elements after checking each value by the rule of its application identifier.

    Raises:
        Gs1Error: a value is invalid, or one identifier has two values.
    """
    elements: Elements = {}
    for ai, text in found:
        if not _AI.fullmatch(ai):
            raise Gs1Error("barcode", "a part of it has no valid application identifier")
        length = _VALUE_LENGTHS.get(ai[:2], len(text))
        if len(text) != length or not _VALUE.fullmatch(text):
            raise Gs1Error(f"({ai})", "the value is missing, too short, or has characters that GS1 does not allow")
        value = _RULES[ai](text) if ai in _RULES else text
        if elements.setdefault(ai, value) != value:
            raise Gs1Error(f"({ai})", "appears twice, with different values")
    if not elements:
        raise Gs1Error("barcode", "it is empty")
    return elements


def _linked(link: str) -> list[tuple[str, str]]:
    try:
        address = urlsplit(link)
    except ValueError:
        raise Gs1Error("link", "not a web address") from None
    steps = [unquote(step) for step in address.path.rstrip("/").split("/")]
    # From its end, the path has pairs of identifier and value. The resolver's own path may come before them.
    steps[-2::-2] = [_NAMES.get(step, step) for step in steps[-2::-2]]
    start = next((at for at in range(len(steps) - 2, 0, -2) if _KEY.fullmatch(steps[at])), None)
    if start is None:
        raise Gs1Error("link", "its path has no GS1 key")
    if steps[start] == "01" and len(steps[start + 1]) in gs1.GTIN_LENGTHS:
        steps[start + 1] = steps[start + 1].zfill(14)  # Links of older versions have shorter GTINs too.
    path = list(zip(steps[start::2], steps[start + 1 :: 2], strict=True))
    if any(ai not in _QUALIFIERS.get(steps[start], ()) for ai, _ in path[1:]):
        raise Gs1Error("link", "its path has an invalid part after the key")
    # Ignore other parameters, such as linkType, which are for the resolver.
    attributes = [(ai, value) for ai, value in parse_qsl(address.query) if ai.isascii() and ai.isdigit()]
    return [*path, *attributes]


def _printed(text: str) -> list[tuple[str, str]]:
    before, *parts = _BRACKETED.split(text)
    if before:
        raise Gs1Error("barcode", "a part of it has no valid application identifier")
    return list(zip(parts[::2], (value.replace("\\(", "(") for value in parts[1::2]), strict=True))


def _scanned(text: str) -> list[tuple[str, str]]:
    found = []
    while text:
        begin = _AI.match(text)
        ai = begin[0] if begin else ""
        length = _VALUE_LENGTHS.get(text[:2])
        if length is None:
            value, _, text = text[len(ai) :].partition(GROUP_SEPARATOR)
        else:
            value = text[len(ai) : len(ai) + length]
            text = text[len(ai) + length :].removeprefix(GROUP_SEPARATOR)
        found.append((ai, value))
    return found


def _escaped(value: str) -> str:
    # A fast path for plain values, because there may be ten thousand of them.
    return value if value.isascii() and value.isalnum() else quote(value, safe="")


# --- EPC URIs ---------------------------------------------------------------------------------------------------------
# An EPC URI, such as ``urn:epc:id:sgtin:0614141.107346.2018``, shows where the company's prefix ends. Barcodes do not.
# Reading one returns the same elements as reading a barcode, so that both can be compared. See the EPC Tag Data
# Standard 2.0, section 6.


_URI = re.compile(r"urn:epc:(id|class|idpat):([a-z]{3,5}):([!-~]{1,90})")
_MUST_BE_ESCAPED = re.compile(r"[\"&/<>?]")


@dataclass(frozen=True, slots=True)
class _Scheme:
    """How to combine the parts of a URI: prefix and reference have ``digits`` digits, and a check digit follows.

    With 0 digits, the reference is text without a check digit. With ``indicator``, the reference's first digit comes
    before the prefix. The rest of the URI belongs to the same value, or to the identifier ``qualifier``.
    """

    ai: str
    digits: int
    parts: int
    qualifier: str = ""
    indicator: bool = False
    filler: str = ""


# The third argument is how many parts, separated by dots, the URI has. A ``filler`` comes before the whole key.
_SCHEMES = {
    "sgtin": _Scheme("01", 13, 3, "21", indicator=True),
    "lgtin": _Scheme("01", 13, 3, "10", indicator=True),
    "upui": _Scheme("01", 13, 3, "235", indicator=True),
    "itip": _Scheme("8006", 13, 5, "21", indicator=True),
    "sscc": _Scheme("00", 17, 2, indicator=True),
    "sgln": _Scheme("414", 12, 3, "254"),
    "pgln": _Scheme("417", 12, 2),
    "gsrn": _Scheme("8018", 17, 2),
    "gsrnp": _Scheme("8017", 17, 2),
    "gsin": _Scheme("402", 16, 2),
    "grai": _Scheme("8003", 12, 3, filler="0"),
    "gdti": _Scheme("253", 12, 3),
    "sgcn": _Scheme("255", 12, 3),
    "giai": _Scheme("8004", 0, 2),
    "ginc": _Scheme("401", 0, 2),
    "cpi": _Scheme("8010", 0, 3, "8011"),
}


def read_epc(uri: str) -> Elements:
    """Read an EPC URI of a thing, a class of things (a lot) or a pattern (``…:*``, all things of a kind).

    Raises:
        Gs1Error: it is not an EPC URI of a GS1 key, or its parts are not a valid key.
    """
    form = _URI.fullmatch(uri)
    scheme = _SCHEMES.get(form[2]) if form else None
    if form is None or scheme is None or (form[1] == "class") != (form[2] == "lgtin"):
        raise Gs1Error("EPC", "not an EPC URI of a GS1 key")
    prefix, *rest = form[3].split(".", scheme.parts - 1)
    gs1.company_prefix(prefix)
    if len(rest) != scheme.parts - 1:
        raise Gs1Error("EPC", "parts are missing")
    last = rest.pop() if scheme.parts > 2 else ""
    last = "" if last == "*" and form[1] == "idpat" else _unescaped(last)
    value = _key(scheme, prefix, rest[0]) + "".join(rest[1:])
    if not scheme.qualifier:
        return _checked_elements([(scheme.ai, value + last)])
    if not last or (form[2] == "sgln" and last == "0"):  # The extension 0 stands for none.
        return _checked_elements([(scheme.ai, value)])
    return _checked_elements([(scheme.ai, value), (scheme.qualifier, last)])


@lru_cache(maxsize=1024)  # A document names one kind of product ten thousand times.
def _key(scheme: _Scheme, prefix: str, reference: str) -> str:
    if not scheme.digits:
        return prefix + _unescaped(reference)
    digits = reference[:1] + prefix + reference[1:] if scheme.indicator else prefix + reference
    if len(digits) != scheme.digits or not (digits.isascii() and digits.isdigit()):
        raise Gs1Error("EPC", f"prefix and reference are {scheme.digits} digits together")
    return scheme.filler + digits + gs1.check_digit(digits)


def _unescaped(text: str) -> str:
    if _MUST_BE_ESCAPED.search(text):
        raise Gs1Error("EPC", "special characters in it must be percent-encoded")
    return unquote(text)


# --- Scanned text -----------------------------------------------------------------------------------------------------
# A scanner or its computer may have changed the text. Callers must compare guesses with the ledger, as
# ``node.servers.api.scanning`` does.


Fault = Literal["scan.separators", "scan.caps_lock", "scan.letter_case", "scan.keyboard"]
"""The wrong setting at the scanner or its computer. This is also the code of the refusal that explains it."""
Foreign = Literal["scan.hibc", "scan.isbt", "scan.ifa", "scan.gtin_only"]
"""Why a valid barcode does not name a pack. This is also the code of the refusal that explains it."""

# The kind of barcode, which scanners may write before the data. Some keyboards change or drop the bracket.
_SCANNED_SYMBOLOGY = re.compile(r"\][A-Z][0-9]|[^0-9A-Z(]?(?:C1|D2|E0|Q3|J1)(?=[0-9(])", re.IGNORECASE)
_SCANNED_LINK = re.compile(r"(https?://)|[a-z0-9.-]+\.[a-z]{2,}/(?:\S*/)?(?:01|gtin)/[0-9]{8}", re.IGNORECASE)
_SCANNED_BRACKETS = re.compile(r"[(\[{]\s*([0-9]{2,4})\s*[)\]}]")
_NAMED = re.compile(
    r"(?:\b|(?<=\d))(?:(PC|GTIN|NTIN|EAN)|(SN|S/N|SER(?:IAL)?(?: ?N(?:O|R|UMBER))?)|(LOT|BATCH|BN|CH\.-B|CHARGE)"
    r"|(EXP(?:IRY)?|VERW(?:ENDBAR|\.)? BIS))(?:[.:#]+\s*|\s+)",
    re.IGNORECASE,
)
"""The labels on European packs before GTIN, serial number, lot and expiry. The groups are in this order."""
_TYPOGRAPHY = str.maketrans({"（": "(", "）": ")", "’": "'"} | dict.fromkeys("‐‑‒–—−", "-"))
"""Characters with which word processors and web pages replace those of barcodes."""
_NO_DATA = re.compile(r"""[^!"%&'()*+,\-./0-9:;<=>?A-Z_a-z]+""")
"""Characters that scanners write instead of a separator. GS1 barcodes never contain them."""
_WRITTEN_SEPARATOR = re.compile(
    r"[<\[{(](?:GS|FNC1|F8)[>\]})]|\^\]|\\(?:x|u00)1D|\\F|&#(?:29|x1D);|%1D|[~^]d?029|~1", re.IGNORECASE
)
_ISO_15434 = re.compile(r"\[\)>[\x1e\s]*0([56])[\x1d\s]*")
"""The beginning of a code with GS1 elements (05), or with the elements that IFA defines for German packs (06)."""
_IFA_ELEMENT = re.compile(r"(9N|8P|16D|1T|[DS])(.+)")
_GERMAN_NUMBER = re.compile(r"(?:PZN)? ?-? ?[0-9]{8}", re.IGNORECASE)
"""A barcode that contains only a product's Pharmazentralnummer."""
_GERMAN_PPN = re.compile(r"(11[0-9]{8})([0-9]{2})")

Identifiers = Mapping[str, tuple[str, int]]
"""Maps an identifier in the text to its key in ``Elements``, and to the length of its value; 0 if that varies."""
_GS1: Identifiers = {"01": ("01", 14), "17": ("17", 6), "11": ("11", 6), "10": ("10", 0), "21": ("21", 0)}
_IFA: Identifiers = {
    "9N": ("9N", 12),
    "8P": ("01", 14),
    "16D": ("16D", 8),
    "D": ("17", 6),
    "1T": ("10", 0),
    "S": ("21", 0),
}
"""An IFA identifier's key is the GS1 identifier with the same meaning, if there is one."""
_BLANKS = re.compile(r"[^\S\x1c-\x1f]+")
"""Blanks without the separators of barcodes. ``str.split`` drops these too, which changes numbers."""
_UNDIVIDED_LENGTH_MAX = 120


class Guess(NamedTuple):
    """The data of a pack in a text, if one setting is wrong."""

    elements: Elements
    fault: Fault


def exact_readings(text: str) -> list[Elements]:
    """Return the readings of a text that was not changed on the way: usually one, or none.

    There are two readings if the text contains ``<GS>``: some scanners write this for a separator, but it may also be
    part of a serial number.
    """
    return [] if len(text) > CARRIER_LENGTH_MAX else [each for each, is_divided in _readings(text) if not is_divided]


def guesses(text: str) -> Iterator[Guess]:
    """Yield other possible readings of a text, the likely ones first, without duplicates."""
    if len(text) > CARRIER_LENGTH_MAX:
        return
    seen = exact_readings(text)
    for fault, typed in _as_typed(text):
        for elements, _ in _readings(typed):
            if elements not in seen:
                seen.append(elements)
                yield Guess(elements, fault)


def foreign(text: str) -> Foreign | None:
    """Tell why a valid barcode has no GTIN and serial number; None if it is not another known kind of barcode."""
    text = text.strip(" *\r\n")
    if text.startswith("]"):
        text = _SCANNED_SYMBOLOGY.sub("", text, count=1)
    if (text.isascii() and text.isdigit() and len(text) in gs1.GTIN_LENGTHS) or _GERMAN_NUMBER.fullmatch(text):
        return "scan.gtin_only"
    if (envelope := _ISO_15434.match(text)) and envelope[1] == "6":
        return "scan.ifa"
    if re.match(r"\+(?:[A-Z][A-Z0-9]{3}|\$|[0-9]{5})", text, re.IGNORECASE):
        return "scan.hibc"
    return "scan.isbt" if re.match(r"[=&][!-~]{2}", text) else None


def has_one_case(text: str) -> bool:
    """Tell whether a scanner may have changed the case of all letters, because they all have the same case."""
    return text.upper() != text.lower() and text in (text.upper(), text.lower())


def _as_typed(text: str) -> Iterator[tuple[Fault, str]]:
    yield "scan.separators", text
    for sign in sorted({sign for sign in text if not sign.isalnum()}):
        yield "scan.separators", text.replace(sign, GROUP_SEPARATOR)
    yield "scan.caps_lock", text.swapcase()
    for typed in _typed_on_other_layouts(text):
        if typed != text:
            yield "scan.keyboard", typed
            yield "scan.keyboard", typed.swapcase()


def _readings(text: str) -> Iterator[tuple[Elements, bool]]:
    """Yield the readings of a text, and whether the text had to be divided into elements without separators."""
    text = text.strip(" \t\r\n").translate(_TYPOGRAPHY)
    if symbology := _SCANNED_SYMBOLOGY.match(text):
        text = text[symbology.end() :]
    label = _SCANNED_BRACKETS.search(text)
    if label and not any(map(str.isdigit, text[: label.start()])):
        text = _SCANNED_BRACKETS.sub(r"(\1)", _BLANKS.sub("", text[label.start() :]))
    elif _NAMED.match(text):
        yield from ((elements, False) for each in _named(text) if (elements := _pack(each)))
        return
    elif link := _SCANNED_LINK.match(text):
        text = text if link[1] else f"https://{text}"
    elif text.startswith("urn:epc:"):  # Readers of RFID tags send this form.
        yield from ((elements, False) for elements in _tagged(text))
        return
    else:
        yield from _unlabelled(text)
        return
    if elements := _pack(text):
        yield elements, False


def _tagged(uri: str) -> Iterator[Elements]:
    with suppress(Gs1Error):
        elements = read_epc(uri)
        if "01" in elements:
            yield elements


def _named(text: str) -> Iterator[Elements]:
    """Read the print on European packs: ``PC: … SN: … LOT: … EXP: 06/2028``. The expiry may be ambiguous."""
    names = list(_NAMED.finditer(text))
    ends = [*(name.start() for name in names[1:]), len(text)]
    found: Elements = {}
    for name, end in zip(names, ends, strict=True):
        found[("01", "21", "10", "17")[(name.lastindex or 1) - 1]] = text[name.end() : end].strip(" ,;\t\r\n")
    expiry = found.pop("17", None)
    found = {ai: _BLANKS.sub("", value) for ai, value in found.items()}
    if expiry is None:
        yield found
    else:
        yield from (found | {"17": f"{day:%y%m%d}"} for day in sorted(possible_expiries(expiry)))


def _unlabelled(text: str) -> Iterator[tuple[Elements, bool]]:
    envelope = _ISO_15434.match(text)
    if envelope:
        text = text[envelope.end() :].rstrip("\x04\x1e")
    is_ifa = envelope is not None and envelope[1] == "6"
    # Try the unchanged text first, because a serial number may contain "<GS>".
    for written in dict.fromkeys((text, _WRITTEN_SEPARATOR.sub(GROUP_SEPARATOR, text))):
        separated = _NO_DATA.sub(GROUP_SEPARATOR, written)
        if elements := _pack(_ifa_elements(separated) if is_ifa else separated):
            yield elements, False
    undivided = re.sub(r"[ \t\r\n]+", "", text)
    if len(undivided) > _UNDIVIDED_LENGTH_MAX or _NO_DATA.search(undivided) or _WRITTEN_SEPARATOR.search(undivided):
        return
    for found in _divided(undivided, _IFA if is_ifa else _GS1, {}):
        if elements := _pack(found):
            yield elements, True


def _divided(text: str, identifiers: Identifiers, found: Elements) -> Iterator[Elements]:
    """Yield all ways to divide a text into elements, without duplicates."""
    if not text:
        yield found
    for identifier, (ai, length) in identifiers.items():
        if ai in found or not text.startswith(identifier):
            continue
        rest = text[len(identifier) :]
        for end in (length,) if length else range(1, gs1.TEXT_LENGTH_MAX + 1):
            if end <= len(rest):
                yield from _divided(rest[end:], identifiers, found | {ai: rest[:end]})


def _ifa_elements(text: str) -> Elements:
    parts = filter(None, map(_IFA_ELEMENT.fullmatch, text.split(GROUP_SEPARATOR)))
    return {_IFA[part[1]][0]: part[2] for part in parts}


def _pack(said: str | Elements) -> Elements | None:
    """Return the elements of a pack; None if they break a rule, or if there is no GTIN."""
    try:
        if isinstance(said, str):
            elements = read_carrier(said)
        else:
            # A German pack may have a GTIN in addition to its national number.
            own = {"01": _ntin(said["9N"])} if "9N" in said else {}
            elements = _checked_elements([*(own | {ai: said[ai] for ai in said if ai.isdigit()}).items()])
        if "7003" in elements:  # Packs that expire at an hour show it instead of the day.
            elements.setdefault("17", elements["7003"][:6])
        if "17" in elements:
            gs1.calendar_date(elements["17"], 2000)
    except Gs1Error:
        return None
    return elements if "01" in elements else None


def _ntin(ppn: str) -> str:
    """Return the GTIN for a German Pharmacy Product Number: the GS1 prefix 4150 and the national number.

    Raises:
        Gs1Error: the number belongs to another country, or was misread.
    """
    number = _GERMAN_PPN.fullmatch(ppn)
    if number is None or sum(place * ord(digit) for place, digit in enumerate(number[1], 2)) % 97 != int(number[2]):
        raise Gs1Error("PPN", "not the number of a German pack")
    digits = f"04150{number[1][2:]}"
    return digits + gs1.check_digit(digits)


# --- Keyboard layouts -------------------------------------------------------------------------------------------------
# Many scanners work as keyboards, and the computer translates their keys by its own layout. If a scanner with a US
# layout sends ``(10)A-7``, a German computer receives ``)10=Aß7``.


_US = r"""`1234567890-=qwertyuiop[]\asdfghjkl;'zxcvbnm,./""" + r"""~!@#$%^&*()_+QWERTYUIOP{}|ASDFGHJKL:"ZXCVBNM<>?"""
"""The characters of all keys from left to right, row by row, first without and then with Shift."""

_KEYPAD = "0123456789+-*/.,"
"""Keys that some scanners press on the numeric keypad, which is the same in every language."""

_LAYOUTS = {
    "German, Austrian": r"""^1234567890ß´qwertzuiopü+#asdfghjklöäyxcvbnm,.-"""
    r"""°!"§$%&/()=?`QWERTZUIOPÜ*'ASDFGHJKLÖÄYXCVBNM;:_""",
    "Swiss": r"""§1234567890'^qwertzuiopü¨$asdfghjklöäyxcvbnm,.-"""
    r"""°+"*ç%&/()=?`QWERTZUIOPè!£ASDFGHJKLéàYXCVBNM;:_""",
    "French": r"""²&é"'(-è_çà)=azertyuiop^$*qsdfghjklmùwxcvbn,;:!"""
    r"""~1234567890°+AZERTYUIOP¨£µQSDFGHJKLM%WXCVBN?./§""",
    "Belgian": r"""²&é"'(§è!çà)-azertyuiop^$µqsdfghjklmùwxcvbn,;:="""
    r"""³1234567890°_AZERTYUIOP¨*£QSDFGHJKLM%WXCVBN?./+""",
    "Italian": r"""\1234567890'ìqwertyuiopè+ùasdfghjklòàzxcvbnm,.-"""
    r"""|!"£$%&/()=?^QWERTYUIOPé*§ASDFGHJKLç°ZXCVBNM;:_""",
    "Spanish": r"""º1234567890'¡qwertyuiop`+çasdfghjklñ´zxcvbnm,.-"""
    r"""ª!"·$%&/()=?¿QWERTYUIOP^*ÇASDFGHJKLÑ¨ZXCVBNM;:_""",
    "Latin American": r"""|1234567890'¿qwertyuiop´+}asdfghjklñ{zxcvbnm,.-"""
    r"""°!"#$%&/()=?¡QWERTYUIOP¨*]ASDFGHJKLÑ[ZXCVBNM;:_""",
    "Portuguese": r"""\1234567890'«qwertyuiop+´~asdfghjklçºzxcvbnm,.-"""
    r"""|!"#$%&/()=?»QWERTYUIOP*`^ASDFGHJKLÇªZXCVBNM;:_""",
    "Brazilian": r"""'1234567890-=qwertyuiop´[]asdfghjklç~zxcvbnm,.;"""
    r""""!@#$%¨&*()_+QWERTYUIOP`{}ASDFGHJKLÇ^ZXCVBNM<>:""",
    "British": r"""`1234567890-=qwertyuiop[]#asdfghjkl;'zxcvbnm,./"""
    r"""¬!"£$%^&*()_+QWERTYUIOP{}~ASDFGHJKL:@ZXCVBNM<>?""",
    "Swedish, Finnish": r"""§1234567890+´qwertyuiopå¨'asdfghjklöäzxcvbnm,.-"""
    r"""½!"#¤%&/()=?`QWERTYUIOPÅ^*ASDFGHJKLÖÄZXCVBNM;:_""",
    "Norwegian": r"""|1234567890+\qwertyuiopå¨'asdfghjkløæzxcvbnm,.-"""
    r"""§!"#¤%&/()=?`QWERTYUIOPÅ^*ASDFGHJKLØÆZXCVBNM;:_""",
    "Danish": r"""½1234567890+´qwertyuiopå¨'asdfghjklæøzxcvbnm,.-"""
    r"""§!"#¤%&/()=?`QWERTYUIOPÅ^*ASDFGHJKLÆØZXCVBNM;:_""",
    "Czech": r""";+ěščřžýáíé=´qwertzuiopú)¨asdfghjklů§yxcvbnm,.-"""
    r"""°1234567890%ˇQWERTZUIOP/('ASDFGHJKL"!YXCVBNM?:_""",
    "Slovak": r""";+ľščťžýáíé=´qwertzuiopúäňasdfghjklô§yxcvbnm,.-"""
    r"""°1234567890%ˇQWERTZUIOP/()ASDFGHJKL"!YXCVBNM?:_""",
    "Hungarian": r"""0123456789öüóqwertzuiopőúűasdfghjkléáyxcvbnm,.-"""
    r"""§'"+!%/=()ÖÜÓQWERTZUIOPŐÚŰASDFGHJKLÉÁYXCVBNM?:_""",
    "Croatian, Slovenian": r"""`1234567890'+qwertzuiopšđžasdfghjklčćyxcvbnm,.-"""
    r"""~!"#$%&/()=?*QWERTZUIOPŠĐŽASDFGHJKLČĆYXCVBNM;:_""",
    "Turkish": r""""1234567890*-qwertyuıopğü,asdfghjklşizxcvbnmöç."""
    r"""é!'^+%&/()=?_QWERTYUIOPĞÜ;ASDFGHJKLŞİZXCVBNMÖÇ:""",
    "Russian": r"""ё1234567890-=йцукенгшщзхъ\фывапролджэячсмитьбю."""
    r"""Ё!"№;%:?*()_+ЙЦУКЕНГШЩЗХЪ/ФЫВАПРОЛДЖЭЯЧСМИТЬБЮ,""",
    "Ukrainian": r"""'1234567890-=йцукенгшщзхїґфівапролджєячсмитьбю."""
    r"""ʼ!"№;%:?*()_+ЙЦУКЕНГШЩЗХЇҐФІВАПРОЛДЖЄЯЧСМИТЬБЮ,""",
    "Greek": r"""`1234567890-=;ςερτυθιοπ[]\ασδφγηξκλ´'ζχψωβνμ,./"""
    r"""~!@#$%^&*()_+:ΣΕΡΤΥΘΙΟΠ{}|ΑΣΔΦΓΗΞΚΛ¨"ΖΧΨΩΒΝΜ<>?""",
    "Japanese": r"""¤1234567890-^qwertyuiop@[]asdfghjkl;:zxcvbnm,./"""
    r"""¤!"#$%&'()~=~QWERTYUIOP`{}ASDFGHJKL+*ZXCVBNM<>?""",
    "Canadian French": r"""#1234567890-=qwertyuiop^¸<asdfghjkl;`zxcvbnm,.é"""
    r"""|!"/$%?&*()_+QWERTYUIOP^¨>ASDFGHJKL:`ZXCVBNM'.É""",
}


def _layout_tables() -> Iterator[dict[int, str]]:
    for layout in _LAYOUTS.values():
        # Reversed, so that the first key counts if two keys have the same character.
        pairs = list(zip(layout, _US, strict=True))[::-1]
        for table in ({ord(shown): meant for shown, meant in pairs}, {ord(meant): shown for shown, meant in pairs}):
            yield table
            yield table | {ord(sign): sign for sign in _KEYPAD}


_LAYOUT_TABLES = tuple(_layout_tables())


def _typed_on_other_layouts(text: str) -> Iterator[str]:
    """Yield the texts that may have become this text through a keyboard layout of another language."""
    yield from dict.fromkeys(text.translate(table) for table in _LAYOUT_TABLES)
