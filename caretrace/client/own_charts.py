"""Finds a patient's other charts: those on which her wallet can act, and those that an action must name as left out."""

from typing import NamedTuple

from caretrace.answers.worklist import OwnChart
from caretrace.client.errors import CareTraceError
from caretrace.client.lookup import call_operation
from caretrace.client.people import linked_dids
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.keys.did import encode_did
from caretrace.operations.operation import OfPatient
from caretrace.operations.worklist import OWN_CHARTS

_ADVICE = {
    "unclaimed": "{member} has another chart of yours, without a key. Ask its desk to merge it, or to let you claim it",
    "claimed": "{member} has another chart of yours, with its own key. Link both with caretrace patient link",
    "linked": "{member} has a linked chart whose key is not in this wallet. Repeat the command with that key",
    "emptied": "{member} keeps blocked copies of the records of a merged duplicate. Ask its privacy officer",
}


class PatientAccount(NamedTuple):
    """The wallet's keys of the charts that a patient has linked with one, and her charts without such a key."""

    linked_keys: list[Key]
    uncovered: list[OwnChart]


def find_account(session: Session, key: Key) -> PatientAccount:
    """Return the other charts of a key's patient.

    Only a link that she has signed counts as hers. A hospital's match may be wrong, and a family may share a wallet.
    """
    own = encode_did(key.did)
    charts = _fetch_own_charts(session, own)
    keys = session.wallet.keys()
    wallet = {encode_did(each.did): each for each in keys}
    signed = [each for each in dict.fromkeys(linked_dids(session, own).values()) if each]
    # The other key may have sent the link.
    for did in (each.patient for each in charts if each.status == "linked" and each.patient):
        if did in wallet and did not in signed and own in linked_dids(session.asking_as(did), did).values():
            signed.append(did)
    named = {each.patient for each in charts}
    charts += [
        OwnChart(member="another hospital", patient=each, status="linked") for each in signed if each not in named
    ]
    covered = [each for each in signed if each in wallet]
    return PatientAccount([wallet[each] for each in covered], [each for each in charts if each.patient not in covered])


def describe_uncovered(chart: OwnChart) -> str:
    """Say where a chart is, and how the patient can reach it."""
    return _ADVICE.get(chart.status, "{member} has another chart of yours. Ask its desk").format(member=chart.member)


def _fetch_own_charts(session: Session, patient: str) -> list[OwnChart]:
    try:
        return call_operation(session, OWN_CHARTS, OfPatient(patient))[0].charts
    except CareTraceError as error:
        # Release 0.8.0 lacks the route. Its lists of records still have the gap ``linked``.
        if error.code != "http.no_such_path":
            raise
        return []
