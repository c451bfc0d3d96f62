"""Checkpoints ("seals") of a hospital's access log ("own log"): Merkle roots that make changes detectable."""

from hashlib import sha256

from caretrace.protocol.codec import Bytes32, MemberName, Uint, Value
from caretrace.protocol.declaring import EventBase, method


def seal_id(member: str, number: int) -> bytes:
    """Return the id under which the ledger finds the transaction of a checkpoint."""
    return sha256(f"log/{member}/{number}".encode()).digest()


def log_fetch_grant_signing_bytes(chain_id: bytes, member: str, patient: str, until_s: int) -> bytes:
    """Return what a patient or a delegate signs to let a member fetch the patient's entries from other members."""
    return f"CARETRACE/log-pass/1 {chain_id.hex()} {member} {patient} {until_s}".encode()


ASKER_HEADER = "CareTrace-Asker"
OPERATOR_HEADER = "CareTrace-Operator"
"""With these, a request on a node's socket names its sender for the access log (docs/spec/access-log.md)."""


def asker_signing_bytes(chain_id: bytes, member: str, person: str, until_s: int) -> bytes:
    """Return what a person signs to say that it is they who ask on a node's socket. It permits nothing."""
    return f"CARETRACE/asker/1 {chain_id.hex()} {member} {person} {until_s}".encode()


@method("log.seal", signers="the member's service key", action="seal-log", by_member=True, since=3)
class SealLog(Value, frozen=True):
    """Commit a checkpoint: the Merkle root of the member's access log entries since the previous checkpoint."""

    number: Uint
    root: Bytes32


class LogSealed(EventBase, frozen=True, tag="log.sealed"):
    """A member has committed the next checkpoint of its access log."""

    # Attack: a member gives a patient's DID as the root, to add entries to that trail. So the root is no subject.
    subjects = ("seal",)
    action = "seal-log"
    actors = ("member",)

    member: MemberName
    number: Uint
    root: Bytes32

    @property
    def seal(self) -> bytes:
        """The id of the checkpoint."""
        return seal_id(self.member, self.number)
