"""Responses about practitioners with several DIDs, and about the accounts of logins."""

from typing import Literal

from msgspec import Struct

from caretrace.answers.fields import Did


class StaffDid(Struct, kw_only=True):
    """One DID of a practitioner. Only the node's own staff have a ``name``, and only logins a ``fhir_user``."""

    did: Did
    member: str
    name: str | None
    role: str
    # As in ``people.Person``.
    status: str
    # They log in, and the hospital keeps their key.
    is_login: bool
    fhir_user: str | None


class LinkedPerson(Struct, kw_only=True):
    """The DIDs that are linked as one practitioner's."""

    dids: list[StaffDid]


class PossibleDuplicate(Struct, kw_only=True):
    """Two DIDs that may be one practitioner's. Nobody has linked them, or said that they are different people."""

    newer: StaffDid
    older: StaffDid
    # The operator has mapped one account to the other, or both have the same ``fhirUser``, or the same name.
    reasons: list[Literal["mapped", "fhir-user", "name"]]


class StaffDuplicates(Struct, kw_only=True):
    """The open ``pairs``, and the people whose DIDs are ``linked``.

    ``unnamed`` counts the DIDs that could not be compared. ``can_link`` is false before protocol version 8.
    """

    pairs: list[PossibleDuplicate]
    linked: list[LinkedPerson]
    unnamed: int
    can_link: bool


class NewAccount(Struct, forbid_unknown_fields=True, frozen=True):
    """The account that somebody will have at ``issuer``, known by either its ``subject`` or its ``fhir_user``.

    A subject is the value of ``sub``, or ``CLAIM=VALUE`` with another ``person_claim``.
    """

    issuer: str
    subject: str = ""
    fhir_user: str = ""


class LoginAccount(Struct, kw_only=True):
    """An account at an OpenID provider, and its DID."""

    practitioner: StaffDid
    issuer: str
    subject: str
    former_dids: list[Did]
    # The account that the operator has said this person will have.
    mapped_to: NewAccount | None


class LoginAccounts(Struct, kw_only=True):
    """The accounts that have logged in. ``can_link`` is false before protocol version 8."""

    accounts: list[LoginAccount]
    can_link: bool
