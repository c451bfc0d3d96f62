"""What a patient does, or a child's guardian."""

from collections.abc import Collection
from dataclasses import replace
from functools import partial

from node.ledger.contracts.protocol import version_in_force
from tests.simulation.years.stories import scene
from tests.simulation.years.stories.model import Asker, Exclusion, Key, Person
from tests.simulation.years.stories.scene import Scene
from tests.simulation.years.stories.town import hospital_of
from tests.simulation.years.stories.ways_out import file_at

CHECKED = "--seen photo-id --checked-by 'Carla Roth' --yes"

event = partial(scene.event, alive=True)


def is_adult_with_key(s: Scene) -> bool:
    return bool(s.key) and not s.person.is_child


def name_options(person: Person, hospital: str) -> str:
    return f"{person.numbers[hospital]} --given {person.given} --family {person.family} --born {person.born}"


async def named_file(s: Scene, person: Person) -> str:
    """Enter a person's number and name at the desk. Return the DID that the node knows for them; empty if none."""
    _, said = await s.town.run(f"patient name {name_options(person, s.at)}", s.at)
    return said.get("patient") or ""


def _open_again(s: Scene, hospitals: Collection[str]) -> None:
    """Note a yes after an objection, which may be meant to end that or not."""
    s.person.undecided |= s.person.objections.intersection(hospitals)
    s.person.objections.difference_update(hospitals)


async def _register_or_claim(s: Scene) -> Key:
    name = await s.town.new_key(s.person.nickname)
    did = await file_at(s.town, s.person, s.at)
    did = did or await named_file(s, s.person)
    if did and did not in s.town.dids.values():
        s.remarks.append("by a claim")
        await s.desk(f"patient claim {s.number} --as {name} {CHECKED}")
        return Key(did, name, s.at)
    await s.desk(f"patient register --as {name}")
    await s.desk(f"patient name {name_options(s.person, s.at)} --patient {name}")
    # The objection was to a file without a key, and there is none.
    _open_again(s, {s.at})
    return Key(s.town.dids[name], name, s.at)


@event(when=lambda s: not s.key and not s.person.is_child, weight=8)
async def get_key(s: Scene) -> None:
    """{s.person} gets a key at {s.at}"""
    s.person.take_key(s.at, await _register_or_claim(s))


@event(when=lambda s: is_adult_with_key(s) and s.at not in s.person.keys, weight=3)
async def link_second_file(s: Scene) -> None:
    """{s.person} gets a second key at {s.at}, and links both"""
    first = s.key
    second = await _register_or_claim(s)
    s.person.take_key(s.at, second)
    for own, other in ((first, second), (second, first)):
        await s.town.network.settle()
        await s.town.do(f"patient link --as {own.signer} --with {other.signer}", own.node, own.signer)
    s.person.acquainted.add(frozenset((s.person.home, s.at)))


def _may_activate(s: Scene) -> bool:
    person = s.person
    is_matched = s.has_fhir and s.at in person.treated_at and person.home in person.matches_of(s.at)
    is_in_doubt = person.objections or person.undecided or person.reviews or s.world.broken_nodes
    is_outside = is_adult_with_key(s) and s.at not in (*person.keys, *person.activated)
    is_delegated = person.consent and person.is_consent_by_relative
    return is_outside and is_matched and not (is_in_doubt or is_delegated or person.has_left(person.home))


@event(when=_may_activate, weight=60)
async def activate_by_letter(s: Scene) -> None:
    """{s.person} adds her chart at {s.at} to her account, with the code in a letter"""
    member = s.town.sites[s.at].name
    await s.town.do(f"patient checks {s.key.did} {CHECKED}", s.person.home)
    await s.choose(f"patient activate {member}")
    (letter,) = (each for each in (await s.desk("patient worklist"))["tasks"] if each["kind"] == "letter")
    s.judge.require(letter["first"]["address"] == s.person.street, 1, "the letter", f"it goes to {letter['first']}")
    await s.desk(f"patient worklist --done {letter['task']}")
    done = await s.choose(f"patient activate {member} --code {letter['code']} --extend-consents --yes")
    s.person.activated[s.at] = done["patient"]


def _may_recover(s: Scene) -> bool:
    """One recovery takes a week. With more of them, the time to review an emergency would run out."""
    is_first = not any(each.has_recovered_key for each in s.world.people)
    return is_first and is_adult_with_key(s) and s.key.node == s.at and version_in_force(s.town.network.state) >= 6


@event(when=_may_recover, weight=4)
async def recover_at_desk(s: Scene) -> None:
    """{s.person} loses the key, and gets a new one from the desk of {s.at} and a friend after a week"""
    lost = s.key
    new = await s.town.new_key(s.person.nickname)
    friend = await relative_named(s, "friend")
    await s.choose(f"patient recover set --desk {s.town.sites[s.at].name} --party {friend}")
    await s.desk(f"patient recover desk {lost.did} --new-key {new} {CHECKED}")
    await s.desk(f"patient recover confirm {lost.did} --new-key {new} --as {friend}")
    await s.let_hours_pass(7 * 24 + 1)
    await s.desk(f"patient recover finish {lost.did} --as {new}")
    s.person.take_key(s.at, replace(lost, signer=new))
    s.person.has_recovered_key = True


