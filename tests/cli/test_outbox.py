"""What a patient has signed is carried out, once, whatever happens to the node in between."""

import json
import stat
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from caretrace.client.outbox import Outbox
from caretrace.protocol.consent import ChangeCareTeam, Revoke
from caretrace.protocol.ids import IdKind
from caretrace.protocol.people import RotateKey
from caretrace.protocol.study import ResearchRule, SetResearchRule
from caretrace.protocol.transaction import METHODS, is_lasting
from tests.support.lying_node import Lie, lying_node
from tests.support.operated_nodes import Operated, operated
from tests.support.source_tree import ROOT

pytestmark = [pytest.mark.usefixtures("unhurried"), pytest.mark.slow]

NORTH = ("--node", "north")
BRIEFLY = ("--timeout", "0.1")
GRANT = ("consent", "grant", "--patient", "pia", "--to", "ben", "--purpose", "TREAT")
EXCLUDE = ("consent", "exclude", "--patient", "pia", "--to", "south", "--category", "genetics", "--until", "90d")
LIST = ("consent", "list", "--patient", "pia")
DELEGATE = ("patient", "delegate", "--to", "dora", "--scope", "consent", "--until", "9d", "--as", "pia")
END_DELEGATION = ("patient", "end-delegation", "--patient", "pia", "--to", "dora", "--as", "pia")
HOUR_MS = 3_600_000


def statuses(network: Operated) -> list[str]:
    return [each["status"] for each in network.ask(*LIST, *NORTH)["consents"]]


def waiting(network: Operated) -> list[dict[str, Any]]:
    return network.ask("outbox", "list")["calls"]


@contextmanager
def without_quorum(network: Operated) -> Iterator[None]:
    """The node accepts calls, and no block is made."""
    network.chain.is_holding = True
    network.why_not_ready.append("no quorum")
    yield
    network.why_not_ready.clear()
    network.chain.is_holding = False


@contextmanager
def stopped(network: Operated) -> Iterator[None]:
    socket = network.folder / "north" / "run" / "node.sock"
    away = socket.rename(socket.with_name("away"))
    yield
    away.rename(socket)


def lose(network: Operated, *command: str) -> dict[str, Any]:
    """Give a command to a node that accepts its call, and then forgets it."""
    with without_quorum(network):
        answer = network.ask(*command, *NORTH, *BRIEFLY, exit_code=7)
    network.chain.held.clear()
    return answer


def land_unseen(network: Operated, *command: str) -> None:
    """Give a command whose call is committed after the command has given up."""
    with without_quorum(network):
        network.ask(*command, *NORTH, *BRIEFLY, exit_code=7)
    network.chain.order_held()


def revocation(network: Operated) -> tuple[str, ...]:
    return "consent", "revoke", network.ask(*GRANT, *NORTH)["consent"], "--as", "pia"


def register_dora(network: Operated) -> None:
    network.ask("key", "new", "dora", "--no-passphrase")
    network.ask("patient", "register", "--as", "dora", *NORTH)


def through(network: Operated, lie: Lie, *command: str, exit_code: int = 0) -> dict[str, Any]:
    home = network.folder / "other"
    with lying_node(home, network.folder / "north" / "run" / "node.sock", lie):
        return network.ask(*command, "--node", str(home), exit_code=exit_code)


def pruned(path: str, status: int, body: bytes) -> tuple[int, bytes]:
    return (503, b'{"code": "history.incomplete"}') if path.endswith("/receipt") else (status, body)


def test_only_calls_that_restrict_last_for_hours() -> None:
    one = bytes(32)
    rule = ResearchRule(
        permission="DUO:0000042",
        diseases=(),
        modifiers=(),
        categories=(),
        members=(),
        researchers=(),
        studies=(),
        until_s=None,
    )

    assert all(map(is_lasting, [Revoke(one), ChangeCareTeam(one, (), (one,)), SetResearchRule(None)]))
    assert not any(map(is_lasting, [ChangeCareTeam(one, (one,), (one,)), SetResearchRule(rule), RotateKey(one)]))
    assert not METHODS["access.emergency"].urgent


