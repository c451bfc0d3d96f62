"""What custodians refuse because of a reader's role. These are not ledger rules.

A DID has one role. So physicians may lead studies, and a study nurse who is enrolled as a researcher may treat the
patients who name her.
"""

from collections.abc import Iterable

from caretrace.protocol.codes import purposes_above
from caretrace.protocol.consent import Provision
from caretrace.protocol.declaring import StateReader
from node.ledger.contracts.entries import ConsentEntry, StudyEntry
from node.ledger.contracts.policy import PolicyRequest, RecordFacts, decide_as_holder, evaluate_consents
from node.ledger.contracts.study_export import leader_enrolment_refusal_code, researcher_of, study_refusal_code

_NEITHER_RESEARCHERS_NOR_CLINICIANS = ("clerk", "ethics-board")


def study_data_refusal_code(state: StateReader, study: StudyEntry, time_s: int) -> str:
    """Return why custodians give a study no data at a time; empty if they do. It still learns of withdrawals."""
    if code := study_refusal_code(state, study, time_s):
        return code
    return leader_role_refusal_code(state, study)


def is_leaderless(state: StateReader, study: StudyEntry, time_s: int) -> bool:
    """Tell whether the researcher of a study's version could get no data, even if that version were open."""
    return bool(leader_enrolment_refusal_code(state, study, time_s) or leader_role_refusal_code(state, study))


def leader_role_refusal_code(state: StateReader, study: StudyEntry) -> str:
    """Return a refusal's code if a study's leader has since been enrolled in a role without patient data."""
    return "study.not_researcher" if researcher_of(state, study).role in _NEITHER_RESEARCHERS_NOR_CLINICIANS else ""


def is_researcher_treating(request: PolicyRequest) -> bool:
    """Tell whether a researcher asks for treatment, and so needs a consent that names them."""
    return request.role.endswith("/researcher") and "TREAT" in (request.purpose, *purposes_above(request.purpose))


def names_reader(provision: Provision, request: PolicyRequest) -> bool:
    """Tell whether a provision names a reader, their care team or their role, and not only their hospital."""
    return (
        request.practitioner in provision.practitioners
        or request.role in provision.roles
        or any(team in provision.care_teams for team in request.care_teams)
        or any(inner.effect == "permit" and names_reader(inner, request) for inner in provision.provisions)
    )


def is_barred_from_treating(
    consents: Iterable[tuple[bytes, ConsentEntry]], request: PolicyRequest, facts: RecordFacts | None
) -> bool:
    """Tell whether a researcher asks for treatment, and no consent that names them covers the record."""
    if not is_researcher_treating(request):
        return False
    naming = [(name, entry) for name, entry in consents if names_reader(entry.provision, request)]
    return not decide_as_holder(naming, request, facts, evaluate_consents(naming, request)).is_permitted
