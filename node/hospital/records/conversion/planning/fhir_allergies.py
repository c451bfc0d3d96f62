"""Decides whether an allergy in FHIR gets a redacted copy: it has labels, and all of them are guessed."""

from collections.abc import Collection
from datetime import MAXYEAR

from caretrace.protocol.ids import IdKind
from node.formats.analysis.classification import classify_resource, labels_with_attachments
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
    guessed, stated = read_guessed_and_stated_labels(workspace, [record])
    row.frees_allergies = topics <= guessed - stated
    if not (topics and row.frees_allergies):
        return []
    return [redact_fhir_allergy(read_file_as_resource(content) or {}, record)]


def read_guessed_and_stated_labels(workspace: PlanningWorkspace, records: Collection[str]) -> tuple[set[str], set[str]]:
    """Return the labels in some resources, and in their earlier versions and visits, whose labels they inherit."""
    held = workspace.components.held
    guessed = set[str]()
    stated = set[str]()
    for record in {*records}.union(*map(workspace.chart.follows, records)):
        for version in workspace.chart.ids(record):
            entry = RECORDS.get(workspace.state, version)
            if ConversionRoleFlags.LABELLED in workspace.table.role_of(entry):
                return set(), {*workspace.chart.topics(record).all}
            if entry and held.data_keys.has(version) and held.locate(version, entry).size_bytes <= RESOURCE_BYTES_MAX:
                resource = read_file_as_resource(b"".join(held.content(version, entry)))
                if resource:
                    guessed.update(classify_resource(resource, None, MAXYEAR).guessed_labels)
                    stated.update(labels_with_attachments(resource))
    return guessed, stated
