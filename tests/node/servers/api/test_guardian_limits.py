"""What a hospital keeps from a child's parents: records with a closing label, and from an age on sensitive topics."""

import base64
import json
from collections.abc import Iterator
from datetime import date
from pathlib import Path
from typing import Any

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Grant
from caretrace.protocol.ids import IdKind
from node.hospital.records.ingest.classification import classify_with_metadata
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.release.guardian_limits import age_on
from tests.support.fixtures.guardian_limits_fixtures import DAD, Family
from tests.support.fixtures.unclaimed_charts_api_fixtures import BEN
from tests.support.provisions import provision


def diagnosis(*labels: str) -> dict[str, Any]:
    return {"resourceType": "Condition", "meta": {"security": [{"code": each} for each in labels]}}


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
    await family.north.part_links.link(family.child, {closed[2]: [closed[3]]})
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


async def test_without_the_holders_answer_a_list_has_a_gap_in_place_of_its_records(family: Family) -> None:
    await family.with_child(age=6)
    _ = await family.add(b"asthma"), await family.add(b"a scan", "NOPAT")
    del family.nodes["north"]

    page = (await family.ask("/v1/records", patient=encode_did(family.child))).json()

    assert (page["records"], [each["cause"] for each in page["incomplete"]]) == ([], ["unreachable"])


@pytest.mark.parametrize(
    ("born", "ages"), [("2012-06-15", (14, 14)), ("2012-06-16", (13, 13)), ("2012-06", (13, 14)), ("2012", (13, 14))]
)
def test_an_incomplete_birth_date_gives_a_range_of_ages(born: str, ages: tuple[int, int]) -> None:
    assert tuple(age_on(date(2026, 6, 15), born, at_most=each) for each in (False, True)) == ages
