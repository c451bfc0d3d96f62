"""A hospital's EHR in a story: writes the model's people and facts as FHIR, and sends HL7 messages about them."""

import time
from collections.abc import Awaitable, Callable
from itertools import count
from urllib.parse import parse_qs

from tests.simulation.years.stories.model import Fact, Person
from tests.support.mock_ehr import Json, MockEhr, Response, entry, outcome, patient

NUMBER_SYSTEMS = {"north": "urn:oid:2.999.1", "south": "urn:oid:2.999.2"}
TERMS = "http://terminology.hl7.org/CodeSystem"
LABORATORY = [{"coding": [{"system": f"{TERMS}/observation-category", "code": "laboratory"}]}]
HBA1C = {"coding": [{"system": "http://loinc.org", "code": "4548-4"}]}


def resource_of(fact: Fact, patient_id: str) -> Json:
    marker, number = fact.now.marker, int(float(fact.versions[0].marker))
    more: Json = {}
    if fact.kind == "Observation":
        day = time.strftime("%Y-%m-%d", time.gmtime(1_700_000_000 + number * 86_400))
        value = {"value": float(marker), "unit": "%"}
        more = {"category": LABORATORY, "code": HBA1C, "valueQuantity": value, "effectiveDateTime": day}
    if fact.now.labels:
        more["meta"] = {"security": [{"system": f"{TERMS}/v3-ActCode", "code": each} for each in fact.now.labels]}
    return entry(fact.kind, f"f{number}", f"finding {marker}", patient_id, **more)


class Ehr:
    """One EHR, with its integration engine.

    Attributes:
        withheld: the types that it leaves out of searches, with a warning.
        failing: the types for which it answers with an error.
        messages: all that it has sent.
        backed_up: how many of them came before the last backup.
    """

    def __init__(self, hospital: str, server: MockEhr, deliver: Callable[[str], Awaitable[bool]]) -> None:
        """``deliver`` hands a message to the hospital's node, and tells whether that has accepted it."""
        self.server, self.deliver = server, deliver
        self.withheld: set[str] = set()
        self.failing: set[str] = set()
        self.messages: list[str] = []
        self.backed_up = 0
        self._hospital, self._ids = hospital, count(1)
        self._facts: dict[str, Fact] = {}
        server.intercept = self._misbehave

    def patient_of(self, person: Person, own_id: str = "", number: str = "") -> Json:
        """Return a person's Patient resource, or a duplicate with another id and number."""
        identifier = {"system": NUMBER_SYSTEMS[self._hospital], "value": number or person.numbers[self._hospital]}
        found = patient(own_id or person.nickname, "", person.family, person.given, person.born)
        return found | {"identifier": [identifier], "gender": "female"}

    def write_person(self, person: Person) -> None:
        self.server.put(self.patient_of(person))

    def write_fact(self, fact: Fact, patient_id: str = "") -> None:
        resource = resource_of(fact, patient_id or fact.now.owner.nickname)
        self.server.put(resource)
        self._facts[name := f"{fact.kind}/{resource['id']}"] = fact
        if fact.now.is_deleted:
            self.server.delete(name)

    def pid(self, person: Person) -> str:
        return (
            f"PID|1||{person.numbers[self._hospital]}||{person.family}^{person.given}||{person.born.replace('-', '')}|F"
        )

    async def send(self, event: str, *segments: str) -> bool:
        sent = time.strftime("%Y%m%d%H%M%S+0000", time.gmtime(time.time()))
        header = (
            f"MSH|^~\\&|EHR|{self._hospital}|CareTrace|{self._hospital}|{sent}||ADT^{event}|{next(self._ids)}|P|2.5"
        )
        self.messages.append("\r".join([header, f"EVN|{event}|{sent}", *segments, ""]))
        return await self.deliver(self.messages[-1])

    def _misbehave(self, target: str) -> Response | None:
        kind, _, query = target.partition("?")
        if kind.partition("/")[0] in self.failing:
            return outcome(500, "the database does not answer", "exception")
        if kind in self.withheld and "patient" in parse_qs(query):
            issue = {"severity": "warning", "code": "suppressed", "diagnostics": "Some entries are left out."}
            note = {"resource": {"resourceType": "OperationOutcome", "issue": [issue]}, "search": {"mode": "outcome"}}
            return 200, {}, {"resourceType": "Bundle", "type": "searchset", "entry": [note]}
        if (fact := self._facts.get(target)) and not fact.now.is_deleted:
            fact.unseen_moves.clear()
        return None
