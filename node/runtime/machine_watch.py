"""Repeats the checks of a running node's machine and of its log sources, and keeps their conditions."""

import os
import sqlite3
from collections.abc import Iterator
from contextlib import suppress

import trio

from caretrace.answers.checks import DiagnosticFinding, MachineChecks
from caretrace.answers.status import NodeCondition
from node.conditions import report_condition, report_finding
from node.hospital.access_log.source_checks import check_log_source_states
from node.hospital.ehr.fhir.type_checks import check_refused_types
from node.hospital.member.threads import in_thread
from node.hospital.vault.errors import VaultError
from node.runtime.machine_checks import (
    check_announced_addresses,
    check_machine,
    check_mail_server,
    check_variables,
)
from node.runtime.program_files import RUNNING_PROGRAM
from node.runtime.wiring import NodeComponents, wall_ms
from node.settings.home import Home

CHECK_EVERY_S = 60.0


class MachineMonitor:
    """Checks each minute, and whenever ``doctor`` asks."""

    def __init__(self, node: NodeComponents, home: Home) -> None:
        self._node = node
        self._home = home
        self._of_machine: list[DiagnosticFinding] = []
        self._of_mail: list[DiagnosticFinding] = []
        self._of_sources: list[DiagnosticFinding] = []

    def conditions(self) -> Iterator[NodeCondition]:
        """Report what the last checks have found."""
        for found in (*self._of_machine, *self._of_mail, *self._of_sources):
            if found.code:
                yield report_condition(found.code, found.detail, subject=found.subject, remedy=found.try_this)

    async def run(self) -> None:
        """Check until cancelled."""
        while True:
            # The mailer notices a server that fails. Only one that has failed a check or a login is checked again.
            has_failed = any(found.code for found in self._of_mail)
            await self.check(with_mail=has_failed or self._node.hospital.mailer.logins.is_rejected)
            await trio.sleep(CHECK_EVERY_S)

    async def check(self, *, with_mail: bool = True) -> MachineChecks:
        """Check now."""
        config = self._node.config
        hospital = self._node.hospital
        self._of_machine = await in_thread(lambda: list(self._check_machine()), reads_only=True)
        # A disk or a database that fails is a condition of its own. The earlier findings stay meanwhile.
        with suppress(OSError, VaultError, sqlite3.Error):
            states = await in_thread(hospital.access_log.sources, reads_only=True)
            self._of_sources = [
                *check_log_source_states(config, states, wall_ms()),
                *check_refused_types(hospital.ehr.refused_types() or ()),
            ]
        if with_mail:
            of_mail = check_mail_server(self._home, config, hospital.mailer.logins)
            self._of_mail = await in_thread(lambda: list(of_mail), reads_only=True)
        return MachineChecks(findings=self._of_machine + self._of_mail)

    def _check_machine(self) -> Iterator[DiagnosticFinding]:
        try:
            yield from check_machine(self._home, self._node.config, asks_provider=False)
            yield from RUNNING_PROGRAM.check()
            yield from check_variables(os.environ)
            yield from check_announced_addresses(self._home, self._node.config, self._node.address_book.advertised)
            yield from self._check_store()
        except OSError as error:
            text = f"some checks did not finish: {error}"
            yield DiagnosticFinding("node", "doubtful", text, "check that file's owner, mode and disk")

    def _check_store(self) -> Iterator[DiagnosticFinding]:
        hospital = self._node.hospital
        if hospital.vault_watch.problem:
            return  # That is a condition already.
        try:
            if hospital.store.check_reopening():
                yield DiagnosticFinding("store", "good", "its database and its key file belong together")
        except VaultError as error:
            yield report_finding("store_unusable", str(error))
