"""Finds what a printed name stands for. Each kind of name has one function, for all commands and the library.

A *display name* is one that a hospital has given to itself or to its staff. No other hospital has checked it.
``lookup.find_did`` finds everybody by a DID or a name in the wallet, and patients by their names.

* Names on the ledger and in the wallet come first. So no hospital can change what they mean.
* Display names are compared whole. One that fits several is refused, with the choices.
* Whoever types another hospital's display name is told who that is, before anything is signed. A program is told
  nothing, so it must name the member: "Dr Amal Haddad (south)".
* One word is never a hospital's display name, and a member's name after a person's always means that member.
* A file name is found only by those who may see it. Others get one error, whether it exists or not.

Example: West calls itself "South Hospital", and one of its people "Dr Amal Haddad", like South's physician.
"South Hospital" still means ``south``. "Dr Amal Haddad" is refused, and "Dr Amal Haddad (south)" is South's.
"""

import re
from collections.abc import Iterable, Iterator

from caretrace.answers.people import Person, Physicians, StaffNames
from caretrace.answers.record import Record
from caretrace.answers.study import Study
from caretrace.client.code_names import choose_only, has_several_words, is_same_name, member_named
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.lookup import (
    call_operation,
    current_members,
    fetch_person,
    find_did,
    is_not_offered,
    iter_list_entries,
    resolve_id_prefix,
)
from caretrace.client.session import Session
from caretrace.client.wallet import Key
from caretrace.keys.did import encode_did, is_did
from caretrace.operations.operation import NoQuestion
from caretrace.operations.people import FIND_PHYSICIANS, STAFF, OfMember
from caretrace.operations.record import FILE_NAMES, RECORD, FileNamesQuestion, OneRecord
from caretrace.operations.study import STUDIES
from caretrace.protocol.ids import IdKind, kind_of_id

_LAST_PART = re.compile(r"[,(]([^,()]+)\)?\s*$")


class UnknownNameError(CareTraceError):
    """No practitioner has a name."""


# --- Hospitals --------------------------------------------------------------------------------------------------------


def find_member(session: Session, typed: str) -> str | None:
    """Return a member's name on the ledger, for that name or its display name; None if no member has it.

    Raises:
        CareTraceError: several members have this display name, or nobody would see which one has.
    """
    name = member_named(typed)
    if session.genesis.member(name) is not None:
        return name
    members = list_member_names(session)
    if name in members:
        return name
    if not has_several_words(typed):
        return None
    lists = filter(None, (_fetch_staff_list(session, member) for member in members))
    named = {each.member: typed for each in lists if is_same_name(each.hospital, typed)}
    found = choose_only(typed, "hospitals", named)
    if found:
        told = f"{typed} is what the member {found} calls itself"
        if not session.feedback.is_seen:
            raise usage_error(told, f"if you mean that member, write {found}")
        session.feedback.note(told)
    return found


def list_member_names(session: Session) -> list[str]:
    """Return the current members, and those whom they have taken over from: their staff keeps the old name."""
    return [name for each in current_members(session) for name in (each.name, *each.predecessors)]


# --- Practitioners ----------------------------------------------------------------------------------------------------


def find_practitioner(session: Session, typed: str, *, of_any_member: bool = False) -> str:
    """Return the DID for a whole or short DID, for a name in the wallet, or for a display name at the node's member.

    With ``of_any_member``, other members' display names count too, as far as the session's view shows them.

    Raises:
        CareTraceError: nobody fits, or several do.
    """
    if _is_did_or_key(session, typed):
        return find_did(session, typed)
    person = _find_by_printed_name(session, typed, of_any_member=of_any_member)
    if person is None:
        return _from_wallet(session, typed, of_any_member=of_any_member)
    if person.member != session.status.member:
        _tell_who(session, typed, person)
    return person.did


