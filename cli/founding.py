"""``caretrace init``, ``found`` and ``join``: creates a node's home, and founds a network or joins one."""

import json
import os
import select
import sys
import termios
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Literal

import click
import msgspec

from caretrace.client.errors import CareTraceError, usage_error
from caretrace.client.http import Hex, part_of
from caretrace.client.session import Session
from caretrace.client.times import rfc3339
from caretrace.client.wallet import organisation_key
from caretrace.keys.keyfile import load_key_file
from caretrace.keys.private_file import write_private
from caretrace.protocol.block import (
    CERTIFICATE,
    HEADER,
    RAFT_VALIDATORS_MIN,
    RESULT,
    EngineName,
    faults_tolerated,
    majority,
    quorum,
)
from caretrace.protocol.genesis import (
    GENESIS_BYTES_MAX,
    KEY_KINDS,
    Genesis,
    GenesisError,
    Member,
    Parameters,
    as_rendered,
    check_body,
    encode_body,
    founding_preimage,
    render_file,
)
from caretrace.protocol.invite import (
    INVITE_BYTES_MAX,
    INVITE_VERSION,
    Contact,
    Invitation,
    Invite,
    load_invite,
    sign_invite,
)
from caretrace.protocol.signatures import SignatureError, sign, verify_signature
from caretrace.protocol.versions import FOUNDING
from cli.command import Answer, Noun, Verb, read_input
from cli.home import (
    RETENTION_UNSET,
    SET_RETENTION,
    Card,
    NewHome,
    as_owner,
    card_beside,
    create_home,
    home_option,
    listening_at,
    load_card,
    require_member_name,
    set_retention,
)
from cli.layout import facts, printable
from cli.options import FILE, FOLDER, allow_fewer, any_case, engine, new_passphrase, passphrase, protocol, signing
from cli.passphrases import Passphrases
from cli.running import run_node
from cli.session import home_of, home_of_node
from node.config import Home, load_config, multiaddr

# --- caretrace init ---------------------------------------------------------------------------------------------------


_USUAL_PORT = 4101
_ANSWER_S = 25
"""How long ``init`` waits for the retention. It is below the 30 s after which pexpect gives up."""
_YEARS = click.IntRange(0, 200)
_NOT_APART = (
    "the organisation key has the node's passphrase, which stays on this server. "
    "To give it another one, create the home with --organisation-passphrase-file."
)
_ABOUT_RETENTION = (
    "Patients can ask for the erasure of a record. If a law requires you to keep records, the node keeps each one for "
    "that many years after the record's year. With 0, it destroys the record at once."
)


