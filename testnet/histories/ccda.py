"""Writes the summary of a visit as a C-CDA document: a discharge summary for a stay, and otherwise a CCD.

As in many EHRs, an entry gets a new id in each document, and the last laboratory report is repeated.
"""

from collections.abc import Sequence
from datetime import date, datetime
from html import escape
from itertools import count
from typing import NamedTuple

from testnet.histories import codes
from testnet.histories.model import Allergy, Concept, Measurement, Medicine, Panel, Person, Problem, Summary, Visit

_TEMPLATES = "2.16.840.1.113883.10.20.22"
# The template and the LOINC code of each section.
_SECTIONS = {
    "Hospital course": ("1.3.6.1.4.1.19376.1.5.3.1.3.5", "8648-8"),
    "Allergies": (f"{_TEMPLATES}.2.6.1", "48765-2"),
    "Medications": (f"{_TEMPLATES}.2.1.1", "10160-0"),
    "Discharge medications": (f"{_TEMPLATES}.2.11.1", "10183-2"),
    "Problems": (f"{_TEMPLATES}.2.5.1", "11450-4"),
    "Results": (f"{_TEMPLATES}.2.3.1", "30954-2"),
}
_ASSERTION = '<code code="ASSERTION" codeSystem="2.16.840.1.113883.5.4"/>'
_DRUG_ALLERGY = Concept(codes.SNOMED, "416098002", "Drug allergy")
_PROBLEM = Concept(codes.SNOMED, "55607006", "Problem")


class _Entry(NamedTuple):
    narrative: str
    xml: str


def summary_document(person: Person, visit: Visit) -> str:
    """Return the document of a visit that has ended."""
    assert visit.summary is not None, "the visit has ended"
    assert visit.end is not None, "the visit has ended"
    writer = _DocumentWriter(person, visit, visit.number)
    panels = [report for report in visit.newest_reports if isinstance(report, Panel)]
    sections = writer.lists(visit.summary) + writer.results(panels[-1:])
    return writer.document(codes.DISCHARGE_SUMMARY if visit.is_inpatient else codes.CARE_SUMMARY, visit.end, sections)


def results_document(person: Person, visit: Visit, panels: Sequence[Panel]) -> str:
    """Return a CCD that has only laboratory results."""
    writer = _DocumentWriter(person, visit, panels[0].order)
    return writer.document(codes.CARE_SUMMARY, panels[-1].issued, writer.results(panels))


