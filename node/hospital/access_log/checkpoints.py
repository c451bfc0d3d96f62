"""Seals a hospital's own log on the ledger each hour, and shows patients their lines with proofs against these seals.

``OwnLog`` is the whole log: it adds seals and proofs to the ``OfficerStore`` of ``store``, and blocks on the disk.
``Sealer`` puts the seals on the ledger, ``Inspection`` checks all lines against them, and ``PatientLogs`` gets a
patient's lines and proofs from any member.
"""

import logging
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import closing
from functools import cached_property, partial
from hashlib import sha256
from itertools import groupby
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, TypeVar

import msgspec
from typing_extensions import override

from caretrace.answers.access_log import SourceDays
from caretrace.keys.did import DidError, encode_did, is_did, parse_did
from caretrace.merkle.state_tree import StateTree, bucket_index
from caretrace.protocol.codec import DecodeError, Uint, encode
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.own_log import LogSealed, SealLog, seal_id
from caretrace.protocol.receipt import StateEntry, StateProof
from caretrace.protocol.signatures import SignatureError, verify_signature
from node.hospital.access_log.cipher import LogCipher
from node.hospital.access_log.databases import MONTH_SCHEMA
from node.hospital.access_log.days import Zone
from node.hospital.access_log.deliveries import DeliveryStore
from node.hospital.access_log.entries import (
    HOUR_DEPTH,
    NEWEST_DEPTH,
    OFFICES_SOURCE,
    OWN_SOURCE,
    PROGRAM,
    Closing,
    Line,
    LineProof,
    LogMismatchError,
    LogPage,
    Mask,
    Seal,
    SealedLines,
    build_tree,
    hashed,
    hour_key,
    hour_value,
    line_id,
    newest_key,
    newest_value,
    pass_message,
    prove_line,
    repeated_read,
)
from node.hospital.access_log.store import END_MS, LogError, StoredLine
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import PeerUnreachableError, why_refused
from node.hospital.member.peer_service import RAW, Codec, PeerService
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import SingleJob
from node.hospital.people.patient_index import PatientNumbers
from node.hospital.records.access import RepeatedRead
from node.hospital.vault.errors import VaultError
from node.ledger.contracts.entries import MEMBERS, PEOPLE
from node.ledger.contracts.log_checkpoints import PAUSE_MS, SEALS, SealEntry
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.signers import reads_as_patient
from storage.database import HistoryError

log = logging.getLogger("caretrace.own_log")


# --- Checking the whole log -------------------------------------------------------------------------------------------


_ALL_LINES = (
    "SELECT patient, seal, time_ms, id, name, act, what, purpose, outcome, source FROM lines "
    "CROSS JOIN staff ON number = who WHERE seal BETWEEN ? AND ? ORDER BY patient, time_ms, place"
)
_SEALS = "SELECT number, hour_root, newest_root, receipt FROM seals WHERE number BETWEEN ? AND ?"
_ENTRY = "SELECT value_hash, link FROM entries WHERE seal = ? AND key_hash = ?"
_ROWS_PER_TURN = 1000


class LogState(NamedTuple):
    """What the patients' file says at the start of a check. ``seals`` are those that the months should have."""

    months: Sequence[Path]
    seals: range
    lost: Sequence[tuple[int, int]]
    newest: dict[int, int | None]
    mask_of: Callable[[int], Mask | None]
    cipher: LogCipher


class LogReport(NamedTuple):
    """The result of a check.

    Attributes:
        lines: the number of lines that match their seals.
        forgotten: the number of lines that cannot be checked, because the log no longer knows their patients.
        changed: for each seal that does not match, the first reason.
    """

    seals: int
    lines: int
    forgotten: int
    lost: Sequence[tuple[int, int]]
    changed: dict[int, str]


