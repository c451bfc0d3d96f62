"""Tells a node on this machine who asks. Its socket has no login, so its access log would name the operator's script.

A request gets the signature of the person whose key the command acts with. Without one, it gets that of the patient
whom it names, or of the wallet's only person. It never gets two, which would tell the node that two DIDs are one
person's. No passphrase is asked for: with a locked key, the request is the operator's.
"""

import re
import time
from contextlib import suppress
from functools import cached_property
from urllib.parse import quote, unquote

from caretrace.client.errors import CareTraceError
from caretrace.client.locator import NodeAndWalletLocator
from caretrace.client.wallet import Key, Wallet
from caretrace.keys.did import encode_did
from caretrace.keys.keyfile import KeyFileError
from caretrace.protocol.own_log import ASKER_HEADER, OPERATOR_HEADER, asker_signing_bytes
from caretrace.protocol.signatures import sign

_VALID_S = 3600
_DID_OR_ID = re.compile(r"did:key:z\w+|\b[a-z]-[a-z2-7]{52}")


class SocketAsker:
    """Makes the headers that say who asks.

    Attributes:
        acting: the key that the command acts with. ``acting_name`` names it until the command has looked it up.
        operator_name: the account of a person at a terminal; empty for a program.
    """

    def __init__(self, locator: NodeAndWalletLocator) -> None:
        self.acting: Key | None = None
        self.acting_name = ""
        self.operator_name = ""
        self._locator = locator

    def key_for(self, target: str) -> Key | None:
        """Return the key that signs a request for a path and query."""
        named = _DID_OR_ID.findall(unquote(target))
        if not named:
            return self.acting
        patients = [self._people[each] for each in named if each in self._people]
        if self.acting:
            # A patient may have a key for each hospital.
            return next((each for each in patients if _person(each) == _person(self.acting)), self.acting)
        if patients:
            return patients[0]
        return next(iter(self._people.values())) if len(self._people) == 1 else None

    @cached_property
    def _people(self) -> dict[str, Key]:
        # A command that needs a wallet says itself what is wrong with it.
        with suppress(CareTraceError, KeyFileError, OSError, RuntimeError):
            keys = Wallet(self._locator.wallet).keys()
            # Only a person has a "sealing" (encryption) key. An organisation's key never asks.
            return {encode_did(key.did): key for key in keys if "sealing" in key.file.public}
        return {}

    def operator_header(self) -> dict[str, str]:
        """Return the header that names the operator, if a person has typed the command."""
        return {OPERATOR_HEADER: quote(self.operator_name, errors="replace")} if self.operator_name else {}


def signed_asker_header(key: Key, seed: bytes, chain_id: str, member: str) -> dict[str, str]:
    """Return the header which says for an hour that a key's owner asks at a member's node."""
    did = encode_did(key.did)
    until_s = int(time.time()) + _VALID_S
    signature = sign(seed, asker_signing_bytes(bytes.fromhex(chain_id), member, did, until_s))
    return {ASKER_HEADER: f"{did}.{until_s}.{signature.hex()}"}


def _person(key: Key) -> str:
    # A wallet calls the keys that one person uses at several hospitals NAME@MEMBER.
    return key.name.partition("@")[0]
