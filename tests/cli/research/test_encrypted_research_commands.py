"""Research by commands: south leads a study, and cannot see the rules of north's patients."""

import json
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from caretrace.keys.did import parse_did
from caretrace.protocol.codec import encode, parse_typed_id
from caretrace.protocol.members import Appoint, Propose, VoteOn
from caretrace.protocol.transaction import decode_transaction, derived_id
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.research.study import load_research_profile
from node.ledger.contracts.entries import MEMBERS
from node.ledger.contracts.study import CHOICES, OPEN_STUDIES
from tests.support.governance_ledger import organisation
from tests.support.live_node import DirectPeers
from tests.support.operated_nodes import Operated, operated
from tests.support.small_ledger import of_member
from tests.support.study_resources import result

pytestmark = pytest.mark.slow

STUDIED = "MONDO:0005148"
PLANTED = "MONDO:0090417"
HOMES = {"pia": "north", "ada": "north", "eli": "north", "max": "north", "ida": "south", "leo": "south"}
PARTICIPANTS = sorted(set(HOMES) - {"max"})


class Research:
    """Six patients have rules that name diseases. All but max permit the study."""

    def __init__(self, network: Operated) -> None:
        self.network = network
        self.dids = {}
        for name, role in (("ren", "researcher"), ("board", "ethics-board")):
            self.dids[name] = network.ask("key", "new", name, "--kind", "practitioner", "--no-passphrase")["did"]
            network.ask("practitioner", "enrol", name, "--role", role, "--node", "south")
        appoint = Propose(Appoint("south", parse_did(self.dids["board"]), "ethics"), None)
        proposal = derived_id(network.chain.do("network.propose", appoint, [organisation("north")]).id)
        for member in ("east", "west"):
            network.chain.do("network.vote", VoteOn(proposal, True), [organisation(member)], member)
        for name, home in HOMES.items():
            self.dids[name] = network.ask("key", "new", name, "--no-passphrase")["did"]
            self.do(name, home, "patient register")
            studied = f"--disease {STUDIED}" if name != "max" else ""
            self.do(name, home, f"consent research set --permission DS --disease {PLANTED} {studied}")
        self.file = network.folder / "file.txt"
        self.file.write_text(json.dumps(result("glucose")))
        terms = f"--permission DS --disease {STUDIED} --category laboratory --until 30d --protocol {self.file}"
        self.study = self.do("ren", "south", f"study register {terms}")["study"]
        self.do("board", "south", f"study approve {self.study} --protocol {self.file}")

    def do(self, who: str, node: str, words: str, exit_code: int = 0) -> dict[str, Any]:
        answer = self.network.ask(*words.split(), "--as", who, "--node", node, exit_code=exit_code)
        return answer["error"] if exit_code else answer

    def add_record(self, patient: str, category: str = "laboratory") -> str:
        words = ("record", "add", str(self.file), "--category", category, "--patient", patient, "--node", "north")
        return self.network.ask(*words, "--new")["record"]

    def read(self, record: str, exit_code: int = 0) -> dict[str, Any]:
        return self.do("ren", "south", f"record get {record} --study {self.study} --out {self.file}.out", exit_code)

    def linked_on_the_ledger(self) -> set[str]:
        """The patients who appear in one transaction or outcome together with the study."""
        ledger = self.network.chain.kept
        study = parse_typed_id("s", self.study)
        found = set()
        for height in range(1, ledger.head.height + 1):
            for envelope, outcome in zip(ledger.block(height).envelopes, ledger.outcomes(height), strict=True):
                # Each choice has a lock for each open study, whatever it says.
                is_choice = hasattr(decode_transaction(envelope).arguments, "choice")
                data = outcome if is_choice else envelope + outcome
                found |= {name for name in HOMES if study in data and parse_did(self.dids[name]) in data}
        return found


@contextmanager
def no_other_hospital_answers() -> Iterator[None]:
    async def refuse(*_: object) -> bytes:
        raise PeerUnreachableError("connection refused")

    with pytest.MonkeyPatch.context() as outage:
        outage.setattr(DirectPeers, "request", refuse)
        yield


