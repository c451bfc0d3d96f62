"""What reading and filing cost, in counts that do not depend on the machine: seals, requests, threads and blocks."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
import trio

from caretrace.keys import encryption
from caretrace.protocol.access import RequestReads, ServeAccess
from caretrace.protocol.consent import Exclude, Grant
from caretrace.protocol.ids import IdKind
from caretrace.protocol.transaction import Transaction, derived_id
from node.formats.analysis import classification
from node.hospital.member.batching import run_both, run_concurrently
from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.people.record_provenance import RecordProvenance
from node.hospital.records.ingest import fact_store
from node.hospital.records.ingest import request as ingest_request
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.release import fetcher, read_messages
from node.hospital.records.store import identity_index
from node.hospital.records.store.held_records import transactions_at
from node.hospital.sso.confirmations import ReadConfirmationBatcher
from node.hospital.sso.schemas import READINGS, ReadingRequest, Readings
from node.hospital.vault.errors import DataKeyDamagedError
from node.hospital.vault.rows import RECORD, row_kind
from node.hospital.vault.store import CustodyStore
from node.hospital.vault.vault import blob_row_name
from node.ledger.contracts.entries import ACCESSES, RECORDS
from node.ledger.execution.includable import select_transactions
from node.servers.gateway import record as gateway_record
from node.servers.gateway import token_socket
from tests.support.fhir_gateways import DID, LABORATORY, PIA, Hospital, code_of, gateway_of
from tests.support.fixtures.read_and_ingest_cost_fixtures import (
    OF_SOUTH,
    SEARCH,
    blocks_after,
    file,
    login,
    result,
    until,
)
from tests.support.live_node import DirectPeers, LiveChain
from tests.support.patience import PATIENCE_S
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service

pytestmark = pytest.mark.slow

# Before protocol version 6, a login reads by permits. ``test_disclosures.py`` has the reads of the released version.
by_permits = pytest.mark.parametrize("protocol_version", [2])


@pytest.fixture
def counts(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Counts opened seals, connections, and the requests to nodes and to custodians."""
    counted = Counter[str]()

    def count(owner: object, name: str, label: Callable[..., str]) -> None:
        original = getattr(owner, name)

        def counting(*arguments: Any) -> Any:
            counted[label(*arguments)] += 1
            return original(*arguments)

        monkeypatch.setattr(owner, name, counting)

    count(encryption, "_open", lambda *_: "seals")
    count(token_socket._Connection, "__init__", lambda *_: "connections")
    count(
        token_socket.ConnectionPool, "exchange", lambda _, method, target, *__: f"{method} {target.partition('?')[0]}"
    )
    count(DirectPeers, "request", lambda _, __, service, *___: service)
    return counted


@pytest.fixture
def owed(monkeypatch: pytest.MonkeyPatch) -> list[ReadConfirmationBatcher]:
    """The confirmations of each node that has got one. They wait until the test does a step."""
    found = list[ReadConfirmationBatcher]()
    add = ReadConfirmationBatcher.add
    monkeypatch.setattr(ReadConfirmationBatcher, "gather_s", 10 * PATIENCE_S)
    monkeypatch.setattr(ReadConfirmationBatcher, "add", lambda self, *rest: (found.append(self), add(self, *rest)))
    return found


def requests_in(counts: Counter[str]) -> dict[str, int]:
    return {name: count for name, count in counts.items() if name.startswith(("GET", "POST", "connections"))}


@by_permits
async def test_a_read_takes_one_request_to_the_node_and_two_blocks(owed, north, south, chain, counts) -> None:
    first, second = await file(north, await north.create_patient("N-1"), range(2))
    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    await get(first)
    height = chain.kept.head.height
    counts.clear()

    read = await get(second)

    assert read.json()["identifier"][0]["value"] == "1"
    assert blocks_after(chain, height) == [["access.request/2"], ["access.served/2"]]
    assert requests_in(counts) == {"POST /readings": 1}
    # The data key, and the reader's copy of it. The pointer is still in memory.
    assert counts["seals"] == 2


