"""Shows products: whether a pack is genuine, and the state of lots, holdings and quarantines.

None of these views says who holds goods, because the ledger does not know.
"""

from typing import NamedTuple

from msgspec import UNSET

from caretrace.answers.product import (
    LotStatus,
    PrefixHolder,
    ProductRights,
    QuarantinedPacks,
)
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.members import upgrade_of
from caretrace.protocol.product import unit_id
from caretrace.protocol.product_state import (
    COMPANY_PREFIXES,
    LOTS,
    QUARANTINES,
    RECALL_REASONS,
    REGULATORS,
    SERIES,
    SOURCE_LOTS,
    UNITS,
    judge,
    unit_count,
)
from node.ledger.views.rendering import format_id, format_time_ms, format_time_s


class UnitVerdict(NamedTuple):
    """Whether a commissioned unit may be used, and its lot."""

    verdict: str
    reason: str | None
    lot: str
    expiry: str
    maker: str


def show_unit_verdict(state: StateReader, series_id: bytes, unit_index: int, time_s: int) -> UnitVerdict:
    """Show whether a commissioned unit may be used, and its lot."""
    series = SERIES.get(state, series_id)
    assert series is not None, "what is looked up was commissioned"
    lot = LOTS.get(state, series.lot)
    assert lot is not None, "every series is of a lot"
    judged = judge(lot, series, unit_index, UNITS.get(state, unit_id(series_id, unit_index)), time_s)
    return UnitVerdict(
        verdict=judged.verdict, reason=judged.reason, lot=lot.lot, expiry=format_time_s(lot.expiry_s), maker=lot.member
    )


def show_lot(state: StateReader, lot: bytes) -> LotStatus | None:
    """Show a lot. Return None if no unit of it was commissioned."""
    entry = LOTS.get(state, lot)
    if entry is None:
        return None
    return LotStatus(
        gtin=entry.gtin,
        lot=entry.lot,
        maker=entry.member,
        expiry=format_time_s(entry.expiry_s),
        recalled=entry.level is not None,
        level=entry.level,
        recaller=entry.recaller,
        recalled_at=None if entry.recalled_ms is None else format_time_ms(entry.recalled_ms),
        reasons=show_recall_reasons(state, lot) or UNSET,
    )


def show_recall_reasons(state: StateReader, lot: bytes) -> list[str]:
    """Return the stated reasons for the recalls of a lot, and of the wholly recalled lots that it was made from."""
    reasons = set[str]()
    pending = [lot]
    seen = {lot}
    for name in pending:
        if name == lot or ((entry := LOTS.get(state, name)) is not None and entry.level is not None):
            reasons.update(RECALL_REASONS.get(state, name))
        sources = {*SOURCE_LOTS.get(state, name)} - seen
        seen |= sources
        pending.extend(sources)
    return sorted(reasons)


def show_quarantine(state: StateReader, quarantine: bytes, time_ms: int) -> QuarantinedPacks | None:
    """Show a quarantine, and whether its decision is overdue. Return None if there is no such quarantine."""
    entry = QUARANTINES.get(state, quarantine)
    if entry is None:
        return None
    series = SERIES.get(state, entry.series)
    assert series is not None, "units in quarantine were commissioned"
    lot = LOTS.get(state, series.lot)
    assert lot is not None, "every series is of a lot"
    return QuarantinedPacks(
        quarantine=format_id("quarantine", quarantine),
        status=entry.finding or ("overdue" if time_ms > entry.due_ms else "open"),
        reason=entry.reason,
        member=entry.member,
        gtin=lot.gtin,
        lot=lot.lot,
        maker=lot.member,
        units=unit_count(entry.runs),
        time=format_time_ms(entry.time_ms),
        due=format_time_ms(entry.due_ms),
        resolver=entry.resolver,
        resolved=None if entry.resolved_ms is None else format_time_ms(entry.resolved_ms),
    )


def show_prefix_owners_and_regulators(state: StateReader) -> ProductRights:
    """Show which member makes products under which company prefix, and which members are regulators."""
    # Some prefixes stand for protocol upgrades, not for companies.
    companies = [each for each in COMPANY_PREFIXES.get(state) if upgrade_of(each.prefix) is None]
    prefixes = [PrefixHolder(prefix=each.prefix, member=each.member) for each in companies]
    return ProductRights(prefixes=prefixes, regulators=list(REGULATORS.get(state)))
