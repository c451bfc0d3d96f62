"""Transactions and events about consents: provisions, grants, exclusions, care teams, and requests for a consent."""

import re
from typing import Annotated, Literal

import msgspec

from caretrace.protocol.codec import Bytes32, Code, MemberName, Uint, Value
from caretrace.protocol.declaring import EventBase, method
from caretrace.protocol.emergency import CATEGORIES_MAX
from caretrace.protocol.record import Reasons, Tag

# --- Provisions -------------------------------------------------------------------------------------------------------


LIST_LENGTH_MAX = 64
PROVISION_DEPTH_MAX = 3
# The next three limits bound what validators must read for one request. This one is for one consent or exclusion.
PROVISIONS_MAX = 32
# For all of a patient's consents that name one grantee. Her exclusions have as many again.
PROVISIONS_PER_GRANTEE_MAX = 320
# The practitioners, members, care teams and studies that a root provision names. A role counts as its member.
GRANTEES_MAX = 64
MemberRole = Annotated[str, msgspec.Meta(pattern=r"\A[a-z][a-z0-9-]{0,31}/[A-Za-z0-9][A-Za-z0-9-]{0,31}\Z")]
_Few = msgspec.Meta(max_length=LIST_LENGTH_MAX)


class Period(Value, frozen=True):
    """A range of times or days, including both ends. An end may be open."""

    start: Uint | None
    end: Uint | None


ALWAYS = Period(None, None)


def format_day_number(day: int | None) -> str | None:
    """Write a day such as 20261103 as 2026-11-03. An open end is None."""
    return None if day is None else f"{day // 10_000:04}-{day // 100 % 100:02}-{day % 100:02}"


class Provision(Value, frozen=True, kw_only=True):
    """One rule of a consent (FHIR R4 ``Consent.provision``); an empty list does not restrict.

    There are five lists of actors, and any of them matches: ``practitioners`` (DIDs), ``members``, ``roles`` within a
    member (``north/physician``), ``care_teams`` of the patient, and ``studies`` that are read for; no actor at all
    means everyone in the network (IHE PCF). ``period`` is in seconds of block time, ``days`` the clinical days of
    records (20261103), ``tags`` keyed labels of 16 bytes.
    """

    effect: Literal["permit", "deny"]
    period: Period = ALWAYS
    practitioners: Annotated[tuple[Bytes32, ...], _Few] = ()
    members: Annotated[tuple[MemberName, ...], _Few] = ()
    roles: Annotated[tuple[MemberRole, ...], _Few] = ()
    care_teams: Annotated[tuple[Bytes32, ...], _Few] = ()
    studies: Annotated[tuple[Bytes32, ...], _Few] = ()
    actions: Annotated[tuple[Code, ...], _Few] = ()
    purposes: Annotated[tuple[Code, ...], _Few] = ()
    categories: Annotated[tuple[Code, ...], _Few] = ()
    tags: Annotated[tuple[Tag, ...], _Few] = ()
    records: Annotated[tuple[Bytes32, ...], _Few] = ()
    days: Period = ALWAYS
    provisions: Annotated[tuple[Provision, ...], _Few] = ()

    def __post_init__(self) -> None:
        """Refuse a tree with more than PROVISION_DEPTH_MAX levels. This runs for each provision, the innermost first.

        Without this limit, the decoder's recursion limit would decide, which differs between nodes.
        """
        # Most provisions contain no others. Skip the count for them, because this runs whenever a consent is read.
        if self.provisions and self.depth() > PROVISION_DEPTH_MAX:
            raise ValueError(f"provisions nest at most {PROVISION_DEPTH_MAX} deep")

    def depth(self) -> int:
        """Return the number of levels in this provision's tree, including itself."""
        return 1 + max([child.depth() for child in self.provisions]) if self.provisions else 1


# --- Grants and exclusions --------------------------------------------------------------------------------------------


GRANTED_RECORDS_MAX = 64
"""The largest ``records_max`` of a grant."""
DATED = re.compile(
    r"\A[0-9]{4}(-[0-9]{2}(-[0-9]{2}(T[0-9]{2}:[0-9]{2}:[0-9]{2}(\.[0-9]{1,9})?(Z|[+-][0-9]{2}:[0-9]{2}))?)?)?\Z"
)
"""A FHIR dateTime: a year, a month, a day or a time, as precise as it was written."""
Dated = Annotated[str, msgspec.Meta(pattern=DATED.pattern)]


