"""``caretrace peers``: a node's connections to the other members."""

import click

from caretrace.client.session import Session
from cli.command import CliCommand, CommandResult
from cli.commands.status import fetch_node_status, format_peer_table
from cli.options import with_read_only_session
from cli.summary import StatusMark, Summary, format_count


@click.command("peers", cls=CliCommand, example="caretrace peers --node north")
@with_read_only_session
def list_peers(session: Session) -> CommandResult:
    """List the other members' nodes and their connections."""
    found, fields = fetch_node_status(session)
    count = sum(each.connected for each in found.peers)
    text = format_peer_table(found.peers)
    sentence = f"{found.name} is connected to {count} of {format_count(len(found.peers), 'other node')}."
    mark = StatusMark.GOOD if count == len(found.peers) else StatusMark.WARNING
    return CommandResult({"peers": fields["peers"]}, text).with_summary(lambda: Summary(sentence, body=text, mark=mark))
