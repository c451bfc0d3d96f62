"""Enters one original's statements into the derivation table, and plans what happens to its derived records.

Planning compares the table with the chart, so it can be repeated after any interruption. It blocks on the disk.

A *fact* is one allergy, result or the like. Its *history* has each original's *statement* about it, and
``store.derivation_rules`` decides which one counts. A plan has five phases, which share a ``planning.workspace``:

* Retire all that this original has stated before. What it still says is entered again below.
* Drop or change facts because of replaced documents, retractions and cancellations, and then name those that are left.
* Add the marks that other originals cause, such as a stop or an omission from a list. Then enter the statements, whose
  digests include these marks.
* Add what a fact quotes from other originals. That needs the entered statements.
* Resolve each history, plan the deliveries and withdrawals, and store all rows in one transaction.
"""

from node.formats.analysis.contents import starts_like_hl7v2
from node.formats.conversion.facts import UNKNOWN_ORDER, ClinicalFact, Conversion
from node.formats.conversion.retractions import replay_retractions
from node.hospital.records.derivation.plan import ConversionPlan
from node.hospital.records.derivation.planning.addenda import enter_addenda
from node.hospital.records.derivation.planning.cancelled_orders import enter_lab_orders, mark_cancelled_results
from node.hospital.records.derivation.planning.consequences import mark_originals, reconcile
from node.hospital.records.derivation.planning.excerpts import convert_quoting_originals_again, retire_outdated_excerpts
from node.hospital.records.derivation.planning.fhir_allergies import convert_fhir_allergy
from node.hospital.records.derivation.planning.lists import enter_lists
from node.hospital.records.derivation.planning.naming import name_facts
from node.hospital.records.derivation.planning.orders import convert_ward_orders_again, enter_orders
from node.hospital.records.derivation.planning.other_times import mark_other_times
from node.hospital.records.derivation.planning.repeated_messages import mark_repeated_results
from node.hospital.records.derivation.planning.replacements import enter_replacements
from node.hospital.records.derivation.planning.reread import keep_restricted_names, withhold_hidden_devices
from node.hospital.records.derivation.planning.restating import restate_orders, restate_results
from node.hospital.records.derivation.planning.statements import enter_conversion
from node.hospital.records.derivation.planning.superseded import limit_superseded, mark_superseded_allergies
from node.hospital.records.derivation.planning.topics import classify_undelivered, find_stated_topics
from node.hospital.records.derivation.planning.twin_corrections import (
    announce_first_versions,
    end_unrecorded_results,
    follow_twins,
    with_stand_ins,
)
from node.hospital.records.derivation.planning.visits import enter_visits, mark_dependents
from node.hospital.records.derivation.planning.wards import enter_wards
from node.hospital.records.derivation.planning.workspace import PlanningWorkspace
from node.hospital.records.ingest.request import EHR_SYSTEM
from node.hospital.records.store.derivation_rules import resolve_fact_statements
from node.hospital.records.store.derivation_table import SourceConversionState


