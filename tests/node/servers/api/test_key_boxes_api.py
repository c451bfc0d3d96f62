"""Sealed keys at two hospitals: who may fetch and change them, and what survives a restore or a new key."""

import shutil
from itertools import chain as chained
from itertools import repeat
from pathlib import Path
from unittest.mock import DEFAULT, Mock

import pytest
import trio

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import encode
from caretrace.protocol.people import ChooseMember, RotateKey
from node.hospital.member.workers import CommittedBlock
from node.hospital.people import key_backups
from node.hospital.people.key_backups import KeyBackupError
from node.hospital.records.labels.patient_transfers import PatientTransferWorker
from node.hospital.vault.errors import DiskMissingError, VaultFullError
from tests.support.api_server import services_of
from tests.support.fixtures.key_boxes_api_fixtures import PAT, PIA, Hospitals, box, place
from tests.support.governance_ledger import vote_out
from tests.support.live_node import LiveChain, MemberNode, all_is_done
from tests.support.lying_node import flipped
from tests.support.signing_clients import By, letting_people_in
from tests.support.small_ledger import Actor, service

NEW = Actor("pia, with a new key")


@pytest.fixture
def hospitals(chain: LiveChain, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Hospitals:
    monkeypatch.setattr(key_backups, "PAUSE_S", 0)
    return Hospitals(chain, tmp_path)


IPHONE = "Mozilla/5.0 (iPhone; CPU iPhone OS 18_5 like Mac OS X) AppleWebKit/605.1.15 Version/18.5 Safari/604.1"
ANDROID = "Mozilla/5.0 (Linux; Android 10; K) AppleWebKit/537.36 Chrome/138.0.0.0 Mobile Safari/537.36"
WINDOWS = "Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 Chrome/138.0.0.0 Safari/537.36 Edg/138.0.0.0"


async def test_a_patient_sees_the_device_and_the_last_use_of_each_box_until_it_is_removed(
    hospitals: Hospitals, tmp_path: Path
) -> None:
    await hospitals.connect()
    path = f"/v1/people/{encode_did(PIA.key)}/key-boxes"
    boxes = [box("first"), box("second"), box("third")]
    async with letting_people_in(services_of(hospitals.nodes["north"], hospitals.chain), tmp_path / "s") as client:
        for number, agent in enumerate((IPHONE, ANDROID, "<b>curl</b>")):
            signed = hospitals.signed(boxes[: number + 1], number)
            await client.post(path, content=signed, auth=By(PIA), headers={"user-agent": agent})
        for agent in (IPHONE, WINDOWS):
            await client.post("/v1/key-box", content=place("first"), headers={"user-agent": agent})
        shown = (await client.get(path, auth=By(PIA))).json()["boxes"]
    await hospitals.keep(box("first", is_removed=True), *boxes[1:])

    assert [(each["made_on"], each["used_on"], bool(each["used_s"])) for each in shown] == [
        ("iPhone, Safari", "Windows, Edge", True),
        ("Android, Chrome", None, False),
        (None, None, False),
    ]
    assert (await hospitals.north.show(PIA.key)).uses.keys() == {place("second"), place("third")}


async def test_a_patient_signs_in_although_the_use_cannot_be_noted(
    hospitals: Hospitals, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    await hospitals.connect()
    await hospitals.keep(box("sheet"))
    monkeypatch.setattr(
        key_backups.WrappedKeyBackupStore, "record_use", Mock(side_effect=VaultFullError("the disk is full"))
    )

    assert await hospitals.north.find(place("sheet")) == b"sheet"
    assert "were not recorded: the disk is full" in caplog.text


async def test_only_the_patient_changes_boxes_and_a_place_alone_fetches_one(
    hospitals: Hospitals, tmp_path: Path
) -> None:
    await hospitals.connect()
    path = f"/v1/people/{encode_did(PIA.key)}/key-boxes"
    signed = hospitals.signed([box("sheet")])
    invalid = (b"?", hospitals.signed([], by=PAT), hospitals.signed([], by=PAT, patient=PAT), flipped(-1)(signed))
    too_many = hospitals.signed([box(str(number)) for number in range(9)])
    async with letting_people_in(services_of(hospitals.nodes["north"], hospitals.chain), tmp_path / "s") as client:
        refused = [await client.post(path, content=each, auth=By(PIA)) for each in (*invalid, too_many)]
        first, again = [(await client.post(path, content=signed, auth=By(PIA))).json() for _ in range(2)]
        stale = await client.post(path, content=hospitals.signed([box("other")]), auth=By(PIA))
        others = [await client.get(path, auth=By(PAT)), await client.post(path, content=signed, auth=By(PAT))]
        fetched = [await client.post("/v1/key-box", content=each) for each in (place("sheet"), place("other"), b"?")]

    assert [each.json()["code"] for each in refused] == [*["key_box.invalid"] * 4, "key_box.too_many"]
    assert first == again
    assert first["other_copy"] == {"member": "south", "address": "https://south.example", "confirmed": True}
    assert (stale.json()["code"], [each.status_code for each in others]) == ("key_box.changed", [403, 403])
    assert (fetched[0].content, [each.status_code for each in fetched]) == (b"sheet", [200, 404, 400])


async def test_the_old_passkey_opens_until_the_ledger_names_the_new_key(hospitals: Hospitals) -> None:
    await hospitals.connect()
    await hospitals.keep(box("old"), box("new", NEW))
    before = [await hospitals.found(name) for name in ("old", "new")]

    hospitals.chain.do("identity.rotate_key", RotateKey(NEW.sealing_key), [PIA, NEW])

    assert before == [["old", "old", "unknown"], ["not_in_force", "not_in_force", "unknown"]]
    assert await hospitals.found("old") == ["removed", "removed", "unknown"]
    assert await hospitals.found("new") == ["new", "new", "unknown"]


async def test_a_restored_hospital_gets_newer_and_missing_lists_from_the_other(
    hospitals: Hospitals, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_backups, "INVENTORY_PAGE", 1)
    await hospitals.connect()
    await hospitals.keep(box("lost sheet"))
    stored = tmp_path / "north" / "key_boxes.db"
    shutil.copy(stored, tmp_path / "backup")
    await hospitals.keep(box("lost sheet", is_removed=True), box("newest"))
    await hospitals.north.change(PAT.key, hospitals.signed([box("of pat", PAT)], by=PAT, patient=PAT))
    shutil.copy(tmp_path / "backup", stored)
    restored = await hospitals.found("newest")

    await hospitals.connect()

    assert restored == ["unknown", "newest", "unknown"]
    assert [(await hospitals.found(name))[0] for name in ("newest", "of pat", "lost sheet")] == [
        "newest",
        "of pat",
        "removed",
    ]


async def test_a_change_during_an_outage_is_not_called_copied_and_is_sent_later(hospitals: Hospitals) -> None:
    await hospitals.connect()
    await hospitals.keep(box("sheet"))
    hospitals.nodes["south"].peers.nodes = {}

    is_copied = await hospitals.keep(box("sheet"), box("passkey at south"), at="south")

    assert (is_copied, (await hospitals.found("passkey at south"))[0]) == (False, "unknown")
    assert hospitals.south.pending.keys() == {"north"}
    await hospitals.connect("south")
    assert (await hospitals.found("passkey at south"))[0] == "passkey at south"


async def test_a_restored_hospital_asks_the_other_before_it_hands_out_a_box(
    hospitals: Hospitals, tmp_path: Path
) -> None:
    await hospitals.connect()
    await hospitals.keep(box("lost sheet"))
    stored = tmp_path / "north" / "key_boxes.db"
    shutil.copy(stored, tmp_path / "backup")
    await hospitals.keep(box("lost sheet", is_removed=True))
    shutil.copy(tmp_path / "backup", stored)
    hospitals.north._once_equal.clear()  # As after a start.

    assert await hospitals.found("lost sheet") == ["removed", "removed", "unknown"]


@pytest.mark.parametrize("first", ["north", "south"])
async def test_changes_at_both_hospitals_during_an_outage_all_count(hospitals: Hospitals, first: str) -> None:
    await hospitals.connect()
    await hospitals.keep(box("lost"), box("stolen"))
    for node in hospitals.nodes.values():
        node.peers.nodes = {}
    await hospitals.keep(box("lost", is_removed=True), box("stolen"), box("at north"))
    await hospitals.keep(box("lost"), box("stolen", is_removed=True), box("at south"), at="south")

    await hospitals.connect(first)

    names = ("lost", "stolen", "at north", "at south")
    expected = ["removed", "removed", "at north", "at south"]
    assert [(await hospitals.found(name))[:2] for name in names] == [[each, each] for each in expected]
    shown = (await hospitals.north.show(PIA.key)).boxes
    assert await hospitals.keep(*shown)
    assert [hospitals.north._store.missed(PIA.key), hospitals.south._store.missed(PIA.key)] == [b"", b""]
    assert [(await hospitals.found(name))[1] for name in names] == expected


@pytest.mark.parametrize(("removed", "answer"), [(["sheet"], "removed"), ([*map(str, range(32))], "unknown")])
async def test_an_old_list_brings_no_removed_box_back(hospitals: Hospitals, removed: list[str], answer: str) -> None:
    await hospitals.connect()
    await hospitals.keep(box("sheet"))
    await hospitals.keep(box("sheet", is_removed=True))
    await hospitals.keep(*(box(name, is_removed=True) for name in removed))

    await hospitals.south.on_offer("north", encode((PIA.key, 0, hospitals.signed([box("sheet")]))))

    assert (await hospitals.found("sheet"))[1] == answer


async def test_a_hospital_cannot_replace_the_other_copy_and_a_third_gets_no_list(hospitals: Hospitals) -> None:
    await hospitals.connect()
    await hospitals.keep(box("sheet"))
    hospitals.chain.do("identity.rotate_key", RotateKey(NEW.sealing_key), [PIA, NEW])
    await hospitals.keep(box("new", NEW), by=NEW)
    of_the_thief = hospitals.signed([], 1 << 50)
    forged = hospitals.signed([], 1 << 50, by=PAT)

    for signed in (of_the_thief, forged, b""):
        await hospitals.south.on_offer("north", encode((PIA.key, 0, signed)))
    asked = [await hospitals.north.on_offer("east", encode((PIA.key, 0, each))) for each in (b"", of_the_thief)]

    assert await hospitals.found("new") == ["new", "new", "unknown"]
    assert (asked, await hospitals.north.on_inventory("east", b"")) == (
        [b"", b""],
        encode((hospitals.north.address, ())),
    )
    assert not (await hospitals.east.show(PIA.key)).is_kept_here
    with pytest.raises(KeyBackupError) as refused:
        await hospitals.east.change(PIA.key, hospitals.signed([], by=NEW))
    assert refused.value.code == "key_box.other_hospital"


async def test_pages_that_only_their_own_machine_reaches_keep_no_second_copy(hospitals: Hospitals) -> None:
    hospitals.south.address = "http://localhost:8101"

    await hospitals.connect()

    assert (await hospitals.north.show(PIA.key)).next_keeper is None


async def test_a_thief_who_uses_up_the_limit_does_not_block_the_new_key(
    hospitals: Hospitals, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_backups, "REQUESTS_PER_HOUR", 2)
    monkeypatch.setattr(key_backups, "_HOUR_MS", 1 << 60)
    await hospitals.connect()
    await hospitals.keep(box("sheet"))
    with pytest.raises(KeyBackupError) as refused:
        await hospitals.keep(box("another"))

    hospitals.chain.do("identity.rotate_key", RotateKey(NEW.sealing_key), [PIA, NEW])

    assert (refused.value.code, await hospitals.keep(box("new", NEW), by=NEW)) == ("key_box.too_often", True)


@pytest.mark.parametrize("has_left", [False, True])
async def test_boxes_follow_a_patient_to_the_hospital_that_they_choose(tmp_path: Path, has_left: bool) -> None:
    hospitals = Hospitals(chain := LiveChain(tmp_path), tmp_path)
    await hospitals.connect()
    await hospitals.keep(box("sheet"))
    if has_left:
        vote_out(chain, "north")

    chain.do("identity.choose_member", ChooseMember(None), [PIA, service("east")], "east")
    await hospitals.east.take_over(PIA.key)
    moved = await hospitals.found("sheet")
    is_copied = await hospitals.keep(box("sheet", is_removed=True), at="east")
    await hospitals.connect()

    assert (moved, is_copied) == (["sheet"] * 3, True)
    assert await hospitals.found("sheet") == ["sheet" if has_left else "removed", "removed", "removed"]
    chain.close()


@pytest.mark.parametrize("is_disk_late", [False, True])
async def test_boxes_follow_a_patient_after_a_restart_if_the_earlier_hospital_was_offline(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, is_disk_late: bool
) -> None:
    hospitals = Hospitals(chain := LiveChain(tmp_path, version=3), tmp_path)
    await hospitals.connect()
    await hospitals.keep(box("sheet"))
    choice = chain.sign("identity.choose_member", ChooseMember(None), [PIA, service("east")], "east")
    outcomes = [encode(each) for each in chain.order(choice)]

    async def run_east(*reached: str, has_block: bool = False) -> MemberNode:
        east = MemberNode("east", tmp_path / "east", chain)
        east.peers.nodes = {name: hospitals.nodes[name] for name in reached}
        newcomers = east.patient_transfers
        if has_block:
            newcomers.on_block(CommittedBlock(chain.kept.head.header, [choice], outcomes))
        elif is_disk_late:
            find = Mock(wraps=east.data_keys.get_value, side_effect=chained([DiskMissingError()], repeat(DEFAULT)))
            monkeypatch.setattr(east.data_keys, "get_value", find)
            monkeypatch.setattr(newcomers, "retry_s", 0)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(newcomers.run)
            await all_is_done()
            nursery.cancel_scope.cancel()
        return east

    await run_east(has_block=True)
    east = await run_east("north")

    assert await east.key_backups.find(place("sheet")) == b"sheet"
    assert east.data_keys.get_value(PatientTransferWorker.stored_as) == encode(())
    chain.close()
