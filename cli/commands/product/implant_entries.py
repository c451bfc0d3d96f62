"""``caretrace product correct-implant``, and the list of a patient's entries."""

from datetime import datetime

import click

from caretrace.answers.product import ImplantEntry, PatientImplants
from caretrace.client.errors import CareTraceError, usage_error
from caretrace.client.lookup import call_operation, find_did
from caretrace.client.session import Session
from caretrace.operations.product import (
    CORRECT_IMPLANT,
    IMPLANT_ENTRIES,
    PATIENT_IMPLANTS,
    ImplantChange,
    ImplantEntriesQuestion,
)
from cli.command import CliCommand, CommandResult
from cli.commands.product.patients import fetch_patient_labels
from cli.layout import format_table, shorten_ids_and_times
from cli.options import with_read_only_session
from cli.prompts import confirm, should_confirm

_STATUSES = {"wrong-patient": "wrong patient", "not-used": "not used", "returned": "returned or removed"}
_ID_CHARS = 8
_UNNAMED = (
    "it is recorded without the patient, so a recall will only count it: she has refused to be named, or has no key "
    "while implants_without_key is off"
)


def list_entries(session: Session, patient: str) -> CommandResult:
    """Return the output of ``product implants --history``."""
    found, fields = call_operation(session, IMPLANT_ENTRIES, ImplantEntriesQuestion(patient=patient))
    rows = [
        [
            each.entry[:_ID_CHARS],
            _describe(each),
            _STATUSES.get(each.status, each.status),
            "possibly" if each.possibly else each.recalled,
            each.corrected or each.recorded,
            session.wallet.shown(by)
            if (by := each.corrected_by if each.corrected else each.recorded_by)
            else "operator",
        ]
        for each in found.entries
    ]
    columns = ["ENTRY", "DEVICE", "STATUS", "RECALLED", "CHANGED", "BY"]
    return CommandResult(fields, format_table(columns, rows, "no entry is listed"))


def note_if_unnamed(session: Session, patient: str) -> str:
    """Return the note for an implant that was just recorded for a patient, if its entry does not name her."""
    try:
        is_named = session.node.get(PATIENT_IMPLANTS.path(), PatientImplants, patient=patient).may_record
    except CareTraceError:
        return ""  # The implant is recorded, and an error now would have it recorded twice.
    return "" if is_named else _UNNAMED


def _describe(entry: ImplantEntry) -> str:
    name = entry.product.name if entry.product else entry.gtin
    return f"{name} {entry.serial}" if entry.serial else f"{name} of lot {entry.lot}"


