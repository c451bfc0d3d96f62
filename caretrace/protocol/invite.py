"""The invite: a file with which a hospital finds a network and tells it from others (docs/spec/invite.md).

It does not admit the hospital: the members vote on that. It contains their addresses and a block that was certified
when the invite was made. So nobody can lead the hospital to another chain later.
"""

from dataclasses import dataclass
from hashlib import sha256
from typing import Annotated

import msgspec

from caretrace.protocol.block import (
    MEMBERS_MAX,
    Certificate,
    CertificateError,
    Header,
    Result,
    VoteType,
    certified,
    verify_certificate,
)
from caretrace.protocol.codec import Addresses, Bytes32, Bytes64, DecodeError, Form, MemberName, Uint, Value, encode
from caretrace.protocol.epochs import EPOCHS_BYTES_MAX, EpochError, Epochs, load_epochs
from caretrace.protocol.genesis import GENESIS_BYTES_MAX, Genesis, GenesisError, load_file
from caretrace.protocol.signatures import SignatureError, SigningKey, sign, verify_signature

INVITE_VERSION = 0
INVITE_BYTES_MAX = EPOCHS_BYTES_MAX + 2 * GENESIS_BYTES_MAX


class InviteError(Exception):
    """An invite is malformed, was changed, or names a block that its network has not certified."""

    code = "invite.invalid"


class Contact(Value, frozen=True):
    """A member's node: its key and its addresses."""

    name: MemberName
    node_key: Bytes32
    addresses: Addresses


class Invite(Value, frozen=True, kw_only=True):
    """The signed part. ``name`` is the invited hospital, ``time_s`` the time of the invite."""

    version: Uint
    name: MemberName
    inviter: MemberName
    service_key: Bytes32
    time_s: Uint
    genesis: Annotated[bytes, msgspec.Meta(max_length=GENESIS_BYTES_MAX)]
    epochs: Annotated[bytes, msgspec.Meta(max_length=EPOCHS_BYTES_MAX)]
    members: Annotated[tuple[Contact, ...], msgspec.Meta(min_length=1, max_length=MEMBERS_MAX)]
    header: Header
    result: Result
    certificate: Certificate


class SignedInvite(Value, frozen=True):
    """The file: the invite's bytes and their signature."""

    invite: Annotated[bytes, msgspec.Meta(max_length=INVITE_BYTES_MAX)]
    signature: Bytes64


_INVITE: Form[Invite] = Form(Invite, INVITE_BYTES_MAX)
_SIGNED: Form[SignedInvite] = Form(SignedInvite, INVITE_BYTES_MAX)


@dataclass(frozen=True, slots=True)
class Invitation:
    """A valid invite, with the network that it leads to."""

    invite: Invite
    genesis: Genesis
    epochs: Epochs


def invite_preimage(invite: bytes) -> bytes:
    """Return the bytes that the inviter's service key signs."""
    return b"CARETRACE/invite/1" + sha256(invite).digest()


def sign_invite(invite: Invite, service_seed: SigningKey) -> bytes:
    """Return the file of an invite."""
    data = encode(invite)
    return encode(SignedInvite(data, sign(service_seed, invite_preimage(data))))


def load_invite(data: bytes) -> Invitation:
    """Read and verify the file of an invite. People compare the inviter's service key by phone.

    Raises:
        InviteError: names what is invalid.
    """
    try:
        signed = _SIGNED.decode(data)
        invite = _INVITE.decode(signed.invite)
        if invite.version != INVITE_VERSION:
            raise InviteError(f"invite version {invite.version} is not known here")
        verify_signature(invite.service_key, invite_preimage(signed.invite), signed.signature)
        genesis = load_file(invite.genesis)
        epochs = load_epochs(invite.epochs, genesis)
        _check_block(invite, genesis, epochs)
    except (DecodeError, SignatureError, GenesisError, EpochError, CertificateError) as error:
        raise InviteError(str(error)) from None
    if invite.inviter not in {member.name for member in invite.members}:
        raise InviteError("the inviter is not among the members that it lists")
    return Invitation(invite, genesis, epochs)


def _check_block(invite: Invite, genesis: Genesis, epochs: Epochs) -> None:
    header = invite.header
    validators = epochs.of(invite.header.epoch)
    if (header.chain_id, header.validators_hash) != (genesis.chain_id, validators.digest()):
        raise InviteError("its block is of another network or of other validators")
    if not certified(header, invite.result, invite.certificate):
        raise InviteError("its certificate is about another block or another result")
    verify_certificate(invite.certificate, VoteType.COMMIT, genesis.chain_id, validators)
