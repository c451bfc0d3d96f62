"""Under protocol version 6, the gateway reads with one transaction for a page, and no key leaves without it."""

import json
from collections.abc import Awaitable, Callable
from functools import partial
from inspect import isawaitable
from typing import Any

import httpx
import pytest
import trio
from msgspec.structs import replace

from caretrace.protocol.access import GROUNDS_MAX, DiscloseRecords
from caretrace.protocol.consent import Exclude, Grant, Period, Revoke
from caretrace.protocol.ids import IdKind
from caretrace.protocol.people import RegisterPatient
from caretrace.protocol.record import HoldRecord
from node.hospital.member.batching import run_both
from node.hospital.member.custodian import PeerUnreachableError, ReleaseRefusedError
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.records.release.policy_loader import PolicyLoader
from node.hospital.records.release.read_messages import DisclosedContent, DisclosureRequest, DisclosureResponse
from node.hospital.records.release.release_policy import RecordReleasePolicy
from node.hospital.vault.vault import blob_row_name
from tests.support.clocks import with_clock
from tests.support.fhir_gateways import LABORATORY, PIA, code_of, observation
from tests.support.fixtures.read_and_ingest_cost_fixtures import OF_SOUTH, SEARCH, blocks_after, file, login, until
from tests.support.json_views import audit
from tests.support.live_node import LiveChain
from tests.support.patience import PATIENCE_S
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service

pytestmark = pytest.mark.parametrize("chain", [6], indirect=True)
OTTO = Actor("otto")
DOUBT = ChangeAttribution(0, "Carla", "doubt")


@pytest.fixture
async def names(north) -> list[str]:
    """The addresses of three results of pia at north."""
    return await file(north, await north.create_patient("N-1"), range(3))


def record_of(name: str) -> bytes:
    return IdKind.RECORD.parse(name.rpartition("/")[2])


def reads_in(chain: LiveChain) -> list[dict[str, Any]]:
    return [each for each in audit(chain.kept, PIA.key, chain.kept.head.height) if each["action"] == "read"]


def served_in(chain: LiveChain) -> list[str]:
    return sorted(f"Observation/{each['record']}" for each in reads_in(chain) if each["served"])


def matches_in(page: httpx.Response) -> list[str]:
    found = (each["resource"] for each in page.json().get("entry", ()) if each["search"]["mode"] == "match")
    return sorted(f"Observation/{each['id']}" for each in found)


async def while_pending(chain: LiveChain, read: Callable[[], Awaitable[Any]], act: Callable[[], object]) -> Any:
    """Return what a read gets if something happens after its disclosure is submitted, and before its block."""

    async def interfere() -> None:
        await until(lambda: chain.held)
        pending = chain.held
        chain.held = []
        chain.is_holding = False
        if isawaitable(acting := act()):
            await acting
        chain.order(*pending)

    chain.is_holding = True
    return (await run_both(read, interfere))[0]


async def test_a_page_takes_one_transaction_and_one_decision_before_and_after_it(
    north, south, chain, monkeypatch
) -> None:
    names = await file(north, await north.create_patient("N-1"), range(70))
    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    decided = []
    decide = RecordReleasePolicy.for_permit
    monkeypatch.setattr(RecordReleasePolicy, "for_permit", lambda *given: decided.append(1) or decide(*given))
    monkeypatch.setattr("node.hospital.records.release.record_opener.SLOW_STORE_RECORDS", 0)
    height = chain.kept.head.height

    page = await get(f"{SEARCH}&_count=200")
    decisions = len(decided)
    again = await get(f"{SEARCH}&_count=200")

    assert matches_in(page) == matches_in(again) == served_in(chain) == sorted(names)
    assert (blocks_after(chain, height), decisions) == ([["access.disclose"]], 2)


async def test_a_damaged_record_is_named_as_a_gap_and_does_not_count_as_read(names, south, chain, nodes) -> None:
    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    node = nodes["north"]
    node.store.change(
        {blob_row_name(node.held_records.stored_info_of(record_of(names[0])).location.blob): b"other bytes"}
    )

    page = await get(SEARCH)

    assert matches_in(page) == served_in(chain) == sorted(names[1:])
    assert "damaged" in page.text


