"""Stores the links between a patient's wholes and parts, such as a report and its results. All calls block on a disk.

One row has a patient's newest links. When it is full it becomes a page, which never changes, and the new row names
that page. So adding a link to a long chart writes no more than adding one to a short chart.

A row is a list of pairs ``[whole, part]``. The named value ``wholes ‖ patient`` has the newest. With 256 or more, they
move to ``page of links ‖ id``, with a random id of 32 bytes. The new value then begins with a pair of 32 bytes 0xff and
that id. A pair of zeros, or a missing page, says that links are lost.
"""

import logging
from collections.abc import Callable, Iterable
from functools import lru_cache
from threading import Lock

from nacl.utils import random

from caretrace.protocol.declaring import StateReader
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import DataKeyDamagedError, VaultError
from node.hospital.vault.lru_cache import BoundedCache
from node.hospital.vault.table_rules import BY_PATIENT, Import, Keep, Key, Merger
from node.hospital.vault.tables import ValueFamily
from node.ledger.contracts.record_state import load_versions

log = logging.getLogger("caretrace.custody")

Link = tuple[bytes, bytes]
"""A whole and one of its parts, each by any of its versions."""

PAGE_LINKS = 256
CACHED_LINKS_MAX = 150_000
_SOME_LOST: Link = (bytes(32), bytes(32))
"""Takes the place of links that were damaged."""
_PAGE = b"\xff" * 32
"""Stands for the whole in a pair that names a page."""
_WRITING = Lock()


def _adopt_links(merger: Merger) -> None:
    for patient in merger.patients:
        store_whole_part_links(merger.own, patient, load_whole_part_links(merger.old, patient).all)


_AT_MERGER = Import(_adopt_links)
_AT_FORGET = Keep("they have only ids of records, and exclusions need them")
NEWEST_LINKS = ValueFamily(
    "wholes ",
    BY_PATIENT,
    tuple[Link, ...],
    content="the newest links between a chart's wholes and parts, and the id of the page before them",
    on_damage="fail",
    at_merger=_AT_MERGER,
    at_forget=_AT_FORGET,
    after_restore="backup",
)
LINK_PAGES = ValueFamily(
    "page of links ",
    Key[bytes]("random id"),
    tuple[Link, ...],
    content="older links between a chart's wholes and parts, and the id of the page before them",
    on_damage="fail",
    at_merger=_AT_MERGER,
    at_forget=_AT_FORGET,
    after_restore="backup",
)


class _LinkGraph:
    """The links of some rows, indexed in both directions. It only grows, so threads can read it meanwhile."""

    def __init__(self) -> None:
        self.parts = dict[bytes, list[bytes]]()
        self.wholes = dict[bytes, list[bytes]]()
        self.count = 0
        self.is_complete = True

    def add_row(self, row: tuple[Link, ...]) -> None:
        self.is_complete &= _SOME_LOST not in row
        self.count += len(row)
        for whole, part in row:
            if whole not in (_PAGE, _SOME_LOST[0]):
                self.parts.setdefault(whole, []).append(part)
                self.wholes.setdefault(part, []).append(whole)


class WholePartLinks:
    """The whole/part links between one patient's records."""

    def __init__(self, newest: _LinkGraph, older: _LinkGraph) -> None:
        """Use ``load_whole_part_links``."""
        self._newest = newest
        self._older = older

    def __bool__(self) -> bool:
        """Tell whether any link was ever stored."""
        return bool(self._newest.count)

    def __contains__(self, link: Link) -> bool:
        """Tell whether a link is stored."""
        whole, part = link
        return not self.is_complete if link == _SOME_LOST else whole in self._wholes_of(part)

    @property
    def is_complete(self) -> bool:
        """Whether none was lost by damage."""
        return self._newest.is_complete and self._older.is_complete

    @property
    def all(self) -> frozenset[Link]:
        """All links. If some are lost, one pair says so, also where they are stored next."""
        wholes = {*self._newest.parts, *self._older.parts}
        links = frozenset((whole, part) for whole in wholes for part in self.parts_of(whole))
        return links if self.is_complete else links | {_SOME_LOST}

    def parts_of(self, version: bytes) -> list[bytes]:
        """Return the parts that are stored under one version of a whole."""
        return [*self._newest.parts.get(version, ()), *self._older.parts.get(version, ())]

    def _wholes_of(self, version: bytes) -> list[bytes]:
        return [*self._newest.wholes.get(version, ()), *self._older.wholes.get(version, ())]

    def together(self, state: StateReader, record: bytes) -> tuple[bytes, ...]:
        """Return all versions of a record's wholes and of their wholes, and likewise of its parts."""
        if not self:
            return ()
        own = load_versions(state, record)
        return tuple({*_reached(state, own, self.parts_of), *_reached(state, own, self._wholes_of)} - {*own})


