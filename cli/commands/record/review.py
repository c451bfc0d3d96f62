"""``caretrace record review``: finds and corrects misclassified, duplicated and wrongly merged records.

It looks for two kinds of mistake. A *misfiled* record has categories, dates or labels that do not match its content. A
*mixup* is a mistake between records, such as a duplicate. The node corrects a ``sure`` mixup by itself. Any other needs
a person's decision, such as ``--join`` or ``--split``.
"""

import time
from collections.abc import Sequence

import click
import msgspec

from caretrace.answers.record import (
    MisfiledRecord,
    MixedUpRecord,
    RightFiling,
    StoredFiling,
    UnreadableRecord,
)
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.lookup import call_operation, resolve_id_prefix
from caretrace.client.provisions import parse_category
from caretrace.client.session import Session
from caretrace.client.writing import await_commit
from caretrace.operations.operation import OfPatient
from caretrace.operations.record import (
    MISFILED_RECORDS,
    MIXED_UP_RECORDS,
    REFILE,
    REPAIR_MIXUPS,
    MisfiledQuestion,
    MixupRepair,
    Refiling,
)
from caretrace.protocol.ids import IdKind
from cli.command import CliCommand, CommandResult
from cli.commands.record.conversion import await_conversions, conversion_fields, conversion_notes
from cli.layout import format_table
from cli.options import decided_by_option, with_transaction_session
from cli.progress import Progress
from cli.summary import StatusMark, format_count

# These refusals are no failures: the record was corrected or erased after it was listed.
_DONE_MEANWHILE = ("record.amended_before", "record.erased")


def _format_classification(filing: StoredFiling) -> str:
    labels = filing.sensitivities if isinstance(filing, RightFiling) else ()
    return "; ".join(filter(None, (", ".join(filing.categories), filing.date, ", ".join(labels))))


class _Filed(StoredFiling):
    sensitivities: tuple[str, ...] = ()  # Always empty, but a released field of the command's output.


class _MisfiledRecord(MisfiledRecord, kw_only=True):
    """A misclassified record with the result of its correction."""

    filed: _Filed
    corrected_by: str | None = None
    why_not: str | None = None

    @property
    def standing(self) -> str:
        """Describe the result, and what the hospital has to check itself."""
        notes = [f"corrected by {self.corrected_by}"] if self.corrected_by else []
        notes += [f"not corrected: {self.why_not}"] if self.why_not else []
        notes += ["entered in error"] if self.entered_in_error else []
        notes += ["may be another patient's"] if self.another_patient else []
        return "; ".join(notes)


def _mixup_advice(mixup: MixedUpRecord) -> str:
    if mixup.corrected or mixup.sure:
        return "corrected" if mixup.corrected else "not corrected"
    # ``IngestMistake`` in ``node.hospital.records.corrections.misfiled`` defines the kinds.
    steps = {
        "double": f"if it is one, add --correct --join {mixup.record}",
        "moved": f"if it is the other patient's, add --correct --join {mixup.record}",
        "merged": f"if they are several, add --correct --split {mixup.record}",
        "outdated": "import the current export of its source",
        "number": "check whose it is",
        "erased": "tell the patient",
        "ward": "have the privacy officer check its earlier records; caretrace record amend --not-about frees one",
        "overwritten": f"check its value, and who has read the wrong one: caretrace audit record {mixup.record}",
    }
    return steps.get(mixup.kind, "check it; see: caretrace record amend")


