"""A physician gets another account at the provider, and a patient's block follows him."""

import pytest
import trio

from caretrace.keys.did import encode_did, parse_did
from caretrace.protocol.consent import Exclude, Provision
from caretrace.protocol.members import Propose, Upgrade, VoteOn
from caretrace.protocol.people import FORMER_DIDS_MAX
from caretrace.protocol.transaction import derived_id
from node.hospital.people.login_accounts import ExpectedAccount, LoginAccount
from node.hospital.people.staff_links import StaffLinkError
from node.hospital.sso import recognition
from node.hospital.sso.schemas import EMERGENCIES, ENROLMENT
from node.hospital.vault.errors import VaultFullError
from node.ledger.contracts.former_dids import load_former_dids
from node.servers.api.routes import OFFICE_HEADER
from testnet.openid_provider import OFFICES, PAGES_CLIENT, OpenIdProvider
from tests.support.api_server import operating, services_of, until
from tests.support.fixtures.token_socket_fixtures import OF_SOUTH, PAT, PIA, Hospital, permits_for
from tests.support.governance_ledger import organisation

DUPLICATES = "/v1/staff/duplicates"
PLACEHOLDER = "Practitioner/unknown"


@pytest.fixture
def protocol_version():
    return 8


class Ward(Hospital):
    """Pia and Pat share with south. Pia has blocked Dr Ito's first account."""

    async def begin(self, client):
        (self.of_pia,) = await self.records()
        (self.of_pat,) = await self.records(1, PAT)
        for patient in (PIA, PAT):
            self.chain.grant(patient, OF_SOUTH)
        self.first = await self.did_of(client)
        self.chain.do("consent.exclude", Exclude(Provision(effect="deny", practitioners=(self.first,)), False), [PIA])

    async def did_of(self, client, user="ito", **claims):
        return parse_did((await client.post(ENROLMENT, headers=self.as_(user, **claims))).json()["did"])

    async def reads(self, client, user="ito", **claims):
        """Return the names of the patients whose record a login may read."""
        found = await permits_for(client, self.as_(user, **claims), self.of_pia, self.of_pat)
        return [{self.of_pia: "pia", self.of_pat: "pat"}[each.record] for each in found.permits]

    async def operate(self, path, body=None):
        async with operating(services_of(self.south, self.chain), self.folder / "south.sock") as client:
            answer = await (client.get(path) if body is None else client.post(path, json=body))
        assert answer.status_code == 200, answer.text
        return answer.json()

    async def reasons(self):
        return [each["reasons"] for each in (await self.operate(DUPLICATES))["pairs"]]

    def hold_links(self, monkeypatch):
        """Keep links out of the blocks, as if they were slow. Return the list that collects them."""
        held = []

        async def send(changes):
            held.extend(changes)
            return [bytes(32)]

        monkeypatch.setattr(self.south.staff_links, "send", send)
        return held


@pytest.fixture
def ward(chain, north, south, provider, tmp_path):
    return Ward(chain, north, south, provider, tmp_path)


@pytest.mark.parametrize(
    ("claims", "reads", "reasons"),
    [
        ({}, ["pat"], []),
        ({"name": "Kenji Sato"}, ["pat"], []),
        ({"fhirUser": "Practitioner/99"}, ["pia", "pat"], [["name"]]),
        ({"fhirUser": "Practitioner/99", "name": "Mia Sato"}, ["pia", "pat"], []),
    ],
    ids=["the same person", "with a new name", "a namesake", "a colleague"],
)
async def test_a_new_account_with_a_known_fhir_user_is_linked_before_its_first_read(ward, claims, reads, reasons):
    async with ward.client() as client:
        await ward.begin(client)
    async with ward.client() as client:
        assert await ward.reads(client, sub="again", **claims) == reads
        assert await ward.did_of(client, sub="again", **claims) != ward.first

    assert await ward.reasons() == reasons


async def test_accounts_without_a_fhir_user_are_not_linked_until_one_of_their_tokens_has_it(ward):
    async with ward.client(preset="keycloak", role_claim="caretrace_role") as client:
        await ward.begin(client)
        await ward.did_of(client, "ana", fhirUser=None)

        assert await ward.reads(client, sub="again", fhirUser=None) == ["pia", "pat"]
        assert await ward.reads(client, sub="again") == ["pat"]
        assert await ward.reads(client, "ana", fhirUser=None) == ["pia", "pat"]


