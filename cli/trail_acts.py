"""Groups an audit trail's entries into acts, and says what each act did, in the words of the patient's pages.

An *act* is what somebody did in one go. A terminal shows one row for it, although the ledger may have many entries:

* Records that one actor has added or read in a row, in the same way and at most a minute apart, are one act. Otherwise
  an import would push all reads out of sight. Up to three with their own transactions stay apart.
* A read begins with a list of the patient's records. That listing belongs to the read if it is at most a minute away,
  and is by the reader or by the reader's hospital, in whose name a node logs what is asked on its socket.
* A stop belongs to the revocations that it has caused, because only those name the recipient.

Pipes, files and ``--verbose`` have every entry. An action without words here is shown by its name, and never left out.

Example: Bob of south asks for Alice's record, and is refused. The ledger has south's listing and Bob's refusal. They
are one act: "✗ was refused a document: no consent".
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple

from caretrace.answers.consent import Consent
from caretrace.answers.trail import TrailLine
from caretrace.client.wallet import Wallet
from caretrace.protocol.study import EXPORT_ACTION
from cli.consent_text import format_rule_as_act, format_rule_grantees
from cli.layout import format_purpose, format_refusal, short_id
from cli.summary import StatusMark, format_count, format_local_time

# What permits a read in place of a consent (``caretrace.protocol.treatment``).
GROUNDS = {"treatment": " in a declared treatment", "legal-claim": " for a legal claim"}
_PAUSE_MAX = timedelta(minutes=1)
_SINGLE_RECORDS_MAX = 3
_KINDS = {
    "laboratory": ("a laboratory result", "laboratory results"),
    "imaging": ("a scan or scan report", "scans and scan reports"),
    "medication": ("a medicine", "medicines"),
    "condition": ("a diagnosis", "diagnoses"),
    "procedure": ("a procedure", "procedures"),
    "immunization": ("a vaccination", "vaccinations"),
    "allergy": ("an allergy", "allergies"),
    "vital-signs": ("a vital sign", "vital signs"),
    "note": ("a visit or note", "visits and notes"),
    "document": ("a document", "documents"),
    "device": ("a device", "devices"),
    "genetics": ("a genetic result", "genetic results"),
}
_ANY_KIND = ("a record", "records")
ACTS = {
    "add-record": "added {records}",
    "amend-record": "corrected or withdrew {records}",  # The ledger does not tell the two apart.
    "appoint-guardian": "confirmed a guardian",
    "approve-study": "approved the study {study}",
    "ask": "asked for consent{purpose}",
    "change-care-team": "changed a care team",
    "choose-hospital": "changed to {hospital}",
    "choose-recovery": "chose who can confirm a new key",
    "confirm-recovery": "confirmed a new key",
    "count-participants": "counted the participants of the study {study}",
    "declare-treatment": "declared a treatment",
    "decline": "declined a request for consent",
    "delegate": "named a delegate",
    "destroy-record": "destroyed its copy of {records}",
    "emergency": "opened the records in an emergency",
    "end-delegation": "ended a delegation",
    "end-exclusion": "ended the exclusion {rule}",
    "end-guardianship": "ended a guardianship",
    "end-recovery": "ended a key recovery",
    "end-research-rule": "ended the rule about research",
    "end-treatment": "ended its treatment",
    "enrol-in-study": "enrolled participants in the study {study}",
    "enrol-practitioner": "enrolled {practitioner}",
    "exclude": "set the exclusion {rule}",
    EXPORT_ACTION: "exported records for the study {study}, without name or numbers",
    "follow": "renewed the consents to {practitioner}",
    "grant": "granted the consent {rule}",
    "hold-record": "got a copy of {records} to keep",
    "link": "linked two charts",
    "list-records": "saw the list of records",
    "propose": "made the proposal {proposal}",
    "pull-cohort": "looked up who takes part in the study {study}",
    "refuse-correction": "refused to correct {records}",
    "register-patient": "registered at {hospital}",
    "register-study": "registered the study {study}",
    "release-labels": "let another hospital label records",
    "release-record": "let the patient see {records}",
    "replace-keys": "replaced its keys",
    "report-equivocation": "reported a member that signed twice",
    "request-correction": "asked to correct {records}",
    "request-erasure": "asked to erase {records}",
    "retain-record": "stated why it must keep {records}",
    "return-results": "returned results of the study {study}",
    "review": "reviewed an emergency",
    "revoke": "revoked the consent {rule}",
    "revoke-practitioner": "ended the enrolment of {practitioner}",
    "rotate-key": "replaced their key",
    "seal-log": "sealed its access log",
    "set-former-dids": "changed the links of {practitioner}",
    "stop-sharing": "stopped sharing with a recipient",
    "set-research-rule": "decided about research",
    "start-recovery": "started a key recovery",
    "stop-study": "stopped the study {study}",
    "take-back": "took back a copy of {records}",
    "unlink": "ended the link between two charts",
    "vote": "voted on {proposal}",
    "vouch": "agreed to an emergency of {practitioner}",
    "withdraw-from-study": "withdrew from a study",
}
"""What an accepted entry has done, by its action. A read has words of its own."""
_ATTEMPTS = {
    "answer": "answer a request for consent",
    "ask": "ask for consent",
    "emergency": "open emergency",
    "exclude": "set exclusion",
    "grant": "grant consent",
    "receive": "confirm receipt",
    "review": "review emergency",
    "revoke": "revoke consent",
    "serve": "serve record",
    "set-former-dids": "change links",
}
"""For actions whose names do not say what they are about."""


class ActNames(NamedTuple):
    """What names the things in a trail: the wallet its people, and ``rules`` its consents and exclusions, by id."""

    wallet: Wallet
    rules: Mapping[str, Consent]


def group_into_acts[Entry: TrailLine](entries: Sequence[Entry]) -> Iterator[list[Entry]]:
    """Yield the entries of each act, in their order."""
    runs = list[list[Entry]]()
    revoking = {entry.transaction for entry in entries if entry.action == "revoke"}
    for entry in _without_listings_of_reads(entries):
        if entry.action == "stop-sharing" and entry.transaction in revoking:
            continue
        if not runs or not _is_same_act(runs[-1][-1], entry):
            runs.append([])
        runs[-1].append(entry)
    for run in runs:
        if len({entry.transaction for entry in run}) == len(run) <= _SINGLE_RECORDS_MAX:
            yield from ([entry] for entry in run)
        else:
            yield run


def _without_listings_of_reads[Entry: TrailLine](entries: Sequence[Entry]) -> Iterator[Entry]:
    read_times = dict[tuple[str | None, str], list[datetime]]()
    for read in sorted((each for each in entries if each.action == "read"), key=lambda each: each.time):
        for lister in (read.actor, read.member):
            read_times.setdefault((read.patient, lister), []).append(read.at)
    for entry in entries:
        if entry.action == "list-records" and entry.outcome == "ok":
            times = read_times.get((entry.patient, entry.actor), [])
            nearest = bisect_left(times, entry.at - _PAUSE_MAX)
            if nearest < len(times) and times[nearest] <= entry.at + _PAUSE_MAX:
                continue
        yield entry


def _is_same_act(earlier: TrailLine, later: TrailLine) -> bool:
    """Tell whether two entries differ only in their records. A finding or a remark of one must not get lost."""
    fields = ("action", "actor", "patient", "purpose", "consent", "ground", "case", "code", "served", "repeats")
    more = ("labels_removed", "refused_so_far", "finding", "newer")
    return (
        earlier.action in ("add-record", "read")
        and all(getattr(earlier, name, None) == getattr(later, name, None) for name in (*fields, *more))
        and later.at - earlier.at <= _PAUSE_MAX
    )


def describe_act(names: ActNames, act: Sequence[TrailLine], action: str) -> str:
    """Say what an act has done, to follow the actor's name. ``action`` tells an export from other uses of a cohort."""
    claimed = act[0].claimed_time
    return _describe(names, act, action) + (f", without a quorum on {format_local_time(claimed)}" if claimed else "")


