"""Logs notices for a patient: reads in a wrong chart, a chart that may be theirs, lookups, and refused openings.

They have the form of an access in a staff role.
"""

from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace

from caretrace.keys.did import encode_did
from caretrace.protocol.access import AccessServed
from caretrace.protocol.block import single_events
from node.hospital.access_log.checkpoints import AccessLog
from node.hospital.access_log.entries import (
    AS_STAFF_OF,
    MISFILED_READ,
    MISFILED_RECORD,
    OFFICES_SOURCE,
    OPEN_BLOCKED,
    OPEN_WITHOUT_ACCESS,
    OTHER_FILE,
    STUDY_RECORDS,
    Access,
    Line,
)
from node.hospital.member.context import MemberContext
from node.hospital.people.staff import StaffListService
from node.ledger.contracts.access import STUDY_PURPOSE
from node.ledger.contracts.entries import PEOPLE, Practitioner
from node.ledger.views.trail import trail_outcomes


class PatientNoticeLogger:
    """Adds such entries to the access log. Methods block, and raise ``AccessLogStorageError`` if they store nothing."""

    def __init__(self, context: MemberContext, access_log: AccessLog, staff: StaffListService) -> None:
        self._context = context
        self._access_log = access_log
        self._staff = staff

    def log_discovery(self, patient: bytes, member: str, clinician: bytes | None) -> None:
        """Tell a patient that another member has found them: for its clinician's consent request, or for a visit."""
        who = member
        name = self._staff.of(member).hospital or member
        if clinician:
            who = encode_did(clinician)
            name = f"{self._staff.name_of(clinician, member) or 'staff'} of {name}"
        what = "name, in a search by another hospital"
        self._add(patient, [(_line(self._context.wall_ms(), who, name, "read", what, ""), "")])

    def log_possible_match(self, patient: bytes, member: str) -> None:
        """Tell a patient that a member has an unclaimed chart that matches their name and birth date."""
        name = self._staff.of(member).hospital or member
        what = "name on a file without a key, which may be yours"
        self._add(patient, [(_line(self._context.wall_ms(), member, name, OTHER_FILE, what, ""), "")])

    def log_refused_opening(self, patient: bytes, reader: bytes, time_ms: int, *, is_blocked: bool) -> None:
        """Tell a patient that a practitioner has opened their chart, and got no record. A repetition adds nothing."""
        person = PEOPLE.get(self._context.state, reader)
        assert isinstance(person, Practitioner), "the caller has checked the reader"
        name = self._staff.name_of(reader, person.member) or ""
        act = OPEN_BLOCKED if is_blocked else OPEN_WITHOUT_ACCESS
        # Releases up to 0.11 print this after "saw your".
        what = "chart stay closed to them"
        entry = _line(time_ms, encode_did(reader), name, act, what, person.member)
        self._add(patient, [(replace(entry, outcome="failed"), person.role)])

    def log_study_export(self, researcher: bytes, patients: Iterable[bytes]) -> None:
        """Tell patients that a study's researcher gets their records now."""
        person = PEOPLE.get(self._context.state, researcher)
        assert isinstance(person, Practitioner), "only practitioners lead studies"
        name = self._staff.name_of(researcher, person.member) or f"staff of {person.member}"
        now_ms = self._context.wall_ms()
        entry = _line(now_ms, encode_did(researcher), name, "export", STUDY_RECORDS, STUDY_PURPOSE)
        accesses = [Access(encode_did(each), entry, person.role) for each in patients]
        self._access_log.ingest(accesses, now_ms, is_delivery=False)

    def log_misfiled_reads(self, patient: bytes, versions: Sequence[bytes]) -> None:
        """Tell a patient of each read of a record of theirs in another patient's chart. A repetition adds nothing."""
        self._add(patient, [each for version in versions for each in self._reads(version)])

    def _reads(self, record: bytes) -> Iterator[tuple[Line, str]]:
        """Yield an entry for each time that a record was served, with the reader's role."""
        ledger = self._context.ledger
        after = ledger.history_from + 1 if ledger.history_from > 1 else 0
        for _, _, time_ms, outcome in trail_outcomes(ledger, record, ledger.head.height, after=after):
            for event in single_events(outcome):
                if isinstance(event, AccessServed) and event.record == record:
                    reader = PEOPLE.get(ledger.state, event.requester)
                    name = "a user of that file"
                    role = ""
                    what = MISFILED_RECORD
                    if isinstance(reader, Practitioner):
                        name = self._staff.name_of(event.requester, event.member) or f"staff of {event.member}"
                        role = reader.role
                        what += AS_STAFF_OF + event.member
                    yield _line(time_ms, encode_did(event.requester), name, MISFILED_READ, what, event.purpose), role

    def _add(self, patient: bytes, entries: Sequence[tuple[Line, str]]) -> None:
        accesses = [Access(encode_did(patient), entry, role) for entry, role in entries]
        self._access_log.ingest(accesses, self._context.wall_ms(), is_delivery=False)


def _line(time_ms: int, who: str, name: str, act: str, what: str, purpose: str) -> Line:
    return Line(
        time_ms=time_ms, who=who, name=name, act=act, what=what, purpose=purpose, outcome="ok", source=OFFICES_SOURCE
    )
