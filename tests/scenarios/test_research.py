"""Research that enrols by itself: a researcher, an ethics board and patients of three hospitals, by their commands.

North's patients say once what research may use their records. South states a study, east's ethics board approves it,
and the ledger enrols whom it matches; each of them sees why, who read what, and what came of it, and may leave.
The rules are public, as before protocol version 3. tests/cli/research/test_encrypted_research_commands.py has the
sealed ones.
"""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.research_ledger import HMB, NPU, rule
from tests.support.research_participants import crowd
from tests.support.running_network import RunningNetwork, running_network, until
from tests.support.studies import NAMED_RECORD

pytestmark = [pytest.mark.cluster, pytest.mark.long]

# The network shows no cohort of fewer than five.
LEAST = 5
AT = {"ren": "south", "board": "east", "pia": "north", "ava": "north", "max": "north"}


class Research:
    """What people do here, each at the node of their own hospital."""

    def __init__(self, network: RunningNetwork) -> None:
        self.network = network
        self.protocol = network.folder / "protocol.txt"
        self.protocol.write_text("Glucose in winter, version 1")

    def do(self, who: str, *words: str) -> dict:
        return self.network.ask(*words, "--as", who, "--node", AT[who])

    def refused(self, who: str, *words: str, exit_code: int = 4) -> str:
        return self.network.refusal(*words, "--as", who, "--node", AT[who], exit_code=exit_code)["code"]

    def trail(self, who: str) -> list[dict]:
        return self.network.ask("audit", "patient", who, "--node", "north")["entries"]

    def appoint(self) -> None:
        """A quorum of the hospitals appoints the ethics board, each by its organisation's key."""
        keys = self.network.folder / "cold"
        proposing = ("members", "propose", "appoint", "east", "board", "--office", "ethics", "--node", "north")
        proposal = self.network.ask(*proposing, "--key", str(keys / "north-organisation.key"))["proposal"]
        for member in ("south", "west"):
            key = str(keys / f"{member}-organisation.key")
            self.network.ask("members", "vote", proposal, "--key", key, "--node", member)

    def is_enrolled(self, study: str) -> bool:
        known = self.network.ask("study", "enrolled", study, "--node", "north")
        return known["enrolling"] is None and known["participants"] == LEAST


@pytest.fixture(scope="module")
def research(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Research]:
    with running_network(tmp_path_factory.mktemp("n") / "net", "--protocol", "2", is_one_story=True) as network:
        for name, role in (("ren", "researcher"), ("board", "ethics-board")):
            network.ask("key", "new", name, "--kind", "practitioner", "--no-passphrase")
            network.ask("practitioner", "enrol", name, "--role", role, "--node", AT[name])
        for name in ("pia", "ava", "max"):
            network.ask("key", "new", name, "--no-passphrase")
            network.ask("patient", "register", "--as", name, "--node", "north")
        yield Research(network)


def test_a_study_finds_those_who_permit_it_and_tells_them_all(research: Research, tmp_path: Path) -> None:
    do = research.do
    refused = research.refused
    record = research.network.ask("record", "import", str(NAMED_RECORD), "--patient", "pia", "--node", "north")[
        "records"
    ][-1]["record"]

    # Pia, ava and three others permit biomedical research without profit; max permits that on asthma, and nothing else.
    for name in ("pia", "ava"):
        do(name, "consent", "research", "set", "--permission", "HMB", "--modifier", "NPU")
    crowd(research.network, "north", LEAST - 2, rule(HMB, modifiers=(NPU,)))
    do("max", "consent", "research", "set", "--permission", "DS", "--disease", "MONDO:0004979")

    # The researcher states a study. Nothing happens before an ethics board, which the members appoint, has approved it.
    described = ("--permission", "HMB", "--modifier", "NPUNCU", "--category", "laboratory", "--until", "365d")
    stating = ("study", "register", *described, "--protocol", str(research.protocol))
    study = do("ren", *stating)["study"]
    approving = ("study", "approve", study, "--protocol", str(research.protocol))
    assert refused("ren", "study", "pull", study) == "study.not_open"
    assert refused("board", *approving) == "study.not_board"
    research.appoint()
    do("board", *approving)

    # The network enrols by itself. Each of the five sees that, and why; max sees nothing.
    until(lambda: research.is_enrolled(study))
    enrolled = next(line for line in research.trail("pia") if line["action"] == "enrol-in-study")
    assert enrolled["study"] == study
    assert enrolled["reason"] == {"permission": "DUO:0000006 HMB", "modifiers": ["DUO:0000045 NPU"]}
    assert not any(line["action"] == "enrol-in-study" for line in research.trail("max"))
    assert do("pia", "consent", "research", "show")["studies"][0]["study"] == study

    # The researcher is given pseudonyms, and reads what the study asked for; the patient sees both.
    assert len(do("ren", "study", "pull", study)["patients"]) == LEAST
    out = tmp_path / "result.json"
    read = do("ren", "record", "get", record, "--study", study, "--out", str(out))
    assert (json.loads(out.read_text())["status"], read["study"]) == ("final", study)
    assert [line["action"] for line in research.trail("pia")][-2:] == ["pull-cohort", "read"]
    assert research.trail("pia")[-1]["served"] is True

    # What was found goes back, sealed to each of them; the ledger holds its digest.
    pia = research.network.ask("patient", "show", "pia", "--node", "north")["did"]
    do("ren", "study", "return-results", study, str(out), "--place", "https://south.example/r/1", "--to", pia)
    returned = do("pia", "study", "results", study)
    assert (returned["place"], returned["sha256"]) == ("https://south.example/r/1", read["sha256"])

    # Pia withdraws: she is read no more, and four are too few to be shown.
    do("pia", "study", "withdraw", study)
    assert refused("ren", "record", "get", record, "--study", study, "--out", str(out)) == "consent.denied"
    assert refused("ren", "study", "pull", study) == "study.too_few"
    assert research.network.ask("study", "enrolled", study, "--node", "west")["participants"] is None

    # A new version of the protocol begins with nobody, until they set their rule again; the board may stop it.
    research.protocol.write_text("Glucose in winter, version 2")
    assert do("ren", *stating, "--of", study)["version"] == 2
    do("board", *approving)
    assert do("ava", "study", "enrolled", study)["ending"] == "new-version"
    assert do("ava", "consent", "research", "set", "--permission", "GRU")["joined"] == [study]
    assert do("pia", "consent", "research", "set", "--permission", "GRU")["joined"] == []
    do("board", "study", "stop", study)
    assert refused("ren", "study", "pull", study) == "study.not_open"


def test_what_cannot_be_enforced_is_refused_by_its_name(research: Research) -> None:
    error = research.network.refusal(
        *("consent", "research", "set", "--permission", "GRU", "--modifier", "GS", "--as", "max", "--node", "north"),
        exit_code=1,
    )

    assert error["code"] == "duo.not_enforced"
    assert "geographical restriction" in error["message"]
