import pytest
from msgspec.structs import replace

from caretrace.answers.product import PackVerdict
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import Json, convert_response
from caretrace.protocol.product_state import ProvenPack
from cli.commands.product import queries
from cli.commands.product.packs import PackIdentifier

ASKED = PackIdentifier("614141123452", "0042", "A-17")
PROVEN = ProvenPack(
    gtin="00614141123452",
    serial="0042",
    lot="A-17",
    expiry_s=1_846_022_399,
    maker="north",
    verdict="genuine",
    reason="genuine",
    height=9,
    time_ms=1_790_000_000_000,
    container=None,
)
TOLD: Json = {
    "gtin": "00614141123452",
    "serial": "0042",
    "verdict": "genuine",
    "reason": None,
    "lot": "A-17",
    "expiry": "2028-06-30T23:59:59Z",
    "maker": "north",
}


def require_proven(asked: PackIdentifier, told: Json, proven: ProvenPack | None) -> None:
    queries.check_verdict_against_proof(asked, convert_response(told, PackVerdict), proven)


def test_a_verdict_that_is_proven_is_believed() -> None:
    require_proven(ASKED, TOLD, PROVEN)
    require_proven(ASKED._replace(lot="A-18"), TOLD | {"verdict": "wrong-lot"}, PROVEN)
    require_proven(ASKED._replace(expiry="280600"), TOLD, PROVEN)
    require_proven(ASKED._replace(expiry="290630"), TOLD | {"verdict": "wrong-expiry"}, PROVEN)
    require_proven(ASKED, TOLD | {"verdict": "unknown"}, None)


@pytest.mark.parametrize("proven", ["genuine", "dispensed", "expired"])
def test_a_local_recall_contradicts_no_proof(proven) -> None:
    require_proven(ASKED, TOLD | {"verdict": "recalled"}, replace(PROVEN, verdict=proven))


@pytest.mark.parametrize(
    ("asked", "told", "proven"),
    [
        pytest.param(ASKED, TOLD, None, id="no proof at all"),
        pytest.param(ASKED, TOLD, replace(PROVEN, serial="0043"), id="the proof of another pack"),
        pytest.param(ASKED, TOLD, replace(PROVEN, gtin="00614141999996"), id="the proof of another product"),
        pytest.param(ASKED, TOLD, replace(PROVEN, verdict="recalled"), id="a pack that is recalled"),
        pytest.param(ASKED._replace(lot="A-18"), TOLD, PROVEN, id="a pack of another lot than it says"),
        pytest.param(ASKED._replace(expiry="290630"), TOLD, PROVEN, id="a pack that shows another expiry"),
        pytest.param(ASKED, TOLD | {"verdict": "wrong-lot"}, PROVEN, id="a wrong lot that is right"),
        pytest.param(ASKED, TOLD | {"expiry": "2038-06-30T23:59:59Z"}, PROVEN, id="a later expiry"),
        pytest.param(ASKED, TOLD | {"expiry": None}, PROVEN, id="no expiry"),
        pytest.param(ASKED, TOLD | {"maker": "south"}, PROVEN, id="another maker"),
    ],
)
def test_a_node_that_lies_lets_no_counterfeit_pass(
    asked: PackIdentifier, told: Json, proven: ProvenPack | None
) -> None:
    with pytest.raises(CareTraceError) as refused:
        require_proven(asked, told, proven)

    assert (refused.value.code, refused.value.exit_code) == ("receipt.invalid", Exit.UNVERIFIED)
