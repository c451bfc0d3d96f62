import dataclasses
import json
from typing import Any

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st
from msgspec.structs import replace

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import typed_id
from caretrace.protocol.codes import ACTIONS, CATEGORIES, PURPOSES, SENSITIVITIES
from caretrace.protocol.consent import Exclude, Grant, Period, Provision
from node.formats.fhir.consent import LIMITS, ParsedConsent, build_fhir_consent, extract_consent, parse_fhir_consent
from node.formats.fhir.elements import FhirError, LedgerNameMapper
from tests.support.provisions import provision
from tests.support.source_tree import ROOT

EXAMPLES = ROOT.parent / "shared" / "data" / "fhir-r4-pcf-basic"
PATIENT = b"p" * 32
MOTHER = b"m" * 32
BEN = b"b" * 32
TAGS = {code: bytes([number]) * 16 for number, code in enumerate(SENSITIVITIES, start=1)}
SYSTEM = "urn:caretrace:5eed"
NAMES = LedgerNameMapper(
    SYSTEM,
    {
        "Patient/ex-patient": encode_did(PATIENT),
        "Patient/ex-mother": encode_did(MOTHER),
        "Practitioner/ex-practitioner": encode_did(BEN),
        "Organization/ex-org-researcher": "south",
        "Observation/ex-alcoholUse": typed_id("r", b"r" * 32),
    },
    TAGS.get,
)
TREATMENT = ("TREAT", "HPAYMT", "HOPERAT")
PAPERS = ("meta.profile", "meta.security", "organization", "sourceReference", "policy")


def document(**provision_elements: Any) -> dict[str, Any]:
    """A Consent of IHE's profile, with these elements in its provision."""
    who = {"reference": "Patient/ex-patient"}
    return {
        "resourceType": "Consent",
        "status": "active",
        "scope": {"coding": [coded("consentscope", "patient-privacy")]},
        "category": [{"coding": [{"system": "http://loinc.org", "code": "59284-0"}]}],
        "patient": who,
        "dateTime": "2022-06-13",
        "performer": [who],
        "provision": {"type": "permit", "purpose": [coded("v3-ActReason", "TREAT")], **provision_elements},
    }


def coded(system: str, code: str) -> dict[str, str]:
    return {"system": f"http://terminology.hl7.org/CodeSystem/{system}", "code": code}


def actor(reference: str) -> dict[str, Any]:
    return {"role": {"coding": [coded("v3-ParticipationType", "IRCP")]}, "reference": {"reference": reference}}


def refused(resource: dict[str, Any]) -> tuple[str, str]:
    with pytest.raises(FhirError) as error:
        parse_fhir_consent(resource, NAMES)
    return error.value.code, error.value.field


@pytest.mark.public_samples
@pytest.mark.skipif(not EXAMPLES.is_dir(), reason="IHE's example Consents are not beside the repository")
@pytest.mark.parametrize(
    ("name", "performer", "call"),
    [
        ("treat", PATIENT, Grant(provision(purposes=TREATMENT, actions=("read",)), None, None, None, "2022-06-13")),
        ("ink", PATIENT, Grant(provision(purposes=TREATMENT, actions=("read",)), None, None, None, "2022-06-13")),
        ("reject", PATIENT, Exclude(provision("deny", purposes=TREATMENT), False, None, "2022-06-13")),
        (
            "research",
            PATIENT,
            Grant(provision(purposes=("HRESCH",), actions=("read",)), None, None, None, "2023-06-24"),
        ),
        (
            "treat-infant",
            MOTHER,
            Grant(provision(purposes=TREATMENT, actions=("read",)), None, PATIENT, None, "2022-06-13"),
        ),
    ],
)
def test_the_examples_of_ihe_are_taken_and_what_they_say_beside_their_rules_is_named(
    name: str, performer: bytes, call: Grant | Exclude
) -> None:
    resource = json.loads((EXAMPLES / f"Consent-ex-consent-basic-{name}.json").read_text())

    stated = parse_fhir_consent(resource, NAMES)

    assert stated == ParsedConsent(patient=PATIENT, performer=performer, call=call)
    assert stated.left_out == tuple(f"Consent.{paper}" for paper in PAPERS)


