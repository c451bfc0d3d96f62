from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import httpx
import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import typed_id
from caretrace.protocol.people import EnrolPractitioner
from caretrace.protocol.study import RegisterStudy, SetResearchRule, StudyTerms, WithdrawFromStudy
from caretrace.protocol.transaction import derived_id
from tests.support.api_server import operating, services_of
from tests.support.live_node import LiveChain, MemberNode
from tests.support.research_ledger import HMB, PROTOCOL, rule
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S

Get = Callable[..., Awaitable[httpx.Response]]
ANA = Actor("ana")
REN = Actor("ren")


@pytest.fixture
def get(chain: LiveChain, north: MemberNode, tmp_path: Path) -> Get:
    services = services_of(north, chain)

    async def ask(path: str, **query: Any) -> httpx.Response:
        async with operating(services, tmp_path / "node.sock") as client:
            return await client.get(path, params=query or None)

    return ask


def state_study(chain: LiveChain) -> bytes:
    """Let ren of south state a study."""
    enrolment = EnrolPractitioner(REN.sealing_key, "researcher", chain.time_s, chain.time_s + DAY_S)
    chain.do("identity.enrol_practitioner", enrolment, [REN, service("south")], "south")
    terms = StudyTerms(
        permission=HMB,
        diseases=(),
        modifiers=(),
        categories=("laboratory",),
        start_s=chain.time_s,
        end_s=chain.time_s + DAY_S,
        protocol=PROTOCOL,
    )
    return derived_id(chain.do("study.register", RegisterStudy(None, terms), [REN], "south").id)


async def test_a_study_is_shown_listed_and_found_by_a_prefix_and_has_a_trail(chain: LiveChain, get: Get) -> None:
    study = typed_id("s", state_study(chain))

    shown = (await get(f"/v1/studies/{study}")).json()
    listed = (await get("/v1/studies", limit=1)).json()
    trail = (await get(f"/v1/audit/studies/{study}")).json()["entries"]

    assert (shown["study"], shown["status"], shown["protocol"]) == (study, "registered", PROTOCOL.hex())
    assert (shown["participants"], shown["participants_below"]) == (None, 5)
    assert listed == {"studies": [shown], "next": None}
    assert (await get(f"/v1/resolve/{study[:10]}")).json()["matches"] == [study]
    assert [line["action"] for line in trail] == ["register-study"]
    assert (await get("/v1/ethics-boards")).json() == {"ethics_boards": []}


async def test_a_patient_is_shown_the_rule_and_the_part_in_a_study(chain: LiveChain, get: Get) -> None:
    study = state_study(chain)
    chain.register(ANA)
    ana = encode_did(ANA.key)
    path = f"/v1/studies/{typed_id('s', study)}/participants"

    none = (await get(f"/v1/research/{ana}")).json()
    not_yet = await get(f"{path}/{ana}")
    chain.do("consent.set_research_rule", SetResearchRule(rule(HMB)), [ANA], "north")
    chain.do("study.withdraw", WithdrawFromStudy(study), [ANA], "north")

    assert none == {"patient": ana, "rule": None, "studies": []}
    assert (not_yet.status_code, not_yet.json()["code"]) == (404, "study.not_participant")
    assert (await get(f"/v1/research/{ana}")).json()["rule"]["permission"] == "DUO:0000006 HMB"
    left = (await get(f"{path}/{ana}")).json()
    assert (left["takes_part"], left["ending"], left["version"], left["reason"]) == (False, "withdrawn", None, None)


async def test_what_is_not_there_is_said_by_its_code(chain: LiveChain, get: Get) -> None:
    nothing = typed_id("s", bytes(32))

    for path in (f"/v1/studies/{nothing}", f"/v1/audit/studies/{nothing}", f"/v1/studies?before={nothing}"):
        answer = await get(path)
        assert (answer.status_code, answer.json()["code"]) == (404, "study.not_found")
    malformed = await get("/v1/studies/c-abc")
    assert (malformed.status_code, malformed.json()["code"]) == (400, "id.malformed")
