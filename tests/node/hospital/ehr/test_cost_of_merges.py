"""A merge reads each of the person's charts a fixed number of times, however many she has."""

from contextlib import contextmanager
from unittest.mock import patch

import pytest

from node.hospital.vault.store import CustodyStore
from node.settings.config import EhrSettings
from tests.support.two_ehrs import in_region

pytestmark = pytest.mark.slow


@contextmanager
def counting_reads():
    """Rows that a thread has in memory count too, because each is decoded again."""
    reads = []
    get = CustodyStore.get
    with patch.object(CustodyStore, "get", lambda store, name: reads.append(name) or get(store, name)):
        yield reads


@in_region
async def test_each_further_chart_adds_the_same_number_of_reads_to_a_merge(north):
    north.start(source=EhrSettings())
    survivor, *duplicates = mrns = [f"{101 + each}" for each in range(9)]
    for mrn in mrns:
        await north.admit(mrn, "Ada Lane", born=f"19{mrn[1:]}-01-02")
    await north.region.settle()
    counts = []

    for duplicate in duplicates:
        with counting_reads() as reads:
            await north.merge(duplicate, survivor)
            await north.region.settle()
        counts.append(len(reads))

    assert len(north.node.ehr.index.person_of(north.chart(survivor)).merged) == 8
    assert counts[7] - counts[5] <= 1.05 * (counts[3] - counts[1]), counts
