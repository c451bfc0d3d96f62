"""Plays the cases of ``tests/cases/identity.json`` at a hospital, and says what is wrong afterwards.

A case delivers resources in steps. Each step states the right answers, and ``after`` the right records at the end.
"""

import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import trio

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import parse_typed_id, typed_id
from caretrace.protocol.consent import Exclude
from caretrace.protocol.record import RequestErasure
from caretrace.protocol.versions import RELEASED
from node.hospital.records.ingest.uploads import is_entered_in_error_version
from node.hospital.records.labels.tags import label_tags
from node.hospital.records.store.held_records import read_record_categories_and_dates
from node.hospital.records.store.part_links import load_whole_part_links
from node.ledger.contracts.entries import PEOPLE, RECORDS, Patient
from node.ledger.contracts.record_state import load_versions
from tests.support.api_server import operating, services_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.operated_nodes import Operated, founded, status_of
from tests.support.provisions import provision
from tests.support.small_ledger import Actor
from tests.support.source_tree import ROOT

Json = dict[str, Any]
CASES_FOLDER = ROOT / "tests" / "cases"
CASES: dict[str, Json] = {
    case["name"]: case for case in json.loads((CASES_FOLDER / "identity.json").read_text())["cases"]
}
MAIN_CASES = (
    "same-file-again",
    "preliminary-then-final",
    "withdrawn-without-a-code",
    "erased-then-the-same-file",
    "report-with-a-labelled-result",
)
"""These also run on protocol version 2, which registers records together but has other rules for labels and erasure."""
ADDS = ("different", "corrected", "withdrawn", "moved")

Deliver = Callable[["Play", Json], Awaitable[list[Json]]]
"""Delivers the entries of a step. Returns for each the ``answer``, and the ``record`` if a version was stored."""


