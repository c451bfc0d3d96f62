"""What is printed on an item, and how that is compared with a recall notice."""

import re
import string
from typing import NamedTuple

from caretrace.protocol import gs1
from caretrace.protocol.barcodes import read_carrier

_HIBC_CHARACTERS = f"{string.digits}{string.ascii_uppercase}-. $/+%"
# A mistyped GTIN must not pass for another issuer's number, so O, I and L do not count as letters.
_OTHER_DEVICE_ID = re.compile(r"(?![0-9OIL]+\Z)[A-Z][0-9A-Z]{5,22}")
_LEADING_GTIN = re.compile(r"(?:\]\w\d)?(?:01|\(01\))([0-9]{14})")
# GS1's application identifiers of dates: production, packaging, best before, expiry. 01 is the GTIN, 21 the serial.
_DATE_IDENTIFIERS = ("11", "13", "15", "17")


class PackLabel(NamedTuple):
    """What is printed on a pack. ``gtin`` is its ``product_number``, and ``expiry`` is ``YYMMDD``."""

    gtin: str
    lot: str | None
    serial: str | None = None
    expiry: str | None = None

    def normalised(self) -> PackLabel:
        """Return the label with valid numbers, or raise ``Gs1Error``."""
        lot = None if self.lot is None else gs1.lot(self.lot)
        serial = None if self.serial is None else gs1.serial(self.serial)
        return PackLabel(product_number(self.gtin), lot, serial, self.expiry)

    def describe(self) -> str:
        """Name the pack in a message."""
        return f"pack {self.serial} of {self.gtin}" if self.serial else f"this pack of {self.gtin}"


def product_number(text: str) -> str:
    """Return a GTIN, or the device identifier of a HIBC or ISBT 128 code without its flag and check character.

    The text may have blanks and hyphens as printed, or be a pack's whole barcode.

    Raises:
        Gs1Error: it is none of these.
    """
    # A blank or a hyphen may be the check character of a HIBC code.
    text = text.lstrip()
    if not text.startswith(("+", "*+")):
        text = _gtin_in_barcode(text) or re.sub(r"[\s-]", "", text).removeprefix("(01)")
    # ISBT 128 device identifiers begin with "=/". HIBC codes begin with "+", and are printed between asterisks.
    code = text.strip("*").upper().removeprefix("=/")
    if code.startswith("+"):
        # Labels print a blank check character as an underscore.
        values = [_HIBC_CHARACTERS.find(each) for each in code.replace("_", " ")]
        if min(values) < 0 or sum(values[:-1]) % len(_HIBC_CHARACTERS) != values[-1]:
            reason = "the HIBC code does not end with its check character; if it has none, leave the + out"
            raise gs1.Gs1Error("gtin", reason, "gs1.check_digit")
        code = code[1:-1].partition("/")[0]
    return code if _OTHER_DEVICE_ID.fullmatch(code) else gs1.gtin(text)


def _gtin_in_barcode(text: str) -> str | None:
    # A form's field loses a scanner's separators, which a GTIN at the start does not need.
    if found := _LEADING_GTIN.match(text):
        return found[1]
    try:
        return read_carrier(text).get("01")
    except gs1.Gs1Error:
        return None


def normalise_lot(lot: str) -> str:
    """Return a lot without what notices and spreadsheets write differently: case, punctuation and leading zeros."""
    return re.sub(r"[^0-9A-Z]", "", lot.upper()).lstrip("0")


def shorter_lots(lot: str) -> set[str]:
    """Return what a lot is if a scanner has dropped the separator between it and a date or a serial number."""
    found = (lot[:end] for end in range(1, len(lot)) if _is_rest_of_barcode(lot[end:]))
    return {each for each in found if normalise_lot(each)}


def _is_rest_of_barcode(text: str) -> bool:
    if not text.startswith(("21", *_DATE_IDENTIFIERS)):
        return False
    try:
        for identifier, value in read_carrier(text).items():
            if identifier in _DATE_IDENTIFIERS:
                gs1.calendar_date(value, 2000)
    except gs1.Gs1Error:
        return False
    return True
