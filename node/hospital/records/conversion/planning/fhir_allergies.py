"""Decides whether an allergy in FHIR gets a redacted copy: it has labels, and all of them are guessed."""

from datetime import MAXYEAR

from caretrace.protocol.ids import IdKind
from node.formats.analysis.classification import classify_resource, security_labels
from node.formats.conversion.facts import Conversion
from node.formats.conversion.fhir_allergies import redact_fhir_allergy
from node.formats.fhir.file_formats import RESOURCE_BYTES_MAX, read_file_as_resource
from node.hospital.records.conversion.planning.workspace import PlanningWorkspace
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.ledger.contracts.entries import RECORDS


def convert_fhir_allergy(workspace: PlanningWorkspace, content: bytes) -> list[Conversion]:
    """Return the redacted copy, if one is due. A label that the sender or a person has set closes the allergy."""
    record = IdKind.RECORD.id(workspace.versions[0])
    topics = workspace.topics.labels | workspace.topics.categories
    row = workspace.plan.converted
    row.is_fhir_allergy = True
    row.frees_allergies = topics <= _find_guessed_labels(workspace, record)
    if not (topics and row.frees_allergies):
        return []
    return [redact_fhir_allergy(read_file_as_resource(content) or {}, record)]


def _find_guessed_labels(workspace: PlanningWorkspace, allergy: str) -> set[str]:
    """An allergy inherits the labels of its earlier versions, and those of its visit."""
    held = workspace.components.held
    guessed = set[str]()
    stated = set[str]()
    for record in (allergy, *workspace.chart.follows(allergy)):
        for version in workspace.chart.ids(record):
            entry = RECORDS.get(workspace.state, version)
            if ConversionRoleFlags.LABELLED in workspace.table.role_of(entry):
                return set()
            if entry and held.data_keys.has(version) and held.locate(version, entry).size_bytes <= RESOURCE_BYTES_MAX:
                resource = read_file_as_resource(b"".join(held.content(version, entry)))
                if resource:
                    guessed.update(classify_resource(resource, None, MAXYEAR).guessed_labels)
                    stated.update(security_labels(resource))
    return guessed - stated
