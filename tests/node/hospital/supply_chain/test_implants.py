"""Implants: south and west are hospitals that put devices in, north makes them, east oversees."""

from collections.abc import Iterator
from datetime import date
from pathlib import Path
from typing import Any

import pytest

from caretrace.keys.did import encode_did
from caretrace.operations.goods import Implant, TakeBack
from caretrace.protocol.codec import encode
from caretrace.protocol.product import lot_id
from caretrace.protocol.versions import RELEASED
from node.hospital.supply_chain import implant_sharing
from node.hospital.supply_chain.implant_sharing import IMPLANTS_SERVICE, NOTES_SERVICE, OPENINGS
from node.hospital.supply_chain.stock import Pack, SupplyChainError
from node.servers.api.recipient_operations import record_or_submit
from tests.support.api_server import until
from tests.support.json_views import as_json, audit
from tests.support.product_ledger import GTIN, LOT
from tests.support.provisions import provision
from tests.support.small_ledger import Actor
from tests.support.trading_members import Traders, implant, implant_by_lot, packs, unconfirm

SERIALS = [f"{number:04}" for number in range(40)]
PIA = Actor("pia")
QUINN = Actor("quinn")


class Hospitals(Traders):
    def let(self, patient: Actor, member: str, **criteria: Any) -> bytes:
        """The patient lets a hospital know which devices they have."""
        asked = {"members": (member,), "actions": ("share",), "purposes": ("PATSFTY",)}
        return self.chain.grant(patient, provision(**asked | criteria))

    async def supplied(self) -> None:
        await self.commission(SERIALS)
        await self.deliver("north", "south", packs(SERIALS[:10]), [])
        await self.deliver("north", "west", packs(SERIALS[10:20]), [])

    def recalled(self) -> dict[str, list[str | None]]:
        """Whose implants are recalled, by the members that are told so."""
        found = {name: as_json(house.implants.listed(recalled=True)) for name, house in self.houses.items()}
        return {name: [line["patient"] for line in lines] for name, lines in found.items() if lines}


@pytest.fixture
def hospitals(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Hospitals]:
    hospitals = Hospitals(tmp_path, version=getattr(request, "param", RELEASED))
    hospitals.chain.register(PIA)
    hospitals.chain.register(QUINN)
    yield hospitals
    hospitals.close()


def device(number: int) -> Pack:
    return Pack(GTIN, SERIALS[number], LOT)


def refusal(error: pytest.ExceptionInfo[SupplyChainError]) -> str:
    return error.value.code


def saying(answer: bytes) -> Any:
    async def say(_peer: str, _payload: bytes) -> bytes:
        return answer

    return say


def test_a_recall_is_told_to_the_hospitals_whose_patients_have_the_device_and_to_no_other(
    hospitals: Hospitals, caplog: pytest.LogCaptureFixture
) -> None:
    north, south, west = (hospitals.houses[name] for name in ("north", "south", "west"))
    hospitals.let(PIA, "south")
    hospitals.let(QUINN, "west")

    async def story() -> None:
        await hospitals.supplied()
        await hospitals.settled(implant(south, device(0), PIA.key))
        await hospitals.settled(implant(west, device(10), QUINN.key))
        await hospitals.settled(implant(west, device(11), QUINN.key))
        assert hospitals.recalled() == {}
        await north.dispensing.recall(GTIN, LOT, [device(0), device(11), device(30)], 1)

    hospitals.run(story)

    assert hospitals.recalled() == {"south": [encode_did(PIA.key)], "west": [encode_did(QUINN.key)]}
    assert [line["serial"] for line in as_json(west.implants.listed(recalled=True))] == [SERIALS[11]]
    assert [house.implants.count_recalled() for house in (north, south, west)] == [0, 1, 1]
    assert as_json(west.implants.listed(PIA.key)) == []
    assert encode_did(PIA.key) not in caplog.text


