"""Only the file that an attachment names becomes a letter, and an unchanged one is fetched once."""

import gzip
import json
from base64 import b64decode, b64encode
from hashlib import sha1, sha256

import pytest

from node import http_client
from node.formats.analysis.file_links import FileLink
from node.hospital.ehr.fhir.client import EhrClient, EhrError
from node.hospital.ehr.fhir.linked_files import fetch_file
from node.hospital.records.ingest.medicines import read_record_json
from node.ledger.contracts.record_state import load_versions
from node.settings.config import EhrSettings
from node.settings.home import Home
from tests.support.ehr_network import ehr_town
from tests.support.fhir_gateways import PIA
from tests.support.fixtures.ehr_sync_fixtures import copy
from tests.support.mock_ehr import entry, mock_ehr
from tests.support.tls_proxy import make_certificate, tls_front

TEXT, HTML, JSON, PDF = "text/plain", "text/html", "application/json", "application/pdf"
LETTER = b"<p>Stop warfarin.</p>"
OTHER = b"<p>Take warfarin.</p>"
MAINTENANCE = b"<html>Back at 04:00.</html>"
SHA1 = sha1(LETTER, usedforsecurity=False)
HASH = b64encode(SHA1.digest()).decode()


def reply(media_type, body, status=200, **headers):
    return status, {"Content-Type": media_type} | {name.replace("_", "-"): each for name, each in headers.items()}, body


def binary(file, own_id="b1", **more):
    content = {"resourceType": "Binary", "id": own_id, "contentType": TEXT, "data": b64encode(file).decode(), **more}
    return 200, {}, content


@pytest.fixture(scope="module")
def fetch(tmp_path_factory):
    with mock_ehr() as ehr:
        ehr.storage["/storage/page"] = reply(HTML, LETTER)
        client = EhrClient(Home(tmp_path_factory.mktemp("home")), EhrSettings(fhir=ehr.base), lambda: 0, print)

        def run(url, stated, response):
            ehr.intercept = lambda _: response
            ehr.storage["/storage/a"] = response
            try:
                found = json.loads(fetch_file(client, "DocumentReference/d1", FileLink(url, *stated)).binary)
            except EhrError as error:
                return str(error)
            return found["contentType"], b64decode(found["data"])

        yield run


POLISH = "Łukasz: 50 µg".encode("cp1250")
REPLIES = {
    "the letter": ([TEXT, len(LETTER), HASH], reply(TEXT, LETTER), (TEXT, LETTER)),
    "a Binary resource": ([TEXT, len(LETTER), HASH], binary(LETTER), (TEXT, LETTER)),
    "a hash in hex": ([TEXT, 0, SHA1.hexdigest().upper()], reply(TEXT, OTHER), "hash"),
    "hex in base64": ([TEXT, 0, b64encode(SHA1.hexdigest().encode()).decode()], reply(TEXT, OTHER), "hash"),
    "another algorithm": ([TEXT, 0, sha256(LETTER).hexdigest()], reply(TEXT, LETTER), (TEXT, LETTER)),
    "the size of the base64": ([TEXT, len(b64encode(LETTER))], reply(TEXT, LETTER), (TEXT, LETTER)),
    "a hash outweighs size and type": ([TEXT, 7, HASH], reply(HTML, LETTER), (TEXT, LETTER)),
    "a store that knows no type": ([PDF], reply("binary/octet-stream", b"%PDF-1.7"), (PDF, b"%PDF-1.7")),
    "gzip": ([TEXT, len(LETTER)], reply(TEXT, gzip.compress(LETTER), Content_Encoding="gzip"), (TEXT, LETTER)),
    "damaged gzip": ([TEXT], reply(TEXT, LETTER, Content_Encoding="gzip"), "not valid HTTP"),
    "an unknown compression": ([TEXT], reply(TEXT, LETTER, Content_Encoding="compress"), "compression"),
    "a charset": ([TEXT], reply(f"{TEXT}; charset=windows-1250", POLISH), (f"{TEXT}; charset=windows-1250", POLISH)),
    "a stated charset": ([f"{TEXT}; charset=cp1250"], reply(TEXT, POLISH), (f"{TEXT}; charset=cp1250", POLISH)),
    "a page for a text": ([TEXT], reply(HTML, MAINTENANCE), "text/html, and not to the file"),
    "a page of another size": ([HTML, len(LETTER)], reply(HTML, MAINTENANCE), "27 bytes"),
    "a Binary of another hash": ([TEXT, 0, HASH], binary(OTHER), "hash"),
    "an error in JSON": ([TEXT], reply(JSON, b'{"error": "session expired"}'), "application/json"),
    "an OperationOutcome": ([JSON], (200, {}, {"resourceType": "OperationOutcome"}), "fhir+json"),
    "a text for a PDF": ([PDF], reply(TEXT, b"try later"), "not to the file"),
    "nothing": ([TEXT], reply(TEXT, b""), "empty"),
    "an archive": ([PDF], reply(JSON, b"{}", 202), "status 202"),
    "a part": ([TEXT], reply(TEXT, LETTER[:5], 206), "status 206"),
    "a redirect to a page": ([HTML], reply(HTML, b"", 302, Location="/storage/page"), "may be a login"),
    "a redirect to the letter": ([HTML, 0, HASH], reply(HTML, b"", 302, Location="/storage/page"), (HTML, LETTER)),
}


