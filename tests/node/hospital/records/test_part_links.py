"""An exclusion of one record shuts out its wholes and its parts, wherever they are held."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.codec import encode, parse_typed_id, typed_id
from caretrace.protocol.consent import Exclude
from caretrace.protocol.emergency import OpenEmergency
from caretrace.protocol.transaction import derived_id
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.store.held_records import WHOLES, Link, WholePartLinkService, WholePartLinksRequest
from node.hospital.records.store.part_links import load_whole_part_links
from node.hospital.vault.errors import DiskMissingError
from tests.support.api_server import operating, services_of
from tests.support.break_glass_ledger import JUSTIFICATION
from tests.support.fixtures.release_policy_fixtures import deposit, exclude, is_served
from tests.support.governance_ledger import vote_out
from tests.support.hospitals import BEN, PIA, Hospitals, content_of, copied, refusal_of
from tests.support.provisions import provision


async def chain_of(hospitals: Hospitals) -> dict[str, bytes]:
    """A letter about a report with two results, and a record that has nothing to do with them."""
    records = {name: await deposit(hospitals, "note") for name in ("letter", "report", "marker", "sodium", "other")}
    parts = {records["letter"]: [records["report"]], records["report"]: [records["marker"], records["sodium"]]}
    await hospitals.north.part_links.link(PIA.key, parts)
    return records


async def served(hospitals: Hospitals, records: dict[str, bytes], excluded: str) -> set[str]:
    return {name for name, record in records.items() if name != excluded and await is_served(hospitals, record)}


@pytest.mark.parametrize(
    ("excluded", "left"), [("letter", {"other"}), ("report", {"other"}), ("marker", {"sodium", "other"})]
)
async def test_wholes_and_parts_are_shut_together_but_not_the_other_parts(
    hospitals: Hospitals, excluded: str, left: set[str]
) -> None:
    hospitals.grant()
    records = await chain_of(hospitals)

    exclude(hospitals, records=(records[excluded],))

    assert await served(hospitals, records, excluded) == left


async def test_a_denial_inside_a_grant_shuts_them_too_until_another_grant_permits_them(hospitals: Hospitals) -> None:
    records = await chain_of(hospitals)
    hospitals.grant(provisions=(provision("deny", records=(records["report"],)),))
    narrowed = await served(hospitals, records, "report")

    hospitals.grant(records=(records["marker"],))

    assert (narrowed, await served(hospitals, records, "report")) == ({"other"}, {"other", "marker"})


@pytest.mark.parametrize("protocol_version", [0])
async def test_a_grant_for_a_whole_opens_none_of_its_parts(hospitals: Hospitals) -> None:
    report = await deposit(hospitals, "laboratory")
    genes = await deposit(hospitals, "laboratory", "genetics")
    await hospitals.north.part_links.link(PIA.key, {report: [genes]})
    hospitals.grant(categories=("laboratory",))
    hospitals.grant(records=(report,))

    assert not await is_served(hospitals, genes)


async def test_later_versions_of_both_stay_shut_also_in_an_emergency(hospitals: Hospitals) -> None:
    records = await chain_of(hospitals)
    chain = hospitals.chain
    letter, marker = [await deposit(hospitals, "note", amends=records[name]) for name in ("letter", "marker")]
    chain.do("consent.exclude", Exclude(provision("deny", records=(letter,)), emergency=True), [PIA])
    case = derived_id(
        chain.do("access.emergency", OpenEmergency(PIA.key, "OVRER", (), JUSTIFICATION), [BEN], "south").id
    )

    asked = chain.do("access.request", RequestAccess(marker, "ETREAT", case), [BEN], "south")

    assert await refusal_of(hospitals.south, derived_id(asked.id)) == "consent.denied"


@pytest.mark.parametrize("is_whole_later", [False, True])
async def test_a_copy_is_shut_with_its_whole_while_the_custodian_is_offline(
    hospitals: Hospitals, *, is_whole_later: bool
) -> None:
    hospitals.grant()
    if is_whole_later:
        await copied(hospitals, hospitals.east)
        await hospitals.east.part_links.step()
    report = await deposit(hospitals, "laboratory")
    await hospitals.north.part_links.link(PIA.key, {report: [hospitals.record]})
    if is_whole_later:
        await hospitals.east.part_links.step()
    else:
        await copied(hospitals, hospitals.east)
    del hospitals.south.peers.nodes["north"]
    before = await is_served(hospitals, hospitals.record)

    exclude(hospitals, records=(report,))

    assert before
    assert not await is_served(hospitals, hospitals.record)


async def missed_link(hospitals: Hospitals) -> Link:
    """Give east a copy. North then links it to a report, and is offline when east asks."""
    await copied(hospitals, hospitals.east)
    report = await deposit(hospitals, "laboratory")
    await hospitals.north.part_links.link(PIA.key, {report: [hospitals.record]})
    del hospitals.east.peers.nodes["north"]
    await hospitals.east.part_links.step()
    return report, hospitals.record


async def test_links_are_fetched_after_a_long_outage_of_the_custodian(hospitals: Hospitals) -> None:
    east = hospitals.east
    link = await missed_link(hospitals)
    for _ in range(20):
        await east.part_links.step()

    east.peers.nodes["north"] = hospitals.north
    await east.part_links.step()

    assert load_whole_part_links(east.data_keys, PIA.key).all == {link}


async def test_a_custodian_that_has_left_is_not_asked_again(hospitals: Hospitals) -> None:
    await missed_link(hospitals)

    vote_out(hospitals.chain, "north")
    await hospitals.east.part_links.step()

    assert hospitals.east.data_keys.get_value(b"patients with missing links") == encode(())


@pytest.mark.parametrize("is_disk_late", [False, True])
async def test_links_that_were_not_fetched_before_a_restart_are_fetched_after_it(
    hospitals: Hospitals, monkeypatch: pytest.MonkeyPatch, *, is_disk_late: bool
) -> None:
    east = hospitals.east
    link = await missed_link(hospitals)
    east.peers.nodes["north"] = hospitals.north

    restarted = WholePartLinkService(east.context, east.data_keys, east.twins.links_in)
    if is_disk_late:
        with monkeypatch.context() as unmounted:
            unmounted.setattr(east.data_keys, "get_value", Mock(side_effect=DiskMissingError("not mounted")))
            with pytest.raises(DiskMissingError):
                await restarted.step()
    await restarted.step()

    assert load_whole_part_links(east.data_keys, PIA.key).all == {link}


async def test_a_correction_by_another_member_is_shut_with_the_whole(hospitals: Hospitals) -> None:
    hospitals.grant()
    records = await chain_of(hospitals)
    hospitals.chain.grant(PIA, provision(members=("east",), actions=("correct",), purposes=("TREAT",)))
    exclude(hospitals, records=(records["report"],))
    await hospitals.east.part_links.step()

    theirs = await hospitals.east.uploads.upload(
        content_of(b"new"), RecordMetadata(patient=PIA.key, categories=("note",), amends=records["marker"])
    )
    await hospitals.east.part_links.step()

    assert not await is_served(hospitals, theirs.record)


async def test_checks_at_the_readers_hospital_promise_nothing_that_the_custodian_refuses(
    hospitals: Hospitals, tmp_path: Path
) -> None:
    hospitals.grant()
    names = {typed_id("r", record): name for name, record in (await chain_of(hospitals)).items()}
    letter, *_, sodium, _ = names
    exclude(hospitals, records=(parse_typed_id("r", letter),))
    question = {"requester": encode_did(BEN.key), "purpose": "TREAT"}

    async with operating(services_of(hospitals.south, hospitals.chain), tmp_path / "south.sock") as client:
        one = (await client.post("/v1/consents/check", json=question | {"record": sodium})).json()
        several = (await client.post("/v1/consents/check", json=question | {"records": list(names)})).json()

    assert one["decision"] == "deny"
    assert {names[each["record"]] for each in several["refused"]} == {"letter", "report", "marker", "sodium"}


async def test_a_member_without_a_record_of_the_patient_learns_only_the_links_of_denied_records(
    hospitals: Hospitals,
) -> None:
    records = await chain_of(hospitals)
    request = encode(WholePartLinksRequest(PIA.key, 0))
    before = WHOLES.decode(await hospitals.north.part_links.on_request("south", request))

    exclude(hospitals, records=(records["marker"],))

    after = WHOLES.decode(await hospitals.north.part_links.on_request("south", request))
    assert before == ()
    assert set(after) == {(records["letter"], records["report"]), (records["report"], records["marker"])}


async def test_a_member_is_not_believed_about_the_records_of_another(hospitals: Hospitals) -> None:
    hospitals.chain.grant(PIA, provision(members=("east",), actions=("correct",), purposes=("TREAT",)))
    theirs = (
        await hospitals.east.uploads.upload(
            content_of(b"letter"), RecordMetadata(patient=PIA.key, categories=("note",))
        )
    ).record
    await hospitals.east.part_links.link(PIA.key, {theirs: [hospitals.record]})
    exclude(hospitals, records=(theirs,))

    await hospitals.north.part_links.step()

    assert load_whole_part_links(hospitals.north.data_keys, PIA.key).all == frozenset()
