"""Reads what identifies a FHIR R4 resource, what it refers to, and what it is a part of.

The first sections follow references within a file. They replace references by record ids, and classify child resources
(``parts``) as strictly as their parents (``wholes``). A resource's identity keys are its ids, its subject matter and
its version. Its title comes last.

Ingest compares identity keys to tell a duplicate from a new version, and to recognise what a patient has erased. Their
digests are stored. So a change in how one is computed makes known records look new.
"""

import json
import re
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC
from decimal import MAX_PREC, Context
from hashlib import blake2b
from itertools import islice
from typing import Any, Literal, Protocol
from urllib.parse import unquote
from xml.sax.saxutils import quoteattr

import msgspec
from msgspec import structs

from caretrace.protocol.codes import CONFIDENTIALITY
from caretrace.protocol.dates import parse_iso_time
from caretrace.protocol.ids import IdKind
from node.formats.analysis.classification import (
    PEOPLE_AND_PLACES,
    Classification,
    is_entered_in_error,
    is_unread_content_warning,
    sort_strictest_first,
)
from node.formats.analysis.contents import starts_like_hl7v2
from node.formats.fhir.elements import objects_at, texts_at, values_at
from node.formats.fhir.file_formats import CDA_ID, RENDERED_TEXT, is_markup, parse_resource, xml_to_resource
from node.formats.fhir.narrative_names import name_in_narrative
from node.formats.hl7v2.digest import message_content_digest
from node.formats.text_extraction import decode_base64_pieces

# --- References between records ---------------------------------------------------------------------------------------


RECORD_URN = "urn:caretrace:record:"
"""A reference with this prefix names a record by its id."""
INSERTED_FOR = "urn:caretrace:inserted-for"
"""The system of a tag whose code is the reference to a Binary or Medication that is now within the resource."""
_MARK = "urn:caretrace:name-from-file"
ADDED_NAME = (
    {"extension": [{"url": _MARK, "valueBoolean": True}]},
    {"extension": {"url": _MARK, "valueBoolean": "true"}},
)
"""Marks a ``display`` that an import has added, as read from JSON and from XML. Comparisons of records ignore it."""

# Within a string every quotation mark is escaped, and only a name has a colon behind it: so this finds whole elements.
# An address may be that of a whole file, ``data:…``, so each step takes many bytes.
_LINK = re.compile(rb'"(?:reference|url)"\s*:\s*("[^"\\]*(?:\\.[^"\\]*)*")')
_BARE = re.compile(
    rb'\{(?:\s*"type"\s*:\s*"\w+"\s*,)?\s*'
    rb'"reference"\s*:\s*("[^"\\]*(?:\\.[^"\\]*)*")(?=\s*(?:,\s*"type"\s*:\s*"\w+"\s*)?\})'
)
_BARE_IN_XML = re.compile(
    rb"""<([\w.-]+:|)reference\s+value\s*=\s*["']([^"'<]*)["']\s*(?:/>|>\s*</\1reference>)"""
    rb"(?:\s*<\1type\s[^<>]*/>)?(?=\s*</)"
)
_MAY_BE_ENTRY = re.compile(r"urn:(?:uuid|oid):\S+|(?:https?://\S+/)?(?!StructureDefinition/)[A-Z][A-Za-z]+/[^/\s?|]+")


def without_version(reference: str) -> str:
    """Return a reference to a version of a resource, such as ``Condition/5/_history/2``, as one to the resource."""
    return reference.partition("/_history/")[0]


def may_reference_bundle_entry(reference: str) -> bool:
    """Tell whether a reference or an address may name another entry of the same file."""
    return _MAY_BE_ENTRY.fullmatch(reference) is not None


def bundle_entry_references_in(content: bytes) -> tuple[str, ...]:
    """Return each reference of a resource that may name another entry of its file, once and without its version."""
    return tuple(link for link in references_and_urls_in(content) if may_reference_bundle_entry(link))


def references_and_urls_in(content: bytes) -> Iterable[str]:
    """Return each ``reference`` and ``url`` of a resource in JSON, once and without its version."""
    return dict.fromkeys(_reference_in(link[1]) for link in _LINK.finditer(content))


def replace_references_with_records(content: bytes, records: Mapping[str, str]) -> bytes:
    """Replace references by the ids of the records that they name; every other byte stays as it is."""
    return replace_references(content, {name: RECORD_URN + record for name, record in records.items()})


def replace_references(content: bytes, addresses: Mapping[str, str]) -> bytes:
    """Replace references by others."""

    def replaced(link: re.Match[bytes]) -> bytes:
        address = addresses.get(_reference_in(link[1]))
        return link[0] if address is None else link[0].removesuffix(link[1]) + json.dumps(address).encode()

    return _LINK.sub(replaced, content) if addresses else content


def unnamed_references_in(content: bytes) -> Iterable[str]:
    """Return each reference of a resource in JSON to which ``add_display_names`` can add a name."""
    return dict.fromkeys(_reference_in(link[1]) for link in _BARE.finditer(content))


