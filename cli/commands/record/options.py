"""Options that several ``record`` commands share: which record, adding an erased one again, and who reads."""

from collections.abc import Sequence

import click

from caretrace.client.errors import CareTraceError, usage_error
from caretrace.client.lookup import call_operation, find_did, resolve_id_prefix
from caretrace.client.names import find_record
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.operations.record import RECORD, OneRecord
from caretrace.protocol.codes import RETENTION_BASES
from caretrace.protocol.ids import IdKind, kind_of_id
from cli.layout import short_id
from cli.options import Function, decided_by_option

chart_option = click.option("--patient", metavar="PATIENT", help="Whose record it is. RECORD may then be a file name.")


def find_record_in_chart(session: Session, typed: str, patient: str | None) -> str:
    """Return the id of the record that RECORD and ``--patient`` name.

    Raises:
        CareTraceError: there is none, there are several, or it is another patient's.
    """
    if not patient:
        try:
            return resolve_id_prefix(session, IdKind.RECORD, typed)
        except CareTraceError as error:
            if kind_of_id(typed.strip().lower()) is None:
                error.hint = f"{error.hint}; for a file name, add --patient"
            raise
    did = find_did(session, patient)
    record = find_record(session, typed, did)
    if call_operation(session, RECORD, OneRecord(record))[0].patient != did:
        raise usage_error(f"{short_id(record)} is in another chart", "if you mean it anyway, leave out --patient")
    return record


def reingest_options(command: Function) -> Function:
    """Give a command the options by which a person adds an erased record again."""
    again = "Add this erased record again. It requires --basis."
    basis = click.option("--basis", type=click.Choice(list(RETENTION_BASES)), help="The law that requires --again.")
    return click.option("--again", metavar="RECORD", multiple=True, help=again)(basis(decided_by_option(command)))


def build_reingest_query(session: Session, erased_record_ids: Sequence[str], basis: str | None) -> dict[str, object]:
    """Return the query for the options of ``reingest_options``.

    Raises:
        CareTraceError: only one of them is given.
    """
    if bool(erased_record_ids) != bool(basis):
        raise usage_error("--again and --basis require each other")
    return {
        "again": tuple(resolve_id_prefix(session, IdKind.RECORD, each) for each in erased_record_ids),
        "basis": basis,
    }


def find_reader_key(session: Session, reader: str | None, patient: str | None, *, has_reason: bool) -> Key:
    """Return the key of ``--as``. Without it and without a purpose, a patient of the wallet reads their own records."""
    if reader is None and patient and not has_reason and patient in {key.name for key in session.wallet.keys()}:  # noqa: SIM118
        reader = patient
    return session.only_key(reader)
