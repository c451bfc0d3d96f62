"""A node's status for tests that care about a few of its fields."""

from typing import Any

import msgspec

from caretrace.answers.status import Status

_SILENT = {"connected": False, "height": None, "latency_ms": None}
_USUAL = {
    **dict.fromkeys(("network", "chain_id", "block_hash", "state_root", "service_key", "encryption_key"), ""),
    **dict.fromkeys(("epoch", "height", "time_ms", "view", "mempool"), 0),
    **dict.fromkeys(("name", "member"), "north"),
    "primary": None,
    "engine": "pbft",
    "membership": "validator",
    "validators": [],
    "ready": True,
}


def status_with(**fields: Any) -> Status:
    peers = [_SILENT | each for each in fields.get("peers", ())]
    return msgspec.convert(
        _USUAL | fields | {"peers": peers, "quorum": {"have": 0, "need": 3} | fields.get("quorum", {})}, Status
    )
