"""Writes a visit as the FHIR R4 resources of its hospital's EHR. A later version of a resource has the same id."""

from base64 import b64encode
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import Any

from testnet.histories import codes
from testnet.histories.model import (
    NATIONAL_SYSTEM,
    Allergy,
    Concept,
    Culture,
    History,
    Hospital,
    ImagingReport,
    Measurement,
    Medicine,
    Panel,
    Person,
    Problem,
    Report,
    Susceptibility,
    Visit,
    WardOrder,
)

Resource = dict[str, Any]

_TERMS = "http://terminology.hl7.org/CodeSystem"


def patient_resource(person: Person, hospital: Hospital) -> Resource:
    """Return the Patient, whose id is the MRN."""
    mrn = person.mrns[hospital]
    patient: Resource = {
        "resourceType": "Patient",
        "id": mrn,
        "identifier": [
            {"system": hospital.mrn_system, "value": mrn},
            {"system": NATIONAL_SYSTEM, "value": person.national_id},
        ],
        "name": [{"use": "official", "family": person.family, "given": [person.given]}],
        "telecom": [{"system": "phone", "value": person.phone}],
        "gender": person.sex,
        "birthDate": person.born.isoformat(),
        "address": [{"line": [person.street], "city": person.city}],
    }
    if kin := person.next_of_kin:
        contact = {
            "relationship": [_term("v2-0131", "C") | {"text": "Child"}],
            "name": {"family": kin.family, "given": [kin.given]},
            "telecom": [{"system": "phone", "value": kin.phone}],
        }
        patient["contact"] = [contact]
    return patient


def visit_updates(history: History, visit: Visit) -> Iterator[list[Resource]]:
    """Yield what the EHR writes at the arrival, for each version of a report, and at the visit's end."""
    writer = ResourceWriter(history.person, visit)
    yield [patient_resource(history.person, visit.hospital), *writer.stay(end=None), *writer.alerts()]
    for report in sorted(visit.reports, key=lambda report: report.issued):
        yield writer.report(report)
    if not (visit.summary and visit.end):
        return
    summary = visit.summary
    # An EHR ends its own prescriptions, also if no document says so. It does not know another hospital's.
    own_visits = [each for each in history.visits if each.hospital == visit.hospital and each.start < visit.start]
    earlier = [medicine for each in own_visits if each.summary for medicine in each.summary.medicines]
    ended = sorted({*earlier, *summary.stopped} - {*summary.medicines})
    yield [
        *writer.stay(visit.end),
        *(writer.prescription(each, "active") for each in summary.medicines),
        *(writer.prescription(each, "stopped") for each in ended),
        *map(writer.allergy, summary.allergies),
        *map(writer.problem, summary.problems),
        *([writer.letter(summary.letter, visit.end)] if summary.letter else []),
    ]


def transaction_bundle(resources: Iterable[Resource]) -> Resource:
    """Return a transaction that creates or updates resources under their own ids."""
    entries = [{"resource": each, "request": {"method": "PUT", "url": _address(each)}} for each in resources]
    return {"resourceType": "Bundle", "type": "transaction", "entry": entries}


