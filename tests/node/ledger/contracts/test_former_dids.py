"""Protocol version 8: patients' denials follow a practitioner to a new DID, and their permits do not."""

from random import Random

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.consent import (
    PROVISIONS_MAX,
    PROVISIONS_PER_GRANTEE_MAX,
    ChangeCareTeam,
    EndExclusion,
    Exclude,
    Grant,
    Provision,
    Revoke,
)
from caretrace.protocol.emergency import Vouch
from caretrace.protocol.people import FORMER_DIDS_MAX, Delegate, RevokePractitioner, SetFormerDids
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.access_decisions import decide_for_delegate, max_decisions_per_transaction
from node.ledger.contracts.entries import RECORDS
from node.ledger.views.access import predict_access_decision
from node.ledger.views.delegates import find_delegate_restrictions
from node.ledger.views.ended_access import show_end_of_access
from tests.support.break_glass_ledger import Glass
from tests.support.small_ledger import Actor, service

DENIED = "consent.denied"


def permit(*inner, **criteria):
    return Provision(effect="permit", provisions=inner, **criteria)


def deny(*inner, **criteria):
    return Provision(effect="deny", provisions=inner, **criteria)


class NewKey(Glass):
    """Ben of south has got a second DID, ``new``, at ``member``. The hospital has not linked them yet."""

    def __init__(self, member="south"):
        super().__init__(version=8)
        self.new = Actor("ben-2")
        self.member = member
        self.enrol(self.new, member)
        self.old_ben = {"practitioners": (self.ben.key,)}
        self.new_ben = {"practitioners": (self.new.key,)}
        self.hospital = {"members": (member,)}

    def share(self, *exceptions, **actors):
        return self.grant(permit(*exceptions, purposes=("TREAT",), **(actors or self.hospital)))

    def block(self, denial=None, *, emergency=False):
        outcome = self.do("consent.exclude", Exclude(denial or deny(**self.old_ben), emergency), [self.pia])
        assert outcome.code == "ok"
        return derived_id(outcome.id)

    def team(self, *people):
        joining = tuple(each.key for each in people)
        return derived_id(self.do("consent.change_care_team", ChangeCareTeam(None, joining, ()), [self.pia]).id)

    def link_call(self, *former, who=None, member=None):
        member = member or self.member
        payload = SetFormerDids((who or self.new).key, tuple(each.key for each in former))
        return self.sign("identity.set_former_dids", payload, [service(member)], member)

    def link(self, *former, **others):
        return self.order(self.link_call(*former, **others))[0].code

    def request_by(self, who=None, record=None):
        return self.do("access.request", RequestAccess(record or self.record, "TREAT"), [who or self.new], self.member)

    def read(self, who=None, record=None):
        """Return the ledger's answer, which the preview must have given too."""
        about = ((who or self.new).key, record or self.record, "TREAT")
        predicted = predict_access_decision(self.ledger.state, *about, self.time_s)
        code = self.request_by(who, record).code
        assert predicted.code == code
        return code


@pytest.fixture
def story():
    return NewKey()


@pytest.mark.parametrize("member", ["south", "west"])
def test_a_block_follows_and_ends_open_permits_and_a_mistake_can_be_undone(member):
    story = NewKey(member)
    story.share()
    story.block()
    before = story.request_by()

    assert (before.code, story.link(story.ben), story.read()) == ("ok", "ok", DENIED)
    assert story.serve(derived_id(before.id)).code == DENIED
    assert (story.link(), story.read()) == ("ok", "ok")


