"""Transactions and events about emergencies (break-glass access): opening, agreement and review.

A clinician *opens* an emergency, which fields call a "case", and may then read without a consent for a limited time.
Another member must *review* it. If the ledger requires a *second*, a practitioner of another member either signs too,
or *vouches* beforehand. ``reason`` is a public code, and ``words`` are the encrypted justification.
"""

from collections.abc import Sequence
from typing import Annotated, Literal

import msgspec

from caretrace.protocol.access import DiscloseRecords
from caretrace.protocol.codec import Bytes16, Bytes32, Bytes64, Code, MemberName, Uint, Value, tagged_digest
from caretrace.protocol.declaring import EventBase, method

# --- Transactions -----------------------------------------------------------------------------------------------------


CATEGORIES_MAX = 64
WORDS_READERS_MAX = 16
# ``WORDS_BYTES_MAX`` and ``SEAL_BYTES`` of ``caretrace.keys.encryption``: each text is padded to one length.
WORDS_SEALED_BYTES = 560
VOUCH_S = 15 * 60
"""How long an agreement to an emergency is valid."""
NUMBER_DIGITS = 12
"""A refused emergency's number is a prefix of its transaction id: short enough to dictate, too long to guess."""
Verdict = Literal["justified", "unjustified"]
"""The verdict of a review."""


class SealedWords(Value, frozen=True):
    """A written justification, encrypted to one X25519 key (docs/spec/records.md, Seals)."""

    reader: Bytes32
    sealed: Annotated[bytes, msgspec.Meta(min_length=WORDS_SEALED_BYTES, max_length=WORDS_SEALED_BYTES)]


STRICTER_VERDICT_SINCE = 7
"""The protocol version from which on "unjustified" can replace "justified"."""


@method(
    "access.emergency",
    signers="the practitioner; then, if required, a practitioner of another member",
    action="emergency",
)
class OpenEmergency(Value, frozen=True):
    """Open an emergency. Without ``categories`` it covers all that emergencies may be about."""

    patient: Bytes32
    reason: Code
    categories: Annotated[tuple[Code, ...], msgspec.Meta(max_length=CATEGORIES_MAX)]
    words: Annotated[tuple[SealedWords, ...], msgspec.Meta(max_length=WORDS_READERS_MAX)]


@method(
    "access.emergency/2",
    signers="the practitioner; then, if required, a practitioner of another member",
    action="emergency",
    since=2,
)
class OpenEmergencyByLogin(OpenEmergency, frozen=True):
    """Open an emergency. ``login`` is required if the hospital keeps the first signer's key, as for a read."""

    login: Bytes32 | None


@method("access.vouch", signers="a practitioner of another member that treats patients", action="vouch", since=3)
class Vouch(Value, frozen=True):
    """Agree that a practitioner opens one emergency about a patient within 15 minutes. ``login`` is as for a read."""

    patient: Bytes32
    practitioner: Bytes32
    login: Bytes32 | None


@method(
    "access.review",
    signers="the reviewing member's service key",
    action="review",
    urgent=True,
    by_member=True,
    sponsored=True,
)
class ReviewCase(Value, frozen=True):
    """Review an emergency of another member."""

    case: Bytes32
    verdict: Verdict


OUTAGE_SINCE = 9
"""The protocol version from which on emergencies work without a quorum. ``outage`` explains the terms."""


class OutageSigning(Value, frozen=True):
    """The rest of a request's envelope. ``time_s`` is when the clinician says that they have signed."""

    nonce: Bytes16
    time_s: Annotated[int, msgspec.Meta(ge=0, lt=1 << 40)]
    payer: MemberName
    signers: Annotated[tuple[Bytes32, ...], msgspec.Meta(min_length=1, max_length=2)]
    signatures: Annotated[tuple[Bytes64, ...], msgspec.Meta(min_length=1, max_length=2)]