class _DocumentWriter:
    """Writes the parts of one document, and numbers their ids."""

    def __init__(self, person: Person, visit: Visit, document_number: str) -> None:
        self._person = person
        self._visit = visit
        self._ids = (f'<id root="{visit.hospital.oid}.8" extension="{document_number}.{each}"/>' for each in count(1))

    def document(self, kind: Concept, written: datetime, sections: str) -> str:
        person = self._person
        hospital = self._visit.hospital
        is_discharge = kind == codes.DISCHARGE_SUMMARY
        return f"""<?xml version="1.0" encoding="UTF-8"?>
<ClinicalDocument xmlns="urn:hl7-org:v3" xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance">
  <realmCode code="US"/>
  <typeId root="2.16.840.1.113883.1.3" extension="POCD_HD000040"/>
  {_template("1.1")}{_template("1.8" if is_discharge else "1.2")}{next(self._ids)}
  <code {_coded(kind)}/>
  <title>{kind.name}</title>
  <effectiveTime value="{_timestamp(written)}"/>
  <confidentialityCode code="N" codeSystem="2.16.840.1.113883.5.25"/>
  <languageCode code="en-US"/>
  <recordTarget><patientRole>
    <id root="{hospital.oid}" extension="{person.mrns[hospital]}"/>
    <patient>
      <name><given>{escape(person.given)}</given><family>{escape(person.family)}</family></name>
      <administrativeGenderCode code="{person.sex[0].upper()}" codeSystem="2.16.840.1.113883.5.1"/>
      <birthTime value="{person.born:%Y%m%d}"/>
    </patient>
  </patientRole></recordTarget>
  <author><time value="{_timestamp(written)}"/><assignedAuthor>
    <id root="{hospital.oid}.7" extension="77"/>
    <assignedPerson><name><given>Ilse</given><family>Brandt</family></name></assignedPerson>
  </assignedAuthor></author>
  <custodian><assignedCustodian><representedCustodianOrganization>
    <id root="{hospital.oid}"/><name>{hospital.name.title()} Hospital</name>
  </representedCustodianOrganization></assignedCustodian></custodian>
  {self._stay(written) if is_discharge else ""}
  <component><structuredBody>{sections}</structuredBody></component>
</ClinicalDocument>
"""

    def _stay(self, end: datetime) -> str:
        visit = self._visit
        return f"""<componentOf><encompassingEncounter>
    <id root="{visit.hospital.oid}.9" extension="{visit.number}"/>
    <code code="IMP" codeSystem="2.16.840.1.113883.5.4" displayName="Inpatient"/>
    <effectiveTime><low value="{_timestamp(visit.start)}"/><high value="{_timestamp(end)}"/></effectiveTime>
  </encompassingEncounter></componentOf>"""

    def lists(self, summary: Summary) -> str:
        current = [self._medicine(each, None) for each in summary.medicines]
        stopped = [self._medicine(each, self._visit.start.date()) for each in summary.stopped]
        sections = _section("Hospital course", escape(summary.letter), "") if summary.letter else ""
        sections += _list_section("Allergies", [self._allergy(each) for each in summary.allergies])
        if self._visit.is_inpatient:
            sections += _list_section("Discharge medications", [_at_discharge(each) for each in current])
            sections += _list_section("Medications", stopped)
        else:
            sections += _list_section("Medications", current + stopped)
        return sections + _list_section("Problems", [self._problem(each) for each in summary.problems])

    def results(self, panels: Sequence[Panel]) -> str:
        return _list_section("Results", [self._panel(each) for each in panels])

    def _medicine(self, medicine: Medicine, stopped: date | None) -> _Entry:
        narrative = f"{medicine.drug.name}, every {medicine.every_hours} hours"
        period = f'<low value="{medicine.since:%Y%m%d}"/>'
        if stopped:
            narrative += ", stopped"
            period += f'<high value="{stopped:%Y%m%d}"/>'
        xml = f"""
    <substanceAdministration classCode="SBADM" moodCode="INT">{_template("4.16")}{next(self._ids)}
      <statusCode code="{"completed" if stopped else "active"}"/>
      <effectiveTime xsi:type="IVL_TS">{period}</effectiveTime>
      <effectiveTime xsi:type="PIVL_TS" operator="A" institutionSpecified="true">
        <period value="{medicine.every_hours}" unit="h"/>
      </effectiveTime>
      <routeCode code="C38288" codeSystem="2.16.840.1.113883.3.26.1.1" displayName="Oral"/>
      <doseQuantity value="1"/>
      <consumable><manufacturedProduct classCode="MANU">{_template("4.23")}
        <manufacturedMaterial><code {_coded(medicine.drug)}/></manufacturedMaterial>
      </manufacturedProduct></consumable>
    </substanceAdministration>"""
        return _Entry(narrative, xml)

    def _allergy(self, allergy: Allergy) -> _Entry:
        observation = f"""{_template("4.7")}{next(self._ids)}{_ASSERTION}
        <statusCode code="completed"/>{_since(allergy.since)}
        <value xsi:type="CD" {_coded(_DRUG_ALLERGY)}/>
        <participant typeCode="CSM"><participantRole classCode="MANU">
          <playingEntity classCode="MMAT"><code {_coded(allergy.substance)}/></playingEntity>
        </participantRole></participant>
        <entryRelationship typeCode="MFST" inversionInd="true"><observation classCode="OBS" moodCode="EVN">
          {_template("4.9")}{next(self._ids)}{_ASSERTION}
          <statusCode code="completed"/><value xsi:type="CD" {_coded(allergy.reaction)}/>
        </observation></entryRelationship>"""
        narrative = f"{allergy.substance.name}: {allergy.reaction.name}"
        return _Entry(narrative, self._concern("4.30", allergy.since, observation))

    def _problem(self, problem: Problem) -> _Entry:
        observation = f"""{_template("4.4")}{next(self._ids)}<code {_coded(_PROBLEM)}/>
        <statusCode code="completed"/>{_since(problem.since)}
        <value xsi:type="CD" {_coded(problem.diagnosis)}/>"""
        return _Entry(problem.diagnosis.name, self._concern("4.3", problem.since, observation))

    def _concern(self, template: str, since: date, observation: str) -> str:
        return f"""
    <act classCode="ACT" moodCode="EVN">{_template(template)}{next(self._ids)}
      <code code="CONC" codeSystem="2.16.840.1.113883.5.6"/><statusCode code="active"/>{_since(since)}
      <entryRelationship typeCode="SUBJ"><observation classCode="OBS" moodCode="EVN">
        {observation}
      </observation></entryRelationship>
    </act>"""

    def _panel(self, panel: Panel) -> _Entry:
        values = ", ".join(f"{each.analyte.test.name} {each.value} {each.analyte.unit}" for each in panel.results)
        xml = f"""
    <organizer classCode="BATTERY" moodCode="EVN">{_template("4.1")}{next(self._ids)}
      <code {_coded(panel.service)}/><statusCode code="completed"/>
      <effectiveTime value="{_timestamp(panel.collected)}"/>
      {"".join(self._result(each, panel.collected) for each in panel.results)}
    </organizer>"""
        return _Entry(f"{panel.collected:%Y-%m-%d}: {values}", xml)

    def _result(self, result: Measurement, collected: datetime) -> str:
        test, unit, low, high = result.analyte
        return f"""
      <component><observation classCode="OBS" moodCode="EVN">{_template("4.2")}{next(self._ids)}
        <code {_coded(test)}/><statusCode code="completed"/><effectiveTime value="{_timestamp(collected)}"/>
        <value xsi:type="PQ" value="{result.value}" unit="{unit}"/>
        <interpretationCode code="{result.flag}" codeSystem="2.16.840.1.113883.5.83"/>
        <referenceRange><observationRange>
          <value xsi:type="IVL_PQ"><low value="{low}" unit="{unit}"/><high value="{high}" unit="{unit}"/></value>
        </observationRange></referenceRange>
      </observation></component>"""


