"""Represents labels on the ledger as keyed tags: keeps the keys, and creates and reads the tags (docs/adr/0058).

The patient's own hospital creates the patient's key. From protocol version 3 on, it derives a key for each other
hospital that labels records, which then cannot read an exclusion against it. Before, all get the patient's key. It also
writes the tags of rules for all keys, so a rule applies to all hospitals' records, also to later ones.

``LabelKeys`` stores this member's keys. ``Labels`` fetches missing ones, and creates the tags of records and rules.
"""

import hmac
import logging
from collections.abc import AsyncGenerator, Collection, Container, Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from contextlib import aclosing
from functools import partial
from hashlib import sha256
from itertools import count, islice, takewhile
from typing import Annotated, Literal, NamedTuple, Protocol

import msgspec
import trio
from msgspec.structs import replace
from nacl.utils import random
from typing_extensions import override

from caretrace.keys.encryption import (
    LabelKeyFor,
    RuleAnswer,
    RuleQuestion,
    SealError,
    open_label_key,
    open_question,
    seal_answer,
    seal_label_key,
)
from caretrace.protocol.codec import Bytes32, DecodeError, Form, Uint, Value, encode
from caretrace.protocol.codes import (
    CONFIDENTIALITY,
    FAMILY_BYTES,
    GENERAL_LABELS,
    HIDDEN_LABEL,
    HIDDEN_MARK,
    KEYS_MAX,
    ORDINARY_MARK,
    PLACEHOLDERS,
    SENSITIVITIES,
    SPARES_ORDINARY,
    covers,
    is_rule_mark,
    labels_including,
    labels_meant,
    labels_within,
    marks_in,
    placeholder,
    read_mark,
    record_mark,
    rule_mark,
)
from caretrace.protocol.consent import LIST_LENGTH_MAX, EndExclusion, Provision, Revoke
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.members import Admit, Remove, Succeed
from caretrace.protocol.record import RequestErasure
from caretrace.protocol.signatures import SignatureError, verify_signature
from caretrace.protocol.transaction import calls_of
from node.formats.analysis.identity_keys import NOT_STRICT
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import (
    DETAIL_CHARACTERS_MAX,
    SERVED_TIMEOUT_S,
    PeerRefusal,
    PeerUnreachableError,
    WithheldError,
)
from node.hospital.member.peer_service import Codec, PeerService
from node.hospital.member.threads import in_thread
from node.hospital.member.workers import CommittedBlock, Follower
from node.hospital.vault.data_keys import DataKeys
from node.hospital.vault.errors import DataKeyDamagedError, VaultError
from node.ledger.contracts.access import exclusions_naming, standing_consents
from node.ledger.contracts.consent import CARE_TEAMS
from node.ledger.contracts.entries import (
    CONSENTS,
    CUSTODIANS,
    MEMBER_NAMES,
    MEMBERS,
    PEOPLE,
    PROPOSAL_LIST,
    PROPOSALS,
    RECORDS,
    STUDIES,
    MemberEntry,
    Patient,
    acts_for,
    former_hospitals,
    present_name,
)
from node.ledger.contracts.policy import Request, difference, names_nobody
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.record_state import load_holders
from node.ledger.contracts.signers import DELEGATES, acting_names, load_speaker, may_act
from node.ledger.views.rendering import chain

log = logging.getLogger("caretrace.custody")


# --- Keys and tags ----------------------------------------------------------------------------------------------------
# A patient's key is kept while a record or a rule uses it. It is destroyed afterwards, because the tags of erased
# records stay on the ledger and the key could reveal their labels.


LABEL_KEY_BYTES = 32
TAG_BYTES = 16
TAGS_PER_LABEL = 6
LANDING_S = 600
AGAIN_S = 30.0
LOOK_EVERY_S = 24 * 3600.0


Standing = Literal["nothing", "records", "rules", "known"]
"""What has labels; ``known`` means that one of them was made with the key in question."""
Group = tuple[bytes, ...]


class Label(NamedTuple):
    """A label of a record, and the key with which its tag was made."""

    code: str
    key: bytes


class _Use(NamedTuple):
    """A use of a key. The new label will be on the ledger above ``height``, and not after ``until_s``."""

    height: int
    until_s: int


