"""The key of a patient's labels: before protocol version 3 one at all hospitals, and only where it is needed."""

import pytest
import trio

from caretrace.protocol.codec import encode
from caretrace.protocol.consent import EndExclusion, Exclude
from caretrace.protocol.people import Delegate
from caretrace.protocol.record import RegisterRecord, RequestErasure
from caretrace.protocol.transaction import derived_id
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.labels.service import LabelKeyUnavailableError
from node.hospital.records.labels.tags import label_tag
from node.ledger.contracts.entries import RECORDS
from tests.support.hospitals import PIA, Hospitals, content_of
from tests.support.libp2p_members import until
from tests.support.live_node import MemberNode, all_is_done
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service

DORA = Actor("dora")


def let_write(hospitals: Hospitals, member: str) -> None:
    """Let a hospital write notes into pia's file."""
    root = provision(members=(member,), actions=("correct",), purposes=("TREAT",), categories=("note",))
    hospitals.chain.grant(PIA, root)


async def labelled(hospitals: Hospitals, node: MemberNode, *labels: str) -> bytes:
    """Add a note that bears labels."""
    return (
        await node.uploads.upload(
            content_of(b"note"), RecordMetadata(patient=PIA.key, categories=("note",), sensitivities=labels)
        )
    ).record


def tags_of(hospitals: Hospitals, record: bytes) -> tuple[bytes, ...]:
    entry = RECORDS.get(hospitals.chain.kept.state, record)
    assert entry is not None
    return entry.tags


def exclude(hospitals: Hospitals, tag: bytes) -> bytes:
    outcome = hospitals.chain.do("consent.exclude", Exclude(provision("deny", tags=(tag,)), False), [PIA])
    assert outcome.code == "ok", outcome
    return derived_id(outcome.id)


async def refused(hospitals: Hospitals, node: MemberNode) -> str:
    """Ask a node for the tag of a label, which it may not have; the code."""
    with pytest.raises(LabelKeyUnavailableError) as error:
        await node.label_tags.for_rule(PIA.key, "PSY")
    return error.value.code


@pytest.mark.parametrize("protocol_version", [0])
async def test_one_label_has_one_tag_at_all_hospitals_whoever_was_first(hospitals: Hospitals) -> None:
    let_write(hospitals, "south")

    there = await labelled(hospitals, hospitals.south, "PSY")
    here = await labelled(hospitals, hospitals.north, "PSY", "HIV")

    assert set(tags_of(hospitals, there)) < set(tags_of(hospitals, here))
    assert await hospitals.north.label_tags.for_rule(PIA.key, "PSY") == (*tags_of(hospitals, there), ())


async def test_a_hospital_gets_the_key_once_the_patient_lets_it_write_and_no_sooner(hospitals: Hospitals) -> None:
    before = await refused(hospitals, hospitals.south), hospitals.south.files()
    let_write(hospitals, "south")
    await labelled(hospitals, hospitals.south, "PSY")

    assert before == ("labels.not_permitted", [])
    assert f"datakeys/label-{PIA.key.hex()}" in hospitals.south.files()
    assert await refused(hospitals, hospitals.east) == "labels.not_permitted"


async def test_a_delegates_hospital_can_state_rules_by_label_and_keeps_nothing_of_the_key(hospitals: Hospitals) -> None:
    chain = hospitals.chain
    chain.register(DORA, "east")
    record = await labelled(hospitals, hospitals.north, "PSY")

    chain.do("identity.delegate", Delegate(DORA.key, ("read",), chain.time_s + 1000), [PIA])
    as_reader = await refused(hospitals, hospitals.east)
    chain.do("identity.delegate", Delegate(DORA.key, ("consent",), chain.time_s + 1000), [PIA])
    tagged = await hospitals.east.label_tags.for_rule(PIA.key, "PSY")
    chain.wait(2000)
    in_the_end = await refused(hospitals, hospitals.east)

    assert tagged == (*tags_of(hospitals, record), ())
    assert as_reader == in_the_end == "labels.not_permitted"
    assert hospitals.east.files() == []


@pytest.mark.parametrize("protocol_version", [0])
async def test_while_the_patients_own_hospital_is_silent_another_that_has_the_key_gives_it(
    hospitals: Hospitals,
) -> None:
    for member in ("south", "east"):
        let_write(hospitals, member)
    first = await labelled(hospitals, hospitals.south, "PSY")
    for node in (hospitals.east, hospitals.south):
        node.peers.nodes = {"east": hospitals.east, "south": hospitals.south}

    second = await labelled(hospitals, hospitals.east, "PSY")

    assert tags_of(hospitals, first) == tags_of(hospitals, second)


async def test_without_anybody_who_has_the_key_no_labelled_record_is_taken_in(hospitals: Hospitals) -> None:
    let_write(hospitals, "south")
    hospitals.south.peers.nodes = {}

    with pytest.raises(LabelKeyUnavailableError) as error:
        await labelled(hospitals, hospitals.south, "PSY")
    await labelled(hospitals, hospitals.south)

    assert error.value.code == "labels.unreachable"
    assert "north" in str(error.value)


