"""EPCIS 2.0 events as GS1 defines them: structure, vocabulary, validation rules and event hash.

An event says what happened to which objects, when, where and why. Nothing here knows the ledger. GS1's words are:

| word | meaning |
|---|---|
| EPC | the URI of one object: a pack (GTIN and serial number), or a container (SSCC) |
| class | a product or a lot. A quantity counts objects of a class |
| business step, disposition | what was done, such as ``shipping``; the condition afterwards, such as ``damaged`` |
| read point, business location | where it happened; where the objects are afterwards |
| ``ilmd`` | data of new objects, such as their lot and expiry |
| AI | the number of a field in a barcode: ``00`` SSCC, ``01`` GTIN, ``10`` lot, ``21`` serial number |

One thing has many spellings. So objects are compared by their *canonical* URI, a GS1 Digital Link, and terms by their
full URI. An event's identity is its hash, which leaves out its ``eventID``, ``recordTime`` and ``errorDeclaration``. A
declaration that an event was wrong therefore has the hash of that event.

Partners compute the same hash, so the oddities in its code must stay. Tags of the event classes are the JSON's
``type``.

Example: ``urn:epc:id:sgtin:0614141.107346.2017`` and ``https://id.gs1.org/01/10614141073464/21/2017`` are one pack, and
the second is canonical.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from hashlib import sha256
from math import inf
from typing import Annotated, Any, ClassVar, Literal, NamedTuple

import msgspec
from msgspec import Meta

from caretrace.protocol.barcodes import Elements, digital_link, read_carrier, read_epc
from caretrace.protocol.dates import parse_iso_time
from caretrace.protocol.gs1 import Gs1Error

# --- The structure of events ------------------------------------------------------------------------------------------
# This follows GS1's JSON schema. The standard allows fields of other namespaces (``example:myField``) at its extension
# points. They are not read here, but the store keeps the whole event as it was received.


Json = dict[str, Any]

TEXT_LENGTH_MAX = 2048
LIST_LENGTH_MAX = 100_000


class PatternString(str):
    """A text that must match a pattern.

    msgspec does not check the patterns: with so many of them, its version 0.22 sometimes crashes the interpreter at
    exit (msgspec issue 717).
    """

    __slots__ = ()
    form: ClassVar[re.Pattern[str]]
    takes: ClassVar[str] = "has an invalid format"


class Uri(PatternString):
    """An absolute URI (RFC 3986), or one in short form such as ``example:thing``."""

    __slots__ = ()
    form = re.compile(r"[A-Za-z][A-Za-z0-9+.\-]*:[!#-;=?-\[\]_a-z~]+")
    takes = "must be a URI, such as urn:epc:id:sgln:0614141.00001.0"


class UriReference(PatternString):
    """An absolute or relative URI (``xsd:anyURI``), such as a bare UUID, an order number or the name of a line."""

    __slots__ = ()
    form = re.compile(r"[!-~]([ -~]*[!-~])?")
    takes = "must be a URI or a name in ASCII"


class VocabularyTerm(PatternString):
    """A term of a vocabulary, bare or as its URI."""

    __slots__ = ()
    form = re.compile(r"[!-~]+")


class ZonedTime(PatternString):
    """A moment with its offset from UTC (RFC 3339); the offset may lack its colon."""

    __slots__ = ()
    form = re.compile(
        r"[0-9]{4}-[01][0-9]-[0-3][0-9][Tt ][0-2][0-9]:[0-5][0-9]:[0-6][0-9](\.[0-9]+)?"
        r"([Zz]|[+\-][0-2][0-9]:?[0-5][0-9])"
    )
    takes = "must be a time with its zone, such as 2026-12-17T10:00:00+01:00"


class LocalTime(PatternString):
    """A time that may lack its zone (``xsd:dateTime``). Nothing is ordered by such a time."""

    __slots__ = ()
    form = re.compile(ZonedTime.form.pattern + "?")
    takes = "must be a date and a time, such as 2026-12-17T10:00:00+01:00"


class UtcOffset(PatternString):
    """The offset from UTC at the place of an event."""

    __slots__ = ()
    form = re.compile(r"[+\-]((0[0-9]|1[0-3]):[0-5][0-9]|14:00)")
    takes = "must be an offset such as +01:00"


class UnitOfMeasure(PatternString):
    """A unit of measure (UN/CEFACT Recommendation 20)."""

    __slots__ = ()
    form = re.compile(r"[A-Z0-9]{2,3}")


class HexString(PatternString):
    """Bytes in hexadecimal."""

    __slots__ = ()
    form = re.compile(r"[A-Fa-f0-9]+")


class SchemaVersion(PatternString):
    """A version such as ``2.0``."""

    __slots__ = ()
    form = re.compile(r"[0-9]+(\.[0-9]+)*")


def decode_pattern_string(text_type: type[PatternString], value: object) -> PatternString:
    """Check a text against its pattern. msgspec calls this for each field (``dec_hook``) and adds its place to errors.

    Raises:
        ValueError: the value has another form.
    """
    if not isinstance(value, str) or len(value) > TEXT_LENGTH_MAX or not text_type.form.fullmatch(value):
        raise ValueError(text_type.takes)
    return text_type(value)


Uris = Annotated[tuple[Uri, ...], Meta(max_length=LIST_LENGTH_MAX)]
Words = Annotated[tuple[VocabularyTerm, ...], Meta(min_length=1, max_length=64)]
Action = Literal["ADD", "OBSERVE", "DELETE"]

_CAPITALS = {"id": "ID", "ids": "IDs", "epc": "EPC", "epcs": "EPCs"}


def _camel(field: str) -> str:
    first, *rest = field.split("_")
    return first + "".join(_CAPITALS.get(term, term.capitalize()) for term in rest)


class EpcisStruct(
    msgspec.Struct, frozen=True, rename=_camel, forbid_unknown_fields=True, omit_defaults=True, kw_only=True
):
    """The base of events and their elements. Fields have the names of the JSON fields, written in snake case."""


class Quantity(EpcisStruct, frozen=True, kw_only=True):
    """An amount of one class of objects. Without a unit of measure, it is a number of objects."""

    epc_class: Uri
    quantity: float | None = None
    uom: UnitOfMeasure | None = None


class EventLocation(EpcisStruct, frozen=True, kw_only=True, forbid_unknown_fields=False):
    """A read point or business location."""

    id: UriReference


class BusinessTransaction(EpcisStruct, frozen=True, kw_only=True):
    """An order, invoice or despatch advice that the event belongs to."""

    biz_transaction: UriReference
    type: VocabularyTerm | None = None


class Source(EpcisStruct, frozen=True, kw_only=True):
    """The previous owner or place of the objects."""

    type: VocabularyTerm
    source: UriReference


class Destination(EpcisStruct, frozen=True, kw_only=True):
    """The next owner or place of the objects."""

    type: VocabularyTerm
    destination: UriReference


class PersistentDisposition(EpcisStruct, frozen=True, kw_only=True):
    """Conditions of the objects that begin with this event, or end with it."""

    set: Words | None = None
    unset: Words | None = None


class ErrorDeclaration(EpcisStruct, frozen=True, kw_only=True):
    """Declares that an earlier event was wrong, and names the events that correct it."""

    declaration_time: LocalTime
    reason: VocabularyTerm | None = None
    corrective_event_ids: Annotated[tuple[UriReference, ...], Meta(max_length=LIST_LENGTH_MAX)] = ()


class _Measurement(EpcisStruct, frozen=True, kw_only=True):
    time: ZonedTime | None = None
    device_id: Uri | None = None
    device_metadata: Uri | None = None
    raw_data: Uri | None = None
    data_processing_method: Uri | None = None
    biz_rules: Uri | None = None


class SensorMetadata(_Measurement, frozen=True, kw_only=True):
    """The time and the device of all reports in an element."""

    start_time: ZonedTime | None = None
    end_time: ZonedTime | None = None


class SensorReport(_Measurement, frozen=True, kw_only=True):
    """One measurement."""

    type: VocabularyTerm
    exception: VocabularyTerm | None = None
    microorganism: Uri | None = None
    chemical_substance: Uri | None = None
    coordinate_reference_system: Uri | None = None
    value: float | None = None
    component: VocabularyTerm | None = None
    string_value: str | None = None
    boolean_value: bool | None = None
    hex_binary_value: HexString | None = None
    uri_value: Uri | None = None
    min_value: float | None = None
    max_value: float | None = None
    mean_value: float | None = None
    s_dev: float | None = None
    perc_rank: float | None = None
    perc_value: float | None = None
    uom: str | None = None


class SensorElement(EpcisStruct, frozen=True, kw_only=True):
    """Reports that belong together."""

    sensor_report: Annotated[tuple[SensorReport, ...], Meta(min_length=1, max_length=10_000)]
    sensor_metadata: SensorMetadata | None = None


class Event(EpcisStruct, frozen=True, kw_only=True, tag_field="type"):
    """The fields that all five kinds of events have: when, where, why and how, and the parties."""

    event_time: ZonedTime
    event_time_zone_offset: UtcOffset
    record_time: LocalTime | None = None
    event_id: UriReference | None = None
    certification_info: Uris = ()
    error_declaration: ErrorDeclaration | None = None
    context: Any = msgspec.field(default=None, name="@context")
    biz_step: VocabularyTerm | None = None
    disposition: VocabularyTerm | None = None
    read_point: EventLocation | None = None
    biz_location: EventLocation | None = None
    biz_transaction_list: tuple[BusinessTransaction, ...] = ()
    source_list: tuple[Source, ...] = ()
    destination_list: tuple[Destination, ...] = ()
    sensor_element_list: tuple[SensorElement, ...] = ()
    persistent_disposition: PersistentDisposition | None = None


class ObjectEvent(Event, frozen=True, kw_only=True, tag="ObjectEvent"):
    """Something happened to objects: they were made, seen, shipped, received, dispensed or destroyed."""

    action: Action
    epc_list: Uris | None = None
    quantity_list: tuple[Quantity, ...] = ()
    ilmd: dict[Uri, Any] | None = None


class AggregationEvent(Event, frozen=True, kw_only=True, tag="AggregationEvent"):
    """Objects were put into a container, seen in it, or taken out."""

    action: Action
    parent_id: Uri | None = None
    child_epcs: Uris = msgspec.field(default=(), name="childEPCs")
    child_quantity_list: tuple[Quantity, ...] = ()


class AssociationEvent(Event, frozen=True, kw_only=True, tag="AssociationEvent"):
    """Objects were built into another object or a place, or taken out."""

    action: Action
    parent_id: Uri
    child_epcs: Uris = msgspec.field(default=(), name="childEPCs")
    child_quantity_list: tuple[Quantity, ...] = ()


class TransactionEvent(Event, frozen=True, kw_only=True, tag="TransactionEvent"):
    """Objects were added to an order, invoice or other business transaction, or removed from it."""

    action: Action
    biz_transaction_list: Annotated[tuple[BusinessTransaction, ...], Meta(min_length=1)]
    parent_id: Uri | None = None
    epc_list: Uris | None = None
    quantity_list: tuple[Quantity, ...] = ()


class TransformationEvent(Event, frozen=True, kw_only=True, tag="TransformationEvent"):
    """Objects were used up to make others."""

    input_epc_list: Uris = msgspec.field(default=(), name="inputEPCList")
    input_quantity_list: tuple[Quantity, ...] = ()
    output_epc_list: Uris = msgspec.field(default=(), name="outputEPCList")
    output_quantity_list: tuple[Quantity, ...] = ()
    transformation_id: UriReference | None = None
    ilmd: dict[Uri, Any] | None = None


AnyEvent = ObjectEvent | AggregationEvent | AssociationEvent | TransactionEvent | TransformationEvent


def uris_with_roles(event: AnyEvent) -> Iterator[tuple[str, str]]:
    """Yield (role, URI) for each object that an event names."""
    lists: Iterable[tuple[str, Iterable[str]]]
    match event:
        case TransformationEvent():
            lists = (
                ("input", event.input_epc_list),
                ("output", event.output_epc_list),
                ("input-class", (each.epc_class for each in event.input_quantity_list)),
                ("output-class", (each.epc_class for each in event.output_quantity_list)),
                ("transformation", [event.transformation_id] if event.transformation_id else []),
            )
        case AggregationEvent() | AssociationEvent():
            lists = (
                ("parent", [event.parent_id] if event.parent_id else []),
                ("epc", event.child_epcs),
                ("class", (each.epc_class for each in event.child_quantity_list)),
            )
        case _:
            parent = event.parent_id if isinstance(event, TransactionEvent) else None
            lists = (
                ("parent", [parent] if parent else []),
                ("epc", event.epc_list or ()),
                ("class", (each.epc_class for each in event.quantity_list)),
            )
    for role, uris in lists:
        for uri in uris:
            yield role, uri


# --- GS1's Core Business Vocabulary 2.0 -------------------------------------------------------------------------------
# A term may be written bare (``shipping``), as GS1's URI, or as its short form ``cbv:BizStep-shipping``.
# Senders may use other terms with a URI of their own. A term with a GS1 URI must be in GS1's list.


CBV = "https://ref.gs1.org/cbv/"
GS1 = "https://gs1.org/voc/"
PREFIXES = {
    "epcis": "https://ref.gs1.org/epcis/",
    "cbv": CBV,
    "cbvmda": "urn:epcglobal:cbv:mda:",
    "gs1": GS1,
    "rdfs": "http://www.w3.org/2000/01/rdf-schema#",
    "owl": "http://www.w3.org/2002/07/owl#",
    "xsd": "http://www.w3.org/2001/XMLSchema#",
    "dcterms": "http://purl.org/dc/terms/",
}
"""Short forms that GS1's JSON-LD context defines for all documents."""
_PREFIX_OF = {address.rstrip(":/#"): prefix for prefix, address in PREFIXES.items()}

