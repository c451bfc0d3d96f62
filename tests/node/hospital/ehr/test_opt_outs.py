"""A patient has told north that she wants no sharing. South admits her."""

import time
from unittest.mock import patch

import pytest

from node.hospital.ehr import worklist
from node.hospital.ehr.fhir import directory, sync
from node.hospital.ehr.fhir.checks import check_name_and_birth_search
from node.hospital.people.partial_refusals import KEPT_MAX
from node.ledger.contracts.entries import PEOPLE
from node.settings.config import EhrSettings
from tests.support.mock_ehr import opt_out, outcome
from tests.support.story import DAY_S
from tests.support.two_ehrs import ALLERGY, in_region

pytestmark = pytest.mark.slow

MESSAGES_SENT_S = 1_796_126_400


def connect(north, south, policy="closed", forms=None, values=None):
    source = EhrSettings(
        fhir=north.ehr.base,
        searches=(ALLERGY, "Consent?directives"),
        fresh_seconds=3600,
        protected_patients=policy,
        consent_forms=forms or {},
        consent_values=values or {},
    )
    north.start(source=source, expect_sharing=True)
    south.start(discovery_partners=("north",))
    north.put_patient("101", "Ada Berg", national="X123")
    north.put_fact("101", "Penicillin")


async def state_choice(north, form, status):
    """``status`` is that of a CON segment: refused, limited or active."""
    if form == "CON":
        assert await north.send("A31", north.pid("101"), f"CON|1|001{'|' * 9}{status}") == "AA"
    else:
        limited = {"provision": {"type": "deny", "securityLabel": [{"code": "PSY"}]}}
        north.ehr.put(opt_out("p101") | {"R": {}, "L": limited, "A": {"status": "inactive"}}[status])


async def admit_and_read(south, visit):
    south.put_patient("901", "Ada Berg", national="X123")
    await south.report("A01", "901", visit)
    return await south.see("901")


def conditions_of(site):
    return [condition.code for condition in site.node.ehr.conditions() if condition.subject == "sharing"]


def answer_consents_with(north, status):
    north.ehr.intercept = lambda path: outcome(status, "no Consents") if path.startswith("Consent") else None


@pytest.mark.parametrize(("form", "policy"), [("Consent", "closed"), ("Consent", "open"), ("CON", "open")])
@in_region
async def test_an_opt_out_hides_her_from_discovery_until_its_source_withdraws_it(north, south, form, policy):
    connect(north, south, policy)
    await state_choice(north, form, "R")
    assert (await admit_and_read(south, "first"), north.chart("101"), await north.tasks()) == ([], None, [])
    found = await north.region.find_in_emergency("Ada Berg", "1960-01-02")
    assert (north.chart("101") in found) == (policy == "open")

    await state_choice(north, form, "A")

    assert await admit_and_read(south, "second") == ["Penicillin"]


@in_region
async def test_an_opt_out_ends_a_running_treatments_access_and_no_failed_search_ends_it(north, south):
    connect(north, south, "open")
    assert await admit_and_read(south, "first") == ["Penicillin"]
    await state_choice(north, "Consent", "R")
    await north.send("A08", north.pid("101"))
    closed = await south.see("901")
    assert "Penicillin" not in str(closed)

    del north.ehr.resources["Consent/opt-out-p101"]
    assert await admit_and_read(south, "it is only missing") == closed
    answer_consents_with(north, 403)
    assert await admit_and_read(south, "the search is refused") == closed

    north.ehr.intercept = lambda _: None
    north.ehr.deleted.append("Consent/opt-out-p101")
    assert await admit_and_read(south, "it is deleted") == ["Penicillin"]


@in_region
async def test_a_failed_search_delays_a_match_but_an_ehr_without_consents_only_warns_the_operator(north, south):
    connect(north, south)
    answer_consents_with(north, 500)
    assert await admit_and_read(south, "first") == ["source.matching"]

    answer_consents_with(north, 404)

    assert await south.see("901") == ["Penicillin"]
    assert conditions_of(north) == ["opt_outs_not_read"]


@in_region
async def test_a_failing_search_alarms_the_operator_until_it_works_even_if_nobody_asks(north, south):
    connect(north, south)
    answer_consents_with(north, 500)
    assert await admit_and_read(south, "first") == ["source.matching"]
    assert conditions_of(north) == ["opt_outs_not_read", "matches_blocked"]
    del north.region.nodes["south"]

    north.ehr.intercept = lambda _: None
    await north.region.settle()

    assert conditions_of(north) == []


