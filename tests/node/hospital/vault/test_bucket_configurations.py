"""Buckets as hospitals have them: versioned, locked, overloaded, with a private authority or temporary credentials."""

import os
import re
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import obstore
import pytest

from node.hospital.vault import bucket as bucket_module
from node.hospital.vault.bucket import BucketAddress, S3Bucket, S3Credentials
from node.hospital.vault.errors import BlobNotFoundError, ObjectVersionRetainedError, VaultUnreachableError
from node.hospital.vault.vault import Vault
from node.runtime.vaults import open_bucket
from node.settings.config import BucketSettings, ConfigError
from node.settings.home import Home
from tests.support.object_store import IS_REAL, ObjectStore, free_port, object_store
from tests.support.patience import PATIENCE_S, pause
from tests.support.tls_proxy import make_certificate, tls_front

VERSIONED = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
LOCKED = "<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>2099-01-01T00:00:00Z</RetainUntilDate></Retention>"
SIGNED = "AWS4-HMAC-SHA256 Credential=id/20260101/us-east-1/s3/aws4_request, SignedHeaders=host, Signature=0"
CREDENTIALS = S3Credentials("id", "secret")


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ObjectStore]:
    with object_store(free_port(), tmp_path_factory.mktemp("s3") / "log") as running:
        yield running


def ask(server: ObjectStore, method: str, path: str, body: str = "", **headers: str) -> str:
    connection = HTTPConnection(server.endpoint.partition("//")[2], timeout=PATIENCE_S)
    connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
    answer = connection.getresponse()
    said = answer.read().decode()
    assert answer.status < 300, said
    return said


def lock(server: ObjectStore, name: str, blob: bytes) -> None:
    """Lock the newest version of a blob's first object, as the real server has done by itself."""
    if not IS_REAL:
        ask(server, "PUT", f"/{name}/north/{blob.hex()}/0?retention", LOCKED, authorization=SIGNED)


def vault_at(endpoint: str, folder: Path, name: str) -> tuple[Vault, S3Bucket]:
    bucket = S3Bucket(BucketAddress(name, "north", endpoint, "us-east-1"), lambda: CREDENTIALS, folder / "uploads")
    return Vault(bucket), bucket


def store(vault: Vault, content: bytes) -> bytes:
    blob, file = vault.begin()
    with file:
        file.write(content)
        file.keep()
    return blob


def test_nothing_stays_of_a_removed_record_in_a_bucket_with_versions(server: ObjectStore, tmp_path: Path) -> None:
    ask(server, "PUT", "/versioned")
    ask(server, "PUT", "/versioned?versioning", VERSIONED)
    vault, _ = vault_at(server.endpoint, tmp_path, "versioned")
    kept = store(vault, b"stays")  # First, because SeaweedFS can fail a large first write to a new bucket.
    blob = store(vault, bytes(9 << 20))

    vault.remove(blob)

    listed = ask(server, "GET", "/versioned?versions")
    assert blob.hex() not in listed
    assert kept.hex() in listed
    assert vault.read(kept, 0) == b"stays"


