"""A person has died while any source says so under any of their MRNs."""

from datetime import date, timedelta
from itertools import count, product

import pytest
from msgspec.structs import replace

from node.hospital.people.deaths import DeathReport, apply_death_report, statements_in_force
from node.hospital.people.mrn_states import MRN_STATES
from node.settings.config import EhrSettings
from tests.support.two_ehrs import in_region

FEED_ONLY = EhrSettings(mllp="127.0.0.1:2575")
DAY = "2026-03-03"
STEPS = ("Y0", "Y1", "N0", "N1", "merge", "undo")
CONTROL_IDS = count()
CHARTS = [*product((False, True), repeat=2)]


async def state(site, mrn, fields, sender="EHR", at=""):
    """Send PID-29 and PID-30."""
    header = f"MSH|^~\\&|{sender}||||||ADT^A08|{next(CONTROL_IDS)}|P|2.5"
    message = f"{header}\rEVN||{at}\r{site.pid(mrn)}{'|' * 22}{fields}"
    assert b"MSA|AA" in await site.node.ehr.admissions.handle_message(message.encode())


def death_of(site, mrn):
    return site.node.ehr.index.store.death_of(f"{site.system}|{mrn}")


def entry_of(site, mrn):
    return site.node.ehr.index.store.load(f"{site.system}|{mrn}")


async def new_pair(site, serial, charts):
    """Return a duplicate's MRN and a survivor's."""
    mrns = f"1{serial:04}", f"2{serial:04}"
    for mrn, has_chart in zip(mrns, charts, strict=True):
        site.put_patient(mrn, "Tom Berg", str(date(1930, 1, 1) + timedelta(serial)))
        await site.report("A01" if has_chart else "A28", mrn)
    return mrns


async def play(site, mrns, steps):
    """Return whether each MRN's patient is dead after some steps."""
    for step in steps:
        if step == "merge":
            await site.merge(*mrns)
        elif step == "undo":
            await site.unmerge(*mrns)
        else:
            await state(site, mrns[int(step[1])], f"|{step[0]}")
    return [death_of(site, each) is not None for each in mrns]


def last_stated(steps):
    last = {step[1]: step[0] for step in steps}
    return [last.get(each) == "Y" for each in "01"]


def test_after_any_five_steps_each_mrn_alone_has_what_was_last_stated_under_it():
    for steps in product(STEPS, repeat=5):
        stored = {"0": (), "1": ()}
        is_merged = False
        for step in steps:
            if step in ("merge", "undo"):
                is_merged = step == "merge"
                continue
            said, mrn = step
            person = stored if is_merged else {mrn: stored[mrn]}
            person = apply_death_report(person, DeathReport(mrn, "ADT", "yes" if said == "Y" else "no"))
            assert bool(statements_in_force(person)) == (said == "Y"), steps
            stored |= person
        assert [bool(statements_in_force({mrn: own})) for mrn, own in stored.items()] == last_stated(steps), steps


@pytest.mark.long
@pytest.mark.parametrize("charts", CHARTS)
@in_region
async def test_after_any_merge_among_three_messages_an_a37_leaves_what_was_stated_under_each_mrn(north, charts):
    north.start(source=FEED_ONLY)
    for serial, steps in enumerate(each for each in product(STEPS, repeat=3) if "merge" in each):
        mrns = await new_pair(north, serial, charts)
        assert await play(north, mrns, (*steps, "undo")) == last_stated(steps), steps


@pytest.mark.parametrize("charts", CHARTS)
@in_region
async def test_a_merge_shares_a_death_and_its_correction_until_it_is_undone(north, charts):
    north.start(source=FEED_ONLY)
    mrns = await new_pair(north, 0, charts)
    for steps, dead in (
        ("Y0 N1 merge", [True, True]),
        ("N1", [False, False]),
        ("undo", [True, False]),
        ("N0 Y1 merge", [True, True]),
        ("undo", [False, True]),
    ):
        assert await play(north, mrns, steps.split()) == dead, steps
        if steps == "undo":
            assert [entry_of(north, each).person.has_died for each in mrns] == dead, "release 0.9.0 reads this"


