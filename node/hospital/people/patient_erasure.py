"""Erases patients' identifying data, so that no restore or merger brings it back (docs/security/personal-data.md).

``patient forget`` first writes a tombstone, which the other members and the backup folder keep. A row of the custody
store says that it was applied. An older backup lacks this row, so the tombstone is applied again there. Elsewhere it is
not: a patient who has returned since keeps their new name.

Objections to an unclaimed chart and the EHR's protections are tombstones too, and so are their ends. They need no such
row: the later wins. Nor does a possible match, which only adds a restriction. A moved MRN leaves a tombstone so that no
restore gives it back to the wrong chart.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Literal, NamedTuple, override

import msgspec
import trio
from msgspec.structs import replace

from caretrace.keys.did import encode_did
from node.formats.fhir.mrn import normalise_mrn
from node.formats.fhir.patient_matching import Demographics, name_edit_distance
from node.hospital.member.context import MemberContext
from node.hospital.member.hooks import RequiredHook
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import Worker
from node.hospital.people.demographics_store import DemographicsStore
from node.hospital.people.identity_rules import normalise_identifier
from node.hospital.people.linked_charts import ChartRelationStore
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.people.protections import PatientProtections
from node.hospital.people.search_log import PatientSearchLog, SearchLogEntry
from node.hospital.people.tombstone import Tombstone, TombstoneCipher, TombstoneKind
from node.hospital.people.tombstone_effects import TombstoneEffects, match_tombstone
from node.hospital.people.tombstone_exchange import MEMBER_BYTES_MAX, TombstoneExchange
from node.hospital.people.tombstone_replay import TombstoneReplay
from node.hospital.people.unclaimed import ChartOptOutStore
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import DataKeyDamagedError, RowDamagedError, VaultError
from node.hospital.vault.table_rules import Components, Drop, ForgottenPatient, Keep, Key
from node.hospital.vault.tables import Table, erase_in_all_tables
from node.hospital.vault.tombstones import TombstoneFile, tombstone_id
from storage.journal import waiting_at_end

NOTES_WAIT_S = 3.0
"""How long a request works on the search log. The rest is done in the background."""
ROUTINE_BYTES_MAX = MEMBER_BYTES_MAX * 3 // 4
"""Above this, matches and registrations get no tombstone, so that the other members have space for erasures."""
_FEW_TOMBSTONES = 20
"""If more are missing, the file may be lost. The members are asked first, because duplicates would fill the quota."""
_NUMBERS_MAX = 5
_UNDECRYPTABLE = "%d tombstones cannot be decrypted with this home's keys, and are not applied"
_REDACTION_MS = 3600 * 1000
"""A backup that follows an erasure by less than this may have a search log that was not redacted yet."""
_DAY_MS = 24 * 3600 * 1000
# The worker's jobs. Each makes and announces the tombstones of new changes. A replay first applies the new and the
# unfinished tombstones. A sweep also checks some old tombstones and rows again.
_REPLAY = "replay"
_CHANGES = "changes"
_SWEEP = "sweep"


log = logging.getLogger("caretrace.custody")


class _Progress(msgspec.Struct, frozen=True):
    """How far a tombstone was carried out. Until the end, ``people`` has the names to look for in the search log.

    ``is_marked``: the MRNs are marked, so that the EHR does not bring the name back. Release 0.6.0 did not do that.
    """

    # ``begun``: the names are noted here. ``removed``: only the search log is left. ``done``: that is redacted too.
    step: Literal["begun", "removed", "done"]
    people: tuple[Demographics, ...] = ()
    is_marked: bool = False


_PROGRESS = Table(
    "forgot",
    Key[bytes]("tombstone"),
    _Progress,
    content="how far a tombstone is carried out",
    on_damage="fail",
    at_merger=Drop("the tombstones are carried out in the backup first"),
    at_forget=Keep("it loses the name when the erasure is done"),
    after_restore="peers",
)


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


def _erasures_among(tombstones: Mapping[bytes, Tombstone | None]) -> dict[bytes, Tombstone]:
    return {name: each for name, each in tombstones.items() if each and each.is_erasure}


class _Eraser:
    """Carries out the erasures of one member in one home. Each step can be repeated."""

    def __init__(self, data: PatientDataStores) -> None:
        self._data = data
        self._progress = _PROGRESS.open(data.data_keys)
        self._protections = PatientProtections(data.data_keys)

    def unfinished(self, erasures: Mapping[bytes, Tombstone]) -> dict[bytes, Tombstone]:
        """Return, by id, those erasures that are not done here."""
        return {name: each for name, each in erasures.items() if not self._is_done(name)}

    def _is_done(self, name: bytes) -> bool:
        try:
            return bool((step := self._progress.get(name)) and step.is_marked)
        except RowDamagedError, DataKeyDamagedError:
            # ``remove`` then fails for this erasure alone.
            return False

    async def remove(self, name: bytes, tombstone: Tombstone) -> int:
        """Remove everything but the search log's entries. Return how many addresses or ids there were."""
        data = self._data
        # A tombstone's ``subject`` is ``names`` for the demographics, or ``log`` for the ids in the access log.
        found = 0
        mrns = await in_thread(data.names.mrns_to_forget, tombstone.did, tombstone.numbers)
        if tombstone.subject == "names":
            await in_thread(self._protections.mark_forgotten, mrns)
        if (progress := await in_thread(self._progress.get, name)) is None:
            people = await in_thread(data.names.stored, mrns) if tombstone.subject == "names" else []
            await in_thread(self._progress.put, name, progress := _Progress("begun", tuple(people)))
        if progress.step == "begun":
            if tombstone.subject == "log":
                found = await in_thread(data.forget_in_log, tombstone.ids)
            else:
                found = await data.forget_mail(tombstone.did) if tombstone.did else 0
                patient = ForgottenPatient(data.data_keys, tombstone.did, mrns, Components(*data))
                await in_thread(erase_in_all_tables, patient)
            await in_thread(self._progress.put, name, replace(progress, step="removed"))
        return found

    async def redact_search_log(self, tombstones: dict[bytes, Tombstone]) -> None:
        """Remove the patients from the search log, in one pass, and finish their tombstones."""
        if not tombstones:
            return
        progress = await in_thread(lambda: [self._progress.get(name) for name in tombstones])
        redactions = [
            (each, step.people if step else ()) for each, step in zip(tombstones.values(), progress, strict=True)
        ]
        for path in await in_thread(self._data.search_log.files):
            await in_thread(self._data.search_log.rewrite, path, partial(_without, redactions))
        await in_thread(self._finish, tombstones)

    def redact_restored_files(self, load_erasures: Callable[[], Collection[Tombstone]], *, is_final: bool) -> None:
        """Repeat all erasures in the days of the search log that were restored alone. This blocks."""
        search_log = self._data.search_log
        restored = search_log.restored_files()
        erasures = load_erasures() if restored else ()
        for path, backup_ms in restored.items():
            redactions = [
                (each, None if each.subject == "names" and each.time_ms > backup_ms - _REDACTION_MS else ())
                for each in erasures
            ]
            search_log.rewrite(path, partial(_without, redactions))
            if is_final:
                search_log.mark_redacted(path)

    def _finish(self, names: Iterable[bytes]) -> None:
        with self._progress.transaction():
            for name in names:
                self._progress.erase(name)
                self._progress.put(name, _Progress("done", is_marked=True))


