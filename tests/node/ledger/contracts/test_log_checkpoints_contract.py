import pytest

from caretrace.protocol.block import Outcome
from caretrace.protocol.own_log import LogSealed, SealLog, seal_id
from node.ledger.contracts.log_checkpoints import LOG_CHECKPOINTS
from tests.support.small_ledger import service
from tests.support.story import Story

ROOT = bytes(range(32))


def seal(story: Story, number: int, member: str = "north", root: bytes = ROOT) -> Outcome:
    return story.do("log.seal", SealLog(number, root), [service(member)], member)


def test_each_member_seals_in_order_and_at_most_once_in_50_minutes() -> None:
    story = Story()

    codes = [seal(story, 1).code, seal(story, 0).code, seal(story, 1).code, seal(story, 0, "south").code]
    story.wait(50 * 60)
    codes += [seal(story, number).code for number in (0, 2, 1)]

    assert codes == ["log.not_next", "ok", "log.too_soon", "ok", "log.not_next", "log.not_next", "ok"]
    assert (
        LOG_CHECKPOINTS.get(story.ledger.state, "north").number,
        LOG_CHECKPOINTS.get(story.ledger.state, "south").number,
    ) == (1, 0)


@pytest.mark.parametrize(("pause_ms", "code"), [(50 * 60_000 - 1, "log.too_soon"), (50 * 60_000, "ok")])
def test_exactly_50_minutes_are_enough(pause_ms: int, code: str) -> None:
    story = Story()
    seal(story, 0)
    due_ms = LOG_CHECKPOINTS.get(story.ledger.state, "north").time_ms + pause_ms
    story.time_ms = due_ms - 1000  # The next block comes a second later.

    assert seal(story, 1).code == code


def test_only_the_service_key_seals() -> None:
    story = Story()

    assert story.do("log.seal", SealLog(0, ROOT), [story.ben], "south").code == "signers.not_service_key"


def test_a_seal_is_found_by_its_number_and_its_root_adds_no_line_to_a_patients_trail() -> None:
    story = Story()
    before = list(story.ledger.trail(story.pia.key))

    seal(story, 0, root=story.pia.key)

    (place,) = story.ledger.trail(seal_id("north", 0))
    assert story.ledger.outcome(*place).events == (LogSealed("north", 0, story.pia.key),)
    assert list(story.ledger.trail(story.pia.key)) == before
