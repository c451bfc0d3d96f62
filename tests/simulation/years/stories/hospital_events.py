"""What a hospital's staff do."""

import json
from dataclasses import replace

from tests.simulation.years.stories.ehr import NUMBER_SYSTEMS, resource_of
from tests.simulation.years.stories.laws import Answer
from tests.simulation.years.stories.model import GRACE_DAYS, NEW_RULES_SINCE, Asker, Fact, Key
from tests.simulation.years.stories.patient_events import CHECKED, name_options, relative_named
from tests.simulation.years.stories.scene import RARE_MOMENT, Scene, event
from tests.simulation.years.stories.ways_out import export_claimed_file, file_at, find_everywhere


async def _file(s: Scene) -> str:
    """Return the DID of the person's file at this hospital. If there is none, the desk makes one without a key."""
    if did := await file_at(s.town, s.person, s.at):
        return did
    await s.desk(f"patient name {name_options(s.person, s.at)}")
    registered = await s.desk(f"patient register --without-key {s.number}")
    s.person.registered_at_desk[s.at] = name_options(s.person, s.at)
    return registered["patient"]


def _has_task(s: Scene) -> bool:
    has_duplicate = any(each.duplicate_mrn and each.hospital == s.at for each in s.world.facts_of(s.person))
    return s.at in s.person.reviews or (has_duplicate and s.at in s.person.keys)


@event(when=lambda s: _has_task(s) or s.person.died_at not in ("", s.at), weight=16)
async def work_off_tasks(s: Scene) -> None:
    """The desk of {s.at} works off its worklist"""
    await s.work_off_tasks()
    s.concerns_the_hospital()


@event(when=lambda s: not s.person.is_in_emergency, weight=4, alive=True)
async def bring_to_emergency_ward(s: Scene) -> None:
    """{s.person} collapses, and is brought to east"""
    s.person.is_in_emergency = True
    s.person.asked_by.add(Asker.RESCUER)


@event(when=lambda s: "east" not in s.person.treated_at, weight=3)
async def declare_treatment(s: Scene) -> None:
    """East searches for {s.person} everywhere, and declares a treatment"""
    files, silent = await find_everywhere(s.town, s.person)
    declared = [
        await s.town.run(f"treatment declare --patient {each} --reason outpatient --until 89d", "east")
        for each in files
    ]
    s.person.treated_at.add("east")
    s.person.files_at_east |= {*files}
    s.person.asked_by.add(Asker.PHYSICIAN)
    if silent or any(exit_code for exit_code, _ in declared):
        s.remarks.append("with a warning")
        s.person.undecided.add(Asker.PHYSICIAN)


@event(when=lambda s: s.key, weight=4)
async def search_for_consent(s: Scene) -> None:
    """East searches for {s.person}, to ask for a consent"""
    person = s.person
    way = "a search for a consent"
    search = {"name": f"{person.given} {person.family}", "birth_date": person.born, "for_consent": True}
    response = await s.town.request("east", "eli", "/v1/patient-names/find", search)
    found = {each["patient"] for each in response["patients"]}
    s.judge.require(found <= {each.did for each in person.keys.values()}, 1, way, f"{way} finds another's chart")
    # Eli, who searches, is the emergency physician. A block of somebody else does not concern him.
    is_blocked = any(each.closes_chart or Asker.RESCUER in each.askers for each in person.exclusions)
    if person.home in person.objections or is_blocked:
        s.judge.require(s.key.did not in found, 2, way, f"{way} finds {person}, who has said no")
    elif person.home not in person.undecided:
        s.judge.require(s.key.did in found, 6, way, f"{way} does not find {person}")


@event(weight=3)
async def import_record(s: Scene) -> None:
    """The desk of {s.at} imports one {s.kind} of {s.person} that the EHR does not have"""
    did = await _file(s)
    with s.importing(s.kind) as fact:
        await _import(s, fact, did)


@event(when=lambda s: not any(each.is_genetic for each in s.world.facts), weight=6, alive=True)
async def import_genetic_result(s: Scene) -> None:
    """The desk of {s.at} imports a genetic result of {s.person}, who then collapses"""
    did = await _file(s)
    with s.importing("Observation") as fact:
        fact.is_genetic = True
        fact.versions = [replace(fact.now, labels=("HIV",) * s.maybe("labelled HIV"))]
        await _import(s, fact, did)
    await bring_to_emergency_ward(s)


async def _import(s: Scene, fact: Fact, did: str) -> None:
    patient = s.ehr.patient_of(s.person, "p")
    # The model has the EHR's deaths, whose correction would not end that of a file.
    patient.pop("deceasedBoolean", None)
    resources = [patient, resource_of(fact, "p")]
    bundle = {"resourceType": "Bundle", "type": "collection", "entry": [{"resource": each} for each in resources]}
    await s.desk(f"record import {s.town.file_with(json.dumps(bundle))} --patient {did}")


@event(
    when=lambda s: s.record and not (s.record.is_converted or s.record.was_restored) and s.at == s.person.home, weight=3
)
async def copy_record(s: Scene) -> None:
    """{s.person} lets east keep a copy of {s.record}, and east takes it"""
    await s.choose(f"consent grant --patient {s.key.did} --to east --action share --purpose TREAT")
    await s.town.network.settle()
    await s.town.do(f"record hold {s.record.record}", "east")


