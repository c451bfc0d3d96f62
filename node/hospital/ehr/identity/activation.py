"""Lets a patient add her chart at another hospital to her account, with a code that this hospital gives her.

Her own hospital vouches that it has checked her identity. The chart's hospital posts the code to the address that it
has, or hands it over after its own identity check. So a wrong match gives nobody a chart
(docs/rules/identity.md, Activation by letter).
"""

import hmac
import logging
import secrets
from datetime import UTC, datetime
from typing import Annotated, Literal, NamedTuple

import msgspec
from msgspec.structs import replace

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import Bytes32, DecodeError, Form, Uint, Value
from node.hospital.ehr.identity.activation_upkeep import ActivationWorker
from node.hospital.ehr.identity.discovery import discoverable_demographics, sponsor_of_chart
from node.hospital.ehr.identity.patient_index import MasterPatientIndex
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.threads import in_thread
from node.hospital.member.waves import WaveLock
from node.hospital.people.person import BY_MERGE
from node.hospital.records.release.chart_holds import ChartHolds
from node.hospital.records.release.guardian_limits import ADULT_AGE, age_on
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import BY_PATIENT, NO_NAMES, Merge, prefer_own
from node.hospital.vault.tables import Table
from node.ledger.contracts.entries import member_and_predecessors
from node.ledger.contracts.people import is_delegate, sponsor_and_custodians
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.signers import DELEGATES, load_signing_keys
from node.ledger.views.activations import is_activated_by

log = logging.getLogger("caretrace.custody")

SINCE_VERSION = 5
"""Before it, a hospital could not revoke the consents of an account that was matched wrongly."""
_DAY_MS = 86_400_000
CODE_LASTS_MS = 30 * _DAY_MS
NEXT_LETTER_MS = 7 * _DAY_MS
# Crockford's base 32. Nobody guesses 60 bits, so wrong codes need no counter.
_ALPHABET = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
_LOOKALIKES = str.maketrans("OIL", "011")
_CODE_LENGTH = 12
_TYPED_LENGTH_MAX = 32

# ``node/servers/api/own_charts.py`` turns all but the first two into refusals.
# * requested: a letter is ordered. activated: the account acts for the chart.
# * no_chart: her hospital knows no match there. not_checked: it has not checked her identity.
# * needs_desk: no letter comes, for a reason that is not told. not_offered: that hospital posts none, or the protocol
#   version is too low.
# * wrong_code: no valid letter has this code. unreachable: try again later.
Outcome = Literal[
    "requested", "activated", "no_chart", "not_checked", "not_offered", "needs_desk", "wrong_code", "unreachable"
]


class ActivationRequest(Value, frozen=True):
    """The patient with this ``account`` asks for a letter, or gives its ``code``."""

    account: Bytes32
    height: Uint
    code: Annotated[str, msgspec.Meta(max_length=_TYPED_LENGTH_MAX)] | None


class ActivationResponse(Value, frozen=True):
    """What has come of a request. The ledger shows it at ``height``."""

    outcome: Outcome
    height: Uint


ACTIVATION_SERVICE: PeerRpcMethod[ActivationRequest, ActivationResponse] = PeerRpcMethod(
    "identity.activate", Form(ActivationRequest, 256), Form(ActivationResponse, 64), 25.0
)


class StoredLetter(msgspec.Struct, frozen=True):
    """A code that gives a chart to one ``account``. ``time_ms`` is when it was requested, and then when posted."""

    account: bytes
    code: str
    time_ms: int
    is_posted: bool = False

    @property
    def printed_code(self) -> str:
        """The code in groups of four."""
        return "-".join(self.code[start : start + 4] for start in range(0, _CODE_LENGTH, 4))


class DeskRequest(NamedTuple):
    """The ``account`` that has asked for a chart. The ``code`` is empty until the desk has checked her identity."""

    account: bytes
    code: str = ""


_LETTERS = Table(
    "letter",
    BY_PATIENT,
    StoredLetter,
    content="the unused code of an activation letter",
    on_damage="rebuild",
    at_merger=Merge(prefer_own),
    at_forget=NO_NAMES,
    after_restore="backup",
)


