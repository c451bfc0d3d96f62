"""Every decoder of bytes from outside, under atheris: bytes that reach new lines are changed further.

    scripts/fuzz --seconds 600
    scripts/fuzz .fuzz/crash-…    one input that was found, again

It ends with another exit code than 0 at the first input that breaks the law of ``Decoder.accepts``, or that takes more
time or memory than it may. What it has learnt, and what it has found, stays in ``.fuzz`` for the next run.
"""

import argparse
import io
import sys
from contextlib import redirect_stderr

import atheris
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from tests.support.source_tree import ROOT

# atheris prints a line for each of several hundred modules.
with redirect_stderr(io.StringIO()), atheris.instrument_imports(include=["caretrace", "storage", "consensus", "node"]):
    from tests.decoders.decoders import DECODERS, Decoder, hostile_bytes

FOLDER = ROOT / ".fuzz"
SECONDS_MAX = 2
MEMORY_MIB_MAX = 1024
SIZE_BYTES_MAX = 8192
EXAMPLES_EACH = 20


def main(arguments: list[str]) -> None:
    """Fuzz for as long as is wanted, or read one file again; never returns."""
    parser = argparse.ArgumentParser(prog="scripts/fuzz", description=__doc__)
    parser.add_argument("--seconds", type=int, default=60, help="how long")
    parser.add_argument("--seed", type=int, default=1, help="of chance")
    parser.add_argument("file", nargs="?", help="an input that was found")
    wanted = parser.parse_args(arguments)
    limits = [f"-timeout={SECONDS_MAX}", f"-rss_limit_mb={MEMORY_MIB_MAX}", f"-max_len={SIZE_BYTES_MAX}"]
    if wanted.file is None:
        FOLDER.mkdir(exist_ok=True)
        begin()
        # Seeds are kept though they reach no new line: which type a byte is of is decided in C, which is not watched.
        limits += [f"-max_total_time={wanted.seconds}", f"-seed={wanted.seed}", "-keep_seed=1", "-verbosity=0"]
        limits += ["-print_final_stats=1", f"-artifact_prefix={FOLDER}/"]
    atheris.Setup([sys.argv[0], *limits, wanted.file or str(FOLDER)], try_one)
    atheris.Fuzz()


def try_one(data: bytes) -> None:
    """Give the bytes to the decoder that the first of them names."""
    if data:
        decoder = DECODERS[data[0] % len(DECODERS)]
        try:
            decoder.accepts(data[1:])
        except Exception:
            sys.stderr.write(f"{decoder} does not keep the law, given {data[1:].hex()}\n")
            raise


def begin() -> None:
    """Write what each decoder accepts, or nearly, for chance to begin with."""
    for number, decoder in enumerate(DECODERS):
        for index, data in enumerate(examples(decoder)):
            (FOLDER / f"{number}-{index}").write_bytes(bytes([number]) + data)


def examples(decoder: Decoder) -> list[bytes]:
    """Some bytes made for a decoder, the same in each run."""
    found: list[bytes] = []

    @settings(
        max_examples=EXAMPLES_EACH,
        phases=[Phase.generate],
        database=None,
        deadline=None,
        derandomize=True,
        suppress_health_check=list(HealthCheck),
    )
    @given(st.just(decoder).flatmap(hostile_bytes))
    def collect(data: bytes) -> None:
        found.append(data)

    collect()
    return found


if __name__ == "__main__":
    main(sys.argv[1:])