@pytest.mark.parametrize("why", ["damaged", "part of an excluded record"])
@by_permits
async def test_a_record_that_its_custodian_would_withhold_is_not_served(owed, north, south, chain, nodes, why) -> None:
    names = await file(north, await north.create_patient("N-1"), range(2))
    whole, part = (IdKind.RECORD.parse(each.rpartition("/")[2]) for each in names)
    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    node = nodes["north"]
    if why == "damaged":
        node.store.change({blob_row_name(node.held_records.stored_info_of(part).location.blob): b"other bytes"})
    else:
        await node.part_links.link(PIA.key, {whole: [part]})
        assert (
            chain.do("consent.exclude", Exclude(provision("deny", records=(whole,)), emergency=False), [PIA]).code
            == "ok"
        )
        nodes["south"].part_links._others = lambda _: []  # South does not learn of the link.
    height = chain.kept.head.height

    refused = await get(names[1])

    assert code_of(refused.json()) == ("record.damaged" if why == "damaged" else "consent.denied")
    assert blocks_after(chain, height) == [["access.request/2"]]


@by_permits
async def test_a_file_whose_patient_has_objected_is_not_served(owed, north, south, chain, nodes) -> None:
    (record,) = await file(north, await north.create_patient("N-1"), range(1))
    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    height = chain.kept.head.height

    async def refuse(*_: object) -> None:
        raise ReleaseRefusedError("registration.objected", "the patient has objected")

    policies = nodes["north"].release_policies
    policies.permit_checks = policies.permit_checks._replace(guardian_limit=refuse)
    refused = await get(record)

    assert code_of(refused.json()) == "registration.objected"
    assert blocks_after(chain, height) == [["access.request/2"]]


async def test_many_readers_share_requests_and_blocks(owed, north, chain, nodes, counts) -> None:
    (name,) = await file(north, await north.create_patient("N-1"), range(1))
    chain.grant(PIA, OF_SOUTH)
    readers = [Actor(f"reader {n}") for n in range(12)]
    reader = nodes["south"].record_fetcher
    found = {}
    for each in readers:
        chain.enrol(each)
    accesses = [chain.request(each, IdKind.RECORD.parse(name.rpartition("/")[2])) for each in readers]

    async def fetch(access: bytes) -> None:
        (answer,) = await reader.fetch_keys([access], with_contents=True)
        found[access] = [(each.access, bool(each.data)) for each in answer.reads]

    async with trio.open_nursery() as nursery:
        for access in accesses:
            nursery.start_soon(fetch, access)

    assert found == {access: [(access, True)] for access in accesses}
    asked = counts[read_messages.KEYS_SERVICE.name] + counts[read_messages.GROUP_SERVICE.name]
    assert asked <= fetcher.GROUPS_AT_ONCE + 1


@by_permits
async def test_the_confirmations_of_many_reads_share_one_block(owed, north, south, chain) -> None:
    records = await file(north, await north.create_patient("N-1"), range(70))
    chain.grant(PIA, OF_SOUTH)
    ito = await login(south)
    other = await login(south, sub="another physician")
    await ito(f"{SEARCH}&_count=100")
    await other(records[0])
    height = chain.kept.head.height

    await owed[0].step()
    await owed[0].step()

    calls = [each.arguments for each in transactions_at(chain.kept, height + 1)]
    assert blocks_after(chain, height) == [["access.received/2"] * 3]
    assert [len(each.accesses) for each in calls] == [64, 6, 1]
    assert all(ACCESSES.get(chain.kept.state, access).received_height for each in calls for access in each.accesses)
    assert (owed[0].pending, [*owed[0]._folder.iterdir()]) == ({}, [])


