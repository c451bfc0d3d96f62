"""Each folder of a study lists all who have left, and loses their rows also after the researcher has saved a table."""

import pytest

from caretrace.client.study_tables import NOTICE
from node.hospital.member.custodian import PeerUnreachableError
from tests.support.fixtures.study_exports_fixtures import HOSPITALS, Exporting
from tests.support.merging_hospitals import merge
from tests.support.operated_nodes import operated

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    with operated(tmp_path_factory.mktemp("e"), names=HOSPITALS) as network:
        yield Exporting(network, 7)


def leave(world, *numbers):
    """Export, let some patients withdraw, and return their pseudonyms."""
    world.begin().export()
    for number in numbers:
        world.choose(world.patients[number], world.study, is_sealed=number != 1)
    return sorted(map(world.pseudonym, numbers))


def withdrawn(world):
    return sorted(row["patient"] for row in world.rows("withdrawn") if row["reason"] == "withdrawn")


def run(world, more=""):
    return world.network.run(*f"study export {world.study} --out {world.out} {more} --as ren --node south".split())


def test_a_first_export_has_no_word_about_earlier_folders(world):
    assert run(world.begin()).stderr.strip() == NOTICE


def test_a_new_folder_lists_everybody_who_has_left(world):
    gone = leave(world, 0, 1)
    world.out = world.out.with_suffix(".new")

    answers = [world.export(more) for more in ("", "", "--only-withdrawals")]

    assert withdrawn(world) == gone
    assert [(each["withdrawn_now"], each["withdrawals_incomplete"]) for each in answers] == [(2, []), (0, []), (0, [])]


def test_a_hospital_without_the_service_is_a_named_gap_until_it_is_upgraded(world, monkeypatch):
    gone = leave(world, 0, 2)
    of_north = world.pseudonym(0)
    world.out = world.out.with_suffix(".new")
    peers = world.network.nodes["south"].peers
    request = peers.request

    async def with_older_east(member, service, *given):
        if (member, service) == ("east", "custody.study-leavers"):
            raise PeerUnreachableError("no such service")
        return await request(member, service, *given)

    with monkeypatch.context() as patch:
        patch.setattr(peers, "request", with_older_east)
        assert world.export()["withdrawals_incomplete"] == [{"member": "east", "cause": "not_listed"}]
        assert "withdrawn.csv may lack patients of east" in run(world).stderr
    assert withdrawn(world) == [of_north]

    assert (world.export("--only-withdrawals")["withdrawals_incomplete"], withdrawn(world)) == ([], gone)


def test_a_hospital_that_was_taken_over_during_the_study_is_a_named_gap(tmp_path_factory):
    with operated(tmp_path_factory.mktemp("e"), names=HOSPITALS) as network:
        world = Exporting(network, 0)
        world.patients = [world.patient(str(n), "east" if n else "north", is_sealed=False) for n in range(6)]
        world.begin().export()
        merge(world.chain, "north", "east")

        assert world.export()["withdrawals_incomplete"] == [{"member": "north", "cause": "left"}]
        assert world.begin().export()["withdrawals_incomplete"] == []


def test_tables_that_a_spreadsheet_has_saved_lose_the_rows_too(world):
    (gone,) = leave(world, 0)
    for name in ("Observation.csv", "Patient.ndjson", "dictionary.csv"):
        (world.out / name).write_text((world.out / name).read_text().replace("\n", "\r"), "utf-16")
    columns = len((world.out / "dictionary.csv").read_text("utf-16").splitlines())

    answer = world.export("--only-withdrawals")

    tables = [(world.out / name).read_text("utf-16") for name in ("Observation.csv", "Patient.ndjson")]
    assert [(len(each.splitlines()), gone in each) for each in tables] == [(7, False), (6, False)]
    assert ([each["count"] for each in answer["output"]], answer["not_cleaned"]) == ([6, 6], [])
    assert len(world.rows("dictionary")) == columns - 1


def test_a_table_that_cannot_be_cleaned_is_named_each_time_and_stays_as_it_is(world):
    leave(world, 0)
    (world.out / "Observation.csv").write_bytes(workbook := b"PK\x03\x04\x14\0\x06\0\n\x08\0")

    for _ in range(2):
        done = run(world, "--only-withdrawals")
        assert (done.exit_code, "Not cleaned: Observation.csv" in done.stderr) == (1, True)

    assert ((world.out / "Observation.csv").read_bytes(), len(world.rows("Patient"))) == (workbook, 6)
    assert world.export()["not_cleaned"] == []
