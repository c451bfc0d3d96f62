"""A custodian logs each key that it releases again, seals its log each hour, and proves a patient's lines."""

import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import msgspec
import pytest
import trio
from msgspec.structs import replace

from caretrace.client.errors import CareTraceError, Exit
from caretrace.keys.did import encode_did
from caretrace.protocol.codec import typed_id
from caretrace.protocol.people import Delegate
from caretrace.protocol.versions import RELEASED
from cli.access_log import show_permit_reuse
from node.hospital.access_log import checkpoints
from node.hospital.access_log.checkpoints import CheckpointWorker
from node.hospital.access_log.entries import (
    LogMismatchError,
    verify_log_pages,
)
from node.hospital.access_log.restore_time import write_restore_time
from tests.support.api_server import operating, services_of
from tests.support.clocks import with_clock
from tests.support.fixtures.checkpoints_and_proofs_fixtures import DID, HOUR_S, NUMBER, Logged
from tests.support.hospitals import BEN, PIA, refusal_of
from tests.support.live_node import all_is_done
from tests.support.log_tampering import forge
from tests.support.signing_clients import By, letting_people_in
from tests.support.small_ledger import Actor


@pytest.fixture
def logged(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Logged]:
    made = Logged(tmp_path, getattr(request, "param", RELEASED))
    yield made
    made.chain.close()


async def test_each_key_after_the_first_is_a_line_also_after_a_restart(logged: Logged) -> None:
    access = logged.permit()
    counts = []

    for fetch in (
        logged.south.record_fetcher.fetch_key,
        lambda one: logged.south.record_fetcher.fetch_keys([one], with_contents=True),
    ):
        await fetch(access)
        counts.append(len(logged.pages()[0].waiting))
    logged.restart()
    await logged.south.record_fetcher.fetch_key(access)

    lines = logged.pages()[0].waiting
    assert (counts, len(lines)) == ([0, 1], 2)
    assert {(line.who, line.what, line.purpose) for line in lines} == {
        (encode_did(BEN.key), f"{typed_id('r', logged.record)} {typed_id('a', access)}", "TREAT")
    }


async def test_a_seal_signed_while_the_clock_was_days_ahead_does_not_delay_the_next(logged: Logged) -> None:
    chain = logged.chain
    north = logged.north
    ahead_ms = 0
    north.checkpoints = CheckpointWorker(
        with_clock(north.context, lambda: chain.wall_ms() + ahead_ms), north.access_log
    )

    ahead_ms = 48 * HOUR_S * 1000
    assert await logged.seal() is None
    ahead_ms = 0

    assert await logged.seal() == 0


async def test_of_three_keys_that_are_requested_at_once_two_are_lines(logged: Logged) -> None:
    access = logged.permit()

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(logged.south.record_fetcher.fetch_key, access)

    assert len(logged.pages()[0].waiting) == 2


async def test_no_key_leaves_again_unless_its_line_is_stored(logged: Logged) -> None:
    (logged.north.folder / "own_log").write_text("not a folder")
    access = logged.permit()
    await logged.south.record_fetcher.fetch_key(access)
    new = logged.chain.request(BEN, logged.record)

    (answer,) = await logged.south.record_fetcher.fetch_keys([access, new], with_contents=True)

    assert await refusal_of(logged.south, access) == "access.not_logged"
    assert [(each.access, each.code) for each in answer.withheld] == [(access, "access.not_logged")]
    assert [each.access for each in answer.reads] == [new]


async def test_a_seal_goes_out_each_hour_also_without_lines_and_one_covers_an_outage(logged: Logged) -> None:
    logged.restart()
    numbers = [await logged.seal(0), await logged.seal(), await logged.seal(0.5), await logged.seal(0.5)]
    logged.look("first")
    logged.chain.wait(2 * HOUR_S)
    logged.look("second")
    logged.restart()
    numbers += [await logged.seal(3), await logged.seal(0.2)]

    assert numbers == [None, 0, 0, 1, 2, 2]
    assert logged.sealed() == {2: ["first", "second"]}


@pytest.mark.parametrize("logged", [2], indirect=True)
async def test_before_version_3_lines_are_kept_and_nothing_is_sealed(logged: Logged) -> None:
    logged.look()
    height = logged.chain.kept.head.header.height

    await logged.seal(2)

    assert (logged.chain.kept.head.header.height, len(logged.pages()[0].waiting)) == (height, 1)
    assert logged.checked() == ([], None, None)


@pytest.mark.parametrize("is_committed", [True, False], ids=["committed while the node was away", "lost"])
async def test_a_seal_that_was_pending_at_a_restart_counts_once(logged: Logged, is_committed: bool) -> None:
    logged.look("before")
    logged.chain.is_holding = True
    async with trio.open_nursery() as nursery:
        nursery.start_soon(logged.seal)
        await all_is_done()
        nursery.cancel_scope.cancel()
    logged.look("after")
    assert (len(logged.chain.held), len(logged.pages()[0].waiting)) == (1, 2)
    if not is_committed:
        logged.chain.held.clear()
    logged.chain.order_held()
    logged.chain.is_holding = False

    logged.restart()

    assert [await logged.seal(0), await logged.seal()] == [0, 1]
    assert logged.sealed() == {0: ["before"], 1: ["after"]}


