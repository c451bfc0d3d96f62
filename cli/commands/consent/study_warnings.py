"""Warns where a research rule, a consent to a study, an exclusion and a withdrawal override or outlast each other.

``PatientResearch`` defines the lists that decide. In short: a ``consented`` study may read single records, an
``excluded`` one gets nothing, and a ``paused`` one is closed, but has the patient again if a board resumes it.
"""

from caretrace.answers.study import PatientResearch
from caretrace.client.errors import CareTraceError
from caretrace.client.http import convert_response
from caretrace.client.session import Session
from caretrace.keys.did import parse_did
from caretrace.protocol.study import PARTICIPATION_SINCE
from cli.encrypted_research import fetch_research_status

_EXCLUDED = "An exclusion keeps all records from {study}. To end it: caretrace consent end-exclusion"
_CONSENTED = "{study} can still read records by a consent. To end it: caretrace consent revoke --to {study}"
_WITHDRAWN = "After the withdrawal from {study}, no rule joins it again."
_PAUSED = (
    "{study} gets nothing now. If an ethics board resumes it, the patient takes part. "
    "To leave: caretrace study withdraw {study}"
)
_UNREADABLE = (
    "The new hospital cannot decrypt this rule, so no study exports the patient by it. Studies that have had records "
    "can still read single ones. To take part again: caretrace consent research set"
)
_NOT_EXPORTED = "{study} may read single records, but the patient is not in its exports."
_NOTHING = "{study} gets nothing by this consent now; caretrace consent list says why."
_JOIN_BY_RULE = "Taking part needs a research rule which permits the study, and no withdrawal from it."
_JOIN_BY_CONSENT = "To take part, the patient grants with --take-part. Nobody else can undo a withdrawal."


def describe_rule_overrides(research: PatientResearch) -> list[str]:
    """Name the studies that read without the rule or can resume, and those that a rule in force cannot join."""
    joined = {part.study for part in research.studies}
    notes = [_CONSENTED.format(study=study) for study in research.consented or () if study not in joined]
    notes += [_PAUSED.format(study=study) for study in research.paused or ()]
    if research.rule is None or research.rule.status != "set":
        return notes
    if research.rule_unreadable:
        notes.append(_UNREADABLE)
    withdrawn = set(research.withdrawn or ())
    if research.sealed:
        withdrawn.update(withdrawal.study for withdrawal in research.sealed.withdrawals)
    notes += [_WITHDRAWN.format(study=study) for study in sorted(withdrawn)]
    return notes + [_EXCLUDED.format(study=study) for study in research.excluded or ()]


def describe_grant_to_studies(session: Session, patient: str, studies: list[str]) -> list[str]:
    """Say what a new consent does not give its studies."""
    try:
        research = convert_response(fetch_research_status(session, parse_did(patient)), PatientResearch)
    except CareTraceError as error:
        # The consent is in force, so the command must not fail.
        return [f"unknown whether the study's exports have the patient ({error.code})"]
    joined = {part.study for part in (*research.studies, *(research.by_consent or ()))}
    how = _JOIN_BY_CONSENT if session.status.protocol.version >= PARTICIPATION_SINCE else _JOIN_BY_RULE
    notes = []
    for study in studies:
        if study in (research.excluded or ()):
            notes.append(_EXCLUDED.format(study=study))
        elif study in joined:
            continue
        elif study in (research.paused or ()):
            notes.append(_PAUSED.format(study=study))
        elif research.sealed and not research.sealed.opened:
            notes.append(f"unknown whether the exports of {study} have the patient: the research rule is encrypted")
        else:
            what = _NOT_EXPORTED if study in (research.consented or ()) else _NOTHING
            notes.append(f"{what.format(study=study)} {how}")
    return notes
