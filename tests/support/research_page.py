"""A patient's research page without a browser: its JavaScript runs in Node.js, and asks a node through its socket."""

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from caretrace.client.wallet import Wallet
from tests.support.operated_nodes import Operated
from tests.support.required_programs import require_nodejs
from tests.support.source_tree import ROOT


@contextmanager
def research_page(network: Operated) -> Iterator[Callable[..., str]]:
    """Yield a function that opens the page, and returns what it says about a study.

    With ``sharing``, it opens the study's row of the page Sharing instead. Paths with ``failing`` in them fail.
    """
    command = [require_nodejs(), ROOT / "tests/node/web/research_page.mjs"]
    wallet = Wallet(network.folder / "wallet")

    def read(
        patient: str, study: str, node: str = "south", delegate: str = "", *, sharing: bool = False, failing: str = ""
    ) -> str:
        request = {
            "socket": str(network.folder / node / "run" / "node.sock"),
            "chainId": network.chain.genesis.chain_id.hex(),
            "keyFile": str(wallet.path_of(delegate or patient)),
            "patient": wallet.did_of(patient),
            "study": study,
            "sharing": sharing,
            "failing": failing,
        }
        print(json.dumps(request), file=process.stdin, flush=True)
        return json.loads(process.stdout.readline())

    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield read
