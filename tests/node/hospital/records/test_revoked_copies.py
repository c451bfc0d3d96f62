"""A copy at a second hospital is destroyed when the patient takes it back, or no longer permits it."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

import node.hospital.records.release.copies
from caretrace.protocol.access import ServeAccess
from caretrace.protocol.codec import Value
from caretrace.protocol.consent import Exclude, Period, Revoke
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.people import Delegate
from caretrace.protocol.record import DestroyedRecord, HoldRecord, RequestErasure, TakeBackCopy
from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.records.release.copies import RecordCopyError
from node.hospital.records.release.read_messages import RecordKeyRequest
from tests.support.governance_ledger import vote_out
from tests.support.hospitals import BEN, PIA, Hospitals, change_record, erasing, record_files, whole
from tests.support.json_views import audit, show_erasure, show_record
from tests.support.live_node import all_is_done
from tests.support.provisions import provision
from tests.support.record_lifecycle import RecordStory
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S


class Sharing(Hospitals):
    """Pia has let east have a copy of her record, and east has announced it."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.consent = self.share()

    def share(self, **criteria: object) -> bytes:
        sharing = provision(members=("east",), actions=("share",), purposes=("TREAT",), **criteria)
        consent = self.chain.grant(PIA, sharing)
        self.does(HoldRecord(self.record), service("east"), "east")
        return consent

    def does(self, call: Value, who: Actor = PIA, member: str = "north") -> str:
        transaction = self.chain.sign(DECLARED[type(call)].name, call, [who], member)
        (outcome,) = self.chain.order(transaction)
        return outcome.code

    @asynccontextmanager
    async def east_runs(self, retain_years: int = 0) -> AsyncIterator[None]:
        async with erasing(self.east, retain_years):
            yield

    def ends(self, how: str) -> None:
        calls = {
            "take-back": TakeBackCopy(self.record, "east"),
            "revoke": Revoke(self.consent),
            "exclude": Exclude(provision("deny", members=("east",)), False, None),
        }
        assert self.does(calls[how]) == "ok"

    def lines(self) -> list[str]:
        lines = audit(self.chain.kept, PIA.key, self.chain.kept.head.header.height)
        return [line["action"] for line in lines if line["record"]][1:]


@pytest.fixture
def sharing(tmp_path: Path) -> Iterator[Sharing]:
    made = Sharing(tmp_path)
    yield made
    made.chain.close()


@pytest.mark.parametrize("is_away", [False, True], ids=["running", "away"])
@pytest.mark.parametrize("how", ["revoke", "exclude", "take-back"])
async def test_a_copy_is_destroyed_with_a_line_and_the_record_stays(sharing: Sharing, how: str, is_away: bool) -> None:
    await whole(sharing, sharing.east)

    if is_away:
        sharing.ends(how)
    async with sharing.east_runs():
        if not is_away:
            assert len(record_files(sharing.east)) == 2
            sharing.ends(how)

    assert record_files(sharing.east) == []
    assert sharing.lines() == ["hold-record", *["take-back"] * (how == "take-back"), "destroy-record"]
    shown = show_record(sharing.chain.kept.state, sharing.record)
    assert (shown["holders"], shown["erasure"]) == (["north"], None)
    assert await sharing.south.record_fetcher.fetch_key(sharing.permit())


async def test_a_copy_that_arrives_after_a_restart_is_destroyed_when_its_consent_ends(sharing: Sharing) -> None:
    async with sharing.east_runs():
        await whole(sharing, sharing.east)
        sharing.ends("revoke")

    assert record_files(sharing.east) == []


async def test_a_copy_stays_until_the_last_consent_for_it_has_expired(sharing: Sharing) -> None:
    await whole(sharing, sharing.east)
    sharing.share(period=Period(None, sharing.chain.time_s + DAY_S))

    async with sharing.east_runs():
        sharing.ends("revoke")
    before = record_files(sharing.east)
    sharing.chain.wait(2 * DAY_S)
    sharing.chain.register(Actor("in time"))
    async with sharing.east_runs():
        pass

    assert (len(before), record_files(sharing.east)) == (2, [])


