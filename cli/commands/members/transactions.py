"""A member's transactions: signed and sent with one key, or written to a file that several officers sign.

A member's *officers* are one to three keys, of which a stated number must sign. A member without officers counts as
having one: its organisation's key. They are not the privacy officers. A transaction for one key takes the same steps as
one for several, but needs no file.

Officers sign in any order, and need no node for it. A transaction's *body* names its signers, and nobody knows
beforehand who will be there. So the file has one body for each group of officers that could sign. An officer signs all
bodies that name their key, and one complete body is sent.

The file travels between people, so nothing in it is trusted:

* Its description is computed from the signed bytes. All bodies must mean the same, or an officer could read one
  transaction and sign another.
* A vote names only the id of a proposal. So the file also has the proposing transaction, if the node had it, and the id
  must follow from that.
* Each signature is verified whenever the file is read.

A file is valid for 23 hours, because it has to reach each officer. If a member sets its officers, the new ones must
sign too.

Example: Two of Ann, Bob and Cy must sign. The file has three bodies: Ann and Bob, Ann and Cy, Bob and Cy. After Ann and
Cy have signed, the second is complete.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import wraps
from itertools import combinations
from pathlib import Path
from typing import Annotated, Any

import click
import msgspec

from caretrace.answers.members import Member, NextOfficers
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Hex, from_hex
from caretrace.client.lookup import call_operation, current_members, fetch_member
from caretrace.client.receipts import Receipt
from caretrace.client.sending import LIFETIME_S, encode_transaction_body, send
from caretrace.client.session import Session
from caretrace.client.times import rfc3339_from_ms
from caretrace.client.wallet import Key, load_organisation_key
from caretrace.keys.did import encode_did
from caretrace.keys.private_file import write_private
from caretrace.operations.ledger import BLOCK, RECEIPT_FILE, OneBlock
from caretrace.operations.members import PROPOSAL, OneProposal
from caretrace.protocol.codec import DecodeError, Value, encode
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.ids import IdKind
from caretrace.protocol.members import (
    OFFICERS_MAX,
    Admit,
    Appoint,
    AssignPrefix,
    Change,
    Join,
    Officers,
    ProposalCall,
    ProposalEnded,
    ProposalMade,
    ProposalVoted,
    Reappoint,
    Remove,
    ReplaceKeys,
    SetOfficers,
    SetRegulator,
    SetRole,
    SetTreating,
    SetTreatmentGround,
    Succeed,
    VoteOn,
    proposed_upgrade,
)
from caretrace.protocol.signatures import SignatureError, SigningKey, public_key_of, verify_signature
from caretrace.protocol.transaction import (
    BODY,
    LASTING_S,
    SIGNERS_MAX,
    Transaction,
    decode_transaction,
    derived_id,
    encode_envelope,
    sign_body,
    signing_preimage,
    transaction_id,
)
from cli.command import CommandResult, read_text
from cli.founding.spoken_words import card_fingerprint_words
from cli.layout import format_fields
from cli.options import FILE, with_transaction_session
from cli.passphrases import CliPassphraseSource
from cli.proposal_text import format_new_member_role
from cli.summary import format_count
from cli.writing import ResultFields, await_commit_result

# --- The file that officers sign --------------------------------------------------------------------------------------


_SCHEMA = "caretrace.officers/1"
_FILE_BYTES_MAX = 1 << 20
_CALLS = ProposalCall | VoteOn | ReplaceKeys | SetOfficers


class _Body(msgspec.Struct, forbid_unknown_fields=True):
    body: Hex
    signatures: dict[Hex, Hex]


class _File(msgspec.Struct, forbid_unknown_fields=True):
    schema: str
    # Three officers make at most three groups: one of three, or two of three.
    bodies: Annotated[list[_Body], msgspec.Meta(min_length=1, max_length=OFFICERS_MAX)]
    proposal: Hex | None


@dataclass(frozen=True)
class MultisigFile:
    """A multi-signature transaction in progress: its alternative bodies, each with its signatures by key.

    For a vote, ``proposal`` is the transaction that made the proposal. Its hash is the proposal's id, so an officer
    without a node sees what the vote is about.
    """

    bodies: dict[bytes, dict[bytes, bytes]]
    proposal: Transaction | None = None

    @property
    def call(self) -> Transaction:
        """The transaction. Its bodies differ only in their signers and nonces."""
        return _unsigned(next(iter(self.bodies)))

    @property
    def signed(self) -> list[bytes]:
        """The keys that have signed."""
        return list(dict.fromkeys(key for signatures in self.bodies.values() for key in signatures))

    @property
    def may_sign(self) -> list[bytes]:
        """The keys that the bodies name, and that have not signed."""
        return list(dict.fromkeys(key for body in self.bodies for key in self._lacking(body)))

    @property
    def missing(self) -> int:
        """The least number of signatures that completes the transaction."""
        return min(len(self._lacking(body)) for body in self.bodies)

    def _lacking(self, body: bytes) -> list[bytes]:
        return [key for key in BODY.decode(body).signers if key not in self.bodies[body]]

    def complete(self) -> dict[bytes, list[bytes]]:
        """Return the bodies that have all signatures, with these in order."""
        ready = (body for body in self.bodies if not self._lacking(body))
        return {body: [self.bodies[body][key] for key in BODY.decode(body).signers] for body in ready}

    def signed_with(self, seed: SigningKey) -> MultisigFile:
        """Return the file with this key's signature on every body that names it."""
        key = public_key_of(seed)
        named = (body for body in self.bodies if key in self._lacking(body))
        added = {body: self.bodies[body] | {key: sign_body(body, seed)} for body in named}
        return replace(self, bodies=self.bodies | added)

    def require_valid(self) -> None:
        """Refuse a transaction that no node accepts any more.

        Raises:
            CareTraceError: it has expired.
        """
        until_s = self.call.body.not_after_s
        if time.time() > until_s:
            detail = f"this transaction expired at {rfc3339_from_ms(until_s * 1000)}"
            raise CareTraceError(
                "tx.expired", detail, hint="write a new file with --out, and let the officers sign that"
            )

    def fields(self) -> dict[str, Any]:
        """Return what the transaction does, in words, and who has signed it."""
        body = self.call.body
        return {
            "chain_id": body.chain_id.hex(),
            "member": body.payer,
            "method": body.method,
            "words": f"{body.payer} {self._words()}",
            "until": rfc3339_from_ms(body.not_after_s * 1000),
            "signed": [key.hex() for key in self.signed],
            "may_sign": [key.hex() for key in self.may_sign] if self.missing else [],
            "missing": self.missing,
        }

    def text(self) -> str:
        """Format ``fields`` for a terminal."""
        shown = self.fields()
        keys = [(name.replace("_", " "), key) for name in ("signed", "may_sign") for key in shown[name]]
        rest = [("chain_id", shown["chain_id"]), ("valid until", shown["until"]), *keys, ("missing", self.missing)]
        return f"{shown['words']}\n\n{format_fields(rest)}"

    def _words(self) -> str:
        match call := self.call.arguments:
            case SetOfficers():
                ends = "This ends any appointment for lost keys that has not begun yet."
                return f"sets its officers: {_format_officers(call.officers)}\n{ends}"
            case ReplaceKeys():
                return f"replaces keys of its node with these:{_key_lines(call)}"
            case VoteOn():
                act = f"votes {'FOR' if call.approve else 'AGAINST'} proposal {IdKind.PROPOSAL.id(call.proposal)}"
                if self.proposal is None:
                    return f"{act}.\nThis file does not say what is proposed. Look it up: caretrace members proposals"
                if not call.approve and self.proposal.body.payer == self.call.body.payer:
                    act = f"WITHDRAWS its proposal {IdKind.PROPOSAL.id(call.proposal)}"
                return f"{act}.\n{self.proposal.body.payer} {_format_proposal(self.proposal.arguments)}"
        return _format_proposal(call)

    def write(self, path: Path, *, is_new: bool) -> None:
        """Write the file.

        Raises:
            CareTraceError: a new file exists already.
        """
        bodies = [
            _Body(body.hex(), {key.hex(): signature.hex() for key, signature in signatures.items()})
            for body, signatures in self.bodies.items()
        ]
        content = _File(_SCHEMA, bodies, self.proposal.body_bytes.hex() if self.proposal else None)
        try:
            write_private(path, msgspec.json.format(msgspec.json.encode(content)) + b"\n", replace=not is_new)
        except FileExistsError:
            raise CareTraceError("officers.file_exists", f"{path} exists", hint="choose another --out FILE") from None


