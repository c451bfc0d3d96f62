"""What follows a founding at each founder: the question about sharing, the node's start, and the first votes."""

from collections.abc import Sequence

import click

from caretrace.answers.members import Proposal
from caretrace.answers.status import Status
from caretrace.client.errors import Exit
from caretrace.client.lookup import fetch_current_status
from caretrace.protocol.versions import versions_of_first_vote
from cli.command import CommandResult
from cli.founding.first_vote import vote_for_sharing, vote_for_versions
from cli.founding.new_member import JoiningMember, NewHospitalOptions, await_readiness, session_for_home
from cli.home import running_pid, save_settings
from cli.prompts import ask_briefly, discard_typed_input, has_terminal, print_status
from cli.sharing import (
    ABOUT_SHARING,
    describe_sharing_vote,
    fetch_sharing_proposal,
    format_sharing_command,
    is_accepted,
    needs_restart_to_share,
    restart_to_share,
    save_sharing_settings,
)
from cli.summary import StatusMark, Summary, format_count
from cli.voting import fetch_proposals
from node.settings.membership import load_genesis

_ANSWER_S = 90
"""Less than the time for which the other founders wait until their nodes are ready."""


def start_founder(me: JoiningMember, options: NewHospitalOptions, voters: Sequence[str] = ()) -> CommandResult:
    """Start a founder's node, take part in the first votes, and return the result of its command.

    ``voters`` are the founders who have their organisation keys at hand. A repeated command does only what is missing.
    """
    genesis = load_genesis(me.home)
    body = genesis.body
    shares = _decide_sharing(me, options, [each.name for each in body.members if "validator" in each.roles])
    starts = not options.no_start
    reasons = list[str]()
    if starts:
        start_if_needed(me)
        reasons = await_readiness(me.home)
    is_ready = starts and not reasons
    versions = versions_of_first_vote(body.version)
    in_force = accepted = body.version
    proposal = None
    if is_ready:
        session = session_for_home(me.home)
        if versions and len(voters) >= genesis.validators.quorum:
            vote_for_versions(me, voters, versions)
        if shares and me.organisation_seed and "validator" in me.card.roles:
            vote_for_sharing(me)
        status = fetch_current_status(session)
        in_force = status.protocol_version
        accepted = _accepted_version(status, fetch_proposals(session))
        proposal = fetch_sharing_proposal(session)

    lines = [f"{reason}: caretrace doctor" for reason in reasons]
    lines += _describe_protocol(me, versions, in_force, accepted)
    if is_ready:
        lines.append(f"{describe_sharing_vote(proposal).capitalize()}.")
    lacks_votes = bool(shares) and not is_accepted(proposal)
    if lacks_votes or (shares is None and not me.has_joined):
        lines.append(f"To share, each hospital types: {format_sharing_command(me.organisation_key)}")
    if reasons:
        state = "is not ready yet"
    elif starts:
        state = "is ready"
    else:
        state = "can start"
    summary = Summary(
        f"{me.card.name} has founded the network with {format_count(len(body.members) - 1, 'other')}, and {state}.",
        body="\n".join(lines + me.next_steps(has_started=starts)),
        mark=StatusMark.WARNING if reasons or lacks_votes else StatusMark.GOOD,
    )
    fields = {
        "name": me.card.name,
        "home": str(me.home.path),
        "network": body.name,
        "chain_id": genesis.chain_id.hex(),
        "members": [member.name for member in body.members],
        "organisation_key": str(me.organisation_key),
        "ready": is_ready,
        "protocol": in_force,
        "treatment_ground": is_accepted(proposal) if is_ready else None,
    }
    return CommandResult(fields, summary.text(), exit_code=Exit.UNHEALTHY if reasons else Exit.OK)


def _decide_sharing(me: JoiningMember, options: NewHospitalOptions, hospitals: Sequence[str]) -> bool | None:
    """Learn whether this hospital shares for treatment, and write its settings. Return None if nobody has said."""
    shares = options.share_for_treatment
    is_attended = has_terminal() and not (options.yes or options.no_start or me.has_joined)
    if shares is None and is_attended:
        # A second "yes" to the words, typed while the others signed, must not decide this.
        discard_typed_input()
        print_status(ABOUT_SHARING)
        shares = ask_briefly("Share for treatment, yes or no", click.BOOL, "Type yes or no.", _ANSWER_S)
    # ``has_joined``: this command is repeated. These two settings are those of a hospital that shares.
    if me.has_joined and me.config.register_without_key and me.config.discovery_partners:
        # A repeat must not bring back a founder that the operator has since removed from the partners.
        if shares is False:
            print_status("! --share-for-treatment no does not stop sharing. See docs/operating/found-and-join.md")
    elif shares:
        save_sharing_settings(me.home, hospitals)
    elif shares is not None:
        save_settings(me.home, {"expect_sharing": False})
    return shares


def start_if_needed(me: JoiningMember) -> None:
    """Start a node that does not run. Restart one that runs only if its settings for sharing have changed."""
    if not running_pid(me.home):
        print_status("Starting the node.")
        me.start()
    elif needs_restart_to_share(me.home) and not restart_to_share(me.home):
        print_status("! Restart the node where it was started: the new settings are not in force yet.")


def _accepted_version(status: Status, proposals: Sequence[Proposal]) -> int:
    """Return the newest version that begins without another vote. A node's status names only the next one."""
    if not (status.protocol and status.protocol.upgrade):
        return status.protocol_version
    due = status.protocol.upgrade
    changes = [each.change for each in reversed(proposals) if each.status == "accepted"]
    # A later cancellation replaces the upgrade that it cancels.
    holds = {each.version: each.holds for each in changes if each.kind == "upgrade" and each.at == due.at}
    version = due.version
    while holds.get(version + 1):
        version += 1
    return version


def _describe_protocol(me: JoiningMember, versions: Sequence[int], in_force: int, accepted: int) -> list[str]:
    if missing := [str(each) for each in versions if each > accepted]:
        return [
            f"The founders must still vote for protocol version {', then '.join(missing)}. One proposes:",
            f"  caretrace members propose upgrade {missing[0]} --key {me.organisation_key}",
        ]
    if accepted > in_force:
        return [f"The founders have accepted protocol version {accepted}. It begins by itself."]
    return [f"The network follows protocol version {in_force}."]
