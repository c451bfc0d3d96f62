"""Tells from a restored node's status why it cannot join the others, and what its operator does next."""

import shlex
from collections.abc import Iterable
from enum import StrEnum, auto
from typing import NamedTuple

from caretrace.answers.status import REFUSED, WRONG_IDENTITY, Peer, Status
from cli.home import format_home_option
from node.settings.home import Home


class RestoreCase(StrEnum):
    """What keeps a restored node out. The value is the ``diagnosis`` in the JSON output."""

    # The other members refuse this node's key.
    OWN_KEYS_REPLACED = auto()
    # Other members have replaced their keys since the backup, so this node refuses them.
    OTHER_KEYS_REPLACED = auto()
    # Too few validators could vote, even if all absent members returned. Only a reopening helps.
    QUORUM_LOST = auto()
    # Members that are needed do not answer. They may still come back.
    MEMBERS_UNREACHABLE = auto()


class RestoreDiagnosis(NamedTuple):
    """A case, and what shows it. If it ``is_final``, waiting does not help."""

    case: RestoreCase
    evidence: str
    is_final: bool = True


def has_blocks_of_peers(status: Status) -> bool:
    """Tell whether a node has as many blocks as most of its connected peers."""
    heights = sorted(peer.height for peer in status.peers if peer.connected and peer.height is not None)
    return bool(heights) and status.height >= heights[(len(heights) - 1) // 2]


def diagnose(status: Status) -> RestoreDiagnosis | None:
    """Return the case of a node that has its backup's keys; None while it catches up, or if nothing is wrong."""
    if not status.peers:
        return RestoreDiagnosis(RestoreCase.QUORUM_LOST, "this node was the only one, so no other has the ledger")
    absent = [peer for peer in status.peers if not peer.connected]
    if len(absent) == len(status.peers):
        return _diagnose_keys(absent) or _unreachable(absent)
    if not has_blocks_of_peers(status) or status.quorum.have >= status.quorum.need:
        return None
    # A peer with ``votes_lost`` cannot vote until it has a new node key, like this node.
    restored = [peer for peer in status.peers if peer.connected and peer.votes_lost]
    voters = [
        peer for peer in status.peers if peer.connected and peer.name in status.validators and not peer.votes_lost
    ]
    # A member that does not answer may work, and may have become a validator in blocks that this node lacks.
    if len(voters) + len(absent) < status.quorum.need:
        names = ", ".join([status.name, *(peer.name for peer in restored)])
        evidence = f"the quorum is lost: {status.quorum.need} validators must vote, and these no longer can: {names}"
        return RestoreDiagnosis(RestoreCase.QUORUM_LOST, evidence)
    return _unreachable(absent) if absent else None


def _diagnose_keys(absent: list[Peer]) -> RestoreDiagnosis | None:
    refusing = [peer for peer in absent if peer.why == REFUSED]
    rekeyed = [peer for peer in absent if peer.why == WRONG_IDENTITY]
    # A few such answers may come from nodes that are behind.
    if 2 * (len(refusing) + len(rekeyed)) <= len(absent):
        return None
    if refusing:
        names = _names(refusing)
        evidence = f"the backup is older than this node's keys, or its member was removed: it is refused by {names}"
        return RestoreDiagnosis(RestoreCase.OWN_KEYS_REPLACED, evidence)
    evidence = f"the backup is older than the keys of {_names(rekeyed)}, so this node does not recognise them"
    return RestoreDiagnosis(RestoreCase.OTHER_KEYS_REPLACED, evidence)


def _unreachable(absent: list[Peer]) -> RestoreDiagnosis:
    reasons = ", ".join(f"{peer.name} ({peer.why or 'no answer'})" for peer in absent)
    # A member behind a firewall dials this node by itself, which may take a minute.
    return RestoreDiagnosis(RestoreCase.MEMBERS_UNREACHABLE, f"this node does not reach {reasons}", is_final=False)


def _names(peers: Iterable[Peer]) -> str:
    return ", ".join(peer.name for peer in peers)


def describe_next_step(case: RestoreCase, member: str, home: Home) -> str:
    """Say what the operator does in a case. For replaced keys of its own, the home must have a new card."""
    place = format_home_option(home.path)
    card = shlex.quote(str(home.next_card_file))
    rebuild = "run this command with --ledger in place of --organisation-key"
    steps = {
        RestoreCase.OWN_KEYS_REPLACED: [
            f"send {card} to another member, which submits your new keys. None of these files is secret:",
            "  they: caretrace members rekey --card new-card.json --out keys.json",
            f"  you:  caretrace members sign keys.json --card {card} --key {member}-organisation.key",
            "  they: caretrace members send keys.json",
            f"  they: caretrace receipt state member {member} --out {member}.receipt",
            "  they: caretrace ledger export --epochs --out epochs.bin",
            f"  you:  caretrace members rekey --appointed {member}.receipt --epochs epochs.bin {place}",
            "Then run this command again.",
        ],
        RestoreCase.OTHER_KEYS_REPLACED: [
            "ask another member for an invite, which has the current keys:",
            f"  they: caretrace members invite {member}",
            f"  you:  caretrace join {member}.invite --no-start {place}",
            "Then run this command again.",
        ],
        RestoreCase.QUORUM_LOST: [f"{rebuild}: docs/operating/reopen.md"],
        RestoreCase.MEMBERS_UNREACHABLE: [
            "telephone their operators. If their nodes run, check this machine's address and firewall.",
            f"Only if they are lost for good too, {rebuild}.",
        ],
    }
    return "\n".join(steps[case])
