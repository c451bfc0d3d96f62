"""``caretrace setup``: connects a hospital's node with its staff, its login provider and its EHR.

Setup has *parts*, such as ``login`` or ``hl7``, whose steps are in ``steps`` and ``backups``. It runs the part that the
user names, or else the address, the logins, the EHR, and the backups if they are missing. An *unattended* run asks
nothing. Unless it names a part, it runs each part that has an option.

* Each part is saved as soon as it works, so a later failure loses no earlier answer. At a terminal, a failed part is
  asked again.
* Processes restart once, at the end, and only those that need it. An unattended run waits up to a minute if the ledger
  would halt without this node, because other members may be restarting too.
* Setup restarts only a service or a background process. For a node that runs in another way, it says what to type.
* It then runs the checks of ``doctor``, and fails only for a fault of this machine or its settings. A lost quorum is
  only shown.

The options about patients, such as ``--number-system``, belong to both ``ehr`` and ``hl7``, so they choose neither. If
no part uses them, they are saved by themselves.

Example: ``setup --unattended --mllp 127.0.0.1:2575 --number-system urn:oid:2.999.1`` runs only ``hl7``. A second run
changes nothing.
"""

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import override
from urllib.parse import urlsplit

import click
import msgspec

from caretrace.answers.checks import DiagnosticFinding
from caretrace.answers.status import STORAGE_FAULTS, Status
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Json
from caretrace.hosts import is_loopback
from caretrace.keys.certificates import CertificateError
from caretrace.operations.node import STATUS
from cli.command import CliCommand, CommandResult
from cli.commands.doctor import diagnose_node
from cli.commands.setup.backups import USUAL_FOLDER, configure_backups
from cli.commands.setup.restarts import find_restarts
from cli.commands.setup.steps import (
    configure_atna_sender,
    configure_ehr,
    configure_gateway_address,
    configure_hl7,
    configure_patient_identity,
    configure_sso,
)
from cli.commands.setup.wizard import SetupWizard
from cli.environment import warn_of_unknown_variables
from cli.founding.new_member import await_readiness, session_for_home
from cli.home import format_home_option, running_pid
from cli.lifecycle import START_S, restart_gateway, restart_node
from cli.options import FOLDER, Function, with_options
from cli.passphrases import CliPassphraseSource
from cli.preflight import Risk, Severity, find_stop_risks, force_option, warn_or_refuse_on_risks
from cli.prompts import print_status
from cli.service import BackgroundProcess, home_and_service, is_in_container, node_arguments, node_passphrases
from cli.summary import StatusMark, Summary
from node.hospital.backup.second_place import lacks_second_place
from node.hospital.backup.sets import BackupError
from node.settings.config import ConfigError, parse_host_port

