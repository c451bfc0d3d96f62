"""Registers patients who have no key, and stores their objections and the checks of their identity.

Their chart is *unclaimed* until they come to the registration desk with a key (docs/rules/identity.md). A DID is a
public key, so the node makes a key for the registration, the *seed*. It can sign nothing else. It signs together with
the service key, and is removed after the commit. The chart's encryption key is the member's.

A patient must not get a second chart by accident:

* The seed is stored under the MRN before the transaction is sent. So a parallel request, or one after a crash,
  registers the same DID.
* The seed is derived from the MRN, the birth date and the first given name, by HMAC under a secret of the store. So a
  restored node computes it again, and finds a chart that is newer than its backup.
* If the derived chart has another MRN by now, or was claimed, the seed is random instead. The restored node may have
  lost that this claim was wrong.

An *objection* is a patient's opt-out of an unclaimed chart. It is stored by MRN, because she may have no chart. Other
members keep *tombstones* of objections, protections and moved MRNs, which a restored node fetches back. An *identity
check* says who has seen the person behind a key. It is the only guard against an impostor, and lasts an hour.

Example: Ann is admitted on Tuesday, and gets a chart. The node is restored to Monday's backup. Her next admission
derives the same seed, finds that DID on the ledger, and links her MRN to it again without a new transaction.
"""

import hmac
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from hashlib import sha256
from itertools import product
from threading import Lock
from typing import NamedTuple

import msgspec
import trio
from nacl.utils import random

from caretrace.keys.did import encode_did
from caretrace.protocol.declaring import StateReader
from caretrace.protocol.people import (
    AppointGuardian,
    ConfirmRecovery,
    FinishRecovery,
    IdentityEvidence,
    RegisterPatient,
    StartRecovery,
)
from caretrace.protocol.signatures import public_key_of
from caretrace.protocol.transaction import Transaction, encode_body, encode_envelope, sign_body, transaction_id
from caretrace.protocol.treatment import BY_TREATMENT
from node.formats.fhir.mrn import DESK_SYSTEM, Mrn, is_resource_id, normalise_mrn
from node.formats.fhir.patient_matching import Demographics, name_tokens, traits_of
from node.hospital.member.context import MemberContext
from node.hospital.member.custodian import (
    COMMIT_TIMEOUT_S,
    NONCE_BYTES,
    ReleaseRefusedError,
    await_acceptance_or_refusal,
)
from node.hospital.member.hooks import RequiredHook
from node.hospital.member.threads import in_thread
from node.hospital.member.waves import WaveLock
from node.hospital.people.demographics_store import DemographicsStore
from node.hospital.people.identity_rules import compare
from node.hospital.people.linked_charts import ChartRelationStore
from node.hospital.people.lost_mrns import ChartsMissingMrnStore
from node.hospital.people.mrn_index import ChangeAttribution, MrnIndex
from node.hospital.people.name_requests import MatchedPatient
from node.hospital.people.protections import PROTECTED, PatientProtections
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import VaultUnreachableError
from node.hospital.vault.table_rules import (
    BY_MRN,
    BY_PATIENT,
    NO_NAMES,
    ONLY,
    SINGLE,
    Drop,
    Import,
    Keep,
    Key,
    Merge,
    Merger,
    Stage,
    prefer_own,
    union,
)
from node.hospital.vault.tables import Table, ValueFamily
from node.ledger.contracts.consent import is_chart_closed_by_patient
from node.ledger.contracts.entries import PEOPLE, AccessEntry, RecordEntry
from node.ledger.contracts.people import was_registered_without_key
from node.ledger.contracts.protocol import version_in_force
from node.ledger.contracts.signers import is_unclaimed_patient

log = logging.getLogger("caretrace.custody")

SINCE_VERSION = 4
OBJECTED = "registration.objected"
NOT_CHECKED = "claim.not_checked"
CHECK_LASTS_MS = 3_600_000
EMERGENCY_WAIT_S = 2.5
"""The hospital that searches waits 3 s for the answer."""
_TOMBSTONES_WAIT_S = 15.0
# A registration's expiry is rounded to this period. See ``_commit``.
_PERIOD_S = 300
_SEEDS = b"CARETRACE/registration/1"


