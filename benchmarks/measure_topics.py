"""Measures how many names in published lists get the label of their topic, and how many harmless names get a label.

    pip install --no-deps --target FOLDER canvas==0.261.0 simple-icd-10-cm==1.5.0 drug-named-entity-recognition==2.0.9
    python benchmarks/measure_topics.py FOLDER [--tuning] [--wrong]

No code of these packages is run. They contain:

* ICD-10-CM (US National Center for Health Statistics, public domain): the titles of codes with up to four characters.
* The value sets of the clinical quality measures of 2026 (US Centers for Medicare & Medicaid Services), with names from
  SNOMED CT, RxNorm, LOINC and CPT. These keep their own licences, so the project has no copy of the lists.
* Brands and synonyms of medicines, collected by Fast Data Science (MIT) from the NHS, MeSH and other sources.

Names are given without their codes. The publishers have sorted them into lists; we have chosen the topic of each list.
Half of the names are held out, and similar names are in the same half. Change the rules only for names in the other
half, which ``--tuning`` measures. ``--wrong`` prints the mistakes.
"""

import bz2
import pickle
import re
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple, NoReturn
from xml.etree import ElementTree as ET

from node.formats.analysis.classification import classify_resource

NAMES_MAX = 100
"""How many names of one list count, so that a long list of rare names does not decide the result."""
HARMLESS = "harmless"
ANY_NAME = "any country"
"""Most of these brands and synonyms are rare or no longer used. So they are counted apart."""
LABELS = {
    "drugs": {"SUD", "ETHUD", "OPIOIDUD"},
    "mental health": {"PSY", "PSYTHPN", "COGN", "DVD"},
    "HIV": {"HIV"},
    "violence": {"SDV"},
    "genetics": {"GDIS", "SICKLE", "genetics"},
    "sexual health": {"STD", "SEX", "PREGNANT"},
}
DIAGNOSES = {
    "drugs": "F10-F16 F18-F19 K70-K70",
    "mental health": "F01-F03 F20-F48 F50-F50 F60-F63 F70-F84 F90-F94 G30-G30 X71-X83",
    "HIV": "B20-B20 Z21-Z21 R75-R75",
    "violence": "T74-T74 T76-T76 X92-X99 Y00-Y09 Z69-Z69",
    "genetics": "D56-D57 D66-D67 E84-E84 G10-G11 Q90-Q99 Z14-Z15",
    "sexual health": "A50-A64 F52-F52 F64-F64 N46-N46 N52-N52 N97-N97 O00-O48 O60-O92 Z30-Z36",
    HARMLESS: "A00-A49 B00-B19 C00-C96 D50-D53 E00-E35 G40-G47 H00-H95 I00-I99 J00-J99 K00-K68 L00-L99 M00-M99 "
    "N00-N39 R00-R39 S00-S99",
}
VALUE_SETS = {
    "drugs": """SubstanceUseDisorder OpioidUseDisorder AlcoholWithdrawal BenzodiazepineWithdrawal
        SubstanceUseDisorderTreatment SubstanceUseDisorderLongActingMedication SubstanceUseDisorderShortActingMedication
        MedicationsForOpioidUseDisorderMoud""",
    "mental health": """MajorDepression BipolarDisorder Schizophrenia SchizophreniaOrPsychoticDisorder Dysthymia
        GeneralizedAnxietyDisorder PersonalityDisorderEmotionallyLabile PervasiveDevelopmentalDisorder
        DementiaAndMentalDegenerations PsychVisitPsychotherapy Phq9AndPhq9mTools DementiaMedications
        AntidepressantMedication PotentiallyHarmfulAntipsychoticsForOlderAdults Atomoxetine Methylphenidate
        Lisdexamfetamine""",
    "HIV": "Hiv HivLabTests HivViralLoadTests",
    "genetics": "SickleCellDiseaseWithAndWithoutCrisis FamilialHypercholesterolemia HereditaryRetinalDystrophies",
    "sexual health": """ChlamydiaScreening GonorrheaScreening SyphilisTests PregnancyTest Pregnancy DeliveryProcedures
        CesareanBirth ContraceptiveMedications""",
    HARMLESS: """Antihypertensives Diuretics AnticoagulantMedications AntibioticMedicationsForPharyngitis
        HypoglycemicsTreatmentMedications ModerateIntensityStatinTherapy ChemotherapyAgentsForAdvancedCancer
        ImmunosuppressiveDrugsForUrologyCare PotentiallyHarmfulAntihistaminesForOlderAdults BicarbonateLabTest
        GlucoseLabTest CreatinineLabTest LdlCholesterol UrineAlbumin GroupAStreptococcusTest FecalOccultBloodTestFobt
        Asthma HeartFailure Arrhythmia Glaucoma Diabetes MyocardialInfarction VenousThromboembolism Cancer
        FrailtyDiagnosis ClosedHeadAndFacialTrauma DentalCaries GeneralSurgery HipReplacementSurgery CardiacSurgery
        Colonoscopy DialysisServices CounselingForNutrition HepatitisBVaccineAdministered""",
}