class LabelKeys(Follower[bytes]):
    """The label keys of this member's own patients, and of other patients whose records it labels.

    It destroys a patient's key when nothing needs it any more.

    Attributes:
        outdated_rules: the own patients with a rule by label that was written under a key that is lost.
    """

    name = "label_keys"
    retry_s = AGAIN_S
    rescan_s = LOOK_EVERY_S
    needs_current_ledger = True  # An older ledger lacks the labels that need a key.
    ends_node = True

    def __init__(self, context: MemberContext, data_keys: DataKeys) -> None:
        """Store the keys with the data keys, sealed in the same way."""
        super().__init__(context)
        self._data_keys = data_keys
        self._start = self._use()
        self._uses: dict[bytes, _Use] = {}
        self._using = trio.Lock()
        self.outdated_rules: set[bytes] = set()

    async def find(self, patient: bytes) -> bytes | None:
        """Return a patient's key if it is here and valid. If this member may create it, create a missing one.

        The stored key may be obsolete: restored from a backup, or older than the last erasure of all labelled records.
        """
        async with self._using:
            self._uses[patient] = self._use()
            key = await in_thread(self._data_keys.find_label_key, patient)
        standing = await self.standing(patient, key)
        if standing == "known":
            return key
        if self.makes(patient) and (standing == "nothing" or (key is not None and standing == "records")):
            return await self.make(patient)
        return None

    def look(self, patient: bytes) -> bytes | None:
        """Return the stored key, if any, without checking it. This blocks on the disk."""
        return self._data_keys.find_label_key(patient)

    async def make(self, patient: bytes) -> bytes:
        """Return the stored key, or else create one."""
        return await in_thread(self._data_keys.label_key, patient, random(LABEL_KEY_BYTES))

    async def keep(self, patient: bytes, key: bytes) -> None:
        """Store the key that another member has sent. It replaces the one that was here."""
        self._uses[patient] = self._use()
        await in_thread(self._data_keys.keep_label_key, patient, key)

    async def adopt(self, patient: bytes, key: bytes) -> None:
        """Store a predecessor's key if there is none here, or if it is the patient's key and the one here is not."""
        own = await in_thread(self._data_keys.find_label_key, patient)

        async def is_patients(each: bytes) -> bool:
            return not is_hospital_key(each) and await self.standing(patient, each) == "known"

        if own is None or (await is_patients(key) and not await is_patients(own)):
            await self.keep(patient, key)

    def makes(self, patient: bytes) -> bool:
        """Tell whether this member creates the key of a patient's labels."""
        return members_with_key(self._context.state, patient)[:1] == (self._context.member,)

    async def standing(self, patient: bytes, key: bytes | None) -> Standing:
        """Tell whether a patient has labelled records or rules, and whether one of the labels was made with ``key``."""
        # Only the patient's hospital gives a hospital its own key, and a rule may leave that key out on purpose.
        is_trusted = key is not None and is_hospital_key(key)
        return await _what_bears_labels(
            self._context.state, patient, self._context.now_s(), _tags_in_use(key), is_trusted=is_trusted
        )

    @override
    def keys_in(self, block: CommittedBlock) -> Iterator[bytes]:
        """Yield the patients of erasures and of ended rules: one may have had a patient's last label."""
        for transaction in calls_of(block.transactions, RequestErasure, Revoke, EndExclusion):
            yield from self._patient_of(transaction.arguments)

    def _patient_of(self, ending: RequestErasure | Revoke | EndExclusion) -> set[bytes]:
        state = self._context.state
        if isinstance(ending, RequestErasure):
            record = RECORDS.get(state, ending.record)
            return set() if record is None else {record.patient}
        rule = CONSENTS.get(state, ending.consent if isinstance(ending, Revoke) else ending.exclusion)
        return set() if rule is None else {rule.patient}

    @override
    async def keys_due(self) -> list[bytes]:
        """Return all patients with a key here, because rules also expire, and a backup may have restored keys."""
        self._uses = {patient: use for patient, use in self._uses.items() if self._context.now_s() <= use.until_s}
        return await in_thread(self._data_keys.labelled_patients)

    @override
    async def work(self, keys: Sequence[bytes]) -> list[bytes]:
        """Destroy the keys of these patients that are no longer needed. Retry those with pending labels."""
        return [patient for patient in keys if not await self._is_settled(patient)]

    async def _is_settled(self, patient: bytes) -> bool:
        """Destroy a patient's key if it is no longer needed. Return False if a label with it may still be pending."""
        try:
            key = await in_thread(self._data_keys.find_label_key, patient)
        except DataKeyDamagedError as error:
            log.error("the key of a patient's labels: %s", error)
            return True
        await self._note_rules(patient, key)
        if key is None:
            return True
        async with self._using:
            use, state = self._uses.get(patient, self._start), self._context.state
            has_landed = _is_labelled_since(state, patient, use.height, _tags_in_use(key))
            # Check this last, so that it finds labels that were committed since the first check.
            if await self.standing(patient, key) == "known":
                return True
            if not has_landed and self._context.now_s() <= use.until_s:
                return False
            await in_thread(self._data_keys.destroy_label_key, patient)
        log.info("nothing of patient %s bears labels any more; their key is destroyed here", patient.hex())
        return True

    async def _note_rules(self, patient: bytes, key: bytes | None) -> None:
        state = self._context.state
        if key is not None and is_hospital_key(key) and self.makes(patient):
            rules = [rule async for rule in find_rules(state, patient, self._context.now_s())]
            if not _are_covering(state, rules, mark_of(key)):
                self.outdated_rules.add(patient)
                return
        self.outdated_rules.discard(patient)

    def _use(self) -> _Use:
        return _Use(self._context.ledger.head.header.height, self._context.now_s() + LANDING_S)


def tags_of(key: bytes) -> dict[str, bytes]:
    """Return the tags of all labels for a key, by label code."""
    return {code: tag_of(key, code) for code in SENSITIVITIES}


def tag_of(key: bytes, sensitivity: str) -> bytes:
    """Return the tag of a label for a key."""
    return hmac.digest(key, b"CARETRACE/label/1" + sensitivity.encode(), "sha256")[:TAG_BYTES]


def hospital_key(key: bytes, number: int) -> bytes:
    """Derive a hospital's own key from the patient's key. It ends with its mark."""
    secret = hmac.digest(key, b"CARETRACE/hospital-label-key/1" + bytes([number]), "sha256")
    return secret + record_mark(family_of(key), number)


def is_hospital_key(key: bytes) -> bool:
    """Tell a hospital's own key from the patient's key."""
    return len(key) == LABEL_KEY_BYTES + TAG_BYTES


def mark_of(key: bytes) -> bytes:
    """Return the mark of a hospital's own key."""
    return key[LABEL_KEY_BYTES:]


def family_of(key: bytes) -> bytes:
    """Return the public name of a patient's key, which the keys that are derived from it share."""
    if is_hospital_key(key):
        return read_mark(mark_of(key))[0]
    return hmac.digest(key, b"CARETRACE/label-family/1", "sha256")[:FAMILY_BYTES]


def read_labels(tags: Collection[bytes], key: bytes | None) -> dict[bytes, Label]:
    """Return the labels of those tags of a record that were made with ``key``, or with a key derived from it."""
    if key is None:
        return {}
    keys = [key]
    if not is_hospital_key(key):
        marks = [numbers for family, numbers in map(read_mark, marks_in(tags)) if family == family_of(key)]
        keys += [hospital_key(key, number) for numbers in marks for number in numbers]
    return {tag: Label(code, each) for each in keys for code, tag in tags_of(each).items() if tag in tags}


def unread_tags(tags: Collection[bytes], key: bytes | None) -> set[bytes]:
    """Return the tags of a record that stand for labels which ``key`` does not reveal."""
    return {*tags} - read_labels(tags, key).keys() - ({*marks_in(tags)} - {HIDDEN_MARK})


def marks_to_cover(tags: Collection[bytes], key: bytes | None) -> tuple[bytes, ...]:
    """Return the marks that a denial must cover, or else it applies to the record whatever the labels are.

    Many hospitals label every document ``N``. A denial of a topic must not shut all of these.
    """
    marks = marks_in(tags)
    if not marks or unread_tags(tags, key):
        return marks
    return (ORDINARY_MARK,) if all(each.code in NOT_STRICT for each in read_labels(tags, key).values()) else marks


def has_hidden_labels(tags: Collection[bytes], key: bytes | None) -> bool:
    """Tell whether a record has a label that this member cannot read, because hospitals have different keys."""
    return _has_several_keys(tags, key) and bool(unread_tags(tags, key))


