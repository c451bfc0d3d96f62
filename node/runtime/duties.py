"""Finds what a node's operators must do: vote, make a backup, restore missing records, or replace older programs."""

import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

import trio

from node.api.services import COUNTED_DAYS, REFUSED_SINCE, OlderPrograms
from node.backup.sets import BackupNote, read_note, restored_file
from node.config import Home
from node.contracts.entries import MEMBERS, PROPOSAL_LIST, PROPOSALS, ProposalEntry, load_validators
from node.contracts.members import REKEY_PAUSE_MS
from node.contracts.protocol import scheduled_upgrade, version_in_force
from node.contracts.signers import load_officers
from node.custody.held_records import HeldRecords
from node.custody.threads import in_thread
from node.custody.vault import VaultUnreachableError
from node.views.rendering import show_time_ms
from storage.schema.declaring import StateReader
from storage.schema.members import proposed_upgrade
from storage.schema.things import Thing

EVERY_S = 15.0
BACKUP_DAYS_MAX = 2
_DAY_MS = 86_400_000
_RECORDS_AT_ONCE = 100
_AGAIN_S_PER_RECORD = 0.1
_LOSSES = {
    "officers": "replace this hospital's organisation key",
    "remove": "remove this hospital",
    "succeed": "hand this hospital's duties to a successor",
}

log = logging.getLogger("caretrace.runtime")


@dataclass(frozen=True, slots=True)
class Duty:
    """Something that operators must do. ``kind`` is stable, and ``what`` and ``do`` are words."""

    kind: str
    what: str
    do: str


def vote_duties(state: StateReader, member: str, now_ms: int) -> Iterator[Duty]:
    """Yield the open proposals on which a member has not voted, if it has a vote or would lose its place."""
    for proposal, entry, until_ms in _open_proposals(state, now_ms):
        if any(ballot.member == member for ballot in entry.ballots):
            continue
        name, until = Thing.PROPOSAL.id(proposal), show_time_ms(until_ms)
        if entry.change.kind in _LOSSES and getattr(entry.change, "name", "") == member:
            what = f"{entry.member} proposes to {_LOSSES[entry.change.kind]}; the vote is open until {until}"
            yield Duty("proposal_about_us", what, "if you did not ask for it, call the other members now")
        elif load_validators(state).position(member) is not None:
            what = f"a proposal of {entry.member} waits for this hospital's vote until {until}"
            yield Duty("vote", what, f"read it in caretrace members proposals, then: caretrace members vote {name}")


def officer_duties(state: StateReader, member: str, now_ms: int) -> Iterator[Duty]:
    """Yield a duty while a member can object to officers that the others have appointed, and on their first day."""
    entry = MEMBERS.get(state, member)
    if entry is None:
        return
    officers = load_officers(entry, state).at(now_ms)
    if officers.next is not None:
        what = "the members have voted that this hospital's organisation key is lost; new officers sign from "
        do = "if it is not lost: caretrace members officers object"
        yield Duty("proposal_about_us", what + show_time_ms(officers.next_ms), do)
    elif officers.by_vote and max(entry.rekeyed_ms or 0, now_ms - REKEY_PAUSE_MS) <= officers.since_ms:
        what = f"officers appointed by vote sign for this hospital since {show_time_ms(officers.since_ms)}"
        do = "if the old key was stolen, replace the node's keys: caretrace members rekey --out keys.json"
        yield Duty("proposal_about_us", what, do)


def _open_proposals(state: StateReader, now_ms: int) -> Iterator[tuple[bytes, ProposalEntry, int]]:
    """Yield the proposals on which a vote still has an effect, with the end of that time."""
    for proposal in PROPOSAL_LIST.get(state).open:
        entry = PROPOSALS.get(state, proposal)
        assert entry is not None, "every listed proposal exists"
        upgrade = proposed_upgrade(entry.change)
        until_ms = min(entry.until_ms, upgrade.at_ms) if upgrade else entry.until_ms
        if until_ms >= now_ms:
            yield proposal, entry, until_ms


