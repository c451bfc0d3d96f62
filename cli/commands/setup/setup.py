"""``caretrace setup``: connects a hospital's node with its staff, its login provider and its EHR."""

import sys
import time
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path

import click

from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Json
from caretrace.keys.certificates import CertificateError
from caretrace.operations.node import STATUS
from cli.addresses import is_port_open
from cli.command import CliCommand, CommandResult
from cli.commands.doctor import DoctorFinding, diagnose_node
from cli.commands.setup.steps import (
    SetupWizard,
    configure_atna_sender,
    configure_ehr,
    configure_gateway_address,
    configure_sso,
)
from cli.founding.new_member import await_readiness, session_for_home
from cli.home import home_option
from cli.layout import is_terminal
from cli.options import FOLDER, Function, with_options
from cli.prompts import print_status
from cli.service import BackgroundProcess, home_and_service
from cli.summary import StatusMark, Summary
from node.config import ConfigError, parse_host_port

_PARTS = {
    "address": configure_gateway_address,
    "login": configure_sso,
    "ehr": configure_ehr,
    "audit": configure_atna_sender,
}
_USUAL = ("address", "login", "ehr")
_OPTIONS = {
    "address": (
        ("--url", "URL", "The address at which staff reach the gateway."),
        ("--certificate", "FILE", "Its certificate with the chain, as PEM or PFX; none behind a proxy."),
        ("--key", "FILE", "The private key, if it is in another file."),
        ("--key-password-file", "FILE", "File with the password of that key or PFX."),
        ("--listen", "HOST:PORT", "Where the gateway listens.  [all addresses, the port of --url]"),
    ),
    "login": (
        ("--issuer", "URL", "The OpenID provider."),
        ("--issuer-ca", "FILE", "Its private CA certificate, or none."),
        ("--client-id", "ID", "The gateway's client there."),
        ("--client-secret", "FILE", "File with that client's secret, or none."),
        ("--physician", "ROLE", "The provider's role for physicians; without roles, their user names."),
        ("--nurse", "ROLE", "Its role for nurses, or none."),
        ("--desk", "ROLE", "Its role for the registration desk, or none."),
        ("--officer", "ROLE", "Its role for privacy officers, or none."),
    ),
    "ehr": (
        ("--ehr", "URL", "The FHIR address of the EHR, or none."),
        ("--vendor", "NAME", "epic, oracle-health, athenahealth or other."),
        ("--practice", "NUMBER", "Your practice at athenahealth."),
        ("--ehr-ca", "FILE", "The EHR's private CA certificate, or none."),
        ("--number-system", "SYSTEM", "The FHIR identifier system of your MRNs."),
        ("--ehr-client-id", "ID", "The node's client at the EHR, or none."),
        ("--without-key", "yes|no", "Whether the node registers patients who have no key."),
        ("--test-patient", "MRN", "The patient for the test searches."),
    ),
    "audit": (
        ("--sender", "NAME", "The name in the certificate of a system that sends ATNA messages."),
        ("--sender-ca", "FILE", "The CA certificates of all senders."),
        ("--atna", "HOST:PORT", "Where the gateway receives them.  [all addresses, port 6514]"),
    ),
}
_START_S, _POLL_INTERVAL_S = 60.0, 0.25


def _answers(function: Function) -> Function:
    options = (each for part in _OPTIONS.values() for each in part)
    return with_options(function, *(click.option(name, metavar=kind, help=text) for name, kind, text in options))


