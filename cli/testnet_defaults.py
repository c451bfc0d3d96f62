"""What nobody has to type on a test network, where one person plays everybody: a new key, and a person's node."""

from contextlib import suppress
from dataclasses import replace
from functools import cache
from pathlib import Path

import click

from caretrace.answers.people import Person
from caretrace.answers.status import Status
from caretrace.client.errors import CareTraceError
from caretrace.client.locator import NodeAndWalletLocator
from caretrace.client.session import Session
from caretrace.client.wallet import Wallet
from caretrace.keys.did import DidError, encode_did, is_did
from caretrace.keys.keyfile import KeyFileError, Kind
from caretrace.operations.node import STATUS
from caretrace.operations.people import PERSON
from cli.command import TerminalFeedback, command_names, is_among
from cli.patient_spellings import PATIENT_METAVARS
from cli.session import CliNodeLocator

LOCATOR_OPTIONS = ("node_name", "node_home", "folder", "wallet_folder")
_HOSPITAL_ACTS = (
    *("members", "officer", "product", "treatment declare", "treatment end", "treatment lift"),
    *("patient activate", "patient choose-hospital", "patient claim", "patient confirm-claim"),
    *("patient forget", "patient register"),
)
"""In these commands the node says which hospital acts, and that is often not the person's own."""
_PROBE_TIMEOUT_S = 5.0
_LOCATOR = "caretrace.locator"


def create_missing_test_key(session: Session, name: str, kind: Kind) -> None:
    """Create a person's key if the wallet is a test network's, and does not know the name.

    Raises:
        CareTraceError: the name is invalid, or the node belongs to another network.
    """
    if not _has_test_wallet(session.locator) or is_did(name) or session.wallet.knows(name, session.status.member):
        return
    session.require_same_network()
    passphrase = session.passphrases.of(name) if session.passphrases.is_given else None
    session.wallet.create_key(name, kind, passphrase=passphrase)
    session.feedback.note(f"created a test key for {name}")


def locator_of_command(ctx: click.Context) -> CliNodeLocator:
    """Return where a command finds node and wallet. On a test network, the default is the node of its person."""
    if _LOCATOR not in ctx.meta:
        locator = CliNodeLocator(*(ctx.params[name] for name in LOCATOR_OPTIONS))
        # The command itself reports a wrong name, wallet or folder.
        with suppress(CareTraceError, DidError, KeyFileError, OSError):
            if (person := _person_of(ctx)) and not locator.names_a_node and _has_test_wallet(locator):
                timeout_s = min(ctx.params["timeout_s"], _PROBE_TIMEOUT_S)
                locator = replace(locator, default_node=_find_own_node(locator, person, timeout_s))
        ctx.meta[_LOCATOR] = locator
    found: CliNodeLocator = ctx.meta[_LOCATOR]
    return found


def _has_test_wallet(locator: NodeAndWalletLocator) -> bool:
    try:
        testnet = locator.testnet
    except CareTraceError, OSError:
        return False  # A command that names its node and its wallet needs no test network. Others report this.
    return testnet is not None and locator.wallet.resolve() == testnet.wallet.resolve()


def _person_of(ctx: click.Context) -> str | None:
    """Return who signs a command, or else whom it is about."""
    if is_among(" ".join(command_names(ctx)), _HOSPITAL_ACTS):
        return None
    values = {
        spelling: ctx.params[param.name]
        for param in ctx.command.params
        if param.name and isinstance(ctx.params.get(param.name), str)
        for spelling in ([param.metavar] if isinstance(param, click.Argument) else param.opts)
    }
    spellings = ("--as", "--patient", *PATIENT_METAVARS, "--practitioner", "PRACTITIONER", "WHO")
    return next((values[each] for each in spellings if each in values), None)


def _find_own_node(locator: CliNodeLocator, person: str, timeout_s: float) -> str | None:
    """Return the node of a person's hospital, or another one if that does not answer; None if no node knows them."""
    assert locator.testnet is not None, "the wallet is a test network's"
    homes = locator.testnet.homes
    wallet = Wallet(locator.wallet)
    if any(wallet.knows(f"{person}@{member}") for member in homes):
        return None  # The person has a chart at several hospitals, and the node chooses among their keys.
    path = PERSON.path(did=encode_did(wallet.did(person)))

    @cache
    def member_according_to(node: str) -> str | None:
        try:
            client = NodeAndWalletLocator(home_option=homes[node]).connect(timeout_s)
            found = client.get(path, Person, keys="true")
        except CareTraceError:
            return None  # It is stopped, or lacks the block that has registered the person.
        return found.present_member or found.member

    member = next(filter(None, map(member_according_to, homes)), None)
    if member is None or member not in homes:
        return None
    if member_according_to(member):
        return member
    answering = [node for node in homes if member_according_to(node)]
    # A node that is not ready is still better than none: it keeps a revocation until the quorum returns.
    other = next((node for node in answering if _is_ready(homes[node], timeout_s)), answering[0])
    TerminalFeedback().note(f"{person}'s node {member} does not answer; using {other}")
    return other


def _is_ready(home: Path, timeout_s: float) -> bool:
    try:
        return NodeAndWalletLocator(home_option=home).connect(timeout_s).get(STATUS.path(), Status).ready
    except CareTraceError:
        return False
