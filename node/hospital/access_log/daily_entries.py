"""Logs that somebody was shown something about a patient: one *daily entry* for each viewer, patient, kind and day.

Pages poll, and a script may list every patient each minute. An entry for each response would bury the few that a
patient wants to find. So only the first of the hospital's day is stored, and its purpose ``DAILY`` says that it stands
for the rest of that day. A report about a period counts it so.

* An entry is on disk before its response leaves. What was stored today is remembered, and read again after a restart.
* A long list is stored in batches, behind the work of readers. A chart waits for one batch at most.

Example: the operator reads Pia's request for a correction at 09:00 and at 15:00. Her list has one entry, at 09:00. A
breach report about that afternoon names her.
"""

from collections.abc import Iterable
from datetime import date
from threading import Lock
from typing import NamedTuple

from caretrace.keys.did import encode_did
from node.hospital.access_log.days import Zone, local_date, start_of_local_day_ms
from node.hospital.access_log.entries import AS_STAFF_OF, DAILY, OFFICES_SOURCE, Access, Line
from node.hospital.access_log.ingest import sanitise_text
from node.hospital.access_log.store import LogEntryStore
from node.hospital.access_log.viewers import Viewer
from node.hospital.member.context import MemberContext
from node.hospital.member.priorities import Priority, at_priority
from node.hospital.member.threads import in_thread
from node.hospital.people.staff import StaffListService
from node.ledger.contracts.entries import PEOPLE, Practitioner

BATCH_PATIENTS = 100
_LONGEST_DAY_MS = 26 * 3_600_000


def daily_entry(viewer: Viewer, what: str, time_ms: int) -> Line:
    """Return the entry for a kind of data, such as ``consents``."""
    return Line(
        time_ms=time_ms,
        who=sanitise_text(viewer.id),
        name=sanitise_text(viewer.name),
        act="read",
        what=what,
        purpose=DAILY,
        outcome="ok",
        source=OFFICES_SOURCE,
    )


class _LoggedDay(NamedTuple):
    """The patients who have an entry of one day, by viewer and kind.

    A patient whom the log has forgotten has none any more. So this holds only while the log has these ``removals``.
    """

    day: date | None
    removals: int
    patients: dict[tuple[str, str], set[str]]


class DailyAccessLogger:
    """Adds daily entries to the access log. A patient is a DID or an MRN. Several threads may use it."""

    def __init__(self, context: MemberContext, access_log: LogEntryStore, staff: StaffListService, zone: Zone) -> None:
        self._context = context
        self._log = access_log
        self._staff = staff
        self._zone = zone
        self._lock = Lock()
        self._remembered = _LoggedDay(None, 0, {})

    def practitioner(self, did: bytes) -> Viewer:
        """Return a practitioner of any hospital. Without a name on a staff list, the log shows their DID."""
        person = PEOPLE.get(self._context.state, did)
        assert isinstance(person, Practitioner), "the caller has checked the practitioner"
        role = person.role if person.member == self._context.member else f"{person.role}{AS_STAFF_OF}{person.member}"
        return Viewer(encode_did(did), self._staff.name_of(did, person.member) or "", role)

    def not_logged(self, viewer: Viewer, what: str, patients: Iterable[str], time_ms: int) -> set[str]:
        """Return the patients who may still need an entry on the day of a time. This does not block."""
        remembered = self._remembered
        if not self._holds_at(remembered, time_ms):
            return set(patients)
        logged = remembered.patients.get((sanitise_text(viewer.id), what), ())
        return {patient for patient in patients if patient not in logged}

    async def log(self, viewer: Viewer, what: str, patients: Iterable[str], time_ms: int) -> None:
        """Store the entries that are missing for an access. They are on disk when this returns.

        Raises:
            AccessLogStorageError: they cannot be stored.
        """
        batches = self._batches(viewer, what, patients, time_ms)
        with at_priority(Priority.BACKFILL if len(batches) > 1 else None):
            for batch in batches:
                await in_thread(self._store, viewer, what, batch, time_ms)

    def log_blocking(self, viewer: Viewer, what: str, patients: Iterable[str]) -> None:
        """Like ``log``, for an access now, and a caller that is in a thread."""
        now_ms = self._context.wall_ms()
        for batch in self._batches(viewer, what, patients, now_ms):
            self._store(viewer, what, batch, now_ms)

    def log_research(self, researcher: bytes, patients: list[bytes]) -> None:
        """Log that a researcher learns whether some patients take part in their study. This blocks."""
        self.log_blocking(self.practitioner(researcher), "part in research", map(encode_did, patients))

    async def log_outage_read(self, reader: bytes, patient: bytes) -> None:
        """Log that a practitioner whom the ledger does not know yet reads in an emergency without a quorum."""
        viewer = await in_thread(self.practitioner, reader, reads_only=True)
        await self.log(
            viewer, "records, in an emergency during an outage", [encode_did(patient)], self._context.wall_ms()
        )

    def _batches(self, viewer: Viewer, what: str, patients: Iterable[str], time_ms: int) -> list[list[str]]:
        missing = sorted(self.not_logged(viewer, what, patients, time_ms))
        return [missing[start : start + BATCH_PATIENTS] for start in range(0, len(missing), BATCH_PATIENTS)]

    def _store(self, viewer: Viewer, what: str, patients: list[str], time_ms: int) -> None:
        entry = daily_entry(viewer, what, time_ms)
        with self._lock:
            if not self._holds_at(self._remembered, time_ms):
                self._remembered = self._read_day(time_ms)
            logged = self._remembered.patients.setdefault((entry.who, what), set())
            missing = [patient for patient in patients if patient not in logged]
            accesses = [Access(patient, entry, viewer.role) for patient in missing]
            self._log.ingest(accesses, self._context.wall_ms(), is_delivery=False)
            logged.update(missing)

    def _holds_at(self, remembered: _LoggedDay, time_ms: int) -> bool:
        return (remembered.day, remembered.removals) == (local_date(time_ms, self._zone), self._log.removals)

    def _read_day(self, time_ms: int) -> _LoggedDay:
        found = _LoggedDay(local_date(time_ms, self._zone), self._log.removals, {})
        start_ms = start_of_local_day_ms(time_ms, self._zone)
        end_ms = start_of_local_day_ms(start_ms + _LONGEST_DAY_MS, self._zone)
        for who, what, patient in self._log.daily_entries(start_ms, end_ms - 1):
            found.patients.setdefault((who, what), set()).add(patient)
        return found