@pytest.mark.parametrize(("status", "found"), [("A", ["Penicillin"]), ("R", [])])
@in_region
async def test_a_search_that_always_outlasts_the_wait_decides_the_next_request(north, south, status, found):
    connect(north, south)
    await state_choice(north, "Consent", status)

    with patch.object(directory, "OPT_OUTS_WAIT_S", 0), patch.object(sync, "OPT_OUTS_S", 0):
        await admit_and_read(south, "first")

        assert await south.see("901") == found
    assert conditions_of(north) == []


@pytest.mark.parametrize("loss", ["the Consent is gone", "the EHR has no Consents"])
@in_region
async def test_an_opt_out_that_the_ehr_has_lost_holds_until_the_desk_ends_it(north, south, loss):
    connect(north, south)
    await state_choice(north, "Consent", "R")
    await admit_and_read(south, "first")
    del north.ehr.resources["Consent/opt-out-p101"]
    if loss == "the EHR has no Consents":
        answer_consents_with(north, 404)
    assert await admit_and_read(south, "second") == []

    await north.decide("stale_opt_out", "end")

    assert (await admit_and_read(south, "third"), await north.tasks()) == (["Penicillin"], [])


@in_region
async def test_a_con_refusal_ends_after_its_last_day_without_another_message(north, south):
    connect(north, south)
    protections = north.node.protections
    now_s = protections._wall_ms() // 1000
    last_s = max(now_s, MESSAGES_SENT_S) + 5 * DAY_S
    last_day = time.strftime("%Y%m%d", time.gmtime(last_s))
    await state_choice(north, "CON", "R")
    await state_choice(north, "CON", f"R||||{last_day}")
    protections._wall_ms = lambda: last_s * 1000
    assert await admit_and_read(south, "on the last day") == []

    protections._wall_ms = lambda: (last_s + 2 * DAY_S) * 1000

    assert await admit_and_read(south, "after it") == ["Penicillin"]


@in_region
async def test_her_own_ward_is_refused_instead_of_shown_an_empty_chart_and_an_emergency_finds_her_elsewhere(
    north, south
):
    connect(north, south)
    assert await admit_and_read(south, "first") == ["Penicillin"]

    assert await south.send("A31", south.pid("901"), f"CON|1|001{'|' * 9}R") == "AA"

    assert await south.see("901") == 403
    assert north.chart("101") in await north.region.find_in_emergency("Ada Berg", "1960-01-02")


@pytest.mark.parametrize("form", ["Consent", "CON"])
@in_region
async def test_a_refusal_with_limits_is_one_task_however_often_it_comes(north, south, form):
    connect(north, south)
    await state_choice(north, form, "L")
    assert await admit_and_read(south, "first") == ["record.in_doubt"]
    await north.decide("refusal", "done")

    await state_choice(north, form, "L")
    await north.report("A01", "101")

    assert (await north.tasks(), await south.see("901")) == ([], ["Penicillin"])


OBJECTIONS = "/v1/patient-files/objections"
FORMS = {
    "hie opt out": "opt-out",
    "Care network*": "opt-in",
    "SHARE": {"No": "opt-out", "Yes": "opt-in"},
    "INSURER": "unrelated",
    "urn:north:no-sharing": "opt-out",
    "Text messages": "unrelated",
}
PERMIT = {"policyRule": {"coding": [{"code": "OPTIN"}]}, "provision": {"type": "permit"}}


def con(form, status, decided="", consent_type="001"):
    return f"CON|1|{consent_type}|{form}{'|' * 8}{status}||{decided}"


async def state_in_turn(north, mrn, *choices):
    """A choice is a message's CON segments, or how a Consent differs from a standard opt-out."""
    for number, choice in enumerate(choices):
        if isinstance(choice, str):
            assert await north.send("A31", north.pid(mrn), choice) == "AA"
        else:
            north.ehr.put(opt_out(f"p{mrn}") | {"id": f"{mrn}-{number}"} | choice)
            await north.node.ehr.pulls.find_labels([f"{north.system}|{mrn}"])


def is_closed(north, mrn):
    return north.node.protections.policy_for([f"{north.system}|{mrn}"]) != "open"


