"""A node that may be behind says so in every result, and a restriction does not rely on its lists."""

import json
import shlex
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime

import pytest

from caretrace import Client, NotCommittedError, NotFoundError
from caretrace.client.http import NodeClient
from caretrace.protocol.ids import IdKind
from caretrace.protocol.record import HoldRecord
from tests.support.fixtures.study_exports_fixtures import HOSPITALS, Exporting
from tests.support.operated_nodes import KNOWN_OUTAGE, Operated, operated
from tests.support.program import PATIENCE_S
from tests.support.reading_commands import commands_that_ask_a_node
from tests.support.small_ledger import service

pytestmark = [pytest.mark.usefixtures("unhurried"), pytest.mark.slow]

GRANT = "consent grant --patient pia --to ben --purpose TREAT"
REVOKE = "consent revoke --patient pia --to ben"
WARNING = "may be missing, because north is not ready"


def ask(network: Operated, line: str, exit_code: int = 0):
    return network.ask(*shlex.split(line), "--node", "north", exit_code=exit_code)


def in_force(network: Operated, patient: str = "pia") -> list[str]:
    listed = ask(network, f"consent list --patient {patient}")["consents"]
    return [each["consent"] for each in listed if each["status"] == "active"]


def add_record(network: Operated) -> str:
    (network.folder / "note.txt").write_text("Allergic to penicillin.")
    return ask(network, f"record add {network.folder}/note.txt --patient pia --category note --new")["record"]


def client_of_pia(network: Operated) -> Client:
    return Client(network.folder / "north", network.folder / "wallet", signer="pia", timeout_s=PATIENCE_S)


def newest_block(network: Operated) -> datetime:
    return datetime.fromtimestamp(network.chain.kept.head.header.time_ms / 1000, UTC)


# --- Every result says it ---------------------------------------------------------------------------------------------

SIGNED_READS = ("access show", "consent check", "consent requests", "consent research show", "mail show")


def test_every_reading_command_says_that_its_node_may_be_behind(network, monkeypatch):
    real = {"r-mfrgg": add_record(network), "c-mfrgg": ask(network, GRANT)["consent"]}
    monkeypatch.chdir(network.folder)
    network.why_not_ready.append(KNOWN_OUTAGE)
    marked, silent = [], []

    for name, flags, example in commands_that_ask_a_node():
        if "--passphrase-file" in flags and name not in SIGNED_READS:
            continue
        words = [real.get(word, word) for word in example]
        responses = network.responses
        done = network.run(*words, "--node", "north", "--json")
        if network.responses == responses or done.exit_code not in (0, 5):
            continue
        fields = json.loads(done.stdout)
        if "transaction" not in fields:
            (marked if "known_until" in fields else silent).append(name)

    assert silent == []
    assert len(marked) > 60
    assert {"consent list", "consent check", "practitioner show", "record list", "members list"} <= {*marked}


@pytest.mark.parametrize(
    "line",
    ["consent list --patient pia", "audit patient pia", "consent show c-aaaaaaaa", "ledger follow --from 1 --count 1"],
)
def test_the_warning_appears_once_and_only_during_the_outage(network, line):
    def told() -> str:
        return network.run(*line.split(), "--node", "north").stderr

    before = told()
    network.why_not_ready.append(KNOWN_OUTAGE)
    during = told()
    network.why_not_ready[:] = ["the disk has 3 MiB left"]

    assert [each.count(WARNING) for each in (before, during, told())] == [0, 1, 0]


@pytest.mark.parametrize("command", ["status", "health"])
def test_a_command_about_the_node_itself_does_not_repeat_that_it_is_not_ready(network, command):
    network.why_not_ready.append(KNOWN_OUTAGE)

    assert WARNING not in network.run(command, "--node", "north").output


