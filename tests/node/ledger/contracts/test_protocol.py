import pytest

from caretrace.protocol.codes import CATEGORIES, LOINC, Category, category_of
from caretrace.protocol.consent import Grant
from caretrace.protocol.members import AssignPrefix, Upgrade, upgrade_of
from caretrace.protocol.product_state import COMPANY_PREFIXES, CompanyPrefix
from caretrace.protocol.record import RegisterRecord
from node.ledger.contracts.protocol import PROTOCOL, scheduled_upgrade, version_in_force
from tests.support.governance_ledger import Council
from tests.support.provisions import provision
from tests.support.small_ledger import service
from tests.support.story import Story

MINUTE_MS = 60_000
VOTERS = ("north", "south", "east")


def upgrade_in(council: Council, minutes: int, version: int = 1) -> Upgrade:
    return Upgrade(version, (council.time_ms // MINUTE_MS + minutes) * MINUTE_MS)


def test_the_members_vote_moves_the_network_to_the_next_version_at_the_time_that_it_names() -> None:
    council = Council(version=0)
    upgrade = upgrade_in(council, 60)

    council.decide(upgrade.proposed_by("north"), *VOTERS)
    scheduled = scheduled_upgrade(council.ledger.state)
    council.time_ms = upgrade.at_ms - 1001
    council.add_record("laboratory")
    before = council.ledger.head.header
    council.add_record("laboratory")
    after = council.ledger.head.header

    assert scheduled == upgrade
    assert (before.time_ms, before.version) == (upgrade.at_ms - 1, 0)
    assert after.version == version_in_force(council.ledger.state) == 1
    assert scheduled_upgrade(council.ledger.state) is None


def test_the_prefix_that_carried_the_vote_is_gone_once_the_version_is_in_force_and_companies_keep_theirs() -> None:
    council = Council(version=0)
    council.decide(AssignPrefix("north", "0614141", True), *VOTERS)
    upgrade = upgrade_in(council, 1)
    council.decide(upgrade.proposed_by("north"), *VOTERS)

    council.time_ms = upgrade.at_ms
    council.add_record("laboratory")

    assert COMPANY_PREFIXES.get(council.ledger.state) == (CompanyPrefix("0614141", "north"),)


def test_from_version_1_on_every_block_changes_the_state_in_a_way_that_version_0_does_not() -> None:
    council = Council(version=1)
    entries = set()

    for _ in range(3):
        council.add_record("laboratory")
        entries.add(council.ledger.state.get(PROTOCOL.key()))

    assert len(entries) == 3
    assert None not in entries
    assert Council(version=0).ledger.state.get(PROTOCOL.key()) is None


def test_an_upgrade_that_is_accepted_after_its_time_has_no_effect() -> None:
    council = Council(version=0)
    upgrade = upgrade_in(council, 1)
    proposal = council.proposed(upgrade.proposed_by("north"))

    council.vote(proposal, "south")
    council.time_ms = upgrade.at_ms
    council.vote(proposal, "east")
    council.add_record("laboratory")

    assert council.entry(proposal).ending == "accepted"
    assert scheduled_upgrade(council.ledger.state) is None
    assert council.ledger.head.header.version == 0


def test_the_members_can_cancel_an_upgrade_and_schedule_another_one() -> None:
    council = Council(version=0)
    first = upgrade_in(council, 10)
    second = upgrade_in(council, 20)
    council.decide(first.proposed_by("north"), *VOTERS)

    council.decide(first.proposed_by("north", holds=False), *VOTERS)
    cancelled = scheduled_upgrade(council.ledger.state)
    council.decide(second.proposed_by("south"), *VOTERS)

    assert cancelled is None
    assert scheduled_upgrade(council.ledger.state) == second


def test_no_version_is_skipped() -> None:
    council = Council(version=0)
    upgrade = upgrade_in(council, 1, version=2)
    council.decide(upgrade.proposed_by("north"), *VOTERS)

    council.time_ms = upgrade.at_ms
    council.add_record("laboratory")

    assert council.ledger.head.header.version == 0


def test_only_a_prefix_of_the_reserved_range_stands_for_an_upgrade() -> None:
    upgrade = Upgrade(1, 29_000_000 * MINUTE_MS)

    assert upgrade.prefix == "990129000000"
    assert upgrade_of(upgrade.prefix) == upgrade
    assert [upgrade_of(prefix) for prefix in ("0614141", "061414129000", "99012900000")] == [None, None, None]


@pytest.mark.parametrize(("version", "code"), [(1, "category.unknown"), (2, "ok")])
def test_a_new_category_of_records_is_known_from_its_protocol_version_on(
    version: int, code: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    dental = Category(
        name="dental",
        display="teeth",
        system=LOINC,
        code="28570-0",
        resource_types=("Tooth",),
        since=2,
        instead="procedure",
    )
    monkeypatch.setitem(CATEGORIES, "dental", dental)
    story = Story(version=version)
    record = RegisterRecord(story.pia.key, "dental", (), 2020, b"c" * 32, b"pointer")

    registered = story.do("record.register", record, [service("north")])
    granted = story.do(
        "consent.grant", Grant(provision(purposes=("TREAT",), categories=("dental",)), None), [story.pia]
    )

    assert (registered.code, granted.code) == (code, code)
    assert category_of("Tooth", version) == ("procedure" if version == 1 else "dental")
