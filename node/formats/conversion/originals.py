"""Converts an original of either format, and gives each fact its lasting id.

An *original* is a CDA document or a file of HL7 v2 messages, also as the attachment of a DocumentReference, or a DICOM
study. It gives one ``Conversion`` for the document, or one for each message. That has *facts*, which are FHIR
resources, and *gaps* for what was not converted. A fault of a mapper must not lose the original, so it never refuses
the ingest, and an original that cannot be converted becomes a gap for all types.

A fact's id decides which record it becomes, so ids must stay the same in later releases. An id is a digest of the chart
(``scope``), the sender, the type and the fact's *key*, such as its order and test. A later original with the same key
therefore corrects the record, and another sender's never does. A fact without a key, or with one that occurs twice in
its conversion, is also identified by its content, so it overwrites no other.

Ingest needs an original for classifying and for converting. ``parse_original`` parses a small one once for both.

Example: a message has two equal results without an order number. They get two ids, because they are two measurements. A
diagnosis that two sections of a document state equally gets one.
"""

import logging
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import replace
from datetime import MAXYEAR
from hashlib import blake2b
from itertools import accumulate
from typing import NamedTuple

import msgspec

from caretrace.text import EncodingError, decode_text
from node.formats.analysis.bare_codes import find_bare_codes
from node.formats.analysis.classification import classify_resource, coded_categories
from node.formats.analysis.contents import starts_like_hl7v2
from node.formats.analysis.isolated import AnalysisFailedError, call_isolated, is_large
from node.formats.conversion.cda import convert_cda
from node.formats.conversion.dicom_studies import convert_studies, has_studies, may_have_studies
from node.formats.conversion.excerpts import categories_for_original
from node.formats.conversion.facts import (
    ANY_TYPE,
    EMBEDDED_CDA,
    EXCERPT_PREFIX,
    FACTS_MAX,
    GAP_NOTICE_PREFIX,
    STAND_IN_PREFIX,
    ClinicalFact,
    ClinicalFactStatus,
    Conversion,
    ConversionGap,
    Json,
)
from node.formats.conversion.settings import NO_SETTINGS, ConversionSettings
from node.formats.conversion.transfer import pack_conversions, unpack_conversions
from node.formats.fhir.elements import values_at
from node.formats.fhir.file_formats import (
    CDA_ID,
    cda_to_composition,
    is_classifiable,
    is_markup,
    may_be_json,
    read_file_as_resource,
)
from node.formats.hl7v2.charsets import Hl7File
from node.formats.text_extraction import decode_stored, from_base64
from node.formats.xml_tree import declared_encoding, local_name, parse_xml
from node.settings.config import EhrSettings
lazy from node.formats.conversion.hl7_messages import convert_hl7_message
lazy from node.formats.hl7v2.parser import Hl7Message, parse_messages, require_size_limits, translate_parser_errors

log = logging.getLogger("caretrace.custody")

CONVERTED_BYTES_MAX = 128 << 20
"""Attack: each of thousands of results repeats a huge field of its order."""
PARSED_BYTES_MAX = 1 << 20
"""A ``ParsedOriginal`` waits in memory, so neither its content nor its facts are larger."""
WRAPPING_CATEGORIES = ("document", "note")
"""Categories that say nothing about a topic, so an original does not take them over from its facts."""
OPT_IN_CATEGORIES = frozenset({"genetics", "imaging"})
"""Categories that a fact can have by its context, like a label."""
_BEGINNING_CHARACTERS = 16_384

encode_resource = msgspec.json.Encoder(decimal_format="number").encode


class ParsedOriginal(NamedTuple):
    """A content, with what ``read_file_as_resource`` and ``convert_cda_or_hl7v2`` return for it."""

    content: bytes
    resource: Json
    conversions: list[Conversion]
    settings: ConversionSettings


def parse_original(content: bytes, settings: ConversionSettings = NO_SETTINGS) -> ParsedOriginal | None:
    """Parse a usual CDA document or HL7 v2 file once for all steps. None: each step must read this content itself."""
    if len(content) > PARSED_BYTES_MAX or may_be_json(content[:64]) or not is_classifiable(content):
        return None
    try:
        if parsed := _parse_hl7v2(content, settings) if starts_like_hl7v2(content) else _parse_cda(content, settings):
            _require_limits(parsed.conversions, PARSED_BYTES_MAX)
    except Exception:  # noqa: BLE001 - no fault of a mapper may refuse an original; its conversion reports the fault
        return None
    return parsed


def _parse_cda(content: bytes, settings: ConversionSettings) -> ParsedOriginal | None:
    if not (is_markup(content) and b"ClinicalDocument" in content):
        return None
    # The Composition comes first: the mapper removes struck-out text, which counts for labels.
    composition = cda_to_composition(root := parse_xml(content))
    return (
        ParsedOriginal(content, composition, [convert_cda(root, settings.time_zone)], settings) if composition else None
    )


