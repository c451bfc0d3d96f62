"""The genesis file: the founders of a network, their keys and the rules. Every founder has signed it.

The file has exactly one valid form for its content, so any changed byte makes it invalid. Its readable part is derived
from the signed bytes and never trusted by itself (docs/spec/genesis.md).
"""

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Annotated, Any

import msgspec

from caretrace.merkle.list_tree import EMPTY_ROOT
from caretrace.protocol.block import (
    BLOCK_BYTES_MAX,
    BLOCK_TX_MAX,
    VALIDATORS_MAX,
    VALIDATORS_MIN,
    ZERO_DIGEST,
    EngineName,
    Header,
    Validator,
    ValidatorSet,
)
from caretrace.protocol.codec import (
    Addresses,
    Bytes32,
    DecodeError,
    Form,
    MemberName,
    Role,
    Uint,
    Value,
    encode,
    tagged_digest,
)
from caretrace.protocol.signatures import (
    SIGNATURE_RULE,
    SignatureError,
    is_sound_sealing_key,
    is_sound_signing_key,
    verify_signature,
)
from caretrace.protocol.transaction import ENVELOPE_BYTES_MAX
from caretrace.protocol.versions import NEWEST

GENESIS_BYTES_MAX = 1 << 20
SCHEMA = "caretrace.genesis/1"
# A member's keys. The organisation key signs genesis and governance, and stays offline. The node key identifies its
# node, and signs consensus votes. The service key signs its transactions. The encryption key opens what it is sent.
KEY_KINDS = ("organisation", "node", "service", "encryption")


class GenesisError(ValueError):
    """A genesis file differs from what its founders signed, or has rules that this version does not know."""

    code = "genesis.invalid"