@pytest.mark.parametrize("member", ["south", "east"], ids=["implanted", "followed"])
def test_a_hospital_that_missed_a_recall_logs_its_recalled_implants(
    hospitals: Hospitals, caplog: pytest.LogCaptureFixture, member: str
) -> None:
    hospitals.let(PIA, "south")
    hospitals.let(PIA, "east")

    async def follow() -> None:
        await hospitals.supplied()
        await hospitals.settled(implant(hospitals.houses["south"], device(0), PIA.key))
        await hospitals.houses["east"].implant_sharing.import_from_hospital(PIA.key, "south")
        await until(lambda: hospitals.houses[member].stock_store.recalls.answered_ms is not None)

    hospitals.run(follow)
    hospitals.leave("south")
    hospitals.leave("east")
    hospitals.run(lambda: hospitals.houses["north"].dispensing.recall(GTIN, LOT, [], 1))
    hospitals.come_back(member)

    hospitals.run(lambda: until(lambda: "1 recalled implants of lot" in caplog.text))


def test_a_hospital_follows_no_device_of_a_patient_who_has_not_let_it(hospitals: Hospitals) -> None:
    south = hospitals.houses["south"]
    others: tuple[dict[str, Any], ...] = (
        {"purposes": ("TREAT",)},
        {"actions": ("read",)},
        {"members": ("west",)},
        {"categories": ("note",)},
    )

    async def story() -> None:
        await hospitals.supplied()
        await hospitals.settled(implant(hospitals.houses["west"], device(10), PIA.key))
        for said in (None, *others):
            if said is not None:
                hospitals.let(PIA, "south", **said)
            with pytest.raises(SupplyChainError) as refused:
                await south.implant_sharing.import_from_hospital(PIA.key, "west")
            assert refusal(refused) == "product.no_consent"

    hospitals.run(story)


def test_a_device_that_one_does_not_hold_or_that_is_in_somebody_or_recalled_or_expired_is_not_implanted(
    hospitals: Hospitals,
) -> None:
    north = hospitals.houses["north"]
    south = hospitals.houses["south"]
    for patient in (PIA, QUINN):
        hospitals.let(patient, "south")

    async def story() -> None:
        await hospitals.supplied()
        with pytest.raises(SupplyChainError) as refused:
            await implant(south, device(10), PIA.key)
        assert refusal(refused) == "product.not_holder"
        await hospitals.settled(implant(south, device(0), PIA.key))
        with pytest.raises(SupplyChainError) as refused:
            await implant(south, device(0), QUINN.key)
        assert refusal(refused) == "product.already_dispensed"
        await north.dispensing.recall(GTIN, LOT, [device(1)], 1)
        assert hospitals.outcome(await implant(south, device(1), PIA.key)).code == "product.recalled"
        hospitals.chain.time_ms = hospitals.expiry_s * 1000 + 1000
        assert hospitals.outcome(await implant(south, device(2), PIA.key)).code == "product.expired"

    hospitals.run(story)

    # What the ledger refused is in nobody.
    assert [line["serial"] for line in as_json(south.implants.listed())] == [SERIALS[0]]


def test_a_device_that_is_taken_out_concerns_its_patient_no_more(hospitals: Hospitals) -> None:
    north = hospitals.houses["north"]
    south = hospitals.houses["south"]
    hospitals.let(PIA, "south")

    async def story() -> None:
        await hospitals.supplied()
        await hospitals.settled(implant(south, device(0), PIA.key))
        await hospitals.settled(south.dispensing.take_back(device(0)))
        await north.dispensing.recall(GTIN, LOT, [], 1)

    hospitals.run(story)

    assert hospitals.recalled() == {}


