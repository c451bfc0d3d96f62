"""Converts FHIR R4 Consents to ``consent.grant`` and ``consent.exclude``, and back, by IHE's profile (PCF).

Each element that says who may do what is enforced, or refused by name. Other elements, such as the form that was
signed, are not stored on the ledger, and the user is told which ones.

A *provision* permits or denies something, and those within it are its exceptions. The outermost is the *root*. A
*payload* is the content of one transaction: a grant, or an exclusion, which overrides grants. A *tag* is a label as the
ledger has it (``elements``). One Consent may need both payloads: see "From provisions to payloads" below.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from msgspec.structs import replace

from caretrace.keys.did import encode_did, is_did, parse_did
from caretrace.protocol.codes import (
    ACTION_SYSTEM,
    ACTIONS,
    CATEGORIES,
    CONFIDENTIALITY,
    LOINC,
    PURPOSE_SYSTEM,
    PURPOSES,
    SENSITIVITIES,
    Effect,
    category_of,
    labels_meant,
)
from caretrace.protocol.consent import ALWAYS, DATED, PROVISION_DEPTH_MAX, Exclude, Grant, Period, Provision
from caretrace.protocol.ids import IdKind
from node.formats.fhir.elements import (
    URI_SYSTEM,
    FhirError,
    LedgerNameMapper,
    StrictElementReader,
    format_fhir_datetime,
    make_codeable_concept,
    make_coding,
    parse_day,
    parse_unix_seconds,
)

# --- Consents ---------------------------------------------------------------------------------------------------------


SCOPE = ("http://terminology.hl7.org/CodeSystem/consentscope", "patient-privacy")
CATEGORY = (LOINC, "59284-0")
LIMITS = "urn:caretrace:consent:"
"""The URL prefix of the limits that FHIR lacks. As modifier extensions, other software must not ignore them."""

POLICY = "urn:caretrace:consent-policy"
"""The rules by which the ledger decides (docs/spec/contracts.md). R4 and IHE require a consent to name its policy."""

_POLICY_CODES = "http://terminology.hl7.org/CodeSystem/consentpolicycodes"
_ACT_CODES = "http://terminology.hl7.org/CodeSystem/v3-ActCode"
_OPTED: dict[tuple[str, str], Effect] = {(_ACT_CODES, "OPTIN"): "permit", (_ACT_CODES, "OPTOUT"): "deny"}
# The *limits* are ``uses`` and ``records`` of a grant, and these flags. With ``exclusion``, the document is only an
# exclusion, although it has permits. With ``grant`` it is only a grant, although its root denies. ``emergency`` makes
# it an exclusion that also holds in an emergency.
_FLAGS = ("exclusion", "emergency", "grant")

# Elements that do not affect access. Any other unread element is refused, because it might be a rule.
_PAPERS = ("identifier", "language", "contained", "organization", "sourceAttachment", "sourceReference", "policy")
_POLICY = [{"uri": POLICY}]
_STATUS = {True: "active", False: "inactive"}
_DORMANT = [{"url": f"{LIMITS}dormant", "valueBoolean": True}]
# Hospital software proposes a consent. It is active once its performer has signed it, so it is read like one.
_TO_SIGN = ("active", "proposed")


@dataclass(frozen=True, kw_only=True)
class ParsedConsent:
    """A Consent in the ledger's terms: patient, performer, status, and transaction payload (``call``).

    ``exclusion`` is a second payload, sent before ``call``: the document denies something and permits exceptions.
    ``lacks_purpose``: it permits them for no purpose, so ``call`` is that exclusion, and nothing is granted.
    ``left_out`` are the paths of what the resource says beside its rules.
    ``paused_for`` are people whom it names but does not permit now, because they have changed hospital.
    ``is_withheld``: the reader does not get all of its conditions, so no program may enforce or import it.
    ``is_dormant``: it is inactive only because none of its recipients can use it now. Nobody has revoked it.
    """

    patient: bytes
    performer: bytes
    call: Grant | Exclude
    is_active: bool = True
    exclusion: Exclude | None = None
    left_out: tuple[str, ...] = field(default=(), compare=False)
    lacks_purpose: bool = False
    paused_for: tuple[bytes, ...] = ()
    is_withheld: bool = False
    is_dormant: bool = False

    @property
    def calls(self) -> list[Grant | Exclude]:
        """All payloads that the document becomes, in the order in which they are sent."""
        return [self.call] if self.exclusion is None else [self.exclusion, self.call]


def parse_fhir_consent(resource: Any, names: LedgerNameMapper, purposes: tuple[str, ...] = ()) -> ParsedConsent:
    """Read a Consent. ``purposes`` are what it permits for, if it names none.

    A root that denies overrides whatever else is granted. If it contains permits, they are granted too.

    Raises:
        FhirError: names all elements that are not enforced, not understood, or not of FHIR's form.
    """
    left_out: list[str] = []
    refused: list[FhirError] = []
    consent = StrictElementReader(resource, "Consent", left_out, refused)
    if consent.text("resourceType") != "Consent":
        raise FhirError("fhir.invalid", "Consent.resourceType", "the file does not contain a Consent")
    _skip_server_elements(consent)
    _skip_own_elements(consent, names)
    consent.skip("extension", lambda value: value == _DORMANT)
    status = consent.text("status")
    if status not in (*_TO_SIGN, "inactive"):
        detail = f"{status}: only active, proposed and inactive are supported"
        consent.refuse("fhir.not_enforced", "Consent.status", detail)
    with consent.collecting():
        _read_kind(consent)
    patient, performer = _read_people(consent, names)
    dated = consent.text("dateTime")
    if dated is not None and not DATED.fullmatch(dated):
        consent.refuse("fhir.invalid", "Consent.dateTime", "this is not a FHIR date or time")
    limits = _read_limits(consent.elements("modifierExtension"))
    opted = consent.attempt(lambda: _read_policy_rule(consent, resource.get("provision")))
    root = _read_root(consent, names, opted, refused)
    signed_for = None if performer == patient else patient
    payloads = root and consent.attempt(
        lambda: consent_payloads_of(
            root.provision, signed_for, dated, limits, is_typed=root.is_typed, purposes=purposes
        )
    )
    consent.leave_out(*_PAPERS)
    consent.end()
    if refused or payloads is None:
        error = FhirError.all_of(refused)
        error.left_out = tuple(left_out)
        raise error
    is_active = status in _TO_SIGN
    return ParsedConsent(
        patient=patient,
        performer=performer,
        call=payloads.call,
        is_active=is_active,
        is_dormant=resource.get("extension") == _DORMANT,
        exclusion=payloads.exclusion,
        left_out=tuple(left_out),
        lacks_purpose=payloads.lacks_purpose,
    )


def build_fhir_consent(parsed: ParsedConsent, names: LedgerNameMapper) -> dict[str, Any]:
    """Write a Consent with everything that the payload says."""
    payload = parsed.call
    patient = encode_did(parsed.patient)
    performer = encode_did(parsed.performer)
    paused = [
        {"url": f"{LIMITS}paused-for", "valueReference": names.write_reference(encode_did(each), "Practitioner")}
        for each in parsed.paused_for
    ]
    withheld = [{"url": f"{LIMITS}withheld", "valueBoolean": True}] if parsed.is_withheld else []
    written = {
        "resourceType": "Consent",
        "extension": _DORMANT if parsed.is_dormant else None,
        "modifierExtension": _write_limits(payload, is_whole=parsed.exclusion is not None) + paused + withheld,
        "status": _STATUS[parsed.is_active],
        "scope": make_codeable_concept(*SCOPE),
        "category": [make_codeable_concept(*CATEGORY)],
        "patient": names.write_reference(patient, "Patient"),
        "dateTime": payload.dated,
        "performer": [names.write_reference(performer, "Patient" if performer == patient else "RelatedPerson")],
        "organization": _organization(names),
        "policy": _POLICY,
        "provision": _write_provision(_root_of(parsed.exclusion or payload), names),
    }
    return {name: value for name, value in written.items() if value}


def add_required_consent_elements(
    draft: dict[str, Any], names: LedgerNameMapper, name: str, day: str
) -> dict[str, Any]:
    """Add the missing elements that R4 and IHE require to a proposed Consent. They change no rule.

    ``name`` is the id of the draft, and ``day`` the one on which it was made.
    """
    required: dict[str, Any] = {"category": [make_codeable_concept(*CATEGORY)], "dateTime": day}
    required["organization"] = _organization(names)
    if not draft.keys() & {"policy", "policyRule"}:
        required["policy"] = _POLICY
    if not draft.keys() & {"sourceAttachment", "sourceReference"}:
        required["sourceReference"] = names.write_reference(name, "Consent")
    return required | draft


def _skip_server_elements(consent: StrictElementReader) -> None:
    # A server replaces id, version and time (http.html#create), and a generated narrative only repeats the rest.
    if (meta := consent.element("meta")) is not None:
        meta.take("versionId")
        meta.take("lastUpdated")
        meta.leave_out("source", "profile", "security", "tag")
        meta.end()
    if (text := consent.element("text")) is not None and text.text("status") != "generated":
        consent.left_out.append(text.path)


def _organization(names: LedgerNameMapper) -> list[dict[str, Any]]:
    # IHE wants to know who enforces the consent. All members of the network do.
    return [{"type": "Organization", "identifier": {"system": URI_SYSTEM, "value": names.system}}]


def _skip_own_elements(consent: StrictElementReader, names: LedgerNameMapper) -> None:
    # R4 and IHE require these elements. In what this ledger wrote they say nothing new.
    consent.skip("organization", lambda value: value == _organization(names))
    consent.skip("policy", lambda value: value == _POLICY)
    consent.skip("sourceReference", lambda value: _is_of_ledger(value, names))


def _is_of_ledger(reference: Any, names: LedgerNameMapper) -> bool:
    match reference:
        case {"type": "Consent", "identifier": {"system": names.system}}:
            return True
    return False


def _read_policy_rule(consent: StrictElementReader, provision: Any) -> Effect | None:
    """Return the root's type if only the rule says it: to opt in or out, at most for a period and with exceptions."""
    rule = consent.element("policyRule")
    if rule is None:
        return None
    system, code = _read_concept(rule)
    opted = _OPTED.get((system or _ACT_CODES, code))
    root = provision if isinstance(provision, dict) else {}
    if opted and root.keys() <= {"id", "period", "provision"}:
        return opted
    # The rule says nothing new if the root has the same type. The other codes name a law or a form.
    if system != _POLICY_CODES and not (opted and opted == root.get("type")):
        raise FhirError("fhir.not_enforced", rule.path, f"{system}|{code} is a rule that CareTrace cannot enforce")
    consent.left_out.append(rule.path)
    return None


