"""Staff roles (``gateway.offices``): registration desk and privacy officer. The member signs for them.

These people need no key on the ledger. Their pages send a transaction to ``POST /v1/sponsor``, and the node adds the
hospital's own signature. So a stolen login could act as the hospital, and each signature has these guards:

* The token is of the pages for staff, and the login is recent.
* ``SIGNED_FOR`` lists the transaction's method for that role.
* The role has a limit for 24 hours, of which one person may use about three quarters.
* The journal has who asked before the signature leaves the node, because the ledger shows only the hospital.
"""

import hmac
import logging
from collections.abc import Awaitable, Callable, Mapping

import msgspec
import trio

from caretrace.keys.did import encode_did
from caretrace.protocol.codec import DecodeError
from caretrace.protocol.codes import EMERGENCY_ROLES
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.emergency import ReviewCase, Vouch
from caretrace.protocol.people import AppointGuardian
from caretrace.protocol.transaction import Transaction, decode_transaction, encode_envelope
from node.hospital.access_log.login_journal import StaffSigningEntry, staff_signing_entries_since
from node.hospital.member.threads import in_thread
from node.hospital.services import NodeServices
from node.hospital.sso.schemas import (
    FailureKind,
    SsoRequestError,
    StaffLogin,
)
from node.hospital.sso.tokens import (
    FRESH_LOGIN_S,
    ScopeError,
    VerifiedUserLogin,
    require_recent_login,
)
from node.hospital.sso.users import (
    DAY_S,
    LoginJournal,
    UserEnrolmentService,
    explain_missing_role,
    staff_key_file_name,
)
from node.ledger.contracts.emergency import CASES
from node.ledger.contracts.protocol import version_in_force
from node.metrics import Metrics
from node.settings.config import GatewaySettings

log = logging.getLogger("caretrace.logins")

CLINICAL_ROLES = EMERGENCY_ROLES | {"dentist", "pharmacist", "psychologist"}
"""People in these roles get the pages for clinicians even if they have a staff role."""
SIGNED_FOR: Mapping[str, tuple[str, ...]] = {
    "desk": (
        "identity.register_patient",
        "identity.start_recovery",
        "identity.confirm_recovery",
        "identity.finish_recovery",
        "identity.choose_member",
        "identity.appoint_guardian",
    ),
    "officer": ("access.review",),
}
_SIGNATURE_BYTES = 64


