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
export const SINGLE_DOSE_DAYS = 7;
export const SINGLE_DOSE_NAMES = ["once", "once only", "one time", "one-time", "onetime", "one time only", "single dose", "x1", "einmalig"];
export const OPEN_ENDED_PATTERN = "\\b(prn|needed|required|necessary|if|in case|bei|auto-?injector|repeat\\w*|then|every|twice|(a|per|each) (day|night|week|month|year)|days|weeks|months|morning|evening|bedtime|(dai|night|week|month|quarter|year|annual)ly|[btq]id|bd|od|tds|q ?\\d+ ?[hdwm]\\w*|q(d|ds|day|od|am|pm|hs|week)|\\d-\\d-\\d|alle|jede[nr]?|pro|tgl|(t\u00e4g|w\u00f6chent|monat|j\u00e4hr)lich|morgens|abends|depot?|implant|intrauterine|long.acting|(extended|prolonged).release|(un)?decanoate|palmitate)\\b";
export const DISPOSITION_CODE = "55128-3";
export const DISPOSITION_SYSTEMS = ["http://terminology.hl7.org/CodeSystem/discharge-disposition", "http://hl7.org/fhir/discharge-disposition"];