def test_the_web_pages_know_the_same_restrictions() -> None:
    source = (ROOT / "node" / "web" / "js" / "outbox.js").read_text()
    urgent = {name for name, method in METHODS.items() if method.urgent}

    assert {name for name in METHODS if f"'{name}'" in source} == urgent - {
        "identity.rotate_key",
        "network.replace_keys",
        "network.set_officers",
    }


def test_a_revocation_is_committed_22_hours_later_without_another_command(network: Operated) -> None:
    revoke = revocation(network)
    with without_quorum(network):
        network.ask(*revoke, *NORTH, *BRIEFLY, exit_code=7)

    network.chain.time_ms += 22 * HOUR_MS
    (outcome,) = network.chain.order(*network.chain.held)

    assert outcome.code == "ok"


def test_a_lost_revocation_is_shown_as_not_in_force_and_sent_by_the_next_command(network: Operated) -> None:
    lost = lose(network, *revocation(network))
    with without_quorum(network):
        meanwhile = network.run(*LIST, *NORTH)
        listed = network.ask(*LIST, *NORTH)
    network.chain.held.clear()

    later = network.run(*LIST, *NORTH)

    assert lost["error"]["code"] == "tx.not_committed"
    assert lost["error"]["message"].startswith("not yet in force")
    assert "not yet in force" in meanwhile.stdout
    assert [each["transaction"] for each in listed["outbox"]] == [lost["error"]["transaction"]]
    assert "now in force" in later.stderr
    assert (statuses(network), waiting(network)) == (["revoked"], [])
    assert network.run(*LIST, *NORTH).stderr == ""


@pytest.mark.parametrize(("outage", "exit_code"), [(without_quorum, 7), (stopped, 3)])
def test_an_exclusion_of_everybody_binds_her_delegate_after_an_outage(network: Operated, outage, exit_code) -> None:
    network.ask("key", "new", "dora", "--no-passphrase")
    network.ask("patient", "register", "--as", "dora", *NORTH)
    network.ask("patient", "delegate", "--to", "dora", "--scope", "read", "--until", "30d", "--as", "pia", *NORTH)
    exclude = ("consent", "exclude", "--patient", "pia", "--category", "genetics", *NORTH)
    with outage(network):
        kept = network.run(*exclude, *BRIEFLY)
    network.chain.held.clear()

    network.ask("outbox", "send", *NORTH)
    if "repeat this command" in kept.stderr:
        network.ask(*exclude)

    assert (kept.exit_code, "repeat this command" in kept.stderr) == (exit_code, outage is stopped)
    assert sorted(len(each["provision"]["practitioners"]) for each in network.ask(*LIST, *NORTH)["consents"]) == [0, 1]


def test_a_revocation_is_signed_while_the_node_is_stopped_and_a_grant_is_not(network: Operated) -> None:
    revoke = revocation(network)
    with stopped(network):
        kept = network.ask(*revoke, *NORTH, exit_code=3)
        network.ask(*GRANT, *NORTH, exit_code=3)
        shortened = network.refusal("consent", "revoke", revoke[2][:8], "--as", "pia", *NORTH, exit_code=3)

    assert [each["method"] for each in waiting(network)] == ["consent.revoke"]
    assert kept["outbox"] == waiting(network)
    assert "Nothing was signed" in shortened["message"]
    assert statuses(network) == ["revoked"]


def test_a_repeated_command_makes_no_second_exclusion(network: Operated) -> None:
    first = lose(network, *EXCLUDE)
    network.chain.time_ms += HOUR_MS
    with stopped(network):
        network.ask(*EXCLUDE, *NORTH, exit_code=3)
    second = lose(network, *EXCLUDE)

    answers = [network.ask(*EXCLUDE, "--node", node) for node in ("south", "north")]

    transactions = {each["transaction"] for each in (first["error"], second["error"], *answers)}
    assert len(transactions) == 1
    assert statuses(network) == ["active"]


