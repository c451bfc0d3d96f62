"""Verifies a hospital's access log against its checkpoints, and shows it to a patient beside the audit trail.

The ledger has only the accesses through CareTrace. Each hospital's log has those in its own systems, and *repeated
openings*: further reads with a permit that was already served. The hospital puts a Merkle root of its new entries on
the ledger each hour (docs/spec/access-log.md).

In JSON and in text for patients, such a checkpoint is a "seal", an entry a "line", and an access event a "look". An
entry is *waiting* until a checkpoint has it. A *closing* checkpoint, made once a day, also proves which checkpoint has
the patient's newest entries. So only up to the time in ``closed`` is it proved that none is missing. A *pass* is the
signature of the patient or a delegate, which lets the node ask other hospitals.

* A hospital has one log for each id of a patient, such as a DID and an MRN. Each is verified by itself, and the
  earliest ``closed`` of those in use counts.
* Verification replaces the entries that the node has listed by those of the proofs. So the report also shows an entry
  that the list left out. A listed entry that its checkpoint does not contain is an error.
* The report says which logs it covers, and what was not checked. Otherwise an empty list would read as "nobody has
  looked". A terminal gets only what applies to this report. Pipes and ``--verbose`` also get the standing limits.

Example: A nurse at north opens Pia's chart in the EHR at 9:10. Once north's log has the entry, Pia sees it as not
sealed yet. After the next checkpoint, ``--prove`` shows that it is unchanged. After the next closing checkpoint, north
can no longer leave it out unnoticed.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from caretrace.answers.access_log import EhrLook, LogCoverage, LogLook, LookPage, RepeatLook, SourceDays
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Json, convert_response, split_off_raw_list
from caretrace.client.passes import sign_pass, sign_passes
from caretrace.client.session import Session
from caretrace.client.times import rfc3339_from_ms
from caretrace.client.trail import Query
from caretrace.client.wallet import Key
from caretrace.keys.did import is_did
from caretrace.operations.access_log import LOOKS, PROOF_OF_LOOK, REPEATED_OPENINGS, SEALED_LOOKS
from caretrace.protocol.study import EXPORT_ACTION, name_export
from cli.command import CommandResult
from cli.layout import format_purpose, format_table, format_timestamp, is_brief, short_id
from cli.local_time import Zone, format_time_cell, format_zone_for_heading, hospital_zone, local_time, with_local_times
from cli.lookup import format_actor, format_entry_actor, format_hospital_contacts
from cli.summary import Summary, format_count, format_list
from cli.trail_acts import GROUNDS
from cli.trail_formats import (
    AnnotatedTrailEntry,
    BriefRow,
    as_csv,
    as_excel_tsv,
    format_outcome,
    parse_trail_entry,
    select_output_format,
)
from node.hospital.access_log.entries import (
    LEDGER,
    LIST,
    MARK,
    MISFILED_READ,
    OFFICES_SOURCE,
    OPEN_BLOCKED,
    OPEN_WITHOUT_ACCESS,
    OTHER_FILE,
    OWN_SOURCE,
    REPEAT,
    Line,
    LogMismatchError,
    LogPage,
    PersonDayAccesses,
    VerifiedLog,
    group_by_person_and_day,
    is_patient_data_access,
    is_refused_opening,
    stated_employer,
    to_access_item,
    verify_log_pages,
)

# --- Checking a log ---------------------------------------------------------------------------------------------------


_REPEAT_FIELDS = ("time", "actor", "member", "record", "access", "purpose", "seal")
_REPEAT_COLUMNS = ("ACTOR", "MEMBER", "RECORD", "PURPOSE", "TIMES", "SEALED")


class PermitReuseReport(NamedTuple):
    """A patient's part of one member's log: the pages with their proofs, and the result of their check."""

    pages: list[LogPage]
    checked: VerifiedLog
    reads: list[tuple[Line, int | None]]
    """Each repeated read, with the serial of its checkpoint."""

    @property
    def entries(self) -> list[Json]:
        """The repeated reads as JSON, with the names of their readers."""
        people = {who: about for page in self.pages for who, about in page.people.items()}
        return [{**people.get(line.who, {}), **_repeat_entry(line, checkpoint)} for line, checkpoint in self.reads]

    @property
    def fields(self) -> Json:
        """The whole result as JSON."""
        first = self.pages[0]
        closed = None if self.checked.closed_ms is None else rfc3339_from_ms(self.checked.closed_ms)
        return {"member": first.member, "entries": self.entries, "closed": closed, "lost_seals": first.lost}


def show_permit_reuse(session: Session, did: str, query: Query, output_format: str) -> CommandResult:
    """List the reads that reused a permit, for records at this node's member.

    Raises:
        CareTraceError: the entries do not match the member's checkpoints, or the format is FHIR.
    """
    if output_format == "fhir":
        raise usage_error("--repeats has no FHIR form", "--format table, json, csv or excel")
    select_output_format(output_format)
    found = fetch_permit_reuse_report(session, did, query)
    fields = found.fields
    entries = found.entries
    zone = hospital_zone(session)
    if output_format == "csv":
        return CommandResult(fields, as_csv(with_local_times(entries, zone), _REPEAT_FIELDS))
    if output_format == "excel":
        return CommandResult(fields, data=as_excel_tsv(with_local_times(entries, zone), _REPEAT_FIELDS))
    titles = (*(f"{each} ({format_zone_for_heading(zone)})" for each in ("FIRST", "LAST")), *_REPEAT_COLUMNS)
    listed = format_table(titles, _repeat_rows(session, found), f"{found.pages[0].member} lists no repeated openings")
    return CommandResult(
        fields, "\n".join([listed, "", *_repeat_findings(found)]) + format_hospital_contacts(entries)
    ).with_heading(f"Found {format_count(len(entries), 'repeated opening')}.")


def fetch_permit_reuse_report(session: Session, did: str, query: Query) -> PermitReuseReport:
    """Fetch a period's repeated reads from the node's access log, and verify them against its checkpoints.

    Raises:
        CareTraceError: the node cannot show its log, or the entries do not match its checkpoints.
    """
    pages = fetch_log_pages(session, REPEATED_OPENINGS.path(did=did))
    first = pages[0]
    checked = _checked_log(session, first.member, pages)
    lines = [(line, part.seal.number) for part in reversed(checked.checkpointed) for line in part.lines]
    openings = [
        (line, checkpoint)
        for line, checkpoint in (*lines, *((line, None) for line in first.waiting))
        if line.source == OWN_SOURCE and _is_within(rfc3339_from_ms(line.time_ms), query)
    ]
    return PermitReuseReport(pages, checked, openings)


def fetch_log_pages(session: Session, path: str, **query: object) -> list[LogPage]:
    """Fetch all pages of a patient's part of a log.

    Raises:
        CareTraceError: the node cannot show them.
    """
    pages = [session.node.get(path, LogPage, **query)]
    while (start := pages[-1].next) is not None:
        pages.append(page := session.node.get(path, LogPage, **query, seal=start))
        if page.next is not None and page.next >= start:
            raise CareTraceError("node.bad_answer", "the access log's pagination loops", exit_code=Exit.UNVERIFIED)
    return pages


def _checked_log(session: Session, member: str, pages: Sequence[LogPage]) -> VerifiedLog:
    """Check that the pages match a member's checkpoints.

    Raises:
        CareTraceError: they do not.
    """
    if pages[0].member != member:
        raise _mismatch(member, "the proof is of another member")
    try:
        return verify_log_pages(pages, session.verify)
    except LogMismatchError as error:
        raise _mismatch(member, str(error)) from None


def _is_in_use(page: LogPage) -> bool:
    # OFFICES_SOURCE is the log source of the registration desk and the privacy officers.
    return bool(page.sealed) or any(line.source != OFFICES_SOURCE for line in page.waiting)


def _mismatch(member: str, why: str) -> CareTraceError:
    """Return the error for a log that differs from its checkpoints."""
    hint = f"tell the privacy officer of {member}: its log was changed or damaged after a checkpoint"
    message = f"the access log of {member} does not match its checkpoints: {why}"
    return CareTraceError(LogMismatchError.code, message, hint=hint, exit_code=Exit.UNVERIFIED)


def _repeat_entry(line: Line, checkpoint: int | None) -> Json:
    record, _, access = line.what.partition(" ")
    shown = {"time": rfc3339_from_ms(line.time_ms), "actor": line.who, "record": record, "access": access}
    return shown | {"purpose": line.purpose, "seal": checkpoint}


def _is_within(time: str, query: Query) -> bool:
    """Tell whether a time in RFC 3339 UTC is in a period."""
    return str(query.get("from") or time) <= time <= str(query.get("to") or time)


def _repeat_rows(session: Session, found: PermitReuseReport) -> Iterator[list[object]]:
    """Yield one row for each permit."""
    permits: dict[tuple[str, str, str], list[tuple[int, int | None]]] = {}
    for line, checkpoint in found.reads:
        permits.setdefault((line.who, line.what, line.purpose), []).append((line.time_ms, checkpoint))
    people = {who: about for page in found.pages for who, about in page.people.items()}
    for (reader, what, purpose), same in permits.items():
        about = people.get(reader, {})
        sealed = sum(checkpoint is not None for _, checkpoint in same)
        times = [
            format_time_cell(rfc3339_from_ms(time_ms), hospital_zone(session)) for time_ms, _ in (same[0], same[-1])
        ]
        who = [
            format_entry_actor(session.wallet, {**about, "actor": reader}),
            about.get("hospital") or about.get("member"),
        ]
        yield [*times, *who, short_id(what.partition(" ")[0]), purpose, len(same), sealed]


def _repeat_findings(found: PermitReuseReport) -> Iterator[str]:
    """Say what was checked, and what was not."""
    (page, *_), checked, openings = found
    member = page.member
    waiting = sum(checkpoint is None for _, checkpoint in openings)
    if sealed := len(openings) - waiting:
        yield f"Checked against the seals of {member} on the ledger: {sealed} of {len(openings)}."
    if waiting:
        yield f"Not checked, because not sealed yet: {waiting}. Nodes seal each hour, from protocol version 3 on."
    if checked.closed_ms is None:
        yield "Not checked: whether the newest openings are missing."
    else:
        closed = format_timestamp(rfc3339_from_ms(checked.closed_ms))
        yield f"The seal of {closed} UTC names no opening that {member} has left out here."
    for first, last in page.lost:
        yield f"{member} no longer has its seals {first} to {last}. Any openings in them are missing here."
    yield f"No seal shows what {member} has not logged. For records at another hospital, ask its node."


# --- A patient's accesses, from all trails and logs -------------------------------------------------------------------


PAGE_ENTRIES = 1000
_LIST_FIELDS = (
    *("time", "origin", "actor", "actor_name", "actor_role", "member", "hospital", "action", "what", "record"),
    *("category", "purpose", "outcome", "transaction", "line", "seal"),
)
"""The first columns of the list as CSV."""

_LIST_COLUMNS = ("DAY (LOCAL)", "WHO", "HOSPITAL", "WHAT")
# The groups of rows, with their titles. Without --unfold, all but the first are only counted.
_FOLDED = {None: "", "lists": "Lists of several patients, such as a ward list", "programs": "Programs"}
# The words for the actions in a hospital's log, and below for those on the ledger.
_ACTS = {
    "read": "opened your file",
    "query": "searched your file",
    "create": "added to your file",
    "update": "changed your file",
    "delete": "deleted from your file",
    "export": "exported from your file",
    "print": "printed from your file",
}
_OF_LEDGER = {
    "list-records": "looked at the list of your records",
    "hold-record": "got a copy of a record",
    EXPORT_ACTION: "got your records for a study, without name or numbers, if you meet its criteria",
    "declare-treatment": "declared that it treats you",
    "end-treatment": "ended its treatment",
}
# By the ``state`` of a ``LogCoverage``. The other state is "listed".
_NOT_COVERED = {
    "no-log": "it sends no log of its own system to CareTrace",
    "no-number": "it has linked no hospital number to this key. Ask it to do so",
    "no-answer": "it did not answer. Try again later",
    "not-asked": (
        "it answers only if the patient or a delegate signs. Use --looks with their key in the wallet; "
        "for a chart without a key, the patient must sign"
    ),
}


class _CheckpointComparison(msgspec.Struct, kw_only=True):
    """How many entries of a log match its checkpoints, and for which period these prove that none is missing."""

    closed: str | None
    kept_from: str | None
    sealed: int
    waiting: int
    lost_seals: tuple[tuple[int, int], ...]


class _Log(LogCoverage, kw_only=True):
    """A log's coverage, with the result of verifying the log against its checkpoints."""

    checked: _CheckpointComparison | None = None


