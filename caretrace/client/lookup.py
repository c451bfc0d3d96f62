"""What a client looks up at its node: ids, names, whole lists, and proved entries."""

import re
import time
from collections.abc import Iterator
from typing import Any
from unicodedata import normalize
from urllib.parse import quote

import msgspec

from caretrace.answers.ledger import Matches
from caretrace.answers.members import Member
from caretrace.answers.patient_names import PatientMatch
from caretrace.answers.people import Person
from caretrace.answers.status import Status
from caretrace.client.code_names import choose_only, has_several_words, is_same_name
from caretrace.client.errors import CareTraceError, Exit, hint_for, usage_error
from caretrace.client.http import Json, convert_response, from_hex, response_field
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.keys.did import encode_did, is_did, is_short_did, parse_did, shorten_did
from caretrace.keys.keyfile import KeyFileMissingError
from caretrace.operations.ledger import RESOLVE, STATE, TRANSACTION, OneKey, OneTransaction
from caretrace.operations.members import MEMBER, OneMember
from caretrace.operations.node import STATUS
from caretrace.operations.operation import Operation
from caretrace.operations.people import PERSON, PersonQuestion
from caretrace.protocol.block import CERTIFICATE, HEADER, RESULT
from caretrace.protocol.codec import DecodeError, encode
from caretrace.protocol.genesis import Genesis
from caretrace.protocol.ids import IdKind, kind_of_id
from caretrace.protocol.receipt import (
    STATE_PROOF,
    STATE_RECEIPT_VERSION,
    StateProven,
    StateReceipt,
    verify_state_receipt,
)
lazy from caretrace.operations.patient_names import FIND_PATIENTS, LIST_PATIENTS, NameSearch, PatientListing

_HEX = re.compile(r"\A[0-9a-f]{1,64}\Z")
# A text may be an MRN if it has a digit, or the bar of SYSTEM|VALUE.
_MRN = re.compile(r"[0-9|]")
_PARAMETER = re.compile(r"\{(\w+)(?::path)?\}")


def find_did(session: Session, name_or_did: str, *, by_whole_name: bool = True) -> str:
    """Return the DID, as text, of a whole or short DID, a name in the wallet, or an MRN or whole name at the hospital.

    A whole name is unique only among the hospital's patients. Turn ``by_whole_name`` off for somebody who need not be
    one, such as a delegate: a stranger with that name would get the rights.

    Raises:
        CareTraceError: nobody has this name, or several patients have this name or MRN.
        DidError: a malformed DID.
    """
    session.refuse_other_network()
    if is_short_did(name_or_did):
        return _complete_did(session, name_or_did)
    member = None if is_did(name_or_did) else session.status.member
    # The hospital logs each search, so a mistyped name is not sent to it.
    may_be_mrn = member and _MRN.search(name_or_did) and not session.wallet.knows(name_or_did, member)
    if may_be_mrn and (did := _find_by_mrn_if_permitted(session, name_or_did)):
        return did
    if member and by_whole_name and has_several_words(name_or_did):
        if name_or_did not in session.patients_by_name:
            session.patients_by_name[name_or_did] = _find_by_whole_name(session, name_or_did)
        return session.patients_by_name[name_or_did]
    try:
        return encode_did(session.wallet.did(name_or_did, member))
    except CareTraceError as error:
        if not may_be_mrn:
            raise
        detail = f"{error}; nor does {member} name a chart with this MRN"
        hint = "check the MRN. A patient without a chart gets one by: caretrace patient register --without-key MRN"
        raise CareTraceError(error.code, detail, exit_code=error.exit_code, hint=hint) from None


def _complete_did(session: Session, short: str) -> str:
    whole = "give the whole DID, which --json shows"
    try:
        found = session.node.get(RESOLVE.path(text=short), Matches).matches
    except CareTraceError as error:
        if error.exit_code is not Exit.UNREACHABLE:
            error.hint = whole  # The node has pruned the person's blocks, or its release knows no short DIDs.
        raise
    # Attack: the node answers with somebody else, who then gets a consent.
    did = choose_only(short, "people", {each: "a whole DID" for each in found if shorten_did(each) == short})
    if did is None:
        detail = f"this node shows you nobody with the DID {short}"
        raise CareTraceError("identity.unknown", detail, exit_code=Exit.NOT_FOUND, hint=whole)
    return encode_did(parse_did(did))


