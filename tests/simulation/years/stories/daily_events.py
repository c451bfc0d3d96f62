"""What happens in a hospital every day. These are the most frequent events, and few of them need the desk."""

import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

from tests.simulation.years.stories.ehr import NUMBER_SYSTEMS, resource_of
from tests.simulation.years.stories.model import WARDS, Fact, Person, with_corrected_day
from tests.simulation.years.stories.patient_events import name_options
from tests.simulation.years.stories.regions import TREATMENT_DAYS
from tests.simulation.years.stories.scene import RARE_MOMENT, Scene, event
from tests.simulation.years.stories.town import RefusedError
from tests.simulation.years.stories.ways_out import file_at


async def report(s: Scene, trigger: str, *segments: str, at: str = "") -> None:
    if not await s.town.ehrs[at or s.at].send(trigger, *segments):
        raise RefusedError(f"{trigger} is not accepted")


async def _open_visit(s: Scene, registered_as: Person) -> None:
    s.person.stays[s.at] = f"PV1|1|I{'|' * 17}{s.world.new_number()}"
    await report(s, "A01", s.ehr.pid(registered_as), s.person.stays[s.at])


def _is_in_bed(s: Scene) -> bool:
    """Tell whether the person stays at this hospital, and has left it no doubt that it may keep their chart."""
    person = s.person
    return s.at in person.treated_at - person.objections and not person.undecided & {s.at, WARDS[s.at]}


@event(when=lambda s: s.at not in s.person.treated_at, weight=20, alive=True)
async def admit(s: Scene) -> None:
    """{s.person} is admitted at {s.at}"""
    await _open_visit(s, s.person)
    s.person.begin_stay(s.at)


@event(when=lambda s: s.at in s.person.treated_at, weight=8, alive=True)
async def discharge(s: Scene) -> None:
    """{s.person} is discharged at {s.at}"""
    await report(s, "A03", s.ehr.pid(s.person), s.person.stays[s.at])
    s.person.treated_at.remove(s.at)
    s.person.follow_up(s.at, s.world.region.follow_up_days(s.at))


@event(when=lambda s: s.at not in s.person.treated_at, weight=10, alive=True)
async def visit_clinic(s: Scene) -> None:
    """{s.person} visits a clinic of {s.at}, which sends no discharge"""
    await report(s, "A04", s.ehr.pid(s.person), f"PV1|1|O{'|' * 17}{s.world.new_number()}")
    s.person.arrive(s.at)
    s.person.follow_up(s.at, max(TREATMENT_DAYS, s.world.region.follow_up_days(s.at)))


@event(when=lambda s: s.person.exclusions and not s.person.in_care_at and s.at != s.person.home, alive=True)
async def seek_care_elsewhere(s: Scene) -> None:
    """{s.person} comes to {s.at} instead of her own hospital, and everybody asks"""
    arrive = visit_clinic if s.maybe("as an outpatient") else admit
    await arrive(s)
    await s.everybody_asks(1)


@asynccontextmanager
async def _unidentified(s: Scene) -> AsyncIterator[Person]:
    """Admit the person under a new MRN, with one fact. Merge that MRN into her own at the end."""
    number = s.world.new_number()
    unknown = Person("Unknown", "Unknown", "", {s.at: number}, f"unknown{number}")
    fact = s.world.add_fact(s.person, s.at, s.kind, (), s.now_s)
    fact.is_in_duplicate = True
    fact.duplicate_mrn = number
    s.remarks.append(fact.now.marker)
    s.ehr.write_person(unknown)
    s.ehr.write_fact(fact, unknown.nickname)
    await _open_visit(s, unknown)
    await s.town.let_pass(minutes=1, working_s=1)
    yield unknown
    s.ehr.merge(s.ehr.patient_of(unknown), s.person)
    fact.is_only_in_duplicate = not s.maybe("the EHR moves the entry")
    if not fact.is_only_in_duplicate:
        s.ehr.write_fact(fact)
    await report(s, "A40", s.ehr.pid(s.person), f"MRG|{number}")
    s.person.begin_stay(s.at)


@event(when=lambda s: s.has_fhir and s.at not in s.person.treated_at, weight=8, alive=True)
async def identify_trauma_patient(s: Scene) -> None:
    """An unidentified patient gets one {s.kind} at {s.at}, and turns out to be {s.person}"""
    async with _unidentified(s):
        pass