def add_display_names(content: bytes, names: Mapping[str, str]) -> bytes:
    """Add the names of people to references that have none, because people do not become records."""

    def named(link: re.Match[bytes]) -> bytes:
        name = names.get(_reference_in(link[1]))
        if name is None:
            return link[0]
        return link[0] + b", " + json.dumps({"display": name, "_display": ADDED_NAME[0]})[1:-1].encode()

    def named_in_xml(link: re.Match[bytes]) -> bytes:
        name = names.get(without_version(link[2].decode(errors="replace")))
        prefix = link[1].decode()
        if name is None:
            return link[0]
        mark = f'<{prefix}extension url="{_MARK}"><{prefix}valueBoolean value="true"/></{prefix}extension>'
        display = f"<{prefix}display value={quoteattr(name)}>{mark}</{prefix}display>"
        return link[0] + display.encode("ascii", "xmlcharrefreplace")

    return _BARE_IN_XML.sub(named_in_xml, content) if is_markup(content) else _BARE.sub(named, content)


def _reference_in(literal: bytes) -> str:
    try:
        return without_version(str(json.loads(literal)))
    except ValueError:
        # It is not UTF-8, so it cannot refer to anything.
        return ""


# --- Wholes and parts -------------------------------------------------------------------------------------------------
# Parts are, for example, a letter's PDF, a report's results, and a document's entries.


# Where a resource names those entries of its file that are a part of it.
PARTS = {
    "Composition": ("section.entry.reference", "section.section.entry.reference"),
    "DiagnosticReport": ("result.reference", "media.link.reference", "presentedForm.url"),
    "DocumentReference": ("content.attachment.url",),
    "Media": ("content.url",),
    "Observation": ("hasMember.reference",),
}
# Where a part names its whole.
BELONGS_TO = {"Binary": ("securityContext.reference",)}
# A prescription is as sensitive as the medicine that it names, and a record as sensitive as its stay.
_MEDICINE = "medicationReference.reference"
_STAYS = ("encounter", "context", "context.encounter", "item.encounter")
FOLLOWS = (_MEDICINE, *(f"{each}.reference" for each in _STAYS))
RESULTS = frozenset({"DiagnosticReport", "Observation"})
# The levels of confidentiality below restricted and very restricted.
NOT_STRICT = frozenset(CONFIDENTIALITY) - {"R", "V"}
_GUESS = "it is filed as strictly as the entry that it is a part of"


class ReferenceableResource(Protocol):
    """A resource of a file: its JSON, and what others there call it, by its ``fullUrl`` and as ``Type/id``."""

    @property
    def type(self) -> str:
        """The resource's type."""

    @property
    def content(self) -> bytes:
        """The resource as it was sent."""

    @property
    def source(self) -> str | None:
        """Its ``fullUrl``, if it has one."""

    @property
    def name(self) -> str:
        """Its type and id; empty without an id."""


class ClassifiedResource(ReferenceableResource, Protocol):
    """A resource of a file, with its own classification."""

    @property
    def classification(self) -> Classification:
        """Its classification, before it inherits from other resources."""


def refers_to(content: bytes, names: Container[str]) -> bool:
    """Tell whether a resource refers to one of some entries, also by a whole address that ends with its name."""
    return any(each in names or "/".join(each.split("/")[-2:]) in names for each in references_and_urls_in(content))


def inherit_classifications(resources: Sequence[ClassifiedResource]) -> list[Classification]:
    """Return the classification of each resource, including what it inherits from those that it is a part of.

    Every part takes over the labels, and the results of a genetic report or panel take over that category. A Binary
    says nothing about itself, so it takes over all categories, the days, and a mark as entered in error.
    """
    wholes = _wholes(resources)
    parts: dict[int, set[int]] = {}
    for part, around in wholes.items():
        for whole in around:
            parts.setdefault(whole, set()).add(part)
    filed = {place: resources[place].classification for place in {*wholes, *parts}}
    # A Binary's own category and date are only defaults.
    for place in wholes:
        if resources[place].type == "Binary":
            filed[place] = _binary(filed[place], [filed[whole] for whole in wholes[place]])
    pending = list(parts)
    # Each round adds a label or a category, so this ends even if resources are parts of each other.
    while pending:
        whole = pending.pop()
        for part in parts.get(whole, ()):
            found = _as_part_of(filed[part], filed[whole], resources[whole].type, resources[part].type)
            if found != filed[part]:
                filed[part] = found
                pending.append(part)
    return [filed.get(place, each.classification) for place, each in enumerate(resources)]


def _as_part_of(part: Classification, whole: Classification, whole_type: str, part_type: str) -> Classification:
    """Return a part's classification after it has inherited from its whole."""
    categories = {*whole.categories}
    if part_type != "Binary":
        categories &= {"genetics"} if whole_type in RESULTS else set()
    # Normal confidentiality of a whole says nothing about its parts, nor does one topic among those of a long letter.
    passed_over = NOT_STRICT | (set(whole.guessed_labels) if whole_type == "Composition" else set())
    labels = dict.fromkeys((*part.labels, *(label for label in whole.labels if label not in passed_over)))
    if categories <= {*part.categories} and len(labels) == len(part.labels):
        return part
    return replace(
        part,
        categories=sort_strictest_first((*part.categories, *categories)),
        labels=tuple(labels),
        guesses=tuple(dict.fromkeys((*part.guesses, _GUESS))),
    )


