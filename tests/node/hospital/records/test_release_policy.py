"""The custodian of a record decides by more than the ledger knows, so that exclusions hold before version 1 does."""

import pytest

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.codec import encode
from caretrace.protocol.consent import Grant, Period
from caretrace.protocol.emergency import OpenEmergency
from caretrace.protocol.people import Delegate
from caretrace.protocol.transaction import derived_id
from caretrace.protocol.versions import RELEASED
from node.hospital.member.custodian import PeerRefusal, ReleaseRefusedError
from node.hospital.records.release.copies import COPY_ANSWER, RecordCopyError, RecordCopyRequest
from tests.support.break_glass_ledger import JUSTIFICATION
from tests.support.fixtures.release_policy_fixtures import deposit, exclude, is_served
from tests.support.hospitals import BEN, PIA, Hospitals, blob_of, copied, hold, refusal_of, whole
from tests.support.json_views import predict_access_decision
from tests.support.provisions import provision
from tests.support.small_ledger import Actor

MARCH = (2019_03_01, 2019_03_31)
STAY = (2018_12_30, 2019_01_04)

# In version 0 the ledger permits these reads, and only the custodian refuses them.
by_custodian = pytest.mark.parametrize("protocol_version", [0])
by_custodian_and_by_ledger = pytest.mark.parametrize("protocol_version", [0, RELEASED])


async def can_read(hospitals: Hospitals, record: bytes) -> bool:
    """Whether ben gets the key. From version 1 on, the ledger may already deny his request."""
    chain = hospitals.chain
    asked = chain.do("access.request", RequestAccess(record, "TREAT"), [BEN], "south")
    if chain.genesis.body.version > 0 and asked.code == "consent.denied":
        return False
    return await is_served(hospitals, record)


@by_custodian
async def test_an_exclusion_of_any_category_of_a_record_shuts_it_out(hospitals: Hospitals) -> None:
    hospitals.grant()
    record = await deposit(hospitals, "laboratory", "genetics")
    before = await is_served(hospitals, record)

    exclude(hospitals, categories=("genetics",))
    access = hospitals.chain.request(BEN, record)

    assert before
    assert await refusal_of(hospitals.south, access) == "consent.denied"
    with pytest.raises(ReleaseRefusedError):
        await blob_of(hospitals.south, access)
    assert await is_served(hospitals, hospitals.record)


@by_custodian_and_by_ledger
async def test_a_grant_for_some_categories_opens_no_record_that_has_others_too(hospitals: Hospitals) -> None:
    hospitals.grant(categories=("laboratory", "imaging"))

    assert await can_read(hospitals, await deposit(hospitals, "laboratory", "imaging"))
    assert not await can_read(hospitals, await deposit(hospitals, "laboratory", "genetics"))


@by_custodian_and_by_ledger
async def test_an_undated_record_matches_every_exclusion_with_dates_and_no_such_grant(hospitals: Hospitals) -> None:
    hospitals.grant(days=Period(2010_01_01, None))
    records = {days: await deposit(hospitals, "note", days=days) for days in (MARCH, STAY)}
    undated = await deposit(hospitals, "note")
    under_grant = [await can_read(hospitals, record) for record in (undated, *records.values())]
    hospitals.grant()

    exclude(hospitals, days=Period(None, 2018_12_31))

    assert under_grant == [False, True, True]
    assert not await can_read(hospitals, undated)
    assert not await can_read(hospitals, records[STAY])
    assert await can_read(hospitals, records[MARCH])


@by_custodian_and_by_ledger
async def test_a_label_in_an_exclusion_includes_the_labels_below_it(hospitals: Hospitals) -> None:
    hospitals.grant()
    labelled = {label: await deposit(hospitals, "note", sensitivities=(label,)) for label in ("OPIOIDUD", "HIV", "V")}

    for label in ("SPI", "R"):
        tagged = await hospitals.north.label_tags.for_rule(PIA.key, label)
        # As programs before this one wrote it: with the tag of this label alone.
        exclude(hospitals, tags=(tagged.tag,))

    assert {label: await can_read(hospitals, record) for label, record in labelled.items()} == {
        "OPIOIDUD": False,
        "HIV": True,
        "V": False,
    }