HISTORIES = {
    "a signed opt-out form": ("closed", con("", "A", consent_type="HIE OPT OUT")),
    "a rescinded opt-out form": ("open", con("HIE OPT OUT", "A"), con("HIE OPT OUT", "X")),
    "a local value": ("closed", con("", "NO", consent_type="SHARE")),
    "a named policy": ("closed", {"policyRule": None, "provision": None, "policy": [{"uri": "urn:north:no-sharing"}]}),
    "a local code with the form's name": ("closed", con("", "A", consent_type="417^HIE OPT OUT^L")),
    "only the form's name": ("closed", con("", "A", consent_type="^HIE OPT OUT"), con("", "A", consent_type="^Card")),
    "an unknown status": ("open", con("HIE OPT OUT", "Signed")),
    "an unknown status, then a known one": ("open", con("HIE OPT OUT", "Signed"), con("HIE OPT OUT", "X")),
    "an unknown status after an opt-out": ("closed stale_opt_out", con("HIE OPT OUT", "A"), con("HIE OPT OUT", "Void")),
    "an unknown status on a form for opting in": ("open", con("CARE NETWORK", "Signed")),
    "no status on a form for opting in": ("open", con("CARE NETWORK", "")),
    "no text messages": ("open", {"category": [{"text": "Text messages"}]}),
    "a rescinded release to an insurer": ("open", con("INSURER", "X")),
    "a later version": ("open", con("HIE-2024", "R", "20240301"), con("HIE-2026", "A", "20260301")),
    "the old refusal comes last": ("open", con("HIE-2026", "A", "20260301"), con("HIE-2024", "R", "20240301")),
    "the old permission comes last": ("closed", con("HIE", "R", "20260301"), con("HIE", "A", "20240301")),
    "another named form": ("open", con("HIE OPT OUT", "A", "2024"), con("CARE NETWORK 7", "A", "2026")),
    "another form's number": ("closed", con("F-101", "R", "2024"), con("F-102", "A", "2026")),
    "no dates": ("closed unclear_opt_out", con("HIE-2024", "R"), con("HIE-2026", "A"), con("HIE-2024", "R")),
    "a refusal after a permission": ("closed", con("HIE-2024", "A"), con("HIE-2026", "R")),
    "a second Consent": ("open", {"dateTime": "2021-03-01"}, PERMIT | {"dateTime": "2026-03-01T10:00:00-05:00"}),
    "the same day": (
        "closed unclear_opt_out",
        {"dateTime": "2021-03-01"},
        PERMIT | {"dateTime": "2021-03-01T10:00:00Z"},
    ),
    "a permission for one recipient": (
        "closed",
        {"dateTime": "2021"},
        PERMIT | {"dateTime": "2025", "provision": {"type": "permit", "actor": [{"role": {"text": "insurer"}}]}},
    ),
    "a permission entered in error": (
        "closed",
        {"dateTime": "2021"},
        PERMIT | {"id": "wrong", "dateTime": "2025"},
        PERMIT | {"id": "wrong", "status": "entered-in-error"},
    ),
}


@in_region
async def test_her_last_choice_on_a_sharing_form_counts(north, south):
    connect(north, south, forms=FORMS)
    found = {}
    for number, (title, (_, *choices)) in enumerate(HISTORIES.items(), 200):
        mrn = str(number)
        north.put_patient(mrn, "Eve Quill", born=f"{1750 + number}-01-02")
        await state_in_turn(north, mrn, *choices)
        tasks = (await north.node.ehr.worklist.show_tasks()).tasks
        kinds = [task.kind for task in tasks if task.first.number.endswith(mrn)]
        found[title] = " ".join(["closed" if is_closed(north, mrn) else "open", *kinds])

    assert found == {title: history[0] for title, history in HISTORIES.items()}


@pytest.mark.parametrize(
    ("source", "first", "second"),
    [
        ("CON/001/HIE", con("HIE", "R", "2024"), con("HIE", "R", "2026")),
        ("Consent/101-0", {"dateTime": "2024"}, {"dateTime": "2026"}),
    ],
)
@in_region
async def test_the_desk_sees_and_ends_an_opt_out_which_only_a_new_refusal_brings_back(
    north, south, source, first, second
):
    connect(north, south)
    await state_in_turn(north, "101", first)
    assert [note["source"] for note in (await north.desk(OBJECTIONS))["objections"]] == [source]

    assert (await north.desk(OBJECTIONS, number="101", withdraw=True, by="Kim"))["ended_sources"] == [source]
    await state_in_turn(north, "101", first)
    assert await admit_and_read(south, "first") == ["Penicillin"]

    await state_in_turn(north, "101", second)
    assert "Penicillin" not in str(await south.see("901"))
    card = await north.node.ehr.worklist.show_tasks(north.chart("101"))
    assert [(task.source, task.decisions) for task in card.tasks if task.kind == "opt_out"] == [(source, ["end"])]


