"""Enters one original's statements into the derivation table, and plans what happens to its derived records.

Planning compares the table with the chart, so it can be repeated after any interruption. It blocks on the disk.
"""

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
    DeduplicationKeys,
    deduplication_keys_of,
    new_content_hasher,
)
from node.formats.analysis.sensitive_topics import GENETICS
from node.formats.conversion.facts import (
    UNKNOWN_ORDER,
    ClinicalFact,
    ClinicalFactStatus,
    Conversion,
    ConversionGap,
    Json,
    OrderEvent,
)
from node.formats.conversion.genetics import find_facts_beside_genetics
from node.formats.conversion.originals import (
    ParsedOriginal,
    assign_fact_ids,
    convert_cda_or_hl7v2,
    encode_resource,
    is_convertible,
)
from node.formats.fhir.elements import URI_SYSTEM, FhirError
from node.formats.fhir.file_formats import RESOURCE_BYTES_MAX, parse_resource, read_file_as_resource
from node.hospital.records.conversion.order_status import (
    ENDED_STATUSES,
    ORDER_HISTORY,
    apply_status_changes,
    decode_order_event,
    digest_order_numbers,
    encode_order_event,
    find_counterparts,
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
    ClinicalFactHistory,
    ConversionRoleFlags,
    DerivationTable,
    SourceConversionState,
    read_row_unless_damaged,
)
from node.hospital.records.store.record_identity import DERIVED_SYSTEM, DeliveryOptions, Pairing
from node.hospital.vault.errors import BlobDamagedError, BlobNotFoundError, DataKeyDamagedError
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record_state import load_versions

log = logging.getLogger("caretrace.custody")

UNREADABLE = (BlobError, SealError, BlobDamagedError, BlobNotFoundError, FhirError)
_ADDED_ELEMENTS = ("id", "meta", "subject", "patient", "result")
_WITH_PATIENT = ("AllergyIntolerance", "Immunization")
_OTHER_TIME = "a correction fits an earlier result of its order, but not that result's time; both are shown"
_OTHER_PRODUCT = "an order names another product than before; both are shown, and one may have ended"


