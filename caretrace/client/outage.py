"""Signs the requests by which an emergency opens and reads even if no block is coming (``caretrace.protocol.outage``).

The node says when they are needed. They have no receipts: the node and the holder keep them, and report them to the
ledger as soon as they can.
"""

from collections.abc import Mapping, Sequence
from secrets import token_bytes

from caretrace.answers.access import OutageRead
from caretrace.answers.emergency import Emergency, EmergencyOpening, WayToRead
from caretrace.answers.record import Record
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import from_hex
from caretrace.client.ledger_time import ledger_now_s
from caretrace.client.lookup import current_members, fetch_current_status
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.keys.did import encode_did
from caretrace.operations.emergency import OPEN_EMERGENCY, OUTAGE_EMERGENCY, OUTAGE_READ, WAY_TO_READ
from caretrace.protocol.access import DiscloseRecords
from caretrace.protocol.codes import EMERGENCY_PURPOSE
from caretrace.protocol.emergency import OUTAGE_SINCE, OpenEmergency, OpenEmergencyByLogin
from caretrace.protocol.ids import IdKind
from caretrace.protocol.outage import encode_request, ordinary_body_of
from caretrace.protocol.transaction import decode_transaction, encode_envelope, sign_body, transaction_id
lazy from caretrace.keys.encryption import SealError, open_disclosed_keys

_ASK_ANOTHER = ("custodian.unreachable", "record.not_held", "record.damaged", "vault.unreachable")
_NO_EMERGENCY = IdKind.CASE.id(bytes(32))


def node_chooses_way(session: Session) -> bool:
    """Tell whether the node chooses between a transaction and a request. Otherwise an emergency is a transaction."""
    return session.status.protocol.version >= OUTAGE_SINCE


def finds_outage(session: Session) -> bool:
    """Have the node ask the validators, and tell whether it serves emergencies without a block now."""
    return way_to_read(session, _NO_EMERGENCY).by_request


def describe_owed_entries(session: Session) -> list[str]:
    """Return a sentence if the node has yet to report emergencies or reads, so that trails may lack them."""
    if session.status.protocol.version < OUTAGE_SINCE or not (count := fetch_current_status(session).owed_entries):
        return []
    return [f"Entries may be missing: this node has yet to report emergencies and reads of an outage ({count})."]


def encode_emergency(session: Session, key: Key, payload: OpenEmergency, *second: bytes) -> bytes:
    """Return the body of an emergency's request. ``second`` is the key of a second signer, if there is one."""
    request = OpenEmergencyByLogin(payload.patient, payload.reason, payload.categories, payload.words, None)
    return _encode(session, key, second, request)


def open_either_way(session: Session, key: Key, payload: OpenEmergency, *, another: bool) -> EmergencyOpening:
    """Sign an emergency as a request and as a transaction, and have the node use whichever fits."""
    secret = session.open(key)["signing"]
    body = encode_emergency(session, key, payload)
    request = encode_envelope(body, [sign_body(body, secret)])
    ordinary = ordinary_body_of(decode_transaction(request), session.genesis.chain_id)
    signed = [request, sign_body(ordinary, secret)]
    return session.node.post_msgpack(OPEN_EMERGENCY.path(), signed, EmergencyOpening, another=str(another).lower())


def way_to_read(session: Session, case: str) -> WayToRead:
    """Ask the node how to read in an emergency now."""
    if not node_chooses_way(session):
        return WayToRead(case=case, by_request=False)
    return session.node.get(WAY_TO_READ.path(case=case), WayToRead)


def needs_other_way(error: CareTraceError) -> bool:
    """Tell whether a read in an emergency has failed because the quorum has gone or returned since ``way_to_read``."""
    return error.code == "outage.none" or bool(error.facts.get("no_quorum"))


def send_emergency(session: Session, body: bytes, signatures: Sequence[bytes]) -> Emergency:
    """Have the node open a signed emergency.

    Raises:
        CareTraceError: the ledger would refuse it, or the outage is over.
    """
    return session.node.post_msgpack(OUTAGE_EMERGENCY.path(), [body, list(signatures)], Emergency)


def fetch_key(
    session: Session, key: Key, secrets: Mapping[str, bytes], record: Record, case: str
) -> tuple[OutageRead, bytes]:
    """Ask the custodian, and then the holders of copies. Return the response, and the record's data key.

    Raises:
        CareTraceError: a holder refuses, or none answers.
    """
    service_keys = {each.name: from_hex(each.service_key) for each in current_members(session)}
    errors = [CareTraceError("record.unservable", "no member holds this record", exit_code=Exit.REFUSED)]
    for holder in filter(service_keys.get, dict.fromkeys([record.present_custodian, *record.holders])):
        payload = DiscloseRecords(
            (IdKind.RECORD.parse(record.record),), holder, EMERGENCY_PURPOSE, IdKind.CASE.parse(case)
        )
        body = _encode(session, key, [service_keys[holder]], payload)
        try:
            read = session.node.post_msgpack(
                OUTAGE_READ.path(), [body, [sign_body(body, secrets["signing"])]], OutageRead
            )
            (data_key,) = open_disclosed_keys(secrets["sealing"], from_hex(read.sealed_key), transaction_id(body), 1)
        except SealError as error:
            raise CareTraceError(error.code, str(error), exit_code=Exit.UNVERIFIED) from None
        except CareTraceError as error:
            if error.code not in _ASK_ANOTHER:
                raise
            errors.append(error)
        else:
            return read, data_key
    raise errors[-1]


def _encode(
    session: Session, key: Key, others: Sequence[bytes], payload: OpenEmergencyByLogin | DiscloseRecords
) -> bytes:
    payer = session.member_of(encode_did(key.did))
    signers = [key.signing_key, *others]
    return encode_request(session.genesis.chain_id, token_bytes(16), ledger_now_s(session), payer, signers, payload)
