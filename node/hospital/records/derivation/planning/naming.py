"""Names an original's facts, and finds the stored ones that they repeat or concern."""

import dataclasses
from collections.abc import Iterable, Iterator

from node.formats.analysis.identity_keys import DeduplicationKeys, deduplication_keys_of
from node.formats.conversion.datatypes import concept_key
from node.formats.conversion.facts import ClinicalFact, Conversion
from node.formats.conversion.originals import assign_fact_ids, former_names_of, possible_former_names
from node.hospital.records.derivation.plan import digest_sender
from node.hospital.records.derivation.planning.deliveries import build_delivery
from node.hospital.records.derivation.planning.workspace import PlanningWorkspace
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.store.derivation_table import ClinicalFactHistory
from node.ledger.contracts.record_state import load_versions


def name_facts(workspace: PlanningWorkspace, conversion: Conversion, scope: str) -> dict[ClinicalFact, str]:
    """Name each fact by its own id, or by that of the stored fact that it repeats."""
    sender = digest_sender(conversion, scope)
    names = {fact: f"{fact.type}/{own_id}" for fact, own_id in assign_fact_ids(conversion, scope)}
    names |= _find_former_names(workspace, conversion, names, scope)
    taken = {*names.values()}
    for fact in conversion.facts:
        may_repeat = fact.stay or (conversion.format == "ccda" and not fact.is_excerpt)
        if may_repeat and not workspace.chart.named(names[fact]):
            keys = build_delivery(workspace, conversion, fact, names).facts
            same = _find_same_stay(workspace, keys) if fact.stay else find_repeated(workspace, keys, sender, taken)
            if same := same or _find_repeated_before(workspace, conversion, fact, names, sender, taken):
                names[fact] = same
                taken.add(same)
    return {fact: workspace.kept_names.get(name, name) for fact, name in names.items()}


def _find_repeated_before(
    workspace: PlanningWorkspace,
    conversion: Conversion,
    fact: ClinicalFact,
    names: dict[ClinicalFact, str],
    sender: str,
    taken: set[str],
) -> str:
    """Return the fact that this original has repeated when an earlier release read less of the entry."""
    stated = workspace.plan.converted.facts
    if not (stated and (fact.also_sent or fact.former_resource)):
        return ""
    before = dataclasses.replace(fact, resource=fact.former_resource or fact.resource, also_sent=())
    its_names = {result: names[result] for result in fact.results} | {before: names[fact]}
    keys = build_delivery(workspace, conversion, before, its_names).facts
    same = (each for each in _with_content(workspace, keys) if each.sender == sender)
    return next((each.name for each in same if each.name in stated and each.name not in taken), "")


def _find_former_names(
    workspace: PlanningWorkspace, conversion: Conversion, names: dict[ClinicalFact, str], scope: str
) -> dict[ClinicalFact, str]:
    """Return the names under which an earlier release has stored some facts. Their words must be the same.

    A procedure without text has the name that those with a text had. It gets another if one of those is stored there.
    """
    chart = workspace.chart
    found = dict[ClinicalFact, str]()
    taken = {name for fact, name in names.items() if fact.key != fact.former_key}
    for fact, name in former_names_of(conversion, scope).items():
        if fact.key == fact.former_key:
            if _stored_words(chart, names[fact], fact):
                found[fact] = f"{names[fact]}-0"
            continue
        if chart.named(names[fact]):
            continue
        words = {*map(chart.digest, deduplication_keys_of(fact.resource).words)}
        for each in (name, *possible_former_names(fact, conversion, scope)):
            if _stored_words(chart, each, fact) & words and each not in taken:
                found[fact] = each
                taken.add(each)
                break
    return found


def _stored_words(chart: IngestRecordLookup, name: str, fact: ClinicalFact) -> frozenset[str]:
    """Return the newest words of a stored fact. The bare code of a ``fact`` is no word."""
    stored = chart.document(record) if (record := chart.named(name)) else None
    code = chart.digest(concept_key(fact.concept).casefold())
    return next(
        filter(None, (each.words - {code} for each in reversed(stored.versions if stored else ()))), frozenset()
    )


def find_reworded_procedure(components: IngestComponents, version: bytes) -> Iterator[bytes]:
    """Yield the originals of a version that gave a procedure other words. This is an upgrade rule."""
    first = load_versions(components.ledger.state, version)[0]
    if first == version:
        return
    before, now = (known.facts if known else None for known in map(components.fact_store.find, (first, version)))
    if before and now and now.type == "Procedure" and now.words != before.words:
        yield from components.held.derivations.originals_of(version)[1]


def _find_same_stay(workspace: PlanningWorkspace, keys: DeduplicationKeys) -> str:
    """Return the stay with the same number and first day. Its messages and its letter have different senders."""
    chart = workspace.chart
    numbered = (
        chart.document(each) for name in keys.names for each in chart.stored.records(("name", chart.digest(name)))
    )
    fitting = (each.record for each in numbered if each and each.described.day == chart.digest(keys.day))
    return next((each.name for each in workspace.histories_of(fitting)), "")


def find_repeated(workspace: PlanningWorkspace, keys: DeduplicationKeys, sender: str, taken: set[str]) -> str:
    """Return the sender's fact with the same content. Many vendors make new ids for each document."""
    return next(
        (each.name for each in _with_content(workspace, keys) if each.sender == sender and each.name not in taken), ""
    )


def _with_content(workspace: PlanningWorkspace, keys: DeduplicationKeys) -> Iterable[ClinicalFactHistory]:
    if not all(map(workspace.chart.named, keys.parts)):
        return ()
    digest = workspace.chart.digest(keys.content)
    stored = workspace.chart.stored
    return workspace.histories_of((*stored.records(("content", digest)), *stored.records(("name", digest))))


def first_free(workspace: PlanningWorkspace, records: Iterable[str], sender: str, taken: set[str]) -> str:
    """Return the first of some records' facts that is this sender's, and that the original does not state."""
    return next(
        (each.name for each in workspace.histories_of(records) if each.sender == sender and each.name not in taken), ""
    )