_AccessEvent = AnnotatedTrailEntry | EhrLook | RepeatLook


def parse_access_event(entry: Json) -> _AccessEvent:
    """Parse one access event of the list. The list itself keeps all fields, also those of newer nodes."""
    origin = entry.get("origin")
    if origin == LEDGER:
        return parse_trail_entry(entry)
    return convert_response(entry, RepeatLook) if origin == REPEAT else convert_response(entry, EhrLook)


def access_event_id(access_event: _AccessEvent) -> str:
    """Return the id of the transaction or log entry that proves an access."""
    return access_event.transaction if isinstance(access_event, AnnotatedTrailEntry) else access_event.line


def _log_events(entries: Sequence[Json]) -> list[tuple[LogLook, Json]]:
    return [(access_event, each) for each in entries if isinstance(access_event := parse_access_event(each), LogLook)]


@dataclass(kw_only=True)
class PatientAccessReport:
    """A patient's access events, and which logs they cover. ``proofs`` has the checked pages by member and log."""

    entries: list[Json] = field(default_factory=list)
    logs: list[_Log] = field(default_factory=list)
    patients: list[str] = field(default_factory=list)
    unproved_charts: list[str] = field(default_factory=list)
    is_whole: bool = True
    is_withheld: bool = False
    starts_within_day: bool = False
    possible_exports: list[str] = field(default_factory=list)
    proofs: dict[tuple[str, str], list[LogPage]] = field(default_factory=dict)
    zone: Zone = None

    @property
    def sentence(self) -> str:
        """How many accesses it lists."""
        return f"Found {format_count(sum(len(row.entries) for row in self.rows), 'access', 'accesses')}."

    @property
    def hospital_names(self) -> dict[str, str]:
        """The names of the members that the report mentions."""
        of_logs = {each.member: each.hospital for each in self.logs if each.hospital}
        return of_logs | {each["member"]: each["hospital"] for each in self.entries if each.get("hospital")}

    @property
    def rows(self) -> list[PersonDayAccesses]:
        """One row for each person and day in ``zone``."""
        return group_by_person_and_day(self.entries, lambda time: local_time(time, self.zone)[:10])

    @property
    def fields(self) -> Json:
        """The list as JSON. The entries are in the order of the rows."""
        rows = [{"day": row.day, "folded": row.folded, "entries": row.entries} for row in self.rows]
        lacks = {"lacks_old_blocks": not self.is_whole, "withheld": self.is_withheld}
        possible = {"possible_exports": self.possible_exports} if self.possible_exports else {}
        flags = {name: True for name in lacks if lacks[name]}
        return {"looks": rows, "logs": msgspec.to_builtins(self.logs)} | flags | possible