@method("consent.grant", signers="the patient, or a delegate", action="grant")
class Grant(Value, frozen=True):
    """Grant a consent; a delegate names the ``patient``.

    ``uses`` limits the permits of each practitioner, ``records_max`` how many different records they may read; None
    does not. ``dated`` is when the consent was given, if that was earlier and elsewhere.
    """

    provision: Provision
    uses: Uint | None
    patient: Bytes32 | None = None
    records_max: Uint | None = None
    dated: Dated | None = None


STOPS_SINCE = 9
"""The protocol version from which a stop is a transaction, and a delegate's grant ends with the delegation."""
GUARDIAN_GRACE_S = 90 * 24 * 3600
"""How much longer than the guardianship a guardian's grants last."""


@method("consent.grant/2", signers="the patient, or a delegate", action="grant", since=STOPS_SINCE)
class GrantAtHeight(Grant, frozen=True):
    """Grant a consent, and name the newest block that the signer knew, so that a later stop refuses it."""

    known_height: Uint = 0


@method("consent.stop", signers="the patient, or a delegate", action="stop-sharing", urgent=True, since=STOPS_SINCE)
class StopSharing(Value, frozen=True):
    """End the grants to a recipient, also those that are signed and not yet committed; a delegate names ``patient``.

    The recipient is ``recipient``, the id of a practitioner, a care team or a study; or else ``member``, which may
    also be a role such as ``north/physician``.
    """

    recipient: Bytes32 | None
    member: Annotated[str, msgspec.Meta(pattern=r"\A[a-z][a-z0-9-]{0,31}(/[A-Za-z0-9][A-Za-z0-9-]{0,31})?\Z")] | None
    patient: Bytes32 | None = None


_WHO_ENDS = "the patient, or a delegate; from version 5 on also the hospital of a former guardian"


@method("consent.revoke", signers=_WHO_ENDS, action="revoke", urgent=True)
class Revoke(Value, frozen=True):
    """End a consent."""

    consent: Bytes32


@method("consent.exclude", signers="the patient, or a delegate", action="exclude", urgent=True)
class Exclude(Value, frozen=True):
    """Exclude somebody from records, whatever is granted; a delegate names the ``patient``.

    ``emergency``: also against emergency access.
    """

    provision: Provision
    emergency: bool
    patient: Bytes32 | None = None
    dated: Dated | None = None


CLOSING = Provision(effect="deny", actions=("read", "correct", "share"))
"""An exclusion with this provision, also for emergencies, closes a chart: hospitals then copy nothing into it."""


@method("consent.end_exclusion", signers=_WHO_ENDS, action="end-exclusion")
class EndExclusion(Value, frozen=True):
    """End an exclusion."""

    exclusion: Bytes32


class ConsentGranted(EventBase, frozen=True, tag="consent.granted"):
    """The patient granted a consent, or ``delegate`` did for them."""

    subjects = ("consent", "patient", "delegate")
    action = "grant"
    actors = ("delegate", "patient")

    consent: Bytes32
    patient: Bytes32
    delegate: Bytes32 | None


class ConsentRevoked(EventBase, frozen=True, tag="consent.revoked"):
    """The patient ended a consent, or ``delegate`` did for them."""

    subjects = ("consent", "patient", "delegate")
    action = "revoke"
    actors = ("delegate", "patient")

    consent: Bytes32
    patient: Bytes32
    delegate: Bytes32 | None


class SharingStopped(EventBase, frozen=True, tag="consent.stopped"):
    """The patient stopped sharing with a recipient, or ``delegate`` did for them. The revoked consents follow it."""

    subjects = ("patient", "delegate")
    action = "stop-sharing"
    actors = ("delegate", "patient")

    patient: Bytes32
    delegate: Bytes32 | None


class ExclusionSet(EventBase, frozen=True, tag="consent.excluded"):
    """The patient made an exclusion, or ``delegate`` did for them."""

    subjects = ("exclusion", "patient", "delegate")
    action = "exclude"
    actors = ("delegate", "patient")

    exclusion: Bytes32
    patient: Bytes32
    delegate: Bytes32 | None


class ExclusionEnded(EventBase, frozen=True, tag="consent.exclusion_ended"):
    """The patient ended an exclusion, or ``delegate`` did for them."""

    subjects = ("exclusion", "patient", "delegate")
    action = "end-exclusion"
    actors = ("delegate", "patient")

    exclusion: Bytes32
    patient: Bytes32
    delegate: Bytes32 | None