async def test_a_block_follows_to_a_third_account_and_back_to_the_first(ward):
    async with ward.client() as client:
        await ward.begin(client)
        second = await ward.did_of(client, sub="second")
        ward.chain.do("consent.exclude", Exclude(Provision(effect="deny", practitioners=(second,)), False), [PAT])

        assert (await ward.reads(client, sub="third"), await ward.reads(client)) == ([], [])


async def test_another_person_claim_keeps_the_blocks_of_those_with_a_fhir_user(ward):
    async with ward.client() as client:
        await ward.begin(client)
    async with ward.client(person_claim="oid") as client:
        assert await ward.reads(client, oid="7f3a") == ["pat"]


@pytest.mark.parametrize(
    ("expected", "reads"),
    [
        (None, ["pia", "pat"]),
        ({"subject": "NEW-ITO"}, ["pat"]),
        ({"fhir_user": "Practitioner/17"}, ["pat"]),
        ({"subject": "somebody else"}, ["pia", "pat"]),
    ],
)
async def test_at_another_issuer_only_the_operators_mapping_links(ward, expected, reads):
    async with ward.client() as client:
        await ward.begin(client)
    with OpenIdProvider() as ward.provider:
        if expected:
            mapping = {encode_did(ward.first): {"issuer": ward.provider.issuer, **expected}}
            await ward.operate("/v1/staff/accounts", {"accounts": mapping})
        async with ward.client() as client:
            assert await ward.reads(client, sub="new-ito") == reads

    assert await ward.reasons() == ([] if reads == ["pat"] else [["fhir-user", "name"]])


async def test_a_late_mapping_applies_to_the_next_read(ward):
    other = {"sub": "again", "fhirUser": "Practitioner/99"}
    async with ward.client() as client:
        await ward.begin(client)
        assert await ward.reads(client, **other) == ["pia", "pat"]

        accounts = ward.south.login_accounts
        accounts.map([(ward.first, accounts.all()[ward.first], ExpectedAccount(ward.provider.issuer, "again"))])

        assert await ward.reads(client, **other) == ["pat"]


async def test_a_reassigned_fhir_user_is_separated_once_and_then_links_nobody(ward):
    successor = {"sub": "successor", "name": "Mia Sato"}
    async with ward.client() as client:
        await ward.begin(client)
        assert await ward.reads(client, **successor) == ["pat"]
        await ward.operate("/v1/staff/separate", {"dids": [encode_did(await ward.did_of(client, **successor))]})
    async with ward.client() as client:
        assert (await ward.reads(client, **successor), await ward.reasons()) == (["pia", "pat"], [])
        assert await ward.reads(client, sub="third", name="Ole Berg") == ["pia", "pat"]

    assert await ward.reasons() == [["fhir-user"]] * 2


