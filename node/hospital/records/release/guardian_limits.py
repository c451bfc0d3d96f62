"""Loads what ``release_policy`` needs to decide about a guardian: the patient's age, and a record's labels in words.

A *teenager* has reached the age that the hospital sets, and was a minor when the guardian was appointed. All that
reads the store or the vault blocks.
"""

from collections.abc import Callable, Iterable
from datetime import UTC, date, datetime
from functools import lru_cache

from caretrace.keys.encryption import BlobError, SealError
from caretrace.protocol.codes import HIDDEN_LABEL, NOT_FOR_GUARDIANS
from node.formats.analysis.classification import labels_with_attachments
from node.formats.analysis.identity_keys import NOT_STRICT
from node.formats.analysis.large_files import read_stream_as_resource
from node.formats.fhir.elements import FhirError
from node.hospital.member.context import MemberContext
from node.hospital.people.demographics_store import DemographicsStore
from node.hospital.records.labels.tags import decode_label_tags, unreadable_tags
from node.hospital.records.release.release_policy import RecordReleasePolicy
from node.hospital.records.store.held_records import HeldRecords, find_label_key
from node.hospital.vault.errors import VaultError, VaultUnreachableError
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.people import was_registered_without_key
from node.ledger.contracts.record_state import load_versions
from node.ledger.contracts.signers import DELEGATIONS
from node.ledger.views.delegates import is_other_persons_guardian

ADULT_AGE = 18
_CACHED_RECORDS_MAX = 50_000
# These labels name no sensitive topic: the ordinary levels of confidentiality, and the delay of ``delayed_release``.
_NO_TOPICS = NOT_STRICT | {"TBOO"}

TagReader = Callable[[bytes, frozenset[bytes]], dict[bytes, str]]
"""``GuardianLimits.read_tags``, which a request caches."""


def age_on(day: date, birth_date: str, *, at_most: bool) -> int:
    """Return a person's age. A birth date that is only a year or a month gives the highest or the lowest one."""
    filler = (1, 1) if at_most else (12, 31)
    year, *known = map(int, birth_date[:10].split("-"))
    return day.year - year - ((day.month, day.day) < (*known, *filler[len(known) :]))


def _day_of(time_ms: int) -> date:
    return datetime.fromtimestamp(time_ms / 1000, UTC).date()


class GuardianLimits:
    """What one member knows. ``topics_age`` is the setting ``private_from_age``."""

    def __init__(self, context: MemberContext, held: HeldRecords, names: DemographicsStore, topics_age: int) -> None:
        self._context = context
        self._held = held
        self._names = names
        self.topics_age = topics_age
        self._stated_inside = lru_cache(_CACHED_RECORDS_MAX)(self._read_for_labels)

    def hides_topics_from(self, did: bytes, patient: bytes) -> bool:
        """Tell whether a person is the guardian of a teenager."""
        state = self._context.state
        if not is_other_persons_guardian(state, patient, did):
            return False
        known = self._names.by_did(patient)
        if known is None or not (born := known.person.birth_date):
            # Children get their charts without a key.
            return was_registered_without_key(state, patient)
        appointment = DELEGATIONS.get(state, patient, did)
        assert appointment is not None, "a guardian has a delegation"
        # An incomplete birth date is read both times in the way that hides more.
        was_minor = age_on(_day_of(appointment.time_ms), born, at_most=False) < ADULT_AGE
        return was_minor and age_on(_day_of(self._context.wall_ms()), born, at_most=True) >= self.topics_age

    def read_tags(self, patient: bytes, tags: frozenset[bytes]) -> dict[bytes, str]:
        """Return the label of each tag; ``HIDDEN_LABEL`` if this member cannot read it."""
        key = find_label_key(self._held.data_keys, patient) if tags else None
        known = {tag: label.code for tag, label in decode_label_tags(tags, key).items()}
        return known | dict.fromkeys(unreadable_tags(tags, key), HIDDEN_LABEL)

    def labels_of(self, policy: RecordReleasePolicy, read_tags: TagReader) -> frozenset[str]:
        """Return a record's topics and its labels for guardians.

        Raises:
            VaultUnreachableError: its content cannot be checked now.
        """
        patient, together = policy.entry.patient, policy.facts.together
        versions = load_versions(self._context.state, policy.record)
        # A correction's labels also count for the versions before it, and those of a fact for its message.
        labelled = (*versions[versions.index(policy.record) :], *(together if policy.closed_to_others else ()))
        labels = {*read_tags(patient, self._tags_of(labelled)).values()}
        if policy.through_originals and all(each.labels for each in policy.through_originals):
            known = read_tags(patient, self._tags_of(together))
            ways = [
                {known[tag] for tag in known if any(tag in group for group in way.labels)}
                for way in policy.through_originals
            ]
            # One original without a topic is enough to state the fact.
            if all(way - _NO_TOPICS for way in ways):
                labels.update(*ways)
        return frozenset(labels.union(*map(self._labels_inside, (*versions, *together))) - _NO_TOPICS)

    def _tags_of(self, records: Iterable[bytes]) -> frozenset[bytes]:
        entries = (RECORDS.get(self._context.state, record) for record in records)
        return frozenset(tag for entry in entries if entry for tag in entry.tags)

    def _labels_inside(self, record: bytes) -> frozenset[str]:
        """Return a content's labels for guardians. Releases before 0.7.0 made no tags for these."""
        try:
            return self._stated_inside(record)
        except VaultUnreachableError:
            raise
        except BlobError, SealError, VaultError:
            # It is erased, lost, or at another member, so nobody reads it here.
            return frozenset()

    def _read_for_labels(self, record: bytes) -> frozenset[str]:
        entry = RECORDS.get(self._context.state, record)
        if entry is None:
            raise VaultError("the ledger does not have the record yet")
        try:
            resource = read_stream_as_resource(self._held.content(record, entry))
        except FhirError:
            return frozenset({HIDDEN_LABEL})
        return frozenset() if resource is None else NOT_FOR_GUARDIANS.intersection(labels_with_attachments(resource))
