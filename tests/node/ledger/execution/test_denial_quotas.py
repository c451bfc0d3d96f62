from collections import Counter
from collections.abc import Sequence

import pytest

from caretrace.protocol.access import AccessDenied, RequestAccess, RequestReads, ServeAccess
from caretrace.protocol.consent import Exclude
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.transaction import Transaction, derived_id
from caretrace.protocol.versions import RELEASED
from node.ledger.execution.includable import (
    AdmissionError,
    BlockInvalidError,
    check_denial_limit,
    check_denial_quota_headroom,
    find_censored_transactions,
    select_transactions,
)
from tests.support.break_glass_ledger import Glass
from tests.support.json_views import audit
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import Story

PAIR_MAX = 32
MEMBER_MAX = 256
WINDOW_S = 3600


def asks(story: Story, count: int, who: Actor | None = None, purpose: str = "TREAT") -> list[Transaction]:
    request = RequestAccess(story.record, purpose)
    return [story.sign("access.request", request, [who or story.ben], "south") for _ in range(count)]


def ordered(story: Story, waiting: Sequence[Transaction]) -> Counter[str]:
    """Let honest primaries order what waits, block after block; how often each outcome, or reason to drop it, came."""
    codes: Counter[str] = Counter()
    while waiting:
        selection = select_transactions(waiting, story.ledger, story.genesis, story.time_ms + 1000)
        assert (
            find_censored_transactions(
                selection.left, selection.included, story.time_ms + 1000, story.ledger, story.genesis
            )
            == []
        )
        codes.update(code for _, code in selection.dropped)
        if selection.included:
            codes.update(outcome.code for outcome in story.order(*selection.included))
        waiting = selection.left
    return codes


def denials_in_trail(story: Story) -> int:
    places = story.ledger.trail(story.pia.key)
    return sum(isinstance(story.ledger.outcome(*place).events[0], AccessDenied) for place in places)


def test_a_thousand_requests_at_once_on_a_grant_of_ten_uses_give_exactly_ten_permits() -> None:
    story = Story(version=0)
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)), uses=10)

    codes = ordered(story, asks(story, 1000))

    assert codes["ok"] == 10
    assert codes["consent.denied"] == PAIR_MAX
    assert codes["access.denied_too_often"] == 1000 - 10 - PAIR_MAX


def test_who_is_permitted_reads_a_whole_file_however_many_records_it_has() -> None:
    story = Story()
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)))

    assert ordered(story, asks(story, 100)) == {"ok": 100}


def test_refusals_flood_no_trail_and_are_let_in_again_in_the_next_window() -> None:
    story = Story(version=0)
    ordered(story, asks(story, 200))
    assert denials_in_trail(story) == PAIR_MAX
    with pytest.raises(AdmissionError, match="refused") as refused:
        check_denial_limit(asks(story, 1)[0], story.ledger.state, story.genesis.parameters, story.time_s)
    assert refused.value.code == "access.denied_too_often"

    story.wait(WINDOW_S)

    check_denial_limit(asks(story, 1)[0], story.ledger.state, story.genesis.parameters, story.time_s)
    assert ordered(story, asks(story, 1)) == {"consent.denied": 1}


def test_a_member_that_enrols_many_to_ask_in_vain_floods_no_trail_either() -> None:
    story = Story(version=0)
    staff = [Actor(f"asker {number}") for number in range(20)]
    for each in staff:
        story.enrol(each)

    ordered(story, [ask for each in staff for ask in asks(story, PAIR_MAX, each)])

    assert denials_in_trail(story) == MEMBER_MAX


def test_another_member_and_the_patient_are_not_kept_out_by_it() -> None:
    story = Story(Parameters(denials_per_member_max=1))
    fay = Actor("fay")
    story.enrol(fay, "east")
    ordered(story, asks(story, 10))

    by_fay = story.sign("access.request", RequestAccess(story.record, "TREAT"), [fay], "east")
    by_pia = [story.sign("access.request", RequestAccess(story.record, "PATRQT"), [story.pia]) for _ in range(5)]

    assert ordered(story, [by_fay, *by_pia]) == {"consent.denied": 1, "ok": 5}


def test_a_primary_that_puts_one_too_many_into_a_block_gets_no_vote() -> None:
    story = Story(version=0)

    with pytest.raises(BlockInvalidError, match=f"transaction {PAIR_MAX} is not includable: block.denials_full"):
        story.order(*asks(story, PAIR_MAX + 1))


def test_emergencies_refused_count_too() -> None:
    story = Glass(version=0)
    story.enrol(story.ben, role="clerk")

    codes = ordered(story, [story.emergency_call() for _ in range(PAIR_MAX + 5)])

    assert codes == {"emergency.role": PAIR_MAX, "access.denied_too_often": 5}


def test_who_was_refused_too_often_still_breaks_the_glass_and_reads() -> None:
    story = Glass(Parameters(denials_per_member_max=PAIR_MAX), version=0)
    assert ordered(story, asks(story, PAIR_MAX + 1))["access.denied_too_often"] == 1

    case = story.open_case()

    assert story.cite(case).code == "ok"


