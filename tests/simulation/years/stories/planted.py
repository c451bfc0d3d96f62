"""Faults that are planted to test the search: ``scripts/replay_seed --story SEED --bug NAME``."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from cli.commands.patient import export
from node.hospital.ehr.fhir import client
from node.hospital.ehr.fhir.coverage import SyncGapReporter
from node.hospital.ehr.fhir.merges import PatientMergeReconciler
from node.hospital.ehr.identity.discovery import PatientDiscoveryWorker
from node.hospital.ehr.identity.named_matches import NamedMatchExchange
from node.hospital.ehr.stays import rules
from node.hospital.ehr.stays.visits import Visit
from node.hospital.people import unclaimed
from node.hospital.people.person import RelatedCharts
from node.hospital.people.tombstone_exchange import TombstoneExchange
from node.hospital.records.release.chart_holds import ChartHolds
from node.hospital.records.release.policy_factory import ReleasePolicyFactory
from node.hospital.records.release.release_policy import RecordReleasePolicy
from node.ledger.contracts.entries import AccessEntry
from node.ledger.contracts.policy import PolicyRequest
from node.ledger.contracts.signers import is_unclaimed_patient
from node.servers.gateway import incomplete

Plant = Callable[[pytest.MonkeyPatch], None]
BUGS: dict[str, Plant] = {}


def _bug(plant: Plant) -> Plant:
    return BUGS.setdefault(plant.__name__, plant)


@contextmanager
def planted(names: Iterable[str]) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        for name in names:
            BUGS[name](patch)
        yield


def _answering(answer: object) -> Callable:
    async def constant(*_: object, **__: object) -> object:
        return answer

    return constant


@_bug
def unmerged(patch: pytest.MonkeyPatch) -> None:
    """A file is filled from all patients whom its numbers find, and an undone merge changes nothing."""

    async def identify(_self: PatientMergeReconciler, _patient: bytes, found: object) -> tuple:
        return found, []

    patch.setattr(PatientMergeReconciler, "identify", identify)
    patch.setattr(PatientMergeReconciler, "separate", _answering(False))


@_bug
def unlinked(patch: pytest.MonkeyPatch) -> None:
    """The ledger stores a practitioner's former DIDs, but their denials do not follow."""
    patch.setattr(PolicyRequest, "under_all_dids", lambda request: request)


@_bug
def suppressed(patch: pytest.MonkeyPatch) -> None:
    """An EHR's warning that it has withheld entries is ignored."""
    patch.setattr(client, "may_have_missing_results", lambda _: False)


@_bug
def stale(patch: pytest.MonkeyPatch) -> None:
    """Allergies come from an old copy, and the answer does not say so."""
    real = SyncGapReporter.of

    async def of(*arguments: object) -> object:
        found = await real(*arguments)
        return replace(found, read_ms=tuple(each for each in found.read_ms if each[0] != "AllergyIntolerance"))

    patch.setattr(SyncGapReporter, "_to_reread", lambda *_: [])
    patch.setattr(SyncGapReporter, "of", of)


@_bug
def second_file(patch: pytest.MonkeyPatch) -> None:
    """Exclusions do not apply to the same person's other files."""
    patch.setattr("node.hospital.people.person._restricting_charts", lambda *_: RelatedCharts())


@_bug
def wrong_claim(patch: pytest.MonkeyPatch) -> None:
    """Records that have moved to the right patient still open in the wrong file."""
    patch.setattr(ChartHolds, "is_misfiled", lambda *_: False)
    patch.setattr(ReleasePolicyFactory, "_has_moved", lambda *_: False)


@_bug
def objection(patch: pytest.MonkeyPatch) -> None:
    """A claim ends an objection."""
    patch.setattr(unclaimed, "was_registered_without_key", is_unclaimed_patient)


@_bug
def own_file(patch: pytest.MonkeyPatch) -> None:
    """A patient's own look copies nothing from the EHR, and is not told."""
    real = SyncGapReporter.of
    patch.setattr(
        SyncGapReporter, "of", lambda own, patient, question: real(own, patient, replace(question, is_own=False))
    )


@_bug
def lost_allergy(patch: pytest.MonkeyPatch) -> None:
    """A FHIR search leaves a lost record out, like an erased one."""
    patch.setattr(incomplete, "_NOT_PERMITTED", (*incomplete._NOT_PERMITTED, "record.not_held"))


@_bug
def lost_objection(patch: pytest.MonkeyPatch) -> None:
    """No other member keeps an objection."""
    patch.setattr(TombstoneExchange, "_offer", _answering(False))


@_bug
def study_export(patch: pytest.MonkeyPatch) -> None:
    """The own export of a study's participant does not verify."""
    patch.setattr(export, "EXPORT_ACTION", "")


@_bug
def refused_emergency(patch: pytest.MonkeyPatch) -> None:
    """Every read in an emergency is refused, with a proper warning."""
    real = RecordReleasePolicy.for_permit

    def for_permit(own: RecordReleasePolicy, state: object, permit: AccessEntry, time_ms: int) -> str:
        return "record.in_doubt" if permit.case else real(own, state, permit, time_ms)

    patch.setattr(RecordReleasePolicy, "for_permit", for_permit)


@_bug
def third_hospital(patch: pytest.MonkeyPatch) -> None:
    """A found chart is linked only with the hospital that has asked."""
    patch.setattr(PatientDiscoveryWorker, "request_after_match", _answering(False))
    patch.setattr(NamedMatchExchange, "_name_matches", _answering(True))


@_bug
def no_follow_up(patch: pytest.MonkeyPatch) -> None:
    """Follow-up days count only after a discharge."""
    real = rules._periods_of

    def periods_of(visit: Visit, limits: rules.TreatmentLimits, now_s: int) -> Iterator[rules.CarePeriod]:
        return real(visit, limits if visit.is_over else limits._replace(follow_up_s=0), now_s)

    patch.setattr(rules, "_periods_of", periods_of)
