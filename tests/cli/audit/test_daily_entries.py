"""What the operator's commands show about a patient is in her list, once a day, and in the officer's reports."""

from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import trio

from caretrace.client.times import rfc3339_from_ms
from caretrace.keys.did import encode_did
from cli.options import current_os_user_name
from node.hospital.access_log.days import start_of_local_day_ms
from node.hospital.access_log.entries import DAILY, EHR, LEDGER, group_by_person_and_day
from node.hospital.access_log.store import AccessLogStorageError
from tests.cli.conftest import enrol
from tests.support.audit_trail_ledger import holder
from tests.support.fixtures.combined_audit_trail_fixtures import LOOKS, NUMBER, link
from tests.support.operated_nodes import Operated, operated
from tests.support.terminal import on_screen

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000


class North:
    """Pia has a record at north, and wants it corrected. The operator has none of her keys."""

    def __init__(self, network: Operated) -> None:
        self.network = network
        network.chain.time_ms = start_of_local_day_ms(network.chain.time_ms + 26 * HOUR_MS, None) + 9 * HOUR_MS
        enrol(network)
        self.pia = encode_did(holder(network, "pia").key)
        (network.folder / "result.json").write_text('{"resourceType": "Observation"}')
        self.record = self.type(f"record add {network.folder / 'result.json'} --patient pia --category laboratory")[
            "record"
        ]
        self.type(f"record request-correction {self.record} --reason anaemia --as pia")
        link(network, "pia", NUMBER)
        self.type(f"patient name {NUMBER} --family Holm --given Pia --born 1960-01-01")
        self.operators_wallet = f"--wallet {network.folder / 'empty'}"

    def type(self, words: str, node: str = "north", exit_code: int = 0) -> dict[str, Any]:
        return self.network.ask(*words.split(), "--node", node, exit_code=exit_code)

    def as_operator(self, words: str) -> str:
        return on_screen(self.network, f"{words} --node north {self.operators_wallet}")

    def entries(self) -> list[tuple[str, str]]:
        found = self.network.nodes["north"].access_log.entries_of([self.pia, NUMBER]).lines
        return sorted((each.role, each.line.what) for each in found if each.line.purpose == DAILY)


@pytest.fixture
def north(tmp_path: Path) -> Iterator[North]:
    with operated(tmp_path, names=("north", "south")) as network:
        yield North(network)


def test_each_of_the_operators_commands_leaves_one_entry_a_day(north: North) -> None:
    commands = {
        f"record correction {north.record}": "request for a correction",
        f"record show {north.record}": "list of records",
        f"treatment list --patient {north.pia}": "treatments",
        "patient find Holm --born 1960-01-01": "name and number",
        f"consent list --patient {north.pia}": "consents",
    }
    assert north.entries() == []

    for command, what in commands.items():
        north.as_operator(command)
        assert ("operator", what) in north.entries(), command
        north.network.chain.time_ms += HOUR_MS
        north.as_operator(command)

    assert north.entries() == sorted(("operator", what) for what in commands.values())
    assert "saw your request for a correction" in north.network.run(*LOOKS).stdout
    north.network.chain.time_ms += 24 * HOUR_MS
    north.as_operator(f"record correction {north.record}")
    assert north.entries().count(("operator", "request for a correction")) == 2


def test_her_own_commands_on_the_nodes_machine_leave_none(north: North) -> None:
    for command in (
        f"record correction {north.record} --as pia",
        "consent list --patient pia",
        "treatment list --patient pia",
    ):
        north.type(command)
    north.type(f"record get {north.record} --as pia --out {north.network.folder / 'own.json'}")

    assert north.entries() == []


def test_a_check_of_a_read_is_logged_although_it_names_only_the_record(north: North) -> None:
    ben = encode_did(holder(north.network, "ben").key)

    north.type(f"consent check --record {north.record} --to {ben} --purpose TREAT {north.operators_wallet}")

    assert north.entries() == [("program", "consents")]


def test_a_list_that_starts_within_a_day_says_that_it_may_lack_a_daily_entry(north: North) -> None:
    day_ms = start_of_local_day_ms(north.network.chain.time_ms, None)

    lists = [north.network.run(*LOOKS, "--from", rfc3339_from_ms(day_ms + hour * HOUR_MS)).stdout for hour in (0, 5)]

    assert ["logged once a day" in each for each in lists] == [False, True]


