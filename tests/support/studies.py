"""Studies on hospitals in one process: the researcher ren and the board use commands, and patients sign directly."""

import json
from pathlib import Path
from typing import Any

from caretrace.keys.did import encode_did, parse_did
from caretrace.protocol.ids import IdKind
from caretrace.protocol.members import Appoint, Propose, VoteOn
from caretrace.protocol.study import (
    EnrolPortion,
    ResearchRule,
    SealedChoice,
    SetResearchRule,
    SetSealedRule,
    WithdrawFromStudy,
    WithdrawSealed,
    permits,
)
from caretrace.protocol.transaction import derived_id
from node.hospital.research.encrypted_rules import encrypt_research_choice
from node.hospital.research.study import load_research_profile
from node.ledger.contracts.entries import MEMBERS
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.study import ENROLLING
from tests.support.governance_ledger import organisation
from tests.support.live_node import LiveChain, sealing_secret
from tests.support.operated_nodes import Operated
from tests.support.provisions import provision
from tests.support.research_ledger import rule
from tests.support.running_network import RunningNetwork
from tests.support.small_ledger import Actor, service
from tests.support.source_tree import ROOT

NAMED_RECORD = ROOT / "tests" / "cases" / "named-study-record.json"
IDENTIFIERS = ("Hedda", "Marwitz", "410077", "23125", "1961")
"""What that file says about its patient."""


def sealed_choice(chain: LiveChain, patient: Actor, said: ResearchRule | bytes) -> SealedChoice:
    """Seal a rule or a withdrawal as a wallet does."""
    state = chain.kept.state
    chain_id = chain.genesis.chain_id
    file = load_research_profile(state, patient.key, chain.time_s)
    is_rule = isinstance(said, ResearchRule)
    verdicts = {each.study: permits(said, each.study, each) if is_rule else each.study != said for each in file.studies}
    readers = [patient.sealing_key, MEMBERS.get(state, file.member).encryption_key]
    return encrypt_research_choice(
        said, chain_id, patient.key, readers, verdicts, file.decrypt_choices([sealing_secret(patient)], chain_id)
    )


