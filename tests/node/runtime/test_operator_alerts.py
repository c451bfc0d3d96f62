"""What a node tells its operators to do."""

import pytest

from caretrace.protocol.members import Propose, Remove, Upgrade, VoteOn
from caretrace.protocol.transaction import derived_id
from node.hospital.backup.sets import LastBackupStatus
from node.ledger.contracts.members import PROPOSAL_MS
from node.runtime.alerts import backup_alerts, pending_proposal_alerts
from tests.support.small_ledger import of_member
from tests.support.story import World

DAY_MS = 86_400_000


def kinds(world: World, member: str, later_ms: int = 0) -> list[str]:
    return [duty.kind for duty in pending_proposal_alerts(world.ledger.state, member, world.time_ms + later_ms)]


def test_a_vote_waits_for_each_validator_until_it_votes_or_the_time_of_the_upgrade_passes() -> None:
    world = World()
    change = Upgrade(1, world.time_ms + DAY_MS).proposed_by("north")
    proposal = world.sign("network.propose", Propose(change, None), [of_member("north", "organisation")])
    world.order(proposal)
    assert [kinds(world, name) for name in ("north", "south", "stranger")] == [[], ["vote"], []]

    world.do("network.vote", VoteOn(derived_id(proposal.id), False), [of_member("south", "organisation")], "south")

    assert (kinds(world, "south"), kinds(world, "east"), kinds(world, "east", DAY_MS)) == ([], ["vote"], [])


def test_a_member_learns_of_a_proposal_to_remove_it() -> None:
    world = World()
    outcome = world.do("network.propose", Propose(Remove("west", True), None), [of_member("north", "organisation")])

    assert outcome.code == "ok"
    assert (kinds(world, "west"), kinds(world, "east")) == (["proposal_about_us"], ["vote"])
    assert kinds(world, "west", PROPOSAL_MS + 1) == []


@pytest.mark.parametrize(
    ("note", "keys_day", "today", "due"),
    [
        (LastBackupStatus(), 0, 1, []),
        (LastBackupStatus(), 0, 2, ["backup_old"]),
        (LastBackupStatus(9 * DAY_MS), 0, 10, []),
        (LastBackupStatus(9 * DAY_MS), 10, 10, ["backup_old"]),
        (LastBackupStatus(9 * DAY_MS, "backup.disk_full"), 0, 10, ["backup_failed"]),
        (LastBackupStatus(9 * DAY_MS, "backup.disk_full"), 0, 18, ["backup_failed", "backup_old"]),
    ],
)
def test_a_backup_is_due_if_it_is_old_has_failed_or_has_other_keys(
    note: LastBackupStatus, keys_day: int, today: int, due: list[str]
) -> None:
    assert [duty.kind for duty in backup_alerts(note, 0, keys_day * DAY_MS, today * DAY_MS)] == due