@pytest.mark.parametrize("url", ["Binary/b1", "/storage/a"])
@pytest.mark.parametrize("case", REPLIES)
def test_a_reply_is_the_file_only_if_it_fits_its_attachment(fetch, url, case):
    stated, response, expected = REPLIES[case]

    found = fetch(url, stated, response)

    assert expected in found if isinstance(expected, str) else found == expected


def test_another_binary_than_the_requested_one_is_refused(fetch):
    assert "another Binary" in fetch("Binary/b1", [TEXT], binary(LETTER, "b2"))


def test_the_systems_authorities_count_for_a_host_of_files_but_not_for_the_ehr(tmp_path, monkeypatch):
    for folder in ("hospital", "system"):
        (tmp_path / folder).mkdir()
        certificate = make_certificate(tmp_path / folder, "localhost")
    monkeypatch.setattr(http_client, "trust_system_authorities", lambda tls: tls.load_verify_locations(certificate))
    with mock_ehr() as server, tls_front(certificate, int(server.origin.rpartition(":")[2])) as port:
        host = f"https://localhost:{port}"
        link = FileLink(server.signed_link(LETTER).replace(server.origin, host), TEXT)

        def fetch_with(ehr):
            settings = EhrSettings(fhir=f"{ehr}/fhir", ca="hospital/front.pem", file_origins=(host,))
            return fetch_file(EhrClient(Home(tmp_path), settings, lambda: 0, print), "DocumentReference/d1", link)

        assert fetch_with(server.origin).hash == SHA1.hexdigest()
        with pytest.raises(EhrError, match="CERTIFICATE_VERIFY_FAILED"):
            fetch_with(host)


@pytest.fixture
async def town(tmp_path):
    async with ehr_town(tmp_path, searches=("DocumentReference",)) as made:
        yield made


def letter(url, media_type=TEXT, **stated):
    attachment = {"contentType": media_type, "url": url, **stated}
    return entry("DocumentReference", "d1", "Letter", content=[{"attachment": attachment}], docStatus="preliminary")


def serve(town, response):
    town.ehr.storage["/storage/a"] = response
    town.ehr.intercept = lambda path: response if path == "Binary/b1" else None


async def pull(town):
    town.ehr.requests.clear()
    await town.source.request_sync(PIA.key, {})
    await town.settle()
    return [each for each in town.ehr.requests if each.startswith(("Binary", "/storage"))]


async def versions(town):
    parts = town.north.ingest_components
    ids = load_versions(parts.ledger.state, await town.record_of(letter("")))
    return [json.loads(read_record_json(parts.ledger, parts.held, each)) for each in ids]


async def files(town):
    return [b64decode(each["content"][0]["attachment"].get("data", "")) for each in await versions(town)]


UNREAD = [("DocumentReference/d1", "source.part_unread")]


