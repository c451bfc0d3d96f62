"""``caretrace record import``: classifies a patient's FHIR R4 resources, and ingests each as a record.

``bundle_reader`` reads the file, and ``file_patient`` tells the node whose it is. The node then decides for each
entry whether the hospital has it already. Its ``answer`` is, for example, "different" for a new record, "same",
"corrected" or "erased". "ask" is a *question*: the entry may be a version of an existing record. It is left out until
the user gives ``--answer``, because a wrong guess would replace another result.

* The node first gets the identifying keys of all entries, because two entries of one file must not be taken for the
  same record. It returns a *pairing* for each, which the command hands back unread with the entry.
* Entries go in batches ("parcels") of at most 8 MiB, each after those that it refers to. So its references can be sent
  as *links* to their records. A larger entry has a request of its own.
* Unless the user gives ``--no-wait``, the first transaction is awaited before the next batch. If the hospital may not
  add records, the ledger then refuses once, and not for each batch.
* Nothing is added twice, so the remedy for an interruption is to run the command again. Its error lists the records
  that were sent.

Example: Yesterday's file had a preliminary potassium result. Today's has the final one with the same id, and an
unchanged allergy. The import adds a correction of the result, and reports that the allergy "was here".
"""

import shlex
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence, Sized
from contextlib import contextmanager
from io import BytesIO
from pathlib import Path
from typing import Any, NamedTuple

import click
import msgspec

from caretrace.answers.record import FiledRecord, FiledRecords
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Json, response_field
from caretrace.client.lookup import find_did, resolve_id_prefix
from caretrace.client.session import Session
from caretrace.client.writing import await_commit
from caretrace.operations.record import FILE_RECORDS, PAIR_RECORDS
from caretrace.paths import is_dir
from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import REGISTERED_MAX
from caretrace.text import printable
from cli.command import CliCommand, CommandResult
from cli.commands.record.bundle_reader import OTHER_FILES_HINT, ClassifiedResource, PatientBundle, read_patient_bundle
from cli.commands.record.conversion import await_conversions, conversion_fields, conversion_notes
from cli.commands.record.file_patient import send_patient
from cli.commands.record.options import build_reingest_query, reingest_options
from cli.layout import format_table, is_brief
from cli.lookup import describe_chart
from cli.options import encoding_option, with_transaction_session
from cli.progress import Progress
from cli.summary import StatusMark, Summary, format_count
from node.formats.analysis.classification import (
    NO_CONTENT,
    UNREADABLE_DATE,
    Classification,
    is_unread_content_warning,
)
from node.formats.analysis.identity_keys import (
    dependency_order,
)
from node.formats.analysis.node_warnings import NODE_WARNINGS

# --- caretrace record import ------------------------------------------------------------------------------------------

# A node reads a whole batch into memory.
_BATCH_BYTES_MAX = 8 << 20
_SINGLE_RECORDS_MAX = 16
_UNREAD_SHOWN_MAX = 10
_AGAIN = "run the command again: it does not add a record twice"
_NEW = "new"
# By the node's answer (``IdentityVerdict``). "different" is shown as "added". "nothing" gets no row: the entry was
# entered in error, and the hospital has no record of it.
_NOW = {"same": "was here", "older": "a later version is here", "erased": "erased by the patient", "ask": "question"}
_AMENDS = {"corrected": "corrects", "withdrawn": "withdraws"}
# The summary's columns, by the texts of ``_Row.now``. Change both together.
_COUNTED_AS = {
    "corrects": "corrections",
    "withdraws": "withdrawn",
    "is classified more strictly than": "classified more strictly",
    "moved from": "moved here",
    "question": "left out: question",
    "erased by the patient": "left out: erased",
}


class _Row(NamedTuple):
    """A Bundle entry with its position, and the node's ingest result."""

    entry: int
    resource: ClassifiedResource
    made: FiledRecord

    @property
    def name(self) -> str:
        return f"entry {self.entry}, {self.resource.title}"

    @property
    def now(self) -> tuple[str, str]:
        """The outcome as text, and the other record that it refers to."""
        made = self.made
        if made.amends:
            return _AMENDS.get(made.answer, "is classified more strictly than"), made.amends
        return ("moved from", made.moved_from) if made.moved_from else (_NOW.get(made.answer, "added"), "")

    @property
    def fields(self) -> Json:
        made = self.made
        return {
            "entry": self.entry,
            "record": made.record or None,
            "transaction": made.transaction or None,
            "amends": made.amends or None,
            "answer": made.answer,
            "why": made.why,
            "candidates": made.candidates or [],
            "moved_from": made.moved_from or None,
            "inherited": made.inherited or [],
            **_filed_fields(self.resource),
            "guesses": (*self.resource.classification.guesses, *sorted(NODE_WARNINGS & {*made.guesses})),
        }