def test_a_period_that_ends_before_the_newest_block_gets_no_warning(network):
    network.why_not_ready.append(KNOWN_OUTAGE)

    assert "known_until" not in ask(network, "audit patient pia --until 1d")
    assert datetime.fromisoformat(ask(network, "audit patient pia --from 1d")["known_until"]) == newest_block(network)


def test_the_results_of_the_library_say_it(network, caplog):
    record, consent = add_record(network), ask(network, GRANT)["consent"]
    pia = client_of_pia(network)

    def results():
        check = pia.consents.check(record, to="ben", purpose="TREAT")
        lists = pia.consents.of_patient(), pia.records.of_patient(), pia.trails.of_patient()
        return {each.known_until for each in (*lists, check, pia.consents.get(consent))}

    assert results() == {None}
    network.why_not_ready.append(KNOWN_OUTAGE)
    assert results() == {newest_block(network)}
    assert caplog.text.count(WARNING) == 5
    with pytest.raises(NotFoundError, match=WARNING) as missing:
        pia.consents.get("c-aaaaaaaa")
    assert "known_until" in missing.value.facts


# --- Restrictions -----------------------------------------------------------------------------------------------------


@contextmanager
def missed(network: Operated) -> Iterator[None]:
    """What is sent here is committed elsewhere. The node gets it when it asks the validators, or commits."""
    network.chain.is_holding = True
    yield
    network.chain.is_holding = False
    transactions, network.chain.held = network.chain.held, []
    assert transactions

    def arrive() -> None:
        if vars(network.chain).pop("order_held", None):
            network.chain.order(*transactions)
        network.chain.order_held()

    network.chain.order_held = arrive
    network.on_confirming.append(arrive)


def sign_elsewhere(network: Operated, line: str, node: str = "north") -> None:
    """Send a transaction from another device, whose outbox the first one does not see."""
    other = shutil.copytree(network.folder / "wallet", network.folder / "phone", dirs_exist_ok=True)
    network.ask(*line.split(), "--no-wait", "--wallet", str(other), "--node", node)
    shutil.rmtree(other)


@pytest.mark.parametrize("known", [0, 1])
def test_a_consent_that_the_node_has_missed_is_revoked_too(network, known):
    for _ in range(known):
        ask(network, f"{GRANT} --until 7d")
    with missed(network):
        sign_elsewhere(network, GRANT)

    revoked = ask(network, REVOKE)

    assert (len(revoked["consents"]), revoked["other_grounds"], in_force(network)) == (known + 1, [], [])


def test_a_consent_that_has_ended_elsewhere_does_not_stop_the_others(network):
    old, kept = (ask(network, f"{GRANT} --until {days}d")["consent"] for days in (7, 9))
    with missed(network):
        sign_elsewhere(network, f"consent revoke {old} --as pia")

    assert (ask(network, REVOKE)["consents"], in_force(network)) == ([kept], [])


@pytest.mark.parametrize("known", [0, 1])
def test_a_revocation_that_is_not_confirmed_says_what_it_did_and_where_to_repeat_it(network, known):
    consents = [ask(network, GRANT)["consent"] for _ in range(known)]
    network.is_cut_off = True

    failed = ask(network, REVOKE, exit_code=7)

    error = failed["error"]
    # The stop is sent even if the node knows no consent.
    assert (error["code"], len(failed["transactions"]), in_force(network)) == ("restriction.unfinished", 1, [])
    assert all(each in error["message"] for each in ("there may be more", *(consents or ["Nothing was revoked"])))
    assert "south" in error["hint"]
    assert "north" not in error["hint"]
    with pytest.raises(NotCommittedError, match="not finished"):
        client_of_pia(network).consents.revoke_all(to="ben")


@pytest.mark.parametrize(("protocol_version", "method"), [(8, "consent.revoke"), (9, "consent.stop")])
def test_without_a_quorum_the_known_revocation_waits_in_the_outbox_and_the_error_names_the_rest(network, method):
    ask(network, GRANT)
    network.chain.is_holding = True
    network.why_not_ready.append(KNOWN_OUTAGE)

    failed = ask(network, f"{REVOKE} --timeout 0.1", exit_code=7)

    assert [each["method"] for each in failed["outbox"]] == [method]
    assert "There may be more" in failed["error"]["message"]


