"""The register of things agrees with the ledger, the commands, the docs and the rest of the source."""

import re
from pathlib import Path

import click
import pytest

from caretrace.protocol.block import evidence_id
from caretrace.protocol.consent import AskForConsent, ChangeCareTeam, Exclude
from caretrace.protocol.emergency import WORDS_SEALED_BYTES, OpenEmergency, SealedWords
from caretrace.protocol.ids import IdKind
from caretrace.protocol.members import Propose, SetRegulator
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.study import RegisterStudy, StudyTerms
from caretrace.protocol.transaction import derived_id
from cli.main import caretrace
from node.servers.api.authorization import GUARDED_TABLES
from tests.support.api_server import operating, services_of
from tests.support.governance_ledger import organisation
from tests.support.live_node import LiveChain
from tests.support.product_ledger import GTIN
from tests.support.provisions import provision
from tests.support.research_ledger import HMB, PROTOCOL
from tests.support.small_ledger import Actor, of_member, service
from tests.support.source_tree import PACKAGES, ROOT, python_files, shown
from tests.support.story import DAY_S
from tests.support.trading_members import Traders, packs

PIA = Actor("pia")
BEN = Actor("ben")
REN = Actor("ren")
WORDS = (SealedWords(PIA.sealing_key, bytes(WORDS_SEALED_BYTES)),)


def one_of_each(chain: LiveChain) -> dict[IdKind, bytes]:
    """Make every kind of thing, except those of trade."""
    chain.register(PIA)
    chain.enrol(BEN)
    chain.enrol(REN, role="researcher")
    later_s = chain.time_s + DAY_S
    terms = StudyTerms(
        permission=HMB,
        diseases=(),
        modifiers=(),
        categories=("laboratory",),
        start_s=chain.time_s,
        end_s=later_s,
        protocol=PROTOCOL,
    )
    record = RegisterRecord(PIA.key, "laboratory", (), 2020, bytes(32), b"pointer")
    calls = {
        IdKind.RECORD: ("record.register", record, [service("north")]),
        IdKind.REQUEST: ("access.ask", AskForConsent(PIA.key, "TREAT", (), later_s, WORDS), [BEN], "south"),
        IdKind.TEAM: ("consent.change_care_team", ChangeCareTeam(None, (BEN.key,), ()), [PIA]),
        IdKind.CASE: ("access.emergency", OpenEmergency(PIA.key, "OVRER", (), WORDS), [BEN], "south"),
        IdKind.EXCLUSION: ("consent.exclude", Exclude(provision("deny", members=("east",)), False), [PIA]),
        IdKind.STUDY: ("study.register", RegisterStudy(None, terms), [REN], "south"),
        IdKind.PROPOSAL: ("network.propose", Propose(SetRegulator("east", False), None), [organisation("north")]),
    }
    made = {thing: derived_id(chain.do(*call).id) for thing, call in calls.items()}
    made[IdKind.CONSENT] = chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=("TREAT",)))
    made[IdKind.ACCESS] = chain.request(BEN, made[IdKind.RECORD])
    chain.convict("south")
    return made | {IdKind.EVIDENCE: evidence_id(of_member("south", "node").key, 1)}


def test_every_thing_resolves_from_its_short_id_and_under_no_other_letter(tmp_path: Path) -> None:
    traders = Traders(tmp_path)

    async def work() -> None:
        await traders.commission(["1", "2"])
        made = {IdKind.HOLDING: await traders.ship("north", "west", packs(["1"]), [])} | one_of_each(traders.chain)
        async with operating(services_of(traders.nodes["north"], traders.chain), tmp_path / "s") as client:
            wish = {"gtin": GTIN, "serials": ["2"], "reason": "suspect"}
            (call,) = (await client.post("/v1/products/acts/quarantine", json=wish)).json()["calls"]
            made[IdKind.QUARANTINE] = IdKind.QUARANTINE.parse(call["quarantine"])
            assert set(made) == set(GUARDED_TABLES)
            for thing, raw in made.items():
                answers = [await client.get(f"/v1/resolve/{kind.id(raw)[:12]}") for kind in GUARDED_TABLES]
                assert [match for each in answers for match in each.json()["matches"]] == [thing.id(raw)]

    try:
        traders.run(work)
    finally:
        traders.close()


def test_every_thing_but_a_link_has_a_table_and_a_right() -> None:
    assert set(IdKind) - set(GUARDED_TABLES) == {IdKind.LINK}


def test_no_two_things_share_a_letter() -> None:
    assert len({thing.letter for thing in IdKind}) == len(IdKind.__members__)


@pytest.mark.parametrize("thing", IdKind, ids=lambda thing: thing.field)
def test_the_command_that_lists_a_thing_exists_with_its_options(thing: IdKind) -> None:
    command = caretrace
    words = thing.listed_by.split()
    while isinstance(command, click.Group):
        command = command.get_command(click.Context(command), words.pop(0))

    assert command is not None
    command.make_context(command.name, words)


def test_the_specification_names_the_letters_of_the_register() -> None:
    introduction = (ROOT / "docs/spec/contracts.md").read_text().partition("\n## ")[0]

    assert re.findall(r"`(\w)-…` \((.+?)\)", introduction) == [(thing.letter, thing.noun) for thing in IdKind]


def test_the_pages_use_the_letters_of_the_register() -> None:
    (table,) = re.findall(r"const LETTERS = (.*)", (ROOT / "node/web/js/bytes.js").read_text())
    letters = dict(re.findall(r"(\w+): '(\w)'", table))

    assert letters
    assert letters.items() <= {thing.field: thing.letter for thing in IdKind}.items()


def test_only_the_register_gives_an_id_its_letter() -> None:
    writing = {shown(path) for path in python_files(*PACKAGES) if "typed_id(" in path.read_text()}

    # An export contains a copy of trail_lines.py, which must work without CareTrace.
    verifier = {"cli/trail_lines.py", "caretrace/client/trail_lines.py"}  # One file, and a link to it.
    assert writing == {"caretrace/protocol/codec.py", "caretrace/protocol/ids.py", *verifier}
