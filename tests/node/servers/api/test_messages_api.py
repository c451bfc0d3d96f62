"""Requests reach a hospital and get its answer, and notices reach patients. Nobody else reads or forges either."""

import json
import secrets
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, closing
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
import trio

from caretrace.keys.did import encode_did, parse_did
from caretrace.keys.encryption import Words, find_words, open_message, seal_message, seal_words
from caretrace.protocol.consent import Exclude
from caretrace.protocol.emergency import OpenEmergency, SealedWords
from caretrace.protocol.ids import IdKind
from caretrace.protocol.people import ChooseMember, Delegate
from caretrace.protocol.record import RefuseCorrection, RequestCorrection
from caretrace.protocol.signatures import sign
from caretrace.protocol.transaction import decode_transaction
from node.hospital.member.batching import run_both
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.messages import exchange
from node.hospital.messages.announcements import AnnouncementWorker
from node.hospital.messages.notices import build_notice
from node.hospital.messages.store import PrivateMessageDetails
from node.hospital.people.linked_charts import ChartLink
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.supply_chain.stock import SupplyChainError
from node.ledger.contracts.entries import MEMBERS
from node.ledger.views.record import show_newest_correction_request
from tests.support.api_server import operating, services_of
from tests.support.break_glass_ledger import JUSTIFICATION
from tests.support.fixtures.guardian_limits_fixtures import DAD, Family
from tests.support.fixtures.mailer_fixtures import HERS
from tests.support.fixtures.mailer_fixtures import Town as MailTown
from tests.support.fixtures.unclaimed_charts_api_fixtures import PIA
from tests.support.hospitals import content_of
from tests.support.live_node import sealing_secret
from tests.support.product_ledger import GTIN, LOT
from tests.support.provisions import provision
from tests.support.signing_clients import By, letting_people_in
from tests.support.small_ledger import Actor, service
from tests.support.trading_members import Traders, packs

DORA = Actor("dora")
SAID = "Ich kenne diese Pflegerin.\nSie ist meine Nachbarin."
HERSELF = encode_did(PIA.key)


