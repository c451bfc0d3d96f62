"""``caretrace audit import`` and ``officer import``: brings files of the hospital's own systems into its own log."""

import os
import time
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from hashlib import sha256
from itertools import accumulate
from pathlib import Path
from typing import Any, TypeVar

import click
import msgspec
from msgspec.structs import replace

from caretrace.answers.access_log import KnownOwners
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.session import Session
from caretrace.client.times import rfc3339
from cli.command import Answer, Verb
from cli.import_files import Part, digest_of, files_in, read_parts, unreadable
from cli.layout import facts, table
from cli.local_time import time_cell, zone_title
from cli.options import reading
from cli.progress import Progress
from cli.session import home_of_node
from node.access_log.days import zone_name, zone_of
from node.access_log.formats import KINDS, NOT_UTF8, Delivery, Kind, TableRow, read_fields
from node.access_log.intake import (
    LINES,
    OWNERS,
    UNPLACED,
    Batch,
    EventError,
    FormError,
    HeaderError,
    Intake,
    OwnersQuestion,
    Report,
    add_report,
    clean,
    unplaced_text,
)
from node.access_log.lines import Access, ImportedFile
from node.access_log.officer_rules import OFFICER, Employee, ListedPatient, plain_id
from node.config import Config, LogSource, load_config

# --- Logs of accesses -------------------------------------------------------------------------------------------------


T = TypeVar("T")
_DEFAULT_SOURCE = "ehr"
_SHOWN_LINES = 10


class _StoredLines(msgspec.Struct):
    new: list[bool]
    shortened: tuple[str, ...] = ()


@dataclass(kw_only=True)
class _LineSender:
    """Sends accesses to the node, and notes its answers. A dry run continues if the node fails, and has ``failure``."""

    session: Session
    source: str
    dry_run: bool
    first: list[Access] = field(default_factory=list)
    shortened: set[str] = field(default_factory=set)
    known: int = 0
    failure: str = ""

    def send(self, accesses: Sequence[Access], file: ImportedFile) -> list[bool]:
        self.first += accesses[: _SHOWN_LINES - len(self.first)]
        stored = self._post(LINES, Batch(list(accesses), self.dry_run, file), _StoredLines([True] * len(accesses)))
        self.known += stored.new.count(False)
        self.shortened.update(stored.shortened)
        return [self.dry_run or is_new for is_new in stored.new]

    def owners(self, names: Sequence[str]) -> dict[str, str]:
        return self._post(OWNERS, OwnersQuestion(self.source, list(names)), KnownOwners(owners={})).owners

    def _post(self, path: str, body: object, without_node: T) -> T:
        try:
            return without_node if self.failure else self.session.node.post(path, body, type(without_node))
        except CareTraceError as error:
            if not self.dry_run:
                raise
            self.failure = f"The lines were not compared with the log: {error}"
            return without_node


@click.command(
    "import",
    cls=Verb,
    example="caretrace audit import events.ndjson --node north\n"
    "caretrace audit import access-log.csv --source ehr --dry-run --node north",
)
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--source", metavar="NAME", help="The system that wrote it, as named in config.toml.  [the only one]")
@click.option("--dry-run", is_flag=True, help="Show the first lines and how many are new, but store nothing.")
@reading
def import_log(session: Session, file: Path, source: str | None, dry_run: bool) -> Answer:
    """Add the accesses in a log of the hospital's own record system to the access log.

    The file may have FHIR AuditEvents (JSON, NDJSON or XML), ATNA messages, or a table (CSV or xlsx), and may be packed
    with gzip. FILE may be a folder of such files. A table needs its columns in [log_sources] of config.toml, which
    caretrace audit source proposes. Lines cannot be removed, so try --dry-run first.
    Importing a file again adds nothing twice. Exit code 1 if an event was refused; all others are stored.
    """
    config = load_config(home_of_node(session), os.environ)
    name, settings = _choose_source(config, source)
    sender = _LineSender(session=session, source=name, dry_run=dry_run)
    report, notes, failed = _read_log(files_in(file), settings, sender)
    guess = NOT_UTF8 in notes
    fields = {"source": name, "dry_run": dry_run, **msgspec.to_builtins(report), "encoding_guessed": bool(guess)}
    fields |= {"shortened": len(sender.shortened), "known_lines": None if sender.failure else sender.known}
    parts = [facts([("source", name), *_counts(report, dry_run=dry_run)])]
    if dry_run:
        known = sender.failure or f"The log has {sender.known} of these {report.lines} lines already."
        parts.append(preview(sender.first, config.log_sources, "the file has no lines"))
        parts.append(f"{known}\nNothing was stored: this was a dry run.")
    parts.append(refusal_table(report))
    notes += [f"{count} of the events have {doubt}" for doubt, count in report.doubts.items()]
    if unplaced := sum(report.unplaced.values()):
        notes.append(f"no patient will see {unplaced} of the events: {UNPLACED}. Let the source name the patient.")
    exit_code = Exit.USAGE if failed else Exit.ERROR if report.refused else Exit.OK
    note = "\n".join(filter(None, [*dict.fromkeys(notes), _forms_note(sender.shortened), *failed]))
    return Answer(fields | {"unreadable": failed}, "\n\n".join(filter(None, parts)), note, exit_code)