class StaffRoleAuthoriser:
    """Checks the requests that staff send to the operator's routes."""

    def __init__(
        self,
        services: NodeServices,
        settings: GatewaySettings,
        people: UserEnrolmentService,
        journal: LoginJournal,
        metrics: Metrics,
    ) -> None:
        """Count the signatures of the last day in the journal, so that a restart does not reset the limit."""
        self._services = services
        self._settings = settings
        self._people = people
        self._journal = journal
        self._metrics = metrics
        secrets = services.custodian.encryption_secrets
        self._signed = staff_signing_entries_since(services.logins_folder, self._now_s() - DAY_S, secrets)
        self._signing = trio.Lock()

    def roles_of(self, login: VerifiedUserLogin) -> tuple[str, ...]:
        """Return a person's staff roles.

        Attack: an app that a clerk has logged in to uses its token to register patients. Only the pages' tokens count.
        """
        if not self.is_staff_pages_token(login):
            return ()
        return tuple(sorted({staff_role for role, staff_role in self._settings.offices.items() if role in login.roles}))

    async def describe(self, login: VerifiedUserLogin) -> StaffLogin:
        """Return what the pages need to know about a person. Enrol those who will read records.

        Raises:
            ScopeError: the token is not for the pages, or the person has neither a ledger role nor a staff role.
            SsoRequestError: they cannot be enrolled, or were revoked.
        """
        if not self.is_staff_pages_token(login):
            detail = f"the token is for the client {login.client!r}, which is not gateway.client_id in config.toml"
            raise ScopeError("token.client", detail)
        staff_roles = self.roles_of(login)
        if not (staff_roles or login.role):
            raise ScopeError("token.role", f"{explain_missing_role(login)}, and neither has [gateway.offices]")
        reads = login.role in CLINICAL_ROLES or not staff_roles
        person = staff_key_file_name(login.issuer, login.subject)
        custodian = self._services.custodian
        has_vouches = version_in_force(self._services.ledger.state) >= DECLARED[Vouch].since
        return StaffLogin(
            person=person,
            name=login.name or login.subject,
            member=custodian.member,
            did=encode_did((await self._people.identify_with_keys(login, awaits_link=False)).did) if reads else None,
            role=login.role or None,
            offices=staff_roles,
            may_open_emergency=login.role in EMERGENCY_ROLES,
            may_vouch=has_vouches and login.role in EMERGENCY_ROLES,
            logged_in_s=login.logged_in_s,
            draft_key=hmac.digest(
                custodian.encryption_secrets[0], f"CARETRACE/draft/1 {person}".encode(), "sha256"
            ).hex(),
        )

    async def authorise_signature(
        self, login: VerifiedUserLogin, staff_role: str, request: bytes, sign: Callable[[], Awaitable[bool]]
    ) -> None:
        """Authorise the transaction in a ``/v1/sponsor`` request, run ``sign``, and on success record who asked.

        The signature must not leave the node before this has returned.

        Raises:
            ScopeError: the staff role may not have this transaction signed now.
            SsoRequestError: the request is malformed, the role has reached its limit, or the journal cannot be written.
        """
        transaction = _parse_transaction(request)
        if isinstance(transaction.arguments, ReviewCase):
            case = CASES.get(self._services.ledger.state, transaction.arguments.case)
            if case and (did := await self._people.find(login)) and did in (case.practitioner, case.second):
                raise ScopeError(
                    "review.own", "you have opened this emergency, or agreed to it: a colleague must review it"
                )
        async with self._signing:
            self._require_permitted(login, staff_role, transaction)
            if await sign():
                await self._record_signature(login, staff_role, transaction)

    def _require_permitted(self, login: VerifiedUserLogin, staff_role: str, transaction: Transaction) -> None:
        # The desk appoints only the parent of a child without a key. A court's guardian needs two hospitals' operators.
        is_of_court = isinstance(transaction.arguments, AppointGuardian) and len(transaction.body.signers) > 1
        if transaction.method.name not in SIGNED_FOR.get(staff_role, ()) or is_of_court:
            raise ScopeError(
                "office.not_permitted", f"the hospital does not sign {transaction.method.name} for the {staff_role}"
            )
        age_max_s = 60 * self._settings.desk_minutes if staff_role == "desk" else FRESH_LOGIN_S
        require_recent_login(login, self._now_s(), "a signature in the hospital's name", age_max_s)
        self._signed = [each for each in self._signed if each.time_s > self._now_s() - DAY_S]
        # A transaction that is signed twice counts once.
        others = {each.transaction: each.sub for each in self._signed if each.office == staff_role}
        others.pop(transaction.id.hex(), None)
        most = self._settings.signatures_per_day
        own = list(others.values()).count(login.subject)
        # Attack: somebody who controls the provider invents clerks. So the limit is for the whole staff role.
        if len(others) >= most:
            code = "office.limit_reached"
            detail = f"the hospital has signed {most} transactions for the {staff_role}"
        # Attack: one clerk uses up the limit, and nobody can register patients for a day.
        elif own >= most - most // 4:
            code = "office.share_used"
            detail = f"the hospital has signed {own} transactions for you"
        else:
            return
        self._metrics.office_signatures_refused.inc()
        log.warning("refused a signature for %r at the %s: %s", login.subject, staff_role, code)
        hint = "ask the node's operator to raise gateway.signatures_per_day, or to sign with caretrace web"
        raise SsoRequestError(FailureKind.NOT_PERMITTED, code, f"{detail} within 24 hours", hint=hint)

    async def _record_signature(self, login: VerifiedUserLogin, staff_role: str, transaction: Transaction) -> None:
        now_s = self._now_s()
        signature = StaffSigningEntry(
            time_s=now_s,
            office=staff_role,
            sub=login.subject,
            name=login.name,
            login=(await in_thread(self._journal.record_login, login, now_s)).hex(),
            method=transaction.method.name,
            transaction=transaction.id.hex(),
        )
        await in_thread(self._journal.record_signature, signature)
        self._signed.append(signature)

    def is_staff_pages_token(self, login: VerifiedUserLogin) -> bool:
        """Tell whether a token is one of the pages for staff."""
        return bool(self._settings.client_id) and login.client == self._settings.client_id

    def _now_s(self) -> int:
        return self._services.wall_ms() // 1000


def _parse_transaction(request: bytes) -> Transaction:
    """Read the transaction in the body of ``POST /v1/sponsor``, with an empty signature in the member's place."""
    try:
        body, signatures = msgspec.msgpack.decode(request, type=tuple[bytes, list[bytes]])
        return decode_transaction(encode_envelope(body, (*signatures, bytes(_SIGNATURE_BYTES))))
    except (msgspec.DecodeError, DecodeError, RecursionError) as error:
        raise SsoRequestError(
            FailureKind.INVALID, "bytes.malformed", f"the request has no valid transaction to sign: {error}"
        ) from None
