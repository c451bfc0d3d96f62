"""API operations on a person's e-mail notifications."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from caretrace.answers.people import MailAddresses
from caretrace.operations.operation import Operation
from caretrace.operations.people import OfPerson

Language = Literal["en", "de"]


class MailChoice(Struct, forbid_unknown_fields=True):
    """An e-mail address, the language of its messages, and whether they may contain ``names``."""

    address: str
    language: Language = "en"
    names: bool = False


class MailCode(Struct, forbid_unknown_fields=True):
    """The code that was sent to an address."""

    code: Annotated[str, Meta(max_length=64)]


MAIL = Operation("GET /v1/people/{did}/mail", OfPerson, MailAddresses)
CHOOSE_MAIL = Operation("POST /v1/people/{did}/mail", MailChoice, MailAddresses)
CONFIRM_MAIL = Operation("POST /v1/people/{did}/mail/confirm", MailCode, MailAddresses)
END_MAIL = Operation("POST /v1/people/{did}/mail/off", OfPerson, MailAddresses, in_url=True)