class Office(Family):
    """Pia is a patient of north. The requests are written as docs/spec/messages.md says."""

    async def connect(self, closing: AsyncExitStack) -> None:
        self.people = {}
        self.officers = {}
        for name, node in self.nodes.items():
            services = services_of(node, self.chain)
            self.people[name] = await closing.enter_async_context(letting_people_in(services, node.folder / "p.sock"))
            self.officers[name] = await closing.enter_async_context(operating(services, node.folder / "o.sock"))
        self.chain_id = self.chain.genesis.chain_id

    def request(self, kind: str = "complaint", who: Actor = PIA, to: str = "south", **other: Any) -> dict[str, Any]:
        body = {"hospital": to, "patient": HERSELF, "id": secrets.token_hex(16), "kind": kind, "record": ""}
        body |= {"until_s": self.chain.time_s + 3600} | other
        subject = self.chain_id + parse_did(body["patient"]) + who.key + bytes.fromhex(body["id"])
        details = body.pop("details", json.dumps({"words": SAID, "answer": "forged"}).encode())
        sealed = seal_message(self.nodes[to].custodian.encryption_key, details, subject)
        said = ("CARETRACE/request/1", self.chain_id.hex(), to, body["patient"], body["id"], kind)
        said += (body["record"] or "-", sha256(sealed).hexdigest(), str(body["until_s"]))
        signature = sign(who.seed, " ".join(said).encode())
        return body | {"sealed": b64encode(sealed).decode(), "signature": b64encode(signature).decode()}

    async def send(self, body: dict[str, Any], who: Actor = PIA, at: str = "north") -> str:
        """Return the code of the refusal, or nothing."""
        return (await self.people[at].post("/v1/messages", json=body, auth=By(who))).json().get("code", "")

    async def page(self, who: Actor = PIA, at: str = "north", pass_for: str = "", **more: Any) -> Any:
        until_s = self.chain.time_s + 3600
        signature = sign(
            who.seed, f"CARETRACE/message-pass/1 {self.chain_id.hex()} {pass_for or at} {until_s}".encode()
        )
        body = {"until_s": until_s, "signature": b64encode(signature).decode()} | more
        answer = await self.people[at].post("/v1/messages/list", json=body, auth=By(who))
        assert "Nachbarin" not in answer.text
        return answer.json()

    async def messages(self, who: Actor = PIA, at: str = "north", **more: Any) -> list[dict[str, Any]]:
        def opened(each: dict[str, Any]) -> Any:
            subject = self.chain_id + parse_did(each["patient"]) + who.key + bytes.fromhex(each["id"])
            return json.loads(open_message([sealing_secret(who)], b64decode(each["sealed"]), subject))

        return [each | {"details": opened(each)} for each in (await self.page(who, at, **more))["messages"]]

    async def officer(self, name: str, at: str = "south", **asked: Any) -> Any:
        return (await self.officers[at].post(f"/v1/officer/{name}", json=asked | {"by": "Ruth"})).json()

    async def answer(self, body: dict[str, Any], outcome: str = "agreed", words: str = "Sorry.") -> Any:
        asked = {"patient": body["patient"], "id": body["id"], "outcome": outcome, "words": words}
        return await self.officer("answer", body["hospital"], **asked)

    async def announce(self) -> None:
        for node in [*self.nodes.values()]:
            await node.messaging.announcements.step()

    async def record(self) -> bytes:
        return (
            await self.north.uploads.upload(
                content_of(b"made up"), RecordMetadata(patient=PIA.key, categories=("note",))
            )
        ).record

    async def fact(self, category: str, resource: dict[str, Any], chart: Actor = PIA) -> bytes:
        about = RecordMetadata(patient=chart.key, categories=(category,))
        return (await self.north.uploads.upload(content_of(json.dumps(resource).encode()), about)).record

    async def prescribe(self, name: str, chart: Actor = PIA) -> bytes:
        resource = {"resourceType": "MedicationRequest", "medicationCodeableConcept": {"text": name}}
        return await self.fact("medication", resource, chart)

    async def recall(self, product: str, lot: str = LOT) -> None:
        details = PrivateMessageDetails(about=product, reference=lot)
        await self.north.messaging.store.add(PIA.key, build_notice("recall", details, 0, product))

    def hide(self, record: bytes, *, in_emergencies: bool = False) -> None:
        exclusion = Exclude(provision("deny", records=(record,)), in_emergencies, None)
        assert self.chain.do("consent.exclude", exclusion, [PIA]).code == "ok"

    async def recalls_for_dora(self) -> list[str]:
        answer = (await self.people["south"].get(f"/v1/patient-recalls?patient={HERSELF}", auth=By(DORA))).json()
        assert not answer["unanswered"]
        return [each["product"] for each in answer["recalls"]]


@pytest.fixture
async def office(tmp_path: Path) -> AsyncIterator[Office]:
    made = Office(tmp_path)
    async with AsyncExitStack() as closing:
        closing.callback(made.chain.close)
        await made.connect(closing)
        yield made


async def test_a_request_to_another_hospital_is_answered_there_and_its_words_reach_nobody_else(office: Office) -> None:
    body = office.request()
    assert [await office.send(body), await office.send(body)] == ["", ""]

    (received,) = (await office.officer("requests"))["requests"]
    assert (received["words"], received["answer"], received["patient"]["did"]) == (SAID, "", HERSELF)
    assert (await office.officers["south"].get("/v1/officer/inbox")).json()["requests"] == 1
    assert (await office.officer("requests", "north"))["total"] == 0
    (waiting,) = await office.messages()
    assert (waiting["outcome"], waiting["is_new"], waiting["due"]) == (None, False, received["due"])

    assert (await office.answer(body, words=" \n"))["code"] == "request.invalid"
    assert [(await office.answer(body))["answered_by"] for _ in range(2)] == ["Ruth", "Ruth"]
    assert (await office.answer(body, "declined"))["code"] == "message.ended"
    (answered,) = await office.messages()
    assert (answered["outcome"], answered["is_new"]) == ("agreed", True)
    assert answered["details"] == {"words": SAID, "answer": "Sorry."}
    assert [each["is_new"] for each in await office.messages(seen=[body["id"]])] == [False]
    assert (await office.officer("requests"))["total"] == 0


