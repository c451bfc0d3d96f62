"""Stores chart holds, with a summary that saves reading all of them. All methods block on the disk.

The summary is only a cache. It is computed again after a kill, damage, a restore, or a write by an older release.
"""

import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from threading import RLock

import msgspec

from caretrace.protocol.codec import Bytes32, Bytes64, MemberName, Uint, Value, encode, tagged_digest
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import DataKeyDamagedError, RowDamagedError, VaultFullError, VaultUnreachableError
from node.hospital.vault.table_rules import NO_NAMES, ONLY, SINGLE, Rebuild
from node.hospital.vault.tables import Table, ValueFamily

log = logging.getLogger("caretrace.custody")

_EMPTY_DIGEST = bytes(32)


class ChartHold(Value, frozen=True):
    """A member's hold on a chart (a DID) or a record (its first version). The member's newest one applies.

    For a chart, ``count`` is 0 unless it is frozen. For a record, the first ``count`` versions are blocked.
    """

    member: MemberName
    subject: Bytes32
    count: Uint
    time_ms: Uint


class SignedHold(Value, frozen=True):
    """A hold, with the signature of a service key of its member."""

    closure: ChartHold
    key: Bytes32
    signature: Bytes64


class StoredHold(msgspec.Struct, frozen=True):
    """A stored hold. Only the issuing member has the ``cause``, and the pending recipients in ``owed_to``."""

    signed: SignedHold
    cause: ChangeAttribution | None = None
    owed_to: tuple[str, ...] = ()


class _HoldSummary(msgspec.Struct):
    """The XOR of the hashes of each issuer's holds, each recipient's undelivered subjects, and the frozen charts."""

    row_count: int = 0
    digests: dict[str, bytes] = {}
    undelivered: dict[str, set[bytes]] = {}
    frozen: set[bytes] = set()


class ChartHoldStore:
    """One row for each subject, with the newest hold of each member.

    Attributes:
        damage_count: how often this run has learned of damage.
    """

    def __init__(
        self, data_keys: DataKeyStore, table: Table[bytes, list[StoredHold]], is_chart: Callable[[bytes], bool]
    ) -> None:
        """``is_chart`` tells whether a subject may be a chart."""
        self.damage_count = 0
        self._damaged: set[bytes] = set()
        self._store = data_keys.store
        self._summaries = _SUMMARY.open(data_keys)
        self._rows = table.open(data_keys)
        self._kind = table.name
        self._is_chart = is_chart
        self._lock = RLock()
        self._summary: _HoldSummary | None = None
        self._is_saved = False

    def load(self, subject: bytes) -> list[StoredHold]:
        """Return the holds on a subject.

        Raises:
            RowDamagedError, DataKeyDamagedError: they cannot be read.
        """
        try:
            return self._rows.get(subject) or []
        except RowDamagedError, DataKeyDamagedError:
            if subject not in self._damaged:
                self._damaged.add(subject)
                self.note_damage()
            raise

    def note_damage(self) -> None:
        """Have the summary computed again from the intact rows. This does not block."""
        self.damage_count += 1
        self._summary = None

    def put(self, subject: bytes, holds: list[StoredHold]) -> None:
        """Replace the holds on a subject."""
        with self._lock:
            before = self._load_intact([subject])
            summary = self._summarise()
            self._rows.put(subject, holds)
            self._update(summary, subject, before, holds)
            self._damaged.discard(subject)

    def list_frozen(self) -> list[StoredHold]:
        """Return all holds on charts that some member has frozen."""
        with self._lock:
            return self._load_intact(self._summarise().frozen)

    def list_undelivered(self, member: str) -> list[SignedHold]:
        """Return the holds that a member must still be sent."""
        with self._lock:
            holds = self._load_intact(self._summarise().undelivered.get(member, ()))
        return [each.signed for each in holds if member in each.owed_to]

    def digest(self, is_wanted: Callable[[str], bool]) -> bytes:
        """Return a digest of the holds of some issuers. Stores with the same such holds have the same digest."""
        with self._lock:
            digests = self._summarise().digests.items()
            wanted = sorted((issuer, each) for issuer, each in digests if each != _EMPTY_DIGEST and is_wanted(issuer))
        return tagged_digest(b"CARETRACE/closures/1", encode(wanted))

    def save_summary(self) -> None:
        """Store the summary for the next start, if possible. The node's status reports a full or damaged store."""
        with self._lock, suppress(RowDamagedError, DataKeyDamagedError, VaultFullError, VaultUnreachableError):
            if (summary := self._summary) and summary.row_count and not self._is_saved:
                _, last_slot = self._store.count_after(self._kind, 0)
                self._summaries.put(ONLY, summary)
                self._store.set_metadata(_SUMMARY.name, last_slot)
                self._is_saved = True

    def _summarise(self) -> _HoldSummary:
        if not (summary := self._summary or self._load_summary()):
            summary = _HoldSummary()
            for subject, row in self._rows.items():
                self._update(summary, subject, [], row)
        self._summary = summary
        return summary

    def _load_summary(self) -> _HoldSummary | None:
        """Return the stored summary if no row was written, lost or found damaged since."""
        store = self._store
        if (
            self.damage_count
            or not (slot := store.get_metadata(_SUMMARY.name))
            or any(self._rows.rows.names_written_after(slot))
        ):
            return None
        summary = self._summaries.get(ONLY)
        self._is_saved = summary is not None and summary.row_count == store.count_after(self._kind, 0)[0]
        return summary if self._is_saved else None

    def _update(self, summary: _HoldSummary, subject: bytes, before: list[StoredHold], after: list[StoredHold]) -> None:
        self._is_saved = False
        summary.row_count += not before
        for hold in (each.signed.closure for each in (*before, *after)):
            old = summary.digests.get(hold.member, _EMPTY_DIGEST)
            own = tagged_digest(b"CARETRACE/hold/1", encode(hold))
            summary.digests[hold.member] = (int.from_bytes(old) ^ int.from_bytes(own)).to_bytes(len(own))
        for subjects in (summary.frozen, *summary.undelivered.values()):
            subjects.discard(subject)
        for each in after:
            for member in each.owed_to:
                summary.undelivered.setdefault(member, set()).add(subject)
            if each.signed.closure.count and self._is_chart(subject):
                summary.frozen.add(subject)

    def _load_intact(self, subjects: Iterable[bytes]) -> list[StoredHold]:
        holds = list[StoredHold]()
        for subject in subjects:
            try:
                holds += self.load(subject)
            except (RowDamagedError, DataKeyDamagedError) as error:
                log.error("a row of chart holds is damaged: %s", error)
        return holds


_SUMMARY = ValueFamily(
    "summary of closures",
    SINGLE,
    _HoldSummary,
    content="digests of the holds, and which are undelivered, for a fast start",
    on_damage="rebuild",
    at_merger=Rebuild("`closure`"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
