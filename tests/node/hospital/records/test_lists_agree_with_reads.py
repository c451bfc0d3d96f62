"""Lists, overviews and gaps name no record that a read refuses silently, and lack none that it releases.

North converts Pia's HL7 v2 messages. Physicians of south list and read them.
"""

from datetime import timedelta
from unittest.mock import Mock

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Period, Revoke
from caretrace.protocol.ids import IdKind
from node.hospital.records.release.release_policy import SILENT
from node.hospital.records.search.chart_refusals import ChartRefusals
from node.hospital.records.search.decisions import SearchDecisions
from node.hospital.records.store.derivation_table import iter_chart_versions
from node.ledger.contracts.record_state import load_versions
from tests.support.api_server import services_of
from tests.support.clinical_files import ccd, cda_allergy, cda_code, hl7_message, oru
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA
from tests.support.provisions import provision
from tests.support.signing_clients import letting_people_in, signature
from tests.support.small_ledger import Actor

SAM = Actor("sam")
POTASSIUM = f'<observation moodCode="EVN">{cda_code("Potassium")}<value xsi:type="PQ" value="4"/></observation>'
FROM_JULY = Period(2026_07_01, None)


@pytest.fixture
async def town(tmp_path, monkeypatch):
    """``town.listed`` asks as Sam, a physician of south."""
    # Each block puts the nodes' clock a second further ahead of this machine's.
    monkeypatch.setattr("node.servers.api.signatures._Verifier.max_clock_skew", timedelta(minutes=5))
    async with (
        converting_town(tmp_path) as made,
        letting_people_in(services_of(made.town.south, made.chain), tmp_path / "p.sock") as client,
    ):
        made.chain.enrol(SAM)

        async def listed(**query):
            request = client.build_request("GET", "/v1/records", params={"patient": encode_did(PIA.key), **query})
            request.headers.update(signature(SAM, request, created=made.chain.wall_ms() // 1000))
            response = await client.send(request)
            assert response.is_success, response.text
            return response.json()

        made.listed = listed
        yield made


def panel(day, status="F", hour=12):
    message = oru(("K", day, status), ("Na", 140, status), drawn=f"2026{day:04}0900", hour=hour)
    return message.replace(b"L77", b"L%d" % day).replace(b"20260301", b"2026%04d" % day)


def narrow_consent(town, **limits):
    assert town.chain.do("consent.revoke", Revoke(town.consent), [PIA]).code == "ok"
    town.chain.grant(PIA, provision(members=("south",), purposes=("TREAT",), **limits))


async def consent_from_july(town, _):
    narrow_consent(town, days=FROM_JULY)


async def exclude_a_day(town, _):
    town.exclude(days=Period(2026_06_30, 2026_06_30))


async def erase_a_result(town, _):
    await town.erase(await town.record_of("Observation", "K 630"))


async def erase_a_message(town, message):
    await town.erase(message)


async def exclude_a_result(town, _):
    town.exclude(records=(await town.record_of("Observation", "K 630"),))


async def exclude_a_message(town, message):
    town.exclude(records=(message,))


@pytest.mark.parametrize(
    "close", [consent_from_july, exclude_a_day, erase_a_result, erase_a_message, exclude_a_result, exclude_a_message]
)
async def test_the_list_and_the_overview_have_just_what_can_be_read(town, close):
    await town.ingest(panel(701))
    message = await town.ingest(panel(630))
    assert len((await town.listed())["records"]) == 6
    await close(town, message)
    state = town.chain.kept.state
    current = [record for record in iter_chart_versions(state, PIA.key) if load_versions(state, record)[-1] == record]
    readable = {IdKind.RECORD.id(record) for record in current if await town.can_read(record)}

    page = await town.listed()
    overview = await town.listed(overview="laboratory")

    assert 3 <= len(readable) < 6, "each panel is a report with two results"
    assert {each["record"] for each in page["records"] if not each.get("erasure")} == readable
    assert {each["record"] for each in overview["records"]} == readable


@pytest.mark.parametrize("hospital", ["north", "south"])
async def test_deciding_by_groups_refuses_just_what_deciding_each_record_does(town, hospital):
    town.chain.enrol(reader := Actor("reader"), hospital)
    town.chain.grant(PIA, provision(members=("north",), purposes=("TREAT",)))
    messages = [await town.ingest(panel(day)) for day in (203, 630, 701, 702, 703)]
    await town.ingest(panel(701, "C", hour=13))
    await town.ingest(oru(("Ca", 2, "F"), ("HIV", 1, "F")))
    await town.ingest(oru(("Ca", 3, "F"), ("HIV", 2, "F")))
    await town.ingest(hl7_message("ADT^A08", "AL1|1|DA|^Latex|||20260202", "ZAL|Nuts", sent="20260801120000"))
    await town.ingest(ccd(("48765-2", cda_allergy("Heparin")), ("11450-4", "<text>Gout</text>")))
    allergy = await town.record_of("AllergyIntolerance", "Heparin")
    result = await town.record_of("Observation", "K 703")
    north = town.north
    versions = [*iter_chart_versions(town.chain.kept.state, PIA.key)]

    def count_refusals():
        policies = north.release_policies.for_request()
        each = SearchDecisions(north.context, north.held_records, policies, PIA.key, reader.key)
        permitted = filter(each.is_permitted_by_ledger, versions)
        expected = {record for record in permitted if each.refusal_of(record) in SILENT}
        index = north.record_search.index
        about = (north.context, north.held_records)
        by_groups = SearchDecisions(*about, policies, PIA.key, reader.key)
        chart = ChartRefusals(*about, index, policies, patient=PIA.key, decisions=by_groups)
        assert chart.among(versions).keys() == expected
        assert {*chart.of_current_records()} <= expected
        return len(expected)

    at_first = count_refusals()
    for rule in (
        {"records": (allergy,)},
        {"records": (messages[3],)},
        {"categories": ("note", "document")},
        {"days": Period(2026_08_01, None)},
        {"days": Period(2026_02_03, 2026_06_29)},
    ):
        town.exclude(**rule)
        count_refusals()
    for record in (result, messages[2]):
        await town.erase(record)
        assert count_refusals() > at_first


async def test_a_letter_with_an_excluded_x_ray_report_hides_no_other_letter(town):
    other = await town.ingest(ccd(("30954-2", "<text>Sodium 140</text>")))
    closed = await town.ingest(ccd(("30954-2", "<text>Potassium 4<br/>Chest X-ray: new mass</text>"), own_id="2"))
    town.exclude(categories=("imaging",))
    north = town.north
    decisions = SearchDecisions(
        north.context, north.held_records, north.release_policies.for_request(), PIA.key, SAM.key
    )

    assert (decisions.refusal_of(closed), decisions.refusal_of_group(closed)) == ("consent.denied", "")
    for query in ({}, {"overview": "summary"}):
        listed = {IdKind.RECORD.parse(each["record"]) for each in (await town.listed(**query))["records"]}
        assert listed & {closed, other} == {other}


@pytest.mark.parametrize("step", [1, -1])
async def test_an_overview_tells_apart_documents_that_differ_only_by_an_x_ray_in_their_text(town, step):
    texts = ["Potassium 4", "Potassium 4<br/>Chest X-ray: new mass"][::step]
    contents = [ccd(("30954-2", f"<text>{text}</text>", POTASSIUM), own_id=str(len(text))) for text in texts]
    plain, with_x_ray = [IdKind.RECORD.id(await town.ingest(content)) for content in contents][::step]

    town.exclude(categories=("imaging",))

    listed = {each["record"] for each in (await town.listed(overview="laboratory"))["records"]}
    assert listed & {plain, with_x_ray} == {plain}


@pytest.mark.parametrize("query", [{}, {"overview": "counts"}])
async def test_more_results_need_no_more_policies_under_a_consent_with_days(town, monkeypatch, query):
    narrow_consent(town, days=FROM_JULY)
    results = [(f"T{number}", number, "F") for number in range(20)]
    for day in (b"20260630", b"20260701"):
        await town.ingest(oru(*results).replace(b"L77", day).replace(b"20260301", day))
    loaded = Mock(wraps=town.north.release_policies._of_record)
    monkeypatch.setattr(town.north.release_policies, "_of_record", loaded)

    await town.listed(**query)

    assert 0 < loaded.call_count < len(results)


async def test_a_new_closed_result_changes_neither_the_overview_nor_the_next_page(town):
    narrow_consent(town, days=FROM_JULY)
    await town.ingest(panel(701))
    before = [await town.listed(overview="summary"), await town.listed(limit=1)]

    await town.ingest(panel(203))
    await town.ingest(panel(203, "C", hour=13))

    assert [await town.listed(overview="summary"), await town.listed(limit=1)] == before


async def test_a_list_goes_on_after_a_record_that_has_left_it_since_the_last_page(town):
    await town.ingest(panel(701))
    older = await town.listed()
    await town.ingest(panel(630))
    first_page = await town.listed(limit=3)

    narrow_consent(town, days=FROM_JULY)

    assert (await town.listed(before=first_page["next"]))["records"] == older["records"]


async def test_a_withdrawn_result_stays_in_the_list_and_is_news_for_an_open_chart(town):
    await town.ingest(panel(630))
    await town.ingest(panel(701))
    result = IdKind.RECORD.id(await town.record_of("Observation", "K 630"))
    before = await town.listed(overview="laboratory")

    await town.ingest(panel(630, "W", hour=13))

    after = await town.listed(overview="laboratory")
    assert after["newest"] != before["newest"]
    assert result in {each["amends"] for each in (await town.listed())["records"]}


async def test_an_allergy_from_before_the_consents_days_is_no_gap(town):
    narrow_consent(town, days=FROM_JULY)
    allergies = ("AL1|1|DA|^Latex|||20100101", "AL1|2|DA|^Heparin|||20260702", "AL1|3|DA|^Iodine|||20260203")

    await town.ingest(hl7_message("ADT^A08", *allergies, sent="20260801120000"))

    assert await town.search("AllergyIntolerance") == ["Heparin"]
    overview = await town.listed(overview="summary")
    assert [each["record"] for each in overview["records"]] == [
        IdKind.RECORD.id(await town.record_of("AllergyIntolerance", "Heparin"))
    ]


async def test_a_consent_without_letters_sends_nobody_to_the_message_of_an_admission(town):
    narrow_consent(town, provisions=(provision("deny", categories=("note", "document")),))
    visit = "PV1|1|I" + "|" * 17 + "V1" + "|" * 25 + "20260301"

    message = await town.ingest(hl7_message("ADT^A01", visit, "DG1|1||I48.0^Atrial fibrillation^I10"))

    overview = await town.listed(overview="summary")
    assert [each["category"] for each in overview["records"]] == ["condition"]
    assert IdKind.RECORD.id(message) not in str(overview)
    assert await town.search("Encounter") == []
