"""Writes the tags of a consent or exclusion that names labels. It does no I/O.

A rule must cover every hospital's key, and tell excluded hospitals nothing. The patient's hospital writes it with the
patient's label key.

``service`` explains labels, tags, keys and marks. A client's *draft* has a *placeholder* for each label. Each becomes
its tag under the patient's key. As far as there is *room*, the provision also gets the tags under the other hospitals'
keys, which have an *index* each, and a mark that lists these indexes.

A denial gets no tags under the keys of the hospitals that it names (``blind``), because they could read its topic.
*Fillers* are tags that make all denials equally long. A *general* label includes narrower ones, as ``BH``
(behavioural health) includes ``SUD``.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import count, islice

from msgspec.structs import replace

from caretrace.protocol.codes import (
    GENERAL_LABELS,
    KEYS_MAX,
    PLACEHOLDERS,
    SPARES_ORDINARY,
    TELLS_TOPIC,
    covers,
    is_rule_mark,
    labels_meant,
    labels_within,
    read_mark,
    rule_mark,
)
from caretrace.protocol.consent import LIST_LENGTH_MAX, Provision
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.members import Admit, Remove, Succeed
from node.formats.analysis.identity_keys import NOT_STRICT
from node.hospital.records.labels.tags import (
    deny_only_label_code,
    derive_hospital_label_key,
    hospital_label_key_marker,
    is_hospital_label_key,
    label_key_public_id,
    label_tag,
    label_tags,
)
from node.hospital.records.labels.usage import possible_label_key_holders
from node.ledger.contracts.consent import CARE_TEAMS
from node.ledger.contracts.entries import (
    CUSTODIANS,
    MEMBER_NAMES,
    PEOPLE,
    PROPOSAL_LIST,
    PROPOSALS,
    STUDIES,
    latest_successor_or_self,
)
from node.ledger.contracts.policy import applies_to_every_actor
from node.ledger.contracts.protocol import version_in_force
from node.ledger.views.rendering import walk_linked_list

PADDED_TAGS = 12
"""A denial of one label has this many tags under the patient's key, because no label includes more."""
TAGS_PER_RULE_MAX = 512
"""Together with the rest of a rule, so many tags fit into one transaction."""


def member_label_key_indexes(state: StateReader) -> dict[str, int]:
    """Return the index of each present and former member's key: founders by name, then the others as they joined.

    Beyond 16 members, the indexes repeat.
    """
    proposals = walk_linked_list(PROPOSAL_LIST.get(state).newest, partial(PROPOSALS.get, state))
    accepted = sorted((each for _, each in proposals if each.ending == "accepted"), key=lambda each: each.ended_ms or 0)
    joined = [each.change.name for each in accepted if isinstance(each.change, Admit)]
    removed = [each.change.name for each in accepted if isinstance(each.change, Remove | Succeed)]
    founders = sorted({*MEMBER_NAMES.get(state), *removed} - {*joined})
    return {name: place % KEYS_MAX for place, name in enumerate((*founders, *joined))}


def labelled_provisions(
    state: StateReader, provision: Provision, members: frozenset[str] = frozenset()
) -> Iterator[tuple[Provision, frozenset[str]]]:
    """Yield each provision with tags, and the hospitals of the people whom it or its parents name."""
    members = _members_named(state, provision, members)
    if provision.tags:
        yield provision, members
    for inner in provision.provisions:
        yield from labelled_provisions(state, inner, members)


def hospitals_denied_by_label(state: StateReader, rules: Iterable[Provision]) -> set[str]:
    """Return the hospitals from which these rules hide a topic by name. A rule against everybody names none."""
    found = (each for rule in rules for each in labelled_provisions(state, rule))
    named = {member for provision, members in found if provision.effect == "deny" for member in members}
    return named | {latest_successor_or_self(member, state) for member in named}


def all_rules_use_label_key(state: StateReader, rules: Iterable[Provision], key_marker: bytes) -> bool:
    """Tell whether all these rules name their labels under the key with this mark."""
    return all(
        covers(provision.tags, key_marker) for rule in rules for provision, _ in labelled_provisions(state, rule)
    )


