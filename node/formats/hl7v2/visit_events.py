"""The ADT events that begin, plan or cancel a visit (HL7 table 0003), for both the feed and the conversion."""

from enum import StrEnum


class VisitEvent(StrEnum):
    """What a message does to its visit. The values are stored."""

    PLANNED = "planned"
    BEGUN = "begun"
    PLAN_CANCELLED = "plan-cancelled"
    CANCELLED = "cancelled"
    DELETED = "deleted"
    """It may be a mistake, or the purge of an old visit that did take place."""


CANCELLATIONS = {
    "A11": VisitEvent.CANCELLED,
    "A23": VisitEvent.DELETED,
    "A27": VisitEvent.PLAN_CANCELLED,
    "A38": VisitEvent.PLAN_CANCELLED,
}
PLANS = ("A05", "A14")
ARRIVALS = ("A01", "A04")
CLASS_CHANGES = ("A06", "A07")
"""Between inpatient and outpatient."""
DISCHARGE = "A03"
CANCELLED_DISCHARGE = "A13"