def _has_several_keys(tags: Collection[bytes], key: bytes | None) -> bool:
    return bool(marks_in(tags)) or (key is not None and is_hospital_key(key))


def without_labels(tags: Collection[bytes], key: bytes | None, codes: Container[str]) -> set[bytes]:
    """Return a record's tags without those of some labels. Marks go with the last label."""
    left = {*tags} - {tag for tag, label in read_labels(tags, key).items() if label.code in codes}
    return left if left - {*marks_in(left)} else left & {HIDDEN_MARK}


def group_tags(tags: Collection[bytes], key: bytes | None, stated: Iterable[Group] = ()) -> tuple[Group, ...]:
    """Return, for each sensitivity of a record, the tags with which a rule may name it.

    Each group also has the tags of the record's confidentiality. So a consent for psychiatry permits a restricted
    psychiatric record, but not one that is also labelled HIV. A label under another hospital's key keeps the groups
    that this hospital has ``stated``. Tags under a key that was lost are in every group.
    """
    known, unread = read_labels(tags, key).values(), unread_tags(tags, key)
    shared, foreign = unread, list[Group]()
    if _has_several_keys(tags, key):
        shared, foreign = set(), [group for group in stated if not unread.isdisjoint(group)]
        foreign += [(tag,) for tag in sorted(unread.difference(*foreign))]
    if levels := [label for label in known if label.code in CONFIDENTIALITY]:
        highest = max(levels, key=lambda label: CONFIDENTIALITY.index(label.code))
        shared |= _tags_naming(highest.key, highest.code)
    groups = [_tags_naming(label.key, label.code) | shared for label in known if label.code not in CONFIDENTIALITY]
    return (*sorted(tuple(sorted(group)) for group in groups or [shared] if group), *foreign)


def suspected_tags(tags: Collection[bytes], key: bytes | None) -> tuple[bytes, ...]:
    """Return the tags of the narrower labels that a record with these tags may deserve."""
    known = read_labels(tags, key).values()
    return tuple({tag_of(label.key, code) for label in known for code in labels_within(label.code)})


def exact_name(code: str) -> str:
    """Return the code of a general label's last filler. No permit names it, so it only lets a denial apply.

    Under the patient's key, only records with exactly this label state it. Under a hospital's key, records with a more
    general label also do, so that a denial needs only one such tag for each hospital.
    """
    return f"{code}/{TAGS_PER_LABEL - 1}"


def _tags_naming(key: bytes, code: str) -> set[bytes]:
    """Return the tags with which a rule may name a label: its own tag, and those of the labels that include it.

    Attack: somebody counts the tags on the ledger, and only a substance use disorder has four. So each label gets the
    same number of tags. The additional ones are constant fillers.
    """
    names = [*labels_including(code)]
    if is_hospital_key(key):
        names += [exact_name(label) for label in labels_within(code) if label in GENERAL_LABELS]
    fillers = (f"{code}/{number}" for number in range(len(names), TAGS_PER_LABEL))
    return {tag_of(key, name) for name in (*names, *fillers)}


def _tags_in_use(key: bytes | None) -> set[bytes]:
    """Return the tags that show that a key is in use. The patient's key is also in use while a derived one is."""
    if key is None:
        return set()
    family, numbers = family_of(key), () if is_hospital_key(key) else range(KEYS_MAX)
    return {*tags_of(key).values(), *(record_mark(family, number) for number in numbers)}


# --- Which records, rules and members use a key -----------------------------------------------------------------------


CHAIN_LENGTH_MAX = 1 << 40
_PER_TURN = 100


class Bearer(NamedTuple):
    """The tags of a record, with its custodian; or the tags of a consent or exclusion, with None."""

    custodian: str | None
    tags: frozenset[bytes]


async def find_rules(state: StateReader, patient: bytes, time_s: int) -> AsyncGenerator[Provision]:
    """Yield a patient's consents and exclusions that name labels and have not ended."""
    person = PEOPLE.get(state, patient)
    newest = person.newest_consent if isinstance(person, Patient) else None
    for number, (_, rule) in enumerate(chain(newest, partial(CONSENTS.get, state), CHAIN_LENGTH_MAX)):
        end_s = rule.provision.period.end
        if rule.ended_ms is None and (end_s is None or time_s <= end_s) and any(_tags_in(rule.provision)):
            yield rule.provision
        if number % _PER_TURN == 0:
            await trio.lowlevel.checkpoint()


async def find_bearers(state: StateReader, patient: bytes, time_s: int) -> AsyncGenerator[Bearer]:
    """Yield labelled rules that have not ended, then labelled records whose erasure was not requested."""
    person = PEOPLE.get(state, patient)
    if not isinstance(person, Patient):
        return
    async with aclosing(find_rules(state, patient, time_s)) as rules:
        async for rule in rules:
            yield Bearer(None, frozenset(_tags_in(rule)))
    records = chain(person.newest_record, partial(RECORDS.get, state), CHAIN_LENGTH_MAX)
    for number, (record, entry) in enumerate(records):
        if entry.tags and load_holders(state, record, entry).requested_ms is None:
            yield Bearer(entry.custodian, frozenset(entry.tags))
        if number % _PER_TURN == 0:
            await trio.lowlevel.checkpoint()


async def _what_bears_labels(
    state: StateReader, patient: bytes, time_s: int, known: AbstractSet[bytes], *, is_trusted: bool = False
) -> Standing:
    """Tell what has labels: anything with a ``known`` tag, or else a rule, or else a record.

    Attack: a custodian makes labels with a key of its own, and sends the key to others. So if the patient has a rule
    with labels, only the tags in rules count, unless the key ``is_trusted``.
    """
    standing: Standing = "nothing"
    async with aclosing(find_bearers(state, patient, time_s)) as bearers:
        async for bearer in bearers:
            if bearer.custodian is not None and standing == "rules" and not is_trusted:
                break
            if not known.isdisjoint(bearer.tags):
                return "known"
            standing = "records" if bearer.custodian and standing != "rules" else "rules"
    return standing


def _is_labelled_since(state: StateReader, patient: bytes, height: int, known: AbstractSet[bytes]) -> bool:
    """Tell whether a record or rule above a height has a ``known`` tag, even if it was erased or has ended since."""
    person = PEOPLE.get(state, patient)
    if not isinstance(person, Patient):
        return False
    records = chain(person.newest_record, partial(RECORDS.get, state), CHAIN_LENGTH_MAX)
    rules = chain(person.newest_consent, partial(CONSENTS.get, state), CHAIN_LENGTH_MAX)
    tags = (record.tags for _, record in takewhile(lambda each: each[1].height > height, records))
    more_tags = (_tags_in(rule.provision) for _, rule in takewhile(lambda each: each[1].height > height, rules))
    return any(tag in known for each in (*tags, *more_tags) for tag in each)


