"""An objection to a file without a key outlasts the disk, and so does its withdrawal."""

from collections.abc import Iterator
from itertools import permutations
from pathlib import Path

import pytest

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.consent import Grant
from caretrace.protocol.emergency import OpenEmergency, SealedWords
from caretrace.protocol.people import FinishRecovery
from caretrace.protocol.transaction import derived_id
from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.people.unclaimed import RegistrationOptOut
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.release.read_messages import RecordKeyRequest
from node.hospital.vault.tombstones import FILE
from node.ledger.contracts.entries import PEOPLE
from node.ledger.views.access import PractitionerChartRights
from tests.support.fixtures.unclaimed_charts_api_fixtures import BEN, FILES, NEW, NUMBER, Town
from tests.support.hospitals import content_of
from tests.support.provisions import provision
from tests.support.small_ledger import Actor


class Objector(Town):
    async def with_record(self) -> None:
        self.did = await self.register()
        about = RecordMetadata(patient=self.did, categories=("allergy",))
        self.record = (await self.north.uploads.upload(content_of(b"Nuts"), about)).record
        emergency = OpenEmergency(self.did, "OVRER", (), (SealedWords(bytes(32), bytes(560)),))
        self.case = derived_id(self.chain.do("access.emergency", emergency, [BEN], "south").id)

    async def object(self, *, withdraw: bool = False) -> dict:
        return await self.desk(f"{FILES}/objections", json={"number": "4712", "by": "Carla", "withdraw": withdraw})

    async def read(self, purpose: str = "ETREAT", who: Actor = BEN, at: str = "south") -> str:
        request = RequestAccess(self.record, purpose, self.case if purpose == "ETREAT" else None)
        try:
            await self.north.key_release.key(
                at, RecordKeyRequest(derived_id(self.chain.do("access.request", request, [who], at).id), 0)
            )
        except ReleaseRefusedError as error:
            return error.code
        return "served"

    def restore(self, *objections: RegistrationOptOut) -> None:
        """North starts with the objections of a backup, and without any tombstone."""
        rows = self.north.data_keys.rows("objection")
        for name, _ in [*rows.items()]:
            rows.remove(name)
        for each in objections:
            self.north.registrar.objections.add(each)
        (self.folder / "north" / FILE).unlink()
        (self.folder / "north" / "restored").write_text("a backup")
        self.north = self.start("north")

    async def ask_the_others(self) -> None:
        for follower in (self.north.patient_erasure, self.north.patient_erasure.exchange, self.north.patient_erasure):
            await follower.step()


@pytest.fixture
def town(tmp_path: Path) -> Iterator[Objector]:
    made = Objector(tmp_path)
    yield made
    made.chain.close()


async def test_an_objection_from_after_the_last_backup_keeps_the_file_closed(town: Objector) -> None:
    await town.with_record()
    assert (await town.object())["kept_by"] == ["south"]
    before = town.north.registrar.objections.all()
    town.restore()

    assert await town.read() == "vault.unreachable"
    await town.ask_the_others()

    assert (await town.read(), town.north.registrar.objections.all()) == ("record.not_released", before)


async def test_a_withdrawal_from_after_the_last_backup_opens_it(town: Objector) -> None:
    await town.with_record()
    await town.object()
    backed_up = town.north.registrar.objections.all()
    town.chain.time_ms -= 60_000
    await town.object(withdraw=True)
    town.chain.time_ms += 60_000
    town.restore(*backed_up)

    await town.ask_the_others()

    assert await town.read() == "served"


async def test_an_objection_that_an_earlier_release_has_noted_goes_to_the_other_members(town: Objector) -> None:
    await town.with_record()
    town.north.registrar.objections.add(RegistrationOptOut(NUMBER, ChangeAttribution(5, "Carla", "")))
    await town.north.patient_erasure.step()
    town.restore()

    await town.ask_the_others()

    assert await town.read() == "record.not_released"


@pytest.mark.parametrize("order", [*permutations(range(3))])
def test_the_order_in_which_tombstones_return_does_not_matter(town: Objector, order: tuple[int, ...]) -> None:
    first, withdrawal, again = told = [
        RegistrationOptOut(NUMBER, ChangeAttribution(time_ms, "Carla", "")) for time_ms in (1, 2, 3)
    ]
    for count in (1, 2, 3):
        known = [told[place] for place in order[:count]]
        ends = [withdrawal] if withdrawal in known else []
        town.north.registrar.objections.merge([each for each in known if each in (first, again)], ends)

    assert town.north.registrar.objections.all() == [again]


async def test_after_the_claim_only_the_objector_reads_and_those_whom_she_lets_in(town: Objector) -> None:
    await town.with_record()
    await town.object()
    await town.check(town.did, NEW)
    assert await town.sign(FinishRecovery(town.did, NEW.sealing_key), NEW, "north") == "ok"
    town.chain.do("consent.grant", Grant(provision(practitioners=(BEN.key,), purposes=("TREAT",)), None), [NEW])

    reads = [await town.read("PATRQT", NEW, "north"), await town.read("TREAT"), await town.read()]

    assert reads == ["served", "served", "record.not_released"]
    assert await town.north.ehr.pulls.why_unsynced(town.did) == "not_copied"
    assert await town.north.registrar.has_objected(town.did)


async def test_reads_searches_and_copies_of_a_claimed_file_need_a_consent_from_after_the_objection(
    town: Objector,
) -> None:
    await town.with_record()
    await town.check(town.did, NEW)
    assert await town.sign(FinishRecovery(town.did, NEW.sealing_key), NEW, "north") == "ok"
    chain = town.chain
    everything = provision(members=("south",), actions=("read", "share"), purposes=("TREAT",))

    async def ways_out() -> list[str]:
        state = chain.kept.state
        clearance = (await town.north.key_release.opener.find(town.record)).policy
        treatment = PractitionerChartRights(state, BEN.key, PEOPLE.get(state, BEN.key), town.did, chain.time_ms)
        codes = [
            clearance.for_search(state, BEN.key, treatment, chain.time_s),
            clearance.for_copy(state, "south", chain.time_s),
        ]
        return [*(each or "served" for each in codes), await town.read("TREAT")]

    chain.grant(NEW, everything)
    chain.time_ms += 1000
    await town.object()
    assert await ways_out() == ["registration.objected", "record.not_released", "record.not_released"]

    chain.grant(NEW, everything)
    assert await ways_out() == ["served"] * 3
