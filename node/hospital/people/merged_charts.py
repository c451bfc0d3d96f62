"""Tells which of one hospital's merged charts the EHR still uses, so that people and FHIR clients see the merge.

A merge of two charts moves no record: both stay, and are read as one. The *survivor* is the chart whose MRN the EHR
goes on using. There is none if the desk has joined the charts, the EHR has only linked them, or a release up to 0.12.1
has stored the merge. Nothing here decides who may read.
"""

from typing import NamedTuple

from caretrace.answers.patient_names import MergeRelation
from node.hospital.people.mpi_store import MpiStore
from node.hospital.people.person import Person


class MergedChart(NamedTuple):
    """Another chart of the same person, and what it is to the first, as in FHIR's ``Patient.link``."""

    chart: bytes
    relation: MergeRelation


def list_merged_charts(store: MpiStore, person: Person) -> list[MergedChart]:
    """Return the charts that this hospital has merged with a person's chart. This blocks."""
    if not (person.merged and store.mrns_of(person.chart)):
        return []
    charts = (person.chart, *person.merged)
    survivors = {chart: _find_survivor(store, chart, charts) for chart in charts}

    def relation_of(other: bytes) -> MergeRelation:
        if survivors[person.chart] == other:
            return "replaced-by"
        return "replaces" if survivors[other] == person.chart else "seealso"

    return [MergedChart(other, relation_of(other)) for other in person.merged]


def _find_survivor(store: MpiStore, chart: bytes, charts: tuple[bytes, ...]) -> bytes:
    """Follow a chart's merges to the last one. A merge that was undone leads to none of ``charts``."""
    unvisited = {*charts} - {chart}
    while True:
        states = filter(None, map(store.state_of, store.mrns_of(chart)))
        successors = (store.mrn_index.owner(state.replaced_by) for state in states if state.replaced_by)
        if (successor := next((each for each in successors if each in unvisited), None)) is None:
            return chart
        unvisited.remove(successor)
        chart = successor
