"""Reads what a patient has told her hospital about sharing: from a FHIR Consent, or from a CON segment of HL7 v2.

A choice can only restrict, or end such a restriction. Nothing here grants access.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import date, timedelta
from typing import Any, Literal

from node.formats.fhir.consent_forms import NO_FORMS, ConsentForms, meaning_of_value
from node.formats.fhir.elements import values_at
from node.settings.config import FormMeaning

Reading = Literal["opt-out", "opt-in", "ended", "task", "unrelated", "unknown", "missing"]
"""``opt-out`` and ``opt-in`` are about all sharing. With ``ended``, the source refuses nothing, or no longer does.

A ``task`` is a refusal that a person must read. A ``missing`` Consent has come before.
"""

CON = "CON/"
"""Begins the source of a choice in a CON segment. Its type and its form follow."""
OPT_OUT = "opt-out "
"""Begins the protection flag of a general refusal. Its source follows, and perhaps its last day."""
_UNTIL = " until "

_OTHER_SCOPES = {"adr", "treatment", "research"}
_PRIVACY_CATEGORIES = {"IDSCL", "INFA", "57016-8"}
"""Information disclosure, information access, and LOINC's privacy policy acknowledgment."""
_RESTRICTING_POLICIES = {"OPTOUT", "OPTOUTE", "OPTINR", "EMRGONLY"}
_POLICY_BY_URI = {f"http://hl7.org/fhir/ConsentPolicy/opt-{way}": f"OPT{way.upper()}" for way in ("in", "out")}
"""The policies of FHIR STU3, which upgraded servers keep."""
_FORM_NAMES = ("policy.uri", "policyRule.coding.code", "category.text", "category.coding.code")
_NAMES_MAX = 8
_NAME_LENGTH_MAX = 200
_LIMITS = ("data", "dataPeriod", "class", "code", "securityLabel", "documentType", "resourceType")
_TIME = re.compile(r"([0-9]{4,14})(?:\.[0-9]*)?([+-][0-9]{4})?")
_REFUSING_STATUSES = {"R", "X", "L", "REFUSED", "RESCINDED", "DECLINED", "DENIED", "REVOKED", "OPTOUT", "OPTEDOUT"}
"""Refused, rescinded and limited in HL7's table 0498, and plain words in their place."""
_RELEASE_OF_INFORMATION = "001"
"""In HL7's table 0496, whose other codes are about treatments and notices."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PrivacyChoice:
    """What one ``source`` says now, such as ``Consent/17``. ``terms`` differ if the patient has changed it.

    Attributes:
        last_day: of a general refusal in a CON segment, which is not read again.
        form, value: the names of its form, and its status or decision, as ``source.consent_forms`` has them.
        decided: when she has chosen, as a time of HL7 v2; empty if that is not stated.
        signature: differs if she has signed the same terms again.
    """

    source: str
    reading: Reading
    terms: str = ""
    last_day: str = ""
    form: tuple[str, ...] = ()
    value: str = ""
    decided: str = ""
    signature: str = ""


def opt_out_flags(choices: Iterable[PrivacyChoice]) -> dict[str, bool]:
    """Return the protection flags that some choices set or end. If a source says both, the refusal wins."""
    flags = dict[str, bool]()
    for choice in choices:
        if choice.reading == "opt-out" and choice.last_day:
            flags.setdefault(OPT_OUT + choice.source, False)  # It replaces that source's earlier refusal.
            flags[OPT_OUT + choice.source + _UNTIL + choice.last_day] = True
        elif choice.reading == "opt-out":
            flags[OPT_OUT + choice.source] = True
        elif choice.reading in ("opt-in", "ended"):
            flags.setdefault(OPT_OUT + choice.source, False)
    return flags


def source_of_opt_out(flag: str) -> str:
    """Return the source in a general refusal's flag."""
    return flag.removeprefix(OPT_OUT).partition(" ")[0]


def has_opt_out_expired(flag: str, today: date) -> bool:
    """Tell whether a general refusal's flag has a last day that has passed."""
    return _has_ended(flag.partition(_UNTIL)[2].partition(" ")[0], today)


def form_of_source(source: str) -> tuple[str, ...]:
    """Return the names of a form, as far as a source shows them."""
    consent_type, _, form_id = source.removeprefix(CON).partition("/")
    return (*filter(None, (form_id, consent_type)),) if source.startswith(CON) else ()