def test_a_repeated_import_whose_grant_was_late_makes_no_second_exclusion(network: Operated, tmp_path: Path) -> None:
    made = network.ask("consent", "exclude", "--patient", "pia", "--except", "south", *NORTH)["exclusion"]
    resource = network.ask("consent", "show", made, "--format", "fhir", *NORTH)["resource"]
    network.ask("consent", "end-exclusion", made, "--as", "pia", *NORTH)
    (tmp_path / "consent.json").write_text(
        json.dumps({name: each for name, each in resource.items() if name != "modifierExtension"})
    )
    command = ("consent", "import", str(tmp_path / "consent.json"), "--for-purpose", "TREAT", *NORTH)
    network.chain.listeners.append(lambda *_: setattr(network.chain, "is_holding", True))
    network.ask(*command, *BRIEFLY, exit_code=7)
    network.chain.listeners.pop()
    network.chain.is_holding = False

    network.ask(*command)

    assert statuses(network) == ["active", "active", "ended"]


def test_an_exclusion_that_was_ended_meanwhile_is_made_again(network: Operated) -> None:
    land_unseen(network, *EXCLUDE)
    (first,) = network.ask(*LIST, *NORTH)["consents"]
    network.ask("consent", "end-exclusion", first["consent"], "--as", "pia", *NORTH)

    network.ask(*EXCLUDE, *NORTH)

    assert statuses(network) == ["active", "ended"]


def test_an_expired_exclusion_is_signed_again_also_on_an_idle_network(network: Operated) -> None:
    lose(network, *EXCLUDE)
    network.chain.time_ms += 24 * HOUR_MS

    assert statuses(network) == ["active"]
    assert waiting(network) == []


def test_an_expired_exclusion_that_was_committed_is_not_signed_again(network: Operated) -> None:
    land_unseen(network, *EXCLUDE)
    network.chain.time_ms += 24 * HOUR_MS

    assert statuses(network) == ["active"]


def test_a_node_without_old_blocks_causes_no_second_exclusion(network: Operated) -> None:
    land_unseen(network, *EXCLUDE)
    network.chain.time_ms += 24 * HOUR_MS

    sent = through(network, pruned, "outbox", "send")
    repeated = through(network, pruned, *EXCLUDE, exit_code=1)

    assert [each["status"] for each in sent["calls"]] == ["done"]
    assert repeated["error"]["code"] == "history.incomplete"
    assert statuses(network) == ["active"]


def test_an_expired_exclusion_waits_while_the_node_is_cut_off(network: Operated) -> None:
    first = lose(network, *EXCLUDE)["error"]["transaction"]
    network.chain.time_ms += 24 * HOUR_MS

    with without_quorum(network):
        network.ask("outbox", "send", *NORTH, *BRIEFLY, exit_code=7)
        network.ask(*EXCLUDE, *NORTH, *BRIEFLY, exit_code=7)

    assert network.chain.held == []
    assert [each["transaction"] for each in waiting(network)] == [first]


def test_an_expired_grant_is_signed_again_only_if_it_is_named(network: Operated) -> None:
    lost = lose(network, *GRANT)["error"]["transaction"]
    network.chain.time_ms += HOUR_MS
    network.ask("practitioner", "enrol", "ben", "--role", "nurse", "--node", "south")

    network.ask("outbox", "send", *NORTH, exit_code=4)
    before = statuses(network)
    network.ask("outbox", "send", lost[:6].upper(), *NORTH)

    assert (before, statuses(network)) == ([], ["active"])


def test_a_repeated_grant_that_has_expired_ends_when_the_new_command_says(network: Operated) -> None:
    lose(network, *GRANT, "--until", "1h")
    network.chain.time_ms += 2 * HOUR_MS

    network.ask(*GRANT, "--until", "1h", *NORTH)

    assert statuses(network) == ["active"]


def test_a_call_that_the_ledger_refuses_has_failed_for_good(network: Operated) -> None:
    with stopped(network):
        network.ask("consent", "revoke", "c-" + "a" * 52, "--as", "pia", *NORTH, exit_code=3)

    told = network.run(*LIST, *NORTH)

    assert "FAILED" in told.stderr
    assert [each["status"] for each in waiting(network)] == ["failed"]
    assert network.run(*LIST, *NORTH).stderr == ""


