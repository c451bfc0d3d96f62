"""Crosses each reason to withhold a record with each way in which it can leave its hospital.

North has Pia's laboratory result, and the ledger permits every way. A row adds what only north knows.
"""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.codes import EMERGENCY_CATEGORIES, TELLS_TOPIC
from caretrace.protocol.consent import Exclude, Grant, Period, Revoke
from caretrace.protocol.members import SetTreatmentGround
from caretrace.protocol.people import Delegate, RegisterPatient
from caretrace.protocol.record import RegisterRecord
from caretrace.protocol.transaction import derived_id
from caretrace.protocol.treatment import BY_CLAIM, DeclareTreatment
from node.hospital.people.person import RelatedCharts
from node.hospital.records.release.release_policy import RecordReleasePolicy, refusal_for_reader, refusal_message
from node.ledger.contracts.access_decisions import build_read_request
from node.ledger.contracts.entries import ACCESSES, PEOPLE, RECORDS
from node.ledger.contracts.policy import RecordFacts
from node.ledger.views.access import PractitionerChartRights
from node.ledger.views.activations import activation_payload
from tests.support.break_glass_ledger import Glass
from tests.support.provisions import provision
from tests.support.research_ledger import Cohorts, rule
from tests.support.small_ledger import Actor, of_member, service
from tests.support.story import DAY_S

DORA = Actor("dora, her delegate")
NORA = Actor("nora of north, with a consent")
TOM = Actor("tom of east, which treats her")
ELI = Actor("eli of west, who has broken the glass")
OTHER_CHART = Actor("pia at another hospital")

FEBRUARY = RecordFacts(categories=("laboratory",), labels=(), days=(2020_02_03, 2020_02_03))
FROM_JULY = Period(2020_07_01, None)
TOPIC = b"t" * 16


def sharing_with(*members, **limits):
    return provision(members=members, actions=("read", "share"), purposes=("TREAT",), **limits)


def id_of(outcome):
    assert outcome.code == "ok", outcome
    return derived_id(outcome.id)


class World(Cohorts, Glass):
    """Ben of south has a consent, which also lets south hold copies."""

    def __init__(self):
        super().__init__()
        for physician, member in ((NORA, "north"), (TOM, "east"), (ELI, "west")):
            self.enrol(physician, member)
        self.register(DORA)
        self.register(OTHER_CHART)
        id_of(self.do("identity.delegate", Delegate(DORA.key, ("read", "consent"), self.time_s + DAY_S), [self.pia]))
        self.consent = self.grant(sharing_with("north", "south"))
        self.decide(SetTreatmentGround(True), "north", "south", "east")
        self.admit(self.pia, "east")
        self.case = self.open_case(ELI, member="west", categories=EMERGENCY_CATEGORIES)  # All but genetics.
        self.study_id = self.approved()
        id_of(self.set_rule(rule()))

    def admit(self, patient, member):
        stay = DeclareTreatment(patient.key, self.time_s, self.time_s + DAY_S, "inpatient")
        id_of(self.do("treatment.declare", stay, [service(member)], member))

    def revoke(self, consent):
        id_of(self.do("consent.revoke", Revoke(consent), [self.pia]))

    def exclude(self, chart, *, in_emergencies=True, **criteria):
        """An exclusion binds a delegate only if it names her."""
        for named in ((), (DORA.key,)):
            denial = provision("deny", practitioners=named, **criteria)
            id_of(self.do("consent.exclude", Exclude(denial, in_emergencies), [chart]))

    def in_an_excluded_report(self):
        report = self.add_record("laboratory")
        self.exclude(self.pia, records=(report,))
        return replace(FEBRUARY, together=(report,))

    def policy(self, facts=FEBRUARY, **restrictions):
        entry = RECORDS.get(self.ledger.state, self.record)
        return RecordReleasePolicy(record=self.record, entry=entry, facts=facts, **restrictions)

    def permit_of(self, reader, purpose="TREAT", case=None):
        member = PEOPLE.get(self.ledger.state, reader.key).member
        permit = id_of(self.do("access.request", RequestAccess(self.record, purpose, case), [reader], member))
        return ACCESSES.get(self.ledger.state, permit)

    def read(self, policy, permit):
        return WORDS[policy.for_permit(self.ledger.state, permit, self.time_ms)]

    def read_and_search(self, policy, permit):
        state = self.ledger.state
        reader = permit.requester
        rights = PractitionerChartRights(state, reader, PEOPLE.get(state, reader), policy.entry.patient, self.time_ms)
        read = self.read(policy, permit)
        searched = WORDS[policy.for_search(state, reader, rights, self.time_s)]
        return read if read == searched else f"{read}/{searched}"

    def read_and_export(self, policy):
        permit = id_of(self.read_for(self.study_id))
        state = self.ledger.state
        researcher = PEOPLE.get(state, self.ren.key)
        request = build_read_request(
            state, self.ren.key, researcher, self.record, policy.entry, "HRESCH", self.time_s, study=self.study_id
        )
        read = self.read(policy, ACCESSES.get(state, permit))
        exported = WORDS[policy.for_study(state, request)]
        return read if read == exported else f"{read}/{exported}"

    def decisions(self, policy):
        return {
            "patient": self.read(policy, self.permit_of(self.pia, "PATRQT")),
            "delegate": self.read(policy, self.permit_of(DORA, "FAMRQT")),
            "own_staff": self.read_and_search(policy, self.permit_of(NORA)),
            "consent": self.read_and_search(policy, self.permit_of(self.ben)),
            "treatment": self.read_and_search(policy, self.permit_of(TOM)),
            "emergency": self.read_and_search(policy, self.permit_of(ELI, "ETREAT", self.case)),
            "copy": WORDS[policy.for_copy(self.ledger.state, "south", self.time_s)],
            "study": self.read_and_export(policy),
        }


