"""What people may know over the network of others: by a patient's will, and by what they are to them."""

import time
from pathlib import Path

import httpx
import pytest

from caretrace.keys.did import encode_did, shorten_did
from caretrace.protocol.codec import typed_id
from caretrace.protocol.consent import Exclude, Period
from caretrace.protocol.emergency import OpenEmergency
from caretrace.protocol.people import Delegate, RevokePractitioner, RotateKey, SetRecovery
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.transaction import derived_id
from tests.support.api_server import services_of
from tests.support.break_glass_ledger import JUSTIFICATION
from tests.support.live_node import LiveChain, MemberNode
from tests.support.provisions import provision
from tests.support.signing_clients import By, letting_people_in
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S

PIA, PAT, BEN, DORA = (Actor(name) for name in ("pia", "pat", "ben", "dora"))


class Ward:
    """Pia has a laboratory result and a note at north; ben and dora are physicians, of south and east."""

    def __init__(self, chain: LiveChain, north: MemberNode, path: Path) -> None:
        # Each block takes a second of it: the node must not have begun in the future.
        chain.time_ms = int(time.time() * 1000) - 60_000
        self.chain = chain
        self.services = services_of(north, chain)
        self.path = path
        for patient in (PIA, PAT):
            chain.register(patient)
        chain.enrol(BEN)
        chain.enrol(DORA, "east")
        self.result, self.note = (self._record(category) for category in ("laboratory", "note"))

    def _record(self, category: str) -> str:
        register = RegisterRecord(PIA.key, category, (), 2020, bytes(32), b"pointer")
        return typed_id("r", derived_id(self.chain.do("record.register", register, [service("north")]).id))

    async def ask(self, who: Actor, path: str) -> httpx.Response:
        async with letting_people_in(self.services, self.path) as client:
            return await client.get(path, auth=By(who))

    async def records(self, who: Actor) -> list[str] | int:
        """Which of pia's records somebody sees, or the status of the refusal."""
        answer = await self.ask(who, f"/v1/records?patient={encode_did(PIA.key)}")
        return [each["record"] for each in answer.json()["records"]] if answer.is_success else answer.status_code


@pytest.fixture
def ward(chain: LiveChain, north: MemberNode, tmp_path: Path) -> Ward:
    return Ward(chain, north, tmp_path / "node.sock")


async def test_a_consent_for_nurses_tells_a_physician_of_the_same_hospital_nothing(ward: Ward) -> None:
    ward.chain.grant(PIA, provision(roles=("south/nurse",), purposes=("TREAT",)))

    assert await ward.records(BEN) == 403


async def test_a_consent_that_has_not_begun_tells_nothing_yet(ward: Ward) -> None:
    later = Period(ward.chain.time_s + DAY_S, None)
    ward.chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",), period=later))

    assert await ward.records(BEN) == 403


async def test_that_there_is_a_record_is_told_to_those_alone_who_may_read_it(ward: Ward) -> None:
    ward.chain.grant(PIA, provision(members=("south", "east"), purposes=("TREAT",)))
    both = await ward.records(BEN)
    ward.chain.do(
        "consent.exclude", Exclude(provision("deny", practitioners=(BEN.key,), categories=("note",)), False), [PIA]
    )

    assert (both, await ward.records(BEN), await ward.records(DORA)) == (
        [ward.note, ward.result],
        [ward.result],
        [ward.note, ward.result],
    )
    assert (await ward.ask(BEN, f"/v1/records/{ward.note}")).status_code == 403
    assert (await ward.ask(BEN, f"/v1/resolve/{ward.note[:12]}")).json()["matches"] == []


async def test_a_patients_short_did_is_completed_for_a_practitioner_and_not_for_another_patient(ward: Ward) -> None:
    did = encode_did(PIA.key)

    found = [(await ward.ask(who, f"/v1/resolve/{shorten_did(did)}")).json()["matches"] for who in (BEN, PAT)]

    assert found == [[did], []]


async def test_a_pruned_node_answers_alike_for_a_stranger_and_for_nobody(ward: Ward) -> None:
    ward.services.ledger.history_from = 2
    stranger, nobody = (f"/v1/resolve/{shorten_did(encode_did(each.key))}" for each in (PIA, Actor("nobody")))

    answers = [await ward.ask(PAT, stranger), await ward.ask(PAT, nobody), await ward.ask(BEN, stranger)]

    assert [each.status_code for each in answers] == [503, 503, 200]


