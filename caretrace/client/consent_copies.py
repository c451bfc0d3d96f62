"""Repeats a patient's grants and revocations on the charts that she has activated. The ledger permits by chart.

An *activated* chart is one at another hospital that she has added to her account. She signs for it as its delegate, and
a consent covers it only through a *copy*. The node says which consents to copy or revoke (``ActivatedChart``).
``node/web/js/account.js`` does the same for the web pages.
"""

import time
from collections.abc import Sequence
from datetime import datetime

from caretrace.answers import consent as answers
from caretrace.answers.worklist import ActivatedChart
from caretrace.client.errors import CareTraceError
from caretrace.client.http import from_hex
from caretrace.client.own_charts import fetch_own_charts
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.client.writing import commit_each
from caretrace.keys.did import encode_did, parse_did
from caretrace.protocol.consent import Grant, Period, Provision, Revoke
from caretrace.protocol.ids import IdKind


def copy_new_consent(session: Session, key: Key, consent: str | None, provision: Provision) -> list[str]:
    """Extend a consent that the patient has just granted. Return a note about each of her other charts.

    ``consent`` is None if nobody has waited for its commit. A failure is a note too, because the consent is in force.
    """
    try:
        own = fetch_own_charts(session, encode_did(key.did))
    except CareTraceError as error:
        return [f"the node cannot say whether you have other charts, which this consent does not cover ({error.code})"]
    # An "emptied" chart is a duplicate whose records were moved to hers, so no consent needs to cover it.
    members = sorted({each.member for each in own.charts if each.status != "emptied"})
    notes = [f"this consent does not cover your other chart at {each}" for each in members]
    return notes + [_extend(session, key, each, consent, provision) for each in own.activated]


def _extend(session: Session, key: Key, chart: ActivatedChart, consent: str | None, provision: Provision) -> str:
    uncovered = f"this consent does not cover your chart at {chart.member}"
    later = f"caretrace patient activate {chart.member} --extend-consents"
    if consent is None:
        return f"{uncovered} yet: {later}"
    if consent in chart.uncopyable:
        return f"{uncovered}. For that one, repeat it with --patient {chart.patient} --as {key.name}"
    if consent in chart.to_copy:
        today = time.strftime("%Y-%m-%d", time.gmtime(session.started_s))
        copy = Grant(provision, None, parse_did(chart.patient), dated=today)
        try:
            commit_each(session, key, session.open(key), [copy])
        except CareTraceError as error:
            return f"{uncovered} yet ({error.code}): {later}"
    return f"this consent also covers your chart at {chart.member}"


def copy_consents(session: Session, key: Key, chart: ActivatedChart, consents: Sequence[answers.Consent]) -> None:
    """Extend earlier consents, which the patient has seen and confirmed, to a chart."""
    patient = parse_did(chart.patient)
    if any(map(_belongs_to_one_chart, (each.provision for each in consents))):
        raise CareTraceError("node.bad_answer", "the node offers to copy a consent that belongs to one chart")
    copies = [
        Grant(provision_to_sign(each.provision), None, patient, dated=f"{each.made_at.date()}") for each in consents
    ]
    commit_each(session, key, session.open(key), copies)


def revoke_copies(session: Session, key: Key) -> list[str]:
    """Revoke the copies of the consents that the signer has revoked. Return a note about each chart."""
    try:
        charts = [each for each in fetch_own_charts(session, encode_did(key.did)).activated if each.to_revoke]
        for chart in charts:
            revocations = [Revoke(IdKind.CONSENT.parse(each)) for each in chart.to_revoke]
            commit_each(session, key, session.open(key), revocations)
    except CareTraceError as error:
        return [f"if the consent covers a chart at another hospital, that hospital ends it there ({error.code})"]
    return [f"it has also ended for your chart at {each.member}" for each in charts]


def _belongs_to_one_chart(shown: answers.Provision) -> bool:
    is_own = shown.tags or shown.records or shown.care_teams or shown.studies
    return bool(is_own) or any(map(_belongs_to_one_chart, shown.provisions))


def provision_to_sign(shown: answers.Provision) -> Provision:
    """Return the provision that a node has shown, in the ledger's form."""
    return Provision(
        effect="permit" if shown.effect == "permit" else "deny",
        period=Period(_seconds(shown.period.start_at), _seconds(shown.period.end_at)),
        practitioners=tuple(map(parse_did, shown.practitioners)),
        members=tuple(shown.members),
        roles=tuple(shown.roles),
        care_teams=tuple(map(IdKind.TEAM.parse, shown.care_teams)),
        studies=tuple(map(IdKind.STUDY.parse, shown.studies)),
        tags=tuple(map(from_hex, shown.tags)),
        records=tuple(map(IdKind.RECORD.parse, shown.records)),
        actions=tuple(shown.actions),
        purposes=tuple(shown.purposes),
        categories=tuple(shown.categories),
        days=Period(_day(shown.days.start), _day(shown.days.end)),
        provisions=tuple(map(provision_to_sign, shown.provisions)),
    )


def _seconds(moment: datetime | None) -> int | None:
    return None if moment is None else int(moment.timestamp())


def _day(text: str | None) -> int | None:
    return None if text is None else int(text.replace("-", ""))