@click.command(
    cls=Verb,
    example="caretrace init --name north --home /var/lib/caretrace --host north.example --port 4101",
)
@click.option("--name", required=True, help="The member's name in the network: lower-case letters, digits, -.")
@click.option("--home", metavar="DIR", type=FOLDER, help="Folder to create; it must not exist, or be empty.")
@click.option("--host", default="127.0.0.1", show_default=True, help="Address or name by which others find the node.")
@click.option(
    "--port", type=click.IntRange(1, 65535), default=_USUAL_PORT, show_default=True, help="TCP port of the node."
)
@click.option("--http", "http_tcp", default="off", show_default=True, help="HOST:PORT for health, and for people.")
@click.option(
    "--role",
    type=click.Choice(["validator", "observer"]),
    default="validator",
    show_default=True,
    help="Whether the node votes on blocks.",
)
@click.option("--organisation-key", metavar="FILE", type=FILE, help="File for the new key.  [NAME-organisation.key]")
@click.option("--rejoin", metavar="FILE", type=FILE, help="Your organisation's existing key; all other keys are new.")
@click.option("--organisation-passphrase-file", metavar="FILE", type=FILE, help="File with that key's passphrase.")
@click.option(
    "--retain-years",
    metavar="YEARS",
    type=_YEARS,
    envvar="CARETRACE_RETAIN_YEARS",
    help="How long your law requires you to keep a record that its patient wants erased.",
)
@new_passphrase
def init(
    name: str,
    home: Path | None,
    host: str,
    port: int,
    http_tcp: str,
    role: Literal["observer", "validator"],
    organisation_key: Path | None,
    rejoin: Path | None,
    organisation_passphrase_file: Path | None,
    retain_years: int | None,
    passphrases: Passphrases,
    no_passphrase: bool,
) -> Answer:
    """Create a node's home: its keys, its settings, and a card.

    Send the card to the other founders. The organisation key is written outside the home. It appoints and replaces all
    other keys, so keep it offline. With --rejoin, the existing organisation key is read, and the card is for members
    recover.

    If the command asks you for a passphrase, it also asks how long records must be kept. Scripts give --retain-years.
    """
    require_member_name(name)
    if rejoin and (organisation_key or organisation_passphrase_file):
        raise usage_error("--rejoin uses the existing organisation key: omit the options for a new one")
    if no_passphrase and organisation_passphrase_file:
        raise usage_error("use either --no-passphrase or --organisation-passphrase-file")
    place = home_of(home)
    cold = rejoin or organisation_key or Path(f"{name}-organisation.key")
    cold_passphrases = Passphrases(organisation_passphrase_file) if organisation_passphrase_file else passphrases
    wanted = NewHome(
        home=place,
        name=name,
        listen=listening_at(host, port),
        advertise=multiaddr(host, port),
        organisation_key=cold,
        passphrase=passphrases.choose(f"the node {name}", unprotected=no_passphrase),
        organisation_passphrase=None
        if rejoin
        else cold_passphrases.choose(f"the organisation {name}", unprotected=no_passphrase),
        http_tcp=http_tcp,
        role=role,
        rejoins=rejoin is not None,
        retain_years=retain_years,
    )
    create_home(wanted)
    is_attended = not (no_passphrase or passphrases.is_given) and sys.stdin.isatty() and sys.stderr.isatty()
    if retain_years is None and is_attended and not click.get_current_context().meta["as_json"]:
        retain_years = _ask_retention()
        if retain_years is not None:
            set_retention(wanted, retain_years)
    fields = {"name": name, "home": str(place.path), "card": str(place.card_file), "organisation_key": str(cold)}
    warning = f"TAKE {cold} OFFLINE: it replaces every other key of {name}, and a node never needs it."
    if not rejoin:
        warning += f"\nKeep {card_beside(cold)} beside it: found sign compares the draft with it."
    if passphrases.is_given and wanted.passphrase and wanted.passphrase == wanted.organisation_passphrase:
        warning += f"\n\nNote: {_NOT_APART}"
    if retain_years is None:
        warning += f"\n\nNote: {RETENTION_UNSET}. Before the first record, {SET_RETENTION}."
    return Answer(fields | {"retain_years": retain_years}, f"{facts(fields.items())}\n\n{warning}")


def _ask_retention() -> int | None:
    """Ask for the years; None without an answer. A script that types the passphrases does not expect this question."""
    click.echo(_ABOUT_RETENTION, err=True)
    with suppress(KeyboardInterrupt):
        while True:
            click.echo(
                f"For how many years must you keep records (Enter or {_ANSWER_S} s: later): ", nl=False, err=True
            )
            if not (select.select([sys.stdin], [], [], _ANSWER_S)[0] and (answer := sys.stdin.readline().strip())):
                break
            try:
                return int(_YEARS(answer))
            except click.BadParameter:
                click.echo(f"Type a number from {_YEARS.min} to {_YEARS.max}.", err=True)
    # The shell must not get half an answer.
    termios.tcflush(sys.stdin, termios.TCIFLUSH)
    click.echo(err=True)
    return None


# --- The draft of genesis ---------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Draft:
    """A genesis body that founders are signing; the existing signatures are valid."""

    body: bytes
    genesis: Genesis
    signatures: Mapping[str, bytes]

    @property
    def missing(self) -> list[str]:
        """The founders who have not signed yet."""
        return [member.name for member in self.genesis.body.members if member.name not in self.signatures]

    def render(self) -> bytes:
        """Return the draft as a file. With all signatures, it is the genesis file."""
        return render_file(self.body, self.signatures)


