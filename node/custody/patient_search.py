"""Finds patients for clinicians, and tells them the names of the patients whom they treat.

Nobody can list patients: a search needs a number, or a name and a birth date. In an emergency the other hospitals are
asked too. Each hospital notes a search before it answers.
"""

import logging
import os
from base64 import b64decode, b64encode
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime
from pathlib import Path
from threading import Lock
from typing import Annotated, NamedTuple

import msgspec
import trio
from msgspec.structs import replace

from node.contracts.emergency import CASES, CaseEntry, permits
from node.contracts.entries import CUSTODIANS, MEMBER_NAMES, MEMBERS, PEOPLE, Practitioner, acts_for, present_name
from node.contracts.people import LINKS, LinkEntry, has_enrolled
from node.contracts.signers import load_signing_keys, validity
from node.contracts.treatment import TREATING
from node.custody.custodian import Custodian
from node.custody.patient_names import NamedPatient, PatientNames
from node.custody.sealing import SealError, open_at_rest, read_link, seal_at_rest
from node.custody.threads import in_thread
from node.custody.vault import VaultError, VaultUnreachableError
from node.custody.wire import LINKED_ANSWER, LINKED_REQUEST, LINKED_SERVICE, LinkedRequest, Peers, PeerUnreachableError
from node.fhir.people import TEXT_MAX, birth_dates, distance, one_line
from node.keys.did import encode_did
from node.keys.private_file import sync_folder
from storage.ledger import Ledger
from storage.schema.codec import Bytes32, DecodeError, Form, Uint, Value, encode
from storage.schema.declaring import StateReader

log = logging.getLogger("caretrace.custody")


# --- Who has searched -------------------------------------------------------------------------------------------------
# The notes are for the privacy officer: one file a day, and one sealed line for each search.


_NOTE_SUBJECT = b"search"
_NOTES_FILE = "searches-{}.sealed"


class NoteError(VaultUnreachableError):
    """A search cannot be noted, so it is not answered."""

    code = "search.not_noted"


