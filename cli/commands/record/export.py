"""``caretrace record export``: writes a patient's records to a folder."""

from dataclasses import asdict
from pathlib import Path

import click
import msgspec

from caretrace.answers.record import Record
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.lookup import call_operation, find_did, resolve_id_prefix
from caretrace.client.many_reads import BatchRecordReader, RecordToRead, Result
from caretrace.client.matched_charts import not_permitted_gap
from caretrace.client.provisions import parse_category, parse_purpose
from caretrace.client.record_lists import (
    gap_json_fields,
    has_transient_gap,
)
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.keys.did import encode_did
from caretrace.operations.emergency import EMERGENCIES, EmergenciesQuestion
from caretrace.protocol.ids import IdKind
from cli.command import CliCommand, CommandResult
from cli.commands.record.options import find_reader_key
from cli.commands.record.selection import RecordSelection, select_records
from cli.layout import format_table, short_id
from cli.options import FOLDER, with_signing_session
from cli.progress import Progress
from cli.record_files import FailedRecordFetch, RecordFile, add_file_extensions, list_file_names
from cli.summary import StatusMark, Summary, format_count


@click.command(
    "export",
    cls=CliCommand,
    example="caretrace record export --patient pia --category laboratory --purpose TREAT --as ben --out results "
    "--node south",
)
@click.option("--patient", "who", metavar="PATIENT", required=True, help="Name, DID or MRN.")
@click.option("--category", "categories", metavar="CODE", multiple=True, help="Only these records.  [all]")
@click.option("--purpose", "code", metavar="CODE", help="Purpose of use, such as TREAT.  [PATRQT for your own records]")
@click.option("--case", "case_id", metavar="CASE", help="In this emergency, which you have opened.")
@click.option("--as", "reader", metavar="NAME", help="Who reads.  [the only key; without a purpose, the patient]")
@click.option("--out", metavar="FOLDER", type=FOLDER, required=True, help="Where to write them.")
@with_signing_session
def export_records(
    session: Session,
    who: str,
    categories: tuple[str, ...],
    code: str | None,
    case_id: str | None,
    reader: str | None,
    out: Path,
) -> CommandResult:
    """Read all records of a patient that you may read, and write each to a file.

    Of a corrected record, you get the newest version. Many records of a hospital share one transaction. The patient's
    trail shows each record. Clinicians also get the matched charts, each under its own permission.

    Each file has its record's id. The file names.txt lists what senders have called the documents.

    If your permission covers only a part of the chart, a note says which. If it covers nothing of a --category, you
    get the rest, and the exit code is 4.
    """
    key = find_reader_key(session, reader, who, has_reason=bool(code or case_id))
    did = find_did(session, who)
    if code is None and case_id is None and did == encode_did(key.did):
        code = "PATRQT"
    if (code is None) is (case_id is None):
        raise usage_error("choose --purpose or --case", "--purpose CODE, or --case CASE")
    purpose = parse_purpose(code) if code else ""
    selection = select_records(session, key, did, set(map(parse_category, categories)), purpose)
    if not selection.charts:
        raise selection.empty_error()
    out.mkdir(mode=0o700, parents=True, exist_ok=True)
    case = resolve_id_prefix(session, IdKind.CASE, case_id) if case_id else None
    results = dict[str, RecordFile | FailedRecordFetch]()
    for chart, records in selection.charts.items():
        # An emergency covers one chart, so a matched chart needs its own.
        own_case = _find_open_case(session, key, chart) if case and chart != did else case
        reads = BatchRecordReader(session, key, out.joinpath, purpose, own_case)
        read = _fetch_records(reads, records) if code or own_case else {}
        read = {record: each for record, each in read.items() if not _is_raw_message(each)}
        # A matched chart of which nothing may be read is one gap, and not a failure for each record.
        if chart != did and all(
            isinstance(each, CareTraceError) and each.code == "consent.denied" for each in read.values()
        ):
            selection.listed.gaps.extend(map(not_permitted_gap, sorted({each.custodian for each in records})))
        else:
            results.update(add_file_extensions(out, read.items()))
    list_file_names(out, (each for each in results.values() if isinstance(each, RecordFile)))
    return _export_result(results, selection, out)