def draft_genesis(
    network: str,
    cards: Sequence[Card],
    parameters: Parameters,
    *,
    engine: EngineName = "pbft",
    allow_fewer: bool = False,
    version: int = FOUNDING,
) -> Draft:
    """Create the genesis body that the founders sign.

    With ``allow_fewer``, fewer validators than ``validators_min`` are possible. Genesis then states their number, so
    that all founders sign that too. ``version`` is the protocol version with which the network begins.

    Raises:
        CareTraceError: there are too few validators.
        GenesisError: two cards have the same name or key, or a key is not secure.
    """
    voters = sum("validator" in card.roles for card in cards)
    parameters = with_few(voters, parameters, engine, allow_fewer=allow_fewer)
    body = encode_body(network, parameters, tuple(card.member() for card in cards), engine=engine, version=version)
    return Draft(body, check_body(body), {})


def usual_parameters(engine: EngineName) -> Parameters:
    """Return the default parameters of a network with this engine."""
    return Parameters() if engine == "pbft" else Parameters(rotation_blocks=0, validators_min=RAFT_VALIDATORS_MIN)


def with_few(voters: int, parameters: Parameters, engine: EngineName, *, allow_fewer: bool) -> Parameters:
    """Return the parameters for this number of validators.

    Raises:
        CareTraceError: there are too few, and ``allow_fewer`` is not set.
    """
    if voters >= parameters.validators_min:
        return parameters
    if voters and allow_fewer:
        return replace(parameters, validators_min=voters)
    what = "Byzantine agreement" if engine == "pbft" else "raft, to continue after losing one,"
    detail = f"{voters} validators; {what} requires at least {parameters.validators_min}"
    hint = f"to found it anyway: --allow-fewer-than-four; of {tolerance(voters, engine)}" if voters else None
    raise CareTraceError("founding.too_few", detail, hint=hint)


def sign_draft(draft: Draft, seed: bytes, public_key: bytes) -> tuple[Draft, str]:
    """Add the signature of the founder who owns this organisation key; also returns the founder's name.

    Raises:
        CareTraceError: no founder has this key.
    """
    name = _founder(draft, public_key).name
    signature = sign(seed, founding_preimage(draft.genesis.chain_id))
    return Draft(draft.body, draft.genesis, {**draft.signatures, name: signature}), name


def _founder(draft: Draft, public_key: bytes) -> Member:
    for member in draft.genesis.body.members:
        if member.organisation_key == public_key:
            return member
    raise CareTraceError("founding.no_founder", "this organisation key does not belong to a founder in the draft")


def _load_draft(path: Path) -> Draft:
    """Read a draft and check its signatures.

    Raises:
        GenesisError: it is damaged, or a signature is invalid.
    """
    data = read_input(path, GENESIS_BYTES_MAX)
    try:
        content = json.loads(data)
        body = bytes.fromhex(content["body"])
        signatures = {str(name): bytes.fromhex(value) for name, value in content["signatures"].items()}
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        raise GenesisError(f"{path} is not a draft of a genesis file") from None
    genesis = check_body(body)
    draft = Draft(body, genesis, signatures)
    # Founders read the text and sign the bytes, so both must say the same.
    if draft.render() != as_rendered(data):
        raise GenesisError(f"{path}: its readable text differs from the bytes to be signed")
    for name, signature in signatures.items():
        _check_signature(genesis, name, signature)
    return draft


def _check_signature(genesis: Genesis, name: str, signature: bytes) -> None:
    member = genesis.member(name)
    if member is None:
        raise GenesisError(f"{name} has signed but is not a founder")
    try:
        verify_signature(member.organisation_key, founding_preimage(genesis.chain_id), signature)
    except SignatureError:
        raise GenesisError(f"the signature of {name} is not valid") from None


def _save_draft(draft: Draft, path: Path) -> Path:
    """Save a draft; when it is complete, write ``genesis.json`` beside it and remove the draft.

    Raises:
        CareTraceError: another genesis file exists there.
    """
    if draft.missing:
        write_private(path, draft.render(), replace=True)
        return path
    genesis = path.with_name("genesis.json")
    try:
        write_private(genesis, draft.render(), replace=False)
    except FileExistsError:
        raise CareTraceError("genesis.exists", f"{genesis} already exists and is never overwritten") from None
    path.unlink()
    return genesis