async def test_a_key_of_a_custodians_own_making_is_not_taken_and_what_it_labelled_is_named(
    hospitals: Hospitals, monkeypatch: pytest.MonkeyPatch
) -> None:
    """South wants its notes to pass by what pia shuts out, and those of east, which it gives its own key, too."""
    chain = hospitals.chain
    for member in ("south", "east"):
        let_write(hospitals, member)
    exclude(hospitals, (await hospitals.north.label_tags.for_rule(PIA.key, "PSY")).tag)
    own = label_tag(b"k" * 32, "PSY")
    call = RegisterRecord(PIA.key, "note", (own,), 0, bytes(32), b"somewhere")
    assert chain.do("record.register", call, [service("south")], "south").code == "ok"

    async def given(peer: str, request: object) -> bytes:
        return b"k" * 32

    monkeypatch.setattr(hospitals.south.label_tags, "_key_for", given)
    hospitals.east.peers.nodes = {"south": hospitals.south}

    with pytest.raises(LabelKeyUnavailableError) as error:
        await labelled(hospitals, hospitals.east, "PSY")

    assert error.value.code == "labels.unreachable"
    assert (await hospitals.north.label_tags.for_rule(PIA.key, "PSY")).strange == ("south",)


@pytest.mark.parametrize("protocol_version", [0])
async def test_a_hospital_that_lost_the_key_has_it_again_from_another(hospitals: Hospitals) -> None:
    let_write(hospitals, "south")
    there = await labelled(hospitals, hospitals.south, "PSY")
    hospitals.north.data_keys.destroy_label_key(PIA.key)

    here = await labelled(hospitals, hospitals.north, "PSY")

    assert tags_of(hospitals, here) == tags_of(hospitals, there)


async def test_a_key_that_is_lost_is_made_anew_only_where_no_rule_would_be_passed_by(hospitals: Hospitals) -> None:
    old = await labelled(hospitals, hospitals.north, "PSY")
    kept = hospitals.north.data_keys.find_label_key(PIA.key)

    hospitals.north.data_keys.destroy_label_key(PIA.key)
    anew = await hospitals.north.label_tags.for_rule(PIA.key, "PSY")
    hospitals.north.data_keys.keep_label_key(PIA.key, kept)
    exclude(hospitals, (await hospitals.north.label_tags.for_rule(PIA.key, "PSY")).tag)
    hospitals.north.data_keys.destroy_label_key(PIA.key)

    assert (anew.tag not in tags_of(hospitals, old), anew.strange) == (True, ("north",))
    assert await refused(hospitals, hospitals.north) == "labels.lost"


@pytest.mark.parametrize("protocol_version", [0])
async def test_after_all_that_bore_labels_is_erased_an_old_key_is_used_no_more(hospitals: Hospitals) -> None:
    let_write(hospitals, "south")
    first = await labelled(hospitals, hospitals.south, "PSY")
    hospitals.chain.do("record.request_erasure", RequestErasure(first), [PIA])
    hospitals.north.data_keys.destroy_label_key(PIA.key)

    second = await labelled(hospitals, hospitals.north, "PSY")
    third = await labelled(hospitals, hospitals.south, "PSY")

    assert tags_of(hospitals, second) != tags_of(hospitals, first)
    assert tags_of(hospitals, third) == tags_of(hospitals, second)


async def settled(hospitals: Hospitals, *nodes: MemberNode) -> list[bool]:
    """Let hospitals look whether they need pia's key of labels any more; whether each still has it."""
    for node in nodes:
        await node.label_keys.work([PIA.key])
    return [f"datakeys/label-{PIA.key.hex()}" in node.files() for node in nodes]


async def test_the_key_goes_everywhere_with_the_last_record_that_bears_a_label(hospitals: Hospitals) -> None:
    let_write(hospitals, "south")
    both = (hospitals.north, hospitals.south)
    first = await labelled(hospitals, hospitals.north, "PSY")
    last = await labelled(hospitals, hospitals.south, "HIV")

    left = []
    for record in (first, last):
        hospitals.chain.do("record.request_erasure", RequestErasure(record), [PIA])
        left.append(await settled(hospitals, *both))

    assert left == [[True, True], [False, False]]


async def test_the_key_stays_while_a_rule_names_a_label_or_something_labelled_may_still_land(
    hospitals: Hospitals,
) -> None:
    chain = hospitals.chain
    north = hospitals.north
    record = await labelled(hospitals, north, "PSY")
    tag = (await north.label_tags.for_rule(PIA.key, "PSY")).tag
    chain.do("record.request_erasure", RequestErasure(record), [PIA])
    on_its_way = await settled(hospitals, north)
    exclusion = exclude(hospitals, tag)
    standing = await settled(hospitals, north)
    chain.do("consent.end_exclusion", EndExclusion(exclusion), [PIA])
    ended = await settled(hospitals, north)

    assert (on_its_way, standing, ended) == ([True], [True], [False])


async def test_a_hospital_destroys_the_key_by_itself_once_a_block_ends_what_bore_labels(hospitals: Hospitals) -> None:
    chain = hospitals.chain
    north = hospitals.north
    record = await labelled(hospitals, north, "PSY")
    erasing = chain.sign("record.request_erasure", RequestErasure(record), [PIA])

    async with trio.open_nursery() as nursery:
        nursery.start_soon(north.label_keys.run)
        await all_is_done()
        chain.order(erasing)
        await until(lambda: f"datakeys/label-{PIA.key.hex()}" not in north.files())
        nursery.cancel_scope.cancel()


async def test_a_key_whose_use_never_landed_goes_in_time(hospitals: Hospitals) -> None:
    await hospitals.north.label_tags.for_rule(PIA.key, "PSY")
    before = await settled(hospitals, hospitals.north)
    hospitals.chain.wait(601)

    assert (before, await settled(hospitals, hospitals.north)) == ([True], [False])


async def test_nobody_is_given_a_key_by_asking_what_cannot_be_read(hospitals: Hospitals) -> None:
    answer = await hospitals.north.label_tags.on_request("south", encode((b"short", 1)))

    assert b"bytes.malformed" in answer
