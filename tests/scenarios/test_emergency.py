"""Breaking the glass: who reads against the patient's consents, who is told, who judges, and what it costs to abuse it.

Pia's records lie at north, and she has granted nothing. South's physicians may open an emergency and read at once; she
and every hospital that is concerned are told in the same block; north, never south, judges whether it was one.
"""

import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from caretrace.client.errors import CareTraceError
from caretrace.client.http import Json
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.codec import parse_typed_id, typed_id
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.transaction import derived_id
from tests.support.hostile_network import found
from tests.support.jumping_clock import COMPILER, build_clock, give_clock, let_pass, needs_compiler
from tests.support.raw_transactions import caller, ordered
from tests.support.running_network import RunningNetwork, running_network

pytestmark = pytest.mark.cluster

MIB = 1 << 20
PARAMETERS = Parameters()
AT = {"pia": "north", "ben": "south", "kim": "south", "clara": "south", "dora": "east"}


class Ward:
    """What people do here, each at the node of their own hospital."""

    def __init__(self, network: RunningNetwork) -> None:
        self.network = network
        self.out = network.folder / "read.bin"

    def do(self, who: str, *words: str) -> dict[str, Any]:
        return self.network.ask(*words, "--as", who, "--node", AT[who])

    def refused(self, who: str, *words: str, exit_code: int = 4) -> str:
        code: str = self.network.refusal(*words, "--as", who, "--node", AT[who], exit_code=exit_code)["code"]
        return code

    def add(self, content: bytes, *more: str) -> str:
        path = self.network.folder / "content.bin"
        path.write_bytes(content)
        add = ("record", "add", str(path), "--patient", "pia", "--category", "laboratory", "--node", "north", *more)
        record: str = self.network.ask(*add)["record"]
        return record

    def emergency(self, *more: str) -> tuple[str, ...]:
        why = ("--reason", "OVRER", "--words", "found unconscious")
        return ("access", "emergency", "--patient", "pia", *why, "--another", *more)

    def reading(self, record: str, *how: str) -> tuple[str, ...]:
        return ("record", "get", record, *how, "--out", str(self.out))

    def judge(self, case: str, verdict: str, member: str = "north", **other: Any) -> dict[str, Any]:
        return self.network.ask("access", "review", case, "--verdict", verdict, "--node", member, **other)

    def key_refusal(self, access: bytes) -> str:
        """Ask south's node for the key of a permit; the code by which it is withheld, or empty."""
        try:
            self.network.node("south", 60).post(f"/v1/accesses/{typed_id('a', access)}/key", {}, Json)
        except CareTraceError as error:
            return error.code
        return ""


@pytest.fixture(scope="module")
def ward(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ward]:
    folder = tmp_path_factory.mktemp("n")
    # From version 3 on, the first test's verdict would make the next emergencies need a second hospital.
    found(folder / "net", PARAMETERS, guests=(), version=2)
    for place in RunningNetwork(folder / "net").places:
        give_clock(RunningNetwork(folder / "net"), place.name)
    environment = build_clock(folder) if COMPILER else None
    with running_network(folder / "net", environment=environment, is_one_story=True) as network:
        for name, role in (("ben", "physician"), ("kim", "physician"), ("clara", "clerk"), ("dora", "nurse")):
            network.ask("key", "new", name, "--kind", "practitioner", "--no-passphrase")
            network.ask("practitioner", "enrol", name, "--role", role, "--node", AT[name])
        network.ask("key", "new", "pia", "--no-passphrase")
        network.ask("patient", "register", "--as", "pia", "--node", "north")
        yield Ward(network)


