import pytest
from msgspec.structs import replace

from caretrace.protocol.block import Outcome
from caretrace.protocol.codec import typed_id
from caretrace.protocol.consent import (
    AnswerRequest,
    AskForConsent,
    ConsentGranted,
    ConsentRequested,
    Grant,
    Period,
    Provision,
    RequestDeclined,
    RequestGranted,
    Revoke,
)
from caretrace.protocol.people import Delegate, RevokePractitioner
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.consent import PENDING_REQUESTS_MAX, REQUEST_LIFETIME_MS, REQUESTS_PER_MEMBER_MAX
from tests.support.fixtures.consent_requests_fixtures import WORDS
from tests.support.json_views import audit, list_requests, show_request
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S, Story

DORA = Actor("dora")


@pytest.fixture
def story() -> Story:
    """Pia of north and her record there, ben, a physician of south, and dora, a patient of south."""
    story = Story()
    story.register(DORA, "south")
    return story


def wish(story: Story, patient: Actor | None = None, *, days: int = 30) -> AskForConsent:
    return AskForConsent((patient or story.pia).key, "TREAT", ("laboratory",), story.time_s + days * DAY_S, WORDS)


def ask(story: Story, signer: Actor | None = None, patient: Actor | None = None) -> Outcome:
    return story.do("access.ask", wish(story, patient), [signer or story.ben], "south")


def yes(story: Story, *, to: Actor | None = None, patient: bytes | None = None) -> Grant:
    period = Period(None, story.time_s + 30 * DAY_S)
    provision = Provision(effect="permit", period=period, practitioners=((to or story.ben).key,), purposes=("TREAT",))
    return Grant(provision, None, patient)


def answer(
    story: Story, asked: Outcome, grant: Grant | None, signer: Actor | None = None, payer: str = "north"
) -> Outcome:
    return story.do("consent.answer", AnswerRequest(derived_id(asked.id), grant), [signer or story.pia], payer)


def status(story: Story, asked: Outcome) -> str:
    shown = show_request(story.ledger.state, derived_id(asked.id), story.time_ms)
    assert shown is not None
    return str(shown["status"])


def listed(story: Story, person: Actor, *, is_open: bool = False) -> list[str]:
    found, following = list_requests(
        story.ledger.state, person.key, story.time_ms, before=None, limit=100, is_open=is_open
    )
    assert following is None
    return [each["request"] for each in found]


def test_a_yes_grants_a_consent_in_the_same_step(story: Story) -> None:
    before = story.request()
    asked = ask(story)
    request = derived_id(asked.id)
    open_before = status(story, asked)

    answered = answer(story, asked, yes(story))

    consent = derived_id(answered.id)
    about = (request, story.pia.key, story.ben.key)
    assert before.code == "consent.denied"
    assert isinstance(asked.events[0], ConsentRequested)
    assert answered.events == (ConsentGranted(consent, story.pia.key, None), RequestGranted(*about, consent))
    assert (open_before, status(story, asked)) == ("open", "granted")
    assert story.request().code == "ok"
    # It is a consent like any other.
    assert story.do("consent.revoke", Revoke(consent), [story.pia]).code == "ok"
    assert story.request().code == "consent.denied"


def test_a_no_permits_nothing_and_stands_in_both_trails(story: Story) -> None:
    asked = ask(story)

    declined = answer(story, asked, None)

    request = derived_id(asked.id)
    assert declined.events == (RequestDeclined(request, story.pia.key, story.ben.key, None),)
    assert status(story, asked) == "declined"
    assert story.request().code == "consent.denied"
    for person in (story.pia, story.ben):
        lines = list(audit(story.ledger, person.key, story.ledger.head.height))
        found = [(line["action"], line["request"]) for line in lines if "request" in line]
        assert found == [("ask", typed_id("w", request)), ("decline", typed_id("w", request))]


def test_both_see_their_requests_and_which_can_be_answered(story: Story) -> None:
    first = ask(story)
    answer(story, first, yes(story))
    second = ask(story)

    names = [typed_id("w", derived_id(each.id)) for each in (second, first)]

    for person in (story.pia, story.ben):
        assert listed(story, person) == names
        assert listed(story, person, is_open=True) == names[:1]