@pytest.mark.parametrize(("role", "rows"), [("physician", 1), ("operator", 2)])
def test_an_operator_who_states_a_readers_name_does_not_vanish_behind_the_read(role: str, rows: int) -> None:
    both = {"time": "2027-01-04T09:00:00Z", "member": "north", "action": "read", "outcome": "ok", "actor_name": "Ben"}
    read = both | {"origin": LEDGER, "actor": "did:key:ben", "served": "ab", "transaction": "cd"}
    logged = both | {"origin": EHR, "actor": "ef", "actor_role": role, "what": "consents", "line": "01"}

    assert len(group_by_person_and_day([read, logged], lambda time: time[:10])) == rows


def test_a_script_is_listed_behind_the_people(north: North) -> None:
    north.type(f"record correction {north.record} {north.operators_wallet}")

    rows = north.network.ask(*LOOKS)["looks"]

    assert [(row["folded"], row["entries"][0]["what"]) for row in rows] == [("programs", "request for a correction")]


@pytest.mark.parametrize(
    ("from_hour", "kinds"),
    [(-1, "request for a correction"), (5, "request for a correction (logged earlier that day)"), (16, None)],
)
def test_a_breach_report_counts_an_entry_for_the_rest_of_its_day(
    north: North, from_hour: int, kinds: str | None
) -> None:
    chain = north.network.chain
    start = datetime.fromtimestamp((chain.time_ms + from_hour * HOUR_MS) // 1000, UTC).isoformat()
    north.as_operator(f"record correction {north.record}")
    chain.time_ms += 20 * HOUR_MS
    asking = (
        "officer",
        "breach",
        f"{current_os_user_name()} as operator@caretrace-offices",
        "--from",
        start,
        "--noticed",
        "1h",
        "--node",
        "north",
    )

    patients = north.network.ask(*asking)["patients"]

    assert [(each["did"], each["kinds"]) for each in patients] == ([(north.pia, [kinds])] if kinds else [])
    assert ("repeating it on the same day" in north.network.run(*asking).output) == (from_hour == 5)


def test_a_broken_log_refuses_her_words_but_stops_no_revocation_emergency_or_read(north: North) -> None:
    consent = north.type("consent grant --patient pia --to ben --purpose TREAT")["consent"]
    reading = f"record get {north.record} --as ben --out {north.network.folder / 'read.json'}"
    full = AccessLogStorageError("the disk is full")

    with patch.object(north.network.nodes["north"].access_log, "ingest", side_effect=full):
        refusal = north.type(f"record correction {north.record} {north.operators_wallet}", exit_code=1)
        listed = north.type(f"consent list --patient {north.pia} {north.operators_wallet}")["consents"]
        found = north.type(f"patient find Holm --born 1960-01-01 {north.operators_wallet}")["patients"]
        north.type(f"{reading} --purpose TREAT", "south")
        north.type("consent revoke --to ben --patient pia")
        case = north.type("access emergency --patient pia --reason OVRER --words unconscious --as ben", "south")["case"]
        north.type(f"{reading}.2 --case {case}", "south")

    assert "anaemia" not in str(refusal)
    assert ([each["consent"] for each in listed], len(found)) == ([consent], 1)


def test_one_refused_attempt_is_one_row(north: North) -> None:
    north.type(f"record get --patient pia --purpose TREAT --as ben --out {north.network.folder / 'a'}", "south", 4)
    south = north.network.nodes["south"]
    south.refused_openings.report(holder(north.network, "pia").key, holder(north.network, "ben").key)
    trio.run(south.refused_openings.step)

    rows = north.network.ask("audit", "patient", "pia", "--looks", "--node", "south")["looks"]
    attempts = [row for row in rows if any(each["outcome"] != "ok" for each in row["entries"])]
    text = north.network.run("audit", "patient", "pia", "--looks", "--node", "south").stdout

    assert [sorted(each["action"] for each in row["entries"] if each["outcome"] != "ok") for row in attempts] == [
        ["open-without-access", "open-without-access", "read"]
    ]
    assert "had no access" not in text
