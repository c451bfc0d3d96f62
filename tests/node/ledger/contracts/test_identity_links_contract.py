import pytest

from caretrace.keys.encryption import Same, make_link
from caretrace.protocol.block import Outcome
from caretrace.protocol.people import LINK_READERS, SEALED_LINK_BYTES, LinkIdentity, UnlinkIdentity
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts import people as rules
from node.ledger.contracts.people import LINKS, IdentityLinkEntry
from tests.support.small_ledger import Actor, of_member
from tests.support.story import Story

SEALED = tuple(bytes([number]) * SEALED_LINK_BYTES for number in range(LINK_READERS))


def link(story: Story, who: Actor | None = None) -> Outcome:
    return story.do("identity.link", LinkIdentity(SEALED), [who or story.pia])


def test_a_patient_keeps_a_sealed_link_until_they_end_it() -> None:
    story = Story()

    made = derived_id(link(story).id)
    standing = LINKS.get(story.ledger.state, story.pia.key)
    ended = [story.do("identity.unlink", UnlinkIdentity(made), [story.pia]).code for _ in range(2)]

    assert standing == (IdentityLinkEntry(made, SEALED, story.time_ms - 2000),)
    assert ended == ["ok", "link.not_found"]
    assert LINKS.get(story.ledger.state, story.pia.key) == ()


def test_only_patients_have_links_and_not_many(monkeypatch: pytest.MonkeyPatch) -> None:
    story = Story()
    monkeypatch.setattr(rules, "LINKS_MAX", 1)
    link(story)

    assert link(story).code == "link.too_many"
    assert story.do("identity.link", LinkIdentity(SEALED), [story.ben], "south").code == "identity.not_patient"


def test_no_entry_no_call_and_no_outcome_names_two_dids_that_are_linked() -> None:
    story = Story()
    elsewhere = Actor("pia elsewhere")
    story.register(elsewhere, "south")
    chain_id = story.genesis.chain_id
    for one, other, member in ((story.pia, elsewhere, "north"), (elsewhere, story.pia, "south")):
        readers = [one.sealing_key, of_member(member, "encryption").sealing_key]
        sealed = make_link(Same(chain_id, one.key, other.key), other.seed, other.key, readers)
        assert story.do("identity.link", LinkIdentity(sealed), [one], member).code == "ok"

    written = [key + value for key, value in story.ledger.state.values.items()]
    for _, transactions, outcomes in story.ledger.blocks:
        written += [*(transaction.envelope for transaction in transactions), *outcomes]
    keys = [(actor.key, actor.sealing_key) for actor in (story.pia, elsewhere)]
    naming = [[any(key in each for key in of_one) for of_one in keys] for each in written]

    assert all(names.count(True) >= 4 for names in zip(*naming, strict=True))
    assert [True, True] not in naming