def _normalise_code(typed: str) -> str:
    return "".join(filter(str.isalnum, typed)).upper().translate(_LOOKALIKES)[:_TYPED_LENGTH_MAX]


class ChartActivationService:
    """Forwards the requests of this hospital's patients, and answers those of other hospitals'."""

    def __init__(
        self,
        context: MemberContext,
        data_keys: DataKeyStore,
        index: MasterPatientIndex,
        holds: ChartHolds,
        *,
        posts_letters: bool,
    ) -> None:
        """``posts_letters`` is the setting ``activation_by_letter``."""
        self._context = context
        self._letters = _LETTERS.open(data_keys)
        self._index = index
        self._holds = holds
        self._posts_letters = posts_letters
        self._changing = WaveLock()
        self.worker = ActivationWorker(context, data_keys, index.relations, holds)

    async def forward(self, account: bytes, member: str, code: str | None) -> Outcome:
        """Ask a member for a letter to this hospital's patient, or give it the letter's code."""
        context = self._context
        person = await in_thread(self._index.person_of, account, reads_only=True)
        if member not in {sponsor_of_chart(context.state, each) for each in person.same}:
            return "no_chart"
        if member == context.member:
            return "needs_desk"
        checks = await in_thread(self._index.store.registrar.checks.of, account, reads_only=True)
        # The check of a guardian is stored with the chart too.
        if {each.key for each in checks}.isdisjoint(load_signing_keys(context.state, account)):
            return "not_checked"
        if await in_thread(self._index.store.is_held, account, reads_only=True) or await self._has_died(account):
            return "needs_desk"
        request = ActivationRequest(account, context.ledger.head.height, code and _normalise_code(code))
        try:
            response = await ACTIVATION_SERVICE.request(context.peers, member, request)
        except (PeerUnreachableError, DecodeError) as error:
            log.info("%s has not answered a patient's request for her chart: %s", member, error)
            return "unreachable"
        return response.outcome if await context.catch_up(response.height) else "unreachable"

    @ACTIVATION_SERVICE.handler
    async def on_request(self, peer: str, request: ActivationRequest) -> ActivationResponse:
        """Answer the hospital of the account. Each request can be repeated."""
        return ActivationResponse(await self._answer(peer, request), self._context.ledger.head.height)

    async def _answer(self, peer: str, request: ActivationRequest) -> Outcome:
        context = self._context
        account = request.account
        if version_in_force(context.state) < SINCE_VERSION:
            return "not_offered"
        if not await context.catch_up(request.height) or await self._index.store.registrar.lacks_tombstones():
            return "unreachable"
        if sponsor_of_chart(context.state, account) != peer:
            return "needs_desk"
        async with self._changing:
            matches = await in_thread(self._own_matches, account, reads_only=True)
            # Her further charts here are duplicates, whose records the desk moves.
            if any(is_activated_by(context.state, each, account) for each in matches):
                return "activated"
            charts = [each for each in matches if await self._may_hand_over(each, account)]
            if not charts:
                return self._refer_to_desk()
            if request.code is not None:
                return await self._redeem(charts, account, request.code)
            # Also without a letter: the desk then has a code to hand over.
            outcome = await in_thread(self._order_letter, charts[0], account)
            if not await self._can_post(charts[0]):
                return self._refer_to_desk()
            return outcome

    def _refer_to_desk(self) -> Outcome:
        """Return the outcome if no letter comes. It does not say why, which could reveal a protection."""
        return "needs_desk" if self._posts_letters else "not_offered"

    async def _can_post(self, chart: bytes) -> bool:
        if not self._posts_letters:
            return False
        entry = await in_thread(self._index.store.names.by_did, chart, reads_only=True)
        return entry is not None and bool(entry.person.address)

    async def _was_checked_at_desk(self, chart: bytes, letter: StoredLetter) -> bool:
        """Tell whether this hospital has checked, since her request, that the account's owner is this patient."""
        checks = await in_thread(self._index.store.registrar.checks.of, chart, reads_only=True)
        return any(check.key == letter.account and check.cause.time_ms >= letter.time_ms for check in checks)

    def _own_matches(self, account: bytes) -> list[bytes]:
        """Return this hospital's unclaimed charts that match an account by themselves. This blocks."""
        person = self._index.person_of(account)
        direct = {each.chart for each in self._index.relations.relations(account).graded if each.by != BY_MERGE}
        # ``merged``: it has an MRN here. ``auditable``: it is unclaimed, and the match rests on more than the other
        # hospital's word, or on an activation.
        return [each for each in person.merged if each in person.auditable and each in direct]

    async def _may_hand_over(self, chart: bytes, account: bytes) -> bool:
        """Others may act for a minor, a ward, a protected patient or a dead one, or open their post."""
        context = self._context
        state = context.state
        now_s = context.now_s()
        real = await discoverable_demographics(self._index.store, chart)
        if real is None or not real.birth_date or await self._has_died(chart):
            return False
        return (
            age_on(datetime.fromtimestamp(now_s, UTC).date(), real.birth_date, at_most=False) >= ADULT_AGE
            and not any(is_delegate(state, chart, each, now_s) for each in DELEGATES.get(state, chart))
            and sponsor_and_custodians(state, chart) <= {*member_and_predecessors(context.member, state)}
            and not await in_thread(lambda: any(map(self._holds.group_freezes, (chart, account))), reads_only=True)
        )

    async def _has_died(self, chart: bytes) -> bool:
        return await in_thread(self._index.store.deaths.stops_hand_over, chart, reads_only=True)

    def _order_letter(self, chart: bytes, account: bytes) -> Outcome:
        now_ms = self._context.wall_ms()
        last = self._letters.get(chart)
        if last and last.account == account and not last.is_posted:
            if self._has_expired(last):
                self._letters.put(chart, replace(last, time_ms=now_ms))
            return "requested"
        if last and now_ms < last.time_ms + NEXT_LETTER_MS:
            return "requested" if last.account == account else "needs_desk"
        code = "".join(secrets.choice(_ALPHABET) for _ in range(_CODE_LENGTH))
        self._letters.put(chart, StoredLetter(account, code, now_ms))
        return "requested"

    async def _redeem(self, charts: list[bytes], account: bytes, code: str) -> Outcome:
        for chart in charts:
            letter = await in_thread(self._letters.get, chart, reads_only=True)
            if letter is None or letter.account != account or self._has_expired(letter):
                continue
            if not (await self._can_post(chart) or await self._was_checked_at_desk(chart, letter)):
                continue
            if hmac.compare_digest(letter.code.encode(), code.encode()):
                if not await self.worker.activate(chart, account):
                    return "unreachable"
                await in_thread(self._letters.remove, chart)
                await self._index.request_record_moves(chart)
                log.warning("%s has activated the chart %s", encode_did(account), encode_did(chart))
                return "activated"
        return "wrong_code"

    def _has_expired(self, letter: StoredLetter) -> bool:
        return self._context.wall_ms() >= letter.time_ms + CODE_LASTS_MS

    async def letters_to_post(self) -> dict[bytes, StoredLetter]:
        """Return the letters that wait for the desk, by chart."""
        waiting = {}
        for chart, letter in await in_thread(lambda: [*self._letters.items()], reads_only=True):
            if letter.is_posted or not await self._can_post(chart):
                continue
            if await self._still_applies(chart, letter):
                waiting[chart] = letter
        return waiting

    async def request_at_desk(self, chart: bytes) -> DeskRequest | None:
        """Return the open request for a chart, for the clerk who has its patient at the desk."""
        letter = await in_thread(self._letters.get, chart, reads_only=True)
        if letter is None or self._has_expired(letter) or not await self._still_applies(chart, letter):
            return None
        if await self._was_checked_at_desk(chart, letter):
            return DeskRequest(letter.account, letter.printed_code)
        return DeskRequest(letter.account)

    async def _still_applies(self, chart: bytes, letter: StoredLetter) -> bool:
        matches = await in_thread(self._own_matches, letter.account, reads_only=True)
        return chart in matches and await self._may_hand_over(chart, letter.account)

    async def mark_posted(self, chart: bytes) -> None:
        """End the desk's task. The code's lifetime begins again."""
        async with self._changing:
            if letter := await in_thread(self._letters.get, chart):
                posted = replace(letter, is_posted=True, time_ms=self._context.wall_ms())
                await in_thread(self._letters.put, chart, posted)