_PARTS = {
    "address": configure_gateway_address,
    "login": configure_sso,
    "ehr": configure_ehr,
    "hl7": configure_hl7,
    "audit": configure_atna_sender,
    "backup": configure_backups,
}
_LOCAL_FAULTS = (
    *("feed_not_served", "port_not_served", "provider_down", "login_settings_wrong", "certificate_unusable"),
    *("mail_down", "owner_wrong", "keys_not_private", "clock_wrong", "disk_low", "disk_full", *STORAGE_FAULTS),
    *("keys_unusable", "store_unusable", "address_wrong"),
)
"""The conditions for which setup has failed. It only shows the others, such as a lost quorum."""
_PART = "caretrace.setup.part"
"""The key of the named part in click's context."""
_QUORUM_CHECKS = 30
_QUORUM_CHECK_EVERY_S = 2.0
_USUAL = ("address", "login", "ehr")
_MRN_SYSTEM = ("--number-system", "SYSTEM", "The FHIR identifier system of your MRNs.")
_SHARING = (
    ("--without-key", "yes|no", "Whether the node registers patients who have no key."),
    ("--partners", "NAMES", "The hospitals to ask for the chart of each admitted patient; * is all that treat."),
    ("--national-system", "URI", "The system of the national patient identifier."),
    ("--follow-up-days", "N", "For how many days after a visit all your clinicians may still read.  [as stored, or 0]"),
)
_OF_PATIENTS = {name for name, _, _ in (_MRN_SYSTEM, *_SHARING)}
# By part: (option, placeholder of its value, help). A step asks by the option's name. A flag answers yes.
_OPTIONS = {
    "address": (
        ("--url", "URL", "The address at which staff reach the gateway."),
        ("--certificate", "FILE", "Its certificate with the chain, as PEM or PFX; none behind a proxy."),
        ("--key", "FILE", "The private key, if it is in another file."),
        ("--key-password-file", "FILE", "File with the password of that key or PFX."),
        ("--listen", "HOST:PORT", "Where the gateway listens.  [all addresses, the port of --url]"),
        ("--proxy", "ADDRESSES", "Accept requests only from these load balancers, with commas, or none."),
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
        ("--role-claim", "CLAIM", "The claim with these roles, for --unattended.  [the provider's usual one]"),
        ("--token-minutes", "N", "How long its tokens last, for --unattended.  [the provider's usual time]"),
    ),
    "ehr": (
        ("--ehr", "URL", "The FHIR address of the EHR, or none."),
        ("--vendor", "NAME", "epic, oracle-health, athenahealth, medplum or other."),
        ("--practice", "NUMBER", "Your practice at athenahealth."),
        ("--ehr-ca", "FILE", "The EHR's private CA certificate, or none."),
        _MRN_SYSTEM,
        ("--ehr-client-id", "ID", "The node's client at the EHR, or none."),
        *_SHARING,
        ("--test-patient", "MRN", "The patient for the test searches."),
    ),
    "hl7": (
        ("--mllp", "HOST:PORT", "Where the node receives HL7 v2, or none."),
        ("--mllp-senders", "ADDRESSES", "The IP addresses that may send, with commas; none for this machine."),
        ("--mllp-certificate", "FILE", "Its certificate, as PEM or PFX; auto makes a missing one, and new another."),
        ("--mllp-key", "FILE", "Its private key, if that is in another file."),
        ("--mllp-key-password-file", "FILE", "File with the password of that key."),
        ("--mllp-clients", "FILE", "The senders' certificates, or that of their CA.  [made with auto or new]"),
        ("--mllp-plain", "", "Accept a feed from the network without login and encryption."),
        ("--mllp-authority", "NAME", "The assigning authority of your MRNs in PID-3, or none."),
        ("--national-authority", "NAME", "That of the national patient identifier, or none."),
        ("--mllp-store", "TYPES", "The message types that become records, with commas, or none."),
        ("--time-zone", "ZONE", "The zone of times that have no offset, such as Europe/Berlin, or none."),
        ("--sender-encodings", "PAIRS", "The encoding of each application, such as LAB=windows-1252, or none."),
        ("--sender-categories", "PAIRS", "The category of each application's results, such as RIS=imaging, or none."),
        ("--sensitive-tests", "PAIRS", "The labels of local test codes, such as LAB473=HIV, with commas, or none."),
        ("--confidentiality-codes", "PAIRS", "The labels of local confidentiality codes, such as SENS=V, or none."),
        ("--consent-forms", "PAIRS", "What your consent forms mean, such as HIE OPT OUT=opt-out, or none."),
        ("--protected", "POLICY", "closed if PD1-12 means an opt-out; emergency if it marks VIPs or employees."),
        _MRN_SYSTEM,
        *_SHARING,
    ),
    "audit": (
        ("--sender", "NAME", "The name in the certificate of a system that sends ATNA messages."),
        ("--sender-ca", "FILE", "The CA certificates of all senders."),
        ("--atna", "HOST:PORT", "Where the gateway receives them.  [all addresses, port 6514]"),
    ),
    "backup": (
        ("--backup-folder", "DIR", f"Where the node makes backups, or none.  [{USUAL_FOLDER}]"),
        ("--second-place", "KIND", "Take patient data without backups: replicated (disk), rehearsal, or none."),
        ("--backup-new-disk", "yes|no", "Begin again in that folder, although its earlier backups are gone.  [no]"),
        ("--backup-to", "AGE1…", "The public keys that they are encrypted to, with commas."),
        ("--backup-key", "FILE", "Or their private key. It is created if the backups have no key yet."),
        ("--backup-passphrase-file", "FILE", "File with the passphrase of that key."),
    ),
}


def _option(name: str, placeholder: str, text: str) -> Callable[[Function], Function]:
    if placeholder:
        return click.option(name, metavar=placeholder, help=text)
    return click.option(name, flag_value="yes", default=None, help=text)


def _answers(function: Function) -> Function:
    options = dict.fromkeys(each for part in _OPTIONS.values() for each in part)
    return with_options(function, *(_option(*each) for each in options))