def find_did_by_mrn(session: Session, mrn: str, by: str = "", *, may_be_held: bool = False) -> str | None:
    """Return the chart with an MRN, as ``[SYSTEM|]VALUE``. The hospital logs this as a search of the person ``by``.

    Raises:
        CareTraceError: several patients have this MRN, it is on hold, or the caller may not search.
    """
    found = call_operation(session, FIND_PATIENTS, NameSearch(number=mrn, by=by))[0].patients
    dids = [each.patient for each in found if each.patient]
    if len(dids) > 1:
        detail = f"{len(dids)} registered patients have the MRN {mrn}"
        raise CareTraceError("patient.unknown", detail, exit_code=Exit.NOT_FOUND, hint="write it as SYSTEM|VALUE")
    # An MRN is "held" once the EHR has reported another person under it, until the registration desk has decided.
    if not may_be_held and any(each.held for each in found):
        detail = f"the EHR has reported another person under the MRN {mrn}"
        raise CareTraceError("patient.unconfirmed", detail, hint="the desk decides that: caretrace patient worklist")
    return dids[0] if dids else None


def _find_by_mrn_if_permitted(session: Session, mrn: str) -> str | None:
    try:
        return find_did_by_mrn(session, mrn)
    except CareTraceError as error:
        if error.code in ("patient.unknown", "patient.unconfirmed") or error.exit_code == Exit.UNREACHABLE:
            raise
        return None


def _find_by_whole_name(session: Session, name: str) -> str:
    """Return the chart of the hospital's only patient with a name. Only its operator may ask, and it is logged."""
    try:
        listing = PatientListing(name=name, by=session.socket_asker.operator_name)
        found = call_operation(session, LIST_PATIENTS, listing)[0].patients
    except CareTraceError as error:
        if not is_not_offered(error):
            raise
        raise usage_error(f"this node does not find {name} by name for you", "give the DID or the MRN") from None
    # A namesake who has no chart yet may be the one who is meant.
    about = {each.patient or each.number or "": _describe_patient(each) for each in found}
    did = choose_only(name, "patients", about)
    if did is None:
        hint = "give the DID or the MRN, or search: caretrace patient find NAME --born DATE"
        raise usage_error(f"{session.status.member} finds no patient by the name {name}", hint)
    if not is_same_name(found[0].name or "", name):
        raise usage_error(f"no patient is called exactly {name}", f"if you mean {about[did]}, give {did}")
    if not found[0].patient or found[0].held:
        why = "the EHR has reported another person under the MRN" if found[0].held else "this patient has no chart yet"
        raise usage_error(f"{about[did]}: {why}", "ask the registration desk")
    if session.feedback.is_seen:  # A program's log is no place for her data.
        session.feedback.note(f"the patient is {about[did]}")
    return did


def _describe_patient(patient: PatientMatch) -> str:
    mrn = (patient.number or "").rpartition("|")[2]
    return f"{patient.name}, born {patient.birth_date or 'on an unknown day'}, MRN {mrn}"


def is_not_offered(error: CareTraceError) -> bool:
    """Tell whether a list is closed to the caller, or is that of an unknown member."""
    return error.exit_code == Exit.REFUSED or error.code == "member.unknown"


def find_dids(session: Session, name_or_did: str) -> list[str]:
    """Return all DIDs, as text, that somebody uses under one name at different hospitals.

    Raises:
        CareTraceError: as for ``find_did``.
    """
    # Some keyboards write an accent as a character of its own.
    typed = normalize("NFC", name_or_did)
    names = [name for name in session.wallet.entries() if name == typed or name.startswith(f"{typed}@")]
    return list(
        dict.fromkeys([find_did(session, name_or_did), *(encode_did(session.wallet.did(name)) for name in names)])
    )


def find_signing_key_for_patient(session: Session, patient: str) -> Key:
    """Return a patient's key, or the wallet's only key if it belongs to somebody who acts for the patient.

    Raises:
        CareTraceError: the wallet does not have the patient's key, and several others.
    """
    try:
        return session.key(find_did(session, patient) if _is_only_for_the_node(patient) else patient)
    except KeyFileMissingError:
        return session.only_key(None)


