"""Finds what the ledger misjudges while its time is ahead, so that a holder can decide by real time.

``node.ledger.clock`` explains the times. A holder can only be stricter. So what the ledger has ended early, such as a
consent, a delegation or a study, stays ended, and a denial that it has begun early holds.
"""

from collections.abc import Iterable, Iterator

from caretrace.protocol.consent import Provision
from node.hospital.member.context import MemberContext
from node.ledger.contracts.entries import STUDIES, StudyEntry
from node.ledger.contracts.signers import DELEGATES, DELEGATIONS
from node.ledger.contracts.study import OPEN_STUDIES
from node.ledger.views.activations import unexpired_grants, unexpired_rules


def find_lapsed(context: MemberContext, chart: bytes) -> frozenset[bytes]:
    """Return the consents, delegates and studies that have ended or not begun, although the ledger says otherwise."""
    clock = context.clock
    return frozenset(_lapsed(context, chart) if clock.has_stood_still or clock.ledger_ahead_ms else ())


def _lapsed(context: MemberContext, chart: bytes) -> Iterator[bytes]:
    state = context.state
    clock = context.clock
    real_s = clock.wall_ms() // 1000
    for consent, grant in unexpired_grants(state, chart, context.now_s()).items():
        period = grant.provision.period
        if (period.start or 0) > real_s or (period.end and period.end < clock.now_for(grant.time_ms) // 1000):
            yield consent
    for delegate in DELEGATES.get(state, chart):
        entry = DELEGATIONS.get(state, chart, delegate)
        # In a standstill, clients sign a delegation's real end, which the ledger keeps in time.
        if entry and clock.precedes_standstill(entry.time_ms) and entry.until_s < clock.now_for(entry.time_ms) // 1000:
            yield delegate
    for listed in OPEN_STUDIES.get(state):
        if (study := STUDIES.get(state, listed.study)) and is_study_early(context, study):
            yield listed.study


def is_study_early(context: MemberContext, study: StudyEntry) -> bool:
    """Tell whether a study has not begun, whatever the ledger's time says."""
    return bool(context.clock.ledger_ahead_ms) and study.terms.start_s > context.wall_ms() // 1000


def find_unended(context: MemberContext, charts: Iterable[bytes]) -> tuple[tuple[bytes, int], ...]:
    """Return the rules that may deny by real time what they do not deny by the ledger's, each with the real time."""
    if not context.clock.ledger_ahead_ms:
        return ()
    real_s = context.wall_ms() // 1000
    skipped = range(real_s, context.now_s() + 1)
    return tuple(
        (rule, real_s)
        for chart in charts
        for rule, entry in unexpired_rules(context.state, chart, real_s)
        if (entry.is_exclusion or entry.provision.provisions) and _changes_within(skipped, entry.provision)
    )


def _changes_within(times_s: range, provision: Provision) -> bool:
    is_own = (provision.period.start or 0) in times_s or (provision.period.end or 0) in times_s
    return is_own or any(_changes_within(times_s, each) for each in provision.provisions)