class Studies:
    """South has the researcher and the ethics board."""

    def __init__(self, network: Operated) -> None:
        self.network = network
        self.chain = network.chain
        self.protocol = network.folder / "protocol.txt"
        self.homes: dict[bytes, str] = {}
        self.protocol.write_text("Glucose in winter")
        for name, role in (("ren", "researcher"), ("board", "ethics-board")):
            did = network.ask("key", "new", name, "--kind", "practitioner", "--no-passphrase")["did"]
            network.ask("practitioner", "enrol", name, "--role", role, "--node", "south")
        appoint = Propose(Appoint("south", parse_did(did), "ethics"), None)
        proposal = derived_id(self.chain.do("network.propose", appoint, [organisation("north")]).id)
        for member in ("east", "west"):
            self.chain.do("network.vote", VoteOn(proposal, True), [organisation(member)], member)

    def do(self, words: str, who: str = "ren", exit_code: int = 0) -> dict[str, Any]:
        answer = self.network.ask(*words.split(), "--as", who, "--node", "south", exit_code=exit_code)
        return answer.get("error", answer)

    def registering(self, more: str = "") -> str:
        return f"study register --permission HMB --category laboratory --until 30d --protocol {self.protocol} {more}"

    def approved(self, more: str = "") -> str:
        """Register and approve a study of laboratory results, and enrol the patients with public rules."""
        study = self.just_approved(more)
        self.enrol_participants()
        return study

    def just_approved(self, more: str = "") -> str:
        study = self.do(self.registering(more))["study"]
        self.do(
            f"study approve {study} --protocol {self.protocol} {'--with-names' * ('--with-names' in more)}", "board"
        )
        return study

    def enrol_participants(self) -> None:
        """Send the transactions that real nodes send by themselves after an approval."""
        while ENROLLING.get(self.chain.kept.state).work:
            self.enrol_next_page()

    def enrol_next_page(self) -> None:
        due = ENROLLING.get(self.chain.kept.state).work[0]
        self.chain.do("study.enrol", EnrolPortion(due.study, due.page), [service("west")], "west")

    def patient(self, name: str, home: str = "north", *, is_sealed: bool = True) -> Actor:
        """Register a patient who permits all research."""
        patient = Actor(f"studied {name}")
        self.chain.register(patient, home)
        self.homes[patient.key] = home
        self.choose(patient, rule(), is_sealed=is_sealed)
        return patient

    def choose(self, patient: Actor, said: ResearchRule | str, *, is_sealed: bool = True) -> None:
        """Set a rule, or withdraw from a study."""
        chosen = IdKind.STUDY.parse(said) if isinstance(said, str) else said
        method = "study.withdraw" if isinstance(said, str) else "consent.set_research_rule"
        if is_sealed and version_in_force(self.chain.kept.state) >= 3:
            form = WithdrawSealed if isinstance(said, str) else SetSealedRule
            method = f"{method}/2"
            call = form(sealed_choice(self.chain, patient, chosen))
        else:
            call = (WithdrawFromStudy if isinstance(said, str) else SetResearchRule)(chosen)
        assert self.chain.do(method, call, [patient], self.homes[patient.key]).code == "ok"

    def file(self, patient: Actor, *resources: dict[str, Any], node: str = "", born: str = "1961-04-09") -> list[str]:
        """Import resources with their Patient. Return the records."""
        number = str(410077 + list(self.homes).index(patient.key))
        person = json.loads(NAMED_RECORD.read_text())["entry"][0]["resource"]
        person |= {"id": number, "identifier": [{"system": "urn:oid:2.999.1", "value": number}], "birthDate": born}
        subject = {"subject": {"reference": f"Patient/{number}", "display": "Hedda Marwitz"}}
        if node not in ("", self.homes[patient.key]):
            self.chain.grant(patient, provision(members=(node,), actions=("correct",), purposes=("TREAT",)))
        own = [
            each if each["resourceType"] == "Medication" else each | subject | {"id": f"{each['id']}-{number}"}
            for each in resources
        ]
        path = self.network.folder / "bundle.json"
        entries = [{"resource": each} for each in (person, *own)]
        path.write_text(json.dumps({"resourceType": "Bundle", "type": "collection", "entry": entries}))
        return self.imported(patient, path, node)

    def imported(self, patient: Actor, path: Path, node: str = "") -> list[str]:
        place = ("--patient", encode_did(patient.key), "--node", node or self.homes[patient.key])
        return [each["record"] for each in self.network.ask("record", "import", str(path), *place)["records"]]


# --- On real nodes ----------------------------------------------------------------------------------------------------


def appoint_board(network: RunningNetwork) -> None:
    """Enrol ren and the board at south, and have the members appoint the board."""
    for name, role in (("ren", "researcher"), ("board", "ethics-board")):
        network.ask("key", "new", name, "--kind", "practitioner", "--no-passphrase")
        network.ask("practitioner", "enrol", name, "--role", role, "--node", "south")

    def signed_by(member: str) -> tuple[str, ...]:
        return "--key", str(network.folder / "cold" / f"{member}-organisation.key"), "--node", member

    proposal = network.ask("members", "propose", "appoint", "south", "board", "--office", "ethics", *signed_by("north"))
    for member in ("east", "west"):
        network.ask("members", "vote", proposal["proposal"], *signed_by(member))


def approved_on(network: RunningNetwork, more: str = "") -> str:
    """Register and approve a study of laboratory results."""
    terms = f"--permission HMB --category laboratory --until 30d {more}"
    protocol = f"--protocol={NAMED_RECORD}"
    study = network.ask(*f"study register {terms} --as ren --node south".split(), protocol)["study"]
    names = "--with-names" if "--with-names" in more else ""
    network.ask(*f"study approve {study} {names} --as board --node south".split(), protocol)
    return study
