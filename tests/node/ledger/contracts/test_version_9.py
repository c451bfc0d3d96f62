"""Protocol version 9: stops, the end of a delegate's grants, genetics in emergencies, recoveries and key changes."""

import pytest
from msgspec.structs import replace

from caretrace.protocol.access import DiscloseRecords, RequestAccess
from caretrace.protocol.consent import (
    AnswerRequest,
    AskForConsent,
    ChangeCareTeam,
    ConsentRevoked,
    Exclude,
    Grant,
    Period,
    Revoke,
    SharingStopped,
    StopSharing,
    at_height,
)
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.members import Upgrade
from caretrace.protocol.people import AppointGuardian, Delegate, EndDelegation, RegisterPatient
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.refusals import explain
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.entries import CONSENTS
from node.ledger.contracts.members import KEY_CHANGES_MAX
from node.ledger.contracts.signers import ACTIVATION_END_S
from node.ledger.execution.includable import AdmissionError, check_method_in_protocol_version
from tests.support.break_glass_ledger import JUSTIFICATION, Glass
from tests.support.fixtures import recovered_keys_fixtures as recovery
from tests.support.fixtures.guardians_fixtures import DORA, appoint, end
from tests.support.governance_ledger import Council
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, of_member, service
from tests.support.story import DAY_S

BEN = Actor("ben").key
TO_BEN = provision(practitioners=(BEN,), purposes=("TREAT",))
TAG = b"t" * 16


