"""Records that are registered together: each is what it would be if it were registered alone."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import astuple

from caretrace.protocol.block import OUTCOME_BYTES_MAX, Outcome
from caretrace.protocol.codec import encode, typed_id
from caretrace.protocol.codes import categories_in
from caretrace.protocol.record import (
    REGISTERED_MAX,
    REPEATED_MAX,
    Kinds,
    NewRecord,
    RecordAddedAgain,
    RecordRegistered,
    RegisterRecordOfKinds,
    RegisterRecords,
    RegisterRepeatingRecords,
    RepeatingRecord,
)
from caretrace.protocol.transaction import derived_id, joint_ids, registered_records
from cli import trail_formats
from tests.support.json_views import Accesses, audit, show_record
from tests.support.provisions import provision
from tests.support.record_lifecycle import RecordStory
from tests.support.small_ledger import Actor, service
from tests.support.story import Story

SALT = b"s" * 32
LONGEST = max(categories_in(2), key=len)
VARYING = ("transaction", "together")

tag = st.binary(min_size=16, max_size=16)
labels = st.lists(st.lists(tag, min_size=1, max_size=2).map(tuple), max_size=2).map(tuple)
categories = st.lists(st.sampled_from(categories_in(2)), min_size=1, max_size=3, unique=True).map(tuple)
kinds = st.builds(
    lambda named, labelled, first, more: Kinds(named, labelled, first, first + more),
    categories,
    labels,
    st.integers(1990, 2020),
    st.integers(0, 6),
)
records = st.lists(
    st.builds(
        NewRecord,
        kinds,
        st.lists(tag, max_size=2).map(tuple),
        st.binary(min_size=32, max_size=32),
        st.binary(min_size=1, max_size=96),
    ),
    min_size=1,
    max_size=6,
)


def new(category: str = "laboratory") -> NewRecord:
    return NewRecord(Kinds((category,), (), 2020, 2020), (), b"c" * 32, b"pointer")


def together(story: Story, *said: NewRecord, member: str = "north", salt: bytes = SALT) -> Outcome:
    call = RegisterRecords(story.pia.key, salt, said)
    return story.do("record.register/3", call, [service(member)], member)


@settings(max_examples=25, deadline=None)
@given(records, st.sampled_from(["north", "south"]))
def test_each_record_looks_as_if_it_were_registered_alone(said: list[NewRecord], member: str) -> None:
    # Later versions keep a hash of each trail in the state, and that depends on the transactions.
    alone = Story(version=2)
    joint = Story(version=2)
    for story in (alone, joint):
        story.grant(provision(members=("south",), actions=("correct",), purposes=("TREAT",)))
    patient = alone.pia.key
    signers = [service(member)]
    calls = [RegisterRecordOfKinds(patient, each.kinds, each.tags, each.commitment, each.pointer) for each in said]

    outcomes = alone.order(*(alone.sign("record.register/2", call, signers, member) for call in calls))
    outcome = together(joint, *said, member=member)

    ids = joint_ids(service(member).key, SALT, len(said))
    names = {derived_id(each.id): record for each, record in zip(outcomes, ids, strict=True)}
    assert {each.code for each in (*outcomes, outcome)} == {"ok"}
    events = [event for each in outcomes for event in each.events]
    assert renamed(encode(events), names) == encode(outcome.events)
    assert state_of(alone, names) == state_of(joint, {})
    for before, after in names.items():
        assert seen(alone, before, names) == seen(joint, after, {})
    assert seen(alone, patient, names) == seen(joint, patient, {})


def renamed(value: bytes, names: dict[bytes, bytes]) -> bytes:
    for before, after in names.items():
        value = value.replace(before, after).replace(typed_id("r", before).encode(), typed_id("r", after).encode())
    return value


def state_of(story: Story, names: dict[bytes, bytes]) -> dict[bytes, bytes]:
    """The state, but for which transactions were seen."""
    state = story.ledger.state.values
    return {renamed(key, names): renamed(value, names) for key, value in state.items() if not key.startswith(b"seen")}


def seen(story: Story, subject: bytes, names: dict[bytes, bytes]) -> bytes:
    """What interfaces show of a record, and the trail of a record or person, but for the names of transactions."""
    lines = audit(story.ledger, subject, story.ledger.head.height)
    shown = [{name: value for name, value in line.items() if name not in VARYING} for line in lines]
    return renamed(repr((show_record(story.ledger.state, subject), shown)).encode(), names)


def test_one_refusal_refuses_all(story: Story) -> None:
    before = dict(story.ledger.state.values)

    refused = together(story, new(), new("gossip"), new())

    assert (refused.code, refused.events[0].field) == ("category.unknown", "records[1].kinds.categories[0]")
    changed = {key for key, value in story.ledger.state.values.items() if before.get(key) != value}
    assert [key for key in changed if not key.startswith((b"seen", b"protocol"))] == []


def test_whoever_may_add_some_records_adds_none_that_they_may_not(story: Story) -> None:
    story.grant(provision(members=("south",), actions=("correct",), purposes=("TREAT",), categories=("laboratory",)))

    refused = together(story, new(), new("note"), member="south")

    assert (refused.code, refused.events[0].field) == ("record.not_permitted", "records[1]")
    assert together(story, new(), new(), member="south").code == "ok"


def test_an_outcome_has_room_for_as_many_records_as_a_call(story: Story) -> None:
    outcome = together(story, *[new(LONGEST)] * REGISTERED_MAX)
    longer_names = REGISTERED_MAX * (32 + 1 - len("north"))

    assert (outcome.code, len(outcome.events)) == ("ok", REGISTERED_MAX)
    assert len(encode(outcome)) + longer_names <= OUTCOME_BYTES_MAX


def test_a_salt_serves_once(story: Story) -> None:
    first = together(story, new())

    assert (first.code, together(story, new(), new()).code) == ("ok", "record.salt_used")
    # Another member's records have other ids.
    story.grant(provision(members=("south",), actions=("correct",), purposes=("TREAT",)))
    assert together(story, new(), member="south").code == "ok"


def test_a_patient_with_very_many_provisions_gets_fewer_records_at_once(story: Story) -> None:
    lines = tuple(provision("deny", categories=("note",)) for _ in range(31))
    for _ in range(9):
        story.grant(provision(members=("south",), actions=("correct",), purposes=("TREAT",), provisions=lines))

    refused = together(story, *[new()] * 40, member="south")

    assert (refused.code, refused.events[0].data) == ("record.too_many", (("most", 34),))
    assert together(story, *[new()] * 34, member="south").code == "ok"
    assert together(story, *[new()] * 40, salt=b"t" * 32).code == "ok"


def test_the_call_says_what_it_commits_to(story: Story) -> None:
    call = RegisterRecords(story.pia.key, SALT, (new(), new("note")))
    signed = story.sign("record.register/3", call, [service("north")])

    assert registered_records(signed) == dict.fromkeys(joint_ids(service("north").key, SALT, 2), b"c" * 32)


@pytest.fixture
def story() -> Story:
    """Pia of north, and ben of south."""
    return Story()


def again(story: Story, *repeated: bytes | None) -> Outcome:
    said = tuple(RepeatingRecord(*astuple(new(LONGEST)), repeats) for repeats in repeated)
    return story.do("record.register/4", RegisterRepeatingRecords(story.pia.key, SALT, said), [service("north")])


def test_the_trails_of_the_patient_and_of_an_erased_record_show_that_it_was_added_again() -> None:
    story = RecordStory()
    story.erase()

    outcome = again(story, story.record, None)

    erased = typed_id("r", story.record)
    head = story.ledger.head.header.height
    *_, first, second = audit(story.ledger, story.pia.key, head)
    assert [type(event) for event in outcome.events] == [RecordAddedAgain, RecordRegistered]
    assert [(line["action"], line.get("repeats")) for line in (first, second)] == [
        ("add-record", erased),
        ("add-record", None),
    ]
    assert list(audit(story.ledger, story.record, head))[-1] == first
    assert erased[:12] in trail_formats.format_outcome(trail_formats.parse_trail_entry(first))
    accesses = Accesses(story.ledger.state, story.time_ms, {}, is_folded=True)
    for line in (first, second):
        accesses.add(line)
    assert [line["state"] for line in accesses.lines] == ["added-again"]


def test_only_an_erased_record_of_the_same_patient_is_repeated() -> None:
    story = RecordStory()
    pat = Actor("pat")
    story.register(pat)
    of_pat = derived_id(
        story.do("record.register/2", RegisterRecordOfKinds(pat.key, *astuple(new())), [service("north")]).id
    )
    story.erase(of_pat, pat)

    codes = [again(story, repeats).code for repeats in (story.record, of_pat, b"?" * 32)]

    assert codes == ["record.not_erased", "record.not_found", "record.not_found"]


def test_an_outcome_has_room_for_as_many_repeated_records_as_a_call() -> None:
    story = RecordStory()
    story.erase()

    outcome = again(story, *[story.record] * REPEATED_MAX)

    assert len(outcome.events) == REPEATED_MAX
    assert len(encode(outcome)) + REPEATED_MAX * (32 + 1 - len("north")) <= OUTCOME_BYTES_MAX