async def test_after_a_restore_sealing_goes_on_and_the_lost_seals_are_named(logged: Logged) -> None:
    logged.look("sealed")
    await logged.seal()
    logged.look("waiting")
    backup = logged.back_up()
    logged.look("lost")
    assert [await logged.seal(), await logged.seal()] == [1, 2]

    logged.restart(backup)

    assert await logged.seal() == 3
    assert (logged.sealed(), logged.pages()[0].lost) == ({0: ["sealed"], 3: ["waiting"]}, ((1, 2),))
    assert logged.inspected() == (2, 2, 0, ((1, 2),), {})
    assert logged.north.access_log.has_loss_since(0)
    assert not logged.north.access_log.has_loss_since(logged.chain.wall_ms() + HOUR_S * 1000)


async def test_a_restore_counts_as_a_loss_until_the_entries_of_its_time_expire(logged: Logged) -> None:
    access_log = logged.north.access_log
    restored_ms = logged.chain.wall_ms()
    write_restore_time(logged.north.home.access_log_folder, restored_ms)
    logged.look("old")
    await logged.seal()
    logged.chain.wait(800 * 24 * HOUR_S)
    logged.look("new")
    assert (access_log.has_loss_since(restored_ms), access_log.has_loss_since(restored_ms + 1)) == (True, False)

    access_log.expire(logged.chain.time_ms, 1)

    assert not access_log.has_loss_since(0)


async def test_lines_of_several_months_and_pages_are_proved_and_name_no_other_patient(
    logged: Logged, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoints, "CHECKPOINTS_PER_PAGE", 2)
    for who in ("a", "b", "c"):
        logged.look(who)
        logged.look(who)
        logged.look("stranger", "another patient")
        await logged.seal(31 * 24)

    assert logged.sealed() == {0: ["a", "a"], 1: ["b", "b"], 2: ["c", "c"]}
    assert (len(logged.pages()), b"stranger" in msgspec.json.encode(logged.pages())) == (2, False)
    assert logged.inspected() == (3, 9, 0, (), {})


async def test_lines_that_were_deleted_for_their_age_or_forgotten_are_no_forgery(logged: Logged) -> None:
    for who in ("old", "old", "kept"):
        logged.look(who)
        logged.look(who, "another patient")
        await logged.seal(0 if who == "kept" else 1)
        logged.chain.wait(0 if who == "kept" else 800 * 24 * HOUR_S)

    logged.north.access_log.expire(logged.chain.time_ms, 1)
    logged.north.access_log.forget(["another patient"])

    assert (logged.sealed(), logged.checked().kept_ms is None) == ({2: ["kept"]}, False)
    assert logged.inspected() == (1, 1, 1, (), {})
    with pytest.raises(LogMismatchError):
        verify_log_pages([replace(logged.pages()[0], kept_from=None)], logged.verify)


async def test_only_the_last_seal_of_a_day_shows_that_the_newest_lines_are_there(logged: Logged) -> None:
    logged.look(patient="another patient")
    await logged.seal(0)
    logged.look()
    closed = []

    for hours in (1, 11, 1, 1):
        await logged.seal(hours)
        closed.append(logged.checked().closed_ms // 1000 // HOUR_S % 24)

    assert closed == [10, 10, 23, 23]
    assert verify_log_pages([replace(logged.pages()[0], secret=None, sealed=())], logged.verify).closed_ms is None


async def three_seals(logged: Logged) -> None:
    for who in ("oldest", "middle", "newest"):
        logged.look(who)
        await logged.seal(24)


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE lines SET purpose = 'HPAYMT' WHERE seal = 1",
        "UPDATE staff SET name = 'Somebody Else' WHERE id = 'middle'",
        "DELETE FROM lines WHERE seal = 1",
        "INSERT INTO lines SELECT patient, time_ms, 1, who, act, what, purpose, outcome, seal, NULL FROM lines",
        "DELETE FROM seals WHERE number = 0",
        "DELETE FROM entries WHERE seal = 1",
    ],
)
async def test_a_change_of_the_stored_log_after_its_seal_is_found(logged: Logged, change: str) -> None:
    await three_seals(logged)
    assert (len(logged.sealed()), logged.inspected()) == (3, (3, 3, 0, (), {}))

    forge(logged.north.folder / "own_log", logged.north.custodian.encryption_secrets, change)

    with pytest.raises(LogMismatchError):
        logged.checked()
    assert logged.inspected().changed


async def test_a_list_without_a_seal_or_with_anothers_receipt_is_refused(logged: Logged) -> None:
    await three_seals(logged)
    (page,) = logged.pages()
    newest, middle, oldest = page.sealed
    forgeries = [replace(page, sealed=some) for some in ((middle, oldest), (newest, oldest), (newest, middle), ())]
    forgeries += [replace(page, member="south"), replace(page, secret=bytes(32)), replace(page, secret=None)]
    for receipt in (middle.seal.receipt, None):
        other = replace(newest, seal=replace(newest.seal, receipt=receipt))
        forgeries.append(replace(page, sealed=(other, middle, oldest)))

    for forged in forgeries:
        with pytest.raises(LogMismatchError):
            verify_log_pages([forged], logged.verify)