@pytest.mark.parametrize(
    ("document", "failure"),
    [
        (letter("Binary/b1", HTML, size=len(LETTER)), reply(HTML, MAINTENANCE)),
        (letter("Binary/b1", HTML), reply(HTML, MAINTENANCE)),
        (letter("/storage/a"), reply(JSON, b'{"error": "session expired"}')),
    ],
    ids=["contradicted", "unverified", "of another type"],
)
async def test_a_reply_that_is_not_verified_leaves_the_stored_letter_with_a_problem(town, document, failure):
    serve(town, real := reply(document["content"][0]["attachment"]["contentType"], LETTER))
    await copy(town, document)

    serve(town, failure)
    await pull(town)
    assert (await files(town), await town.problems()) == ([LETTER], UNREAD)

    serve(town, real)
    await pull(town)
    assert (await files(town), await town.problems()) == ([LETTER], [])


async def test_a_letter_from_an_archive_is_missing_with_its_cause_until_it_is_restored(town):
    serve(town, reply(JSON, b'{"status": "restoring"}', 202))
    await copy(town, letter("/storage/a"))
    assert await files(town) == [b""]
    assert all("status 202" in each.detail for _, each in await town.source.problems())

    serve(town, reply(TEXT, LETTER))
    await pull(town)
    assert (await files(town), await town.problems()) == ([b"", LETTER], [])


@pytest.mark.parametrize(
    ("url", "failure", "kept"),
    [
        ("/storage/a", reply(TEXT, b"down", 503), LETTER),
        ("/storage/a", reply(HTML, MAINTENANCE), LETTER),
        ("/storage/a", reply(TEXT, b"", 410), b""),
        ("/storage/another", reply(TEXT, LETTER), b""),
    ],
    ids=["host is down", "maintenance", "deleted", "another link"],
)
async def test_a_letter_that_is_signed_while_its_link_fails_keeps_the_file_of_that_link(town, url, failure, kept):
    label = {"system": "http://terminology.hl7.org/CodeSystem/v3-ActCode", "code": "HIV"}
    serve(town, binary(LETTER, meta={"security": [label]}))
    await copy(town, letter("/storage/a"))

    serve(town, failure)
    town.ehr.put(letter(url) | {"docStatus": "final"})
    await pull(town)

    signed = (await versions(town))[-1]
    assert (signed["docStatus"], (await files(town))[-1], bool(await town.problems())) == ("final", kept, True)
    assert not kept or signed["meta"]["security"] == [label]


async def test_a_file_with_the_same_hash_is_not_requested_again(town):
    serve(town, reply(TEXT, LETTER, ETag='"1"'))
    await copy(town, letter("/storage/a", hash=HASH))

    assert (await pull(town), await files(town), await town.problems()) == ([], [LETTER], [])


@pytest.mark.parametrize("url", ["Binary/b1", "/storage/a"])
async def test_a_file_is_sent_again_only_if_its_etag_has_changed(town, url):
    serve(town, reply(TEXT, LETTER, ETag='W/"1"'))
    await copy(town, letter(url))

    # With the same tag, only a request that lacks its condition would get this text.
    serve(town, reply(TEXT, OTHER, ETag='W/"1"'))
    assert (await pull(town), await files(town), await town.problems()) == ([url], [LETTER], [])

    serve(town, reply(TEXT, OTHER, ETag='W/"2"'))
    assert (await pull(town), await files(town), await town.problems()) == ([url], [LETTER, OTHER], [])


async def test_a_letter_of_two_files_keeps_the_unchanged_one_when_the_other_changes(town):
    document = letter("/storage/a")
    document["content"].append({"attachment": {"contentType": TEXT, "url": "/storage/b"}})
    town.ehr.storage["/storage/b"] = reply(TEXT, b"page 2", ETag='"1"')
    serve(town, reply(TEXT, LETTER))
    await copy(town, document)

    serve(town, reply(TEXT, OTHER))
    await pull(town)

    pages = [b64decode(each["attachment"]["data"]) for each in (await versions(town))[-1]["content"]]
    assert (pages, await town.problems()) == ([OTHER, b"page 2"], [])


async def test_a_page_that_an_earlier_release_has_stored_as_a_letter_is_replaced_at_the_next_search(town, monkeypatch):
    serve(town, reply(HTML, MAINTENANCE))
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr("node.hospital.ehr.fhir.linked_files.why_contradicted", lambda *_: "")
        earlier_release.setattr("node.hospital.ehr.fhir.sync._fetched_files", lambda *_: {})
        await copy(town, letter("Binary/b1", HTML, hash=HASH))

    serve(town, reply(HTML, LETTER))
    await town.refresh()

    assert (await files(town), await town.problems()) == ([MAINTENANCE, LETTER], [])
