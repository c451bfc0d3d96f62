"""Signs passes, with which a node asks other hospitals for a patient's access log and matched charts.

A *pass* is the text ``PATIENT.SIGNER.UNTIL.SIGNATURE``. Without one, other hospitals do not answer, and the node lists
their logs in the state ``not-asked``. The signed bytes name the node's member, so no other member can use a pass.
"""

import time
from collections.abc import Container

from caretrace.answers.access_log import LookPage
from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.keys.did import encode_did
from caretrace.operations.access_log import LOOKS
from caretrace.protocol.own_log import log_fetch_grant_signing_bytes
from caretrace.protocol.signatures import sign

_PASS_S = 3600


def sign_pass(session: Session, key: Key, patient: str) -> str:
    """Sign a pass, which shows for an hour that the patient or a delegate asks at this node."""
    until_s = int(time.time()) + _PASS_S
    message = log_fetch_grant_signing_bytes(
        bytes.fromhex(session.status.chain_id), session.status.member, patient, until_s
    )
    return f"{patient}.{encode_did(key.did)}.{until_s}.{sign(session.open(key)['signing'], message).hex()}"


def sign_passes(
    session: Session, patient: str, *, signer: Key | None = None, may_prompt: bool, only: Container[str] | None = None
) -> list[str]:
    """Sign a pass for each of the patient's DIDs that another hospital may have log entries for, or ``only`` some."""
    try:
        own = session.wallet.keys()
    except CareTraceError, OSError, RuntimeError:
        return []  # Without a wallet, the access history says which hospitals were not asked.
    first = fetch_coverage(session, patient, [])
    signers = {encode_did(key.did) for key in own}.intersection((*first.patients, session.caller or ""))
    keys = {did: session.key_of_did(did) for did in sorted(signers)}
    passes = []
    for did in (each for each in first.patients if only is None or each in only):
        # A chart's own key signs for it. A delegate's key signs only for the patient who was asked for.
        key = keys.get(did) or (signer or keys.get(session.caller or "") if did == patient else None)
        is_needed = len(first.patients) > 1 or any(
            (each.patient, each.state) == (did, "not-asked") for each in first.logs
        )
        if key and is_needed and (may_prompt or session.unlock_without_prompt(key)):
            passes.append(sign_pass(session, key, did))
    return passes


def fetch_coverage(session: Session, patient: str, passes: list[str]) -> LookPage:
    """Return an empty page of a patient's access history, which names the charts and logs that it covers."""
    # ``before=0`` selects no entries, and "none" leaves out the trails on the ledger.
    query: Json = {"patient": patient, "trails": "none", "before": 0, "pass": passes}
    return session.node.get(LOOKS.path(), LookPage, **query)
