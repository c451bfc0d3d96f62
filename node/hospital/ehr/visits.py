"""Remembers each patient's visits, and the messages that were carried out, so that a late message changes nothing.

Integration engines send a message again after an outage, and not always in its order. The rows have only keyed
digests and times.
"""

from collections.abc import Mapping, Sequence
from hashlib import blake2b
from typing import Literal

import msgspec

from caretrace.protocol.treatment import Reason
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import NO_NAMES, ONLY, SINGLE, Import, Keep, Key, With
from node.hospital.vault.tables import Table, ValueFamily

DAY_MS = 86_400_000
KEPT_MS = 365 * DAY_MS
EXPIRY_CHECKS_AT_ONCE = 1000
KEPT_MAX = 256
"""How many visits, and how many messages, are kept under one MRN."""
_PURPOSE = b"CARETRACE/visits/1"


class Visit(msgspec.Struct, frozen=True, array_like=True, kw_only=True):
    """A visit after its last message. ``event_s`` is the sender's time of that event, or 0. ``seen_ms`` is ours."""

    state: Literal["open", "ended", "cancelled"]
    reason: Reason
    event_s: int
    seen_ms: int
    began_s: int = 0
    """When it was admitted again after an end; 0 if it was not."""
    mrn: str = ""
    """The digest of the MRN under which it began, which it follows after an unmerge. Release 0.7.0 stored none."""
    account: str = ""
    """The digest of its account number (PID-18)."""


class VisitHistory(msgspec.Struct):
    """A patient's visits by the digest of their number (PV1-19), and when each message was carried out.

    Both are in the order of their last change. A visit without a number is not remembered. ``protected_s`` is
    the time of the newest event that has protected the patient.
    """

    visits: dict[str, Visit] = {}
    messages: dict[str, int] = {}
    protected_s: int = 0

    def apply_protections(self, protections: Mapping[str, bool], event_s: int) -> dict[str, bool]:
        """Record a message's protections. Return them without the removals that predate the newest protection."""
        if any(protections.values()):
            self.protected_s = max(self.protected_s, event_s)
        return {name: is_set for name, is_set in protections.items() if is_set or not 0 < event_s < self.protected_s}

    def has_ended(self, key: str, event_s: int) -> bool:
        """Tell whether the visit of an admission has ended since. Some hospitals admit again under the same number."""
        if (known := self.visits.get(key)) is None or known.state == "open":
            return False
        if event_s and known.event_s and event_s != known.event_s:
            return event_s < known.event_s
        return known.state == "ended"

    def open_reason(self, since_ms: int) -> Reason | None:
        """Return the kind of treatment that the open visits with a message ``since_ms`` need."""
        reasons = [each.reason for each in self.visits.values() if each.state == "open" and each.seen_ms >= since_ms]
        return "inpatient" if "inpatient" in reasons else next(iter(reasons), None)

    def admit(self, key: str, visit: Visit) -> None:
        """Record an admission. An inpatient visit stays inpatient until it ends, like its treatment."""
        known = self.visits.pop(key, None)
        if known and known.state == "open":
            reason = known.reason if known.reason == "inpatient" else visit.reason
            visit = msgspec.structs.replace(visit, reason=reason, began_s=known.began_s)
        elif known:
            visit = msgspec.structs.replace(visit, began_s=visit.event_s)
        if key:
            self.visits[key] = visit

    def discharge(self, key: str, visit: Visit, since_ms: int) -> Reason | None:
        """Record the end of a visit. Return the kind of treatment that ends with it; None if another visit needs it.

        Visits without a message ``since_ms`` do not count: many never get a discharge.
        """
        known = self.visits.get(key)
        keys = [*self.visits]
        # A cancellation has the time of the event that it cancels.
        if known and (known.state != "open" or (visit.state == "ended" and 0 < visit.event_s < known.began_s)):
            return None
        reason = "inpatient" if known and known.reason == "inpatient" else visit.reason
        if not key:
            return reason
        # A patient has one stay at a time, so an earlier stay has ended, with or without a message.
        rivals = keys[keys.index(key) + 1 :] if known and reason == "inpatient" else [e for e in keys if e != key]
        self.visits.pop(key, None)
        self.visits[key] = msgspec.structs.replace(visit, reason=reason, mrn=(known or visit).mrn)
        others = (self.visits[each] for each in rivals)
        is_needed = any(each.state == "open" and each.reason == reason and each.seen_ms >= since_ms for each in others)
        return None if is_needed else reason

    def rename(self, old: str, new: str) -> None:
        """Give a visit another number."""
        if new and new not in self.visits:
            self.visits = {new if key == old else key: each for key, each in self.visits.items()}


