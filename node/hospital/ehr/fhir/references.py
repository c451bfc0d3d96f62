"""Reads what a chart's resources refer to: stays (Encounters, episodes), and parts (files, Medications). Blocking.

A failed read affects only the resources that depend on it. They are deferred if they would lack labels, or if the read
may soon work. Others are ingested without that part. No letter waits for a host of files, which may stay unreachable.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from hashlib import blake2b
from itertools import chain, product

from node.formats.analysis.bundles import INLINED_TYPES
from node.formats.analysis.file_links import FileLink, SyncedFile, without_signatures
from node.formats.analysis.identity_keys import (
    encounter_identifier_queries,
)
from node.formats.fhir.elements import FhirError
from node.formats.fhir.file_formats import parse_resource
from node.hospital.ehr.fhir.client import (
    GONE,
    EhrClient,
    EhrDownError,
    EhrError,
    EhrRefusedError,
    EhrTransientError,
    identifier_query,
    referenced_resource_ids,
    resource_type_of,
)
from node.hospital.ehr.fhir.linked_files import fetch_file, files_of, link_digest
from node.hospital.ehr.fhir.searches import search_resource_type
from node.hospital.ehr.sync_problems import FAILED, STAY_UNREAD, SyncProblem, make_sync_problem

STAYS = ("Encounter", "EpisodeOfCare")
STAYS_READ_MAX = 20
"""If resources name more unknown stays, one search for all stays is quicker than their reads."""
PARTS_MAX = 256
FAILING_MS_MAX = 60_000
"""Once failed reads have taken this long, the others are deferred: more types and charts are waiting."""
UNCHANGED = b""
"""Stands for a file that is still the stored one."""


def resource_digest(content: bytes) -> str:
    """Return a hash for detecting whether the EHR has changed a resource. A link's new signature is no change."""
    return blake2b(without_signatures(content), digest_size=12).hexdigest()


