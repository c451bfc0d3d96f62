"""People who act on a small ledger: short ways to sign calls and to have them ordered, and a story to begin with."""

from collections.abc import Sequence
from pathlib import Path

from caretrace.protocol.access import RequestAccess, ServeAccess
from caretrace.protocol.block import OUTCOME, Outcome
from caretrace.protocol.codec import Value
from caretrace.protocol.consent import Grant, Provision
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.people import EnrolPractitioner, RegisterPatient, RotateKey
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.transaction import (
    Transaction,
    decode_transaction,
    derived_id,
    encode_body,
    encode_envelope,
    sign_body,
)
from caretrace.protocol.versions import RELEASED
from node.ledger.contracts.entries import load_validators
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.registry import execute_contract_rule
from node.ledger.contracts.rule import ExecutionContext, StateChanges
from tests.support.persistent_ledger import KeptLedger
from tests.support.small_ledger import Actor, SmallLedger, make_genesis, service

START_MS = 1_800_000_000_000
DAY_S = 86_400


class World:
    """A ledger, a clock, and short ways to sign calls and to have them ordered."""

    def __init__(
        self, parameters: Parameters | None = None, path: Path | None = None, *, version: int = RELEASED
    ) -> None:
        """Act on a ledger in memory, or on the real one in a folder, by the rules of a protocol version."""
        self.genesis = make_genesis(parameters, version=version)
        self.ledger = SmallLedger(self.genesis) if path is None else KeptLedger(path, self.genesis)
        self.time_ms = START_MS
        self._nonce = 0

    @property
    def time_s(self) -> int:
        return self.time_ms // 1000

    def sign(
        self,
        method: str,
        arguments: Value,
        signers: Sequence[Actor],
        payer: str = "north",
        *,
        not_after_s: int | None = None,
    ) -> Transaction:
        """Sign a call with a nonce of its own."""
        self._nonce += 1
        body = encode_body(
            self.genesis.chain_id,
            self._nonce.to_bytes(16, "big"),
            self.time_s + 3600 if not_after_s is None else not_after_s,
            payer,
            [signer.key for signer in signers],
            method,
            arguments,
        )
        return decode_transaction(encode_envelope(body, [sign_body(body, signer.seed) for signer in signers]))

    def order(self, *transactions: Transaction) -> list[Outcome]:
        """Put transactions into one block, a second later, and return their outcomes."""
        self.time_ms += 1000
        execution = self.ledger.append(transactions, self.time_ms)
        return [OUTCOME.decode(outcome) for outcome in execution.outcomes]

    def do(self, method: str, arguments: Value, signers: Sequence[Actor], payer: str = "north") -> Outcome:
        """Sign a call and order it alone."""
        return self.order(self.sign(method, arguments, signers, payer))[0]

    def apply(self, transaction: Transaction) -> StateChanges:
        """Put a transaction to its rule alone, as when what the block did before has changed its ground."""
        body = transaction.body
        call = ExecutionContext(
            tx_id=transaction.id,
            signers=body.signers,
            payer=body.payer,
            method=body.method,
            arguments=transaction.arguments,
            height=self.ledger.head.height + 1,
            time_ms=self.time_ms,
            parameters=self.genesis.parameters,
            validators=load_validators(self.ledger.state),
            chain_id=self.genesis.chain_id,
            version=version_in_force(self.ledger.state),
        )
        return execute_contract_rule(call, self.ledger.state)

    def wait(self, seconds: int) -> None:
        """Let time pass, without a block."""
        self.time_ms += seconds * 1000


class Story(World):
    """A world in which north sponsors the patient pia and holds her record, and south employs the physician ben."""

    def __init__(
        self, parameters: Parameters | None = None, path: Path | None = None, *, version: int = RELEASED
    ) -> None:
        super().__init__(parameters, path, version=version)
        self.pia = Actor("pia")
        self.ben = Actor("ben")
        self.register(self.pia)
        self.enrol(self.ben)
        self.record = self.add_record("laboratory")

    def register(self, patient: Actor, member: str = "north") -> Outcome:
        return self.do(
            "identity.register_patient", RegisterPatient(patient.sealing_key), [patient, service(member)], member
        )

    def enrol(self, practitioner: Actor, member: str = "south", *, role: str = "physician", days: int = 30) -> Outcome:
        times = (self.time_s, self.time_s + days * DAY_S)
        arguments = EnrolPractitioner(practitioner.sealing_key, role, *times)
        return self.do("identity.enrol_practitioner", arguments, [practitioner, service(member)], member)

    def add_record(self, category: str, member: str = "north") -> bytes:
        outcome = self.do(
            "record.register",
            RegisterRecord(self.pia.key, category, (), 2020, b"c" * 32, b"pointer"),
            [service(member)],
            member,
        )
        assert outcome.code == "ok", outcome
        return derived_id(outcome.id)

    def grant(self, root: Provision, *, uses: int | None = None) -> bytes:
        """Let pia grant something, and return the consent's id."""
        outcome = self.do("consent.grant", Grant(root, uses), [self.pia])
        assert outcome.code == "ok", outcome
        return derived_id(outcome.id)

    def replace_key(self, person: Actor) -> Actor:
        """Let a person replace their keys, and return them with the new ones."""
        anew = Actor(f"{person.name}, anew")
        payer = "north" if person.name.startswith("pia") else "south"
        outcome = self.do("identity.rotate_key", RotateKey(anew.sealing_key), [person, anew], payer)
        assert outcome.code == "ok", outcome
        return anew

    def request(self, record: bytes | None = None, purpose: str = "TREAT") -> Outcome:
        """Let ben ask to read a record, hers if no other is given."""
        return self.do("access.request", RequestAccess(record or self.record, purpose), [self.ben], "south")

    def serve(self, access: bytes, member: str = "north") -> Outcome:
        return self.do("access.served", ServeAccess(access), [service(member)], member)
