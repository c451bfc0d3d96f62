"""Finds a practitioner by what lists print: a name in the staff list, or the end of a DID."""

from unicodedata import normalize

from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.lookup import call_operation, find_did
from caretrace.client.session import Session
from caretrace.keys.did import encode_did, is_did
from caretrace.operations.people import PRACTITIONERS, STAFF, OfMember

_SHORT_DID = "did:.."


def find_practitioner(session: Session, typed: str) -> str:
    """Return the DID for a DID, for a name in the wallet, or for one of the node's member's practitioners.

    Raises:
        CareTraceError: nobody fits, or several do.
    """
    if typed.startswith(_SHORT_DID):
        enrolled = call_operation(session, PRACTITIONERS, OfMember(None))[0].practitioners
        matches = {person.did for person in enrolled if session.wallet.shown(person.did) == typed}
    elif is_did(typed) or session.wallet.knows(typed, session.status.member):
        return find_did(session, typed)
    else:
        matches = {did for did, name in fetch_staff_names(session).items() if _folded(name) == _folded(typed)}
    if len(matches) > 1:
        raise usage_error(f"several practitioners are called {typed}", f"give one of: {', '.join(sorted(matches))}")
    if matches:
        return matches.pop()
    try:
        return encode_did(session.wallet.did(typed, session.status.member))
    except CareTraceError as error:
        error.hint = f"{error.hint}; or a whole name from caretrace practitioner list"
        raise


def fetch_staff_names(session: Session, member: str | None = None) -> dict[str, str]:
    """Return the names in a member's staff list by DID; none if the caller may not see it."""
    try:
        return call_operation(session, STAFF, OfMember(member))[0].names
    except CareTraceError as error:
        if error.exit_code not in (Exit.REFUSED, Exit.NOT_FOUND):
            raise
        return {}


def format_earlier_key_warnings(session: Session, did: str, name: str) -> list[str]:
    """Warn if the member has another DID under a practitioner's name: that may be the same person, with a lost key."""
    names = fetch_staff_names(session)
    return [
        f"{name} is also the name of {session.wallet.shown(other)}. If that is the same person, patients who have "
        "blocked them are not protected from the new key, and must block it again. Tell your privacy officer."
        for other in sorted(names)
        if other != did and _folded(names[other]) == _folded(name)
    ]


def _folded(name: str) -> list[str]:
    return normalize("NFC", name).casefold().split()
