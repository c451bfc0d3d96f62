"""The files that make a home a member's: the genesis, its card and its appointed keys, and whether they fit.

A *card* has a hospital's name, addresses and first public keys. Node keys are *appointed* when the organisation key
replaces them on the ledger. The home keeps a copy of the appointed public keys, so it can be checked without a ledger.
"""

from codecs import BOM_UTF8
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Literal

import msgspec

from caretrace.client.errors import CareTraceError
from caretrace.keys.keyfile import KeyFile
from caretrace.paths import exists
from caretrace.protocol.codec import MemberName
from caretrace.protocol.genesis import GENESIS_BYTES_MAX, Genesis, GenesisError, Member, load_file
from node.settings.config import Config
from node.settings.home import Home

PROVE_APPOINTED = "if the node's keys are appointed, another member proves it: caretrace members rekey --appointed FILE"
_CARD_BYTES_MAX = 16 * 1024
_Key = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]


class MemberCard(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The public data that the other founders need of a hospital. Compare it by telephone."""

    schema: Literal["caretrace.card/1"]
    name: MemberName
    organisation_key: _Key
    node_key: _Key
    service_key: _Key
    encryption_key: _Key
    addresses: tuple[str, ...]
    roles: tuple[Literal["observer", "validator"], ...]

    def member(self) -> Member:
        """Return the founding member that this card describes."""
        return Member(
            name=self.name,
            organisation_key=bytes.fromhex(self.organisation_key),
            node_key=bytes.fromhex(self.node_key),
            service_key=bytes.fromhex(self.service_key),
            encryption_key=bytes.fromhex(self.encryption_key),
            addresses=self.addresses,
            roles=self.roles,
        )


class _Appointment(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    schema: Literal["caretrace.appointed/1"]
    node: _Key
    service: _Key
    encryption: _Key


def load_card(path: Path) -> MemberCard:
    """Read a founder's card.

    Raises:
        CareTraceError: it is not a card.
    """
    with path.open("rb") as file:
        # Editors on Windows put a mark before the text when somebody saves a card from a mail.
        data = file.read(_CARD_BYTES_MAX + 1).removeprefix(BOM_UTF8)
    try:
        return msgspec.json.decode(data, type=MemberCard)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CareTraceError("card.damaged", f"{path} is not a member's card: {error}") from None


def load_genesis(home: Home) -> Genesis:
    """Read the genesis file of a home.

    Raises:
        CareTraceError: it is missing, or its signatures are invalid.
    """
    hint = "copy it there from any member; it is public"
    try:
        with home.genesis_file.open("rb") as file:
            return load_file(file.read(GENESIS_BYTES_MAX + 1))
    except FileNotFoundError:
        hint += ", or --genesis FILE; a new network: caretrace found"
        raise CareTraceError("genesis.not_found", f"there is no {home.genesis_file}", hint=hint) from None
    except GenesisError as error:
        raise CareTraceError(error.code, f"{home.genesis_file}: {error}", hint=hint) from None


def load_rotated_public_keys(home: Home) -> dict[str, bytes] | None:
    """Read the keys that the organisation appointed last; None if those of the founding are still valid.

    Raises:
        CareTraceError: the file is damaged.
    """
    try:
        appointed = msgspec.json.decode(home.appointed_file.read_bytes(), type=_Appointment)
    except FileNotFoundError:
        return None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        detail = f"{home.appointed_file} is damaged: {error}"
        raise CareTraceError("appointed.damaged", detail, hint=PROVE_APPOINTED) from None
    return {name: bytes.fromhex(getattr(appointed, name)) for name in ("node", "service", "encryption")}


def encode_rotated_public_keys(public: Mapping[str, bytes]) -> bytes:
    """Return the file that ``load_rotated_public_keys`` reads."""
    keys = {name: key.hex() for name, key in public.items()}
    return msgspec.json.encode(_Appointment("caretrace.appointed/1", **keys)) + b"\n"


def check_membership(home: Home, config: Config, keys: KeyFile) -> None:
    """Check that a home's keys and genesis belong together, as far as the home shows it.

    Raises:
        CareTraceError: there is no genesis or no such member, or the keys are not the appointed ones.
    """
    genesis = load_genesis(home)
    member = genesis.member(config.name)
    if member is None and not exists(home.invite_file) and not exists(home.reopening_file):
        detail = f"{config.name} is not a founder of the network {genesis.body.name}"
        raise CareTraceError("member.unknown", detail, hint="others join with an invite: caretrace join INVITE")
    if keys.kind != "node":
        detail = f"{home.key_file} has {keys.kind} keys, not a node's"
        raise CareTraceError("member.keys_differ", detail, hint="put the node's own file back, or restore a backup")
    member = member or load_card(home.card_file).member()
    first = {"node": member.node_key, "service": member.service_key, "encryption": member.encryption_key}
    appointed = load_rotated_public_keys(home)
    if dict(keys.public) != (appointed or first):
        stated = "that the organisation appointed last" if appointed else "in the genesis file or the member card"
        hint = "finish it: caretrace members rekey" if exists(home.next_key_file) else PROVE_APPOINTED
        if not appointed and _is_new(home, config, keys):
            hint = (
                f"have them appointed: send {home.card_file} to another member for caretrace members rekey --card FILE "
                "(docs/operating/restore.md); or caretrace members recover apply"
            )
        raise CareTraceError("member.keys_differ", f"the keys in {home.key_file} are not those {stated}", hint=hint)


def _is_new(home: Home, config: Config, keys: KeyFile) -> bool:
    """Return whether a home still has the keys with which ``caretrace init`` made it."""
    if not exists(home.card_file):
        return False
    card = load_card(home.card_file)
    return (card.name, card.node_key) == (config.name, keys.public["node"].hex())
