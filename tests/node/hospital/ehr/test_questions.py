"""A hospital is asked once what each of its forms, flags and codes means (docs/rules/ehr.md#questions-about-codes).

Ada has an allergy and a diagnosis at north, and is admitted at south.
"""

import pytest

from caretrace.keys.did import encode_did
from node.formats.fhir.privacy_choices import ConSegment, PrivacyChoice, choice_in_con_segment
from node.hospital.ehr.identity import discovery, matched_charts
from node.hospital.ehr.statements.model import Protection, SharingChoice, Source
from node.hospital.ehr.statements.service import Subject
from node.hospital.people.code_answers import _ANSWERS, StoredAnswer, forms_of
from node.hospital.people.partial_refusals import PAUSE
from node.hospital.people.protections import ProtectionFlag
from node.hospital.people.tombstone import Tombstone
from node.hospital.people.tombstone_effects import TombstoneEffects
from node.hospital.vault.table_rules import ONLY
from node.settings.config import EhrSettings
from tests.support.mock_ehr import opt_out
from tests.support.patience import PATIENCE_S
from tests.support.two_ehrs import ALLERGY, DIAGNOSIS, QUESTIONS, WORKLIST, in_region

pytestmark = pytest.mark.slow

FORMS = forms_of(EhrSettings())
ALL, ALLERGIES, NOTHING = ["Penicillin", "Asthma"], ["Penicillin"], []


@pytest.fixture(autouse=True)
def unhurried_readers(monkeypatch):
    for module in (discovery, matched_charts):
        monkeypatch.setattr(module, "READER_WAIT_S", PATIENCE_S)


def con(consent_type, status):
    return f"CON|1|{consent_type}{'|' * 9}{status}"


def start(north, **settings):
    searches = (ALLERGY, DIAGNOSIS, "Consent?directives")
    north.start(source=EhrSettings(fhir=north.ehr.base, searches=searches, fresh_seconds=3600, **settings))


async def admit(north, south):
    start(north)
    south.start(discovery_partners=("north",))
    ada = await north.register_with_key("101", "Ada Berg", national="X123", allergy="Penicillin")
    north.put_fact("101", "Asthma", DIAGNOSIS)
    await north.report("A01", "101")
    await south.admit("901", "Ada Berg", national="X123")
    await north.region.settle()
    return ada


async def state(site, said, mrn="101"):
    if f"Patient/p{mrn}" not in site.ehr.resources:
        site.put_patient(mrn, f"Eve Quill{'abcdefghij'[int(mrn[-1])]}", f"19{mrn[-1]}1-01-02")
    if isinstance(said, str):
        assert await site.send("A08", site.pid(mrn), said) == "AA"
    else:
        site.ehr.put(opt_out(f"p{mrn}") | said)
        await site.node.ehr.pulls.find_labels([f"{site.system}|{mrn}"])
    await site.region.settle()


async def read_at(south):
    return [each for kind in (ALLERGY, DIAGNOSIS) for each in await south.see("901", kind) if "." not in each]


async def kinds_of_tasks(site):
    return [each["kind"] for each in await site.tasks()]


def policy_of(site, mrn):
    return site.node.protections.policy_for([f"{site.system}|{mrn}"])


# --- What is a question -----------------------------------------------------------------------------------------------


@in_region
async def test_each_code_is_one_question_that_says_what_each_answer_would_do(north):
    start(north)
    for mrn, status in (("102", "R"), ("103", "R"), ("104", "A")):
        await state(north, f"{con('F17^Form 17^L', status)}\r{con('T^Consent to treatment^L', 'A')}\rARV|1|A|LOC", mrn)

    flag, form = await north.questions()

    assert (form["code"], form["title"], form["statuses"]) == ("F17", "FORM 17, F17", {"R": 2, "A": 1})
    assert (form["patients"], form["now"]) == (3, {"in doubt": 2, "nothing": 1})
    assert [[*each.values()] for each in form["answers"]] == [
        ["opt-in", 0, 2, 0],
        ["opt-out", 0, 3, 0],
        ["unrelated", 2, 0, 0],
        ["desk", 0, 0, 2],
    ]
    assert (flag["code"], flag["now"]) == ("ARV-3 LOC", {"in doubt": 3})
    assert await north.tasks() == []
    assert await north.desk("/v1/officer/open-questions") == {"open": 2}
    assert "questions_open" in [each.code for each in north.node.ehr.conditions()]
    assert await north.desk(QUESTIONS, question=flag["question"], answer="opt-in") == "request.invalid"
    assert await north.desk(QUESTIONS, question="0" * 10, answer="closed") == "question.not_found"