class _Root(NamedTuple):
    """The outermost provision, and whether the document says that it permits or denies."""

    provision: Provision
    is_typed: bool


def _read_root(
    consent: StrictElementReader, names: LedgerNameMapper, opted: Effect | None, refused: list[FhirError]
) -> _Root | None:
    element = consent.element("provision")
    if element is None and opted:
        return _Root(Provision(effect=opted), is_typed=True)
    if element is None:
        detail = "the consent needs a provision, or the policyRule OPTIN or OPTOUT"
        consent.refuse("fhir.not_enforced", "Consent.provision", detail)
        return None
    is_typed = element.has("type") or opted is not None
    root = _read_provision(element, names, default=opted or "deny")
    # Without the types and purposes that could not be read, nobody can tell what else is missing.
    if any(error.field.endswith(".type") or ".purpose" in error.field for error in refused):
        return None
    return _Root(root, is_typed)


def _read_kind(consent: StrictElementReader) -> None:
    scope = consent.element("scope")
    categories = consent.elements("category")
    if scope is None or _read_concept(scope) != SCOPE:
        raise FhirError("fhir.not_enforced", "Consent.scope", f"privacy consents only: {'|'.join(SCOPE)}")
    # The category does not affect access. R4 requires at least one, and we write that of IHE.
    for category in categories:
        codings = [(each.text("system"), each.text("code")) for each in category.elements("coding")]
        if codings != [CATEGORY]:
            consent.left_out.append(category.path)


