"""Treats a patient's consents by recipient: ends all of them, and finds what lets a recipient read beside one.

``node/web/pages/sharing`` does the same for the web pages.

A *recipient* or *actor* is whom a provision names: a DID, a member, a role such as ``south/nurse``, a care team or a
study. A patient who revokes may believe that nobody there can read any more. So the result also lists the other
*grounds* that may remain, such as a treatment. ``restrictions`` makes sure that no consent is missed. From
protocol version 9 on, a *stop* comes first, which also refuses the grants that are still on their way.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime
from functools import cache, partial
from itertools import chain, filterfalse
from typing import Literal

from caretrace.answers.consent import Consent, Provision
from caretrace.client.errors import CareTraceError
from caretrace.client.lookup import call_operation, fetch_person, find_signer_and_patient
from caretrace.client.own_charts import fetch_own_charts
from caretrace.client.provisions import resolve_actor_name
from caretrace.client.receipts import Receipt
from caretrace.client.restrictions import await_revocations, confirming_list
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.client.writing import commit_each, sending_through_outbox
from caretrace.keys.did import encode_did, is_did, parse_did
from caretrace.operations.consent import CARE_TEAM, CONSENTS, OneTeam
from caretrace.operations.emergency import EMERGENCIES, EmergenciesQuestion
from caretrace.operations.operation import OfPatient
from caretrace.operations.people import OfPerson
from caretrace.operations.study import RESEARCH, STUDY, OneStudy
from caretrace.operations.treatment import TREATMENTS
from caretrace.protocol.consent import STOPS_SINCE, ConsentRevoked, Revoke, StopSharing
from caretrace.protocol.ids import IdKind

EVERYONE = "*"


@dataclass(frozen=True)
class OtherGround:
    """What may still let a recipient, or somebody of theirs, read. Exclusions and exceptions are not subtracted.

    ``holder`` has the ground: a DID, a member, a care team, a study, or ``*`` for everyone.
    """

    kind: Literal["consent", "treatment", "emergency", "delegation", "research"]
    holder: str


@dataclass(frozen=True)
class RevokedConsents:
    """The ``ids`` of the consents to a ``recipient`` that have ended, each with one of the ``receipts``.

    Attributes:
        also_ended_for: the others whom these consents named.
        other_grounds: None if the node did not tell.
    """

    recipient: str
    ids: list[str]
    receipts: list[Receipt]
    also_ended_for: list[str]
    other_grounds: list[OtherGround] | None


def revoke_consents_to(session: Session, to: str, *, patient: str | None, signer: str | None) -> RevokedConsents:
    """End all consents that name a recipient, in all charts of the patient's account.

    Raises:
        CareTraceError: the name is unknown, the node is not reachable, the ledger refused a revocation, or the node
            cannot confirm that it knows all consents.
    """
    key, did, represented = find_signer_and_patient(session, patient, signer)
    recipient = resolve_actor_name(session, to)
    revocation = _Revocation(
        session=session, key=key, patient=did, recipient=recipient, is_delegate=represented is not None
    )
    with confirming_list(session, revocation.revoke_listed, revocation.describe):
        if session.status.protocol.version >= STOPS_SINCE:
            revocation.stop()
        revocation.revoke_listed()
    for note in revocation.notes:
        session.feedback.note(note)
    named = {actor for consent in revocation.ended for actor in _permitted_actors(consent.provision)}
    try:
        grounds = _find_other_grounds(session, revocation.kept, recipient)
        if may_read_by_research_rule(session, did, recipient):
            grounds.append(OtherGround("research", recipient))
    except CareTraceError as error:
        # They have ended, so an error here must not look as if they had not.
        session.feedback.note(f"unknown whether something else lets them read: {error.message}")
        grounds = None
    return RevokedConsents(
        recipient=recipient,
        ids=[consent.id for consent in revocation.ended],
        receipts=revocation.receipts,
        also_ended_for=sorted(actor for actor in named if not _is_part_of(actor, recipient)),
        other_grounds=grounds,
    )


@dataclass(kw_only=True)
class _Revocation:
    """The consents to one recipient that have ended so far, and what the newest lists say of the rest.

    Attributes:
        kept: the other consents in force, for each chart.
        notes: the charts that this does not cover.
    """

    session: Session
    key: Key
    patient: str
    recipient: str
    is_delegate: bool
    ended: list[Consent] = field(default_factory=list)
    receipts: list[Receipt] = field(default_factory=list)
    kept: dict[str, list[Consent]] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)

    def stop(self) -> None:
        """Stop the recipient in each chart. That also covers the grants that no node lists yet."""
        charts = self._list_charts()
        stops = [_stop_of(self.recipient, None if chart == encode_did(self.key.did) else chart) for chart in charts]
        receipts = commit_each(self.session, self.key, self.session.open(self.key), stops)
        for chart, receipt in zip(charts, receipts, strict=True):
            ids = {IdKind.CONSENT.id(event.consent) for event in receipt.events_of(ConsentRevoked)}
            page, _ = call_operation(self.session, CONSENTS, OfPatient(chart))
            ended = [consent for consent in page.consents if consent.id in ids]
            self.ended += ended
            self.receipts += [receipt] * len(ended)

    def revoke_listed(self) -> None:
        """List the consents in force, and end those to the recipient."""
        session = self.session
        grants = {chart: _grants_in_force(session, chart) for chart in self._list_charts()}
        self.kept = {chart: list(filterfalse(self._names_recipient, each)) for chart, each in grants.items()}
        consents = list(filter(self._names_recipient, chain.from_iterable(grants.values())))
        if not consents:
            return
        revocations = [Revoke(IdKind.CONSENT.parse(consent.id)) for consent in consents]
        with sending_through_outbox(session, self.key, revocations) as transactions:
            receipts = await_revocations(session, transactions)
        for consent, receipt in zip(consents, receipts, strict=True):
            if receipt is not None:
                self.ended.append(consent)
                self.receipts.append(receipt)

    def describe(self) -> str:
        """Say what has ended so far."""
        name = self.session.wallet.shown(self.recipient)
        if not self.ended:
            return f"Nothing was revoked: this node knows no consent to {name}."
        return f"These consents to {name} are revoked: {', '.join(consent.id for consent in self.ended)}."

    def _names_recipient(self, consent: Consent) -> bool:
        return any(_is_part_of(actor, self.recipient) for actor in _permitted_actors(consent.provision))

    def _list_charts(self) -> list[str]:
        if self.is_delegate:
            # A delegate does not learn where else the patient has been treated.
            self.notes = ["a consent that is only for a chart at another hospital stays in force"]
            return [self.patient]
        own = fetch_own_charts(self.session, self.patient)
        # These two have keys of their own, so this key cannot revoke for them.
        apart = [chart.member for chart in own.charts if chart.status in ("claimed", "linked")]
        self.notes = [f"you have another account at {member}: repeat this with its key" for member in apart]
        return [self.patient, *(chart.patient for chart in own.activated)]


def _stop_of(recipient: str, chart: str | None) -> StopSharing:
    patient = parse_did(chart) if chart else None
    if is_did(recipient):
        return StopSharing(parse_did(recipient), None, patient)
    for kind in (IdKind.TEAM, IdKind.STUDY):
        if kind.is_id(recipient):
            return StopSharing(kind.parse(recipient), None, patient)
    return StopSharing(None, recipient, patient)


def find_wider_consents(session: Session, patient: str, consent_id: str) -> list[Consent]:
    """Return the other consents that give a consent's recipients more, or for longer, for the same purpose."""
    grants = {consent.id: consent for consent in _grants_in_force(session, patient)}
    new = grants.pop(consent_id, None)
    if new is None:
        return []
    return [old for old in grants.values() if _overlaps(old.provision, new.provision) and _gives_more(old, new)]


