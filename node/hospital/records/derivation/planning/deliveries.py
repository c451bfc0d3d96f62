"""Builds the FHIR record of a fact."""

from msgspec.structs import replace

from caretrace.keys.did import encode_did
from caretrace.protocol.ids import IdKind
from node.formats.analysis.identity_keys import RECORD_URN, deduplication_keys_of
from node.formats.analysis.sensitive_topics import GENETICS
from node.formats.conversion.datatypes import with_also_sent
from node.formats.conversion.facts import ClinicalFact, ClinicalFactStatus, Conversion, Json
from node.formats.conversion.originals import encode_resource
from node.formats.fhir.elements import URI_SYSTEM
from node.formats.fhir.extensions import DERIVED_SYSTEM, RANK, SENDER_SYSTEM
from node.formats.fhir.file_formats import parse_resource
from node.hospital.records.derivation.list_status import describe_list
from node.hospital.records.derivation.planning.wards import find_ward_labels
from node.hospital.records.derivation.planning.workspace import PlanningWorkspace
from node.hospital.records.ingest.planner import IngestItem
from node.hospital.records.store.record_identity import Pairing

_WITH_PATIENT = ("AllergyIntolerance", "Device", "Immunization")


def build_delivery(
    workspace: PlanningWorkspace, conversion: Conversion, fact: ClinicalFact, names: dict[ClinicalFact, str]
) -> IngestItem:
    """Return a fact as a record, with its revisions and the topics of its context."""
    patient = workspace.chart.patient
    source = RECORD_URN + IdKind.RECORD.id(workspace.newest)
    results = [{"reference": names[each]} for each in fact.results if each.stage < ClinicalFactStatus.WITHDRAWN]
    sender = workspace.chart.digest(f"sender {patient.hex()} {conversion.sender}")[:16]
    tags = [{"system": DERIVED_SYSTEM, "code": conversion.format}, {"system": SENDER_SYSTEM, "code": sender}]
    meta: Json = {"source": source, "tag": tags}
    if fact.rank:
        meta["extension"] = [{"url": RANK, "valuePositiveInt": fact.rank}]
    elif fact.listed:
        # Comparisons ignore ``meta``, so a list that repeats a fact adds no version.
        meta["extension"] = [describe_list(fact.listed, is_restricted=workspace.topics.is_restricted(conversion))]
    content = encode_resource(
        {
            "resourceType": fact.type,
            "id": names[fact].partition("/")[2],
            "meta": meta,
            "patient" if fact.type in _WITH_PATIENT else "subject": {
                "identifier": {"system": URI_SYSTEM, "value": encode_did(patient)}
            },
            **with_also_sent(workspace.revised.get(fact, fact.resource), fact.also_sent),
            **({"result": results} if results else {}),
        }
    )
    resource = parse_resource(content)
    known = workspace.cache.keys_by_content
    unsourced = content.replace(source.encode(), b"", 1)
    keys = known[unsourced] = known.get(unsourced) or deduplication_keys_of(resource, DERIVED_SYSTEM)
    if fact.listed and fact in workspace.revised:
        # A late document's fact has its mark from the first version on. A repeat must find it all the same.
        unmarked = deduplication_keys_of(parse_resource(encode_resource(with_also_sent(fact.resource, fact.also_sent))))
        keys = replace(keys, names=keys.names | {unmarked.content})
    ward_labels = find_ward_labels(workspace, conversion, fact, names[fact], keys).difference(workspace.topics.denied)
    # The original gets these too. Where its own words do not explain one, that must not count as a person's label.
    workspace.plan.labels |= ward_labels - {GENETICS}
    workspace.plan.converted.labels_of_facts |= ward_labels - conversion.topics - workspace.topics.stated
    about = workspace.topics.metadata_for(patient, conversion, fact, ward_labels)
    return IngestItem(
        content=content, resource=resource, facts=keys, about=about, pairing=Pairing(), is_unclassified=True
    )