@method("access.past_emergency", signers="any member's service key", action="report", by_member=True, since=9)
class ReportEmergency(Value, frozen=True):
    """Report an emergency that a practitioner has opened while the ledger had no quorum."""

    request: OpenEmergencyByLogin
    signing: OutageSigning

    @property
    def words(self) -> tuple[SealedWords, ...]:
        """The justification, as an ordinary emergency has it."""
        return self.request.words


@method("access.past_read", signers="any member's service key", action="report", by_member=True, since=9)
class ReportRead(Value, frozen=True):
    """Report records that a holder has served in an emergency while the ledger had no quorum."""

    request: DiscloseRecords
    signing: OutageSigning


def how_to_get_a_second(transaction: str, hospitals: Sequence[str]) -> str:
    """Tell a clinician what to do after this transaction was refused for want of one of these hospitals."""
    number = transaction[:NUMBER_DIGITS]
    return (
        f"call a physician, nurse, midwife or paramedic at another hospital ({', '.join(hospitals)}), and read them "
        f"the number {number}. They agree at their hospital's login, or type: caretrace access vouch {number}. "
        f"Then open the emergency again within {VOUCH_S // 60} minutes. If nobody answers, do not delay treatment: "
        "ask the hospital that has the records for the facts by telephone"
    )


# --- Events -----------------------------------------------------------------------------------------------------------


class EmergencyOpened(EventBase, frozen=True, tag="emergency.opened", kw_only=True):
    """A practitioner opened an emergency. Its review is due by ``review_by_ms``.

    Reads may cite it until ``until_ms``. ``second`` is the practitioner of another member who agreed.
    """

    subjects = ("case", "patient", "practitioner", "second")
    action = "emergency"
    actors = ("practitioner",)

    case: Bytes32
    patient: Bytes32
    practitioner: Bytes32
    member: MemberName
    reason: Code
    categories: Annotated[tuple[Code, ...], msgspec.Meta(max_length=CATEGORIES_MAX)]
    second: Bytes32 | None
    until_ms: Uint
    review_by_ms: Uint


class EmergencyDenied(EventBase, frozen=True, tag="emergency.denied"):
    """Somebody was refused an emergency."""

    subjects = ("patient", "practitioner")

    patient: Bytes32
    practitioner: Bytes32
    member: MemberName
    reason: Code


class EmergencyVouched(EventBase, frozen=True, tag="emergency.vouched"):
    """``second``, of ``member``, agreed that the practitioner opens an emergency until ``until_ms``."""

    subjects = ("patient", "practitioner", "second")
    action = "vouch"
    actors = ("second",)

    patient: Bytes32
    practitioner: Bytes32
    second: Bytes32
    member: MemberName
    until_ms: Uint


class EmergencyReviewed(EventBase, frozen=True, tag="emergency.reviewed"):
    """Another member reviewed an emergency."""

    subjects = ("case", "patient", "practitioner")
    action = "review"
    actors = ("reviewer",)

    case: Bytes32
    patient: Bytes32
    practitioner: Bytes32
    member: MemberName
    reviewer: MemberName
    verdict: Verdict


class NoticeGiven(EventBase, frozen=True, tag="notice.given"):
    """A member's privacy officer was told of an emergency."""

    subjects = ("organisation_key",)

    case: Bytes32
    member: MemberName
    organisation_key: Bytes32


OUTAGES_SUBJECT = tagged_digest(b"CARETRACE/outages/1", b"")
"""The subject under which a node's index lists all that was reported after an outage."""


class OutageNoted(EventBase, frozen=True, tag="outage.noted"):
    """The outcome's first event happened without a quorum, at ``claimed_ms`` by its signer's word.

    ``would_refuse`` is the code with which this block would have refused it.
    """

    subjects = ("case", "outages")

    case: Bytes32
    claimed_ms: Uint
    would_refuse: Annotated[str, msgspec.Meta(max_length=64)] | None

    @property
    def outages(self) -> bytes:
        """The subject that lets an audit find this outcome without reading all blocks after its period."""
        return OUTAGES_SUBJECT


EmergencyEvent = EmergencyOpened | EmergencyDenied | EmergencyVouched | EmergencyReviewed | NoticeGiven | OutageNoted
