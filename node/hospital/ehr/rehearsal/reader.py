"""Reads messages and resources as the node would, and counts what it would do.

A message meets the feed's checks in the feed's order. Of one that the node would park, only the restrictions apply.
Resources count as the EHR's. Two things are left out, because they need the node's store: merges, and the comparison
of a message with its chart's name.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import MAXYEAR, UTC, datetime
from typing import Any

from msgspec.structs import replace

from node.formats.analysis.classification import classify_resource
from node.formats.analysis.identity_keys import to_relative_reference, without_version
from node.formats.conversion.settings import ConversionSettings
from node.formats.fhir.consent_forms import STEPS, Question
from node.formats.fhir.elements import FhirError, objects_at, texts_at
from node.formats.fhir.mrn import normalise_mrn
from node.formats.fhir.patient_matching import patient_security_labels, subject_references_of
from node.formats.fhir.privacy_choices import choice_in_consent
from node.formats.hl7v2.charsets import Hl7File
from node.formats.hl7v2.events import (
    Hl7Patient,
    is_for_training,
    msh_components_of,
    parse_hl7_event,
    salvage_event_s,
    salvage_patients,
)
from node.formats.hl7v2.parser import hl7_to_resources
from node.hospital.ehr.hl7.encodings import read_in_senders_encoding, sender_of
from node.hospital.ehr.hl7.errors import NO_MRN, Hl7MessageError
from node.hospital.ehr.hl7.message_store import convert_message, types_lost_without
from node.hospital.ehr.hl7.own_mrns import MrnReader
from node.hospital.ehr.hl7.visit_tracker import restrictions_in
from node.hospital.ehr.questions.rules import HospitalScale
from node.hospital.ehr.rehearsal import sightings
from node.hospital.ehr.rehearsal.findings import NO_PATIENT, FindingCounter, Sighting
from node.hospital.ehr.rehearsal.patients import RehearsedPatient
from node.hospital.ehr.rehearsal.privacy import PersonalWords
from node.hospital.ehr.rehearsal.report import OpenSetting, RehearsalReport, UnreadFiles
from node.hospital.ehr.rehearsal.samples import Sample, Unreadable
from node.hospital.ehr.statements.model import EHR, Protection, SharingChoice, Source, Statement
from node.hospital.people.code_answers import forms_of
from node.hospital.people.protections import protection_flags_from_ehr
from node.settings.config import Config

Json = dict[str, Any]

_CODE_PAGES = ("windows-1252", "windows-1250", "windows-1251", "windows-1253", "windows-1254", "cp850")
_ASCII = bytes(range(0x80))
_LETTERS_SHOWN = 8


class Rehearsal:
    """One rehearsal with one hospital's settings."""

    def __init__(self, config: Config, now: datetime) -> None:
        source = config.source
        self._settings = source
        self._conversion = ConversionSettings(source)
        self._mrns = MrnReader(config)
        self._scale = HospitalScale(source, forms_of(source))
        self._today = now.astimezone(UTC).date()
        self._now_ms = int(now.timestamp() * 1000)
        tables = (source.consent_forms, source.consent_values, source.sensitive_tests, source.sender_encodings)
        self._words = PersonalWords(name for table in tables for name in table)
        self._counter = FindingCounter(self._words)
        self._numbers = dict[str, int]()
        self._restricted = defaultdict[int, RehearsedPatient](RehearsedPatient)
        self._unreadable_bytes = defaultdict[str, Counter[int]](Counter)
        self._unread = dict[str, UnreadFiles]()
        self._totals = Counter[str]()
        self._questions = set[Question | None]()

    def read(self, sample: Sample, file_number: int) -> None:
        """Count one message or resource."""
        try:
            if isinstance(sample, bytes):
                self._read_message(sample)
            elif isinstance(sample, dict):
                self._read_resource(sample, {})
        except FhirError, RecursionError:
            sample = Unreadable("the node would refuse it as invalid")
        except Exception as error:  # noqa: BLE001 - it must not end a week's rehearsal, and its text may quote a patient
            sample = Unreadable(f"it has caused an internal error ({type(error).__name__}); please report that")
        if isinstance(sample, Unreadable):
            self._unread.setdefault(sample.why, UnreadFiles(why=sample.why, count=0, first_file=file_number)).count += 1

    def report(self, file_count: int) -> RehearsalReport:
        """Return the result so far."""
        steps = Counter(each.step(self._scale, self._today) for each in self._restricted.values())
        steps["nothing"] += len({*self._numbers.values()}) - len(self._restricted)
        return RehearsalReport(
            files=file_count,
            messages=self._totals["messages"],
            resources=self._totals["resources"],
            unusable=self._totals["unusable"],
            steps={step: steps[step] for step in STEPS},
            questions=len(self._questions - {None}),
            tasks=sum(each.count_tasks() for each in self._restricted.values()),
            findings=self._counter.findings(),
            unread=[*self._unread.values()],
            settings=[*map(self._with_letters, self._counter.open_settings())],
        )

    def _with_letters(self, setting: OpenSetting) -> OpenSetting:
        """Show a sender's commonest bytes in the usual code pages. The operator knows the right letters."""
        if setting.table != "sender_encodings":
            return setting
        counted = self._unreadable_bytes[setting.keys[0]].most_common(_LETTERS_SHOWN)
        commonest = bytes(sorted(byte for byte, _ in counted))  # In the order of their coming, they spell a name.
        pages = dict[str, str]()
        for page in _CODE_PAGES if commonest else ():
            with suppress(UnicodeDecodeError):
                pages.setdefault(" ".join(commonest.decode(page)), page)
        return replace(setting, hint="\n".join(f"as {page}, it has: {letters}" for letters, page in pages.items()))

    def _number_of(self, names: Sequence[str]) -> int:
        """Return the number of the patient with some MRNs or references."""
        number = next((self._numbers[each] for each in names if each in self._numbers), len(self._numbers))
        self._numbers.update((each, number) for each in names if each not in self._numbers)
        return number if names else NO_PATIENT

    def _count(self, found: Iterable[Sighting], patient: int) -> None:
        for sighting in found:
            self._counter.add(sighting, patient)
            if sighting.table == "confidentiality_codes":
                self._questions.add(Question("confidentiality", sighting.names[0]))

    def _take(self, statements: Sequence[Statement], source: Source, patient: int) -> None:
        if statements and patient != NO_PATIENT:
            self._restricted[patient].take(statements, source, self._scale.forms, self._now_ms)

    # --- HL7 v2 -----------------------------------------------------------------------------------------------------

    def _read_message(self, sent: bytes) -> None:
        self._totals["messages"] += 1
        message = read_in_senders_encoding(sent, self._settings)
        sender = sender_of(sent)
        kind, event, *_ = msh_components_of(sent, 9)
        patients, event_s, obstacle = self._check(message)
        is_refused = is_for_training(sent) and not self._settings.mllp_test_messages
        if is_refused:
            obstacle = ("refused, because MSH-11 marks a test; see source.mllp_test_messages", "")
        numbers = [self._identify(each) for each in patients]
        for patient, number in zip(patients, numbers, strict=True):
            stated = restrictions_in(patient)
            is_heeded = not is_refused and bool(self._mrns_of(patient))
            counting = [each for each in stated if is_heeded and (each.restricts or not obstacle)]
            self._count((self._sight(each, is_counting=each in counting) for each in stated), number)
            self._take(counting, Source("feed", event_s), number)
        first = next(iter(numbers), NO_PATIENT)
        self._totals["unusable"] += obstacle is not None
        outcome = self._read_content(message, kind, first)
        effect = obstacle or (outcome, "")
        self._counter.add(Sighting("sender", (sender,), "^".join(filter(None, (kind, event))), *effect), first)
        if message.fault:
            self._unreadable_bytes[sender].update(sent.translate(None, _ASCII))
            self._counter.add(Sighting("encoding", (sender,), "unknown", "parked", table="sender_encodings"), first)
        elif not sent.isascii():
            self._counter.add(Sighting("encoding", (sender,), message.decoded[0].encoding, "read"), first)

    def _check(self, message: Hl7File) -> tuple[Sequence[Hl7Patient], int, tuple[str, str] | None]:
        """Return a message's patients, its event time, and what the node would do instead of carrying it out."""
        try:
            notice = parse_hl7_event(message, self._scale.forms)
        except ValueError as error:
            return salvage_patients(message, self._scale.forms), salvage_event_s(message), ("damaged", str(error))
        try:
            self._mrns.check(notice)
        except Hl7MessageError as error:
            effect = "parked for its MRN" if error.code == NO_MRN else "not supported"
            return notice.subjects, notice.event_s, (effect, str(error))
        return notice.subjects, notice.event_s, ("parked for its encoding", "") if message.fault else None

    def _sight(self, statement: Statement, *, is_counting: bool) -> Sighting:
        """What a parked message says is listed too, so that one rehearsal finds all settings."""
        assert isinstance(statement, SharingChoice | Protection), "a message restricts only by forms and flags"
        if isinstance(statement, SharingChoice):
            self._questions.add(statement.choice.open_question)
            sighting = sightings.sight_form(statement.choice, self._scale)
        else:
            self._questions.add(self._scale.question_of_flag(statement.mark) if statement.restricts else None)
            sighting = sightings.sight_flag(statement, self._scale)
        return sighting if is_counting else sighting._replace(effect=sightings.WAITS)

    def _identify(self, patient: Hl7Patient) -> int:
        self._words.learn(patient.resource)
        self._words.learn_identifier(patient.account)
        return self._number_of(self._mrns_of(patient) or [f"other {each.value}" for each in patient.identifiers[:1]])

    def _mrns_of(self, patient: Hl7Patient) -> list[str]:
        with suppress(Hl7MessageError):  # ``_check`` has the cause.
            return [*map(normalise_mrn, self._mrns.own_mrns(patient.identifiers))]
        return []

    def _read_content(self, message: Hl7File, kind: str, patient: int) -> str:
        """Count the codes of a message that would be stored. Return what would become of its content."""
        is_wanted = kind in map(str.upper, self._settings.mllp_store)
        if self._settings.fhir and not is_wanted:
            return "event only"
        clinical = convert_message(message, kind, self._conversion)
        if clinical and not is_wanted and types_lost_without(clinical, kind):
            return "discarded; see source.mllp_store"
        if not (clinical and is_wanted):
            return "event only" if kind == "ADT" else "ignored"
        with suppress(ValueError):  # Its conversion has a gap for that.
            codes = tuple(code for each in hl7_to_resources(message) for code in texts_at(each, "meta.security.code"))
            self._count(sightings.sight_record(sightings.classify_confidentiality(codes), self._conversion), patient)
        for conversion in clinical.conversions:
            self._count(sightings.sight_conversion(conversion, self._conversion), patient)
        return "accepted"

    # --- FHIR -------------------------------------------------------------------------------------------------------

    def _read_resource(self, resource: Json, aliases: dict[str, str]) -> None:
        """``aliases`` has the name of each Patient in the Bundle around it, by its ``fullUrl``."""
        kind = str(resource.get("resourceType"))
        if kind == "Bundle":
            self._read_bundle(resource)
            return
        self._totals["resources"] += 1
        patient = self._number_of(_patient_names(resource, aliases))
        self._counter.add(Sighting("sender", ("FHIR",), kind, "read"), patient)
        self._words.learn_names(texts_at(resource, "subject.display", "patient.display"))
        if kind == "Patient":
            self._words.learn(resource)
            labels = sorted(patient_security_labels([resource]))
            self._count((sightings.sight_patient_label(each, self._scale) for each in labels), patient)
            self._take([Protection(*each) for each in protection_flags_from_ehr([resource]).items()], EHR, patient)
        elif kind == "Consent":
            if choice := choice_in_consent(resource, self._today, self._scale.forms):
                self._counter.add(self._sight(SharingChoice(choice), is_counting=True), patient)
                self._take([SharingChoice(choice)], EHR, patient)
        else:
            found = classify_resource(resource, None, MAXYEAR)
            self._count((*sightings.sight_record(found, self._conversion), *sightings.sight_topics(resource)), patient)

    def _read_bundle(self, bundle: Json) -> None:
        entries = [(entry, each) for entry in objects_at(bundle, "entry") for each in objects_at(entry, "resource")]
        aliases = dict[str, str]()
        for entry, resource in entries:
            if resource.get("resourceType") == "Patient" and (url := entry.get("fullUrl")):
                resource.setdefault("id", str(url))
                aliases[str(url)] = f"Patient/{resource['id']}"
        for _, resource in entries:
            self._read_resource(resource, aliases)


def _patient_names(resource: Json, aliases: dict[str, str]) -> list[str]:
    """Return the references and identifiers by which a resource names its patient."""
    if resource.get("resourceType") == "Patient":
        return [f"Patient/{each}" for each in texts_at(resource, "id")]
    for _, subject in subject_references_of(resource):
        for reference in texts_at(subject, "reference") if isinstance(subject, dict) else ():
            name = aliases.get(reference) or to_relative_reference(without_version(reference)).removeprefix("/")
            if name.startswith("Patient/"):
                return [name]
    return [each for path in ("subject", "patient") for each in texts_at(resource, f"{path}.identifier.value")][:1]