class _SetupCommand(CliCommand):
    """Its help has the options by part, and after the name of a part only those of that part."""

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Look for the part first: click shows the help before it has read the arguments."""
        ctx.meta[_PART] = next((word for word in map(str.lower, args) if word in _PARTS), None)
        return super().parse_args(ctx, args)

    @override
    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the options of every run, and then a section for each part."""
        options = (each for each in self.get_params(ctx) if isinstance(each, click.Option))
        rows = {each.opts[0]: row for each in options if (row := each.get_help_record(ctx))}
        of_parts = {option for own in _OPTIONS.values() for option, _, _ in own}
        with formatter.section("Options"):
            formatter.write_dl([row for option, row in rows.items() if option not in of_parts])
        for part, own in _OPTIONS.items():
            if ctx.meta.get(_PART) in (None, part):
                with formatter.section(f"Options of {part}"):
                    formatter.write_dl([rows[option] for option, _, _ in own])


@click.command(
    "setup",
    cls=_SetupCommand,
    example="caretrace setup\ncaretrace setup address --certificate renewed.pfx\ncaretrace setup backup --help\n"
    "caretrace setup --unattended --mllp 127.0.0.1:2575 --number-system urn:oid:2.999.1 --backup-to age1…",
)
@click.argument("part", metavar="[address|login|ehr|hl7|audit|backup]", type=click.Choice(list(_PARTS)), required=False)
@click.option("--home", metavar="DIR", type=FOLDER, help="Home folder of the node.")
@click.option(
    "--unattended", "--yes", "unattended", is_flag=True, help="Ask nothing, and set up each part that has an option."
)
@force_option
@_answers
def run_setup_wizard(
    part: str | None, home: Path | None, unattended: bool, force: bool, **options: str | None
) -> CommandResult:
    """Set up the gateway's address, the logins and the EHR; or an HL7 v2 feed, a log source, or backups.

    The command asks, tests the answers, and saves each part that works. Name one part to change only that. Enter keeps
    a value. At the end it restarts what needs it, and runs doctor. A renewed certificate needs no restart.
    Exit code 8 if a check of this machine or its settings fails.

    With --unattended, it tries no login, and a repeat changes nothing. If the ledger would halt during a restart, it
    waits up to a minute for the other members, and then refuses.
    """
    parts = _choose_parts(part, options, is_unattended=unattended)
    run = SetupWizard(*home_and_service(home), options, is_unattended=unattended)
    warn_of_unknown_variables(run.environment)
    if not part and run.is_interactive and lacks_second_place(run.home, run.config):
        parts = (*parts, "backup")
    try:
        for name in parts:
            print_status(f"✓ {_until_it_works(_PARTS[name], run)}\n")
        # No part has used these options, so they are saved by themselves.
        if _OF_PATIENTS.intersection(run.unused_options):
            print_status(f"✓ {configure_patient_identity(run)}\n")
            parts = (*parts, "patients")
    except CareTraceError, ConfigError, BackupError, OSError, KeyboardInterrupt, click.Abort:
        if run.has_saved:
            print_status("The parts with a ✓ are saved. They take effect when caretrace setup has finished.")
        raise
    if run.unused_options:
        print_status(f"! Not saved, because the other answers leave no use for it: {', '.join(run.unused_options)}")
    for warning in run.gateway.find_ignored_lines():
        print_status(f"! {warning}")
    return _apply(run, find_restarts(run, parts), force=force).with_fields(unused_options=run.unused_options)


def _choose_parts(part: str | None, options: Mapping[str, str | None], *, is_unattended: bool) -> tuple[str, ...]:
    given = {
        name: {option for option, _, _ in own if options[option[2:].replace("-", "_")] is not None}
        for name, own in _OPTIONS.items()
    }
    if is_unattended and not part:
        return tuple(name for name in _PARTS if given[name] - _OF_PATIENTS)
    parts = (part,) if part else _USUAL
    for other in sorted(_PARTS):
        if foreign := given[other].difference(*(given[name] for name in parts)):
            raise usage_error(f"{min(foreign)} belongs to another setup step", f"caretrace setup {other}")
    return parts


def _until_it_works(part: Callable[[SetupWizard], str], run: SetupWizard) -> str:
    while True:
        try:
            return part(run)
        except (
            CareTraceError,
            ConfigError,
            BackupError,
            CertificateError,
            FileNotFoundError,
            IsADirectoryError,
        ) as error:
            if not run.is_interactive or getattr(error, "code", "") in ("setup.no_address", "service.failed"):
                raise usage_error(str(error)) if isinstance(error, CertificateError) else error from None
            hint = getattr(error, "hint", None)
            print_status(
                f"✗ {error}" + (f"\n  try: {hint}" if hint else "") + "\n  Enter keeps an answer; Ctrl-C ends.\n"
            )


