"""Finds what a printed name stands for. Each kind of name has one function, for all commands and the library.

* Names on the ledger and in the wallet come first. Nobody else can change their meaning.
* Other names are compared whole, without regard to letter case, spacing, and the way in which an accent is encoded.
* A name that fits several things is refused, with the choices.
"""

from collections.abc import Mapping
from unicodedata import normalize

from caretrace.answers.study import Study
from caretrace.client.errors import usage_error
from caretrace.client.lookup import iter_list_entries, resolve_id_prefix
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.keys.did import encode_did
from caretrace.operations.operation import NoQuestion
from caretrace.operations.study import STUDIES
from caretrace.protocol.ids import IdKind, kind_of_id


def is_same_name(one: str, other: str) -> bool:
    """Tell whether a person would take two texts for one name. An empty text is no name."""
    first, second = (normalize("NFC", each).casefold().split() for each in (one, other))
    return bool(first) and first == second


def choose_only(typed: str, plural: str, choices: Mapping[str, str]) -> str | None:
    """Return the only id that fits a name; None if none does. ``choices`` has what tells each from the others.

    Raises:
        CareTraceError: several fit.
    """
    if len(choices) > 1:
        listed = ", ".join(f"{each} ({about})" if about else each for each, about in sorted(choices.items()))
        raise usage_error(f"several {plural} are called {typed}", f"give one of: {listed}")
    return next(iter(choices), None)


def find_own_study(session: Session, typed: str, researcher: Key) -> str:
    """Return the id of a study for its beginning, or for the title of one that the researcher leads.

    Raises:
        CareTraceError: no study fits, or several do.
    """
    if kind_of_id(typed.strip().lower()) is not IdKind.STUDY:
        titled = {
            study.study: study.status
            for study, _ in iter_list_entries(session, STUDIES, NoQuestion(), Study)
            if study.researcher == encode_did(researcher.did) and is_same_name(study.title or "", typed)
        }
        if found := choose_only(typed, "studies", titled):
            return found
    return resolve_id_prefix(session, IdKind.STUDY, typed)