def load_multisig_file(paths: Sequence[Path]) -> MultisigFile:
    """Read and check copies of one file, and combine their signatures.

    Raises:
        CareTraceError: a file is invalid, or contains another transaction than the first.
    """
    first, *copies = map(_load, paths)
    for path, copy in zip(paths[1:], copies, strict=True):
        if copy.bodies.keys() != first.bodies.keys():
            raise _invalid(path, f"it is not a copy of {paths[0]}")
        first = replace(first, bodies={body: signed | copy.bodies[body] for body, signed in first.bodies.items()})
    return first


def _load(path: Path) -> MultisigFile:
    try:
        found = msgspec.json.decode(read_text(path, _FILE_BYTES_MAX), type=_File)
        bodies = {
            bytes.fromhex(each.body): {bytes.fromhex(key): bytes.fromhex(made) for key, made in each.signatures.items()}
            for each in found.bodies
        }
        calls = [_unsigned(body) for body in bodies]
        proposal = _unsigned(bytes.fromhex(found.proposal)) if found.proposal else None
        for call in calls:
            for key, signature in bodies[call.body_bytes].items():
                verify_signature(key, signing_preimage(call.body_bytes), signature)
    except (msgspec.DecodeError, RecursionError, ValueError, DecodeError, SignatureError) as error:
        raise _invalid(path, str(error)) from None
    if found.schema != _SCHEMA or not isinstance(calls[0].arguments, _CALLS):
        raise _invalid(path, f"it contains {calls[0].body.method} as {found.schema}")
    # Attack: the officer reads a harmless first body, and signs another transaction in the second.
    if len({_meaning(call) for call in calls}) > 1:
        raise _invalid(path, "its bodies contain different transactions")
    if any(key not in call.body.signers for call in calls for key in bodies[call.body_bytes]):
        raise _invalid(path, "it has the signature of a key that it does not name")
    if proposal is not None and not _is_about(calls[0].arguments, proposal):
        raise _invalid(path, "it describes another proposal than it votes on")
    return MultisigFile(bodies, proposal)


