"""An operator connects the EHR, tests it, and imports Bulk Data exports with many patients and deletions."""

import json
import time
from collections.abc import Iterator
from pathlib import Path
from tempfile import mkdtemp

import pytest
import trio

from caretrace.keys.did import encode_did
from node.hospital.ehr.fhir.bulk import BulkExportFileIndex
from node.hospital.ehr.fhir.export_folders import InvalidExportError
from node.settings.home import Home, load_config
from node.summary_definition import EHR_SEARCHES
from tests.support.ehr_network import FOR_SOUTH
from tests.support.mock_ehr import CLIENT, SYSTEM, entry, mock_ehr, outcome, patient
from tests.support.operated_nodes import Operated, operated
from tests.support.program import answer_of, caretrace
from tests.support.service_user_homes import home_of_service, not_of_service, only_for_root
from tests.support.small_ledger import Actor
from tests.support.source_tree import ROOT
from tests.support.vendor_ehrs import Medplum, OracleHealth

pytestmark = pytest.mark.slow

CASES = ROOT / "tests" / "cases" / "bulk-data"
NORTH = ("--node", "north")


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Operated]:
    """North takes exports, but has no EHR to ask."""
    with operated(tmp_path, names=("north",), settings=f'patient_number_system = "{SYSTEM}"') as running:
        yield running


def load_config_with(home: Path, source: str, more: str = ""):
    own = f'name = "north"\nlisten = ["/ip4/127.0.0.1/tcp/4101"]\npatient_number_system = "{SYSTEM}"\n{more}\n'
    (home / "config.toml").write_text(f"{own}[source]\n{source}")
    return load_config(Home(home), {})


def link(network: Operated, number: str) -> str:
    network.chain.register(who := Actor(number))
    network.nodes["north"].mrn_index._link(who.key, [f"{SYSTEM}|{number}"], None)
    return encode_did(who.key)


def logged_after_a_start(network: Operated, patient: str) -> list[str]:
    north = network.nodes["north"]
    trio.run(north.waiting_entries.step)
    assert list(network.folder.glob("north/own_log.waiting/*")) == []
    return sorted(each.line.what for each in north.access_log.entries_of([patient]).lines if "EHR" in each.line.what)


def standings(network: Operated, did: str) -> list[tuple[str, bool]]:
    records = network.ask("record", "list", "--patient", did, *NORTH)["records"]
    return sorted((each["category"], each["entered_in_error"]) for each in records if each["newest"] == each["record"])


def write(path: Path, *resources, end: str = "\n", encoding: str = "utf-8") -> str:
    path.parent.mkdir(exist_ok=True)
    path.write_bytes("".join(json.dumps(each, ensure_ascii=False) + end for each in resources).encode(encoding))
    return str(path)


def deletion(*names):
    return {"resourceType": "Bundle", "entry": [{"request": {"method": "DELETE", "url": each}} for each in names]}


def test_an_export_adds_the_records_of_linked_patients_counts_the_others_and_can_be_repeated(network):
    first = link(network, "N-121")
    second = link(network, "N-122")

    done = network.ask("source", "import", str(CASES / "export"), *NORTH)
    again = network.run("source", "import", str(CASES / "export"), *NORTH)

    assert (done["patients"], done["records"]) == ({"linked": 2, "patient.unknown": 1}, {"added": 2, "left out": 1})
    assert [len(standings(network, each)) for each in (first, second)] == [1, 1]
    assert (again.exit_code, "2 were here" in again.stdout, "1 patients have no chart" in again.stdout) == (
        0,
        True,
        True,
    )
    refusal = network.refusal("record", "import", str(CASES / "export"), "--patient", first, *NORTH, exit_code=1)
    assert "caretrace source import" in refusal["hint"]


