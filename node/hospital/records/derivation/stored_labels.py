"""Gives stored records the labels, the categories and the doubts that they would get today. It removes no label."""

import logging
from collections.abc import Iterator
from dataclasses import replace

from caretrace.protocol.ids import IdKind
from node.formats.analysis.identity_keys import NOT_STRICT
from node.formats.conversion.facts import Json
from node.formats.fhir.relevance import CLAIM_TYPES
from node.hospital.member.custodian import await_acceptance_or_refusal
from node.hospital.member.threads import in_thread
from node.hospital.records.derivation.plan import UNREADABLE
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.classification import propagate_labels
from node.hospital.records.ingest.executor import COMMIT_S, IngestExecutor
from node.hospital.records.ingest.planner import IngestError, IngestErrorKind, plan_label_propagation, with_labels
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.ingest.uploads import RecordMetadata, UploadError, causes_of_doubt
from node.hospital.records.labels.service import LabelKeyUnavailableError
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.hospital.records.store.doubts import SCAN, VERY_RESTRICTED, named_codes_among, unknown_codes_among
from node.ledger.contracts.record_state import load_versions, require_record

log = logging.getLogger("caretrace.custody")


def find_unlabelled(components: IngestComponents, version: bytes) -> Iterator[bytes]:
    """Yield a record that lacks a label or a category, and store its doubts. This blocks."""
    if _find_missing(components, version):
        yield version


def find_messages_of_labelled_stay(components: IngestComponents, version: bytes) -> Iterator[bytes]:
    """Yield the originals of a labelled stay, which tell on which wards it was. This blocks."""
    entry = require_record(components.ledger.state, version)
    table = components.held.derivations
    if ConversionRoleFlags.DERIVED in table.role_of(entry) and components.held.labels_of(entry) - NOT_STRICT:
        name = table.name_of(version)
        if name.startswith("Encounter/") and (history := table.find_history(name)):
            yield from (each.original for each in history.statements if each.is_current)


def find_labelled_allergies(components: IngestComponents, version: bytes) -> Iterator[bytes]:
    """Yield a labelled original with allergies, which may lack their stand-in. This blocks."""
    entry = require_record(components.ledger.state, version)
    if components.held.labels_of(entry) - NOT_STRICT:
        row = components.held.derivations.find_original(load_versions(components.ledger.state, version)[0])
        if row and any(name.startswith("AllergyIntolerance/") for name in row.facts):
            yield version


async def add_missing_labels(components: IngestComponents, first: bytes) -> bool:
    """Register a record again with what it lacks, and pass that on. Return False if it must be tried again."""
    state = components.ledger.state
    name = IdKind.RECORD.id(first)
    newest = load_versions(state, first)[-1]
    try:
        if (missing := await in_thread(_find_missing, components, newest)) is None:
            return True
        if await register_with_labels(components, newest, missing) is None:
            return True  # A version that is still pending has today's labels.
        await in_thread(_find_missing, components, load_versions(state, first)[-1])  # This ends its doubts.
    except _LabelsRefusedError as error:
        log.error("record %s keeps its labels: the ledger has refused a new version (%s)", name, error.code)
        return not error.code.startswith("tx.")
    except UNREADABLE as error:
        log.error("record %s keeps its labels; see caretrace vault verify: %s", name, error)
    except (IngestError, UploadError, LabelKeyUnavailableError) as error:
        log.warning("record %s is labelled later: %s", name, error.code)
        return False
    else:
        log.warning("record %s has further labels now; its readers so far: caretrace audit record %s", name, name)
    return True


class _LabelsRefusedError(IngestError):
    """The ledger has refused the version with further labels, or has not committed it in time."""


async def register_with_labels(components: IngestComponents, newest: bytes, about: RecordMetadata) -> bytes | None:
    """Register a content again with further labels or categories, and pass them on. Return the new version.

    Return None if the record is erased, or a pending version may have another content.
    """
    name = components.fact_store.first_of(newest)
    executor = IngestExecutor(components)
    async with components.patient_locks.wait(about.patient):
        chart = await in_thread(IngestRecordLookup, components.fact_store, about.patient)
        made = await executor.register_again(chart, name, about) if chart.ids(name)[-1] == newest else None
        if made is None or not (transaction := made[0].transaction):
            return None
        if refusal := await await_acceptance_or_refusal(components.ledger, components.commits, transaction, COMMIT_S):
            raise _LabelsRefusedError(IngestErrorKind.CONFLICT, refusal[0], "the ledger has not taken the labels")
        chart = await in_thread(IngestRecordLookup, components.fact_store, about.patient)
        await executor.execute(await in_thread(plan_label_propagation, chart, name))
    return made[0].record


def _find_missing(components: IngestComponents, version: bytes) -> RecordMetadata | None:
    """Return what a current version must be registered with; None if it lacks nothing. Update its doubts."""
    reviewer = components.classification_reviewer
    held = components.held
    entry = require_record(components.ledger.state, version)
    if not (reviewer.is_current(version, entry) and held.data_keys.has(version)):
        return None
    labels = held.labels_of(entry)
    review = reviewer.review(version)
    picture = RecordMetadata(
        patient=entry.patient, categories=(), doubts=() if reviewer.denied.find(version) else (SCAN,)
    )
    right = review.right if review else picture
    held.doubts.add(entry.patient, entry.commitment, causes_of_doubt(replace(right, sensitivities=(*labels,))))
    if review and SCAN not in right.doubts and len(load_versions(components.ledger.state, version)) == 1:
        held.doubts.settle(version, [SCAN])  # A logo or an X-ray may be stored as a scan.
    # A derived record follows its original. It has notes that the conversion has added, and these must not label it.
    is_derived = ConversionRoleFlags.DERIVED in held.derivations.role_of(entry)
    if review and not (is_derived or review.is_withdrawn):
        if review.resource["resourceType"] in CLAIM_TYPES:
            right = with_labels(right, _labels_of_stays(components, version, review.resource))
        lacks_labels = {*right.sensitivities} - labels - NOT_STRICT
        if lacks_labels or {*right.categories} - {*review.stored.categories}:
            return RecordMetadata(patient=entry.patient, categories=right.categories, sensitivities=right.sensitivities)
    settings = held.conversion_settings
    topics = labels | {*(review.stored.categories if review else ())}
    causes = held.doubts.of_record(version)
    # No conversion gives a fact the label that the operator has set for its unknown code since.
    meant = settings.labels_of_tests(code for _, code in unknown_codes_among(causes).values())
    if review and is_derived and not review.is_withdrawn and meant - topics - NOT_STRICT:
        stored = RecordMetadata(patient=entry.patient, categories=review.stored.categories, sensitivities=(*labels,))
        return with_labels(stored, meant)
    named = named_codes_among(causes, settings, topics)
    held.doubts.settle(version, named | (settings.codes_that_mean(labels) - {VERY_RESTRICTED}))
    return None


def _labels_of_stays(components: IngestComponents, claim: bytes, resource: Json) -> frozenset[str]:
    """Return the labels that a claim takes over. Releases before 0.14.0 did not store which stays its items name."""
    store = components.fact_store
    store.add_missing_names(claim, resource)
    chart = IngestRecordLookup(store, require_record(components.ledger.state, claim).patient)
    record = store.first_of(claim)
    passed = propagate_labels({stay: chart.topics(stay) for stay in chart.follows(record)}, chart)
    return passed[record].all if record in passed else frozenset()
