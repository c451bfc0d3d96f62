"""A study's export says so if a custodian keeps records closed because it has lost their links."""

from caretrace.protocol.consent import Exclude
from caretrace.protocol.ids import IdKind
from tests.support.fixtures.study_exports_fixtures import HOSPITALS, Exporting
from tests.support.operated_nodes import operated
from tests.support.provisions import provision
from tests.support.store_damage import damage_row


def test_a_result_that_only_may_belong_to_an_excluded_one_counts_as_damaged(tmp_path_factory):
    with operated(tmp_path_factory.mktemp("e"), names=HOSPITALS) as network:
        studies = Exporting(network, results=2)
        patient = studies.patients[0]
        keys = network.nodes["north"].data_keys
        exclusion = Exclude(provision("deny", records=(IdKind.RECORD.parse(studies.records[0][1]),)), False)
        assert studies.chain.do("consent.exclude", exclusion, [patient]).code == "ok"
        keys.put_value(links := b"wholes " + patient.key, b"")
        damage_row(keys.store.place, keys._known(links))

        answer = studies.begin().export()

    assert min(studies.values()) == 1
    assert answer["left_out"] == {"damaged records": 1}
    assert answer["incomplete"] == [{"member": "north", "cause": "lost", "types": [], "patients": 1}]