PARAMETER_BOUNDS = {
    "block_bytes_max": (ENVELOPE_BYTES_MAX, BLOCK_BYTES_MAX),
    "block_tx_max": (1, BLOCK_TX_MAX),
    "case_review_s": (60, 90 * 86_400),
    "case_s": (60, 7 * 86_400),
    "clock_ahead_ms_max": (1, 3_600_000),
    "clock_behind_ms_max": (1, 3_600_000),
    "consents_per_grantee_max": (1, 1_000),
    "denials_per_member_max": (1, 100_000),
    "denials_per_pair_max": (1, 100_000),
    "denials_window_s": (60, 7 * 86_400),
    "idle_block_s": (1, 86_400),
    "open_cases_per_member_max": (1, 100_000),
    "payer_tx_per_block_max": (1, BLOCK_TX_MAX),
    "permit_s": (1, 86_400),
    "rotation_blocks": (0, 1_000_000),
    "study_count_min": (1, 1000),
    "validators_min": (1, VALIDATORS_MAX),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Parameters:
    """The limits that all validators apply. Genesis contains all of them, by name (PARAMETER_BOUNDS).

    Raises:
        GenesisError: a value is outside its bounds.
    """

    block_bytes_max: int = 512 * 1024
    block_tx_max: int = 1000
    # A "case" is an emergency: the time within which it must be reviewed, and for how long reads may cite it.
    case_review_s: int = 72 * 3600
    case_s: int = 4 * 3600
    clock_ahead_ms_max: int = 5000
    clock_behind_ms_max: int = 5000
    consents_per_grantee_max: int = 64
    # Quotas of refused requests about one patient in a window: through one member, and of one asker.
    denials_per_member_max: int = 256
    denials_per_pair_max: int = 32
    denials_window_s: int = 3600
    # A network without transactions makes an empty block after this time.
    idle_block_s: int = 300
    # If this many emergencies of a member wait for their review, the next one needs a second signer.
    open_cases_per_member_max: int = 8
    payer_tx_per_block_max: int = 1000
    # For how long a permitted read may be served.
    permit_s: int = 600
    # After this many blocks, the next validator becomes the primary. 0 means never.
    rotation_blocks: int = 64
    # The fewest participants of a study that are counted and shown.
    study_count_min: int = 5
    validators_min: int = VALIDATORS_MIN

    def __post_init__(self) -> None:
        """Reject values with which no network could work, or a node would need too much memory."""
        for name, value in self.pairs():
            least, most = PARAMETER_BOUNDS[name]
            if not least <= value <= most:
                raise GenesisError(f"{name} must be between {least} and {most}")

    def pairs(self) -> tuple[tuple[str, int], ...]:
        """Return the parameters as genesis contains them, sorted by name."""
        return tuple(sorted(asdict(self).items()))


class Member(Value, frozen=True, kw_only=True):
    """A founding member and its four keys (docs/spec/genesis.md, Keys); addresses are multiaddrs."""

    name: MemberName
    organisation_key: Bytes32
    node_key: Bytes32
    service_key: Bytes32
    encryption_key: Bytes32
    addresses: Addresses
    roles: Annotated[tuple[Role, ...], msgspec.Meta(max_length=2)]


class GenesisBody(Value, frozen=True, kw_only=True):
    """The part that the founders sign. ``version`` is the first protocol version of the network."""

    name: MemberName
    version: Uint
    engine: EngineName
    sigrule: Annotated[str, msgspec.Meta(max_length=32)]
    tree_depth: Annotated[int, msgspec.Meta(ge=1, le=5)]
    parameters: Annotated[
        tuple[tuple[Annotated[str, msgspec.Meta(max_length=64)], Uint], ...], msgspec.Meta(max_length=64)
    ]
    members: Annotated[tuple[Member, ...], msgspec.Meta(min_length=1, max_length=VALIDATORS_MAX)]


BODY: Form[GenesisBody] = Form(GenesisBody, GENESIS_BYTES_MAX)


@dataclass(frozen=True, slots=True)
class Genesis:
    """A verified genesis: its rules, the first validator set, and the header of height 0."""

    body: GenesisBody
    chain_id: bytes
    parameters: Parameters
    validators: ValidatorSet
    header: Header

    def member(self, name: str) -> Member | None:
        """Return a founding member by its name."""
        return next((member for member in self.body.members if member.name == name), None)


def chain_id_of(body: bytes) -> bytes:
    """Return the id of the network: the digest of the genesis body."""
    return tagged_digest(b"CARETRACE/genesis/1", body)


def founding_preimage(chain_id: bytes) -> bytes:
    """Return the bytes that each founder's organisation key signs."""
    return b"CARETRACE/founding/1" + chain_id


def check_body(body: bytes) -> Genesis:
    """Check the rules and members of a genesis body, but no signatures.

    Raises:
        GenesisError: names what is wrong.
    """
    try:
        value = BODY.decode(body)
    except DecodeError as error:
        raise GenesisError(f"the body is not canonical: {error}") from None
    if value.version > NEWEST or value.sigrule != SIGNATURE_RULE:
        detail = f"protocol version {value.version} with the signature rule {value.sigrule!r}"
        raise GenesisError(f"the network needs a newer CareTrace: this program does not know {detail}")
    _check_members(value.members)
    voting = tuple(Validator(m.name, m.organisation_key, m.node_key) for m in value.members if "validator" in m.roles)
    validators = ValidatorSet(0, value.engine, voting)
    if not validators.validators:
        raise GenesisError("no member is a validator")
    parameters = _parameters(value)
    if validators.engine == "raft" and parameters.rotation_blocks:
        raise GenesisError("Raft does not rotate its leader: rotation_blocks must be 0")
    if len(voting) < parameters.validators_min:
        raise GenesisError(f"{len(voting)} validators, but validators_min is {parameters.validators_min}")
    chain_id = chain_id_of(body)
    return Genesis(value, chain_id, parameters, validators, _first_header(value.version, chain_id, validators))


def _parameters(body: GenesisBody) -> Parameters:
    if [name for name, _ in body.parameters] != sorted(PARAMETER_BOUNDS):
        raise GenesisError(f"parameters must be exactly {', '.join(sorted(PARAMETER_BOUNDS))}, in this order")
    return Parameters(**dict(body.parameters))


def _check_members(members: tuple[Member, ...]) -> None:
    names = [member.name for member in members]
    if names != sorted(set(names)):
        raise GenesisError("members must have distinct names, in order")
    signing = [key for m in members for key in (m.organisation_key, m.node_key, m.service_key)]
    every = {*signing, *(member.encryption_key for member in members)}
    if len(every) != 4 * len(members):
        raise GenesisError("the same key is used twice")
    if not all(map(is_sound_signing_key, signing)):
        raise GenesisError("a signing key is not a sound Ed25519 key")
    if not all(is_sound_sealing_key(member.encryption_key) for member in members):
        raise GenesisError("an encryption key is not a sound X25519 key")
    if any(list(m.roles) != sorted(set(m.roles)) or not m.roles for m in members):
        raise GenesisError("roles must be distinct, in order, at least one")


def _first_header(version: int, chain_id: bytes, validators: ValidatorSet) -> Header:
    return Header(
        version=version,
        chain_id=chain_id,
        epoch=0,
        height=0,
        parent=ZERO_DIGEST,
        parent_result=ZERO_DIGEST,
        time_ms=0,
        proposer=validators.validators[0].name,
        first_view=0,
        tx_root=EMPTY_ROOT,
        tx_count=0,
        tx_bytes=0,
        validators_hash=validators.digest(),
        history_root=EMPTY_ROOT,
    )


def render_file(body: bytes, signatures: Mapping[str, bytes]) -> bytes:
    """Return the genesis file: the signed bytes, the founders' signatures, and the content in readable form."""
    value = BODY.decode(body)
    content = {
        "schema": SCHEMA,
        "chain_id": chain_id_of(body).hex(),
        "body": body.hex(),
        "signatures": {name: signatures[name].hex() for name in sorted(signatures)},
        "readable": _named(value),
    }
    return (json.dumps(content, indent=1, ensure_ascii=True) + "\n").encode()


def _named(value: GenesisBody) -> dict[str, Any]:
    return {
        **{name: getattr(value, name) for name in ("name", "engine", "sigrule", "tree_depth")},
        "parameters": dict(value.parameters),
        "members": list(map(_named_member, value.members)),
    }


def _named_member(member: Member) -> dict[str, Any]:
    keys = {f"{kind}_key": getattr(member, f"{kind}_key").hex() for kind in KEY_KINDS}
    return {"name": member.name, **keys, "addresses": list(member.addresses), "roles": list(member.roles)}


def as_rendered(data: bytes) -> bytes:
    """Undo what mail and editors do to the encoding and layout of a genesis file. Other data stays as it is."""
    try:
        return render_file(*parse_file(data))
    except GenesisError:
        return data  # ``load_file`` says what is wrong with it.


def load_file(data: bytes) -> Genesis:
    """Read a genesis file and verify every founder's signature.

    Raises:
        GenesisError: the file was changed, or a founder's signature is missing or invalid.
    """
    body, signatures = parse_file(data)
    genesis = check_body(body)
    if set(signatures) != {member.name for member in genesis.body.members}:
        raise GenesisError("not every founder has signed, or a signer is not a founder")
    preimage = founding_preimage(genesis.chain_id)
    for member in genesis.body.members:
        try:
            verify_signature(member.organisation_key, preimage, signatures[member.name])
        except SignatureError:
            raise GenesisError(f"the signature of {member.name} does not verify") from None
    return genesis


def parse_file(data: bytes) -> tuple[bytes, dict[str, bytes]]:
    """Return the body and the unchecked signatures of a genesis file, or of its draft.

    Raises:
        GenesisError: it is no such file, or what people read in it differs from the body.
    """
    if len(data) > GENESIS_BYTES_MAX:
        raise GenesisError("the file is too large")
    try:
        content = json.loads(data, object_pairs_hook=_without_duplicates)
        body = bytes.fromhex(content["body"])
        signatures = {str(name): bytes.fromhex(value) for name, value in content["signatures"].items()}
        rendered = json.loads(render_file(body, signatures))
        # Compared as text, because for Python 1, 1.0 and true are equal.
        is_same = json.dumps(content, sort_keys=True) == json.dumps(rendered, sort_keys=True)
    except GenesisError:
        raise
    except ValueError, KeyError, TypeError, AttributeError, RecursionError:
        raise GenesisError("not a genesis file") from None
    if not is_same:
        raise GenesisError("its readable text differs from the bytes that founders sign; get a new copy from a member")
    return body, signatures


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """Attack: a person reads the first of two values, and a program the last."""
    content = dict(pairs)
    if len(content) != len(pairs):
        raise GenesisError("a name appears twice in one JSON object; get a new copy from a member")
    return content


def encode_body(
    name: str,
    parameters: Parameters,
    members: tuple[Member, ...],
    *,
    engine: EngineName = "pbft",
    tree_depth: int = 4,
    version: int = 0,
) -> bytes:
    """Encode the genesis body of a new network. The members are sorted by name."""
    ordered = tuple(sorted(members, key=lambda member: member.name))
    return encode(
        GenesisBody(
            name=name,
            version=version,
            engine=engine,
            sigrule=SIGNATURE_RULE,
            tree_depth=tree_depth,
            parameters=parameters.pairs(),
            members=ordered,
        )
    )
