"""A login opens an emergency in one call, whenever the quorum ends, and also if it is the person's first."""

from unittest.mock import patch

import pytest
import trio

from caretrace.keys.did import encode_did, parse_did
from caretrace.protocol.consent import Exclude, Provision
from caretrace.protocol.emergency import ReviewCase
from caretrace.protocol.ids import IdKind
from caretrace.protocol.people import RevokePractitioner
from node.hospital.mail.mailer import _news_in
from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.records.release import outage
from node.hospital.records.release.outage import NO_OUTAGE
from node.hospital.sso import users
from node.hospital.sso.schemas import EMERGENCIES, ENROLMENT, PERMITS
from node.ledger.contracts.emergency import CASE_COUNTS, CASES
from node.ledger.contracts.outage import OUTAGES
from node.ledger.execution.includable import select_transactions
from node.ledger.views.emergency import count_due_reviews
from node.ledger.views.trail import audit_trail
from tests.support.api_server import operating, services_of
from tests.support.fixtures.token_socket_fixtures import PAT, PIA, Hospital, permits_for, read
from tests.support.patience import PATIENCE_S
from tests.support.small_ledger import service
from tests.support.story import DAY_S

pytestmark = pytest.mark.slow


@pytest.fixture
def protocol_version():
    return 9


class Ward(Hospital):
    def cut_off(self) -> None:
        self.chain.is_in_outage = self.chain.is_holding = True

    async def reconnect(self) -> None:
        self.chain.is_in_outage = self.chain.is_holding = False
        self.chain.order_held()
        for node in (self.south, self.north) * 2:
            await node.outage_log.enrolments.step()
            await node.outage_log.step()

    async def open(self, client, patient=PIA, **claims):
        said = {"patient": encode_did(patient.key), "reason": "OVRER", "words": "found unconscious"}
        return await client.post(EMERGENCIES, json=said, headers=self.as_("ito", **claims))

    async def gets(self, client, record, **claims) -> bool:
        return bool((await read(client, self.as_("ito", **claims), record)).read)

    async def enrol(self, client, **claims) -> bytes:
        return parse_did((await client.post(ENROLMENT, headers=self.as_("ito", **claims))).json()["did"])

    def trail(self, patient=PIA) -> list[tuple[str, str]]:
        lines = audit_trail(self.chain.kept, patient.key, self.chain.kept.head.height)
        return [(each.action, each.outcome) for each in lines if each.action in ("emergency", "read")]

    async def listed_at_north(self, path: str, **query) -> dict:
        async with operating(services_of(self.north, self.chain), self.folder / "north.sock") as client:
            return (await client.get(path, params=query)).json()


@pytest.fixture
def ward(chain, north, south, provider, tmp_path):
    return Ward(chain, north, south, provider, tmp_path)


def case_of(opened) -> bytes:
    assert opened.status_code in (200, 201), opened.text
    return IdKind.CASE.parse(opened.json()["case"])


# --- The first login --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("enrolment", ["none", "expired"])
async def test_a_login_without_an_enrolment_reads_in_an_outage_and_is_reported(ward, monkeypatch, enrolment):
    (record,) = await ward.records()
    async with ward.client() as client:
        if enrolment == "expired":
            with monkeypatch.context() as short:
                short.setattr(users, "ENROLLED_S", 2)
                short.setattr(users, "RENEWED_S", 0)
                await ward.enrol(client)
            ward.chain.wait(5)
        ward.cut_off()

        case = case_of(await ward.open(client))
        assert await ward.gets(client, record)
        await ward.reconnect()

    assert ward.trail() == [("emergency", "ok"), ("read", "ok")]
    assert not OUTAGES.get(ward.chain.kept.state, case).would_refuse
    assert not any(node.outage_log.enrolments.is_needed for node in (ward.north, ward.south))


async def test_the_staff_pages_have_what_they_need_for_a_first_login_in_an_outage(ward):
    (record,) = await ward.records()
    async with ward.client() as client:
        ward.cut_off()
        did = encode_did(await ward.enrol(client))
        case_of(await ward.open(client))
        paths = (f"practitioners/{did}/patients", f"cases?practitioner={did}", f"records?patient={encode_did(PIA.key)}")

        answers = [await client.get(f"/v1/{path}", headers=ward.as_("ito")) for path in paths]

    assert [each.status_code for each in answers] == [200] * 3, [each.text for each in answers]
    assert record in answers[-1].text