# --- Care teams -------------------------------------------------------------------------------------------------------
# A care team is a patient's list of practitioners. Consents may name the team, and the patient may change its members.


CARE_TEAM_SIZE_MAX = 64
"""The maximum number of practitioners in a care team, and that one transaction may add or remove."""

_Practitioners = Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=CARE_TEAM_SIZE_MAX)]


@method("consent.change_care_team", signers="the patient, or a delegate", action="change-care-team", urgent=True)
class ChangeCareTeam(Value, frozen=True):
    """Make a care team, or add practitioners to it and remove others; a delegate names the ``patient``.

    ``team`` is None for a new one. The transaction names who joins and who leaves, not the resulting list. So two
    changes at the same time do not undo each other.
    """

    team: Bytes32 | None
    joining: _Practitioners
    leaving: _Practitioners
    patient: Bytes32 | None = None


class CareTeamChanged(EventBase, frozen=True, tag="consent.care_team_changed"):
    """The patient changed who belongs to a care team, or ``delegate`` did for them."""

    subjects = ("team", "patient", "joining", "leaving", "delegate")
    action = "change-care-team"
    actors = ("delegate", "patient")

    team: Bytes32
    patient: Bytes32
    joining: _Practitioners
    leaving: _Practitioners
    delegate: Bytes32 | None


# --- Requests for a consent -------------------------------------------------------------------------------------------
# From protocol version 2 on, a practitioner can ask a patient, who grants a consent or declines.


_Categories = Annotated[tuple[Code, ...], msgspec.Meta(max_length=CATEGORIES_MAX)]


@method("access.ask", signers="the practitioner", action="ask", since=2)
class AskForConsent(Value, frozen=True):
    """Ask a patient for a consent to read until a time in seconds. Without ``categories`` it is for all records.

    ``words`` tell the patient why, encrypted to each reader. ``login`` is as for a read.
    """

    patient: Bytes32
    purpose: Code
    categories: _Categories
    until_s: Uint
    words: Reasons
    login: Bytes32 | None = None


@method("consent.answer", signers="the patient, or a delegate", action="answer", since=2)
class AnswerRequest(Value, frozen=True):
    """Answer a practitioner's request: with the ``grant`` that is made in the same step, or with nil to decline."""

    request: Bytes32
    grant: Grant | None


@method("consent.answer/2", signers="the patient, or a delegate", action="answer", since=STOPS_SINCE)
class AnswerRequestAtHeight(AnswerRequest, frozen=True):
    """Answer a practitioner's request, and name the newest block that the signer knew, as ``consent.grant/2`` does."""

    known_height: Uint


def at_height(payload: Value, height: int) -> Value:
    """Return a grant or an answer in the form that names the newest block that its signer knew. Keep anything else."""
    if isinstance(payload, Grant):
        return GrantAtHeight(
            payload.provision, payload.uses, payload.patient, payload.records_max, payload.dated, height
        )
    if isinstance(payload, AnswerRequest):
        return AnswerRequestAtHeight(payload.request, payload.grant, height)
    return payload


class ConsentRequested(EventBase, frozen=True, tag="consent.requested", kw_only=True):
    """A practitioner asked the patient for a consent until ``until_s``. It can be answered until ``ends_ms``."""

    subjects = ("request", "patient", "practitioner")
    action = "ask"
    actors = ("practitioner",)

    request: Bytes32
    patient: Bytes32
    practitioner: Bytes32
    member: MemberName
    purpose: Code
    categories: _Categories
    until_s: Uint
    ends_ms: Uint


class RequestGranted(EventBase, frozen=True, tag="consent.request_granted"):
    """The consent that was granted beside this event answers the practitioner's request."""

    subjects = ("request", "patient", "practitioner")

    request: Bytes32
    patient: Bytes32
    practitioner: Bytes32
    consent: Bytes32


class RequestDeclined(EventBase, frozen=True, tag="consent.request_declined"):
    """The patient declined the practitioner's request, or ``delegate`` did for them."""

    subjects = ("request", "patient", "practitioner", "delegate")
    action = "decline"
    actors = ("delegate", "patient")

    request: Bytes32
    patient: Bytes32
    practitioner: Bytes32
    delegate: Bytes32 | None


RequestEvent = ConsentRequested | RequestGranted | RequestDeclined
ConsentEvent = (
    ConsentGranted | ConsentRevoked | SharingStopped | ExclusionSet | ExclusionEnded | CareTeamChanged | RequestEvent
)
