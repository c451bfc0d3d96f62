"""A primary that orders everything but a revocation: nobody reads meanwhile, and the others soon go on without it."""

import time
from collections.abc import Iterator
from dataclasses import dataclass, replace

import pytest

from caretrace.protocol.codec import encode, parse_typed_id
from caretrace.protocol.consent import Revoke
from caretrace.protocol.receipt import Proven
from caretrace.protocol.transaction import derived_id
from node.hospital.member.custodian import PeerRefusal
from node.hospital.records.release.read_messages import KEY_ANSWER, KEY_SERVICE, RecordKeyRequest
from tests.support.consent_attack_setup import admitted
from tests.support.hostile_network import HONEST, HOSTILE, PARAMETERS, network_with_guests
from tests.support.hostile_validator import HostileValidator, hostile_validator, in_time
from tests.support.raw_transactions import caller, committed, harmless, id_of, order, refusal_of
from tests.support.running_network import until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

# South reigns from height 24, for twelve blocks.
REIGN_BLOCKS = 12
# So that three seconds, which the others bear, are fewer blocks than it reigns for.
BLOCK_EVERY_S = 0.45


@pytest.fixture(scope="module")
def censor(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HostileValidator]:
    parameters = replace(PARAMETERS, rotation_blocks=REIGN_BLOCKS)
    with network_with_guests(tmp_path_factory.mktemp("c") / "net", parameters) as network:
        network.kill(HOSTILE)
        with hostile_validator(network, *HONEST) as validator:
            yield validator


def test_a_primary_that_holds_back_a_revocation_and_orders_its_own_read_gets_no_key_for_it(
    censor: HostileValidator,
) -> None:
    network = censor.network
    ward = admitted(censor.network)
    ben = caller(network, "ben", "south")

    def read_first() -> tuple[Proven, bytes, bytes] | None:
        consent = ward.grant(ben)
        view = censor.take_turn()
        revocation = ward.patient.call("consent.revoke", Revoke(consent))
        read = ward.request(ben)
        # Handed in at west, and heard of at north, which keeps the record, before any block holds it.
        assert refusal_of(network, "west", revocation) == ""
        until(lambda: network.status("north")["mempool"] or network.status("north")["view"] > view)
        made = censor.block(read, view=view)
        censor.member.tell(censor.proposal(made), *HONEST)
        if not censor.is_taken(made):
            return None
        permitted = committed(network, "north", id_of(read))
        request = RecordKeyRequest(derived_id(permitted.transaction.id), permitted.header.height)
        answer = censor.member.ask("north", KEY_SERVICE.name, encode(request))
        still_waits = network.status("north")["mempool"]
        censor.member.tell(censor.proposal(censor.block(revocation, view=view)), *HONEST)
        return (permitted, answer, revocation) if still_waits else None

    permitted, key_answer, revocation = in_time(read_first)
    answer = KEY_ANSWER.decode(key_answer)

    assert permitted.outcome.code == "ok"
    assert isinstance(answer, PeerRefusal)
    assert answer.code == "consent.denied"
    assert committed(network, "north", id_of(revocation)).outcome.code == "ok"


def test_a_revocation_that_the_primary_leaves_out_is_committed_all_the_same(censor: HostileValidator) -> None:
    last = in_time(lambda: left_out(censor))

    assert last.proven.header.proposer != HOSTILE
    assert last.proven.header.first_view > last.view
    assert 3 <= last.reigned < REIGN_BLOCKS


@dataclass(frozen=True)
class LeftOut:
    """A revocation that the hostile primary left out: in which view, for how many blocks, and what came of it."""

    view: int
    reigned: int
    proven: Proven


def left_out(censor: HostileValidator) -> LeftOut | None:
    """Order everything but a revocation until the others complain of it; nothing if they go on for another reason."""
    network = censor.network
    grant = ("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT", "--node", "north")
    consent = parse_typed_id("c", network.ask(*grant)["consent"])
    view = censor.take_turn()
    revocation = caller(network, "pia", "north").call("consent.revoke", Revoke(consent))
    made = censor.block(harmless(network), view=view)
    reigned = 0
    began_s = time.monotonic()
    said = f"{HOSTILE} leaves out transaction {id_of(revocation)}"

    assert refusal_of(network, "north", revocation) == ""
    while network.status("east")["view"] == view and reigned < REIGN_BLOCKS:
        censor.member.tell(censor.proposal(made), *HONEST)
        until(lambda made=made: is_at(censor, made.header.height) or network.status("east")["view"] > view)
        censor.follow()
        reigned += 1
        time.sleep(max(0, began_s + reigned * BLOCK_EVERY_S - time.monotonic()))
        made = censor.block(harmless(network), view=view)
    proven = committed(network, "west", id_of(revocation))
    assert proven.outcome.code == "ok"
    is_why = sum(said in network.log(name) for name in HONEST) >= 2
    return LeftOut(view, reigned, proven) if is_why or reigned == REIGN_BLOCKS else None


def is_at(censor: HostileValidator, height: int) -> bool:
    return all(censor.network.status(name)["height"] >= height for name in HONEST)


def test_after_that_the_others_agree_as_before(censor: HostileValidator) -> None:
    proven = [order(censor.network, name) for name in HONEST]

    assert [each.outcome.code for each in proven] == ["record.not_found"] * len(HONEST)