def test_a_month_of_records_is_meant_to_its_last_day() -> None:
    stated = parse_fhir_consent(document(dataPeriod={"start": "2022-02", "end": "2024-02"}), NAMES)

    assert stated.call.provision.days == Period(2022_02_01, 2024_02_29)


def test_a_day_of_a_period_is_one_of_utc_and_a_moment_may_say_its_zone() -> None:
    stated = parse_fhir_consent(document(period={"start": "1970-01-02T01:00:00+01:00", "end": "1970-01-03"}), NAMES)

    assert stated.call.provision.period == Period(86_400, 3 * 86_400 - 1)


def test_the_milliseconds_that_software_writes_are_left_out_as_from_the_times_of_blocks() -> None:
    stated = parse_fhir_consent(
        document(period={"start": "1970-01-02T00:00:00.345Z", "end": "9999-12-31T23:59:59.999999Z"}), NAMES
    )

    assert stated.call.provision.period == Period(86_400, 253_402_300_799)


def test_exceptions_actors_labels_and_single_records_are_taken() -> None:
    inner = [
        {"type": "deny", "securityLabel": [coded("v3-ActCode", "PSY")]},
        {"type": "deny", "data": [{"meaning": "instance", "reference": {"reference": "Observation/ex-alcoholUse"}}]},
    ]
    actors = [actor("Practitioner/ex-practitioner"), actor("Organization/ex-org-researcher")]

    taken = parse_fhir_consent(document(actor=actors, provision=inner), NAMES).call.provision

    assert (taken.practitioners, taken.members) == ((BEN,), ("south",))
    assert taken.provisions == (provision("deny", tags=(TAGS["PSY"],)), provision("deny", records=(b"r" * 32,)))


@pytest.mark.parametrize(
    ("changed", "code", "element"),
    [
        ({"verification": [{"verified": True}]}, "fhir.not_enforced", "Consent.verification"),
        ({"policyRule": {"coding": [coded("v3-ActCode", "OPTOUT")]}}, "fhir.not_enforced", "Consent.policyRule"),
        ({"implicitRules": "http://example.org"}, "fhir.not_enforced", "Consent.implicitRules"),
        ({"status": "draft"}, "fhir.not_enforced", "Consent.status"),
        ({"scope": {"coding": [coded("consentscope", "research")]}}, "fhir.not_enforced", "Consent.scope"),
        ({"performer": [{"reference": "Patient/ex-patient"}] * 2}, "fhir.not_enforced", "Consent.performer"),
        ({"patient": {"reference": "Patient/other"}}, "fhir.unknown_reference", "Consent.patient"),
        ({"patient": {"display": "Pia"}}, "fhir.unknown_reference", "Consent.patient"),
        ({"dateTime": "last summer"}, "fhir.invalid", "Consent.dateTime"),
        ({"modifierExtension": [{"url": "http://example.org/x"}]}, "fhir.not_enforced", "Consent.modifierExtension[0]"),
        (
            {"modifierExtension": [{"url": f"{LIMITS}uses", "valuePositiveInt": 0}]},
            "fhir.invalid",
            "Consent.modifierExtension[0].valuePositiveInt",
        ),
        ({"resourceType": "Patient"}, "fhir.invalid", "Consent.resourceType"),
        (
            {"modifierExtension": [{"url": f"{LIMITS}uses", "valuePositiveInt": 1 << 64}]},
            "fhir.invalid",
            "Consent.modifierExtension[0].valuePositiveInt",
        ),
        ({"provision": None}, "fhir.invalid", "Consent.provision"),
        ({"provision": [{"type": "permit"}]}, "fhir.invalid", "Consent.provision"),
    ],
)
def test_a_consent_that_says_more_than_is_enforced_is_refused_by_the_elements_name(
    changed: dict[str, Any], code: str, element: str
) -> None:
    assert refused(document() | changed) == (code, element)


