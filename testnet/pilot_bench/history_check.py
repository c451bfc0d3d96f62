"""What the clients of a load did and saw, and the rules that this history must keep. It uses no code of the node.

Times are seconds on one monotonic clock. Patients are named by their MRN. No rule limits how long something takes.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Iterator
from http import HTTPStatus
from typing import NamedTuple

from msgspec import Struct, field

_EXAMPLES_MAX = 3


class Fact(NamedTuple):
    """A result or an allergy, as its sender knows it. A correction has the same ``key`` and a higher ``version``."""

    kind: str
    key: str
    version: int = 0


class Write(Struct):
    """Facts that were sent. They may be found before they are acknowledged, and must be found afterwards."""

    facts: list[Fact]
    acknowledged: float = math.inf


class Delivery(NamedTuple):
    """A match of a search. ``record`` is the id of the first version, and ``version_id`` counts from 1."""

    fact: Fact
    record: str
    version_id: int


class Search(Struct, kw_only=True):
    """A search with all its pages. ``status`` is None without a response. A final one comes after all work is done."""

    kind: str
    reader: str
    began: float
    ended: float = math.inf
    status: int | None = HTTPStatus.OK
    delivered: list[Delivery] = []
    gaps: list[str] = []
    is_final: bool = False


class Denial(Struct):
    """A revocation or an exclusion of some resource types, until the patient undoes it."""

    kinds: tuple[str, ...]
    # The patient sends the denial, gets its receipt, and sends the undoing, which then reaches the nodes. A search
    # between ``confirmed`` and ``undo_began`` must deliver nothing. One that ends before ``began``, or begins after
    # ``undone``, must be permitted. Any other may go either way. Infinity means that it has not happened.
    began: float
    confirmed: float = math.inf
    undo_began: float = math.inf
    undone: float = math.inf


class Trail(Struct):
    """A chart's audit trail: each read as reader and record, and for each corrected record its next version."""

    reads: set[tuple[str, str]] = set()
    next_versions: dict[str, str] = {}

    def has_read(self, reader: str, delivery: Delivery) -> bool:
        """Return whether it has the read of exactly this version."""
        record = delivery.record
        for _ in range(delivery.version_id - 1):
            record = self.next_versions.get(record, "")
        return (reader, record) in self.reads


class ChartHistory(Struct):
    """All that happened to one patient's chart."""

    writes: list[Write] = []
    searches: list[Search] = []
    denials: list[Denial] = []
    trail: Trail = field(default_factory=Trail)


class Check(NamedTuple):
    """One application of a rule."""

    rule: str
    holds: bool
    subject: str


class RuleResult(Struct):
    """How often a rule was checked and violated."""

    checked: int = 0
    violated: int = 0
    examples: list[str] = []


def check_chart(mrn: str, history: ChartHistory) -> Iterator[Check]:
    """Apply the rules to each search of a chart."""
    sent = {fact for write in history.writes for fact in write.facts}
    for search in history.searches:
        subject = f"{mrn}, {search.kind}"
        counts = Counter(each.fact.key for each in search.delivered)
        for each in search.delivered:
            about = f"{subject} {each.fact.key}"
            yield Check("nothing doubled", counts[each.fact.key] == 1, about)
            yield Check("only the patient's facts", each.fact in sent, about)
            yield Check("each read is in the trail", history.trail.has_read(search.reader, each), about)
        denials = [each for each in history.denials if search.kind in each.kinds]
        is_denied = any(each.confirmed < search.began and search.ended < each.undo_began for each in denials)
        if is_denied and (search.delivered or not is_temporary_failure(search.status)):
            yield Check("no read after a revocation", not search.delivered, subject)
        if not any(each.began < search.ended and search.began < each.undone for each in denials):
            yield from _check_permitted_search(subject, history, search)


def _check_permitted_search(subject: str, history: ChartHistory, search: Search) -> Iterator[Check]:
    versions = {each.fact.key: each.fact.version for each in search.delivered}
    due = [fact for write in history.writes if write.acknowledged < search.began for fact in write.facts]
    missing = [each.key for each in due if each.kind == search.kind and versions.get(each.key, -1) < each.version]
    lacking = f"{subject} lacks {len(missing)}, such as {', '.join(missing[:_EXAMPLES_MAX])}"
    is_answered = search.status == HTTPStatus.OK
    is_refused = not (is_answered or is_temporary_failure(search.status))
    yield Check("no permitted search is refused", not is_refused, f"{subject}: {search.status}")
    if search.is_final:
        yield Check("nothing lost", not missing, lacking)
        yield Check("no gap remains", not search.gaps, f"{subject}: {', '.join(search.gaps)}")
    elif is_answered:
        yield Check("nothing silently omitted", bool(search.gaps) or not missing, lacking)


def is_temporary_failure(status: int | None) -> bool:
    """Return whether the integrators' guide tells a client to repeat such a request."""
    return status in (None, HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT)


def count_by_rule(checks: list[Check]) -> dict[str, RuleResult]:
    """Return the result of each rule that was applied."""
    results = defaultdict[str, RuleResult](RuleResult)
    for check in checks:
        result = results[check.rule]
        result.checked += 1
        if not check.holds:
            result.violated += 1
            result.examples = [*result.examples, check.subject][:_EXAMPLES_MAX]
    return dict(results)