async def test_a_block_follows_a_physician_to_the_account_that_he_first_uses_in_an_outage(ward):
    (of_pia,), (of_pat,) = await ward.records(), await ward.records(1, PAT)
    async with ward.client() as client:
        blocking = Exclude(Provision(effect="deny", practitioners=(await ward.enrol(client),)), True)
        ward.chain.do("consent.exclude", blocking, [PIA])
        ward.cut_off()
        for patient in (PIA, PAT):
            case_of(await ward.open(client, patient, sub="again"))

        assert [await ward.gets(client, each, sub="again") for each in (of_pia, of_pat)] == [False, True]
        await ward.reconnect()
        assert [await ward.gets(client, each, sub="again") for each in (of_pia, of_pat)] == [False, True]

    assert ward.trail() == [("emergency", "ok"), ("read", "refused")]


@pytest.mark.parametrize("claims", [{}, {"sub": "again"}], ids=["the same account", "a new account"])
async def test_a_revoked_physician_stays_out(ward, claims):
    async with ward.client() as client:
        revoking = RevokePractitioner(await ward.enrol(client))
        ward.chain.do("identity.revoke_practitioner", revoking, [service("south")], "south")
        ward.cut_off()

        refused = await ward.open(client, **claims)

    assert (refused.status_code, refused.json()["code"]) == (403, "identity.revoked")


async def test_a_revocation_in_the_outage_of_a_first_login_holds_afterwards(ward):
    async with ward.client() as client:
        ward.cut_off()
        revoking = RevokePractitioner(await ward.enrol(client))
        await ward.south.context.send(revoking, ward.chain.time_s + 60)
        chain = ward.chain
        first_block = select_transactions(chain.held, chain.kept, chain.genesis, chain.time_ms)
        chain.held = [*first_block.left]
        chain.order(*first_block.included)
        await ward.reconnect()

        refused = await ward.open(client)

    assert (refused.status_code, refused.json().get("code")) == (403, "identity.revoked")


async def test_a_late_enrolment_outlasts_a_restart_and_an_outage_of_days(ward):
    (record,) = await ward.records()
    async with ward.client() as client:
        ward.cut_off()
        case_of(await ward.open(client))
        assert await ward.gets(client, record)
    ward.chain.wait(3 * DAY_S)
    ward.chain.held.clear()  # What was pending has expired.
    ward.south, ward.north = ward.south.restarted(), ward.north.restarted()

    async with ward.client():
        await ward.reconnect()

    assert ward.trail() == [("emergency", "ok"), ("read", "ok")]


@pytest.mark.parametrize("is_first_login", [False, True])
async def test_a_read_has_a_trace_although_the_readers_hospital_stays_down(ward, is_first_login):
    (record,) = await ward.records()
    async with ward.client() as client:
        if not is_first_login:
            await ward.enrol(client)
        ward.cut_off()
        case_of(await ward.open(client))
        assert await ward.gets(client, record)
    ward.chain.wait(DAY_S)
    ward.chain.held.clear()  # What was pending has expired.
    ward.north = ward.north.restarted()

    async with ward.client():
        ward.chain.is_in_outage = ward.chain.is_holding = False
        for _ in range(3):
            await ward.north.outage_log.enrolments.step()
            with patch.object(outage, "COPY_WAIT_S", 0):
                await ward.north.outage_log.step()
        listed = await ward.listed_at_north("/v1/looks", patient=encode_did(PIA.key))

    logged = [(each["actor_member"], each["what"]) for each in listed["looks"] if each["origin"] == "ehr"]
    assert ward.trail() == [("emergency", "ok"), ("read", "ok")] * (not is_first_login)
    assert logged == [("south", "records, in an emergency during an outage")] * is_first_login


# --- The quorum ends during the opening -------------------------------------------------------------------------------