def fetch_access_report(session: Session, path: str, query: Query) -> PatientAccessReport:
    """Fetch all pages of an access report.

    Raises:
        CareTraceError: the node is not reachable, refused the request, or sent an invalid response.
    """
    entries = list[Json]()
    logs = dict[object, _Log]()
    possible_exports = list[str]()
    before = None
    while True:
        page, looks = split_off_raw_list(
            session.node.get(path, Json, **query, limit=PAGE_ENTRIES, before=before), LookPage, "looks"
        )
        covered = msgspec.convert(page.logs, list[_Log], from_attributes=True)
        entries += [each for each in looks if each["origin"] != LEDGER or is_patient_data_access(each)]
        # A hospital that has missed one page has not answered.
        # Only a member that has answered has ``names``. So later pages replace a coverage only by a failure.
        logs |= {(each.member, each.patient): each for each in covered if not before or not each.names}
        possible_exports += page.possible_exports or ()
        if page.next is None:
            zone = hospital_zone(session)
            return PatientAccessReport(
                entries=entries,
                logs=[*logs.values()],
                patients=page.patients,
                is_whole=page.history_from <= 1,
                is_withheld=page.withheld,
                possible_exports=possible_exports,
                starts_within_day=_starts_within_day(query, zone),
                zone=zone,
            )
        if before is not None and page.next >= before:
            raise CareTraceError("node.bad_answer", "the access list's pagination loops", exit_code=Exit.UNVERIFIED)
        before = page.next