def test_a_device_whose_serial_number_is_unknown_is_possibly_among_the_recalled_ones(hospitals: Hospitals) -> None:
    north, south, west = (hospitals.houses[name] for name in ("north", "south", "west"))
    hospitals.let(PIA, "west")
    hospitals.let(PIA, "south")

    async def story() -> None:
        await hospitals.supplied()
        for _ in range(2):
            await implant_by_lot(west, LOT, PIA.key)
        assert await south.implant_sharing.import_from_hospital(PIA.key, "west")
        assert hospitals.recalled() == {}
        await north.dispensing.recall(GTIN, LOT, [device(13)], 1)

    hospitals.run(story)

    for house in (west, south):
        assert [(line["serial"], line["possibly"]) for line in as_json(house.implants.listed(recalled=True))] == [
            (None, True)
        ] * 2
    here = as_json(west.inventory.of_lot(lot_id(GTIN, LOT)))["here"]
    assert (here["held"], here["patients"], here["possibly"]) == (10, [encode_did(PIA.key)], [encode_did(PIA.key)])
    assert [recall["patients"] for recall in as_json(south.recall_work.overview().recalls)] == [[encode_did(PIA.key)]]


def test_a_removed_device_leaves_the_list_of_a_hospital_that_follows_again(hospitals: Hospitals) -> None:
    south = hospitals.houses["south"]
    west = hospitals.houses["west"]
    hospitals.let(PIA, "west")
    hospitals.let(PIA, "south")

    async def story() -> None:
        await hospitals.supplied()
        await implant_by_lot(west, LOT, PIA.key)
        for _ in range(2):
            await south.implant_sharing.import_from_hospital(PIA.key, "west")
        assert len(as_json(south.implants.listed())) == 1
        await record_or_submit(TakeBack(gtin=GTIN, lot=LOT, patient=encode_did(PIA.key)), west)
        await south.implant_sharing.import_from_hospital(PIA.key, "west")

    hospitals.run(story)

    assert as_json(west.implants.listed()) == as_json(south.implants.listed()) == []


@pytest.mark.parametrize("is_corrected", [True, False], ids=["corrected", "lost"])
def test_a_followed_device_leaves_a_recall_if_it_was_a_mistake_but_not_if_its_hospital_has_lost_it(
    hospitals: Hospitals, is_corrected: bool
) -> None:
    north, south, west = (hospitals.houses[name] for name in ("north", "south", "west"))
    for patient, member in ((PIA, "west"), (PIA, "south"), (QUINN, "west")):
        hospitals.let(patient, member)
    correction = Implant(gtin=GTIN, serial=SERIALS[10], patient=encode_did(QUINN.key), instead_of=encode_did(PIA.key))

    async def story() -> None:
        await hospitals.supplied()
        await hospitals.settled(implant(west, device(10), PIA.key))
        for _ in range(2):
            await south.implant_sharing.import_from_hospital(PIA.key, "west")
        await north.dispensing.recall(GTIN, LOT, [], 1)
        if is_corrected:
            await record_or_submit(correction, west)
        else:
            west.recipient_store.change(remove=west.recipient_store.implants(PIA.key))
        for _ in range(2):
            await south.implant_sharing.import_from_hospital(PIA.key, "west")

    hospitals.run(story)

    assert hospitals.recalled().get("south") == (None if is_corrected else [encode_did(PIA.key)])
    assert [patient for patient, _ in south.recall_news().misdirected] == ([PIA.key] if is_corrected else [])


def test_a_followed_device_that_is_known_by_lot_stays_if_its_hospital_has_lost_it(hospitals: Hospitals) -> None:
    north, south, west = (hospitals.houses[name] for name in ("north", "south", "west"))
    hospitals.let(PIA, "west")
    hospitals.let(PIA, "south")

    async def story() -> None:
        await hospitals.supplied()
        await implant_by_lot(west, LOT, PIA.key)
        await south.implant_sharing.import_from_hospital(PIA.key, "west")
        west.recipient_store.change(remove=west.recipient_store.implants(PIA.key))
        await south.implant_sharing.import_from_hospital(PIA.key, "west")
        await north.dispensing.recall(GTIN, LOT, [], 1)

    hospitals.run(story)

    assert hospitals.recalled().get("south") == [encode_did(PIA.key)]