async def test_the_trail_shows_a_read_that_the_ledger_or_the_holder_refuses(names, south, chain, nodes) -> None:
    async def refuse(*_: object) -> None:
        raise ReleaseRefusedError("registration.objected", "the patient has objected")

    get = await login(south)
    denied = await get(names[0])
    chain.grant(PIA, OF_SOUTH)
    policies = nodes["north"].release_policies
    policies.permit_checks = policies.permit_checks._replace(guardian_limit=refuse)
    withheld = await get(names[0])

    assert [code_of(each.json()) for each in (denied, withheld)] == ["consent.denied", "registration.objected"]
    assert [(each["code"], each["served"]) for each in reads_in(chain)] == [("consent.denied", None), ("ok", False)]


@pytest.mark.parametrize("change", ["revocation before the block", "pending revocation", "wrong chart", "freeze"])
async def test_no_key_leaves_after_a_change_during_the_commit(names, south, chain, nodes, change) -> None:
    consent = chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    north = nodes["north"]

    async def mark_as_misfiled() -> None:
        for name in names:
            await north.chart_holds.mark_misfiled([record_of(name)], 1, None)

    act = {
        "revocation before the block": partial(chain.revoke, PIA, consent),
        "pending revocation": lambda: chain.held.append(chain.sign("consent.revoke", Revoke(consent), [PIA])),
        "wrong chart": mark_as_misfiled,
        "freeze": partial(north.chart_holds.freeze, PIA.key, DOUBT),
    }[change]

    page = await while_pending(chain, partial(get, SEARCH), act)

    assert (matches_in(page), page.status_code < 500) == ([], True)
    assert bool(served_in(chain)) is (change != "revocation before the block")


@pytest.mark.parametrize("is_committed", [False, True])
@pytest.mark.parametrize("criterion", ["id", "day"])
async def test_an_exclusion_during_the_commit_withholds_only_its_record(
    names, south, chain, criterion, is_committed
) -> None:
    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    criteria = {"id": {"records": (record_of(names[1]),)}, "day": {"days": Period(1991_01_01, 1991_01_01)}}
    exclusion = Exclude(provision("deny", **criteria[criterion]), emergency=False)
    signed = chain.sign("consent.exclude", exclusion, [PIA])

    async def exclude_after_the_disclosure() -> None:
        await until(lambda: chain.held)
        pending = chain.held
        chain.held = [] if is_committed else [signed]
        chain.is_holding = False
        chain.order(*pending)
        if is_committed:
            chain.order(signed)

    chain.is_holding = True
    page, _ = await run_both(partial(get, SEARCH), exclude_after_the_disclosure)

    assert matches_in(page) == sorted([names[0], names[2]])


@pytest.mark.parametrize(
    ("change", "loads", "found"), [("another's freeze", 3, 3), ("her freeze", 6, 0), ("her new rule", 6, 3)]
)
async def test_only_a_change_of_her_chart_has_the_policies_loaded_again(
    names, south, chain, nodes, monkeypatch, change, loads, found
) -> None:
    chain.grant(PIA, OF_SOUTH)
    chain.register(OTTO)
    get = await login(south)
    loaded = []
    load = PolicyLoader.load
    monkeypatch.setattr(PolicyLoader, "load", lambda *given: loaded.append(1) or load(*given))
    act = {
        "another's freeze": partial(nodes["north"].chart_holds.freeze, OTTO.key, DOUBT),
        "her freeze": partial(nodes["north"].chart_holds.freeze, PIA.key, DOUBT),
        "her new rule": partial(chain.grant, PIA, provision(members=("east",), purposes=("TREAT",))),
    }[change]

    page = await while_pending(chain, partial(get, SEARCH), act)

    assert (len(loaded), len(matches_in(page))) == (loads, found)