class PatientRegistrationError(Exception):
    """A patient is not registered. ``code`` is stable; ``is_transient`` means that a later try may succeed."""

    def __init__(self, code: str, detail: str, *, is_transient: bool = False) -> None:
        super().__init__(detail)
        self.code = code
        self.is_transient = is_transient


class RegisteredChart(NamedTuple):
    """A patient's DID, and whether this request has registered it."""

    did: bytes
    is_new: bool


class RegistrationOptOut(msgspec.Struct, frozen=True):
    """The patient with the MRN ``number`` opts out of an unclaimed chart.

    ``cause`` says who recorded that, and when. If the MRN has the objection from a merge, ``origin`` is the normalised
    MRN of the duplicate.
    """

    number: str
    cause: ChangeAttribution
    origin: str = ""

    def ends(self, noted: RegistrationOptOut) -> bool:
        """Tell whether this withdrawal ends an objection. One with an origin ends only what came from there."""
        is_later = self.cause.time_ms >= noted.cause.time_ms
        return is_later and self.origin in ("", noted.origin) and Mrn.parse(self.number).may_be(Mrn.parse(noted.number))


class IdentityCheck(msgspec.Struct, frozen=True):
    """Somebody has checked that ``key`` is that of an unclaimed patient, or is the DID of their guardian."""

    key: bytes
    evidence: IdentityEvidence
    cause: ChangeAttribution


class ChartOptOutStore:
    """The objections at one hospital. They outlast ``patient forget``. All methods block on the disk.

    ``node.hospital.people.patient_erasure`` has the other members keep them, so that they also outlast the disk.
    """

    _changing = Lock()

    def __init__(self, data_keys: DataKeyStore) -> None:
        """Store them with the data keys, so that every backup has them."""
        self._rows = OBJECTIONS.open(data_keys)
        self._protections = PatientProtections(data_keys)

    def find(self, mrns: Sequence[str]) -> RegistrationOptOut | None:
        """Return an objection of the patient with these MRNs, under any MRN of her group."""
        return self.find_under(self._protections.group_mrns(mrns))

    def find_under(self, mrns: Sequence[str]) -> RegistrationOptOut | None:
        """Like ``find``, but without the rest of the group. It only tells where an objection is."""
        return next((each for mrn in mrns for each in self._under(mrn)), None)

    def _under(self, mrn: str, passed: frozenset[str] = frozenset()) -> Iterator[RegistrationOptOut]:
        """Yield an MRN's objections, and then those that it inherits. ``passed`` ends a circle of merges."""
        yield from (each for each in self.with_value_of(mrn) if Mrn.parse(mrn).may_be(Mrn.parse(each.number)))
        passed |= {normalise_mrn(mrn)}
        for merged in self._protections.merged_into(mrn):
            for each in self._under(merged.mrn, passed) if merged.origin not in passed else ():
                time_ms = max(each.cause.time_ms, merged.merged_ms)
                if time_ms > merged.withdrawn_ms:
                    yield RegistrationOptOut(mrn, msgspec.structs.replace(each.cause, time_ms=time_ms), merged.origin)

    def end_inherited(self, mrns: Sequence[str]) -> None:
        """End the objections that some MRNs inherit. They stay where they were made, because the merge may be wrong."""
        for mrn in mrns:
            for each in [*self._under(mrn)]:
                if each.origin:
                    self._protections.end_inherited_objection(mrn, each.origin, each.cause.time_ms)

    def for_chart(self, state: StateReader, did: bytes, mrns: Sequence[str]) -> RegistrationOptOut | None:
        """Return the objection to a chart with these MRNs. It began without a key, or replaces one that did."""
        may_have_one = was_registered_without_key(state, did) or self._protections.has_moved_objection(mrns)
        return self.find(mrns) if may_have_one else None

    def add(self, objection: RegistrationOptOut) -> None:
        """Store an objection. If the MRN has one, the earlier one stays."""
        with self._changing:
            near = self.with_value_of(objection.number)
            if all(each.number != objection.number for each in near):
                self._rows.put(normalise_mrn(objection.number), [*near, objection])

    def merge(self, noted: Sequence[RegistrationOptOut], withdrawals: Sequence[RegistrationOptOut]) -> None:
        """Store the ``noted`` objections, and remove those with a later withdrawal. Give all of an MRN together.

        The order in which they have arrived does not matter.
        """
        ends = defaultdict[str, list[RegistrationOptOut]](list)
        rows = defaultdict[str, list[RegistrationOptOut]](list)
        for each in withdrawals:
            ends[normalise_mrn(each.number)].append(each)
        with self._changing:
            stored = (
                each for mrn in {told.number for told in (*noted, *withdrawals)} for each in self.with_value_of(mrn)
            )
            for each in sorted(
                {*stored, *noted}, key=lambda each: (bool(each.origin), each.cause.time_ms, each.number)
            ):
                plain = normalise_mrn(each.number)
                row = rows[plain]
                is_withdrawn = any(end.ends(each) for end in ends[plain])
                if not is_withdrawn and all(other.number != each.number for other in row):
                    row.append(each)
            for plain, row in rows.items():
                if {*row} == {*self.with_value_of(plain)}:
                    continue
                if row:
                    self._rows.put(plain, row)
                else:
                    self._rows.remove(plain)

    def all(self) -> list[RegistrationOptOut]:
        """Return all objections, the newest first."""
        found = (each for row in self._rows.values() for each in row)
        return sorted(found, key=lambda each: -each.cause.time_ms)

    def with_value_of(self, mrn: str) -> list[RegistrationOptOut]:
        """Return the objections of each MRN that has this value, in any system."""
        return self._rows.get(normalise_mrn(mrn)) or []


