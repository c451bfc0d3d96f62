"""``caretrace record export``: writes a patient's records to a folder."""

from pathlib import Path

import click

from caretrace.answers.record import Record
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Json, convert_response
from caretrace.client.lookup import find_did, resolve_id_prefix
from caretrace.client.many_reads import BatchRecordReader, RecordToRead
from caretrace.client.provisions import parse_category, parse_purpose
from caretrace.client.record_lists import gap_json_fields, has_transient_gap, list_records, wait_for_ehrs
from caretrace.client.session import Session
from caretrace.keys.did import encode_did
from caretrace.protocol.ids import IdKind
from cli.access_log import patient_auth_query
from cli.command import CliCommand, CommandResult
from cli.layout import format_table, printable
from cli.options import FOLDER, signing_command
from cli.progress import Progress
from cli.record_files import MissingRecord, add_file_extensions
from cli.summary import StatusMark, Summary, format_count


@click.command(
    "export",
    cls=CliCommand,
    example="caretrace record export --patient pia --category laboratory --purpose TREAT --as ben --out results "
    "--node south",
)
@click.option("--patient", "who", metavar="PATIENT", required=True, help="Name or DID.")
@click.option("--category", "categories", metavar="CODE", multiple=True, help="Only these records.  [all]")
@click.option("--purpose", "code", metavar="CODE", help="Purpose of use, such as TREAT.  [PATRQT for your own records]")
@click.option("--case", "case_id", metavar="CASE", help="In this emergency, which you have opened.")
@click.option("--as", "reader", metavar="NAME", help="Who reads.  [the only key in the wallet]")
@click.option("--out", metavar="FOLDER", type=FOLDER, required=True, help="Where to write them.")
@signing_command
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

    Of a corrected record, you get the newest version. Up to 64 records of a hospital share one permit. The patient's
    trail shows each record.
    """
    key, did = session.only_key(reader), find_did(session, who)
    if code is None and case_id is None and did == encode_did(key.did):
        code = "PATRQT"
    if (code is None) is (case_id is None):
        raise usage_error("choose --purpose or --case", "--purpose CODE, or --case CASE")
    named = set(map(parse_category, categories))
    query = patient_auth_query(session, key, did)
    wait_for_ehrs(session, did, **query)
    listed = list_records(session, did, **query)
    notes = printable("\n".join(listed.notes()))
    wanted = [
        RecordToRead(each.record, each.custodian)
        for each in convert_response(listed.records, list[Record])
        if each.newest == each.record
        and each.servable
        and (not named or named & set(each.categories or [each.category]))
    ]
    if not wanted:
        raise CareTraceError("record.not_found", "there is no such record of this patient that can be read", hint=notes)
    out.mkdir(mode=0o700, parents=True, exist_ok=True)
    case = resolve_id_prefix(session, IdKind.CASE, case_id) if case_id else None
    reads = BatchRecordReader(session, key, out.joinpath, parse_purpose(code) if code else "", case)
    came, rows, missing = list[Json](), list[list[object]](), dict[str, MissingRecord]()
    with Progress("fetched", "records") as progress:
        for record, read in add_file_extensions(out, reads.read(wanted)):
            came.append({"record": record} | read._asdict())
            if isinstance(read, MissingRecord):
                missing[record] = read
                rows.append([record, None, None, read.why])
            else:
                rows.append([record, read.file, read.bytes, "read"])
            progress.tell(len(came), len(wanted))
    text = format_table(["RECORD", "FILE", "BYTES", "OUTCOME"], rows, "no records")
    lacks = gap_json_fields(listed.gaps, listed.ehr_copies, is_withheld=listed.is_withheld)
    fields = {"out": str(out), "records": came, "missing": len(missing)} | lacks
    is_later = any(each.try_again for each in missing.values()) or has_transient_gap(listed.gaps)
    done = CommandResult(
        fields, text, notes, exit_code=Exit.UNREACHABLE if is_later else Exit.REFUSED if missing else Exit.OK
    )
    sentence = f"Wrote {len(came) - len(missing):,} of {format_count(len(came), 'record')} to {out}."
    failures = format_table(
        ["RECORD", "NOT READ, BECAUSE"], [[record, each.why] for record, each in missing.items()], ""
    )
    return done.with_summary(
        lambda: Summary(sentence, body=failures, mark=StatusMark.WARNING if notes else StatusMark.GOOD)
    )
