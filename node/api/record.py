"""The routes about registered records: lists, corrections, releases, copies and erasures. ``filing`` adds records."""

import logging
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from operator import itemgetter
from typing import Annotated, Any

import msgspec
import trio
from fastapi import APIRouter, Query, Request
from starlette.responses import Response

from node.api.people import links_of
from node.api.problems import ProblemError, hint_of, not_found
from node.api.replies import (
    MSGPACK,
    BeforeNumber,
    Limit,
    PatientDid,
    QueryDid,
    RecordId,
    ShortLimit,
    TypedId,
    body_of,
    made_by,
    person,
    reply,
    typed,
)
from node.api.rights import asker, is_patients, not_yours, seen_records
from node.api.services import Services, mark_own
from node.api.trail import named, take_turns
from node.contracts.entries import MEMBERS, PEOPLE, RECORDS, Patient, present_name
from node.contracts.people import LINKS_MAX
from node.custody.access import ReleaseError
from node.custody.copies import CopyError
from node.custody.custodian import FOUND_MAX, SearchRequest
from node.custody.encryption import Words, find_words
from node.custody.threads import in_thread
from node.fhir.search import FILED_BY
from node.keys.did import parse_did
from node.views.record import list_corrections, list_erasures, show_correction, show_erasure, show_record
from node.views.rendering import LIST_LENGTH_MAX, PAGE_LENGTH_MAX, Shown, chain
from node.views.trail import audit, show_removal
from storage.database import HistoryError
from storage.schema.codec import Bytes32, Bytes64
from storage.schema.record import forget_preimage
from storage.schema.signatures import SignatureError, verify_signature
from storage.schema.things import Thing
from storage.schema.transaction import decode_transaction

log = logging.getLogger("caretrace.custody")


# --- Lists of records, and releases -----------------------------------------------------------------------------------

RECORDS_MAX = 1 << 40
RecordsBefore = Annotated[str, Query(max_length=64 * (LINKS_MAX + 1), description="the next of the page before")]
Pass = Annotated[str, Query(alias="pass", max_length=512, description="shows that the patient or a delegate asks")]
_decode_release = msgspec.msgpack.Decoder(tuple[Bytes32, Bytes64]).decode


class Records:
    """The routes that show what the ledger knows of records, and by which a clinician releases one to its patient."""

    def __init__(self, services: Services) -> None:
        """Use a node's parts."""
        self._services = services
        self._ledger = services.ledger
        self.router = APIRouter()
        add = self.router.add_api_route
        add("/v1/records", self.records, methods=["GET"], tags=["ledger"])
        add("/v1/records/{record}", self.record, methods=["GET"], tags=["ledger"])
        body = body_of(MSGPACK)
        add("/v1/records/{record}/release", self.release, methods=["POST"], tags=["records"], openapi_extra=body)

    async def records(
        self,
        request: Request,
        patient: PatientDid,
        linked: bool = False,
        before: RecordsBefore = "",
        limit: Limit = LIST_LENGTH_MAX,
        overview: Annotated[str, Query(max_length=64, description="counts, summary, or a category")] = "",
        signed_pass: Pass = "",
    ) -> Response:
        """A patient's records, the newest first, a page at a time.

        ``linked``: also those of other DIDs that the patient told this member of, at most ``limit`` for each DID.
        ``overview``: count all records by category instead, and name only those of a category or of the summary.
        """
        did = person(patient, "patient")
        others = [link.other for link in links_of(self._services, did) if link.other] if linked else []
        patients = list(dict.fromkeys([did, *others]))
        found = await _page_of_records(request, self._services, patients, before, RECORDS_MAX if overview else limit)
        await mark_own(self._services, found["records"])
        is_own = is_patients(request, did)
        if not is_own and not self._has_pass(request, did, signed_pass):
            # Attack: notes at the same time in two trails show that both belong to one person. So only one is made.
            await self._services.listings.note(did, asker(request))
        if not overview:
            return reply(found)
        reader = None if is_own else asker(request)
        return reply(await _show_overview(self._services, did, reader, found["records"], overview))

    def _has_pass(self, request: Request, patient: bytes, signed_pass: str) -> bool:
        """Tell whether the patient or a delegate asks on the node's socket, where requests have no signature."""
        logs, member = self._services.patient_logs, self._services.custodian.member
        return bool(signed_pass) and asker(request) is None and logs.patient_of(signed_pass, member) == patient

    async def record(self, request: Request, record: TypedId) -> Response:
        """The ledger's data about a record; practitioners only get it if this member would let them read the record."""
        raw = typed(Thing.RECORD, record, "record")
        shown = show_record(self._ledger.state, raw)
        if shown is None:
            raise not_found("record", "record.not_found")
        if not await seen_records(request, person(shown["patient"], "patient"), self._services)(raw):
            raise not_yours()
        await mark_own(self._services, [shown])
        return reply(shown | {"transaction": await made_by(self._services, raw, shown["height"])})

    async def release(self, record: RecordId, request: Request) -> Response:
        """Let a patient read a waiting record. The body is a MessagePack array with a clinician's key and signature."""
        try:
            signing_key, signature = _decode_release(await request.body())
        except msgspec.DecodeError as error:
            raise ProblemError(400, "bytes.malformed", str(error), hint=hint_of("bytes.malformed")) from None
        try:
            await self._services.waiting.release(typed(Thing.RECORD, record, "record"), signing_key, signature)
        except ReleaseError as error:
            status = {"release.not_waiting": 404, "tx.not_committed": 504}.get(error.code, 403)
            raise ProblemError(status, error.code, str(error), hint=hint_of(error.code)) from None
        return reply({"record": record, "released": True})