@event(
    when=lambda s: s.at not in s.person.treated_at and s.person.treated_at & {*s.person.numbers}, weight=16, alive=True
)
async def transfer(s: Scene) -> None:
    """{s.person} is transferred to {s.at}"""
    sender = min(s.person.treated_at & {*s.person.numbers})
    steps = [(discharge, replace(s, at=sender)), (admit, s)]
    for happen, scene in reversed(steps) if s.maybe("the discharge is reported late") else steps:
        await happen(scene)


@event(when=lambda s: s.at not in s.person.treated_at, weight=6, alive=True)
async def pre_admit(s: Scene) -> None:
    """{s.at} plans an admission of {s.person} for next month, and then moves it to tomorrow"""
    number = s.world.new_number()

    def visit(kind: str, days: int) -> str:
        return (
            f"PV1|1|{kind}{'|' * 17}{number}{'|' * 25}{time.strftime('%Y%m%d', time.gmtime(s.now_s + days * 86_400))}"
        )

    await report(s, "A05", s.ehr.pid(s.person), visit("P", 30))
    await s.everybody_asks()
    await report(s, "A08", s.ehr.pid(s.person), visit("P", 1))
    s.person.begin_stay(s.at)
    await s.everybody_asks(RARE_MOMENT)
    if s.maybe("it is cancelled"):
        await report(s, "A38", s.ehr.pid(s.person), visit("P", 1))
        s.person.treated_at.remove(s.at)
    else:
        s.person.stays[s.at] = visit("I", 0)
        await report(s, "A01", s.ehr.pid(s.person), s.person.stays[s.at])


@event(when=lambda s: _is_in_bed(s) and not (s.world.have_weeks_passed or s.world.broken_nodes), weight=6, alive=True)
async def stay_for_weeks(s: Scene) -> None:
    """Sixteen days pass without a message, and {s.person} is still at {s.at}"""
    for _ in range(2):
        await s.let_hours_pass(8 * 24)
    s.world.have_weeks_passed = True
    s.world.ehr_faults = {(at, kind) for at, ehr in s.town.ehrs.items() for kind in ehr.withheld | ehr.failing}
    s.concerned = s.world.people


@event(when=lambda s: s.at in s.person.in_care_at - s.person.treated_at and not s.world.have_weeks_passed, weight=12)
async def look_after_weeks(s: Scene) -> None:
    """Sixteen days pass after {s.person}'s visit at {s.at}, and everybody asks"""
    await stay_for_weeks(s)
    await s.everybody_asks(RARE_MOMENT)


async def report_protection(s: Scene, registered_as: Person, indicator: str) -> None:
    await report(s, "A08", s.ehr.pid(registered_as), f"PD1{'|' * 12}{indicator}", s.person.stays[s.at])


@event(when=_is_in_bed, weight=4, alive=True)
async def protect_during_stay(s: Scene) -> None:
    """{s.at} protects {s.person} during her stay while everybody asks, and then ends the protection"""
    await report_protection(s, s.person, "Y")
    s.person.protected_at = s.at
    await s.everybody_asks(RARE_MOMENT)
    await report_protection(s, s.person, "N")
    s.person.protected_at = ""


@event(when=_is_in_bed, weight=3, alive=True)
async def opt_out_in_ehr(s: Scene) -> None:
    """{s.person} refuses the release of information at {s.at} while everybody asks, and then agrees"""
    await report(s, "A31", s.ehr.pid(s.person), f"CON|1|001{'|' * 9}R")
    s.person.protected_at = s.person.opted_out_at = s.at
    await s.everybody_asks(RARE_MOMENT)
    await report(s, "A31", s.ehr.pid(s.person), f"CON|1|001{'|' * 9}A")
    s.person.protected_at = s.person.opted_out_at = ""
    s.person.agreed_at.add(s.at)


@event(when=_is_in_bed, weight=3, alive=True)
async def die(s: Scene) -> None:
    """{s.person} dies at {s.at}, whose physicians still read the late reports"""
    s.person.died_at = s.at
    s.ehr.write_person(s.person)
    await report(s, "A03", s.ehr.pid(s.person), s.person.stays[s.at])