@pytest.mark.parametrize(
    ("elements", "code", "element"),
    [
        ({"type": None}, "fhir.invalid", "type"),
        ({"code": [{"coding": []}]}, "fhir.not_enforced", "code"),
        ({"purpose": [{"system": "http://example.org/p", "code": "FooBar"}]}, "fhir.not_enforced", "purpose[0]"),
        (
            {"class": [{"system": "http://hl7.org/fhir/resource-types", "code": "Observation"}]},
            "fhir.not_enforced",
            "class[0]",
        ),
        ({"securityLabel": [coded("v3-ActCode", "TABOO")]}, "fhir.not_enforced", "securityLabel[0]"),
        (
            {"data": [{"meaning": "authoredby", "reference": {"reference": "Practitioner/ex-practitioner"}}]},
            "fhir.not_enforced",
            "data[0].meaning",
        ),
        (
            {"data": [{"meaning": "instance", "reference": {"reference": "x"}}]},
            "fhir.unknown_reference",
            "data[0].reference",
        ),
        (
            {"actor": [{"reference": {"reference": "Practitioner/ex-practitioner"}}]},
            "fhir.not_enforced",
            "actor[0].role",
        ),
        ({"period": {"end": "2022-02-30"}}, "fhir.invalid", "period.end"),
        ({"period": {"end": "2022-00-15"}}, "fhir.invalid", "period.end"),
        ({"period": {"end": "2022-02-03T10:00:00"}}, "fhir.invalid", "period.end"),
        ({"dataPeriod": {"end": "2022-02-03T10:00:00Z"}}, "fhir.not_enforced", "dataPeriod.end"),
        ({"provision": [{"type": "deny", "code": [{}]}]}, "fhir.not_enforced", "provision[0].code"),
        (
            {"provision": [{"type": "deny", "provision": [{"type": "deny", "provision": [{"type": "deny"}]}]}]},
            "fhir.not_enforced",
            "provision[0].provision[0].provision",
        ),
    ],
)
def test_so_is_a_provision(elements: dict[str, Any], code: str, element: str) -> None:
    assert refused(document(**elements)) == (code, f"Consent.provision.{element}")


@pytest.mark.parametrize(
    ("elements", "code", "element"),
    [
        ({"actor": []}, "fhir.invalid", "actor"),
        ({"class": []}, "fhir.invalid", "class"),
        ({"period": {}}, "fhir.invalid", "period"),
        ({"period": {"start": "2022-06-13", "end": None}}, "fhir.invalid", "period.end"),
        ({"period": {"start": "2022-06-13", "_end": {"extension": [{}]}}}, "fhir.not_enforced", "period.end"),
        ({"actor": [actor("north\ud800")]}, "fhir.invalid", "actor[0].reference.reference"),
    ],
)
def test_who_writes_nobody_or_an_unknown_end_has_not_permitted_everybody_for_ever(
    elements: dict[str, Any], code: str, element: str
) -> None:
    assert refused(document(**elements)) == (code, f"Consent.provision.{element}")


WEST_READS = provision(members=("south",), actions=("read",))


def to_south(**elements: Any) -> dict[str, Any]:
    return {"type": "permit", "actor": [actor("Organization/ex-org-researcher")], **elements}


def test_nobody_but_one_hospital_shuts_out_the_others_and_permits_that_one() -> None:
    resource = document(type="deny", provision=[to_south()])

    stated = parse_fhir_consent(resource, NAMES)

    treat = {"purposes": ("TREAT",)}
    assert stated.exclusion == Exclude(
        provision("deny", provisions=(provision(members=("south",)),), **treat), False, None, "2022-06-13"
    )
    assert stated.call == Grant(provision("deny", provisions=(WEST_READS,), **treat), None, None, None, "2022-06-13")


def test_the_grant_of_such_a_document_is_for_the_purposes_and_days_that_its_permits_have() -> None:
    treat = [coded("v3-ActReason", "TREAT")]
    root = {"type": "deny", "dataPeriod": {"start": "2026-01-01"}, "provision": [to_south(purpose=treat)]}

    stated = parse_fhir_consent(document() | {"provision": root}, NAMES)

    assert stated.exclusion is not None
    assert stated.exclusion.provision.purposes == ()
    assert (stated.call.provision.purposes, stated.call.provision.days) == (("TREAT",), Period(None, None))
    assert stated.call.provision.provisions[0].days == Period(2026_01_01, None)