@dataclass
class Play:
    """One case at a hospital without records. ``records`` are the stored versions, by the number of their resource."""

    chain: LiveChain
    node: MemberNode
    operator: httpx.AsyncClient
    patients: dict[str, Actor] = field(default_factory=dict)
    records: dict[str, str] = field(default_factory=dict)
    exclusions: dict[str, bytes] = field(default_factory=dict)
    count: int = 0

    def patient(self, step: Json) -> str:
        """Return the DID of a step's patient, who is registered on first use."""
        name = step.get("patient", "ada")
        if name not in self.patients:
            self.patients[name] = Actor(name)
            self.chain.register(self.patients[name])
        return encode_did(self.patients[name].key)

    async def type(self, *command: str, exit_code: int = 0, is_local: bool = False) -> Json:
        """Run a command at this hospital, and return its answer."""
        network = Operated(self.node.folder.parent, self.chain, self.node.folder, [])
        arguments = command if is_local else (*command, "--home", str(self.node.folder))
        return await trio.to_thread.run_sync(partial(network.ask, *arguments, exit_code=exit_code))

    def entries(self, step: Json, subject: Json) -> list[Json]:
        """Return the entries of a step, with their patient."""
        text = json.dumps(step["deliver"]).replace(
            'record", "value": "1"', f'record", "value": "{self.records.get("1")}"'
        )
        entries = [each if "resource" in each else {"resource": each} for each in json.loads(text)]
        for resource in (each["resource"] for each in entries if each["resource"]["resourceType"] != "Binary"):
            resource["patient" if resource["resourceType"] == "AllergyIntolerance" else "subject"] = subject
        return entries

    async def run(self, case: Json, deliver: Deliver) -> None:
        """Play all steps, and check the answers and the records at the end."""
        for step in case["steps"]:
            if "deliver" not in step:
                await self.act(step)
                continue
            told = await deliver(self, step)
            assert [each["answer"] for each in told] == step["answer"], told
            for number, each in enumerate(told, self.count + 1):
                self.records |= {str(number): each["record"]} if each["answer"] in ADDS else {}
            self.count += len(told)
        found = self.documents()
        assert found.keys() == case["after"].keys()
        for number, right in case["after"].items():
            have = found[number]
            # Labels and categories are the least that it must have; an empty list means none.
            have |= {
                name: right[name]
                for name in ("labels", "categories")
                if right.get(name) and {*right[name]} <= have[name]
            }
            have["labels"] = list(have["labels"])
            assert {name: have[name] for name in right} == right, number

    async def act(self, step: Json) -> None:
        """Exclude, erase or file a record, as a step says."""
        text = self.records[step["record"]]
        record = parse_typed_id("r", text)
        patient = self.patients["ada"]
        if step["do"] == "exclude":
            self.exclusions[step["name"]] = record
            call = Exclude(provision("deny", records=(record,)), emergency=False)
            assert self.chain.do("consent.exclude", call, [patient]).code == "ok"
        elif step["do"] == "erase":
            assert self.chain.do("record.request_erasure", RequestErasure(record), [patient]).code == "ok"
            self.node.data_keys.destroy(record)
        elif step["do"] == "deny":
            answer = await self.operator.post(f"/v1/records/{text}/refile", params={"not_about": step["topics"]})
            assert answer.is_success, answer.text
        else:
            query = {"amends": text, "category": ",".join(step["categories"]), "sensitivity": step["labels"]}
            entry = RECORDS.get(self.chain.kept.state, record)
            assert entry is not None
            content = b"".join(self.node.held_records.content(record, entry))
            assert (await self.operator.post("/v1/records", params=query, content=content)).status_code == 202

    def documents(self) -> dict[str, Json]:
        """Describe each record on the ledger, by the number of the resource that made it."""
        state = self.chain.kept.state
        found = {}
        numbers = {parse_typed_id("r", record): number for number, record in self.records.items()}
        for name, patient in self.patients.items():
            person = PEOPLE.get(state, patient.key)
            record = person.newest_record if isinstance(person, Patient) else None
            while record and (entry := RECORDS.get(state, record)):
                versions = load_versions(state, record)
                if record == versions[-1]:
                    newest = [numbers[each] for each in versions if each in numbers][-1]
                    found[numbers.get(versions[0], typed_id("r", record))] = {
                        "is": newest,
                        "patient": name,
                        **self.filed(versions),
                    }
                record = entry.previous
        return found

    def filed(self, versions: tuple[bytes, ...]) -> Json:
        """Describe how the newest of these versions is filed."""
        state = self.chain.kept.state
        keys = self.node.data_keys
        record = versions[-1]
        entry = RECORDS.get(state, record)
        assert entry is not None
        details = read_record_categories_and_dates(entry, keys.locate(record, entry.pointer, entry.commitment))
        key = keys.find_label_key(entry.patient)
        together = {*versions, *load_whole_part_links(keys, entry.patient).together(state, record)}
        is_withdrawn = len(versions) > 1 and is_entered_in_error_version(keys, record, versions[-2])
        return {
            "state": "erased" if self.node.fact_store.is_erased(record) else "withdrawn" if is_withdrawn else "current",
            "labels": {label for label, tag in label_tags(key).items() if tag in entry.tags} if key else set(),
            "categories": {*details.categories},
            "days": [f"{day // 10_000:04}-{day // 100 % 100:02}-{day % 100:02}" for day in details.days],
            "shut_by": [name for name, each in self.exclusions.items() if each in together],
        }


@asynccontextmanager
async def hospital(folder: Path, version: int = RELEASED) -> AsyncIterator[Play]:
    """Run north on a new ledger with this protocol version."""
    chain = LiveChain(folder, version=version)
    node = MemberNode("north", folder / "north", chain)
    (node.folder / "run").mkdir()
    (node.folder / "config.toml").write_text('name = "north"\nlisten = ["/ip4/127.0.0.1/tcp/4101"]\n')
    services = services_of(node, chain, status=partial(status_of, chain, "north"), genesis_file=founded(chain))
    try:
        async with operating(services, node.folder / "run" / "node.sock") as operator:
            yield Play(chain, node, operator)
    finally:
        chain.close()