def test_a_deleted_file_withdraws_what_an_import_has_added(network):
    did = link(network, "N-109")
    network.ask("record", "import", str(CASES / "deleted-1.json"), "--patient", did, *NORTH)
    deleting = ("source", "import", str(CASES / "deleted-2.ndjson"), *NORTH)

    assert "--system" in network.run(*deleting).stderr
    assert standings(network, did) == [("medication", False)]
    assert [network.ask(*deleting, "--system", "import")["withdrawn"] for _ in range(2)] == [1, 0]
    assert standings(network, did) == [("medication", True)]


def test_an_export_registers_patients_without_a_key_and_later_ones_need_no_patient_resource(network, tmp_path):
    network.nodes["north"].registrar.is_on = True
    prescription = entry("MedicationRequest", "1", "", medicationReference={"reference": "Medication/1"})
    write(tmp_path / "a/Patient.NDJSON", patient("p1", "1", "Müller"), patient("p2", "2"), encoding="cp1252")
    write(tmp_path / "a/Medication.ndjson", {"resourceType": "Medication", "id": "1", "code": {"text": "Warfarin"}})
    write(
        tmp_path / "a/rest.jsonl", prescription, entry("Condition", "1", "Asthma"), end="\r\n\r\n", encoding="utf-8-sig"
    )
    importing = ("source", "import", str(tmp_path / "a"), *NORTH)
    assert "line 1: it is not in UTF-8; name its encoding with --encoding" in network.run(*importing).stderr
    left_out = network.ask(*importing, "--encoding", "windows-1252", "--linked-only")
    done = network.ask(*importing, "--encoding", "windows-1252")
    assert (left_out["patients"], done["patients"], done["problems"]) == ({"patient.unknown": 1}, {"registered": 1}, 0)
    names = network.nodes["north"].patient_search.names
    assert (names.by_mrn(f"{SYSTEM}|1").person.family, names.by_mrn(f"{SYSTEM}|2")) == ("Müller", None)

    later = write(tmp_path / "b.ndjson", entry("AllergyIntolerance", "1", "Latex"), deletion("Condition/1", "Goal/4"))
    done = network.ask("source", "import", later, *NORTH)

    assert (done["records"], done["deleted"], done["withdrawn"]) == ({"added": 1}, 2, 1)
    did = encode_did(names.by_mrn(f"{SYSTEM}|1").did)
    assert standings(network, did) == [("allergy", False), ("condition", True), ("medication", False)]


def test_a_duplicate_s_records_go_to_the_survivor_until_an_export_shows_that_the_merge_is_undone(network, tmp_path):
    did = link(network, "4711")
    other = patient("p2", "4800")
    records = (
        patient("p1", "4711"),
        entry("Condition", "c1", "Asthma"),
        entry("AllergyIntolerance", "a2", "Latex", "p2"),
    )
    merged = other | {"link": [{"type": "replaced-by", "other": {"reference": "Patient/p1"}}]}

    network.ask("source", "import", write(tmp_path / "a.ndjson", *records, merged), *NORTH)
    assert standings(network, did) == [("allergy", False), ("condition", False)]

    network.run("source", "import", write(tmp_path / "b.ndjson", *records, other), *NORTH)
    assert standings(network, did) == [("allergy", True), ("condition", False)]
    assert "source pull 4711 --other-person 4800" in network.run("source", "problems", *NORTH).stdout

    separating = ("source", "pull", "4711", *NORTH, "--other-person")
    assert "only MRN" in network.run(*separating, "4711").stderr
    assert network.ask(*separating, "4800")["problems"] == []


def test_lines_and_resources_that_cannot_be_used_are_named_and_hold_up_no_other(network, tmp_path):
    did = link(network, "4711")
    letter = entry("DocumentReference", "d1", "Letter", content=[{"attachment": {"url": "Binary/9"}}])
    lines = (patient("p1", "4711"), [1], entry("Condition", "c1", "Asthma"), outcome(0, "Goal failed")[2], letter)
    path = write(tmp_path / "export.ndjson", *lines, entry("Condition", "c2", "Gout", of="p9"))

    done = network.ask("source", "import", path, *NORTH, exit_code=1)

    assert (done["patients"], len(standings(network, did))) == ({"linked": 1, "source.no_patient": 1}, 2)
    assert [each.split(":")[0] for each in done["faults"]] == ["export.ndjson, line 2", "export.ndjson, line 4"]
    listed = network.run("source", "problems", *NORTH).stdout
    assert all(each in listed for each in ("4711", "DocumentReference/d1"))
    assert network.ask("source", "status", *NORTH)["problems"] == 2
    assert network.refusal("source", "pull", "4711", *NORTH, exit_code=1)["code"] == "source.off"


