"""Checks a server's certificate as its clients do: its name, its dates and its chain."""

import ssl
from contextlib import suppress
from itertools import pairwise
from typing import Literal

from cryptography.x509 import load_pem_x509_certificates

from caretrace.keys.certificates import read_certificates
from caretrace.keys.server_certificate import ServerCertificate
from caretrace.keys.tls_client import trust_system_authorities

# How often each side takes its turn in the handshake.
_FLIGHTS = 3


def check_certificate(
    served: ServerCertificate, host: str | None
) -> tuple[Literal["good", "doubtful", "bad"], str, str]:
    """Return a verdict on a certificate for a host name, what was found, and what to try."""
    pem = read_certificates(served.path)
    chain = load_pem_x509_certificates(pem.encode())
    if problem := _objection(served, host, pem):
        return "bad", f"{served.path}: {problem}", f"use a current certificate{f' for {host}' if host else ''}"
    found = f"{served.path} is valid{f' for {host}' if host else ''} until {chain[0].not_valid_after_utc:%Y-%m-%d}"
    if not _objection(served, host, None):
        return "good", found, ""
    # The highest certificate that the file's chain reaches without a break.
    top = next((lower for lower, upper in pairwise(chain) if lower.issuer != upper.subject), chain[-1])
    issuer = top.issuer.rfc4514_string()
    if top is chain[0] and top.issuer != top.subject:
        remedy = "append that authority's certificate to the file, unless all clients trust it directly"
        return "doubtful", f"{found}, but its issuer {issuer} does not follow it in the file", remedy
    return "good", f"{found}, for clients that trust {issuer}", ""


def _objection(served: ServerCertificate, host: str | None, trusted: str | None) -> str:
    """Connect in memory, and return why the client refuses. Without ``trusted``, it trusts what this machine does."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = host is not None
    context.hostname_checks_common_name = False
    if trusted:
        context.load_verify_locations(cadata=trusted)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    else:
        trust_system_authorities(context)
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    client = context.wrap_bio(to_client, to_server, server_hostname=host)
    server = served.context().wrap_bio(to_server, to_client, server_side=True)
    try:
        for side in (client, server) * _FLIGHTS:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLError as error:
        return str(getattr(error, "verify_message", error)).rstrip(".")
    return ""
