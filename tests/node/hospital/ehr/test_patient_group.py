"""A hospital's patient is the group of charts that it has merged. A restriction of one is a restriction of all."""

from unittest.mock import patch

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Exclude, Provision
from caretrace.protocol.emergency import OpenEmergency, SealedWords
from node.hospital.people import person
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

    async def opt_out(self, mrn=KNOWN, **more):
        return await self.north.desk("/v1/patient-files/objections", number=self.mrn(mrn), by="Carla", **more)

    async def protect(self, mrn=KNOWN, stated="Y"):
        assert await self.north.send("A08", self.north.pid(mrn), f"PD1{'|' * 12}{stated}") == "AA"

    async def freeze(self):
        chart = encode_did(self.north.chart(KNOWN))
        await self.north.desk("/v1/patient-files/freezes", patient=chart, reason="in doubt", frozen=True, by="desk")

    def mrn(self, value):
        return f"{self.north.system}|{value}"

    def is_closed(self, mrn):
        """Whether an MRN would get no chart."""
        registrar = self.north.node.registrar
        mrns = [self.mrn(mrn)]
        return registrar.protections.policy_for(mrns) != "open" or registrar.objections.find(mrns) is not None

    async def end(self, restrict, mrn):
        await restrict(self, mrn, **({"withdraw": True} if restrict is Ward.opt_out else {"stated": "N"}))


OF_AN_MRN = [Ward.opt_out, Ward.protect]
RESTRICTIONS = [Ward.block_physician, Ward.hide_topic, Ward.freeze, *OF_AN_MRN]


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


async def merge_without_charts(north, south, before=None):
    """North merges MRN 2 into MRN 1. It has admitted neither."""
    ward = Ward(north, south)
    for mrn in "123":
        north.put_patient(mrn, "Ada Berg")
    if before:
        await before(ward, "2")
    await north.merge("2", "1")
    assert (north.chart("1"), north.chart("2")) == (None, None)
    return ward


@pytest.mark.parametrize("restrict", OF_AN_MRN)
@in_region
async def test_a_survivor_without_a_chart_follows_the_later_restrictions_of_the_retired_mrn(north, south, restrict):
    ward = await merge_without_charts(north, south)
    await north.merge("1", "3")

    await restrict(ward, "2")
    assert [*map(ward.is_closed, "123")] == [True, True, True]

    await ward.end(restrict, "2")
    assert [*map(ward.is_closed, "123")] == [False, False, False]


@pytest.mark.parametrize("restrict", OF_AN_MRN)
@in_region
async def test_an_end_under_the_survivor_opens_it_and_leaves_the_retired_mrn_closed(north, south, restrict):
    ward = await merge_without_charts(north, south, before=restrict)

    await ward.end(restrict, "1")
    assert [*map(ward.is_closed, "12")] == [False, True]

    await north.unmerge("1", "2")
    assert [*map(ward.is_closed, "12")] == [False, True]

    await north.merge("2", "1")
    assert [*map(ward.is_closed, "12")] == [True, True]


@pytest.mark.parametrize("restrict", OF_AN_MRN)
@in_region
async def test_merges_in_both_directions_keep_a_restriction_until_it_ends(north, south, restrict):
    ward = await merge_without_charts(north, south, before=restrict)
    await north.merge("1", "2")
    assert [*map(ward.is_closed, "12")] == [True, True]

    await ward.end(restrict, "2")

    assert [*map(ward.is_closed, "12")] == [False, False]


@in_region
async def test_the_copies_that_an_earlier_release_has_stored_hold_until_the_merge_is_undone(north, south):
    ward = Ward(north, south)
    for mrn in "12":
        north.put_patient(mrn, "Ada Berg")
    await north.node.patient_erasure.record_objection([ward.mrn("1")], "desk", is_withdrawn=False, origin="2")
    await north.node.protections.learn([ward.mrn("1")], {"PD1-12 from 2": True})
    assert ward.is_closed("1")

    await north.unmerge("1", "2")

    assert not ward.is_closed("1")


@pytest.mark.parametrize("restrict", OF_AN_MRN)
@in_region
async def test_a_doubtful_merge_shares_a_restriction_until_the_desk_says_that_they_are_two(north, south, restrict):
    ward = Ward(north, south)
    await north.admit("1", "Ada Berg", national="X123")
    await north.admit("2", "Ada Berg", national="Y456")
    await north.merge("2", "1")
    await restrict(ward, "2")
    assert ward.is_closed("1")

    await north.decide("merge", "different")

    assert [*map(ward.is_closed, "12")] == [False, True]


@pytest.mark.parametrize("restrict", OF_AN_MRN)
@in_region
async def test_a_corrected_mrn_takes_its_restriction_along(north, south, restrict):
    ward = Ward(north, south)
    typed = {"given": "Lotte", "family": "Slip", "birth_date": "1960-01-02"}
    north.put_patient("7060", "Lotte Slip")
    await north.desk("/v1/patient-names", number=ward.mrn("7060"), **typed)
    await restrict(ward, "7060")

    await north.desk("/v1/patient-names", number=ward.mrn("7061"), replaces=ward.mrn("7060"), **typed)

    assert [ward.is_closed("7060"), ward.is_closed("7061")] == [True, True]


@in_region
async def test_a_merge_works_out_the_person_no_more_often_for_each_chart_as_the_group_grows(north):
    await north.admit(KNOWN, "Ada Berg")
    for_each_chart = []
    for charts in range(2, 6):
        await north.admit(duplicate := f"20{charts}", "Unknown Female", "")
        with patch.object(person, "_read_person", wraps=person._read_person) as read:
            await north.merge(duplicate, KNOWN)
        for_each_chart.append(read.call_count / charts)

    assert len(north.node.ehr.index.person_of(north.chart(KNOWN)).merged) == 4
    assert 0 < for_each_chart[-1] <= for_each_chart[0]