class VisitHistoryStore:
    """Stores visit histories by MRN, including those of patients without a chart. All methods block."""

    def __init__(self, data_keys: DataKeyStore) -> None:
        """Read nothing yet."""
        self._expired_ms = 0
        self._rows = _VISITS.open(data_keys)
        self._data_keys = data_keys

    def adopt(self, old: DataKeyStore) -> None:
        """Add a predecessor's histories, with the keys of their digests."""
        theirs = VisitHistoryStore(old)
        keys = self._former_keys()
        if rows := [*theirs._rows.items()]:
            keys += [each for each in (old.derived_key(_PURPOSE), *theirs._former_keys()) if each not in keys]
            _FORMER_KEYS.open(self._data_keys).put(ONLY, keys)
        with self._rows.transaction():
            for name, row in rows:
                self._rows.put(name, row)

    def _digest(self, text: str, former_key: bytes = b"") -> str:
        key = former_key or self._data_keys.derived_key(_PURPOSE)
        return blake2b(text.encode(errors="surrogatepass"), digest_size=12, key=key).hexdigest()

    def _former_keys(self) -> list[bytes]:
        return _FORMER_KEYS.open(self._data_keys).get(ONLY) or []

    def key(self, text: str) -> str:
        """Return the digest by which a history names a visit or a message; empty for no text."""
        return self._digest(text) if text else ""

    def of(self, numbers: Sequence[str], texts: Sequence[str] = ()) -> VisitHistory:
        """Return the merged history of a patient's MRNs. A predecessor's digests of ``texts`` become our own."""
        keys = [*self._former_keys(), b""]
        own = {self._digest(text, key): self.key(text) for key in keys for text in texts}
        found = [self._read(self._digest(each, key).encode()) for key in keys for each in dict.fromkeys(numbers)]
        visits = sorted((pair for each in found for pair in each.visits.items()), key=lambda pair: pair[1].seen_ms)
        messages = sorted((pair for each in found for pair in each.messages.items()), key=lambda pair: pair[1])
        mrns = {"", *(self._digest(each, key) for key in keys for each in numbers)}
        return VisitHistory(
            {own.get(key, key): each for key, each in visits if each.mrn in mrns},
            {own.get(key, key): each for key, each in messages},
            max(each.protected_s for each in found),
        )

    def store(self, mrns: Sequence[str], history: VisitHistory) -> None:
        """Store a history under a person's MRNs."""
        visits = [*history.visits.items()][-KEPT_MAX:]
        messages = [*history.messages.items()][-KEPT_MAX:]
        newest = VisitHistory(dict(visits), dict(messages), history.protected_s)
        with self._rows.transaction():
            for each in mrns:
                self._rows.put(self._digest(each).encode(), newest)

    def expire(self, now_ms: int) -> None:
        """Drop the histories without a message in ``KEPT_MS``. Each call checks some, in at most one pass a day."""
        if now_ms < self._expired_ms + DAY_MS:
            return
        names, has_more = self._rows.rows.sweep_names(EXPIRY_CHECKS_AT_ONCE)
        if not has_more:
            self._expired_ms = now_ms
        for name in names:
            with self._rows.transaction():
                if max(self._read(name).messages.values(), default=0) < now_ms - KEPT_MS:
                    self._rows.remove(name)

    def _read(self, name: bytes) -> VisitHistory:
        return self._rows.get(name) or VisitHistory()


_VISITS = Table(
    "visits",
    Key[bytes]("keyed hash of an MRN"),
    VisitHistory,
    content="keyed hashes and times of a patient's visits and HL7 messages",
    on_damage="rebuild",
    at_merger=Import(lambda merger: VisitHistoryStore(merger.own).adopt(merger.old)),
    at_forget=Keep("it has only hashes, and goes a year after the last message"),
    after_restore="backup",
)
_FORMER_KEYS = ValueFamily(
    "keys of adopted visits",
    SINGLE,
    list[bytes],
    content="the keys of the hashes in predecessors' `visits`",
    on_damage="fail",
    at_merger=With("visits"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
