"""Tells the node whom an imported file is about, and passes its doubt on to the user.

The node compares the file's MRNs, name and birth date with the patient's, and stores nothing that it doubts
(``POST /v1/patient-numbers``). It refuses another patient's MRN. For any other doubt it answers
``patient.unconfirmed``, and the request is repeated if somebody confirms the patient: at the terminal, or with
``--confirm MRN``.

A file that has only a DID is compared here with ``--patient``, because that needs nothing that the hospital knows.
"""

import sys
from collections.abc import Sequence
from dataclasses import dataclass
from shlex import quote
from typing import Any, NamedTuple

from caretrace.answers.patient_names import NumberComparison
from caretrace.answers.record import PatientChange
from caretrace.client.errors import CareTraceError
from caretrace.client.session import Session
from caretrace.keys.did import is_did
from caretrace.operations.patient_names import COMPARE_NUMBERS
from caretrace.text import printable
from cli import prompts
from cli.command import wants_json
from cli.options import current_os_user_name
from node.formats.fhir.elements import URI_SYSTEM
from node.formats.fhir.mrn import Mrn
from node.formats.fhir.patient_matching import preferred_mrn


class PatientMatchResult(NamedTuple):
    """The result of matching an input file to a patient: notes, whether it is unconfirmed, and the stored MRNs."""

    notes: list[str]
    is_unconfirmed: bool
    numbers: Sequence[str] = ()
    changes: Sequence[PatientChange] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class StatedPatientIdentity:
    """The patient identity that an input file states.

    ``person`` describes the patient to people, and ``numbers`` are the patient's MRNs: ``system|value``. ``traits``
    are its Patient resources with only what a node stores. ``PeopleOfFile`` explains ``merges`` and ``message``.
    """

    person: str = ""
    numbers: tuple[str, ...] = ()
    traits: tuple[dict[str, Any], ...] = ()
    merges: tuple[tuple[str, str], ...] = ()
    message: str = ""


def send_patient(
    session: Session,
    patient: str,
    who: str,
    bundle: StatedPatientIdentity,
    confirm: str | None,
    *,
    keep: bool,
    may_ask: bool,
) -> PatientMatchResult:
    """Send the file's patient. ``who`` is the DID ``patient`` as it was typed. Without ``keep``, nothing is stored.

    Raises:
        CareTraceError: the file is about somebody else, or nobody has confirmed the patient.
    """
    if confirm and confirm not in {Mrn.parse(mrn).value for mrn in bundle.numbers}:
        raise CareTraceError("patient.another", f"the file is about {bundle.person}, not about {confirm}")
    is_confirmed = confirm is not None
    # A program that reads the output would never see a question.
    may_ask = may_ask and keep and sys.stdin.isatty() and sys.stderr.isatty() and not wants_json()
    mrns = [each for each in bundle.numbers if not is_did(Mrn.parse(each).value)]

    def send(*, is_confirmed: bool) -> NumberComparison:
        # Names go in the body, because URLs may be logged.
        body = {"people": bundle.traits, "merges": bundle.merges, "message": bundle.message}
        sender = {"sender": "person" if may_ask else "script", "by": current_os_user_name()}
        query = {"patient": patient, "number": mrns, "confirmed": is_confirmed, "keep": keep}
        path = COMPARE_NUMBERS.path()
        return session.node.post(path, body | sender | {"same_person": is_confirmed}, NumberComparison, **query)

    if not mrns:
        notes = [] if bundle.numbers else [f"the file has no MRN, so it was not compared with {who}: {bundle.person}"]
        is_confirmed = is_confirmed or f"{URI_SYSTEM}|{patient}" in bundle.numbers
        if bundle.numbers and keep and not is_confirmed:
            _require_confirmation(who, bundle, f"it does not have the DID of {who}", may_ask=may_ask)
            is_confirmed = True
        changes = send(is_confirmed=False).changes if keep and bundle.traits else ()
        return PatientMatchResult(notes, not is_confirmed, changes=changes or ())
    try:
        found = send(is_confirmed=is_confirmed)
    except CareTraceError as error:
        if error.code == "patient.another":
            command = f"caretrace patient move-number {quote(mrns[0])} --to {who} --reason TEXT --dry-run"
            error.message = f"{error.message}: it is about {bundle.person}, not about {who}"
            error.hint = f"check the file; if all earlier files with this MRN were about {who} too, run: {command}"
            error.hint += "; if several people share the MRN, set patient_identifier_systems"
        if error.code != "patient.unconfirmed":
            raise
        _require_confirmation(who, bundle, error.message, may_ask=may_ask)
        found, is_confirmed = send(is_confirmed=True), True
    is_unconfirmed = found.standing != "known" and not is_confirmed
    stored = found.numbers or mrns
    notes = _notes(who, bundle, found, stored, is_unconfirmed=is_unconfirmed) if keep else []
    return PatientMatchResult(notes, is_unconfirmed, stored, found.changes or ())


def _notes(
    who: str, bundle: StatedPatientIdentity, found: NumberComparison, mrns: Sequence[str], *, is_unconfirmed: bool
) -> list[str]:
    notes = []
    if found.standing != "known":
        notes.append(f"the file is about {bundle.person}; this hospital now knows {who} by that")
    if is_unconfirmed:
        notes.append(f"nobody has confirmed that this is {who}; add --confirm {_mrn_to_confirm(bundle)} to confirm it")
    if found.ignored and all(each in found.ignored or each.startswith("|") for each in mrns):
        ignored = printable(", ".join(found.ignored))
        notes.append(f"no identifier in the file identifies a patient at this hospital: {ignored}")
    return notes


def _require_confirmation(who: str, bundle: StatedPatientIdentity, doubt: str, *, may_ask: bool) -> None:
    if may_ask and prompts.confirm(f"The file is about {bundle.person}, but {doubt}. Is this {who}?"):
        return
    reason = f"you did not confirm that this is {who}" if may_ask else doubt
    hint = f"if it is the same person, add --confirm {_mrn_to_confirm(bundle)}"
    raise CareTraceError("patient.unconfirmed", f"the file is about {bundle.person}; {reason}", hint=hint)


def _mrn_to_confirm(bundle: StatedPatientIdentity) -> str:
    return Mrn.parse(preferred_mrn(bundle.numbers)).value