class _Sending(NamedTuple):
    """The query of each request, and the user's answers by the numbers of the entries."""

    query: dict[str, Any]
    answers: dict[int, str]


@click.command(
    "import",
    cls=CliCommand,
    example="caretrace record import bundle.json --patient pia --dry-run --node north\n"
    "caretrace record import bundle.json --patient pia --node north",
)
@click.argument("path", metavar="BUNDLE", type=click.Path(path_type=Path, exists=True))
@click.option("--patient", "who", metavar="PATIENT", required=True, help="Name, DID or MRN.")
@click.option("--confirm", metavar="MRN", help="The patient's MRN or id in the file: confirms who they are.")
@click.option("--yes", is_flag=True, help="Do not ask. A file about another person then needs --confirm.")
@click.option("--dry-run", is_flag=True, help="Show how each record would be classified; store nothing.")
@click.option("--system", metavar="NAME", help="The system or program that made the file.  [import]")
@click.option("--answer", "answers", metavar="ENTRY=RECORD", multiple=True, help="Answer a question: 7=r-… or 7=new.")
@encoding_option
@reingest_options
@with_transaction_session
def import_bundle(
    session: Session,
    path: Path,
    who: str,
    confirm: str | None,
    yes: bool,
    dry_run: bool,
    system: str | None,
    answers: tuple[str, ...],
    encoding: str,
    again: tuple[str, ...],
    basis: str | None,
    by: str,
) -> CommandResult:
    """Add each clinical resource of a FHIR R4, C-CDA or HL7 v2 file as a record, unless the hospital has it.

    BUNDLE is a Bundle or a resource in JSON or XML, an NDJSON file, a CDA document, HL7 v2 messages, or a folder of
    them, about one patient. Resources inside other JSON, such as the export of a patient's app, are found too. A CDA
    document or a message is stored as it is, and its allergies, medicines, results and so on become FHIR records.

    In a folder, it reads the .json, .ndjson, .xml and .hl7 files. It lists the other files and the subfolders as not
    imported.

    You can import a file again, after an interruption or with new entries. A later version of a resource corrects its
    record. Resources that were entered in error, or that the patient has erased, are left out.

    If it is unclear which record an entry belongs to, the import leaves it out and continues. It then lists its
    questions, and exits with 1.

    The hospital remembers each patient's MRNs. It refuses a file with another patient's MRN.
    """
    patient = find_did(session, who)
    bundle = read_patient_bundle(path, encoding)
    query: Json = {"patient": patient, "system": system, "by": by} | build_reingest_query(session, again, basis)
    sending = _Sending(
        query, dict(_parse_answer(session, each, len(bundle.resources) + len(bundle.withdrawn)) for each in answers)
    )
    compared = send_patient(session, patient, who, bundle, confirm, keep=not dry_run, may_ask=not yes)
    query["number"] = compared.numbers
    notes = [*bundle.notes, *compared.notes]
    left_out = sorted({label for resource in bundle.resources for label in resource.left_out})
    rows: list[_Row] = []
    if dry_run:
        records = [_filed_fields(resource) | {"record": None, "transaction": None} for resource in bundle.resources]
    else:
        with _reporting_sent_records(rows), Progress("submitted", "entries") as progress:
            _add(session, bundle, sending, rows, progress)
        records = [row.fields for row in rows]
    fields = {"patient": patient, "records": records, "labels_left_out": left_out, "dry_run": dry_run}
    fields["withdrawn"] = [_filed_fields(resource) for resource in bundle.withdrawn]
    fields["unconfirmed_person"] = bundle.person if compared.is_unconfirmed else None
    changes = [*dict.fromkeys((*compared.changes, *(each for row in rows for each in row.made.changes or ())))]
    fields["changes"] = msgspec.to_builtins(changes)
    notes += map(str, changes)
    fields["unread_files"] = [str(each) for each in bundle.unread]
    notes += _notes(bundle, left_out, is_planned=dry_run and is_brief())
    if dry_run:
        plan = format_classification_table([(resource.title, resource.classification) for resource in bundle.resources])
        sentence = (
            f"Nothing is stored. An import would classify {format_count(len(records), 'entry', 'entries')} like this."
        )
        result = CommandResult(fields, plan, "\n".join(notes)).listing(records, sentence)
    else:
        result = _report(session, rows, fields, notes)
        result = result.with_summary(lambda: _summary(describe_chart(session, patient, who), rows))
    # Not among the notes: the library logs those, and a file's name may tell as much as its content.
    return result.with_warnings(_unread_warnings(bundle.unread))