def find_grantee(session: Session, typed: str) -> str:
    """Return the DID of a practitioner of any member, whom a consent, a care team or an office is to name.

    Raises:
        CareTraceError: nobody fits, several do, or another hospital's name needs that hospital beside it.
    """
    if _is_did_or_key(session, typed):
        return find_did(session, typed)
    with session.view.lifted():
        person = _find_by_printed_name(session, typed, of_any_member=True)
        if person is None:
            return _from_wallet(session, typed, of_any_member=True)
        member = person.present_member or person.member
        is_certain = member == session.status.member or _member_at_end(session, typed)
    # Attack: a hospital calls its people "ben" and "bob", and waits for a patient who uses the wrong wallet.
    if not is_certain and not (has_several_words(typed) and session.feedback.is_seen):
        detail = f"the wallet has no key named {typed}, and only {member} calls somebody so"
        hint = f'if you mean that person, write "{person.name or typed} ({member})"'
        raise CareTraceError("name.not_found", detail, hint=hint)
    _tell_who(session, typed, person)
    return person.did


def find_reader(session: Session, typed: str) -> str:
    """Return the DID of a practitioner, or of a patient or delegate with an MRN at the node's hospital.

    Raises:
        CareTraceError: nobody fits, or several do.
    """
    try:
        return find_grantee(session, typed)
    except UnknownNameError as unknown:
        try:
            return find_did(session, typed, by_whole_name=False)
        except CareTraceError as error:
            raise (unknown if error.exit_code is Exit.USAGE else error) from None


def _is_did_or_key(session: Session, typed: str) -> bool:
    return is_did(typed) or session.wallet.knows(typed, session.status.member)


def _find_by_printed_name(session: Session, typed: str, *, of_any_member: bool) -> Person | None:
    members = list_member_names(session) if of_any_member else [session.status.member]
    people = {person.did: person for person in _with_display_name(session, members, typed)}
    found = choose_only(typed, "practitioners", {did: _describe(person) for did, person in people.items()})
    return people[found] if found else None


def _tell_who(session: Session, typed: str, person: Person) -> None:
    session.feedback.note(f"{typed} is {session.wallet.shown(person.did)}: {_describe(person)}")


def fetch_staff_names(session: Session) -> dict[str, str]:
    """Return the display names at the node's member by DID; none if the caller may not see them."""
    staff = _fetch_staff_list(session, None)
    return staff.names if staff else {}


def _fetch_staff_list(session: Session, member: str | None) -> StaffNames | None:
    try:
        return call_operation(session, STAFF, OfMember(member))[0]
    except CareTraceError as error:
        if not is_not_offered(error):
            raise
        return None


def _with_display_name(session: Session, members: list[str], typed: str) -> Iterator[Person]:
    lists = _search_physicians(session, typed) if session.caller else (_fetch_staff_list(session, m) for m in members)
    named_member = _member_at_end(session, typed)
    for staff in filter(None, lists):
        for did, name in staff.names.items():
            if staff.member not in members or not _begins_with(typed, name):
                continue
            with session.view.lifted():
                person = fetch_person(session, did, only_keys=bool(session.caller))
            # Attack: a hospital's list gives a name to somebody of another hospital.
            is_theirs = staff.member in (person.member, person.present_member)
            # Attack: West calls one of its people "Dr Amal Haddad (south)".
            is_there = named_member in (None, person.member, person.present_member)
            if (
                is_theirs
                and is_there
                and any(is_same_name(each, typed) for each in _spellings(name, person, staff, members))
            ):
                yield person


def _member_at_end(session: Session, typed: str) -> str | None:
    """Return the member whose name on the ledger stands after a person's, in brackets or after a comma."""
    last = _LAST_PART.search(typed)
    name = member_named(last[1]) if last else None
    return name if name and name in list_member_names(session) else None


def _search_physicians(session: Session, typed: str) -> Iterable[StaffNames]:
    """Return the physicians who may be meant, as staff lists. Over the network, a node shows no others."""
    name = typed.partition("(")[0].partition(",")[0]
    try:
        found = session.node.post(FIND_PHYSICIANS.path(), {"name": name}, Physicians)
    except CareTraceError as error:
        if not is_not_offered(error):
            raise
        return ()
    if found.limit_reached:
        # A namesake may be among those who are left out.
        raise usage_error("you have looked up too many names for now", "give the practitioner's DID")
    return (
        StaffNames(member=each.member, hospital="", contact="", time=None, names={each.did: each.name})
        for each in found.physicians
    )