@pytest.mark.parametrize(("protocol_version", "lists"), [(8, 2), (9, 3)])
def test_in_a_healthy_network_a_revocation_asks_the_validators_once(network, monkeypatch, lists):
    ask(network, GRANT)
    paths, exchange = [], NodeClient.exchange

    def counted(node, method, target, *more, **options):
        paths.append(target.partition("?")[0])
        return exchange(node, method, target, *more, **options)

    monkeypatch.setattr(NodeClient, "exchange", counted)
    ask(network, REVOKE)
    revoking = paths.count("/v1/confirmed"), paths.count("/v1/consents")
    ask(network, "consent list --patient pia")

    assert revoking == (1, lists)
    assert paths.count("/v1/confirmed") == 1


@pytest.mark.parametrize("line", ["record erase {} --as pia", "patient close --as pia --yes"])
def test_an_erasure_reaches_a_version_that_the_node_has_missed(network, line):
    record = add_record(network)
    (network.folder / "note.txt").write_text("Allergic to amoxicillin.")
    with missed(network):
        sign_elsewhere(network, f"record amend {record} {network.folder}/note.txt")

    ask(network, line.format(record))

    records = ask(network, "record list --patient pia")["records"]
    assert records
    assert all(each["erasure"] for each in records)


@pytest.mark.parametrize(
    "line", ["record erase {} --as pia", "patient close --as pia --yes", "record take-back {} --from south --as pia"]
)
def test_other_restrictions_from_a_list_fail_if_it_is_not_confirmed(network, line):
    record = add_record(network)
    ask(network, "consent grant --patient pia --to south --action share --purpose TREAT")
    holding = HoldRecord(IdKind.RECORD.parse(record))
    assert network.chain.do("record.hold", holding, [service("south")], "south").code == "ok"
    network.is_cut_off = True

    failed = ask(network, line.format(record), exit_code=7)

    assert (failed["error"]["code"], bool(failed["transactions"])) == ("restriction.unfinished", True)


def test_taking_back_reaches_a_copy_of_another_version_that_the_node_has_missed(network):
    first = add_record(network)
    (network.folder / "note.txt").write_text("Allergic to amoxicillin.")
    second = ask(network, f"record amend {first} {network.folder}/note.txt")["record"]
    ask(network, "consent grant --patient pia --to south --action share --purpose TREAT")
    with missed(network):
        network.chain.held.append(
            network.chain.sign("record.hold", HoldRecord(IdKind.RECORD.parse(second)), [service("south")], "south")
        )

    taken = ask(network, f"record take-back {first} --from south --as pia")

    assert [each["record"] for each in taken["records"]] == [second]


@pytest.fixture(scope="module")
def research(tmp_path_factory):
    with operated(tmp_path_factory.mktemp("r"), names=HOSPITALS) as network:
        yield Exporting(network)


@pytest.mark.parametrize("has_rule", [False, True], ids=["public", "encrypted"])
@pytest.mark.parametrize("line", ["study withdraw {}", "consent research end"])
def test_leaving_a_study_ends_a_consent_that_the_node_has_missed(research, line, has_rule):
    network, study = research.network, research.begin().study
    name = f"pia{study[2:8]}"
    network.ask("key", "new", name, "--no-passphrase")
    research.do("patient register", name)
    if has_rule:
        research.do("consent research set --permission GRU", name)
    with missed(network):
        sign_elsewhere(network, f"consent grant --to {study} --purpose HRESCH --as {name}", "south")

    left = research.do(line.format(study), name)

    assert (len(left["revoked"]), in_force(network, f"{name} --whole-ledger")) == (1, [])
