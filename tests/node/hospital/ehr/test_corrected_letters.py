"""The node reads a letter's Binary again when it may have changed, although its DocumentReference has not."""

from base64 import b64encode

import pytest

from tests.support.ehr_network import ehr_town, with_gateway
from tests.support.fhir_gateways import PIA
from tests.support.mock_ehr import entry, outcome

LETTERS = "DocumentReference"
DAILY = "15 mg every day"
WEEKLY = "15 mg once a week"


@pytest.fixture
async def town(tmp_path):
    async with ehr_town(tmp_path, searches=(LETTERS,)) as made, with_gateway(made):
        made.ehr.put(entry(LETTERS, "d1", "Letter", content=[{"attachment": {"url": "Binary/b1"}}]), binary(DAILY))
        made.grant()
        await made.settle()
        yield made


def binary(text):
    data = b64encode(text.encode()).decode()
    return {"resourceType": "Binary", "id": "b1", "contentType": "text/plain", "data": data}


async def tell(town, kind, more=""):
    text = f"MSH|^~\\&|EHR|NORTH|CARETRACE|NORTH|20261201120000||{kind}|1|P|2.5\rPID|1||4711\r{more}"
    assert b"MSA|AA" in await town.source.admissions.handle_message(text.encode())
    await town.settle()


async def read(town):
    """The text of the letter, and whether the search has a gap besides the types that this hospital never copies."""
    found, gaps = await town.search(LETTERS)
    (current,) = [each for each in found if each["status"] == "current"]
    name = current["content"][0]["attachment"]["url"].rpartition("/")[2]
    letter = await town.gateway.send("ito", "GET", f"/Binary/{name}", headers={"accept": "text/plain"})
    return letter.text, any(not code.endswith(".not_copied") for code in gaps)


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["document message", "corrected result", "source pull", "a day"])
async def test_a_corrected_text_arrives(town, cause):
    town.ehr.put(binary(WEEKLY))
    await tell(town, "ADT^A08")
    assert town.ehr.requests.count("Binary/b1") == 1

    if cause == "source pull":
        await town.source.request_sync(PIA.key, {})
    elif cause == "a day":
        town.source.progress.files[PIA.key].parts_read_ms[LETTERS] -= 25 * 3_600_000
    elif cause == "document message":
        await tell(town, "MDM^T08")
    else:
        await tell(town, "ORU^R01", f"OBR{'|' * 25}C")
    await town.refresh()

    assert await read(town) == (WEEKLY, False)


async def test_an_unchanged_text_adds_nothing_and_one_that_cannot_be_read_again_stays_with_a_gap(town):
    height = town.chain.kept.head.height
    await tell(town, "MDM^T08")
    assert (town.chain.kept.head.height, town.ehr.requests.count("Binary/b1")) == (height, 2)

    town.ehr.intercept = {"Binary/b1": outcome(403, "no")}.get
    await tell(town, "MDM^T08")
    await town.refresh()

    assert (await read(town), await town.problems()) == ((DAILY, True), [(f"{LETTERS}/d1", "source.part_unread")])
