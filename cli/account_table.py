"""Reads the table with which an operator maps the old accounts of logins to new ones."""

from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from caretrace.answers.staff_links import LoginAccount, NewAccount
from caretrace.client.errors import usage_error
from caretrace.client.session import Session
from cli.account_changes import KnownAccounts
from cli.import_files import TableInput, read_file_or_sheets, unreadable_file_error
from cli.summary import format_count
from node.hospital.access_log.formats import Values, read_table_fields
from node.hospital.access_log.ingest import InvalidAuditEventError, TableHeaderError, UnreadableInputError
from node.hospital.sso.account_schemes import AccountScheme

_COLUMNS = {"old": "old,old account,did", "new": "new,new account"}


def read_account_table(
    session: Session,
    file: Path,
    encoding: str,
    known: KnownAccounts,
    changing: list[LoginAccount],
    scheme: AccountScheme,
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
    for where, old, new in _read_rows(session, file, encoding):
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


def _read_rows(session: Session, file: Path, encoding: str) -> Iterator[tuple[str, str, str]]:
    rows = list[Values]()

    def take(part: TableInput) -> None:
        rows.extend(read_table_fields(part.read, encoding, _COLUMNS, {}, list(_COLUMNS))[1])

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
