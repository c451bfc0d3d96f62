"""Lets clinicians find patients, and learn the names of those whom they treat.

Nobody can list patients: a search needs an MRN, or a name and a birth date. In an emergency the other hospitals are
asked too, and before a consent request they confirm an exact match. Each hospital logs a search before it responds.
"""

import logging
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from datetime import UTC, date, datetime
from typing import Annotated, Protocol

import msgspec
import trio
from msgspec.structs import replace

from caretrace.keys.did import encode_did
from caretrace.operations.patient_names import NameText
from caretrace.protocol.codec import Bytes32, Form, Uint, Value
from caretrace.protocol.declaring import StateReader
from node.formats.fhir.patient_matching import (
    CONTACTS_MAX,
    SEXES,
    PhoneContact,
    is_government_id,
    name_edit_distance,
    parse_birth_dates,
    sanitise_text,
)
from node.hospital.member.context import MemberContext
from node.hospital.member.peer_service import PeerRpcMethod
from node.hospital.member.threads import in_thread
from node.hospital.people.demographics_store import DemographicsStore, PatientWithDemographics
from node.hospital.people.search_log import PatientSearchLog, SearchLogEntry
from node.hospital.vault.errors import VaultError
from node.ledger.contracts.entries import (
    CUSTODIANS,
    MEMBER_NAMES,
    MEMBERS,
    PEOPLE,
    Practitioner,
    is_member_or_successor,
    latest_successor_or_self,
)
from node.ledger.contracts.people import has_enrolled_practitioners
from node.ledger.contracts.signers import DELEGATES, enrolment_refusal_code, is_unclaimed_patient, may_act_for_patient
from node.ledger.contracts.treatment import TREATING
from node.ledger.views.access import PractitionerChartRights
from node.ledger.views.activations import is_activated_by

log = logging.getLogger("caretrace.custody")

# A clinician at a bedside waits for this.
REQUEST_TIMEOUT_S = 3.0
FOUND_MAX = 10
PATIENTS_MAX = 100
NUMBERS_PER_HOUR = 120
DISCOVERIES_PER_HOUR = 60
_HOUR_MS = 3_600_000
_FOUND_FOR_MS = 12 * _HOUR_MS

Treats = Callable[[StateReader, bytes, Practitioner, bytes, int], bool]
"""Tells whether a practitioner treats a patient at a time."""


class PatientQuery(Value, frozen=True):
    """What somebody has typed: an MRN, or a name and a birth date."""

    number: NameText = ""
    name: NameText = ""
    birth_date: NameText = ""


class MatchedPatient(msgspec.Struct, frozen=True, kw_only=True):
    """A patient as a hospital knows them. Other hospitals state no address, and MRN and sex only on request."""

    did: bytes | None
    member: str
    name: str
    birth_date: str
    is_exact: bool = True
    number: str = ""
    address: str = ""
    sex: str = ""


class EmergencyChartRegistrar(Protocol):
    """Registers charts for the patients without a key whom an emergency search finds (``unclaimed``)."""

    is_on: bool

    async def for_emergency(self, matches: Sequence[MatchedPatient]) -> tuple[list[MatchedPatient], bool]:
        """Return the matches with the DIDs that the emergency may use, and whether all registrations are finished."""
        ...

    async def is_listed(self, did: bytes) -> bool:
        """Tell whether other hospitals may find a patient outside an emergency, and learn their contacts."""
        ...

    def is_closed_to(self, did: bytes, rights: PractitionerChartRights) -> bool:
        """Tell whether a protection or an opt-out leaves a practitioner no right to a chart. This blocks."""
        ...


class PatientSearchError(Exception):
    """A search is refused; ``code`` is stable."""

    def __init__(self, code: str, detail: str, field: str) -> None:
        super().__init__(detail)
        self.code = code
        self.field = field


class _Request(Value, frozen=True):
    """A practitioner's search in an emergency, or the patients whose names they need."""

    practitioner: Bytes32
    height: Uint
    name: NameText
    birth_date: NameText
    patients: Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=PATIENTS_MAX)]