def _read_people(consent: StrictElementReader, names: LedgerNameMapper) -> tuple[bytes, bytes]:
    """Return the patient and who signs: the performer, or the patient if the consent names none."""
    patient = performer = b""
    with consent.collecting():
        patient = performer = _read_person(consent.element("patient"), "Consent.patient", names)
    performers = consent.elements("performer")
    if len(performers) > 1:
        consent.refuse("fhir.not_enforced", "Consent.performer", "name one performer, who signs the consent")
    elif performers:
        with consent.collecting():
            performer = _read_person(performers[0], performers[0].path, names)
    return patient, performer


def _read_person(element: StrictElementReader | None, path: str, names: LedgerNameMapper) -> bytes:
    if element is None:
        raise FhirError("fhir.invalid", path, "must name a person")
    name = names.read_reference(element)
    if not is_did(name):
        raise FhirError("fhir.unknown_reference", path, f"{name} is not a person with a key")
    return parse_did(name)


def _read_limits(extensions: list[StrictElementReader]) -> dict[str, Any]:
    limits: dict[str, Any] = {}
    for extension in extensions:
        with extension.collecting():
            _read_limit(extension, limits)
    return limits


def _read_limit(extension: StrictElementReader, limits: dict[str, Any]) -> None:
    url = extension.text("url") or ""
    name = url.removeprefix(LIMITS)
    kind = {"uses": "valuePositiveInt", "records": "valuePositiveInt"}.get(name, "valueBoolean")
    if not url.startswith(LIMITS) or name not in ("uses", "records", *_FLAGS) or name in limits:
        raise FhirError("fhir.not_enforced", extension.path, f"CareTrace cannot enforce {url}")
    value = extension.take(kind)
    extension.end()
    if (kind == "valueBoolean" and value is not True) or (kind != "valueBoolean" and not _is_positive(value)):
        raise FhirError(
            "fhir.invalid", f"{extension.path}.{kind}", "this must be true or a positive number of at most 31 bits"
        )
    limits[name] = value


