"""Links the DIDs of one practitioner on the ledger, and remembers which practitioners are different people.

The ledger has a list of former DIDs for each DID, and takes each list as it is stated
(``node.ledger.contracts.former_dids``). This module keeps the lists of one member complete. The operator, the privacy
officer and logins all link through it.

* **Each DID of a person names all the others**, also a revoked one, because it may be reinstated.
* **Only this member's lists change.** A DID at another hospital is named, but gets its own list only from there.
* **Another hospital's list never draws in this member's staff.** Otherwise its mistake would block a colleague.
  Its other DIDs are taken over if there is room for them all.
* **A separation is remembered**, so that no login links the two again, and the officer is not asked twice.

Example: Ben-2 is linked to Ben. Linking Ben-3 to either of them gives each of the three a list with the other two.
Separating Ben-3 empties its list, and removes it from theirs.
"""

import sys
from collections.abc import Callable, Collection, Iterable
from threading import Lock

from caretrace.protocol.declaring import StateReader
from caretrace.protocol.people import FORMER_DIDS_MAX, FORMER_DIDS_SINCE, SetFormerDids
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import await_acceptance_or_refusal
from node.hospital.member.threads import in_thread
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import Keep, Key, Merge, union
from node.hospital.vault.tables import Table
from node.ledger.contracts.entries import PEOPLE, Practitioner, is_member_or_successor
from node.ledger.contracts.former_dids import load_former_dids, with_former_dids
from node.ledger.contracts.protocol import version_in_force
from node.ledger.views.people import enrolled_practitioners

LIFETIME_S = 60
PATIENCE_S = 8.0
ROUNDS_MAX = 3
"""Two changes of one person at once overwrite each other's lists. So each one checks its result, and tries again."""

BY_PRACTITIONER = Key[bytes]("a practitioner's DID")
ABOUT_STAFF = Keep("it is about staff")
_DIFFERENT = Table(
    "otherstaff",
    BY_PRACTITIONER,
    list[bytes],
    content="the practitioners who were declared to be other people than this one",
    on_damage="rebuild",
    at_merger=Merge(union),
    at_forget=ABOUT_STAFF,
    after_restore="backup",
)


class StaffLinkError(Exception):
    """DIDs cannot be linked or separated; ``code`` is stable."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(detail)
        self.code = code


# --- Which lists must change ------------------------------------------------------------------------------------------


def plan_link(state: StateReader, member: str, dids: Collection[bytes]) -> list[SetFormerDids]:
    """Return the transactions after which these DIDs, and all that are linked to them, are one person.

    Raises:
        StaffLinkError: the person would have too many DIDs.
    """
    foreign = [did for did in dids if not _is_own(state, member, did)]
    naming = _own_dids_naming(state, member, foreign) if foreign else []
    person = _reached_by_own_lists(state, member, [*dids, *naming])
    if len(person) > FORMER_DIDS_MAX + 1:
        raise StaffLinkError("staff.too_many_dids", f"a practitioner can have at most {FORMER_DIDS_MAX} other DIDs")
    stated_elsewhere = (each for did in foreign for each in load_former_dids(state, did))
    with_elsewhere = person | {each for each in stated_elsewhere if not _is_own(state, member, each)}
    # Attack: the other hospital fills its list, so that this one cannot link at all.
    if len(with_elsewhere) <= FORMER_DIDS_MAX + 1:
        person = with_elsewhere
    return _changes(state, member, {did: person - {did} for did in person})


def _reached_by_own_lists(state: StateReader, member: str, dids: Collection[bytes]) -> set[bytes]:
    """Follow this member's lists to their ends. They differ after a change that was interrupted, or after a move."""
    reached = {*dids}
    unread = [*reached]
    while unread:
        did = unread.pop()
        if _is_own(state, member, did):
            further = {*load_former_dids(state, did)} - reached
            reached |= further
            unread += further
    return reached


def plan_separation(
    state: StateReader, member: str, dids: Collection[bytes], others: Collection[bytes]
) -> list[SetFormerDids]:
    """Return the transactions after which none of ``dids`` is linked to one of the ``others``."""
    lists = {did: {*load_former_dids(state, did)}.difference(others) for did in dids}
    lists |= {did: {*load_former_dids(state, did)}.difference(dids) for did in others}
    return _changes(state, member, lists)


def _linked_to(state: StateReader, member: str, dids: Collection[bytes]) -> set[bytes]:
    named = {each for did in dids for each in load_former_dids(state, did)}
    return named.union(_own_dids_naming(state, member, dids)).difference(dids)


def _changes(state: StateReader, member: str, lists: dict[bytes, set[bytes]]) -> list[SetFormerDids]:
    return [
        SetFormerDids(did, tuple(sorted(former)))
        for did, former in sorted(lists.items())
        if _is_own(state, member, did) and former != {*load_former_dids(state, did)}
    ]


