"""Imports the backups that ``caretrace vault adopt`` has left in the home, once this member is the successor.

Each step can be repeated, and replaces nothing that this member has. So after a crash the node just begins again.
"""

import logging
import re
import shutil
import sqlite3
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from typing_extensions import override

from caretrace.keys.did import is_did
from caretrace.keys.keyfile import public_key
from caretrace.protocol.codec import DecodeError
from caretrace.protocol.receipt import verify_receipt
from node.home import Home
from node.hospital.access_log.checkpoints import AccessLog
from node.hospital.access_log.entries import Seal, verify_checkpoint
from node.hospital.access_log.login_journal import decrypt_journal_entry, encrypt_journals
from node.hospital.backup.sets import OLD_KEY_FILE, TRADE, move_restored_access_log
from node.hospital.mail.mailer import MailStore
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import Worker
from node.hospital.messages.store import erase_messages_in
from node.hospital.people.demographics_store import DemographicsStore
from node.hospital.people.key_backups import WrappedKeyBackupStore
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.people.patient_erasure import PatientDataStores
from node.hospital.people.search_log import PatientSearchLog
from node.hospital.people.staff import StaffListError
from node.hospital.records.corrections.misfiled import link_related_records
from node.hospital.records.ingest.classification import RuledOutLabelStore
from node.hospital.records.ingest.registrations import current_record_id, load_pending_registrations
from node.hospital.records.ingest.uploads import copy_entered_in_error_mark, inherit_entered_in_error_mark
from node.hospital.records.release.delayed_release import inherit_clinician_release
from node.hospital.records.store.derivation_table import DerivationTable
from node.hospital.records.store.part_links import load_whole_part_links
from node.hospital.records.store.search_index import request_full_index_scan
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import BlobDamagedError, BlobNotFoundError, DataKeyDamagedError, VaultError
from node.hospital.vault.folder import PrivateFolder
from node.hospital.vault.line_files import APPENDING
from node.hospital.vault.small_files import move_restored_files
from node.hospital.vault.store import CustodyStore
from node.hospital.vault.store_files import StorePaths
from node.hospital.vault.table_rules import Components, Import, Merge, Merger, Rebuild, Stage, Step
from node.hospital.vault.tables import DECLARED
from node.hospital.vault.vault import Vault
from node.ledger.contracts.entries import MEMBER_KEYS, PREDECESSORS, RECORDS
from node.ledger.contracts.log_checkpoints import LOG_CHECKPOINTS
from node.ledger.contracts.record_state import holder_entries_of, load_holders, load_versions
from node.ledger.views.people import all_patients
from storage.sqlite import FileDamagedError

if TYPE_CHECKING:
    from node.runtime.wiring import NodeComponents

POLL_EVERY_S = 30.0
_KEY_OF_LOGIN = re.compile(r"\A[0-9a-f]{64}\Z")
_FAILURES = (VaultError, OSError, sqlite3.Error, FileDamagedError, DecodeError, StaffListError)

log = logging.getLogger("caretrace.custody")


