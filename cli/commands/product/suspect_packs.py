"""``caretrace product report``, and how ``scan`` and ``cases`` show the reports of packs that may be fakes."""

import click

from caretrace.answers.product import QuarantineList, SuspectReceipt
from caretrace.client.errors import CareTraceError
from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.operations.product import REPORT_SUSPECT, SuspectPack
from cli.command import CliCommand, CommandResult
from cli.commands.product.packs import PackIdentifier, single_device_options
from cli.layout import format_table
from cli.options import with_read_only_session
from cli.summary import format_count

SIGNS_OF_A_FAKE = frozenset(
    ("unknown", "wrong-lot", "wrong-expiry", "copied", "illegitimate", "ended", "dispensed", "sent", "not-here")
)
"""The red verdicts that a genuine pack in this member's stock does not get."""


@click.command(
    "report", cls=CliCommand, example="caretrace product report --gtin 00614141123452 --serial 9999 --node pharmacy"
)
@single_device_options
@with_read_only_session
def report_suspect_pack(session: Session, pack: PackIdentifier) -> CommandResult:
    """Tell the manufacturer and the regulators of a pack that may be a fake, also if its serial number is invented.

    They get its code, its verdict and this member's name, and see them in product cases. No other member learns of it,
    and nothing goes into quarantine. A member that does not answer gets the report later.
    """
    receipt, fields = call_operation(session, REPORT_SUSPECT, SuspectPack(**pack._asdict()))
    sentence = _describe(receipt)
    return CommandResult(fields, sentence).with_sentence(sentence)


def report_after_scan(session: Session, pack: PackIdentifier) -> str:
    """Report a pack, and say how that went. A failure must not hide the verdict of the scan."""
    try:
        receipt, _ = call_operation(session, REPORT_SUSPECT, SuspectPack(**pack._asdict()))
    except CareTraceError as error:
        return f"The pack was not reported to its manufacturer: {error}."
    return _describe(receipt)


def _describe(receipt: SuspectReceipt) -> str:
    told = f"Reported the pack ({receipt.verdict}) to {', '.join(receipt.told)}." if receipt.told else ""
    silent = f"No answer from {', '.join(receipt.silent)}: the node sends the report when they answer."
    return " ".join(filter(None, (told, silent if receipt.silent else "")))


def format_suspect_codes(found: QuarantineList) -> str:
    """Return the reported codes as a table below a sentence; nothing if there are none."""
    codes = found.suspect or []
    rows = [
        [
            *(code.gtin, code.serial, code.lot, code.expiry, len(code.reports)),
            sorted({each.member for each in code.reports}),
            sorted({each.verdict for each in code.reports}),
            code.reports[0].time,
            sorted({member for each in code.reports for member in each.waiting_for}),
        ]
        for code in codes
    ]
    columns = ["GTIN", "SERIAL", "LOT", "EXPIRY", "REPORTS", "BY", "VERDICTS", "LAST", "NOT YET AT"]
    parts = []
    if codes:
        parts.append(f"{format_count(len(codes), 'code was', 'codes were')} reported as suspect. That stops no pack.")
        parts.append(format_table(columns, rows, "", minor=("EXPIRY", "LAST")))
    if found.suspect_incomplete:
        parts.append("Reports may be missing, because stored data cannot be read: caretrace health")
    return "".join(f"\n\n{part}" for part in parts)