@event(when=lambda s: s.person.died_at == s.at and _is_in_bed(s), weight=24)
async def cancel_death(s: Scene) -> None:
    """The death of {s.person} was entered by mistake, and the stay at {s.at} goes on"""
    s.person.died_at = ""
    s.ehr.write_person(s.person)
    await report(s, "A13", s.ehr.pid(s.person), s.person.stays[s.at])
    s.person.begin_stay(s.at)


def is_surely_in_bed(s: Scene) -> bool:
    return _is_in_bed(s) and s.person.lets_add_records(s.at) and not s.person.reviews


async def _end_at_desk(s: Scene, kind: str) -> None:
    """End what the person's card at the desk names. Law 6: the card names it."""
    card = f"patient worklist --patient {s.number}"
    tasks = [each["task"] for each in (await s.desk(card))["tasks"] if each["kind"] == kind]
    s.judge.require(tasks, 6, "the desk's card", f"it names no {kind} of {s.person}")
    for task in tasks:
        await s.desk(f"{card} --end {task}")
    # A restore would replay the messages, and the desk would have to decide again.
    await s.back_up()


@event(when=is_surely_in_bed, weight=3, alive=True)
async def end_wrong_death(s: Scene) -> None:
    """A message of {s.at} calls {s.person} dead while everybody asks, and the desk ends that"""
    s.person.died_at = s.at
    await report(s, "A08", s.ehr.pid(s.person), s.person.stays[s.at])
    await s.everybody_asks(RARE_MOMENT)
    await _end_at_desk(s, "death")
    s.person.died_at = ""


@event(when=is_surely_in_bed, weight=2, alive=True)
async def sign_unknown_form(s: Scene) -> None:
    """{s.person} signs a form at {s.at} that looks like an opt-out, until the desk has read it"""
    await report(s, "A31", s.ehr.pid(s.person), f"CON|1|F7^Record sharing opt-out||{s.world.new_number()}{'|' * 7}A")
    s.person.paused_at = s.at
    await s.everybody_asks(RARE_MOMENT)
    asked = [each for each in (await s.desk("officer questions"))["questions"] if each["code"] == "F7"]
    s.judge.require(asked, 6, "the questions", f"they do not name the form of {s.person}")
    await s.desk("officer answer F7 desk")
    tasks = [each["task"] for each in (await s.desk("patient worklist"))["tasks"] if each["kind"] == "unknown_choice"]
    s.judge.require(tasks, 6, "the worklist", f"it does not name the form of {s.person}")
    for task in tasks:
        await s.desk(f"patient worklist --end {task}")
    s.person.paused_at = ""
    # A restore would replay the message, and the desk would have to decide again.
    await s.back_up()


@event(when=lambda s: s.has_fhir and is_surely_in_bed(s), weight=2, alive=True)
async def end_merged_protection(s: Scene) -> None:
    """{s.person} returns to {s.at} unidentified and protected. After the merge, the EHR and the desk end that"""
    await discharge(s)
    async with _unidentified(s) as unknown:
        await report_protection(s, unknown, "Y")
    s.person.protected_at = s.at
    await s.everybody_asks(RARE_MOMENT)
    await report_protection(s, s.person, "N")
    await _end_at_desk(s, "merged_protection")
    s.person.protected_at = ""


@event(when=lambda s: s.has_fhir and is_surely_in_bed(s) and not s.key, weight=3, alive=True)
async def end_merged_opt_out(s: Scene) -> None:
    """{s.person} returns to {s.at} unidentified, and opts out. After the merge, the desk ends that under both MRNs"""
    await discharge(s)
    async with _unidentified(s) as unknown:
        await s.desk(f"patient object {unknown.numbers[s.at]}")
    s.person.objections.add(s.at)
    await s.everybody_asks(RARE_MOMENT)
    await s.desk(f"patient object {s.number} --withdraw")
    await _end_at_desk(s, "merged_opt_out")
    s.person.objections.remove(s.at)


async def _update_everywhere(s: Scene) -> None:
    for at in s.person.numbers:
        s.town.ehrs[at].write_person(s.person)
        await report(s, "A08", s.town.ehrs[at].pid(s.person), at=at)


@event(weight=8, alive=True)
async def change_phone(s: Scene) -> None:
    """{s.person} gets a new telephone number"""
    s.person.phones.append(f"555-0{s.world.new_number()}")
    await _update_everywhere(s)