# What Pia has chosen, and whether the linked DID then reads her laboratory result and her image.
CHOICES = {
    "no block": (lambda s: s.share(), True, True),
    "a block": (lambda s: (s.share(), s.block()), False, False),
    "a block, and a grant to the new DID": (lambda s: (s.share(**s.new_ben), s.block()), False, False),
    "a block of one category": (
        lambda s: (s.share(), s.block(deny(categories=("imaging",), **s.old_ben))),
        True,
        False,
    ),
    "a block with an exception": (
        lambda s: (s.share(), s.block(deny(permit(categories=("imaging",)), **s.old_ben))),
        False,
        True,
    ),
    "a block of his care team": (lambda s: (s.share(), s.block(deny(care_teams=(s.team(s.ben),)))), False, False),
    "the hospital, except him": (lambda s: s.share(deny(**s.old_ben)), False, False),
    "the hospital, except his care team": (lambda s: s.share(deny(care_teams=(s.team(s.ben),))), False, False),
    "the hospital, but for him only images": (
        lambda s: s.share(deny(permit(categories=("imaging",)), **s.old_ben)),
        False,
        True,
    ),
    "a grant to the old DID": (lambda s: s.share(**s.old_ben), False, False),
    "a grant to his care team": (lambda s: s.share(care_teams=(s.team(s.ben),)), False, False),
    "nobody but the old DID": (lambda s: (s.share(), s.block(deny(permit(**s.old_ben)))), False, False),
    "nobody but the new DID": (lambda s: (s.share(), s.block(deny(permit(**s.new_ben)))), True, True),
    "an exception to a denial of him, below a denial of all": (
        lambda s: (s.share(), s.block(deny(deny(permit(categories=("imaging",)), **s.old_ben)))),
        False,
        False,
    ),
}


@pytest.mark.parametrize("choice", CHOICES)
def test_what_a_linked_did_reads(story, choice):
    choose, *expected = CHOICES[choice]
    image = story.add_record("imaging")
    choose(story)

    assert story.link(story.ben) == "ok"

    assert [story.read(record=record) == "ok" for record in (story.record, image)] == expected


def random_provision(random, story, team, effect, depth, actors):
    categories = random.choice([(), (), ("laboratory",), ("imaging",)])
    others = {"permit": "deny", "deny": "permit"}[effect]
    named = [{}, story.hospital, story.old_ben, story.new_ben, {"care_teams": (team,)}]
    inner = tuple(
        random_provision(random, story, team, others, depth - 1, random.choice(named))
        for _ in range(random.randint(0, 2) if depth else 0)
    )
    return Provision(effect=effect, categories=categories, provisions=inner, **actors)


def test_a_link_never_permits_more_and_keeps_every_denial_of_consents_that_do_not_know_the_new_did():
    changes = 0
    for seed in range(40):
        random = Random(seed)
        story = NewKey()
        records = (story.record, story.add_record("imaging"))
        team = story.team(story.ben)
        grant = random_provision(random, story, team, "permit", 2, story.hospital)
        denial = random_provision(random, story, team, "deny", 2, random.choice([story.old_ben, story.hospital]))
        story.grant(replace(grant, purposes=("TREAT",)))
        story.block(denial)

        def readable(who, story=story, records=records):
            state = story.ledger.state
            checks = {each: predict_access_decision(state, who.key, each, "TREAT", story.time_s) for each in records}
            return {record for record, check in checks.items() if check.code == "ok"}

        before = readable(story.new)
        story.link(story.ben)

        assert readable(story.new) <= before, seed
        if repr(story.new.key) not in repr((grant, denial)):
            assert readable(story.new) == before & readable(story.ben), seed
        changes += readable(story.new) != before
    assert changes >= 5


def test_a_list_binds_only_its_owner_and_counts_as_stated(story):
    third = Actor("ben-3")
    story.enrol(third)
    story.share()
    story.block()
    story.link(story.ben)

    assert (story.link(story.new, who=third), story.read(third)) == ("ok", "ok")
    assert (story.link(story.new, story.ben, who=third), story.read(third)) == ("ok", DENIED)


@pytest.mark.parametrize(("emergency", "code"), [(False, "ok"), (True, DENIED)])
def test_an_emergency_is_blocked_only_if_the_patient_has_said_so(story, emergency, code):
    story.block(emergency=emergency)
    case = story.open_case(story.new)
    story.link(story.ben)

    assert story.cite(case, who=story.new).code == code


def test_an_unjustified_emergency_follows_and_the_new_did_cannot_lift_it_for_the_old_one(story):
    wes = Actor("wes")
    story.enrol(wes, "west")
    story.review(story.open_case(), "unjustified")
    story.open_case(story.new, wes)  # This lifts the hospital's own penalty.
    assert story.emergency(story.new).code == "ok"

    story.link(story.ben)
    assert story.emergency(story.new).code == "emergency.second_needed"

    assert story.do("access.vouch", Vouch(story.pia.key, story.new.key, None), [wes], "west").code == "ok"
    story.review(story.open_case(story.new))
    assert (story.emergency(story.new).code, story.emergency().code) == ("ok", "emergency.second_needed")

    story.review(story.open_case(story.ben, wes), "unjustified")
    story.open_case(story.ben, wes)
    assert story.emergency(story.new).code == "emergency.second_needed"


