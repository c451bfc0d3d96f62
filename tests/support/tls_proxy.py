"""What stands before a node at a hospital: a server with a certificate, which hands on what it decrypts."""

import datetime as dt
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec


def make_certificate(folder: Path, host: str, days: int = 1, *, is_authority: bool = False) -> Path:
    """Make a certificate that speaks for a host and vouches for itself; its key lies beside it."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, host)])
    now = dt.datetime.now(dt.UTC)
    made = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - dt.timedelta(hours=1))
        .not_valid_after(now + dt.timedelta(days=days))
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
    )
    if is_authority:
        made = made.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    made = made.sign(key, hashes.SHA256())
    secret = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    (folder / "front.key").write_bytes(secret)
    certificate = folder / "front.pem"
    certificate.write_bytes(made.public_bytes(serialization.Encoding.PEM))
    return certificate


@contextmanager
def tls_front(certificate: Path, port: int) -> Iterator[int]:
    """Stand before a port of this machine; gives the port where TLS is spoken."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate, certificate.with_suffix(".key"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=_serve, args=(listener, context, port), daemon=True).start()
        yield listener.getsockname()[1]


def _serve(listener: socket.socket, context: ssl.SSLContext, port: int) -> None:
    while True:
        try:
            plain, _ = listener.accept()
        except OSError:
            return  # The test is over.
        threading.Thread(target=_hand_on, args=(plain, context, port), daemon=True).start()


def _hand_on(plain: socket.socket, context: ssl.SSLContext, port: int) -> None:
    """Carry one request and its answer, as long as the client stays."""
    with (
        suppress(OSError),
        context.wrap_socket(plain, server_side=True) as client,
        socket.create_connection(("127.0.0.1", port)) as node,
    ):
        threading.Thread(target=_pump, args=(node, client), daemon=True).start()
        _pump(client, node)


def _pump(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)


def issue_chain(
    folder: Path, *names: str, days: int = 30, purpose: x509.ObjectIdentifier = x509.OID_CLIENT_AUTH
) -> Path:
    """Make a certificate for the first name, issued by the next, and so on. Authorities' names end in ``-ca``."""
    file = folder / f"{names[0]}.pem"
    key = signer = ec.generate_private_key(ec.SECP256R1())
    chain = b""
    if names[1:]:
        issuer = folder / f"{names[1]}.pem"
        if not issuer.exists():
            issue_chain(folder, *names[1:])
        chain = issuer.read_bytes()
        signer = serialization.load_pem_private_key(issuer.with_suffix(".key").read_bytes(), None)
    subjects = [x509.Name.from_rfc4514_string(f"CN={name}") for name in names[:2]]
    now = dt.datetime.now(dt.UTC)
    dates = now - dt.timedelta(1), now + dt.timedelta(days)
    made = x509.CertificateBuilder(subjects[-1], subjects[0], key.public_key(), x509.random_serial_number(), *dates)
    made = made.add_extension(x509.BasicConstraints(ca=names[0].endswith("-ca"), path_length=None), critical=True)
    made = made.add_extension(x509.ExtendedKeyUsage([purpose]), critical=False)
    pem = serialization.Encoding.PEM
    file.write_bytes(made.sign(signer, hashes.SHA256()).public_bytes(pem) + chain)
    file.with_suffix(".key").write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    return file
