"""The master patient index (MPI) of one hospital, as a pure state machine (docs/dev/decisions/people.md).

Its events are the desk's decisions, and the *reports* of the ADT feed and the EHR that ``node.hospital.ehr.statements``
lets count. ``apply_mpi_event`` returns the changed entries and the effects, which
``node.hospital.ehr.identity.patient_index`` carries out. Each effect is idempotent.

An *entry* is one MRN with its person, its chart if it has one, and its state. ``mpi_store`` loads and stores entries.

An *overlay* is a report of another person under a known MRN. It is found by comparing the report with the entry and its
*baseline* (``identity_rules.compare``). Without a chart, the MRN simply passes to the new person. With a chart, the MRN
is *held*: the entry keeps its patient, and the hold collects what comes about the other person, also her admission. The
desk then confirms either of them, which *releases* the MRN. If only FHIR reads have shown the overlay, a read that fits
again does too.

``event_s`` is the sender's time, or 0 if unknown. An entry stores the newest, and a hold that of its own person. A
person's ``version`` is given name, family name and birth date. Her ``death`` is ``no`` if a source says she lives.

Example: an A01 admits Bob under Ann's MRN. The MRN is held, and no treatment starts. If the desk finds that both are
one person, the entry takes the new details, and the admission takes effect. Otherwise the admission is dropped.
"""

from collections.abc import Mapping, Sequence
from typing import Literal, NamedTuple, assert_never

from msgspec import Struct
from msgspec.structs import replace

from caretrace.protocol.treatment import Reason
from node.formats.fhir.patient_matching import KEPT_MAX, DeletablePart, Demographics, name_tokens
from node.hospital.people.deaths import UNKNOWN_SOURCE, DeathReport, DeathStatement
from node.hospital.people.identity_rules import (
    LinkGrade,
    apply_demographics_update,
    compare,
    compare_traits,
    fill_missing_traits,
    is_late,
)

NOBODY = Demographics()

# --- Entries ----------------------------------------------------------------------------------------------------------


class SuspectedOverlayHold(Struct, frozen=True, kw_only=True):
    """An MRN seems overlaid with another ``person``. ``admission`` waits for the hold's end.

    If only a FHIR read has shown this (``is_read``), a read that fits again ends it. Otherwise only the desk does.
    The desk must see the person as she was admitted, so a later ``correction`` of her waits too.
    ``updated_s`` is the event time of the newest message about her. ``death_reports`` has each sender's last word on
    her death. ``is_new_mrn``: the MRN came to the chart with this person, by a renumbering or a merge.
    """

    person: Demographics
    is_read: bool
    admission: Reason | None = None
    correction: Demographics | None = None
    updated_s: int = 0
    death_reports: tuple[DeathReport, ...] = ()
    is_new_mrn: bool = False


class MrnReview(Struct, frozen=True):
    """The desk must check an MRN together with an ``other`` one. ``records`` were withdrawn, and must be sent again."""

    # ``unmerge``: a merge was undone. ``account``: a visit or an account has moved. ``link``: the EHR has linked two
    # patients whose traits do not clearly agree. ``taken_back``: a wrong merge has changed the records.
    kind: Literal["unmerge", "account", "link", "taken_back"]
    other: str
    records: tuple[str, ...] = ()
    follows_move: bool = False
    """The desk's merge could not move the records."""
    withheld: tuple[str, ...] = ()
    """The records of visits that have moved to the other MRN. Nobody reads them until the desk has decided."""