def test_such_a_document_without_a_purpose_excludes_the_others_and_grants_nothing() -> None:
    resource = document() | {"provision": {"type": "deny", "provision": [to_south()]}}

    stated = parse_fhir_consent(resource, NAMES)
    with_purpose = parse_fhir_consent(resource, NAMES, ("TREAT",))

    exclusion = Exclude(provision("deny", provisions=(provision(members=("south",)),)), False, None, "2022-06-13")
    assert (stated.calls, stated.lacks_purpose) == ([exclusion], True)
    assert (with_purpose.exclusion, with_purpose.lacks_purpose) == (exclusion, False)
    assert with_purpose.call.provision.purposes == ("TREAT",)


@pytest.mark.parametrize(("code", "effect"), [("OPTIN", "permit"), ("OPTOUT", "deny")])
def test_a_policy_rule_that_repeats_the_type_of_the_root_is_taken(code: str, effect: str) -> None:
    rule = {"policyRule": {"coding": [coded("v3-ActCode", code)]}}
    other = "deny" if effect == "permit" else "permit"

    stated = parse_fhir_consent(document(type=effect) | rule, NAMES)

    assert (stated.call.provision.effect, stated.left_out) == (effect, ("Consent.policyRule",))
    assert refused(document(type=other) | rule) == ("fhir.not_enforced", "Consent.policyRule")


def test_a_consent_may_be_filed_under_any_category() -> None:
    usual = {"system": "http://loinc.org", "code": "59284-0"}
    own = {"system": "urn:ward", "code": "7", "version": "2"}
    categories = [{"coding": [usual]}, {"coding": [usual, own]}, {"text": "Einwilligung"}]

    stated = parse_fhir_consent(document() | {"category": categories}, NAMES)

    assert (stated, stated.left_out) == (
        parse_fhir_consent(document(), NAMES),
        ("Consent.category[1]", "Consent.category[2]"),
    )


def test_a_reader_says_whom_an_identifier_means() -> None:
    number = {"identifier": {"system": "http://ids", "value": "17"}}
    resource = document() | {"patient": number, "performer": [number]}

    assert refused(resource) == ("fhir.unknown_reference", "Consent.patient")
    told = LedgerNameMapper(NAMES.system, {**NAMES.references, "http://ids|17": encode_did(PATIENT)}, NAMES.tag_of)
    assert parse_fhir_consent(resource, told).patient == PATIENT


def test_a_consent_without_a_performer_is_signed_by_its_patient() -> None:
    resource = document()
    del resource["performer"]

    assert parse_fhir_consent(resource, NAMES) == parse_fhir_consent(document(), NAMES)


def without_type(*inner: dict[str, Any], **elements: Any) -> dict[str, Any]:
    return document() | {"provision": {"period": {"start": "1970-01-02"}, "provision": list(inner), **elements}}


def test_a_root_without_a_type_means_what_the_provisions_in_it_mean() -> None:
    treat = {"purpose": [coded("v3-ActReason", "TREAT")]}
    psychiatry, genetics = ({"type": "deny", "securityLabel": [coded("v3-ActCode", code)]} for code in ("PSY", "HIV"))
    since = Period(86_400, None)

    one = parse_fhir_consent(without_type(to_south(**treat)), NAMES)
    several = parse_fhir_consent(without_type(to_south(**treat), {"type": "permit", **treat}), NAMES)
    denied = parse_fhir_consent(without_type(psychiatry, genetics), NAMES)

    assert (one.call.provision, one.exclusion) == (replace(WEST_READS, purposes=("TREAT",), period=since), None)
    assert isinstance(several.call, Grant)
    assert (several.call.provision.purposes, several.exclusion) == (("TREAT",), None)
    assert isinstance(denied.call, Exclude)
    assert refused(without_type(to_south(**treat), psychiatry)) == ("fhir.invalid", "Consent.provision.type")
    assert refused(without_type()) == ("fhir.invalid", "Consent.provision.provision")


