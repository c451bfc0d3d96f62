"""The codes and words that a study may get, and how hospitals write them.

Everything here is a closed list or has a strict form, so it cannot carry a name. This module does no I/O.
"""

import re
from collections.abc import Callable
from functools import lru_cache
from typing import NamedTuple

from caretrace.clinical.interpretations import INTERPRETATION_CODES

# --- Code systems -----------------------------------------------------------------------------------------------------


LOINC = "http://loinc.org"
SNOMED = "http://snomed.info/sct"
_HL7 = "http://terminology.hl7.org/CodeSystem/"
_VERHOEFF_STEP = (1, 5, 7, 6, 2, 8, 3, 0, 9, 4)


class CodeSystem(NamedTuple):
    """The prefix of a system's codes in tables and criteria, such as ``loinc:``, and the check of a code."""

    prefix: str
    is_code: Callable[[str], object]


def _is_snomed(code: str) -> bool:
    """Check the partition of a concept, and Verhoeff's check digit."""
    if not re.fullmatch(r"[1-9][0-9]{2,14}[01]0[0-9]", code):
        return False
    check = 0
    for place, digit in enumerate(map(int, reversed(code))):
        turned = digit
        for _ in range(place % 8):
            turned = _VERHOEFF_STEP[turned]
        # The product in the dihedral group of order 10, which Verhoeff's method usually gives as a table.
        check = (check + (turned if check < 5 else -turned)) % 5 + 5 * ((check < 5) != (turned < 5))
    return check == 0