def _is_only_for_the_node(typed: str) -> bool:
    """Tell whether a wallet cannot know a person by this text, although it may have their key."""
    return has_several_words(typed) or is_short_did(typed)


def resolve_id_prefix(session: Session, kind: IdKind, text: str) -> str:
    """Return the whole typed id of a thing for a unique prefix.

    Raises:
        CareTraceError: no id, or more than one, begins like this.
    """
    session.refuse_other_network()
    text = text.strip().lower()
    if kind.is_id(text):
        return text
    if kind_of_id(text) is not kind:
        raise _not_an_id(text, kind.noun, kind.listed_by)
    return _search(session, text, kind.noun, f"{kind.field}.not_found")


def resolve_transaction_prefix(session: Session, text: str) -> str:
    """Return the whole hexadecimal id of a transaction for a unique prefix.

    Raises:
        CareTraceError: as for ``resolve_id_prefix``.
    """
    session.refuse_other_network()
    lower = text.strip().lower()
    if not _HEX.match(lower):
        raise _not_an_id(lower, "transaction", "audit patient PATIENT")
    if len(lower) == 64:
        return lower
    return _search(session, lower, "transaction", "transaction.not_found", hint_for("tx.not_found"))


def _not_an_id(text: str, noun: str, listed_by: str) -> CareTraceError:
    hint = f"use the first letters of an id that caretrace {listed_by} shows"
    return usage_error(f"{text!r} is not the id of {'an' if noun[0] in 'aeiou' else 'a'} {noun}", hint)


def _search(session: Session, text: str, noun: str, code: str, hint: str | None = None) -> str:
    answer = session.node.get(RESOLVE.path(text=text), Matches)
    found = [match for match in answer.matches or answer.pending or () if match.startswith(text)]
    if not found:
        raise CareTraceError(code, f"there is no {noun} whose id begins with {text}", hint=hint)
    if len(found) > 1:
        raise usage_error(f"{len(found)} ids begin with {text}: {', '.join(found[:3])}", "give more letters")
    if not answer.matches:
        _require_committed(session, found[0], code)
    return found[0]


def _require_committed(session: Session, transaction: str, code: str) -> None:
    """Raise what the node says about a pending transaction. Programs know ``code`` for a prefix that no block has."""
    try:
        call_operation(session, TRANSACTION, OneTransaction(transaction))
    except CareTraceError as error:
        if not error.facts.get("pending"):
            raise
        raise CareTraceError(code, error.message, hint=error.hint, transaction=transaction, facts=error.facts) from None


def find_signer_and_patient(
    session: Session, name_or_did: str | None, signer: str | None
) -> tuple[Key, str, bytes | None]:
    """Return the signing key, the patient's DID, and for a delegate the patient as the transaction must name them."""
    if name_or_did and _is_only_for_the_node(name_or_did):
        name_or_did = find_did(session, name_or_did)
    key = session.only_key(signer or name_or_did)
    # An empty name, as from an unset variable, must not turn a delegate's transaction into one about themselves.
    patient = encode_did(key.did) if name_or_did is None else find_did(session, name_or_did)
    return key, patient, None if patient == encode_did(key.did) else parse_did(patient)


def call_operation[Q: msgspec.Struct, A](session: Session, operation: Operation[Q, A], request: Q) -> tuple[A, Json]:
    """Return the response to an operation, with all pages of a list. The raw JSON also has newer nodes' fields.

    Raises:
        CareTraceError: the node is not reachable, refused the request, or sent an invalid response.
    """
    method, _, template = operation.name.partition(" ")
    if method == "POST" and not operation.in_url:
        if unfilled := _PARAMETER.search(template):
            raise usage_error(f"{operation.name} requires {unfilled[1]}", f"add .at({unfilled[1]}=…) to the operation")
        fields = session.node.post(template, request, Json)
    else:
        path, query = _path_and_query(template, request)
        if operation.pages:
            fields = fetch_all_pages(session, path, *operation.pages, **query)
        elif method == "POST":
            fields = session.node.send(path, Json, **query)
        else:
            fields = session.node.get(path, Json, **query)
    return convert_response({"next": None} | fields, operation.answer), fields


