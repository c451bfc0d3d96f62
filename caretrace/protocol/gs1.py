"""Checks GS1 identifiers and dates of products, packages and places, and converts them to one canonical form."""

import re
from calendar import monthrange
from datetime import UTC, date, datetime
from functools import lru_cache

GTIN_LENGTHS = (8, 12, 13, 14)
PREFIX_LENGTH_MIN = 6
PREFIX_LENGTH_MAX = 12
TEXT_LENGTH_MAX = 20

_TEXT = re.compile(r"""[!"%&'()*+,\-./0-9:;<=>?A-Z_a-z]+""")
_CENTURY_BORDER_YEARS = 50
_LAST_S = int(datetime(9999, 12, 31, tzinfo=UTC).timestamp())


class Gs1Error(ValueError):
    """A text is not a valid identifier of the expected kind.

    Attributes:
        field: the expected identifier, such as ``gtin`` or ``serial``.
        code: ``gs1.malformed``, or ``gs1.check_digit`` if the check digit is wrong.
    """

    def __init__(self, field: str, reason: str, code: str = "gs1.malformed") -> None:
        """Give the field and the reason. The reason never quotes the text."""
        super().__init__(f"{field}: {reason}")
        self.field = field
        self.code = code


def check_digit(digits: str) -> str:
    """Compute the last digit of a GTIN, SSCC, GLN or GSRN from the digits before it (General Specifications, 7.9)."""
    values = digits.encode()
    threefold = values[::-2]
    single = values[-2::-2]
    total = 3 * sum(threefold) + sum(single) - ord("0") * (3 * len(threefold) + len(single))
    return str(-total % 10)


def _checked_digits(text: str, lengths: tuple[int, ...], field: str) -> str:
    """Return a number after checking its length and its check digit.

    Raises:
        Gs1Error: it contains other characters, or its length or its check digit is wrong.
    """
    if not (text.isascii() and text.isdigit()) or len(text) not in lengths:
        raise Gs1Error(field, f"takes {' or '.join(map(str, lengths))} digits")
    if check_digit(text[:-1]) != text[-1]:
        raise Gs1Error(field, "the check digit is wrong; a digit was probably mistyped", "gs1.check_digit")
    return text


@lru_cache(maxsize=1024)  # A document may name ten thousand packs of the same product.
def gtin(text: str, field: str = "gtin") -> str:
    """Return a GTIN-8, -12, -13 or -14 with 14 digits, so that equal numbers have the same form (AI 01).

    Raises:
        Gs1Error: no such number, or a wrong check digit.
    """
    return _checked_digits(text, GTIN_LENGTHS, field).zfill(14)


def sscc(text: str, field: str = "sscc") -> str:
    """Return the 18 digits of a logistic unit: a case, a pallet (AI 00).

    Raises:
        Gs1Error: no such number, or a wrong check digit.
    """
    return _checked_digits(text, (18,), field)


def gln(text: str, field: str = "gln") -> str:
    """Return the 13 digits of a party or place (AI 410 to 417).

    Raises:
        Gs1Error: no such number, or a wrong check digit.
    """
    return _checked_digits(text, (13,), field)


def serial(text: str, field: str = "serial") -> str:
    """Return a unit's serial number: up to 20 characters. Letter case and leading zeros are significant (AI 21).

    Raises:
        Gs1Error: it is empty or too long, or contains characters that GS1 barcodes cannot have.
    """
    return _barcode_text(text, field)


def lot(text: str, field: str = "lot") -> str:
    """Return a lot or batch number, which has the form of a serial number (AI 10).

    Raises:
        Gs1Error: it is empty or too long, or contains characters that GS1 barcodes cannot have.
    """
    return _barcode_text(text, field)


def company_prefix(text: str, field: str = "company prefix") -> str:
    """Return a company prefix, the first digits of all numbers that a company may assign.

    Raises:
        Gs1Error: not 6 to 12 digits.
    """
    if not (text.isascii() and text.isdigit()) or not PREFIX_LENGTH_MIN <= len(text) <= PREFIX_LENGTH_MAX:
        raise Gs1Error(field, f"takes {PREFIX_LENGTH_MIN} to {PREFIX_LENGTH_MAX} digits")
    return text


def is_of_company(number: str, prefix: str) -> bool:
    """Tell whether a GTIN, SSCC or GLN in canonical form has this company prefix.

    A GTIN-14 and an SSCC have one digit before the prefix, which the company chooses.
    """
    return number.startswith(prefix, 0 if len(number) == 13 else 1)


def national_drug_code(text: str) -> str | None:
    """Return the ten digits of the National Drug Code that a US pharmaceutical's GTIN contains; None if it has none.

    Raises:
        Gs1Error: no such GTIN, or a wrong check digit.
    """
    number = gtin(text)
    return number[3:13] if number[1:3] == "03" else None


def calendar_date(text: str, this_year: int, field: str = "expiry") -> date:
    """Return the date of a barcode's ``YYMMDD``. Day ``00`` means the last day of the month (AI 17).

    The century is chosen so that the date is as near as possible to this year (General Specifications, 7.12).

    Raises:
        Gs1Error: no such day.
    """
    if not (text.isascii() and text.isdigit()) or len(text) != 6:
        raise Gs1Error(field, "takes six digits, YYMMDD")
    year = this_year - this_year % 100 + int(text[:2])
    month = int(text[2:4])
    day = int(text[4:])
    if year - this_year > _CENTURY_BORDER_YEARS:
        year -= 100
    elif this_year - year >= _CENTURY_BORDER_YEARS:
        year += 100
    try:
        return date(year, month, day or monthrange(year, month)[1])
    except ValueError, IndexError:
        raise Gs1Error(field, "there is no such day") from None


def expiry_day(expiry_s: int) -> date:
    """Return the last day on which a lot may be used, given the last second."""
    return datetime.fromtimestamp(min(expiry_s, _LAST_S), UTC).date()


def is_expiry(text: str, expiry_s: int) -> bool:
    """Tell whether a barcode's ``YYMMDD`` names the day on which a lot expires, given the lot's last second.

    Raises:
        Gs1Error: no such day.
    """
    expires = expiry_day(expiry_s)
    return calendar_date(text, expires.year) == expires


def _barcode_text(text: str, field: str) -> str:
    if len(text) > TEXT_LENGTH_MAX or not _TEXT.fullmatch(text):
        raise Gs1Error(field, f"takes 1 to {TEXT_LENGTH_MAX} of the letters, digits and signs that GS1 barcodes carry")
    return text
