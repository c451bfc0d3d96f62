"""Knows the elements of FHIR R4: reads them, checks them by HL7's definitions, and writes errors as OperationOutcomes.

There are three ways to look at a resource:

* ``values_at`` is lenient. It returns what it finds at a path, whether a step is a list or not, and skips the rest. It
  is for clinical records, which must be classified however wrongly they are written.
* ``StrictElementReader`` is for consents, where a skipped element could be a limit that the patient relies on. The
  caller *takes* each element that it understands, and ``end`` refuses what remains. Elements that do not affect access,
  and extensions, are *left out*: their paths are collected, so that the sender can be told.
* ``find_validation_errors`` checks names, types, required elements, codes and dates. It does not check profiles.

It also converts FHIR's dates and names to the ledger's and back. A partial date means its whole span: ``2026-02`` is
the day 20260201 as a start, and 20260228 as an end. A *tag* is the form that a label has on the ledger. It depends on a
key of the patient, so a label can be converted only where ``tag_of`` knows it.

Example: a caller takes ``type`` from ``{"type": "deny", "class": [...], "extension": [...]}``, and calls ``end``. The
extension is left out, and ``class`` is refused with ``fhir.not_enforced``.

The command line loads this module for every error, so the large table of elements is only read when it is needed.
"""

import re
from calendar import monthrange
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import cache, lru_cache
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from caretrace.keys.did import is_did
from caretrace.protocol.codes import SENSITIVITIES, is_rule_mark, sensitivities_of
from caretrace.protocol.dates import parse_iso_time
from caretrace.protocol.record import YEAR_MIN

# --- Types of resources -----------------------------------------------------------------------------------------------


