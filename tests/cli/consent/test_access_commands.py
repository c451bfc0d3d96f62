import json
from pathlib import Path

import pytest

from tests.support.operated_nodes import Operated

EMERGENCY = (
    "access",
    "emergency",
    "--patient",
    "pia",
    "--reason",
    "OVRER",
    "--words",
    "unconscious",
    "--node",
    "south",
)
HOUR_MS = 3600 * 1000


def with_record(network: Operated, category: str = "laboratory") -> str:
    """A record of pia's at north; nothing permits ben of south to read it."""
    path = network.folder / "result.json"
    path.write_text('{"resourceType": "Observation"}')
    add = ("record", "add", str(path), "--patient", "pia", "--category", category, "--node", "north")
    record: str = network.ask(*add)["record"]
    return record


def reading(network: Operated, record: str, *more: str) -> tuple[str, ...]:
    out = str(network.folder / "read.json")
    return ("record", "get", record, "--as", "ben", "--out", out, "--node", "south", *more)


def opened(network: Operated, *more: str) -> str:
    case: str = network.ask(*EMERGENCY, "--as", "ben", *more)["case"]
    return case


def second_practitioner(network: Operated, member: str = "north", role: str = "nurse") -> None:
    network.ask("key", "new", "nan", "--kind", "practitioner", "--no-passphrase")
    network.ask("practitioner", "enrol", "nan", "--role", role, "--node", member)


def test_in_an_emergency_a_physician_reads_what_nobody_has_granted(network: Operated) -> None:
    record = with_record(network)
    before = network.refusal(*reading(network, record, "--purpose", "ETREAT"), exit_code=4)["code"]

    answer = network.ask(*EMERGENCY, "--as", "ben")
    read = network.ask(*reading(network, record, "--case", answer["case"][:9]))

    assert before == "consent.denied"
    assert answer["told"] == [network.ask("key", "show", "pia")["did"], "south", "north"]
    assert (read["case"], read["consent"]) == (answer["case"], None)
    assert json.loads((network.folder / "read.json").read_text())["resourceType"] == "Observation"


def test_an_emergency_that_is_typed_twice_is_one_unless_another_is_meant(network: Operated) -> None:
    first = opened(network, "--category", "laboratory")

    again = network.ask(*EMERGENCY, "--as", "ben", "--category", "laboratory")
    said = network.run(*EMERGENCY, "--as", "ben", "--category", "laboratory").stderr
    wider = opened(network)
    another = opened(network, "--another")

    assert (again["case"], again["already_open"], again["status"]) == (first, True, "ok")
    assert "--another" in said
    listed = network.ask("access", "cases", "--practitioner", "ben", "--node", "south")["cases"]
    assert [each["case"] for each in listed] == [another, wider, first]


def test_a_list_of_emergencies_says_when_its_limit_leaves_some_out(network: Operated) -> None:
    opened(network)
    newest = opened(network, "--another")
    listing = ("access", "cases", "--node", "north", "--limit")

    assert [each["case"] for each in network.ask(*listing, "1")["cases"]] == [newest]
    assert "Older emergencies are left out" in network.run(*listing, "1").stderr
    assert "left out" not in network.run(*listing, "2").stderr


@pytest.mark.parametrize("protocol_version", [0])
def test_an_emergency_that_permits_nothing_any_more_is_not_taken_for_an_open_one(network: Operated) -> None:
    judged = opened(network)
    network.ask("access", "review", judged, "--verdict", "unjustified", "--node", "north")
    over = opened(network)
    network.chain.time_ms += 5 * HOUR_MS

    assert len({judged, over, opened(network)}) == 3


def test_the_words_open_to_the_patient_and_to_the_members_that_were_told_and_to_nobody_else(network: Operated) -> None:
    with_record(network)
    case = opened(network, "--words", "found unconscious")

    by_patient = network.ask("access", "show", case, "--as", "pia", "--node", "south")
    by_members = [network.ask("access", "show", case, "--node", name)["words"] for name in ("north", "south")]
    by_ben = network.ask("access", "show", case, "--as", "ben", "--node", "south")

    assert by_patient["words"] == "found unconscious"
    assert by_members == ["found unconscious"] * 2
    assert (by_ben["words"], by_ben["words_sealed"]) == (None, 3)
    assert "cannot decrypt" in network.run("access", "show", case, "--as", "ben", "--node", "south").stderr
    assert "found unconscious" not in json.dumps(network.ask("ledger", "tx", by_ben["transaction"], "--node", "north"))