@click.command(
    "review",
    cls=CliCommand,
    example="caretrace record review --node north\ncaretrace record review --correct --node north",
)
@click.option("--correct", is_flag=True, help="Correct what is wrong; the patients' trails show it.")
@click.option(
    "--unstated",
    metavar="CODE",
    multiple=True,
    help="A category that nobody stated, such as document: replace it where the record says another.",
)
@click.option("--join", metavar="RECORD", multiple=True, help="With --correct: confirm this possible duplicate.")
@click.option("--split", metavar="RECORD", multiple=True, help="With --correct: split its versions into records.")
@click.option("--convert", is_flag=True, help="Derive FHIR records from C-CDA, HL7 v2 and sensitive allergies.")
@decided_by_option
@with_transaction_session
def review_ingest_mistakes(
    session: Session,
    correct: bool,
    unstated: tuple[str, ...],
    join: tuple[str, ...],
    split: tuple[str, ...],
    convert: bool,
    by: str,
) -> CommandResult:
    """Find records that are misclassified, duplicated, merged or wrongly replaced, or that lack labels.

    The node reads again every FHIR resource of which its member is the custodian. With --correct it registers
    corrections, and deletes nothing. Categories that were stated before stay beside those that the resource states. A
    duplicate is withdrawn, and the first record gets its newer content and its labels. After an interruption, run the
    command again: it corrects no record twice.
    """
    if (join or split) and not correct:
        raise usage_error(f"{'--join' if join else '--split'} requires --correct")
    join, split = (
        tuple(resolve_id_prefix(session, IdKind.RECORD, each) for each in records) for records in (join, split)
    )
    unstated = tuple(map(parse_category, unstated))
    patients = set[str]()
    if correct:
        session.require_same_network()
    found = list[_MisfiledRecord]()
    unreadable = list[UnreadableRecord]()
    checked = 0
    following: str | None = ""
    originals = list[str]()
    with Progress("checked", "records") as progress:
        while following is not None:
            page, _ = call_operation(session, MISFILED_RECORDS, MisfiledQuestion(following, unstated))
            records = msgspec.convert(page.records, list[_MisfiledRecord], from_attributes=True)
            if correct:
                _reclassify(session, [each for each in records if each.wrong], unstated, by)
            found += records
            unreadable += page.unreadable
            originals += page.originals or ()
            checked += page.checked
            patients.update(page.patients)
            progress.tell(checked)
            following = page.next
    mixups = [each for did in sorted(patients) for each in _mixups(session, MixupRepair(did, join, split, by), correct)]
    fields = msgspec.to_builtins(
        {"checked": checked, "records": found, "unreadable": unreadable, "corrected": correct, "mixed_up": mixups}
    )
    failed = any(each.why_not for each in found) or (
        correct and any(each.sure and not each.corrected for each in mixups)
    )
    notes = _review_notes(found, unreadable, correct, is_mixed_up=any(each.sure for each in mixups))
    converted = await_conversions(session, originals, reconvert=True) if convert else []
    fields = fields | conversion_fields(converted)
    notes = "\n".join((notes, *conversion_notes(converted))).strip()
    text = _review_text(found, mixups)
    count = len(found) + len(mixups)
    return CommandResult(fields, text, notes, Exit.ERROR if failed else Exit.OK).with_sentence(
        f"Checked how {format_count(checked, 'record is', 'records are')} classified. Findings: {count or 'none'}.",
        body=text if count else "",
        mark=StatusMark.WARNING if notes else StatusMark.GOOD,
    )


def _mixups(session: Session, repair: MixupRepair, correct: bool) -> list[MixedUpRecord]:
    if correct:
        return call_operation(session, REPAIR_MIXUPS, repair)[0].records
    return call_operation(session, MIXED_UP_RECORDS, OfPatient(repair.patient))[0].records


def _reclassify(session: Session, records: Sequence[_MisfiledRecord], unstated: tuple[str, ...], by: str) -> None:
    """Correct records, wait for the commits, and record each result."""
    transactions = []
    for each in records:
        try:
            made, _ = call_operation(session, REFILE, Refiling(each.record, unstated, by=by))
        except CareTraceError as error:
            _record_failure(each, error)
            continue
        each.corrected_by = made.record or None if made.transaction else None
        transactions.append((each, made.transaction or ""))
    for each, transaction in transactions:
        if session.waits and transaction:
            try:
                await_commit(session, transaction, time.monotonic())
            except CareTraceError as error:
                each.corrected_by = None
                _record_failure(each, error)


def _record_failure(record: _MisfiledRecord, error: CareTraceError) -> None:
    """Record why a record could not be corrected, and continue with the others.

    Raises:
        CareTraceError: the node does not answer, so nothing else can be corrected either.
    """
    if error.exit_code in (Exit.UNREACHABLE, Exit.NOT_COMMITTED, Exit.INTERRUPTED):
        raise error
    record.why_not = None if error.code in _DONE_MEANWHILE else f"{error.code}: {error.message}"


def _review_text(found: Sequence[_MisfiledRecord], mixups: Sequence[MixedUpRecord]) -> str:
    rows = [
        [each.record, each.type, _format_classification(each.filed), _format_classification(each.right), each.standing]
        for each in found
    ]
    filed = format_table(
        ["RECORD", "TYPE", "CLASSIFIED AS", "SHOULD BE", "NOTE"], rows, "every record is classified correctly"
    )
    more = [[each.record, each.kind, each.other or each.labels, each.why, _mixup_advice(each)] for each in mixups]
    mixed_up = format_table(["RECORD", "MIXUP", "WITH", "WHY", "NOTE"], more, "") if mixups else ""
    return "\n\n".join(filter(None, (filed if found or not mixups else "", mixed_up)))


def _review_notes(
    found: Sequence[_MisfiledRecord], unreadable: Sequence[UnreadableRecord], correct: bool, *, is_mixed_up: bool
) -> str:
    notes = []
    if not correct and (is_mixed_up or any(each.wrong for each in found)):
        notes.append("add --correct to correct these records")
        if any("sensitivity" in each.wrong for each in found):
            notes.append("if a label is a wrong guess, say so first: caretrace record amend RECORD --not-about CODE")
    if any({"sensitivity", "category"} & {*each.wrong} for each in found):
        notes.append("exclusions may have missed these records; see who has read one: caretrace record erasure RECORD")
    if unreadable:
        notes.append(f"{len(unreadable)} records could not be read; see: caretrace vault verify")
    return "\n".join(notes)
