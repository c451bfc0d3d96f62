"""Finds practitioners of one member who may be the same person, for the privacy officer. All functions are pure."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Literal

from caretrace.protocol.people import FORMER_DIDS_MAX
from node.formats.fhir.patient_matching import name_tokens

# Why two DIDs may be one person: the operator has mapped one account to the other (``login_accounts``), their logins
# have the same ``fhirUser``, or they have the same name.
Reason = Literal["mapped", "fhir-user", "name"]


@dataclass(frozen=True, kw_only=True)
class StaffIdentity:
    """What is known of one DID.

    Attributes:
        linked: its former DIDs on the ledger.
        different: the DIDs that were declared to be other people.
        mapped_from: the DIDs that the operator has mapped to its account.
    """

    did: bytes
    name: str
    fhir_users: tuple[str, ...]
    is_revoked: bool
    linked: frozenset[bytes]
    different: frozenset[bytes]
    mapped_from: frozenset[bytes]


def comparable_name(name: str) -> tuple[str, ...]:
    """Return a name without titles, accents, case and order: "Dr. Eric Ex" is "EX, Eric"."""
    return tuple(sorted(name_tokens(name))) or tuple(name.casefold().split())


def find_possible_duplicates(staff: Sequence[StaffIdentity]) -> dict[tuple[bytes, bytes], list[Reason]]:
    """Return the undecided pairs, each as (newer, older), with their reasons. ``staff`` has the newest first.

    Linked DIDs count as one person, for whom the newest DID stands. So one decision settles all their pairs.
    """
    by_did = {each.did: each for each in staff}
    place = {each.did: number for number, each in enumerate(staff)}

    def person_of(did: bytes) -> list[StaffIdentity]:
        dids = {did, *(each for each in by_did[did].linked if each in by_did and did in by_did[each].linked)}
        return [by_did[each] for each in sorted(dids, key=place.__getitem__)]

    found = defaultdict[tuple[bytes, bytes], list[Reason]](list)
    for first, second, reason in _candidates(staff):
        if second not in by_did:  # Mapped from somebody who has moved away.
            continue
        newer, older = sorted((person_of(first), person_of(second)), key=lambda person: place[person[0].did])
        is_decided = newer[0] is older[0] or any(other.did in each.different for each in newer for other in older)
        has_left = all(each.is_revoked for each in (*newer, *older))
        pair = (newer[0].did, older[0].did)
        if not is_decided and not has_left and reason not in found[pair]:
            found[pair].append(reason)
    return dict(found)


def _candidates(staff: Sequence[StaffIdentity]) -> Iterator[tuple[bytes, bytes, Reason]]:
    by_fhir_user = defaultdict[str, list[bytes]](list)
    by_name = defaultdict[tuple[str, ...], list[bytes]](list)
    for each in staff:
        yield from ((each.did, other, "mapped") for other in sorted(each.mapped_from))
        for fhir_user in each.fhir_users:
            by_fhir_user[fhir_user].append(each.did)
        if name := comparable_name(each.name):
            by_name[name].append(each.did)
    for dids in by_fhir_user.values():
        # A value that more accounts have than one person can is a placeholder of the provider.
        if len(dids) <= FORMER_DIDS_MAX + 1:
            yield from ((first, second, "fhir-user") for first, second in _pairs(dids))
    for dids in by_name.values():
        yield from ((first, second, "name") for first, second in _pairs(dids))


def _pairs(dids: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Pair each DID with the next ones. The limit keeps the list from growing with the square of a common name."""
    for place, did in enumerate(dids):
        yield from ((did, other) for other in dids[place + 1 : place + 1 + FORMER_DIDS_MAX])