async def test_an_emergency_about_some_records_tells_of_no_others(ward: Ward) -> None:
    ward.chain.do("access.emergency", OpenEmergency(PIA.key, "OVRER", ("laboratory",), JUSTIFICATION), [DORA], "east")

    assert await ward.records(DORA) == [ward.result]


async def test_whom_a_later_key_speaks_for_is_told_to_nobody_else_either(ward: Ward) -> None:
    anew = Actor("pia, anew")
    ward.chain.do("identity.rotate_key", RotateKey(anew.sealing_key), [PIA, anew])
    path = f"/v1/people/{encode_did(anew.key)}"

    assert ((await ward.ask(PAT, path)).status_code, (await ward.ask(anew, path)).status_code) == (403, 200)


async def test_who_may_recover_a_key_or_act_for_a_patient_knows_of_the_patient_and_the_patient_of_them(
    ward: Ward,
) -> None:
    pia, pat = (f"/v1/people/{encode_did(who.key)}" for who in (PIA, PAT))
    before = [(await ward.ask(PAT, pia)).status_code, (await ward.ask(PIA, f"{pat}?keys=true")).status_code]
    ward.chain.do("identity.set_recovery", SetRecovery((PAT.key, DORA.key)), [PIA])
    chosen = await ward.ask(PAT, pia)
    ward.chain.do("identity.delegate", Delegate(PAT.key, ("care-team",), ward.chain.time_s + DAY_S), [PIA])
    named = await ward.ask(PIA, f"{pat}?keys=true")

    assert before == [403, 403]
    assert encode_did(PAT.key) in chosen.json()["recovery"]["parties"]
    assert named.json()["sealing_key"] == PAT.sealing_key.hex()


async def test_whom_their_hospital_has_revoked_is_no_longer_named_as_acting_for_a_patient(ward: Ward) -> None:
    ward.chain.do("identity.delegate", Delegate(BEN.key, ("read",), ward.chain.time_s + DAY_S), [PIA])
    path = f"/v1/people/{encode_did(PIA.key)}"
    before = (await ward.ask(PIA, path)).json()["delegates"]

    ward.chain.do("identity.revoke_practitioner", RevokePractitioner(BEN.key), [service("south")], "south")

    assert ([each["delegate"] for each in before], (await ward.ask(PIA, path)).json()["delegates"]) == (
        [encode_did(BEN.key)],
        [],
    )


async def test_a_physician_learns_to_whom_words_for_a_patient_are_sealed_and_not_who_acts_for_them(ward: Ward) -> None:
    ward.chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",)))

    shown = [(await ward.ask(who, f"/v1/people/{encode_did(PIA.key)}")).json() for who in (BEN, DORA)]

    public = {"did", "kind", "member", "present_member", "signing_key", "sealing_key", "custodians"}
    assert [set(each) for each in shown] == [public] * 2


@pytest.mark.parametrize(
    ("who", "claimed", "status"),
    [(PIA, PIA, 200), (PAT, PAT, 403), (DORA, DORA, 403), (BEN, PIA, 403), (BEN, None, 200)],
)
async def test_what_somebody_may_read_is_told_to_them_and_to_the_patient_who_alone_learns_why(
    ward: Ward, who: Actor, claimed: Actor | None, status: int
) -> None:
    asked = {"requester": encode_did(BEN.key), "record": ward.result, "purpose": "TREAT"}
    if claimed:
        asked["as"] = encode_did(claimed.key)
    async with letting_people_in(ward.services, ward.path) as client:
        answer = await client.post("/v1/consents/check", json=asked, auth=By(who))

    assert (answer.status_code, "because" in answer.json()) == (status, who is PIA)


async def test_only_the_patient_and_who_acts_for_them_see_what_they_want_corrected(ward: Ward) -> None:
    ward.chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",)))
    listed = f"/v1/corrections?patient={encode_did(PIA.key)}"
    one = f"/v1/records/{ward.result}/correction"

    answers = {who.name: [(await ward.ask(who, path)).status_code for path in (listed, one)] for who in (PIA, PAT, BEN)}

    # There is no request yet.
    assert answers == {"pia": [200, 404], "pat": [403, 403], "ben": [403, 403]}
    assert (await ward.ask(PIA, "/v1/corrections")).status_code == 400