class PatientAndDateElements(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The elements of one resource type that name its patient, and that say when it happened.

    ``participants`` may also name others than patients. ``written`` dates count if there is none that ``happened``.
    """

    subjects: tuple[str, ...] = ()
    participants: tuple[str, ...] = ()
    happened: tuple[str, ...] = ()
    written: tuple[str, ...] = ()


class _R4Types(msgspec.Struct):
    """The file that ``scripts/generators/make_fhir_types.py`` writes."""

    types: dict[str, PatientAndDateElements]


R4_TYPES = msgspec.json.decode(Path(__file__).with_name("r4_types.json").read_bytes(), type=_R4Types).types
_DATE_TYPES = ("", "DateTime", "Period", "Timing", "Instant", "Date")


def values_at(resource: dict[str, Any], path: str) -> Iterator[Any]:
    """Return the values at a path of FHIR's definitions, such as ``reaction.onset``. ``[x]`` means any type of date."""
    found: list[Any] = [resource]
    for names in _steps(path):
        objects = found
        found = []
        for each in objects:
            if not isinstance(each, dict):
                continue
            for name in names:
                if isinstance(value := each.get(name), list):
                    found += [item for item in value if item is not None] if None in value else value
                elif value is not None:
                    found.append(value)
        if not found:
            break
    return iter(found)


def objects_at(resource: dict[str, Any], *paths: str) -> list[dict[str, Any]]:
    """Return those of the ``values_at`` some paths that are objects."""
    return [each for path in paths for each in values_at(resource, path) if isinstance(each, dict)]


def texts_at(resource: dict[str, Any], *paths: str) -> list[str]:
    """Return those of the ``values_at`` some paths that are texts."""
    return [each for path in paths for each in values_at(resource, path) if isinstance(each, str)]


@lru_cache(maxsize=4096)
def _steps(path: str) -> tuple[tuple[str, ...], ...]:
    """Return the names that each step of a path may have. Ingesting one record follows about a hundred paths."""
    return tuple(
        tuple(name.removesuffix("[x]") + kind for kind in _DATE_TYPES) if name.endswith("[x]") else (name,)
        for name in path.split(".")
    )


_NESTING = (dict, list)


def is_nested_deeper(value: dict[str, Any], levels_max: int) -> bool:
    """Tell whether JSON has more levels of objects and arrays. The parser's own limit depends on the stack."""
    level: list[Any] = [value]
    for _ in range(levels_max):
        values = (inner for each in level for inner in (each.values() if isinstance(each, dict) else each))
        level = [each for each in values if isinstance(each, _NESTING)]
    return bool(level)


def walk_objects(resource: dict[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield a resource and every object in it, each with the name of the element that it stands in.

    The list grows while it is read, since a sender may nest as deep as they like.
    """
    within: list[tuple[str, Any]] = [("", resource)]
    for place, each in within:
        if isinstance(each, dict):
            yield place, each
            within += [(name, value) for name, value in each.items() if isinstance(value, _NESTING)]
        else:
            within += [(place, value) for value in each if isinstance(value, _NESTING)]


# --- Strict reading ---------------------------------------------------------------------------------------------------
# A reader takes each element that it knows. Any other element is refused by its path, and never skipped.


# Elements that may stand anywhere and mean nothing by themselves: names for people, and anchors within a resource.
_FOR_PEOPLE = frozenset({"display", "id"})
INVALID = "fhir.invalid"


class FhirError(ValueError):
    """A resource says something that is not enforced here, or not in the form of FHIR R4.

    Attributes:
        code: ``fhir.invalid``, ``fhir.not_enforced``, ``fhir.unknown_reference``.
        field: the element's path, such as ``Consent.provision.data[0].meaning``.
        reasons: this error, or all that ``all_of`` joined in it.
        left_out: the paths of what the resource says beside its rules, as far as it was read.
    """

    left_out: tuple[str, ...] = ()

    def __init__(self, code: str, field: str, detail: str) -> None:
        super().__init__(f"{field}: {detail}")
        self.code = code
        self.field = field
        self.reasons: tuple[FhirError, ...] = (self,)

    @classmethod
    def all_of(cls, errors: Sequence[FhirError]) -> FhirError:
        """Join errors into one with the first one's code and field. Of several about one element the first counts."""
        by_field: dict[str, FhirError] = {}
        for error in errors:
            by_field.setdefault(error.field, error)
        reasons = tuple(by_field.values())
        joined = cls(reasons[0].code, reasons[0].field, "")
        joined.args = ("\n".join(map(str, reasons)),)
        joined.reasons = reasons
        return joined


class MissingElementError(FhirError):
    """A resource lacks an element that FHIR R4 requires."""


def reject_duplicate_keys(pairs: Sequence[tuple[str, Any]]) -> dict[str, Any]:
    """Build a JSON object from its pairs, as the ``object_pairs_hook`` of ``json.loads``.

    Raises:
        FhirError: a key is duplicated. Parsers differ in which value they keep, so they would read different consents.
    """
    found = dict(pairs)
    if len(found) != len(pairs):
        names = [name for name, _ in pairs]
        raise FhirError(INVALID, next(name for name in names if names.count(name) > 1), "appears twice")
    return found


class StrictElementReader:
    """Reads the children of one FHIR element; ``end`` refuses those that were not read.

    ``left_out`` collects the paths of what says nothing about who may do what, and is kept nowhere. ``refused``
    collects errors, so that a reader can report all of them at once; without it the first is raised.
    """

    def __init__(self, value: Any, path: str, left_out: list[str], refused: list[FhirError] | None = None) -> None:
        """Read the JSON object at a path.

        Raises:
            FhirError: it is not an object, or has an empty element, which FHIR forbids. An empty list of readers means
                nobody to one system, and everybody to another.
        """
        if not isinstance(value, dict):
            raise FhirError(INVALID, path, "must be an object")
        self.path = path
        self.left_out = left_out
        self._refused = refused
        empty = [name for name, each in value.items() if each is None or each in ("", [], {})]
        for name in empty:
            self.refuse(INVALID, f"{path}.{name}", "is empty; leave it out")
        self._named = value.keys() | _FOR_PEOPLE
        self._values = {str(name): each for name, each in value.items() if name not in (*_FOR_PEOPLE, *empty)}

    def refuse(self, code: str, field: str, detail: str) -> None:
        """Collect an error, or raise it if nobody collects them."""
        with self.collecting():
            raise FhirError(code, field, detail)

    def attempt[T](self, read: Callable[[], T]) -> T | None:
        """Return what a function reads, or None if its error is collected; raise the error if nobody collects them."""
        try:
            return read()
        except FhirError as error:
            if self._refused is None:
                raise
            self._refused.append(error)
            return None

    @contextmanager
    def collecting(self) -> Iterator[None]:
        """Collect the error that ends this block, and go on after it; raise it if nobody collects them."""
        try:
            yield
        except FhirError as error:
            if self._refused is None:
                raise
            self._refused.append(error)

    def has(self, name: str) -> bool:
        """Tell whether an element is there and has not been taken."""
        return name in self._values

    def text(self, name: str) -> str | None:
        """Take a text; None if there is none."""
        value = self._values.pop(name, None)
        # JSON can name half a character, which no encoding has.
        if value is None or (isinstance(value, str) and not any("\ud800" <= letter <= "\udfff" for letter in value)):
            return value
        self.refuse(INVALID, f"{self.path}.{name}", "must be a text")
        return None

    def take(self, name: str) -> Any:
        """Take a value of whatever kind; None if there is none."""
        return self._values.pop(name, None)

    def element(self, name: str) -> StrictElementReader | None:
        """Take an element within this one; None if there is none."""
        value = self._values.pop(name, None)
        return None if value is None else self._within(value, f"{self.path}.{name}")

    def elements(self, name: str) -> list[StrictElementReader]:
        """Take a repeated element, in order; empty if there is none."""
        values = self._values.pop(name, [])
        if not isinstance(values, list):
            self.refuse(INVALID, f"{self.path}.{name}", "must be a list")
            return []
        found = [self._within(each, f"{self.path}.{name}[{place}]") for place, each in enumerate(values)]
        return [each for each in found if each is not None]

    def _within(self, value: Any, path: str) -> StrictElementReader | None:
        return self.attempt(lambda: StrictElementReader(value, path, self.left_out, self._refused))

    def skip(self, name: str, is_known: Callable[[Any], bool]) -> None:
        """Take an element whose value is known to say nothing new; leave any other."""
        if name in self._values and is_known(self._values[name]):
            del self._values[name]

    def leave_out(self, *names: str) -> None:
        """Take elements that do not affect access, and add their paths to ``left_out``."""
        self.left_out += [f"{self.path}.{name}" for name in names if self._values.pop(name, None) is not None]

    def end(self) -> None:
        """Refuse what has not been taken. Extensions may be ignored by anybody, says FHIR, but not unnoticed.

        Raises:
            FhirError: names an element that is not enforced.
        """
        for name in self._values:
            if name.startswith("_") and name[1:] not in self._named:
                self.refuse("fhir.not_enforced", f"{self.path}.{name[1:]}", "has extensions but no value")
        ignorable = [name for name in self._values if name == "extension" or name.startswith("_")]
        self.leave_out(*ignorable)
        for name in self._values:
            self.refuse("fhir.not_enforced", f"{self.path}.{name}", "cannot be enforced by CareTrace")


# --- Codings ----------------------------------------------------------------------------------------------------------


def make_coding(system: str, code: str) -> dict[str, str]:
    """Write a Coding."""
    return {"system": system, "code": code}


def make_codeable_concept(system: str, code: str) -> dict[str, Any]:
    """Write a CodeableConcept of one coding."""
    return {"coding": [make_coding(system, code)]}


# --- Dates and times --------------------------------------------------------------------------------------------------


FIRST_DAY = f"{YEAR_MIN}-01-01"
LAST_DAY = "9999-12-31"
"""Stand for the open start and the open end of a period."""
_DATE = re.compile(r"(\d{4})(?:-(\d\d)(?:-(\d\d))?)?", re.ASCII)
_EXACT = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d)(:\d\d)?(?:\.(\d{1,9}))?(Z|[+-]\d\d:\d\d)", re.ASCII)
_MOMENT = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d{1,9})?(Z|[+-]\d\d:\d\d)", re.ASCII)
_DAY_S = 24 * 3600


def parse_day(text: str, path: str, *, is_end: bool) -> int:
    """Return the day (20261103) on which a date begins, or with ``is_end`` ends: a month is meant as a whole.

    Raises:
        FhirError: no such date, or one with a time of day.
    """
    found = _DATE.fullmatch(text)
    if found is None:
        raise FhirError("fhir.not_enforced", path, "only days are supported: YYYY, YYYY-MM or YYYY-MM-DD")
    year, month, day = (int(part) if part else 0 for part in found.groups())
    # Some systems write 00 for an unknown part. A day of an unknown month is no date.
    if not day:
        month = month or (12 if is_end else 1)
    try:
        day = day or (monthrange(year, month)[1] if is_end else 1)
        date(year, month, day)
    except ValueError:
        raise FhirError(INVALID, path, "there is no such day") from None
    return year * 10_000 + month * 100 + day


def parse_unix_seconds(text: str, path: str, *, is_end: bool) -> int:
    """Return the second since 1970 at which a dateTime begins, or with ``is_end`` ends; a day alone is one of UTC.

    A part of a second is left out, as it is from the times of blocks.

    Raises:
        FhirError: no such time, or one before 1970.
    """
    seconds = _seconds_of(text, path, is_end=is_end)
    if seconds < 0:
        raise FhirError("fhir.not_enforced", path, "times before 1970 are not supported")
    return seconds


def _seconds_of(text: str, path: str, *, is_end: bool) -> int:
    if _MOMENT.fullmatch(text):
        try:
            return int(parse_iso_time(text).replace(microsecond=0).timestamp())
        except ValueError, OverflowError:
            raise FhirError(INVALID, path, "there is no such time") from None
    if "T" in text:
        raise FhirError(INVALID, path, "this must have seconds and a time zone: 2026-11-03T10:00:00Z")
    day = parse_day(text, path, is_end=is_end)
    midnight = datetime(day // 10_000, day // 100 % 100, day % 100, tzinfo=UTC)
    return int(midnight.timestamp()) + (_DAY_S - 1 if is_end else 0)


def parse_span_ms(text: str, path: str) -> tuple[int, int]:
    """Return the first and the last millisecond since 1970 that a search's date may mean: a year is all of it.

    Raises:
        FhirError: no such time.
    """
    found = _EXACT.fullmatch(text)
    if found is None:
        first, last = (_seconds_of(text, path, is_end=is_end) * 1000 for is_end in (False, True))
        return first, last + 999
    minute, second, part, zone = found.groups()
    first = _seconds_of(f"{minute}{second or ':00'}{zone}", path, is_end=False) * 1000
    if part:
        first += int(part.ljust(3, "0")[:3])
        return first, first
    return first, first + (999 if second else 59_999)


def format_fhir_datetime(seconds: int, *, is_end: bool) -> str:
    """Format a Unix time as a date if it is a day's first second (with ``is_end``: last), else as a UTC time."""
    moment = datetime.fromtimestamp(seconds, UTC)
    if seconds % _DAY_S == (_DAY_S - 1 if is_end else 0):
        return moment.date().isoformat()
    return moment.isoformat().replace("+00:00", "Z")


# --- Names of people, hospitals, records and labels -------------------------------------------------------------------


URI_SYSTEM = "urn:ietf:rfc:3986"
_NO_TAGS: dict[str, bytes] = {}


@dataclass(frozen=True)
class LedgerNameMapper:
    """Maps FHIR references and labels to ledger names and tags. ``system`` is ``urn:caretrace:`` and the chain id.

    ``references`` maps what a file calls somebody, ``Practitioner/17`` or ``system|value``, to the ledger's name: a
    DID, ``south``, ``south/physician``, or a typed id. ``tag_of`` gives the tag that a label has on the patient's
    records, if known.
    """

    system: str
    references: Mapping[str, str] = field(default_factory=dict)
    tag_of: Callable[[str], bytes | None] = _NO_TAGS.get

    def read_reference(self, element: StrictElementReader) -> str:
        """Return the name on the ledger that a Reference stands for.

        Raises:
            FhirError: the reference is not mapped.
        """
        reference = element.text("reference")
        identifier = element.element("identifier")
        element.text("type")
        element.end()
        if reference is not None and reference in self.references:
            return self.references[reference]
        if identifier is not None:
            system = identifier.text("system")
            value = identifier.text("value")
            identifier.end()
            if value and (system == self.system or (system == URI_SYSTEM and is_did(value))):
                return value
            reference = reference or f"{system or ''}|{value or ''}"
            if reference in self.references:
                return self.references[reference]
        raise FhirError(
            "fhir.unknown_reference", element.path, f"{reference or 'this'} is not mapped to a name on the ledger"
        )

    def write_reference(self, name: str, resource_type: str) -> dict[str, Any]:
        """Write a name of the ledger as a Reference: as the file had it, or by its identifier."""
        for reference, meant in self.references.items():
            if meant == name:
                return {"reference": reference}
        system = URI_SYSTEM if is_did(name) else self.system
        return {"type": resource_type, "identifier": {"system": system, "value": name}}

    def read_label(self, element: StrictElementReader) -> bytes:
        """Return the tag of a security label, or the tag itself where somebody who did not know the label wrote it.

        Raises:
            FhirError: no label that records carry, or one whose tag is not known here.
        """
        system = element.text("system")
        code = element.text("code") or ""
        element.end()
        if system == f"{self.system}:tag":
            return _tag(code, element.path)
        # A law that protects one topic counts as that topic. Without a system, the code is clear enough.
        (label, *others) = sensitivities_of(code) or ("",)
        if not label or others or system not in (None, SENSITIVITIES[label][0]):
            raise FhirError(
                "fhir.not_enforced", element.path, f"{system}|{code} is not a sensitivity label that CareTrace supports"
            )
        tag = self.tag_of(label)
        if tag is None:
            raise FhirError(
                "fhir.unknown_reference", element.path, "only the patient's own hospital knows the patient's labels"
            )
        return tag

    def write_labels(self, tags: tuple[bytes, ...]) -> list[dict[str, str]]:
        """Write the tags of a provision. If it has a mark, its other tags only repeat the labels known here."""
        written = [self._write_label(tag) for tag in tags]
        known = [each for each in written if each["code"] in SENSITIVITIES]
        return known if known and any(map(is_rule_mark, tags)) else written

    def _write_label(self, tag: bytes) -> dict[str, str]:
        """Write a tag as the label that it stands for, if that is known here."""
        for code, (system, _) in SENSITIVITIES.items():
            if self.tag_of(code) == tag:
                return {"system": system, "code": code}
        return {"system": f"{self.system}:tag", "code": tag.hex()}


def _tag(text: str, path: str) -> bytes:
    try:
        tag = bytes.fromhex(text)
    except ValueError:
        tag = b""
    if len(tag) != 16:
        raise FhirError(INVALID, path, "a tag must have 32 hexadecimal digits")
    return tag


# --- Validation -------------------------------------------------------------------------------------------------------
# Checks the names and types of elements, required ones, codes, and the format of dates, by which records are
# classified. Profiles, rules in FHIRPath, and the formats of other texts are not checked.


FAULTS_MAX = 50
_NUMBER: tuple[type, ...] = (int, float, Decimal)
_KINDS: Mapping[str, tuple[tuple[type, ...], str]] = {
    "boolean": ((bool,), "true or false"),
    "decimal": (_NUMBER, "a number"),
    **dict.fromkeys(("integer", "positiveInt", "unsignedInt"), ((int,), "a whole number")),
}
_TEXT: tuple[tuple[type, ...], str] = (str,), "a text"
# A time without a zone, or behind a space, is wrong in R4 and understood all the same.
_LOOKS_LIKE_A_DATE = re.compile(r"\d{4}(-\d\d(-\d\d([T ].*)?)?)?", re.ASCII)
_DATES = frozenset({"date", "dateTime", "instant"})
_CODES_NAMED_MAX = 12


class _Definitions(msgspec.Struct):
    """Elements by type and name, as ``1..* code observation-status``, and sets of codes by name.

    ``scripts/generators/make_fhir_elements.py`` writes the file.
    """

    types: dict[str, dict[str, str]]
    codes: dict[str, frozenset[str]]


class _ElementDefinition(NamedTuple):
    """One element of a type. ``group`` is the name in R4, which all forms of ``value[x]`` share."""

    group: str
    type: str
    is_list: bool
    codes: frozenset[str]


class _Type(NamedTuple):
    """``required`` has the names under which each such group may stand. In ``texts``, any single text is valid."""

    elements: Mapping[str, _ElementDefinition]
    required: Mapping[str, frozenset[str]]
    texts: frozenset[str]


_Fault = tuple[type[FhirError], str, str]
"""The class of an error, its path below the value that was checked, and its text. So valid values need no paths."""


@cache
def _definitions() -> _Definitions:
    return msgspec.json.decode(Path(__file__).with_name("r4_elements.json").read_bytes(), type=_Definitions)


@cache
def type_definition_of(name: str) -> _Type | None:
    """Return the definition of a type; None if it is a primitive one."""
    definitions = _definitions()
    if name not in definitions.types:
        return None
    elements = dict[str, _ElementDefinition]()
    required = dict[str, frozenset[str]]()
    texts = set[str]()
    for group, described in definitions.types[name].items():
        size, types, *codes = described.split(" ")
        allowed = definitions.codes[codes[0]] if codes else frozenset[str]()
        forms = {group.replace("[x]", each[0].upper() + each[1:]): each for each in types.split("|")}
        elements |= {form: _ElementDefinition(group, each, size.endswith("*"), allowed) for form, each in forms.items()}
        if size.startswith("1"):
            required[group] = frozenset(prefix + form for form in forms for prefix in ("", "_"))
        is_text = types not in definitions.types and types not in ("Resource", *_KINDS, *_DATES)
        if is_text and group in forms and not size.endswith("*") and not codes:
            texts.add(group)
    if name in R4_TYPES:
        texts.add("resourceType")
    return _Type(elements, dict(sorted(required.items())), frozenset(texts))


def element_type(parent: str, name: str) -> tuple[str, bool] | None:
    """Return the type of an element of a type, and whether it is a list; None if R4 has no such element."""
    defined = type_definition_of(parent)
    element = defined.elements.get(name) if defined else None
    return (element.type, element.is_list) if element else None


def without_empty_elements(value: Any) -> Any:
    """Leave out elements that say nothing (null, an empty text, list or object), which FHIR forbids and many send."""
    if isinstance(value, list):
        return [without_empty_elements(each) for each in value]
    if not isinstance(value, dict):
        return value
    found = dict[str, Any]()
    for name, each in value.items():
        kept = without_empty_elements(each)
        # Among texts, and the extensions of texts (_given), null keeps the place of what stands in the other list.
        if not name.startswith("_") and isinstance(kept, list) and any(isinstance(item, dict) for item in kept):
            kept = [item for item in kept if not _says_nothing(item)]
        if not _says_nothing(kept):
            found[name] = kept
    return found


def _says_nothing(value: Any) -> bool:
    return value is None or value in ("", {}) or (isinstance(value, list) and all(map(_says_nothing, value)))


def find_validation_errors(resource: Mapping[str, Any], path: str = "") -> list[FhirError]:
    """Return what is wrong with a resource, each by its element; ``path`` is where it stands if not by itself.

    After ``FAULTS_MAX`` faults, the rest is not checked: a list of the wrong type may have millions of items.
    """
    faults = _faults(resource, "Resource")[:FAULTS_MAX]
    return [error(INVALID, f"{path or resource.get('resourceType')}{below}", text) for error, below, text in faults]


def _faults(value: Any, name: str) -> list[_Fault]:
    """Find what is wrong with a value of a type."""
    if name == "Resource":
        name = str(value.get("resourceType")) if isinstance(value, dict) else ""
        if name not in R4_TYPES:
            return [(FhirError, "", f"{name[:64] or 'this'} is not a resource type in FHIR R4")]
    defined = type_definition_of(name)
    if defined is None:
        return _primitive_faults(value, name)
    if not isinstance(value, dict):
        return [(FhirError, "", f"must be an object ({name})")]
    return _object_faults(value, defined, name)


def _object_faults(value: Mapping[str, Any], defined: _Type, name: str) -> list[_Fault]:
    faults: list[_Fault] = []
    chosen: dict[str, str] = {}
    for key, each in value.items():
        if type(each) is str and key in defined.texts:
            continue
        # What begins with _ has the extensions of a primitive element, which may stand for its value.
        form = key.removeprefix("_")
        if (element := defined.elements.get(form)) is None:
            faults.append((FhirError, f".{key[:64]}", f"{name} has no such element in FHIR R4"))
        elif chosen.setdefault(element.group, form) != form:
            faults.append((FhirError, f".{key}", f"conflicts with {chosen[element.group]}; only one is allowed"))
        if element and form == key:
            faults += _element_faults(each, element, key)
        if len(faults) >= FAULTS_MAX:
            return faults
    for group, forms in defined.required.items():
        if value.keys().isdisjoint(forms):
            faults.append((MissingElementError, f".{group.removesuffix('[x]')}", "is missing"))
    return faults


def _element_faults(value: Any, element: _ElementDefinition, key: str) -> list[_Fault]:
    _, name, is_list, codes = element
    if isinstance(value, list) != is_list:
        return [(FhirError, f".{key}", "must be a list" if is_list else "must not be a list")]
    faults: list[_Fault] = []
    for place, item in enumerate(value) if is_list else ((0, value),):
        if item is None:  # Only its extensions are there.
            continue
        inner = _faults(item, name)
        if codes and isinstance(item, str) and item not in codes:
            inner.append((FhirError, "", _wrong_code(item, codes)))
        if inner:
            at = f".{key}[{place}]" if is_list else f".{key}"
            faults += [(error, at + below, text) for error, below, text in inner]
            if len(faults) >= FAULTS_MAX:
                break
    return faults


def _primitive_faults(value: Any, name: str) -> list[_Fault]:
    types, wanted = _KINDS.get(name, _TEXT)
    # To Python, true is a number.
    if not isinstance(value, types) or (isinstance(value, bool) and name != "boolean"):
        return [(FhirError, "", f"must be {wanted}")]
    if name in _DATES and not _LOOKS_LIKE_A_DATE.fullmatch(text := str(value)):
        return [(FhirError, "", f"{text[:40]} is not a date; write it as 2026-12-18")]
    return []


def _wrong_code(code: str, codes: frozenset[str]) -> str:
    known = ", ".join(sorted(codes)) if len(codes) <= _CODES_NAMED_MAX else "a code that FHIR R4 lists for it"
    return f"{code[:64]} is not allowed; it must be {known}"


# --- Errors as OperationOutcomes --------------------------------------------------------------------------------------


_ISSUE_TYPES = {
    400: "invalid",
    401: "login",
    403: "forbidden",
    404: "not-found",
    405: "not-supported",
    409: "conflict",
    410: "deleted",
    413: "too-long",
    429: "throttled",
    503: "transient",
    504: "timeout",
}


FIELD = "http."
"""The prefix of an issue's expression that names a request argument rather than an element."""


def operation_outcome(status: int, code: str, title: str, detail: str, field: str = "") -> dict[str, Any]:
    """Build the OperationOutcome for an error; ``field`` names the argument or the element at fault."""
    title = detail if title == code else title  # Clients show this text, so it is never a bare code.
    issue: dict[str, Any] = {
        "severity": "error",
        "code": _ISSUE_TYPES.get(status, "processing" if status < 500 else "exception"),
        "details": {"coding": [{"system": "urn:caretrace:problem", "code": code}], "text": title},
        "diagnostics": detail,
    }
    if field:
        issue["expression"] = [field if field.partition(".")[0] in R4_TYPES else f"{FIELD}{field}"]
    return {"resourceType": "OperationOutcome", "issue": [issue]}
