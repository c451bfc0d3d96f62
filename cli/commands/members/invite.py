"""``caretrace members invite``: tells a hospital that wants to join which network this is.

Three similar names are different things:

* An ``Invite`` is what a member signs: genesis, the chain of epochs, the members' addresses and a certified block.
* A ``VerifiedInvite`` is an invite that ``load_invite`` has checked.
* An ``Invitation`` is the text that the new hospital's ``join --wait`` prints. It lets this command connect there.

A hospital's *card* has its name, public keys and addresses. The members vote on it.
"""

import os
import time
from pathlib import Path

import click
import msgspec

from caretrace.client.errors import CareTraceError
from caretrace.client.http import from_hex
from caretrace.client.lookup import call_operation, current_members
from caretrace.client.session import Session
from caretrace.client.times import rfc3339_from_ms
from caretrace.keys.keyfile import KeyFile, NodeKeys, load_key_file
from caretrace.keys.private_file import write_private
from caretrace.operations.ledger import EPOCHS_FILE, GENESIS_FILE, STATE, OneKey
from caretrace.protocol.block import (
    CERTIFICATE,
    HEADER,
    RESULT,
)
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.invite import (
    INVITE_VERSION,
    Contact,
    Invite,
    load_invite,
    sign_invite,
)
from caretrace.protocol.invite import Invitation as VerifiedInvite
from caretrace.protocol.members import ProposeJoining
from cli.command import CliCommand, CommandResult
from cli.founding.admission import deliver_invite
from cli.founding.invitation import Invitation, is_invitation, read_invitation
from cli.home import (
    require_member_name,
)
from cli.layout import format_fields
from cli.options import FILE, normalise_id_or_member_name, with_signing_session
from cli.passphrases import CliPassphraseSource
from cli.service import node_passphrases
from cli.session import home_of_node
from cli.summary import Summary
from node.proxy import configured_proxy
from node.settings.home import load_config


@click.command(
    "invite",
    cls=CliCommand,
    example="caretrace members invite ct2-mfrgg…\ncaretrace members invite harbour --home /var/lib/caretrace",
)
@click.argument("name", metavar="INVITATION|NAME", type=normalise_id_or_member_name)
@click.option("--out", metavar="FILE", type=FILE, help="Where to write it.  [NAME.card.json, or NAME.invite]")
@click.option("--yes", is_flag=True, help="Do not compare the words. Only if you run both machines yourself.")
@with_signing_session
def invite_hospital(session: Session, name: str, out: Path | None, yes: bool) -> CommandResult:
    """Give a hospital an invite, with the network's identity and the members' addresses.

    With the INVITATION that its join --wait has printed, the command connects to the hospital and fetches its card. You
    both compare six words by telephone. With a NAME, it writes the invite to a file.

    An invite admits nobody: propose the hospital's card, and vote. The node's service key signs the invite, so you need
    the node's passphrase.
    """
    if is_invitation(name):
        return _invite_online(session, read_invitation(name, "admission"), out, yes=yes)
    require_member_name(name)
    keys = load_key_file(home_of_node(session).key_file)
    made = _invite_for(session, keys, name)
    data = sign_invite(made, _open_node_keys(session, keys)["service"])
    place = out or Path(f"{name}.invite")
    fields = invite_fields(load_invite(data)) | {"file": str(place)}
    write_private(place, data, replace=True)
    done = CommandResult(fields, format_fields(fields.items())).with_sentence(
        f"Wrote the invite for {name} to {place}.", body=format_invite_fingerprint(load_invite(data))
    )
    return done.followed_by("\n\nSend it to the hospital, and tell them chain_id and service_key by telephone.")


def format_invite_fingerprint(verified_invite: VerifiedInvite) -> str:
    """Format the chain id and service key, which the two hospitals compare by telephone."""
    return format_fields(
        [
            ("chain_id", verified_invite.genesis.chain_id.hex()),
            ("service_key", verified_invite.invite.service_key.hex()),
        ]
    )


def _invite_online(session: Session, invitation: Invitation, out: Path | None, *, yes: bool) -> CommandResult:
    home = home_of_node(session)
    keys = load_key_file(home.key_file)
    seeds = _open_node_keys(session, keys)
    card, data = deliver_invite(
        invitation,
        seeds["node"],
        configured_proxy(home, load_config(home, os.environ)),
        lambda name: sign_invite(_invite_for(session, keys, name), seeds["service"]),
        yes=yes,
    )
    place = out or Path(f"{card.name}.card.json")
    write_private(place, msgspec.json.format(msgspec.json.encode(card)) + b"\n", replace=True)
    propose = f"caretrace members propose admit {place} --key {session.status.member}-organisation.key"
    if session.status.protocol.version >= DECLARED[ProposeJoining].since:
        propose += " --role validator --treats yes" if "validator" in card.roles else " --role observer --treats no"
    text = Summary(f"{card.name} has its invite, and you have its card.", [f"Next: {propose}"]).text()
    return CommandResult(invite_fields(load_invite(data)) | {"card": str(place)}, text)


def _open_node_keys(session: Session, keys: KeyFile) -> NodeKeys:
    assert isinstance(session.passphrases, CliPassphraseSource), "a command's session has its options"
    source = node_passphrases(home_of_node(session), session.passphrases)
    return keys.node_keys(source.open(keys, f"the node {session.status.member}"))


def _invite_for(session: Session, keys: KeyFile, name: str) -> Invite:
    contacts = [Contact(each.name, from_hex(each.node_key), tuple(each.addresses)) for each in current_members(session)]
    # The proof of any key contains the newest certified block, so any key will do.
    head, _ = call_operation(session, STATE, OneKey("00", proof=True))
    if not (head.header and head.result and head.certificate):
        raise CareTraceError("invite.too_early", "the network has not committed a block yet", hint="try again later")
    made = Invite(
        version=INVITE_VERSION,
        name=name,
        inviter=session.status.member,
        service_key=keys.public["service"],
        time_s=int(time.time()),
        genesis=session.node.get_bytes(GENESIS_FILE.path()),
        epochs=session.node.get_bytes(EPOCHS_FILE.path()),
        members=tuple(contacts),
        header=HEADER.decode(from_hex(head.header)),
        result=RESULT.decode(from_hex(head.result)),
        certificate=CERTIFICATE.decode(from_hex(head.certificate)),
    )
    session.require_same_network()
    return made


def invite_fields(verified_invite: VerifiedInvite) -> dict[str, object]:
    """Return an invite's content as output fields."""
    stated = verified_invite.invite
    return {
        "name": stated.name,
        "network": verified_invite.genesis.body.name,
        "chain_id": verified_invite.genesis.chain_id.hex(),
        "inviter": stated.inviter,
        "service_key": stated.service_key.hex(),
        "made": rfc3339_from_ms(stated.time_s * 1000),
        "height": stated.header.height,
        "epoch": stated.header.epoch,
        "members": [member.name for member in stated.members],
    }
