"""Keeps a restriction on a fact whose message is now read otherwise (``misread``).

A fact without a code is named by its text. With the right text it would become a new record, and the old one would be
withdrawn. But a patient's exclusion or erasure, and a person's correction, belong to the old record. So such a fact
keeps its old name, and becomes a new version. If it is not clear which fact that is, the old records stay as they
are, and the new facts are a gap. The same holds for a new message that repeats the fact.

Example: 0.13.2 has stored "PENICILLIN CODEINE", and the patient has excluded that record. The message says SULFA too.
The excluded record gets the whole text, and stays excluded.

Likewise, a document gives no new Device for a procedure that the patient has excluded or erased.
"""

from collections import defaultdict

from caretrace.protocol.ids import IdKind
from node.formats.analysis.contents import starts_like_hl7v2
from node.formats.conversion.facts import ClinicalFact, Conversion
from node.formats.conversion.originals import assign_fact_ids, convert_cda_or_hl7v2
from node.formats.hl7v2.charsets import Hl7File
from node.hospital.records.derivation.later_labels import has_gained_labels
from node.hospital.records.derivation.misread import as_read_before
from node.hospital.records.derivation.planning.workspace import PlanningWorkspace
from node.hospital.records.store.derivation_table import ConversionRoleFlags
from node.ledger.contracts.entries import RECORDS

_WITHHELD = "a part of a message is not shared, because it may repeat a record that is restricted"


def keep_restricted_names(
    workspace: PlanningWorkspace, named: list[tuple[Conversion, dict[ClinicalFact, str]]], content: bytes, scope: str
) -> None:
    """Change the names and the facts of a file's messages, so that their text opens nothing."""
    stated = _stated_before(workspace)
    if not (stated or any(each.facts for each, _ in named)):
        return  # Such as a file beyond the limits, which need not be decoded.
    if not (starts_like_hl7v2(content) and (earlier := as_read_before(Hl7File.of(content)))):
        return
    before = _names_by_type(earlier, workspace, scope)
    gone = stated.union(*before.values()).difference(*(names.values() for _, names in named))
    if not (restricted := {each for each in gone if _is_restricted(workspace, workspace.chart.named(each))}):
        return
    now = _names_by_type(content, workspace, scope)
    # Both readings have their facts in the order of the segments.
    alike = (kind for kind in now if len(now[kind]) == len(before[kind]))
    today = {old: new for kind in alike for old, new in zip(before[kind], now[kind], strict=True)}
    restricted.difference_update(*now.values())  # An earlier step has dropped these.
    if restricted <= today.keys():
        workspace.kept_names = {today[each]: each for each in restricted}
        for _, names in named:
            names |= {fact: workspace.kept_names.get(name, name) for fact, name in names.items()}
        return
    for conversion, names in named:
        _withhold(conversion, names, {each for each in conversion.facts if not workspace.chart.named(names[each])})
    for name in (gone & stated).difference(*now.values()):
        workspace.histories[name].statements = [*workspace.earlier_statements[name]]


def withhold_hidden_devices(
    workspace: PlanningWorkspace, conversion: Conversion, names: dict[ClinicalFact, str]
) -> None:
    """Leave a gap in place of each new Device that would reveal a hidden procedure."""
    chart = workspace.chart

    def is_hidden(procedure: ClinicalFact) -> bool:
        document = chart.document(record) if (record := chart.named(names[procedure])) else None
        return bool(document and (document.is_excluded or document.has_erased_version))

    new = (each for each in conversion.facts if each.type == "Device" and not chart.named(names[each]))
    if hidden := {each for each in new if any(map(is_hidden, each.quotes))}:
        _withhold(conversion, names, hidden)


def _names_by_type(message: bytes, workspace: PlanningWorkspace, scope: str) -> defaultdict[str, list[str]]:
    found = defaultdict[str, list[str]](list)
    for conversion in convert_cda_or_hl7v2(message, workspace.cache.settings):
        for fact, own_id in assign_fact_ids(conversion, scope):
            found[fact.type].append(f"{fact.type}/{own_id}")
    return found


def _stated_before(workspace: PlanningWorkspace) -> set[str]:
    """Return the facts that this original has stated in any conversion. A stay is found by its number."""
    return {
        name
        for name, statements in workspace.earlier_statements.items()
        if not name.startswith("Encounter/")
        and any(each.content and each.original in workspace.versions for each in statements)
    }


def _is_restricted(workspace: PlanningWorkspace, record: str) -> bool:
    if (document := workspace.chart.document(record) if record else None) is None:
        return False
    entries = filter(None, (RECORDS.get(workspace.state, each) for each in workspace.chart.ids(record)))
    is_corrected = any(ConversionRoleFlags.DERIVED not in workspace.table.role_of(each) for each in entries)
    is_labelled = has_gained_labels(workspace.state, IdKind.RECORD.parse(record))
    return document.is_excluded or document.has_erased_version or is_corrected or is_labelled


def _withhold(conversion: Conversion, names: dict[ClinicalFact, str], facts: set[ClinicalFact]) -> None:
    """Leave out some facts, and the reports and excerpts that repeat them."""
    while more := {each for each in conversion.facts if not facts.isdisjoint((*each.results, *each.quotes))} - facts:
        facts |= more
    conversion.facts = [each for each in conversion.facts if each not in facts]
    for fact in facts:
        conversion.add_gap(_WITHHELD, fact.type)
        del names[fact]
