"""Once the network follows protocol version 1, a node states all kinds of a record, and the ledger decides by them."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from caretrace.protocol.access import RequestAccess
from caretrace.protocol.codes import SENSITIVITIES
from caretrace.protocol.consent import Exclude, Period
from caretrace.protocol.record import Kinds
from caretrace.protocol.transaction import derived_id
from node.hospital.member.custodian import ReleaseRefusedError
from node.hospital.records.ingest.uploads import RecordMetadata
from node.ledger.contracts.entries import RECORDS
from node.ledger.contracts.record_state import KINDS
from tests.support.hospitals import BEN, PIA, Hospitals, content_of
from tests.support.live_node import MemberNode
from tests.support.provisions import provision


@pytest.fixture
def upgraded(tmp_path: Path) -> Iterator[Hospitals]:
    made = Hospitals(tmp_path, version=1)
    yield made
    made.chain.close()


async def deposit(node: MemberNode, *categories: str, **said: Any) -> bytes:
    return (
        await node.uploads.upload(
            content_of(b"finding"), RecordMetadata(patient=PIA.key, categories=categories, **said)
        )
    ).record


def kinds_of(hospitals: Hospitals, record: bytes) -> Kinds:
    kinds = KINDS.get(hospitals.chain.kept.state, record)
    assert kinds is not None
    return kinds


def exclude(hospitals: Hospitals, **criteria: Any) -> None:
    outcome = hospitals.chain.do("consent.exclude", Exclude(provision("deny", **criteria), emergency=False), [PIA])
    assert outcome.code == "ok"


async def reading(hospitals: Hospitals, record: bytes) -> tuple[str, str]:
    """What the ledger says to ben's request for a record, and then its custodian."""
    asked = hospitals.chain.do("access.request", RequestAccess(record, "TREAT"), [BEN], "south")
    if asked.code != "ok":
        return asked.code, ""
    try:
        await hospitals.south.record_fetcher.fetch_key(derived_id(asked.id))
    except ReleaseRefusedError as error:
        return asked.code, error.code
    return asked.code, "ok"


async def test_the_ledger_refuses_a_record_of_which_any_category_is_excluded(upgraded: Hospitals) -> None:
    upgraded.grant()
    record = await deposit(upgraded.north, "laboratory", "genetics")
    before = await reading(upgraded, record)

    exclude(upgraded, categories=("genetics",))

    assert before == ("ok", "ok")
    assert await reading(upgraded, record) == ("consent.denied", "")
    assert await reading(upgraded, upgraded.record) == ("ok", "ok")


async def test_the_ledger_refuses_what_lies_below_an_excluded_label(upgraded: Hospitals) -> None:
    upgraded.grant()
    opioids = await deposit(upgraded.north, "note", sensitivities=("OPIOIDUD",))
    infection = await deposit(upgraded.north, "note", sensitivities=("HIV", "R"))

    # Release 0.1.0 names only this label, not those below it.
    exclude(upgraded, tags=((await upgraded.north.label_tags.for_rule(PIA.key, "SUD")).tag,))

    assert await reading(upgraded, opioids) == ("consent.denied", "")
    assert await reading(upgraded, infection) == ("ok", "ok")


async def test_a_grant_by_label_covers_the_confidentiality_and_no_other_sensitivity(upgraded: Hospitals) -> None:
    restricted = await deposit(upgraded.north, "note", sensitivities=("PSY", "R"))
    of_two_kinds = await deposit(upgraded.north, "note", sensitivities=("PSY", "HIV"))

    upgraded.grant(tags=((await upgraded.north.label_tags.for_rule(PIA.key, "PSY")).tag,))

    assert await reading(upgraded, restricted) == ("ok", "ok")
    assert await reading(upgraded, of_two_kinds) == ("consent.denied", "")


async def test_the_ledger_decides_by_years_and_the_custodian_by_days(upgraded: Hospitals) -> None:
    stay = await deposit(upgraded.north, "note", days=(2018_12_30, 2019_01_04))
    day = await deposit(upgraded.north, "note", days=(2019_03_01, 2019_03_01))
    undated = await deposit(upgraded.north, "note")

    upgraded.grant(days=Period(2019_02_01, 2019_02_28))

    assert kinds_of(upgraded, stay) == Kinds(("note",), (), 2018, 2019)
    assert await reading(upgraded, stay) == ("consent.denied", "")
    assert await reading(upgraded, undated) == ("consent.denied", "")
    assert await reading(upgraded, day) == ("ok", "consent.denied")


async def test_the_number_of_tags_does_not_tell_a_label(upgraded: Hospitals) -> None:
    records = {label: await deposit(upgraded.north, "note", sensitivities=(label,)) for label in SENSITIVITIES}
    again = await deposit(upgraded.north, "note", sensitivities=("ETHUD",))

    labels = {label: kinds_of(upgraded, record).labels for label, record in records.items()}

    assert {len(tags) for stated in labels.values() for tags in stated} == {6}
    assert kinds_of(upgraded, again).labels == labels["ETHUD"]


async def test_a_correction_by_another_hospital_keeps_the_labels_of_the_record(upgraded: Hospitals) -> None:
    upgraded.grant()
    record = await deposit(upgraded.north, "note", sensitivities=("OPIOIDUD",))
    upgraded.chain.grant(PIA, provision(members=("east",), actions=("correct",), purposes=("TREAT",)))

    corrected = await deposit(upgraded.east, amends=record)

    entry = RECORDS.get(upgraded.chain.kept.state, corrected)
    assert entry is not None
    assert entry.custodian == "east"
    assert kinds_of(upgraded, corrected) == kinds_of(upgraded, record)