def _at_discharge(medicine: _Entry) -> _Entry:
    xml = f"""
    <act classCode="ACT" moodCode="EVN">{_template("4.35")}
      <code code="10183-2" codeSystem="{codes.LOINC.oid}"/><statusCode code="completed"/>
      <entryRelationship typeCode="SUBJ">{medicine.xml}</entryRelationship>
    </act>"""
    return _Entry(medicine.narrative, xml)


def _list_section(title: str, entries: Sequence[_Entry]) -> str:
    if not entries:
        return ""
    items = "".join(f"<item>{escape(each.narrative)}</item>" for each in entries)
    return _section(title, f"<list>{items}</list>", "".join(f"<entry>{each.xml}</entry>" for each in entries))


def _section(title: str, narrative: str, entries: str) -> str:
    template, code = _SECTIONS[title]
    return f"""
  <component><section>
    <templateId root="{template}"/><code code="{code}" codeSystem="{codes.LOINC.oid}"/><title>{title}</title>
    <text>{narrative}</text>{entries}
  </section></component>"""


def _template(suffix: str) -> str:
    return f'<templateId root="{_TEMPLATES}.{suffix}"/>'


def _coded(concept: Concept) -> str:
    return f'code="{concept.code}" codeSystem="{concept.system.oid}" displayName="{escape(concept.name)}"'


def _since(day: date) -> str:
    return f'<effectiveTime><low value="{day:%Y%m%d}"/></effectiveTime>'


def _timestamp(moment: datetime) -> str:
    return f"{moment:%Y%m%d%H%M%S%z}"
