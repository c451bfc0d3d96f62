"""Remembers who has logged in under which account, so that a person's next account is recognised.

An *account* is a provider's ``issuer`` and the login's ``subject``. Each account has its own key, and so its own DID.
A *clue* is something by which a later login shows that it is the same person:

* **A ``fhirUser`` that an earlier account of the same issuer has had.** This counts only for *new* accounts, whose
  enrolment this store has seen. Of older ones it cannot tell which came first, so the privacy officer decides.
* **What the operator has mapped** before a change of ``issuer`` or ``person_claim``: the new account, or its
  ``fhirUser`` at the new issuer.

A clue only leads to a link, and never to the old key, because a provider may give the value to somebody else.
A ``fhirUser`` that more accounts have than one person can is a *placeholder* of the provider, and no clue.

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
from caretrace.protocol.people import FORMER_DIDS_MAX
from node.hospital.people.staff_links import ABOUT_STAFF, BY_PRACTITIONER
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import Key, Merge, prefer_own, union
from node.hospital.vault.tables import Table

FHIR_USERS_MAX = 4
_ACCOUNTS_OF_PERSON_MAX = FORMER_DIDS_MAX + 1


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
    mapped_to: ExpectedAccount | None = None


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
            holders = self._sharing(known, added) if known.is_new else []
            account = replace(
                known,
                fhir_users=(*known.fhir_users, *added)[-FHIR_USERS_MAX:],
                name=seen.name or known.name,
                recognised_as=tuple(dict.fromkeys((*known.recognised_as, *holders))),
            )
            self._store(did, before, account)
        # Since the account was recognised, the value may have turned out to be a placeholder.
        recognised = {*account.recognised_as}.intersection(self._sharing(account, account.fhir_users))
        return {*recognised, *self.mapped_from(account)} - {did}

    def _sharing(self, account: LoginAccount, fhir_users: Iterable[str]) -> list[bytes]:
        """Return the DIDs that have one of these values at the account's issuer, unless it is a placeholder."""
        holders = (self._holders_of(_stated(account, each)) for each in fhir_users)
        return [did for dids in holders if len(dids) <= _ACCOUNTS_OF_PERSON_MAX for did in dids]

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
        stated = {_stated(after, each) for each in after.fhir_users}
        for clue in new - old:
            holders = self._holders_of(clue)
            # A placeholder's row would otherwise grow with the staff.
            if clue not in stated or len(holders) <= _ACCOUNTS_OF_PERSON_MAX:
                self._holders.put(clue, union(holders, [did]))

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