def test_other_hospitals_may_judge_what_one_opened_about_a_patient_of_its_own_and_read_why(network: Operated) -> None:
    second_practitioner(network, "north", "physician")
    opening = (*EMERGENCY[:-2], "--words", "found unconscious", "--as", "nan", "--node", "north")

    case = network.ask(*opening)["case"]

    shown = network.ask("access", "show", case, "--node", "south")
    assert (shown["words"], shown["reviewers"]) == ("found unconscious", ["east", "south", "west"])


@pytest.mark.slow
def test_the_patients_hospital_finds_what_waits_and_judges_it(network: Operated) -> None:
    record = with_record(network)
    case = opened(network)
    judge = ("access", "review", case, "--verdict", "unjustified", "--node")

    waiting = network.ask("access", "cases", "--open", "--node", "north")["cases"]
    own = network.refusal(*judge, "south", exit_code=4)["code"]
    reviewed = network.ask(*judge, "north")
    again = network.refusal(*judge, "north", exit_code=1)["code"]

    assert [(each["case"], each["status"], each["reviewers"]) for each in waiting] == [(case, "open", ["north"])]
    assert own == "case.own_member"
    assert (reviewed["verdict"], reviewed["reviewer"]) == ("unjustified", "north")
    assert again == "case.already_reviewed"
    assert network.ask("access", "cases", "--open", "--node", "north")["cases"] == []
    (listed,) = network.ask("access", "cases", "--patient", "pia", "--node", "north")["cases"]
    assert (listed["status"], listed["permits"], listed["reviewer"]) == ("unjustified", False, "north")
    assert network.refusal(*reading(network, record, "--case", case), exit_code=4)["code"] == "case.over"


@pytest.mark.parametrize("protocol_version", [0])
def test_an_emergency_whose_predecessor_waits_too_long_takes_a_second_of_another_hospital(network: Operated) -> None:
    record = with_record(network)
    second_practitioner(network)
    opened(network)
    network.chain.time_ms += 73 * HOUR_MS
    file = network.folder / "case.json"

    alone = network.refusal(*EMERGENCY, "--as", "ben", exit_code=4)
    (overdue,) = network.ask("access", "cases", "--practitioner", "ben", "--node", "south")["cases"]
    drafted = network.ask(*EMERGENCY, "--as", "ben", "--second", "nan", "--for-second", str(file))
    unread = network.refusal("access", "second", str(file), "--as", "nan", "--node", "north", exit_code=2)
    signed = network.ask("access", "second", str(file), "--as", "nan", "--yes", "--node", "north")

    assert alone["code"] == "emergency.second_needed"
    assert "--for-second" in alone["hint"]
    assert (overdue["status"], overdue["overdue"]) == ("open", True)
    assert (drafted["status"], drafted["member"], unread["code"]) == ("unsigned", "north", "usage")
    shown = network.ask("access", "show", signed["case"], "--node", "north")
    assert shown["second"] == network.ask("key", "show", "nan")["did"]
    assert network.ask(*reading(network, record, "--case", signed["case"]))["case"] == signed["case"]


def test_a_second_is_told_who_asks_also_after_that_one_has_replaced_their_key(network: Operated) -> None:
    second_practitioner(network)
    file = network.folder / "case.json"
    network.ask("key", "rotate", "ben", "--node", "south")
    network.ask(*EMERGENCY, "--as", "ben", "--second", "nan", "--for-second", str(file))

    asked = network.run("access", "second", str(file), "--as", "nan", "--node", "north").stderr

    assert "practitioner  ben\n" in asked


def test_a_second_signs_nothing_but_an_emergency_that_waits_for_them(network: Operated) -> None:
    second_practitioner(network)
    file = network.folder / "case.json"
    network.ask(*EMERGENCY, "--as", "ben", "--second", "nan", "--for-second", str(file))
    draft = json.loads(file.read_text())
    sign = ("access", "second", str(file), "--yes", "--node", "north", "--as")

    others = network.refusal(*sign, "pia", exit_code=4)["code"]
    file.write_text(json.dumps(draft | {"signature": "00" * 64}))
    forged = network.refusal(*sign, "nan", exit_code=6)["code"]
    file.write_text("{}")
    empty = network.refusal(*sign, "nan", exit_code=6)["code"]

    assert (others, forged, empty) == ("second.not_yours", "second.invalid", "second.invalid")
    assert network.ask("access", "cases", "--node", "north")["cases"] == []