def _starts_within_day(query: Query, zone: Zone) -> bool:
    start = query.get("from")
    return bool(start) and local_time(str(start), zone)[11:19] != "00:00:00"


def build_listing_auth_query(session: Session, key: Key, patient: str) -> dict[str, str]:
    """Return the query that says who lists a patient's records. Their own key, or a delegate's, is not logged."""
    # Over the network, the request's own signature says who asks.
    return {} if session.caller else {"pass": sign_pass(session, key, patient)}


class AccessReportFetcher:
    """Fetches one patient's access report from a node, and verifies it."""

    def __init__(self, session: Session, did: str, *, signer: Key | None = None, may_prompt: bool = False) -> None:
        """Other hospitals answer only with a signature of ``signer``, or of the patient's keys in the wallet.

        ``may_prompt`` allows asking for their passphrases.
        """
        self._session = session
        self._did = did
        self._signer = signer
        self._may_prompt = may_prompt
        self._whose: Query = {"patient": did}

    def fetch(
        self, query: Query, trail: Sequence[Json] | None = None, *, with_linked: bool = True
    ) -> PatientAccessReport:
        """Fetch all pages. If the caller has the patient's ``trail`` already, the node sends only the rest.

        Raises:
            CareTraceError: the node is not reachable, refused the request, or sent an invalid answer.
        """
        self._whose["pass"] = sign_passes(self._session, self._did, signer=self._signer, may_prompt=self._may_prompt)
        # The trails on the ledger that the node adds: all, only those of the patient's other charts, or none.
        if trail is None:
            trails = "all"
        elif with_linked:
            trails = "linked"
        else:
            trails = "none"
        found = fetch_access_report(self._session, LOOKS.path(), query | self._whose | {"trails": trails})
        found.entries += _accesses_in(trail or (), self._did, found.patients)
        return found

    def fetch_beside(self, query: Query, verified: Mapping[str, Sequence[Json]]) -> PatientAccessReport:
        """Take the accesses of some charts from their ``verified`` trails, and mark those of the others as unverified.

        Raises:
            CareTraceError: as for ``fetch``.
        """
        found = self.fetch(query, ())
        found.unproved_charts = [each for each in found.patients if each not in verified]
        found.entries = [
            each | {"verified": False} if each["origin"] == LEDGER else each
            for each in found.entries
            if each["origin"] != LEDGER or parse_trail_entry(each).patient not in verified
        ]
        for chart, trail in verified.items():
            found.entries += _accesses_in(trail, chart, [chart])
        return found

    def check(self, found: PatientAccessReport, query: Query) -> None:
        """Verify each log against its checkpoints, and replace the entries that the node listed by verified ones.

        Raises:
            CareTraceError: a log does not match its checkpoints, or its member stopped responding.
        """
        for each in found.logs:
            results = [self._check_log(found, each, log, query) for log in each.logs]
            if results:
                # An access by the registration desk or a privacy officer may begin a log. Until its first checkpoint,
                # that log proves no more than one that is not listed.
                firsts = [found.proofs[each.member, log][0] for log in each.logs]
                used = [result for result, page in zip(results, firsts, strict=True) if _is_in_use(page)]
                closed = [result.closed or "" for result in used or results]
                kept = [result.kept_from or "" for result in used or results]
                each.checked = _CheckpointComparison(
                    closed=min(closed) or None,
                    kept_from=max(kept) if all(kept) else None,
                    sealed=sum(result.sealed for result in results),
                    waiting=sum(result.waiting for result in results),
                    lost_seals=results[0].lost_seals,
                )

    def _check_log(self, found: PatientAccessReport, about: _Log, log: str, query: Query) -> _CheckpointComparison:
        member = about.member
        pages = fetch_log_pages(self._session, SEALED_LOOKS.path(), **self._whose, member=member, log=log)
        checked = _checked_log(self._session, member, pages)
        listed = [
            (access_event, each)
            for access_event, each in _log_events(found.entries)
            if (access_event.log, access_event.member) == (log, member)
        ]
        names = {name.digest: name.text for page in pages for name in page.names}
        said = {access_event.line: each for access_event, each in listed}
        roles = {access_event.actor: access_event.actor_role or "" for access_event, _ in listed}
        whose = {"member": member, "hospital": about.hospital, "ask": about.ask, "patient": about.patient, "log": log}
        parts = [(None, pages[0].waiting), *((part.seal.number, part.lines) for part in checked.checkpointed)]
        lines = [
            (line, seal) for seal, some in parts for line in some if _is_within(rfc3339_from_ms(line.time_ms), query)
        ]
        entries = [to_access_item(line, seal, names.get(line.who), roles.get(line.who, "")) for line, seal in lines]
        entries = [said.get(each["line"], {}) | whose | each for each in entries]
        # Attack: a member adds an entry later, and lists it with the serial of an old checkpoint.
        first_kept = pages[0].kept_from.number if pages[0].kept_from else 0
        if invented := [seal for seal, _ in _sealed(listed) - _sealed(_log_events(entries)) if seal >= first_kept]:
            raise _mismatch(member, f"it lists an entry that checkpoint {min(invented)} does not contain")
        found.entries = [each for each in found.entries if (each.get("log"), each["member"]) != (log, member)] + entries
        found.proofs[member, log] = pages
        sealed = sum(seal is not None for _, seal in lines)
        closed, kept = (
            rfc3339_from_ms(time_ms) if time_ms else None for time_ms in (checked.closed_ms, checked.kept_ms)
        )
        return _CheckpointComparison(
            closed=closed, kept_from=kept, sealed=sealed, waiting=len(lines) - sealed, lost_seals=pages[0].lost
        )

    def proof(self, member: str, entry_id: str) -> bytes:
        """Fetch the inclusion proof of one log entry. The caller checks it."""
        asked: Json = self._whose | {"member": member, "line": entry_id}
        return self._session.node.get_bytes(PROOF_OF_LOOK.path(), **asked)