class IdentityCheckStore:
    """Who has checked the people who got an unclaimed chart at this hospital. All methods block on the disk."""

    def __init__(self, data_keys: DataKeyStore) -> None:
        """Store them with the data keys, so that every backup has them."""
        self._rows = _ID_CHECKS.open(data_keys)
        self._changing = Lock()

    def of(self, patient: bytes) -> list[IdentityCheck]:
        """Return the checks about a patient, in the order in which they were added."""
        return self._rows.get(patient) or []

    def all(self) -> Iterator[tuple[bytes, IdentityCheck]]:
        """Yield every check with its patient, in no order."""
        return ((patient, check) for patient, checks in self._rows.items() for check in checks)

    def add(self, patient: bytes, check: IdentityCheck) -> None:
        """Store a check. None is ever removed."""
        with self._changing:
            if check not in (earlier := self.of(patient)):
                self._rows.put(patient, [*earlier, check])


def _first_mrn(identifiers: Sequence[str]) -> str:
    return next(each for each in identifiers if not is_resource_id(each))


def _seed_keys(data_keys: DataKeyStore) -> list[bytes]:
    """Return the key from which this hospital derives its registrations, and then those of its predecessors."""
    return [data_keys.derived_key(_SEEDS), *(_ADOPTED_SEEDS.open(data_keys).get(ONLY) or ())]


def _adopt_objections(merger: Merger) -> None:
    own = ChartOptOutStore(merger.own)
    for objection in ChartOptOutStore(merger.old).all():
        own.add(msgspec.structs.replace(objection, number=merger.renamed(objection.number)))


def _adopt_seed_keys(merger: Merger) -> None:
    _ADOPTED_SEEDS.open(merger.own).put(ONLY, sorted({*_seed_keys(merger.own)[1:], *_seed_keys(merger.old)}))


