"""The terms in which a table says what its keys are, and what a merger and ``patient forget`` do to its rows.

In a *merger*, this member succeeds another one, its *predecessor*, and imports (*adopts*) the rows of that member's
backup. ``tables.Declaration`` takes one of the classes below as its ``at_merger``, and one as its ``at_forget``.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import IntEnum, auto
from typing import Any, NamedTuple

from caretrace.protocol.declaring import StateReader
from node.hospital.vault.data_keys import DataKeyStore


class Components:
    """The objects that own rows. A rule needs its owner if the rows are behind a lock or a cache."""

    def __init__(self, *components: object) -> None:
        """Take at most one object of each class."""
        self._components = {id(each): each for each in components}.values()

    def __iter__(self) -> Iterator[object]:
        """Yield all components."""
        return iter(self._components)

    def __call__[T](self, kind: type[T]) -> T:
        """Return the component of a class."""
        for each in self.all(kind):
            return each
        raise LookupError(f"there is no {kind.__name__}")

    def all[T](self, kind: type[T]) -> list[T]:
        """Return the components of a class that only some nodes have."""
        return [each for each in self if isinstance(each, kind)]


@dataclass(frozen=True, kw_only=True)
class Merger:
    """The import of a predecessor's backup. After a crash it begins again, so each step must be repeatable.

    Attributes:
        member: the predecessor.
        old, own: the predecessor's store, and this member's.
        patients: all patients of the ledger.
        mrns: the predecessor's MRNs, as ``system|value``.
        records: the predecessor's records that this member holds now, or must register.
        renamed: returns what an MRN of the predecessor is called here.
        component: returns a component or a worker of the running node.
    """

    member: str
    old: DataKeyStore
    own: DataKeyStore
    state: StateReader
    patients: Sequence[bytes]
    mrns: Sequence[str]
    records: Sequence[bytes]
    renamed: Callable[[str], str]
    component: Components


class ForgottenPatient(NamedTuple):
    """Whom ``patient forget`` erases, in this node's store or a predecessor's. ``did`` is empty without a chart."""

    data_keys: DataKeyStore
    did: bytes
    mrns: Sequence[str]
    component: Components
    """Returns one of that home's ``PatientDataStores``."""


@dataclass(frozen=True)
class Key[K: bytes | str]:
    """What a table's keys are, and how they are found. The store can list only a ``Table`` whose keys are bytes.

    Attributes:
        adopted: returns the keys that a predecessor may have, each with what it is called here.
        forgotten: returns the keys of a patient.
    """

    meaning: str
    adopted: Callable[[Merger], Iterable[tuple[K, K]]] | None = None
    forgotten: Callable[[ForgottenPatient], Iterable[K]] | None = None


BY_PATIENT = Key[bytes](
    "DID",
    adopted=lambda merger: ((did, did) for did in merger.patients),
    forgotten=lambda patient: [patient.did] if patient.did else [],
)
BY_MRN = Key[str](
    "MRN",
    adopted=lambda merger: ((mrn, merger.renamed(mrn)) for mrn in merger.mrns),
    forgotten=lambda patient: patient.mrns,
)
BY_RECORD = Key[bytes]("record", adopted=lambda merger: ((record, record) for record in merger.records))
ONLY = b""
SINGLE = Key[bytes]("", adopted=lambda _: [(ONLY, ONLY)])
"""For a family of one value, whose key is ``ONLY``."""


Step = Callable[[Merger], Awaitable[None] | None]
"""A step of a merger. It runs in a thread, unless it is an ``async def``, and once for all tables that name it."""


class Stage(IntEnum):
    """The order of a merger. All that restricts a record comes before its data key, with which it is served."""

    RESTRICTIONS = auto()
    IDENTITIES = auto()
    CHARTS = auto()
    DATA_KEYS = auto()
    AFTER_DATA_KEYS = auto()


@dataclass(frozen=True)
class Merge[T]:
    """At a merger, copy each row. Where both members have one, store ``combine(own, adopted)``."""

    combine: Callable[[T, T], T]
    stage: Stage = Stage.CHARTS


def prefer_own[T](own: T, _adopted: T) -> T:
    """Keep this member's value."""
    return own


def union(own: list[Any], adopted: list[Any]) -> list[Any]:
    """Append the entries that this member lacks."""
    return own + [each for each in adopted if each not in own]


@dataclass(frozen=True)
class Import:
    """At a merger, ``run`` copies the rows."""

    run: Step
    stage: Stage = Stage.CHARTS


@dataclass(frozen=True)
class Rebuild:
    """At a merger, copy nothing. The successor makes its own rows from ``source``. ``run`` starts that."""

    source: str
    run: Step | None = None
    stage: Stage = Stage.AFTER_DATA_KEYS


@dataclass(frozen=True)
class Drop:
    """At a merger, the predecessor's rows are lost."""

    reason: str


@dataclass(frozen=True)
class Erase:
    """At ``patient forget``, erase the rows with the patient's keys. Or call ``run`` for that, in a thread."""

    run: Callable[[ForgottenPatient], None] | None = None


@dataclass(frozen=True)
class Keep:
    """At ``patient forget``, the rows stay."""

    reason: str


NO_NAMES = Keep("it has no name, birth date or address")
PART_OF_RECORD = Keep("the records stay until they are erased")


@dataclass(frozen=True)
class With:
    """The rows are imported, or erased, together with what they belong to: another table, or a file of the home."""

    owner: str