# --- Flags ------------------------------------------------------------------------------------------------------------


@in_region
async def test_an_unnamed_flag_gives_her_allergies_and_a_gap_and_each_answer_counts_at_once(north, south):
    await admit(north, south)
    await state(north, "ARV|1|A|LOC")
    await north.report("A03", "101")
    assert (await read_at(south), await south.see("901", DIAGNOSIS)) == (ALLERGIES, ["record.in_doubt"])

    for answer, found in (("unrelated", ALL), ("protected", NOTHING), ("unrelated", ALL), ("closed", NOTHING)):
        await north.answer("ARV-3 LOC", answer)
        assert (await read_at(south), await north.tasks()) == (found, [])

    start(north)
    assert (await read_at(south), policy_of(north, "101")) == (NOTHING, "closed")
    start(north, consent_forms={"ARV-3": "unrelated"})
    assert (await read_at(south), await north.questions()) == (ALL, [])


@in_region
async def test_an_unnamed_flag_does_not_keep_the_admitting_hospital_from_reading(north, south):
    start(north)
    south.start(discovery_partners=("north",))
    await north.admit("101", "Ada Berg", national="X123", allergy="Penicillin")
    south.put_patient("901", "Ada Berg", national="X123")

    assert await south.send("A01", south.pid("901"), "PV1|1|I", "ARV|1|A|LOC") == "AA"

    assert await south.see("901") == ["Penicillin"]


@in_region
async def test_a_flag_of_the_previous_release_protects_until_its_answer_which_gives_her_a_chart(north):
    north.node.protections.merge([ProtectionFlag(f"{north.system}|102", "ARV LOC", 1, True)])
    start(north)
    north.put_patient("103", "Ida Holm")
    assert await north.send("A01", north.pid("103"), "PV1|1|I", "ARV|1|A|LOC") == "AA"
    await state(north, "ARV|1|A|DEM", "104")
    start(north)
    await north.region.settle()
    assert ([policy_of(north, each) for each in ("102", "103", "104")], north.chart("103")) == (
        ["emergency", "emergency", "open"],
        None,
    )

    await north.answer("ARV-3 LOC", "unrelated")

    await north.region.settle()
    assert (policy_of(north, "102"), bool(north.chart("103"))) == ("open", True)


@in_region
async def test_a_flag_that_only_the_other_members_bring_back_protects_until_its_answer(north):
    start(north)
    await state(north, "ARV|1|A|DEM", "102")
    assert policy_of(north, "102") == "open"
    lost = [
        Tombstone("protection", 1, b"", (f"{north.system}|{mrn}",), mark)
        for mrn, mark in (("103", "ARV LOC"), ("104", "ARV DEM"))
    ]

    TombstoneEffects(north.node.data_keys, north.node.mrn_index).apply(lost)

    assert [policy_of(north, each) for each in ("102", "103", "104")] == ["open", "emergency", "open"]
    start(north)
    assert policy_of(north, "103") == "emergency"
    await north.answer("ARV-3 LOC", "unrelated")
    assert policy_of(north, "103") == "open"


@in_region
async def test_a_files_flag_that_has_paused_her_before_the_upgrade_goes_on(north, south):
    await admit(north, south)
    mrn = f"{north.system}|101"
    await north.node.ehr.statements.take(Source("file", is_foreign=True), Subject([mrn]), [Protection("ARV LOC", True)])
    assert await read_at(south) == ALLERGIES
    north.node.ehr.index.store.opt_outs.tasks.record(mrn, [PrivacyChoice(source=PAUSE, reading="task")])

    start(north)
    await north.region.settle()

    assert (await read_at(south), await kinds_of_tasks(north)) == (NOTHING, ["file_refusal"])