_Named = tuple[Bytes32, NameText, NameText, bool]
_Answer = Annotated[tuple[_Named, ...], msgspec.Meta(max_length=PATIENTS_MAX)] | None
NAMES_SERVICE: PeerRpcMethod[_Request, _Answer] = PeerRpcMethod(
    "custody.names", Form(_Request, 8192), Form(_Answer, PATIENTS_MAX * 2048), REQUEST_TIMEOUT_S, lambda _: None
)
_Details = Annotated[tuple[tuple[Bytes32, NameText, NameText], ...], msgspec.Meta(max_length=PATIENTS_MAX)] | None
"""The DID, sex and MRN of each patient."""
DETAILS_SERVICE: PeerRpcMethod[_Request, _Details] = PeerRpcMethod(
    "custody.details", Form(_Request, 8192), Form(_Details, PATIENTS_MAX * 2048), REQUEST_TIMEOUT_S, lambda _: None
)
_Deaths = Annotated[tuple[tuple[Bytes32, NameText], ...], msgspec.Meta(max_length=PATIENTS_MAX)] | None
"""The DID of each patient who has died, and the day if it is known."""
DEATHS_SERVICE: PeerRpcMethod[_Request, _Deaths] = PeerRpcMethod(
    "custody.deaths", Form(_Request, 8192), Form(_Deaths, PATIENTS_MAX * 1024), REQUEST_TIMEOUT_S, lambda _: None
)


_Contacts = Annotated[tuple[tuple[NameText, NameText, NameText], ...], msgspec.Meta(max_length=CONTACTS_MAX)] | None
CONTACTS_SERVICE: PeerRpcMethod[_Request, _Contacts] = PeerRpcMethod(
    "custody.contacts", Form(_Request, 8192), Form(_Contacts, CONTACTS_MAX * 4096), REQUEST_TIMEOUT_S, lambda _: None
)
DISCOVERY_SERVICE: PeerRpcMethod[_Request, _Answer] = PeerRpcMethod(
    "custody.discovery", Form(_Request, 8192), Form(_Answer, PATIENTS_MAX * 2048), REQUEST_TIMEOUT_S, lambda _: None
)


def is_clinician(person: object) -> bool:
    """Tell whether a person may learn patients' names. Researchers, for example, may not."""
    return isinstance(person, Practitioner) and person.role not in ("researcher", "ethics-board", "clerk")


