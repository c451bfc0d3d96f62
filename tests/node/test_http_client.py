"""Each client of the hospital's own servers has the same guards."""

from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest

from node.hospital.sso.provider import ProviderError, request_provider
from node.hospital.vault.bucket import BucketAddress, BucketVersions, S3Credentials
from node.hospital.vault.errors import VaultUnreachableError
from tests.support.patience import PATIENCE_S

NO_VERSIONS = b"<ListVersionsResult/>"


@contextmanager
def server(status, body, **headers):
    """Yield the address of a server that always gives this answer, and the requests that it gets."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append(self.path)
            self.send_response(status)
            for name, value in {"Content_Length": len(body), **headers}.items():
                self.send_header(name.replace("_", "-"), value)
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as listening:
        Thread(target=listening.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{listening.server_port}", requests
        finally:
            listening.shutdown()


def ask_provider(address):
    request_provider(f"{address}/keys", "")


def remove_versions(address):
    place = BucketAddress(endpoint=address, bucket="records", prefix="north", region="eu-central-1")
    BucketVersions(place, lambda: S3Credentials("id", "secret", "token"), PATIENCE_S).remove("one")


each_client = pytest.mark.parametrize(
    ("ask", "error"), [(ask_provider, ProviderError), (remove_versions, VaultUnreachableError)]
)


@each_client
@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
def test_a_redirect_is_an_error_and_its_target_gets_no_request(ask, error, status):
    with server(200, NO_VERSIONS) as (other, requests), server(status, b"", Location=other) as (address, _):
        ask(other)
        with pytest.raises(error, match=str(status)):
            ask(address)

    assert len(requests) == 1


@each_client
def test_an_answer_that_is_shorter_than_its_stated_length_is_an_error(ask, error):
    with server(200, NO_VERSIONS, Content_Length=100) as (address, _), pytest.raises(error, match="does not answer"):
        ask(address)


def test_another_page_of_xml_does_not_count_as_an_empty_list_of_versions():
    with server(200, b"<html/>") as (address, _), pytest.raises(VaultUnreachableError, match="list of versions"):
        remove_versions(address)
