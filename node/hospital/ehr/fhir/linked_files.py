"""Fetches the files that the EHR's attachments name, each as a Binary, and has ``file_checks`` verify them. Blocking.

Whoever can write a resource in the EHR chooses its links, and the patient can read what the node embeds. So the node
asks only the EHR's own host and those of ``source.file_origins``, also after a redirect. It sends its token only below
``source.fhir``, and there it follows no link that could be a search or another patient's resource.
"""

import re
from base64 import b64decode, b64encode
from collections.abc import Mapping
from hashlib import blake2b
from typing import NamedTuple
from urllib.parse import quote, unquote, urljoin, urlsplit

import msgspec
from urllib3 import HTTPResponse

from node.formats.analysis.bundles import INLINED_TYPES
from node.formats.analysis.file_links import FileLink, SyncedFile, binaries_of, linked_files_of, without_signature
from node.formats.fhir.file_formats import may_be_json
from node.formats.fhir.patient_matching import sanitise_text
from node.hospital.ehr.fhir.client import (
    FHIR_JSON,
    EhrClient,
    EhrRefusedError,
    EhrResponse,
    EhrTransientError,
    decode_ehr_response,
    origin_of,
    referenced_resource_ids,
    relative_reference_of,
    resource_type_of,
)
from node.hospital.ehr.fhir.file_checks import hash_of, is_unverified, stated_hash, why_contradicted, why_other_type
from node.settings.config import is_https_or_loopback, without_default_port

REDIRECTS_MAX = 3
# A Binary, or a folder. FHIR's other requests begin with a capital letter or a sign.
_FILE_PATH = re.compile(r"/(?:Binary/[A-Za-z0-9._-]|[a-z0-9])")
_NOT_DECODED = {"br", "compress"} - {*HTTPResponse.CONTENT_DECODERS}
_HAPI_FILE_OPERATION = "$binary-access-read"


class FetchedFile(NamedTuple):
    """A file as a Binary resource, and what shows later whether it has changed."""

    binary: bytes
    hash: str
    etag: str
    is_verified: bool


class _Binary(msgspec.Struct):
    data: str = ""


def files_of(content: bytes, base: str) -> dict[str, FileLink]:
    """Return the files that go into a resource's record, by name. The link of the EHR's own Binary is its name."""
    stated = binaries_of(content, base)
    binaries = {name: stated.get(name, FileLink(name)) for name in referenced_resource_ids(base, content, ["Binary"])}
    return linked_files_of(content, base) | binaries


def link_digest(link: FileLink) -> str:
    """Return a digest that stays the same while a link names the same file."""
    return blake2b(without_signature(link.url).encode(errors="replace"), digest_size=12).hexdigest()


def part_names_of(content: bytes, base: str) -> set[str]:
    """Return the Binaries, Medications and linked files that go into a resource's record."""
    return {*referenced_resource_ids(base, content, INLINED_TYPES), *linked_files_of(content, base)}


def why_not_followed(ehr: EhrClient, owner: str, link: str) -> str:
    """Say why the node does not follow a link of the resource ``owner``; empty if it does. It never quotes the link."""
    try:
        url = _resolve(f"{ehr.base}/", link)
        origin = origin_of(url)
    except ValueError:
        return "its link is no valid address"
    if not is_https_or_loopback(url) or (ehr.base.startswith("https:") and not url.startswith("https:")):
        return "its link does not begin with https://"
    if origin not in ehr.file_origins:
        return f"its link leads to {sanitise_text(origin)}; if the EHR keeps files there, add it to source.file_origins"
    if _may_be_other_request(ehr, owner, url):
        return "its link is a request to the EHR, and not the address of a file"
    return ""


def fetch_file(ehr: EhrClient, owner: str, link: FileLink, stored: SyncedFile | None = None) -> FetchedFile | None:
    """Return a file of the resource ``owner``; None if it is still the ``stored`` one.

    Raises:
        EhrError: the link is not followed, or does not lead to the file.
    """
    etag = stored.etag if stored else ""
    if stored and not etag and stored.hash == stated_hash(link):
        return None
    is_binary = resource_type_of(link.url) == "Binary" and "?" not in link.url
    # Only the Binary resource has the file's labels.
    headers = {"Accept": FHIR_JSON if is_binary else "*/*"} | ({"If-None-Match": etag} if etag else {})
    reply, may_be_login = _follow(ehr, owner, link.url, headers)
    if reply.status == 304 and etag:
        return None
    if reply.status != 200:
        raise EhrTransientError(f"its link answers with status {reply.status}, and not with the file")
    if reply.headers.get("Content-Encoding", "").lower() in _NOT_DECODED:
        raise EhrRefusedError("its host sends it in a compression that the node has not asked for")
    fetched = _check_resource(ehr, link, reply, is_binary=is_binary) or _check_plain_file(link, reply)
    if may_be_login and not fetched.is_verified:
        raise EhrRefusedError("its link redirects to a web page, which may be a login, and it states no size or hash")
    return fetched


