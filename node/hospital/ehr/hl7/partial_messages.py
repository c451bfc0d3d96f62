"""Applies what cannot wait of a message that is parked for its encoding. Only its ``readable_part`` counts.

* An ADT event takes effect, so that an admitted patient has a chart and a treatment, and a discharge ends that.
* What the message corrects or takes back is marked in the chart, as during an opt-out. Its content is not stored.
* It never merges, links or moves anything, and ends no restriction. The inbox has set its refusals before.

The message must show whose it is: by a readable name and birth date, or by an MRN whose patient has its birth date. A
new patient with an unreadable name gets no chart, and the desk gets a task (``mismatches``).

Once the encoding is set, the whole message is carried out like a late one.
"""

import dataclasses

from node.formats.fhir.patient_matching import Demographics, demographics_of
from node.formats.hl7v2.events import Hl7Event, Hl7Patient, msh_line_of, parse_hl7_event
from node.formats.hl7v2.readable import readable_part
from node.hospital.ehr.hl7.adt import AdtHandler
from node.hospital.ehr.hl7.errors import Hl7MessageError
from node.hospital.ehr.hl7.message_store import Hl7MessageStore
from node.hospital.ehr.hl7.own_mrns import RELATING_EVENTS
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.ehr.stays.statements import ADMISSIONS, DISCHARGES
from node.hospital.member.threads import in_thread
from node.hospital.people.identity_rules import compare_traits, conflicting_traits
from node.hospital.people.unclaimed import PatientRegistrationError


class PartialMessageHandler:
    """Carries out such messages of one hospital. A second call for a message has no second effect."""

    def __init__(self, handler: AdtHandler, messages: Hl7MessageStore, index: MasterPatientIndex) -> None:
        self._handler = handler
        self._messages = messages
        self._index = index

    async def carry_out(self, message: bytes) -> None:
        """Apply the readable part of a message.

        Raises:
            Hl7MessageError, PatientRegistrationError, VaultError: it must be tried again soon.
        """
        readable = await in_thread(readable_part, message, reads_only=True)
        try:
            if notice := await in_thread(self._read, message, readable, reads_only=True):
                await self._apply(notice, readable)
        except (Hl7MessageError, PatientRegistrationError) as error:
            if error.is_transient:  # Any other obstacle is reported when the whole message is carried out.
                raise

    async def _apply(self, notice: Hl7Event, readable: bytes) -> None:
        (patient,) = notice.subjects
        if notice.kind == "ADT":
            await self._handler.carry_out(notice, msh_line_of(readable).encode(), ())
        mrns = self._handler.own_mrns(patient.identifiers)
        if (chart := await self._index.chart_of(*mrns)) is None:
            return
        if await in_thread(self._fits, chart, mrns, patient):
            await self._messages.apply_retractions(readable, notice.kind, chart, mrns)

    def _fits(self, chart: bytes, mrns: list[str], patient: Hl7Patient) -> bool:
        store = self._index.store
        return not store.is_held(chart) and not store.check_document(chart, mrns, patient.resource)

    def _read(self, message: bytes, readable: bytes) -> Hl7Event | None:
        """Return the event as far as it counts; None if nothing does. This blocks."""
        as_sent = parse_hl7_event(message)
        if len(as_sent.subjects) != 1 or (as_sent.kind == "ADT" and as_sent.event in RELATING_EVENTS):
            return None
        try:
            notice = parse_hl7_event(readable)
        except ValueError:  # Not even its header is readable.
            return None
        if len(notice.subjects) != 1 or not (patient := self._identify(notice.subjects[0], as_sent.subjects[0])):
            return None
        patient = dataclasses.replace(patient, protections={}, choices=(), deleted=frozenset())
        notice = dataclasses.replace(notice, subjects=(patient,), fingerprint=f"{as_sent.fingerprint} in part")
        return _with_visit_of(as_sent, notice)

    def _identify(self, readable: Hl7Patient, as_sent: Hl7Patient) -> Hl7Patient | None:
        """Return the patient with her readable or her stored name; None if nothing shows who she is."""
        mrns = self._handler.own_mrns(readable.identifiers)
        if mrns != self._handler.own_mrns(as_sent.identifiers):
            return None  # PID-2 has stood in for an unreadable PID-3, and may be another patient's MRN.
        stated = self._handler.report_of("", readable).person
        if stated.family and stated.birth_date:
            return readable
        # The birth date is only compared, so it may stand behind an unreadable byte.
        birth_date = demographics_of([as_sent.resource]).birth_date
        stated = Demographics(birth_date=birth_date, national_id=stated.national_id)
        for entry in map(self._index.store.load, mrns):
            known = entry.person
            is_hers = compare_traits(known, stated).get("birth date") and not conflicting_traits(known, stated)
            if is_hers and not entry.state.hold:
                return dataclasses.replace(readable, resource={"identifier": [], **known.resource()})
        return None


def _with_visit_of(as_sent: Hl7Event, readable: Hl7Event) -> Hl7Event:
    """Keep a cut PV1 from meaning another visit, or an open one instead of one that is over.

    The number is only compared with those of her other messages, so it may stand behind an unreadable byte.
    """
    may_be_over = as_sent.discharged != readable.discharged and readable.event not in (*ADMISSIONS, *DISCHARGES)
    return dataclasses.replace(
        readable,
        visit=as_sent.visit if as_sent.visit.isascii() else "",
        patient_class="" if may_be_over else readable.patient_class,
    )
