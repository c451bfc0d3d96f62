"""Tells how much a resource matters for a patient's chart, so that a custodian can say so before anybody reads it."""

import re
from functools import partial
from typing import Any, Literal

from node.formats.fhir.elements import values_at
from node.formats.fhir.extensions import LIST, OMITTED
from node.summary_definition import DISPOSITION_CODE, ONGOING_STAY_STATUSES, STAY_CLASSES

Relevance = Literal["paperwork", "lasting"]
"""A chart opens no ``paperwork``: bills and questionnaires. It opens ``lasting`` facts however old they are:
alerts, stays, current medicines and problems, critical results, pregnancy and the blood group."""

CLAIM_TYPES = frozenset({"Claim", "ClaimResponse", "ExplanationOfBenefit"})
_PAPERWORK_TYPES = CLAIM_TYPES.union(
    {"Account", "ChargeItem", "Coverage", "Invoice"},
    {"PaymentNotice", "PaymentReconciliation", "Questionnaire", "QuestionnaireResponse"},
)
# Some systems file questionnaires as laboratory results. These are LOINC's codes of the common ones.
_QUESTIONNAIRES = re.compile(
    r"(32624|54899|56051|56799|63512|63586|67875|71802|76437|76501|82589|9302[5-9]|9303[0-8]"  # PRAPARE
    r"|55757|55758|44249|44261|89204|89206|69737|70274|72109|75626)-\d"  # PHQ-2, PHQ-9, GAD-7, AUDIT-C
)
# Some systems file these as questionnaires: smoking, alcohol, the Glasgow Coma Scale, MoCA and MMSE.
_NEEDED_AT_ONCE = frozenset({"72166-2", "11331-6", "9269-2", "72172-0", "72106-8"})
# Scores of cognition, frailty and function often have local codes. Surveys count among a summary's few notes, so a
# ward's daily scales would push out the letters. So would ECOG and Karnofsky, which oncologists record at each visit,
# and single items, which LOINC names like "Recall [MMSE]".
_SCORE_NAME = re.compile(
    r"(total score \[|^[^\[]*\b)(MoCA|montreal cognitive|MMS[ET]|mini.?mental|mini.?cog|frailty|barthel|rankin)\b",
    re.IGNORECASE,
)
# Blood group and red cell antibodies, as in ``node/web/pages/summary/results.js``.
_BLOOD_GROUP = frozenset({"882-1", "883-9", "884-7", "10331-7", "1305-2", "34530-6", "888-8", "890-4"})
_BLOOD_GROUP_NAME = re.compile(
    r"\b(AB[O0]|blood (group|type)|blutgruppe|rhesus\w*|rh (type|group|factor))\b", re.IGNORECASE
)
_PREGNANCY_STATUS = "82810-3"
_FLAG_PATHS = ("interpretation", "component.interpretation", "contained.interpretation")
# As in ``node/web/pages/summary/values.js``.
_CRITICAL = frozenset({"HH", "LL", "AA"})
_CRITICAL_NAME = re.compile(r"\b(critical|crit\b|panic|kritisch)", re.IGNORECASE)
# As in ``node/web/pages/summary/alerts.js``.
_DIRECTIVES = frozenset({"adr", "acd", "dnr", "polst", "hcd", "75320-2", "42348-3", "84095-9"})
_NO_RESUSCITATION = re.compile(
    r"^(304253006|Z66)|\b(DNA?R|DNACPR|do not (attempt )?resuscitat|keine reanimation)", re.IGNORECASE
)
_ENDED = frozenset({"inactive", "resolved", "revoked", "rejected", "entered-in-error"})


def clinical_relevance_of(resource: dict[str, Any]) -> Relevance | None:
    """Return a resource's relevance; None for all that a chart opens if they are among the newest."""
    kind = str(resource.get("resourceType"))
    codes = _texts(resource, "code.coding.code")
    if _is_lasting(kind, resource):
        return "lasting"
    if kind not in ("Observation", "DiagnosticReport"):
        return "paperwork" if kind in _PAPERWORK_TYPES else None
    is_survey = "survey" in _texts(resource, "category.coding.code") or any(map(_QUESTIONNAIRES.fullmatch, codes))
    return "paperwork" if is_survey and not _is_needed_survey(resource) else None


def forbids_resuscitation(resource: dict[str, Any]) -> bool:
    """Tell whether the code of an order or a problem says so."""
    return any(map(_NO_RESUSCITATION.search, _texts(resource, "code.coding.code", "code.coding.display", "code.text")))


def _is_needed_survey(resource: dict[str, Any]) -> bool:
    return bool(
        _texts(resource, "code.coding.code") & _NEEDED_AT_ONCE
        or any(map(_SCORE_NAME.search, _texts(resource, "code.text", "code.coding.display")))
        or _texts(resource, "interpretation.coding.code") - {"N", "NEG"}
    )


def _is_lasting(kind: str, resource: dict[str, Any]) -> bool:
    texts = partial(_texts, resource)
    holds = not texts("status", "clinicalStatus.coding.code", "verificationStatus.coding.code") & _ENDED
    match kind:
        case "Flag" | "AdverseEvent" | "DetectedIssue":
            return holds
        case "Consent":
            return holds and bool(texts("scope.coding.code", "category.coding.code") & _DIRECTIVES)
        case "ServiceRequest":
            return holds and bool(resource.get("doNotPerform") or forbids_resuscitation(resource))
        case "Specimen":
            # Its note may say that a result cannot be trusted.
            return bool(resource.get("note") or resource.get("condition") or "unsatisfactory" in texts("status"))
        case "Encounter":
            is_stay = any(each.upper() in STAY_CLASSES for each in texts("class.code", "class.display"))
            return is_stay and bool(texts("status") & {*ONGOING_STAY_STATUSES, "finished"})
        case "MedicationRequest" | "MedicationStatement":
            # Without all its entries, a list would seem to omit some.
            is_listed = LIST in texts("meta.extension.url") and OMITTED not in texts("extension.url")
            return bool(texts("status") & {"active", "on-hold"}) or (is_listed and "unknown" in texts("status"))
        case "Condition":
            # Many systems never end the diagnosis of a visit.
            return holds and texts("category.coding.code") != {"encounter-diagnosis"}
        case "Observation" | "DiagnosticReport":
            flags = [path for path in _FLAG_PATHS if path.partition(".")[0] in resource]
            names = texts(*(f"{flag}.{name}" for flag in flags for name in ("text", "coding.display", "coding.code")))
            return bool(
                {name.upper() for name in names} & _CRITICAL
                or any(map(_CRITICAL_NAME.search, names))
                or any(map(_CRITICAL_NAME.match, texts("conclusion")))
                or texts("code.coding.code") & (_BLOOD_GROUP | {_PREGNANCY_STATUS, DISPOSITION_CODE})
                or any(map(_BLOOD_GROUP_NAME.search, texts("code.text", "code.coding.display")))
            )
    return False


def _texts(resource: dict[str, Any], *paths: str) -> set[str]:
    return {str(each)[:256] for path in paths for each in values_at(resource, path)}
