"""Sharing for treatment: all that it needs, for a founding, for an existing network, and for the pilot.

The members vote that a treatment permits reads. Each hospital registers its patients without a key, and asks the
others for the chart of each patient whom it admits.
"""

import os
import shlex
from collections.abc import Iterable, Sequence

from caretrace.answers.members import Proposal
from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.session import Session
from caretrace.protocol.members import SetTreatmentGround, proposal_call
from cli.home import refuse_root_in_others_home, save_settings
from cli.lifecycle import START_S, await_node, restart_node
from cli.preflight import find_environment_risks, find_stop_risks
from cli.running import require_startable
from cli.service import BackgroundProcess, home_and_service, node_arguments
from cli.session import find_running_settings
from cli.summary import format_list
from cli.voting import fetch_proposals, find_standing_proposal
from node.settings.config import ALL_TREATING, parse_config
from node.settings.home import Home, load_config

ABOUT_SHARING = (
    "If hospitals share for treatment, clinicians read an admitted patient's records at the other hospitals without a "
    "consent. Patients are registered without a key, and the other hospitals learn who was admitted. Patients' "
    "exclusions always win. The members' vote binds all of them. Settle the legal ground first: docs/law.md"
)
SHARING_PROPOSAL = proposal_call(SetTreatmentGround(True), None)
_SETTINGS = ("register_without_key", "discovery_partners")


def format_sharing_command(key: object) -> str:
    """Return the command with which a hospital begins to share."""
    return f"caretrace members share-for-treatment --key {shlex.quote(str(key))}"


def format_partners(partners: Sequence[str]) -> str:
    """Say whom a setting of ``discovery_partners`` asks."""
    return "all members that treat patients" if ALL_TREATING in partners else format_list(partners) or "nobody"


def save_sharing_settings(home: Home, hospitals: Iterable[str]) -> None:
    """Write the settings with which a hospital shares with the others of these. Its present partners stay."""
    config = load_config(home, os.environ)
    added = sorted({*hospitals} - {config.name, *config.discovery_partners})
    partners = (*config.discovery_partners, *added)
    if ALL_TREATING in partners:
        partners = (ALL_TREATING,)
    save_settings(home, {"register_without_key": True, "discovery_partners": partners})
    if not config.expect_sharing:
        save_settings(home, {"expect_sharing": True})


def needs_restart_to_share(home: Home) -> bool:
    """Tell whether a home's node runs with other sharing settings than its file has."""
    running = find_running_settings(home)
    if running is None:
        return False
    started_with = parse_config(running.text.encode(), os.environ)
    stored = load_config(home, os.environ)
    return any(getattr(started_with, name) != getattr(stored, name) for name in _SETTINGS)


def restart_to_share(home: Home) -> bool:
    """Restart a node with its new settings. Return False if it runs in a terminal or a container.

    Raises:
        CareTraceError: the restart would break something, or the node is not ready afterwards.
    """
    home, service = home_and_service(home.path)
    arguments = [] if service else BackgroundProcess.of_node(home).running_arguments()
    if not (service or arguments or home.is_in_test_network):
        return False
    risks = [*find_stop_risks(home)]
    if not service:
        refuse_root_in_others_home(home.path)
        risks += find_environment_risks(home)
    if risks:
        detail = f"the settings are saved, but the node has not restarted: {risks[0].what}"
        hint = "type this command again later, or: caretrace restart"
        raise CareTraceError(risks[0].code, detail, exit_code=Exit.REFUSED, hint=hint)
    passphrase_file = require_startable(home, service)
    restart_node(home, service, node_arguments(home, passphrase_file, heals="--no-heal" not in arguments))
    if reasons := await_node(home, service, START_S, ready=True).why_not:
        detail = f"the node has restarted, but is not ready: {'; '.join(reasons)}"
        raise CareTraceError("service.failed", detail, exit_code=Exit.UNHEALTHY, hint="caretrace doctor")
    return True


def fetch_sharing_proposal(session: Session) -> Proposal | None:
    """Return the proposal that lets treatments permit reads, if it is open or in force."""
    return find_standing_proposal(fetch_proposals(session), SHARING_PROPOSAL.change)


def is_accepted(proposal: Proposal | None) -> bool:
    """Tell whether there is a proposal, and the members have accepted it."""
    return proposal is not None and proposal.status == "accepted"


def describe_sharing_vote(proposal: Proposal | None) -> str:
    """Say how the vote stands, as a sentence without its capital and full stop."""
    if proposal is None:
        return "the members have not voted to share for treatment"
    if is_accepted(proposal):
        return "the members have voted to share for treatment"
    return f"sharing for treatment has {proposal.approvals} of the {proposal.quorum} votes that it needs"
