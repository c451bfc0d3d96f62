"""Verifies each line of a patient's trail, and that no line is missing (docs/spec/trail.md).

Any member's node can give the proof. The lines are derived from signed outcomes. The node's own trail only adds names,
and must agree in everything else. ``audit patient --prove`` and ``patient export`` use this.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from urllib.parse import quote

import msgspec

from cli import trail_lines
from cli.client import Json
from cli.command import CliError, Exit, Progress, rfc3339
from cli.session import Session
from cli.trail_forms import (
    Query,
    whole_trail,
)
from cli.trail_lines import NODES_WORD, UNKNOWN, Entry, MismatchError
from node.keys.did import parse_did
from storage.schema.block import Header
from storage.schema.codec import DecodeError
from storage.schema.receipt import ReceiptError
from storage.schema.trail import HEAD_AGE_S_MAX, HEADS_SINCE, TRAIL_PROOF, TrailProof, verify_head, verify_page

PAGE_OUTCOMES = 1000
_IDLE_MARGIN_S = 60
"""How late an empty block may be, such as after a change of the primary."""
TRANSACTIONS = ("transaction", "served_transaction", "received_transaction")
# Later outcomes change these fields of a line, so the node's answer may be newer than the proof.
_CHANGING = {*TRANSACTIONS[1:], "served", "served_time", "received", "received_time", "reviewed"}
_OTHER_NODE = "ask the node of another member, and tell your hospital's privacy officer"


@dataclass(frozen=True, slots=True, kw_only=True)
class VerifiedTrail:
    """The lines of one DID's trail, as they are on the ledger.

    Attributes:
        proof: all verified pages as one. None if the network's protocol version has no such proof.
        height, time_ms: the block of the proof's head, or else the node's newest block.
        is_complete: whether the proof begins with the patient's registration.
        is_cut: whether the node could not prove the beginning of the period, because it lacks old blocks.
        links: the ids of the patient's links to other DIDs, as far as the lines reach.
        unchecked: the fields that are only the node's word in some lines.
    """

    lines: list[Json]
    proof: TrailProof | None
    height: int
    time_ms: int
    is_complete: bool
    is_cut: bool
    links: set[str]
    unchecked: set[str]

    @property
    def since_ms(self) -> int | None:
        """The time of the first proved outcome."""
        return self.proof.entries[0].time_ms if self.proof and self.proof.entries else None


def fetch_receipt(session: Session, transaction: str) -> bytes:
    """Fetch and verify the receipt of a transaction.

    Raises:
        CliError, ReceiptError: the node gave no valid receipt of this transaction.
    """
    # A line that the command may see can come from a transaction about several patients, such as a study's enrolment.
    with session.view.lifted():
        data = session.node.get_bytes(f"/v1/transactions/{quote(transaction, safe='')}/receipt")
    if session.verify(data).transaction.id.hex() != transaction:
        raise CliError("receipt.invalid", "the node gave another receipt", transaction=transaction)
    return data


def verify_trail(
    session: Session, did: str, query: Query, receipt_of: Callable[[str], bytes] | None = None
) -> VerifiedTrail:
    """Verify the trail in a period. ``receipt_of`` returns verified receipts, for lines that are older than the proof.

    Raises:
        CliError: the node left out or changed something, or its head is too old.
    """
    from_ms, until_ms = (_time_ms(query.get(name)) for name in ("from", "to"))
    try:
        proof, head = _fetch_proof(session, did, from_ms)
        patient, pages = parse_did(did), proof.entries if proof else ()
        proved = [trail_lines.entry_of(each.height, each.time_ms, each.outcome, each.body) for each in pages]
        is_covered = bool(proved) and from_ms is not None and proved[0].time_ms < from_ms
        shown, height, time_ms = _nodes_lines(session, did, query.get("from") if is_covered else None, head)
        receipts = _earlier_receipts(shown or [], proved, receipt_of or (lambda each: fetch_receipt(session, each)))
        entries = trail_lines.with_receipts(proved, receipts, patient)
        derived = _within(trail_lines.derive(entries, patient), from_ms, until_ms)
        lines, unchecked = _with_nodes_words(derived, None if shown is None else _within(shown, from_ms, until_ms))
    except (DecodeError, ReceiptError, MismatchError) as error:
        message = f"{session.node.name} does not show the trail as it is on the ledger: {error}"
        raise CliError("receipt.invalid", message, exit_code=Exit.UNVERIFIED, hint=_OTHER_NODE) from None
    is_cut = proof is not None and proof.skipped > 0 and not is_covered
    is_complete = proof is not None and not proof.skipped and trail_lines.is_registered_in(proved, patient)
    return VerifiedTrail(
        lines=lines,
        proof=proof,
        height=height,
        time_ms=time_ms,
        is_complete=is_complete,
        is_cut=is_cut,
        links=trail_lines.links_in(entries),
        unchecked=unchecked,
    )


def _fetch_proof(session: Session, did: str, from_ms: int | None) -> tuple[TrailProof | None, Header | None]:
    """Return the verified pages back to a time as one page, and the block of its head."""
    if session.status.protocol.version < HEADS_SINCE:
        return None, None
    path, patient = f"/v1/audit/patients/{quote(did)}/proof", parse_did(did)
    pages = [TRAIL_PROOF.decode(session.node.get_bytes(path, limit=PAGE_OUTCOMES))]
    signed = verify_head(pages[0], patient, session.genesis, session.epochs)
    _require_recent(signed.header.time_ms, session.genesis.parameters.idle_block_s)
    if signed.header.version < HEADS_SINCE:
        return None, None
    verify_page(pages[0], patient, signed.head)
    with Progress("verified", "outcomes") as progress:
        while (page := pages[-1]).skipped and not (from_ms and page.entries and page.entries[0].time_ms < from_ms):
            progress.tell(signed.head.count - page.skipped, signed.head.count)
            try:
                older = TRAIL_PROOF.decode(session.node.get_bytes(path, limit=PAGE_OUTCOMES, before=page.next))
            except CliError as error:
                if error.code != "history.incomplete":
                    raise
                break
            verify_page(older, patient, page.start)
            if not older.entries:
                raise ReceiptError("an older page is empty")
            pages.append(older)
    entries = tuple(entry for each in reversed(pages) for entry in each.entries)
    return msgspec.structs.replace(pages[-1], head=pages[0].head, entries=entries, next=None), signed.header


def _require_recent(time_ms: int, idle_block_s: int) -> None:
    # Attack: a node shows yesterday's trail, with the head that was valid then.
    age_s = int(time.time() - time_ms / 1000)
    if age_s <= HEAD_AGE_S_MAX:
        return
    message = f"the proof of the trail is {age_s // 60} minutes old, so newer lines may be missing"
    hint = "ask the node of another member. If all say so, check this machine's clock and caretrace status"
    if age_s <= idle_block_s + _IDLE_MARGIN_S:
        message += f". While nobody uses it, this network signs a block only every {idle_block_s} s (idle_block_s)"
        hint = "try again within ten minutes of any transaction, such as after reading one of your records"
    raise CliError("receipt.invalid", message, exit_code=Exit.UNVERIFIED, hint=hint)


def _nodes_lines(session: Session, did: str, since: object, head: Header | None) -> tuple[list[Json] | None, int, int]:
    """Return the node's own lines up to the head, and the height and the time to which they reach.

    The lines are None if the node lacks their blocks.
    """
    try:
        page = whole_trail(session, f"/v1/audit/patients/{quote(did)}", **{"from": since})
    except CliError as error:
        if error.code != "history.incomplete" or head is None:
            raise
        return None, head.height, head.time_ms
    if not all(type(line.get("height")) is int and type(line.get("time")) is str for line in page.entries):
        raise MismatchError("a line has no height or no time")
    if head is None:
        return page.entries, page.height, _time_ms(page.time) or 0
    return [line for line in page.entries if line["height"] <= head.height], head.height, head.time_ms


def _earlier_receipts(lines: list[Json], proved: list[Entry], receipt_of: Callable[[str], bytes]) -> list[bytes]:
    """Return the receipts for the lines that the proof does not contain."""
    known = {entry.outcome[1].hex() for entry in proved}
    earlier = [line for line in lines if str(line.get("transaction")) not in known]
    named = dict.fromkeys(str(line[name]) for line in earlier for name in TRANSACTIONS if line.get(name))
    receipts = []
    with Progress("verified", "receipts") as progress:
        for transaction in (each for each in named if each not in known):
            receipts.append(receipt_of(transaction))
            progress.tell(len(receipts), len(named))
    return receipts


def _within(lines: list[Json], from_ms: int | None, until_ms: int | None) -> list[Json]:
    first, last = rfc3339(from_ms or 0), None if until_ms is None else rfc3339(until_ms)
    return [line for line in lines if first <= line["time"] and (last is None or line["time"] <= last)]


def _with_nodes_words(derived: list[Json], shown: list[Json] | None) -> tuple[list[Json], set[str]]:
    """Compare the node's lines. Return the derived ones with the node's word for other fields, and those fields."""
    if shown is None:
        return [{name: None if value is UNKNOWN else value for name, value in line.items()} for line in derived], set()
    # A node of another release may show more fields, or fewer.
    unshared = {name for pair in zip(shown, derived, strict=False) for name in pair[0].keys() ^ pair[1].keys()}
    unchecked = trail_lines.compare(shown, derived, _CHANGING | unshared)
    lines = [
        {name: value for name, value in line.items() if name in true or name in NODES_WORD}
        | {name: line.get(name) if value is UNKNOWN else value for name, value in true.items()}
        for line, true in zip(shown, derived, strict=True)
    ]
    return lines, unchecked


def _time_ms(text: object) -> int | None:
    try:
        return None if text is None else round(datetime.fromisoformat(str(text)).timestamp() * 1000)
    except ValueError:
        raise MismatchError("a time cannot be read") from None
