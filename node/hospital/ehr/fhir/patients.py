"""Finds a person among the EHR's patients by MRN. Blocking.

FHIR records a merge in ``Patient.link``: the *duplicate* has ``replaced-by``, and the *survivor* has ``replaces``. An
EHR may write only one of the two, and may leave records under the duplicate's id. So the links are followed in both
directions, and a person has all these ids. ``merges`` then decides which of them belong to a chart.
"""

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any, NamedTuple

from node.formats.analysis.identity_keys import to_relative_reference, without_version
from node.formats.fhir.elements import FhirError, objects_at, values_at
from node.formats.fhir.file_formats import parse_resource
from node.formats.fhir.mrn import Mrn
from node.formats.fhir.patient_matching import (
    IdentityTraits,
    PatientReferenceMatcher,
    contained_resources_by_id,
    group_same_people,
    identifier_pairs_of,
    is_placeholder_identifier,
    merge_links_of,
    merged_identifiers,
    merged_ids,
    subject_references_of,
    traits_of,
)
from node.hospital.ehr.fhir.client import NAME, EhrClient, EhrError, EhrRefusedError, identifier_query

MERGES_MAX = 64

Json = dict[str, Any]


class PatientIdentityError(Exception):
    """It is not certain which of the EHR's patients is meant, so nothing is copied. ``code`` is stable."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


class EhrPerson(NamedTuple):
    """The Patient resources of one person at a server. There are several after a merge.

    ``strangers`` are the ids of other people, whatever a link of these resources still says.
    """

    resources: tuple[Json, ...]
    server: str
    strangers: frozenset[str] = frozenset()

    @property
    def ids(self) -> list[str]:
        """The ids under which the EHR may have records."""
        return [str(each["id"]) for each in self.resources]

    @property
    def names(self) -> PatientReferenceMatcher:
        """All names by which a resource may refer to the person."""
        ids = frozenset(self.ids).union(*map(merged_ids, self.resources)) - self.strangers
        mrns = frozenset[tuple[str, str]]().union(*map(identifier_pairs_of, self.resources))
        # Without addresses, a reference by the whole address counts too: EHRs behind a proxy write their inner one.
        return PatientReferenceMatcher(ids, identifiers=mrns)

    def mrns(self, system: str) -> list[str]:
        """Return the person's MRNs, as ``system|value``: first those that are in use."""
        current = sorted(self.resources, key=is_replaced)
        listed = [each for one in current for each in objects_at(one, "identifier")]
        listed.sort(key=lambda each: each.get("use") == "old")
        found = (f"{system}|{each['value']}" for each in listed if each.get("system") == system and "value" in each)
        return [each for each in dict.fromkeys(found) if not is_placeholder_identifier(each)]

    def mrn_of(self, own_id: str, system: str) -> str:
        """Return the MRN that one of the patients uses. Without one, it is ``|Patient/id``."""
        alone = self.without({*self.ids} - {own_id})
        return next(iter(alone.mrns(system)), f"|Patient/{own_id}")

    def rank(self, system: str, mrns: Sequence[str]) -> int:
        """Return the person's position among a chart's MRNs. A current MRN ranks before a former one."""
        in_use = {self.mrn_of(each, system) for each in self.ids}
        # The positions of the current MRNs, then those of all MRNs, then a last place for a person with none of them.
        listed = [*(each in in_use for each in mrns), *(each in self.mrns(system) for each in mrns), True]
        return listed.index(True)

    def without(self, ids: Collection[str]) -> EhrPerson:
        """Return the person without some patients who are other people."""
        rest = tuple(each for each in self.resources if str(each["id"]) not in ids)
        return EhrPerson(rest, self.server, self.strangers.union(ids))

    def groups(self) -> list[EhrPerson]:
        """Split the patients into those whom the EHR has merged.

        A patient who is still in use, and has no link, is not merged just because another one claims to replace them.
        """
        replaced = [each for each in self.resources if is_replaced(each)]
        ids = {*chain(*map(merged_ids, replaced))}
        mrns = {*chain(*map(merged_identifiers, replaced))}
        unlinked = (each for each in self.resources if _is_unmerged(each))
        alone = [each for each in unlinked if str(each["id"]) not in ids and mrns.isdisjoint(identifier_pairs_of(each))]
        linked = [each for each in self.resources if each not in alone]
        groups = [[linked[place] for place in places] for places in group_same_people([(each, ()) for each in linked])]
        return [EhrPerson(tuple(group), self.server) for group in (*groups, *([each] for each in alone))]

    def fullest_traits(self) -> list[IdentityTraits]:
        """Return the traits of the patients who state the most. A duplicate without a name would fit anybody."""
        counted = [
            (bool(each.names) + bool(each.births), each) for each in (traits_of([one]) for one in self.resources)
        ]
        most = max((count for count, _ in counted), default=0)
        return [each for count, each in counted if count == most]

    def subject_id_of(self, resource: Json) -> str:
        """Return the id of the patient to whom a resource refers; empty if it does not say which."""
        if len(self.resources) == 1:
            return self.ids[0]
        for each in sorted(self.resources, key=is_replaced, reverse=True):
            names = PatientReferenceMatcher(frozenset({str(each["id"])}), identifiers=identifier_pairs_of(each))
            if any(
                names.judge(named, contained_resources_by_id(resource)) == "this"
                for _, named in subject_references_of(resource)
            ):
                return str(each["id"])
        return ""

    def require_one(self, mrns: Sequence[str]) -> None:
        """Check that each MRN belongs to one person at most.

        Raises:
            PatientIdentityError: patients who are not merged share an MRN.
        """
        people = group_same_people([(each, ()) for each in self.resources])
        for system, value in map(Mrn.parse, mrns):
            count = sum(
                any((system, value) in identifier_pairs_of(self.resources[at]) for at in each) for each in people
            )
            if count > 1:
                detail = f"the EHR has {count} patients with the MRN {value}; merge them there, or correct an MRN"
                raise PatientIdentityError("source.several_patients", detail)