async def test_the_pages_of_a_search_share_a_block_for_which_allergies_do_not_wait(
    north, south, chain, nodes, monkeypatch
) -> None:
    monkeypatch.setattr("node.hospital.sso.disclosures.DISCLOSED_MAX", 10)
    monkeypatch.setattr("node.hospital.records.release.disclosures.DISCLOSED_MAX", 10)
    monkeypatch.setattr("node.hospital.member.batching.GATHER_GROUPS_S", PATIENCE_S)
    patient = await north.create_patient("N-1")
    names = await file(north, patient, range(29))
    allergy = {"resourceType": "AllergyIntolerance", "patient": {"reference": f"Patient/{patient}"}}
    for number in range(9):
        await north.send(LABORATORY, "POST", "/AllergyIntolerance", json=allergy | {"code": {"text": f"Nut {number}"}})
    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    opener = nodes["north"].key_release.opener
    open_records = opener.open_records
    arrived = []
    has_allergies = trio.Event()

    async def count_arrival(*given: Any, **options: Any) -> Any:
        arrived.append(1)
        return await open_records(*given, **options)

    async def read_allergies() -> httpx.Response:
        async with opener._opening:  # As if a page took long to open.
            await until(lambda: len(arrived) == 3)
            found = await get(SEARCH.replace("Observation", "AllergyIntolerance"))
            has_allergies.set()
        return found

    disclose = nodes["south"].record_fetcher.disclose

    async def send_full_page_first(holder: str, request: DisclosureRequest, records: list[bytes]) -> Any:
        # A short list joins the pages only if one is under way.
        await until(lambda: arrived or len(records) == 10)
        return await disclose(holder, request, records)

    monkeypatch.setattr(nodes["south"].record_fetcher, "disclose", send_full_page_first)
    monkeypatch.setattr(opener, "open_records", count_arrival)
    submitted = []
    commit = nodes["north"].key_release.servings.commit_envelope

    def note_submission(envelope: bytes) -> Any:
        submitted.append(has_allergies.is_set())
        return commit(envelope)

    monkeypatch.setattr(nodes["north"].key_release.servings, "commit_envelope", note_submission)

    results, allergies = await run_both(partial(get, f"{SEARCH}&_count=200"), read_allergies)

    assert (matches_in(results), len(matches_in(allergies))) == (sorted(names), 9)
    assert submitted == [False, True, True, True]


async def test_break_glass_access_is_disclosed_and_marked(names, south, chain) -> None:
    said = [{"name": "reason", "valueCode": "OVRER"}, {"name": "words", "valueString": "no pulse on arrival"}]
    path = f"/Patient/{await south.create_patient('S-1')}/$break-the-glass"
    await south.ask("ito", "POST", path, 201, json={"resourceType": "Parameters", "parameter": said})

    page = await south.send("ito", "GET", SEARCH)

    assert matches_in(page) == served_in(chain) == sorted(names)
    assert page.text.count("ETREAT") == 3
    assert {(each["emergency"], each["transaction"] == each["served_transaction"]) for each in reads_in(chain)} == {
        (True, True)
    }


async def test_a_lost_response_does_not_cost_the_only_read_of_a_consent(
    names, south, chain, nodes, monkeypatch
) -> None:
    chain.do("consent.grant", Grant(OF_SOUTH, 1), [PIA])
    get = await login(south)
    request = nodes["south"].peers.request

    async def lose_disclosures(member: str, name: str, *rest: Any) -> bytes:
        response = await request(member, name, *rest)
        if name == "custody.disclose":
            raise PeerUnreachableError("connection reset")
        return response

    monkeypatch.setattr(nodes["south"].peers, "request", lose_disclosures)

    statuses = [(await get(name)).status_code for name in (names[0], names[0], names[1])]

    assert (statuses, served_in(chain)) == ([503, 200, 403], names[:1])


async def test_a_large_record_is_downloaded_under_its_disclosure_until_a_revocation(north, south, chain, nodes) -> None:
    large = observation(await north.create_patient("N-1"), note=[{"text": "0" * 600_000}] * 2)
    record = (await north.send(LABORATORY, "POST", "/Observation", json=large)).json()["id"]
    consent = chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    height = chain.kept.head.height

    read = await get(f"Binary/{record}")

    assert json.loads(read.content)["note"] == large["note"]
    assert blocks_after(chain, height) == [["access.disclose"]]
    chain.revoke(PIA, consent)
    with pytest.raises(ReleaseRefusedError, match="no longer valid"):
        await nodes["south"].record_fetcher.fetch_chunk(IdKind.ACCESS.parse(reads_in(chain)[0]["access"]), 0)