def _tags_in(provision: Provision) -> Iterator[bytes]:
    yield from provision.tags
    for inner in provision.provisions:
        yield from _tags_in(inner)


def members_with_key(state: StateReader, patient: bytes) -> tuple[str, ...]:
    """Return the current members that may have the key of a patient's labels. The first one creates the key.

    This is the patient's own hospital or, if that has left the network, the member with the patient's oldest record.
    """
    person = PEOPLE.get(state, patient)
    assert isinstance(person, Patient), "only patients have labels"
    return acting_names((person.member, *CUSTODIANS.get(state, patient)), state)


def may_have_key(state: StateReader, patient: bytes, member: str, time_s: int) -> bool:
    """Tell whether a member may have the key of a patient's labels.

    It may if it is the patient's own hospital, has records of the patient or may add some, or if somebody there may
    grant consents for the patient.
    """
    if not isinstance(PEOPLE.get(state, patient), Patient):
        return False
    return (
        member in members_with_key(state, patient)
        or _may_write(state, patient, member, time_s)
        or has_delegate_at(state, patient, member, time_s)
    )


def has_delegate_at(state: StateReader, patient: bytes, member: str, time_s: int) -> bool:
    """Tell whether somebody at a member may grant consents for a patient."""
    return any(_grants_from(state, patient, delegate, member, time_s) for delegate in DELEGATES.get(state, patient))


def _grants_from(state: StateReader, patient: bytes, delegate: bytes, member: str, time_s: int) -> bool:
    person = PEOPLE.get(state, delegate)
    is_there = person is not None and acts_for(member, person.member, state)
    return is_there and may_act(state, patient, delegate, "consent", time_s)


def _may_write(state: StateReader, patient: bytes, member: str, time_s: int) -> bool:
    """Tell whether a consent permits a member to add records of any kind to a patient's file."""
    asked = Request.of_member(member, action="correct", purpose="TREAT", time_s=time_s)
    consents = standing_consents(state, patient, asked)
    return any(not entry.is_exclusion and _lets_write(entry.provision, asked) for _, entry in consents)


def _lets_write(provision: Provision, asked: Request) -> bool:
    category = next(iter(provision.categories), "")
    if difference(provision, replace(asked, records=provision.records, category=category, tags=provision.tags)):
        return False
    return provision.effect == "permit" or any(_lets_write(inner, asked) for inner in provision.provisions)


# --- Messages between nodes -------------------------------------------------------------------------------------------


SEALED_RULE_BYTES_MAX = 17 * 1024
_SealedRule = Annotated[bytes, msgspec.Meta(max_length=SEALED_RULE_BYTES_MAX)]


class LabelRequest(Value, frozen=True):
    """Asks for the key of a patient's labels. The receiver checks that the sender may have it."""

    patient: Bytes32
    height: Uint


class HospitalKeyRequest(Value, frozen=True, tag="own"):
    """Asks for a key with which to label a patient's records. The answer may be this hospital's own key."""

    patient: Bytes32
    height: Uint


class RuleRequest(Value, frozen=True, tag="rule"):
    """Passes on a question about a rule by label, which is sealed to the patient's hospital."""

    patient: Bytes32
    height: Uint
    sealed: _SealedRule


class LabelKey(Value, frozen=True, tag="label"):
    """A key of a patient's labels, sealed to the requesting member."""

    sealed_key: Annotated[bytes, msgspec.Meta(min_length=80, max_length=96)]


class WrittenRule(Value, frozen=True, tag="rule"):
    """The answer to a ``RuleRequest``. Only the person who asked can open it."""

    sealed: _SealedRule


SEALED_RULE: Form[bytes] = Form(_SealedRule, SEALED_RULE_BYTES_MAX + 8)
LABEL_REQUEST: Form[LabelRequest] = Form(LabelRequest, 64)
NEWER_LABEL_REQUEST: Form[HospitalKeyRequest | RuleRequest] = Form(
    HospitalKeyRequest | RuleRequest, SEALED_RULE_BYTES_MAX + 64
)
LABEL_ANSWER: Form[LabelKey | WrittenRule | PeerRefusal] = Form(
    LabelKey | WrittenRule | PeerRefusal, SEALED_RULE_BYTES_MAX + 64
)


# --- Tags for records and rules ---------------------------------------------------------------------------------------


ONE_RELEASE_S = 600
"""A hospital asks again until its first record is committed. The same key within this time is one line in the trail."""


def _decode_request(payload: bytes) -> LabelRequest | HospitalKeyRequest | RuleRequest:
    try:
        return LABEL_REQUEST.decode(payload)
    except DecodeError:
        return NEWER_LABEL_REQUEST.decode(payload)


def _withheld(error: "LabelKeyError | DecodeError") -> PeerRefusal:
    return PeerRefusal(error.code, str(error)[:DETAIL_CHARACTERS_MAX])


LABEL_SERVICE = PeerService("custody.label", Codec(_decode_request, encode), LABEL_ANSWER, 5.0, _withheld)


class LabelError(Exception):
    """Records cannot have this label."""

    code = "sensitivity.unknown"


class LabelKeyError(Exception):
    """The key of a patient's labels is not available. Nothing was written.

    Attributes:
        code: stable, such as ``labels.unreachable``.
    """

    def __init__(self, code: str, detail: str) -> None:
        """Give the code and the reason."""
        super().__init__(detail)
        self.code = code


class LabelTag(NamedTuple):
    """The tag of a label, and the members whose records have labels that were made with another key."""

    tag: bytes
    strange: tuple[str, ...]


class Releases(Protocol):
    """Records on the ledger that a key was released (``node.hospital.records.access.Gatekeeper``)."""

    async def note_label_key(self, patient: bytes, member: str) -> None:
        """Record that a member gets a key of a patient's labels. Raises ``WithheldError`` if that fails."""


