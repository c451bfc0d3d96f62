"""Stores the lines of a hospital's own log, finds them by patient or by member of staff, and deletes old months.

The store blocks on the disk.
"""

import logging
import sqlite3
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from threading import Lock
from typing import Any, NamedTuple

import msgspec
import trio
from nacl.exceptions import CryptoError
from nacl.secret import Aead
from nacl.utils import random

from node.custody.custodian import Custodian
from node.custody.encryption import SealError, open_at_rest, seal_at_rest
from node.custody.threads import in_thread
from node.custody.vault import VaultError
from node.own_log.files import LogFiles, month_of
from node.own_log.lines import AHEAD_MAX_MS, OWN_SOURCE, Access, Line, SourceState
from storage.sqlite import FileDamagedError

log = logging.getLogger("caretrace.own_log")

SECRET_BYTES = 32
END_MS = 1 << 62
EXPIRE_EVERY_S = 3600.0

_KEY = b"own-log"
_ADOPTED_AT_ONCE = 1000
_COUNT_SAME = """
SELECT count(*) FROM lines JOIN staff ON number = who WHERE patient = ? AND time_ms = ?
    AND id = ? AND act = ? AND what = ? AND purpose = ? AND outcome = ? AND source = ?
"""
_FIRST_PADDED = "SELECT id FROM people WHERE id > ?1 || '|0' AND id < ?1 || '|1' LIMIT 1"
_INSERT = """
INSERT INTO lines SELECT ?1, ?2, coalesce(max(place) + 1, 0), ?3, ?4, ?5, ?6, ?7, NULL
    FROM lines WHERE patient = ?1 AND time_ms = ?2
"""
_INSERT_KEY = "INSERT OR IGNORE INTO unsettled SELECT ?1, ?2, max(place) FROM lines WHERE patient = ?1 AND time_ms = ?2"
_NOTE_DELIVERY = """
INSERT INTO sources (name, since_ms, delivered_ms) VALUES (?1, ?2, ?3)
    ON CONFLICT DO UPDATE SET since_ms = min(coalesce(since_ms, ?2), ?2), delivered_ms = ?3
"""
_NOTE_REFUSED = """
INSERT INTO sources (name, refused, refusal, refused_ms) VALUES (?1, ?2, ?3, ?4)
    ON CONFLICT DO UPDATE SET refused = refused + ?2, refusal = ?3, refused_ms = ?4
"""
_PAGE = """
SELECT patient, place, seal, coalesce(role, ''), time_ms, id, name, act, what, purpose, outcome, source
    FROM lines JOIN staff ON number = lines.who LEFT JOIN roles ON roles.who = number
    WHERE {} AND time_ms BETWEEN :from_ms AND :last_ms
    AND (time_ms, :month, patient, place) < (:after_time_ms, :after_month, :after_patient, :after_place)
    ORDER BY time_ms DESC, patient DESC, place DESC LIMIT :limit
"""


class LogError(VaultError):
    """The files of the log cannot be read or written."""

    code = "log.failed"


class Position(NamedTuple):
    """The place of a line in the order of all lines. ``month`` is that of its file, such as 202612."""

    time_ms: int
    month: int
    patient: int
    place: int


class StoredLine(NamedTuple):
    """A line with its patient's id, which is empty if they are forgotten. ``seal`` is None until it is sealed."""

    patient: str
    line: Line
    role: str
    seal: int | None
    position: Position


class LinePage(NamedTuple):
    """Some lines, the newest first. Give ``next`` as ``after`` for the following page."""

    lines: list[StoredLine]
    next: Position | None


class Staff(NamedTuple):
    """A person or program that has accessed data, as a source names them."""

    id: str
    name: str
    role: str
    source: str


