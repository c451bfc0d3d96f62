"""``ledger follow`` says if its node may be behind, and how to continue when the node has gone."""

import json

import pytest

from caretrace.client.errors import Exit
from tests.support.program import caretrace
from tests.support.raw_server import raw_server, saying

HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"


@pytest.mark.parametrize(("end", "exit_code"), [(b"", 1), (b"0\r\n\r\n", Exit.UNREACHABLE)], ids=["killed", "stopped"])
def test_the_hint_names_the_height_after_the_last_whole_block(tmp_path, end, exit_code):
    (tmp_path / "config.toml").write_text('name = "north"\nsocket = "node.sock"\n')
    block = {"height": 7, "hash": "00" * 32, "time": "2026-11-03T12:00:00.000Z", "outcomes": []}
    events = f'event: block\ndata: {json.dumps(block)}\n\nevent: block\ndata: {{"height": 8'.encode()

    with raw_server(tmp_path / "node.sock", saying(HEAD + b"%x\r\n%s\r\n" % (len(events), events) + end)):
        done = caretrace("ledger", "follow", "--node", str(tmp_path), folder=tmp_path)

    assert done.returncode == exit_code
    assert "caretrace ledger follow --from 8" in done.stderr


def test_a_node_that_may_be_behind_is_named_before_any_block_comes(tmp_path):
    (tmp_path / "config.toml").write_text('name = "north"\nsocket = "node.sock"\n')
    head = HEAD.replace(b"OK\r\n", b"OK\r\nCareTrace-Known-Until: 2026-11-03T12:00:00.000Z\r\n")
    opening = b": blocks above 7\n\n"

    with raw_server(tmp_path / "node.sock", saying(head + b"%x\r\n%s\r\n0\r\n\r\n" % (len(opening), opening))):
        done = caretrace("ledger", "follow", "--node", str(tmp_path), folder=tmp_path)

    assert done.stderr.count("may be missing") == 1