@event(when=lambda s: s.key and not s.person.consent, weight=5)
async def grant(s: Scene) -> None:
    """{s.person} lets east's physicians read"""
    # A relative's consent covers neither an activated chart nor what is hidden from him.
    may_delegate = s.person.has_relative and not (s.person.is_child or s.person.activated or s.person.exclusions)
    await _grant(s, by_relative=bool(may_delegate) and len(s.person.keys) == 1 and s.maybe("through the relative"))


@event(when=lambda s: s.person.is_child and s.person.has_relative and not s.person.consent, weight=40)
async def grant_by_guardian(s: Scene) -> None:
    """{s.person}'s father lets east's physicians read"""
    await _grant(s, by_relative=True)


async def _grant(s: Scene, *, by_relative: bool) -> None:
    command = f"consent grant --patient {s.key.did} --to east/physician --purpose TREAT"
    if by_relative:
        made = await s.town.do(f"{command} --as paul", "west", "paul")
    else:
        made = await s.choose(command)
    s.person.consent = made["consent"]
    s.person.is_consent_by_relative = by_relative
    s.person.consent_version = s.person.version
    s.person.files_at_east.add(s.key.did)
    s.person.asked_by.add(Asker.PHYSICIAN)
    _open_again(s, s.person.keys)


@event(when=lambda s: s.person.consent, weight=3)
async def revoke(s: Scene) -> None:
    """{s.person} revokes the consent"""
    is_stop = not s.world.broken_nodes and s.maybe("by stopping east")
    await s.choose(f"consent revoke {f'--patient {s.key.did} --to east' if is_stop else s.person.consent}")
    s.person.consent = ""
    s.person.grace_until_s = 0


async def exclude(s: Scene, options: str, **scope: object) -> None:
    always = s.maybe("also in emergencies")
    made = await s.choose(f"consent exclude --patient {s.key.did} {options} {'--emergency' * always}")
    binds_relative = "askers" not in scope and not s.person.is_child and len(s.person.keys) == 1
    exclusion = Exclusion(made["exclusion"], always, binds_relative=binds_relative, version=s.person.version, **scope)
    s.person.exclusions.append(exclusion)


@event(when=lambda s: s.key, weight=3)
async def keep_private(s: Scene) -> None:
    """{s.person} keeps HIV private"""
    await exclude(s, "--sensitivity HIV", label="HIV")


@event(when=lambda s: len(s.person.numbers) > 2 and not (s.key or s.person.is_child), weight=12)
async def get_key_to_keep_private(s: Scene) -> None:
    """{s.person} gets a key at {s.at}, and keeps HIV private at once"""
    await get_key(s)
    await keep_private(s)


@event(when=lambda s: s.record and s.at == s.person.home, weight=3)
async def exclude_record(s: Scene) -> None:
    """{s.person} excludes {s.record}"""
    await exclude(s, f"--record {s.record.record}", record=s.record)


@event(when=lambda s: s.key, weight=2)
async def exclude_hospital(s: Scene) -> None:
    """{s.person} excludes everybody at east"""
    await exclude(s, "--to east", askers=(Asker.PHYSICIAN, Asker.RESCUER))


@event(when=lambda s: s.person.exclusions, weight=2)
async def end_exclusion(s: Scene) -> None:
    """{s.person} ends an exclusion"""
    exclusion = s.chance.choice(s.person.exclusions)
    s.remarks.append(str(exclusion))
    await s.choose(f"consent end-exclusion {exclusion.id}")
    for key in s.person.keys.values():
        if linked := dict(exclusion.linked).get(key.did):
            await s.town.do(f"consent end-exclusion {linked} --as {key.signer}", key.node, key.signer)
    for did in s.person.activated.values():
        if linked := dict(exclusion.linked).get(did):
            await s.choose(f"consent end-exclusion {linked}")
    s.person.exclusions.remove(exclusion)


async def relative_named(s: Scene, name: str, hospital: str = "west") -> str:
    """Return the key of a relative, who is a patient of ``hospital``."""
    if name not in s.town.dids:
        await s.town.new_key(name)
        await s.town.do(f"patient register --as {name}", hospital)
        await s.town.network.settle()
    return name


@event(when=lambda s: is_adult_with_key(s) and not s.person.has_relative, weight=3)
async def delegate(s: Scene) -> None:
    """{s.person} lets a relative read"""
    await s.choose(f"patient delegate --to {await relative_named(s, 'paul')} --scope read --scope consent --until 365d")
    s.person.has_relative = True
    s.person.asked_by.add(Asker.RELATIVE)
    _open_again(s, s.person.keys)