def find_exclusions_of_recipients(session: Session, patient: str, consent_id: str) -> list[Consent]:
    """Return the exclusions in force that name a recipient of a consent, or a group that includes the recipient.

    An exclusion of one person beside a consent to their hospital is none of them. Nor is one that names nobody.
    """
    rules = call_operation(session, CONSENTS, OfPatient(patient))[0].consents
    exclusions = [
        rule
        for rule in rules
        if rule.kind == "exclusion" and rule.status in ("active", "pending") and _named_actors(rule.provision)
    ]
    if not exclusions:
        return []
    granted = (actor for rule in rules if rule.id == consent_id for actor in _permitted_actors(rule.provision))
    # A study's exclusion has a warning of its own.
    recipients = [actor for actor in granted if not IdKind.STUDY.is_id(actor)]
    paths = cache(partial(_staff_paths, session))
    aliases = cache(partial(with_former_dids, session))

    def includes(provision: Provision, recipient: str) -> bool:
        named = _named_actors(provision)
        groups = {path for actor in named for path in paths(actor)}
        linked = {path for did in aliases(recipient) - {recipient} for path in paths(did)}
        is_in_group = any(_is_part_of(path, group) for path in paths(recipient) for group in groups)
        return is_in_group or not linked.isdisjoint(groups)

    def keeps_out(provision: Provision, recipient: str) -> bool:
        return includes(provision, recipient) and not any(includes(inner, recipient) for inner in provision.provisions)

    return [rule for rule in exclusions if any(keeps_out(rule.provision, each) for each in recipients)]


def with_former_dids(session: Session, actor: str) -> set[str]:
    """Return an actor and, for a practitioner, the other DIDs whose exclusions apply to them."""
    return {actor, *(fetch_person(session, actor).former_dids or ())} if is_did(actor) else {actor}


