"""Says what the node would do with one form, flag or code, and whether the operator should name it. Pure."""

from collections.abc import Iterable, Iterator
from datetime import MAXYEAR
from functools import lru_cache
from typing import Any

from node.formats.analysis.classification import Classification, classify_resource
from node.formats.conversion.facts import Conversion
from node.formats.conversion.settings import ConversionSettings
from node.formats.fhir.consent_forms import field_and_value_of
from node.formats.fhir.elements import objects_at, texts_at
from node.formats.fhir.privacy_choices import TASK_READINGS, PrivacyChoice
from node.hospital.ehr.questions.rules import HospitalScale
from node.hospital.ehr.rehearsal.findings import Sighting
from node.hospital.ehr.statements.model import Protection
from node.hospital.people.protections import LABELS

Json = dict[str, Any]

WAITS = "waits with its message"
_REMARKS = {
    "opt-in": "nothing; ends an opt-out",
    "ended": "nothing; ends a refusal",
    "unrelated": "nothing; unrelated",
    "unknown": "nothing; not recognised",
}
_CONCEPTS = ("code", "medicationCodeableConcept")
_CONCEPTS_KEPT = 8192


def sight_form(choice: PrivacyChoice, scale: HospitalScale) -> Sighting:
    """Return the sighting of a CON segment or a Consent."""
    question = choice.open_question
    effect = _REMARKS.get(choice.reading) or scale.step_of_choice(choice)
    if question is None:
        return Sighting("form", choice.form, choice.value, effect + "; task" * (choice.reading in TASK_READINGS))
    table = "consent_values" if question.kind == "status" else "consent_forms"
    return Sighting("form", choice.form, choice.value, f"{effect}; question", table=table)


def sight_flag(flag: Protection, scale: HospitalScale) -> Sighting:
    """Return the sighting of PD1-12, PV2-22 or ARV."""
    field, value = field_and_value_of(flag.mark)
    if not flag.restricts:
        return Sighting("flag", (field,), value if " " in flag.mark else "", "nothing; ends this flag")
    if scale.question_of_flag(flag.mark):
        effect = f"{scale.step_of_flag(flag.mark)}; question"
        return Sighting("flag", (field,), value, effect, table="consent_forms")
    return Sighting("flag", (field,), value, scale.step_of_flag(flag.mark))


def sight_patient_label(code: str, scale: HospitalScale) -> Sighting:
    """Return the sighting of a security label on a Patient."""
    effect = scale.step_of_flag("label") if code in LABELS else "nothing"
    return Sighting("flag", ("Patient.meta.security",), code, effect)


def sight_record(found: Classification, settings: ConversionSettings) -> Iterator[Sighting]:
    """Yield a record's local confidentiality codes, and the unknown codes of its diagnoses and medicines."""
    for code in found.local_labels:
        if label := settings.label_of_code(code):
            yield Sighting("code", (code,), "confidentiality", f"label {label}")
        else:
            effect = "unknown; withheld from other hospitals' treatments"
            yield Sighting("code", (code,), "confidentiality", effect, table="confidentiality_codes")
    for system, code in found.bare_codes:
        yield _sight_named_code(system, code, settings) or Sighting(
            "code", (code,), system, "unknown; withheld if she hides any topic", table="sensitive_tests"
        )


def sight_topics(resource: Json) -> Iterator[Sighting]:
    """Yield the code of a test, diagnosis or medicine that shows a sensitive topic by itself."""
    if (found := _classify_concept_of(resource)) and found.guessed_labels and (coded := _first_code(resource)):
        yield Sighting("code", (coded[1],), coded[0], f"label {', '.join(found.guessed_labels)}")


def sight_conversion(conversion: Conversion, settings: ConversionSettings) -> Iterator[Sighting]:
    """Yield the codes of a converted message that matter for labels, and what is not converted."""
    code = conversion.unknown_document_type
    if code and not settings.label_of_clinical_code(code):
        yield Sighting("code", (code,), "document type", "unknown; only its text counts", table="sensitive_tests")
    for resource in (each.resource for each in conversion.facts if each.has_content and not each.is_excerpt):
        yield from _sight_fact(resource, settings)
    for gap in dict.fromkeys(conversion.gaps):
        effect, _, detail = gap.why.partition(": ")  # The cause of an error may quote the message.
        yield Sighting("gap", (gap.type,), "", effect, detail)


def _sight_fact(resource: Json, settings: ConversionSettings) -> Iterable[Sighting]:
    found = _classify_concept_of(resource)
    if found is None or (coded := _first_code(resource)) is None:
        return ()
    system, code = coded
    if found.bare_codes:
        return sight_record(found, settings)
    is_test = resource["resourceType"] in ("Observation", "DiagnosticReport")
    if is_test and (named := _sight_named_code(system, code, settings)):
        return [named]
    has_name = any(each != code for each in texts_at(resource, "code.text"))
    if is_test and not (has_name or found.guessed_labels or "loinc" in system):
        return [Sighting("code", (code,), system, "no name; it cannot show a topic", table="sensitive_tests")]
    return sight_topics(resource)


def _sight_named_code(system: str, code: str, settings: ConversionSettings) -> Sighting | None:
    label = settings.label_of_clinical_code(code)
    return Sighting("code", (code,), system, f"label {label}") if label else None


def _concept_of(resource: Json) -> tuple[str, Json] | None:
    return next(((element, each) for element in _CONCEPTS for each in objects_at(resource, element)), None)


def _codings_of(concept: Json) -> tuple[tuple[str, str, str], ...]:
    codings = objects_at(concept, "coding")
    return tuple((str(e.get("system", "")), str(e.get("code", "")), str(e.get("display", ""))) for e in codings)


def _first_code(resource: Json) -> tuple[str, str] | None:
    _, concept = _concept_of(resource) or ("", {})
    return next(((system, code) for system, code, _ in _codings_of(concept) if code), None)


def _classify_concept_of(resource: Json) -> Classification | None:
    if (found := _concept_of(resource)) is None:
        return None
    element, concept = found
    return _classify_concept(resource["resourceType"], element, str(concept.get("text", "")), _codings_of(concept))


@lru_cache(_CONCEPTS_KEPT)
def _classify_concept(kind: str, element: str, text: str, codings: tuple[tuple[str, str, str], ...]) -> Classification:
    listed = [{"system": system, "code": code, "display": display} for system, code, display in codings]
    return classify_resource({"resourceType": kind, element: {"text": text, "coding": listed}}, None, MAXYEAR)


@lru_cache(_CONCEPTS_KEPT)
def classify_confidentiality(codes: tuple[str, ...]) -> Classification:
    """Return the classification of a message that has only these confidentiality codes."""
    meta = {"security": [{"code": each} for each in codes]}
    return classify_resource({"resourceType": "Basic", "meta": meta}, None, MAXYEAR)
