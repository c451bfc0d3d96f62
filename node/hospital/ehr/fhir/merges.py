"""Decides which EHR patients belong to a chart, and withdraws the records that came from anybody else.

A search by a chart's MRNs may find several Patient resources. Those that the EHR has merged form a *group*, with a
*survivor* and its replaced *duplicates*. ``target.copies`` is the chart's index of what was copied, and from whom.

* Each Patient must match the chart's name and birth date, or be merged with one who does. So a duplicate may have a
  placeholder name. A group that does not match is a *stranger*: its records are withdrawn, and staff get a problem. If
  no group matches, nothing is copied.
* A duplicate with a chart of its own is not copied into this one. The merge is reported to the master patient index,
  which links the two charts.
* No Patient resource says that a merge was undone. So each pull stores its groups, and the next one notices if two
  patients are no longer in one group.
* The patient who leaves is *separated*: the chart loses their records, and only then their MRN, so that an interrupted
  separation is repeated. Records that came without an MRN cannot be told apart, so the chart has a gap until staff have
  checked it.

Example: the EHR merges an unknown man with MRN 42, who has no chart, into Bob with MRN 17. Bob's chart gets the results
of both. A later pull finds that they are no longer merged. The results of 42 are withdrawn and blocked, and Bob's chart
has the problem ``source.unmerged``.
"""

import logging
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from shlex import quote

from msgspec.structs import replace

from node.formats.fhir.mrn import DESK_SYSTEM, Mrn
from node.formats.fhir.patient_matching import IdentityTraits, NameTokens, demographics_of, traits_of
from node.hospital.ehr.fhir.chart_locks import NOBODY, ChartLocks
from node.hospital.ehr.fhir.ingest import NO_FILE, ChartSyncTarget, EhrIngester
from node.hospital.ehr.fhir.patients import EhrPerson, PatientIdentityError, is_replaced, merge_survivor_of
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.ehr.progress import SyncStateStore
from node.hospital.ehr.statements.model import EHR, Merge
from node.hospital.ehr.statements.service import StatementService, Subject
from node.hospital.ehr.sync_problems import WHOLE_CHART, SyncProblem
from node.hospital.member.threads import in_thread
from node.hospital.people.unclaimed import PatientRegistrationError
from node.hospital.records.ingest.planner import IngestError, IngestErrorKind

STRANGER = "source.stranger"
UNMERGED = "source.unmerged"
_ANYBODY_ELSE = IdentityTraits((NameTokens(frozenset("?"), frozenset("?")),), (("?",),), ("?",))
"""Differs in each trait that is known of a patient."""
_JOIN = "If they are one person, join them with: caretrace patient move-number"

log = logging.getLogger("caretrace.source")


