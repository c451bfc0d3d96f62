"""API operations on practitioners with several DIDs, and on the accounts of logins."""

from typing import Annotated

from msgspec import Meta, Struct

from caretrace.answers import staff_links as answers
from caretrace.operations.operation import NoQuestion, Operation, ShortText

_DIDS_MAX = 32


class StaffLink(Struct, forbid_unknown_fields=True, frozen=True, omit_defaults=True):
    """DIDs of one practitioner. ``by`` names who says so, unless they have logged in."""

    dids: Annotated[list[str], Meta(min_length=2, max_length=_DIDS_MAX)]
    by: ShortText = ""


class StaffSeparation(Struct, forbid_unknown_fields=True, frozen=True, omit_defaults=True):
    """DIDs of one practitioner, and of ``others``. ``by`` names who says so, unless they have logged in."""

    dids: Annotated[list[str], Meta(min_length=1, max_length=_DIDS_MAX)]
    others: Annotated[list[str], Meta(max_length=_DIDS_MAX)] = []
    by: ShortText = ""


class AccountMapping(Struct, forbid_unknown_fields=True, frozen=True):
    """The new accounts, by the DIDs of the present ones."""

    accounts: dict[str, answers.NewAccount]


DUPLICATES = Operation("GET /v1/staff/duplicates", NoQuestion, answers.StaffDuplicates)
LINK = Operation("POST /v1/staff/link", StaffLink, answers.LinkedPerson)
SEPARATE = Operation("POST /v1/staff/separate", StaffSeparation, answers.LinkedPerson)
LOGIN_ACCOUNTS = Operation("GET /v1/staff/accounts", NoQuestion, answers.LoginAccounts)
MAP_ACCOUNTS = Operation("POST /v1/staff/accounts", AccountMapping, answers.LoginAccounts)
