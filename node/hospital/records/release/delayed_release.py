"""Delays a patient's access to records with the label TBOO, so that a clinician can talk to them first.

The patient can read such a record once a clinician of the hospital has released it, or 72 hours after its registration.
Practitioners never wait. Each holder of a record applies this rule itself. Since protocol version 1, releases are on
the ledger, so that the patient and all holders can see them.
"""

from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import cache, partial

from caretrace.protocol.codes import EMERGENCY_ROLES
from caretrace.protocol.record import ReleaseRecord, release_preimage
from caretrace.protocol.signatures import SignatureError, verify_signature
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import await_acceptance_or_refusal
from node.hospital.member.threads import in_thread
from node.hospital.records.labels.tags import decode_label_tags, has_unreadable_labels
from node.hospital.records.store.held_records import find_label_key
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import BY_RECORD, PART_OF_RECORD, Merge, prefer_own
from node.hospital.vault.tables import ValueFamily
from node.ledger.contracts.entries import PEOPLE, RECORDS, Patient, RecordEntry, is_member_or_successor
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record import RELEASES, clinician_by_key
from node.ledger.contracts.record_state import load_versions

WAITING_LABEL = "TBOO"
WAIT_MS_MAX = 72 * 3600 * 1000
RELEASE_LIFETIME_S = 600
RELEASE_TIMEOUT_S = 20.0
"""The command line waits for 30 seconds. It can only show the reason if this is less."""
WAITS = "record.waits"
"""The refusal code while a patient has to wait."""
_RELEASED = ValueFamily(
    "released ",
    BY_RECORD,
    bytes,
    content="the clinician who has released a delayed record, on protocol version 0",
    on_damage="fail",
    at_merger=Merge(prefer_own),
    at_forget=PART_OF_RECORD,
    after_restore="backup",
)


class DelayedReleaseError(Exception):
    """A record is not released to its patient.

    Attributes:
        code: stable, such as ``release.not_permitted``.
    """

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


def format_delay_message(custodian: str, until_ms: int) -> str:
    """Return the message for a patient who has to wait."""
    until = datetime.fromtimestamp(until_ms / 1000, UTC).isoformat(timespec="minutes").replace("+00:00", "Z")
    return f"the patient can read this record at {until}, or as soon as a clinician of {custodian} releases it"


class DelayedReleases:
    """Delays a patient's access to records labelled TBOO until a clinician releases them."""

    def __init__(self, context: MemberContext, data_keys: DataKeyStore) -> None:
        """Store releases with the data keys."""
        self._context = context
        self._data_keys = data_keys

    async def delay(self, reader: bytes, record: bytes) -> int | None:
        """Return until when (milliseconds since 1970) a reader has to wait for a record; None if not at all."""
        # For most records the ledger tells, and no thread is needed.
        if not isinstance(PEOPLE.get(self._context.state, reader), Patient) or not self._find_unreleased(record):
            return None
        (until_ms,) = await self.until([record])
        return until_ms

    async def until(self, records: Sequence[bytes]) -> list[int | None]:
        """Return for each record until when it waits for its release; None if it does not wait."""
        # Cache the keys, because they are on disk, and most records in a list belong to the same patient.
        key_of = cache(partial(find_label_key, self._data_keys))
        return await in_thread(lambda: [self._until_ms(record, key_of) for record in records], reads_only=True)

    def _find_unreleased(self, record: bytes) -> RecordEntry | None:
        """Return a record's entry if it may wait, as far as the ledger tells."""
        state = self._context.state
        entry = RECORDS.get(state, record)
        if entry is None or not entry.tags:
            return None
        is_over = self._context.clock.now_for(entry.time_ms) >= entry.time_ms + WAIT_MS_MAX
        return None if is_over or RELEASES.get(state, record) is not None else entry

    def _until_ms(self, record: bytes, key_of: Callable[[bytes], bytes | None]) -> int | None:
        if (entry := self._find_unreleased(record)) is None:
            return None
        state = self._context.state
        now_ms = self._context.clock.now_for(entry.time_ms)
        key = key_of(entry.patient)

        def is_labelled(tags: tuple[bytes, ...]) -> bool:
            # A member may lack the key of a label. Then assume that the label is TBOO.
            if key is None or has_unreadable_labels(tags, key):
                return bool(tags)
            return any(label.code == WAITING_LABEL for label in decode_label_tags(tags, key).values())

        if not is_labelled(entry.tags):
            return None
        versions = load_versions(state, record)
        earlier = (RECORDS.get(state, version) for version in versions[: versions.index(record)])
        # Attack: a hospital corrects a record repeatedly, so that its patient can never read the newest version.
        begun_ms = min([entry.time_ms, *(each.time_ms for each in earlier if each and is_labelled(each.tags))])
        until_ms = begun_ms + WAIT_MS_MAX
        return None if now_ms >= until_ms or _RELEASED.open(self._data_keys).get(record) else until_ms

    async def release(self, record: bytes, signing_key: bytes, signature: bytes) -> None:
        """Release a waiting record to its patient. A clinician of this hospital must have signed ``release_preimage``.

        Raises:
            DelayedReleaseError: the record is not waiting here, the signer is not a clinician of this hospital, or the
                ledger refuses the release.
        """
        entry = RECORDS.get(self._context.state, record)
        is_own = entry is not None and is_member_or_successor(
            self._context.member, entry.custodian, self._context.state
        )
        if not is_own or (await self.until([record])) == [None]:
            raise DelayedReleaseError(
                "release.not_waiting", f"{self._context.member} has no such record awaiting release"
            )
        state = self._context.state
        now_ms = self._context.now_ms()
        did = clinician_by_key(state, self._context.member, signing_key, now_ms // 1000)
        if did is None:
            roles = ", ".join(sorted(EMERGENCY_ROLES))
            detail = f"the signer must have one of these roles at {self._context.member}: {roles}"
            raise DelayedReleaseError("release.not_permitted", detail)
        try:
            verify_signature(signing_key, release_preimage(self._context.custodian.chain_id, record), signature)
        except SignatureError as error:
            raise DelayedReleaseError(error.code, str(error)) from None
        if version_in_force(state) < 1:
            await in_thread(_RELEASED.open(self._data_keys).put, record, did)
            return
        # From version 1 on, the release is a transaction on the ledger, so that the patient sees who made it.
        call = ReleaseRecord(record, signing_key, signature)
        _, envelope = self._context.custodian.sign(now_ms // 1000 + RELEASE_LIFETIME_S, "record.released", call)
        (answer,) = await self._context.submit((envelope,))
        if not isinstance(answer, bytes):
            raise DelayedReleaseError(answer.code, answer.detail)
        refused = await await_acceptance_or_refusal(
            self._context.ledger, self._context.commits, answer, RELEASE_TIMEOUT_S
        )
        # Another clinician may have released it at the same time.
        if refused and refused[0] != "release.known":
            raise DelayedReleaseError(*refused)