class Nine(Council, Glass):
    def __init__(self, version=9, parameters=None):
        super().__init__(parameters, version=version)
        self.register(DORA, "west")
        self.enrol(self.ben, days=2000)

    def upgrade(self):
        at_ms = (self.time_ms // 60_000 + 2) * 60_000
        self.decide(Upgrade(9, at_ms).proposed_by("north"), "north", "south", "east")
        self.time_ms = at_ms
        self.order()

    def signed(self, call, by=None):
        return self.sign(DECLARED[type(call)].name, call, [by or self.pia], "west" if by else "north")

    def act(self, call, by=None):
        return self.order(self.signed(call, by))[0]

    def now(self, call):
        return at_height(call, self.ledger.head.height)

    def delegate(self, days):
        assert self.act(Delegate(DORA.key, ("consent",), self.time_s + days * DAY_S)).code == "ok"

    def dora_grants(self, root=TO_BEN):
        outcome = self.act(Grant(root, None, self.pia.key), DORA)
        assert outcome.code == "ok"
        return derived_id(outcome.id)

    def reads_after(self, days=0):
        self.wait(days * DAY_S)
        return self.request().code == "ok"


# --- Stops ------------------------------------------------------------------------------------------------------------

STOP_BEN = StopSharing(BEN, None)
INNER_DENIAL = provision("deny", provisions=(provision(),))
NURSES = provision(roles=("south/nurse",), purposes=("TREAT",))
SOUTH = provision(members=("south",), purposes=("TREAT",))
GROUPED = provision("deny", purposes=("TREAT",), provisions=(provision(practitioners=(BEN,)),))
BUT_BEN = provision(members=("south",), purposes=("TREAT",), provisions=(provision("deny", practitioners=(BEN,)),))


@pytest.mark.parametrize(
    ("root", "stop", "is_stopped"),
    [
        (TO_BEN, STOP_BEN, True),
        (GROUPED, STOP_BEN, True),
        (provision("deny", practitioners=(BEN,), purposes=("TREAT",), provisions=(provision(),)), STOP_BEN, True),
        (provision("deny", practitioners=(BEN,), purposes=("TREAT",), provisions=(INNER_DENIAL,)), STOP_BEN, True),
        (SOUTH, StopSharing(None, "south"), True),
        (NURSES, StopSharing(None, "south"), True),
        (NURSES, StopSharing(None, "south/nurse"), True),
        (SOUTH, StopSharing(None, "south/nurse"), False),
        (SOUTH, STOP_BEN, False),
        (BUT_BEN, STOP_BEN, False),
        (TO_BEN, StopSharing(None, "south"), False),
        (provision(purposes=("TREAT",)), STOP_BEN, False),
    ],
)
def test_a_stop_ends_the_committed_and_the_waiting_grants_to_its_recipient(root, stop, is_stopped):
    story = Nine()
    committed = story.grant(root)
    waiting = story.signed(story.now(Grant(root, None)))

    stopped = story.act(stop)

    revoked = [ConsentRevoked(committed, story.pia.key, None)] * is_stopped
    assert stopped.events == (SharingStopped(story.pia.key, None), *revoked)
    assert (CONSENTS.get(story.ledger.state, committed).ended_ms is not None) == is_stopped
    assert story.order(waiting)[0].code == ("consent.stopped" if is_stopped else "ok")
    assert story.act(story.now(Grant(root, None))).code == "ok"


def test_after_a_stop_a_grant_without_a_height_is_refused_and_so_is_an_older_answer():
    story = Nine()
    ask = AskForConsent(story.pia.key, "TREAT", (), story.time_s + DAY_S, JUSTIFICATION)
    answer = AnswerRequest(derived_id(story.do("access.ask", ask, [story.ben], "south").id), Grant(TO_BEN, None))
    older = story.now(answer)

    story.act(STOP_BEN)

    assert [story.act(each).code for each in (Grant(TO_BEN, None), answer, older)] == ["consent.stopped"] * 3
    assert not story.reads_after()
    assert story.act(story.now(answer)).code == "ok"
    assert story.reads_after()


@pytest.mark.parametrize(("ahead", "code"), [(-1, "consent.stopped"), (0, "ok"), (1, "consent.stopped")])
def test_a_grant_cannot_pass_a_stop_by_naming_a_block_that_does_not_exist_yet(ahead, code):
    story = Nine()
    story.act(STOP_BEN)

    assert story.act(at_height(Grant(TO_BEN, None), story.ledger.head.height + ahead)).code == code


def test_a_stop_ends_open_permits_and_never_an_exclusion():
    story = Nine()
    story.grant(TO_BEN)
    all_but_ben = provision("deny", categories=("note",), provisions=(provision(practitioners=(BEN,)),))
    hidden = story.act(Exclude(all_but_ben, False))
    permit = derived_id(story.request().id)

    story.act(STOP_BEN)

    assert story.serve(permit).code == "consent.denied"
    assert CONSENTS.get(story.ledger.state, derived_id(hidden.id)).ended_ms is None


def test_a_stop_ends_more_grants_than_its_outcome_can_name():
    story = Nine()
    story.delegate(30)
    story.order(*(story.signed(Grant(TO_BEN, None)) for _ in range(64)))

    stopped = story.act(StopSharing(BEN, None, story.pia.key), DORA)

    assert (stopped.code, len(stopped.events), story.reads_after()) == ("ok", 61, False)


def test_only_the_patient_or_her_delegate_stops_and_only_her_own_care_team():
    story = Nine()
    team = derived_id(story.act(ChangeCareTeam(None, (BEN,), ())).id)
    story.grant(provision(care_teams=(team,), purposes=("TREAT",)))

    assert story.act(StopSharing(team, None, story.pia.key), DORA).code == "delegation.not_given"
    assert story.act(StopSharing(team, None), DORA).events == (SharingStopped(DORA.key, None),)
    assert [story.act(StopSharing(*each)).code for each in ((None, None), (team, "south"))] == [
        "consent.one_recipient"
    ] * 2
    assert story.reads_after()
    story.act(StopSharing(team, None))
    assert not story.reads_after()


def test_a_node_takes_a_patients_stop_but_no_transaction_that_an_older_primary_would_drop():
    story = Nine()
    call = DiscloseRecords((story.add_record("note"),), "north", "TREAT", None, None)

    for accepted in (story.signed(STOP_BEN), story.sign("access.disclose", call, [story.ben, service("north")])):
        check_method_in_protocol_version(accepted, story.ledger.state)
    with pytest.raises(AdmissionError, match="patients cannot"):
        check_method_in_protocol_version(
            story.sign("access.disclose", call, [story.pia, service("north")]), story.ledger.state
        )


# --- A delegate's grants ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("version", "outlasts"), [(8, True), (9, False)])
@pytest.mark.parametrize("is_ended", [True, False])
def test_a_delegates_grant_ends_with_the_delegation_and_nothing_revives_it(version, outlasts, is_ended):
    story = Nine(version)
    story.delegate(30)
    story.dora_grants()
    if version == 8:
        story.upgrade()
    assert story.reads_after(29)

    if is_ended:
        story.act(EndDelegation(story.pia.key, DORA.key))

    assert story.reads_after(0 if is_ended else 2) == outlasts
    story.delegate(30)
    story.dora_grants(NURSES)
    assert story.reads_after() == outlasts


@pytest.mark.parametrize(("late_s", "is_kept"), [(0, True), (1, False)])
def test_a_renewal_keeps_a_grant_only_up_to_the_delegations_last_second(late_s, is_kept):
    story = Nine()
    until_s = story.time_s + DAY_S
    story.act(Delegate(DORA.key, ("consent",), until_s))
    story.dora_grants()
    story.time_ms = (until_s + late_s) * 1000 - 1000  # The next block is a second later.

    story.delegate(30)

    assert story.reads_after(1) == is_kept


def test_a_stop_in_a_terms_last_second_ends_the_grant_so_that_no_renewal_keeps_it():
    story = Nine()
    until_s = story.time_s + DAY_S
    story.act(Delegate(DORA.key, ("consent",), until_s))
    story.dora_grants()
    story.time_ms = (until_s - 1) * 1000

    outcomes = story.order(story.signed(STOP_BEN), story.signed(Delegate(DORA.key, ("consent",), until_s + DAY_S)))

    assert ([each.code for each in outcomes], story.reads_after()) == (["ok", "ok"], False)


def test_all_grants_of_a_delegate_end_with_her_and_are_stored_as_she_has_signed_them():
    story = Nine()
    story.delegate(30)
    revoked, _ = story.dora_grants(), story.dora_grants(SOUTH)
    story.dora_grants()
    story.act(Revoke(revoked))

    story.act(EndDelegation(story.pia.key, DORA.key))

    assert not story.reads_after()
    assert CONSENTS.get_as_signed(story.ledger.state, revoked).provision == TO_BEN
    assert story.act(STOP_BEN).events == (SharingStopped(story.pia.key, None),)


def test_a_renewal_keeps_a_grant_until_the_end_that_was_signed():
    story = Nine()
    story.delegate(30)
    story.dora_grants(
        provision(practitioners=(BEN,), purposes=("TREAT",), period=Period(None, story.time_s + 50 * DAY_S))
    )

    story.delegate(365)

    assert [story.reads_after(49), story.reads_after(2)] == [True, False]


def test_a_grant_that_was_signed_for_longer_ends_with_the_delegation():
    story = Nine()
    story.delegate(30)

    story.dora_grants(replace(TO_BEN, period=Period(None, story.time_s + 50 * DAY_S)))

    assert [story.reads_after(29), story.reads_after(2)] == [True, False]


def test_the_patients_own_grant_and_a_delegates_exclusion_outlast_the_delegation():
    story = Nine()
    story.delegate(30)
    story.grant(TO_BEN)
    note = story.add_record("note")
    story.act(Exclude(provision("deny", categories=("note",)), False, story.pia.key), DORA)

    story.act(EndDelegation(story.pia.key, DORA.key))

    assert (story.reads_after(100), story.request(note).code) == (True, "consent.denied")


def test_grants_that_ended_with_a_delegation_leave_room_for_the_patients():
    story = Nine(parameters=Parameters(consents_per_grantee_max=1))
    story.delegate(30)
    story.dora_grants()
    assert story.act(Grant(TO_BEN, None)).code == "consent.too_many"

    story.act(EndDelegation(story.pia.key, DORA.key))

    assert story.act(Grant(TO_BEN, None)).code == "ok"


@pytest.mark.parametrize(("is_ended", "days"), [(True, 90), (False, 120)])
def test_a_guardians_grant_lasts_90_days_longer(is_ended, days):
    story = Nine()
    appoint(story, days=30)
    story.dora_grants()

    if is_ended:
        end(story, "north")

    assert [story.reads_after(days - 1), story.reads_after(2)] == [True, False]


def test_a_guardianship_that_is_renewed_late_keeps_its_grants():
    story = Nine()
    appoint(story, days=30)
    story.dora_grants()
    story.wait(60 * DAY_S)

    appoint(story, days=365)

    assert story.reads_after(400)


def test_a_guardianship_may_have_the_latest_end_that_can_be_encoded():
    story = Nine()
    call = AppointGuardian(story.pia.key, DORA.key, ("consent",), 2**63 - 1)
    assert story.do("identity.appoint_guardian", call, [service("north"), service("south")], "south").code == "ok"

    story.dora_grants()

    assert story.reads_after(400)


def test_an_accounts_grant_on_its_activated_chart_keeps_its_provision():
    story = Nine()
    chart = Actor("chart")
    keyless = RegisterPatient(of_member("north", "encryption").sealing_key)
    assert story.do("identity.register_patient", keyless, [chart, service("north")]).code == "ok"
    activation = AppointGuardian(chart.key, DORA.key, ("consent",), ACTIVATION_END_S)
    assert story.do("identity.appoint_guardian", activation, [service("north")]).code == "ok"

    copy = story.act(Grant(TO_BEN, None, chart.key), DORA)

    assert CONSENTS.get(story.ledger.state, derived_id(copy.id)).provision == TO_BEN


# --- Genetics in emergencies ------------------------------------------------------------------------------------------


def add_labelled(story, category):
    call = RegisterRecord(story.pia.key, category, (TAG,), 2020, b"c" * 32, b"pointer")
    return derived_id(story.do("record.register", call, [service("north")]).id)


def test_only_an_emergency_from_after_the_vote_covers_genetics():
    story = Nine(8)
    genetic = story.add_record("genetics")
    before = story.open_case()

    story.upgrade()

    cases = (before, story.open_case(), story.open_case(categories=("genetics",)))
    assert [story.cite(case, genetic).code for case in cases] == ["case.category_other", "ok", "ok"]


@pytest.mark.parametrize("is_older", [True, False])
@pytest.mark.parametrize(
    ("names", "hides_topic"), [("categories", True), ("tags", True), ("records", True), ("practitioners", False)]
)
def test_an_older_exclusion_of_a_topic_keeps_only_genetic_records_closed(names, hides_topic, is_older):
    story = Nine(8)
    records = (add_labelled(story, "genetics"), add_labelled(story, "note"))
    values = {"categories": ("genetics", "note"), "tags": (TAG,), "records": records, "practitioners": (BEN,)}
    steps = [lambda: story.act(Exclude(provision("deny", **{names: values[names]}), False)), story.upgrade]
    for step in steps if is_older else reversed(steps):
        step()

    case = story.open_case()

    codes = [
        story.do("access.request", RequestAccess(each, "ETREAT", case), [story.ben], "south").code for each in records
    ]
    assert codes == ["consent.denied" if is_older and hides_topic else "ok", "ok"]


NO_GENETICS = provision("deny", categories=("genetics",))
ALL_BUT_A_TOPIC = provision("deny", provisions=(provision(tags=(TAG,)),))
BEN_BUT_NO_GENETICS = provision("deny", provisions=(provision(practitioners=(BEN,), provisions=(NO_GENETICS,)),))


@pytest.mark.parametrize(
    ("rule", "code"),
    [
        (Exclude(BEN_BUT_NO_GENETICS, False), "consent.denied"),
        (Exclude(ALL_BUT_A_TOPIC, False), "ok"),
        (Grant(replace(TO_BEN, purposes=("TREAT", "ETREAT"), provisions=(NO_GENETICS,)), None), "ok"),
    ],
    ids=["a denial within an exclusion", "a permit within an exclusion", "a denial within a grant"],
)
def test_only_a_denial_in_an_older_exclusion_hides_a_topic_at_any_depth(rule, code):
    story = Nine(8)
    genetic = story.add_record("genetics")
    assert story.act(rule).code == "ok"

    story.upgrade()

    assert story.cite(story.open_case(), genetic).code == code


def test_an_emergency_of_version_0_still_reads_although_it_knows_no_aspects_of_a_record():
    story = Glass(version=0)

    assert story.cite(story.open_case()).code == "ok"


# --- Recoveries and key changes ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(("version", "refused"), [(8, ["joining"]), (9, ["joining", "leaving"])])
def test_nobody_leaves_a_care_team_during_a_recovery_but_it_can_be_stopped(version, refused):
    story = Nine(version)
    story.register(recovery.EMIL, "east")
    team = derived_id(story.act(ChangeCareTeam(None, (BEN,), ())).id)
    recovery.choose(story, (DORA, recovery.EMIL))
    assert [recovery.start(story).code, recovery.confirm(story).code] == ["ok", "ok"]

    outcomes = [story.act(ChangeCareTeam(team, *change)) for change in (((DORA.key,), ()), ((), (BEN,)))]

    refusals = [(each.code, explain(each)[0]) for each in outcomes if each.code != "ok"]
    assert refusals == [("recovery.under_way", field) for field in refused]
    assert version == 8 or story.act(StopSharing(team, None)).code == "ok"


def test_a_node_gets_new_keys_eight_times_in_any_24_hours_also_just_after_the_vote():
    story = Nine(8)
    keys = (Actor(f"key {number}").key for number in range(99))

    def rekey():
        return story.replace_keys("west", node_key=next(keys)).code

    assert [rekey(), rekey()] == ["ok", "member.keys_too_soon"]
    story.upgrade()
    assert rekey() == "ok"
    story.wait(DAY_S // 2)
    assert [rekey() for _ in range(KEY_CHANGES_MAX)] == ["ok"] * 7 + ["member.keys_too_soon"]
    story.wait(DAY_S // 2)
    assert [rekey(), rekey()] == ["ok", "member.keys_too_soon"]