OBJECTIONS = Table(
    "objection",
    Key[str]("normalised MRN"),
    list[RegistrationOptOut],
    content="objections to a chart without a key",
    on_damage="fail",
    at_merger=Import(_adopt_objections, Stage.RESTRICTIONS),
    at_forget=Keep("the objection still holds"),
    after_restore="peers",
)
_ID_CHECKS = Table(
    "checked",
    BY_PATIENT,
    list[IdentityCheck],
    content="who has checked the identity of a person who claims a chart",
    on_damage="fail",
    at_merger=Merge(union),
    at_forget=Keep("it shows who gave the chart to whom"),
    after_restore="backup",
)
_ADOPTED_SEEDS = ValueFamily(
    "keys of registrations by predecessors",
    SINGLE,
    list[bytes],
    content="the keys from which predecessors derived their unclaimed charts",
    on_damage="fail",
    at_merger=Import(_adopt_seed_keys, Stage.RESTRICTIONS),
    at_forget=NO_NAMES,
    after_restore="backup",
)
_PENDING = ValueFamily(
    "registration of ",
    BY_MRN,
    bytes,
    content="the key of a chart whose registration is under way",
    on_damage="fail",
    at_merger=Drop("the successor derives the same key"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
_IN_PLACE_OF = ValueFamily(
    "file in place of ",
    BY_PATIENT,
    bytes,
    content="the chart that replaces one which the wrong person has claimed",
    on_damage="fail",
    at_merger=Merge(prefer_own),
    at_forget=NO_NAMES,
    after_restore="backup",
)


class PatientRegistrar:
    """Finds the chart of a hospital's patient, and registers one without a key if there is none."""

    tombstones_replayed = RequiredHook[trio.Event]()
    record_registration = RequiredHook[Callable[[bytes, str], Awaitable[None]]]()

    def __init__(
        self,
        context: MemberContext,
        data_keys: DataKeyStore,
        mrn_index: MrnIndex,
        names: DemographicsStore,
        protections: PatientProtections,
        *,
        is_on: bool,
    ) -> None:
        """``is_on`` is the setting ``register_without_key``."""
        self._context = context
        self._data_keys = data_keys
        self._pending_seeds = _PENDING.open(data_keys)
        self._mrn_index = mrn_index
        self._names = names
        self.is_on = is_on
        self.objections = ChartOptOutStore(data_keys)
        self.protections = protections
        self.lost_mrns = ChartsMissingMrnStore(data_keys)
        self.checks = IdentityCheckStore(data_keys)
        self._changing = WaveLock()

    async def register(
        self,
        mrns: Sequence[str],
        person: Demographics,
        timeout_s: float = COMMIT_TIMEOUT_S,
        *,
        is_admitted: bool = False,
    ) -> RegisteredChart:
        """Return the chart of the patient with these MRNs (``system|value``), and register it if there is none.

        A patient gets one chart, even if requests run at the same time, or the node is killed. A chart that exists is
        returned whatever the setting is. If it began without a key and its patient has objected, it is refused.
        A patient who ``is_admitted`` needs no name and no birth date.

        Raises:
            PatientRegistrationError: the code is ``registration.off``, ``.version``, ``.objected``, ``.incomplete``,
                ``patient.another``, ``.unconfirmed``, ``.protected``, or the ledger's.
            VaultError: the node cannot read or store the MRNs.
        """
        async with self._changing:
            mrns = await in_thread(self._with_spellings, mrns, person)
            did = await in_thread(self._owner, mrns)
            await in_thread(self._require_no_objection, mrns, did)
            if did is not None:
                await self.register_again(did, timeout_s)
                await self._link(did, mrns, person)
                return RegisteredChart(did, is_new=False)
            self._require_possible(person, is_admitted=is_admitted)
            if await in_thread(self.protections.policy_for, mrns) == "closed":
                raise PatientRegistrationError(
                    PROTECTED, "the EHR protects this patient, so they get no unclaimed chart"
                )
            seed = await in_thread(self._seed_for, mrns, person)
        await self._commit(seed, timeout_s)
        async with self._changing:
            # Meanwhile, another request may have finished this, or the desk may have linked the patient's own key.
            owner = await in_thread(self._owner, mrns)
            did = owner or public_key_of(seed)
            if owner is None and await in_thread(self.lost_mrns.is_open):
                marked = partial(msgspec.structs.replace, follows_restore=True)
                await in_thread(ChartRelationStore(self._data_keys).change, did, marked)
            await self._link(did, mrns, person)
        if owner is None:
            log.info("registered %s without a key", encode_did(did))
        return RegisteredChart(did, is_new=owner is None)

    async def register_again(self, chart: bytes, timeout_s: float = COMMIT_TIMEOUT_S) -> None:
        """Repeat the registration of an unclaimed chart if a reopening has dropped it. Its MRNs still lead to it.

        Raises the errors of ``register``.
        """
        context = self._context
        is_dropped = context.ledger.epochs.cuts and context.is_current() and PEOPLE.get(context.state, chart) is None
        if is_dropped and (seed := await in_thread(self._seed_to_register_again, chart)):
            await self._commit(seed, timeout_s)
            log.info("registered %s again, because a reopening has dropped its registration", encode_did(chart))

    def _seed_to_register_again(self, chart: bytes) -> bytes | None:
        """Return None if the chart's key was not derived here, or if its patient would get no new chart now."""
        patient = self._names.by_did(chart)
        if patient is None or self.why_unavailable():
            return None
        if self.objections.find(patient.mrns) or self.protections.policy_for(patient.mrns) == "closed":
            return None
        for mrn, person in product(patient.mrns, patient.person.versions):
            for seed in self._derive_seeds(mrn, person):
                if public_key_of(seed) == chart:
                    return seed
        return None

    async def register_for_search(self, mrns: Sequence[str], person: Demographics) -> bytes:
        """Register a patient whom an emergency or a discovery has found. Raises the errors of ``register``.

        After a restore, no message repeats this registration. So the other members keep its MRN.
        """
        did, is_new = await self.register(mrns, person, EMERGENCY_WAIT_S)
        if is_new:
            await self.record_registration(did, _first_mrn(self._mrn_index.identifying_mrns(mrns)))
        return did

    def is_derived_from(self, chart: bytes, mrn: str, person: Demographics) -> bool:
        """Tell whether a chart's DID proves that it was registered for this MRN and person. This blocks."""
        return chart in map(public_key_of, self._derive_seeds(mrn, person))

    async def recover(self, mrn: str, person: Demographics, *, stores_name: bool = True) -> bytes | None:
        """Link an unused MRN to its unclaimed chart again, if a restore has lost the link. Return that chart."""
        if not self.is_on or is_resource_id(mrn):
            return None
        async with self._changing:
            seed = await in_thread(self._derived_seed, [mrn], person)
            if seed is None or PEOPLE.get(self._context.state, did := public_key_of(seed)) is None:
                return None
            if stores_name:
                await self._link(did, [mrn], person)
            else:
                await self._mrn_index.link(did, [mrn])
        return did

    async def register_second_chart(self, mrn: str, person: Demographics) -> bytes:
        """Return an unclaimed chart for an MRN that another chart has. Move the MRN to it, then call ``register``."""
        async with self._changing:
            seed = await in_thread(self._seed_for, [mrn], person)
        await self._commit(seed, COMMIT_TIMEOUT_S)
        return public_key_of(seed)

    async def register_in_place_of(self, wrong: bytes) -> bytes:
        """Return an unclaimed chart for the patient whose chart somebody else has claimed. It has no MRN yet.

        Raises the same errors as ``register``.
        """
        replacements = _IN_PLACE_OF.open(self._data_keys)
        pending = f"{_IN_PLACE_OF.name}{encode_did(wrong)}"
        if (did := await in_thread(replacements.get, wrong)) is None:
            if obstacle := self.why_unavailable():
                raise obstacle
            async with self._changing:
                seed = await in_thread(self._seed_for, [pending])
            await self._commit(seed, COMMIT_TIMEOUT_S)
            did = public_key_of(seed)
            await in_thread(replacements.put, wrong, did)
        await in_thread(self._pending_seeds.erase, pending)
        return did

    async def for_emergency(self, matches: Sequence[MatchedPatient]) -> tuple[list[MatchedPatient], bool]:
        """Register the patients whom an emergency has found, and tell whether that is finished.

        Those who have objected, are protected, or cannot be registered, are returned without a DID.
        """
        found = list(matches)
        errors = list[PatientRegistrationError]()

        async def register(place: int, match: MatchedPatient) -> None:
            did = match.did
            if did is None and self.is_on and (known := await in_thread(self._names.by_mrn, match.number)):
                try:
                    did = await self.register_for_search(known.mrns, known.person)
                except PatientRegistrationError as error:
                    log.warning("an emergency has found a patient who is not registered: %s", error)
                    errors.append(error)
            elif did and (await self.has_objected(did) or await in_thread(self._is_hidden, did)):
                did = None
            found[place] = msgspec.structs.replace(match, did=did)

        async with trio.open_nursery() as nursery:
            for place, match in enumerate(matches):
                nursery.start_soon(register, place, match)
        return found, not any(each.is_transient for each in errors)

    async def is_listed(self, did: bytes) -> bool:
        """Tell whether a patient has not objected, and the EHR does not protect them."""
        policy = await in_thread(lambda: self.protections.policy_for(self._mrn_index.mrns_of(did)))
        return policy == "open" and not await self.has_objected(did)

    def _is_hidden(self, did: bytes) -> bool:
        is_keyless = is_unclaimed_patient(self._context.state, did)
        return is_keyless and self.protections.policy_for(self._mrn_index.mrns_of(did)) == "closed"

    def is_forgotten(self, mrns: Sequence[str]) -> bool:
        """Tell whether a patient was forgotten, and the hospital has not stored their name again. This blocks."""
        if not self.protections.was_forgotten(mrns):
            return False
        typed = (Mrn.parse(each).in_system(DESK_SYSTEM) for each in mrns)
        return not any(known.person.name for known in map(self._names.by_mrn, (*mrns, *typed)) if known)

    def record_readmission(self, did: bytes, mrns: Sequence[str], person: Demographics) -> None:
        """Store the name of a forgotten patient who is admitted again. This blocks."""
        if self.is_forgotten(mrns):
            self._names.learn(did, self._mrn_index.mrns_of(did), person)

    async def lacks_identity_check(self, transaction: Transaction) -> bool:
        """Tell whether a transaction gives a chart to somebody not identified here in the last hour.

        That is a claim, a key recovery at the desk, or the appointment of a guardian by this hospital alone.
        """
        arguments = transaction.arguments
        signers = transaction.body.signers
        if isinstance(arguments, FinishRecovery):
            key = signers[0]
        elif isinstance(arguments, AppointGuardian) and len(signers) == 1:
            key = arguments.delegate
        elif isinstance(arguments, StartRecovery | ConfirmRecovery):
            key = arguments.signing_key
        else:
            return False
        if not (
            isinstance(arguments, StartRecovery | ConfirmRecovery)
            or is_unclaimed_patient(self._context.state, arguments.patient)
        ):
            return False
        checks = await in_thread(self.checks.of, arguments.patient)
        since_ms = self._context.wall_ms() - CHECK_LASTS_MS
        return not any(each.key == key and each.cause.time_ms >= since_ms for each in checks)

    async def has_objected(self, did: bytes) -> bool:
        """Tell whether a patient has closed their chart, or has objected here to one that began without a key."""
        return await in_thread(self.read_has_objected, did, reads_only=True)

    def read_has_objected(self, did: bytes) -> bool:
        """Do what ``has_objected`` does, in this thread."""
        if self._is_closed(did):
            return True
        return self.objections.for_chart(self._context.state, did, self._mrn_index.mrns_of(did)) is not None

    def list_restrictions(self, did: bytes | None, mrns: Sequence[str]) -> list[str]:
        """Return what limits the sharing for a person, who may have no chart, as the desk shows it. This blocks."""
        has_objected = self.read_has_objected(did) if did else self.objections.find(mrns)
        return sorted(self.protections.restrictions_for(mrns) | ({"opt-out"} if has_objected else set()))

    async def keep_objections(self, moving: Sequence[str]) -> None:
        """Apply the objections under some MRNs to the chart that is about to get them, with their records."""
        for mrn in moving:
            if await in_thread(self._closes_its_chart, mrn):
                await self.protections.mark_moved_objection(mrn)

    def _closes_its_chart(self, mrn: str) -> bool:
        did = self._mrn_index.owner(mrn)
        return did is not None and self.objections.for_chart(self._context.state, did, [mrn]) is not None

    async def is_gone(self, did: bytes, mrns: Sequence[str]) -> bool:
        """Tell whether a patient is forgotten, or has closed her chart. Then not even a retraction is stored."""
        return await in_thread(self.is_forgotten, mrns) or await self.is_closed(did)

    async def is_closed(self, did: bytes) -> bool:
        """Tell whether a patient has closed this chart, or one that they have linked with it."""
        return await in_thread(self._is_closed, did, reads_only=True)

    def _is_closed(self, did: bytes) -> bool:
        state = self._context.state
        files, _ = ChartRelationStore(self._data_keys).linked(state, did)
        return any(is_chart_closed_by_patient(state, each) for each in files)

    async def lacks_tombstones(self) -> bool:
        """Wait briefly. Tell whether the home may still not know of an objection, a protection or a moved MRN.

        That can be so after any start: nothing in a home shows that its machine was rolled back.
        """
        with trio.move_on_after(_TOMBSTONES_WAIT_S) as waiting:
            if not self.tombstones_replayed.is_set():
                await self.tombstones_replayed.wait()
        return waiting.cancelled_caught or self._names.are_withheld

    async def check_read(self, permit: AccessEntry, record: RecordEntry) -> None:
        """Refuse a permit while a restored home may lack the objection or the protection that blocks its chart.

        Raises:
            ReleaseRefusedError: the reader may ask again.
        """
        may_be_closed = permit.consent == BY_TREATMENT or was_registered_without_key(
            self._context.state, record.patient
        )
        if self._names.are_withheld and may_be_closed:
            detail = "the custodian's node was restored, and is still fetching its patients' objections; ask again"
            raise ReleaseRefusedError(VaultUnreachableError.code, detail)

    def warning(self) -> str:
        """Say why the setting has no effect; empty if it has, or is off."""
        why = self._too_old()
        return f"register_without_key has no effect: {why}" if self.is_on and why else ""

    def why_unavailable(self) -> PatientRegistrationError | None:
        """Return why this member can register nobody without a key, or None if it can."""
        if not self.is_on:
            detail = "this hospital registers no patients without a key: register_without_key is off in config.toml"
            return PatientRegistrationError("registration.off", detail)
        detail = self._too_old()
        return PatientRegistrationError("registration.version", detail) if detail else None

    def _too_old(self) -> str:
        # Under older rules, nobody could ever claim the chart.
        if (version := version_in_force(self._context.state)) < SINCE_VERSION:
            return f"patients without a key need protocol version {SINCE_VERSION}, and the network follows {version}"
        return ""

    def _with_spellings(self, mrns: Sequence[str], person: Demographics) -> list[str]:
        """Return the MRNs that identify the patient, and those under which the desk has typed the same person."""
        own = self._mrn_index.identifying_mrns(mrns)
        if all(is_resource_id(each) for each in own):
            raise PatientRegistrationError(
                "registration.incomplete", "the patient has no MRN that identifies them here"
            )
        typed = (
            other
            for mrn in own
            for known in self._names.by_typed_mrn(Mrn.parse(mrn).value)
            if compare(known.person, person).verdict == "same"
            for other in known.mrns
            if Mrn.parse(mrn).may_be(Mrn.parse(other))
        )
        return list(dict.fromkeys((*own, *typed)))

    def _owner(self, mrns: Sequence[str]) -> bytes | None:
        owners = set(filter(None, (self._mrn_index.owner(each) for each in mrns if not is_resource_id(each))))
        if len(owners) > 1:
            raise PatientRegistrationError("patient.another", "these MRNs belong to different patients here")
        return next(iter(owners), None)

    def _require_no_objection(self, mrns: Sequence[str], did: bytes | None) -> None:
        objections = self.objections
        state = self._context.state
        if objections.for_chart(state, did, [*mrns, *self._mrn_index.mrns_of(did)]) if did else objections.find(mrns):
            raise PatientRegistrationError(OBJECTED, "the patient has objected to an unclaimed chart")

    def _require_possible(self, person: Demographics, *, is_admitted: bool) -> None:
        if obstacle := self.why_unavailable():
            raise obstacle
        if not (is_admitted or (person.name and person.birth_date)):
            detail = "a patient without a key needs a name and a birth date, or nobody could find or claim the chart"
            raise PatientRegistrationError("registration.incomplete", detail)

    def _seed_for(self, mrns: Sequence[str], person: Demographics | None = None) -> bytes:
        """Return the key of a pending registration, or store a new one. It is stored before the submission."""
        names = [each for each in mrns if not is_resource_id(each)]
        seed = next(filter(None, map(self._pending_seeds.get, names)), None)
        seed = seed or (self._derived_seed(mrns, person) if person else None) or random(32)
        for name in names:
            self._pending_seeds.put(name, seed)
        return seed

    def _derived_seed(self, mrns: Sequence[str], person: Demographics) -> bytes | None:
        """Return the key that a restored home computes again, so that it finds a chart that is newer than its backup.

        A successor finds its predecessors' charts in the same way.
        Return None if that chart has another MRN, or was claimed: the home may have lost that the claim was wrong.
        """
        seeds = self._derive_seeds(_first_mrn(mrns), person)
        state = self._context.state
        for seed in seeds:
            if is_unclaimed_patient(state, did := public_key_of(seed)) and not self._mrn_index.mrns_of(did):
                return seed
        return seeds[0] if PEOPLE.get(state, public_key_of(seeds[0])) is None else None

    def _derive_seeds(self, mrn: str, person: Demographics) -> list[bytes]:
        given = name_tokens(person.given)[:1]
        parsed = Mrn.parse_at_last_bar(mrn)
        # These bytes must stay as they are.
        about = msgspec.json.encode((parsed.system, parsed.normalised, person.birth_date, given))
        return [hmac.digest(key, about, "sha256") for key in _seed_keys(self._data_keys)]

    async def _commit(self, seed: bytes, timeout_s: float) -> None:
        context = self._context
        custodian = self._context.custodian
        did = public_key_of(seed)
        if PEOPLE.get(context.state, did) is not None:
            return
        self._data_keys.require_second_place()
        # Requests of one period sign the same bytes, so that the patient's trail does not begin with a refused call.
        nonce = sha256(did).digest()[:NONCE_BYTES]
        until_s = (context.now_s() // _PERIOD_S + 2) * _PERIOD_S
        about = (custodian.chain_id, nonce, until_s, custodian.member, (did, custodian.service_key))
        body = encode_body(*about, "identity.register_patient", RegisterPatient(custodian.encryption_key))
        signatures = [sign_body(body, each) for each in (seed, custodian.service_seed)]
        (answer,) = await context.submit([encode_envelope(body, signatures)])
        if isinstance(answer, bytes):
            refusal = await await_acceptance_or_refusal(
                context.ledger, context.commits, transaction_id(body), timeout_s
            )
        else:
            refusal = answer.code, answer.detail
        if refusal and PEOPLE.get(context.state, did) is None:
            raise PatientRegistrationError(*refusal, is_transient=True)

    async def _link(self, did: bytes, mrns: Sequence[str], person: Demographics) -> None:
        """Give a chart the MRNs that it lacks, and remove the key of its registration. Each step can be repeated."""
        pending = await in_thread(self._pending, mrns)
        new = await in_thread(lambda: [each for each in mrns if self._mrn_index.owner(each) is None])
        if not (pending or new):
            return
        traits = traits_of([person.resource()])
        if differences := await self._mrn_index.differences(did, mrns, traits):
            detail = f"this hospital knows the patient's MRN with another {' and '.join(differences)}"
            raise PatientRegistrationError("patient.unconfirmed", detail)
        await self._mrn_index.remember(did, new, None)
        await self._mrn_index.learn(did, mrns, traits)
        await in_thread(self._names.learn, did, mrns, person)
        for name in pending:
            await in_thread(self._pending_seeds.erase, name)

    def _pending(self, mrns: Sequence[str]) -> list[str]:
        return [*filter(self._pending_seeds.get, mrns)]
