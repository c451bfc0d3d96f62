"""A study under protocol version 7, and the people around it."""

import json

import trio

from caretrace.protocol.study import EnrolPortion
from node.ledger.contracts.study import ENROLLING
from tests.support.fixtures.study_exports_fixtures import Exporting
from tests.support.small_ledger import service
from tests.support.study_resources import result

RESULTS = {"ada": 21.0, "bea": 22.0}
BY_RULE = [0, 1, 2, 3, 4]


class Trial(Exporting):
    """Five patients take part by broad rules. Ada and Bea have none, and one result each."""

    def __init__(self, network):
        super().__init__(network, count=len(BY_RULE))
        self.dids = {}
        self.record_of = {}
        for name, value in RESULTS.items():
            self.dids[name] = network.ask("key", "new", name, "--no-passphrase")["did"]
            self.do("patient register", name)
            path = network.folder / "result.json"
            path.write_text(json.dumps(result(name, value)))
            self.record_of[name] = self.operate(f"record add {path} --patient {name} --category laboratory")["record"]

    def operate(self, words):
        return self.network.ask(*words.split(), "--node", "south")

    def join(self, name):
        return self.do(f"consent grant --to {self.study} --purpose HRESCH --take-part", name)["consent"]

    def amend(self, options="", who="ren"):
        self.do(f"study amend {self.study} {options}", who)
        self.do(f"study approve {self.study} --protocol {self.protocol}", "board")
        while work := ENROLLING.get(self.chain.kept.state).work:
            self.chain.do("study.enrol", EnrolPortion(work[0].study, work[0].page), [service("west")], "west")

    def enrol(self, name, role):
        self.network.ask("key", "new", name, "--kind", "practitioner", "--no-passphrase")
        self.operate(f"practitioner enrol {name} --role {role}")

    def notices(self, patients):
        """Count the messages about the study that each of some patients of south has."""
        south = self.network.nodes["south"]

        async def catch_up():
            await south.study_notices.work(await south.study_notices.pending_jobs())

        trio.run(catch_up)
        return [(south.data_keys.rows("messages").get(each) or b"").count(self.study.encode()) for each in patients]

    def return_results(self, exit_code=0):
        return self.do(f"study return-results {self.study} {self.protocol} --place here", exit_code=exit_code)

    def reads(self, who, patient, ground="--purpose TREAT"):
        """Tell whether somebody gets a patient's record, and check that `consent check` predicts it."""
        record = self.record_of[patient]
        predicted = self.network.run(
            *f"consent check --to {who} --record {record} {ground} --node south --json".split()
        )
        is_read = self.network.run(*f"record get {record} {ground} --as {who} --node south".split()).exit_code == 0
        assert (json.loads(predicted.stdout)["decision"] == "permit") is is_read
        return is_read