_ADDRESS = re.compile(r"[A-Za-z][A-Za-z0-9+.\-]*:.")
_URN = "urn:epcglobal:cbv:"
_SAME_ADDRESSES = {
    CBV: ("https://ns.gs1.org/cbv/", "http://ns.gs1.org/cbv/"),
    GS1: ("gs1:", "http://gs1.org/voc/", "https://www.gs1.org/voc/", "http://www.gs1.org/voc/"),
}
"""URIs that XML and older documents use instead of GS1's current ones."""
_ALL_GS1 = (_URN, *(start for address, others in _SAME_ADDRESSES.items() for start in (address, *others)))


@dataclass(frozen=True, slots=True)
class Gs1Vocabulary:
    """A GS1 vocabulary: its subject (``of``), its URI prefix, older prefixes, and its terms."""

    of: str
    address: str
    others: tuple[str, ...]
    words: frozenset[str]

    def known(self, term: str) -> str:
        """Return a term in the spelling of this list, ignoring its letter case. Return other terms unchanged."""
        if term in self.words:
            return term
        start = next((each for each in (self.address, *self.others) if term.startswith(each)), "")
        bare = term.removeprefix(start).lower()
        return next((each for each in self.words if each.lower() == bare), term)


def _vocabulary(of: str, namespace: str, name: str, terms: str, urn: str = "") -> Gs1Vocabulary:
    others = [start + name for start in _SAME_ADDRESSES[namespace]] + ([f"{_URN}{urn}:"] if urn else [])
    return Gs1Vocabulary(of, namespace + name, tuple(others), frozenset(terms.split()))


