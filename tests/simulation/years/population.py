"""Patients and physicians of a simulated network, and a model of who may read what that never asks the rules."""

from collections.abc import Sequence
from dataclasses import dataclass, field

import trio

from caretrace.keys.encryption import Release
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.consent import Exclude, Grant
from caretrace.protocol.people import ChooseMember, EnrolPractitioner, Follow, RegisterPatient
from caretrace.protocol.record import RequestErasure
from caretrace.protocol.signatures import public_key_of
from caretrace.protocol.transaction import derived_id
from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.records.ingest.uploads import RecordMetadata
from node.ledger.contracts.entries import RECORDS
from tests.simulation.years.consortium import Consortium
from tests.simulation.years.sites import Site
from tests.support.hospitals import blob_of, content_of, read
from tests.support.provisions import provision
from tests.support.small_ledger import Actor

READING = {"actions": ("read",), "purposes": ("TREAT",)}
ENROLLED_S = 11 * 366 * 86_400


@dataclass(eq=False)
class Person:
    """``member`` is the name under which the person came, and ``site`` does that member's work now."""

    actor: Actor
    member: str
    site: Site


@dataclass(frozen=True)
class Record:
    id: bytes
    content: bytes
    is_hidden: bool
    """It has the label that its patient has excluded for everybody."""


@dataclass(eq=False)
class Patient(Person):
    """A patient with consents for one hospital and one physician. The second is paused if the physician moves."""

    hospital: str
    physician: Person
    is_asleep: bool = False
    records: list[Record] = field(default_factory=list)

    def lets_in(self, physician: Person, record: Record) -> bool:
        by_name = physician is self.physician and not self.is_asleep
        return (by_name or physician.member == self.hospital) and not record.is_hidden


class ServiceKey:
    """Signs as a member's node."""

    def __init__(self, site: Site) -> None:
        self.seed = site.node.hospital.custodian.service_seed
        self.key = public_key_of(self.seed)


