"""What a rule is: its input, its result, how it refuses a transaction, and how ``@rule`` declares it.

A rule is a function of an ``ExecutionContext`` and the state. It returns ``StateChanges``, or raises ``ContractError``.
It never writes by itself, so a refused transaction leaves none of its writes. Every node runs it, also when it executes
old blocks again. So its result may change only behind a test of ``context.version``.

The *payer* is the member whose quota a transaction uses. An *urgent* transaction, such as a revocation, comes first in
its block. ``node.ledger.execution`` uses the other fields of ``ContractRule`` to choose and limit a block's
transactions.
"""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from caretrace.protocol.block import Datum, Event, ValidatorSet
from caretrace.protocol.codec import Value
from caretrace.protocol.declaring import DECLARED as METHODS
from caretrace.protocol.declaring import Layer, StateReader, Table, Writes
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.transaction import Transaction, derived_id


class ExecutionContext(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A rule's input: a transaction with verified signatures and payer, and the facts of its block.

    Rules name this parameter ``call``. ``time_ms`` and ``version`` belong to the block. ``validators`` is the set that
    decides this block. Changes made by this block are in the state. ``is_in_outage`` marks a request of ``outage``.
    """

    tx_id: bytes
    signers: tuple[bytes, ...]
    payer: str
    method: str
    arguments: Any
    height: int
    time_ms: int
    parameters: Parameters
    validators: ValidatorSet
    chain_id: bytes
    version: int = 0
    is_in_outage: bool = False

    @property
    def time_s(self) -> int:
        """The block's time in whole seconds, the unit of periods."""
        return self.time_ms // 1000


class StateChanges(msgspec.Struct, frozen=True, gc=False):
    """The result of a transaction: values by key (None removes an entry), and events for the trail."""

    writes: Writes
    events: tuple[Event, ...]


class ContractError(Exception):
    """A rule refuses the transaction. The ledger stores the refusal as the transaction's outcome.

    A rule gives facts, never a text: ``ContractError("team.too_many", "team", most=8)``. Clients format the text from
    ``caretrace.protocol.refusals`` when they show the refusal.

    Attributes:
        code: stable, one of ``caretrace.protocol.refusals``.
        field: the wrong argument, such as ``provision.purposes``; empty if there is none.
        events: additional events of the outcome, such as ``AccessDenied``.
        data: the facts by name: numbers, codes, names or identifiers in hexadecimal digits. Never secrets.
    """

    def __init__(self, code: str, field: str = "", *, events: tuple[Event, ...] = (), **data: Datum) -> None:
        """Refuse the transaction; ``data`` are the facts that the text of this code needs."""
        super().__init__(" ".join(filter(None, (code, field, *(f"{name}={value!r}" for name, value in data.items())))))
        self.code = code
        self.field = field
        self.events = events
        self.data = data


class StateOverlay:
    """Reads from the previous state, and collects writes. To undo the writes, drop the overlay.

    Attributes:
        get: returns the current value of a key, including the block's writes, or None.
        apply: writes values by key, None to remove.
    """

    def __init__(self, state: StateReader) -> None:
        self._writes = Layer(state.get)
        self.get = self._writes.__getitem__
        self.apply: Callable[[Mapping[bytes, bytes | None]], None] = self._writes.update

    def writes(self) -> Writes:
        """Return all writes of the block."""
        return dict(self._writes)


Execute = Callable[[ExecutionContext, StateReader], StateChanges]


class ConsentParties(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """Whose consents decide about a transaction, and for whom: a practitioner or a member, perhaps for a study."""

    patient: bytes
    practitioner: bytes | None
    member: str
    study: bytes | None = None


CreatedIdFinder = Callable[[Transaction], bytes]
MissingIdFinder = Callable[[Any, StateReader], bytes | None]
ChecksConsents = Callable[[Transaction, StateReader, int], ConsentParties | None]
PatientAskedAbout = Callable[[Any, StateReader], bytes | None]
InEmergency = Callable[[Any, StateReader], bool]


class ContractRule(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """The rule of a transaction, and the facts that are needed to choose a block's transactions.

    Attributes:
        execute: decides a transaction and returns what it changes.
        registers_signer: the transaction registers its first signer, who can sign no earlier one.
        makes: returns the id of the object that a transaction creates, if an urgent one may need it.
        lacks: returns the id of the object that an urgent transaction is about, if the state does not have it. The
            transaction waits while a pending one would create it.
        checks_consents: returns whose consents decide the transaction at a block time; None if nobody's. A block limits
            how many provisions are read for the transactions of one member.
        patient_asked_about: returns the patient whose records the transaction requests, if the state knows them. The
            number of refusals for one patient is limited.
        in_emergency: tells whether it opens or names an emergency. These refusals are counted separately.
        reads: returns the number of its records, if there can be several. Limits count each of them.
    """

    execute: Execute
    registers_signer: bool = False
    makes: CreatedIdFinder | None = None
    lacks: MissingIdFinder | None = None
    checks_consents: ChecksConsents | None = None
    patient_asked_about: PatientAskedAbout | None = None
    in_emergency: InEmergency | None = None
    reads: Callable[[Any], int] | None = None


DECLARED: dict[str, ContractRule] = {}
"""The rules by method, as far as their modules are imported. ``node.ledger.contracts.registry`` imports all of them."""


def rule(
    arguments: type[Value],
    *,
    registers_signer: bool = False,
    makes: CreatedIdFinder | None = None,
    lacks: MissingIdFinder | None = None,
    checks_consents: ChecksConsents | None = None,
    patient_asked_about: PatientAskedAbout | None = None,
    in_emergency: InEmergency | None = None,
    reads: Callable[[Any], int] | None = None,
) -> Callable[[Execute], Execute]:
    """Declare the rule for a transaction with these arguments. The other parameters are those of ``ContractRule``."""

    def declare(execute: Execute) -> Execute:
        name = METHODS[arguments].name
        assert name not in DECLARED, f"{name} has two rules"
        DECLARED[name] = ContractRule(
            execute=execute,
            registers_signer=registers_signer,
            makes=makes,
            lacks=lacks,
            checks_consents=checks_consents,
            patient_asked_about=patient_asked_about,
            in_emergency=in_emergency,
            reads=reads,
        )
        return execute

    return declare


def record_count_of(transaction: Transaction) -> int:
    """Return how many records a transaction is about."""
    reads = DECLARED[transaction.method.name].reads
    return 1 if reads is None else reads(transaction.arguments)


def missing_entry_finder(table: Table[Any, Any, bytes], id_of: Callable[[Any], bytes | None]) -> MissingIdFinder:
    """Return a ``lacks`` function for a transaction about one table entry, whose id ``id_of`` finds in the payload."""

    def lacks(arguments: Any, state: StateReader) -> bytes | None:
        needed = id_of(arguments)
        return needed if needed is not None and state.get(table.key(needed)) is None else None

    return lacks


def first_created_id(transaction: Transaction) -> bytes:
    """Return the id of the first thing that a transaction creates."""
    return derived_id(transaction.id)