def _is_own(state: StateReader, member: str, did: bytes) -> bool:
    person = PEOPLE.get(state, did)
    return isinstance(person, Practitioner) and is_member_or_successor(member, person.member, state)


def _own_dids_naming(state: StateReader, member: str, dids: Collection[bytes]) -> list[bytes]:
    staff = enrolled_practitioners(state, member, sys.maxsize)
    return [did for did, _ in staff if any(each in dids for each in load_former_dids(state, did))]


# --- Changing them ----------------------------------------------------------------------------------------------------


class StaffLinkService:
    """Links and separates the DIDs of this member's practitioners. Each method can be repeated after a failure."""

    def __init__(self, context: MemberContext, data_keys: DataKeyStore) -> None:
        self._context = context
        self._different = _DIFFERENT.open(data_keys)
        self._marking = Lock()

    @property
    def can_link(self) -> bool:
        """Whether the network's protocol version has former DIDs."""
        return version_in_force(self._context.state) >= FORMER_DIDS_SINCE

    def different_from(self, did: bytes) -> set[bytes]:
        """Return the DIDs that were declared to be other people. This blocks on the disk."""
        return {*(self._different.get(did) or ())}

    async def link(self, dids: Collection[bytes]) -> None:
        """Make these DIDs one person, and wait until the ledger has that.

        Raises:
            StaffLinkError: they cannot be linked, or the ledger has not accepted it in time.
        """
        self._check(dids)
        await self._carry_out(lambda: self.plan(dids))
        await in_thread(self._unmark_different, dids)

    def plan(self, dids: Collection[bytes]) -> list[SetFormerDids]:
        """Return the transactions that ``link`` would send.

        Raises:
            StaffLinkError: the protocol version is too old, or the person would have too many DIDs.
        """
        if not self.can_link:
            detail = f"linking a practitioner's DIDs needs protocol version {FORMER_DIDS_SINCE}"
            raise StaffLinkError("staff.protocol_too_old", detail)
        return plan_link(self._context.state, self._context.member, dids)

    async def separate(self, dids: Collection[bytes], others: Collection[bytes]) -> None:
        """Say that ``dids`` are somebody else's than ``others``, by default than all DIDs that are linked to them.

        Raises:
            StaffLinkError: as for ``link``.
        """
        member = self._context.member
        others = others or await in_thread(_linked_to, self._context.state, member, dids, reads_only=True)
        self._check([*dids, *others])
        # This comes first. Otherwise a login in between would link them again.
        await in_thread(self._mark_different, dids, others)
        await self._carry_out(lambda: plan_separation(self._context.state, member, dids, others))

    def _check(self, dids: Collection[bytes]) -> None:
        state = self._context.state
        if not all(isinstance(PEOPLE.get(state, did), Practitioner) for did in dids):
            raise StaffLinkError("identity.not_practitioner", "only the DIDs of practitioners can be linked")
        if not any(_is_own(state, self._context.member, did) for did in dids):
            raise StaffLinkError("identity.other_member", f"{self._context.member} has enrolled none of them")

    def _mark_different(self, dids: Collection[bytes], others: Collection[bytes]) -> None:
        with self._marking, self._different.transaction():
            for some, rest in ((dids, others), (others, dids)):
                for did in some:
                    self._different.put(did, sorted(self.different_from(did).union(rest)))

    def _unmark_different(self, dids: Collection[bytes]) -> None:
        person = {each for did in dids for each in with_former_dids(self._context.state, did)}
        with self._marking, self._different.transaction():
            for did in person:
                if (different := self.different_from(did)) & person:
                    self._different.put(did, sorted(different - person))

    async def _carry_out(self, plan: Callable[[], list[SetFormerDids]]) -> None:
        for _ in range(ROUNDS_MAX):
            if not (changes := await in_thread(plan, reads_only=True)):
                return
            await self.wait(await self.send(changes))
        raise StaffLinkError("staff.changed_meanwhile", "somebody else is changing the links of this practitioner")

    async def send(self, changes: Iterable[SetFormerDids]) -> list[bytes]:
        """Submit transactions, and return their ids.

        Raises:
            StaffLinkError: this node does not accept one.
        """
        sent = []
        for change in changes:
            result = await self._context.send(change, self._context.now_s() + LIFETIME_S)
            if not isinstance(result, bytes):
                raise StaffLinkError(result.code, result.detail)
            sent.append(result)
        return sent

    async def wait(self, sent: Iterable[bytes]) -> None:
        """Wait for the outcomes of transactions.

        Raises:
            StaffLinkError: the ledger has refused one, or has not committed it in time.
        """
        for tx_id in sent:
            refusal = await await_acceptance_or_refusal(self._context.ledger, self._context.commits, tx_id, PATIENCE_S)
            if refusal:
                raise StaffLinkError(*refusal)
