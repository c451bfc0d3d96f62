"""Examines a file of trusted TLS clients. It may list the clients' own certificates, or authorities."""

from collections.abc import Iterable, Sequence
from contextlib import suppress

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding

from caretrace.keys.certificates import CertificateError


class TrustedClients:
    """The certificates of one such file.

    Attributes:
        chain_issuers: the authorities above a listed client. They usually came with its chain, and not on purpose.
        intended: all other certificates.
    """

    def __init__(self, pem: str) -> None:
        """Parse the certificates.

        Raises:
            CertificateError: one of them is malformed.
        """
        try:
            self.listed = x509.load_pem_x509_certificates(pem.encode())
            self.chain_issuers = _issuers_of_clients(self.listed)
        except (ValueError, x509.InvalidVersion) as error:
            raise CertificateError(f"a certificate is malformed: {error}") from None
        self.intended = [certificate for certificate in self.listed if certificate not in self.chain_issuers]

    def intended_pem(self) -> bytes:
        """Return the file without the ``chain_issuers``."""
        return b"".join(certificate.public_bytes(Encoding.PEM) for certificate in self.intended)

    def still_trusts(self, client: x509.Certificate, earlier: TrustedClients) -> bool:
        """Tell whether a client that passed a handshake with an ``earlier`` file is sure to be trusted by this one."""
        if earlier is self or set(earlier.listed) <= set(self.listed):
            return True
        return client in self.listed or any(_has_issued(authority, client) for authority in self.listed)


def is_authority(certificate: x509.Certificate) -> bool:
    """Tell whether a certificate says that it may certify others."""
    constraints = _extension_values(certificate)
    return any(isinstance(value, x509.BasicConstraints) and value.ca for value in constraints)


def permits_client_use(certificate: x509.Certificate) -> bool:
    """Tell whether a server accepts a certificate's purposes from a client. One that states none has all."""
    purposes = [value for value in _extension_values(certificate) if isinstance(value, x509.ExtendedKeyUsage)]
    return not purposes or x509.OID_CLIENT_AUTH in purposes[0]


def format_subjects(certificates: Iterable[x509.Certificate]) -> str:
    """Name certificates for the operator."""
    return "; ".join(certificate.subject.rfc4514_string() for certificate in certificates)


def _extension_values(certificate: x509.Certificate) -> list[x509.ExtensionType]:
    try:
        return [extension.value for extension in certificate.extensions]
    except ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType:
        # OpenSSL is more lenient than this parser, and it alone decides in a handshake.
        return []


def _issuers_of_clients(listed: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """Follow each client's chain upwards by name, so that a renewed authority counts too."""
    issuers: list[x509.Certificate] = []
    pending = [certificate for certificate in listed if not is_authority(certificate)]
    while pending:
        lower = pending.pop()
        if lower.issuer != lower.subject:
            above = [upper for upper in listed if upper.subject == lower.issuer and upper not in issuers]
            issuers += above
            pending += above
    return issuers


def _has_issued(authority: x509.Certificate, client: x509.Certificate) -> bool:
    with suppress(ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        client.verify_directly_issued_by(authority)
        return True
    return False