BUSINESS_STEP = _vocabulary(
    "business step",
    CBV,
    "BizStep-",
    """accepting arriving assembling collecting commissioning consigning creating_class_instance cycle_counting
    decommissioning departing destroying disassembling dispensing encoding entering_exiting holding inspecting
    installing killing loading other packing picking receiving removing repackaging repairing replacing reserving
    retail_selling sampling sensor_reporting shipping staging_outbound stock_taking stocking storing transporting
    unloading unpacking void_shipping""",
    "bizstep",
)
DISPOSITION = _vocabulary(
    "disposition",
    CBV,
    "Disp-",
    """active available completeness_inferred completeness_verified conformant container_closed container_open damaged
    destroyed dispensed disposed encoded expired in_progress in_transit inactive mismatch_class mismatch_instance
    mismatch_quantity needs_replacement no_pedigree_match non_conformant non_sellable_other partially_dispensed recalled
    reserved retail_sold returned sellable_accessible sellable_not_accessible stolen unavailable unknown""",
    "disp",
)
BUSINESS_TRANSACTION = _vocabulary(
    "business transaction type",
    CBV,
    "BTT-",
    "bol cert desadv inv pedigree po poc prodorder recadv rma testprd testres upevt",
    "btt",
)
SOURCE_OR_DESTINATION = _vocabulary(
    "source or destination type", CBV, "SDT-", "location owning_party possessing_party", "sdt"
)
ERROR_REASON = _vocabulary("error reason", CBV, "ER-", "did_not_occur incorrect_data", "er")
COMPONENT = _vocabulary(
    "component",
    CBV,
    "Comp-",
    """altitude axial_distance azimuth easting elevation_angle height latitude longitude northing polar_angle
    spherical_radius x y z""",
)
ALERT = _vocabulary("sensor alert", GS1, "", "ALARM_CONDITION ERROR_CONDITION")
MEASUREMENT = _vocabulary(
    "measurement",
    GS1,
    "",
    """AbsoluteHumidity AbsorbedDose AbsorbedDoseRate Acceleration Altitude AmountOfSubstance
    AmountOfSubstancePerUnitVolume Angle AngularAcceleration AngularMomentum AngularVelocity Area Capacitance
    Conductance Conductivity Count Density Dimensionless DoseEquivalent DoseEquivalentRate DynamicViscosity
    ElectricCharge ElectricCurrent ElectricCurrentDensity ElectricFieldStrength Energy Exposure Force Frequency
    Illuminance Inductance Irradiance KinematicViscosity Length LinearMomentum Luminance LuminousFlux LuminousIntensity
    MagneticFlux MagneticFluxDensity MagneticVectorPotential Mass MassConcentration MassFlowRate MassPerAreaTime
    MemoryCapacity MolalityOfSolute MolarEnergy MolarMass MolarVolume Power Pressure RadiantFlux RadiantIntensity
    Radioactivity RelativeHumidity Resistance Resistivity SolidAngle SpecificVolume Speed SurfaceDensity SurfaceTension
    Temperature Time Torque Voltage Volume VolumeFlowRate VolumeFraction VolumetricFlux Wavenumber""",
)


