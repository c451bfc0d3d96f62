"""Stores the vault's ciphertexts in a bucket of an object store that speaks S3 (docs/dev/decisions/storage.md).

A file consists of objects with 8 chunks each: ``NAME/0``, ``NAME/1``, … Objects are created and never replaced. So
writing a file needs only the memory of one object, and the node can find and remove the rest of a broken upload. A mark
in a local folder names each file that is being written or removed.

If the bucket keeps versions, removing an object puts a *delete marker* on top of them. With Object Lock, a version may
have to stay for years. Its marker then stays too, so that the object remains hidden, and its name can be used again.

Errors contain only the store's status and error code, because its responses repeat the request and its signature.
"""

import hmac
import logging
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import cache, cached_property, partial
from hashlib import sha256
from pathlib import Path
from threading import Lock
from time import monotonic, sleep  # noqa: TID251 - a thread pauses before it repeats a write
from urllib.parse import quote, urlsplit
from xml.etree import ElementTree as ET

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError
from obstore.store import S3Store
lazy from obstore.store import S3Credential

from caretrace.paths import exists
from node import http_client
from node.hospital.vault.errors import (
    BlobNotFoundError,
    ObjectVersionRetainedError,
    VaultError,
    VaultFullError,
    VaultUnreachableError,
)
from node.hospital.vault.folder import PrivateFolder
from node.hospital.vault.vault import STORED_PIECE_BYTES

log = logging.getLogger("caretrace.custody")


# --- The bucket -------------------------------------------------------------------------------------------------------


OBJECT_BYTES = 8 * STORED_PIECE_BYTES
_ANSWER_S = timedelta(seconds=20)
"""How long the store may be silent. Each full MiB to transfer adds the same again, which suits 0.5 Mbit/s."""
_CONNECT_S = timedelta(seconds=3)
_RETRY_S = timedelta(seconds=10)
_RETRIES = 4
_CONFLICT_PAUSES_S = (0.05, 0.2, 0.8, 3.2)
# How long the store's library uses credentials before it asks for them again. Temporary ones are renewed in their file.
_CREDENTIALS_S = timedelta(seconds=60)
_LOCKED_AGAIN_S = 3600.0
# The library has no fields for these. The second form is of one key in a response to DeleteObjects, with status 200.
_CODE = re.compile(r"(?:<Code>|\(code: )([A-Za-z0-9]{1,64})(?:</Code>|\))")
_STATUS = re.compile(r"status code: ([0-9]{3})")
_CERTIFICATE = re.compile(r"InvalidCertificate\(\s*(?:Other(?:Error)?\(\s*)*([A-Za-z]{1,64})")
_CERTIFICATE_ADVICE = {
    "UnknownIssuer": "name its issuer in vault.ca",
    "CaUsedAsEndEntity": "it is marked as an authority's. Give the store one with basicConstraints=CA:FALSE",
}
_CLOCK = "this machine's clock is wrong"
_EXPIRED = "the temporary credentials have expired: renew the file that vault.credentials names"
_REGION = "the bucket is in another region: check vault.region and vault.endpoint"
_TOO_LARGE = "it, or a proxy before it, limits the size of requests: allow at least 16 MiB"
_CAUSES = {
    "AuthorizationHeaderMalformed": _REGION,
    "ConditionalRequestConflict": "another request uses the same object",
    "EntityTooLarge": _TOO_LARGE,
    "ExpiredToken": _EXPIRED,
    "ExpiredTokenException": _EXPIRED,
    "InvalidAccessKeyId": "it does not know the access key",
    "InvalidToken": _EXPIRED,
    "NoSuchBucket": "there is no such bucket",
    "NotImplemented": "it must support conditional writes and SHA-256 checksums",
    "PermanentRedirect": _REGION,
    "RequestTimeTooSkewed": _CLOCK,
    "ServiceUnavailable": "it is overloaded; the node tries again",
    "SignatureDoesNotMatch": "the secret access key is wrong",
    "SlowDown": "it is overloaded; the node tries again",
    # Responses of proxies have no code.
    "HTTP 301": _REGION,
    "HTTP 404": "check vault.url and vault.endpoint",
    "HTTP 407": "a proxy wants a login: check HTTPS_PROXY and NO_PROXY",
    "HTTP 413": _TOO_LARGE,
    **dict.fromkeys(("HTTP 502", "HTTP 503", "HTTP 504"), "it is overloaded, or a proxy cannot reach it"),
}
_FULL = frozenset({"QuotaExceeded", "XMinioStorageFull", "InsufficientCapacity"})