class Inspection:
    """One check. It has connections of its own, so that the log can take lines meanwhile."""

    def __init__(self, log: LogState, verify: Callable[[Seal], object], progress: Callable[[int, int], None]) -> None:
        """``verify`` raises ``LogMismatchError`` unless the ledger has a seal. ``progress`` gets numbers of seals."""
        self._log = log
        self._verify = verify
        self._progress = progress
        self._bounds = (log.seals.start, log.seals.stop - 1)
        self._found = set[int]()
        self._changed: dict[int, str] = {}
        self._lines = self._forgotten = 0
        self._newest: dict[int, int] = {}
        # A month's last lines are in the first seal of a later month.
        self._carried = defaultdict[tuple[int, int], list[Line]](list)

    def run(self) -> LogReport:
        """Check every seal and every sealed line."""
        for path in self._log.months:
            with closing(MONTH_SCHEMA.open_read_only(path)) as file:
                self._check_month(file)
        for _, seal in self._carried:
            self._changed.setdefault(seal, "the log has lines of this seal, but not the seal")
        for seal in self._log.seals:
            if seal not in self._found and not any(first <= seal <= last for first, last in self._log.lost):
                self._changed.setdefault(seal, "the seal is missing")
        for patient, seal in self._newest.items():
            if (self._log.newest.get(patient) or 0) < seal:
                self._changed.setdefault(seal, "a patient's lines are hidden from their list")
        changed = dict(sorted(self._changed.items()))
        return LogReport(len(self._found), self._lines, self._forgotten, self._log.lost, changed)

    def _check_month(self, file: sqlite3.Connection) -> None:
        seals = {row[0]: Seal(*row) for row in file.execute(_SEALS, self._bounds)}
        compared = Counter[int]()
        for turn, (patient, seal, lines) in enumerate(self._groups(file, seals)):
            if turn % _ROWS_PER_TURN == 0:
                self._progress(len(self._found), len(self._log.seals))
            compared[seal] += self._compare(file, patient, seal, lines)
        for number, stored in seals.items():
            rows = file.execute(
                "SELECT key_hash, value_hash, patient FROM entries WHERE seal = ?", (number,)
            ).fetchall()
            try:
                self._verify(stored)
            except LogMismatchError:
                self._changed[number] = "the ledger has another root"
            if build_tree((row[:2] for row in rows), HOUR_DEPTH).root != stored.hour_root:
                self._changed.setdefault(number, "a patient was added or removed, or their digest was changed")
            if sum(row[2] in self._log.newest for row in rows) > compared[number]:
                self._changed.setdefault(number, "all lines of a patient were removed")
            self._found.add(number)
            self._progress(len(self._found), len(self._log.seals))

    def _groups(self, file: sqlite3.Connection, seals: dict[int, Seal]) -> Iterator[tuple[int, int, list[Line]]]:
        """Yield the lines of each patient in each of a month's seals, in the order of their leaves."""
        for patient, rows in groupby(file.execute(_ALL_LINES, self._bounds), lambda row: row[0]):
            numbers = set[int]()
            for _, seal, *line in rows:
                self._carried[patient, seal].append(self._log.cipher.line(line))
                numbers.add(seal)
            yield from ((patient, seal, self._carried.pop((patient, seal))) for seal in numbers if seal in seals)
        yield from ((*key, self._carried.pop(key)) for key in list(self._carried) if key[1] in seals)

    def _compare(self, file: sqlite3.Connection, patient: int, seal: int, lines: list[Line]) -> bool:
        """Compare a patient's lines with their entry in a seal. Return whether there is such an entry."""
        if (mask := self._log.mask_of(patient)) is None:
            self._forgotten += len(lines)
            return False
        self._newest[patient] = max(seal, self._newest.get(patient, seal))
        entry = file.execute(_ENTRY, (seal, sha256(hour_key(mask.secret, seal)).digest())).fetchone()
        if entry is None:
            self._changed.setdefault(seal, "lines were added")
        elif sha256(hour_value(mask.secret, seal, [*map(mask, lines)], entry[1])).digest() != entry[0]:
            self._changed.setdefault(seal, "a line was changed, added or removed")
        else:
            self._lines += len(lines)
        return entry is not None


# --- Preparing seals and proofs ---------------------------------------------------------------------------------------


SEALS_PER_PAGE = 50
HOUR_MS = 3_600_000

_PATIENT_LINES = (
    "SELECT patient, seal, time_ms, id, name, act, what, purpose, outcome, source "
    "FROM lines JOIN staff ON staff.number = who WHERE patient = ? ORDER BY patient, time_ms, place"
)

_MARK = "UPDATE lines SET seal = ? WHERE seal IS NULL AND (patient, time_ms, place) IN (SELECT * FROM unsettled)"
_MARKED = "SELECT DISTINCT patient FROM unsettled CROSS JOIN lines USING (patient, time_ms, place) WHERE seal = ?"
_MARKED_LINES = (
    "SELECT time_ms, id, name, act, what, purpose, outcome, source FROM unsettled CROSS JOIN lines "
    "USING (patient, time_ms, place) CROSS JOIN staff ON number = who WHERE seal = ? AND patient = ? ORDER BY 1, place"
)
_SETTLE = (
    "DELETE FROM unsettled AS u WHERE "
    "(SELECT seal FROM lines WHERE (patient, time_ms, place) = (u.patient, u.time_ms, u.place)) <= ?"
)
_UNSETTLE = "INSERT OR IGNORE INTO unsettled SELECT patient, time_ms, place FROM lines WHERE seal >= ?"
_NO_EHRS = (OWN_SOURCE, OFFICES_SOURCE)
_TIME_OF_EHR_LINES = (
    "SELECT {0}((SELECT {0}(time_ms) FROM lines WHERE who = staff.number)) FROM staff "
    "WHERE source != ? AND source NOT GLOB '*' || ?"
)

