"""What a patient summary contains. The pages' chart, ``$summary`` and the EHR's default searches are derived from it.

The browser decrypts, so it must summarise by itself. ``scripts/docs`` copies these tables for it, and both
implementations pass the vectors in ``tests/cases/current_facts.json``.
"""

from typing import Literal, NamedTuple


class SummaryType(NamedTuple):
    """A FHIR type in the summary.

    Attributes:
        copy: how it is copied from an EHR by default. Readers count on an ``expected`` type in every chart.
            Of a type with ``directives``, only advance directives and orders not to do something are copied.
        is_in_ips: ``$summary`` has it, and not only the pages.
    """

    name: str
    section: str
    copy: Literal["expected", "optional", "directives", "never"]
    is_in_ips: bool = True


TYPES = (
    SummaryType("AllergyIntolerance", "allergies", "expected"),
    SummaryType("MedicationRequest", "medicines", "expected"),
    SummaryType("MedicationStatement", "medicines", "expected"),
    SummaryType("Condition", "problems", "expected"),
    SummaryType("Encounter", "stays", "expected"),
    SummaryType("DiagnosticReport", "results", "expected"),
    SummaryType("Observation", "results", "expected"),
    SummaryType("Immunization", "immunisations", "expected"),
    SummaryType("Procedure", "procedures", "expected"),
    SummaryType("Device", "devices", "expected"),
    SummaryType("DocumentReference", "notes", "expected", is_in_ips=False),
    SummaryType("MedicationAdministration", "medicines", "expected", is_in_ips=False),
    SummaryType("Flag", "alerts", "optional"),
    SummaryType("ServiceRequest", "alerts", "directives"),
    SummaryType("Consent", "alerts", "directives"),
    SummaryType("DeviceUseStatement", "devices", "optional"),
    SummaryType("CarePlan", "plans", "optional"),
    SummaryType("MedicationDispense", "medicines", "never", is_in_ips=False),
    SummaryType("DetectedIssue", "alerts", "never", is_in_ips=False),
    SummaryType("AdverseEvent", "alerts", "never", is_in_ips=False),
    SummaryType("Composition", "notes", "never", is_in_ips=False),
    SummaryType("ClinicalImpression", "notes", "never", is_in_ips=False),
)
"""In the order in which a chart is copied."""

SECTION_CATEGORIES = {
    "stays": ("note",),
    "alerts": ("document",),
    "allergies": ("allergy", "genetics"),
    "medicines": ("medication", "genetics"),
    "problems": ("condition", "genetics"),
    "results": ("laboratory", "vital-signs", "imaging", "genetics"),
    "devices": ("device",),
    "procedures": ("procedure",),
    "immunisations": ("immunization",),
    "notes": ("note", "document"),
}
"""The ledger's categories of a section's records, the usual one first. Any record that names a gene is genetics."""
LIST_SECTIONS = ("allergies", "medicines", "problems")
"""These appear even if they are empty, as the International Patient Summary requires, and have senders' narratives."""

STAY_CLASSES = {each: each for each in ("IMP", "ACUTE", "NONAC", "EMER", "OBSENC", "SS")}
STAY_CLASSES |= {"I": "IMP", "INPATIENT": "IMP", "STATIONÄR": "IMP", "E": "EMER", "EMERGENCY": "EMER"}
"""HL7's class of an Encounter that is a stay, by the code or name that a system may write, in upper case."""
ONGOING_STAY_STATUSES = ("in-progress", "arrived", "triaged", "onleave")
DISPOSITION_CODE = "55128-3"
"""LOINC's code of the Observation that says where a patient went after a stay."""
DISPOSITION_SYSTEMS = (
    "http://terminology.hl7.org/CodeSystem/discharge-disposition",
    "http://hl7.org/fhir/discharge-disposition",
)
DISPOSITION_NAMES = {
    "home": "home",
    "alt-home": "another home",
    "other-hcf": "another healthcare facility",
    "hosp": "hospice",
    "long": "long-term care",
    "aadvice": "left against medical advice",
    "exp": "died",
    "psy": "psychiatric hospital",
    "rehab": "rehabilitation facility",
    "snf": "skilled nursing facility",
    "oth": "other",
}
"""What the codes of these systems mean."""
STOPPED_STATUSES = ("stopped", "cancelled", "not-taken", "declined", "not-done")
PLANNED_STATUSES = ("draft", "intended", "preparation")
PROPOSED_INTENTS = ("proposal", "plan", "option")
WARD_ORDER_DAYS = 30
"""A ward order whose stay is unknown counts as current for so long."""
SINGLE_DOSE_DAYS = 7
"""A single dose counts as current for so long after it was due. It may be given late."""
SINGLE_DOSE_NAMES = (
    *("once", "once only", "one time", "one-time", "onetime", "one time only", "single dose"),
    *("x1", "einmalig"),
)
"""The codes and names of a schedule with one dose, in lower case. Not ``1x``, which also means once a day."""
OPEN_ENDED_PATTERN = (
    r"\b(prn|needed|required|necessary|if|in case|bei|auto-?injector"
    r"|repeat\w*|then|every|twice|(a|per|each) (day|night|week|month|year)|days|weeks|months|morning|evening|bedtime"
    r"|(dai|night|week|month|quarter|year|annual)ly|[btq]id|bd|od|tds|q ?\d+ ?[hdwm]\w*|q(d|ds|day|od|am|pm|hs|week)"
    r"|\d-\d-\d|alle|jede[nr]?|pro|tgl|(täg|wöchent|monat|jähr)lich|morgens|abends"
    r"|depot?|implant|intrauterine|long.acting|(extended|prolonged).release|(un)?decanoate|palmitate)\b"
)
"""With such a word, a single dose may be kept ready, as for anaphylaxis, be repeated, or act for months."""

CHART_TYPES = tuple(each.name for each in TYPES if each.copy == "expected")
"""The types that readers expect in every chart. Another type that is not copied is a gap only in a search for it."""
EHR_SEARCHES = tuple(
    f"{each.name}?directives" if each.copy == "directives" else each.name for each in TYPES if each.copy != "never"
)
"""The default of ``source.searches``."""