async def test_a_request_that_is_changed_old_or_about_another_file_is_refused(office: Office) -> None:
    office.chain.register(DORA)
    hers = IdKind.RECORD.id(await office.record())
    own = encode_did(DORA.key)

    assert {
        await office.send(office.request() | {"kind": "erasure"}),
        await office.send(office.request() | {"hospital": "north"}),
        await office.send(office.request(until_s=office.chain.time_s - 1)),
        await office.send(office.request(), DORA),
        await office.send(office.request(details=b"\xff no JSON")),
        await office.send(office.request(details=json.dumps({"words": "a" * 4001}).encode())),
    } == {"message.invalid"}
    assert await office.send(office.request(who=DORA), DORA) == "message.not_yours"
    assert await office.send(office.request("correction", DORA, patient=own, record=hers), DORA) == "message.not_yours"
    assert await office.send(office.request() | {"hospital": "nowhere"}) == "member.unknown"
    assert (await office.officer("requests"))["total"] == 0


async def test_a_hospital_limits_the_open_requests_of_one_sender(
    office: Office, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exchange, "OPEN_MAX", 1)

    assert [await office.send(office.request()) for _ in range(2)] == ["", "message.too_many"]


async def test_only_a_member_with_the_readers_pass_gets_messages(office: Office) -> None:
    await office.send(office.request())
    until_s = office.chain.time_s + 60
    signature = sign(PIA.seed, f"CARETRACE/message-pass/1 {office.chain_id.hex()} north {until_s}".encode())
    query = exchange.MessageQuery(PIA.key, until_s, signature, (PIA.key,), (), 0)

    assert await office.north.messaging.exchange.fetch("south", query)
    assert await office.south.messaging.exchange.fetch("north", query) is None
    assert (await office.page(pass_for="south"))["code"] == "message.invalid"


async def test_a_silent_hospital_is_named_and_takes_no_request(office: Office) -> None:
    await office.send(office.request())
    office.north.peers.nodes = {}

    assert (await office.page())["unanswered"] == ["south"]
    assert await office.send(office.request()) == "message.unavailable"


async def test_withdrawn_words_are_erased_and_cannot_be_sent_again(office: Office) -> None:
    body = office.request()
    await office.send(body)

    assert await office.send(office.request("withdrawal", id=body["id"])) == ""
    assert await office.send(body) == ""

    (erased,) = await office.messages()
    assert (erased["outcome"], erased["is_erased"], erased["details"]) == ("withdrawn", True, {})
    assert [each["words"] for each in (await office.officer("requests", patient=HERSELF))["requests"]] == [""]
    assert (await office.answer(body))["code"] == "message.ended"
    assert await office.send(office.request("withdrawal")) == "message.not_found"


async def test_a_forgotten_patient_has_no_messages(office: Office) -> None:
    await office.send(office.request())

    await office.south.patient_erasure.forget("names", PIA.key, [])

    assert await office.messages() == []
    assert (await office.officer("requests"))["total"] == 0


async def test_a_successor_has_the_requests_of_its_predecessor(office: Office) -> None:
    await office.send(office.request())

    for _ in range(2):
        await office.north.messaging.store.adopt(office.south.data_keys)

    assert [each["words"] for each in (await office.officer("requests", "north"))["requests"]] == [SAID]


