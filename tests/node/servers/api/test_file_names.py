"""A file's name comes in a header, leaves only after a logged read, and goes with its record."""

import pytest
from starlette.datastructures import Headers

from caretrace.keys.did import encode_did
from caretrace.keys.file_names import UNNAMED
from caretrace.protocol.codec import encode
from caretrace.protocol.ids import IdKind
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.store.erasure import destroy_record
from node.hospital.records.store.file_names import FILE_NAMES, find_file_name
from node.servers.api.uploaded_files import with_file_name
from tests.support.api_server import operating, services_of
from tests.support.live_node import MemberNode
from tests.support.provisions import provision
from tests.support.small_ledger import Actor

PIA = Actor("pia")
BEN = Actor("ben")


def metadata_with(parameters):
    headers = Headers(raw=[(b"content-disposition", f"attachment; {parameters}".encode())])
    return with_file_name(RecordMetadata(patient=PIA.key, categories=("note",)), headers)[0]


@pytest.mark.parametrize(
    ("parameters", "name"),
    [
        ('FileName="a; b.pdf"', "a; b.pdf"),
        ("filename=Größe.csv", "Größe.csv"),
        ("filename*=UTF-8''%C3%A4.txt; filename=a.txt", "ä.txt"),
        ('filename="../../a.txt"', "a.txt"),
        ("filename*=UTF-8''C%3A%5Cscans%5Ca%1B.txt", "a_.txt"),
        ('filename=".."', ""),
        pytest.param("filename=" + "ä" * 200, "ä" * 127, id="long"),
    ],
)
def test_a_name_is_read_as_clients_send_it_and_is_never_a_path(parameters, name):
    assert metadata_with(parameters).file_name.name == name


@pytest.mark.parametrize(
    ("name", "guessed"),
    [("hiv-result.pdf", ("HIV",)), ("BRCA1_panel.pdf", ("genetics",)), ("archive.zip", ()), ("hearing-aids.pdf", ())],
)
def test_a_name_counts_for_guessed_labels(name, guessed):
    assert metadata_with(f"filename={name}").guessed == guessed


@pytest.fixture
async def record(chain, north, tmp_path):
    chain.register(PIA)
    async with operating(services_of(north, chain), tmp_path / "n.sock") as client:
        path = f"/v1/records?patient={encode_did(PIA.key)}&category=note&once=true"
        added = await client.post(path, content=b"a,1", headers={"content-disposition": "attachment; filename=a.csv"})
    return IdKind.RECORD.parse(added.json()["record"])


async def test_a_name_leaves_only_after_a_served_read_and_only_to_the_readers_hospital(chain, north, record, tmp_path):
    south = MemberNode("south", tmp_path / "south", chain)
    south.peers.nodes = {"north": north}
    chain.enrol(BEN)
    chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",)))
    access = chain.request(BEN, record)
    assert await south.served_details.fetch([access]) == {}
    assert await south.served_details.fetch_file(access) is None

    await south.record_fetcher.fetch_key(access)

    assert (await south.served_details.fetch([access]))[access].file_name
    assert await north.served_details.on_request("east", encode((access,))) == encode(())
    assert (await south.served_details.fetch_file(access)).file_name
    assert await north.served_details.on_file_request("east", encode(access)) == encode(None)


async def test_an_erased_name_stays_unreadable_if_a_backup_brings_its_row_back(north, record):
    rows = FILE_NAMES.open(north.data_keys)
    backed_up = rows.get(record)
    assert find_file_name(north.data_keys, record) == ("a.csv", "text/csv")

    destroy_record(north.vault, north.data_keys, record)

    assert rows.get(record) is None
    rows.put(record, backed_up)
    assert find_file_name(north.data_keys, record) == UNNAMED
