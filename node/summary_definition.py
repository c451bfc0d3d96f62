"""What a patient summary contains. The pages' chart, ``$summary`` and the EHR's default searches are derived from it.

The browser decrypts, so it must summarise by itself. ``scripts/docs`` copies these tables for it, so each pattern
must mean the same in JavaScript. ``tests/node/formats/test_both_summaries.py`` compares the two implementations.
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

# Inpatient, acute and non-acute inpatient, emergency, observation, and short stay.
STAY_CLASSES = {each: each for each in ("IMP", "ACUTE", "NONAC", "EMER", "OBSENC", "SS")}
STAY_CLASSES |= {"I": "IMP", "INPATIENT": "IMP", "STATIONÄR": "IMP", "E": "EMER", "EMERGENCY": "EMER"}
"""HL7's class of an Encounter that is a stay, by the code or name that a system may write, in upper case."""
ONGOING_STAY_STATUSES = ("in-progress", "arrived", "triaged", "onleave")
VISIT_CANCELLATION_NOTES = {"cancelled": "Visit cancelled.", "deleted": "Visit deleted by the sender."}
"""The note of a derived record, by the code of its extension ``visit-cancelled``."""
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
DAYS_PER_UNIT = {"d": 1, "day": 1, "days": 1, "w": 7, "wk": 7, "week": 7, "weeks": 7}
# A row of repeated prescriptions names so many of its orders.
ORDERS_NAMED_MAX = 5
WARD_ORDER_DAYS = 30
"""A ward order whose stay is unknown counts as current for so long."""
SINGLE_DOSE_NAMES = (
    *("once", "once only", "one time", "one-time", "onetime", "one time only", "single dose"),
    *("x1", "einmalig"),
)
"""The codes and names of a schedule with one dose, in lower case. Not ``1x``, which also means once a day."""
WRITTEN_DOSE_PATTERN = (
    r"^(?:take )?(0\.[0-9]+|[0-9]+(?:\.[0-9][0-9]?)?) ?(mg|g|mcg|ug|ml|units?|tab|tablets?|cap|capsules?)[;,]? (.+)$"
)
"""An instruction in lower case that begins with a dose: its number, its unit, and the rest. ``1.000`` is ambiguous."""
DAILY_FREQUENCIES = {
    **dict.fromkeys(("daily", "once daily", "once a day", "every 24 hours"), 1),
    **dict.fromkeys(("twice daily", "twice a day", "2 times daily", "2 times a day", "every 12 hours"), 2),
    **dict.fromkeys(("three times daily", "three times a day", "3 times daily", "3 times a day", "every 8 hours"), 3),
    **dict.fromkeys(("four times daily", "four times a day", "4 times daily", "4 times a day", "every 6 hours"), 4),
}
"""Schedules in words, and their doses a day. They serve only to compare instructions."""
# A medicine's name is compared without a last word of these.
SALTS = (
    *("hydrochloride", "hcl", "sodium", "potassium", "calcium", "sulfate", "maleate", "tartrate", "succinate"),
    *("besylate", "mesylate", "fumarate", "citrate", "acetate", "phosphate"),
)
APPLICATION_SITES = {
    "skin": "cream|creme|ointment|salbe|topical|lotion|transdermal",
    "eye": r"ophthalmic|\beye|augen",
    "nose": "nasal|nasen",
    "lung": "inhal",
    "ear": r"\botic|ohren",
}
"""A substance that is used at two of these sites is not taken twice."""
PRODUCT_FAMILIES = (
    *("insulin", "vitamin", "vitamine", "sodium", "natrium", "potassium", "kalium", "calcium", "magnesium"),
    *("acid", "acide", "human", "product", "oral", "unknown", "other"),
)
"""Many unrelated products begin with one of these."""

