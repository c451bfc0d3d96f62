"""``caretrace members``: the command group, the list of members, and a node's change of address."""

import os
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import click

from caretrace.answers.members import Member
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import convert_response, from_hex
from caretrace.client.lookup import call_operation, fetch_member
from caretrace.client.session import Session
from caretrace.client.times import rfc3339_from_ms
from caretrace.keys.private_file import write_private
from caretrace.operations.members import MEMBER, OneMember
from cli.command import CommandGroup, CommandResult
from cli.commands.members.transactions import (
    pending_signing_officers,
    signing_officers_of,
)
from cli.home import format_home_option, listen_addresses_for, run_as_home_owner, running_pid, update_card_addresses
from cli.layout import format_fields, format_table
from cli.options import hospital_name, with_read_only_session
from cli.preflight import find_address_change_risks, force_option, warn_or_refuse_on_risks
from cli.session import home_of_node
from cli.settings_file import with_settings
from cli.summary import Summary, format_count
from node.settings.config import Config, format_multiaddr, parse_config, parse_multiaddr
from node.settings.home import load_config

_POLL_INTERVAL_S = 0.1
_REMOVED = "removed: its keys are no longer valid, and the records that it holds cannot be served"


@click.group(
    cls=CommandGroup,
    elsewhere={
        "invite": "cli.commands.members.invite:invite_hospital",
        "officers": "cli.commands.members.officers:officers",
        "proposals": "cli.commands.members.governance:list_proposals",
        "propose": "cli.commands.members.governance:propose",
        "recover": "cli.commands.members.recover:recover",
        "rekey": "cli.commands.members.key_rotation:rotate_node_keys",
        "send": "cli.commands.members.officers:submit_multisig_file",
        "share-for-treatment": "cli.commands.members.sharing:share_for_treatment",
        "sign": "cli.commands.members.officers:sign_multisig_file",
        "vote": "cli.commands.members.governance:vote_on_proposal",
        "withdraw": "cli.commands.members.governance:withdraw_proposal",
    },
)
def members() -> None:
    """The members of the network, and votes about them."""


@members.command("list", example="caretrace members list --node north")
@with_read_only_session
def list_members(session: Session) -> CommandResult:
    """List the current members, which of them vote on blocks, which treat patients, and who signs for each."""
    fields = session.members()
    found = convert_response(fields, list[Member])
    columns: dict[str, Callable[[Member], object]] = {
        "MEMBER": lambda each: each.name,
        "ROLE": lambda each: each.roles,
        "VALIDATES": lambda each: each.validates,
        **({"TREATS": _treats, "SIGNED BY": _signed_by} if session.status.protocol.version >= 3 else {}),
        "ADDRESSES": lambda each: each.addresses,
    }
    rows = [[cell(each) for cell in columns.values()] for each in found]
    agreement = {"engine": session.status.engine, "epoch": session.status.epoch}
    pending = [line for member in found for line in describe_pending_changes(member)]
    listed = format_table(list(columns), rows, "no members")
    voting = sum(each.validates for each in found)
    sentence = f"The network has {format_count(len(found), 'member')}, and {voting} of them validate."
    summary = Summary(sentence, body="\n\n".join([listed, *pending]), mark=None)
    text = "\n\n".join([listed, *pending, format_fields(agreement.items())])
    return CommandResult({**agreement, "members": fields}, text).with_summary(lambda: summary)


def _signed_by(member: Member) -> str:
    found = signing_officers_of(member)
    if found.keys == (from_hex(member.organisation_key),):
        return "organisation key"
    return f"{found.needed} of {', '.join(key.hex()[:8] for key in found.keys)}"


def describe_pending_changes(member: Member) -> Iterator[str]:
    """Yield what the members have decided about a member that has not taken effect yet."""
    until = member.seat_offered_until or ""
    if until > rfc3339_from_ms(int(time.time() * 1000)):
        yield f"{member.name} is offered the validator role until {until}. Its node accepts once it has caught up."
    if appointed := pending_signing_officers(member):
        keys = ", ".join(key[:8] for key in appointed.keys)
        yield (
            f"From {appointed.from_} on, {appointed.needed} of {keys} sign for {member.name}. "
            "If its keys are not lost: caretrace members officers object"
        )


def _treats(member: Member) -> object:
    if member.treats is None:
        return "not voted on"
    return "yes, next emergency with a second" if member.treats and member.second_needed_after else member.treats