def test_a_request_ends_by_itself(story: Story) -> None:
    asked = ask(story)
    story.wait(REQUEST_LIFETIME_MS // 1000)

    late = answer(story, asked, yes(story))

    assert (late.code, status(story, asked)) == ("request.over", "expired")
    assert ask(story).code == "ok"


def test_a_request_ends_with_the_time_that_it_is_for(story: Story) -> None:
    asked = story.do("access.ask", wish(story, days=1), [story.ben], "south")
    story.wait(DAY_S + 1)

    assert answer(story, asked, None).code == "request.over"


def test_whoever_was_declined_asks_again_only_after_the_request_has_ended(story: Story) -> None:
    asked = ask(story)
    again = ask(story)
    answer(story, asked, None)
    declined = ask(story)
    story.wait(REQUEST_LIFETIME_MS // 1000)

    assert (again.code, declined.code, ask(story).code) == ("request.made_before", "request.made_before", "ok")


def test_whoever_asks_for_a_moment_asks_again_only_after_a_day(story: Story) -> None:
    codes = []
    for _ in range(2):
        brief = replace(wish(story), until_s=story.time_s + 2)
        codes.append(story.do("access.ask", brief, [story.ben], "south").code)
        story.wait(5)
    story.wait(DAY_S)

    assert codes == ["ok", "request.made_before"]
    assert ask(story).code == "ok"


def test_the_practitioners_of_one_member_have_a_few_places_at_a_patient(story: Story) -> None:
    staff = [Actor(f"physician {number}") for number in range(REQUESTS_PER_MEMBER_MAX + 1)]
    for each in staff:
        story.enrol(each)

    codes = [ask(story, each).code for each in staff]

    assert codes == ["ok"] * REQUESTS_PER_MEMBER_MAX + ["request.too_many"]
    # The places are those of one patient.
    assert ask(story, staff[-1], DORA).code == "ok"


def test_a_practitioner_waits_for_a_limited_number_of_answers(story: Story) -> None:
    patients = [Actor(f"patient {number}") for number in range(PENDING_REQUESTS_MAX + 1)]
    for each in patients:
        story.register(each)
    *asked, last = [ask(story, patient=each) for each in patients]

    assert {each.code for each in asked} == {"ok"}
    assert last.code == "request.too_many"
    answer(story, asked[0], None, patients[0])
    assert ask(story, patient=patients[-1]).code == "ok"


def test_a_delegate_who_may_grant_answers_for_the_patient(story: Story) -> None:
    asked = ask(story)
    before = answer(story, asked, None, DORA, "south")
    scopes = Delegate(DORA.key, ("consent",), story.time_s + DAY_S)
    story.do("identity.delegate", scopes, [story.pia])

    answered = answer(story, asked, yes(story, patient=story.pia.key), DORA, "south")

    assert before.code == "delegation.not_given"
    assert answered.events[0] == ConsentGranted(derived_id(answered.id), story.pia.key, DORA.key)
    assert story.request().code == "ok"


def test_nobody_answers_what_another_patient_was_asked(story: Story) -> None:
    asked = ask(story)

    # Dora grants a consent of her own, and names pia's request.
    assert answer(story, asked, yes(story), DORA, "south").code == "request.not_yours"
    assert answer(story, asked, None, DORA, "south").code == "delegation.not_given"


def test_a_yes_names_who_asked(story: Story) -> None:
    asked = ask(story)
    story.enrol(Actor("cara"))

    assert answer(story, asked, yes(story, to=Actor("cara"))).code == "request.grants_another"
    assert status(story, asked) == "open"


def test_a_request_is_answered_once(story: Story) -> None:
    asked = ask(story)
    answer(story, asked, None)

    assert answer(story, asked, yes(story)).code == "request.answered"


def test_there_must_be_such_a_request(story: Story) -> None:
    assert story.do("consent.answer", AnswerRequest(bytes(32), None), [story.pia]).code == "request.not_found"


def test_only_a_practitioner_whose_enrolment_holds_asks(story: Story) -> None:
    of_patient = story.do("access.ask", wish(story), [DORA], "south").code
    story.do("identity.revoke_practitioner", RevokePractitioner(story.ben.key), [service("south")], "south")

    assert (of_patient, ask(story).code) == ("identity.not_practitioner", "identity.revoked")


def test_a_request_that_makes_no_sense_is_refused_by_name(story: Story) -> None:
    good = wish(story)
    words = (good.until_s, good.words)
    for said, code in (
        (AskForConsent(story.ben.key, "TREAT", (), *words), "identity.not_patient"),
        (AskForConsent(good.patient, "GOSSIP", (), *words), "purpose.unknown"),
        (AskForConsent(good.patient, "TREAT", ("gossip",), *words), "category.unknown"),
        (AskForConsent(good.patient, "TREAT", (), story.time_s - 1, good.words), "consent.period_over"),
    ):
        assert story.do("access.ask", said, [story.ben], "south").code == code


def test_a_request_from_the_hospital_before_can_only_be_declined() -> None:
    story = Story()
    asked = ask(story)
    story.enrol(story.ben, "west")

    assert [answer(story, asked, grant).code for grant in (yes(story), None)] == ["identity.moved", "ok"]