def test_a_custodian_that_serves_in_vain_again_and_again_floods_no_trail() -> None:
    story = Story(Parameters(denials_per_member_max=4), version=0)
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)))
    access = derived_id(story.request().id)
    story.do("consent.exclude", Exclude(provision("deny"), False), [story.pia])

    codes = ordered(story, [story.sign("access.served", ServeAccess(access), [service("north")]) for _ in range(20)])

    assert codes == {"consent.denied": 4, "access.denied_too_often": 16}
    assert ordered(story, asks(story, 1)) == {"consent.denied": 1}


def admitted(story: Story, transaction: Transaction) -> str:
    """Send a request as a node's client does; the code of its outcome, or of the node's rejection."""
    try:
        check_denial_quota_headroom(transaction, story.ledger, story.genesis, story.time_ms + 1000)
    except AdmissionError as error:
        return error.code
    (code,) = ordered(story, [transaction])
    return code


@pytest.mark.parametrize("version", [0, 2])
def test_a_node_stops_refused_requests_before_they_block_permitted_ones(version: int) -> None:
    story = Story(version=version)
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)))

    refused = Counter(admitted(story, each) for each in asks(story, 40, purpose="HMARKT"))

    assert refused == {"consent.denied": 24, "access.denied_too_often": 16}
    assert [admitted(story, each) for each in asks(story, 2)] == ["ok", "ok"]


def test_a_program_that_requests_many_refused_records_at_once_is_told_to_request_fewer() -> None:
    story = Story(version=2)
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",), categories=("condition",)))
    refused, granted = ([story.add_record(kind) for _ in range(30)] for kind in ("laboratory", "condition"))

    def together(records: Sequence[bytes]) -> str:
        return admitted(
            story, story.sign("access.request/2", RequestReads(tuple(records), "TREAT"), [story.ben], "south")
        )

    groups = (refused + granted, refused[:24] + granted, refused[:1] + granted, granted)
    assert [together(each) for each in groups] == ["access.too_many", "ok", "access.too_many", "ok"]


@pytest.mark.parametrize("version", [3, RELEASED])
def test_from_version_3_on_refusals_block_nothing_and_only_each_doubling_is_in_the_trail(version: int) -> None:
    story = Story(version=version)
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)))

    refused = ordered(story, asks(story, 200, purpose="HMARKT"))

    lines = [
        line for line in audit(story.ledger, story.pia.key, story.ledger.head.header.height) if line["code"] != "ok"
    ]
    assert refused == {"consent.denied": 200}
    assert [line.get("refused_so_far") for line in lines] == [None] * PAIR_MAX + [64, 128]
    assert [admitted(story, asks(story, 1, purpose=each)[0]) for each in ("TREAT", "HMARKT")] == [
        "ok",
        "consent.denied",
    ]


def refusal_lines(story: Story) -> list[int | None]:
    """The refusals in the patient's trail: the count that each one states, if any."""
    lines = audit(story.ledger, story.pia.key, story.ledger.head.header.height)
    return [line.get("refused_so_far") for line in lines if line["code"] != "ok"]


def ask_together(story: Story, records: Sequence[bytes], who: Actor | None = None) -> Transaction:
    return story.sign("access.request/2", RequestReads(tuple(records), "TREAT"), [who or story.ben], "south")


def test_twenty_refused_calls_of_64_records_leave_32_lines_and_one_for_each_doubling_and_block_nothing() -> None:
    story = Story()
    records = [story.add_record("laboratory") for _ in range(64)]

    refused = ordered(story, [ask_together(story, records) for _ in range(20)])
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)))

    assert refused == {"consent.denied": 20}
    assert refusal_lines(story) == [None] * PAIR_MAX + [64, 128, 256, 512, 1024]
    assert admitted(story, ask_together(story, records)) == "ok"


def test_more_people_of_a_member_that_is_beyond_its_limit_add_only_its_doublings() -> None:
    story = Story(Parameters(denials_per_pair_max=2, denials_per_member_max=4))
    records = [story.add_record("laboratory") for _ in range(4)]
    staff = [Actor(f"asker {n}") for n in range(8)]
    for each in staff:
        story.enrol(each)

    ordered(story, [ask_together(story, records, each) for each in staff])

    assert refusal_lines(story) == [None, None, 4, 8, 16, 32]


def test_a_call_that_permits_a_record_cannot_hide_a_doubling() -> None:
    story = Story(Parameters(denials_per_pair_max=2))
    story.grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",), categories=("condition",)))
    granted = story.add_record("condition")
    shut = story.add_record("laboratory")

    ordered(story, [ask_together(story, [shut]) for _ in range(3)])
    ordered(story, [ask_together(story, [granted, shut])])

    lines = audit(story.ledger, story.pia.key, story.ledger.head.header.height)
    reads = [(line["outcome"], line.get("refused_so_far")) for line in lines if line["action"] == "read"]
    assert reads == [("refused", None), ("refused", None), ("ok", None), ("refused", 4)]
