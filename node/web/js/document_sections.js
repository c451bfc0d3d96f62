// Written by scripts/docs from node/formats/fhir/sections.py; change it there.
/** @type {{ codes: string[], category: string, types: string[], title: string }[]} */
export const DOCUMENT_SECTIONS = [
  {"codes": ["10157-6"], "category": "condition", "types": ["FamilyMemberHistory"], "title": "famil"},
  {"codes": ["48765-2", "10155-0", "11382-9"], "category": "allergy", "types": ["AllergyIntolerance"], "title": "allerg|alerg|intoleran|unvertr|adverse"},
  {"codes": ["10160-0", "10183-2", "75311-1", "29549-3", "42346-7", "57828-6", "19009-0"], "category": "medication", "types": ["MedicationAdministration", "MedicationRequest", "MedicationStatement"], "title": "m[e\u00e9]di[ck]a(?!l)|medicin|arznei|prescri"},
  {"codes": ["11450-4", "11348-0", "11535-2", "29548-5", "46241-6", "42347-5", "78375-3", "10219-4", "10218-6", "59769-0", "29308-4", "57852-6"], "category": "condition", "types": ["Condition"], "title": "probl[e\u00e8]m|diagnos[ei]s?\\b|diagnosen|medical history"},
  {"codes": ["75310-3"], "category": "condition", "types": ["Condition"], "title": ""},
  {"codes": ["30954-2", "11502-2", "26436-6"], "category": "laboratory", "types": ["DiagnosticReport", "Observation"], "title": "result|labor|befund"},
  {"codes": ["8716-3"], "category": "vital-signs", "types": ["Observation"], "title": "vital"},
  {"codes": ["29762-2"], "category": "note", "types": ["Observation"], "title": ""},
  {"codes": ["47420-5", "10190-7", "61144-2"], "category": "note", "types": ["Observation"], "title": ""},
  {"codes": ["11369-6"], "category": "immunization", "types": ["Immunization"], "title": "immuni[sz]|vaccin|impf"},
  {"codes": ["47519-4", "10167-5", "10223-6"], "category": "procedure", "types": ["Procedure"], "title": "pro[cz]edur|operation|surger"},
  {"codes": ["46264-8"], "category": "device", "types": ["Device", "DeviceUseStatement"], "title": ""},
  {"codes": ["46240-8"], "category": "note", "types": ["Encounter", "Condition"], "title": "encounter"},
  {"codes": ["18776-5", "51847-2", "42349-1"], "category": "", "types": ["CarePlan", "ServiceRequest"], "title": ""},
  {"codes": ["61146-7"], "category": "", "types": ["Goal"], "title": ""},
  {"codes": ["85847-2"], "category": "", "types": ["CareTeam"], "title": "care team"},
  {"codes": ["48768-6"], "category": "", "types": ["Coverage"], "title": ""},
  {"codes": ["42348-3"], "category": "", "types": ["Consent"], "title": ""},
  {"codes": ["69730-0", "8653-8", "57017-6", "48764-5"], "category": "", "types": [], "title": ""},
];
