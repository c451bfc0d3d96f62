"""Imports a patient's file by running ``caretrace record import``: its parsers belong to the node's packages."""

import os
from collections.abc import Mapping
from pathlib import Path

from msgspec import Struct, field

from caretrace.answers.record import DerivedRecord
from caretrace.client.errors import CareTraceError
from caretrace.client.http import convert_response
from caretrace.client.program import run_command
from caretrace.client.session import Session


class ImportedEntry(Struct, frozen=True, kw_only=True):
    """What has become of one entry of a file.

    Attributes:
        entry: its number, from 1.
        answer: such as ``different`` (new), ``same`` or ``corrected``. With ``ask`` and ``erased`` it was left out.
        why, candidates: the reason, and the records that an unclear entry may belong to.
    """

    entry: int
    type: str
    title: str
    record: str | None
    answer: str
    why: str
    candidates: list[str]
    categories: list[str]
    sensitivities: list[str]


class ImportedBundle(Struct, frozen=True, kw_only=True):
    """The result of an import. ``derived`` are the records that were converted from C-CDA or HL7 v2.

    ``unread_files`` are the subfolders of a folder, and its files in other formats. Nothing of them was stored.
    """

    entries: list[ImportedEntry] = field(name="records")
    derived: list[DerivedRecord] = []
    notes: list[str]
    unread_files: list[str] = []

    @property
    def left_out(self) -> list[ImportedEntry]:
        """The entries that were not stored: those that need an answer, and those that the patient has erased."""
        return [each for each in self.entries if each.answer in ("ask", "erased")]


def import_bundle(
    session: Session,
    path: Path,
    patient: str,
    *,
    confirm: str | None,
    system: str | None,
    answers: Mapping[int, str],
    encoding: str | None,
) -> ImportedBundle:
    """Add each clinical resource of a file or a folder as a record of a DID, unless the hospital has it.

    Raises:
        CareTraceError: the file is unreadable or about somebody else, or the node is on another machine.
    """
    options = {
        "patient": patient,
        "confirm": confirm,
        "system": system,
        "encoding": encoding,
        "node": session.node_folder.absolute(),
        "wallet": session.wallet.folder,
        "timeout": session.timeout_s,
    }
    arguments = ["record", "import", str(path.absolute())]
    arguments += [f"--{name}={value}" for name, value in options.items() if value is not None]
    arguments += [f"--answer={entry}={record}" for entry, record in answers.items()]
    try:
        fields, _ = run_command(arguments, os.environ, crash_code="system.error")
    except CareTraceError as error:
        if error.code == "patient.unconfirmed":
            error.with_library_message(hint='if it is the same person, give confirm="their MRN in the file"')
        raise
    imported = convert_response(fields, ImportedBundle)
    for note in imported.notes:
        session.feedback.note(note)
    if imported.unread_files:
        session.feedback.note("a part of the folder was not imported: see the result's unread_files")
    return imported