# --- The reasons ------------------------------------------------------------------------------------------------------


def of_an_excluded_original(world):
    return {"through_originals": (world.in_an_excluded_report(),)}


def of_two_originals(world):
    return {"through_originals": (world.in_an_excluded_report(), FEBRUARY)}


def perhaps_excluded(world):
    facts = world.in_an_excluded_report()
    return {"facts": replace(facts, doubtful=facts.together)}


def of_a_doubtful_original(world):
    return {"through_originals": (world.in_an_excluded_report(), perhaps_excluded(world)["facts"])}


def new_choices(world):
    world.grant(sharing_with("south"))
    id_of(world.set_rule(None))
    id_of(world.set_rule(rule()))


def consent_from_july(world):
    """The ledger knows only the result's year, and so names this consent in the permit."""
    world.revoke(world.consent)
    world.grant(sharing_with("north", "south", "east", days=FROM_JULY))


def consent_by_dora(world):
    world.revoke(world.consent)
    id_of(world.do("consent.grant", Grant(sharing_with("north", "south", "east"), None, world.pia.key), [DORA]))


def exception_there(world):
    grant = sharing_with("south", "east", provisions=(provision("deny", categories=("laboratory",)),))
    id_of(world.do("consent.grant", Grant(grant, None), [OTHER_CHART]))


def excluded_before_a_move(world):
    registration = RegisterRecord(OTHER_CHART.key, "laboratory", (), 2020, b"c" * 32, b"pointer")
    former = id_of(world.do("record.register", registration, [service("north")]))
    world.exclude(OTHER_CHART, records=(former,))
    return {"related_charts": RelatedCharts(linked=(OTHER_CHART.key,), moved=((world.record, former),))}


def denying_allergies(world, *, is_hidden):
    """The record says "no known allergy", and she has two."""
    allergies = [world.add_record("allergy") for _ in range(2)]
    if is_hidden:
        world.exclude(world.pia, records=(allergies[0],))
    facts = (replace(FEBRUARY, categories=("allergy",), together=(each,)) for each in allergies)
    return {"allergies": tuple((world.pia.key, each) for each in facts)}


def ending_soon(world, **criteria):
    return provision("deny", period=Period(None, world.time_s + 60), **{"categories": ("laboratory",)} | criteria)


def still_in_force(world, *rules):
    """The ledger's time is ahead, so that these rules have ended only there."""
    real_s = world.time_s
    world.wait(120)
    return {"unended": tuple((each, real_s) for each in rules)}


def unended_exclusion(world, chart, *, in_emergencies=True, **criteria):
    denials = [ending_soon(world, practitioners=named, **criteria) for named in ((), (DORA.key,))]
    outcomes = [world.do("consent.exclude", Exclude(each, in_emergencies), [chart]) for each in denials]
    return still_in_force(world, *map(id_of, outcomes))