def _members_named(state: StateReader, provision: Provision, above: frozenset[str]) -> frozenset[str]:
    if applies_to_every_actor(provision):
        return above
    teams = (entry.practitioners for team in provision.care_teams if (entry := CARE_TEAMS.get(state, team)))
    people = (PEOPLE.get(state, did) for dids in (provision.practitioners, *teams) for did in dids)
    studies = (STUDIES.get(state, study) for study in provision.studies)
    roles = (role.partition("/")[0] for role in provision.roles)
    return frozenset((*provision.members, *roles, *(each.member for each in (*people, *studies) if each)))


class LabelPlaceholderResolver:
    """Replaces the placeholders in a patient's draft with tags."""

    def __init__(self, state: StateReader, patient: bytes, key: bytes, rules: Sequence[Provision]) -> None:
        """Use the patient's label key. ``rules`` are their consents and exclusions with labels that have not ended."""
        self._state = state
        self._key = key
        self._tags = label_tags(key)
        self._labels = {tag: label for label, tag in self._tags.items()} | PLACEHOLDERS
        self._maker = possible_label_key_holders(state, patient)[0]
        self._key_indexes = member_label_key_indexes(state)
        found = (each for rule in rules for each in labelled_provisions(state, rule))
        self._denials = [(provision, members) for provision, members in found if provision.effect == "deny"]
        # If not all keys fit, prefer hospitals that have records, then present members, then those that join next.
        members = (*CUSTODIANS.get(state, patient), *MEMBER_NAMES.get(state))
        later = (place % KEYS_MAX for place in islice(count(len(self._key_indexes)), KEYS_MAX))
        self._order = tuple(dict.fromkeys((*self._key_indexes_of(members), *later)))

    def write(self, draft: Provision, *, is_exclusion: bool) -> Provision:
        """Return the consent or exclusion that the patient signs."""
        labelled = sum(1 for _ in labelled_provisions(self._state, draft))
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
                tells = (TELLS_TOPIC,) if is_exclusion and len(tags) + PADDED_TAGS < room else ()
                tags += self._for_denial(labels, members, room - len(tells), may_widen=is_exclusion or not inner)
                tags += tells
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
        blind = set(self._key_indexes_of((*members, *earlier)))
        # This mark spares the records that have only an ordinary level of confidentiality, such as ``N``.
        spares = (SPARES_ORDINARY,) if NOT_STRICT.isdisjoint(labels) and len(labels) < room - 1 else ()
        room -= len(spares)
        # Attack: an excluded hospital counts the tags, and only behavioural health has eleven.
        # So round their number up to a multiple of ``PADDED_TAGS``.
        padded = min(room - 1, -(-len(labels) // PADDED_TAGS) * PADDED_TAGS)
        fillers = tuple(
            label_tag(self._key, f"{'+'.join(labels)}/rule/{place}") for place in range(len(labels), padded)
        )
        # A holder of a copy may be unable to read a general label, and so to suspect the topic behind it.
        suspects = (each for each in GENERAL_LABELS if {*labels} & {*labels_within(each)})
        general = [each for each in suspects if may_widen and each not in labels]
        fillers = (*(label_tag(self._key, deny_only_label_code(each)) for each in general), *fillers)[: len(fillers)]
        # From version 1 on, a record also states the labels that include its own. So the widest labels are enough.
        widest: list[str] = []
        for label in labels:
            if not any(label in labels_meant(other, "deny") for other in widest):
                widest.append(label)
        # Each key gets one more tag, so that their number does not tell whether a general label includes the topic.
        more = deny_only_label_code(general[0]) if general else f"{'+'.join(labels)}/rule"
        key_indexes = [key_index for key_index in self._order if key_index not in blind]
        return (*fillers, *spares, *self._under(key_indexes, (*widest, more), room - padded))

    def _under(self, key_indexes: Sequence[int], labels: Sequence[str], room: int) -> tuple[bytes, ...]:
        """Return the provision's mark, and the tags of labels under as many of the numbered keys as fit."""
        if is_hospital_label_key(self._key):
            # The patient's hospital has left with the patient's key. The rule has the tags under this hospital's key.
            return (rule_mark(*read_mark(hospital_label_key_marker(self._key))),)
        fitting = tuple(dict.fromkeys(key_indexes))[: (room - 1) // len(labels)]
        keys = (derive_hospital_label_key(self._key, key_index) for key_index in fitting)
        return rule_mark(label_key_public_id(self._key), fitting), *(
            label_tag(key, label) for key in keys for label in labels
        )

    def _key_indexes_of(self, members: Iterable[str]) -> Iterator[int]:
        return (
            self._key_indexes[member] for member in members if member != self._maker and member in self._key_indexes
        )
