"""The node's views, returning JSON values instead of structs, so that tests compare what a client gets."""

from collections.abc import Callable, Iterator
from functools import wraps
from typing import Any

import msgspec

from caretrace.answers.trail import TrailLine
from caretrace.client import provision_view
from node.ledger.views import access, consent, emergency, members, people, record, rendering, study, trail, treatment


def as_json(value: Any) -> Any:
    return map(as_json, value) if isinstance(value, Iterator) else msgspec.to_builtins(value)


def _in_json(view: Callable[..., Any]) -> Callable[..., Any]:
    return wraps(view)(lambda *arguments, **named: as_json(view(*arguments, **named)))


class Accesses(access.AccessHistory):
    def add(self, entry: Any, *also: Any) -> None:
        super().add(msgspec.convert(entry, TrailLine), *also)

    @property
    def lines(self) -> Any:
        return as_json(super().lines)


predict_access_decision = _in_json(access.predict_access_decision)
check_for_study = _in_json(access.check_study_may_read)
show_access_permit = _in_json(access.show_access_permit)
list_consents = _in_json(consent.list_consents)
list_requests = _in_json(consent.list_consent_requests)
show_consent = _in_json(consent.show_consent)
show_request = _in_json(consent.show_consent_request)
list_cases = _in_json(emergency.list_emergencies)
list_requested_corrections = _in_json(record.list_requested_corrections)
list_outstanding_erasures = _in_json(record.list_outstanding_erasures)
show_newest_correction_request = _in_json(record.show_newest_correction_request)
show_erasure = _in_json(record.show_erasure)
show_record = _in_json(record.show_record)
show_events = _in_json(rendering.show_events)
show_provision = _in_json(provision_view.show_provision)
audit = _in_json(trail.audit_trail)
audit_network = _in_json(trail.network_audit_trail)
show_transaction = _in_json(trail.show_transaction)
list_treatments = _in_json(treatment.list_treatments)
list_equivocation_evidence = _in_json(members.list_equivocation_evidence)
show_member = _in_json(members.show_member)
list_practitioners = _in_json(people.list_practitioners)
show_moved = _in_json(people.list_moved_practitioners)
show_person = _in_json(people.show_person)
list_studies = _in_json(study.list_studies)
show_participation = _in_json(study.show_participation)
show_research_of = _in_json(study.show_research_of)
show_study = _in_json(study.show_study)
