"""Says in sentences what a receipt proves. They come from its signed bytes alone, and names from the wallet."""

from caretrace.answers.consent import Consent
from caretrace.client.provision_view import show_provision
from caretrace.client.times import rfc3339_from_ms
from caretrace.client.wallet import Wallet
from caretrace.keys.did import encode_did
from caretrace.protocol.access import AccessDenied, AccessPermitted, AccessReceived, AccessServed
from caretrace.protocol.block import Event, single_events
from caretrace.protocol.codes import PURPOSES
from caretrace.protocol.consent import ConsentGranted, ConsentRevoked, Exclude, ExclusionEnded, ExclusionSet, Grant
from caretrace.protocol.ids import IdKind
from caretrace.protocol.receipt import Proven
from caretrace.protocol.record import RecordRegistered
from caretrace.protocol.study import split_names_clause
from caretrace.protocol.treatment import GROUNDS
from cli.consent_text import format_consent_sentence
from cli.layout import format_refusal, short_id
from cli.transaction_summaries import transaction_sentence


def receipt_statements(wallet: Wallet, proven: Proven) -> list[str]:
    """Return who was permitted or refused what, or else what the transaction has done."""
    if proven.unknown:
        return ["The transaction is on the ledger. This release cannot explain it."]
    statements = [said for event in single_events(proven.outcome) if (said := _statement(wallet, proven, event))]
    if proven.outcome.code != "ok":
        return [*statements, f"The ledger refused the transaction: {format_refusal(proven.outcome.code)}."]
    return statements or [transaction_sentence(proven, lambda did: _name(wallet, did))]


def _name(wallet: Wallet, did: bytes) -> str:
    """Return somebody's name in the wallet. An auditor has none, and needs the whole DID."""
    return wallet.names_by_did.get(encode_did(did), encode_did(did))


def _statement(wallet: Wallet, proven: Proven, event: Event) -> str:
    match event:
        case AccessPermitted() | AccessDenied() | AccessServed() | AccessReceived():
            return _read_statement(wallet, event)
        case ConsentGranted() | ExclusionSet():
            return _rule_statement(wallet, proven, event)
        case ConsentRevoked():
            return f"{_name(wallet, event.patient)}'s {_thing(IdKind.CONSENT, event.consent)} was revoked."
        case ExclusionEnded():
            return f"{_name(wallet, event.patient)}'s {_thing(IdKind.EXCLUSION, event.exclusion)} was ended."
        case RecordRegistered():
            return f"The {_thing(IdKind.RECORD, event.record)} was added to {_name(wallet, event.patient)}'s chart."
        case _:
            return ""


def _thing(kind: IdKind, raw: bytes) -> str:
    return f"{kind.noun} {short_id(kind.id(raw))}"


def _read_statement(wallet: Wallet, event: AccessPermitted | AccessDenied | AccessServed | AccessReceived) -> str:
    reader = f"{_name(wallet, event.requester)} of {event.member}"
    record = f"{_name(wallet, event.patient)}'s {_thing(IdKind.RECORD, event.record)}"
    if isinstance(event, AccessReceived):
        return f"{reader} confirmed having received {record}."
    purpose = PURPOSES.get(event.purpose, event.purpose)
    if isinstance(event, AccessServed):
        return f"{event.custodian} released {record} to {reader} for {purpose}."
    if isinstance(event, AccessDenied):
        return f"{reader} was not permitted to read {record} for {purpose}."
    return f"{reader} was permitted to read {record} for {purpose}{_basis(event)}."


def _basis(permit: AccessPermitted) -> str:
    if permit.case:
        return ", in an emergency"
    if permit.study:
        return f", in {_thing(IdKind.STUDY, permit.study)}"
    if permit.consent is None:
        return ""
    if permit.consent in GROUNDS:
        return f', on the ground "{GROUNDS[permit.consent]}"'
    return f", by {_thing(IdKind.CONSENT, permit.consent)}"


def _rule_statement(wallet: Wallet, proven: Proven, event: ConsentGranted | ExclusionSet) -> str:
    kind, raw = (
        (IdKind.CONSENT, event.consent) if isinstance(event, ConsentGranted) else (IdKind.EXCLUSION, event.exclusion)
    )
    made = f"{_name(wallet, event.patient)}'s {_thing(kind, raw)} was made."
    signed = proven.transaction.arguments
    if not isinstance(signed, Grant | Exclude):
        return made  # Such as the answer to a request, which does not repeat the terms.
    grant = signed if isinstance(signed, Grant) else None
    provision, named_for = split_names_clause(signed.provision) if grant else (signed.provision, ())
    rule = Consent(
        consent=kind.id(raw),
        kind=kind.field,
        patient=encode_did(event.patient),
        status="active",
        emergency=isinstance(signed, Exclude) and signed.emergency,
        provision=show_provision(provision),
        with_names=[IdKind.STUDY.id(study) for study in named_for],
        uses=grant.uses if grant else None,
        records_max=grant.records_max if grant else None,
        delegate=encode_did(event.delegate) if event.delegate else None,
        dated=signed.dated,
        height=proven.header.height,
        time=rfc3339_from_ms(proven.header.time_ms),
        ended=None,
    )
    return f"{made} It said: {format_consent_sentence(wallet, rule)}"
