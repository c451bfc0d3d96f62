"""``caretrace members share-for-treatment``: one hospital's vote and settings for sharing."""

import os

import click

from caretrace.client.errors import usage_error
from caretrace.client.lookup import current_members
from caretrace.client.session import Session
from caretrace.protocol.codec import Value
from cli.command import CliCommand, CommandResult
from cli.commands.members.transactions import (
    MemberSigningOptions,
    member_signer_options,
    proposal_result_fields,
    submit_member_transaction,
)
from cli.session import home_of_node
from cli.sharing import (
    SHARING_PROPOSAL,
    describe_sharing_vote,
    fetch_sharing_proposal,
    format_partners,
    is_accepted,
    needs_restart_to_share,
    restart_to_share,
    save_sharing_settings,
)
from cli.summary import StatusMark, Summary
from cli.voting import approve_if_needed
from node.settings.config import ALL_TREATING
from node.settings.home import load_config


@click.command(
    "share-for-treatment", cls=CliCommand, example="caretrace members share-for-treatment --key north-organisation.key"
)
@click.option("--all-treating", is_flag=True, help="Ask all members that treat patients, also those that join later.")
@member_signer_options
def share_for_treatment(session: Session, signer: MemberSigningOptions, all_treating: bool) -> CommandResult:
    """Let clinicians read an admitted patient's records at the other hospitals, without a consent.

    This is a legal decision: settle its ground, and tell patients first. Their exclusions always win.

    Each hospital types this on its node's machine, one after the other. It proposes the rule or votes for it, and that
    vote binds all members. It sets register_without_key, and adds all hospitals to discovery_partners, so they learn
    who was admitted. It restarts the node only if a setting has changed. Repeat it when a hospital has joined.
    With --all-treating you need not, and the members' votes alone decide who learns of your admissions.

    A patient who is in the hospital already, and has no chart yet, gets one with the next HL7 message.
    """
    home = home_of_node(session)
    member = signer.member(session)
    if member.name != session.status.member:
        detail = f"this key signs for {member.name}, and the node belongs to {session.status.member}"
        raise usage_error(detail, f"type the command on the machine of {member.name}")
    if not member.treats:
        hint = f"from protocol version 3 on, the members can vote: caretrace members propose treating {member.name}"
        raise usage_error(f"{member.name} does not count as treating patients", hint)

    def submit(payload: Value) -> CommandResult:
        return submit_member_transaction(session, signer, member, payload, proposal_result_fields)

    vote = approve_if_needed(session, member.name, SHARING_PROPOSAL, submit) if member.validates else None
    if vote and "height" not in vote.fields:
        return vote.followed_by("\n\nNo setting has changed. Once the vote is committed, type this command again.")
    proposal = fetch_sharing_proposal(session)
    hospitals = [each.name for each in current_members(session) if each.treats and each.name != member.name]
    save_sharing_settings(home, [ALL_TREATING] if all_treating else hospitals)
    restarted = needs_restart_to_share(home) and restart_to_share(home)

    partners = load_config(home, os.environ).discovery_partners
    must_restart = needs_restart_to_share(home)
    lines = [f"{describe_sharing_vote(proposal).capitalize()}."]
    if must_restart:
        lines.append("Restart the node where it was started: the new settings are not in force yet.")
    summary = Summary(
        f"{member.name} is set to ask {format_partners(partners)} for the chart of each admitted patient.",
        body="\n".join([*lines, "Next: caretrace doctor"]),
        mark=StatusMark.GOOD if is_accepted(proposal) and not must_restart else StatusMark.WARNING,
    )
    fields = {
        "member": member.name,
        "partners": hospitals if ALL_TREATING in partners else partners,
        "all_treating": ALL_TREATING in partners,
        "voted": vote is not None,
        "treatment_ground": is_accepted(proposal),
        "restarted": restarted,
        "restart_needed": must_restart,
    }
    return CommandResult(fields, summary.text())
