"""How a study's versions follow each other, and which choices of patients carry over to an amendment.

A version is either a *registration* or an *amendment*. A registration replaces the study's entry at once, and no
earlier rule or consent counts for it. An amendment is pending until an ethics board approves it. Then rules that name
no study still count. So do consents to take part, unless the amendment *asks again*: because it says so, because it
``asks_for_more``, or because another member leads it (docs/spec/contracts/research.md, Consents and amendments).
"""

from msgspec.structs import replace

from caretrace.protocol.declaring import Key, StateReader, Table
from caretrace.protocol.study import AmendStudy, Plan, ResearchRule, StudyTerms
from node.ledger.contracts.entries import StateEntry, StudyEntry


class Registration(StateEntry, frozen=True):
    """The number and the time of a version that is no amendment."""

    version: int
    time_ms: int


class Amendments(StateEntry, frozen=True, kw_only=True):
    """A study's newest ``proposed`` version, which is ``pending`` until an approval, a stop or a registration.

    ``running`` is the last approved amendment, which goes back to ``registration``. Consents to versions from
    ``consents_from`` on count for it.
    """

    proposed: int = 0
    pending: StudyEntry | None = None
    asks_again: bool = False
    running: int = 0
    consents_from: int = 0
    registration: Registration = Registration(0, 0)


AMENDMENTS = Table(
    Key("amendments").by_id("study"),
    Amendments,
    "A study's pending amendment, and which consents have carried over",
    default=Amendments(),
)


def next_version(state: StateReader, study_id: bytes, study: StudyEntry) -> int:
    """Return a number that no version or draft has had. An approval signs the number, but not the terms."""
    return max(study.version, AMENDMENTS.get(state, study_id).proposed) + 1


def asks_for_more(new: AmendStudy, terms: StudyTerms, plan: Plan) -> bool:
    """Tell whether an amendment goes beyond what participants have agreed to."""
    return not (
        new.terms.permission == terms.permission
        and set(new.terms.diseases) <= set(terms.diseases)
        # A modifier is a restriction that the study accepts, such as non-commercial use. So fewer of them ask for more.
        and set(new.terms.modifiers) >= set(terms.modifiers)
        and set(new.terms.categories) <= set(terms.categories)
        and new.plan.names <= plan.names
        and new.plan.dates == plan.dates
    )


def oldest_agreeable_version(state: StateReader, study_id: bytes, study: StudyEntry) -> int:
    """Return the oldest version whose participation clauses count for a study's newest one."""
    amendments = AMENDMENTS.get(state, study_id)
    return amendments.consents_from if amendments.running == study.version else study.version


def last_registration(state: StateReader, study_id: bytes, study: StudyEntry) -> Registration:
    """Return a study's newest version that is no amendment."""
    amendments = AMENDMENTS.get(state, study_id)
    is_amended = amendments.running == study.version
    return amendments.registration if is_amended else Registration(study.version, study.time_ms)


def as_compared_with_rule(
    state: StateReader, study_id: bytes, study: StudyEntry, rule: ResearchRule | None = None
) -> StudyEntry:
    """Return an amended study with the height 0, which no rule predates, unless the rule names studies.

    Any other rule would also permit a new study with these terms.
    """
    is_amended = study.version > 1 and AMENDMENTS.get(state, study_id).running == study.version
    return replace(study, height=0) if is_amended and not (rule and rule.studies) else study
