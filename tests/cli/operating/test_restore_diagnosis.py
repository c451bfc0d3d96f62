"""``restore`` says that the quorum is lost only if it knows, and gives up only if waiting cannot help."""

from types import SimpleNamespace

import pytest

from caretrace.answers.status import REFUSED, WRONG_IDENTITY, Peer, Quorum
from cli.commands.restore.diagnosis import diagnose

PEERS = {
    "votes": {"connected": True, "height": 9},
    "ahead": {"connected": True, "height": 90},
    "restored": {"connected": True, "height": 9, "votes_lost": True},
    "silent": {"connected": False, "height": None, "why": "connection refused"},
    "refuses": {"connected": False, "height": None, "why": REFUSED},
    "rekeyed": {"connected": False, "height": None, "why": WRONG_IDENTITY},
}


@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ("votes votes votes", None),
        ("ahead rekeyed rekeyed", None),
        ("votes votes silent", ("members_unreachable", False)),
        ("silent silent silent", ("members_unreachable", False)),
        ("refuses silent silent", ("members_unreachable", False)),
        ("refuses refuses silent", ("own_keys_replaced", True)),
        ("refuses rekeyed rekeyed", ("own_keys_replaced", True)),
        ("rekeyed rekeyed rekeyed", ("other_keys_replaced", True)),
        ("restored votes votes", ("quorum_lost", True)),
        ("restored silent silent silent", ("members_unreachable", False)),
        ("", ("quorum_lost", True)),
    ],
)
def test_the_answers_of_the_other_members_decide_the_case(others, expected):
    peers = [Peer(name=f"member{at}", latency_ms=None, **PEERS[kind]) for at, kind in enumerate(others.split())]
    validators = ["west", "member0", "member1", "member2"]
    quorum = Quorum(have=others.count("votes"), need=3)

    found = diagnose(SimpleNamespace(name="west", height=9, peers=peers, validators=validators, quorum=quorum))

    assert (found and (found.case, found.is_final)) == expected
