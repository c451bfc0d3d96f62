"""An outside service that hangs delays only what needs it. It is named, and fails at once until it is back.

A service hangs until the test releases it, and the tests move the clock. So whoever is served meanwhile has not waited.
"""

import os
import threading
from base64 import b64encode
from collections.abc import Awaitable, Callable
from functools import partial
from operator import methodcaller
from typing import NamedTuple

import pytest
import trio
import trio.testing

from node.formats.analysis.file_links import FileLink
from node.hospital.ehr.fhir.client import CHECK_S, EhrError
from node.hospital.ehr.fhir.linked_files import fetch_file
from node.hospital.ehr.fhir.threads import run_ehr_request
from node.hospital.ehr.hl7.inbox_queue import RETRY_S
from node.hospital.member import priorities, service_watch
from node.hospital.member.priorities import Priority, at_priority
from node.hospital.member.service_watch import probe_service
from node.hospital.member.threads import disk_thread_limiter, in_thread
from node.hospital.vault.errors import VaultError, VaultUnreachableError
from node.hospital.vault.vault import SMALL_BYTES_MAX
from node.outside_service import THREADS_MAX, OutsideService
from node.settings.config import CONVERTED_MESSAGES
from tests.support.clinical_files import hl7_message
from tests.support.converting_town import converting_town
from tests.support.ehr_network import ehr_town, with_gateway
from tests.support.fhir_gateways import PIA
from tests.support.fixtures.ehr_faults_fixtures import pass_time
from tests.support.fixtures.ehr_sync_fixtures import ALLERGY, PENICILLIN, copy
from tests.support.mock_ehr import entry, mock_ehr
from tests.support.patience import PATIENCE_S

USERS = 20
DEADLINE_S = 3600.0
"""Only a jump of the clock reaches it."""


@pytest.fixture
def clock():
    return trio.testing.MockClock(rate=1)


async def until(condition):
    with trio.fail_after(PATIENCE_S):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(0.01)


class Hang:
    """Keeps the calls of some functions from returning, and counts them."""

    def __init__(self):
        self.ended = threading.Event()
        self.calls = []

    def over(self, patch, owner, *names):
        for name in names:
            patch.setattr(owner, name, partial(self._call, getattr(owner, name)))

    def _call(self, function, *arguments):
        self.calls.append(None)
        self.ended.wait()
        return function(*arguments)


@pytest.fixture
def hang():
    made = Hang()
    yield made
    made.ended.set()


class Outside(NamedTuple):
    service: OutsideService
    probe: Callable[[], object]
    use: Callable[[], Awaitable[object]]
    problem: Callable[[], str]
    functions: tuple
    callers: int


def conditions_of(town):
    return " ".join(each.code for each in town.source.conditions())


async def the_ehr(town, _):
    client = town.source.client
    search = partial(client.search, "Condition?patient=p1")
    return Outside(
        client.service, search, partial(run_ehr_request, search), partial(conditions_of, town), (town.ehr, "answer"), 60
    )


async def a_host_of_files(town, host):
    client = town.source.client
    use = partial(run_ehr_request, fetch_file, client, "DocumentReference/d1", FileLink(host.signed_link(b"Letter")))
    probe = partial(client.probe_file_host, host.origin)
    return Outside(client.file_hosts[host.origin], probe, use, partial(conditions_of, town), (host, "answer"), 20)


async def the_vaults_files(town, _):
    vault = town.north.vault
    blob, file = vault.begin()
    with file:
        file.write(bytes(2 * SMALL_BYTES_MAX))
        file.keep()
    use = partial(in_thread, vault.read, blob, 0, reads_only=True)
    functions = (vault.files, "read", "check")
    return Outside(
        vault.service,
        partial(methodcaller("check"), vault.files),
        use,
        lambda: town.north.vault_watch.problem,
        functions,
        60,
    )


@pytest.mark.parametrize(
    ("make", "problem"),
    [(the_ehr, "ehr_down"), (a_host_of_files, "file_host_down"), (the_vaults_files, "large records does not answer")],
)
async def test_a_service_that_hangs_holds_up_nobody_else(tmp_path, monkeypatch, clock, hang, make, problem):
    monkeypatch.setattr("node.hospital.ehr.fhir.client.TIMEOUT_S", DEADLINE_S)
    monkeypatch.setattr(priorities, "WAIT_S_MAX", DEADLINE_S)
    with mock_ehr() as host:
        async with ehr_town(tmp_path, file_origins=(host.origin,)) as town, with_gateway(town):
            await copy(town, PENICILLIN)
            outside = await make(town, host)
            outside.service.deadline_s = DEADLINE_S
            errors = []

            async def use_service():
                with at_priority(Priority.READER), pytest.raises((EhrError, VaultError)) as raised:
                    await outside.use()
                errors.append(str(raised.value))

            async def do_something_else():
                assert await town.texts(ALLERGY) == ["Penicillin"]
                await trio.to_thread.run_sync(bool)  # As the pharmacy does.
                with at_priority(Priority.FEED):
                    await in_thread(bool)
                if make is not the_ehr:
                    await run_ehr_request(town.source.client.read, "Patient/p1")

            hang.over(monkeypatch, *outside.functions)
            async with trio.open_nursery() as nursery:
                try:
                    nursery.start_soon(probe_service, outside.service, outside.probe, Exception)
                    for _ in range(outside.callers):
                        nursery.start_soon(use_service)
                    await until(lambda: len(hang.calls) == THREADS_MAX + 1)

                    with trio.fail_after(PATIENCE_S):
                        async with trio.open_nursery() as users:
                            for _ in range(USERS):
                                users.start_soon(do_something_else)
                    assert (errors, outside.problem()) == ([], "")

                    clock.jump(DEADLINE_S)
                    await until(lambda: len(errors) == outside.callers)
                    await use_service()
                    assert (problem in outside.problem(), len(hang.calls)) == (True, THREADS_MAX + 1)
                    assert {"does not answer within" in each for each in errors} == {True}
                finally:
                    hang.ended.set()

            await outside.use()
            await until(lambda: disk_thread_limiter().total_tokens == THREADS_MAX)
            assert outside.problem() == ""


