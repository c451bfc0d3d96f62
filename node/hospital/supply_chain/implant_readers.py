"""Decides whether a patient hides her implants from a nurse or a pharmacist of the hospital that lists them.

The theatre needs the list without a consent: it is the hospital's own, and a removal must reach it. But her denials
hold. An entry has no labels and no record, so the whole list is hidden if a denial covers devices as such, or any
record of a device in her chart.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from caretrace.protocol.declaring import StateReader
from node.ledger.contracts.access_decisions import applicable_consents, build_practitioner_request, with_record_facts
from node.ledger.contracts.entries import PEOPLE, Practitioner
from node.ledger.contracts.policy import PolicyRequest, evaluate_consents
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.standing_denials import decide_by_standing_denials, find_standing_denials
from node.ledger.contracts.treatment import TREATMENT_PURPOSE
from node.ledger.views.activations import exclusions_of_account
from node.ledger.views.rendering import walk_records


def hides_devices(state: StateReader, chart: bytes, reader: bytes, time_s: int) -> bool:
    """Tell whether the rules of one chart keep devices from a practitioner. This may read all its records' entries."""
    person = PEOPLE.get(state, reader)
    assert isinstance(person, Practitioner), "the caller has checked the practitioner"
    request = build_practitioner_request(
        state,
        reader,
        person,
        chart,
        action="read",
        purpose=TREATMENT_PURPOSE,
        study=None,
        time_s=time_s,
        version=version_in_force(state),
    )
    consents = [*applicable_consents(state, chart, request), *exclusions_of_account(state, chart, request)]
    exclusions = [(name, entry) for name, entry in consents if entry.is_exclusion]
    if not (exclusions or find_standing_denials(state, chart)):
        return False
    return any(
        evaluate_consents(exclusions, each).reason == "excluded" or decide_by_standing_denials(state, chart, each, None)
        for about_device in _requests_about_devices(state, chart, request)
        # ``at_holder`` adds the request with the wider purposes, so that a denial of one of those counts too.
        for each in (about_device, *about_device.at_holder(None))
    )


def _requests_about_devices(state: StateReader, chart: bytes, request: PolicyRequest) -> Iterator[PolicyRequest]:
    yield replace(request, category="device")
    for record, entry in walk_records(state, chart):
        about_record = with_record_facts(state, request, record, entry)
        if "device" in about_record.categories:
            yield about_record
