"""``caretrace audit import``: imports the audit logs of the hospital's systems into its access log."""

import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from itertools import accumulate
from pathlib import Path

import click
import msgspec

from caretrace.answers.access_log import KnownOwners, StoredLines
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.session import Session
from caretrace.client.times import rfc3339_from_ms
from cli.command import CliCommand, CommandResult
from cli.import_files import (
    TableInput,
    digest_of,
    files_in,
    mrn_format_mismatch_warning,
    read_file_or_sheets,
    unreadable_file_error,
)
from cli.layout import format_fields, format_table
from cli.local_time import format_time_cell, format_zone_for_heading
from cli.options import encoding_option, with_read_only_session
from cli.progress import Progress
from cli.session import home_of_node, load_config_file_or_running
from cli.summary import StatusMark, format_count
from node.hospital.access_log.days import hospital_time_zone_name, time_zone_by_name
from node.hospital.access_log.entries import Access, ImportedFile
from node.hospital.access_log.formats import AuditFileReader
from node.hospital.access_log.ingest import (
    LINES,
    OWNERS,
    UNPLACED,
    AuditEventIngester,
    Batch,
    OwnersQuestion,
    Report,
    UnreadableInputError,
    format_unmatched_counts,
    merge_ingest_report,
    sanitise_text,
)
from node.settings.config import Config, LogSourceSettings

# --- Logs of accesses -------------------------------------------------------------------------------------------------


_DEFAULT_SOURCE = "ehr"
_SHOWN_LINES = 10
_SHOWN_MRNS = 5


@dataclass(kw_only=True)
class _EntrySender:
    """Sends access events to the node, and counts the results.

    If the node fails in a dry run, it sets ``failure`` and continues.
    """

    session: Session
    source: str
    dry_run: bool
    # The first entries, for the preview of a dry run.
    first: list[Access] = field(default_factory=list)
    # MRNs that the log knows in another form.
    shortened: set[str] = field(default_factory=set)
    unknown_mrns: Counter[str] = field(default_factory=Counter)
    has_checked_mrns: bool = True
    # How many entries the log had already.
    known: int = 0
    failure: str = ""

    def send(self, accesses: Sequence[Access], file: ImportedFile) -> list[bool]:
        self.first += accesses[: _SHOWN_LINES - len(self.first)]
        stored = self._post(
            LINES, Batch(list(accesses), self.dry_run, file), StoredLines(new=[True] * len(accesses), shortened=[])
        )
        self.known += stored.new.count(False)
        self.shortened.update(stored.shortened)
        self.has_checked_mrns &= stored.unknown is not None
        unknown = set(stored.unknown or ())
        self.unknown_mrns.update(each.patient for each in accesses if each.patient in unknown)
        return [self.dry_run or is_new for is_new in stored.new]

    def owners(self, names: Sequence[str]) -> dict[str, str]:
        return self._post(OWNERS, OwnersQuestion(self.source, list(names)), KnownOwners(owners={})).owners

    def _post[T](self, path: str, body: object, without_node: T) -> T:
        try:
            return without_node if self.failure else self.session.node.post(path, body, type(without_node))
        except CareTraceError as error:
            if not self.dry_run:
                raise
            self.failure = f"The entries were not compared with the log: {error}"
            return without_node


@click.command(
    "import",
    cls=CliCommand,
    example="caretrace audit import events.ndjson --node north\n"
    "caretrace audit import access-log.csv --source ehr --dry-run --node north",
)
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--source", metavar="NAME", help="The system that wrote it, as named in config.toml.  [the only one]")
@encoding_option
@click.option("--dry-run", is_flag=True, help="Show the first entries and how many are new, but store nothing.")
@with_read_only_session
def import_ehr_audit_log(
    session: Session, file: Path, source: str | None, encoding: str, dry_run: bool
) -> CommandResult:
    """Import an audit log of the hospital's EHR into the access log.

    The file may have FHIR AuditEvents (JSON, NDJSON or XML), ATNA messages, or a table (CSV or xlsx), and may be packed
    with gzip. FILE may be a folder of such files. A table needs its columns in [log_sources] of config.toml, which
    caretrace audit source proposes. Entries cannot be removed, so try --dry-run first.
    Importing a file again adds nothing twice. Exit code 1 if an event was refused; all others are stored.
    """
    config = load_config_file_or_running(home_of_node(session))
    name, settings = _choose_source(config, source)
    sender = _EntrySender(session=session, source=name, dry_run=dry_run)
    report, notes, failed = _read_log(files_in(file), settings, encoding, sender)
    fields = {"source": name, "dry_run": dry_run, **msgspec.to_builtins(report), "encoding_guessed": False}
    fields |= {"shortened": len(sender.shortened), "known_lines": None if sender.failure else sender.known}
    fields["unknown_mrns"] = dict(sender.unknown_mrns) if sender.has_checked_mrns else None
    parts = [format_fields([("source", name), *_counts(report, dry_run=dry_run)])]
    if dry_run:
        known = sender.failure or f"The log has {sender.known} of these {report.lines} entries already."
        parts.append(format_entry_preview(sender.first, config.log_sources, "the file has no entries"))
        parts.append(f"{known}\nNothing was stored: this was a dry run.")
    parts.append(format_refused_events(report))
    notes += [f"{count} of the events have {warning}" for warning, count in report.doubts.items()]
    if unplaced := sum(report.unplaced.values()):
        notes.append(f"no patient will see {unplaced} of the events: {UNPLACED}. Let the source name the patient.")
    if sender.unknown_mrns:
        notes.append(_unknown_mrns_warning(sender.unknown_mrns))
    if not (sender.has_checked_mrns or sender.failure):
        notes.append("the node cannot tell now which of these MRNs it knows")
    if failed:
        exit_code = Exit.USAGE
    elif report.refused:
        exit_code = Exit.ERROR
    else:
        exit_code = Exit.OK
    note = "\n".join(filter(None, [*dict.fromkeys(notes), mrn_format_mismatch_warning(sender.shortened), *failed]))
    sentence = (
        f"{'Dry run: read' if dry_run else 'Imported'} {format_count(report.lines, 'entry', 'entries')} from {file}."
    )
    return CommandResult(
        fields | {"unreadable": failed}, "\n\n".join(filter(None, parts)), note, exit_code
    ).with_heading(sentence, StatusMark.GOOD)


