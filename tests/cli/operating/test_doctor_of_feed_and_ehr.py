"""``doctor`` names a silent HL7 feed, and the parts of the summary that the EHR does not give."""

from types import SimpleNamespace

import pytest

from caretrace.answers.source import SourceStatus
from cli.diagnostics.purpose import check_ehr_types, check_feed
from node.servers.api.ehr import EhrRoutes
from node.settings.config import Config
from node.summary_definition import CHART_TYPES
from tests.support.ehr_network import ehr_town
from tests.support.mock_ehr import outcome


@pytest.mark.parametrize(
    ("last", "state", "detail"),
    [
        (None, "doubtful", "since the node started"),
        ("1970-01-01T08:01:00.000Z", "good", "08:01"),
    ],
)
def test_a_feed_is_good_once_it_has_sent(last, state, detail):
    counts = dict.fromkeys(("followed", "waiting", "delay_seconds", "problems"), 0)
    source = SourceStatus(fhir=None, outage=None, answered=None, mllp="127.0.0.1:2575", last_message=last, **counts)

    (finding,) = check_feed(source)

    assert (finding.state, detail in finding.detail) == (state, True)


async def warnings(town):
    source = await EhrRoutes(SimpleNamespace(ehr=town.source)).source()
    findings = check_ehr_types(Config(name="north", listen=(), source=town.source.settings), source)
    return "\n".join(each.detail for each in findings if each.state != "good")


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "section"), [("Flag", "alerts"), ("Immunization", "immunisations")])
async def test_a_type_is_named_until_the_ehr_permits_it(tmp_path, kind, section):
    async with ehr_town(tmp_path) as town:
        town.ehr.intercept = lambda path: outcome(403, "no") if path.startswith(kind) else None
        assert "not known" in await warnings(town)
        town.grant()
        await town.settle()
        assert f"does not permit {kind} ({section})," in await warnings(town)

        town.ehr.intercept = lambda _: None
        await town.refresh()
        assert await warnings(town) == ""

        town.start(searches=CHART_TYPES)
        assert "leaves out Flag (alerts)" in await warnings(town)
