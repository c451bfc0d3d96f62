"""Measures the processor time of ADT messages: python -m benchmarks.components.measure_adt 10000 100000."""

import sys
import tempfile
import time
from datetime import date
from pathlib import Path
from random import Random

import trio

from node.formats.fhir.patient_matching import Demographics
from node.settings.config import EhrSettings
from tests.support.two_ehrs import two_ehrs

MESSAGES = 150
_LETTERS = str.maketrans("0123456789", "bcdfghklmn")


def invent(random: Random, serial: int) -> Demographics:
    """The most common family name has 1.2% of the patients."""
    family = f"Na{int(10 * 3000 ** random.random())}".translate(_LETTERS)
    born = date.fromordinal(date(1930, 1, 1).toordinal() + random.randrange(33_000))
    return Demographics("Ada", family, born.isoformat(), national_id=f"N{serial}")


async def measure(size: int, folder: Path) -> None:
    random = Random(1)
    async with two_ehrs(folder) as region:
        north = region.north
        north.start(source=EhrSettings())
        north.node.patient_search.names.import_all([(f"{north.system}|{n}", invent(random, n)) for n in range(size)])
        people = {str(serial): invent(random, serial) for serial in range(size, size + MESSAGES)}
        for event in ("A01", "A08", "A03"):
            began_s = time.process_time()
            for mrn, person in people.items():
                if event != "A03":
                    north.put_patient(mrn, invent(random, 0).name, person.birth_date, person.national_id)
                await north.report(event, mrn)
            sys.stdout.write(f"{size} patients: {event} {(time.process_time() - began_s) * 1000 / MESSAGES:.1f} ms\n")


if __name__ == "__main__":
    for each in sys.argv[1:]:
        with tempfile.TemporaryDirectory() as made:
            trio.run(measure, int(each), Path(made))
