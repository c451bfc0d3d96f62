"""Brings the faults of a plan about, at moments drawn from the seed, and heals them in the end."""

from collections.abc import Callable

from tests.simulation.ledger_checks import Checks
from tests.simulation.ordering import Ordering
from tests.simulation.schedule_plan import STORM, Plan
from tests.simulation.virtual_disk import Disk
from tests.simulation.virtual_host import Host
from tests.simulation.virtual_network import Letter, Link, Network
from tests.simulation.virtual_world import MS, World

DURATIONS_MS = (100, 400, 1_200, 2_500, 4_000)
# Long enough for a view change.
STRIKES_MS = (2_500, 4_000, 6_000)
CLOCK_MS_HEALED = 1_000


class FaultSchedule:
    """Brings faults about until :meth:`heal`.

    Attributes:
        idle: set while clients rest.
        wanted_sets: how many of the plan's later validator sets the members have asked for.
    """

    def __init__(
        self, world: World, network: Network, hosts: list[Host], checks: Checks, plan: Plan, ordering: Ordering
    ) -> None:
        self.idle = False
        self.wanted_sets = 0
        self._world = world
        self._network = network
        self._hosts = hosts
        self._plan = plan
        self._checks = checks
        self._ordering = ordering
        self._by_name = {host.name: host for host in hosts}
        self._honest = [host for host in hosts if host.name in checks.honest]
        self._links = [(a.name, b.name) for a in hosts for b in hosts if a is not b]
        self._over = False
        self._struck_until_us = 0
        self._fed: dict[tuple[int, ...], frozenset[str]] = {}
        self._ledger_lost = False
        self._kinds: dict[str, Callable[[int], None]] = {
            "one": self._crash_one,
            "primary": self._crash_primary,
            "some": self._crash_some,
            "all": self._crash_all,
            "split": self._split,
            "isolate": self._isolate,
            "deafen": self._deafen,
            "clog": self._clog,
            "disk": self._slow_disk,
            "storm": self._storm,
            "starve": self._starve,
            "rest": self._rest,
            "clock": self._set_a_clock,
            "pause": self._pause_one,
            "members": self._want_members,
            "lose log": self._lose_log,
            "lose ledger": self._lose_ledger,
            "put back": self._copy_folder,
        }

    def begin(self) -> None:
        """Let the first fault come."""
        for host in self._hosts:
            host.skew_ms = self._world.between(-self._plan.skew_ms_max, self._plan.skew_ms_max)
        self._world.after(self._world.between(200, 1_000) * MS, self._next)

    def heal(self) -> None:
        """End all faults but the liars: every link carries, every host runs, every clock is about right."""
        self._over = True
        self.idle = False
        network = self._network
        self._world.note("schedule", "the faults are over")
        network.weather = self._plan.calm
        network.is_lost = None
        network.cut.clear()
        network.unclog(set(network.clogged))
        for host in self._hosts:
            host.crash_in_effects = None
            host.sync_us_max = MS
            host.skew_ms = max(-CLOCK_MS_HEALED, min(host.skew_ms, CLOCK_MS_HEALED))
            if not host.running:
                host.boot()
            elif host.paused:
                host.resume()
        self.reconnect_all()

    def reconnect_all(self) -> None:
        """Let connections stand between all hosts."""
        self._reconnect(self._links)

    def on_first_commit(self, committer: Host) -> None:
        """Strike where it hurts: one replica has committed, and nobody else has yet."""
        now_us = self._world.now_us
        chance = self._world.chance
        if self._over:
            return
        if now_us < self._struck_until_us:
            height = len(committer.disk.ledger) - 1
            if any(place[0] == height and fed == {committer.name} for place, fed in self._fed.items()):
                self._isolate(self._struck_until_us - now_us, committer)
                if chance(0.6):
                    self._network.is_lost = None
            return
        if chance(self._plan.spite):
            duration_us = self._world.random.choice(STRIKES_MS) * MS
            self._struck_until_us = now_us + duration_us
            self._kinds[self._plan.strike](duration_us)

    def _starve(self, duration_us: int) -> None:
        """Let each round of votes reach only some, often one; who commits so is cut off, and the others must choose."""
        self._fed = fed = dict[tuple[int, ...], frozenset[str]]()

        def is_lost(receiver: str, letter: Letter) -> bool:
            place = self._ordering.round_of(letter)
            if place is None:
                return False
            if place not in fed:
                fed[place] = frozenset(self._draw_fed())
            return receiver not in fed[place]

        self._world.note("schedule", "starves")
        self._network.is_lost = is_lost
        self._world.after(duration_us, self._feed, is_lost)

    def _draw_fed(self) -> list[str]:
        names = list(self._by_name)
        if self._world.chance(0.5):
            return names
        return [self._world.random.choice(names)] if self._world.chance(0.7) else self._world.some(names, 0.4)

    def _feed(self, is_lost: Callable[[str, Letter], bool]) -> None:
        if self._network.is_lost is is_lost:
            self._network.is_lost = None

    def _next(self) -> None:
        if self._over:
            return
        duration_us = self._world.random.choice(DURATIONS_MS) * MS
        self._kinds[self._world.random.choice(self._plan.kinds)](duration_us)
        self._world.after(self._world.between(1, 2 * self._plan.fault_every_ms) * MS, self._next)

    def _crash(self, host: Host, duration_us: int) -> None:
        """Take a host down between two of its next effects, and up again later."""
        if host.running:
            host.crash_in_effects = self._world.between(1, 12)
            self._world.after(duration_us, self._boot, host)

    def _boot(self, host: Host) -> None:
        if self._over:
            return
        if host.running and host.crash_in_effects is not None:
            host.crash()
        if not host.running:
            host.boot()
            self._reconnect([link for link in self._links if link[0] == host.name])

    def _crash_some(self, duration_us: int) -> None:
        for host in self._world.some(self._hosts, 0.4):
            self._crash(host, duration_us)

    def _crash_one(self, duration_us: int) -> None:
        self._crash(self._world.random.choice(self._hosts), duration_us)

    def _crash_primary(self, duration_us: int) -> None:
        running = [host for host in self._honest if host.running]
        if running:
            self._crash(self._by_name[self._world.random.choice(running).engine.primary], duration_us)

    def _crash_all(self, duration_us: int) -> None:
        for host in self._hosts:
            self._crash(host, duration_us)

    def _split(self, duration_us: int) -> None:
        """Cut the cluster in two."""
        left = {host.name for host in self._world.some(self._hosts, 0.5)}
        self._cut([link for link in self._links if (link[0] in left) != (link[1] in left)], duration_us)

    def _isolate(self, duration_us: int, host: Host | None = None) -> None:
        alone = (host or self._world.random.choice(self._hosts)).name
        self._cut([link for link in self._links if alone in link], duration_us)

    def _deafen(self, duration_us: int) -> None:
        """Cut some links in one direction only."""
        self._cut(self._world.some(self._links, 0.3), duration_us)

    def _cut(self, links: list[Link], duration_us: int) -> None:
        self._world.note("schedule", f"cuts {len(links)} links")
        self._network.cut.update(links)
        self._world.after(duration_us, self._mend, links)

    def _mend(self, links: list[Link]) -> None:
        self._network.cut.difference_update(links)
        self._reconnect(links)

    def _reconnect(self, links: list[Link]) -> None:
        """Tell both ends of some links that they stand again: often, not always."""
        for a, b in sorted({(min(link), max(link)) for link in links}):
            if self._world.chance(0.7):
                self._world.after(self._world.between(0, 20) * MS, self._by_name[a].connected, b)
                self._world.after(self._world.between(0, 20) * MS, self._by_name[b].connected, a)

    def _clog(self, duration_us: int) -> None:
        """Hold back what goes over some links, then let it go link by link (FoundationDB's swizzle-clogging)."""
        links = self._world.some(self._links, 0.4)
        self._world.note("schedule", f"clogs {len(links)} links")
        self._network.clogged.update(links)
        self._world.random.shuffle(links)
        half = len(links) // 2
        self._world.after(duration_us // 2, self._network.unclog, set(links[:half]))
        self._world.after(duration_us, self._network.unclog, set(links[half:]))

    def _storm(self, duration_us: int) -> None:
        self._network.weather = STORM
        self._world.after(duration_us, self._calm_down)

    def _calm_down(self) -> None:
        if not self._over:
            self._network.weather = self._plan.weather

    def _slow_disk(self, duration_us: int) -> None:
        host = self._world.random.choice(self._hosts)
        host.sync_us_max = 800 * MS
        self._world.after(duration_us, setattr, host, "sync_us_max", self._plan.sync_us_max)

    def _set_a_clock(self, duration_us: int) -> None:
        """Let a wall clock jump, and later be set right."""
        host = self._world.random.choice(self._hosts)
        host.skew_ms = self._world.between(-10_000, 10_000)
        self._world.note("schedule", f"sets the clock of {host.name} off by {host.skew_ms} ms")
        self._world.after(4 * duration_us, setattr, host, "skew_ms", 0)

    def _pause_one(self, duration_us: int) -> None:
        host = self._world.random.choice(self._hosts)
        if host.running and not host.paused:
            host.pause()
            self._world.note("schedule", f"stops {host.name}")
            self._world.after(duration_us, self._resume, host, host.life)

    def _resume(self, host: Host, life: int) -> None:
        if host.running and host.paused and host.life == life:
            host.resume()

    def _want_members(self, _: int) -> None:
        """Let the members ask for the next of the plan's validator sets."""
        self.wanted_sets = min(self.wanted_sets + 1, len(self._plan.sets) - 1)

    def _lose_log(self, duration_us: int) -> None:
        """Lose a vote log, with what it promised."""
        if not self._plan.forgetful:
            return
        host = self._by_name[self._world.random.choice(self._plan.forgetful)]
        if host.running:
            host.crash()
        host.disk.lose_log()
        self._checks.excuse(host.name)
        self._checks.seen["logs lost"] += 1
        self._world.note("schedule", f"loses the vote log of {host.name}")
        self._world.after(duration_us, self._boot, host)

    def _copy_folder(self, duration_us: int) -> None:
        """Copy a data folder, to put it back later."""
        if not self._plan.forgetful:
            return
        host = self._by_name[self._world.random.choice(self._plan.forgetful)]
        self._world.after(duration_us, self._put_back, host, host.disk.copy())

    def _put_back(self, host: Host, copy: Disk) -> None:
        if self._over:
            return
        if host.running:
            host.crash()
        host.disk = copy
        self._checks.excuse(host.name)
        self._checks.seen["folders put back"] += 1
        self._world.note("schedule", f"puts an old folder of {host.name} back")
        self._world.after(100 * MS, self._boot, host)

    def _lose_ledger(self, duration_us: int) -> None:
        """Lose a ledger, of one host in a schedule: its log stands, and so does its word."""
        host = self._world.random.choice(self._honest)
        keepers = [other for other in self._honest if other is not host and other.name not in self._plan.forgetful]
        # Beside f faulty ones, to lose the only ledger that holds a block is one fault too many: see test_scenarios.
        is_held = any(len(other.disk.ledger) >= len(host.disk.ledger) for other in keepers)
        if self._ledger_lost or not is_held or not host.disk.log_whole or host.disk.log_spent == 0:
            return
        self._ledger_lost = True
        if host.running:
            host.crash()
        host.disk.lose_ledger()
        self._checks.set_back(host.name)
        self._checks.seen["ledgers lost"] += 1
        self._world.note("schedule", f"loses the ledger of {host.name}")
        self._world.after(duration_us, self._boot, host)

    def _rest(self, duration_us: int) -> None:
        """Let the clients rest."""
        self.idle = True
        self._world.after(duration_us, setattr, self, "idle", False)
