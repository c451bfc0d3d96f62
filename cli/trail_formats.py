"""Has the options for an audit trail's period and format, and writes a trail as a table, JSON, CSV or FHIR.

JSON and CSV have all fields of each entry ("line"), also those of a newer node. A table has only the caller's
``columns``, such as ``OF_PATIENT``:

* The *full* table, for a pipe, has one row for each entry.
* The *brief* table, for a terminal, has four columns, and one row for each act (``cli.trail_acts``).

Texts in a trail come from other members, and privacy officers open it in spreadsheets. So a cell that begins like a
formula gets an apostrophe in front. The format ``excel`` is UTF-16 with tabs, which Excel opens correctly in every
country. There, texts that look like numbers get the apostrophe too.

Example: An import adds 40 laboratory results in one transaction. CSV has 40 rows, and a terminal shows one: "added 40
laboratory results".
"""

import csv
import io
import json
import re
import sys
from codecs import BOM_UTF16_LE
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import IO, Any, NamedTuple

import click
import msgspec

from caretrace.answers.consent import Consent
from caretrace.answers.trail import TrailLine
from caretrace.client.errors import CareTraceError, usage_error
from caretrace.client.http import Json, convert_response, response_field
from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.client.trail_lines import NEWER
from caretrace.client.wallet import Wallet
from caretrace.keys.did import encode_did
from caretrace.operations.consent import CONSENTS
from caretrace.operations.operation import OfPatient
from caretrace.protocol.study import EXPORT_ACTION, name_export
from caretrace.text import printable
from cli.command import CommandResult, wants_json
from cli.layout import format_action_or_status, format_purpose, format_refusal, format_table, is_brief, short_id
from cli.local_time import Zone, format_time_cell, format_zone_for_heading, hospital_zone, with_local_times
from cli.lookup import format_entry_actor, format_hospital_contacts, practitioners_in, wallet_with_display_names
from cli.options import with_options
from cli.proposal_text import format_vote
from cli.summary import Summary
from cli.times import SINCE, UP_TO
from cli.trail_acts import GROUNDS, ActNames, describe_act, format_attempt, group_into_acts
from node.formats.fhir.audit_event import audit_event_bundle


class AnnotatedTrailEntry(TrailLine, kw_only=True):
    """A trail entry with what a command adds: an audit's ``finding``, and what is ``newer`` than this release."""

    finding: str | None = None
    newer: tuple[str, ...] = ()


class BriefRow(NamedTuple):
    """A row of a trail in a terminal. Its ``time`` is RFC 3339 UTC."""

    time: str
    who: str
    what: str
    transaction: str


class TrailStyle(NamedTuple):
    """What a table of a trail needs besides its entries.

    Attributes:
        wallet: names the people.
        zone: that of the times.
        rules: the consents and exclusions by id. A brief table shows only the id of one that is not here.
    """

    wallet: Wallet
    zone: Zone
    rules: Mapping[str, Consent] = frozendict()


_EXPORTED = "export without name or numbers"
_UNSTATED = dict.fromkeys(("patient", "record", "category", "custodian", "purpose", "consent")) | {
    "member": "",
    "code": "",
}


def parse_trail_entry(fields: Json) -> AnnotatedTrailEntry:
    """Parse a trail entry. One that a command has derived from a proof or from an emergency lacks some fields."""
    return convert_response(
        _UNSTATED | {name: value for name, value in fields.items() if value is not None}, AnnotatedTrailEntry
    )


