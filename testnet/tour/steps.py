"""The steps of the tour. Each yields what has happened, as soon as it has.

A step first does what it depends on, so the steps work in any order, and more than once.
"""

import json
import time
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import timedelta

from msgspec import Struct

from caretrace.answers.status import Status
from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from caretrace.protocol.transaction import decode_transaction
from testnet.cluster import READY_TIMEOUT_S, ClusterError, ClusterNode, kill_node, wait_for_nodes, why_not_ready
from testnet.demo_runner import expect
from testnet.medicine import SampleLot
from testnet.population import forged_grant
from testnet.studies import (
    COMPANY_STUDY,
    SET_NON_PROFIT_RULE,
    UNIVERSITY_STUDY,
    SampleStudies,
    exports_in_trail,
    has_research_rule,
)
from testnet.tampering import tamper_and_verify_ledger
from testnet.tour.cast import PATIENT, VISITOR, TourActors

_CONSENT_LASTS = timedelta(days=7)
_END_RULE = ("consent", "research", "end")
_SHOWN_S = 6.0
"""How long a failed hospital stays away after the others have gone on, so that people see it on the map."""


class TourEvent(Struct):
    """Something that has happened. The page has a sentence for each ``kind``, and fills it with the ``facts``."""

    kind: str
    height: int | None = None
    facts: dict[str, str | int] = {}


def refusal(actors: TourActors) -> Iterator[TourEvent]:
    """Have the physician ask for a result without a consent."""
    for each in actors.consents_for(VISITOR):
        yield TourEvent("revoked", actors.client(PATIENT).consents.revoke(each.consent).height)
    yield from _ask(actors)


def consent(actors: TourActors) -> Iterator[TourEvent]:
    """Have the patient permit the physician to read."""
    if active := actors.consents_for(VISITOR):
        yield TourEvent("granted_before", active[0].height)
    else:
        yield from _grant_if_missing(actors)


def read(actors: TourActors) -> Iterator[TourEvent]:
    """Have the physician read a result with the patient's consent."""
    yield from _grant_if_missing(actors)
    yield from _ask(actors)


def revocation(actors: TourActors) -> Iterator[TourEvent]:
    """Have the patient revoke all her consents for the physician, who then asks again."""
    yield from _grant_if_missing(actors)
    yield from refusal(actors)


def forgery(actors: TourActors) -> Iterator[TourEvent]:
    """Have the physician sign a consent in the patient's name, and send it to each node that runs."""
    forged = forged_grant(actors.cluster.genesis().chain_id, actors.signer(PATIENT), actors.signer(VISITOR))
    running = [node for node in actors.cluster.places if node.pid is not None]
    if not running:
        raise ClusterError("no hospital is running")
    yield TourEvent("forged")
    for node in running:
        try:
            actors.node(node).post_msgpack("/v1/transactions", [forged], Json)
        except CareTraceError as error:
            if error.code != "signature.invalid":
                raise
        else:
            raise ClusterError(f"{node.name} has accepted the forged transaction {decode_transaction(forged).id.hex()}")
    yield TourEvent("rejected", facts={"rejecting": len(running), "hospitals": len(actors.cluster.places)})


def research(actors: TourActors) -> Iterator[TourEvent]:
    """Have the patient set a research rule, and two studies export what they may."""
    studies = SampleStudies(actors.cluster)
    yield TourEvent("recruiting")
    studies.recruit_volunteers()
    if has_research_rule(actors, PATIENT):
        actors.run_as(PATIENT, *_END_RULE)
    # Nobody can tell her pseudonym, except by comparing an export without her.
    others = studies.export(UNIVERSITY_STUDY)
    yield TourEvent("rule_set", actors.run_as(PATIENT, *SET_NON_PROFIT_RULE)["height"])
    hers = studies.export(UNIVERSITY_STUDY) - others
    studies.export(COMPANY_STUDY)
    heights = exports_in_trail(actors, PATIENT)
    if hers:
        yield TourEvent("exported", heights[studies.open(UNIVERSITY_STUDY)], {"results": hers.total()})
    else:
        yield TourEvent("not_exported")  # Somebody has left the study on her phone.
    expect(studies.open(COMPANY_STUDY) not in heights, "the company's study has got her results")
    yield TourEvent("no_match")


def withdrawal(actors: TourActors) -> Iterator[TourEvent]:
    """Have the patient end her rule. Leaving the study itself would be final, so the tour could not repeat it."""
    studies = SampleStudies(actors.cluster)
    studies.recruit_volunteers()
    if not has_research_rule(actors, PATIENT):
        yield TourEvent("rule_set", actors.run_as(PATIENT, *SET_NON_PROFIT_RULE)["height"])
    before = studies.export(UNIVERSITY_STUDY)
    yield TourEvent("rule_ended", actors.run_as(PATIENT, *_END_RULE)["height"])
    after = studies.export(UNIVERSITY_STUDY)
    yield TourEvent("exported_again", facts={"before": len(before), "after": len(after)})


def chart(actors: TourActors) -> Iterator[TourEvent]:
    """Have the physician read the patient's medicines and allergies at all hospitals."""
    yield from _grant_if_missing(actors)
    records = actors.client(VISITOR).records
    listed = records.of_patient(PATIENT.key)
    wanted = [record for record in listed if record.category in ("medication", "allergy") and record.servable]
    readings = records.read_many(wanted, purpose="TREAT")
    expect(bool(readings), "the physician could read no medicine and no allergy")
    custodians = Counter(record.custodian for record in wanted if record.record not in readings.failed)
    for hospital, count in sorted(custodians.items()):
        yield TourEvent("collected", facts={"hospital": hospital, "count": count})
    yield TourEvent("one_chart")


