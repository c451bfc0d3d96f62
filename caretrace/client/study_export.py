"""Fetches a study's data set from the hospitals, and keeps a folder up to date.

The chunks stay encrypted in the folder until all are there, so an interrupted export continues and changes no table.
Only a new export asks the ledger, and that gives each participant an entry. A continued one keeps the entries of its
beginning, and so has the patients and records of that time.

A study knows each patient by a *pseudonym*. Her own hospital writes the entry of the export into her audit trail. The
code calls it a "line", and identifies it by its time. The *roll* has that time for each pseudonym: 0 if she needs a new
entry, and None if she does not take part now (``caretrace.clinical.encrypted_extracts``).

1. Once the ledger has enrolled everybody, the researcher asks there, and the hospitals write their patients' entries.
2. Each custodian sends its extracts in *chunks* ("parts"), in the order of the pseudonyms.
3. The roll is fetched again. Who has left is dropped. If somebody's entry has changed, the export fails.
4. The chunks are decrypted, and ``study_tables`` writes the patients who meet the study's criteria.

An export is refused if fewer than ``study_count_min`` patients take part, also at its end, or meet the criteria.
"""

import fcntl
import math
import os
import shutil
import time
from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache, partial
from heapq import merge
from itertools import chain, groupby, islice
from pathlib import Path
from secrets import token_bytes
from time import sleep
from typing import NamedTuple

import msgspec

from caretrace.answers.gaps import RecordGap
from caretrace.answers.study import EnrolmentProgress, ExportHospitals, SealedExportStep, Study
from caretrace.client.errors import CareTraceError, Exit, hint_for
from caretrace.client.feedback import Feedback
from caretrace.client.fetching import retry_on_transient_errors
from caretrace.client.http import Json, from_hex
from caretrace.client.lookup import call_operation
from caretrace.client.proven_state import fetch_proven_service_key, reporting_decryption_errors
from caretrace.client.record_lists import POLL_S
from caretrace.client.sending import require_protocol
from caretrace.client.session import Session
from caretrace.client.study_tables import Participants, StudyExportFolder
from caretrace.client.times import rfc3339_from_ms
from caretrace.client.wallet import Key
from caretrace.client.writing import commit
from caretrace.clinical.encrypted_extracts import (
    EncryptedExtracts,
    ExportAuditProgress,
    ExportChunk,
    LeaverList,
    ParticipantRoster,
    PatientExtracts,
    decrypt_extracts,
    decrypt_signed_study_message,
)
from caretrace.keys.private_file import write_private
from caretrace.operations.operation import NoQuestion
from caretrace.operations.study import EXPORT_STEP, EXPORTING_HOSPITALS, STUDIES, STUDY, OneStudy
from caretrace.paths import exists
from caretrace.protocol.ids import IdKind
from caretrace.protocol.study import EXPORT_PAGE, EXPORT_SINCE, PLAIN_PLAN, CohortPulled, PullCohort

RESUME_MS = 11 * 3600 * 1000
"""An older export begins again, because its records are out of date."""
_ASKS_MAX = 100
"""A custodian holds each request for 20 s while it builds a chunk."""
# The name by which a request asks for each kind of message.
_STEPS = {ExportAuditProgress: "lines", ParticipantRoster: "roll", LeaverList: "left", ExportChunk: "part"}
# Why a hospital's withdrawals may be missing. The keys are causes in the manifest's ``withdrawals_incomplete``.
_WHY_UNLISTED = {
    "not_listed": "it has not listed them",
    "left": "it has left the network",
}
_EARLIER_FOLDERS = "If the study has earlier folders, update each with --only-withdrawals"


@dataclass(frozen=True)
class StudyExport:
    """The tables in a ``folder``. ``gaps`` say what they lack, and ``manifest`` has the fields of manifest.json."""

    folder: Path
    patients: int
    records: int
    gaps: list[str]
    manifest: Json


class _Run(msgspec.Struct):
    """An export in progress: its nonce and time, and the patients and trail entries that its chunks are for."""

    nonce: bytes
    time_ms: int
    lines: dict[str, int]