def _binary(part: Classification, wholes: Sequence[Classification]) -> Classification:
    """Return a Binary's classification before it inherits categories. It is undated if one of its wholes is."""
    is_dated = all(each.first_day for each in wholes)
    return replace(
        part,
        categories=(),
        first_day=min(each.first_day for each in wholes) if is_dated else "",
        last_day=max(each.last_day for each in wholes) if is_dated else "",
        is_withdrawn=all(each.is_withdrawn for each in wholes),
        guesses=(_GUESS, *filter(is_unread_content_warning, part.guesses)),
    )


def _wholes(resources: Sequence[ClassifiedResource]) -> dict[int, set[int]]:
    """Return the places of the resources that each part belongs to, by the part's place."""
    places = {name: place for place, each in enumerate(resources) for name in (each.name, each.source) if name}
    found: dict[int, set[int]] = {}
    for place, each in enumerate(resources):
        pairs = [(part, place) for part in _places_named(each, PARTS.get(each.type, ()), places)]
        pairs += [(place, whole) for whole in _places_named(each, BELONGS_TO.get(each.type, (_MEDICINE,)), places)]
        for part, whole in pairs:
            if part != whole and resources[whole].type != "Binary":
                found.setdefault(part, set()).add(whole)
    return found


def _places_named(resource: ClassifiedResource, paths: Sequence[str], places: dict[str, int]) -> Iterator[int]:
    """Yield the place of each entry that a resource names at one of these paths."""
    paths = [path for path in paths if path.partition(".")[0].encode() in resource.content]
    read = xml_to_resource if is_markup(resource.content) else parse_resource
    content = (read(resource.content) if paths else None) or {}
    for path in paths:
        for reference in values_at(content, path):
            name = without_version(str(reference))
            # Exports without a ``fullUrl`` still refer by the whole address.
            place = places.get(name, places.get("/".join(name.split("/")[-2:])))
            if place is not None:
                yield place


# --- The order of entries ---------------------------------------------------------------------------------------------


def dependency_order(resources: Sequence[ReferenceableResource]) -> Iterator[int]:
    """Yield the position of each resource after those that it refers to.

    If two refer to each other, the first one in the file names the other's record.
    """
    places = {name: place for place, each in enumerate(resources) for name in (each.name, each.source) if name}
    links = [bundle_entry_references_in(each.content) for each in resources]
    done = set[int]()
    for first in range(len(resources)):
        if first in done:
            continue
        # Not recursive, because a file may contain a chain of references of any length.
        path = [(first, iter(links[first]))]
        begun = {first}
        while path:
            place, rest = path[-1]
            following = next((places[link] for link in rest if link in places), None)
            if following is None:
                path.pop()
                done.add(place)
                yield place
            elif following not in begun and following not in done:
                begun.add(following)
                path.append((following, iter(links[following])))


# --- Identity keys ----------------------------------------------------------------------------------------------------
# ``node.hospital.records.store.record_identity`` compares these keys. It only tests texts for equality, so the node
# stores keyed digests in their place.


Json = dict[str, Any]
Order = Literal["newer", "older", ""]

RECORD_SYSTEM = RECORD_URN.removesuffix(":")
"""The system of an identifier whose value is a record's id. An export that comes back is recognised by it."""
REPLACED_TAG = {"system": "urn:caretrace:status", "code": "replaced"}
"""In ``meta``: the node has set the status ``superseded``, because another document replaces this one."""
EVERYWHERE = "urn:uuid"
"""The server of an id that is a UUID."""
NAMES_MAX = 32
"""Attack: a resource has a million identifiers or codes. The node only uses the first ones."""
# A version's stage by its statuses: one of ``_INTERIM``, any other, or one of ``_ENDED``. The numbers are stored.
INTERIM, RUNNING, FINAL = range(3)