def _unsigned(body: bytes) -> Transaction:
    # The decoder needs an envelope, so each signer gets 64 zero bytes in place of a signature.
    return decode_transaction(encode_envelope(body, [bytes(64)] * len(BODY.decode(body).signers)))


def _meaning(transaction: Transaction) -> tuple[object, ...]:
    body = transaction.body
    return body.chain_id, body.not_after_s, body.payer, body.method, bytes(body.arguments)


def _is_about(vote: Value, proposal: Transaction) -> bool:
    is_proposal = isinstance(proposal.arguments, ProposalCall)
    return is_proposal and isinstance(vote, VoteOn) and vote.proposal == derived_id(proposal.id)


def _invalid(path: Path, why: str) -> CareTraceError:
    detail = f"{path} is not a transaction for officers to sign: {why}"
    return CareTraceError(
        "officers.file_invalid", detail, exit_code=Exit.UNVERIFIED, hint="use the file that --out wrote"
    )


def _format_officers(officers: Officers) -> str:
    """Say who signs, with each key on a line of its own."""
    keys = "".join(f"\n  {key.hex()}" for key in officers.keys)
    return f"{officers.needed} of these keys must sign, and the first one signs reopenings:{keys}"


def _key_lines(named: Value) -> str:
    fields = msgspec.structs.asdict(named).items()
    return "".join(f"\n  {name.replace('_', ' ')} {key.hex()}" for name, key in fields if isinstance(key, bytes))


def _format_proposal(payload: ProposalCall) -> str:
    fewer = ", even if too few validators remain to tolerate a faulty one"
    words = _format_change(payload.change) + (fewer if getattr(payload.change, "allow_fewer", False) else "")
    return f"proposes: {words}" + (f"\nEvidence: {IdKind.EVIDENCE.id(payload.evidence)}" if payload.evidence else "")


def _format_change(change: Change) -> str:
    match change:
        case Admit():
            role = (
                format_new_member_role(change.role, treats=change.treats) if isinstance(change, Join) else "an observer"
            )
            card = f"{', '.join(change.addresses)}{_key_lines(change)}\n  in words: {card_fingerprint_words(change)}"
            return f"admit {change.name} as {role}, at {card}"
        case SetRole():
            return f"{change.name} gets the role {change.role}"
        case Remove():
            return f"remove {change.name} permanently"
        case Succeed():
            return f"remove {change.name} permanently; {change.successor} takes over its people, records and goods"
        case Reappoint():
            when = (
                "at once, because its keys are stolen" if change.at_once else "in seven days, because its keys are lost"
            )
            return f"{change.name} gets new officers {when}. {_format_officers(change.officers)}"
    return _format_right_change(change)