def _unread_warnings(unread: Sequence[Path]) -> list[str]:
    """Name what an import of a folder has not opened."""
    if not unread:
        return []
    lines = [f"not imported: {each}{'/' if is_dir(each) else ''}" for each in unread[:_UNREAD_SHOWN_MAX]]
    if len(unread) > _UNREAD_SHOWN_MAX:
        lines.append(f"not imported: {len(unread) - _UNREAD_SHOWN_MAX:,} more, which --json lists")
    return [*lines, f"  try: {OTHER_FILES_HINT}"]


def _report(session: Session, rows: Sequence[_Row], fields: Json, notes: list[str]) -> CommandResult:
    """Wait for the conversions, and list what has happened to each entry."""
    originals = (row.made.record for row in rows if row.made.converts and row.made.record and session.waits)
    converted = await_conversions(session, originals)
    fields = fields | conversion_fields(converted)
    notes = notes + conversion_notes(converted)
    shown = [[row.made.record, row.resource.classification.categories, " ".join(row.now).strip()] for row in rows]
    questions = [row for row in rows if row.made.answer == "ask"]
    notes += [f"{row.name}: {each}" for row in rows for each in row.made.guesses if each in NODE_WARNINGS]
    guesses = ((row.name, each) for row in rows for each in row.resource.classification.guesses)
    notes += [f"{name}: {each}" for name, each in guesses if each.startswith(UNREADABLE_DATE)]
    notes += _open_points(rows, _import_command())
    text = format_table(["RECORD", "CATEGORY", "NOW"], shown, "no clinical resources")
    return CommandResult(
        fields | {"questions": len(questions), "notes": notes},
        text,
        "\n".join(notes),
        Exit.ERROR if questions else Exit.OK,
    )


def _summary(chart: str, rows: Sequence[_Row]) -> Summary:
    """Count the entries by their main category, and by outcome."""
    results = [_COUNTED_AS.get(row.now[0], row.now[0]) for row in rows]
    counts = Counter(zip((row.resource.category for row in rows), results, strict=True))
    totals = Counter(results)
    kinds = sorted({kind for kind, _ in counts})
    columns = sorted(totals, key=lambda each: (each != "added", each))
    lines = [[kind, *(counts[kind, each] or None for each in columns)] for kind in kinds]
    sentence = f"Added {totals['added']:,} of {format_count(len(rows), 'entry', 'entries')} to {chart}."
    mark = (
        StatusMark.WARNING if not rows or any(row.made.answer in ("ask", "erased") for row in rows) else StatusMark.GOOD
    )
    return Summary(sentence, body=format_table(["CATEGORY", *map(str.upper, columns)], lines, ""), mark=mark)


def _parse_answer(session: Session, text: str, count: int) -> tuple[int, str]:
    entry, _, record = text.partition("=")
    if not (entry.isascii() and entry.isdecimal() and 1 <= int(entry) <= count and record):
        raise usage_error(f"--answer {text}: give an entry from 1 to {count}, and a record or new", "such as 7=new")
    return int(entry), _NEW if record.lower() == _NEW else resolve_id_prefix(session, IdKind.RECORD, record)