class ReferencedResourceFetcher:
    """Reads single resources during the sync of one type, and lists each failure as a problem.

    Attributes:
        deferred: the resources that must wait for the next attempt.
        errors: why each read has failed, by what it has asked for.
        files: what is known about each fetched file.
        unverified: the fetched files that may be any web page.
    """

    def __init__(self, ehr: EhrClient, wall_ms: Callable[[], int], problems: list[SyncProblem]) -> None:
        self._ehr = ehr
        self._wall_ms = wall_ms
        self._problems = problems
        self.deferred: set[str] = set()
        self.errors: dict[str, EhrError] = {}
        self.files: dict[str, SyncedFile] = {}
        self.unverified: set[str] = set()
        self._failing_ms = 0
        self._why_stopped = ""

    def fetch(self, name: str, gone: tuple[int, ...] = GONE) -> dict[str, bytes]:
        """Return a resource by ``Type/id`` or by ``Type?identifier=``; nothing if the EHR does not have it.

        Raises:
            EhrError: the request has failed, now or earlier. After an outage or many timeouts, none is sent.
        """
        kind, is_search, number = name.partition("?identifier=")
        with self._attempt(name):
            if is_search:
                return self._ehr.search(identifier_query(kind, number)).resources
            return {name: content} if self._ehr.base and (content := self._ehr.read(name, gone)) else {}

    def _fetch_file(self, name: str, owner: str, link: FileLink, stored: SyncedFile | None) -> dict[str, bytes]:
        if link.url == name and not self._ehr.base:  # An export has left the Binary out.
            return {}
        with self._attempt(name):
            fetched = fetch_file(self._ehr, owner, link, stored)
        if fetched is None:
            return {name: UNCHANGED}
        self.files[name] = SyncedFile(link_digest(link), resource_digest(fetched.binary), fetched.hash, fetched.etag)
        if not fetched.is_verified:
            self.unverified.add(name)
        return {name: fetched.binary}

    @contextmanager
    def _attempt(self, name: str) -> Iterator[None]:
        if name in self.errors or self._why_stopped:
            raise self.errors.get(name) or EhrTransientError(self._why_stopped)
        began_ms = self._wall_ms()
        try:
            yield
        except EhrError as error:
            self.errors[name] = error
            self._failing_ms += 0 if isinstance(error, EhrRefusedError) else self._wall_ms() - began_ms
            if isinstance(error, EhrDownError) or self._failing_ms > FAILING_MS_MAX:
                self._why_stopped = f"it was not requested, because other requests have failed: {error}"
            raise

    def read_parts(
        self,
        name: str,
        resources: Mapping[str, bytes],
        known: Mapping[str, bytes],
        stored: Mapping[str, SyncedFile] = frozendict(),
    ) -> dict[str, bytes]:
        """Return the parts of one of ``resources``. Those that are ``known`` are not read again.

        A file that is still the ``stored`` one is ``UNCHANGED``.
        """
        found = dict[str, bytes]()
        waiting = [resources[name]]
        links = files_of(resources[name], self._ehr.base)
        referenced = (part for each in waiting for part in referenced_resource_ids(self._ehr.base, each, INLINED_TYPES))
        for part in chain(links, referenced):
            if part in found or len(found) == PARTS_MAX:
                continue
            try:
                if part in known:
                    found[part] = known[part]
                elif resource_type_of(part) == "Binary":
                    found |= self._fetch_file(part, name, links.get(part, FileLink(part)), stored.get(part))
                else:
                    found |= self.fetch(part)
            except EhrRefusedError:
                continue  # Ingest reports the missing part.
            except EhrError as error:
                is_linked = part in links and links[part].url != part
                if isinstance(error, EhrDownError) or (isinstance(error, EhrTransientError) and not is_linked):
                    self.defer(name, f"it waits for {part}: {error}", resources)
                else:
                    self._report(name, FAILED, f"{part} cannot be read: {error}")
            waiting += [found[part]] if part in found and resource_type_of(part) == "Medication" else []
        return found

    def read_stays(
        self, patient_ids: Sequence[str], resources: Mapping[str, bytes], copied: Container[str]
    ) -> dict[str, bytes]:
        """Return the referenced stays that are not ``copied`` yet. Their labels apply to all their resources."""
        everything = {**resources}
        waiting = [*resources]
        is_searched = False
        resolved = dict[str, list[str]]()
        members = dict[str, list[str]]()

        # ``resolved`` has the stays that each reference leads to, and ``members`` the resources that refer to each
        # stay. The loop below also reaches what ``add`` appends to ``waiting``, such as an Encounter's episode.
        def add(stays: Mapping[str, bytes]) -> list[str]:
            waiting.extend(new := {name: each for name, each in stays.items() if name not in everything})
            everything.update(new)
            return [*stays]

        for name, stay in ((one, each) for one in waiting for each in self._stays_of(everything[one])):
            if len(resolved) + len(self.errors) >= STAYS_READ_MAX and not is_searched:
                is_searched = True
                add(self._search_stays(patient_ids))
            try:
                if all(stay not in each for each in (resolved, everything, copied)):
                    resolved[stay] = add(self.fetch(stay))
                if resolved.get(stay) == []:
                    raise EhrRefusedError("the EHR has no such encounter")
            except EhrRefusedError as error:
                detail = f"it was ingested without the labels of its encounter, which cannot be read: {error}"
                self._report(name, STAY_UNREAD, detail)
            except EhrError as error:
                self.defer(name, f"it waits for the labels of {stay}: {error}", resources)
            for each in resolved.get(stay, [stay]):
                members.setdefault(each, []).append(name)
        # A stay that waits makes its own resources wait too.
        while stays := sorted(self.deferred & members.keys()):
            for name in members.pop(stays[0]):
                self.defer(name, f"it waits for the labels of {stays[0]}", resources)
        return {name: each for name, each in everything.items() if name not in resources}

    def _search_stays(self, patient_ids: Iterable[str]) -> dict[str, bytes]:
        found = dict[str, bytes]()
        with suppress(EhrError):  # The stays are then read one by one.
            for own_id, condition in product(patient_ids, self._ehr.plan.conditions.get(STAYS[0], [""])):
                found |= search_resource_type(self._ehr, STAYS[0], own_id, condition).resources
        return found

    def _stays_of(self, content: bytes) -> list[str]:
        named = [*referenced_resource_ids(self._ehr.base, content, STAYS)]
        # Ingest reports a resource that cannot be parsed.
        with suppress(FhirError, ValueError, RecursionError):
            queries = encounter_identifier_queries(parse_resource(content))
            named += [each for each in queries if each.partition("?")[0] in STAYS]
        return named

    def defer(self, name: str, why: str, resources: Mapping[str, bytes]) -> None:
        """Defer a resource, and the results that take their labels from it."""
        waiting = [(name, why)]
        for each, detail in waiting:
            if each not in self.deferred:
                self.deferred.add(each)
                # A stay that was only read for others is tried again with them.
                if each in resources:
                    self._report(each, FAILED, detail)
                    results = referenced_resource_ids(self._ehr.base, resources[each], ("Observation",))
                    waiting += [(one, f"it waits for the labels of {each}") for one in results if one in resources]

    def _report(self, name: str, code: str, detail: str) -> None:
        self._problems.append(make_sync_problem(name, code, detail, self._wall_ms()))