def _accesses_in(trail: Sequence[Json], owner: str, charts: Sequence[str]) -> Iterator[Json]:
    """Yield the accesses to some charts. A trail also has what its owner has read for somebody else."""
    for line in (name_export(each, owner) for each in trail):
        if parse_trail_entry(line).patient in charts and is_patient_data_access(line):
            yield line | {"origin": LEDGER}


def _sealed(looks: Sequence[tuple[LogLook, Json]]) -> Counter[tuple[int, str]]:
    return Counter((access_event.seal, access_event.line) for access_event, _ in looks if access_event.seal is not None)


def build_access_report_output(
    session: Session, report: PatientAccessReport, output_format: str, *, is_unfolded: bool
) -> CommandResult:
    """Return the access report alone as a command's result. CSV has a row for each entry."""
    select_output_format(output_format)
    entries = [entry for row in report.rows for entry in row.entries]
    entries = [each | {"mistaken": each["mistaken"]["reason"]} if "mistaken" in each else each for each in entries]
    if output_format == "table":
        text = format_access_report(session, report, is_unfolded=is_unfolded)
        text += "" if is_brief() else format_hospital_contacts(entries)
        return CommandResult(report.fields, text).with_summary(lambda: Summary(report.sentence, body=text, mark=None))
    note = "\n".join(_coverage(session, report))
    hospitals = report.hospital_names
    entries = with_local_times([_with_employer(each, hospitals) for each in entries], report.zone)
    if output_format == "excel":
        return CommandResult(report.fields, note=note, data=as_excel_tsv(entries, _LIST_FIELDS))
    return CommandResult(report.fields, as_csv(entries, _LIST_FIELDS), note)