class _Plan(NamedTuple):
    """A run with those of its ``lines`` whose patients still take part, their hospitals, and their custodians."""

    run: _Run
    lines: dict[str, int]
    hospitals: list[str]
    custodians: list[str]


class _ExportClient:
    """Asks the members through the researcher's node, and verifies their responses."""

    def __init__(self, session: Session, secrets: Mapping[str, bytes], study: str) -> None:
        self._session = session
        self._study = study
        self._sealing = secrets["sealing"]
        self._departed = list[str]()
        self._key_of = cache(partial(fetch_proven_service_key, session))

    def hospitals(self, *, is_new: bool) -> list[str]:
        """Return the hospitals that may have participants. For a new export, the node checks that enough take part."""
        path = EXPORTING_HOSPITALS.path(study=self._study)
        found = self._session.node.get(path, ExportHospitals, count="true" if is_new else None)
        self._departed = found.departed
        return found.hospitals

    def fetch[M: (ExportAuditProgress, ParticipantRoster, LeaverList, ExportChunk)](
        self, member: str, form: type[M], nonce: bytes, **place: object
    ) -> bytes:
        question = {"member": member, "step": _STEPS[form], "nonce": nonce.hex(), **place}
        ask = partial(self._session.node.post, EXPORT_STEP.path(study=self._study), question, SealedExportStep)
        for _ in range(_ASKS_MAX - 1):
            try:
                return from_hex(retry_on_transient_errors(ask, self._session.timeout_s).sealed)
            except CareTraceError as error:
                if error.code != "research.building":
                    raise
        return from_hex(ask().sealed)

    def open[M: (ExportAuditProgress, ParticipantRoster, LeaverList, ExportChunk)](
        self, member: str, sealed: bytes, form: type[M], nonce: bytes, place: int | str
    ) -> M:
        about = (self._session.genesis.chain_id, IdKind.STUDY.parse(self._study))
        with reporting_decryption_errors():
            message = decrypt_signed_study_message(self._sealing, [self._key_of(member)], *about, sealed, form)
        if isinstance(message, ExportChunk):
            is_asked = message.after == place and (message.next is None or message.next > message.after)
        else:
            is_asked = message.start == place and (message.next is None or message.next > message.start)
        if message.nonce != nonce or not is_asked:
            raise CareTraceError(
                "node.bad_answer", f"{member}'s response is for another request", exit_code=Exit.UNVERIFIED
            )
        return message

    def pages[M: (ExportAuditProgress, ParticipantRoster, LeaverList, ExportChunk)](
        self, member: str, form: type[M]
    ) -> Iterator[M]:
        """Yield the pages of a hospital's progress in writing trail entries, or of its participant list."""
        nonce = token_bytes(16)
        start = 0
        while True:
            page = self.open(member, self.fetch(member, form, nonce, start=start), form, nonce, start)
            yield page
            if not isinstance(page.next, int):
                return
            start = page.next

    def roll(self, hospitals: list[str]) -> tuple[dict[str, int | None], list[str]]:
        """Return the time of each pseudonym's trail entry, and the members that have records."""
        lines = dict[str, int | None]()
        custodians = set[str]()
        for page in (page for hospital in hospitals for page in self.pages(hospital, ParticipantRoster)):
            lines |= {line.pseudonym: line.line_ms for line in page.lines}
            custodians.update(page.custodians)
        return lines, sorted(custodians)

    def participants(self, hospitals: list[str]) -> tuple[dict[str, int | None], Participants]:
        """Return the hospitals' roll, and with it who has left."""
        left = list[str]()
        unlisted = dict.fromkeys(self._departed, "left")
        for hospital in hospitals:
            try:
                left += (each for page in self.pages(hospital, LeaverList) for each in page.pseudonyms)
            except CareTraceError as error:
                # If that hospital stays offline, the roll fails too.
                if error.code != "research.unreachable":
                    raise
                unlisted[hospital] = "not_listed"
        roll, _ = self.roll(hospitals)
        return roll, Participants(roll.keys(), sorted(left), unlisted)