def unended_exception(world, chart):
    grant = sharing_with("north", "south", "west", "east", provisions=(ending_soon(world),))
    grant = replace(grant, purposes=("TREAT", "ETREAT"))
    return still_in_force(world, id_of(world.do("consent.grant", Grant(grant, None), [chart])))


def unended_exception_for_colleagues(world):
    colleagues = {member: Actor(f"a colleague at {member}") for member in ("south", "east")}
    for member, colleague in colleagues.items():
        world.enrol(colleague, member)
    named = tuple(each.key for each in colleagues.values())
    grant = provision(practitioners=named, purposes=("TREAT",), provisions=(ending_soon(world),))
    return still_in_force(world, world.grant(grant))


def consent_for_west(world):
    world.grant(sharing_with("west"))


def hiding_from(world, chart=None, **actors):
    id_of(world.do("consent.exclude", Exclude(provision("deny", tags=(TOPIC,), **actors), True), [chart or world.pia]))


def consent_without_a_topic(world):
    world.revoke(world.consent)
    world.grant(sharing_with("north", "south", provisions=(provision("deny", tags=(TOPIC,)),)))


REASONS = {
    "nothing": lambda _: {},
    "erased": lambda _: {"closed": "record.erased"},
    "retained": lambda _: {"is_for_patient_only": True},
    "converted": lambda _: {"through_originals": (FEBRUARY,)},
    "beside_genetics": lambda _: {"through_originals": (replace(FEBRUARY, categories=("laboratory", "genetics")),)},
    "text": lambda _: {"is_text": True},
    "ccda": lambda _: {"is_original": True},
    "excluded": lambda world: {"facts": world.in_an_excluded_report()},
    "perhaps_excluded": perhaps_excluded,
    "excluded_despite_doubt": lambda world: {"facts": replace(world.in_an_excluded_report(), doubtful=(b"d" * 32,))},
    "of_an_excluded_original": of_an_excluded_original,
    "of_two_originals": of_two_originals,
    "of_a_doubtful_original": of_a_doubtful_original,
    "also_of_a_doubtful_original": lambda world: {"through_originals": (perhaps_excluded(world)["facts"], FEBRUARY)},
    "from_july": consent_from_july,
    "opt_out": lambda world: {"objected_ms": world.time_ms + 1},
    "keyless_opt_out": lambda world: {"objected_ms": world.time_ms + 1, "closed": "registration.objected"},
    "new_choices": new_choices,
    "protected": lambda _: {"protection": "emergency"},
    "strictly_protected": lambda _: {"protection": "closed"},
    "linked": lambda _: {"related_charts": RelatedCharts(linked=(OTHER_CHART.key,))},
    "possible": lambda _: {"related_charts": RelatedCharts(possible=(OTHER_CHART.key,))},
    "unanswered": lambda _: {"related_charts": RelatedCharts(unanswered=frozenset({"west"}))},
    "linked_unanswered": lambda _: {
        "related_charts": RelatedCharts(linked=(OTHER_CHART.key,), unanswered=frozenset({"west"}))
    },
    "lost_charts": lambda _: {"related_charts": RelatedCharts(has_lost_charts=True)},
    "others_still_ask": lambda _: {"related_charts": RelatedCharts(still_asking=frozenset({"south", "east", "west"}))},
    "sensitive": lambda _: {"is_sensitive": True},
    "excluded_there": lambda world: world.exclude(OTHER_CHART, categories=("laboratory",)),
    "ordinarily_there": lambda world: world.exclude(OTHER_CHART, categories=("laboratory",), in_emergencies=False),
    "no_reads_there": lambda world: world.exclude(OTHER_CHART, actions=("read",)),
    "no_copies_there": lambda world: world.exclude(OTHER_CHART, actions=("share",)),
    "topic": lambda world: world.exclude(OTHER_CHART, tags=(TOPIC,)),
    "exception": exception_there,
    "excluded_before_a_move": excluded_before_a_move,
    "frozen": lambda _: {"closed": "file.frozen"},
    "except_emergencies": lambda _: {"opens_in_emergency": True},
    "damaged": lambda _: {"closed": "record.damaged"},
    "by_dora": consent_by_dora,
    "dora_frozen": lambda _: {"frozen_account": DORA.key},
    "in_doubt": lambda _: {"is_in_doubt": True},
    "paused": lambda _: {"step": "paused"},
    "unknown_form": lambda _: {"step": "in doubt"},
    "plain_allergy": lambda _: {"is_plain_allergy": True},
    "unreadable": lambda _: {"is_unreadable": True},
    "hides": lambda world: world.exclude(world.pia, tags=(TOPIC,)),
    "hides_ordinarily": lambda world: world.exclude(world.pia, tags=(TOPIC,), in_emergencies=False),
    "hides_genetics": lambda world: world.exclude(world.pia, categories=("genetics",), in_emergencies=False),
    "hides_a_record": lambda world: world.exclude(world.pia, records=(world.add_record("note"),)),
    "hides_july": lambda world: world.exclude(world.pia, days=FROM_JULY),
    "no_copies": lambda world: world.exclude(world.pia, actions=("share",)),
    "hides_from_east": lambda world: hiding_from(world, members=("east",)),
    "hides_from_north": lambda world: hiding_from(world, members=("north",)),
    "hides_from_nora": lambda world: hiding_from(world, practitioners=(NORA.key,)),
    "hides_from_role": lambda world: hiding_from(world, roles=("north/physician",)),
    "north_there": lambda world: hiding_from(world, OTHER_CHART, members=("north",)),
    "all_but_a_topic": consent_without_a_topic,
    "of_a_stay": lambda _: {"labels_of_facts": replace(FEBRUARY, labels=((TOPIC,),))},
    "copied": lambda _: {"is_copy": True},
    "treats": lambda world: world.admit(world.pia, "north"),
    "hidden_allergy": lambda world: denying_allergies(world, is_hidden=True),
    "open_allergies": lambda world: denying_allergies(world, is_hidden=False),
    "telling": lambda world: world.exclude(OTHER_CHART, tags=(TOPIC, TELLS_TOPIC)),
    "about_it": lambda _: {"is_sensitive": True, "told_tags": ((OTHER_CHART.key, (TOPIC,)),)},
    "about_another": lambda _: {"is_sensitive": True, "told_tags": ((OTHER_CHART.key, ()),)},
    "revoked": lambda world: world.revoke(world.consent),
    "west_too": consent_for_west,
    "lapsed": lambda world: {"lapsed": frozenset({world.consent})},
    "lapsed_study": lambda world: {"lapsed": frozenset({world.study_id})},
    "unended": lambda world: unended_exclusion(world, world.pia),
    "unended_ordinarily": lambda world: unended_exclusion(world, world.pia, in_emergencies=False),
    "unended_for_notes": lambda world: unended_exclusion(world, world.pia, categories=("note",)),
    "unended_there": lambda world: unended_exclusion(world, OTHER_CHART),
    "unended_but": lambda world: unended_exception(world, world.pia),
    "unended_but_there": lambda world: unended_exception(world, OTHER_CHART),
    "unended_for_colleagues": unended_exception_for_colleagues,
    "misfiled": lambda _: {"closed": "record.misfiled"},
    "message": lambda _: {"is_original": True, "closed_to_others": "record.raw_message"},
    "unconverted_message": lambda _: {"is_original": True, "closed_to_others": "record.not_converted"},
}
"""Each may act on the ledger, and returns what north knows beside it."""

