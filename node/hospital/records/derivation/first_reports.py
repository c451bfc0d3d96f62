"""Decides which waiting messages of a chart are converted together.

A *first report* is a small HL7 v2 message with nothing but new results of orders that the chart does not know. It
corrects, cancels and repeats nothing. So its plan is the same whether or not the ledger already has the records of the
messages before it, as long as those have only added records. Any other original waits for the ledger.

Example: results of the orders 1, 2 and 3 wait, and then a correction of 2. The first three share a block. The
correction is planned after that block, as it would be without them.
"""

from caretrace.protocol.ids import IdKind
from node.formats.analysis.contents import starts_like_hl7v2
from node.formats.conversion.facts import ClinicalFactStatus, Conversion
from node.formats.conversion.originals import ParsedOriginal, assign_fact_ids, parse_original
from node.hospital.records.derivation.plan import fact_id_scope
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.request import IngestComponents
from node.hospital.records.store.derivation_table import ConversionRoleFlags, read_row_unless_damaged
from node.ledger.contracts.record_state import load_versions, require_record

TOGETHER_MAX = 16
"""So many messages of a chart are stored or converted at once. The chart takes no other record meanwhile."""
MESSAGE_BYTES_MAX = 32 << 10
_RESULT_TYPES = ("Observation", "DiagnosticReport")


def is_first_report(components: IngestComponents, chart: IngestRecordLookup, version: bytes) -> bool:
    """Tell whether a record is a first report whose conversion has never begun. This blocks."""
    state = components.ledger.state
    table = components.held.derivations
    if ConversionRoleFlags.ORIGINAL not in table.role_of(require_record(state, version)):
        return False
    if len(load_versions(state, version)) > 1 or read_row_unless_damaged(table.find_original, version) is not None:
        return False
    record = IdKind.RECORD.id(version)
    document = chart.document(record) if chart.current(record) else None
    if document is None or (parsed := _parse_small_message(components, version)) is None:
        return False
    scope = fact_id_scope(chart.patient, document.newest.address.system)
    return all(takes_nothing_back(each) and _is_unknown(chart, each, scope) for each in parsed.conversions)


def _parse_small_message(components: IngestComponents, version: bytes) -> ParsedOriginal | None:
    """The result stays in ``just_parsed``, for the conversion."""
    held = components.held
    entry = require_record(components.ledger.state, version)
    if held.locate(version, entry).size_bytes > MESSAGE_BYTES_MAX:
        return None
    parsed = held.just_parsed.get(version)
    if parsed and parsed.settings is held.conversion_settings:
        return parsed if starts_like_hl7v2(parsed.content) else None
    content = b"".join(held.content(version, entry))
    if starts_like_hl7v2(content) and (parsed := parse_original(content, held.conversion_settings)):
        held.keep_parsed(version, parsed)
        return parsed
    return None


def takes_nothing_back(message: Conversion) -> bool:
    """Tell whether a message has only results, and calls none of them corrected, cancelled or withdrawn."""
    if not message.lab_orders or message.lists or message.status_changes:
        return False
    return not any(order.cancellation for order in message.lab_orders) and all(
        (fact.type in _RESULT_TYPES or fact.is_excerpt)
        and fact.has_content
        and fact.stage < ClinicalFactStatus.CORRECTED
        and not (fact.is_in_corrected_report or fact.amended_key)
        for fact in message.facts
    )


def _is_unknown(chart: IngestRecordLookup, message: Conversion, scope: str) -> bool:
    """The chart also has the pending records of the messages before this one."""
    numbers = {each["value"] for fact in message.facts for each in fact.resource.get("identifier", ())}
    numbers |= {order.key[0] for order in message.lab_orders}
    names = (f"{fact.type}/{own_id}" for fact, own_id in assign_fact_ids(message, scope))
    is_numbered = any(chart.numbered(kind, number) for kind in _RESULT_TYPES for number in numbers)
    return not (is_numbered or any(map(chart.named, names)))
