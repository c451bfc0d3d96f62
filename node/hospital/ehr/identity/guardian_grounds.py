"""Decides whether a hospital that appoints a guardian alone has seen a legal ground for that.

A parent needs none until the child's 18th birthday. Whoever acts for an adult does, because a birth certificate or an
identity card says who somebody is, and not that they may read another person's chart. The grounds are the *evidence*
of an identity check:

| evidence | is a ground |
|---|---|
| ``court-order`` | always |
| ``other``: a like document, such as a power of attorney, or a law by which people come of age later | always |
| ``signed-form``: the patient has signed it, and the desk has checked her identity | if she was an adult then |

A patient without a birth date counts as an adult. Two hospitals attest only a court's guardian, and an activation is
the patient's own account, so neither is checked here.

A guardianship in force without a ground stays until the desk decides, because the patient may depend on it.
"""

from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from typing import NamedTuple

from caretrace.protocol.people import EndGuardianship
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import await_acceptance_or_refusal
from node.hospital.people.mpi_store import MpiStore
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.people.unclaimed import CHECK_LASTS_MS, IdentityCheck
from node.hospital.records.release.guardian_limits import ADULT_AGE, age_on
from node.ledger.contracts.entries import is_member_or_successor
from node.ledger.contracts.people import is_delegate
from node.ledger.contracts.signers import DELEGATIONS, GUARDIANS
from node.ledger.views.activations import is_activated_by

_DAY_S = 86_400
_CENTURY_S = 36_525 * _DAY_S
_LIFETIME_S = 120


class Guardianship(NamedTuple):
    """A patient, and the person who acts for her."""

    patient: bytes
    guardian: bytes


def lacks_ground(store: MpiStore, guardianship: Guardianship, *, signed_s: int, until_s: int) -> bool:
    """Tell whether a guardianship needs a ground to last until a time, and the desk has seen none. This blocks.

    A check counts from an hour before ``signed_s`` on. An older one was for an earlier appointment.
    """
    known = store.names.by_did(guardianship.patient)
    born = known.person.birth_date if known else ""
    # Two days allow for any time zone. The century keeps a distant end within the range of dates.
    if born and not _is_adult(born, min(until_s - 2 * _DAY_S, signed_s + _CENTURY_S)):
        return False
    since_ms = signed_s * 1000 - CHECK_LASTS_MS
    checks = store.registrar.checks.of(guardianship.patient)
    return not any(
        each.key == guardianship.guardian and each.cause.time_ms >= since_ms and _is_ground(each, born)
        for each in checks
    )


def _is_adult(born: str, time_s: int) -> bool:
    return age_on(datetime.fromtimestamp(time_s, UTC).date(), born, at_most=False) >= ADULT_AGE


def _is_ground(check: IdentityCheck, born: str) -> bool:
    if check.evidence == "signed-form":
        return bool(born) and _is_adult(born, check.cause.time_ms // 1000)
    return check.evidence in ("court-order", "other")


class UngroundedGuardianships:
    """Finds the adults' guardians whom this hospital has appointed without a ground, for the desk to decide."""

    def __init__(self, context: MemberContext, store: MpiStore) -> None:
        self._context = context
        self._store = store
        self._found: list[Guardianship] = []
        self._found_on_day = -1

    def find(self) -> list[Guardianship]:
        """Return them. This blocks.

        The hospital signs no such appointment, so new ones are rare: a birth date is corrected, or a predecessor's
        guardians are taken over. So all checks are read only once a day.
        """
        if (today := self._context.now_s() // _DAY_S) != self._found_on_day:
            checked = (Guardianship(patient, each.key) for patient, each in self._store.registrar.checks.all())
            self._found = [*self._ungrounded(dict.fromkeys(checked))]
            self._found_on_day = today
        return [*self._ungrounded(self._found)]

    def confirm(self, guardianship: Guardianship, by: str) -> None:
        """Store that the person ``by`` has now seen a ground. This blocks."""
        cause = ChangeAttribution(self._context.wall_ms(), by, "")
        self._store.registrar.checks.add(guardianship.patient, IdentityCheck(guardianship.guardian, "other", cause))

    async def end(self, guardianship: Guardianship) -> tuple[str, str] | None:
        """End a guardianship. Return None, or the code and the message of the ledger's refusal."""
        context = self._context
        sent = await context.send(EndGuardianship(*guardianship), context.now_s() + _LIFETIME_S)
        if isinstance(sent, bytes):
            return await await_acceptance_or_refusal(context.ledger, context.commits, sent)
        return sent.code, sent.detail

    def _ungrounded(self, guardianships: Iterable[Guardianship]) -> Iterator[Guardianship]:
        state = self._context.state
        now_s = self._context.now_s()
        for each in guardianships:
            attesting = GUARDIANS.get(state, *each)
            is_alone = len({*attesting}) == 1 and is_member_or_successor(self._context.member, attesting[0], state)
            if not is_alone or not is_delegate(state, *each, now_s) or is_activated_by(state, *each):
                continue
            appointment = DELEGATIONS.get(state, *each)
            assert appointment is not None, "a guardian has a delegation"
            # An appointment may reach the ledger up to a day after it was signed.
            if lacks_ground(self._store, each, signed_s=appointment.time_ms // 1000 - _DAY_S, until_s=now_s):
                yield each
