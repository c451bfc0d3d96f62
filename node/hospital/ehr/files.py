"""The entrance for Patients that are delivered, and for files: parses what they say about their patient.

``record add``, the library and ``POST /v1/records`` send a file as one record. ``record import`` and the gateway send
the Patient apart from the records. ``statements`` decides what each statement does.

A file is *foreign* if it names its patient by identifiers, and none of them has the value of one of this hospital's
MRNs. So is a Consent whose ``organization`` is another member.

A file's names, addresses and deaths are read only under an identifier that the chart has: a file without one may be
in the wrong chart.
"""

import dataclasses
import logging
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, NamedTuple, override

from msgspec.structs import replace

from caretrace.answers.record import PatientChange
from caretrace.protocol.ids import IdKind
from node.formats.analysis.isolated import analyse, read_or_defer
from node.formats.analysis.patient_parts import find_patient_parts, may_have_patient_parts
from node.formats.fhir.elements import URI_SYSTEM, texts_at
from node.formats.fhir.file_formats import RESOURCE_BYTES_MAX
from node.formats.fhir.mrn import Mrn, is_resource_id, normalise_mrn
from node.formats.fhir.patient_matching import merged_pairs, patient_identifiers_in, traits_of
from node.formats.fhir.privacy_choices import choice_in_consent, past_time
from node.formats.hl7v2.events import Hl7Event, Hl7Identifier, Hl7Patient, parse_hl7_event, salvage_patients
from node.hospital.ehr.hl7.adt import AdtHandler
from node.hospital.ehr.hl7.errors import Hl7MessageError
from node.hospital.ehr.hl7.own_mrns import MERGES, RENUMBERINGS
from node.hospital.ehr.hl7.visit_tracker import restrictions_in
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.ehr.statements.model import (
    Death,
    Merge,
    Name,
    SharingChoice,
    Source,
    Statement,
    statements_about,
    with_origin,
)
from node.hospital.ehr.statements.service import StatementService, Subject
from node.hospital.member.context import MemberContext
from node.hospital.member.stored_records import StoredRecordWorker, declare_progress
from node.hospital.member.threads import in_thread
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.planner import IngestError, IngestErrorKind
from node.hospital.records.ingest.request import EHR_SYSTEM, IngestComponents
from node.ledger.contracts.entries import MEMBERS, member_and_predecessors
from node.ledger.contracts.record_state import load_versions, require_record

log = logging.getLogger("caretrace.source")

Json = dict[str, Any]
_NO_MRN = "the file has an opt-out or a protection, which cannot close a chart that has no MRN at this hospital"
_GIVE_MRN = "first give the chart her MRN; see: caretrace patient name --help"


class FileReport(NamedTuple):
    """The statements of one message or resource."""

    source: Source
    subject: Subject
    statements: list[Statement]


