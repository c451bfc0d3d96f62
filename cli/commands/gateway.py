"""``caretrace gateway``: the web server for a hospital's staff, patients and systems."""

from pathlib import Path
from typing import Any

import click

from caretrace.client.errors import CareTraceError, usage_error
from cli.command import CliCommand, CommandResult
from cli.commands.login import client_secret_option, read_client_secret
from cli.options import FOLDER
from node.config import ConfigError, is_ip_network, parse_host_port

_PEM = click.Path(exists=True, dir_okay=False, path_type=Path)


@click.command(
    "gateway",
    cls=CliCommand,
    example="caretrace gateway --socket /run/caretrace-gateway/node.sock --data /var/lib/caretrace-gateway\n"
    "caretrace gateway --socket ~/.caretrace/run/gateway.sock --data ~/gateway --listen 127.0.0.1:8200",
)
@click.option(
    "--socket", metavar="FILE", type=click.Path(path_type=Path), required=True, help="The node's token socket."
)
@click.option("--data", metavar="DIR", type=FOLDER, required=True, help="Folder for draft consents.")
@click.option("--listen", metavar="HOST:PORT", default="127.0.0.1:8120", show_default=True, help="Listen address.")
@click.option("--certificate", type=_PEM, help="Serve HTTPS with this certificate, followed by its chain.")
@click.option("--key", type=_PEM, help="Its private key.  [in the certificate's file]")
@click.option(
    "--proxy",
    "proxies",
    metavar="ADDRESS",
    multiple=True,
    help="Accept requests only from this load balancer, or a network such as 10.0.0.0/28.",
)
@client_secret_option
@click.option("--atna", metavar="HOST:PORT", help="Also receive ATNA audit messages here, as syslog over TLS.")
@click.option("--atna-certificate", type=_PEM, help="The gateway's certificate for --atna.")
@click.option("--atna-key", type=_PEM, help="Its private key.  [in the certificate's file]")
@click.option("--atna-clients", type=_PEM, help="CAs that issue the senders' client certificates.")
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="info",
    show_default=True,
    help="What to log.",
)
@click.option(
    "--log-format",
    type=click.Choice(["text", "json"]),
    default="text",
    show_default=True,
    help="Format of the log.",
)
def run_fhir_gateway(
    socket: Path,
    data: Path,
    listen: str,
    certificate: Path | None,
    key: Path | None,
    proxies: tuple[str, ...],
    secret_file: Path | None,
    log_level: str,
    log_format: str,
    **atna: Any,
) -> CommandResult:
    """Run a FHIR R4 server for the hospital's software, and the pages for its staff.

    It holds no keys: with each request it passes the node the caller's access token. Give it a certificate, or put a
    TLS proxy in front of it. The node's setting [gateway] names the address at which clients reach it.

    It reads renewed certificates when their files change, and on SIGHUP.
    """
    place = parse_host_port(listen)
    if place is None:
        raise usage_error(f"{listen!r} is not of the form HOST:PORT", "--listen 127.0.0.1:8120")
    if key and not certificate:
        raise usage_error("--key requires --certificate", "--certificate FILE --key FILE")
    if wrong := [each for each in proxies if not is_ip_network(each)]:
        raise usage_error(f"--proxy: {wrong[0]!r} is not an IP address or a network", "--proxy 10.0.0.0/28")
    secret = read_client_secret(secret_file)
    # Imported late: it loads the HTTP server, which no other command needs.
    from node.runtime import gateway as process

    try:
        front = process.IngressOptions(certificate, key, proxies)
        process.run(
            socket, *place, data, log_level, log_format, client_secret=secret, atna=_atna_settings(**atna), front=front
        )
    except (ConfigError, process.ListenError) as error:
        # The gateway has options instead of config.toml.
        hint = "check the options: caretrace gateway --help" if error.code == "config.invalid" else None
        raise CareTraceError(error.code, str(error), hint=hint) from None
    return CommandResult({"socket": str(socket), "data": str(data)})


def _atna_settings(
    atna: str | None, atna_certificate: Path | None, atna_key: Path | None, atna_clients: Path | None
) -> tuple[str, int, Path, Path, Path] | None:
    if not (atna or atna_certificate or atna_key or atna_clients):
        return None
    place = parse_host_port(atna or "")
    if not (place and atna_certificate and atna_clients):
        hint = "--atna 10.0.0.5:6514 --atna-certificate FILE --atna-key FILE --atna-clients FILE"
        raise usage_error("ATNA requires an address, a certificate, and the senders' certificate authority", hint)
    return *place, atna_certificate, atna_key or atna_certificate, atna_clients