@pytest.mark.parametrize(
    ("name", "content", "words"),
    [
        ("a.ndjson.gz", b"\x1f\x8b", "unpack"),
        ("a.ndjson", b"\x1f\x8b\x08\x00", "unpack"),
        ("a.ndjson", "{}".encode("utf-16"), "UTF-16"),
        ("a.txt", b"", "no .ndjson"),
        ("job.txt", b"", "only a part"),
    ],
)
def test_a_folder_that_is_no_whole_export_is_refused_with_the_reason(tmp_path, name, content, words):
    (tmp_path / "export").mkdir()
    (tmp_path / "export" / name).write_bytes(content)

    with pytest.raises(InvalidExportError, match=words):
        BulkExportFileIndex(tmp_path / "export", tmp_path / "index.db")


@only_for_root
def test_root_creates_the_key_for_the_services_user(tmp_path: Path) -> None:
    load_config_with(tmp_path, "")
    (tmp_path / "keys").mkdir()
    with home_of_service(tmp_path) as home:
        keys = answer_of(caretrace("source", "key", "--home", str(home), "--json", folder=tmp_path))["keys"]

        assert (len(keys), Home(home).ehr_key_file.exists(), not_of_service(home)) == (2, True, [])


def test_an_operator_registers_the_key_tests_the_searches_and_continues_an_export(network, tmp_path, monkeypatch):
    home = network.folder / "north"
    pauses = []
    folder = str(tmp_path / "export")
    network.write_key_file("north")
    monkeypatch.setattr(time, "sleep", pauses.append)
    with mock_ehr() as ehr:
        load_config_with(home, f'fhir = "{ehr.base}"\nclient_id = "{CLIENT}"', "register_without_key = true")
        ehr.put(patient("p1", "4711"), entry("Condition", "c1", "Asthma"), entry("Condition", "c2", "Gout"))
        ehr.keys = []
        assert "caretrace source key" in network.refusal("source", "test", "4711", *NORTH, exit_code=1)["message"]
        ehr.keys = json.loads(network.run("source", "key", *NORTH).stdout)["keys"]
        assert network.ask("source", "key", *NORTH)["keys"] == ehr.keys

        ehr.intercept = lambda path: outcome(400, "category is required") if path.startswith("Observation") else None
        tried = {
            each["search"]: each for each in network.ask("source", "test", "4711", *NORTH, exit_code=1)["searches"]
        }
        assert (tried["Condition"]["found"], tried["Patient?birthdate"]["found"]) == (2, 1)
        assert [name for name, each in tried.items() if each["problem"]] == ["Observation"]

        ehr.delete("Condition/c2")
        ehr.intercept = lambda path: (200, {}, b"") if path == "jobs/1/Condition" else None
        exporting = ("source", "export", folder, "--since", "2026-11-01T00:00:00+01:00", *NORTH)
        assert "has announced 1" in network.refusal(*exporting, exit_code=1)["message"]
        ehr.intercept = lambda _: None
        assert (network.ask(*exporting)["time"], pauses) == ("2026-12-01T02:00:00Z", [7])
        assert (sum("$export" in each for each in ehr.requests), ehr.requests[-1]) == (1, "DELETE jobs/1")

    did = link(network, "4711")
    assert b"4711" not in b"".join(path.read_bytes() for path in (home / "own_log.waiting").iterdir())
    assert logged_after_a_start(network, did) == ["chart in the EHR, as an export", "entries in the EHR, as counts"]
    done = network.ask("source", "import", folder, *NORTH)
    assert (done["records"], done["deleted"]) == ({"added": 1}, 1)