def period_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Give a command ``--from`` and ``--until``, as ``from_s`` and ``until_s``."""
    return with_options(
        function,
        click.option("--from", "from_s", type=SINCE, help="From this time on; 7d is a week ago."),
        click.option("--until", "until_s", type=UP_TO, help="Up to this time; a day includes its end."),
    )


FIELDS = (
    *("time", "height", "transaction", "actor", "member", "action", "record", "category", "purpose", "consent"),
    *("outcome", "code", "served", "emergency", "reason"),
)
"""The first columns of every CSV of a trail; other fields follow."""
NAMED = ("actor_name", "actor_role", "hospital", "ask")
"""The fields for the person who acted, their hospital and its contact."""
_OTHER_MEMBER = {
    "take-back": "taken back from",
    "release-labels": "key given to",
    "choose-hospital": "in place of",
    "follow": "may continue at",
}
_ACTS_OF_HOLDERS = {
    *("pack", "unpack", "ship", "receive-shipment", "split-shipment", "send-back"),
    *("dispense", "take-back", "undo", "decommission"),
}
_ACTS_OF_HOLDERS_OR_MEMBERS = {"scan", "quarantine"}
# A spreadsheet would run a cell that begins like this as a formula.
_FORMULA = ("=", "+", "-", "@", "\uff1d", "\uff0b", "\uff0d", "\uff20")
_NUMBER = re.compile(r"[0-9][0-9.,:/eE+-]*")
_COLUMNS: dict[str, Callable[[TrailStyle, AnnotatedTrailEntry], object]] = {
    "WHAT": lambda _, line: format_action_or_status(line.finding or ""),
    "TIME": lambda style, line: format_time_cell(line.time, style.zone),
    "ACTOR": lambda style, line: format_entry_actor(style.wallet, line),
    "MEMBER": lambda _, line: _member_of_actor(line),
    "ACTION": lambda _, line: format_action_or_status(line.action),
    "PATIENT": lambda style, line: line.patient and style.wallet.shown(line.patient),
    "RECORD": lambda _, line: short_id(line.record),
    "CATEGORY": lambda _, line: line.category,
    "PURPOSE": lambda _, line: format_purpose(line.purpose or ""),
    "ABOUT": lambda _, line: short_id(line.record or line.case),
    "CONSENT": lambda _, line: short_id(line.consent),
    "OUTCOME": lambda style, line: (
        _vote(style.wallet, line)
        or _delegation(style.wallet, line)
        or _agreement(style, line)
        or format_outcome(line, style.zone)
    ),
    "TX": lambda _, line: short_id(line.transaction),
}
OF_PATIENT = ("TIME", "ACTOR", "MEMBER", "ACTION", "RECORD", "CATEGORY", "PURPOSE", "CONSENT", "OUTCOME", "TX")
OF_PRACTITIONER = ("TIME", "ACTION", "PATIENT", "RECORD", "CATEGORY", "PURPOSE", "OUTCOME", "TX")
OF_FINDINGS = ("WHAT", "TIME", "ACTOR", "MEMBER", "ACTION", "PATIENT", "ABOUT", "PURPOSE", "OUTCOME", "TX")

format_option = click.option(
    "--format",
    "form",
    type=click.Choice(["table", "json", "csv", "excel", "fhir"]),
    default="table",
    show_default=True,
    help="Output: csv for programs, excel for spreadsheets, fhir for a Bundle of R4 AuditEvents after IHE BALP.",
)


def build_trail_output(
    session: Session,
    fields: Json,
    output_format: str,
    columns: Sequence[str],
    *,
    empty: str = "the trail is empty",
    accesses: Sequence[BriefRow] = (),
) -> CommandResult:
    """Return the ``entries`` of ``fields`` as a command's result in the chosen format.

    In a terminal, ``accesses`` from other logs join the table.
    """
    lines = response_field(fields, "entries", list[Json])
    zone = hospital_zone(session)
    select_output_format(output_format)
    if output_format == "csv":
        return CommandResult(fields, as_csv(with_local_times(lines, zone), FIELDS))
    if output_format == "excel":
        return CommandResult(fields, data=as_excel_tsv(with_local_times(lines, zone), FIELDS))
    if output_format == "fhir":
        return CommandResult(fields, json.dumps(audit_event_bundle(lines, session.genesis, session.members())))
    entries = list(map(parse_trail_entry, lines))
    full = format_full_table(TrailStyle(session.wallet, zone), entries, columns, empty)

    def summary() -> Summary:
        style = TrailStyle(session.wallet, zone)
        if "CONSENT" in columns and is_brief():
            # Not everybody who may see a trail may see the consents. The rows then have their ids.
            with suppress(CareTraceError):
                style = _with_rules(session, style, entries)
        return Summary(body=format_brief_table(style, entries, columns, empty, accesses))

    return CommandResult(fields, full + format_hospital_contacts(lines)).with_summary(summary)


def _with_rules(session: Session, style: TrailStyle, entries: Sequence[AnnotatedTrailEntry]) -> TrailStyle:
    """Fetch the consents and exclusions that a trail's entries have made or ended, and the names of their people."""
    changes = [each for each in entries if each.action in ("grant", "revoke", "exclude", "end-exclusion")]
    named = {each.consent for each in changes}
    rules = {
        rule.consent: rule
        for patient in {each.patient for each in changes if each.patient and _asks_as_person(session, each.patient)}
        for rule in call_operation(session, CONSENTS, OfPatient(patient))[0].consents
        if rule.consent in named
    }
    people = (did for rule in rules.values() for did in practitioners_in(rule.provision))
    return style._replace(wallet=wallet_with_display_names(session, people), rules=rules)


