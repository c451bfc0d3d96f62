"""What happens to a hospital's machine, and what its operator then does by docs/operating/repair.md."""

from caretrace.protocol.emergency import OUTAGE_SINCE
from caretrace.protocol.members import ReplaceKeys, Upgrade
from caretrace.protocol.versions import NEWEST
from node.hospital.ehr.fhir.client import CHECK_S
from node.hospital.member.workers import Worker
from node.ledger.contracts.entries import load_validators
from node.ledger.contracts.protocol import version_in_force
from node.runtime.readiness import STALLED_S_MAX
from tests.simulation.years.stories.ehr import NUMBER_SYSTEMS
from tests.simulation.years.stories.laws import Answer
from tests.simulation.years.stories.model import Asker, Person
from tests.simulation.years.stories.patient_events import name_options, named_file
from tests.simulation.years.stories.scene import RARE_MOMENT, Scene, event
from tests.simulation.years.stories.ways_out import file_at, read_in_emergency
from tests.support.chain import NAMES

DAMAGED_FILES = ("vault/store/store.db", "vault/store/store.db", "datakeys/caretrace.keys", "tombstones.db")
BLOCK_BYTES = 64


async def _ask_while_broken(s: Scene) -> None:
    s.world.broken_nodes.add(s.at)
    await s.everybody_asks(RARE_MOMENT)
    s.world.broken_nodes.remove(s.at)


@event()
async def pass_hours(s: Scene) -> None:
    """Five hours pass, and all emergencies end"""
    await s.let_hours_pass(5)
    s.town.calendar.clock.jump(CHECK_S)
    await s.town.let_pass(minutes=0, working_s=2)
    s.world.ehr_faults = {(at, kind) for at, ehr in s.town.ehrs.items() for kind in ehr.withheld | ehr.failing}
    s.concerned = s.world.people


@event()
async def restart(s: Scene) -> None:
    """The node of {s.at} restarts"""
    await s.town.sites[s.at].restart()
    await s.town.network.settle()
    s.concerns_the_hospital()


@event(when=lambda s: s.may_fail)
async def outage(s: Scene) -> None:
    """The node of {s.at} is down while everybody asks, and starts again"""
    s.concerns_the_hospital()
    await s.town.sites[s.at].stop()
    await _ask_while_broken(s)
    s.town.sites[s.at].start()
    await s.town.network.settle()


@event(when=lambda s: s.may_fail and s.at != "east" and _has_four_validators_of_version_9(s), alive=True)
async def lose_quorum(s: Scene) -> None:
    """Only east and {s.at} run while {s.person} is in the emergency ward"""
    town = s.town
    s.person.is_in_emergency = True
    s.person.asked_by.add(Asker.RESCUER)
    usual = await _ask_in_emergency(s)
    if s.maybe("the first emergency is over"):
        await s.let_hours_pass(5)
        s.person.is_in_emergency = True
        s.concerned = s.world.people
    down = [site for site in town.network.sites if site not in (town.sites["east"], town.sites[s.at])]
    for site in down:
        await site.stop()
    # Simulated links do not report their silence, so the outage begins when the first try has waited in vain.
    await _ask_in_emergency(s)
    await town.let_pass(minutes=0, working_s=STALLED_S_MAX)
    answer = await _ask_in_emergency(s)
    due = {each.marker for each in usual.served if s.world.fact_with(each.marker).hospital == s.at and each.is_current}
    lacking = due - {each.marker for each in answer.served}
    s.judge.require(not lacking, 6, answer.way, f"without a quorum, an emergency does not get {sorted(lacking)}")
    if s.maybe(f"{s.at} restarts before the others return"):
        await town.sites[s.at].restart()
    for site in down:
        site.start()
    await town.network.settle()
    logs = [town.sites[each].node.hospital.outage_log for each in ("east", s.at)]
    await town.network.until("the outage is reported", lambda: not any(each.owed for each in logs))