def test_actors_on_two_levels_are_not_joined_to_one_list() -> None:
    inner = to_south(purpose=[coded("v3-ActReason", "TREAT")])
    resource = without_type(inner, actor=[actor("Practitioner/ex-practitioner")])

    taken = parse_fhir_consent(resource, NAMES).call.provision

    assert (taken.practitioners, taken.provisions[0].members) == ((BEN,), ("south",))


def test_all_reasons_are_given_at_once() -> None:
    app = {"role": {"coding": [coded("v3-RoleClass", "MANU")]}, "reference": {"reference": "Organization/3"}}
    rule = {"coding": [coded("consentpolicycodes", "hipaa-auth")]}
    resource = document() | {"policyRule": rule, "verification": [{}], "provision": {"type": "permit", "actor": [app]}}

    with pytest.raises(FhirError) as error:
        parse_fhir_consent(resource, NAMES)

    assert [(each.code, each.field) for each in error.value.reasons] == [
        ("fhir.not_enforced", "Consent.provision.actor[0].role"),
        ("fhir.unknown_reference", "Consent.provision.actor[0].reference"),
        ("consent.purpose_empty", "Consent.provision.purpose"),
        ("fhir.not_enforced", "Consent.verification"),
    ]
    assert error.value.left_out == ("Consent.policyRule",)


def test_an_agent_such_as_a_patients_app_is_a_recipient() -> None:
    app = {
        "role": {"coding": [coded("v3-RoleClass", "AGNT")]},
        "reference": {"reference": "Organization/ex-org-researcher"},
    }

    assert parse_fhir_consent(document(actor=[app]), NAMES).call.provision.members == ("south",)


@pytest.mark.parametrize(
    ("effect", "types", "categories"),
    [
        ("permit", ["Immunization"], ("immunization",)),
        ("permit", ["AllergyIntolerance", "Condition"], ("allergy", "condition")),
        ("permit", ["MedicationRequest"], None),
        ("deny", ["MedicationRequest", "MedicationStatement"], ("medication",)),
        ("deny", ["Observation"], None),
        ("deny", ["DocumentReference"], None),
        ("deny", ["Prescription"], None),
    ],
)
def test_a_resource_type_means_its_category_where_that_is_clear(
    effect: str, types: list[str], categories: tuple[str, ...] | None
) -> None:
    classes = [{"system": "http://hl7.org/fhir/resource-types", "code": each} for each in types]
    resource = document(**{"type": effect, "class": classes})

    if categories is None:
        assert refused(resource) == ("fhir.not_enforced", "Consent.provision.class[0]")
    else:
        assert parse_fhir_consent(resource, NAMES).call.provision.categories == categories


def bundle(*resources: dict[str, Any], **elements: Any) -> dict[str, Any]:
    return {
        "resourceType": "Bundle",
        "type": "searchset",
        "entry": [{"resource": each} for each in resources],
    } | elements


def test_the_only_active_consent_of_a_bundle_is_taken() -> None:
    ended = document() | {"status": "inactive"}
    patient = {"resourceType": "Patient"}

    assert extract_consent(document()) == (document(), [])
    assert extract_consent(bundle(document())) == (document(), [])
    assert extract_consent(bundle(ended, document(), patient)) == (document(), ["Bundle.entry[0]", "Bundle.entry[2]"])


@pytest.mark.parametrize(
    ("resource", "field"),
    [
        (bundle(document(), document()), "Bundle.entry"),
        (bundle({"resourceType": "Patient"}), "Bundle.entry"),
        (bundle(document(), type="transaction"), "Bundle.type"),
        (bundle(document(), link=[{"relation": "next", "url": "https://x.example"}]), "Bundle.link"),
        (bundle(document(), link={}), "Bundle"),
    ],
)
def test_a_bundle_that_may_mean_another_consent_is_refused(resource: dict[str, Any], field: str) -> None:
    with pytest.raises(FhirError) as error:
        extract_consent(resource)

    assert error.value.field == field


def test_what_is_written_has_what_r4_and_ihe_require() -> None:
    call = Grant(provision(purposes=("TREAT",), actions=("read",)), None, None, None, "2022-06-13")

    written = build_fhir_consent(ParsedConsent(patient=PATIENT, performer=PATIENT, call=call), NAMES)

    required = {
        "status",
        "scope",
        "category",
        "patient",
        "dateTime",
        "performer",
        "organization",
        "policy",
        "provision",
    }
    assert required <= written.keys()
    assert written["policy"][0]["uri"]
    assert written["provision"].keys() == {"type", "purpose"}


