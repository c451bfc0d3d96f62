"""Plans what follows from the statement that counts, for its record and for the other originals."""

from msgspec.structs import replace

from node.formats.conversion.facts import ClinicalFactStatus
from node.hospital.records.derivation.fact_labels import has_context_topics
from node.hospital.records.derivation.planning.hand_corrections import find_standing_correction, outlasts
from node.hospital.records.derivation.planning.workspace import PlanningWorkspace
from node.hospital.records.store.derivation_rules import FactResolution
from node.hospital.records.store.derivation_table import ClinicalFactHistory, ConversionRoleFlags
from node.hospital.records.store.doubts import WARD
from node.hospital.records.store.record_identity import DeliveryOptions
from node.ledger.contracts.entries import RECORDS


def mark_originals(workspace: PlanningWorkspace, name: str, now: FactResolution) -> None:
    """Record which originals a fact's resolution disputes, outdates, or shows to be misfiled."""
    before = workspace.before[name]
    for each in before.disputed - now.disputed:
        workspace.row_of(each).disputed.discard(name)
    for each in before.outdated - now.outdated:
        workspace.row_of(each).outdated.discard(name)
    for each in now.disputed:
        workspace.row_of(each).disputed.add(name)
    for each in now.outdated:
        workspace.row_of(each).outdated.add(name)
    for each in now.misfiled:
        workspace.row_of(each).misfiled.add(name)
    statements = workspace.histories[name].statements
    if name.startswith(("Observation/", "DocumentReference/")) and len({each.value for each in statements}) > 1:
        # Their second results begin and end with the dispute. One that is not done was interrupted.
        unfinished = {each.original for each in statements if not workspace.row_of(each.original).is_done}
        workspace.convert_again((before.disputed ^ now.disputed) | unfinished)
        if now.current and (before.disputes or before.replaced or now.disputes or now.replaced):
            workspace.convert_again([now.current.original])
    last = now.current
    if name.startswith("Observation/") and last and last.stage == ClinicalFactStatus.CORRECTED and not last.value:
        # A result with X in OBX-11 quotes the value that it cancels, which may have just come or gone.
        workspace.convert_again([last.original])
    if name.startswith("MedicationRequest/"):
        # The last message of an order may take its date from the first one.
        workspace.convert_again(each.original for each in statements if each.is_current and now.upholds(each))


def reconcile(workspace: PlanningWorkspace, history: ClinicalFactHistory, resolution: FactResolution) -> None:
    """Plan what makes a fact's record show the statement that counts."""
    record = workspace.chart.named(history.name)
    current = resolution.current
    is_erased = workspace.components.fact_store.is_erased
    document = workspace.chart.document(record) if record else None
    # ``stated`` names the records that become this original's parts, so that its exclusion covers them.
    if any(each.original == workspace.newest and each.is_current and each.content for each in history.statements):
        workspace.plan.stated += [history.name] if document or (current and current.content) else []
    elif document and workspace.is_erased:
        workspace.plan.stated.append(history.name)
    if document and document.is_erased:
        return
    # No original states it, or the last statement withdraws it. If its originals are erased, the record is destroyed
    # with them instead (``converter``).
    if current is None or not current.content:
        originals = workspace.table.originals_of(workspace.chart.ids(record)[-1])[1] if document else []
        is_gone = all(map(is_erased, originals)) if originals else workspace.is_erased
        if document and not is_gone and (resolution.misfiled or not document.newest.withdrawn):
            workspace.plan.withdrawals[record] = bool(resolution.misfiled)
        return
    stating = {each.original for each in history.statements if each.is_current and each.content == current.content}
    is_shown = bool(document) and _shows(workspace, record, current.content)
    # If this original has the content that counts, it delivers that. Otherwise one that has it is converted again.
    if delivery := workspace.contents.get((history.name, current.content)):
        correction = find_standing_correction(workspace.chart, record) if document else None
        is_corrected = correction and (is_shown or outlasts(workspace.components, correction, delivery.resource or {}))
        # An unchanged record follows this original's labels only if no other original states its content.
        may_relabel = (is_shown or is_corrected) and stating == {workspace.newest}
        held = workspace.components.held
        lacks_labels = may_relabel and not has_context_topics(workspace.chart, held, record, [delivery.about])
        if may_relabel and delivery.about.ward_labels and not workspace.chart.denied(record):
            _doubt_stored_medicine(workspace, record, delivery.about.ward_labels)
        if is_corrected and lacks_labels:
            workspace.plan.relabelled[record] = delivery.about
        elif lacks_labels or not (is_shown or is_corrected):
            how = DeliveryOptions(record=record) if record else DeliveryOptions(put="id")
            workspace.plan.deliveries.append(replace(delivery, how=how))
            workspace.plan.corrections |= {record: correction} if document else {}
        elif may_relabel and any(each in workspace.chart.topics(record).all for each in workspace.topics.denied):
            workspace.plan.unlabelled.append(record)
    elif not is_shown or (resolution.is_confirmed and current.stage == ClinicalFactStatus.PRELIMINARY):
        workspace.convert_again(sorted(each for each in stating if not is_erased(each))[:1])


def _doubt_stored_medicine(workspace: PlanningWorkspace, record: str, ward_labels: tuple[str, ...]) -> None:
    """The report of its ward has come after it."""
    entry = RECORDS.get(workspace.state, workspace.chart.ids(record)[-1])
    if entry and not workspace.chart.topics(record).all.issuperset(ward_labels):
        workspace.components.held.doubts.add(entry.patient, entry.commitment, [WARD])


def _shows(workspace: PlanningWorkspace, record: str, content: str) -> bool:
    """Tell whether the last derived version has this content. A person's later correction does not count."""
    for version, known in reversed(workspace.chart.versions(record).items()):
        entry = RECORDS.get(workspace.state, version)
        if known.facts and (entry is None or ConversionRoleFlags.DERIVED in workspace.table.role_of(entry)):
            return known.facts.content == workspace.chart.digest(
                content
            ) and workspace.components.fact_store.data_keys.has(version)
    return False
