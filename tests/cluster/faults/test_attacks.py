"""Who may do something tries to do more than was granted: with programs of their own, at all nodes at once."""

import secrets
import time
from collections.abc import Iterator

import pytest

from caretrace.protocol.consent import Grant, Revoke
from caretrace.protocol.emergency import WORDS_SEALED_BYTES, OpenEmergency, ReviewCase, SealedWords
from caretrace.protocol.people import Delegate, RotateKey
from caretrace.protocol.transaction import encode_envelope, signing_preimage
from caretrace.protocol.versions import RELEASED
from tests.support.chain import SEALING_KEY
from tests.support.consent_attack_setup import Ward, admitted, at_once, enrolment, key_refusal, made_by, physician
from tests.support.raw_transactions import (
    Caller,
    id_of,
    outcome_of,
    provision,
    refusal_of,
    service_seed,
    signed_together,
)
from tests.support.running_network import RunningNetwork, running_network, until
from tests.support.second_signature import second_signature

pytestmark = [pytest.mark.cluster, pytest.mark.long]

REQUESTS = 1000
USES = 10
PHYSICIANS = 10

ON_VERSION_2 = pytest.mark.parametrize("network", [2], indirect=True)
"""There, a limit keeps refused requests out of blocks. Later versions only shorten trails."""


@pytest.fixture(scope="module")
def network(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningNetwork]:
    version = str(getattr(request, "param", RELEASED))
    with running_network(tmp_path_factory.mktemp("n") / "net", "--protocol", version, is_one_story=True) as running:
        running.enrol()
        yield running


@pytest.fixture
def ward(network: RunningNetwork) -> Ward:
    return admitted(network)


def is_limited(came: dict[str, int], most: int) -> bool:
    """Nodes stop at three quarters of a limit. The ledger stops those at the limit that were pending by then."""
    return came.keys() == {"consent.denied"} and most * 3 // 4 <= came["consent.denied"] <= most


