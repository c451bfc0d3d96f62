"""``caretrace login accounts`` and ``login map``: carry patients' blocks over a change of the login provider."""

import os
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import click
import msgspec

from caretrace.answers.staff_links import LoginAccount, NewAccount
from caretrace.client.errors import usage_error
from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.operations.staff_links import MAP_ACCOUNTS, AccountMapping
from cli.account_changes import AccountScheme, KnownAccounts
from cli.command import CliCommand, CommandResult
from cli.import_files import TableInput, read_file_or_sheets, unreadable_file_error
from cli.layout import format_table
from cli.options import with_options, with_read_only_session
from cli.session import home_of_node
from cli.summary import format_count
from node.hospital.access_log.formats import AuditFileReader, read_table_fields
from node.hospital.access_log.ingest import InvalidAuditEventError, TableHeaderError, UnreadableInputError
from node.settings.config import LogSourceSettings
from node.settings.home import load_config

_COLUMNS = {"old": ("old", "old account", "did"), "new": ("new", "new account")}


def _scheme_options(function: Callable[..., Any]) -> Callable[..., Any]:
    return with_options(
        function,
        click.option("--issuer", metavar="URL", help="The future issuer.  [that in config.toml]"),
        click.option("--person-claim", metavar="CLAIM", help="The future person_claim.  [that in config.toml]"),
    )


def _future_scheme(session: Session, issuer: str | None, person_claim: str | None) -> AccountScheme:
    stored = AccountScheme.of(load_config(home_of_node(session), os.environ).gateway)
    return AccountScheme(issuer or stored.issuer, person_claim or stored.person_claim)


@click.command(
    "accounts",
    cls=CliCommand,
    example="caretrace login accounts --node north\ncaretrace login accounts --issuer https://id.example --node north",
)
@_scheme_options
@with_read_only_session
def list_accounts(session: Session, issuer: str | None, person_claim: str | None) -> CommandResult:
    """List who has logged in, and what a change of issuer or person_claim does to them.

    With either change, each person gets a new DID, which patients' consents do not name. Their blocks follow if the
    node recognises the person: by the fhirUser at the same issuer, or because of caretrace login map.
    """
    return _show_outlooks(session, _future_scheme(session, issuer, person_claim), "")


def _show_outlooks(session: Session, scheme: AccountScheme, done: str) -> CommandResult:
    known = KnownAccounts(session)
    outlooks = known.outlooks(scheme)
    rows = [
        [
            each.practitioner.name,
            known.value_of(each.subject, scheme)[1],
            session.wallet.shown(each.practitioner.did),
            each.practitioner.status,
            outlook,
        ]
        for each, outlook in outlooks
    ]
    text = format_table(
        ["NAME", "ACCOUNT", "PRACTITIONER", "STATUS", "NEXT LOGIN"], rows, "nobody has logged in", minor=["STATUS"]
    )
    accounts = [msgspec.to_builtins(each) | {"next_login": outlook} for each, outlook in outlooks]
    counts = ", ".join(f"{count} {outlook}" for outlook, count in Counter(each for _, each in outlooks).items())
    sentence = f"{done}With {scheme.issuer} and the claim {scheme.person_claim}: {counts}."
    loss = known.format_loss([outlook for _, outlook in outlooks])
    result = CommandResult({**scheme._asdict(), "can_link": known.can_link, "accounts": accounts}, text)
    return result.listing(rows, sentence).with_warnings([f"{loss}: see caretrace login map --help"] if loss else [])


