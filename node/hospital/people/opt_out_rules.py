"""Decides which of a patient's general refusals in the EHR hold (docs/rules/ehr.md#opt-outs-in-the-ehr). Pure.

A *general* choice is about all sharing. Its *source* is where the EHR keeps it: a Consent, or a form in a CON segment.
``decided`` is when she has signed it, if the EHR says so. Here, a refusal ends only if its source withdraws it, the
desk ends it, or a permission on the same form is provably later. In doubt it holds, because sharing cannot be undone.

Example: an undated Consent refuses in March, and another undated one permits on the same form in May. She may have
signed that one first, so the refusal is ``unclear``: it holds, and the desk gets a task. A permission that is dated in
the middle of April ends it.
"""

import dataclasses
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from typing import Literal

import msgspec
from msgspec.structs import replace

from node.formats.fhir.consent_forms import ConsentForms
from node.formats.fhir.privacy_choices import CON, TASK_READINGS, PrivacyChoice, form_of_source, is_provably_later

IN_FILE = "file:"
"""Begins the source of a choice that came in a file."""
UNCLEAR_ORDER = "unclear order"
"""The terms of a task about a general refusal that a permission may have followed."""

Standing = Literal["holds", "unclear", "ended"]
"""An ``unclear`` refusal holds too, but a permission may be later."""


