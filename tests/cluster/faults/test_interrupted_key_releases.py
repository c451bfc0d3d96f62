"""A custodian that dies while it serves: no key without its trace, no trace without the reader's way to the key."""

import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from caretrace.protocol.access import AccessPermitted, RequestAccess
from caretrace.protocol.codec import parse_typed_id, typed_id
from caretrace.protocol.consent import Grant, Revoke
from tests.support.hostile_network import frozen
from tests.support.raw_transactions import caller, committed, id_of, ordered, provision
from tests.support.running_network import RunningNetwork, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

CUSTODIAN = "north"
READERS = "south"


@pytest.fixture(scope="module")
def record(own_network: RunningNetwork) -> bytes:
    return parse_typed_id("r", own_network.add_record())


@pytest.fixture
def permit(own_network: RunningNetwork, record: bytes) -> AccessPermitted:
    """A permit of ben's that stands everywhere."""
    network = own_network
    ordered(network, READERS, caller(network, "pia", "north").call("consent.grant", Grant(provision(), None)))
    request = caller(network, "ben", "south").call("access.request", RequestAccess(record, "TREAT"))
    ordered(network, READERS, request)
    until(network.is_level)
    (event,) = committed(network, READERS, id_of(request)).outcome.events
    assert isinstance(event, AccessPermitted)
    return event


def key_or_refusal(network: RunningNetwork, access: bytes) -> Json | str:
    """What ben's node gets when it asks for the key of an access: the answer, or the code of the refusal."""
    try:
        return network.node(READERS).post(f"/v1/accesses/{typed_id('a', access)}/key", {}, Json)
    except CareTraceError as error:
        return error.code


def served_height(network: RunningNetwork, access: bytes) -> int | None:
    """The block in which an access was served, as the readers' node knows it."""
    height: int | None = network.node(READERS).get(f"/v1/accesses/{typed_id('a', access)}", Json)["served_height"]
    return height


def test_a_custodian_killed_before_served_commits_gives_no_key_and_serves_when_it_is_back(
    own_network: RunningNetwork, permit: AccessPermitted
) -> None:
    network = own_network
    with ThreadPoolExecutor(1) as threads:
        # Two of four are silent: nothing commits, so the custodian waits with the key in its hand.
        with frozen(network, "east", "west"):
            asked = threads.submit(key_or_refusal, network, permit.access)
            until(lambda: network.status(CUSTODIAN)["mempool"])
            network.kill(CUSTODIAN)
            before = served_height(network, permit.access)
        answer = asked.result()
    network.start(CUSTODIAN)
    until(network.is_level)

    again = key_or_refusal(network, permit.access)

    assert (before, answer) == (None, "custodian.unreachable")
    assert isinstance(again, dict), again
    assert again["height"] == served_height(network, permit.access)


def test_a_custodian_killed_after_served_committed_leaves_the_trace_and_gives_the_key_without_another(
    own_network: RunningNetwork, permit: AccessPermitted
) -> None:
    network = own_network
    with ThreadPoolExecutor(1) as threads:
        with frozen(network, "east", "west"):
            asked = threads.submit(key_or_refusal, network, permit.access)
            # Others hold the call too, so that it commits without the custodian ever hearing of it.
            until(lambda: network.status(READERS)["mempool"])
            network.signal(CUSTODIAN, signal.SIGSTOP)
        until(lambda: served_height(network, permit.access))
        network.kill(CUSTODIAN)
        answer = asked.result()
    traced = served_height(network, permit.access)
    network.start(CUSTODIAN)
    until(network.is_level)

    again = key_or_refusal(network, permit.access)

    assert answer == "custodian.unreachable"
    assert isinstance(again, dict), again
    assert again["height"] == traced == served_height(network, permit.access)


def test_a_custodian_that_has_not_heard_of_the_revocation_gives_no_key_either(
    own_network: RunningNetwork, permit: AccessPermitted
) -> None:
    network = own_network
    assert permit.consent is not None
    revocation = caller(network, "pia", "north").call("consent.revoke", Revoke(permit.consent))
    with ThreadPoolExecutor(1) as threads:
        with frozen(network, CUSTODIAN):
            ordered(network, READERS, revocation)
            # It lies in the custodian's socket, before the block with the revocation can be asked for.
            asked = threads.submit(key_or_refusal, network, permit.access)
        answer = asked.result()
    until(network.is_level)

    assert answer in ("consent.denied", "custodian.unreachable")
    assert key_or_refusal(network, permit.access) == "consent.denied"
    assert served_height(network, permit.access) is None
