"""Shows declared treatments, until when a practitioner may read a patient's records, and which they see in lists."""

from functools import cached_property

from msgspec.structs import replace

from node.contracts.access import about_record, request_by, standing_consents
from node.contracts.entries import MEMBER_NAMES, PEOPLE, RECORDS, ConsentEntry, Patient, Practitioner, all_names
from node.contracts.policy import (
    Decision,
    Known,
    Request,
    decide,
    decide_as_holder,
    decide_emergency,
    difference,
    has_limits,
)
from node.contracts.protocol import version_in_force
from node.contracts.record_state import load_known
from node.contracts.treatment import TREATMENT_PURPOSE, TreatmentEntry, load_treatment
from node.views.emergency import list_cases
from node.views.rendering import Shown, show_id, show_time_s
from storage.schema.codes import EMERGENCY_PURPOSE, marks_in
from storage.schema.consent import Provision
from storage.schema.declaring import StateReader
from storage.schema.treatment import DeclareTreatment

# --- Until when a practitioner may read -------------------------------------------------------------------------------


class Treatment:
    """One practitioner and one patient: the consents and emergencies that give access."""

    def __init__(self, state: StateReader, did: bytes, who: Practitioner, patient: bytes, time_ms: int) -> None:
        """Use the consents and emergencies in force at this time."""
        self._state = state
        self._patient = patient
        self._time_ms = time_ms
        self._asked = request_by(
            state,
            did,
            who,
            patient,
            action="read",
            purpose="",
            study=None,
            time_s=time_ms // 1000,
            version=version_in_force(state),
        )
        self._consents = standing_consents(state, patient, self._asked)
        # The lists of consents only name hospitals, not people, and include consents that have not begun. So check each
        # consent.
        self._grants = [
            entry.provision
            for _, entry in self._consents
            if not entry.is_exclusion
            and difference(entry.provision, self._asked_under(entry)) not in ("period", "actor")
            and "read" in (entry.provision.actions or ("read",))
        ]
        self._purposes = {purpose for grant in self._grants for purpose in grant.purposes}

    def _asked_under(self, entry: ConsentEntry) -> Request:
        return self._asked.of_colleague() if entry.time_ms <= self._asked.asleep_until_ms else self._asked

    @cached_property
    def _emergencies(self) -> list[set[str]]:
        did = self._asked.practitioner
        assert did is not None, "a practitioner treats"
        cases = [case for case in list_cases(self._state, did, self._time_ms)["cases"] if case["permits"]]
        about, member = show_id("patient", self._patient), self._asked.member
        return [set(case["categories"]) for case in cases if (case["patient"], case["member"]) == (about, member)]

    @property
    def is_under_way(self) -> bool:
        """Whether a consent or an open emergency gives the practitioner access to this patient."""
        return bool(self._purposes or self._emergencies)

    @property
    def is_by_name(self) -> bool:
        """Whether a consent in force names the practitioner, or a care team that they belong to."""
        return any(map(self._is_named_in, self._grants))

    def _is_named_in(self, grant: Provision) -> bool:
        return self._asked.practitioner in grant.practitioners or any(
            team in grant.care_teams for team in self._asked.care_teams
        )

    @cached_property
    def purposes(self) -> list[str]:
        """The purposes for which consents let the practitioner read something."""
        return sorted(purpose for purpose in self._purposes if not self._is_shut_out(purpose))

    def _is_shut_out(self, purpose: str) -> bool:
        """Tell whether an exclusion forbids the practitioner everything, not only some records."""
        exclusions = [each for each in self._consents if each[1].is_exclusion]
        asked = replace(self._asked, purpose=purpose)
        return any(decide(exclusions, each).reason == "excluded" for each in (asked, *asked.at_holder(None)))

    @property
    def until_s(self) -> int | None:
        """The time at which the last of these consents ends, in seconds since 1970. None if one has no end."""
        ends = [grant.period.end for grant in self._grants if not set(self.purposes).isdisjoint(grant.purposes)]
        return None if None in ends else max(filter(None, ends), default=None)

    def covers(self, record_id: bytes, known: Known | None = None) -> bool:
        """Whether the practitioner may read one of the patient's records, for any purpose.

        ``known`` has the details that a holder of the record checks before it releases the key.
        """
        asked, entry = self._about(record_id), RECORDS.get(self._state, record_id)
        if known is None and entry is not None and (marks := marks_in(entry.tags)):
            known = replace(load_known(self._state, record_id, entry), marks=marks)
        categories = asked.categories if known is None else {*asked.categories, *known.categories}
        if any(categories <= opened for opened in self._emergencies):
            in_need = replace(asked, purpose=EMERGENCY_PURPOSE)
            if self._is_served(in_need, known, decide_emergency(self._consents, in_need)):
                return True
        requests = (replace(asked, purpose=purpose) for purpose in self._purposes)
        return any(self._is_served(each, known, decide(self._consents, each)) for each in requests)

    def is_counted(self, record_id: bytes) -> bool:
        """Whether a read of one of the patient's records may count against the limits of a consent."""
        limited = {name for name, entry in self._consents if has_limits(entry)}
        requests = (replace(self._about(record_id), purpose=purpose) for purpose in self._purposes)
        return bool(limited) and any(decide(self._consents, each).consent in limited for each in requests)

    def _about(self, record_id: bytes) -> Request:
        record = RECORDS.get(self._state, record_id)
        assert record is not None, "the caller has found the record"
        return about_record(self._state, self._asked, record_id, record)

    def _is_served(self, asked: Request, known: Known | None, ledgers: Decision) -> bool:
        return decide_as_holder(self._consents, asked, known, ledgers).is_permitted


