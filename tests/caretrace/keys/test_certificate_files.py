"""Files of certificates, as authorities hand them out."""

from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, pkcs7

from caretrace.keys.certificates import FILE_BYTES_MAX, CertificateError, read_certificates
from tests.support.tls_proxy import make_certificate


def test_every_form_gives_the_same_certificate(tmp_path: Path) -> None:
    pem = make_certificate(tmp_path, "localhost").read_bytes()
    certificate = x509.load_pem_x509_certificate(pem)
    key = (tmp_path / "front.key").read_bytes()
    chain = pkcs7.serialize_certificates([certificate], Encoding.PEM)
    forms = {
        "with a title and its key": "Behörde Süd\n".encode() + key + pem,
        "from Windows": b"\xef\xbb\xbf" + pem.replace(b"\n", b"\r\n"),
        "from PowerShell": pem.decode().encode("utf-16"),
        "DER": certificate.public_bytes(Encoding.DER),
        "PKCS 7": pkcs7.serialize_certificates([certificate], Encoding.DER),
        "PKCS 7 as text": chain,
        "PKCS 7 from Windows": chain.replace(b"PKCS7", b"CERTIFICATE"),
    }
    for name, content in forms.items():
        (tmp_path / name).write_bytes(content)

        assert read_certificates(tmp_path / name) == pem.decode(), name


@pytest.mark.parametrize(
    ("content", "cause"),
    [(b"", "no certificate"), (b"<html>", "no certificate"), (b"0\x03abc", "no certificate"), (None, "larger")],
)
def test_a_file_without_a_certificate_is_named(tmp_path: Path, content: bytes | None, cause: str) -> None:
    (tmp_path / "root.cer").write_bytes(bytes(FILE_BYTES_MAX + 1) if content is None else content)

    with pytest.raises(CertificateError, match=rf"root\.cer .*{cause}"):
        read_certificates(tmp_path / "root.cer")
