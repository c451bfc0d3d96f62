"""``caretrace audit source``: inspects an exported audit log, and proposes settings for its log source."""

import json
import os
import time
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, Literal, cast

import click
import msgspec
from msgspec.structs import replace

from caretrace.client.errors import Exit, usage_error
from caretrace.client.session import Session
from cli.command import CliCommand, CommandResult
from cli.commands.audit.log_import import format_entry_preview, format_refused_events
from cli.import_files import TableInput, files_in, parse_column_options, read_file_or_sheets, unreadable_file_error
from cli.options import encoding_option, with_read_only_session
from cli.session import home_of_node
from cli.summary import format_count
from node.hospital.access_log.days import hospital_time_zone_name
from node.hospital.access_log.entries import Access
from node.hospital.access_log.formats import LOG_TITLES, AuditFileReader, read_table_fields
from node.hospital.access_log.ingest import (
    NOT_A_DATE,
    AuditEventIngester,
    Report,
    TableHeaderError,
    UnreadableInputError,
)
from node.settings.config import LogColumn, LogSourceSettings, parse_config
from node.settings.home import load_config

_EVENTS_TRIED = 2000
_LINES_SHOWN = 5


@click.command(
    "source",
    cls=CliCommand,
    example="caretrace audit source ehr access-log.xlsx --node north\n"
    "caretrace audit source ehr access-log.csv --column who=KENNUNG --zone Europe/Berlin --write --node north",
)
@click.argument("name")
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--column", "columns", multiple=True, metavar="FIELD=TITLE", help="Name a column that is not recognised.")
@click.option("--system", help="Identifier system of the MRNs.  [patient_number_system]")
@click.option("--zone", help="The time zone of local times, such as Europe/Berlin.  [that of your other sources]")
@click.option("--date-order", type=click.Choice(["dmy", "mdy", "ymd"]), help="How to read 01/02/2026.")
@encoding_option
@click.option("--write", is_flag=True, help="Add the settings to config.toml, unless an event was refused.")
@with_read_only_session
def suggest_log_source_settings(
    session: Session,
    name: str,
    file: Path,
    columns: Sequence[str],
    system: str | None,
    zone: str | None,
    date_order: Literal["dmy", "mdy", "ymd"] | None,
    encoding: str,
    write: bool,
) -> CommandResult:
    """Propose the settings of a new source NAME of the access log, from a FILE that it has written.

    The command recognises usual English and German column titles, tries the first 2000 events, and previews some. It
    stores no entry. Exit code 1 if the settings do not read them all.
    """
    home = home_of_node(session)
    file = files_in(file)[0]
    config = load_config(home, os.environ)
    if name in config.log_sources:
        raise usage_error(f"config.toml has the source {name!r} already", "change it there, or choose another name")
    source = LogSourceSettings(
        system=system or config.patient_number_system,
        zone=zone or hospital_time_zone_name(config.log_sources),
        date_order=date_order or "",
        encoding=encoding,
    )
    before = home.config_file.read_bytes()
    parse_config(before + _as_toml(name, source).encode(), {})
    try:
        source = replace(source, columns=_columns_of(file, source, parse_column_options(columns, LOG_TITLES)))
        source, report, accesses, notes = _tried(file, name, source)
    except UnreadableInputError as error:
        raise unreadable_file_error(file, error) from None
    settings = _as_toml(name, source)
    is_written = write and bool(report.lines) and not report.refused
    if is_written:
        with home.config_file.open("ab") as opened:
            opened.write(settings.encode())
    lines = format_entry_preview(
        accesses[:_LINES_SHOWN], {**config.log_sources, name: source}, "No event of this file gives an entry."
    )
    if is_written:
        step = f"Added to {home.config_file}. Restart the node, and run: caretrace audit import FILE --source {name}"
    elif report.refused or not report.lines:
        step = "Nothing was written. Give --system, --zone, --date-order or --column as the reasons say."
    else:
        step = "Nothing was written. If these entries are right, repeat the command with --write."
    fields = {"source": name, "settings": settings.strip(), "written": is_written, **msgspec.to_builtins(report)}
    text = "\n\n".join(filter(None, (settings.strip(), lines, format_refused_events(report), step)))
    return CommandResult(
        fields, text, "\n".join(notes), exit_code=Exit.OK if report.lines and not report.refused else Exit.ERROR
    ).with_sentence(
        f"These settings read {format_count(report.lines, 'entry', 'entries')} from {file.name}.", body=text
    )


def _columns_of(
    file: Path, source: LogSourceSettings, named: Mapping[str, str]
) -> dict[LogColumn, str | tuple[str, ...]]:
    """Return the columns of a table; none if the file has FHIR or ATNA events."""
    headers = list[dict[str, str]]()

    def take_header(part: TableInput) -> None:
        headers.append(read_table_fields(part.read, source.encoding, LOG_TITLES, named, ("patient", "who"))[0])

    try:
        _sample(file, "", source)
    except TableHeaderError:
        read_file_or_sheets(file, take_header)
    if not headers:
        return {}
    found: dict[str, Any] = headers[0]
    if not (time_columns := tuple(found.pop(each) for each in ("date", "time") if each in found)):
        raise UnreadableInputError("no column was recognised for the time", "name it with --column time=TITLE")
    # A title such as "User name" may be the login or the person's name. Without another login, it is the login.
    if found.get("name") == found["who"]:
        del found["name"]
    return cast("dict[LogColumn, Any]", {"time": time_columns if len(time_columns) > 1 else time_columns[0]} | found)


def _tried(
    file: Path, name: str, source: LogSourceSettings
) -> tuple[LogSourceSettings, Report, list[Access], list[str]]:
    """Read the first events. If only one order reads all dates, the source gets it: later days may be unclear."""
    report, accesses, notes = _sample(file, name, source)
    if not source.date_order:
        tried = ((each, *_sample(file, name, each)) for each in (replace(source, date_order=o) for o in ("dmy", "mdy")))
        # A date in the future is refused, and that would make a guess look like a fact.
        fitting = [each for each in tried if not any(one.reason == NOT_A_DATE for one in each[1].refusals)]
        if len(fitting) == 1:
            return fitting[0]
    return source, report, accesses, notes


def _sample(file: Path, name: str, source: LogSourceSettings) -> tuple[Report, list[Access], list[str]]:
    accesses = list[Access]()

    def keep(some: Sequence[Access]) -> list[bool]:
        accesses.extend(some)
        return [True] * len(some)

    intake = AuditEventIngester(name, keep, lambda: round(time.time() * 1000))
    notes = read_file_or_sheets(
        file, lambda part: intake.ingest(islice(AuditFileReader(part.read, source), _EVENTS_TRIED))
    )
    return intake.report, accesses, notes


def _as_toml(name: str, source: LogSourceSettings) -> str:
    """Format a log source as a TOML table. JSON strings and arrays are valid TOML."""
    written = partial(json.dumps, ensure_ascii=False)
    keys = ("system", "zone", "date_order", "encoding")
    lines = [f"{key} = {written(value)}" for key in keys if (value := getattr(source, key))]
    if columns := ", ".join(f"{field} = {written(title)}" for field, title in source.columns.items()):
        lines.append(f"columns = {{ {columns} }}")
    return "\n".join(["", f"[log_sources.{name if name.isalnum() else written(name)}]", *lines, ""])
