"""The steps of the tour. Each yields what has happened, as soon as it has.

A step first does what it depends on, so the steps work in any order, and more than once.
"""

import json
import time
from collections.abc import Callable, Iterator
from datetime import timedelta

from msgspec import Struct

from caretrace.answers.status import Status
from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from caretrace.protocol.transaction import decode_transaction
from testnet.cluster import READY_TIMEOUT_S, ClusterError, ClusterNode, kill_node, wait_for, why_not_ready
from testnet.population import BenchSigner, forged_grant
from testnet.tampering import tamper_with
from testnet.tour.cast import PATIENT, VISITOR, TourActors, TourPersona

_CONSENT_LASTS = timedelta(days=7)
_SHOWN_S = 6.0
"""How long a failed hospital stays away after the others have gone on, so that people see it on the map."""


class TourEvent(Struct):
    """Something that has happened. The page has a sentence for each ``kind``, and fills it with the ``facts``."""

    kind: str
    height: int | None = None
    facts: dict[str, str | int] = {}


def refusal(cast: TourActors) -> Iterator[TourEvent]:
    """Have the physician ask for a result without a consent."""
    for each in cast.consents_for(VISITOR):
        yield TourEvent("revoked", cast.client(PATIENT).consents.revoke(each.consent).height)
    yield from _ask(cast)


def consent(cast: TourActors) -> Iterator[TourEvent]:
    """Have the patient permit the physician to read."""
    if active := cast.consents_for(VISITOR):
        yield TourEvent("granted_before", active[0].height)
    else:
        yield from _grant_if_missing(cast)


def read(cast: TourActors) -> Iterator[TourEvent]:
    """Have the physician read a result with the patient's consent."""
    yield from _grant_if_missing(cast)
    yield from _ask(cast)


def forgery(cast: TourActors) -> Iterator[TourEvent]:
    """Have the physician sign a consent in the patient's name, and send it to each node that runs."""
    forged = forged_grant(cast.cluster.genesis().chain_id, _signer(cast, PATIENT), _signer(cast, VISITOR))
    running = [place for place in cast.cluster.places if place.pid is not None]
    if not running:
        raise ClusterError("no hospital is running")
    yield TourEvent("forged")
    for place in running:
        try:
            cast.node(place).post_msgpack("/v1/transactions", [forged], Json)
        except CareTraceError as error:
            if error.code != "signature.invalid":
                raise
        else:
            raise ClusterError(
                f"{place.name} has accepted the forged transaction {decode_transaction(forged).id.hex()}"
            )
    yield TourEvent("rejected", facts={"rejecting": len(running), "hospitals": len(cast.cluster.places)})


def failure(cast: TourActors) -> Iterator[TourEvent]:
    """Kill a hospital's node, read a result without it, and start it again."""
    place, voting = _spare_hospital(cast)
    kill_node(place)
    try:
        yield TourEvent("killed", facts={"hospital": place.name})
        yield from read(cast)
        time.sleep(_SHOWN_S)
        yield TourEvent("starting", facts={"hospital": place.name})
    finally:
        cast.start(place)
    yield TourEvent("caught_up", _await_return(cast, place, voting), {"hospital": place.name})


def tampering(cast: TourActors) -> Iterator[TourEvent]:
    """Tamper with a hospital's stored ledger, detect it, and let the node fetch the true ledger."""
    place, voting = _spare_hospital(cast)
    cast.catch_up(place)
    yield TourEvent("stopping", facts={"hospital": place.name})
    try:
        with cast.uninterrupted:
            tampered, found = tamper_with(cast.cluster, place)
        yield TourEvent("tampered", tampered.height, {"hospital": place.name})
        yield TourEvent("found", found.height)
    finally:
        cast.start(place)
    yield TourEvent("healed", _await_return(cast, place, voting), {"hospital": place.name})


def restart(cast: TourActors) -> Iterator[TourEvent]:
    """Start the nodes that do not run."""
    cast.start(*cast.cluster.places)
    yield TourEvent("started")


STEPS: dict[str, Callable[[TourActors], Iterator[TourEvent]]] = {
    step.__name__: step for step in (refusal, consent, read, forgery, failure, tampering, restart)
}


def _grant_if_missing(cast: TourActors) -> Iterator[TourEvent]:
    if not cast.consents_for(VISITOR):
        granted = cast.client(PATIENT).consents.grant(to=VISITOR.key, purposes="TREAT", until=_CONSENT_LASTS)
        yield TourEvent("granted", granted.receipt.height)


def _ask(cast: TourActors) -> Iterator[TourEvent]:
    """Request the newest result, and yield what the ledger decides. People may have changed the patient's rules."""
    records = cast.client(PATIENT).records.of_patient()
    holder = cast.place(PATIENT.hospital).name
    results = (each for each in records if (each.category, each.custodian) == ("laboratory", holder) and each.servable)
    result = next(results, None)
    if result is None:
        raise ClusterError(f"{holder} has no laboratory result of the test patient any more")
    client = cast.client(VISITOR)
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
        yield TourEvent("permitted", reading.permitted.height)
        signing = {"signers": len(reading.served.validators), "hospitals": len(cast.cluster.places)}
        yield TourEvent("served", reading.served.height, {"hospital": holder, **signing})
        yield TourEvent("opened", facts={"content": _result_in(reading.content)})


def _result_in(content: bytes) -> str:
    """Return a measurement as text. People may have added any other record, which gets only its size."""
    try:
        result = json.loads(content)
        return "{} {value} {unit}".format(result["code"]["text"], **result["valueQuantity"])
    except (ValueError, KeyError, TypeError):
        return f"{len(content)} bytes"


def _signer(cast: TourActors, person: TourPersona) -> BenchSigner:
    file = cast.key_file(person)
    return BenchSigner(file.open_secrets(None)["signing"], file.public["signing"], cast.place(person.hospital).name)


def _spare_hospital(cast: TourActors) -> tuple[ClusterNode, int]:
    """Return the last hospital, and how many validators vote now.

    Raises:
        ClusterError: the network would stop without it.
    """
    quorum = cast.node(cast.place(0)).get("/v1/status", Status).quorum
    running = sum(place.pid is not None for place in cast.cluster.places)
    if min(quorum.have, running) <= quorum.need or cast.place(-1).pid is None:
        words = f"this network cannot spare {cast.place(-1).name} now: {quorum.need} other hospitals must run and vote"
        raise ClusterError(words, "testnet.no_spare")
    return cast.place(-1), quorum.have


def _await_return(cast: TourActors, place: ClusterNode, voting: int) -> int:
    """Wait until a node has caught up and votes again, and return its height."""

    def why_not_back(_: ClusterNode) -> str:
        have = cast.node(cast.place(0)).get("/v1/status", Status).quorum.have
        return why_not_ready(place) or ("" if have >= voting else "it does not vote yet")

    wait_for((place,), why_not_back, READY_TIMEOUT_S)
    return cast.catch_up(place)