@pytest.mark.parametrize("how", ["revoke", "take-back"])
async def test_nothing_stays_of_a_copy_that_is_taken_back_while_it_is_fetched_and_it_can_be_given_again(
    sharing: Sharing, how: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(node.hospital.records.release.copies, "TURN_S", 0)
    async with sharing.east_runs():
        sharing.ends("revoke")
        sharing.does(DestroyedRecord(sharing.record), service("east"), "east")
        sharing.consent = sharing.share()
        begun = await sharing.east.record_copies.fetch(sharing.record)
        sharing.ends(how)
        await all_is_done()
        left = record_files(sharing.east)
        with pytest.raises(RecordCopyError):
            await sharing.east.record_copies.fetch(sharing.record)
        sharing.share()
        await whole(sharing, sharing.east)

    assert 0 < begun.received_bytes < begun.size_bytes
    assert (left, len(record_files(sharing.east))) == ([], 2)
    assert sharing.lines()[-2:] == ["destroy-record", "hold-record"]


@pytest.mark.parametrize("how", ["revoke", "take-back"])
async def test_a_copy_that_a_law_keeps_is_served_to_nobody_and_destroyed_afterwards(sharing: Sharing, how: str) -> None:
    await whole(sharing, sharing.east)
    access = sharing.permit()

    async with sharing.east_runs(retain_years=10):
        sharing.ends(how)
    kept = record_files(sharing.east)
    with pytest.raises(ReleaseRefusedError) as withheld:
        await sharing.east.key_release.key("south", RecordKeyRequest(access, 0))
    sharing.chain.wait(12 * 366 * DAY_S)
    sharing.chain.register(Actor("in time"))
    async with sharing.east_runs(retain_years=10):
        pass

    assert (len(kept), withheld.value.code, record_files(sharing.east)) == (2, "record.not_held", [])
    assert [line for line in sharing.lines() if line != "read"][-2:] == ["retain-record", "destroy-record"]


async def test_the_last_copy_stays_when_the_custodian_has_left(sharing: Sharing) -> None:
    await whole(sharing, sharing.east)
    vote_out(sharing.chain, "north")

    refused = sharing.does(TakeBackCopy(sharing.record, "east"))
    async with sharing.east_runs():
        assert sharing.does(Revoke(sharing.consent)) == "ok"

    assert (refused, len(record_files(sharing.east))) == ("record.original", 2)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["revoke", "take-back"])
@pytest.mark.parametrize("trouble", ["offline", "key lost", "damaged"])
async def test_a_copy_stays_shut_until_the_custodian_confirms_that_it_has_the_record(
    sharing: Sharing, how: str, trouble: str
) -> None:
    await whole(sharing, sharing.east)
    north = sharing.north
    access = sharing.permit()
    if trouble == "offline":
        sharing.east.peers.nodes = {}
    elif trouble == "key lost":
        north.data_keys.destroy(sharing.record)
    else:
        change_record(north, sharing.record, 100)

    async with sharing.east_runs():
        sharing.ends(how)
    kept = record_files(sharing.east)
    with pytest.raises(ReleaseRefusedError):
        await sharing.east.key_release.key("south", RecordKeyRequest(access, 0))
    sharing.east.peers.nodes = north.peers.nodes
    await whole(sharing, north, anew=True)
    async with sharing.east_runs():
        pass

    assert (len(kept), record_files(sharing.east)) == (2, [])
    assert await sharing.south.record_fetcher.fetch_key(access)


async def test_an_erasure_destroys_a_copy_while_the_custodian_is_offline(sharing: Sharing) -> None:
    await whole(sharing, sharing.east)
    sharing.east.peers.nodes = {}

    async with sharing.east_runs():
        assert sharing.does(RequestErasure(sharing.record)) == "ok"

    assert record_files(sharing.east) == []


def test_the_ledger_lets_no_member_serve_a_copy_that_was_taken_back(sharing: Sharing) -> None:
    access = sharing.permit()
    sharing.ends("take-back")

    assert sharing.does(ServeAccess(access), service("east"), "east") == "access.not_custodian"
    assert sharing.does(HoldRecord(sharing.record), service("east"), "east") == "ok"
    assert sharing.does(ServeAccess(access), service("east"), "east") == "ok"


def test_only_the_patient_and_a_delegate_for_consents_take_a_copy_back(sharing: Sharing) -> None:
    taking = TakeBackCopy(sharing.record, "east")

    refused = sharing.does(taking, BEN, "south")
    sharing.does(Delegate(BEN.key, ("consent",), sharing.chain.time_s + DAY_S))

    assert (refused, sharing.does(taking, BEN, "south")) == ("record.not_yours", "ok")


@pytest.mark.parametrize("has_answered", [False, True])
def test_an_erasure_after_a_take_back_is_complete_with_one_answer_of_each_holder(
    sharing: Sharing, has_answered: bool
) -> None:
    destroyed = DestroyedRecord(sharing.record)
    sharing.ends("take-back")
    calls = [(destroyed, service("east"), "east"), (RequestErasure(sharing.record), PIA, "north")]

    early = sharing.does(destroyed, service("north"))
    codes = [sharing.does(*call) for call in (calls if has_answered else calls[::-1])]
    sharing.does(destroyed, service("north"))

    assert (early, codes) == ("record.not_to_erase", ["ok", "ok"])
    assert show_erasure(sharing.chain.kept.state, sharing.record)["status"] == "complete"


def test_released_versions_know_no_return_of_a_copy() -> None:
    story = RecordStory(version=2)
    story.let("west", "share")
    story.hold("west")

    assert story.destroy("west").code == "record.not_to_erase"
