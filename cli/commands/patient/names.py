"""Commands to set, find and correct patients' demographics and MRNs, which only their hospital's node stores.

"Number" in command names, flags and JSON fields means an MRN or another patient identifier. It is written
``system|value``, and ``|17`` is the id of ``Patient/17``. A *tombstone* says that a patient's name was removed. Other
members keep it encrypted, so that a restored backup does not bring the name back.

Example: A file with Pia's MRN 4711 was imported for Eve by mistake. Pia's next file is now refused for Pia. ``patient
move-number 4711 --to pia --reason typo`` moves the MRN, with the records that came under it.
"""

import sys
from datetime import date

import click
import msgspec

from caretrace.answers.access_log import ForgottenIds
from caretrace.answers.patient_names import (
    ForgottenName,
)
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import Json, convert_response
from caretrace.client.lookup import call_operation, find_did, resolve_id_prefix
from caretrace.client.session import Session
from caretrace.operations.operation import OfPatient
from caretrace.operations.patient_names import (
    FIND_PATIENTS,
    FORGET_NAME,
    LIST_PATIENTS,
    MOVE_NUMBERS,
    NAME_PATIENT,
    NUMBER_HISTORY,
    OTHER_FILES,
    PATIENTS_MAX,
    SEARCHES,
    NameSearch,
    NameToForget,
    NumbersToMove,
    OneNumber,
    PatientListing,
    SearchesQuestion,
    TypedName,
)
from caretrace.protocol.ids import IdKind
from caretrace.text import printable
from cli import prompts
from cli.command import CliCommand, CommandResult
from cli.layout import format_fields, format_mrn, format_table
from cli.local_time import hospital_zone, local_time
from cli.options import current_os_user_name, with_read_only_session
from cli.progress import Progress
from cli.summary import StatusMark, Summary, format_count
from cli.times import CLINICAL_DATE
from node.hospital.access_log.ingest import FORGET

# --- Names ------------------------------------------------------------------------------------------------------------


@click.command(
    "name",
    cls=CliCommand,
    example="caretrace patient name 4712 --given Pia --family Weiss --born 9.2.1951 --patient pia --node north",
)
@click.argument("number", metavar="[SYSTEM|]MRN")
@click.option("--given", default="", help="The given names.")
@click.option("--family", default="", help="The family name.")
@click.option("--born", default="", metavar="DATE", help="The birth date.")
@click.option("--address", default="", help="The street and the town.")
@click.option("--patient", "who", metavar="PATIENT", help="Link the MRN to this patient: name or DID.")
@click.option("--confirm", is_flag=True, help="It is the same person, although name or birth date differ.")
@click.option("--replaces", default="", metavar="MRN", help="Remove this MRN, which was typed by mistake.")
@with_read_only_session
def store_demographics(
    session: Session,
    number: str,
    given: str,
    family: str,
    born: str,
    address: str,
    who: str | None,
    confirm: bool,
    replaces: str,
) -> CommandResult:
    """Store a patient's name, birth date and address under their MRN.

    The patient needs no key for this. What you leave out stays as it is. Imports and the gateway store names too.
    """
    typed = TypedName(
        number=number,
        given=given,
        family=family,
        birth_date=born,
        address=address,
        patient=find_did(session, who) if who else "",
        same_person=confirm,
        replaces=replaces,
        by=current_os_user_name(),
    )
    try:
        found, stored = call_operation(session, NAME_PATIENT, typed)
    except CareTraceError as error:
        if error.code == "patient.unconfirmed":
            error.hint = "check who the patient is; if it is the same person, add --confirm"
        raise
    about = {"birth_date": found.birth_date, "address": found.address, "number": found.number, "patient": found.patient}

    def summary() -> Summary:
        patient = found.patient and session.wallet.shown(found.patient)
        known = format_mrn(found.number or "")
        brief = {"born": found.birth_date, "address": found.address, "MRN": known, "patient": patient}
        body = format_fields((title, value or None) for title, value in brief.items())
        return Summary(f"This node knows the patient as {found.name or known}.", body=body)

    return CommandResult(stored, format_fields([("name", found.name), *about.items()])).with_summary(summary)


