"""What comes again is the same record: every case of ``tests/cases/identity.json``, typed as ``record import``."""

import json
from pathlib import Path

import pytest

from node.hospital.records.ingest import executor as ingest_executor
from node.hospital.records.ingest import service as ingest
from tests.support.ingest_cases import CASES, MAIN_CASES, Json, Play, hospital

pytestmark = pytest.mark.slow

# Only FHIR has updates: tests/node/servers/gateway plays these cases.
IMPORTED = [name for name, case in CASES.items() if not any("put" in step for step in case["steps"])]


async def by_import(play: Play, step: Json) -> list[Json]:
    did = play.patient(step)
    folder = play.node.folder
    entries = play.entries(step, {"identifier": {"system": "urn:ietf:rfc:3986", "value": did}})
    (folder / "file.json").write_text(json.dumps({"resourceType": "Bundle", "type": "collection", "entry": entries}))
    command = ["record", "import", str(folder / "file.json"), "--patient", did]
    command += ["--system", step.get("source", "ehr")]
    if said := step.get("said"):
        is_again = play.records.get(said) and step["answer"] == ["different"]
        answer = ["--again", play.records[said], "--basis", "legal-claims"] if is_again else []
        command += answer or ["--answer", f"1={play.records.get(said, said)}"]
    told = await play.type(*command, exit_code=int("ask" in step["answer"]))
    # The import itself leaves out the older versions in a history, and has no row for what withdraws nothing.
    left_out = {"answer": "nothing" if told["withdrawn"] else "older"}
    count = sum(each["resource"]["resourceType"] != "Binary" for each in entries)  # A Binary goes into its letter.
    return [*told["records"], *[left_out] * (count - len(told["records"]))]


def outline(name: str) -> list[Json]:
    """Return what happens in a case and what is answered, without the resources."""
    return [{key: value for key, value in step.items() if key != "deliver"} for step in CASES[name]["steps"]]


def has_several_entries_in_a_file(name: str) -> bool:
    return any(len(step.get("deliver", ())) > 1 for step in CASES[name]["steps"])


def only_varies_an_earlier_case(name: str) -> bool:
    """Then the command has nothing new to do. The node's verdict is also checked by the tests of the gateway."""
    has_references = '"reference"' in json.dumps(CASES[name]["steps"])
    if name in MAIN_CASES or has_references or has_several_entries_in_a_file(name):
        return False
    return outline(name) in map(outline, IMPORTED[: IMPORTED.index(name)])


@pytest.mark.parametrize(
    "name",
    [pytest.param(name, marks=pytest.mark.long) if only_varies_an_earlier_case(name) else name for name in IMPORTED],
)
async def test_an_import_gives_the_right_answers(tmp_path: Path, name: str) -> None:
    async with hospital(tmp_path) as play:
        await play.run(CASES[name], by_import)


@pytest.mark.parametrize("name", [*MAIN_CASES, "erased-then-somebody-insists"])
async def test_the_answers_are_the_same_on_protocol_version_2(tmp_path: Path, name: str) -> None:
    async with hospital(tmp_path, version=2) as play:
        await play.run(CASES[name], by_import)


@pytest.mark.parametrize("name", [*filter(has_several_entries_in_a_file, IMPORTED)])
async def test_the_answers_are_the_same_if_each_entry_takes_its_own_request(
    tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.commands.record.record_import._SINGLE_RECORDS_MAX", 1)
    async with hospital(tmp_path, version=0) as play:
        await play.run(CASES[name], by_import)


@pytest.mark.parametrize("name", ["correction-fits-two", "id-of-something-else", "erased-then-somebody-insists"])
async def test_the_answers_are_the_same_for_an_entry_that_is_too_large_for_a_batch(
    tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cli.commands.record.record_import._BATCH_BYTES_MAX", 1)
    async with hospital(tmp_path) as play:
        await play.run(CASES[name], by_import)


SCAN = b"\x89PNG a scanned letter"
VACCINE = {"resourceType": "Immunization", "id": "v", "vaccineCode": {"coding": [{"code": "140"}]}}
VACCINE |= {"occurrenceDateTime": "2024-10-02", "primarySource": True, "doseQuantity": {"value": 0.5}}
VACCINE_XML = """<Immunization xmlns="http://hl7.org/fhir"><id value="v"/><vaccineCode><coding><code value="140"/>
</coding></vaccineCode><occurrenceDateTime value="2024-10-02"/><primarySource value="true">{}</primarySource>
<doseQuantity><value value="0.50"/></doseQuantity><patient><reference value="Patient/4711"/></patient></Immunization>"""


async def send(play: Play, verb: str, content: bytes, *more: str, exit_code: int = 0) -> Json:
    path = play.node.folder / "file"
    path.write_bytes(content)
    more += ("--category", "note") if verb == "add" else ()
    return await play.type("record", verb, str(path), "--patient", play.patient({}), *more, exit_code=exit_code)


async def test_a_resource_is_the_same_in_xml_unless_that_says_more(tmp_path: Path) -> None:
    extension = '<extension url="urn:x"><valueString value="by phone"/></extension>'
    async with hospital(tmp_path) as play:
        in_json = json.dumps(VACCINE | {"patient": {"reference": "Patient/4711"}})
        files = in_json, VACCINE_XML.format(""), VACCINE_XML.format(extension)
        answers = [(await send(play, "import", each.encode()))["records"][0]["answer"] for each in files]

    assert answers == ["different", "same", "corrected"]


@pytest.fixture(params=["scan", "resource", "long scan"])
def content(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> bytes:
    if request.param == "long scan":
        for limit in ("SMALL_BYTES_MAX", "RESOURCE_BYTES_MAX"):
            monkeypatch.setattr(ingest, limit, 8)
        monkeypatch.setattr(ingest_executor, "RESOURCE_BYTES_MAX", 8)
    return json.dumps(VACCINE).encode() if request.param == "resource" else SCAN


async def test_an_erased_content_is_added_by_hand_only_if_somebody_insists(tmp_path: Path, content: bytes) -> None:
    async with hospital(tmp_path) as play:
        erased = play.records["1"] = (await send(play, "add", content))["record"]
        await play.act({"do": "erase", "record": "1"})

        assert (await send(play, "add", content, exit_code=4))["error"]["code"] == "record.erased"
        insisting = "--again", erased, "--basis", "legal-claims"
        first, second = [(await send(play, "add", content, *insisting))["record"] for _ in range(2)]
        assert first == second != erased


async def test_a_content_that_is_added_twice_keeps_its_labels_and_its_exclusion(tmp_path: Path, content: bytes) -> None:
    async with hospital(tmp_path) as play:
        play.records["1"] = (await send(play, "add", content, "--sensitivity", "HIV"))["record"]
        await play.act({"do": "exclude", "record": "1", "name": "mine"})
        assert (await send(play, "add", content))["record"] == play.records["1"]
        play.records["2"] = (await send(play, "add", content, "--new"))["record"]
        play.records["3"] = (await send(play, "add", SCAN + b" about something else"))["record"]

        twin, other = (play.documents()[number] for number in "23")
        assert (twin["labels"], twin["shut_by"]) == ({"HIV"}, ["mine"])
        assert (other["labels"], other["shut_by"]) == (set(), [])