def _asks_as_person(session: Session, patient: str) -> bool:
    """The node logs an operator's look at consents, and reading a trail must not add to it."""
    if session.caller:
        return True
    key = session.socket_asker.key_for(patient)
    return key is not None and encode_did(key.did) == patient


def format_full_table(
    style: TrailStyle, entries: Sequence[AnnotatedTrailEntry], columns: Sequence[str], empty: str = ""
) -> str:
    """Write entries as a table with all ``columns``, as a pipe gets it."""
    rows = [[_COLUMNS[column](style, entry) for column in columns] for entry in entries]
    titles = [f"TIME ({format_zone_for_heading(style.zone)})" if each == "TIME" else each for each in columns]
    return format_table(titles, rows, empty)


def format_brief_table(
    style: TrailStyle,
    entries: Sequence[AnnotatedTrailEntry],
    columns: Sequence[str],
    empty: str = "",
    accesses: Sequence[BriefRow] = (),
) -> str:
    """Write entries, and ``accesses`` from other logs, in four columns that fit a terminal."""
    joined = [*(_brief_row(style, act, columns) for act in group_into_acts(entries)), *accesses]
    if accesses:
        joined.sort(key=lambda row: row.time)
    times = _brief_times([format_time_cell(row.time, style.zone) for row in joined], style.zone)
    rows = [[time, *row[1:]] for time, row in zip(times, joined, strict=True)]
    return format_table([f"TIME ({format_zone_for_heading(style.zone)})", "WHO", "WHAT", "TX"], rows, empty)


def _member_of_actor(entry: AnnotatedTrailEntry) -> str:
    """A key that holds goods has no known member. The entry's ``member`` has only paid for the transaction."""
    member = entry.hospital or entry.member
    if entry.action in _ACTS_OF_HOLDERS_OR_MEMBERS:
        return f"via {member}"
    # Records are taken back too.
    return "" if entry.action in _ACTS_OF_HOLDERS and not entry.record else member


def _brief_times(cells: Sequence[str], zone: Zone) -> list[str]:
    """Shorten a column of times to minutes. If all are of this year, leave it out."""
    if not all(cell.startswith(f"{datetime.now(zone).year}-") for cell in cells):
        return [cell[:16] for cell in cells]
    return [f"{time.day} {time:%b %H:%M}" for time in map(datetime.fromisoformat, cells)]


