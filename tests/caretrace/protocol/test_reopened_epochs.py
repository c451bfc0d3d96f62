from collections.abc import Callable

import pytest
from msgspec.structs import replace

from caretrace.protocol.block import ValidatorSet, VoteType, vote_preimage
from caretrace.protocol.codec import encode
from caretrace.protocol.epochs import (
    LINK,
    EpochError,
    EpochLink,
    Epochs,
    NewKeys,
    ReopenedLink,
    Reopening,
    load_draft,
    load_epochs,
)
from caretrace.protocol.signatures import sign
from tests.support.vectors import seed_of, vector_bytes, vector_genesis, vectors

SMALL_ORDER = b"\x01" + bytes(31)


def recovered() -> ReopenedLink:
    link = LINK.decode(bytes.fromhex(vectors("recovery")["link"]))
    assert isinstance(link, ReopenedLink)
    return link


def before() -> Epochs:
    return load_epochs(vector_bytes("epochs.bin"), vector_genesis())


def signed(link: ReopenedLink, *names: str) -> ReopenedLink:
    """The link signed by these organisations alone, whatever it now says."""
    ended = before().newest
    positions = tuple(position for name in names if (position := ended.position(name)) is not None)
    preimage = link.recovery.preimage()
    signatures = tuple(sign(seed_of(f"{ended.validators[n].name}/organisation"), preimage) for n in positions)
    return replace(link, signers=positions, signatures=signatures)


def stating(**changed: object) -> ReopenedLink:
    """The link with another statement, which as many have signed as are needed."""
    link = recovered()
    return signed(replace(link, recovery=replace(link.recovery, **changed)), "ministry", "north", "south")


def test_the_recovery_of_the_vectors_opens_the_next_epoch() -> None:
    epochs = load_epochs(vector_bytes("recovery.bin"), vector_genesis())

    stated = vectors("recovery")
    assert encode(recovered().recovery).hex() == stated["recovery"]
    assert recovered().recovery.preimage().hex() == stated["preimage"]
    assert encode(epochs.newest).hex() == stated["set"]
    assert epochs.newest.digest().hex() == stated["digest"]
    assert [each.name for each in epochs.newest.validators] == ["ministry", "north", "south"]
    assert epochs.render() == vector_bytes("recovery.bin")
    assert epochs.render(but_reopenings_at=11) == vector_bytes("epochs.bin")
    assert epochs.named_by(11) == before().newest
    assert epochs.named_by(12) == epochs.newest
    assert epochs.reopenings(11) == (recovered(),)


def test_no_byte_of_it_can_be_changed() -> None:
    data = vector_bytes("recovery.bin")
    start = len(vector_bytes("epochs.bin"))

    for place in range(start, len(data)):
        changed = data[:place] + bytes([data[place] ^ 1]) + data[place + 1 :]
        with pytest.raises(EpochError):
            load_epochs(changed, vector_genesis())


@pytest.mark.parametrize("names", [(), ("north",), ("north", "south")])
def test_fewer_than_a_quorum_of_the_organisations_open_nothing_and_leave_a_draft(names: tuple[str, ...]) -> None:
    link = signed(recovered(), *names)

    with pytest.raises(EpochError, match=f"signatures of {3 - len(names)} more"):
        before().extend(link)
    epochs, draft = load_draft(before().render_draft(link), vector_genesis())
    assert (epochs.newest, draft) == (before().newest, link)


def twice_the_same(link: ReopenedLink) -> ReopenedLink:
    return replace(link, signers=(0, 1, 1), signatures=(*link.signatures[:2], link.signatures[1]))


def by_a_stranger(link: ReopenedLink) -> ReopenedLink:
    return replace(link, signers=(0, 1, 4))


def by_node_keys(link: ReopenedLink) -> ReopenedLink:
    names = [each.name for each in before().newest.validators]
    preimage = link.recovery.preimage()
    return replace(link, signatures=tuple(sign(seed_of(f"{names[n]}/node"), preimage) for n in link.signers))


def with_a_signature_too_few(link: ReopenedLink) -> ReopenedLink:
    return replace(link, signatures=link.signatures[:2])


def of_another_statement(link: ReopenedLink) -> ReopenedLink:
    return replace(link, recovery=replace(link.recovery, keys=()))


@pytest.mark.parametrize(
    "change", [twice_the_same, by_a_stranger, by_node_keys, with_a_signature_too_few, of_another_statement]
)
def test_signatures_that_do_not_hold_open_nothing(change: Callable[[ReopenedLink], ReopenedLink]) -> None:
    with pytest.raises(EpochError):
        before().extend(change(recovered()))


def next_set(**changed: object) -> ValidatorSet:
    return replace(recovered().recovery.validators, **changed)


def with_validator(name: str, **changed: object) -> ValidatorSet:
    after = recovered().recovery.validators
    return replace(
        after, validators=tuple(replace(each, **changed) if each.name == name else each for each in after.validators)
    )


def with_keys(**changed: object) -> tuple[NewKeys, ...]:
    return tuple(replace(keys, **changed) for keys in recovered().recovery.keys)


VALIDATORS = recovered().recovery.validators.validators