# --- What an export lacks ---------------------------------------------------------------------------------------------

PIA = patient("p1", "4711")
ALLERGY = "AllergyIntolerance"
NO_ALLERGY = entry(ALLERGY, "a1", "No known allergy")
ASTHMA = entry("Condition", "c1", "Asthma")
ALL_TYPES = f"_type=Patient,{','.join(each.partition('?')[0] for each in EHR_SEARCHES)}"
WHOLE = f"Patient/$export?{ALL_TYPES}"


@pytest.fixture
def exported(network, tmp_path):
    """Imports an export of a day in December. Returns the exit code, and a reader's gaps that have a time."""
    did = link(network, "4711")
    network.chain.grant(Actor("4711"), FOR_SOUTH)

    def run(day, *resources, request=WHOLE, options=()):
        folder = Path(mkdtemp(dir=tmp_path))
        write(folder / "all.ndjson", *resources)
        manifest = {"transactionTime": f"2026-12-0{day}T00:00:00Z", "request": f"https://ehr.example/{request}"}
        if request:
            (folder / "manifest.json").write_text(json.dumps(manifest))
        done = network.run("source", "import", str(folder), *options, *NORTH)
        exit_code, run.output = done.exit_code, done.stdout
        run.gaps = network.ask("record", "list", "--patient", did, *NORTH).get("incomplete", [])
        gaps = [each for each in run.gaps if each.get("as_of")]
        return exit_code, [(each["types"], each["as_of"][:10] if request else "") for each in gaps]

    run.did = did
    return run


def saved_by_a_client(folder: Path, day: int, files: dict, request: str = WHOLE, *, counts: bool = True) -> str:
    """Writes a folder as SMART's client does, with a manifest that lists each file."""
    manifest = {"transactionTime": f"2026-12-0{day}T00:00:00Z", "request": f"https://ehr.example/{request}"}
    for name, resources in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        write(folder / name, *resources)
        listed = {"type": resources[0]["resourceType"], "url": f"https://ehr.example/files/{name}"}
        listed |= {"count": len(resources)} if counts else {}
        manifest.setdefault(name.rpartition("/")[0] or "output", []).append(listed)
    (folder / "manifest.json").write_text(json.dumps(manifest))
    return str(folder)


DELETION = {"resourceType": "Bundle", "entry": [{"request": {"method": "DELETE", "url": "Condition/c1"}}]}
FAILURE = {"resourceType": "OperationOutcome", "issue": [{"severity": "error", "diagnostics": f"{ALLERGY} has failed"}]}


def test_deletions_and_errors_in_subfolders_count_and_so_do_files_without_an_ending(network, exported, tmp_path):
    first = saved_by_a_client(tmp_path / "1", 1, {"1.Patient.ndjson": [PIA], "a81f": [NO_ALLERGY], "c.json": [ASTHMA]})
    (tmp_path / "1" / "attachments").mkdir()
    write(tmp_path / "1" / "c.ndjson.bak", entry("Condition", "c2", "Gout"))
    assert network.ask("source", "import", first, *NORTH)["unread"] == ["attachments", "c.ndjson.bak"]
    assert standings(network, exported.did) == [("allergy", False), ("condition", False)]

    changes = saved_by_a_client(
        tmp_path / "2", 2, {"deleted/1.ndjson": [DELETION]}, "$export?_since=2026-12-01T00:00:00Z"
    )
    network.ask("source", "import", changes, *NORTH)
    failed = saved_by_a_client(tmp_path / "3", 3, {"1.Patient.ndjson": [PIA], "error/1.ndjson": [FAILURE]})
    done = network.run("source", "import", failed, "--missing", "withdraw", *NORTH)

    assert (done.exit_code, "error/1.ndjson, line 1: the EHR reports" in done.output) == (1, True)
    assert standings(network, exported.did) == [("allergy", False), ("condition", True)]
    (gap,) = network.ask("record", "list", "--patient", exported.did, *NORTH)["incomplete"]
    assert (gap["cause"], gap["types"]) == ("refused", [ALLERGY])