FIELD_VOCABULARIES: Mapping[tuple[str, str], Gs1Vocabulary] = {
    ("", "bizStep"): BUSINESS_STEP,
    ("", "disposition"): DISPOSITION,
    ("persistentDisposition", "set"): DISPOSITION,
    ("persistentDisposition", "unset"): DISPOSITION,
    ("bizTransactionList", "type"): BUSINESS_TRANSACTION,
    ("sourceList", "type"): SOURCE_OR_DESTINATION,
    ("destinationList", "type"): SOURCE_OR_DESTINATION,
    ("errorDeclaration", "reason"): ERROR_REASON,
    ("sensorReport", "type"): MEASUREMENT,
    ("sensorReport", "exception"): ALERT,
    ("sensorReport", "component"): COMPONENT,
}
"""The vocabulary of each field, by the name of the field around it and its own name."""


def expand_compact_uri(value: str, prefixes: Mapping[str, str]) -> str:
    """Expand the short form of a URI, such as ``cbv:Disp-active``. Return other values unchanged."""
    prefix, colon, rest = value.partition(":")
    return prefixes[prefix] + rest if colon and prefix in prefixes else value


def gs1_namespace_prefix(namespace: str) -> str | None:
    """Return the prefix that GS1's context defines for a namespace. XML writes some without their last separator."""
    return _PREFIX_OF.get(namespace.rstrip(":/#"))


