"""Writes node/formats/analysis/loinc_types.json from the LOINC codes of reports that HL7 publishes with FHIR R4.

    python scripts/generators/make_loinc_types.py FOLDER

FOLDER holds ``valuesets.json`` of FHIR 4.0.1. The npm package @medplum/definitions has it in ``dist/fhir/r4``.
LOINC's own table of classes needs an account, so a code's category is read from the name that LOINC gives it.
Its labels are those that its name would give a record. ``node/formats/document_types.py`` reads what this writes.
"""

import json
import re
import sys
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path
from textwrap import wrap

from node.formats.analysis.sensitive_topics import GENETICS, find_sensitive_topics

TARGET = Path(__file__).resolve().parents[2] / "node" / "formats" / "analysis" / "loinc_types.json"
REPORTS = "c80-doc-typecodes"
# LOINC names an imaging study by its method, and a genetic analysis by that word.
NAMES = {
    "genetics": r"(?:cyto|pharmaco)?genetics?",
    "imaging": r"CT|DXA|Fluoroscop\w+|Mammogram|MRCP|MRI|PET|Radiology|Scan|SPECT|US|X-rays?",
}
NOT_ABOUT_A_PATIENT = "FDA "
"""Begins the names of the sections of package inserts."""
SOURCE = "Generated from HL7's FHIR 4.0.1 definitions by scripts/generators/make_loinc_types.py; change that instead."
LICENCE = (
    "This material contains content from LOINC (http://loinc.org). LOINC is copyright © Regenstrief Institute, Inc. "
    "and the Logical Observation Identifiers Names and Codes (LOINC) Committee and is available at no cost under the "
    "license at http://loinc.org/license. LOINC® is a registered United States trademark of Regenstrief Institute, Inc."
)


def main(folder: Path) -> None:
    """Write the codes of each category and label, and the other ones."""
    entries = json.loads((folder / "valuesets.json").read_bytes())["entry"]
    (reports,) = [each["resource"] for each in entries if each["resource"]["id"] == REPORTS]
    concepts = [concept for each in reports["compose"]["include"] for concept in each["concept"]]
    codes = {
        category: {each["code"] for each in concepts if re.search(rf"\b(?:{names})\b", each["display"], re.IGNORECASE)}
        for category, names in NAMES.items()
    }
    topics = defaultdict[str, set[str]](set)
    for each in (each for each in concepts if not each["display"].startswith(NOT_ABOUT_A_PATIENT)):
        if labels := find_sensitive_topics(each["display"], ()) - {GENETICS}:
            topics[" ".join(sorted(labels))].add(each["code"])
    others = {each["code"] for each in concepts}.difference(*codes.values(), *topics.values())
    TARGET.write_text(as_json(codes, topics, others), "utf-8")


def as_json(reports: Mapping[str, set[str]], topics: Mapping[str, set[str]], others: set[str]) -> str:
    """Return the text of the file. It has lines of codes, which are separated by spaces."""
    tables = {
        "source": SOURCE,
        "licence": LICENCE,
        "reports": {category: _lines(codes) for category, codes in reports.items()},
        "topics": {labels: _lines(topics[labels]) for labels in sorted(topics)},
        "others": _lines(others),
    }
    return json.dumps(tables, ensure_ascii=False, indent=0) + "\n"


def _lines(codes: set[str]) -> list[str]:
    return wrap(" ".join(sorted(codes, key=_number)), 116, break_on_hyphens=False)


def _number(code: str) -> int:
    return int(code.partition("-")[0])


if __name__ == "__main__":
    main(Path(sys.argv[1]))