@pytest.mark.parametrize(
    ("more", "exit_code", "code"),
    [
        (("--category", "gossip"), 2, "category.unknown"),
        (("--second", "nan"), 2, "usage"),
        (("--second", "ben", "--for-second", "x"), 4, "emergency.second_not_independent"),
        (("--words", "x" * 513), 2, "usage"),
    ],
    ids=lambda value: " ".join(value)[:30] if isinstance(value, tuple) else None,
)
def test_an_emergency_that_cannot_be_meant_so_is_refused_before_it_is_sent(
    shared: Operated, more: tuple[str, ...], exit_code: int, code: str
) -> None:
    height = shared.ask("status", "--node", "south")["height"]

    assert shared.refusal(*EMERGENCY, "--as", "ben", *more, exit_code=exit_code)["code"] == code
    assert shared.ask("status", "--node", "south")["height"] == height


@pytest.mark.parametrize("protocol_version", [8])
def test_before_version_9_an_emergency_about_genetics_is_refused(network: Operated) -> None:
    refusal = network.refusal(*EMERGENCY, "--as", "ben", "--category", "genetics", exit_code=4)

    assert refusal["code"] == "emergency.category"


def test_a_patient_opens_no_emergency(shared: Operated) -> None:
    call = (
        "access",
        "emergency",
        "--patient",
        "pia",
        "--reason",
        "OVRER",
        "--words",
        "ill",
        "--as",
        "pia",
        "--node",
        "north",
    )

    assert shared.refusal(*call, exit_code=4)["code"] == "identity.not_practitioner"


def test_whoever_has_read_has_said_so_on_the_ledger_and_says_it_once(network: Operated) -> None:
    record = with_record(network)
    read = network.ask(*reading(network, record, "--case", opened(network)))
    again = network.ask(*reading(network, record, "--access", read["access"]))
    confirm = ("access", "confirm", read["access"], "--node")

    trail = network.ask("audit", "record", record, "--node", "north")["entries"]

    assert trail[-1]["received_transaction"] == read["received"]
    assert again["received"] is None
    assert "not_confirmed" not in again
    assert network.refusal(*confirm, "south", "--as", "ben", exit_code=1)["code"] == "access.already_received"
    assert network.refusal(*confirm, "north", "--as", "pia", exit_code=4)["code"] == "access.not_yours"


def test_a_patient_is_told_what_came_of_every_wish_to_read(network: Operated) -> None:
    record = with_record(network)
    for _ in range(3):
        network.refusal(*reading(network, record, "--purpose", "ETREAT"), exit_code=4)
    read = network.ask(*reading(network, record, "--case", opened(network)))
    accesses = ("access", "list", "--patient", "pia", "--node", "north")

    told = network.ask(*accesses)
    shown = network.ask("access", "show", read["access"][:9], "--node", "north")
    text = network.run(*accesses).stdout

    assert [(each["state"], each["count"]) for each in told["accesses"]] == [
        ("denied", 3),
        ("opened", 1),
        ("received", 1),
    ]
    assert told["custodians"] == [{"member": "north", "unreachable_since": None}]
    assert len(network.ask(*accesses, "--all")["accesses"]) == 5
    assert len(network.ask("access", "list", "--practitioner", "ben", "--node", "south")["accesses"]) == 3
    assert (shown["state"], shown["access"], shown["case"]) == ("received", read["access"], read["case"])
    assert "denied: consent.denied" in text
    assert "read, in an emergency" in text
    assert network.refusal("access", "list", "--node", "north", exit_code=2)["code"] == "usage"


def test_a_case_that_is_not_there_is_not_found(shared: Operated, tmp_path: Path) -> None:
    nothing = f"b-{'a' * 52}"

    for command in (
        ("access", "show", nothing),
        ("access", "show", "b-zzz"),
        ("access", "review", nothing, "--verdict", "justified"),
        ("access", "cases", "--member", "nowhere"),
    ):
        assert shared.refusal(*command, "--node", "north", exit_code=5)["code"] in ("case.not_found", "member.unknown")
    both = ("access", "cases", "--patient", "pia", "--member", "north", "--node", "north")
    assert shared.refusal(*both, exit_code=2)["code"] == "usage"
