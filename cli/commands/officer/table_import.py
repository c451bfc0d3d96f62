"""``caretrace officer import``: imports a hospital's tables of staff, patients and encounters."""

import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, Literal

import click
import msgspec
from msgspec.structs import replace

from caretrace.answers.officer import StoredTables
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.session import Session
from caretrace.operations.access_log import STORE_TABLES
from cli.command import CliCommand, CommandResult
from cli.import_files import (
    TableInput,
    files_in,
    mrn_format_mismatch_warning,
    parse_column_options,
    read_file_or_sheets,
    unreadable_file_error,
)
from cli.layout import format_fields, format_table
from cli.options import encoding_option, with_read_only_session
from cli.progress import Progress
from cli.session import home_of_node, load_config_file_or_running
from cli.summary import StatusMark, format_count
from node.hospital.access_log.anomaly_rules import Employee, ListedPatient, normalise_user_id
from node.hospital.access_log.days import hospital_time_zone_name
from node.hospital.access_log.formats import KINDS, TableFormat, TableRow, read_table_fields
from node.hospital.access_log.ingest import InvalidAuditEventError, TableHeaderError, UnreadableInputError
from node.settings.config import Config, LogSourceSettings

_ROWS_MAX = 2_000_000
_BATCH_BYTES = 900_000
"""A node takes 1 MiB at once. Each batch rewrites the lists of its family names."""
_ANOTHER = InvalidAuditEventError(
    "number", "the hospital knows it with another name or birth date; see caretrace patient name"
)

_Refusals = dict[tuple[str, str], list[Any]]
"""For each element and reason: the number of rows, and where the first one is."""


@click.command(
    "import",
    cls=CliCommand,
    example="caretrace officer import staff staff.csv --replace --node north\n"
    "caretrace officer import encounters stays.csv --column department=OE --dry-run --node north",
)
@click.argument("kind", type=click.Choice(list(KINDS)))
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--column", "columns", multiple=True, metavar="FIELD=TITLE", help="Name a column that is not recognised.")
@click.option("--source", metavar="NAME", help="Read MRNs and times like this source in config.toml.  [the only one]")
@click.option("--system", help="Identifier system of the MRNs.  [the source's, else patient_number_system]")
@click.option("--date-order", type=click.Choice(["dmy", "mdy"]), help="How to read 01/02/2026.  [the source's]")
@encoding_option
@click.option("--replace", "replaces", is_flag=True, help="Remove all earlier staff, or all earlier encounters.")
@click.option("--dry-run", is_flag=True, help="Read the file and show its columns, but store nothing.")
@with_read_only_session
def import_table(
    session: Session, kind: str, file: Path, columns: Sequence[str], replaces: bool, dry_run: bool, **chosen: Any
) -> CommandResult:
    """Store a table of the hospital's staff, patients or encounters, for the list of unusual accesses.

    It may be xlsx, or CSV with any separator, also packed with gzip. FILE may be a folder of such files.
    The command shows which columns it has recognised.
    A row replaces an earlier one about the same person or encounter. Exit code 1 if a row was refused.
    """
    if replaces and kind == "patients":
        raise usage_error(
            "--replace cannot replace the patient table", "remove a patient with caretrace patient forget"
        )
    source = _source_of_table(load_config_file_or_running(home_of_node(session)), **chosen)
    refusals = _Refusals()
    found, rows, notes = _read_table(files_in(file), KINDS[kind], columns, source, refusals)
    if replaces and not rows:
        raise CareTraceError(
            UnreadableInputError.code, f"{file.name} has no usable row, so nothing was replaced", exit_code=Exit.USAGE
        )
    stored = _send_rows(session, kind, [] if dry_run else _join_departments([*rows.values()]), replaces=replaces)
    places = defaultdict[str, list[str]](list)
    for where, row in rows.items():
        if isinstance(row, ListedPatient):
            places[row.number].append(where)
    for number in stored.refused:
        # If an MRN has two rows, the node has stored the first and refused the second.
        _refuse(refusals, where := places[number].pop(), _ANOTHER)
        del rows[where]
    listed = [[count, first, *why] for why, (count, first) in refusals.items()]
    refused = sum(count for count, _ in refusals.values())
    unused = [each for each in KINDS[kind].titles if each not in found]
    fields = {"kind": kind, "dry_run": dry_run, "columns": found, "rows": len(rows), "refused": refused}
    shown = {"readable" if dry_run else "stored": f"{len(rows)} rows", "refused": refused}
    shown |= {"columns": [f"{field}={title}" for field, title in found.items()], "no column for": unused or None}
    text = (
        f"{format_fields(shown.items())}\n\n{format_table(('REFUSED', 'FIRST AT', 'FIELD', 'WHY'), listed, '')}".strip()
    )
    fields["refusals"] = [dict(zip(("count", "first", "element", "reason"), each, strict=True)) for each in listed]
    fields["shortened"] = len({*stored.shortened})
    note = f"{notes}\n{mrn_format_mismatch_warning({*stored.shortened})}".strip()
    sentence = f"{'Would store' if dry_run else 'Stored'} {len(rows):,} of {format_count(len(rows) + refused, 'row')}."
    return CommandResult(fields, text, note, Exit.ERROR if refused else Exit.OK).with_heading(sentence, StatusMark.GOOD)


