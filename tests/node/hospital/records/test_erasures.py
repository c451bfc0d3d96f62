import errno
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from caretrace.protocol.erasure_certificate import Holder
from caretrace.protocol.record import RequestErasure, RetainRecord
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.store.erasure import RecordErasureWorker, has_member_confirmed_destruction
from node.hospital.vault.errors import DiskMissingError, VaultUnreachableError
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_state import load_holders
from tests.support.full_disk import refusing_writes
from tests.support.governance_ledger import merge
from tests.support.hospitals import PIA, Hospitals, content_of, copied, erasures_of
from tests.support.live_node import MemberNode, all_is_done
from tests.support.small_ledger import Actor, service
from tests.support.snapshot_imports import drop_old_blocks
from tests.support.store_damage import files_with, key_of
from tests.support.story import DAY_S


def erasures(hospitals: Hospitals, node: MemberNode, retain_years: int = 0) -> RecordErasureWorker:
    return erasures_of(node, retain_years)


async def settled(part: RecordErasureWorker) -> None:
    """Let a node do what the ledger asks of it."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(part.run)
        await all_is_done()
        nursery.cancel_scope.cancel()


def ask(hospitals: Hospitals) -> None:
    (outcome,) = hospitals.chain.order(
        hospitals.chain.sign("record.request_erasure", RequestErasure(hospitals.record), [PIA])
    )
    assert outcome.code == "ok"


def holder(hospitals: Hospitals) -> Holder:
    entry = RECORDS.get(hospitals.chain.kept.state, hospitals.record)
    assert entry is not None
    (found,) = load_holders(hospitals.chain.kept.state, hospitals.record, entry).holders
    return found


@pytest.fixture
def hospitals(tmp_path: Path) -> Iterator[Hospitals]:
    made = Hospitals(tmp_path)
    trio.run(settle_deposits, made)
    yield made
    made.chain.close()


async def settle_deposits(made: Hospitals) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(made.north.uploads.registrations.run)
        await all_is_done()
        nursery.cancel_scope.cancel()


def contents_and_keys(hospitals: Hospitals) -> list[str]:
    """What north has, apart from the keyed digests by which it recognises an erased record, and their key."""
    return [each for each in hospitals.north.files() if not each.startswith(("datakeys/known-", "datakeys/names.key"))]


async def test_what_the_patient_wants_erased_goes_with_its_key_and_the_ledger_says_so(hospitals: Hospitals) -> None:
    north = erasures(hospitals, hospitals.north)
    await settled(north)
    before = hospitals.north.files()

    ask(hospitals)
    await settled(north)

    assert len(before) == 2
    assert contents_and_keys(hospitals) == []
    assert holder(hospitals).destroyed_ms is not None


async def test_after_an_erasure_no_file_of_the_home_has_the_key_that_opens_the_records_key(
    hospitals: Hospitals,
) -> None:
    north = hospitals.north
    key = key_of(north.store.place, hospitals.record.hex())
    before = files_with(north.folder, key)

    ask(hospitals)
    await settled(erasures(hospitals, north))

    assert (before, files_with(north.folder, key)) == ([north.store.place.key_file], [])


@pytest.mark.parametrize("missing", ["vault", "datakeys", "vault/store/store.db"])
@pytest.mark.parametrize("retain_years", [0, 10])
async def test_nothing_is_erased_or_signed_while_a_disk_is_missing(
    hospitals: Hospitals, missing: str, retain_years: int
) -> None:
    north = hospitals.north
    part = erasures(hospitals, north, retain_years)
    before = north.files()
    await part.step()
    away = (north.folder / missing).rename(north.folder / "away")
    ask(hospitals)

    with pytest.raises(DiskMissingError):
        await part.work([b""])
    told = holder(hospitals)
    away.rename(north.folder / missing)
    still_there = north.files()
    await settled(part)

    assert (told.destroyed_ms, told.basis, still_there) == (None, None, before)
    assert (holder(hospitals).destroyed_ms is None) == bool(retain_years)


async def test_what_a_law_keeps_is_kept_for_its_years_and_then_destroyed(hospitals: Hospitals) -> None:
    north = erasures(hospitals, hospitals.north, retain_years=10)
    ask(hospitals)

    await settled(north)
    kept = holder(hospitals)
    still_there = contents_and_keys(hospitals)
    hospitals.chain.wait(12 * 366 * DAY_S)
    hospitals.chain.register(Actor("in time"))
    await settled(north)

    assert (kept.basis, kept.destroyed_ms, len(still_there)) == ("legal-obligation", None, 2)
    assert kept.until_s == 2_114_380_799  # The record is of 2026: until the end of 2036
    assert contents_and_keys(hospitals) == []
    assert holder(hospitals).destroyed_ms is not None


@pytest.mark.parametrize(("retain_years", "is_named"), [(0, False), (10, True)])
async def test_a_missing_ciphertext_that_waits_for_its_erasure_is_damage_only_if_a_law_keeps_it(
    hospitals: Hospitals, retain_years: int, is_named: bool
) -> None:
    north = hospitals.north
    ask(hospitals)
    if retain_years:
        await settled(erasures(hospitals, north, retain_years))

    north.vault.remove(north.data_keys.get(hospitals.record).blob)

    assert bool(north.vault_verifier.run(lambda _done, _of: None).damaged) == is_named


async def test_what_the_operator_said_before_stands_against_the_settings(hospitals: Hospitals) -> None:
    chain = hospitals.chain
    said = RetainRecord(hospitals.record, "legal-claims", chain.time_s + 30 * DAY_S)
    chain.do("record.retained", said, [service("north")])
    ask(hospitals)

    await settled(erasures(hospitals, hospitals.north))

    assert len(hospitals.north.files()) == 2
    assert holder(hospitals).basis == "legal-claims"


@pytest.mark.parametrize("copy", ["of a backup", "of the disk", "of the disk, beside a snapshot"])
async def test_a_key_that_comes_back_with_an_old_copy_of_the_store_is_destroyed_at_the_next_start(
    hospitals: Hospitals, tmp_path: Path, copy: str
) -> None:
    north = hospitals.north
    chain = hospitals.chain
    if copy != "of a backup":
        await north.stale_keys.step()
    shutil.copytree(north.folder, tmp_path / "copy")
    ask(hospitals)
    await settled(erasures(hospitals, north))
    if "snapshot" in copy:
        chain.register(Actor("later"))
        drop_old_blocks(chain.kept)
    restored = MemberNode("north", tmp_path / "copy", chain)
    before = restored.files()

    await restored.stale_keys.step()

    assert (len(before), restored.files()) == (2, [])


async def test_a_usual_start_does_not_list_all_keys(hospitals: Hospitals, monkeypatch: pytest.MonkeyPatch) -> None:
    north = hospitals.north
    listings = []
    monkeypatch.setattr(north.data_keys, "records", lambda: listings.append(1) or ())

    for _ in range(2):
        await north.stale_keys.step()
        hospitals.chain.register(Actor(f"later {len(listings)} {hospitals.chain.kept.head.height}"))

    assert listings == [1]


async def test_an_answer_that_did_not_land_is_given_again(hospitals: Hospitals) -> None:
    chain = hospitals.chain
    north = erasures(hospitals, hospitals.north)
    ask(hospitals)
    chain.is_holding = True
    await settled(north)
    chain.held.clear()
    chain.is_holding = False

    await settled(north)
    too_soon = holder(hospitals).destroyed_ms
    chain.wait(120)
    await settled(north)

    assert too_soon is None
    assert holder(hospitals).destroyed_ms is not None


async def test_a_key_that_cannot_be_overwritten_is_not_reported_as_destroyed(hospitals: Hospitals) -> None:
    north = hospitals.north
    part = erasures(hospitals, hospitals.north)
    key = key_of(north.store.place, hospitals.record.hex())
    ask(hospitals)

    with refusing_writes(north.folder / "datakeys"), pytest.raises(VaultUnreachableError):
        await part.step()
    too_soon = holder(hospitals).destroyed_ms
    await part.step()

    assert (too_soon, files_with(north.folder, key)) == (None, [])
    assert holder(hospitals).destroyed_ms is not None


async def test_the_key_is_destroyed_although_a_large_ciphertext_cannot_be_removed(
    hospitals: Hospitals, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_path: Path, **_options: bool) -> None:
        raise OSError(errno.EROFS, "Read-only file system")

    ask(hospitals)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "unlink", refuse)
        await erasures(hospitals, hospitals.north).step()

    assert holder(hospitals).destroyed_ms is not None
    assert list(hospitals.north.data_keys.records()) == []


async def test_a_record_counts_as_destroyed_only_at_a_member_that_held_it(hospitals: Hospitals) -> None:
    ask(hospitals)
    await settled(erasures(hospitals, hospitals.north))
    state = hospitals.chain.kept.state

    assert has_member_confirmed_destruction(state, "north", hospitals.record)
    assert not has_member_confirmed_destruction(state, "south", hospitals.record)
    assert not has_member_confirmed_destruction(state, "north", bytes(32)), (
        "a record whose registration is still pending"
    )


@pytest.mark.parametrize(
    ("retain_years", "until_s"),
    [pytest.param(0, None, id="no law"), pytest.param(10, 2_145_916_799, id="until the end of 2037")],
)
async def test_an_undated_record_of_this_year_is_retained_only_by_a_law_and_from_its_registration(
    hospitals: Hospitals, retain_years: int, until_s: int | None
) -> None:
    about = RecordMetadata(patient=PIA.key, categories=("note",))
    hospitals.record = (await hospitals.north.uploads.upload(content_of(b"undated"), about)).record
    await settle_deposits(hospitals)

    ask(hospitals)
    await settled(erasures(hospitals, hospitals.north, retain_years))

    assert holder(hospitals).until_s == until_s
    assert hospitals.north.data_keys.has(hospitals.record) == bool(retain_years)


async def test_a_retained_record_outlasts_a_restart_without_the_setting(hospitals: Hospitals) -> None:
    ask(hospitals)
    await settled(erasures(hospitals, hospitals.north, retain_years=10))

    await settled(erasures(hospitals, hospitals.north))

    assert hospitals.north.data_keys.has(hospitals.record)
    assert holder(hospitals).destroyed_ms is None


async def test_a_successors_copy_does_not_count_as_destroyed_with_its_predecessors_record(hospitals: Hospitals) -> None:
    await copied(hospitals, hospitals.east)
    ask(hospitals)
    await settled(erasures(hospitals, hospitals.north))

    merge(hospitals.chain, "north", "east")

    assert not has_member_confirmed_destruction(hospitals.chain.kept.state, "east", hospitals.record)
