"""Finds what a message that must not be stored takes back of the facts that are. An opt-out stops only additions.

Without this, a medicine that is stopped during an opt-out would stay active in the chart, and a wrong result would look
right. So the *withheld* message is converted in memory, and compared with each *stored* original.

A retraction has no value and no reason, because those would be additions. It only says what has become of a fact:

* It is withdrawn, or is another patient's.
* A prescription or a stay has another status, such as after a stop, a hold or a discharge.
* It is *outdated*: changed in any other way. The record keeps its old content, and gets a note. A result or a
  prescription also gets the status ``unknown``.

An older message, a late preliminary result, and a result that only becomes final make nothing outdated.

A retraction is kept with the original that states its fact, and each conversion of that original replays it as if a
later message followed in the same file. So the usual rules for corrections apply to it. That message is dated just
before the withheld one, so the real one replaces it if it is sent again after the opt-out.

Example: the chart has a potassium of 4.1. During an opt-out, the laboratory corrects it to 5.1. The record still says
4.1, but with the status ``unknown`` and the advice to ask that hospital. The value 5.1 is not in the chart.
"""

import dataclasses
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from node.formats.conversion.cancellations import find_fitting_specimens
from node.formats.conversion.datatypes import drop_empty
from node.formats.conversion.facts import ENDED_STATUSES, ClinicalFact, ClinicalFactStatus, Conversion, Json, OrderEvent
from node.formats.conversion.originals import assign_fact_ids, former_names_of
from node.formats.hl7v2.visit_events import VisitEvent

OUTDATED_NOTE = "Outdated: its hospital has changed this since, and the change is not included. Ask that hospital."
_OUTDATED = "outdated"
_WITHDRAWALS = {"withdrawn": ClinicalFactStatus.WITHDRAWN, "wrong-patient": ClinicalFactStatus.WRONG_PATIENT}
_TEXT_ELEMENTS = {"DiagnosticReport": "conclusion", "DocumentReference": "description"}
"""Where the types without a ``note`` say that they are outdated."""


class Retraction(NamedTuple):
    """What has become of a fact, which is named as ``Type/id``, and the sender's times. Stored: only append fields.

    ``status`` is ``withdrawn``, ``wrong-patient``, ``outdated``, or that of a prescription or a stay.
    ``end`` is the time of a discharge, which ends the orders of its ward. For a withdrawn stay it is the event.
    """

    fact: str
    status: str
    issued_s: int = 0
    sent_s: int = 0
    is_for_whole_order: bool = False
    end: str = ""


def name_facts(conversion: Conversion, scope: str) -> dict[str, ClinicalFact]:
    """Return a conversion's facts by ``Type/id``."""
    return {f"{fact.type}/{own_id}": fact for fact, own_id in assign_fact_ids(conversion, scope)}


def find_retractions(stored: Conversion, withheld: Conversion, scope: str) -> Iterator[Retraction]:
    """Yield what a withheld message does to the facts of a stored one."""
    news = name_facts(withheld, scope)
    olds = name_facts(stored, scope)
    yield from _find_changed_excerpts(olds, stored, news, withheld)
    cancelled = {*_find_cancelled_results(stored, withheld)}
    for name, fact in olds.items():
        if not fact.has_content:
            continue
        if name in news:
            yield from _compare(name, fact, stored, news[name], withheld)
        elif stored.sender == withheld.sender:
            yield from _find_order_changes(name, fact, stored, withheld)
            if fact in cancelled:
                yield Retraction(name, _OUTDATED)


def _find_cancelled_results(stored: Conversion, withheld: Conversion) -> Iterator[ClinicalFact]:
    """Yield the facts that a cancelled report may mean. Being outdated is true enough of each specimen that fits."""
    for cancelling in (each for each in withheld.lab_orders if each.cancellation == "report"):
        for order in (each for each in stored.lab_orders if each.key == cancelling.key):
            is_earlier = (order.issued_s or stored.issued_s) <= (cancelling.issued_s or withheld.issued_s)
            if is_earlier and find_fitting_specimens(cancelling.specimen, [order.specimen]):
                yield from order.facts


def _find_changed_excerpts(
    olds: dict[str, ClinicalFact], stored: Conversion, news: dict[str, ClinicalFact], withheld: Conversion
) -> Iterator[Retraction]:
    """Yield the excerpts that a later statement of their fact lacks, and the allergies to which it adds one."""
    with_new_excerpt = {quoted for name, excerpt in news.items() if name not in olds for quoted in excerpt.quotes}
    restated = set[ClinicalFact]()
    for name in olds.keys() & news.keys():
        old = olds[name]
        new = news[name]
        if _may_replace(old, new) and _times_of(new, withheld) > _times_of(old, stored):
            restated.add(old)
            if old.type == "AllergyIntolerance" and old.has_content and new in with_new_excerpt:
                yield Retraction(name, _OUTDATED)
    for name, excerpt in olds.items():
        if name not in news and restated.intersection(excerpt.quotes):
            yield Retraction(name, _OUTDATED)


def _may_replace(old: ClinicalFact, new: ClinicalFact) -> bool:
    is_late_preliminary = new.stage == ClinicalFactStatus.PRELIMINARY and old.stage > new.stage
    return new.has_content and not is_late_preliminary