def test_a_physician_breaks_the_glass_and_another_hospital_judges_it(ward: Ward) -> None:
    do = ward.do
    refused = ward.refused
    network = ward.network
    content = secrets.token_bytes(MIB)
    record = ward.add(content)

    # Nobody has granted ben anything. In an emergency he has the record at once.
    assert refused("ben", *ward.reading(record, "--purpose", "TREAT")) == "consent.denied"
    case = do("ben", *ward.emergency("--words", "found unconscious"))["case"]
    read = do("ben", *ward.reading(record, "--case", case))
    assert ward.out.read_bytes() == content
    assert (read["case"], read["consent"]) == (case, None)

    # The patient and the hospitals concerned were told in the block that opened it; the words are for them alone.
    opened = network.ask("ledger", "tx", do("pia", "access", "show", case)["transaction"], "--node", "west")
    assert [event["kind"] for event in opened["events"]] == ["emergency.opened", "notice.given", "notice.given"]
    assert [event["member"] for event in opened["events"]] == ["south", "south", "north"]
    trail = network.ask("audit", "patient", "pia", "--node", "north")["entries"]
    line = next(line for line in trail if line.get("case") == case)
    assert (line["action"], line["height"], line["reason"]) == ("emergency", opened["height"], "OVRER")
    assert do("pia", "access", "show", case)["words"] == "found unconscious"
    assert [network.ask("access", "show", case, "--node", name)["words"] for name in ("north", "west")] == [
        "found unconscious",
        None,
    ]

    # North's privacy officer finds it with its deadline. South, whose physician it was, may not judge it.
    (waits,) = [each for each in open_cases(ward, "north") if each["case"] == case]
    assert (waits["reviewers"], waits["overdue"], waits["permits"]) == (["north"], False, True)
    own = network.refusal("access", "review", case, "--verdict", "justified", "--node", "south", exit_code=4)
    assert own["code"] == "case.own_member"

    # Found unjustified, it permits nothing any more, nor is served what it had permitted before.
    permit = permitted(ward, record, case)
    assert ward.judge(case, "unjustified")["reviewer"] == "north"
    assert ward.key_refusal(permit) == "case.over"
    assert refused("ben", *ward.reading(record, "--case", case)) == "case.over"
    assert open_cases(ward, "north") == []

    # Pia is told of all of it, and what was read, served and confirmed stands apart from what came to nothing.
    told = network.ask("access", "list", "--patient", "pia", "--node", "north")["accesses"]
    states = {(each["action"], each["state"]) for each in told if each.get("case") == case}
    assert {("read", "received"), ("read", "not-served"), ("review", "unjustified")} <= states


def open_cases(ward: Ward, member: str) -> list[dict[str, Any]]:
    cases: list[dict[str, Any]] = ward.network.ask("access", "cases", "--open", "--node", member)["cases"]
    return cases


def permitted(ward: Ward, record: str, case: str) -> bytes:
    """Let ben ask in an emergency by a raw call, and fetch nothing yet; returns the permit's id."""
    asked = RequestAccess(parse_typed_id("r", record), "ETREAT", parse_typed_id("b", case))
    proven = ordered(ward.network, "west", caller(ward.network, "ben", "south").call("access.request", asked))
    assert proven.outcome.code == "ok"
    return derived_id(proven.transaction.id)


def test_what_the_patient_shut_out_from_emergencies_too_stays_shut(ward: Ward) -> None:
    note = ward.add(b"a note", "--sensitivity", "PSY")
    result = ward.add(b"a result", "--sensitivity", "HIV")
    for label, more in (("PSY", ("--emergency",)), ("HIV", ())):
        shut_out = ("consent", "exclude", "--patient", "pia", "--sensitivity", label, *more, "--node", "north")
        ward.network.ask(*shut_out)
    case = ward.do("ben", *ward.emergency())["case"]

    assert ward.refused("ben", *ward.reading(note, "--case", case)) == "consent.denied"
    assert ward.do("ben", *ward.reading(result, "--case", case))["case"] == case
    ward.judge(case, "justified")


def test_who_may_not_open_an_emergency_is_refused_and_the_patient_sees_it(ward: Ward) -> None:
    assert ward.refused("clara", *ward.emergency()) == "emergency.role"

    told = ward.network.ask("access", "list", "--patient", "pia", "--node", "north")["accesses"]
    assert [(each["action"], each["state"], each["code"]) for each in told][-1] == (
        "emergency",
        "denied",
        "emergency.role",
    )


@pytest.mark.long
@needs_compiler
def test_who_left_an_emergency_unreviewed_needs_a_second_hospital_for_the_next(ward: Ward, tmp_path: Path) -> None:
    do = ward.do
    refused = ward.refused
    record = ward.add(b"another result")
    draft = str(tmp_path / "case.json")
    unreviewed = do("kim", *ward.emergency())["case"]
    let_pass(ward.network, PARAMETERS.case_review_s + 5)

    assert refused("kim", *ward.emergency()) == "emergency.second_needed"
    assert do("kim", *ward.emergency("--second", "dora", "--for-second", draft))["member"] == "east"
    case = do("dora", "access", "second", draft, "--yes")["case"]
    assert do("kim", *ward.reading(record, "--case", case))["case"] == case

    (overdue,) = [each for each in open_cases(ward, "north") if each["case"] == unreviewed]
    assert (overdue["status"], overdue["overdue"]) == ("open", True)
    for each in (unreviewed, case):
        ward.judge(each, "justified")
    assert do("kim", *ward.emergency())["status"] == "ok"
