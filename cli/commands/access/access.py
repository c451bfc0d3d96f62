"""``caretrace access``: lists requests to read a patient's records, confirms one, and shows who was logged in.

``emergency`` has break-glass access.
"""

import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import click
import msgspec

from caretrace.answers.access import AccessLine
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Json, as_answer
from caretrace.client.lookup import ask, find_did, find_id
from caretrace.client.reading import confirm_on_ledger, creating_transaction
from caretrace.client.session import Session
from caretrace.client.times import rfc3339
from caretrace.client.writing import await_commit
from caretrace.keys.did import encode_did
from caretrace.operations.access import ACCESSES, LOGIN_PROOF, PERMIT, AccessesQuestion, OnePermit
from caretrace.operations.emergency import EMERGENCY, OneEmergency
from caretrace.protocol.ids import IdKind
from cli.command import Answer, Noun
from cli.layout import facts, field_words, purpose_words, refusal_words, short, table
from cli.local_time import hospital_zone, time_cell, zone_title
from cli.lookup import actor_of, whom_to_ask
from cli.options import any_case, concerned, reading, signing
from cli.session import home_of_node
from cli.summary import Summary, counted
from cli.times import SINCE, UP_TO


@click.group(
    cls=Noun,
    elsewhere={
        "ask": "cli.commands.access.ask:ask_patient",
        "cases": "cli.commands.access.emergency:cases",
        "emergency": "cli.commands.access.emergency:emergency",
        "review": "cli.commands.access.emergency:review",
        "second": "cli.commands.access.emergency:second",
        "show": "cli.commands.access.emergency:show",
        "vouch": "cli.commands.access.emergency:vouch",
    },
)
def access() -> None:
    """Access requests and their outcomes, break-glass access, and its review."""


@access.command("confirm", example="caretrace access confirm a-mfrgg --as ben --node south")
@click.argument("access_id", metavar="ACCESS")
@click.option("--as", "who", metavar="NAME", help="Who signs.  [the only key in the wallet]")
@signing
def confirm_received(session: Session, access_id: str, who: str | None) -> Answer:
    """Confirm on the ledger that a record was received, if record get could not do it."""
    found, key = find_id(session, IdKind.ACCESS, access_id), session.only_key(who)
    committed = confirm_on_ledger(session, key, session.open(key), IdKind.ACCESS.parse(found))
    fields = {
        "transaction": committed.proven.transaction.id.hex(),
        "height": committed.proven.header.height,
        "status": committed.proven.outcome.code,
        "latency_ms": committed.latency_ms,
        "access": found,
    }
    return Answer(fields, facts(fields.items())).summarised(
        lambda: Summary("The ledger now says that you have received the record.", [short(found)])
    )


_PAGE_LENGTH = 1000


@access.command(
    "list",
    example="caretrace access list --patient pia --node north\n"
    "caretrace access list --practitioner ben --from 2026-11-01 --node south",
)
@click.option("--patient", "patient_name", metavar="PATIENT", help="Whose records were asked for.")
@click.option("--practitioner", "practitioner_name", metavar="WHO", help="Who asked.")
@click.option("--from", "from_s", type=SINCE, help="From this block time on; 7d is a week ago.")
@click.option("--until", "until_s", type=UP_TO, help="Up to this block time; a day includes its end.")
@click.option("--all", "is_whole", is_flag=True, help="Show a line for each request, also for repeated ones.")
@reading
@concerned
def list_accesses(
    session: Session,
    patient_name: str | None,
    practitioner_name: str | None,
    from_s: int | None,
    until_s: int | None,
    is_whole: bool,
) -> Answer:
    """List the results of all requests to read records: denied, permitted, served, received.

    A permit that was not served remains listed, with the time since when its custodian does not answer. Repeated
    requests are one line with a count. The list includes emergencies and their reviews.
    """
    if (patient_name is None) is (practitioner_name is None):
        raise usage_error("choose --patient or --practitioner", "--patient PATIENT or --practitioner WHO")
    question = AccessesQuestion(
        patient=find_did(session, patient_name) if patient_name else None,
        practitioner=find_did(session, practitioner_name) if practitioner_name else None,
        from_=None if from_s is None else rfc3339(from_s * 1000),
        to=None if until_s is None else rfc3339(until_s * 1000),
        fold=not is_whole,
        limit=_PAGE_LENGTH,
    )
    page, fields = ask(session, ACCESSES, question)
    fields.pop("folded_by", None)
    lines = fields["accesses"] = _folded(fields["accesses"], page.folded_by)
    rows = [_access_row(session, each) for each in lines]
    columns = [
        f"LAST ({zone_title(hospital_zone(session))})",
        "TIMES",
        "WHO",
        "MEMBER",
        "RECORD",
        "CATEGORY",
        "PURPOSE",
        "OUTCOME",
        "ID",
    ]
    silent = [
        f"{each.member}, which holds records, is unreachable since {each.unreachable_since}"
        for each in page.custodians
        if each.unreachable_since
    ]
    text = table(columns, rows, "the ledger has no request")
    brief = table([columns[0], "WHO", "OUTCOME", "ID"], map(_brief_row, rows), text)
    listed = Answer(fields, text, "\n".join(silent)).summarised(lambda: Summary(body=brief))
    listed = listed.listing(rows, f"Found {counted(sum(each.count for each in page.accesses), 'request')} to read.")
    return replace(listed, text=text + whom_to_ask(lines))