async def _page_of_records(
    request: Request, services: Services, patients: Sequence[bytes], before: str, limit: int
) -> dict[str, Any]:
    """Return a page of the records of one patient, who may have several DIDs: at most ``limit`` of each, newest first.

    ``next`` names the last returned record of each DID, separated by commas. It is None after the last page.

    Raises:
        ProblemError: ``before`` names a record that is not in these lists.
    """
    state, shown, goes_on = services.ledger.state, [], False
    is_seen = seen_records(request, patients[0], services)
    last: dict[bytes, bytes] = {}
    for text in before.split(",") if before else ():
        raw = typed(Thing.RECORD, text, "before")
        entry = RECORDS.get(state, raw)
        if entry is None or entry.patient not in patients or not await is_seen(raw):
            raise not_found("record", "record.not_found")
        last[entry.patient] = raw
    for patient in patients:
        person, told = PEOPLE.get(state, patient), 0
        newest = person.newest_record if isinstance(person, Patient) else None
        for record, _ in chain(newest, partial(RECORDS.get, state), RECORDS_MAX, last.get(patient)):
            # Checking many consents takes time, and consensus runs in the same loop.
            await trio.lowlevel.checkpoint()
            if not await is_seen(record):
                continue
            # Attack: "next" reveals to a practitioner that there are more records, which they may not know of.
            if told == limit:
                goes_on = True
                break
            shown.append(show_record(state, record, is_in_list=True) or {})
            last[patient], told = record, told + 1
    if len(patients) > 1:
        shown.sort(key=itemgetter("height"), reverse=True)
    return {
        "records": shown,
        "next": ",".join(Thing.RECORD.id(record) for record in last.values()) if goes_on else None,
    }


# --- Overviews --------------------------------------------------------------------------------------------------------

SUMMARY_COUNTS = {"allergy": 1000, "medication": 256, "condition": 256, "laboratory": 128, "vital-signs": 32}
SUMMARY_COUNTS |= {"imaging": 8, "procedure": 64, "device": 32, "immunization": 32, "note": 24, "document": 16}
"""How many records of each category a summary opens at most. Every record that is opened is a line in the trail."""
_SORTED_TYPES = {"medication": "MedicationRequest", "laboratory": "Observation", "vital-signs": "Observation"}
"""The type of record in each category that custodians can sort by date."""
_UNDATED = 10_000


async def _show_overview(
    services: Services, patient: bytes, reader: bytes | None, records: Sequence[Shown], listed: str
) -> Shown:
    """Count a patient's current records by category. They are given as in a list, the newest first.

    ``listed`` is a category or ``summary``. These ``records`` are named, with only what a reader needs to open them.
    The ledger knows only their years. For a practitioner, the ``reader``, the custodians sort them by date.
    """
    kinds = defaultdict[str, list[Shown]](list)
    for each in records:
        if each["newest"] == each["record"] and each["servable"]:
            kinds[each["category"]].append(each)
    async with trio.open_nursery() as nursery:
        for kind, same in kinds.items():
            same.sort(key=lambda each: -_year(each))
            if reader and kind in _SORTED_TYPES and listed in ("summary", kind) and len(same) > SUMMARY_COUNTS[kind]:
                nursery.start_soon(_sort_by_date, services, patient, reader, kind, same)
    summary = [each for kind, most in SUMMARY_COUNTS.items() for each in kinds.get(kind, [])[:most]]
    return {
        "kinds": [
            {"category": kind, "count": len(same), "waiting": sum(bool(each["waits_until"]) for each in same)}
            for kind, same in kinds.items()
        ],
        "custodians": sorted({each["present_custodian"] for each in records}),
        "has_copies": any({*each["holders"]} - {each["present_custodian"]} for each in records if not each["erasure"]),
        "in_summary": len(summary),
        "records": [
            {name: each[name] for name in ("record", "custodian", "category", "waits_until")}
            | {"earlier": each["versions"][:-1]}
            for each in (summary if listed == "summary" else kinds.get(listed, []))
        ],
    }