@dataclass(slots=True, kw_only=True)
class ConversionPlan:
    """What one original changes. Records are named by their first version.

    Attributes:
        stated: the facts that the original states, or has stated until its erasure.
        records: the new record of each delivered fact.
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
    deliveries: list[IngestItem] = field(default_factory=list)
    categories: set[str] = field(default_factory=set)
    labels: set[str] = field(default_factory=set)
    stated_earlier: set[bytes] = field(default_factory=set)
    withdrawals: dict[str, bool] = field(default_factory=dict)
    unlabelled: list[str] = field(default_factory=list)
    others: set[bytes] = field(default_factory=set)


class ConversionCache:
    """Saves work that ingest has done, or an earlier plan whose facts have given the original a category or a label."""

    def __init__(self, parsed: ParsedOriginal | None) -> None:
        """Use it for one original only."""
        self._conversions = {parsed.content: parsed.conversions} if parsed else {}
        self.resources = {parsed.content: parsed.resource} if parsed else {}
        self.guessed_labels = dict[bytes, set[str]]()
        self.keys_by_content = dict[bytes, DeduplicationKeys]()
        self.are_facts_classified = False

    def convert(self, content: bytes) -> list[Conversion]:
        """Convert a content, unless that is done."""
        if content not in self._conversions:
            self._conversions[content] = convert_cda_or_hl7v2(content)
        return self._conversions[content]


def without_added_elements(delivery: IngestItem) -> Json:
    """Return what the sender has said of a fact. The ids and references that the node has added have no topic."""
    return {name: each for name, each in (delivery.resource or {}).items() if name not in _ADDED_ELEMENTS}


def fact_id_scope(patient: bytes, system: str) -> str:
    """Return the scope in which ``assign_fact_ids`` names the facts that a system delivers for a chart."""
    return f"{patient.hex()} {'' if system == IMPORT else system}"


def _digest_sender(conversion: Conversion, scope: str) -> str:
    return new_content_hasher(f"{scope} {conversion.sender}".encode()).hexdigest()[:16]


def _add_statement(history: ClinicalFactHistory, statement: SourceFactStatement) -> None:
    """Append a statement. If it was retired, it returns to its place."""
    retired = replace(statement, is_current=False)
    history.statements = [
        *dict.fromkeys((*(statement if each == retired else each for each in history.statements), statement))
    ]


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
        topics = chart.topics(IdKind.RECORD.id(first)).all
        self._labels = topics - NOT_STRICT - {GENETICS}
        self._is_genetic = GENETICS in topics
        self._earlier_gaps = {each.why for each in self._plan.converted.gaps}
        self._names = dict[ClinicalFact, str]()
        self._order_statuses = dict[ClinicalFact, str]()
        self._denied = chart.denied(IdKind.RECORD.id(first))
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
        last_done = row.version if row.is_done and row.version != self._newest else b""
        row.version = self._newest
        row.is_message = starts_like_hl7v2(content) if content else None
        row.is_done = False
        row.gaps = []
        row.frees_allergies = self._has_only_inferred_labels(content) if content else row.frees_allergies
        with self._components.fact_store.data_keys.store.cached_reads():
            for name in sorted(row.facts):
                self._open_history(name, "")
        conversions = self._cache.convert(content) if content else []
        scope = self._scope_of(system)
        for conversion in conversions if system == EHR_SYSTEM else ():
            conversion.mark_active_medications_unknown()
        self._enter_orders(conversions, scope)
        for conversion in conversions:
            self._enter_conversion(conversion, scope)
            row.gaps += sorted({*conversion.gaps} - {UNKNOWN_ORDER})
        others = find_facts_beside_genetics(content, conversions) if content and self._is_genetic else set()
        row.beside_genetics = {self._names[each] for each in others}
        row.beside_genetics -= {name for each, name in self._names.items() if each not in others}
        # A report is delivered after the results that it refers to.
        for history in sorted(self._histories.values(), key=lambda each: each.name.startswith("DiagnosticReport")):
            resolution = resolve_fact_statements(history.statements)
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
            return b"", ""
        content = b"".join(held.content(version, entry))
        return content if role or is_convertible(content, read_file_as_resource(content)) else b"", system

    def _has_only_inferred_labels(self, content: bytes) -> bool:
        """An original of an earlier release does not count: its patient has relied on its exclusion as a whole."""
        if any(
            self._table.role_of(RECORDS.get(self._state, each)) != ConversionRoleFlags.ORIGINAL
            for each in self._versions
        ):
            return False
        if not self._labels:
            return True
        if content not in (guessed := self._cache.guessed_labels):
            resource = self._cache.resources.get(content) or read_file_as_resource(content) or {}
            _, guessed[content] = self._classify(resource)
        facts = (fact for each in self._cache.convert(content) for fact in each.facts if fact.has_content)
        while not self._labels <= guessed[content] and (fact := next(facts, None)):
            guessed[content] |= self._classify(parse_resource(encode_resource(fact.resource)))[1]
        return self._labels <= guessed[content]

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
            for conversion in convert_cda_or_hl7v2(content) if content else ():
                self._take_over(version, self._link_replaced(conversion, system))

    def _link_replaced(self, conversion: Conversion, system: str) -> list[IngestItem]:
        """Return the facts of a replaced version, and note the records that they have."""
        if system == EHR_SYSTEM:
            conversion.mark_active_medications_unknown()
        scope = self._scope_of(system)
        names = {fact: f"{fact.type}/{own_id}" for fact, own_id in assign_fact_ids(conversion, scope)}
        sender = _digest_sender(conversion, scope)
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
            found |= categories
            self._plan.labels |= labels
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
            is_order = name.startswith("MedicationRequest/")
            for place, each in enumerate(history.statements):
                # An erasure must bring back neither a corrected value nor a stopped prescription.
                stays = self._is_erased and (is_order or each.stage >= ClinicalFactStatus.FINAL)
                if each.original in self._versions and not stays:
                    history.statements[place] = replace(each, is_current=False)
        return self._histories[name]

    def _enter_conversion(self, conversion: Conversion, scope: str) -> None:
        sender = _digest_sender(conversion, scope)
        names = {fact: f"{fact.type}/{own_id}" for fact, own_id in assign_fact_ids(conversion, scope)}
        taken = {*names.values()}
        with self._components.fact_store.data_keys.store.cached_reads():
            unread = taken - self._histories.keys()
            self._stored = {name: read_row_unless_damaged(self._table.find_history, name) for name in unread}
        for fact in conversion.facts:
            delivery = self._build_delivery(conversion, fact, names)
            is_new = not self._chart.named(names[fact])
            if is_new and conversion.format == "ccda" and (same := self._find_repeated(delivery.facts, sender, taken)):
                names[fact] = same
                taken.add(same)
                delivery = self._build_delivery(conversion, fact, names)
            elif is_new or self._earlier_gaps & {_OTHER_TIME, _OTHER_PRODUCT}:
                conversion.gaps += self._find_conflict(fact, delivery.facts, sender, taken)
            history = self._open_history(names[fact], sender)
            statement = self._build_statement(conversion, fact, delivery.facts)
            if fact.stage == ClinicalFactStatus.PRELIMINARY and self._is_confirmed(history, statement):
                fact.resource["status"] = "final"
                fact.stage = ClinicalFactStatus.FINAL
                delivery = self._build_delivery(conversion, fact, names)
                statement = self._build_statement(conversion, fact, delivery.facts)
            _add_statement(history, statement)
            self._contents[history.name, statement.content] = delivery
            if fact.results and fact.key and fact.has_content and conversion.format == "hl7v2":
                self._end_partial_reports([names[each] for each in fact.results], statement, sender, taken)
        self._names |= names

    def _find_conflict(
        self, fact: ClinicalFact, keys: DeduplicationKeys, sender: str, taken: set[str]
    ) -> list[ConversionGap]:
        """Return a gap if a fact may be meant to replace another one of its order."""
        if fact.stage >= ClinicalFactStatus.CORRECTED and self._fits_other_result(keys, sender, taken):
            return [ConversionGap(fact.type, _OTHER_TIME)]
        is_open = fact.type == "MedicationRequest" and self._order_statuses.get(fact) not in ENDED_STATUSES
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

    def _is_confirmed(self, history: ClinicalFactHistory, statement: SourceFactStatement) -> bool:
        resolution = resolve_fact_statements((*history.statements, statement))
        return resolution.is_confirmed and resolution.current == statement

    def _build_statement(
        self, conversion: Conversion, fact: ClinicalFact, keys: DeduplicationKeys
    ) -> SourceFactStatement:
        has_value = fact.has_content and fact.type != "DiagnosticReport" and "dataAbsentReason" not in fact.resource
        return SourceFactStatement(
            original=self._newest,
            content=keys.content if fact.has_content else "",
            value=keys.value if has_value else "",
            stage=fact.stage,
            issued_s=fact.issued_s or conversion.issued_s,
            sent_s=conversion.sent_s,
        )

    def _build_delivery(self, conversion: Conversion, fact: ClinicalFact, names: dict[ClinicalFact, str]) -> IngestItem:
        patient = self._chart.patient
        source = RECORD_URN + IdKind.RECORD.id(self._newest)
        results = [{"reference": names[each]} for each in fact.results if each.stage < ClinicalFactStatus.WITHDRAWN]
        content = encode_resource(
            {
                "resourceType": fact.type,
                "id": names[fact].partition("/")[2],
                "meta": {"source": source, "tag": [{"system": DERIVED_SYSTEM, "code": conversion.format}]},
                "patient" if fact.type in _WITH_PATIENT else "subject": {
                    "identifier": {"system": URI_SYSTEM, "value": encode_did(patient)}
                },
                **fact.resource,
                **({"status": self._order_statuses[fact]} if fact in self._order_statuses else {}),
                **({"result": results} if results else {}),
            }
        )
        is_free = fact.type == "AllergyIntolerance" and self._plan.converted.frees_allergies
        labels = () if is_free else tuple(sorted(self._labels))
        resource = parse_resource(content)
        about = RecordMetadata(
            patient=patient,
            categories=(),
            sensitivities=labels,
            not_about=self._denied,
            role=ConversionRoleFlags.DERIVED,
        )
        known = self._cache.keys_by_content
        unsourced = content.replace(source.encode(), b"", 1)
        keys = known[unsourced] = known.get(unsourced) or deduplication_keys_of(resource, DERIVED_SYSTEM)
        return IngestItem(
            content=content, resource=resource, facts=keys, about=about, pairing=Pairing(), is_unclassified=True
        )

    def _find_repeated(self, keys: DeduplicationKeys, sender: str, taken: set[str]) -> str:
        """Return the sender's fact with the same content. Many vendors make new ids for each document."""
        if not all(map(self._chart.named, keys.parts)):
            return ""
        return self._first_free(
            self._chart.stored.records(("content", self._chart.digest(keys.content))), sender, taken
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
        digests = (each.versions[0].address.name for each in map(self._chart.document, records) if each)
        histories = (read_row_unless_damaged(self._table.find_history_by_digest, each) for each in digests)
        return next((each.name for each in histories if each and each.sender == sender and each.name not in taken), "")

    # --- Orders -------------------------------------------------------------------------------------------------------

    def _enter_orders(self, conversions: Iterable[Conversion], scope: str) -> None:
        """Give prescriptions the status that other messages have set. A status change without one is a gap."""
        entered = [
            (fact, *self._enter_order_event(each, event, _digest_sender(each, scope)))
            for each in conversions
            for fact, event in (
                *((fact, fact.order) for fact in each.facts if fact.order),
                *((None, change) for change in each.status_changes),
            )
        ]
        gaps = set[ConversionGap]()
        for fact, statement, histories in entered:
            found = find_counterparts(
                decode_order_event(statement), (one for each in histories for one in each.statements)
            )
            if fact and found:
                self._order_statuses[fact] = apply_status_changes(fact.resource["status"], statement, found)
            elif not (fact or found):
                gaps.add(UNKNOWN_ORDER)
        self._plan.converted.gaps += gaps
        # Also for retired statements: the withdrawal of a message undoes its change.
        for history in (each for name, each in self._histories.items() if name.startswith(ORDER_HISTORY)):
            for event in {decode_order_event(each) for each in history.statements if each.original in self._versions}:
                self._convert_again(each.original for each in find_counterparts(event, history.statements))

    def _enter_order_event(
        self, conversion: Conversion, event: OrderEvent, sender: str
    ) -> tuple[SourceFactStatement, list[ClinicalFactHistory]]:
        event = digest_order_numbers(event, sender)
        if event.status and event.filler and not event.placer:
            # The order's newest prescription may have only the placer's number.
            known = find_counterparts(event, self._open_history(ORDER_HISTORY + event.filler, sender).statements)
            if len(placers := {each.placer for each in known.values()} - {""}) == 1:
                event = event._replace(placer=placers.pop())
        statement = SourceFactStatement(
            original=self._newest,
            content="",
            value=encode_order_event(event),
            stage=ClinicalFactStatus.STATED,
            issued_s=conversion.issued_s,
            sent_s=conversion.sent_s,
        )
        histories = [self._open_history(ORDER_HISTORY + each, sender) for each in (event.placer, event.filler) if each]
        for history in histories:
            _add_statement(history, statement)
        return statement, histories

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
            may_relabel = is_shown and stating == {self._newest} and (self._labels or self._denied)
            has_labels = self._chart.topics(record).all if may_relabel else None
            if not is_shown or (has_labels is not None and not has_labels.issuperset(delivery.about.sensitivities)):
                how = DeliveryOptions(record=record) if record else DeliveryOptions(put="id")
                self._plan.deliveries.append(replace(delivery, how=how))
            elif has_labels and not has_labels.isdisjoint(self._denied):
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
