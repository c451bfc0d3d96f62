"""``caretrace officer``: a privacy officer's complaints, unusual accesses, signed reviews, and breaches.

The node does the analysis, in ``node.hospital.access_log``. These commands find whom the officer means, ask, and format
the response.

* A "look" in flags and JSON fields, or a "visit", is a chart access: all access events of one user on one patient's
  data on one day.
* An *account* is a user's id in one log source, such as ``nberg@ehr``. One person may have several.
* A *case* groups suspicious chart accesses. A *review* is the officer's signed verdicts on a list of them.
* A *delivery* is a file that was imported into the access log. A "seal" is a checkpoint of that log, and a "line" is an
  entry.
* A *gap* is a check that could not run, such as that for neighbours without the staff's addresses. Lists name their
  gaps, because "nothing found" would mislead.

The node logs each query with the name in ``--by``; ``officer notes`` lists them. A name that matches several people is
an error, because a report must not be about the wrong person. Tables show times in the hospital's zone, which ``_ask``
leaves in Click's context for the formatting functions.

Example: ``officer cases`` shows that a nurse has opened her neighbour's chart. ``officer review --unjustified LOOK
REASON`` signs that verdict, and the next list begins where this one ended.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any, get_args

import click

from caretrace.answers import officer as answers
from caretrace.answers.officer import AffectedPatient
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Json
from caretrace.client.lookup import call_operation, find_did
from caretrace.client.session import Session
from caretrace.client.trail import period_query
from caretrace.keys.did import is_short_did
from caretrace.operations import officer as operations
from caretrace.operations.access_log import OFFICERS_LOOKS
from caretrace.operations.officer import LISTED_MAX, Verdict
from caretrace.operations.operation import Operation
from cli.access_log import (
    access_event_id,
    build_access_report_output,
    fetch_access_report,
    format_log_source_coverage,
    parse_access_event,
)
from cli.command import CommandGroup, CommandResult
from cli.layout import format_fields, format_mrn, format_table
from cli.local_time import Zone, hospital_zone, local_time, with_local_times
from cli.options import current_os_user_name, scoped_to_member, with_options, with_read_only_session
from cli.summary import StatusMark, format_count
from cli.times import SINCE, UP_TO
from cli.trail_formats import as_csv, as_excel_tsv, select_output_format
from node.formats.fhir.mrn import Mrn
from node.formats.fhir.patient_matching import name_tokens, preferred_mrn
from node.hospital.access_log.entries import flag_mistaken_entries

# By the node's code for a gap: the checks that could not run, and after the colon why. The pages have their own texts
# for these codes and for ``_REASONS``, in ``node/web/words/officer_en.js`` and ``officer_de.js``.
_GAPS = {
    "no-staff": "address, colleague, oneself: no table of staff was imported",
    "staff-unknown": "address, oneself: the user is not in the table of staff",
    "staff-address": "address: the table of staff has none for the user",
    "birth-date": "oneself: a birth date is missing",
    "patient-unknown": "surname, address, colleague, oneself: the patient's name is not known",
    "patient-address": "address: the patient's is not known",
    "no-encounters": "treatment: no table of encounters was imported",
    "staff-department": "treatment: the user's department is not known",
    "encounters-old": "treatment, in part: the access is newer than the table of encounters",
    "forgotten": "anything: the log has forgotten the patient",
}
_PROBLEMS = {
    "signature": "its signature is invalid",
    "chain": "the review before it was changed or removed",
    "verdict": "a verdict was changed or removed",
}
# Why a chart access is suspicious. Most compare the user with the patient, or with the user's peers.
_REASONS = {
    "oneself": "own chart",
    "address": "same address",
    "street": "same street",
    "surname": "same surname",
    "team": "colleague of the same department",
    "colleague": "colleague",
    "no-treatment": "no treatment, unlike their peers' accesses",
    "night": "at night, unlike their peers",
    "long": "far more accesses than their peers",
    "unlisted": "not in the table of staff",
}
_ZONE = "caretrace.officer.zone"
_VISIT = ("DAY", "WHO", "PATIENT", "ACCESSES", "DATA")
_AFFECTED: dict[str, Callable[[AffectedPatient], object]] = {
    "name": lambda each: each.name,
    "birth_date": lambda each: each.birth_date,
    "address": lambda each: each.address,
    "numbers": lambda each: each.numbers,
    "did": lambda each: each.did,
    "first": lambda each: each.first,
    "last": lambda each: each.last,
    "accesses": lambda each: each.accesses,
    "kinds": lambda each: each.kinds,
    "acts": lambda each: each.acts,
    "explained": lambda each: each.explained,
}


def _options(*options: Callable[[Any], Any]) -> Callable[[Any], Any]:
    return lambda function: with_options(function, *options)


_by = click.option("--by", metavar="NAME", default="", help="Your name, for the officers' log.  [your login name]")
_form = click.option(
    "--format",
    "form",
    type=click.Choice(["table", "json", "csv", "excel"]),
    default="table",
    show_default=True,
    help="Output: csv for programs, excel for spreadsheets.",
)
_limit = click.option(
    "--limit", type=click.IntRange(1, LISTED_MAX), default=200, show_default=True, help="Maximum rows."
)
_until = click.option("--until", "until_s", type=UP_TO, help="Up to this time; a day includes its end.  [now]")


def _from(default: str) -> Callable[[Any], Any]:
    told = f"From this time on; 7d is a week ago.{f'  [{default}]' if default else ''}"
    return click.option("--from", "from_s", type=SINCE, required=not default, help=told)


# Scanning weeks of log entries takes longer than most requests.
_SLOW = {
    name: {"timeout_s": 600.0} for name in ("cases", "unusual", "review", "breach", "mistake", "questions", "answer")
}


@click.group(
    cls=CommandGroup,
    context_settings={"default_map": _SLOW},
    elsewhere={
        "answer": "cli.commands.officer.questions:answer_question",
        "duplicates": "cli.commands.officer.duplicates:list_duplicates",
        "import": "cli.commands.officer.table_import:import_table",
        "questions": "cli.commands.officer.questions:list_questions",
    },
)
def officer() -> None:
    """For privacy officers: cases, complaints, reviews, breaches. The node logs each query."""


def _zone() -> Zone:
    zone: Zone = click.get_current_context().meta[_ZONE]
    return zone


def _ask[A](
    session: Session,
    operation: Operation[Any, A],
    by: str,
    from_s: int | None = None,
    until_s: int | None = None,
    **more: Any,
) -> tuple[A, Json]:
    click.get_current_context().meta[_ZONE] = hospital_zone(session)
    # The period includes the whole of its last second.
    period = {"from_ms": from_s and from_s * 1000, "until_ms": until_s and until_s * 1000 + 1000}
    given = {key: value for key, value in period.items() if value is not None}
    return call_operation(session, operation, operation.question(**given, **more, by=by or current_os_user_name()))


@officer.command(
    "find", example="caretrace officer find Weiss --node north\ncaretrace officer find B-2026-17 --node north"
)
@click.argument("words", metavar="MRN|NAME|COMPLAINT", nargs=-1, required=True)
@click.option("--born", default="", metavar="DATE", help="Only patients of this name who were born on this day.")
@_options(_by, with_read_only_session)
def search_patients(session: Session, words: Sequence[str], born: str, by: str) -> CommandResult:
    """Find patients by MRN, name or complaint number. They need no key.

    The number that a patient's page shows for an access through CareTrace finds them too.
    """
    found, fields = _ask(session, operations.PATIENTS, by, text=" ".join(words), birth_date=born)
    rows = [
        [
            each.name,
            each.birth_date,
            [*map(format_mrn, each.numbers)],
            each.did,
            [one.number for one in each.complaints or ()],
        ]
        for each in found.patients
    ]
    text = format_table(("NAME", "BORN", "MRNS", "DID", "COMPLAINTS"), rows, "nobody found")
    return CommandResult(fields, text, "there are more: add the given name, or --born" * found.more).listing(
        rows, f"Found {format_count(len(rows), 'patient')}."
    )


def _one_patient(session: Session, text: str, by: str) -> tuple[answers.KnownPatient, Json]:
    whole = find_did(session, text) if is_short_did(text) else text
    matches, fields = _ask(session, operations.PATIENTS, by, text=whole)
    found = matches.patients
    if not found:
        raise CareTraceError(
            "patient.not_found", f"no patient has the MRN, name or complaint {text!r}", exit_code=Exit.NOT_FOUND
        )
    if len(found) > 1:
        choices = "; ".join(f"{each.id} ({each.name or 'no name'}, {each.birth_date})" for each in found[:10])
        raise usage_error(f"{text!r} matches several patients", f"give one of these: {choices}")
    return found[0], fields["patients"][0]


def _format_complaint(complaint: answers.ComplaintNote) -> str:
    parts = [f"{complaint.number}, recorded {_day(complaint.time)} by {complaint.by}.", complaint.note]
    if complaint.is_answered:
        parts += [
            f"Answered {_day(complaint.answered)}." if complaint.answered else "Answered.",
            complaint.outcome or "",
        ]
    return " ".join(filter(None, parts))


def _about(patient: answers.KnownPatient) -> str:
    complaints = [("complaint", _format_complaint(each)) for each in patient.complaints or ()]
    numbers = [*map(format_mrn, patient.numbers)]
    return format_fields([("patient", patient.name), ("born", patient.birth_date), ("MRNs", numbers), *complaints])


@officer.command(
    "complaint", example="caretrace officer complaint B-2026-17 4712 --note 'suspects a neighbour' --node north"
)
@click.argument("number")
@click.argument("patient")
@click.option("--note", default="", help="What the complaint is about.")
@click.option("--replace", "replaces", is_flag=True, help="The number was recorded for the wrong patient: move it.")
@click.option("--answered/--open", default=None, help="Take it out of the inbox, or put it back.")
@_options(_by, with_read_only_session)
def record_complaint(
    session: Session, number: str, patient: str, note: str, by: str, replaces: bool, answered: bool | None
) -> CommandResult:
    """Record a complaint NUMBER for a PATIENT, given by MRN or name. That number then finds the patient."""
    whose = _one_patient(session, patient, by)[0].id
    noted, fields = _ask(
        session,
        operations.COMPLAINT,
        by,
        number=number,
        patient=whose,
        note=note,
        replace=replaces,
        answered=answered,
    )
    state = {None: "saved", True: "marked as answered", False: "open"}[answered]
    return CommandResult(fields, _about(noted)).with_heading(f"The complaint {number} is {state}.", StatusMark.GOOD)


@officer.command("complaints", example="caretrace officer complaints --node north")
@_options(_limit, _by, with_read_only_session)
def list_open_complaints(session: Session, limit: int, by: str) -> CommandResult:
    """List the complaints that are not answered yet, the oldest first. An answer is due after four weeks."""
    recorded, fields = _ask(session, operations.COMPLAINTS, by, limit=limit)
    inbox, inbox_fields = _ask(session, operations.REQUESTS, by, limit=operations.REQUESTS_MAX)
    from_pages = [request for request in inbox.requests if request.kind == "complaint"]
    fields["from_pages"] = [request for request in inbox_fields["requests"] if request["kind"] == "complaint"][:limit]
    complaints = [(noted.due, noted.number, _patient(noted.patient), noted.note) for noted in recorded.complaints]
    complaints += [(sent.due, "patient's page", _patient(sent.patient), sent.words) for sent in from_pages]
    rows = [[number, patient, _day(due), note] for due, number, patient, note in sorted(complaints)[:limit]]
    total = recorded.total + len(from_pages)
    notes = [_cut(len(rows), total)]
    if from_pages:
        notes.append("Answer a complaint from a patient's page in the Inbox of the staff pages.")
    if inbox.total > len(inbox.requests):
        notes.append(f"More may be open: only the oldest {len(inbox.requests)} of {inbox.total} requests were read.")
    text = format_table(("COMPLAINT", "PATIENT", "DUE", "NOTE"), rows, "no complaint is open")
    return CommandResult(fields, text, " ".join(filter(None, notes))).listing(
        rows, f"{format_count(total, 'complaint is', 'complaints are')} open."
    )


@officer.command("patient", example="caretrace officer patient B-2026-17 --for-patient --unfold --node north")
@click.argument("words", metavar="MRN|NAME|COMPLAINT", nargs=-1, required=True)
@click.option("--line", default="", metavar="NUMBER", help="Only the access with this number on the patient's page.")
@click.option("--unfold", is_flag=True, help="Show each access, also those of service clients and ward lists.")
@click.option(
    "--for-patient", is_flag=True, help="To hand out: no complaints, and names of staff only as log_names says."
)
@_options(_from("the beginning"), _until, _form, _by, with_read_only_session, scoped_to_member)
def show_accesses_to_patient(
    session: Session,
    words: Sequence[str],
    form: str,
    by: str,
    line: str,
    unfold: bool,
    for_patient: bool,
    **bounds: int | None,
) -> CommandResult:
    """Show who has accessed a patient's data, in this hospital's systems and through CareTrace; newest first."""
    found, fields = _one_patient(session, " ".join(words), by)
    if for_patient:
        found.complaints = fields["complaints"] = []
    whose = {
        "patient" if found.did else "number": found.id,
        "for_patient": for_patient,
        "by": by or current_os_user_name(),
    }
    query = period_query(**bounds)
    whole = fetch_access_report(session, OFFICERS_LOOKS.path(), query | whose)
    line = "".join(line.lower().split())
    whole.entries = [
        each
        for each in flag_mistaken_entries(whole.entries)
        if access_event_id(parse_access_event(each)).startswith(line)
    ]
    listed = build_access_report_output(session, whole, form, is_unfolded=unfold or bool(line))
    if line:
        listed = replace(listed, note=f"{listed.note}\nThis lists only accesses with the number {line}.".strip())
    text = f"{_about(found)}\n\n{listed.text}" if form == "table" else listed.text
    shown = replace(listed, fields=listed.fields | {"patient": fields}, text=text, summary=None)
    return shown.with_heading(whole.sentence) if form == "table" else shown


def _accounts(session: Session, people: Iterable[str], by: str) -> list[str]:
    """Return the keys of the accounts that each text matches. An ambiguous name is an error."""
    keys = []
    for text in people:
        found = [] if is_short_did(text) else _ask(session, operations.ACCOUNTS, by, text=text)[0].accounts
        if not found and (is_short_did(text) or session.wallet.knows(text, session.status.member)):
            found = _ask(session, operations.ACCOUNTS, by, text=find_did(session, text))[0].accounts
        if not found:
            detail = f"neither the access log, the staff list nor the wallet knows a member of staff {text!r}"
            raise CareTraceError("account.not_found", detail, exit_code=Exit.NOT_FOUND)
        names = {frozenset(name_tokens(each.name)) for each in found}
        # Accounts count as one person's only if they have the same name, and each is in another log source.
        if len(names) > 1 or len({each.source for each in found}) < len(found):
            choices = "; ".join(f"{each.key} ({each.name or 'no name'})" for each in found[:10])
            raise usage_error(f"{text!r} matches several people", f"give one or more of these: {choices}")
        keys += [each.key for each in found]
    return keys


def _who(account: answers.StaffAccount) -> str:
    return f"{account.name} ({account.key})" if account.name else account.key


def _name(account: answers.StaffAccount) -> str:
    return f"{account.name or account.id} in {account.source}"


def _patient(patient: answers.KnownPatient) -> str:
    number = Mrn.parse(preferred_mrn(patient.numbers)).value if patient.numbers else patient.did
    return ", ".join(filter(None, (patient.name, number))) or "a forgotten patient"


def _time(text: str | None) -> str:
    if not text:
        return "now"
    day, clock, zone = local_time(text, _zone()).split(" ", 2)
    return f"{day} {clock[:5]} {zone}"


def _day(text: str | None) -> str:
    return _time(text)[:10]


def _scope(scope: answers.ListScope) -> str:
    period = f"from {_time(scope.from_)} to {_time(scope.until or scope.listed or None)}"
    begin = period if scope.after_seal is None else f"after checkpoint {scope.after_seal}"
    return begin if scope.seal is None else f"{begin}, up to checkpoint {scope.seal}"


def _visit(visit: answers.PatientVisit) -> list[object]:
    count = f"{visit.count} ({visit.failed} failed)" if visit.failed else visit.count
    return [_day(visit.first), _name(visit.account), _patient(visit.patient), count, visit.kinds]


def _flat(row: Json) -> Json:
    """Return a row with one text in each cell."""
    flat: Json = {}
    for name, value in row.items():
        if isinstance(value, dict):
            flat |= {f"{name}_{inner}": each for inner, each in _flat(value).items()}
        else:
            flat[name] = "; ".join(value) if isinstance(value, list) else value
    return flat


def _in_form(
    sentence: str,
    fields: Json,
    form: str,
    rows: Sequence[Json],
    parts: Iterable[str],
    note: str,
    first: Sequence[str] = (),
) -> CommandResult:
    """Answer with ``parts`` for people, or with the rows as a table for programs or spreadsheets."""
    select_output_format(form)
    flat = with_local_times(map(_flat, rows), _zone())
    if form == "csv":
        return CommandResult(fields, as_csv(flat, first), note)
    if form == "excel":
        return CommandResult(fields, note=note, data=as_excel_tsv(flat, first))
    return CommandResult(fields, "\n\n".join(filter(None, (*parts, note)))).with_heading(sentence)


def _cut(shown: int, total: int) -> str:
    return f"This shows {shown} of {total}. Raise --limit, or choose a shorter period." if shown < total else ""


@officer.command("person", example="caretrace officer person 'Nora Berg' --from 7d --node north")
@click.argument("people", metavar="WHO...", nargs=-1, required=True)
@_options(_from("30 days ago"), _until, _limit, _form, _by, with_read_only_session)
def show_accesses_by_staff(session: Session, people: Sequence[str], form: str, **asked: Any) -> CommandResult:
    """Show what somebody has accessed in the hospital's systems and read through CareTrace, and their searches.

    WHO is a name, an id in the log, or a DID. Accounts with the same name in other systems are included; ID@SOURCE
    means only that one.
    """
    found, fields = _ask(session, operations.PERSON, accounts=_accounts(session, people, asked["by"]), **asked)
    searches = [
        [_time(each.time), each.typed, each.everywhere, "; ".join(map(_patient, each.found)) or "nobody"]
        for each in found.searches
    ]
    parts = [
        format_fields([*(("account", _who(each)) for each in found.accounts), ("period", _scope(found.scope))]),
        format_table((*_VISIT, "ACTS"), ([*_visit(each), each.acts] for each in found.visits), "No access is listed."),
        format_table(("SEARCHED", "TYPED", "EMERGENCY", "FOUND"), searches, "No search for a patient is logged."),
        _cut(len(searches), found.searches_total),
        f"{found.searches_damaged} search log entries are damaged." * bool(found.searches_damaged),
    ]
    notes = [_cut(len(found.visits), found.total), *_counted_without_entry(found.visits), *_whom_to_ask(found.ask_also)]
    return _in_form(
        f"Found {format_count(found.accesses, 'access', 'accesses')}.",
        fields,
        form,
        fields["visits"],
        parts,
        "\n".join(notes).strip(),
    )


def _counted_without_entry(rows: Sequence[answers.PatientVisit | answers.AffectedPatient]) -> Iterator[str]:
    """Explain the rows that have no entry in the period."""
    kinds = {kind for each in rows for kind in each.kinds}
    if answers.POSSIBLE_EXPORT in kinds:
        why = "the patient has no entry for it, but an earlier entry still let the study fetch their records."
        yield f"A {answers.POSSIBLE_EXPORT} is counted: {why}"
    if any(kind.endswith(answers.EARLIER_THAT_DAY) for kind in kinds):
        yield "An access that was logged earlier that day is counted: repeating it on the same day adds no entry."


def _whom_to_ask(hospitals: list[str]) -> list[str]:
    why = "Other hospitals may see more accesses of these accounts, or know the names of listed patients."
    return [f"{why} Also ask: {', '.join(hospitals)}."] if hospitals else []


@officer.command(
    "unusual", example="caretrace officer unusual --node north\ncaretrace officer unusual --from 1d --node north"
)
@_options(_from("the last review; at first, 7 days ago"), _until, _limit, _form, _by, with_read_only_session)
def list_unusual_access(session: Session, form: str, **asked: Any) -> CommandResult:
    """List chart accesses in the hospital's own systems that no treatment explains, the most unusual first.

    A chart access (LOOK) is all that one person did with one patient's data on one day. It is listed for the same
    surname, address or street, a colleague, oneself, or no treatment. Service clients and ward lists are left out. The
    output says which checks could not run, because their data was not imported with caretrace officer import.
    """
    found, fields = _ask(session, operations.UNUSUAL, **asked)
    counts = {"chart accesses": found.visits, "explained by a treatment": found.explained, "unusual": found.unusual}
    rows = [[each.look, each.reasons, *_visit(each), each.verdict] for each in found.looks]
    parts = [
        format_fields(
            [
                ("list", found.list_id),
                ("entries", _scope(found.scope)),
                *counts.items(),
                ("why", found.reasons or None),
            ]
        ),
        format_table(
            ("LOOK", "WHY", *_VISIT, "VERDICT"),
            rows,
            "The checks that ran have found nothing.",
            minor=("DATA", "ACCESSES"),
        ),
    ]
    note = "\n".join([*_gaps(found.gaps), _cut(len(rows), found.unusual)]).strip()
    return _in_form(
        f"Unusual: {found.unusual:,} of {format_count(found.visits, 'chart access', 'chart accesses')}.",
        fields,
        form,
        fields["looks"],
        parts,
        note,
    )


@officer.command(
    "cases", example="caretrace officer cases --node north\ncaretrace officer cases c3fa9c01b2 --node north"
)
@click.argument("case", default="", metavar="[CASE]")
@click.option(
    "--looks", type=click.IntRange(1, LISTED_MAX), help="Maximum chart accesses per case.  [20; of one CASE, all]"
)
@_options(_from("the last review; at first, 7 days ago"), _until, _limit, _by, with_read_only_session)
def list_privacy_cases(session: Session, case: str, looks: int | None, **asked: Any) -> CommandResult:
    """List suspicious accesses in the hospital's own systems as privacy cases, the most serious first.

    A case is one person's accesses to relatives, neighbours or far more patients than their peers, or the accesses to a
    colleague or of many people to one patient. Give a CASE to see its chart accesses (LOOK). Give verdicts with
    caretrace officer review.
    """
    found, fields = _ask(session, operations.CASES, case=case, looks=looks or (LISTED_MAX if case else 20), **asked)
    counts: Json = {"chart accesses": found.visits, "explained by a treatment": found.explained}
    counts |= {f"explained by the work of {each.department}": each.looks for each in found.services}
    counts |= {"cases": f"{found.total}, of which {found.open} are open"}
    rows = [
        [each.case, _subject(each), _why(each), f"{each.open} of {each.total}", _day(each.due)] for each in found.cases
    ]
    access_events = found.cases[0].looks if case else ()
    of_case = [
        [each.look, _time(each.first), *_visit(each)[1:4], _stays(each), each.reasons, each.verdict]
        for each in access_events
    ]
    parts = [
        format_fields([("list", found.list_id), ("entries", _scope(found.scope)), *counts.items()]),
        format_table(("CASE", "ABOUT", "WHY", "OPEN", "DUE"), rows, "The checks that ran have found nothing."),
        format_table(("LOOK", "TIME", *_VISIT[1:4], "STAYS", "WHY", "VERDICT"), of_case, ""),
        "\n".join(
            [
                *map(format_log_source_coverage, found.coverage),
                *_gaps(found.gaps),
                "" if case else _cut(len(rows), found.total),
            ]
        ).strip(),
    ]
    return CommandResult(fields, "\n\n".join(filter(None, parts))).with_heading(
        f"Open: {found.open:,} of {format_count(found.total, 'case')}."
    )


def _subject(case: answers.OfficerCase) -> str:
    first = case.looks[0]
    who = f"{first.account.name or first.account.id} ({first.department})"
    whom = _patient(first.patient) if case.patients == 1 else f"{case.patients} patients"
    return f"{who if case.people == 1 else str(case.people) + ' people'} looked at {whom}"


def _why(case: answers.OfficerCase) -> str:
    numbers = {
        "many-patients": f"{case.count} such patients, and their peers have {case.usual}",
        "many-people": f"{case.count} such people, and other patients have {case.usual}",
    }
    return "; ".join(filter(None, [*(_REASONS.get(each, each) for each in case.reasons), numbers.get(case.kind)]))


def _stays(look: answers.CaseLook) -> list[str]:
    return [f"{each.department or each.staff} {_day(each.start)} to {_day(each.end)}" for each in look.stays]


def _gaps(gaps: dict[str, int]) -> Iterator[str]:
    return (f"Not checked for {count} of the chart accesses: {_GAPS.get(gap, gap)}." for gap, count in gaps.items())


def _verdict(name: str, text: str) -> Callable[[Any], Any]:
    return click.option(f"--{name}", type=(str, str), multiple=True, metavar="LOOK REASON", help=text)


@officer.command(
    "review",
    example="caretrace officer review --unjustified 3fa9c01b2e 'her neighbour; no task' --by 'Ruth Meier' --node north",
)
@_verdict("justified", "The chart access was justified, and why.")
@_verdict("unjustified", "The chart access was not justified, and why.")
@_verdict("unclear", "The chart access was examined without a result, and what is still open.")
@click.option("--note", default="", help="A note on the whole review. Name no patient: it cannot be removed.")
@click.option("--list", "list_id", default="", metavar="ID", help="The list that you have reviewed.  [your newest]")
@click.option("--keep-open", is_flag=True, help="Sign only these verdicts. The next list still has the others.")
@_options(_by, with_read_only_session)
def sign_access_review(
    session: Session, note: str, list_id: str, keep_open: bool, by: str, **verdicts: Sequence[tuple[str, str]]
) -> CommandResult:
    """Sign that you have reviewed a list of cases or unusual accesses, with a verdict for each that you have examined.

    LOOK is the id of a chart access, or of a case to cover all its accesses. A review cannot be changed, but a later
    one may give another verdict. The next list begins where this one ended, unless you had chosen its period.
    """
    findings = [operations.Judgement(look, name, why) for name in get_args(Verdict) for look, why in verdicts[name]]
    signed, fields = _ask(
        session, operations.REVIEW, by, list_id=list_id, note=note, keep_open=keep_open, findings=findings
    )
    return CommandResult(
        fields, _review(signed), "Keep the digest outside this node, for example on the printout."
    ).with_heading("The review is signed.", StatusMark.GOOD)


def _review(review: answers.SignedReview) -> str:
    checked = [("CHANGED", [_PROBLEMS[each] for each in review.problems] or None), ("digest", review.digest)]
    if review.number is None or not (review.officer and review.scope):
        return format_fields([("review", f"of {_time(review.time)}: it cannot be read"), *checked])
    who = review.officer
    about = [
        ("review", f"{review.number}, signed {_time(review.time)}"),
        ("by", f"{who.name} ({'logged in at the hospital' if who.logged_in else 'as stated at the node'})"),
        ("reviewed", _scope(review.scope)),
        ("chart accesses", f"{review.listed} unusual, {len(review.findings) + (review.forgotten or 0)} examined"),
        ("deleted", f"{review.forgotten} verdicts about forgotten patients" if review.forgotten else None),
        ("note", review.note or None),
        ("ledger", "in no checkpoint yet" if review.sealed_in is None else f"in checkpoint {review.sealed_in}"),
    ]
    rows = [
        [
            each.look,
            _day(each.first),
            _name(each.account),
            _patient(each.patient),
            each.verdict,
            each.reason,
        ]
        for each in review.findings
    ]
    verdicts = format_table(("LOOK", *_VISIT[:3], "VERDICT", "REASON"), rows, "")
    return "\n".join([format_fields([*about, *checked]), *_gaps(review.gaps or {}), verdicts]).strip()


@officer.command("reviews", example="caretrace officer reviews --node north")
@_options(_limit, _by, with_read_only_session)
def verify_and_list_reviews(session: Session, **asked: Any) -> CommandResult:
    """Check all signed reviews, and show them, the newest first. Exit code 6 if one was changed, added or removed.

    From protocol version 3 on, the next checkpoint puts each review on the ledger. Before that, only its digest on your
    printout shows if the newest review was removed, or replaced by somebody with the node's keys.
    """
    found, fields = _ask(session, operations.REVIEWS, **asked)
    if found.is_intact:
        result = f"Reviews checked: {found.total}. They match their signatures, each other, and their checkpoints."
    else:
        result = f"The reviews are NOT as they were signed. {found.mismatch or 'See CHANGED above.'}"
    lost = "The log has lost checkpoints, as after a restore. Reviews in them are missing." * found.lost_seals
    text = "\n\n".join(filter(None, [*map(_review, found.reviews), result, lost]))
    if not found.is_intact:
        mark = StatusMark.BAD
    elif lost:
        mark = StatusMark.WARNING
    else:
        mark = StatusMark.GOOD
    return CommandResult(fields, text, exit_code=Exit.OK if found.is_intact else Exit.UNVERIFIED).with_heading(
        f"The reviews are {'as' if found.is_intact else 'NOT as'} they were signed.", mark
    )


@officer.command(
    "breach",
    example="caretrace officer breach 'Nora Berg' --from 90d --noticed 2h --node north\n"
    "caretrace officer breach nberg@ehr --from 90d --noticed 2h --format excel --node north > affected.csv",
)
@click.argument("people", metavar="WHO...", nargs=-1, required=True)
@click.option(
    "--noticed", "noticed_s", type=SINCE, required=True, help="When the hospital learned of it; 2h is two hours ago."
)
@_options(_from(""), _until, _form, _by, with_read_only_session)
def list_patients_in_breach(
    session: Session, people: Sequence[str], noticed_s: int, form: str, **asked: Any
) -> CommandResult:
    """List the patients whom some users or service clients accessed, for a breach notification within 72 hours.

    WHO is as for caretrace officer person. The formats csv and excel have one row for each patient, with the address.
    """
    found, fields = _ask(
        session,
        operations.BREACH,
        accounts=_accounts(session, people, asked["by"]),
        noticed_ms=noticed_s * 1000,
        **asked,
    )
    patients = found.patients
    about = [
        *(("hospital", found.hospital), ("contact", found.contact), ("made", _time(found.time))),
        ("noticed", _time(found.noticed)),
        ("notice due", f"{_time(found.deadline)}{': OVERDUE, so give the reasons for the delay' * found.is_overdue}"),
        *(("account", _who(each)) for each in found.accounts),
        ("period", _scope(found.scope)),
        ("patients", f"{len(patients)}, of whom {sum(not each.name for each in patients)} have no known name"),
        ("accesses", f"{found.accesses}, and {found.failed} failed attempts"),
        *([("unreadable searches", found.damaged_searches)] if found.damaged_searches else ()),
    ]
    rows = [
        [
            each.name,
            each.birth_date,
            [*map(format_mrn, each.numbers)] or each.did or "forgotten",
            _day(each.first),
            _day(each.last),
            *(each.accesses, each.kinds, each.explained),
        ]
        for each in patients
    ]
    parts = [
        format_fields(about),
        format_table(("KIND OF DATA", "PATIENTS"), ([each.kind, each.patients] for each in found.kinds), ""),
        format_table(
            ("NAME", "BORN", "MRNS", "FIRST", "LAST", "ACCESSES", "DATA", "TREATED"),
            rows,
            "No patient is listed.",
            minor=("FIRST", "LAST"),
        ),
    ]
    sources = (
        f"{each.name} (from {_time(each.since)}, last delivery {_time(each.delivered)})" for each in found.sources
    )
    note = f"Covered: these accounts in {', '.join(['CareTrace', *sources])}. Other accesses are not listed."
    notes = [note, *_counted_without_entry(patients), *_whom_to_ask(found.ask_also)]
    note = "\n".join([*notes, *map(format_log_source_coverage, found.coverage)])
    return _in_form(
        f"The breach affects {format_count(len(found.patients), 'patient')}.",
        fields,
        form,
        [{name: cell(each) for name, cell in _AFFECTED.items()} for each in patients],
        parts,
        note,
        list(_AFFECTED),
    )


@officer.command("deliveries", example="caretrace officer deliveries --from 90d --node north")
@_options(_from("30 days ago"), _until, _limit, _by, with_read_only_session)
def list_audit_log_imports(session: Session, **asked: Any) -> CommandResult:
    """List the files that were imported into the access log, and name the days that a source has not delivered."""
    found, fields = _ask(session, operations.DELIVERIES, **asked)
    rows = [
        [
            *(each.delivery, each.source, each.file),
            _time(each.time),
            each.first and f"{_day(each.first)} to {_day(each.last)}",
            each.lines,
            each.is_mistaken,
        ]
        for each in found.deliveries
    ]
    text = format_table(
        ("DELIVERY", "SOURCE", "FILE", "IMPORTED", "DAYS", "NEW ENTRIES", "MISTAKEN"),
        rows,
        "no file is listed",
        minor=("DAYS",),
    )
    return CommandResult(
        fields, "\n".join([text, "", *map(format_log_source_coverage, found.coverage)]), _cut(len(rows), found.total)
    ).with_heading(f"The log has entries from {format_count(found.total, 'file')}.")


@officer.command(
    "mistake",
    example="caretrace officer mistake --delivery 3fa9c01b2e77 --reason 'The export mixed up users' --node north\n"
    "caretrace officer mistake --patient 4712 --line 9c01b2e773fa --reason 'Shared login' --node north",
)
@click.option("--delivery", default="", metavar="ID", help="A file, as caretrace officer deliveries lists it.")
@click.option("--patient", "whose", default="", metavar="MRN|NAME", help="The patient of --line.")
@click.option("--line", default="", metavar="NUMBER", help="One entry, as caretrace officer patient --unfold lists it.")
@click.option("--reason", required=True, help="Why it is mistaken. Each patient concerned reads this, so name nobody.")
@_options(_by, with_read_only_session)
def mark_log_entries_mistaken(
    session: Session, delivery: str, whose: str, line: str, reason: str, by: str
) -> CommandResult:
    """Mark an access log entry, or all entries of a delivery, as mistaken. A mark cannot be removed.

    Patients still see the entry, with the mark and its reason. The officer's lists of cases, people and breaches leave
    it out. Entries that another delivery has too are not marked with a delivery.
    """
    if bool(delivery) == bool(line) or bool(line) != bool(whose):
        raise usage_error("give either --delivery, or --patient and --line", "caretrace officer deliveries lists files")
    patient = _one_patient(session, whose, by)[0].id if whose else ""
    done, fields = _ask(
        session, operations.MISTAKE, by, delivery=delivery, patient=patient, line="".join(line.split()), reason=reason
    )
    own = f"{done.own} entries are your own accesses, and were not marked: ask a deputy" * bool(done.own)
    return CommandResult(
        fields, f"Entries marked as mistaken: {done.marked}. The next checkpoint covers the marks.", own
    ).with_sentence(
        f"Marked {format_count(done.marked, 'entry', 'entries')} as mistaken. The next checkpoint covers the marks."
    )


@officer.command("notes", example="caretrace officer notes --from 7d --node north")
@_options(_from("30 days ago"), _until, _limit, _by, with_read_only_session)
def list_officer_queries(session: Session, **asked: Any) -> CommandResult:
    """List the privacy officers' own queries, the newest first."""
    found, fields = _ask(session, operations.NOTES, **asked)
    rows = [
        [
            _time(each.time),
            each.officer.name,
            each.officer.logged_in,
            each.act,
            "; ".join([*map(_patient, each.patients), *each.accounts]),
        ]
        for each in found.notes
    ]
    text = format_table(("TIME", "WHO", "LOGGED IN", "LIST", "ABOUT"), rows, "nothing is logged")
    return CommandResult(
        fields, text, "there are more: raise --limit, or choose a shorter period" * found.more
    ).listing(rows, f"Found {format_count(len(rows), 'query', 'queries')} by officers.")


@officer.command("signatures", example="caretrace officer signatures --from 7d --node north")
@_options(_from("30 days ago"), _until, _limit, _by, with_read_only_session)
def list_staff_signed_transactions(session: Session, **asked: Any) -> CommandResult:
    """List the transactions that staff signed with the hospital's key on the staff pages, the newest first."""
    found, fields = _ask(session, operations.SIGNATURES, **asked)
    rows = [
        [_time(each.time), each.name, each.sub, each.office, each.method, each.transaction] for each in found.signatures
    ]
    text = format_table(("TIME", "WHO", "ACCOUNT", "STAFF ROLE", "METHOD", "TRANSACTION"), rows, "nothing was signed")
    return CommandResult(
        fields, text, "there are more: raise --limit, or choose a shorter period" * found.more
    ).with_sentence(
        f"Found {format_count(len(rows), 'signature')} made at the pages for staff in this period.",
        body=text if rows else "",
        mark=None,
    )