class Population:
    """Everybody who uses the network, and their records."""

    def __init__(self, network: Consortium) -> None:
        self.patients: list[Patient] = []
        self.physicians: list[Person] = []
        self._network = network
        self._chance = network.calendar.random
        self._seen = network.calendar.seen
        self._erased: list[bytes] = []

    async def hire(self, site: Site) -> None:
        self.physicians.append(Person(Actor(f"physician of {site.name}"), site.name, site))
        await self._enrol(self.physicians[-1])

    async def _enrol(self, physician: Person) -> None:
        actor = physician.actor
        site = physician.site
        now_s = self._network.now_s
        enrolment = EnrolPractitioner(actor.sealing_key, "physician", now_s, now_s + ENROLLED_S)
        await self._network.do(site, enrolment, [actor, ServiceKey(site)])

    async def admit(self, site: Site) -> None:
        """Register a patient with consents for the hospital and a physician elsewhere. Exclude records about HIV."""
        others = [each for each in self.physicians if each.site is not site]
        actor = Actor(f"patient of {site.name}")
        physician = self._chance.choice(others)
        patient = Patient(actor, site.name, site, site.name, physician)
        await self._network.do(site, RegisterPatient(actor.sealing_key), [actor, ServiceKey(site)])
        self.patients.append(patient)
        await self.add_record(patient, site, is_hidden=False)
        await self.add_record(patient, site, is_hidden=True)
        for whom in ({"members": (site.name,)}, {"practitioners": (physician.actor.key,)}):
            await self._sign(patient, Grant(provision(**whom, **READING), None))
        tagged = await site.node.hospital.label_tags.for_rule(actor.key, "HIV")
        await self._sign(patient, Exclude(provision("deny", tags=(tagged.tag,)), False))

    async def _sign(self, patient: Patient, call: object) -> None:
        await self._network.do(patient.site, call, [patient.actor], patient.member)

    async def add_record(self, patient: Patient, site: Site, *, is_hidden: bool) -> None:
        # The node takes a long word for encoded data, and withholds that while the patient hides a topic.
        content = b"Result " + self._chance.randbytes(self._chance.randint(1, 3000)).hex(" ", 2).encode()
        about = RecordMetadata(
            patient=patient.actor.key, categories=("laboratory",), sensitivities=("HIV",) * is_hidden
        )
        record = (await site.node.hospital.uploads.upload(content_of(content), about)).record
        await self._network.until("a record is registered", lambda: RECORDS.get(self._network.state, record))
        patient.records.append(Record(record, content, is_hidden))

    async def visit(self, site: Site | None = None) -> None:
        """Let some patient get a record from their own hospital."""
        patient = self._chance.choice([each for each in self.patients if site in (None, each.site)] or self.patients)
        await self.add_record(patient, patient.site, is_hidden=self._chance.random() < 0.4)

    async def erase(self, site: Site) -> None:
        """Let a patient erase one of the records that a site keeps. Each patient keeps the first two."""
        kept = set(site.node.hospital.data_keys.records())
        found = [(each, record) for each in self.patients for record in each.records[2:] if record.id in kept]
        if found:
            patient, record = self._chance.choice(found)
            await self._sign(patient, RequestErasure(record.id))
            await self._network.until(
                "the key is destroyed", lambda: record.id not in site.node.hospital.data_keys.records()
            )
            await self._network.settle()
            patient.records.remove(record)
            self._erased.append(record.id)
            self._seen["records erased after a backup"] += 1

    async def move_patient(self, patient: Patient, site: Site) -> None:
        await self._network.do(site, ChooseMember(None), [patient.actor, ServiceKey(site)])
        patient.member = site.name
        patient.site = site

    async def move_physician(self, physician: Person, site: Site) -> None:
        physician.member = site.name
        physician.site = site
        await self._enrol(physician)
        for patient in self.patients:
            patient.is_asleep |= patient.physician is physician

    async def follow(self) -> None:
        """Let each patient whose physician has moved say yes, or not yet."""
        for patient in self.patients:
            if patient.is_asleep and self._chance.random() < 0.5:
                await self._sign(patient, Follow(patient.physician.actor.key, patient.physician.member, None))
                patient.is_asleep = False

    def hand_over(self, old: Site, successor: Site) -> None:
        for person in (*self.patients, *self.physicians):
            if person.site is old:
                person.site = successor

    async def check(self, *, but: Sequence[bytes] = ()) -> None:
        """Let each patient read all their records, and each physician try a plain and a hidden one of each patient."""
        wrong: list[str] = []

        async def expect(reader: Person, patient: Patient, record: Record) -> None:
            found = await self._read(reader, record.id, "PATRQT" if reader is patient else "TREAT")
            is_allowed = reader is patient or patient.lets_in(reader, record)
            self._seen["reads" if is_allowed else "refusals"] += 1
            if found != (record.content if is_allowed else "consent.denied"):
                what = f"record {patient.records.index(record)} of the {patient.actor.name}"
                result = f"cannot read {what}: {found}" if isinstance(found, str) else f"wrongly reads {what}"
                wrong.append(f"the {reader.actor.name}, at {reader.site.name}, {result}")

        async with trio.open_nursery() as nursery:
            for patient in self.patients:
                records = [record for record in patient.records if record.id not in but]
                for record in records:
                    nursery.start_soon(expect, patient, patient, record)
                self._chance.shuffle(records)
                plain, hidden = ([each for each in records if each.is_hidden is kind][:1] for kind in (False, True))
                for physician in (each for each in self.physicians if each.site.node):
                    has_consent = any(patient.lets_in(physician, record) for record in plain)
                    for record in plain + hidden * has_consent:
                        nursery.start_soon(expect, physician, patient, record)
        assert not wrong, "\n".join(wrong)
        # A restored node destroys the keys that its backup has brought back once it has the current ledger.
        stores = [site.node.hospital.data_keys for site in self._network.sites]
        await self._network.until(
            "no node has an erased record", lambda: not any(each.has(one) for each in stores for one in self._erased)
        )

    async def _read(self, reader: Person, record: bytes, purpose: str) -> bytes | str:
        """Return a record's content, fetched through the reader's hospital, or the code of the refusal."""
        actor = reader.actor
        node = reader.site.node
        network = self._network
        outcome = await network.send(reader.site, RequestAccess(record, purpose), [actor], reader.member)
        if outcome.code != "ok":
            return outcome.code
        access = derived_id(outcome.id)
        commitment = RECORDS.get(network.state, record).commitment
        try:
            released = await node.hospital.record_fetcher.fetch_key(access)
            blob = await blob_of(node.hospital, access)
        except ReleaseRefusedError as withheld:
            return withheld.code
        release = Release(
            chain_id=network.chain_id,
            access=access,
            record=record,
            version=0,
            recipient=actor.key,
            sealing_key=actor.sealing_key,
            purpose=purpose,
            commitment=commitment,
        )
        return read(released, blob, release, actor)