def test_a_dropped_call_is_not_sent(network: Operated) -> None:
    lost = lose(network, *revocation(network))["error"]["transaction"]

    network.ask("outbox", "drop", lost[:8])

    assert statuses(network) == ["active"]
    assert network.refusal("outbox", "drop", lost[:8], exit_code=5)["code"] == "call.not_found"


def test_a_revocation_outlasts_a_change_of_keys(network: Operated) -> None:
    lose(network, *revocation(network))
    outbox = network.folder / "wallet" / "outbox"
    aside = outbox.rename(network.folder / "aside")
    network.ask("key", "rotate", "pia", *NORTH)
    aside.rename(outbox)

    assert statuses(network) == ["revoked"]


def test_a_clock_that_is_hours_ahead_does_not_prevent_an_exclusion(network: Operated) -> None:
    network.ahead_ms = 14 * HOUR_MS

    network.ask(*EXCLUDE, *NORTH)

    assert statuses(network) == ["active"]


def test_no_command_asks_for_a_passphrase_only_to_sign_again(network: Operated, tmp_path: Path) -> None:
    (tmp_path / "words").write_text("correct horse battery")
    words = ("--passphrase-file", str(tmp_path / "words"))
    network.ask("key", "rotate", "pia", "--new-passphrase-file", words[1], *NORTH)
    lose(network, *EXCLUDE, *words)
    network.chain.time_ms += 24 * HOUR_MS

    before = statuses(network)
    network.ask("outbox", "send", *NORTH, *words)

    assert (before, statuses(network)) == ([], ["active"])


def test_the_order_of_changes_to_a_care_team_is_kept(network: Operated) -> None:
    team = network.ask("consent", "team", "form", "--patient", "pia", "--with", "ben", *NORTH)["team"]
    change = ("consent", "team", "change", team, "--patient", "pia")
    with without_quorum(network):
        for option in ("--leaving", "--joining", "--leaving"):
            network.ask(*change, option, "ben", *NORTH, *BRIEFLY, exit_code=7)
    network.chain.order_held()

    assert network.ask("consent", "team", "show", team, *NORTH)["practitioners"] == []


@pytest.mark.parametrize("is_renewal", [False, True])
def test_a_delegation_that_lands_after_its_end_is_ended_again(network: Operated, is_renewal: bool) -> None:
    register_dora(network)
    if is_renewal:
        network.ask(*DELEGATE, *NORTH)
    with without_quorum(network):
        for command in (DELEGATE, END_DELEGATION):
            network.ask(*command, *NORTH, *BRIEFLY, exit_code=7)
    network.chain.held.reverse()  # A block has its urgent calls first.
    network.chain.order_held()

    assert network.ask("patient", "delegates", "pia", *NORTH)["delegates"] == []
    assert waiting(network) == []


def test_the_end_of_a_delegation_succeeds_only_after_a_delegation_that_was_on_its_way(network: Operated) -> None:
    register_dora(network)
    network.ask(*DELEGATE, *NORTH)
    with without_quorum(network):
        network.ask(*DELEGATE, *NORTH, "--no-wait")
    network.chain.held.clear()

    network.ask(*END_DELEGATION, *NORTH)

    network.chain.time_ms += 60_000
    assert network.ask("patient", "delegates", "pia", *NORTH)["delegates"] == []


def test_a_call_that_nobody_waited_for_is_not_listed_as_missing(network: Operated) -> None:
    network.ask(*EXCLUDE, *NORTH, "--no-wait")

    assert network.ask(*LIST, *NORTH)["outbox"] == []


def test_a_grant_that_failed_is_no_longer_listed_when_it_was_given_again(network: Operated) -> None:
    lose(network, *GRANT)
    network.chain.time_ms += HOUR_MS
    network.ask("practitioner", "enrol", "ben", "--role", "nurse", "--node", "south")

    network.ask(*GRANT, *NORTH)

    assert (statuses(network), waiting(network)) == (["active"], [])


def test_an_exclusion_for_two_days_is_renewed_on_the_next_day(network: Operated) -> None:
    for_two_days = (*EXCLUDE[:-1], "2d")
    land_unseen(network, *for_two_days)
    network.chain.time_ms += 24 * HOUR_MS

    network.ask(*for_two_days, *NORTH)

    network.chain.time_ms += 36 * HOUR_MS
    network.ask(*GRANT, *NORTH)
    assert statuses(network) == ["active", "active", "expired"]


