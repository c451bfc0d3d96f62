"""``caretrace staff``: the names that patients see for a hospital and its practitioners."""

from unicodedata import category

import click

from caretrace.answers.people import StaffNames
from caretrace.client.errors import usage_error
from caretrace.client.http import Json
from caretrace.client.lookup import call_operation
from caretrace.client.names import find_practitioner
from caretrace.client.session import Session
from caretrace.operations.people import CHANGE_STAFF, STAFF, OfMember, StaffChange
from cli.command import CommandGroup, CommandResult
from cli.layout import format_fields, format_table
from cli.options import hospital_name, scoped_to_member, with_read_only_session
from cli.staff_links import format_namesake_warnings

# What nodes accept (docs/spec/staff.md): control characters, and separators of lines and paragraphs, are refused.
_STAFF_TEXT_MAX = 200
_CONTROL = ("Cc", "Zl", "Zp")


@click.group(cls=CommandGroup)
def staff() -> None:
    """Staff lists: names for trails. They are not on the ledger."""


@staff.command("name", example='caretrace staff name ben "Dr Ben Osei" --node south')
@click.argument("who", metavar="PRACTITIONER")
@click.argument("name")
@with_read_only_session
def set_staff_display_name(session: Session, who: str, name: str) -> CommandResult:
    """Set a practitioner's name in trails, for the node's member; an empty NAME removes it.

    The node signs the list and sends it to the nodes of the other members. Everybody who has a key on this network can
    ask for the name that belongs to a practitioner's code.
    """
    did = find_practitioner(session, who)
    done = change_staff(session, StaffChange(names={did: check_staff_name_or_contact(name)}))
    return done.with_sentence(
        f"Patients now see {who} as {name}." if name.strip() else f"Patients see no name for {who}."
    ).with_warnings(format_namesake_warnings(session, did, name))


@staff.command(
    "hospital",
    example='caretrace staff hospital "South General" --ask "Privacy office, privacy@south.example" --node south',
)
@click.argument("name", required=False)
@click.option("--ask", "contact", metavar="TEXT", help="Contact for patients who have a question about their trail.")
@with_read_only_session
def set_hospital_name_and_contact(session: Session, name: str | None, contact: str | None) -> CommandResult:
    """Set the hospital's name in trails, and its contact for patients."""
    if name is None and contact is None:
        raise usage_error("there is nothing to set", "NAME, --ask TEXT, or both")
    for text in filter(None, (name, contact)):
        check_staff_name_or_contact(text)
    return change_staff(session, StaffChange(hospital=name, contact=contact))


@staff.command("list", example="caretrace staff list --node south\ncaretrace staff list north --node south")
@click.argument("member", type=hospital_name, required=False)
@with_read_only_session
@scoped_to_member
def list_staff(session: Session, member: str | None) -> CommandResult:
    """List the names of a member's people, as this node knows them.

    Without MEMBER it lists those of the node's member.
    """
    return _staff_output(session, *call_operation(session, STAFF, OfMember(member)))


def change_staff(session: Session, change: StaffChange) -> CommandResult:
    """Change the staff list of the node's member, and return the whole list.

    Raises:
        CareTraceError: the node is not reachable, or refused the change.
    """
    return _staff_output(session, *call_operation(session, CHANGE_STAFF, change))


def check_staff_name_or_contact(text: str) -> str:
    """Validate a name or a contact for the staff list, and return it.

    Raises:
        CareTraceError: it is too long, or has a tab or a line break.
    """
    if len(text) > _STAFF_TEXT_MAX or any(category(character) in _CONTROL for character in text):
        raise usage_error(f"{text!r} has a tab or a line break, or more than {_STAFF_TEXT_MAX} characters")
    return text


def _staff_output(session: Session, found: StaffNames, fields: Json) -> CommandResult:
    rows = [[name, session.wallet.names_by_did.get(did, did)] for did, name in found.names.items()]
    about = format_fields([("member", found.member), ("hospital", found.hospital), ("contact", found.contact)])
    if found.member == session.status.member:
        empty = "there are no names yet: caretrace staff name WHO NAME"
    elif session.view.only_for:
        empty = "the names of another hospital's people are left out"
    else:
        empty = f"this node has no names from {found.member}"
    people = format_table(["NAME", "PRACTITIONER"], rows, empty)
    sentence = f"Patients see {found.member} as {found.hospital or found.member}."
    return CommandResult(fields, f"{about}\n\n{people}").with_sentence(
        sentence, found.contact and f"they can ask: {found.contact}", body=people, mark=None
    )
