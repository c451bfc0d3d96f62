"""Lets a patient die in a test that has no feed."""

from node.hospital.people.deaths import DELIVERIES, DeathReport
from tests.support.live_node import MemberNode


def record_death(node: MemberNode, chart: bytes, death: str) -> None:
    """``death`` is a day, "yes" or "no"."""
    store = node.ehr.index.store
    store.record_death(DeathReport(store.mrn_index.mrns_of(chart)[0], DELIVERIES, death))