@in_region
async def test_an_undated_refusal_that_the_desk_has_ended_is_one_task_when_it_comes_again(north, south):
    connect(north, south)
    await state_in_turn(north, "101", con("HIE", "R"))
    await north.desk(OBJECTIONS, number="101", withdraw=True, by="Kim")

    await state_in_turn(north, "101", con("HIE", "R"))

    await north.decide("refusal", "done")
    await state_in_turn(north, "101", con("HIE", "R"))
    assert (is_closed(north, "101"), await north.tasks()) == (False, [])


@in_region
async def test_an_opt_out_that_release_0_11_has_stored_outlasts_the_setting_but_not_the_desk(north, south):
    connect(north, south, forms=FORMS)
    await north.node.protections.learn([f"{north.system}|101"], {"opt-out CON/001/INSURER": True})

    await state_in_turn(north, "101", con("INSURER", "X"))
    assert is_closed(north, "101")

    await north.decide("stale_opt_out", "end")
    await state_in_turn(north, "101", con("INSURER", "X"))
    assert (is_closed(north, "101"), await north.tasks()) == (False, [])


@in_region
async def test_registration_papers_are_one_question_and_no_task(north, south):
    connect(north, south)
    papers = con("", "RECEIVED", consent_type="Insurance card") + "\rCON|2|F17"

    await state_in_turn(north, "101", papers, papers)

    assert (await north.tasks(), [each["code"] for each in await north.questions()]) == ([], ["F17"])
    assert conditions_of(north) == ["questions_open"]
    assert (await north.desk("/v1/source"))["consent_forms"] == [
        {"names": ["F17"], "value": "", "counts_as": "unknown", "count": 2},
        {"names": ["INSURANCE CARD"], "value": "RECEIVED", "counts_as": "unrelated", "count": 2},
    ]


@in_region
async def test_one_kind_of_task_cannot_hide_the_others(north, south):
    connect(north, south)
    await state_in_turn(north, "101", *(con(form, "L") for form in "ABC"), con("HIE-V1", "R"), con("HIE-V2", "A"))

    with patch.object(worklist, "TASKS_SHOWN", 3):
        assert [task["kind"] for task in await north.tasks()] == ["refusal", "refusal", "unclear_opt_out"]


OPT_OUT_FORM = {"policyRule": None, "provision": None, "policy": [{"uri": "urn:north:no-sharing"}]}


@pytest.mark.parametrize(
    ("choice", "decision", "found"),
    [
        (con("HIE OPT OUT", "Signed"), "done", ["record.not_released"]),
        (con("HIE OPT OUT", ""), "end", ["Penicillin"]),
        (OPT_OUT_FORM | {"status": "signed"}, "done", ["record.not_released"]),
    ],
)
@in_region
async def test_an_opt_out_form_with_an_unknown_status_pauses_sharing_until_the_desk_decides(
    north, south, choice, decision, found
):
    connect(north, south, forms=FORMS)
    await state_in_turn(north, "101", choice)
    assert await admit_and_read(south, "first") == ["record.in_doubt"]
    in_emergency = await north.region.find_in_emergency("Ada Berg", "1960-01-02")
    assert north.chart("101") in in_emergency
    assert not is_closed(north, "101")

    (asked,) = await north.questions()
    await north.answer(asked["code"], "desk")
    await north.decide("unknown_choice", decision)

    await state_in_turn(north, "101", choice)
    assert (await south.see("901"), await north.tasks()) == (found, [])


@in_region
async def test_an_emergency_may_find_protected_patients_but_none_who_has_opted_out(north, south):
    settings = {"protected_patients": "emergency", "opted_out_patients": "closed"}
    north.start(source=EhrSettings(mllp="127.0.0.1:1", mllp_store=("ADT",), **settings))
    people = {"Ada Berg": f"PD1{'|' * 12}Y", "Eve Quill": f"CON|1|001{'|' * 9}R"}
    for mrn, (name, segment) in enumerate(people.items(), 101):
        north.put_patient(str(mrn), name)
        assert await north.send("A04", north.pid(str(mrn)), segment, "PV1|1|O", "AL1|1|DA|^Penicillin") == "AA"
    await north.region.settle()

    assert PEOPLE.get(north.region.chain.kept.state, north.chart("101")).newest_record
    assert [await north.region.find_in_emergency(name, "1960-01-02") for name in people] == [[north.chart("101")], []]
    await south.admit("901", "Ada Berg")
    assert await south.see("901") == []


