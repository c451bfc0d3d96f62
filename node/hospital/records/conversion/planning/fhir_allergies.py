"""Decides whether an allergy in FHIR gets a redacted copy: all its labels are guessed, or its twin is erased."""

from caretrace.protocol.ids import IdKind
from node.formats.conversion.facts import Conversion
from node.formats.conversion.fhir_allergies import redact_fhir_allergy
from node.formats.fhir.file_formats import read_file_as_resource
from node.hospital.records.conversion.label_origins import LabelOrigins
from node.hospital.records.conversion.planning.workspace import PlanningWorkspace


def convert_fhir_allergy(workspace: PlanningWorkspace, content: bytes) -> list[Conversion]:
    """Return the redacted copy, if one is due. A label that the sender or a person has set closes the allergy."""
    record = IdKind.RECORD.id(workspace.versions[0])
    topics = workspace.topics.labels | workspace.topics.categories
    origins = LabelOrigins(workspace.components, workspace.chart)
    row = workspace.plan.converted
    row.is_fhir_allergy = True
    is_erased_twin = workspace.newest in workspace.components.twins.restricted_in(workspace.chart.patient).erased
    # Only the erased twin's content could show that a label from it was guessed.
    row.frees_allergies = (is_erased_twin and row.frees_allergies) or origins.are_all_guessed(record, topics)
    if not (is_erased_twin or (topics and row.frees_allergies)):
        return []
    allergy = read_file_as_resource(content) or {}
    hides_substance = is_erased_twin or origins.is_substance_sensitive_elsewhere(record)
    return [redact_fhir_allergy(allergy, record, hides_substance=hides_substance)]