class Labels:
    """Creates tags. It gets the keys from this member or from other hospitals."""

    def __init__(self, context: MemberContext, gatekeeper: Releases, label_keys: LabelKeys) -> None:
        """Use the keys in ``label_keys``, and ask other members for missing ones."""
        self._context = context
        self._gatekeeper = gatekeeper
        self._label_keys = label_keys
        # By a digest of receiver and key: until when the line of its release counts (seconds since 1970).
        self._noted_until_s: dict[bytes, int] = {}
        self._renewing = trio.Lock()
        self._noting: dict[str, trio.Lock] = {}

    async def for_record(self, patient: bytes, sensitivities: Sequence[str]) -> tuple[bytes, ...]:
        """Return the sorted tags of a new record's labels, and store the key here.

        Raises:
            LabelError: one of these codes is not an HL7 sensitivity.
            LabelKeyError: no member can provide the key now.
        """
        labels = set(sensitivities) - {HIDDEN_LABEL}
        _require_sensitivities(labels)
        tags = {HIDDEN_MARK} if HIDDEN_LABEL in sensitivities else set()
        if labels:
            key = await self._key(patient, is_for_record=True)
            tags |= {tag_of(key, label) for label in labels}
            if is_hospital_key(key):
                tags.add(mark_of(key))
        return tuple(sorted(tags))

    async def for_rule(self, patient: bytes, sensitivity: str) -> LabelTag:
        """Return the tag of a label under the patient's key, for programs that write rules themselves.

        Raises:
            LabelError, LabelKeyError: as for ``for_record``.
        """
        _require_sensitivities((sensitivity,))
        self.keeper(patient)
        if not self._label_keys.makes(patient) and await self._is_excluded(patient):
            raise LabelKeyError("labels.not_permitted", "the patient hides a topic from this hospital")
        key = await self._key(patient, is_for_record=False)
        known, bearers = set(tags_of(key).values()), find_bearers(self._context.state, patient, self._context.now_s())
        strange = {bearer.custodian async for bearer in bearers if bearer.custodian and not bearer.tags <= known}
        return LabelTag(tag_of(key, sensitivity), tuple(sorted(strange)))

    async def denials(self, patient: bytes) -> tuple[dict[str, Provision], tuple[str, ...]]:
        """Return the exclusion of everybody from each label, and the custodians whose labels such a rule misses.

        Only the patient's hospital can do this. If no record has a label, it returns nothing and creates no key.

        Raises:
            LabelKeyError: the patient's key is not available.
        """
        state = self._context.state
        if not [bearer async for bearer in find_bearers(state, patient, self._context.now_s()) if bearer.custodian]:
            return {}, ()
        key = await self._key(patient, is_for_record=False)
        writer, written = _RuleWriter(state, patient, key, await self._rules(patient)), dict[str, Provision]()
        for label in SENSITIVITIES:
            draft = Provision(effect="deny", tags=tuple(map(placeholder, labels_meant(label, "deny"))))
            written[label] = writer.write(draft, is_exclusion=True)
        # Which custodians a denial misses does not depend on its label.
        return written, (await self._answer_with(patient, key, written[GENERAL_LABELS[0]])).not_covered

    def keeper(self, patient: bytes) -> MemberEntry:
        """Return the member that keeps the patient's key, and writes the tags of their rules.

        Raises:
            LabelKeyError: there is no such patient, or no such member is left.
        """
        state = self._context.state
        if not isinstance(PEOPLE.get(state, patient), Patient):
            raise LabelKeyError("identity.not_patient", "no patient is registered under this DID")
        member = next((MEMBERS.get(state, name) for name in members_with_key(state, patient)), None)
        if member is None:
            raise LabelKeyError("labels.lost", "no member has it")
        return member

    async def write_rule(self, patient: bytes, sealed: bytes) -> bytes:
        """Return the sealed answer to a sealed ``RuleQuestion``. Only the patient's hospital can open the question.

        Raises:
            LabelKeyError: that hospital refuses, does not answer, or runs an older release.
        """
        keeper = self.keeper(patient).name
        if keeper == self._context.member:
            return await self._answer_question(patient, sealed, needs_signature=False)
        try:
            answer = await self._request(keeper, RuleRequest(patient, self._context.ledger.head.header.height, sealed))
        except PeerUnreachableError:
            raise LabelKeyError("labels.unreachable", f"no answer from {keeper}") from None
        if isinstance(answer, WrittenRule):
            return answer.sealed
        if isinstance(answer, PeerRefusal) and answer.code.startswith("bytes."):
            raise LabelKeyError("labels.old_release", f"{keeper} runs a release that answers no sealed questions")
        if isinstance(answer, PeerRefusal) and answer.code in ("labels.not_permitted", "labels.lost"):
            raise LabelKeyError(answer.code, f"{keeper}: {answer.detail}")
        raise LabelKeyError("labels.unreachable", f"{keeper} cannot answer now")

    async def _answer_question(self, patient: bytes, sealed: bytes, *, needs_signature: bool) -> bytes:
        try:
            question = open_question(
                self._context.custodian.encryption_secrets, sealed, patient, self._context.custodian.chain_id
            )
        except SealError as error:
            raise LabelKeyError("labels.not_permitted", f"the question cannot be opened: {error}") from None
        if needs_signature and not self._is_signed_for_patient(question):
            raise LabelKeyError("labels.not_permitted", "only the patient, or a delegate who is not excluded, may ask")
        if not self._label_keys.makes(patient):
            raise LabelKeyError("labels.lost", "this member does not keep the patient's key")
        key, rules = await self._key(patient, is_for_record=False), await self._rules(patient)
        written = _RuleWriter(self._context.state, patient, key, rules).write(
            question.provision, is_exclusion=question.is_exclusion
        )
        return seal_answer(question, await self._answer_with(patient, key, written))

    def _is_signed_for_patient(self, question: RuleQuestion) -> bool:
        # Attack: an excluded hospital asks for the tags of each label, and compares them with the exclusion.
        if question.signed is None:
            return False
        (signing_key, signature), state = question.signed, self._context.state
        did, person = load_speaker(state, signing_key) or (b"", None)
        if person is None or person.signing_key != signing_key:
            return False
        try:
            verify_signature(signing_key, question.preimage(self._context.custodian.chain_id), signature)
        except SignatureError:
            return False
        patient, now_s = question.patient, self._context.now_s()
        is_delegate = may_act(state, patient, did, "consent", now_s)
        return did == patient or (is_delegate and not exclusions_naming(state, patient, did, now_s))

    async def _answer_with(self, patient: bytes, key: bytes, rule: Provision) -> RuleAnswer:
        """Compare a new rule with the patient's labelled records, so that the signer learns where it is not exact."""
        state, missed, all_shut = self._context.state, set[str](), set[str]()
        provisions = [each for each, _ in _labelled_provisions(state, rule)]

        def misses(effect: str, marks: Sequence[bytes]) -> bool:
            return not all(covers(each.tags, mark) for each in provisions if each.effect == effect for mark in marks)

        async for bearer in find_bearers(state, patient, self._context.now_s()):
            if bearer.custodian is None:
                continue
            marks = marks_in(bearer.tags)
            if bearer.custodian not in all_shut and misses("deny", marks_to_cover(bearer.tags, key)):
                all_shut.add(bearer.custodian)
            if bearer.custodian not in missed and (misses("permit", marks) if marks else unread_tags(bearer.tags, key)):
                missed.add(bearer.custodian)
        return RuleAnswer(rule, tuple(sorted(missed)), tuple(sorted(all_shut)))

    def known_tags(self, patient: bytes) -> dict[str, bytes]:
        """Return the tags under the patient's key by label, to show rules; an empty mapping at other hospitals.

        They may have the patient's key too, but must not show the topic of an exclusion against them.
        """
        key = self._label_keys.look(patient)
        return tags_of(key) if key is not None and self._label_keys.makes(patient) else {}

    async def _is_excluded(self, patient: bytes) -> bool:
        """Tell whether a rule hides a topic from this member, and no delegate of the patient writes rules here."""
        state, member = self._context.state, self._context.member
        is_hidden = member in _hidden_from(state, await self._rules(patient))
        return is_hidden and not has_delegate_at(state, patient, member, self._context.now_s())

    @LABEL_SERVICE.handler
    async def on_request(
        self, peer: str, request: LabelRequest | HospitalKeyRequest | RuleRequest
    ) -> LabelKey | WrittenRule | PeerRefusal:
        """Answer a member that asks for a key of a patient's labels, or passes on a sealed question."""
        try:
            await self._context.catch_up(request.height)
            if isinstance(request, RuleRequest):
                self.keeper(request.patient)
                return WrittenRule(await self._answer_question(request.patient, request.sealed, needs_signature=True))
            key = await self._key_for(peer, request)
            await self._note_release(peer, request.patient, key)
            return LabelKey(self._sealed(peer, request.patient, key))
        except LabelKeyError as error:
            log.warning("no key of labels for %s: %s", peer, error.code)
            return _withheld(error)
        except VaultError as error:
            log.error("a key of labels for %s: %s", peer, error)
            return PeerRefusal("labels.lost", "this member cannot open the key")

    async def _key_for(self, peer: str, request: LabelRequest | HospitalKeyRequest) -> bytes:
        """Return the key for another member. Only the patient's hospital asks on, so requests cannot go in circles."""
        patient, state, now_s = request.patient, self._context.state, self._context.now_s()
        if not may_have_key(state, patient, peer, now_s):
            raise LabelKeyError(
                "labels.not_permitted", "the patient has not permitted anybody there to add records or grant consents"
            )
        await self.take_over(patient)
        key, is_maker = await self._label_keys.find(patient), self._label_keys.makes(patient)
        takes_own = isinstance(request, HospitalKeyRequest)
        if key is None or (is_hospital_key(key) and not (is_maker and takes_own)):
            raise LabelKeyError("labels.lost", "this member does not have the key")
        # Before version 3, a holder may run a release that ignores marks. It would serve what a denial should shut.
        if is_hospital_key(key) or peer == self.keeper(patient).name or version_in_force(state) < 3:
            return key
        rules = await self._rules(patient)
        own, is_hidden = hospital_key(key, key_numbers(state)[peer]), peer in _hidden_from(state, rules)
        # The patient's key is for hospitals whose records an earlier rule could not tell apart otherwise.
        if not is_hidden and not _are_covering(state, rules, mark_of(own)):
            return key
        if takes_own:
            if not is_maker:
                raise LabelKeyError("labels.lost", "only the patient's hospital gives a hospital its own key")
            return own
        # A delegate's older program knows only the patient's key.
        if is_hidden or not has_delegate_at(state, patient, peer, now_s):
            raise LabelKeyError(
                "labels.not_permitted", "this hospital may only have its own key; use a newer CareTrace"
            )
        return key

    async def _rules(self, patient: bytes) -> list[Provision]:
        return [rule async for rule in find_rules(self._context.state, patient, self._context.now_s())]

    async def _note_release(self, peer: str, patient: bytes, key: bytes) -> None:
        """Wait until the patient's trail shows that a member gets a key. Versions before 3 have no such line."""
        if version_in_force(self._context.state) < 3:
            return
        release = sha256(key + peer.encode()).digest()
        async with self._noting.setdefault(peer, trio.Lock()):
            now_s = self._context.now_s()
            self._noted_until_s = {each: until_s for each, until_s in self._noted_until_s.items() if now_s < until_s}
            if release in self._noted_until_s:
                return
            try:
                await self._gatekeeper.note_label_key(patient, peer)
            except WithheldError as error:
                raise LabelKeyError(
                    "labels.unreachable", f"the ledger has not noted the release: {error.code}"
                ) from None
            self._noted_until_s[release] = now_s + ONE_RELEASE_S

    def _sealed(self, peer: str, patient: bytes, key: bytes) -> bytes:
        member = MEMBERS.get(self._context.state, peer)
        assert member is not None, "only members may have the key"
        return seal_label_key(member.encryption_key, key, LabelKeyFor(self._context.custodian.chain_id, patient, peer))

    async def _key(self, patient: bytes, *, is_for_record: bool) -> bytes:
        """Return a key of a patient's labels: from here, or from another member."""
        self.keeper(patient)
        key, is_maker = await self._label_keys.find(patient), self._label_keys.makes(patient)
        # A record can have labels under this hospital's own key. A rule needs the patient's key.
        if key is None or (is_hospital_key(key) and not is_for_record):
            key = await self.take_over(patient) or key
        if key is not None and (is_for_record or is_maker or not is_hospital_key(key)):
            return key
        takes_own = is_for_record and not is_maker and version_in_force(self._context.state) >= 3
        try:
            key = await self._from_others(patient, takes_own=takes_own)
        except LabelKeyError as error:
            # Existing rules would not match labels made with a new key. So create one only if no rule has labels.
            is_harmless = is_maker and await self._label_keys.standing(patient, None) != "rules"
            can_mark = is_maker and is_for_record and version_in_force(self._context.state) >= 3
            if error.code != "labels.lost" or not (is_harmless or can_mark):
                raise
            if not is_harmless:
                return await self._marked_key(patient)
            log.warning("the key of a patient's labels is lost. A new one was made: %s", patient.hex())
            return await self._label_keys.make(patient)
        if is_for_record or is_maker:
            await self._label_keys.keep(patient, key)
        return key

    async def take_over(self, patient: bytes) -> bytes | None:
        """Return the key of a patient who has chosen this hospital; None for other patients.

        It comes from the hospital before, because old exclusions must hold.
        If nobody has it any more, this hospital labels with a key that has a mark. An old denial does not cover the
        mark, so it shuts every record with a new label.

        Raises:
            LabelKeyError: a member that may have the key does not answer.
        """
        state, keys = self._context.state, self._label_keys
        if not (former := former_hospitals(state, patient)) or not keys.makes(patient):
            return None
        own = await self._taken_over(patient)
        if own is not None and not (is_hospital_key(own) and acting_names(former, state)):
            return own
        try:
            await keys.keep(patient, await self._from_others(patient, takes_own=False))
        except LabelKeyError as error:
            if error.code != "labels.lost":
                raise
            if own is None:
                log.warning("the key of a patient's labels stayed at a hospital that is gone: %s", patient.hex())
                await self._marked_key(patient)
        return await self._taken_over(patient)

    async def _marked_key(self, patient: bytes) -> bytes:
        """Return the key that takes the place of a lost one. An old denial does not cover its mark, so it applies."""
        async with self._renewing:
            if (key := await self._taken_over(patient)) is None:
                key = hospital_key(random(LABEL_KEY_BYTES), key_numbers(self._context.state)[self._context.member])
                await self._label_keys.keep(patient, key)
                self._label_keys.want(patient)
            return key

    async def _taken_over(self, patient: bytes) -> bytes | None:
        """Return a valid key, or else a stored one with a mark, which nothing may bear yet."""
        if (key := await self._label_keys.find(patient)) is not None:
            return key
        stored = await in_thread(self._label_keys.look, patient)
        return stored if stored is not None and is_hospital_key(stored) else None

    async def _from_others(self, patient: bytes, *, takes_own: bool) -> bytes:
        """Ask the members that may have the key, one after the other."""
        state, silent = self._context.state, list[str]()
        members = members_with_key(state, patient)
        if members[:1] == (self._context.member,):
            members = acting_names((members[0], *former_hospitals(state, patient), *members), state)
        for number, member in enumerate(members):
            if member == self._context.member:
                continue
            try:
                key = await self._ask(member, patient, takes_own=takes_own)
            except PeerUnreachableError:
                silent.append(member)
                continue
            if key is None or (
                len(key) != LABEL_KEY_BYTES and not (is_hospital_key(key) and takes_own and number == 0)
            ):
                continue
            # Attack: a custodian sends a false key, so that rules do not match the records that this member adds.
            if number == 0 or await self._label_keys.standing(patient, key) == "known":
                return key
        if silent:
            raise LabelKeyError("labels.unreachable", f"no answer from {', '.join(silent)}")
        raise LabelKeyError("labels.lost", "no member has it")

    async def _ask(self, member: str, patient: bytes, *, takes_own: bool) -> bytes | None:
        """Ask a member for a key; None if it does not have it."""
        about = (patient, self._context.ledger.head.header.height)
        answer = await self._request(member, HospitalKeyRequest(*about) if takes_own else LabelRequest(*about))
        if isinstance(answer, PeerRefusal):
            if answer.code == "labels.not_permitted":
                raise LabelKeyError(answer.code, f"{member}: {answer.detail}")
            if answer.code == "labels.unreachable":
                raise PeerUnreachableError(answer.detail)
        if not isinstance(answer, LabelKey):
            return None
        try:
            meant = LabelKeyFor(self._context.custodian.chain_id, patient, self._context.member)
            return open_label_key(self._context.custodian.encryption_secrets, answer.sealed_key, meant)
        except SealError as error:
            log.error("%s gives no key of labels that can be read: %s", member, error)
            return None

    async def _request(
        self, member: str, request: LabelRequest | HospitalKeyRequest | RuleRequest
    ) -> LabelKey | WrittenRule | PeerRefusal | None:
        """Return a member's answer; None if it is malformed."""
        waits_for_line = version_in_force(self._context.state) >= 3 and not isinstance(request, RuleRequest)
        timeout_s = LABEL_SERVICE.timeout_s + (SERVED_TIMEOUT_S if waits_for_line else 0)
        try:
            return await LABEL_SERVICE.request(self._context.peers, member, request, timeout_s)
        except DecodeError as error:
            log.error("%s gives no answer about labels that can be read: %s", member, error)
            return None