_Entry = tuple[bytes, bytes, int, int | None]
"""A row of ``entries``, without its seal."""


class OwnLog(DeliveryStore):
    """The log of one member. Several threads may use it, but only one may seal.

    No transaction spans two files. The note ``settled`` in the patients' file decides instead: a line counts as sealed
    only if its seal is not above that number. So each step can be repeated after a crash.
    """

    _newest_tree: tuple[int, StateTree] | None = None

    @cached_property
    def _tops(self) -> dict[bytes, bytes]:
        """The 16 hashes below the root of each hour's tree that was built, by that root. A year has 5 MB of them."""
        return {}

    @override
    def _drop_caches(self) -> None:
        super()._drop_caches()
        self._tops.clear()
        self._newest_tree = None

    def note_repeats(self, repeats: Sequence[RepeatedRead], now_ms: int) -> None:
        """Store a line for each key that is about to be released again.

        Raises:
            LogError: the lines are not stored.
        """
        lines = [
            (
                encode_did(patient),
                repeated_read(now_ms, encode_did(permit.requester), permit.record, name, permit.purpose),
            )
            for patient, name, permit in repeats
        ]
        self.add(lines, now_ms)

    def find_seal(self, number: int) -> Seal | None:
        """Return a seal that was prepared here."""
        with self._using():
            found = self._find_seal(number)
        return found[1] if found else None

    def _find_seal(self, number: int) -> tuple[str, Seal, int] | None:
        """Return the month of a seal, the seal, and when it was prepared."""
        for month in reversed(self._files.months()):
            with self._files.month(month) as file:
                query = "SELECT time_ms, hour_root, newest_root, receipt FROM seals WHERE number = ?"
                if found := file.execute(query, (number,)).fetchone():
                    return month, Seal(number, *found[1:]), found[0]
        return None

    def prepare(self, number: int, now_ms: int) -> Seal:
        """Put all waiting lines into the next seal. If that seal was prepared before, return it unchanged."""
        if seal := self.find_seal(number):
            return seal
        with self._using():
            waiting, is_closing = self._take_waiting(number), _day_of(now_ms) > self._note("closed_day", -1)
            query, people = "SELECT patient, seal FROM newest", self._files.people
            previous: dict[int, int | None] = dict.fromkeys(waiting)
            previous.update(people.execute(query) if is_closing else ())
            for patient in () if is_closing else waiting:
                previous.update(people.execute(f"{query} WHERE patient = ?", (patient,)))
        # Hashing takes seconds for a large hospital, so new lines must not wait for it.
        lines = partial(self._taken_lines, number, waiting)
        hour, newest = _entries_of(number, previous, waiting, lines, self._locked_mask_of, is_closing=is_closing)
        newest_root = build_tree((each[:2] for each in newest), NEWEST_DEPTH).root if is_closing else None
        seal = Seal(number, build_tree((each[:2] for each in hour), HOUR_DEPTH).root, newest_root)
        with self._using():
            with self._files.people as file:
                _keep_entries(file, number, newest)
            with self._files.current(now_ms) as file:
                _keep_entries(file, number, hour)
                row = (number, now_ms, seal.hour_root, seal.newest_root)
                file.execute("INSERT INTO seals VALUES (?, ?, ?, ?, NULL)", row)
        return seal

    def _take_waiting(self, number: int) -> dict[int, list[str]]:
        """Mark all lines that are in no seal with a number. Return their patients, each with the months."""
        months = defaultdict[int, list[str]](list)
        for month in self._files.months():
            with self._files.month(month) as file:
                file.execute(_MARK, (number,))
                for (patient,) in file.execute(_MARKED, (number,)):
                    months[patient].append(month)
        return months

    def _taken_lines(self, number: int, months: dict[int, list[str]], patient: int) -> list[Line]:
        """Return one patient's marked lines. All lines of a large import would not fit into memory."""
        lines = list[Line]()
        with self._using():
            for month in months[patient]:
                with self._files.month(month) as file:
                    lines += map(self._files.cipher.line, file.execute(_MARKED_LINES, (number, patient)))
        return lines

    def confirm(self, number: int, receipt: bytes) -> None:
        """Note that the ledger has a prepared seal. The log keeps the receipt, because nodes may remove old blocks."""
        with self._using():
            found = self._find_seal(number)
            assert found is not None, "only a prepared seal is confirmed"
            month, seal, time_ms = found
            with self._files.month(month) as file:
                file.execute("UPDATE seals SET receipt = ? WHERE number = ?", (receipt, number))
                newest = file.execute("SELECT patient, seal FROM entries WHERE seal = ?", (number,)).fetchall()
            with self._files.people as file:
                file.executemany("INSERT OR REPLACE INTO newest VALUES (?, ?)", newest)
                if seal.newest_root is not None:
                    file.execute("DELETE FROM entries WHERE seal < ?", (number,))
                    self._keep_note("closing", number)
                    self._keep_note("closed_day", _day_of(time_ms))
                self._keep_note("settled", number)
            # After a crash before this step, the next seal removes these keys.
            for month in self._files.months():
                with self._files.month(month) as file:
                    file.execute(_SETTLE, (number,))

    def give_up(self, last: int) -> None:
        """Note that this log lacks the ledger's seals up to a number. Its unconfirmed lines wait for the next seal."""
        with self._using():
            first = self._note("settled", -1) + 1
            for month in self._files.months():
                with self._files.month(month) as file:
                    # A backup copies the patients' file first, so a month may have settled more seals than that file.
                    file.execute(_UNSETTLE, (first,))
                    file.execute("UPDATE lines SET seal = NULL WHERE seal >= ?", (first,))
                    file.execute("DELETE FROM entries WHERE seal >= ?", (first,))
                    file.execute("DELETE FROM seals WHERE number >= ?", (first,))
            with self._files.people as file:
                file.execute("DELETE FROM entries WHERE seal >= ?", (first,))
                file.execute("INSERT INTO lost VALUES (?, ?)", (first, last))
                self._keep_note("settled", last)

    def mask_of(self, patient: str) -> Mask | None:
        """Return the mask for the lines of a DID or a hospital number; None if the log does not know it."""
        if not self.is_begun():
            return None
        with self._using():
            return self._mask_of(self._patients.find(patient))

    def _mask_of(self, number: int | None) -> Mask | None:
        found = None if number is None else self._patients.get(number)
        return found and Mask(self._files.cipher.key, *found)

    def _locked_mask_of(self, number: int) -> Mask | None:
        with self._using():
            return self._mask_of(number)

    def ehr_period(self) -> tuple[int, int] | None:
        """Return the times of the first and the last line that the hospital's systems have sent; None if none has."""

        def first_in(months: Sequence[str], function: str) -> int | None:
            for month in months:
                with self._files.month(month) as file:
                    if time_ms := file.execute(_TIME_OF_EHR_LINES.format(function), _NO_EHRS).fetchone()[0]:
                        return int(time_ms)
            return None

        with self._using():
            months = self._files.months()
            first_ms = first_in(months, "min")
            return None if first_ms is None else (first_ms, first_in(months[::-1], "max") or first_ms)

    def page(self, patient: str, start: int | None = None, *, with_names: bool = False) -> LogPage:
        """Return a patient's lines with their proofs: the newest ones, or those from the seal ``start`` downwards.

        Raises:
            LogError: the files cannot be read.
        """
        member, is_first = self._custodian.member, start is None
        with self._using():
            number, expired = self._patients.find(patient), self._note("expired", -1)
            lost = self._lost() if is_first else ()
            if number is None or (mask := self._mask_of(number)) is None:
                return LogPage(member=member, lost=lost)
            lines, sealed = self._lines_of(number, mask), list[SealedLines]()
            closing = self._closing(mask.secret) if is_first else None
            kept_from = self._first_seal_after(expired) if is_first and expired >= 0 else None
            newest = self._files.people.execute("SELECT seal FROM newest WHERE patient = ?", (number,)).fetchone()
        following = newest and newest[0] if is_first else start
        while following is not None and following > expired and len(sealed) < SEALS_PER_PAGE:
            # Each proof builds an hour's tree, so new lines must not wait for all of them.
            with self._using():
                part = self._sealed_lines(mask.secret, following, lines[following])
            # If a seal is missing here, the list ends. The reader's check then names that seal.
            sealed, following = ([*sealed, part], part.previous) if part else (sealed, None)
        waiting = tuple(lines[None]) if is_first else ()
        shown = {line.who for line in (*waiting, *(line for part in sealed for line in part.lines))}
        return LogPage(
            member=member,
            secret=mask.secret,
            waiting=waiting,
            sealed=tuple(sealed),
            next=following if following is not None and following > expired else None,
            closing=closing,
            lost=lost,
            names=tuple(name for who, name in mask.people.items() if with_names and who in shown),
            kept_from=kept_from,
        )

    def prove(self, patient: str, line: str, *, with_name: bool) -> LineProof | None:
        """Return the proof of a patient's line, by its id; None if no seal has such a line."""
        with self._using():
            number = self._patients.find(patient)
            if number is None or (mask := self._mask_of(number)) is None:
                return None
            for seal, lines in self._lines_of(number, mask).items():
                ids = [*map(line_id, lines)]
                if seal is not None and line in ids and (part := self._sealed_lines(mask.secret, seal, lines)):
                    index = ids.index(line)
                    name = mask.people.get(lines[index].who)
                    texts = (name if with_name else None, mask.patient if name else None)
                    return prove_line(self._custodian.member, mask.secret, part, index, *texts)
        return None

    def inspect(self, count: int, verify: Callable[[Seal], object], progress: Callable[[int, int], None]) -> LogReport:
        """Check all sealed lines against the ledger's ``count`` seals. ``verify`` raises unless the ledger has a seal.

        Raises:
            LogError: the files cannot be read.
        """
        with self._using():
            # The ledger's newest seal may not be confirmed here yet.
            seals = range(self._note("expired", -1) + 1, max(self._note("settled", -1) + 1, count - 1))
            newest = self._files.people.execute("SELECT number, seal FROM people LEFT JOIN newest ON patient = number")
            months = [self._files.folder / month for month in self._files.months()]
            state = LogState(months, seals, self._lost(), dict(newest), self._locked_mask_of, self._files.cipher)
        try:
            return Inspection(state, verify, progress).run()
        except sqlite3.Error as error:
            raise LogError(f"the access log in {self._files.folder} cannot be read: {error}") from None

    def missing_seals(self) -> list[int]:
        """Return the confirmed seals that no month has, although they have neither expired nor were given up."""
        if not self._has_patients():
            return []
        with self._using():
            missing = {*range(self._note("expired", -1) + 1, self._note("settled", -1) + 1)}
            for first, last in self._lost():
                missing.difference_update(range(first, last + 1))
            for month in self._files.months():
                with self._files.month(month) as file:
                    missing.difference_update(number for (number,) in file.execute("SELECT number FROM seals"))
        return sorted(missing)

    def _lost(self) -> tuple[tuple[int, int], ...]:
        return tuple(self._files.people.execute("SELECT first, last FROM lost ORDER BY first"))

    def _first_seal_after(self, number: int) -> Seal | None:
        query = "SELECT number, hour_root, newest_root, receipt FROM seals WHERE number > ? AND receipt IS NOT NULL"
        for month in self._files.months():
            with self._files.month(month) as file:
                if found := file.execute(f"{query} ORDER BY number", (number,)).fetchone():
                    return Seal(*found)
        return None

    def _lines_of(self, patient: int, mask: Mask) -> defaultdict[int | None, list[Line]]:
        """Return a patient's masked lines by seal, in the order of their leaves. Those without one are under None."""
        lines, settled = defaultdict[int | None, list[Line]](list), self._note("settled", -1)
        for month in self._files.months():
            with self._files.month(month) as file:
                for _, seal, *line in file.execute(_PATIENT_LINES, (patient,)):
                    lines[None if seal is None or seal > settled else seal].append(mask(self._files.cipher.line(line)))
        return lines

    def _sealed_lines(self, secret: bytes, number: int, lines: Sequence[Line]) -> SealedLines | None:
        if (found := self._find_seal(number)) is None:
            return None
        seal, key = found[1], hour_key(secret, number)
        with self._files.month(found[0]) as file:
            # With the top of the tree, only the key's sixteenth must be built again.
            top = self._tops.get(seal.hour_root)
            digit = sha256(key).hexdigest()[: 1 if top else 0]
            families = _families(_tree_of(file, number, HOUR_DEPTH, digit), key)
            self._tops[seal.hour_root] = top = top or families[-1]
            return SealedLines(seal, tuple(lines), *_prove(file, number, (*families[:-1], top), key))

    def _closing(self, secret: bytes) -> Closing | None:
        number = self._note("closing", None)
        if number is None or (found := self._find_seal(number)) is None:
            return None
        if self._newest_tree is None or self._newest_tree[0] != number:
            self._newest_tree = number, _tree_of(self._files.people, number, NEWEST_DEPTH)
        key = newest_key(secret, number)
        return Closing(found[1], *_prove(self._files.people, number, _families(self._newest_tree[1], key), key))


