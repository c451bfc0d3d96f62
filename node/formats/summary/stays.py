"""Finds the stay that an order, a report or a diagnosis belongs to."""

from collections.abc import Sequence

from node.formats.summary.entries import StatedDate, SummaryEntry


def stays_in(chart: Sequence[SummaryEntry]) -> list[SummaryEntry]:
    """Return the stays that have begun, the newest first."""
    return sorted((each for each in chart if each.is_stay), key=lambda each: -each.date.first_ms)


def stay_of(entry: SummaryEntry, date: StatedDate, stays: Sequence[SummaryEntry]) -> SummaryEntry | None:
    """Return the stay that an entry names, or else its hospital's stay at its date."""
    named = next(filter(entry.names_stay, stays), None)
    return named or next((stay for stay in stays if stay.hospital == entry.hospital and _is_during(date, stay)), None)


def _is_during(date: StatedDate, stay: SummaryEntry) -> bool:
    is_dated = bool(date.text and stay.date.text and (stay.end.text or stay.goes_on))
    return is_dated and not date.is_before(stay.date) and not stay.end.is_before(date)


def format_stay(stay: SummaryEntry) -> str:
    """Name a stay by its days."""
    return f"the stay of {stay.date.day or '…'} to {stay.end.day or '…'}"