@dataclass(frozen=True, slots=True)
class S3Credentials:
    """The access keys of this node for the object store."""

    access_key_id: str = field(repr=False)
    secret_access_key: str = field(repr=False)
    session_token: str | None = field(repr=False, default=None)


@dataclass(frozen=True, slots=True)
class BucketAddress:
    """The address of a bucket: at ``endpoint`` (a URL), or at Amazon if that is empty.

    The names of all files begin with ``prefix``. ``ca`` has additional trusted certificates (PEM) for the endpoint.
    """

    bucket: str
    prefix: str
    endpoint: str
    region: str
    ca: str = ""


class S3Bucket:
    """Files in a bucket."""

    def __init__(self, address: BucketAddress, credentials: Callable[[], S3Credentials], notes: Path) -> None:
        """Send nothing yet. ``notes`` is a folder that only this class uses.

        ``credentials`` is called regularly, because temporary credentials are renewed.
        """
        self._client_for_mib = cache(partial(_make_client, address, credentials))
        self._store = self._client_for_mib(0)
        self._versions = BucketObjectVersions(address, credentials, _ANSWER_S.total_seconds())
        # By file: when the bucket last refused to delete its old versions. ``tidy`` waits an hour before it retries.
        self._kept: dict[str, float] = {}
        self._notes = notes
        self._under_way: set[str] = set()
        self._lock = Lock()
        self._removing = Lock()

    @cached_property
    def _uploads(self) -> PrivateFolder:
        return PrivateFolder(self._notes)

    def begin(self, name: str) -> ObjectWriter:
        """Begin a file of any length. Its local mark stays until the file is kept or removed."""
        with self._lock:
            self._under_way.add(name)
        self._uploads.write(name, b"")
        return ObjectWriter(self, name)

    def put(self, name: str, number: int, data: bytes) -> None:
        """Create one object of a file.

        Raises:
            VaultUnreachableError, VaultFullError: the object may exist or not.
        """
        if not self.create(f"{name}/{number}", data):
            raise VaultUnreachableError(f"the bucket has another object {name}/{number}, and the node replaces none")

    def create(self, name: str, data: bytes) -> bool:
        """Create an object with one request. Return False if it exists with another content.

        One with the same content is our own: it was created, but the response was lost.

        Raises:
            VaultUnreachableError, VaultFullError: the object may exist or not.
        """
        pauses_s = list(_CONFLICT_PAUSES_S)
        while True:
            with _store_errors("s3:PutObject"):
                try:
                    obstore.put(self._client_for_mib(len(data) >> 20), name, data, mode="create", use_multipart=False)
                except AlreadyExistsError:
                    # The library raises this for 412 (it exists) and for 409 (a conflict: S3 asks clients to retry).
                    if (found := self._find(name)) is not None:
                        return found == data
                    if not pauses_s:
                        raise
                else:
                    return True
            sleep(pauses_s.pop(0))

    def _find(self, name: str) -> bytes | None:
        with suppress(BlobNotFoundError), _store_errors("s3:GetObject", name):
            return bytes(obstore.get(self._store, name).bytes())
        return None

    def ended(self, name: str, *, is_whole: bool) -> None:
        """Record that an upload has ended. ``tidy`` removes incomplete ones."""
        if is_whole:
            self._uploads.remove(name)
        with self._lock:
            self._under_way.discard(name)

    def size_bytes(self, name: str) -> int:
        """Return a file's length.

        Raises:
            BlobNotFoundError: it has no objects.
            VaultUnreachableError: the store does not answer.
        """
        sizes = self._objects(name).values()
        if not sizes:
            raise BlobNotFoundError(f"{name} is not in this vault")
        return sum(sizes)

    def read(self, name: str, offset: int, length_max: int) -> bytes:
        """Return up to so many bytes, of one object.

        Raises:
            BlobNotFoundError: there is no such object.
            VaultUnreachableError: it cannot be read now.
        """
        number, start = divmod(offset, OBJECT_BYTES)
        with _store_errors("s3:GetObject", name):
            return bytes(obstore.get_range(self._store, f"{name}/{number}", start=start, length=length_max))

    def remove(self, name: str) -> None:
        """Remove a file.

        Raises:
            ObjectVersionRetainedError: the bucket keeps old versions; the node tries again each hour.
            VaultUnreachableError: some of it may still be there. ``tidy`` removes the rest.
        """
        with self._removing:
            self._remove(name)

    def _remove(self, name: str) -> None:
        self._uploads.write(name, b"")
        paths = list(self._objects(name))
        with _store_errors("s3:DeleteObject", name):
            obstore.delete(self._store, paths)
        try:
            self._versions.remove(f"{name}/")
        except ObjectVersionRetainedError:
            self._kept[name] = monotonic()
            raise
        self._uploads.remove(name)

    def check(self) -> None:
        """Check with a small request that the store can be used.

        Raises:
            VaultUnreachableError: it does not answer, or refuses.
        """
        self._objects("-")

    def require(self) -> None:
        """Do nothing: only a ``OwnershipCheckedBucket`` can be the wrong one."""

    def tidy(self) -> None:
        """Remove the rest of broken uploads, and files that could not be removed before.

        Only the process that uploads may call this.

        Raises:
            VaultUnreachableError: some of it is still there.
        """
        for name in self._uploads.names():
            # A file may be removed and uploaded again under its name at the same time. The new one must stay.
            with self._removing:
                if not self._is_broken(name):
                    continue
                try:
                    self._remove(name)
                except ObjectVersionRetainedError as error:
                    log.warning("%s is not permanently deleted yet: %s", name, error)

    def _is_broken(self, name: str) -> bool:
        """Return whether a file has a local mark, nobody uploads it, and it is time to remove it."""
        with self._lock:
            is_under_way = name in self._under_way
        is_due = monotonic() >= self._kept.get(name, float("-inf")) + _LOCKED_AGAIN_S
        return is_due and not is_under_way and exists(self._notes / name)

    def lengths(self) -> dict[str, int]:
        """Return the length of every object. This method and the next three are for backups, with one object a file."""
        with _store_errors("s3:ListBucket"):
            return {each["path"]: each["size"] for part in obstore.list(self._store, chunk_size=1000) for each in part}

    def upload(self, name: str, file: Path) -> None:
        """Create or replace an object. It exists completely or not at all."""
        with file.open("rb") as content, _store_errors("s3:PutObject"):
            size_bytes = file.stat().st_size
            # S3 takes at most 10,000 parts.
            part_bytes = max(OBJECT_BYTES, size_bytes // 9000)
            client = self._client_for_mib(min(size_bytes, part_bytes) >> 20)
            obstore.put(client, name, content, chunk_size=part_bytes, max_concurrency=1)

    def download(self, name: str, length: int) -> Iterator[bytes]:
        """Yield the content of an object of this length."""
        with _store_errors("s3:GetObject", name):
            for start in range(0, length, OBJECT_BYTES):
                yield bytes(obstore.get_range(self._store, name, start=start, end=min(length, start + OBJECT_BYTES)))

    def delete(self, names: Sequence[str]) -> None:
        """Remove objects. If the bucket keeps versions, its lifecycle rule must remove those."""
        if names:
            with _store_errors("s3:DeleteObject"):
                obstore.delete(self._store, names)

    def _objects(self, name: str) -> Mapping[str, int]:
        with _store_errors("s3:ListBucket"):
            return {each["path"]: each["size"] for part in obstore.list(self._store, f"{name}/") for each in part}


def _make_client(address: BucketAddress, credentials: Callable[[], S3Credentials], sent_mib: int) -> S3Store:
    """Return a client for requests of this size. The library takes the time in which it sends for silence."""
    silence_s = _ANSWER_S * (1 + sent_mib)
    return S3Store(
        address.bucket,
        prefix=address.prefix or None,
        config={
            "region": address.region,
            # A bucket with a lock refuses objects without a checksum.
            "checksum_algorithm": "sha256",
            # Without the second name, the library would prefer AWS_ENDPOINT_URL_S3 in the environment.
            **({"endpoint": address.endpoint, "aws_endpoint_url_s3": address.endpoint} if address.endpoint else {}),
        },
        client_options={
            "allow_http": address.endpoint.startswith("http:"),
            "connect_timeout": _CONNECT_S,
            "read_timeout": silence_s,
            # A response has at most one object.
            "timeout": silence_s + _ANSWER_S * (OBJECT_BYTES >> 20),
            **({"root_certificate": address.ca} if address.ca else {}),
        },
        retry_config={"max_retries": _RETRIES, "retry_timeout": _RETRY_S},
        # Not in ``config``: the store's ``repr`` shows that.
        credential_provider=partial(_provide, credentials),
    )


def _provide(credentials: Callable[[], S3Credentials]) -> S3Credential:
    """Return credentials in the form that the store's library expects."""
    known = credentials()
    return {
        "access_key_id": known.access_key_id,
        "secret_access_key": known.secret_access_key,
        "token": known.session_token,
        "expires_at": datetime.now(UTC) + _CREDENTIALS_S,  # noqa: TID251 - the store's library compares it
    }


class ObjectWriter:
    """Uploads one file to a bucket."""

    def __init__(self, bucket: S3Bucket, name: str) -> None:
        """Only ``S3Bucket.begin`` creates a writer."""
        self._bucket = bucket
        self._name = name
        self._waiting = bytearray()
        self._objects = 0
        self._has_ended = False

    def write(self, data: bytes) -> None:
        """Append bytes. Each full object of 8 MiB is sent at once.

        Raises:
            VaultUnreachableError, VaultFullError: call ``abandon``.
        """
        self._waiting += data
        while len(self._waiting) >= OBJECT_BYTES:
            self._send(bytes(self._waiting[:OBJECT_BYTES]))
            del self._waiting[:OBJECT_BYTES]

    def keep(self) -> None:
        """Send the rest.

        Raises:
            VaultUnreachableError, VaultFullError: call ``abandon``.
        """
        if self._waiting:
            self._send(bytes(self._waiting))
        self._end(is_whole=True)

    def abandon(self) -> None:
        """Leave what was sent for ``tidy`` to remove, unless it was kept. This sends nothing."""
        if not self._has_ended:
            self._end(is_whole=False)

    def _end(self, *, is_whole: bool) -> None:
        self._has_ended = True
        self._bucket.ended(self._name, is_whole=is_whole)

    def _send(self, data: bytes) -> None:
        self._bucket.put(self._name, self._objects, data)
        self._objects += 1


@contextmanager
def _store_errors(permission: str, name: str = "") -> Iterator[None]:
    """Turn an object store's refusal into an error of this package. With a ``name``, 404 means that file is missing.

    Raises:
        VaultError: the subclass depends on the store's error code.
    """
    try:
        yield
    except (BaseError, FileNotFoundError) as error:
        raise _error(error, permission, name) from None


def _error(error: Exception, permission: str, name: str) -> VaultError:
    text = str(error)
    code = found[1] if (found := _CODE.search(text)) else ""
    if isinstance(error, FileNotFoundError) and name and code != "NoSuchBucket":
        return BlobNotFoundError(f"{name} is not in this vault")
    if code:
        return _refusal(code, permission)
    if status := _STATUS.search(text):
        return _refusal(f"HTTP {status[1]}", permission)
    if "redirect without LOCATION" in text:  # As Amazon answers for another region. The library drops its body.
        return _refusal("HTTP 301", permission)
    if untrusted := _CERTIFICATE.search(text):
        advice = _CERTIFICATE_ADVICE.get(untrusted[1], untrusted[1])
        return VaultUnreachableError(f"the certificate of the object store is not trusted: {advice}")
    if "TimedOut" in text:
        return VaultUnreachableError("the object store does not answer in time, or its link has less than 0.5 Mbit/s")
    return VaultUnreachableError("the object store does not answer")


def _refusal(code: str, permission: str) -> VaultError:
    """Explain an error code, or the status of a response that has none."""
    if code in _FULL:
        return VaultFullError("the vault is full")
    is_denied = code in ("AccessDenied", "HTTP 403")
    cause = f"these credentials lack a permission, probably {permission}" if is_denied else _CAUSES.get(code)
    return VaultUnreachableError(f"the object store refuses: {code}{f' ({cause})' if cause else ''}")


# --- Old versions of removed objects ----------------------------------------------------------------------------------
# If a bucket keeps versions, removing an object only hides it. ``obstore`` can neither list nor delete versions, so the
# node signs these two requests itself (AWS Signature Version 4).


_ANSWER_BYTES_MAX = 8 << 20
_EMPTY_BODY_DIGEST = sha256(b"").hexdigest()
_WITHOUT_VERSIONS = frozenset({"NotImplemented", "MethodNotAllowed"})


class _RefusedError(Exception):
    """The object store refused a request. Only its error code is kept: the response repeats parts of the request."""

    def __init__(self, code: str) -> None:
        """Store only the error code."""
        super().__init__(code)
        self.code = code


class BucketObjectVersions:
    """The versions of objects in one bucket."""

    def __init__(self, address: BucketAddress, credentials: Callable[[], S3Credentials], timeout_s: float) -> None:
        self._place = address
        self._credentials = credentials
        self._timeout_s = timeout_s
        self._has_warned = False
        self._tls = http_client.tls_context(address.ca, with_system=True)

    def remove(self, prefix: str) -> None:
        """Remove all versions of all objects whose names begin with ``prefix``, after the node's own prefix.

        Raises:
            ObjectVersionRetainedError: the bucket keeps some of them, because it is locked or this node may not delete
                versions.
            VaultUnreachableError: the store does not answer.
        """
        whole = "/".join(part for part in (self._place.prefix, prefix) if part)
        try:
            # Delete markers go last. Without its marker, a version that has to stay would be the object again.
            for _is_marker, key, version in sorted(self._list(whole)):
                self._delete(key, version)
        except _RefusedError as error:
            # Earlier releases did not need this permission, so their nodes must continue without it.
            if error.code == "AccessDenied" and not self._has_warned:
                self._has_warned = True
                log.warning(
                    "cannot tell whether the bucket keeps old versions of what is removed: "
                    "allow this node s3:ListBucketVersions and s3:DeleteObjectVersion"
                )
            if error.code not in {"AccessDenied", *_WITHOUT_VERSIONS}:
                raise _refusal(error.code, "s3:ListBucketVersions") from None

    def _list(self, prefix: str) -> Iterator[tuple[bool, str, str]]:
        more: dict[str, str] = {}
        while True:
            response = self._ask("GET", "", {"versions": "", "prefix": prefix, **more})
            try:
                listed = ET.fromstring(response)  # noqa: S314 - of the store that keeps our records, and bounded
            except ET.ParseError:
                raise VaultUnreachableError("the object store's list of versions cannot be read") from None
            if not listed.tag.endswith("ListVersionsResult"):
                raise VaultUnreachableError("the object store has not answered with a list of versions")
            for entry in listed:
                if entry.tag.endswith(("}Version", "}DeleteMarker")):
                    said = _texts(entry)
                    yield entry.tag.endswith("}DeleteMarker"), said.get("Key", ""), said.get("VersionId", "")
            found = _texts(listed)
            if found.get("IsTruncated") != "true":
                return
            more = {
                "key-marker": found.get("NextKeyMarker", ""),
                "version-id-marker": found.get("NextVersionIdMarker", ""),
            }

    def _delete(self, key: str, version: str) -> None:
        try:
            self._ask("DELETE", f"/{key}", {"versionId": version})
        except _RefusedError as error:
            if until := self._locked_until(key, version):
                raise ObjectVersionRetainedError(f"the bucket is locked and keeps it until {until}") from None
            if error.code != "AccessDenied":
                raise _refusal(error.code, "s3:DeleteObjectVersion") from None
            detail = (
                "the bucket keeps old versions: it is locked, or this node lacks the permission s3:DeleteObjectVersion"
            )
            raise ObjectVersionRetainedError(detail) from None

    def _locked_until(self, key: str, version: str) -> str:
        """Return when the lock of a version ends; empty if it has none, or if this node may not read it."""
        try:
            headers, _ = self._exchange("HEAD", f"/{key}", {"versionId": version})
        except _RefusedError:
            return ""
        if headers.get("x-amz-object-lock-legal-hold") == "ON":
            return "its legal hold ends"
        return headers.get("x-amz-object-lock-retain-until-date", "")

    def _ask(self, method: str, path: str, query: Mapping[str, str]) -> bytes:
        return self._exchange(method, path, query)[1]

    def _exchange(self, method: str, path: str, query: Mapping[str, str]) -> tuple[Mapping[str, str], bytes]:
        base = self._place.endpoint.rstrip("/") or f"https://s3.{self._place.region}.amazonaws.com"
        target = f"/{self._place.bucket}{quote(path)}"
        asked = "&".join(f"{quote(name, safe='')}={quote(value, safe='')}" for name, value in sorted(query.items()))
        address = urlsplit(base)
        headers = self._sign(method, address.netloc, address.path + target, asked)
        try:
            with http_client.send(
                method, f"{base}{target}?{asked}", headers, None, self._tls, self._timeout_s
            ) as response:
                body = http_client.read_body(response, _ANSWER_BYTES_MAX, self._timeout_s)
        except OSError, http_client.ResponseTooLargeError:
            raise VaultUnreachableError("the object store does not answer") from None
        if response.status >= 300:
            code = _CODE.search(body.decode(errors="replace"))
            raise _RefusedError(code[1] if code else f"HTTP {response.status}")
        return response.headers, body

    def _sign(self, method: str, host: str, target: str, query: str) -> dict[str, str]:
        """Return the headers of a request without a body (AWS Signature Version 4)."""
        known = self._credentials()
        at = datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ")  # noqa: TID251 - the store checks it
        headers = {"host": host, "x-amz-content-sha256": _EMPTY_BODY_DIGEST, "x-amz-date": at}
        if known.session_token:
            headers["x-amz-security-token"] = known.session_token
        names = ";".join(headers)
        lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
        canonical = f"{method}\n{target}\n{query}\n{lines}\n{names}\n{_EMPTY_BODY_DIGEST}"
        scope = f"{at[:8]}/{self._place.region}/s3/aws4_request"
        key = f"AWS4{known.secret_access_key}".encode()
        for part in scope.split("/"):
            key = hmac.digest(key, part.encode(), "sha256")
        stated = "\n".join(("AWS4-HMAC-SHA256", at, scope, sha256(canonical.encode()).hexdigest()))
        signature = hmac.digest(key, stated.encode(), "sha256").hex()
        who = f"Credential={known.access_key_id}/{scope}, SignedHeaders={names}, Signature={signature}"
        return {**headers, "authorization": f"AWS4-HMAC-SHA256 {who}"}


def _texts(element: ET.Element) -> dict[str, str]:
    """Return the texts of an element's children, by their names without the namespace."""
    return {part.tag.rpartition("}")[2]: part.text or "" for part in element}
