"""Tells what a change of ``issuer`` or ``person_claim`` does to the people who have logged in.

After such a change, everybody's account is new, and gets a new DID. Patients' blocks follow only if the node recognises
the person (``node.hospital.people.login_accounts``). So ``setup login``, ``login test`` and ``doctor`` warn beforehand.

An *account* is a provider's issuer and a login's *subject*. A *scheme* is the pair of those two settings, and an
account *fits* it if somebody can log in to that account under it (``node.hospital.sso.account_schemes``). A *block* is
a patient's exclusion of a person. It follows to a new DID only once the ledger links that with the old one.
"""

from collections.abc import Sequence
from typing import Literal

from caretrace.answers.staff_links import LoginAccount
from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.operations.operation import NoQuestion
from caretrace.operations.staff_links import LOGIN_ACCOUNTS
from caretrace.protocol.people import FORMER_DIDS_SINCE
from cli.session import home_of_node, load_config_in_force
from cli.summary import format_count
from node.hospital.sso.account_schemes import AccountScheme
from node.settings.config import GatewaySettings

# What a scheme means for an account:
# * "unchanged": it fits, so its DID stays.
# * "linked": its DID is linked with that of an account that fits.
# * "mapped": the operator has named its new account, so the node will link the two.
# * "by fhirUser": the issuer stays, and the node can recognise the person by that claim.
# * "not recognised": blocks will miss the new DID.
Outlook = Literal["unchanged", "linked", "mapped", "by fhirUser", "not recognised"]


class KnownAccounts:
    """The accounts that have logged in at a node. ``can_link`` is false before protocol version 8."""

    def __init__(self, session: Session) -> None:
        """Ask the node."""
        found, _ = call_operation(session, LOGIN_ACCOUNTS, NoQuestion())
        self.accounts = found.accounts
        self.can_link = found.can_link
        in_force = AccountScheme.of(load_config_in_force(home_of_node(session)).gateway)
        # A subject may begin with the claim that is in force now, which a new scheme does not know.
        self._claims = [in_force.person_claim]

    def value_of(self, subject: str, scheme: AccountScheme) -> tuple[str, str]:
        """Return the claim of a subject, and its value."""
        return scheme.split(subject, self._claims)

    def outlooks(self, scheme: AccountScheme) -> list[tuple[LoginAccount, Outlook]]:
        """Return each account, and whether the node recognises its person when they log in under a scheme."""
        current = {each.practitioner.did for each in self.accounts if self._fits(each.issuer, each.subject, scheme)}

        def outlook(account: LoginAccount) -> Outlook:
            if account.practitioner.did in current:
                return "unchanged"
            if not current.isdisjoint(account.former_dids):
                return "linked"
            new = account.mapped_to
            # A mapping by ``fhirUser`` has no subject, so only its issuer can be compared.
            if new and (new.issuer == scheme.issuer if new.fhir_user else self._fits(new.issuer, new.subject, scheme)):
                return "mapped"
            return (
                "by fhirUser"
                if account.issuer == scheme.issuer and account.practitioner.fhir_user
                else "not recognised"
            )

        return [(each, outlook(each)) for each in self.accounts]

    def _fits(self, issuer: str, subject: str, scheme: AccountScheme) -> bool:
        return scheme.fits(issuer, subject, self._claims)

    def format_loss(self, outlooks: Sequence[Outlook]) -> str:
        """Say whose blocks would be lost; empty if nobody's."""
        # "mapped" and "by fhirUser" still need a link on the ledger. So they are losses too while there can be none.
        changed = sum(each not in ("unchanged", "linked") for each in outlooks)
        if changed and not self.can_link:
            return (
                f"{format_count(changed, 'account')} will get a new DID. Patients' blocks cannot follow before "
                f"protocol version {FORMER_DIDS_SINCE}, so let the members vote for that first"
            )
        if lost := outlooks.count("not recognised"):
            return f"{format_count(lost, 'account')} will get a new DID, which patients' blocks miss unless you map it"
        return ""


def describe_coming_loss(session: Session, settings: GatewaySettings) -> str:
    """Say whose blocks these settings would lift; empty if nobody's, or if staff already log in under them.

    Later, the privacy officer's list has those who were missed. People who have left would keep a warning on for ever.

    Raises:
        CareTraceError: the node does not answer.
    """
    known = KnownAccounts(session)
    scheme = AccountScheme.of(settings)
    outlooks = [outlook for _, outlook in known.outlooks(scheme)]
    loss = "" if "unchanged" in outlooks else known.format_loss(outlooks)
    return loss and f"with the issuer {scheme.issuer} and the person_claim {scheme.person_claim}, {loss}"
