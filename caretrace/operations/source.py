"""API operations on the synchronisation of charts from the hospital's EHR (the "source")."""

from typing import Annotated

from msgspec import Meta, Struct

from caretrace.answers import source as answers
from caretrace.operations.operation import Endpoint, NoQuestion, OfPatient, Operation, ShortText

RESOURCE_NAME = r"[A-Z][A-Za-z]{1,63}/(?!\.+\Z)[A-Za-z0-9._-]{1,512}"
ResourceName = Annotated[str, Meta(pattern=rf"\A{RESOURCE_NAME}\Z")]


class ProblemsQuestion(Struct, frozen=True, omit_defaults=True):
    """How many problems or messages to list at most."""

    limit: int | None = None


class FileToPull(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """The patient whose chart is compared with the EHR, and the decisions on its ambiguous entries.

    ``other_person`` is the MRN of a patient of the EHR who does not belong in the chart.
    """

    patient: ShortText
    answers: dict[ResourceName, ShortText] = {}
    other_person: ShortText = ""


class DeletedResources(Struct, forbid_unknown_fields=True):
    """The names of resources that the EHR has deleted, and the time of the export that says so."""

    names: Annotated[list[ResourceName], Meta(max_length=100)]
    system: ShortText = ""
    time_ms: Annotated[int, Meta(ge=0)] = 0


class MessagesToRetry(Struct, forbid_unknown_fields=True):
    """The ids of messages in the inbox, or their beginnings."""

    messages: Annotated[list[ShortText], Meta(max_length=100)] = []


class MessagesToDiscard(Struct, forbid_unknown_fields=True):
    """The ids of messages in the inbox, or their beginnings, and whether their charts lack something without them."""

    messages: Annotated[list[ShortText], Meta(min_length=1, max_length=100)]
    leaves_gap: bool = True


class MessageQuestion(Struct, frozen=True):
    """The control id (MSH-10) of an HL7 v2 message."""

    control_id: str


class FeedDismissal(Struct, forbid_unknown_fields=True):
    """What the operator no longer wants reported: all ``refused`` messages, or the conditions of some ``senders``."""

    refused: bool = False
    senders: Annotated[list[ShortText], Meta(max_length=100)] = []


SOURCE = Operation("GET /v1/source", NoQuestion, answers.SourceStatus)
PROBLEMS = Operation("GET /v1/source/problems", ProblemsQuestion, answers.SourceProblems)
INBOX = Operation("GET /v1/source/inbox", ProblemsQuestion, answers.InboxListing)
RETRY_MESSAGES = Operation("POST /v1/source/inbox/retries", MessagesToRetry, answers.InboxChange)
DISCARD_MESSAGES = Operation("POST /v1/source/inbox/discards", MessagesToDiscard, answers.InboxChange)
FEED_MESSAGES = Operation("GET /v1/source/messages", MessageQuestion, answers.FeedMessages)
DISMISS_IN_FEED = Operation("POST /v1/source/dismissals", FeedDismissal, answers.InboxChange)
COPIED_FILE = Operation("GET /v1/source/files", OfPatient, answers.SourceFile)
PULL_FILE = Operation("POST /v1/source/files", FileToPull, answers.SourceFile)
WITHDRAW_DELETED = Operation("POST /v1/source/deletions", DeletedResources, answers.Withdrawals)
FILE_EXPORT = Endpoint("POST /v1/source/exports")
REPORT_EXPORT = Endpoint("POST /v1/source/reports")
