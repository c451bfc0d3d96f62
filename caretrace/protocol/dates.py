"""Reads dates as people type them, packs print them and spreadsheets save them. It returns every meaning of a text.

Nothing here chooses between meanings, as ``dateutil`` does: ``03/04/2027`` is two days. The caller refuses such a text,
searches for both days, or states the order. The forms are:

* three numbers with any separators, or six or eight digits. Four digits are the year, and after it comes the month.
  With dots, the day comes before the month. Otherwise each of the ``ORDERS`` is possible;
* two numbers and the English or German name of a month, or its beginning. A year of two digits comes last;
* a month and a year in the same ways, or a day 00 as in GS1 barcodes.

A year of two digits means each of the caller's ``years`` that ends so. Words such as a weekday or "EXP" are ignored.
"""

import re
from calendar import monthrange
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import date, datetime, timedelta
from unicodedata import normalize

ORDERS = ("dmy", "mdy", "ymd")
THIS_CENTURY = range(2000, 2100)
SPREADSHEET_DAY_0 = date(1899, 12, 30)

_MONTH_NAMES = "jan jae,feb,mar mae mrz,apr,may mai,jun,jul,aug,sep,oct okt,nov,dec dez"
_MONTHS = {name: str(month) for month, names in enumerate(_MONTH_NAMES.split(","), 1) for name in names.split()}
_WORD = re.compile(r"[^\W\d_]+")
_CLOCK = re.compile(r"(?:(?<=\d)[Tt]| )\d\d?:.*")
_HOUR_24 = re.compile(r"[0-9]{4}-?(?:[0-9]{2}-?[0-9]{2}|W[0-9]{2}-?[0-9]).24")
_NO_DATE = re.compile(r"\d:\d")
_OTHER_MONTH = re.compile(r"\d\W*[^\W\d_]{3,}\W*\d")
"""A word between two numbers may be a month in another language, so the numbers alone must not be read."""


def possible_days(text: str, years: range, orders: Sequence[str] = ()) -> list[date]:
    """Return the days that a text can mean; none if it is no day. ``orders`` count unless the year is elsewhere."""
    return _existing(_readings(text, years, orders))


def possible_months(text: str, years: range, orders: Sequence[str] = ()) -> list[date]:
    """Return the first days of the months that a text can mean; none if it is no month."""
    numbers, named = _numbers_and_month(text)
    match numbers:
        case [only] if named:
            pairs = [(only, named)]
        case [digits] if len(digits) == 6:
            pairs = [(digits[:4], digits[4:]), (digits[2:], digits[:2])]
        case [first, second] if not named:
            pairs = [(first, second), (second, first)]
        case _:
            pairs = []
    found = [(year, int(month), 1) for written, month in pairs if len(month) <= 2 for year in _years(written, years)]
    return _existing([*found, *((year, month, 1) for year, month, day in _readings(text, years, orders) if not day)])


def possible_expiries(text: str) -> set[date]:
    """Return the last days of use that a pack or a table can mean. Makers print them in every order."""
    text = date_in_cell(text)
    months = possible_months(text, THIS_CENTURY, ORDERS)
    return {*possible_days(text, THIS_CENTURY, ORDERS), *map(end_of_month, months)}


def parse_iso_time(text: str) -> datetime:
    """Read a time that another system has written as in ISO 8601.

    Raises:
        ValueError: there is no such time. HL7, FHIR and EPCIS have no hour 24, and a sender may mean either midnight.
    """
    if _HOUR_24.match(text):
        raise ValueError("a day has no hour 24")
    return datetime.fromisoformat(text)


def date_in_cell(text: str) -> str:
    """Return the date in a spreadsheet's cell, which may have a time of day, or the number of the day."""
    if re.fullmatch(r"[0-9]{5}", text := text.strip()):
        return (SPREADSHEET_DAY_0 + timedelta(days=int(text))).isoformat()
    return without_clock(text)


def without_clock(text: str) -> str:
    """Remove the time of day that follows a date."""
    return _CLOCK.sub("", text)


def has_other_words(text: str) -> bool:
    """Tell whether a text has words that are no part of a date, and that might change its meaning."""
    return any(word[:3] not in _MONTHS and word not in ("st", "nd", "rd", "th") for word in _WORD.findall(_plain(text)))


def end_of_month(day: date) -> date:
    """Return the last day of a day's month."""
    return day.replace(day=monthrange(day.year, day.month)[1])


def _plain(text: str) -> str:
    """Return a text in lower case, with ASCII's digits, and without accents."""
    return re.sub("[\u0300-\u036f]", "", normalize("NFKD", text.casefold()))


def _numbers_and_month(text: str) -> tuple[list[str], str]:
    """Return the numbers in a text, and that of the month that it names. A passport names it in two languages."""
    plain = _plain(text)
    months = {_MONTHS[word[:3]] for word in _WORD.findall(plain) if word[:3] in _MONTHS}
    if len(months) > 1 or _NO_DATE.search(plain) or (not months and _OTHER_MONTH.search(plain)):
        return [], ""
    return re.findall(r"[0-9]+", plain), "".join(months)


def _readings(text: str, years: range, orders: Sequence[str]) -> Iterator[tuple[int, int, int]]:
    """Yield each year, month and day that a text can mean, also those that no calendar has."""
    numbers, month = _numbers_and_month(text)
    if month:
        numbers = [numbers[0], month, numbers[1]] if len(numbers) == 2 else []
        orders = [order for order in orders if order != "mdy"]
    elif len(numbers) == 1 and len(digits := numbers[0]) in (6, 8):
        # The third pair of eight digits is a month, or else a century.
        is_year_first = len(digits) == 8 and digits[4:6] <= "12"
        numbers = [digits[:4], digits[4:6], digits[6:]] if is_year_first else [digits[:2], digits[2:4], digits[4:]]
    if len(numbers) != 3:
        return
    usual = ("dmy",) if month or "." in text else ORDERS
    for tried in (("ymd",),) if len(numbers[0]) == 4 else (orders, usual):
        named = (dict(zip(order, numbers, strict=True)) for order in tried)
        if fitting := [each for each in named if max(len(each["m"]), len(each["d"])) <= 2]:
            yield from ((year, int(each["m"]), int(each["d"])) for each in fitting for year in _years(each["y"], years))
            return


def _years(written: str, years: range) -> list[int]:
    if len(written) == 2:
        return [year for year in years if year % 100 == int(written)]
    return [int(written)] if len(written) == 4 else []


def _existing(readings: Iterable[tuple[int, int, int]]) -> list[date]:
    days = list[date]()
    for reading in readings:
        with suppress(ValueError):
            days.append(date(*reading))
    return [*dict.fromkeys(days)]
