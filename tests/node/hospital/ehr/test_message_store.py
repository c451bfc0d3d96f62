"""A hospital without a FHIR server sends HL7 v2. What is acknowledged is stored, or readers and operator are told."""

import hl7
import pytest

from caretrace.clinical.extracts import is_disputed
from node.hospital.ehr.gap_messages import SyncCoverageQuery
from node.hospital.records.ingest.uploads import UploadError
from node.ledger.contracts.entries import PEOPLE
from node.settings.config import CONVERTED_MESSAGES, ConfigError, parse_config
from tests.support.api_server import operating, services_of
from tests.support.clinical_files import hl7_message, oru
from tests.support.converting_town import converting_town
from tests.support.fhir_gateways import PIA
from tests.support.mock_ehr import SYSTEM
from tests.support.small_ledger import Actor

STORING = {"mllp": "127.0.0.1:2575", "mllp_store": (*CONVERTED_MESSAGES,)}
POTASSIUM = ("K", 6.9, "F")


@pytest.fixture
async def town(tmp_path):
    async with converting_town(tmp_path, **STORING) as made:
        yield made


async def send(town, message):
    answer = hl7.parse((await town.north.ehr.admissions.handle_message(message)).decode())
    await town.settle()
    return str(answer.segment("MSA")[1])


async def test_each_type_reaches_a_physician_elsewhere_and_a_resend_adds_nothing(town):
    messages = [
        hl7_message("ADT^A01", "PV1|1|I"),
        hl7_message("ADT^A08", "AL1|1|DA|^Penicillin"),
        hl7_message("RDE^O11", "ORC|NW|7", "RXE||^Ramipril|5||mg"),
        hl7_message("VXU^V04", "RXA|0|1|20260101||03^MMR^CVX"),
        hl7_message("MDM^T02", "TXA|1|DS^Letter", "OBX|1|TX|T||Dear colleague"),
        oru(POTASSIUM),
        oru(POTASSIUM, sent="20260302080000"),
    ]

    assert {await send(town, each) for each in messages} == {"AA"}

    found = [await town.search(each) for each in ("AllergyIntolerance", "MedicationRequest", "Observation")]
    assert found == [["Penicillin"], ["Ramipril"], ["K 6.9"]]
    assert "MMR" in str(await town.resources("Immunization"))
    assert "Letter" in str(await town.resources("DocumentReference"))
    assert town.north.ehr.inbox.outcomes == {"stored": 5, "repeated": 1, "event_only": 1}


def potassium_report(step):
    """The hour of sending, and a status of OBX-11, "order" for X in OBR-25, or "new" for a new report time."""
    hour, status = step.split()
    issued = f"20260301{hour}00" if status == "new" else ""
    order = f"OBR|1||L1|^Panel|||202603010800{'|' * 15}{issued}|||{'X' if status == 'order' else 'F'}"
    result = f"OBX|1|NM|^K||{'' if status == 'X' else 6.9}|mmol/L|||||{'F' if status == 'new' else status}"
    return hl7_message("ORU^R01", order, *[result] * (status != "order"), sent=f"20260301{hour}0000+0000")


@pytest.mark.parametrize("is_hurried", [False, True], ids=["converted in turn", "sent at once"])
@pytest.mark.parametrize(
    ("steps", "state"),
    [
        ("10 F, 11 F", "final"),
        ("10 F, 11 order, 10 F", "cancelled"),
        ("10 F, 11 order, 12 new", "final"),
        ("10 F, 11 order, 12 F", "final, disputed"),
        ("10 F, 11 order, 12 F, 12 F, 13 F", "final, disputed"),
        ("10 F, 11 order, 12 F, 13 order", "cancelled"),
        ("10 F, 11 X, 12 F", "final, disputed"),
        ("10 F, 11 X, 12 F, 13 X", "cancelled"),
        ("10 F, 11 D, 12 F", "final, disputed"),
        ("10 F, 11 W, 12 F", ""),
    ],
)
async def test_a_cancelled_result_that_is_only_sent_again_later_is_disputed(town, steps, state, is_hurried):
    for message in map(potassium_report, steps.split(", ")):
        await (town.north.ehr.admissions.handle_message(message) if is_hurried else send(town, message))
    await town.settle()

    found, gaps = await town.resources("Observation")
    standing = [each for each in found if each["status"] != "entered-in-error"]
    states = [each["status"] + ", disputed" * is_disputed(each) for each in standing]
    assert ("; ".join(states), gaps) == (state, [])


async def test_appointments_and_mere_orders_are_counted_as_ignored(town):
    await send(town, hl7_message("SIU^S12", "SCH|1"))
    await send(town, hl7_message("ORM^O01", "ORC|NW|7", "OBR|1|7||^Blood count"))

    assert town.north.ehr.inbox.outcomes == {"ignored": 2}


