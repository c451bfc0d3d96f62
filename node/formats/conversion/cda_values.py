"""Reads CDA's data types, and the narrative that they refer to. The elements have no namespaces.

A section's *narrative* is its text for people. A coded entry often has no words of its own, and only refers to a part
of the narrative by its ``ID``. A ``nullFlavor`` says that a value is unknown, so that element's attributes count as
empty. A *translation* states the same code or quantity in another system.

* A reference must not copy what the narrative says about other entries. So one to a whole section, to a table or a list
  with several rows, or to an ID that is used twice, gives no text.
* A table's row is copied with its headings, because a cell means nothing without its column.
* A copy keeps the sensitive words of its narrative, or its fact could miss a label.
* A result that fits no type of FHIR stays text. One that cannot even be text raises ``UnconvertibleError``.

Creating a ``CdaValueReader`` changes the document: it removes struck-out text, and names such as "null".

Example: an entry refers to ``#med1``, a row with the cells "Insulin" and "10 units" under "Drug" and "Morning". Its
text is "Drug: Insulin; Morning: 10 units". The interval from 0 to 5 becomes the quantity "<= 5", as C-CDA means it.
"""

import re
from xml.etree.ElementTree import Element

from node.formats.analysis.sensitive_topics import find_sensitive_topics
from node.formats.conversion.datatypes import (
    Hl7Time,
    build_coding,
    build_quantity,
    drop_empty,
    is_valid_range,
    parse_time,
)
from node.formats.conversion.facts import Json, UnconvertibleError
from node.formats.xml_tree import render_text

COPIED_CHARACTERS_MAX = 16 << 20
"""Attack: thousands of entries refer to one long paragraph."""
_ASSUMED_ZONE = "assumed zone"
"""An attribute that no document can have."""
_XSI_TYPE = "http://www.w3.org/2001/XMLSchema-instance}type"
_PRINTED_OBJECT = re.compile(r"null|undefined|\[object Object\]|([A-Za-z]{2,40}\.){4,12}[A-Z][\w@]{1,60}")
"""What a sender's program writes by mistake in place of a name, such as the full name of a class."""
_NULL_FLAVORS = "2.16.840.1.113883.5.1008"


def read_attribute(element: Element, path: str, name: str) -> str:
    """Return an attribute of the first element at a path; empty if that has a ``nullFlavor``."""
    found = element if path == "." else _find_first(element, path)
    return "" if found is None or found.get("nullFlavor") else found.get(name, "").strip()


def _find_first(element: Element, path: str) -> Element | None:
    """Do what ``Element.find`` does. That is fast only for a single name, so follow a path name by name."""
    name, _, rest = path.partition("/")
    if not (name.isalpha() and rest[:1].isalpha()):
        return element.find(path)
    for child in element.findall(name):
        if (found := _find_first(child, rest)) is not None:
            return found
    return None


def read_time(element: Element, *paths: str) -> Hl7Time:
    """Return the first valid time at some paths: by default, when an entry happened or began."""
    paths = paths or ("effectiveTime", "effectiveTime/low", "effectiveTime/center")
    for path in paths:
        if (found := _find_first(element, path)) is not None:
            time = parse_time(read_attribute(found, ".", "value"), found.get(_ASSUMED_ZONE, ""))
            if time.value:
                return time
    return Hl7Time()


def assume_time_zone(document: Element, zone: str) -> None:
    """Let ``read_time`` use a named zone for times without an offset, unless the document's own time has another."""
    written = read_time(document)
    local = read_attribute(document, "effectiveTime", "value").removesuffix(written.zone)
    if zone and (not written.instant or parse_time(local, zone).value == written.value):
        for each in (part for time in document.iter("effectiveTime") for part in (time, *time)):
            each.set(_ASSUMED_ZONE, zone)


def read_id(element: Element, path: str = "id") -> str:
    """Return the first id at a path as one text; empty if there is none."""
    return f"{read_attribute(element, path, 'root')} {read_attribute(element, path, 'extension')}".strip().lower()


def is_negated(element: Element) -> bool:
    """Tell whether an entry says that something is not so."""
    return any(element.get(name, "").strip().lower() in ("true", "1") for name in ("negationInd", "valueNegationInd"))