def _add(session: Session, bundle: PatientBundle, sending: _Sending, rows: list[_Row], progress: Progress) -> None:
    """Send all resources to the node, and wait for their commits."""
    # A Binary does not say itself that it was entered in error, so the node would add it.
    resources = [*bundle.resources, *(each for each in bundle.withdrawn if each.type != "Binary")]
    if not resources:
        return
    session.require_same_network()
    session.member_of(sending.query["patient"])  # For a stranger, the node would only name the missing right.
    pairings = _pairings(session, resources, sending)
    # By the names with which entries refer to each other: the stable id of the entry's record.
    records = dict[str, str]()
    # Whether the ledger has committed a record of this import.
    is_permitted = False
    # Entries with the same bytes share the row of the first.
    by_content = dict[bytes, _Row]()
    is_joint = session.status.protocol.version >= 2

    def count_max() -> int:
        # Before protocol version 2 each record has its own transaction. Try one before the ledger refuses many.
        if is_joint:
            return REGISTERED_MAX
        if is_permitted:
            return _SINGLE_RECORDS_MAX
        return 1

    for parcel in _batches(resources, count_max):
        stated = [_stated(resources[place], records, sending.answers.get(place + 1)) for place in parcel]
        sent = _send(
            session, [each | {"pairing": pairings[place]} for place, each in zip(parcel, stated, strict=True)], sending
        )
        for place, made in zip(parcel, sent, strict=True):
            if session.waits and made.transaction and not is_permitted:
                # If the node refuses the first record, it may refuse all of them. So wait before sending the others.
                await_commit(session, made.transaction, time.monotonic())
                is_permitted = True
            resource = resources[place]
            records |= dict.fromkeys(filter(None, (resource.url, resource.facts.address.name)), made.first or "")
            if made.answer != "nothing":
                rows.append(by_content.setdefault(resource.content, _Row(place + 1, resource, made)))
        progress.tell(len(rows), len(resources))
    rows[:] = [by_content[each.content] for each in resources if each.content in by_content]
    for transaction in dict.fromkeys(row.made.transaction for row in rows):
        if session.waits and transaction:
            await_commit(session, transaction, time.monotonic())


def _pairings(session: Session, resources: Sequence[ClassifiedResource], sending: _Sending) -> list[dict[str, Any]]:
    """Let the node see the whole file first: entries that lie side by side are different records."""
    body = msgspec.msgpack.encode([msgspec.Raw(each.packed_facts) for each in resources])
    query = {name: sending.query[name] for name in ("patient", "system")}
    found = session.node.upload(PAIR_RECORDS.path(), BytesIO(body), len(body), Json, **query)
    # The command does not read them. It hands each one back with its entry.
    return _for_each(response_field(found, "pairings", list[Json]), resources)


def _batches(resources: Sequence[ClassifiedResource], count_max: Callable[[], int]) -> Iterator[list[int]]:
    """Yield the positions of resources in batches, each resource after those that it refers to."""
    parcel = list[int]()
    size_bytes = 0
    for place in dependency_order(resources):
        size_bytes += len(resources[place].content)
        if parcel and (len(parcel) >= count_max() or size_bytes > _BATCH_BYTES_MAX):
            yield parcel
            parcel = []
            size_bytes = len(resources[place].content)
        parcel.append(place)
    yield parcel


def _stated(resource: ClassifiedResource, records: dict[str, str], answer: str | None) -> dict[str, Any]:
    """Describe a resource as the node's ingest route requires. ``records`` are those of earlier entries."""
    filed = resource.classification
    stated = {"content": resource.content, "category": ",".join(filed.categories), "sensitivity": filed.labels}
    stated |= {"date": filed.days or "", "guessed": filed.guessed_labels, "url": resource.url}
    links = {name: records[name] for name in resource.facts.references if name in records}
    return stated | {"links": links} | ({"new": True} if answer == _NEW else {"record": answer or ""})


def _send(session: Session, stated: list[dict[str, Any]], sending: _Sending) -> list[FiledRecord]:
    content = stated[0]["content"]
    if len(content) <= _BATCH_BYTES_MAX:
        body = msgspec.msgpack.encode(stated)
        # With ``go_on``, the node stores the other entries if some are unclear or erased.
        query = sending.query | {"several": "true", "go_on": "true"}
        return _for_each(
            session.node.upload(FILE_RECORDS.path(), BytesIO(body), len(body), FiledRecords, **query).records, stated
        )
    # A batch cannot hold such a large resource. So it has its own request, where a question is a refusal.
    query = {name: value or None for name, value in stated[0].items() if name not in ("content", "links", "pairing")}
    try:
        return [
            session.node.upload(
                FILE_RECORDS.path(), BytesIO(content), len(content), FiledRecord, **sending.query, **query, once="true"
            )
        ]
    except CareTraceError as error:
        answer = {"record.unclear": "ask", "record.erased": "erased", "record.withdrawn": "nothing"}.get(error.code)
        if answer is None:
            raise
        return [FiledRecord(answer=answer, why=error.message)]


def _for_each[T](answers: list[T], asked: Sized) -> list[T]:
    if len(answers) != len(asked):
        raise CareTraceError(
            "node.bad_answer", "the node's response has the wrong number of records", exit_code=Exit.UNVERIFIED
        )
    return answers


def _import_command() -> str:
    """Return the command that imports this file again, without the answers that were given."""
    given = click.get_current_context().params
    options = {"who": "patient", "system": "system", "node_name": "node", "node_home": "home", "folder": "dir"}
    words = [word for name, option in options.items() if given.get(name) for word in (f"--{option}", str(given[name]))]
    return shlex.join(["caretrace", "record", "import", str(given["path"]), *words])


