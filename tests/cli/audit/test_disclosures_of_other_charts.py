"""The accounting of disclosures covers a patient's other charts, or names them."""

from collections.abc import Iterator

import pytest

from caretrace.client.errors import CareTraceError
from caretrace.client.http import NodeClient
from caretrace.operations.trail import PATIENT_TRAIL
from tests.cli.conftest import enrol
from tests.support.audit_trail_ledger import tell
from tests.support.fixtures.claiming_charts_fixtures import Desk
from tests.support.operated_nodes import operated

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def desk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Desk]:
    """Two of pia's records were disclosed. She has linked her chart with that of her second key, lea."""
    with operated(tmp_path_factory.mktemp("linked")) as network:
        enrol(network)
        tell(network)
        made = Desk(network)
        made.new_key("lea")
        made("patient register --as lea")
        made("patient link --as lea --with pia")
        yield made


@pytest.mark.parametrize("options", ["", "--all", "--fold", "--whole-ledger"])
def test_each_of_two_linked_charts_has_the_disclosures_of_both(desk: Desk, options: str) -> None:
    of_pia = desk(f"audit disclosures pia {options}")
    of_lea = desk(f"audit disclosures lea {options}")

    assert of_lea["disclosures"] == of_pia["disclosures"] != []
    assert (of_lea["excluded"], "gaps" in of_lea) == (of_pia["excluded"], False)


def test_a_chart_whose_trail_the_caller_may_not_see_is_a_gap(desk: Desk, monkeypatch: pytest.MonkeyPatch) -> None:
    pia = desk("audit disclosures pia")["patient"]
    get = NodeClient.get

    def refusing(client: NodeClient, path: str, *arguments: object, **query: object) -> object:
        if path == PATIENT_TRAIL.path(did=pia):
            raise CareTraceError("http.not_yours", "it is somebody else's")
        return get(client, path, *arguments, **query)

    monkeypatch.setattr(NodeClient, "get", refusing)

    answer = desk("audit disclosures lea")

    assert (answer["disclosures"], [pia in each for each in answer["gaps"]]) == ([], [True])
