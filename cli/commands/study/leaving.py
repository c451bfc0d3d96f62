"""Ends a patient's consents to the studies that they leave, together with the withdrawal or the end of their rule."""

import time
from dataclasses import replace

from caretrace.answers.consent import Consent
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.client.writing import await_commit, sending_through_outbox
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

_FINAL_REASONS = ("withdrawn", "new-version")


class StudyConsents:
    """A patient's consents to one study, or to all.

    A consent that also names others stays for them, and an exclusion takes it from the study. Granting it again without
    the study would reset its limits.

    Attributes:
        studies: the studies that lose a consent.
    """

    def __init__(self, session: Session, key: Key, study: str | None = None) -> None:
        """Fetch the consents. If that fails, say so and go on: nothing may keep a patient from leaving."""
        self._session = session
        self._key = key
        self._revoked = list[str]()
        self._excluded = set[str]()
        self.studies = set[str]()
        for consent in self._fetch():
            named = {each for each in consent.provision.studies if study in (None, each)}
            if named and named.issuperset(grantees(consent.provision)):
                self._revoked.append(consent.id)
            else:
                named -= {each.recipient for each in consent.dormant_for if each.reason in _FINAL_REASONS}
                self._excluded |= named
            self.studies |= named

    def _fetch(self) -> list[Consent]:
        try:
            self._session.require_node()
            page, _ = call_operation(self._session, CONSENTS, OfPatient(encode_did(self._key.did)))
        except CareTraceError as error:
            if error.exit_code in (Exit.USAGE, Exit.INTERRUPTED):
                raise
            self._session.mark_if_unreachable(error)
            self._session.feedback.note(f"consents to studies may stay in force ({error.code}); repeat this later")
            return []
        return [each for each in page.consents if each.kind == "consent" and each.status in ("active", "pending")]

    def end(self, together_with: Value | None, result_fields: ResultFields) -> CommandResult:
        """Sign and send everything before waiting, so that all of it is queued if the network has no quorum."""
        session = self._session
        payloads: list[Value] = [] if together_with is None else [together_with]
        payloads += [Revoke(IdKind.CONSENT.parse(each)) for each in self._revoked]
        payloads += [exclusion_from_studies(None, IdKind.STUDY.parse(each)) for each in sorted(self._excluded)]
        studies = ", ".join(map(short_id, sorted(self.studies)))
        if studies:
            session.feedback.note(f"this ends your consent to {studies}. All hospitals can see that, under your DID")
        with sending_through_outbox(session, self._key, payloads, waits=session.waits) as sent:
            started = time.monotonic()
            done = await_commit_result(session, sent[0], started, result_fields)
            for transaction in sent[1:] if session.waits else ():
                await_commit(session, transaction, started)
        if together_with is None:
            done = with_summary_sentence(done, lambda: f"{self._key.name} has left {studies}.")
        note = "Your consent also names others. It stays for them, and an exclusion now keeps the study out."
        return replace(done, fields=done.fields | {"revoked": self._revoked}, note=note if self._excluded else "")


def exclusion_from_studies(ward: bytes | None, *studies: bytes) -> Exclude:
    """Return the exclusion of some studies, or of all research, from the signer's chart or a ward's."""
    return Exclude(Provision(effect="deny", studies=studies, purposes=("HRESCH",)), False, ward)