# --- caretrace found --------------------------------------------------------------------------------------------------


_USUAL_DRAFT = Path("genesis.draft.json")


class _FoundCommand(Noun):
    """``found CARD...`` writes the draft; ``found sign`` signs it."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if args and args[0] not in self.commands and args[0] not in ctx.help_option_names:
            args = ["draft", *args]
        return super().parse_args(ctx, args)


@click.group(cls=_FoundCommand)
def found() -> None:
    """Found a network from its members' cards; each founder signs."""


@found.command(
    "draft",
    schema="caretrace.found/1",
    example="caretrace found draft north/card.json east/card.json south/card.json west/card.json",
)
@click.argument("cards", metavar="CARD...", nargs=-1, required=True, type=FILE)
@click.option("--network", default="caretrace", show_default=True, help="The network's name.")
@click.option("--parameter", "changes", metavar="NAME=NUMBER", multiple=True, help="Change a limit of the network.")
@engine
@allow_fewer
@protocol
@click.option(
    "--out", metavar="FILE", type=FILE, default=_USUAL_DRAFT, show_default=True, help="Where to write the draft."
)
def draft(
    cards: tuple[Path, ...],
    network: str,
    changes: tuple[str, ...],
    engine: EngineName,
    allow_fewer: bool,
    protocol: int,
    out: Path,
) -> Answer:
    """Write the draft of a genesis file from the founders' cards.

    You can leave out the word `draft`: caretrace found CARD...
    """
    parameters = _parameters(changes, usual_parameters(engine))
    found_by = [load_card(path) for path in cards]
    made = draft_genesis(network, found_by, parameters, engine=engine, allow_fewer=allow_fewer, version=protocol)
    try:
        write_private(out, made.render(), replace=False)
    except FileExistsError:
        raise CareTraceError("draft.exists", f"{out} exists", hint="sign it, or remove it, or --out FILE") from None
    return _draft_answer(
        made, out, "Each founder now signs: caretrace found sign, with this file and its organisation key."
    )


@found.command("sign", example="caretrace found sign genesis.draft.json --organisation-key north-organisation.key")
@click.argument("draft_file", metavar="[DRAFT]", type=FILE, default=_USUAL_DRAFT)
@click.option(
    "--organisation-key", "--key", "key_file", metavar="FILE", type=FILE, required=True, help="Your organisation's key."
)
@click.option("--card", metavar="FILE", type=FILE, help="Your card.  [the home's, or the one beside the key]")
@click.option("--yes", is_flag=True, help="Do not ask; you have read the draft.")
@passphrase
def sign_genesis(draft_file: Path, key_file: Path, card: Path | None, yes: bool, passphrases: Passphrases) -> Answer:
    """Sign a draft as a founder, if it describes your organisation correctly.

    The command compares the draft with your card. In a terminal, it shows the draft and asks before it signs. The last
    signature turns the draft into genesis.json.
    """
    before = _load_draft(draft_file)
    key = organisation_key(key_file)
    founder = _founder(before, key.did)
    is_compared = _compare_with_card(founder, card, key_file)
    is_attended = sys.stdin.isatty() and sys.stderr.isatty() and not yes
    if is_attended:
        click.echo(f"{printable(_draft_text(before))}\n", err=True)
    if not is_compared:
        note = f"the keys of {founder.name} in the draft were NOT COMPARED with its card. Give --card FILE"
        click.echo(f"warning: {note}", err=True)
    # The question for the passphrase is the confirmation. A script that types it expects no other question.
    asks_passphrase = key.file.is_sealed and not passphrases.is_given
    if is_attended and not asks_passphrase and not click.confirm(f"Sign this for {founder.name}?", err=True):
        raise CareTraceError("founding.not_confirmed", "nothing was signed")
    signed, _ = sign_draft(before, passphrases.open(key.file, key.name)["organisation"], key.did)
    place = _save_draft(signed, draft_file)
    after = "All have signed. Put genesis.json into each home, then: caretrace start"
    answer = _draft_answer(signed, place, "Pass it on to those who are missing." if signed.missing else after)
    return Answer({**answer.fields, "card_compared": is_compared}, answer.text)