def is_provably_later(time: str, other: str) -> bool:
    """Compare two times of HL7 v2 as precisely as both are stated. In different zones, only their days count."""
    first = _TIME.fullmatch(time)
    second = _TIME.fullmatch(other)
    if not (first and second):
        return False
    length = min(len(first[1]), len(second[1]), 14 if first[2] == second[2] else 8)
    return first[1][:length] > second[1][:length]


def choice_in_consent(consent: dict[str, Any], today: date, forms: ConsentForms = NO_FORMS) -> PrivacyChoice | None:
    """Return the choice in a Consent; None if it is not decided yet."""
    status = str(consent.get("status"))
    if status in ("draft", "proposed"):
        return None
    policies = _codes(consent, "policyRule.coding.code")
    policies |= {_POLICY_BY_URI[uri] for uri in _codes(consent, "policy.uri") if uri in _POLICY_BY_URI}
    decisions = {"OPTIN", *_RESTRICTING_POLICIES, *_POLICY_BY_URI}
    names = [name[:_NAME_LENGTH_MAX] for path in _FORM_NAMES for name in sorted(_codes(consent, path) - decisions)]
    form = (*names[:_NAMES_MAX],) or ("Consent",)
    value = min(_codes(consent, "provision.type"), default=status) if status == "active" else status
    dates = [min(_codes(consent, path), default="") for path in ("dateTime", "provision.period.start")]
    return PrivacyChoice(
        source=f"Consent/{consent.get('id')}",
        reading=_read_consent(consent, policies, forms.meaning_of(form), value, today),
        terms=repr((sorted(policies), consent.get("provision"))),
        form=form,
        value=value[:32],
        decided=_past_time(_as_hl7_time(dates[0] or dates[1]), today),
        signature=f"{status} {dates[0]}",
    )


def _read_consent(
    consent: dict[str, Any], policies: set[str], meaning: FormMeaning | None, value: str, today: date
) -> Reading:
    status = consent.get("status")
    scopes = _codes(consent, "scope.coding.code")
    end = max(_codes(consent, "provision.period.end"), default="")
    if status in ("inactive", "entered-in-error") or _has_ended(end, today):
        return "ended"
    if meaning == "unrelated" or (not meaning and scopes & _OTHER_SCOPES and "patient-privacy" not in scopes):
        return "unrelated"
    effects = {effect for provision in _provisions(consent) for effect in _codes(provision, "type")}
    refuses = bool("deny" in effects | _codes(consent, "decision") or policies & _RESTRICTING_POLICIES)
    permits = "permit" in effects or "OPTIN" in policies
    listed = meaning_of_value(meaning, [value])
    # A sharing form names the network as its actor. A denial on a form for opting in may name one recipient.
    ignores_actors = bool(listed) or meaning == "opt-out" or (meaning == "opt-in" and not refuses)
    is_general = (bool(meaning) or _is_about_privacy(consent)) and _covers_all(consent, today, ignores_actors)
    if listed == "opt-out":
        return "opt-out" if is_general else "task"
    if status == "rejected" and not listed:
        # She has turned down what the Consent says.
        if refuses or meaning == "opt-out":
            return "ended"
        return "opt-out" if meaning == "opt-in" and is_general else "task"
    if refuses or meaning == "opt-out":
        # R4 states the base rule in ``policyRule``, and most servers in the first provision.
        is_denial = "OPTOUT" in policies or value == "deny" or (meaning == "opt-out" and not permits)
        has_exception = "permit" in effects or "OPTOUTE" in policies
        return "opt-out" if status == "active" and is_general and is_denial and not has_exception else "task"
    if listed or (status == "active" and (permits or meaning == "opt-in")):
        return "opt-in" if is_general else "ended"
    return "unknown"


def _is_about_privacy(consent: dict[str, Any]) -> bool:
    is_in_scope = "patient-privacy" in _codes(consent, "scope.coding.code")
    return is_in_scope or bool(_codes(consent, "category.coding.code") & _PRIVACY_CATEGORIES)


