"""``caretrace record add``: stores files as they are, each as one record."""

import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from shutil import copyfileobj
from tempfile import TemporaryDirectory
from typing import NamedTuple

import click
import msgspec

from caretrace.client.errors import CareTraceError, usage_error
from caretrace.client.http import Json
from caretrace.client.lookup import find_did
from caretrace.client.provisions import parse_category, parse_sensitivity
from caretrace.client.records import (
    describe_comparison,
    describe_duplicate,
    new_record_from_receipt,
    upload_new_record,
)
from caretrace.client.session import Session
from caretrace.keys.file_names import FileName
from caretrace.paths import is_dir, is_file
from caretrace.text import printable
from cli.command import CliCommand, CommandResult
from cli.commands.record.conversion import (
    await_conversions,
    conversion_fields,
    conversion_gaps,
    conversion_notes,
    format_conversion_count,
)
from cli.commands.record.dicom_folder import pack_study
from cli.commands.record.encodings import file_to_store
from cli.commands.record.options import build_reingest_query, reingest_options
from cli.commands.record.record_import import (
    classification_fields,
    format_classification_table,
    missing_attachment_notes,
)
from cli.consent_text import format_categories
from cli.layout import format_table, is_brief
from cli.lookup import describe_chart
from cli.options import (
    encoding_option,
    with_transaction_session,
)
from cli.summary import Summary, format_count
from cli.times import CLINICAL_DATE
from cli.writing import await_commit_result, with_summary_sentence
from node.formats.analysis.classification import (
    DEFAULT_CATEGORY,
    UNDATED,
    UNREAD,
    Classification,
    ClassificationHints,
    classify_resource,
    sort_strictest_first,
)
from node.formats.analysis.contents import embedded_documents_in
from node.formats.analysis.file_names import guess_from_file_name
from node.formats.analysis.large_files import read_stream_as_resource
from node.formats.analysis.node_warnings import NODE_WARNINGS
from node.formats.analysis.sensitive_topics import GENETICS
from node.formats.fhir.elements import FhirError

_STANDARD_INPUT = Path("-")
_PLAIN_FILE = DEFAULT_CATEGORY.format("Binary", "document")


class _Upload(NamedTuple):
    """A file that is ready to be sent. Standard input has no name of its own."""

    path: Path
    name: str
    classification: Classification

    @property
    def title(self) -> str:
        return self.name or "the input"


@click.command(
    "add",
    cls=CliCommand,
    example="caretrace record add result.json --patient pia --category laboratory --date 2026-11-03 --node north\n"
    "caretrace record add scan.pdf note.txt --patient pia --node north",
)
@click.argument(
    "paths", metavar="FILE...", nargs=-1, required=True, type=click.Path(path_type=Path, exists=True, allow_dash=True)
)
@click.option("--patient", "who", metavar="PATIENT", required=True, help="Name, DID or MRN.")
@click.option(
    "--category",
    "code",
    metavar="CODE",
    help="A category: its name, its own FHIR or LOINC code, or a FHIR resource type.  [as in the file, or document]",
)
@click.option("--sensitivity", "sensitivities", metavar="CODE", multiple=True, help="An HL7 sensitivity, such as PSY.")
@click.option("--date", "days", metavar="YYYY-MM-DD", type=CLINICAL_DATE, help="The clinical day, month or year.")
@click.option("--name", metavar="NAME", help="The file name that readers get; '' for none.  [that of FILE]")
@encoding_option
@click.option(
    "--new", "is_new", is_flag=True, help="Make a second record, although the chart has this file, or its id."
)
@click.option("--dry-run", is_flag=True, help="Show how each file would be classified; store nothing.")
@reingest_options
@with_transaction_session
def add_record(
    session: Session,
    paths: tuple[Path, ...],
    who: str,
    code: str | None,
    sensitivities: tuple[str, ...],
    days: tuple[str, str] | None,
    name: str | None,
    encoding: str,
    is_new: bool,
    dry_run: bool,
    again: tuple[str, ...],
    basis: str | None,
    by: str,
) -> CommandResult:
    """Encrypt files into the vault of the node's member, and register each on the ledger.

    If a file is a FHIR resource, the categories, dates and labels that it states count as well. The ledger gets its
    category, its year, a commitment, and its encrypted location. It never gets the content or the file's name.
    Readers get the name with the content, so it counts for guessed labels too.

    A FHIR resource with the id or an identifier of a stored record is compared with it: a correction becomes its next
    version, and a repeat adds nothing.

    A file with the name, content and date of a stored record adds nothing either, so the command can be repeated. Under
    another name, the new record gets that one's labels. If the patient has erased the content, it is refused.

    FILE may be - for standard input, or a folder with a DICOM study, which is stored as a zip archive. With several
    files, --json lists their results under "records".
    """
    categories = () if code is None else (parse_category(code),)
    stated = ClassificationHints(categories, days, tuple(map(parse_sensitivity, sensitivities)))
    if name and len(paths) > 1:
        raise usage_error("--name is for one file")
    uploads = [_prepare(path, name, encoding, stated) for path in paths]
    patient = find_did(session, who)
    if dry_run:
        session.member_of(patient)
        return _dry_run_result(uploads)
    query = build_reingest_query(session, again, basis) | {"by": by} if again or basis else {}
    query["is_new"] = is_new
    if len(uploads) == 1:
        return _add_one(session, uploads[0], patient, who, query)
    return _add_several(session, uploads, patient, who, query)