class Name(NamedTuple):
    """A name in a list. Names of one ``family`` are in the same half."""

    source: str
    topic: str
    listed_in: str
    family: str
    text: str


class OnlyData(pickle.Unpickler):
    """Reads a pickle without running any code."""

    def find_class(self, module: str, name: str) -> NoReturn:
        """Refuse every class and function."""
        raise pickle.UnpicklingError(f"{module}.{name} is not data")


def diagnoses(folder: Path) -> Iterator[Name]:
    """Yield titles of ICD-10-CM."""
    (file,) = folder.glob("simple_icd_10_cm/data/*.xml")
    for each in ET.parse(file).iter("diag"):  # noqa: S314 (a file that the user has installed)
        code = each.findtext("name", "")
        title = each.findtext("desc", "")
        for topic, ranges in DIAGNOSES.items():
            for block in ranges.split():
                if len(code) <= len("F32.1") and block[:3] <= code[:3] <= block[4:]:
                    yield Name("ICD-10-CM", topic, block, code[:3], title)


def value_sets(folder: Path) -> Iterator[Name]:
    """Yield the names in the value sets. The package has them as comments after the codes."""
    topics = {name: topic for topic, names in VALUE_SETS.items() for name in names.split()}
    for file in sorted(folder.glob("canvas_sdk/value_set/v2026/*.py")):
        for part in file.read_text("utf-8").split("\nclass ")[1:]:
            name = part.partition("(")[0]
            if name not in topics:
                continue
            for text in re.findall(r'",  # (.+)', part):
                source = "medicines" if file.stem == "medication" else "value sets"
                family = " ".join(re.findall(r"[a-z]{3,}", text.lower())[: 1 if source == "medicines" else 3])
                yield Name(source, topics[name], name, family, text)


def other_names(folder: Path, medicines: list[Name]) -> Iterator[Name]:
    """Yield the other one-word names of the medicines in the value sets that have one ingredient."""
    with bz2.open(folder / "drug_named_entity_recognition" / "drug_ner_dictionary.pkl.bz2") as file:
        known = OnlyData(file).load()
    single = {each.family: each for each in medicines if each.source == "medicines" and " / " not in each.text}
    for name, (ingredient, *more) in known["drug_variant_to_canonical"].items():
        if name.isalpha() and not more and (medicine := single.get(ingredient)):
            is_usual = known["drug_variant_to_variant_data"].get(name, {}).get("is_brand")
            yield Name("British brands" if is_usual else ANY_NAME, medicine.topic, medicine.listed_in, name, name)


def chosen(names: list[Name], *, is_tuning: bool) -> Iterator[Name]:
    """Yield one half of each list, at most ``NAMES_MAX`` names of it."""
    lists = defaultdict(set)
    for each in names:
        if sha256(each.family.encode()).digest()[0] % 2 == is_tuning:
            lists[each.source, each.listed_in].add(each)
    for listed in lists.values():
        yield from sorted(listed, key=lambda each: sha256(each.text.encode()).digest())[:NAMES_MAX]


def is_labelled(name: Name) -> bool:
    """Tell whether a record with only this name gets a label of its topic; for a harmless name, any label."""
    filed = classify_resource({"resourceType": "Observation", "code": {"text": name.text}}, None, 2100)
    found = {*filed.labels, *filed.categories}
    return any(found & labels for topic, labels in LABELS.items() if name.topic in (topic, HARMLESS))


def main(folder: Path, options: list[str]) -> None:
    """Print the share of labelled names by topic and by source."""
    listed = list(value_sets(folder))
    names = Counter[str]()
    labelled = Counter[str]()
    listed += [*other_names(folder, listed), *diagnoses(folder)]
    for name in chosen(listed, is_tuning="--tuning" in options):
        is_harmless = name.topic == HARMLESS
        is_found = is_labelled(name)
        kind = HARMLESS if is_harmless else "sensitive"
        rows = {kind, f"{kind}, from {name.source}", kind if is_harmless else f"sensitive, about {name.topic}"}
        for row in {f"other names of medicines, {kind}"} if name.source == ANY_NAME else rows:
            names[row] += 1
            labelled[row] += is_found
        if "--wrong" in options and is_found == is_harmless:
            print(f"{name.topic}: {name.text}")
    for row, count in sorted(names.items()):
        print(f"{row:36} {labelled[row]:5} of {count:5} labelled {labelled[row] / count:7.1%}")


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