def _is_positive(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and 1 <= value < 1 << 31


def _write_limits(payload: Grant | Exclude, *, is_whole: bool) -> list[dict[str, Any]]:
    """Write the limits that FHIR lacks. ``is_whole``: the document means its exclusion and its grant."""
    if isinstance(payload, Exclude):
        said = {"exclusion": permits_anything(payload.provision), "emergency": payload.emergency}
        return [{"url": f"{LIMITS}{name}", "valueBoolean": True} for name, value in said.items() if value]
    limits = {"uses": payload.uses, "records": payload.records_max}
    written: list[dict[str, Any]] = [
        {"url": f"{LIMITS}{name}", "valuePositiveInt": value} for name, value in limits.items() if value
    ]
    if payload.provision.effect == "deny" and not is_whole:
        written.append({"url": f"{LIMITS}grant", "valueBoolean": True})
    return written


# --- From provisions to payloads --------------------------------------------------------------------------------------
# A Consent becomes a grant, an exclusion, or both. A root that denies excludes everybody it is about, whatever else is
# granted. Provisions in it that permit are exceptions (IHE PCF: "exceptions to the base consent"): the exclusion spares
# them, and a grant permits them.


# What a grant means whose root names no action, or all that there are.
_UNNAMED: dict[tuple[str, ...], tuple[str, ...]] = {(): ("read",), tuple(ACTIONS): ()}
_ACTORS = ("practitioners", "members", "roles", "care_teams", "studies")
_CRITERIA = ("period", "actions", "purposes", "categories", "tags", "records", "days")


@dataclass(frozen=True)
class ConsentPayloads:
    """The payloads for a Consent. ``exclusion`` is set if ``call`` covers only its permitting half.

    ``lacks_purpose``: the document permits something without a purpose, so only its denials became a payload.
    """

    call: Grant | Exclude
    exclusion: Exclude | None = None
    lacks_purpose: bool = False


def consent_payloads_of(
    root: Provision,
    patient: bytes | None,
    dated: str | None,
    limits: dict[str, Any],
    *,
    is_typed: bool,
    purposes: tuple[str, ...] = (),
) -> ConsentPayloads:
    """Return the grant, the exclusion or both for a Consent's root provision.

    Args:
        root: what the document permits and denies.
        patient: named if a delegate signs.
        dated: when the consent was given.
        limits: the modifier extensions, by their names.
        is_typed: whether the root says itself that it permits or denies. R4 lets it say nothing.
        purposes: the default purposes, if the document names none.

    Raises:
        FhirError: the document is not clear, or only grants, and without a purpose.
    """
    only = "grant" if limits.get("grant") else ""
    if not is_typed:
        root, only = _give_type(root)
    if not permits_anything(root) or only == "exclude" or limits.get("exclusion") or limits.get("emergency"):
        for name in ("uses", "records", "grant"):
            if name in limits:
                detail = f"{name}: a provision that denies cannot have limits"
                raise FhirError("fhir.not_enforced", "Consent.modifierExtension", detail)
        return ConsentPayloads(Exclude(root, bool(limits.get("emergency")), patient, dated))
    # In FHIR R4, reading is the only action that a consent without actions means.
    if root.effect == "permit" or limits.get("grant"):
        granted = replace(root, actions=_UNNAMED.get(root.actions, root.actions))
    else:
        # The days now stand in the permits. At the root they would be those of a denial, which needs to be certain.
        granted = replace(_limit_permits(root, ALWAYS), days=ALWAYS, purposes=_purposes(root))
    granted = replace(granted, purposes=granted.purposes or purposes)
    is_grant = only == "grant" or root.effect == "permit"
    exclusion = Exclude(root, False, patient, dated)
    if not granted.purposes:
        if not is_grant:
            return ConsentPayloads(exclusion, lacks_purpose=True)
        raise FhirError(
            "consent.purpose_empty", "Consent.provision.purpose", "a grant requires a purpose, such as TREAT"
        )
    grant = Grant(granted, limits.get("uses"), patient, limits.get("records"), dated)
    return ConsentPayloads(grant) if is_grant else ConsentPayloads(grant, exclusion)


def _root_of(payload: Grant | Exclude) -> Provision:
    """Return a payload's provision as a document says it."""
    if isinstance(payload, Exclude):
        return payload.provision
    meant = {named: unnamed for unnamed, named in _UNNAMED.items()}
    return replace(payload.provision, actions=meant.get(payload.provision.actions, payload.provision.actions))


def permits_anything(provision: Provision) -> bool:
    """Tell whether a provision, or one in it, permits anything."""
    return provision.effect == "permit" or any(map(permits_anything, provision.provisions))


def _give_type(root: Provision) -> tuple[Provision, str]:
    """Give an untyped root a neutral type. Also return ``grant`` or ``exclude`` if it becomes only that."""
    if len(root.provisions) == 1 and (merged := _merge(root, root.provisions[0])) is not None:
        return merged, ""
    # A label includes others, and which ones depends on whether it permits or denies.
    is_clear = bool(root.provisions) and not root.tags
    if is_clear and all(each.effect == "permit" for each in root.provisions):
        return replace(root, effect="deny"), "grant"
    if is_clear and not any(map(permits_anything, root.provisions)):
        return replace(root, effect="permit"), "exclude"
    detail = "must be permit or deny, unless all provisions in this one permit, or all deny"
    raise FhirError("fhir.invalid", "Consent.provision.type", detail)


def _merge(root: Provision, inner: Provision) -> Provision | None:
    """Join the criteria of two levels; None if both restrict the same, because both would have to match."""
    if _has_actors(root) and _has_actors(inner):
        return None
    merged = {}
    for name in (*_ACTORS, *_CRITERIA):
        values = [value for value in (getattr(root, name), getattr(inner, name)) if value not in ((), ALWAYS)]
        if len(values) > 1:
            return None
        if values:
            merged[name] = values[0]
    return replace(inner, **merged)


def _has_actors(provision: Provision) -> bool:
    return any(getattr(provision, name) for name in _ACTORS)


def _limit_permits(provision: Provision, days: Period, *, has_actions: bool = False) -> Provision:
    """Say in each permit what a denial around it says of days and actions.

    An undated record matches every denial with days, but no permit with days. A permit that names no action, and stands
    in no provision that does, is to read.
    """
    days = _overlap(days, provision.days)
    has_actions = has_actions or bool(provision.actions)
    if provision.effect == "permit":
        return replace(provision, days=days, actions=provision.actions if has_actions else ("read",))
    inner = tuple(_limit_permits(each, days, has_actions=has_actions) for each in provision.provisions)
    return replace(provision, provisions=inner)


def _overlap(one: Period, other: Period) -> Period:
    starts = [period.start for period in (one, other) if period.start is not None]
    ends = [period.end for period in (one, other) if period.end is not None]
    return Period(max(starts, default=None), min(ends, default=None))


def _purposes(provision: Provision) -> tuple[str, ...]:
    """Return the purposes for which a provision permits anything; empty if a permit in it is for every purpose."""
    if provision.purposes or provision.effect == "permit":
        return provision.purposes
    found = [_purposes(each) for each in provision.provisions if permits_anything(each)]
    return tuple(dict.fromkeys(purpose for each in found for purpose in each)) if all(found) else ()


def expand_implied_labels(
    provision: Provision, labels: Mapping[bytes, str], tag_of: Callable[[str], bytes], levels: int = PROVISION_DEPTH_MAX
) -> Provision:
    """Return a provision that names all labels which the document means. ``labels`` has the codes of its tags.

    Most records have no label, and count as normal. So a permit for normal records, or for a higher level, becomes a
    permit for all records except the more confidential ones.
    """
    inner = tuple(expand_implied_labels(each, labels, tag_of, levels - 1) for each in provision.provisions)
    named = [labels[tag] for tag in provision.tags if tag in labels]
    meant = [label for each in named for label in labels_meant(each, provision.effect)]
    is_by_level = len(named) == len(provision.tags) and "N" in meant and {*named} <= {*CONFIDENTIALITY}
    # A deeper permit would win over the added denial.
    if provision.effect == "permit" and is_by_level and levels > 1 and not any(map(permits_anything, inner)):
        # A sensitive topic makes a record restricted, also without that label.
        shut = [label for label in (CONFIDENTIALITY if "R" in meant else SENSITIVITIES) if label not in meant]
        denial = (Provision(effect="deny", tags=tuple(map(tag_of, shut))),) if shut else ()
        return replace(provision, tags=(), provisions=(*inner, *denial))
    return replace(provision, tags=tuple(dict.fromkeys((*provision.tags, *map(tag_of, meant)))), provisions=inner)


# --- Provisions -------------------------------------------------------------------------------------------------------


PARTICIPATION_SYSTEM = "http://terminology.hl7.org/CodeSystem/v3-ParticipationType"
RECIPIENT = "IRCP"
RESOURCE_TYPES = "http://hl7.org/fhir/resource-types"
# The last second of the year 9999. FHIR can write no later one.
_LAST_S = 253_402_300_799
_EFFECTS = ("permit", "deny")
_ROLES = frozenset(
    {
        (PARTICIPATION_SYSTEM, RECIPIENT),
        (PARTICIPATION_SYSTEM, "PRCP"),
        ("http://terminology.hl7.org/CodeSystem/v3-RoleClass", "AGNT"),
    }
)
"""Roles of those who get the information: recipients, and agents such as a patient's app."""
_OF_MANY_CATEGORIES = frozenset({"laboratory", "note", "document"})
"""A resource that gets one of these categories by its type may also belong to any other."""


def _read_coding(element: StrictElementReader) -> tuple[str, str]:
    """Return system and code of a Coding; a version or a choice by the user is refused."""
    system = element.text("system") or ""
    code = element.text("code") or ""
    element.end()
    return system, code


def _read_concept(element: StrictElementReader) -> tuple[str, str]:
    """Return system and code of a CodeableConcept that has one coding.

    Raises:
        FhirError: it has none, or several, of which nobody can tell which is enforced.
    """
    codings = element.elements("coding")
    element.leave_out("text")
    element.end()
    if len(codings) != 1:
        raise FhirError("fhir.not_enforced", f"{element.path}.coding", "must have exactly one coding")
    return _read_coding(codings[0])


def _read_provision(
    element: StrictElementReader, names: LedgerNameMapper, levels: int = PROVISION_DEPTH_MAX, default: str | None = None
) -> Provision:
    """Read a provision and those in it; what is absent does not restrict. ``default`` stands for an absent type.

    Raises:
        FhirError: names what is not enforced, unless the element collects its errors.
    """
    effect = element.text("type") or default
    if effect not in _EFFECTS:
        element.refuse("fhir.invalid", f"{element.path}.type", "must be permit or deny")
    period = _read_period(element, "period")
    actors = _read_actors(element.elements("actor"), names)
    actions = _read_codes(element.elements("action"), _read_concept, _ACTIONS)
    purposes = _read_codes(element.elements("purpose"), _read_coding, _PURPOSES)
    tags = _read_each(element.elements("securityLabel"), names.read_label)
    categories = _read_classes(element.elements("class"), is_permit=effect == "permit")
    days = _read_period(element, "dataPeriod")
    records = _read_each(element.elements("data"), lambda data: _read_data(data, names))
    inner = element.elements("provision")
    element.end()
    if inner and levels == 1:
        element.refuse(
            "fhir.not_enforced", f"{element.path}.provision", f"provisions nest at most {PROVISION_DEPTH_MAX} deep"
        )
        inner = []
    return Provision(
        effect="permit" if effect == "permit" else "deny",
        period=period,
        **actors,
        actions=actions,
        purposes=purposes,
        categories=categories,
        tags=tags,
        records=records,
        days=days,
        provisions=tuple(_read_provision(each, names, levels - 1) for each in inner),
    )


def _write_provision(provision: Provision, names: LedgerNameMapper) -> dict[str, Any]:
    """Write a provision and those in it; what does not restrict is left away, as FHIR has no empty elements."""
    written = {
        "type": provision.effect,
        "period": _write_period(provision.period),
        "actor": [
            {
                "role": make_codeable_concept(PARTICIPATION_SYSTEM, RECIPIENT),
                "reference": names.write_reference(name, kind),
            }
            for kind, name in _actors(provision)
        ],
        "action": [make_codeable_concept(ACTION_SYSTEM, ACTIONS[action]) for action in provision.actions],
        "securityLabel": names.write_labels(provision.tags),
        "purpose": [make_coding(PURPOSE_SYSTEM, purpose) for purpose in provision.purposes],
        "class": [make_coding(CATEGORIES[name].system, CATEGORIES[name].code) for name in provision.categories],
        "dataPeriod": _write_days(provision.days),
        "data": [
            {"meaning": "instance", "reference": names.write_reference(IdKind.RECORD.id(record), "DocumentReference")}
            for record in provision.records
        ],
        "provision": [_write_provision(each, names) for each in provision.provisions],
    }
    return {name: value for name, value in written.items() if value}


_ACTIONS = {(ACTION_SYSTEM, code): name for name, code in ACTIONS.items()}
_PURPOSES = {(PURPOSE_SYSTEM, code): code for code in PURPOSES}
_CATEGORIES = {(category.system, category.code): name for name, category in CATEGORIES.items()}


def _read_each[T](elements: Sequence[StrictElementReader], read: Callable[[StrictElementReader], T]) -> tuple[T, ...]:
    found = []
    for element in elements:
        with element.collecting():
            found.append(read(element))
    return tuple(found)


def _read_codes(
    elements: Sequence[StrictElementReader],
    read: Callable[[StrictElementReader], tuple[str, str]],
    known: Mapping[tuple[str, str], str],
) -> tuple[str, ...]:
    def code_of(element: StrictElementReader) -> str:
        system, code = read(element)
        # The element has only one code system here, so a code without it is clear.
        system = system or next(iter(known))[0]
        if (system, code) not in known:
            raise FhirError("fhir.not_enforced", element.path, f"{system}|{code} is not supported")
        return known[system, code]

    return _read_each(elements, code_of)


def _read_classes(elements: Sequence[StrictElementReader], *, is_permit: bool) -> tuple[str, ...]:
    """Return the categories that classes of content mean. Some systems name resource types instead.

    A denial of a type excludes its whole category. A permit for it needs a category that holds nothing else.
    """
    codings = _read_each(elements, lambda element: (element, _read_coding(element)))
    types = {code for _, (system, code) in codings if system == RESOURCE_TYPES}
    found: list[str] = []
    for element, code in codings:
        name = _CATEGORIES.get(code)
        if code[0] == RESOURCE_TYPES:
            category = CATEGORIES.get(category_of(code[1]) or "")
            is_clear = category is not None and category.name not in _OF_MANY_CATEGORIES
            if category and is_clear and (not is_permit or types >= {*category.resource_types}):
                name = category.name
        if name is None:
            detail = f"{code[0]}|{code[1]} is not supported; name a category, such as {LOINC}|11369-6"
            element.refuse("fhir.not_enforced", element.path, detail)
        elif code in _CATEGORIES or name not in found:
            found.append(name)
    return tuple(found)


def _actors(provision: Provision) -> Iterator[tuple[str, str]]:
    yield from (("Practitioner", encode_did(did)) for did in provision.practitioners)
    yield from (("Organization", member) for member in provision.members)
    yield from (("PractitionerRole", role) for role in provision.roles)
    yield from (("CareTeam", IdKind.TEAM.id(team)) for team in provision.care_teams)
    # R4 has no reference from an actor to a ResearchStudy; who works for it is a care team "for clinical research".
    yield from (("CareTeam", IdKind.STUDY.id(study)) for study in provision.studies)


def _read_actors(elements: Sequence[StrictElementReader], names: LedgerNameMapper) -> dict[str, tuple[Any, ...]]:
    found: dict[str, list[Any]] = {kind: [] for kind in _ACTORS}
    for element in elements:
        name = ""
        with element.collecting():
            _read_role(element)
        with element.collecting():
            name = _read_actor(element, names)
        element.end()
        if not name:
            continue
        if is_did(name):
            found["practitioners"].append(parse_did(name))
        elif IdKind.TEAM.is_id(name):
            found["care_teams"].append(IdKind.TEAM.parse(name))
        elif IdKind.STUDY.is_id(name):
            found["studies"].append(IdKind.STUDY.parse(name))
        else:
            found["roles" if "/" in name else "members"].append(name)
    return {kind: tuple(each) for kind, each in found.items()}


def _read_role(element: StrictElementReader) -> None:
    role = element.element("role")
    if role is None or _read_concept(role) not in _ROLES:
        detail = f"only recipients of information are supported: {PARTICIPATION_SYSTEM}|{RECIPIENT}"
        raise FhirError("fhir.not_enforced", f"{element.path}.role", detail)


def _read_actor(element: StrictElementReader, names: LedgerNameMapper) -> str:
    reference = element.element("reference")
    if reference is None:
        raise FhirError("fhir.invalid", f"{element.path}.reference", "must name an actor")
    return names.read_reference(reference)


def _read_data(element: StrictElementReader, names: LedgerNameMapper) -> bytes:
    meaning = element.text("meaning")
    reference = element.element("reference")
    element.end()
    if meaning != "instance":
        raise FhirError(
            "fhir.not_enforced", f"{element.path}.meaning", f"{meaning}: only single records (instance) are supported"
        )
    if reference is None:
        raise FhirError("fhir.invalid", f"{element.path}.reference", "must name a record")
    name = names.read_reference(reference)
    if not IdKind.RECORD.is_id(name):
        raise FhirError("fhir.unknown_reference", reference.path, f"{name} is not the id of a record")
    return IdKind.RECORD.parse(name)


def _read_period(element: StrictElementReader, name: str) -> Period:
    found = element.element(name)
    if found is None:
        return ALWAYS
    parse = parse_unix_seconds if name == "period" else parse_day
    ends: dict[str, int] = {}
    for side in ("start", "end"):
        if (value := found.text(side)) is not None:
            with found.collecting():
                ends[side] = parse(value, f"{found.path}.{side}", is_end=side == "end")
    found.end()
    return Period(ends.get("start"), ends.get("end"))


def _write_period(period: Period) -> dict[str, str]:
    ends = (("start", period.start), ("end", period.end))
    return {
        name: format_fhir_datetime(min(value, _LAST_S), is_end=name == "end")
        for name, value in ends
        if value is not None
    }


def _write_days(days: Period) -> dict[str, str]:
    ends = (("start", days.start), ("end", days.end))
    return {name: f"{day // 10_000:04}-{day // 100 % 100:02}-{day % 100:02}" for name, day in ends if day is not None}


# --- A Consent in a Bundle --------------------------------------------------------------------------------------------


_LISTS = ("searchset", "collection")


def extract_consent(resource: Any) -> tuple[Any, list[str]]:
    """Return the one Consent of a Bundle, and the paths of its other entries; return any other resource as it is.

    If a Bundle has several Consents, the active one is meant.

    Raises:
        FhirError: the Bundle is not a list of resources, is only one page of them, or has no or several such Consents.
    """
    if not isinstance(resource, dict) or resource.get("resourceType") != "Bundle":
        return resource, []
    if resource.get("type") not in _LISTS:
        raise FhirError("fhir.not_enforced", "Bundle.type", f"must be one of {', '.join(_LISTS)}")
    links = resource.get("link", [])
    entries = resource.get("entry", [])
    if not isinstance(links, list) or not isinstance(entries, list):
        raise FhirError("fhir.invalid", "Bundle", "link and entry must be lists")
    if any(isinstance(link, dict) and link.get("relation") == "next" for link in links):
        raise FhirError("fhir.not_enforced", "Bundle.link", "there are more pages; search for a single Consent")
    inner = [entry.get("resource") if isinstance(entry, dict) else None for entry in entries]
    found = {place: each for place, each in enumerate(inner) if _is_consent(each)}
    active = [place for place, each in found.items() if each and each.get("status") == "active"]
    meant = active if len(found) > 1 else list(found)
    if len(meant) != 1:
        detail = f"must have exactly one active Consent, not {len(meant)}; import each from a file of its own"
        raise FhirError("fhir.not_enforced", "Bundle.entry", detail)
    return inner[meant[0]], [f"Bundle.entry[{place}]" for place in range(len(inner)) if place != meant[0]]


def _is_consent(resource: Any) -> bool:
    return isinstance(resource, dict) and resource.get("resourceType") == "Consent"
