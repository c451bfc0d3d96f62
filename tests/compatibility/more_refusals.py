"""Refused calls that the tests of 77cfba0 never put into a block. ``call_recorder.py`` runs them with its rules."""

from storage.merkle import list_tree
from storage.schema.block import Outcome
from storage.schema.calls import Evidence, Exclude, Grant, Period, Propose, Provision, RequestAccess, Revoke, SignedVote
from storage.schema.care_teams import ChangeCareTeam
from storage.schema.changes import Appoint
from storage.schema.people import (
    LINK_READERS,
    SEALED_LINK_BYTES,
    ConfirmRecovery,
    EnrolPractitioner,
    LinkIdentity,
    ObjectToRecovery,
    RevokePractitioner,
    RotateKey,
    SetRecovery,
    StartRecovery,
)
from storage.schema.products import (
    Commission,
    ExposeSerial,
    Quarantine,
    Recall,
    Resolve,
    Run,
    Scan,
    SerialPosition,
    series_id,
)
from storage.schema.records import AmendRecord, DestroyedRecord, HoldRecord, RequestErasure, RetainRecord
from storage.schema.studies import SetResearchRule
from storage.schema.transaction import derived_id
from tests.support.cohorts import Cohorts, rule
from tests.support.council import Council, organisation
from tests.support.glass import Glass
from tests.support.record_lives import RecordStory
from tests.support.small_ledger import Actor, of_member, service
from tests.support.story import DAY_S
from tests.support.supply import GTIN, LOT, MAKER, SERIALS, Supply

NOTHING = bytes(32)
UNSOUND = bytes(32)
OTHER_GTIN = "00614141000012"


def expect(code: str, outcome: Outcome) -> None:
    assert outcome.code == code, f"{outcome.code}, not {code}"


def refuse_records() -> None:
    world = Council()
    north = [service("north")]
    pia = [world.pia]
    amended = AmendRecord(NOTHING, "laboratory", (), 2020, b"c" * 32, b"pointer")
    expect("record.not_found", world.do("record.amend", amended, north))
    expect("record.not_found", world.do("record.hold", HoldRecord(NOTHING), north))
    expect("record.not_found", world.do("record.destroyed", DestroyedRecord(NOTHING), north))
    expect("record.not_found", world.do("record.request_erasure", RequestErasure(NOTHING), pia))
    retained = RetainRecord(NOTHING, "research", world.time_s + 1000)
    expect("record.not_found", world.do("record.retained", retained, north))
    expect("record.not_found", world.request(NOTHING))


def refuse_consents() -> None:
    world = Council()
    permit = {"roles": ("south/physician",), "actions": ("read",), "purposes": ("TREAT",)}
    study = Provision(effect="permit", studies=(NOTHING,), actions=("read",), purposes=("TREAT",))
    expect("study.not_found", world.do("consent.grant", Grant(study, None), [world.pia]))
    day = Provision(effect="permit", days=Period(20201332, None), **permit)
    expect("consent.no_such_day", world.do("consent.grant", Grant(day, None), [world.pia]))
    inner = Provision(effect="permit", provisions=(Provision(effect="deny", records=(NOTHING,)),), **permit)
    expect("record.not_found", world.do("consent.grant", Grant(inner, None), [world.pia]))
    excluded = Exclude(Provision(effect="deny", studies=(NOTHING,)), False)
    expect("study.not_found", world.do("consent.exclude", excluded, [world.pia]))
    for_nobody = ChangeCareTeam(None, (world.ben.key,), (), Actor("nobody").key)
    expect("identity.not_patient", world.do("consent.change_care_team", for_nobody, [world.ben], "south"))
    anew = Actor("pia, anew")
    rotation = world.sign("identity.rotate_key", RotateKey(anew.sealing_key), [world.pia, anew])
    # A block holds a call by an old key only if the same block replaces it.
    rotated, late = world.order(rotation, world.sign("consent.revoke", Revoke(NOTHING), [world.pia]))
    expect("ok", rotated)
    expect("identity.key_replaced", late)
    expect("recovery.not_found", world.do("identity.object_to_recovery", ObjectToRecovery(), [anew]))


def refuse_during_a_recovery() -> None:
    world = Council()
    dora = Actor("dora")
    new = Actor("new key of pia")
    world.enrol(dora, "east")
    expect("ok", world.do("identity.set_recovery", SetRecovery((world.ben.key, dora.key)), [world.pia]))
    started = StartRecovery(world.pia.key, new.key)
    confirmed = ConfirmRecovery(world.pia.key, new.key)
    expect("ok", world.do("identity.start_recovery", started, [world.ben], "south"))
    expect("ok", world.do("identity.confirm_recovery", confirmed, [dora], "east"))
    team = ChangeCareTeam(None, (world.ben.key,), ())
    expect("recovery.under_way", world.do("consent.change_care_team", team, [world.pia]))
    expect("recovery.under_way", world.do("consent.set_research_rule", SetResearchRule(rule()), [world.pia]))