@pytest.mark.parametrize(
    ("name", "rest", "counts", "words"),
    [
        ("c1.ndjson", [ASTHMA], True, "2 of the 3 lines with Condition"),
        ("c2.ndjson", None, False, "1 of the 2 files with Condition"),
        ("deleted/1.ndjson", None, True, "0 of the 1 lines with deletions"),
        ("error/1.ndjson", None, False, "0 of the 1 files with errors"),
    ],
)
def test_a_folder_with_less_than_its_manifest_lists_is_refused(tmp_path, name, rest, counts, words):
    files = {
        "c1.ndjson": [ASTHMA] * 2,
        "c2.ndjson": [ASTHMA],
        "deleted/1.ndjson": [DELETION],
        "error/1.ndjson": [FAILURE],
    }
    saved_by_a_client(folder := tmp_path / "export", 1, files, counts=counts)
    BulkExportFileIndex(folder, tmp_path / "whole.db").close()
    (folder / name).unlink()
    if rest:
        write(folder / name, *rest)

    with pytest.raises(InvalidExportError, match=words):
        BulkExportFileIndex(folder, tmp_path / "index.db")


def test_one_page_of_a_manifest_withdraws_nothing(exported):
    exported(1, PIA, ASTHMA)

    assert exported(2, PIA, request=f"{WHOLE}&allowPartialManifests=true", options=("--missing", "withdraw"))[0] == 2


def test_a_type_that_the_feed_stores_needs_no_export(tmp_path):
    feed = '[source]\nmllp = "127.0.0.1:2575"\nmllp_authority = "NORTH"\nmllp_store = ["ADT", "oru"]'
    with operated(tmp_path, names=("north",), settings=f'patient_number_system = "{SYSTEM}"\n{feed}') as network:
        link(network, "4711")
        other = link(network, "4712")
        network.chain.grant(Actor("4712"), FOR_SOUTH)
        network.ask("source", "import", write(tmp_path / "a.ndjson", PIA, ASTHMA), *NORTH)

        (gap,) = network.ask("record", "list", "--patient", other, *NORTH)["incomplete"]

    assert {ALLERGY, "Encounter", "Observation", "Immunization"} & {*gap["types"]} == {"Immunization"}


def test_a_type_that_has_failed_is_a_gap_until_an_export_covers_it(exported):
    failure = outcome(0, "Condition could not be exported for Patient/p1")[2]
    gap = [(["Condition"], "2026-12-02")]
    assert exported(1, PIA, ASTHMA) == (0, [])
    assert exported(2, PIA, NO_ALLERGY, failure, options=("--missing", "withdraw")) == (1, gap)

    for request in (
        "Patient/$export?_since=2026-12-02T01:00:00+01:00",
        f"Group/1/$export?{ALL_TYPES}",
        "$export?_type=Goal,Device",
    ):
        assert exported(3, PIA, NO_ALLERGY, ASTHMA, request=request) == (0, gap)
    assert exported(4, PIA, NO_ALLERGY, ASTHMA) == (0, [])
    assert exported(5, PIA, outcome(0, "The disk is full")[2]) == (1, [([], "2026-12-05")])


@pytest.mark.parametrize("first", ["$export?_type=Patient,Condition", "", "Group/1/$export"])
def test_a_type_that_no_export_was_asked_for_is_a_gap(exported, first):
    exported(1, PIA, ASTHMA, request=first)
    (gap,) = exported.gaps
    assert (gap["cause"], ALLERGY in gap["types"], "Condition" in gap["types"]) == ("not_copied", True, False)

    exported(2, PIA, ASTHMA)
    assert exported.gaps == []