async def test_a_discarded_result_is_a_gap_and_a_problem_until_it_is_stored(town):
    await town.start(mllp=STORING["mllp"])
    assert await send(town, oru(POTASSIUM)) == "AA"
    assert (await town.search("Observation"), await town.search("Condition")) == (["gap"], [])
    assert await town.town.problems() == [("Messages/ORU", "source.message_discarded")]

    await town.start(**STORING)
    await send(town, oru(POTASSIUM))

    assert (await town.search("Observation"), await town.town.problems()) == (["K 6.9"], [])


@pytest.mark.parametrize("kind", ["Observation", "Encounter"])
async def test_a_result_or_a_stay_during_an_opt_out_is_a_gap_after_it_until_it_is_sent_again(town, kind):
    await town.start(registers=True, **STORING)
    ida = "9123||Holm^Ida||19800101"
    mrn = f"{SYSTEM}|9123"
    admission = hl7_message("ADT^A01", f"PV1|1|I{'|' * 17}V2{'|' * 25}20260301080000", person=ida)
    message = admission if kind == "Encounter" else oru(POTASSIUM, person=ida)
    await send(town, hl7_message("ADT^A01", "PV1|1|I", person=ida))
    chart = await town.north.ehr.index.chart_of(mrn)

    async def has_gap():
        gaps = (await town.north.chart_gaps.find(chart, SyncCoverageQuery(is_own=True))).gaps
        return any(each.cause == "refused" and kind in each.types for each in gaps)

    await town.north.patient_erasure.record_objection([mrn], "desk", is_withdrawn=False)
    assert await send(town, message) == "AA"
    assert not (await town.north.chart_gaps.find(chart)).gaps

    await town.north.patient_erasure.record_objection([mrn], "desk", is_withdrawn=True)
    assert await has_gap()

    await send(town, message)
    assert not await has_gap()


@pytest.mark.parametrize("obstacle", ["opt-out", "protection"])
async def test_a_result_that_was_withheld_before_the_chart_began_is_a_gap_in_it(town, obstacle):
    await town.start(registers=True, **STORING)
    ida = "9123||Holm^Ida||19800101"
    mrn = f"{SYSTEM}|9123"

    for is_closed, message in (
        (True, oru(POTASSIUM, person=ida)),
        (False, hl7_message("ADT^A01", "PV1|1|I", person=ida)),
    ):
        if obstacle == "opt-out":
            await town.north.patient_erasure.record_objection([mrn], "desk", is_withdrawn=not is_closed)
        else:
            town.north.protections.set_flags([mrn], {"PD1-12": is_closed})
        assert await town.north.ehr.index.chart_of(mrn) is None
        assert await send(town, message) == "AA"

    gaps, _ = await town.north.chart_gaps.find(await town.north.ehr.index.chart_of(mrn), SyncCoverageQuery(is_own=True))
    assert [each.cause for each in gaps if "Observation" in each.types] == ["refused"]


async def test_forgetting_a_patient_without_a_chart_erases_the_digests_of_her_withheld_messages(town, tmp_path):
    await town.start(registers=True, **STORING)
    mrn = f"{SYSTEM}|9123"
    await town.north.patient_erasure.record_objection([mrn], "desk", is_withdrawn=False)
    await send(town, oru(POTASSIUM, person="9123||Holm^Ida||19800101"))
    discarded = town.north.ehr.inbox.discarded
    assert discarded.types_of([mrn])

    async with operating(services_of(town.north, town.town.chain), tmp_path / "op.sock") as operator:
        response = await operator.post("/v1/patient-names/forget", json={"number": mrn})

    assert (response.status_code, discarded.types_of([mrn])) == (200, set())


@pytest.mark.slow
async def test_the_ward_reads_again_after_an_opt_out_and_is_told_of_the_missing_result(town):
    town.town.vote_for_treatments()
    await town.start(registers=True, **STORING)
    ida = "9123||Holm^Ida||19800101"
    mrn = f"{SYSTEM}|9123"
    result = oru(POTASSIUM, person=ida)
    await send(town, hl7_message("ADT^A01", "PV1|1|I", person=ida))
    await town.town.settle()
    chart = await town.north.ehr.index.chart_of(mrn)
    assert town.north.ehr.index.treatments.current(chart)
    await town.north.patient_erasure.record_objection([mrn], "desk", is_withdrawn=False)
    await send(town, result)
    await town.town.settle()
    assert town.north.ehr.index.treatments.current(chart) is None

    await town.north.patient_erasure.record_objection([mrn], "desk", is_withdrawn=True)
    await town.town.settle()

    async with town.reading_at_north():
        assert await town.search("Observation", chart) == ["gap"]
        await send(town, result)
        assert await town.search("Observation", chart) == ["K 6.9"]