@in_region
async def test_no_answer_opens_a_flag_that_the_desk_has_kept_but_the_ehr_ends_it(north):
    start(north)
    for mrn in ("102", "103"):
        await state(north, "ARV|1|A|LOC", mrn)
    await north.answer("ARV-3 LOC", "desk")
    await north.decide("flag", "done")
    (asked,) = await north.questions()
    assert [each["opens"] for each in asked["answers"] if each["answer"] == "unrelated"] == [1]

    await north.answer("ARV-3 LOC", "unrelated")

    assert (policy_of(north, "102"), policy_of(north, "103"), await north.tasks()) == ("emergency", "open", [])
    await state(north, "ARV|1|D|LOC", "102")
    assert policy_of(north, "102") == "open"


@in_region
async def test_an_unrelated_value_of_a_field_ends_no_protection_in_that_field(north):
    start(north)
    await state(north, f"PD1{'|' * 12}U", "102")
    await north.answer("PD1-12 U", "unrelated")

    for value in "YU":
        await state(north, f"PD1{'|' * 12}{value}", "103")

    assert policy_of(north, "103") == "closed"


@in_region
async def test_damaged_answers_open_no_flagged_chart(north, south):
    await admit(north, south)
    await state(north, "ARV|1|A|LOC")
    await north.answer("ARV-3 LOC", "closed")
    north.node.data_keys.put_value(_ANSWERS.name.encode() + ONLY, b"damaged")

    start(north)

    assert north.node.release_policies.chart_block_reason(north.chart("101")) == "record.damaged"


# --- Forms ------------------------------------------------------------------------------------------------------------

UNNAMED_CONSENT = {"category": [{"text": "F17"}], "scope": None, "policyRule": None, "provision": None}


@pytest.mark.parametrize(
    ("said", "code", "meanwhile", "closing", "changed"),
    [
        (con("F17", "R"), "F17", ALLERGIES, "opt-in", "unrelated"),
        (con("F17", "A"), "F17", ALL, "opt-out", "opt-in"),
        (con("RS^Research^L", "R"), "RS", ALL, "opt-in", "unrelated"),
        (UNNAMED_CONSENT | {"status": "rejected"}, "F17", ALLERGIES, "opt-in", "opt-out"),
    ],
    ids=["refused", "signed", "taken for unrelated", "a Consent"],
)
@in_region
async def test_a_changed_answer_reaches_earlier_forms_but_ends_no_opt_out(
    north, south, said, code, meanwhile, closing, changed
):
    await admit(north, south)
    await state(north, said)
    assert (await read_at(south), await north.tasks()) == (meanwhile, [])

    await north.answer(code, "unrelated")
    assert await read_at(south) == ALL
    await north.answer(code, closing)
    assert (await read_at(south), await north.tasks()) == (NOTHING, [])

    await north.answer(code, changed)
    assert await kinds_of_tasks(north) == ["stale_opt_out"]
    start(north)
    await state(north, said)
    assert (await read_at(south), await kinds_of_tasks(north)) == (NOTHING, ["stale_opt_out"])

    await north.decide("stale_opt_out", "end")
    assert policy_of(north, "101") == "open"


@in_region
async def test_only_the_answer_desk_makes_tasks_and_its_decisions_outlast_the_next_answer(north):
    start(north)
    for mrn in ("102", "103", "104"):
        await state(north, con("RS^Research^L", "R"), mrn)
    await north.answer("RS", "desk")
    await north.decide("refusal", "done")
    await north.decide("refusal", "same")

    await north.answer("RS", "opt-in")

    assert [policy_of(north, each) for each in ("102", "103", "104")] == ["open", "closed", "closed"]
    assert await north.tasks() == []


@in_region
async def test_a_decision_of_the_desk_outlasts_the_repeat_of_an_answered_form_but_not_a_new_one(north):
    start(north)
    await state(north, con("F17", "R") + "||20200101", "102")
    await north.answer("F17", "desk")
    await north.decide("refusal", "done")
    await north.answer("F17", "opt-in")

    for day, policy in (("20200101", "open"), ("20210101", "closed")):
        await state(north, f"{con('F17', 'R')}||{day}", "102")
        assert (policy_of(north, "102"), await north.tasks()) == (policy, [])


