"""What many commands look up at their node: evidence, people's names, and who may still act.

A person's name in output is the one in the wallet, or the one that their hospital gives them.
``caretrace.client.names`` finds people by these names.

Ending one right leaves the others in force, which a patient may not expect. So the functions ``with_*`` add to a
command's result what remains, each right with the command that ends it:

* after the end of a consent or an exclusion, the others that name the same people. A rule for a hospital, a role or a
  care team may include these people too. A note only says that.
* after the end of a delegation, the consents and exclusions that the delegate has made.
* after a change of keys, the delegates, their consents, and who may recover the key. A thief of the old key may have
  added them.

Example: Pia has granted Ben the same consent twice, and revokes one. The result names the other, with its ``caretrace
consent revoke`` command.
"""

import re
import shlex
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Literal, NamedTuple

import msgspec

from caretrace.answers.consent import Consent, Provision
from caretrace.answers.members import Evidence
from caretrace.answers.trail import ActorNames, TrailLine
from caretrace.client.code_names import member_named
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import Json, convert_response
from caretrace.client.lookup import call_operation, fetch_person, resolve_id_prefix, resolve_transaction_prefix
from caretrace.client.session import Session
from caretrace.client.wallet import Key, Wallet
from caretrace.keys.did import encode_did, is_did
from caretrace.operations.consent import CONSENT, CONSENTS, OneConsent
from caretrace.operations.ledger import TRANSACTION, OneTransaction
from caretrace.operations.members import PIECE_OF_EVIDENCE, OneEvidence
from caretrace.operations.node import HOSPITALS
from caretrace.operations.operation import NoQuestion, OfPatient
from caretrace.protocol.codes import ROLES
from caretrace.protocol.ids import IdKind
from cli.command import CommandResult
from cli.layout import format_table, is_brief, shorten_ids_and_times
lazy from caretrace.client.recipients import may_read_by_research_rule, with_former_dids

# --- Evidence ---------------------------------------------------------------------------------------------------------


_ANY_HEX = re.compile(r"[0-9A-Fa-f]+")


def find_equivocation_evidence(session: Session, id_prefix: str) -> tuple[Evidence, Json]:
    """Return the evidence with this id, or from this transaction; a unique prefix is enough.

    Raises:
        CareTraceError: there is none.
    """
    name = (
        _proved_by(session, id_prefix)
        if _ANY_HEX.fullmatch(id_prefix)
        else resolve_id_prefix(session, IdKind.EVIDENCE, id_prefix)
    )
    return call_operation(session, PIECE_OF_EVIDENCE, OneEvidence(name))


def _proved_by(session: Session, text: str) -> str:
    transaction = resolve_transaction_prefix(session, text)
    for event in call_operation(session, TRANSACTION, OneTransaction(transaction))[0].events:
        if event.kind == "network.equivocation" and event.evidence:
            return event.evidence
    detail = f"transaction {transaction[:16]} contains no evidence against a member"
    raise CareTraceError("evidence.not_found", detail, hint="list the evidence: caretrace evidence list")


# --- From DIDs to names -----------------------------------------------------------------------------------------------


def wallet_with_display_names(session: Session, people: Iterable[str], *, with_hospitals: bool = False) -> Wallet:
    """Return the session's wallet as it shows people, with the names that hospitals give to others among ``people``.

    Only use it to show text: these names are not those of keys.
    Any hospital can give any name, so ``with_hospitals`` adds the person's: ``Dr Ben Osei (South Hospital)``.

    Raises:
        CareTraceError: the node is not reachable, or its response is invalid.
    """
    wallet = Wallet(session.wallet.folder)
    for did in dict.fromkeys(people):
        if not is_did(did) or did in wallet.names_by_did:
            continue
        try:
            with session.view.lifted():  # The command may see the entries or consents that name these people.
                person = fetch_person(session, did)
        except CareTraceError as error:
            if error.exit_code not in (Exit.REFUSED, Exit.NOT_FOUND):
                raise
            continue  # Patients are only shown to some.
        if person.name and with_hospitals and person.kind == "practitioner":
            member = person.present_member or person.member
            chosen = fetch_hospital_names(session).get(member, member)
            hospital = chosen if member_named(chosen) == member else member  # It may call itself like another.
            wallet.names_by_did[did] = f"{person.name} ({hospital})"
        elif person.name:
            wallet.names_by_did[did] = person.name
    return wallet