def test_a_grant_that_a_full_node_has_refused_is_not_sent_later(network: Operated) -> None:
    def full(path: str, status: int, body: bytes) -> tuple[int, bytes]:
        return (429, b'{"code": "mempool.full"}') if path == "/v1/transactions" else (status, body)

    with without_quorum(network):
        through(network, full, *GRANT, exit_code=1)
    network.chain.held.clear()

    assert statuses(network) == []


def test_the_same_command_at_another_hospital_is_that_hospitals_call(network: Operated) -> None:
    with without_quorum(network):
        for node in ("north", "south"):
            network.ask("practitioner", "revoke", "ben", "--node", node, *BRIEFLY, exit_code=7)

    assert [each.body.payer for each in network.chain.held] == ["north", "south"]


def test_a_waiting_exclusion_says_whose_it_is_and_that_it_covers_only_some_records(network: Operated) -> None:
    register_dora(network)
    network.ask(*DELEGATE, *NORTH)

    lost = lose(network, "consent", "exclude", "--patient", "pia", "--as", "dora", "--records-from", "2020-01-01")

    assert lost["outbox"][0]["what"] == "exclusion of everyone (with limits) for pia"


def test_a_wallet_that_has_become_read_only_still_sends_every_call(network: Operated) -> None:
    revoke = revocation(network)
    with without_quorum(network):
        for command in (EXCLUDE, revoke):
            network.ask(*command, *NORTH, *BRIEFLY, exit_code=7)
    network.chain.held.pop()
    network.chain.order_held()
    lock = network.folder / "wallet" / "outbox" / "lock"
    lock.unlink()
    lock.mkdir()

    assert statuses(network) == ["active", "revoked"]


def test_a_wallet_that_cannot_be_written_does_not_prevent_a_revocation(network: Operated) -> None:
    revoke = revocation(network)
    lock = network.folder / "wallet" / "outbox" / "lock"
    lock.unlink()
    lock.mkdir()

    done = network.run(*revoke, *NORTH)

    assert (done.exit_code, "cannot write" in done.stderr, statuses(network)) == (0, True, ["revoked"])


def test_the_outbox_is_private_and_a_damaged_file_hides_no_other(network: Operated) -> None:
    lose(network, *revocation(network))
    outbox = network.folder / "wallet" / "outbox"
    assert not any(stat.S_IMODE(path.stat().st_mode) & 0o077 for path in (outbox, *outbox.iterdir()))
    (good,) = outbox.glob("*.call")
    (outbox / "0.call").write_text("{")
    (outbox / "1.call").write_text(json.dumps(json.loads(good.read_text()) | {"name": "1", "envelope": "AAAA"}))

    assert len(network.ask("outbox", "list")["unreadable"]) == 2
    assert statuses(network) == ["revoked"]


def test_commands_at_the_same_time_store_one_exclusion(network: Operated, tmp_path: Path) -> None:
    lose(network, *EXCLUDE)
    (kept,) = Outbox(network.folder / "wallet" / "outbox").entries()
    calls = [replace(kept, name=str(number), awaited_until_s=int(time.time())) for number in range(16)]

    with ThreadPoolExecutor(16) as threads:
        stored = set(threads.map(lambda new: Outbox(tmp_path / "outbox").add(new).name, calls))

    assert len(stored) == 1


def test_a_withdrawal_that_cannot_be_signed_without_the_node_speaks_of_no_transaction(tmp_path: Path) -> None:
    with operated(tmp_path, version=8) as network:
        network.ask("key", "new", "pia", "--no-passphrase")
        network.ask("patient", "register", "--as", "pia", *NORTH)
        with stopped(network):
            short, whole = (
                network.run("study", "withdraw", study, "--as", "pia", *NORTH, *BRIEFLY).output
                for study in ("s-mfrgg", IdKind.STUDY.id(bytes(32)))
            )

        assert ("Nothing was signed" in short, "outbox drop" in short) == (True, False)
        assert ("outbox drop" in whole, len(waiting(network))) == (True, 1)