def _follow(ehr: EhrClient, owner: str, link: str, headers: Mapping[str, str]) -> tuple[EhrResponse, bool]:
    """Return the reply, and whether a redirect has led to it, other than from the EHR to a host of files."""
    origins = list[str]()
    for _ in range(REDIRECTS_MAX + 1):
        if reason := why_not_followed(ehr, owner, link):
            raise EhrRefusedError(reason)
        url = _resolve(f"{ehr.base}/", link)
        reply = ehr.read_file(url, headers, with_token=bool(_path_below_base(ehr, url)))
        if reply.status < 300 or reply.status == 304:
            return reply, bool(origins) and origin_of(url) in (*origins, origin_of(ehr.base))
        origins.append(origin_of(url))
        try:
            link = _resolve(url, reply.headers.get("Location", ""))
        except ValueError:
            break
    raise EhrRefusedError("the redirects of its link lead to no file")


def _check_resource(ehr: EhrClient, link: FileLink, reply: EhrResponse, *, is_binary: bool) -> FetchedFile | None:
    """Return the file in a reply that is a Binary resource; None for any other reply."""
    if not (may_be_json(reply.body[:64]) and (is_binary or "json" in reply.media_type)):
        return None
    # A plain file may begin like JSON, and need not be text.
    content = ehr.json_in_utf8(reply) if "json" in reply.media_type else reply.body
    if resource_type_of(name := relative_reference_of(content)) != "Binary":
        return None
    if is_binary and name != link.url:
        raise EhrRefusedError("the EHR has returned another Binary than the requested one")
    try:
        file = b64decode(decode_ehr_response(content, _Binary, "a Binary").data)
    except ValueError:
        raise EhrRefusedError("the data of its Binary is not base64") from None
    if reason := why_contradicted(link, file) if file else "its Binary has no data":
        raise EhrRefusedError(reason)
    return FetchedFile(content, hash_of(file), _etag_of(reply), is_verified=True)


def _check_plain_file(link: FileLink, reply: EhrResponse) -> FetchedFile:
    if reason := why_other_type(link, reply.media_type, reply.body) or why_contradicted(link, reply.body):
        raise EhrRefusedError(reason)
    # A store of files may not know the type. If it does, it may also know the encoding.
    sent_type = reply.headers.get("Content-Type", "")
    is_same_type = reply.media_type == link.media_type.partition(";")[0].strip().lower() or not link.media_type
    media_type = sent_type if is_same_type and (reply.charset or ";" not in link.media_type) else ""
    binary = make_binary(media_type or link.media_type or "application/octet-stream", b64encode(reply.body).decode())
    etag = "" if stated_hash(link) else _etag_of(reply)
    return FetchedFile(binary, hash_of(reply.body), etag, not is_unverified(link, reply.media_type))


def make_binary(media_type: str, data: str, **more: object) -> bytes:
    """Return a Binary resource. ``data`` is base64."""
    return msgspec.json.encode({"resourceType": "Binary", "contentType": media_type, "data": data, **more})


def _etag_of(reply: EhrResponse) -> str:
    etag = reply.headers.get("ETag", "")
    return etag if re.fullmatch("[ -~]{1,200}", etag) else ""


def _resolve(base: str, link: str) -> str:
    return without_default_port(urljoin(base, quote(link, safe="%/:=&?~#+!$,;'@()*[]")))


def _may_be_other_request(ehr: EhrClient, owner: str, url: str) -> bool:
    """Attack: ``./Patient/$csv`` loses its dot on the way, and the EHR answers with a file of all patients."""
    segments = re.split(r"[/\\;]", unquote(urlsplit(url).path))
    below = _path_below_base(ehr, url)
    if {".", ".."} & {*segments}:
        return True
    if origin_of(url) == origin_of(ehr.base) and any(each.startswith("$") for each in segments):
        return below != f"/{owner}/{_HAPI_FILE_OPERATION}/"
    return bool(below) and not _FILE_PATH.match(below) and not below.startswith(f"/{owner}/")


def _path_below_base(ehr: EhrClient, url: str) -> str:
    """Return the rest of a path after ``source.fhir``, from its slash on; empty for an address elsewhere."""
    path = f"{unquote(urlsplit(url).path)}/"
    root = unquote(urlsplit(ehr.base).path)
    is_below = ehr.base and origin_of(url) == origin_of(ehr.base) and path.lower().startswith(f"{root.lower()}/")
    return path[len(root) :] if is_below else ""