def strip_vocabulary_prefix(text: str, vocabulary: Gs1Vocabulary) -> str:
    """Return a GS1 term without its URI, in any of its spellings. Return other texts unchanged.

    The short form ``cbv:`` stays, since the event hash of GS1's reference implementation keeps it.
    """
    for start in (vocabulary.address, *vocabulary.others):
        if text.startswith(start) and text.removeprefix(start) in vocabulary.words:
            return text.removeprefix(start)
    return text


def vocabulary_uri(term: str, vocabulary: Gs1Vocabulary) -> str:
    """Return a term's URI. URIs of other organisations stay as they are.

    Raises:
        ValueError: a bare term, or a term with a GS1 URI, is not in GS1's list.
    """
    address = expand_compact_uri(term, PREFIXES)
    bare = strip_vocabulary_prefix(address, vocabulary)
    if bare in vocabulary.words:
        return vocabulary.address + bare
    if address.startswith(_ALL_GS1) or not _ADDRESS.match(address):
        raise ValueError(f"GS1's vocabulary has no such {vocabulary.of}")
    return address


# --- Rules that no JSON schema can express ----------------------------------------------------------------------------


_INSTANCE_KEYS = frozenset(("21", "235", "00", "8011"))
_SCHEME = re.compile(r"urn:epc:[a-z]+:[a-z]+:|https?://[^/]*", re.IGNORECASE)
_OTHER_KEYS = tuple(f"urn:epc:id:{scheme}:" for scheme in ("gid", "usdod", "adi", "bic", "imovn"))
"""EPC URI schemes that have no GS1 key."""


def check_event(event: AnyEvent) -> None:
    """Check an event against the rules.

    Raises:
        ValueError: names the first field that breaks a rule, and the rule.
    """
    _check_terms(event)
    if isinstance(event, ObjectEvent | TransformationEvent) and any(":" not in name for name in event.ilmd or ()):
        raise ValueError("ilmd: its fields require a namespace")
    for element in event.sensor_element_list:
        _check_sensors(element)
    match event:
        case ObjectEvent():
            _check_object(event)
        case AggregationEvent() | AssociationEvent():
            _check_children(event)
        case TransactionEvent():
            if event.action != "DELETE" and event.epc_list is None and not event.quantity_list:
                raise ValueError("epcList: is required unless the event has a quantityList")
            _check_things("epcList", event.epc_list or ())
            _check_quantities("quantityList", event.quantity_list)
        case TransformationEvent():
            _check_transformation(event)


def gs1_identifiers(uri: str) -> Elements | None:
    """Return the GS1 identifiers in a URI; None if it has another scheme, which is also allowed.

    The result is cached and shared, so callers must not change it.

    Raises:
        Gs1Error: the URI has a GS1 scheme, but is malformed.
    """
    # Event fields have types of their own. Convert them to plain text, so that the cache recognises equal texts.
    return _identifiers(str(uri))


@lru_cache(maxsize=1 << 15)  # Capturing a document parses each URI four times, and it may name ten thousand packs.
def _identifiers(uri: str) -> Elements | None:
    # The scheme is not case-sensitive, but the rest is.
    if not uri.startswith(("urn:epc:", "https://")) and (scheme := _SCHEME.match(uri)):
        uri = scheme[0].lower() + uri[scheme.end() :]
    if uri.startswith("urn:epc:"):
        return None if uri.startswith(_OTHER_KEYS) else read_epc(uri)
    if uri.startswith(("https://id.gs1.org/", "http://id.gs1.org/")):
        return read_carrier(uri)
    if uri.startswith(("https://", "http://")):
        try:
            return read_carrier(uri)
        except Gs1Error as error:
            if error.code == "gs1.check_digit":
                raise
    return None


def parse_timestamp(text: str) -> datetime:
    """Parse a timestamp.

    Raises:
        ValueError: there is no such day or hour.
    """
    try:
        return parse_iso_time(text.upper())
    except ValueError:
        raise ValueError("invalid date or time") from None