@pytest.mark.parametrize(
    ("before", "during", "decision", "is_dead"),
    [
        ("Y", "EHR:N", "same", False),
        ("Y", "EHR:N", "different", True),
        ("Y", "LAB:N", "same", True),
        ("Y", "EHR:N EHR:Y", "same", True),
        ("N", "EHR:Y LAB:N", "same", True),
        ("N", "EHR:Y", "different", False),
        ("N", "Tom EHR:Y", "", True),
        ("N", "Tom EHR:Y", "different", True),
        ("Y", "Tom EHR:N", "different", False),
        ("N", "EHR:N Tom EHR:Y", "same", True),
        ("N", "EHR:Y Tom EHR:N", "same", False),
        ("N", "EHR:Y Tom LAB:N", "same", True),
        ("N", "Tom EHR:Y Carl EHR:N", "different", True),
        ("N", "Tom EHR:N:20260305 EHR:Y:20260304", "different", False),
        ("N", "Tom LAB:Y:20260301", "different", True),
    ],
)
@in_region
async def test_what_is_said_of_a_death_during_a_hold_counts_for_the_person_whom_it_describes(
    north, before, during, decision, is_dead
):
    north.start(source=FEED_ONLY)
    await north.admit("1", "Tom Berg")
    await state(north, "1", f"|{before}", at="20260302")
    names = {"Tom": "Tom Berg", "Carl": "Carl Dahl"}
    for step in ("Carl", "EHR:", *during.split()):
        if step in names:
            north.put_patient("1", names[step])
        else:
            sender, said, *at = step.split(":")
            await state(north, "1", f"|{said}", sender, *at)

    if decision:
        await north.decide("overlay", decision)

    assert (death_of(north, "1") is not None) == is_dead


@in_region
async def test_a_late_death_does_not_overrule_a_correction_that_came_during_a_hold(north):
    north.start(source=FEED_ONLY)
    await north.admit("1", "Tom Berg")
    for name in ("Carl Dahl", "Tom Berg"):
        north.put_patient("1", name)
        await state(north, "1", "|N", at="20260305")
    await north.decide("overlay", "different")

    await state(north, "1", "|Y", at="20260304")

    assert death_of(north, "1") is None


@in_region
async def test_only_its_own_source_takes_a_death_back_and_not_by_a_late_message(north):
    await north.admit("1", "Tom Berg")
    for source, stated, at, death in (
        ("EHR", "|Y", "20260302", ""),
        ("EHR", "20260303|Y", "20260303", DAY),
        ("EHR", "|", "20260304", DAY),
        ("EHR", "|N", "20260301", DAY),
        ("BILLING", "|N", "", DAY),
        ("FHIR", {}, "", DAY),
        ("FHIR", {"deceasedBoolean": False}, "", DAY),
        ("FHIR", {"deceasedBoolean": True}, "", DAY),
        ("EHR", "|N", "20260305", ""),
        ("FHIR", {}, "", None),
        ("EHR", "|Y", "20260304", None),
        ("BILLING", "|N", "20260309", None),
        ("EHR", "|Y", "20260308", ""),
        ("EHR", "|N", "20260310", None),
        ("EHR", "|", "20260313", None),
        ("EHR", "|Y", "20260310", None),
        ("EHR", "|Y", "20260311", ""),
    ):
        if source == "FHIR":
            north.put_patient("1", "Tom Berg", **stated)
            await north.node.ehr.request_sync(north.chart("1"), {})
            await north.region.settle()
        else:
            await state(north, "1", stated, source, at)
        assert (death_of(north, "1"), entry_of(north, "1").person.day_of_death) == (death, death), (source, stated)


@in_region
async def test_a_dead_duplicate_with_another_national_identifier_counts_once_the_desk_confirms_it(north):
    north.start(source=FEED_ONLY)
    await north.admit("1", "Tom Berg", national="7001")
    north.put_patient("2", "Tom Berg", national="7002")
    await state(north, "2", "20260303|Y")

    await north.merge("2", "1")
    assert death_of(north, "1") is None

    await north.decide("overlay", "same")
    assert death_of(north, "1") == DAY


@pytest.mark.parametrize(("step", "dead"), [("undo", [True, False]), ("N1", [False, False])])
@in_region
async def test_a_death_that_release_0_9_0_has_merged_into_a_chart_keeps_its_effect(north, step, dead):
    mrns = await new_pair(north, 0, (False, True))
    await north.merge(*mrns)
    duplicate, survivor = (entry_of(north, each) for each in mrns)
    north.node.ehr.index.store.names.store_reported(survivor.mrn, replace(survivor.person, death=DAY))
    brought = duplicate.changed(baseline=replace(duplicate.state.baseline, death=DAY))
    MRN_STATES.open(north.node.data_keys).put(duplicate.mrn, brought.state)

    await north.region.settle()

    assert death_of(north, mrns[1]) == DAY
    assert await play(north, mrns, [step]) == dead


@in_region
async def test_a_death_that_release_0_9_0_records_during_a_rollback_counts_afterwards(north):
    mrns = await new_pair(north, 0, (True, False))
    await play(north, mrns, ["Y0", "N0"])
    entry = entry_of(north, mrns[0])

    north.node.patient_names.learn(entry.chart, [entry.mrn], replace(entry.person, death=DAY))
    await north.region.settle()

    assert death_of(north, mrns[0]) == DAY
