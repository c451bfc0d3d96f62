"""Converts a FHIR R4 resource from XML to its JSON form, with the lists, numbers and booleans that R4 defines."""

import re
from contextlib import suppress
from decimal import Decimal
from typing import Any
from xml.etree import ElementTree as ET

from node.formats.fhir.elements import element_type
from node.formats.fhir.file_formats import is_markup
from node.formats.xml_tree import local_name, parse_xml

_FHIR = "{http://hl7.org/fhir}"
_XHTML = "http://www.w3.org/1999/xhtml"
_INTEGERS = frozenset({"integer", "positiveInt", "unsignedInt"})
_DECIMAL = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]{1,4})?")

Json = dict[str, Any]


def json_of_xml(content: bytes) -> Json | None:
    """Return FHIR in XML as JSON has it; None for any other content. Decimals keep their digits."""
    if not is_markup(content):
        return None
    try:
        root = parse_xml(content)
    except ValueError:
        return None
    return _resource(root) if root.tag.startswith(_FHIR) else None


def _resource(element: ET.Element) -> Json:
    return {"resourceType": local_name(element)} | _fields(element, local_name(element))


def _fields(element: ET.Element, kind: str) -> Json:
    found: Json = {name: value for name, value in element.attrib.items() if name in ("id", "url")}
    children = dict[str, list[ET.Element]]()
    for child in element:
        children.setdefault(local_name(child), []).append(child)
    for name, same in children.items():
        # Elements that R4 lacks, or that it does not let repeat, are kept as they are: nothing may be lost.
        inner, is_list = element_type(kind, name) or ("", False)
        is_primitive = inner[:1].islower() if inner else any("value" in each.attrib for each in same)
        forms = {name: [_value(each, inner, is_primitive=is_primitive) for each in same]}
        if is_primitive and name != "div":
            forms[f"_{name}"] = [_fields(each, "Extension") or None for each in same]
        for key, values in forms.items():
            if any(each is not None for each in values):
                found[key] = values if is_list or len(values) > 1 else values[0]
    return found


def _value(element: ET.Element, kind: str, *, is_primitive: bool) -> Any:
    if local_name(element) == "div":
        return _narrative(element)
    if is_primitive:
        return _primitive(element.attrib["value"], kind) if "value" in element.attrib else None
    return _resource(element[0]) if kind == "Resource" and len(element) else _fields(element, kind)


def _primitive(text: str, kind: str) -> Any:
    if kind == "boolean":
        return {"true": True, "false": False}.get(text, text)
    if kind in _INTEGERS:
        with suppress(ValueError):  # A wrong number stays text.
            return int(text)
    return Decimal(text) if kind == "decimal" and _DECIMAL.fullmatch(text) else text


def _narrative(div: ET.Element) -> str:
    for each in div.iter():
        each.tag = local_name(each)
        each.attrib = {"{" + name if "}" in name else name: value for name, value in each.items()}
    div.tail = None
    div.set("xmlns", _XHTML)
    return ET.tostring(div, encoding="unicode")