def recall(actors: TourActors) -> Iterator[TourEvent]:
    """Bring a new pack to the patient, refuse a forged one, and recall the lot."""
    lot = SampleLot(actors)
    # These events name no block: the pages of blocks do not show who trades what.
    lot.deliver()
    yield TourEvent("made", facts={"hospital": lot.manufacturer.name, "lot": lot.number})
    lot.dispense(PATIENT)
    yield TourEvent("dispensed", facts={"hospital": lot.pharmacy.name})
    lot.expect_verdict(lot.forged_serial, "unknown")
    yield TourEvent("counterfeit")
    lot.recall()
    lot.expect_recall_to_find(PATIENT)
    yield TourEvent("recalled", facts={"hospital": lot.manufacturer.name})


def failure(actors: TourActors) -> Iterator[TourEvent]:
    """Kill a hospital's node, read a result without it, and start it again."""
    node, voting = _spare_hospital(actors)
    kill_node(node)
    try:
        yield TourEvent("killed", facts={"hospital": node.name})
        yield from read(actors)
        time.sleep(_SHOWN_S)
        yield TourEvent("starting", facts={"hospital": node.name})
    finally:
        actors.start(node)
    yield TourEvent("caught_up", _await_return(actors, node, voting), {"hospital": node.name})


def tampering(actors: TourActors) -> Iterator[TourEvent]:
    """Tamper with a hospital's stored ledger, detect it, and let the node fetch the true ledger."""
    node, voting = _spare_hospital(actors)
    actors.catch_up(node)
    yield TourEvent("stopping", facts={"hospital": node.name})
    try:
        with actors.uninterrupted:
            tampered, found = tamper_and_verify_ledger(actors.cluster, node)
        yield TourEvent("tampered", tampered.height, {"hospital": node.name})
        yield TourEvent("found", found.height)
    finally:
        actors.start(node)
    yield TourEvent("healed", _await_return(actors, node, voting), {"hospital": node.name})


def restart(actors: TourActors) -> Iterator[TourEvent]:
    """Start the nodes that do not run, and wait until all have the newest block."""
    actors.start(*actors.cluster.places)
    for node in actors.cluster.places:
        actors.catch_up(node)
    yield TourEvent("started")


# A function's name is also the step's name in ``web/plan.js``, and in the words (``tour.step.NAME``).
STEPS: dict[str, Callable[[TourActors], Iterator[TourEvent]]] = {
    step.__name__: step
    for step in (
        refusal,
        consent,
        read,
        revocation,
        forgery,
        research,
        withdrawal,
        chart,
        recall,
        tampering,
        failure,
        restart,
    )
}


def _grant_if_missing(actors: TourActors) -> Iterator[TourEvent]:
    if not actors.consents_for(VISITOR):
        granted = actors.client(PATIENT).consents.grant(to=VISITOR.key, purposes="TREAT", until=_CONSENT_LASTS)
        yield TourEvent("granted", granted.receipt.height)


def _ask(actors: TourActors) -> Iterator[TourEvent]:
    """Request the newest result, and yield what the ledger decides. People may have changed the patient's rules."""
    records = actors.client(PATIENT).records.of_patient()
    holder = actors.place(PATIENT.hospital).name
    results = (each for each in records if (each.category, each.custodian) == ("laboratory", holder) and each.servable)
    result = next(results, None)
    if result is None:
        raise ClusterError(f"{holder} has no laboratory result of the test patient any more")
    client = actors.client(VISITOR)
    try:
        reading = client.records.read(result.record, purpose="TREAT")
    except CareTraceError as error:
        if error.receipt is None:
            raise
        height = client.receipts.verify(error.receipt).height
        if error.code == "consent.denied":
            yield TourEvent("refused", height)
        else:
            yield TourEvent("refused_otherwise", height, {"why": error.message})
    else:
        assert reading.permitted is not None, "only emergencies read without a block"
        assert reading.served is not None, "only emergencies read without a block"
        yield TourEvent("permitted", reading.permitted.height)
        signing = {"signers": len(reading.served.validators), "hospitals": len(actors.cluster.places)}
        yield TourEvent("served", reading.served.height, {"hospital": holder, **signing})
        yield TourEvent("opened", facts=_result_in(reading.content))


def _result_in(content: bytes) -> dict[str, str | int]:
    """Return a measurement and its name. People may have added any other record, which gets only its size."""
    try:
        result = json.loads(content)
        test = result["code"]["text"]
        return {"test": test, "content": "{} {value} {unit}".format(test, **result["valueQuantity"])}
    except ValueError, KeyError, TypeError:
        return {"content": f"{len(content)} bytes"}


def _spare_hospital(actors: TourActors) -> tuple[ClusterNode, int]:
    """Return the last hospital, and how many validators vote now.

    Raises:
        ClusterError: the network would stop without it.
    """
    quorum = actors.node(actors.place(0)).get("/v1/status", Status).quorum
    running = sum(node.pid is not None for node in actors.cluster.places)
    if min(quorum.have, running) <= quorum.need or actors.place(-1).pid is None:
        words = (
            f"this network cannot spare {actors.place(-1).name} now: {quorum.need} other hospitals must run and vote"
        )
        raise ClusterError(words, "testnet.no_spare")
    return actors.place(-1), quorum.have


def _await_return(actors: TourActors, node: ClusterNode, voting: int) -> int:
    """Wait until a node has caught up and votes again, and return its height."""

    def why_not_back(_: ClusterNode) -> str:
        have = actors.node(actors.place(0)).get("/v1/status", Status).quorum.have
        return why_not_ready(node) or ("" if have >= voting else "it does not vote yet")

    wait_for_nodes((node,), why_not_back, READY_TIMEOUT_S)
    return actors.catch_up(node)
