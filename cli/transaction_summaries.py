"""Says in a sentence what a committed transaction has done, for the output in a terminal."""

from collections.abc import Callable, Iterator
from functools import partial
from string import Formatter

from caretrace.client.http import Json
from caretrace.client.receipts import Receipt
from caretrace.client.session import Session
from caretrace.client.times import datetime_from_ms
from caretrace.keys.did import encode_did
from caretrace.protocol.block import single_events
from caretrace.protocol.ids import kind_of_id
from caretrace.protocol.receipt import Proven
from cli.consent_text import fetch_consent_sentence
from cli.layout import format_fields, short_id
from cli.lookup import wallet_with_display_names
from cli.summary import Summary, format_count, format_local_time

# A method without a sentence gets a general one. A placeholder that ends in ``_s`` is shown as a local time.
SENTENCES = {
    "access.ask": "Your request is on the ledger. {patient} can answer it for 14 days.",
    "access.emergency": "An emergency is open for {patient}. The patient's trail shows it.",
    "access.review": "The emergency is found {verdict}.",
    "access.vouch": "{practitioner} may open one emergency for {patient} within 15 minutes.",
    "consent.answer": "The request is granted.",
    "consent.change_care_team": "{patient}'s care team is saved.",
    "consent.end_exclusion": "The exclusion has ended.",
    "consent.exclude": "The exclusion is set.",
    "consent.follow": "{patient}'s consents for {practitioner} now apply at {member}.",
    "consent.grant": "The consent is granted.",
    "consent.revoke": "The consent is revoked.",
    "consent.stop": "Sharing with the recipient has stopped.",
    "consent.set_research_rule": "The choice about research is saved.",
    "identity.appoint_guardian": "{delegate} is a guardian of {patient} until {until_s}: {scopes}.",
    "identity.choose_member": "{patient} has changed hospital, to {member}.",
    "identity.confirm_recovery": "The new key of {patient} is confirmed.",
    "identity.delegate": "{delegate} may act for {patient} until {until_s}: {scopes}.",
    "identity.end_delegation": "The delegation from {patient} to {delegate} has ended.",
    "identity.end_guardianship": "{delegate} is no longer a guardian of {patient}.",
    "identity.enrol_practitioner": "{practitioner} is enrolled as {role} until {valid_until_s}.",
    "identity.finish_recovery": "{patient} has new keys.",
    "identity.link": "The files are linked.",
    "identity.object_to_recovery": "The key recovery for {patient} is stopped.",
    "identity.register_patient": "{patient} is registered as a patient.",
    "identity.reinstate_practitioner": "{practitioner} is reinstated.",
    "identity.revoke_practitioner": "The enrolment of {practitioner} has ended.",
    "identity.rotate_key": "The keys are replaced.",
    "identity.set_former_dids": "The other DIDs of {practitioner} are saved.",
    "identity.set_recovery": "{patient}'s choice of who may recover the key is saved.",
    "identity.start_recovery": "A key recovery for {patient} has started.",
    "identity.unlink": "The link has ended.",
    "network.evidence": "The evidence is on the ledger.",
    "network.propose": "The change is proposed.",
    "network.replace_keys": "The member's keys are replaced.",
    "network.set_officers": "The member's officers are replaced.",
    "network.take_seat": "The member has accepted the validator role.",
    "network.vote": "The vote for the proposal is counted.",
    "product.commission": "The units are registered.",
    "product.correct_lot": "All packs of this commission now belong to lot {lot}.",
    "product.decommission": "The units are out of use.",
    "product.derive": "The lot's sources are registered. Their recalls now reach it.",
    "product.dispense": "The goods are given out.",
    "product.expose_serial": "The ledger has the proof that two units have the same serial number.",
    "product.pack": "The container is closed.",
    "product.quarantine": "The units are in quarantine.",
    "product.recall": "The recall is in force.",
    "product.receive": "The shipment is received.",
    "product.resolve": "The finding is on the ledger.",
    "product.scan": "The scan is on the ledger.",
    "product.send_back": "The goods are sent back.",
    "product.ship": "The goods are shipped.",
    "product.split": "The goods are taken out of the shipment.",
    "product.take_back": "The unit is back, in quarantine.",
    "product.uncommission": "All packs of this commission are removed.",
    "product.undo": "The units are back in stock.",
    "product.unpack": "The container is open.",
    "record.amend": "The record is corrected. Both versions stay.",
    "record.hold": "The member may fetch its copy.",
    "record.refuse_correction": "The correction is refused. The patient can read why.",
    "record.register": "The record is added to {patient}'s chart.",
    "record.request_correction": "The request for a correction is waiting at the hospital.",
    "record.retained": "The hospital keeps the record until {until_s}.",
    "study.amend": "The amendment is proposed.",
    "study.approve": "Version {version} of the study is approved.",
    "study.register": "The study is registered.",
    "study.return_results": "The finding is returned.",
    "study.stop": "The study is stopped.",
    "study.withdraw": "The patient has left the study.",
    "treatment.declare": "The treatment of {patient} is declared until {end_s}.",
    "treatment.end": "The treatment of {patient} has ended.",
}
"""By method, without its version. A placeholder is a field of the payload, or else of its events."""
NEGATIVES = {
    "consent.answer": ("grant", "The request is declined."),
    "consent.set_research_rule": ("rule", "The research rule has ended."),
    "network.vote": ("approve", "The vote against the proposal is counted."),
    "product.receive": ("accept", "The shipment is refused, and goes back."),
}
"""The sentence of a payload in which this field is false or nil."""
_NOT_NEEDED = {"guardian", "others", "answer"}
"""Fields that the sentence says in other words, or that only programs use."""
_PEOPLE = ("patient", "delegate", "practitioner")