@pytest.mark.parametrize("is_by_command", [True, False])
async def test_a_correction_on_the_ledger_is_one_request_and_is_refused_there(
    office: Office, is_by_command: bool
) -> None:
    record = await office.record()
    key = office.north.custodian.encryption_key
    if not is_by_command:
        await office.send(office.request("correction", to="north", record=IdKind.RECORD.id(record)))
    words = SealedWords(key, seal_words(key, "on the ledger", Words(office.chain_id, PIA.key, PIA.key)))
    assert office.chain.do("record.request_correction", RequestCorrection(record, (words,)), [PIA]).code == "ok"

    (received,) = (await office.officer("requests", "north"))["requests"]
    await office.answer({"hospital": "north", "patient": HERSELF, "id": received["id"]}, "declined", "It is right.")

    ledger = office.chain.kept
    assert received["words"] == ("on the ledger" if is_by_command else SAID)
    assert show_newest_correction_request(ledger.state, record).status == "refused"
    refusal = decode_transaction(ledger.block(ledger.head.height).envelopes[0]).arguments
    about = Words(office.chain_id, PIA.key, MEMBERS.get(ledger.state, "north").organisation_key)
    assert (find_words([sealing_secret(PIA)], refusal.words, about) == "It is right.") == is_by_command
    assert (await office.officer("requests", "north"))["total"] == 0


async def test_an_officer_who_agrees_while_another_declines_is_told_that_it_is_answered(
    office: Office, monkeypatch: pytest.MonkeyPatch
) -> None:
    record = await office.record()
    key = office.north.custodian.encryption_key
    body = office.request("correction", to="north", record=IdKind.RECORD.id(record))
    await office.send(body)
    words = SealedWords(key, seal_words(key, "on the ledger", Words(office.chain_id, PIA.key, PIA.key)))
    office.chain.do("record.request_correction", RequestCorrection(record, (words,)), [PIA])
    is_sending = trio.Event()
    has_agreed = trio.Event()
    send = MemberContext.send

    async def send_late(*arguments: Any) -> Any:
        is_sending.set()
        with trio.move_on_after(0.5):
            await has_agreed.wait()
        return await send(*arguments)

    async def agree() -> Any:
        await is_sending.wait()
        answer = await office.answer(body)
        has_agreed.set()
        return answer

    monkeypatch.setattr(MemberContext, "send", send_late)
    declined, agreed = await run_both(partial(office.answer, body, "declined"), agree)

    assert (declined.get("outcome"), agreed.get("code")) == ("declined", "message.ended")
    assert show_newest_correction_request(office.chain.kept.state, record).status == "refused"
    assert [each["outcome"] for each in await office.messages()] == ["declined"]


async def test_after_a_refusal_on_the_ledger_an_officer_agrees_only_to_a_later_request_or_a_made_correction(
    office: Office,
) -> None:
    record = await office.record()
    key = office.north.custodian.encryption_key
    first, second, later = (office.request("correction", to="north", record=IdKind.RECORD.id(record)) for _ in range(3))
    complaint = office.request(to="north", record=IdKind.RECORD.id(record))
    for body in (first, second, complaint):
        await office.send(body)
    words = (SealedWords(key, seal_words(key, "on the ledger", Words(office.chain_id, PIA.key, PIA.key))),)
    office.chain.do("record.request_correction", RequestCorrection(record, words), [PIA])
    assert office.chain.do("record.refuse_correction", RefuseCorrection(record, words), [service("north")]).code == "ok"
    office.chain.time_ms += 60_000
    await office.send(later)

    assert (await office.answer(first)).get("code") == "message.refused"
    assert (await office.answer(first, "declined"))["outcome"] == "declined"
    assert [(await office.answer(body))["outcome"] for body in (later, complaint)] == ["agreed", "agreed"]
    corrected = RecordMetadata(patient=PIA.key, categories=("note",), amends=record)
    await office.north.uploads.upload(content_of(b"corrected"), corrected)
    assert (await office.answer(second))["outcome"] == "agreed"