class PatientMergeReconciler:
    """Compares the charts of one member with the patients of its EHR.

    Its methods may withdraw records, so they raise the errors of ``EhrIngester.withdraw``.
    """

    def __init__(
        self,
        index: MasterPatientIndex,
        statements: StatementService,
        ingester: EhrIngester,
        chart_locks: ChartLocks,
        progress: SyncStateStore,
    ) -> None:
        self._index = index
        self._statements = statements
        store = index.store
        self._system = store.system
        self._mrn_index = store.mrn_index
        self._ingester = ingester
        self._chart_locks = chart_locks
        self._progress = progress

    async def identify(self, patient: bytes, found: EhrPerson) -> tuple[EhrPerson, list[SyncProblem]]:
        """Return the ``found`` EHR patients who are the chart's person, and the open problems.

        Raises:
            PatientIdentityError: none is, or that is not certain.
        """
        with _as_ingest_errors():
            await self._report_to_index(patient, found)
        await self._require_no_hold(patient)
        if not (await self._without_matches(patient, found)).ids:
            return NOBODY, []
        async with self._chart_locks.lock(patient, found, is_live=True) as target:
            own, strangers = await self._sort(target)
            current = {each.patient for each in target.copies.entries.values() if not each.is_withdrawn}
            await self._withdraw_copies(target, current & {each for group in strangers for each in group.ids})
            target.copies.merged = [group.ids for group in (*own, *strangers) if len(group.ids) > 1]
            left = tuple(each for group in (*own, *strangers) for each in group.resources)
            EhrPerson(left, found.server).require_one(target.copies.numbers)
            person = target.person.without({*target.person.ids} - {each for group in own for each in group.ids})
            if not (person := await self._without_matches(patient, person)).mrns(self._system):
                return NOBODY, self._unchecked(target)
            target.copies.number = person.mrns(self._system)[0]
            person, problems = await self._without_other_charts(target, person)
            problems += [self._stranger(target, group) for group in strangers]
            await in_thread(self._record_deaths, patient, person)
            return person, problems + self._unchecked(target)

    async def resync_merged_charts(self, patient: bytes) -> None:
        """Have the person's other charts copied again: an entry that has left this one has usually moved there."""
        for chart in (await in_thread(self._index.person_of, patient)).same:
            await self._index.resync(chart)

    async def is_merged_away(self, patient: bytes) -> bool:
        """Tell whether a chart is merged with another one here. Some EHRs then delete its patient."""
        return bool(await in_thread(self._index.matched_mrns, patient))

    async def _report_to_index(self, patient: bytes, found: EhrPerson) -> None:
        """Report the demographics of a chart's current patient, and the merges of two charts that are new."""
        index = self._index
        own = await self._chart_locks.mrns_of(patient)
        current = {
            found.mrn_of(str(each["id"]), self._system): each for each in found.resources if not is_replaced(each)
        }
        if sum(not is_replaced(each) for each in found.resources) != 1:
            return
        ((survivor, resource),) = current.items()
        if survivor in own:
            is_alone = len(own) == len(found.resources) == 1
            report = replace(index.store.report_of(survivor, resource), is_read=True, may_hold=is_alone)
            await self._statements.take_report(report)
        if len(found.groups()) == 1 and (chart := await index.chart_of(survivor)):
            await self._report_merges(chart, survivor, found)

    async def _report_merges(self, chart: bytes, survivor: str, found: EhrPerson) -> None:
        """Report the survivor's duplicates. A duplicate's own duplicate waits until that one is matched."""
        index = self._index
        for each in found.resources:
            duplicate = found.mrn_of(str(each["id"]), self._system)
            if (other := await index.chart_of(duplicate)) is None or other == chart:
                continue
            merged_into = await index.chart_of(found.mrn_of(merge_survivor_of(each).partition("/")[2], self._system))
            if merged_into in (None, other, chart, *(await in_thread(index.relations.relations, chart)).matched):
                await self._statements.take(EHR, Subject([survivor]), [Merge(duplicate, survivor)])

    async def _require_no_hold(self, patient: bytes) -> None:
        if await in_thread(self._index.store.is_held, patient):
            detail = "the EHR has reported another person under this MRN. Decide it with: caretrace patient worklist"
            raise PatientIdentityError("patient.unconfirmed", detail)

    async def _without_matches(self, patient: bytes, person: EhrPerson) -> EhrPerson:
        """Leave out the EHR's patients who are copied into a matched chart.

        A duplicate that has no chart is copied into its survivor's.
        """
        matched = await in_thread(self._index.matched_mrns, patient)
        mrns = {each: person.mrn_of(each, self._system) for each in person.ids}
        survivors = {mrns[str(each["id"])] for each in person.resources if not is_replaced(each)}
        if survivors and survivors.issubset(matched):
            own = await self._chart_locks.mrns_of(patient)
            return person.without({each for each, mrn in mrns.items() if mrn not in own})
        return person.without({each for each, mrn in mrns.items() if mrn in matched})

    async def require_own(self, target: ChartSyncTarget) -> list[SyncProblem]:
        """Check the patient of an export, and return the chart's open problems.

        Raises:
            PatientIdentityError: they are not the chart's person.
        """
        if not target.person.ids:
            raise PatientIdentityError(UNMERGED, "this patient of the export was separated from the chart")
        await self._require_no_hold(target.patient)
        await self._require_no_other_chart(target, target.person)
        if differences := await self._differences(target.patient, target.person, IdentityTraits()):
            raise _unconfirmed(differences)
        return self._unchecked(target)

    async def separate(self, patient: bytes, mrns: Collection[str], *, is_checked: bool = False) -> bool:
        """Remove the patient with these MRNs from a chart. Return False if the chart has no link to them.

        ``is_checked``: staff have checked the chart. The caller ensures that it keeps an MRN.
        """
        async with self._chart_locks.lock(patient, NOBODY, is_live=False) as target:
            copies = target.copies
            known = [each for each in mrns if each in (*copies.numbers, *copies.patients.values())]
            known += [each for each in mrns if each in copies.separated]
            if not known:
                return False
            await self._separate(target, known)
            copies.separated |= dict.fromkeys(known if is_checked else (), True)
            problems = self._unchecked(target)
        async with self._progress.change(patient) as progress:
            progress.problems = [each for each in progress.problems if each.entry not in map(_entry, known)]
            progress.replace_problems((), problems)
        return True

    async def copied_records(self, patient: bytes) -> set[str]:
        """Return a chart's copies of the EHR's entries."""
        async with self._chart_locks.lock(patient, NOBODY, is_live=False) as target:
            return {each.record for each in target.copies.entries.values()}

    async def withdraw_misfiled(self, patient: bytes, record: str, owner: bytes) -> None:
        """Withdraw a record that is about the patient ``owner``."""
        await self._ingester.withdraw(patient, record, owner)

    async def _sort(self, target: ChartSyncTarget) -> tuple[list[EhrPerson], list[EhrPerson]]:
        """Return the groups of merged patients who match a chart, and the others. Separate former merges."""
        own = list[EhrPerson]()
        strangers = list[EhrPerson]()
        mrns = target.copies.numbers
        groups = sorted(target.person.groups(), key=lambda each: each.rank(self._system, mrns))
        for group in groups:
            first = traits_of(own[0].resources) if own else IdentityTraits()
            # The first accepted group must have one of the chart's MRNs. Later groups are also compared with that one.
            is_findable = bool(own) or not {*mrns}.isdisjoint(group.mrns(self._system))
            fits = is_findable and not await self._differences(target.patient, group, first)
            (own if fits else strangers).append(group)
        if not own:
            raise _unconfirmed(await self._differences(target.patient, (groups or [NOBODY])[0], IdentityTraits()))
        for group in (*own[1:], *strangers):
            others = [each for each in own if each is not group]
            if any(_were_merged(target, group, each) for each in others):
                kept = {mrn for each in others for mrn in each.mrns(self._system)[:1]}
                labels = {*group.mrns(self._system), *(target.copies.patients[each] for each in group.ids)}
                await self._separate(target, labels - kept, group.ids)
                (own if group in own else strangers).remove(group)
        return own, strangers

    async def _differences(self, patient: bytes, group: EhrPerson, first: IdentityTraits) -> list[str]:
        """Return why nobody in a group matches a chart. ``first`` supplies the traits that the chart lacks."""
        mrns = await in_thread(self._mrn_index.mrns_of, patient, reads_only=True)
        known = await self._mrn_index.differences(patient, mrns, _ANYBODY_ELSE)
        differences = list[str]()
        for traits in group.fullest_traits():
            differences = await self._mrn_index.differences(patient, mrns, traits)
            differences += [each for each in first.differences(traits) if each not in known]
            if not differences:
                break
        return differences

    async def _without_other_charts(
        self, target: ChartSyncTarget, person: EhrPerson
    ) -> tuple[EhrPerson, list[SyncProblem]]:
        """Skip duplicates that still have their own chart. Only staff can merge two charts."""
        rest = []
        problems = []
        for each in person.resources:
            mrns = EhrPerson((each,), person.server).mrns(self._system)
            is_duplicate = is_replaced(each) and {*mrns}.isdisjoint(target.copies.numbers)
            if is_duplicate and await self._mrn_index.compare(target.patient, mrns) == "another":
                detail = f"the EHR has merged the patient {_value(mrns[0])}, who has another chart here. {_JOIN}"
                problems.append(self._ingester.problem(_entry(mrns[0]), "patient.another", detail))
            else:
                rest.append(each)
        person = person._replace(resources=tuple(rest))
        await self._require_no_other_chart(target, person)
        return person, problems

    async def _require_no_other_chart(self, target: ChartSyncTarget, person: EhrPerson) -> None:
        matched = await in_thread(self._index.matched_mrns, target.patient)
        if await self._mrn_index.compare(target.patient, [*{*person.mrns(self._system)} - {*matched}]) == "another":
            detail = f"the EHR's patient also has an MRN of another patient here. {_JOIN}"
            raise PatientIdentityError("patient.another", detail)

    async def _separate(self, target: ChartSyncTarget, mrns: Collection[str], ids: Collection[str] = ()) -> None:
        """Withdraw what came from a patient, and then take their MRNs away. So an interrupted call is repeated."""
        copies = target.copies
        gone = {*ids, *(each for each, mrn in copies.patients.items() if mrn in mrns)}
        await self._withdraw_copies(target, gone)
        leaving = await in_thread(self._with_companions, target.patient, mrns)
        delivered = await self._ingester.delivered_by(target.patient, leaving)
        for record in delivered:
            await self._ingester.withdraw(target.patient, record, NO_FILE)
        await self._index.restrictions.undo_merge(mrns, {*copies.numbers} - {*mrns})
        await in_thread(self._index.store.unlink, leaving)
        with _as_ingest_errors():
            await self._index.undo_merge(target.patient, mrns, delivered)
        copies.numbers = await self._chart_locks.mrns_of(target.patient)
        copies.merged = [[each for each in group if each not in gone] for group in copies.merged]
        if new := [each for each in mrns if each not in copies.separated]:
            copies.separated |= dict.fromkeys(sorted(new), False)
            log.warning("a patient of the EHR was removed from another person's chart; see: caretrace source problems")

    async def _withdraw_copies(self, target: ChartSyncTarget, ids: Collection[str]) -> None:
        """Close what came from some of the EHR's patients, also what the EHR has deleted since."""
        for name, each in [*target.copies.entries.items()]:
            if each.patient in ids:
                owner = await self._chart_locks.other_chart(target, [target.copies.patients.get(each.patient, "")])
                await self._chart_locks.withdraw(target, name, each.record, owner)

    def _with_companions(self, patient: bytes, mrns: Collection[str]) -> list[str]:
        """Return a chart's spellings of these MRNs, and the identifiers that came only with them. Blocking."""
        listed = self._mrn_index.mrns_of(patient)
        spellings = {f"{DESK_SYSTEM}|{_value(each)}" for each in mrns}
        leaving = [each for each in listed if each in mrns or each in spellings]
        staying = [
            each for each in listed if each.startswith((f"{self._system}|", DESK_SYSTEM)) and each not in leaving
        ]
        kept = {*staying, *self._mrn_index.companions(staying, only_ids=False)}
        return [*(each for each in self._mrn_index.companions(leaving, only_ids=False) if each not in kept), *leaving]

    def _record_deaths(self, chart: bytes, person: EhrPerson) -> None:
        """Store what each Patient says of a death under its own MRN. This blocks."""
        mrns = self._index.store.mrns_of(chart)
        # A date or "yes" states a death. Empty and "no" end this server's earlier statement. The replaced Patients come
        # first, so that the current one has the last word.
        stated = dict.fromkeys(mrns, "")
        for each in sorted(person.resources, key=is_replaced, reverse=True):
            mrn = person.mrn_of(str(each["id"]), self._system)
            death = demographics_of([each]).death
            if death == "no" and not is_replaced(each):
                # Nobody corrects a retired Patient.
                stated = dict.fromkeys(mrns, "no")
            elif death and mrns:
                stated[mrn if mrn in mrns else mrns[0]] = death
        self._statements.take_found_deaths(stated)

    def _stranger(self, target: ChartSyncTarget, group: EhrPerson) -> SyncProblem:
        mrns = [each for each in group.mrns(self._system) if each in target.copies.numbers]
        mrn = mrns[0] if mrns else target.copies.patients[group.ids[0]]
        detail = (
            f"the EHR's patient {_value(mrn)} has another name or birth date, so their records are left out. "
            f"If it is the same person, confirm their name with: caretrace patient name. If not, run: "
            f"{_command(target, mrn)}"
        )
        return self._ingester.problem(_entry(mrn), STRANGER, detail)

    def _unchecked(self, target: ChartSyncTarget) -> list[SyncProblem]:
        """Return a problem for each separated patient. Its candidates are the records that were withdrawn."""
        copies = target.copies
        problems = []
        for mrn in (each for each, is_checked in copies.separated.items() if not is_checked):
            theirs = (each for each in copies.entries.values() if copies.patients.get(each.patient) == mrn)
            records = [each.record for each in theirs if each.is_withdrawn]
            detail = (
                f"the EHR has undone the merge with the patient {_value(mrn)}, and the node has withdrawn their "
                f"records. Check the chart for records that came without an MRN, then run: {_command(target, mrn)}"
            )
            problems.append(self._ingester.problem(_entry(mrn), UNMERGED, detail, records))
        return problems


@contextmanager
def _as_ingest_errors() -> Iterator[None]:
    """A sync is tried again if the ledger has not taken the change of a treatment."""
    try:
        yield
    except PatientRegistrationError as error:
        raise IngestError(IngestErrorKind.BUSY, error.code, str(error)) from None


def _were_merged(target: ChartSyncTarget, one: EhrPerson, other: EhrPerson) -> bool:
    return any({*group} & {*one.ids} and {*group} & {*other.ids} for group in target.copies.merged)


def _unconfirmed(differences: Sequence[str]) -> PatientIdentityError:
    detail = (
        f"this hospital knows the MRN with another {' and '.join(differences) or 'patient'} than the EHR. "
        "If it is the same person, confirm it with: caretrace patient name"
    )
    return PatientIdentityError("patient.unconfirmed", detail)


def _command(target: ChartSyncTarget, mrn: str) -> str:
    own = next((each for each in target.copies.numbers if each != mrn), mrn)
    return f"caretrace source pull {quote(_value(own))} --other-person {quote(_value(mrn))}"


def _entry(mrn: str) -> str:
    return f"{WHOLE_CHART}/{_value(mrn)}"


def _value(mrn: str) -> str:
    return Mrn.parse(mrn).value