class _ChunkStore:
    """The encrypted chunks of one export, in a folder."""

    def __init__(self, members: _ExportClient, folder: Path, run: _Run) -> None:
        """Use a folder that ``_begin`` has made for this run."""
        self._members = members
        self._folder = folder
        self.counts = Counter(fetched=0, kept=0)
        self.names = dict[str, str]()
        self._gaps = Counter[tuple[str, ...]]()
        self._nonce = run.nonce

    def remove(self) -> None:
        """Remove the chunks, so that the next export begins again."""
        shutil.rmtree(self._folder)

    def fetch(self, custodians: list[str], pseudonyms: list[str], feedback: Feedback) -> None:
        """Fetch the chunks that are not here yet."""
        with feedback.progress("fetched", "patients") as progress:
            for number, member in enumerate(custodians):
                for part in self._of(member, self.counts):
                    done = bisect_right(pseudonyms, part.next) if part.next else len(pseudonyms)
                    progress.tell((number * len(pseudonyms) + done) // len(custodians), len(pseudonyms))
                    self.names |= dict(part.names)
                    self._gaps.update({(member, gap.cause, *gap.types): count for gap, count in part.gaps(member)})

    @property
    def incomplete(self) -> list[Json]:
        """What the custodians may lack, and for how many participants. These may meet the criteria unnoticed."""
        return [
            {"member": member, "cause": cause, "types": types, "patients": count}
            for (member, cause, *types), count in sorted(self._gaps.items())
        ]

    def patients(self, custodians: list[str]) -> Iterator[tuple[str, dict[str, EncryptedExtracts]]]:
        """Yield each pseudonym with what the custodians have. Only one chunk of each custodian is in memory."""

        def of(member: str) -> Iterator[tuple[str, str, EncryptedExtracts]]:
            return ((each.pseudonym, member, each) for part in self._of(member, Counter()) for each in part.patients)

        merged = merge(*map(of, custodians), key=lambda each: each[0])
        for pseudonym, group in groupby(merged, key=lambda each: each[0]):
            yield pseudonym, {member: locked for _, member, locked in group}

    def _of(self, member: str, counts: Counter[str]) -> Iterator[ExportChunk]:
        after: str | None = ""
        while after is not None:
            path = self._folder / f"{member}-{after}"
            part = None
            # A chunk that was damaged on this disk is fetched again.
            with suppress(FileNotFoundError, CareTraceError):
                part = self._members.open(member, path.read_bytes(), ExportChunk, self._nonce, after)
            counts["fetched" if part is None else "kept"] += 1
            if part is None:
                sealed = self._members.fetch(member, ExportChunk, self._nonce, after=after or None)
                part = self._members.open(member, sealed, ExportChunk, self._nonce, after)
                write_private(path, sealed, replace=True, is_durable=False)
            yield part
            after = part.next


def export_study_dataset(session: Session, key: Key, study: str, out: Path, *, only_withdrawals: bool) -> StudyExport:
    """Export a study's data set to a folder, or update an earlier export there.

    Raises:
        CareTraceError: refused, a hospital does not answer, or the folder has other files.
    """
    require_protocol(session, EXPORT_SINCE)
    secrets = session.open(key)
    members = _ExportClient(session, secrets, study)
    with _own_folder(out):
        data = StudyExportFolder(out, study)
        if only_withdrawals:
            data.require_tables()
            _, participants = members.participants(members.hospitals(is_new=False))
            fields = data.keep_only(participants, rfc3339_from_ms(int(time.time() * 1000)))
        else:
            try:
                fields = _fetch(session, key, secrets, members, data)
            except CareTraceError as error:
                if error.code in ("study.not_open", "study.too_few") and data.has_tables:
                    error.hint = "you can still remove the patients who have left: add --only-withdrawals"
                    raise error.with_library_message(hint="use only_withdrawals=True") from None
                raise
    left_out = [f"Left out: {count} {reason}." for reason, count in fields["left_out"].items()]
    gaps = [*_format_gaps(fields.get("incomplete", [])), *left_out, *_format_missing_withdrawals(fields)]
    return StudyExport(out, fields["patients"], fields["records"], gaps, fields)


def _fetch(
    session: Session, key: Key, secrets: Mapping[str, bytes], members: _ExportClient, data: StudyExportFolder
) -> Json:
    newest = _enrolled_study(session, data.study)
    data.require_version(newest.version, newest.consents_from or newest.version)
    folder = data.work_folder / "parts"
    least = session.genesis.parameters.study_count_min
    # For a study that is closed or has become too small, only a new request tells why, or finds new participants.
    plan = _continued(members, folder) if newest.status in ("approved", "open") else None
    is_continued = plan is not None and len(plan.lines) >= least
    if plan is None or not is_continued:
        plan = _requested(session, key, secrets, members, data.study, newest.version)
    first = plan.lines
    # The node has counted already, but only a patient's hospital knows of exclusions in their other charts.
    if len(first) < least:
        raise _too_few(least)
    data.begin(newest.version)
    if not is_continued:
        _begin(folder, plan.run)
    parts = _ChunkStore(members, folder, plan.run)
    parts.fetch(plan.custodians, sorted(first), session.feedback)
    # Ask last who still takes part, because a chunk may be hours old.
    roll, participants = members.participants(plan.hospitals)
    last = {name: time_ms for name, time_ms in roll.items() if name in first and time_ms is not None}
    if not last.items() <= first.items():
        raise _changed("a participant has changed their choices, or another export has begun,")
    if len(last) < least:
        parts.remove()
        raise _too_few(least)
    about = {
        "version": newest.version,
        "plan": msgspec.structs.asdict(newest.plan or PLAIN_PLAN),
        "permitting": len(last),
        "incomplete": parts.incomplete,
    }
    criteria = len((newest.plan or PLAIN_PLAN).include)
    patients = _unlocked(parts.patients(plan.custodians), set(last), criteria, session.feedback)
    if criteria:
        patients = _at_least(least, patients, parts)
    began = rfc3339_from_ms(plan.run.time_ms)
    try:
        fields = data.replace(patients, parts.names, about | {"transactionTime": began}, participants)
    except CareTraceError as error:
        # These chunks would fail in the same way again.
        if error.code in ("study.export_changed", "study.too_few"):
            parts.remove()
        raise
    if is_continued:
        session.feedback.note(f"this has continued the export of {began}. For newer records, export again")
    return fields | {"parts": dict(parts.counts)}


def _enrolled_study(session: Session, study: str) -> Study:
    """Return a study once the ledger has enrolled its participants, which takes some blocks after an approval.

    Studies are enrolled one after the other, so the progress of any study counts.

    Raises:
        CareTraceError: no enrolment has advanced within the session's timeout.
    """
    found, _ = call_operation(session, STUDY, OneStudy(study))
    if found.enrolling:
        session.feedback.note("waiting until the ledger has enrolled the participants")
    progress: dict[str, EnrolmentProgress] | None = None
    compare_at = -math.inf
    while found.enrolling:
        if time.monotonic() > compare_at:
            before = progress
            listed, _ = call_operation(session, STUDIES, NoQuestion())
            progress = {each.study: each.enrolling for each in listed.studies if each.enrolling}
            if progress == before:
                detail = "the ledger is still enrolling the participants, so an export would lack some"
                raise CareTraceError("study.export_changed", detail, hint=hint_for("study.export_changed"))
            compare_at = time.monotonic() + session.timeout_s
        sleep(POLL_S)
        found, _ = call_operation(session, STUDY, OneStudy(study))
    return found


def _requested(
    session: Session, key: Key, secrets: Mapping[str, bytes], members: _ExportClient, study: str, version: int
) -> _Plan:
    """Ask for a new export, and have each hospital write its patients' entries."""
    asked = commit(session, key, secrets, "study.pull", PullCohort(IdKind.STUDY.parse(study), EXPORT_PAGE))
    if asked.event(CohortPulled).version != version:
        raise _changed("the study has a new version")
    hospitals = members.hospitals(is_new=True)
    for hospital in hospitals:
        with session.feedback.progress(f"{hospital} has checked", "entries") as progress:
            for page in members.pages(hospital, ExportAuditProgress):
                progress.tell(page.next or page.count, page.count)
    roll, custodians = members.roll(hospitals)
    lines = {pseudonym: time_ms for pseudonym, time_ms in roll.items() if time_ms is not None}
    # The time 0: this patient needs a new entry, although her hospital has just written them.
    if not all(lines.values()):
        raise _changed()
    return _Plan(_Run(token_bytes(16), asked.proven.header.time_ms, lines), lines, hospitals, custodians)


def _continued(members: _ExportClient, folder: Path) -> _Plan | None:
    """Return the interrupted export in a folder, if it is recent and its chunks are for the participants' entries."""
    try:
        run = msgspec.json.decode((folder / "run.json").read_bytes(), type=_Run)
    except FileNotFoundError, msgspec.DecodeError:
        return None
    if time.time() * 1000 - run.time_ms > RESUME_MS:
        return None
    hospitals = members.hospitals(is_new=False)
    roll, custodians = members.roll(hospitals)
    lines = {pseudonym: time_ms for pseudonym, time_ms in roll.items() if time_ms is not None}
    return _Plan(run, lines, hospitals, custodians) if lines.items() <= run.lines.items() else None


def _begin(folder: Path, run: _Run) -> None:
    """Replace the chunks in a folder by the start of a new run."""
    if exists(folder):
        shutil.rmtree(folder)
    folder.mkdir(mode=0o700)
    write_private(folder / "run.json", msgspec.json.encode(run), replace=True)


def _unlocked(
    patients: Iterator[tuple[str, dict[str, EncryptedExtracts]]], awaited: set[str], criteria: int, feedback: Feedback
) -> Iterator[tuple[str, dict[str, PatientExtracts]]]:
    """Yield the participants who meet the criteria. Fail at the end if a participant was in no chunk."""
    count = len(awaited)
    with feedback.progress("written", "patients") as progress:
        for pseudonym, locked in patients:
            if pseudonym in awaited:
                awaited.remove(pseudonym)
                progress.tell(count - len(awaited), count)
                with reporting_decryption_errors():
                    views = decrypt_extracts(locked, criteria)
                if views is not None:
                    yield pseudonym, views
    if awaited:
        raise _changed()


def _at_least[T](least: int, patients: Iterator[T], parts: _ChunkStore) -> Iterator[T]:
    """Yield the patients only if there are enough. The error does not say how many, or whether there are any."""
    first = list(islice(patients, least))
    if len(first) < least:
        detail = " ".join([f"fewer than {least} participants meet the criteria.", *_format_gaps(parts.incomplete)])
        raise CareTraceError("study.too_few", detail, hint="propose a new version with wider criteria, or wait")
    yield from chain(first, patients)


def _format_gaps(incomplete: list[Json]) -> list[str]:
    gaps = ((each["patients"], msgspec.convert(each, RecordGap)) for each in incomplete)
    return [f"Incomplete for {count} of the participants: {gap.words()}." for count, gap in gaps]


def _format_missing_withdrawals(manifest: Json) -> Iterator[str]:
    lacks = "withdrawn.csv may lack patients of {} who were never in this folder"
    for each in manifest["withdrawals_incomplete"]:
        yield f"{lacks.format(each['member'])}: {_WHY_UNLISTED[each['cause']]}. {_EARLIER_FOLDERS}."
    for name in manifest["not_cleaned"]:
        yield f"Not cleaned: {name} was changed, and not each row names its patient. Remove those of withdrawn.csv."


def _too_few(least: int) -> CareTraceError:
    return CareTraceError("study.too_few", f"fewer than {least} patients take part", hint=hint_for("study.too_few"))


def _changed(what: str = "a participant has changed their choices") -> CareTraceError:
    return CareTraceError("study.export_changed", f"{what} during the export", hint=hint_for("study.export_changed"))


@contextmanager
def _own_folder(out: Path) -> Iterator[None]:
    """Create the folder if it is missing, and keep other exports out. An empty one is removed again."""
    is_new = not exists(out)
    out.mkdir(mode=0o700, parents=True, exist_ok=True)
    descriptor = os.open(out, os.O_RDONLY | os.O_DIRECTORY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise CareTraceError("study.folder", f"another command is exporting to {out}", hint="wait for it") from None
        yield
    finally:
        os.close(descriptor)
        if is_new and not any(out.iterdir()):
            out.rmdir()