async def test_an_accepted_correction_stays_in_the_inbox_and_marks_its_record(office: Office) -> None:
    record = await office.record()
    key = office.north.custodian.encryption_key
    body = office.request("correction", to="north", record=IdKind.RECORD.id(record))
    await office.send(body)
    words = SealedWords(key, seal_words(key, "on the ledger", Words(office.chain_id, PIA.key, PIA.key)))
    office.chain.do("record.request_correction", RequestCorrection(record, (words,)), [PIA])
    await office.answer(body)

    listed = await office.people["north"].get(f"/v1/records?patient={HERSELF}&overview=note", auth=By(PIA))
    assert [each["dispute"] for each in listed.json()["records"]] == ["open"]
    assert [each["outcome"] for each in (await office.officer("requests", "north"))["requests"]] == ["agreed"]
    assert (await office.officers["north"].get("/v1/officer/inbox")).json()["requests"] == 1


async def test_a_withdrawn_correction_marks_its_record_at_no_hospital_until_it_is_requested_again(
    office: Office,
) -> None:
    async def disputes() -> list[str | None]:
        path = f"/v1/records?patient={HERSELF}&overview=note"
        answers = [await office.people[at].get(path, auth=By(who)) for at, who in (("north", PIA), ("south", DORA))]
        return [each.json()["records"][0].get("dispute") for each in answers]

    office.chain.enrol(DORA, "south")
    office.chain.grant(PIA, provision(practitioners=(DORA.key,), purposes=("TREAT",)))
    record = await office.record()
    key = office.north.custodian.encryption_key
    first, second = (office.request("correction", to="north", record=IdKind.RECORD.id(record)) for _ in range(2))
    await office.send(first)
    words = SealedWords(key, seal_words(key, "on the ledger", Words(office.chain_id, PIA.key, PIA.key)))
    office.chain.do("record.request_correction", RequestCorrection(record, (words,)), [PIA])

    await office.send(office.request("withdrawal", to="north", id=first["id"]))
    assert await disputes() == [None, None]
    await office.send(second)
    assert await disputes() == ["open", "open"]


async def test_an_exclusion_in_the_persons_other_chart_hides_a_recall(office: Office) -> None:
    other = Actor("other chart")
    path = f"/v1/patient-recalls?patient={HERSELF}"
    office.chain.register(other)
    office.chain.enrol(DORA, "south")
    office.chain.grant(PIA, provision(practitioners=(DORA.key,), purposes=("TREAT",)))
    await office.record()
    await office.north.messaging.store.add(PIA.key, build_notice("recall", PrivateMessageDetails(reference=LOT), 0))
    office.north.release_policies.relation_store.add_source(PIA.key, other.key)
    assert (await office.people["south"].get(path, auth=By(DORA))).json()["recalls"]

    office.chain.do("consent.exclude", Exclude(provision("deny", categories=("medication",)), False, None), [other])

    assert (await office.people["south"].get(path, auth=By(DORA))).json()["recalls"] == []


async def test_a_recall_that_no_record_names_needs_access_to_all_medicines(office: Office) -> None:
    async def lots() -> Any:
        answer = (await office.people["south"].get(f"/v1/patient-recalls?patient={HERSELF}", auth=By(DORA))).json()
        return answer.get("code") or [*answer["unanswered"], *(each["lot"] for each in answer["recalls"])]

    office.chain.enrol(DORA, "south")
    await office.record()
    await office.north.messaging.store.add(PIA.key, build_notice("recall", PrivateMessageDetails(reference=LOT), 0))

    assert await lots() == "http.not_yours"
    office.chain.grant(PIA, provision(practitioners=(DORA.key,), purposes=("TREAT",), categories=("note",)))
    assert await lots() == []
    office.chain.grant(PIA, provision(practitioners=(DORA.key,), purposes=("TREAT",)))
    assert await lots() == [LOT]
    office.chain.do("consent.exclude", Exclude(provision("deny", categories=("medication",)), False, None), [PIA])
    assert await lots() == []


