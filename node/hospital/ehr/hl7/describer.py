"""Checks an HL7 v2 message, and derives its entry in the inbox."""

from msgspec.structs import replace

from node.formats.hl7v2.content import possible_types, reports_wrong_patient
from node.formats.hl7v2.events import Hl7Event, control_id, parse_hl7_event
from node.hospital.ehr.hl7.adt import RELATING_EVENTS, AdtHandler
from node.hospital.ehr.hl7.errors import INVALID, NO_MRN, Hl7MessageError
from node.hospital.ehr.hl7.inbox_store import InboxEntry, MessageFailure
from node.hospital.ehr.hl7.message_store import message_name
from node.hospital.member.context import MemberContext
from node.hospital.vault.data_keys import DataKeyStore
from node.settings.config import EhrSettings


class MessageDescriber:
    """Reads messages with one hospital's settings."""

    def __init__(
        self,
        context: MemberContext,
        settings: EhrSettings,
        data_keys: DataKeyStore,
        handler: AdtHandler,
        *,
        is_test_network: bool,
    ) -> None:
        """A node of a test network takes messages for training too."""
        self._wall_ms = context.wall_ms
        self._settings = settings
        self._digest = data_keys.digest
        self._handler = handler
        self._takes_tests = is_test_network or settings.mllp_test_messages

    def describe(self, message: bytes) -> InboxEntry:
        """Return a message's entry. Raise ``Hl7MessageError`` for one that could never be carried out."""
        notice = self._parse(message)
        content = self._digest(message_name(message))
        is_stored = notice.kind in map(str.upper, self._settings.mllp_store)
        entry = InboxEntry(
            id=self._digest(f"{notice.fingerprint} {content}"),
            content=content,
            received_ms=self._wall_ms(),
            size_bytes=len(message),
            kind=notice.kind[:8],
            event=notice.event[:8],
            control_id=control_id(message),
            types=(*sorted(possible_types(message, notice.kind)),) if is_stored else (),
            relates_mrns=notice.kind == "ADT" and notice.event in RELATING_EVENTS,
            reports_wrong_patient=is_stored and reports_wrong_patient(message),
        )
        try:
            mrns = self._handler.check(notice)
        except Hl7MessageError as error:
            if error.code != NO_MRN:
                raise
            # It is kept, because the usual cause is a wrong setting.
            values = tuple(each.value for patient in notice.subjects for each in patient.identifiers)
            return replace(entry, identifiers=values, failure=MessageFailure(error.code, str(error), "refused"))
        protected = (each for each in notice.subjects if any(each.protections.values()))
        protects = tuple(mrn for each in protected for mrn in self._handler.own_mrns(each.identifiers))
        return replace(entry, mrns=mrns, protects=protects)

    def _parse(self, message: bytes) -> Hl7Event:
        try:
            notice = parse_hl7_event(message)
        except ValueError as error:
            raise Hl7MessageError(INVALID, str(error)) from None
        if not (notice.is_production or self._takes_tests):
            advice = "On a test system, set source.mllp_test_messages"
            raise Hl7MessageError(INVALID, f"the message is for training or debugging (MSH-11). {advice}")
        return notice
