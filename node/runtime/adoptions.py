"""Imports the backups that ``caretrace vault adopt`` has left in the home, once this member is the successor.

In a *merger*, the members vote that one hospital (the *successor*) takes over another (its *predecessor*). The ledger
then gives the successor the duties, but the data is only in the predecessor's backup. The command unpacks that into
``adopted/MEMBER.SET``. Here it is opened as the home ``old``, and merged into the running node's ``own`` data. The
import waits for the vote and for a current ledger. The ledger must also confirm that the backup's key was the
predecessor's.

The order matters:

1. The predecessor's *tombstones* list the patients whom it has forgotten. Their data is erased from the backup first,
   so that none of them returns.
2. Logins, patients' key backups and the staff list are imported.
3. The store's tables are merged by ``Stage``, each as its declaration says (``at_merger``). Restrictions such as
   opt-outs come before the data keys, because a record can be served as soon as its key is here.
4. Mail addresses, the access log and goods follow. Then the backup is removed.

Each step can be repeated, and replaces nothing that this member has. So after a crash the node just begins again. Until
the import is done, the node answers no erasure request for that predecessor (``adopting``), because the backup may
still have the key.

Example: north succeeds south, with south's backup of Monday. On Tuesday, south erased one record. The ledger says so,
and the record is not *inherited*: north does not import its key, and removes its ciphertext.
"""

import logging
import re
import shutil
import sqlite3
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import cached_property, partial
from inspect import iscoroutinefunction
from pathlib import Path
from typing import NamedTuple, override

from caretrace.keys.did import is_did
from caretrace.keys.keyfile import public_key
from caretrace.paths import exists, glob
from caretrace.protocol.codec import DecodeError
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.receipt import verify_receipt
from node.hospital.access_log.checkpoints import AccessLog
from node.hospital.access_log.entries import Seal, verify_checkpoint
from node.hospital.access_log.login_journal import decrypt_journal_entry, encrypt_journals
from node.hospital.backup.sets import OLD_KEY_FILE, TRADE, move_restored_access_log
from node.hospital.mail.mailer import Mailer, MailStore
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import Worker
from node.hospital.people import given_names  # noqa: F401  It only declares a table.
from node.hospital.people.demographics_store import DemographicsStore
from node.hospital.people.key_backups import KeyBackupService, WrappedKeyBackupStore
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.people.patient_erasure import PatientDataStores, PatientErasureService
from node.hospital.people.search_log import PatientSearchLog
from node.hospital.people.staff import StaffListError, StaffListService
from node.hospital.records.corrections.misfiled import link_related_records
from node.hospital.records.ingest.fact_store import DeduplicationFactStore
from node.hospital.records.ingest.registrations import current_record_id, load_pending_registrations
from node.hospital.records.labels.patient_transfers import PatientTransferWorker
from node.hospital.records.store.erasure import RecordErasureWorker
from node.hospital.records.store.held_records import WholePartLinkService
from node.hospital.records.store.maintenance import ErasedRecordKeyCleaner
from node.hospital.records.store.search_index import request_full_index_scan
from node.hospital.supply_chain.epcis.capture import CaptureService
from node.hospital.supply_chain.wiring import SupplyChainComponents
from node.hospital.vault import key_tables  # noqa: F401  It only declares tables.
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import BlobDamagedError, BlobNotFoundError, DataKeyDamagedError, VaultError
from node.hospital.vault.folder import PrivateFolder
from node.hospital.vault.line_files import APPENDING
from node.hospital.vault.small_files import move_restored_files
from node.hospital.vault.store import CustodyStore
from node.hospital.vault.store_files import StorePaths
from node.hospital.vault.table_rules import Components, Import, Merge, Merger, Rebuild, Stage, Step
from node.hospital.vault.tables import DECLARED, TypedDeclaration
from node.hospital.vault.vault import Vault
from node.ledger.contracts.entries import MEMBER_KEYS, PREDECESSORS, RECORDS
from node.ledger.contracts.log_checkpoints import LOG_CHECKPOINTS
from node.ledger.contracts.record_state import holder_entries_of, load_holders
from node.ledger.views.people import all_patients
from node.settings.home import Home
from storage.journal import report_unrecorded_change
from storage.sqlite import FileDamagedError

