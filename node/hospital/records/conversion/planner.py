"""Enters one original's statements into the derivation table, and plans what happens to its derived records.

Planning compares the table with the chart, so it can be repeated after any interruption. It blocks on the disk.
"""

import dataclasses
import logging
from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import groupby

from msgspec.structs import replace

from caretrace.keys.did import encode_did
from caretrace.keys.encryption import BlobError, SealError
from caretrace.protocol.ids import IdKind
from node.formats.analysis.contents import starts_like_hl7v2
from node.formats.analysis.identity_keys import (
    NOT_STRICT,
    RECORD_URN,
    RUNNING,
    DeduplicationKeys,
    deduplication_keys_of,
    format_identifier_queries,
    new_content_hasher,
)
from node.formats.analysis.sensitive_topics import GENETICS
from node.formats.conversion.addenda import ORDER_KEY_LENGTH, as_whole_report, mark_amended
from node.formats.conversion.changed_results import build_second_results, digest_lines
from node.formats.conversion.datatypes import with_also_sent
from node.formats.conversion.dicom_studies import shorten_studies
from node.formats.conversion.excerpts import categories_for_original
from node.formats.conversion.facts import (
    DISPUTED,
    ENDED_STATUSES,
    UNKNOWN_ORDER,
    ClinicalFact,
    ClinicalFactStatus,
    Conversion,
    ConversionGap,
    Json,
    OrderEvent,
)
from node.formats.conversion.hl7_prescriptions import apply_status
from node.formats.conversion.hl7_results import build_pending_report
from node.formats.conversion.originals import (
    OPT_IN_CATEGORIES,
    assign_fact_ids,
    convert_cda_or_hl7v2,
    encode_resource,
    is_convertible,
)
from node.formats.conversion.retractions import replay_retractions
from node.formats.conversion.stays import complete_period, encode_period
from node.formats.conversion.ward_orders import find_ward_visit, mark_discharged
from node.formats.fhir.elements import URI_SYSTEM, FhirError
from node.formats.fhir.extensions import DERIVED_SYSTEM, RANK, SENDER_SYSTEM
from node.formats.fhir.file_formats import RESOURCE_BYTES_MAX, parse_resource, read_file_as_resource
from node.hospital.records.conversion.cache import ConversionCache
from node.hospital.records.conversion.fact_labels import OriginalTopics, has_context_topics
from node.hospital.records.conversion.list_status import (
    LIST_HISTORY,
    describe_list,
    encode_snapshot,
    find_affected_originals,
    mark_omissions,
)
from node.hospital.records.conversion.order_status import (
    OrderHistory,
    decode_order_event,
    digest_order_numbers,
    encode_order_event,
)
from node.hospital.records.conversion.restatements import (
    NamedConversion,
    Restatement,
    restate_halted_order,
    restate_result,
)
from node.hospital.records.ingest.chart_view import IngestRecordLookup
from node.hospital.records.ingest.classification import classify_with_metadata
from node.hospital.records.ingest.planner import IngestItem
from node.hospital.records.ingest.request import EHR_SYSTEM, IMPORT, IngestComponents
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.store.derivation_rules import (
    FactResolution,
    SourceFactStatement,
    end_preliminary_report,
    resolve_fact_statements,
)
from node.hospital.records.store.derivation_table import (
    ORDER_HISTORY,
    ClinicalFactHistory,
    ConversionRoleFlags,
    DerivationTable,
    SourceConversionState,
    read_row_unless_damaged,
)
from node.hospital.records.store.record_identity import DeliveryOptions, Pairing
from node.hospital.vault.errors import BlobDamagedError, BlobNotFoundError, DataKeyDamagedError
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record_state import load_versions

log = logging.getLogger("caretrace.custody")

UNREADABLE = (BlobError, SealError, BlobDamagedError, BlobNotFoundError, FhirError)
_ADDED_ELEMENTS = ("id", "meta", "subject", "patient", "result")
_ADDENDA_HISTORY = "Addenda/"
"""Has an event with the day and the lines of each addendum to an order, and an empty one for each of its texts."""
_WITH_PATIENT = ("AllergyIntolerance", "Immunization")
_OTHER_TIME = "a correction fits an earlier result of its order, but not that result's time; both are shown"
_OTHER_PRODUCT = "an order names another product than before; both are shown, and one may have ended"


@dataclass(slots=True, kw_only=True)
class ConversionPlan:
    """What one original changes. Records are named by their first version.

    Attributes:
        stated: the facts that the original states, or has stated until its erasure.
        records: the new record of each delivered fact.
        contexts: the labels and categories that a fact's record needs, to be released without those of the original.
        deliveries: new records and versions.
        categories, labels: what the original takes over from facts that are not delivered, such as repeats.
        stated_earlier: the records of the facts in its replaced versions.
        withdrawals: records that no original states any more; True if they were another patient's.
        unlabelled: records that have inherited a label which a person has since removed from the original.
        others: originals whose statement now counts, so that they must be converted again.
    """

    converted: SourceConversionState
    stated: list[str] = field(default_factory=list)
    records: dict[str, str] = field(default_factory=dict)
    contexts: dict[str, list[RecordMetadata]] = field(default_factory=dict)
    deliveries: list[IngestItem] = field(default_factory=list)
    categories: set[str] = field(default_factory=set)
    labels: set[str] = field(default_factory=set)
    stated_earlier: set[bytes] = field(default_factory=set)
    withdrawals: dict[str, bool] = field(default_factory=dict)
    unlabelled: list[str] = field(default_factory=list)
    others: set[bytes] = field(default_factory=set)


def without_added_elements(delivery: IngestItem) -> Json:
    """Return what the sender has said of a fact. The ids and references that the node has added have no topic."""
    return {name: each for name, each in (delivery.resource or {}).items() if name not in _ADDED_ELEMENTS}


def fact_id_scope(patient: bytes, system: str) -> str:
    """Return the scope in which ``assign_fact_ids`` names the facts that a system delivers for a chart."""
    return f"{patient.hex()} {'' if system == IMPORT else system}"


def digest_sender(conversion: Conversion, scope: str) -> str:
    """Return the name of a conversion's sender in the derivation table."""
    return new_content_hasher(f"{scope} {conversion.sender}".encode()).hexdigest()[:16]


def _add_statement(history: ClinicalFactHistory, statement: SourceFactStatement) -> None:
    """Append a statement. If it replaces a retired one, it takes its place: among equal ranks, the first counts."""
    statements = history.statements
    if (retired := replace(statement, is_current=False)) in statements:
        statements[statements.index(retired)] = statement
    elif statement not in statements:
        own = (statement.original, statement.rank, statement.value)
        places = (place for place, each in enumerate(statements) if (each.original, each.rank, each.value) == own)
        statements.insert(max(places, default=len(statements)) + 1, statement)


