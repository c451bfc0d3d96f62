"""A study's earlier versions. The state has only the newest one, so their terms come from the blocks."""

from collections.abc import Iterator
from dataclasses import dataclass, replace

from caretrace.protocol.study import (
    AmendStudy,
    ResearchRule,
    StudyApproved,
    StudyRegistered,
    StudyStopped,
    StudyTerms,
    permits,
    predates,
)
from caretrace.protocol.transaction import decode_transaction
from storage.ledger import Ledger


@dataclass(frozen=True, kw_only=True)
class PastVersion:
    """An approved version, which patients saw from ``height`` on, and which ran until ``end_height``."""

    study: bytes
    researcher: bytes
    member: str
    version: int
    terms: StudyTerms
    is_amendment: bool
    height: int
    end_height: int = 0

    def was_permitted_by(self, rule: ResearchRule, rule_height: int) -> bool:
        """Tell whether a rule that was set in a block made its patient a participant of this version."""
        is_carried_over = self.is_amendment and not rule.studies
        is_in_time = rule_height < self.end_height and (is_carried_over or not predates(rule_height, self))
        return is_in_time and permits(rule, self.study, self)


def list_past_versions(ledger: Ledger, study_id: bytes) -> Iterator[PastVersion]:
    """Yield the versions that were stopped or replaced, as far as this node has their blocks. Call it in a thread."""
    proposed = dict[int, PastVersion]()
    running = None
    for height, index in ledger.trail(study_id):
        for event in ledger.outcome(height, index).events:
            if running and isinstance(event, StudyApproved | StudyStopped):
                yield replace(running, end_height=height)
                running = None
            if isinstance(event, StudyRegistered):
                payload = decode_transaction(ledger.block(height).envelopes[index]).arguments
                is_amendment = isinstance(payload, AmendStudy)
                # A new registration closes the running version at once. An amendment does so only when it is approved.
                if running and not is_amendment:
                    yield replace(running, end_height=height)
                    running = None
                proposed[event.version] = PastVersion(
                    study=study_id,
                    researcher=event.researcher,
                    member=event.member,
                    version=event.version,
                    terms=payload.terms,
                    is_amendment=is_amendment,
                    height=height,
                )
            elif isinstance(event, StudyApproved) and (approved := proposed.get(event.version)):
                running = replace(approved, height=height) if approved.is_amendment else approved