def preserve_sensitive_topics(text: str, narrative: Element) -> str:
    """Return a text that was copied from a narrative, with that narrative's words if the text has lost a topic.

    An allergy is released by its own labels. Two adjacent elements read as "AbacavirHIV", which would get none.
    """
    if not len(narrative) or (words := " ".join(" ".join(narrative.itertext()).split())) in text:
        return text
    topics = find_sensitive_topics(words, ())
    return f"{text} ({words})" if topics and topics - find_sensitive_topics(text, ()) else text


class CdaValueReader:
    """Reads the values of one document."""

    def __init__(self, document: Element) -> None:
        """Index the narrative. An ID that is used twice refers to nothing. Struck-out text is removed."""
        for each in document.findall(".//content[@revised='delete']"):
            each.text = ""
            each[:] = []
        for each in document.findall(".//*[@displayName]"):
            if _PRINTED_OBJECT.fullmatch(each.attrib["displayName"]):
                del each.attrib["displayName"]
        self._targets: dict[str, Element | None] = {}
        for each in [each for each in document.iter() if each.get("ID")]:
            self._targets[each.attrib["ID"]] = None if each.attrib["ID"] in self._targets else each
        self._headings = {
            row: names for table in document.iter("table") for row, names in find_rows_with_headings(table)
        }
        fitting = (names for row, names in self._headings.items() if len(names) == len(row))
        self._column_names = {tuple(each) for each in fitting}
        self._rendered: dict[str, str] = {}
        self._characters_left = COPIED_CHARACTERS_MAX

    def read_text(self, element: Element | None) -> str:
        """Return an element's own text, or the part of the narrative that it refers to."""
        if element is None:
            return ""
        name = read_attribute(element, "reference", "value").removeprefix("#")
        if name not in self._rendered:
            copied = self._render(target := self._targets.get(name))
            self._rendered[name] = preserve_sensitive_topics(copied, target) if copied and target is not None else ""
        text = preserve_sensitive_topics(render_text(element), element) or self._rendered[name]
        self._characters_left -= len(text)
        if self._characters_left < 0:
            raise UnconvertibleError("the entries refer to too much narrative")
        return text

    def _render(self, target: Element | None) -> str:
        if target is None or target.tag in ("text", "section"):
            return ""
        if target.tag in ("table", "tbody", "list") and len(target.findall(".//tr[td]") + target.findall("item")) > 1:
            return ""  # It is about other entries too.
        return self.render_passage(target)

    def headings_of(self, row: Element) -> list[str]:
        """Return the heading of each cell of a row; none if they do not fit."""
        headings = self._headings.get(row, [])
        return headings if len(headings) == len(row) else []

    def names_columns(self, row: Element) -> bool:
        """Tell whether a row has only the headings that ``render_passage`` repeats in other rows."""
        return row.find("td") is None and tuple(map(render_text, row)) in self._column_names

    def render_passage(self, target: Element) -> str:
        """Return a part of the narrative as one line."""
        if target.tag != "tr":
            return render_text(target)
        # A cell means nothing without its column: 10 units in the morning, or at night?
        cells = [*map(render_text, target)]
        if not (headings := self.headings_of(target)):
            return " | ".join(cells)
        return "; ".join(
            f"{name:.100}: {cell}".removeprefix(": ") for name, cell in zip(headings, cells, strict=True) if cell
        )

    def read_column(self, heading: str) -> set[str]:
        """Return the texts under a heading in all tables."""
        rows = (zip(names, row, strict=False) for row, names in self._headings.items())
        return {render_text(cell) for row in rows for name, cell in row if name == heading}

    def read_concept(self, element: Element | None, name: Element | None = None) -> Json:
        """Return a CodeableConcept with all translations. ``name`` has the text if nothing else has."""
        if element is None:
            return drop_empty({"text": self.read_text(name)})
        stated = [
            each for each in (element, *element.findall("translation")) if each.get("codeSystem") != _NULL_FLAVORS
        ]
        codings = [
            build_coding(each.get("codeSystem", ""), read_attribute(each, ".", "code"), each.get("displayName", ""))
            for each in stated
        ]
        text = (
            read_attribute(element, ".", "displayName").lstrip("?")
            or self.read_text(element.find("originalText"))
            or next(filter(None, (each.get("displayName", "").strip().lstrip("?") for each in stated)), "")
            or self.read_text(name)
        )
        return drop_empty({"coding": codings, "text": text})

    def read_quantity(self, element: Element | None) -> Json:
        """Return a Quantity. A unit that UCUM lacks stands in a translation."""
        if element is None:
            return {}
        unit = element.get("unit", "").strip()
        other = element.find("translation")
        found = build_quantity(read_attribute(element, ".", "value"), "" if unit == "1" else unit)
        if other is None or found.get("unit"):
            return found
        unit = self.read_text(other.find("originalText")) or other.get("displayName", "") or other.get("code", "")
        return build_quantity(other.get("value") or read_attribute(element, ".", "value"), unit) or found

    def read_range(self, element: Element | None) -> Json:
        """Return the known ends of an interval. The unit may stand at the interval itself."""
        if element is None:
            return {}
        unit = "" if element.get("unit") == "1" else element.get("unit", "").strip()
        ends = ((name, self.read_quantity(element.find(name))) for name in ("low", "high"))
        return {name: found | {"unit": found["unit"] or unit} for name, found in ends if found}

    def read_value(self, value: Element) -> Json:
        """Return an Observation's ``value[x]``; empty if it is unknown.

        Raises:
            UnconvertibleError: it is a file, or has a structure that FHIR lacks.
        """
        kind = value.get(_XSI_TYPE, "").rpartition(":")[2]
        literal = read_attribute(value, ".", "value")
        if kind == "TS" and (time := parse_time(literal).value):
            return {"valueDateTime": time}
        if kind == "BL" and literal in ("true", "false"):
            return {"valueBoolean": literal == "true"}
        if kind in ("CD", "CE", "CO", "CV", "CS") and (concept := self.read_concept(value, value)):
            return {"valueCodeableConcept": concept}
        if kind == "IVL_TS" or value.get("representation") == "B64":
            raise UnconvertibleError("a result is a file or a period")
        if found := self._read_measurement(value):
            return found
        literal = literal or next((each.attrib["value"] for each in value.iterfind("translation[@value]")), "")
        unit = value.get("unit", "") if literal and value.get("unit") != "1" else ""
        if text := f"{literal} {unit}".strip() or self.read_text(value):
            return {"valueString": text}
        if any(read_attribute(each, ".", "value") for each in value if each.tag != "reference"):
            raise UnconvertibleError("a result has a value of an unknown form")
        return drop_empty({"valueCodeableConcept": self.read_concept(value)})

    def _read_measurement(self, value: Element) -> Json:
        if quantity := self.read_quantity(value) or self.read_quantity(value.find("center")):
            return {"valueQuantity": quantity}
        ratio = {name: self.read_quantity(value.find(name)) for name in ("numerator", "denominator")}
        if all(ratio.values()):
            return {"valueRatio": ratio}
        ends = self.read_range(value)
        # C-CDA writes "less than 5" as the interval from 0 to 5.
        if len(ends) == 2 and ends["low"]["value"]:
            if not is_valid_range(ends):
                raise UnconvertibleError("the ends of a result's range do not fit each other")
            return {"valueRange": ends}
        side, sign = ("high", "<") if "high" in ends else ("low", ">")
        comparator = sign if read_attribute(value, side, "inclusive") == "false" else f"{sign}="
        return ends and {"valueQuantity": ends[side] | {"comparator": comparator}}


def find_rows_with_headings(table: Element) -> list[tuple[Element, list[str]]]:
    """Return a table's rows of data, each with the headings above it. Rows with joined cells are left out."""
    rows = [*table.iterfind("*/tr"), *table.findall("tr")]
    headings = list[str]()
    found = []
    for row in rows:
        if any(cell.get("colspan", "1") != "1" for cell in row):
            continue
        if row.find("td") is None:
            headings = [*map(render_text, row)]
        else:
            found.append((row, headings))
    return found