GENERAL_CODE_PATTERN = (
    "^(UNK|OTH|NI|NA|NAV|ASKU|NASK|UNC|MSK|unknown|other|unsupported|not-applicable|as-text|416098002|414285001"
    "|419199007|419511003|418038007|420134006|105590001|261665006|74964007|1964[0-9]1000000[0-9]{3}|8716-3|19146-0)$"
)
"""These say that something has no code, or only of which kind it is: "drug allergy", "vital signs"."""
NO_NAME_PATTERN = r"^(unknown|unk|others?|unspecified|not specified|n/?a|free text|unbekannt|sonstiges?|andere|)$"
"""What senders write in place of a name, in lower case."""
NAMED_BY = {
    **dict.fromkeys(
        ("AllergyIntolerance", "Condition", "DiagnosticReport", "Flag", "Observation", "Procedure"), "code"
    ),
    **dict.fromkeys(("MedicationAdministration", "MedicationDispense"), "medicationCodeableConcept"),
    **dict.fromkeys(("MedicationRequest", "MedicationStatement"), "medicationCodeableConcept"),
    "Immunization": "vaccineCode",
    "Device": "type",
}
"""The element that says what an entry is about."""
NARRATIVE_NAME_MAX = 80
"""A narrative of up to so many characters names an entry that has no other name. A longer one is a remark."""
SEMANTIC_TAGS = (
    *("disorder", "finding", "situation", "person", "procedure", "regime/therapy", "event", "substance", "organism"),
    *("product", "physical object", "qualifier value", "medicinal product", "clinical drug", "occupation"),
    "social concept",
)
"""SNOMED CT writes the kind of a concept behind its name: "Migraine (disorder)"."""
DENIAL_CODES = (
    *("716186003", "160244002", "409137002", "428607008", "429625007", "428197003", "716184000", "1003774007"),
    *("787481004", "160245001", "no-known-allergies", "no-known-medication-allergies", "no-known-food-allergies"),
    *("no-known-environmental-allergies", "no-known-medications", "no-known-problems"),
)
"""The codes for "none known" in SNOMED CT and in the International Patient Summary."""
DENIAL_PATTERN = (
    r"^(n\.?k\.?([def]\.?)?a|none( known)?|nil known"
    r"|(no known|(patient )?denies) (\w+ ){0,3}allerg(y|ies)( or intolerances?)?"
    r"( \((nk[def]?a|(other|all|any)( types?)?|drugs?|medications?|food|environmental)\))?"
    r"|no (known |current |active )*(allerg(y|ies)|medications|problems)( known)?"
    r"|keine( bekannten?)?( \w*allergien?)?( bekannt)?)\.?$"
)
# These say that nothing is known about allergies. That is neither an allergy nor a denial.
NOT_ASKED_CODES = ("no-allergy-info", "1631000175102")
ALLERGY_NAME_PATTERN = (
    r"allerg(y|ies|ien?)\b|allergic (to|reaction)|anaphyla|hypersensitivity|überempfindlich|unverträglich"
)
ALLERGY_CODE_PATTERN = r"^(Z88|Z91\.?0|T78\.?[0-24]|T88\.?6)"
"""In ICD-10: an allergy in the history, and anaphylaxis."""
PREGNANCY_CODE_PATTERN = "^(77386006|72892002|47200007|LA15173-0|Z3[34A]|O09)"
# These are removed before two allergies are compared, so that "allergy to latex" is "latex".
ALLERGEN_AFFIXES = (
    "^(allergy|intolerance|hypersensitivity|allergic reaction) (to|caused by) |^allergie gegen "
    "|[ -]?(allergy|allergie|intolerance|hypersensitivity)$"
)
NO_FINDING_PATTERN = (
    r"^((culture|results?) )?(pending|in progress|to follow|no growth)"
    r"( (so far|to date|yet|(at|after) [0-9]+ \w+))?\.?$"
)
"""Any other preliminary text may name a germ that the final message does not repeat."""
LOCAL_TIME_NOTE = r"^At (\d\d:\d\d)[:\d]*; the sender gave no time zone\.$"
"""FHIR has no time without a zone, so stored records have it in this note, which is no clinical remark."""
REPORT_DAY_NOTE = r"^(The \w+ was reported on [0-9-]+|Reported on [0-9-]+; the sender gave no other date\.)$"
"""The notes by which conversion dates an order or its stop. They are no reason for that stop."""

MODIFIERS = (
    *("implicitRules", "focus", "isSubpotent"),
    *("notGiven", "notDone", "notPerformed", "wasNotGiven", "wasNotTaken", "taken"),
)
"""Elements that may change what a resource means, and for which no summary has a rule.

With ``focus``, a result is about somebody else, such as a fetus. The last six are negations of FHIR before R4.
"""
HARMLESS_MODIFIER_VALUES = (False, "false", "y")
"""With these values, such an element negates nothing. ``y`` is the "yes" of ``taken``."""
COMPARATORS = ("<", "<=", ">=", ">")
KNOWN_INTENTS = (*PROPOSED_INTENTS, "order", "original-order", "reflex-order", "filler-order", "instance-order")
KNOWN_STATUSES = (
    *("active", "recurrence", "relapse", "inactive", "remission", "resolved", "completed", "finished", "on-hold"),
    *("confirmed", "unconfirmed", "provisional", "differential", "refuted", "entered-in-error", "do-not-perform"),
    *("planned", "in-progress", "registered", "preliminary", "partial", "final", "amended", "corrected", "appended"),
    *("current", "superseded", "available", "unknown", *STOPPED_STATUSES, *PLANNED_STATUSES),
)
TYPES_WITH_KNOWN_STATUSES = (
    *("AllergyIntolerance", "Condition", "Observation", "DiagnosticReport", "Procedure", "Immunization"),
    *("MedicationRequest", "MedicationStatement", "MedicationDispense", "MedicationAdministration"),
)
"""In these, any other status or intent is an unknown modifier too."""
MODIFIER_TEXT_MAX = 80

CHART_TYPES = tuple(each.name for each in TYPES if each.copy == "expected")
"""The types that readers expect in every chart. Another type that is not copied is a gap only in a search for it."""
EHR_SEARCHES = tuple(
    f"{each.name}?directives" if each.copy == "directives" else each.name for each in TYPES if each.copy != "never"
)
"""The default of ``source.searches``."""