def _with_employer(entry: Json, hospitals: Mapping[str, str]) -> Json:
    """Return an entry as a spreadsheet's row, whose ``hospital`` is the actor's. ``member`` still has the log."""
    access_event = parse_access_event(entry)
    employer = _employer(access_event)
    if not employer:
        return entry
    return entry | {
        "actor_member": employer,
        "hospital": hospitals.get(employer, employer),
        "purpose": _purpose(access_event),
    }


def format_access_report(session: Session, report: PatientAccessReport, *, is_unfolded: bool = False) -> str:
    """Write the list for people: one row for each person and day, and then what it covers."""
    rows = report.rows
    hospitals = report.hospital_names
    parts = ["Who looked, the newest first"]
    for folded, title in _FOLDED.items():
        some = [row for row in rows if row.folded == folded]
        if folded and some and not is_unfolded:
            parts.append(_folded_line(folded, sum(len(row.entries) for row in some)))
        elif some or not folded:
            cells = [
                each for row in some for each in _cells(session, row, report.zone, hospitals, is_unfolded=is_unfolded)
            ]
            parts.append(f"{title}\n{format_table(_LIST_COLUMNS, cells, 'No access is listed.')}".lstrip("\n"))
    coverage = _brief_coverage if is_brief() else _coverage
    return "\n\n".join([*parts, "\n".join(coverage(session, report))])


def accesses_beside_trail(session: Session, report: PatientAccessReport, trail: Sequence[Json]) -> Iterator[BriefRow]:
    """Yield what a trail lacks, as one row for each person and day: from hospitals' logs, and from linked charts."""
    entries = list(map(parse_trail_entry, trail))
    in_trail = {each.transaction for each in entries}
    hospitals = report.hospital_names | {each.member: each.hospital for each in entries if each.hospital}
    for row in report.rows:
        # "same_as" marks an entry of a log that repeats a read or a refusal on the ledger.
        others = [each for each in row.entries if "same_as" not in each and each.get("transaction") not in in_trail]
        if others and not row.folded:
            ((_, who, hospital, what),) = _cells(
                session, PersonDayAccesses(row.day, None, others), report.zone, hospitals, is_unfolded=False
            )
            first = min(map(parse_access_event, others), key=lambda each: each.time)
            transaction = short_id(first.transaction) if isinstance(first, AnnotatedTrailEntry) else ""
            yield BriefRow(first.time, ", ".join(dict.fromkeys((str(who), str(hospital)))), str(what), transaction)


def format_report_coverage(session: Session, report: PatientAccessReport) -> str:
    """Say which accesses are only counted, and what the report covers."""
    counts = Counter(row.folded for row in report.rows if row.folded for _ in row.entries)
    return "\n".join(
        [*(_folded_line(folded, count) for folded, count in counts.items()), *_brief_coverage(session, report)]
    )


def _folded_line(folded: str, count: int) -> str:
    return f"{_FOLDED[folded]}: {count}. --unfold shows them."


def _cells(
    session: Session, row: PersonDayAccesses, zone: Zone, hospitals: Mapping[str, str], *, is_unfolded: bool
) -> Iterator[list[object]]:
    looks = [(parse_access_event(each), each) for each in row.entries]
    head, fields = min(looks, key=lambda each: not isinstance(each[0], AnnotatedTrailEntry))
    # The reader's hospital and the patient's both log a refused opening.
    distinct = {
        event.time if is_refused_opening(each) else at: (event, each)
        for at, (event, each) in enumerate(looks)
        if "same_as" not in each
    }
    deeds = Counter(_describe_action(*each) for each in distinct.values())
    said = "; ".join(deed if count == 1 else f"{deed} ({count} times)" for deed, count in deeds.items())
    employer = _employer(head)
    hospital = hospitals.get(employer, employer) if employer else head.hospital or hospitals.get(head.member)
    yield [row.day, _who(session, head, fields), hospital or head.member, said]
    if not is_unfolded:
        return
    for access_event, each in looks:
        what = access_event.what if isinstance(access_event, EhrLook) else access_event.category
        about = [
            _describe_action(access_event, each),
            what,
            format_purpose(_purpose(access_event) or ""),
            _proof_of(access_event),
        ]
        yield [f"  {local_time(access_event.time, zone)[11:]}", " ", " ", ", ".join(filter(None, about))]


def _employer(access_event: _AccessEvent) -> str | None:
    """Return the actor's member, for the entries that a hospital also logs about the staff of others."""
    if isinstance(access_event, RepeatLook):
        return access_event.actor_member
    return stated_employer(msgspec.structs.asdict(access_event)) if isinstance(access_event, EhrLook) else None


def _purpose(access_event: _AccessEvent) -> str | None:
    """Return the purpose of an access. A refused opening has none: its field holds the actor's member."""
    return None if _is_refused_opening(access_event) else access_event.purpose