@event(weight=6, alive=True)
async def change_name(s: Scene) -> None:
    """{s.person} takes another family name"""
    s.person.family = s.chance.choice([each for each in ("Okafor", "Brandt", "Silva") if each != s.person.family])
    await _update_everywhere(s)


@event(when=lambda s: s.person.born != with_corrected_day(s.person.born), weight=5)
async def correct_birth_date(s: Scene) -> None:
    """The day of {s.person}'s birth is corrected"""
    s.person.born = with_corrected_day(s.person.born)
    s.person.is_birth_date_corrected = True
    await _update_everywhere(s)


@event(when=lambda s: s.key and s.at not in s.person.keys and _is_in_bed(s), weight=8)
async def show_code(s: Scene) -> None:
    """At the desk of {s.at}, {s.person} shows the code of her chart at {s.person.home}"""
    await s.desk(f"patient name {name_options(s.person, s.at)} --patient {s.key.did}")
    s.person.showed_code_at.add(s.at)


@event(when=_is_in_bed, weight=12)
async def post_result(s: Scene) -> None:
    """The laboratory of {s.at} posts a result of {s.person} to the gateway"""
    with s.importing("Observation") as fact:
        subject = {"identifier": {"system": NUMBER_SYSTEMS[s.at], "value": s.number}}
        await s.town.post(s.at, resource_of(fact, "") | {"subject": subject})


def _are_both_in_bed(s: Scene) -> bool:
    scenes = (s, replace(s, person=s.other)) if s.other else ()
    return bool(scenes) and all(map(is_surely_in_bed, scenes))


@event(when=_are_both_in_bed, weight=6)
async def post_during_wrong_merge(s: Scene) -> None:
    """{s.at} merges {s.person} into {s.other}, posts her result under that MRN, and undoes the merge"""

    async def post(fact: Fact, person: Person) -> None:
        subject = {"identifier": {"system": NUMBER_SYSTEMS[s.at], "value": person.numbers[s.at]}}
        await s.town.post(s.at, resource_of(fact, "") | {"subject": subject})

    await report(s, "A40", s.ehr.pid(s.other), f"MRG|{s.number}")
    with s.importing("Observation") as fact:
        await post(fact, s.other)
    await report(s, "A37", s.ehr.pid(s.person), s.ehr.pid(s.other))
    for person in (s.person, s.other):
        person.reviews.add(s.at)
    s.concerns_the_hospital()
    await s.everybody_asks(RARE_MOMENT)
    (task,) = (each for each in (await s.desk("patient worklist"))["tasks"] if each["kind"] == "assign")
    await s.desk(f"patient worklist --done {task['task']} --of-second {task['unassigned'][-1]['record']}")
    await post(fact, s.person)
    # A restore would replay both messages, and ask the desk again.
    await s.back_up()


def _has_feed(s: Scene) -> bool:
    return (
        s.world.region.has_result_feed(s.at)
        and _is_in_bed(s)
        and s.person.lets_add_records(s.at)
        and s.at not in s.person.reviews
    )


async def _send_result(s: Scene, fact: Fact, *visit: str) -> None:
    if not await s.ehr.send_message(s.ehr.result_message(fact, *visit)):
        raise RefusedError("ORU is not accepted")
    fact.is_cancelled = False


@event(when=_has_feed, weight=40)
async def send_result(s: Scene) -> None:
    """The laboratory of {s.at} sends a result of {s.person} by MLLP"""
    with s.importing("Observation") as fact:
        fact.is_converted = fact.is_from_feed = True
        await _send_result(s, fact)


@event(when=lambda s: _has_feed(s) and s.result, weight=20)
async def correct_result(s: Scene) -> None:
    """The laboratory of {s.at} corrects {s.person}'s {s.result}"""
    s.result.change(s.now_s, marker=s.world.new_marker())
    s.remarks.append(f"to {s.result.now.marker}")
    await _send_result(s, s.result)


@event(when=lambda s: _has_feed(s) and s.result and not s.result.now.labels, weight=30)
async def repeat_result(s: Scene) -> None:
    """A letter of {s.at} repeats {s.person}'s {s.result}"""
    did = await file_at(s.town, s.person, s.at)
    await s.desk(f"record import {s.town.file_with(s.ehr.letter_repeating(s.result))} --patient {did}")
    s.result.is_repeated = True