def _open_points(rows: Sequence[_Row], command: str) -> list[str]:
    """List the entries that were left out, each with the command that adds it."""
    notes = []
    for row in (row for row in rows if row.made.answer == "erased"):
        notes.append(f"{row.name}, was not added: {row.made.why}")
        notes.append(f"  if a law requires it: {command} --again {row.made.record or 'RECORD'} --basis LAW")
    questions = [row for row in rows if row.made.answer == "ask"]
    for row in questions:
        notes.append(f"{row.name}, was not added: {row.made.why}")
        notes += [
            f"  if it is {each}: {command} --answer {row.entry}={each}" for each in (*(row.made.candidates or ()), _NEW)
        ]
    return notes + ([f"{len(questions)} question{'s' * (len(questions) > 1)}"] if questions else [])


def _filed_fields(resource: ClassifiedResource) -> Json:
    about: Json = {"type": resource.type, "title": resource.title, "source": resource.source}
    about |= {"lacks_medicine": True} if resource.lacks_medicine else {}
    return about | classification_fields(resource.classification)


def _notes(bundle: PatientBundle, left_out: Sequence[str], *, is_planned: bool) -> list[str]:
    notes = []
    if left_out:
        notes.append(f"security labels that are not sensitivities were left out: {', '.join(left_out)}")
    if bundle.withdrawn:
        titles = ", ".join(resource.title for resource in bundle.withdrawn)
        notes.append(f"entered in error, so not added as new records: {titles}")
    for resource in bundle.resources:
        notes += missing_attachment_notes(resource.title, resource.classification)
        if resource.lacks_medicine:
            name = resource.source or resource.type
            notes.append(
                f"{name}: the file does not name the medicine; export its Medication too, unless it came before"
            )
        notes += [
            f"{resource.title}: {printable(each)}"
            for each in resource.classification.guesses
            if is_unread_content_warning(each)
        ]
    if not is_planned and (guessed := sum(bool(resource.classification.guesses) for resource in bundle.resources)):
        notes.append(f"{guessed} of {len(bundle.resources)} records were classified by a guess; --dry-run shows it")
    if any(resource.type == "Consent" for resource in bundle.resources):
        notes.append("a Consent in a file can refuse sharing, but grants no access; see: caretrace consent import")
    return notes


@contextmanager
def _reporting_sent_records(rows: Sequence[_Row]) -> Iterator[None]:
    """If the import is interrupted or refused, name the records that were sent before.

    Raises:
        CareTraceError: the error, with the records.
    """
    try:
        yield
    except KeyboardInterrupt:
        # The node may have taken more than it could still answer.
        error = CareTraceError("interrupted", "interrupted; records may have been added", exit_code=Exit.INTERRUPTED)
        error.hint = _AGAIN
        raise _with_records(error, rows) from None
    except CareTraceError as error:
        raise _with_records(error, rows) from None


def _with_records(error: CareTraceError, rows: Sequence[_Row]) -> CareTraceError:
    if rows:
        error.message += f"; {len(rows)} records were sent before and may still be added"
        error.hint = error.hint or _AGAIN
        error.facts = {"records": [row.fields for row in rows]}
    return error


# --- Showing classifications ------------------------------------------------------------------------------------------


def classification_fields(classification: Classification) -> dict[str, Any]:
    """Return a classification as output fields."""
    return {
        "category": classification.categories[0],
        "categories": classification.categories,
        "first_day": classification.first_day or None,
        "last_day": classification.last_day or None,
        "sensitivities": classification.labels,
        "missing": classification.missing,
        "guesses": classification.guesses,
    }


def missing_attachment_notes(name: str, classification: Classification) -> list[str]:
    """List the documents that did not come with a record."""
    why = (
        "the file has " + each if each == NO_CONTENT else "the file only links to " + each
        for each in classification.missing
    )
    return [f"{name}: the document itself is missing, {printable(each)}" for each in why]


def format_classification_table(records: Sequence[tuple[str, Classification]]) -> str:
    """Format how records would be classified, as a table."""
    rows = [
        [name, classification.categories, classification.days, classification.labels, "; ".join(classification.guesses)]
        for name, classification in records
    ]
    return format_table(["WHAT", "CATEGORIES", "DAYS", "SENSITIVITY", "GUESSED"], rows, "no clinical resources")
