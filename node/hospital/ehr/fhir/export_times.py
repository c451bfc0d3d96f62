"""Remembers which Bulk Data export has last stated each resource, so that an older export undoes nothing.

Exports may be imported in any order, and one of changes says nothing of the resources that it lacks. So the time is
kept for each resource. It is the manifest's ``transactionTime``; an export without a manifest has none, and counts as
the newest. All methods block on the disk.

Example: the export of 20 December stops warfarin. That of 10 December is imported afterwards. Its prescription is
*outdated* and skipped, but an allergy that only it has is added.
"""

from collections.abc import Collection, Iterable, Mapping

import msgspec

from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import NO_NAMES, Drop, Key
from node.hospital.vault.tables import ValueFamily


class _PatientExportTimes(msgspec.Struct, omit_defaults=True):
    """``stated`` is by ``Type/id``. ``whole`` has, by type, the newest export with all of the patient's resources."""

    stated: dict[str, int] = {}
    whole: dict[str, int] = {}


_OTHER_EHR = Drop("the ids are those of another EHR")
_TIMES = ValueFamily(
    "export times of ",
    Key[str]("Patient/id"),
    _PatientExportTimes,
    content="when an export has last stated each of a patient's resources",
    on_damage="rebuild",
    at_merger=_OTHER_EHR,
    at_forget=NO_NAMES,
    after_restore="backup",
)
_DELETIONS = ValueFamily(
    "deleted at the source: ",
    Key[str]("Type/id"),
    int,
    content="when an export has reported a resource as deleted",
    on_damage="rebuild",
    at_merger=_OTHER_EHR,
    at_forget=NO_NAMES,
    after_restore="backup",
)


class ExportTimeStore:
    """The times of one hospital's exports. A ``patient`` is ``Patient/id``."""

    def __init__(self, data_keys: DataKeyStore) -> None:
        self._times = _TIMES.open(data_keys)
        self._deletions = _DELETIONS.open(data_keys)

    def find_outdated(self, patient: str, names: Iterable[str], time_ms: int, copied_ms: Mapping[str, int]) -> set[str]:
        """Return the resources of an export that a later one has stated, has deleted, or no longer has.

        ``copied_ms`` counts for those that no export has stated since release 0.13.2.
        """
        known = self._times.get(patient) or _PatientExportTimes()

        def newest_ms(name: str) -> int:
            stated_ms = known.stated.get(name, copied_ms.get(name, 0))
            return max(stated_ms, known.whole.get(name.partition("/")[0], 0), self._deletions.get(name) or 0)

        return {name for name in names if 0 < time_ms < newest_ms(name)}

    def is_restored(self, patients: Iterable[str], name: str, deleted_ms: int) -> bool:
        """Tell whether an export has stated a resource of one of some patients after its deletion."""
        known = filter(None, map(self._times.get, patients))
        return any(0 < deleted_ms < each.stated.get(name, 0) for each in known)

    def record(self, patient: str, names: Collection[str], time_ms: int, whole_kinds: Collection[str] = ()) -> None:
        """Store that an export has stated some resources, and that it has all of some types."""
        with self._times.transaction():
            before = self._times.get(patient) or _PatientExportTimes()
            whole = {kind: max(time_ms, before.whole.get(kind, 0)) for kind in whole_kinds}
            after = _PatientExportTimes(before.stated | dict.fromkeys(names, time_ms), before.whole | whole)
            if after != before:
                self._times.put(patient, after)

    def record_deletions(self, names: Iterable[str], time_ms: int) -> None:
        """Store that an export has reported some resources as deleted."""
        with self._deletions.transaction():
            for name in names:
                if time_ms > (self._deletions.get(name) or 0):
                    self._deletions.put(name, time_ms)
