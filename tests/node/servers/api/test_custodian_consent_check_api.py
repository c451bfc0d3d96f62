"""A node that holds a record says beforehand what it will refuse, also where the ledger knows less of the record."""

import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import encode, parse_typed_id, typed_id
from caretrace.protocol.consent import Exclude, Grant, Period
from caretrace.protocol.transaction import derived_id
from node.hospital.records.ingest.uploads import RecordMetadata
from tests.support.api_server import operating, services_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.provisions import provision
from tests.support.signing_clients import By, letting_people_in
from tests.support.small_ledger import Actor

PIA = Actor("pia")
BEN = Actor("ben")


async def finding() -> AsyncIterator[bytes]:
    yield b"finding"


class Clinic:
    """North holds pia's records; ben of south may read them for treatment."""

    def __init__(self, chain: LiveChain, north: MemberNode, path: Path) -> None:
        chain.time_ms = int(time.time() * 1000) - 60_000
        self.chain = chain
        self.north = north
        self.path = path
        self.services = services_of(north, chain)
        chain.register(PIA)
        chain.enrol(BEN)

    async def add(self, *categories: str, day: int = 2020_05_05) -> str:
        about = RecordMetadata(patient=PIA.key, categories=categories, days=(day, day))
        return typed_id("r", (await self.north.uploads.upload(finding(), about)).record)

    def exclude(self, **criteria: Any) -> str:
        outcome = self.chain.do("consent.exclude", Exclude(provision("deny", **criteria), False), [PIA])
        return typed_id("x", derived_id(outcome.id))

    async def check(self, record: str, **more: str) -> dict[str, Any]:
        question = {"requester": encode_did(BEN.key), "record": record, "purpose": "TREAT"} | more
        async with operating(self.services, self.path) as client:
            answer: dict[str, Any] = (await client.post("/v1/consents/check", json=question)).json()
            return answer

    async def tried(self, draft: Grant) -> list[dict[str, Any]]:
        path = f"/v1/consents/try?patient={encode_did(PIA.key)}&kind=grant"
        async with operating(self.services, self.path) as client:
            readings: list[dict[str, Any]] = (await client.post(path, content=encode(draft))).json()["readings"]
            return readings

    async def seen_by_ben(self) -> list[str]:
        async with letting_people_in(self.services, self.path) as client:
            answer = await client.get(f"/v1/records?patient={encode_did(PIA.key)}", auth=By(BEN))
            return [each["record"] for each in answer.json()["records"]]


@pytest.fixture
def clinic(chain: LiveChain, north: MemberNode, tmp_path: Path) -> Clinic:
    return Clinic(chain, north, tmp_path / "node.sock")


async def test_a_check_says_what_the_custodian_refuses_for_a_further_category(clinic: Clinic) -> None:
    clinic.chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",)))
    plain = await clinic.add("laboratory")
    both = await clinic.add("laboratory", "genetics")

    exclusion = clinic.exclude(categories=("genetics",))

    told = await clinic.check(both, **{"as": encode_did(PIA.key)})
    assert (await clinic.check(plain))["decision"] == "permit"
    assert (await clinic.check(both))["code"] == "consent.denied"
    assert (told["decision"], told["consent"]) == ("deny", exclusion)


async def test_a_practitioner_is_listed_no_record_that_the_custodian_refuses(clinic: Clinic) -> None:
    clinic.chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",), days=Period(2020_04_01, None)))
    records = [await clinic.add("laboratory"), await clinic.add("laboratory", "genetics")]
    await clinic.add("laboratory", day=2020_03_31)
    before = await clinic.seen_by_ben()

    clinic.exclude(categories=("genetics",))

    assert before == records[::-1]
    assert await clinic.seen_by_ben() == records[:1]


async def test_a_draft_is_tried_by_what_the_custodian_knows_of_a_record(clinic: Clinic) -> None:
    clinic.chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",)))
    for record in (await clinic.add("laboratory"), await clinic.add("laboratory", "genetics")):
        clinic.chain.request(BEN, parse_typed_id("r", record))
    draft = Grant(provision(purposes=("TREAT",), actions=("read",), categories=("laboratory",)), None, None, None)
    before = await clinic.tried(draft)

    exclusion = clinic.exclude(purposes=("TREAT",))
    after = await clinic.tried(draft)

    # Only who has the record knows of the genetics in it.
    assert [(each["decision"], each["may_refuse"]) for each in before] == [("permit", []), ("none", [])]
    assert [each["excluded_by"] for each in (*before, *after)] == [None, None, exclusion, None]


async def test_a_practitioner_is_not_shown_a_single_record_that_the_custodian_refuses(clinic: Clinic) -> None:
    clinic.chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",)))
    plain = await clinic.add("laboratory")
    both = await clinic.add("laboratory", "genetics")
    clinic.exclude(categories=("genetics",))

    async with letting_people_in(clinic.services, clinic.path) as client:
        answers = [await client.get(f"/v1/records/{record}", auth=By(BEN)) for record in (plain, both)]

    assert [answer.status_code for answer in answers] == [200, 403]
    assert answers[1].json()["code"] == "http.not_yours"


async def test_a_patient_is_told_that_a_record_waits_for_a_clinician(clinic: Clinic) -> None:
    about = RecordMetadata(
        patient=PIA.key, categories=("laboratory",), sensitivities=("TBOO",), days=(2020_05_05, 2020_05_05)
    )
    record = typed_id("r", (await clinic.north.uploads.upload(finding(), about)).record)

    told = await clinic.check(record, requester=encode_did(PIA.key), purpose="PATRQT")

    assert (told["decision"], told["code"]) == ("deny", "record.waits")
