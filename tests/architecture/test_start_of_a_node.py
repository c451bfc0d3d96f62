import json
import subprocess
import sys

import pytest

from tests.support.source_tree import ROOT

# What a node loads only when it needs it: login tokens, vaults in S3, the text of PDFs, and backups.
SELDOM_USED = {"hl7", "joserfc", "obstore", "pydicom", "pypdf"}
HTTP_CLIENTS = {"httpx", "requests"}
LOAD_NODE = "from node.runtime.libp2p_loading import load_libp2p; load_libp2p(); import node.runtime.process"


@pytest.mark.slow
def test_a_node_starts_without_the_libraries_that_few_nodes_use_and_without_the_test_network() -> None:
    program = f"{LOAD_NODE}; import cli.main, cli.running, json, sys; print(json.dumps(sorted(sys.modules)))"

    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True, capture_output=True, text=True)

    loaded = {name.partition(".")[0] for name in json.loads(done.stdout)}
    assert {"libp2p", "node"} <= loaded
    assert loaded & (SELDOM_USED | HTTP_CLIENTS) == set()
    assert "testnet" not in loaded


@pytest.mark.slow
def test_a_node_loads_all_its_converters_at_its_start_so_that_replaced_files_cannot_break_them() -> None:
    program = f"{LOAD_NODE}; import sys; print(*(sys.lazy_modules - sys.modules.keys()))"

    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True, capture_output=True, text=True)

    later = {name.replace(".", "/") for name in done.stdout.split()}
    assert "pydicom" in later
    assert [name for name in later if name.startswith("node/formats/") and (ROOT / f"{name}.py").exists()] == []


@pytest.mark.slow
def test_libp2p_can_still_use_the_http_clients_that_were_not_loaded() -> None:
    program = f"{LOAD_NODE}; from libp2p.security.tls.autotls.acme import requests as seen; import requests"

    subprocess.run([sys.executable, "-c", f"{program}; assert seen.get is requests.get"], cwd=ROOT, check=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "unwanted"),
    [
        ("node.runtime.gateway", {"libp2p", "node.hospital.services"}),
        ("node.runtime.login_checks", {"libp2p", "fastapi"}),
        ("node.runtime.ledger", {"libp2p", "trio"}),
    ],
)
def test_a_gateway_and_the_checks_of_doctor_do_not_load_a_whole_node(module: str, unwanted: set[str]) -> None:
    program = f"import {module}, json, sys; print(json.dumps(sorted(sys.modules)))"

    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True, capture_output=True, text=True)

    assert unwanted & set(json.loads(done.stdout)) == set()
