"""Lists the patients with a key whose MRNs a restore may have lost.

An admission would give such a patient a second chart, without their exclusions. So while one of them has an exclusion,
the unclaimed charts that were registered since the restore withhold their sensitive records.
"""

from collections.abc import Awaitable, Callable, Iterator
from threading import Lock

import msgspec
from msgspec.structs import replace
from typing import override

from caretrace.protocol.declaring import StateReader
from node.hospital.member.context import MemberContext
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import SingleJobWorker
from node.hospital.people.linked_charts import ChartRelationStore, has_active_exclusion
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import NO_NAMES, ONLY, SINGLE, Import, Merger, Stage
from node.hospital.vault.tables import ValueFamily
from node.ledger.contracts.entries import is_member_or_successor
from node.ledger.contracts.signers import is_unclaimed_patient
from node.ledger.views.people import all_patients, registration_time_ms


class _LostMrns(msgspec.Struct, frozen=True):
    """The time of the restored backup, and the patients. Until it ``is_scanned``, the ledger may show more."""

    backup_ms: int = 0
    is_scanned: bool = True
    patients: tuple[bytes, ...] = ()


def _adopt_patients(merger: Merger) -> None:
    if patients := ChartsMissingMrnStore(merger.old).patients():
        ChartsMissingMrnStore(merger.own).add(patients)


_LOST_MRNS = ValueFamily(
    "patients with lost MRNs",
    SINGLE,
    _LostMrns,
    content="the patients with a key whose MRNs a restore may have lost",
    on_damage="fail",
    at_merger=Import(_adopt_patients, Stage.RESTRICTIONS),
    at_forget=NO_NAMES,
    after_restore="backup",
)


class ChartsMissingMrnStore:
    """The list of one hospital. All methods block on the disk."""

    _changing = Lock()

    def __init__(self, data_keys: DataKeyStore) -> None:
        """Store it with the data keys, so that the next backup has it."""
        self._stored = _LOST_MRNS.open(data_keys)
        self._mrn_index = MrnIndex(data_keys)
        self._relations = ChartRelationStore(data_keys)

    def patients(self) -> list[bytes]:
        """Return those for whom the desk has not answered."""
        return [each for each in self._load().patients if not self.has_mrn(each)]

    def has_mrn(self, patient: bytes) -> bool:
        """Tell whether a chart, or one that is matched or merged with it, has an MRN here."""
        relations = self._relations.relations(patient)
        survivor = self._mrn_index.current_chart(patient)
        # Without a former link, the MRN was only mistyped, and the patient may have got the right one since.
        merged = [survivor] if relations.grade_of(survivor) == "ended" else []
        return any(map(self._mrn_index.mrns_of, (patient, *relations.matched, *merged)))

    def is_open(self) -> bool:
        """Tell whether a new unclaimed chart may belong to one of these patients."""
        return not self._load().is_scanned or bool(self.patients())

    def hides_exclusions(self, state: StateReader) -> bool:
        """Tell whether one of these patients may have an exclusion."""
        return not self._load().is_scanned or any(has_active_exclusion(state, each) for each in self.patients())

    def add(self, patients: list[bytes]) -> None:
        """List more patients."""
        self._change(lambda now: replace(now, patients=tuple(sorted({*now.patients, *patients}))))

    def dismiss(self, patient: bytes) -> None:
        """Store that a patient has no MRN at this hospital."""
        self._change(lambda now: replace(now, patients=tuple(each for each in now.patients if each != patient)))

    def begin_scan(self, backup_ms: int) -> int:
        """Store a restore, once. Return the time of the backup that still needs a scan, or 0."""
        if backup_ms not in (0, self._load().backup_ms):
            self._change(lambda now: replace(now, backup_ms=backup_ms, is_scanned=False))
        return 0 if (stored := self._load()).is_scanned else stored.backup_ms

    def finish_scan(self, patients: Iterator[bytes]) -> None:
        """Add the patients that the ledger shows."""
        listed = tuple(sorted({*patients, *self.patients()}))
        self._change(lambda now: replace(now, is_scanned=True, patients=listed))

    def _load(self) -> _LostMrns:
        return self._stored.get(ONLY) or _LostMrns()

    def _change(self, changed: Callable[[_LostMrns], _LostMrns]) -> None:
        with self._changing:
            self._stored.put(ONLY, changed(self._load()))


class ChartsMissingMrnScanner(SingleJobWorker):
    """Makes the list once a restored node has the whole ledger, and counts it for ``caretrace health``.

    Attributes:
        backup_ms: the time of the backup that this home was just restored from; 0 if it was not.
        after_restore: further repairs that need the whole ledger. After an interruption they run again.
        is_whole: tells whether the restore has lost nothing; None until the members have said so. This blocks.
    """

    name = "lost_mrns"
    follows_blocks = False
    retry_s = 1.0
    rescan_s = 300.0

    def __init__(self, context: MemberContext, store: ChartsMissingMrnStore) -> None:
        super().__init__(context)
        self._store = store
        self._count = 0
        self.backup_ms = 0
        self.is_whole: Callable[[], bool | None] = lambda: False
        self.after_restore: list[Callable[[], Awaitable[None]]] = []

    @override
    async def do(self) -> bool:
        """Scan the ledger if that is due, and count the patients."""
        if backup_ms := await in_thread(self._store.begin_scan, self.backup_ms):
            if not self._context.is_current() or (is_whole := await in_thread(self.is_whole, reads_only=True)) is None:
                return False
            for repair in self.after_restore:
                await repair()
            await in_thread(self._store.finish_scan, iter(()) if is_whole else self._find_patients(backup_ms))
        self._count = len(await in_thread(self._store.patients, reads_only=True))
        return True

    def warning(self) -> str:
        """Say how many patients wait for the desk; empty if none does."""
        said = f"the restore may have lost the MRNs of patients with a key ({self._count}): caretrace patient worklist"
        return said if self._count else ""

    def _find_patients(self, backup_ms: int) -> Iterator[bytes]:
        """An older patient may have come to the desk after the backup. That matters if they have an exclusion."""
        state = self._context.state
        member = self._context.member
        for did, patient in all_patients(self._context.ledger):
            is_own = is_member_or_successor(member, patient.member, state) and not is_unclaimed_patient(state, did)
            lacks_mrn = is_own and not self._store.has_mrn(did)
            if lacks_mrn and (has_active_exclusion(state, did) or not self._is_older(did, backup_ms)):
                yield did

    def _is_older(self, patient: bytes, time_ms: int) -> bool:
        """Tell whether the stored blocks show that a patient was registered before a time."""
        ledger = self._context.ledger
        if (registered_ms := registration_time_ms(ledger, patient)) is not None:
            return registered_ms < time_ms
        # Right after a snapshot, no block is stored.
        return ledger.history_from <= ledger.head.height and ledger.header(ledger.history_from).time_ms < time_ms