class ResourceWriter:
    """Writes the resources of one visit."""

    def __init__(self, person: Person, visit: Visit) -> None:
        self._visit = visit
        self._mrn = person.mrns[visit.hospital]
        self._patient = {"reference": f"Patient/{self._mrn}"}
        self._encounter = {"reference": f"Encounter/{self._mrn}-{visit.number}"}

    def _resource(self, kind: str, key: str, **elements: object) -> Resource:
        about = "patient" if kind == "AllergyIntolerance" else "subject"
        return {"resourceType": kind, "id": f"{self._mrn}-{key}", about: self._patient, **elements}

    def stay(self, end: datetime | None) -> list[Resource]:
        """Return the Encounter and its ward orders, which end with it."""
        visit = self._visit
        encounter = self._resource(
            "Encounter",
            visit.number,
            identifier=[{"system": f"{visit.hospital.mrn_system}.9", "value": visit.number}],
            status="finished" if end else "in-progress",
            reasonCode=[_coded(visit.reason)],
            period={"start": visit.start.isoformat()},
        )
        encounter["class"] = {"system": f"{_TERMS}/v3-ActCode", "code": "IMP" if visit.is_inpatient else "AMB"}
        if end:
            encounter["period"]["end"] = end.isoformat()
        return [encounter, *(self._ward_order(each, "completed" if end else "active") for each in visit.ward_orders)]

    def _ward_order(self, order: WardOrder, status: str) -> Resource:
        return self._resource(
            "MedicationRequest",
            f"{self._visit.number}-{order.drug.code}",
            status=status,
            intent="order",
            category=[_term("medicationrequest-category", "inpatient")],
            medicationCodeableConcept=_coded(order.drug),
            encounter=self._encounter,
            authoredOn=order.ordered.isoformat(),
            dosageInstruction=[_dosage(_quantity(order.dose_mg, "mg"), order.every_hours, _coded(order.route))],
        )

    def alerts(self) -> list[Resource]:
        """Return a Flag for each alert."""
        visit = self._visit
        period = {"start": visit.start.isoformat()}
        return [
            self._resource("Flag", f"{visit.number}-{position}", status="active", code={"text": text}, period=period)
            for position, text in enumerate(visit.alerts)
        ]

    def prescription(self, medicine: Medicine, status: str) -> Resource:
        """Return a MedicationRequest for use at home."""
        return self._resource(
            "MedicationRequest",
            f"{medicine.drug.code}-{medicine.since}",
            status=status,
            intent="order",
            category=[_term("medicationrequest-category", "community")],
            medicationCodeableConcept=_coded(medicine.drug),
            authoredOn=medicine.since.isoformat(),
            dosageInstruction=[_dosage({"value": 1, "unit": "tablet"}, medicine.every_hours, {"text": "Oral"})],
        )

    def allergy(self, allergy: Allergy) -> Resource:
        """Return an active AllergyIntolerance."""
        return self._resource(
            "AllergyIntolerance",
            f"{allergy.substance.code}-{allergy.since}",
            clinicalStatus=_term("allergyintolerance-clinical", "active"),
            category=["medication"],
            code=_coded(allergy.substance),
            onsetDateTime=allergy.since.isoformat(),
            reaction=[{"manifestation": [_coded(allergy.reaction)]}],
        )

    def problem(self, problem: Problem) -> Resource:
        """Return an active Condition."""
        return self._resource(
            "Condition",
            f"{problem.diagnosis.code}-{problem.since}",
            clinicalStatus=_term("condition-clinical", "active"),
            category=[_term("condition-category", "problem-list-item")],
            code=_coded(problem.diagnosis),
            onsetDateTime=problem.since.isoformat(),
        )

    def letter(self, text: str, written: datetime) -> Resource:
        """Return the discharge letter as a DocumentReference."""
        return self._resource(
            "DocumentReference",
            self._visit.number,
            status="current",
            type=_coded(codes.DISCHARGE_SUMMARY),
            date=written.isoformat(),
            content=[{"attachment": {"contentType": "text/plain", "data": b64encode(text.encode()).decode()}}],
            context={"encounter": [self._encounter]},
        )

    def report(self, report: Report) -> list[Resource]:
        """Return the Observations of a report, and then its DiagnosticReport."""
        whole = self._resource(
            "DiagnosticReport",
            report.order,
            status=report.status,
            category=[_term("v2-0074", "RAD" if isinstance(report, ImagingReport) else "LAB")],
            code=_coded(report.service),
            encounter=self._encounter,
            effectiveDateTime=report.collected.isoformat(),
            issued=report.issued.isoformat(),
        )
        if isinstance(report, ImagingReport):
            return [whole | {"conclusion": " ".join(report.lines)}]
        results = self.measurements(report) if isinstance(report, Panel) else self._culture(report)
        return [*results, whole | {"result": _references(results)}]

    def measurements(self, panel: Panel) -> list[Resource]:
        """Return the Observations of a panel."""
        return [self._measurement(panel, each) for each in panel.results]

    def _measurement(self, panel: Panel, result: Measurement) -> Resource:
        test, unit, low, high = result.analyte
        return self._observation(panel, test, result.flag) | {
            "valueQuantity": _quantity(result.value, unit),
            "referenceRange": [{"low": _quantity(low, unit), "high": _quantity(high, unit)}],
        }

    def _culture(self, culture: Culture) -> list[Resource]:
        organism = self._observation(culture, culture.service, "A") | {"valueCodeableConcept": _coded(culture.organism)}
        tested = [self._susceptibility(culture, each) for each in culture.susceptibilities]
        if tested:
            organism["hasMember"] = _references(tested)
        return [*tested, organism]

    def _susceptibility(self, culture: Culture, tested: Susceptibility) -> Resource:
        value = _quantity(tested.concentration, "ug/mL") | {"comparator": tested.comparator}
        return self._observation(culture, tested.test, tested.flag) | {"valueQuantity": value}

    def _observation(self, report: Report, test: Concept, flag: str) -> Resource:
        return self._resource(
            "Observation",
            f"{report.order}-{test.code}",
            status=report.status,
            category=[_term("observation-category", "laboratory")],
            code=_coded(test),
            effectiveDateTime=report.collected.isoformat(),
            issued=report.issued.isoformat(),
            interpretation=[_term("v3-ObservationInterpretation", flag)],
        )


def _address(resource: Resource) -> str:
    return f"{resource['resourceType']}/{resource['id']}"


def _references(resources: list[Resource]) -> list[Resource]:
    return [{"reference": _address(each)} for each in resources]


def _coded(concept: Concept) -> Resource:
    return {"coding": [{"system": concept.system.url, "code": concept.code}], "text": concept.name}


def _term(system: str, code: str) -> Resource:
    return {"coding": [{"system": f"{_TERMS}/{system}", "code": code}]}


def _quantity(value: float, unit: str) -> Resource:
    return {"value": value, "unit": unit, "system": "http://unitsofmeasure.org", "code": unit}


def _dosage(dose: Resource, every_hours: int, route: Resource) -> Resource:
    timing = {"repeat": {"frequency": 1, "period": every_hours, "periodUnit": "h"}}
    return {"timing": timing, "route": route, "doseAndRate": [{"doseQuantity": dose}]}