@pytest.mark.slow
async def test_a_result_that_came_before_its_patient_is_a_gap_until_it_is_sent_again(town):
    early = oru(POTASSIUM, person="9123||Holm^Ida||19800101")
    ida = Actor("ida")
    assert await send(town, early) == "AE"
    await town.town.link(ida, "9123")
    town.town.grant(ida)
    assert await town.search("Observation", ida.key) == ["gap"]

    assert (await send(town, early), await town.search("Observation", ida.key)) == ("AA", ["K 6.9"])


@pytest.mark.slow
async def test_an_allergy_in_adt_without_a_chart_is_refused_and_a_gap_until_it_is_sent_again(town):
    person = "9123||Holm^Ida||19800101"
    ida = Actor("ida")
    early = hl7_message("ADT^A08", "AL1|1|DA|^Penicillin", person=person)
    assert [await send(town, each) for each in (hl7_message("ADT^A08", person=person), early)] == ["AA", "AE"]
    await town.town.link(ida, "9123")
    town.town.grant(ida)
    assert await town.search("AllergyIntolerance", ida.key) == ["gap"]

    assert (await send(town, early), await town.search("AllergyIntolerance", ida.key)) == ("AA", ["Penicillin"])


@pytest.mark.slow
async def test_a_result_for_an_unknown_mrn_or_another_person_is_refused(town):
    await send(town, hl7_message("ADT^A08"))

    assert await send(town, oru(POTASSIUM, person="9||Holm^Ida||19800101")) == "AE"
    assert await send(town, oru(POTASSIUM, person="4711||Holm^Ida||19800101")) == "AE"
    assert await town.search("Observation") == ["gap"]

    assert (await send(town, oru(POTASSIUM)), await town.search("Observation")) == ("AA", ["K 6.9"])


@pytest.mark.slow
async def test_the_sender_must_repeat_a_message_that_the_ledger_cannot_take_now(town, monkeypatch):
    async def refuse(*_, **__):
        raise UploadError("mempool.full", "too many transactions wait")

    monkeypatch.setattr(town.north.uploads, "upload", refuse)

    assert await send(town, oru(POTASSIUM)) == "AR"


@pytest.mark.slow
async def test_an_erased_message_does_not_come_back_with_another_id(town):
    await town.north.ehr.admissions.handle_message(oru(POTASSIUM))
    original = PEOPLE.get(town.chain.kept.state, PIA.key).newest_record
    await town.settle()
    await town.erase(original)

    assert (await send(town, oru(POTASSIUM, sent="20260302080000")), await town.search("Observation")) == ("AA", [])


@pytest.mark.parametrize(("kind", "why"), [("oru", "would repeat"), ("ORU^R01", "without their events")])
def test_the_setting_refuses_a_second_channel_for_a_type(kind, why):
    text = 'name = "north"\nlisten = ["/ip4/127.0.0.1/tcp/4101"]\npatient_number_system = "urn:oid:2.999.1"\n'

    with pytest.raises(ConfigError, match=why):
        parse_config(f'{text}[source]\nfhir = "http://127.0.0.1/fhir"\nmllp_store = ["{kind}"]'.encode(), {})


@pytest.mark.slow
async def test_an_outpatients_result_registers_her_without_a_treatment_if_it_says_who_she_is(town):
    await town.start(registers=True, **STORING)
    town.town.vote_for_treatments()
    index = town.north.ehr.index
    ida = "9123||Holm^Ida||19800101"
    assert await send(town, oru(POTASSIUM, person="9123||Holm^Ida")) == "AE"

    assert await send(town, oru(POTASSIUM, person=ida)) == "AA"

    chart = await index.chart_of(f"{SYSTEM}|9123")
    assert PEOPLE.get(town.chain.kept.state, chart).newest_record
    assert not index.treatments.current(chart)
    await send(town, hl7_message("ADT^A01", "PV1|1|I", person=ida))
    assert index.treatments.current(chart)


@pytest.mark.slow
async def test_a_result_neither_registers_a_protected_patient_nor_renames_a_known_one(town):
    await town.start(registers=True, **STORING)
    ida = "9123||Holm^Ida||19800101"
    await send(town, hl7_message("ADT^A28", f"PD1{'|' * 12}Y", person=ida))
    await send(town, hl7_message("ADT^A28", person="9124||Berg^Una||19700202"))

    answers = [await send(town, oru(POTASSIUM, person=each)) for each in (ida, "9124||Lund^Kaja||19610303")]

    assert (answers, town.north.ehr.inbox.outcomes) == (["AA", "AE"], {"withheld": 1, "event_only": 2})
    assert await town.north.ehr.index.chart_of(f"{SYSTEM}|9123") is None