class LineStore:
    """The lines of one member. A patient's id is a DID or a hospital number. Several threads may use it.

    All methods raise ``LogError`` if the files cannot be used.
    """

    def __init__(self, folder: Path, custodian: Custodian) -> None:
        """Use a folder; nothing is read or created yet. The patients' secrets are sealed to the member's key."""
        self._files = LogFiles(folder)
        self._custodian = custodian
        self._lock = Lock()
        self._cipher: Aead | None = None

    def close(self) -> None:
        """Close the files."""
        with self._lock:
            self._files.close()

    @contextmanager
    def _using(self) -> Iterator[None]:
        with self._lock:
            try:
                yield
            except (sqlite3.Error, OSError, FileDamagedError, SealError, CryptoError) as error:
                self._drop_caches()
                raise LogError(f"the access log in {self._files.folder} cannot be used: {error}") from None

    def _drop_caches(self) -> None:
        """Keep nothing of the files, because the operator may replace them."""
        self._files.close()
        self._cipher = None

    def add(self, lines: Sequence[tuple[str, Line]], now_ms: int) -> None:
        """Store lines, each with the id of its patient. They are on the disk when this returns."""
        with self._using():
            numbers = self._numbers({patient for patient, _ in lines})
            self._insert([Access(*each) for each in lines], numbers, now_ms)

    def take(self, accesses: Sequence[Access], now_ms: int, *, is_delivery: bool = True) -> list[bool]:
        """Store the accesses that are not stored yet, all or none. Return which ones were new.

        The person's name does not count, because a later extract may have their new name.
        """
        if not accesses:
            return []
        with self._using():
            numbers = self._numbers({each.patient for each in accesses})
            are_new = self._are_new(accesses, numbers)
            new = [each for each, is_new in zip(accesses, are_new, strict=True) if is_new]
            self._insert(new, numbers, now_ms)
            with self._files.people as file:
                for source in {each.line.source for each in new if is_delivery}:
                    oldest = min(each.line.time_ms for each in new if each.line.source == source)
                    file.execute(_NOTE_DELIVERY, (source, oldest, now_ms))
        return are_new

    def compare(self, accesses: Sequence[Access]) -> list[bool]:
        """Return which accesses ``take`` would store, and store nothing."""
        if not (accesses and self.is_begun()):
            return [True] * len(accesses)
        with self._using():
            patients = enumerate({each.patient for each in accesses}, 1)
            # No line has a negative number.
            return self._are_new(accesses, {each: self._find_number(each) or -at for at, each in patients})

    def _are_new(self, accesses: Sequence[Access], numbers: dict[str, int]) -> list[bool]:
        keys = [_key_of(numbers[each.patient], each.line) for each in accesses]
        counts = dict.fromkeys(keys, 0)
        first = month_of(min(each.line.time_ms for each in accesses) - AHEAD_MAX_MS)
        for month in (each for each in self._files.months() if each >= first):
            with self._files.month(month) as file:
                for key in counts:
                    counts[key] += file.execute(_COUNT_SAME, key).fetchone()[0]
        are_new = []
        for access, key in zip(accesses, keys, strict=True):
            are_new.append(counts[key] < access.nth)
            counts[key] += are_new[-1]
        return are_new

    def shortened(self, patients: Collection[str]) -> list[str]:
        """Return those hospital numbers that the log also has with leading zeros, which spreadsheets remove."""
        if not self._files.folder.exists():
            return []
        found, widths = list[str](), dict[str, int]()
        with self._using():
            for patient in sorted(set(patients)):
                system, _, value = patient.rpartition("|")
                if system not in widths:
                    padded = self._files.people.execute(_FIRST_PADDED, (system,)).fetchone()
                    widths[system] = len(padded[0].rpartition("|")[2]) if padded else 0
                if len(value) < widths[system] and self._find_number(f"{system}|{value.zfill(widths[system])}"):
                    found.append(patient)
        return found

    def adopt(self, old: "LineStore", member: str, renamed: Callable[[str], str], now_ms: int) -> None:
        """Add the lines of the predecessor ``member`` that are not here yet. ``renamed`` gives a patient's id here.

        Their sources get the member's name, because two hospitals' systems may use the same ids for different staff.
        """
        with old._using():
            patients = [patient for (patient,) in old._files.people.execute("SELECT id FROM people")]
        accesses = list[Access]()
        for patient in patients:
            own_id, seen = renamed(patient), Counter[tuple[int | str, ...]]()
            for stored in old._all_lines_of(patient):
                line = stored.line
                if line.source != OWN_SOURCE:
                    line = msgspec.structs.replace(line, source=f"{member}/{line.source}")
                seen[_key_of(0, line)] += 1
                accesses.append(Access(own_id, line, stored.role, seen[_key_of(0, line)]))
                if len(accesses) == _ADOPTED_AT_ONCE:
                    self.take(accesses, now_ms, is_delivery=False)
                    accesses = []
        self.take(accesses, now_ms, is_delivery=False)

    def _all_lines_of(self, patient: str) -> Iterator[StoredLine]:
        page = self.lines_of([patient], limit=_ADOPTED_AT_ONCE)
        yield from page.lines
        while page.next is not None:
            page = self.lines_of([patient], after=page.next, limit=_ADOPTED_AT_ONCE)
            yield from page.lines

    def note_refused(self, source: str, count: int, reason: str, now_ms: int) -> None:
        """Note that events of a source were refused, because its operator may not see the answers."""
        with self._using(), self._files.people as file:
            file.execute(_NOTE_REFUSED, (source, count, reason, now_ms))

    def sources(self) -> list[SourceState]:
        """Return the sources that have sent events."""
        if not self._files.folder.exists():
            return []
        with self._using():
            return [SourceState(*row) for row in self._files.people.execute("SELECT * FROM sources ORDER BY name")]

    def _insert(self, accesses: Sequence[Access], numbers: dict[str, int], now_ms: int) -> None:
        with self._files.current(now_ms) as file:
            people = {(line.who, line.name, line.source, role): 0 for _, line, role, _ in accesses}
            staff = {person[:3]: _staff_number(file, *person) for person in people}
            for patient, line, _, _ in accesses:
                key, who = (numbers[patient], line.time_ms), staff[line.who, line.name, line.source]
                file.execute(_INSERT, (*key, who, line.act, line.what, line.purpose, line.outcome))
                file.execute(_INSERT_KEY, key)

    def _numbers(self, patients: Collection[str]) -> dict[str, int]:
        """Return the numbers of patients in this log, and add those who are new."""
        with self._files.people:
            return {patient: self._find_number(patient) or self._add_patient(patient) for patient in patients}

    def _find_number(self, patient: str) -> int | None:
        found = self._files.people.execute("SELECT number FROM people WHERE id = ?", (patient,)).fetchone()
        return int(found[0]) if found else None

    def _add_patient(self, patient: str) -> int:
        secret = bytes(self._secrets().encrypt(random(SECRET_BYTES), patient.encode()))
        while True:
            # Random, because a backup may have lines of a patient whom it lacks. Nobody else must get this number.
            number = (int.from_bytes(random(6), "big") >> 1) or 1
            query = "INSERT INTO people VALUES (?, ?, ?) ON CONFLICT (number) DO NOTHING"
            if self._files.people.execute(query, (number, patient, secret)).rowcount:
                return number

    def _secrets(self) -> Aead:
        """Return the cipher of the patients' secrets. Its key is sealed to the member's current encryption key."""
        if self._cipher is None:
            sealed, custodian = self._note("key", None), self._custodian
            key = open_at_rest(custodian.encryption_secrets, sealed, _KEY) if sealed else random(Aead.KEY_SIZE)
            if not sealed or len(custodian.encryption_secrets) > 1:
                with self._files.people:
                    self._keep_note("key", seal_at_rest(custodian.encryption_key, key, _KEY))
            self._cipher = Aead(key)
        return self._cipher

    def _note(self, name: str, default: Any) -> Any:
        found = self._files.people.execute("SELECT value FROM notes WHERE name = ?", (name,)).fetchone()
        return found[0] if found else default

    def _keep_note(self, name: str, value: int | bytes) -> None:
        self._files.people.execute("INSERT OR REPLACE INTO notes VALUES (?, ?)", (name, value))

    def is_begun(self) -> bool:
        """Tell whether the log has any line or seal."""
        return bool(self._files.months())

    def settled(self) -> int:
        """Return the number of the newest seal that was confirmed or given up; -1 if there is none."""
        with self._using():
            return int(self._note("settled", -1))

    def expired(self) -> int:
        """Return the highest seal whose lines were deleted, wholly or partly, because of their age; -1 if none."""
        with self._using():
            return int(self._note("expired", -1))

    def lines_of(
        self,
        patients: Collection[str],
        *,
        from_ms: int = 0,
        until_ms: int = END_MS,
        after: Position | None = None,
        limit: int = 100,
    ) -> LinePage:
        """Return a page of the lines of some DIDs and hospital numbers, from ``from_ms`` and before ``until_ms``."""
        if not self.is_begun():
            return LinePage([], None)
        with self._using():
            numbers = [{"patient": number} for number in map(self._find_number, set(patients)) if number]
            return self._page("patient = :patient", numbers, from_ms, _bound(until_ms, after), limit)

    def lines_by(
        self,
        who: str,
        *,
        source: str | None = None,
        from_ms: int = 0,
        until_ms: int = END_MS,
        after: Position | None = None,
        limit: int = 100,
    ) -> LinePage:
        """Return a page of the lines of one member of staff, in one source or in all."""
        condition = "lines.who IN (SELECT number FROM staff WHERE id = :id AND source = coalesce(:source, source))"
        with self._using():
            return self._page(condition, [{"id": who, "source": source}], from_ms, _bound(until_ms, after), limit)

    def _page(
        self, condition: str, choices: Sequence[dict[str, Any]], from_ms: int, after: Position, limit: int
    ) -> LinePage:
        """Return the newest lines before a position that meet a condition, with any of the choices as its values."""
        values = {f"after_{name}": value for name, value in after._asdict().items()}
        values |= {"from_ms": from_ms, "last_ms": after.time_ms, "limit": limit + 1}
        found = list[tuple[Position, Any]]()
        for name in reversed(self._files.months()):
            month = values["month"] = int(name[:4] + name[5:7])
            with self._files.month(name) as file:
                for choice in choices:
                    rows = file.execute(_PAGE.format(condition), values | choice)
                    found += ((Position(row[4], month, row[0], row[1]), row) for row in rows)
            found = sorted(found, reverse=True)[: limit + 1]
            if len(found) > limit:
                values["from_ms"] = found[-1][0].time_ms
        settled = self._note("settled", -1)
        ids = {number: self._id_of(number) for number in {position.patient for position, _ in found}}
        lines = [
            StoredLine(
                ids[patient], Line.of_row(line), role, None if seal is None or seal > settled else seal, position
            )
            for position, (patient, _, seal, role, *line) in found[:limit]
        ]
        return LinePage(lines, lines[-1].position if len(found) > limit else None)

    def _id_of(self, number: int) -> str:
        found = self._files.people.execute("SELECT id FROM people WHERE number = ?", (number,)).fetchone()
        return str(found[0]) if found else ""

    def staff(self) -> list[Staff]:
        """Return everybody who has a line, with the newest name and role that each source has given."""
        query = "SELECT id, name, coalesce(role, ''), source FROM staff LEFT JOIN roles ON who = number ORDER BY number"
        found: dict[tuple[str, str], Staff] = {}
        with self._using():
            for month in self._files.months():
                with self._files.month(month) as file:
                    for who, name, role, source in file.execute(query):
                        old = found.get((who, source), Staff(who, "", "", source))
                        found[who, source] = Staff(who, name or old.name, role or old.role, source)
        return sorted(found.values())

    def forget(self, patients: Collection[str]) -> int:
        """Delete the ids and secrets of patients, so that their lines belong to nobody. Return how many were known."""
        if not self.is_begun():
            return 0
        with self._using():
            with self._files.people as file:
                numbers = [(number,) for number in map(self._find_number, set(patients)) if number]
                file.executemany("DELETE FROM people WHERE number = ?", numbers)
                file.executemany("DELETE FROM newest WHERE patient = ?", numbers)
            file.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        return len(numbers)

    def expire(self, now_ms: int, years: int) -> list[str]:
        """Delete the months that ended more than some years ago. Return the names of their files."""
        current = month_of(now_ms)
        first_kept = f"{int(current[:4]) - years:04}{current[4:]}"
        with self._using():
            old = [month for month in self._files.months() if month < first_kept]
            for month in old:
                with self._files.month(month) as file:
                    query = "SELECT max(seal) FROM lines UNION SELECT max(number) FROM seals"
                    seals = [seal for (seal,) in file.execute(query) if seal is not None]
                with self._files.people:
                    self._keep_note("expired", max([self._note("expired", -1), *seals]))
                self._files.delete(month)
        return old