def _compare(
    name: str, old: ClinicalFact, stored: Conversion, new: ClinicalFact, withheld: Conversion
) -> Iterator[Retraction]:
    times = _times_of(new, withheld)
    status = new.resource.get("status", "")
    if new.visit_event and not new.has_content:
        yield Retraction(name, "withdrawn", *times, end=new.visit_event.value)
    elif new.stage >= ClinicalFactStatus.WITHDRAWN:
        yield Retraction(name, "withdrawn" if new.stage == ClinicalFactStatus.WITHDRAWN else "wrong-patient", *times)
    elif times < _times_of(old, stored) or not _is_changed(old, new):
        return
    elif times == _times_of(old, stored) and withheld.format == "ccda":
        return  # Unlike messages, documents arrive in no order.
    elif old.stay:
        yield Retraction(name, status, *times, end=new.resource.get("period", {}).get("end", ""))
    elif old.order:
        yield Retraction(name, status if status in (*ENDED_STATUSES, "on-hold") else _OUTDATED, *times)
    else:
        yield Retraction(name, _OUTDATED)


def _times_of(fact: ClinicalFact, conversion: Conversion) -> tuple[int, int]:
    return fact.issued_s or conversion.issued_s, conversion.sent_s


def _is_changed(old: ClinicalFact, new: ClinicalFact) -> bool:
    """Of a stay that has begun, only its end or reopening counts. A result that only becomes final is still right."""
    if old.stay:
        return new.stay == "event" and all(
            each.resource["status"] in ("in-progress", "finished") for each in (old, new)
        )
    if not _may_replace(old, new):
        return False
    is_confirmation = old.stage == ClinicalFactStatus.PRELIMINARY and new.stage < ClinicalFactStatus.CORRECTED
    ignored = dict.fromkeys(("issued", "status", "docStatus") if is_confirmation else ("issued",))
    return old.resource | ignored != new.resource | ignored


def _find_order_changes(
    name: str, fact: ClinicalFact, stored: Conversion, withheld: Conversion
) -> Iterator[Retraction]:
    """Yield the changes of a prescription's order that name no product, or one that the order has not had."""
    if fact.order is None:
        return
    products = {each.product for each in stored.order_events() if _names_order(each, fact.order)}
    for event in withheld.order_events():
        if not (event.status and _names_order(event, fact.order)):
            continue
        if not event.product:
            yield Retraction(name, event.status, withheld.issued_s, withheld.sent_s, is_for_whole_order=True)
        elif event.product not in products and fact.resource["status"] not in ENDED_STATUSES:
            yield Retraction(name, _OUTDATED, withheld.issued_s, withheld.sent_s)


def _names_order(event: OrderEvent, order: OrderEvent) -> bool:
    has_common_number = (event.placer and order.placer) or (event.filler and order.filler)
    return bool(has_common_number) and event.is_of_order(order)


def replay_retractions(
    conversions: Sequence[Conversion], retractions: Collection[Retraction], scope: str
) -> list[Conversion]:
    """Mark an original's outdated facts. Return its conversions, and one for each withdrawal or change of status."""
    replayed = [*conversions]
    if not retractions:
        return replayed
    # An earlier release may have stored the retraction. But a fact that still has such a name keeps it.
    stated = {name: (fact, each) for each in conversions for fact, name in former_names_of(each, scope).items()}
    stated |= {name: (fact, each) for each in conversions for name, fact in name_facts(each, scope).items()}
    for retraction in sorted(each for each in retractions if each.fact in stated):
        fact, conversion = stated[retraction.fact]
        if retraction.status == _OUTDATED and not fact.order:
            fact.resource = _mark_outdated(fact.resource)
            if fact.is_excerpt:
                fact.resource["type"] = {"text": fact.resource["description"]}  # Summaries show only this title.
        else:
            replayed.append(_as_later_message(retraction, fact, conversion))
    return replayed


def _as_later_message(retraction: Retraction, fact: ClinicalFact, stored: Conversion) -> Conversion:
    # It comes just before the withheld message, so that a resend replaces it. But it must not tie with its own fact.
    sent_s = retraction.sent_s - 1
    if retraction.sent_s >= stored.sent_s:
        sent_s = max(sent_s, stored.sent_s + 1)
    later = Conversion(
        format=stored.format,
        sender=stored.sender,
        visit_authority=stored.visit_authority,
        issued_s=retraction.issued_s,
        sent_s=sent_s,
        topics=stored.topics,
        sent_offset_s=stored.sent_offset_s,
    )
    repeated = dataclasses.replace(fact, issued_s=0, results=(), listed=None)
    if fact.order and retraction.is_for_whole_order:
        later.status_changes.append(fact.order._replace(status=retraction.status, product=""))
        return later
    if retraction.status in _WITHDRAWALS:
        repeated.stage = _WITHDRAWALS[retraction.status]
        if fact.stay:
            repeated.visit_event = VisitEvent(retraction.end or VisitEvent.CANCELLED)
    elif fact.stay:
        period = fact.resource.get("period", {}) | {"end": retraction.end}
        repeated.resource = drop_empty(fact.resource | {"status": retraction.status, "period": period})
        repeated.stay = "event"
        repeated.visit_event = VisitEvent.BEGUN
    elif retraction.status == _OUTDATED:
        repeated.resource = _mark_outdated(fact.resource)
    else:
        repeated.resource = fact.resource | {"status": retraction.status}
    later.facts.append(repeated)
    return later


def _mark_outdated(resource: Json) -> Json:
    """Return a marked copy. Marking it again changes nothing, because a conversion may be planned twice."""
    kind = resource["resourceType"]
    marked = {**resource}
    if kind in ("DiagnosticReport", "MedicationRequest", "Observation"):
        marked["status"] = "unknown"
    if element := _TEXT_ELEMENTS.get(kind):
        text = resource.get(element, "").removeprefix(OUTDATED_NOTE).strip()
        marked[element] = f"{OUTDATED_NOTE} {text}".strip()
    else:
        note = {"text": OUTDATED_NOTE}
        marked["note"] = [note, *(each for each in resource.get("note", ()) if each != note)]
    return marked