def _day_of(time_ms: int) -> int:
    """Return the number of a day that begins at 23:00 UTC. Its first seal is the last one of a calendar day."""
    return (time_ms + HOUR_MS) // (24 * HOUR_MS)


def _entries_of(
    number: int,
    people: dict[int, int | None],
    waiting: Collection[int],
    lines_of: Callable[[int], list[Line]],
    mask_of: Callable[[int], Mask | None],
    *,
    is_closing: bool,
) -> tuple[list[_Entry], list[_Entry]]:
    """Return the entries of a seal's two trees. ``people`` has each patient's newest seal."""
    hour, newest = list[_Entry](), list[_Entry]()
    for patient, previous in people.items():
        if (mask := mask_of(patient)) is None:
            continue  # They are forgotten.
        secret = mask.secret
        if patient in waiting:
            masked = [*map(mask, lines_of(patient))]
            value = hour_value(secret, number, masked, previous)
            hour.append((*hashed(hour_key(secret, number), value), patient, previous))
        last = number if patient in waiting else previous
        if is_closing and last is not None:
            newest.append((*hashed(newest_key(secret, number), newest_value(last)), patient, last))
    return hour, sorted(newest)


def _keep_entries(file: sqlite3.Connection, seal: int, entries: Sequence[_Entry]) -> None:
    file.execute("DELETE FROM entries WHERE seal = ?", (seal,))
    file.executemany("INSERT INTO entries VALUES (?, ?, ?, ?, ?)", ((seal, *entry) for entry in entries))


