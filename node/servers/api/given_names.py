"""The routes with which a patient's pages store and fetch the encrypted names that she gives to other people.

``routes`` explains the arguments of ``@route``.
"""

from typing import Annotated

import msgspec

from caretrace.answers.people import GivenNames
from node.hospital.member.threads import in_thread
from node.hospital.people.given_names import GIVEN_NAMES
from node.hospital.services import NodeServices
from node.hospital.vault.tables import StoredTable
from node.ledger.contracts.entries import PEOPLE, Patient, latest_successor_or_self
from node.servers.api import authorization
from node.servers.api.responses import PathDid, ProblemError, parse_did_param
from node.servers.api.routes import DisclosureLevel, route

SEALED_BYTES_MAX = 32_000
"""Room for about 300 names."""


class NewGivenNames(msgspec.Struct, forbid_unknown_fields=True, frozen=True):
    """The whole list, encrypted to the patient's key, in base64."""

    sealed: Annotated[bytes, msgspec.Meta(min_length=1, max_length=SEALED_BYTES_MAX)]


class GivenNameRoutes:
    """Only a patient's own hospital keeps her list, because that is where she asks to be forgotten."""

    def __init__(self, services: NodeServices) -> None:
        self._services = services

    @route(
        "GET /v1/people/{did}/given-names",
        reveals=DisclosureLevel.REGISTRATION,
        people=authorization.allow_person_in_path,
    )
    async def given_names(self, did: PathDid) -> GivenNames:
        """The names that a patient has given to other people, encrypted to her key."""
        patient = parse_did_param(did, "did")
        if not self._is_own_patient(patient):
            return GivenNames(kept_here=False, sealed=b"")
        sealed = await in_thread(self._lists.get, patient, reads_only=True)
        return GivenNames(kept_here=True, sealed=sealed or b"")

    @route(
        "POST /v1/people/{did}/given-names",
        reveals=DisclosureLevel.REGISTRATION,
        people=authorization.allow_person_in_path,
    )
    async def replace_given_names(self, did: PathDid, body: NewGivenNames) -> GivenNames:
        """Replace the encrypted names that a patient has given to other people."""
        patient = parse_did_param(did, "did")
        if not self._is_own_patient(patient):
            raise ProblemError(409, "given_names.other_hospital", "only a patient's own hospital keeps these names")
        await in_thread(self._lists.put, patient, body.sealed)
        return GivenNames(kept_here=True, sealed=body.sealed)

    @property
    def _lists(self) -> StoredTable[bytes, bytes]:
        return GIVEN_NAMES.open(self._services.held_records.data_keys)

    def _is_own_patient(self, did: bytes) -> bool:
        state = self._services.ledger.state
        person = PEOPLE.get(state, did)
        own = self._services.context.member
        return isinstance(person, Patient) and latest_successor_or_self(person.member, state) == own
