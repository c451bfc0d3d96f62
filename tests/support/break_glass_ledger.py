"""A story in which glass is broken: ben of south opens emergencies about pia of north, and others judge them."""

from typing import Any

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.block import Outcome
from caretrace.protocol.emergency import WORDS_SEALED_BYTES, OpenEmergency, ReviewCase, SealedWords, Verdict
from caretrace.protocol.transaction import Transaction, derived_id
from tests.support.small_ledger import Actor, service
from tests.support.story import Story

JUSTIFICATION = (SealedWords(bytes(32), bytes(WORDS_SEALED_BYTES)),)
"""The ledger checks only that an encrypted justification is there."""


class Glass(Story):
    """Ways to open emergencies, to cite and to review them."""

    def emergency_call(
        self, who: Actor | None = None, *seconds: Actor, member: str = "south", **other: Any
    ) -> Transaction:
        fields = {"patient": self.pia.key, "reason": "OVRER", "categories": (), "words": JUSTIFICATION} | other
        return self.sign("access.emergency", OpenEmergency(**fields), [who or self.ben, *seconds], member)

    def emergency(self, who: Actor | None = None, *seconds: Actor, member: str = "south", **other: Any) -> Outcome:
        """Open an emergency, ben's about pia if nothing else is said."""
        return self.order(self.emergency_call(who, *seconds, member=member, **other))[0]

    def open_case(self, who: Actor | None = None, *seconds: Actor, **other: Any) -> bytes:
        outcome = self.emergency(who, *seconds, **other)
        assert outcome.code == "ok", outcome
        return derived_id(outcome.id)

    def cite(
        self, case: bytes, record: bytes | None = None, purpose: str = "ETREAT", who: Actor | None = None
    ) -> Outcome:
        """Ask to read in an emergency."""
        arguments = RequestAccess(record or self.record, purpose, case)
        return self.do("access.request", arguments, [who or self.ben], "south")

    def review(self, case: bytes, verdict: Verdict = "justified", member: str = "north") -> Outcome:
        return self.do("access.review", ReviewCase(case, verdict), [service(member)], member)