@event(when=lambda s: s.person.has_relative and not s.person.is_child, weight=6)
async def end_delegation(s: Scene) -> None:
    """{s.person} ends the relative's right to read"""
    await s.choose(f"patient end-delegation --patient {s.key.did} --to paul")
    s.person.has_relative = False
    if s.person.is_consent_by_relative:
        s.person.consent = ""


@event(when=lambda s: s.at not in (*s.person.keys, *s.person.activated, *s.person.objections), weight=2)
async def object_to_file(s: Scene) -> None:
    """{s.person} objects at {s.at} to a file without a key"""
    await s.desk(f"patient object {s.number}")
    s.person.objections.add(s.at)


@event(when=lambda s: s.at in s.person.objections - {*s.person.keys}, weight=3)
async def withdraw_objection(s: Scene) -> None:
    """{s.person} withdraws the objection at {s.at}"""
    await s.desk(f"patient object {s.number} --withdraw")
    s.person.objections.remove(s.at)
    s.person.doubt_treatments()


@event(when=lambda s: s.record, weight=3)
async def erase(s: Scene) -> None:
    """{s.person} has {s.record} erased"""
    key = s.person.keys[s.at]
    await s.town.do(f"record erase {s.record.record} --as {key.signer} --yes", key.node, key.signer)
    s.record.is_erased = True
    s.record.is_lost = False


@event(when=lambda s: is_adult_with_key(s) or (s.key and version_in_force(s.town.network.state) >= 5))
async def close_file(s: Scene) -> None:
    """{s.person} closes the whole file, and has it erased"""
    closed = await s.choose(f"patient close --patient {s.key.did} --linked --yes")
    # A file that is already closed keeps its one exclusion.
    linked = {each["patient"]: each["exclusion"] for each in closed.get("linked", ())}
    s.person.exclusions = [each for each in s.person.exclusions if each.id != closed["exclusion"]]
    s.person.exclusions.append(Exclusion(closed["exclusion"], in_emergencies=True, linked=(*linked.items(),)))
    hospitals = {at for at, key in s.person.keys.items() if key.did in (s.key.did, *linked)}
    is_reported = hospitals == {*s.person.keys} or s.person.is_child or closed.get("not_erased")
    s.judge.require(is_reported, 2, "patient close", f"another chart of {s.person} is neither erased nor named")
    hospitals |= {*s.person.activated}
    erased = {record for chart in (closed, *closed.get("linked", ())) for record in chart["erasures"]}
    named = {hospital_of(each["member"]) for each in (*closed.get("not_erased", ()), *closed.get("incomplete", ()))}
    # Hospitals copy nothing more, not even for the patient.
    s.person.undecided |= {*s.person.numbers}
    for fact in s.world.facts_of(s.person):
        # A guardian cannot erase what the hospital hides from them. The command must say so.
        is_hidden = closed.get("withheld") and fact.now.labels and fact.record not in closed["erasures"]
        # The ledger lets no key erase in an unclaimed duplicate. The command must name its hospital.
        is_left = (
            fact.is_only_in_duplicate and fact.awaits_move and fact.hospital in named and fact.record not in erased
        )
        if (fact.record or fact.is_imported) and fact.hospital in hospitals and not (is_hidden or is_left):
            fact.is_erased = True
            fact.is_lost = False


@event()
async def forget(s: Scene) -> None:
    """{s.person} has {s.at} forget their name"""
    await s.desk(f"patient forget {s.number}")
    s.person.undecided.add(s.at)
    s.person.forgotten_at.add(s.at)


@event(when=lambda s: is_adult_with_key(s) and not s.person.is_in_study, weight=3)
async def join_study(s: Scene) -> None:
    """{s.person} permits research"""
    await s.choose("consent research set --permission GRU")
    note_participation(s, by_rule=True)


def note_participation(s: Scene, *, by_rule: bool) -> None:
    s.person.is_in_study = True
    s.person.joined_study_by_rule = by_rule
    s.person.asked_by.add(Asker.STUDY)
    _open_again(s, s.person.keys)


@event(when=lambda s: s.person.is_in_study, weight=4)
async def leave_study(s: Scene) -> None:
    """{s.person} leaves the study"""
    await s.choose("consent research end")
    s.person.is_in_study = False


@event(when=lambda s: is_adult_with_key(s) and "west" not in (s.key.node, *s.person.numbers), weight=2)
async def change_hospital(s: Scene) -> None:
    """{s.person} makes west their hospital"""
    await s.town.do(f"patient choose-hospital --as {s.key.signer}", "west")
    s.person.keys[s.person.home] = replace(s.key, node="west")
    if s.person.is_in_study and s.person.joined_study_by_rule:
        # The command advises this: only the former hospital can open the rule.
        s.remarks.append("and permits research again")
        await s.town.network.settle()
        await s.choose("consent research set --permission GRU")