# --- The table --------------------------------------------------------------------------------------------------------

WORDS = {
    "": ".",
    "consent.denied": "denied",
    "derived": "derived",
    "file.frozen": "frozen",
    "patient.protected": "protect",
    "record.damaged": "damaged",
    "record.erased": "erased",
    "record.in_doubt": "doubt",
    "record.misfiled": "misfiled",
    "record.not_converted": "gap",
    "record.not_released": "withheld",
    "record.raw_message": "raw",
    "registration.objected": "opt-out",
    "study.no_view": "no-view",
    "vault.unreachable": "outage",
}
# A dot releases the record. A cell has two words if a read differs from a search, or from a study's export.
TABLE = """
reasons                       patient  delegate own_staff consent  treatment emergency copy     study
nothing                       .        .        .         .        .         .         .        .
erased                        erased   erased   erased    erased   erased    erased    erased   erased
erased+protected              erased   erased   erased    erased   erased    erased    erased   erased
retained                      .        erased   erased    erased   erased    erased    erased   erased
converted                     .        .        .         .        .         .         derived  .
beside_genetics               .        .        .         .        .         denied    derived  denied/derived
text                          .        .        .         .        .         .         .        no-view
ccda                          .        .        .         .        .         .         .        no-view/.

excluded                      .        denied   denied    denied   denied    denied    denied   denied
perhaps_excluded              .        damaged  damaged   damaged  damaged   damaged   damaged  damaged
excluded_despite_doubt        .        denied   denied    denied   denied    denied    denied   denied
of_an_excluded_original       .        denied   denied    denied   denied    denied    derived  denied
of_two_originals              .        .        .         .        .         .         derived  .
of_a_doubtful_original        .        damaged  damaged   damaged  damaged   damaged   derived  damaged
also_of_a_doubtful_original   .        .        .         .        .         .         derived  .
from_july                     .        .        denied    denied   .         .         denied   .

opt_out                       .        .        opt-out   opt-out  opt-out   opt-out   withheld opt-out
opt_out+new_choices           .        .        opt-out   .        opt-out   opt-out   .        .
opt_out+from_july             .        .        denied    denied   opt-out   opt-out   denied   opt-out
keyless_opt_out               opt-out  opt-out  opt-out   opt-out  opt-out   opt-out   withheld opt-out
protected                     .        .        .         .        protect   .         .        .
protected+from_july           .        .        denied    denied   protect   .         denied   .
strictly_protected            .        .        .         .        protect   protect   .        .

linked+sensitive              .        .        .         .        .         .         .        .
linked+excluded_there         .        denied   denied    denied   denied    denied    denied   denied
linked+ordinarily_there       .        denied   denied    denied   denied    .         denied   denied
linked+no_reads_there         .        denied   denied    denied   denied    denied    denied   denied
linked+no_copies_there        .        .        .         .        .         .         denied   .
linked+exception              .        .        .         .        denied    .         .        .
linked+exception+from_july    .        .        denied    denied   denied    .         denied   .
linked+topic                  .        .        .         .        .         .         .        .
linked+topic+sensitive        .        doubt    doubt     doubt    doubt     doubt     doubt    doubt
excluded_before_a_move        .        denied   denied    denied   denied    denied    denied   denied
possible+excluded_there       .        doubt    doubt     doubt    doubt     doubt     doubt    doubt
possible+topic+sensitive      .        doubt    doubt     doubt    doubt     doubt     doubt    doubt
unanswered                    .        .        .         .        .         .         .        .
unanswered+sensitive          .        doubt    doubt     doubt    doubt     .         doubt    doubt
linked_unanswered+sensitive   .        doubt    doubt     doubt    doubt     .         doubt    doubt
lost_charts+sensitive         .        doubt    doubt     doubt    doubt     doubt     doubt    doubt
others_still_ask              .        .        .         .        .         .         .        .
others_still_ask+sensitive    .        .        .         doubt    doubt     .         .        .

frozen                        frozen   frozen   frozen    frozen   frozen    frozen    frozen   frozen
frozen+except_emergencies     frozen   frozen   frozen    frozen   frozen    .         frozen   frozen
frozen+excluded               frozen   denied   denied    denied   denied    denied    denied   denied
frozen+protected              frozen   frozen   frozen    frozen   protect   frozen    frozen   frozen
frozen+linked+excluded_there  frozen   denied   denied    denied   denied    denied    denied   denied
damaged                       damaged  damaged  damaged   damaged  damaged   damaged   damaged  damaged
by_dora+dora_frozen           .        frozen   frozen    frozen   .         .         frozen   frozen
by_dora+dora_frozen+protected .        frozen   frozen    frozen   frozen    .         frozen   frozen
misfiled                      misfiled misfiled misfiled  misfiled misfiled  misfiled  misfiled misfiled
misfiled+of_two_originals     misfiled misfiled misfiled  misfiled misfiled  misfiled  denied   misfiled
misfiled+protected            misfiled misfiled misfiled  misfiled denied    misfiled  misfiled misfiled

message                       .        raw      .         raw      raw       raw       raw      no-view/.
message+hides                 .        raw      raw       raw      raw       raw       raw      no-view/.
message+hides_a_record        .        raw      raw       raw      raw       raw       raw      no-view/.
message+hides_july            .        raw      raw       raw      raw       raw       raw      no-view/.
message+linked+topic          .        raw      raw       raw      raw       raw       raw      no-view/.
message+hides_from_east       .        raw      .         raw      raw       raw       raw      no-view/.
message+no_copies             .        raw      .         raw      raw       raw       denied   no-view/.
message+hides+of_a_stay       .        denied   raw       raw      raw       raw       raw      no-view/.
unconverted_message           .        gap      .         gap/.    gap/.     gap/.     gap      no-view/.
unconverted_message+hides     .        gap      .         gap/.    gap/.     gap/.     gap      no-view/.
unconverted_message+of_a_stay .        gap      .         gap/.    gap/.     gap/.     gap      no-view/.
unconverted_message+hides+of_a_stay .  denied   denied    gap/.    gap/.     gap/.     gap      no-view/.

in_doubt                      .        .        .         .        doubt     .         .        .
in_doubt+treats+from_july     .        .        .         denied   doubt     .         denied   .
in_doubt+by_dora              .        .        .         .        .         .         .        .
in_doubt+by_dora+dora_frozen  .        frozen   frozen    frozen   doubt     .         frozen   frozen
paused                        .        .        .         .        doubt     .         .        .
paused+plain_allergy          .        .        .         .        doubt     .         .        .
unknown_form                  .        .        .         .        doubt     .         .        .
unknown_form+plain_allergy    .        .        .         .        .         .         .        .
copied                        .        .        .         .        outage/.  .         .        .
unreadable                    .        .        .         .        .         .         .        .
unreadable+hides              .        denied   .         doubt    doubt     doubt     doubt    doubt
unreadable+hides_ordinarily   .        denied   .         doubt    doubt     .         doubt    doubt
unreadable+hides_genetics     .        denied   .         doubt    doubt     .         doubt    doubt
unreadable+hides_from_east    .        .        .         .        doubt     .         .        .
unreadable+linked+topic       .        denied   .         doubt    doubt     doubt     doubt    doubt
unreadable+hides_from_north   .        .        doubt     .        .         .         .        .
unreadable+hides_from_nora    .        .        doubt     .        .         .         .        .
unreadable+hides_from_role    .        .        doubt     .        .         .         .        .
unreadable+linked+north_there .        .        doubt     .        .         .         .        .
unreadable+all_but_a_topic    .        .        doubt     doubt    .         .         doubt    .
hidden_allergy                .        denied   denied    denied   denied    denied    denied   denied
open_allergies                .        .        .         .        .         .         .        .
linked+telling+sensitive      .        doubt    doubt     doubt    doubt     doubt     doubt    doubt
linked+telling+about_it       .        doubt    doubt     doubt    doubt     doubt     doubt    doubt
linked+telling+about_another  .        .        .         .        .         .         .        .

lapsed                        .        .        denied    denied   .         .         denied   .
lapsed_study                  .        .        .         .        .         .         .        denied
unended                       .        denied   denied    denied   denied    denied    denied   denied
west_too+unended_ordinarily   .        denied   denied    denied   denied    .         denied   denied
unended_for_notes             .        .        .         .        .         .         .        .
unended_there                 .        .        .         .        .         .         .        .
linked+unended_there          .        denied   denied    denied   denied    denied    denied   denied
revoked+unended_but           .        .        denied    denied   denied    .         denied   .
lapsed+unended_but            .        .        denied    denied   denied    .         denied   .
linked+unended_but_there      .        .        .         .        denied    .         .        .
unended_for_colleagues        .        .        .         .        denied    .         .        .
"""
(_, *WAYS), *ROWS = (line.split() for line in TABLE.splitlines() if line)


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row[0])
def test_each_reason_closes_just_its_ways(row):
    reasons, *expected = row
    world = World()
    restrictions = {}
    for reason in reasons.split("+"):
        restrictions |= REASONS[reason](world) or {}

    assert world.decisions(world.policy(**restrictions)) == dict(zip(WAYS, expected, strict=True))


