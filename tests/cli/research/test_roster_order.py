"""A study knows the order of its participants on the ledger, so a roster must not have that order."""

import pytest

from node.hospital.research.export_participants import ExportParticipantService
from tests.support.fixtures.study_exports_fixtures import HOSPITALS, Exporting
from tests.support.operated_nodes import operated

pytestmark = pytest.mark.smoke


def test_the_order_of_a_roster_does_not_reveal_its_patients(tmp_path_factory, monkeypatch):
    rosters = []
    list_participants = ExportParticipantService.roster

    def record_roster(*arguments):
        roster = list_participants(*arguments)
        rosters.append([entry.pseudonym for entry in roster.lines])
        return roster

    monkeypatch.setattr(ExportParticipantService, "roster", record_roster)
    with operated(tmp_path_factory.mktemp("e"), names=HOSPITALS) as network:
        Exporting(network, 12).begin().export()

    assert max(map(len, rosters)) == 4
    assert rosters == [sorted(roster) for roster in rosters]
