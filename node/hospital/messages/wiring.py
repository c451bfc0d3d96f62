"""Connects the components that carry messages."""

from node.hospital.access_log.daily_entries import DailyAccessLogger
from node.hospital.mail.mailer import MailSubscriptions
from node.hospital.member.context import MemberContext
from node.hospital.messages.announcements import AnnouncementWorker
from node.hospital.messages.exchange import PatientMessageExchange
from node.hospital.messages.notices import ListRecalls, RecallNoticeWorker, UnjustifiedAccessNoticeWorker, build_notice
from node.hospital.messages.recall_lookup import PatientProductLookup
from node.hospital.messages.store import MessageStore, PrivateMessageDetails
from node.hospital.messages.withdrawn_corrections import WithdrawnCorrectionLookup
from node.hospital.records.release.chart_holds import ChartHolds
from node.hospital.records.search.delegate_filter import DelegateFilter
from node.hospital.records.search.record_search import RecordSearchService
from node.hospital.supply_chain.implants import ImplantRegistry
from node.hospital.vault.data_keys import DataKeyStore


class MessagingComponents:
    """A member's messages with patients.

    Attributes:
        answering: the components that handle peer requests.
    """

    def __init__(
        self,
        context: MemberContext,
        data_keys: DataKeyStore,
        limits: DelegateFilter,
        chart_holds: ChartHolds,
        mail: MailSubscriptions,
        list_recalls: ListRecalls,
        *,
        records: RecordSearchService,
        implants: ImplantRegistry,
        access_log: DailyAccessLogger,
    ) -> None:
        """Connect the components; nothing is read or sent yet."""
        self.context = context
        self._mail = mail
        self.store = MessageStore(context, data_keys, limits, chart_holds)
        self.exchange = PatientMessageExchange(context, self.store)
        self.announcements = AnnouncementWorker(context, data_keys, self.store, mail.announce_message)
        self.recall_notices = RecallNoticeWorker(context, self.store, list_recalls)
        self.verdict_notices = UnjustifiedAccessNoticeWorker(context, self.store)
        self.recall_lookup = PatientProductLookup(context, self.store, records, implants, access_log)
        self.withdrawn_corrections = WithdrawnCorrectionLookup(context, self.store)
        self.answering = (
            self.exchange,
            self.announcements,
            self.announcements.watermarks,
            self.recall_lookup,
            self.withdrawn_corrections,
        )

    async def notify_of_possible_match(self, patient: bytes, member: str) -> None:
        """Tell a patient that a member has an unclaimed chart that may be theirs."""
        message = build_notice("other-file", PrivateMessageDetails(about=member), self.context.wall_ms(), member)
        await self.store.add(patient, message)

    async def forget(self, person: bytes) -> bool:
        """Destroy a person's messages, announcements and e-mail address. Return whether they had an address."""
        await self.store.forget(person)
        await self.announcements.forget(person)
        return await self._mail.forget(person)