@click.command(
    "correct-implant",
    cls=CliCommand,
    example="caretrace product correct-implant H01 --patient pia --removed --node hospital\n"
    "caretrace product correct-implant H01 --patient pia --move-to quinn --node hospital",
)
@click.argument("device", metavar="DEVICE")
@click.option("--patient", "who", metavar="PATIENT", required=True, help="The patient for whom it was recorded.")
@click.option("--move-to", metavar="PATIENT", help="Wrong patient: this one got it.")
@click.option("--patient-unknown", is_flag=True, help="Wrong patient: the right one is not known yet.")
@click.option("--not-used", is_flag=True, help="It was never implanted, and counts as stock again.")
@click.option("--removed", is_flag=True, help="It was taken out. It stays in recalls, and is in no stock.")
@click.option("--on", "day", type=click.DateTime(["%Y-%m-%d"]), help="The day of the removal, if not today.")
@click.option("--undo", is_flag=True, help="Undo the correction of this entry.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@with_read_only_session
def correct_implant(
    session: Session,
    *,
    device: str,
    who: str,
    move_to: str | None,
    patient_unknown: bool,
    not_used: bool,
    removed: bool,
    day: datetime | None,
    undo: bool,
    yes: bool,
) -> CommandResult:
    """Mark an implant as the wrong patient's, as not used or as removed, or undo that.

    DEVICE is its serial number, its lot if it has none, or an entry from product implants --patient PATIENT --history.
    """
    if sum((move_to is not None, patient_unknown, not_used, removed, undo)) != 1 or (day and not removed):
        hint = "--move-to PATIENT, --patient-unknown, --not-used, --removed [--on DAY], or --undo"
        raise usage_error("name one correction", hint)
    patient = find_did(session, who)
    listed, _ = call_operation(session, IMPLANT_ENTRIES, ImplantEntriesQuestion(patient=patient))
    # The newer entries of a patient who may not be named are not in her list.
    unnamed = [] if listed.is_named else call_operation(session, IMPLANT_ENTRIES, ImplantEntriesQuestion())[0].entries
    entry = _find_entry(listed.entries, unnamed, device, is_corrected=undo)
    change = ImplantChange(
        patient=None if entry in unnamed else patient,
        entry=entry.entry,
        action="undo" if undo else "removed" if removed else "not-used" if not_used else "wrong-patient",
        to=None if move_to is None else find_did(session, move_to),
        removed_on=(day or datetime.now().astimezone()).date() if removed else None,
    )
    labels = fetch_patient_labels(session, filter(None, (patient, change.to)))
    described = _describe(entry) + (" (recorded without a name)" if entry in unnamed else "")
    question, done = _sentences(change, described, labels[patient], labels.get(change.to or ""))
    if should_confirm(yes=yes) and not confirm(question):
        raise CareTraceError("implant.not_confirmed", "not confirmed; nothing was changed")
    changed, fields = call_operation(session, CORRECT_IMPLANT, change)
    is_out = any(each.entry == entry.entry and each.is_out_of_stock for each in changed.entries)
    note = "it is too late to count it as stock again: take it back with caretrace product return" if is_out else ""
    if change.to:
        note = note_if_unnamed(session, change.to)
    return CommandResult(fields, done, note).with_sentence(done, f"entry {entry.entry[:_ID_CHARS]}", body="")


def _find_entry(
    own: list[ImplantEntry], unnamed: list[ImplantEntry], device: str, *, is_corrected: bool
) -> ImplantEntry:
    """Return the newest entry that fits.

    Without serial numbers, a patient's ``own`` entries of one product and lot are alike. An ``unnamed`` one may be
    another patient's, also if it alone fits, because hers may be hidden from the caller. So a lot never chooses it.
    """
    fitting = [
        each
        for each in (*own, *unnamed)
        if (each.corrected is not None if is_corrected else each.status == "implanted")
        and (device == (each.serial or each.lot) or (len(device) >= _ID_CHARS and each.entry.startswith(device)))
    ]
    hint = "see the entries: caretrace product implants --patient PATIENT --history"
    if not fitting:
        what = "corrected entry" if is_corrected else "implant"
        raise CareTraceError("product.not_dispensed", f"this patient's list has no {what} {device}", hint=hint)
    if len({each.gtin for each in fitting}) > 1:
        raise usage_error(f"several products fit {device}: name the entry", hint)
    fitting.sort(key=lambda each: each.corrected or each.recorded, reverse=True)
    if any(each in unnamed and each.lot == device and not each.serial for each in fitting):
        choices = "".join(
            f"\n    {each.entry[:_ID_CHARS]}  recorded {shorten_ids_and_times(each.recorded)}, "
            + ("for this patient" if each in own else "without a name")
            for each in fitting
        )
        detail = f"an entry of lot {device} has no name, and may be another patient's"
        raise usage_error(detail, f"give one of these entries instead of the lot:{choices}")
    return fitting[0]


def _sentences(change: ImplantChange, device: str, patient: str, other: str | None) -> tuple[str, str]:
    """Return the question before a correction, and the result after it."""
    if change.action == "undo":
        return f"Give {device} back to {patient}?", f"{patient} has {device} again."
    if change.action == "not-used":
        return f"Was {device} never implanted in {patient}?", f"Marked {device} of {patient} as not used."
    if change.action == "removed":
        removal = f"{device} of {patient} as removed on {change.removed_on}"
        return f"Mark {removal}?", f"Marked {removal}."
    move = f"{device} from {patient} to {other or 'a patient who is not known yet'}"
    return f"Move {move}?", f"Moved {move}."
