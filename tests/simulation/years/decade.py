"""What happens to a network in ten years. The seed chooses the order of the events, and whom they hit."""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from functools import partial

import trio

from caretrace.protocol.block import VALIDATORS_MIN
from caretrace.protocol.members import (
    Officers,
    Reappoint,
    Remove,
    ReplaceKeys,
    SetOfficers,
    Succeed,
    Upgrade,
)
from node.ledger.contracts.entries import MEMBERS
from node.ledger.contracts.protocol import version_in_force
from tests.simulation.whole.signed_calls import remembered_signatures
from tests.simulation.whole.steady_trio import run_steadily
from tests.simulation.whole.whole_network import memory_folder, node_logs
from tests.simulation.years.consortium import NEWCOMERS, Consortium
from tests.simulation.years.population import Population
from tests.simulation.years.sites import Calendar, Site, simulated
from tests.support.chain import NAMES
from tests.support.small_ledger import Actor

DAYS = 3653
WEEK_DAYS = 7

Event = Callable[["Decade"], Awaitable[None]]


class Decade:
    """A network with its people. Each public method is an event that ends with all nodes running."""

    def __init__(self, network: Consortium) -> None:
        self.network = network
        self.people = Population(network)
        self._chance = network.calendar.random
        self._names = iter(NEWCOMERS)

    def _some(self, but: Site | None = None) -> Site:
        return self._chance.choice([site for site in self.network.sites if site is not but])

    async def found(self) -> None:
        await self.network.settle()
        for step in (self.people.hire, self.people.admit):
            for site in self.network.sites:
                await step(site)

    async def upgrade(self) -> None:
        network = self.network
        proposer = self._some()
        version = version_in_force(network.state) + 1
        await network.decide(Upgrade(version, (network.now_s // 60 + 60) * 60_000).proposed_by(proposer.name), proposer)
        await network.skip(1)
        assert version_in_force(network.state) == version

    async def _admit(self) -> Site:
        site = self.network.new_site(next(self._names))
        await self.network.admit(site, self._some())
        return site

    async def join(self) -> None:
        site = await self._admit()
        await self.people.hire(site)
        await self.people.admit(site)

    async def _switch_off(self, site: Site) -> None:
        self.network.sites.remove(site)
        await site.lose_home()

    async def join_and_leave(self) -> None:
        """A member without patients comes and goes. Before version 3, nobody could take over patients."""
        site = await self._admit()
        await self._switch_off(site)
        await self.network.decide(Remove(site.name), self._some())

    async def _last_days(self) -> Site:
        """Choose a hospital that ends. After its last backup, a patient erases a record."""
        if len(self.network.sites) == VALIDATORS_MIN:
            await self.join()
        site = self._some()
        await self.people.visit(site)
        site.back_up()
        await self.people.erase(site)
        return site

    async def _succeed(self, old: Site, successor: Site, *, adopts_first: bool) -> None:
        vote = partial(self.network.decide, Succeed(old.name, successor.name), successor)
        if not adopts_first:
            await vote()
        successor.adopt(old)
        await successor.restart()
        await self.network.settle()
        if adopts_first:
            await vote()
        self.people.hand_over(old, successor)
        await self.network.until("the backup is taken in", lambda: not any(successor.home.adopted_folder.iterdir()))

    async def merge(self) -> None:
        old = await self._last_days()
        await self._switch_off(old)
        await self._succeed(old, self._some(), adopts_first=True)

    async def go_bankrupt(self) -> None:
        """A hospital is removed. Its patients go elsewhere, and only weeks later does another one take its records."""
        old = await self._last_days()
        stranded = list(old.node.hospital.data_keys.records())
        await self._switch_off(old)
        await self.network.decide(Remove(old.name), self._some())
        for patient in self.people.patients:
            if patient.site is old:
                await self.people.move_patient(patient, self._some())
        await self.people.check(but=stranded)
        await self.network.skip(30)
        await self._succeed(old, self._some(), adopts_first=False)

    async def replace_node_keys(self, site: Site | None = None) -> None:
        site = site or self._some()
        keys = site.new_keys()
        other = self._some(but=site)
        call = ReplaceKeys(*(keys.public[kind] for kind in ("node", "service", "encryption")))
        assert (await self.network.send(other, call, site.officers, site.name)).code == "ok"
        await site.restart(keys)
        await self.network.until(f"{site.name} votes again", site.votes)

    async def lose_disk(self) -> None:
        """A home is lost with its node's keys, and is restored from a backup that has a record which was erased."""
        site = self._some()
        await self.people.visit(site)
        site.back_up()
        await self.people.erase(site)
        await site.lose_home()
        site.restore()
        site.start()
        await self.network.settle()
        await self.replace_node_keys(site)

    def _new_officers(self, site: Site, count: int) -> list[Actor]:
        return [Actor(f"officer {number} of {site.name} since {self.network.now_s}") for number in range(count)]

    async def change_officers(self) -> None:
        site = self._some()
        officers = self._new_officers(site, 2)
        call = SetOfficers(Officers(tuple(each.key for each in officers), 2))
        await self.network.do(site, call, site.officers + officers)
        site.officers = officers

    async def lose_organisation_key(self, *, is_stolen: bool = False) -> None:
        """The others appoint officers, who prove their power by replacing the node's keys."""
        network = self.network
        site = self._some()
        officers = self._new_officers(site, 3)
        change = Reappoint(site.name, Officers(tuple(each.key for each in officers), 2), is_stolen)
        await network.decide(change, self._some(but=site), site)
        if not is_stolen:
            await network.skip(WEEK_DAYS)
        site.officers = officers[1:]
        await self.replace_node_keys(site)
        assert MEMBERS.get(network.state, site.name).organisation_key == site.card.organisation_key

    async def have_organisation_key_stolen(self) -> None:
        await self.lose_organisation_key(is_stolen=True)

    async def move_patient(self) -> None:
        patient = self._chance.choice(self.people.patients)
        await self.people.move_patient(patient, self._some(but=patient.site))
        await self.people.add_record(patient, patient.site, is_hidden=True)

    async def move_physician(self) -> None:
        physician = self._chance.choice(self.people.patients).physician
        await self.people.move_physician(physician, self._some(but=physician.site))


ERAS: tuple[tuple[Event, ...], ...] = (
    (Decade.join, Decade.replace_node_keys),
    (Decade.join_and_leave, Decade.lose_disk),
    (Decade.replace_node_keys, Decade.lose_disk),
    (
        *(Decade.merge, Decade.lose_disk, Decade.move_patient, Decade.move_physician) * 2,
        Decade.go_bankrupt,
        Decade.change_officers,
        Decade.lose_organisation_key,
        Decade.have_organisation_key_stolen,
    ),
)
"""The events under each protocol version."""


def live(seed: int, eras: Sequence[Sequence[Event]] = ERAS, *, version: int = 0) -> Counter[str]:
    """Live through ten years, with an upgrade between two eras. Return how often each thing has happened."""
    calendar = Calendar(seed, traced=True)
    events: list[Event] = [Decade.found]
    for era in eras:
        events += [*calendar.random.sample(era, len(era)), Decade.upgrade]
    del events[-1]

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(calendar.run)
            decade = Decade(Consortium(folder, calendar, nursery, version))
            for event in events:
                calendar.tell("", f"== {event.__name__}")
                await event(decade)
                await decade.network.settle()
                await decade.people.check()
                calendar.seen[event.__name__] += 1
                await decade.network.skip(DAYS // len(events) + 1)
                await decade.people.follow()
                await decade.people.visit()
            await decade.people.check()
            nursery.cancel_scope.cancel()

    with ExitStack() as stack:
        folder = stack.enter_context(memory_folder())
        for context in (
            remembered_signatures(),
            node_logs(calendar, traced=True),
            simulated(calendar, NAMES + NEWCOMERS),
        ):
            stack.enter_context(context)
        try:
            run_steadily(seed, main)
        finally:
            print("\n".join(calendar.trace))  # noqa: T201 - pytest shows it if the test fails
    assert not [line for line in calendar.trace if "internal error" in line]
    return calendar.seen