def refusal_table(report: Report) -> str:
    """Write why events were refused; empty if none was."""
    rows = [[each.count, each.first, each.element, each.value, each.reason] for each in report.refusals]
    return table(("REFUSED", "FIRST AT", "ELEMENT", "VALUE", "WHY"), rows, "")


def _forms_note(shortened: Collection[str]) -> str:
    """Warn of patients' numbers that the log also has in another form; empty if there are none."""
    if not shortened:
        return ""
    form = "with leading zeros or without separators"
    found = f"the log also has {len(shortened)} of these numbers {form}, such as {min(shortened)}"
    return f"{found}. They count as other patients. If a spreadsheet has saved this file, import the original."


def _read_log(files: Sequence[Path], settings: LogSource, sender: _LineSender) -> tuple[Report, list[str], list[str]]:
    """Pass the accesses of some files to the node. Return the report, notes, and why files could not be read.

    Raises:
        CareTraceError: the only file cannot be read to its end, or the node fails.
    """
    report, notes, failed = Report(), list[str](), list[str]()
    sizes = [each.stat().st_size for each in files]
    with Progress("read", "KiB") as progress:

        def take(file: Path, digest: bytes, before: int, part: Part) -> None:
            def counting(accesses: Sequence[Access]) -> Sequence[bool]:
                progress.tell((before + part.position()) >> 10, sum(sizes) >> 10)
                return sender.send(accesses, imported)

            # With other settings a file gives other lines, so it is another delivery.
            key = sha256(msgspec.json.encode([digest, part.sheet, sender.source, settings])).digest()
            imported = ImportedFile(int.from_bytes(key[:6]) or 1, clean(f"{file.name} {part.sheet}"))
            intake = Intake(sender.source, counting, lambda: round(time.time() * 1000), sender.owners)
            delivery = Delivery(part.read, settings)
            try:
                intake.take(delivery)
            finally:
                add_report(report, intake.report, imported.name if len(files) > 1 else part.sheet)
                notes.append(delivery.guess)

        for file, before in zip(files, accumulate(sizes, initial=0), strict=False):
            try:
                notes.extend(read_parts(file, partial(take, file, digest_of(file), before)))
            except FormError as error:
                if len(files) == 1:
                    hint = "correct it and import it again: the events before this place are not added twice"
                    hint *= bool(report.taken or report.repeated)
                    raise unreadable(file, error, hint, msgspec.to_builtins(report)) from None
                # One stray file must not keep the later ones out of the log.
                failed.append(f"{file.name} was not read to its end: {error}")
    return report, notes, failed


def _choose_source(config: Config, name: str | None) -> tuple[str, LogSource]:
    """Return a source of the settings. Under a mistyped name, all lines would be added a second time."""
    sources = config.log_sources or {_DEFAULT_SOURCE: LogSource()}
    if name is None and len(sources) == 1:
        return next(iter(sources.items()))
    if name is not None and (name in sources or name in config.gateway.programs):
        return name, sources.get(name, LogSource())
    problem = "config.toml has several sources" if name is None else f"config.toml has no source {name!r}"
    raise usage_error(problem, f"give --source {' or '.join(sources)}, or add [log_sources.NAME] to config.toml")


def _counts(report: Report, *, dry_run: bool) -> Iterator[tuple[str, str]]:
    yield "readable" if dry_run else "taken", f"{report.taken} events, which give {report.lines} lines"
    yield "repeated", f"{report.repeated} ({'within the file' if dry_run else 'the log has them already'})"
    yield "ignored", f"{report.ignored} (about no patient, such as logins)"
    if report.unplaced:
        yield "without patient", unplaced_text(report)
    yield "refused", str(report.refused)


def preview(accesses: Sequence[Access], sources: Mapping[str, LogSource], empty: str) -> str:
    """Write a table of lines as they would be stored, with the times of the hospital that has these sources."""
    zone = zone_of(zone_name(sources))

    def cells(access: Access) -> list[str]:
        line = access.line
        when = time_cell(rfc3339(line.time_ms), zone)
        return [when, access.patient, line.who, line.name, access.role, line.act, line.what, line.purpose, line.outcome]

    titles = (f"TIME ({zone_title(zone)})", "PATIENT", "WHO", "NAME", "ROLE", "ACT", "WHAT", "PURPOSE", "OUTCOME")
    return table(titles, map(cells, accesses), empty)


