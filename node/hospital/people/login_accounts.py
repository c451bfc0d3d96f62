"""Remembers who has logged in under which account, so that a person's next account is recognised.

An *account* is a provider's ``issuer`` and the login's ``subject``. Each account has its own key, and so its own DID.
A *clue* is something by which a later login shows that it is the same person:

* **A ``fhirUser`` that an earlier account of the same issuer has had.** This counts only for *new* accounts, whose
  enrolment this store has seen. Of older ones it cannot tell which came first, so the privacy officer decides.
* **What the operator has mapped** before a change of ``issuer`` or ``person_claim``: the new account, or its
  ``fhirUser`` at the new issuer.

A clue only leads to a link, and never to the old key, because a provider may give the value to somebody else.

Example: Ben's account is deleted, and made again with another ``sub``. Its first token has ``Practitioner/17``, as the
old one had. So ``remember`` returns the old DID, and the node links both before Ben reads.

Every call here blocks on the disk.
"""

from collections.abc import Iterable
from hashlib import sha256
from threading import Lock

import msgspec
from msgspec.structs import replace

from caretrace.protocol.codec import encode
from node.hospital.people.staff_links import ABOUT_STAFF, BY_PRACTITIONER
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import Key, Merge, prefer_own, union
from node.hospital.vault.tables import Table

FHIR_USERS_MAX = 4


class LoginAccount(msgspec.Struct, frozen=True, kw_only=True):
    """An account, and what its logins have said.

    Attributes:
        fhir_users: the latest last. Each application may write it differently, or leave it out.
        is_new: the account was stored before its first enrolment.
        recognised_as: the DIDs that had one of its ``fhir_users`` before it.
        mapped_to: the account that the operator has said this person will have.
    """

    issuer: str
    subject: str
    fhir_users: tuple[str, ...] = ()
    name: str = ""
    is_new: bool = False
    recognised_as: tuple[bytes, ...] = ()
    mapped_to: "ExpectedAccount | None" = None


class ExpectedAccount(msgspec.Struct, frozen=True):
    """An account at ``issuer``, known by its ``subject``, or else by its ``fhirUser``."""

    issuer: str
    subject: str = ""
    fhir_user: str = ""


_ACCOUNTS = Table(
    "login",
    BY_PRACTITIONER,
    LoginAccount,
    content="a login's account, `fhirUser` and name, and the account to which the operator has mapped it",
    on_damage="rebuild",
    at_merger=Merge(prefer_own),
    at_forget=ABOUT_STAFF,
    after_restore="backup",
)
_HOLDERS = Table(
    "loginclue",
    Key[bytes]("hash of an account or a `fhirUser`"),
    list[bytes],
    content="index of `login`: the DIDs that have this value, or are mapped to it",
    on_damage="rebuild",
    at_merger=Merge(union),
    at_forget=ABOUT_STAFF,
    after_restore="backup",
)


class LoginAccountStore:
    """The accounts of this member's staff, by DID.

    Attributes:
        mappings: counts the changes by the operator since the start, after which logins must be checked again.
    """

    def __init__(self, data_keys: DataKeyStore) -> None:
        self._accounts = _ACCOUNTS.open(data_keys)
        self._holders = _HOLDERS.open(data_keys)
        self._writing = Lock()
        self.mappings = 0

    def all(self) -> dict[bytes, LoginAccount]:
        """Return the accounts that have logged in or were mapped. Releases up to 0.12.1 have stored none."""
        return dict(self._accounts.items())

    def remember(self, did: bytes, seen: LoginAccount) -> set[bytes]:
        """Store what a login says, and return the other DIDs of this person."""
        with self._writing, self._accounts.transaction():
            before = self._accounts.get(did)
            known = before or replace(seen, fhir_users=())
            added = [each for each in seen.fhir_users if each not in known.fhir_users]
            holders = [other for each in added if known.is_new for other in self._holders_of(_stated(known, each))]
            account = replace(
                known,
                fhir_users=(*known.fhir_users, *added)[-FHIR_USERS_MAX:],
                name=seen.name or known.name,
                recognised_as=tuple(dict.fromkeys((*known.recognised_as, *holders))),
            )
            self._store(did, before, account)
        return {*account.recognised_as, *self.mapped_from(account)} - {did}

    def mapped_from(self, account: LoginAccount) -> list[bytes]:
        """Return the DIDs that the operator has mapped to an account."""
        expected = [ExpectedAccount(account.issuer, fhir_user=each) for each in account.fhir_users]
        expected.append(ExpectedAccount(account.issuer, account.subject))
        return [did for each in expected for did in self._holders_of(_mapped(each))]

    def map(self, mapped: Iterable[tuple[bytes, LoginAccount, ExpectedAccount]]) -> None:
        """Say which account each DID's person will have. This replaces an earlier mapping of the DID."""
        with self._writing, self._accounts.transaction():
            for did, account, expected in mapped:
                before = self._accounts.get(did)
                self._store(did, before, replace(before or account, mapped_to=expected))
        self.mappings += 1

    def _store(self, did: bytes, before: LoginAccount | None, after: LoginAccount) -> None:
        if after == before:
            return
        self._accounts.put(did, after)
        old = _clues(before) if before else set()
        new = _clues(after)
        for clue in old - new:
            self._holders.put(clue, [each for each in self._holders_of(clue) if each != did])
        for clue in new - old:
            self._holders.put(clue, union(self._holders_of(clue), [did]))

    def _holders_of(self, clue: bytes) -> list[bytes]:
        return self._holders.get(clue) or []


def _clues(account: LoginAccount) -> set[bytes]:
    clues = {_stated(account, each) for each in account.fhir_users}
    if account.mapped_to:
        clues.add(_mapped(account.mapped_to))
    return clues


def _stated(account: LoginAccount, fhir_user: str) -> bytes:
    return sha256(encode(("stated", account.issuer, fhir_user))).digest()


def _mapped(expected: ExpectedAccount) -> bytes:
    # A directory's export may write a name or a GUID in another case than its tokens.
    return sha256(encode(("mapped", expected.issuer, expected.subject.casefold(), expected.fhir_user))).digest()
