"""A feed over TLS takes messages only from senders with a trusted certificate, and tells the operator of the others."""

import socket
import ssl
from contextlib import suppress
from functools import partial

import pytest
import trio

from caretrace.keys.server_certificate import ServerCertificate
from node.hospital.ehr.hl7.mllp import END, START, MllpListener
from node.settings.config import ConfigError, parse_config
from tests.support.api_server import until
from tests.support.tls_proxy import make_certificate


def certificate_of(folder, name):
    (folder / name).mkdir(exist_ok=True)
    made = make_certificate(folder / name, name)
    return made, made.with_suffix(".key")


async def echo(message, _fault):
    return message


@pytest.mark.parametrize(
    ("sender", "refusal"),
    [
        ("engine", ""),
        ("stranger", "does not trust its certificate"),
        ("anonymous", "no client certificate"),
        ("plain", "without TLS"),
    ],
)
async def test_only_a_sender_with_a_trusted_certificate_is_answered(tmp_path, nursery, sender, refusal):
    files = {each: certificate_of(tmp_path, each) for each in ("node", "engine", "stranger")}
    listener = MllpListener((), echo, lambda: 0)
    port = socket.create_server(("127.0.0.1", 0))
    run = partial(listener.run, certificate=ServerCertificate(*files["node"], files["engine"][0]))
    nursery.start_soon(run, port, lambda accept, each: accept(each))
    context = ssl.create_default_context(cafile=files["node"][0])
    if sender in files:
        context.load_cert_chain(*files[sender])
    frame = START + b"MSH|^~\\&|" + END
    response = b""

    async with await trio.open_tcp_stream(*port.getsockname()) as plain:
        stream = plain if sender == "plain" else trio.SSLStream(plain, context, server_hostname="node")
        with suppress(trio.BrokenResourceError):
            await stream.send_all(frame)
            response = await stream.receive_some()

    assert response == (b"" if refusal else frame)
    await until(lambda: bool(listener.disconnects()) == bool(refusal))
    assert all(refusal in each.why for each in listener.disconnects())


@pytest.mark.parametrize(
    ("feed", "reason"),
    [
        ('mllp = "tls://127.0.0.1:2575"\nmllp_certificate = "a.pem"', "requires mllp_certificate and mllp_clients"),
        ('mllp = "127.0.0.1:2575"\nmllp_certificate = "a.pem"\nmllp_clients = "b.pem"', "write tls://127.0.0.1:2575"),
    ],
)
def test_settings_that_only_look_like_an_encrypted_feed_are_refused(feed, reason):
    text = 'name = "north"\nlisten = ["/ip4/127.0.0.1/tcp/4101"]\npatient_number_system = "urn:oid:2.999.1"\n'

    with pytest.raises(ConfigError, match=reason):
        parse_config(f"{text}[source]\n{feed}".encode(), {})
