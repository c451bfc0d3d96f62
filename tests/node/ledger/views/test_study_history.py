"""Until when an earlier version of a study has run."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from node.ledger.views.study_history import list_past_versions
from tests.support.research_ledger import Cohorts, rule


@pytest.fixture
def cohorts(tmp_path: Path) -> Iterator[Cohorts]:
    made = Cohorts(path=tmp_path / "ledger")
    with closing(made.ledger):
        yield made


def test_a_version_ends_when_the_next_one_is_registered_and_not_at_its_approval(cohorts: Cohorts) -> None:
    study = cohorts.approved()
    assert cohorts.state_study(study).code == "ok"
    closed_height = cohorts.ledger.head.height
    before_approval = [*list_past_versions(cohorts.ledger, study)]
    assert cohorts.set_rule(rule()).code == "ok"
    assert cohorts.approve(study, 2).code == "ok"

    (past,) = list_past_versions(cohorts.ledger, study)

    assert (past.version, past.end_height, before_approval) == (1, closed_height, [past])
    assert not past.was_permitted_by(rule(), closed_height + 1)
