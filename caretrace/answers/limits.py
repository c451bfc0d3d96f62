"""What a reader was granted of a chart. It comes from their grants alone, so it reveals no record."""

import msgspec

from caretrace.answers.fields import Omittable


class GrantedRecords(msgspec.Struct, frozen=True, kw_only=True):
    """The records that one consent or emergency names. Empty ``categories`` are all, and a null day is an open end.

    ``is_selection``: it names single records or labels among these.
    """

    categories: tuple[str, ...]
    first_day: str | None
    last_day: str | None
    is_selection: bool

    @property
    def has_whole_categories(self) -> bool:
        """Whether it names every record of its categories."""
        return not (self.first_day or self.last_day or self.is_selection)


class LimitedChart(msgspec.Struct, frozen=True, kw_only=True):
    """A chart of which the reader was granted only a part, and its hospital.

    ``closes_genetics``: the reader has an emergency, and no ground for genetic records. Any search may lack some.
    """

    member: str
    grants: tuple[GrantedRecords, ...]
    closes_genetics: Omittable[bool] = msgspec.UNSET