def refuse_members() -> None:
    world = Council()
    revoked = RevokePractitioner(world.ben.key)
    expect("ok", world.do("identity.revoke_practitioner", revoked, [service("south")], "south"))
    office = Propose(Appoint("south", world.ben.key, "ethics"), None)
    expect("identity.revoked", world.do("network.propose", office, [organisation("north")]))
    vote = SignedVote(2, NOTHING, NOTHING, bytes(64))
    far = Evidence(of_member("west", "node").key, 0, 0, 10**6, vote, vote)
    expect("evidence.out_of_range", world.do("network.evidence", far, [service("north")]))


def refuse_who_is_not_at_work() -> None:
    world = Glass()
    eve = Actor("eve")
    fay = Actor("fay")
    world.enrol(eve, days=1)
    later = EnrolPractitioner(fay.sealing_key, "physician", world.time_s + 2 * DAY_S, world.time_s + 9 * DAY_S)
    expect("ok", world.do("identity.enrol_practitioner", later, [fay, service("south")], "south"))
    world.grant(Provision(effect="permit", roles=("south/physician",), actions=("read",), purposes=("TREAT",)))
    world.wait(DAY_S - 300)
    permitted = world.do("access.request", RequestAccess(world.record, "TREAT"), [eve], "south")
    expect("ok", permitted)
    world.wait(400)
    expect("identity.expired", world.serve(derived_id(permitted.id)))
    expect("identity.expired", world.emergency(eve))
    expect("identity.not_yet_valid", world.emergency(fay))


def refuse_products() -> None:
    world = Supply()
    north = [service("north")]
    series, holding = world.commissioned()
    root = list_tree.root([list_tree.leaf_hash(b"1")])
    expired = Commission(GTIN, "B-1", 1000, root, 1, MAKER.key)
    unsound = Commission(GTIN, "B-1", world.expiry_s, root, 1, UNSOUND)
    expect("product.expired", world.do("product.commission", expired, north))
    expect("product.key_unsound", world.do("product.commission", unsound, north))
    expect("product.no_lot", world.do("product.recall", Recall(GTIN, "none", None, (), 1), north))
    expect("product.runs", world.do("product.recall", Recall(GTIN, LOT, None, (Run(0, 1),), 1), north))
    unknown = Quarantine(None, NOTHING, (Run(0, 1),), "damaged")
    expect("product.no_series", world.do("product.quarantine", unknown, north))
    beyond = Quarantine(None, series, (Run(len(SERIALS), 1),), "damaged")
    expect("product.runs", world.do("product.quarantine", beyond, north))
    elsewhere = Quarantine(holding, series, (Run(999, 1),), "damaged")
    expect("product.not_holder", world.by(MAKER, "product.quarantine", elsewhere))
    aside = Quarantine(None, series, (Run(0, 1),), "damaged")
    expect("ok", world.do("product.quarantine", aside, north))
    expect("product.quarantined", world.do("product.quarantine", aside, north))
    expect("product.no_quarantine", world.do("product.resolve", Resolve(NOTHING, "cleared"), north))
    expect("product.runs", world.do("product.scan", Scan(None, series, len(SERIALS)), north))
    _, other = world.commissioned(("1", "2"), "B-2")
    expect("product.not_holder", world.by(MAKER, "product.scan", Scan(other, series, 1)))
    one, _ = world.commissioned(("1",), "B-3")
    expect("ok", world.order(world.commissioning(("1",), gtin=OTHER_GTIN))[0])
    other_product = series_id(OTHER_GTIN, root)
    for second in (one, other_product):
        exposed = ExposeSerial("1", SerialPosition(one, 0, ()), SerialPosition(second, 0, ()))
        expect("product.not_double", world.do("product.expose_serial", exposed, north))


def refuse_the_last_of_many() -> None:
    patient = Council()
    records = RecordStory()
    research = Cohorts()
    link = LinkIdentity(tuple(bytes([number]) * SEALED_LINK_BYTES for number in range(LINK_READERS)))
    linked = [patient.do("identity.link", link, [patient.pia]).code for _ in range(9)]
    newest = records.record
    for _ in range(63):
        newest = records.corrected(newest)
    studies = [research.registered() for _ in range(65)]
    approved = [research.approve(study).code for study in studies]

    assert linked == ["ok"] * 8 + ["link.too_many"]
    expect("record.too_many_versions", records.amend(newest))
    assert approved == ["ok"] * 64 + ["study.too_many"]


def refuse_more() -> None:
    refuse_records()
    refuse_consents()
    refuse_during_a_recovery()
    refuse_members()
    refuse_who_is_not_at_work()
    refuse_products()
    refuse_the_last_of_many()
