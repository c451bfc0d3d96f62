"""``consent list`` says what a consent does."""

import random
from itertools import product
from types import SimpleNamespace

import msgspec
import pytest

from caretrace.answers.consent import Consent
from caretrace.protocol.codes import ACTIONS
from caretrace.protocol.consent import Provision
from cli.consent_text import CONSENT_COLUMNS, consent_row, format_consent_sentence
from node.ledger.contracts.entries import ConsentEntry
from node.ledger.contracts.policy import PolicyRequest, evaluate_consents
from tests.support.json_views import show_provision

WALLET = SimpleNamespace(shown=str)
VALUES = {
    "members": ("north", "south", "west"),
    "purposes": ("TREAT", "HPAYMT"),
    "categories": ("note", "imaging", "allergy"),
    "actions": tuple(ACTIONS),
}


def rule(effect: str, *inner: Provision, **fields: tuple[str, ...]) -> Provision:
    return Provision(effect=effect, provisions=inner, **fields)


def consent_of(root: Provision, kind: str = "consent", **more: object) -> Consent:
    unset = dict.fromkeys(("uses", "records_max", "delegate", "dated", "ended"))
    fields = {"consent": "c-a", "kind": kind, "patient": "pia", "status": "active", "emergency": False, "height": 1}
    return msgspec.convert(unset | fields | {"time": "", "provision": show_provision(root)} | more, Consent)


def row_of(root: Provision, kind: str = "consent") -> dict:
    return dict(zip(CONSENT_COLUMNS, consent_row(WALLET, consent_of(root, kind)), strict=True))


@pytest.mark.parametrize(
    ("kind", "root", "limits"),
    [
        ("consent", rule("permit", rule("permit", categories=("note",)), actions=("read",)), ""),
        ("consent", rule("permit", rule("deny", categories=("note",)), actions=("read",)), "not note"),
        ("consent", rule("permit", rule("deny", actions=("read",))), "to read and correct and share; not to read"),
        ("exclusion", rule("deny", actions=("read", "correct")), "to read and correct"),
        ("exclusion", rule("deny", actions=("read",)), "to read"),
        ("exclusion", rule("deny", rule("deny", members=("west",))), ""),
        (
            "consent",
            rule("permit", rule("deny", rule("permit", members=("west",)), categories=("note",)), actions=("read",)),
            "not note; but note, west",
        ),
    ],
)
def test_the_limits_of_a_row(kind: str, root: Provision, limits: str) -> None:
    assert row_of(root, kind)["LIMITS"] == limits


def random_rule(chance: random.Random, effect: str, depth: int = 0) -> Provision:
    fields = {
        name: tuple(chance.sample(all_, chance.randint(1, 2)))
        for name, all_ in VALUES.items()
        if chance.random() < 0.35
    }
    inner = [
        random_rule(chance, chance.choice(("permit", "deny")), depth + 1) for _ in range(chance.randrange(3 - depth))
    ]
    return rule(effect, *inner, **fields)


def applies(row: dict, asked: set[str]) -> bool:
    """Read a row as the guide explains it: its columns must match, and the last clause that matches decides."""
    clauses = [each for each in row["LIMITS"].split("; ") if each]
    usual = ["read"] if row["EFFECT"] == "permit" else ACTIONS
    actions = clauses.pop(0)[3:].split(" and ") if clauses and clauses[0].startswith("to ") else usual
    columns = [row[name] for name in ("TO", "PURPOSE", "CATEGORY") if row[name] not in ("all", "everyone")]
    result = not (clauses and clauses[0].startswith("only "))
    for word, conditions in (each.split(" ", 1) for each in clauses):
        if conditions == "anything" or all(asked & set(each.split()) for each in conditions.split(", ")):
            result = word != "not"
    return result and all(asked & set(each) for each in (*columns, actions))


@pytest.mark.parametrize(("kind", "effect"), [("consent", "permit"), ("consent", "deny"), ("exclusion", "deny")])
def test_a_reader_of_the_row_decides_as_the_policy_does(kind: str, effect: str) -> None:
    chance = random.Random(38)
    for _ in range(300):
        root = random_rule(chance, effect)
        if kind == "consent" and "'permit'" not in repr(root):
            continue  # The ledger refuses such a grant.
        empty = dict.fromkeys(ConsentEntry.__struct_fields__)
        entry = ConsentEntry(**empty | {"is_exclusion": kind == "exclusion", "provision": root})
        row = row_of(root, kind)
        for member, purpose, category, action in product(*VALUES.values()):
            fields = {"practitioner": None, "role": "", "records": (), "tags": (), "days": (0, 0), "time_s": 0}
            asked = PolicyRequest(member=member, purpose=purpose, category=category, action=action, **fields)
            is_decided = evaluate_consents([(b"c", entry)], asked).reason in ("granted", "excluded")
            assert applies(row, {member, purpose, category, action}) is is_decided, (row, asked)


READ = {"actions": ("read",), "purposes": ("TREAT",)}


@pytest.mark.parametrize(
    ("consent", "sentence"),
    [
        (
            consent_of(rule("permit", roles=("south/nurse",), categories=("laboratory", "medication"), **READ), uses=1),
            "each nurse at south may read pia's laboratory results and medicines for treatment. Limits: 1 read each.",
        ),
        (
            consent_of(rule("permit", rule("deny", categories=("note",)), members=("south",), **READ)),
            "south may read pia's records for treatment. Limits: not note.",
        ),
        (
            consent_of(rule("permit", members=("south",), records=(bytes(32),), **READ)),
            "south may read some of pia's records for treatment. Limits: 1 record.",
        ),
        (
            consent_of(rule("deny", rule("permit", members=("west",)), rule("permit", members=("east",)), **READ)),
            "Within limits, everybody may read pia's records for treatment. Limits: only west; and east.",
        ),
        (
            consent_of(rule("deny", categories=("genetics",)), "exclusion", emergency=True),
            "nobody may read, correct or keep copies of pia's genetic analyses. Limits: in emergencies too.",
        ),
        (
            consent_of(rule("deny", members=("south", "west"), actions=("read",)), "exclusion"),
            "south and west may not read pia's records.",
        ),
    ],
)
def test_the_sentence_says_who_may_do_what_and_names_each_limit(consent: Consent, sentence: str) -> None:
    assert format_consent_sentence(WALLET, consent) == sentence