@pytest.mark.parametrize(
    ("changed", "why"),
    [
        ({"chain_id": bytes(32)}, "not of this network"),
        ({"epoch": 1}, "not of this network's epoch 2"),
        ({"height": 12}, "another block"),
        ({"digest": bytes(32)}, "another block"),
        ({"result": bytes(32)}, "another block"),
        ({"allow_fewer": False}, "at least 4"),
        ({"validators": next_set(epoch=4)}, "not the next one"),
        ({"validators": next_set(engine="raft")}, "another engine"),
        ({"validators": next_set(validators=()), "keys": ()}, "to 0 validators"),
        ({"validators": next_set(validators=VALIDATORS[::-1])}, "not distinct members in order"),
        ({"validators": next_set(validators=(*VALIDATORS, VALIDATORS[2]))}, "not distinct members in order"),
        ({"validators": with_validator("north", node_key=bytes(32))}, "node key of north alone"),
        ({"validators": with_validator("north", organisation_key=bytes(32))}, "organisation key of north"),
        ({"validators": with_validator("south", node_key=bytes(32))}, "two node keys of south"),
        ({"keys": ()}, "node key of south alone"),
        ({"keys": with_keys() * 2}, "not of distinct members"),
        ({"keys": (*with_keys(), *with_keys(name="west"))}, "not in its validator set"),
        ({"keys": with_keys(service_key=SMALL_ORDER)}, "not secure"),
        ({"keys": with_keys(encryption_key=bytes(32))}, "not secure"),
    ],
)
def test_a_statement_that_breaks_a_rule_opens_nothing_whoever_signs_it(changed: dict[str, object], why: str) -> None:
    with pytest.raises(EpochError, match=why):
        before().extend(stating(**changed))


def test_an_epoch_that_is_over_is_not_ended_again() -> None:
    epochs = load_epochs(vector_bytes("recovery.bin"), vector_genesis())

    with pytest.raises(EpochError, match="not of this network's epoch 3"):
        epochs.extend(stating(allow_fewer=True, keys=recovered().recovery.keys))


def test_it_builds_on_a_certified_block_of_the_epoch_that_it_ends() -> None:
    link = recovered()
    epochs = before()
    earlier = epochs.links[0]
    assert isinstance(earlier, EpochLink)
    uncertified = replace(link, certificate=replace(link.certificate, signers=(), signatures=()))
    block = {"height": earlier.header.height, "digest": earlier.header.digest(), "result": earlier.result.digest()}
    of_epoch_0 = replace(
        signed(replace(link, recovery=replace(link.recovery, **block)), "ministry", "north", "south"),
        header=earlier.header,
        result=earlier.result,
        certificate=earlier.certificate,
    )

    for wrong, why in ((uncertified, "certificate is invalid"), (of_epoch_0, "builds on no block of epoch 2")):
        with pytest.raises(EpochError, match=why):
            epochs.extend(wrong)


def on_the_handover(epochs: Epochs, link: ReopenedLink, names: list[str]) -> ReopenedLink:
    """A recovery of the newest epoch, in which nothing was certified yet: it builds on the block that opened it."""
    last = epochs.links[-1]
    ended = epochs.newest
    after = replace(link.recovery.validators, epoch=ended.epoch + 1, validators=ended.validators)
    named = Reopening(
        chain_id=epochs.chain_id,
        epoch=ended.epoch,
        height=last.header.height,
        digest=last.header.digest(),
        result=last.result.digest(),
        validators=after,
        keys=(),
        allow_fewer=True,
    )
    signers = tuple(n for n, each in enumerate(ended.validators) if each.name in names)
    seeds = [seed_of(f"{ended.validators[n].name}/organisation") for n in signers]
    signatures = tuple(sign(seed, named.preimage()) for seed in seeds)
    return ReopenedLink(last.header, last.result, last.certificate, named, signers, signatures)


@pytest.mark.parametrize("file", ["epochs.bin", "recovery.bin"])
def test_an_epoch_in_which_nothing_was_certified_is_ended_on_the_block_that_opened_it(file: str) -> None:
    epochs = load_epochs(vector_bytes(file), vector_genesis())
    epoch = epochs.newest.epoch

    epochs.extend(on_the_handover(epochs, recovered(), ["ministry", "north", "south"]))

    assert epochs.newest.epoch == epoch + 1
    assert epochs.handover_height == epochs.links[-2].header.height
    assert len(epochs.reopenings(epochs.handover_height)) == (1 if file == "epochs.bin" else 2)
    assert load_epochs(epochs.render(), vector_genesis()).newest == epochs.newest


def test_a_certificate_of_the_lost_keys_says_nothing_in_the_epoch_that_was_opened() -> None:
    epochs = load_epochs(vector_bytes("recovery.bin"), vector_genesis())
    link = recovered()
    statement = (3, VoteType.COMMIT, 0, 12, bytes(32), bytes([1]) * 32)
    preimage = vote_preimage(epochs.chain_id, *statement)
    old = sign(seed_of("south/node"), preimage)
    stated = replace(link.certificate, epoch=3, height=12, digest=bytes(32), result=bytes([1]) * 32)
    north = sign(seed_of("north/node"), preimage)

    with pytest.raises(EpochError, match="does not verify"):
        epochs._verify(replace(stated, signers=(1, 2), signatures=(north, old)), epochs.newest)
