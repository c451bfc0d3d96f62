"""Decides how a client verifies a server's certificate, alike with each build of Python."""

import os
import ssl

SYSTEM_AUTHORITIES = "/etc/ssl/certs"


def create_client_context(ca: str = "") -> ssl.SSLContext:
    """Trust the certificates in ``ca`` (PEM), or the system's if it is empty. An issuing authority needs no root."""
    context = ssl.create_default_context(cadata=ca or None)
    if not ca and "SSL_CERT_DIR" not in os.environ:
        # A Python that is not the distribution's may have its own list, without the hospital's authority.
        context.load_verify_locations(capath=SYSTEM_AUTHORITIES)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    # Python turns this on. It refuses a private CA from a plain `openssl req -x509`, which lacks keyUsage.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context