@pytest.mark.parametrize("dispenser", ["north", "south"])
async def test_a_hospital_without_records_of_the_patient_tells_of_its_recall(office: Office, dispenser: str) -> None:
    office.chain.enrol(DORA, "south")
    notice = build_notice("recall", PrivateMessageDetails(about="Hip stem", reference=LOT), 0)
    await office.nodes[dispenser].messaging.store.add(PIA.key, notice)

    office.chain.grant(PIA, provision(practitioners=(DORA.key,), purposes=("TREAT",), categories=("note",)))
    assert await office.recalls_for_dora() == []
    office.chain.grant(PIA, provision(practitioners=(DORA.key,), purposes=("TREAT",)))
    assert await office.recalls_for_dora() == ["Hip stem"]
    office.chain.do("consent.exclude", Exclude(provision("deny", categories=("device",)), False, None), [PIA])
    assert await office.recalls_for_dora() == []


async def test_a_freeze_hides_the_recall_of_a_chart_without_records(office: Office) -> None:
    office.chain.enrol(DORA, "south")
    office.chain.grant(PIA, provision(practitioners=(DORA.key,), purposes=("TREAT",)))
    await office.recall("Hip stem")

    await office.north.chart_holds.freeze(PIA.key, ChangeAttribution(0, "desk", "claim in doubt"))

    assert await office.recalls_for_dora() == []


async def test_a_clinician_gets_the_recalls_of_just_the_products_that_she_may_read(office: Office) -> None:
    office.chain.enrol(DORA, "south")
    office.chain.grant(PIA, provision(practitioners=(DORA.key,), purposes=("TREAT",)))
    await office.prescribe("metformin 500 MG Oral Tablet")
    await office.fact("device", {"resourceType": "Device", "lotNumber": "H-2207"})
    sertraline = await office.prescribe("Sertraline")
    tenofovir = await office.prescribe("Tenofovir")
    await office.recall("Hip stem", "H2207")
    for product in ("Metformin tablets", "Sertraline", "Tenofovir"):
        await office.recall(product)

    office.hide(await office.fact("condition", {"resourceType": "Condition"}))
    assert await office.recalls_for_dora() == ["Hip stem", "Metformin tablets", "Sertraline", "Tenofovir"]

    office.hide(sertraline)
    office.hide(tenofovir, in_emergencies=True)
    await office.recall("Viread")  # A brand of tenofovir.
    assert await office.recalls_for_dora() == ["Hip stem", "Metformin tablets"]

    emergency = OpenEmergency(PIA.key, "OVRER", (), JUSTIFICATION)
    assert office.chain.do("access.emergency", emergency, [DORA], "south").code == "ok"
    assert await office.recalls_for_dora() == ["Hip stem", "Metformin tablets", "Sertraline"]

    await office.north.chart_holds.freeze(PIA.key, ChangeAttribution(1, "Ruth", "claimed by the wrong person"))
    assert await office.recalls_for_dora() == []


async def test_a_prescription_in_her_other_chart_opens_a_recall_once_it_is_shared(office: Office) -> None:
    other = Actor("other chart")
    consent = provision(practitioners=(DORA.key,), purposes=("TREAT",))
    office.chain.register(other)
    office.chain.enrol(DORA, "south")
    office.chain.grant(PIA, consent)
    match = ChartLink(chart=other.key, grade="match")
    office.north.release_policies.relation_store.change(PIA.key, lambda known: known.with_link(match, restricts=False))
    office.hide(await office.prescribe("Metformin"))
    await office.prescribe("Metformin 500 mg", other)
    await office.recall("Metformin")
    assert await office.recalls_for_dora() == []

    office.chain.grant(other, consent)

    assert await office.recalls_for_dora() == ["Metformin"]


@pytest.mark.parametrize(
    ("prescribed", "recalled", "is_told"),
    [
        ("metformin 1000 MG Oral Tablet", "METFORMIN HCl film-coated tablets, 500mg", True),
        ("Levothyroxin", "Levothyroxin 50 µg Tabletten", True),
        ("9521234000013", "GTIN 09521234000013", True),
        ("GTIN 09521234000020", "GTIN 09521234000013", False),
        ("Metformin", "Metformin 500 mg / sitagliptin 50 mg", False),
        ("Sodium chloride", "Sodium valproate", False),
        ("Calcium citrate", "Calcium acetate", False),
        ("Vitamin B6", "Vitamin B12", False),
        ("Metformin tablets", "Tablets", False),
    ],
)
async def test_a_consent_for_one_prescription_opens_no_recall_of_a_similar_name(
    office: Office, prescribed: str, recalled: str, is_told: bool
) -> None:
    office.chain.enrol(DORA, "south")
    record = await office.prescribe(prescribed)
    office.chain.grant(PIA, provision(practitioners=(DORA.key,), purposes=("TREAT",), records=(record,)))
    await office.recall(recalled)

    assert await office.recalls_for_dora() == ([recalled] if is_told else [])


