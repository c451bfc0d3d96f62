"""Options that several ``record`` commands share: adding an erased record again, and who reads."""

from collections.abc import Sequence

import click

from caretrace.client.errors import usage_error
from caretrace.client.lookup import resolve_id_prefix
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.protocol.codes import RETENTION_BASES
from caretrace.protocol.ids import IdKind
from cli.options import Function, decided_by_option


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
