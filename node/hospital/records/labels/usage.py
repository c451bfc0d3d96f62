"""Finds on the ledger which records and rules use a patient's label key, and which members may have it."""

from collections.abc import AsyncGenerator, Iterator
from collections.abc import Set as AbstractSet
from contextlib import aclosing
from functools import partial
from itertools import takewhile
from typing import Literal, NamedTuple

import trio
from msgspec.structs import replace

from caretrace.protocol.consent import Provision
from caretrace.protocol.declaring import StateReader
from node.ledger.contracts.access_decisions import applicable_consents
from node.ledger.contracts.entries import (
    CUSTODIANS,
    PEOPLE,
    RECORDS,
    Patient,
    is_member_or_successor,
)
from node.ledger.contracts.policy import PolicyRequest, first_unmatched_criterion
from node.ledger.contracts.record_state import load_holders
from node.ledger.contracts.signers import DELEGATES, active_members_or_successors, may_act_for_patient
from node.ledger.contracts.standing_denials import find_standing_denials
from node.ledger.views.rendering import walk_consents, walk_linked_list, walk_records

# ``nothing``: the patient has no labels. ``records``: only records have some. ``rules``: a consent or an exclusion has
# some. In the last two cases, no label that counts was made with the key in question.
LabelUsage = Literal["nothing", "records", "rules", "known"]
"""What has labels; ``known`` means that one of them was made with the key in question."""


CHAIN_LENGTH_MAX = 1 << 40
_PER_TURN = 100


class RecordOrRuleTags(NamedTuple):
    """The tags of a record, with its custodian; or the tags of a consent or exclusion, with None."""

    custodian: str | None
    tags: frozenset[bytes]


def _rules_in_force(state: StateReader, patient: bytes, time_s: int) -> Iterator[Provision | None]:
    """Yield each rule, or None if it has ended; and then the exceptions that still bind treatments."""
    for _, rule in walk_consents(state, patient):
        end_s = rule.provision.period.end
        yield rule.provision if rule.ended_ms is None and (end_s is None or time_s <= end_s) else None
    yield from (denial.provision for denial in find_standing_denials(state, patient))


def label_rules(state: StateReader, patient: bytes, time_s: int) -> list[Provision]:
    """Do what ``find_label_rules`` does, in a thread."""
    return [rule for rule in _rules_in_force(state, patient, time_s) if rule and any(_tags_in(rule))]


async def find_label_rules(state: StateReader, patient: bytes, time_s: int) -> AsyncGenerator[Provision]:
    """Yield a patient's consents and exclusions that name labels and have not ended, or still bind treatments."""
    for number, rule in enumerate(_rules_in_force(state, patient, time_s)):
        if rule and any(_tags_in(rule)):
            yield rule
        if number % _PER_TURN == 0:
            await trio.lowlevel.checkpoint()


async def find_labelled_rules_and_records(
    state: StateReader, patient: bytes, time_s: int
) -> AsyncGenerator[RecordOrRuleTags]:
    """Yield labelled rules that have not ended, then labelled records whose erasure was not requested."""
    person = PEOPLE.get(state, patient)
    if not isinstance(person, Patient):
        return
    async with aclosing(find_label_rules(state, patient, time_s)) as rules:
        async for rule in rules:
            yield RecordOrRuleTags(None, frozenset(_tags_in(rule)))
    records = walk_linked_list(person.newest_record, partial(RECORDS.get, state))
    for number, (record, entry) in enumerate(records):
        if entry.tags and load_holders(state, record, entry).requested_ms is None:
            yield RecordOrRuleTags(entry.custodian, frozenset(entry.tags))
        if number % _PER_TURN == 0:
            await trio.lowlevel.checkpoint()


async def find_label_usage(
    state: StateReader, patient: bytes, time_s: int, known_tags: AbstractSet[bytes], *, is_trusted: bool = False
) -> LabelUsage:
    """Tell what has labels: anything with a ``known_tags`` tag, or else a rule, or else a record.

    Attack: a custodian makes labels with a key of its own, and sends the key to others. So if the patient has a rule
    with labels, only the tags in rules count, unless the key ``is_trusted``.
    """
    standing: LabelUsage = "nothing"
    async with aclosing(find_labelled_rules_and_records(state, patient, time_s)) as bearers:
        async for bearer in bearers:
            if bearer.custodian is not None and standing == "rules" and not is_trusted:
                break
            if not known_tags.isdisjoint(bearer.tags):
                return "known"
            standing = "records" if bearer.custodian and standing != "rules" else "rules"
    return standing


def is_any_tag_used_since(state: StateReader, patient: bytes, height: int, known_tags: AbstractSet[bytes]) -> bool:
    """Tell whether a record or rule above a height has one of ``known_tags``, even if it was erased or has ended."""
    records = walk_records(state, patient)
    rules = walk_consents(state, patient)
    tags = (record.tags for _, record in takewhile(lambda each: each[1].height > height, records))
    more_tags = (_tags_in(rule.provision) for _, rule in takewhile(lambda each: each[1].height > height, rules))
    return any(tag in known_tags for each in (*tags, *more_tags) for tag in each)


def _tags_in(provision: Provision) -> Iterator[bytes]:
    yield from provision.tags
    for inner in provision.provisions:
        yield from _tags_in(inner)


def possible_label_key_holders(state: StateReader, patient: bytes) -> tuple[str, ...]:
    """Return the current members that may have the key of a patient's labels. The first one creates the key.

    This is the patient's own hospital or, if that has left the network, the member with the patient's oldest record.
    """
    person = PEOPLE.get(state, patient)
    assert isinstance(person, Patient), "only patients have labels"
    return active_members_or_successors((person.member, *CUSTODIANS.get(state, patient)), state)


def may_hold_label_key(state: StateReader, patient: bytes, member: str, time_s: int) -> bool:
    """Tell whether a member may have the key of a patient's labels.

    It may if it is the patient's own hospital, has records of the patient or may add some, or if somebody there may
    grant consents for the patient.
    """
    if not isinstance(PEOPLE.get(state, patient), Patient):
        return False
    return (
        member in possible_label_key_holders(state, patient)
        or _may_write(state, patient, member, time_s)
        or has_consent_delegate_at_member(state, patient, member, time_s)
    )


def has_consent_delegate_at_member(state: StateReader, patient: bytes, member: str, time_s: int) -> bool:
    """Tell whether somebody at a member may grant consents for a patient."""
    return any(_grants_from(state, patient, delegate, member, time_s) for delegate in DELEGATES.get(state, patient))


def _grants_from(state: StateReader, patient: bytes, delegate: bytes, member: str, time_s: int) -> bool:
    person = PEOPLE.get(state, delegate)
    is_there = person is not None and is_member_or_successor(member, person.member, state)
    return is_there and may_act_for_patient(state, patient, delegate, "consent", time_s)


def _may_write(state: StateReader, patient: bytes, member: str, time_s: int) -> bool:
    """Tell whether a consent permits a member to add records of any kind to a patient's chart."""
    asked = PolicyRequest.of_member(member, action="correct", purpose="TREAT", time_s=time_s)
    consents = applicable_consents(state, patient, asked)
    return any(not entry.is_exclusion and _lets_write(entry.provision, asked) for _, entry in consents)


def _lets_write(provision: Provision, request: PolicyRequest) -> bool:
    category = next(iter(provision.categories), "")
    if first_unmatched_criterion(
        provision, replace(request, records=provision.records, category=category, tags=provision.tags)
    ):
        return False
    return provision.effect == "permit" or any(_lets_write(inner, request) for inner in provision.provisions)
