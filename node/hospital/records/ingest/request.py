"""The entries, options and results of an ingest request, and the components and locks that it uses."""

from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import NamedTuple
from weakref import WeakValueDictionary

import msgspec
import trio

from node.hospital.member.batching import SubmissionBarrier
from node.hospital.member.custodian import CommitFeed
from node.hospital.member.priorities import Priority, at_priority, current_priority
from node.hospital.member.unknown_codes import UnknownCodeCounts
from node.hospital.member.waves import WaveLock, is_in_wave
from node.hospital.people.mrn_index import MrnIndex
from node.hospital.people.record_provenance import RecordProvenance
from node.hospital.records.ingest.classification import ClassificationReviewer
from node.hospital.records.ingest.fact_store import DeduplicationFactStore
from node.hospital.records.ingest.planner import IngestError, IngestErrorKind, IngestItem
from node.hospital.records.ingest.uploads import UploadedRecord, UploadService
from node.hospital.records.release.chart_holds import ChartHolds
from node.hospital.records.store.held_records import HeldRecords, WholePartLinkService
from node.hospital.records.store.twins import TwinFinder
from storage.ledger import Ledger

TURN_WAIT_S = 30.0
EHR_SYSTEM = "source"
"""The sender of what the node copies from its EHR, as ``record import --system`` names others."""
IMPORT = "import"
"""The system of everything that the operator or MLLP delivers, unless a request names another."""


class IngestEntry(NamedTuple):
    """An unparsed content with its sender's metadata. ``system`` and ``url`` say where it is from.

    ``converts``: if it is C-CDA or HL7 v2, its facts become records too.
    """

    delivery: IngestItem
    system: str
    url: str = ""
    converts: bool = False


class IngestOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Options that apply to a whole ingest request.

    Attributes:
        continues_on_error: store the other entries if some are unclear or erased.
        is_dry_run: only decide.
        reimported_ids: erased records that the person ``by`` wants added again, under ``legal_basis``.
        patient_mrns: the MRNs by which the sender identified the patient. The records follow if one is moved.
        on_accepted: is called with each content that fits its patient, before any is stored.
    """

    continues_on_error: bool = False
    is_dry_run: bool = False
    reimported_ids: tuple[str, ...] = ()
    legal_basis: str = ""
    by: str = ""
    patient_mrns: Sequence[str] = ()
    on_accepted: Callable[[IngestItem], Awaitable[None]] | None = None


DEFAULT_INGEST_OPTIONS = IngestOptions()


_is_preparing = ContextVar("is_preparing", default=False)


class PatientIngestLocks:
    """Lets one request at a time add records of a patient.

    The node compares new records with those that it has. It would add a record twice if both were compared at once.
    """

    def __init__(self) -> None:
        self._locks = WeakValueDictionary[bytes, WaveLock]()
        self._conversion_locks = WeakValueDictionary[bytes, WaveLock]()
        self._gathering = SubmissionBarrier()

    async def gather(self) -> None:
        """Wait briefly until the requests for other patients are ready too. A block costs more than a record."""
        if _is_preparing.get():  # A task that has just left its wave is not.
            await self._gathering.wait()

    @asynccontextmanager
    async def wait(self, patient: bytes) -> AsyncIterator[None]:
        """Hold the patient's lock for the duration of the context. Work without a priority counts as a feed's.

        Raises:
            IngestError: earlier requests have taken too long.
        """
        priority = current_priority(Priority.FEED)
        async with _holding(self._locks.setdefault(patient, WaveLock())):
            # A backfill fills its own blocks, and so does a wave, so nobody waits for them.
            is_apart = priority is Priority.BACKFILL or is_in_wave()
            with at_priority(priority), nullcontext() if is_apart else self._preparing():
                yield

    @contextmanager
    def _preparing(self) -> Iterator[None]:
        token = _is_preparing.set(True)
        try:
            with self._gathering.preparing():
                yield
        finally:
            _is_preparing.reset(token)

    def converting(self, patient: bytes) -> AbstractAsyncContextManager[None]:
        """Let one task at a time change a patient's derivation table. Take this before ``wait``, which raises alike.

        A conversion holds this throughout, and ``wait`` only for each step. So new messages are stored meanwhile.
        """
        return _holding(self._conversion_locks.setdefault(patient, WaveLock()))


@asynccontextmanager
async def _holding(lock: WaveLock) -> AsyncIterator[None]:
    with trio.move_on_after(TURN_WAIT_S) as waiting:
        await lock.acquire()
    if waiting.cancelled_caught:
        detail = f"other records of this patient have kept the node busy for {TURN_WAIT_S:g} s"
        raise IngestError(IngestErrorKind.BUSY, "http.busy", detail)
    try:
        yield
    finally:
        lock.release()


@dataclass(frozen=True, slots=True, kw_only=True)
class IngestComponents:
    """The components of a node that ingestion uses."""

    ledger: Ledger
    commits: CommitFeed
    uploads: UploadService
    fact_store: DeduplicationFactStore
    held: HeldRecords
    classification_reviewer: ClassificationReviewer
    holds: ChartHolds
    part_links: WholePartLinkService
    twins: TwinFinder
    mrn_index: MrnIndex
    patient_locks: PatientIngestLocks
    wall_ms: Callable[[], int]
    unknown_labels: UnknownCodeCounts = field(default_factory=UnknownCodeCounts)
    """The security labels of new records that the node has left out."""

    @property
    def provenance(self) -> RecordProvenance:
        """Under which MRNs the records have arrived."""
        return RecordProvenance(self.fact_store.data_keys)


class IngestResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one delivery.

    Attributes:
        deposited: the version that has this content; None if nothing was stored or found.
        answer: how the delivery relates to its record (``IdentityVerdict``).
        first: the lasting id of the record: that of its first version.
        version: the position of ``deposited`` among the versions, from 1.
        amends: the version that was replaced.
        guesses: what was guessed about its classification, as text.
        why: the reason for the decision, or what the sender must clarify.
        candidates: the records that an unclear delivery may belong to.
        inherited: the labels that it got from other records.
        converts: it is an original, from which the node derives records.
        duplicate_of: another record of the patient that has the same content.
        current_copies: other records that still have the content that was corrected or withdrawn.
        closed_copies: the copies of a misfiled record that were closed with it.
    """

    deposited: UploadedRecord | None
    answer: str
    first: str
    version: int
    amends: bytes | None = None
    guesses: tuple[str, ...] = ()
    why: str = ""
    candidates: tuple[str, ...] = ()
    inherited: tuple[str, ...] = ()
    moved_from: str = ""
    duplicate_of: bytes | None = None
    converts: bool = False
    current_copies: tuple[bytes, ...] = ()
    closed_copies: tuple[str, ...] = ()


PIECE_BYTES = 1 << 20


async def as_chunks(content: bytes) -> AsyncIterable[bytes]:
    """Yield a content like a body that arrives in chunks."""
    for start in range(0, len(content), PIECE_BYTES):
        yield content[start : start + PIECE_BYTES]
