"""Finds the patients whom a request or a response names. They are taken from the JSON, so a route cannot forget one.

``daily_access_events`` and ``staff_access_events`` give each of them an entry in the access log. So a miss is an access
that she never sees, and a false hit is an entry about an access that did not happen. Nothing is permitted or refused by
this.

A DID is found anywhere. An MRN has the form ``SYSTEM|VALUE``, which other texts can have too. So it counts only in
``_NUMBER_FIELDS``: **add any new field for MRNs there**.
"""

import re
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress

import msgspec

from caretrace.keys.did import DidError, encode_did, parse_did
from node.hospital.services import NodeServices
from node.ledger.contracts.entries import Patient
from node.ledger.contracts.signers import load_key_owner

_DID = re.compile(r"did:key:z[1-9A-HJ-NP-Za-km-z]+")
_NUMBER_FIELDS = ("number", "numbers", "found")


def may_name_patients(response_body: bytes) -> bool:
    """Tell, without decoding it, whether a response may have a DID or an MRN."""
    return b"did:key:" in response_body or b"|" in response_body


def decoded_response(response_body: bytes) -> object:
    """Return the JSON of a response. A receipt is not JSON: its caller has seen the transaction's id before."""
    # Any other response gives None, so the patients in it get no entry.
    return msgspec.json.decode(response_body) if response_body[:1] in (b"{", b"[") else None


def ids_in(value: object, skipped_fields: Container[str] = (), field: str = "") -> Iterator[str]:
    """Yield the DIDs in some JSON, and the MRNs in the fields for them."""
    if isinstance(value, dict):
        for name, each in value.items():
            if name not in skipped_fields:
                yield from _DID.findall(name)
                yield from ids_in(each, skipped_fields, name)
    elif isinstance(value, list):
        for each in value:
            yield from ids_in(each, skipped_fields, field)
    elif isinstance(value, str):
        if field in _NUMBER_FIELDS and "|" in value:
            yield value
        else:
            yield from _DID.findall(value)


def patients_among(ids: Iterable[str], services: NodeServices) -> set[str]:
    """Return the patients with some DIDs and MRNs: by their DID if they have one, else by their MRN. This blocks."""
    found = set[str]()
    state = services.ledger.state
    for text in set(ids):
        if "|" in text:
            owner = services.mrn_index.owner(text)
            found.add(encode_did(owner) if owner else text)
            continue
        # Users' text may only look like a DID.
        with suppress(DidError):
            # The DID and the entry of the person who has this key. It may be a later key than the one in her DID.
            speaker = load_key_owner(state, parse_did(text))
            if speaker and isinstance(speaker[1], Patient):
                found.add(encode_did(speaker[0]))
    return found