def _covers_all(consent: dict[str, Any], today: date, ignores_actors: bool) -> bool:
    """Tell whether a Consent has begun, and is about all sharing for treatment."""
    limits = _LIMITS if ignores_actors else ("actor", *_LIMITS)
    # Without a base rule, only the nested provisions say what she has decided. A nested permission narrows a policy.
    is_narrowed = "permit" in _codes(consent, "provision.provision.type")
    has_base_rule = _codes(consent, "provision.type") or (_codes(consent, "policyRule.coding.code") and not is_narrowed)
    deciding = [*values_at(consent, "provision")] if has_base_rule else [*_provisions(consent)]
    has_limit = any(any(values_at(provision, limit)) for provision in deciding for limit in limits)
    purposes = _codes({"provision": deciding}, "provision.purpose.code")
    actions = _codes({"provision": deciding}, "provision.action.coding.code")
    covers_treatment = not purposes or "TREAT" in purposes
    covers_sharing = not actions or bool(actions & {"access", "disclose"})
    has_begun = _has_begun(min(_codes(consent, "provision.period.start"), default=""), today)
    return has_begun and covers_treatment and covers_sharing and not has_limit


def _provisions(parent: dict[str, Any]) -> Iterator[dict[str, Any]]:
    for provision in values_at(parent, "provision"):
        if isinstance(provision, dict):
            yield provision
            yield from _provisions(provision)


def _codes(element: dict[str, Any], path: str) -> set[str]:
    return {value for value in values_at(element, path) if isinstance(value, str)}


def choice_in_con_segment(
    field: Callable[[int], str], sent: date | None, forms: ConsentForms = NO_FORMS
) -> PrivacyChoice | None:
    """Return the choice in a CON segment, likewise. ``field`` gives a field's first component in upper case."""
    consent_type = field(2).zfill(3)
    names = (field(3), consent_type if field(2).isdecimal() else field(2))
    form = tuple(name[:_NAME_LENGTH_MAX] for name in names if name) or ("CON",)
    status = field(11)
    reading = _read_con_status(consent_type, status, forms.meaning_of(form))
    has_begun = sent is None or _has_begun(field(14), sent)
    # The end of a rescinded consent is the day on which she has changed her mind.
    is_rescinded = status == "X"
    has_ended = sent is not None and not is_rescinded and _has_ended(field(15), sent)
    if reading is None or (reading == "opt-in" and (has_ended or not has_begun)):
        return None
    if has_ended and reading in ("opt-out", "task"):
        reading = "ended"
    elif (reading == "opt-out" and not has_begun) or (reading == "opt-in" and field(9)):
        reading = "task"
    return PrivacyChoice(
        # With the form (CON-3), a release to an insurer does not end her refusal of the network's form.
        source="_".join(f"{CON}{consent_type[:32]}/{field(3)[:32]}".split()).rstrip("/"),
        reading=reading,
        terms=f"{status} {field(9)}",
        last_day="" if is_rescinded else _day_digits(field(15)),
        form=form,
        value=status[:32],
        decided=_past_time(field(15) if is_rescinded else field(13) or field(14), sent),
        signature=" ".join(map(field, (4, 13, 14, 15))),
    )


def _read_con_status(consent_type: str, status: str, meaning: FormMeaning | None) -> Reading | None:
    """Table 0498 has: active, limited, refused, rescinded (X), pending and bypassed."""
    is_release = consent_type == _RELEASE_OF_INFORMATION
    is_standard_type = len(consent_type) == 3 and consent_type.isdecimal() and consent_type != "000"
    if listed := meaning_of_value(meaning, [status]):
        return "opt-out" if listed == "opt-out" else "opt-in"
    if status in ("P", "B"):
        return None
    if meaning == "unrelated" or (is_standard_type and not is_release and not meaning):
        return "unrelated"
    if meaning == "opt-out" and status in ("A", "X"):
        return "opt-out" if status == "A" else "opt-in"
    if (is_release or meaning == "opt-in") and status in ("A", "R", "X"):
        return "opt-in" if status == "A" else "opt-out"
    is_refusal = "".join(filter(str.isalpha, status)) in _REFUSING_STATUSES
    # On another paper, such as a living will, "no" says that she has none.
    is_no_to_sharing = (is_release or meaning == "opt-in") and status in ("N", "NO")
    return "task" if is_refusal or is_no_to_sharing else "unknown"


def _as_hl7_time(time: str) -> str:
    day, _, time_of_day = time.partition("T")
    return day.replace("-", "") + time_of_day.replace(":", "").replace("Z", "+0000")


def _past_time(time: str, today: date | None) -> str:
    """Return a time unless it is a placeholder or in the future, which would prove a wrong order."""
    is_real = _TIME.fullmatch(time) and time > "1971" and (today is None or _has_begun(time, today))
    return time[:32] if is_real else ""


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
