"""Makes certificates for the two ends of a TLS connection that trust each other directly, without an authority."""

from collections.abc import Sequence
from datetime import datetime, timedelta
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

_VALID_FOR = timedelta(days=5 * 365)
_CLOCK_SLACK = timedelta(days=1)
_COMMON_NAME_MAX = 64


def make_self_signed(name: str, now: datetime, hosts: Sequence[str] = ()) -> tuple[bytes, bytes]:
    """Return a new certificate and its private key, as PEM. A server's is valid for ``hosts``."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.OID_COMMON_NAME, name[-_COMMON_NAME_MAX:])])
    builder = x509.CertificateBuilder(
        subject, subject, key.public_key(), x509.random_serial_number(), now - _CLOCK_SLACK, now + _VALID_FOR
    ).add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    if hosts:
        names = x509.SubjectAlternativeName(map(_general_name, dict.fromkeys(hosts)))
        builder = builder.add_extension(names, critical=False)
    certificate = builder.sign(key, SHA256()).public_bytes(Encoding.PEM)
    return certificate, key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)
