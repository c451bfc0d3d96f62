"""``caretrace record export``: writes a patient's records to a folder."""

from pathlib import Path

import click

from caretrace.answers.record import Record
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import convert_response
from caretrace.client.lookup import call_operation, fetch_person, find_did, resolve_id_prefix
from caretrace.client.many_reads import BatchRecordReader, RecordToRead, Result
from caretrace.client.matched_charts import list_matched_charts, not_permitted_gap
from caretrace.client.own_charts import list_with_activated
from caretrace.client.provisions import parse_category, parse_purpose
from caretrace.client.record_lists import (
    RecordListing,
    gap_json_fields,
    has_transient_gap,
    list_records,
    wait_for_ehr_sync,
)
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.keys.did import encode_did
from caretrace.operations.emergency import EMERGENCIES, EmergenciesQuestion
from caretrace.protocol.codes import CLAIM_PURPOSE
from caretrace.protocol.ids import IdKind
from cli.access_log import build_listing_auth_query
from cli.command import CliCommand, CommandResult
from cli.layout import format_table, printable
from cli.options import FOLDER, with_signing_session
from cli.progress import Progress
from cli.record_files import FailedRecordFetch, RecordFile, add_file_extensions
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
@click.option("--as", "reader", metavar="NAME", help="Who reads.  [the only key in the wallet]")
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

    Of a corrected record, you get the newest version. Up to 64 records of a hospital share one permit. The patient's
    trail shows each record. Clinicians also get the matched charts, each under its own permission.
    """
    key = session.only_key(reader)
    did = find_did(session, who)
    if code is None and case_id is None and did == encode_did(key.did):
        code = "PATRQT"
    if (code is None) is (case_id is None):
        raise usage_error("choose --purpose or --case", "--purpose CODE, or --case CASE")
    purpose = parse_purpose(code) if code else ""
    named = set(map(parse_category, categories))
    charts = _list_charts(session, key, did, named, purpose)
    wanted = {chart: records for chart, each in charts.items() if (records := _select_records(each, named))}
    listed = RecordListing(
        [],
        [gap for each in charts.values() for gap in each.gaps],
        [copy for each in charts.values() for copy in each.ehr_copies],
        charts[did].is_withheld,
    )
    if not wanted:
        notes = printable("\n".join(listed.notes()))
        why = _unlisted_refusal(listed) or "record.not_found"
        raise CareTraceError(why, "there is no such record of this patient that can be read", hint=notes)
    out.mkdir(mode=0o700, parents=True, exist_ok=True)
    case = resolve_id_prefix(session, IdKind.CASE, case_id) if case_id else None
    results = dict[str, RecordFile | FailedRecordFetch]()
    for chart, records in wanted.items():
        own_case = _find_open_case(session, key, chart) if case and chart != did else case
        reads = BatchRecordReader(session, key, out.joinpath, purpose, own_case)
        read = _fetch_records(reads, records) if code or own_case else {}
        read = {record: each for record, each in read.items() if not _is_raw_message(each)}
        if chart != did and all(
            isinstance(each, CareTraceError) and each.code == "consent.denied" for each in read.values()
        ):
            listed.gaps.extend(map(not_permitted_gap, sorted({each.custodian for each in records})))
        else:
            results.update(add_file_extensions(out, read.items()))
    return _export_result(results, listed, out)


def _unlisted_refusal(listed: RecordListing) -> str:
    """Return the code with which a hospital would refuse the records that it has not listed; empty without any."""
    return next((f"record.{each.cause}" for each in listed.gaps if each.cause in ("not_released", "in_doubt")), "")


def _is_raw_message(result: Result) -> bool:
    """Release 0.9.0 lists such messages. That is no failure: the export has the records converted from them."""
    return isinstance(result, CareTraceError) and result.code == "record.raw_message"


def _list_charts(
    session: Session, key: Key, patient: str, categories: set[str], purpose: str
) -> dict[str, RecordListing]:
    def list_chart(chart: str, **options: str) -> RecordListing:
        query = build_listing_auth_query(session, key, chart)
        wait_for_ehr_sync(session, chart, **query)
        return list_records(session, chart, **query, **options)

    def list_permitted(chart: str) -> RecordListing:
        # Only the node's socket lists more than the reader may have. A legal claim needs no permission of the patient.
        if session.caller or purpose == CLAIM_PURPOSE:
            return list_chart(chart)
        permitted = list_chart(chart, export="true")
        if _select_records(permitted, categories):
            return permitted
        # The refused reads then tell the reader why they get nothing.
        return list_records(session, chart, **build_listing_auth_query(session, key, chart))

    if patient == encode_did(key.did):
        return list_with_activated(session, patient, list_chart)
    # On its socket, the node cannot tell a patient or a delegate from its operator.
    if session.caller or fetch_person(session, encode_did(key.did), only_keys=True).kind == "practitioner":
        return list_matched_charts(session, patient, list_permitted)
    return {patient: list_chart(patient)}


def _select_records(listed: RecordListing, categories: set[str]) -> list[RecordToRead]:
    return [
        RecordToRead(each.record, each.custodian)
        for each in convert_response(listed.records, list[Record])
        if each.newest == each.record
        and each.servable
        and (not categories or categories & set(each.categories or [each.category]))
    ]


def _find_open_case(session: Session, key: Key, chart: str) -> str | None:
    page, _ = call_operation(session, EMERGENCIES, EmergenciesQuestion(practitioner=encode_did(key.did)))
    return next((each.case for each in page.cases if each.patient == chart and each.permits), None)


def _fetch_records(reads: BatchRecordReader, wanted: list[RecordToRead]) -> dict[str, Result]:
    results = {}
    with Progress("fetched", "records") as progress:
        for record, read in reads.read(wanted):
            results[record] = read
            progress.tell(len(results), len(wanted))
    return results


def _export_result(
    results: dict[str, RecordFile | FailedRecordFetch], listed: RecordListing, out: Path
) -> CommandResult:
    notes = printable("\n".join(listed.notes()))
    came = [{"record": record} | read._asdict() for record, read in results.items()]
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
    is_later = any(each.try_again for each in missing.values()) or has_transient_gap(listed.gaps)
    if is_later:
        exit_code = Exit.UNREACHABLE
    elif missing or _unlisted_refusal(listed):
        exit_code = Exit.REFUSED
    else:
        exit_code = Exit.OK
    done = CommandResult(fields, text, notes, exit_code=exit_code)
    sentence = f"Wrote {len(came) - len(unread):,} of {format_count(len(came), 'record')} to {out}."
    failures = format_table(
        ["RECORD", "NOT READ, BECAUSE"], [[record, each.why] for record, each in unread.items()], ""
    )
    return done.with_summary(
        lambda: Summary(sentence, body=failures, mark=StatusMark.WARNING if notes else StatusMark.GOOD)
    )
