"""Erases patients' identifying data, so that no restore or merger brings it back (docs/spec/forgetting.md).

``patient forget`` first writes a tombstone, which the other members and the backup folder keep. A row of the custody
store says that it was applied. An older backup lacks this row, so the tombstone is applied again there. Elsewhere it is
not: a patient who has returned since keeps their new name.

Objections to an unclaimed chart and the EHR's protections are tombstones too, and so are their ends. They need no such
row: the later wins. Nor does a possible match, which only adds a restriction. A moved MRN leaves a tombstone so that no
restore gives it back to the wrong chart.
"""

import hmac
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Literal, NamedTuple

import msgspec
import trio
from msgspec.structs import replace
from nacl.exceptions import CryptoError
from nacl.secret import Aead
from typing_extensions import override

from caretrace.keys.did import encode_did, parse_did
from node.formats.fhir.patient_matching import Demographics, name_edit_distance
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import Worker
from node.hospital.people.demographics_store import DemographicsStore, normalise_mrn
from node.hospital.people.linked_charts import ChartRelationStore
from node.hospital.people.mrn_index import ChangeAttribution, MrnIndex, MrnMoveInTombstone
from node.hospital.people.protections import PatientProtections, ProtectionFlag
from node.hospital.people.search_log import PatientSearchLog, SearchLogEntry
from node.hospital.people.tombstone_exchange import MEMBER_BYTES_MAX, TombstoneExchange
from node.hospital.people.unclaimed import ChartOptOutStore, RegistrationOptOut
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import VaultError
from node.hospital.vault.tombstones import TombstoneFile, tombstone_id
from node.ledger.contracts.protocol import version_in_force

NOTES_WAIT_S = 3.0
"""How long a request works on the search log. The rest is done in the background."""
ROUTINE_BYTES_MAX = MEMBER_BYTES_MAX * 3 // 4
"""Above this, matches and registrations get no tombstone, so that the other members have space for erasures."""
EARLIER_ROUTINE_BYTES_MAX, LARGE_QUOTA_VERSION = 48 << 20, 6
"""The limit before this protocol version: a member may still run release 0.7.0, which keeps only 64 MiB."""
_NUMBERS_MAX = 5
_PADDED_BYTES = 256
_PURPOSE = b"CARETRACE/tombstone/1"
_REPLAY, _ANNOUNCE, _CHANGES = "replay", "announce", "changes"

TombstoneKind = Literal["names", "log", "objection", "withdrawal", "protection", "release", "namesake", "move"]
"""``names``: name, birth date, address and e-mail address. ``log``: the patient's ids in the access log."""
_OF_OBJECTIONS, _OF_PROTECTIONS = ("objection", "withdrawal"), ("protection", "release")

log = logging.getLogger("caretrace.custody")


