"""The medicines, tests and diagnoses of the invented histories."""

from testnet.histories.model import Analyte, CodeSystem, Concept, Susceptibility

LOINC = CodeSystem("http://loinc.org", "2.16.840.1.113883.6.1", "LN")
SNOMED = CodeSystem("http://snomed.info/sct", "2.16.840.1.113883.6.96", "SCT")
RXNORM = CodeSystem("http://www.nlm.nih.gov/research/umls/rxnorm", "2.16.840.1.113883.6.88", "RXNORM")
_ROUTES = CodeSystem("http://terminology.hl7.org/CodeSystem/v2-0162", "2.16.840.1.113883.12.162", "HL70162")

# Tablets
APIXABAN = Concept(RXNORM, "1364445", "apixaban 5 MG Oral Tablet")
WARFARIN = Concept(RXNORM, "855332", "warfarin sodium 5 MG Oral Tablet")
ATORVASTATIN_20 = Concept(RXNORM, "617310", "atorvastatin 20 MG Oral Tablet")
ATORVASTATIN_40 = Concept(RXNORM, "617311", "atorvastatin 40 MG Oral Tablet")
LEVOTHYROXINE_50 = Concept(RXNORM, "966221", "levothyroxine 0.05 MG Oral Tablet")
LEVOTHYROXINE_75 = Concept(RXNORM, "966222", "levothyroxine 0.075 MG Oral Tablet")
METFORMIN_500 = Concept(RXNORM, "861007", "metformin 500 MG Oral Tablet")
METFORMIN_1000 = Concept(RXNORM, "861004", "metformin 1000 MG Oral Tablet")
LISINOPRIL = Concept(RXNORM, "314077", "lisinopril 20 MG Oral Tablet")
AMLODIPINE = Concept(RXNORM, "197361", "amlodipine 5 MG Oral Tablet")
METOPROLOL_25 = Concept(RXNORM, "866924", "metoprolol tartrate 25 MG Oral Tablet")
METOPROLOL_50 = Concept(RXNORM, "866514", "metoprolol tartrate 50 MG Oral Tablet")

# Ingredients
CEFTRIAXONE = Concept(RXNORM, "2193", "ceftriaxone")
ENOXAPARIN = Concept(RXNORM, "67108", "enoxaparin")
FUROSEMIDE = Concept(RXNORM, "4603", "furosemide")
IBUPROFEN = Concept(RXNORM, "5640", "ibuprofen")
MEROPENEM = Concept(RXNORM, "29561", "meropenem")
PENICILLIN = Concept(RXNORM, "7980", "penicillin G")
SULFAMETHOXAZOLE = Concept(RXNORM, "10180", "sulfamethoxazole")

# Routes
INTRAVENOUS = Concept(_ROUTES, "IV", "Intravenous")
SUBCUTANEOUS = Concept(_ROUTES, "SC", "Subcutaneous")

# Diagnoses and reactions
ANAPHYLAXIS = Concept(SNOMED, "39579001", "Anaphylaxis")
ATRIAL_FIBRILLATION = Concept(SNOMED, "49436004", "Atrial fibrillation")
DIABETES = Concept(SNOMED, "44054006", "Type 2 diabetes mellitus")
HEART_FAILURE = Concept(SNOMED, "84114007", "Heart failure")
HIVES = Concept(SNOMED, "126485001", "Urticaria")
HYPERLIPIDEMIA = Concept(SNOMED, "55822004", "Hyperlipidemia")
HYPERTENSION = Concept(SNOMED, "59621000", "Essential hypertension")
HYPOTHYROIDISM = Concept(SNOMED, "40930008", "Hypothyroidism")
KIDNEY_INJURY = Concept(SNOMED, "14669001", "Acute kidney injury")
PNEUMONIA = Concept(SNOMED, "233604007", "Pneumonia")
SYNCOPE = Concept(SNOMED, "271594007", "Syncope")
UROSEPSIS = Concept(SNOMED, "721104000", "Urosepsis")

# Organisms
E_COLI = Concept(SNOMED, "112283007", "Escherichia coli")
KLEBSIELLA = Concept(SNOMED, "56415008", "Klebsiella pneumoniae")

# Reports and documents
BLOOD_COUNT = Concept(LOINC, "58410-2", "Blood count")
BLOOD_CULTURE = Concept(LOINC, "600-7", "Blood culture")
CHEST_X_RAY = Concept(LOINC, "36643-5", "Chest X-ray")
HEAD_CT = Concept(LOINC, "24725-4", "CT of the head")
METABOLIC_PANEL = Concept(LOINC, "24321-2", "Basic metabolic panel")
SUSCEPTIBILITY_PANEL = Concept(LOINC, "29576-6", "Susceptibility panel")
CARE_SUMMARY = Concept(LOINC, "34133-9", "Continuity of care document")
DISCHARGE_SUMMARY = Concept(LOINC, "18842-5", "Discharge summary")

# Tests
SODIUM = Analyte(Concept(LOINC, "2951-2", "Sodium"), "mmol/L", 135, 145)
POTASSIUM = Analyte(Concept(LOINC, "2823-3", "Potassium"), "mmol/L", 3.5, 5.1)
CREATININE = Analyte(Concept(LOINC, "2160-0", "Creatinine"), "mg/dL", 0.6, 1.1)
GLUCOSE = Analyte(Concept(LOINC, "2345-7", "Glucose"), "mg/dL", 70, 140)
CALCIUM = Analyte(Concept(LOINC, "17861-6", "Calcium"), "mg/dL", 8.5, 10.2)
CHLORIDE = Analyte(Concept(LOINC, "2075-0", "Chloride"), "mmol/L", 98, 107)
CO2 = Analyte(Concept(LOINC, "2028-9", "Carbon dioxide"), "mmol/L", 22, 29)
UREA = Analyte(Concept(LOINC, "3094-0", "Urea nitrogen"), "mg/dL", 7, 20)
MAGNESIUM = Analyte(Concept(LOINC, "19123-9", "Magnesium"), "mg/dL", 1.7, 2.2)
PHOSPHATE = Analyte(Concept(LOINC, "2777-1", "Phosphate"), "mg/dL", 2.5, 4.5)
MOLAR_CALCIUM = Analyte(Concept(LOINC, "2000-8", "Calcium"), "mmol/L", 2.1, 2.55)
HEMOGLOBIN = Analyte(Concept(LOINC, "718-7", "Hemoglobin"), "g/dL", 12, 16)
CHEMISTRY = (SODIUM, POTASSIUM, CREATININE, GLUCOSE, CALCIUM, CHLORIDE, CO2, UREA, MAGNESIUM, PHOSPHATE)

ONLY_MEROPENEM_WORKS = (
    Susceptibility(Concept(LOINC, "141-2", "Ceftriaxone"), ">=", 64, "R"),
    Susceptibility(Concept(LOINC, "185-9", "Ciprofloxacin"), ">=", 4, "R"),
    Susceptibility(Concept(LOINC, "6652-2", "Meropenem"), "<=", 0.25, "S"),
)

_NAMES_AT_SOUTH = {CREATININE: "Creatinine, serum", POTASSIUM: "K"}


def as_south_names_it(analyte: Analyte) -> Analyte:
    """Return the same test under the name that South's laboratory uses."""
    name = _NAMES_AT_SOUTH.get(analyte, analyte.test.name)
    return analyte._replace(test=analyte.test._replace(name=name))
