"""Says what the code of a document's type stands for: in HL7's table 0270, or in LOINC.

Labels and categories are found by words, but senders often give a type only as a code. So a code must count as its
name does, in the message and in the letter that is converted from it.

* Table 0270 is a site's to change. A code with its own text and without a coding system may be a local one, such as
  ``DI^Discharge instructions``, so only the text counts.
* An unknown code gives no label, and its letter stays readable. The EHR's status counts it.

Example: ``PC`` in TXA-2 is a psychiatric consultation, and so has the label ``PSY``.
"""

import json
from pathlib import Path
from typing import NamedTuple

HL7_DOCUMENT_TYPES = "http://terminology.hl7.org/CodeSystem/v2-0270"
_NAMES_OF_TABLE = {"HL70270", "0270", "2.16.840.1.113883.12.270", "2.16.840.1.113883.18.163"}
_URIS_OF_TABLE = {HL7_DOCUMENT_TYPES, "http://hl7.org/fhir/v2/0270"}


class DocumentType(NamedTuple):
    """A type of table 0270. The usual notes also have the LOINC code by which clients search for them."""

    name: str
    loinc: str = ""


_TABLE_0270 = {
    "AR": DocumentType("Autopsy report"),
    "CD": DocumentType("Cardiodiagnostics"),
    "CN": DocumentType("Consultation", "11488-4"),
    "DI": DocumentType("Diagnostic imaging"),
    "DS": DocumentType("Discharge summary", "18842-5"),
    "ED": DocumentType("Emergency department report"),
    "HP": DocumentType("History and physical examination", "34117-2"),
    "OP": DocumentType("Operative report", "11504-8"),
    "PC": DocumentType("Psychiatric consultation"),
    "PH": DocumentType("Psychiatric history and physical examination"),
    "PN": DocumentType("Procedure note"),  # No search finds it as one: many senders mean a progress note.
    "PR": DocumentType("Progress note", "11506-3"),
    "SP": DocumentType("Surgical pathology"),
    "TS": DocumentType("Transfer summary", "18761-7"),
}

_LOINC_TYPES = json.loads((Path(__file__).with_name("analysis") / "loinc_types.json").read_bytes())


def _read_loinc_codes(part: str) -> dict[str, str]:
    return {code: name for name, lines in _LOINC_TYPES[part].items() for line in lines for code in line.split()}


LOINC_CATEGORIES = _read_loinc_codes("reports")
"""The category of each LOINC report whose FHIR type does not tell it. See ``make_loinc_types.py``."""
LOINC_TOPICS = _read_loinc_codes("topics")
"""The labels that the name of a LOINC document type gives, separated by spaces."""
_OTHER_LOINC_CODES = frozenset(code for line in _LOINC_TYPES["others"] for code in line.split())


def find_hl7_document_type(code: str, system: str) -> DocumentType | None:
    """Return the type that a code in TXA-2 has in table 0270, unless the field names another coding system."""
    return _TABLE_0270.get(code.upper()) if system.upper() in ("", *_NAMES_OF_TABLE) else None


def build_standard_coding(code: str, text: str, system: str) -> dict[str, str]:
    """Return TXA-2 as a Coding of table 0270; empty if it is none, or may be a local code."""
    may_be_local = not system and text.upper() not in ("", code.upper())
    if may_be_local or not find_hl7_document_type(code, system):
        return {}
    return {"system": HL7_DOCUMENT_TYPES, "code": code.upper()}


def name_of_coding(system: object, code: object) -> str:
    """Return the name of a Coding of table 0270; empty for any other."""
    found = _TABLE_0270.get(code) if isinstance(code, str) and str(system) in _URIS_OF_TABLE else None
    return found.name if found else ""


def is_known_document_type(code: str, text: str, system: str) -> bool:
    """Tell whether TXA-2 says what a letter is about: in words, or by a code of these tables."""
    is_loinc = code in LOINC_CATEGORIES or code in LOINC_TOPICS or code in _OTHER_LOINC_CODES
    # Without components, a sender may have put a name in place of the code.
    has_words = text.upper() not in ("", code.upper()) or " " in code
    return has_words or is_loinc or find_hl7_document_type(code, system) is not None
