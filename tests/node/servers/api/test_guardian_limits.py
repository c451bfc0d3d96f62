"""What a hospital keeps from a child's parents: records with a closing label, and from an age on sensitive topics."""

import base64
import json
from collections.abc import Iterator
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Any

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.consent import Grant
from caretrace.protocol.ids import IdKind
from caretrace.protocol.people import AppointGuardian
from caretrace.protocol.transaction import derived_id
from node.formats.fhir.patient_matching import Demographics
from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.records.ingest.classification import classify_with_metadata
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.release.guardian_limits import age_on
from node.hospital.records.release.read_messages import RecordKeyRequest
from tests.node.servers.api.test_unclaimed_charts_api import BEN, Town
from tests.support.api_server import services_of
from tests.support.hospitals import content_of
from tests.support.provisions import provision
from tests.support.signing_clients import By, letting_people_in
from tests.support.small_ledger import Actor, service

DAD = Actor("dad")


def diagnosis(*labels: str) -> dict[str, Any]:
    return {"resourceType": "Condition", "meta": {"security": [{"code": each} for each in labels]}}


class Family(Town):
    """Dad has a key at south. His child has a file without a key at north."""

    async def with_child(self, age: int) -> "Family":
        born = f"{datetime.fromtimestamp(self.chain.time_s, UTC).year - age}-01-01"
        self.child = await self.register(person=Demographics("Tessa", "Rowan", born))
        self.chain.register(DAD, "south")
        appointment = AppointGuardian(self.child, DAD.key, ("read", "consent"), self.chain.time_s + 3000 * 86_400)
        assert self.chain.do("identity.appoint_guardian", appointment, [service("north")]).code == "ok"
        return self

    async def add(self, resource: dict[str, Any] | bytes, *labels: str, category: str = "condition") -> bytes:
        """Store a record with exactly these tags. Without any, it is filed as earlier releases filed it."""
        content = resource if isinstance(resource, bytes) else json.dumps(resource).encode()
        about = RecordMetadata(patient=self.child, categories=(category,), sensitivities=labels)
        return (await self.north.deposits.upload(content_of(content), about)).record

    async def reads(self, record: bytes, who: Actor = DAD, purpose: str = "FAMRQT") -> bool:
        permit = self.chain.do("access.request", RequestAccess(record, purpose), [who], "south")
        assert permit.code == "ok"
        try:
            await self.north.gatekeeper.key("south", RecordKeyRequest(derived_id(permit.id), 0))
        except ReleaseRefusedError as error:
            return {"consent.denied": False}[error.code]
        return True

    async def ask(self, path: str, at: str = "south", body: Any = None, **query: str) -> Any:
        async with letting_people_in(services_of(self.nodes[at], self.chain), self.folder / "people.sock") as client:
            return await client.request("POST" if body else "GET", path, params=query, json=body, auth=By(DAD))

    async def listed(self, at: str = "south") -> set[bytes]:
        page = (await self.ask("/v1/records", at, patient=encode_did(self.child))).json()
        return {IdKind.RECORD.parse(each["record"]) for each in page["records"]}


@pytest.fixture
def family(tmp_path: Path) -> Iterator[Family]:
    made = Family(tmp_path)
    yield made
    made.chain.close()


@pytest.mark.parametrize("label", ["NOPAT", "ADOL", "nopat"])
def test_a_closing_label_of_a_resource_is_filed(label: str) -> None:
    about, _ = classify_with_metadata(
        diagnosis(label), RecordMetadata(patient=bytes(32), categories=()), 1_800_000_000_000, 4
    )
    assert about.sensitivities == (label.upper(),)


async def test_a_closing_label_hides_a_record_on_every_way_also_if_an_earlier_release_has_filed_it(
    family: Family,
) -> None:
    await family.with_child(age=6)
    data = base64.b64encode(json.dumps(diagnosis("ADOL")).encode()).decode()
    letter = {"resourceType": "DocumentReference", "content": [{"attachment": {"data": data}}]}
    ordinary = [await family.add(diagnosis()), await family.add(diagnosis("N", "PSY"), "N", "PSY")]
    closed = [await family.add(b"a scan", "NOPAT"), await family.add(diagnosis("NOPAT")), await family.add(letter)]
    closed.append(await family.add(b"a page of the letter"))
    await family.north.wholes.link(family.child, {closed[2]: [closed[3]]})
    child = encode_did(family.child)
    ids = [*map(IdKind.RECORD.id, closed)]

    assert [await family.reads(each) for each in (*ordinary, *closed)] == [True] * 2 + [False] * 4
    for at in ("north", "south"):
        assert await family.listed(at) == {*ordinary}
        trail = await family.ask(f"/v1/audit/patients/{child}", at)
        assert IdKind.RECORD.id(ordinary[0]) in trail.text
        assert not any(each in trail.text for each in ids)
        for path in (f"/v1/records/{ids[1]}", f"/v1/audit/patients/{child}/proof"):
            assert (await family.ask(path, at)).json()["code"] == "delegation.withheld"
    question = {"requester": encode_did(DAD.key), "purpose": "FAMRQT", "records": [*ids, IdKind.RECORD.id(ordinary[0])]}
    refused = (await family.ask("/v1/consents/check", body=question)).json()["refused"]
    assert [each["record"] for each in refused] == ids


async def test_the_physician_whom_a_parent_lets_in_reads_what_is_closed_to_the_parent(family: Family) -> None:
    await family.with_child(age=16)
    record = await family.add(diagnosis("NOPAT"), "NOPAT")
    grant = Grant(provision(practitioners=(BEN.key,), purposes=("TREAT",)), None, patient=family.child)
    assert family.chain.do("consent.grant", grant, [DAD], "south").code == "ok"

    assert await family.reads(record, BEN, "TREAT")


@pytest.mark.parametrize(("age", "is_open"), [(13, True), (14, False), (17, False), (40, True)])
async def test_sensitive_topics_close_at_the_hospitals_age_but_not_to_the_guardian_of_an_adult(
    family: Family, age: int, is_open: bool
) -> None:
    await family.with_child(age)
    ordinary = await family.add(b"asthma", "N")
    # A parent cannot tell from this whether there is a sensitive record.
    page = await family.ask("/v1/records", patient=encode_did(family.child))
    assert page.json().get("withheld", False) is not is_open
    sensitive = [await family.add(b"chlamydia", "STD"), await family.add(b"BRCA1", category="genetics")]

    assert [await family.reads(each) for each in (ordinary, *sensitive)] == [True, is_open, is_open]
    assert await family.listed() == {ordinary, *(sensitive if is_open else ())}


async def test_topics_stay_closed_to_a_parent_after_the_eighteenth_birthday(family: Family) -> None:
    await family.with_child(age=17)
    record = await family.add(b"chlamydia", "STD")
    family.chain.time_ms += 2 * 365 * 86_400_000

    assert not await family.reads(record)


async def test_without_the_holders_answer_a_list_leaves_out_all_records_with_labels(family: Family) -> None:
    await family.with_child(age=6)
    plain = await family.add(b"asthma")
    _ = await family.add(b"a scan", "NOPAT")
    del family.nodes["north"]

    assert await family.listed() == {plain}


@pytest.mark.parametrize(
    ("born", "ages"), [("2012-06-15", (14, 14)), ("2012-06-16", (13, 13)), ("2012-06", (13, 14)), ("2012", (13, 14))]
)
def test_an_incomplete_birth_date_gives_a_range_of_ages(born: str, ages: tuple[int, int]) -> None:
    assert tuple(age_on(date(2026, 6, 15), born, at_most=each) for each in (False, True)) == ages
