"""Reads from a request which protocol version its client supports.

The node counts the writes of outdated clients, so that its operator knows whom a protocol upgrade would affect.
"""

from hashlib import sha256

from fastapi import Request

from caretrace.protocol.versions import PROTOCOL_HEADER, named_version
from node.hospital.member.older_clients import OutdatedClientCounter


def record_client_version(counter: OutdatedClientCounter, request: Request, now_ms: int) -> None:
    """Count a write under the protocol version that its request names."""
    if not _is_other_software(request):
        counter.record_write(_caller(request), named_version(request.headers.get(PROTOCOL_HEADER, "")), now_ms)


def _is_other_software(request: Request) -> bool:
    """Tell whether a request without a version comes from software that is not ours, which is not counted.

    No release of ``caretrace`` sends ``User-Agent``. Our pages run in browsers, which add ``Sec-Fetch-Site``.
    """
    headers = request.headers
    return PROTOCOL_HEADER not in headers and "user-agent" in headers and "sec-fetch-site" not in headers


def _caller(request: Request) -> str:
    """Return a short name for the person who signed a request; empty for callers on the node's own machine."""
    caller = request.scope.get("caller")
    return "" if caller is None else sha256(caller.did).hexdigest()[:16]