@by_permits
async def test_a_permit_that_is_confirmed_twice_on_a_slow_ledger_costs_no_other_its_confirmation(
    owed, north, south, chain
) -> None:
    records = await file(north, await north.create_patient("N-1"), range(2))
    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    for record in records:
        await get(record)
    received = [*owed[0]._received.items()]
    owed[0]._received = {}

    chain.is_holding = True
    for some in (received[:1], received):
        for access, seed in some:
            owed[0].add(access, seed)
        await owed[0].step(retries=False)
    chain.is_holding = False
    chain.order_held()

    assert [bool(ACCESSES.get(chain.kept.state, access).received_height) for access, _ in received] == [True, True]


@by_permits
async def test_a_confirmation_survives_a_restart_of_gateway_and_node(
    owed, north, chain, nodes, provider, monkeypatch
) -> None:
    (record,) = await file(north, await north.create_patient("N-1"), range(1))
    chain.grant(PIA, OF_SOUTH)
    async with gateway_of(nodes["south"], chain, provider, nodes["south"].folder) as south:
        await south.ask("ito", "GET", f"/{record}")
    height = chain.kept.head.height

    monkeypatch.setattr(ReadConfirmationBatcher, "gather_s", 0)
    async with gateway_of(nodes["south"], chain, provider, nodes["south"].folder):
        await until(lambda: chain.kept.head.height > height)

    assert blocks_after(chain, height) == [["access.received/2"]]


async def test_a_search_opens_few_seals_for_each_record_and_leaves_other_years_shut(
    owed, north, south, chain, counts
) -> None:
    await file(north, await north.create_patient("N-1"), range(120))
    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    counts.clear()

    newest = await get(f"{SEARCH}&_count=8")
    for_page = counts["seals"]
    everything = await get(f"{SEARCH}&_count=200")

    assert (len(newest.json()["entry"]), len(everything.json()["entry"])) == (8, 120)
    assert for_page <= 2 * 8 + 4
    # The data key, and the reader's copy of it.
    assert counts["seals"] <= 2 * (120 + 8) + 4


@pytest.mark.parametrize("chain", [4], indirect=True)
@pytest.mark.parametrize("limit", [None, 70], ids=["any number of reads", "a consent that counts them"])
async def test_the_groups_of_a_page_are_requested_together_unless_their_order_matters(
    owed, north, south, chain, limit
) -> None:
    await file(north, await north.create_patient("N-1"), range(80))
    chain.do("consent.grant", Grant(OF_SOUTH, limit), [PIA])
    get = await login(south)
    answers = []

    async def search() -> None:
        answers.append(await get(f"{SEARCH}&_count=200&_sort=date"))

    chain.is_holding = True
    async with trio.open_nursery() as nursery:
        nursery.start_soon(search)
        await until(lambda: len(chain.held) == (1 if limit else 2))
        requested = [len(each.arguments.records) for each in chain.held]
        chain.is_holding = False
        chain.order_held()

    found = [each["resource"] for each in answers[0].json()["entry"] if each["search"]["mode"] == "match"]
    assert sorted(requested) == ([64] if limit else [16, 64])
    assert [each["effectiveDateTime"] for each in found] == sorted(
        result("", n)["effectiveDateTime"] for n in range(80)
    )[:limit]


@pytest.mark.parametrize("chain", [4], indirect=True)
async def test_groups_that_a_page_sends_at_once_leave_no_refusal_when_a_consent_runs_out(
    owed, north, south, chain, nodes
) -> None:
    records = [each.rpartition("/")[2] for each in await file(north, await north.create_patient("N-1"), range(6))]
    chain.do("consent.grant", Grant(OF_SOUTH, 4), [PIA])
    await login(south)
    socket = token_socket.TokenSocketClient(nodes["south"].folder / "gateway.sock")
    token = await south.token("ito")
    height = chain.kept.head.height
    answers = []

    async def read(some: list[str]) -> None:
        request = ReadingRequest(records=tuple(some), is_search=True)
        answers.append(await socket.request_json(token, "POST", READINGS, Readings, body=request))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(read, records[:3])
        nursery.start_soon(read, records[3:])

    calls = [each for at in range(height, chain.kept.head.height) for each in transactions_at(chain.kept, at + 1)]
    assert sorted(len(each.read) for each in answers) == [1, 3]
    assert [len(each.arguments.records) for each in calls if each.method.name == "access.request/2"] == [3, 1]