def _unknown_mrns_warning(counts: Counter[str]) -> str:
    shown = ", ".join(mrn for mrn, _ in counts.most_common(_SHOWN_MRNS))
    if len(counts) > _SHOWN_MRNS:
        shown += f", and {len(counts) - _SHOWN_MRNS:,} more (see --json)"
    return (
        f"{format_count(counts.total(), 'entry has', 'entries have')} an MRN that this node does not know: {shown}. "
        "The log keeps such entries without the patient's name. Check the MRNs and their system, or add the patients: "
        "caretrace officer import patients"
    )


def format_refused_events(report: Report) -> str:
    """Format the reasons why events were refused as a table; empty if none was."""
    rows = [[each.count, each.first, each.element, each.value, each.reason] for each in report.refusals]
    return format_table(("REFUSED", "FIRST AT", "ELEMENT", "VALUE", "WHY"), rows, "")


def _read_log(
    files: Sequence[Path], settings: LogSourceSettings, encoding: str, sender: _EntrySender
) -> tuple[Report, list[str], list[str]]:
    """Pass the accesses of some files to the node. Return the report, notes, and why files could not be read.

    Raises:
        CareTraceError: the only file cannot be read to its end, or the node fails.
    """
    report = Report()
    notes = list[str]()
    failed = list[str]()
    as_stated = msgspec.structs.replace(settings, encoding=encoding or settings.encoding)
    sizes = [each.stat().st_size for each in files]
    with Progress("read", "KiB") as progress:

        def take(file: Path, digest: bytes, before: int, part: TableInput) -> None:
            def counting(accesses: Sequence[Access]) -> Sequence[bool]:
                progress.tell((before + part.position()) >> 10, sum(sizes) >> 10)
                return sender.send(accesses, imported)

            # With other settings a file gives other entries, so it is another delivery.
            key = sha256(msgspec.json.encode([digest, part.sheet, sender.source, settings])).digest()
            # A delivery's number has 48 bits, and is never 0.
            imported = ImportedFile(int.from_bytes(key[:6]) or 1, sanitise_text(f"{file.name} {part.sheet}"))
            intake = AuditEventIngester(sender.source, counting, lambda: round(time.time() * 1000), sender.owners)
            try:
                intake.ingest(AuditFileReader(part.read, as_stated))
            finally:
                merge_ingest_report(report, intake.report, imported.name if len(files) > 1 else part.sheet)

        for file, before in zip(files, accumulate(sizes, initial=0), strict=False):
            try:
                notes.extend(read_file_or_sheets(file, partial(take, file, digest_of(file), before)))
            except UnreadableInputError as error:
                if len(files) == 1:
                    hint = "correct it and import it again: the events before this place are not added twice"
                    hint = "; ".join(filter(None, (error.hint, hint * bool(report.taken or report.repeated))))
                    raise unreadable_file_error(file, error, hint, msgspec.to_builtins(report)) from None
                # One stray file must not keep the later ones out of the log.
                failed.append(f"{file.name} was not read to its end: {error}; {error.hint}".removesuffix("; "))
    return report, notes, failed


def _choose_source(config: Config, name: str | None) -> tuple[str, LogSourceSettings]:
    """Return a configured log source. Under a mistyped name, all entries would be added a second time."""
    sources = config.log_sources or {_DEFAULT_SOURCE: LogSourceSettings()}
    if name is None and len(sources) == 1:
        return next(iter(sources.items()))
    if name is not None and (name in sources or name in config.gateway.programs):
        return name, sources.get(name, LogSourceSettings())
    problem = "config.toml has several sources" if name is None else f"config.toml has no source {name!r}"
    raise usage_error(problem, f"give --source {' or '.join(sources)}, or add [log_sources.NAME] to config.toml")


def _counts(report: Report, *, dry_run: bool) -> Iterator[tuple[str, str]]:
    yield "readable" if dry_run else "taken", f"{report.taken} events, which give {report.lines} entries"
    yield "repeated", f"{report.repeated} ({'within the file' if dry_run else 'the log has them already'})"
    yield "ignored", f"{report.ignored} (about no patient, such as logins)"
    if report.unplaced:
        yield "without patient", format_unmatched_counts(report)
    yield "refused", str(report.refused)


def format_entry_preview(accesses: Sequence[Access], sources: Mapping[str, LogSourceSettings], empty: str) -> str:
    """Format access log entries as they would be stored, in the time zone of the log sources."""
    zone = time_zone_by_name(hospital_time_zone_name(sources))

    def cells(access: Access) -> list[str]:
        line = access.line
        when = format_time_cell(rfc3339_from_ms(line.time_ms), zone)
        return [when, access.patient, line.who, line.name, access.role, line.act, line.what, line.purpose, line.outcome]

    titles = (
        f"TIME ({format_zone_for_heading(zone)})",
        "PATIENT",
        "WHO",
        "NAME",
        "ROLE",
        "ACT",
        "WHAT",
        "PURPOSE",
        "OUTCOME",
    )
    return format_table(titles, map(cells, accesses), empty)