def _brief_row(style: TrailStyle, act: Sequence[AnnotatedTrailEntry], columns: Sequence[str]) -> BriefRow:
    """Write an act in four columns. Where the reader looks after many patients, it also has the ids to act on."""
    entry = act[0]
    who = [format_entry_actor(style.wallet, entry)] if "ACTOR" in columns else []
    if "MEMBER" in columns and entry.actor != entry.patient:
        who += filter(None, [_member_of_actor(entry)])
    action = name_export(msgspec.to_builtins(entry)).get("action", entry.action)
    what = describe_act(ActNames(style.wallet, style.rules), act, action)
    if remark := _remark(style, entry, action):
        what += f": {remark}"
    if "ACTOR" not in columns and entry.actor == entry.member:
        what = f"{entry.hospital or entry.member} {what}"  # A practitioner's trail also has their hospital's acts.
    if "PATIENT" in columns:
        ids = []
        if entry.patient and entry.patient != entry.actor:
            ids.append(f"patient {style.wallet.shown(entry.patient)}")
        about = entry.record if len(act) == 1 and entry.record else entry.case
        if about:
            ids.append(short_id(about))
        if ids:
            what += f" ({', '.join(ids)})"
    if "WHAT" in columns and entry.finding and entry.finding != "refused":
        what = f"[{format_action_or_status(entry.finding)}] {what}"
    more = len({each.transaction for each in act}) - 1
    transactions = short_id(entry.transaction) + f" +{more:,}" * bool(more)
    return BriefRow(entry.time, ", ".join(dict.fromkeys(filter(None, who))), what, transactions)


def _remark(style: TrailStyle, entry: AnnotatedTrailEntry, action: str) -> str:
    """Return what the full table's outcome says beyond the words of an act."""
    if entry.outcome != "ok":
        return format_vote(style.wallet, entry)
    if action in ("read", "vouch", EXPORT_ACTION) and not entry.newer:
        return ""
    outcome = str(_COLUMNS["OUTCOME"](style, entry))
    return "" if outcome == "ok" else outcome


def format_action(action: str) -> str:
    """Return the words for an action, such as ``grant``, if ``is_brief``."""
    return format_attempt(action) if is_brief() else action


def select_output_format(output_format: str) -> None:
    """Combine ``--format`` and ``--json``: a FHIR Bundle is one JSON object too.

    Raises:
        CareTraceError: they contradict each other.
    """
    if output_format in ("csv", "excel") and wants_json():
        raise usage_error("the output cannot be both CSV and JSON", f"--format {output_format}, or --json")
    if output_format == "excel" and sys.stdout.isatty():
        raise usage_error("--format excel is for a file", "--format excel > trail.csv")
    click.get_current_context().meta["as_json"] = output_format == "json" or (output_format == "table" and wants_json())


def as_csv(rows: Iterable[Json], first: Sequence[str]) -> str:
    """Write rows as CSV with all their fields, those in ``first`` first; no cell is a formula."""
    return _delimited(rows, first, ",", "\n", _cell).rstrip("\n")


def write_csv(file: IO[str], rows: Iterable[Json], names: Sequence[str]) -> None:
    """Write rows like ``as_csv``, but each as it comes. So ``names`` must have all their fields."""
    _write_delimited(file, rows, names, ",", "\n", _cell)


def as_excel_tsv(rows: Iterable[Json], first: Sequence[str]) -> bytes:
    """Write rows in a form that Excel opens with a click in every country.

    Excel accepts commas as separators only in some countries, and misreads UTF-8 without a mark. It reads UTF-16 with a
    mark, and tabs between the cells, everywhere.
    """
    # ``node/web/js/spreadsheet.js`` writes the same form.
    return BOM_UTF16_LE + _delimited(rows, first, "\t", "\r\n", _cell_of_spreadsheet).encode("utf-16-le")


def _delimited(
    lines: Iterable[Json], first: Sequence[str], delimiter: str, end: str, cell: Callable[[Any], object]
) -> str:
    known = list(lines)
    names = dict.fromkeys([*first, *(name for line in known for name in line)])
    text = io.StringIO()
    _write_delimited(text, known, list(names), delimiter, end, cell)
    return text.getvalue()