@pytest.mark.parametrize(
    ("failing_service", "recalls", "unanswered"),
    [("", [(LOT, ["impurity"])], []), ("custody.recalls_with_reasons", [], ["north"])],
)
async def test_a_clinician_gets_a_recall_with_its_reason_or_learns_that_its_hospital_has_not_answered(
    office: Office, monkeypatch: pytest.MonkeyPatch, failing_service: str, recalls: list, unanswered: list[str]
) -> None:
    async def request(member: str, name: str, *rest, send=office.south.peers.request) -> bytes:
        if name == failing_service:
            raise PeerUnreachableError("the connection has ended")
        return await send(member, name, *rest)

    monkeypatch.setattr(office.south.peers, "request", request)
    office.chain.enrol(DORA, "south")
    office.chain.grant(PIA, provision(practitioners=(DORA.key,), purposes=("TREAT",)))
    await office.record()
    details = PrivateMessageDetails(reference=LOT, reasons=("impurity",))
    await office.north.messaging.store.add(PIA.key, build_notice("recall", details, 0))

    found = (await office.people["south"].get(f"/v1/patient-recalls?patient={HERSELF}", auth=By(DORA))).json()

    assert [(each["lot"], each["reasons"]) for each in found["recalls"]] == recalls
    assert found["unanswered"] == unanswered


async def test_a_delegate_sees_notices_and_own_requests_but_not_those_of_the_patient(office: Office) -> None:
    office.chain.register(DORA)
    assert (
        office.chain.do("identity.delegate", Delegate(DORA.key, ("read",), office.chain.time_s + 900), [PIA]).code
        == "ok"
    )
    hers = office.request()
    await office.send(hers)
    await office.send(office.request("erasure", DORA), DORA)
    assert (await office.officer("notice", patient=HERSELF, look_time="2026-03-01T02:47:00Z"))["readers"] == 2
    await office.announce()

    assert {each["kind"] for each in await office.messages(DORA)} == {"erasure", "unjustified"}
    assert {each["kind"] for each in await office.messages()} == {"complaint", "erasure", "unjustified"}
    assert await office.send(office.request("withdrawal", DORA, id=hers["id"]), DORA) == "message.not_found"
    office.chain.time_ms += 901_000
    assert await office.south.messaging.store.shown_to(DORA.key, PIA.key) == []


@pytest.mark.parametrize(("age", "kinds"), [(5, {"complaint", "recall"}), (16, {"complaint"})])
async def test_a_guardian_at_another_hospital_gets_answers_and_notices_unless_topics_are_closed(
    office: Office, age: int, kinds: set[str]
) -> None:
    await office.with_child(age)
    child = encode_did(office.child)
    body = office.request(who=DAD, to="north", patient=encode_did(office.child))
    await office.add({"resourceType": "Condition"})
    assert await office.send(body, DAD, "south") == ""
    await office.answer(body)
    await office.north.messaging.store.add(
        office.child, build_notice("recall", PrivateMessageDetails(about="The pill"), 1)
    )
    await office.announce()

    assert {each["kind"] for each in await office.messages(DAD, "south")} == kinds
    assert (await office.page(DAD, "south", patient=child))["withheld"] == ("recall" not in kinds)


async def test_a_frozen_file_shows_no_notice(office: Office) -> None:
    await office.north.chart_holds.freeze(PIA.key, ChangeAttribution(1, "Ruth", "claimed by the wrong person"))

    assert (await office.officer("notice", "north", patient=HERSELF, look_time="2026-03-01"))["readers"] == 0
    assert await office.messages() == []


