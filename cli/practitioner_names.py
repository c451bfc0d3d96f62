"""Finds a practitioner by what lists print: a name in the staff list, or the end of a DID."""

from unicodedata import normalize

from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import response_field
from caretrace.client.lookup import call_operation, find_did
from caretrace.client.session import Session
from caretrace.keys.did import encode_did, is_did
from caretrace.operations.people import PRACTITIONERS, STAFF, OfMember

_SHORT_DID = "did:.."


def find_practitioner(session: Session, typed: str, *, of_any_member: bool = False) -> str:
    """Return the DID for a DID, for a name in the wallet, or for one of the node's member's practitioners.

    ``of_any_member`` is for commands with ``--whole-ledger``. Only with that option does the node tell the names in
    other members' lists.

    Raises:
        CareTraceError: nobody fits, or several do.
    """
    is_short_did = typed.startswith(_SHORT_DID)
    if not is_short_did and (is_did(typed) or session.wallet.knows(typed, session.status.member)):
        return find_did(session, typed)
    members = {session.status.member}
    if of_any_member:
        members |= {response_field(each, "name", str) for each in session.members()}
    search = _with_short_did if is_short_did else _with_name
    matches = {did: member for member in sorted(members) for did in search(session, member, typed)}
    if len(matches) > 1:
        choices = [f"{did} ({member})" if of_any_member else did for did, member in sorted(matches.items())]
        raise usage_error(f"several practitioners are called {typed}", f"give one of: {', '.join(choices)}")
    if matches:
        return next(iter(matches))
    try:
        return encode_did(session.wallet.did(typed, session.status.member))
    except CareTraceError as error:
        error.hint = f"{error.hint}; or a whole name from caretrace practitioner list"
        if of_any_member and session.view.only_for:
            error.hint += "; for somebody of another hospital, add --whole-ledger"
        elif of_any_member:
            error.hint += ", or from caretrace staff list MEMBER --whole-ledger"
        raise


def _with_short_did(session: Session, member: str, typed: str) -> list[str]:
    enrolled = call_operation(session, PRACTITIONERS, OfMember(member))[0].practitioners
    return [person.did for person in enrolled if session.wallet.shown(person.did) == typed]


def _with_name(session: Session, member: str, typed: str) -> list[str]:
    names = fetch_staff_names(session, member)
    return [did for did, name in names.items() if _folded(name) == _folded(typed)]


def fetch_staff_names(session: Session, member: str | None = None) -> dict[str, str]:
    """Return the names in a member's staff list by DID; none if the caller may not see it."""
    try:
        return call_operation(session, STAFF, OfMember(member))[0].names
    except CareTraceError as error:
        if error.exit_code not in (Exit.REFUSED, Exit.NOT_FOUND):
            raise
        return {}


def _folded(name: str) -> list[str]:
    return normalize("NFC", name).casefold().split()