def _brief_row(row: list[object]) -> list[object]:
    time, count, who, member, record, category, purpose, result, thing = row
    what = " ".join(str(each) for each in (category, record, purpose and f"for {purpose}") if each and each != "-")
    times = f" ({count} times)" if count not in (None, 1) else ""
    return [str(time)[:16], f"{who}, {member}", f"{what}: {result}{times}".removeprefix(": "), thing]


def _folded(lines: Sequence[Json], folded_by: Sequence[str]) -> list[Json]:
    """Merge entries that repeat across pages, and order them by their last time."""
    folded: dict[object, Json] = {}
    for number, line in enumerate(lines):
        same = tuple(str(line.get(name)) for name in folded_by) if folded_by else number
        before = folded.pop(same, None)
        if before is not None:
            earlier, later = as_answer([before, line], list[AccessLine])
            line |= {"count": earlier.count + later.count, "first": earlier.first}
        folded[same] = line
    return list(folded.values())


def _access_row(session: Session, fields: Json) -> list[object]:
    each = as_answer(fields, AccessLine)
    return [
        time_cell(each.time, hospital_zone(session)),
        each.count,
        actor_of(session.wallet, fields),
        each.hospital or each.member,
        short(each.record),
        each.category,
        purpose_words(each.purpose or "") or each.reason,
        _access_words(each),
        short(each.access or each.case or each.transaction),
    ]


def _access_words(each: AccessLine) -> str:
    state = each.state
    if state == "denied":
        calls = {"serve": "serving ", "emergency": "emergency ", "vouch": "agreement ", "review": "review "}
        return f"{calls.get(each.action, '')}denied: {refusal_words(str(each.code))}"
    if each.unreachable_since:
        return f"{state}: {each.custodian} is unreachable since {each.unreachable_since}"
    said = {
        "added-again": "added again after an erasure",
        "permitted": f"permitted until {each.until}, not served yet",
        "not-served": f"permitted, not served: {each.why}",
        "served": "served, not confirmed by the reader",
        "received": "read",
        "opened": "emergency opened",
        "agreed": "agreed to a colleague's emergency",
    }
    words = said.get(state, f"emergency judged {state}")
    return f"{words}, in an emergency" if each.case and each.action == "read" else words


@access.command(
    "login",
    example="caretrace access login a-mfrgg --node south\ncaretrace access login b-mfrgg --home /var/lib/caretrace",
)
@click.argument("thing", metavar="CASE|ACCESS", type=any_case)
@reading
def login(session: Session, thing: str) -> Answer:
    """Show who was logged in for a read or an emergency, where the hospital keeps the practitioner's key.

    Only the practitioner's own hospital can do this, at its node. With --json the output has the proof:
    the SHA-256 of its fields "key" and "said" equals the login commitment on the ledger.
    """
    # Imported late: reading a record does not need it.
    from node.hospital.access_log.login_journal import Proof, TokenClaims, find_proof

    kind = IdKind.CASE if thing.startswith(IdKind.CASE.letter) else IdKind.ACCESS
    found = find_id(session, kind, thing)
    known, _ = (
        ask(session, EMERGENCY, OneEmergency(found)) if kind is IdKind.CASE else ask(session, PERMIT, OnePermit(found))
    )
    committed = await_commit(session, creating_transaction(known.transaction or None, found), time.monotonic())
    transaction = committed.proven.transaction
    on_the_ledger: bytes | None = getattr(transaction.arguments, "login", None)
    if on_the_ledger is None:
        raise CareTraceError(
            "login.none", "this access has no single sign-on login: the practitioner signed with their own key"
        )
    # Release 0.5.0 writes plaintext entries. Only the node can decrypt newer ones.
    proof = find_proof(home_of_node(session).logins_folder, on_the_ledger, ())
    try:
        proof = proof or session.node.get(LOGIN_PROOF.path(login=on_the_ledger.hex()), Proof)
    except CareTraceError as error:
        if error.exit_code != Exit.NOT_FOUND:
            raise
    if proof is None or proof.digest != on_the_ledger:
        detail = f"{home_of_node(session).logins_folder} has no entry for this login"
        hint = "ask the practitioner's hospital; if that is this one, look for the files in its backups"
        raise CareTraceError("login.not_found", detail, exit_code=Exit.NOT_FOUND, hint=hint)
    said = msgspec.json.decode(proof.said, type=TokenClaims)
    shown: dict[str, Any] = {
        kind.field: found,
        "practitioner": encode_did(transaction.body.signers[0]),
        "issuer": said.iss,
        "subject": said.sub,
        "client": said.client_id,
        "logged_in": None if said.auth_time is None else rfc3339(said.auth_time * 1000),
        "token": said.jti,
    }
    proven = {"login": proof.login, "key": proof.key, "said": proof.said}
    text = facts((field_words(name), value) for name, value in shown.items())
    return Answer(shown | proven, text).headed(f"{said.sub} was logged in for {short(found)}.")
