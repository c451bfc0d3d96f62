"""Decides which commands are administrative changes. Each name also covers the commands below it.

``main`` runs each command through ``run_command``. An administrative one becomes a security event of the node
(``admin_events``). A new command that changes a node or a network is recorded only if it is listed here.
"""

from collections.abc import Callable

import click

from cli.command import CommandResult, is_among
lazy from cli.admin_events import run_and_record

ALWAYS_A_CHANGE = (
    *("ledger prune", "restore", "vault adopt", "vault discard-row", "vault seal"),
    *("members invite", "members move", "members officers", "members propose", "members recover apply"),
    *("members rekey", "members send", "members share-for-treatment", "members vote", "members withdraw"),
    *("practitioner enrol", "practitioner link", "practitioner reinstate"),
    *("practitioner revoke", "practitioner unlink"),
    *("login map", "staff hospital", "staff name"),
    "officer answer",
    *("audit import", "officer import", "source discard", "source import", "source pull", "source retry"),
    *("patient forget", "patient freeze", "patient move-number", "patient undo-claim", "patient unfreeze"),
    *("record hold", "record release", "record retain"),
)
MAY_CHANGE_SETTINGS = ("audit source", "found online", "init", "join", "setup", "source key")
"""Scripts repeat these. They count only if an existing home has a changed setting, or new keys for the EHR."""
CHANGING_FLAGS = {"vault refused": ("discard", "retry"), "vault verify": ("backup", "discard", "fetch")}
"""Without one of these flags, the command changes nothing."""


def run_command(ctx: click.Context, name: str, run: Callable[[], CommandResult]) -> CommandResult:
    """Run any command, and record it if it is an administrative change."""
    has_changing_flag = any(ctx.params[flag] for flag in CHANGING_FLAGS.get(name, ()))
    is_always_a_change = has_changing_flag or is_among(name, ALWAYS_A_CHANGE)
    if not is_always_a_change and not is_among(name, MAY_CHANGE_SETTINGS):
        return run()
    return run_and_record(ctx, name, run, is_always_a_change=is_always_a_change)
