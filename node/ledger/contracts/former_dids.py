"""A practitioner's former DIDs, from protocol version 8 on (docs/spec/contracts/people.md).

A DID comes from a key. So one person has a second DID after a lost key, with a login beside a key, or with a new key
at another hospital. A consent names only one of them. The practitioner's hospital therefore lists the others. They are
called *former*, although some may still be in use: two such DIDs name each other.

* **Denials follow, and permits do not.** Otherwise a hospital could read by a consent for somebody else. Because a
  list only narrows what its owner may do, the hospital signs alone, and may name any hospital's practitioner.
* **A list counts as it was stated.** The lists of the DIDs in it add nothing. So a hospital can always remove a wrong
  entry, and no other hospital can put one in.

Example: Pia shares with South, and excludes Ben. Ben loses his key, and South enrols Ben-2 with the former DID Ben.
Ben-2 cannot read Pia's records. Paul's grant to Ben permits nothing to Ben-2, until Paul names him.
"""

from caretrace.protocol.declaring import Key, StateReader, Table
from node.ledger.contracts.entries import FOR_PRACTITIONER, ActiveConsent, StateEntry


class FormerDidsEntry(StateEntry, frozen=True):
    """A practitioner's other DIDs, and the height of the block that stated them."""

    former: tuple[bytes, ...]
    height: int


FORMER_DIDS = Table(
    Key("former-dids").by_id("practitioner"), FormerDidsEntry, "The other DIDs whose denials bind a practitioner"
)


def load_former_dids(state: StateReader, did: bytes) -> tuple[bytes, ...]:
    """Return the other DIDs of a person. Before protocol version 8 there are none."""
    entry = FORMER_DIDS.get(state, did)
    return () if entry is None else entry.former


def with_former_dids(state: StateReader, did: bytes) -> tuple[bytes, ...]:
    """Return a person's DID, and then their former ones."""
    return (did, *load_former_dids(state, did))


def consents_naming_person(state: StateReader, patient: bytes, did: bytes) -> tuple[ActiveConsent, ...]:
    """Return a patient's consents and exclusions whose root names a person, also by a former DID."""
    active_consents = FOR_PRACTITIONER.get(state, patient, did)
    for former in load_former_dids(state, did):
        active_consents += FOR_PRACTITIONER.get(state, patient, former)
    return active_consents
