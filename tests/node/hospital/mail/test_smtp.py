"""Addresses as people type them, and the operator's settings against a real server."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from node.hospital.mail.messages import (
    MailError,
    OutgoingMail,
    SmtpMailSender,
    format_email_address,
    parse_email_address,
)
from node.settings.config import ConfigError, MailSettings, parse_config
from node.settings.home import Home
from tests.support.smtp_server import SmtpServer
from tests.support.tls_proxy import make_certificate

MESSAGE = OutgoingMail("1", "vera@example.org", "de", "Bestätigen", "Schlüssel\n.\nEnde\n")


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("  Vera.L@Example.ORG \n", "Vera.L@example.org"),
        ("vera @ example.org.", "vera@example.org"),
        ("\u200bvera\uff20example.org\u00a0", "vera@example.org"),
        ('"Lindqvist, Vera" <vera+ct@example.org>;', "vera+ct@example.org"),
        ("MAILTO:o'neill@example.org", "o'neill@example.org"),
        ("vera@MU\u0308LLER.example", "vera@xn--mller-kva.example"),
        ("vera@straße.example", "vera@xn--strae-oqa.example"),
    ],
)
def test_an_address_is_read_as_people_type_it(typed: str, expected: str) -> None:
    assert parse_email_address(typed) == parse_email_address(format_email_address(expected)) == expected


@pytest.mark.parametrize(
    "typed",
    [
        *("", "vera", "vera@", "@example.org", "vera@example", "ve ra@example.org", "vera@example,org", "a@[10.0.0.1]"),
        *("a@example.org, b@example.org", "a@example.org <b@example.org>", "a@10.0.0.1", "a" * 600 + "@example.org"),
        *("a@example.org\r\nBcc: b@example.org", "x\nBcc: b <a@example.org>", "=?utf-8?q?a=0Ab?=@example.org"),
    ],
)
def test_anything_but_one_address_is_refused(typed: str) -> None:
    with pytest.raises(MailError) as refused:
        parse_email_address(typed)

    assert refused.value.code == "mail.address_invalid"


@pytest.mark.parametrize(
    ("lines", "field"),
    [
        ('server = "mail.example"', "mail.server"),
        ('server = "mail.example:587"', "mail.sender"),
        ('server = "mail.example:25"\nsender = "a@b.example"\ntls = "off"', "mail.tls"),
        ('user = "north"', "mail.password_file"),
    ],
)
def test_wrong_settings_are_named(lines: str, field: str) -> None:
    with pytest.raises(ConfigError) as refused:
        parse_config(f'name = "north"\nlisten = ["/ip4/127.0.0.1/tcp/4101"]\n[mail]\n{lines}'.encode(), {})

    assert refused.value.field == field


def send(folder: Path, *, offers: str = "starttls", host: str = "localhost", word: str = "secret", **other: str):
    smtp = SmtpServer(make_certificate(folder, host), tls=offers, login=f"\0north\0{word}")
    for name, text, mode in (("password", f"{word}\r\n", 0o600), ("wrong", "x", 0o600), ("open", word, 0o644)):
        (folder / name).write_text(text)
        (folder / name).chmod(mode)
    settings = {"sender": "Klinikum Süd, IT <ct@süd.example>", "ca": "front.pem", "password_file": "password"} | other
    server = SmtpMailSender(Home(folder), MailSettings(server=f"localhost:{smtp.port}", user="north", **settings))
    with ExitStack() as stack:
        stack.callback(smtp.stop)
        stack.enter_context(server.connected())(MESSAGE)
    return smtp.received


@pytest.mark.parametrize(("tls", "password"), [("starttls", "secret"), ("implicit", "Paßwort"), ("off", "a b")])
def test_a_message_arrives_unchanged(tmp_path: Path, tls: str, password: str) -> None:
    ((to, message),) = send(tmp_path, offers=tls, tls=tls, word=password)

    assert (to, message["subject"], message.get_content().splitlines()) == (*MESSAGE[1:4:2], MESSAGE.text.splitlines())
    assert [(each.display_name, each.domain) for each in message["from"].addresses] == [
        ("Klinikum Süd, IT", "xn--sd-xka.example")
    ]


@pytest.mark.parametrize(
    ("wrong", "code", "named"),
    [
        ({"ca": ""}, "mail.server_failed", "mail.ca"),
        ({"host": "other.example"}, "mail.server_failed", "certificate"),
        ({"offers": "off"}, "mail.server_failed", "STARTTLS"),
        ({"password_file": "wrong"}, "mail.server_failed", "mail.password_file"),
        ({"password_file": "open"}, "config.invalid", "chmod"),
        ({"ca": "missing.pem"}, "config.invalid", "mail.ca"),
    ],
)
def test_nothing_is_sent_without_verified_tls_and_a_login(tmp_path: Path, wrong: dict, code: str, named: str) -> None:
    with pytest.raises(MailError) as refused:
        send(tmp_path, **wrong)

    assert (refused.value.code, named in str(refused.value), "secret" in str(refused.value)) == (code, True, False)