def fetch_hospital_names(session: Session) -> dict[str, str]:
    """Return the name that each member gives to patients, for the members that have one."""
    found, _ = call_operation(session, HOSPITALS, NoQuestion())
    return {each.member: each.name for each in found.hospitals if each.name}


def describe_chart(session: Session, patient: str, typed: str) -> str:
    """Name the chart of a DID for a sentence. Staff can check the MRN that they typed, but not a short DID."""
    if not is_did(typed) and patient not in session.wallet.names_by_did:
        return f"the chart with the MRN {typed}"
    return f"{wallet_with_display_names(session, [patient]).shown(patient)}'s chart"


def practitioners_in(provision: Provision) -> Iterator[str]:
    """Return the DIDs that a provision and those in it name."""
    yield from provision.practitioners
    for inner in provision.provisions:
        yield from practitioners_in(inner)


def grantees(provision: Provision) -> list[str]:
    """Return the people, members, roles, care teams and studies that a provision itself names."""
    return [*provision.practitioners, *provision.members, *provision.roles, *provision.care_teams, *provision.studies]


def format_actor(wallet: Wallet, did: object, name: object, role: object) -> str:
    """Return the name and role that the hospital gives somebody, else their name in the wallet."""
    if not name:
        return wallet.shown(str(did))
    return f"{name}, {ROLES.get(str(role), role)}" if role else str(name)


class _Actor(ActorNames):
    """The fields about the actor that the entries of all trails and logs share."""

    actor: str | None = None
    member: str | None = None


def format_entry_actor(wallet: Wallet, entry: TrailLine | Json) -> str:
    """Return who acted in an entry. If the hospital holds the person's key, say that they logged in there."""
    acting = entry if isinstance(entry, TrailLine) else convert_response(entry, _Actor)
    who = format_actor(wallet, acting.actor, acting.actor_name, acting.actor_role)
    return f"{who}, logged in at the hospital" if acting.logged_in else who


def format_hospital_contacts(entries: Iterable[Json]) -> str:
    """Return the contacts of the hospitals in a trail, to show below it."""
    acting = convert_response(list(entries), list[_Actor])
    contacts = {f"{each.hospital or each.member}: {each.ask}": None for each in acting if each.ask}
    return "\n\nWhom to ask:\n" + "\n".join(contacts) if contacts else ""


# --- Who may still act ------------------------------------------------------------------------------------------------


_Kind = Literal["consent", "exclusion"]
_TO_END: dict[_Kind, str] = {"consent": "revoke", "exclusion": "end-exclusion"}
_STILL: dict[_Kind, str] = {"consent": "still_granted", "exclusion": "still_excluded"}
_LEFT: dict[_Kind, tuple[str, str]] = {
    "consent": ("granted", "MAY STILL"),
    "exclusion": ("excluded", "IS STILL EXCLUDED BY"),
}
HOSPITAL_ENDS_SINCE = 5
"""From this protocol version on, a hospital can end the rules of a former guardian."""


class _Right(NamedTuple):
    """Who may still do what, and the command that ends this."""

    who: str
    what: str
    end_with: str


class _Rule(NamedTuple):
    """A consent or an exclusion in force, with the command that ends it."""

    rule: Consent
    end_with: str

    @property
    def to(self) -> list[str]:
        return grantees(self.rule.provision)

    @property
    def fields(self) -> Json:
        rule = self.rule
        return {rule.kind: rule.consent, "delegate": rule.delegate, "to": self.to, "end_with": self.end_with}