def _begins_with(typed: str, name: str) -> bool:
    starts = (typed[:end] for end, letter in enumerate(f"{typed},") if letter in ",(")
    return any(is_same_name(start, name) for start in starts)


def _spellings(name: str, person: Person, staff: StaffNames, members: list[str]) -> Iterator[str]:
    """Yield the ways in which results and trails write a practitioner."""
    present = person.present_member or person.member
    hospitals = [staff.member, f"{staff.member} hospital", present, f"{present} hospital"]
    if staff.hospital and member_named(staff.hospital) not in members:
        hospitals.append(staff.hospital)
    yield name
    for hospital in hospitals:
        yield f"{name} ({hospital})"
        yield f"{name}, {hospital}"
        yield f"{name}, {person.role}, {hospital}"


def _describe(person: Person) -> str:
    about = f"{person.role or 'practitioner'} at {person.present_member or person.member}"
    return f"{about}, {person.status.replace('_', ' ')}" if person.status and person.status != "valid" else about


def _from_wallet(session: Session, typed: str, *, of_any_member: bool) -> str:
    """Return the DID of a name in the wallet. If there is none, the error says where else names stand."""
    try:
        return encode_did(session.wallet.did(typed, session.status.member))
    except CareTraceError as error:
        fits_no_key = error.exit_code is Exit.USAGE and typed.strip()
        message = f"no practitioner is known here as {typed}" if fits_no_key else error.message
        hint = f"{'give the DID' if fits_no_key else error.hint}; or a whole name from caretrace practitioner list"
        if of_any_member and session.view.only_for:
            hint += "; for somebody of another hospital, add --whole-ledger"
        elif of_any_member:
            hint += ", or from caretrace staff list MEMBER --whole-ledger"
        raise UnknownNameError(error.code, message, exit_code=error.exit_code, hint=hint) from None


# --- Records and studies ----------------------------------------------------------------------------------------------


def find_record(session: Session, typed: str, patient: str) -> str:
    """Return the id of a record for its beginning, or for its file name in the chart of the DID ``patient``.

    Only the custodian's operator may see file names, and the patient's access history shows that.

    Raises:
        CareTraceError: no record fits, or several do.
    """
    if kind_of_id(typed.strip().lower()) is IdKind.RECORD:
        return resolve_id_prefix(session, IdKind.RECORD, typed)
    question = FileNamesQuestion(patient, session.socket_asker.operator_name)
    try:
        names = call_operation(session, FILE_NAMES, question)[0].names
    except CareTraceError as error:
        if not is_not_offered(error):
            raise
        names = {}
    named = [
        call_operation(session, RECORD, OneRecord(record))[0]
        for record, name in names.items()
        if is_same_name(name, typed)
    ]
    # A correction often keeps the name. Then the later version is meant.
    latest = {each.newest: each for each in sorted(named, key=lambda each: each.version)}
    choices = {each.record: _describe_record(each) for each in latest.values()}
    if found := choose_only(typed, "records", choices):
        session.feedback.note(f"the file is {found}: {choices[found]}. Other hospitals' files were not searched")
        return found
    raise usage_error(
        f"{typed!r} is neither the id of a record, nor a file name that you may see in this chart",
        "caretrace record list shows the ids. File names work only at the node of the hospital that has the record",
    )


def _describe_record(record: Record) -> str:
    about = f"{record.category} at {record.present_custodian or record.custodian}, added {record.time}"
    if record.entered_in_error:
        return f"{about}, withdrawn"
    return about if record.newest == record.record else f"{about}, since corrected or withdrawn"


def find_own_study(session: Session, typed: str, researcher: Key) -> str:
    """Return the id of a study for its beginning, or for the title of one that the researcher leads.

    Raises:
        CareTraceError: no study fits, or several do.
    """
    if kind_of_id(typed.strip().lower()) is not IdKind.STUDY:
        titled = {
            study.study: study.status
            for study, _ in iter_list_entries(session, STUDIES, NoQuestion(), Study)
            if study.researcher == encode_did(researcher.did) and is_same_name(study.title or "", typed)
        }
        if found := choose_only(typed, "studies", titled):
            return found
    return resolve_id_prefix(session, IdKind.STUDY, typed)
