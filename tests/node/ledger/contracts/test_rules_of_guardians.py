"""From version 5 on, guardians cannot shut each other out, may erase, and leave nothing that nobody can end."""

import pytest

from caretrace.protocol.block import Outcome
from caretrace.protocol.consent import EndExclusion, Exclude, Grant, Revoke
from caretrace.protocol.people import Delegate, EndDelegation
from caretrace.protocol.record import ErasureRequested, RequestErasure
from caretrace.protocol.transaction import derived_id
from caretrace.protocol.versions import RELEASED
from node.ledger.execution.includable import AdmissionError, check_delegate_exclusions
from tests.support.fixtures.guardians_fixtures import DORA, appoint, end
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S, Story

MUM = Actor("mum")


def with_guardian(version: int = RELEASED) -> Story:
    story = Story(version=version)
    for each in (DORA, MUM):
        story.register(each, "west")
    appoint(story)
    return story


def exclude(story: Story, *people: Actor) -> Outcome:
    denial = provision(effect="deny", practitioners=tuple(each.key for each in people))
    return story.do("consent.exclude", Exclude(denial, True, story.pia.key), [DORA], "west")


def hospital_ends(story: Story, exclusion: Outcome, member: str = "north") -> str:
    return story.do("consent.end_exclusion", EndExclusion(derived_id(exclusion.id)), [service(member)], member).code


@pytest.mark.parametrize(("version", "code"), [(4, "ok"), (5, "guardian.excluded")])
def test_a_guardian_cannot_exclude_another_one(version: int, code: str) -> None:
    story = with_guardian(version)
    appoint(story, guardian=MUM)

    assert (exclude(story, story.ben, MUM).code, exclude(story, story.ben).code) == (code, "ok")


def test_under_older_versions_the_guardians_node_rejects_such_an_exclusion() -> None:
    story = with_guardian(version=4)
    appoint(story, guardian=MUM)
    denial = provision(effect="deny", practitioners=(MUM.key,))
    call = story.sign("consent.exclude", Exclude(denial, False, story.pia.key), [DORA], "west")

    with pytest.raises(AdmissionError, match="cannot exclude another guardian"):
        check_delegate_exclusions(call, story.ledger.state, story.time_s)


def test_the_hospital_ends_an_exclusion_from_before_the_other_guardians_appointment() -> None:
    story = with_guardian()
    exclusion = exclude(story, MUM)
    assert hospital_ends(story, exclusion) == "guardian.rule_stays"

    appoint(story, guardian=MUM)

    assert hospital_ends(story, exclusion) == "ok"


@pytest.mark.parametrize("ending", ["by a hospital", "by the guardian", "expired"])
def test_only_an_attesting_hospital_ends_a_guardians_rules_and_only_after_the_guardianship(ending: str) -> None:
    story = with_guardian()
    exclusion = exclude(story)
    grant = Grant(provision(practitioners=(story.ben.key,), purposes=("TREAT",)), None, story.pia.key)
    consent = derived_id(story.do("consent.grant", grant, [DORA], "west").id)
    assert hospital_ends(story, exclusion) == "guardian.rule_stays"

    if ending == "expired":
        story.wait(31 * DAY_S)
    elif ending == "by a hospital":
        end(story, "north")
    else:
        story.do("identity.end_delegation", EndDelegation(story.pia.key, DORA.key), [DORA], "west")

    assert [hospital_ends(story, exclusion, each) for each in ("west", "south")] == ["guardian.rule_stays", "ok"]
    assert story.do("consent.revoke", Revoke(consent), [service("north")], "north").code == "ok"


def test_no_hospital_ends_a_rule_of_the_patient_or_of_her_own_delegate() -> None:
    story = with_guardian()
    end(story, "north")
    story.do("identity.delegate", Delegate(DORA.key, ("consent",), story.time_s + DAY_S), [story.pia])
    made = [exclude(story), story.do("consent.exclude", Exclude(provision(effect="deny"), False), [story.pia])]

    assert [hospital_ends(story, each) for each in made] == ["guardian.rule_stays"] * 2


def test_before_version_5_a_hospital_ends_nothing_and_a_guardian_erases_nothing() -> None:
    story = with_guardian(version=4)
    exclusion = exclude(story)
    assert story.do("record.request_erasure", RequestErasure(story.record), [DORA], "west").code == "record.not_yours"
    end(story, "north")

    assert hospital_ends(story, exclusion) == "identity.unknown"


def test_a_guardian_for_consents_asks_for_an_erasure_unless_the_patient_hides_something_from_them() -> None:
    story = with_guardian()

    def erase(who: Actor) -> Outcome:
        return story.do("record.request_erasure", RequestErasure(story.record), [who], "west")

    appoint(story, guardian=MUM, scopes=("read",))
    assert erase(MUM).code == "record.not_yours"
    story.do("identity.delegate", Delegate(MUM.key, ("read", "consent"), story.time_s + DAY_S), [story.pia])
    assert erase(MUM).code == "record.not_yours"
    denial = provision(effect="deny", practitioners=(DORA.key,))
    hidden = derived_id(story.do("consent.exclude", Exclude(denial, False), [story.pia]).id)
    assert erase(DORA).code == "consent.binds_delegate"
    story.do("consent.end_exclusion", EndExclusion(hidden), [story.pia])

    assert erase(DORA).events == (ErasureRequested(story.record, story.pia.key, ("north",)),)