async def test_a_notice_follows_a_patient_to_her_new_hospital(office: Office) -> None:
    await office.north.messaging.notify_of_possible_match(PIA.key, "east")
    await office.announce()

    assert office.chain.do("identity.choose_member", ChooseMember(None), [PIA, service("south")], "south").code == "ok"
    await office.announce()

    assert [(each["kind"], each["details"]) for each in await office.messages(at="south")] == [
        ("other-file", {"about": "east"})
    ]


async def test_three_unjustified_accesses_are_three_notices_and_one_announcement(office: Office, monkeypatch) -> None:
    announced_ms = set()
    record = AnnouncementWorker.record_announcement

    async def recording(worker, member, announcement):
        announced_ms.add(announcement.news_ms)
        await record(worker, member, announcement)

    monkeypatch.setattr(AnnouncementWorker, "record_announcement", recording)
    await office.officer("notice", patient=HERSELF, look_time="2026-03-01", more_times=["2026-03-02", "2026-03-03"])
    await office.announce()

    assert (len(await office.messages()), len(announced_ms)) == (3, 1)


async def test_a_notice_gives_one_mail_that_says_nothing_of_its_content(tmp_path: Path) -> None:
    town = MailTown(tmp_path)
    try:
        await town.subscribe()
        messages = town.node.messaging
        await messages.store.add(PIA.key, build_notice("recall", PrivateMessageDetails(about="Lithium"), town.time_ms))
        for _ in range(2):
            await messages.announcements.step()
            messages.announcements.on_connected("north")

        ((address, text),) = await town.sent()
    finally:
        town.smtp.stop()
        town.close()

    assert address == HERS
    assert "A hospital has sent a message about you" in text
    assert "https://north.example/#messages" in text
    assert "Lithium" not in text


def test_only_who_got_a_recalled_pack_is_told(tmp_path: Path) -> None:
    world = Traders(tmp_path)
    north = world.nodes["north"].messaging
    counter = world.houses["north"].dispensing

    async def story() -> list[list[Any]]:
        await world.commission(["1", "2"])
        for patient, pack in zip((PIA, DORA), packs(["1", "2"]), strict=True):
            world.chain.register(patient)
            await world.settled(counter.dispense(pack, patient.key))
        await north.recall_notices.step()
        await counter.recall(GTIN, LOT, packs(["1"]), 1)
        await north.recall_notices.step()
        told = [await north.store.of(each.key) for each in (PIA, DORA)]
        await counter.recall(GTIN, LOT, [], 2)
        await north.recall_notices.step()
        assert [each.details.level for each in await north.store.of(DORA.key)] == [2]
        return told

    try:
        (hers,), others = world.run(story)
    finally:
        world.close()

    assert (hers.kind, hers.details, others) == (
        "recall",
        PrivateMessageDetails(about=f"GTIN {GTIN}", reference=LOT),
        [],
    )


def test_a_recall_notice_has_the_stated_reason(tmp_path: Path) -> None:
    world = Traders(tmp_path)
    north = world.nodes["north"].messaging
    counter = world.houses["north"].dispensing

    async def story() -> list[tuple[str, ...]]:
        await world.commission(["1"])
        world.chain.register(PIA)
        await world.settled(counter.dispense(packs(["1"])[0], PIA.key))
        await counter.recall(GTIN, LOT, [], 2, "impurity")
        await north.recall_notices.step()
        return [each.details.reasons for each in await north.store.of(PIA.key)]

    with closing(world):
        assert world.run(story) == [("impurity",)]


def test_before_version_6_a_recall_with_a_reason_says_that_nothing_was_recalled(tmp_path: Path) -> None:
    world = Traders(tmp_path, version=5)

    with closing(world), pytest.RaisesGroup(pytest.RaisesExc(SupplyChainError, match="nothing was recalled")):
        world.run(lambda: world.houses["north"].dispensing.recall(GTIN, LOT, [], 2, "impurity"))
