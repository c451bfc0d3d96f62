"""Reads what a patient has told her hospital about sharing: from a FHIR Consent, or from a CON segment of HL7 v2.

A choice can only restrict, or end the restriction of its own source. Nothing here grants access.
"""

from collections.abc import Callable, Iterable, Iterator
from datetime import date, timedelta
from typing import Any, Literal, NamedTuple

from node.formats.fhir.elements import values_at

Refusal = Literal["general", "partial", "none"]
"""``partial`` is any refusal that a person must read: one with limits, or one that the node does not understand."""

OPT_OUT = "opt-out "
"""Begins the protection flag of a general refusal. Its source follows, and perhaps its last day."""
_UNTIL = " until "

_OTHER_SCOPES = {"adr", "treatment", "research"}
_PRIVACY_CATEGORIES = {"IDSCL", "INFA", "57016-8"}
"""Information disclosure, information access, and LOINC's privacy policy acknowledgment."""
_RESTRICTING_POLICIES = {"OPTOUT", "OPTOUTE", "OPTINR", "EMRGONLY"}
_LIMITS = ("actor", "data", "dataPeriod", "class", "code", "securityLabel", "documentType", "resourceType")
_RELEASE_OF_INFORMATION = "001"
"""In HL7's table 0496, whose other codes are about treatments and notices."""


class PrivacyChoice(NamedTuple):
    """What one ``source`` says now, such as ``Consent/17``. ``terms`` differ if the patient has changed it.

    A CON segment is not read again, so its general refusal carries its ``last_day``.
    """

    source: str
    refusal: Refusal
    terms: str = ""
    last_day: str = ""


def opt_out_flags(choices: Iterable[PrivacyChoice]) -> dict[str, bool]:
    """Return the protection flags that some choices set or end. If a source says both, the refusal wins."""
    flags = dict[str, bool]()
    for choice in choices:
        if choice.refusal == "general" and choice.last_day:
            flags.setdefault(OPT_OUT + choice.source, False)  # It replaces that source's earlier refusal.
            flags[OPT_OUT + choice.source + _UNTIL + choice.last_day] = True
        elif choice.refusal == "general":
            flags[OPT_OUT + choice.source] = True
        elif choice.refusal == "none":
            flags.setdefault(OPT_OUT + choice.source, False)
    return flags


def source_of_opt_out(flag: str) -> str:
    """Return the source in a general refusal's flag."""
    return flag.removeprefix(OPT_OUT).partition(" ")[0]


def has_opt_out_expired(flag: str, today: date) -> bool:
    """Tell whether a general refusal's flag has a last day that has passed."""
    return _has_ended(flag.partition(_UNTIL)[2].partition(" ")[0], today)


def choice_in_consent(consent: dict[str, Any], today: date) -> PrivacyChoice | None:
    """Return the choice in a Consent; None if it is about something else, or is not decided yet."""
    status = consent.get("status")
    scopes = _codes(consent, "scope.coding.code")
    if status in ("draft", "proposed") or (scopes & _OTHER_SCOPES and "patient-privacy" not in scopes):
        return None
    policies = _codes(consent, "policyRule.coding.code")
    effects = {effect for provision in _provisions(consent) for effect in _codes(provision, "type")}
    refuses = bool("deny" in effects | _codes(consent, "decision") or policies & _RESTRICTING_POLICIES)
    is_privacy = "patient-privacy" in scopes or bool(_codes(consent, "category.coding.code") & _PRIVACY_CATEGORIES)
    start = min(_codes(consent, "provision.period.start"), default="")
    end = max(_codes(consent, "provision.period.end"), default="")
    refusal: Refusal
    if status in ("inactive", "entered-in-error") or _has_ended(end, today):
        refusal = "none"
    elif status == "rejected":
        # She has turned down what the Consent says.
        refusal = "none" if refuses else "partial"
    elif not refuses:
        refusal = "none"
    elif status == "active" and is_privacy and _has_begun(start, today) and _denies_all(consent, policies, effects):
        refusal = "general"
    else:
        refusal = "partial"
    return PrivacyChoice(f"Consent/{consent.get('id')}", refusal, repr((sorted(policies), consent.get("provision"))))


def _denies_all(consent: dict[str, Any], policies: set[str], effects: set[str]) -> bool:
    """R4 states the base rule in ``policyRule``, and most servers in the first provision."""
    is_denial = "OPTOUT" in policies or "deny" in _codes(consent, "provision.type")
    has_exception = "permit" in effects or "OPTOUTE" in policies
    has_limit = any(any(values_at(consent, f"provision.{limit}")) for limit in _LIMITS)
    purposes = _codes(consent, "provision.purpose.code")
    actions = _codes(consent, "provision.action.coding.code")
    covers_treatment = not purposes or "TREAT" in purposes
    covers_sharing = not actions or bool(actions & {"access", "disclose"})
    return is_denial and covers_treatment and covers_sharing and not (has_exception or has_limit)


def _provisions(parent: dict[str, Any]) -> Iterator[dict[str, Any]]:
    for provision in values_at(parent, "provision"):
        if isinstance(provision, dict):
            yield provision
            yield from _provisions(provision)


def _codes(element: dict[str, Any], path: str) -> set[str]:
    return {value for value in values_at(element, path) if isinstance(value, str)}


def choice_in_con_segment(field: Callable[[int], str], sent: date | None) -> PrivacyChoice | None:
    """Return the choice in a CON segment, likewise. ``field`` gives a field's first component in upper case."""
    consent_type = field(2).zfill(3)
    status = field(11)
    is_standard_type = len(consent_type) == 3 and consent_type.isdecimal() and consent_type != "000"
    is_release = consent_type == _RELEASE_OF_INFORMATION
    # In table 0498: pending and bypassed; active; refused and rescinded.
    if status in ("P", "B") or (is_standard_type and not is_release):
        return None
    has_begun = sent is None or _has_begun(field(14), sent)
    has_ended = sent is not None and _has_ended(field(15), sent)
    refusal: Refusal
    if status == "A" and (has_ended or not has_begun):
        return None
    if status == "A":
        refusal = "partial" if is_release and field(9) else "none"
    # The end of a rescinded consent is the day on which her refusal began.
    elif has_ended and status != "X":
        refusal = "none"
    elif status in ("R", "X") and is_release and has_begun:
        refusal = "general"
    else:
        refusal = "partial"
    # With the form (CON-3), a release to an insurer does not end her refusal of the network's form.
    source = "_".join(f"CON/{consent_type[:32]}/{field(3)[:32]}".split()).rstrip("/")
    last_day = _day_digits(field(15)) if status == "R" else ""
    return PrivacyChoice(source, refusal, f"{status} {field(9)}", last_day)


def _has_begun(start: str, today: date) -> bool:
    """A day of grace stands in for time zones."""
    return _day_digits(start) <= f"{today + timedelta(days=1):%Y%m%d}"


def _has_ended(end: str, today: date) -> bool:
    """A year or a month lasts until its last day. Placeholders, such as the year 0, are no end."""
    return "1971" < _day_digits(end).ljust(8, "9") < f"{today - timedelta(days=1):%Y%m%d}"


def _day_digits(time: str) -> str:
    """Return up to eight digits of a time of FHIR or HL7; none if it is something else."""
    digits = time.replace("-", "")[:8]
    return digits if digits.isdecimal() else ""