class PatientSearch:
    """Searches this hospital's patients, asks other hospitals, and answers them."""

    def __init__(
        self,
        context: MemberContext,
        names: DemographicsStore,
        search_log: PatientSearchLog,
        treats: Treats,
        registrar: EmergencyChartRegistrar,
        restricting_charts: Callable[[StateReader, bytes], Iterable[bytes]],
        log_discovery: Callable[[bytes, str, bytes | None], None],
    ) -> None:
        """Search ``names``, and log each search. ``log_discovery`` tells a patient who has found them."""
        self.log_discovery = log_discovery
        self._context = context
        self.names = names
        self.search_log = search_log
        self._treats = treats
        self._registrar = registrar
        self._restricting_charts = restricting_charts
        self.look_up: Callable[[PatientQuery], Awaitable[bool]] | None = None
        """Stores the names of the EHR's patients who fit an emergency's search, and tells whether it has finished."""
        self.on_move: Callable[[bytes], None] = lambda _: None
        """Called with a chart that has got another one's MRN, and so its name."""
        self.on_emergency: Callable[[PatientQuery, bytes, Sequence[MatchedPatient]], Awaitable[None]] | None = None
        """Gets an emergency's search, its practitioner, and this hospital's matches, before they are shown."""
        self._found: dict[tuple[bytes, bytes], tuple[int, MatchedPatient]] = {}
        self._hour = 0
        self._tried = defaultdict[bytes | str, set[str]](set)
        self._discoveries = Counter[bytes | str]()
        self._looked_up = set[tuple[bytes | str, bytes | str]]()

    @property
    def today(self) -> date:
        """The day in UTC."""
        return datetime.fromtimestamp(self._context.wall_ms() / 1000, UTC).date()

    async def find(
        self, query: PatientQuery, who: bytes | str, *, everywhere: bool = False
    ) -> tuple[list[MatchedPatient], list[str]]:
        """Return the patients that fit, the best first, and the hospitals that did not answer.

        ``who`` is a practitioner of this hospital, or the name of a person in a staff role.

        Raises:
            PatientSearchError: the query is incomplete or malformed.
            SearchLogError: the search cannot be logged.
        """
        self._check(query, who, everywhere=everywhere)
        if everywhere and isinstance(who, bytes):
            found, silent = await self._find_everywhere(query, who)
        else:
            found = await in_thread(self._matches, query, False)
            silent = []
        found.sort(key=lambda each: not each.is_exact)
        await self._note(who, self._context.member, found, everywhere=everywhere, **msgspec.structs.asdict(query))
        if isinstance(who, bytes):
            self._remember(who, found)
        return found, silent

    async def find_for_consent(self, query: PatientQuery, who: bytes) -> tuple[list[MatchedPatient], list[str]]:
        """Like ``find``, with the exact matches of other hospitals whom a clinician can ask for a consent."""
        if not (query.name and query.birth_date):
            field = "birth_date" if query.name else "name"
            raise PatientSearchError("search.incomplete", "give the name and the birth date", field)
        self._check(query, who, everywhere=True)
        self._require_discovery_quota(who, "for_consent")
        request = _Request(who, self._context.ledger.head.header.height, query.name, query.birth_date, ())
        others, silent = await self._ask(dict.fromkeys(self.hospitals(), request), DISCOVERY_SERVICE)
        found = _once([*others, *await in_thread(self._matches, query, False)])
        await self._note(who, self._context.member, found, **msgspec.structs.asdict(query))
        self._remember(who, found)
        return found, silent

    async def _find_everywhere(self, query: PatientQuery, who: bytes) -> tuple[list[MatchedPatient], list[str]]:
        found, is_finished = await self._in_emergency(query, who, is_for_others=False)
        others = list[MatchedPatient]()
        silent = list[str]()
        if query.name and query.birth_date:
            request = _Request(who, self._context.ledger.head.header.height, query.name, query.birth_date, ())
            others, silent = await self._ask(dict.fromkeys(self.hospitals(), request))
        elif not found:
            # The other hospitals do not know this one's MRNs.
            await self._note(who, self._context.member, found, everywhere=True, **msgspec.structs.asdict(query))
            detail = "this hospital has no patient with this MRN; give the name and the birth date"
            raise PatientSearchError("search.incomplete", detail, "birth_date" if query.name else "name")
        return _once([*found, *others]), silent + ([] if is_finished else [self._context.member])

    async def _in_emergency(
        self, query: PatientQuery, who: bytes, *, is_for_others: bool
    ) -> tuple[list[MatchedPatient], bool]:
        """Return this hospital's patients with their charts, and whether the result is complete."""
        is_looked_up = await self.look_up(query) if self.look_up else True
        found, is_finished = await self._registrar.for_emergency(await in_thread(self._matches, query, is_for_others))
        if self.on_emergency:
            await self.on_emergency(query, who, found)
        # An EHR that is down must not hide a patient whom the node knows.
        return found, is_finished and (is_looked_up or any(each.is_exact for each in found))

    def _check(self, query: PatientQuery, who: bytes | str, *, everywhere: bool) -> None:
        if not query.number and not (query.name and query.birth_date):
            detail = "give the name and the birth date" + ("" if everywhere else ", or the MRN")
            raise PatientSearchError("search.incomplete", detail, "birth_date" if query.name else "name")
        if query.birth_date and not parse_birth_dates(query.birth_date, self.today):
            detail = "this is not a possible birth date; write it like 1951-02-09 or 9.2.1951"
            raise PatientSearchError("search.birth_date", detail, "birth_date")
        if isinstance(who, bytes) and not query.birth_date:
            self._count_mrn(who, query.number, "add the patient's birth date")

    def _count_mrn(self, who: bytes | str, mrn: str, advice: str) -> None:
        # Attack: somebody tries one MRN after the other, and so lists all patients.
        self._renew_quotas()
        if mrn not in self._tried[who] and len(self._tried[who]) >= NUMBERS_PER_HOUR:
            detail = f"you have tried {NUMBERS_PER_HOUR} MRNs in this hour; {advice}"
            raise PatientSearchError("search.too_many", detail, "birth_date")
        self._tried[who].add(mrn)

    async def log_look_up(self, who: bytes | str, typed: str, found: bytes | None, *, is_counted: bool) -> None:
        """Log that somebody has resolved an identifier to a chart. Each FHIR request does that, so once in an hour.

        Raises:
            PatientSearchError: the look-up ``is_counted``, and they have tried too many MRNs.
            SearchLogError: it cannot be logged.
        """
        self._renew_quotas()
        logged = self._looked_up
        if (who, found or typed) in logged or not (found or typed):
            return
        if is_counted and typed:
            self._count_mrn(who, typed, "try again in the next hour")
        await self._note(who, self._context.member, await self._as_found(found), number=typed)
        logged.add((who, found or typed))

    async def log_question(self, who: str, chart: bytes) -> None:
        """Log that somebody at the desk asks another hospital for a patient. Raises the errors of ``log_look_up``."""
        self._require_discovery_quota(who, "member")
        await self._note(who, self._context.member, await self._as_found(chart), patient=encode_did(chart))

    async def _as_found(self, chart: bytes | None) -> list[MatchedPatient]:
        if chart is None:
            return []
        known = None if self.names.are_withheld else await in_thread(self.names.by_did, chart, reads_only=True)
        return [self._match(known) if known else MatchedPatient(did=chart, member="", name="", birth_date="")]

    def _require_discovery_quota(self, who: bytes | str, field: str) -> None:
        if not self._take_discovery_quota(who):
            detail = f"other hospitals answer {DISCOVERIES_PER_HOUR} of your searches an hour; try in the next hour"
            raise PatientSearchError("search.quota", detail, field)

    def _take_discovery_quota(self, who: bytes | str) -> bool:
        self._renew_quotas()
        self._discoveries[who] += 1
        return self._discoveries[who] <= DISCOVERIES_PER_HOUR

    def seconds_until_new_quotas(self) -> int:
        """Return how long somebody who has reached an hourly limit must wait."""
        return _HOUR_MS // 1000 - self._context.wall_ms() % _HOUR_MS // 1000

    def _renew_quotas(self) -> None:
        if self._hour != (hour := self._context.wall_ms() // _HOUR_MS):
            self._hour = hour
            self._tried = defaultdict(set)
            self._discoveries = Counter()
            self._looked_up = set()

    def close_matches(self, query: PatientQuery) -> list[MatchedPatient]:
        """Return the patients who fit a search as closely as another hospital requires. This blocks on the disk."""
        return self._matches(query, is_for_others=True)

    def _matches(self, query: PatientQuery, is_for_others: bool) -> list[MatchedPatient]:
        """Rank the candidates for a typed search.

        This must be wider than ``identity_rules.compare``: a name typed in an emergency is one text, often partial or
        misspelt. A hit joins no charts. It is only offered to the clinician, or brings another chart's exclusions.
        """
        days = parse_birth_dates(query.birth_date, self.today)
        ranked: list[tuple[int, PatientWithDemographics]] = []
        if query.number:
            for each in self.names.by_typed_mrn(query.number):
                if not days or each.person.birth_date in {day[:end] for day in days for end in (4, 7, 10)}:
                    differs = query.name and name_edit_distance(query.name, each.person) != 0
                    ranked.append((1 if differs else -1, each))
        for each in (each for day in days if query.name for each in self.names.by_birth_date(day)):
            for person in (one for one in each.person.versions if any(day.startswith(one.birth_date) for day in days)):
                wrong = name_edit_distance(query.name, person, needs_given=is_for_others)
                is_whole = person.birth_date in days
                # With only a year, a vague name would fit too many.
                if wrong is not None and (is_whole or name_edit_distance(query.name, person, needs_given=True) == 0):
                    ranked.append((wrong + (not is_whole or person is not each.person), each))
        ranked.sort(key=lambda each: each[0])
        needs_did = is_for_others and not self._registrar.is_on
        matches = (self._match(each, is_exact=wrong <= 0) for wrong, each in ranked if each.did or not needs_did)
        return _once(matches)[:FOUND_MAX]

    def _match(self, patient: PatientWithDemographics, *, is_exact: bool = True) -> MatchedPatient:
        person = patient.person
        return MatchedPatient(
            did=patient.did,
            member=self._context.member,
            name=person.name,
            birth_date=person.birth_date,
            is_exact=is_exact,
            number=patient.number,
            address=person.address,
            sex=person.sex,
        )

    async def names_of(self, patients: Sequence[bytes], who: bytes | None) -> tuple[list[MatchedPatient], list[str]]:
        """Return the names that a clinician may learn of some patients, and the hospitals that did not answer.

        Without ``who``, return the names that this hospital has.
        """
        found = await in_thread(self._own, patients)
        if who is None:
            return found, []
        treated = await in_thread(self._treated, who, patients)
        lately = {did: kept[1] for did in patients if (kept := self._found.get((who, did))) and self._is_fresh(kept[0])}
        for each in found:
            if each.did and each.did not in treated and each.did not in lately:
                await self._note(who, self._context.member, [each], patient=encode_did(each.did))
                self._remember(who, [each])
        others, silent = await self._ask(self._requests(who, treated - {each.did for each in found} - lately.keys()))
        return _once([*found, *lately.values(), *(each for each in others if each.did in treated)]), silent

    def _requests(self, who: bytes, patients: Iterable[bytes]) -> dict[str, _Request]:
        """Return a request to each other hospital that has registered one of some patients, or keeps records."""
        state = self._context.state
        wanted = defaultdict[str, list[bytes]](list)
        for did in patients:
            sponsor = PEOPLE.get(state, did)
            names = (*CUSTODIANS.get(state, did), sponsor.member if sponsor else self._context.member)
            for member in {latest_successor_or_self(name, state) for name in names} - {self._context.member}:
                wanted[member].append(did)
        height = self._context.ledger.head.header.height
        return {to: _Request(who, height, "", "", tuple(dids)) for to, dids in wanted.items()}

    async def deaths(self, patients: Sequence[bytes], who: bytes) -> list[tuple[bytes, str, str]]:
        """Return DID, hospital and day for each death that a hospital tells the clinician who treats the patient."""
        treated = await in_thread(self._treated, who, patients)
        responses = {self._context.member: await in_thread(self._own_deaths, treated)}

        async def ask(member: str, request: _Request) -> None:
            responses[member] = await DEATHS_SERVICE.try_request(self._context.peers, member, request) or ()

        async with trio.open_nursery() as nursery:
            for member, request in self._requests(who, treated).items():
                nursery.start_soon(ask, member, request)
        told = ((did, member, sanitise_text(day)) for member, response in responses.items() for did, day in response)
        return sorted(each for each in told if each[0] in treated)

    async def contacts(self, patient: bytes, who: bytes) -> list[PhoneContact]:
        """Return whom to telephone, as all hospitals tell the clinician who treats the patient."""
        treated = await in_thread(self._treated_now, who, [patient])
        responses = {"": await in_thread(self.own_contacts, treated)}

        async def ask(member: str, request: _Request) -> None:
            told = await CONTACTS_SERVICE.try_request(self._context.peers, member, request)
            responses[member] = tuple(PhoneContact(*map(sanitise_text, each)) for each in told or ())

        async with trio.open_nursery() as nursery:
            for member, request in self._requests(who, treated).items():
                nursery.start_soon(ask, member, request)
        return [*dict.fromkeys(each for member in sorted(responses) for each in responses[member])]

    def own_contacts(self, patients: Iterable[bytes]) -> tuple[PhoneContact, ...]:
        """Return the telephone numbers that this hospital has for some patients. This blocks on the disk."""
        return tuple(each for known in map(self.names.by_did, patients) if known for each in known.person.contacts)

    def _own_deaths(self, patients: Iterable[bytes]) -> tuple[tuple[bytes, str], ...]:
        days = ((did, each.person.day_of_death) for did in patients if (each := self.names.by_did(did)))
        return tuple((did, day) for did, day in days if day is not None)

    async def with_details(self, matches: Sequence[MatchedPatient], who: bytes) -> list[MatchedPatient]:
        """Add sex and MRN to the matches of other hospitals, as far as these tell them to a clinician."""
        height = self._context.ledger.head.header.height
        known = dict[tuple[str, bytes | None], tuple[str, str]]()

        async def ask(member: str) -> None:
            dids = tuple(each.did for each in matches if each.did and each.member == member)
            response = await DETAILS_SERVICE.try_request(
                self._context.peers, member, _Request(who, height, "", "", dids)
            )
            for did, sex, mrn in response or ():
                known[member, did] = sex if sex in SEXES else "", sanitise_text(mrn)

        async with trio.open_nursery() as nursery:
            for member in {each.member for each in matches} - {self._context.member}:
                nursery.start_soon(ask, member)
        told = ((each, known.get((each.member, each.did), (each.sex, each.number))) for each in matches)
        return [replace(each, sex=sex, number=mrn) for each, (sex, mrn) in told]

    def _own(self, patients: Iterable[bytes]) -> list[MatchedPatient]:
        return [self._match(each) for each in map(self.names.by_did, patients) if each and each.person.name]

    def _treated(self, who: bytes, patients: Iterable[bytes]) -> set[bytes]:
        state = self._context.state
        now_ms = self._context.wall_ms()
        person = PEOPLE.get(state, who)
        assert isinstance(person, Practitioner), "the caller has checked the practitioner"
        return {each for each in patients if self._treats(state, who, person, each, now_ms)}

    def _access(self, who: bytes, patient: bytes) -> PractitionerChartRights:
        person = PEOPLE.get(self._context.state, who)
        assert isinstance(person, Practitioner), "the caller has checked the practitioner"
        return PractitionerChartRights(self._context.state, who, person, patient, self._context.wall_ms())

    def _treated_now(self, who: bytes, patients: Iterable[bytes]) -> set[bytes]:
        """Like ``_treated``, without the emergencies that have ended or that an exclusion forbids."""
        treated = self._treated(who, patients)
        return {each for each in treated if self._access(who, each).is_treating(*self._other_accesses(who, each))}

    def _other_accesses(self, who: bytes, patient: bytes) -> list[PractitionerChartRights]:
        return [self._access(who, each) for each in self._restricting_charts(self._context.state, patient)]

    def _can_answer_requests(self, patient: bytes) -> bool:
        """Tell whether a patient has a key, or a guardian who may consent. An activating account is no guardian."""
        state = self._context.state
        now_s = self._context.now_s()
        return not is_unclaimed_patient(state, patient) or any(
            may_act_for_patient(state, patient, each, "consent", now_s) and not is_activated_by(state, patient, each)
            for each in DELEGATES.get(state, patient)
        )

    def _is_blocked(self, who: bytes, patient: bytes) -> bool:
        return any(each.is_blocked for each in (self._access(who, patient), *self._other_accesses(who, patient)))

    def _remember(self, who: bytes, found: Iterable[MatchedPatient]) -> None:
        """Let the headings of the next pages name the patients whom a clinician has found."""
        while self._found and not self._is_fresh(next(iter(self._found.values()))[0]):
            del self._found[next(iter(self._found))]
        for each in found:
            if each.did and each.name:
                self._found.pop((who, each.did), None)
                # This hospital's own names are read again each time, because they may be corrected or forgotten.
                kept = each if each.member != self._context.member else replace(each, did=None, name="")
                self._found[who, each.did] = self._context.wall_ms(), kept

    def _is_fresh(self, time_ms: int) -> bool:
        return self._context.wall_ms() < time_ms + _FOUND_FOR_MS

    async def _note(self, who: bytes | str, member: str, found: Sequence[MatchedPatient], **asked: str | bool) -> None:
        shown = tuple(each.number or encode_did(each.did or b"") for each in found)
        note = SearchLogEntry(
            time_ms=self._context.wall_ms(),
            who=who if isinstance(who, str) else encode_did(who),
            member=member,
            found=shown,
        )
        await in_thread(self.search_log.add, msgspec.structs.replace(note, **asked))

    def hospitals(self) -> list[str]:
        """Return the other members that treat patients. Before they vote on that, go by their roles and staff."""
        state = self._context.state

        def treats(name: str) -> bool:
            entry = MEMBERS.get(state, name)
            voted = TREATING.get(state, name)
            is_validator = entry is not None and "validator" in entry.roles
            return voted if voted is not None else is_validator or has_enrolled_practitioners(name, state)

        return [name for name in MEMBER_NAMES.get(state) if name != self._context.member and treats(name)]

    async def _ask(
        self, requests: Mapping[str, _Request], service: PeerRpcMethod[_Request, _Answer] = NAMES_SERVICE
    ) -> tuple[list[MatchedPatient], list[str]]:
        responses: dict[str, _Answer] = dict.fromkeys(sorted(requests))
        unknown: list[str] = []

        async def ask(member: str) -> None:
            responses[member] = await service.try_request(self._context.peers, member, requests[member])
            # That hospital may have registered a patient for this search, in a block that this node still lacks.
            if not await self._await_people([did for did, *_ in responses[member] or ()]):
                unknown.append(member)

        async with trio.open_nursery() as nursery:
            for member in requests:
                nursery.start_soon(ask, member)
        state = self._context.state
        found = [
            MatchedPatient(
                did=did, member=member, name=sanitise_text(name), birth_date=sanitise_text(born), is_exact=is_exact
            )
            for member, response in responses.items()
            for did, name, born, is_exact in response or ()
            if PEOPLE.get(state, did) is not None
        ]
        return found, [member for member, response in responses.items() if response is None or member in unknown]

    async def _await_people(self, dids: Sequence[bytes]) -> bool:
        """Wait up to 3 s until this node's ledger has these people. Return whether it has."""
        context = self._context

        def has_all() -> bool:
            return all(PEOPLE.get(context.state, did) is not None for did in dids)

        with trio.move_on_after(REQUEST_TIMEOUT_S):
            while not has_all() and await context.catch_up(context.ledger.head.header.height + 1):
                pass
        return has_all()

    async def _is_peers_clinician(self, peer: str, request: _Request) -> bool:
        # A node that is behind can still answer for a practitioner whom it knows.
        if request.patients or PEOPLE.get(self._context.state, request.practitioner) is None:
            await self._context.catch_up(request.height)
        state = self._context.state
        person = PEOPLE.get(state, request.practitioner)
        # Attack: a member asks in the name of another hospital's practitioner, or of a researcher.
        if not isinstance(person, Practitioner) or not is_member_or_successor(peer, person.member, state):
            return False
        return is_clinician(person) and not enrolment_refusal_code(person, self._context.wall_ms() // 1000, state)

    @DETAILS_SERVICE.handler
    async def on_details_request(self, peer: str, request: _Request) -> _Details:
        """Tell sex and MRN of the patients whom a clinician of the asking member treats."""
        if not await self._is_peers_clinician(peer, request):
            return None
        try:
            found = await in_thread(lambda: self._own(self._released_to(request.practitioner, request.patients)))
        except VaultError as error:
            log.error("cannot answer the request of %s for patients' MRNs: %s", peer, error)
            return None
        return tuple(
            (each.did, each.sex, "" if is_government_id(each.number) else each.number) for each in found if each.did
        )

    @DEATHS_SERVICE.handler
    async def on_deaths_request(self, peer: str, request: _Request) -> _Deaths:
        """Tell which of the patients whom a clinician of the asking member treats have died."""
        if not await self._is_peers_clinician(peer, request):
            return None
        try:
            return await in_thread(lambda: self._own_deaths(self._released_to(request.practitioner, request.patients)))
        except VaultError as error:
            log.error("cannot answer the request of %s for patients' deaths: %s", peer, error)
            return None

    def _released_to(self, who: bytes, patients: Iterable[bytes]) -> list[bytes]:
        """A treatment or an emergency on the ledger can outlast a protection or an opt-out. This blocks."""
        treated = self._treated(who, patients)
        return [did for did in treated if not self._registrar.is_closed_to(did, self._access(who, did))]

    @CONTACTS_SERVICE.handler
    async def on_contacts_request(self, peer: str, request: _Request) -> _Contacts:
        """Tell the telephone numbers of one patient whom a clinician of the asking member treats."""
        if not await self._is_peers_clinician(peer, request):
            return None
        try:
            treated = await in_thread(self._treated_now, request.practitioner, request.patients[:1])
            return await in_thread(self.own_contacts, [did for did in treated if await self._registrar.is_listed(did)])
        except VaultError as error:
            log.error("cannot answer the request of %s for a patient's contacts: %s", peer, error)
            return None

    @DISCOVERY_SERVICE.handler
    async def on_discovery_request(self, peer: str, request: _Request) -> _Answer:
        """Confirm the exact matches who can answer a consent request. This registers nobody."""
        if not await self._is_peers_clinician(peer, request) or TREATING.get(self._context.state, peer) is False:
            return None
        # Attack: somebody tries one birth date after the other, or a list of people.
        if not self._take_discovery_quota(request.practitioner):
            log.warning("a clinician of %s has exceeded %d patient searches an hour", peer, DISCOVERIES_PER_HOUR)
            return None
        name = sanitise_text(request.name)
        born = sanitise_text(request.birth_date)
        try:
            found = {
                each.did: each
                for each in await in_thread(self.close_matches, PatientQuery("", name, born))
                if each.is_exact and each.did and self._can_answer_requests(each.did)
                if await self._registrar.is_listed(each.did)
                if not await in_thread(self._is_blocked, request.practitioner, each.did)
            }
            await self._note(request.practitioner, peer, [*found.values()], name=name, birth_date=born)
            for did in found:
                await in_thread(self.log_discovery, did, peer, request.practitioner)
        except VaultError as error:
            log.error("cannot answer the patient search of %s: %s", peer, error)
            return None
        return tuple((did, each.name, each.birth_date, True) for did, each in found.items())

    @NAMES_SERVICE.handler
    async def on_request(self, peer: str, request: _Request) -> _Answer:
        """Answer for a clinician of the asking member. Answer None if this node cannot, or may not."""
        if await self._is_peers_clinician(peer, request):
            try:
                found = await self._answer(peer, request)
                if found is not None:
                    return tuple((each.did, each.name, each.birth_date, each.is_exact) for each in found if each.did)
            except VaultError as error:
                log.error("cannot answer the request of %s for patients' names: %s", peer, error)
        return None

    async def _answer(self, peer: str, request: _Request) -> list[MatchedPatient] | None:
        if request.patients:
            return await in_thread(lambda: self._own(self._treated(request.practitioner, request.patients)))
        is_asked = TREATING.get(self._context.state, peer) is not False
        query = PatientQuery("", sanitise_text(request.name), sanitise_text(request.birth_date))
        who = request.practitioner
        found, is_finished = await self._in_emergency(query, who, is_for_others=True) if is_asked else ([], True)
        # Without one of the patients, the answer would say that this hospital does not know them.
        found = _once(each for each in found if each.did and is_finished)
        await self.log_disclosure(peer, who, query, found)
        return found if is_finished else None

    async def log_disclosure(self, peer: str, who: bytes, query: PatientQuery, found: Sequence[MatchedPatient]) -> None:
        """Log that an emergency search discloses patients to another hospital. Raises ``SearchLogError``."""
        typed = {"name": sanitise_text(query.name), "birth_date": sanitise_text(query.birth_date)}
        await self._note(who, peer, found, everywhere=True, **typed)


def _once(matches: Iterable[MatchedPatient]) -> list[MatchedPatient]:
    """Return the first match of each patient."""
    found: dict[bytes | str, MatchedPatient] = {}
    for each in matches:
        if each.did or each.name:
            found.setdefault(each.did or each.number, each)
    return list(found.values())