def test_a_followed_device_that_is_known_by_lot_is_retracted_if_it_was_a_mistake(hospitals: Hospitals) -> None:
    north, south, west = (hospitals.houses[name] for name in ("north", "south", "west"))
    for patient, member in ((PIA, "west"), (PIA, "south"), (QUINN, "west")):
        hospitals.let(patient, member)

    async def correct(wrong: bytes, right: bytes) -> list[bytes]:
        correction = Implant(gtin=GTIN, lot=LOT, patient=encode_did(right), instead_of=encode_did(wrong))
        await record_or_submit(correction, west)
        for _ in range(2):
            await south.implant_sharing.import_from_hospital(PIA.key, "west")
        return [patient for patient, _ in south.recall_news().misdirected]

    async def story() -> None:
        await hospitals.supplied()
        await implant_by_lot(west, LOT, PIA.key)
        await south.implant_sharing.import_from_hospital(PIA.key, "west")
        await north.dispensing.recall(GTIN, LOT, [], 1)
        assert await correct(PIA.key, QUINN.key) == [PIA.key]
        assert await correct(QUINN.key, PIA.key) == []

    hospitals.run(story)

    assert hospitals.recalled()["south"] == [encode_did(PIA.key)]


def test_each_recall_in_its_lot_lists_an_implant_whose_number_an_earlier_release_may_have_chosen(
    hospitals: Hospitals,
) -> None:
    north = hospitals.houses["north"]
    west = hospitals.houses["west"]
    hospitals.let(PIA, "west")
    hospitals.let(QUINN, "west")

    async def story() -> None:
        await hospitals.supplied()
        await hospitals.settled(implant(west, device(10), PIA.key))
        unconfirm(west, device(10))
        await hospitals.settled(implant(west, device(11), QUINN.key))
        await north.dispensing.recall(GTIN, LOT, [device(13)], 1)

    hospitals.run(story)

    (line,) = as_json(west.implants.listed(recalled=True))
    assert (line["patient"], line["scanned"], line["possibly"]) == (encode_did(PIA.key), False, True)


@pytest.mark.parametrize("is_older", [False, True])
def test_a_followed_serial_number_is_certain_only_if_its_hospital_says_so(hospitals: Hospitals, is_older: bool) -> None:
    north, south, west = (hospitals.houses[name] for name in ("north", "south", "west"))
    hospitals.let(PIA, "west")
    hospitals.let(PIA, "south")
    if is_older:
        west.services = {**west.services, NOTES_SERVICE.name: saying(b"")}

    async def story() -> None:
        await hospitals.supplied()
        await hospitals.settled(implant(west, device(10), PIA.key))
        assert await south.implant_sharing.import_from_hospital(PIA.key, "west") is not is_older
        await north.dispensing.recall(GTIN, LOT, [device(13)], 1)

    hospitals.run(story)

    assert hospitals.recalled() == ({"south": [encode_did(PIA.key)]} if is_older else {})


def test_a_patient_who_moves_lets_the_next_hospital_follow_and_the_last_one_forget(hospitals: Hospitals) -> None:
    north, south, west = (hospitals.houses[name] for name in ("north", "south", "west"))
    first = hospitals.let(PIA, "south")

    async def story() -> None:
        await hospitals.supplied()
        await hospitals.settled(implant(south, device(0), PIA.key))
        with pytest.raises(SupplyChainError) as refused:
            await west.implant_sharing.import_from_hospital(PIA.key, "south")
        assert refusal(refused) == "product.no_consent"
        hospitals.let(PIA, "west")
        assert await west.implant_sharing.import_from_hospital(PIA.key, "south")
        hospitals.chain.revoke(PIA, first)
        await north.dispensing.recall(GTIN, LOT, [], 2)

    hospitals.run(story)

    assert hospitals.recalled() == {"south": [None], "west": [encode_did(PIA.key)]}
    assert as_json(west.implants.listed())[0]["hospital"] == "south"