@click.command(cls=CliCommand, example="caretrace setup\ncaretrace setup address --certificate renewed.pfx")
@click.argument("part", metavar="[address|login|ehr|audit]", type=click.Choice(list(_PARTS)), required=False)
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the node.")
@_answers
def setup(part: str | None, home: Path | None, **options: str | None) -> CommandResult:
    """Set up the gateway's address, the logins and the EHR; with audit, a system that reports its accesses.

    The command asks, tests the answers, and saves each part that works. Name one part to change only that. Enter keeps
    a value. At the end it restarts the services, and runs doctor. Exit code 8 if a check fails.
    """
    parts = (part,) if part else _USUAL
    for other in _PARTS.keys() - parts:
        if given := [name for name, _, _ in _OPTIONS[other] if options[name[2:].replace("-", "_")] is not None]:
            raise usage_error(f"{given[0]} belongs to another part", f"caretrace setup {other}")
    run = SetupWizard(*home_and_service(home), options)
    try:
        for name in parts:
            print_status(f"✓ {_until_it_works(_PARTS[name], run)}\n")
    except (CareTraceError, ConfigError, OSError, KeyboardInterrupt, click.Abort):
        if run.has_saved:
            print_status("The parts with a ✓ are saved. They take effect when caretrace setup has finished.")
        raise
    return _apply(run)


def _until_it_works(part: Callable[[SetupWizard], str], run: SetupWizard) -> str:
    while True:
        try:
            return part(run)
        except (CareTraceError, ConfigError, CertificateError, FileNotFoundError, IsADirectoryError) as error:
            if not sys.stdin.isatty() or getattr(error, "code", "") in ("setup.no_address", "service.failed"):
                raise usage_error(str(error)) if isinstance(error, CertificateError) else error from None
            hint = getattr(error, "hint", None)
            print_status(
                f"✗ {error}" + (f"\n  try: {hint}" if hint else "") + "\n  Enter keeps an answer; Ctrl-C ends.\n"
            )


def _apply(run: SetupWizard) -> CommandResult:
    """Restart node and gateway, and check them. If the operator runs the node in another way, say what to start."""
    home, name, url = run.home, run.config.name, run.config.gateway.url
    node = BackgroundProcess.of_node(home)
    restarts = bool(run.service or node.running_arguments())
    fields: dict[str, object] = {"home": str(home.path), "url": url or None, "restarted": restarts}
    if not restarts:
        stop = f"caretrace stop {home_option(home.path)}"
        # A terminal keeps a command in one line only at the end of a sentence.
        steps = [
            f"Stop the node, then start it again: {stop}"
            if is_terminal()
            else f"Restart the node: {stop}, then start it again."
        ]
        steps += [f"Start the gateway: sh {run.gateway.script}"] if url else []
        return CommandResult(fields | {"findings": []}, Summary(f"The settings of {name} are saved.", steps).text())
    print_status("Restarting node and gateway.")
    if run.service:
        run.service.restart()
    else:
        node.restart(node.running_arguments())
    await_readiness(home, _START_S)
    findings = [
        *_start_gateway(run),
        *diagnose_node(home, lambda: session_for_home(home).node.get(STATUS.path(), Json)),
    ]
    is_well = all(each.state != "bad" for each in findings)
    found = "\n".join(
        f"{each.subject}: {each.detail}\n  try: {each.try_this}" for each in findings if each.state != "good"
    )
    sentence = f"{name} runs, and its staff work at {url}." if url else f"{name} runs."
    summary = (
        Summary(sentence, body=found) if is_well else Summary(f"{name} has a problem.", body=found, mark=StatusMark.BAD)
    )
    fields["findings"] = [*map(asdict, findings)]
    return CommandResult(fields, summary.text(), exit_code=Exit.OK if is_well else Exit.UNHEALTHY)


def _start_gateway(run: SetupWizard) -> list[DoctorFinding]:
    gateway, place = run.gateway, parse_host_port(run.gateway.get("--listen"))
    if not (place and run.config.gateway.url):
        return []
    gateway.restart()
    deadline = time.monotonic() + _START_S
    while not is_port_open(*place):
        if time.monotonic() > deadline:
            log = f"journalctl -u {gateway.service.name}" if gateway.service else f"tail {gateway.background.log}"
            return [DoctorFinding("gateway", "bad", f"nothing answers on port {place[1]}", log)]
        time.sleep(_POLL_INTERVAL_S)
    if not gateway.service:
        print_status(f"The gateway runs in the background. To stop it: kill $(cat {gateway.background.pid_file})")
        print_status(f"After a reboot: sh {gateway.script}")
    return []