@members.command("show", example="caretrace members show north")
@click.argument("name", metavar="NAME", type=hospital_name)
@with_read_only_session
def show_member(session: Session, name: str) -> CommandResult:
    """Show a current or removed member: roles, keys, addresses.

    Without a successor, the records of a removed member cannot be served, and its practitioners cannot read. Its
    patients can still decide.
    """
    found, fields = call_operation(session, MEMBER, OneMember(name))
    words = f"\n\n{_REMOVED}" if found.removed else ""
    if found.successor:
        words = f"\n\nremoved: {found.successor} has taken over its patients, staff, records and goods"
    if found.removed:
        standing = "was removed"
    elif found.validates:
        standing = "validates"
    else:
        standing = "is a member, and does not validate"
    about = {
        "roles": found.roles,
        "addresses": found.addresses,
        "signed by": _signed_by(found),
        "treats": _treats(found),
        "took over from": found.predecessors or None,
        "keys replaced": found.keys_replaced,
    }
    body = "\n\n".join([format_fields(about.items()), *describe_pending_changes(found)])
    return (
        CommandResult(fields, format_fields(fields.items()))
        .with_sentence(f"{found.name} {standing}.", body=body, mark=None)
        .followed_by(words)
    )


# --- A new address for a node -----------------------------------------------------------------------------------------


@members.command(
    "move",
    example="caretrace members move --host north-2.example --home /var/lib/caretrace\n"
    "caretrace members move --port 4102 --home /var/lib/caretrace",
)
@click.option("--host", help="Address or name by which others find the node now.  [as before]")
@click.option("--port", type=click.IntRange(1, 65535), help="TCP port by which others find it.  [as before]")
@force_option
@with_read_only_session
def announce_new_address(session: Session, host: str | None, port: int | None, force: bool) -> CommandResult:
    """Announce your node's new address to all members.

    It is written into the node's settings. The node signs it and sends it to the other members, and they pass it on
    to those that are offline now. Nobody else has to do anything. The command refuses an address that is in use.
    """
    if host is None and port is None:
        raise usage_error("give the node's new address: --host, --port, or both")
    home = home_of_node(session)
    config = load_config(home, os.environ)
    old = parse_multiaddr(config.addresses[0])
    new = (host or old[0], port or old[1])
    advertise = (format_multiaddr(*new),)
    listen = _listen_after(config, old, new)
    text = home.config_text()
    settings = with_settings(
        text, {("advertise",): advertise} | ({("listen",): listen} if listen != config.listen else {})
    )
    planned = parse_config(settings.encode(), os.environ)
    if (planned.advertise, planned.listen) != (advertise, listen):
        raise usage_error("an environment variable overrides the settings: change CARETRACE_ADVERTISE or _LISTEN there")
    warn_or_refuse_on_risks(find_address_change_risks(home, config, planned), force=force)
    with run_as_home_owner(home.path):
        write_private(home.config_file, settings.encode(), replace=True)
        update_card_addresses(home, advertise)
    pid = running_pid(home)
    needs_restart = pid is not None and listen != config.listen
    if pid is not None and not needs_restart:
        os.kill(pid, signal.SIGHUP)
        _await_announcement(session, config.name, advertise)
    fields = {"name": config.name, "addresses": advertise, "listen": listen, "restart": needs_restart}
    done = CommandResult(fields, format_fields(fields.items())).with_sentence(
        f"The settings of {config.name} have its new address.", *advertise
    )
    return done.followed_by(f"\n\n{_next_step(home.path, pid, needs_restart=needs_restart)}")


def _next_step(home: Path, pid: int | None, *, needs_restart: bool) -> str:
    if pid and not needs_restart:
        return "The node has announced it."
    stop = f"caretrace stop {format_home_option(home)}; " if pid else ""
    return f"The node announces it when it starts: {stop}caretrace start {format_home_option(home)}"


def _listen_after(config: Config, old: tuple[str, int], new: tuple[str, int]) -> tuple[str, ...]:
    """Return the node's listening addresses after the move.

    A port that a gateway forwards to, and an interface other than the former address, do not change.
    """
    listen: list[str] = []
    for address in config.listen:
        host, port = parse_multiaddr(address)
        port = new[1] if port == old[1] else port
        moved = listen_addresses_for(new[0], port) if host == old[0] != new[0] else (format_multiaddr(host, port),)
        listen += [each for each in moved if each not in listen]
    return tuple(listen)


def _await_announcement(session: Session, name: str, addresses: tuple[str, ...]) -> None:
    deadline = time.monotonic() + session.timeout_s
    while tuple(fetch_member(session, name).addresses) != addresses:
        if time.monotonic() > deadline:
            detail = f"the node has not announced its new address within {session.timeout_s:g} s"
            hint = "the address is in its settings, and it keeps trying: caretrace members list"
            raise CareTraceError("address.not_announced", detail, exit_code=Exit.NOT_COMMITTED, hint=hint)
        time.sleep(_POLL_INTERVAL_S)