def summarise_transaction(session: Session, receipt: Receipt, things: Json) -> Summary:
    """Say what a transaction has done. ``things`` are the result's fields; those not in the sentence follow it."""
    method = receipt.method.partition("/")[0]
    sentence = transaction_sentence(receipt.proven, partial(_display_name, session))
    said = {name.removesuffix("_s") for name in _placeholders(_template(receipt.proven))}
    ids = {name: value for name, value in things.items() if isinstance(value, str) and kind_of_id(value)}
    if method.startswith("consent.") and (rule := ids.get("consent") or ids.get("exclusion")):
        is_ended = method in ("consent.revoke", "consent.end_exclusion")
        words = fetch_consent_sentence(session, rule)
        sentence = f"{sentence} It said: {words}" if is_ended else words
        said = {"until"}
    details = [
        *(short_id(value) if len(ids) == 1 else f"{name} {short_id(value)}" for name, value in ids.items()),
        *format_receipt_details(session, receipt),
    ]
    rest = {name: value for name, value in things.items() if name not in {*ids, *said, *_NOT_NEEDED} and value != []}
    return Summary(
        sentence,
        details,
        format_fields((name.replace("_", " "), each) for name, each in session.wallet.named(rest).items()),
    )


def format_receipt_details(session: Session, receipt: Receipt) -> list[str]:
    """Say which transaction and block a receipt is for, and how many hospitals have signed it."""
    hospitals = len(session.epochs.of(receipt.proven.header.epoch).validators)
    return [
        f"tx {short_id(receipt.transaction)}",
        f"block {receipt.height:,}, signed by {len(receipt.validators)} of {format_count(hospitals, 'hospital')}",
    ]


def transaction_sentence(proven: Proven, name_of: Callable[[bytes], str]) -> str:
    """Say what an accepted transaction has done. ``name_of`` names the person with a DID."""
    template = _template(proven)
    return template.format_map({name: _format_placeholder(proven, name, name_of) for name in _placeholders(template)})


def _template(proven: Proven) -> str:
    method = proven.transaction.body.method.partition("/")[0]
    if method in NEGATIVES and not getattr(proven.transaction.arguments, NEGATIVES[method][0], True):
        return NEGATIVES[method][1]
    return SENTENCES.get(method, "The transaction is on the ledger.")


def _placeholders(template: str) -> list[str]:
    return [name for _, name, _, _ in Formatter().parse(template) if name]


def _display_name(session: Session, did: bytes) -> str:
    return wallet_with_display_names(session, [encode_did(did)]).shown(encode_did(did))


def _format_placeholder(proven: Proven, name: str, name_of: Callable[[bytes], str]) -> str:
    value = next(_values(proven, name), None)
    if value is None:
        return f"the {name}"
    if name in _PEOPLE and isinstance(value, bytes):
        return name_of(value)
    if isinstance(value, tuple):
        return ", ".join(map(str, value))
    return (
        format_local_time(datetime_from_ms(value * 1000))
        if name.endswith("_s") and isinstance(value, int)
        else str(value)
    )


def _values(proven: Proven, name: str) -> Iterator[object]:
    for source in (proven.transaction.arguments, *single_events(proven.outcome)):
        if (value := getattr(source, name, None)) is not None:
            yield value