def _compare_with_card(founder: Member, card: Path | None, key_file: Path) -> bool:
    """Refuse a draft that describes a founder otherwise than their card. Return False if there is no card."""
    of_home, beside = home_of(None).card_file, card_beside(key_file)
    if card is None and of_home.exists() and load_card(of_home).name == founder.name:
        card = of_home
    if card is None and not beside.exists():
        return False
    mine = load_card(card or beside).member()
    # The node's address and role may have changed since the card was put beside the key.
    compared = [f"{kind}_key" for kind in KEY_KINDS] + (["name", "addresses", "roles"] if card else [])
    if differing := [name for name in compared if getattr(mine, name) != getattr(founder, name)]:
        detail = f"the draft's entry for {founder.name} differs from {card or beside} in {', '.join(differing)}"
        hint = "ask for a draft with your card; if that card is outdated, give the current one with --card"
        raise CareTraceError("founding.card_differs", f"{detail}; nothing was signed", hint=hint)
    return True


def _parameters(changes: Sequence[str], usual: Parameters) -> Parameters:
    known = asdict(usual)
    wanted: dict[str, Any] = {}
    for change in changes:
        name, _, number = change.partition("=")
        if name not in known or not number.isascii() or not number.isdigit() or len(number) > 18:
            raise usage_error(f"{change!r} is not NAME=NUMBER with one of {', '.join(sorted(known))}")
        wanted[name] = int(number)
    return replace(usual, **wanted)


def _draft_answer(draft: Draft, place: Path, advice: str) -> Answer:
    return Answer(_draft_fields(draft) | {"file": str(place)}, f"{_draft_text(draft, file=str(place))}\n\n{advice}")


def _draft_fields(draft: Draft) -> dict[str, object]:
    body = draft.genesis.body
    return {
        "network": body.name,
        "engine": body.engine,
        "protocol": body.version,
        "chain_id": draft.genesis.chain_id.hex(),
        "signed": sorted(draft.signatures),
        "missing": draft.missing,
        "tolerance": tolerance(len(draft.genesis.validators.validators), body.engine),
    }


def _draft_text(draft: Draft, **more: str) -> str:
    """Return all that the founders sign: the network, its unusual limits, and each member with all keys."""
    body = draft.genesis.body
    usual = asdict(usual_parameters(body.engine))
    limits = {name: value for name, value in body.parameters if value != usual.get(name)}
    members = [
        facts(
            [("member", member.name), ("role", member.roles), ("addresses", member.addresses)]
            + [(f"{kind}_key", getattr(member, f"{kind}_key").hex()) for kind in KEY_KINDS]
        )
        for member in body.members
    ]
    return "\n\n".join([facts((_draft_fields(draft) | limits | more).items()), *members])


def tolerance(count: int, engine: EngineName = "pbft") -> str:
    """Say how many of ``count`` validators must agree, may lie, and may be offline."""
    if engine == "raft":
        needed = majority(count)
        words = f"{count} validators: {needed} must agree, {count - needed} may be offline"
        return f"{words}, and NONE MAY LIE: with raft one organisation runs them all, and one hostile node can fork it"
    needed, faults = quorum(count), faults_tolerated(count)
    words = f"{count} validators: {needed} must agree, {count - needed} may be offline"
    if faults:
        return f"{words}, {faults} may lie"
    return (
        f"{words}, and NONE MAY LIE: with fewer than four a single hostile node, or a stolen key, can fork the ledger"
    )


# --- Joining a network ------------------------------------------------------------------------------------------------


class _Head(msgspec.Struct):
    header: Hex
    result: Hex
    certificate: Hex | None