POLL_EVERY_S = 30.0
_KEY_OF_LOGIN = re.compile(r"\A[0-9a-f]{64}\Z")
_FAILURES = (VaultError, OSError, sqlite3.Error, FileDamagedError, DecodeError, StaffListError)

log = logging.getLogger("caretrace.custody")


class Successor(NamedTuple):
    """The node that imports a backup.

    Attributes:
        trade_problem: why its files of goods cannot be used; usually empty.
        list_components: returns its components and workers, once all are wired. Each table finds its owner there.
    """

    home: Home
    context: MemberContext
    genesis: Genesis
    erasures: RecordErasureWorker
    trade_problem: str
    list_components: Callable[[], Components]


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

    def __init__(self, successor: Successor) -> None:
        """Read nothing but the names of the backups."""
        super().__init__(successor.context)
        self._home = successor.home
        self._successor = successor
        self._known_predecessors = self._predecessors
        self.warnings: dict[str, str] = {}
        successor.erasures.adopting = set(self._waiting())

    def on_members_changed(self) -> None:
        """Check at once whether this member has become a successor."""
        self._successor.erasures.adopting |= self._waiting().keys()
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
            for component in self._successor.list_components():
                if isinstance(component, Worker):
                    component.rescan()
        self._known_predecessors = predecessors
        return ()

    @property
    def _predecessors(self) -> tuple[str, ...]:
        return PREDECESSORS.get(self._context.state, self._context.member)

    def _waiting(self) -> dict[str, list[Path]]:
        """Return the folders of each member's backups, the oldest first."""
        found: dict[str, list[Path]] = {}
        # MEMBER.SET, where SET is a time in UTC. A folder that is half unpacked or half removed begins with a dot.
        for path in sorted(glob(self._home.adopted_folder, "[a-z]*.*Z")):
            found.setdefault(path.stem, []).append(path)
        return found

    async def import_backups(self) -> bool:
        """Import the newest backup of each predecessor. Return whether there was one."""
        waiting = self._waiting()
        is_changed = False
        self._successor.erasures.adopting = set(waiting)
        self.warnings = {member: self.warnings[member] for member in waiting if member in self.warnings}
        for member, (*older, newest) in waiting.items():
            try:
                if why := self._why_not(member, newest):
                    self.warnings[member] = f"the adopted backup of {member} {why}"
                    continue
                self.warnings[member] = f"the node is importing the backup of {member}: some records are still missing"
                with ExitStack() as stores:
                    await _Adoption(member, Home(newest), self._successor, stores).import_backup(older)
            except _FAILURES as error:
                self.warnings[member] = f"the backup of {member} cannot be imported, and the node retries: {error}"
                log.error("%s", self.warnings[member])
                continue
            log.info("the backup %s was imported", newest.name)
            del self.warnings[member]
            self._successor.erasures.adopting.discard(member)
            is_changed = True
        return is_changed

    def _why_not(self, member: str, folder: Path) -> str:
        key = (folder / OLD_KEY_FILE).read_bytes()
        custodian = self._context.custodian
        owner = MEMBER_KEYS.get(self._context.state, key)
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

    def __init__(self, member: str, old: Home, successor: Successor, stores: ExitStack) -> None:
        self._member = member
        self._old = old
        self._home = successor.home
        self._successor = successor
        self._context = context = successor.context
        self._component = successor.list_components()
        self._ledger = context.ledger
        self._wall_ms = context.wall_ms
        self._stores = stores
        self._keys = self._keys_in(old.path)
        self._numbers = MrnIndex(self._keys)
        self._names = DemographicsStore(self._keys, self._numbers)
        self._notes = PatientSearchLog(old.logins_folder, context.custodian)
        self._mail = MailStore(old.mail_file, context.custodian, self._keys.store)
        custodian = replace(context.custodian, member=member)
        self._log = stores.enter_context(closing(AccessLog(old.access_log_folder, custodian, self._keys.store)))

    def _keys_in(self, folder: Path) -> DataKeyStore:
        custodian = self._context.custodian
        store = self._stores.enter_context(closing(CustodyStore(StorePaths.unpacked_in(folder))))
        return DataKeyStore(store, custodian.encryption_key, custodian.encryption_secrets)

    async def import_backup(self, older: list[Path]) -> None:
        """Import and remove this backup. Discard the ``older`` ones, which may contain forgotten patients."""
        await in_thread(move_restored_files, self._old.key_file.parent, *self._old.databases)
        await in_thread(move_restored_access_log, self._old.key_file.parent, self._old.access_log_folder)
        # First, so that nothing of a patient whom the predecessor has forgotten since this backup arrives here.
        data = PatientDataStores(
            self._keys, self._numbers, self._names, self._notes, self._forget_mail, self._log.forget
        )
        await self._component(PatientErasureService).replay_in(self._member, data)
        await self._take_accounts()
        merger = await in_thread(self._describe_merger, reads_only=True)
        for stage in Stage:
            if stage == Stage.DATA_KEYS:
                await self._take_records(merger, older)
            await _merge_tables(merger, stage)
        await self._rescan(merger.patients)
        await self._component(Mailer).subscriptions.adopt(self._mail)
        await in_thread(self._take_log)
        await in_thread(self._take_goods)
        # The facts in the backup are digests under another key. Read them again before erasures destroy any content.
        facts = self._component(DeduplicationFactStore)
        await facts.read_all(partial(link_related_records, facts, self._component(WholePartLinkService)))
        self._stores.close()
        # The command has copied the large records, beside the journal.
        await in_thread(report_unrecorded_change, self._old.path.parent, f"the backup of {self._member} was adopted")
        for folder in (*older, self._old.path):
            # Renamed first, so that half a backup is never taken for a whole one.
            gone = folder.with_name(f".{folder.stem}.done")
            await in_thread(partial(shutil.rmtree, gone, ignore_errors=True))
            await in_thread(shutil.rmtree, folder.rename(gone))

    async def _forget_mail(self, person: bytes) -> bool:
        return await in_thread(self._mail.forget, person)

    async def _take_accounts(self) -> None:
        await in_thread(self._take_logins)
        for signed in await in_thread(WrappedKeyBackupStore(self._old.key_boxes_file, self._keys.store).lists):
            await self._component(KeyBackupService).adopt(*signed)
        if exists(staff := self._old.staff_folder / self._member):
            await self._component(StaffListService).adopt(staff.read_bytes())

    def _describe_merger(self) -> Merger:
        patients = [did for did, _ in all_patients(self._ledger)]
        return Merger(
            member=self._member,
            old=self._keys,
            own=self._component(DataKeyStore),
            state=self._ledger.state,
            patients=patients,
            mrns=self._names.list_mrns(patients, self._wall_ms()),
            records=[*filter(self._is_inherited, _all_records(self._keys))],
            renamed=partial(self._component(DemographicsStore).adopted_mrn, self._names, self._member),
            component=self._component,
        )

    @cached_property
    def _unregistered(self) -> set[bytes]:
        return {record for each in load_pending_registrations(self._keys).values() for record in each.records}

    def _is_inherited(self, record: bytes) -> bool:
        """Tell whether this member holds a record now, or must register it."""
        state = self._ledger.state
        if (entry := RECORDS.get(state, record)) is None:
            return record in self._unregistered
        holders = holder_entries_of(state, load_holders(state, record, entry), self._context.member)
        return any(holder.destroyed_ms is None for holder in holders)

    async def _take_records(self, merger: Merger, older: list[Path]) -> None:
        for keys in (self._keys, *map(self._keys_in, older)):
            for record in await in_thread(_all_records, keys):
                await in_thread(self._take_record, keys, merger.own, record)

    async def _rescan(self, patients: Sequence[bytes]) -> None:
        """The predecessor has missed the blocks after its backup, and this member's indexes lack its records."""
        await self._component(ErasedRecordKeyCleaner).check_all_keys()
        await in_thread(request_full_index_scan, self._component(DataKeyStore))
        await in_thread(self._component(DeduplicationFactStore).drop_indexes)
        self._component(WholePartLinkService).enqueue(*patients)
        self._component(PatientTransferWorker).enqueue(*patients)

    def _take_record(self, keys: DataKeyStore, own: DataKeyStore, record: bytes) -> None:
        """Import a record that this member holds now, or must register. Otherwise remove its ciphertext."""
        entry = RECORDS.get(self._ledger.state, record)
        try:
            adopted = keys.get(record)
        except DataKeyDamagedError as error:
            log.error("the backup of %s has a damaged key: %s", self._member, error)
            return
        kept = None
        with suppress(BlobNotFoundError, DataKeyDamagedError):
            # A record that was ingested again since this backup has its ciphertext under another id.
            kept = own.get(record if entry else current_record_id(own, current_record_id(self._keys, record)))
        # Only the newest backup gives records. Of an older one, this removes the ciphertext that no key here names.
        if kept is None and keys is self._keys and self._is_inherited(record):
            self._take_ciphertext(keys, adopted.blob)
            own.keep(record, kept := adopted)
        if kept is None or kept.blob != adopted.blob:
            self._component(Vault).remove(adopted.blob)
        keys.destroy(record)

    def _take_ciphertext(self, keys: DataKeyStore, blob: bytes) -> None:
        """Copy a ciphertext that is stored as a database row. The command has copied those stored as files."""
        vault = self._component(Vault)
        if (source := Vault(vault.files, keys.store)).is_row(blob):
            try:
                vault.copy_from(source, blob, source.size_bytes(blob))
            except BlobDamagedError as error:
                log.error("the backup of %s has a damaged record: %s", self._member, error)

    def _take_logins(self) -> None:
        """Import the keys held for staff, the proofs of logins, and the search log."""
        custodian = self._context.custodian
        notes = self._notes.files()
        encrypt_journals(self._old.logins_folder, custodian.encryption_key)
        for path in sorted(glob(self._old.logins_folder, "*")):
            self._home.logins_folder.mkdir(mode=0o700, exist_ok=True)
            folder = PrivateFolder.open_read_only(self._home.logins_folder)
            if not _KEY_OF_LOGIN.match(path.name):
                # A re-encrypted entry has different bytes.
                identity: Callable[[bytes], object] = partial(
                    decrypt_journal_entry, encryption_secrets=custodian.encryption_secrets
                )
                identity = self._notes.identity if path in notes else identity
                own = folder.path / path.name
                known = {*map(identity, own.read_bytes().splitlines() if exists(own) else ())}
                new = [line for line in path.read_bytes().splitlines() if identity(line) not in known]
                with APPENDING:
                    folder.add_lines(path.name, new)
            elif not exists(folder.path / path.name):
                folder.write(path.name, path.read_bytes())

    def _take_log(self) -> None:
        """Verify the old access log against its checkpoints. Add its entries to this member's log, for new ones."""
        member = self._member
        old = self._log
        if not exists(self._old.access_log_folder):
            return

        def verify(checkpoint: Seal) -> int:
            return verify_checkpoint(
                member, checkpoint, lambda each: verify_receipt(each, self._successor.genesis, self._ledger.epochs)
            )

        def renamed(patient: str) -> str:
            # An MRN, as ``system|value``. Any other name but a DID means something only at the predecessor.
            if "|" in patient:
                return self._component(DemographicsStore).adopted_mrn(self._names, member, patient)
            return patient if is_did(patient) else f"{member}:{patient}"

        newest = LOG_CHECKPOINTS.get(self._ledger.state, member)
        for checkpoint, why in old.inspect(newest.number + 1 if newest else 0, verify, lambda *_: None).changed.items():
            log.error("the adopted access log of %s does not match its checkpoint %d: %s", member, checkpoint, why)
        self._component(AccessLog).adopt(old, member, renamed, self._wall_ms())
        self._component(AccessLog).adopt_findings(old, member, renamed)

    def _take_goods(self) -> None:
        folder = self._old.path / TRADE
        if exists(folder) and self._successor.trade_problem:
            raise VaultError(self._successor.trade_problem)
        if exists(book := folder / "book.db"):
            self._component(SupplyChainComponents).stock_store.adopt(book)
            self._component(SupplyChainComponents).recipients.migrate()
        if exists(events := folder / "events.db"):
            self._component(CaptureService).store.adopt(events)


def _all_records(keys: DataKeyStore) -> set[bytes]:
    return {*keys.records(), *keys.pending()}


async def _merge_tables(merger: Merger, stage: Stage) -> None:
    """Import the declared tables of one stage."""
    done = set[Step]()
    for table in [*DECLARED.values()]:
        rule = table.at_merger
        if isinstance(table, TypedDeclaration) and isinstance(rule, Merge) and rule.stage == stage:
            await in_thread(table.merge, rule, merger)
        elif isinstance(rule, Import | Rebuild) and rule.stage == stage and rule.run and rule.run not in done:
            done.add(rule.run)
            if iscoroutinefunction(rule.run):
                await rule.run(merger)
            else:
                await in_thread(rule.run, merger)