def _find_restart_risks(run: SetupWizard, *, force: bool) -> list[Risk]:
    """Let an unattended run wait for other members that restart."""
    if force or not run.is_unattended:
        return list(find_stop_risks(run.home))
    risks: list[Risk] = []
    for _ in range(_QUORUM_CHECKS):
        risks = list(find_stop_risks(run.home))
        if all(each.severity is Severity.NOTICE for each in risks):
            return risks
        time.sleep(_QUORUM_CHECK_EVERY_S)
    return risks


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
        if is_in_container():
            steps = [f"Apply them: docker compose restart {' '.join(restarts)}"]
        return CommandResult(fields | {"findings": []}, Summary(f"The settings of {name} are saved.", steps).text())
    for process, service in (("node", run.service), ("gateway", run.gateway.service)):
        if service and process in restarts:
            service.enable()
    if run.gateway.service and _needs_network(run) and run.gateway.service.open_to_network():
        print_status("The gateway's service may now talk to all addresses. To limit them, see data-centre.md.")
    if "node" in restarts and running_pid(home):
        try:
            warn_or_refuse_on_risks(_find_restart_risks(run, force=force), force=force)
        except CareTraceError:
            print_status(
                f"The settings are saved. To apply them later: caretrace restart --all {format_home_option(home.path)}"
            )
            raise
    print_status(f"Restarting {' and '.join(restarts)}." if restarts else "Nothing needs a restart.")
    findings = _start_node(run, arguments) if "node" in restarts else []
    findings += _start_gateway(run) if "gateway" in restarts else []
    findings += diagnose_node(home, lambda: session_for_home(home).node.get(STATUS.path(), Json))
    faults = [each for each in findings if each.state == "bad"]
    # A fault without a code comes from a check, and is not one of the node's conditions.
    has_failed = any(not each.code or each.code in _LOCAL_FAULTS for each in faults)
    found = "\n".join(
        f"{each.subject}: {each.detail}\n  try: {each.try_this}" for each in findings if each.state != "good"
    )
    if has_failed:
        summary = Summary(f"{name} has a problem.", body=found, mark=StatusMark.BAD)
    elif faults:
        summary = Summary(f"{name} is set up, but has another problem.", body=found, mark=StatusMark.WARNING)
    else:
        summary = Summary(f"{name} runs, and its staff work at {url}." if url else f"{name} runs.", body=found)
    fields["findings"] = msgspec.to_builtins(findings)
    return CommandResult(fields, summary.text(), exit_code=Exit.UNHEALTHY if has_failed else Exit.OK)


def _needs_network(run: SetupWizard) -> bool:
    """Tell whether the gateway is new, or cannot work with this machine alone."""
    settings = run.config.gateway
    if not settings.url:
        return False
    places = map(parse_host_port, (run.gateway.config.listen, run.gateway.config.atna))
    hosts = [place[0] for place in places if place]
    if settings.client_id:
        hosts.append(urlsplit(settings.issuer).hostname or "")
    return not (run.first_config.gateway.url and all(map(is_loopback, hosts)))


def _start_node(run: SetupWizard, arguments: list[str]) -> list[DiagnosticFinding]:
    try:
        # The passphrase may be in another file than at the last start.
        stored = None if run.service else node_passphrases(run.home, CliPassphraseSource()).file
        restart_node(run.home, run.service, node_arguments(run.home, stored, heals="--no-heal" not in arguments))
    except CareTraceError as error:
        if running_pid(run.home):
            raise
        return [DiagnosticFinding("node", "bad", error.message, error.hint or "")]
    await_readiness(run.home, START_S)
    old, new = run.first_config, run.config
    if new.backup_folder and (new.backup_folder, new.backup_to) != (old.backup_folder, old.backup_to):
        _await_first_backup(run)
    return []


def _await_first_backup(run: SetupWizard) -> None:
    """Wait for a while until the journal counts. If it does not by then, the checks say why."""
    print_status("The node makes its first backup.")
    node = session_for_home(run.home).node
    deadline = time.monotonic() + START_S
    with suppress(CareTraceError):
        while time.monotonic() < deadline:
            if all(each.code != "journal_behind" for each in node.get(STATUS.path(), Status).conditions or ()):
                return
            time.sleep(0.5)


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
