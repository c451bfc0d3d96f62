"""Shows practitioners their patients, and people the patients for whom they act.

Attack: with a consent for everybody at a hospital, each practitioner there could list patients whom they never met. So
the list has only patients who named the practitioner, and those whose records the practitioner requested.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import islice

from node.contracts.entries import PEOPLE, Patient, Practitioner
from node.contracts.signers import may_act
from node.views.consent import list_requests
from node.views.emergency import list_cases
from node.views.people import show_delegation
from node.views.rendering import PAGE_LENGTH_MAX, Shown, show_id, show_time_ms, show_time_s
from node.views.treatment import Treatment
from storage.ledger import Ledger
from storage.schema.access import AccessDenied, AccessPermitted, ReadsDecided, RecordsListed
from storage.schema.consent import ConsentRequested
from storage.schema.declaring import StateReader
from storage.schema.emergency import EmergencyDenied, EmergencyOpened

RECENT_MAX = 20
RECENT_MS = 30 * 24 * 3600 * 1000
PLACES_READ_MAX = 2000
_DEALINGS = (
    AccessPermitted,
    AccessDenied,
    ReadsDecided,
    RecordsListed,
    ConsentRequested,
    EmergencyOpened,
    EmergencyDenied,
)


def page_of_patients(
    patients: Sequence[bytes], after: bytes, limit: int, show: Callable[[bytes], Shown | None]
) -> Shown:
    """Return the patients after ``after`` for whom ``show`` returns something, in the given order."""
    shown: list[Shown] = []
    for patient in patients[bisect_right(patients, after) :]:
        if len(shown) == limit:
            return {"patients": shown, "next": shown[-1]["patient"]}
        found = show(patient)
        if found is not None:
            shown.append(found)
    return {"patients": shown, "next": None}


def show_named(state: StateReader, did: bytes, who: Practitioner, patient: bytes, time_ms: int) -> Shown | None:
    """Show until when a patient's consents let a practitioner read.

    Return None unless one of them names the practitioner.
    """
    treatment = Treatment(state, did, who, patient, time_ms)
    return _shown(state, patient, treatment) if treatment.is_by_name and treatment.purposes else None


def list_recent(ledger: Ledger, did: bytes, who: Practitioner) -> list[Shown]:
    """List the patients whose records a practitioner requested in the last 30 days, the newest first.

    The list has at most 20 patients, and only uses blocks that are stored here.
    """
    state, time_ms = ledger.state, ledger.head.header.time_ms
    cases = list_cases(state, did, time_ms)["cases"]
    emergencies = {case["patient"]: case["until"] for case in cases if case["permits"]}
    recent = islice(_dealt_with(ledger, did, time_ms - RECENT_MS), RECENT_MAX)
    return [
        _shown(state, patient, Treatment(state, did, who, patient, time_ms))
        | {"last": show_time_ms(last_ms), "emergency_until": emergencies.get(show_id("patient", patient))}
        for patient, last_ms in recent
    ]


def _shown(state: StateReader, patient: bytes, treatment: Treatment) -> Shown:
    until_s = treatment.until_s
    return {
        **_who(state, patient),
        "let_in": bool(treatment.purposes),
        "purposes": treatment.purposes,
        "until": None if until_s is None else show_time_s(until_s),
    }


def _who(state: StateReader, patient: bytes) -> Shown:
    person = PEOPLE.get(state, patient)
    assert isinstance(person, Patient), "only patients let others in"
    return {"patient": show_id("patient", patient), "member": person.member}


def _dealt_with(ledger: Ledger, did: bytes, from_ms: int) -> Iterator[tuple[bytes, int]]:
    """Yield each patient whose records a practitioner requested, with the time of the last request.

    The newest comes first.
    """
    state, time_s = ledger.state, ledger.head.header.time_ms // 1000
    heights = range(ledger.history_from, ledger.head.header.height + 1)
    start = heights.start + bisect_left(heights, from_ms, key=lambda height: ledger.header(height).time_ms)
    found: set[bytes] = set()
    places = list(ledger.trail(did, from_height=start))
    for height, index in reversed(places[-PLACES_READ_MAX:]):
        event = ledger.outcome(height, index).events[0]
        # Leave out reads for studies, because these are not the practitioner's patients. People for whom somebody acts
        # have their own list.
        if not isinstance(event, _DEALINGS) or getattr(event, "study", None) or event.patient in found:
            continue
        found.add(event.patient)
        if not may_act(state, event.patient, did, "read", time_s):
            yield event.patient, ledger.header(height).time_ms


def show_represented(state: StateReader, patient: bytes, delegate: bytes, time_ms: int) -> Shown | None:
    """Show what somebody may do for a patient now, and how many requests wait for their answer; None if nothing."""
    shown = show_delegation(state, patient, delegate, time_ms // 1000)
    if shown is None:
        return None
    may_answer = "consent" in shown["scopes"]
    waiting, _ = list_requests(state, patient, time_ms, before=None, limit=PAGE_LENGTH_MAX, is_open=True)
    return _who(state, patient) | shown | {"requests": len(waiting) if may_answer else 0}