def _entries(file: sqlite3.Connection, seal: int, digits: str) -> list[tuple[bytes, bytes, int | None]]:
    """Return the entries of a seal whose key hashes begin with some hexadecimal digits, in order."""
    bounds = (bytes.fromhex(digits.ljust(64, digit)) for digit in "0f")
    query = "SELECT key_hash, value_hash, link FROM entries WHERE seal = ? AND key_hash BETWEEN ? AND ? ORDER BY 1"
    return file.execute(query, (seal, *bounds)).fetchall()


def _tree_of(file: sqlite3.Connection, seal: int, depth: int, digits: str = "") -> StateTree:
    return build_tree((each[:2] for each in _entries(file, seal, digits)), depth)


def _families(tree: StateTree, key: bytes) -> tuple[bytes, ...]:
    return tree.families_of(bucket_index(sha256(key).digest(), tree.depth))


def _prove(file: sqlite3.Connection, seal: int, families: tuple[bytes, ...], key: bytes) -> tuple[int | None, bytes]:
    """Return the seal that the entry of a key names, and the proof of that entry, or of its absence."""
    key_hash = sha256(key).digest()
    bucket = _entries(file, seal, key_hash.hex()[: len(families)])
    proof = StateProof(tuple(StateEntry(*each[:2]) for each in bucket), families)
    return next((link for each, _, link in bucket if each == key_hash), None), encode(proof)


