"""Finds all resources of one type and one patient, with the parameters that the EHR requires. Blocking.

A search uses the operator's ``condition``, or else those that the vendor's preset requires, or else none. If the EHR
refuses the plain search, the type is searched once for each condition of US Core. Of these, the *rare* ones have values
that an EHR may not know, so its refusal of an unknown value is no warning.

An *increment* is a parameter that limits a search to recent resources (``increments``).
"""

from collections.abc import Callable, Iterable
from contextlib import suppress

from node.hospital.ehr.fhir.client import EhrClient, EhrDownError, EhrError, EhrRefusedError, EhrSearchResult
from node.hospital.ehr.fhir.presets import BEYOND_US_CORE, SUPPLEMENTARY_TYPES, US_CORE, ResourceTypeSearchFilters

_MAY_LACK_PARAMETER = (400, 403, 422)
"""athenahealth answers 403 if a parameter is missing."""
_FAILURES_MAX = 3
"""After so many failed searches of one type, the others wait for the next attempt: each may take until its timeout."""
_UNKNOWN_VALUE = {"value", "code-invalid", "not-supported"}


def search_resource_type(
    ehr: EhrClient, kind: str, patient: str, condition: str = "", increment: str = ""
) -> EhrSearchResult:
    """Return a patient's resources of a type. Without a ``condition``, the node chooses the parameters.

    An ``increment`` is added to each query. If the EHR objects to that in any way, the search is done without it.

    Raises:
        EhrError: no search has worked.
    """
    if increment:
        with suppress(EhrRefusedError):
            if not (found := _search(ehr, kind, patient, condition, increment)).warning:
                is_by_date = increment.startswith("date=")
                return _with_undated(ehr, kind, patient, condition, found) if is_by_date else found
    return _search(ehr, kind, patient, condition, "")


def _with_undated(ehr: EhrClient, kind: str, patient: str, condition: str, dated: EhrSearchResult) -> EhrSearchResult:
    """Add what no search by date finds. An EHR that objects to ``:missing`` is not asked again."""
    if ehr.finds_undated:
        with suppress(EhrRefusedError):
            undated = _search(ehr, kind, patient, condition, "date:missing=true")
            if undated.has_failed or not undated.warning:
                return merge_search_results([dated, undated])
        ehr.finds_undated = False
    return dated


def _search(ehr: EhrClient, kind: str, patient: str, condition: str, increment: str) -> EhrSearchResult:
    def ask(parameters: str) -> EhrSearchResult:
        return ehr.search_patient(kind, patient, f"{parameters}&{increment}".strip("&"))

    if condition:
        return ask(condition)
    if required := ehr.plan.preset.required.get(kind):
        return _search_each(ask, required)
    try:
        found = ask("")
    except EhrRefusedError as refusal:
        if is_type_unsupported(ehr, kind):
            return EhrSearchResult({}, "")
        if kind not in US_CORE or refusal.status not in _MAY_LACK_PARAMETER or "too-costly" in refusal.issues:
            raise
        return _search_each(ask, US_CORE[kind])
    return (
        EhrSearchResult({}, "") if found.warning and not found.resources and is_type_unsupported(ehr, kind) else found
    )


def is_type_unsupported(ehr: EhrClient, kind: str) -> bool:
    """Tell whether the EHR says that it does not have a type, and need not have it.

    Raises:
        EhrError: it does not answer.
    """
    is_optional = kind in (*BEYOND_US_CORE, *SUPPLEMENTARY_TYPES)
    return is_optional and (offered := ehr.supported_types()) is not None and kind not in offered


def _search_each(ask: Callable[[str], EhrSearchResult], conditions: ResourceTypeSearchFilters) -> EhrSearchResult:
    results = list[EhrSearchResult]()
    refusals = list[EhrRefusedError]()
    for condition in (*conditions.usual, *conditions.rare):
        is_rare = condition in conditions.rare
        # If all usual searches were refused, the whole type counts as refused.
        if is_rare and len(refusals) == len(conditions.usual):
            break
        try:
            results.append(ask(condition))
        except EhrRefusedError as error:
            if not is_rare:
                refusals.append(error)
            if not is_rare or not error.issues & _UNKNOWN_VALUE:
                results.append(EhrSearchResult({}, f"{condition}: {error}"))
        except EhrDownError:
            raise
        except EhrError as error:
            results.append(EhrSearchResult({}, f"{condition}: {error}", has_failed=True))
            if sum(each.has_failed for each in results) == _FAILURES_MAX:
                break
    if len(refusals) == len(conditions.usual):
        raise refusals[0]
    return merge_search_results(results)


def merge_search_results(answers: Iterable[EhrSearchResult]) -> EhrSearchResult:
    """Combine the resources and the warnings of several searches."""
    results = [*answers]
    return EhrSearchResult(
        {name: content for each in results for name, content in each.resources.items()},
        "; ".join(dict.fromkeys(each.warning for each in results if each.warning)),
        any(each.has_failed for each in results),
        any(each.is_restricted for each in results),
    )