class Tombstone(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """What was erased about whom, and when. ``numbers`` are MRNs. ``did`` is empty without a key.

    ``by`` says who has recorded an objection, or which label or field has protected the patient. A ``namesake``
    (possible match) has the other chart's DID in place of an MRN. ``origin`` is as in ``RegistrationOptOut``, or the
    chart that a ``move`` has left.
    """

    subject: TombstoneKind
    time_ms: int
    did: bytes
    numbers: tuple[str, ...]
    by: str = ""
    origin: str = ""

    @property
    def ids(self) -> set[str]:
        """The DID and the MRNs, as the access log and the search log write them."""
        return {*self.numbers, *([encode_did(self.did)] if self.did else ())}

    @property
    def is_routine(self) -> bool:
        """Whether this is a match or a registration, of which a hospital has many each day."""
        return self.subject == "namesake" or (self.subject == "move" and self.origin == encode_did(self.did))


class _Progress(msgspec.Struct, frozen=True):
    """How far a tombstone was carried out. Until the end, ``people`` has the names to look for in the search log.

    ``is_marked``: the MRNs are marked, so that the EHR does not bring the name back. Release 0.6.0 did not do that.
    """

    step: Literal["begun", "removed", "done"]
    people: tuple[Demographics, ...] = ()
    is_marked: bool = False


class PatientDataStores(NamedTuple):
    """Where one home has data about patients. Both functions say what they have found."""

    data_keys: DataKeyStore
    mrn_index: MrnIndex
    names: DemographicsStore
    search_log: PatientSearchLog
    forget_mail: Callable[[bytes], Awaitable[bool]]
    forget_in_log: Callable[[Collection[str]], int]


class PatientErasureResult(NamedTuple):
    """The result of erasing a patient's data.

    Attributes:
        found: the number of e-mail addresses, or of ids in the access log, that were removed.
        kept_by: the other members that have the tombstone.
        is_search_log_redacted: False if the node is still working on the search log.
    """

    found: int
    kept_by: list[str]
    is_search_log_redacted: bool


def _restrictions_among(tombstones: Iterable[Tombstone]) -> list[Tombstone]:
    return [each for each in tombstones if each.subject in (*_OF_OBJECTIONS, *_OF_PROTECTIONS)]


def _move_tombstone(move: MrnMoveInTombstone) -> Tombstone:
    return Tombstone("move", move.time_ms, move.target, (move.mrn,), move.by, encode_did(move.source))


def _match_tombstone(chart: bytes, other: bytes) -> Tombstone:
    return Tombstone("namesake", 0, chart, (encode_did(other),))


class _Eraser:
    """Carries out the tombstones of one member in one home. Each step can be repeated."""

    def __init__(self, data: PatientDataStores, encryption_secrets: Sequence[bytes]) -> None:
        self._data = data
        self._secrets = encryption_secrets
        self._progress = data.data_keys.rows("forgot")
        self._objections, self._protections = ChartOptOutStore(data.data_keys), PatientProtections(data.data_keys)
        self._restrictions: list[Tombstone] | None = None
        self.newest_objection_ms = 0
        """The time of the last objection or withdrawal that ``merge`` has seen."""
        self.possible_erasures: list[bytes] = []
        """The tombstones of the last ``merge`` that are erasures, or could not be decrypted."""

    def _ciphers(self) -> list[Aead]:
        # An older backup may lack the key of the names, or the current encryption key.
        secrets = (self._data.data_keys.derived_key(_PURPOSE), *self._secrets)
        return [Aead(hmac.digest(each, _PURPOSE, "sha256")) for each in secrets]

    def encrypt(self, tombstone: Tombstone) -> bytes:
        content = msgspec.json.encode(tombstone)
        content += b" " * (-len(content) % _PADDED_BYTES)
        return b"".join(each.encrypt(content) for each in self._ciphers()[:2])

    def decrypt(self, encrypted: bytes) -> Tombstone | None:
        """Return a tombstone; None unless this member has made it."""
        (first, *others), half = self._ciphers(), len(encrypted) // 2
        for cipher, part in ((first, encrypted[:half]), *((each, encrypted[half:]) for each in others)):
            with suppress(CryptoError):
                return msgspec.json.decode(cipher.decrypt(part), type=Tombstone)
        return None

    def unfinished(self, encrypted: Iterable[bytes]) -> dict[bytes, Tombstone]:
        """Return, by id, those tombstones that decrypt and are not done here."""
        due = (
            each for each in encrypted if (progress := self._load(tombstone_id(each))) is None or not progress.is_marked
        )
        opened = {tombstone_id(each): self.decrypt(each) for each in due}
        if count := [*opened.values()].count(None):
            log.warning("%d tombstones cannot be decrypted with this home's keys, and are not applied", count)
        return {
            name: tombstone for name, tombstone in opened.items() if tombstone and tombstone.subject in ("names", "log")
        }

    def merge(self, encrypted: Iterable[bytes]) -> list[Tombstone]:
        """Reconcile MRNs, objections, protections and possible matches. Return the missing tombstones."""
        decrypted = {each: self.decrypt(each) for each in encrypted}
        self.possible_erasures = [
            each for each, tombstone in decrypted.items() if tombstone is None or tombstone.subject in ("names", "log")
        ]
        opened = [*filter(None, decrypted.values())]
        self._restrictions = _restrictions_among(opened)
        merges = (self._merge_objections, self._merge_protections, self._merge_possible_matches, self._merge_moves)
        return [missing for merge in merges for missing in merge(opened)]

    def merge_restrictions(self) -> list[Tombstone] | None:
        """Reconcile only objections and protections, and decrypt no tombstone. Return None before a first ``merge``."""
        known = self._restrictions
        return None if known is None else [*self._merge_objections(known), *self._merge_protections(known)]

    def remember_stored(self, tombstones: Iterable[Tombstone]) -> None:
        """Tell ``merge_restrictions`` of tombstones that were stored after the last ``merge``."""
        if self._restrictions is not None:
            self._restrictions.extend(_restrictions_among(tombstones))

    def _merge_moves(self, tombstones: Iterable[Tombstone]) -> list[Tombstone]:
        lacking = self._data.mrn_index.merge_moves(
            MrnMoveInTombstone(each.time_ms, each.numbers[0], parse_did(each.origin), each.did, each.by)
            for each in tombstones
            if each.subject == "move"
        )
        return [*map(_move_tombstone, lacking)]

    def take_new_changes(self) -> list[Tombstone]:
        """Return tombstones for the moves and matches since the last call or ``merge``, without reading the others."""
        moves, matches = (
            self._data.mrn_index.take_new_moves(),
            ChartRelationStore(self._data.data_keys).take_new_matches(),
        )
        return [*map(_move_tombstone, moves), *(_match_tombstone(*each) for each in matches)]

    def _merge_possible_matches(self, tombstones: Iterable[Tombstone]) -> list[Tombstone]:
        told = ((each.did, parse_did(each.numbers[0])) for each in tombstones if each.subject == "namesake")
        lacking = ChartRelationStore(self._data.data_keys).merge_possible_matches(told)
        return [_match_tombstone(did, other) for did, other in lacking]

    def _merge_protections(self, tombstones: Iterable[Tombstone]) -> list[Tombstone]:
        lacking = self._protections.merge(
            ProtectionFlag(each.numbers[0], each.by, each.time_ms, each.subject == "protection")
            for each in tombstones
            if each.subject in _OF_PROTECTIONS
        )
        return [
            Tombstone("protection" if each.is_set else "release", each.time_ms, b"", (each.mrn,), each.reason)
            for each in lacking
        ]

    def _merge_objections(self, tombstones: Iterable[Tombstone]) -> list[Tombstone]:
        found = {subject: list[RegistrationOptOut]() for subject in _OF_OBJECTIONS}
        for each in tombstones:
            if each.subject in found:
                cause = ChangeAttribution(each.time_ms, each.by, "")
                found[each.subject] += [RegistrationOptOut(mrn, cause, each.origin) for mrn in each.numbers]
                self.newest_objection_ms = max(self.newest_objection_ms, each.time_ms)
        lacking = self._objections.merge(found["objection"], found["withdrawal"])
        self.newest_objection_ms = max([self.newest_objection_ms, *(each.cause.time_ms for each in lacking)])
        return [
            Tombstone("objection", each.cause.time_ms, b"", (each.number,), each.cause.by, each.origin)
            for each in lacking
        ]

    async def remove(self, name: bytes, tombstone: Tombstone) -> int:
        """Remove everything but the search log's entries. Return how many addresses or ids there were."""
        data, found = self._data, 0
        mrns = await in_thread(data.names.mrns_to_forget, tombstone.did, tombstone.numbers)
        if tombstone.subject == "names":
            await in_thread(self._protections.mark_forgotten, mrns)
        if (progress := await in_thread(self._load, name)) is None:
            people = await in_thread(data.names.stored, mrns) if tombstone.subject == "names" else []
            await in_thread(self._keep, name, progress := _Progress("begun", tuple(people)))
        if progress.step == "begun":
            if tombstone.subject == "log":
                found = await in_thread(data.forget_in_log, tombstone.ids)
            else:
                found = await data.forget_mail(tombstone.did) if tombstone.did else 0
                await in_thread(data.names.forget, mrns)
            await in_thread(self._keep, name, replace(progress, step="removed"))
        return found

    async def redact_search_log(self, tombstones: dict[bytes, Tombstone]) -> None:
        """Remove the patients from the search log, in one pass, and finish their tombstones."""
        if not tombstones:
            return
        progress = await in_thread(lambda: [self._load(name) for name in tombstones])
        redactions = [
            (each, step.people if step else ()) for each, step in zip(tombstones.values(), progress, strict=True)
        ]
        for path in await in_thread(self._data.search_log.files):
            await in_thread(self._data.search_log.rewrite, path, partial(_without, redactions))
        await in_thread(self._finish, tombstones)

    def _finish(self, names: Iterable[bytes]) -> None:
        with self._progress.store.transaction():
            for name in names:
                self._progress.erase(name)
                self._keep(name, _Progress("done", is_marked=True))

    def _load(self, name: bytes) -> _Progress | None:
        content = self._progress.get(name)
        return None if content is None else msgspec.msgpack.decode(content, type=_Progress)

    def _keep(self, name: bytes, progress: _Progress) -> None:
        self._progress.put(name, msgspec.msgpack.encode(progress))


def _without(redactions: Sequence[tuple[Tombstone, Sequence[Demographics]]], entry: SearchLogEntry) -> SearchLogEntry:
    """Return a search log entry without the erased data. It still says who has searched, and when."""
    for tombstone, people in redactions:
        if entry.time_ms > tombstone.time_ms:
            continue
        ids = tombstone.ids
        is_typed = bool(entry.number) and normalise_mrn(entry.number) in map(normalise_mrn, tombstone.numbers)
        # A search with a wrong birth date has found nobody, and still has the name.
        is_named = bool(entry.name) and any(name_edit_distance(entry.name, each) is not None for each in people)
        if ids & {entry.patient, *entry.found} or ((is_typed or is_named) and not entry.found):
            entry = replace(entry, name="", birth_date="", forgotten=True)
            if tombstone.subject == "log":
                entry = replace(
                    entry, number="", patient="", found=tuple(each for each in entry.found if each not in ids)
                )
    return entry


class PatientErasureService(Worker[str]):
    """Erases patients' identifying data, and applies the tombstones that its home has missed.

    Attributes:
        exchange: the worker that talks to the other members.
        replayed: set once this run has asked each member, and has tried to carry out what they keep.
    """

    name = "forgetting"
    # Mergers of MRNs and of hospitals add objections that have no tombstone yet.
    rescan_s = 24 * 3600.0

    def __init__(
        self, context: MemberContext, tombstone_file: TombstoneFile, data: PatientDataStores, *, is_restored: bool
    ) -> None:
        """If the home ``is_restored`` from a backup, no name is served until the other members were asked."""
        super().__init__(context)
        self._tombstone_file = tombstone_file
        self._names = data.names
        # Attack: somebody has a replaced encryption key, and makes tombstones with it.
        self._eraser = _Eraser(data, context.custodian.encryption_secrets[:1])
        self._removing = trio.Lock()
        self._unannounced: list[bytes] = []
        self._has_warned_of_quota = False
        self._has_large_quota = False
        self.replayed = trio.Event()
        data.names.are_withheld = is_restored
        data.mrn_index.on_move = self.announce_changes_soon
        self.exchange = TombstoneExchange(
            context, tombstone_file, lambda each: bool(self._eraser.decrypt(each)), self.replay_soon
        )

    async def forget(self, subject: TombstoneKind, did: bytes, mrns: Sequence[str]) -> PatientErasureResult:
        """Erase a patient's demographics, or their ids in the access log.

        Raises:
            VaultError: a disk is full or missing. If the tombstone is stored, the node finishes the work later.
        """
        now_ms, starts = self._context.wall_ms(), range(0, len(mrns) or 1, _NUMBERS_MAX)
        made = [Tombstone(subject, now_ms, did, tuple(mrns[at : at + _NUMBERS_MAX])) for at in starts]
        encrypted = await in_thread(lambda: [*map(self._eraser.encrypt, made)])
        tombstones, are_notes_done = dict(zip(map(tombstone_id, encrypted), made, strict=True)), False
        try:
            async with self._removing:
                await in_thread(self._tombstone_file.add, self._context.member, encrypted)
                found = sum([await self._eraser.remove(*each) for each in tombstones.items()])
            kept_by = await self.exchange.announce(encrypted)
            with trio.move_on_after(NOTES_WAIT_S):
                await self._eraser.redact_search_log(tombstones)
                are_notes_done = True
        finally:
            if not are_notes_done:
                self.replay_soon()
        return PatientErasureResult(found, kept_by, are_notes_done)

    async def record_objection(
        self, mrns: Sequence[str], by: str, *, is_withdrawn: bool, origin: str = ""
    ) -> list[str]:
        """Store an objection of the patient with these MRNs, or its end. Return the other members that keep it.

        Raises:
            VaultError: a disk is full or missing. If the tombstone is stored, the node finishes the work later.
        """
        subject: TombstoneKind = "withdrawal" if is_withdrawn else "objection"
        try:
            async with self._removing:
                made = await in_thread(self._merge_restrictions)
                # The later one wins, also if the clock was set back.
                time_ms = max(self._context.wall_ms(), self._eraser.newest_objection_ms + 1)
                made += await in_thread(
                    self._store, [Tombstone(subject, time_ms, b"", (each,), by, origin) for each in mrns]
                )
                made += await in_thread(self._merge_restrictions)
        except VaultError:
            self.replay_soon()
            raise
        return await self.exchange.announce(made)

    async def record_possible_match(self, chart: bytes, other: bytes) -> None:
        """Have the other members keep that a chart is under another one's exclusions. This reads no other tombstone."""
        await self._store_and_announce(_match_tombstone(chart, other))

    async def record_registration(self, chart: bytes, mrn: str) -> None:
        """Have the other members keep a new chart's MRN. It is written as a move, which release 0.7.0 can read."""
        await self._store_and_announce(Tombstone("move", self._context.wall_ms(), chart, (mrn,), "", encode_did(chart)))

    async def _store_and_announce(self, tombstone: Tombstone) -> None:
        self._update_quota()
        made = await in_thread(self._store, [tombstone])
        self._unannounced += made
        self.enqueue(_ANNOUNCE)

    def _update_quota(self) -> None:
        self._has_large_quota = version_in_force(self._context.state) >= LARGE_QUOTA_VERSION

    def _store_changes(self) -> list[bytes]:
        return self._merge_restrictions() + self._store(self._eraser.take_new_changes())

    def _merge(self) -> list[bytes]:
        """Carry out the tombstones that need no row. Return the tombstones that were missing."""
        return self._store(self._eraser.merge(self._tombstone_file.of(self._context.member)))

    def _merge_restrictions(self) -> list[bytes]:
        """Do the same for objections and protections alone. Matches between charts are far more numerous."""
        missing = self._eraser.merge_restrictions()
        return self._merge() if missing is None else self._store(missing)

    def _store(self, tombstones: Sequence[Tombstone]) -> list[bytes]:
        encrypted = [self._eraser.encrypt(each) for each in tombstones if not each.is_routine]
        encrypted += self._encrypt_within_quota(each for each in tombstones if each.is_routine)
        self._tombstone_file.add(self._context.member, encrypted)
        self._eraser.remember_stored(tombstones)
        return encrypted

    def _encrypt_within_quota(self, routine: Iterable[Tombstone]) -> Iterator[bytes]:
        size_bytes = self._tombstone_file.size_bytes(self._context.member)
        for encrypted in map(self._eraser.encrypt, routine):
            size_bytes += len(encrypted)
            if size_bytes > (ROUTINE_BYTES_MAX if self._has_large_quota else EARLIER_ROUTINE_BYTES_MAX):
                if not self._has_warned_of_quota:
                    log.warning(
                        "the space for tombstones of matches and registrations is full: "
                        "a restore loses those made after its backup, so make backups more often"
                    )
                self._has_warned_of_quota = True
                return
            yield encrypted

    async def replay_in(self, predecessor: str, data: PatientDataStores) -> None:
        """Carry out a predecessor's tombstones in its backup, before that is imported."""
        eraser = _Eraser(data, self._context.custodian.encryption_secrets)
        encrypted = await self.exchange.fetch(predecessor)
        await in_thread(eraser.merge, encrypted)
        tombstones = await in_thread(eraser.unfinished, encrypted)
        for each in tombstones.items():
            await eraser.remove(*each)
        await eraser.redact_search_log(tombstones)

    def announce_changes_soon(self) -> None:
        """Have the other members keep the new matches, MRN moves and protections."""
        self.enqueue(_CHANGES)

    def replay_soon(self) -> None:
        """Have the tombstones compared with the store."""
        self.enqueue(_REPLAY)

    @override
    async def pending_jobs(self) -> Iterable[str]:
        """Return the replay: the custody store says which tombstones are done."""
        self._has_warned_of_quota = False
        return (_REPLAY,)

    @override
    async def work(self, keys: Sequence[str]) -> Iterable[str]:
        """Carry out all tombstones that are not done."""
        self._update_quota()
        if _CHANGES in keys and _REPLAY not in keys:
            try:
                async with self._removing:
                    made = await in_thread(self._store_changes)
            except VaultError:
                # Only a replay finds the changes again.
                self.replay_soon()
                raise
            self._unannounced += made
        if new := self._unannounced:
            self._unannounced = []
            await self.exchange.announce(new)
        if _REPLAY not in keys:
            return ()
        has_asked_all, failures = self.exchange.has_asked_all, dict[TombstoneKind, VaultError]()
        try:
            async with self._removing:
                made = await in_thread(self._merge)
                tombstones = await in_thread(self._eraser.unfinished, self._eraser.possible_erasures)
                for name, tombstone in [*tombstones.items()]:
                    try:
                        await self._eraser.remove(name, tombstone)
                    except VaultError as error:
                        failures[tombstones.pop(name).subject] = error
            # A damaged access log must not keep the names from clinicians.
            if has_asked_all and "names" not in failures:
                self._names.are_withheld = False
            await self._eraser.redact_search_log(tombstones)
            if made:
                await self.exchange.announce(made)
        except VaultError as error:
            failures["names"] = error
        if has_asked_all:
            self.replayed.set()
        for failure in failures.values():
            log.error("the node cannot finish forgetting a patient, and retries: %s", failure)
        return keys if failures else ()
