"""Decides how a client verifies a server's certificate, alike with each build of Python."""

import os
import ssl

SYSTEM_AUTHORITIES = "/etc/ssl/certs"


def create_client_context(ca: str = "") -> ssl.SSLContext:
    """Trust the certificates in ``ca`` (PEM), or the system's if it is empty. An issuing authority needs no root."""
    # Not `create_default_context`: it refuses a private CA from a plain `openssl req -x509`, which lacks keyUsage.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if ca:
        context.load_verify_locations(cadata=ca)
    else:
        trust_system_authorities(context)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def trust_system_authorities(context: ssl.SSLContext) -> None:
    """Add the authorities that this machine trusts."""
    context.load_default_certs()
    if "SSL_CERT_DIR" not in os.environ:
        # A Python that is not the distribution's may have its own list, without the hospital's authority.
        context.load_verify_locations(capath=SYSTEM_AUTHORITIES)