# --- Putting seals on the ledger, from protocol version 3 on ----------------------------------------------------------


LOOK_EVERY_S = 20.0
LIFETIME_S = 600
CLOCK_MARGIN_MS = 5 * 60 * 1000
"""How much the time of blocks may lag behind this machine's clock without a refused seal."""


class Sealer(SingleJob):
    """Seals a member's log. The ledger says which seal is next, so a restart or a restored backup needs no help."""

    name = "log_seals"
    follows_blocks = False
    needs_current_ledger = True
    rescan_s = LOOK_EVERY_S
    retry_s = LIFETIME_S

    def __init__(self, context: MemberContext, own_log: OwnLog, is_ready: Callable[[], bool] = lambda: True) -> None:
        """``is_ready`` is false while the node catches up, or cannot sign."""
        super().__init__(context)
        self._log = own_log
        self._is_ready = is_ready
        self._started_ms = context.wall_ms()
        self._problem = ""
        self._sent_until_ms = 0

    @override
    async def do(self) -> bool:
        """Seal the log if that is due. Return False if the log cannot be used."""
        try:
            await self.seal_if_due()
        except LogError as error:
            if str(error) != self._problem:
                log.error("no seal, because %s; see docs/operating/repair.md", error)
            self._problem = str(error)
            return False
        self._problem = ""
        return True

    async def seal_if_due(self) -> None:
        """Send the next seal if it is due, and wait for it.

        Raises:
            LogError: the log cannot be read or written.
        """
        state, member = self._context.state, MEMBERS.get(self._context.state, self._context.member)
        if version_in_force(state) < DECLARED[SealLog].since or not (member and member.roles and self._is_ready()):
            return
        newest = SEALS.get(state, self._context.member)
        number, now_ms = 0 if newest is None else newest.number + 1, self._context.wall_ms()
        # If the log has settled more seals than the ledger has, this node is still fetching blocks.
        if await in_thread(self._settle, number) != number or not self._is_due(newest, now_ms):
            return
        seal = await in_thread(self._log.prepare, number, now_ms)
        # The node repeats an accepted call until it expires, so the seal is not signed again before that.
        self._sent_until_ms = now_ms + LIFETIME_S * 1000
        answer = await self._context.send(SealLog(number, seal.root), self._sent_until_ms // 1000)
        if not isinstance(answer, bytes):
            log.warning("seal %d was rejected, and is sent again later: %s", number, answer.detail)
        elif refusal := await why_refused(self._context.ledger, self._context.commits, answer):
            log.warning("seal %d is not on the ledger yet, and is sent again if needed: %s", number, refusal[1])
        else:
            await in_thread(self._settle, number + 1)

    def _is_due(self, newest: SealEntry | None, now_ms: int) -> bool:
        # A seal that would expire much later was signed while the clock was wrong.
        if now_ms < self._sent_until_ms < now_ms + 2 * LIFETIME_S * 1000:
            return False
        if newest is None:
            return self._log.is_begun() or now_ms >= self._started_ms + HOUR_MS
        next_hour_ms = (newest.time_ms // HOUR_MS + 1) * HOUR_MS
        return now_ms >= max(next_hour_ms, newest.time_ms + PAUSE_MS + CLOCK_MARGIN_MS)

    def _settle(self, count: int) -> int:
        """Compare the log with the ledger, which has ``count`` seals. Return the log's next number. This blocks."""
        while (number := self._log.settled() + 1) < count:
            seal = self._log.find_seal(number)
            if seal and (receipt := seal.receipt or self._receipt_of(seal)):
                self._log.confirm(number, receipt)
            else:
                log.warning("the access log lacks the seals %d to %d, and any lines in them", number, count - 1)
                self._log.give_up(count - 1)
        return number

    def _receipt_of(self, seal: Seal) -> bytes | None:
        """Return the receipt of a seal. Return None if the ledger has another root, or this node lacks the block."""
        ledger, member = self._context.ledger, self._context.member
        try:
            for place in ledger.trail(seal_id(member, seal.number), from_height=ledger.history_from):
                outcome = ledger.outcome(*place)
                if LogSealed(member, seal.number, seal.root) in outcome.events:
                    return ledger.receipt(outcome.id)
        except HistoryError as error:
            log.warning("there is no receipt for seal %d: %s", seal.number, error)
        return None


# --- A patient's lines and proofs, from this member and from others ---------------------------------------------------
# Another member answers only if the patient or a delegate has signed a pass for the asking member. So no hospital
# learns by itself who has looked at a patient in another one.


LINES_TIMEOUT_S, PROOFS_TIMEOUT_S = 3.0, 20.0
PASS_S_MAX = 2 * 3600
PAGE_LINES_MAX = 1000
SAME_TIME_LINES_MAX = 10_000
ANSWER_BYTES_MAX = 7 << 20

T = TypeVar("T")
Names = Literal["name", "role", "withheld"]
_Ms = Annotated[int, msgspec.Meta(ge=0, le=END_MS)]
_Short = Annotated[str, msgspec.Meta(max_length=16)]


class NamePolicy(NamedTuple):
    """What a hospital tells patients about its staff, and why it withholds the rest."""

    names: Names = "name"
    reason: str = ""


class LinesQuery(msgspec.Struct, frozen=True, tag="lines"):
    """Asks for about ``limit`` lines, from ``from_ms`` and before ``until_ms``. The answer is ``MemberLines``."""

    from_ms: _Ms
    until_ms: _Ms
    limit: Annotated[int, msgspec.Meta(ge=1, le=PAGE_LINES_MAX)]


class SealsQuery(msgspec.Struct, frozen=True, tag="seals"):
    """Asks for a ``LogPage`` of one of the patient's ids."""

    log: _Short
    seal: _Ms | None


class ProofQuery(msgspec.Struct, frozen=True, tag="proof"):
    """Asks for the encoded proof of one line."""

    line: _Short


Query = LinesQuery | SealsQuery | ProofQuery


class ShownLine(msgspec.Struct, frozen=True, array_like=True):
    """A masked line, with the name and the role as far as the hospital tells them."""

    log: _Short
    line: Line
    seal: Uint | None
    name: str | None
    role: str


class MemberLines(msgspec.Struct, frozen=True, kw_only=True):
    """A patient's newest lines at one member. It never ends between two lines of the same time.

    Attributes:
        period: the times of the first and the last line that the member's systems have sent about any patient.
        knows_number: whether the member knows a hospital number of this patient.
        logs: the short names of the patient's ids that have lines.
        sources: the days that each of the member's systems has delivered. Release 0.5.0 does not say that.
    """

    lines: tuple[ShownLine, ...]
    has_more: bool
    period: tuple[Uint, Uint] | None
    knows_number: bool
    logs: tuple[_Short, ...]
    names: Names
    reason: str
    sources: Annotated[list[SourceDays], msgspec.Meta(max_length=1000)] = []


class _Request(msgspec.Struct, frozen=True):
    signed_pass: Annotated[str, msgspec.Meta(max_length=512)]
    height: Uint
    query: Query


def _decode(data: bytes, form: Any = Any) -> Any:
    """Decode a message of this service. Its structs are maps, so that later releases can add fields."""
    try:
        return msgspec.msgpack.decode(data, type=form)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise DecodeError("bytes.malformed", type(error).__name__) from None


LOG_SERVICE: PeerService[_Request, bytes] = PeerService(
    "custody.log",
    Codec(partial(_decode, form=_Request), msgspec.msgpack.encode),
    RAW,
    PROOFS_TIMEOUT_S,
    logger=log.name,
)


class LogUnavailableError(Exception):
    """Another member did not answer, refused the pass, or cannot read its log."""

    code = "log.unavailable"


class PatientLogs:
    """The logs of all members, as far as they are about one patient."""

    def __init__(
        self, context: MemberContext, own_log: OwnLog, policy: NamePolicy, numbers: PatientNumbers, zone: Zone = None
    ) -> None:
        """Tell patients as much about the staff as ``policy`` says."""
        self._context = context
        self._log = own_log
        self.policy = policy
        self._numbers = numbers
        self._zone = zone

    def patient_of(self, signed_pass: str, member: str) -> bytes | None:
        """Return the patient whose lines a member may fetch with a pass; None if the pass is not valid for it now."""
        try:
            patient_did, signer_did, until, signature = signed_pass.split(".")
            patient, signer, now_s = parse_did(patient_did), parse_did(signer_did), self._context.wall_ms() // 1000
            person = PEOPLE.get(self._context.state, signer)
            if person is None or not now_s <= int(until) <= now_s + PASS_S_MAX:
                return None
            message = pass_message(self._context.custodian.chain_id, member, patient_did, int(until))
            verify_signature(person.signing_key, message, bytes.fromhex(signature))
        except (ValueError, DidError, SignatureError):
            return None
        return patient if reads_as_patient(self._context.state, patient, signer, now_s) else None

    async def own(self, patient: str, query: Query) -> Any:
        """Answer from this member's log, for a DID with its hospital numbers, or for one number.

        Raises:
            VaultError: the log or the numbers cannot be read.
        """
        return await in_thread(self._answer, patient, query, reads_only=True)

    async def of_peer(self, member: str, signed_pass: str, query: Query, form: type[T]) -> T | None:
        """Ask another member. Return None if it has no such log or line.

        Raises:
            LogUnavailableError: it gave no answer.
        """
        request = _Request(signed_pass, self._context.ledger.head.header.height, query)
        timeout_s = LINES_TIMEOUT_S if isinstance(query, LinesQuery) else None
        try:
            answer: T | None = _decode(
                await LOG_SERVICE.request(self._context.peers, member, request, timeout_s), form | None
            )
        except (PeerUnreachableError, DecodeError) as error:
            log.warning("%s did not show a patient's part of its access log: %s", member, type(error).__name__)
            raise LogUnavailableError(f"{member} did not show its access log") from None
        return answer

    @LOG_SERVICE.handler
    async def on_request(self, peer: str, request: _Request) -> bytes:
        """Answer a member that has a patient's pass. The answer is empty if it is refused."""
        # Attack: a member uses the pass of a key that was replaced, at a node that lags behind.
        patient = self.patient_of(request.signed_pass, peer) if await self._context.catch_up(request.height) else None
        if patient is None:
            return b""
        try:
            answer = msgspec.msgpack.encode(await self.own(encode_did(patient), request.query))
        except VaultError as error:
            log.error("%s asked for a patient's lines, but %s", peer, error)
            return b""
        return answer if len(answer) <= ANSWER_BYTES_MAX else b""

    def _answer(self, patient: str, query: Query) -> MemberLines | LogPage | bytes | None:
        numbers = self._numbers.numbers_of(parse_did(patient)) if is_did(patient) else [patient]
        masks = {each: mask for each in (patient, *numbers) if (mask := self._log.mask_of(each))}
        with_names = self.policy.names == "name"
        match query:
            case LinesQuery():
                found, has_more = self._lines(list(masks), query)
                lines = tuple(self._shown(each, masks[each.patient]) for each in found if each.patient)
                logs = tuple(mask.log for mask in masks.values())
                return MemberLines(
                    lines=lines,
                    has_more=has_more,
                    period=self._log.ehr_period(),
                    knows_number=bool(numbers),
                    logs=logs,
                    names=self.policy.names,
                    reason=self.policy.reason,
                    sources=self._log.coverage(self._zone),
                )
            case SealsQuery():
                ids = (each for each, mask in masks.items() if mask.log == query.log)
                return next((self._log.page(each, query.seal, with_names=with_names) for each in ids), None)
            case ProofQuery():
                proofs = (self._log.prove(each, query.line, with_name=with_names) for each in masks)
                return next((encode(proof) for proof in proofs if proof), None)

    def _lines(self, ids: Sequence[str], query: LinesQuery) -> tuple[list[StoredLine], bool]:
        """Return the newest lines, and whether there are older ones."""
        page = self._log.lines_of(ids, from_ms=query.from_ms, until_ms=query.until_ms, limit=query.limit)
        if page.next is None:
            return page.lines, False
        last_ms = page.next.time_ms
        same = self._log.lines_of(ids, from_ms=last_ms, after=page.next, limit=SAME_TIME_LINES_MAX)
        older = self._log.lines_of(ids, from_ms=query.from_ms, until_ms=last_ms, limit=1)
        return page.lines + same.lines, bool(older.lines)

    def _shown(self, stored: StoredLine, mask: Mask) -> ShownLine:
        line, names = mask(stored.line), self.policy.names
        name = mask.people.get(line.who) if names == "name" else None
        role = stored.role if names != "withheld" or stored.role == PROGRAM else ""
        return ShownLine(mask.log, line, stored.seal, name.text if name else None, role)
