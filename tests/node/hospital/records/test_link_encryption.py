import pytest

from caretrace.keys.encryption import Same, SealError, make_link, read_link
from caretrace.protocol.people import LINK_READERS, SEALED_LINK_BYTES
from tests.support.live_node import sealing_secret
from tests.support.small_ledger import Actor

CHAIN_ID = b"n" * 32
PIA, ELSEWHERE, DORA, EVE = (Actor(name) for name in ("pia", "pia elsewhere", "dora", "eve"))
SAME = Same(CHAIN_ID, PIA.key, ELSEWHERE.key)


def linked(*readers: Actor) -> tuple[bytes, ...]:
    return make_link(SAME, ELSEWHERE.seed, ELSEWHERE.key, [reader.sealing_key for reader in readers])


def test_whoever_it_is_sealed_to_reads_which_other_did_it_is_and_nobody_else_does() -> None:
    sealed = linked(PIA, DORA)

    for reader in (PIA, DORA):
        assert read_link([sealing_secret(reader)], sealed, CHAIN_ID, PIA.key) == (ELSEWHERE.key, ELSEWHERE.key)
    assert read_link([sealing_secret(EVE)], sealed, CHAIN_ID, PIA.key) is None


def test_a_link_says_neither_who_nor_how_many_read_it() -> None:
    sealed = [linked(PIA), linked(PIA, DORA, EVE)]

    for each in sealed:
        assert [len(one) for one in each] == [SEALED_LINK_BYTES] * LINK_READERS
        told = b"".join(each)
        assert not any(key in told for actor in (PIA, ELSEWHERE, DORA) for key in (actor.key, actor.sealing_key))
    places = {
        next(
            place for place, one in enumerate(linked(PIA)) if read_link([sealing_secret(PIA)], [one], CHAIN_ID, PIA.key)
        )
        for _ in range(40)
    }
    assert len(places) > 1


def test_a_link_of_one_patient_is_none_of_another() -> None:
    assert read_link([sealing_secret(PIA)], linked(PIA), CHAIN_ID, EVE.key) is None


def test_nobody_links_a_did_whose_key_does_not_sign() -> None:
    forged = make_link(SAME, EVE.seed, ELSEWHERE.key, [PIA.sealing_key])

    assert read_link([sealing_secret(PIA)], forged, CHAIN_ID, PIA.key) is None


def test_a_link_has_so_many_readers_and_no_more() -> None:
    with pytest.raises(SealError):
        linked(*[DORA] * (LINK_READERS + 1))