def test_the_holder_of_an_unreadable_copy_leaves_each_read_to_the_custodian_who_may_have_checked_it():
    world = World()
    world.exclude(world.pia, tags=(TOPIC,))

    assert world.decisions(world.policy(is_unreadable=True, is_copy=True)) == {
        "patient": ".",
        "delegate": "outage",
        **dict.fromkeys(("own_staff", "consent", "treatment", "emergency"), "outage/doubt"),
        **dict.fromkeys(("copy", "study"), "doubt"),
    }


@pytest.mark.parametrize(("in_emergencies", "expected"), [(False, "."), (True, "doubt")])
def test_an_open_emergency_decides_about_an_unreadable_record_also_if_the_permit_names_a_consent(
    in_emergencies, expected
):
    world = World()
    consent_for_west(world)
    world.exclude(world.pia, tags=(TOPIC,), in_emergencies=in_emergencies)

    assert world.read_and_search(world.policy(is_unreadable=True), world.permit_of(ELI)) == expected


@pytest.mark.parametrize(("categories", "expected"), [(("laboratory",), "."), (("laboratory", "genetics"), "doubt")])
def test_a_consent_without_a_hidden_topic_opens_an_unreadable_record_only_with_all_its_categories(categories, expected):
    world = World()
    world.revoke(world.consent)
    world.grant(sharing_with("south", provisions=(provision("deny", tags=(TOPIC,)),)))
    world.grant(sharing_with("south", categories=("laboratory",)))
    policy = world.policy(replace(FEBRUARY, categories=categories), is_unreadable=True)

    assert world.read_and_search(policy, world.permit_of(world.ben)) == expected