@click.command(
    "find",
    cls=CliCommand,
    example="caretrace patient find 4712 --node north\ncaretrace patient find 'Pia Weiss' --born 9.2.1951 --node north",
)
@click.argument("words", metavar="MRN|NAME", nargs=-1, required=True)
@click.option("--born", default="", metavar="DATE", help="The birth date. A search by name requires it.")
@click.option("--everywhere", is_flag=True, help="In an emergency: ask all hospitals.")
@with_read_only_session
def search_patients(session: Session, words: tuple[str, ...], born: str, everywhere: bool) -> CommandResult:
    """Find a patient of this hospital by MRN, or by name and birth date. The node logs each search.

    For --everywhere, a clinician must sign the request: --node https://NAME@HOST.
    """
    text = " ".join(words)
    is_mrn = "|" in text or any(each.isdigit() for each in text)
    search = NameSearch(
        number=text if is_mrn else "",
        name=text if born or not is_mrn else "",
        birth_date=born,
        everywhere=everywhere,
        by=current_os_user_name(),
    )
    found, _ = call_operation(session, FIND_PATIENTS, search)
    columns = ["NAME", "BORN", "MRN", "DID", "EXACT", *["HOSPITAL"] * everywhere]
    rows = [
        [
            each.name,
            each.birth_date,
            format_mrn(each.number or ""),
            each.patient,
            each.exact,
            *[each.member] * everywhere,
        ]
        for each in found.patients
    ]
    fields = {"patients": msgspec.to_builtins(found.patients), "unanswered": found.unanswered}
    silent = printable(", ".join(found.unanswered))
    note = f"no answer from {silent}: the patient may be known there; search again" if silent else ""
    if everywhere and not rows:
        note = "\n".join(
            filter(None, (note, "people who have opted out, or whom a hospital protects, may not be shown"))
        )
    return CommandResult(fields, format_table(columns, rows, "nobody found"), note).listing(
        rows, f"Found {format_count(len(rows), 'patient')}."
    )


@click.command("list", cls=CliCommand, example="caretrace patient list --node north")
@click.option(
    "--limit",
    metavar="N",
    type=click.IntRange(1, PATIENTS_MAX),
    default=PATIENTS_MAX,
    show_default=True,
    help="Maximum rows.",
)
@click.option("--after", metavar="DID", default="", help="Continue a list after this patient.")
@with_read_only_session
def list_patients(session: Session, limit: int, after: str) -> CommandResult:
    """List this hospital's patients who have a chart. It is logged, and each of them sees that.

    These are the charts that the hospital has registered, or has an MRN for. Only its operator may list them. For a
    patient who has no chart yet, use patient find.
    """
    listing = PatientListing(after=after, limit=limit, by=current_os_user_name())
    found, fields = call_operation(session, LIST_PATIENTS, listing)
    rows = [
        [
            session.wallet.names_by_did.get(each.patient or "", each.patient),
            each.name,
            each.birth_date,
            each.number and format_mrn(each.number),
        ]
        for each in found.patients
    ]
    note = f"there may be more: add --after {found.next}" if found.next else ""
    return CommandResult(fields, format_table(["PATIENT", "NAME", "BORN", "MRN"], rows, "no charts"), note).listing(
        rows, f"Listed {format_count(len(rows), 'patient')} with a chart. Each of them can see that."
    )


@click.command("forget", cls=CliCommand, example="caretrace patient forget --patient pia --node north")
@click.argument("number", metavar="[MRN]", default="")
@click.option("--patient", "who", metavar="PATIENT", help="The patient, instead of an MRN: name or DID.")
@click.option("--access-log", is_flag=True, help="Also remove their DID and MRNs from the local access log.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation of --access-log.")
@with_read_only_session
def erase_demographics(session: Session, number: str, who: str | None, access_log: bool, yes: bool) -> CommandResult:
    """Remove a patient's name, birth date, address and e-mail address from this hospital's node.

    The search log loses the name too. Records and MRNs stay. The next import with the patient's name stores it
    again. The other members keep an encrypted tombstone, so that no restoration or merger undoes this.

    Each hospital forgets for itself. To clear the search log of somebody who has no MRN here, first store their name
    under an unused one: patient name MRN --patient DID.

    With --access-log, their entries in that log belong to nobody afterwards: neither the patient nor the privacy
    officer can list or prove them. Check first that the law lets you do this.
    """
    request = NameToForget(number, (who and find_did(session, who)) or "")
    if access_log:
        return _forget_with_log(session, request, is_confirmed=yes)
    done, fields = call_operation(session, FORGET_NAME, request)
    numbers = printable(", ".join(map(format_mrn, done.numbers)))
    removed = [f"name, birth date and address under {numbers}"] if numbers else []
    removed += ["the e-mail address"] if done.mail else []
    what = ", and ".join(removed)
    note = _tombstone_note(done) + _other_hospitals_note(done)
    return CommandResult(fields, f"removed {what}", note).with_sentence(f"Removed {what}.")


def _other_hospitals_note(done: ForgottenName) -> str:
    if not done.also_ask:
        return ""
    return (
        f"\nask {printable(', '.join(done.also_ask))} to forget the patient too: a chart there keeps the name, "
        "and so do the logs of all hospitals that a search has asked"
    )