def with_remaining_delegations(session: Session, result: CommandResult, key: Key, did: bytes) -> CommandResult:
    """Add to the result of a key change who may still act for the key's owner, if that is a patient.

    ``key`` is the owner's key in the wallet, which the commands to end a right name.

    Raises:
        CareTraceError: the node is not reachable, or its response is invalid.
    """
    person = fetch_person(session, encode_did(did))
    signer = f"--as {shlex.quote(key.name)}"
    if person.kind != "patient":
        return result.with_fields(still_acting=None)
    chosen = person.recovery
    delegates = list[Json]()
    recovery = None
    rows = list[_Right]()
    # After a lost key, the new wallet knows nobody.
    people = [*(each.delegate for each in person.delegates or ()), *(chosen.parties if chosen else ())]
    shown = wallet_with_display_names(session, people).shown
    for each in person.delegates or ():
        command = _ending(session, _end_delegation(session, key, each.delegate), signer)
        delegates.append(msgspec.to_builtins(each) | {"end_with": command})
        rows.append(_Right(shown(each.delegate), f"act for you ({', '.join(each.scopes)}) until {each.until}", command))
    if chosen and (chosen.parties or chosen.desk or chosen.under_way):
        # While a recovery is pending, the people cannot be changed.
        verb = "object" if chosen.under_way else "set --party WHO --party WHO"
        command = _ending(session, f"patient recover {verb}", signer)
        recovery = msgspec.to_builtins(chosen) | {"end_with": command}
        what = "finish a recovery of your key" if chosen.under_way else "recover your key, two of them together"
        if chosen.parties:
            rows.append(_Right(", ".join(map(shown, chosen.parties)), what, command))
        if chosen.desk:
            command = command if chosen.under_way else _ending(session, "patient recover set --nobody", signer)
            rows.append(_Right(f"the desk of {chosen.desk}", "recover your key after an identity check", command))
    granted = [each for each in _in_force(session, encode_did(did), signer) if each.rule.delegate]
    acting = {"delegates": delegates, "recovery": recovery, "consents": [each.fields for each in granted]}
    listed = _with_endings("MAY STILL", rows + _rows_of_consents(session, granted))
    result = result.with_fields(still_acting=acting)
    if is_brief() and not (rows or granted):
        return result
    return result.followed_by(f"\n\nNew keys do not end what others may do for you:\n{listed}")


def _in_force(session: Session, patient: str, signer: str, kind: _Kind = "consent") -> list[_Rule]:
    """Return a patient's consents or exclusions. ``signer`` says who ends them, such as ``--as pia``."""
    return [
        _Rule(each, _ending(session, f"consent {_TO_END[kind]} {each.consent}", signer))
        for each in call_operation(session, CONSENTS, OfPatient(patient))[0].consents
        if each.kind == kind and each.status in ("active", "pending")
    ]


def _with_research_rule(session: Session, ended: CommandResult, patient: str, studies: list[str]) -> CommandResult:
    return ended.with_warnings(
        [
            f"The research rule may still let the study read. To stop that: caretrace consent exclude --to {study}"
            for study in studies
            if may_read_by_research_rule(session, patient, study)
        ]
    )


def with_overlapping_consents(session: Session, ended: CommandResult, kind: _Kind, signer: str) -> CommandResult:
    """Add to the result of ending a consent or exclusion which others are about the same people.

    Attack, by mistake: a grant that was given twice is revoked once, and the patient believes that it has ended.
    """
    if kind not in ended.fields:
        return ended  # The user did not wait for the commit.
    try:
        shown, _ = call_operation(session, CONSENT, OneConsent(ended.fields[kind]))
        others = _in_force(session, shown.patient, signer, kind)
        if kind == "consent" and shown.provision.studies:
            ended = _with_research_rule(session, ended, shown.patient, shown.provision.studies)
        people = set(grantees(shown.provision))
        same = [each for each in others if not people or not each.to or _name_one_person(session, people, each)]
    except CareTraceError as error:
        # It has ended, so an error here must not look as if it had not.
        return replace(ended, note=f"unknown whether another {kind} is about the same people: {error.message}")
    told = replace(ended, fields=ended.fields | {_STILL[kind]: [each.fields for each in same]})
    if same:
        listed = _with_endings(_LEFT[kind][1], _rows_of_consents(session, same, kind))
        told = replace(told, text=f"{told.text}\n\nOTHER {kind.upper()}S FOR THE SAME PEOPLE STAY IN FORCE:\n{listed}")
    if any(not is_did(name) for each in others for name in each.to):
        note = f"{kind}s for a whole hospital, a role or a care team may include them too: caretrace consent list"
        told = replace(told, note=f"{told.note}\n{note}".strip())
    if kind == "consent" and "share" in shown.provision.actions:
        told = replace(told, note="\n".join(filter(None, (told.note, _about_copies(session)))))
    return told