def _has_four_validators_of_version_9(s: Scene) -> bool:
    validators = load_validators(s.town.network.state)
    return version_in_force(s.town.network.state) >= OUTAGE_SINCE and validators.names == {*NAMES}


async def _ask_in_emergency(s: Scene) -> Answer:
    await s.town.let_pass(minutes=1, working_s=1)
    answer = Answer("an emergency", Asker.RESCUER, s.person)
    await read_in_emergency(s.town, s.world, answer)
    s.judge.check(answer)
    return answer


@event(when=lambda s: version_in_force(s.town.network.state) < NEWEST, weight=2)
async def upgrade(s: Scene) -> None:
    """The members vote for the newest protocol version, and five hours pass"""
    network = s.town.network
    west = s.town.sites["west"]
    await network.decide(Upgrade(NEWEST, (network.now_s // 60 + 60) * 60_000).proposed_by(west.name), west)
    await s.let_hours_pass(5)
    assert version_in_force(network.state) == NEWEST
    s.world.begin_version(NEWEST)
    s.concerned = s.world.people


@event(when=lambda s: s.may_fail)
async def damage_file(s: Scene) -> None:
    """One bit changes at {s.at} while its node is stopped, and everybody asks"""
    site = s.town.sites[s.at]
    name = s.chance.choice(DAMAGED_FILES)
    name = name if (site.home.path / name).exists() else DAMAGED_FILES[0]
    await site.stop()
    content = bytearray((path := site.home.path / name).read_bytes())
    # Most of a file is free space. Single zeros must not count: libsodium draws a blob's nonce without the seed.
    starts = range(0, len(content), BLOCK_BYTES)
    start = s.chance.choice([each for each in starts if any(content[each : each + BLOCK_BYTES])])
    place = s.chance.randrange(start, min(start + BLOCK_BYTES, len(content)))
    bit = s.chance.randrange(8)
    s.remarks.append(f"bit {bit} of byte {place} in {name}")
    content[place] ^= 1 << bit
    path.write_bytes(content)
    site.start()
    await s.town.network.settle()
    s.concerns_the_hospital()
    await _ask_while_broken(s)
    if not await s.is_healthy():
        s.remarks.append("health is bad, so the last backup is restored")
        await _restore(s)


@event()
async def back_up(s: Scene) -> None:
    """The operator of {s.at} makes a backup"""
    await s.back_up()
    s.concerned = []


@event(when=lambda s: s.may_fail, weight=2)
async def restore(s: Scene) -> None:
    """The disk of {s.at} dies, and its last backup is restored"""
    await _restore(s)


@event(when=lambda s: s.may_fail)
async def roll_back(s: Scene) -> None:
    """The machine of {s.at} is rolled back to the time of its last backup"""
    await s.town.roll_back(s.at)
    await _start_from_the_past(s)


async def _files_here(s: Scene) -> dict[Person, str]:
    return {each: await file_at(s.town, each, s.at) for each in s.world.people if s.at in each.numbers}


async def _restore(s: Scene) -> None:
    s.judge.require(await s.town.restore(s.at), 5, "restore", f"the last backup of {s.at} does not restore")
    await _start_from_the_past(s)


async def _start_from_the_past(s: Scene) -> None:
    """Start a node with the home of its last backup, give it its vote and its numbers back, and make a new backup."""
    network = s.town.network
    site = s.town.sites[s.at]
    erased = {(s.at, each.now.owner, each.kind) for each in s.world.facts if each.is_erased and each.hospital == s.at}
    for fact in s.world.facts:
        is_newer = fact.hospital == s.at and fact.now.since_s > s.world.backed_up_s[s.at]
        is_resent = fact.is_from_feed and fact.now.owner.lets_add_records(s.at)
        fact.is_lost |= is_newer and fact.is_imported and not (fact.is_erased or is_resent)
        is_moved_since = fact.hospital == s.at and fact.moved_s > s.world.backed_up_s[s.at]
        fact.is_lost |= is_moved_since and fact.is_imported and not (fact.is_erased or is_newer)
        fact.awaits_review |= is_newer and len({each.owner for each in fact.versions}) > 1
        # The EHR or the desk may have moved it out of its duplicate since the backup.
        has_stayed = fact.is_only_in_duplicate and fact.duplicate_mrn
        fact.awaits_review |= fact.hospital == s.at and fact.is_in_duplicate and not has_stayed
        if not (fact.is_imported or fact.is_erased):
            fact.awaits_review |= (fact.hospital, fact.now.owner, fact.kind) in erased
        fact.was_restored |= fact.hospital == s.at
        if fact.hospital == s.at and fact.now.labels and any(each.label for each in fact.now.owner.exclusions):
            fact.embargoed_until_s = s.now_s + 72 * 3600
    # A document marks the allergies that it omits. If it is lost, so are their newest versions.
    allergies = (each for each in s.world.facts if each.hospital == s.at and each.kind == "AllergyIntolerance")
    listed = [each for each in allergies if each.is_converted and not each.is_from_feed]
    lost_lists = {each.now.owner for each in listed if each.now.since_s > s.world.backed_up_s[s.at]}
    for fact in listed:
        fact.is_lost |= fact.now.owner in lost_lists and not fact.is_erased
    s.judge.lose_log(s.at, s.world.backed_up_s[s.at])
    site.start()
    await network.settle()
    if site.home.retired_key_files:
        s.remarks.append("a day passes, because keys can be replaced only once a day")
        await s.let_hours_pass(24)
    keys = site.new_keys()
    new = ReplaceKeys(*(keys.public[kind] for kind in ("node", "service", "encryption")))
    assert (await network.send(s.town.sites["west"], new, site.officers, site.name)).code == "ok"
    await site.restart(keys)
    await network.until(f"{site.name} votes again", site.votes)
    # Workers that have met the store while it was still withheld pause before they try again.
    await s.town.let_pass(minutes=1, working_s=Worker.retry_s)
    await _enter_numbers_again(s)
    refused = [each for each in s.ehr.messages[s.ehr.backed_up :] if not await s.ehr.deliver(each)]
    s.concerns_the_hospital()
    # A decision releases the messages that have waited for it. Those may make a task, as a merge that is undone does.
    for _ in range(2):
        for person in s.concerned:
            person.reviews.add(s.at)
        await s.town.let_pass(minutes=0, working_s=1)
        await s.work_off_tasks()
    for message in refused:
        await s.ehr.deliver(message)
    await s.back_up()


async def _enter_numbers_again(s: Scene) -> None:
    """Repeat what the desk has told the node since its backup."""
    for person, found in (await _files_here(s)).items():
        if s.at in person.registered_at_desk.keys() - person.keys and not found:
            await s.town.run(f"patient name {person.registered_at_desk[s.at]}", s.at)
        number = f"'{NUMBER_SYSTEMS[s.at]}|{person.numbers[s.at]}'"
        if (key := person.keys.get(s.at)) and found != key.did:
            s.remarks.append(f"the desk enters {person}'s number again")
            if (found or await named_file(s, person)) not in ("", key.did):
                await s.town.run(f"patient move-number {number} --to {key.did} --reason restored --all", s.at)
            # The backup may have a birth date that has been corrected since.
            confirm = " --confirm" * person.is_birth_date_corrected
            await s.town.run(f"patient name {name_options(person, s.at)} --patient {key.did}{confirm}", s.at)
        elif key and person.impostor and person.impostor.node == s.at:
            # A tombstone has moved the MRN again, but not its records. The node asks about them.
            await s.town.run(pull := f"source pull {person.numbers[s.at]}", s.at)
            # The pull itself lists no questions while the EHR fails for another type.
            _, listed = await s.town.run("source problems", s.at)
            hers = [each for each in listed.get("problems", ()) if each["patient"] == key.did]
            asked = [each["entry"] for each in hers if "was it moved?" in each["detail"]]
            await s.town.run(pull + "".join(f" --answer {each}=new" for each in asked), s.at)
