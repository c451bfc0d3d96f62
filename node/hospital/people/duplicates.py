"""Finds the charts that this hospital may have registered for one person under several MRNs."""

from caretrace.protocol.declaring import StateReader
from node.hospital.people.identity_rules import grade_match
from node.hospital.people.linked_charts import ChartLink, ChartRelationStore
from node.hospital.people.mpi_store import MpiStore
from node.hospital.people.person import merged_group
from node.ledger.contracts.people import was_registered_without_key

DUPLICATES_MAX = 8


def find_duplicates(
    index: MpiStore, relations: ChartRelationStore, state: StateReader, chart: bytes
) -> list[ChartLink]:
    """Return a possible link to each chart that fits as another hospital's would, and has no link yet. This blocks."""
    with relations.cached_reads():
        return _read_duplicates(index, relations, state, chart)


def _read_duplicates(
    index: MpiStore, relations: ChartRelationStore, state: StateReader, chart: bytes
) -> list[ChartLink]:
    known = index.names.by_did(chart)
    if known is None or not index.mrns_of(chart):
        return []
    person = index.real_traits(known.person)
    if not person.birth_date:
        return []
    group = merged_group(relations, chart)
    seen = {*group}
    links = []
    for other in (*index.names.by_national_id(person.national_id), *index.names.by_birth_date(person.birth_date)):
        if other.did is None or other.did in seen:
            continue
        grade, traits = grade_match(person, index.real_traits(other.person))
        # ``traits`` says whether each trait that both have agrees. If one of these two differs, the hospital itself has
        # told the patients apart.
        is_namesake = False in (traits.get("national identifier"), traits.get("birth order"))
        may_be_newborn_twin = "given name" not in traits and "national identifier" not in traits
        if not grade or is_namesake or may_be_newborn_twin:
            continue
        # An MRN that had no chart at the EHR's decision has no state, so only the other one remembers it.
        if _is_decided_in_ehr(index, chart, other.did) or _is_decided_in_ehr(index, other.did, chart):
            continue
        theirs = merged_group(relations, other.did)
        seen.update(theirs)
        is_linked = any(own.link_to(each) for own in group.values() for each in theirs)
        if not is_linked and any(was_registered_without_key(state, each) for each in (chart, other.did)):
            link = ChartLink(
                chart=other.did,
                grade="possible",
                is_review=True,
                traits=(*traits.items(),),
                is_suspected_duplicate=True,
            )
            links.append(link)
    return links[:DUPLICATES_MAX]


def _is_decided_in_ehr(index: MpiStore, chart: bytes, other: bytes) -> bool:
    """Tell whether a chart's MRNs remember a merge or an unlink with each MRN of another chart."""
    states = filter(None, map(index.state_of, index.mrns_of(chart)))
    decided = {mrn for each in states for mrn in each.linked_s}
    return decided.issuperset(index.mrns_of(other))
