"""Tells how much a resource matters for a patient's chart, so that a custodian can say so before anybody reads it."""

import re
from typing import Any, Literal

from node.fhir.elements import values_at

Relevance = Literal["paperwork", "lasting"]
"""A chart opens no ``paperwork``: bills and questionnaires. It opens ``lasting`` facts however old they are."""

_PAPERWORK_TYPES = frozenset(
    {"Account", "ChargeItem", "Claim", "ClaimResponse", "Coverage", "ExplanationOfBenefit", "Invoice"}
    | {"PaymentNotice", "PaymentReconciliation", "Questionnaire", "QuestionnaireResponse"}
)
# Some systems file questionnaires as laboratory results. These are LOINC's codes of the common ones.
_QUESTIONNAIRES = re.compile(
    r"(32624|54899|56051|56799|63512|63586|67875|71802|76437|76501|82589|9302[5-9]|9303[0-8]"  # PRAPARE
    r"|55757|55758|44249|44261|89204|89206|69737|70274|72109|75626)-\d"  # PHQ-2, PHQ-9, GAD-7, AUDIT-C
)
# Some systems file these as questionnaires: smoking, alcohol, pregnancy, and the Glasgow Coma Scale.
_NEEDED_AT_ONCE = frozenset({"72166-2", "11331-6", "82810-3", "9269-2"})
# Blood group and red cell antibodies, as in ``node/web/pages/summary/results.js``.
_BLOOD_GROUP = frozenset({"882-1", "883-9", "884-7", "10331-7", "1305-2", "34530-6", "888-8", "890-4"})
_BLOOD_GROUP_NAME = re.compile(
    r"\b(AB[O0]|blood (group|type)|blutgruppe|rhesus\w*|rh (type|group|factor))\b", re.IGNORECASE
)
# The banner shows a stay that goes on, as in ``node/web/pages/summary/events.js``.
_STAYS = frozenset({"IMP", "ACUTE", "NONAC", "EMER", "OBSENC", "SS"})
_GOING_ON = frozenset({"in-progress", "arrived", "triaged", "onleave"})


def relevance_of(resource: dict[str, Any]) -> Relevance | None:
    """Return a resource's relevance; None for all that a chart opens if they are among the newest."""

    def texts(*paths: str) -> set[str]:
        return {str(each)[:256] for path in paths for each in values_at(resource, path)}

    kind, codes = str(resource.get("resourceType")), texts("code.coding.code")
    if kind == "Flag":
        return "lasting" if resource.get("status") not in ("inactive", "entered-in-error") else None
    if kind == "Encounter":
        return "lasting" if texts("status") & _GOING_ON and texts("class.code") & _STAYS else None
    if kind not in ("Observation", "DiagnosticReport"):
        return "paperwork" if kind in _PAPERWORK_TYPES else None
    if codes & _BLOOD_GROUP or any(map(_BLOOD_GROUP_NAME.search, texts("code.text", "code.coding.display"))):
        return "lasting"
    is_questionnaire = "survey" in texts("category.coding.code") or any(map(_QUESTIONNAIRES.fullmatch, codes))
    return "paperwork" if is_questionnaire and not codes & _NEEDED_AT_ONCE else None
