"""Finds a chart's records again after its FHIR server was replaced by one with other ids. This does no I/O.

The new server's 404 for an old id shows no deletion. So a record follows its identifiers and its content to the new
id. One that is not found there stays current.

A server at a new address may only have *moved*, with the same ids. That is assumed once a search returns a known id for
the same Patient id. ``copies`` is the chart's copy index, by ``Type/id``. An entry whose id is void is *released*: it
is renamed to ``Type/former.RECORD``, so that the new server can use the id for another resource.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Mapping

from node.formats.analysis.identity_keys import DeduplicationKeys
from node.hospital.ehr.fhir.client import resource_type_of
from node.hospital.ehr.fhir.patients import EhrPerson
from node.hospital.ehr.progress import SyncedResource, SyncedResourceIndex

UNKNOWN_SERVER = "https://ehr.invalid"
"""Stands for the EHR of a hospital that only imports exports."""
NOT_MIGRATED = "source.not_migrated"
_FORMER = "/former."


def is_of_former_server(name: str, copies: SyncedResourceIndex, person: EhrPerson) -> bool:
    """Tell whether a resource came from another address, and nothing shows that its id is still valid."""
    # An entry without a server was inherited or recovered, and counts as this server's.
    same = ("", UNKNOWN_SERVER, person.server, *copies.moved_servers.get(person.server, ()))
    return _FORMER in name or copies.entries[name].server not in same


def has_former_patient(entry: SyncedResource, person: EhrPerson) -> bool:
    """Tell whether a resource referred to a Patient id that the person no longer has."""
    return entry.patient not in ("", *person.ids)


def release_former_ids(copies: SyncedResourceIndex, person: EhrPerson) -> None:
    """Rename the entries of a server whose ids are void. The new one may use them for other resources."""
    for name, entry in [*copies.entries.items()]:
        if is_of_former_server(name, copies, person) and has_former_patient(entry, person):
            release_id(copies, name)


def release_id(copies: SyncedResourceIndex, name: str) -> None:
    """Give an entry a name that marks it as a former server's."""
    entry = copies.entries.pop(name)
    copies.entries[f"{resource_type_of(name)}{_FORMER}{entry.record}"] = entry


def recognise_moved_server(copies: SyncedResourceIndex, person: EhrPerson, found: Collection[str]) -> None:
    """Record that a server has only moved, if a search has ``found`` one of its ids for the same Patient id."""
    known = (name for name in found if name in copies.entries)
    if moved := {copies.entries[name].server for name in known if is_of_former_server(name, copies, person)}:
        copies.moved_servers = {person.server: sorted({*moved, *copies.moved_servers.get(person.server, ())})}


def pair_resources(old: Mapping[str, DeduplicationKeys], new: Mapping[str, DeduplicationKeys]) -> dict[str, str]:
    """Return the old name of each new resource that is unchanged, or alone has its identifiers, code and day."""
    pairs = dict[str, str]()
    unchanged = _group(old, _content_key, ())
    for key, names in _group(new, _content_key, ()).items():
        pairs.update(zip(names, unchanged[key], strict=False))
    changed = _group(old, _identity_key, {*pairs.values()})
    for key, names in _group(new, _identity_key, pairs).items():
        if new[names[0]].numbers and len(names) == len(changed[key]) == 1:
            pairs[names[0]] = changed[key][0]
    return pairs


def _content_key(keys: DeduplicationKeys) -> Hashable:
    return keys.type, keys.numbers, keys.content


def _identity_key(keys: DeduplicationKeys) -> Hashable:
    # An identifier alone may be that of an order with several results.
    return keys.type, keys.numbers, keys.codes or keys.words, keys.day, keys.moment


def _group(
    resources: Mapping[str, DeduplicationKeys], key_of: Callable[[DeduplicationKeys], Hashable], paired: Collection[str]
) -> defaultdict[Hashable, list[str]]:
    groups = defaultdict[Hashable, list[str]](list)
    for name, keys in resources.items():
        if name not in paired:
            groups[key_of(keys)].append(name)
    return groups