def _require_sensitivities(sensitivities: Iterable[str]) -> None:
    if not SENSITIVITIES.keys() >= set(sensitivities):
        raise LabelError(f"one of {', '.join(SENSITIVITIES)}")


# --- Writing a rule by label ------------------------------------------------------------------------------------------
# A rule must cover every hospital's key, and tell excluded hospitals nothing. The patient's hospital writes it with the
# patient's label key. This part does no I/O.


PADDED_TAGS = 12
"""A denial of one label has this many tags under the patient's key, because no label includes more."""
TAGS_PER_RULE_MAX = 512
"""Together with the rest of a rule, so many tags fit into one call."""


def key_numbers(state: StateReader) -> dict[str, int]:
    """Return the number of each present and former member's key: founders by name, then the others as they joined.

    Beyond 16 members, the numbers repeat.
    """
    proposals = chain(PROPOSAL_LIST.get(state).newest, partial(PROPOSALS.get, state), CHAIN_LENGTH_MAX)
    accepted = sorted((each for _, each in proposals if each.ending == "accepted"), key=lambda each: each.ended_ms or 0)
    joined = [each.change.name for each in accepted if isinstance(each.change, Admit)]
    removed = [each.change.name for each in accepted if isinstance(each.change, Remove | Succeed)]
    founders = sorted({*MEMBER_NAMES.get(state), *removed} - {*joined})
    return {name: place % KEYS_MAX for place, name in enumerate((*founders, *joined))}


