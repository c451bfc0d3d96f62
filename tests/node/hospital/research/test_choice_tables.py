"""What a patient's encrypted choices permit, and what she sees of them (docs/spec/records.md).

Unless a row says otherwise, the study was approved at the time 50. Pia set her rule at 100, and withdrew at 200.
"""

import hmac

from msgspec import UNSET
from msgspec.structs import replace

from caretrace.protocol.codec import encode
from caretrace.protocol.ids import IdKind
from caretrace.protocol.study import lock_digest
from node.hospital.research.encrypted_rules import (
    EncryptedRuleAndWithdrawals,
    PatientResearchProfile,
    ResearchProfileView,
    StudyParticipation,
    decrypt_research_choices,
    encrypt_research_choice,
)
from tests.support.given_state import OTHER, PIA, REN, SAM, STUDY, named, terms
from tests.support.research_ledger import NPU, rule
from tests.support.small_ledger import Actor, seed_of
from tests.support.tables import table

CHAIN = named("chain")
HEIGHT = 10
"""That of the rule."""
STUDY_ID = IdKind.STUDY.id(STUDY)
ANY = rule()
NOT_THIS = rule(categories=("note",))
ONLY_THIS = rule(studies=(STUDY,))


def keys_of(reader):
    return [seed_of(f"{reader}, sealing")]


def choice(said, verdict=None, *, reader="north", patient=PIA, earlier=None):
    """With a ``verdict``, the study was open, and has a lock."""
    verdicts = {} if verdict is None else {STUDY: verdict}
    return encrypt_research_choice(said, CHAIN, patient, [Actor(reader).sealing_key], verdicts, earlier)


def opened(*choices, reader="north"):
    return decrypt_research_choices(keys_of(reader), choices, CHAIN, PIA, HEIGHT)


def study(**changes):
    unset = dict.fromkeys(("pulled_ms", "withdrawn_ms", "admitted_version", "admitted_ms"))
    stated = {"study": STUDY, "researcher": REN, "member": "south", "version": 1, "terms": terms(), "height": 5}
    flags = {"is_open": True, "is_named": False, "is_admitted": False}
    return StudyParticipation(**unset | stated | flags | {"approved_ms": 50} | changes)


# --- What the choices permit ------------------------------------------------------------------------------------------


@table(
    "choices, changes, is_permitted",
    {
        "a rule that matches": (lambda: [choice(ANY)], {}, True),
        "one that does not": (lambda: [choice(NOT_THIS)], {}, False),
        "one from before this version": (lambda: [choice(ANY)], {"version": 2, "height": HEIGHT}, False),
        "a withdrawal": (lambda: [choice(ANY), choice(STUDY)], {}, False),
        "one from another study": (lambda: [choice(ANY), choice(OTHER)], {}, True),
        "one that the hospital cannot open": (lambda: [choice(ANY), choice(OTHER, reader="west")], {}, False),
    },
)
def test_when_the_hospital_may_sign_a_ticket(choices, changes, is_permitted):
    assert opened(*choices()).permit(STUDY, study(**changes)) == is_permitted


@table(
    "first",
    {
        "for another reader": (lambda: choice(ANY, reader="west"),),
        "another patient's": (lambda: choice(ANY, patient=SAM),),
        "with invalid terms": (lambda: choice(rule(NPU)),),
        "no rule": (lambda: choice(STUDY),),
    },
)
def test_which_rules_count_as_none(first):
    assert opened(first()) is None


@table(
    "verdict, opens",
    {"a permitted study": (True, [True]), "a refused one": (False, [False]), "a later one": (None, [])},
)
def test_only_the_lock_of_a_permitted_study_has_a_key(verdict, opens):
    first = choice(ANY, verdict)

    keys = opened(first).keys(STUDY, PIA)

    assert [lock_digest(key) == first.lock_for(STUDY) for key in keys] == opens


def test_a_new_rule_lets_a_new_hospital_open_earlier_withdrawals():
    withdrawal = choice(STUDY)
    new = choice(ANY, reader="west", earlier=opened(choice(ANY), withdrawal))

    assert opened(new, withdrawal, reader="west").withdrawn == {STUDY: 1}


