"""The real release 0.7.0 exchanges chart holds with an upgraded member, and adopts goods into its stock store."""

import subprocess
from contextlib import closing
from dataclasses import replace

import pytest

from node.hospital.supply_chain.stock_store.store import StockStore
from testnet.cluster import stop_node
from tests.support.past_release import VERSION_5, past_release
from tests.support.running_network import installed_program, running_network, until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

ADOPT = """
from pathlib import Path
from node.supply_chain.stock import StockStore
StockStore(Path("predecessor.db"), None).note_holding(b"adopted", [])
StockStore(Path("book.db"), None).adopt(Path("predecessor.db"))
"""


def test_goods_that_the_old_release_adopts_after_a_downgrade_are_in_stock(tmp_path):
    StockStore(tmp_path / "book.db", None).close()

    subprocess.run([past_release(VERSION_5).python, "-I", "-c", ADOPT], cwd=tmp_path, check=True)

    with closing(StockStore(tmp_path / "book.db", None)) as store:
        assert store.holdings.current_holdings(lambda _: False) == [b"adopted"]


@pytest.mark.older_release
def test_freezes_pass_between_the_releases_and_outlast_a_downgrade(tmp_path):
    with running_network(
        tmp_path / "n", "--no-people", "--protocol", "5", program=past_release(VERSION_5).program
    ) as old:
        new = replace(old, program=installed_program())
        patient = old.ask("key", "new", "pia", "--no-passphrase")["did"]
        old.ask("patient", "register", "--as", "pia", "--node", "north")

        def change(verb, member):
            old.ask("patient", verb, patient, "--reason", "in doubt", "--node", member)

        def issuers(member):
            return {each["member"] for each in old.ask("patient", "freezes", "--node", member)["freezes"]}

        stop_node(old.place("south"))
        change("freeze", "north")
        new.start("south")
        until(lambda: issuers("south") == {"north"})
        new.restart("north")
        change("unfreeze", "north")
        until(lambda: not issuers("east"))
        old.restart("north")
        change("freeze", "north")
        new.restart("north")

        assert issuers("north") == {"north"}