class PredecessorBackupImporter(Worker[str]):
    """Imports the backups of members that this one succeeds.

    Attributes:
        warnings: by member, why its backup is not imported yet.
    """

    name = "adoptions"
    # The command that leaves a backup does not tell the node.
    rescan_s = POLL_EVERY_S
    # A ledger that is behind may lack erasures.
    needs_current_ledger = True

    def __init__(self, home: Home, components: "NodeComponents") -> None:
        """Read nothing but the names of the backups."""
        super().__init__(components.context)
        self._home = home
        self._parts = components
        self._known_predecessors = self._predecessors
        self.warnings: dict[str, str] = {}
        components.erasures.adopting = set(self._waiting())

    def on_members_changed(self) -> None:
        """Check at once whether this member has become a successor."""
        self._parts.erasures.adopting |= self._waiting().keys()
        self.rescan()

    @override
    async def pending_jobs(self) -> Iterable[str]:
        """Return the only job: checking the folder of adopted backups."""
        return ("backups",)

    @override
    async def work(self, keys: Sequence[str]) -> Iterable[str]:
        """Import pending backups. After a succession, make all workers scan for the jobs that came with it."""
        predecessors = self._predecessors
        if await self.import_backups() or predecessors != self._known_predecessors:
            for worker in self._parts.workers:
                worker.rescan()
        self._known_predecessors = predecessors
        return ()

    @property
    def _predecessors(self) -> tuple[str, ...]:
        return PREDECESSORS.get(self._parts.opened.ledger.state, self._parts.config.name)

    def _waiting(self) -> dict[str, list[Path]]:
        """Return the folders of each member's backups, the oldest first."""
        found: dict[str, list[Path]] = {}
        for path in sorted(self._home.adopted_folder.glob("[a-z]*.*Z")):
            found.setdefault(path.stem, []).append(path)
        return found

    async def import_backups(self) -> bool:
        """Import the newest backup of each predecessor. Return whether there was one."""
        waiting = self._waiting()
        is_changed = False
        self._parts.erasures.adopting = set(waiting)
        self.warnings = {member: self.warnings[member] for member in waiting if member in self.warnings}
        for member, (*older, newest) in waiting.items():
            try:
                if why := self._why_not(member, newest):
                    self.warnings[member] = f"the adopted backup of {member} {why}"
                    continue
                self.warnings[member] = f"the node is importing the backup of {member}: some records are still missing"
                with ExitStack() as stores:
                    await _Adoption(member, Home(newest), self._home, self._parts, stores).import_backup(older)
            except _FAILURES as error:
                self.warnings[member] = f"the backup of {member} cannot be imported, and the node retries: {error}"
                log.error("%s", self.warnings[member])
                continue
            log.info("the backup %s was imported", newest.name)
            del self.warnings[member]
            self._parts.erasures.adopting.discard(member)
            is_changed = True
        return is_changed

    def _why_not(self, member: str, folder: Path) -> str:
        key = (folder / OLD_KEY_FILE).read_bytes()
        custodian = self._parts.custodian
        owner = MEMBER_KEYS.get(self._parts.opened.ledger.state, key)
        # Attack: somebody encrypts a forged backup to this member's public key.
        if owner is None or (owner.member, owner.kind) != (member, "encryption"):
            return f"has keys that {member} never had: remove {folder}"
        if key not in map(partial(public_key, "encryption"), custodian.encryption_secrets):
            return "needs a restart of this node"
        if member not in self._predecessors:
            return f"waits for the vote; to open it: caretrace members propose succeed {member} {custodian.member}"
        return ""