def test_what_a_whole_export_no_longer_has_is_a_gap_until_a_person_decides(network, exported):
    assert exported(2, PIA, NO_ALLERGY, ASTHMA) == (0, [])
    for request in ("$export?_since=2026-12-02T00:00:00Z", "$export?_type=Patient,Condition"):
        assert exported(3, PIA, ASTHMA, request=request) == (0, [])
    assert exported(1, PIA, ASTHMA) == (0, [])

    assert exported(4, PIA, ASTHMA) == (1, [([ALLERGY], "2026-12-04")])
    assert f"{ALLERGY}/a1" in network.run("source", "problems", *NORTH).stdout
    assert exported(4, PIA, ASTHMA, options=("--missing", "keep")) == (0, [])
    assert exported(5, PIA, request="$export?_since=2026-12-04T00:00:00Z", options=("--missing", "withdraw"))[0] == 2
    assert standings(network, exported.did) == [("allergy", False), ("condition", False)]

    assert exported(5, PIA, options=("--missing", "withdraw")) == (0, [])
    assert standings(network, exported.did) == [("allergy", True), ("condition", True)]


@pytest.mark.parametrize(
    ("request_of_export", "resources"),
    [("Group/1/$export", [ASTHMA]), ("Group/1/$export", [PIA, ASTHMA]), ("", [PIA, ASTHMA]), (WHOLE, [ASTHMA])],
    ids=["changes without their query", "with a changed Patient", "no manifest", "no Patient"],
)
def test_an_export_that_may_not_be_whole_withdraws_nothing(network, exported, request_of_export, resources):
    exported(1, PIA, NO_ALLERGY, ASTHMA)

    assert exported(2, *resources, request=request_of_export, options=("--missing", "withdraw")) == (2, [])

    exit_code, gaps = exported(2, *resources, request=request_of_export)
    assert (exit_code, [types for types, _ in gaps]) == (0, [[ALLERGY]] if PIA in resources else [])
    assert standings(network, exported.did) == [("allergy", False), ("condition", False)]


def test_a_whole_export_withdraws_nothing_of_a_patient_whose_resource_it_lacks(network, exported):
    exported(1, PIA, NO_ALLERGY, ASTHMA)

    assert exported(2, patient("p2", "4800"), ASTHMA, options=("--missing", "withdraw")) == (0, [])

    assert standings(network, exported.did) == [("allergy", False), ("condition", False)]


def test_an_export_that_may_not_be_whole_does_not_keep_out_an_older_one(network, exported):
    exported(2, PIA, entry(ALLERGY, "a2", "Latex"), request="Group/1/$export")

    exported(1, PIA, NO_ALLERGY)

    assert standings(network, exported.did) == [("allergy", False), ("allergy", False)]


def test_a_whole_export_brings_back_an_allergy_that_was_wrongly_withdrawn(network, exported):
    exported(1, PIA, NO_ALLERGY, ASTHMA)
    exported(2, PIA, ASTHMA, options=("--missing", "withdraw"))

    assert exported(3, PIA, NO_ALLERGY, ASTHMA) == (0, [])

    assert standings(network, exported.did) == [("allergy", False), ("condition", False)]


def test_a_type_that_an_earlier_release_took_for_covered_without_a_query_is_a_gap(network, exported):
    exported(1, PIA, ASTHMA)
    progress = network.nodes["north"].ehr.progress
    copies = trio.run(progress.copies, Actor("4711").key)
    copies.exported["Bundle"] = copies.exported["Condition"]
    trio.run(progress.store_copies, Actor("4711").key, copies)

    exported(2, PIA, NO_ALLERGY, request=f"$export?_type=Patient,{ALLERGY}")

    (gap,) = exported.gaps
    assert [kind in gap["types"] for kind in ("MedicationRequest", ALLERGY, "Condition")] == [True, False, False]


