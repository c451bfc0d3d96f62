"""Writes what verifies proofs without a node or CareTrace: genesis, the chain of epochs, and the scripts."""

import shlex
from pathlib import Path

from caretrace.client import trail_lines
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.session import Session
from caretrace.client.trail import Trail
from caretrace.keys.did import parse_did
from caretrace.keys.private_file import write_private
from caretrace.protocol.codec import encode

OFFLINE = Path(__file__).parent / "offline"


def write_verifier(session: Session, folder: Path) -> None:
    """Write these files for the network whose proofs a session has verified."""
    pin = session.wallet.pin()
    assert pin is not None, "a verified proof has pinned the network"
    write_private(folder / "genesis.json", pin.genesis.encode(), replace=True)
    write_private(folder / "epochs.bin", session.epochs.render(), replace=True)
    for name in ("verify_receipt", "verify_export"):
        write_private(folder / f"{name}.py", (OFFLINE / name).read_bytes(), replace=True)
    write_private(folder / "trail_lines.py", Path(trail_lines.__file__).read_bytes(), replace=True)


def save_trail_proofs(session: Session, trail: Trail, folder: Path) -> None:
    """Write the proof of each of a patient's DIDs, and the verifier. Say how to verify them.

    Raises:
        CareTraceError: the network has no such proofs.
    """
    proofs = {did: part.proof for did, part in trail.parts.items() if part.proof}
    if not proofs:
        detail = "nothing was saved: this network's protocol version has no proof of a trail"
        raise CareTraceError("receipt.invalid", detail, exit_code=Exit.UNVERIFIED, hint="caretrace receipt get")
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_verifier(session, folder)
    network_files = ("--genesis", folder / "genesis.json", "--epochs", folder / "epochs.bin")
    for did, proof in proofs.items():
        # The name replaces neither another patient's proof, nor an older one.
        file = folder / f"{parse_did(did).hex()[:12]}-{trail.parts[did].height}.proof"
        write_private(file, encode(proof), replace=True)
        arguments = shlex.join(map(str, (file, *network_files)))
        session.feedback.note(f"saved a proof. To verify it: caretrace receipt verify {arguments}")
