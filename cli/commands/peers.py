"""``caretrace peers``: a node's connections to the other members."""

import click

from caretrace.client.session import Session
from cli.command import Answer, Verb
from cli.commands.status import ask_status, peer_table
from cli.options import reading
from cli.summary import Mark, Summary, counted


@click.command(cls=Verb, example="caretrace peers --node north")
@reading
def peers(session: Session) -> Answer:
    """List the other members' nodes and their connections."""
    found, fields = ask_status(session)
    count, text = sum(each.connected for each in found.peers), peer_table(found.peers)
    sentence = f"{found.name} is connected to {count} of {counted(len(found.peers), 'other node')}."
    mark = Mark.GOOD if count == len(found.peers) else Mark.WARNING
    return Answer({"peers": fields["peers"]}, text).summarised(lambda: Summary(sentence, body=text, mark=mark))