@in_region
async def test_the_desk_can_decide_on_her_card_while_the_question_is_open(north, south):
    ada = await admit(north, south)
    await state(north, con("F17", "R"))

    (task,) = (e for e in (await north.desk(f"{WORKLIST}?patient={encode_did(ada.key)}"))["tasks"] if "form" in e)
    await north.desk(WORKLIST, task=task["task"], decision="done", patient=encode_did(ada.key))

    assert await read_at(south) == ALL


@in_region
async def test_a_local_status_on_an_answered_form_is_one_more_question(north):
    start(north)
    await state(north, con("F17", "Signed"), "102")
    await north.answer("F17", "opt-out")
    asked, _ = await north.questions()
    assert (asked["code"], asked["now"]) == ("F17 = SIGNED", {"paused": 1})

    await north.answer("F17 = SIGNED", "opt-out")

    assert (policy_of(north, "102"), await north.tasks()) == ("closed", [])


@in_region
async def test_a_start_applies_an_answer_that_was_interrupted(north):
    start(north)
    await state(north, con("F17", "A"), "102")
    north.node.protections.answers.put(StoredAnswer(kind="form", code="F17", answer="opt-out", by="Olga", time_ms=1))

    start(north)
    await north.region.settle()

    assert policy_of(north, "102") == "closed"


@in_region
async def test_a_form_that_was_parsed_before_its_answer_counts_by_that_answer(north):
    start(north)
    early = choice_in_con_segment(ConSegment(type_code="F17", status="A"), FORMS)
    await state(north, con("F17", "A"), "102")
    await north.answer("F17", "opt-out")

    await north.node.ehr.statements.take(Source("feed"), Subject([f"{north.system}|103"]), [SharingChoice(early)])

    assert policy_of(north, "103") == "closed"


@in_region
async def test_a_changed_answer_brings_back_the_pause_of_a_files_form(north, south):
    await admit(north, south)
    await state(north, con("F17", "R"), "102")
    refusal = SharingChoice(choice_in_con_segment(ConSegment(type_code="F17", status="R"), FORMS))
    await north.node.ehr.statements.take(Source("file", is_foreign=True), Subject([f"{north.system}|101"]), [refusal])

    await north.answer("F17", "unrelated")
    assert (await read_at(south), await north.tasks()) == (ALL, [])

    await north.answer("F17", "opt-in")
    assert (await read_at(south), await kinds_of_tasks(north)) == (NOTHING, ["file_refusal"])


# --- Codes on records -------------------------------------------------------------------------------------------------


async def add_gout(north, **more):
    north.put_fact("101", "Gout", DIAGNOSIS, **more)
    await north.report("A08", "101")
    await north.region.settle()


@pytest.mark.parametrize(("answer", "found"), [("N", [*ALL, "Gout"]), ("PSY", [*ALL, "Gout"]), ("HIV", ALL)])
@in_region
async def test_an_answer_labels_the_stored_records_with_a_local_code(north, south, answer, found):
    await north.keep_private(await admit(north, south))
    await add_gout(north, meta={"security": [{"code": "SENS"}]})
    assert (await read_at(south), [each["now"] for each in await north.questions()]) == (ALL, [{"withheld": 1}])
    await north.node.reconversions.step()

    await north.answer("SENS", answer)

    await north.node.reconversions.step()
    assert await read_at(south) == found
    start(north)
    assert (await read_at(south), await north.desk("/v1/officer/open-questions")) == (found, {"open": 0})


@in_region
async def test_a_diagnosis_without_a_name_is_a_question_only_while_it_withholds_a_record(north, south):
    ada = await admit(north, south)
    await add_gout(north, code={"coding": [{"system": "http://snomed.info/sct", "code": "90560007"}]})
    assert await north.questions() == []
    await north.keep_private(ada)
    withheld = len((await south.list_records(ada.key))["records"])

    await north.answer("90560007", "N")

    assert len((await south.list_records(ada.key))["records"]) == withheld + 1
