"""Readings that take long to decide wait their turn: whoever makes many of them delays their own member alone."""

import pytest

from caretrace.protocol.access import RequestAccess, ServeAccess
from caretrace.protocol.consent import PROVISIONS_MAX, PROVISIONS_PER_GRANTEE_MAX, ChangeCareTeam
from caretrace.protocol.transaction import Transaction, derived_id
from node.ledger.contracts.access_decisions import applicable_provision_count
from node.ledger.execution.includable import BlockInvalidError, find_censored_transactions, select_transactions
from node.ledger.execution.quotas import PROVISIONS_PER_MEMBER_MAX
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import Story

FAY = Actor("fay")
LISTS = 3
A_BLOCK = PROVISIONS_PER_MEMBER_MAX // (LISTS * PROVISIONS_PER_GRANTEE_MAX)


@pytest.fixture
def story() -> Story:
    """Pia has granted ben, south and everyone as much as may stand."""
    story = Story()
    story.enrol(FAY, "east")
    below = (provision("deny", purposes=("HRESCH",)),) * (PROVISIONS_MAX - 1)
    for actor in ({"practitioners": (story.ben.key,)}, {"members": ("south",)}, {}):
        for _ in range(PROVISIONS_PER_GRANTEE_MAX // PROVISIONS_MAX):
            story.grant(provision(purposes=("TREAT",), provisions=below, **actor))
    assert applicable_provision_count(story.ledger.state, story.pia.key, story.ben.key, "south") == (
        LISTS * PROVISIONS_PER_GRANTEE_MAX
    )
    return story


def asks(story: Story, count: int, who: Actor, member: str) -> list[Transaction]:
    request = RequestAccess(story.record, "TREAT")
    return [story.sign("access.request", request, [who], member) for _ in range(count)]


def test_what_is_too_much_to_decide_waits_and_keeps_no_other_member_waiting(story: Story) -> None:
    heavy = asks(story, 2 * A_BLOCK, story.ben, "south")
    others = asks(story, 5, FAY, "east")

    first = select_transactions([*heavy, *others], story.ledger, story.genesis, story.time_ms + 1000)
    blamed = find_censored_transactions(first.left, first.included, story.time_ms + 1000, story.ledger, story.genesis)
    codes = {outcome.code for outcome in story.order(*first.included)}
    second = select_transactions(first.left, story.ledger, story.genesis, story.time_ms + 1000)

    assert first.included == (*heavy[:A_BLOCK], *others)
    assert (second.included, first.dropped, second.left) == (tuple(heavy[A_BLOCK:]), (), ())
    assert (codes, blamed) == ({"ok"}, [])


def test_a_primary_that_has_more_decided_than_a_block_may_ask_for_gets_no_vote(story: Story) -> None:
    with pytest.raises(BlockInvalidError, match=f"transaction {A_BLOCK} is not includable: block.decisions_full"):
        story.order(*asks(story, A_BLOCK + 1, story.ben, "south"))


def test_nobody_uses_up_a_members_share_by_serving_what_its_people_once_asked_for(story: Story) -> None:
    served, over = (derived_id(story.request().id) for _ in range(2))
    story.serve(served)
    story.wait(story.genesis.parameters.permit_s)
    live = derived_id(story.request().id)
    ask = asks(story, 1, story.ben, "south")

    def let_in(access: bytes, member: str) -> bool:
        calls = [story.sign("access.served", ServeAccess(access), [service(member)], member) for _ in range(A_BLOCK)]
        return ask[0] in select_transactions([*calls, *ask], story.ledger, story.genesis, story.time_ms + 1000).included

    assert [let_in(served, "north"), let_in(over, "north"), let_in(live, "east")] == [True, True, True]
    assert not let_in(live, "north"), "what its custodian serves has to be decided"


def test_what_a_care_team_is_granted_counts_for_each_who_belongs_to_it(story: Story) -> None:
    formed = story.do("consent.change_care_team", ChangeCareTeam(None, (FAY.key,), ()), [story.pia])
    before = applicable_provision_count(story.ledger.state, story.pia.key, FAY.key, "east")

    story.grant(provision(care_teams=(derived_id(formed.id),), purposes=("TREAT",)))

    assert applicable_provision_count(story.ledger.state, story.pia.key, FAY.key, "east") == before + 1
    assert applicable_provision_count(story.ledger.state, story.pia.key, None, "east") == before