class FileEntrance:
    """Reads files with one hospital's settings."""

    def __init__(
        self,
        context: MemberContext,
        index: MasterPatientIndex,
        statements: StatementService,
        feed: AdtHandler,
    ) -> None:
        """``feed`` knows which identifiers of HL7 v2 are this hospital's."""
        self._context = context
        self._index = index
        self._store = index.store
        self._feed = feed
        self.statements = statements

    async def take_file(
        self, chart: bytes, resource: Json, named_by: Sequence[str], *, only_restrictions: bool
    ) -> list[PatientChange]:
        """Apply what a record's content says. Its sender may know the patient by the identifiers ``named_by``.

        Raises:
            IngestError: it has a restriction that could not close the chart.
        """
        changes = list[PatientChange]()
        if may_have_patient_parts(resource):
            reports = await in_thread(self.read, chart, resource, named_by, reads_only=True)
            for each in reports:
                self._require_mrn(each.subject, each.statements)
            for source, subject, stated in reports:
                taken = [each for each in stated if each.restricts or not only_restrictions]
                changes += await self.statements.take(source, subject, taken)
        return changes

    async def take_patients(
        self,
        source: Source,
        chart: bytes,
        mrns: Sequence[str],
        people: Sequence[Json],
        merged: Sequence[tuple[bytes, ...]] = (),
        message: str = "",
        *,
        is_confirmed: bool,
    ) -> list[PatientChange]:
        """Apply delivered Patients that fit a chart, or that somebody has confirmed to be its patient.

        If they were read from an HL7 v2 ``message``, they have its time. A result has only that of MSH-7.

        Raises:
            IngestError: they have a protection that could not close the chart.
        """
        subject = await in_thread(self.statements.subject_of, chart, mrns)
        person = (await in_thread(self._store.report_of_delivery, chart, mrns, people)).person
        stated = self.statements.read_labels(people, is_complete=False)
        self._require_mrn(subject, stated)
        stated += await in_thread(self._merges_of, merged) if merged else []
        notice, _ = await in_thread(self._parse, message, reads_only=True) if message else (None, ())
        time_s = self.statements.updated_s(people)
        if notice and not time_s:
            time_s = self.statements.past_s(notice.occurred if notice.kind == "ADT" else notice.sent)
        stated += statements_about(person, time_s) if subject.named else []
        source = replace(source, is_foreign=self._is_foreign(subject, mrns))
        changes = await self.statements.take(source, subject, stated)
        # The file's documents have these names too, and must pass the check of their patient.
        await self._store.mrn_index.learn(chart, mrns, traits_of(people))
        if source.entrance == "file" or not any(isinstance(each, Name) for each in stated):
            await in_thread(self._store.names.confirm_mrns, chart, mrns)
        is_open = any(each.fact == "name" and each.effect != "applied" for each in changes)
        if is_confirmed and people and not is_open:
            for mrn in mrns:
                await self._index.confirm_person(mrn, replace(person, address="", sex="", contacts=(), death=""))
        return changes

    def _require_mrn(self, subject: Subject, statements: Sequence[Statement]) -> None:
        if self.statements.would_lose_restriction(subject, statements):
            raise IngestError(IngestErrorKind.INVALID, "request.invalid", _NO_MRN, field="patient", hint=_GIVE_MRN)

    def charts_merged_with(self, chart: bytes, pairs: Iterable[tuple[str, str]]) -> list[tuple[bytes, ...]]:
        """Return the merges of a chart with another one, given duplicates and survivors by any identifier. Blocks."""
        store = self._store

        def chart_of(identifier: str) -> bytes | None:
            own = store.own_mrn(identifier)
            return store.load(own).chart if own else store.mrn_index.owner(identifier)

        charts = dict.fromkeys((*filter(None, map(chart_of, pair)),) for pair in pairs)
        return [each for each in charts if len({*each}) == 2 and chart in each]

    def _merges_of(self, merged: Iterable[tuple[bytes, ...]]) -> list[Merge]:
        mrns = ([*map(self._store.mrns_of, each)] for each in merged)
        return [Merge(duplicate[0], survivor[0]) for duplicate, survivor in mrns if duplicate and survivor]

    def with_own_mrns(self, identifiers: Sequence[str], message: str) -> list[str]:
        """Write those of a file's identifiers as this hospital's MRNs that the feed would take from its message."""
        own = {
            Mrn.parse(mrn).value: mrn for each in self._parse(message)[1] for mrn in self._own_mrns(each.identifiers)
        }
        written = (each if is_resource_id(each) else own.get(Mrn.parse(each).value, each) for each in identifiers)
        return [*dict.fromkeys(written)]

    def read(self, chart: bytes, resource: Json, named_by: Sequence[str] = ()) -> list[FileReport]:
        """Return what a file says about a chart's patient, in its order. This blocks."""
        parts = analyse(find_patient_parts, resource)
        subject = self.statements.subject_of(chart)
        known = subject.identifiers
        # Only an import or an admission brings back the name of a patient who was forgotten.
        is_forgotten = self._store.registrar.is_forgotten(known)

        def report(identifiers: Sequence[str], stated: list[Statement], about: list[Statement]) -> FileReport:
            values = {normalise_mrn(each) for each in identifiers if not is_resource_id(each)}
            named = [each for each in known if not is_resource_id(each) and normalise_mrn(each) in values]
            source = Source("file", is_foreign=self._is_foreign(subject, identifiers))
            return FileReport(source, subject._replace(named=named), stated + about * bool(named and not is_forgotten))

        reports = list[FileReport]()
        for message in parts.messages:
            notice, patients = self._parse(message)
            for each in patients:
                identifiers = [f"{min(one.authorities, default='local')}|{one.value}" for one in each.identifiers]
                stated, about = self._read_pid(notice, each)
                found = report(identifiers, with_origin(stated, message), about)
                if found.subject.named or len(patients) == 1:  # A link or a swap of beds names a second patient.
                    reports.append(found)
        of_file = [*named_by, *(each for one in parts.patients for each in patient_identifiers_in(one))]
        if people := sorted(parts.patients, key=lambda each: each.get("active") is False):
            stated = self.statements.read_labels(people, is_complete=False)
            stated += self._merges_of(self.charts_merged_with(chart, merged_pairs(people)))
            person = self._store.report_of_delivery(chart, of_file, people).person
            reports.append(report(of_file, stated, statements_about(person, self.statements.updated_s(people))))
        today = datetime.fromtimestamp(self._context.now_s(), UTC).date()
        for consent in parts.consents:
            if choice := choice_in_consent(consent, today, self._store.opt_outs.forms):
                identifiers = [*of_file, *patient_identifiers_in(consent)]
                found = report(identifiers, [SharingChoice(choice)], [])
                is_foreign = found.source.is_foreign or self._names_another_member(consent)
                reports.append(found._replace(source=replace(found.source, is_foreign=is_foreign)))
        return [each for each in reports if each.statements]

    def _parse(self, message: str) -> tuple[Hl7Event | None, Sequence[Hl7Patient]]:
        """Of a damaged message, the restrictions count."""
        content = message.encode("utf-8-sig", "replace")  # The mark overrules MSH-18.
        forms = self._store.opt_outs.forms
        try:
            notice = parse_hl7_event(content, forms)
        except ValueError:
            return None, salvage_patients(message.encode(errors="replace"), forms)
        return notice, notice.subjects

    def _read_pid(self, notice: Hl7Event | None, patient: Hl7Patient) -> tuple[list[Statement], list[Statement]]:
        """Return the choices, protections and merges in a message, and what it says of the person."""
        time_s = self.statements.past_s(notice.occurred) if notice else 0
        stated = self._as_of_today(restrictions_in(patient, time_s))
        if notice is None:
            return [each for each in stated if each.restricts], []
        about = statements_about(self._feed.report_of("", patient).person, time_s, died_s=time_s)
        if notice.kind != "ADT":
            return stated, [each for each in about if isinstance(each, Death)]
        if notice.event in (*MERGES, *RENUMBERINGS):
            duplicates = self._own_mrns(patient.merged)
            survivors = [each for each in self._own_mrns(patient.identifiers) if each not in duplicates]
            stated += (Merge(duplicate, survivor) for duplicate in duplicates for survivor in survivors[:1])
        return stated, about

    def _as_of_today(self, statements: Iterable[Statement]) -> list[Statement]:
        """Drop the date of a choice that is in the future. A message's own day may be, too."""
        today = datetime.fromtimestamp(self._context.now_s(), UTC).date()
        return [
            SharingChoice(dataclasses.replace(each.choice, decided=past_time(each.choice.decided, today)))
            if isinstance(each, SharingChoice)
            else each
            for each in statements
        ]

    def _own_mrns(self, identifiers: Sequence[Hl7Identifier]) -> list[str]:
        with suppress(Hl7MessageError):  # A file need not have an MRN of this hospital.
            return self._feed.own_mrns(identifiers) if self._store.system else []
        return []

    def _names_another_member(self, consent: Json) -> bool:
        """Tell whether a Consent's custodian is another member. Any other name may be one of this hospital's own."""
        state = self._context.state
        stated = texts_at(consent, "organization.display", "organization.identifier.value")
        names = {"-".join(each.lower().split()) for each in stated}
        own = member_and_predecessors(self._context.member, state)
        return names.isdisjoint(own) and any(MEMBERS.get(state, each) for each in names if each.isascii())

    def _is_foreign(self, subject: Subject, identifiers: Sequence[str]) -> bool:
        neutral = ("", URI_SYSTEM, self._store.national_system)
        values = {normalise_mrn(each) for each in identifiers if Mrn.parse(each).system not in neutral}
        return bool(values) and values.isdisjoint(map(normalise_mrn, subject.mrns))


