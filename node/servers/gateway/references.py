"""Gives the references of a stored resource the meaning at this server that they had at its custodian. Pure.

A stored resource refers to other records by a URN with their id, and to everything else as its sender did. The URN
becomes an address of this server. A relative reference of another hospital becomes an identifier, so that no client
resolves it here.

A *link* is an object with a ``reference`` or a ``url``. A page has up to a thousand resources, so each is walked once,
by ``collect_links``. All later steps look only at its links, and change them in place. So no two resources may share an
object.

Example: a result from the hospital north has the performer ``Practitioner/17``. A reader at south gets no
``reference``, but the identifier ``Practitioner/17`` of the system ``urn:caretrace:member:north``. South's Practitioner
17 is somebody else.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple
from urllib.parse import unquote

from node.formats.analysis.file_links import without_signature
from node.formats.analysis.identity_keys import RECORD_URN, without_version
from node.formats.fhir.elements import R4_TYPES, URI_SYSTEM, objects_at
from node.servers.gateway.requests import RECORD_ID, Resource

MEMBER_URN = "urn:caretrace:member:"
"""With a member's name, the system of identifiers that are references of that hospital's software."""

# A record's address at any hospital's gateway. Its id is the same everywhere, so only type and id are kept.
_AT_GATEWAY = re.compile(rf"(?:.*/)?([A-Z][A-Za-z]+)/({RECORD_ID.pattern})(?:/_history/\d+)?")
_OF_SOURCE = re.compile(rf"/?Binary/(?!{RECORD_ID.pattern}).+")
"""An attachment's address that is relative to its sender's server."""
# The elements of FHIR's type Reference.
_OF_REFERENCE = frozenset({"id", "extension", "reference", "type", "identifier", "display", "_reference", "_display"})
_ONLY_TARGETS = {
    "result": "Observation",
    "encounter": "Encounter",
    "medicationReference": "Medication",
    "priorPrescription": "MedicationRequest",
    "imagingStudy": "ImagingStudy",
}
"""R4 allows no other type in these elements."""


class LinkedResource(NamedTuple):
    """A resource, its links with the outer ones first, and its number of levels of objects and arrays."""

    resource: Resource
    links: list[Resource]
    depth: int


def collect_links(resource: Resource) -> LinkedResource:
    """Walk a resource. On the way, remove the signatures of addresses, which an earlier version may still have."""
    links = []
    depth = 0
    level: list[Any] = [resource]
    while level:
        depth += 1
        below = []
        for each in level:
            is_object = type(each) is dict
            if is_object and ("reference" in each or "url" in each):
                links.append(each)
            for place, value in each.items() if is_object else enumerate(each):
                if type(value) is str:
                    if "?" in value:
                        each[place] = without_signature(value)
                elif type(value) is dict or type(value) is list:
                    below.append(value)
        level = below
    return LinkedResource(resource, links, depth)


def untyped_record_references(links: Sequence[Resource]) -> list[str]:
    """Return the records that some links refer to without saying their type."""
    return [
        record
        for each in links
        if isinstance(text := each.get("reference"), str) and text.startswith(RECORD_URN) and "type" not in each
        if RECORD_ID.fullmatch(record := text.removeprefix(RECORD_URN))
    ]


def prescribed_kinds(resource: Resource) -> dict[str, str]:
    """Return the types that R4 prescribes for the records that a resource refers to, such as a report's results."""
    kinds = dict[str, str]()
    for element, kind in _ONLY_TARGETS.items():
        if element in resource:
            kinds = dict.fromkeys(untyped_record_references(objects_at(resource, element)), kind) | kinds
    return kinds


@dataclass(frozen=True, slots=True)
class ReferenceRewriter:
    """What a reader's gateway knows about the references of one resource.

    ``source`` is the hospital that stored it; empty if that is the reader's own. ``kinds`` are the FHIR types of
    records by their ids. ``known`` replaces references by their text, such as the source's name for the patient.
    """

    source: str
    kinds: Mapping[str, str]
    known: Mapping[str, Resource]

    def rewrite(self, links: Sequence[Resource]) -> None:
        """Change the links of a resource. The inner ones come first, because an outer one takes over their values."""
        for link in reversed(links):
            text = link.get("reference")
            url = link.get("url")
            if isinstance(url, str) and url.startswith(RECORD_URN):
                link["url"] = f"Binary/{url.removeprefix(RECORD_URN)}"
            elif isinstance(url, str) and self.source and _OF_SOURCE.fullmatch(url):
                link["url"] = f"{MEMBER_URN}{self.source}:{url}"
            # Some elements with the name "reference" are addresses, not References.
            if isinstance(text, str) and link.keys() <= _OF_REFERENCE:
                rewritten = self._reference(dict(link), text)
                link.clear()
                link.update(rewritten)

    def _reference(self, found: Resource, text: str) -> Resource:
        if text.startswith(RECORD_URN):
            record = text.removeprefix(RECORD_URN)
            # Every record has a DocumentReference, also one that is no FHIR resource.
            return found | {"reference": f"{found.get('type') or self.kinds.get(record, 'DocumentReference')}/{record}"}
        if at_gateway := _AT_GATEWAY.fullmatch(text):
            return found | {"reference": f"{at_gateway[1]}/{at_gateway[2]}"}
        rest = {name: each for name, each in found.items() if name not in ("reference", "_reference")}
        if text in self.known:
            return rest | self.known[text]
        if not self.source or text.startswith(("#", "http://", "https://")):
            return found
        return self._logical(without_version(text)) | rest

    def _logical(self, text: str) -> Resource:
        """Return a reference that no server resolves: by an identifier. An id is no name, so it gives no display."""
        kind = re.split("[/?]", text)[0]
        system, _, value = unquote(text.partition("?identifier=")[2]).partition("|")
        if not system or not value:
            system = URI_SYSTEM if text.startswith("urn:") else f"{MEMBER_URN}{self.source}"
            value = text
        return {"identifier": {"system": system, "value": value}} | ({"type": kind} if kind in R4_TYPES else {})