def is_replaced(patient: Json) -> bool:
    """Tell whether a Patient was merged into another one."""
    return "replaced-by" in values_at(patient, "link.type")


def merge_survivor_of(patient: Json) -> str:
    """Return the Patient into which one was merged, as ``Patient/id``; empty if it names none."""
    return next(iter(_linked(patient, "replaced-by")), "")


def find_person_by_mrns(ehr: EhrClient, mrns: Sequence[str]) -> EhrPerson:
    """Return the patient who has one of these MRNs, with the patients that are merged with them.

    Raises:
        PatientIdentityError: the EHR has nobody with these MRNs, or several people with one of them.
        EhrError: it does not answer.
    """
    person = find_patient_candidates(ehr, mrns)
    person.require_one(mrns)
    return person


def find_patient_candidates(ehr: EhrClient, mrns: Sequence[str], merged: Iterable[Sequence[str]] = ()) -> EhrPerson:
    """Return all patients that MRNs and links lead to. They may be several people.

    ``merged`` are groups of ids that were merged before. Their members come too, so that an undone merge shows.

    Raises:
        PatientIdentityError: the EHR has nobody with these MRNs, or too many.
        EhrError: it does not answer.
    """
    found = {str(each["id"]): each for mrn in mrns for each in _with_mrn(ehr, mrn)}
    if not found:
        values = " or ".join(Mrn.parse(each).value for each in mrns)
        raise PatientIdentityError("source.no_patient", f"the EHR has no patient with the MRN {values}")
    waiting = [*found.values()]
    for each in waiting:
        new = {str(other["id"]): other for other in _merged_with(ehr, each, found) if str(other["id"]) not in found}
        found |= new
        waiting += new.values()
        if len(found) > MERGES_MAX:
            raise PatientIdentityError("source.several_patients", f"the EHR has merged more than {MERGES_MAX} patients")
    for own_id in [each for group in merged if found.keys() & {*group} for each in group if each not in found]:
        with suppress(EhrRefusedError):
            content = ehr.read(f"Patient/{own_id}")
            if content and (_is_unmerged(former := _parsed(content)) or merge_links_of(former)):
                found[own_id] = former
    return EhrPerson(tuple(found.values()), ehr.base)


def _with_mrn(ehr: EhrClient, mrn: str) -> list[Json]:
    system, value = Mrn.parse(mrn)
    # Some servers ignore a parameter that they do not know, or compare only its beginning.
    return [
        each
        for each in _patients(ehr, identifier_query("Patient", mrn))
        if (system, value) in identifier_pairs_of(each)
    ]


def _merged_with(ehr: EhrClient, patient: Json, found: dict[str, Json]) -> Iterable[Json]:
    """Yield the patients that a patient's links name in either direction, unless they were ``found`` already."""
    for name in _linked(patient, "replaced-by"):
        if name.partition("/")[2] not in found and (content := ehr.read(name)):
            yield _parsed(content)
    for name in _linked(patient, "replaces"):
        try:
            if name.partition("/")[2] not in found and (content := ehr.read(name)):
                yield _parsed(content)
        except EhrRefusedError:
            # Some EHRs hide a duplicate, or answer with the survivor. The searches by its id show what it has kept.
            yield {"resourceType": "Patient", "id": name.partition("/")[2], "active": False}
    for system, value in sorted(merged_identifiers(patient)):
        if system and not any(
            (system, value) in identifier_pairs_of(each) for each in found.values() if each is not patient
        ):
            yield from _with_mrn(ehr, f"{system}|{value}")


def _is_unmerged(patient: Json) -> bool:
    return patient.get("active") is not False and not merge_links_of(patient)


def _patients(ehr: EhrClient, query: str) -> list[Json]:
    matches = ehr.search(query)
    # An incomplete result may lack a second patient with the same MRN.
    if matches.warning:
        raise (EhrError if matches.has_failed else EhrRefusedError)(matches.warning)
    return [*map(_parsed, matches.resources.values())]


def _parsed(content: bytes) -> Json:
    try:
        resource: Json = parse_resource(content)
    except (FhirError, ValueError, RecursionError) as error:
        raise EhrError(f"a Patient of the EHR cannot be read: {error}") from None
    return resource


def _linked(patient: Json, kind: str) -> Iterable[str]:
    links = (each for each in objects_at(patient, "link") if each.get("type") == kind)
    names = (
        to_relative_reference(without_version(str(name)))
        for each in links
        for name in values_at(each, "other.reference")
    )
    return [each for each in names if NAME.fullmatch(each) and each.startswith("Patient/")]


def is_another_patients(person: EhrPerson, content: bytes) -> bool:
    """Tell whether the EHR has moved a resource to another patient."""
    try:
        resource = parse_resource(content)
    except FhirError, ValueError, RecursionError:
        return False
    names = person.names
    return "another" in {
        names.judge(each, contained_resources_by_id(resource)) for _, each in subject_references_of(resource)
    }
