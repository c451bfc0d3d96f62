"""The text that the author of a request to a hospital signs (docs/spec/messages.md). It is not a transaction."""

from hashlib import sha256

from caretrace.keys.did import encode_did
from caretrace.protocol.ids import IdKind


def request_preimage(
    chain_id: bytes,
    hospital: str,
    patient: bytes,
    request: bytes,
    *,
    kind: str,
    record: bytes,
    sealed: bytes,
    until_s: int,
) -> bytes:
    """Return the text for the request with the id ``request``. ``record`` may be empty."""
    about = f"{encode_did(patient)} {request.hex()} {kind} {IdKind.RECORD.id(record) if record else '-'}"
    return f"CARETRACE/request/1 {chain_id.hex()} {hospital} {about} {sha256(sealed).hexdigest()} {until_s}".encode()
