"""The body of an error response."""

from msgspec import UNSET, Struct

from caretrace.answers.fields import Hex, Omittable


class Problem(Struct, kw_only=True):
    """A refused request (RFC 9457). ``code`` is stable, and ``detail`` is the error message.

    ``field`` names the wrong argument, ``hint`` says what to try, and ``transaction`` is the one that it is about. Some
    codes add more members. ``no_quorum`` says that a read or an emergency waits in vain. ``pending`` says that the
    node has the transaction, which waits for a block.
    """

    type: str
    title: str
    status: int
    detail: str
    code: str
    field: Omittable[str] = UNSET
    hint: Omittable[str] = UNSET
    transaction: Omittable[Hex] = UNSET
    no_quorum: Omittable[bool] = UNSET
    pending: Omittable[bool] = UNSET