@by_custodian_and_by_ledger
async def test_a_grant_by_label_has_to_cover_every_sensitivity_and_not_the_confidentiality(
    hospitals: Hospitals,
) -> None:
    restricted = await deposit(hospitals, "note", sensitivities=("PSY", "R"))
    of_two_kinds = await deposit(hospitals, "note", sensitivities=("PSY", "HIV"))
    hospitals.grant(tags=((await hospitals.north.label_tags.for_rule(PIA.key, "PSY")).tag,))

    assert await can_read(hospitals, restricted)
    assert not await can_read(hospitals, of_two_kinds)


@by_custodian_and_by_ledger
async def test_what_a_correction_adds_shuts_out_the_record_that_it_corrects(hospitals: Hospitals) -> None:
    hospitals.grant()
    wrong = await deposit(hospitals, "laboratory")
    await deposit(hospitals, "laboratory", "genetics", amends=wrong)

    exclude(hospitals, categories=("genetics",))

    assert not await can_read(hospitals, wrong)


@by_custodian_and_by_ledger
async def test_a_corrected_date_also_counts_for_the_record_that_had_the_wrong_one(hospitals: Hospitals) -> None:
    hospitals.grant()
    wrong = await deposit(hospitals, "note", days=(2026_03_05, 2026_03_05))
    await deposit(hospitals, "note", days=(2019_03_05, 2019_03_05), amends=wrong)

    exclude(hospitals, days=Period(None, 2020_12_31))

    assert not await can_read(hospitals, wrong)
    assert await can_read(hospitals, hospitals.record)


@by_custodian_and_by_ledger
async def test_an_exclusion_with_an_exception_shuts_out_everybody_else(hospitals: Hospitals) -> None:
    hospitals.grant()
    record = await deposit(hospitals, "laboratory", "genetics")

    exclude(hospitals, categories=("genetics",), provisions=(provision("permit", members=("south",)),))
    for_south = await can_read(hospitals, record)
    exclude(hospitals, categories=("genetics",), provisions=(provision("permit", members=("east",)),))

    assert for_south
    assert not await can_read(hospitals, record)


@by_custodian
async def test_who_may_not_read_a_record_gets_no_copy_of_it(hospitals: Hospitals) -> None:
    exclude(hospitals, categories=("laboratory",), actions=("read",))
    hold(hospitals, hospitals.east)

    with pytest.raises(RecordCopyError) as refused:
        await whole(hospitals, hospitals.east)

    assert refused.value.code == "record.not_permitted"
    assert hospitals.east.files() == []


@by_custodian_and_by_ledger
async def test_a_copy_is_served_as_strictly_as_the_record_itself(hospitals: Hospitals) -> None:
    hospitals.grant()
    hospitals.record = await deposit(hospitals, "laboratory", "genetics")
    await copied(hospitals, hospitals.east)
    del hospitals.south.peers.nodes["north"]
    from_the_copy = await can_read(hospitals, hospitals.record)

    exclude(hospitals, categories=("genetics",))

    assert from_the_copy
    assert not await can_read(hospitals, hospitals.record)


async def test_a_node_that_would_not_keep_the_details_of_a_record_gets_no_copy(hospitals: Hospitals) -> None:
    hospitals.record = await deposit(hospitals, "laboratory", "genetics")
    hold(hospitals, hospitals.east)

    # 0.1.0 asks for the data key at once.
    asked = encode(RecordCopyRequest(hospitals.record, 0, None))
    answer = COPY_ANSWER.decode(await hospitals.north.record_copies.on_request("east", asked))

    assert isinstance(answer, PeerRefusal)
    assert answer.code == "record.not_permitted"


