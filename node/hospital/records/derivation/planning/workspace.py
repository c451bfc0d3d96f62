"""The rows and histories that all steps of one plan read and change, until the planner stores them.

A *row* is an original's state in the derivation table, and a *history* has all statements about one fact. Orders,
lists, visits, addenda and document ids have histories too. Their statements are *events*, which become no record.

Opening a history *retires* this original's earlier statements: they lose ``is_current``. The steps then add those that
still hold. If that changes what another original shows, ``convert_again`` marks that one as not done, until
``converter`` has converted it. So a row that is not done may have been interrupted, and steps ask for it again.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from caretrace.protocol.ids import IdKind
from node.formats.analysis.identity_keys import NOT_STRICT
from node.formats.analysis.sensitive_topics import GENETICS
from node.formats.conversion.dicom_studies import shorten_studies
from node.formats.conversion.facts import ClinicalFact, ClinicalFactStatus, Conversion, Json, LabOrder, OrderEvent
from node.formats.conversion.originals import OPT_IN_CATEGORIES, is_convertible
from node.formats.conversion.wards import WardTimes
from node.formats.fhir.file_formats import RESOURCE_BYTES_MAX, read_file_as_resource
from node.hospital.records.derivation.cache import ConversionCache
from node.hospital.records.derivation.fact_labels import OriginalTopics
from node.hospital.records.derivation.list_status import LIST_HISTORY
from node.hospital.records.derivation.plan import ConversionPlan, fact_id_scope
from node.hospital.records.derivation.restatements import NamedConversion
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.planner import IngestItem
from node.hospital.records.ingest.request import EHR_SYSTEM, IngestComponents
from node.hospital.records.store.derivation_rules import FactResolution, SourceFactStatement, resolve_fact_statements
from node.hospital.records.store.derivation_table import (
    ORDER_HISTORY,
    ClinicalFactHistory,
    ConversionRoleFlags,
    DerivationTable,
    SourceConversionState,
    read_row_unless_damaged,
)
from node.hospital.records.store.ward_times import WARD_HISTORY
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_state import load_versions

ADDENDA_HISTORY = "Addenda/"
"""Has an event with the day and the lines of each addendum to an order, and an empty one for each of its texts."""
VISIT_HISTORY = "Visit/"
LAB_ORDER_HISTORY = "LabOrder/"
UNRECORDED_HISTORY = "Unrecorded/"
OTHER_TIME_HISTORY = "OtherTime/"
_EVENT_HISTORIES = (
    LIST_HISTORY,
    ADDENDA_HISTORY,
    VISIT_HISTORY,
    LAB_ORDER_HISTORY,
    UNRECORDED_HISTORY,
    OTHER_TIME_HISTORY,
    WARD_HISTORY,
)


def add_statement(history: ClinicalFactHistory, statement: SourceFactStatement) -> None:
    """Append a statement. If it replaces a retired one, it takes its place: among equal ranks, the first counts."""
    statements = history.statements
    if (retired := replace(statement, is_current=False)) in statements:
        statements[statements.index(retired)] = statement
    elif statement not in statements:
        own = (statement.original, statement.rank, statement.value)
        places = (place for place, each in enumerate(statements) if (each.original, each.rank, each.value) == own)
        statements.insert(max(places, default=len(statements)) + 1, statement)


def find_histories(
    table: DerivationTable, chart: IngestRecordLookup, records: Iterable[str]
) -> Iterable[ClinicalFactHistory]:
    """Return the stored histories of those records that are derived, also if a restore has lost a newest version."""
    digests = (each.versions[0].address.name for each in map(chart.document, records) if each)
    return filter(None, (read_row_unless_damaged(table.find_history_by_digest, each) for each in digests))


def is_fhir_allergy(components: IngestComponents, version: bytes) -> bool:
    """Tell whether a record is an allergy that was not converted from another. This blocks."""
    state = components.ledger.state
    first = RECORDS.get(state, load_versions(state, version)[0])
    if ConversionRoleFlags.DERIVED in components.held.derivations.role_of(first):
        return False
    known = components.fact_store.find(version)
    return bool(known and known.facts and known.facts.type == "AllergyIntolerance")


class PlanningWorkspace:
    """Serves the newest version of one original. The caller must hold the patient's lock for conversions."""

    def __init__(
        self, components: IngestComponents, chart: IngestRecordLookup, first: bytes, cache: ConversionCache
    ) -> None:
        """Read the original's row and labels."""
        self.components = components
        self.chart = chart
        self.state = components.ledger.state
        self.table = DerivationTable(components.fact_store.data_keys)
        self.versions = load_versions(self.state, first)
        self.newest = self.versions[-1]
        self.is_erased = components.fact_store.is_erased(self.versions[-1])
        self.plan = ConversionPlan(
            converted=read_row_unless_damaged(self.table.find_original, first) or SourceConversionState()
        )
        self.is_fhir_allergy = is_fhir_allergy(components, self.newest)
        self.cache = cache
        self.rows = {first: self.plan.converted}
        outline = components.held.facts_reader().ledger_summary_of(self.newest)
        topics = chart.topics(IdKind.RECORD.id(first)).all
        self.topics = OriginalTopics(
            labels=topics - NOT_STRICT - {GENETICS},
            categories=OPT_IN_CATEGORIES & topics.union(outline.categories if outline else ()),
            denied=chart.denied(IdKind.RECORD.id(first)),
        )
        # The reasons of the gaps that its last conversion had.
        self.earlier_gaps = {each.why for each in self.plan.converted.gaps}
        # The resources that steps have changed, such as by a mark. They are delivered in place of the facts' own.
        self.revised = dict[ClinicalFact, Json]()
        # As stored before this plan: its own lists, its current order events, and each opened history's statements.
        self.earlier_lists = set[SourceFactStatement]()
        self.earlier_order_events = set[SourceFactStatement]()
        self.earlier_statements = dict[str, tuple[SourceFactStatement, ...]]()
        # By fact: the event that cancels a result, the event that sets a prescription's status, and its own statement.
        self.cancelled_results = dict[ClinicalFact, tuple[SourceFactStatement, LabOrder]]()
        self.order_changes = dict[ClinicalFact, SourceFactStatement]()
        self.statements = dict[ClinicalFact, SourceFactStatement]()
        # By a fact's own name: that of the restricted record in which an earlier release has garbled it (``reread``).
        self.kept_names = dict[str, str]()
        # The names of the results that ``other_times`` has compared with others.
        self.compared_by_time = set[str]()
        # By version: the conversions of an original; none if it must not be quoted.
        self.quotable = dict[bytes, list[NamedConversion]]()
        # By visit number: the names of the Encounters that this original states.
        self.stays = dict[str, set[str]]()
        # By visit number: the stints that were read for its facts.
        self.ward_times = dict[str, WardTimes]()
        # The products whose place in their order is clear, so that they cause no gap.
        self.explained_products = set[OrderEvent]()
        # By name: the opened histories, those that were read from the table, and what counted before this plan.
        self.histories = dict[str, ClinicalFactHistory]()
        self.stored = dict[str, ClinicalFactHistory | None]()
        self.before = dict[str, FactResolution]()
        # By a fact's name and the digest of its content: the record that this original can deliver.
        self.contents = dict[tuple[str, str], IngestItem]()

    def scope_of(self, system: str) -> str:
        """Return the scope of the fact ids of a sending system."""
        return fact_id_scope(self.chart.patient, system)

    def read_original(self, version: bytes) -> tuple[bytes, str]:
        """Return content and sending system. The content is empty if the version states nothing."""
        store = self.components.fact_store
        held = self.components.held
        entry = RECORDS.get(self.state, version)
        known = store.find(version)
        if entry is None or known is None or known.facts is None or known.facts.withdrawn or store.is_erased(version):
            return b"", ""
        role = self.table.role_of(entry)
        system = known.facts.address.system
        # An attachment without the role may have come from a client without scope.
        if (
            ConversionRoleFlags.ORIGINAL not in role
            and not self.is_fhir_allergy
            and system != EHR_SYSTEM
            and known.facts.type not in ("", "Composition")
        ):
            return b"", ""
        if held.locate(version, entry).size_bytes > RESOURCE_BYTES_MAX:
            content = shorten_studies(held.content(version, entry))
        else:
            content = b"".join(held.content(version, entry))
        is_original = role or self.is_fhir_allergy or is_convertible(content, read_file_as_resource(content))
        return content if is_original else b"", system

    def open_history(self, name: str, sender: str) -> ClinicalFactHistory:
        """Load a fact's history, and retire what this original has said before."""
        if name not in self.histories:
            if name not in self.stored:
                self.stored[name] = read_row_unless_damaged(self.table.find_history, name)
            history = self.stored[name] or ClinicalFactHistory(name, sender)
            self.histories[name] = history
            self.before[name] = resolve_fact_statements(history.statements)
            self.earlier_statements[name] = (*history.statements,)
            is_order = name.startswith(("MedicationRequest/", *_EVENT_HISTORIES))
            if name.startswith(LIST_HISTORY):
                self.earlier_lists.update(each for each in history.statements if each.original in self.versions)
            for place, each in enumerate(history.statements):
                if name.startswith(ORDER_HISTORY) and each.original == self.newest and each.is_current:
                    self.earlier_order_events.add(each)
                # An erasure must bring back no corrected value, stopped or omitted medicine, or cancelled visit.
                stays = self.is_erased and (is_order or each.stage >= ClinicalFactStatus.FINAL)
                if each.original in self.versions and not stays:
                    history.statements[place] = replace(each, is_current=False)
        return self.histories[name]

    def histories_of(self, records: Iterable[str]) -> Iterable[ClinicalFactHistory]:
        """Return the stored histories of those records that are derived."""
        return find_histories(self.table, self.chart, records)

    def row_of(self, version: bytes) -> SourceConversionState:
        """Return an original's row, which is stored with the plan."""
        first = load_versions(self.state, version)[0]
        if first not in self.rows:
            self.rows[first] = read_row_unless_damaged(self.table.find_original, first) or SourceConversionState()
        return self.rows[first]

    def convert_again(self, originals: Iterable[bytes]) -> None:
        """Have other originals converted after this one, unless they are erased."""
        for other in originals:
            if other not in self.versions and not self.components.fact_store.is_erased(other):
                self.row_of(other).reopen()
                self.plan.others.add(load_versions(self.state, other)[0])

    def convert_history_again(self, history: ClinicalFactHistory, *, has_changed: bool) -> None:
        """Have a history's other originals converted, if its outcome has changed or they were interrupted."""
        self.cache.outdates_earlier_plans |= has_changed
        originals = (each.original for each in history.statements if each.is_current)
        self.convert_again(each for each in originals if has_changed or not self.row_of(each).is_done)

    def build_event(self, conversion: Conversion, value: str) -> SourceFactStatement:
        """Return a statement about an order or a list. It has no content, so it becomes no record."""
        return SourceFactStatement(
            original=self.newest,
            content="",
            value=value,
            stage=ClinicalFactStatus.STATED,
            issued_s=conversion.issued_s,
            sent_s=conversion.sent_s,
        )