def plan_conversion(workspace: PlanningWorkspace) -> ConversionPlan | None:
    """Store the statements, and return the plan; None if the record is no original.

    Raises:
        BlobError, SealError, VaultError, FhirError: the original cannot be read.
    """
    row = workspace.plan.converted
    content, system = workspace.read_original(workspace.newest)
    conversions = _convert(workspace, content, system) if content else []
    is_original = bool(conversions if workspace.is_fhir_allergy else content)
    if not (is_original or row.version):
        return None
    # The version whose conversion was completed before this one came; empty if there is none.
    last_done = row.version if row.is_done and row.version != workspace.newest else b""
    _begin_row(row, workspace.newest, content)
    with workspace.components.fact_store.data_keys.store.cached_reads():
        for name in sorted(row.facts):
            workspace.open_history(name, "")
    enter_replacements(workspace, conversions)
    conversions = limit_superseded(workspace, conversions)
    scope = workspace.scope_of(system)
    conversions = replay_retractions(conversions, row.retractions, scope)
    conversions = enter_visits(workspace, conversions)
    enter_wards(workspace, conversions)
    conversions = enter_lab_orders(workspace, conversions, scope)
    enter_orders(workspace, conversions, scope)
    named = _name_all_facts(workspace, conversions, content, scope)
    enter_lists(workspace, named, scope)
    mark_superseded_allergies(workspace, conversions)
    enter_addenda(workspace, named, scope)
    mark_dependents(workspace, conversions)
    _mark_results(workspace, named, content, scope)
    for conversion, names in named:
        follow_twins(workspace, conversion, names)
        enter_conversion(workspace, conversion, names, scope)
        # Only the order's history shows whether an order is unknown, so ``enter_orders`` adds that gap.
        row.gaps += sorted({*conversion.gaps} - {UNKNOWN_ORDER})
        row.copied_gaps |= conversion.copied_gaps
    for conversion, names in named:
        announce_first_versions(workspace, conversion, names)
    end_unrecorded_results(workspace)
    retire_outdated_excerpts(workspace, named)
    convert_quoting_originals_again(workspace)
    workspace.quotable[workspace.newest] = [*named]
    for conversion, names in named:
        restate_orders(workspace, conversion, names, scope)
        restate_results(workspace, conversion, names, scope)
    # A report is delivered after the results that it refers to.
    for history in sorted(workspace.histories.values(), key=lambda each: each.name.startswith("DiagnosticReport")):
        resolution = resolve_fact_statements(history.statements)
        # Two events of a stay may have the same time, and a cancelled stay corrects no result.
        if history.name.startswith("Encounter/"):
            convert_ward_orders_again(workspace, history.name, resolution)
        else:
            mark_originals(workspace, history.name, resolution)
        reconcile(workspace, history, resolution)
    if content and not (workspace.cache.are_facts_classified or workspace.is_fhir_allergy):
        classify_undelivered(workspace, last_done)
        workspace.cache.are_facts_classified = True
    row.facts |= workspace.histories.keys()
    row.is_repeated &= row.records.keys() >= {*workspace.plan.stated}
    with workspace.components.fact_store.data_keys.store.transaction():
        workspace.table.store_history(*workspace.histories.values())
        for first, each in workspace.rows.items():
            workspace.table.store_original(first, each)
    return workspace.plan


def _begin_row(row: SourceConversionState, version: bytes, content: bytes) -> None:
    """Clear what each conversion of a version finds again."""
    row.reopen()
    if row.version != version:
        row.is_repeated = False
        row.independent = set()
        row.beside_genetics = set()
    row.version = version
    row.is_message = starts_like_hl7v2(content) if content else None
    row.names_all_parts = True
    row.gaps = []
    row.copied_gaps = set()
    row.quoted = {}


def _name_all_facts(
    workspace: PlanningWorkspace, conversions: list[Conversion], content: bytes, scope: str
) -> list[tuple[Conversion, dict[ClinicalFact, str]]]:
    named = [(each, name_facts(workspace, each, scope)) for each in conversions]
    keep_restricted_names(workspace, named, content, scope)
    for conversion, names in named:
        withhold_hidden_devices(workspace, conversion, names)
    return [with_stand_ins(workspace, *each) for each in named]


def _mark_results(
    workspace: PlanningWorkspace, named: list[tuple[Conversion, dict[ClinicalFact, str]]], content: bytes, scope: str
) -> None:
    """Mark the laboratory's results that are cancelled, or that may no longer stand."""
    for conversion, names in named:
        mark_cancelled_results(workspace, conversion, names, scope)
        mark_repeated_results(workspace, conversion, names, content, scope)
    mark_other_times(workspace, named, scope)


def _convert(workspace: PlanningWorkspace, content: bytes, system: str) -> list[Conversion]:
    if workspace.is_fhir_allergy:
        return convert_fhir_allergy(workspace, content)
    find_stated_topics(workspace, content)
    conversions = workspace.cache.convert(content)
    # The EHR may have stopped a medicine since this document was written.
    if system == EHR_SYSTEM:
        for conversion in conversions:
            conversion.mark_active_medications_unknown()
    return conversions
