"""Runs the node's EHR searches for one patient, and reports what readers would miss. Blocking and read-only."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, NamedTuple

from node.formats.analysis.bundles import INLINED_TYPES
from node.formats.fhir.patient_matching import demographics_of
from node.hospital.ehr.fhir.client import (
    EhrClient,
    EhrDownError,
    EhrError,
    EhrRefusedError,
    EhrSearchResult,
    referenced_resource_ids,
    resource_type_of,
)
from node.hospital.ehr.fhir.demographic_search import search_ehr_by_birth_date
from node.hospital.ehr.fhir.patients import EhrPerson
from node.hospital.ehr.fhir.searches import merge_search_results, search_resource_type


class EhrSearchCheckResult(NamedTuple):
    """The result of one search. ``found`` is None if it has failed."""

    search: str
    found: int | None
    problem: str | None


def check_chart_searches(ehr: EhrClient, person: EhrPerson) -> Iterator[EhrSearchCheckResult]:
    """Try each search, and read one resource of each type that the results refer to.

    Raises:
        EhrDownError: the EHR does not answer.
    """
    resources = dict[str, bytes]()
    for kind, conditions in ehr.plan.conditions.items():
        for condition in conditions:
            check, found = _tried(f"{kind}?{condition}".rstrip("?"), partial(_search, ehr, person, kind, condition))
            resources |= found
            yield check
        # If the operator has given each search of this type parameters, check whether a plain search finds more.
        if all(conditions):
            _, found = _tried(kind, partial(_search, ehr, person, kind, ""))
            if missed := len(found.keys() - resources.keys()):
                yield EhrSearchCheckResult(
                    kind, len(found), f"source.searches misses {missed} of them; list {kind} without parameters"
                )
    for kind, name in _referred(ehr, resources.values()).items():
        yield _tried(f"{kind}/ID", partial(_read, ehr, name))[0]


def check_name_and_birth_search(ehr: EhrClient, patient: dict[str, Any]) -> EhrSearchCheckResult:
    """Search for a patient by name and birth date.

    Raises:
        EhrDownError: the EHR does not answer.
    """
    if not (day := str(patient.get("birthDate", ""))):
        return EhrSearchCheckResult("Patient?birthdate", None, "this patient has no birth date; try another one")
    try:
        born, warning, failure = search_ehr_by_birth_date(ehr, day, demographics_of([patient]).name)
    except EhrDownError:
        raise
    except EhrError as error:
        return EhrSearchCheckResult("Patient?birthdate", None, str(error))
    warning = warning or failure
    if all(each["id"] != patient["id"] for each in born):
        warning = warning or "the search does not find this patient, so an emergency search would not either"
    return EhrSearchCheckResult("Patient?birthdate", len(born), warning or None)


def _tried(search: str, ask: Callable[[], EhrSearchResult]) -> tuple[EhrSearchCheckResult, dict[str, bytes]]:
    try:
        found, warning, *_ = ask()
    except EhrDownError:
        raise
    except EhrError as error:
        return EhrSearchCheckResult(search, None, str(error)), {}
    return EhrSearchCheckResult(search, len(found), warning or None), found


def _search(ehr: EhrClient, person: EhrPerson, kind: str, condition: str) -> EhrSearchResult:
    return merge_search_results(search_resource_type(ehr, kind, each, condition) for each in person.ids)


def _read(ehr: EhrClient, name: str) -> EhrSearchResult:
    if (content := ehr.read(name)) is None:
        raise EhrRefusedError("a record refers to a resource that the EHR does not return")
    return EhrSearchResult({name: content}, "")


def _referred(ehr: EhrClient, contents: Iterable[bytes]) -> dict[str, str]:
    """Return one Medication, Binary and Encounter that resources refer to, by type."""
    kinds = (*INLINED_TYPES, "Encounter")
    return {
        resource_type_of(name): name for each in contents for name in referenced_resource_ids(ehr.base, each, kinds)
    }
