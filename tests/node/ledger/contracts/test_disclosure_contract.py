"""A disclosure decides each record as a request does, leaves no permit, and shows each record in the trails."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from caretrace.client import trail_lines
from caretrace.protocol.access import DISCLOSED_MAX, GROUNDS_MAX, DiscloseRecords, DisclosureGround, RecordsDisclosed
from caretrace.protocol.block import OUTCOME, Outcome
from caretrace.protocol.codec import UINT_MAX, encode
from caretrace.protocol.consent import Revoke
from caretrace.protocol.emergency import WORDS_SEALED_BYTES, SealedWords
from caretrace.protocol.ids import IdKind
from caretrace.protocol.people import Delegate
from node.ledger.contracts import access_decisions
from node.ledger.contracts.entries import ACCESSES, USES
from node.ledger.contracts.rule import ContractError
from node.ledger.execution.includable import AdmissionError, check_method_in_protocol_version
from node.ledger.views.disclosure import StateWithDisclosurePermits, disclosed_access_ids_by_prefix
from storage.blocks import height_key
from storage.database import OUTCOMES
from storage.ledger import TrailProofBuilder
from tests.support.break_glass_ledger import Glass
from tests.support.fixtures.disclosure_contract_fixtures import disclose, disclosure
from tests.support.json_views import audit
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import Story

WORDS = (SealedWords(bytes(32), bytes(WORDS_SEALED_BYTES)),)
RESULTS = provision(members=("south",), purposes=("TREAT",), categories=("laboratory",))


def reads_in_trail(story: Story, subject: bytes) -> list[tuple[bytes, str, bool | None]]:
    lines = (each for each in audit(story.ledger, subject, story.ledger.head.height) if each["action"] == "read")
    return [(IdKind.RECORD.parse(each["record"]), each["code"], each["served"]) for each in lines]


@pytest.fixture
def story() -> Glass:
    return Glass()


@pytest.fixture
def stored(tmp_path: Path) -> Iterator[Story]:
    story = Story(path=tmp_path / "ledger")
    yield story
    story.ledger.ledger.close()


def test_a_disclosure_writes_no_state_and_each_trail_shows_its_own_records(story: Story) -> None:
    consent = story.grant(RESULTS)
    image = story.add_record("imaging")
    unread = story.add_record("laboratory")
    story.grant(provision(members=("south",), purposes=("TREAT",), categories=("imaging",)))
    records = [story.record, image]
    assert story.apply(disclosure(story, records)).writes == {}

    disclose(story, records)

    served = [(each, "ok", True) for each in records]
    assert reads_in_trail(story, story.pia.key) == reads_in_trail(story, story.ben.key) == served
    assert [reads_in_trail(story, each) for each in (consent, image, unread)] == [served[:1], served[1:], []]


def test_one_refused_record_refuses_all_and_spends_no_use(story: Story) -> None:
    consent = story.grant(RESULTS, uses=5)
    image = story.add_record("imaging")

    disclose(story, [story.record, image])

    assert reads_in_trail(story, story.pia.key) == [(image, "consent.denied", None)]
    assert USES.get(story.ledger.state, consent, story.ben.key) == 0


def test_each_record_spends_one_use_of_a_limited_consent(story: Story) -> None:
    story.grant(RESULTS, uses=2)
    records = [story.add_record("laboratory") for _ in range(3)]

    codes = [disclose(story, some).code for some in (records, records[:2], records[2:])]

    assert codes == ["consent.denied", "ok", "consent.denied"]


def test_a_revocation_in_the_same_block_refuses_it(story: Story) -> None:
    revocation = story.sign("consent.revoke", Revoke(story.grant(RESULTS)), [story.pia])

    assert story.order(revocation, disclosure(story, [story.record]))[1].code == "consent.denied"


def test_break_glass_access_discloses_only_its_categories(story: Glass) -> None:
    genes = story.add_record("genetics")
    case = story.open_case(words=WORDS, categories=("laboratory",))

    disclose(story, [story.record], case)
    disclose(story, [genes], case)

    assert reads_in_trail(story, case) == [(story.record, "ok", True), (genes, "case.category_other", None)]


@pytest.mark.parametrize(
    ("holder", "signer", "payer", "code"),
    [
        ("north", None, "south", "signers.count"),
        ("north", "south", "south", "access.not_custodian"),
        ("east", "east", "south", "access.not_custodian"),
        ("nobody", "north", "south", "access.not_custodian"),
        ("north", "north", "north", "access.other_payer"),
    ],
)
def test_a_holder_must_sign_and_the_readers_member_must_pay(story: Story, holder, signer, payer, code) -> None:
    story.grant(RESULTS)
    signers = [story.ben, service(signer)] if signer else [story.ben]

    assert story.do("access.disclose", DiscloseRecords((story.record,), holder, "TREAT"), signers, payer).code == code
    assert reads_in_trail(story, story.pia.key) == []


def test_a_patient_needs_no_consent_for_her_own_records(story: Story) -> None:
    records = (story.record, story.add_record("genetics"))
    signers = [story.pia, service("north")]

    story.do("access.disclose", DiscloseRecords(records, "north", "PATRQT"), signers, "north")

    assert reads_in_trail(story, story.pia.key) == [(each, "ok", True) for each in records]


def test_another_patient_needs_a_delegation(story: Story) -> None:
    story.register(dora := Actor("dora"), "south")
    read = (DiscloseRecords((story.record,), "north", "PATRQT"), [dora, service("north")], "south")
    assert story.do("access.disclose", *read).code == "identity.not_practitioner"

    story.do("identity.delegate", Delegate(dora.key, ("read",), story.time_s + 3600), [story.pia])

    assert story.do("access.disclose", *read).code == "ok"


@pytest.mark.parametrize(
    ("is_patient", "count", "code"), [(False, 2, "ok"), (False, 3, "access.too_many"), (True, 3, "ok")]
)
def test_records_times_provisions_are_limited_unless_the_patient_asks(
    story: Story, monkeypatch, is_patient, count, code
) -> None:
    story.grant(provision(members=("north", "south"), purposes=("TREAT",)))
    records = tuple(story.add_record("laboratory") for _ in range(count))
    monkeypatch.setattr(access_decisions, "PROVISIONS_PER_MEMBER_MAX", 2)
    reader, purpose, payer = (story.pia, "PATRQT", "north") if is_patient else (story.ben, "TREAT", "south")

    outcome = story.do("access.disclose", DiscloseRecords(records, "north", purpose), [reader, service("north")], payer)

    assert outcome.code == code


@pytest.mark.parametrize(("case", "field"), [(None, "records[0]"), (bytes(32), "case")])
def test_a_refusal_names_the_place_of_its_record_or_else_its_own_field(story: Story, case, field) -> None:
    story.grant(RESULTS)
    by_no_holder = DiscloseRecords((story.record,), "east", "ETREAT" if case else "TREAT", case)

    with pytest.raises(ContractError) as refusal:
        story.apply(story.sign("access.disclose", by_no_holder, [story.ben, service("east")], "south"))

    assert refusal.value.field == field


def test_version_5_has_no_disclosures() -> None:
    story = Story(version=5)

    with pytest.raises(AdmissionError, match="version 6"):
        check_method_in_protocol_version(disclosure(story, [story.record]), story.ledger.state)


def test_more_grounds_than_an_outcome_holds_need_two_disclosures(story: Story) -> None:
    records = [story.add_record("laboratory") for _ in range(GROUNDS_MAX + 1)]
    for record in records:
        story.grant(provision(members=("south",), purposes=("TREAT",), records=(record,)))

    assert [disclose(story, some).code for some in (records, records[1:])] == ["access.too_many", "ok"]


def test_the_largest_disclosure_fits_the_outcome_that_released_verifiers_accept() -> None:
    some = bytes(32)
    name = "n" * 32
    places = range(DISCLOSED_MAX)
    grounds = tuple(DisclosureGround(some, UINT_MAX, tuple(places[at::GROUNDS_MAX])) for at in range(GROUNDS_MAX))
    event = RecordsDisclosed(
        some, some, name, custodian=name, purpose="P" * 32, case=some, records=(some,) * len(places), grounds=grounds
    )

    assert OUTCOME.decode(encode(Outcome("transaction", some, "ok", (event,)))).events == (event,)


def test_a_verifier_derives_each_read_from_the_proof_and_notices_a_hidden_one(stored: Story) -> None:
    stored.grant(RESULTS)
    disclose(stored, [stored.add_record("imaging")])
    disclose(stored, [stored.record, stored.add_record("laboratory")])
    proof = TrailProofBuilder(stored.ledger, stored.pia.key).newest(100)
    entries = [trail_lines.entry_of(each.height, each.time_ms, each.outcome, each.body) for each in proof.entries]
    shown = list(audit(stored.ledger, stored.pia.key, stored.ledger.head.height))

    derived = trail_lines.derive(entries, stored.pia.key)

    assert trail_lines.compare(shown, derived) <= trail_lines.NODES_WORD
    with pytest.raises(trail_lines.MismatchError, match="is missing"):
        trail_lines.compare(shown[:-1], derived)


def test_the_ids_are_stored_once_and_an_access_id_leads_to_its_record(stored: Story) -> None:
    stored.grant(RESULTS)
    records = [stored.add_record("laboratory") for _ in range(30)]
    ledger = stored.ledger.ledger
    outcome = disclose(stored, records)
    name = list(audit(stored.ledger, records[7], ledger.head.height))[-1]["access"]
    access = IdKind.ACCESS.parse(name)
    state = StateWithDisclosurePermits(ledger)

    assert ledger.outcome(ledger.head.height, 0) == outcome
    assert len(ledger.database.get(OUTCOMES + height_key(ledger.head.height))) < 10 * len(records)
    assert ACCESSES.get(state, access).record == records[7]
    assert ACCESSES.get(state, bytes([30]) + access[1:]) is None
    assert all(disclosed_access_ids_by_prefix(ledger, name[:length]) == [access] for length in (7, 8, 9, 10, len(name)))
