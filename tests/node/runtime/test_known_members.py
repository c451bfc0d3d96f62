"""A node that has lost its ledger finds the members with their latest keys, not with those of the founding."""

from pathlib import Path

from node.ledger.network.peers import Peer
from node.runtime.replica import KnownMembers

FIRST, LATER = ((Peer("east", bytes([number]) * 32, ("/dns4/east.example/tcp/4001",)),) for number in (1, 2))


def test_the_note_counts_until_a_new_ledger_has_reached_it_and_old_blocks_do_not_replace_it(tmp_path: Path) -> None:
    KnownMembers(tmp_path / "members.json", None).save(90, LATER)

    KnownMembers(tmp_path / "members.json", None).save(10, FIRST)

    restored = KnownMembers(tmp_path / "members.json", None)
    assert [restored.newer_than(height) for height in (0, 89, 90)] == [LATER, LATER, None]


def test_a_damaged_note_is_written_again_and_a_failed_write_ends_nothing(tmp_path: Path) -> None:
    (tmp_path / "members.json").write_bytes(b"\xff{")
    for file in (tmp_path / "gone" / "members.json", tmp_path / "members.json"):
        known = KnownMembers(file, None)
        assert known.newer_than(0) is None
        known.save(5, FIRST)

    assert KnownMembers(tmp_path / "members.json", None).newer_than(0) == FIRST
