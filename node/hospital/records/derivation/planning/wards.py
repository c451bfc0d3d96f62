"""Gives the facts of a stay the labels of its wards (``node/formats/conversion/wards.py``).

A fact gets them when it is converted, and never from its stay's record. So a report that comes late has the originals
converted again that were sent meanwhile.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from node.formats.analysis.identity_keys import DeduplicationKeys, format_identifier_queries
from node.formats.conversion.dispositions import is_disposition
from node.formats.conversion.facts import ZONE_OFFSET_S_MAX, ClinicalFact, Conversion, When
from node.formats.conversion.wards import LETTERS, Stint, WardTimes
from node.formats.fhir.elements import values_at
from node.hospital.records.derivation.planning.workspace import PlanningWorkspace, add_statement
from node.hospital.records.store.derivation_table import read_row_unless_damaged
from node.hospital.records.store.ward_times import encode_report, name_ward_history, ward_times_of


def enter_wards(workspace: PlanningWorkspace, conversions: Iterable[Conversion]) -> None:
    """Enter where an ADT message says that the patient is."""
    for conversion in conversions:
        if (report := conversion.ward) and conversion.visit:
            denied = {*workspace.topics.denied}
            places = {place: (*sorted({*topics} - denied),) for place, topics in report.places.items()}
            history = workspace.open_history(_name_history(workspace, conversion.visit), "")
            add_statement(history, workspace.build_event(conversion, encode_report(replace(report, places=places))))
            known = {each[:2] for each in ward_times_of(workspace.earlier_statements[history.name]).stints}
            if begun := [each for each in ward_times_of(history.statements).stints if each[:2] not in known]:
                _convert_stay_again(workspace, conversion.visit, begun)


def find_ward_labels(
    workspace: PlanningWorkspace, conversion: Conversion, fact: ClinicalFact, name: str, keys: DeduplicationKeys
) -> frozenset[str]:
    """Return the labels that a fact has by where the patient was. ``name`` is that of its history."""
    own = conversion.topics if conversion.format == "hl7v2" else frozenset()
    numbers = (values_at(fact.resource, f"{path}encounter.identifier.value") for path in ("", "context."))
    visit = conversion.visit or next((str(number) for each in numbers for number in each), "")
    times = _ward_times(workspace, visit) if visit else WardTimes()
    if not times.labels:
        return own
    history = workspace.histories.get(name)
    statements = history.statements if history else ()
    sent = [each.sent_s for each in statements if fact.type not in LETTERS or each.value == keys.value]
    first_sent_s = min(filter(None, (conversion.sent_s, *sent)), default=0)
    when = When(keys.moment or keys.day, first_sent_s, conversion.sent_offset_s)
    labels = times.labels_for("Encounter" if is_disposition(fact) else fact.type, when)
    # A laboratory names the ward on which she is now, also in the result of an earlier specimen.
    return labels | (own - times.begun_between(when, when._replace(sent_s=conversion.sent_s)))


def _digest_stay_name(workspace: PlanningWorkspace, visit: str) -> str:
    return workspace.chart.digest(format_identifier_queries("Encounter", [{"value": visit}])[0])


def _name_history(workspace: PlanningWorkspace, visit: str) -> str:
    return name_ward_history(workspace.chart.patient, _digest_stay_name(workspace, visit))


def _ward_times(workspace: PlanningWorkspace, visit: str) -> WardTimes:
    """A label that a person has removed from the stay's record was a wrong guess about its ward."""
    if visit not in workspace.ward_times:
        name = _name_history(workspace, visit)
        history = workspace.histories.get(name) or read_row_unless_damaged(workspace.table.find_history, name)
        times = ward_times_of(history.statements if history else ())
        stays = workspace.chart.numbered("Encounter", visit) if times.labels else ()
        denied = {label for stay in stays for label in workspace.chart.denied(stay)}
        stints = (*(each for each in times.stints if each.label not in denied),)
        workspace.ward_times[visit] = WardTimes(stints, times.labels)
    return workspace.ward_times[visit]


def _convert_stay_again(workspace: PlanningWorkspace, visit: str, begun: list[Stint]) -> None:
    workspace.cache.outdates_earlier_plans = True
    records = workspace.chart.stored.records(("follows", _digest_stay_name(workspace, visit)))
    for history in workspace.histories_of(records):
        # A statement does not say in which zone it was sent.
        latest_s = max(each.sent_s for each in history.statements) + ZONE_OFFSET_S_MAX
        if any(each.began.sent_s <= latest_s for each in begun):
            workspace.convert_again(each.original for each in history.statements if each.is_current)
