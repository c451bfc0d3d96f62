"""Reads the current protocol version and the next upgrade from the state, so that every node gets the same result.

A protocol version names the rules that a block follows. All nodes must find the same one for each block, or the ledger
forks (docs/spec/upgrades.md).

* An upgrade is stored as a GS1 company prefix that belongs to no company: ``99``, the version, and the starting time.
  The members vote on it as on any prefix (``AssignPrefix``), because every release can read, count and carry out that
  proposal. ``caretrace.protocol.members.Upgrade`` converts between the two forms.
* No version is skipped. An upgrade counts only if it was accepted before its starting time.
* ``FORM`` is the newest version that changed the form of receipts and proofs. Headers of later versions still state
  ``FORM``, so that older programs can verify their receipts.
* The exception is the first block of such a version, the *fence*. It is empty, and states the real version. A node that
  does not know this version stops there.

Example: version 6 is in force, and 7 is scheduled for noon. Headers state 3 until noon. The first block from noon on is
empty and states 7. The blocks after it state 3 again, and follow the rules of version 7.
"""

from caretrace.protocol.declaring import Key, StateReader, Table, Writes
from caretrace.protocol.members import AssignPrefix, Upgrade, upgrade_of
from caretrace.protocol.product_state import COMPANY_PREFIXES
from caretrace.protocol.versions import FORM
from node.ledger.contracts.entries import MEMBER_NAMES, PROPOSAL_LIST, PROPOSALS, StateEntry
from node.ledger.contracts.treatment import all_members_treating_writes


class ProtocolVersionEntry(StateEntry, frozen=True):
    """The version in force from version 1 on, and the height of the newest block.

    Each block writes its height here. A release that only knows version 0 does not do this. So it computes another
    state for every such block, and stops at whichever block it reaches first.
    """

    version: int
    height: int


PROTOCOL = Table(Key("protocol"), ProtocolVersionEntry, "The protocol version in force, from version 1 on")
VERSION_HEIGHTS = Table(
    Key("version-began").by_number("version"), int, "The first block of a version, from version 9 on", default=0
)


def version_in_force(state: StateReader) -> int:
    """Return the protocol version of the newest block."""
    entry = PROTOCOL.get(state)
    return 0 if entry is None else entry.version


def scheduled_upgrade(state: StateReader) -> Upgrade | None:
    """Return the next upgrade that the members have accepted, or None."""
    return _scheduled(state, version_in_force(state) + 1)


def coming_upgrade(state: StateReader) -> Upgrade | None:
    """Return the time of the next upgrade, with the highest version that then begins. It decides no block."""
    first = scheduled_upgrade(state)
    if first is None:
        return None
    version = first.version
    while (later := _scheduled(state, version + 1)) and later.at_ms <= first.at_ms:
        version += 1
    return Upgrade(version, first.at_ms)


def _scheduled(state: StateReader, version: int) -> Upgrade | None:
    upgrades = [upgrade_of(each.prefix) for each in COMPANY_PREFIXES.get(state)]
    due = [each for each in upgrades if each is not None and each.version == version]
    return min((each for each in due if _is_in_time(each, state)), key=lambda each: each.at_ms, default=None)


def version_at(state: StateReader, time_ms: int) -> int:
    """Return the protocol version of a block of this time that follows this state."""
    upgrade = scheduled_upgrade(state)
    return upgrade.version if upgrade and upgrade.at_ms <= time_ms else version_in_force(state)


def header_version(state: StateReader, time_ms: int) -> int:
    """Return the version that the next block's header states. Verifiers reject a version that they do not know.

    So only the first block of a version above ``FORM`` states it: the fence. It is empty, so no receipt shows it. No
    node can skip it, so an older one stops there. Without it, a node that catches up would only find another result.
    """
    version = version_at(state, time_ms)
    return version if version > version_in_force(state) else min(version, FORM)


def header_stops_older_releases(stated_version: int) -> bool:
    """Tell whether a header is a fence. The next block follows at once, so that proofs of the state do not end here."""
    return stated_version > FORM


def _is_in_time(upgrade: Upgrade, state: StateReader) -> bool:
    """Tell whether the members accepted an upgrade before its time. Otherwise, nobody could have prepared for it."""
    proposal = PROPOSAL_LIST.get(state).newest
    while proposal is not None:
        entry = PROPOSALS.get(state, proposal)
        assert entry is not None, "every proposal in the chain exists"
        change = entry.change
        if (
            entry.ending == "accepted"
            and isinstance(change, AssignPrefix)
            and change == upgrade.proposed_by(change.name)
        ):
            return entry.ended_ms is not None and entry.ended_ms < upgrade.at_ms
        proposal = entry.previous
    return False


def protocol_version_writes(state: StateReader, version: int, height: int) -> Writes:
    """Return what a block writes before its first transaction: from version 1 on, its protocol version."""
    if version == 0:
        return {}
    writes = PROTOCOL.put(ProtocolVersionEntry(version, height))
    if version > version_in_force(state):
        # The upgrade is done, so remove its prefix, which belongs to no company.
        prefixes = COMPANY_PREFIXES.get(state)
        kept = tuple(each for each in prefixes if not _has_served(upgrade_of(each.prefix), version))
        writes |= COMPANY_PREFIXES.put(kept or None)
        # From version 3 on, the members vote on who treats patients. All present members begin as treating, so that no
        # hospital loses break-glass access by the upgrade.
        if version == 3:
            writes |= all_members_treating_writes(MEMBER_NAMES.get(state))
        if version >= 9:
            writes |= VERSION_HEIGHTS.put(height, version)
    return writes


def _has_served(upgrade: Upgrade | None, version: int) -> bool:
    return upgrade is not None and upgrade.version <= version
