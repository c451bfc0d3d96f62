"""Asks the node which records the unlinked references of some resources name (``ehr.fhir.record_links``)."""

import logging
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import batched

from caretrace.operations.source import RESOURCE_NAME
from node.formats.analysis.identity_keys import without_version
from node.hospital.sso.schemas import LINKS_MAX, RECORD_LINKS, ReadRecord, RecordLink, RecordLinks
from node.servers.api.responses import ProblemError
from node.servers.gateway.capabilities import RECORD_TYPES
from node.servers.gateway.references import LinkedResource
from node.servers.gateway.requests import RECORD_ID, FhirRequest, Resource

log = logging.getLogger("caretrace.gateway")

# A stay is copied with the first resource that refers to it, so ingest has linked it if it could be.
_LINKED_LATER = frozenset(RECORD_TYPES) - {"Encounter", "EpisodeOfCare"}


async def find_ehr_links(
    request: FhirRequest, resources: Iterable[tuple[LinkedResource, ReadRecord]]
) -> defaultdict[str, dict[str, Resource]]:
    """Return, by record and by the text of a reference in it, the reference to the record that it names."""
    texts = defaultdict[str, defaultdict[RecordLink, set[str]]](lambda: defaultdict(set))
    for linked, record in resources:
        for text in _unlinked_references(linked.links):
            texts[record.patient][RecordLink(record=record.permit.record, reference=without_version(text))].add(text)
    found = defaultdict[str, dict[str, Resource]](dict)
    for patient, asked in texts.items():
        for links in batched(asked, LINKS_MAX, strict=False):
            try:
                answer = await request.post(RECORD_LINKS, RecordLinks, RecordLinks(patient=patient, links=links))
            except ProblemError as problem:
                # The caller has read the records, and gets them all the same.
                log.warning("references stay as their senders wrote them: %s", problem.code)
                continue
            for link in answer.links:
                target = {"reference": f"{link.reference.partition('/')[0]}/{link.target}"}
                its_texts = asked[RecordLink(record=link.record, reference=link.reference)]
                found[link.record] |= dict.fromkeys(its_texts, target)
    return found


def _unlinked_references(links: Iterable[Resource]) -> Iterator[str]:
    for each in links:
        text = each.get("reference")
        if isinstance(text, str) and text.partition("/")[0] in _LINKED_LATER:
            name = without_version(text)
            if re.fullmatch(RESOURCE_NAME, name) and not RECORD_ID.search(name):
                yield text