@event(when=lambda s: s.person.is_child and not s.key and s.at not in s.person.objections, weight=10, alive=True)
async def appoint_guardian(s: Scene) -> None:
    """The desk of {s.at} appoints {s.person}'s mother as guardian"""
    did = await _file(s)
    mother = await relative_named(s, f"mia-{s.at}", s.at)
    await s.desk(
        f"patient appoint-guardian {did} --guardian {mother} --scope read --scope consent --until 300d {CHECKED}"
    )
    s.person.take_key(s.at, Key(did, mother, s.at))


@event(when=lambda s: s.person.is_child and s.person.home == s.at and not s.person.has_relative, weight=16)
async def appoint_second_guardian(s: Scene) -> None:
    """The desk of {s.at} appoints {s.person}'s father as guardian too"""
    father = await relative_named(s, "paul")
    scopes = "--scope read --scope consent"
    await s.desk(f"patient appoint-guardian {s.key.did} --guardian {father} {scopes} --until 300d {CHECKED}")
    s.person.has_relative = True
    s.person.grace_until_s = 0
    s.person.asked_by.add(Asker.RELATIVE)


@event(when=lambda s: s.person.is_child and s.person.home == s.at and s.person.has_relative, weight=16)
async def end_guardianship(s: Scene) -> None:
    """The desk of {s.at} ends the guardianship of {s.person}'s father"""
    await s.desk(f"patient end-guardianship --patient {s.key.did} --guardian paul")
    s.person.has_relative = False
    if s.person.consent and s.person.is_consent_by_relative and s.person.consent_version >= NEW_RULES_SINCE:
        s.person.grace_until_s = s.now_s + GRACE_DAYS * 86_400


def _may_pass_months(s: Scene) -> bool:
    """Meanwhile each treatment would end, and the review of each emergency would become overdue."""
    is_busy = any(each.in_care_at or each.stays or Asker.RESCUER in each.asked_by for each in s.world.people)
    return bool(s.person.grace_until_s) and not (is_busy or s.world.have_weeks_passed)


@event(when=_may_pass_months, weight=100)
async def outlast_guardianship(s: Scene) -> None:
    """Everybody asks a day before the consent of {s.person}'s former guardian ends, and a day after"""
    s.concerned = s.world.people
    await s.let_hours_pass(int(s.person.grace_until_s - s.now_s) // 3600 - 24)
    s.world.have_weeks_passed = True
    await s.everybody_asks(RARE_MOMENT)
    await s.let_hours_pass(48)


@event()
async def freeze_file(s: Scene) -> None:
    """The desk of {s.at} freezes {s.person}'s file while everybody asks, and opens it again"""
    did = await _file(s)
    await s.desk(f"patient freeze {did} --reason 'claim in doubt'")
    s.person.frozen_at = s.at
    await s.everybody_asks(RARE_MOMENT)
    await s.desk(f"patient unfreeze {did} --reason 'identity checked'")
    s.person.frozen_at = ""


@event()
async def correct_number(s: Scene) -> None:
    """The desk of {s.at} gives {s.person} another number"""
    old = s.number
    s.person.numbers[s.at] = s.world.new_number()
    s.ehr.write_person(s.person)
    await s.ehr.send("A47", s.ehr.pid(s.person), f"MRG|{old}")


@event(when=lambda s: not s.key and not s.person.is_child and not s.person.impostor, weight=4, alive=True)
async def correct_wrong_claim(s: Scene) -> None:
    """An impostor claims {s.person}'s file at {s.at} and reads it. The desk moves the number to her new key"""
    person = s.person
    did = await _file(s)
    impostor = await s.town.new_key("impostor")
    await s.town.run(f"source pull {s.number}", s.at)
    await s.desk(f"patient claim {s.number} --as {impostor} {CHECKED}")
    person.impostor = Key(did, impostor, s.at)
    await export_claimed_file(s.town, s.world, stolen := Answer("", Asker.IMPOSTOR, person))
    s.judge.note_looks(stolen)
    own = await s.town.new_key(person.nickname)
    await s.desk(f"patient register --as {own}")
    line = f"patient move-number '{NUMBER_SYSTEMS[s.at]}|{s.number}' --to {own} --reason 'false claim' --all"
    exit_code, moved = await s.town.run(line, s.at)
    assert "numbers" in moved, moved
    if exit_code:
        s.remarks.append("the command names records that it cannot move")
        person.undecided.add(s.at)
    for fact in s.world.facts_of(person):
        if fact.hospital == s.at:
            fact.record = fact.original = ""
            fact.moved_s = s.now_s
    s.judge.note_misfiled(person, s.at, s.now_s)
    s.person.take_key(s.at, Key(s.town.dids[own], own, s.at))
    person.asked_by.add(Asker.IMPOSTOR)
    person.doubt_treatments()
    person.reviews |= {*person.numbers}


@event(when=lambda s: s.may_fail and s.town.sites[s.at].name == s.at)
async def merge_hospital(s: Scene) -> None:
    """A new member takes over {s.at}, with its EHR"""
    await s.town.merge(s.at)
    for person in s.world.people:
        # The successor enrols whoever logs in anew, and its predecessor's treatments are not for them.
        person.undecided |= {Asker.CLINIC} if s.at == "south" and s.at in person.in_care_at else set()
    await s.back_up()
    s.concerns_the_hospital()