@pytest.mark.parametrize("chain", [4, 5], indirect=True)
async def test_a_group_is_served_without_its_damaged_record(owed, north, south, chain, nodes) -> None:
    names = await file(north, await north.create_patient("N-1"), range(3))
    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    node = nodes["north"]
    damaged = IdKind.RECORD.parse(names[2].rpartition("/")[2])
    node.store.change({blob_row_name(node.held_records.stored_info_of(damaged).location.blob): b"other bytes"})
    height = chain.kept.head.height

    page = (await get(SEARCH)).json()

    assert sorted(each["search"]["mode"] for each in page["entry"]) == ["match", "match", "outcome"]
    assert blocks_after(chain, height) == [["access.request/2"], ["access.served/2"]]
    assert len(transactions_at(chain.kept, chain.kept.head.height)[-1].arguments.accesses) == 2


@pytest.mark.parametrize("chain", [4], indirect=True)
async def test_a_group_that_has_its_permits_stays_shut_after_a_revocation(
    owed, north, south, chain, nodes, monkeypatch
) -> None:
    await file(north, await north.create_patient("N-1"), range(3))
    consent = chain.grant(PIA, OF_SOUTH)
    reader = nodes["south"].record_fetcher
    get = await login(south)
    fetch = reader.fetch_keys

    async def after_revocation(*arguments: Any, **options: Any) -> Any:
        chain.revoke(PIA, consent)
        return await fetch(*arguments, **options)

    monkeypatch.setattr(reader, "fetch_keys", after_revocation)

    assert code_of((await get(SEARCH)).json()) == "consent.denied"


@pytest.mark.parametrize("chain", [4], indirect=True)
async def test_a_group_that_has_its_permits_stays_shut_after_a_freeze(
    owed, north, south, chain, nodes, monkeypatch
) -> None:
    await file(north, await north.create_patient("N-1"), range(3))
    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    fetch = nodes["south"].record_fetcher.fetch_keys

    async def after_freeze(*arguments: Any, **options: Any) -> Any:
        await nodes["north"].chart_holds.freeze(PIA.key, None)
        return await fetch(*arguments, **options)

    monkeypatch.setattr(nodes["south"].record_fetcher, "fetch_keys", after_freeze)

    answer = (await get(SEARCH)).text
    assert "file.frozen" in answer
    assert '"match"' not in answer


@pytest.mark.parametrize("chain", [4], indirect=True)
async def test_a_freeze_while_the_serving_is_agreed_keeps_a_group_shut(
    owed, north, south, chain, nodes, monkeypatch
) -> None:
    await file(north, await north.create_patient("N-1"), range(3))
    chain.grant(PIA, OF_SOUTH)
    get = await login(south)
    serve = nodes["north"].key_release.servings.serve_all

    async def with_freeze(accesses: Any) -> Any:
        await nodes["north"].chart_holds.freeze(PIA.key, None)
        return await serve(accesses)

    monkeypatch.setattr(nodes["north"].key_release.servings, "serve_all", with_freeze)

    assert code_of((await get(SEARCH)).json()) == "file.frozen"


async def request_of_ben(north: Hospital, chain: LiveChain, count: int) -> Transaction:
    names = await file(north, await north.create_patient("N-1"), range(count))
    ben = Actor("ben")
    chain.enrol(ben)
    chain.grant(PIA, OF_SOUTH)
    records = tuple(IdKind.RECORD.parse(each.rpartition("/")[2]) for each in names)
    return chain.sign("access.request/2", RequestReads(records, "TREAT"), [ben], "south")


