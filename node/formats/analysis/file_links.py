"""Finds the links by which a FHIR resource names its files, and keeps them out of records. Pure.

FHIR lets an attachment have any URL. Some EHRs sign it: whoever has that link gets the file without a login, past the
node and the patient's consent. The signature is also new in each response, so the resource seems to change.

* An attachment from the EHR keeps no link. Each becomes the *name* of a Binary, which the node fetches and embeds.
* Any other link stays, but loses its signature, wherever it stands in a resource: also in a narrative, and in XML.

Example: the letter ``DocumentReference/7`` links to ``https://files.example/a1?Signature=…``. That becomes
``Binary/link-3f…-1``, whatever the signature is.
"""

import json
import re
from collections.abc import Callable
from hashlib import blake2b
from typing import Any, NamedTuple

from msgspec import Struct

from caretrace.operations.source import RESOURCE_NAME
from node.formats.analysis.identity_keys import to_relative_reference, without_version
from node.formats.fhir.elements import walk_objects
from node.formats.fhir.file_formats import is_markup, may_be_json

# Within a string every quotation mark is escaped, so this finds whole elements.
_URL = re.compile(rb'("(?:url|valueUrl|valueUri)"\s*:\s*)("(?!data:)[^"\\]*(?:\\.[^"\\]*)*")')
# The elements of the type Attachment, in R4 and R5.
_ATTACHMENT = r"\w*[aA]ttachment|content|document|form|image|photo|presentedForm"
_MAY_HAVE_ATTACHMENT = re.compile(rb'(?:ttachment|"content|"document|"form|"image|"photo|"presentedForm)"\s*:')
_FHIR_ROOT = re.compile(rb"""[^<]*+(?:<[?!][^<]*+)*+<(?![\w:]*ClinicalDocument)[^<]*?http://hl7\.org/fhir["']""")
# What follows a question mark, with the escapes of JSON, of XML, and of XML within JSON.
_AND = r"(?:&|\\u0026)(?!quot;|apos;|nbsp;|[lg]t;|#(?!38;|x26;))(?:amp;|#38;|#x26;)*+"
_LETTER = r"""[^\s"'<>\\&#?]|'(?=[\w'%])|\\/|\\u(?!00(?:[01]|2[0267]|3[cCeE]))"""
# Text may follow a link without a blank, as in Japanese. So the last parameter has only what a signature may have.
_LAST_LETTER = r"[\w%+/=~.:*$@-]|\\/|\\u00(?:2[bB]|3[dD])"
_QUERY = re.compile(rf"\?(?:(?:{_LETTER})*+{_AND})*+(?:{_LAST_LETTER})*+", re.ASCII)
# CloudFront, S3 and Google end a parameter with Signature. Azure has sig, and OAuth has access_token.
_SIGNATURE = re.compile(r"(?i)(?:[\w-]*(?:signature|token)|sig|jwt)(?:=|\\u003d)")
# What these services sign with it, such as the time. It changes too, and does not say which file is meant.
_TERMS = re.compile(
    r"(?i)(?:x-(?:amz|goog)-[\w-]+|expires|policy|key-pair-id|awsaccesskeyid|googleaccessid"
    r"|s[eprstv]|spr|sk[estv]|sk[ot]id)(?:=|\\u003d)"
)


class FileLink(NamedTuple):
    """The address of an attachment's file, and what the attachment states about it. A size of 0 is none."""

    url: str
    media_type: str = ""
    size_bytes: int = 0
    hash: str = ""


class SyncedFile(Struct, frozen=True, array_like=True):
    """A file that was fetched and checked: digests of its link and its Binary, its SHA-1, and its ``ETag`` if any."""

    link: str
    digest: str
    hash: str
    etag: str


def without_signature(text: str) -> str:
    """Return a text whose links are not signed. They keep the parameters that name their files."""
    return _QUERY.sub(_unsigned_query, text)