def _labelled_provisions(
    state: StateReader, provision: Provision, members: frozenset[str] = frozenset()
) -> Iterator[tuple[Provision, frozenset[str]]]:
    """Yield each provision with tags, and the hospitals of the people whom it or its parents name."""
    members = _members_named(state, provision, members)
    if provision.tags:
        yield provision, members
    for inner in provision.provisions:
        yield from _labelled_provisions(state, inner, members)


def _hidden_from(state: StateReader, rules: Iterable[Provision]) -> set[str]:
    """Return the hospitals from which these rules hide a topic by name. A rule against everybody names none."""
    found = (each for rule in rules for each in _labelled_provisions(state, rule))
    named = {member for provision, members in found if provision.effect == "deny" for member in members}
    return named | {present_name(member, state) for member in named}


def _are_covering(state: StateReader, rules: Iterable[Provision], mark: bytes) -> bool:
    """Tell whether all these rules name their labels under the key with this mark."""
    return all(covers(provision.tags, mark) for rule in rules for provision, _ in _labelled_provisions(state, rule))


def _members_named(state: StateReader, provision: Provision, above: frozenset[str]) -> frozenset[str]:
    if names_nobody(provision):
        return above
    teams = (entry.practitioners for team in provision.care_teams if (entry := CARE_TEAMS.get(state, team)))
    people = (PEOPLE.get(state, did) for dids in (provision.practitioners, *teams) for did in dids)
    studies = (STUDIES.get(state, study) for study in provision.studies)
    roles = (role.partition("/")[0] for role in provision.roles)
    return frozenset((*provision.members, *roles, *(each.member for each in (*people, *studies) if each)))