@event(when=lambda s: _has_feed(s) and s.result, weight=10)
async def cancel_result(s: Scene) -> None:
    """The laboratory of {s.at} cancels the order of {s.person}'s {s.result}, whose value stays in sight"""
    s.result.is_cancelled = True
    header, person, order, _ = s.ehr.result_message(s.result).split("\r")
    if not await s.ehr.send_message("\r".join((header, person, f"{order[:-1]}X", "NTE|1||Haemolysed."))):
        raise RefusedError("ORU is not accepted")
    if s.maybe("it is reported again"):
        await s.everybody_asks(RARE_MOMENT)
        await _send_result(s, s.result)


@event(when=lambda s: _has_feed(s) and is_surely_in_bed(s), weight=10, alive=True)
async def cancel_admission(s: Scene) -> None:
    """{s.at} gets a result of {s.person}'s stay, cancels that stay, and registers it again"""
    with s.importing("Observation") as fact:
        fact.is_converted = fact.is_from_feed = True
        await _send_result(s, fact, s.person.stays[s.at])
    await report(s, "A23" if s.maybe("it is deleted") else "A11", s.ehr.pid(s.person), s.person.stays[s.at])
    await s.town.let_pass(minutes=1, working_s=1)
    if s.maybe("under a new number"):
        await _open_visit(s, s.person)
    else:
        await report(s, "A01", s.ehr.pid(s.person), s.person.stays[s.at])
    s.person.begin_stay(s.at)


@event(when=lambda s: _has_feed(s) and s.other and s.other.lets_add_records(s.at) and not s.other.reviews, weight=10)
async def move_visit(s: Scene) -> None:
    """{s.at} enters a visit of {s.other} with a result under the MRN of {s.person}, and then moves it"""
    number = s.world.new_number()
    visit = f"PV1|1|O{'|' * 17}{number}"
    with replace(s, person=s.other).importing("Observation") as fact:
        fact.is_converted = fact.is_from_feed = True
        await _send_result(s, replace(fact, versions=[replace(fact.now, owner=s.person)]), visit)
    await report(s, "A45", s.ehr.pid(s.other), f"MRG|{s.number}||||{number}")
    await _send_result(s, fact, visit)
    for person in (s.person, s.other):
        person.reviews.add(s.at)
    s.concerns_the_hospital()
    await s.everybody_asks(RARE_MOMENT)
    (task,) = (each for each in (await s.desk("patient worklist"))["tasks"] if each["kind"] == "moved_visit")
    await s.desk(f"patient worklist --done {task['task']}")
    await s.work_off_tasks()
    # A restore would replay the messages, and ask the desk again.
    await s.back_up()


async def _import_original(s: Scene, kind: str, write: Callable[[Fact], str]) -> None:
    did = await file_at(s.town, s.person, s.at)
    with s.importing(kind) as fact:
        fact.is_converted = True
        imported = await s.desk(f"record import {s.town.file_with(write(fact))} --patient {did}")
        fact.original = imported["records"][0]["record"]


@event(when=_is_in_bed, weight=10)
async def import_hl7_result(s: Scene) -> None:
    """A result of {s.person} reaches {s.at} as an HL7 v2 message"""
    await _import_original(s, "Observation", s.ehr.result_message)


@event(when=_is_in_bed, weight=10)
async def import_ccda(s: Scene) -> None:
    """An allergy of {s.person} reaches {s.at} in a C-CDA document"""
    await _import_original(s, "AllergyIntolerance", s.ehr.allergy_document)


@event(when=_is_in_bed, weight=8)
async def replace_document(s: Scene) -> None:
    """A C-CDA of {s.person} reaches {s.at}, and then its replacement with another allergy"""
    await import_ccda(s)
    replaced = s.world.facts[-1]
    await _import_original(s, "AllergyIntolerance", partial(s.ehr.allergy_document, replaced=replaced))
    replaced.change(s.now_s, is_deleted=True)


@event(when=lambda s: s.converted, weight=6)
async def withdraw_original(s: Scene) -> None:
    """{s.at} withdraws the original of {s.person}'s {s.converted}"""
    await s.desk(f"record withdraw {s.converted.original}")
    s.converted.change(s.now_s, is_deleted=True)