_CONCEPTS = ("code", "medicationCodeableConcept", "vaccineCode", "type")
_TIMES = (
    *("effectiveDateTime", "effectiveInstant", "effectivePeriod", "performedDateTime", "performedPeriod"),
    *("occurrenceDateTime", "onsetDateTime", "onsetPeriod", "authoredOn", "whenHandedOver", "started", "period"),
    "date",
)
_RECORDED = ("recordedDate", "assertedDate", "dateAsserted", "recorded", "issued", "created")
_DETAILS = ("dosageInstruction", "dosage", "doseQuantity", "reaction", "criticality", "severity", "note")
_PLACES = ("specimen", "bodySite", "method")
_STATUSES = ("status", "docStatus", "clinicalStatus", "verificationStatus")
_INTERIM = {"registered", "partial", "preliminary", "planned", "draft", "unconfirmed", "provisional", "differential"}
_CORRECTING = {"amended", "appended", "corrected"}
_ENDED = _CORRECTING | {"final", "completed", "finished", "stopped", "cancelled", "ended", "refuted", "resolved"}
_ENDED |= {"inactive", "remission", "not-done", "revoked", "superseded", "current"}
_NOT_CONTENT = frozenset({"id", "meta", "subject", "patient", "identifier", RENDERED_TEXT})
_VALUE = re.compile("value|(component|conclusion|content|dataAbsentReason|section)$")
_PLACEHOLDER = re.compile(r"(?i)(unknown|none|null|n/?a|unk|test|temp|[0x.-]+)?")
_UUID = re.compile(r"(?i)[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_POSITION = re.compile("[0-9]{1,4}")
_DECIMAL = re.compile(r"-?(0|[1-9][0-9]{0,40})(\.[0-9]{1,40})?([eE][-+]?[0-9]{1,3})?")
_EXACT = Context(prec=MAX_PREC)
_FILES = ("data", "content.attachment.data", "content.data", "presentedForm.data")


class ResourceOrigin(msgspec.Struct, frozen=True, array_like=True):
    """Where a resource came from.

    Attributes:
        name: its type and id, such as ``Condition/5``; empty without an id.
        server: the server that gave this id, such as ``https://ehr.example/fhir``; empty if it is unknown.
        system: the service client or import that sent it; empty if it is unknown, as for records of earlier releases.
    """

    name: str = ""
    server: str = ""
    system: str = ""


class DeduplicationKeys(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The values by which ingest recognises duplicates and new versions. Stored: do not rename fields.

    Attributes:
        content: digest of everything except names, patient, ``meta``, references and mere spelling.
        holds: the ``content`` that its attachments and contained results would have as records of their own.
        type: empty if the content is not a resource.
        links: digests of its references: as they were sent, and as the records that they name.
        aliases: other addresses under which the same version came.
        numbers: identifiers with a system, as ``Type?identifier=SYSTEM|VALUE``, except placeholders such as UNKNOWN.
        names: everything by which a reference or a search may name it.
        claims: the records that it says it is a copy of.
        codes: what it is about, as ``system|code``; ``systems`` and ``words`` belong to these codes.
        day: the clinical day; ``moment`` is the time in UTC, if the resource has one.
        recorded: when it was written down, if it has no clinical day.
        where: specimen, body site and method.
        details: digest of dose, reactions and notes, which tell the entries of one order apart.
        value: digest of the result alone.
        updated: ``lastUpdated`` in UTC; ``number`` is ``versionId``.
        issued: when a result was issued, in UTC.
        stage: ``INTERIM``, ``RUNNING`` or ``FINAL``; None without a status.
        is_subset: only some of its elements were sent.
        has_position: its id may only be its position in a file, such as ``Observation/1``.
        is_served: its address or its version shows that a server keeps it under its id.
        arrival: whether it was compared as a ``delivery``, or a person has ``amended`` the record with it. Empty for
            the corrections of release 0.5.0.
        superseded_by: what has given a document that status: its ``sender``, or the arrival of a ``replacement``.
        former_content: the ``content`` up to release 0.15.0, if a generated narrative names it. That did not count.
        parts, wholes: the names of its results or attachments, and of the letter that it is the text of.
        follows: the names of its stay and its medicine, whose labels it takes over.
        inserted: the code that its medicine had as a reference, before the Medication was inserted.
        references: all references in their order. Like ``medicine``, they are not stored.
    """

    content: str
    type: str = ""
    holds: frozenset[str] = frozenset()
    links: frozenset[str] = frozenset()
    address: ResourceOrigin = ResourceOrigin()
    aliases: tuple[ResourceOrigin, ...] = ()
    numbers: frozenset[str] = frozenset()
    names: frozenset[str] = frozenset()
    claims: frozenset[str] = frozenset()
    codes: frozenset[str] = frozenset()
    systems: frozenset[str] = frozenset()
    words: frozenset[str] = frozenset()
    day: str = ""
    moment: str = ""
    recorded: str = ""
    where: tuple[str, str, str] = ("", "", "")
    details: str = ""
    value: str = ""
    updated: str = ""
    number: int = 0
    issued: str = ""
    stage: int | None = None
    corrects: bool = False
    withdrawn: bool = False
    is_subset: bool = False
    has_position: bool = False
    is_served: bool = False
    arrival: Literal["", "delivery", "amended"] = ""
    replaces: frozenset[str] = frozenset()
    parts: frozenset[str] = frozenset()
    wholes: frozenset[str] = frozenset()
    follows: frozenset[str] = frozenset()
    inserted: str = ""
    references: tuple[str, ...] = ()
    medicine: str = ""
    superseded_by: Literal["", "sender", "replacement"] = ""
    former_content: str = ""


NO_IDENTITY_KEYS = DeduplicationKeys(content="")


def new_content_hasher(content: bytes = b"") -> blake2b:
    """Begin the digest by which contents are compared byte for byte."""
    return blake2b(content, digest_size=32)


def deduplication_keys_of_content(
    content: bytes, resource: Json | None, system: str = "", url: str = ""
) -> DeduplicationKeys:
    """Return the identity keys of a content. ``resource`` is what it holds, and ``url`` its ``fullUrl``."""
    if resource is None or "resourceType" not in resource or isinstance(resource.get("data"), bytes):
        return DeduplicationKeys(
            content=new_content_hasher(content).hexdigest(),
            address=ResourceOrigin(system=system),
            names=_set(url),
            holds=_set(message_content_digest(content) if resource and starts_like_hl7v2(content) else ""),
        )
    facts = deduplication_keys_of(resource, system, url)
    # A Composition that was converted from XML, above all from CDA, does not have everything that the document says.
    is_converted = facts.type == "Composition" and is_markup(content)
    return structs.replace(facts, content=new_content_hasher(content).hexdigest()) if is_converted else facts


class SubjectMatter(msgspec.Struct, frozen=True, kw_only=True):
    """What a resource is about, when and where. ``DeduplicationKeys`` explains the fields."""

    codes: frozenset[str]
    systems: frozenset[str]
    words: frozenset[str]
    day: str
    moment: str
    where: tuple[str, str, str]
    medicine: str


def subject_matter_of(resource: Json) -> SubjectMatter:
    """Return what a resource is about, whatever its elements contain."""
    time = _time(resource)
    concept, medicine = _concept(resource)
    codings = objects_at(concept, "coding")[:NAMES_MAX]
    coded = [(str(each.get("system", "")), each["code"]) for each in codings if each.get("code")]
    words = (concept.get("text"), *(each.get("display") for each in codings))
    specimen, site, method = (_place(next(values_at(resource, name), None)) for name in _PLACES)
    return SubjectMatter(
        codes=_set(*(f"{of}|{code}" for of, code in coded)),
        systems=frozenset(of for of, _ in coded),
        words=_set(*(" ".join(str(word).casefold().split()) for word in words if word)),
        day=time[:10],
        moment=_moment(time),
        where=(specimen, site, method),
        medicine=medicine,
    )


def deduplication_keys_of(resource: Json, system: str = "", url: str = "") -> DeduplicationKeys:
    """Return the identity keys of a resource, whatever its elements contain."""
    kind = str(resource["resourceType"])
    meta = _object(resource.get("meta"))
    own_id = resource["id"] if isinstance(resource.get("id"), str) else ""
    address = ResourceOrigin(f"{kind}/{own_id}" if own_id else "", _server(kind, own_id, url), system)
    content, references = _digest(_content(resource))
    values = {name: each for name, each in resource.items() if _VALUE.match(name)}
    details = {name: resource[name] for name in _DETAILS if name in resource}
    listed, master = (
        format_identifier_queries(kind, values_at(resource, name)) for name in ("identifier", "masterIdentifier")
    )
    claims = _set(*(RECORD_URN + each.rpartition("|")[2] for each in listed if f"={RECORD_SYSTEM}|" in each))
    statuses = _statuses(resource)
    withdrawn = is_entered_in_error(resource)
    number = str(meta.get("versionId", ""))
    updated = _moment(meta.get("lastUpdated"))
    subject = subject_matter_of(resource)
    inserted = next(_inserted_for(_contained_medicine(resource)), "")
    return DeduplicationKeys(
        **structs.asdict(subject),
        content=content,
        type=kind,
        holds=frozenset(islice(_held(resource), NAMES_MAX)),
        links=_set(_hash(references)),
        address=address,
        # The ``masterIdentifier`` belongs to one version of a document, and the others to all versions.
        numbers=_numbers(listed, address) or _numbers(master, address),
        names=_set(address.name, url, *listed, *master, *cda_replacement_keys(resource)),
        claims=claims | _set(RECORD_URN + own_id if own_id.startswith(IdKind.RECORD.prefix) else ""),
        recorded="" if subject.day else str(next(filter(None, map(resource.get, _RECORDED)), ""))[:10],
        details=_digest(details)[0] if details else "",
        value=_digest(values)[0] if values else "",
        updated=updated,
        number=int(number) if number.isascii() and number.isdecimal() and len(number) < 10 else 0,
        issued=_moment(resource.get("issued")),
        stage=_stage(statuses),
        corrects=withdrawn or not _CORRECTING.isdisjoint(statuses),
        withdrawn=withdrawn,
        is_subset="SUBSETTED" in values_at(meta, "tag.code"),
        has_position=not address.server and _is_position(own_id, meta),
        is_served=url.startswith("http") or "versionId" in meta,
        replaces=_set(*list(_replaced(resource))[:NAMES_MAX]),
        parts=_named(resource, PARTS.get(kind, ())) | _set(*_inserted_for(resource)),
        wholes=_named(resource, BELONGS_TO.get(kind, ())),
        follows=followed_names(resource) | _set(inserted),
        inserted=f"{RECORD_URN}|{inserted}" if inserted else "",
        references=references,
        superseded_by=_superseded_by(resource),
        former_content=_former_content(resource),
    )


def _superseded_by(resource: Json) -> Literal["", "sender", "replacement"]:
    if resource.get("status") != "superseded":
        return ""
    return "replacement" if REPLACED_TAG in values_at(resource, "meta.tag") else "sender"


def format_identifier_queries(kind: str, identifiers: Iterable[Any]) -> list[str]:
    """Write identifiers like a search for them: ``Observation?identifier=SYSTEM|VALUE``."""
    valid = [each for each in identifiers if isinstance(each, dict) and each.get("value")][:NAMES_MAX]
    return [f"{kind}?identifier={each.get('system') or ''}|{str(each['value']).strip()}" for each in valid]


def cda_replacement_keys(resource: Json) -> list[str]:
    """Return the name by which another CDA document may replace this one. Some vendors reuse such ids."""
    return format_identifier_queries("Composition", values_at(resource, CDA_ID)) if CDA_ID in resource else []


def resolve_references(
    keys: DeduplicationKeys, records: Mapping[str, str], *, has_own_names: bool = False
) -> DeduplicationKeys:
    """Replace names by the records (``r-…``) that they stand for.

    ``has_own_names``: some references only have a meaning within their request, so they cannot be compared as sent.
    """

    def named(name: str) -> str:
        return RECORD_URN + records[name] if name in records else to_relative_reference(name)

    def compared(name: str) -> str:
        # Converters give new ids to people in each file.
        is_passing = name.startswith(EVERYWHERE) or to_relative_reference(name).partition("/")[0] in PEOPLE_AND_PLACES
        return "" if name not in records and is_passing and _UUID.search(name) else named(name)

    medicines = _set(*(f"{RECORD_URN}|{each}" for each in (keys.medicine, named(keys.medicine)) if each))
    return structs.replace(
        keys,
        links=_set(_hash([*map(compared, keys.references)]), *(() if has_own_names else keys.links)),
        codes=keys.codes | medicines,
        systems=keys.systems | _set(RECORD_URN if medicines else ""),
        replaces=keys.replaces | frozenset(map(named, keys.replaces)),
        parts=frozenset(map(named, keys.parts)),
        wholes=frozenset(map(named, keys.wholes)),
        follows=frozenset(map(named, keys.follows)),
    )


def hash_identifying_texts(keys: DeduplicationKeys, digest: Callable[[str], str]) -> DeduplicationKeys:
    """Replace every text that says something about the patient by its digest."""

    def one(text: str) -> str:
        return digest(text) if text else ""

    sets = ("holds", "links", "numbers", "names", "claims", "codes", "systems", "words")
    relations = ("replaces", "parts", "wholes", "follows")
    specimen, site, method = map(one, keys.where)
    return structs.replace(
        keys,
        **{name: frozenset(map(digest, texts)) for name in (*sets, *relations) if (texts := getattr(keys, name))},
        **{
            name: one(getattr(keys, name))
            for name in ("content", "day", "moment", "recorded", "details", "value", "inserted", "former_content")
        },
        address=structs.replace(keys.address, name=one(keys.address.name)),
        where=(specimen, site, method),
        references=(),
        medicine="",
    )


def to_relative_reference(reference: str) -> str:
    """Return type and id of an absolute reference; any other reference stays as it is."""
    return "/".join(reference.split("/")[-2:]) if reference.startswith("http") else reference


def compare_versions(before: DeduplicationKeys, new: DeduplicationKeys) -> Order:
    """Tell whether a version is newer or older than another, by ``lastUpdated`` and then by ``versionId``."""
    if before.updated and new.updated and before.updated != new.updated:
        return "newer" if new.updated > before.updated else "older"
    if before.number and new.number and before.number != new.number:
        return "newer" if new.number > before.number else "older"
    return ""


def _server(kind: str, own_id: str, url: str) -> str:
    if _UUID.fullmatch(own_id):
        return EVERYWHERE
    return url.partition(f"/{kind}/")[0] if url.startswith("http") and f"/{kind}/" in url else ""


def _is_position(own_id: str, meta: Json) -> bool:
    """Tell whether an id may only count the entries of a file. Some programs call each resource ``1``."""
    if str(meta.get("versionId", "1")) != "1":
        return False
    return own_id in ("0", "1") or (
        bool(_POSITION.fullmatch(own_id)) and not meta.keys() & {"versionId", "lastUpdated"}
    )


def may_be_positional_id(reference: str) -> bool:
    """Tell whether a reference such as ``Medication/1`` may mean something else in each file."""
    return not reference.startswith("http") and bool(_POSITION.fullmatch(reference.rpartition("/")[2]))


def _numbers(identifiers: Iterable[str], address: ResourceOrigin) -> frozenset[str]:
    """Return the identifiers that say which resource it is. One that repeats a UUID changes whenever the id does."""
    uuid = address.name.partition("/")[2] if address.server == EVERYWHERE else None
    pairs = ((each, *each.partition("?identifier=")[2].partition("|")[::2]) for each in identifiers)
    return frozenset(
        each
        for each, of, value in pairs
        if of not in ("", RECORD_SYSTEM)
        and not _PLACEHOLDER.fullmatch(value)
        and value.removeprefix("urn:uuid:") != uuid
    )


def _content(resource: Json) -> Json:
    content = {name: each for name, each in resource.items() if name not in _NOT_CONTENT}
    # A generated narrative only repeats the rest, unless it alone names the entry.
    if _object(content.get("text")).get("status") == "generated" and not name_in_narrative(resource):
        del content["text"]
    if content.get("status") == "superseded":
        # It is still the document that the patient may have erased. ``superseded_by`` has its status.
        content["status"] = "current"
    return content


def _former_content(resource: Json) -> str:
    if _object(resource.get("text")).get("status") != "generated" or not name_in_narrative(resource):
        return ""
    return _digest(_content({name: each for name, each in resource.items() if name != "text"}))[0]


def _held(resource: Json) -> Iterator[str]:
    for data in (each for path in _FILES if path.partition(".")[0] in resource for each in values_at(resource, path)):
        with suppress(ValueError, TypeError):  # It is not base64, so it is no file.
            if file := b"".join(_pieces_until_padding(data)):
                yield new_content_hasher(file).hexdigest()
    # People and medicines have no time. They are the same in many records.
    yield from (_digest(_content(each))[0] for each in objects_at(resource, "contained") if _time(each))


def _pieces_until_padding(data: str) -> Iterator[bytes]:
    """Decode base64 up to the first padding that a piece needs. Stored digests end there."""
    for piece in decode_base64_pieces(data):
        yield piece
        if len(piece) % 3:
            return


def _digest(value: Json) -> tuple[str, tuple[str, ...]]:
    """Return the digest of a value without its references, and the references.

    The digest does not depend on JSON or XML, the order of codings, or the ids of contained resources. The list grows
    while it is read, because a sender may nest elements to any depth.
    """
    said = list[Any]()
    references = list[str]()
    places = {f"#{each.get('id')}": place for place, each in enumerate(objects_at(value, "contained"))}
    within: list[tuple[str, Any]] = [("", value)]
    for name, listed in within:
        # XML does not tell a list with one item from the item.
        each = listed[0] if isinstance(listed, list) and len(listed) == 1 else listed
        if isinstance(each, dict):
            ignored: tuple[str, ...]
            if name == "contained":
                ignored = ("id", "meta")
            elif "code" in each:
                ignored = ("display",)
            else:
                ignored = ()
            ignored = ("display", "_display") if each.get("_display") in ADDED_NAME else ignored
            names = sorted(each.keys() - ignored if ignored else each)
            said.append(names)
            within += [(inner, each[inner]) for inner in names]
        elif isinstance(each, list):
            said.append([len(each)])
            within += [(name, inner) for inner in (sorted(each, key=_code) if name == "coding" else each)]
        elif isinstance(each, str) and name in ("reference", "url"):
            is_link = _is_link(name, each)
            references += [without_version(each)] if is_link else []
            said.append([] if is_link else places.get(each, each))
        else:
            said.append(_spelled(name, each))
    return _hash(said), tuple(references)


def _code(coding: object) -> str:
    return f"{_object(coding).get('system')}|{_object(coding).get('code')}"


def _spelled(element: str, value: object) -> str:
    """Return one spelling for equal numbers, such as 4 and 4.0, and for one moment in different time zones."""
    text = str(value).lower() if isinstance(value, bool) else str(value)
    if element in ("value", "valueDecimal") and _DECIMAL.fullmatch(text):
        return str(_EXACT.create_decimal(text).normalize(_EXACT))
    return (_moment(text) or text) if text[10:11] == "T" and text[13:14] == ":" else text


def _is_link(element: str, text: str) -> bool:
    if element == "reference":
        return not text.startswith("#")
    return text.startswith("urn:caretrace:") or may_reference_bundle_entry(without_version(text))


_HASHED_JSON = json.JSONEncoder(default=repr)


def _hash(values: Iterable[Any]) -> str:
    return blake2b(_HASHED_JSON.encode(values).encode(), digest_size=16).hexdigest()


def _concept(resource: Json) -> tuple[Json, str]:
    """Return the code of what a resource is about, and the reference to its medicine if that is another resource."""
    medicine = _object(resource.get("medicationReference"))
    reference = without_version(str(medicine.get("reference", "")))
    if contained := _contained_medicine(resource):
        return _object(contained.get("code")), ""
    if medicine:
        return {"text": medicine.get("display")}, reference
    return next((resource[name] for name in _CONCEPTS if isinstance(resource.get(name), dict)), {}), ""


def _contained_medicine(resource: Json) -> Json:
    reference = _object(resource.get("medicationReference")).get("reference")
    contained = objects_at(resource, "contained") if reference else []
    return next((each for each in contained if f"#{each.get('id')}" == reference), {})


def _inserted_for(resource: Json) -> Iterator[str]:
    tags = map(_object, islice(values_at(resource, "meta.tag"), 8 * NAMES_MAX))
    return (str(each.get("code")) for each in tags if each.get("system") == INSERTED_FOR)


def medication_name_of(resource: Json) -> str | None:
    """Return the name or code of the medicine that a resource is about; empty if it lacks one, None for other types."""
    if "medicationReference" not in resource:
        return None
    medicine = _contained_medicine(resource)
    ingredients = (
        *values_at(medicine, "ingredient.itemCodeableConcept"),
        *values_at(medicine, "ingredient.itemReference.display"),
    )
    names = (medicine.get("code"), *values_at(resource, "medicationReference.display"), *ingredients)
    return next(filter(None, map(_title_words, names)), "")


def _time(resource: Json) -> str:
    time = next(filter(None, map(resource.get, _TIMES)), "")
    return str(time.get("start", "") if isinstance(time, dict) else time)[:40]


def _moment(text: object) -> str:
    """Return a moment in UTC, so that texts can be compared; empty for a day. A time without a zone counts as UTC."""
    try:
        moment = parse_iso_time(str(text))
        moment = moment.astimezone(UTC) if moment.tzinfo else moment.replace(tzinfo=UTC)
        return moment.isoformat(timespec="microseconds") if ":" in str(text) else ""
    except ValueError, OverflowError:
        return ""


def _place(value: object) -> str:
    """Return the code, identifier or words of a specimen, site or method. References may change with each message."""
    paths = ("coding.code", "identifier.value", "text", "display")
    found = (min(map(str, values_at(_object(value), path)), default="") for path in paths)
    return next(filter(None, found), "").casefold()


def _statuses(resource: Json) -> set[str]:
    paths = (path for name in _STATUSES if name in resource for path in (name, f"{name}.coding.code"))
    return {each.casefold() for each in texts_at(resource, *paths)}


def _stage(statuses: set[str]) -> int | None:
    if not _INTERIM.isdisjoint(statuses):
        return INTERIM
    if not _ENDED.isdisjoint(statuses):
        return FINAL
    return RUNNING if statuses else None


def _replaced(resource: Json) -> Iterator[str]:
    """Yield the names of the documents that a document replaces."""
    for relation in objects_at(resource, "relatesTo"):
        if relation.get("code") == "replaces":
            target = _object(relation.get("target") or relation.get("targetReference"))
            if isinstance(target.get("reference"), str):
                yield without_version(target["reference"])
            identifier = target.get("identifier") or relation.get("targetIdentifier")
            yield from format_identifier_queries(resource["resourceType"], [identifier])


def _named(resource: Json, paths: Iterable[str]) -> frozenset[str]:
    return frozenset(
        without_version(each) for each in texts_at(resource, *paths) if not each.startswith(("#", "data:"))
    )


def followed_names(resource: Json) -> frozenset[str]:
    """Return the names of a resource's stay and medicine, whose labels it takes over."""
    return _named(resource, FOLLOWS) | _set(*encounter_identifier_queries(resource))


def encounter_identifier_queries(resource: Json) -> Iterator[str]:
    """Yield the names of the encounters that a resource names by an identifier, or by a search for one."""
    for stay in objects_at(resource, *_STAYS):
        kind = "EpisodeOfCare" if stay.get("type") == "EpisodeOfCare" else "Encounter"
        yield from format_identifier_queries(kind, [stay.get("identifier")])
        if "?identifier=" in (search := str(stay.get("reference"))):
            yield unquote(search)


def _object(value: object) -> Json:
    return value if isinstance(value, dict) else {}


def _set(*texts: str) -> frozenset[str]:
    return frozenset(filter(None, texts))


# --- Titles -----------------------------------------------------------------------------------------------------------


_NAMED_BY = ("title", "code", "medicationCodeableConcept", "vaccineCode", "type", "class", "description")


def title_of(resource: dict[str, Any]) -> str:
    """Return the title of a resource for lists, such as the name of the test; its type if it has none."""
    found = (_title_words(resource.get(name)) for name in _NAMED_BY)
    return next(filter(None, found), "") or medication_name_of(resource) or str(resource.get("resourceType", ""))


def _title_words(value: Any) -> str:
    """Return the text of a coded value, else the name of a code, else the code."""
    if isinstance(value, str):
        return value.strip()
    if isinstance(value, list):
        # A list in a list means nothing in FHIR, and may be one of a thousand.
        return next(filter(None, (_title_words(each) for each in value if not isinstance(each, list))), "")
    if not isinstance(value, dict):
        return ""
    listed = value.get("coding")
    codings = [each for each in listed if isinstance(each, dict)] if isinstance(listed, list) else []
    codings = codings or [value]
    names = (value.get("text"), *(each.get("display") for each in codings), *(each.get("code") for each in codings))
    return next((name.strip() for name in names if isinstance(name, str) and name.strip()), "")
