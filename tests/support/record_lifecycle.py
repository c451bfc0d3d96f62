"""What happens to a record after its registration, in short words, on the ledger of a story."""

from caretrace.protocol.block import Outcome
from caretrace.protocol.record import AmendRecord, DestroyedRecord, HoldRecord, RequestErasure, RetainRecord
from caretrace.protocol.transaction import derived_id
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S, Story


class RecordStory(Story):
    """Pia's record at north, and what members and she may do with it."""

    def amend(self, record: bytes, member: str = "north", *, category: str = "laboratory") -> Outcome:
        said = AmendRecord(record, category, (), 2020, b"d" * 32, b"pointer")
        return self.do("record.amend", said, [service(member)], member)

    def corrected(self, record: bytes, member: str = "north") -> bytes:
        """Correct a record, and return the correction's id."""
        outcome = self.amend(record, member)
        assert outcome.code == "ok", outcome
        return derived_id(outcome.id)

    def let(self, member: str, action: str) -> bytes:
        """Let a member do something to pia's file, for treatment."""
        return self.grant(provision(members=(member,), actions=(action,), purposes=("TREAT",)))

    def hold(self, member: str, record: bytes | None = None) -> Outcome:
        return self.do("record.hold", HoldRecord(record or self.record), [service(member)], member)

    def erase(self, record: bytes | None = None, who: Actor | None = None) -> Outcome:
        return self.do("record.request_erasure", RequestErasure(record or self.record), [who or self.pia])

    def destroy(self, member: str = "north", record: bytes | None = None) -> Outcome:
        return self.do("record.destroyed", DestroyedRecord(record or self.record), [service(member)], member)

    def retain(self, member: str = "north", *, days: int = 365, basis: str = "legal-obligation") -> Outcome:
        said = RetainRecord(self.record, basis, self.time_s + days * DAY_S)
        return self.do("record.retained", said, [service(member)], member)