@pytest.mark.parametrize(
    ("error", "takes_s", "is_down"),
    [
        (None, 9, False),
        (VaultUnreachableError("no"), 0, False),
        (VaultUnreachableError("no"), 9, True),
        (VaultError("no"), 9, False),
    ],
    ids=["slow", "refuses at once", "fails slowly", "refuses only the probe"],
)
async def test_a_service_is_down_only_if_calls_would_wait_in_vain(clock, error, takes_s, is_down):
    service = OutsideService("the bucket", DEADLINE_S, VaultUnreachableError)

    def probe():
        trio.from_thread.run_sync(clock.jump, takes_s)
        if error:
            raise error

    await probe_service(service, probe, VaultError)

    assert (service.is_down, service.problem) == (is_down, str(error or ""))


async def test_a_running_node_names_each_service_within_a_minute(tmp_path):
    async with ehr_town(tmp_path, file_origins=("https://files.example",)) as town:
        client = town.source.client
        services = (client.service, *client.file_hosts.values(), town.north.vault.service)

    assert max(each.deadline_s for each in services) + service_watch.PAUSE_S + CHECK_S < 60


# --- Letters while the vault's files hang -----------------------------------------------------------------------------


def large_text():
    return b64encode(os.urandom(2 * SMALL_BYTES_MAX)).decode()


async def test_a_write_that_was_left_leaves_no_part_behind(tmp_path, monkeypatch, hang):
    async with ehr_town(tmp_path) as town:
        vault = town.north.vault
        hang.over(monkeypatch, vault.files, "begin")
        _, file = vault.begin()
        file.write(bytes(2 * SMALL_BYTES_MAX))
        parts = partial(vault.files.folder.path.glob, "*.part")

        async def keep():
            with file, pytest.raises(VaultUnreachableError):
                await in_thread(file.keep)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep)
            await until(lambda: hang.calls)
            vault.service.set_down("it hangs")
        hang.ended.set()

        await until(lambda: not vault.service._threads and not [*parts()])


async def test_letters_of_the_feed_wait_for_the_files_with_one_attempt_for_all_and_let_an_allergy_pass(tmp_path, clock):
    feed = {"mllp": "127.0.0.1:2575", "mllp_store": (*CONVERTED_MESSAGES,), "mllp_ack": "received"}
    async with converting_town(tmp_path, **feed) as town:
        inbox = town.north.ehr.inbox
        attempts = []
        attempt = inbox._attempt
        inbox._attempt = lambda entry: attempts.append(entry.kind) or attempt(entry)

        async def work():
            attempts.clear()
            await inbox.step()
            await town.settle()

        town.north.vault.service.set_down("it hangs")
        letters = [
            hl7_message("MDM^T02", f"TXA|1|DS{'|' * 10}D{each}", f"OBX|1|TX|||{large_text()}") for each in range(3)
        ]
        for message in (*letters, hl7_message("ADT^A08", "AL1|1|DA|^Latex")):
            await town.north.ehr.admissions.handle_message(message)
        await work()
        assert await town.search(ALLERGY) == ["Latex"]
        others, gaps = await town.town.search("DocumentReference")
        assert (gaps, inbox.metrics()[:2]) == (["source.copying"], (3, 0))

        clock.jump(RETRY_S)
        await work()
        assert attempts == ["MDM"]

        town.north.vault.service.set_down("")
        clock.jump(RETRY_S)
        await work()
        found, gaps = await town.town.search("DocumentReference")
        assert (len(found) - len(others), gaps, inbox.store.entries()) == (3, [], [])


async def test_a_letter_of_the_ehr_waits_for_the_files_and_the_rest_of_its_chart_is_copied(tmp_path):
    def letter(own_id, text):
        attachment = {"contentType": "text/plain", "data": b64encode(text.encode()).decode()}
        return entry("DocumentReference", own_id, own_id, content=[{"attachment": attachment}])

    biopsy = entry("Flag", "p", "Biopsy") | {"resourceType": "Procedure", "status": "completed"}
    async with ehr_town(tmp_path, searches=("DocumentReference", "Procedure")) as town, with_gateway(town):
        town.north.vault.service.set_down("it hangs")
        await copy(town, letter("large", large_text()), letter("small", "Seen"), biopsy)
        assert await town.problems() == [("DocumentReference/large", "source.failed")]
        copied = (await town.source.progress.copies(PIA.key)).entries
        assert (await town.texts("Procedure"), [*copied]) == (["Biopsy"], ["DocumentReference/small", "Procedure/p"])

        town.north.vault.service.set_down("")
        await pass_time(town, 11)
        copied = (await town.source.progress.copies(PIA.key)).entries
        assert (await town.problems(), "DocumentReference/large" in copied) == ([], True)
