"""A hospital's patient is the group of charts that it has merged. A restriction of one is a restriction of all."""

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Exclude, Provision
from caretrace.protocol.emergency import OpenEmergency, SealedWords
from node.ledger.contracts.entries import PEOPLE
from tests.support.small_ledger import Actor
from tests.support.two_ehrs import ELI, in_region

pytestmark = pytest.mark.slow

NORA = Actor("nora")
OLA = Actor("ola")
READERS = (NORA, OLA, ELI)
KNOWN, UNKNOWN, NAMESAKE = "101", "102", "103"
OPEN = {(reader.key, label): "" for reader in READERS for label in ("", "HIV")}


class Ward:
    """North has Ada, an unidentified woman, and a namesake. Nora and Ola treat them, and Eli has broken the glass."""

    def __init__(self, north, south):
        self.north = north
        self.south = south
        self.chain = north.region.chain
        self.records = {}

    async def admit(self):
        north = self.north
        for physician in (NORA, OLA):
            self.chain.enrol(physician, "north")
        north.start(discovery_partners=("south",))
        self.account = await self.south.register_with_key("901", "Ada Berg")
        await north.admit(KNOWN, "Ada Berg", national="X123")
        await north.admit(UNKNOWN, "Unknown Female", "")
        await north.admit(NAMESAKE, "Ada Berg", "1971-05-06", national="Y456")
        await north.region.settle()
        assert self.account.key in north.node.ehr.index.person_of(north.chart(KNOWN)).possible
        for mrn in (KNOWN, UNKNOWN, NAMESAKE):
            chart = north.chart(mrn)
            for label in ("", "HIV"):
                await north.add_record(chart, "laboratory", *filter(None, [label]))
                self.records[mrn, label] = PEOPLE.get(self.chain.ledger.state, chart).newest_record
            emergency = OpenEmergency(chart, "OVRER", (), (SealedWords(bytes(32), bytes(560)),))
            assert self.chain.do("access.emergency", emergency, [ELI], "south").code == "ok"
        return self

    async def refusals(self, mrn):
        """The code with which each reader is refused each record of a chart."""
        await self.north.region.settle()
        policies = self.north.node.release_policies.for_request()
        state = self.chain.ledger.state
        codes = {}
        for reader in READERS:
            rights = policies.rights_of(reader.key, self.north.chart(mrn)).on_ledger
            for label in ("", "HIV"):
                policy = policies.of_record(self.records[mrn, label], None)
                codes[reader.key, label] = policy.for_search(state, reader.key, rights, self.chain.time_s)
        return codes

    async def refused(self, mrn):
        return {read for read, code in (await self.refusals(mrn)).items() if code}

    async def block_physician(self):
        exclusion = Exclude(Provision(effect="deny", practitioners=(NORA.key,)), False)
        assert self.chain.do("consent.exclude", exclusion, [self.account], "south").code == "ok"

    async def hide_topic(self):
        await self.south.keep_private(self.account)


RESTRICTIONS = [Ward.block_physician, Ward.hide_topic]


@pytest.mark.parametrize("restrict", RESTRICTIONS)
@pytest.mark.parametrize("comes_first", [True, False], ids=["before the merge", "during the merge"])
@pytest.mark.parametrize("survivor", [KNOWN, UNKNOWN])
@in_region
async def test_merged_charts_refuse_alike_and_undoing_the_merge_restores_both(
    north, south, restrict, comes_first, survivor
):
    ward = await Ward(north, south).admit()
    (duplicate,) = {KNOWN, UNKNOWN} - {survivor}
    if comes_first:
        await restrict(ward)
        assert await ward.refusals(UNKNOWN) == OPEN

    await north.merge(duplicate, survivor)
    if not comes_first:
        await restrict(ward)

    refused = await ward.refused(KNOWN)
    assert refused
    assert await ward.refusals(UNKNOWN) == await ward.refusals(KNOWN)
    assert await ward.refusals(NAMESAKE) == OPEN

    await north.unmerge(survivor, duplicate)

    assert (await ward.refused(KNOWN), await ward.refusals(UNKNOWN)) == (refused, OPEN)


@in_region
async def test_the_operator_separates_a_stranger_from_all_merged_charts_at_once(north, south):
    ward = await Ward(north, south).admit()
    await ward.block_physician()
    await north.merge(UNKNOWN, KNOWN)
    patient, stranger = map(encode_did, (north.chart(UNKNOWN), ward.account.key))
    listed = await north.desk(f"/v1/patient-files/other-files?patient={patient}")
    assert stranger in [each["patient"] for each in listed["files"]]

    await north.desk("/v1/patient-files/separations", patient=patient, other=stranger, reason="checked", by="desk")

    assert [await ward.refusals(KNOWN), await ward.refusals(UNKNOWN)] == [OPEN, OPEN]