def _check_terms(event: AnyEvent) -> None:
    _check_term("bizStep", event.biz_step, BUSINESS_STEP)
    _check_term("disposition", event.disposition, DISPOSITION)
    for transaction in event.biz_transaction_list:
        _check_term("bizTransactionList", transaction.type, BUSINESS_TRANSACTION)
    for source in event.source_list:
        _check_term("sourceList", source.type, SOURCE_OR_DESTINATION)
    for destination in event.destination_list:
        _check_term("destinationList", destination.type, SOURCE_OR_DESTINATION)
    if event.persistent_disposition:
        lasting = event.persistent_disposition
        if not lasting.set and not lasting.unset:
            raise ValueError("persistentDisposition: neither sets nor unsets anything")
        terms = (*(lasting.set or ()), *(lasting.unset or ()))
        for term in terms:
            _check_term("persistentDisposition", term, DISPOSITION)
        if len(set(terms)) < len(terms):
            raise ValueError("persistentDisposition: has a duplicate value")
    _moment("eventTime", event.event_time)
    if event.record_time:
        _moment("recordTime", event.record_time)
    if event.error_declaration:
        _check_term("errorDeclaration", event.error_declaration.reason, ERROR_REASON)
        _moment("errorDeclaration", event.error_declaration.declaration_time)


def _check_term(field: str, term: object, vocabulary: Gs1Vocabulary) -> None:
    if isinstance(term, str):
        try:
            vocabulary_uri(term, vocabulary)
        except ValueError as error:
            raise ValueError(f"{field}: {term[:100]}: {error}") from None


def _moment(field: str, text: str) -> datetime:
    try:
        return parse_timestamp(text)
    except ValueError as error:
        raise ValueError(f"{field}: {error}") from None


def _check_sensors(element: SensorElement) -> None:
    field = "sensorElementList"
    about = element.sensor_metadata
    times = [_moment(field, text) for text in (about.start_time, about.end_time) if text] if about else []
    if times != sorted(times):
        raise ValueError("sensorElementList: endTime comes before startTime")
    for report in element.sensor_report:
        _check_term(field, report.type, MEASUREMENT)
        _check_term(field, report.exception, ALERT)
        _check_term(field, report.component, COMPONENT)


def _check_object(event: ObjectEvent) -> None:
    if event.ilmd is not None and event.action != "ADD":
        raise ValueError("ilmd: is allowed only with the action ADD")
    sensed = event.sensor_element_list and event.read_point
    if event.epc_list is None and not event.quantity_list and not sensed:
        raise ValueError("epcList: is required unless the event has a quantityList, or sensor data and a readPoint")
    _check_things("epcList", event.epc_list or ())
    _check_quantities("quantityList", event.quantity_list)


def _check_children(event: AggregationEvent | AssociationEvent) -> None:
    if event.action != "OBSERVE" and not event.parent_id:
        raise ValueError("parentID: is required with the actions ADD and DELETE")
    if event.action != "DELETE" and not event.child_epcs and not event.child_quantity_list:
        raise ValueError("childEPCs: is required unless the event has a childQuantityList")
    if event.parent_id in event.child_epcs:
        raise ValueError("childEPCs: must not include the parentID")
    _check_things("childEPCs", event.child_epcs)
    _check_quantities("childQuantityList", event.child_quantity_list)


def _check_transformation(event: TransformationEvent) -> None:
    inputs = event.input_epc_list or event.input_quantity_list
    outputs = event.output_epc_list or event.output_quantity_list
    if not (inputs and outputs) and not (event.transformation_id and (inputs or outputs)):
        raise ValueError("inputEPCList: requires inputs and outputs, or a transformationID that joins several events")
    _check_things("inputEPCList", event.input_epc_list)
    _check_things("outputEPCList", event.output_epc_list)
    _check_quantities("inputQuantityList", event.input_quantity_list)
    _check_quantities("outputQuantityList", event.output_quantity_list)


def _check_things(field: str, uris: Iterable[str]) -> None:
    seen: set[str] = set()
    for uri in uris:
        if uri in seen:
            raise ValueError(f"{field}: has a duplicate value")
        seen.add(uri)
        elements = _identified(field, uri)
        if elements and "01" in elements and not elements.keys() & _INSTANCE_KEYS:
            raise ValueError(f"{field}: a GTIN or lot without a serial number belongs in the quantity list")


def _check_quantities(field: str, quantities: tuple[Quantity, ...]) -> None:
    for quantity in quantities:
        elements = _identified(field, quantity.epc_class)
        if elements and elements.keys() & _INSTANCE_KEYS:
            raise ValueError(f"{field}: a serialised item belongs in the EPC list")
        if quantity.quantity is not None:
            if not 0 < quantity.quantity < inf:
                raise ValueError(f"{field}: a quantity must be greater than 0")
            if quantity.uom is None and quantity.quantity != int(quantity.quantity):
                raise ValueError(f"{field}: a quantity without a unit of measure must be a whole number")


def _identified(field: str, uri: str) -> Elements | None:
    try:
        return gs1_identifiers(uri)
    except Gs1Error as error:
        raise ValueError(f"{field}: {uri[:100]}: {error}") from None


# --- Canonical forms, in which URIs and times are compared ------------------------------------------------------------


_FINEST = ("21", "235", "10", "254", "8011")
"""Qualifiers of a GS1 key, the most specific first. If a serial number is given, the lot adds nothing."""


def canonical_uri(uri: str) -> str:
    """Return a URI as GS1 Digital Link. A URI without a GS1 key stays as it is."""
    return _canonical_uri(str(uri))


