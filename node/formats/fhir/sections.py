"""The sections of clinical documents. Classification, conversion, searches and the chart all use this one list."""

import re
from collections.abc import Iterable
from typing import NamedTuple


class SectionType(NamedTuple):
    """A kind of section.

    Attributes:
        codes: its LOINC codes.
        category: the record category that it gives its document; empty if it gives none.
        types: the FHIR types of the facts that it holds.
        title: a pattern for the title of a section without a known code; empty if titles are not used.
    """

    codes: tuple[str, ...]
    category: str
    types: tuple[str, ...]
    title: str


def _section(codes: str, category: str, types: str, title: str = "") -> SectionType:
    return SectionType(tuple(codes.split()), category, tuple(types.split()), title)


FAMILY_HISTORY = _section("10157-6", "condition", "FamilyMemberHistory", "famil")
ALLERGIES = _section(
    "48765-2 10155-0 11382-9", "allergy", "AllergyIntolerance", "allerg|alerg|intoleran|unvertr|adverse"
)
MEDICINES = _section(
    "10160-0 10183-2 75311-1 29549-3 42346-7 57828-6 19009-0",
    "medication",
    "MedicationAdministration MedicationRequest MedicationStatement",
    "m[eé]di[ck]a(?!l)|medicin|arznei|prescri",
)
PROBLEMS = _section(
    "11450-4 11348-0 11535-2 29548-5 46241-6 42347-5 78375-3 10219-4 10218-6 59769-0 29308-4 57852-6",
    "condition",
    "Condition",
    r"probl[eè]m|diagnos[ei]s?\b|diagnosen|medical history",
)
HEALTH_CONCERNS = _section("75310-3", "condition", "Condition")
RESULTS = _section("30954-2 11502-2 26436-6", "laboratory", "DiagnosticReport Observation", "result|labor|befund")
VITAL_SIGNS = _section("8716-3", "vital-signs", "Observation", "vital")
SOCIAL_HISTORY = _section("29762-2", "note", "Observation")
ASSESSED_STATUS = _section("47420-5 10190-7 61144-2", "note", "Observation")
IMMUNIZATIONS = _section("11369-6", "immunization", "Immunization", "immuni[sz]|vaccin|impf")
PROCEDURES = _section("47519-4 10167-5 10223-6", "procedure", "Procedure", "pro[cz]edur|operation|surger")
EQUIPMENT = _section("46264-8", "device", "Device DeviceUseStatement")
ENCOUNTERS = _section("46240-8", "note", "Encounter Condition", "encounter")

SECTIONS = (
    *(FAMILY_HISTORY, ALLERGIES, MEDICINES, PROBLEMS, HEALTH_CONCERNS, RESULTS, VITAL_SIGNS, SOCIAL_HISTORY),
    *(ASSESSED_STATUS, IMMUNIZATIONS, PROCEDURES, EQUIPMENT, ENCOUNTERS),
    _section("18776-5 51847-2 42349-1", "", "CarePlan ServiceRequest"),
    _section("61146-7", "", "Goal"),
    _section("85847-2", "", "CareTeam", "care team"),
    _section("48768-6", "", "Coverage"),
    _section("42348-3", "", "Consent"),
    # Instructions, privacy markings and the document's purpose.
    _section("69730-0 8653-8 57017-6 48764-5", "", ""),
)
SECTION_BY_CODE = {code: section for section in SECTIONS for code in section.codes}


def match_section_types(codes: Iterable[object], title: str) -> list[SectionType]:
    """Return what a section is by its codes, or else what it may be by its title."""
    by_code = [SECTION_BY_CODE[code] for code in map(str, codes) if code in SECTION_BY_CODE]
    return by_code or [each for each in SECTIONS if each.title and re.search(each.title, title, re.IGNORECASE)]
