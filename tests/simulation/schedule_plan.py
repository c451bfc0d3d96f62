"""What a schedule is made of, drawn from its seed: few kinds of faults each, so that these meet each other often."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from caretrace.protocol.block import VALIDATORS_MIN
from tests.simulation.virtual_network import CALM, Weather
from tests.simulation.virtual_world import MS, SECOND, World

COUNTS = (4, 4, 4, 4, 4, 4, 5, 5, 6, 6, 7)
# The soak's; a schedule of ten costs as much as six of four.
COUNTS_LARGE = (*COUNTS, 10)

WEATHERS = (
    CALM,
    Weather(delay_us_min=10 * MS, delay_us_max=50 * MS, straggle=0.01),
    Weather(delay_us_min=1 * MS, delay_us_max=30 * MS, straggle=0.03, loss=0.05, repeat=0.05),
    Weather(delay_us_min=1 * MS, delay_us_max=200 * MS, straggle=0.02, loss=0.15, repeat=0.1),
    Weather(delay_us_min=20 * MS, delay_us_max=600 * MS, loss=0.05),
)
STORM = Weather(delay_us_min=1 * MS, delay_us_max=400 * MS, loss=0.4, repeat=0.1)
# After the faults nothing is lost, but a link may be slower than the shortest timeout: only back-off gets through.
# Such a calm costs ten times the events of a fast one, so few schedules have it.
SLOW = Weather(delay_us_min=350 * MS, delay_us_max=700 * MS)
CALM_WEATHERS = (*(CALM,) * 5, *(WEATHERS[1],) * 4, *(Weather(delay_us_min=1 * MS, delay_us_max=300 * MS),) * 2, SLOW)

CRASHES = ("one", "primary", "all", "some")
CABLES = ("split", "isolate", "deafen", "clog", "storm")
MACHINES = ("disk", "clock", "pause", "rest")
DAMAGES = ("lose log", "lose ledger", "put back")
STRIKES = ("starve", "starve", "starve", "starve", "isolate", "split", "deafen", "some")

# Not among those that are drawn: one more there would move what every seed means.
AIMED_TRICKS = frozenset({"bare views", "one stray block"})


@dataclass(frozen=True)
class Plan:
    """What a schedule is made of.

    Attributes:
        hosts: how many nodes there are; they are named h0 and so on.
        sets: who validates: at first, and whom the members may let validate later.
        liars: who lies, with which ``tricks``.
        forgetful: who may lose its vote log or be set back to an older copy of its folder. With the liars these are no
            more than any of the sets tolerates.
        strike: what happens, with the chance ``spite``, when a block was committed by one host only.
        rivals: who alone knows of a block that is prepared, and who alone commits a later one (``rival_blocks``).
        untold: whom no client tells anything, so that only others know of work.
    """

    hosts: int
    sets: tuple[tuple[str, ...], ...]
    liars: tuple[str, ...]
    forgetful: tuple[str, ...]
    tricks: frozenset[str]
    weather: Weather
    calm: Weather
    rotation_blocks: int
    inline: float
    skew_ms_max: int
    sync_us_max: int
    submit_ms: int
    faults_us: int
    fault_every_ms: int
    kinds: tuple[str, ...]
    strike: str
    spite: float
    rivals: tuple[str, str] | None = None
    untold: tuple[str, ...] = ()


def draw_plan(
    world: World,
    tricks: Sequence[str],
    faults_tolerated: Callable[[int], int],
    count: int | None = None,
) -> Plan:
    """Draw a plan; half of the schedules have as many liars as are tolerated."""
    pick = world.random.choice
    sample = world.random.sample
    between = world.between
    sets = _draw_sets(world, count or pick(COUNTS))
    tolerated = min(faults_tolerated(len(names)) for names in sets)
    names = sorted(set().union(*sets))
    faulty = sample(sets[0], tolerated) if tolerated <= len(sets[0]) else []
    lying = len(faulty) if tricks and world.chance(0.5) else 0
    kinds = (*sample(CRASHES, between(0, 1)), *sample(CABLES, between(0, 2)), *sample(MACHINES, between(0, 2)))
    kinds += ("members",) * (len(sets) > 1) + tuple(sample(DAMAGES, 2) if world.chance(0.3) else ())
    return Plan(
        hosts=len(names),
        sets=sets,
        liars=tuple(faulty[:lying]),
        forgetful=tuple(faulty[lying:]),
        tricks=frozenset(sample(tricks, between(2, 7)) if tricks else ()),
        weather=pick(WEATHERS),
        calm=pick(CALM_WEATHERS),
        rotation_blocks=pick([0, 2, 64]),
        inline=pick([0.0, 0.5, 1.0]),
        skew_ms_max=pick([0, 0, 100, 10_000]),
        sync_us_max=pick([1, 1, 5, 50]) * MS,
        submit_ms=pick([30, 60, 200]),
        faults_us=between(2, 7) * SECOND,
        fault_every_ms=pick([300, 800, 2_000, 8_000]),
        kinds=kinds or ("one", "rest"),
        strike=pick(STRIKES),
        spite=pick([0.0, 0.15, 0.5]),
    )


def aim(world: World, plan: Plan, faults_tolerated: Callable[[int], int]) -> Plan:
    """Make a plan one of what chance seldom brings about, with little else that might prevent it."""
    names = plan.sets[0]
    keeper, committer, liar = world.random.sample(names, 3)
    aimed = replace(plan, hosts=len(names), sets=(names,), forgetful=(), spite=0.0)
    if world.chance(0.2):
        # Who has just started may be told another block than the one that it voted for.
        tricks = frozenset({"equivocate"})
        return replace(aimed, liars=(liar,), tricks=tricks, kinds=("all",), fault_every_ms=300, rotation_blocks=2)
    liars = (liar,) if world.chance(0.5) else ()
    told = [name for name in names if name not in liars][: faults_tolerated(len(names)) + 1]
    untold = tuple(name for name in names if name not in told) if world.chance(0.3) else ()
    if untold:
        # A primary that knows of no work costs a view: if each second block has another one, it takes too long.
        aimed = replace(aimed, calm=CALM, rotation_blocks=0)
    return replace(
        aimed,
        liars=liars,
        tricks=AIMED_TRICKS,
        faults_us=world.between(15, 25) * SECOND,
        fault_every_ms=8_000,
        rivals=(keeper, committer),
        untold=untold,
    )


def name_of(index: int) -> str:
    return f"h{index}"


def _draw_sets(world: World, count: int) -> tuple[tuple[str, ...], ...]:
    """Draw who validates, and for some schedules up to three later sets: one member more or less each time."""
    sets = [tuple(map(name_of, range(count)))]
    if world.chance(0.3):
        spare = name_of(count)
        for _ in range(world.between(1, 3)):
            names = set(sets[-1])
            if spare not in names and (len(names) == VALIDATORS_MIN or world.chance(0.5)):
                names.add(spare)
            elif len(names) > VALIDATORS_MIN:
                names.remove(world.random.choice(sorted(names)))
            sets.append(tuple(sorted(names, key=lambda name: int(name[1:]))))
    return tuple(sets)
