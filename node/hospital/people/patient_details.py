"""Tells clinicians who a chart's patient is: name, sex, MRN, death and telephone numbers.

Each hospital that knows the patient decides by ``ReaderRights`` what it tells.
"""

import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial

import trio
from msgspec.structs import replace

from node.formats.fhir.patient_matching import (
    SEXES,
    PhoneContact,
    is_government_id,
    sanitise_text,
)
from node.hospital.member.context import MemberContext
from node.hospital.member.hooks import RequiredHook
from node.hospital.member.threads import in_thread
from node.hospital.people.death_register import DeathRegister
from node.hospital.people.demographics_store import PatientWithDemographics
from node.hospital.people.name_requests import (
    CONTACTS_SERVICE,
    DEATHS_SERVICE,
    DETAILS_SERVICE,
    NAMES_SERVICE,
    ContactsResponse,
    DeathsResponse,
    DetailsResponse,
    MatchedPatient,
    NameRequest,
    NamesResponse,
    ask_for_names,
    distinct_matches,
    is_peers_clinician,
)
from node.hospital.people.patient_search import PatientSearch
from node.hospital.people.reader_rights import ReaderRights, RightsLoader
from node.hospital.vault.errors import VaultError
from node.ledger.contracts.entries import CUSTODIANS, PEOPLE
from node.ledger.contracts.signers import active_members_or_successors

log = logging.getLogger("caretrace.custody")