def _unsigned_query(found: re.Match[str]) -> str:
    query = found[0].rstrip(".:")  # A sentence may go on after the link.
    parameters = re.split(_AND, query[1:])
    if not any(map(_SIGNATURE.match, parameters)):
        return found[0]
    kept = [each for each in parameters if not (_SIGNATURE.match(each) or _TERMS.match(each))]
    separator = re.search(_AND, query)
    return (f"?{separator[0].join(kept)}" if kept and separator else "") + found[0].removeprefix(query)


def without_signatures(content: bytes) -> bytes:
    """Remove the signature of each link in a resource. Every other byte, and any other content, stays as it is."""
    is_json = may_be_json(content[:64]) and b'"resourceType"' in content
    is_xml = is_markup(content) and _FHIR_ROOT.match(content)
    if b"?" not in content or not (is_json or is_xml):
        return content
    return without_signature(content.decode("latin-1")).encode("latin-1")


def linked_files_of(content: bytes, server: str) -> dict[str, FileLink]:
    """Return the files that an EHR's resource has only as links, by the names that ``with_named_files`` gives them."""
    return {
        name: _link_of(attachment["url"], attachment)
        for name, attachment in _name_attachments(content, server)
        if name.startswith("Binary/link-") and name != attachment["url"] and not attachment.get("data")
    }


def binaries_of(content: bytes, server: str) -> dict[str, FileLink]:
    """Return the Binaries that the attachments of an EHR's resource name, by ``Binary/id``."""
    named = ((without_version(name).removeprefix("/"), each) for name, each in _name_attachments(content, server))
    return {name: _link_of(name, each) for name, each in named if _resource_at(each["url"], server)}


def _link_of(url: str, attachment: dict[str, Any]) -> FileLink:
    size = str(attachment.get("size", ""))  # R5 has it as a text.
    size_bytes = int(size) if re.fullmatch("[0-9]{1,18}", size) else 0
    return FileLink(url, str(attachment.get("contentType", "")), size_bytes, str(attachment.get("hash", "")))


def with_named_files(content: bytes, server: str) -> bytes:
    """Replace each link of an EHR's resource by ``Type/id``. ``server`` is the EHR's address; empty if unknown."""
    names = {attachment["url"]: name for name, attachment in _name_attachments(content, server)}
    return _replace_urls(content, lambda url: names.get(url, url)) if names else content


def _name_attachments(content: bytes, server: str) -> list[tuple[str, dict[str, Any]]]:
    """Return the attachments that have a link, each with the name that replaces it.

    The name of a file depends on its resource and its position. A part of the link would not do: its query may be a
    signature, or all that tells two patients' letters apart.
    """
    if b'"url"' not in content or not _MAY_HAVE_ATTACHMENT.search(content):
        return []
    try:
        resource = json.loads(content)
        owner = f"{resource['resourceType']}/{resource.get('id')}"
    except ValueError, RecursionError, KeyError, TypeError:
        return []  # Ingest refuses it.
    prefix = f"Binary/link-{blake2b(owner.encode(errors='replace'), digest_size=16).hexdigest()}"
    names = dict[str, str]()
    found = []
    for place, each in walk_objects(resource):
        url = each.get("url")
        if isinstance(url, str) and re.fullmatch(_ATTACHMENT, place) and not url.startswith(("data:", "urn:", "#")):
            names.setdefault(url, _resource_at(url, server) or f"{prefix}-{len(names) + 1}")
            found.append((names[url], each))
    return found


def _resource_at(url: str, server: str) -> str:
    """Return the relative address of the EHR's resource that a link names; empty if it names none."""
    relative = url.removeprefix(f"{server}/") if server else url
    if not server and url.startswith("http"):
        relative = to_relative_reference(without_version(url))
    is_resource = "?" not in url and re.fullmatch(RESOURCE_NAME, without_version(relative).removeprefix("/"))
    return relative if is_resource else ""


def _replace_urls(content: bytes, replace: Callable[[str], str]) -> bytes:
    def replaced(element: re.Match[bytes]) -> bytes:
        try:
            url = json.loads(element[2])
        except ValueError:
            return element[0]  # Ingest refuses what is not JSON in UTF-8.
        new = replace(url)
        return element[0] if new == url else element[1] + json.dumps(new).encode()

    return _URL.sub(replaced, content)
