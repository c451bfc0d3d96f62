"""Keeps each patient's label key while a record or a rule uses it, and computes and reads tags with it.

The key is destroyed afterwards, because the tags of erased records stay on the ledger and it could reveal their labels.
"""

import hmac
import logging
from collections.abc import AsyncGenerator, Callable, Collection, Container, Iterable, Iterator
from collections.abc import Set as AbstractSet
from contextlib import aclosing
from functools import partial
from itertools import takewhile
from typing import Literal, NamedTuple

import trio
from msgspec.structs import replace
from nacl.utils import random

from node.contracts.access import standing_consents
from node.contracts.entries import CONSENTS, CUSTODIANS, PEOPLE, RECORDS, Patient, acts_for
from node.contracts.policy import Request, difference
from node.contracts.record_state import load_holders
from node.contracts.signers import DELEGATES, acting_names, may_act
from node.custody.threads import in_thread
from node.custody.vault import DataKeyDamagedError, DataKeys
from node.fhir.facts import NOT_STRICT
from node.views.rendering import chain
from storage.ledger import Ledger
from storage.schema.codes import (
    CONFIDENTIALITY,
    FAMILY_BYTES,
    GENERAL_LABELS,
    HIDDEN_MARK,
    KEYS_MAX,
    ORDINARY_MARK,
    SENSITIVITIES,
    labels_including,
    labels_within,
    marks_in,
    read_mark,
    record_mark,
)
from storage.schema.consent import EndExclusion, Provision, Revoke
from storage.schema.declaring import StateReader
from storage.schema.record import RequestErasure
from storage.schema.transaction import Transaction, calls_of

log = logging.getLogger("caretrace.custody")


# --- Keys and tags ----------------------------------------------------------------------------------------------------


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


class LabelKeys:
    """The label keys of this member's own patients, and of other patients whose records it labels."""

    def __init__(self, member: str, ledger: Ledger, data_keys: DataKeys, wall_ms: Callable[[], int]) -> None:
        """Store the keys with the data keys, sealed in the same way."""
        self._member = member
        self._ledger = ledger
        self._data_keys = data_keys
        self._wall_ms = wall_ms
        self._start = self._use()
        self._uses: dict[bytes, _Use] = {}
        self._using = trio.Lock()
        self._ended: set[bytes] = set()
        self._wake = trio.Event()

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
        return members_with_key(self._ledger.state, patient)[:1] == (self._member,)

    async def standing(self, patient: bytes, key: bytes | None) -> Standing:
        """Tell whether a patient has labelled records or rules, and whether one of the labels was made with ``key``."""
        # Only the patient's hospital gives a hospital its own key, and a rule may leave that key out on purpose.
        is_trusted = key is not None and is_hospital_key(key)
        return await _what_bears_labels(
            self._ledger.state, patient, self.now_s(), _tags_in_use(key), is_trusted=is_trusted
        )

    def now_s(self) -> int:
        """Return the time of the newest block or of this machine, whichever is later."""
        return max(self._ledger.head.header.time_ms, self._wall_ms()) // 1000

    def on_block(self, transactions: Iterable[Transaction]) -> None:
        """Find erasures and ended rules in a block: one may have had a patient's last label. ``run`` checks this."""
        for transaction in calls_of(transactions, RequestErasure, Revoke, EndExclusion):
            self._ended |= self._patient_of(transaction.arguments)
            self._wake.set()

    def _patient_of(self, ending: RequestErasure | Revoke | EndExclusion) -> set[bytes]:
        state = self._ledger.state
        if isinstance(ending, RequestErasure):
            record = RECORDS.get(state, ending.record)
            return set() if record is None else {record.patient}
        rule = CONSENTS.get(state, ending.consent if isinstance(ending, Revoke) else ending.exclusion)
        return set() if rule is None else {rule.patient}

    async def run(self) -> None:
        """Destroy keys that are no longer needed, until cancelled."""
        while True:
            # Check all keys, because rules also expire, and a backup may have restored keys.
            self._ended |= set(await in_thread(self._data_keys.labelled_patients))
            self._uses = {patient: use for patient, use in self._uses.items() if self.now_s() <= use.until_s}
            with trio.move_on_after(LOOK_EVERY_S):
                await self._follow()

    async def _follow(self) -> None:
        while True:
            self._wake = trio.Event()
            patients, self._ended = self._ended, set()
            await self.look_at(patients)
            with trio.move_on_after(AGAIN_S if self._ended else LOOK_EVERY_S):
                await self._wake.wait()

    async def look_at(self, patients: Iterable[bytes]) -> None:
        """Destroy the keys of these patients that are no longer needed. ``run`` retries those with pending labels."""
        self._ended |= {patient for patient in patients if not await self._is_settled(patient)}

    async def _is_settled(self, patient: bytes) -> bool:
        """Destroy a patient's key if it is no longer needed. Return False if a label with it may still be pending."""
        try:
            key = await in_thread(self._data_keys.find_label_key, patient)
        except DataKeyDamagedError as error:
            log.error("the key of a patient's labels: %s", error)
            return True
        if key is None:
            return True
        async with self._using:
            use, state = self._uses.get(patient, self._start), self._ledger.state
            has_landed = _is_labelled_since(state, patient, use.height, _tags_in_use(key))
            # Check this last, so that it finds labels that were committed since the first check.
            if await self.standing(patient, key) == "known":
                return True
            if not has_landed and self.now_s() <= use.until_s:
                return False
            await in_thread(self._data_keys.destroy_label_key, patient)
        log.info("nothing of patient %s bears labels any more; their key is destroyed here", patient.hex())
        return True

    def _use(self) -> _Use:
        return _Use(self._ledger.head.header.height, self.now_s() + LANDING_S)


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
