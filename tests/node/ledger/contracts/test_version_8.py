"""Protocol version 8 as a whole: what a network has from before its vote, with links and withdrawals after it."""

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.consent import EndExclusion, Exclude, Provision
from caretrace.protocol.members import Upgrade
from caretrace.protocol.people import SetFormerDids
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.protocol import version_in_force
from tests.support.fixtures.guardians_fixtures import DORA, appoint
from tests.support.governance_ledger import Council, card
from tests.support.small_ledger import Actor, service

BEN_2 = Actor("ben-2")


class Upgrading(Council):
    """Under version 7, Pia shares with south, where Ben has a second DID."""

    def __init__(self):
        super().__init__(version=7)
        self.enrol(BEN_2)
        self.grant(Provision(effect="permit", members=("south",), purposes=("TREAT",)))
        self.blocking_ben = Provision(effect="deny", practitioners=(self.ben.key,))

    def vote_for_version_8(self):
        at_ms = (self.time_ms // 60_000 + 2) * 60_000
        proposal = self.decide(Upgrade(8, at_ms).proposed_by("north"), "north", "south", "east")
        self.time_ms = at_ms
        self.order()
        assert version_in_force(self.ledger.state) == 8
        return proposal

    def link(self, *former):
        call = SetFormerDids(BEN_2.key, tuple(each.key for each in former))
        assert self.do("identity.set_former_dids", call, [service("south")], "south").code == "ok"

    def second_did_reads(self):
        return self.do("access.request", RequestAccess(self.record, "TREAT"), [BEN_2], "south").code

    def block_ben_as_guardian(self):
        return self.do("consent.exclude", Exclude(self.blocking_ben, False, self.pia.key), [DORA], "west")


def with_two_guardians():
    """Dora and Ben's second DID are Pia's guardians."""
    story = Upgrading()
    story.register(DORA, "west")
    assert [appoint(story, guardian=each).code for each in (DORA, BEN_2)] == ["ok", "ok"]
    return story


def test_an_old_block_follows_after_the_link_and_not_by_the_vote_alone():
    story = Upgrading()
    assert story.do("consent.exclude", Exclude(story.blocking_ben, False), [story.pia]).code == "ok"

    story.vote_for_version_8()
    assert story.second_did_reads() == "ok"
    story.link(story.ben)
    assert story.second_did_reads() == "consent.denied"
    story.link()
    assert story.second_did_reads() == "ok"


def test_an_old_proposal_can_be_withdrawn_after_the_vote_but_not_an_accepted_one():
    story = Upgrading()
    proposal = story.proposed(card("abbey"))
    assert story.vote(proposal, "north", approve=False).code == "proposal.already_voted"

    upgrade = story.vote_for_version_8()

    assert story.vote(proposal, "north", approve=False).code == "ok"
    assert story.entry(proposal).ending == "rejected"
    assert story.vote(upgrade, "north", approve=False).code == "proposal.closed"


def test_a_guardian_cannot_exclude_the_other_one_by_a_linked_did_until_the_link_is_removed():
    story = with_two_guardians()
    story.vote_for_version_8()

    story.link(story.ben)
    assert story.block_ben_as_guardian().code == "guardian.excluded"
    story.link()
    assert story.block_ben_as_guardian().code == "ok"


def test_the_hospital_can_end_a_guardians_old_exclusion_once_a_link_makes_it_name_the_other_guardian():
    story = with_two_guardians()
    ending = EndExclusion(derived_id(story.block_ben_as_guardian().id))
    story.vote_for_version_8()
    assert story.do("consent.end_exclusion", ending, [service("north")]).code == "guardian.rule_stays"

    story.link(story.ben)

    assert story.do("consent.end_exclusion", ending, [service("north")]).code == "ok"