def treats(state: StateReader, did: bytes, who: Practitioner, patient: bytes, time_ms: int) -> bool:
    """Tell whether a practitioner may read for a patient's treatment, or has lately opened an emergency about them."""
    if not isinstance(PEOPLE.get(state, patient), Patient):
        return False
    if "TREAT" in Treatment(state, did, who, patient, time_ms).purposes:
        return True
    about = show_id("patient", patient)
    return any(each["patient"] == about for each in list_cases(state, did, time_ms)["cases"])


# --- Declared treatments ----------------------------------------------------------------------------------------------


def show_treatment(patient: bytes, member: str, entry: TreatmentEntry | DeclareTreatment, time_s: int) -> Shown:
    """Show a treatment that has not ended."""
    return {
        "patient": show_id("patient", patient),
        "member": member,
        "status": "pending" if time_s < entry.start_s else "active",
        "reason": entry.reason,
        "start": show_time_s(entry.start_s),
        "end": show_time_s(entry.end_s),
    }


def list_treatments(state: StateReader, patient: bytes, time_s: int, only_for: str | None) -> list[Shown]:
    """List a patient's treatments that have not ended. Those that an exclusion overrides altogether are ``excluded``.

    With ``only_for``, list only that member's treatment, and do not tell it about exclusions.
    """
    shown = []
    members = (only_for,) if only_for else MEMBER_NAMES.get(state)
    for member in (name for each in members for name in all_names(each, state)):
        if entry := load_treatment(state, patient, member, time_s):
            moments = (max(time_s, entry.start_s), entry.end_s)
            is_excluded = not only_for and _is_excluded(state, patient, member, moments)
            shown.append(
                show_treatment(patient, member, entry, time_s) | ({"status": "excluded"} if is_excluded else {})
            )
    return shown


def _is_excluded(state: StateReader, patient: bytes, member: str, moments: tuple[int, int]) -> bool:
    """Tell whether one exclusion without exceptions forbids everybody at a member everything, at both times."""
    first, last = (Request.of_member(member, action="read", purpose=TREATMENT_PURPOSE, time_s=each) for each in moments)
    return any(
        entry.is_exclusion
        and not entry.provision.provisions
        and not (difference(entry.provision, first) or difference(entry.provision, last))
        for _, entry in standing_consents(state, patient, first)
    )