def test_medplum_s_exports_need_its_scope_and_cover_what_the_node_has_asked_for(network, tmp_path, monkeypatch):
    monkeypatch.setattr(time, "sleep", lambda _: None)
    network.write_key_file("north")
    did = link(network, "4711")
    network.chain.grant(Actor("4711"), FOR_SOUTH)
    whole, changes = (str(tmp_path / each) for each in ("whole", "changes"))
    with mock_ehr() as ehr:
        source = f'fhir = "{ehr.base}"\nclient_id = "{CLIENT}"\n'
        load_config_with(network.folder / "north", source)
        ehr.keys = network.ask("source", "key", *NORTH)["keys"]
        ehr.mode = Medplum(ehr)
        ehr.put(PIA, NO_ALLERGY, ASTHMA)

        refusal = network.refusal("source", "export", whole, *NORTH, exit_code=1)
        assert ("export's status is refused" in refusal["message"], "source.scope" in refusal["hint"]) == (True, True)

        load_config_with(network.folder / "north", f'{source}preset = "medplum"')
        network.ask("source", "export", whole, *NORTH)
        del ehr.resources[f"{ALLERGY}/a1"]  # It has not changed.
        network.ask("source", "export", changes, "--since", "2026-11-01T00:00:00Z", *NORTH)

    assert network.ask("source", "import", whole, *NORTH)["records"] == {"added": 2}
    assert network.ask("source", "import", changes, *NORTH)["records"] == {"were here": 1}
    assert network.run("source", "import", changes, "--missing", "withdraw", *NORTH).exit_code == 2
    covered = trio.run(network.nodes["north"].ehr.progress.copies, Actor("4711").key).exported
    assert [kind in covered for kind in (ALLERGY, "Procedure", "Flag", "CarePlan")] == [True, True, False, False]
    assert standings(network, did) == [("allergy", False), ("condition", False)]


def test_without_a_manifest_only_an_export_with_patients_is_compared_and_a_medicine_keeps_its_name(exported):
    drug = {"resourceType": "Medication", "id": "x1", "code": {"text": "Apixaban"}}
    order = entry("MedicationRequest", "m1", "", medicationReference={"reference": "Medication/x1"})
    assert exported(1, PIA, drug, order, NO_ALLERGY, request="") == (0, [])

    assert exported(2, order | {"status": "on-hold"}, request="") == (0, [])
    assert exported(3, PIA, drug, order, request="") == (0, [([ALLERGY], "")])
    assert exported(4, NO_ALLERGY, request="") == (0, [])


@pytest.mark.parametrize(("code", "exit_code"), [("transient", 0), ("exception", 1)])
def test_an_export_asks_only_for_the_vendor_s_types_and_outlasts_a_transient_error(
    network, tmp_path, monkeypatch, code, exit_code
):
    monkeypatch.setattr(time, "sleep", lambda _: None)
    with mock_ehr() as ehr:
        load_config_with(network.folder / "north", f'fhir = "{ehr.base}"\npreset = "oracle-health"')
        network.write_key_file("north")
        ehr.put(PIA, ASTHMA)
        ehr.mode = OracleHealth()
        failures = [outcome(500, "wait", code)] * 3
        ehr.intercept = lambda path: failures.pop() if path == "jobs/1" and failures else None

        done = network.run("source", "export", str(tmp_path / "export"), "--group", "1", *NORTH)

    assert (done.exit_code, len(failures)) == (exit_code, 2 * exit_code)
    assert exit_code or "_type=Patient" in (tmp_path / "export" / "manifest.json").read_text()


@pytest.mark.parametrize(("is_of_older_release", "since_ms"), [(False, 1_793_491_200_000), (True, None)])
def test_an_export_of_changes_that_is_continued_without_its_options_does_not_become_a_whole_one(
    network, tmp_path, monkeypatch, is_of_older_release, since_ms
):
    monkeypatch.setattr(time, "sleep", lambda _: None)
    network.write_key_file("north")
    folder = tmp_path / "export"
    without_request = b'{"transactionTime": "2026-12-01T02:00:00Z", "output": []}'
    with mock_ehr() as ehr:
        load_config_with(network.folder / "north", f'fhir = "{ehr.base}"')
        ehr.intercept = lambda path: outcome(400, "later") if path == "jobs/1" else None
        network.refusal("source", "export", str(folder), "--since", "2026-11-01T00:00:00Z", *NORTH, exit_code=1)
        if is_of_older_release:
            (folder / "request.txt").unlink(missing_ok=True)
        ehr.intercept = lambda path: (200, {}, without_request) if path == "jobs/1" else None

        network.ask("source", "export", str(folder), *NORTH)

    index = BulkExportFileIndex(folder, tmp_path / "index")
    index.close()
    assert (index.extent.since_ms, [each.name for each in folder.iterdir()]) == (since_ms, ["manifest.json"])