def _parse_hl7v2(content: bytes, settings: ConversionSettings) -> ParsedOriginal:
    file = Hl7File.of(content)
    messages = _parse_messages(file)
    file.resources = [each.resource() for each in messages]
    return ParsedOriginal(
        content, {"resourceType": "Binary", "data": file}, _convert_messages(messages, settings), settings
    )


def categories_of_facts(conversions: Iterable[Conversion]) -> set[str]:
    """Return the categories that an original takes over from its facts' codes. ``genetics`` is passed on as a label."""
    resources = (fact.resource for each in conversions for fact in each.facts if fact.has_content)
    categories = {name for each in resources for name in categories_for_original(each, coded_categories(each))}
    return categories - {*WRAPPING_CATEGORIES, "genetics"}


def bare_codes_of_facts(
    content: bytes, parsed: ParsedOriginal | None, settings: ConversionSettings
) -> tuple[tuple[str, str], ...]:
    """Return what ``find_bare_codes`` will find in an original's facts. A study has none. This blocks."""
    if parsed is None and may_have_studies(content):
        return ()
    try:
        conversions = parsed.conversions if parsed else convert_cda_or_hl7v2(content, settings)
    except Exception:  # noqa: BLE001 - as in ``parse_original``
        return ()
    return find_bare_codes(fact.resource for each in conversions for fact in each.facts if fact.has_content)


def is_original_file(resource: Json) -> bool:
    """Tell whether ``read_file_as_resource`` has read a CDA document, HL7 v2, or a DICOM study."""
    data = resource.get("data")
    if not isinstance(data, bytes):
        return CDA_ID in resource
    return has_studies(resource) or starts_like_hl7v2(data)


def find_encoding_fault(content: bytes) -> str:
    """Return how HL7 v2, XML or JSON contradicts the encoding that it states, or else UTF-8; empty if it does not."""
    if starts_like_hl7v2(content):
        return Hl7File.of(content).fault
    try:
        decode_text(content, "" if content.isascii() else declared_encoding(content))
    except EncodingError as error:
        return str(error)
    return ""


def is_convertible(content: bytes, resource: Json | None) -> bool:
    """Tell whether a content is CDA or HL7 v2, a DocumentReference in JSON with one such attachment, or a study."""
    if resource is None or not may_be_json(content[:64]):
        return resource is not None and is_original_file(resource)
    return bool(find_cda_or_hl7v2_attachment(resource))


def find_cda_or_hl7v2_attachment(resource: Json) -> str:
    """Return a DocumentReference's only attachment in CDA or HL7 v2, in base64. EHRs put a PDF beside it."""
    if resource.get("resourceType") != "DocumentReference" or resource.get("status") not in ("current", "superseded"):
        return ""
    found = {*filter(_begins_like_original, map(str, values_at(resource, "content.attachment.data")))}
    return found.pop() if len(found) == 1 else ""


def _begins_like_original(data: str) -> bool:
    beginning = from_base64(data[:_BEGINNING_CHARACTERS])
    return starts_like_hl7v2(beginning) or _begins_like_cda(beginning)


def _begins_like_cda(beginning: bytes) -> bool:
    return is_markup(beginning) and "ClinicalDocument" in decode_stored(beginning)


def convert_cda_or_hl7v2(content: bytes, settings: ConversionSettings = NO_SETTINGS) -> list[Conversion]:
    """Return the conversion of a document, or of each message of a file. What cannot be read is a gap.

    A large content is parsed in another process (docs/dev/decisions/records.md). This blocks.
    """
    if is_large(content):
        try:
            return unpack_conversions(call_isolated(convert_and_pack, content, settings.source))
        except AnalysisFailedError:
            # A gap would be stored for good, although the process may only have been killed.
            log.warning("the process that converts a large original has failed, so the node converts it")
    return _convert_or_name_gap(content, settings)


def convert_and_pack(content: bytes, source: EhrSettings) -> bytes:
    """Convert a content in the process that ``convert_cda_or_hl7v2`` has started."""
    return pack_conversions(_convert_or_name_gap(content, ConversionSettings(source)))


def _convert_or_name_gap(content: bytes, settings: ConversionSettings) -> list[Conversion]:
    try:
        found = _convert(content, settings)
        _require_limits(found, CONVERTED_BYTES_MAX)
    except ValueError as error:
        why = f"it cannot be converted: {error}"
    except (ArithmeticError, LookupError, TypeError) as error:  # One document must not stop all conversions.
        why = f"the converter has a bug ({type(error).__name__}); please report it"
    else:
        return found
    return [Conversion(format="ccda", gaps=[ConversionGap(ANY_TYPE, why)])]


def _convert(content: bytes, settings: ConversionSettings) -> list[Conversion]:
    if may_have_studies(content):
        return [convert_studies(content)]
    if not may_be_json(content[:64]):
        return _convert_file(content, settings)
    wrapper = read_file_as_resource(content) or {}
    conversions = _convert_file(attachment := from_base64(find_cda_or_hl7v2_attachment(wrapper)), settings)
    if fault := find_encoding_fault(attachment):  # Nobody could state its encoding, so it is not refused.
        for each in conversions:
            each.add_gap(f"letters may be wrong: {fault}", *sorted({fact.type for fact in each.facts}))
    titles = [{"title": each} for each in values_at(wrapper, "content.attachment.title")]
    around = classify_resource(wrapper | {"content": titles}, None, MAXYEAR)
    for each in conversions:
        each.is_superseded = wrapper.get("status") == "superseded"
        each.topics |= {*around.guessed_labels} | OPT_IN_CATEGORIES.intersection(around.categories)
    return conversions