def test_a_locked_bucket_is_named_and_the_vault_goes_on(
    server: ObjectStore, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    server.make_locked_bucket("locked")
    vault, _ = vault_at(server.endpoint, tmp_path, "locked")
    blob = store(vault, b"kept by law")
    lock(server, "locked", blob)

    with pytest.raises(ObjectVersionRetainedError, match="locked and keeps it until 2"):
        vault.remove(blob)
    vault.tidy()
    vault_at(server.endpoint, tmp_path, "locked")[0].tidy()

    assert vault.size_bytes(store(vault, b"another")) == 7
    assert [blob.hex() in message for message in caplog.messages] == [True]
    assert [path.name for path in (tmp_path / "uploads").iterdir()] == [blob.hex()], "it is tried again"


def with_markers_first(body: bytes) -> bytes:
    """S3 lists the newest version of an object first, and so its delete marker. moto lists the markers last."""
    marker = re.compile(rb"<DeleteMarker>.*?</DeleteMarker>", re.DOTALL)
    if b"<Version>" not in body:
        return body
    return marker.sub(b"", body).replace(b"<Version>", b"".join(marker.findall(body)) + b"<Version>", 1)


class Overloaded(BaseHTTPRequestHandler):
    """Answers ``SlowDown`` as often as told, and then hands on to the real store."""

    server: Any

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length") or 0))
        if self.server.refusals > 0:
            self.server.refusals -= 1
            self.answer(503, b"<Error><Code>SlowDown</Code><Message>Reduce your request rate.</Message></Error>")
            return
        connection = HTTPConnection(self.server.behind, timeout=PATIENCE_S)
        connection.request(self.command, self.path, body, dict(self.headers))
        answer = connection.getresponse()
        self.answer(answer.status, with_markers_first(answer.read()), answer.getheaders())

    do_PUT = do_DELETE = do_POST = do_HEAD = do_GET  # noqa: N815 - the module names them so

    def answer(self, status: int, body: bytes, headers: Sequence[tuple[str, str]] = ()) -> None:
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        for name, value in headers:
            if name.lower().startswith(("etag", "content-range", "x-amz")):
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        """Say nothing."""


@contextmanager
def overloaded(server: ObjectStore, refusals: int, handler: type[Overloaded] = Overloaded) -> Iterator[str]:
    front: Any = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    front.refusals = refusals
    front.behind = server.endpoint.partition("//")[2]
    threading.Thread(target=front.serve_forever, args=(0.01,), daemon=True).start()
    try:
        yield f"http://127.0.0.1:{front.server_port}"
    finally:
        front.shutdown()
        front.server_close()


def test_an_overloaded_store_is_asked_again_and_named_if_it_stays_so(server: ObjectStore, tmp_path: Path) -> None:
    with overloaded(server, 3) as endpoint:
        vault, _ = vault_at(endpoint, tmp_path, "records")
        vault.check()
    with overloaded(server, 1000) as endpoint:
        vault, _ = vault_at(endpoint, tmp_path, "records")
        with pytest.raises(VaultUnreachableError, match=r"SlowDown.*overloaded"):
            vault.check()


def test_a_locked_object_stays_hidden_after_its_removal_and_a_good_copy_takes_its_place(
    server: ObjectStore, tmp_path: Path
) -> None:
    server.make_locked_bucket("repaired")
    with overloaded(server, 0) as endpoint:
        vault, bucket = vault_at(endpoint, tmp_path, "repaired")
        blob = store(vault, b"as it was written")
        obstore.put(server.bucket("north", "repaired"), f"{blob.hex()}/0", bytes(bucket.size_bytes(blob.hex())))
        lock(server, "repaired", blob)

        with pytest.raises(ObjectVersionRetainedError):
            vault.remove(blob)
        with pytest.raises(BlobNotFoundError):
            vault.read(blob, 0)
        with vault.begin_with_id(blob) as file:
            file.write(b"as it was written")
            file.keep()
        vault_at(endpoint, tmp_path, "repaired")[0].tidy()

        assert vault.read(blob, 0) == b"as it was written"


def answering(status: int, body: str) -> type[Overloaded]:
    """A front that gives one response to everything."""

    class Answering(Overloaded):
        def do_GET(self) -> None:
            self.rfile.read(int(self.headers.get("content-length") or 0))
            self.answer(status, body.encode())

        do_PUT = do_POST = do_GET  # noqa: N815 - the module names them so

    return Answering


@pytest.mark.parametrize(
    ("status", "body", "cause"),
    [
        (301, "<Error><Code>PermanentRedirect</Code></Error>", r"301.*vault\.region"),
        (400, "<Error><Code>AuthorizationHeaderMalformed</Code></Error>", r"Malformed.*vault\.region"),
        (413, "<html>413 Request Entity Too Large</html>", "413.*limits the size"),
        (403, "<html>Forbidden</html>", "403.*s3:PutObject"),
        (404, "", r"404.*vault\.url"),
        (418, "", "refuses: HTTP 418$"),
    ],
)
def test_a_refusal_names_its_status_and_the_setting(
    server: ObjectStore, tmp_path: Path, status: int, body: str, cause: str
) -> None:
    with overloaded(server, 0, answering(status, body)) as endpoint, pytest.raises(VaultUnreachableError, match=cause):
        store(vault_at(endpoint, tmp_path, "records")[0], b"never")


def test_a_key_that_is_refused_in_a_successful_response_names_the_permission(
    server: ObjectStore, tmp_path: Path
) -> None:
    refused = "<Error><Key>north/a</Key><Code>AccessDenied</Code><Message>Access Denied</Message></Error>"
    with (
        overloaded(server, 0, answering(200, f"<DeleteResult>{refused}</DeleteResult>")) as endpoint,
        pytest.raises(VaultUnreachableError, match=r"AccessDenied.*s3:DeleteObject"),
    ):
        vault_at(endpoint, tmp_path, "records")[1].delete(["a"])


def test_a_large_object_gets_more_time_than_a_small_one(
    server: ObjectStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Slow(Overloaded):
        def do_PUT(self) -> None:
            self.rfile.read(int(self.headers["content-length"]))
            pause(1.5)
            with suppress(OSError):
                self.answer(200, b"", [("etag", '"1"')])

    monkeypatch.setattr(bucket_module, "_ANSWER_S", timedelta(seconds=1))
    monkeypatch.setattr(bucket_module, "_RETRIES", 0)
    (tmp_path / "file").write_bytes(bytes(8 << 20))
    with overloaded(server, 0, Slow) as endpoint:
        _, bucket = vault_at(endpoint, tmp_path, "records")
        bucket.put("large", 0, bytes(8 << 20))
        bucket.upload("backup", tmp_path / "file")
        with pytest.raises(VaultUnreachableError, match="does not answer in time"):
            bucket.put("small", 0, b"x")


def refusing_writes(status: int, code: str, times: int) -> type[Overloaded]:
    """A front that refuses the first writes, without storing anything."""
    left = [code] * times

    class Refusing(Overloaded):
        def do_PUT(self) -> None:
            if not left:
                return self.do_GET()
            self.rfile.read(int(self.headers["content-length"]))
            return self.answer(status, f"<Error><Code>{left.pop()}</Code></Error>".encode())

    return Refusing


def test_a_write_is_repeated_after_a_conflict(server: ObjectStore, tmp_path: Path) -> None:
    with overloaded(server, 0, refusing_writes(409, "ConditionalRequestConflict", 2)) as endpoint:
        blob = store(vault_at(endpoint, tmp_path, "records")[0], b"at the third time")

    assert vault_at(server.endpoint, tmp_path, "records")[0].read(blob, 0) == b"at the third time"


def test_a_file_of_the_journal_is_written_after_a_conflict_too(server: ObjectStore, tmp_path: Path) -> None:
    with overloaded(server, 0, refusing_writes(409, "ConditionalRequestConflict", 1)) as endpoint:
        _, bucket = vault_at(endpoint, tmp_path, "records")

        assert [bucket.create("journal", each) for each in (b"first", b"first", b"FIRST")] == [True, True, False]


@pytest.mark.parametrize(
    ("status", "code"), [(409, "ConditionalRequestConflict"), (409, "OperationAborted"), (404, "NoSuchKey")]
)
def test_a_write_that_keeps_failing_is_an_outage_and_not_a_missing_record(
    server: ObjectStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, status: int, code: str
) -> None:
    monkeypatch.setattr(bucket_module, "_CONFLICT_PAUSES_S", (0, 0))
    with (
        overloaded(server, 0, refusing_writes(status, code, 100)) as endpoint,
        pytest.raises(VaultUnreachableError, match=code),
    ):
        store(vault_at(endpoint, tmp_path, "records")[0], b"never")


@pytest.mark.parametrize("variable", ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"])
@pytest.mark.parametrize("is_set", [False, True], ids=["environment", "settings first"])
def test_all_requests_go_to_the_one_endpoint_of_the_settings_or_the_environment(
    server: ObjectStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variable: str, is_set: bool
) -> None:
    name = f"{variable}-{is_set}".lower().replace("_", "-")
    ask(server, "PUT", f"/{name}")
    ask(server, "PUT", f"/{name}?versioning", VERSIONED)
    with overloaded(server, 1000) as other:
        # The store's library reads the environment of the process itself.
        monkeypatch.setenv(variable, other if is_set else f"{server.endpoint}/")
        environment = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret", variable: os.environ[variable]}
        settings = BucketSettings(url=f"s3://{name}/north", endpoint=server.endpoint if is_set else "")
        vault = Vault(open_bucket(Home(tmp_path), settings, environment))
        removed = store(vault, b"goes")
        kept = store(vault, b"stays")
        vault.remove(removed)

    listed = ask(server, "GET", f"/{name}?versions")
    assert (removed.hex() in listed, kept.hex() in listed) == (False, True)


@pytest.mark.parametrize("url", ["127.0.0.1:9000", "ftp://127.0.0.1", "https://id:planted@127.0.0.1"])
def test_an_endpoint_in_the_environment_that_is_no_address_is_named(tmp_path: Path, url: str) -> None:
    with pytest.raises(ConfigError, match="AWS_ENDPOINT_URL") as refused:
        open_bucket(Home(tmp_path), BucketSettings(url="s3://records/north"), {"AWS_ENDPOINT_URL": url})

    assert (refused.value.field, "planted" in str(refused.value)) == ("vault.endpoint", False)


def test_a_store_behind_a_private_authority_is_trusted_once_that_is_named(server: ObjectStore, tmp_path: Path) -> None:
    certificate = make_certificate(tmp_path, "localhost")
    port = int(server.endpoint.rpartition(":")[2])
    environment = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret"}
    with tls_front(certificate, port) as front:
        settings = BucketSettings(url="s3://records/ca", endpoint=f"https://localhost:{front}")

        with pytest.raises(VaultUnreachableError, match=r"not trusted.*vault\.ca"):
            open_bucket(Home(tmp_path), settings, environment).check()
        bucket = open_bucket(Home(tmp_path), replace_ca(settings, "front.pem"), environment)
        bucket.put("name", 0, b"x")
        bucket.remove("name")

    for name in ("front.key", "missing.pem"):
        with pytest.raises(ConfigError, match=name):
            open_bucket(Home(tmp_path), replace_ca(settings, name), environment)


def test_a_certificate_of_a_plain_openssl_command_is_refused_with_its_cause(
    server: ObjectStore, tmp_path: Path
) -> None:
    certificate = make_certificate(tmp_path, "localhost", is_authority=True)
    environment = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret"}
    with tls_front(certificate, int(server.endpoint.rpartition(":")[2])) as front:
        settings = BucketSettings(url="s3://records/ca", endpoint=f"https://localhost:{front}", ca="front.pem")

        with pytest.raises(VaultUnreachableError, match="CA:FALSE"):
            open_bucket(Home(tmp_path), settings, environment).check()


def replace_ca(settings: BucketSettings, name: str) -> BucketSettings:
    return BucketSettings(url=settings.url, endpoint=settings.endpoint, ca=name)


@pytest.mark.skipif(IS_REAL, reason="a real server refuses an invented session token")
def test_temporary_credentials_are_taken_from_their_file_as_it_is_renewed(server: ObjectStore, tmp_path: Path) -> None:
    file = tmp_path / "vault.toml"
    seen = list[str]()

    class Watching(Overloaded):
        def do_GET(self) -> None:
            seen.append(self.headers["x-amz-security-token"])
            super().do_GET()

        do_PUT = do_DELETE = do_POST = do_HEAD = do_GET  # noqa: N815 - the module names them so

    def renew(token: str) -> None:
        file.write_text(f'access_key_id = "a"\nsecret_access_key = "b"\nsession_token = "{token}"\n')
        file.chmod(0o600)

    renew("first")
    front: Any = ThreadingHTTPServer(("127.0.0.1", 0), Watching)
    front.refusals = 0
    front.behind = server.endpoint.partition("//")[2]
    threading.Thread(target=front.serve_forever, daemon=True).start()
    try:
        endpoint = f"http://127.0.0.1:{front.server_port}"
        settings = BucketSettings(url="s3://records/temporary", endpoint=endpoint, credentials="vault.toml")
        bucket = open_bucket(Home(tmp_path), settings, {})
        bucket.check()
        renew("second")
        pause(0.2)
        bucket.put("name", 0, b"x")
        bucket.remove("name")
        file.write_text("half a fi")
        pause(0.2)
        with pytest.raises(VaultUnreachableError):
            bucket.check()
    finally:
        front.shutdown()
        front.server_close()

    assert seen[0] == "first"
    assert set(seen[1:]) == {"second"}
