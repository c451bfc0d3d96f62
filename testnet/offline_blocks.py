"""Adds blocks to the ledgers of a test network that does not run. All its keys are on this machine."""

import secrets
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing

from caretrace.keys.keyfile import load_key_file
from caretrace.protocol.block import Certificate, Header, Result, ValidatorSet, VoteType, vote_preimage
from caretrace.protocol.codec import Value
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.members import Propose, Upgrade, VoteOn
from caretrace.protocol.signatures import sign
from caretrace.protocol.transaction import (
    Transaction,
    decode_transaction,
    derived_id,
    encode_body,
    encode_envelope,
    sign_body,
)
from caretrace.protocol.versions import RELEASED, versions_of_first_vote
from node.ledger.contracts.protocol import version_in_force
from node.ledger.replication.chain import Blockchain
from node.metrics import Metrics
from node.runtime.ledger import open_ledger
from node.settings.home import Home
from storage.files import make_folder
from testnet.cluster import Cluster, ClusterNode

_MINUTE_S = 60


def record_first_vote(cluster: Cluster) -> None:
    """Give a new network the blocks in which its founders vote for the released version, and in which it begins.

    A version begins at a whole minute after its vote. Running nodes would have to wait for that, so these blocks are
    dated around the minute that has just begun. They follow all rules, and ``ledger verify`` accepts them.
    """
    genesis = cluster.genesis()
    at_s = int(time.time()) // _MINUTE_S * _MINUTE_S
    at_ms = at_s * 1000
    versions = versions_of_first_vote(genesis.body.version)
    proposer, *voters = cluster.places[: genesis.validators.quorum]
    votes = list[Transaction]()
    for version in versions:
        change = Upgrade(version, at_ms).proposed_by(proposer.name)
        proposal = _signed_by(proposer, Propose(change, None), genesis.chain_id, at_s)
        votes.append(proposal)
        votes += [_signed_by(each, VoteOn(derived_id(proposal.id), True), genesis.chain_id, at_s) for each in voters]
    with ExitStack() as opened:
        chains = list[Blockchain]()
        for node in cluster.places:
            make_folder(node.home / "data")
            ledger = opened.enter_context(closing(open_ledger(node.home / "data", genesis)))
            chains.append(Blockchain(ledger, genesis, Metrics()))
        commit_block(cluster, chains, at_ms - 1, votes)
        for _ in versions:
            commit_block(cluster, chains, at_ms)
        # Older programs cannot verify a proof that ends at the first block of a version.
        commit_block(cluster, chains, round(time.time() * 1000))
        assert version_in_force(chains[0].ledger.state) == RELEASED, "a quorum has voted in time"


def commit_block(
    cluster: Cluster, chains: Sequence[Blockchain], time_ms: int, transactions: Sequence[Transaction] = ()
) -> None:
    """Add the same certified block to equal ledgers. It has this time, or the first one after its parent's."""
    validators = chains[0].ledger.validators
    last = chains[0].head
    time_ms = max(time_ms, last.header.time_ms + 1)
    view = last.certificate.view if last.certificate else 0
    header = chains[0].next_header(validators.validators[0].name, view, time_ms, transactions)
    executions = [chain.execute(header, transactions) for chain in chains]
    certificate = _certify(cluster, validators, header, executions[0].result)
    for chain, execution in zip(chains, executions, strict=True):
        chain.commit(header, transactions, execution, certificate)


def _signed_by(node: ClusterNode, call: Value, chain_id: bytes, not_after_s: int) -> Transaction:
    key = load_key_file(node.organisation_key_file)
    signers = [key.public["organisation"]]
    body = encode_body(
        chain_id, secrets.token_bytes(16), not_after_s, node.name, signers, DECLARED[type(call)].name, call
    )
    return decode_transaction(encode_envelope(body, [sign_body(body, key.open_secrets(None)["organisation"])]))


def _certify(cluster: Cluster, validators: ValidatorSet, header: Header, result: Result) -> Certificate:
    view = header.first_view
    digest = header.digest()
    result_digest = result.digest()
    vote = vote_preimage(header.chain_id, header.epoch, VoteType.COMMIT, view, header.height, digest, result_digest)
    homes = [Home(cluster.place(each.name).home) for each in validators.validators[: validators.quorum]]
    return Certificate(
        epoch=header.epoch,
        view=view,
        height=header.height,
        digest=digest,
        result=result_digest,
        signers=tuple(range(len(homes))),
        signatures=tuple(sign(load_key_file(home.key_file).open_secrets(None)["node"], vote) for home in homes),
    )