async def test_a_primary_puts_a_serving_behind_its_request(north, chain) -> None:
    request = await request_of_ben(north, chain, 1)
    serving = chain.sign("access.served", ServeAccess(derived_id(request.id, 0)), [service("north")], "north")

    included = select_transactions([serving, request], chain.kept, chain.genesis, chain.time_ms + 1).included

    assert included == (request, serving)
    assert [each.code for each in chain.order(*included)] == ["ok", "ok"]


async def test_keys_that_were_sealed_during_a_block_stay_here_if_it_has_a_revocation(north, chain, nodes) -> None:
    request = await request_of_ben(north, chain, count := read_messages.GROUPED_READS_MAX + 1)
    chain.order(request)
    accesses = [derived_id(request.id, n) for n in range(count)]
    chain.is_holding = True

    async def serve_and_revoke() -> None:
        await until(lambda: chain.held)
        chain.order_held()
        chain.revoke(PIA, ACCESSES.get(chain.kept.state, accesses[0]).consent)

    (keys,), _ = await run_both(
        partial(nodes["south"].record_fetcher.fetch_keys, accesses, with_contents=True), serve_and_revoke
    )

    assert (keys.reads, len(keys.withheld)) == ((), count)


@pytest.fixture
def commits(monkeypatch: pytest.MonkeyPatch) -> list[Counter[str]]:
    """The kinds of rows in each transaction of a store that has new records."""
    found = list[Counter[str]]()
    change = CustodyStore._change

    def noting(self: CustodyStore, changes: dict[str, bytes | None]) -> None:
        if RECORD in (kinds := Counter(map(row_kind, changes))):
            found.append(kinds)
        change(self, changes)

    monkeypatch.setattr(CustodyStore, "_change", noting)
    return found


async def test_records_that_wait_together_share_a_transaction_of_the_store_without_one_that_fails(
    north, chain, nodes, commits
) -> None:
    await north.create_patient("N-1")
    deposits = nodes["north"].uploads
    waiting = []
    ready = trio.Event()

    async def gather() -> None:
        waiting.append(None)
        if len(waiting) == 3:
            trio.lowlevel.current_trio_token().run_sync_soon(ready.set)
        await ready.wait()

    async def take(is_failing: bool) -> str:
        def keep(_: bytes) -> None:
            if is_failing:
                raise DataKeyDamagedError("damaged")

        about = RecordMetadata(patient=PIA.key, categories=("document",))
        try:
            made = await deposits.upload(ingest_request.as_chunks(b"a letter"), about, keep=keep, gather=gather)
        except DataKeyDamagedError as error:
            return str(error)
        return b"".join(
            nodes["north"].held_records.content(made.record, RECORDS.get(chain.kept.state, made.record))
        ).decode()

    results = await run_concurrently([partial(take, each) for each in (False, True, False)])

    assert (results, [each[RECORD] for each in commits]) == (["a letter", "damaged", "a letter"], [2])


@pytest.mark.parametrize("code", ["Potassium", "HIV 1 RNA", "BRCA1 gene mutation analysis"])
async def test_a_result_is_classified_once_and_filed_as_if_the_gateway_had_done_it_too(
    north, nodes, monkeypatch, code
) -> None:
    patient = await north.create_patient("N-1")
    scan = classification._topics_in
    scans = []
    monkeypatch.setattr(classification, "_topics_in", lambda contents: scans.append(None) or scan(contents))

    async def post(number: int) -> tuple[int, Any]:
        scans.clear()
        sent = result(patient, number) | {"code": {"text": code}, "effectiveDateTime": f"2020-01-01T0{number}:00:00Z"}
        made = await north.ask(LABORATORY, "POST", "/Observation", 201, json=sent)
        return len(scans), nodes["north"].held_records.stored_info_of(IdKind.RECORD.parse(made["id"])).facts

    count, known = await post(1)
    monkeypatch.setattr(gateway_record, "_node_classifies", lambda *_: False)

    assert (count, await post(2)) == (1, (2, known))
    assert (bool(known.labels), "genetics" in known.categories) == ("HIV" in code, "gene" in code)