def _format_right_change(
    change: Appoint | AssignPrefix | SetRegulator | SetTreating | SetTreatmentGround,
) -> str:
    # An upgrade is proposed as a company prefix: see ``upgrades``.
    if (upgrade := proposed_upgrade(change)) and isinstance(change, AssignPrefix):
        act = "move" if change.holds else "cancel the move"
        return f"{act} to protocol version {upgrade.version} at {rfc3339_from_ms(upgrade.at_ms)}"
    match change:
        case Appoint():
            office = f"gets the office {change.office}" if change.office else "loses their office"
            return f"{encode_did(change.practitioner)} of {change.name} {office}"
        case AssignPrefix():
            return f"{change.name} {'gets' if change.holds else 'loses'} the company prefix {change.prefix}"
        case SetRegulator():
            return f"{change.name} {'oversees' if change.regulates else 'no longer oversees'} products"
        case SetTreating():
            return f"{change.name} treats {'patients' if change.treats else 'no patients'}"
    return f"a declared treatment {'permits' if change.permits else 'no longer permits'} reads without a consent"


# --- Transactions in a member's name ----------------------------------------------------------------------------------


organisation_passphrase_option = click.option(
    "--organisation-passphrase-file", metavar="FILE", type=FILE, help="File with the passphrase of --key."
)
key_option = click.option(
    "--key", "key_file", metavar="FILE", type=FILE, help="Your organisation's or officer's key, or its URI."
)
out_option = click.option("--out", metavar="FILE", type=FILE, help="Write the transaction for the officers to sign.")


def pending_signing_officers(member: Member) -> NextOfficers | None:
    """Return the officers who are appointed, and do not sign yet."""
    appointed = member.next_officers
    return appointed if appointed and rfc3339_from_ms(int(time.time() * 1000)) < appointed.from_ else None


def signing_officers_of(member: Member) -> Officers:
    """Return who signs for a member now. Without officers, that is its organisation key."""
    named = (None if pending_signing_officers(member) else member.next_officers) or member.officers
    keys, needed = (named.keys, named.needed) if named else ([member.organisation_key], 1)
    return Officers(tuple(map(from_hex, keys)), needed)


@dataclass(frozen=True)
class MemberSigningOptions:
    """The user's choice of ``--key`` and ``--out``. ``passphrases`` open the key, if the session's are for others."""

    key: Key | None
    out: Path | None
    passphrases: CliPassphraseSource | None = None

    @classmethod
    def from_options(
        cls, key_file: Path | None, out: Path | None, passphrase_file: Path | None
    ) -> MemberSigningOptions:
        """Load the key that the options name."""
        passphrases = CliPassphraseSource(passphrase_file) if passphrase_file else None
        return cls(load_organisation_key(key_file) if key_file else None, out, passphrases)

    def member(self, session: Session) -> Member:
        """Return the member for which the key signs; without a key, the node's member.

        Raises:
            CareTraceError: the key signs for no current member.
        """
        if self.key is None:
            return fetch_member(session, session.status.member)
        key = self.key.did
        members = current_members(session)
        if found := next((each for each in members if key in signing_officers_of(each).keys), None):
            return found
        for each in members:
            if (pending := pending_signing_officers(each)) and key.hex() in pending.keys:
                detail = f"{self.key.name} signs for {each.name} from {pending.from_} on"
                raise CareTraceError("officers.not_yet", detail, exit_code=Exit.REFUSED, hint="wait until then")
        detail = f"{self.key.name} is not the organisation key of a current member, nor the key of an officer"
        raise CareTraceError("organisation_key.unknown", detail, hint="see who signs: caretrace members list")

    def asking_once(self, session: Session) -> MemberSigningOptions:
        """Return the same options for a command that signs several transactions: ask for the passphrase now."""
        if self.key is None or not self.key.file.is_sealed:
            return self
        passphrase = (self.passphrases or session.passphrases).of(self.key.name)
        return replace(self, passphrases=CliPassphraseSource(known=passphrase))

    def require_enough(self, name: str, signatures: int) -> None:
        """Refuse to go on without ``--out`` if the key alone cannot make the transaction.

        Raises:
            CareTraceError: there is no key, or the transaction needs more signatures.
        """
        if self.out is None and self.key is None:
            raise usage_error("this requires --key FILE, or --out FILE for a file that the officers sign")
        if self.out is None and signatures > 1:
            detail = f"this transaction of {name} requires {signatures} signatures"
            hint = "add --out FILE; each officer then runs: caretrace members sign FILE --key KEY"
            raise CareTraceError("officers.more_needed", detail, exit_code=Exit.USAGE, hint=hint)