def test_without_a_withdrawal_the_content_is_only_the_encoded_rule():
    ((first, secret),) = opened(choice(ANY, earlier=opened(choice(NOT_THIS)))).secrets
    committed = b"CARETRACE/choice-commitment/1" + CHAIN + PIA + encode(ANY)

    assert first.commitment == hmac.digest(secret, committed, "sha256")


def profile(*choices, ended_ms=None, **changes):
    stored = EncryptedRuleAndWithdrawals(choices, (100, 200)[: len(choices)], HEIGHT, ended_ms)
    return PatientResearchProfile(PIA, "north", (), stored, (study(**changes),))


@table("stored", {"no encrypted rule": (replace(profile(), rule=None),), "no choices": (profile(),)})
def test_a_profile_without_a_rule_has_nothing_to_decrypt(stored):
    assert stored.decrypt_choices(keys_of("north"), CHAIN) is None


def test_a_delegate_opens_the_choices_whose_secrets_the_hospital_has_given():
    stored = profile(choice(ANY), choice(STUDY, reader="west"))
    wrapped = stored.decrypt_choices(keys_of("north"), CHAIN).wrap_secrets(Actor("sam").sealing_key)

    seen = stored.with_secrets({each.commitment: each.sealed for each in wrapped}).decrypt_choices(
        keys_of("sam"), CHAIN
    )

    assert (seen.rule, seen.is_complete) == (ANY, False)


# --- What the patient sees --------------------------------------------------------------------------------------------


def view_of(said, **changes):
    """``said`` has the arguments of each choice: its content, and perhaps a verdict and a reader."""
    stored = profile(*(choice(each, verdict, reader=reader) for each, verdict, reader in said), **changes)
    return ResearchProfileView(stored, stored.decrypt_choices(keys_of("north"), CHAIN), str)


def says(content, verdict=None, reader="north"):
    return content, verdict, reader


PERMITS = [says(ANY)]
REFUSES = [says(NOT_THIS)]
WITHDRAWS = [says(ANY), says(STUDY)]
UNREADABLE = [says(ANY, reader="west")]
PARTLY_READABLE = [says(ANY), says(OTHER, reader="west")]
WAS_READ = {"admitted_version": 1, "admitted_ms": 150}
ADMITTED = WAS_READ | {"is_admitted": True}
AMENDED = {"version": 2, "height": 0}


@table(
    "said, changes, takes_part",
    {
        "her rule matches": (PERMITS, {}, True),
        "it does not": (REFUSES, {}, False),
        "it has ended": (PERMITS, {"ended_ms": 300}, False),
        "the study is closed": (PERMITS, {"is_open": False}, False),
        "she has withdrawn": (WITHDRAWS, {}, False),
        "without encryption": (PERMITS, {"withdrawn_ms": 300}, False),
        "the reader cannot open her rule": (UNREADABLE, {}, False),
        "but the ledger has a ticket": (UNREADABLE, ADMITTED, True),
        "an amendment, and a rule that names no study": (PERMITS, AMENDED | {"approved_ms": 300}, True),
        "that rule had refused the study": ([says(ANY, False)], AMENDED | {"approved_ms": 300}, False),
        "a rule that names it, from the amendment's block": ([says(ONLY_THIS)], AMENDED | {"approved_ms": 100}, False),
        "from a later one": ([says(ONLY_THIS)], AMENDED | {"approved_ms": 99}, True),
        "from before the first approval": ([says(ONLY_THIS)], {"approved_ms": 300}, True),
    },
)
def test_whether_a_patient_takes_part(said, changes, takes_part):
    view = view_of(said, **changes)

    part = view.show_participation(study(**{name: changes[name] for name in changes.keys() - {"ended_ms"}}))

    assert bool(part and part.takes_part) == takes_part
    assert len(view.show().studies) == takes_part


def test_an_admission_to_a_closed_study_is_not_listed():
    assert view_of(PERMITS, is_open=False, **ADMITTED).show().studies == []


