"""A hospital's private CA is trusted alike with each build of Python."""

import socket
import ssl
import subprocess

import pytest

from caretrace.keys import tls_client
from caretrace.keys.certificate_check import check_certificate
from caretrace.keys.server_certificate import ServerCertificate
from caretrace.keys.tls_client import create_client_context
from node.http_client import tls_context
from tests.support.patience import PATIENCE_S
from tests.support.required_programs import require_program
from tests.support.tls_proxy import tls_front


@pytest.fixture
def connection(tmp_path):
    """A connection to a server whose CA was made by a plain ``openssl req -x509``, and so has no keyUsage."""
    request = "req -x509 -newkey ed25519 -nodes"
    for arguments in (
        f"{request} -subj /CN=Hospital -keyout ca.key -out ca.pem",
        f"{request} -subj /CN=ehr -addext subjectAltName=DNS:ehr -CA ca.pem -CAkey ca.key -keyout ehr.key -out ehr.pem",
    ):
        subprocess.run([require_program("openssl"), *arguments.split()], cwd=tmp_path, check=True, capture_output=True)
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        tls_front(tmp_path / "ehr.pem", server.getsockname()[1]) as port,
        socket.create_connection(("127.0.0.1", port), PATIENCE_S) as plain,
    ):
        yield plain


def test_a_private_ca_without_key_usage_is_trusted(connection, tmp_path):
    context = create_client_context((tmp_path / "ca.pem").read_text())

    with context.wrap_socket(connection, server_hostname="ehr") as encrypted:
        assert encrypted.getpeercert()["subjectAltName"] == (("DNS", "ehr"),)


@pytest.fixture
def trusted_by_system(connection, tmp_path, monkeypatch):
    authorities = tmp_path / "certs"
    authorities.mkdir()
    (tmp_path / "ca.pem").copy_into(authorities)
    subprocess.run(["openssl", "rehash", authorities], check=True)
    monkeypatch.setattr(tls_client, "SYSTEM_AUTHORITIES", str(authorities))
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)


@pytest.mark.usefixtures("trusted_by_system")
def test_a_private_ca_that_the_system_trusts_is_trusted(connection):
    with create_client_context().wrap_socket(connection, server_hostname="ehr") as encrypted:
        assert encrypted.getpeercert()["subjectAltName"] == (("DNS", "ehr"),)


@pytest.mark.usefixtures("trusted_by_system")
def test_the_systems_authorities_can_be_trusted_beside_a_named_one(connection, tmp_path):
    request = "req -x509 -newkey ed25519 -nodes -subj /CN=Other -keyout other.key"
    other = subprocess.run(["openssl", *request.split()], cwd=tmp_path, check=True, capture_output=True, text=True)

    with tls_context(other.stdout, with_system=True).wrap_socket(connection, server_hostname="ehr") as encrypted:
        assert encrypted.getpeercert()["subjectAltName"] == (("DNS", "ehr"),)


@pytest.mark.usefixtures("trusted_by_system")
def test_a_certificate_of_a_ca_that_the_system_trusts_is_good_without_its_chain(tmp_path):
    served = ServerCertificate(tmp_path / "ehr.pem", tmp_path / "ehr.key")

    assert check_certificate(served, "ehr")[0] == "good"


def test_a_private_ca_that_nobody_has_named_is_refused(connection):
    with pytest.raises(ssl.SSLCertVerificationError):
        create_client_context().wrap_socket(connection, server_hostname="ehr")
