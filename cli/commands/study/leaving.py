"""Ends a patient's consents to the studies that they leave, together with the withdrawal or the end of their rule.

``node/web/pages/study_consents.js`` does the same on the patient's pages, so change both together.
"""

import time
from dataclasses import replace

from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.lookup import call_operation
from caretrace.client.restrictions import await_revocations, confirming_list
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.client.writing import sending_through_outbox
from caretrace.keys.did import encode_did
from caretrace.operations.consent import CONSENTS
from caretrace.operations.operation import OfPatient
from caretrace.protocol.codec import Value
from caretrace.protocol.consent import Exclude, Provision, Revoke
from caretrace.protocol.ids import IdKind
from cli.command import CommandResult
from cli.layout import short_id
from cli.lookup import grantees
from cli.writing import ResultFields, await_commit_result, with_summary_sentence

# A study that cannot use a consent for one of these reasons needs no exclusion (``DormantRecipient``).
_FINAL_REASONS = ("withdrawn", "new-version")
# The ledger's refusals if the rule, the participation or the consent has ended before.
_NOTHING_TO_END = ("research.no_rule", "study.already_withdrawn", "consent.already_revoked")


class StudyConsents:
    """A patient's consents to one study, or to all.

    A consent that also names others stays for them, and an exclusion takes it from the study. Granting it again without
    the study would reset its limits.

    Attributes:
        studies: the studies that lose a consent.
    """

    def __init__(self, session: Session, key: Key, study: str | None = None) -> None:
        """Fetch the consents. A failure must not keep a patient from leaving, and ``end`` lists them again."""
        self._session = session
        self._key = key
        self._study = study
        self._seen = set[str]()
        self._revoked = list[str]()
        self._excluded = set[str]()
        self.studies = set[str]()
        self._known = list[Value]()
        try:
            session.require_node()
            self._known = self._list_new_endings()
        except CareTraceError as error:
            if error.exit_code in (Exit.USAGE, Exit.INTERRUPTED):
                raise
            session.mark_if_unreachable(error)

    def _list_new_endings(self) -> list[Value]:
        """Fetch the consents. Return the payloads that end those which no earlier list had."""
        page, _ = call_operation(self._session, CONSENTS, OfPatient(encode_did(self._key.did)))
        revoked = list[str]()
        excluded = set[str]()
        for consent in page.consents:
            if consent.kind != "consent" or consent.status not in ("active", "pending") or consent.id in self._seen:
                continue
            self._seen.add(consent.id)
            named = {each for each in consent.provision.studies if self._study in (None, each)}
            if named and named.issuperset(grantees(consent.provision)):
                revoked.append(consent.id)
            else:
                named -= {each.recipient for each in consent.dormant_for if each.reason in _FINAL_REASONS}
                excluded |= named - self._excluded
            self.studies |= named
        self._revoked += revoked
        self._excluded |= excluded
        return [
            *(Revoke(IdKind.CONSENT.parse(each)) for each in revoked),
            *(exclusion_from_studies(None, IdKind.STUDY.parse(each)) for each in sorted(excluded)),
        ]

    def end(self, together_with: Value | None, result_fields: ResultFields) -> CommandResult:
        """Send a withdrawal or the end of a rule, and end the consents."""
        try:
            return self._send(together_with, result_fields)
        except CareTraceError as error:
            if error.receipt is None or error.code not in _NOTHING_TO_END:
                raise
            # The node has the block of that refusal now, and with it perhaps a consent that it did not know.
            self._seen, self._revoked, self._excluded = set(), [], set()
            self._known = self._list_new_endings()
            if not self._known:
                raise
        return self._send(None, result_fields)

    def _send(self, together_with: Value | None, result_fields: ResultFields) -> CommandResult:
        """Sign and send everything before waiting, so that all of it is queued if the network has no quorum."""
        session = self._session
        payloads = self._known if together_with is None else [together_with, *self._known]
        self._announce(self.studies)
        done_so_far = f"What this node knows of is {'in force' if session.waits else 'sent'}."
        with (
            confirming_list(session, self._end_new_consents, lambda: done_so_far),
            sending_through_outbox(session, self._key, payloads, waits=session.waits) as sent,
        ):
            done = await_commit_result(session, sent[0], time.monotonic(), result_fields)
            await_revocations(session, sent[1:] if session.waits else ())
        if together_with is None:
            done = with_summary_sentence(done, lambda: f"{self._key.name} has left {_format_ids(self.studies)}.")
        note = "Your consent also names others. It stays for them, and an exclusion now keeps the study out."
        return replace(done, fields=done.fields | {"revoked": self._revoked}, note=note if self._excluded else "")

    def _end_new_consents(self) -> None:
        session = self._session
        before = set(self.studies)
        if payloads := self._list_new_endings():
            self._announce(self.studies - before)
            with sending_through_outbox(session, self._key, payloads, waits=session.waits) as sent:
                await_revocations(session, sent if session.waits else ())

    def _announce(self, studies: set[str]) -> None:
        if studies:
            note = f"this ends your consent to {_format_ids(studies)}. All hospitals can see that, under your DID"
            self._session.feedback.note(note)


def _format_ids(studies: set[str]) -> str:
    return ", ".join(map(short_id, sorted(studies)))


def exclusion_from_studies(ward: bytes | None, *studies: bytes) -> Exclude:
    """Return the exclusion of some studies, or of all research, from the signer's chart or a ward's."""
    return Exclude(Provision(effect="deny", studies=studies, purposes=("HRESCH",)), False, ward)