def _is_refused_opening(access_event: _AccessEvent) -> bool:
    return isinstance(access_event, EhrLook) and is_refused_opening(msgspec.structs.asdict(access_event))


def _who(session: Session, access_event: _AccessEvent, entry: Json) -> str:
    if not isinstance(access_event, EhrLook):
        return format_entry_actor(session.wallet, entry)
    if _employer(access_event) and is_did(name := access_event.actor_name or ""):
        return session.wallet.shown(name)
    return format_actor(
        session.wallet,
        "",
        access_event.actor_name or f"name withheld (code {access_event.actor[:6]})",
        access_event.actor_role,
    )


_REFUSED_OPENINGS = {
    OPEN_BLOCKED: "tried to read your records, and was refused",
    OPEN_WITHOUT_ACCESS: "had no access, and saw no record",
}
_NOTICES = {
    MISFILED_READ: "read a record of yours while it was in another file",
    OTHER_FILE: "has a file without a key that may be yours; ask its desk",
}


def _describe_action(access_event: _AccessEvent, entry: Json) -> str:
    """Say what somebody did, to follow their name."""
    if mark := entry.get("mistaken"):
        return f"listed by MISTAKE, as the hospital has said on {mark['day']}: {mark['reason']}"
    if isinstance(access_event, RepeatLook):
        return "opened a record again"
    if isinstance(access_event, EhrLook):
        return _describe_ehr_action(access_event)
    return _describe_ledger_action(access_event) + " (not verified)" * (entry.get("verified") is False)


def _describe_ehr_action(access_event: EhrLook) -> str:
    if access_event.action == MARK:
        return f"marked a line as mistaken: {access_event.what}"
    if access_event.source.endswith(OFFICES_SOURCE):
        if refusal := _REFUSED_OPENINGS.get(access_event.action):
            return refusal
        return _NOTICES.get(access_event.action) or (
            "saw you in a list" if access_event.what == LIST else f"saw your {access_event.what}"
        )
    deed = "saw you in a list" if access_event.what == LIST else _ACTS.get(access_event.action, "used your file")
    return f"{deed if access_event.outcome == 'ok' else 'failed to access your file'} in the hospital's own system"


def _describe_ledger_action(entry: AnnotatedTrailEntry) -> str:
    action = entry.action
    is_done = entry.outcome == "ok"
    if action == "emergency":
        return "opened your records in an emergency" if is_done else "was refused an emergency"
    if not is_done:
        return f"was {format_outcome(entry)}"
    if action == "read":
        why = " in an emergency" if entry.emergency else GROUNDS.get(str(entry.ground), "")
        return f"read a record{why}" if entry.served else f"was permitted to read a record{why}, and did not"
    return _OF_LEDGER[action]


def _proof_of(access_event: _AccessEvent) -> str:
    if isinstance(access_event, AnnotatedTrailEntry):
        return f"transaction {short_id(access_event.transaction)}"
    return f"line {access_event.line}{' (not sealed)' if access_event.seal is None else ''}"


def _trail_coverage(session: Session, found: PatientAccessReport, *, is_short: bool) -> Iterator[str]:
    """Say what the entries from the ledger cover."""
    if not found.patients:
        yield "This number has no key, so nobody can read its records through CareTrace."
    elif len(found.patients) > 1 or not is_short:
        yield f"Covered: accesses through CareTrace for {', '.join(map(session.wallet.shown, found.patients))}."
    if charts := ", ".join(map(session.wallet.shown, found.unproved_charts)):
        yield f"Not verified: those for {charts}. They are listed as the node reports them."
    if found.is_withheld:
        yield "Some accesses may be hidden from you."
    if not found.is_whole:
        yield "This node lacks old blocks. Ask the node of another member for earlier accesses."
    if found.starts_within_day and found.logs:
        yield "Not listed: a look that is logged once a day, if its first came earlier. Give --from only the day."
    if times := ", ".join(map(_format_minute, found.possible_exports)):
        yield f"Possibly also: a study exported your records at {times} UTC, by an entry from before this period."


def _brief_coverage(session: Session, found: PatientAccessReport) -> Iterator[str]:
    """Say what this list lacks, and which of its entries are not proved."""
    yield from _trail_coverage(session, found, is_short=True)
    logs = _relevant(found.logs)
    entries = (each for row in found.rows for each in row.entries)
    with_rows = {each["member"] for each in entries if each["origin"] != LEDGER and "same_as" not in each}
    for each in logs:
        hospital = each.hospital or each.member
        whose = f" for {session.wallet.shown(each.patient or '')}" if len(found.patients) > 1 else ""
        if each.state == "listed":
            period = f"from {_format_minute(each.since)} to {_format_minute(each.until)} UTC"
            yield f"Included: {hospital}'s own EHR{whose}, {period}."
            # The period is that of all sources together, so it hides one that began late or has stopped.
            do_differ = len({(source.first, source.last) for source in each.sources}) > 1
            incomplete = (source for source in each.sources if source.missing_days or do_differ)
            yield from (f"  {format_log_source_coverage(source)}" for source in incomplete)
        elif each.state != "no-log":
            yield f"Not included: {hospital}'s own EHR{whose}, because {_NOT_COVERED.get(each.state)}."
        yield from _log_warnings(each)
        if each.checked:
            is_shown = each.state == "listed" or each.member in with_rows
            yield from _brief_findings(hospital, each.checked, is_shown=is_shown)
    without_log = dict.fromkeys(f"{each.hospital or each.member}'s" for each in logs if each.state == "no-log")
    lacking = f"Not included: {format_list([*without_log])} own EHR. " if without_log else ""
    yield f"{lacking}--verbose shows contacts and all limits."