@pytest.mark.parametrize("protocol_version", [7])
async def test_before_the_vote_the_read_goes_on_and_the_officer_gets_a_case_and_after_it_the_node_links(ward):
    chain = ward.chain
    async with ward.client() as client:
        await ward.begin(client)
        assert await ward.reads(client, sub="again") == ["pia", "pat"]
        assert await ward.reasons() == [["fhir-user", "name"]]

        # The next minute may begin during the vote.
        at_ms = (chain.time_ms // 60_000 + 2) * 60_000
        vote_for(chain, Upgrade(8, at_ms))
        chain.time_ms = at_ms
        chain.order()

        assert (await ward.reads(client, sub="again"), await ward.reasons()) == (["pat"], [])


def vote_for(chain, upgrade):
    made = chain.do("network.propose", Propose(upgrade.proposed_by("north"), None), [organisation("north")], "north")
    for name in ("east", "south"):
        chain.do("network.vote", VoteOn(derived_id(made.id), True), [organisation(name)], name)


@pytest.mark.parametrize("fault", ["refused", "slow", "disk full"])
async def test_a_link_that_fails_stops_no_read_and_is_tried_again(ward, monkeypatch, caplog, fault):
    async def refuse(_changes):
        raise StaffLinkError("mempool.full", "too many transactions wait")

    def fail(*_arguments):
        raise VaultFullError("the disk is full")

    async with ward.client() as client:
        await ward.begin(client)
        with monkeypatch.context() as faulty:
            if fault == "refused":
                faulty.setattr(ward.south.staff_links, "send", refuse)
            elif fault == "slow":
                faulty.setattr(recognition, "PATIENCE_S", 0)
                ward.hold_links(faulty)
            else:
                faulty.setattr(ward.south.login_accounts, "remember", fail)
            assert await ward.reads(client, sub="again") == ["pia", "pat"]
        assert "is not linked to this person's earlier accounts" in caplog.text

        ward.chain.time_ms += recognition.RETRY_S * 1000

        assert await ward.reads(client, sub="again") == ["pat"]


async def test_a_read_waits_for_the_link_and_an_emergency_does_not(ward, monkeypatch):
    again = ward.as_("ito", sub="again")
    wanted = {"patient": encode_did(PAT.key), "reason": "OVRER", "words": "found unconscious"}
    waiting = []
    test_has_ended = trio.Event()

    async def until_the_end(_sent):
        waiting.append(True)
        await test_has_ended.wait()

    async with ward.client() as client, trio.open_nursery() as nursery:
        await ward.begin(client)
        held = ward.hold_links(monkeypatch)
        monkeypatch.setattr(recognition, "PATIENCE_S", 10**6)
        monkeypatch.setattr(ward.south.staff_links, "wait", until_the_end)
        nursery.start_soon(permits_for, client, again, ward.of_pia)
        await until(lambda: waiting)

        opened = await client.post(EMERGENCIES, json=wanted, headers=again)
        found = await permits_for(client, again, ward.of_pat)

        assert (opened.status_code, len(found.permits), len(held), len(waiting)) == (201, 1, 2, 1)
        test_has_ended.set()


async def test_a_placeholder_that_everybody_has_as_fhir_user_locks_nobody_out_of_logging_in(ward):
    async with ward.client() as client:
        await ward.begin(client)
        dids = [await ward.did_of(client, sub=f"clerk-{number}") for number in range(FORMER_DIDS_MAX + 1)]

    assert load_former_dids(ward.chain.kept.state, dids[-1]) == ()


def test_a_placeholder_links_nobody_and_its_rows_do_not_grow_with_the_staff(south):
    accounts = south.login_accounts

    def log_in(number):
        account = LoginAccount(issuer="https://id.example", subject=str(number), fhir_users=(PLACEHOLDER,), is_new=True)
        return accounts.remember(bytes([number]) * 32, account)

    for number in range(3 * FORMER_DIDS_MAX):
        log_in(number)

    # The second account was recognised before the value turned out to be a placeholder, perhaps before the vote.
    assert log_in(1) == log_in(3 * FORMER_DIDS_MAX) == set()
    assert max(len(each.recognised_as) for each in accounts.all().values()) <= FORMER_DIDS_MAX + 1


@pytest.mark.parametrize("protocol_version", [7])
@pytest.mark.parametrize(
    ("before", "after", "warns"),
    [
        ({}, {}, False),
        ({"person_claim": "oid"}, {"person_claim": "oid"}, False),
        ({}, {"person_claim": "oid"}, True),
        ({"person_claim": "oid"}, {}, True),
    ],
)
async def test_a_node_that_starts_with_another_person_claim_says_so(ward, caplog, before, after, warns):
    async with ward.client(**before) as client:
        await ward.did_of(client, oid="7f3a")
    assert "caretrace login accounts" not in caplog.text

    async with ward.client(**after):
        assert ("caretrace login accounts" in caplog.text) == warns


async def test_a_node_that_starts_with_another_issuer_says_so_and_lets_people_log_in(ward, caplog):
    async with ward.client() as client:
        first = await ward.did_of(client)
    with OpenIdProvider() as ward.provider:
        async with ward.client() as client:
            assert "issuer or person_claim has changed" in caplog.text
            assert await ward.did_of(client) != first


async def test_the_privacy_officer_links_a_pair_with_one_request_and_a_physician_may_not(ward):
    other = {"sub": "again", "fhirUser": "Practitioner/99"}
    async with ward.client(offices=OFFICES, client_id=PAGES_CLIENT) as client:
        await ward.begin(client)
        await ward.did_of(client, **other)
        officer = ward.as_("ruth", client_id=PAGES_CLIENT) | {OFFICE_HEADER: "officer"}
        (pair,) = (await client.get(DUPLICATES, headers=officer)).json()["pairs"]
        dids = [pair["newer"]["did"], pair["older"]["did"]]

        linked = await client.post("/v1/staff/link", json={"dids": dids}, headers=officer)
        by_himself = await client.post("/v1/staff/separate", json={"dids": dids[:1]}, headers=ward.as_("ito", **other))

        assert (linked.status_code, by_himself.status_code, await ward.reads(client, **other)) == (200, 403, ["pat"])
    notes = (await ward.operate("/v1/officer/notes", {}))["notes"]
    assert [(each["officer"]["name"], each["accounts"]) for each in notes if each["act"] == "link"] == [
        ("Ruth Meier", dids)
    ]
