"""The test patient's request to her hospital, signed as her pages would sign it, and the officer's answer."""

import time
from base64 import b64encode

import msgspec

from caretrace.answers.messages import ReceivedRequest, SentRequest
from caretrace.answers.status import Status
from caretrace.client.http import RemoteNodeClient, parse_node_url
from caretrace.keys.did import parse_did
from caretrace.keys.encryption import seal_message
from caretrace.keys.request_text import request_preimage
from caretrace.protocol.signatures import sign
from testnet.tour.cast import PATIENT, TourActors

_ID = b"the tour's first"
_KIND = "complaint"
_ASKED = "Somebody opened my records without asking me after I fainted. Is that allowed, and who checks it?"
_ANSWER = "You are right to ask. A physician may do so in an emergency. We review each one, and you see our verdict."
_LIFETIME_S = 600
_TIMEOUT_S = 30.0


def send_and_answer_complaint(actors: TourActors) -> None:
    """Send the request, and answer it. A second call changes nothing."""
    place = actors.place(PATIENT.hospital)
    did = actors.did(PATIENT)
    key = actors.key_file(PATIENT)
    actors.catch_up(place)
    status = actors.node(place).get("/v1/status", Status)
    seed = key.open_secrets(None)["signing"]
    patient = parse_did(did)
    chain_id = bytes.fromhex(status.chain_id)
    until_s = int(time.time()) + _LIFETIME_S
    details = msgspec.json.encode({"words": _ASKED})
    encrypted = seal_message(bytes.fromhex(status.encryption_key), details, chain_id + patient + patient + _ID)
    text = request_preimage(
        chain_id, place.name, patient, _ID, kind=_KIND, record=b"", sealed=encrypted, until_s=until_s
    )
    about = {"patient": did, "id": _ID.hex()}
    body = {
        **about,
        "hospital": place.name,
        "kind": _KIND,
        "until_s": until_s,
        "sealed": b64encode(encrypted).decode(),
        "signature": b64encode(sign(seed, text)).decode(),
    }
    address = parse_node_url(f"http://{place.http}")
    assert address is not None, "it is a URL"
    RemoteNodeClient(address, lambda: (key.public["signing"], seed), lambda: None, _TIMEOUT_S).post(
        "/v1/messages", body, SentRequest
    )
    actors.node(place).post("/v1/officer/answer", about | {"outcome": "agreed", "words": _ANSWER}, ReceivedRequest)
