"""The members of a simulated network: they found it, sign calls, vote, and wait until all nodes agree."""

from collections.abc import Callable, Sequence
from pathlib import Path

import trio

from caretrace.protocol.block import Outcome
from caretrace.protocol.codec import Value
from caretrace.protocol.declaring import DECLARED, StateReader
from caretrace.protocol.genesis import KEY_KINDS, Parameters, chain_id_of, encode_body, founding_preimage, render_file
from caretrace.protocol.members import Admit, Change, FirstChange, Propose, ProposeAnyChange, SetRole, VoteOn
from caretrace.protocol.signatures import sign
from caretrace.protocol.transaction import derived_id, encode_envelope, sign_body
from caretrace.protocol.transaction import encode_body as encode_call
from node.hospital.member.custodian import wait_for_outcome
from node.ledger.contracts.entries import PROPOSALS
from tests.simulation.years.sites import Calendar, Site
from tests.support.chain import NAMES
from tests.support.small_ledger import Actor

NEWCOMERS = ("harbour", "hill", "lake", "moor", "river", "valley", "wood")
PATIENCE_S = 300
LOOK_EVERY_S = 0.1


class Consortium:
    """The current members' sites."""

    def __init__(
        self,
        folder: Path,
        calendar: Calendar,
        nursery: trio.Nursery,
        version: int,
        founders: Sequence[str] = NAMES,
        parameters: Parameters | None = None,
    ) -> None:
        self.calendar = calendar
        self.new_site = lambda name: Site(name, folder, calendar, nursery)
        self.sites = [self.new_site(name) for name in founders]
        cards = tuple(site.card for site in self.sites)
        body = encode_body("years", parameters or Parameters(), cards, tree_depth=2, version=version)
        self.chain_id = chain_id_of(body)
        signatures = {site.name: sign(site.officers[0].seed, founding_preimage(self.chain_id)) for site in self.sites}
        for site in self.sites:
            site.home.genesis_file.write_bytes(render_file(body, signatures))
            site.start()

    @property
    def state(self) -> StateReader:
        return self.sites[0].node.replica.opened.ledger.state

    @property
    def now_s(self) -> int:
        return self.calendar.wall_ms() // 1000

    async def until(self, what: str, condition: Callable[[], object]) -> None:
        """Wait until all nodes run at one height, and a condition holds."""
        deadline = trio.current_time() + PATIENCE_S
        while True:
            await trio.sleep(LOOK_EVERY_S)
            nodes = [site.node for site in self.sites]
            heights = [
                node and node.has_reached_others.is_set() and node.replica.chain.head.height + 1 for node in nodes
            ]
            if all(heights) and len(set(heights)) == 1 and condition():
                return
            names = [site.name for site in self.sites]
            assert trio.current_time() < deadline, f"waited in vain until {what}: {names} are at {heights}"

    async def settle(self) -> None:
        await self.until("the nodes agree", lambda: not any(site.node.replica.mempool for site in self.sites))

    async def skip(self, days: float) -> None:
        self.calendar.skip(days)
        now_ms = self.calendar.wall_ms()
        await self.until(
            "a block has the new time", lambda: self.sites[0].node.replica.chain.head.header.time_ms >= now_ms
        )

    async def send(self, site: Site, call: Value, signers: Sequence[Actor], payer: str = "") -> Outcome:
        """Send a call through a site's node, and return its outcome."""
        node = site.node
        nonce = self.calendar.random.randbytes(16)
        keys = [signer.key for signer in signers]
        body = encode_call(
            self.chain_id, nonce, self.now_s + 600, payer or site.name, keys, DECLARED[type(call)].name, call
        )
        (tx_id,) = await node.replica.intake.submit(
            [encode_envelope(body, [sign_body(body, each.seed) for each in signers])]
        )
        assert isinstance(tx_id, bytes), f"{site.name} rejects {call}: {tx_id}"
        outcome = await wait_for_outcome(node.replica.opened.ledger, node.hospital.commits, tx_id, PATIENCE_S)
        assert outcome is not None, f"no block has {call}"
        return outcome

    async def do(self, site: Site, call: Value, signers: Sequence[Actor], payer: str = "") -> bytes:
        """Send a call that must succeed, and return the id of what it has made."""
        outcome = await self.send(site, call, signers, payer)
        assert outcome.code == "ok", f"{call}: {outcome.code}"
        await self.until("all nodes have the call", lambda: True)
        return derived_id(outcome.id)

    async def decide(self, change: Change, proposer: Site, concerned: Site | None = None) -> None:
        """Let a site propose a change, and others vote until it is accepted. The ``concerned`` one does not vote."""
        form = Propose if isinstance(change, FirstChange) else ProposeAnyChange
        proposal = await self.do(proposer, form(change, None), proposer.officers)
        for voter in self.sites:
            is_open = PROPOSALS.get(self.state, proposal).ending is None
            if is_open and voter not in (proposer, concerned) and voter.node.validates():
                await self.do(voter, VoteOn(proposal, True), voter.officers)
        assert PROPOSALS.get(self.state, proposal).ending == "accepted", change

    async def admit(self, site: Site, sponsor: Site) -> None:
        """Make a new site a validator."""
        keys = (getattr(site.card, f"{kind}_key") for kind in KEY_KINDS)
        await self.decide(Admit(site.name, *keys, site.card.addresses), sponsor)
        sponsor.invite(site, self.sites)
        site.start()
        self.sites.append(site)
        await self.settle()
        await self.decide(SetRole(site.name, "validator"), sponsor)
        await self.until(f"{site.name} votes", site.votes)