def test_the_log_of_the_export_client_is_no_part_of_an_export(tmp_path):
    (tmp_path / "Patient.ndjson").write_text('{"resourceType": "Patient", "id": "p1"}\n')
    (tmp_path / "log.ndjson").write_text('{"eventId": "kickoff"}\n')

    index = BulkExportFileIndex(tmp_path, tmp_path / "index")
    index.close()

    assert index.faults == []


def test_an_export_of_changes_is_logged_for_a_patient_whose_resource_it_lacks(network, tmp_path, monkeypatch):
    monkeypatch.setattr(time, "sleep", lambda _: None)
    network.write_key_file("north")
    did = link(network, "4711")
    network.ask("source", "import", write(tmp_path / "a.ndjson", patient("p1", "4711"), entry("Goal", "1", "")), *NORTH)
    with mock_ehr() as ehr:
        load_config_with(network.folder / "north", f'fhir = "{ehr.base}"')
        ehr.put(entry("Condition", "c1", "Asthma"))

        network.ask("source", "export", str(tmp_path / "b"), *NORTH)

    assert logged_after_a_start(network, did) == ["chart in the EHR, as an export"]


def test_nothing_is_exported_if_the_entries_cannot_be_left(network, tmp_path):
    network.write_key_file("north")
    (network.folder / "north" / "own_log.waiting").touch()
    with mock_ehr() as ehr:
        load_config_with(network.folder / "north", f'fhir = "{ehr.base}"')

        refusal = network.refusal("source", "export", str(tmp_path / "a"), *NORTH, exit_code=1)

        assert (refusal["code"], ehr.requests) == ("log.failed", [])


def warfarin(status):
    order = {"resourceType": "MedicationRequest", "id": "m1", "status": status, "intent": "order"}
    return order | {"subject": {"reference": "Patient/p1"}, "medicationCodeableConcept": {"text": "Warfarin 5 mg"}}


CHANGES = "$export?_since=2026-12-01T00:00:00Z"


@pytest.mark.parametrize(
    ("newer", "request_of_newer", "categories"),
    [
        ([warfarin("stopped")], CHANGES, ["condition", "medication"]),
        ([warfarin("stopped"), ASTHMA], WHOLE, ["condition", "medication"]),
        ([deletion("MedicationRequest/m1")], CHANGES, ["condition"]),
        ([ASTHMA], WHOLE, ["condition"]),
    ],
    ids=["changed", "changed in a whole export", "deleted", "no longer exported"],
)
def test_an_older_export_adds_only_what_no_later_one_has_decided(
    network, exported, newer, request_of_newer, categories
):
    exported(2, PIA, *newer, request=request_of_newer)

    assert exported(1, PIA, warfarin("active"), ASTHMA) == (0, [])

    assert sorted(standings(network, exported.did)) == [(each, False) for each in categories]
    assert "skipped, because this export is older" in exported.output


@pytest.mark.parametrize(("day", "is_withdrawn"), [(1, False), (3, True)], ids=["older", "later"])
def test_only_a_later_export_deletes_a_resource(network, exported, day, is_withdrawn):
    exported(2, PIA, warfarin("active"))

    exported(day, deletion("MedicationRequest/m1"), request=CHANGES)

    assert standings(network, exported.did) == [("medication", is_withdrawn)]


def test_an_older_export_ends_no_protection_and_a_later_one_does(network, exported):
    def labelled(code):
        return PIA | {"meta": {"security": [{"code": code}]}}

    policies = []
    for day, code in ((2, "V"), (1, "N"), (3, "N")):
        exported(day, labelled(code), ASTHMA)
        policies.append(network.nodes["north"].protections.policy_for([f"{SYSTEM}|4711"]))

    assert policies == ["closed", "closed", "open"]
