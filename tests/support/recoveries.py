"""Recoveries of the networks that tests make, signed by organisations whose keys are named after them."""

from collections.abc import Collection

from caretrace.protocol.block import Validator, ValidatorSet
from caretrace.protocol.epochs import NewKeys, ReopenedLink, Reopening
from caretrace.protocol.signatures import sign
from storage.ledger import Ledger
from tests.support.governance_ledger import organisation
from tests.support.small_ledger import of_member


def new_keys(member: str, *addresses: str) -> NewKeys:
    """What a member begins anew with."""
    node, service = (of_member(member, f"new {kind}").key for kind in ("node", "service"))
    return NewKeys(member, node, service, of_member(member, "new encryption").sealing_key, addresses)


def next_set(ended: ValidatorSet, keys: Collection[NewKeys], without: Collection[str]) -> ValidatorSet:
    node_keys = {each.name: each.node_key for each in keys}
    kept = [each for each in ended.validators if each.name not in without]
    after = tuple(Validator(v.name, v.organisation_key, node_keys.get(v.name, v.node_key)) for v in kept)
    return ValidatorSet(ended.epoch + 1, ended.engine, after)


def recovery(
    ledger: Ledger, keys: tuple[NewKeys, ...] = (), without: Collection[str] = (), signers: Collection[str] = ()
) -> ReopenedLink:
    """A recovery on a ledger's head, signed by these organisations, or all."""
    head = ledger.head
    ended = ledger.validators
    assert head.certificate is not None, "a recovery builds on a certified block"
    named = Reopening(
        chain_id=ledger.epochs.chain_id,
        epoch=ended.epoch,
        height=head.height,
        digest=head.digest,
        result=head.result_digest,
        validators=next_set(ended, keys, without),
        keys=keys,
        allow_fewer=True,
    )
    positions = tuple(n for n, each in enumerate(ended.validators) if not signers or each.name in signers)
    seeds = [organisation(ended.validators[n].name).seed for n in positions]
    signatures = tuple(sign(seed, named.preimage()) for seed in seeds)
    return ReopenedLink(head.header, head.result, head.certificate, named, positions, signatures)
