"""Finds a patient's other charts: those on which her wallet can act, and those that an action must name as left out."""

from typing import NamedTuple

from caretrace.answers.gaps import RecordGap
from caretrace.answers.worklist import OwnChart
from caretrace.client.errors import CareTraceError
from caretrace.client.lookup import call_operation
from caretrace.client.people import linked_dids
from caretrace.client.record_lists import RecordListing, list_records
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.keys.did import encode_did
from caretrace.operations.operation import OfPatient
from caretrace.operations.worklist import OWN_CHARTS

_ADVICE = {
    "unclaimed": "{member} has another chart of yours, without a key. Ask its desk to merge it, or to let you claim it",
    "claimed": "{member} has another chart of yours, with its own key. Link both with caretrace patient link",
    "linked": "{member} has a linked chart whose key is not in this wallet. Repeat the command with that key",
    "not_requested": "{member} has a linked chart of yours. To cover it too, add --linked",
    "elsewhere": "your linked chart at {member} is read through the node of {member}. Repeat the command there",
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


def readable_here(session: Session, account: PatientAccount) -> PatientAccount:
    """Return an account for reading records, which each key does only through the node of its own hospital."""
    here = PatientAccount([], [*account.uncovered])
    for key in account.linked_keys:
        chart = _chart_of(session, key, "elsewhere")
        if chart.member == session.status.member:
            here.linked_keys.append(key)
        else:
            here.uncovered.append(chart)
    return here


def without_linked(session: Session, account: PatientAccount) -> PatientAccount:
    """Return an account for an action that was requested for only one chart."""
    linked = (_chart_of(session, each, "not_requested") for each in account.linked_keys)
    return PatientAccount([], [*linked, *account.uncovered])


def _chart_of(session: Session, key: Key, status: str) -> OwnChart:
    did = encode_did(key.did)
    return OwnChart(member=session.present_name(session.asking_as(did).member_of(did)), patient=did, status=status)


def name_other_charts(session: Session, account: PatientAccount, gaps: list[RecordGap]) -> list[RecordGap]:
    """Return the gaps of an action on a whole account. In place of this node's ``linked``, each chart is named."""
    others = [each for each in gaps if (each.cause, each.member) != ("linked", session.status.member)]
    if others == gaps or not any(account):
        return gaps
    members = sorted({each.member for each in account.uncovered if each.status != "emptied"})
    named = (RecordGap(member=each, cause="linked", types=[]) for each in members)
    return [*others, *(each for each in named if each not in others)]


def list_account(session: Session, patient: str, listings: list[RecordListing]) -> list[RecordListing]:
    """Add the records of a patient's linked charts to her own ``listings``."""
    account = find_account(session, session.key(patient))
    dids = (encode_did(each.did) for each in account.linked_keys)
    linked = (list_records(session.asking_as(each), each) for each in dids)
    return [each._replace(gaps=name_other_charts(session, account, each.gaps)) for each in (*listings, *linked)]


def describe_uncovered(chart: OwnChart) -> str:
    """Say where a chart is, and how the patient can reach it."""
    return _ADVICE.get(chart.status, "{member} has another chart of yours. Ask its desk").format(member=chart.member)


def notes_on_consent(session: Session, patient: str) -> list[str]:
    """Name the hospitals of the patient's charts that a consent for this one does not open."""
    try:
        charts = _fetch_own_charts(session, patient)
    except CareTraceError as error:
        # A consent needs only the ledger, and must not fail with this hospital's store.
        return [f"the node cannot say whether you have other charts, which this consent does not cover ({error.code})"]
    members = sorted({each.member for each in charts if each.status != "emptied"})
    return [f"this consent does not cover your other chart at {each}" for each in members]


def _fetch_own_charts(session: Session, patient: str) -> list[OwnChart]:
    """Return the other charts that the node knows of a patient."""
    try:
        return call_operation(session, OWN_CHARTS, OfPatient(patient))[0].charts
    except CareTraceError as error:
        # Release 0.8.0 lacks the route, and another key may be asking. Lists of records still have the gap ``linked``.
        if error.code not in ("http.no_such_path", "http.not_yours"):
            raise
        return []
