"""Writes node/formats/analysis/loinc_types.json from the LOINC codes of reports that HL7 publishes with FHIR R4.

    python scripts/generators/make_loinc_types.py FOLDER

FOLDER holds ``valuesets.json`` of FHIR 4.0.1. The npm package @medplum/definitions has it in ``dist/fhir/r4``.
LOINC's own table of classes needs an account, so a code's category is read from the name that LOINC gives it.
``node/formats/analysis/classification.py`` reads what this writes.
"""

import json
import re
import sys
from collections.abc import Mapping
from pathlib import Path
from textwrap import wrap

TARGET = Path(__file__).resolve().parents[2] / "node" / "formats" / "analysis" / "loinc_types.json"
REPORTS = "c80-doc-typecodes"
# LOINC names an imaging study by its method, and a genetic analysis by that word.
NAMES = {
    "genetics": r"(?:cyto|pharmaco)?genetics?",
    "imaging": r"CT|DXA|Fluoroscop\w+|Mammogram|MRCP|MRI|PET|Radiology|Scan|SPECT|US|X-rays?",
}
SOURCE = "Generated from HL7's FHIR 4.0.1 definitions by scripts/generators/make_loinc_types.py; change that instead."
LICENCE = (
    "This material contains content from LOINC (http://loinc.org). LOINC is copyright © Regenstrief Institute, Inc. "
    "and the Logical Observation Identifiers Names and Codes (LOINC) Committee and is available at no cost under the "
    "license at http://loinc.org/license. LOINC® is a registered United States trademark of Regenstrief Institute, Inc."
)


def main(folder: Path) -> None:
    """Write the codes of each category."""
    entries = json.loads((folder / "valuesets.json").read_bytes())["entry"]
    (reports,) = [each["resource"] for each in entries if each["resource"]["id"] == REPORTS]
    concepts = [concept for each in reports["compose"]["include"] for concept in each["concept"]]
    codes = {
        category: {each["code"] for each in concepts if re.search(rf"\b(?:{names})\b", each["display"], re.IGNORECASE)}
        for category, names in NAMES.items()
    }
    TARGET.write_text(as_json(codes), "utf-8")


def as_json(codes: Mapping[str, set[str]]) -> str:
    """Return the text of the file. Each category has lines of codes, which are separated by spaces."""
    reports = {
        category: wrap(" ".join(sorted(found, key=_number)), 116, break_on_hyphens=False)
        for category, found in codes.items()
    }
    return json.dumps({"source": SOURCE, "licence": LICENCE, "reports": reports}, ensure_ascii=False, indent=0) + "\n"


def _number(code: str) -> int:
    return int(code.partition("-")[0])


if __name__ == "__main__":
    main(Path(sys.argv[1]))
