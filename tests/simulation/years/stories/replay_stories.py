"""The command behind ``scripts/replay_seed --story``: lives through stories, and tells those that break a law."""

import argparse
import math
import sys
import time

from tests.simulation.years.stories.coverage import Coverage
from tests.simulation.years.stories.planted import BUGS, planted
from tests.simulation.years.stories.telling import EVENTS, LENGTH, Step, live, shrink


def _step(text: str) -> Step:
    event, person, at, seed = text.split(":")
    return Step(event, person, at, int(seed))


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/replay_seed --story", description=__doc__)
    parser.add_argument("seed", type=int, help="the story, or the first of them")
    parser.add_argument("--count", type=int, default=1, metavar="N", help="live through N stories from there on")
    parser.add_argument("--seconds", type=float, default=math.inf, metavar="N", help="begin no story after N seconds")
    parser.add_argument("--length", type=int, default=LENGTH, metavar="N", help=f"events in a story [{LENGTH}]")
    parser.add_argument("--without", nargs="+", default=(), choices=EVENTS, metavar="EVENT", help="leave events out")
    parser.add_argument(
        "--steps", nargs="+", type=_step, metavar="STEP", help="take these steps, as a story lists them"
    )
    parser.add_argument("--bug", nargs="+", default=(), choices=BUGS, metavar="NAME", help=f"plant: {', '.join(BUGS)}")
    parser.add_argument("--no-shrink", action="store_true", help="tell a failed story whole, with all its breaches")
    parser.add_argument("--trace", action="store_true", help="print all commands, answers and logs")
    return parser.parse_args()


def _say(text: object) -> None:
    print(text, flush=True)  # noqa: T201


def _search(options: argparse.Namespace) -> int:
    """Return 0 if all laws have held, and each of them had something to decide in a search; else 1."""
    began_s, failed = time.monotonic(), []
    coverage = Coverage([each for each in EVENTS if each not in options.without])
    for seed in range(options.seed, options.seed + options.count):
        report = live(seed, options.steps, length=options.length, without=options.without)
        coverage.add(report)
        if report.breaches:
            failed.append(seed)
            if not (options.no_shrink or options.steps):
                _say(f"story {seed} has a breach of {next(iter(report.breaches))}. Shrinking it")
                report = shrink(report, next(iter(report.breaches)))
        if options.trace:
            _say("\n".join(report.trace))
        if report.breaches or options.count == 1:
            _say(f"story {seed}:\n{report}\n")
        if time.monotonic() - began_s > options.seconds:
            break
    if options.count > 1:
        _say(f"{coverage}\n{len(failed)} stories broke a law: {failed}")
    _say(f"{time.process_time():.0f} s of processor time")
    return 1 if failed or (options.count > 1 and coverage.idle_laws) else 0


def main() -> int:
    options = _options()
    with planted(options.bug):
        return _search(options)


if __name__ == "__main__":
    sys.exit(main())