class _Adoption:
    """One backup, unpacked as the home ``old``. Methods that are not ``async`` block on the disk."""

    def __init__(self, member: str, old: Home, home: Home, components: "NodeComponents", stores: ExitStack) -> None:
        self._member = member
        self._old = old
        self._home = home
        self._parts = components
        self._ledger = components.opened.ledger
        self._wall_ms = components.context.wall_ms
        self._stores = stores
        self._keys = self._keys_in(old.path)
        self._numbers = MrnIndex(self._keys)
        self._names = DemographicsStore(self._keys, self._numbers)
        self._notes = PatientSearchLog(old.logins_folder, components.custodian)
        self._mail = MailStore(old.mail_file, components.custodian, self._keys.store)
        custodian = replace(components.custodian, member=member)
        self._log = stores.enter_context(closing(AccessLog(old.access_log_folder, custodian, self._keys.store)))

    def _keys_in(self, folder: Path) -> DataKeyStore:
        custodian = self._parts.custodian
        store = self._stores.enter_context(closing(CustodyStore(StorePaths.unpacked_in(folder))))
        return DataKeyStore(store, custodian.encryption_key, custodian.encryption_secrets)

    async def import_backup(self, older: list[Path]) -> None:
        """Import and remove this backup. Discard the ``older`` ones, which may contain forgotten patients."""
        parts = self._parts
        await in_thread(move_restored_files, self._old.key_file.parent, *self._old.databases)
        await in_thread(move_restored_access_log, self._old.key_file.parent, self._old.access_log_folder)
        # First, so that nothing of a patient whom the predecessor has forgotten since this backup arrives here.
        data = PatientDataStores(
            self._keys, self._numbers, self._names, self._notes, self._forget_mail, self._log.forget
        )
        await parts.forgetting.replay_in(self._member, data)
        await in_thread(self._take_logins)
        for signed in await in_thread(WrappedKeyBackupStore(self._old.key_boxes_file, self._keys.store).lists):
            await parts.key_boxes.adopt(*signed)
        if (staff := self._old.staff_folder / self._member).exists():
            await parts.staff.adopt(staff.read_bytes())
        patients = await in_thread(self._patients, reads_only=True)
        # Access restrictions come before the data keys, because a record is served as soon as its key is here.
        renamed = partial(parts.patient_names.adopted_mrn, self._names, self._member)
        pending = {
            record
            for each in (await in_thread(load_pending_registrations, self._keys)).values()
            for record in each.records
        }
        merger = Merger(
            member=self._member,
            old=self._keys,
            own=parts.data_keys,
            state=self._ledger.state,
            patients=patients,
            mrns=await in_thread(self._names.list_mrns, patients, self._wall_ms()),
            records=await in_thread(self._inherited_records, pending),
            renamed=renamed,
            component=Components(*vars(parts).values(), *parts.workers),
        )
        await _merge_tables(merger, Stage.RESTRICTIONS)
        await parts.chart_holds.adopt(self._keys)
        await _merge_tables(merger, Stage.IDENTITIES)
        for patient in patients:
            if key := await in_thread(self._keys.find_label_key, patient):
                await parts.label_keys.adopt(patient, key)
            await parts.wholes.add(patient, set((await in_thread(load_whole_part_links, self._keys, patient)).all))
            await in_thread(self._take_derivations, patient)
        await _merge_tables(merger, Stage.CHARTS)
        for keys in (self._keys, *map(self._keys_in, older)):
            for record in await in_thread(_all_records, keys):
                await in_thread(self._take_record, keys, record, record in pending)
        await in_thread(self._keep_owed)
        await parts.stale_keys.check_all_keys()
        await in_thread(request_full_index_scan, parts.data_keys)
        await in_thread(parts.known.drop_indexes)
        await _merge_tables(merger, Stage.AFTER_DATA_KEYS)
        # The predecessor may have left work unfinished, and missed blocks after its backup.
        parts.wholes.enqueue(*patients)
        parts.patient_transfers.enqueue(*patients)
        await parts.mailer.subscriptions.adopt(self._mail)
        await parts.messages.store.adopt(self._keys)
        await in_thread(self._take_log)
        await in_thread(self._take_goods)
        # The facts in the backup are digests under another key. Read them again before erasures destroy any content.
        await parts.known.read_all(partial(link_related_records, parts.known, parts.wholes))
        self._stores.close()
        for folder in (*older, self._old.path):
            # Renamed first, so that half a backup is never taken for a whole one.
            gone = folder.with_name(f".{folder.stem}.done")
            await in_thread(partial(shutil.rmtree, gone, ignore_errors=True))
            await in_thread(shutil.rmtree, folder.rename(gone))

    async def _forget_mail(self, person: bytes) -> bool:
        await in_thread(erase_messages_in, self._keys, person)
        return await in_thread(self._mail.forget, person)

    def _patients(self) -> list[bytes]:
        return [did for did, _ in all_patients(self._ledger)]

    def _inherited_records(self, pending: set[bytes]) -> list[bytes]:
        state = self._ledger.state

        def is_inherited(record: bytes) -> bool:
            if (entry := RECORDS.get(state, record)) is None:
                return record in pending
            holders = holder_entries_of(state, load_holders(state, record, entry), self._parts.config.name)
            return any(holder.destroyed_ms is None for holder in holders)

        return [*filter(is_inherited, _all_records(self._keys))]

    def _take_record(self, keys: DataKeyStore, record: bytes, is_pending: bool) -> None:
        """Import a record that this member holds now, or must register. Otherwise remove its ciphertext."""
        own = self._parts.data_keys
        state = self._ledger.state
        entry = RECORDS.get(state, record)
        holders = holder_entries_of(state, load_holders(state, record, entry), self._parts.config.name) if entry else ()
        try:
            adopted = keys.get(record)
        except DataKeyDamagedError as error:
            log.error("the backup of %s has a damaged key: %s", self._member, error)
            return
        kept = None
        with suppress(BlobNotFoundError, DataKeyDamagedError):
            # A record that was ingested again since this backup has its ciphertext under another id.
            kept = own.get(record if entry else current_record_id(own, current_record_id(self._keys, record)))
        is_held = any(holder.destroyed_ms is None for holder in holders)
        if keys is self._keys and (is_held or (is_pending and entry is None)):
            inherit_clinician_release(own, keys, record)
            copy_entered_in_error_mark(keys, record, record, to=own)
            inherit_entered_in_error_mark(own, keys, load_versions(state, record), record)
            topics = RuledOutLabelStore(self._ledger, own)
            topics.keep(record, (*topics.find(record), *RuledOutLabelStore(self._ledger, keys).find(record)))
            if kept is None:
                self._take_ciphertext(keys, adopted.blob)
                own.keep(record, kept := adopted)
        if kept is None or kept.blob != adopted.blob:
            self._parts.vault.remove(adopted.blob)
        keys.destroy(record)

    def _take_derivations(self, patient: bytes) -> None:
        DerivationTable(self._parts.data_keys).adopt_chart(DerivationTable(self._keys), self._ledger.state, patient)

    def _take_ciphertext(self, keys: DataKeyStore, blob: bytes) -> None:
        """Copy a ciphertext that is stored as a database row. The command has copied those stored as files."""
        vault = self._parts.vault
        if (source := Vault(vault.files, keys.store)).is_row(blob):
            try:
                vault.copy_from(source, blob, source.size_bytes(blob))
            except BlobDamagedError as error:
                log.error("the backup of %s has a damaged record: %s", self._member, error)

    def _keep_owed(self) -> None:
        """Take over the registrations of records that the predecessor had accepted."""
        for key, pending in load_pending_registrations(self._keys).items():
            if self._parts.data_keys.has(pending.records[0]) and not RECORDS.get(
                self._ledger.state, pending.records[0]
            ):
                self._parts.uploads.registrations.store(pending, key)

    def _take_logins(self) -> None:
        """Import the keys held for staff, the proofs of logins, and the search log."""
        custodian = self._parts.custodian
        notes = self._notes.files()
        encrypt_journals(self._old.logins_folder, custodian.encryption_key)
        for path in sorted(self._old.logins_folder.glob("*")):
            self._home.logins_folder.mkdir(mode=0o700, exist_ok=True)
            folder = PrivateFolder.open_read_only(self._home.logins_folder)
            if not _KEY_OF_LOGIN.match(path.name):
                # A re-encrypted entry has different bytes.
                identity: Callable[[bytes], object] = partial(
                    decrypt_journal_entry, encryption_secrets=custodian.encryption_secrets
                )
                identity = self._notes.identity if path in notes else identity
                own = folder.path / path.name
                known = {*map(identity, own.read_bytes().splitlines() if own.exists() else ())}
                new = [line for line in path.read_bytes().splitlines() if identity(line) not in known]
                with APPENDING:
                    folder.add_lines(path.name, new)
            elif not (folder.path / path.name).exists():
                folder.write(path.name, path.read_bytes())

    def _take_log(self) -> None:
        """Verify the old access log against its checkpoints. Add its entries to this member's log, for new ones."""
        parts = self._parts
        member = self._member
        old = self._log
        if not self._old.access_log_folder.exists():
            return

        def verify(checkpoint: Seal) -> int:
            return verify_checkpoint(
                member, checkpoint, lambda each: verify_receipt(each, parts.genesis, self._ledger.epochs)
            )

        def renamed(patient: str) -> str:
            if "|" in patient:
                return parts.patient_names.adopted_mrn(self._names, member, patient)
            return patient if is_did(patient) else f"{member}:{patient}"

        newest = LOG_CHECKPOINTS.get(self._ledger.state, member)
        for checkpoint, why in old.inspect(newest.number + 1 if newest else 0, verify, lambda *_: None).changed.items():
            log.error("the adopted access log of %s does not match its checkpoint %d: %s", member, checkpoint, why)
        parts.own_log.adopt(old, member, renamed, self._wall_ms())
        parts.own_log.adopt_findings(old, member, renamed)

    def _take_goods(self) -> None:
        parts = self._parts
        folder = self._old.path / TRADE
        if folder.exists() and parts.trade_problem:
            raise VaultError(parts.trade_problem)
        for store, name in ((parts.trade.stock_store, "book.db"), (parts.capture.store, "events.db")):
            if (folder / name).exists():
                store.adopt(folder / name)


def _all_records(keys: DataKeyStore) -> set[bytes]:
    return {*keys.records(), *keys.pending()}


async def _merge_tables(merger: Merger, stage: Stage) -> None:
    """Import the declared tables of one stage."""
    done = set[Step]()
    for table in [*DECLARED.values()]:
        rule = table.at_merger
        if isinstance(rule, Merge) and rule.stage == stage:
            await in_thread(table.merge, rule, merger)
        elif isinstance(rule, Import | Rebuild) and rule.stage == stage and rule.run and rule.run not in done:
            done.add(rule.run)
            # An async function only makes its coroutine in the thread.
            if coroutine := await in_thread(rule.run, merger):
                await coroutine