def _key_of(patient: int, line: Line) -> tuple[int | str, ...]:
    """Return the values of ``_COUNT_SAME``."""
    return patient, line.time_ms, line.who, line.act, line.what, line.purpose, line.outcome, line.source


def _bound(until_ms: int, after: Position | None) -> Position:
    end = Position(until_ms, 0, 0, 0)
    return min(end, Position(*after)) if after else end


def _staff_number(file: sqlite3.Connection, who: str, name: str, source: str, role: str) -> int:
    person = (who, name, source)
    query = "SELECT number, role FROM staff LEFT JOIN roles ON who = number WHERE id = ? AND name = ? AND source = ?"
    found = file.execute(query, person).fetchone()
    number, known = found or (file.execute("INSERT INTO staff VALUES (NULL, ?, ?, ?)", person).lastrowid, None)
    if role and role != known:
        file.execute("INSERT OR REPLACE INTO roles VALUES (?, ?)", (number, role))
    return int(number or 0)


async def expire_hourly(lines: LineStore, years: int, now_ms: Callable[[], int]) -> None:
    """Delete old months until cancelled. The first hour passes idle, so an operator can correct a wrong setting."""
    while True:
        await trio.sleep(EXPIRE_EVERY_S)
        try:
            for name in await in_thread(lines.expire, now_ms(), years):
                log.info("%s of the access log is deleted, because it is older than %d years", name, years)
        except LogError as error:
            log.error("old months are not deleted, because %s; see docs/operating/repair.md", error)