async def test_a_content_that_the_node_cannot_read_needs_a_category(north, nodes) -> None:
    await north.create_patient("N-1")
    socket = token_socket.TokenSocketClient(nodes["north"].folder / "gateway.sock")
    token = await north.token(LABORATORY)
    query = {"patient": DID["value"], "category": "auto"}
    picture = b"\x89PNG\r\n" + bytes(100)

    answer = await socket.send(token, "POST", "/v1/records", query, picture, "application/octet-stream")

    assert (answer.status, token_socket.response_to_problem(answer).code) == (400, "category.unknown")


async def test_a_transaction_of_results_is_written_in_one_transaction_of_the_store(north, nodes, commits) -> None:
    patient = await north.create_patient("N-1")
    await file(north, patient, range(1))
    commits.clear()

    records = [IdKind.RECORD.parse(each.rpartition("/")[2]) for each in await file(north, patient, range(1, 21))]

    # The facts and the name of each, and the number by which the sender has named the patient.
    assert [(each[RECORD], each["known"]) for each in commits] == [(20, 2 * 20 + 1)]
    assert [*RecordProvenance(nodes["north"].data_keys).deliveries(records)] == records


async def test_a_transaction_of_200_results_is_uploaded_once_and_takes_one_block(north, chain, counts) -> None:
    patient = await north.create_patient("N-1")
    height = chain.kept.head.height
    counts.clear()

    names = await file(north, patient, range(200))

    assert len({*names}) == 200
    assert blocks_after(chain, height) == [["record.register/3"] * 4]
    assert counts["POST /v1/records"] == 1


async def test_a_post_takes_one_request_to_the_node_once_its_patient_was_looked_up(north, counts) -> None:
    patient = await north.create_patient("N-1")
    counts.clear()

    for number in range(3):
        await north.ask(LABORATORY, "POST", "/Observation", 201, json=result(patient, number))

    assert requests_in(counts) == {"GET /v1/patient-numbers": 1, "POST /v1/records": 3}


async def test_a_post_follows_a_number_that_was_moved_since_the_last_one(north, chain, nodes) -> None:
    await north.create_patient("N-1")
    numbers = nodes["north"].mrn_index
    other = Actor("other patient")
    chain.register(other)
    number = next(each for each in numbers.mrns_of(PIA.key) if each.endswith("N-1"))

    async def patient_of_post(place: int) -> bytes:
        sent = result("", place) | {"subject": {"reference": f"Patient?identifier={number}"}}
        made = await north.ask(LABORATORY, "POST", "/Observation", 201, json=sent)
        return RECORDS.get(chain.kept.state, IdKind.RECORD.parse(made["id"])).patient

    first = await patient_of_post(0)
    await numbers.link(other.key, [number], ChangeAttribution(chain.time_ms, "desk", "mixed up"))

    assert (first, await patient_of_post(1)) == (PIA.key, other.key)


async def test_filing_opens_no_more_seals_for_a_long_file(north, counts, monkeypatch) -> None:
    monkeypatch.setattr(fact_store, "PATIENTS_MAX", 0)
    monkeypatch.setattr(identity_index, "UNSAVED_MAX", 1)
    patient = await north.create_patient("N-1")
    seals = []
    for numbers in (range(10), range(20, 110)):
        await file(north, patient, numbers)
        await file(north, patient, range(numbers.stop, numbers.stop + 1))
        counts.clear()
        await north.ask(LABORATORY, "POST", "/Observation", 201, json=result(patient, numbers.stop + 1))
        seals.append(counts["seals"])

    again = await north.send(LABORATORY, "POST", "/Observation", json=result(patient, 3))

    assert seals[1] <= seals[0]
    assert again.headers["x-caretrace-result"] == "same"