def _brief_findings(hospital: str, checked: _CheckpointComparison, *, is_shown: bool) -> Iterator[str]:
    """Say how far a log is proved. ``is_shown``: the list has entries of it, or claims to cover the hospital's EHR."""
    if is_shown:
        doubtful = f"entries after {_format_minute(checked.closed)} UTC" if checked.closed else "the newest entries"
        if checked.kept_from:
            doubtful += f", and those before {_format_minute(checked.kept_from)} UTC,"
        waiting = f" Not sealed yet: {format_count(checked.waiting, 'entry', 'entries')}." if checked.waiting else ""
        yield f"Not proved: {doubtful} may be missing from {hospital}'s log.{waiting}"
    for first, last in checked.lost_seals:
        yield f"{hospital} no longer has its seals {first} to {last}. Any entries in them are missing here."


def _log_warnings(log: _Log) -> Iterator[str]:
    # ``names`` is what the hospital shows of its staff: "name", only the "role", or neither.
    if log.state == "listed" and log.names != "name":
        withheld = "names" if log.names == "role" else "names and roles"
        yield f"  It withholds {withheld}. Its reason: {log.reason or 'none given'}"
    if log.has_loss:
        yield f"{log.hospital or log.member} may have lost a part of its node's log, so entries may be missing here."


def _coverage(session: Session, found: PatientAccessReport) -> Iterator[str]:
    """Say which trails and logs the list covers, and what was checked of the logs."""
    yield from _trail_coverage(session, found, is_short=False)
    for each in _relevant(found.logs):
        hospital = each.hospital or each.member
        whose = f" for {session.wallet.shown(each.patient or '')}" if len(found.patients) > 1 else ""
        if each.state == "listed":
            period = f"from {_format_minute(each.since)} to {_format_minute(each.until)} UTC"
            has_gaps = ", except for the days below" * any(source.missing_days for source in each.sources)
            yield f"Covered: the own system of {hospital}{whose}{has_gaps}. Its log has lines {period}."
            yield from (f"  {format_log_source_coverage(source)}" for source in each.sources)
        else:
            yield f"Not covered: the own system of {hospital}{whose}, because {_NOT_COVERED.get(each.state)}."
        yield from _log_warnings(each)
        if each.logs:
            yield from (f"  {sentence}" for sentence in _list_findings(session, each.checked))
    yield "Only this hospital, your own, and those that have added records of yours are asked."


def format_log_source_coverage(source: SourceDays) -> str:
    """Say for which days a log source has delivered events."""
    gaps = ", ".join(str(first) if first == last else f"{first} to {last}" for first, last in source.missing)
    missing = f" No line has arrived for {source.missing_days} of these days, most recently {gaps}." * bool(gaps)
    return f"{source.source} has delivered from {source.first} to {source.last}.{missing}"


def _relevant(logs: Sequence[_Log]) -> list[_Log]:
    """Leave out that a hospital has nothing under one key, if it has the patient's entries under another."""
    listed = {each.member for each in logs if each.state == "listed"}
    return [each for each in logs if each.state != "no-number" or each.logs or each.member not in listed]


def _list_findings(session: Session, checked: _CheckpointComparison | None) -> Iterator[str]:
    if session.status.protocol.version < 3:
        yield "The ledger does not prove its lines: that needs protocol version 3."
        return
    if checked is None:
        yield "Its lines were not checked. caretrace audit patient --prove compares them with the seals on the ledger."
        return
    yield f"Lines that match its seals: {checked.sealed}. Not sealed yet, so not checked: {checked.waiting}."
    since = f" from {_format_minute(checked.kept_from)}" if checked.kept_from else ""
    if checked.closed:
        yield f"Its seals{since} up to {_format_minute(checked.closed)} UTC name no line that is missing here."
    else:
        yield "Not checked: whether the newest lines are missing. The last seal of each day shows that."
    for first, last in checked.lost_seals:
        yield f"It no longer has its seals {first} to {last}. Any lines in them are missing here."
    yield "No seal covers roles, or shows what the hospital has not logged."


def _format_minute(text: str | None) -> str:
    return (text or "")[:16].replace("T", " ")
