"""``caretrace setup``: connects a hospital's node with its staff, its login provider and its EHR."""

import sys
from collections.abc import Callable, Collection
from dataclasses import asdict
from pathlib import Path

import click

from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Json
from caretrace.keys.certificates import CertificateError
from caretrace.operations.node import STATUS
from cli.command import CliCommand, CommandResult
from cli.commands.doctor import DiagnosticFinding, diagnose_node
from cli.commands.setup.steps import (
    SetupWizard,
    configure_atna_sender,
    configure_ehr,
    configure_gateway_address,
    configure_hl7,
    configure_sso,
)
from cli.founding.new_member import await_readiness, session_for_home
from cli.home import format_home_option, running_pid
from cli.lifecycle import START_S, restart_gateway, restart_node
from cli.options import FOLDER, Function, with_options
from cli.preflight import find_stop_risks, force_option, warn_or_refuse_on_risks
from cli.prompts import print_status
from cli.service import BackgroundProcess, home_and_service
from cli.session import load_config_in_force
from cli.summary import StatusMark, Summary
from node.config import Config, ConfigError
from node.running_settings import find_changed_settings

_PARTS = {
    "address": configure_gateway_address,
    "login": configure_sso,
    "ehr": configure_ehr,
    "hl7": configure_hl7,
    "audit": configure_atna_sender,
}
_USUAL = ("address", "login", "ehr")
_MRN_SYSTEM = ("--number-system", "SYSTEM", "The FHIR identifier system of your MRNs.")
_REGISTRATION = (
    ("--without-key", "yes|no", "Whether the node registers patients who have no key."),
    ("--partners", "NAMES", "The hospitals to ask for the chart of each admitted patient."),
    ("--national-system", "URI", "The system of the national patient identifier."),
)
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
        _MRN_SYSTEM,
        ("--ehr-client-id", "ID", "The node's client at the EHR, or none."),
        *_REGISTRATION,
        ("--test-patient", "MRN", "The patient for the test searches."),
    ),
    "hl7": (
        ("--mllp", "HOST:PORT", "Where the node receives HL7 v2, or none."),
        ("--mllp-senders", "ADDRESSES", "The IP addresses that may send, with commas; none for this machine."),
        ("--mllp-authority", "NAME", "The assigning authority of your MRNs in PID-3, or none."),
        ("--national-authority", "NAME", "That of the national patient identifier, or none."),
        ("--mllp-store", "TYPES", "The message types that become records, with commas, or none."),
        ("--time-zone", "ZONE", "The zone of times that have no offset, such as Europe/Berlin, or none."),
        ("--sender-categories", "PAIRS", "The category of each application's results, such as RIS=imaging, or none."),
        ("--sensitive-tests", "PAIRS", "The labels of local test codes, such as LAB473=HIV, with commas, or none."),
        _MRN_SYSTEM,
        *_REGISTRATION,
    ),
    "audit": (
        ("--sender", "NAME", "The name in the certificate of a system that sends ATNA messages."),
        ("--sender-ca", "FILE", "The CA certificates of all senders."),
        ("--atna", "HOST:PORT", "Where the gateway receives them.  [all addresses, port 6514]"),
    ),
}


def _answers(function: Function) -> Function:
    options = dict.fromkeys(each for part in _OPTIONS.values() for each in part)
    return with_options(function, *(click.option(name, metavar=kind, help=text) for name, kind, text in options))


