"""Reads the setting ``discovery_partners`` against the ledger, for a running node and for commands.

The setting names hospitals, or has ``ALL_TREATING``. Either way, a partner is a current member that treats patients.
So a hospital that the members remove, or no longer count as treating, learns of no further admission.
"""

from collections.abc import Iterator, Sequence

from caretrace.answers.status import NodeCondition
from caretrace.protocol.declaring import StateReader
from node.conditions import report_condition
from node.ledger.contracts.entries import MEMBER_NAMES, MEMBERS, latest_successor_or_self
from node.ledger.contracts.treatment import other_treating_members
from node.settings.config import ALL_TREATING


def partners_of(state: StateReader, member: str, setting: Sequence[str]) -> set[str]:
    """Return the other hospitals that a member asks for each admitted patient."""
    if ALL_TREATING in setting:
        return {*other_treating_members(state, member)}
    named = {latest_successor_or_self(each, state) for each in setting}
    return named and named.intersection(other_treating_members(state, member))


def check_partners(state: StateReader, member: str, setting: Sequence[str]) -> Iterator[NodeCondition]:
    """Name the partners that are no hospital. A ledger from before the member's admission is too old to tell."""
    hospitals = {member, *other_treating_members(state, member)}
    current = MEMBER_NAMES.get(state)

    def is_mistake(name: str) -> bool:
        present = latest_successor_or_self(name, state)
        has_left = present not in current and MEMBERS.get(state, present) is not None
        return present not in hospitals and not has_left

    unknown = [each for each in setting if each != ALL_TREATING and is_mistake(each)]
    if unknown and member in current:
        text = f"discovery_partners names no member that treats patients: {', '.join(unknown)}"
        yield report_condition("partners_unknown", text)
