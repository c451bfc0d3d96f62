"""Patients block single physicians, who then lose a key or get a new account. The model knows only the person."""

from dataclasses import replace

from caretrace.protocol.people import FORMER_DIDS_SINCE
from node.ledger.contracts.protocol import version_in_force
from tests.simulation.years.stories.model import Asker
from tests.simulation.years.stories.patient_events import exclude
from tests.simulation.years.stories.scene import RARE_MOMENT, Scene, event
from tests.simulation.years.stories.town import STAFF, Town

WITH_OWN_KEYS = {Asker.RESCUER: "eli", Asker.WARD: "nora"}
AT_EAST = (Asker.PHYSICIAN, Asker.RESCUER)


def _can_link(s: Scene) -> bool:
    return version_in_force(s.town.network.state) >= FORMER_DIDS_SINCE


def _blocked(s: Scene) -> list[Asker]:
    return [each.askers[0] for each in s.person.exclusions if len(each.askers) == 1]


def _has_logged_in(s: Scene) -> bool:
    """East's physician has no DID before his first read."""
    return bool(s.town.sites["east"].node.hospital.login_accounts.all())


def _blockable(s: Scene) -> list[Asker]:
    known = [each for each in (Asker.PHYSICIAN, *WITH_OWN_KEYS) if each in s.person.asked_by]
    return [each for each in known if each in WITH_OWN_KEYS or _has_logged_in(s)]


async def _dids_of(town: Town, asker: Asker) -> list[str]:
    """Return all DIDs that a physician has had."""
    if asker in WITH_OWN_KEYS:
        return [did for name, did in town.dids.items() if name.startswith(WITH_OWN_KEYS[asker])]
    return [each["practitioner"]["did"] for each in (await town.do("login accounts", "east"))["accounts"]]


@event(when=lambda s: s.key and _blockable(s), weight=4)
async def block_physician(s: Scene) -> None:
    """{s.person} blocks a physician by one of their DIDs"""
    asker = s.chance.choice(_blockable(s))
    s.remarks.append(asker.value)
    did = s.chance.choice(await _dids_of(s.town, asker))
    await s.town.network.settle()
    await exclude(s, f"--to {did}", askers=(asker,))


@event(when=lambda s: _can_link(s) and WITH_OWN_KEYS.keys() & _blocked(s), weight=8)
async def replace_lost_key(s: Scene) -> None:
    """A physician whom {s.person} has blocked loses their key, and gets a new one"""
    town = s.town
    asker = s.chance.choice([each for each in _blocked(s) if each in WITH_OWN_KEYS])
    s.remarks.append(asker.value)
    name = WITH_OWN_KEYS[asker]
    role, at = STAFF[name]
    await town.do(f"practitioner revoke {name}", at)
    # The ways out sign with ``name``. So the new key takes the old one's place in the wallet.
    lost = f"{name}{len(town.dids)}"
    wallet = town.folder / "wallet"
    (wallet / f"{name}.key").rename(wallet / f"{lost}.key")
    town.dids[lost] = town.dids.pop(name)
    await town.new_key(name, "practitioner")
    await town.do(f"practitioner enrol {name} --role {role} --same-as {lost}", at)
    await town.network.settle()
    s.concerned = s.world.people


@event(when=lambda s: _can_link(s) and Asker.PHYSICIAN in _blocked(s), weight=8)
async def replace_account(s: Scene) -> None:
    """The physician whom {s.person} has blocked gets a new account at the provider"""
    s.town.account += "+"
    s.concerned = s.world.people


@event(when=lambda s: _can_link(s) and {*AT_EAST} & {*_blocked(s)} and _has_logged_in(s), weight=3)
async def link_colleagues_by_mistake(s: Scene) -> None:
    """East links its two physicians while everybody asks, and then corrects that"""
    town = s.town
    physician, rescuer = [await _dids_of(town, asker) for asker in AT_EAST]
    await town.do(f"practitioner link {physician[0]} {rescuer[0]}", "east")
    await town.network.settle()
    before = {person: person.exclusions for person in s.world.people}
    for person in s.world.people:
        person.exclusions = [
            replace(each, askers=AT_EAST) if {*AT_EAST} & {*each.askers} else each for each in person.exclusions
        ]
    s.concerned = s.world.people
    await s.everybody_asks(RARE_MOMENT)
    for person, exclusions in before.items():
        person.exclusions = exclusions
    await town.do(f"practitioner unlink {' '.join(rescuer)}", "east")
    await town.network.settle()
