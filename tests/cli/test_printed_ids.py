"""Each id in a terminal's tables is accepted by the commands that take its kind. The operator has nobody's key."""

import re
import shlex
from collections import defaultdict
from itertools import product

import pytest

from caretrace.keys.did import encode_did, is_short_did, key_range_of, shorten_did
from caretrace.keys.keyfile import create_key_file
from tests.cli.conftest import enrol
from tests.support.audit_trail_ledger import tell
from tests.support.governance_ledger import organisation
from tests.support.operated_nodes import operated
from tests.support.terminal import on_screen

pytestmark = pytest.mark.slow

STORY = (
    "key new ren --kind practitioner --no-passphrase",
    "practitioner enrol ren --role researcher --node north",
    "key new dora --no-passphrase",
    "patient register --as dora --node north",
    "patient delegate --to dora --scope read --until 365d --as pia --node north",
    "consent exclude --patient pia --to south --category genetics --node north",
    "consent team form --patient pia --with ben --node north",
    "access ask --patient pia --purpose CAREMGT --until 30d --words 'before our talk' --as ben --node south",
    "study register --as ren --permission HMB --category laboratory --until 365d --protocol {folder}/result.json",
    "members propose regulator east --key {folder}/north.key --node north",
)
TABLES = (
    *("audit member", "audit network --all", "audit patient {pia}", "audit practitioner {ben} --whole-ledger"),
    *("audit disclosures {pia} --all", "access list {pia}", "access cases", "record list {pia}"),
    *("consent list {pia}", "consent team list {pia}", "consent requests --patient {pia}", "patient delegates {pia}"),
    *("patient represented-by {dora}", "practitioner list", "practitioner list --member south"),
    *("practitioner patients {ben} --whole-ledger", "study list", "members proposals", "ledger block head"),
)
COMMANDS = {
    "patient": (
        *("audit patient {}", "audit disclosures {}", "patient show {}", "patient delegates {}", "patient links {}"),
        *("patient represented-by {}", "patient recover show {}", "patient checks {}", "record list {}"),
        *("consent list {}", "consent team list {}", "consent requests --patient {}", "access list {}"),
        *("access cases --patient {}", "treatment list {}", "record corrections --patient {}", "officer patient {}"),
    ),
    "practitioner": (
        *("audit practitioner {} --whole-ledger", "practitioner show {}"),
        *("practitioner patients {} --whole-ledger", "access list --practitioner {} --whole-ledger"),
        "consent check --to {} --record {record} --purpose TREAT",
    ),
    "own practitioner": ("staff name {} 'Ren Ito'", "officer person {}"),
    "transaction": ("ledger tx {}",),
    "a": ("access show {}",),
    "b": ("access show {}",),
    "c": ("consent show {}",),
    "x": ("consent show {}",),
    "t": ("consent team show {}",),
    "r": ("record show {}", "audit record {}"),
    "s": ("study show {}", "audit study {}"),
    "p": ("members vote {} --if-needed --key {folder}/north.key",),
    "w": ("consent answer {} --decline --wallet {folder}/wallet",),
}
ID = re.compile(r"\bdid:[\w.:]+\w|\b[a-z]-[a-z2-7]{10,}|\b[0-9a-f]{12,16}\b")
KINDS_OF_PEOPLE = {"pia": ["patient"], "dora": ["patient"], "ben": ["practitioner"]}
KINDS_OF_PEOPLE |= {"ren": ["practitioner", "own practitioner"]}


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    folder = tmp_path_factory.mktemp("ids")
    with operated(folder) as made:
        create_key_file(folder / "north.key", "organisation", {"organisation": organisation("north").seed}, None)
        enrol(made)
        tell(made)
        for line in STORY:
            made.ask(*shlex.split(line.format(folder=folder)))
        yield made


def test_each_id_of_each_table_is_accepted_by_the_commands_of_its_kind(network):
    dids = {name: network.ask("key", "show", name)["did"] for name in KINDS_OF_PEOPLE}
    names = {each: name for name, did in dids.items() for each in (did, shorten_did(did))}
    operator = f"--node north --wallet {network.folder}/operator"
    printed = defaultdict(set)
    for table in TABLES:
        found = ID.findall(on_screen(network, f"{table.format(**dids)} {operator}"))
        assert found, f"{table} shows no id"
        for each in found:
            if each.startswith("did:"):
                kinds = KINDS_OF_PEOPLE[names[each]]
            else:
                kinds = [each[0] if "-" in each else "transaction"]
            for kind in kinds:
                printed[kind].add(each)
    assert printed.keys() == COMMANDS.keys()

    refused = {}
    (record,) = printed["r"]
    for kind, commands in COMMANDS.items():
        for command, each in product(commands, sorted(printed[kind])):
            line = command.format(each, record=record, folder=network.folder)
            words = shlex.split(line)
            more = shlex.split(operator)[: 2 if "--wallet" in words else None]
            if (done := network.run(*words, *more)).exit_code:
                refused[line] = done.stderr
    assert not refused, "".join(f"{line}: {error}" for line, error in refused.items())


def test_a_short_did_with_another_end_means_nobody(network):
    short = shorten_did(network.ask("key", "show", "pia")["did"])

    assert network.refusal("patient", "show", f"{short[:-6]}111111", exit_code=5)["code"] == "identity.unknown"


@pytest.mark.parametrize("key", [bytes(32), b"\xff" * 32, bytes(range(32)), b"\x80" + bytes(31)], ids=bytes.hex)
def test_each_key_is_in_the_range_of_its_short_did(key):
    short = shorten_did(encode_did(key))
    low, high = key_range_of(short)

    assert (is_short_did(short), low <= int.from_bytes(key) <= high, high - low < 2**235) == (True, True, True)