def _end_of_stay(stay: SourceFactStatement | None) -> str:
    """Return the day of the discharge; empty if the stay is open or unknown."""
    return stay.value.partition("/")[2][:10] if stay else ""


def _ends_with_fact(quoting: str, *, is_in_message: bool) -> bool:
    """Tell whether a record is an allergy's stand-in or a message's excerpt. A document's texts are dated, and stay."""
    return quoting.startswith("AllergyIntolerance/") or (is_in_message and quoting.startswith("DocumentReference/"))


def _is_text(result: ClinicalFact) -> bool:
    return "valueString" in result.resource


def _name_addenda(report: ClinicalFact, sender: str) -> str:
    order = encode_resource((sender, report.key[:ORDER_KEY_LENGTH]))
    return _ADDENDA_HISTORY + new_content_hasher(order).hexdigest()[:32]


class ConversionPlanner:
    """Plans for the newest version of one original. The caller must hold the patient's lock for conversions."""

    def __init__(
        self, components: IngestComponents, chart: IngestRecordLookup, first: bytes, cache: ConversionCache
    ) -> None:
        """Read the original's row and labels."""
        self._components = components
        self._chart = chart
        self._state = components.ledger.state
        self._table = DerivationTable(components.fact_store.data_keys)
        self._versions = load_versions(self._state, first)
        self._newest = self._versions[-1]
        self._is_erased = components.fact_store.is_erased(self._versions[-1])
        self._plan = ConversionPlan(
            converted=read_row_unless_damaged(self._table.find_original, first) or SourceConversionState()
        )
        self._cache = cache
        self._rows = {first: self._plan.converted}
        outline = components.held.knowledge().outline(self._newest)
        topics = chart.topics(IdKind.RECORD.id(first)).all
        self._topics = OriginalTopics(
            labels=topics - NOT_STRICT - {GENETICS},
            categories=OPT_IN_CATEGORIES & topics.union(outline.categories if outline else ()),
            denied=chart.denied(IdKind.RECORD.id(first)),
        )
        self._earlier_gaps = {each.why for each in self._plan.converted.gaps}
        self._revised = dict[ClinicalFact, Json]()
        self._earlier_lists = set[SourceFactStatement]()
        self._earlier_order_events = set[SourceFactStatement]()
        self._order_changes = dict[ClinicalFact, SourceFactStatement]()
        self._statements = dict[ClinicalFact, SourceFactStatement]()
        self._quotable = dict[bytes, list[NamedConversion]]()
        self._stays = dict[str, set[str]]()
        self._explained_products = set[OrderEvent]()
        self._histories = dict[str, ClinicalFactHistory]()
        self._stored = dict[str, ClinicalFactHistory | None]()
        self._before = dict[str, FactResolution]()
        self._contents = dict[tuple[str, str], IngestItem]()

    def plan(self) -> ConversionPlan | None:
        """Store the statements, and return the plan; None if the record is no original.

        Raises:
            BlobError, SealError, VaultError, FhirError: the original cannot be read.
        """
        row = self._plan.converted
        content, system = self._read_original(self._newest)
        if not (content or row.version):
            return None
        if content:
            self._find_stated_topics(content)
        if row.version != self._newest:
            row.independent = set()
            row.beside_genetics = set()
        last_done = row.version if row.is_done and row.version != self._newest else b""
        row.version = self._newest
        row.is_message = starts_like_hl7v2(content) if content else None
        row.is_done = False
        row.gaps = []
        row.copied_gaps = set()
        row.quoted = {}
        with self._components.fact_store.data_keys.store.cached_reads():
            for name in sorted(row.facts):
                self._open_history(name, "")
        conversions = self._convert(content, system) if content else []
        scope = self._scope_of(system)
        conversions = replay_retractions(conversions, row.retractions, scope)
        self._enter_orders(conversions, scope)
        named = [(each, self._name_facts(each, scope)) for each in conversions]
        self._enter_lists(named, scope)
        self._enter_addenda(named, scope)
        for conversion, names in named:
            self._enter_conversion(conversion, names, scope)
            row.gaps += sorted({*conversion.gaps} - {UNKNOWN_ORDER})
            row.copied_gaps |= conversion.copied_gaps
        self._retire_outdated_excerpts(named)
        self._convert_quoting_originals_again()
        self._quotable[self._newest] = [*named]
        for conversion, names in named:
            self._restate_orders(conversion, names, scope)
            self._restate_results(conversion, names, scope)
        # A report is delivered after the results that it refers to.
        for history in sorted(self._histories.values(), key=lambda each: each.name.startswith("DiagnosticReport")):
            resolution = resolve_fact_statements(history.statements)
            # Two events of a stay may have the same time, and a cancelled stay corrects no result.
            if history.name.startswith("Encounter/"):
                self._convert_ward_orders_again(history.name, resolution)
            else:
                self._mark_originals(history.name, resolution)
            self._reconcile(history, resolution)
        if content and not self._cache.are_facts_classified:
            self._classify_undelivered(last_done)
            self._cache.are_facts_classified = True
        row.facts |= self._histories.keys()
        with self._components.fact_store.data_keys.store.transaction():
            self._table.store_history(*self._histories.values())
            for first, each in self._rows.items():
                self._table.store_original(first, each)
        return self._plan

    def _convert(self, content: bytes, system: str) -> list[Conversion]:
        conversions = self._cache.convert(content)
        if system == EHR_SYSTEM:
            for conversion in conversions:
                conversion.mark_active_medications_unknown()
        return conversions

    def _scope_of(self, system: str) -> str:
        return fact_id_scope(self._chart.patient, system)

    def _read_original(self, version: bytes) -> tuple[bytes, str]:
        """Return content and sending system. The content is empty if the version states nothing."""
        store = self._components.fact_store
        held = self._components.held
        entry = RECORDS.get(self._state, version)
        known = store.find(version)
        if entry is None or known is None or known.facts is None or known.facts.withdrawn or store.is_erased(version):
            return b"", ""
        role = self._table.role_of(entry)
        system = known.facts.address.system
        # An attachment without the role may have come from a client without scope.
        if (
            ConversionRoleFlags.ORIGINAL not in role
            and system != EHR_SYSTEM
            and known.facts.type not in ("", "Composition")
        ):
            return b"", ""
        if held.locate(version, entry).size_bytes > RESOURCE_BYTES_MAX:
            content = shorten_studies(held.content(version, entry))
        else:
            content = b"".join(held.content(version, entry))
        return content if role or is_convertible(content, read_file_as_resource(content)) else b"", system

    def _find_stated_topics(self, content: bytes) -> None:
        """Find the topics that cover all facts.

        So do those of an original that was stored before conversions: its patient has relied on excluding all of it.
        """
        topics = self._topics
        roles = {self._table.role_of(RECORDS.get(self._state, each)) for each in self._versions}
        unexplained = self._cache.find_unexplained(content, topics.labels | topics.categories, self._classify)
        row = self._plan.converted
        unexplained -= row.labels_of_facts - self._cache.senders_labels
        before = RECORDS.get(self._state, row.version) if row.frees_allergies else None
        now = RECORDS.get(self._state, self._newest)
        if before and now and {*now.tags} <= {*before.tags}:
            # A guess stays a guess, even if today's words and settings would not repeat it.
            unexplained -= topics.labels - self._cache.senders_labels
        is_guessed = roles == {ConversionRoleFlags.ORIGINAL} and unexplained.isdisjoint(topics.labels)
        row.frees_allergies = is_guessed
        topics.stated = unexplained if is_guessed else unexplained | topics.labels

    # --- What an original takes over from its facts -------------------------------------------------------------------

    def _classify(self, resource: Json, denied: tuple[str, ...] = ()) -> tuple[set[str], set[str]]:
        """Return the categories and the guessed labels of a resource."""
        about = RecordMetadata(patient=self._chart.patient, categories=(), not_about=denied)
        now_ms = self._components.wall_ms()
        version = version_in_force(self._state)
        about, found = classify_with_metadata(resource, about, now_ms, version)
        return {*about.categories}, {*found.guessed_labels}

    def _classify_undelivered(self, last_done: bytes) -> None:
        """Classify the facts that get no new record. Versions after ``last_done`` count even if they are replaced."""
        stored = self._chart.versions(IdKind.RECORD.id(self._versions[0]))
        digests = {version: each.facts.content for version, each in stored.items() if each.facts}
        *replaced, current = (next(same) for _, same in groupby(self._versions, digests.get))
        delivered = {each.content for each in self._plan.deliveries}
        for_newest = (each for (_, digest), each in self._contents.items() if digest and each.content not in delivered)
        self._take_over(current, for_newest)
        done = self._versions[: self._versions.index(last_done) + 1] if last_done in self._versions else ()
        for version in (each for each in replaced if each not in done):
            try:
                content, system = self._read_original(version)
            except (*UNREADABLE, DataKeyDamagedError) as error:
                log.error("the replaced version %s is unreadable; see caretrace vault verify: %s", version.hex(), error)
                continue
            if content:
                for conversion in convert_cda_or_hl7v2(content, self._cache.settings):
                    self._take_over(version, self._link_replaced(conversion, system))

    def _link_replaced(self, conversion: Conversion, system: str) -> list[IngestItem]:
        """Return the facts of a replaced version, and note the records that they have."""
        if system == EHR_SYSTEM:
            conversion.mark_active_medications_unknown()
        scope = self._scope_of(system)
        names = {fact: f"{fact.type}/{own_id}" for fact, own_id in assign_fact_ids(conversion, scope)}
        sender = digest_sender(conversion, scope)
        facts = list[IngestItem]()
        for fact in (each for each in conversion.facts if each.has_content):
            facts.append(self._build_delivery(conversion, fact, names))
            if conversion.format == "ccda" and not self._chart.named(names[fact]):
                names[fact] = self._find_repeated(facts[-1].facts, sender, set()) or names[fact]
            if record := self._chart.named(names[fact]):
                self._plan.stated_earlier.add(IdKind.RECORD.parse(record))
        return facts

    def _take_over(self, version: bytes, facts: Iterable[IngestItem]) -> None:
        """Add the labels and categories of some facts. ``version`` is the first one with their content."""
        found = set[str]()
        for each in facts:
            categories, labels = self._classify(said := without_added_elements(each))
            record = self._chart.named(each.facts.address.name) if labels else ""
            if record and (denied := self._chart.denied(record)):
                categories, labels = self._classify(said, denied)
            found |= categories_for_original(said, (*categories, *each.about.categories))
            self._plan.labels |= {*labels, *each.about.guessed}
        # A category that this content has had is still there, unless a person has removed it.
        if found and (known := self._components.held.known(version)):
            self._plan.categories |= found - {*known.categories}

    # --- Statements ---------------------------------------------------------------------------------------------------

    def _open_history(self, name: str, sender: str) -> ClinicalFactHistory:
        """Load a fact's history, and retire what this original has said before."""
        if name not in self._histories:
            if name not in self._stored:
                self._stored[name] = read_row_unless_damaged(self._table.find_history, name)
            history = self._stored[name] or ClinicalFactHistory(name, sender)
            self._histories[name] = history
            self._before[name] = resolve_fact_statements(history.statements)
            is_order = name.startswith(("MedicationRequest/", LIST_HISTORY, _ADDENDA_HISTORY))
            if name.startswith(LIST_HISTORY):
                self._earlier_lists.update(each for each in history.statements if each.original in self._versions)
            for place, each in enumerate(history.statements):
                if name.startswith(ORDER_HISTORY) and each.original == self._newest and each.is_current:
                    self._earlier_order_events.add(each)
                # An erasure must bring back neither a corrected value nor a stopped or omitted medicine.
                stays = self._is_erased and (is_order or each.stage >= ClinicalFactStatus.FINAL)
                if each.original in self._versions and not stays:
                    history.statements[place] = replace(each, is_current=False)
        return self._histories[name]

    def _name_facts(self, conversion: Conversion, scope: str) -> dict[ClinicalFact, str]:
        """Name each fact by its own id, or by that of the stored fact that it repeats."""
        sender = digest_sender(conversion, scope)
        names = {fact: f"{fact.type}/{own_id}" for fact, own_id in assign_fact_ids(conversion, scope)}
        taken = {*names.values()}
        for fact in conversion.facts:
            may_repeat = fact.stay or (conversion.format == "ccda" and not fact.is_excerpt)
            if may_repeat and not self._chart.named(names[fact]):
                keys = self._build_delivery(conversion, fact, names).facts
                if same := self._find_same_stay(keys) if fact.stay else self._find_repeated(keys, sender, taken):
                    names[fact] = same
                    taken.add(same)
        return names

    def _find_same_stay(self, keys: DeduplicationKeys) -> str:
        """Return the stay with the same number and first day. Its messages and its letter have different senders."""
        chart = self._chart
        numbered = (
            chart.document(each) for name in keys.names for each in chart.stored.records(("name", chart.digest(name)))
        )
        fitting = (each.record for each in numbered if each and each.described.day == chart.digest(keys.day))
        return next((each.name for each in self._histories_of(fitting)), "")

    def _enter_conversion(self, conversion: Conversion, names: dict[ClinicalFact, str], scope: str) -> None:
        sender = digest_sender(conversion, scope)
        taken = {*names.values()}
        with self._components.fact_store.data_keys.store.cached_reads():
            unread = taken - self._histories.keys()
            self._stored = {name: read_row_unless_damaged(self._table.find_history, name) for name in unread}
        for fact in conversion.facts:
            history = self._open_history(names[fact], sender)
            if fact.stay:
                issued_s = fact.issued_s or conversion.issued_s
                earlier = resolve_fact_statements(
                    each for each in history.statements if each.issued_s <= issued_s
                ).current
                self._revised[fact] = complete_period(fact, earlier.value if earlier else "")
                self._stays.setdefault(fact.key[1], set()).add(history.name)
            delivery = self._build_delivery(conversion, fact, names)
            if not self._chart.named(names[fact]) or self._earlier_gaps & {_OTHER_TIME, _OTHER_PRODUCT}:
                conversion.gaps += self._find_conflict(fact, delivery.facts, sender, taken)
            if fact.quotes:
                self._plan.converted.quoted.setdefault(history.name, []).extend(names[each] for each in fact.quotes)
            # Unconverted segments are as strict as their whole message.
            if fact.quotes or not (fact.is_excerpt and conversion.format == "hl7v2"):
                self._plan.contexts.setdefault(history.name, []).append(delivery.about)
            statement = self._build_statement(conversion, fact, delivery.facts)
            if fact.stage == ClinicalFactStatus.PRELIMINARY and self._is_confirmed(history, statement):
                fact.resource["status"] = "final"
                fact.stage = ClinicalFactStatus.FINAL
                delivery = self._build_delivery(conversion, fact, names)
                statement = self._build_statement(conversion, fact, delivery.facts)
            statement = self._with_bare_content(statement, conversion, fact, names)
            _add_statement(history, statement)
            self._statements[fact] = statement
            self._contents[history.name, statement.content] = delivery
            if fact.results and fact.key and fact.has_content and conversion.format == "hl7v2":
                self._end_partial_reports([names[each] for each in fact.results], statement, sender, taken)
                self._end_pending_report(conversion, fact, statement, scope)
            if fact.type == "DiagnosticReport" and fact.key and fact.has_content and conversion.format == "hl7v2":
                if fact.results or fact.resource["status"] != "registered":
                    self._end_rescheduled_reports(fact.key[0], delivery.facts, statement, sender, taken)
                elif not self._chart.named(history.name):
                    self._convert_results_again(fact.key[0], delivery.facts, sender, taken)

    def _find_conflict(
        self, fact: ClinicalFact, keys: DeduplicationKeys, sender: str, taken: set[str]
    ) -> list[ConversionGap]:
        """Return a gap if a fact may be meant to replace another one of its order."""
        if fact.stage >= ClinicalFactStatus.CORRECTED and self._fits_other_result(keys, sender, taken):
            return [ConversionGap(fact.type, _OTHER_TIME)]
        is_ended_later = fact in self._order_changes and self._revised[fact]["status"] in ENDED_STATUSES
        is_ended_at_once = fact.order and not fact.order.status and fact.resource["status"] in ENDED_STATUSES
        is_open = fact.type == "MedicationRequest" and not (is_ended_later or is_ended_at_once)
        if fact.order and digest_order_numbers(fact.order._replace(status=""), sender) in self._explained_products:
            return []
        return (
            [ConversionGap(fact.type, _OTHER_PRODUCT)]
            if is_open and self._has_other_product(keys, sender, taken)
            else []
        )

    def _end_partial_reports(
        self, results: list[str], report: SourceFactStatement, sender: str, taken: set[str]
    ) -> None:
        """Withdraw the preliminary reports that have only some of a later or final report's results, and no others.

        The fuller report states the withdrawal, so it is converted again if it has arrived first.
        """
        chart = self._chart
        records = {chart.named(each) for each in results if len(self._histories[each].statements) > 1} - {""}
        may_be_partial = report.stage == ClinicalFactStatus.PRELIMINARY and len(records) == len(results)
        for whole in sorted({whole for each in records for whole in chart.wholes(each)}):
            if not (name := self._first_free([whole], sender, taken)):
                continue
            if records.issuperset(parts := chart.parts(whole)):
                history = self._open_history(name, sender)
                if ending := end_preliminary_report(history.statements, report):
                    _add_statement(history, ending)
            elif may_be_partial and records.issubset(parts) and (fuller := self._table.find_history(name)):
                self._convert_again(each.original for each in fuller.statements if each.is_current and each.content)

    def _end_pending_report(
        self, conversion: Conversion, report: ClinicalFact, statement: SourceFactStatement, scope: str
    ) -> None:
        """Withdraw the report that has only announced the results of an order. No shared result leads to it."""
        pending = build_pending_report(report)
        name = self._name_facts(dataclasses.replace(conversion, facts=[pending]), scope)[pending]
        if self._chart.named(name):
            history = self._open_history(name, digest_sender(conversion, scope))
            if ending := end_preliminary_report(history.statements, statement):
                _add_statement(history, ending)

    def _end_rescheduled_reports(
        self, number: str, keys: DeduplicationKeys, report: SourceFactStatement, sender: str, taken: set[str]
    ) -> None:
        """Withdraw an order's pending reports with another collection time. A later one may await a new specimen."""
        for name in self._reports_of_test(self._find_numbered("DiagnosticReport", number), keys, sender, taken):
            history = self._open_history(name, sender)
            is_earlier = all(each.issued_s <= report.issued_s for each in history.statements if each.content)
            if is_earlier and (ending := end_preliminary_report(history.statements, report)):
                _add_statement(history, ending)

    def _convert_results_again(self, number: str, keys: DeduplicationKeys, sender: str, taken: set[str]) -> None:
        """Have the results that came before their pending report withdraw it."""
        reports = {whole for each in self._find_numbered("Observation", number) for whole in self._chart.wholes(each)}
        for name in self._reports_of_test(reports, keys, sender, taken):
            if history := self._table.find_history(name):
                self._convert_again(each.original for each in history.statements if each.is_current and each.content)

    def _find_numbered(self, kind: str, number: str) -> set[str]:
        names = format_identifier_queries(kind, [{"value": number}])
        return {each for name in names for each in self._chart.stored.records(("name", self._chart.digest(name)))}

    def _reports_of_test(self, records: set[str], keys: DeduplicationKeys, sender: str, taken: set[str]) -> list[str]:
        documents = filter(None, map(self._chart.document, sorted(records)))
        tests = {*map(self._chart.digest, keys.codes or keys.words)}
        fitting = (each.record for each in documents if tests == (each.described.codes or each.described.words))
        return [each.name for each in self._histories_of(fitting) if each.sender == sender and each.name not in taken]

    def _is_confirmed(self, history: ClinicalFactHistory, statement: SourceFactStatement) -> bool:
        resolution = resolve_fact_statements((*history.statements, statement))
        return resolution.is_confirmed and resolution.current == statement

    def _build_statement(
        self, conversion: Conversion, fact: ClinicalFact, keys: DeduplicationKeys
    ) -> SourceFactStatement:
        has_value = fact.has_content and fact.type != "DiagnosticReport" and "dataAbsentReason" not in fact.resource
        value = encode_period(self._revised[fact]) if fact.stay else keys.value
        stage = fact.stage
        if stage == ClinicalFactStatus.FINAL and fact.is_in_corrected_report:
            stage = ClinicalFactStatus.CORRECTED
        return SourceFactStatement(
            original=self._newest,
            content=keys.content if fact.has_content else "",
            value=value if has_value else "",
            stage=stage,
            issued_s=fact.issued_s or conversion.issued_s,
            sent_s=conversion.sent_s,
            is_timed_number=bool(fact.issued_s) and "valueQuantity" in fact.resource,
            lines=digest_lines(fact.resource) if conversion.format == "hl7v2" else (),
        )

    def _with_bare_content(
        self, statement: SourceFactStatement, conversion: Conversion, fact: ClinicalFact, names: dict[ClinicalFact, str]
    ) -> SourceFactStatement:
        """Add what a resend of the fact has in common with it, whatever else either one sends."""
        if statement.value or not (statement.content and fact.also_sent):
            return statement
        bare = dataclasses.replace(fact, resource=self._revised.get(fact, fact.resource), also_sent=())
        its_names = {result: names[result] for result in fact.results} | {bare: names[fact]}
        return replace(statement, bare_content=self._build_delivery(conversion, bare, its_names).facts.content)

    def _build_delivery(self, conversion: Conversion, fact: ClinicalFact, names: dict[ClinicalFact, str]) -> IngestItem:
        patient = self._chart.patient
        source = RECORD_URN + IdKind.RECORD.id(self._newest)
        results = [{"reference": names[each]} for each in fact.results if each.stage < ClinicalFactStatus.WITHDRAWN]
        sender = self._chart.digest(f"sender {patient.hex()} {conversion.sender}")[:16]
        tags = [{"system": DERIVED_SYSTEM, "code": conversion.format}, {"system": SENDER_SYSTEM, "code": sender}]
        meta: Json = {"source": source, "tag": tags}
        if fact.listed:
            # Comparisons ignore ``meta``, so a list that repeats a fact adds no version.
            meta["extension"] = [describe_list(fact.listed, is_restricted=self._topics.is_restricted(conversion))]
        elif fact.rank:
            meta["extension"] = [{"url": RANK, "valuePositiveInt": fact.rank}]
        content = encode_resource(
            {
                "resourceType": fact.type,
                "id": names[fact].partition("/")[2],
                "meta": meta,
                "patient" if fact.type in _WITH_PATIENT else "subject": {
                    "identifier": {"system": URI_SYSTEM, "value": encode_did(patient)}
                },
                **with_also_sent(self._revised.get(fact, fact.resource), fact.also_sent),
                **({"result": results} if results else {}),
            }
        )
        resource = parse_resource(content)
        about = self._topics.metadata_for(patient, conversion, fact)
        known = self._cache.keys_by_content
        unsourced = content.replace(source.encode(), b"", 1)
        keys = known[unsourced] = known.get(unsourced) or deduplication_keys_of(resource, DERIVED_SYSTEM)
        if fact.listed and fact in self._revised:
            # A late document's fact has its mark from the first version on. A repeat must find it all the same.
            unmarked = deduplication_keys_of(parse_resource(encode_resource(fact.resource)))
            keys = replace(keys, names=keys.names | {unmarked.content})
        return IngestItem(
            content=content, resource=resource, facts=keys, about=about, pairing=Pairing(), is_unclassified=True
        )

    def _find_repeated(self, keys: DeduplicationKeys, sender: str, taken: set[str]) -> str:
        """Return the sender's fact with the same content. Many vendors make new ids for each document."""
        if not all(map(self._chart.named, keys.parts)):
            return ""
        digest = self._chart.digest(keys.content)
        stored = self._chart.stored
        return self._first_free(
            (*stored.records(("content", digest)), *stored.records(("name", digest))), sender, taken
        )

    def _fits_other_result(self, keys: DeduplicationKeys, sender: str, taken: set[str]) -> bool:
        chart = self._chart
        tests = {*map(self._chart.digest, keys.codes or keys.words)}
        of_order = (
            chart.document(each) for name in keys.names for each in chart.stored.records(("name", chart.digest(name)))
        )
        fitting = (each.record for each in of_order if each and tests & (each.described.codes | each.described.words))
        return bool(self._first_free(fitting, sender, taken))

    def _has_other_product(self, keys: DeduplicationKeys, sender: str, taken: set[str]) -> bool:
        chart = self._chart
        of_order = (each for name in keys.names for each in chart.stored.records(("name", chart.digest(name))))
        return bool(self._first_free(of_order, sender, taken))

    def _first_free(self, records: Iterable[str], sender: str, taken: set[str]) -> str:
        """Return the first of some records' facts that is this sender's, and that the original does not state."""
        return next(
            (each.name for each in self._histories_of(records) if each.sender == sender and each.name not in taken), ""
        )

    def _histories_of(self, records: Iterable[str]) -> Iterable[ClinicalFactHistory]:
        digests = (each.versions[0].address.name for each in map(self._chart.document, records) if each)
        return filter(None, (read_row_unless_damaged(self._table.find_history_by_digest, each) for each in digests))

    # --- Sensitive texts that were also sent --------------------------------------------------------------------------

    def _retire_outdated_excerpts(self, named: list[tuple[Conversion, dict[ClinicalFact, str]]]) -> None:
        """Let an original state an excerpt or a stand-in only as long as its statement of the quoted fact holds."""
        outdated = set[tuple[str, SourceFactStatement]]()
        upheld = set[tuple[str, SourceFactStatement]]()
        for conversion, names in named:
            for excerpt in conversion.facts:
                if not (excerpt.quotes and _ends_with_fact(names[excerpt], is_in_message=conversion.format == "hl7v2")):
                    continue
                (quoted,) = excerpt.quotes
                resolution = resolve_fact_statements(self._histories[names[quoted]].statements)
                group = upheld if resolution.upholds(self._statements[quoted]) else outdated
                group.add((names[excerpt], self._statements[excerpt]))
        # In a file of messages, a result and its correction may make the same statement.
        for name, statement in outdated - upheld:
            statements = self._histories[name].statements
            statements[statements.index(statement)] = replace(statement, is_current=False)

    def _convert_quoting_originals_again(self) -> None:
        """Have excerpts end or return with their facts, in the originals that would hold without this one."""
        facts_by_original = dict[bytes, set[str]]()
        for name, history in self._histories.items():
            others = [statement for statement in history.statements if statement.original not in self._versions]
            for statement in filter(resolve_fact_statements(others).upholds, others):
                if statement.is_current and statement.content:
                    facts_by_original.setdefault(statement.original, set()).add(name)
        for original, facts in facts_by_original.items():
            row = read_row_unless_damaged(self._table.find_original, load_versions(self._state, original)[0])
            if row is None:
                continue
            for name, quoted in row.quoted.items():
                if _ends_with_fact(name, is_in_message=bool(row.is_message)) and facts.intersection(quoted):
                    self._convert_again([original])

    # --- Lists --------------------------------------------------------------------------------------------------------

    def _enter_lists(self, named: list[tuple[Conversion, dict[ClinicalFact, str]]], scope: str) -> None:
        """Mark the facts that a later list omits, and have the originals before a changed list converted again."""
        entered = []
        for conversion, names in named:
            sender = digest_sender(conversion, scope)
            for subject in sorted({each.subject for each in conversion.lists if each.date}):
                value = encode_snapshot(
                    conversion, subject, names, is_restricted=self._topics.is_restricted(conversion)
                )
                history = self._open_history(f"{LIST_HISTORY}{subject}-{sender}", sender)
                _add_statement(history, statement := self._build_event(conversion, value))
                listed = {fact: name for fact, name in names.items() if fact.listed and fact.listed.subject == subject}
                entered.append((listed, statement, history))
        is_erased = self._components.fact_store.is_erased
        for listed, statement, history in entered:
            self._revised |= mark_omissions(listed, statement, history.statements, is_erased)
        for history in (each for name, each in self._histories.items() if name.startswith(LIST_HISTORY)):
            for own in (each for each in history.statements if each.original in self._versions):
                # An unchanged list only finishes interrupted work. Otherwise each list would convert all earlier ones.
                has_changed = self._is_erased or own not in self._earlier_lists
                affected = find_affected_originals(own, history.statements, is_erased)
                self._convert_again(each for each in affected if has_changed or not self._row_of(each).is_done)

    def _build_event(self, conversion: Conversion, value: str) -> SourceFactStatement:
        """Return a statement about an order or a list. It has no content, so it becomes no record."""
        return SourceFactStatement(
            original=self._newest,
            content="",
            value=value,
            stage=ClinicalFactStatus.STATED,
            issued_s=conversion.issued_s,
            sent_s=conversion.sent_s,
        )

    # --- Addenda ------------------------------------------------------------------------------------------------------

    def _enter_addenda(self, named: list[tuple[Conversion, dict[ClinicalFact, str]]], scope: str) -> None:
        """Let an addendum replace the text that it repeats, and mark the other texts of its order."""
        reports = [
            (conversion, fact, names)
            for conversion, names in named
            for fact in conversion.facts
            if conversion.format == "hl7v2" and fact.key and any(map(_is_text, fact.results))
        ]
        # A file of messages may have both the text and its addendum.
        own_texts = dict[str, list[SourceFactStatement]]()
        for conversion, report, names in reports:
            for text in filter(_is_text, report.results):
                own_texts.setdefault(names[text], []).append(self._build_text_event(conversion, text))
        for conversion, report, names in reports:
            for addendum in (result for result in report.results if result.amended_key):
                self._enter_addendum(conversion, addendum, report, scope)
                names.update(self._name_whole_report(conversion, addendum, report, own_texts, scope))
        for conversion, report, _ in reports:
            self._mark_amended_texts(conversion, report, scope)
        # Also for retired events: the withdrawal of a message undoes its marks.
        for name, history in self._histories.items():
            if name.startswith(_ADDENDA_HISTORY):
                self._convert_again(event.original for event in history.statements if event.is_current)

    def _build_text_event(self, conversion: Conversion, text: ClinicalFact) -> SourceFactStatement:
        return replace(self._build_event(conversion, text.reported[:10]), lines=digest_lines(text.resource))

    def _enter_addendum(self, conversion: Conversion, addendum: ClinicalFact, report: ClinicalFact, scope: str) -> None:
        sender = digest_sender(conversion, scope)
        history = self._open_history(_name_addenda(report, sender), sender)
        _add_statement(history, self._build_text_event(conversion, addendum))
        for result in self._histories_of(self._find_numbered("Observation", report.key[0])):
            self._convert_again(text.original for text in result.statements if text.is_current and text.lines)

    def _name_whole_report(
        self,
        conversion: Conversion,
        addendum: ClinicalFact,
        report: ClinicalFact,
        own_texts: dict[str, list[SourceFactStatement]],
        scope: str,
    ) -> dict[ClinicalFact, str]:
        """Give an addendum and its report the names of the earlier ones, if it repeats the whole earlier text."""
        if addendum.stage == ClinicalFactStatus.PRELIMINARY:
            return {}  # It would replace no final text, and so get no record.
        as_whole = dataclasses.replace(conversion, facts=[*as_whole_report(addendum, report)])
        text_name, report_name = self._name_facts(as_whole, scope).values()
        history = read_row_unless_damaged(self._table.find_history, text_name)
        earlier = [*own_texts.get(text_name, ()), *(history.statements if history else ())]
        if not any(map(self._build_text_event(conversion, addendum).contains, earlier)):
            return {}
        addendum.is_in_corrected_report |= addendum.resource["status"] != "final"
        return {addendum: text_name, report: report_name}

    def _mark_amended_texts(self, conversion: Conversion, report: ClinicalFact, scope: str) -> None:
        sender = digest_sender(conversion, scope)
        name = _name_addenda(report, sender)
        if name not in self._histories and not read_row_unless_damaged(self._table.find_history, name):
            return
        history = self._open_history(name, sender)
        _add_statement(history, self._build_event(conversion, ""))
        addenda = [event for event in history.statements if event.is_current and event.lines]
        for text in filter(_is_text, report.results):
            own = self._build_text_event(conversion, text)
            apart = (event for event in addenda if not (event.contains(own) or own.contains(event)))
            if any(not text.amended_key or event.rank > own.rank for event in apart):
                self._revised[text] = mark_amended(text.resource)
                self._revised[report] = mark_amended(report.resource)

    # --- Orders -------------------------------------------------------------------------------------------------------

    def _enter_orders(self, conversions: Iterable[Conversion], scope: str) -> None:
        """Give prescriptions the status that other messages have set. A status change without one is a gap."""
        entered = [
            (fact, *self._enter_order_event(each, event, digest_sender(each, scope), fact))
            for each in conversions
            for fact, event in (
                *((fact, fact.order) for fact in each.facts if fact.order),
                *((None, change) for change in each.status_changes),
            )
        ]
        events = {statement for _, statement, histories in entered if histories}
        if events and self._earlier_order_events and events != self._earlier_order_events:
            self._cache.has_replaced_order_events = True
        gaps = set[ConversionGap]()
        orders = dict[tuple[str, ...], OrderHistory]()
        for fact, statement, histories in entered:
            event = decode_order_event(statement)
            names = tuple(each.name for each in histories)
            if names not in orders:
                orders[names] = OrderHistory(one for each in histories for one in each.statements)
            order = orders[names]
            if histories and fact and not event.status:
                if change := order.find_last_change(fact.resource["status"], statement):
                    self._order_changes[fact] = change
                    self._revised[fact] = apply_status(fact.resource, decode_order_event(change).status)
            elif histories and event.product:
                if order.is_explained(statement):
                    self._explained_products.add(event._replace(status=""))
                elif order.is_ambiguous(statement):
                    # Release 0.8.1 stopped them all, without a gap. They must not become active without one.
                    self._earlier_gaps.add(_OTHER_PRODUCT)
            elif not (event.product or order.find_prescriptions(event)):
                gaps.add(UNKNOWN_ORDER)
        self._plan.converted.gaps += gaps
        # Also for retired statements: the withdrawal of a message undoes its change.
        for history in (each for name, each in self._histories.items() if name.startswith(ORDER_HISTORY)):
            order = OrderHistory(history.statements)
            for event in {decode_order_event(each) for each in history.statements if each.original in self._versions}:
                self._convert_again(order.find_affected_originals(event))

    def _enter_order_event(
        self, conversion: Conversion, event: OrderEvent, sender: str, fact: ClinicalFact | None
    ) -> tuple[SourceFactStatement, list[ClinicalFactHistory]]:
        event = digest_order_numbers(event, sender)
        if event.filler and not (event.placer or event.product):
            # The order's newest prescription may have only the placer's number.
            order = OrderHistory(self._open_history(ORDER_HISTORY + event.filler, sender).statements)
            if len(placers := {each.placer for each in order.find_prescriptions(event)} - {""}) == 1:
                event = event._replace(placer=placers.pop())
        is_change = fact is None and event.status == "stopped"
        statement = self._build_event(conversion, encode_order_event(event, is_change=is_change))
        histories = [self._open_history(ORDER_HISTORY + each, sender) for each in (event.placer, event.filler) if each]
        for history in histories:
            _add_statement(history, statement)
        return statement, histories

    # --- What other originals add to a fact ---------------------------------------------------------------------------

    def _restate_results(self, conversion: Conversion, names: dict[ClinicalFact, str], scope: str) -> None:
        disputed = list[ClinicalFact]()
        is_erased = self._components.fact_store.is_erased
        for fact in conversion.facts:
            if conversion.format != "hl7v2" or fact.type not in ("Observation", "DocumentReference"):
                continue
            own = self._statements[fact]
            resolution = resolve_fact_statements(self._histories[names[fact]].statements)
            disputes = [each for each in resolution.disputes if not is_erased(each.original)]
            if own in disputes:
                disputed.append(fact)
            elif own == resolution.current and fact.has_content:
                has_erased = resolution.replaced and any(
                    map(is_erased, self._chart.ids(self._chart.named(names[fact])))
                )
                read = (lambda _: []) if has_erased else self._read_quotable
                shown = dataclasses.replace(fact, resource=self._revised[fact]) if fact in self._revised else fact
                marked = restate_result(shown, names[fact], resolution._replace(disputes=disputes), read)
                self._restate(conversion, fact, names, marked)
        if disputed:
            self._enter_disputes(conversion, disputed, names, scope)

    def _enter_disputes(
        self, conversion: Conversion, disputed: list[ClinicalFact], names: dict[ClinicalFact, str], scope: str
    ) -> None:
        """Give each disputed value a record, because other hospitals do not get the message."""

        def may_copy(fact: ClinicalFact) -> bool:
            document = self._chart.document(self._chart.named(names[fact]))
            return fact.has_content and not (document and document.is_erased)

        seconds = build_second_results([*filter(may_copy, conversion.facts)], [*filter(may_copy, disputed)])
        quoting = dataclasses.replace(conversion, facts=seconds)
        self._enter_conversion(quoting, names | self._name_facts(quoting, scope), scope)
        if all(map(may_copy, disputed)):
            self._plan.converted.copied_gaps |= {ConversionGap(each.type, DISPUTED) for each in disputed}

    def _restate_orders(self, conversion: Conversion, names: dict[ClinicalFact, str], scope: str) -> None:
        for fact in conversion.facts:
            order = self._revised.get(fact, fact.resource)
            if (visit := find_ward_visit(order)) and (end := self._find_discharge(visit)):
                discharged = mark_discharged(order, end, may_continue=fact.may_continue_at_home)
                self._restate(conversion, fact, names, Restatement(discharged))
            elif change := self._order_changes.get(fact):
                halted = restate_halted_order(order, change, digest_sender(conversion, scope), self._read_quotable)
                self._restate(conversion, fact, names, halted)

    def _restate(
        self, conversion: Conversion, fact: ClinicalFact, names: dict[ClinicalFact, str], new: Restatement
    ) -> None:
        """Replace the content of an entered statement. Its value and its rank stay, and so does the resolution."""
        history = self._histories[names[fact]]
        old = self._statements[fact]
        if new.resource == self._revised.get(fact, fact.resource) or old not in history.statements:
            return
        self._revised[fact] = new.resource
        fact.topics |= new.topics
        delivery = self._build_delivery(conversion, fact, names)
        statement = replace(old, content=old.content and delivery.facts.content, quoted=new.quoted)
        statement = self._with_bare_content(statement, conversion, fact, names)
        history.statements[history.statements.index(old)] = replace(old, is_current=False)
        _add_statement(history, statement)
        self._contents[history.name, statement.content] = delivery
        for original in new.quoted:
            # Its erasure must find the quotation.
            self._row_of(original).facts.add(history.name)

    def _read_quotable(self, version: bytes) -> list[NamedConversion]:
        """Convert another original, unless it is erased, or has a label with which a quotation would hide a fact."""
        if version not in self._quotable:
            found = self._quotable[version] = []
            labels = self._chart.topics(IdKind.RECORD.id(load_versions(self._state, version)[0])).all - NOT_STRICT
            try:
                content, system = self._read_original(version)
            except (*UNREADABLE, DataKeyDamagedError) as error:
                log.error("record %s cannot be quoted; see caretrace vault verify: %s", version.hex(), error)
                return found
            if content and labels <= self._topics.labels | self._topics.categories:
                conversions = convert_cda_or_hl7v2(content, self._cache.settings)
                found += ((each, self._name_facts(each, self._scope_of(system))) for each in conversions)
        return self._quotable[version]

    def _find_discharge(self, visit: str) -> str:
        """Return the day on which a visit ended, by the last statement of any sender; empty if it has not."""
        stays = {each.name: each for each in self._histories_of(self._find_numbered("Encounter", visit))}
        stays |= {name: self._histories[name] for name in self._stays.get(visit, ())}
        current = filter(None, (resolve_fact_statements(each.statements).current for each in stays.values()))
        return _end_of_stay(max(current, key=lambda each: each.rank, default=None))

    def _convert_ward_orders_again(self, stay: str, now: FactResolution) -> None:
        """Have a stay's open orders follow its end. Erasing a discharge revives none of them."""
        if self._is_erased or not any(map(_end_of_stay, self._histories[stay].statements)):
            return
        chart = self._chart
        has_changed = _end_of_stay(self._before[stay].current) != _end_of_stay(now.current)
        # A stay that begins with its discharge has no record yet, and a withdrawn message names no visit.
        numbers = [{"value": visit} for visit, names in self._stays.items() if stay in names]
        keys = (("follows", chart.digest(each)) for each in format_identifier_queries("Encounter", numbers))
        records = {record for key in keys for record in chart.stored.records(key)}
        documents = filter(None, map(chart.document, records.union(chart.followers(chart.named(stay)))))
        orders = (each for each in documents if each.described.type.startswith("Medication"))
        for history in self._histories_of(each.record for each in orders if each.newest.stage in (None, RUNNING)):
            current = resolve_fact_statements(history.statements).current
            # One that is not done was interrupted.
            if current and (has_changed or not self._row_of(current.original).is_done):
                self._convert_again([current.original])

    # --- Consequences -------------------------------------------------------------------------------------------------

    def _row_of(self, version: bytes) -> SourceConversionState:
        first = load_versions(self._state, version)[0]
        if first not in self._rows:
            self._rows[first] = read_row_unless_damaged(self._table.find_original, first) or SourceConversionState()
        return self._rows[first]

    def _mark_originals(self, name: str, now: FactResolution) -> None:
        before = self._before[name]
        for each in before.disputed - now.disputed:
            self._row_of(each).disputed.discard(name)
        for each in before.outdated - now.outdated:
            self._row_of(each).outdated.discard(name)
        for each in now.disputed:
            self._row_of(each).disputed.add(name)
        for each in now.outdated:
            self._row_of(each).outdated.add(name)
        for each in now.misfiled:
            self._row_of(each).misfiled.add(name)
        statements = self._histories[name].statements
        if name.startswith(("Observation/", "DocumentReference/")) and len({each.value for each in statements}) > 1:
            # Their second results begin and end with the dispute. One that is not done was interrupted.
            unfinished = {each.original for each in statements if not self._row_of(each.original).is_done}
            self._convert_again((before.disputed ^ now.disputed) | unfinished)
            if now.current and (before.disputes or before.replaced or now.disputes or now.replaced):
                self._convert_again([now.current.original])

    def _reconcile(self, history: ClinicalFactHistory, resolution: FactResolution) -> None:
        """Plan what makes a fact's record show the statement that counts."""
        record = self._chart.named(history.name)
        current = resolution.current
        is_erased = self._components.fact_store.is_erased
        document = self._chart.document(record) if record else None
        if any(each.original == self._newest and each.is_current and each.content for each in history.statements):
            self._plan.stated += [history.name] if document or (current and current.content) else []
        elif document and self._is_erased:
            self._plan.stated.append(history.name)
        if document and document.is_erased:
            return
        if current is None or not current.content:
            originals = self._table.originals_of(self._chart.ids(record)[-1])[1] if document else []
            is_gone = all(map(is_erased, originals)) if originals else self._is_erased
            if document and not is_gone and (resolution.misfiled or not document.newest.withdrawn):
                self._plan.withdrawals[record] = bool(resolution.misfiled)
            return
        stating = {each.original for each in history.statements if each.is_current and each.content == current.content}
        is_shown = bool(document) and self._shows(record, current.content)
        if delivery := self._contents.get((history.name, current.content)):
            may_relabel = is_shown and stating == {self._newest}
            held = self._components.held
            if not is_shown or (may_relabel and not has_context_topics(self._chart, held, record, [delivery.about])):
                how = DeliveryOptions(record=record) if record else DeliveryOptions(put="id")
                self._plan.deliveries.append(replace(delivery, how=how))
            elif may_relabel and any(each in self._chart.topics(record).all for each in self._topics.denied):
                self._plan.unlabelled.append(record)
        elif not is_shown or (resolution.is_confirmed and current.stage == ClinicalFactStatus.PRELIMINARY):
            self._convert_again(sorted(each for each in stating if not is_erased(each))[:1])

    def _convert_again(self, originals: Iterable[bytes]) -> None:
        for other in originals:
            if other not in self._versions and not self._components.fact_store.is_erased(other):
                self._row_of(other).is_done = False
                self._plan.others.add(load_versions(self._state, other)[0])

    def _shows(self, record: str, content: str) -> bool:
        """Tell whether the last derived version has this content. A person's later correction does not count."""
        for version, known in reversed(self._chart.versions(record).items()):
            entry = RECORDS.get(self._state, version)
            if known.facts and (entry is None or ConversionRoleFlags.DERIVED in self._table.role_of(entry)):
                return known.facts.content == self._chart.digest(content) and self._components.fact_store.data_keys.has(
                    version
                )
        return False
