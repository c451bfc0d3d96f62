"""Compares a result that its sender has not flagged with its reference range. No range or unit is guessed.

The result is a remark in the summary. The pages compare too, in ``node/web/pages/summary``: change both.
"""

import re
from decimal import Decimal, InvalidOperation
from math import inf

from node.formats.fhir.elements import values_at
from node.formats.summary.entries import Json, SummaryEntry

_NUMBER = r"-?[0-9]{1,12}(?:\.[0-9]{1,12})?"
_RANGE_IN_TEXT = re.compile(rf"(?:(?P<low>{_NUMBER}) ?(?:-|to)|(?P<sign>[<>]=?)) ?(?P<last>{_NUMBER})")
# "4.000" may be four or four thousand, so such a range is not read.
_MAY_BE_THOUSANDS = re.compile(r"(?<![0-9.])[1-9][0-9]{0,2}\.[0-9]{3}(?![0-9])")
# A range with one of these words is a limit for alarms, and not the usual range.
_NAMES_LIMIT = re.compile("critical|panic|toxi|alert|alarm|kritisch|abnormal", re.IGNORECASE)
_USUAL_TYPES = {"normal", "therapeutic", "treatment", "recommended"}
# HL7's flags: high or low, critically so, significantly so, abnormal, and critically abnormal.
_FLAGS_BY_SIDE = {"Above": {"H", "HH", "HU", "A", "AA"}, "Below": {"L", "LL", "LU", "A", "AA"}}
_FLAGS = _FLAGS_BY_SIDE["Above"] | _FLAGS_BY_SIDE["Below"]


def describe_deviation(result: SummaryEntry) -> str:
    """Say that a number is outside of its range. Of several ranges, each is for other people, so all must agree."""
    side = _find_unflagged_side(result)
    return side and f"{side} its reference range"


def shows_deviation_of(result: SummaryEntry, repeat: SummaryEntry) -> bool:
    """Tell whether a result says, by its flag or its own range, all that ``describe_deviation`` says of a repeat."""
    side = _find_unflagged_side(repeat)
    return not side or side == _find_unflagged_side(result) or bool(_flags_of(result) & _FLAGS_BY_SIDE[side])


def _flags_of(result: SummaryEntry) -> set[str]:
    return {each.upper() for each in result.texts("interpretation.coding.code", "interpretation.text")}


def _find_unflagged_side(result: SummaryEntry) -> str:
    if _flags_of(result) & _FLAGS or not (quantities := result.objects("valueQuantity")):
        return ""
    sides = {_find_side(quantities[0], each) for each in result.objects("referenceRange") if _is_usual(each)}
    return sides.pop() if len(sides) == 1 else ""


def _is_usual(reference_range: Json) -> bool:
    is_limit = _NAMES_LIMIT.search(str(reference_range.get("text", "")))
    types = {*map(str, values_at(reference_range, "type.coding.code"))}
    return not is_limit and ("type" not in reference_range or bool(types & _USUAL_TYPES))


def _find_side(quantity: Json, reference_range: Json) -> str:
    if (value := _read_number(quantity.get("value"))) is None:
        return ""
    low, high = (_read_limit(reference_range.get(name), quantity) for name in ("low", "high"))
    sign = ""
    text = str(reference_range.get("text", "")).strip("[]() ")
    written = None if _MAY_BE_THOUSANDS.search(text) else _RANGE_IN_TEXT.fullmatch(text)
    if written and reference_range.keys().isdisjoint(("low", "high")):
        sign = written["sign"] or ""
        low = _read_number(written["last"] if sign.startswith(">") else written["low"])
        high = None if sign.startswith(">") else _read_number(written["last"])
    # "<14" may be anything below.
    comparator = str(quantity.get("comparator", ""))
    smallest = -inf if comparator.startswith("<") else value
    largest = inf if comparator.startswith(">") else value
    if high is not None and (smallest > high or (sign == "<" and not comparator and value == high)):
        return "Above"
    if low is not None and (largest < low or (sign == ">" and not comparator and value == low)):
        return "Below"
    return ""


def _read_limit(limit: object, quantity: Json) -> Decimal | None:
    if not isinstance(limit, dict):
        return None
    unit = _unit_of(limit)
    is_same_unit = unit in ("", _unit_of(quantity)) or ("unit" not in limit and limit["code"] == quantity.get("code"))
    return _read_number(limit.get("value")) if is_same_unit else None


def _unit_of(quantity: Json) -> str:
    """Litre is written L or l. Otherwise the case matters: mU is not MU."""
    return re.sub(r"l\b", "L", str(quantity.get("unit") or quantity.get("code") or ""))


def _read_number(value: object) -> Decimal | None:
    try:
        number = Decimal(str(value))
    except InvalidOperation:
        return None
    return number if number.is_finite() else None