@by_custodian
async def test_an_emergency_for_one_category_opens_no_record_that_has_others_too(hospitals: Hospitals) -> None:
    records = await deposit(hospitals, "laboratory", "genetics"), await deposit(hospitals, "laboratory")
    emergency = OpenEmergency(PIA.key, "OVRER", ("laboratory",), JUSTIFICATION)
    case = derived_id(hospitals.chain.do("access.emergency", emergency, [BEN], "south").id)

    codes = []
    for record in records:
        asked = hospitals.chain.do("access.request", RequestAccess(record, "ETREAT", case), [BEN], "south")
        assert asked.code == "ok"
        try:
            await hospitals.south.record_fetcher.fetch_key(derived_id(asked.id))
            codes.append("ok")
        except ReleaseRefusedError as error:
            codes.append(error.code)

    assert codes == ["consent.denied", "ok"]


@by_custodian_and_by_ledger
async def test_a_narrow_consent_before_a_wide_one_does_not_shut_what_the_wide_one_permits(hospitals: Hospitals) -> None:
    record = await deposit(hospitals, "laboratory", "genetics")
    hospitals.grant(categories=("laboratory",))
    wide = hospitals.grant()
    with_both = await can_read(hospitals, record)

    hospitals.chain.revoke(PIA, wide)

    assert with_both
    assert not await can_read(hospitals, record)


@by_custodian
async def test_a_consent_whose_uses_the_ledger_does_not_count_opens_nothing(hospitals: Hospitals) -> None:
    record = await deposit(hospitals, "laboratory", "genetics")
    hospitals.grant(categories=("laboratory",))
    once = Grant(provision(practitioners=(BEN.key,), purposes=("TREAT",)), uses=1)
    assert hospitals.chain.do("consent.grant", once, [PIA]).code == "ok"

    assert not await is_served(hospitals, record)


async def served_for(hospitals: Hospitals, purpose: str, reader: Actor = BEN) -> tuple[str, str]:
    """What ``consent check`` says at the reader's hospital, and what the custodian does with the ledger's permit."""
    chain = hospitals.chain
    checked = predict_access_decision(chain.kept.state, reader.key, hospitals.record, purpose, chain.time_ms // 1000)
    asked = chain.do("access.request", RequestAccess(hospitals.record, purpose), [reader], "south")
    assert asked.code == "ok"
    try:
        await hospitals.south.record_fetcher.fetch_key(derived_id(asked.id))
    except ReleaseRefusedError as error:
        return checked["code"], error.code
    return checked["code"], "ok"


async def test_a_denial_of_a_purpose_covers_those_below_it_and_keeps_its_exceptions(hospitals: Hospitals) -> None:
    purposes = ("CLINTRCH", "CLINTRCHPC", "BIORCH", "TREAT")
    hospitals.chain.grant(PIA, provision(practitioners=(BEN.key,), purposes=purposes))

    exclude(hospitals, purposes=("HRESCH",), provisions=(provision("permit", purposes=("BIORCH",)),))

    denied = ("consent.denied",) * 2
    served = ("ok",) * 2
    assert [await served_for(hospitals, purpose) for purpose in purposes] == [denied, denied, served, served]


async def test_a_delegate_is_shut_out_only_by_an_exclusion_that_names_them(hospitals: Hospitals) -> None:
    kim = Actor("kim")
    chain = hospitals.chain
    chain.register(kim, "south")
    assert chain.do("identity.delegate", Delegate(kim.key, ("read",), chain.time_ms // 1000 + 600), [PIA]).code == "ok"
    exclude(hospitals, categories=("laboratory",))
    exclude(hospitals, practitioners=(kim.key,), categories=("genetics",))
    before = await served_for(hospitals, "PATRQT", kim)

    exclude(hospitals, practitioners=(kim.key,), categories=("laboratory",))

    assert before == ("ok", "ok")
    assert await served_for(hospitals, "PATRQT", kim) == ("consent.denied", "consent.denied")
