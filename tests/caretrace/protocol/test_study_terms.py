"""What a patient's rule or consent means for a study (docs/spec/contracts/research.md)."""

from caretrace.protocol.consent import Period
from caretrace.protocol.study import (
    Lock,
    SealedChoice,
    add_names_clause,
    agreed_version,
    find_fault,
    name_export,
    permits,
    show_term,
    split_names_clause,
    without_participation_clauses,
)
from node.ledger.contracts.entries import STUDIES
from tests.support.given_state import OTHER, STUDY, deny, for_study, permit, study, terms
from tests.support.research_ledger import ASTHMA, DS, GRU, NCU, NPU, NPUNCU, rule
from tests.support.tables import table

ASTHMA_ONLY = {"permission": DS, "diseases": (ASTHMA,)}


@table(
    "wanted, stated, is_permitted",
    {
        "the same diseases": (rule(**ASTHMA_ONLY), terms(**ASTHMA_ONLY), True),
        "the same categories": (rule(categories=("laboratory",)), terms(), True),
        "the same modifier": (rule(modifiers=(NPU,)), terms(modifiers=(NPU,)), True),
        "another modifier": (rule(modifiers=(NPU,)), terms(modifiers=(NCU,)), False),
        "a modifier in its two parts": (rule(modifiers=(NPUNCU,)), terms(modifiers=(NPU, NCU)), True),
        "only one of them": (rule(modifiers=(NPUNCU,)), terms(modifiers=(NPU,)), False),
    },
)
def test_when_a_rule_matches_a_study(wanted, stated, is_permitted):
    assert permits(wanted, STUDY, STUDIES.get(study(terms=stated), STUDY)) == is_permitted


def test_a_permission_among_the_modifiers_is_in_the_wrong_place():
    assert find_fault(rule(modifiers=(GRU,)), "").code == "duo.wrong_place"


def test_a_term_is_shown_with_its_short_form_if_it_is_known():
    assert [show_term(GRU), show_term("DUO:0000099")] == ["DUO:0000042 GRU", "DUO:0000099"]


def test_the_first_lock_for_a_study_counts():
    locks = (Lock(OTHER, b"a" * 32), Lock(STUDY, b"b" * 32), Lock(STUDY, b"c" * 32))

    assert SealedChoice(OTHER, b"", (), locks).lock_for(STUDY) == b"b" * 32


def clause(version=1, **changes):
    return permit(**{"period": Period(7, 7 + version), "studies": (STUDY,)} | changes)


@table(
    "root, version",
    {
        "a clause": (for_study(clause(2)), 2),
        "none": (for_study(), 0),
        "one for another study": (for_study(clause(studies=(OTHER,))), 0),
        "one with a further criterion": (for_study(clause(categories=("note",))), 0),
        "the root denies": (deny(clause(), studies=(STUDY,), purposes=("HRESCH",)), 0),
        "it is for another study": (permit(clause(), studies=(OTHER,), purposes=("HRESCH",)), 0),
        "for another purpose": (permit(clause(), studies=(STUDY,), purposes=("TREAT",)), 0),
        "for reading": (for_study(clause(), actions=("read",)), 1),
        "for another action": (for_study(clause(), actions=("share",)), 0),
    },
)
def test_the_version_in_which_a_grant_agrees_to_take_part(root, version):
    assert agreed_version(root, STUDY) == version


@table(
    "provision, is_shown",
    {
        "a clause": (clause(), False),
        "one for the highest version": (clause(2**20 - 1), False),
        "a permit that ends later": (clause(2**20), True),
        "one without a study": (clause(studies=()), True),
        "one without a period": (permit(studies=(STUDY,)), True),
    },
)
def test_people_see_every_provision_but_the_clause(provision, is_shown):
    assert without_participation_clauses(for_study(provision)).provisions == (provision,) * is_shown


NAMES = permit(period=Period(4, 4), studies=(STUDY,))


@table("studies, root", {"for a study": ((STUDY,), for_study(deny(), NAMES)), "for none": ((), for_study(deny()))})
def test_a_consent_to_names_is_a_last_provision_that_never_applies(studies, root):
    assert add_names_clause(for_study(deny()), studies) == root
    assert split_names_clause(root) == (for_study(deny()), studies)


@table(
    "last",
    {
        "a clause to take part": (clause(),),
        "a denial": (deny(period=Period(4, 4), studies=(STUDY,)),),
        "no study": (permit(period=Period(4, 4)),),
    },
)
def test_no_other_provision_agrees_to_names(last):
    assert split_names_clause(for_study(last)) == (for_study(last), ())


@table("detail, action", {"an export": ("export", "export-for-study"), "a list of participants": (None, "pull-cohort")})
def test_people_see_an_export_under_its_own_action(detail, action):
    assert name_export({"action": "pull-cohort", "detail": detail})["action"] == action