def _year(record: Shown) -> int:
    """Return a record's last year. One without a year may be the newest."""
    return int((record["years"] or [None])[-1] or record["year"] or _UNDATED)


async def _sort_by_date(services: Services, patient: bytes, reader: bytes, category: str, same: list[Shown]) -> None:
    """Sort a category's records, which are in order by year, so that a summary gets the newest."""
    kind, most = _SORTED_TYPES[category], SUMMARY_COUNTS[category]
    since = _year(same[most - 1])
    request = SearchRequest(
        patient=patient,
        reader=reader,
        height=services.ledger.head.header.height,
        kind=kind,
        category=category,
        records=(),
        dates=() if since == _UNDATED else ((FILED_BY[kind], f"ge{since:04}"),),
        order=f"-{FILED_BY[kind]}",
        after=None,
        limit=FOUND_MAX,
    )
    found = (await services.catalogue.select(request)).found
    places = {Thing.RECORD.id(each.record): place for place, each in enumerate(found)}
    dated = sorted((each for each in same if each["record"] in places), key=lambda each: places[each["record"]])
    # The last quarter is left for records that no custodian has sorted, such as a laboratory's reports.
    first = {each["record"] for each in dated[: most - most // 4]}
    same.sort(key=lambda each: (each["record"] not in first, -_year(each), places.get(each["record"], -1)))


# --- Corrections ------------------------------------------------------------------------------------------------------

Open = Annotated[bool, Query(alias="open", description="only those without an answer")]


class Corrections:
    """The routes about corrections that patients ask for, and the hospitals' answers. They only read."""

    def __init__(self, services: Services) -> None:
        """Use a node's parts."""
        self._ledger = services.ledger
        self._custodian = services.custodian
        self.router = APIRouter(tags=["records"])
        self.router.add_api_route("/v1/corrections", self.corrections, methods=["GET"])
        self.router.add_api_route("/v1/records/{record}/correction", self.correction, methods=["GET"])

    async def corrections(
        self,
        patient: QueryDid = "",
        is_open: Open = False,
        before: BeforeNumber | None = None,
        limit: ShortLimit = PAGE_LENGTH_MAX,
    ) -> Response:
        """The corrections that a patient has asked for, the newest first, a page at a time.

        Without a patient: the requests to this node's member.
        """
        state = self._ledger.state
        subject = person(patient, "patient") if patient else self._organisation(self._custodian.member)
        listed, following = list_corrections(state, subject, before=before, limit=limit, is_open=is_open)
        return reply({"corrections": [each | self._reasons(each) for each in listed], "next": following})

    async def correction(self, record: RecordId) -> Response:
        """What a patient wants corrected in a record, and what the hospital has answered."""
        shown = show_correction(self._ledger.state, typed(Thing.RECORD, record, "record"))
        if shown is None:
            raise not_found("request for a correction", "correction.not_found")
        return reply(shown | self._reasons(shown))

    def _organisation(self, member: str) -> bytes:
        entry = MEMBERS.get(self._ledger.state, member)
        assert entry is not None, "a custodian is a member, or was one"
        return entry.organisation_key

    def _reasons(self, shown: dict[str, Any]) -> dict[str, str | None]:
        """Open the reasons that were sealed to this node's member; None if there are none, or their blocks are gone."""
        patient = parse_did(shown["patient"])
        asked = self._opened(shown["transaction"], patient, parse_did(shown["requested_by"]))
        answered = self._opened(shown["refusal"], patient, self._organisation(shown["custodian"]))
        return {"reason": asked, "refusal_reason": answered}

    def _opened(self, transaction: str | None, patient: bytes, speaker: bytes) -> str | None:
        if transaction is None:
            return None
        try:
            place = self._ledger.locate(bytes.fromhex(transaction))
        except HistoryError:
            return None  # Its block is not stored here. The request stands in the state.
        assert place is not None, "whatever stands in state came by a transaction"
        height, index = place
        sealed = decode_transaction(self._ledger.block(height).envelopes[index]).arguments.words
        return find_words(self._custodian.encryption_secrets, sealed, Words(self._custodian.chain_id, patient, speaker))


# --- Copies and erasures ----------------------------------------------------------------------------------------------

ERASURES_PER_PAGE_MAX = 100

Anew = Annotated[bool, Query(description="fetch it again, to replace a damaged copy")]
From = Annotated[int, Query(alias="from", ge=0, le=1 << 62, description="the next of the page before")]
_decode_signature = msgspec.msgpack.Decoder(Bytes64).decode


class Holders:
    """The routes about copies and erasure."""

    def __init__(self, services: Services) -> None:
        """Use a node's parts."""
        self._services = services
        self._ledger = services.ledger
        self._member = services.custodian.member
        self._copies = services.copies
        self.router = APIRouter(tags=["records"])
        self.router.add_api_route("/v1/erasures", self.erasures, methods=["GET"])
        self.router.add_api_route("/v1/records/{record}/copy", self.copy, methods=["POST"])
        self.router.add_api_route("/v1/records/{record}/erasure", self.erasure, methods=["GET"])
        self.router.add_api_route(
            "/v1/records/{record}/forget", self.forget, methods=["POST"], openapi_extra=body_of(MSGPACK)
        )

    async def forget(self, record: RecordId, request: Request) -> Response:
        """Remove the digests by which this member recognises an erased version. An import can then add it again.

        The body is the patient's signature, as MessagePack bytes.
        """
        raw, known = typed(Thing.RECORD, record, "record"), self._services.known
        entry = RECORDS.get(self._ledger.state, raw)
        patient = PEOPLE.get(self._ledger.state, entry.patient) if entry else None
        if entry is None or patient is None:
            raise not_found("record", "record.not_found")
        try:
            signature = _decode_signature(await request.body())
            verify_signature(patient.signing_key, forget_preimage(self._services.custodian.chain_id, raw), signature)
        except (msgspec.DecodeError, SignatureError):
            raise ProblemError(403, "http.not_yours", "the patient has not signed this request") from None
        if (custodian := present_name(entry.custodian, self._ledger.state)) != self._member:
            detail = f"only {custodian} has digests of this record; send the request to its node"
            raise ProblemError(409, "access.not_custodian", detail)
        if not known.is_erased(raw):
            raise ProblemError(409, "record.not_erased", "the patient has not asked for the erasure of this record")
        async with self._services.turns.wait(entry.patient):
            await in_thread(known.forget, raw, entry.patient)
        log.info("the facts of record %s are forgotten, as its patient wants", raw.hex())
        return reply({"record": record, "forgotten": True})

    async def copy(self, record: RecordId, anew: Anew = False) -> Response:
        """Continue to fetch a copy for this node's member. With ``anew``, replace a damaged copy.

        The answer comes after a moment, with the number of ``fetched`` ``bytes``. Repeat the request until all are
        fetched.
        """
        try:
            size_bytes, come_bytes = await self._copies.fetch(typed(Thing.RECORD, record, "record"), anew=anew)
        except CopyError as error:
            status = 503 if error.code == "custodian.unreachable" else 403
            raise ProblemError(status, error.code, str(error), hint=hint_of(error.code)) from None
        return reply({"record": record, "member": self._member, "bytes": size_bytes, "fetched": come_bytes})

    async def erasures(self, first: From = 0) -> Response:
        """The records that this node's member still has to erase.

        It includes those that a law makes it keep for a time.
        """
        found = list_erasures(self._ledger.state, self._member, first, ERASURES_PER_PAGE_MAX)
        following = first + ERASURES_PER_PAGE_MAX if len(found) == ERASURES_PER_PAGE_MAX else None
        return reply({"erasures": found, "next": following, "height": self._ledger.head.header.height})

    async def erasure(self, record: RecordId) -> Response:
        """Each holder's answer to an erasure, the missing answers, and the people who had read the record."""
        raw = typed(Thing.RECORD, record, "record")
        shown = show_erasure(self._ledger.state, raw)
        if shown is None:
            raise not_found("record", "record.not_found")
        height, readers = self._ledger.head.header.height, []
        for holder in shown["holders"]:
            is_gone = holder["member"] in shown["never_answered"]
            holder["removed"] = show_removal(self._ledger, holder["member"], height) if is_gone else None
        for number, line in enumerate(audit(self._ledger, raw, height)):
            await take_turns(number)
            if line["action"] == "read" and line["served"]:
                readers.append(_show_reader(named(self._services, line)))
        return reply(shown | {"readers": readers, "height": height})


def _show_reader(line: dict[str, Any]) -> dict[str, Any]:
    return {
        "time": line["served_time"],
        "reader": line["actor"],
        "member": line["member"],
        "purpose": line["purpose"],
        "transaction": line["served_transaction"],
        "reader_name": line["actor_name"],
        "reader_role": line["actor_role"],
        "hospital": line["hospital"],
        "ask": line["ask"],
    }