def test_a_legal_claim_overrides_the_patients_choices_but_no_hold():
    world = World()
    claim = replace(world.permit_of(NORA), consent=BY_CLAIM)
    choices = {"facts": world.in_an_excluded_report(), "is_for_patient_only": True, "objected_ms": world.time_ms}

    assert world.read(world.policy(**choices), claim) == "."
    for code in ("file.frozen", "record.misfiled", "record.erased"):
        assert world.read(world.policy(**choices, closed=code), claim) == WORDS[code]


@pytest.mark.parametrize(
    ("reason", "told_elsewhere"), [("opt-out", "withheld"), ("protect", "withheld"), ("frozen", "frozen")]
)
def test_only_the_own_staff_learn_of_a_protection_or_an_opt_out(reason, told_elsewhere):
    north = SimpleNamespace(member="north", state=World().ledger.state)
    (code,) = (code for code, word in WORDS.items() if word == reason)

    assert [WORDS[refusal_for_reader(north, reader.key, code)] for reader in (NORA, TOM)] == [reason, told_elsewhere]


def test_the_patient_learns_of_her_opt_out_wherever_she_is_registered():
    world = World()
    south = SimpleNamespace(member="south", state=world.ledger.state)

    assert WORDS[refusal_for_reader(south, world.pia.key, "registration.objected")] == "opt-out"


