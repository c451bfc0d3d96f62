"""The command behind ``scripts/replay_seed``: one schedule with its trace, or many with their figures."""

import argparse
import os
import sys
import time
import traceback
from contextlib import nullcontext

from testnet.cluster import interrupting_on_termination
from tests.simulation.bug_search import search
from tests.simulation.orderings import MUTANTS, ORDERINGS
from tests.simulation.setting import Setting
from tests.simulation.tally import live_through_all


@interrupting_on_termination()
def main() -> int:
    """Replay what the command line asks for; 0 if nothing was violated, else 1."""
    options = _parsed()
    setting = Setting(options.engine, options.validators, options.aimed, options.real)
    if options.count == 1:
        with MUTANTS[setting.engine][options.mutant].planted() if options.mutant else nullcontext():
            return replay(setting, options.seed, quiet=options.quiet)
    seeds = range(options.seed, options.seed + options.count)
    if options.mutant:
        _, found = search((setting, options.mutant), seeds)
        told = f"found by seed {found.seed}: {found.words}" if found else f"not found by {len(seeds)} schedules"
        sys.stdout.write(told + "\n")
        return 1 if found else 0
    until_s = None if options.seconds is None else time.monotonic() + options.seconds
    tally = live_through_all(seeds, setting, jobs=options.jobs, until_s=until_s)
    sys.stdout.write(
        f"{tally.figures()}\n{len(tally.failed)} of {tally.schedules} schedules failed: {sorted(tally.failed)}\n"
    )
    return 1 if tally.failed else 0


def _parsed() -> argparse.Namespace:
    known = "; ".join(f"{engine}: {', '.join(sorted(mutants))}" for engine, mutants in MUTANTS.items())
    parser = argparse.ArgumentParser(
        prog="scripts/replay_seed", description=__doc__, epilog=f"Bugs that can be planted in {known}."
    )
    parser.add_argument("seed", type=int, help="the schedule, or the first of them")
    parser.add_argument("--count", type=int, default=1, metavar="N", help="live through N schedules from there on")
    parser.add_argument("--seconds", type=float, metavar="N", help="begin none of them after so long")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, metavar="N", help="in N processes (all cores)")
    parser.add_argument("--validators", type=int, metavar="N", help="of N validators, not of a drawn number")
    parser.add_argument("--engine", choices=sorted(ORDERINGS), default="pbft", help="the protocol (pbft)")
    parser.add_argument("--aimed", action="store_true", help="of what chance seldom brings about")
    parser.add_argument("--real", action="store_true", help="sign with Ed25519, not with the fast stand-in")
    parser.add_argument("--mutant", metavar="NAME", help="with this bug planted in the engine; they are named below")
    parser.add_argument("--quiet", action="store_true", help="print no trace of what happened")
    options = parser.parse_args()
    if options.aimed and options.engine != "pbft":
        parser.error("--aimed: only schedules of pbft can be")
    if options.mutant and options.mutant not in MUTANTS[options.engine]:
        others = [engine for engine, mutants in MUTANTS.items() if options.mutant in mutants]
        reason = f"is a bug of {others[0]}: add --engine {others[0]}" if others else "is no planted bug: see --help"
        parser.error(f"--mutant: {options.mutant!r} {reason}")
    if options.mutant:
        options.aimed |= MUTANTS[options.engine][options.mutant].aimed
    return options


def replay(setting: Setting, seed: int, *, quiet: bool) -> int:
    """Live through one schedule; print what happened and, if a property did not hold, which and where."""
    cluster = setting.cluster(seed, traced=not quiet)
    report = None
    failure = ""
    try:
        report = cluster.run()
    except AssertionError:
        failure = traceback.format_exc()
    for line in cluster.world.trace or ():
        sys.stdout.write(line + "\n")
    sys.stdout.write(f"{cluster.plan}\nliars: {', '.join(sorted(cluster.liars)) or 'none'}\n")
    if report is None:
        sys.stdout.write(failure)
        return 1
    sys.stdout.write(f"heights {report.heights}, {report.events} events, {report.virtual_s:.1f} s of virtual time\n")
    sys.stdout.write(f"seen: {dict(sorted(report.seen.items()))}\nfingerprint {report.fingerprint}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
