"""The rows of the HL7 v2 inbox, and of the messages that have left it without being stored. All calls block."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from threading import Lock
from typing import Literal

from msgspec import Struct

from node.formats.fhir.mrn import normalise_mrn
from node.hospital.ehr.hl7.errors import UNUSABLE
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import DataKeyDamagedError
from node.hospital.vault.store import deferred_fsync
from node.hospital.vault.table_rules import BY_MRN, Drop, Erase, ForgottenPatient, Import, Key, Merge, Merger
from node.hospital.vault.tables import Table, ValueFamily
from node.settings.config import Step

DISCARDED_MAX = 256
"""How many discarded messages an MRN lists. Further ones stay a gap even if they are sent again."""


class MessageFailure(Struct, frozen=True):
    """Why the last attempt has failed. After ``stay``, the event has taken effect, and only its Encounter waits."""

    code: str
    detail: str
    # A ``transient`` failure is retried soon, and the patient's later messages wait. After ``files`` they pass. Neither
    # is stored. The other two park the message.
    kind: Literal["transient", "files", "refused", "stay"]

    @property
    def is_transient(self) -> bool:
        """Whether it ends without anybody's decision."""
        return self.kind in ("transient", "files")


class InboxEntry(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the node keeps in memory about a message in the inbox.

    Attributes:
        id: a keyed digest, which a resend has too.
        content: a keyed digest, which a resend with another control id or a mended PID has too.
        serial: the order of arrival.
        kind, event, control_id: MSH-9 and MSH-10.
        mrns: all of this hospital's MRNs in PID and MRG. Of an unusable message: those in whose charts it is a gap.
        identifiers: the values in PID-3 of an unusable message.
        people: the ``person_keys`` of its patients whose MRN it does not have.
        types: the FHIR types that its patients' charts may lack until it is stored.
        relates_mrns: it merges, renumbers, links or separates patients, or moves a visit to another one.
        protects: the MRNs for which it sets a protection or a refusal. With ``opts_out``, that counts under every
            setting.
        step: the strictest of its protections.
    """

    id: str
    content: str
    serial: int = 0
    received_ms: int
    size_bytes: int
    kind: str
    event: str
    control_id: str
    mrns: tuple[str, ...] = ()
    identifiers: tuple[str, ...] = ()
    people: tuple[str, ...] = ()
    types: tuple[str, ...] = ()
    relates_mrns: bool = False
    protects: tuple[str, ...] = ()
    opts_out: bool = False
    step: Step = "closed"
    reports_wrong_patient: bool = False
    failure: MessageFailure | None = None

    @property
    def is_parked(self) -> bool:
        """Whether it waits for a person or for a change, while later messages pass it."""
        return self.failure is not None and not self.failure.is_transient

    @property
    def lets_others_pass(self) -> bool:
        """Whether it is parked, or waits for the vault's files."""
        return self.failure is not None and self.failure.kind != "transient"

    @property
    def is_unusable(self) -> bool:
        """Whether it is parked because it is damaged, is in another encoding, or has no MRN of this hospital."""
        return self.failure is not None and self.failure.code in UNUSABLE

    @property
    def restricts_reads(self) -> bool:
        """Whether it has an effect on readers before it is carried out."""
        return bool(self.protects) or self.reports_wrong_patient

    @property
    def is_urgent(self) -> bool:
        """Whether it goes before other patients' results."""
        return self.kind == "ADT" or self.restricts_reads


def _erase_messages(patient: ForgottenPatient) -> None:
    """Erase a patient's messages. The running inbox drops an entry when it finds that its message is gone."""
    store = InboxStore(patient.data_keys)
    values = {*map(normalise_mrn, patient.mrns)}
    for entry in store.entries():
        if not values.isdisjoint(map(normalise_mrn, entry.mrns or entry.identifiers)):
            store.erase(entry)


def _erase_gaps_without_chart(patient: ForgottenPatient) -> None:
    """A chart's records stay, and so do their gaps."""
    if not patient.did:
        for mrn in patient.mrns:
            DISCARDED_MESSAGES.open(patient.data_keys).erase(mrn)


def _adopt_as_gaps(merger: Merger) -> None:
    """Make gaps of a predecessor's messages. With this hospital's settings, their MRNs could name other patients."""
    discarded = DiscardedMessages(merger.own)
    for entry in InboxStore(merger.old).entries():
        discarded.add(map(merger.renamed, entry.mrns), entry.content, entry.types)


_BY_MESSAGE = Key[bytes]("digest of a message")
ENTRIES = Table(
    "inbox",
    _BY_MESSAGE,
    InboxEntry,
    content="the MRNs and the state of an HL7 v2 message that is not carried out yet",
    on_damage="fail",
    at_merger=Import(_adopt_as_gaps),
    at_forget=Erase(_erase_messages),
    after_restore="backup",
)
MESSAGES = Table(
    "inboxmessage",
    _BY_MESSAGE,
    bytes,
    content="an HL7 v2 message that is not carried out yet",
    on_damage="fail",
    at_merger=Drop("it becomes a gap"),
    at_forget=Erase(_erase_messages),
    after_restore="backup",
)
DISCARDED_MESSAGES = ValueFamily(
    "messages not stored for ",
    BY_MRN,
    dict[str, list[str]],
    content="the digests and FHIR types of the HL7 v2 messages that were discarded; a chart's outlast forgetting",
    on_damage="fail",
    at_merger=Merge(lambda own, adopted: adopted | own),
    at_forget=Erase(_erase_gaps_without_chart),
    after_restore="backup",
)


class InboxStore:
    """The messages in one hospital's inbox."""

    def __init__(self, data_keys: DataKeyStore) -> None:
        self._entries = ENTRIES.open(data_keys)
        self._messages = MESSAGES.open(data_keys)

    def entries(self) -> list[InboxEntry]:
        """Return all entries in the order of their arrival."""
        return sorted(self._entries.values(), key=lambda each: each.serial)

    def orphans(self, intact: Sequence[InboxEntry]) -> Iterator[tuple[str, int, bytes]]:
        """Yield id, serial and content of each intact message whose entry is not ``intact``."""
        rows = self._messages.rows
        count, _ = rows.store.count_after(MESSAGES.name, 0)
        if count == len(intact):
            return
        serials = {each.id.encode(): each.serial for each in intact}
        serial = 0
        for _, name in rows.names_written_after(0):
            serial = serials.get(name, serial + 1)
            with suppress(DataKeyDamagedError):  # The damage of its entry is logged already.
                if name not in serials and (message := self._messages.get(name)):
                    yield name.decode(), serial, message

    def message(self, entry: InboxEntry) -> bytes | None:
        """Return the message of an entry; None if it was erased."""
        return self._messages.get(entry.id.encode())

    def add(self, entry: InboxEntry, message: bytes) -> None:
        """Store a message, and sync it to the disk."""
        with self._entries.transaction():
            self.update(entry)
            self._messages.put(entry.id.encode(), message)

    def update(self, entry: InboxEntry) -> None:
        """Store a changed entry."""
        self._entries.put(entry.id.encode(), entry)

    def remove(self, entry: InboxEntry) -> None:
        """Have a message destroyed within a minute. This needs no sync: carrying it out again changes nothing."""
        with deferred_fsync(), self._entries.transaction():
            self._entries.remove(entry.id.encode())
            self._messages.remove(entry.id.encode())

    def erase(self, entry: InboxEntry) -> None:
        """Destroy a message now."""
        with self._entries.transaction():
            self._entries.erase(entry.id.encode())
            self._messages.erase(entry.id.encode())


class DiscardedMessages:
    """The gaps that discarded messages leave. They are listed by MRN, because the chart may come later."""

    _changing = Lock()

    def __init__(self, data_keys: DataKeyStore) -> None:
        self._lists = DISCARDED_MESSAGES.open(data_keys)

    def types_of(self, mrns: Iterable[str]) -> set[str]:
        """Return the FHIR types in a patient's discarded messages."""
        return {each for mrn in mrns for types in (self._lists.get(mrn) or {}).values() for each in types}

    def add(self, mrns: Iterable[str], content: str, types: tuple[str, ...]) -> None:
        """List a message by the digest of its ``content``."""
        if not types:
            return
        with self._changing:
            for mrn in mrns:
                listed = self._lists.get(mrn) or {}
                # The empty key collects the further messages. No resend ends that gap.
                key = content if content in listed or len(listed) < DISCARDED_MAX else ""
                self._lists.put(mrn, listed | {key: sorted({*listed.get(key, ()), *types})})

    def remove(self, mrns: Iterable[str], content: str) -> None:
        """End the gap of a message that was sent again."""
        with self._changing:
            for mrn in mrns:
                listed = self._lists.get(mrn) or {}
                if listed.pop(content, None):
                    self._lists.put(mrn, listed)