class _RuleWriter:
    """Replaces the placeholders in a patient's draft with tags."""

    def __init__(self, state: StateReader, patient: bytes, key: bytes, rules: Sequence[Provision]) -> None:
        """Use the patient's label key. ``rules`` are their consents and exclusions with labels that have not ended."""
        self._state = state
        self._key = key
        self._tags = tags_of(key)
        self._labels = {tag: label for label, tag in self._tags.items()} | PLACEHOLDERS
        self._maker = members_with_key(state, patient)[0]
        self._numbers = key_numbers(state)
        found = (each for rule in rules for each in _labelled_provisions(state, rule))
        self._denials = [(provision, members) for provision, members in found if provision.effect == "deny"]
        # If not all keys fit, prefer hospitals that have records, then present members, then those that join next.
        members = (*CUSTODIANS.get(state, patient), *MEMBER_NAMES.get(state))
        later = (place % KEYS_MAX for place in islice(count(len(self._numbers)), KEYS_MAX))
        self._order = tuple(dict.fromkeys((*self._numbers_of(members), *later)))

    def write(self, draft: Provision, *, is_exclusion: bool) -> Provision:
        """Return the consent or exclusion that the patient signs."""
        labelled = sum(1 for _ in _labelled_provisions(self._state, draft))
        room = min(LIST_LENGTH_MAX, TAGS_PER_RULE_MAX // max(1, labelled))
        return self._written(draft, frozenset(), room, is_exclusion=is_exclusion)

    def _written(
        self, draft: Provision, members: frozenset[str], room: int, *, is_exclusion: bool = False
    ) -> Provision:
        members = _members_named(self._state, draft, members)
        inner = tuple(self._written(each, members, room) for each in draft.provisions)
        labels = tuple(dict.fromkeys(self._labels[tag] for tag in draft.tags if tag in self._labels))
        tags = tuple(self._tags[label] for label in labels)
        others = tuple(tag for tag in draft.tags if tag not in self._labels)
        if not labels:
            return replace(draft, provisions=inner)
        if others:
            # A mark would claim that the tags of unknown labels are there for other keys too.
            tags += tuple(tag for tag in others if not is_rule_mark(tag))
        elif len(tags) < room and version_in_force(self._state):
            if draft.effect == "deny":
                # A wider denial also widens the permits inside it. Only at the root of an exclusion is this harmless.
                tags += self._for_denial(labels, members, room, may_widen=is_exclusion or not inner)
            else:
                tags += self._under(self._order, labels, room - len(labels))
        return replace(draft, tags=tags, provisions=inner)

    def _for_denial(
        self, labels: Sequence[str], members: frozenset[str], room: int, *, may_widen: bool
    ) -> tuple[bytes, ...]:
        """Return fillers and the tags under the keys of the hospitals that may know the topic."""
        # Attack: an excluded hospital recognises the topic in a rule against another one, and compares both rules.
        tags = {self._tags[label] for label in labels}
        earlier = (member for denial, named in self._denials if not tags.isdisjoint(denial.tags) for member in named)
        blind = set(self._numbers_of((*members, *earlier)))
        spares = (SPARES_ORDINARY,) if NOT_STRICT.isdisjoint(labels) and len(labels) < room - 1 else ()
        room -= len(spares)
        # Attack: an excluded hospital counts the tags, and only behavioural health has eleven.
        padded = min(room - 1, -(-len(labels) // PADDED_TAGS) * PADDED_TAGS)
        fillers = tuple(tag_of(self._key, f"{'+'.join(labels)}/rule/{place}") for place in range(len(labels), padded))
        # A holder of a copy may be unable to read a general label, and so to suspect the topic behind it.
        suspects = (each for each in GENERAL_LABELS if {*labels} & {*labels_within(each)})
        general = [each for each in suspects if may_widen and each not in labels]
        fillers = (*(tag_of(self._key, exact_name(each)) for each in general), *fillers)[: len(fillers)]
        # From version 1 on, a record also states the labels that include its own. So the widest labels are enough.
        widest: list[str] = []
        for label in labels:
            if not any(label in labels_meant(other, "deny") for other in widest):
                widest.append(label)
        # Each key gets one more tag, so that their number does not tell whether a general label includes the topic.
        more = exact_name(general[0]) if general else f"{'+'.join(labels)}/rule"
        numbers = [number for number in self._order if number not in blind]
        return (*fillers, *spares, *self._under(numbers, (*widest, more), room - padded))

    def _under(self, numbers: Sequence[int], labels: Sequence[str], room: int) -> tuple[bytes, ...]:
        """Return the provision's mark, and the tags of labels under as many of the numbered keys as fit."""
        if is_hospital_key(self._key):
            # The patient's hospital has left with the patient's key. The rule has the tags under this hospital's key.
            return (rule_mark(*read_mark(mark_of(self._key))),)
        fitting = tuple(dict.fromkeys(numbers))[: (room - 1) // len(labels)]
        keys = (hospital_key(self._key, number) for number in fitting)
        return rule_mark(family_of(self._key), fitting), *(tag_of(key, label) for key in keys for label in labels)

    def _numbers_of(self, members: Iterable[str]) -> Iterator[int]:
        return (self._numbers[member] for member in members if member != self._maker and member in self._numbers)