def _describe(names: ActNames, act: Sequence[TrailLine], action: str) -> str:
    entry = act[0]
    if action == "read":
        return _describe_read(act)
    if entry.outcome != "ok":
        return f"{StatusMark.BAD.sign} could not {format_attempt(action)}: {_refusal(entry)}"
    rule = names.rules.get(entry.consent or "")
    if rule and action in ("grant", "exclude"):
        return format_rule_as_act(names.wallet, rule, entry.at)
    if action == "register-patient" and entry.actor != entry.patient:
        return "registered the patient"
    return ACTS.get(action, format_attempt(action)).format(
        records=_format_records(act),
        hospital=entry.hospital or entry.member,
        practitioner=names.wallet.shown(entry.practitioner or "a practitioner"),
        proposal=short_id(entry.proposal),
        purpose=_format_reason(entry),
        rule=_format_rule(names.wallet, rule) if rule else short_id(entry.consent),
        study=short_id(entry.study),
    )


def format_attempt(action: str) -> str:
    """Return the words for an action, such as ``grant``, that may not have succeeded."""
    return _ATTEMPTS.get(action, action.replace("-", " "))


def _describe_read(act: Sequence[TrailLine]) -> str:
    entry = act[0]
    what = _format_records(act) + _format_reason(entry)
    if entry.outcome == "ok":
        return f"read {what}" if entry.served else f"was permitted to read {what}, and did not"
    # The usual purpose gives way to the reason of the refusal.
    return f"{StatusMark.BAD.sign} was refused {what.removesuffix(' for treatment')}: {_refusal(entry)}"


