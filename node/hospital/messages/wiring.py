"""Connects the components that carry messages."""

from node.hospital.mail.mailer import Subscriptions
from node.hospital.member.context import MemberContext
from node.hospital.messages.announcements import Announcements
from node.hospital.messages.exchange import MessageExchange
from node.hospital.messages.notices import ListRecalls, RecallNotices, VerdictNotices, notice
from node.hospital.messages.store import Details, MessageStore
from node.hospital.records.chart_holds import Closures
from node.hospital.records.guardian_limits import GuardianLimits
from node.hospital.vault.data_keys import DataKeys


class Messages:
    """A member's messages with patients.

    Attributes:
        answering: the components that handle peer requests.
    """

    def __init__(
        self,
        context: MemberContext,
        data_keys: DataKeys,
        limits: GuardianLimits,
        closures: Closures,
        mail: Subscriptions,
        list_recalls: ListRecalls,
    ) -> None:
        """Connect the components; nothing is read or sent yet."""
        self._context = context
        self._mail = mail
        self.store = MessageStore(context, data_keys, limits, closures)
        self.exchange = MessageExchange(context, self.store)
        self.announcements = Announcements(context, data_keys, self.store, mail.announce_message)
        self.recall_notices = RecallNotices(context, self.store, list_recalls)
        self.verdict_notices = VerdictNotices(context, self.store)
        self.answering = (self.exchange, self.announcements)

    async def tell_of_namesake(self, patient: bytes, member: str) -> None:
        """Tell a patient that a member has an unclaimed chart that may be theirs."""
        message = notice("other-file", Details(about=member), self._context.wall_ms(), member)
        await self.store.add(patient, message)

    async def forget(self, person: bytes) -> bool:
        """Destroy a person's messages, announcements and e-mail address. Return whether they had an address."""
        await self.store.forget(person)
        await self.announcements.forget(person)
        return await self._mail.forget(person)