def _without(
    redactions: Sequence[tuple[Tombstone, Sequence[Demographics] | None]], entry: SearchLogEntry
) -> SearchLogEntry:
    """Return a search log entry without the erased data. It still says who has searched, and when.

    Each erasure comes with the patient's names; with None if they are destroyed, and any name may be theirs.
    """
    for tombstone, people in redactions:
        if entry.time_ms > tombstone.time_ms:
            continue
        ids = tombstone.ids
        is_typed = bool(entry.number) and normalise_mrn(entry.number) in map(normalise_mrn, tombstone.numbers)
        # A search with a wrong birth date has found nobody, and still has the name.
        is_named = bool(entry.name) and (
            people is None or any(name_edit_distance(entry.name, each) is not None for each in people)
        )
        national_ids = {normalise_identifier(each.national_id) for each in people or ()} - {""}
        is_national = normalise_identifier(entry.number) in national_ids
        if ids & {entry.patient, *entry.found} or ((is_typed or is_named or is_national) and not entry.found):
            # The MRNs stay. Any other number may be the patient's national identifier.
            entry = replace(entry, name="", birth_date="", number=entry.number if is_typed else "", forgotten=True)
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
        on_replay: called after tombstones were applied, which may have brought matches back.
    """

    name = "forgetting"
    rescan_s = 600.0

    on_objection = RequiredHook[Callable[[Sequence[str]], Awaitable[None]]]()

    def __init__(
        self, context: MemberContext, tombstone_file: TombstoneFile, data: PatientDataStores, *, is_restored: bool
    ) -> None:
        """If the home ``is_restored`` from a backup, no name is served until the other members were asked."""
        super().__init__(context)
        self._tombstone_file = tombstone_file
        self._names = data.names
        # Attack: somebody has a replaced encryption key, and makes tombstones with it.
        self._cipher = TombstoneCipher(data.data_keys, context.custodian.encryption_secrets[:1])
        self._eraser = _Eraser(data)
        self._relations = ChartRelationStore(data.data_keys)
        self._objections = ChartOptOutStore(data.data_keys)
        self._replay = TombstoneReplay(context.member, tombstone_file, self._cipher, data.data_keys, data.mrn_index)
        self._removing = trio.Lock()
        self._unannounced: list[bytes] = []
        self._warned_on_day: dict[str, int] = {}
        self.replayed = trio.Event()
        self.on_replay: Callable[[], None] = lambda: None
        data.names.are_withheld = is_restored
        data.mrn_index.on_move = self.announce_changes_soon
        self.exchange = TombstoneExchange(
            context, tombstone_file, lambda each: bool(self._cipher.decrypt(each)), self.replay_soon
        )

    async def forget(self, subject: TombstoneKind, did: bytes, mrns: Sequence[str]) -> PatientErasureResult:
        """Erase a patient's demographics, or their ids in the access log.

        Raises:
            VaultError: a disk is full or missing. If the tombstone is stored, the node finishes the work later.
        """
        now_ms = self._context.wall_ms()
        starts = range(0, len(mrns) or 1, _NUMBERS_MAX)
        made = [Tombstone(subject, now_ms, did, tuple(mrns[at : at + _NUMBERS_MAX])) for at in starts]
        encrypted = await in_thread(lambda: [*map(self._cipher.encrypt, made)])
        tombstones = dict(zip(map(tombstone_id, encrypted), made, strict=True))
        are_notes_done = False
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
        new = [Tombstone(subject, self._context.wall_ms(), b"", (each,), by, origin) for each in mrns]
        try:
            async with self._removing:
                made = await in_thread(self._store_objections, mrns, new)
        except VaultError:
            self.replay_soon()
            raise
        if is_withdrawn and not origin:
            await in_thread(self._objections.end_inherited, mrns)
            self.announce_changes_soon()
        await self.on_objection(mrns)
        return await self.exchange.announce(made)

    def _store_objections(self, mrns: Sequence[str], new: Sequence[Tombstone]) -> list[bytes]:
        self._replay.catch_up()
        history = self._replay.history(new)
        missing = {*self._replay.effects.stored_objections(mrns)} - history
        # The later one wins, also if the clock was set back.
        earliest_ms = max((each.time_ms + 1 for each in history | missing), default=0)
        return self._store_and_apply(
            [*missing, *(replace(each, time_ms=max(each.time_ms, earliest_ms)) for each in new)]
        )

    async def record_possible_match(self, chart: bytes, other: bytes) -> None:
        """Have the other members keep that a chart is under another one's exclusions. This reads no other tombstone."""
        await self._store_and_announce(match_tombstone(chart, other))

    async def record_registration(self, chart: bytes, mrn: str) -> None:
        """Have the other members keep a new chart's MRN. It is written as a move."""
        await self._store_and_announce(Tombstone("move", self._context.wall_ms(), chart, (mrn,), "", encode_did(chart)))

    async def record_journal_mark(self, time_ms: int) -> None:
        """Have the other members keep that this node's journal has fallen behind."""

        def store() -> list[bytes]:
            with waiting_at_end() as waits:
                made = self._store([Tombstone("behind", time_ms, b"", ())])
                waits.clear()
            return made

        # Not ``in_thread``: all its threads may be waiting for this mark.
        await self.exchange.announce(await trio.to_thread.run_sync(store))

    async def journal_marks(self) -> list[int]:
        """Return the times of these marks, with those that the members have returned so far."""
        async with self._removing:
            await in_thread(self._replay.catch_up)
            return [each.time_ms for each in await in_thread(self._replay.history, [Tombstone("behind", 0, b"", ())])]

    async def _store_and_announce(self, tombstone: Tombstone) -> None:
        made = await in_thread(self._store, [tombstone])
        self._unannounced += made
        self.enqueue(_CHANGES)

    def _store_and_apply(self, tombstones: Sequence[Tombstone]) -> list[bytes]:
        if made := self._store(tombstones):
            self._replay.catch_up()
        return made

    def _store(self, tombstones: Sequence[Tombstone]) -> list[bytes]:
        encrypted = [self._cipher.encrypt(each) for each in tombstones if not each.is_routine]
        if routine := [each for each in tombstones if each.is_routine]:
            encrypted += self._encrypt_within_quota(routine)
        self._tombstone_file.add(self._context.member, encrypted)
        return encrypted

    def _encrypt_within_quota(self, routine: Iterable[Tombstone]) -> Iterator[bytes]:
        size_bytes = self._tombstone_file.size_bytes(self._context.member)
        for encrypted in map(self._cipher.encrypt, routine):
            size_bytes += len(encrypted)
            if size_bytes > ROUTINE_BYTES_MAX:
                self._warn_daily(
                    "the space for tombstones of matches and registrations is full: "
                    "a restore loses those made after its backup, so make backups more often"
                )
                return
            yield encrypted

    def _warn_daily(self, message: str, *values: object) -> None:
        if self._warned_on_day.get(message) != (day := self._context.wall_ms() // _DAY_MS):
            self._warned_on_day[message] = day
            log.warning(message, *values)

    async def replay_in(self, predecessor: str, data: PatientDataStores) -> None:
        """Carry out a predecessor's tombstones in its backup, before that is imported."""
        eraser = _Eraser(data)
        cipher = TombstoneCipher(data.data_keys, self._context.custodian.encryption_secrets)
        encrypted = await self.exchange.fetch(predecessor)
        decrypted = await in_thread(lambda: {tombstone_id(each): cipher.decrypt(each) for each in encrypted})
        if count := [*decrypted.values()].count(None):
            log.warning(_UNDECRYPTABLE, count)
        effects = TombstoneEffects(data.data_keys, data.mrn_index)
        blocked = await in_thread(effects.apply, filter(None, decrypted.values()))
        # The import would skip a damaged objection, and take in an MRN under the wrong chart.
        # The keys are those of ``Tombstone.history_key``.
        if any(key.startswith(("objection", "move")) for key in blocked):
            raise RowDamagedError("a damaged row blocks an objection or the move of an MRN")
        tombstones = await in_thread(eraser.unfinished, _erasures_among(decrypted))
        for each in tombstones.items():
            await eraser.remove(*each)
        await eraser.redact_search_log(tombstones)
        await in_thread(partial(eraser.redact_restored_files, _erasures_among(decrypted).values, is_final=True))

    def announce_changes_soon(self) -> None:
        """Have the other members keep the new matches, MRN moves and protections."""
        self.enqueue(_CHANGES)

    def replay_soon(self) -> None:
        """Have the new and the unfinished tombstones applied."""
        self.enqueue(_REPLAY)

    @override
    async def pending_jobs(self) -> Iterable[str]:
        """Return the replay, and the background check unless it would delay a start."""
        return (_REPLAY, _SWEEP) if self.replayed.is_set() else (_REPLAY,)

    @override
    async def work(self, keys: Sequence[str]) -> Iterable[str]:
        """Carry out the tombstones that are not done, and then make the missing ones."""
        has_asked_all = self.exchange.has_asked_all
        is_replayed = _REPLAY not in keys or await self._replay_unfinished(sweeps=_SWEEP in keys)
        if _REPLAY in keys:
            self.on_replay()
        if has_asked_all and _REPLAY in keys:
            self.replayed.set()
        await self._announce()
        changes = self._replay.needed_by_new_rows()
        while (needed := await in_thread(partial(next, changes, None))) is not None:
            # Long work must not delay the replay that follows the members' answers.
            if len(needed) > _FEW_TOMBSTONES and not self.replayed.is_set():
                break
            await self._make_missing(needed)
        if _SWEEP in keys:
            await self._make_missing(await in_thread(self._replay.needed_by_swept_rows))
            await in_thread(self._relations.check_indexes)
        if _REPLAY in keys and self.replayed.is_set():
            indexing = self._relations.update_indexes()
            while await in_thread(partial(next, indexing, False)):
                await self._announce()
        return () if is_replayed else (_REPLAY,)

    async def _announce(self) -> None:
        if new := self._unannounced:
            self._unannounced = []
            await self.exchange.announce(new)

    async def _make_missing(self, needed: Sequence[Tombstone]) -> None:
        async with self._removing:
            missing = await in_thread(self._replay.missing_among, needed)
        if len(missing) > _FEW_TOMBSTONES:
            await self.exchange.compare_with_all()
        async with self._removing:
            made = await in_thread(lambda: self._store_and_apply(self._replay.missing_among(missing)))
        self._unannounced += made
        await self._announce()

    async def _replay_unfinished(self, *, sweeps: bool) -> bool:
        """Apply the new and the unfinished tombstones. Return False if that must be retried soon."""
        has_asked_all = self.exchange.has_asked_all
        failures = dict[TombstoneKind, VaultError]()
        try:
            async with self._removing:
                unfinished = await in_thread(partial(self._replay.catch_up, retries=True, sweeps=sweeps))
                erasures = _erasures_among(unfinished)
                due = await in_thread(self._eraser.unfinished, erasures)
                for name, tombstone in [*due.items()]:
                    try:
                        await self._eraser.remove(name, tombstone)
                    except VaultError as error:
                        failures[tombstone.subject] = error
                        del due[name], erasures[name]
            if count := [*unfinished.values()].count(None):
                self._warn_daily(_UNDECRYPTABLE, count)
            if blocked := [each for each in unfinished.values() if each and not each.is_erasure]:
                self._warn_daily("damaged rows block %d tombstones; see caretrace vault verify", len(blocked))
            # Other damaged rows keep their own chart closed. This one leaves an MRN with the wrong chart.
            if any(each.subject == "move" and not each.is_routine for each in blocked):
                failures["names"] = RowDamagedError("a damaged row blocks the move of an MRN")
            # A damaged access log must not keep the names from clinicians.
            if has_asked_all and "names" not in failures:
                self._names.are_withheld = False
            await self._eraser.redact_search_log(due)
            await in_thread(
                partial(self._eraser.redact_restored_files, self._replay.all_erasures, is_final=has_asked_all)
            )
            if erasures:
                async with self._removing:
                    await in_thread(partial(self._replay.catch_up, erased=erasures))
        except VaultError as error:
            failures["names"] = error
        for failure in failures.values():
            log.error("the node cannot finish forgetting a patient, and retries: %s", failure)
        return not failures
