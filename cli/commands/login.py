"""``caretrace login test``: tries a login at the hospital's OpenID provider, and explains each claim."""

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, TextIO

import click
import msgspec

from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.session import Session
from cli.account_changes import describe_coming_loss
from cli.command import CommandGroup, CommandResult
from cli.layout import ColouredVerdict, format_fields, format_table, printable
from cli.options import with_read_only_session
from cli.session import home_of_node
from cli.summary import StatusMark
from node.settings.config import GatewaySettings
from node.settings.home import load_config

_PAGE = "see docs/operating/sso.md"
_LINE_MAX = 1 << 16
_CLAIM_SHOWN_MAX = 120
client_secret_option = click.option(
    "--client-secret",
    "secret_file",
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="The secret of the staff pages' client at the OpenID provider, if it has one.",
)


def read_client_secret(file: Path | None) -> str:
    """Return the secret in the file of ``--client-secret``; empty without one."""
    secret = file.read_text("utf-8-sig", "replace").strip() if file else ""
    if file and not (secret and secret.isprintable()):
        raise usage_error(f"{file} does not contain a secret", "write the secret as one line of UTF-8")
    return secret


@click.group(
    cls=CommandGroup,
    elsewhere={
        "accounts": "cli.commands.login_accounts:list_accounts",
        "map": "cli.commands.login_accounts:map_accounts",
    },
)
def login() -> None:
    """Single sign-on: logins of staff at the hospital's OpenID provider."""


@login.command(
    "test",
    example="caretrace login test --home /var/lib/caretrace --client-secret /etc/caretrace/client-secret\n"
    "caretrace login test --node north --token token.txt",
)
@client_secret_option
@click.option(
    "--token",
    "token_file",
    metavar="FILE",
    type=click.File(encoding="utf-8-sig", errors="replace"),
    help="Check this access token of the hospital's software instead; - reads it from standard input.",
)
@with_read_only_session
def diagnose_sso_login(session: Session, secret_file: Path | None, token_file: TextIO | None) -> CommandResult:
    """Log in as the pages for staff do, and show what is right or wrong with each claim.

    Open the address that it prints in any browser, log in, and paste the address at which the browser ends. The
    command reads config.toml, so node and gateway need not be running. It enrols nobody. Exit code 8 if it finds a
    problem.
    """
    home = home_of_node(session)
    settings = load_config(home, os.environ).gateway
    if not settings.issuer or not (token_file or settings.client_id):
        missing = "client_id" if settings.issuer else "issuer"
        raise CareTraceError("config.invalid", f"{home.config_file} has no gateway.{missing}", hint=_PAGE)
    # Imported late: it loads the library that reads tokens.
    from node.runtime import login_checks

    if token_file:
        token = "".join(token_file.read(_LINE_MAX).strip().removeprefix("Bearer ").split())
        report = login_checks.check_access_token(home, settings, token)
    else:
        report = login_checks.check_browser_login(home, settings, read_client_secret(secret_file), prompt_browser_login)
    _note_coming_loss(session, settings)
    works = all(each.state != "bad" for each in report.checks)
    claims = format_fields((printable(name), _short(value)) for name, value in report.claims.items())
    rows = [(subject, ColouredVerdict(state), *rest) for subject, state, *rest in report.checks]
    found = format_table(["", "", "FOUND", "TRY"], rows, "nothing was checked")
    fields = {"works": works, "findings": [each._asdict() for each in report.checks], "claims": report.claims}
    return CommandResult(
        fields, f"{claims}\n\n{found}".lstrip(), exit_code=Exit.OK if works else Exit.UNHEALTHY
    ).with_sentence(
        "The login works." if works else "The login has faults.",
        body=f"{found}\n\n{claims}".rstrip(),
        mark=StatusMark.GOOD if works else StatusMark.BAD,
    )


def _note_coming_loss(session: Session, settings: GatewaySettings) -> None:
    """The command also works without a node. Then nobody can say who has logged in, and ``doctor`` does so later."""
    with suppress(CareTraceError):
        if loss := describe_coming_loss(session, settings):
            session.feedback.note(f"{loss}: see caretrace login accounts")


def prompt_browser_login(address: str) -> str:
    """Let the person log in at an address, and return the address at which their browser has ended."""
    click.echo(f"Open this address in a browser, and log in:\n\n{printable(address)}\n", err=True)
    click.echo("Then paste the address at which the browser ends, even if it shows an error:", err=True)
    return sys.stdin.readline(_LINE_MAX)


def _short(claim: Any) -> str:
    text = claim if isinstance(claim, str) else msgspec.json.encode(claim).decode()
    return text if len(text) <= _CLAIM_SHOWN_MAX else f"{text[:_CLAIM_SHOWN_MAX]}..."