class MrnState(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What only the index stores about an MRN.

    Attributes:
        baseline: the first real, or last confirmed, value of each lasting trait. So small edits cannot accumulate.
            Release 0.9.0 has stored in its ``death`` one that this MRN has brought into a chart.
        deaths: what sources state under this MRN.
        has_death_copy: the death in the demographics was copied from statements.
        alive_s: the event time at which each source has last said that the patient is alive.
        merged_with: the MRNs with which the EHR has merged this one, if no chart joins them.
        replaced_by: the survivor of this MRN's last merge, if both have a chart. It grants nothing.
        is_reported: the EHR has described this person before.
        updated_s, linked_s: the event time of the newest update, and of the newest merge or unlink with each MRN.
    """

    baseline: Demographics = NOBODY
    is_reported: bool = False
    updated_s: int = 0
    linked_s: dict[str, int] = {}
    hold: SuspectedOverlayHold | None = None
    reviews: tuple[MrnReview, ...] = ()
    deaths: tuple[DeathStatement, ...] = ()
    has_death_copy: bool = False
    alive_s: dict[str, int] = {}
    merged_with: frozenset[str] = frozenset()
    replaced_by: str = ""


class MpiEntry(Struct, frozen=True, kw_only=True):
    """One MRN with its chart and its person. Unless it ``may_store``, no demographics are kept for it."""

    mrn: str
    chart: bytes | None = None
    has_key: bool = False
    may_store: bool = True
    person: Demographics = NOBODY
    state: MrnState = MrnState()

    def changed(self, **state: object) -> MpiEntry:
        """Return the entry with other fields in its state."""
        return replace(self, state=replace(self.state, **state))


# --- Events -----------------------------------------------------------------------------------------------------------


class DemographicsReceived(Struct, frozen=True, kw_only=True):
    """The EHR describes a patient: in an ADT message, or in a Patient resource (``is_read``).

    Attributes:
        real: ``person`` without placeholders.
        source: who says so, as in a ``DeathStatement``.
        may_hold: False within a merge, where the survivor may differ from the chart's person.
        on_file: whether the name and birth date are among those of earlier deliveries, or contradict them all.
        describes_another: another entry has this name and birth date.
        deleted: the parts that its sender has removed. A part that is merely missing stays.
    """

    mrn: str
    person: Demographics
    real: Demographics
    source: str = UNKNOWN_SOURCE
    event_s: int = 0
    is_read: bool = False
    may_hold: bool = True
    on_file: Literal["", "known", "contradicted"] = ""
    describes_another: bool = False
    deleted: frozenset[DeletablePart] = frozenset()


class PatientAdmitted(Struct, frozen=True):
    """A patient has a visit. ``aliases`` are their further MRNs without a chart.

    Unless the patient ``is_arriving``, other hospitals are only asked for them once a treatment is declared.
    """

    mrn: str
    reason: Reason
    person: Demographics = NOBODY
    aliases: tuple[str, ...] = ()
    is_arriving: bool = True


class IdentityConfirmedAtDesk(Struct, frozen=True):
    """The desk has checked who has an MRN. Without a ``person``, the entry was right and the EHR is repaired."""

    mrn: str
    person: Demographics | None
    real: Demographics = NOBODY


class MrnReviewChanged(Struct, frozen=True):
    """A review of an MRN is opened, or the desk has done it."""

    mrn: str
    review: MrnReview
    is_open: bool


class MrnRelationReported(Struct, frozen=True):
    """The EHR merges ``other`` into ``mrn``, renumbers it, links both, or says that they are two people.

    ``misfits`` are those of both MRNs whose patient does not fit their present chart. With ``is_confirmed``, the desk
    has found that both are one person.
    """

    mrn: str
    other: str
    how: Literal["merge", "renumber", "link", "unlink"]
    event_s: int = 0
    misfits: tuple[str, ...] = ()
    is_confirmed: bool = False


Report = DemographicsReceived | MrnRelationReported
IndexEvent = Report | PatientAdmitted | IdentityConfirmedAtDesk | MrnReviewChanged

# --- Effects ----------------------------------------------------------------------------------------------------------


class StartTreatmentEffect(NamedTuple):
    """Give the MRN a chart that this hospital can write, and look for other charts."""

    admission: PatientAdmitted


class RematchChartEffect(NamedTuple):
    """Compare a chart with other hospitals' again. If it ``was_held``, also copy it from the EHR again."""

    chart: bytes
    was_held: bool = False


class CarryRestrictions(NamedTuple):
    """Give a patient's ``new`` MRN the objection and the protections of her ``old`` one."""

    old: str
    new: str


class MergeMrns(NamedTuple):
    """Let the survivor inherit the duplicate's restrictions, until the merge is undone."""

    duplicate: str
    survivor: str


class AttachMrn(NamedTuple):
    """Add an MRN to the chart that has the ``existing_mrn`` one."""

    chart: bytes
    mrn: str
    existing_mrn: str
    # What ``mrn`` is: the survivor or the duplicate of a merge with ``existing_mrn``, or its replacement.
    role: Literal["survivor", "duplicate", "renumbered"]


class LinkCharts(NamedTuple):
    """Store how the charts of two of this hospital's entries are related."""

    duplicate: bytes
    survivor: bytes
    grade: LinkGrade


class UnmergeMrns(NamedTuple):
    """Take back the restrictions and the records that two MRNs have got from each other."""

    one: str
    other: str
    misfits: tuple[str, ...]


IndexEffect = (
    StartTreatmentEffect | RematchChartEffect | CarryRestrictions | MergeMrns | AttachMrn | LinkCharts | UnmergeMrns
)


class MpiTransition(NamedTuple):
    """The entries to store, and what to do afterwards."""

    entries: tuple[MpiEntry, ...] = ()
    effects: tuple[IndexEffect, ...] = ()


# --- Rules ------------------------------------------------------------------------------------------------------------


def apply_mpi_event(entries: Mapping[str, MpiEntry], event: IndexEvent) -> MpiTransition:
    """Apply an event to the entries of the MRNs that it names."""
    entry = entries[event.mrn]
    match event:
        case DemographicsReceived():
            return _report_patient(entry, event)
        case PatientAdmitted():
            return _admit_patient(entry, event)
        case IdentityConfirmedAtDesk():
            return _confirm_patient(entry, event)
        case MrnReviewChanged(review=review, is_open=is_open):
            others = [each for each in entry.state.reviews if (each.kind, each.other) != (review.kind, review.other)]
            # This replaces the review of the same kind and MRN. A closed one is left out.
            return MpiTransition((entry.changed(reviews=(*others, *[review] * is_open)),))
        case MrnRelationReported():
            return _relate_mrns(entry, entries[event.other], event)
        case _:
            assert_never(event)


def _report_patient(entry: MpiEntry, event: DemographicsReceived) -> MpiTransition:
    state = entry.state
    real = event.real
    if not entry.may_store or event.person == NOBODY:
        return MpiTransition()
    is_overlay = _is_overlay(entry, event)
    if is_overlay and entry.chart and event.on_file != "known":
        return _hold_mrn(entry, event) if event.may_hold else MpiTransition()
    # A report within a merge may be about somebody else, so it gives a chart without a person no baseline. A held entry
    # keeps its person too, unless this is a FHIR read, and only reads have caused the hold.
    has_no_baseline = entry.chart and entry.person == NOBODY and not event.may_hold
    if has_no_baseline or (state.hold and not (state.hold.is_read and event.is_read)):
        return _update_hold(entry, event)
    if entry.person == NOBODY or (is_overlay and not entry.chart):
        person = event.person
        baseline = NOBODY
        if is_overlay and not entry.chart:
            # The MRN has passed to another person.
            entry = entry.changed(deaths=(), has_death_copy=False, merged_with=frozenset())
    # The patient had this name and birth date before. They fit, but do not replace the newer ones.
    elif is_overlay or (event.is_read and event.person.version in entry.person.earlier):
        return _release_mrn(entry)
    else:
        person = apply_demographics_update(entry.person, real, event.deleted)
        baseline = state.baseline
    # Without a birth date, a name may be an alias that no list has.
    baseline = fill_missing_traits(
        baseline, real if real.birth_date or baseline.birth_date else replace(real, given="")
    )
    updated = entry.changed(baseline=baseline, is_reported=True, updated_s=max(state.updated_s, event.event_s))
    updated = _with_sign_of_life(updated, event)
    # No match depends on a death. If two sources disagree about one, each report would look like a change.
    has_changed = replace(person, address="", death="") != replace(entry.person, address="", death="")
    return _release_mrn(replace(updated, person=person), has_changed=has_changed)


def _with_sign_of_life(entry: MpiEntry, event: DemographicsReceived) -> MpiEntry:
    alive_s = entry.state.alive_s
    if event.person.death == "no" and event.event_s > alive_s.get(event.source, 0):
        return entry.changed(alive_s=alive_s | {event.source: event.event_s})
    return entry


def is_about_own_patient(entry: MpiEntry, event: DemographicsReceived) -> bool:
    """Tell whether a message fits the entry's patient. During a hold it must name her, and not fit the held person."""
    if hold := entry.state.hold:
        is_named = compare_traits(entry.person, event.real).get("given name")
        if event.is_read or not is_named or _fits_held_person(entry, hold, event):
            return False
    return not _is_overlay(entry, event)


def _updates_held_person(entry: MpiEntry, event: DemographicsReceived) -> bool:
    """Tell whether a message corrects the person of a hold. Otherwise the desk would confirm outdated demographics."""
    hold = entry.state.hold
    if not hold or event.is_read or not (event.may_hold and event.real.birth_date):
        return False
    return _fits_held_person(entry, hold, event)


def _fits_held_person(entry: MpiEntry, hold: SuspectedOverlayHold, event: DemographicsReceived) -> bool:
    held = filter(None, (hold.person, hold.correction))
    return any(not _is_overlay(replace(entry.changed(baseline=each), person=each), event) for each in held)


def _is_overlay(entry: MpiEntry, event: DemographicsReceived) -> bool:
    """Tell whether a report describes another person than the entry. An overlay keeps the EHR's Patient id."""
    if event.on_file == "contradicted" and not (entry.person.given or entry.state.is_reported):
        return True
    verdict, _ = compare(entry.person, event.real, entry.state.baseline)
    # At the first read, the desk may have typed the MRN of a namesake.
    is_doubtful = event.describes_another or (event.is_read and not entry.state.is_reported)
    return verdict == "different" or (verdict == "correction" and is_doubtful)


def find_demographic_conflicts(
    entry: MpiEntry, event: DemographicsReceived, unfamiliar: Sequence[str], *, is_update: bool
) -> list[str]:
    """Return the traits for which a delivered Patient is refused. Its sender can be asked, so the MRN is not held.

    ``unfamiliar`` are the traits that fit the digests of no earlier delivery. They decide only where the entry cannot
    be compared. Only a Patient that ``is_update`` corrects a birth date.
    """
    known = entry.person
    real = event.real
    if compare_traits(known, real).get("national identifier") is False:
        return ["national identifier"]
    verdict, traits = compare(known, real, entry.state.baseline)
    if not unfamiliar:
        # The digests of "Jose" fit both Jose Luis and his twin Jose Antonio.
        is_new_name = verdict == "different" and "given name" in traits and event.on_file != "known"
        return ["name"] if is_new_name else []
    is_comparable = bool(known.given and name_tokens(real.given) and real.birth_date) and not entry.state.hold
    is_refused = _is_overlay(entry, event) or ("birth date" in traits and not is_update)
    return [] if is_comparable and not is_refused and "birth order" not in unfamiliar else [*unfamiliar]


def _hold_mrn(entry: MpiEntry, event: DemographicsReceived) -> MpiTransition:
    before = entry.state.hold or SuspectedOverlayHold(person=NOBODY, is_read=True)
    hold = replace(before, is_read=before.is_read and event.is_read)
    if not _is_alike(event.person, before.person):
        hold = replace(hold, person=event.person, correction=None, updated_s=event.event_s, death_reports=())
    elif is_late(event.event_s, before.updated_s):
        hold = replace(hold, person=_with_versions_of(before.person, event.real))
    else:
        person = _with_versions_of(event.person, before.person)
        hold = replace(hold, person=person, correction=None, updated_s=max(before.updated_s, event.event_s))
    return MpiTransition((entry.changed(hold=_with_death_report(hold, event)),))


def _with_death_report(hold: SuspectedOverlayHold, event: DemographicsReceived) -> SuspectedOverlayHold:
    """Keep what a message says of the held person's death. A FHIR server is read again after the hold."""
    reports = {each.source: each for each in hold.death_reports}
    newest_s = reports[event.source].event_s if event.source in reports else 0
    if event.person.death and not (event.is_read or is_late(event.event_s, newest_s)):
        reports[event.source] = DeathReport(event.mrn, event.source, event.person.death, event.event_s)
    return replace(hold, death_reports=(*reports.values(),))


def _update_hold(entry: MpiEntry, event: DemographicsReceived) -> MpiTransition:
    hold = entry.state.hold
    if hold is None:
        return MpiTransition()
    if is_about_own_patient(entry, event):
        # If the desk finds that both are one person, this sender's earlier word on the held one must not return.
        hold = _with_death_report(hold, event)
        entry = _with_sign_of_life(entry, event)
    elif _updates_held_person(entry, event) and not is_late(event.event_s, hold.updated_s):
        if not hold.admission:
            return _hold_mrn(entry, event)
        correction = apply_demographics_update(hold.correction, event.real) if hold.correction else event.real
        hold = replace(hold, correction=correction, updated_s=max(hold.updated_s, event.event_s))
        hold = _with_death_report(hold, event)
    return MpiTransition((entry.changed(hold=replace(hold, person=_with_versions_of(hold.person, event.real))),))


def _is_alike(person: Demographics, other: Demographics) -> bool:
    """Tell whether two reports with names and birth dates may be about the same held person."""
    is_complete = all(person.version) and all(other.version)
    return is_complete and compare(replace(person, family=other.family), other).verdict != "different"


def _with_versions_of(person: Demographics, other: Demographics) -> Demographics:
    """Add another report of the same held person. If the desk confirms her, results under either version are hers."""
    if not _is_alike(person, other):
        return person
    versions = dict.fromkeys((*person.earlier, *other.earlier, other.version))
    return replace(person, earlier=tuple(each for each in versions if each != person.version)[-KEPT_MAX:])


def _release_mrn(entry: MpiEntry, *, has_changed: bool = False) -> MpiTransition:
    hold = entry.state.hold
    effects = list[IndexEffect]()
    if hold and hold.admission:
        effects.append(StartTreatmentEffect(PatientAdmitted(entry.mrn, hold.admission)))
    if entry.chart and (hold or has_changed):
        effects.append(RematchChartEffect(entry.chart, was_held=hold is not None))
    # A late report of a death must not overrule a correction that came during the hold.
    updated_s = max([entry.state.updated_s, *entry.state.alive_s.values()])
    return MpiTransition((entry.changed(hold=None, updated_s=updated_s),), tuple(effects))


def _confirm_patient(entry: MpiEntry, event: IdentityConfirmedAtDesk) -> MpiTransition:
    if event.person is None:
        # The admission that waits was the other person's.
        return _release_mrn(entry.changed(hold=entry.state.hold and replace(entry.state.hold, admission=None)))
    confirmed = entry.changed(baseline=fill_missing_traits(event.real, entry.state.baseline))
    person = apply_demographics_update(entry.person, event.person)
    hold = entry.state.hold
    if hold and event.person == hold.person:
        alive_s = {each.source: each.event_s for each in hold.death_reports if each.death == "no" and each.event_s}
        confirmed = confirmed.changed(
            updated_s=max(entry.state.updated_s, hold.updated_s), alive_s=entry.state.alive_s | alive_s
        )
        if hold.correction:
            person = apply_demographics_update(person, hold.correction)
        if person.has_died and {each.death for each in hold.death_reports} == {"no"}:
            # Its sender has taken the held person's death back.
            person = replace(person, death=entry.person.death)
    return _release_mrn(replace(confirmed, person=person), has_changed=True)


def _admit_patient(entry: MpiEntry, event: PatientAdmitted) -> MpiTransition:
    if hold := entry.state.hold:
        return MpiTransition((entry.changed(hold=replace(hold, admission=event.reason)),))
    return MpiTransition(effects=(StartTreatmentEffect(event),))


def _relate_mrns(survivor: MpiEntry, duplicate: MpiEntry, event: MrnRelationReported) -> MpiTransition:
    if survivor.mrn == duplicate.mrn:
        return MpiTransition()
    survivor, duplicate = (
        entry.changed(linked_s=entry.state.linked_s | {other: max(entry.state.linked_s.get(other, 0), event.event_s)})
        for entry, other in ((survivor, duplicate.mrn), (duplicate, survivor.mrn))
    )
    if event.how == "unlink":
        both = {survivor.mrn, duplicate.mrn}
        entries = tuple(
            each.changed(
                merged_with=each.state.merged_with - both,
                replaced_by="" if each.state.replaced_by in both else each.state.replaced_by,
            )
            for each in (survivor, duplicate)
        )
        return MpiTransition(entries, (UnmergeMrns(survivor.mrn, duplicate.mrn, event.misfits),))
    traits = compare_traits(survivor.state.baseline, duplicate.state.baseline)
    if event.how == "link" and not (traits.get("given name") and traits.get("birth date") and all(traits.values())):
        # Some EHRs link a mother with her baby, or twins.
        review = MrnReviewChanged(survivor.mrn, MrnReview("link", duplicate.mrn), is_open=True)
        return (
            apply_mpi_event({survivor.mrn: survivor}, review) if survivor.chart or duplicate.chart else MpiTransition()
        )
    has_two_ids = traits.get("national identifier") is False
    is_in_doubt = event.how == "merge" and not event.is_confirmed and _are_two_people(survivor, duplicate)
    return _merge_entries(survivor, duplicate, event.how, has_two_ids=has_two_ids, is_in_doubt=is_in_doubt)


def _are_two_people(survivor: MpiEntry, duplicate: MpiEntry) -> bool:
    """Tell whether both have real names, and one would be an overlay of the other."""
    is_named = all(each.person != NOBODY and name_tokens(each.state.baseline.given) for each in (survivor, duplicate))
    if not is_named or survivor.chart == duplicate.chart:
        return False
    # A baseline has no family name, and no name at all in place of a placeholder.
    return _is_another_person(survivor, duplicate) and _is_another_person(duplicate, survivor)


def _merge_entries(
    survivor: MpiEntry, duplicate: MpiEntry, how: str, *, has_two_ids: bool, is_in_doubt: bool
) -> MpiTransition:
    """Merge two entries. If that ``is_in_doubt``, it waits for the desk, and the survivor inherits no restriction."""
    is_renumbering = how == "renumber"
    inherit = (CarryRestrictions if is_renumbering else MergeMrns)(duplicate.mrn, survivor.mrn)
    effects: list[IndexEffect] = [] if is_in_doubt else [inherit]
    stays_without_chart = not duplicate.chart and (is_renumbering or not survivor.chart)
    if stays_without_chart and not has_two_ids:
        survivor = survivor.changed(merged_with=survivor.state.merged_with | {duplicate.mrn})
        duplicate = duplicate.changed(merged_with=duplicate.state.merged_with | {survivor.mrn})
    if duplicate.chart and not survivor.chart:
        effects += [
            AttachMrn(duplicate.chart, survivor.mrn, duplicate.mrn, "renumbered" if is_renumbering else "survivor")
        ]
        is_held = has_two_ids or is_in_doubt or (is_renumbering and _is_another_person(survivor, duplicate))
        survivor = _join_chart(survivor, duplicate, is_held=is_held, is_new_mrn=is_renumbering or is_in_doubt)
    elif survivor.chart and not duplicate.chart and not is_renumbering:
        # The duplicate may keep its records, and not every EHR links it to the survivor.
        effects += [AttachMrn(survivor.chart, duplicate.mrn, survivor.mrn, "duplicate")]
        duplicate = _join_chart(duplicate, survivor, is_held=has_two_ids or is_in_doubt, is_new_mrn=is_in_doubt)
    elif survivor.chart and duplicate.chart and survivor.chart != duplicate.chart:
        # The desk decides if a renumbering meets a second chart, if the people or their national identifiers differ,
        # or if the duplicate's chart has an owner with a key.
        needs_review = is_renumbering or has_two_ids or is_in_doubt or duplicate.has_key
        effects += [LinkCharts(duplicate.chart, survivor.chart, "possible" if needs_review else "match")]
        if how != "link":  # After a link, the EHR goes on using both MRNs.
            survivor = survivor.changed(replaced_by="")
            duplicate = duplicate.changed(replaced_by=survivor.mrn)
    elif is_renumbering and duplicate.chart:
        # The chart has both MRNs: the EHR may have taken a renumbering back.
        effects += [AttachMrn(duplicate.chart, survivor.mrn, duplicate.mrn, "renumbered")]
    elif is_renumbering:
        # Otherwise a search by name would register a second chart, for an MRN that the EHR no longer has.
        if survivor.person == NOBODY and survivor.may_store and not survivor.chart:
            survivor = replace(survivor, person=replace(duplicate.person, death=""))
        duplicate = replace(duplicate, person=NOBODY)
    return MpiTransition((survivor, duplicate), tuple(effects))


def _is_another_person(new: MpiEntry, known: MpiEntry) -> bool:
    if new.person.version in (each.version for each in known.person.versions):
        return False
    return _is_overlay(known, DemographicsReceived(mrn=known.mrn, person=new.person, real=new.state.baseline))


def _join_chart(new: MpiEntry, known: MpiEntry, *, is_held: bool, is_new_mrn: bool = False) -> MpiEntry:
    """Return an entry that has joined a chart. Later uses of its MRN must fit the chart's person."""
    # The entry loses its own person, so that the chart's other MRNs supply it.
    hold = SuspectedOverlayHold(person=new.person, is_read=False, is_new_mrn=is_new_mrn) if is_held else None
    joined = new.changed(baseline=known.state.baseline, is_reported=known.state.is_reported, hold=hold)
    return replace(joined, person=NOBODY)