@ON_VERSION_2
def test_neither_one_physician_nor_all_of_a_hospital_flood_a_patients_trail_with_denials(ward: Ward) -> None:
    parameters = ward.network.genesis.parameters
    crowd = [physician(ward.network) for _ in range(PHYSICIANS)]

    at_once(ward.network, [ward.request(crowd[0]) for _ in range(REQUESTS)])
    by_one = ward.came_of(crowd[0])
    at_once(ward.network, [ward.request(each) for _ in range(REQUESTS // PHYSICIANS) for each in crowd])
    by_all = ward.came_of(*crowd)

    assert is_limited(by_one, parameters.denials_per_pair_max)
    assert is_limited(by_all, parameters.denials_per_member_max)
    # Another hospital's physician, whom the patient trusts, reads as before.
    trusted = physician(ward.network, "east")
    ward.grant(trusted)
    assert key_refusal(ward.network, ward.permit(trusted), "east") == ""


def test_of_a_thousand_requests_at_once_on_a_grant_with_ten_uses_exactly_ten_are_permitted(ward: Ward) -> None:
    greedy = physician(ward.network)
    ward.grant(greedy, USES)

    at_once(ward.network, [ward.request(greedy) for _ in range(REQUESTS)])

    came = dict(ward.came_of(greedy))
    assert came.pop("ok") == USES
    assert came.keys() == {"consent.denied"}


def test_a_grant_that_was_revoked_is_not_taken_again_however_it_is_handed_in(ward: Ward) -> None:
    network = ward.network
    reader = physician(ward.network)
    body = ward.patient.body("consent.grant", Grant(provision(roles=(), practitioners=(reader.key,)), None))
    granted = ward.patient.signed(body)
    consent = made_by(network, granted)
    assert outcome_of(network, "north", ward.patient.call("consent.revoke", Revoke(consent))) == "ok"

    # The same words under another signature that is as good are other bytes, and the same grant.
    other = encode_envelope(body, [second_signature(ward.patient.seed, signing_preimage(body))])
    until(network.is_level)
    again = {refusal_of(network, name, envelope) for name in network.names for envelope in (granted, other)}

    assert id_of(other) == id_of(granted)
    assert again == {"tx.replayed"}
    assert outcome_of(network, "south", ward.request(reader)) == "consent.denied"


def test_a_key_that_was_replaced_neither_reads_nor_gets_what_it_had_asked_for(ward: Ward) -> None:
    network = ward.network
    thief = physician(ward.network)
    ward.grant(thief)
    permit = ward.permit(thief)
    new_seed = secrets.token_bytes(32)
    rotation = signed_together(network, "south", (thief.seed, new_seed), "identity.rotate_key", RotateKey(SEALING_KEY))
    assert outcome_of(network, "south", rotation) == "ok"
    until(network.is_level)

    assert key_refusal(network, permit) == "identity.key_replaced"
    assert {refusal_of(network, name, ward.request(thief)) for name in network.names} == {"tx.payer_unbound"}
    # Nor does it come back as somebody new, at another hospital that vouches for it.
    seeds = (thief.seed, service_seed(network, "east"))
    enrolled = signed_together(network, "east", seeds, "identity.enrol_practitioner", enrolment())
    assert outcome_of(network, "east", enrolled) == "identity.key_replaced"
    assert outcome_of(network, "south", ward.request(Caller(new_seed, thief.chain_id, "south"))) == "ok"


def test_a_delegate_does_what_the_patient_let_them_and_nothing_else(ward: Ward) -> None:
    network = ward.network
    patient = ward.patient.key
    reader, granter, friend = (physician(network) for _ in range(3))
    for delegate, scope in ((reader, "read"), (granter, "consent")):
        terms = Delegate(delegate.key, (scope,), int(time.time()) + 3600)
        assert outcome_of(network, "north", ward.patient.call("identity.delegate", terms)) == "ok"
    grant = Grant(provision(roles=(), practitioners=(friend.key,)), None, patient)

    assert outcome_of(network, "south", reader.call("consent.grant", grant)) == "delegation.not_given"
    assert outcome_of(network, "south", granter.call("identity.delegate", Delegate(friend.key, ("read",), 2**40))) == (
        "identity.not_patient"
    )
    assert outcome_of(network, "south", ward.request(granter)) == "consent.denied"
    assert outcome_of(network, "south", ward.request(reader)) == "ok"
    assert outcome_of(network, "south", granter.call("consent.grant", grant)) == "ok"
    assert outcome_of(network, "south", ward.request(friend)) == "ok"


def test_a_hospital_that_enrols_a_new_physician_for_each_emergency_soon_needs_another_to_sign(ward: Ward) -> None:
    sealed = SealedWords(SEALING_KEY, bytes(WORDS_SEALED_BYTES))
    network = ward.network
    words = OpenEmergency(ward.patient.key, "OVRER", (), (sealed,))
    limit = network.genesis.parameters.open_cases_per_member_max
    crowd = [physician(network, "west") for _ in range(PHYSICIANS)]  # Other tests break the glass at south.

    opened = [made_by(network, each.call("access.emergency", words)) for each in crowd[:limit]]
    refused = {outcome_of(network, "east", each.call("access.emergency", words)) for each in crowd[limit:]}
    pair = [each.seed for each in crowd[-2:]]
    by_two_of_its_own = outcome_of(network, "east", signed_together(network, "west", pair, "access.emergency", words))
    by_itself = {outcome_of(network, "west", review(network, "west", case)) for case in opened}

    assert refused == {"emergency.second_needed"}
    assert by_two_of_its_own == "emergency.second_not_independent"
    assert by_itself == {"case.own_member"}
    assert {outcome_of(network, "north", review(network, "north", case)) for case in opened} == {"ok"}


def review(network: RunningNetwork, member: str, case: bytes) -> bytes:
    """A member's word, past every command, that an emergency was one."""
    seed = service_seed(network, member)
    return Caller(seed, network.genesis.chain_id, member).call("access.review", ReviewCase(case, "justified"))
