"""Reads both patient summaries: that of the pages, in Node.js, and the narrative of ``$summary``."""

import json
import subprocess
from typing import NamedTuple

from node.formats.xml_tree import parse_xml
from tests.support.required_programs import require_nodejs
from tests.support.source_tree import ROOT

SECTION_CODES = {
    "alerts": "104605-1",
    "allergies": "48765-2",
    "medicines": "10160-0",
    "problems": "11450-4",
    "results": "30954-2",
}


class NarrativeRow(NamedTuple):
    """A row of a section's tables. That of the current rows has no ``heading``."""

    heading: str
    title: str
    details: str
    status: str
    date: str
    hospitals: str

    @property
    def has_warning(self):
        return self.details.startswith("Check: ")


def narrative_rows(section):
    rows = []
    heading = ""
    for element in parse_xml(section["text"]["div"].encode()):
        heading = element.findtext("{*}b", heading)
        body = element.findall("{*}tr")[1:]
        rows += [NarrativeRow(heading, *("\n".join(cell.itertext()) for cell in row)) for row in body]
    return rows


def summarise_in_pages(charts, now, *, is_printed=False):
    command = [require_nodejs(), ROOT / "tests/node/web/summarise_records.mjs"]
    given = json.dumps({"now": now, "charts": charts, "isPrinted": is_printed})
    done = subprocess.run(command, input=given, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)