def _prepare(path: Path, name: str | None, encoding: str, stated: ClassificationHints) -> _Upload:
    context = click.get_current_context()
    given = "the input" if path == _STANDARD_INPUT else printable(str(path))
    if path == _STANDARD_INPUT:
        # It is read twice: to classify it, and to send it.
        path = Path(context.with_resource(TemporaryDirectory())) / "input"
        with path.open("wb") as file:
            copyfileobj(sys.stdin.buffer, file)
        name = name or ""
    elif is_dir(path):
        path = context.with_resource(pack_study(path))
    name = FileName.cleaned(path.name if name is None else name, "").name
    # The node refuses it too, but only after the files before it have been added.
    if is_file(path) and not path.stat().st_size:
        raise CareTraceError("record.empty", f"{given} is empty, so nothing was added")
    path = file_to_store(path, encoding, name or path.name)
    return _Upload(path, name, _with_guesses_from(name, _classify(path, stated)))


def _with_guesses_from(name: str, filed: Classification) -> Classification:
    guesses = guess_from_file_name(name, {*filed.categories, *filed.labels})
    return replace(
        filed,
        # Genetics is a category. All other guessed topics are sensitivity labels.
        categories=sort_strictest_first((*filed.categories, GENETICS)) if GENETICS in guesses else filed.categories,
        labels=(*filed.labels, *(topic for topic in guesses if topic != GENETICS)),
        guessed_labels=(*filed.guessed_labels, *guesses),
        guesses=(*filed.guesses, *guesses.values()),
    )


def _classify(path: Path, stated: ClassificationHints) -> Classification:
    """Determine a file's categories, dates and labels. For unreadable content, such as pictures, ``stated`` decides.

    Raises:
        CareTraceError: it looks like FHIR or CDA and cannot be parsed, or has a duplicate name in an object.
    """
    try:
        with path.open("rb") as file:
            resource = read_stream_as_resource(iter(partial(file.read, 1 << 20), b""))
        # The result is not needed. This only refuses an attachment that cannot be parsed.
        if resource is not None:
            embedded_documents_in(resource)
    except FhirError as error:
        raise CareTraceError(error.code, f"{path}: {printable(str(error))}") from None
    if resource is None:
        first, last = stated.days or ("", "")
        return Classification(
            categories=stated.categories or ("document",),
            first_day=first,
            last_day=last,
            labels=stated.labels,
            guesses=(UNREAD,),
        )
    return classify_resource(resource, None, datetime.now(UTC).year + 1, stated)


def _dry_run_result(uploads: Sequence[_Upload]) -> CommandResult:
    planned = [{"record": None, "dry_run": True} | classification_fields(each.classification) for each in uploads]
    return CommandResult(
        planned[0] if len(planned) == 1 else {"records": planned, "dry_run": True},
        format_classification_table([(each.title, each.classification) for each in uploads]),
    )


