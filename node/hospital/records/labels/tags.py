"""Computes and reads the keyed tags that stand for sensitivity labels on the ledger. It does no I/O.

``service`` explains the keys. A hospital's key is derived from the patient's, and a record that was labelled with it
also has its *mark*: a tag with the public id of the patient's key (the *family*) and the hospital's index.
``HIDDEN_MARK`` says that a record has inherited a label which its custodian cannot read.

A *group* is the tags by which a rule may name one label of a record. ``NOT_STRICT`` are the ordinary levels of
confidentiality, such as ``N``. Tags stay on the ledger, so never change how one is computed.
"""

import hmac
from collections.abc import Collection, Container, Iterable
from typing import NamedTuple

from caretrace.protocol.codes import (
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
from node.formats.analysis.identity_keys import NOT_STRICT

LABEL_KEY_BYTES = 32
TAG_BYTES = 16
TAGS_PER_LABEL = 6
Group = tuple[bytes, ...]


class DecodedLabel(NamedTuple):
    """A label of a record, and the key with which its tag was made."""

    code: str
    key: bytes


def label_tags(key: bytes) -> dict[str, bytes]:
    """Return the tags of all labels for a key, by label code."""
    return {code: label_tag(key, code) for code in SENSITIVITIES}


def label_tag(key: bytes, sensitivity: str) -> bytes:
    """Return the tag of a label for a key."""
    return hmac.digest(key, b"CARETRACE/label/1" + sensitivity.encode(), "sha256")[:TAG_BYTES]


def derive_hospital_label_key(key: bytes, key_index: int) -> bytes:
    """Derive a hospital's own key from the patient's key. It ends with its mark."""
    secret = hmac.digest(key, b"CARETRACE/hospital-label-key/1" + bytes([key_index]), "sha256")
    return secret + record_mark(label_key_public_id(key), key_index)


def is_hospital_label_key(key: bytes) -> bool:
    """Tell a hospital's own key from the patient's key."""
    return len(key) == LABEL_KEY_BYTES + TAG_BYTES


def hospital_label_key_marker(key: bytes) -> bytes:
    """Return the mark of a hospital's own key."""
    return key[LABEL_KEY_BYTES:]


def label_key_public_id(key: bytes) -> bytes:
    """Return the public name of a patient's key, which the keys that are derived from it share."""
    if is_hospital_label_key(key):
        return read_mark(hospital_label_key_marker(key))[0]
    return hmac.digest(key, b"CARETRACE/label-family/1", "sha256")[:FAMILY_BYTES]


def decode_label_tags(tags: Collection[bytes], key: bytes | None) -> dict[bytes, DecodedLabel]:
    """Return the labels of those tags of a record that were made with ``key``, or with a key derived from it."""
    if key is None:
        return {}
    keys = [key]
    if not is_hospital_label_key(key):
        marks = [numbers for family, numbers in map(read_mark, marks_in(tags)) if family == label_key_public_id(key)]
        keys += [derive_hospital_label_key(key, number) for numbers in marks for number in numbers]
    return {tag: DecodedLabel(code, each) for each in keys for code, tag in label_tags(each).items() if tag in tags}


def unreadable_tags(tags: Collection[bytes], key: bytes | None) -> set[bytes]:
    """Return the tags of a record that stand for labels which ``key`` does not reveal."""
    return {*tags} - decode_label_tags(tags, key).keys() - ({*marks_in(tags)} - {HIDDEN_MARK})


def key_markers_denial_must_cover(tags: Collection[bytes], key: bytes | None) -> tuple[bytes, ...]:
    """Return the marks that a denial must cover, or else it applies to the record whatever the labels are.

    Many hospitals label every document ``N``. A denial of a topic must not exclude all of these.
    """
    marks = marks_in(tags)
    if not marks or unreadable_tags(tags, key):
        return marks
    return (ORDINARY_MARK,) if all(each.code in NOT_STRICT for each in decode_label_tags(tags, key).values()) else marks


def has_unreadable_labels(tags: Collection[bytes], key: bytes | None) -> bool:
    """Tell whether a record has a label that this member cannot read, because hospitals have different keys."""
    return _has_several_keys(tags, key) and bool(unreadable_tags(tags, key))


def _has_several_keys(tags: Collection[bytes], key: bytes | None) -> bool:
    return bool(marks_in(tags)) or (key is not None and is_hospital_label_key(key))


def without_labels(tags: Collection[bytes], key: bytes | None, codes: Container[str]) -> set[bytes]:
    """Return a record's tags without those of some labels. Marks go with the last label."""
    left = {*tags} - {tag for tag, label in decode_label_tags(tags, key).items() if label.code in codes}
    return left if left - {*marks_in(left)} else left & {HIDDEN_MARK}


def consent_tags_by_sensitivity(
    tags: Collection[bytes], key: bytes | None, stated: Iterable[Group] = ()
) -> tuple[Group, ...]:
    """Return, for each sensitivity of a record, the tags with which a rule may name it.

    Each group also has the tags of the record's confidentiality. So a consent for psychiatry permits a restricted
    psychiatric record, but not one that is also labelled HIV. A label under another hospital's key keeps the groups
    that this hospital has ``stated``. Tags under a key that was lost are in every group.
    """
    known = decode_label_tags(tags, key).values()
    unread = unreadable_tags(tags, key)
    shared = unread
    foreign = list[Group]()
    if _has_several_keys(tags, key):
        shared = set()
        foreign = [group for group in stated if not unread.isdisjoint(group)]
        foreign += [(tag,) for tag in sorted(unread.difference(*foreign))]
    if levels := [label for label in known if label.code in CONFIDENTIALITY]:
        highest = max(levels, key=lambda label: CONFIDENTIALITY.index(label.code))
        shared |= _tags_naming(highest.key, highest.code)
    groups = [_tags_naming(label.key, label.code) | shared for label in known if label.code not in CONFIDENTIALITY]
    return (*sorted(tuple(sorted(group)) for group in groups or [shared] if group), *foreign)


def possible_narrower_label_tags(tags: Collection[bytes], key: bytes | None) -> tuple[bytes, ...]:
    """Return the tags of the narrower labels that a record with these tags may deserve."""
    known = decode_label_tags(tags, key).values()
    return tuple({label_tag(label.key, code) for label in known for code in labels_within(label.code)})


def deny_only_label_code(code: str) -> str:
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
    if is_hospital_label_key(key):
        names += [deny_only_label_code(label) for label in labels_within(code) if label in GENERAL_LABELS]
    fillers = (f"{code}/{number}" for number in range(len(names), TAGS_PER_LABEL))
    return {label_tag(key, name) for name in (*names, *fillers)}


def tags_showing_label_key_use(key: bytes | None) -> set[bytes]:
    """Return the tags that show that a key is in use. The patient's key is also in use while a derived one is."""
    if key is None:
        return set()
    family = label_key_public_id(key)
    numbers = () if is_hospital_label_key(key) else range(KEYS_MAX)
    return {*label_tags(key).values(), *(record_mark(family, number) for number in numbers)}