@lru_cache(maxsize=1 << 15)
def _canonical_uri(uri: str) -> str:
    try:
        elements = gs1_identifiers(uri)
    except Gs1Error:
        return uri  # It may come from a field that allows any text.
    return digital_link(_finest(elements)) if elements else uri


def _finest(elements: Elements) -> Elements:
    """Keep only the key and its most specific qualifier."""
    key = next(iter(elements))
    qualifier = next((ai for ai in _FINEST if ai in elements), None)
    return {ai: elements[ai] for ai in (key, qualifier) if ai}


def parse_timestamp_ms(time: str) -> int:
    """Return a moment in milliseconds since 1970."""
    return round(parse_timestamp(time).timestamp() * 1000)


# --- The hash that identifies an event (Core Business Vocabulary 2.0, section 8.9) ------------------------------------
# Everybody computes the same ``ni:///sha-256;…?ver=CBV2.0`` for the same event, even if it is written differently. So
# an event is stored once, whatever id its sender gave it. The hashed text must equal that of GS1's reference
# implementation for JSON, including its peculiarities, because partners compute the same hash.
#
# That implementation still gives different hashes to some equal events: it does not expand GS1's own short forms, and
# it writes JSON's ``true`` differently from XML's. ``normalised_event_hash_id`` is the same for these events too.


class _Node(NamedTuple):
    """A field with a name, a text and inner fields, like an XML element."""

    name: str
    text: str
    fields: tuple[_Node, ...] = ()


_SENSORS = "sensorElementList"
_WHEN = "time startTime endTime"
_DEVICE = "deviceID deviceMetadata rawData dataProcessingMethod"
_ORDER: dict[str, tuple[str, ...]] = {
    "": tuple(
        f"""eventTime eventTimeZoneOffset certificationInfo parentID epcList inputEPCList childEPCs quantityList
        childQuantityList inputQuantityList outputEPCList outputQuantityList action transformationID bizStep disposition
        persistentDisposition readPoint bizLocation {_SENSORS}""".split()
    ),
    "quantityElement": ("epcClass", "quantity", "uom"),
    "persistentDisposition": ("set", "unset"),
    "readPoint": ("id",),
    "bizLocation": ("id",),
    "sensorElement": ("sensorMetadata", "sensorReport"),
    "sensorMetadata": tuple(f"{_WHEN} {_DEVICE} bizRules".split()),
    "sensorReport": tuple(
        f"""type exception {_DEVICE} time microorganism chemicalSubstance value component stringValue booleanValue
        hexBinaryValue uriValue minValue maxValue meanValue sDev percRank percValue uom
        coordinateReferenceSystem""".split()
    ),
}
"""The order of the inner fields of each field. Fields that are not listed follow at the end of the whole event."""

_LISTS = dict.fromkeys(("epcList", "inputEPCList", "outputEPCList", "childEPCs"), "epc") | dict.fromkeys(
    ("quantityList", "childQuantityList", "inputQuantityList", "outputQuantityList"), "quantityElement"
)
_PAIRS = {"bizTransactionList": "bizTransaction", "sourceList": "source", "destinationList": "destination"}
_TIMES = frozenset(("eventTime", "time", "startTime", "endTime"))
_LEFT_OUT = frozenset(("type", "eventID", "recordTime", "errorDeclaration", "@context"))
_COMMENTS = frozenset(("rdfs:comment", "comment"))
_FULL_NAME = re.compile(r"((?:https?|urn):.*[:/#])([^:/#]+)")


def event_hash_id(event: Json, prefixes: Mapping[str, str]) -> str:
    """Return the hash of a valid event; ``prefixes`` are the namespaces that its document declares.

    Raises:
        ValueError: one of its times does not exist, or is outside the years 1 to 9999 in UTC.
    """
    text = _pre_hash(event, prefixes)
    return f"ni:///sha-256;{sha256(text.encode()).hexdigest()}?ver=CBV2.0"


def normalised_event_hash_id(event: Json, prefixes: Mapping[str, str], its_id: str) -> str:
    """Return the hash of an event without short forms, as XML writes it. Often that is ``its_id``, its own hash."""
    own = {prefix: namespace for prefix, namespace in prefixes.items() if prefix not in PREFIXES}
    content = {name: value for name, value in event.items() if name == "type" or name not in _LEFT_OUT}
    plain = _plain("", content, own)
    return its_id if plain == content and len(own) == len(prefixes) else event_hash_id(plain, own)


def _plain(name: str, value: Any, prefixes: Mapping[str, str]) -> Any:
    if isinstance(value, str):
        return expand_compact_uri(value, PREFIXES)
    if isinstance(value, list):
        return [_plain(name, item, prefixes) for item in value]
    if isinstance(value, dict):
        return {_plain_name(key, prefixes): _plain(key, item, prefixes) for key, item in value.items()}
    return str(value).lower() if isinstance(value, bool) and name != "booleanValue" else value