class PatientDetails:
    """Reads this hospital's demographics, asks other hospitals for theirs, and answers them."""

    identified_as = RequiredHook[Callable[[PatientWithDemographics], PatientWithDemographics | None]]()
    """Returns the survivor of a merged chart, or the named patient with whom a placeholder is merged. It blocks."""

    def __init__(
        self, context: MemberContext, search: PatientSearch, rights_of: RightsLoader, deaths: DeathRegister
    ) -> None:
        self._context = context
        self._search = search
        self._names = search.names
        self._rights_of = rights_of
        self._deaths = deaths

    async def names_of(self, patients: Sequence[bytes], who: bytes | None) -> tuple[list[MatchedPatient], list[str]]:
        """Return the names that a clinician may learn of some patients, and the hospitals that did not answer.

        Without ``who``, return the names that this hospital has.
        """
        found = await in_thread(self._own, patients, who)
        if who is None:
            return found, []
        treated = await in_thread(self._treated, who, patients)
        lately = self._search.found_lately(who, patients)
        for each in found:
            if each.did and each.did not in treated and each.did not in lately:
                await self._search.log_naming(who, each.did, each)
        others, silent = await ask_for_names(self._context, self._requests(who, treated - {each.did for each in found}))
        # A name or birth date may have been corrected since the search.
        return distinct_matches([*found, *(each for each in others if each.did in treated), *lately.values()]), silent

    def _requests(self, who: bytes, patients: Iterable[bytes]) -> dict[str, NameRequest]:
        """Return a request to each other current member that has registered one of some patients, or keeps records."""
        state = self._context.state
        wanted = defaultdict[str, list[bytes]](list)
        for did in patients:
            sponsor = PEOPLE.get(state, did)
            names = (*CUSTODIANS.get(state, did), sponsor.member if sponsor else self._context.member)
            for member in {*active_members_or_successors(names, state)} - {self._context.member}:
                wanted[member].append(did)
        height = self._context.ledger.head.header.height
        return {to: NameRequest(who, height, "", "", tuple(dids)) for to, dids in wanted.items()}

    async def deaths(self, patients: Sequence[bytes], who: bytes) -> tuple[list[tuple[bytes, str, str]], set[str]]:
        """Return DID, hospital and day of each death that a treating clinician is told, and the silent hospitals."""
        silent = dict[str, NameRequest]()
        treated = await in_thread(self._treated, who, patients)
        responses = {self._context.member: await in_thread(self._own_deaths, treated)}

        async def ask(member: str, request: NameRequest) -> None:
            response = await DEATHS_SERVICE.try_request(self._context.peers, member, request)
            if response is None:
                silent[member] = request
            responses[member] = response or ()

        async with trio.open_nursery() as nursery:
            for member, request in self._requests(who, treated).items():
                nursery.start_soon(ask, member, request)
        told = ((did, member, sanitise_text(day)) for member, response in responses.items() for did, day in response)
        return sorted(each for each in told if each[0] in treated), await self._of_readable_charts(silent)

    async def contacts(self, patient: bytes, who: bytes) -> tuple[list[PhoneContact], set[str]]:
        """Return whom to telephone, as all hospitals tell a treating clinician, and the silent hospitals."""
        silent = dict[str, NameRequest]()
        treated = await in_thread(self._reachable, who, [patient])
        responses = {"": await in_thread(self.own_contacts, treated)}

        async def ask(member: str, request: NameRequest) -> None:
            told = await CONTACTS_SERVICE.try_request(self._context.peers, member, request)
            if told is None:
                silent[member] = request
            responses[member] = tuple(PhoneContact(*map(sanitise_text, each)) for each in told or ())

        async with trio.open_nursery() as nursery:
            for member, request in self._requests(who, treated).items():
                nursery.start_soon(ask, member, request)
        contacts = [*dict.fromkeys(each for member in sorted(responses) for each in responses[member])]
        return contacts, await self._of_readable_charts(silent)

    async def _of_readable_charts(self, silent: Mapping[str, NameRequest]) -> set[str]:
        """Return the silent hospitals that the clinician may learn of. Each shows a hospital that a patient uses."""

        def may_read_any(request: NameRequest) -> bool:
            return any(self._rights_of(request.practitioner, each).may_read for each in request.patients)

        return {member for member, request in silent.items() if await in_thread(may_read_any, request)}

    def own_contacts(self, patients: Iterable[bytes]) -> tuple[PhoneContact, ...]:
        """Return the telephone numbers that this hospital has for some patients. This blocks on the disk."""
        return tuple(each for known in map(self._names.by_did, patients) if known for each in known.person.contacts)

    def _own_deaths(self, patients: Iterable[bytes]) -> tuple[tuple[bytes, str], ...]:
        days = ((did, self._deaths.death_of(did)) for did in patients if self._names.by_did(did))
        return tuple((did, day) for did, day in days if day is not None)

    async def with_details(self, matches: Sequence[MatchedPatient], who: bytes) -> list[MatchedPatient]:
        """Add sex and MRN to the matches of other hospitals, as far as these tell them to a clinician."""
        height = self._context.ledger.head.header.height
        known = dict[tuple[str, bytes | None], tuple[str, str]]()

        async def ask(member: str) -> None:
            dids = tuple(each.did for each in matches if each.did and each.member == member)
            response = await DETAILS_SERVICE.try_request(
                self._context.peers, member, NameRequest(who, height, "", "", dids)
            )
            for did, sex, mrn in response or ():
                known[member, did] = sex if sex in SEXES else "", sanitise_text(mrn)

        async with trio.open_nursery() as nursery:
            for member in {each.member for each in matches} - {self._context.member}:
                nursery.start_soon(ask, member)
        told = ((each, known.get((each.member, each.did), (each.sex, each.number))) for each in matches)
        return [replace(each, sex=sex, number=mrn) for each, (sex, mrn) in told]

    def own_patient(self, chart: bytes, who: bytes | None) -> PatientWithDemographics | None:
        """Return a chart's patient. A merged one has her present name if a clinician may learn that. This blocks."""
        known = self._names.by_did(chart)
        if who is None or known is None or not known.person.name:
            return known
        named = self.identified_as(known)
        if named and named.did and self._rights_of(who, named.did).may_learn_identity:
            return named._replace(did=chart)
        return known

    def other_registrations(self, charts: Iterable[bytes], who: bytes, shown_mrn: str | None) -> dict[str, str]:
        """Return the further MRNs of merged charts, with the names that a clinician may learn. This blocks."""
        found = dict[str, str]()
        for known in filter(None, map(self._names.by_did, self._treated(who, charts))):
            found |= dict.fromkeys(self._names.retired_mrns(known), "")
            found[self._names.shown_mrn(known)] = known.person.name
        return {mrn: found[mrn] for mrn in sorted(found) if mrn != shown_mrn and not is_government_id(mrn)}

    def _own(self, patients: Iterable[bytes], who: bytes | None) -> list[MatchedPatient]:
        known = (self.own_patient(each, who) for each in patients)
        return [
            replace(MatchedPatient.of(self._context.member, each), number=self._names.shown_mrn(each))
            for each in known
            if each and each.person.name
        ]

    def _treated(self, who: bytes, patients: Iterable[bytes]) -> set[bytes]:
        """For this hospital's own clinicians, the ledger alone decides."""
        return {each for each in patients if ReaderRights(self._context, who, each).may_learn_identity}

    def _reachable(self, who: bytes, patients: Iterable[bytes]) -> list[bytes]:
        return [each for each in patients if self._rights_of(who, each).may_learn_contacts]

    # --- Answering other hospitals ------------------------------------------------------------------------------------

    def _released(self, request: NameRequest) -> list[bytes]:
        return [
            each
            for each in dict.fromkeys(request.patients)
            if self._rights_of(request.practitioner, each).may_learn_identity
        ]

    async def _answer[T](self, peer: str, request: NameRequest, read: Callable[[], Awaitable[T]]) -> T | None:
        """Answer for a clinician of the asking member. Answer None if this node cannot, or may not."""
        if not await is_peers_clinician(self._context, peer, request):
            return None
        try:
            return await read()
        except VaultError as error:
            log.error("cannot answer the request of %s about patients: %s", peer, error)
            return None

    async def _released_matches(self, request: NameRequest) -> list[MatchedPatient]:
        return await in_thread(lambda: self._own(self._released(request), request.practitioner))

    @NAMES_SERVICE.handler
    async def on_names_request(self, peer: str, request: NameRequest) -> NamesResponse:
        """Tell the names of some patients. A request without patients is an emergency's search."""
        if request.patients:
            found = await self._answer(peer, request, partial(self._released_matches, request))
        else:
            found = await self._answer(peer, request, partial(self._search.answer_emergency, peer, request))
        if found is None:
            return None
        return tuple((each.did, each.name, each.birth_date, each.is_exact) for each in found if each.did)

    @DETAILS_SERVICE.handler
    async def on_details_request(self, peer: str, request: NameRequest) -> DetailsResponse:
        """Tell sex and MRN, but no number that a state has issued."""
        found = await self._answer(peer, request, partial(self._released_matches, request))
        if found is None:
            return None
        return tuple(
            (each.did, each.sex, "" if is_government_id(each.number) else each.number) for each in found if each.did
        )

    @DEATHS_SERVICE.handler
    async def on_deaths_request(self, peer: str, request: NameRequest) -> DeathsResponse:
        """Tell which of some patients have died."""

        async def read() -> DeathsResponse:
            return await in_thread(lambda: self._own_deaths(self._released(request)))

        return await self._answer(peer, request, read)

    @CONTACTS_SERVICE.handler
    async def on_contacts_request(self, peer: str, request: NameRequest) -> ContactsResponse:
        """Tell the telephone numbers of one patient."""

        async def read() -> ContactsResponse:
            patient = request.patients[:1]
            return await in_thread(lambda: self.own_contacts(self._reachable(request.practitioner, patient)))

        return await self._answer(peer, request, read)