@click.command("invite", cls=Verb, example="caretrace members invite harbour --home /var/lib/caretrace")
@click.argument("name", metavar="NAME", type=any_case)
@click.option("--out", metavar="FILE", type=FILE, help="Where to write it.  [NAME.invite]")
@signing
def invite(session: Session, name: str, out: Path | None) -> Answer:
    """Write an invite for a hospital, with the network's identity and the members' addresses.

    An invite admits nobody: propose the hospital's card, and vote. The node's service key signs the invite, so you need
    the node's passphrase.
    """
    require_member_name(name)
    keys = load_key_file(home_of_node(session).key_file)
    contacts = [
        Contact(
            part_of(member, "name", str),
            bytes.fromhex(part_of(member, "node_key", str)),
            tuple(part_of(member, "addresses", list[str])),
        )
        for member in session.members()
    ]
    # The proof of any key contains the newest certified block, so any key will do.
    head = session.node.get("/v1/state/00", _Head, proof="true")
    if head.certificate is None:
        raise CareTraceError("invite.too_early", "the network has not committed a block yet", hint="try again later")
    made = Invite(
        version=INVITE_VERSION,
        name=name,
        inviter=session.status.member,
        service_key=keys.public["service"],
        time_s=int(time.time()),
        genesis=session.node.get_bytes("/v1/genesis"),
        epochs=session.node.get_bytes("/v1/epochs"),
        members=tuple(contacts),
        header=HEADER.decode(bytes.fromhex(head.header)),
        result=RESULT.decode(bytes.fromhex(head.result)),
        certificate=CERTIFICATE.decode(bytes.fromhex(head.certificate)),
    )
    session.require_same_network()
    data = sign_invite(made, session.passphrases.open(keys, f"the node {session.status.member}")["service"])
    place = out or Path(f"{name}.invite")
    fields = _invite_fields(load_invite(data)) | {"file": str(place)}
    write_private(place, data, replace=True)
    return Answer(
        fields,
        f"{facts(fields.items())}\n\nSend it to the hospital, and tell them chain_id and service_key by telephone.",
    )


def _invite_fields(found: Invitation) -> dict[str, object]:
    stated = found.invite
    return {
        "name": stated.name,
        "network": found.genesis.body.name,
        "chain_id": found.genesis.chain_id.hex(),
        "inviter": stated.inviter,
        "service_key": stated.service_key.hex(),
        "made": rfc3339(stated.time_s * 1000),
        "height": stated.header.height,
        "epoch": stated.header.epoch,
        "members": [member.name for member in stated.members],
    }


@click.command("join", cls=Verb, example="caretrace join harbour.invite --home /var/lib/caretrace")
@click.argument("invite_file", metavar="INVITE", type=FILE)
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the node, as init made it.")
@click.option("--no-start", is_flag=True, help="Only prepare the home; caretrace start runs the node later.")
@passphrase
def join(invite_file: Path, home: Path | None, no_start: bool, passphrases: Passphrases) -> Answer:
    """Join a network with an invite, and run the node until it is stopped.

    The command checks the invite and stores its network in the home. The node connects once the members have admitted
    its card. Its log and `caretrace status` show what it is waiting for.
    """
    place = home_of(home)
    config = load_config(place, os.environ)
    data = read_input(invite_file, INVITE_BYTES_MAX)
    found = load_invite(data)
    _check_invited(place, config.name, found)
    _store_invite(place, data, found)
    if not no_start:
        return run_node(place, passphrases)
    fields = _invite_fields(found) | {"home": str(place.path)}
    start = f"caretrace start {home_option(place.path)}"
    after = f"Compare chain_id and service_key with {found.invite.inviter} by telephone; then: {start}"
    return Answer(fields, f"{facts(fields.items())}\n\n{after}")


def _check_invited(home: Home, name: str, found: Invitation) -> None:
    if found.invite.name != name:
        raise usage_error(f"the invite is for {found.invite.name}, and this home is {name}'s")
    if load_card(home.card_file).name != name:
        raise CareTraceError("card.damaged", f"{home.card_file} belongs to another member")


def _store_invite(home: Home, data: bytes, found: Invitation) -> None:
    with as_owner(home.path):
        try:
            write_private(home.genesis_file, found.invite.genesis, replace=False)
        except FileExistsError:
            if as_rendered(home.genesis_file.read_bytes()) != found.invite.genesis:
                detail = f"{home.genesis_file} is of another network than the invite"
                raise CareTraceError("genesis.exists", detail, hint="make another home for it") from None
        # A newer invite may replace an older one, because members move.
        write_private(home.invite_file, data, replace=True)