def _plain_name(name: str, prefixes: Mapping[str, str]) -> str:
    """Return one name for a field, whether it has a prefix or is a whole URI."""
    prefix, colon, local = name.partition(":")
    if colon and prefix in prefixes:
        standard = gs1_namespace_prefix(prefixes[prefix])
        return f"{standard}:{local}" if standard else name
    if whole := _FULL_NAME.fullmatch(name):
        standard = gs1_namespace_prefix(whole[1])
        return f"{standard}:{whole[2]}" if standard else f"{{{whole[1]}}}{whole[2]}"
    return name


def _pre_hash(event: Json, prefixes: Mapping[str, str]) -> str:
    """Return the text that is hashed: the event's fields in a fixed order, with canonical values."""
    fields = tuple(
        node for name, value in event.items() if name not in _LEFT_OUT for node in _nodes("", name, value, prefixes)
    )
    ordered, rest = _ordered("", fields)
    return f"eventType={event['type']}{ordered}{_sorted(rest)}"


def _nodes(inside: str, name: str, value: Any, prefixes: Mapping[str, str]) -> Iterable[_Node]:
    if name in _COMMENTS or value == []:
        return
    if not inside and name in _LISTS:
        items = (node for item in value for node in _nodes(name, _LISTS[name], item, prefixes))
        yield _Node(name, "", tuple(items))
    elif not inside and name in _PAIRS:
        yield _Node(name, "", tuple(_pair(name, item, prefixes) for item in value))
    elif name.endswith("List") and isinstance(value, Iterable):
        yield _Node(name, "", tuple(node for item in value for node in _nodes(inside, name[:-4], item, prefixes)))
    elif isinstance(value, list):
        for item in value:
            yield from _nodes(inside, name, item, prefixes)
    elif isinstance(value, dict):
        fields = (node for key, item in value.items() for node in _nodes(name, key, item, prefixes))
        yield _Node(_named(name, prefixes), "", tuple(fields))
    else:
        yield _Node(_named(name, prefixes), _canonical(inside, name, str(value), prefixes))


def _pair(name: str, item: Json, prefixes: Mapping[str, str]) -> _Node:
    """Return a transaction, source or destination as a single text with its type, if it has one."""
    parts = [
        f"{key}={_canonical(name, key, str(item[key]), prefixes)}" for key in ("type", _PAIRS[name]) if key in item
    ]
    return _Node("".join(parts), "")


def _ordered(inside: str, fields: tuple[_Node, ...]) -> tuple[str, tuple[_Node, ...]]:
    """Return the text of the fields that ``_ORDER`` lists, and the other fields."""
    order = _ORDER.get(inside, ())
    written: list[str] = []
    rest: list[_Node] = []
    for name in order if inside in _ORDER else sorted({field.name for field in fields}):
        texts = []
        for field in fields:
            if field.name == name:
                inner, left = _ordered(name, field.fields) if field.fields else ("", ())
                texts.append(_line(field, inner))
                if left:
                    rest.append(_Node(name, "", left))
        written += sorted(text for text in texts if text)
    others = tuple(field for field in fields if inside in _ORDER and field.name not in order)
    if inside and len(fields) > 1:  # Extensions follow at the end of what they extend.
        extensions = tuple(field for field in others if "{" in field.name and "/}" in field.name)
        written.append(_sorted(extensions))
        others = tuple(field for field in others if field not in extensions)
    return "".join(written), (*rest, *others)


def _line(field: _Node, inner: str) -> str:
    if field.text:
        return f"{field.name}={field.text}{inner}"
    return field.name + inner if inner else ""


def _sorted(fields: tuple[_Node, ...]) -> str:
    return "".join(
        sorted(f"{field.name}{'=' if field.text else ''}{field.text}{_sorted(field.fields)}" for field in fields)
    )


def _named(name: str, prefixes: Mapping[str, str]) -> str:
    prefix, colon, local = name.partition(":")
    return f"{{{prefixes[prefix]}}}{local}" if colon and prefix in prefixes else name


def _canonical(inside: str, name: str, value: str, prefixes: Mapping[str, str]) -> str:
    text = value.strip()
    if name in _TIMES and inside in ("", "sensorMetadata", "sensorReport"):
        try:
            moment = parse_timestamp(text).astimezone(UTC) + timedelta(microseconds=500)
        except ValueError, OverflowError:
            raise ValueError(f"{name}: invalid date or time") from None
        return f"{moment:%Y-%m-%dT%H:%M:%S}.{moment.microsecond // 1000:03}Z"
    vocabulary = FIELD_VOCABULARIES.get((inside, name))
    if vocabulary and text in vocabulary.words:
        return vocabulary.address + text
    text = _number(expand_compact_uri(text, prefixes))
    return canonical_uri(text)


def _number(text: str) -> str:
    """Return a number without superfluous zeros. Long numbers lose digits, as in the reference implementation."""
    try:
        number = float(text)
        return str(int(number)) if number == int(number) else str(number)
    except ValueError, OverflowError:
        return text
