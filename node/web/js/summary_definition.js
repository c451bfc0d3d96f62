// Written by scripts/docs from node/summary_definition.py; change it there.
/** @type {Record<string, { categories: string[], types: string[] }>} */
export const SECTIONS = {
  stays: {"categories": ["note"], "types": ["Encounter"]},
  alerts: {"categories": ["document"], "types": ["Flag", "ServiceRequest", "Consent", "DetectedIssue", "AdverseEvent"]},
  allergies: {"categories": ["allergy", "genetics"], "types": ["AllergyIntolerance"]},
  medicines: {"categories": ["medication", "genetics"], "types": ["MedicationRequest", "MedicationStatement", "MedicationAdministration", "MedicationDispense"]},
  problems: {"categories": ["condition", "genetics"], "types": ["Condition"]},
  results: {"categories": ["laboratory", "vital-signs", "imaging", "genetics"], "types": ["DiagnosticReport", "Observation"]},
  devices: {"categories": ["device"], "types": ["Device", "DeviceUseStatement"]},
  procedures: {"categories": ["procedure"], "types": ["Procedure"]},
  immunisations: {"categories": ["immunization"], "types": ["Immunization"]},
  notes: {"categories": ["note", "document"], "types": ["DocumentReference", "Composition", "ClinicalImpression"]},
};
export const LIST_SECTIONS = ["allergies", "medicines", "problems"];
export const STAY_CLASSES = {"IMP": "IMP", "ACUTE": "ACUTE", "NONAC": "NONAC", "EMER": "EMER", "OBSENC": "OBSENC", "SS": "SS", "I": "IMP", "INPATIENT": "IMP", "STATION\u00c4R": "IMP", "E": "EMER", "EMERGENCY": "EMER"};
export const ONGOING_STAY_STATUSES = ["in-progress", "arrived", "triaged", "onleave"];
export const STOPPED_STATUSES = ["stopped", "cancelled", "not-taken", "declined", "not-done"];
export const PLANNED_STATUSES = ["draft", "intended", "preparation"];
export const PROPOSED_INTENTS = ["proposal", "plan", "option"];
export const WARD_ORDER_DAYS = 30;
export const SINGLE_DOSE_NAMES = ["once", "once only", "one time", "one-time", "onetime", "one time only", "single dose", "x1", "einmalig"];
export const SALTS = ["hydrochloride", "hcl", "sodium", "potassium", "calcium", "sulfate", "maleate", "tartrate", "succinate", "besylate", "mesylate", "fumarate", "citrate", "acetate", "phosphate"];
export const APPLICATION_SITES = {"skin": "cream|creme|ointment|salbe|topical|lotion|transdermal", "eye": "ophthalmic|\\beye|augen", "nose": "nasal|nasen", "lung": "inhal", "ear": "\\botic|ohren"};
export const PRODUCT_FAMILIES = ["insulin", "vitamin", "vitamine", "sodium", "natrium", "potassium", "kalium", "calcium", "magnesium", "acid", "acide", "human", "product", "oral", "unknown", "other"];
export const GENERAL_CODE_PATTERN = "^(UNK|OTH|NI|NA|NAV|ASKU|NASK|UNC|MSK|unknown|other|unsupported|not-applicable|as-text|416098002|414285001|419199007|419511003|418038007|420134006|105590001|261665006|74964007|1964[0-9]1000000[0-9]{3}|8716-3|19146-0)$";
export const SEMANTIC_TAGS = ["disorder", "finding", "situation", "person", "procedure", "regime/therapy", "event", "substance", "organism", "product", "physical object", "qualifier value", "medicinal product", "clinical drug", "occupation", "social concept"];
export const DENIAL_CODES = ["716186003", "160244002", "409137002", "428607008", "429625007", "428197003", "716184000", "1003774007", "787481004", "160245001", "no-known-allergies", "no-known-medication-allergies", "no-known-food-allergies", "no-known-environmental-allergies", "no-known-medications", "no-known-problems"];
export const DENIAL_PATTERN = "^(n\\.?k\\.?([def]\\.?)?a|none( known)?|nil known|(no known|(patient )?denies) (\\w+ ){0,3}allerg(y|ies)( or intolerances?)?( \\((nk[def]?a|(other|all|any)( types?)?|drugs?|medications?|food|environmental)\\))?|no (known |current |active )*(allerg(y|ies)|medications|problems)( known)?|keine( bekannten?)?( \\w*allergien?)?( bekannt)?)\\.?$";
export const NOT_ASKED_CODES = ["no-allergy-info", "1631000175102"];
export const ALLERGY_NAME_PATTERN = "allerg(y|ies|ien?)\\b|allergic (to|reaction)|anaphyla|hypersensitivity|\u00fcberempfindlich|unvertr\u00e4glich";
export const ALLERGY_CODE_PATTERN = "^(Z88|Z91\\.?0|T78\\.?[0-24]|T88\\.?6)";
export const ALLERGEN_AFFIXES = "^(allergy|intolerance|hypersensitivity|allergic reaction) (to|caused by) |^allergie gegen |[ -]?(allergy|allergie|intolerance|hypersensitivity)$";
export const NO_FINDING_PATTERN = "^((culture|results?) )?(pending|in progress|to follow|no growth)( (so far|to date|yet|(at|after) [0-9]+ \\w+))?\\.?$";
export const LOCAL_TIME_NOTE = "^At (\\d\\d:\\d\\d)[:\\d]*; the sender gave no time zone\\.$";
export const REPORT_DAY_NOTE = "^(The \\w+ was reported on [0-9-]+|Reported on [0-9-]+; the sender gave no other date\\.)$";
export const WRITTEN_DOSE_PATTERN = "^(?:take )?(0\\.[0-9]+|[0-9]+(?:\\.[0-9][0-9]?)?) ?(mg|g|mcg|ug|ml|units?|tab|tablets?|cap|capsules?)[;,]? (.+)$";
export const DAILY_FREQUENCIES = {"daily": 1, "once daily": 1, "once a day": 1, "every 24 hours": 1, "twice daily": 2, "twice a day": 2, "2 times daily": 2, "2 times a day": 2, "every 12 hours": 2, "three times daily": 3, "three times a day": 3, "3 times daily": 3, "3 times a day": 3, "every 8 hours": 3, "four times daily": 4, "four times a day": 4, "4 times daily": 4, "4 times a day": 4, "every 6 hours": 4};
export const DISPOSITION_CODE = "55128-3";
export const DISPOSITION_SYSTEMS = ["http://terminology.hl7.org/CodeSystem/discharge-disposition", "http://hl7.org/fhir/discharge-disposition"];
export const DAYS_PER_UNIT = {"d": 1, "day": 1, "days": 1, "w": 7, "wk": 7, "week": 7, "weeks": 7};
export const ORDERS_NAMED_MAX = 5;
export const VISIT_CANCELLATION_NOTES = {"cancelled": "Visit cancelled.", "deleted": "Visit deleted by the sender."};
export const PREGNANCY_CODE_PATTERN = "^(77386006|72892002|47200007|LA15173-0|Z3[34A]|O09)";
export const MODIFIERS = ["implicitRules", "focus", "isSubpotent", "notGiven", "notDone", "notPerformed", "wasNotGiven", "wasNotTaken", "taken"];
export const HARMLESS_MODIFIER_VALUES = [false, "false", "y"];
export const COMPARATORS = ["<", "<=", ">=", ">"];
export const KNOWN_INTENTS = ["proposal", "plan", "option", "order", "original-order", "reflex-order", "filler-order", "instance-order"];
export const KNOWN_STATUSES = ["active", "recurrence", "relapse", "inactive", "remission", "resolved", "completed", "finished", "on-hold", "confirmed", "unconfirmed", "provisional", "differential", "refuted", "entered-in-error", "do-not-perform", "planned", "in-progress", "registered", "preliminary", "partial", "final", "amended", "corrected", "appended", "current", "superseded", "available", "unknown", "stopped", "cancelled", "not-taken", "declined", "not-done", "draft", "intended", "preparation"];
export const TYPES_WITH_KNOWN_STATUSES = ["AllergyIntolerance", "Condition", "Observation", "DiagnosticReport", "Procedure", "Immunization", "MedicationRequest", "MedicationStatement", "MedicationDispense", "MedicationAdministration"];
export const MODIFIER_TEXT_MAX = 80;
export const NO_NAME_PATTERN = "^(unknown|unk|others?|unspecified|not specified|n/?a|free text|unbekannt|sonstiges?|andere|)$";
export const NAMED_BY = {"AllergyIntolerance": "code", "Condition": "code", "DiagnosticReport": "code", "Flag": "code", "Observation": "code", "Procedure": "code", "MedicationAdministration": "medicationCodeableConcept", "MedicationDispense": "medicationCodeableConcept", "MedicationRequest": "medicationCodeableConcept", "MedicationStatement": "medicationCodeableConcept", "Immunization": "vaccineCode", "Device": "type"};
export const NARRATIVE_NAME_MAX = 80;