def _name_one_person(session: Session, people: set[str], other: _Rule) -> bool:
    """Tell whether a rule is about one of these people. An exclusion follows a practitioner to their linked DIDs."""
    if not people.isdisjoint(other.to):
        return True
    if other.rule.kind != "exclusion":
        return False
    # A link to another hospital may be stated on one side only.
    ours, theirs = ({did for each in some for did in with_former_dids(session, each)} for some in (people, other.to))
    return not (ours.isdisjoint(other.to) and theirs.isdisjoint(people))


def _about_copies(session: Session) -> str:
    if session.status.protocol.version < 3:
        return (
            "copies that a hospital already has stay there: before protocol version 3, only erasing a record removes "
            "them. Your consents and exclusions still decide who reads them"
        )
    return "hospitals destroy the copies that no other consent permits; your trail will show their answers"


def with_consents_left_by_delegate(
    session: Session, ended: CommandResult, patient: str, delegate: str, signer: str
) -> CommandResult:
    """Add a delegate's consents and exclusions to the result of ending the delegation: they stay in force."""
    if "delegate" not in ended.fields and "guardian" not in ended.fields:
        return ended  # The user did not wait for the commit.
    if "guardian" in ended.fields and session.status.protocol.version >= HOSPITAL_ENDS_SINCE:
        signer = "--as-hospital"
    for kind, (verb, column) in _LEFT.items():
        left = [each for each in _in_force(session, patient, signer, kind) if each.rule.delegate == delegate]
        ended = replace(ended, fields=ended.fields | {_STILL[kind]: [each.fields for each in left]})
        if left:
            listed = _with_endings(column, _rows_of_consents(session, left, kind))
            heading = f"What {session.wallet.shown(delegate)} has {verb} stays in force:"
            ended = replace(ended, text=f"{ended.text}\n\n{heading}\n{listed}")
    return ended


def _with_endings(column: str, rights: list[_Right]) -> str:
    """List rights with the commands that end them. In a terminal, each command has a line, for copying."""
    if not is_brief():
        return format_table(["WHO", column, "TO END IT"], rights, "nobody")
    lines = (
        line.replace("\n", " ")
        for who, what, command in rights
        for line in (f"{who} {column.lower()} {what}. To end it:", f"  {command}")
    )
    return shorten_ids_and_times("\n".join(lines))


def _rows_of_consents(session: Session, consents: list[_Rule], kind: _Kind = "consent") -> list[_Right]:
    shown = wallet_with_display_names(session, (name for each in consents for name in each.to)).shown
    use, verb = ("use ", "granted") if kind == "consent" else ("", "made")
    return [
        _Right(
            ", ".join(map(shown, each.to)) or "everyone",
            f"{use}{each.rule.consent}" + (f", which {shown(each.rule.delegate)} {verb}" if each.rule.delegate else ""),
            each.end_with,
        )
        for each in consents
    ]


def _end_delegation(session: Session, key: Key, did: str) -> str:
    delegate = session.wallet.names_by_did.get(did, did)
    return f"patient end-delegation --patient {shlex.quote(key.name)} --to {shlex.quote(delegate)}"


def _ending(session: Session, command: str, signer: str) -> str:
    """Return the command that ends a right, with the user's options for node and wallet."""
    return " ".join(["caretrace", command, signer, *session.locator.options])