def _tombstone_note(done: ForgottenName | ForgottenIds) -> str:
    """Say whether the removal would survive a restore from backup."""
    note = "older backups still have them"
    if kept_by := done.kept_by:
        note += f", but a restoration removes them again. The tombstone is kept by {printable(', '.join(kept_by))}"
    else:
        note += ", and no other member has the tombstone yet: make a backup now, or a restoration may bring them back"
    return note + "; the node is still removing them from the search log" * (not done.searches_done)


def _forget_with_log(session: Session, request: NameToForget, *, is_confirmed: bool) -> CommandResult:
    question = "Remove this patient from the access log? Nobody can undo this"
    if not is_confirmed and not (sys.stdin.isatty() and prompts.confirm(question)):
        raise CareTraceError("log.not_confirmed", "not confirmed; nothing was changed", hint="in a script, add --yes")
    try:
        done, fields = call_operation(session, FORGET_NAME, request)
    except CareTraceError as error:
        if error.code != "patient.unknown":
            raise
        # The log also has patients of whom the node knows nothing else.
        done = ForgottenName(
            patient=request.patient or None, numbers=[request.number] if request.number else [], mail=False
        )
        fields = {"patient": done.patient, "numbers": done.numbers}
    of_log = session.node.post(FORGET, {"patient": done.patient or "", "numbers": done.numbers}, Json)
    log = convert_response(of_log, ForgottenIds)
    text = f"removed any name, birth date and address, and {log.forgotten} of these from the access log: "
    fields |= {"forgotten_in_log": log.forgotten}
    fields |= {name: of_log[name] for name in ("kept_by", "searches_done") if name in of_log}
    note = _tombstone_note(log) + _other_hospitals_note(done)
    return CommandResult(fields, text + ", ".join(log.ids), note).with_sentence(
        f"Removed any name, birth date and address. The access log has forgotten {format_count(log.forgotten, 'id')}.",
        *map(format_mrn, log.ids),
    )


@click.command("searches", cls=CliCommand, example="caretrace patient searches --number 4712 --node north")
@click.option("--number", help="Only searches that showed the patient with this MRN.")
@click.option("--from", "first", type=CLINICAL_DATE, help="First day, in local time.  [30 days before the last]")
@click.option("--to", "--until", "last", type=CLINICAL_DATE, help="Last day, in local time.  [today]")
@with_read_only_session
def list_patient_searches(
    session: Session, number: str | None, first: tuple[str, str] | None, last: tuple[str, str] | None
) -> CommandResult:
    """List who has searched for which patients, the newest first. Other hospitals' searches here are included."""
    days = date.fromisoformat(first[0]) if first else None, date.fromisoformat(last[1]) if last else None
    found, _ = call_operation(session, SEARCHES, SearchesQuestion(number, *days))
    rows = [
        [
            local_time(each.time, hospital_zone(session)),
            each.actor_name or each.actor,
            each.member,
            ", ".join(filter(None, (each.number, each.name, each.birth_date, each.patient)))
            or "(forgotten)" * each.forgotten,
            each.everywhere,
            " ".join(map(format_mrn, each.found)) or "nobody",
        ]
        for each in found.searches
    ]
    notes = [
        f"{found.damaged} search log entries are damaged" * bool(found.damaged),
        "there are more: choose fewer days" * found.more,
    ]
    text = format_table(["TIME", "WHO", "OF", "TYPED", "EMERGENCY", "FOUND"], rows, "no searches")
    return CommandResult(msgspec.to_builtins(found), text, "; ".join(filter(None, notes))).listing(
        rows, f"Found {format_count(len(rows), 'search', 'searches')}."
    )


# --- MRNs -------------------------------------------------------------------------------------------------------------


@click.command(
    "move-number",
    cls=CliCommand,
    example="caretrace patient move-number 'urn:oid:2.999.1|4711' --to pia --reason typo --dry-run --node north\n"
    "caretrace patient move-number 'urn:oid:2.999.1|4711' --to pia --reason typo --node north",
)
@click.argument("numbers", metavar="MRN...", nargs=-1, required=True)
@click.option("--to", "who", metavar="PATIENT", required=True, help="The right patient: name or DID.")
@click.option("--reason", required=True, help="Why the link was wrong. The hospital's node keeps it.")
@click.option("--by", metavar="NAME", help="Who has decided it.  [your account]")
@click.option("--only", is_flag=True, help="Leave the other MRNs that came in the same files.")
@click.option("--record", "records", metavar="RECORD", multiple=True, help="Move this undecided record too.")
@click.option("--all", "is_all", is_flag=True, help="Move all undecided records too, and renumbered or merged MRNs.")
@click.option("--dry-run", is_flag=True, help="Show what would move; change nothing.")
@with_read_only_session
def reassign_mrn(
    session: Session,
    numbers: tuple[str, ...],
    who: str,
    reason: str,
    by: str | None,
    only: bool,
    records: tuple[str, ...],
    is_all: bool,
    dry_run: bool,
) -> CommandResult:
    """Move an MRN to the right patient, with the records that were ingested under it.

    Each record is added to the right patient with its categories, dates and labels, and withdrawn from the wrong one. A
    record is undecided, and stays, if the node cannot tell under which MRN it came. You can repeat the command.

    Write SYSTEM|MRN if the MRN is not the hospital's own, or if several identifier systems have it.
    """
    request = NumbersToMove(
        numbers=numbers,
        patient=find_did(session, who),
        reason=reason,
        by=by or current_os_user_name(),
        only=only,
        records=tuple(resolve_id_prefix(session, IdKind.RECORD, each) for each in records),
        all=is_all,
        dry_run=dry_run,
    )
    return move_mrns(session, request)