def test_a_hospital_whose_program_asks_without_leave_is_told_nothing(hospitals: Hospitals) -> None:
    south = hospitals.houses["south"]
    hospitals.let(PIA, "south")

    async def story() -> None:
        await hospitals.supplied()
        await hospitals.settled(implant(south, device(0), PIA.key))
        assert await south.services[IMPLANTS_SERVICE.name]("west", PIA.key) == b""
        assert await south.services[IMPLANTS_SERVICE.name]("west", b"") == b""
        assert await south.services[NOTES_SERVICE.name]("west", PIA.key) == b""

    hospitals.run(story)


@pytest.mark.parametrize(("hospitals", "tells_without_a_line"), [(2, True), (3, False)], indirect=["hospitals"])
def test_a_request_for_implants_is_a_look_in_the_trail_and_version_3_requires_it(
    hospitals: Hospitals, tells_without_a_line: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    south = hospitals.houses["south"]
    west = hospitals.houses["west"]
    ledger = hospitals.chain.kept
    for member in ("south", "west"):
        hospitals.let(PIA, member)

    async def story() -> None:
        await hospitals.supplied()
        await hospitals.settled(implant(south, device(0), PIA.key))
        with monkeypatch.context() as patch:
            patch.setattr(implant_sharing, "IMPLANTS_TIMEOUT_S", 0)
            assert bool(await south.implant_sharing.on_request("west", PIA.key)) == tells_without_a_line
        assert [await west.implant_sharing.import_from_hospital(PIA.key, "south") for _ in range(2)] == [True, True]
        assert len(as_json(west.implants.listed())) == 1

    hospitals.run(story)

    lines = [(line["action"], line["member"]) for line in audit(ledger, PIA.key, ledger.head.header.height)]
    assert lines[3:] == [("list-records", "west")]


@pytest.mark.parametrize("hospitals", [2], indirect=True)
def test_a_hospital_that_names_a_device_which_the_patient_never_got_is_not_believed(hospitals: Hospitals) -> None:
    south = hospitals.houses["south"]
    west = hospitals.houses["west"]
    for patient, member in ((PIA, "south"), (PIA, "west"), (QUINN, "south"), (QUINN, "west")):
        hospitals.let(patient, member)

    async def story() -> None:
        await hospitals.supplied()
        await hospitals.settled(implant(south, device(0), PIA.key))
        openings = await south.implant_sharing.on_request("west", PIA.key)
        assert len(OPENINGS.decode(openings)) == 1
        for answer in (openings, b"", encode("none")):
            south.services = {**south.services, IMPLANTS_SERVICE.name: saying(answer)}
            with pytest.raises(SupplyChainError) as refused:
                await west.implant_sharing.import_from_hospital(QUINN.key, "south")
            assert refusal(refused) == "product.not_told"

    hospitals.run(story)

    assert as_json(west.implants.listed()) == []


def test_a_removed_implant_is_not_entered_again_when_its_block_is_compared_again(hospitals: Hospitals) -> None:
    south = hospitals.houses["south"]

    async def story() -> None:
        await hospitals.supplied()
        await hospitals.settled(implant(south, device(0), PIA.key))

    hospitals.run(story)
    item = south.recipients.of_unit(south.stock.unit(device(0)))
    south.implant_corrections.mark_removed(item, date(1999, 1, 1), b"")
    before = south.recipients.stored_of_lot(GTIN, LOT)
    south.stock_store.shipments.mark_compared(1)
    hospitals.leave("south")
    hospitals.come_back("south")
    south = hospitals.houses["south"]

    hospitals.run(lambda: until(lambda: south.stock_store.shipments.compared_ms != 1))

    assert south.recipients.stored_of_lot(GTIN, LOT) == before
