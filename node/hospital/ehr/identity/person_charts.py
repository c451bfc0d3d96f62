"""Lists all charts of one person for a practitioner. The pages, searches, ``$everything`` and ``$summary`` do it so.

A request *names* one chart. The hospitals may have matched it with others, and each needs its own permission. What a
*listing* of one chart holds is up to the caller: an overview, or the candidates of searches.

* The matches that this hospital has stored are listed beside the named chart, so all hospitals are asked at once.
* Listing the named chart asks its EHR and the partners, which may change its matches. Only those count that it has
  afterwards: a new one is listed then, and the listing of a former one is dropped.
* A chart with a match has the gap ``linked``. That is *followed* if its hospital has named the matches, and all are
  among these charts. A match of a match is not listed, so it stays a gap.

Example: South has stored that its chart of Ada matches North's. Both are listed at once. Meanwhile East reports a third
chart, which is listed next. The reader may not read it, so it is ``closed``, and the caller reports a gap.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from caretrace.answers.gaps import RecordGap
from node.hospital.ehr.identity.matched_charts import LINKED, MatchedChartFinder
from node.hospital.member.batching import run_both, run_concurrently

GapListener = Callable[[Sequence[RecordGap]], Awaitable[None]]
"""Gets the hospitals' gaps early, while the custodians still wait for the block that logs the listing."""
type ListChart[Listing] = Callable[[bytes, GapListener], Awaitable[tuple[Listing, Sequence[RecordGap]]]]
"""Returns the listing of a chart, and its gaps."""


async def ignore_gaps(_gaps: Sequence[RecordGap]) -> None:
    """Leave the gaps to the listing, which has them too."""


class PersonCharts[Listing]:
    """The charts of one request.

    Attributes:
        charts: the named one and its matches, once ``list_all`` has returned.
        listings: by chart, in that order, for those that the reader may list.
    """

    def __init__(
        self,
        finder: MatchedChartFinder,
        reader: bytes,
        named: bytes,
        may_list: Callable[[bytes], bool],
        list_chart: ListChart[Listing],
    ) -> None:
        self._finder = finder
        self._reader = reader
        self._named = named
        self._may_list = may_list
        self._list_chart = list_chart
        # Each listed chart's own matches, by the hospital that knows them.
        self._matches = dict[bytes, dict[str, list[bytes]]]()
        self.charts = [named]
        self.listings = dict[bytes, Listing]()

    @property
    def closed(self) -> list[bytes]:
        """The charts that the reader may not list."""
        return [chart for chart in self.charts if chart not in self.listings]

    async def list_all(self) -> None:
        """List the named chart and its matches."""
        stored = await self._find_matches(self._named, ())
        gaps, _ = await run_both(partial(self._list, self._named, ignore_gaps), partial(self._list_matches, stored))
        current = await self._find_matches(self._named, gaps)
        for chart in stored:
            if chart not in current or not self._may_list(chart):
                self.listings.pop(chart, None)
        await self._list_matches(current)
        self.charts = [self._named, *current]
        self.listings = {chart: self.listings[chart] for chart in self.charts if chart in self.listings}

    def without_followed(self, chart: bytes, gaps: Sequence[RecordGap]) -> list[RecordGap]:
        """Return the gaps of a listed chart that the other charts do not fill."""
        matches = self._matches[chart]

        def is_followed(gap: RecordGap) -> bool:
            return gap.cause == LINKED and gap.member in matches and {*matches[gap.member]} <= {*self.charts}

        return [gap for gap in gaps if not is_followed(gap)]

    async def _find_matches(self, chart: bytes, gaps: Sequence[RecordGap]) -> list[bytes]:
        found = self._matches[chart] = await self._finder.find(chart, self._reader, gaps)
        return [*dict.fromkeys(match for some in found.values() for match in some if match != chart)]

    async def _list_matches(self, charts: Sequence[bytes]) -> None:
        await run_concurrently([partial(self._list_match, chart) for chart in charts if chart not in self.listings])

    async def _list_match(self, chart: bytes) -> None:
        # Not before the gaps: the request for them makes its hospital look for new matches.
        async def find_its_matches(gaps: Sequence[RecordGap]) -> None:
            await self._find_matches(chart, gaps)

        await self._list(chart, find_its_matches)

    async def _list(self, chart: bytes, on_gaps: GapListener) -> Sequence[RecordGap]:
        if not self._may_list(chart):
            return ()
        self.listings[chart], gaps = await self._list_chart(chart, on_gaps)
        return gaps