def _convert_file(content: bytes, settings: ConversionSettings) -> list[Conversion]:
    if not starts_like_hl7v2(content):
        if local_name(root := parse_xml(content)) != "ClinicalDocument":
            raise ValueError("it is no CDA document")
        return [convert_cda(root, settings.time_zone)]
    with translate_parser_errors():
        return _convert_messages(_parse_messages(Hl7File.of(content)), settings)


def _parse_messages(file: Hl7File) -> list[Hl7Message]:
    messages = parse_messages(file)
    require_size_limits(["\r".join(segments) for segments, _ in file.messages])
    return [*messages]


def _convert_messages(messages: list[Hl7Message], settings: ConversionSettings) -> list[Conversion]:
    if len({each.first("PID", 3) for each in messages}) > 1:
        raise ValueError("its messages are about several patients")
    conversions = [convert_hl7_message(each, settings) for each in messages]
    for each in filter(_has_embedded_cda, conversions):
        each.gaps.append(EMBEDDED_CDA)
        each.copied_gaps.add(EMBEDDED_CDA)
    return conversions


def _has_embedded_cda(message: Conversion) -> bool:
    letters = (each.resource for each in message.facts if each.has_content)
    files = (data for each in letters for data in values_at(each, "content.attachment.data"))
    return any(_begins_like_cda(from_base64(each[:_BEGINNING_CHARACTERS])) for each in files)


def _require_limits(conversions: list[Conversion], bytes_max: int) -> None:
    facts = [fact for each in conversions for fact in each.facts]
    sizes = accumulate(len(encode_resource((each.key, each.resource, each.also_sent))) for each in facts)
    if len(facts) > FACTS_MAX or any(each > bytes_max for each in sizes):
        raise ValueError(f"it has more than {FACTS_MAX} facts, or {bytes_max >> 20} MiB of them")


def assign_fact_ids(conversion: Conversion, scope: str) -> Iterator[tuple[ClinicalFact, str]]:
    """Yield each fact with a resource id that later originals of its sender give it too. ``scope`` names the chart.

    A fact without a key of its own is identified by its content, so it overwrites no other.
    """
    uses = Counter((each.type, each.key) for each in conversion.facts)
    seen = Counter[bytes]()
    variants = dict[bytes, dict[tuple[str, ...], int]]()
    for fact in conversion.facts:
        name = encode_resource((scope, conversion.sender, fact.type, fact.key))
        if not fact.key or uses[fact.type, fact.key] > 1:
            name += encode_resource([each.former_resource or each.resource for each in (fact, *fact.results)])
            # Two equal measurements or doses are two events. A diagnosis that two sections list is one.
            seen[name] += fact.type not in ("AllergyIntolerance", "Condition")
            count = seen[name]
            if not count and conversion.format == "ccda":
                # Only what was also sent tells the left arm from the right one.
                known = variants.setdefault(name, {})
                count = known.setdefault(fact.also_sent, len(known))
            name += b"%d" % count
            if fact.key and fact.stage >= ClinicalFactStatus.CORRECTED:
                conversion.add_gap("a correction fits several entries, so the earlier ones stay", fact.type)
        prefix = EXCERPT_PREFIX if fact.is_excerpt else ""
        if fact.is_gap_notice:
            prefix = GAP_NOTICE_PREFIX
        elif fact.is_unlabelled:
            prefix = STAND_IN_PREFIX
        yield fact, prefix + blake2b(name, digest_size=16).hexdigest()


def former_names_of(conversion: Conversion, scope: str) -> dict[ClinicalFact, str]:
    """Return the ``Type/id`` that earlier releases gave the facts with a ``former_key`` in this conversion."""
    return _name_by_former_keys(conversion, [each for each in conversion.facts if each.former_key], scope)


def possible_former_names(fact: ClinicalFact, conversion: Conversion, scope: str) -> list[str]:
    """Return the names that earlier releases gave a fact in any message: beside another of its key, and alone."""
    if not fact.former_key:
        return []
    return [_name_by_former_keys(conversion, facts, scope)[fact] for facts in ([fact, replace(fact)], [fact])]


def _name_by_former_keys(conversion: Conversion, facts: list[ClinicalFact], scope: str) -> dict[ClinicalFact, str]:
    as_before = replace(conversion, facts=[replace(each, key=each.former_key) for each in facts], gaps=[])
    former_ids = (former_id for _, former_id in assign_fact_ids(as_before, scope))
    return {fact: f"{fact.type}/{former_id}" for fact, former_id in zip(facts, former_ids, strict=True)}