def member_signer_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a command with ``--key`` and ``--out``, and pass it a writing session and a ``signer``."""

    @wraps(function)
    def with_signer(
        session: Session,
        key_file: Path | None,
        out: Path | None,
        organisation_passphrase_file: Path | None,
        **values: Any,
    ) -> Any:
        signer = MemberSigningOptions.from_options(key_file, out, organisation_passphrase_file)
        signer.require_enough("", 1)
        return function(session, signer=signer, **values)

    return key_option(out_option(organisation_passphrase_option(with_transaction_session(with_signer))))


def submit_member_transaction(
    session: Session, signer: MemberSigningOptions, member: Member, payload: Value, result_fields: ResultFields
) -> CommandResult:
    """Sign a member's transaction with the key, if there is one. Then submit it, or write it to ``--out``.

    Raises:
        CareTraceError: as for ``write``, or more officers must sign.
        ReceiptError: as for ``write``.
    """
    groups = _groups(signing_officers_of(member), payload)
    signer.require_enough(member.name, len(groups[0]))
    lifetime_s = LASTING_S if signer.out else LIFETIME_S
    first = BODY.decode(
        encode_transaction_body(session, member.name, groups[0], DECLARED[type(payload)].name, payload, lifetime_s)
    )
    bodies = [encode(msgspec.structs.replace(first, signers=group)) for group in groups]
    proposal = _proposal_transaction(session, payload.proposal) if signer.out and isinstance(payload, VoteOn) else None
    file = MultisigFile({body: {} for body in bodies}, proposal)
    if signer.key:
        file = file.signed_with((signer.passphrases or session.passphrases).open_organisation_key(signer.key))
    if signer.out:
        file.write(signer.out, is_new=True)
        return describe_multisig_file(file, signer.out)
    return submit_signed_transaction(session, *next(iter(file.complete().items())), result_fields)


def _groups(current: Officers, payload: Value) -> list[tuple[bytes, ...]]:
    """Return each group of keys that could sign a transaction."""
    new = (
        tuple(key for key in payload.officers.keys if key not in current.keys)
        if isinstance(payload, SetOfficers)
        else ()
    )
    if current.needed + len(new) > SIGNERS_MAX:
        detail = f"{current.needed} current and {len(new)} new officers must sign, but at most {SIGNERS_MAX} can"
        raise CareTraceError(
            "officers.too_many_new", detail, exit_code=Exit.USAGE, hint="replace them in steps, a day apart"
        )
    return [group + new for group in combinations(current.keys, current.needed)]


def _proposal_transaction(session: Session, proposal: bytes) -> Transaction | None:
    """Return the transaction that made a proposal; None if this node does not have its block."""
    height = call_operation(session, PROPOSAL, OneProposal(IdKind.PROPOSAL.id(proposal)))[0].height
    # The file then says that it does not describe the proposal.
    with suppress(CareTraceError):
        for each in call_operation(session, BLOCK, OneBlock(str(height)))[0].transactions or ():
            name = each.transaction
            if derived_id(from_hex(name)) == proposal:
                return session.verify(session.node.get_bytes(RECEIPT_FILE.path(tx_id=name))).transaction
    return None


def describe_multisig_file(file: MultisigFile, path: Path) -> CommandResult:
    """Show a file for officers, and what to do with it next."""
    step = f"caretrace members sign {path} --key KEY" if file.missing else f"caretrace members send {path}"
    return CommandResult(
        {"file": str(path), **file.fields()}, f"{file.text()}\n\nNothing is sent yet. Next: {step}"
    ).with_heading(
        f"{path} needs {format_count(file.missing, 'more signature')}."
        if file.missing
        else f"{path} has all signatures."
    )


def submit_signed_transaction(
    session: Session, body: bytes, signatures: Sequence[bytes], result_fields: ResultFields
) -> CommandResult:
    """Send a transaction with all its signatures, and return the answer."""
    started = time.monotonic()
    send(session, body, signatures)
    return await_commit_result(session, transaction_id(body).hex(), started, result_fields)


def proposal_result_fields(committed: Receipt) -> dict[str, Any]:
    """Return the output fields for a committed proposal or vote."""
    is_vote = isinstance(committed.proven.transaction.arguments, VoteOn)
    act = committed.event(ProposalVoted) if is_vote else committed.event(ProposalMade)
    endings = [event.ending for event in committed.events_of(ProposalEnded) if event.proposal == act.proposal]
    # The answer names the member whose key signed, because a vote cannot be taken back.
    decision = endings[0] if endings else "open"
    return {"proposal": IdKind.PROPOSAL.id(act.proposal), "decision": decision, "member": act.member}
