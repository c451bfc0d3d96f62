"""Opens an emergency in one call, with or without a quorum, and advises how to read in it.

A clinician signs each emergency twice: as a transaction, and as a request (``caretrace.protocol.outage``). This node
chooses. If a quorum answers, it submits the transaction and waits for its block. If there is an outage, then or during
the wait, the caller opens the request instead. A transaction that was under way may still commit. The two are then
*twins*, which are shown and reviewed as one.

Each emergency must be reviewed, so a clinician who asks again gets the one that is open, or is still pending.
"""

from collections.abc import Collection, Hashable
from functools import partial
from typing import NamedTuple

from caretrace.protocol.block import Outcome
from caretrace.protocol.codes import emergency_categories
from caretrace.protocol.ids import IdKind
from caretrace.protocol.transaction import Transaction
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import wait_for_outcome
from node.hospital.records.release.outage import OutageLog
from node.ledger.contracts.emergency import CASES, EmergencyEntry, emergency_permits_reads
from node.ledger.contracts.protocol import version_in_force
from node.ledger.execution.includable import TransactionRejection
from node.ledger.views.emergency import list_emergencies

PATIENCE_S = 8.0


class SignedTwice(NamedTuple):
    """An emergency as a request of an outage, and as its ordinary twin."""

    request: Transaction
    ordinary: Transaction

    @property
    def subject(self) -> Hashable:
        """Who wants to read what of whom."""
        return self.ordinary.body.signers[0], self.ordinary.arguments.patient, self.ordinary.arguments.categories


class WayToRead(NamedTuple):
    """The emergency to cite, and whether to read by requests. A holder decides itself whether a block comes first."""

    case: bytes
    by_request: bool


class EmergencyOpener:
    """Chooses between the two ways for this member's clinicians, whether they have a login or keys of their own."""

    def __init__(self, context: MemberContext, log: OutageLog) -> None:
        self._context = context
        self._log = log
        # Until they expire: the newest try of each subject, and the twin of each late emergency.
        self._tries: dict[Hashable, SignedTwice] = {}
        self._twins: dict[bytes, Transaction] = {}

    def active(self, did: bytes, patient: bytes) -> list[tuple[bytes, EmergencyEntry]]:
        """Return a person's emergencies that now permit reading a patient's records, the newest first."""
        state, clock = self._context.state, self._context.clock
        ids = [IdKind.CASE.parse(each.case) for each in list_emergencies(state, did, clock.now_ms()).cases]
        found = [(case, entry) for case in ids if (entry := CASES.get(state, case)) is not None]
        return [
            (case, entry)
            for case, entry in found
            if (entry.patient, entry.practitioner) == (patient, did)
            and emergency_permits_reads(entry, clock.now_for(entry.time_ms))
        ]

    def find_reusable(
        self, did: bytes, patient: bytes, categories: Collection[str] = ()
    ) -> tuple[bytes, EmergencyEntry] | None:
        """Return an active emergency that covers these categories, by default all, and whose review is not due."""
        wanted = {*(categories or emergency_categories(version_in_force(self._context.state)))}
        for case, entry in self.active(did, patient):
            if wanted <= {*entry.categories} and self._context.now_ms() < entry.review_by_ms:
                return case, entry
        return None

    async def try_ordinary(self, signed: SignedTwice) -> Outcome | Transaction | TransactionRejection | SignedTwice:
        """Have the ledger decide. Call this right after ``find_reusable``, so that two requests cannot both pass.

        Return its outcome, the transaction if that is still pending, or in an outage the pair to open late. An earlier
        try that is still under way takes the place of ``signed``.
        """
        context = self._context
        self._forget_expired()
        earlier = self._tries.get(signed.subject)
        signed = self._tries[signed.subject] = earlier if earlier and self._is_pending(earlier.ordinary) else signed
        if await context.quorum.finds_outage():
            return signed
        if self._is_pending(signed.ordinary):
            (result,) = await context.submit([signed.ordinary.envelope])
            if not isinstance(result, bytes) and result.code != "tx.replayed":
                self._tries.pop(signed.subject, None)
                return result
        outcome = await context.quorum.unless_outage(partial(self._outcome_of, signed.ordinary))
        return outcome or (signed if context.is_in_outage() else signed.ordinary)

    async def open_late(self, signed: SignedTwice) -> bytes:
        """Open an emergency by its request, after ``try_ordinary`` has found an outage. Return its id.

        Raises:
            ReleaseRefusedError: the ledger would refuse it, or it cannot be stored.
        """
        try:
            case = await self._log.open_emergency(signed.request.envelope)
        finally:
            self._tries.pop(signed.subject, None)
        self._twins[case] = signed.ordinary
        return case

    def case_to_cite(self, case: bytes) -> bytes:
        """Return the ordinary twin of a late emergency if the ledger has it, and else the emergency itself."""
        return self._log.late.committed_twin(case) or case

    async def way_to_read(self, case: bytes) -> WayToRead:
        """Say how to read in an emergency now."""
        case = self.case_to_cite(case)
        return WayToRead(case, self._log.late.is_late(case) or await self._context.quorum.finds_outage())

    async def make_ordinary(self, case: bytes) -> None:
        """Replace a late emergency by an ordinary one, for a permit or for a holder that has not admitted it.

        If the twin has expired, the emergency ends, and the clinician opens another.
        """
        if not self._log.late.is_late(case) or await self._context.quorum.finds_outage():
            return
        if twin := self._twins.get(case):
            await self._context.submit([twin.envelope])
            await self._outcome_of(twin)
        self._log.late.give_up(case)

    async def _outcome_of(self, transaction: Transaction) -> Outcome | None:
        return await wait_for_outcome(self._context.ledger, self._context.commits, transaction.id, PATIENCE_S)

    def _is_pending(self, transaction: Transaction) -> bool:
        return not (self._context.ledger.contains(transaction.id) or self._context.commits.why_dropped(transaction.id))

    def _forget_expired(self) -> None:
        now_s = self._context.now_s()
        self._tries = {key: each for key, each in self._tries.items() if each.ordinary.body.not_after_s >= now_s}
        self._twins = {key: each for key, each in self._twins.items() if each.body.not_after_s >= now_s}