def _source_of_table(
    config: Config, source: str | None, system: str | None, date_order: Literal["dmy", "mdy"] | None, encoding: str
) -> LogSourceSettings:
    """Return how MRNs and times are read. Encounters count by the day, so a missing zone does not matter."""
    sources = config.log_sources
    if source is not None and source not in sources:
        raise usage_error(f"config.toml has no source {source!r}", f"its sources: {', '.join(sources) or 'none'}")
    if source:
        usual = sources[source]
    elif len(sources) == 1:
        usual = next(iter(sources.values()))
    else:
        usual = LogSourceSettings()
    system = system or usual.system or config.patient_number_system
    zone = usual.zone or hospital_time_zone_name(sources) or "UTC"
    return replace(
        usual, system=system, zone=zone, date_order=date_order or usual.date_order, encoding=encoding or usual.encoding
    )


def _read_table(
    files: Sequence[Path], kind: TableFormat, columns: Sequence[str], source: LogSourceSettings, refusals: _Refusals
) -> tuple[dict[str, str], dict[str, TableRow], str]:
    """Return the columns, the rows by their place, and notes on sheets and missing columns."""
    named = parse_column_options(columns, kind.titles)
    rows = dict[str, TableRow]()
    today = datetime.fromtimestamp(time.time(), UTC).date()
    used = dict[str, str]()
    notes = list[str]()

    def take(name: str, part: TableInput) -> None:
        found, read = read_table_fields(part.read, source.encoding, kind.titles, named, kind.required)
        if not found.keys() & {*kind.one_of}:
            raise TableHeaderError(
                f"no column was recognised for {' or '.join(kind.one_of)}", "use --column FIELD=TITLE"
            )
        used.update(found)
        notes.extend(
            f"no column was recognised for {field}, so {result}. If there is one, give --column {field}=TITLE"
            for field, result in kind.without.items()
            if field not in found
        )
        for line, values in read:
            where = ", ".join(filter(None, (name, part.sheet, line)))
            try:
                if isinstance(values, InvalidAuditEventError):
                    raise values
                rows[where] = kind.read(values, source, today)
            except InvalidAuditEventError as error:
                _refuse(refusals, where, error)
            if len(rows) > _ROWS_MAX:
                raise UnreadableInputError(f"it has more than {_ROWS_MAX} rows", "split the file")

    for file in files:
        try:
            notes.extend(read_file_or_sheets(file, partial(take, str(file) if len(files) > 1 else "")))
        except UnreadableInputError as error:
            raise unreadable_file_error(file, error) from None
    return used, rows, "\n".join(filter(None, dict.fromkeys(notes)))


def _refuse(refusals: _Refusals, where: str, error: InvalidAuditEventError) -> None:
    refusals.setdefault((error.element, error.reason), [0, where])[0] += 1


def _join_departments(rows: Sequence[TableRow]) -> list[TableRow]:
    """Join the rows of one member of staff: tables have one for each department."""
    joined: dict[object, TableRow] = {}
    for at, row in enumerate(rows):
        if not isinstance(row, Employee):
            joined[at] = row
            continue
        before = joined.get(normalise_user_id(row.id))
        earlier = before.departments if isinstance(before, Employee) else ()
        joined[normalise_user_id(row.id)] = replace(row, departments=tuple(dict.fromkeys((*earlier, *row.departments))))
    return list(joined.values())


def _send_rows(session: Session, kind: str, rows: Sequence[TableRow], *, replaces: bool) -> StoredTables:
    """Store rows. Return the node's responses, merged."""
    refused = list[str]()
    shortened = list[str]()
    done = 0
    with Progress("stored", "rows") as progress:
        for batch in _batches(_by_birth(rows)):
            # Only the first batch replaces, or each would remove the one before it.
            body = {kind: batch, "replace": kind if replaces and not done else ""}
            stored = session.node.post(STORE_TABLES.path(), body, StoredTables)
            refused += stored.refused
            shortened += stored.shortened
            progress.tell(done := done + len(batch), len(rows))
    return StoredTables(refused=refused, shortened=shortened)


def _by_birth(rows: Sequence[TableRow]) -> list[TableRow]:
    """Sort patients, so that the node writes each day's list of births once. Rows of one MRN keep their order."""
    born = {each.number: each.person.birth_date for each in reversed(rows) if isinstance(each, ListedPatient)}
    return sorted(rows, key=lambda each: born[each.number] if isinstance(each, ListedPatient) else "")


def _batches(rows: Sequence[TableRow]) -> Iterator[list[TableRow]]:
    batch = list[TableRow]()
    size_bytes = 0
    for row in rows:
        batch.append(row)
        if (size_bytes := size_bytes + len(msgspec.json.encode(row)) + 1) > _BATCH_BYTES:
            yield batch
            batch = []
            size_bytes = 0
    if batch:
        yield batch
