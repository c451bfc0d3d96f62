"""Measures how many EPCIS files in some folders a hospital captures whole, and prints each refusal.

    python -m benchmarks.cluster.measure_partners_files FOLDER...

The files go to one member of a network in this process. Their goods are not on its ledger, so this measures reading,
checking and storing, not the ledger's rules. Read the refusals: only a person can tell whether each one is right.
"""

import sys
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

import trio

from node.hospital.supply_chain.epcis.document import EpcisError, read_document
from tests.support.epcis_captures import Partners

SUFFIXES = (".xml", ".json", ".jsonld")
WHOLE = "captured whole"
INVALID = "refused as invalid EPCIS"
OTHER = "refused for another reason"


async def refusals(partners: Partners, data: bytes) -> Counter[tuple[str, str]]:
    """Capture a file, and count its refusals by their code and text."""
    try:
        results = await partners.captures["west"].capture_document(read_document(data), {})
    except EpcisError as error:
        return Counter([("epcis.invalid", str(error))])
    return Counter((each["code"], each["detail"]) for each in results if each["status"] == "refused")


async def measure(partners: Partners, paths: list[Path]) -> None:
    counts = dict.fromkeys((WHOLE, INVALID, OTHER), 0)
    for path in paths:
        refused = await refusals(partners, await trio.Path(path).read_bytes())
        for (code, detail), count in refused.items():
            sys.stdout.write(f"{path}: {count} x {code}: {detail}\n")
        counts[OTHER if any(code != "epcis.invalid" for code, _ in refused) else INVALID if refused else WHOLE] += 1
    for outcome, count in counts.items():
        sys.stdout.write(f"{outcome}: {count} of {len(paths)} ({count / len(paths):.0%})\n")


def main() -> None:
    paths = sorted(path for folder in sys.argv[1:] for path in Path(folder).rglob("*") if path.suffix in SUFFIXES)
    paths = [path for path in paths if "schemas" not in path.parts]
    if not paths:
        sys.exit("Name folders that contain EPCIS files in XML or JSON.")
    with TemporaryDirectory() as folder:
        partners = Partners(Path(folder))
        try:
            partners.run(lambda: measure(partners, paths))
        finally:
            partners.close()


if __name__ == "__main__":
    main()