def _reached(state: StateReader, start: Iterable[bytes], step: Callable[[bytes], list[bytes]]) -> set[bytes]:
    left = list(start)
    found = set(left)
    while left:
        for other in step(left.pop()):
            if other not in found:
                versions = load_versions(state, other)
                found.update(versions)
                left += versions
    return found


def load_whole_part_links(data_keys: DataKeyStore, patient: bytes) -> WholePartLinks:
    """Return the links that this member knows."""
    try:
        return _links_from(data_keys, _read_row(NEWEST_LINKS, data_keys, patient))
    except VaultError as error:
        log.error("the links between a patient's records cannot be read now: %s", error)
        return _links_from(data_keys, (_SOME_LOST,))


def store_whole_part_links(data_keys: DataKeyStore, patient: bytes, links: Iterable[Link]) -> None:
    """Add links. Nothing is written if all are known.

    Raises:
        VaultError: nothing changed.
    """
    with _WRITING, data_keys.store.transaction():
        stored = _read_row(NEWEST_LINKS, data_keys, patient)
        known = _links_from(data_keys, stored)
        if not (new := {each for each in links if each not in known}):
            return
        row = tuple(sorted({*stored, *new}))
        if len(row) >= PAGE_LINKS:
            page = random(32)
            LINK_PAGES.open(data_keys).put(page, row)
            row = ((_PAGE, page),)
        NEWEST_LINKS.open(data_keys).put(patient, row)
        data_keys.patients_with_copies.touch(patient)


def _read_row(table: ValueFamily[bytes, tuple[Link, ...]], data_keys: DataKeyStore, key: bytes) -> tuple[Link, ...]:
    try:
        return table.open(data_keys).get(key) or ()
    except DataKeyDamagedError as error:
        log.error("record links are damaged, so an exclusion now covers all possibly linked records: %s", error)
        return (_SOME_LOST,)


def _page_named_in(row: Iterable[Link]) -> bytes:
    """Return the id of the page before a row; empty if there is none."""
    return next((page for mark, page in row if mark == _PAGE), b"")


def _links_from(data_keys: DataKeyStore, row: tuple[Link, ...]) -> WholePartLinks:
    return WholePartLinks(_graph_of_row(row), _graph_of_pages(data_keys, _page_named_in(row)))


@lru_cache(maxsize=32)
def _graph_of_row(row: tuple[Link, ...]) -> _LinkGraph:
    graph = _LinkGraph()
    graph.add_row(row)
    return graph


_page_graphs = BoundedCache[bytes, _LinkGraph](CACHED_LINKS_MAX)
"""The links of a page and of all before it. Ids are random, so the stores of one process can share this."""


def _graph_of_pages(data_keys: DataKeyStore, newest: bytes) -> _LinkGraph:
    """Read pages back to one whose graph is in memory, and extend that."""
    if not newest:
        return _LinkGraph()
    graph = _page_graphs.get(newest)
    rows = list[tuple[Link, ...]]()
    page = newest
    while page and graph is None:
        rows.append(_read_row(LINK_PAGES, data_keys, page) or (_SOME_LOST,))
        page = _page_named_in(rows[-1])
        graph = _page_graphs.pop(page)
    graph = graph or _LinkGraph()
    for row in rows:
        graph.add_row(row)
    if rows and graph.is_complete:  # A backup may bring a lost page back.
        _page_graphs.put(newest, graph, weight=graph.count)
    return graph
