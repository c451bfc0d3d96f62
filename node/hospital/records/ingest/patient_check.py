"""Checks that a resource, and the documents embedded in it, are about the patient of the chart. All calls block."""

from collections.abc import Iterable
from typing import Any

from node.formats.analysis.contents import extract_embedded_contents
from node.formats.fhir.mrn import DESK_SYSTEM, Mrn
from node.formats.fhir.patient_matching import (
    IdentityTraits,
    NameTokens,
    identifier_pairs_of,
    patient_identifiers_in,
    patients_in,
    traits_of,
)
from node.hospital.people.mrn_index import MrnIndex

# Only a known name or birth date can differ from one that nobody has.
_NOBODYS_NAME = NameTokens(frozenset({"?"}), frozenset({"?"}))
_NOBODYS_BIRTH = ("unknown",)


def is_about_other_patient(mrn_index: MrnIndex, patient: bytes, resource: dict[str, Any]) -> bool:
    """Tell whether a stored resource, or a document in it, is about somebody other than its patient."""
    documents = extract_embedded_contents(resource).documents
    for named in {patient_identifiers_in(each) for each in (resource, *documents)}:
        if mrn_index.match_of(patient, named) == "another":
            return True
    return bool(find_patient_mismatch(mrn_index, patient, documents))


def find_patient_mismatch(mrn_index: MrnIndex, patient: bytes, documents: Iterable[dict[str, Any]]) -> str:
    """Return why documents with unfamiliar MRNs are about another patient; empty if nothing shows that.

    HL7 version 2 and DICOM seldom name an MRN's system as FHIR does. So names and birth dates are compared with all
    that the hospital knows of the patient, and an MRN is also tried in the hospital's and the patient's systems.
    """
    people = {repr(each): each for document in documents for each in _subjects(document)}
    if not people:
        return ""
    own = mrn_index.mrns_of(patient)
    seen = IdentityTraits()
    systems = {"", DESK_SYSTEM, *mrn_index.named_systems, *(Mrn.parse(each).system for each in own)}
    for person in people.values():
        traits = traits_of([person])
        if differences := mrn_index.check_document(patient, own, person):
            return f"this hospital knows the patient with another {' and '.join(differences)} than the document has"
        if seen.differences(traits):
            return "the file has documents about different people"
        seen = seen.joined(traits)
        # A URI has a colon. Any other name of a system is a local one.
        values = [value for system, value in identifier_pairs_of(person) if ":" not in system]
        tried = [f"{system}|{value}" for system in systems for value in values]
        is_anothers = bool(tried) and {*tried}.isdisjoint(own) and mrn_index.match_of(patient, tried) == "another"
        if is_anothers and not _is_confirmed(mrn_index, patient, own, traits):
            return "the MRN in the document belongs to another patient at this hospital"
    return ""


def _is_confirmed(mrn_index: MrnIndex, patient: bytes, own: list[str], traits: IdentityTraits) -> bool:
    """Tell whether a birth date that fits was really compared. Then an MRN may be another hospital's."""
    return bool(traits.births) and bool(
        mrn_index.unfamiliar_traits(patient, own, IdentityTraits(births=(_NOBODYS_BIRTH,)))
    )


def has_unverifiable_patient(mrn_index: MrnIndex, patient: bytes, documents: Iterable[dict[str, Any]]) -> bool:
    """Tell whether documents name a person, but by no MRN, name or birth date that the hospital can compare."""
    people = {repr(each): each for document in documents for each in _subjects(document)}
    own = mrn_index.mrns_of(patient) if people else []
    for person in people.values():
        traits = traits_of([person])
        values = {value for _, value in identifier_pairs_of(person)}
        if not (values or traits.names or traits.births) or any(Mrn.parse(each).value in values for each in own):
            continue
        probe = IdentityTraits((_NOBODYS_NAME,) if traits.names else (), (_NOBODYS_BIRTH,) if traits.births else ())
        if not mrn_index.unfamiliar_traits(patient, own, probe):
            return True
    return False


def _subjects(document: dict[str, Any]) -> Iterable[dict[str, Any]]:
    """Return the Patients that a document is about. Other resources may contain a mother or a donor."""
    is_converted = document.get("subject") == {"reference": "#patient"}
    return patients_in(document) if is_converted or document.get("resourceType") in ("Bundle", "Patient") else ()
