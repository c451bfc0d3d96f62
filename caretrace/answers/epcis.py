"""Responses about the capture of EPCIS events. The events themselves have the form of GS1's standard."""

import msgspec
from msgspec import UNSET, Struct

from caretrace.answers.fields import Hex, Omittable, Time


class CaptureResult(Struct, kw_only=True):
    """The result of capturing one event, such as ``captured``, ``known`` or ``refused``."""

    event_id: Omittable[str] = msgspec.field(default=UNSET, name="eventID")
    hash: Omittable[str] = UNSET
    # "known": it was captured before, or the ledger has it already.
    status: str
    transactions: Omittable[list[Hex]] = UNSET
    code: Omittable[str] = UNSET
    detail: Omittable[str] = UNSET
    # Codes for what the ledger does not prove of a captured event. ``detail`` explains them.
    observed: Omittable[list[str]] = UNSET


class CaptureError(Struct, kw_only=True):
    """Why an event was refused, as GS1's standard says it. ``instance`` is its place in the document."""

    type: str
    title: str
    status: int
    detail: str
    code: str
    instance: str


class CaptureStart(Struct, kw_only=True):
    """The id of the job that captures a document."""

    capture_id: str = msgspec.field(name="captureID")


class CaptureJob(CaptureStart, kw_only=True, rename="camel"):
    """The progress of a capture, and in the end the result of each event. ``leftOut`` names dropped XML attributes."""

    created_at: Time
    finished_at: Omittable[Time] = UNSET
    running: bool
    success: bool
    capture_error_behaviour: str
    errors: list[CaptureError]
    total: int
    done: int
    events: list[CaptureResult]
    left_out: Omittable[list[str]] = UNSET
