"""Bursts of calls on whole nodes that pay for their work, with round trips of 80 ms.

``Burst`` has the steps of such a story. ``live_through_burst`` draws one from a seed, and demands that no view changes.
"""

import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass

import trio

from caretrace.protocol.access import RequestAccess, ServeAccess
from caretrace.protocol.block import EngineName
from caretrace.protocol.codec import Value
from caretrace.protocol.consent import Grant, Provision, Revoke
from caretrace.protocol.people import RegisterPatient
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.transaction import Transaction, derived_id
from node.runtime.replica import ReplicaComponents
from tests.simulation.whole.costs import Hardware, draw_hardware
from tests.simulation.whole.many_members import ManyMembers
from tests.simulation.whole.wires import Weather
from tests.support.small_ledger import Actor, service

VALIDATORS = ("v00", "v01", "v02", "v03")
BETWEEN_HOSPITALS = Weather(0.039, 0.041)
BATCH = 200
RETRY_AFTER_S = 1.0
PAUSE_S = 0.3
PATIENCE_S = 120.0
REVOCATION_S_MAX = 2.0
READ_S_MAX = 4.0
_GRANT = Grant(Provision(effect="permit", actions=("read",), purposes=("TREAT",), members=("v00",)), None)


class Burst:
    """A network in which a patient of the member ``home`` has a record there."""

    def __init__(self, net: ManyMembers, home: str) -> None:
        self.net = net
        self.home = home
        self.refusals = 0
        self._patient = Actor("pia")
        self._record = b""

    async def prepare(self, hardware: Mapping[str, Hardware]) -> None:
        """Register the patient and the record, on these machines."""
        wires = self.net.wires
        patient = self._patient
        member = service(self.home)
        wires.weather = BETWEEN_HOSPITALS
        wires.costs.hardware = hardware
        wires.on_sent = lambda *_: None
        await self.commit("identity.register_patient", RegisterPatient(patient.sealing_key), patient, member)
        record = RegisterRecord(patient.key, "laboratory", (), 2020, b"c" * 32, b"pointer")
        self._record = await self.commit("record.register", record, member)

    @property
    def view(self) -> int:
        """The highest view of a running validator."""
        return max(member.replica.driver.engine.view for member in self.net.members.values() if member.replica)

    async def commit(self, method: str, arguments: Value, *signers: Actor) -> bytes:
        """Hand a call in at home, and wait until the ledger there has carried it out. Return what it has created."""
        call = self.net.signed(method, arguments, self.home, *signers)
        await self.net.submit(self.home, call)
        await self._await_commit(self.home, [call])
        ledger = self.net.replica(self.home).chain.ledger
        code = ledger.outcome(*ledger.locate(call.id)).code
        self.net.checks.demand(code == "ok", f"{method} is refused: {code}")
        return derived_id(call.id)

    async def read(self) -> None:
        """Commit the two calls for which a reader waits."""
        access = await self.commit("access.request", RequestAccess(self._record, "TREAT"), self._patient)
        await self.commit("access.served", ServeAccess(access), service(self.home))

    async def grant(self) -> bytes:
        return await self.commit("consent.grant", _GRANT, self._patient)

    async def revoke(self, consent: bytes) -> None:
        await self.commit("consent.revoke", Revoke(consent), self._patient)

    async def flood(self, senders: Sequence[str], count: int) -> None:
        """Hand in ``count`` calls as fast as the nodes take them, and wait until all are committed."""
        async with trio.open_nursery() as nursery:
            for name in senders:
                nursery.start_soon(self._flood_at, name, count // len(senders))

    async def _flood_at(self, name: str, count: int) -> None:
        calls = [self.net.signed("consent.grant", _GRANT, name, service(name)) for _ in range(count)]
        for at in range(0, count, BATCH):
            batch = calls[at : at + BATCH]
            while _is_busy(self.net.replica(name), batch):
                self.refusals += 1
                await trio.sleep(RETRY_AFTER_S)
            await self.net.submit(name, *batch)
        await self._await_commit(name, calls)

    async def _await_commit(self, name: str, calls: Sequence[Transaction]) -> None:
        until_s = trio.current_time() + PATIENCE_S
        for call in calls:
            while name not in self.net.committed_s.get(call.id, ()):
                self.net.checks.demand(trio.current_time() < until_s, f"{call.body.method} is not committed")
                await trio.sleep(0.02)


def _is_busy(replica: ReplicaComponents, batch: Sequence[Transaction]) -> bool:
    return replica.intake.refusal_of_bulk([call.envelope for call in batch]) is not None


async def seconds_of(work: Awaitable[object]) -> float:
    """Return how much virtual time something takes."""
    began_s = trio.current_time()
    await work
    return trio.current_time() - began_s


def play[T](
    story: Callable[[Burst], Awaitable[T]], hardware: Mapping[str, Hardware], engine: EngineName = "pbft", seed: int = 0
) -> T:
    """Play a story on four validators, of which ``v02`` is the patient's hospital."""

    async def prepared(net: ManyMembers) -> T:
        burst = Burst(net, "v02")
        await burst.prepare(hardware)
        return await story(burst)

    return ManyMembers(len(VALIDATORS), 0, engine, seed=seed).run(prepared)


@dataclass(frozen=True)
class BurstReport:
    """How long a burst took, how long its slowest read and revocation took, and how often a batch was refused."""

    burst_s: float
    read_s: float
    revocation_s: float
    refusals: int


async def watch_burst(burst: Burst, senders: Sequence[str], count: int) -> BurstReport:
    """Read and revoke during a burst. Demand that these go first, and that no view changes."""
    consents = [await burst.grant() for _ in range(4)]
    reads_s = [0.0]
    revocations_s = [0.0]
    ended = trio.Event()

    async def keep_reading() -> None:
        while not ended.is_set():
            await trio.sleep(PAUSE_S)
            reads_s.append(await seconds_of(burst.read()))

    async def keep_revoking() -> None:
        while consents and not ended.is_set():
            await trio.sleep(PAUSE_S)
            revocations_s.append(await seconds_of(burst.revoke(consents.pop())))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(keep_reading)
        nursery.start_soon(keep_revoking)
        burst_s = await seconds_of(burst.flood(senders, count))
        ended.set()
    report = BurstReport(burst_s, max(reads_s), max(revocations_s), burst.refusals)
    demand = burst.net.checks.demand
    demand(burst.view == 0, f"view {burst.view} without a fault: {report}")
    demand(report.read_s <= READ_S_MAX and report.revocation_s <= REVOCATION_S_MAX, f"too slow: {report}")
    return report


def live_through_burst(seed: int) -> BurstReport:
    """Draw engine, machines, senders and size of a burst, and watch it. A backup may be down from the start."""
    chance = random.Random(f"burst {seed}")
    hardware = draw_hardware(chance, VALIDATORS)
    running = VALIDATORS[: chance.choice((3, 4))]
    senders = chance.sample(running, chance.randint(1, len(running)))
    count = chance.choice((1_200, 2_400, 4_800))

    async def story(burst: Burst) -> BurstReport:
        for name in VALIDATORS[len(running) :]:
            burst.net.members[name].stop(loses_power=False)
        return await watch_burst(burst, senders, count)

    return play(story, hardware, "raft" if seed % 3 == 2 else "pbft", seed)