def may_read_by_research_rule(session: Session, patient: str, recipient: str) -> bool:
    """Tell whether a patient's rule permits a study, or one of a researcher. A rule that the node cannot open may."""
    is_study = IdKind.STUDY.is_id(recipient)
    is_researcher = is_did(recipient) and fetch_person(session, recipient).role == "researcher"
    if not (is_study or is_researcher):
        return False
    research, _ = call_operation(session, RESEARCH, OfPerson(patient))
    if research.rule is None or research.rule.status != "set":
        return False
    # The rule is encrypted, and this node cannot read it. It may permit whatever is not known to be ruled out.
    if research.sealed and not research.sealed.opened:
        return recipient not in (*(research.excluded or ()), *(research.withdrawn or ()))
    studies = [part.study for part in research.studies]
    if is_study:
        return recipient in studies
    return any(call_operation(session, STUDY, OneStudy(study))[0].researcher == recipient for study in studies)


def _grants_in_force(session: Session, chart: str) -> list[Consent]:
    page, _ = call_operation(session, CONSENTS, OfPatient(chart))
    return [rule for rule in page.consents if rule.kind == "consent" and rule.status in ("active", "pending")]


def _named_actors(provision: Provision) -> tuple[str, ...]:
    return (*provision.practitioners, *provision.members, *provision.roles, *provision.care_teams, *provision.studies)


def _permitted_actors(provision: Provision, inherited: tuple[str, ...] = (EVERYONE,)) -> set[str]:
    actors = _named_actors(provision) or inherited
    if provision.effect == "permit":
        return set(actors)
    return {actor for inner in provision.provisions for actor in _permitted_actors(inner, actors)}


def _is_part_of(actor: str, group: str) -> bool:
    """A role, such as ``south/nurse``, is a part of its member."""
    return group == EVERYONE or f"{actor}/".startswith(f"{group}/")


def _have_people_in_common(some: set[str], others: set[str]) -> bool:
    return any(_is_part_of(one, other) or _is_part_of(other, one) for one in some for other in others)


def _overlaps(old: Provision, new: Provision) -> bool:
    has_same_action = not (old.actions and new.actions and set(old.actions).isdisjoint(new.actions))
    has_same_purpose = not set(old.purposes).isdisjoint(new.purposes)
    has_same_people = _have_people_in_common(_permitted_actors(old), _permitted_actors(new))
    return has_same_action and has_same_purpose and has_same_people


def _gives_more(old: Consent, new: Consent) -> bool:
    def lists_more(earlier: list[str], later: list[str]) -> bool:
        # An empty list does not restrict, so it is the widest.
        return bool(later) and (not earlier or not set(earlier) <= set(later))

    before, after = old.provision, new.provision
    return (
        lists_more(before.categories, after.categories)
        or lists_more(before.tags, after.tags)
        or lists_more(before.records, after.records)
        or any(exception not in before.provisions for exception in after.provisions)
        or (before.days.start or "") < (after.days.start or "")
        or _ends_later(before.days.end, after.days.end)
        or _ends_later(before.period.end, after.period.end)
        or (bool(new.uses or new.records_max) and not (old.uses or old.records_max))
    )


def _ends_later(end: str | None, other: str | None) -> bool:
    return other is not None and (end is None or end > other)


def _find_other_grounds(session: Session, grants: dict[str, list[Consent]], recipient: str) -> list[OtherGround]:
    theirs = _staff_paths(session, recipient)
    grounds = dict.fromkeys(ground for chart, kept in grants.items() for ground in _grounds_in(session, chart, kept))
    shared = (ground for ground in grounds if _have_people_in_common(theirs, _staff_paths(session, ground.holder)))
    # A consent to a hospital's clinical staff names nine roles.
    return list(dict.fromkeys(OtherGround(ground.kind, ground.holder.partition("/")[0]) for ground in shared))


def _grounds_in(session: Session, chart: str, grants: list[Consent]) -> Iterator[OtherGround]:
    for consent in grants:
        if not consent.provision.actions or "read" in consent.provision.actions:
            actors = _permitted_actors(consent.provision) - {each.recipient for each in consent.dormant_for}
            yield from (OtherGround("consent", actor) for actor in sorted(actors))
    for treatment in call_operation(session, TREATMENTS, OfPatient(chart))[0].treatments:
        if treatment.status != "excluded":
            yield OtherGround("treatment", treatment.member)
    for emergency in call_operation(session, EMERGENCIES, EmergenciesQuestion(patient=chart))[0].cases:
        if emergency.permits and datetime.fromisoformat(emergency.until).timestamp() > session.started_s:
            yield OtherGround("emergency", emergency.practitioner)
    for delegation in fetch_person(session, chart).delegates or ():
        if "read" in delegation.scopes:
            yield OtherGround("delegation", delegation.delegate)


def _staff_paths(session: Session, actor: str) -> set[str]:
    """Return whom an actor means, in a form that ``_is_part_of`` compares: a practitioner is ``member/role/DID``."""
    if IdKind.TEAM.is_id(actor):
        team, _ = call_operation(session, CARE_TEAM, OneTeam(actor))
        return {path for did in team.practitioners for path in _staff_paths(session, did)}
    if not is_did(actor):
        return {actor}
    person = fetch_person(session, actor)
    if not person.role:
        return {actor}
    # After a merger, the successor's treatments also cover the staff of the old hospital.
    return {f"{member}/{person.role}/{actor}" for member in (person.member, person.present_member) if member}