@in_region
async def test_naming_a_status_decides_all_its_tasks_and_keeps_the_standard_ones(north, south):
    connect(north, south, forms=FORMS)
    histories = {
        "101": [con("HIE OPT OUT", "")],
        "102": [con("HIE OPT OUT", "Signed")],
        "103": [con("HIE OPT OUT", "A"), con("HIE OPT OUT", "")],
        "104": [OPT_OUT_FORM | {"status": "signed"}],
        "105": [con("HIE OPT OUT", "Lost")],
    }
    for mrn in ("102", "103", "104", "105", "106"):
        north.put_patient(mrn, "Eve Quill", born=f"{1850 + int(mrn)}-01-02")
    for mrn, choices in histories.items():
        await state_in_turn(north, mrn, *choices)
    assert await admit_and_read(south, "first") == ["record.in_doubt"]
    assert ([task["kind"] for task in await north.tasks()], len(await north.questions())) == (["stale_opt_out"], 4)

    named = {"Signed": "opt-out", "": "ignored"}
    connect(north, south, forms=FORMS, values={"HIE OPT OUT": named, "urn:north:*": named})

    assert (await north.tasks(), [each["code"] for each in await north.questions()]) == (
        [],
        ["HIE OPT OUT, 001 = LOST"],
    )
    await state_in_turn(north, "106", con("HIE OPT OUT", "A"))
    assert [mrn for mrn in (*histories, "106") if is_closed(north, mrn)] == ["102", "103", "104", "106"]
    assert await south.see("901") == ["Penicillin"]


@pytest.mark.parametrize(("status", "seen"), [(500, ["source.matching"]), (400, [])], ids=["failed", "refused"])
@in_region
async def test_a_search_by_birth_date_is_a_gap_if_a_later_page_fails_but_not_if_it_is_refused(
    north, south, status, seen
):
    def answer(path):
        if "second-page" in path:
            return outcome(status, "no second page")
        if "birthdate" in path:
            link = {"relation": "next", "url": f"{north.ehr.base}/Patient?second-page"}
            return 200, {}, {"resourceType": "Bundle", "type": "searchset", "link": [link]}
        return outcome(400, "no search by this identifier") if "X123" in path else None

    connect(north, south)
    north.ehr.intercept = answer
    assert await admit_and_read(south, "first") == seen

    north.ehr.intercept = lambda _: None

    assert await admit_and_read(south, "second") == ["Penicillin"]


@in_region
async def test_a_failed_page_of_a_search_by_birth_date_stays_a_gap_and_is_reported_although_the_name_search_works(
    north, south, caplog
):
    def answer(path):
        if "second-page" in path:
            return outcome(500, "no second page")
        if "birthdate" in path and "family=" not in path and "name=" not in path:
            link = {"relation": "next", "url": f"{north.ehr.base}/Patient?second-page"}
            return 200, {}, {"resourceType": "Bundle", "type": "searchset", "link": [link]}
        return None

    connect(north, south)
    north.ehr.intercept = answer

    assert "source.matching" in await admit_and_read(south, "first")
    assert "a later page of the EHR's search by birth date has failed" in caplog.text
    patient = next(each for each in north.ehr.resources.values() if each["resourceType"] == "Patient")
    check = check_name_and_birth_search(north.node.ehr.client, patient)
    assert check.found == 1
    assert "the pages after page 1 are missing" in check.problem


@in_region
async def test_many_later_forms_displace_no_open_task(north, south):
    connect(north, south, forms=FORMS)
    await state_in_turn(north, "101", con("HIE OPT OUT", "Signed"))
    for number in range(KEPT_MAX):
        north.ehr.put(
            opt_out("p101") | {"id": f"c{number}", "provision": {"type": "deny", "securityLabel": [{"code": "PSY"}]}}
        )

    assert await admit_and_read(south, "first") == ["record.in_doubt"]
    assert [each["now"] for each in await north.questions()] == [{"paused": 1}]