def _is_raw_message(result: Result) -> bool:
    """A refused HL7 v2 message is no failure: the export has the records converted from them."""
    return isinstance(result, CareTraceError) and result.code == "record.raw_message"


def _find_open_case(session: Session, key: Key, chart: str) -> str | None:
    page, _ = call_operation(session, EMERGENCIES, EmergenciesQuestion(practitioner=encode_did(key.did)))
    return next((each.case for each in page.cases if each.patient == chart and each.permits), None)


def _fetch_records(reads: BatchRecordReader, records: list[Record]) -> dict[str, Result]:
    wanted = [RecordToRead(each.record, each.custodian) for each in records]
    results = {}
    with Progress("fetched", "records") as progress:
        for record, read in reads.read(wanted):
            results[record] = read
            progress.tell(len(results), len(wanted))
    return results


def _describe_outdated_files(selection: RecordSelection, out: Path) -> list[str]:
    """Warn of the versions that an earlier export has left in the folder. Only its owner may delete them."""
    records = (record for chart in selection.charts.values() for record in chart)
    outdated = {version for each in records for version in each.versions if version != each.newest}
    return [
        f"Do not rely on {path} from an earlier export: its record was corrected or withdrawn."
        for path in sorted(out.iterdir())
        if path.stem in outdated
    ]


def _export_result(
    results: dict[str, RecordFile | FailedRecordFetch], selection: RecordSelection, out: Path
) -> CommandResult:
    listed = selection.listed
    withdrawn = [record for record, read in results.items() if isinstance(read, RecordFile) and read.withdrawn]
    warnings = [f"{record} is withdrawn as entered in error." for record in withdrawn]
    notes = "\n".join([*selection.notes(), *warnings, *_describe_outdated_files(selection, out)])
    came = [{"record": record} | asdict(read) for record, read in results.items()]
    unread = {record: read for record, read in results.items() if isinstance(read, FailedRecordFetch)}
    # A withdrawn record has its row, so that a program can remove its copy. But the export does not lack it.
    missing = {record: read for record, read in unread.items() if not read.why.startswith("record.misfiled:")}
    rows: list[list[object]] = [
        [record, None, None, read.why]
        if isinstance(read, FailedRecordFetch)
        else [record, read.file, read.bytes, "read"]
        for record, read in results.items()
    ]
    text = format_table(["RECORD", "FILE", "BYTES", "OUTCOME"], rows, "no records")
    gaps = gap_json_fields(listed.gaps, listed.ehr_copies, is_withheld=listed.is_withheld)
    fields = {"out": str(out), "records": came, "missing": len(missing)} | gaps
    if selection.describe_limits():
        fields |= {"limited_access": msgspec.to_builtins(listed.limits), "not_granted": selection.not_granted}
    is_later = any(each.try_again for each in missing.values()) or has_transient_gap(listed.gaps)
    if is_later:
        exit_code = Exit.UNREACHABLE
    elif missing or selection.refusal:
        exit_code = Exit.REFUSED
    else:
        exit_code = Exit.OK
    done = CommandResult(fields, text, notes, exit_code=exit_code)
    sentence = f"Wrote {len(came) - len(unread):,} of {format_count(len(came), 'record')} to {out}."
    failures = format_table(
        ["RECORD", "NOT READ, BECAUSE"], [[record, each.why] for record, each in unread.items()], ""
    )
    written = [each for each in results.values() if isinstance(each, RecordFile)]
    named = [[f"{short_id(each.file)}*{Path(each.file).suffix}", each.name] for each in written if each.name]
    if named and (unnamed := len(written) - len(named)):
        named.append([f"and {unnamed:,} more", "without a name"])
    body = "\n\n".join(filter(None, (format_table(["FILE", "NAME"], named, ""), failures)))
    return done.with_summary(
        lambda: Summary(sentence, body=body, mark=StatusMark.WARNING if notes else StatusMark.GOOD)
    )
