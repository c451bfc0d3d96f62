"""Asks patients for consents, in the name of people who are logged in. Patients answer on their page."""

from caretrace.keys.encryption import SealError, Words, seal_words
from caretrace.protocol.consent import AskForConsent
from caretrace.protocol.emergency import SealedWords
from caretrace.protocol.ids import IdKind
from caretrace.protocol.transaction import derived_id
from node.hospital.member.threads import in_thread
from node.hospital.services import NodeServices
from node.hospital.sso.schemas import ConsentRequest, ConsentRequestId, FailureKind, SsoRequestError, parse_did_field
from node.hospital.sso.users import LoginJournal, UserTransactionSender, UserWithKeys, require_accepted
from node.ledger.contracts.entries import MEMBERS, PEOPLE, Patient, latest_successor_or_self


class ConsentRequester:
    """Signs requests for a consent with the keys that this node keeps."""

    def __init__(self, services: NodeServices, sender: UserTransactionSender, journal: LoginJournal) -> None:
        self._services = services
        self._sender = sender
        self._journal = journal

    async def request_consent(self, user: UserWithKeys, request: ConsentRequest) -> ConsentRequestId:
        """Ask a patient for a consent. The message is encrypted to them, their hospital and the requester.

        Raises:
            SsoRequestError: the ledger refuses, for example because this person has asked before, or has not decided.
        """
        state = self._services.ledger.state
        did = parse_did_field(request.patient, "patient")
        patient = PEOPLE.get(state, did)
        if not isinstance(patient, Patient):
            raise SsoRequestError(
                FailureKind.NOT_FOUND, "identity.not_patient", "the ledger has no such patient", field="patient"
            )
        hospital = MEMBERS.get(state, latest_successor_or_self(patient.member, state))
        readers = [patient.sealing_key, user.keys.sealing_key, *([hospital.encryption_key] if hospital else [])]
        about = Words(self._services.custodian.chain_id, did, user.did)
        try:
            justification = tuple(SealedWords(reader, seal_words(reader, request.words, about)) for reader in readers)
        except SealError as error:
            raise SsoRequestError(FailureKind.INVALID, "request.invalid", str(error), field="words") from None
        login = await in_thread(self._journal.record_login, user.login, self._services.wall_ms() // 1000)
        payload = AskForConsent(did, request.purpose, request.categories, request.until_s, justification, login)
        outcome = await self._sender.commit(payload, [user.keys.signing])
        require_accepted(outcome)
        return ConsentRequestId(request=IdKind.REQUEST.id(derived_id(outcome.id)))