class StoredFileWorker(StoredRecordWorker):
    """Reads the files that releases up to 0.14.1 have stored without applying them. Its jobs are those that refuse."""

    name = "stored_files"
    progress = declare_progress(
        "files read for refusals", "how far the stored files were read for refusals after an upgrade"
    )

    def __init__(self, context: MemberContext, components: IngestComponents, entrance: FileEntrance) -> None:
        super().__init__(context, components.fact_store.data_keys)
        self._components = components
        self._entrance = entrance
        self._logged = set[bytes]()

    @override
    def find(self, version: bytes) -> Iterator[bytes]:
        """Yield a file that has a refusal or a protection."""
        if self._read_restrictions(version):
            yield version

    @override
    async def correct(self, record: bytes) -> bool:
        """Hand its refusals and protections in. They wait until the chart has an MRN."""
        reports = await in_thread(self._read_restrictions, record, reads_only=True)
        if any(self._entrance.statements.would_lose_restriction(each.subject, each.statements) for each in reports):
            if record not in self._logged:
                self._logged.add(record)
                log.warning("record %s: %s; %s", IdKind.RECORD.id(record), _NO_MRN, _GIVE_MRN)
            return False
        for source, subject, stated in reports:
            await self._entrance.statements.take(replace(source, is_stored=True), subject, stated)
        return True

    def _read_restrictions(self, version: bytes) -> list[FileReport]:
        held = self._components.held
        known = self._components.fact_store.find(version)
        facts = known.facts if known else None
        if facts and (
            facts.address.system == EHR_SYSTEM or not (facts.holds or facts.type in ("Bundle", "Patient", "Consent"))
        ):
            return []
        entry = require_record(self._context.state, version)
        is_current = load_versions(self._context.state, version)[-1] == version and held.data_keys.has(version)
        if not is_current or self._components.fact_store.is_erased(version):
            return []
        if held.blob_and_size_of(version, entry)[1] > RESOURCE_BYTES_MAX:
            return []
        content = b"".join(held.content(version, entry))
        resource = read_or_defer(content)
        reports = self._entrance.read(entry.patient, resource) if resource else []
        restricting = (each._replace(statements=[e for e in each.statements if e.restricts]) for each in reports)
        found = [each for each in restricting if each.statements]
        if found and IngestRecordLookup(self._components.fact_store, entry.patient).has_from_feed(content):
            return []  # The feed has applied them, and may have ended them since.
        return found