async def test_a_holder_signs_only_a_fresh_disclosure_that_its_reader_has_signed(names, chain, nodes) -> None:
    ben = Actor("ben")
    call = DiscloseRecords((record_of(names[0]),), "north", "TREAT")
    chain.enrol(ben)
    chain.grant(PIA, OF_SOUTH)
    height = chain.kept.head.height

    def signed(method: str, arguments: Any, payer: str) -> DisclosureRequest:
        transaction = chain.sign(method, arguments, [ben, service("north")], payer)
        return DisclosureRequest(transaction.body_bytes, transaction.signatures[0], height)

    async def refusal(peer: str, request: DisclosureRequest) -> str:
        with pytest.raises(ReleaseRefusedError) as raised:
            await nodes["north"].disclosures.disclose(peer, request)
        return raised.value.code

    right = signed("access.disclose", call, "south")
    other = RegisterPatient(ben.sealing_key)
    assert await refusal("east", right) == "access.other_member"
    assert await refusal("east", signed("access.disclose", call, "east")) == "access.other_payer"
    assert await refusal("south", signed("identity.register_patient", other, "south")) == "request.invalid"
    assert await refusal("south", replace(right, signature=bytes(64))) == "signature.invalid"
    assert await refusal("south", replace(right, body=b"\xc1")) == "bytes.malformed"
    assert (await nodes["north"].disclosures.disclose("south", right)).contents
    assert await refusal("south", right) == "tx.replayed"
    assert blocks_after(chain, height) == [["access.disclose"]]


async def test_a_reader_takes_no_key_whose_disclosure_is_not_on_the_ledger(
    names, south, chain, nodes, monkeypatch
) -> None:
    async def skip_the_ledger(*_: object) -> DisclosureResponse:
        await trio.lowlevel.checkpoint()
        return DisclosureResponse(chain.kept.head.height, bytes(80), (DisclosedContent(record_of(names[0]), b""),), ())

    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    monkeypatch.setattr(nodes["north"].disclosures, "disclose", skip_the_ledger)

    codes = [code_of((await get(name)).json()) for name in names[:2]]

    assert codes == ["custodian.no_trace", "custodian.unreachable"]


async def test_a_custodians_wrong_clock_is_an_outage_that_names_it(names, south, chain, nodes, monkeypatch) -> None:
    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    with monkeypatch.context() as patch:
        ahead = with_clock(nodes["north"].context, lambda: chain.wall_ms() + 90_000)
        patch.setattr(nodes["north"].disclosures, "_context", ahead)
        response = await get(names[0])

    assert (response.status_code, "north does not answer: its clock" in response.text) == (503, True)
    assert (await get(names[0])).status_code == 200


async def test_a_holder_of_a_copy_discloses_it_while_the_custodian_is_down(names, south, chain, nodes) -> None:
    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    assert chain.do("record.hold", HoldRecord(record_of(names[0])), [service("south")], "south").code == "ok"
    await nodes["south"].record_copies.fetch(record_of(names[0]))
    del nodes["north"]

    statuses = [(await get(name)).status_code for name in names[:2]]

    assert (statuses, served_in(chain)) == ([200, 503], names[:1])


async def test_a_page_that_needs_too_many_consents_is_split(north, south, chain) -> None:
    names = await file(north, await north.create_patient("N-1"), range(GROUNDS_MAX + 1))
    for name in names:
        chain.grant(PIA, replace(OF_SOUTH, records=(record_of(name),)))

    page = await (await login(south))(SEARCH)

    assert matches_in(page) == served_in(chain) == sorted(names)


async def test_a_read_that_is_repeated_while_the_ledger_stalls_spends_one_use(names, south, chain, monkeypatch) -> None:
    chain.do("consent.grant", Grant(OF_SOUTH, 1), [PIA])
    get = await login(south)
    chain.is_holding = True

    async def give_up(scope: trio.CancelScope, _: object) -> None:
        await until(lambda: chain.held)
        scope.cancel()

    with monkeypatch.context() as patch:
        patch.setattr("node.hospital.sso.access._cancel_when_stalled", give_up)
        patch.setattr("node.hospital.sso.users.PATIENCE_S", 0)
        statuses = [(await get(names[0])).status_code for _ in range(2)]
    chain.order_held()
    statuses.append((await get(names[0])).status_code)

    assert (statuses, [each["served"] for each in reads_in(chain)]) == ([504, 504, 200], [True])