def _add_one(
    session: Session, upload: _Upload, patient: str, who: str, query: Json, *, is_one_of_several: bool = False
) -> CommandResult:
    filed = upload.classification
    with upload.path.open("rb") as file:
        made = upload_new_record(
            session,
            file,
            patient,
            filed.categories,
            filed.labels,
            filed.days,
            FileName(upload.name),
            guessed=filed.guessed_labels,
            **query,
        )
    changes = {"changes": msgspec.to_builtins(made.changes)} if made.changes else {}
    notes = [*map(str, made.changes or ())]
    if not made.transaction:
        note = "\n".join([describe_comparison(made), *notes])
        return CommandResult({"record": made.record or None, "answer": made.answer} | changes, made.record or "", note)
    # Wait the full time for the commit, however long the upload took.
    added = await_commit_result(
        session,
        made.transaction,
        time.monotonic(),
        lambda receipt: {"record": new_record_from_receipt(receipt, made).id},
    )
    notes += [*missing_attachment_notes(upload.title, filed), *_describe_guesses(filed)]
    notes += [each for each in made.guesses if each in NODE_WARNINGS]
    if made.duplicate_of:
        added = added.with_fields(duplicate_of=made.duplicate_of)
        notes.append(describe_duplicate(made.duplicate_of))
    converted = await_conversions(session, [made.record]) if made.converts and made.record and session.waits else []
    remarks = conversion_notes(converted)
    if made.amends and "again" not in query:
        added = added.with_fields(amends=made.amends)
        added = with_summary_sentence(added, lambda: f"{upload.title} is a new version of a stored record.")
        notes.append(describe_comparison(made))
    else:
        kinds = format_categories(filed.categories)
        if converted and is_brief() and not is_one_of_several:
            kinds += f", and {format_conversion_count(converted)}"
            remarks = conversion_gaps(converted)
        added = with_summary_sentence(
            added, lambda: f"Added {upload.title} to {describe_chart(session, patient, who)}, under {kinds}."
        )
    return replace(
        added,
        fields=added.fields | conversion_fields(converted) | changes,
        note="\n".join([*notes, *remarks]),
    )


def _describe_guesses(filed: Classification) -> list[str]:
    """That a plain file is an undated document is this command's default, and no news."""
    usual = (_PLAIN_FILE, UNDATED.guess) if _PLAIN_FILE in filed.guesses else ()
    return [f"guessed: {guess}" for guess in filed.guesses if guess not in usual]


def _add_several(session: Session, uploads: Sequence[_Upload], patient: str, who: str, query: Json) -> CommandResult:
    """Add files in their order, and stop at the first that fails."""
    records = list[Json]()
    rows = list[list[object]]()
    notes = list[str]()
    for number, upload in enumerate(uploads, 1):
        try:
            added = _add_one(session, upload, patient, who, query, is_one_of_several=True)
        except CareTraceError as error:
            done = format_count(len(records), "file")
            error.message = (
                f"stopped at file {number} of {len(uploads)}, after adding {done}: {upload.title}: {error.message}"
            )
            if not query["is_new"] and all(each.name for each in uploads):
                advice = "the command can be repeated: no file is added twice"
                error.hint = "" if error.facts.get("pending") else error.hint
            elif error.facts.get("pending"):
                # The node has stored this file, so it must not be repeated either.
                left = len(uploads) - number
                advice = f"still to add: the {format_count(left, 'file')} after {upload.title}" if left else ""
            else:
                advice = f"leave out the files before {upload.title}, or they are added twice" if records else ""
            if advice:
                error.hint = f"{error.hint}; {advice}" if error.hint else advice
            error.facts |= {"records": records}
            raise
        records.append({"name": upload.name or None} | added.fields)
        rows.append([added.fields.get("record"), upload.title, upload.classification.categories])
        notes += [f"{upload.title}: {line}" for line in added.note.splitlines()]
    table = format_table(["RECORD", "FILE", "CATEGORY"], rows, "")
    verb = "Added" if session.waits else "Sent"
    known = sum("answer" in each for each in records)
    count = format_count(len(records) - known, "file")
    rest = f" It had {known:,} already." if known else ""
    return CommandResult({"records": records}, table, "\n".join(notes)).with_summary(
        lambda: Summary(f"{verb} {count} to {describe_chart(session, patient, who)}.{rest}", body=table)
    )