@pytest.fixture
def research(tmp_path: Path) -> Iterator[Research]:
    with operated(tmp_path) as network:
        yield Research(network)


@pytest.mark.slow
def test_a_study_runs_and_the_ledger_shows_no_rule_and_only_the_participant_who_was_read(
    research: Research, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    do = research.do
    study = research.study
    network = research.network
    dids = research.dids
    records = {name: research.add_record(name) for name in ("pia", "ada", "max")}

    # The researcher gets the participants of both hospitals, and reads one.
    assert sorted(do("ren", "south", f"study pull {study}")["patients"]) == sorted(dids[name] for name in PARTICIPANTS)
    assert do("ada", "north", "consent research show")["studies"][0]["pulled"] is not None
    check = ("consent", "check", "--to", "ren", "--study", study, "--node", "south", "--record")
    assert [network.ask(*check, records[name])["decision"] for name in ("ada", "max")] == ["permit", "deny"]
    stranger = network.ask(*check[:3], "board", *check[4:], records["ada"])
    assert (stranger["code"], "decided_by" in stranger) == ("study.not_yours", False)
    assert research.read(records["pia"])["study"] == study
    assert do("pia", "north", "consent research show")["wrongly_matched"] == []

    # Results reach all participants, and nobody else.
    returned = do("ren", "south", f"study return-results {study} {research.file} --place there")
    assert len(returned["patients"]) == len(PARTICIPANTS)
    do("ren", "south", f"study return-results {study} {research.file} --place here --to eli")
    assert [do(name, "south", f"study results {study}")["place"] for name in ("pia", "ada", "eli")] == [
        "there",
        "there",
        "here",
    ]
    assert do("max", "north", f"study results {study}", 4)["code"] == "study.not_participant"

    # Ada withdraws at south while north does not answer. Four participants are too few to be listed.
    with no_other_hospital_answers():
        assert do("ada", "south", f"study withdraw {study[:8]}")["study"] == study
        assert do("ren", "south", f"study pull {study}", 3)["code"] == "research.unreachable"
    assert do("ada", "north", f"study withdraw {study}", 1)["code"] == "study.already_withdrawn"
    assert do("ada", "north", f"study enrolled {study}")["ending"] == "withdrawn"
    assert do("ren", "south", f"study pull {study}", 4)["code"] == "study.too_few"
    assert do("eli", "south", "consent research end")["left"] == [study]
    assert do("max", "north", "consent research set --permission GRU")["joined"] == [study]

    assert research.linked_on_the_ledger() == {"pia"}
    stored = b"".join(path.read_bytes() for path in network.folder.rglob("*") if path.is_file())
    assert STUDIED.encode() in stored, "the search finds the study's own topic"
    assert PLANTED.encode() not in stored + caplog.text.encode()
    assert research.read(records["ada"], 4)["code"] == "consent.denied"


@pytest.mark.slow
def test_a_patient_and_her_delegate_open_her_rule_at_any_node_and_the_command_checks_its_terms(
    research: Research,
) -> None:
    do = research.do
    study = research.study
    network = research.network
    dids = research.dids

    # Pia sees her rule at any node. Without her key, only her own hospital can show it.
    shown = do("pia", "south", "consent research show")
    assert (shown["rule"]["diseases"], [each["study"] for each in shown["studies"]]) == ([PLANTED, STUDIED], [study])
    keyless = (
        "consent",
        "research",
        "show",
        "--patient",
        dids["pia"],
        "--whole-ledger",
        "--wallet",
        str(network.folder / "other"),
    )
    assert network.ask(*keyless, "--node", "north") == shown | {"sealed": shown["sealed"] | {"checked": False}}
    blind = network.ask(*keyless, "--node", "south")
    assert (blind["rule"]["status"], blind["rule"]["diseases"], blind["studies"]) == ("set", None, [])
    assert do("pia", "south", f"study enrolled {study}")["takes_part"] is True
    assert do("max", "south", f"study enrolled {study}", 4)["code"] == "study.not_participant"

    # After a read, she narrows her rule. A later delegate opens it.
    record = research.add_record("pia")
    research.read(record)
    assert do("pia", "north", "consent research set --permission DS --disease MONDO:0004979")["left"] == [study]
    assert research.read(record, 4)["code"] == "consent.denied"
    do("pia", "north", "patient delegate --to leo --scope read --until 30d")
    next((network.folder / "wallet").rglob("pia.key")).unlink()
    assert do(dids["pia"], "south", "consent research show")["rule"]["diseases"] == ["MONDO:0004979"]
    for wrong, exit_code, code in (("--modifier GS", 1, "duo.not_enforced"), ("--member nord", 5, "member.unknown")):
        assert do("max", "north", f"consent research set --permission GRU {wrong}", exit_code)["code"] == code


@pytest.mark.slow
def test_a_patient_with_a_new_key_still_withdraws_checks_her_hospital_and_exports_her_choices(
    research: Research,
) -> None:
    do = research.do
    study = research.study
    network = research.network
    do("ren", "south", f"study pull {study}")
    for name in ("pia", "ada"):
        network.ask("key", "rotate", name, "--node", "north")

    with no_other_hospital_answers():
        assert do("pia", "south", "consent research show")["sealed"]["opened"] is False
        do("pia", "south", f"study withdraw {study}")
    do("pia", "south", "consent research set --permission GRU")

    shown = do("pia", "south", "consent research show")
    assert (shown["studies"], shown["sealed"]["checked"]) == ([], True)
    assert [each["study"] for each in shown["sealed"]["withdrawals"]] == [study]
    do("ada", "north", f"patient export --out {network.folder / 'file'}")
    exported = json.loads((network.folder / "file" / "research.json").read_text())
    assert (exported["rule"]["diseases"], exported["sealed"]["checked"]) == ([PLANTED, STUDIED], True)
    assert [(each["study"], bool(each["pulled"])) for each in exported["studies"]] == [(study, True)]


def test_a_node_cannot_supply_a_false_key_or_hide_a_study_from_a_patient_who_withdraws(
    research: Research, monkeypatch: pytest.MonkeyPatch
) -> None:
    ledger = research.network.chain.kept
    study = parse_typed_id("s", research.study)
    prove = type(ledger).prove
    north = MEMBERS.get(ledger.state, "north")
    false_north = encode(replace(north, encryption_key=of_member("south", "encryption").sealing_key))
    for key, lie in ((MEMBERS.key("north"), false_north), (OPEN_STUDIES.key(), None)):
        with monkeypatch.context() as node:
            node.setattr(
                type(ledger),
                "prove",
                lambda own, at, key=key, lie=lie: (lie, *prove(own, at)[1:]) if at == key else prove(own, at),
            )
            assert research.do("pia", "south", f"study withdraw {research.study}", 6)["code"] == "receipt.invalid"

    monkeypatch.setattr(
        "node.servers.api.study.load_research_profile",
        lambda *about: replace(load_research_profile(*about), studies=()),
    )
    research.do("pia", "north", "consent research set --permission DS --disease MONDO:0004979")

    assert CHOICES.get(ledger.state, parse_did(research.dids["pia"]), 0).choice.lock_for(study) is not None


def test_a_list_without_a_hospitals_patients_is_no_success(research: Research) -> None:
    for name in ("ute", "uwe", "udo"):
        research.network.ask("key", "new", name, "--no-passphrase")
        research.do(name, "south", "patient register")
        research.do(name, "south", "consent research set --permission GRU")

    with no_other_hospital_answers():
        pulled = research.network.ask("study", "pull", research.study, "--as", "ren", "--node", "south", exit_code=3)

    assert (len(pulled["patients"]), pulled["missing"]) == (5, ["north"])


def test_a_pull_is_in_the_list_of_each_participant_with_an_encrypted_rule(research: Research) -> None:
    def seen_by(name: str) -> list[tuple[str, str]]:
        rows = research.network.ask("audit", "patient", name, "--looks", "--node", HOMES[name])["looks"]
        return [(each["actor_role"], each["what"]) for row in rows for each in row["entries"] if "what" in each]

    for _ in range(2):
        research.do("ren", "south", f"study pull {research.study}")

    assert {name: seen_by(name) for name in HOMES} == {
        name: [("researcher", "part in research")] * (name in PARTICIPANTS) for name in HOMES
    }