def shown_by_command(logged: Logged, get: Callable[..., Any]) -> Any:
    """The command's answer, for a node that answers with ``get``."""
    session = SimpleNamespace(
        status=SimpleNamespace(zone=""),
        node=SimpleNamespace(get=get),
        verify=logged.verify,
        wallet=SimpleNamespace(shown=str),
    )
    with click.Context(click.Command("patient")) as context:
        context.meta["as_json"] = False
        return show_permit_reuse(session, DID, {"from": None, "to": None}, "table")


async def test_the_command_shows_the_repeats_and_which_of_them_are_checked(logged: Logged, tmp_path: Path) -> None:
    access = logged.permit()
    path = f"/v1/audit/patients/{DID}/log"
    for _ in range(3):
        await logged.south.record_fetcher.fetch_key(access)
    await logged.seal(0)
    await logged.south.record_fetcher.fetch_key(access)
    async with operating(services_of(logged.north, logged.chain), tmp_path / "node.sock") as client:
        own = await client.get(path)

    answer = shown_by_command(logged, lambda _, form, **__: msgspec.json.decode(own.content, type=form))
    changed = own.content.replace(b"TREAT", b"HPAYMT")
    with pytest.raises(CareTraceError) as forged:
        shown_by_command(logged, lambda _, form, **__: msgspec.json.decode(changed, type=form))

    assert [(each["member"], each["seal"]) for each in answer.fields["entries"]] == [("south", 0)] * 2 + [
        ("south", None)
    ]
    assert answer.text.splitlines()[1].split()[-2:] == ["3", "2"]
    assert (forged.value.code, forged.value.exit_code) == ("log.mismatch", Exit.UNVERIFIED)


async def test_over_the_network_only_the_patient_gets_their_lines(logged: Logged, tmp_path: Path) -> None:
    logged.chain.register(Actor("pat"))
    logged.grant()
    logged.look()
    services = services_of(logged.north, logged.chain, wall_ms=lambda: int(time.time() * 1000))

    async with letting_people_in(services, tmp_path / "node.sock") as client:
        answers = [await client.get(f"/v1/audit/patients/{DID}/log", auth=By(who)) for who in (PIA, BEN, Actor("pat"))]

    assert [answer.status_code for answer in answers] == [200, 403, 403]
    assert [line["what"] for line in answers[0].json()["waiting"]] == ["chart"]


async def test_a_delegate_who_may_read_sees_the_list_and_a_clinician_does_not(logged: Logged, tmp_path: Path) -> None:
    reader = Actor("dora")
    chooser = Actor("carl")
    for who, scope in ((reader, "read"), (chooser, "consent")):
        logged.chain.register(who)
        until_s = max(logged.chain.time_s, int(time.time())) + 86_400
        assert logged.chain.do("identity.delegate", Delegate(who.key, (scope,), until_s), [PIA]).code == "ok"
    logged.grant()
    await logged.north.mrn_index.link(PIA.key, [NUMBER])
    logged.look(patient=NUMBER)
    services = services_of(logged.north, logged.chain, wall_ms=lambda: int(time.time() * 1000))

    async with letting_people_in(services, tmp_path / "node.sock") as client:
        lists = [await client.get(f"/v1/looks?patient={DID}", auth=By(who)) for who in (PIA, reader, chooser, BEN)]
        paths = [f"/v1/looks/{path}&member=north&patient={DID}" for path in ("seals?log=0", "proof?line=0")]
        proofs = [await client.get(path, auth=By(BEN)) for path in paths]
        numbers = [await client.get(f"/v1/looks?number=a%7C1{more}", auth=By(PIA)) for more in ("", f"&patient={DID}")]

    assert [each.status_code for each in lists + proofs + numbers] == [200, 200, 403, 403, 403, 403, 400, 400]
    assert [each["actor_name"] for each in lists[1].json()["looks"]] == ["nurse"]


async def test_the_officer_finds_a_patient_without_a_key_by_number(logged: Logged, tmp_path: Path) -> None:
    logged.look(patient=NUMBER)
    logged.look("of another", "urn:north|18")
    await logged.seal(0)

    async with operating(services_of(logged.north, logged.chain), tmp_path / "node.sock") as client:
        client.headers["caretrace-viewer"] = "member"
        answer = (await client.get("/v1/looks", params={"number": NUMBER})).json()
        (entry,) = answer["looks"]
        proof = await client.get("/v1/looks/proof", params={"number": NUMBER, "member": "north", "line": entry["line"]})

    assert (entry["actor_name"], entry["seal"], answer["patients"], proof.status_code) == ("nurse", 0, [], 200)
    assert [each["state"] for each in answer["logs"]] == ["listed"]