class StoredChoice(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A general refusal, or a general permission.

    Attributes:
        digest: the same in a resend. It is empty if only the refusal's protection flag is known.
        seen_ms: when it first came, so she has not decided later.
    """

    source: str
    is_refusal: bool
    seen_ms: int
    form: tuple[str, ...] = ()
    digest: str = ""
    decided: str = ""
    last_day: str = ""
    is_ended_by_desk: bool = False


def standing_of(refusal: StoredChoice, stored: Iterable[StoredChoice], forms: ConsentForms) -> Standing:
    """Compare a refusal with the patient's permissions on the same form. A file's counts only against a file's."""
    if not refusal.source.startswith(IN_FILE):
        stored = [other for other in stored if not other.source.startswith(IN_FILE)]
    permissions = [other for other in stored if not other.is_refusal and forms.is_same_form(refusal.form, other.form)]
    if refusal.is_ended_by_desk or any(_follows(permission, refusal) for permission in permissions):
        return "ended"
    is_last = all(_follows(refusal, permission) or refusal.seen_ms > permission.seen_ms for permission in permissions)
    return "holds" if is_last else "unclear"


def refusals_in_force(stored: Sequence[StoredChoice], forms: ConsentForms) -> list[StoredChoice]:
    """Return the refusals that close the chart."""
    return [choice for choice in stored if choice.is_refusal and standing_of(choice, stored, forms) != "ended"]


def agree_with_flags(
    stored: Sequence[StoredChoice], flagged_ms: dict[str, int], forms: ConsentForms
) -> list[StoredChoice]:
    """Follow the protection flags, given by source. Merges, restores and older releases change only those."""
    in_force = {refusal.source for refusal in refusals_in_force(stored, forms)}
    disputed = in_force ^ flagged_ms.keys()
    only_flagged = [
        StoredChoice(source=source, is_refusal=True, seen_ms=time_ms, form=form_of_source(source))
        for source, time_ms in flagged_ms.items()
        if source in disputed
    ]
    return [choice for choice in stored if choice.source not in disputed] + only_flagged


def apply_choices(stored: Sequence[StoredChoice], choices: Iterable[PrivacyChoice], now_ms: int) -> list[StoredChoice]:
    """Return a patient's stored choices after one message or one search."""
    # Later than all stored choices, also if the clock was set back.
    now_ms = max([now_ms, *(choice.seen_ms + 1 for choice in stored)])
    stated = defaultdict[str, list[PrivacyChoice]](list)
    for choice in choices:
        stated[choice.source].append(choice)
    after = [choice for choice in stored if choice.source not in stated]
    for source, of_source in stated.items():
        after += _apply_to_source([choice for choice in stored if choice.source == source], of_source, now_ms)
    return after


def _apply_to_source(
    before: Sequence[StoredChoice], choices: Sequence[PrivacyChoice], now_ms: int
) -> list[StoredChoice]:
    stated = [_to_stored(choice, before, now_ms) for choice in choices if choice.reading in ("opt-out", "opt-in")]
    if not stated:
        is_withdrawn = any(choice.reading == "ended" for choice in choices)
        return [] if is_withdrawn else [old for old in before if old.is_refusal]
    # A message may repeat an earlier signature of its form. A Consent has only its present state.
    later = [old for old in before if old.source.startswith(CON) and all(_follows(old, new) for new in stated)]
    return [*dict.fromkeys(later + stated)]


def choices_for_tasks(
    stored: Sequence[StoredChoice], choices: Sequence[PrivacyChoice], flagged: Collection[str], forms: ConsentForms
) -> Iterator[PrivacyChoice]:
    """Yield what the desk must read, and the other choices, which end their source's task."""
    in_force = refusals_in_force(stored, forms)
    closing = {refusal.source for refusal in in_force}
    ended = {*flagged} - closing
    yield from (PrivacyChoice(source=source, reading="ended") for source in ended)
    confirmed = {(refusal.source, refusal.digest) for refusal in in_force}
    for choice in choices:
        if choice.reading in TASK_READINGS and (choice.source, digest_of(choice)) in confirmed:
            yield dataclasses.replace(choice, reading="opt-out")  # The desk has said so when it first came.
            continue
        if choice.source in closing:
            # The refusal holds, but its source no longer states it. So the desk must ask her.
            is_reread = choice.reading == "opt-in" and (choice.source, digest_of(choice)) in confirmed
            is_task = is_reread or choice.reading in ("unknown", "unrelated", "missing")
        else:
            # Without a date or a number, a new refusal looks like a resend of the one that has ended.
            is_task = choice.reading == "opt-out" and not choice.signature.strip()
        yield dataclasses.replace(choice, reading="task", has_unknown_subject=False) if is_task else choice
    for refusal in in_force:
        if standing_of(refusal, stored, forms) == "unclear":
            yield PrivacyChoice(source=refusal.source, reading="task", terms=UNCLEAR_ORDER)


def digest_of(choice: PrivacyChoice) -> str:
    """Return what a choice and its resends have in common."""
    return sha256(ascii((choice.form, choice.terms, choice.signature)).encode()).hexdigest()[:16]


def _to_stored(choice: PrivacyChoice, before: Iterable[StoredChoice], now_ms: int) -> StoredChoice:
    new = StoredChoice(
        source=choice.source,
        is_refusal=choice.reading == "opt-out",
        seen_ms=now_ms,
        form=choice.form,
        digest=digest_of(choice),
        decided=choice.decided,
        last_day=choice.last_day,
    )
    for old in before:
        # If only the setting has changed, a refusal stays one.
        if old.digest == new.digest and (old.is_refusal or not new.is_refusal):
            return old
        # Only the flag of the old refusal is known. This is taken for its resend, unless it is provably newer.
        if new.is_refusal and not old.digest and not is_provably_later(new.decided, day_of(old.seen_ms, -1)):
            return replace(new, seen_ms=old.seen_ms, is_ended_by_desk=old.is_ended_by_desk)
    return new


def _follows(choice: StoredChoice, other: StoredChoice) -> bool:
    """Tell whether one choice was provably made after another. A day of grace stands in for time zones."""
    return is_provably_later(choice.decided, other.decided or day_of(other.seen_ms, 1))


def day_of(time_ms: int, days_later: int = 0) -> str:
    """Return a day as HL7 v2 writes it."""
    return f"{datetime.fromtimestamp(time_ms / 1000, UTC) + timedelta(days=days_later):%Y%m%d}"