def backup_duties(note: BackupNote, begun_ms: int, keys_ms: int, now_ms: int) -> Iterator[Duty]:
    """Yield what is wrong with the backups of a home that was made at ``begun_ms``, and got its keys at ``keys_ms``."""
    create = "caretrace backup create (docs/operating/back-up.md)"
    if note.failure:
        yield Duty("backup_failed", f"the last backup failed: {note.failure}", f"see the reason with {create}")
    days = (now_ms - (note.made_ms or begun_ms)) // _DAY_MS
    if days >= BACKUP_DAYS_MAX:
        what = f"the last backup is {days} days old" if note.made_ms else "no backup of this node is known"
        yield Duty("backup_old", what, create)
    elif note.made_ms and keys_ms > note.made_ms:
        yield Duty("backup_old", "the node's keys or their passphrase have changed since the last backup", create)


class Duties:
    """Keeps the duties of one member up to date.

    Attributes:
        missing: the records that this member should hold and does not, if its home was restored.
    """

    def __init__(self, home: Home, member: str, held: HeldRecords) -> None:
        """Read the notes in a home."""
        self.older_programs = OlderPrograms(home.path / "older_programs.json")
        self.missing: list[bytes] = []
        self._home = home
        self._member = member
        self._held = held
        self._read_notes()

    def all(self, state: StateReader, now_ms: int) -> list[Duty]:
        """Return the current duties."""
        duties = [*vote_duties(state, self._member, now_ms), *officer_duties(state, self._member, now_ms)]
        duties += backup_duties(self._note, self._begun_ms or now_ms, self._keys_ms, now_ms)
        if self.missing:
            what = f"{_counted(len(self.missing), 'record is', 'records are')} missing since the restoration"
            duties.append(Duty("records_missing", what, "caretrace vault verify --fetch (docs/operating/repair.md)"))
        version = _version_to_support(state, now_ms)
        if version >= REFUSED_SINCE and (count := self.older_programs.count(version, now_ms)):
            programs = _counted(count, "program", "programs")
            what = f"{programs} without protocol version {version} sent writes in the last {COUNTED_DAYS} days"
            duties.append(Duty("older_programs", what, "have them upgraded: docs/upgrading.md, Programs and version 3"))
        return duties

    def backup_age_s(self, now_ms: int) -> float:
        """Return the age of the last backup, or of the home if there is none."""
        return (now_ms - (self._note.made_ms or self._begun_ms or now_ms)) / 1000

    async def run(self, wall_ms: Callable[[], int]) -> None:
        """Read the notes and store the count of older programs regularly, until cancelled."""
        while True:
            await trio.sleep(EVERY_S)
            await in_thread(self._read_notes, reads_only=True)
            if save := self.older_programs.saving(wall_ms()):
                # Readiness names a disk that takes no writes. The next round tries again.
                with suppress(OSError):
                    await in_thread(save)

    async def count_missing(self, is_level: trio.Event) -> None:
        """After a restoration, find the missing records once the ledger is complete. End when all are back."""
        marker = restored_file(self._home)
        if not marker.exists():
            return
        await is_level.wait()
        is_counted = False
        while marker.exists():
            try:
                self.missing = await self._lacking(self.missing if is_counted else self._held.after(None))
            except VaultUnreachableError as error:
                log.debug("cannot count the missing records now: %s", error)
            else:
                if not self.missing:
                    marker.unlink(missing_ok=True)
                    return
                if not is_counted:
                    log.warning("records missing since the restoration: %d", len(self.missing))
                is_counted = True
            await trio.sleep(EVERY_S + _AGAIN_S_PER_RECORD * len(self.missing))
        self.missing = []

    async def _lacking(self, records: Iterable[bytes]) -> list[bytes]:
        """Check records in small steps, so that the node can stop between two of them."""
        rest, lacking = iter(records), list[bytes]()

        def step() -> bool:
            some = list(islice(rest, _RECORDS_AT_ONCE))
            lacking.extend(filter(self._held.lacks, some))
            return bool(some)

        while await in_thread(step):
            pass
        return lacking

    def _read_notes(self) -> None:
        self._note = read_note(self._home)
        self._begun_ms, self._keys_ms = _changed_ms(self._home.genesis_file), _changed_ms(self._home.key_file)


def _version_to_support(state: StateReader, now_ms: int) -> int:
    """Return the version in force, or the next one if it is proposed or accepted."""
    proposed = any(proposed_upgrade(entry.change) for _, entry, _ in _open_proposals(state, now_ms))
    return version_in_force(state) + (proposed or scheduled_upgrade(state) is not None)


def _changed_ms(file: Path) -> int:
    try:
        return file.stat().st_mtime_ns // 1_000_000
    except OSError:
        return 0


def _counted(count: int, one: str, several: str) -> str:
    return f"{count} {one if count == 1 else several}"