# --- Tables of staff, patients and encounters -------------------------------------------------------------------------


_ROWS_MAX = 2_000_000
_BATCH_BYTES = 900_000
"""A node takes 1 MiB at once. Each batch rewrites the lists of its family names."""
_ANOTHER = EventError("number", "the hospital knows it with another name or birth date; see caretrace patient name")

_Refusals = dict[tuple[str, str], list[Any]]
"""For each element and reason: the number of rows, and where the first one is."""


class _StoredRows(msgspec.Struct):
    refused: list[str]
    shortened: list[str] = []


@click.command(
    "import",
    cls=Verb,
    example="caretrace officer import staff staff.csv --replace --node north\n"
    "caretrace officer import encounters stays.csv --column department=OE --dry-run --node north",
)
@click.argument("kind", type=click.Choice(list(KINDS)))
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--column", "columns", multiple=True, metavar="FIELD=TITLE", help="Name a column that is not recognised.")
@click.option(
    "--source", metavar="NAME", help="Read numbers and times like this source in config.toml.  [the only one]"
)
@click.option("--system", help="The system of patients' numbers.  [the source's, else patient_number_system]")
@click.option("--date-order", type=click.Choice(["dmy", "mdy"]), help="How to read 01/02/2026.  [the source's]")
@click.option("--replace", "replaces", is_flag=True, help="Remove all earlier staff, or all earlier encounters.")
@click.option("--dry-run", is_flag=True, help="Read the file and show its columns, but store nothing.")
@reading
def import_table(session: Session, kind: str, file: Path, columns: Sequence[str], **chosen: Any) -> Answer:
    """Store a table of the hospital's staff, patients or encounters, for the list of unusual accesses.

    It may be xlsx, or CSV with any separator and encoding, also packed with gzip. FILE may be a folder of such files.
    The command shows which columns it has recognised.
    A row replaces an earlier one about the same person or encounter. Exit code 1 if a row was refused.
    """
    if chosen["replaces"] and kind == "patients":
        raise usage_error("--replace is not for patients", "remove a patient with caretrace patient forget")
    source, refusals = _source_of_table(load_config(home_of_node(session), os.environ), chosen), _Refusals()
    found, rows, guess = _read_table(files_in(file), KINDS[kind], columns, source, refusals)
    if chosen["replaces"] and not rows:
        raise CareTraceError(
            FormError.code, f"{file.name} has no usable row, so nothing was replaced", exit_code=Exit.USAGE
        )
    stored = _send_rows(
        session, kind, [] if chosen["dry_run"] else _join_departments([*rows.values()]), replaces=chosen["replaces"]
    )
    places = defaultdict[str, list[str]](list)
    for where, row in rows.items():
        if isinstance(row, ListedPatient):
            places[row.number].append(where)
    for number in stored.refused:
        # If a number has two rows, the node has stored the first and refused the second.
        _refuse(refusals, where := places[number].pop(), _ANOTHER)
        del rows[where]
    listed = [[count, first, *why] for why, (count, first) in refusals.items()]
    refused, unused = sum(each[0] for each in listed), [each for each in KINDS[kind].titles if each not in found]
    fields = {"kind": kind, "dry_run": chosen["dry_run"], "columns": found, "rows": len(rows), "refused": refused}
    shown = {"readable" if chosen["dry_run"] else "stored": f"{len(rows)} rows", "refused": refused}
    shown |= {"columns": [f"{field}={title}" for field, title in found.items()], "no column for": unused or None}
    text = f"{facts(shown.items())}\n\n{table(('REFUSED', 'FIRST AT', 'FIELD', 'WHY'), listed, '')}".strip()
    fields["refusals"] = [dict(zip(("count", "first", "element", "reason"), each, strict=True)) for each in listed]
    fields["shortened"], note = len({*stored.shortened}), f"{guess}\n{_forms_note({*stored.shortened})}".strip()
    return Answer(fields, text, note, Exit.ERROR if refused else Exit.OK)


def _source_of_table(config: Config, chosen: dict[str, Any]) -> LogSource:
    """Return how numbers and times are read. Encounters count by the day, so a missing zone does not matter."""
    name, sources = chosen["source"], config.log_sources
    if name is not None and name not in sources:
        raise usage_error(f"config.toml has no source {name!r}", f"its sources: {', '.join(sources) or 'none'}")
    source = sources[name] if name else next(iter(sources.values())) if len(sources) == 1 else LogSource()
    system = chosen["system"] or source.system or config.patient_number_system
    zone = source.zone or zone_name(sources) or "UTC"
    return replace(source, system=system, zone=zone, date_order=chosen["date_order"] or source.date_order)