@click.command(
    "map",
    cls=CliCommand,
    example="caretrace login map --same account --issuer https://id.example --node north\n"
    "caretrace login map accounts.csv --person-claim oid --node north",
)
@click.argument("file", required=False, type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.option(
    "--same",
    type=click.Choice(["account", "fhirUser"], case_sensitive=False),
    help="Instead of a file: what stays the same for everybody.",
)
@_scheme_options
@with_read_only_session
def map_accounts(
    session: Session, file: Path | None, same: str | None, issuer: str | None, person_claim: str | None
) -> CommandResult:
    """Say which account each person will have after a change of issuer or person_claim.

    From protocol version 8 on, the node then links each new account to the old DID before its first read, so that
    patients' blocks follow. Nobody gets an old key, so consents that name a person do not follow.

    FILE is CSV or xlsx with the columns old and new. Old is an account as caretrace login accounts shows it, or a whole
    DID. New is the value of the future person_claim. Rows about people who have never logged in are skipped.

    To correct a mapping, map the account again. If it has led to a link already: caretrace practitioner unlink.
    """
    if (file is None) == (same is None):
        raise usage_error("give either FILE or --same", "caretrace login map --help")
    scheme = _future_scheme(session, issuer, person_claim)
    known = KnownAccounts(session)
    changing = [each for each, outlook in known.outlooks(scheme) if outlook != "unchanged"]
    if not changing:
        detail = f"no account changes with the issuer {scheme.issuer} and the person_claim {scheme.person_claim}"
        raise usage_error(detail, "name the future settings with --issuer or --person-claim")
    if file is not None:
        mapped = _mapping_in_file(session, file, known, changing, scheme)
    elif same == "account":
        subjects = {each.practitioner.did: known.value_of(each.subject, scheme)[1] for each in changing}
        mapped = {did: NewAccount(scheme.issuer, scheme.subject_of(value)) for did, value in subjects.items()}
    else:
        people = (each.practitioner for each in changing)
        mapped = {each.did: NewAccount(scheme.issuer, fhir_user=each.fhir_user) for each in people if each.fhir_user}
    call_operation(session, MAP_ACCOUNTS, AccountMapping(mapped))
    done = f"Mapped {format_count(len(mapped), 'account')}. "
    return _show_outlooks(session, scheme, done).with_fields(mapped=len(mapped))


def _mapping_in_file(
    session: Session, file: Path, known: KnownAccounts, changing: list[LoginAccount], scheme: AccountScheme
) -> dict[str, NewAccount]:
    """Return the new accounts by DID.

    Raises:
        CareTraceError: a row is incomplete or ambiguous, or no row names a known account. Then nothing is mapped.
    """
    by_text = defaultdict[str, set[str]](set)
    for each in changing:
        for text in (each.practitioner.did, each.subject, known.value_of(each.subject, scheme)[1]):
            by_text[text.casefold()].add(each.practitioner.did)
    mapped: dict[str, NewAccount] = {}
    skipped = 0
    for where, old, new in _read_rows(session, file):
        dids = by_text.get(old.casefold(), set())
        if len(dids) > 1:
            raise usage_error(
                f"{file.name}, {where}: several accounts are called {old}", f"give one of: {', '.join(sorted(dids))}"
            )
        skipped += not dids
        account = NewAccount(scheme.issuer, scheme.subject_of(new))
        for did in dids:
            if mapped.setdefault(did, account) != account:
                raise usage_error(f"{file.name}, {where}: {old} has another new account in an earlier row")
    if not mapped:
        raise usage_error(f"{file.name} names no account that changes", "compare it with caretrace login accounts")
    if skipped:
        session.feedback.note(f"skipped {format_count(skipped, 'row')}: no such account has logged in, or it stays")
    return mapped


def _read_rows(session: Session, file: Path) -> Iterator[tuple[str, str, str]]:
    rows = []

    def take(part: TableInput) -> None:
        lines = AuditFileReader(part.read, LogSourceSettings()).lines()
        rows.extend(read_table_fields(lines, _COLUMNS, list(_COLUMNS))[1])

    try:
        for note in read_file_or_sheets(file, take):
            session.feedback.note(note)
    except UnreadableInputError as error:
        hint = "name the columns old and new in the first row" if isinstance(error, TableHeaderError) else ""
        raise unreadable_file_error(file, error, hint) from None
    for where, values in rows:
        if isinstance(values, InvalidAuditEventError) or not (values["old"] and values["new"]):
            raise usage_error(f"{file.name}, {where}: each row needs the old and the new account, and no further cell")
        yield where, values["old"], values["new"]