@table(
    "said, ended_ms, changes, shown",
    {
        "nothing links them": (REFUSES, None, {}, None),
        "she joins with her rule": (PERMITS, None, {}, (1, "100", None, None)),
        "with the approval": (PERMITS, None, {"approved_ms": 120}, (1, "120", None, None)),
        "she has withdrawn": (WITHDRAWS, None, {}, (None, "200", "withdrawn", "200")),
        "after a read": (WITHDRAWS, None, WAS_READ, (1, "150", "withdrawn", "200")),
        "without encryption": (UNREADABLE, None, {"withdrawn_ms": 300}, (None, "300", "withdrawn", "300")),
        "the study has a new version": (REFUSES, None, WAS_READ | {"version": 2}, (1, "150", "new-version", None)),
        "her rule has changed": (REFUSES, None, WAS_READ, (1, "150", "rule", "100")),
        "it has ended": (PERMITS, 300, WAS_READ, (1, "150", "rule", "300")),
    },
)
def test_the_version_the_start_and_the_end_of_her_part(said, ended_ms, changes, shown):
    part = view_of(said, ended_ms=ended_ms).show_participation(study(**changes))

    assert (part and (part.version, part.time, part.ending, part.ended)) == shown


@table(
    "said, changes, reason, pulled",
    {
        "a pull when she joined": (PERMITS, {"pulled_ms": 100}, "DUO:0000042 GRU", "100"),
        "one before that": (PERMITS, {"pulled_ms": 99}, "DUO:0000042 GRU", None),
        "one after she has left": (WITHDRAWS, WAS_READ | {"pulled_ms": 300}, None, None),
        "a rule that the reader cannot open": (UNREADABLE, ADMITTED, "sealed", None),
    },
)
def test_why_she_takes_part_and_whether_the_researcher_has_her_on_a_list(said, changes, reason, pulled):
    part = view_of(said).show_participation(study(**changes))

    assert (part.reason and part.reason.permission, part.pulled) == (reason, pulled)


@table(
    "said, changes, is_wrong",
    {
        "a ticket against her rule": (REFUSES, ADMITTED, True),
        "a ticket by her rule": (PERMITS, ADMITTED, False),
        "no ticket": (REFUSES, {}, False),
        "the reader cannot open her rule": (UNREADABLE, ADMITTED, False),
        "or a withdrawal": (PARTLY_READABLE, ADMITTED, False),
    },
)
def test_when_her_hospital_is_shown_to_have_signed_wrongly(said, changes, is_wrong):
    assert view_of(said, **changes).show().wrongly_matched == [STUDY_ID] * is_wrong


CLOSED = {"is_open": False}


@table(
    "said, changes, is_paused",
    {
        "a closed study that her rule matches": (PERMITS, CLOSED, True),
        "an open one": (PERMITS, {}, False),
        "one that it does not match": (REFUSES, CLOSED, False),
        "a rule that names it": ([says(ONLY_THIS)], CLOSED, False),
        "one that has ended": (PERMITS, CLOSED | {"ended_ms": 300}, False),
        "one that the reader cannot open": (UNREADABLE, CLOSED, False),
        "she has withdrawn without encryption": (PERMITS, CLOSED | {"withdrawn_ms": 300}, False),
    },
)
def test_in_which_studies_she_would_take_part_if_they_resumed(said, changes, is_paused):
    assert view_of(said, **changes).show().paused == ([STUDY_ID] if is_paused else UNSET)


@table(
    "said, ended_ms, status, until, is_opened, withdrawals",
    {
        "a rule and a withdrawal": (WITHDRAWS, None, "set", None, True, [(STUDY_ID, "200")]),
        "an ended rule with a limit": ([says(rule(until_s=5))], 300, "ended", "5000", True, []),
        "a withdrawal that the reader cannot open": (PARTLY_READABLE, None, "set", None, False, []),
        "such a rule": (UNREADABLE, None, "set", None, False, []),
    },
)
def test_what_is_shown_of_her_choices(said, ended_ms, status, until, is_opened, withdrawals):
    shown = view_of(said, ended_ms=ended_ms).show()

    assert (shown.rule.status, shown.rule.until, shown.sealed.opened) == (status, until, is_opened)
    assert [(each.study, each.time) for each in shown.sealed.withdrawals] == withdrawals