@pytest.mark.parametrize(
    ("code", "advice"),
    [
        ("derived", "hold a copy of that original"),
        ("record.damaged", "ask that hospital"),
        ("vault.unreachable", "a consent or an emergency may open its copy"),
    ],
)
def test_a_refusal_that_the_reader_can_get_around_says_how(code, advice):
    assert advice in refusal_message(code)


def test_the_custodian_always_gets_its_own_record_back():
    world = World()
    policy = world.policy(facts=world.in_an_excluded_report(), closed="file.frozen")

    assert policy.for_copy(world.ledger.state, "north", world.time_s) == ""


def test_a_consent_that_an_account_has_revoked_opens_nothing_in_its_activated_chart():
    world = World()
    chart = Actor("pia without a key")
    registration = RegisterPatient(of_member("north", "encryption").sealing_key)
    id_of(world.do("identity.register_patient", registration, [chart, service("north")]))
    result = RegisterRecord(chart.key, "laboratory", (), 2020, b"c" * 32, b"pointer")
    world.record = id_of(world.do("record.register", result, [service("north")]))
    id_of(world.do("identity.appoint_guardian", activation_payload(chart.key, world.pia.key), [service("north")]))
    reading = provision(members=("south",), actions=("read",), purposes=("TREAT",))
    original = world.grant(reading)
    id_of(world.do("consent.grant", Grant(reading, None, chart.key, dated="2026"), [world.pia]))
    permit = world.permit_of(world.ben)
    assert world.read_and_search(world.policy(), permit) == "."

    world.revoke(original)
    assert world.read_and_search(world.policy(), permit) == "denied"

    world.admit(chart, "south")
    assert world.read_and_search(world.policy(), permit) == "."
    assert world.read_and_search(world.policy(protection="closed"), permit) == "protect"