# Laws.


def few(values: Any) -> st.SearchStrategy[tuple[Any, ...]]:
    return st.lists(st.sampled_from(values), max_size=2).map(tuple)


def ends(values: st.SearchStrategy[int]) -> st.SearchStrategy[Period]:
    return st.builds(Period, st.none() | values, st.none() | values)


ids = [bytes([number]) * 32 for number in (1, 2, 3)]
seconds = st.integers(0, 253_402_300_799) | st.integers(1, 100_000).map(lambda day: day * 86_400 - 1)
days = st.dates().map(lambda day: day.year * 10_000 + day.month * 100 + day.day)


def provisions(levels: int = 3) -> st.SearchStrategy[Provision]:
    return st.builds(
        Provision,
        effect=st.sampled_from(("permit", "deny")),
        period=ends(seconds),
        practitioners=few([*ids, BEN]),
        members=few(("north", "south")),
        roles=few(("north/nurse", "south/physician")),
        care_teams=few(ids),
        studies=few(ids),
        actions=few(list(ACTIONS)),
        purposes=few(list(PURPOSES)),
        categories=few(list(CATEGORIES)),
        tags=few([*TAGS.values(), b"?" * 16]),
        records=few(ids),
        days=ends(days),
        provisions=st.lists(provisions(levels - 1), max_size=2).map(tuple) if levels > 1 else st.just(()),
    )


def permits(root: Provision) -> bool:
    return root.effect == "permit" or any(map(permits, root.provisions))


numbers = st.none() | st.integers(1, 2**31 - 1)
dates = st.sampled_from((None, "2022", "2022-06", "2022-06-13", "2022-06-13T10:00:00.25+02:00"))
patients = st.sampled_from((None, PATIENT))
# The ledger takes no grant without a purpose.
granted = provisions().filter(permits).map(lambda root: replace(root, purposes=root.purposes or ("TREAT",)))
grants = st.builds(Grant, granted, numbers, patients, numbers, dates)
denials = provisions().map(
    lambda root: Provision(
        effect="deny", period=root.period, practitioners=root.practitioners, provisions=root.provisions
    )
)
exclusions = st.builds(Exclude, denials, st.booleans(), patients, dates)


@pytest.mark.slow
@given(grants | exclusions, st.booleans())
def test_a_call_is_what_it_was_once_it_has_been_a_resource_and_so_is_the_resource(
    call: Grant | Exclude, is_active: bool
) -> None:
    stated = ParsedConsent(
        patient=PATIENT, performer=PATIENT if call.patient is None else MOTHER, call=call, is_active=is_active
    )

    resource = build_fhir_consent(stated, NAMES)
    read = parse_fhir_consent(json.loads(json.dumps(resource)), NAMES)

    assert read == stated
    assert read.left_out == ()
    assert build_fhir_consent(read, NAMES) == resource


@pytest.mark.slow
@given(provisions().filter(permits), numbers, patients, numbers, dates)
def test_so_is_a_document_that_shuts_out_and_permits(
    root: Provision, uses: int | None, patient: bytes | None, records: int | None, dated: str | None
) -> None:
    tree = replace(root, effect="deny", purposes=root.purposes or ("TREAT",))
    assume(permits(tree))
    whole = ParsedConsent(
        patient=PATIENT,
        performer=PATIENT if patient is None else MOTHER,
        call=Grant(tree, uses, patient, records, dated),
    )
    resource = build_fhir_consent(dataclasses.replace(whole, exclusion=Exclude(tree, False, patient, dated)), NAMES)

    read = parse_fhir_consent(resource, NAMES)

    assert read.exclusion == Exclude(tree, False, patient, dated)
    assert build_fhir_consent(read, NAMES) == resource


def test_a_consent_that_hospital_software_proposes_is_read_as_the_one_that_its_performer_signs() -> None:
    assert parse_fhir_consent(document() | {"status": "proposed"}, NAMES) == parse_fhir_consent(document(), NAMES)