def _refusal(entry: TrailLine) -> str:
    often = f" ({entry.refused_so_far} so far; not all are shown)" if entry.refused_so_far else ""
    # An exclusion has this code too: it takes the patient's consent away.
    return ("no consent" if entry.code == "consent.denied" else format_refusal(entry.code)) + often


def _format_reason(entry: TrailLine) -> str:
    if entry.emergency:
        return " in an emergency"
    if entry.ground in GROUNDS:
        return GROUNDS[entry.ground]
    # HL7's purpose "patient requested".
    if entry.purpose == "PATRQT" and entry.actor == entry.patient:
        return " of their own"
    return f" for {format_purpose(entry.purpose)}" if entry.purpose else ""


def _format_rule(wallet: Wallet, rule: Consent) -> str:
    return f"{'to' if rule.kind == 'consent' else 'of'} {format_rule_grantees(wallet, rule)}"


def _format_records(act: Sequence[TrailLine]) -> str:
    """Write ``a document``, ``4 documents``, or ``3 records (2 diagnoses, a medicine)``."""
    kinds = Counter(_KINDS.get(entry.category or "", _ANY_KIND) for entry in act).most_common()
    counted = ", ".join(one if count == 1 else f"{count:,} {many}" for (one, many), count in kinds)
    return counted if len(kinds) == 1 else f"{format_count(len(act), 'record')} ({counted})"


def count_accesses(entries: Sequence[TrailLine]) -> list[str]:
    """Write how many records were read, emergencies opened and requests refused. A count of 0 is left out."""
    opened = sum(entry.action == "emergency" and entry.outcome == "ok" for entry in entries)
    refused = sum(entry.action in ("read", "emergency") and entry.outcome != "ok" for entry in entries)
    counts = (
        (sum(entry.action == "read" and bool(entry.served) for entry in entries), "read", ""),
        (opened, "emergency", "emergencies"),
        (refused, "refusal", ""),
    )
    return [format_count(*each) for each in counts if each[0]]