def move_mrns(session: Session, request: NumbersToMove) -> CommandResult:
    """Repeat a request of ``POST /v1/patient-numbers/moves`` until no record is left, and say what has moved."""
    with Progress("moved", "records") as progress:
        done, _ = call_operation(session, MOVE_NUMBERS, request)
        while done.left and not request.dry_run:
            progress.tell(len(done.moved), len(done.moved) + len(done.left))
            page, _ = call_operation(session, MOVE_NUMBERS, request)
            done = msgspec.structs.replace(page, numbers=done.numbers, moved=done.moved + page.moved)
    rows = [[each.from_, f"moved to {each.to}"] for each in done.moved]
    rows += [[each, "would move"] for each in done.left] + [[each, "undecided"] for each in done.undecided]
    rows += [[each.record, f"not moved: {each.why}"] for each in done.refused]
    said = {
        "would move" if request.dry_run else "moved": done.numbers,
        "stay with the other patient": done.kept_numbers,
    }
    text = format_fields(
        (f"MRNs that {name}", printable(" ".join(map(format_mrn, each))) or None) for name, each in said.items()
    )
    notes = ["check the undecided records; to move them, add --record RECORD or --all"] if done.undecided else []
    if done.kept_numbers:
        notes.append("the records of the MRNs that stay are not moved; if these are wrong too, move them as well")
    if others := _possible_matches(session, done.patient):
        notes.append(
            f"the exclusions of {', '.join(others)} apply to this patient too; if that is another person, "
            f"run caretrace patient other-files {done.patient} --separate DID --reason TEXT"
        )
    verb, count = ("Would move", len(done.left)) if request.dry_run else ("Moved", len(done.moved))
    sentence = f"{verb} {format_count(len(done.numbers), 'MRN')} and {format_count(count, 'record')}."
    if notes:
        mark = StatusMark.WARNING
    elif request.dry_run:
        mark = None
    else:
        mark = StatusMark.GOOD
    return CommandResult(
        msgspec.to_builtins(done) | {"dry_run": request.dry_run},
        f"{text}\n\n{format_table(['RECORD', 'NOW'], rows, 'no records to move')}".lstrip(),
        "\n".join(notes),
        Exit.ERROR if done.refused else Exit.OK,
    ).with_heading(sentence, mark)


def _possible_matches(session: Session, patient: str) -> list[str]:
    found, _ = call_operation(session, OTHER_FILES, OfPatient(patient))
    return [each.patient for each in found.files if each.separated_by is None]


@click.command(
    "show-number", cls=CliCommand, example="caretrace patient show-number 'urn:oid:2.999.1|4711' --node north"
)
@click.argument("number", metavar="MRN")
@with_read_only_session
def show_mrn_history(session: Session, number: str) -> CommandResult:
    """Show whose MRN this is, and who has moved it and why.

    Write SYSTEM|MRN if the MRN is not the hospital's own, or if several identifier systems have it.
    """
    trace, fields = call_operation(session, NUMBER_HISTORY, OneNumber(number))
    rows = [[each.time, each.from_, each.to, each.by, each.reason] for each in trace.moves]
    moves = format_table(["TIME", "FROM", "TO", "BY", "REASON"], rows, "it was never moved")

    def summary() -> Summary:
        shown = session.wallet.shown
        brief = [[each.time, shown(each.from_), shown(each.to), each.by, each.reason] for each in trace.moves]
        body = format_table(["MOVED", "FROM", "TO", "BY", "REASON"], brief, moves)
        return Summary(f"{format_mrn(trace.number)} belongs to {shown(trace.patient)}.", [trace.patient], body, None)

    return CommandResult(fields, f"{format_fields([('patient', trace.patient)])}\n\n{moves}").with_summary(summary)
