"""Maps the implants and equipment of a C-CDA document to FHIR Devices.

C-CDA calls a device a *product instance*. It takes part in a procedure or a supply. Its *UDI* is the text of its
barcode, which a *UDI organizer* may split into lot, serial number and more.

* In the section of medical equipment, each product instance is the patient's. Among her procedures, only one with a UDI
  is, because a colonoscope takes part in a procedure too.
* No Device is inactive, because that would fold a pacemaker away whose supply has ended. It is active only if its
  supply says so: a procedure does not tell whether its implant is still in place.
* A Device *quotes* the procedure of its entry, which it reveals.
"""

import re
from typing import NamedTuple
from xml.etree.ElementTree import Element

from node.formats.conversion.cda_entries import require_own_history, statements_in
from node.formats.conversion.cda_values import CdaValueReader, is_negated, read_attribute, read_id, read_time
from node.formats.conversion.datatypes import build_notes, concept_key, concept_name, drop_empty
from node.formats.conversion.facts import ClinicalFact, ClinicalFactStatus, Conversion, Json, UnconvertibleError
from node.formats.conversion.placeholders import is_placeholder, is_uncoded_placeholder

_UDI = "id[@root='2.16.840.1.113883.3.3719']"
_UDI_ORGANIZER = "74711-3"
_ANY_DEVICE = ("40388003", "49062001")
"""SNOMED CT's "implant" and "device", which senders negate for "no implants"."""
_GS1_FIELD = re.compile(r"\(([0-9]{2,4})\)([^(]*)")
# The elements of a Device, by GS1's application identifiers, and by the NCI's codes in a UDI organizer.
_GS1_FIELDS = {"01": "deviceIdentifier", "10": "lotNumber", "21": "serialNumber"}
_ORGANIZER_FIELDS = {
    "C101722": "deviceIdentifier",
    "C101672": "lotNumber",
    "C101671": "serialNumber",
    "C99285": "modelNumber",
    "C54131": "manufacturer",
    "C71898": "brand",
}
_REMOVAL = re.compile(r"remov|explant|extract|replace|revis", re.IGNORECASE)


class MappedDevice(NamedTuple):
    """A Device, the statement that names it, its UDI organizers, and the elements that it has converted."""

    fact: ClinicalFact
    statement: Element
    organizers: list[Element]
    converted: list[Element]


class CdaDeviceMapper:
    """Finds the Devices of one document, and adds their gaps to its conversion."""

    def __init__(self, values: CdaValueReader, found: Conversion) -> None:
        self._values = values
        self._found = found

    def map_section(self, section: Element, *, is_equipment: bool) -> list[MappedDevice]:
        """Return the devices of a section of equipment or of procedures."""
        devices = list[MappedDevice]()
        for entry in (each for each in section.iterfind("entry/*") if each.tag != "templateId"):
            for statement in [entry] if _find_products(entry) else statements_in(entry):
                products = [each for each in _find_products(statement) if is_equipment or _read_udi(each)]
                with self._found.gap_on_failure("Device"):
                    devices += self._map_statement(statement, entry, products) if products or is_equipment else ()
        return devices

    def _map_statement(self, statement: Element, entry: Element, products: list[Element]) -> list[MappedDevice]:
        require_own_history(statement, entry)
        codes = (read_attribute(each, "participantRole/playingDevice/code", "code") for each in products)
        is_any = products and all(each in ("", *_ANY_DEVICE) for each in codes) and not any(map(_read_udi, products))
        if is_negated(statement) and is_any:
            return []  # "No implants" is what an empty list says.
        if is_negated(statement) or read_attribute(statement, "statusCode", "code") in ("aborted", "cancelled"):
            raise UnconvertibleError("a device is negated or cancelled")
        if not products:
            raise UnconvertibleError("an entry names no device")
        return [self._map_product(statement, each, is_only=len(products) == 1) for each in products]

    def _map_product(self, statement: Element, product: Element, *, is_only: bool) -> MappedDevice:
        device = product.find("participantRole/playingDevice")
        assert device is not None, "it is a product"
        udi = _read_udi(product)
        kind = self._values.read_concept(device.find("code"))
        kind = {} if is_uncoded_placeholder(kind) else kind
        organizers = [
            each
            for each in statement.iterfind("entryRelationship/organizer")
            if read_attribute(each, "code", "code") == _UDI_ORGANIZER
            and (is_only or read_attribute(each, _UDI, "extension") == udi)
        ]
        fields = {_GS1_FIELDS[key]: text for key, text in _GS1_FIELD.findall(udi) if key in _GS1_FIELDS}
        stated = self._read_organizers(organizers)
        fields |= dict(stated.values())
        names = (fields.get("brand"), self._values.read_text(device.find("manufacturerModelName")))
        if not (kind or udi or any(names)):
            raise UnconvertibleError("a device has neither a name nor an identifier")
        status = read_attribute(statement, "statusCode", "code")
        maker = self._values.read_text(product.find("participantRole/scopingEntity/desc"))
        resource = {
            "resourceType": "Device",
            "udiCarrier": [{"deviceIdentifier": fields.get("deviceIdentifier"), "carrierHRF": udi}],
            "status": "active" if statement.tag == "supply" and status == "active" else "",
            "manufacturer": fields.get("manufacturer") or maker,
            **{name: fields.get(name) for name in ("lotNumber", "serialNumber", "modelNumber")},
            "deviceName": [{"name": each, "type": "model-name"} for each in names if each],
            "type": kind,
            "note": self._build_notes(statement),
        }
        key = (own_id, udi or concept_key(kind), read_time(statement).key) if (own_id := read_id(statement)) else ()
        stage = ClinicalFactStatus.WITHDRAWN if status == "nullified" else ClinicalFactStatus.STATED
        return MappedDevice(ClinicalFact(drop_empty(resource), key, stage), statement, organizers, [product, *stated])

    def _read_organizers(self, organizers: list[Element]) -> dict[Element, tuple[str, str]]:
        """Return the observations that fit an element of a Device, each with that element's name and its text."""
        found = dict[Element, tuple[str, str]]()
        for each in (one for organizer in organizers for one in organizer.iterfind("component/observation")):
            text = read_attribute(each, "value", "extension") or self._values.read_text(each.find("value"))
            if text and (name := _ORGANIZER_FIELDS.get(read_attribute(each, "code", "code"))):
                found[each] = (name, text)
        return found

    def _build_notes(self, statement: Element) -> list[Json]:
        """A Device has no element for its day and site."""
        day = read_time(statement, "effectiveTime", "effectiveTime/low", "time").value[:10]
        end = read_time(statement, "effectiveTime/high").value[:10]
        notes = [day and f"Date: {day}", f"Until: {end}" if end > day else ""]
        for site in statement.iterfind("targetSiteCode"):
            concepts = map(self._values.read_concept, (site, *site.iterfind("qualifier/value")))
            text = ", ".join(each["text"] for each in concepts if "text" in each)
            notes.append(text and f"Site: {text}")
        if _REMOVAL.search(concept_name(self._values.read_concept(statement.find("code")))):
            notes.append("Its procedure may have removed it.")
        return build_notes(notes)


def _find_products(statement: Element) -> list[Element]:
    return statement.findall("participant/participantRole/playingDevice/../..")


def _read_udi(product: Element) -> str:
    udi = read_attribute(product, f"participantRole/{_UDI}", "extension")
    return "" if is_placeholder(udi) else udi