def _write_delimited(
    file: IO[str], lines: Iterable[Json], names: Sequence[str], delimiter: str, end: str, cell: Callable[[Any], object]
) -> None:
    writer = csv.DictWriter(file, names, restval="", delimiter=delimiter, lineterminator=end)
    writer.writeheader()
    writer.writerows({name: cell(value) for name, value in line.items()} for line in lines)


def _cell(value: Any) -> object:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, list | dict):
        return json.dumps(value)
    if not isinstance(value, str):
        return value
    # Attack: a text on the ledger runs as a formula in the privacy officer's spreadsheet.
    text = printable(value)
    return f"'{text}" if text.lstrip().startswith(_FORMULA) else text


def _cell_of_spreadsheet(value: Any) -> object:
    cell = _cell(value)
    if not isinstance(value, str):
        return cell
    text = str(cell).replace("\n", " ")
    # Otherwise a serial number such as 007 or 12E5 would change.
    return f"'{text}" if _NUMBER.fullmatch(text) else text


def _vote(wallet: Wallet, entry: AnnotatedTrailEntry) -> str:
    """Describe a proposal or a vote, and why it was refused; empty for other entries."""
    vote = format_vote(wallet, entry)
    return f"{vote}; {format_outcome(entry)}" if vote and entry.outcome != "ok" else vote


def _delegation(wallet: Wallet, entry: AnnotatedTrailEntry) -> str:
    """Describe the delegation in an entry, and who attested it; empty for other entries."""
    if not entry.scopes:
        return ""
    said = f"{wallet.shown(str(entry.delegate))} may {', '.join(entry.scopes)} until {str(entry.until)[:10]}"
    return f"{said}, attested by {' and '.join(dict.fromkeys(entry.attested_by))}" if entry.attested_by else said


def _agreement(style: TrailStyle, entry: AnnotatedTrailEntry) -> str:
    """Describe whose emergency a clinician agreed to, or who agreed to this emergency; empty for other entries."""
    shown = style.wallet.shown
    if entry.action == "vouch" and entry.outcome == "ok":
        return f"agreed to an emergency of {shown(str(entry.practitioner))}"
    return f"{shown(entry.second)} agreed; {format_outcome(entry, style.zone)}" if entry.second else ""


def format_outcome(entry: AnnotatedTrailEntry, zone: Zone = None) -> str:
    """Describe the outcome of an entry's action. If ``is_brief``, a time in it is in the ``zone`` of its table."""
    if entry.newer and entry.outcome == "ok":
        return NEWER
    if entry.outcome != "ok":
        often = f" ({entry.refused_so_far} so far; not all are shown)" if entry.refused_so_far else ""
        return f"refused: {format_refusal(entry.code)}{often}"
    if entry.repeats:
        return f"added again after the erasure of {short_id(entry.repeats)}"
    if entry.action == "read":
        ground = GROUNDS.get(str(entry.ground), "")
        return f"read{ground}" if entry.served else f"permitted{ground}, not served"
    if entry.action == "declare-treatment":
        return f"may read from {str(entry.start)[:10]} to {str(entry.until)[:10]}"
    if entry.review_by and not entry.reviewed:
        in_utc = f"{str(entry.review_by)[:16].replace('T', ' ')} UTC"
        return f"review by {format_time_cell(entry.review_by, zone)[:16] if is_brief() else in_utc}"
    if entry.other_member and entry.action in _OTHER_MEMBER:
        return f"{_OTHER_MEMBER[entry.action]} {entry.other_member}"
    if name_export(msgspec.to_builtins(entry)).get("action") == EXPORT_ACTION:
        return _EXPORTED
    if entry.without_key:
        return "by the hospital, without a key" if entry.action == "register-patient" else "claimed at the desk"
    if entry.labels_removed:
        return "ok, with fewer labels"
    return str(entry.verdict or entry.equivocator or entry.detail or "ok")
