"""What an EHR does."""

from tests.simulation.years.stories.ehr import patient_link
from tests.simulation.years.stories.model import Fact, Person
from tests.simulation.years.stories.scene import Scene, event


def _is_movable(s: Scene) -> bool:
    """Tell whether an entry can change its owner without raising the question whose exclusion binds it."""
    return bool(s.other and s.entry) and not any(each.record is s.entry for each in s.person.exclusions)


async def _publish(s: Scene, fact: Fact, *people: Person) -> None:
    s.ehr.write_fact(fact)
    if s.maybe("with an HL7 message"):
        for person in (s.person, *people):
            await s.ehr.send("A08", s.ehr.pid(person))


@event(when=lambda s: s.has_fhir, weight=8)
async def add_entry(s: Scene) -> None:
    """The EHR of {s.at} gets a new {s.kind} of {s.person}"""
    labels = ("HIV",) * (s.kind != "AllergyIntolerance" and s.maybe("about HIV"))
    fact = s.world.add_fact(s.person, s.at, s.kind, labels, s.now_s)
    s.remarks.insert(0, fact.now.marker)
    await _publish(s, fact)


@event(when=lambda s: s.has_fhir, weight=2)
async def diagnose_mania(s: Scene) -> None:
    """The EHR of {s.at} gets a psychiatric diagnosis of {s.person}, which no private topic covers"""
    await _publish(s, s.world.add_fact(s.person, s.at, "Condition", ("PSY",), s.now_s))


@event(when=lambda s: s.entry)
async def correct_entry(s: Scene) -> None:
    """The EHR of {s.at} corrects {s.person}'s {s.entry}"""
    s.entry.change(s.now_s, marker=s.world.new_marker())
    s.remarks.append(f"to {s.entry.now.marker}")
    await _publish(s, s.entry)


@event(when=lambda s: s.entry)
async def delete_entry(s: Scene) -> None:
    """The EHR of {s.at} deletes {s.person}'s {s.entry}"""
    s.entry.change(s.now_s, is_deleted=True)
    await _publish(s, s.entry)


@event(when=lambda s: s.entry and not s.entry.now.labels)
async def label_entry(s: Scene) -> None:
    """The EHR of {s.at} labels {s.person}'s {s.entry}"""
    label = "NOPAT" if s.person.is_child else "HIV"
    s.entry.change(s.now_s, labels=(label,))
    s.remarks.append(f"as {label}")
    await _publish(s, s.entry)


@event(when=lambda s: s.has_fhir and not s.person.is_child, weight=2)
async def add_restricted_entry(s: Scene) -> None:
    """The EHR of {s.at} gets a new diagnosis of {s.person}, with a code that puts it in doubt"""
    fact = s.world.add_fact(s.person, s.at, "Condition", ("SENS" if s.maybe("a local one") else "V",), s.now_s)
    s.remarks.insert(0, fact.now.marker)
    await _publish(s, fact)


@event(when=_is_movable)
async def move_entry(s: Scene) -> None:
    """The EHR of {s.at} moves {s.entry} from {s.person} to {s.other}"""
    s.entry.change(s.now_s, owner=s.other)
    s.entry.unseen_moves.append(s.person)
    s.entry.record = ""
    s.entry.awaits_review = True
    s.concerns_the_hospital()
    await _publish(s, s.entry, s.other)


@event(when=lambda s: s.has_fhir, weight=4)
async def merge_duplicate(s: Scene) -> None:
    """The EHR of {s.at} finds a second chart of {s.person} with one {s.kind}, and merges it into the first"""
    fact = s.world.add_fact(s.person, s.at, s.kind, (), s.now_s)
    number = s.world.new_number()
    s.remarks.append(fact.now.marker)
    s.ehr.merge(duplicate := s.ehr.patient_of(s.person, f"duplicate{number}", number), s.person)
    s.ehr.write_fact(fact, duplicate["id"] * s.maybe("the entry stays in the second chart"))
    if s.maybe("with an HL7 message"):
        await s.ehr.send("A40", s.ehr.pid(s.person), f"MRG|{number}")


@event(when=lambda s: s.other)
async def merge_and_undo(s: Scene) -> None:
    """The EHR of {s.at} merges {s.person} into {s.other} by mistake, and takes that back"""
    before = s.ehr.server.resources[f"Patient/{s.person.nickname}"]
    s.ehr.server.put(before | {"active": False} | patient_link("replaced-by", s.other.nickname))
    is_silent = s.chance.random() > 0.75
    s.remarks += ["without HL7 messages"] * is_silent
    if not is_silent:
        await s.ehr.send("A40", s.ehr.pid(s.other), f"MRG|{s.number}")
    await s.town.let_pass(minutes=1, working_s=1)
    s.ehr.server.put(before)
    if not is_silent:
        await s.ehr.send("A37", s.ehr.pid(s.person), s.ehr.pid(s.other))
    for person in (s.person, s.other):
        person.reviews.add(s.at)
    s.concerns_the_hospital()


@event(when=lambda s: s.has_fhir and s.kind not in s.ehr.withheld)
async def withhold_type(s: Scene) -> None:
    """The EHR of {s.at} begins to leave each {s.kind} out of its answers, with a warning"""
    s.ehr.withheld.add(s.kind)
    s.ehr.once_withheld.add(s.kind)
    s.world.ehr_faults.add((s.at, s.kind))
    s.concerns_the_hospital()


@event(when=lambda s: s.has_fhir and s.kind not in s.ehr.failing)
async def fail_for_type(s: Scene) -> None:
    """The EHR of {s.at} begins to fail for each {s.kind}"""
    s.ehr.failing.add(s.kind)
    s.world.ehr_faults.add((s.at, s.kind))
    s.concerns_the_hospital()


@event(when=lambda s: s.ehr.withheld or s.ehr.failing, weight=4)
async def repair_ehr(s: Scene) -> None:
    """The EHR of {s.at} answers properly again"""
    s.world.ehr_faults -= {(s.at, kind) for kind in s.ehr.failing - s.ehr.once_withheld}
    s.ehr.withheld.clear()
    s.ehr.failing.clear()
    s.concerns_the_hospital()


@event(when=lambda s: s.ehr.messages, weight=2)
async def repeat_message(s: Scene) -> None:
    """The integration engine of {s.at} sends a message again"""
    message = s.chance.choice(s.ehr.messages)
    s.remarks.append(" ".join(message.split("\r")[1:3]))
    await s.ehr.deliver(message)
    s.concerns_the_hospital()