def named_columns(columns: Sequence[str], fields: Mapping[str, str]) -> dict[str, str]:
    """Read the values of ``--column``.

    Raises:
        CareTraceError: one names no field.
    """
    named = {field.strip().lower(): title for field, _, title in (each.partition("=") for each in columns)}
    if wrong := [field for field, title in named.items() if field not in fields or not title]:
        raise usage_error(f"--column {wrong[0]} is not FIELD=TITLE", f"the fields are {', '.join(fields)}")
    return named


def _read_table(
    files: Sequence[Path], kind: Kind, columns: Sequence[str], source: LogSource, refusals: _Refusals
) -> tuple[dict[str, str], dict[str, TableRow], str]:
    """Return the columns, the rows by their place, and notes on encodings, sheets and missing columns."""
    named = named_columns(columns, kind.titles)
    titles = {field: [named[field]] if field in named else each.split(",") for field, each in kind.titles.items()}
    rows, today = dict[str, TableRow](), datetime.fromtimestamp(time.time(), UTC).date()
    used, notes = dict[str, str](), list[str]()

    def take(name: str, part: Part) -> None:
        delivery = Delivery(part.read, source)
        found, read = read_fields(delivery.lines(), titles, kind.required)
        if missing := [field for field in named if field not in found]:
            raise HeaderError(f"the header has no column {named[missing[0]]}")
        if not found.keys() & {*kind.one_of}:
            raise HeaderError(f"no column was recognised for {' or '.join(kind.one_of)}", "use --column FIELD=TITLE")
        used.update(found)
        notes.extend(
            f"no column was recognised for {field}, so {result}. If there is one, give --column {field}=TITLE"
            for field, result in kind.without.items()
            if field not in found
        )
        for line, values in read:
            where = ", ".join(filter(None, (name, part.sheet, line)))
            try:
                if isinstance(values, EventError):
                    raise values
                rows[where] = kind.read(values, source, today)
            except EventError as error:
                _refuse(refusals, where, error)
            if len(rows) > _ROWS_MAX:
                raise FormError(f"it has more than {_ROWS_MAX} rows", "split the file")
        notes.append(delivery.guess)

    for file in files:
        try:
            notes.extend(read_parts(file, partial(take, str(file) if len(files) > 1 else "")))
        except FormError as error:
            raise unreadable(file, error) from None
    return used, rows, "\n".join(filter(None, dict.fromkeys(notes)))


def _refuse(refusals: _Refusals, where: str, error: EventError) -> None:
    refusals.setdefault((error.element, error.reason), [0, where])[0] += 1


def _join_departments(rows: Sequence[TableRow]) -> list[TableRow]:
    """Join the rows of one member of staff: tables have one for each department."""
    joined: dict[object, TableRow] = {}
    for at, row in enumerate(rows):
        if not isinstance(row, Employee):
            joined[at] = row
            continue
        before = joined.get(plain_id(row.id))
        earlier = before.departments if isinstance(before, Employee) else ()
        joined[plain_id(row.id)] = replace(row, departments=tuple(dict.fromkeys((*earlier, *row.departments))))
    return list(joined.values())


def _send_rows(session: Session, kind: str, rows: Sequence[TableRow], *, replaces: bool) -> _StoredRows:
    """Store rows. Return the node's answers as one."""
    refused, shortened, done = list[str](), list[str](), 0
    with Progress("stored", "rows") as progress:
        for batch in _batches(_by_birth(rows)):
            body = {kind: batch, "replace": kind if replaces and not done else ""}
            stored = session.node.post(f"{OFFICER}/tables", body, _StoredRows)
            refused += stored.refused
            shortened += stored.shortened
            progress.tell(done := done + len(batch), len(rows))
    return _StoredRows(refused, shortened)


def _by_birth(rows: Sequence[TableRow]) -> list[TableRow]:
    """Sort patients, so that the node writes each day's list of births once. Rows of one number keep their order."""
    born = {each.number: each.person.birth_date for each in reversed(rows) if isinstance(each, ListedPatient)}
    return sorted(rows, key=lambda each: born[each.number] if isinstance(each, ListedPatient) else "")


def _batches(rows: Sequence[TableRow]) -> Iterator[list[TableRow]]:
    batch, size_bytes = list[TableRow](), 0
    for row in rows:
        batch.append(row)
        if (size_bytes := size_bytes + len(msgspec.json.encode(row)) + 1) > _BATCH_BYTES:
            yield batch
            batch, size_bytes = [], 0
    if batch:
        yield batch
