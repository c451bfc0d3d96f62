"""What is given up at the lower end of a ledger leaves it whole, and comes back as it was."""

import shutil
from contextlib import closing
from pathlib import Path

from storage.database import AREAS, Database
from tests.support.fixtures.partial_verification_fixtures import verified
from tests.support.small_ledger import Actor
from tests.support.snapshot_imports import drop, kept, opened, take_one_below
from tests.support.story import Story


def entries(database: Database) -> dict[str, list[tuple[bytes, bytes]]]:
    return {name: list(database.scan(area)) for area, name in AREAS.items()}


def test_a_ledger_without_its_lowest_blocks_is_whole_and_gets_them_back_as_they_were(tmp_path: Path) -> None:
    story = Story(path=tmp_path / "kept" / "ledger", version=0)
    for number in range(6):
        story.register(Actor(f"patient {number}"))
    kept(story).close()
    shutil.copytree(tmp_path / "kept", tmp_path / "pruned")
    target = tmp_path / "pruned" / "ledger"

    with closing(opened(story, target)) as ledger:
        before = entries(ledger.database)
        for _ in range(4):
            drop(ledger)
    report = verified(story, target)
    with closing(opened(story, tmp_path / "kept" / "ledger")) as whole, closing(opened(story, target)) as ledger:
        story.ledger.ledger = whole  # type: ignore[union-attr]
        first = ledger.history_from
        while ledger.history_from > 1:
            take_one_below(story, ledger)
        after = entries(ledger.database)

    assert (report.first_bad, report.from_height, first) == (None, 5, 5)
    assert after == before
    assert verified(story, target).first_bad is None