def _is_loinc(code: str) -> bool:
    """Check the form of a term or an answer, and its check digit (mod 10)."""
    if not re.fullmatch(r"(LA)?[0-9]{1,6}-[0-9]", code):
        return False
    values = [ord(letter) - 48 for letter in reversed(code[:-2])]
    # Luhn's method: every second value is doubled, and its digits are added. Letters count by their ASCII code.
    total = sum(value if place % 2 else 2 * value - value // 5 * 9 for place, value in enumerate(values))
    return -total % 10 == int(code[-1])


def _like(pattern: str) -> Callable[[str], object]:
    return re.compile(pattern, re.ASCII).fullmatch


def _among(words: str) -> CodeSystem:
    return CodeSystem("", frozenset(words.split()).__contains__)


_ICD = CodeSystem("icd10:", _like(r"[A-Z]\d[\dA-Z](\.[\dA-Z]{1,4})?"))
_ATC = CodeSystem("atc:", _like(r"[A-Z](\d\d([A-Z]([A-Z](\d\d)?)?)?)?"))
_VERIFIED = _among("unconfirmed provisional differential confirmed refuted entered-in-error")
_CLINICAL = _among("active recurrence relapse inactive remission resolved")
_FLAGS = CodeSystem("", INTERPRETATION_CODES.__contains__)
NOT_IN_CRITERIA = {
    "http://fhir.de/CodeSystem/bfarm/ops": CodeSystem("ops:", _like(r"[135689]-\d\d[\dA-Z](\.[\dA-Z]{1,2})?")),
    "http://www.cms.gov/Medicare/Coding/ICD10": CodeSystem("pcs:", _like(r"[\dB-DF-HX][\dA-HJ-NP-Z]{6}")),
    "http://www.ama-assn.org/go/cpt": CodeSystem("cpt:", _like(r"\d{4}[\dFTU]")),
    "http://hl7.org/fhir/sid/ndc": CodeSystem("ndc:", _like(r"\d{4,5}-\d{3,4}-\d\d?|\d{11}")),
}
"""The code systems that an export has, and that a study's criteria cannot name."""
SYSTEMS: dict[str, CodeSystem] = {
    **NOT_IN_CRITERIA,
    LOINC: CodeSystem("loinc:", _is_loinc),
    SNOMED: CodeSystem("sct:", _is_snomed),
    "http://hl7.org/fhir/sid/icd-10": _ICD,
    "http://hl7.org/fhir/sid/icd-10-cm": _ICD,
    "http://fhir.de/CodeSystem/bfarm/icd-10-gm": _ICD,
    "http://www.whocc.no/atc": _ATC,
    "http://fhir.de/CodeSystem/bfarm/atc": _ATC,
    "http://www.nlm.nih.gov/research/umls/rxnorm": CodeSystem("rxnorm:", _like(r"[1-9]\d{0,6}")),
    "http://hl7.org/fhir/sid/cvx": CodeSystem("cvx:", _like(r"\d{1,3}")),
    _HL7 + "observation-category": _among(
        "social-history vital-signs imaging laboratory procedure survey exam therapy activity"
    ),
    _HL7 + "v3-ObservationInterpretation": _FLAGS,
    _HL7 + "v2-0078": _FLAGS,
    _HL7 + "condition-category": _among("problem-list-item encounter-diagnosis"),
    _HL7 + "condition-clinical": _CLINICAL,
    _HL7 + "condition-ver-status": _VERIFIED,
    _HL7 + "allergyintolerance-clinical": _CLINICAL,
    _HL7 + "allergyintolerance-verification": _VERIFIED,
    _HL7 + "v3-ActCode": _among("AMB EMER FLD HH IMP ACUTE NONAC OBSENC PRENC SS VR"),
}
"""The code systems that pass, by their address in FHIR."""

_OID = "urn:oid:2.16.840.1.113883."
_OTHER_ADDRESSES = {
    _OID + "6.1": LOINC,
    _OID + "6.96": SNOMED,
    _OID + "6.3": "http://hl7.org/fhir/sid/icd-10",
    _OID + "6.90": "http://hl7.org/fhir/sid/icd-10-cm",
    _OID + "6.73": "http://www.whocc.no/atc",
    _OID + "6.88": "http://www.nlm.nih.gov/research/umls/rxnorm",
    _OID + "12.292": "http://hl7.org/fhir/sid/cvx",
    "http://fhir.de/CodeSystem/dimdi/icd-10-gm": "http://fhir.de/CodeSystem/bfarm/icd-10-gm",
    _OID + "6.4": "http://www.cms.gov/Medicare/Coding/ICD10",
    _OID + "6.12": "http://www.ama-assn.org/go/cpt",
    _OID + "6.69": "http://hl7.org/fhir/sid/ndc",
    "http://fhir.de/CodeSystem/dimdi/ops": "http://fhir.de/CodeSystem/bfarm/ops",
    "http://fhir.de/CodeSystem/dimdi/atc": "http://fhir.de/CodeSystem/bfarm/atc",
    _OID + "5.83": _HL7 + "v3-ObservationInterpretation",
    _OID + "12.78": _HL7 + "v2-0078",
    "http://hl7.org/fhir/v3/ObservationInterpretation": _HL7 + "v3-ObservationInterpretation",
    "http://hl7.org/fhir/v2/0078": _HL7 + "v2-0078",
    "http://hl7.org/fhir/observation-category": _HL7 + "observation-category",
}


def _plain_address(address: str) -> str:
    return address.strip().lower().replace("https://", "http://").rstrip("/")


_ADDRESSES = {
    _plain_address(other): own for other, own in ({each: each for each in SYSTEMS} | _OTHER_ADDRESSES).items()
}


def canonical_code_system(address: str) -> str | None:
    """Return the key in ``SYSTEMS`` for a system as a hospital writes it; None for other systems."""
    return _ADDRESSES.get(_plain_address(address))


@lru_cache(maxsize=4096)
def normalise_code(system: str, typed: str) -> str | None:
    """Return a code as its system writes it, such as ``E11.9`` for ``e119``; None if it is not valid."""
    prefix, is_code = SYSTEMS[system]
    code = typed.strip().upper() if prefix else typed.strip()
    if prefix == _ICD.prefix:
        # Marks for the cause and the manifestation of a disease, and for a missing last digit.
        code = code.rstrip("†*!+-.")
        code = f"{code[:3]}.{code[3:]}" if code[3:].isdecimal() else code
    if not is_code(code):
        return None
    return code.lower() if prefix == "ops:" else code


# --- Results in words -------------------------------------------------------------------------------------------------


_WORDS_OF = {
    "10828004": "positive|pos|positiv|+",
    "260385009": "negative|neg|negativ",
    "260373001": "detected|nachgewiesen|nachweisbar",
    "260415000": "not detected|undetected|nicht nachgewiesen|nicht nachweisbar",
    "11214006": "reactive|reaktiv",
    "131194007": "non reactive|nonreactive|not reactive|nicht reaktiv",
    "17621005": "normal|unauffällig",
    "263654008": "abnormal|auffällig",
    "52101004": "present",
    "2667000": "absent",
    "42425007": "equivocal|borderline|grenzwertig",
    "82334004": "indeterminate",
    "260405006": "trace|spur",
}
_RESULTS = {word: code for code, words in _WORDS_OF.items() for word in words.split("|")}
RESULT_NAMES = {f"sct:{code}": words.partition("|")[0] for code, words in _WORDS_OF.items()}
"""The English word for each code that ``snomed_code_for_result`` returns."""


def snomed_code_for_result(text: str) -> str | None:
    """Return the SNOMED CT code of a result that is exactly one of the usual words, in English or German."""
    return _RESULTS.get(" ".join(text[:40].lower().replace("-", " ").split()).rstrip(".")) if len(text) <= 40 else None