async def open_twins(ward, monkeypatch) -> tuple[bytes, bytes]:
    """Return the late case and the ordinary one. The late one has a read."""
    (record,) = await ward.records()
    async with ward.client() as client:
        await ward.enrol(client)
        ward.chain.is_holding = True
        with monkeypatch.context() as patch:
            for node in (ward.south, ward.north):
                patch.setattr(node.context.quorum, "is_in_outage", lambda: bool(ward.chain.held))
            late = case_of(await ward.open(client))
            assert await ward.gets(client, record)
        await ward.reconnect()
    assert CASE_COUNTS.get(ward.chain.kept.state, PIA.key) == 2
    return late, ward.south.emergency_opener.case_to_cite(late)


def review(ward, case: bytes, verdict: str) -> None:
    assert ward.chain.do("access.review", ReviewCase(case, verdict), [service("north")], "north").code == "ok"


async def test_twins_are_one_emergency_with_one_mail_one_review_and_one_notice(ward, monkeypatch):
    late, ordinary = await open_twins(ward, monkeypatch)
    ledger = ward.chain.kept
    (listed,) = (await ward.listed_at_north("/v1/cases", open="true"))["cases"]
    assert (listed["case"], listed["twin"]) == (IdKind.CASE.id(ordinary), IdKind.CASE.id(late))
    assert count_due_reviews(ledger, "north") == 1
    assert [news.kind for *_, news in _news_in(ledger, range(1, ledger.head.height + 1))].count("emergency") == 1

    for verdict in ("justified", "unjustified"):
        review(ward, ordinary, verdict)
        await ward.north.twin_reviews.step()
        assert CASES.get(ledger.state, late).verdict == verdict
    await ward.north.messaging.verdict_notices.step()

    lines = (await ward.listed_at_north("/v1/accesses", patient=encode_did(PIA.key), also="emergency"))["accesses"]
    assert [each["action"] for each in lines] == ["emergency", "read", "review", "review"]
    assert {each["case"] for each in lines} == {listed["case"]}
    assert [each.kind for each in await ward.north.messaging.store.of(PIA.key)] == ["unjustified"]


async def test_a_restarted_reviewer_gives_the_missing_verdict(ward, monkeypatch):
    late, ordinary = await open_twins(ward, monkeypatch)
    review(ward, ordinary, "justified")

    await ward.north.restarted().twin_reviews.step()

    assert CASES.get(ward.chain.kept.state, late).verdict == "justified"


async def test_an_ordinary_read_that_loses_its_quorum_is_repeated_by_a_request(ward, monkeypatch):
    (record,) = await ward.records()
    async with ward.client() as client:
        case_of(await ward.open(client))
        ward.chain.is_holding = True
        for node in (ward.south, ward.north):
            monkeypatch.setattr(node.context.quorum, "is_in_outage", lambda: bool(ward.chain.held))

        assert await ward.gets(client, record)

    assert ward.north.outage_log.owed.keys() == ward.south.outage_log.owed.keys() != set()


async def test_a_request_for_permits_in_an_outage_waits_for_no_holder(ward, monkeypatch):
    (record,) = await ward.records()
    async with ward.client() as client:
        case_of(await ward.open(client))
        ward.cut_off()
        monkeypatch.setattr(users, "PATIENCE_S", 0.1)

        with trio.fail_after(PATIENCE_S):
            answer = await client.post(PERMITS, json={"records": [record]}, headers=ward.as_("ito"))

    assert answer.status_code == 504, answer.text


# --- The quorum has returned ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("reason", ["a holder that has not admitted it", "a permit"])
async def test_the_node_opens_the_ordinary_emergency_if_requests_do_not_serve(ward, monkeypatch, reason):
    async def refuse() -> bool:
        raise ReleaseRefusedError(NO_OUTAGE, "this node does not serve without a quorum now")

    (record,) = await ward.records()
    async with ward.client() as client:
        ward.cut_off()
        case_of(await ward.open(client))
        await ward.reconnect()

        if reason == "a permit":
            assert (await permits_for(client, ward.as_("ito"), record)).permits
        else:
            monkeypatch.setattr(ward.north.outage_log, "require_ready", refuse)
            assert await ward.gets(client, record)

    assert len((await ward.listed_at_north("/v1/cases"))["cases"]) == 1