def iter_list_entries[Q: msgspec.Struct, A](
    session: Session, operation: Operation[Q, Any], request: Q, entry_type: type[A]
) -> Iterator[tuple[A, Json]]:
    """Yield each entry of a list with its fields. Unlike ``call_operation``, it fetches pages lazily."""
    assert operation.pages, "the operation answers with a list"
    path, query = _path_and_query(operation.name.removeprefix("GET "), request)
    for fields in session.node.entries(path, *operation.pages, **query):
        yield convert_response(fields, entry_type), fields


def _path_and_query(template: str, request: msgspec.Struct) -> tuple[str, Json]:
    given = msgspec.to_builtins(request)
    path = _PARAMETER.sub(lambda name: quote(str(given.pop(name[1])), safe=""), template)
    return path, {name: str(value).lower() if isinstance(value, bool) else value for name, value in given.items()}


def fetch_current_status(session: Session) -> Status:
    """Return the node's status as it is now."""
    return session.node.get(STATUS.path(), Status)


def fetch_person(session: Session, did: str, *, only_keys: bool = False) -> Person:
    """Return what the node shows of a patient or a practitioner."""
    return call_operation(session, PERSON, PersonQuestion(did, only_keys))[0]


def fetch_member(session: Session, name: str) -> Member:
    """Return a current or removed member."""
    return call_operation(session, MEMBER, OneMember(name))[0]


def current_members(session: Session) -> list[Member]:
    """Return the members, by name."""
    return convert_response(session.members(), list[Member])


def fetch_all_pages(session: Session, path: str, name: str, cursor: str = "before", **query: object) -> Json:
    """Fetch every page of a list, and return the response of the first page with all entries under ``name``.

    ``cursor`` is the query argument for the ``next`` value of the previous page.

    Raises:
        CareTraceError: the node is not reachable, refused the request, or sent an invalid response.
    """
    fields = session.node.get(path, Json, **query)
    entries = response_field(fields, name, list[Json])
    following = fields.pop("next", None)
    with session.feedback.progress("fetched", "entries") as progress:
        while following is not None:
            progress.tell(len(entries))
            page = session.node.get(path, Json, **query, **{cursor: following})
            entries += response_field(page, name, list[Json])
            following = page.get("next")
    return fields | {name: entries}


def fetch_state_receipt(session: Session, key: bytes) -> tuple[bytes, StateProven]:
    """Return the receipt of an entry after the newest block, and what it proves.

    Raises:
        CareTraceError: no block is committed yet, or the node gives no proof.
        ReceiptError: the proof does not verify.
    """
    said, _ = call_operation(session, STATE, OneKey(key.hex(), proof=True))
    if said.certificate is None:
        raise CareTraceError("ledger.empty", "the network has not committed a block yet")
    try:
        data = encode(
            StateReceipt(
                version=STATE_RECEIPT_VERSION,
                key=key,
                value=None if said.value is None else from_hex(said.value),
                proof=STATE_PROOF.decode(from_hex(said.proof or "")),
                result=RESULT.decode(from_hex(said.result or "")),
                header=HEADER.decode(from_hex(said.header or "")),
                certificate=CERTIFICATE.decode(from_hex(said.certificate or "")),
            )
        )
    except DecodeError as error:
        raise CareTraceError(
            "receipt.invalid", f"the node's proof is missing or malformed: {error}", exit_code=Exit.UNVERIFIED
        ) from None
    return data, verify_state_receipt(data, session.genesis, session.epochs)


def stale_proof_warning(time_ms: int, genesis: Genesis) -> str:
    """Return a warning if a proof from the block of this time is too old; else nothing.

    Attack: a dishonest node shows the state before a recall or a revocation, with a proof that was valid then. A new
    block comes at least every ``idle_block_s``.
    """
    age_s = int(time.time() - time_ms / 1000)
    if age_s <= 2 * genesis.parameters.idle_block_s:
        return ""
    return (
        f"this proof is {age_s // 60} minutes old, and the state may have changed: ask the node of another member. "
        "If all say so, this machine's clock is wrong, or the network commits no blocks (caretrace status)"
    )