def test_what_is_hidden_from_a_delegate_stays_hidden_from_the_new_did(story):
    image = story.add_record("imaging")
    wes = Actor("wes")
    story.enrol(wes, "west")
    team = story.team(Actor("somebody"))
    hiding = story.block(deny(categories=("imaging",), **story.old_ben))
    delegation = Delegate(story.new.key, ("read", "consent", "care-team"), story.time_s + 3600)
    assert story.do("identity.delegate", delegation, [story.pia]).code == "ok"
    for_west = Grant(permit(members=("west",), purposes=("TREAT",)), None, patient=story.pia.key)
    assert story.do("consent.grant", for_west, [story.new], "south").code == "ok"

    story.link(story.ben)

    state = story.ledger.state
    own = [
        decide_for_delegate(state, story.new.key, each, RECORDS.get(state, each), "FAMRQT", story.time_s, None)
        for each in (story.record, image)
    ]
    assert [each.is_permitted for each in own] == [True, False]
    assert find_delegate_restrictions(state, story.pia.key, story.new.key, story.time_s).categories == {"imaging"}
    by_grant = [
        story.do("access.request", RequestAccess(each, "TREAT"), [wes], "west") for each in (story.record, image)
    ]
    assert [each.code for each in by_grant] == ["ok", DENIED]
    ways_around = [
        story.do("consent.end_exclusion", EndExclusion(hiding), [story.new], "south"),
        story.do("consent.change_care_team", ChangeCareTeam(team, (wes.key,), (), story.pia.key), [story.new], "south"),
    ]
    assert [each.code for each in ways_around] == ["consent.binds_delegate"] * 2


def test_the_consents_of_a_former_did_count_towards_the_work_of_a_block(story):
    story.block()

    def most():
        return max_decisions_per_transaction(story.ledger.state, story.pia.key, story.new.key, "south")

    story.share()
    before = most()
    story.link(story.ben)

    assert most() == before // 2


def test_long_consents_about_many_former_dids_leave_room_for_one_read(story):
    former = [Actor(f"earlier-{number}") for number in range(FORMER_DIDS_MAX)]
    for each in former:
        story.enrol(each)
    named = {"practitioners": tuple(each.key for each in former)}
    below = PROVISIONS_MAX - 1
    for _ in range(PROVISIONS_PER_GRANTEE_MAX // PROVISIONS_MAX):
        story.share(*[deny(categories=("imaging",))] * below, **named)
        story.block(deny(*[permit(purposes=("HRESCH",))] * below, categories=("imaging",), **named))
    story.share()

    assert (story.link(*former), story.read()) == ("ok", "ok")


def test_a_block_of_a_former_did_looks_like_any_other_end_of_access(story):
    story.share()
    story.link(story.ben)
    story.block()

    ends = [
        show_end_of_access(story.ledger.state, each.key, story.pia.key, story.time_ms)
        for each in (story.ben, story.new)
    ]

    assert ends[0] == ends[1] is not UNSET


def test_a_grant_to_a_former_did_has_never_been_an_access_that_could_end(story):
    consent = story.share(**story.old_ben)
    story.link(story.ben)
    assert story.do("consent.revoke", Revoke(consent), [story.pia]).code == "ok"

    assert show_end_of_access(story.ledger.state, story.new.key, story.pia.key, story.time_ms) is UNSET


@pytest.mark.parametrize(
    ("link", "code"),
    [
        (lambda s: s.link(s.ben, member="west"), "identity.other_member"),
        (lambda s: s.link(s.pia), "identity.not_practitioner"),
        (lambda s: s.link(s.ben, who=s.pia), "identity.not_practitioner"),
        (lambda s: s.link(s.new), "identity.former_repeated"),
        (lambda s: s.link(s.ben, s.ben), "identity.former_repeated"),
    ],
)
def test_only_the_own_hospital_links_and_only_other_practitioners(story, link, code):
    assert link(story) == code


def test_the_event_repeats_the_status_so_that_older_programs_can_read_it(story):
    story.do("identity.revoke_practitioner", RevokePractitioner(story.ben.key), [service("south")], "south")

    outcomes = story.order(story.link_call(story.ben), story.link_call(story.new, who=story.ben))

    assert [type(event).__name__ for each in outcomes for event in each.events] == [
        "PractitionerEnrolled",
        "PractitionerRevoked",
    ]