@click.command("setup", cls=CliCommand, example="caretrace setup\ncaretrace setup address --certificate renewed.pfx")
@click.argument("part", metavar="[address|login|ehr|hl7|audit]", type=click.Choice(list(_PARTS)), required=False)
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the node.")
@force_option
@_answers
def run_setup_wizard(part: str | None, home: Path | None, force: bool, **options: str | None) -> CommandResult:
    """Set up the gateway's address, the logins and the EHR; with hl7, an HL7 v2 feed; with audit, a log source.

    The command asks, tests the answers, and saves each part that works. Name one part to change only that. Enter keeps
    a value. At the end it restarts what needs it, and runs doctor. A renewed certificate needs no restart.
    Exit code 8 if a check fails.
    """
    parts = (part,) if part else _USUAL
    own = {each for name in parts for each in _OPTIONS[name]}
    for other in sorted(_PARTS.keys() - parts):
        foreign = (each for each in _OPTIONS[other] if each not in own)
        if given := [name for name, _, _ in foreign if options[name[2:].replace("-", "_")] is not None]:
            raise usage_error(f"{given[0]} belongs to another setup step", f"caretrace setup {other}")
    run = SetupWizard(*home_and_service(home), options)
    in_force = load_config_in_force(run.home)
    try:
        for name in parts:
            print_status(f"✓ {_until_it_works(_PARTS[name], run)}\n")
    except (CareTraceError, ConfigError, OSError, KeyboardInterrupt, click.Abort):
        if run.has_saved:
            print_status("The parts with a ✓ are saved. They take effect when caretrace setup has finished.")
        raise
    return _apply(run, _find_restarts(run, parts, in_force), force=force)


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


def _find_restarts(run: SetupWizard, parts: Collection[str], in_force: Config) -> list[str]:
    """Return which of "node" and "gateway" must start again. Both read a renewed certificate by themselves."""
    changed = {each.partition(".")[0] for each in find_changed_settings(in_force, run.config)}
    # The parts login and ehr also write secrets and CA certificates, which are read at the start.
    both = changed & {"gateway", "log_sources"} or "login" in parts
    node = both or {"ehr", "hl7"} & {*parts} or not running_pid(run.home)
    gateway = run.config.gateway.url and (both or run.gateway.has_changed or not run.gateway.is_listening())
    return ["node"] * bool(node) + ["gateway"] * bool(gateway)


def _apply(run: SetupWizard, restarts: list[str], *, force: bool) -> CommandResult:
    """Restart these processes, and check them. If the operator runs the node in another way, say what to type."""
    home = run.home
    name = run.config.name
    url = run.config.gateway.url
    arguments = BackgroundProcess.of_node(home).running_arguments()
    is_managed = bool(run.service or arguments)
    fields: dict[str, object] = {"home": str(home.path), "url": url or None, "restarted": is_managed and bool(restarts)}
    if restarts and not is_managed:
        option = format_home_option(home.path)
        steps = [f"Stop node and gateway: caretrace stop --all {option}"] if running_pid(home) else []
        steps.append(f"Start node and gateway: caretrace start --background {option}")
        return CommandResult(fields | {"findings": []}, Summary(f"The settings of {name} are saved.", steps).text())
    for process, service in (("node", run.service), ("gateway", run.gateway.service)):
        if service and process in restarts:
            service.enable()
    if "node" in restarts and running_pid(home):
        try:
            warn_or_refuse_on_risks(find_stop_risks(home), force=force)
        except CareTraceError:
            print_status(
                f"The settings are saved. To apply them later: caretrace restart --all {format_home_option(home.path)}"
            )
            raise
    print_status(f"Restarting {' and '.join(restarts)}." if restarts else "Nothing needs a restart.")
    if "node" in restarts:
        restart_node(home, run.service, arguments)
        await_readiness(home, START_S)
    findings = _start_gateway(run) if "gateway" in restarts else []
    findings += diagnose_node(home, lambda: session_for_home(home).node.get(STATUS.path(), Json))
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


def _start_gateway(run: SetupWizard) -> list[DiagnosticFinding]:
    try:
        restart_gateway(run.gateway)
    except CareTraceError as error:
        return [DiagnosticFinding("gateway", "bad", error.message, error.hint or "")]
    if not run.gateway.service:
        print_status(
            f"Both run in the background. To stop them: caretrace stop --all {format_home_option(run.home.path)}"
        )
        print_status(f"After a reboot: caretrace start --background {format_home_option(run.home.path)}")
    return []