class SearchNote(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """One search, with what was typed.

    Attributes:
        who, member: the practitioner's DID and hospital; for the operator or an office, who they said they are.
        patient: the DID that was looked up, instead of a number or a name.
        everywhere: it was an emergency, and all hospitals were asked.
        found: this hospital's numbers of the patients who were shown; DIDs for those of other hospitals.
    """

    time_ms: int
    who: str
    member: str
    number: str = ""
    name: str = ""
    birth_date: str = ""
    patient: str = ""
    everywhere: bool = False
    found: tuple[str, ...] = ()


class SearchNotes:
    """The notes of one member. It blocks on the disk."""

    def __init__(self, folder: Path, custodian: Custodian) -> None:
        """Use a folder that backups include. It is created with the first note."""
        self._folder = folder
        self._custodian = custodian
        self._writing = Lock()

    def add(self, note: SearchNote) -> None:
        """Store a note durably.

        Raises:
            NoteError: it is not stored.
        """
        path = self._folder / _NOTES_FILE.format(datetime.fromtimestamp(note.time_ms / 1000, UTC).date())
        sealed = seal_at_rest(self._custodian.encryption_key, msgspec.msgpack.encode(note), _NOTE_SUBJECT)
        try:
            self._folder.mkdir(mode=0o700, exist_ok=True)
            with self._writing, open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab") as file:
                is_new = not file.tell()
                # The line break comes first, because a crash may have cut off the line before.
                file.write(b"\n" + b64encode(sealed))
                file.flush()
                os.fsync(file.fileno())
            if is_new:
                sync_folder(self._folder)
        except OSError as error:
            raise NoteError(f"the node cannot note the search in {path}: {error.strerror}") from None

    def read(self, first: date, last: date) -> Iterator[SearchNote | None]:
        """Yield the notes of some days in UTC, the newest first; None for a line that is damaged."""
        for path in sorted(self._folder.glob(_NOTES_FILE.format("*")), reverse=True):
            if _NOTES_FILE.format(first) <= path.name <= _NOTES_FILE.format(last):
                yield from map(self._opened, reversed(path.read_bytes().split()))

    def _opened(self, line: bytes) -> SearchNote | None:
        try:
            content = open_at_rest(self._custodian.encryption_secrets, b64decode(line), _NOTE_SUBJECT)
            return msgspec.msgpack.decode(content, type=SearchNote)
        except (SealError, ValueError):
            return None


# --- Searches ---------------------------------------------------------------------------------------------------------


NAMES_SERVICE = "custody.names"
# A clinician at a bedside waits for this.
REQUEST_TIMEOUT_S = 3.0
FOUND_MAX = 10
PATIENTS_MAX = 100
NUMBERS_PER_HOUR = 120
_HOUR_MS = 3_600_000
_FOUND_FOR_MS = 12 * _HOUR_MS

Text = Annotated[str, msgspec.Meta(max_length=2 * TEXT_MAX + 1)]
Treats = Callable[[StateReader, bytes, Practitioner, bytes, int], bool]
"""Tells whether a practitioner treats a patient at a time."""


class Query(Value, frozen=True):
    """What somebody has typed: a number, or a name and a birth date."""

    number: Text = ""
    name: Text = ""
    birth_date: Text = ""


class Match(msgspec.Struct, frozen=True, kw_only=True):
    """A patient as a hospital knows them. Other hospitals state no number and no address."""

    did: bytes | None
    member: str
    name: str
    birth_date: str
    is_exact: bool = True
    number: str = ""
    address: str = ""


class SearchError(Exception):
    """A search is refused; ``code`` is stable."""

    def __init__(self, code: str, detail: str, field: str) -> None:
        """Give the code, the reason, and the field to correct."""
        super().__init__(detail)
        self.code, self.field = code, field


class _Request(Value, frozen=True):
    """A practitioner's search in an emergency, or the patients whose names they need."""

    practitioner: Bytes32
    height: Uint
    name: Text
    birth_date: Text
    patients: Annotated[tuple[Bytes32, ...], msgspec.Meta(max_length=PATIENTS_MAX)]


_Named = tuple[Bytes32, Text, Text, bool]
_Answer = Annotated[tuple[_Named, ...], msgspec.Meta(max_length=PATIENTS_MAX)] | None
_REQUEST: Form[_Request] = Form(_Request, 8192)
_ANSWER: Form[_Answer] = Form(_Answer, PATIENTS_MAX * 2048)


def is_clinician(person: object) -> bool:
    """Tell whether a person may learn patients' names. Researchers, for example, may not."""
    return isinstance(person, Practitioner) and person.role not in ("researcher", "ethics-board", "clerk")


class PatientSearch:
    """Searches this hospital's patients, asks other hospitals, and answers them."""

    def __init__(
        self,
        member: str,
        ledger: Ledger,
        names: PatientNames,
        notes: SearchNotes,
        peers: Peers,
        treats: Treats,
        wall_ms: Callable[[], int],
        catch_up: Callable[[int], Awaitable[bool]],
    ) -> None:
        """``catch_up`` waits until this node has a height, and returns whether it has."""
        self.names = names
        self.notes = notes
        self._member = member
        self._ledger = ledger
        self._peers = peers
        self._treats = treats
        self._wall_ms = wall_ms
        self._catch_up = catch_up
        self._found: dict[tuple[bytes, bytes], tuple[int, Match]] = {}
        self._hour = 0
        self._tried = defaultdict[bytes, set[str]](set)

    @property
    def today(self) -> date:
        """The day in UTC."""
        return datetime.fromtimestamp(self._wall_ms() / 1000, UTC).date()

    async def find(self, query: Query, who: bytes | str, *, everywhere: bool = False) -> tuple[list[Match], list[str]]:
        """Return the patients that fit, the best first, and the hospitals that did not answer.

        ``who`` is a practitioner of this hospital, or the name of somebody who works in an office.

        Raises:
            SearchError: the query is incomplete or malformed.
            NoteError: the search cannot be noted.
        """
        self._check(query, who, everywhere=everywhere)
        found, silent = await in_thread(self._matches, query, False), list[str]()
        if everywhere and isinstance(who, bytes):
            request = _Request(who, self._ledger.head.header.height, query.name, query.birth_date, ())
            others, silent = await self._ask(dict.fromkeys(self._hospitals(), request))
            found += [each for each in _once(others) if each.did not in {own.did for own in found}]
        found.sort(key=lambda each: not each.is_exact)
        await self._note(who, self._member, found, everywhere=everywhere, **msgspec.structs.asdict(query))
        if isinstance(who, bytes):
            self._remember(who, found)
        return found, silent

    def _check(self, query: Query, who: bytes | str, *, everywhere: bool) -> None:
        if (everywhere or not query.number) and not (query.name and query.birth_date):
            detail = "give the name and the birth date" + ("" if everywhere else ", or the hospital's number")
            raise SearchError("search.incomplete", detail, "birth_date" if query.name else "name")
        if query.birth_date and not birth_dates(query.birth_date, self.today):
            detail = "this is not a possible birth date; write it like 1951-02-09 or 9.2.1951"
            raise SearchError("search.birth_date", detail, "birth_date")
        if isinstance(who, bytes) and not query.birth_date:
            # Attack: somebody tries one number after the other, and so lists all patients.
            if self._hour != self._wall_ms() // _HOUR_MS:
                self._hour, self._tried = self._wall_ms() // _HOUR_MS, defaultdict(set)
            if query.number not in self._tried[who] and len(self._tried[who]) >= NUMBERS_PER_HOUR:
                detail = f"you have tried {NUMBERS_PER_HOUR} numbers in this hour; add the patient's birth date"
                raise SearchError("search.too_many", detail, "birth_date")
            self._tried[who].add(query.number)

    def _matches(self, query: Query, is_for_others: bool) -> list[Match]:
        days = birth_dates(query.birth_date, self.today)
        ranked: list[tuple[int, NamedPatient]] = []
        for each in self.names.by_typed_number(query.number) if query.number else ():
            if not days or each.person.birth_date in {day[:end] for day in days for end in (4, 7, 10)}:
                differs = query.name and distance(query.name, each.person) != 0
                ranked.append((1 if differs else -1, each))
        for each in (each for day in days if query.name for each in self.names.by_birth_date(day)):
            wrong = distance(query.name, each.person, needs_given=is_for_others)
            is_whole = each.person.birth_date in days
            # With only a year, a vague name would fit too many.
            if wrong is not None and (is_whole or distance(query.name, each.person, needs_given=True) == 0):
                ranked.append((wrong + (not is_whole), each))
        ranked.sort(key=lambda each: each[0])
        matches = (self._match(each, is_exact=wrong <= 0) for wrong, each in ranked if each.did or not is_for_others)
        return _once(matches)[:FOUND_MAX]

    def _match(self, patient: NamedPatient, *, is_exact: bool = True) -> Match:
        person = patient.person
        return Match(
            did=patient.did,
            member=self._member,
            name=person.name,
            birth_date=person.birth_date,
            is_exact=is_exact,
            number=patient.number,
            address=person.address,
        )

    async def names_of(self, patients: Sequence[bytes], who: bytes | None) -> tuple[list[Match], list[str]]:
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
                await self._note(who, self._member, [each], patient=encode_did(each.did))
                self._remember(who, [each])
        state, wanted = self._ledger.state, defaultdict[str, list[bytes]](list)
        for did in treated - {each.did for each in found} - lately.keys():
            sponsor = PEOPLE.get(state, did)
            names = (*CUSTODIANS.get(state, did), sponsor.member if sponsor else self._member)
            for member in {present_name(name, state) for name in names} - {self._member}:
                wanted[member].append(did)
        height = self._ledger.head.header.height
        others, silent = await self._ask(
            {to: _Request(who, height, "", "", tuple(dids)) for to, dids in wanted.items()}
        )
        return _once([*found, *lately.values(), *(each for each in others if each.did in treated)]), silent

    def _own(self, patients: Iterable[bytes]) -> list[Match]:
        return [self._match(each) for each in map(self.names.by_did, patients) if each and each.person.name]

    def _treated(self, who: bytes, patients: Iterable[bytes]) -> set[bytes]:
        state, now_ms = self._ledger.state, self._wall_ms()
        person = PEOPLE.get(state, who)
        assert isinstance(person, Practitioner), "the caller has checked the practitioner"
        return {each for each in patients if self._treats(state, who, person, each, now_ms)}

    def _remember(self, who: bytes, found: Iterable[Match]) -> None:
        """Let the headings of the next pages name the patients whom a clinician has found."""
        while self._found and not self._is_fresh(next(iter(self._found.values()))[0]):
            del self._found[next(iter(self._found))]
        for each in found:
            if each.did and each.name:
                self._found.pop((who, each.did), None)
                # This hospital's own names are read again each time, because they may be corrected or forgotten.
                kept = each if each.member != self._member else replace(each, did=None, name="")
                self._found[who, each.did] = self._wall_ms(), kept

    def _is_fresh(self, time_ms: int) -> bool:
        return self._wall_ms() < time_ms + _FOUND_FOR_MS

    async def _note(self, who: bytes | str, member: str, found: Sequence[Match], **asked: str | bool) -> None:
        shown = tuple(each.number or encode_did(each.did or b"") for each in found)
        note = SearchNote(
            time_ms=self._wall_ms(), who=who if isinstance(who, str) else encode_did(who), member=member, found=shown
        )
        await in_thread(self.notes.add, msgspec.structs.replace(note, **asked))

    def _hospitals(self) -> list[str]:
        """Return the other members that treat patients. Before they vote on that, go by their roles and staff."""
        state = self._ledger.state

        def treats(name: str) -> bool:
            entry, voted = MEMBERS.get(state, name), TREATING.get(state, name)
            is_validator = entry is not None and "validator" in entry.roles
            return voted if voted is not None else is_validator or has_enrolled(name, state)

        return [name for name in MEMBER_NAMES.get(state) if name != self._member and treats(name)]

    async def _ask(self, requests: Mapping[str, _Request]) -> tuple[list[Match], list[str]]:
        answers: dict[str, _Answer] = dict.fromkeys(sorted(requests))

        async def ask(member: str) -> None:
            try:
                answer = await self._peers.request(member, NAMES_SERVICE, encode(requests[member]), REQUEST_TIMEOUT_S)
                answers[member] = _ANSWER.decode(answer)
            except (PeerUnreachableError, DecodeError) as error:
                log.warning("%s did not answer a question about patients' names: %s", member, error)

        async with trio.open_nursery() as nursery:
            for member in requests:
                nursery.start_soon(ask, member)
        state = self._ledger.state
        found = [
            Match(did=did, member=member, name=one_line(name), birth_date=one_line(born), is_exact=is_exact)
            for member, answer in answers.items()
            for did, name, born, is_exact in answer or ()
            if PEOPLE.get(state, did) is not None
        ]
        return found, [member for member, answer in answers.items() if answer is None]

    async def on_request(self, peer: str, payload: bytes) -> bytes:
        """Answer for a clinician of the asking member. Answer None if this node cannot, or may not."""
        with suppress(DecodeError):
            request = _REQUEST.decode(payload)
            # A node that is behind can still answer for a practitioner whom it knows.
            if request.patients or PEOPLE.get(self._ledger.state, request.practitioner) is None:
                await self._catch_up(request.height)
            state = self._ledger.state
            person = PEOPLE.get(state, request.practitioner)
            # Attack: a member asks in the name of another hospital's practitioner, or of a researcher.
            is_fit = isinstance(person, Practitioner) and acts_for(peer, person.member, state) and is_clinician(person)
            if is_fit and isinstance(person, Practitioner) and not validity(person, self._wall_ms() // 1000, state):
                try:
                    found = await self._answer(peer, request)
                    return encode(tuple((each.did, each.name, each.birth_date, each.is_exact) for each in found))
                except VaultError as error:
                    log.error("a question of %s about patients' names cannot be answered: %s", peer, error)
        return encode(None)

    async def _answer(self, peer: str, request: _Request) -> list[Match]:
        if request.patients:
            return await in_thread(lambda: self._own(self._treated(request.practitioner, request.patients)))
        typed = {"name": one_line(request.name), "birth_date": one_line(request.birth_date)}
        is_asked = TREATING.get(self._ledger.state, peer) is not False
        found = await in_thread(self._matches, Query(**typed), True) if is_asked else []
        await self._note(request.practitioner, peer, found, everywhere=True, **typed)
        return found


def _once(matches: Iterable[Match]) -> list[Match]:
    """Return the first match of each patient."""
    found: dict[bytes | str, Match] = {}
    for each in matches:
        if each.did or each.name:
            found.setdefault(each.did or each.number, each)
    return list(found.values())


# --- A patient's other files in an emergency --------------------------------------------------------------------------
# A link between two files is sealed to the patient's own hospital. So the node where the emergency was opened asks that
# hospital's node, which answers while the emergency is open on its own ledger.


class OpenedLink(NamedTuple):
    """An active link, with the other DID if this member can open the link and the other DID has signed it."""

    entry: LinkEntry
    other: bytes | None


def links_of(custodian: Custodian, state: StateReader, patient: bytes) -> Iterator[OpenedLink]:
    """Yield a patient's links. Only those sealed to this member show the other DID."""
    for entry in LINKS.get(state, patient):
        found = read_link(custodian.encryption_secrets, entry.sealed, custodian.chain_id, patient)
        # Attack: a patient says that somebody else's DID is theirs, and signs it with a key of their own.
        is_signed = found is not None and found[1] in load_signing_keys(state, found[0])
        yield OpenedLink(entry, found[0] if found is not None and is_signed else None)


class LinkedFiles:
    """Finds the other files of a patient for an emergency, here and at the patient's hospital."""

    def __init__(
        self,
        custodian: Custodian,
        ledger: Ledger,
        peers: Peers,
        wall_ms: Callable[[], int],
        catch_up: Callable[[int], Awaitable[bool]],
    ) -> None:
        """``catch_up`` waits until this node has a height, and returns whether it has."""
        self._custodian = custodian
        self._ledger = ledger
        self._peers = peers
        self._wall_ms = wall_ms
        self._catch_up = catch_up

    async def find(self, case: bytes, entry: CaseEntry) -> tuple[list[bytes], list[str]]:
        """Return the DIDs of the patient's other files, and the name of the member that did not answer, if any."""
        found = self._known(entry.patient)
        patient = PEOPLE.get(self._ledger.state, entry.patient)
        assert patient is not None, "an emergency is about a patient"
        member, hospital = self._custodian.member, present_name(patient.member, self._ledger.state)
        if hospital == member or not acts_for(member, entry.member, self._ledger.state):
            return found, []
        request = encode(LinkedRequest(case, entry.height))
        try:
            answer = await self._peers.request(hospital, LINKED_SERVICE, request, REQUEST_TIMEOUT_S)
            others = LINKED_ANSWER.decode(answer)
        except (PeerUnreachableError, DecodeError) as error:
            log.warning("%s did not say whether a patient has other files: %s", hospital, error)
            others = None
        return list(dict.fromkeys([*found, *(others or ())])), [hospital] if others is None else []

    async def on_request(self, peer: str, payload: bytes) -> bytes:
        """Answer the member whose practitioner has opened the emergency. Answer None if this node cannot tell."""
        try:
            request = LINKED_REQUEST.decode(payload)
        except DecodeError as error:
            log.warning("%s sent a malformed request for linked files: %s", peer, error)
            return encode(None)
        if not await self._catch_up(request.height):
            return encode(None)
        entry = CASES.get(self._ledger.state, request.case)
        # Attack: a member asks for a patient's other files without an emergency of its own.
        if entry is None or not acts_for(peer, entry.member, self._ledger.state) or not permits(entry, self._wall_ms()):
            return encode(None)
        return encode(tuple(self._known(entry.patient)))

    def _known(self, patient: bytes) -> list[bytes]:
        links = links_of(self._custodian, self._ledger.state, patient)
        return [link.other for link in links if link.other is not None]
